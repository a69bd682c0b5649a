//! Tests disk failures in one of a running node's two log directories. The failing directory must go offline at its
//! first error, and the node must not retry any I/O on it. Partitions in the other directory must keep working, and the
//! next startup must recover the failed directory. As in Kafka, the node exits if its metadata directory fails.

use crate::Options;
use crate::load::{LoadGenerator, LoadProfile, NodeState, STORAGE_ERROR, TOPIC, read_log};
use crate::node::{LaunchConfig, Node};
use crate::strace;
use crate::volume::{PowerLossMode, Tmpfs, Volume};
use crate::wire::batch::{NON_IDEMPOTENT, build_record_batch};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, now};
use history_checker::{
    Event, OperationInterval, ProduceOutcome, RecordValueId, check_single_node_history,
};
use std::path::{Path, PathBuf};

/// The number of records acknowledged before and after the fault.
const RECORDS_PER_PHASE: u64 = 1_500;
/// The size of a tmpfs and the size of a disk image stored on that tmpfs, both in MiB. The image is the larger of the
/// two, so writes to it fail once the tmpfs is full.
const TMPFS_AND_IMAGE_MIB: (u64, u64) = (48, 512);
/// The log directory that no scenario deliberately fails.
const HEALTHY_DIR: &str = "healthy";
/// The name of the node's thread that syncs the failing log directory to disk.
const FAILING_DIR_SYNC_THREAD: &str = "committer-1";

/// A node with two log dirs, of which one will fail.
struct TwoLogDirNode {
    node: Option<Node>,
    load: LoadGenerator,
    plan: LaunchConfig,
    failing_dir: PathBuf,
}

impl TwoLogDirNode {
    /// Starts the node. `metadata` is the metadata log directory: one of the two log directories, or a third.
    fn start(
        context: &ScenarioContext<'_>,
        failing: &Path,
        metadata: &Path,
        cast: LoadProfile,
    ) -> Result<TwoLogDirNode, TestError> {
        let healthy = context.path(HEALTHY_DIR);
        for dir in [&healthy, &failing.to_owned()] {
            std::fs::create_dir_all(dir).context(dir.display())?;
        }
        let plan = LaunchConfig::new(&[healthy, failing.to_owned()], &context.path("node.log"))
            .with_config("metadata.log.dir", metadata.display())
            // Do not write no-op records to an idle metadata log.
            .with_config("metadata.max.idle.interval.ms", 0)
            // Reserve no disk space, because the test file systems are smaller than the default reserve.
            .with_config("thalweg.disk.reserve.bytes", 0);
        let node = plan.start()?;
        let load = LoadGenerator::start(cast, 1)?;
        load.create_topic(&node.address, &[("retention.ms", "-1")])?;
        Ok(TwoLogDirNode {
            node: Some(node),
            load,
            plan,
            failing_dir: failing.to_owned(),
        })
    }

    fn node(&self) -> Result<&Node, TestError> {
        self.node
            .as_ref()
            .map_or_else(|| fail("the node is down"), Ok)
    }

