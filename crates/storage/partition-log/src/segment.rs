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
use crate::txn_index_checksum::TxnIndexChecksum;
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

/// The value of `Segment::first_append_position` if nothing has been appended since the segment was opened.
const NO_APPEND: u64 = u64::MAX;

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

impl LocatedBatch {
    /// Returns the position of the next batch.
    pub(crate) fn end_position(&self) -> u64 {
        self.position + self.header.size as u64
    }
}

/// The largest timestamp of some batches, and the last offset of the batch that contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MaxTimestamp {
    pub(crate) timestamp: Timestamp,
    pub(crate) offset: Offset,
}

impl MaxTimestamp {
    /// Returns the value for a segment with base offset `base` in which no batch has a timestamp.
    pub(crate) fn none(base: Offset) -> Self {
        Self {
            timestamp: Timestamp::NONE,
            offset: base,
        }
    }

    pub(crate) fn of_batch(header: &BatchHeader) -> Self {
        Self {
            timestamp: header.max_timestamp,
            offset: header.last_offset(),
        }
    }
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
    /// A segment is smaller than 2 GiB, so 32 bits suffice.
    bytes_since_index_entry: u32,
    /// For a segment that was loaded from disk, this is `None` until it has been computed.
    max_timestamp: Option<MaxTimestamp>,
    /// Max timestamp of the first batch, from which the segment's age is measured.
    first_timestamp: Option<Timestamp>,
    /// The time at which this process first appended to the segment, or `NONE` if it has not. Used to compute the
    /// segment's age if the first batch has no timestamp.
    first_append_time: Timestamp,
    file: Option<OwnedFile>,
    /// Position of the first batch appended since the segment was opened, or [`NO_APPEND`].
    first_append_position: u64,
    /// Position of the first written byte that has not yet been included in a `PendingLogSync`.
    first_dirty_position: Option<u64>,
    /// Whether bytes were written since the last flush.
    pub(crate) is_unflushed: bool,
    /// What the `.txnindex` file must contain.
    pub(crate) txn_index: TxnIndexChecksum,
    /// Whether the `.index` and `.timeindex` files have been created.
    has_index_files: bool,
    /// Whether this is an empty placeholder for a closed segment whose file has vanished.
    pub(crate) is_missing: bool,
}

/// Returns whether `offset` can be stored as a 32-bit offset relative to the segment base offset `base`.
pub(crate) fn fits_relative_offset(base: Offset, offset: Offset) -> bool {
    match offset.0.checked_sub(base.0) {
        Some(relative) => (0..=i64::from(i32::MAX)).contains(&relative),
        None => false,
    }
}

/// Checks that the batches around an offset gap are in order, as a scan passes them.
struct GapOrderCheck {
    /// An offset in the gap.
    offset: Offset,
    /// The end offset of the segment.
    end: Offset,
    previous_end: Offset,
    batches_after_gap: usize,
    is_in_order: bool,
}

impl GapOrderCheck {
    fn observe(&mut self, header: &BatchHeader) {
        self.is_in_order =
            header.base_offset >= self.previous_end && header.next_offset() <= self.end;
        self.previous_end = header.next_offset();
        if header.base_offset > self.offset {
            self.batches_after_gap += 1;
        }
    }

