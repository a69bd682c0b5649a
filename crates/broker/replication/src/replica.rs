//! The state machine of one partition replica, as leader or follower (KIP-101, KIP-320, KIP-497, KIP-966).
//!
//! It does no I/O. Log end offsets, fetches and controller decisions go in; the high watermark, ISR proposals and the
//! fetch offset come out. It deals in offsets, not records: the caller determines where two logs diverge.
//!
//! A record is committed when every replica in the maximal ISR has it, that is, the ISR plus any pending additions.
//! With fsync durability a replica has only what is on its disk: a leader counts its durable end offset, and a follower
//! fetches from there.
//!
//! The leader has at most one ISR proposal pending. Transitions:
//!
//! - No proposal to pending (shrink): a follower in the ISR has not caught up within the maximum lag time, or has
//!   paused.
//! - No proposal to pending (expand): an eligible follower has fetched recently and has reached the high watermark, the
//!   start of the leader's epoch and the leader's log start offset.
//! - Pending to no proposal: a newer partition epoch arrives from the controller, with the new leader and ISR.
//! - Pending to no proposal: the controller rejects the proposal, and the ISR is unchanged.
//!
//! Invariants:
//!
//! - Only the controller changes the ISR. A follower whose removal is pending still counts for the high watermark.
//! - A proposal that the controller may have applied stays pending until a newer partition epoch arrives.
//!
//! A node has ten thousand of these, mostly idle. A partition with one replica needs no additional allocation.

mod compaction;
mod slow_followers;
mod streamed;

use types::{ApiError, BrokerEpoch, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset};

pub use compaction::LeaderCompactionState;
pub use streamed::StreamedProgress;

/// The number of times that a follower may request the same records before the leader verifies them.
const SUSPICIOUS_SEND_COUNT: u8 = 6;

/// The offset that bounds a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// The log end offset, for followers.
    LogEnd,
    /// The high watermark, for consumers.
    ReadUncommitted,
    /// The last stable offset, for `read_committed` consumers.
    ReadCommitted,
}

/// A partition's leader and ISR state, as decided by the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderAndIsr {
    /// The leader, or [`NodeId::NONE`].
    pub leader: NodeId,
    /// The leader epoch, which increases with each election.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch, which increases with each change.
    pub partition_epoch: i32,
    /// All replicas.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The number at which `min.insync.replicas` is capped. During a reassignment it can be below the number of
    /// replicas.
    pub min_isr_cap: usize,
}

/// A follower, identified by node ID and broker epoch. The epoch is included because a follower may lose data in a
/// restart, so progress from an earlier epoch cannot be trusted (KIP-903).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FollowerIdentity {
    /// The node.
    pub node: NodeId,
    /// The node's broker epoch.
    pub broker_epoch: BrokerEpoch,
}

/// An ISR change that a leader proposes to the controller (AlterPartition).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrProposal {
    /// The followers in the proposed ISR.
    pub followers: Vec<FollowerIdentity>,
    /// The leader's current epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal is based on.
    pub partition_epoch: i32,
}

/// The safety checks that a replica skips. Only tests disable checks, to prove that the tests detect the resulting data
/// loss.
#[derive(Clone, Copy, Debug, Default)]
pub struct DisabledSafetyChecks {
    /// Disables the rule that pending ISR additions count for the high watermark.
    pub skip_pending_isr_members: types::NegativeControl,
    /// Disables the rule that a follower may join the ISR only after it has replicated all committed records and all
    /// records written before the current leader epoch.
    pub skip_catch_up_before_join: types::NegativeControl,
    /// Disables the rule that, with fsync durability, only records that are on disk count toward the high watermark.
    pub skip_durable_high_watermark: types::NegativeControl,
    /// Disables the rule that records on a replication stream count only once the follower has acknowledged them.
    pub count_sent_records: types::NegativeControl,
}

