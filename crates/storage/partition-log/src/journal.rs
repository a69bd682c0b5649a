//! The next block of the write-ahead file, to which logs add their small batches as they append them. A commit then
//! writes that block without asking any log for its data. See `docs/rfcs/0011-rounds.md`.
//!
//! The blocks are numbered, and each is a *round*. A round is *open* until a commit takes it, and is then either
//! *written* or *abandoned*. The journal is only a shortcut: a log can always sync the same batches with a ticket.
//!
//! Invariants:
//!
//! - Everything that precedes an entry in its log is durable, or is in an earlier entry of the same *series*. Replay
//!   therefore never meets a hole.
//! - A round is written only in the series in which it was opened. Abandoning a round ends its series, and so does
//!   anything that changes bytes of a segment.

use crate::disk::OpenFile;
use crate::prefetch::{prefetch, prefetch_spare};
use crate::wal_block::{self, WriteAheadKey};
use std::any::Any;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use types::Offset;

/// The number of rounds whose buffers are kept for reuse: one is being written, and one is being reported.
const MAX_SPARE_BUFFERS: usize = 2;

/// The number of a round. The first is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundNumber(pub u64);

/// Whatever a log's owner wants back with each of its entries. See [`JournalRound::finish`].
pub type JournalTag = Arc<dyn Any + Send + Sync>;

/// A segment whose batches go to the journal in one series. Its log reads from it what has become durable.
#[derive(Debug)]
pub(crate) struct JournaledSegment {
    pub(crate) key: WriteAheadKey,
    pub(crate) base: Offset,
    pub(crate) file: Weak<OpenFile>,
    series: u64,
    tag: Option<JournalTag>,
    durable_end: AtomicI64,
    durable_bytes: AtomicU64,
    /// The generation of the last region that was told of this segment.
    covered_generation: AtomicU64,
}

impl JournaledSegment {
    pub(crate) fn base(&self) -> Offset {
        self.base
    }

    pub(crate) fn is_for(&self, file: &Arc<OpenFile>) -> bool {
        std::ptr::eq(self.file.as_ptr(), Arc::as_ptr(file))
    }

    /// Returns the offset below which the log is known to be durable.
    pub(crate) fn durable_end(&self) -> Offset {
        Offset(self.durable_end.load(Ordering::SeqCst))
    }

    /// Returns the position below which the segment is known to be durable. A later call of
    /// [`JournaledSegment::durable_end`] covers at least these bytes.
    pub(crate) fn durable_bytes(&self) -> u64 {
        self.durable_bytes.load(Ordering::Acquire)
    }
}

/// Consecutive batches of one segment in a round.
#[derive(Debug)]
struct Entry {
    segment: Arc<JournaledSegment>,
    positions: Range<u64>,
    end_offset: Offset,
}