    /// Returns whether the scan can stop. That takes two batches past the gap, because a base offset that is too high
    /// shows only as an overlap with the batch after it.
    fn is_decided(&self) -> bool {
        !self.is_in_order || self.batches_after_gap == 2
    }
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
            max_timestamp: Some(MaxTimestamp::none(base)),
            ..Segment::from_dir_listing(base, 0)
        })
    }

    /// Returns the first segment of a log that has never been written. Its empty `.log` file must exist, and its index
    /// files must not.
    pub(crate) fn never_written(base: Offset) -> Segment {
        Segment {
            max_timestamp: Some(MaxTimestamp::none(base)),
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
            first_append_position: NO_APPEND,
            first_dirty_position: None,
            is_unflushed: false,
            txn_index: TxnIndexChecksum::default(),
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

    /// Returns whether a `.txnindex` file must exist. Most logs have no transactions, so their fetches skip the lookup.
    pub(crate) fn has_aborted(&self) -> bool {
        self.txn_index.bytes > 0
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
        // The maximum is loaded lazily, and `update_indexes` would take an unloaded one for no timestamp.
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
        if !is_active {
            return NO_APPEND;
        }

        let recent_start = self.size.saturating_sub(ASSUMED_PAGE_CACHE_BYTES);
        self.first_append_position.max(recent_start)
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

        let max_so_far = self
            .max_timestamp
            .map_or(Timestamp::NONE, |max| max.timestamp);
        if header.max_timestamp > max_so_far {
            self.max_timestamp = Some(MaxTimestamp::of_batch(header));
        }

        if u64::from(self.bytes_since_index_entry) > index_interval {
            let entry = OffsetEntry {
                relative_offset: self.relative_offset(header.last_offset()),
                position: i32::try_from(position).expect("a segment should be smaller than 2 GiB"),
            };
            self.offsets
                .append(disk, || dir.segment_file_path(self.base, "index"), entry)?;
            self.append_time_entry(disk, dir)?;
            self.bytes_since_index_entry = 0;
        }

        self.set_bytes_since_index_entry(
            u64::from(self.bytes_since_index_entry) + header.size as u64,
        );
        Ok(())
    }

    /// Appends the largest timestamp so far to the time index, if any record has a timestamp.
    fn append_time_entry(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
        let Some(MaxTimestamp { timestamp, offset }) = self.max_timestamp else {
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

    /// Writes the buffered batches and the buffered entries of the offset and time indexes.
    pub(crate) fn flush_indexes(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
        self.write_buffered()?;
        self.create_missing_index_files(disk, dir)?;
        self.write_index_entries(disk, dir)
    }

    /// Works like [`Segment::flush_indexes`], but also appends the final time index entry, which a segment needs when
    /// it is rolled or closed.
    pub(crate) fn finish_indexes(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
        self.write_buffered()?;
        self.create_missing_index_files(disk, dir)?;
        self.append_time_entry(disk, dir)?;
        self.write_index_entries(disk, dir)
    }

    fn write_index_entries(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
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

        let mut bytes = [0_u8; BATCH_OVERHEAD];
        let read_len = self.read_at(disk, dir, &mut bytes, position)?;

        let header = BatchHeader::parse(&bytes[..read_len])?;
        self.check_batch_bounds(position, &header)?;
        Ok(Some(header))
    }

    /// Checks that the batch ends within the segment, so that a corrupt length cannot cause a huge allocation.
    fn check_batch_bounds(&self, position: u64, header: &BatchHeader) -> Result<(), BatchError> {
        let available_bytes = self.size - position;
        if header.size as u64 <= available_bytes {
            return Ok(());
        }

        Err(BatchError::Truncated {
            needed_bytes: header.size,
            available_bytes: usize::try_from(available_bytes).unwrap_or(usize::MAX),
        })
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
        let mut window_start = from;
        let mut window_len = 0;

        while position < self.size {
            let mut header_start = usize::try_from(position - window_start).unwrap_or(usize::MAX);

            let is_header_in_window = header_start.saturating_add(BATCH_OVERHEAD) <= window_len;
            if !is_header_in_window {
                let remaining_bytes = usize::try_from(self.size - position).unwrap_or(usize::MAX);
                let read_len = remaining_bytes.min(window.len());
                window_len = self.read_at(disk, dir, &mut window[..read_len], position)?;
                window_start = position;
                header_start = 0;
            }

            let header = BatchHeader::parse(&window[header_start..window_len])?;
            self.check_batch_bounds(position, &header)?;
            check_offset_range(&header)?;

            if predicate(&header) {
                return Ok(Some(LocatedBatch { position, header }));
            }
            position += header.size as u64;
        }

        Ok(None)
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
        if let Some(batch) = self.locate_large_batch(disk, dir, offset)? {
            return Ok(Some(batch));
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
        // Start at the batch that the index has before the gap.
        let before_gap = offset.plus(-1).max(self.base);
        let Some(first) = self.search_batches(disk, dir, before_gap, |_| true)? else {
            return Ok(());
        };

        let mut order = GapOrderCheck {
            offset,
            end,
            previous_end: self.base,
            batches_after_gap: 0,
            is_in_order: true,
        };
        self.scan_for_batch(disk, dir, first.position, |header| {
            order.observe(header);
            order.is_decided()
        })?;

        if order.is_in_order {
            Ok(())
        } else {
            Err(ReadError::misplaced_batch())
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
        let Some(entry) = self.large_batch_entry(offset) else {
            return Ok(None);
        };
        let position = entry.file_position();

        let indexed_offset = Offset(self.base.0 + i64::from(entry.relative_offset));
        let batch = match self.scan_headers(disk, dir, position, |_| true) {
            Ok(Some(batch)) => batch,
            Err(ReadError::Disk(error)) => return Err(error.into()),
            // The index entry may be corrupt. The caller falls back to a scan, which reports real corruption.
            Ok(None) | Err(_) => return Ok(None),
        };

        if batch.header.base_offset <= offset && batch.header.last_offset() == indexed_offset {
            Ok(Some(batch))
        } else {
            Ok(None)
        }
    }

    /// Returns the cached index entry for `offset`, if it is so far from the previous entry that its batch is large.
    /// The position of the returned entry is not negative.
    fn large_batch_entry(&self, offset: Offset) -> Option<OffsetEntry> {
        let (previous, entry) = self.offsets.cached_neighbors(offset.0 - self.base.0)?;
        let previous_position = u64::try_from(previous.position).ok()?;
        let position = u64::try_from(entry.position).ok()?;

        let is_large = position.saturating_sub(previous_position) >= LARGE_BATCH_BYTES;
        is_large.then_some(entry)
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
        let from = self.search_start_position(disk, dir, offset)?;

        // The scan stops at its first batch if that one starts too late.
        let mut first_base_offset = None;
        let scanned = self.scan_for_batch(disk, dir, from, |header| {
            let scan_start = *first_base_offset.get_or_insert(header.base_offset);
            scan_start > offset || predicate(header)
        });

        let is_index_confirmed = match scanned {
            Ok(_) => first_base_offset.is_some_and(|scan_start| scan_start <= offset),
            Err(ReadError::Disk(error)) => return Err(error.into()),
            // A corrupt index entry can point into the middle of a batch.
            Err(_) => false,
        };
        if is_index_confirmed || from == 0 {
            return scanned;
        }

        self.scan_for_batch(disk, dir, 0, predicate)
    }

    /// Returns the position from which to scan for `offset`, according to the offset index and the tail.
    fn search_start_position(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        offset: Offset,
    ) -> Result<u64, ReadError> {
        let indexed = self.indexed_position_for_offset(disk, dir, offset)?;

        // The index entry may be older than the tail. Starting there would read the file.
        let tail_start = self.open_file().and_then(|file| file.tail_start());
        match tail_start {
            Some(start) if start.base_offset <= offset => Ok(indexed.max(start.position)),
            _ => Ok(indexed),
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

        let batch = match self.recent_position_before(offset) {
            Some(from) => self.scan_headers(disk, dir, from, starts_at_offset)?,
            None => self.search_batches(disk, dir, offset, starts_at_offset)?,
        };
        Ok(batch.map_or(self.size, |batch| batch.position))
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
        Ok(entry.map_or(0, OffsetEntry::file_position))
    }

    /// Returns the position of the last indexed batch at or before `position`, or 0 if there is none.
    pub(crate) fn indexed_position_before(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        position: u64,
    ) -> Result<u64, DiskError> {
        let base = self.base;
        let entry = self.offsets.floor_by(
            disk,
            || dir.segment_file_path(base, "index"),
            |entry| entry.file_position() <= position,
        )?;
        Ok(entry.map_or(0, OffsetEntry::file_position))
    }

    /// Returns the position of the last indexed batch, or 0 if there is none.
    pub(crate) fn last_indexed_position(&self) -> u64 {
        self.offsets.last().map_or(0, OffsetEntry::file_position)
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
    fn indexed_max_timestamp(&self) -> MaxTimestamp {
        match self.time_index.last() {
            Some(entry) => MaxTimestamp {
                timestamp: entry.timestamp,
                offset: self.absolute_offset(entry.relative_offset),
            },
            None => MaxTimestamp::none(self.base),
        }
    }

    /// Returns the largest timestamp and the last offset of its batch. The timestamp is `NONE` for an empty segment.
    pub(crate) fn max_timestamp(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<MaxTimestamp, ReadError> {
        if let Some(cached) = self.max_timestamp {
            return Ok(cached);
        }

        // The time index covers only the batches up to the last offset index entry.
        let mut max = self.indexed_max_timestamp();
        let mut position = self.last_indexed_position();
        while let Some(header) = self.header_at(disk, dir, position)? {
            if header.max_timestamp > max.timestamp {
                max = MaxTimestamp::of_batch(&header);
            }
            position += header.size as u64;
        }

        self.max_timestamp = Some(max);
        Ok(max)
    }

    /// Returns the time from which a segment's age is measured: its largest timestamp, or its modification time if the
    /// records have no timestamps. That time comes from a clock that may have been `clock_lag_ms` behind.
    pub(crate) fn largest_timestamp(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        clock_lag_ms: u64,
    ) -> Result<Timestamp, ReadError> {
        let newest = self.max_timestamp(disk, dir)?.timestamp;
        if newest.0 >= 0 {
            return Ok(newest);
        }

        let log = dir.segment_file_path(self.base, "log");
        let modified_time = disk
            .modified_time(&log)
            .map_err(DiskError::context("read the modification time of", &log))?;
        Ok(Timestamp(
            modified_time.0.saturating_add_unsigned(clock_lag_ms),
        ))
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
        max_timestamp: MaxTimestamp,
    ) {
        self.max_timestamp = Some(max_timestamp);
        self.set_bytes_since_index_entry(header.size as u64);
    }

    /// Recomputes how many bytes were appended after the last offset index entry. After a clean restart, appends need
    /// this count to decide when to add the next entry.
    pub(crate) fn restore_bytes_since_index(&mut self) {
        self.set_bytes_since_index_entry(self.size.saturating_sub(self.last_indexed_position()));
    }

    fn set_bytes_since_index_entry(&mut self, bytes: u64) {
        self.bytes_since_index_entry = u32::try_from(bytes).unwrap_or(u32::MAX);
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

        if let Some(open_file) = self.open_file() {
            open_file.invalidate_readers();
        }
        disk.detach_sent_pages(&log, size)
            .and_then(|()| file.set_len(size))
            .map_err(DiskError::context("cut", &log))?;

        self.size = size;
        self.is_unflushed = true;
        if self.first_dirty_position.is_some_and(|dirty| dirty >= size) {
            self.first_dirty_position = None;
        }
        if self.first_append_position >= size {
            self.first_append_position = NO_APPEND;
        }

        self.truncate_indexes(disk, dir)?;
        // These may come from removed batches. They are computed again on first use.
        self.max_timestamp = None;
        self.first_timestamp = None;
        self.restore_bytes_since_index();
        Ok(())
    }

    /// Removes the index entries of the batches that are no longer in the segment.
    fn truncate_indexes(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<(), DiskError> {
        let size = self.size;
        let offset_index = dir.segment_file_path(self.base, "index");
        self.offsets
            .truncate(disk, &offset_index, |entry| entry.file_position() >= size)?;

        let last_indexed = self
            .offsets
            .last()
            .map_or(-1, |entry| entry.relative_offset);
        let time_index = dir.segment_file_path(self.base, "timeindex");
        self.time_index.truncate(disk, &time_index, |entry| {
            entry.relative_offset > last_indexed
        })
    }
}

/// Checks the header's offset range for consistency. Consumers verify the CRC of the batches that they receive, but if
/// the last offset is corrupt and too low, reads would skip this batch and no consumer would notice.
fn check_offset_range(header: &BatchHeader) -> Result<(), BatchError> {
    let offset_count = header.last_offset().0 - header.base_offset.0 + 1;
    if offset_count < i64::from(header.record_count) {
        return Err(BatchError::Record {
            index: 0,
            reason: "the batch contains more records than its offset range allows",
        });
    }
    Ok(())
}