/// The leader's view of one follower.
#[derive(Clone, Copy, Debug)]
struct FollowerProgress {
    node: NodeId,
    broker_epoch: BrokerEpoch,
    /// The offset below which the follower has all records.
    end: Offset,
    /// The follower's log start offset.
    log_start: Offset,
    /// The most recent time at which the follower was caught up with the leader's log end offset.
    last_caught_up: MonotonicTime,
    /// The leader's log end offset at the follower's last fetch.
    last_fetch_log_end: Offset,
    last_fetch_time: MonotonicTime,
    /// Whether the follower's last fetch said that it cannot store any records.
    is_paused: bool,
    /// Whether the high watermark waits for this slow follower while the leader is alone in the ISR.
    is_awaited: bool,
    /// How often the follower has been sent the records at `end`. After 255, it restarts at [`SUSPICIOUS_SEND_COUNT`].
    sends_without_progress: u8,
}

impl FollowerProgress {
    /// Creates the progress of a follower that has not fetched from this leader yet.
    fn new(node: NodeId, leader_log_end: Offset, now: MonotonicTime) -> Self {
        Self {
            node,
            broker_epoch: BrokerEpoch::NONE,
            end: Offset::ZERO,
            log_start: Offset::ZERO,
            // Treat the follower as caught up now, so that it has the full `replica.lag.time.max.ms` before it can be
            // removed from the ISR.
            last_caught_up: now,
            last_fetch_log_end: leader_log_end,
            last_fetch_time: now,
            is_paused: false,
            is_awaited: false,
            sends_without_progress: 0,
        }
    }

    fn identity(&self) -> FollowerIdentity {
        FollowerIdentity {
            node: self.node,
            broker_epoch: self.broker_epoch,
        }
    }

    /// Returns whether the follower has fetched in the current leader epoch.
    fn has_fetched(&self) -> bool {
        self.broker_epoch != BrokerEpoch::NONE
    }

    /// Records a fetch from `offset`. The follower is caught up now if it has reached the leader's log end offset. It
    /// was caught up at its previous fetch if it has reached the log end offset of that time.
    fn record_fetch(
        &mut self,
        now: MonotonicTime,
        broker_epoch: BrokerEpoch,
        offset: Offset,
        leader_log_end: Offset,
    ) {
        if offset >= leader_log_end {
            self.last_caught_up = now;
        } else if offset >= self.last_fetch_log_end {
            self.last_caught_up = self.last_caught_up.max(self.last_fetch_time);
        }

        if offset != self.end {
            self.sends_without_progress = 0;
        }

        self.broker_epoch = broker_epoch;
        self.end = offset;
        self.last_fetch_log_end = leader_log_end;
        self.last_fetch_time = now;
        self.is_paused = false;
    }
}

/// The other replicas of a partition.
#[derive(Clone, Debug, Default)]
struct PeerReplicas {
    /// All replicas, including this node.
    replicas: Vec<NodeId>,
    /// The in-sync replicas, including this node.
    isr: Vec<NodeId>,
    /// See [`LeaderAndIsr::min_isr_cap`].
    min_isr_cap: usize,
    /// The followers' progress, as known to the leader in the current epoch.
    progress: Vec<FollowerProgress>,
    /// The proposed ISR, until the controller responds.
    pending_isr: Option<Vec<NodeId>>,
    /// This node's log start offset.
    log_start: Offset,
    /// The high watermark that this follower received from the leader of the current epoch.
    leader_high_watermark: Offset,
    /// `None` until the leader of the current epoch has responded. Boxed because most partitions are not compacted.
    compaction: Option<Box<compaction::FollowerCompactionState>>,
}

impl PeerReplicas {
    /// Returns the ISR plus the pending additions, which the controller may already have accepted.
    fn maximal_isr(&self, disabled_checks: DisabledSafetyChecks) -> impl Iterator<Item = &NodeId> {
        let counts_pending = !disabled_checks.skip_pending_isr_members.is_active();
        let pending: &[NodeId] = match &self.pending_isr {
            Some(pending) if counts_pending => pending,
            Some(_) | None => &[],
        };

        self.isr.iter().chain(pending)
    }

    fn progress_of(&self, node: NodeId) -> Option<&FollowerProgress> {
        self.progress.iter().find(|progress| progress.node == node)
    }

    /// Forgets what this replica has learned in the previous leader epoch.
    fn start_leader_epoch(&mut self) {
        self.progress.clear();
        self.leader_high_watermark = Offset::ZERO;
        self.compaction = None;
    }

