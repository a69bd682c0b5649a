//! The leader's end of one follower's replication stream: applies its requests, and builds its frames.
//!
//! A partition's lock is taken before a stream's, so no partition is locked while the stream is.

use super::commit_gate::CommitGate;
use super::stream_reads::{RangeLimit, StreamJoin, StreamRange};
use super::{HighWatermarkWakeups, Partition, WakeupSignal};
use parking_lot::{Mutex, MutexGuard};
use replication::{FollowerIdentity, Slot, StreamError, StreamSender};
use std::sync::Arc;
use types::{MonotonicTime, TopicIdPartition};

/// A partition, as its stream knows it.
pub(super) struct StreamedPartition {
    pub(super) id: TopicIdPartition,
    pub(super) gate: Arc<CommitGate>,
    pub(super) lane: usize,
}

/// The part of a stream that its partitions share with its connection.
pub(super) struct FollowerStream {
    follower: FollowerIdentity,
    serves_consumers: bool,
    /// Wakes the request for the next frame. Its last fetch is when the last acknowledged frame was sent.
    signal: Arc<WakeupSignal>,
    sender: Mutex<StreamSender<StreamedPartition>>,
}

impl FollowerStream {
    pub(super) fn follower(&self) -> FollowerIdentity {
        self.follower
    }

    pub(super) fn serves_consumers(&self) -> bool {
        self.serves_consumers
    }

    pub(super) fn signal(&self) -> &Arc<WakeupSignal> {
        &self.signal
    }

    /// Returns when the last frame that the follower has acknowledged was sent.
    pub(super) fn alive_at(&self) -> MonotonicTime {
        self.signal.last_fetch()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, StreamSender<StreamedPartition>> {
        self.sender.lock()
    }
}

/// The size limits of a frame, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct FrameLimits {
    /// The limit of the whole frame. Its first range exceeds it if one batch does.
    pub frame_bytes: usize,
    /// The limit of one range.
    pub range_bytes: usize,
    /// The limit on the number of ranges, each of which keeps a segment open.
    pub range_count: usize,
}

/// The contents of a frame, in the order in which the follower applies them.
pub struct Frame<'s> {
    /// The encoded [entries](replication::Entry).
    pub entries: &'s [u8],
    /// The batches that are sent from their segments.
    pub ranges: Vec<StreamRange>,
    /// The slots whose partitions are no longer on the stream.
    pub released: Vec<Slot>,
}

/// The leader's end of a stream. Dropping it ends the stream.
pub struct StreamSource {
    stream: Arc<FollowerStream>,
    /// The entries of the last frame, whose buffer a later one reuses.
    entries: Vec<u8>,
    /// Empty between calls, like `wakeups`.
    acknowledged: Vec<(TopicIdPartition, Arc<Partition>)>,
    wakeups: Vec<HighWatermarkWakeups>,
}

impl StreamSource {
    /// Opens a stream. If its follower `serves_consumers`, it is sent every high watermark at once.
    #[must_use]
    pub fn new(follower: FollowerIdentity, serves_consumers: bool) -> Self {
        let stream = FollowerStream {
            follower,
            serves_consumers,
            signal: Arc::default(),
            sender: Mutex::default(),
        };

        Self {
            stream: Arc::new(stream),
            entries: Vec::new(),
            acknowledged: Vec::new(),
            wakeups: Vec::new(),
        }
    }

    /// Returns the follower.
    #[must_use]
    pub fn follower(&self) -> FollowerIdentity {
        self.stream.follower
    }

    /// Returns the signal that is notified when there may be a frame to send.
    #[must_use]
    pub fn signal(&self) -> &Arc<WakeupSignal> {
        &self.stream.signal
    }

    /// Accepts the request for frame `sequence`, whose follower has stored `stored_count` frames, except for the slots
    /// that it has `left`. Calls `propose` for each partition whose ISR the follower may now join.
    ///
    /// # Errors
    /// Fails if the request violates the protocol, or the stream has ended.
    pub fn on_request(
        &mut self,
        (sequence, stored_count): (u64, u64),
        limits: FrameLimits,
        left: impl Iterator<Item = Slot>,
        mut propose: impl FnMut(TopicIdPartition, &Arc<Partition>),
    ) -> Result<(), StreamError> {
        let mut sender = self.stream.lock();
        sender.on_request(sequence, stored_count, limits.frame_bytes)?;

        let mut leaving = Vec::new();
        for slot in left {
            if let Some(key) = sender.key_of(slot) {
                leaving.extend(sender.release(key).map(|streamed| (key, streamed)));
            }
        }

        let sent_at = sender.acknowledge(stored_count, |streamed, end, caught_up_at| {
            let needs_lock = streamed
                .gate
                .on_acknowledged(streamed.lane, end, caught_up_at);
            if needs_lock && let Some(partition) = streamed.gate.partition() {
                self.acknowledged.push((streamed.id, partition));
            }
        });
        let must_respond = !leaving.is_empty() || sender.has_surplus_request();
        drop(sender);

        for (key, streamed) in leaving {
            if let Some(partition) = streamed.gate.partition() {
                partition.leave_stream(&self.stream, key);
            }
        }
        if let Some(sent_at) = sent_at {
            self.stream.signal.record_follower_fetch(sent_at);
        }

        for (id, partition) in self.acknowledged.drain(..) {
            let (wakeups, can_join_isr) =
                partition.complete_acknowledged(self.stream.follower.node);
            self.wakeups.push(wakeups);
            if can_join_isr {
                propose(id, &partition);
            }
        }

        // A consumer that was woken by the first partition would respond without the others.
        self.wakeups
            .drain(..)
            .for_each(HighWatermarkWakeups::notify);
        if must_respond {
            self.stream.signal.notify_one();
        }
        Ok(())
    }

