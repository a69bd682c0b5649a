//! The node's periodic work: retention, checkpoints, heartbeats, snapshots. It ticks ten times a second, on a
//! thread of its own, so that no request waits for a disk.

use crate::broker::Broker;
use crate::node::errands::Errands;
use crate::node::flush::checkpoint;
use crate::node::lifecycle::Lifecycle;
use crate::node::watches::Watches;
use base::{ErrorCode, Monotonic, Timestamp};
use disks::LogDirHandle;
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use quorum::SnapshotPolicy;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use storage::checkpoint_name;

/// How long bytes stay in a write-ahead file at most: what a start after a crash reads again.
const RETIRE_INTERVAL_MS: i64 = 5_000;

/// How often memory that was free for a while is given back. The allocator does so only while it is asked for more.
const RELEASE_INTERVAL_MS: i64 = 2_000;

/// How often files with keys and certificates are looked at.
const CREDENTIALS_INTERVAL_MS: i64 = 5_000;

/// How often the controller looks for partitions without a leader whose topic has come to allow unclean elections.
const LEADERLESS_INTERVAL_MS: i64 = 2_000;

/// How long the controller may take to note where partitions are.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(10);

/// How often leadership goes back to the preferred replicas; 0 for never.
fn balance_interval_ms(broker: &Broker) -> i64 {
    let is_on = broker.config.value("auto.leader.rebalance.enable") == Some("true");
    if is_on { broker.config.number("leader.imbalance.check.interval.seconds").saturating_mul(1_000) } else { 0 }
}

/// Work that is due at a time, and again an interval later.
struct Every {
    interval_ms: i64,
    next: Monotonic,
}

impl Every {
    fn new(now: Monotonic, interval_ms: i64) -> Self {
        Self { interval_ms, next: now.plus_millis(interval_ms) }
    }

    fn is_due(&mut self, now: Monotonic) -> bool {
        if self.interval_ms <= 0 || now < self.next {
            return false;
        }
        self.next = now.plus_millis(self.interval_ms);
        true
    }
}

/// Removes the deleted segments and topics whose time has come, while `goes_on` says so.
pub(crate) fn remove_due(broker: &Broker, goes_on: &dyn Fn() -> bool) {
    for handle in broker.log_dirs.iter().filter(|handle| !handle.is_offline()) {
        handle.deletions.remove_due(&handle.dir, !handle.room.is_full(), goes_on);
    }
}

/// Tells the controller where replicas are. It is told again at each turn until it has decided.
async fn tell_log_dirs(broker: &Broker, request: &AssignReplicasToDirsRequest) {
    use ErrorCode::{BrokerIdNotRegistered, NotController, RequestTimedOut, StaleBrokerEpoch};
    let code = match broker.controller.ask_wherever(0, request, ASSIGN_TIMEOUT).await {
        Ok(response) => ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError),
        Err(refusal) => refusal.code,
    };
    match code {
        NotController | RequestTimedOut | StaleBrokerEpoch | BrokerIdNotRegistered => {}
        // UNSUPPORTED_VERSION: this `metadata.version` has no log dirs, so there is nothing to note.
        ErrorCode::None | ErrorCode::UnsupportedVersion => broker.partitions.assignments.settle(request),
        _ => tracing::error!(?code, "the controller refused to note the log dirs of partitions"),
    }
}

/// The node's housekeeping.
pub(crate) struct Background {
    broker: Arc<Broker>,
    retention: Every,
    high_watermarks: Every,
    recovery_points: Every,
    retiring: Every,
    releasing: Every,
    credentials: Every,
    lifecycle: Lifecycle,
    errands: Errands,
    /// Shared with the errand that tells the controller of log dirs, while there is one.
    assigning: Arc<()>,
    no_op: Every,
    /// How often a leader looks for followers that lag behind.
    lagging: Every,
    balancing: Every,
    leaderless: Every,
    old_tokens: Every,
    watches: Watches,
}

impl Background {
    pub(crate) fn new(broker: Arc<Broker>, lifecycle: Lifecycle) -> Self {
        let now = broker.clock.monotonic();
        let every = |name: &str| Every::new(now, broker.config.number(name));
        Self {
            retention: every("log.retention.check.interval.ms"),
            high_watermarks: every("replica.high.watermark.checkpoint.interval.ms"),
            recovery_points: every("log.flush.offset.checkpoint.interval.ms"),
            retiring: Every::new(now, RETIRE_INTERVAL_MS),
            releasing: Every::new(now, RELEASE_INTERVAL_MS),
            credentials: Every::new(now, CREDENTIALS_INTERVAL_MS),
            lifecycle,
            errands: Errands::default(),
            assigning: Arc::default(),
            no_op: every("metadata.max.idle.interval.ms"),
            lagging: Every::new(now, broker.config.number("replica.lag.time.max.ms") / 2),
            balancing: Every::new(now, balance_interval_ms(&broker)),
            leaderless: Every::new(now, LEADERLESS_INTERVAL_MS),
            old_tokens: every("delegation.token.expiry.check.interval.ms"),
            watches: Watches::default(),
            broker,
        }
    }

