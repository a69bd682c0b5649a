//! A disk that fills up. Produce requests are rejected while everything else keeps working, and the node exits if the
//! disk becomes completely full. No acknowledged record is lost.

use crate::Options;
use crate::load::{LoadGenerator, LoadProfile, NodeState, STORAGE_ERROR, TOPIC, read_log};
use crate::node::{LaunchConfig, Node};
use crate::volume::Volume;
use crate::wire::batch::{NON_IDEMPOTENT, build_record_batch};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::CLIENT_DEADLINE;
use history_checker::{RecordValueId, check_single_node_history};

const MIB: u64 = 1 << 20;
/// The size of the test file system in MiB. Producers cannot use the last [`RESERVED_DISK_SPACE_MIB`] MiB, which is
/// enough for any further growth of the write-ahead file.
const VOLUME_MIB: u64 = 512;
const RESERVED_DISK_SPACE_MIB: u64 = 160;
/// The space that producers can use before they are rejected.
const WRITABLE_MIB: u64 = 8;
/// The number of records to acknowledge while the disk has space.
const RECORDS_PER_PHASE: u64 = 1_000;

/// A node on a volume of its own, under load.
struct DiskFullFixture {
    load: LoadGenerator,
    node: Node,
    plan: LaunchConfig,
    volume: Volume,
}

impl DiskFullFixture {
    fn start(
        context: &ScenarioContext<'_>,
        reserve_mib: u64,
    ) -> Result<DiskFullFixture, TestError> {
        let volume = Volume::ext4(&context.dir, "volume", VOLUME_MIB, "")?;
        let plan = LaunchConfig::new(
            &[volume.mount_point.join("data")],
            &context.path("node.log"),
        )
        .with_config("thalweg.disk.reserve.bytes", reserve_mib * MIB);
        let node = plan.start()?;
        // Leave out the non-idempotent producers. They drop a rejected batch and send the next one, so they would send
        // rejected batches endlessly.
        let cast = LoadProfile {
            non_idempotent_producers: 0,
            max_padding_bytes: 4_000,
            ..LoadProfile::default()
        };
        let load = LoadGenerator::start(cast, 1)?;
        load.create_topic(&node.address, &[("retention.ms", "-1")])?;
        load.resume_clients(&node.address);
        load.await_acks(RECORDS_PER_PHASE, CLIENT_DEADLINE)?;
        Ok(DiskFullFixture {
            load,
            node,
            plan,
            volume,
        })
    }

    fn check_history(&self, when: &str) -> Result<(), TestError> {
        let result = check_single_node_history(self.load.history());
        ensure(result.anomalies.is_empty(), || {
            format!("{when}: {:?}", result.anomalies)
        })
    }
}

/// When the disk is nearly full, Produce requests must be rejected while reads, deletions and offset commits keep
/// working. Once space is freed, Produce requests must succeed again without a restart.
pub(super) fn survives_nearly_full_disk(
    context: &ScenarioContext<'_>,
    _options: &Options,
) -> Result<(), TestError> {
    let mut filling = DiskFullFixture::start(context, RESERVED_DISK_SPACE_MIB)?;
    filling
        .volume
        .fill(RESERVED_DISK_SPACE_MIB + WRITABLE_MIB)?;
    filling.node.process.await_line(CLIENT_DEADLINE, |line| {
        line.contains("rejecting produce requests").then_some(())
    })?;
    let mut connection = Connection::open(&filling.node.address)?;
    // Use a record value that no load-generating client writes. If the node wrongly accepted this record, the history
    // checker would notice it.
    let batch = build_record_batch(
        RecordValueId {
            producer: 1_000,
            send_index: 0,
        },
        1,
        0,
        0,
        NON_IDEMPOTENT,
    );
    let produced = messages::parse_produce_response(
        &connection.call(&messages::produce_request(TOPIC, -1, &[(0, batch)]))?,
    )?;
    ensure(
        produced
            .iter()
            .all(|(_, (error, _))| *error == STORAGE_ERROR),
        || format!("Produce: {produced:?}"),
    )?;
    filling.load.pause_clients()?;
    read_log(
        &mut filling.load,
        &filling.node.address,
        NodeState::AfterWrites,
    )
    .context("reading from a full disk")?;
    check_other_apis_work(&mut connection)?;
    filling.check_history("while the disk is full")?;
    filling.volume.remove_filler()?;
    filling.node.process.await_line(CLIENT_DEADLINE, |line| {
        line.contains("disk space available again").then_some(())
    })?;
    filling.load.resume_clients(&filling.node.address);
    filling
        .load
        .await_acks(RECORDS_PER_PHASE, CLIENT_DEADLINE)
        .context("producing after space was freed")?;
    filling.load.drain()?;
    read_log(
        &mut filling.load,
        &filling.node.address,
        NodeState::AfterWrites,
    )?;
    filling.check_history("after space was freed")?;
    filling.node.stop()?;
    filling.plan.verify_log_dirs()
}

/// Checks that OffsetCommit, CreateTopics, DeleteTopics and DeleteRecords still work.
fn check_other_apis_work(connection: &mut Connection) -> Result<(), TestError> {
    let committed = messages::parse_offset_commit_response(
        &connection.call(&messages::offset_commit("full", TOPIC, &[(0, 5)]))?,
    )?;
    ensure(committed.iter().all(|(_, error)| *error == 0), || {
        format!("OffsetCommit: {committed:?}")
    })?;
    let created = connection.call(&messages::create_topic("small", 1, 1, &[]))?;
    let created = messages::parse_topic_results(&created, true)?;
    ensure(created.iter().all(|(_, error)| *error == 0), || {
        format!("CreateTopics: {created:?}")
    })?;
    let deleted =
        messages::parse_topic_results(&connection.call(&messages::delete_topic("small"))?, false)?;
    ensure(deleted.iter().all(|(_, error)| *error == 0), || {
        format!("DeleteTopics: {deleted:?}")
    })?;
    let body = connection.call(&messages::delete_records(TOPIC, &[(0, 10)]))?;
    let deleted = messages::records_deleted(&body)?;
    ensure(deleted.iter().all(|(_, done)| *done == (0, 10)), || {
        format!("DeleteRecords: {deleted:?}")
    })
}

/// With no disk space reserved, a write fails because the disk is full. That takes the only log directory offline, so
/// the node must exit. It must start again once space is freed.
pub(super) fn survives_completely_full_disk(
    context: &ScenarioContext<'_>,
    _options: &Options,
) -> Result<(), TestError> {
    let mut filling = DiskFullFixture::start(context, 0)?;
    filling.volume.fill(WRITABLE_MIB)?;
    filling
        .node
        .process
        .await_exit(CLIENT_DEADLINE)
        .context("waiting for the node to exit on a full disk")?;
    let output = filling.node.process.output_text();
    ensure(output.contains("No space left on device"), || {
        format!("the node did not log why it exited: {output}")
    })?;
    filling.load.pause_clients()?;
    filling.volume.remove_filler()?;
    let node = filling.plan.start()?;
    read_log(&mut filling.load, &node.address, NodeState::Start)?;
    filling.check_history("after the restart")?;
    filling.load.resume_clients(&node.address);
    filling.load.drain()?;
    read_log(&mut filling.load, &node.address, NodeState::AfterWrites)?;
    filling.check_history("after the pending batches were acked")?;
    node.stop()?;
    filling.plan.verify_log_dirs()
}