    /// Adopts the controller's replicas and ISR, and tracks the progress of every replica other than `local_node`.
    fn apply_decision(
        &mut self,
        now: MonotonicTime,
        decision: &LeaderAndIsr,
        local_node: NodeId,
        log_end: Offset,
    ) {
        self.progress
            .retain(|progress| decision.replicas.contains(&progress.node));
        for &node in &decision.replicas {
            if node != local_node && self.progress_of(node).is_none() {
                self.progress
                    .push(FollowerProgress::new(node, log_end, now));
            }
        }

        // The slow followers were chosen for the previous ISR. The next ISR check chooses them again.
        for progress in &mut self.progress {
            progress.is_awaited = false;
        }

        self.replicas.clone_from(&decision.replicas);
        self.isr.clone_from(&decision.isr);
        self.min_isr_cap = decision.min_isr_cap;
        self.pending_isr = None;
    }
}

/// This node's replica.
#[derive(Clone, Debug)]
pub struct Replica {
    node: NodeId,
    leader: NodeId,
    leader_epoch: LeaderEpoch,
    partition_epoch: i32,
    /// The value of `min.insync.replicas`, before it is capped at the replication factor. The high watermark does not
    /// advance while the ISR is smaller than the capped value.
    isr_min: u32,
    requires_fsync: bool,
    disabled_checks: DisabledSafetyChecks,
    log_end: Offset,
    durable_end_offset: Offset,
    high_watermark: Offset,
    /// The log end offset when this epoch's leader was elected.
    epoch_start: Offset,
    /// The other replicas; `None` while this is the only one.
    peers: Option<Box<PeerReplicas>>,
}

impl Replica {
    /// Creates a replica with no leader. `high_watermark` is the checkpointed value. All records below `log_end` were
    /// found by log recovery, so they are treated as synced to disk.
    #[must_use]
    pub fn new(
        node: NodeId,
        requires_fsync: bool,
        log_end: Offset,
        high_watermark: Offset,
    ) -> Self {
        Self {
            node,
            leader: NodeId::NONE,
            leader_epoch: LeaderEpoch::NONE,
            partition_epoch: -1,
            isr_min: 1,
            requires_fsync,
            disabled_checks: DisabledSafetyChecks::default(),
            log_end,
            durable_end_offset: log_end,
            high_watermark: high_watermark.min(log_end),
            epoch_start: log_end,
            peers: None,
        }
    }

    /// Returns this replica with the given safety checks disabled.
    #[must_use]
    pub fn with_disabled_checks(self, disabled_checks: DisabledSafetyChecks) -> Self {
        Self {
            disabled_checks,
            ..self
        }
    }

    /// Applies the controller's leader and ISR state. Returns false if it is not newer than the current state. The high
    /// watermark may advance.
    pub fn apply_leader_and_isr(&mut self, now: MonotonicTime, decision: &LeaderAndIsr) -> bool {
        if decision.partition_epoch <= self.partition_epoch {
            return false;
        }

        let is_new_leader_epoch = decision.leader_epoch != self.leader_epoch;
        if is_new_leader_epoch {
            self.epoch_start = self.log_end;
        }

        let mut listed_nodes = decision.replicas.iter().chain(&decision.isr);
        let has_peers = listed_nodes.any(|node| *node != self.node);
        if has_peers {
            let peers = self.peers.get_or_insert_default();
            if is_new_leader_epoch {
                peers.start_leader_epoch();
            }
            peers.apply_decision(now, decision, self.node, self.log_end);
        } else {
            self.peers = None;
        }

        self.leader = decision.leader;
        self.leader_epoch = decision.leader_epoch;
        self.partition_epoch = decision.partition_epoch;

        self.advance_high_watermark();
        true
    }

    /// Returns the leader, or [`NodeId::NONE`].
    #[must_use]
    pub fn leader(&self) -> NodeId {
        self.leader
    }

    /// Returns the current leader epoch.
    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Returns the leader and its epoch.
    #[must_use]
    pub fn leader_and_epoch(&self) -> (NodeId, LeaderEpoch) {
        (self.leader, self.leader_epoch)
    }

