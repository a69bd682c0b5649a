//! A disk that fills up. Produce requests are rejected while everything else keeps working, and the node exits if the
//! disk becomes completely full. No acknowledged record is lost.

use crate::Options;
use crate::load::{At, Cast, Load, STORAGE_ERROR, TOPIC, read_log};
use crate::node::{Node, Plan};
use crate::volume::Volume;
use crate::wire::batch::{PLAIN, build};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::process::{CLIENT_DEADLINE, run};
use conformance::rig::ScenarioContext;
use history_checker::{Value, check};
use std::path::PathBuf;
use std::process::Command;

const MIB: u64 = 1 << 20;
/// The volume size. The next constant is the space reserved from producers, which exceeds the write-ahead file's
/// remaining growth.
const VOLUME_MIB: u64 = 512;
const RESERVE_MIB: u64 = 160;
/// The space that producers can use before they are rejected.
const ROOM_MIB: u64 = 8;
/// The number of records to acknowledge while the disk has space.
const SOME: u64 = 1_000;

/// A node on a volume of its own, under load.
struct DiskFullFixture {
    load: Load,
    node: Node,
    plan: Plan,
    volume: Volume,
}

impl DiskFullFixture {
    fn start(scene: &ScenarioContext<'_>, reserve_mib: u64) -> Result<DiskFullFixture, Fault> {
        let volume = Volume::ext4(&scene.folder, "volume", VOLUME_MIB, "")?;
        let plan = Plan::new(&[volume.mounted.join("data")], &scene.path("node.log"))
            .with("thalweg.disk.reserve.bytes", reserve_mib * MIB);
        let node = plan.start()?;
        // A non-idempotent producer does not retry a rejected batch, so it would send rejected batches without end.
        let cast = Cast { plain: 0, extra_max: 4_000, ..Cast::default() };
        let load = Load::start(cast, 1)?;
        load.create_topic(&node.address, &[("retention.ms", "-1")])?;
        load.open(&node.address);
        load.await_acks(SOME, CLIENT_DEADLINE)?;
        Ok(DiskFullFixture { load, node, plan, volume })
    }

    /// Fills the volume until only `left_mib` is free. Returns the file to delete to free the space.
    fn squeeze(&self, left_mib: u64) -> Result<PathBuf, Fault> {
        let ballast = self.volume.mounted.join("ballast");
        let taken = self.volume.free()?.saturating_sub(left_mib * MIB).to_string();
        run(Command::new("fallocate").args(["-l", &taken]).arg(&ballast), CLIENT_DEADLINE)?;
        Ok(ballast)
    }

    fn sound(&self, when: &str) -> Result<(), Fault> {
        let verdict = check(self.load.history());
        ensure(verdict.anomalies.is_empty(), || format!("{when}: {:?}", verdict.anomalies))
    }
}

/// Producers are rejected before the disk is full, while reads, deletions and commits keep working. They are accepted
/// again once there is space, without a restart.
pub(super) fn nearly(scene: &ScenarioContext<'_>, _options: &Options) -> Result<(), Fault> {
    let mut filling = DiskFullFixture::start(scene, RESERVE_MIB)?;
    let ballast = filling.squeeze(RESERVE_MIB + ROOM_MIB)?;
    filling.node.running.await_line(CLIENT_DEADLINE, |line| line.contains("producers are refused").then_some(()))?;
    let mut connection = Connection::open(&filling.node.address)?;
    // No load client writes this value, so the checker would find it if it were accepted.
    let batch = build(Value { producer: 1_000, counter: 0 }, 1, 0, 0, PLAIN);
    let produced = messages::produced(&connection.call(&messages::produce(TOPIC, -1, &[(0, batch)]))?)?;
    ensure(produced.iter().all(|(_, (error, _))| *error == STORAGE_ERROR), || format!("Produce: {produced:?}"))?;
    filling.load.close()?;
    read_log(&mut filling.load, &filling.node.address, At::Rest).during("reading from a full disk")?;
    goes_on(&mut connection)?;
    filling.sound("while the disk is full")?;
    std::fs::remove_file(&ballast).during(ballast.display())?;
    filling.node.running.await_line(CLIENT_DEADLINE, |line| line.contains("has room again").then_some(()))?;
    filling.load.open(&filling.node.address);
    filling.load.await_acks(SOME, CLIENT_DEADLINE).during("producing once there is room")?;
    filling.load.drain()?;
    read_log(&mut filling.load, &filling.node.address, At::Rest)?;
    filling.sound("once there is room")?;
    filling.node.stop()?;
    filling.plan.verify()
}

/// Checks that OffsetCommit, CreateTopics, DeleteTopics and DeleteRecords still work.
fn goes_on(connection: &mut Connection) -> Result<(), Fault> {
    let committed = messages::committed(&connection.call(&messages::commit("full", TOPIC, &[(0, 5)]))?)?;
    ensure(committed.iter().all(|(_, error)| *error == 0), || format!("OffsetCommit: {committed:?}"))?;
    let created = connection.call(&messages::create_topic("small", 1, 1, &[]))?;
    let created = messages::topics_done(&created, true)?;
    ensure(created.iter().all(|(_, error)| *error == 0), || format!("CreateTopics: {created:?}"))?;
    let deleted = messages::topics_done(&connection.call(&messages::delete_topic("small"))?, false)?;
    ensure(deleted.iter().all(|(_, error)| *error == 0), || format!("DeleteTopics: {deleted:?}"))?;
    let body = connection.call(&messages::delete_records(TOPIC, &[(0, 10)]))?;
    let deleted = messages::records_deleted(&body)?;
    ensure(deleted.iter().all(|(_, done)| *done == (0, 10)), || format!("DeleteRecords: {deleted:?}"))
}

/// Without a reserve, a write hits a full disk. The only log directory goes offline, so the node exits. It restarts
/// once there is space.
pub(super) fn really(scene: &ScenarioContext<'_>, _options: &Options) -> Result<(), Fault> {
    let mut filling = DiskFullFixture::start(scene, 0)?;
    let ballast = filling.squeeze(ROOM_MIB)?;
    filling.node.running.await_end(CLIENT_DEADLINE).during("a node whose only disk is full")?;
    let said = filling.node.running.said();
    ensure(said.contains("No space left on device"), || format!("it does not say why it ended: {said}"))?;
    filling.load.close()?;
    std::fs::remove_file(&ballast).during(ballast.display())?;
    let node = filling.plan.start()?;
    read_log(&mut filling.load, &node.address, At::Start)?;
    filling.sound("after the restart")?;
    filling.load.open(&node.address);
    filling.load.drain()?;
    read_log(&mut filling.load, &node.address, At::Rest)?;
    filling.sound("after the rest was acked")?;
    node.stop()?;
    filling.plan.verify()
}
