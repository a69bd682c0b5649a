//! What a follower's stream does under a leader's partition lock: joining, leaving, and reading the batches that were
//! not pushed to it.

use super::read::diverging_epoch;
use super::rounds::KnownOffsets;
use super::stream_source::FollowerStream;
use super::{LockedPartitionState, Partition, PartitionGuard, Wakeups, wake_all};
use partition_log::SegmentSlice;
use replication::{Slot, SlotKey};
use std::ops::Range;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, TopicIdPartition};

/// A follower's request to put a partition on its stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamJoin {
    /// The slot that the follower has chosen.
    pub slot: Slot,
    /// The partition.
    pub id: TopicIdPartition,
    /// The leader epoch in which the follower has fetched it.
    pub leader_epoch: LeaderEpoch,
    /// The end of the follower's log, which may not be on its disk yet.
    pub log_end: Offset,
    /// The leader epoch of the follower's last batch.
    pub last_epoch: LeaderEpoch,
    /// What else the follower knows.
    pub known: KnownOffsets,
}

/// Whole batches of one partition, which a frame sends from their segment.
#[derive(Debug)]
pub struct StreamRange {
    /// The partition.
    pub slot: Slot,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The offsets at which the follower's log ends before and after it appends the batches.
    pub offsets: Range<Offset>,
    /// The batches.
    pub slice: SegmentSlice,
}

/// How much of a log a frame can take.
#[derive(Clone, Copy)]
pub(super) struct RangeLimit {
    pub(super) bytes: usize,
    /// Whether the first batch is read even if it is larger.
    pub(super) has_one_batch: bool,
}

/// The next batch does not fit in the frame.
pub(super) struct FrameFull;

/// The result of a stream's read.
enum RangeRead {
    Range(StreamRange),
    /// There is nothing to send now. The stream will be told when there is.
    Nothing,
    /// Commit batching keeps the new batches back.
    Delayed,
    NoRoom,
    /// The follower needs something that only Fetch can give it, such as an error.
    NeedsFetch,
}

impl LockedPartitionState {
    /// Returns whether this log can be streamed to a follower that knows these offsets.
    fn can_stream(&self, epoch: LeaderEpoch, known: KnownOffsets) -> bool {
        self.check_can_serve(epoch).is_ok()
            && known.log_start >= self.log.log_start()
            && known.tombstone_removal == self.reported_removal_offset()
    }
}

impl Partition {
    /// Puts the partition on `stream`, with the checks of a fetch. Returns false if the follower must keep fetching it.
    pub(super) fn join_stream(
        self: &Arc<Self>,
        stream: &Arc<FollowerStream>,
        join: &StreamJoin,
    ) -> bool {
        let follower = stream.follower();
        let mut woken = Wakeups::new();

        let mut state = self.lock();
        state.release_stream_of(follower.node, &mut woken);

        let may_join = join.leader_epoch != LeaderEpoch::NONE
            && state.can_stream(join.leader_epoch, join.known)
            && join.log_end <= state.log.log_end()
            && diverging_epoch(&state, (join.last_epoch, join.log_end), true)
                .is_ok_and(|found| found.is_none())
            && state.replica.may_stream(follower, join.log_end);

        let has_joined = match state.replica.follower_offsets(follower.node) {
            Some((_, acknowledged_end)) if may_join => {
                let ends = (acknowledged_end, join.log_end);
                state.add_streamed_follower(self, (stream, join.slot), join.id, ends, join.known)
            }
            Some(_) | None => false,
        };
        if has_joined {
            state.on_follower_joined_stream(follower.node, join.known.log_start, &mut woken);
        }
        drop(state);

        wake_all(woken);
        has_joined
    }

    /// Takes the partition off `stream`, if it still has `key` there.
    pub(super) fn leave_stream(&self, stream: &Arc<FollowerStream>, key: SlotKey) {
        let mut woken = Wakeups::new();

        let mut state = self.lock();
        let is_on_stream = state
            .rounds
            .as_mut()
            .is_some_and(|rounds| rounds.follower_mut(stream, key).is_some());
        if is_on_stream {
            state.release_stream_of(stream.follower().node, &mut woken);
        }
        drop(state);

        wake_all(woken);
    }

