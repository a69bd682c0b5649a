//! Disk failures in one of two log directories while the node keeps running. The directory goes offline at its first
//! error, and no I/O on it is retried. Partitions in the other directory keep working, and the next start recovers. As
//! in Kafka, a node exits if its metadata directory fails.

use crate::Options;
use crate::load::{At, Cast, Load, STORAGE_ERROR, TOPIC, read_log};
use crate::node::{Node, Plan};
use crate::strace;
use crate::volume::{Cut, Memory, Volume};
use crate::wire::batch::{PLAIN, build};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::process::{CLIENT_DEADLINE, Running, now};
use conformance::rig::ScenarioContext;
use history_checker::{Event, Outcome, Span, Value, check};
use std::path::{Path, PathBuf};

/// The number of records acknowledged before and after the fault.
const SOME: u64 = 1_500;
/// The sizes in MiB of the tmpfs that backs the overcommitted disk image, and of the image.
const LYING_MIB: (u64, u64) = (48, 512);
/// The log directory that no scenario deliberately fails.
const HEALTHY: &str = "healthy";
/// The thread that syncs the failing log directory.
const SECOND_COMMITTER: &str = "committer-1";

/// A node with two log dirs, of which one will fail.
struct TwoLogDirNode {
    node: Option<Node>,
    load: Load,
    plan: Plan,
    failing: PathBuf,
}

impl TwoLogDirNode {
    /// Starts the node. `metadata` is the metadata log directory: one of the two log directories, or a third.
    fn start(scene: &ScenarioContext<'_>, failing: &Path, metadata: &Path, cast: Cast) -> Result<TwoLogDirNode, Fault> {
        let healthy = scene.path(HEALTHY);
        for dir in [&healthy, &failing.to_owned()] {
            std::fs::create_dir_all(dir).during(dir.display())?;
        }
        let plan = Plan::new(&[healthy, failing.to_owned()], &scene.path("node.log"))
            .with("metadata.log.dir", metadata.display())
            // Do not write no-op records to an idle metadata log.
            .with("metadata.max.idle.interval.ms", 0)
            // The volumes are smaller than the default reserve.
            .with("thalweg.disk.reserve.bytes", 0);
        let node = plan.start()?;
        let load = Load::start(cast, 1)?;
        load.create_topic(&node.address, &[("retention.ms", "-1")])?;
        Ok(TwoLogDirNode { node: Some(node), load, plan, failing: failing.to_owned() })
    }

    fn node(&self) -> Result<&Node, Fault> {
        self.node.as_ref().map_or_else(|| fail("the node is down"), Ok)
    }

    /// Returns the partitions in a log directory.
    fn partitions_in(dir: &Path) -> Result<Vec<i32>, Fault> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(dir).during(dir.display())? {
            let name = entry.during(dir.display())?.file_name().to_string_lossy().into_owned();
            found.extend(name.strip_prefix(&format!("{TOPIC}-")).and_then(|number| number.parse::<i32>().ok()));
        }
        Ok(found)
    }

    /// Checks that partitions in the healthy directory keep working, and that the failed ones reject both Fetch and
    /// Produce.
    fn only_one_dir_failed(&self, failed: &[i32]) -> Result<(), Fault> {
        let node = self.node()?;
        self.load.await_acks(SOME, CLIENT_DEADLINE).map_err(|fault| {
            fault.during(format!("{}\n    the partitions beside {failed:?} after the fault", node.report()))
        })?;
        let mut connection = Connection::open(&node.address)?;
        for partition in 0..self.load.cast().partitions {
            let is_failed = failed.contains(&partition);
            let fetched = messages::fetched(&connection.call(&messages::fetch(TOPIC, &[(partition, 0)], 0, 4096))?)?;
            let error = fetched.first().map_or(-1, |(_, fetched)| fetched.error);
            let due = if is_failed { STORAGE_ERROR } else { 0 };
            ensure(error == due, || format!("a fetch of partition {partition} has error {error}, not {due}"))?;
            if is_failed {
                // No load client writes this value, so the checker would find it if it were accepted.
                let batch = build(Value { producer: 1_000, counter: 0 }, 1, partition, 0, PLAIN);
                let body = connection.call(&messages::produce(TOPIC, -1, &[(partition, batch)]))?;
                let produced = messages::produced(&body)?;
                let error = produced.first().map_or(-1, |(_, (error, _))| *error);
                ensure(error == STORAGE_ERROR, || format!("a Produce to partition {partition} has error {error}"))?;
            }
        }
        Ok(())
    }

    /// Starts the load and makes one of a thread's next system calls fail. Returns the tracer, which writes to `trace`.
    fn inject_under_load(&self, thread: &str, call: &str, error: &str, trace: &Path) -> Result<Running, Fault> {
        self.load.open(&self.node()?.address);
        self.load.await_acks(SOME, CLIENT_DEADLINE)?;
        let threads = strace::threads(self.node()?.running.pid(), thread)?;
        let Some(victim) = threads.last() else { return fail(format!("no thread is called {thread}")) };
        strace::inject(*victim, call, error, 10, trace)
    }

    /// Waits until the failed directory's partitions return a storage error.
    fn await_failure(&self, failed: &[i32]) -> Result<(), Fault> {
        let until = now() + CLIENT_DEADLINE;
        let mut connection = Connection::open(&self.node()?.address)?;
        for partition in failed {
            loop {
                let request = messages::fetch(TOPIC, &[(*partition, 0)], 0, 4096);
                let fetched = messages::fetched(&connection.call(&request)?)?;
                if fetched.first().is_some_and(|(_, fetched)| fetched.error == STORAGE_ERROR) {
                    break;
                }
                ensure(now() < until, || format!("partition {partition} does not refuse: {fetched:?}"))?;
            }
        }
        Ok(())
    }

    fn kill(&mut self) -> Result<(), Fault> {
        self.node.take().map_or(Ok(()), Node::kill)?;
        self.load.close()
    }

    /// Restarts the node and checks that nothing is lost, also after the pending batches are acknowledged. A power loss
    /// applies only to the `failed` partitions.
    fn recovers(mut self, failed: &[i32]) -> Result<(), Fault> {
        let node = self.plan.start()?;
        read_log(&mut self.load, &node.address, At::Start)?;
        self.sound(failed, "after the restart")?;
        self.load.open(&node.address);
        self.load.drain()?;
        read_log(&mut self.load, &node.address, At::Rest)?;
        self.sound(failed, "after the rest was acked")?;
        node.stop()?;
        self.plan.verify()
    }

    fn sound(&self, failed: &[i32], when: &str) -> Result<(), Fault> {
        let (cut, whole): (Vec<Event>, Vec<Event>) =
            self.load.history().iter().cloned().partition(|event| is_of(event, failed));
        sound(&cut, when)?;
        sound(&whole, when)
    }
}