    /// Returns the partitions in a log directory.
    fn partitions_in(dir: &Path) -> Result<Vec<i32>, TestError> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(dir).context(dir.display())? {
            let name = entry
                .context(dir.display())?
                .file_name()
                .to_string_lossy()
                .into_owned();
            found.extend(
                name.strip_prefix(&format!("{TOPIC}-"))
                    .and_then(|number| number.parse::<i32>().ok()),
            );
        }
        Ok(found)
    }

    /// Checks that partitions in the healthy directory keep working, and that the failed ones reject both Fetch and
    /// Produce.
    fn check_only_one_dir_failed(&self, failed: &[i32]) -> Result<(), TestError> {
        let node = self.node()?;
        self.load
            .await_acks(RECORDS_PER_PHASE, CLIENT_DEADLINE)
            .map_err(|err| {
                err.context(format!(
                    "{}\n    producing to the partitions other than {failed:?} after the fault",
                    node.stall_report()
                ))
            })?;
        let mut connection = Connection::open(&node.address)?;
        for partition in 0..self.load.profile().partitions {
            let is_failed = failed.contains(&partition);
            let fetched = messages::parse_fetch_response(
                &connection.call(&messages::fetch_request(TOPIC, &[(partition, 0)], 0, 4096))?,
            )?;
            let error = fetched.first().map_or(-1, |(_, fetched)| fetched.error);
            let due = if is_failed { STORAGE_ERROR } else { 0 };
            ensure(error == due, || {
                format!("a fetch of partition {partition} returned error {error}, expected {due}")
            })?;
            if is_failed {
                // Use a record value that no load-generating client writes. If the node wrongly accepted this record,
                // the history checker would notice it.
                let batch = build_record_batch(
                    RecordValueId {
                        producer: 1_000,
                        send_index: 0,
                    },
                    1,
                    partition,
                    0,
                    NON_IDEMPOTENT,
                );
                let body = connection.call(&messages::produce_request(
                    TOPIC,
                    -1,
                    &[(partition, batch)],
                ))?;
                let produced = messages::parse_produce_response(&body)?;
                let error = produced.first().map_or(-1, |(_, (error, _))| *error);
                ensure(error == STORAGE_ERROR, || {
                    format!("a Produce to partition {partition} returned error {error}")
                })?;
            }
        }
        Ok(())
    }

    /// Starts the load, and uses strace to make an upcoming `call` system call in the named thread fail with `error`.
    /// Returns the strace process, which logs to the file `trace`.
    fn fail_syscall_under_load(
        &self,
        thread: &str,
        call: &str,
        error: &str,
        trace: &Path,
    ) -> Result<ChildProcess, TestError> {
        self.load.resume_clients(&self.node()?.address);
        self.load.await_acks(RECORDS_PER_PHASE, CLIENT_DEADLINE)?;
        let threads = strace::find_thread_ids(self.node()?.process.pid(), thread)?;
        let Some(victim) = threads.last() else {
            return fail(format!("no thread is named {thread}"));
        };
        strace::inject_syscall_error(*victim, call, error, 10, trace)
    }

    /// Waits until the failed directory's partitions return a storage error.
    fn await_failure(&self, failed: &[i32]) -> Result<(), TestError> {
        let until = now() + CLIENT_DEADLINE;
        let mut connection = Connection::open(&self.node()?.address)?;
        for partition in failed {
            loop {
                let request = messages::fetch_request(TOPIC, &[(*partition, 0)], 0, 4096);
                let fetched = messages::parse_fetch_response(&connection.call(&request)?)?;
                if fetched
                    .first()
                    .is_some_and(|(_, fetched)| fetched.error == STORAGE_ERROR)
                {
                    break;
                }
                ensure(now() < until, || {
                    format!("partition {partition} does not return a storage error: {fetched:?}")
                })?;
            }
        }
        Ok(())
    }

    fn kill(&mut self) -> Result<(), TestError> {
        self.node.take().map_or(Ok(()), Node::kill)?;
        self.load.pause_clients()
    }

    /// Restarts the node and checks that no records were lost. The check runs twice: right after the restart, and after
    /// the producers' pending batches have been acknowledged. The partitions in `failed` are an exception: they may
    /// lose records that were not synced to disk, as in a power loss.
    fn check_recovery(mut self, failed: &[i32]) -> Result<(), TestError> {
        let node = self.plan.start()?;
        read_log(&mut self.load, &node.address, NodeState::Start)?;
        self.check_history(failed, "after the restart")?;
        self.load.resume_clients(&node.address);
        self.load.drain()?;
        read_log(&mut self.load, &node.address, NodeState::AfterWrites)?;
        self.check_history(failed, "after the pending batches were acked")?;
        node.stop()?;
        self.plan.verify_log_dirs()
    }

    fn check_history(&self, failed: &[i32], when: &str) -> Result<(), TestError> {
        let (affected, unaffected): (Vec<Event>, Vec<Event>) = self
            .load
            .history()
            .iter()
            .cloned()
            .partition(|event| affects_partitions(event, failed));
        check_history(&affected, when)?;
        check_history(&unaffected, when)
    }
}

fn check_history(history: &[Event], when: &str) -> Result<(), TestError> {
    let result = check_single_node_history(history);
    ensure(result.anomalies.is_empty(), || {
        let all: Vec<String> = result.anomalies.iter().map(ToString::to_string).collect();
        format!("{when}: {}", all.join("\n    "))
    })
}

fn load_profile() -> LoadProfile {
    // Use no consumer groups or extra topics, because the test cannot control which log directory their partitions are
    // in.
    LoadProfile {
        idempotent: 2,
        non_idempotent_producers: 1,
        consumer_count: 1,
        groups: 0,
        topics: false,
        ..LoadProfile::default()
    }
}