    /// Returns the batches that `stream` has not been given yet. Marks the partition as unread again if there are more.
    pub(super) fn read_for_stream(
        self: &Arc<Self>,
        stream: &Arc<FollowerStream>,
        key: SlotKey,
        limit: RangeLimit,
    ) -> Result<Option<StreamRange>, FrameFull> {
        let node = stream.follower().node;
        let mut woken = Wakeups::new();

        let mut state = self.lock();
        let read = state.read_range(stream, key, limit);
        match read {
            RangeRead::NeedsFetch => state.release_stream_of(node, &mut woken),
            RangeRead::Nothing => {
                state.record_streamed_progress();
                state.release_if_idle_outside_isr(node, &mut woken);
            }
            RangeRead::NoRoom => stream.lock().mark_unread_first(key),
            RangeRead::Delayed => stream.lock().mark_unread(key),
            RangeRead::Range(_) => {}
        }
        drop(state);
        wake_all(woken);

        match read {
            RangeRead::Range(range) => Ok(Some(range)),
            RangeRead::NoRoom => Err(FrameFull),
            RangeRead::Delayed => {
                self.expire_commit_delay(self.now());
                Ok(None)
            }
            RangeRead::Nothing | RangeRead::NeedsFetch => Ok(None),
        }
    }
}

impl PartitionGuard<'_> {
    fn read_range(
        &mut self,
        stream: &Arc<FollowerStream>,
        key: SlotKey,
        limit: RangeLimit,
    ) -> RangeRead {
        let Some(follower) = self
            .rounds
            .as_mut()
            .and_then(|rounds| rounds.follower_mut(stream, key))
        else {
            return RangeRead::Nothing;
        };
        let start = follower.start_read();
        let known = follower.known_offsets();
        let log_end = self.log.log_end();
        let high_watermark = self.replica.high_watermark();

        if !self.can_stream(LeaderEpoch::NONE, known) {
            return RangeRead::NeedsFetch;
        }
        if start == log_end {
            return RangeRead::Nothing;
        }
        if start >= high_watermark && self.is_delaying_commit() {
            return RangeRead::Delayed;
        }

        let mut sender = stream.lock();
        if !sender.may_add_range(key) {
            sender.mark_unread(key);
            return RangeRead::Nothing;
        }
        drop(sender);

        let Ok(mut slice) = self.read_log(start..log_end, limit.bytes, limit.has_one_batch) else {
            return RangeRead::NeedsFetch;
        };
        if slice.len == 0 && !limit.has_one_batch {
            return RangeRead::NoRoom;
        }
        let Some(end) = self.end_at_whole_batch(start, &mut slice) else {
            return RangeRead::NeedsFetch;
        };

        let follower = self
            .rounds
            .as_mut()
            .and_then(|rounds| rounds.follower_mut(stream, key));
        follower
            .expect("the partition is still locked")
            .on_read(end, log_end);

        stream
            .lock()
            .on_range(key, high_watermark, &(start..end), log_end);

        RangeRead::Range(StreamRange {
            slot: key.slot(),
            high_watermark,
            offsets: start..end,
            slice,
        })
    }

    /// Ends `slice`, which was read at `start`, after a whole batch. Returns where the follower's log will end once it
    /// has appended it, or `None` if the slice is empty or may be damaged.
    fn end_at_whole_batch(&mut self, start: Offset, slice: &mut SegmentSlice) -> Option<Offset> {
        let positions = slice.position..slice.position + slice.len as u64;
        if slice.len == 0 || self.has_corruption_within(start, &positions) {
            return None;
        }

        // Only this leader's own batches are known to have no gaps, until they are committed and can be compacted.
        let is_own = self.log.epochs().epoch_for_offset(start) == Some(self.replica.leader_epoch());
        let may_have_gaps = self.is_mirrored || !is_own || start < self.replica.high_watermark();
        if let Some(end) = slice.reached_offset
            && !may_have_gaps
        {
            return Some(end);
        }

        let (preceding_bytes, last) = self.log.last_whole_batch(slice, slice.len).ok()??;
        let previous = self.log.last_whole_batch(slice, preceding_bytes).ok()?;
        slice.len = preceding_bytes + last.size;

        // The follower leaves out a last batch that follows an offset gap. See `split_at_implausible_batch`.
        let appended = match previous {
            Some((_, previous)) if previous.next_offset() < last.base_offset => previous,
            Some(_) | None => last,
        };
        // No checksum covers a base offset.
        let end = appended.next_offset();
        (start < end && end <= self.log.log_end()).then_some(end)
    }
}
