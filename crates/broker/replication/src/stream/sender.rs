//! The leader's end of a stream. `P` is the caller's handle of a partition.
//!
//! A small batch is *pushed* to the open frame when it is appended. Any other news marks its slot as *unread*, and the
//! caller reads that partition's log while it builds the next frame. A follower that stalls therefore costs one frame
//! of memory.
//!
//! Invariants:
//!
//! - The entries and ranges of a slot are sent in offset order, and its release follows all of them.
//! - An acknowledgement counts only for the partition to which the frame's entry belonged, and only if that partition
//!   still has its slot.

use super::entry::put_entry;
use super::{MAX_SLOTS, STREAM_DEPTH, Slot};
use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::ops::Range;
use types::{MonotonicTime, Offset};

/// The open frame takes no more entries once it has this many bytes, or as many as the follower asks for.
const MAX_OPEN_BYTES: usize = 1 << 20;
/// The number of batches of one partition that the open frame takes. Any more are cheaper to read and append together.
const MAX_OPEN_BATCHES: u8 = 2;
/// The interval at which high watermarks that no batch has carried are reported. One waits for at most two intervals.
const REPORT_INTERVAL_MS: i64 = 50;
/// The number of frames that may be requested and not acknowledged. A follower exceeds its depth only to join.
const MAX_UNACKNOWLEDGED_FRAMES: u64 = 8 * STREAM_DEPTH;

/// One use of a slot. It has no effect once that slot is released, even if another partition has it by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotKey {
    slot: Slot,
    join_number: u64,
}

impl SlotKey {
    /// Returns the slot.
    #[must_use]
    pub fn slot(self) -> Slot {
        self.slot
    }
}

/// A violation of the protocol, which ends the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamError {
    /// The stream has ended, or a request is missing.
    OutOfSequence,
    /// The follower acknowledges a frame that was not sent, or requests too many.
    InvalidWindow,
    /// The slot is out of range, or in use.
    InvalidSlot,
}

struct SlotState<P> {
    join_number: u64,
    partition: P,
    sent_end: Offset,
    sent_high_watermark: Offset,
    /// The position of the slot's progress in the open frame, if that frame has batches for it.
    open_progress: Option<usize>,
    open_batch_count: u8,
    is_unread: bool,
    /// Whether the slot is listed in [`StreamSender::unreported`].
    is_unreported: bool,
    has_batch_since_report: bool,
}

/// What a follower has of one partition once it has stored a frame.
#[derive(Clone, Copy)]
struct Progress {
    key: SlotKey,
    end: Offset,
    /// Whether that was all of the partition at some time after the frame was started.
    is_caught_up: bool,
}

struct SentFrame {
    sent_at: MonotonicTime,
    progress: Vec<Progress>,
}

/// The part of a frame that is known before any log is read.
#[derive(Debug, Default)]
pub struct FrameStart {
    /// The encoded entries.
    pub entries: Vec<u8>,
    /// The slots that the frame releases.
    pub released: Vec<Slot>,
    /// How often the caller may call [`StreamSender::next_unread`] for this frame.
    pub unread_count: usize,
}

/// The leader's end of a stream.
pub struct StreamSender<P> {
    is_closed: bool,
    slots: Vec<Option<SlotState<P>>>,
    join_count: u64,
    max_open_bytes: usize,
    open_entries: Vec<u8>,
    open_progress: Vec<Progress>,
    /// The progress of the frame that is being built.
    started_progress: Vec<Progress>,
    spare_progress: Vec<Vec<Progress>>,
    unread: VecDeque<SlotKey>,
    released: Vec<Slot>,
    /// The slots whose follower may know a high watermark below its log end offset.
    unreported: Vec<SlotKey>,
    next_report_at: MonotonicTime,
    requested_count: u64,
    sent_count: u64,
    unacknowledged: VecDeque<SentFrame>,
}

impl<P> Default for StreamSender<P> {
    fn default() -> Self {
        Self {
            is_closed: false,
            slots: Vec::new(),
            join_count: 0,
            max_open_bytes: MAX_OPEN_BYTES,
            open_entries: Vec::new(),
            open_progress: Vec::new(),
            started_progress: Vec::new(),
            spare_progress: Vec::new(),
            unread: VecDeque::new(),
            released: Vec::new(),
            unreported: Vec::new(),
            next_report_at: MonotonicTime(0),
            requested_count: 0,
            sent_count: 0,
            unacknowledged: VecDeque::new(),
        }
    }
}