/// One log directory's disk loses power while the node is running, so every further access fails.
pub(super) fn disk_loses_power(
    context: &ScenarioContext<'_>,
    _options: &Options,
) -> Result<(), TestError> {
    let volume = Volume::ext4(&context.dir, "volume", 256, "")?;
    let mut pair = TwoLogDirNode::start(
        context,
        &volume.mount_point.join("data"),
        &context.path(HEALTHY_DIR),
        load_profile(),
    )?;
    pair.load.resume_clients(&pair.node()?.address);
    pair.load.await_acks(RECORDS_PER_PHASE, CLIENT_DEADLINE)?;
    let failed = TwoLogDirNode::partitions_in(&pair.failing_dir)?;
    ensure(failed.len() == 2, || {
        format!("expected two partitions in the failing log dir, got {failed:?}")
    })?;
    let invoked_at = pair.load.shared.next_logical_time();
    pair.load.discard_responses();
    volume.cut_power(PowerLossMode::JournalLost, &[])?;
    pair.await_failure(&failed)?;
    pair.load.accept_responses();
    pair.check_only_one_dir_failed(&failed)?;
    pair.kill()?;
    // In the history, let the power loss last from the disk failure until now. Until the node was killed, clients could
    // still receive responses that it had sent before it noticed the failure.
    let span = OperationInterval {
        invoked_at,
        completed_at: pair.load.shared.next_logical_time(),
    };
    pair.load.record_event(Event::PowerLoss(span));
    volume.remount()?;
    pair.check_recovery(&failed)
}

/// Causes a real fsync failure by storing the disk image on a tmpfs that is too small for it. The test then frees space
/// before the next sync, so a retried fsync would succeed even though the data is lost.
///
/// The failed directory's content is not checked after the restart, because ext4 is unreliable on such a device. In
/// test runs, ext4 lost blocks for which fdatasync had returned 0, without reporting any error for that file. Tracing
/// showed that the blocks' extents were marked as unwritten again after the next mount.
pub(super) fn fsync_fails_on_overcommitted_disk(
    context: &ScenarioContext<'_>,
    _options: &Options,
) -> Result<(), TestError> {
    let memory = Tmpfs::new(&context.dir, "memory", TMPFS_AND_IMAGE_MIB.0)?;
    let image = memory.mount_point.join("volume.img");
    let volume = Volume::from_image(image, &context.dir, "volume", TMPFS_AND_IMAGE_MIB.1, "")?;
    let large = LoadProfile {
        max_padding_bytes: 16_000,
        ..load_profile()
    };
    let mut pair = TwoLogDirNode::start(
        context,
        &volume.mount_point.join("data"),
        &context.path(HEALTHY_DIR),
        large,
    )?;
    pair.load.resume_clients(&pair.node()?.address);
    pair.load.await_acks(100, CLIENT_DEADLINE)?;
    let failed = TwoLogDirNode::partitions_in(&pair.failing_dir)?;
    pair.await_failure(&failed)?;
    memory.resize(TMPFS_AND_IMAGE_MIB.1 * 2)?;
    let failed_at = pair.load.shared.next_logical_time();
    pair.check_only_one_dir_failed(&failed)?;
    pair.kill()?;
    let confirmed = pair.load.history().iter().find(|event| match event {
        Event::Produced {
            span,
            partition,
            outcome: ProduceOutcome::Acked { .. },
            ..
        } => failed.contains(partition) && span.invoked_at > failed_at,
        _ => false,
    });
    ensure(confirmed.is_none(), || {
        format!("acknowledged after the log dir had failed: {confirmed:?}")
    })?;
    volume.remount()?;
    let node = pair.plan.start()?;
    read_log(&mut pair.load, &node.address, NodeState::LogDirOffline)?;
    let healthy: Vec<Event> = pair
        .load
        .history()
        .iter()
        .filter(|event| !affects_partitions(event, &failed))
        .cloned()
        .collect();
    check_history(&healthy, "in the healthy dir after the restart")?;
    node.kill()
}

/// Returns whether `event` concerns one of `partitions`. A power loss concerns all partitions.
fn affects_partitions(event: &Event, partitions: &[i32]) -> bool {
    match event {
        Event::Produced { partition, .. }
        | Event::Read { partition, .. }
        | Event::Log { partition, .. }
        | Event::LatestOffset { partition, .. }
        | Event::Rejected { partition, .. } => partitions.contains(partition),
        Event::PowerLoss(_) => true,
        Event::Commit { .. }
        | Event::Committed { .. }
        | Event::Topic { .. }
        | Event::Topics { .. } => false,
    }
}

