//! A log segment: a `.log` file and its indexes.
//!
//! The file is opened on first use. It can be released while idle, so that an idle partition holds no descriptor, or be
//! closed externally when too many files are open.
//!
//! The first segment of a new log gets its index files only when it is first flushed, rolled or truncated. An empty
//! segment without index files has therefore never been truncated, and startup relies on that to skip its recovery.

mod file;

use crate::disk::{Disk, OpenMode, OwnedFile};
use crate::error::{DiskError, ReadError};
use crate::index::{OffsetEntry, SparseIndex, TimeEntry};
use crate::partition_dir::PartitionDirPath;
use record::{BATCH_OVERHEAD, BatchError, BatchHeader};
use std::sync::Arc;
use types::{Offset, Timestamp};

/// Read size in bytes when scanning for a batch.
const SCAN_BUFFER_BYTES: usize = 4 * 1024;
/// If two adjacent offset index entries are at least this many bytes apart, lookups assume that the batches are so
/// large that each has its own index entry. That assumption is wrong if `index.interval.bytes` exceeds this value.
const LARGE_BATCH_BYTES: u64 = 4 * SCAN_BUFFER_BYTES as u64;

/// Number of bytes at the end of the log that are assumed to be in the page cache.
const ASSUMED_PAGE_CACHE_BYTES: u64 = 4 << 20;

/// When the bytes of an append are written to the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// The batch and all earlier ones are in the file when the append returns.
    Immediate,
    /// The batch may stay in the segment's tail, and is then written together with later ones.
    Buffered,
}

/// Who writes an appended batch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BatchWrite {
    /// The append writes its batch.
    ByAppend(WriteMode),
    /// The caller writes the batch later with [`Segment::write_appended`], or abandons it with
    /// [`Segment::mark_write_failed`]. One of the two must be called before any other use of the file.
    ByCaller,
}

/// A batch header and its position in a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocatedBatch {
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) base: Offset,
    /// Size in bytes of all complete batches, including those that only the file's tail has.
    pub(crate) size: u64,
    /// Why the file lacks batches that were appended with [`BatchWrite::ByCaller`]. Boxed because it is rare.
    write_failure: Option<Box<DiskError>>,
    pub(crate) offsets: SparseIndex<OffsetEntry>,
    pub(crate) time_index: SparseIndex<TimeEntry>,
    bytes_since_index_entry: u64,
    /// The segment's largest timestamp, and the last offset of the batch that contains it. For a segment that was
    /// loaded from disk, this is `None` until it has been computed.
    max_timestamp: Option<(Timestamp, Offset)>,
    /// Max timestamp of the first batch, from which the segment's age is measured.
    first_timestamp: Option<Timestamp>,
    /// The time at which this process first appended to the segment, or `NONE` if it has not. Used to compute the
    /// segment's age if the first batch has no timestamp.
    first_append_time: Timestamp,
    file: Option<OwnedFile>,
    /// Position of the first batch appended since the segment was opened, or `u64::MAX` if there is none.
    first_append_position: u64,
    /// Position of the first written byte that has not yet been included in a `PendingLogSync`.
    first_dirty_position: Option<u64>,
    /// Whether bytes were written since the last flush.
    pub(crate) is_unflushed: bool,
    /// Whether a `.txnindex` file must exist. Most logs have no transactions, so their fetches skip the lookup.
    pub(crate) has_aborted: bool,
    /// Whether the `.index` and `.timeindex` files have been created.
    has_index_files: bool,
    /// Whether this is an empty placeholder for a closed segment whose file has vanished.
    pub(crate) is_missing: bool,
}

/// Returns whether `offset` can be stored as a 32-bit offset relative to the segment base offset `base`.
pub(crate) fn fits_relative_offset(base: Offset, offset: Offset) -> bool {
    offset
        .0
        .checked_sub(base.0)
        .is_some_and(|relative| (0..=i64::from(i32::MAX)).contains(&relative))
}