    /// Does what is due.
    pub(crate) fn tick(&mut self, now: Monotonic, wall: Timestamp) {
        self.broker.log_dirs.iter().filter(|handle| !handle.is_offline()).for_each(LogDirHandle::measure);
        // Before the heartbeat, which may say that the log dir of a new partition has failed.
        self.assign();
        self.errands.go_on();
        self.broker.rights.audit.flush(false);
        self.lifecycle.step(now, &self.broker.offline_dirs(), &mut self.errands);
        self.control(now);
        if self.lagging.is_due(now) {
            self.look_for_laggards(now);
        }
        if self.high_watermarks.is_due(now) {
            self.note_high_watermarks();
        }
        if self.recovery_points.is_due(now) {
            self.broker.log_dirs.iter().for_each(|handle| handle.flusher.want_checkpoint());
            self.snapshot(wall);
        }
        if self.releasing.is_due(now) {
            (self.broker.release_memory)(false);
        }
        if self.credentials.is_due(now) {
            self.broker.authentication.refresh();
        }
        if self.retiring.is_due(now) {
            let filled = self.broker.log_dirs.iter().filter(|handle| !handle.write_ahead.is_empty());
            filled.for_each(|handle| handle.flusher.want_retire());
        }
        if self.retention.is_due(now) {
            self.retain(now, wall);
        }
    }

    fn note_high_watermarks(&self) {
        for (at, handle) in self.broker.log_dirs.iter().enumerate().filter(|(_, handle)| !handle.is_offline()) {
            if let Err(error) = checkpoint(&self.broker, at, checkpoint_name::HIGH_WATERMARK) {
                tracing::error!(%error, "a checkpoint could not be written");
                handle.fail(&error);
            }
        }
    }

    /// The work of an active controller, if this node has it.
    fn control(&mut self, now: Monotonic) {
        self.watches.look(&self.broker);
        let quorum = &self.broker.quorum;
        let mut done = quorum.fence_silent(None);
        if self.no_op.is_due(now) {
            done = done.and(quorum.say_alive());
        }
        if self.balancing.is_due(now) {
            done = done.and(quorum.balance_leaders());
        }
        if self.leaderless.is_due(now) {
            done = done.and(quorum.elect_unclean());
        }
        if self.old_tokens.is_due(now) {
            done = done.and(quorum.remove_old_tokens());
        }
        if let Err(refusal) = done {
            tracing::error!(%refusal, "the metadata log takes nothing more");
        }
    }

    /// Followers that were not caught up for too long are no longer waited for.
    fn look_for_laggards(&self, now: Monotonic) {
        let lag_max_ms = self.broker.config.number("replica.lag.time.max.ms");
        for (key, partition) in self.broker.partitions.with_keys() {
            self.broker.replicas.in_sync.look(key, &partition, &self.broker.quorum.borrowed_image(), now, lag_max_ms);
        }
    }

    /// Tells the controller where new partitions are, so that none is made anew when its log dir is not here at a later
    /// start.
    fn assign(&mut self) {
        let epoch = self.broker.epoch.load(Ordering::Acquire);
        // Requests are sent one after the other. Otherwise an older assignment could overtake a newer one.
        if epoch < 0 || Arc::strong_count(&self.assigning) > 1 {
            return;
        }
        let requests = self.broker.partitions.assignments.requests(self.broker.node_id, epoch);
        if requests.is_empty() {
            return;
        }
        let (broker, assigning) = (Arc::clone(&self.broker), Arc::clone(&self.assigning));
        self.errands.add(async move {
            for request in &requests {
                tell_log_dirs(&broker, request).await;
            }
            drop(assigning);
        });
    }

    fn snapshot(&self, wall: Timestamp) {
        let policy = SnapshotPolicy::of(&self.broker.config);
        if let Err(error) = self.broker.quorum.snapshot_if_due(wall, &policy) {
            tracing::error!(%error, "the snapshot of the metadata could not be written");
        }
    }

    fn retain(&self, now: Monotonic, wall: Timestamp) {
        for partition in self.broker.partitions.all() {
            if let Some(deletion) = partition.maintain(now, wall) {
                self.broker.log_dirs[partition.dir()].deletions.add(deletion);
            }
            partition.release_files();
        }
        self.broker.cold_reads.let_go();
    }
}