#[derive(Debug, Default)]
struct RoundBuffers {
    /// An unsealed block, or nothing before the first entry.
    block: Vec<u8>,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct OpenRound {
    number: RoundNumber,
    /// The series of the entries, if there are any.
    series: u64,
    buffers: RoundBuffers,
    spare_buffers: Vec<RoundBuffers>,
}

/// The open round of a log directory.
#[derive(Debug)]
pub struct Journal {
    max_round_bytes: usize,
    /// Held only while an entry is copied, or the round is exchanged.
    open: Mutex<OpenRound>,
    /// Whether commits currently use the write-ahead file. Light traffic syncs its segments instead.
    is_enabled: AtomicBool,
    /// Changes only while the write-ahead file's state is locked.
    series: AtomicU64,
    last_abandoned: AtomicU64,
}

impl Journal {
    /// Creates a disabled journal, whose rounds take no more entries once they have `max_round_bytes`.
    #[must_use]
    pub fn new(max_round_bytes: usize) -> Self {
        let open = OpenRound {
            number: RoundNumber(1),
            series: 0,
            buffers: RoundBuffers::default(),
            spare_buffers: Vec::new(),
        };

        Self {
            max_round_bytes,
            open: Mutex::new(open),
            is_enabled: AtomicBool::new(false),
            series: AtomicU64::new(0),
            last_abandoned: AtomicU64::new(0),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        if self.is_enabled() != is_enabled {
            self.is_enabled.store(is_enabled, Ordering::Relaxed);
        }
    }

    /// Starts the entries of a segment, whose log is durable below offset `durable_end`.
    pub(crate) fn start_segment(
        &self,
        key: WriteAheadKey,
        (base, file): (Offset, &Arc<OpenFile>),
        durable_end: Offset,
        tag: Option<JournalTag>,
    ) -> Arc<JournaledSegment> {
        Arc::new(JournaledSegment {
            key,
            base,
            file: Arc::downgrade(file),
            series: self.series.load(Ordering::Acquire),
            tag,
            durable_end: AtomicI64::new(durable_end.0),
            durable_bytes: AtomicU64::new(0),
            covered_generation: AtomicU64::new(u64::MAX),
        })
    }

    /// Returns whether the series of `segment` continues.
    pub(crate) fn is_current(&self, segment: &JournaledSegment) -> bool {
        segment.series == self.series.load(Ordering::Acquire)
    }

    /// Adds whole batches, which are at `position` of `segment` and end at `end_offset`, to the open round. Returns
    /// that round, or `None` if it is full, the segment's series has ended, or `accepts` rejects the round.
    pub(crate) fn push(
        &self,
        segment: &Arc<JournaledSegment>,
        (position, bytes): (u64, &[u8]),
        end_offset: Offset,
        accepts: impl FnOnce(RoundNumber) -> bool,
    ) -> Option<RoundNumber> {
        let mut open = self.lock();
        if !self.is_current(segment) || !accepts(open.number) {
            return None;
        }

        if open.buffers.entries.is_empty() {
            open.series = segment.series;
            open.buffers.block = wal_block::start_block(std::mem::take(&mut open.buffers.block));
        }
        // A round of an earlier series is going to be abandoned, and must not take this series with it.
        if open.series != segment.series || open.buffers.block.len() >= self.max_round_bytes {
            return None;
        }

        let buffers = &mut open.buffers;
        buffers.entries.push(Entry {
            segment: Arc::clone(segment),
            positions: position..position + bytes.len() as u64,
            end_offset,
        });

        wal_block::put_batches(
            &mut buffers.block,
            &segment.key,
            segment.base,
            position,
            bytes,
        );

        // The committer's core has read these buffers last, and the next entry is probably as large as this one.
        prefetch_spare(buffers.block.spare_capacity_mut(), bytes.len());
        if let Some(later) = buffers.entries.spare_capacity_mut().get(2) {
            prefetch(later);
        }
        Some(open.number)
    }

    /// Closes the open round, and returns it unless it is empty. The caller must commit it before it takes another.
    #[must_use]
    pub fn take_round(&self) -> Option<JournalRound> {
        let mut open = self.lock();
        if open.buffers.entries.is_empty() {
            return None;
        }

        let spare = open.spare_buffers.pop().unwrap_or_default();
        let buffers = std::mem::replace(&mut open.buffers, spare);
        let number = open.number;
        open.number = RoundNumber(number.0 + 1);

        Some(JournalRound {
            number,
            series: open.series,
            bytes: buffers.block.len() as u64,
            state: Mutex::new((RoundStatus::Taken, buffers)),
        })
    }

    /// Returns whether `first` or a later round has been abandoned. That is known before any later round is written.
    #[must_use]
    pub fn has_abandoned_since(&self, first: RoundNumber) -> bool {
        self.last_abandoned.load(Ordering::Acquire) >= first.0
    }

    /// Keeps all entries so far that are not written yet from being written.
    pub(crate) fn end_series(&self) {
        self.series.fetch_add(1, Ordering::AcqRel);
    }

    /// Frees the buffers that a burst has left.
    pub(crate) fn release_spare_buffers(&self) {
        let mut open = self.lock();
        open.spare_buffers.clear();
        if open.buffers.entries.is_empty() {
            open.buffers = RoundBuffers::default();
        }
    }

    /// Locks the open round. Mutex poisoning is ignored, because nothing that can panic leaves half an entry.
    fn lock(&self) -> MutexGuard<'_, OpenRound> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundStatus {
    Taken,
    Written,
    Abandoned,
}

/// What has become of a journaled batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryOutcome {
    /// Its log is durable below this offset.
    DurableUpTo(Offset),
    /// Its log must be synced with a ticket.
    Abandoned,
}

/// A round that a commit has taken.
#[derive(Debug)]
pub struct JournalRound {
    number: RoundNumber,
    series: u64,
    bytes: u64,
    state: Mutex<(RoundStatus, RoundBuffers)>,
}

impl JournalRound {
    /// Returns the round's number.
    #[must_use]
    pub fn number(&self) -> RoundNumber {
        self.number
    }

