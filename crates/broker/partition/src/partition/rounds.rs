//! A leader's part in the rounds of its journal and of its followers' streams. See `docs/rfcs/0011-rounds.md`.
//!
//! The replication state lags behind both: it learns their progress only when the partition is *settled*. That happens
//! when the [`CommitGate`] asks for it, and before anything else that may move the high watermark.

use super::commit_gate::{CommitGate, LANE_COUNT};
use super::stream_source::{FollowerStream, StreamedPartition};
use super::{
    CommitGroup, CommitQueueStatus, HighWatermarkWakeups, LockedPartitionState, Partition, Wakeups,
};
use partition_log::{JournalTag, prefetch_spare};
use replication::{Replica, Slot, SlotKey, StreamedProgress};
use std::ops::Range;
use std::sync::Arc;
use types::{MonotonicTime, NodeId, Offset, TopicIdPartition};

/// The largest batch that is copied to a stream when it is appended. A larger one is sent from its segment.
const MAX_PUSHED_BYTES: usize = 32 << 10;
/// After a read of this many batches, the next ones are read together too, instead of being copied one by one.
const BACKLOG_BATCHES: u8 = 3;

/// The offsets that a follower knew when it joined. It can learn of a change only with Fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownOffsets {
    /// The follower's log start offset.
    pub log_start: Offset,
    /// The tombstone removal offset that the leader has reported to it.
    pub tombstone_removal: Option<Offset>,
}

/// A follower that replicates the partition over a stream.
pub(super) struct StreamedFollower {
    stream: Arc<FollowerStream>,
    key: SlotKey,
    lane: usize,
    known: KnownOffsets,
    /// The end of the batches that the stream has been given.
    sent_end: Offset,
    /// Whether that was the whole log when the stream was last told of a change.
    has_all: bool,
    /// The number of batches since the stream was told to read the log, or 0 if it has read it since.
    unread_count: u8,
    has_backlog: bool,
    /// The latest time at which the follower had nothing to wait for.
    idle_at: MonotonicTime,
}

impl StreamedFollower {
    pub(super) fn known_offsets(&self) -> KnownOffsets {
        self.known
    }

    /// Records that the stream is about to read the log, and returns from where.
    pub(super) fn start_read(&mut self) -> Offset {
        self.has_backlog = std::mem::take(&mut self.unread_count) >= BACKLOG_BATCHES;
        self.sent_end
    }

    /// Records that the stream has read the log up to `end`, of which `log_end` is the end.
    pub(super) fn on_read(&mut self, end: Offset, log_end: Offset) {
        self.sent_end = end;
        self.has_all = end == log_end;
    }

    fn node(&self) -> NodeId {
        self.stream.follower().node
    }

    /// Credits the follower with the empty frames that it has acknowledged. Call this before the stream is told of new
    /// records.
    fn note_idle_time(&mut self, gate: &CommitGate) {
        if self.has_all && gate.acknowledged_end(self.lane) >= self.sent_end {
            self.idle_at = self.stream.alive_at();
        }
    }

    fn progress(&mut self, gate: &CommitGate) -> StreamedProgress {
        self.note_idle_time(gate);

        StreamedProgress {
            follower: self.stream.follower(),
            acknowledged_end: gate.acknowledged_end(self.lane),
            sent_end: self.sent_end,
            caught_up_at: gate.caught_up_at(self.lane).max(self.idle_at),
            alive_at: self.stream.alive_at(),
        }
    }

    /// Takes the partition off the stream. Nothing writes to the follower's lane afterward.
    fn release(&self, woken: &mut Wakeups) {
        self.stream.lock().release(self.key);
        woken.push(Arc::clone(self.stream.signal()));
    }
}

/// The gate and the streams of a leader. They last for at most one leader epoch, and no truncation.
pub(super) struct LeaderRounds {
    gate: Arc<CommitGate>,
    followers: Vec<StreamedFollower>,
}