/// Returns the state of `key`'s slot, unless it has been released since.
fn find<P>(slots: &mut [Option<SlotState<P>>], key: SlotKey) -> Option<&mut SlotState<P>> {
    let state = slots.get_mut(key.slot.index())?.as_mut()?;

    (state.join_number == key.join_number).then_some(state)
}

impl<P> StreamSender<P> {
    /// Accepts the request for frame `sequence`, which may have about `max_bytes` and acknowledges `stored_count`
    /// frames.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub fn on_request(
        &mut self,
        sequence: u64,
        stored_count: u64,
        max_bytes: usize,
    ) -> Result<(), StreamError> {
        if self.is_closed || sequence != self.requested_count {
            return Err(StreamError::OutOfSequence);
        }

        let is_valid = (self.acknowledged_count()..=self.sent_count).contains(&stored_count)
            && sequence - stored_count < MAX_UNACKNOWLEDGED_FRAMES;
        if !is_valid {
            return Err(StreamError::InvalidWindow);
        }

        self.requested_count += 1;
        self.max_open_bytes = max_bytes.min(MAX_OPEN_BYTES);
        Ok(())
    }

    fn acknowledged_count(&self) -> u64 {
        self.sent_count - self.unacknowledged.len() as u64
    }

    /// Applies the acknowledgement of an accepted request, after the slots that it leaves have been released. Calls
    /// `record` with each partition's new end offset, and the time as of which that is all of its log, if it is.
    ///
    /// Returns when the newest of these frames was sent.
    pub fn acknowledge(
        &mut self,
        stored_count: u64,
        mut record: impl FnMut(&P, Offset, Option<MonotonicTime>),
    ) -> Option<MonotonicTime> {
        let mut sent_at = None;

        while self.acknowledged_count() < stored_count {
            let mut frame = self.unacknowledged.pop_front()?;
            sent_at = Some(frame.sent_at);

            for progress in frame.progress.drain(..) {
                if let Some(state) = find(&mut self.slots, progress.key) {
                    let caught_up_at = progress.is_caught_up.then_some(frame.sent_at);
                    record(&state.partition, progress.end, caught_up_at);
                }
            }
            self.spare_progress.push(frame.progress);
        }

        sent_at
    }

    /// Checks that the follower may join with `slot`.
    ///
    /// # Errors
    /// Returns [`StreamError::InvalidSlot`].
    pub fn check_free(&self, slot: Slot) -> Result<(), StreamError> {
        let is_used = matches!(self.slots.get(slot.index()), Some(Some(_)));
        if is_used || slot.index() >= MAX_SLOTS {
            return Err(StreamError::InvalidSlot);
        }
        Ok(())
    }

    /// Puts a partition on the stream, whose follower's log ends at `end`. The next frame has an entry for it, so that
    /// the follower acknowledges that log.
    ///
    /// # Panics
    /// Panics unless [`StreamSender::check_free`] has passed.
    pub fn join(
        &mut self,
        slot: Slot,
        partition: P,
        end: Offset,
        high_watermark: Offset,
    ) -> SlotKey {
        assert_eq!(self.check_free(slot), Ok(()), "{slot:?}");

        self.join_count += 1;
        let key = SlotKey {
            slot,
            join_number: self.join_count,
        };

        if self.slots.len() <= slot.index() {
            self.slots.resize_with(slot.index() + 1, || None);
        }
        self.slots[slot.index()] = Some(SlotState {
            join_number: key.join_number,
            partition,
            sent_end: end,
            sent_high_watermark: high_watermark,
            open_progress: None,
            open_batch_count: 0,
            is_unread: false,
            is_unreported: false,
            has_batch_since_report: false,
        });

        self.put(key, high_watermark, &(end..end), &[]);
        key
    }

    /// Tells the follower that a partition cannot join with `slot`.
    pub fn refuse(&mut self, slot: Slot) {
        self.released.push(slot);
    }

    /// Returns the current use of `slot`.
    #[must_use]
    pub fn key_of(&self, slot: Slot) -> Option<SlotKey> {
        let state = self.slots.get(slot.index())?.as_ref()?;

        Some(SlotKey {
            slot,
            join_number: state.join_number,
        })
    }

    /// Takes a partition off the stream, and returns it if it was still on it.
    pub fn release(&mut self, key: SlotKey) -> Option<P> {
        find(&mut self.slots, key)?;

        self.released.push(key.slot);
        Some(self.slots[key.slot.index()].take()?.partition)
    }

    /// Adds the batches in `parts`, which follow those sent so far, to the open frame. Returns false if that frame is
    /// full or has enough batches of this slot, or if the slot is released.
    #[must_use]
    pub fn push(
        &mut self,
        key: SlotKey,
        high_watermark: Offset,
        offsets: &Range<Offset>,
        parts: &[&[u8]],
    ) -> bool {
        let Some(state) = find(&mut self.slots, key) else {
            return false;
        };
        if self.open_entries.len() >= self.max_open_bytes
            || state.open_batch_count == MAX_OPEN_BATCHES
        {
            return false;
        }

        state.open_batch_count += u8::from(!offsets.is_empty());
        self.put(key, high_watermark, offsets, parts);
        true
    }

    /// Returns the space in which the open frame takes its next entries.
    pub fn spare_capacity(&mut self) -> &[MaybeUninit<u8>] {
        self.open_entries.spare_capacity_mut()
    }

    fn put(
        &mut self,
        key: SlotKey,
        high_watermark: Offset,
        offsets: &Range<Offset>,
        parts: &[&[u8]],
    ) {
        let state = find(&mut self.slots, key).expect("the slot should be in use");

        state.on_sent(key, offsets, high_watermark, &mut self.unreported);
        put_entry(
            &mut self.open_entries,
            key.slot,
            high_watermark,
            offsets,
            parts,
        );

        if let Some(index) = state.open_progress {
            self.open_progress[index].end = offsets.end;
        } else {
            state.open_progress = Some(self.open_progress.len());
            self.open_progress.push(Progress {
                key,
                end: offsets.end,
                is_caught_up: false,
            });
        }
    }

    /// Reports a high watermark in the open frame, without waiting for a batch that could carry it.
    pub fn push_high_watermark(&mut self, key: SlotKey, high_watermark: Offset) {
        let Some(state) = find(&mut self.slots, key) else {
            return;
        };

        // If the open frame is full, a later one reports it.
        if high_watermark > state.sent_high_watermark {
            let end = state.sent_end;
            let _is_pushed = self.push(key, high_watermark, &(end..end), &[]);
        }
    }

    /// Makes the next frame read a partition's log.
    pub fn mark_unread(&mut self, key: SlotKey) {
        if let Some(state) = find(&mut self.slots, key)
            && !std::mem::replace(&mut state.is_unread, true)
        {
            self.unread.push_back(key);
        }
    }

    /// Makes the next frame read a partition's log before any other, because this one had no room for it.
    pub fn mark_unread_first(&mut self, key: SlotKey) {
        let Some(state) = find(&mut self.slots, key) else {
            return;
        };

        if std::mem::replace(&mut state.is_unread, true) {
            self.unread.retain(|other| *other != key);
        }
        self.unread.push_front(key);
    }

    /// Returns whether frame `sequence` is the next to be sent.
    #[must_use]
    pub fn is_next(&self, sequence: u64) -> bool {
        self.sent_count == sequence
    }

    /// Returns whether the next frame must be sent even if it is empty, because the follower has asked for more frames
    /// than its depth.
    #[must_use]
    pub fn has_surplus_request(&self) -> bool {
        self.requested_count - self.sent_count > STREAM_DEPTH
    }

    /// Returns when a frame may have high watermarks to report.
    #[must_use]
    pub fn next_report_at(&self) -> Option<MonotonicTime> {
        (!self.unreported.is_empty()).then_some(self.next_report_at)
    }

    /// Starts the next frame. The caller then reads unread partitions, and calls [`StreamSender::finish_frame`] unless
    /// the frame is empty. `buffer` is reused for later entries.
    pub fn start_frame(
        &mut self,
        now: MonotonicTime,
        mut buffer: Vec<u8>,
        high_watermark_of: impl Fn(&P) -> Offset,
    ) -> FrameStart {
        assert!(self.started_progress.is_empty(), "a frame was dropped");

        if now >= self.next_report_at {
            self.next_report_at = now.plus_millis(REPORT_INTERVAL_MS);
            self.report_high_watermarks(high_watermark_of);
        }

        for progress in &self.open_progress {
            if let Some(state) = find(&mut self.slots, progress.key) {
                state.open_progress = None;
                state.open_batch_count = 0;
            }
        }
        std::mem::swap(&mut self.open_progress, &mut self.started_progress);

        buffer.clear();
        FrameStart {
            entries: std::mem::replace(&mut self.open_entries, buffer),
            released: std::mem::take(&mut self.released),
            unread_count: self.unread.len(),
        }
    }

    /// Adds an entry for each partition whose high watermark no batch has carried since the previous call.
    fn report_high_watermarks(&mut self, high_watermark_of: impl Fn(&P) -> Offset) {
        self.unreported.retain(|key| {
            let Some(state) = find(&mut self.slots, *key) else {
                return false;
            };

            if !std::mem::take(&mut state.has_batch_since_report) {
                let high_watermark = high_watermark_of(&state.partition);
                state.report(key.slot, high_watermark, &mut self.open_entries);
            }

            state.is_unreported = state.sent_high_watermark < state.sent_end;
            state.is_unreported
        });
    }

    /// Returns the partition that has been unread for longest, unless it has been released. It then counts as read.
    pub fn next_unread(&mut self) -> Option<(SlotKey, &P)> {
        let key = self.unread.pop_front()?;
        let state = find(&mut self.slots, key)?;

        state.is_unread = false;
        Some((key, &state.partition))
    }

    /// Returns whether the frame that is being built may have a range of this partition. It may not if the following
    /// frame already has batches for it, which that range would overtake.
    #[must_use]
    pub fn may_add_range(&mut self, key: SlotKey) -> bool {
        find(&mut self.slots, key).is_some_and(|state| state.open_progress.is_none())
    }

    /// Records that the frame that is being built has a range, after [`StreamSender::may_add_range`] has allowed it.
    /// Marks the partition as unread again if its log, which ends at `log_end`, has more.
    pub fn on_range(
        &mut self,
        key: SlotKey,
        high_watermark: Offset,
        offsets: &Range<Offset>,
        log_end: Offset,
    ) {
        if let Some(state) = find(&mut self.slots, key) {
            assert!(state.open_progress.is_none(), "{key:?} overtakes an entry");

            state.on_sent(key, offsets, high_watermark, &mut self.unreported);
            self.started_progress.push(Progress {
                key,
                end: offsets.end,
                is_caught_up: offsets.end == log_end,
            });
        }

        if offsets.end < log_end {
            self.mark_unread(key);
        }
    }

    /// Records that the frame, which was started at `now`, is sent.
    pub fn finish_frame(&mut self, now: MonotonicTime) {
        assert!(
            self.sent_count < self.requested_count,
            "no frame is requested"
        );

        let spare = self.spare_progress.pop().unwrap_or_default();
        let mut progress = std::mem::replace(&mut self.started_progress, spare);
        for sent in &mut progress {
            sent.is_caught_up |=
                find(&mut self.slots, sent.key).is_some_and(|state| !state.is_unread);
        }

        self.sent_count += 1;
        self.unacknowledged.push_back(SentFrame {
            sent_at: now,
            progress,
        });
    }

    /// Ends the stream, and returns its partitions.
    pub fn close(&mut self) -> Vec<P> {
        let closed = Self {
            is_closed: true,
            ..Self::default()
        };
        let slots = std::mem::replace(self, closed).slots;

        slots
            .into_iter()
            .flatten()
            .map(|state| state.partition)
            .collect()
    }

    /// Returns whether the stream has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }
}

impl<P> SlotState<P> {
    /// Records that the batches at `offsets` are sent, together with `high_watermark`.
    fn on_sent(
        &mut self,
        key: SlotKey,
        offsets: &Range<Offset>,
        high_watermark: Offset,
        unreported: &mut Vec<SlotKey>,
    ) {
        assert_eq!(
            offsets.start, self.sent_end,
            "{key:?} skips or repeats offsets"
        );

        self.sent_end = offsets.end;
        self.sent_high_watermark = high_watermark;
        self.has_batch_since_report = true;

        if high_watermark < offsets.end && !std::mem::replace(&mut self.is_unreported, true) {
            unreported.push(key);
        }
    }

    /// Adds an entry without batches, if the follower does not know `high_watermark` yet.
    fn report(&mut self, slot: Slot, high_watermark: Offset, entries: &mut Vec<u8>) {
        if high_watermark > self.sent_high_watermark {
            self.sent_high_watermark = high_watermark;
            put_entry(
                entries,
                slot,
                high_watermark,
                &(self.sent_end..self.sent_end),
                &[],
            );
        }
    }
}