    /// Returns the size of the round's block in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether the round is neither written nor abandoned yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.lock().0 == RoundStatus::Taken
    }

    /// Returns the block to write, or `None` if the round's series has ended.
    pub(crate) fn take_block(&self, journal: &Journal) -> Option<Vec<u8>> {
        let is_current = self.series == journal.series.load(Ordering::Acquire);

        is_current.then(|| std::mem::take(&mut self.lock().1.block))
    }

    /// Records that `block` is durable in `generation`. Calls `cover` for each segment that is new to that generation,
    /// with the position of its first entry. Returns the number of entries.
    pub(crate) fn on_written(
        &self,
        block: Vec<u8>,
        generation: u64,
        mut cover: impl FnMut(&JournaledSegment, u64),
    ) -> usize {
        let mut state = self.lock();
        let (status, buffers) = &mut *state;
        assert_eq!(*status, RoundStatus::Taken, "{:?}", self.number);
        *status = RoundStatus::Written;
        buffers.block = block;

        for entry in &buffers.entries {
            let covered = &entry.segment.covered_generation;
            if covered.load(Ordering::Relaxed) != generation {
                covered.store(generation, Ordering::Relaxed);
                cover(&entry.segment, entry.positions.start);
            }
        }
        buffers.entries.len()
    }

    /// Gives up the round, and with it all later entries of its series.
    pub(crate) fn abandon(&self, journal: &Journal) {
        let status = std::mem::replace(&mut self.lock().0, RoundStatus::Abandoned);
        assert_eq!(status, RoundStatus::Taken, "{:?}", self.number);

        if self.series == journal.series.load(Ordering::Acquire) {
            journal.end_series();
        }
        journal
            .last_abandoned
            .fetch_max(self.number.0, Ordering::AcqRel);
    }

    /// Lets the logs see the result, and calls `report` for each entry that has a tag. Call this once, after the
    /// round's commit has succeeded.
    ///
    /// # Panics
    ///
    /// Panics if no commit has dealt with the round.
    pub fn finish(&self, journal: &Journal, mut report: impl FnMut(&JournalTag, EntryOutcome)) {
        let (status, mut buffers) = {
            let mut state = self.lock();
            (state.0, std::mem::take(&mut state.1))
        };
        assert_ne!(status, RoundStatus::Taken, "{:?}", self.number);

        // All positions come first, so that a log with several entries is reported at its newest.
        if status == RoundStatus::Written {
            for entry in &buffers.entries {
                let segment = &entry.segment;
                segment
                    .durable_end
                    .fetch_max(entry.end_offset.0, Ordering::SeqCst);
                segment
                    .durable_bytes
                    .fetch_max(entry.positions.end, Ordering::Release);
            }
        }

        for entry in buffers.entries.drain(..) {
            let Some(tag) = &entry.segment.tag else {
                continue;
            };

            if status == RoundStatus::Abandoned {
                report(tag, EntryOutcome::Abandoned);
            } else {
                report(tag, EntryOutcome::DurableUpTo(entry.end_offset));
            }
        }

        let mut open = journal.lock();
        if open.spare_buffers.len() < MAX_SPARE_BUFFERS {
            open.spare_buffers.push(buffers);
        }
    }

    fn lock(&self) -> MutexGuard<'_, (RoundStatus, RoundBuffers)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