/// Returns the offset up to which a leader's own copy counts, or may come to count without a commit.
fn leader_end(replica: &Replica) -> Offset {
    if replica.requires_fsync() {
        replica.committable_end_offset()
    } else {
        Offset(i64::MAX)
    }
}

impl LeaderRounds {
    fn new(partition: &Arc<Partition>, replica: &Replica) -> Box<Self> {
        let gate = CommitGate::new(partition, replica.high_watermark(), leader_end(replica));

        Box::new(Self {
            gate: Arc::new(gate),
            followers: Vec::new(),
        })
    }

    /// Passes the followers' progress to `replica`, and tells the gate which of them the high watermark waits for.
    fn record_progress(&mut self, replica: &mut Replica) {
        let mut required_lanes = 0;
        for follower in &self.followers {
            required_lanes |= u8::from(replica.isr_contains(follower.node())) << follower.lane;
        }
        self.gate.publish(leader_end(replica), required_lanes);

        let gate = &self.gate;
        replica.on_streamed(
            self.followers
                .iter_mut()
                .map(|follower| follower.progress(gate)),
        );
    }

    /// Publishes a new high watermark, and sends it at once to the followers that may serve consumers.
    pub(super) fn on_high_watermark(&self, high_watermark: Offset, woken: &mut Wakeups) {
        self.gate.on_high_watermark(high_watermark);

        for follower in &self.followers {
            if follower.stream.serves_consumers() {
                follower
                    .stream
                    .lock()
                    .push_high_watermark(follower.key, high_watermark);
                woken.push(Arc::clone(follower.stream.signal()));
            }
        }
    }

    /// Returns the follower that has `key` on `stream`, unless the partition has left that stream.
    pub(super) fn follower_mut(
        &mut self,
        stream: &Arc<FollowerStream>,
        key: SlotKey,
    ) -> Option<&mut StreamedFollower> {
        self.followers
            .iter_mut()
            .find(|follower| follower.key == key && Arc::ptr_eq(&follower.stream, stream))
    }
}

impl LockedPartitionState {
    /// Returns the offset below which the log is on disk, even if the replication state does not know yet.
    pub(super) fn durable_end_offset(&self) -> Offset {
        let recorded = self.replica.durable_end_offset();

        self.log
            .journaled_durable_end()
            .map_or(recorded, |end| end.max(recorded))
    }

    /// Returns whether there are records that must still be synced.
    pub(super) fn has_unsynced_records(&self) -> bool {
        self.replica.has_unsynced_records() && self.durable_end_offset() < self.log.log_end()
    }

    /// Brings the replication state up to date. On a leader, the caller must handle a new high watermark.
    pub(super) fn settle(&mut self) {
        if let Some(rounds) = &mut self.rounds {
            rounds.record_progress(&mut self.replica);
        }

        let durable_end = self.durable_end_offset();
        if let Some(rounds) = &self.rounds {
            self.report_sync_to_waiters(durable_end, || rounds.gate.synced_at());
        }
        self.replica.on_durable(durable_end);
    }

    /// Records the progress of the followers on streams, without moving the high watermark.
    pub(super) fn record_streamed_progress(&mut self) {
        if let Some(rounds) = &mut self.rounds {
            rounds.record_progress(&mut self.replica);
        }
    }

    /// Adds a leader's new batches to the journal, if they are small and the log directory uses it.
    pub(super) fn journal_as_leader(&mut self, partition: &Arc<Partition>) {
        if !self.replica.requires_fsync() {
            return;
        }

        let durable_end = self.durable_end_offset();
        let tag = || {
            let rounds = self
                .rounds
                .get_or_insert_with(|| LeaderRounds::new(partition, &self.replica));
            Some(Arc::clone(&rounds.gate) as JournalTag)
        };
        self.log.journal(durable_end, tag);
    }

    /// Returns whether a round of the journal covers all unsynced records, and will report to this leader.
    pub(super) fn awaits_journal(&self) -> bool {
        self.rounds.is_some() && self.log.journaled_round().is_some()
    }