impl Segment {
    /// Creates an empty segment with its index files, and keeps its `.log` file open.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        base: Offset,
    ) -> Result<Segment, DiskError> {
        let log = dir.segment_file_path(base, "log");
        let file = disk
            .open_segment(&log, OpenMode::Truncate)
            .map_err(DiskError::context("create", &log))?;
        for suffix in ["index", "timeindex"] {
            let index = dir.segment_file_path(base, suffix);
            disk.open(&index, OpenMode::Truncate)
                .map_err(DiskError::context("create", &index))?;
        }
        Ok(Segment {
            file: Some(OwnedFile(Arc::clone(file.shared_file()))),
            max_timestamp: Some((Timestamp::NONE, base)),
            ..Segment::from_dir_listing(base, 0)
        })
    }

    /// Returns the first segment of a log that has never been written. Its empty `.log` file must exist, and its index
    /// files must not.
    pub(crate) fn never_written(base: Offset) -> Segment {
        Segment {
            max_timestamp: Some((Timestamp::NONE, base)),
            has_index_files: false,
            ..Segment::from_dir_listing(base, 0)
        }
    }

    /// Creates the index files, unless they exist. Keeps any entries that have been written already.
    fn create_missing_index_files(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
        if self.has_index_files {
            return Ok(());
        }
        for suffix in ["index", "timeindex"] {
            let index = dir.segment_file_path(self.base, suffix);
            disk.open(&index, OpenMode::Write)
                .map_err(DiskError::context("create", &index))?;
        }
        self.has_index_files = true;
        Ok(())
    }

    /// Creates a segment from a directory listing, with empty indexes.
    pub(crate) fn from_dir_listing(base: Offset, size: u64) -> Segment {
        Segment {
            base,
            size,
            write_failure: None,
            offsets: SparseIndex::empty(),
            time_index: SparseIndex::empty(),
            bytes_since_index_entry: 0,
            max_timestamp: None,
            first_timestamp: None,
            first_append_time: Timestamp::NONE,
            file: None,
            first_append_position: u64::MAX,
            first_dirty_position: None,
            is_unflushed: false,
            has_aborted: false,
            has_index_files: true,
            is_missing: false,
        }
    }

    /// Returns the placeholder for a segment that is on the segment list but has no file.
    pub(crate) fn missing(base: Offset) -> Segment {
        Segment {
            is_missing: true,
            ..Segment::never_written(base)
        }
    }

    /// Appends a batch.
    pub(crate) fn append(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        bytes: &[&[u8]],
        write: BatchWrite,
        header: &BatchHeader,
        index_interval: u64,
    ) -> Result<(), DiskError> {
        self.load_max_timestamp(disk, dir)?;

        // Mark the segment dirty first, because a failed write may have written part of the data.
        self.first_dirty_position.get_or_insert(self.size);
        self.is_unflushed = true;
        self.first_append_position = self.first_append_position.min(self.size);

        if let BatchWrite::ByAppend(mode) = write {
            self.write_batches(disk, dir, bytes, self.size, mode)?;
        }

        self.update_indexes(disk, dir, header, self.size, index_interval)?;
        self.size += header.size as u64;
        Ok(())
    }

    /// Returns the time of this process's first append to the segment, recording `now` if there was none.
    pub(crate) fn init_first_append_time(&mut self, now: Timestamp) -> Timestamp {
        if self.first_append_time == Timestamp::NONE {
            self.first_append_time = now;
        }
        self.first_append_time
    }

    /// Returns the position from which data is recent enough to be in the page cache. This covers at most the last few
    /// MiB of the active segment.
    pub(crate) fn page_cache_start_position(&self, is_active: bool) -> u64 {
        let appended = if is_active {
            self.first_append_position
        } else {
            u64::MAX
        };
        appended.max(self.size.saturating_sub(ASSUMED_PAGE_CACHE_BYTES))
    }

    /// Updates the indexes for a batch at `position`. As in Kafka, adds an entry once more than the index interval has
    /// been written.
    pub(crate) fn update_indexes(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        header: &BatchHeader,
        position: u64,
        index_interval: u64,
    ) -> Result<(), DiskError> {
        self.first_timestamp.get_or_insert(header.max_timestamp);
        let (max, _) = self.max_timestamp.unwrap_or((Timestamp::NONE, self.base));
        if header.max_timestamp > max {
            self.max_timestamp = Some((header.max_timestamp, header.last_offset()));
        }
        if self.bytes_since_index_entry > index_interval {
            let relative_offset = self.relative_offset(header.last_offset());
            let position = i32::try_from(position).expect("a segment should be smaller than 2 GiB");
            let entry = OffsetEntry {
                relative_offset,
                position,
            };
            self.offsets
                .append(disk, || dir.segment_file_path(self.base, "index"), entry)?;
            self.append_time_entry(disk, dir)?;
            self.bytes_since_index_entry = 0;
        }
        self.bytes_since_index_entry += header.size as u64;
        Ok(())
    }

    fn append_time_entry(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
        let Some((timestamp, offset)) = self.max_timestamp else {
            return Ok(());
        };
        if timestamp.0 < 0 {
            return Ok(());
        }
        let entry = TimeEntry {
            timestamp,
            relative_offset: self.relative_offset(offset),
        };
        self.time_index.append(
            disk,
            || dir.segment_file_path(self.base, "timeindex"),
            entry,
        )
    }

    /// Writes the buffered batches and the buffered entries of the offset and time indexes. If `last` is true, also
    /// appends the final time index entry, which a segment needs when it is rolled or closed.
    pub(crate) fn flush_indexes(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        last: bool,
    ) -> Result<(), DiskError> {
        self.write_buffered()?;
        self.create_missing_index_files(disk, dir)?;
        if last {
            self.append_time_entry(disk, dir)?;
        }
        self.offsets
            .flush(disk, &dir.segment_file_path(self.base, "index"))?;
        self.time_index
            .flush(disk, &dir.segment_file_path(self.base, "timeindex"))
    }

    /// Converts a relative offset from an index entry to an absolute offset.
    pub(crate) fn absolute_offset(&self, relative: i32) -> Offset {
        Offset(self.base.0.saturating_add(relative.into()))
    }

    fn relative_offset(&self, offset: Offset) -> i32 {
        i32::try_from(offset.0 - self.base.0)
            .expect("a segment should roll before its relative offsets exceed 32 bits")
    }

    /// Returns whether `offset` fits in a 32-bit offset relative to the base offset.
    pub(crate) fn can_hold_offset(&self, offset: Offset) -> bool {
        fits_relative_offset(self.base, offset)
    }

    /// Reads the batch header at `position`. Returns `None` at the end of the segment.
    fn header_at(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        position: u64,
    ) -> Result<Option<BatchHeader>, ReadError> {
        if position >= self.size {
            return Ok(None);
        }
        let mut raw = [0_u8; BATCH_OVERHEAD];
        let read = self.read_at(disk, dir, &mut raw, position)?;
        Ok(Some(self.check_batch_bounds(
            position,
            BatchHeader::parse(&raw[..read])?,
        )?))
    }

    /// Checks that the batch ends within the segment, so that a corrupt length cannot cause a huge allocation.
    fn check_batch_bounds(
        &self,
        position: u64,
        header: BatchHeader,
    ) -> Result<BatchHeader, ReadError> {
        let available_bytes = self.size - position;
        if header.size as u64 <= available_bytes {
            return Ok(header);
        }
        let available_bytes = usize::try_from(available_bytes).unwrap_or(usize::MAX);
        Err(BatchError::Truncated {
            needed_bytes: header.size,
            available_bytes,
        }
        .into())
    }

    /// Returns the first batch from position `from` onward for which `predicate` is true.
    pub(crate) fn scan_for_batch(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        from: u64,
        predicate: impl FnMut(&BatchHeader) -> bool,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        self.scan_with_buffer(&mut [0; SCAN_BUFFER_BYTES], disk, dir, from, predicate)
    }

    /// Works like [`Segment::scan_for_batch`], but reads one header at a time. Use it if the batch is near.
    fn scan_headers(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        from: u64,
        predicate: impl FnMut(&BatchHeader) -> bool,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        self.scan_with_buffer(&mut [0; BATCH_OVERHEAD], disk, dir, from, predicate)
    }

    /// Returns the last batch that lies entirely within `positions`, which must start at a batch.
    pub(crate) fn last_batch_within(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        positions: std::ops::Range<u64>,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let mut last = None;
        let mut position = positions.start;

        self.scan_for_batch(disk, dir, position, |header| {
            let end = position + header.size as u64;
            if end <= positions.end {
                last = Some(LocatedBatch {
                    position,
                    header: *header,
                });
            }

            position = end;
            end >= positions.end
        })?;

        Ok(last)
    }

    /// Works like [`Segment::scan_for_batch`], but reads through `window`, which must be large enough for a batch
    /// header.
    fn scan_with_buffer(
        &mut self,
        window: &mut [u8],
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        from: u64,
        mut predicate: impl FnMut(&BatchHeader) -> bool,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let mut position = from;
        let (mut start, mut len) = (position, 0_usize);
        loop {
            if position >= self.size {
                return Ok(None);
            }
            let inside = usize::try_from(position - start).unwrap_or(usize::MAX);
            if inside.saturating_add(BATCH_OVERHEAD) > len {
                let read_len = usize::try_from(self.size - position)
                    .unwrap_or(usize::MAX)
                    .min(window.len());
                len = self.read_at(disk, dir, &mut window[..read_len], position)?;
                start = position;
            }
            let inside = usize::try_from(position - start).unwrap_or(usize::MAX);
            let header =
                self.check_batch_bounds(position, BatchHeader::parse(&window[inside..len])?)?;
            // Check the header's offset range for consistency. Consumers verify the CRC of the batches that they
            // receive, but if the last offset is corrupt and too low, reads would skip this batch and no consumer would
            // notice.
            let offsets = header.last_offset().0 - header.base_offset.0 + 1;
            if offsets < i64::from(header.record_count) {
                return Err(ReadError::Corrupt(BatchError::Record {
                    index: 0,
                    reason: "the batch contains more records than its offset range allows",
                }));
            }
            if predicate(&header) {
                return Ok(Some(LocatedBatch { position, header }));
            }
            position += header.size as u64;
        }
    }

    /// Returns the batch that contains `offset`, or the first one after it.
    pub(crate) fn locate_by_offset(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        offset: Offset,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let reaches_offset = |header: &BatchHeader| header.last_offset() >= offset;

        if let Some(from) = self.recent_position_before(offset) {
            return self.scan_headers(disk, dir, from, reaches_offset);
        }
        if let Some(found) = self.locate_large_batch(disk, dir, offset)? {
            return Ok(Some(found));
        }
        self.search_batches(disk, dir, offset, reaches_offset)
    }

    /// Checks that no batch contains `offset` because compaction has removed it, and not because a base offset is
    /// corrupt, which no CRC reveals. Such a batch overlaps a neighbor, or passes `end`, the end of the segment.
    pub(crate) fn check_gap(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        offset: Offset,
        end: Offset,
    ) -> Result<(), ReadError> {
        let before_gap = offset.plus(-1).max(self.base);
        let Some(first) = self.search_batches(disk, dir, before_gap, |_| true)? else {
            return Ok(());
        };

        let mut previous_end = self.base;
        let mut batches_after_gap = 0;
        let mut is_in_order = true;
        self.scan_for_batch(disk, dir, first.position, |header| {
            is_in_order = header.base_offset >= previous_end && header.next_offset() <= end;
            previous_end = header.next_offset();
            batches_after_gap += usize::from(header.base_offset > offset);

            !is_in_order || batches_after_gap == 2
        })?;

        if is_in_order {
            Ok(())
        } else {
            Err(ReadError::corrupt_base_offset())
        }
    }

    /// Locates a batch directly from its index entry. This is a fast path for segments with large batches, where every
    /// batch has its own entry, so no scan from the preceding entry is needed. The entry is used only if the batch that
    /// it points to contains `offset` and matches the entry.
    fn locate_large_batch(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        offset: Offset,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let Some((before, entry)) = self.offsets.cached_neighbors(offset.0 - self.base.0) else {
            return Ok(None);
        };
        let (Ok(from), Ok(position)) = (
            u64::try_from(before.position),
            u64::try_from(entry.position),
        ) else {
            return Ok(None);
        };
        if position.saturating_sub(from) < LARGE_BATCH_BYTES {
            return Ok(None);
        }
        let last = Offset(self.base.0 + i64::from(entry.relative_offset));
        match self.scan_headers(disk, dir, position, |_| true) {
            Ok(found) => Ok(found.filter(|batch| {
                batch.header.base_offset <= offset && batch.header.last_offset() == last
            })),
            Err(ReadError::Disk(error)) => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Returns the first batch for which `predicate` is true. `predicate` must be false for all batches before the one
    /// that contains `offset`.
    ///
    /// Indexes have no checksum, and trusting a corrupt one would skip records. The index is therefore used only if it
    /// points to a batch that starts at or before `offset`; otherwise the segment is scanned from its start.
    fn search_batches(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        offset: Offset,
        predicate: impl Fn(&BatchHeader) -> bool,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let indexed = self.indexed_position_for_offset(disk, dir, offset)?;

        // The index entry may be older than the tail. Starting there would read the file.
        let tail_start = self.open_file().and_then(|file| file.tail_start());
        let from = match tail_start {
            Some(start) if start.base_offset <= offset => indexed.max(start.position),
            _ => indexed,
        };

        let mut first = None;
        let found = self.scan_for_batch(disk, dir, from, |header| {
            let base_offset = *first.get_or_insert(header.base_offset);
            base_offset > offset || predicate(header)
        });
        match found {
            Err(ReadError::Disk(error)) => Err(error.into()),
            Ok(found) if from == 0 || first.is_some_and(|base_offset| base_offset <= offset) => {
                Ok(found)
            }
            Err(error) if from == 0 => Err(error),
            _ => self.scan_for_batch(disk, dir, 0, predicate),
        }
    }

    /// Returns the position of the first batch whose base offset is at least `offset`, or the segment size if there is
    /// none.
    pub(crate) fn end_position_before(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        offset: Offset,
    ) -> Result<u64, ReadError> {
        let starts_at_offset = |header: &BatchHeader| header.base_offset >= offset;

        let found = match self.recent_position_before(offset) {
            Some(from) => self.scan_headers(disk, dir, from, starts_at_offset)?,
            None => self.search_batches(disk, dir, offset, starts_at_offset)?,
        };
        Ok(found.map_or(self.size, |found| found.position))
    }

    /// Returns the position of the last indexed batch that ends at or before `offset`, or 0 if there is none.
    pub(crate) fn indexed_position_for_offset(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        offset: Offset,
    ) -> Result<u64, DiskError> {
        let base = self.base;
        let entry = self.offsets.floor(
            disk,
            || dir.segment_file_path(base, "index"),
            offset.0 - base.0,
        )?;
        Ok(entry.map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0)))
    }

    /// Returns the position of the last indexed batch at or before `position`, or 0 if there is none.
    pub(crate) fn indexed_position_before(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        position: u64,
    ) -> Result<u64, DiskError> {
        let position_of = |entry: OffsetEntry| u64::try_from(entry.position).unwrap_or(0);
        let base = self.base;
        let entry = self.offsets.floor_by(
            disk,
            || dir.segment_file_path(base, "index"),
            |entry| position_of(entry) <= position,
        )?;
        Ok(entry.map_or(0, position_of))
    }

    /// Ensures that the segment's largest timestamp is loaded, so that new batches can be compared with it.
    fn load_max_timestamp(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
        match self.max_timestamp(disk, dir) {
            Ok(_) => Ok(()),
            Err(ReadError::Disk(error)) => Err(error),
            // A corrupt batch after the last index entry must not stop appends. The scrubber reports and repairs it.
            Err(_) => {
                self.max_timestamp = Some(self.indexed_max_timestamp());
                Ok(())
            }
        }
    }

    /// Returns the last entry of the time index as a timestamp and an offset.
    fn indexed_max_timestamp(&self) -> (Timestamp, Offset) {
        let last = self.time_index.last();
        last.map_or((Timestamp::NONE, self.base), |entry| {
            (entry.timestamp, self.absolute_offset(entry.relative_offset))
        })
    }

    /// Returns the largest timestamp and the last offset of its batch. The timestamp is `NONE` for an empty segment.
    pub(crate) fn max_timestamp(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(Timestamp, Offset), ReadError> {
        if let Some(known) = self.max_timestamp {
            return Ok(known);
        }
        let mut max = self.indexed_max_timestamp();
        let from = self
            .offsets
            .last()
            .map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0));
        let mut position = from;
        while let Some(header) = self.header_at(disk, dir, position)? {
            if header.max_timestamp > max.0 {
                max = (header.max_timestamp, header.last_offset());
            }
            position += header.size as u64;
        }
        self.max_timestamp = Some(max);
        Ok(max)
    }

    /// Returns the time from which a segment's age is measured: its largest timestamp, or its modification time if the
    /// records have no timestamps.
    pub(crate) fn largest_timestamp(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<Timestamp, ReadError> {
        let (newest, _) = self.max_timestamp(disk, dir)?;
        if newest.0 >= 0 {
            return Ok(newest);
        }
        let log = dir.segment_file_path(self.base, "log");
        Ok(disk
            .modified_time(&log)
            .map_err(DiskError::context("read the modification time of", &log))?)
    }

    /// Returns the max timestamp of the first batch, or `None` for an empty segment.
    pub(crate) fn first_timestamp(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<Option<Timestamp>, ReadError> {
        if self.first_timestamp.is_none() {
            self.first_timestamp = self
                .header_at(disk, dir, 0)?
                .map(|header| header.max_timestamp);
        }
        Ok(self.first_timestamp)
    }

    /// Returns the first batch whose max timestamp is at least `time`.
    pub(crate) fn locate_by_timestamp(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        time: Timestamp,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        // Start from the last time index entry with a timestamp below `time`. All records up to that entry are older
        // than `time` and can be skipped.
        let base = self.base;
        let entry = self.time_index.floor(
            disk,
            || dir.segment_file_path(base, "timeindex"),
            time.0.saturating_sub(1),
        )?;
        let mut position = 0;
        if let Some(entry) = entry {
            let offset = Offset(self.base.0 + i64::from(entry.relative_offset));
            // Use the time index entry only if the batch that it points to has the entry's timestamp, because indexes
            // have no checksum.
            if let Some(batch) = self.locate_by_offset(disk, dir, offset)?
                && batch.header.max_timestamp == entry.timestamp
            {
                position = batch.position;
            }
        }
        self.scan_for_batch(disk, dir, position, |header| header.max_timestamp >= time)
    }

    /// Restores the indexing state as if all batches up to and including `header` had just been indexed. `header` must
    /// be the batch that the last offset index entry points to.
    pub(crate) fn resume_indexing_after(
        &mut self,
        header: &BatchHeader,
        newest: (Timestamp, Offset),
    ) {
        self.max_timestamp = Some(newest);
        self.bytes_since_index_entry = header.size as u64;
    }

    /// Recomputes how many bytes were appended after the last offset index entry. After a clean restart, appends need
    /// this count to decide when to add the next entry.
    pub(crate) fn restore_bytes_since_index(&mut self) {
        let indexed = self
            .offsets
            .last()
            .map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0));
        self.bytes_since_index_entry = self.size.saturating_sub(indexed);
    }

    /// Truncates the segment to `size` bytes, which must be a batch boundary, and removes the later index entries.
    pub(crate) fn truncate(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        size: u64,
    ) -> Result<(), DiskError> {
        let log = dir.segment_file_path(self.base, "log");
        let file = self.file(disk, dir)?;
        self.clear_tail()?;

        // If the sync after this truncation fails, the file may only look empty. The index files make the next startup
        // check its length on the device.
        self.create_missing_index_files(disk, dir)?;
        file.set_len(size)
            .map_err(DiskError::context("cut", &log))?;
        self.first_dirty_position = self.first_dirty_position.filter(|from| *from < size);
        self.is_unflushed = true;
        self.size = size;
        self.first_append_position = if self.first_append_position < size {
            self.first_append_position
        } else {
            u64::MAX
        };
        let beyond = |entry: OffsetEntry| u64::try_from(entry.position).unwrap_or(0) >= size;
        self.offsets
            .truncate(disk, &dir.segment_file_path(self.base, "index"), beyond)?;
        let last = self
            .offsets
            .last()
            .map_or(-1, |entry| entry.relative_offset);
        self.time_index.truncate(
            disk,
            &dir.segment_file_path(self.base, "timeindex"),
            |entry| entry.relative_offset > last,
        )?;
        self.max_timestamp = None;
        self.first_timestamp = None;
        self.restore_bytes_since_index();
        Ok(())
    }
}
