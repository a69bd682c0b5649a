//! Checks the base offsets and leader epochs in a range of a segment before a client receives it.
//!
//! No CRC covers those two fields. A consumer that believes a wrong base offset skips records, and one that believes a
//! wrong leader epoch later detects a truncation that never happened. A gap proves nothing, because compaction leaves
//! gaps. A batch is *misplaced* if it overlaps a neighbor, leaves the offsets of its segment, or has another leader
//! epoch than its offset. Other corruption is left to the CRC, which the client verifies.

use record::{BATCH_OVERHEAD, BatchHeader};
use std::io;
use std::ops::Range;
use types::{LeaderEpoch, Offset};

/// The number of bytes that are read at a time if the batches are small.
const WINDOW_BYTES: usize = 32 << 10;
/// The batch size in bytes from which a system call for each header is cheaper than copying the records.
const LARGE_BATCH_BYTES: usize = 4 << 10;

/// The leader epochs of a range of offsets.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedEpochs {
    /// The epoch at the start of the range, if it is known.
    pub(crate) first: Option<LeaderEpoch>,
    /// The start offsets of the later epochs, in order. Most ranges have none, and then need no allocation.
    pub(crate) later: Box<[(Offset, LeaderEpoch)]>,
}

impl ExpectedEpochs {
    fn at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let started_count = self.later.partition_point(|(start, _)| *start <= offset);

        match self.later[..started_count].last() {
            Some((_, epoch)) => Some(*epoch),
            None => self.first,
        }
    }
}

/// Returns whether a batch contradicts the epoch that its log has for its base offset. Batches that an old Kafka
/// version has converted have no epoch.
pub(crate) fn has_wrong_epoch(header: &BatchHeader, expected: Option<LeaderEpoch>) -> bool {
    header.leader_epoch != LeaderEpoch::NONE
        && expected.is_some_and(|epoch| epoch != header.leader_epoch)
}

/// The progress of a check.
#[derive(Clone, Debug)]
pub(crate) struct OffsetCheck {
    /// The position of the next header to examine.
    position: u64,
    range_end: u64,
    segment_size: u64,
    segment_end: Offset,
    epochs: ExpectedEpochs,
    previous_end: Offset,
    /// The position of the previous batch, if it may follow a gap. Only the next header can show that its base offset
    /// is too high.
    unconfirmed: Option<u64>,
    is_previous_large: bool,
    /// The position of the first misplaced batch.
    misplaced: Option<u64>,
}

impl OffsetCheck {
    /// Starts to check the bytes at `positions`, which begin with the batch `first`. The segment has `segment_size`
    /// bytes, and may hold `segment_offsets`.
    pub(crate) fn new(
        first: &BatchHeader,
        positions: Range<u64>,
        segment_size: u64,
        segment_offsets: Range<Offset>,
        epochs: ExpectedEpochs,
    ) -> OffsetCheck {
        assert!(
            positions.end <= segment_size,
            "the range {positions:?} passes the segment's {segment_size} bytes"
        );

        let mut check = OffsetCheck {
            position: positions.start,
            range_end: positions.end,
            segment_size,
            segment_end: segment_offsets.end,
            epochs,
            previous_end: segment_offsets.start,
            unconfirmed: None,
            is_previous_large: false,
            misplaced: None,
        };
        check.observe(first);
        check
    }

    /// Returns the position of the first misplaced batch that has been found in the range.
    pub(crate) fn misplaced(&self) -> Option<u64> {
        self.misplaced.filter(|position| *position < self.range_end)
    }

    /// Checks at least the batches that start before position `until`. `read_at` reads the segment.
    pub(crate) fn advance(
        &mut self,
        until: u64,
        read_at: impl Fn(&mut [u8], u64) -> io::Result<usize>,
    ) -> io::Result<()> {
        if !self.needs_header(until) {
            return Ok(());
        }

        // On the stack, because a read must not allocate.
        let mut buffer = [0; WINDOW_BYTES + BATCH_OVERHEAD];
        while self.needs_header(until) {
            let start = self.position;
            let window = &mut buffer[..self.window_bytes(until)];

            let len = read_at(window, start)?;
            self.observe_window(&window[..len], start);
        }
        Ok(())
    }

    fn needs_header(&self, until: u64) -> bool {
        // A client ignores a batch that the end of the range cuts off.
        let is_finished = self.misplaced.is_some()
            || self.position > self.range_end
            || self.position >= self.segment_size;
        let first_unchecked = self.unconfirmed.unwrap_or(self.position);

        !is_finished && first_unchecked < until.min(self.range_end)
    }

    /// Returns how many bytes to read. They pass `until` by at most a header, because later ones may not be cached.
    fn window_bytes(&self, until: u64) -> usize {
        let remaining = until.min(self.range_end).saturating_sub(self.position);
        let skipped_bytes = if self.is_previous_large {
            0
        } else {
            usize::try_from(remaining).map_or(WINDOW_BYTES, |bytes| bytes.min(WINDOW_BYTES))
        };

        let segment_bytes = usize::try_from(self.segment_size - self.position);
        (skipped_bytes + BATCH_OVERHEAD).min(segment_bytes.unwrap_or(usize::MAX))
    }

    /// Examines the headers in `window`, which has the bytes from position `start`, where the next header is.
    fn observe_window(&mut self, window: &[u8], start: u64) {
        let mut rest = window;

        loop {
            let Ok(header) = BatchHeader::parse(rest) else {
                // No client gets past this batch either.
                self.position = self.segment_size;
                return;
            };
            self.observe(&header);

            let skipped_bytes = usize::try_from(self.position - start).unwrap_or(usize::MAX);
            rest = window.get(skipped_bytes..).unwrap_or_default();
            if self.misplaced.is_some() || rest.len() < BATCH_OVERHEAD {
                return;
            }
        }
    }

    fn observe(&mut self, header: &BatchHeader) {
        if header.base_offset < self.previous_end {
            self.misplaced = Some(self.unconfirmed.unwrap_or(self.position));
        } else if header.next_offset() > self.segment_end
            || has_wrong_epoch(header, self.epochs.at(header.base_offset))
        {
            self.misplaced = Some(self.position);
        }

        self.unconfirmed = (header.base_offset > self.previous_end).then_some(self.position);
        self.previous_end = header.next_offset();
        self.is_previous_large = header.size >= LARGE_BATCH_BYTES;
        self.position += header.size as u64;
    }
}