/// Makes one system call in one thread fail a single time. A retry would succeed, so this checks that the node takes
/// the log directory offline instead of retrying.
pub(super) fn syscall_fails_once(
    context: &ScenarioContext<'_>,
    _options: &Options,
) -> Result<(), TestError> {
    // Each test case is a thread, a system call, an error and a partition count. With 4 partitions, the failing
    // directory has two segments to sync, and the node syncs them individually. With 12 partitions it has six, and the
    // node syncs the write-ahead file instead.
    let faults = [
        (FAILING_DIR_SYNC_THREAD, "fdatasync", "EIO", 4),
        (FAILING_DIR_SYNC_THREAD, "fdatasync", "ENOSPC", 12),
        (FAILING_DIR_SYNC_THREAD, "pwritev", "EIO", 12),
        ("loop", "pwritev", "EIO", 4),
        ("loop", "pwritev", "ENOSPC", 4),
    ];
    for (thread, call, error, partitions) in faults {
        check_injected_failure(context, thread, call, error, partitions).context(format!(
            "{call} by {thread} fails with {error}, {partitions} partitions"
        ))?;
    }
    Ok(())
}

fn check_injected_failure(
    context: &ScenarioContext<'_>,
    thread: &str,
    call: &str,
    error: &str,
    partitions: i32,
) -> Result<(), TestError> {
    let failing = context.path(&format!("failing-{thread}-{call}-{error}"));
    // An event loop writes to both log directories, so the injected error may hit either one. Keep the metadata log in
    // a third directory, because the node exits if its metadata directory fails.
    let metadata = context.path("metadata");
    let mut pair = TwoLogDirNode::start(
        context,
        &failing,
        &metadata,
        LoadProfile {
            partitions,
            ..load_profile()
        },
    )?;
    let trace = context.path(&format!("{thread}-{call}-{error}.strace"));
    let tracer = pair.fail_syscall_under_load(thread, call, error, &trace)?;
    let at = strace::await_injected(&trace, CLIENT_DEADLINE)?;
    let dirs: Vec<PathBuf> = pair.plan.dirs.clone();
    let hit = dirs
        .iter()
        .find(|dir| at.contains(&dir.display().to_string()));
    let Some(hit) = hit else {
        return fail(format!(
            "the failed system call did not target a log dir: {at}"
        ));
    };
    let failed = TwoLogDirNode::partitions_in(hit)?;
    pair.await_failure(&failed)?;
    pair.check_only_one_dir_failed(&failed)?;
    // After the failure, the node must not sync anything in the failed directory, and must not write again to a file
    // whose write failed. It may keep writing to other files in that directory until the disk sync thread learns of the
    // failure. Those writes are never synced, so they are never acknowledged.
    let after = strace::lines_after_injection(&trace)?;
    let file = at
        .split_once('<')
        .and_then(|(_, rest)| rest.split_once('>'))
        .map_or("", |(file, _)| file);
    let location = if thread == FAILING_DIR_SYNC_THREAD {
        hit.display().to_string()
    } else {
        file.to_owned()
    };
    let again = after.iter().find(|line| line.contains(&location));
    ensure(again.is_none(), || {
        format!("{} after {at}", again.cloned().unwrap_or_default())
    })?;
    tracer.kill()?;
    pair.kill()?;
    pair.check_recovery(&failed)?;
    for dir in dirs.iter().chain([&metadata]) {
        std::fs::remove_dir_all(dir).context(dir.display())?;
    }
    Ok(())
}

/// If a partition's sync fails in the directory that also holds the metadata log, the node exits and reports why.
pub(super) fn metadata_dir_failure_exits(
    context: &ScenarioContext<'_>,
    _options: &Options,
) -> Result<(), TestError> {
    let failing = context.path("failing");
    let mut pair = TwoLogDirNode::start(context, &failing, &failing, load_profile())?;
    let tracer = pair.fail_syscall_under_load(
        FAILING_DIR_SYNC_THREAD,
        "fdatasync",
        "EIO",
        &context.path("sync.strace"),
    )?;
    let running = &pair.node()?.process;
    running.await_line(CLIENT_DEADLINE, |line| {
        line.starts_with("thalweg: the metadata log failed")
            .then_some(())
    })?;
    running.await_exit(CLIENT_DEADLINE)?;
    tracer.kill()?;
    pair.kill()?;
    pair.check_recovery(&[])
}