    /// Gives a new batch, whose bytes are `parts`, to the followers' streams.
    pub(super) fn stream_batch(
        &mut self,
        offsets: Range<Offset>,
        parts: &[&[u8]],
        group: &mut CommitGroup,
    ) {
        let is_delayed = self.is_delaying_commit();
        let Some(rounds) = &mut self.rounds else {
            return;
        };

        let high_watermark = self.replica.high_watermark();
        let len: usize = parts.iter().map(|part| part.len()).sum();

        for follower in &mut rounds.followers {
            follower.note_idle_time(&rounds.gate);
            follower.has_all = false;
            if is_delayed {
                // A later frame ends the delay if the committer is too busy to do so.
                follower.stream.lock().mark_unread(follower.key);
                continue;
            }
            if follower.unread_count > 0 {
                follower.unread_count = follower.unread_count.saturating_add(1);
                continue;
            }

            // A follower outside the ISR may be throttled, which is checked when the log is read.
            let may_push = len <= MAX_PUSHED_BYTES
                && !follower.has_backlog
                && follower.sent_end == offsets.start
                && self.replica.isr_contains(follower.node());

            let mut sender = follower.stream.lock();
            if may_push && sender.push(follower.key, high_watermark, &offsets, parts) {
                follower.sent_end = offsets.end;
                follower.has_all = true;
                prefetch_spare(sender.spare_capacity(), len);
            } else {
                sender.mark_unread(follower.key);
                follower.unread_count = 1;
            }
            drop(sender);

            group.add_stream(follower.stream.signal());
        }
    }

    /// Makes the followers' streams read the log, because something that concerns them has changed.
    pub(super) fn mark_streams_unread(&mut self, woken: &mut Wakeups) {
        let Some(rounds) = &mut self.rounds else {
            return;
        };

        let log_end = self.log.log_end();
        rounds.followers.retain_mut(|follower| {
            if !self.replica.has_follower(follower.node()) {
                follower.release(woken);
                return false;
            }

            follower.note_idle_time(&rounds.gate);
            follower.has_all = follower.sent_end == log_end;
            follower.stream.lock().mark_unread(follower.key);
            woken.push(Arc::clone(follower.stream.signal()));
            true
        });
    }

    /// Puts the partition on `stream`, whose follower has acknowledged the records below `acknowledged_end` and has
    /// those below `log_end`. Returns false if no lane is free.
    pub(super) fn add_streamed_follower(
        &mut self,
        partition: &Arc<Partition>,
        (stream, slot): (&Arc<FollowerStream>, Slot),
        id: TopicIdPartition,
        (acknowledged_end, log_end): (Offset, Offset),
        known: KnownOffsets,
    ) -> bool {
        let rounds = self
            .rounds
            .get_or_insert_with(|| LeaderRounds::new(partition, &self.replica));
        let is_free = |lane: &usize| {
            rounds
                .followers
                .iter()
                .all(|follower| follower.lane != *lane)
        };
        let Some(lane) = (0..LANE_COUNT).find(is_free) else {
            return false;
        };
        rounds.gate.reset_lane(lane, acknowledged_end);

        let streamed = StreamedPartition {
            id,
            gate: Arc::clone(&rounds.gate),
            lane,
        };
        let has_all = log_end == self.log.log_end();

        let mut sender = stream.lock();
        let key = sender.join(slot, streamed, log_end, self.replica.high_watermark());
        if !has_all {
            sender.mark_unread(key);
        }
        drop(sender);

        rounds.followers.reserve_exact(1);
        rounds.followers.push(StreamedFollower {
            stream: Arc::clone(stream),
            key,
            lane,
            known,
            sent_end: log_end,
            has_all,
            unread_count: 0,
            has_backlog: false,
            idle_at: MonotonicTime(0),
        });
        rounds.record_progress(&mut self.replica);
        true
    }