fn sound(history: &[Event], when: &str) -> Result<(), Fault> {
    let verdict = check(history);
    ensure(verdict.anomalies.is_empty(), || {
        let all: Vec<String> = verdict.anomalies.iter().map(ToString::to_string).collect();
        format!("{when}: {}", all.join("\n    "))
    })
}

fn cast() -> Cast {
    // No groups or extra topics, because the test cannot control which directory their partitions are in.
    Cast { idempotent: 2, plain: 1, readers: 1, groups: 0, topics: false, ..Cast::default() }
}

/// One log directory's disk loses power while the node is running, so every further access fails.
pub(super) fn dead(scene: &ScenarioContext<'_>, _options: &Options) -> Result<(), Fault> {
    let volume = Volume::ext4(&scene.folder, "volume", 256, "")?;
    let mut pair = TwoLogDirNode::start(scene, &volume.mounted.join("data"), &scene.path(HEALTHY), cast())?;
    pair.load.open(&pair.node()?.address);
    pair.load.await_acks(SOME, CLIENT_DEADLINE)?;
    let failed = TwoLogDirNode::partitions_in(&pair.failing)?;
    ensure(failed.len() == 2, || format!("partitions {failed:?} are in the log dir that fails"))?;
    let invoked = pair.load.world.tick();
    pair.load.deafen();
    volume.cut(Cut::JournalLost, &[])?;
    pair.await_failure(&failed)?;
    pair.load.hear();
    pair.only_one_dir_failed(&failed)?;
    pair.kill()?;
    // Until this point, a client may have read a response sent before the node noticed the failure.
    let span = Span { invoked, completed: pair.load.world.tick() };
    pair.load.note(Event::PowerCut(span));
    volume.remount()?;
    pair.recovers(&failed)
}

/// Uses a disk image larger than its backing memory, so that fsync really fails and a retry would falsely succeed.
/// Space is freed before any further sync, so a retry would be trusted.
///
/// The failed directory's content is not checked after the restart. On such a device, ext4 was observed to lose blocks
/// for which fdatasync had returned 0, without any error on that file. Tracing showed that the extents of synced blocks
/// were unwritten again after the next mount.
pub(super) fn lying(scene: &ScenarioContext<'_>, _options: &Options) -> Result<(), Fault> {
    let memory = Memory::new(&scene.folder, "memory", LYING_MIB.0)?;
    let image = memory.mounted.join("volume.img");
    let volume = Volume::on(image, &scene.folder, "volume", LYING_MIB.1, "")?;
    let large = Cast { extra_max: 16_000, ..cast() };
    let mut pair = TwoLogDirNode::start(scene, &volume.mounted.join("data"), &scene.path(HEALTHY), large)?;
    pair.load.open(&pair.node()?.address);
    pair.load.await_acks(100, CLIENT_DEADLINE)?;
    let failed = TwoLogDirNode::partitions_in(&pair.failing)?;
    pair.await_failure(&failed)?;
    memory.resize(LYING_MIB.1 * 2)?;
    let failed_at = pair.load.world.tick();
    pair.only_one_dir_failed(&failed)?;
    pair.kill()?;
    let confirmed = pair.load.history().iter().find(|event| match event {
        Event::Sent { span, partition, outcome: Outcome::Acked { .. }, .. } => {
            failed.contains(partition) && span.invoked > failed_at
        }
        _ => false,
    });
    ensure(confirmed.is_none(), || format!("confirmed after the dir had failed: {confirmed:?}"))?;
    volume.remount()?;
    let node = pair.plan.start()?;
    read_log(&mut pair.load, &node.address, At::Half)?;
    let healthy: Vec<Event> = pair.load.history().iter().filter(|event| !is_of(event, &failed)).cloned().collect();
    sound(&healthy, "in the healthy dir after the restart")?;
    node.kill()
}