    /// Puts a partition on the stream, or tells the follower to keep fetching it. `partition` is `None` if this node
    /// does not have it.
    ///
    /// # Errors
    /// Fails if the slot is not free.
    pub fn join(
        &mut self,
        join: &StreamJoin,
        partition: Option<&Arc<Partition>>,
    ) -> Result<(), StreamError> {
        self.stream.lock().check_free(join.slot)?;

        let has_joined =
            partition.is_some_and(|partition| partition.join_stream(&self.stream, join));
        if !has_joined {
            self.stream.lock().refuse(join.slot);
        }

        self.stream.signal.notify_one();
        Ok(())
    }

    /// Returns whether the request for frame `sequence` no longer waits for earlier ones.
    #[must_use]
    pub fn is_turn_of(&self, sequence: u64) -> bool {
        let sender = self.stream.lock();
        sender.is_next(sequence) || sender.is_closed()
    }

    /// Returns when there may be a frame to send, even if the signal is not notified.
    #[must_use]
    pub fn next_deadline(&self) -> Option<MonotonicTime> {
        self.stream.lock().next_report_at()
    }

    /// Returns the next frame, which the caller must send, or `None` if it would be empty and is not `is_due`. A
    /// partition that `is_throttled` returns to Fetch.
    ///
    /// # Errors
    /// Fails if the stream has ended.
    pub fn next_frame(
        &mut self,
        now: MonotonicTime,
        limits: FrameLimits,
        is_due: bool,
        is_throttled: impl Fn(&Partition) -> bool,
    ) -> Result<Option<Frame<'_>>, StreamError> {
        let mut sender = self.stream.lock();
        if sender.is_closed() {
            return Err(StreamError::OutOfSequence);
        }

        let buffer = std::mem::take(&mut self.entries);
        let start = sender.start_frame(now, buffer, |streamed| streamed.gate.high_watermark());
        let is_due = is_due || sender.has_surplus_request();
        self.entries = start.entries;

        let bytes_left = limits.frame_bytes.saturating_sub(self.entries.len());
        let ranges = MutexGuard::unlocked(&mut sender, || {
            self.read_ranges(start.unread_count, bytes_left, limits, is_throttled)
        });

        let is_empty = self.entries.is_empty() && ranges.is_empty() && start.released.is_empty();
        if is_empty && !is_due {
            return Ok(None);
        }

        sender.finish_frame(now);
        Ok(Some(Frame {
            entries: &self.entries,
            ranges,
            released: start.released,
        }))
    }

    /// Reads up to `count` unread partitions, until `bytes_left` are used or the frame has all ranges that it may.
    fn read_ranges(
        &self,
        count: usize,
        mut bytes_left: usize,
        limits: FrameLimits,
        is_throttled: impl Fn(&Partition) -> bool,
    ) -> Vec<StreamRange> {
        let mut ranges = Vec::new();

        for _ in 0..count {
            if ranges.len() == limits.range_count {
                break;
            }

            let mut sender = self.stream.lock();
            let Some((key, streamed)) = sender.next_unread() else {
                continue;
            };
            let Some(partition) = streamed.gate.partition() else {
                sender.release(key);
                self.stream.signal.notify_one();
                continue;
            };
            drop(sender);

            if is_throttled(&partition) {
                partition.leave_stream(&self.stream, key);
                continue;
            }

            // KIP-74: the first range has a batch even if that exceeds the limits.
            let limit = RangeLimit {
                bytes: bytes_left.min(limits.range_bytes),
                has_one_batch: ranges.is_empty(),
            };
            let Ok(range) = partition.read_for_stream(&self.stream, key, limit) else {
                break;
            };
            if let Some(range) = range {
                bytes_left = bytes_left.saturating_sub(range.slice.len);
                ranges.push(range);
            }
        }

        ranges
    }

    /// Ends the stream. Its partitions notice that when their follower fetches them.
    pub fn close(&mut self) {
        let partitions = self.stream.lock().close();
        drop(partitions);

        self.stream.signal.notify_one();
    }
}

impl std::fmt::Debug for StreamSource {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_tuple("StreamSource")
            .field(&self.stream.follower)
            .finish()
    }
}

impl Drop for StreamSource {
    fn drop(&mut self) {
        self.close();
    }
}