    /// Returns `node` to Fetch, if it is on a stream.
    pub(super) fn release_stream_of(&mut self, node: NodeId, woken: &mut Wakeups) {
        let Some(rounds) = &mut self.rounds else {
            return;
        };
        let Some(index) = rounds
            .followers
            .iter()
            .position(|follower| follower.node() == node)
        else {
            return;
        };

        rounds.followers[index].release(woken);
        rounds.record_progress(&mut self.replica);
        rounds.followers.remove(index);
        // The gate must no longer wait for that lane.
        rounds.record_progress(&mut self.replica);
    }

    /// Returns `node` to Fetch if it is outside the ISR and has acknowledged everything. Its fetches then keep
    /// proposing it, which an idle stream would not.
    pub(super) fn release_if_idle_outside_isr(&mut self, node: NodeId, woken: &mut Wakeups) {
        let has_all = |(_, end): (Offset, Offset)| end >= self.log.log_end();

        if !self.replica.isr_contains(node)
            && self.replica.follower_offsets(node).is_some_and(has_all)
        {
            self.release_stream_of(node, woken);
        }
    }

    /// Returns all followers to Fetch. The log must not continue its entries in the journal: it has been truncated or
    /// takes no more appends, or the caller is [`LockedPartitionState::end_rounds`].
    pub(super) fn release_streams(&mut self, woken: &mut Wakeups) {
        for follower in self
            .rounds
            .take()
            .into_iter()
            .flat_map(|rounds| rounds.followers)
        {
            follower.release(woken);
        }
    }

    /// Leaves the journal and all streams. The caller must handle a new high watermark, and request a commit.
    pub(super) fn end_rounds(&mut self, woken: &mut Wakeups) {
        self.release_streams(woken);

        if let Some(durable_end) = self.log.stop_journaling() {
            self.replica.on_durable(durable_end);
        }
    }

    /// Frees the memory that the journal has needed, if the log has nothing left in it.
    pub(super) fn leave_journal_if_durable(&mut self) {
        if !self.replica.is_leader() {
            self.settle();
        }

        if !self.replica.has_unsynced_records() {
            let _already_recorded = self.log.stop_journaling();
            self.rounds.take_if(|rounds| rounds.followers.is_empty());
        }
    }
}

impl Partition {
    /// Settles the partition after its gate has asked for that. Returns the waiters to wake.
    pub(super) fn complete_rounds(self: &Arc<Self>) -> HighWatermarkWakeups {
        self.complete_locked(&mut self.lock())
    }

    /// Works like [`Partition::complete_rounds`], after an acknowledgement of `node`. Also returns whether that
    /// follower may now join the ISR.
    pub(super) fn complete_acknowledged(
        self: &Arc<Self>,
        node: NodeId,
    ) -> (HighWatermarkWakeups, bool) {
        let mut state = self.lock();
        let mut wakeups = self.complete_locked(&mut state);
        if state.replica.isr_contains(node) {
            return (wakeups, false);
        }

        let can_join_isr = state.replica.can_join_isr(node);
        state.release_if_idle_outside_isr(node, &mut wakeups.waiters);
        (wakeups, can_join_isr)
    }

    fn complete_locked(self: &Arc<Self>, state: &mut LockedPartitionState) -> HighWatermarkWakeups {
        if !state.is_open() {
            return HighWatermarkWakeups::default();
        }

        let before = state.replica.high_watermark();
        let waited = state.commit_waiters.len();
        let wakeups = state.high_watermark_wakeups(before);

        // A round of the journal is shared with other partitions, so delaying this one would save no sync.
        if !state.awaits_journal() {
            self.start_commit_delay(state, waited);
        }
        wakeups
    }

    /// Requests a commit of the partition's own, after the journal has abandoned its batches.
    pub(super) fn request_ticket(self: &Arc<Self>) {
        let request = self
            .lock()
            .raise_commit_urgency(CommitQueueStatus::Immediate);

        self.enqueue_commit(request);
    }
}