    /// Returns the current partition epoch.
    #[must_use]
    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// Returns whether this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader == self.node
    }

    /// Returns whether the partition is known to have no replica on another node. That is unknown until the
    /// controller's first decision has been applied.
    #[must_use]
    pub fn is_only_replica(&self) -> bool {
        let has_assignment = self.leader_epoch != LeaderEpoch::NONE;
        has_assignment && self.peers.is_none()
    }

    /// Returns whether `node` is another replica of the partition and so may fetch from this one.
    #[must_use]
    pub fn has_follower(&self, node: NodeId) -> bool {
        node != self.node
            && self
                .peers
                .as_ref()
                .is_some_and(|peers| peers.replicas.contains(&node))
    }

    /// Returns the log end offset at the time this epoch's leader was elected.
    #[must_use]
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// Returns the offset below which records are committed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Checks that this node is the leader in the client's leader epoch (KIP-320; -1 for any).
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH.
    pub fn check_leader_epoch(&self, believed: LeaderEpoch) -> Result<(), ApiError> {
        self.check_epoch(believed)?;
        if !self.is_leader() {
            let reason = format!(
                "the partition leader is node {}, not node {}",
                self.leader, self.node
            );
            return Err(ApiError::new(ErrorCode::NotLeaderOrFollower, reason));
        }
        Ok(())
    }

    /// Returns the in-sync followers whose log contains `offset` or ends there. A consumer may read from them instead of
    /// this leader (KIP-392).
    pub fn read_replicas(&self, offset: Offset) -> impl Iterator<Item = NodeId> {
        self.followers()
            .iter()
            .filter(move |progress| {
                let can_serve_offset = (progress.log_start..=progress.end).contains(&offset);
                progress.has_fetched() && can_serve_offset && self.isr_contains(progress.node)
            })
            .map(|progress| progress.node)
    }

    /// Returns the progress of each follower. The result is empty unless this node is the leader.
    fn followers(&self) -> &[FollowerProgress] {
        match &self.peers {
            Some(peers) if self.is_leader() => &peers.progress,
            Some(_) | None => &[],
        }
    }

    /// Returns whether `follower` is in the ISR.
    #[must_use]
    pub fn isr_contains(&self, follower: NodeId) -> bool {
        self.peers
            .as_ref()
            .is_some_and(|peers| peers.isr.contains(&follower))
    }

    /// Checks the epoch like [`Replica::check_leader_epoch`], without requiring this node to be the leader.
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH.
    pub fn check_epoch(&self, believed: LeaderEpoch) -> Result<(), ApiError> {
        if believed != LeaderEpoch::NONE && believed < self.leader_epoch {
            let reason = format!(
                "leader epoch {believed} is older than the current epoch {}",
                self.leader_epoch
            );
            return Err(ApiError::new(ErrorCode::FencedLeaderEpoch, reason));
        }

        if believed > self.leader_epoch {
            let reason = format!(
                "leader epoch {believed} is newer than the latest known epoch {}",
                self.leader_epoch
            );
            return Err(ApiError::new(ErrorCode::UnknownLeaderEpoch, reason));
        }

        Ok(())
    }

    /// Checks that the ISR is large enough for acks=all. As in Kafka, the minimum is capped at the replication factor;
    /// otherwise a value meant for a larger cluster would block every producer on a small one.
    ///
    /// # Errors
    /// NOT_ENOUGH_REPLICAS.
    pub fn check_min_isr(&self) -> Result<(), ApiError> {
        let in_sync = self.isr_size();
        let required = self.effective_min_isr();
        if in_sync >= required {
            return Ok(());
        }

        let reason = format!(
            "{in_sync} replica(s) are in sync, but min.insync.replicas requires {required}"
        );
        Err(ApiError::new(ErrorCode::NotEnoughReplicas, reason))
    }

    /// Returns the lag in records of the slowest follower that has fetched, or 0 if this node is not the leader.
    #[must_use]
    pub fn max_follower_lag(&self) -> i64 {
        let mut max_lag = 0;
        for progress in self.followers() {
            if progress.has_fetched() {
                max_lag = max_lag.max(self.log_end.0 - progress.end.0);
            }
        }

        max_lag
    }

    /// Returns whether this replica is in the ISR.
    #[must_use]
    pub fn is_in_isr(&self) -> bool {
        self.peers
            .as_ref()
            .is_none_or(|peers| peers.isr.contains(&self.node))
    }

    /// Returns the size of the ISR, including this replica.
    #[must_use]
    pub fn isr_size(&self) -> usize {
        self.peers.as_ref().map_or(1, |peers| peers.isr.len())
    }

    /// Returns the replicas that must have a record before the high watermark can pass it: the ISR plus pending
    /// additions. Returns an empty list if this node is not the leader, if the ISR is below its minimum size, or if the
    /// partition has only one replica.
    #[must_use]
    pub fn maximal_isr(&self) -> Vec<NodeId> {
        let Some(peers) = &self.peers else {
            return Vec::new();
        };
        if !self.is_leader() || self.is_under_min_isr() {
            return Vec::new();
        }

        peers.maximal_isr(self.disabled_checks).copied().collect()
    }

    fn is_under_min_isr(&self) -> bool {
        self.isr_size() < self.effective_min_isr()
    }

    fn effective_min_isr(&self) -> usize {
        let cap = self.peers.as_ref().map_or(1, |peers| peers.min_isr_cap);
        usize::try_from(self.isr_min).unwrap_or(usize::MAX).min(cap)
    }

    /// Applies new values of the durability setting and `min.insync.replicas`. Returns true if the high watermark
    /// advanced. The high watermark never decreases, so records that are already visible stay visible.
    pub fn reconfigure(&mut self, fsync: bool, isr_min: i32) -> bool {
        self.requires_fsync = fsync;
        self.isr_min = isr_min.unsigned_abs();
        self.advance_high_watermark()
    }

    /// Returns the offset below which the log is on disk.
    #[must_use]
    pub fn durable_end_offset(&self) -> Offset {
        self.durable_end_offset
    }

    /// Returns whether a record is committed only once it is on disk.
    #[must_use]
    pub fn requires_fsync(&self) -> bool {
        self.requires_fsync
    }

    /// Returns whether there are records waiting to become durable.
    #[must_use]
    pub fn has_unsynced_records(&self) -> bool {
        self.requires_fsync && self.durable_end_offset < self.log_end
    }

    /// Records an append. Returns true if the high watermark advanced.
    pub fn on_appended(&mut self, log_end: Offset) -> bool {
        self.log_end = log_end;
        // An empty follower rewinds to the start of the leader's first batch, which may then turn out to be invalid.
        self.durable_end_offset = self.durable_end_offset.min(log_end);
        self.advance_high_watermark()
    }

    /// Records that everything below `up_to` is on disk. Returns true if the high watermark advanced.
    pub fn on_durable(&mut self, up_to: Offset) -> bool {
        self.durable_end_offset = self.durable_end_offset.max(up_to.min(self.log_end));
        self.advance_high_watermark()
    }

    /// Records on the leader that a follower fetched from `offset` and so has all earlier records. Returns true if the
    /// high watermark advanced. The caller must have checked that the follower's log does not diverge from the leader's
    /// before `offset`.
    pub fn on_follower_fetch(
        &mut self,
        now: MonotonicTime,
        follower: FollowerIdentity,
        offset: Offset,
    ) -> bool {
        if !self.is_leader() {
            return false;
        }

        let log_end = self.log_end;
        let Some(progress) = self.progress_mut(follower.node) else {
            return false;
        };

        // Ignore a delayed fetch from before the follower's restart.
        if follower.broker_epoch < progress.broker_epoch {
            return false;
        }

        progress.record_fetch(now, follower.broker_epoch, offset, log_end);
        self.advance_high_watermark()
    }

    /// Records on the leader that a follower was still waiting for new records at `time`, in a fetch that skipped this
    /// partition because nothing had been appended. A follower that had all records was therefore caught up then.
    pub fn on_follower_waiting(&mut self, node: NodeId, time: MonotonicTime) {
        let Some(progress) = self.progress_mut(node) else {
            return;
        };

        if progress.end >= progress.last_fetch_log_end {
            progress.last_caught_up = progress.last_caught_up.max(time);
            progress.last_fetch_time = progress.last_fetch_time.max(time);
        }
    }

    /// Returns the log start offset and the fetch offset of a follower's last recorded fetch.
    #[must_use]
    pub fn follower_offsets(&self, node: NodeId) -> Option<(Offset, Offset)> {
        let progress = self.peers.as_ref()?.progress_of(node)?;
        Some((progress.log_start, progress.end))
    }

    fn progress_mut(&mut self, node: NodeId) -> Option<&mut FollowerProgress> {
        self.peers
            .as_mut()?
            .progress
            .iter_mut()
            .find(|progress| progress.node == node)
    }

    /// Records on the leader that a follower cannot store any records. Until its next fetch, the follower does not
    /// belong in the ISR, where it would block `acks=all` writes for the maximum lag time.
    pub fn on_follower_paused(&mut self, follower: FollowerIdentity) {
        if let Some(progress) = self.progress_mut(follower.node)
            && progress.broker_epoch == follower.broker_epoch
        {
            progress.is_paused = true;
        }
    }

    /// Records that a follower was sent the records at its fetch offset. Returns true if it keeps requesting the same
    /// records, which suggests that they are corrupt. While that lasts, returns true again every 256 calls.
    pub fn on_records_sent(&mut self, node: NodeId) -> bool {
        let Some(progress) = self.progress_mut(node) else {
            return false;
        };

        let sends = progress.sends_without_progress.checked_add(1);
        progress.sends_without_progress = sends.unwrap_or(SUSPICIOUS_SEND_COUNT);
        progress.sends_without_progress == SUSPICIOUS_SEND_COUNT
    }

    /// Records that a follower was sent records that this leader knows to be corrupt. The follower then counts as
    /// caught up. If those records are not committed, it thus stays in the ISR, from where it can take over.
    pub fn on_corrupt_records_sent(&mut self, node: NodeId) {
        if let Some(progress) = self.progress_mut(node) {
            progress.last_caught_up = progress.last_caught_up.max(progress.last_fetch_time);
        }
    }

    /// Records a follower's log start offset. Returns true if it changed.
    pub fn on_follower_log_start(&mut self, node: NodeId, log_start: Offset) -> bool {
        let Some(progress) = self.progress_mut(node) else {
            return false;
        };

        let has_changed = progress.log_start != log_start;
        progress.log_start = log_start;
        has_changed
    }

    /// Records this replica's log start offset. While this replica is the leader, a follower cannot join the ISR until
    /// the follower's log start offset has reached this value.
    pub fn on_log_start(&mut self, log_start: Offset) {
        if let Some(peers) = &mut self.peers {
            peers.log_start = log_start;
        }
    }

    /// Returns the low watermark (KIP-107): the lowest log start offset among this leader (`own_start`), the ISR and
    /// pending ISR additions. These are the replicas that could be elected next.
    /// Returns `None` if the ISR is below its minimum size, because replicas outside the ISR could then be elected too
    /// (KIP-966).
    #[must_use]
    pub fn low_watermark(&self, own_start: Offset) -> Option<Offset> {
        let Some(peers) = &self.peers else {
            return Some(own_start);
        };
        if self.is_under_min_isr() {
            return None;
        }

        let mut lowest = own_start;
        for progress in &peers.progress {
            let is_electable = peers
                .maximal_isr(self.disabled_checks)
                .any(|node| *node == progress.node);
            if is_electable {
                lowest = lowest.min(progress.log_start);
            }
        }

        Some(lowest)
    }

    /// Returns whether a follower has caught up and should be proposed for the ISR.
    #[must_use]
    pub fn can_join_isr(&self, node: NodeId) -> bool {
        let Some(peers) = &self.peers else {
            return false;
        };
        if !self.is_leader() || peers.pending_isr.is_some() || peers.isr.contains(&node) {
            return false;
        }

        peers
            .progress_of(node)
            .is_some_and(|progress| self.has_caught_up(peers, progress))
    }

    /// Returns whether a follower has reached the high watermark, the start of the leader's epoch and the leader's log
    /// start offset, as it must to join the ISR.
    fn has_caught_up(&self, peers: &PeerReplicas, progress: &FollowerProgress) -> bool {
        let committed = self.high_watermark.max(self.epoch_start);
        progress.end >= committed && progress.log_start >= peers.log_start
    }

    /// Returns whether a follower is in the ISR and has all records, and all records are committed. Further fetches
    /// from such a follower do not change the partition's state.
    #[must_use]
    pub fn is_fully_caught_up(&self, node: NodeId) -> bool {
        let is_all_committed = self.is_leader() && self.high_watermark == self.log_end;
        if !is_all_committed || !self.isr_contains(node) {
            return false;
        }

        self.followers()
            .iter()
            .any(|progress| progress.node == node && progress.end == self.log_end)
    }

    /// Returns whether this is a leader whose log is identical on every replica that can be elected: all its records
    /// are committed, and each of those replicas has fetched from the log end offset in the current epoch.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        if !self.is_leader() || self.is_under_min_isr() || self.high_watermark != self.log_end {
            return false;
        }

        self.maximal_isr()
            .into_iter()
            .all(|node| node == self.node || self.has_fetched_from_log_end(node))
    }

    fn has_fetched_from_log_end(&self, follower: NodeId) -> bool {
        self.followers().iter().any(|progress| {
            progress.node == follower && progress.has_fetched() && progress.end == self.log_end
        })
    }

    /// Returns the ISR change to propose, if one is needed. Followers that have not caught up for `lag_max_ms` are
    /// removed, and followers that have all committed records are added.
    /// Only one proposal can be pending. It stays pending until [`Replica::apply_leader_and_isr`] or
    /// [`Replica::on_proposal_rejected`] is called.
    /// A follower is added only if it has fetched recently and `serves` returns true for its broker. The controller
    /// rejects a proposal as a whole, so including a follower that is caught up but dead would also keep the live
    /// followers out of the ISR.
    pub fn propose_isr(
        &mut self,
        now: MonotonicTime,
        lag_max_ms: i64,
        serves: impl Fn(FollowerIdentity) -> bool,
    ) -> Option<IsrProposal> {
        let peers = self.peers.as_deref()?;
        if !self.is_leader() || peers.pending_isr.is_some() {
            return None;
        }

        let mut followers = Vec::new();
        for progress in &peers.progress {
            if self.belongs_in_isr(peers, progress, now, lag_max_ms, &serves) {
                followers.push(progress.identity());
            }
        }

        let mut isr: Vec<NodeId> = followers.iter().map(|follower| follower.node).collect();
        isr.push(self.node);

        let is_unchanged =
            isr.len() == peers.isr.len() && isr.iter().all(|node| peers.isr.contains(node));
        if is_unchanged {
            return None;
        }

        assert!(
            isr.iter()
                .all(|member| *member == self.node || peers.replicas.contains(member)),
            "the proposed ISR {isr:?} is not a subset of the replicas {:?}",
            peers.replicas
        );
        self.peers.as_mut()?.pending_isr = Some(isr);

        Some(IsrProposal {
            followers,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
        })
    }

    /// Returns whether a follower should stay in the ISR or join it. See [`Replica::propose_isr`].
    fn belongs_in_isr(
        &self,
        peers: &PeerReplicas,
        progress: &FollowerProgress,
        now: MonotonicTime,
        lag_max_ms: i64,
        serves: impl Fn(FollowerIdentity) -> bool,
    ) -> bool {
        // A follower that cannot store records would block commits, so do not wait for it to lag.
        if progress.is_paused {
            return false;
        }

        let is_lagging = progress.last_caught_up.plus_millis(lag_max_ms) <= now;
        if peers.isr.contains(&progress.node) {
            return !is_lagging;
        }

        // A follower that keeps requesting the same records may be the reason why the high watermark stays at its
        // offset. It would rejoin at once, so the outage would be hidden for half of the time.
        if is_lagging && progress.sends_without_progress > 1 {
            return false;
        }

        let has_fetched = progress.broker_epoch.0 >= 0;
        let has_fetched_recently =
            has_fetched && progress.last_fetch_time.plus_millis(lag_max_ms) > now;
        let is_caught_up = self.has_caught_up(peers, progress)
            || self.disabled_checks.skip_catch_up_before_join.is_active();
        has_fetched_recently && is_caught_up && serves(progress.identity())
    }

    /// Clears the pending ISR proposal after the controller has rejected it. Returns true if the high watermark
    /// advanced.
    /// `partition_epoch` identifies the rejected proposal. The call is ignored if a later proposal is pending by now.
    /// Do not call this if the request got no response, or if it was rejected because the controller has a newer
    /// partition epoch. In those cases the change may have been applied, so the proposal must stay pending.
    pub fn on_proposal_rejected(&mut self, partition_epoch: i32) -> bool {
        if partition_epoch == self.partition_epoch
            && let Some(peers) = &mut self.peers
        {
            peers.pending_isr = None;
        }

        self.advance_high_watermark()
    }

    /// Returns the offset from which this follower fetches. This is normally the end of the records on its disk,
    /// because the leader treats the fetch offset as an acknowledgement.
    /// A follower that is catching up fetches from its log end offset without waiting for the disk. This is safe
    /// because a fetch below the leader's high watermark neither commits a record nor admits the follower to the ISR.
    #[must_use]
    pub fn fetch_offset(&self) -> Offset {
        if self.is_catching_up() {
            self.log_end
        } else {
            self.committable_end_offset()
        }
    }

    /// Returns whether this is a follower whose log ends below the last high watermark received from its leader.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        !self.is_leader()
            && self
                .peers
                .as_ref()
                .is_some_and(|peers| self.log_end < peers.leader_high_watermark)
    }

    /// Applies the high watermark from the leader's fetch response. Returns true if this replica's high watermark
    /// advanced.
    pub fn on_fetch_response(&mut self, high_watermark: Offset) -> bool {
        if self.is_leader() {
            return false;
        }

        if let Some(peers) = &mut self.peers {
            peers.leader_high_watermark = high_watermark;
        }

        let before = self.high_watermark;
        self.high_watermark = before.max(high_watermark.min(self.log_end));
        self.high_watermark > before
    }

    /// Records that the log was truncated fully and restarts at `start`, because the leader no longer has the earlier
    /// records either.
    pub fn on_truncated_fully(&mut self, start: Offset) {
        self.log_end = start;
        self.durable_end_offset = start;
        self.high_watermark = start;

        // The log may restart with producer state from tiered storage, so the next response may not find it empty.
        if let Some(peers) = &mut self.peers
            && let Some(compaction) = &mut peers.compaction
        {
            compaction.was_empty = true;
        }
    }

    /// Records that the log start offset has advanced to `start`. Only committed records are deleted, so the high
    /// watermark follows if a crash has left it behind.
    pub fn on_log_start_advanced(&mut self, start: Offset) {
        assert!(
            start <= self.log_end,
            "log start offset {start} passes the log end offset {}",
            self.log_end
        );

        self.high_watermark = self.high_watermark.max(start);
    }

    /// Records that the log was truncated to `end`, where it diverged from the leader's.
    pub fn on_truncated(&mut self, end: Offset) {
        self.log_end = self.log_end.min(end);
        self.durable_end_offset = self.durable_end_offset.min(end);
        self.high_watermark = self.high_watermark.min(end);
    }

    /// Returns the offset below which this replica's records count toward the high watermark: the durable end offset
    /// with fsync durability, and the log end offset otherwise.
    #[must_use]
    pub fn committable_end_offset(&self) -> Offset {
        if self.requires_fsync && !self.disabled_checks.skip_durable_high_watermark.is_active() {
            self.durable_end_offset
        } else {
            self.log_end
        }
    }

    /// Raises a leader's high watermark to what all required replicas have reached. Returns whether it advanced.
    fn advance_high_watermark(&mut self) -> bool {
        if !self.is_leader() || self.is_under_min_isr() {
            return false;
        }

        let end = self.replicated_end_offset();
        assert!(
            end <= self.log_end,
            "high watermark {end} passes the log end offset {}",
            self.log_end
        );

        let has_advanced = end > self.high_watermark;
        // The high watermark never decreases: visible records stay visible.
        self.high_watermark = self.high_watermark.max(end);
        has_advanced
    }

    /// Returns the lowest end offset among this leader, its maximal ISR, and the slow followers that it waits for.
    fn replicated_end_offset(&self) -> Offset {
        let mut end = self.committable_end_offset();
        let Some(peers) = &self.peers else {
            return end;
        };

        // A member that has no recorded progress has acknowledged nothing.
        for &node in peers.maximal_isr(self.disabled_checks) {
            if node != self.node {
                let follower_end = peers
                    .progress_of(node)
                    .map_or(Offset::ZERO, |progress| progress.end);
                end = end.min(follower_end);
            }
        }

        // A slow follower might never reach a moving high watermark, and so never rejoin the ISR. See
        // docs/rfcs/0008-slow-replicas.md.
        let is_alone_in_isr = peers.isr.len() == 1;
        if is_alone_in_isr {
            for progress in peers.progress.iter().filter(|progress| progress.is_awaited) {
                end = end.min(progress.end);
            }
        }

        end
    }
}

#[cfg(test)]
mod tests;