/// Returns whether an event concerns one of these partitions. Power losses always do.
fn is_of(event: &Event, partitions: &[i32]) -> bool {
    match event {
        Event::Sent { partition, .. }
        | Event::Read { partition, .. }
        | Event::Log { partition, .. }
        | Event::Latest { partition, .. }
        | Event::Refused { partition, .. } => partitions.contains(partition),
        Event::PowerCut(_) => true,
        Event::Commit { .. } | Event::Committed { .. } | Event::Topic { .. } | Event::Topics { .. } => false,
    }
}

/// One system call of one thread fails once, so a retry by the node would have succeeded.
pub(super) fn injected(scene: &ScenarioContext<'_>, _options: &Options) -> Result<(), Fault> {
    // Two dirty segments are synced individually; six go through the write-ahead file.
    let faults = [
        (SECOND_COMMITTER, "fdatasync", "EIO", 4),
        (SECOND_COMMITTER, "fdatasync", "ENOSPC", 12),
        (SECOND_COMMITTER, "pwritev", "EIO", 12),
        ("loop", "pwritev", "EIO", 4),
        ("loop", "pwritev", "ENOSPC", 4),
    ];
    for (thread, call, error, partitions) in faults {
        inject(scene, thread, call, error, partitions)
            .during(format!("{call} by {thread} fails with {error}, {partitions} partitions"))?;
    }
    Ok(())
}

fn inject(scene: &ScenarioContext<'_>, thread: &str, call: &str, error: &str, partitions: i32) -> Result<(), Fault> {
    let failing = scene.path(&format!("failing-{thread}-{call}-{error}"));
    // An event loop writes to both log directories, so either may fail. Keep the metadata elsewhere, or the node would
    // exit.
    let metadata = scene.path("metadata");
    let mut pair = TwoLogDirNode::start(scene, &failing, &metadata, Cast { partitions, ..cast() })?;
    let trace = scene.path(&format!("{thread}-{call}-{error}.strace"));
    let tracer = pair.inject_under_load(thread, call, error, &trace)?;
    let at = strace::await_injected(&trace, CLIENT_DEADLINE)?;
    let dirs: Vec<PathBuf> = pair.plan.dirs.clone();
    let hit = dirs.iter().find(|dir| at.contains(&dir.display().to_string()));
    let Some(hit) = hit else { return fail(format!("the call that failed is of no log dir: {at}")) };
    let failed = TwoLogDirNode::partitions_in(hit)?;
    pair.await_failure(&failed)?;
    pair.only_one_dir_failed(&failed)?;
    // Nothing in the failed directory may be synced again, and a file whose write failed may not be written again.
    // Writes to other files there may continue until the committer learns of the failure, but they are never synced and
    // so never acknowledged.
    let after = strace::after_injected(&trace)?;
    let file = at.split_once('<').and_then(|(_, rest)| rest.split_once('>')).map_or("", |(file, _)| file);
    let place = if thread == SECOND_COMMITTER { hit.display().to_string() } else { file.to_owned() };
    let again = after.iter().find(|line| line.contains(&place));
    ensure(again.is_none(), || format!("{} after {at}", again.cloned().unwrap_or_default()))?;
    tracer.kill()?;
    pair.kill()?;
    pair.recovers(&failed)?;
    for dir in dirs.iter().chain([&metadata]) {
        std::fs::remove_dir_all(dir).during(dir.display())?;
    }
    Ok(())
}

/// If a partition's sync fails in the directory that also holds the metadata log, the node exits and reports why.
pub(super) fn beside_metadata(scene: &ScenarioContext<'_>, _options: &Options) -> Result<(), Fault> {
    let failing = scene.path("failing");
    let mut pair = TwoLogDirNode::start(scene, &failing, &failing, cast())?;
    let tracer = pair.inject_under_load(SECOND_COMMITTER, "fdatasync", "EIO", &scene.path("sync.strace"))?;
    let running = &pair.node()?.running;
    running.await_line(CLIENT_DEADLINE, |line| line.starts_with("thalweg: the metadata log failed").then_some(()))?;
    running.await_end(CLIENT_DEADLINE)?;
    tracer.kill()?;
    pair.kill()?;
    pair.recovers(&[])
}
