//! Reads by offset and lookups by timestamp. Reads are zero-copy: the caller gets a file range.

use super::Log;
use crate::commit::sync_files;
use crate::disk::{ExpectedEpochs, OffsetCheck, OpenMode, SegmentReader, has_wrong_epoch};
use crate::error::{DiskError, ReadError};
use crate::segment::{LocatedBatch, Segment};
use record::{BatchHeader, BatchView, CompressionScratch, TimestampType};
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use types::{LeaderEpoch, Offset, Timestamp};

/// Temporary name of the topic ID file until it is synced.
const TOPIC_ID_TEMP_FILE: &str = "partition.metadata.tmp";

/// The largest slice whose base offsets [`Log::read`] checks itself. The headers of a larger one may not be in the page
/// cache, and waiting for them would block an event loop and the partition.
const MAX_CHECKED_SLICE_BYTES: usize = 8 << 10;

/// A byte range of one segment that contains record batches. As in Kafka, the size limit may cut off the last batch in
/// the range, but the first batch is always complete.
#[derive(Clone, Debug)]
pub struct SegmentSlice {
    /// The segment file, which stays open until it is removed from disk.
    pub file: SegmentReader,
    /// The base offset of the segment.
    pub segment_base: Offset,
    /// Position of the first batch.
    pub position: u64,
    /// Length in bytes. 0 if there are no records below the upper bound.
    pub len: usize,
    /// The file position at which data recently written by this process starts. Data from this position onward is
    /// assumed to be in the page cache, so no system call is needed to check that.
    pub page_cache_start_position: u64,
    /// The approximate number of records, for statistics. It assumes that every offset is a record, and that the
    /// readable records of the segment have the same size.
    pub estimated_records: u64,
    /// The upper bound of the read, if the range has all batches below it.
    pub reached_offset: Option<Offset>,
    /// Whether the range was found in memory, so that the file may not have it yet.
    pub is_in_tail: bool,
}

/// The result of a timestamp lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampLookupResult {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Offset,
    /// The leader epoch in which the record was appended.
    pub epoch: LeaderEpoch,
}

impl Log {
    /// Returns the batches from the one containing `from` up to `upper` (exclusive), limited to `bytes_max` bytes. With
    /// `at_least_one`, the first batch is returned even if it exceeds the limit (KIP-74).
    ///
    /// The slice ends before a batch with a wrong base offset or leader epoch, or reading its file fails. In that case,
    /// the next call returns the shorter slice.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::OutOfRange`] if `from` is outside the log. Also fails on a disk error or corrupt data.
    pub fn read(
        &mut self,
        from: Offset,
        upper: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<SegmentSlice, ReadError> {
        if from < self.log_start || from > self.log_end {
            return Err(ReadError::OutOfRange {
                offset: from,
                start: self.log_start,
                end: self.log_end,
            });
        }

        let upper = upper.min(self.log_end);
        if let Some(slice) = self.slice_of_tail(from, upper, bytes_max) {
            return Ok(slice);
        }

        let mut segment_index = self.segment_index_for(from);
        loop {
            if let Some(first) = self.first_batch_in_segment(segment_index, from, upper)? {
                let mut slice =
                    self.slice_from_batch(segment_index, &first, upper, bytes_max, at_least_one)?;

                if slice.len > 0 && !self.was_just_appended(&slice, &first) {
                    self.check_base_offsets(segment_index, from, &first, &mut slice)?;
                }
                return Ok(slice);
            }

            match self.next_segment_base(segment_index) {
                // `from` may be in an offset gap that compaction left at the end of this segment.
                Some(next_base) if next_base < upper => segment_index += 1,
                _ => return self.empty_slice(segment_index),
            }
        }
    }

    /// Returns the batches from `from` to `upper`, if batches in memory start and end at exactly these offsets, and
    /// `bytes_max` allows all of them. This is what a reader that keeps up asks for.
    fn slice_of_tail(&self, from: Offset, upper: Offset, bytes_max: usize) -> Option<SegmentSlice> {
        let active = self.segments.last()?;
        if from < active.base || from >= upper {
            return None;
        }

        let end = (upper < self.log_end).then_some(upper);
        let (file, positions) = active.tail_reader(from, end)?;
        let len = usize::try_from(positions.end - positions.start).ok()?;

        (len <= bytes_max).then(|| SegmentSlice {
            file,
            segment_base: active.base,
            position: positions.start,
            len,
            page_cache_start_position: active.page_cache_start_position(true),
            estimated_records: (upper.0 - from.0).unsigned_abs(),
            reached_offset: Some(upper),
            is_in_tail: true,
        })
    }

    /// Returns the first batch of a segment that reaches `from` and starts below `upper`. Fails if the segment is
    /// missing, or if corruption is the reason why no batch contains `from`.
    fn first_batch_in_segment(
        &mut self,
        segment_index: usize,
        from: Offset,
        upper: Offset,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let next_base = self.next_segment_base(segment_index);
        let segment = &mut self.segments[segment_index];

        if segment.is_missing
            && let Some(end) = next_base
        {
            let base = segment.base;
            return Err(ReadError::MissingSegment { base, end });
        }
        if from >= upper {
            return Ok(None);
        }

        let disk = self.disk.as_ref();
        let batch = segment.locate_by_offset(disk, &self.partition_dir, from)?;

        // Compaction or a corrupt base offset can cause a gap. Skipping the latter would hide records.
        let is_in_gap = batch
            .as_ref()
            .is_none_or(|batch| batch.header.base_offset > from);
        if is_in_gap {
            let segment_end = next_base.unwrap_or(self.log_end);
            segment.check_gap(disk, &self.partition_dir, from, segment_end)?;
        }

        Ok(batch.filter(|batch| batch.header.base_offset < upper))
    }

    /// Returns the part of a segment from the batch `first` up to offset `upper`, with the limits of [`Log::read`].
    fn slice_from_batch(
        &mut self,
        segment_index: usize,
        first: &LocatedBatch,
        upper: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<SegmentSlice, ReadError> {
        let disk = self.disk.as_ref();
        let is_active = segment_index + 1 == self.segments.len();
        let segment_end = self.segment_end(segment_index);
        let segment = &mut self.segments[segment_index];

        let end_position = if upper >= segment_end {
            segment.size
        } else {
            segment.end_position_before(disk, &self.partition_dir, upper)?
        };
        let available_bytes = usize::try_from(end_position - first.position).unwrap_or(usize::MAX);

        let len = if first.header.size <= bytes_max {
            available_bytes.min(bytes_max)
        } else if at_least_one {
            first.header.size
        } else {
            // Return nothing, as Kafka does. A partial first batch would be useless to the client, which simply
            // fetches again.
            0
        };

        let available_offsets = segment_end.min(upper).0 - first.header.base_offset.0;
        let estimated_records =
            available_offsets as f64 * len as f64 / available_bytes.max(1) as f64;

        Ok(SegmentSlice {
            file: segment.reader(disk, &self.partition_dir)?,
            segment_base: segment.base,
            position: first.position,
            len,
            page_cache_start_position: segment.page_cache_start_position(is_active),
            estimated_records: estimated_records as u64,
            reached_offset: (len == available_bytes && upper <= segment_end).then_some(upper),
            is_in_tail: false,
        })
    }

    /// Returns whether this process has appended a slice so recently that its bytes have not come back from the disk.
    fn was_just_appended(&self, slice: &SegmentSlice, first: &LocatedBatch) -> bool {
        if slice.position < slice.page_cache_start_position {
            return false;
        }

        // The last few MiB of a quiet log can be days old. The lookup has already examined a single batch.
        let was_flushed = self.recovery_point > slice.segment_base
            && slice.position < u64::from(self.flushed_segment_bytes);
        !was_flushed || (slice.len == first.header.size && !self.has_wrong_epoch(&first.header))
    }

    fn has_wrong_epoch(&self, header: &BatchHeader) -> bool {
        has_wrong_epoch(header, self.epochs.epoch_for_offset(header.base_offset))
    }

    fn expected_epochs(&self, offsets: Range<Offset>) -> ExpectedEpochs {
        let entries = self.epochs.entries().iter();
        let later =
            entries.filter(|entry| offsets.start < entry.start && entry.start < offsets.end);

        ExpectedEpochs {
            first: self.epochs.epoch_for_offset(offsets.start),
            later: later.map(|entry| (entry.start, entry.epoch)).collect(),
        }
    }

    /// Keeps the batches with a wrong base offset or leader epoch from the reader of `slice`, which was looked up by
    /// offset `from` and starts with `first`.
    fn check_base_offsets(
        &mut self,
        segment_index: usize,
        from: Offset,
        first: &LocatedBatch,
        slice: &mut SegmentSlice,
    ) -> Result<(), ReadError> {
        let offsets = slice.segment_base..self.segment_end(segment_index);
        let epochs = self.expected_epochs(first.header.base_offset..offsets.end);
        let segment = &mut self.segments[segment_index];
        let dir = &self.partition_dir;

        // If the first base offset is too low, an earlier batch contains it too.
        let base = first.header.base_offset;
        if offsets.start <= base && base < from {
            let owner = segment.locate_by_offset(self.disk.as_ref(), dir, base)?;
            if owner.is_some_and(|owner| owner.position != first.position) {
                return Err(ReadError::misplaced_batch());
            }
        }

        let end = slice.position + slice.len as u64;
        let mut check = OffsetCheck::new(
            &first.header,
            slice.position..end,
            segment.size,
            offsets,
            epochs,
        );

        let is_damaged = check.misplaced().is_some() || slice.file.has_misplaced_batch();
        if slice.len > MAX_CHECKED_SLICE_BYTES && !is_damaged {
            slice.file.defer(check);
            return Ok(());
        }

        let checked = check.advance(end, |buf, at| slice.file.read_unchecked(buf, at));
        checked.map_err(DiskError::lazy_context("read", || {
            dir.segment_file_path(slice.segment_base, "log")
        }))?;

        match check.misplaced() {
            None => {}
            Some(position) if position == slice.position => {
                return Err(ReadError::misplaced_batch());
            }
            Some(position) => {
                slice.len = usize::try_from(position - slice.position)
                    .expect("the batch should be in the slice");
                slice.reached_offset = None;
            }
        }
        Ok(())
    }

    fn empty_slice(&mut self, segment_index: usize) -> Result<SegmentSlice, ReadError> {
        let segment = &mut self.segments[segment_index];

        Ok(SegmentSlice {
            file: segment.reader(self.disk.as_ref(), &self.partition_dir)?,
            segment_base: segment.base,
            position: 0,
            len: 0,
            page_cache_start_position: 0,
            estimated_records: 0,
            reached_offset: None,
            is_in_tail: false,
        })
    }

    /// Returns the last complete batch in the first `len` bytes of `slice`, with the number of bytes that precede it
    /// in the slice. Reads only a few batch headers.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    ///
    /// # Panics
    ///
    /// Panics if the slice's segment has been removed since [`Log::read`] returned the slice.
    pub fn last_whole_batch(
        &mut self,
        slice: &SegmentSlice,
        len: usize,
    ) -> Result<Option<(usize, BatchHeader)>, ReadError> {
        let disk = self.disk.as_ref();
        let dir = &self.partition_dir;

        let index = self
            .segments
            .binary_search_by_key(&slice.segment_base, |segment| segment.base);
        let segment = &mut self.segments[index.expect("the slice's segment should exist")];

        // A second iteration is needed if the last index entry is that of a partial batch.
        let mut limit = slice.position + len as u64;
        while limit > slice.position {
            let start = segment.indexed_position_before(disk, dir, limit - 1)?;
            let start = start.max(slice.position);

            if let Some(last) = segment.last_batch_within(disk, dir, start..limit)? {
                let preceding_bytes = usize::try_from(last.position - slice.position)
                    .expect("the batch is in the slice");
                return Ok(Some((preceding_bytes, last.header)));
            }

            limit = start;
        }

        Ok(None)
    }

    /// Returns the first record with a timestamp at or after `time`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data, or if the record may be in a missing segment.
    pub fn offset_for_timestamp(
        &mut self,
        time: Timestamp,
    ) -> Result<Option<TimestampLookupResult>, ReadError> {
        for segment_index in self.segment_index_for(self.log_start)..self.segments.len() {
            // The caller searches tiered storage first.
            let Segment {
                base, is_missing, ..
            } = self.segments[segment_index];
            let end = self.segment_end(segment_index);
            if is_missing && end > self.remote_end_offset {
                return Err(ReadError::MissingSegment { base, end });
            }

            let mut candidate = self.first_batch_for_timestamp(segment_index, time)?;

            while let Some(batch) = candidate {
                if let Some(record) = self.find_record_by_timestamp(segment_index, &batch, time)? {
                    return Ok(Some(record));
                }

                candidate = self.segments[segment_index].scan_for_batch(
                    self.disk.as_ref(),
                    &self.partition_dir,
                    batch.end_position(),
                    |header| header.max_timestamp >= time,
                )?;
            }
        }

        Ok(None)
    }

    /// Returns the first batch of a segment whose max timestamp is at least `time`, and that has not been deleted.
    fn first_batch_for_timestamp(
        &mut self,
        segment_index: usize,
        time: Timestamp,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let disk = self.disk.as_ref();
        let dir = &self.partition_dir;
        let segment = &mut self.segments[segment_index];

        if segment.max_timestamp(disk, dir)?.timestamp < time {
            return Ok(None);
        }

        let Some(batch) = segment.locate_by_timestamp(disk, dir, time)? else {
            return Ok(None);
        };
        if batch.header.last_offset() >= self.log_start {
            return Ok(Some(batch));
        }

        // Skip directly past deleted batches instead of reading each one.
        let first_retained = segment.locate_by_offset(disk, dir, self.log_start)?;
        let from = first_retained.map_or(segment.size, |batch| batch.position);
        segment.scan_for_batch(disk, dir, from, |header| header.max_timestamp >= time)
    }

    /// Returns the first record of a batch that has a timestamp at or after `time` and is not below the log start
    /// offset.
    pub(super) fn find_record_by_timestamp(
        &mut self,
        segment_index: usize,
        batch: &LocatedBatch,
        time: Timestamp,
    ) -> Result<Option<TimestampLookupResult>, ReadError> {
        if self.has_wrong_epoch(&batch.header) {
            return Err(ReadError::misplaced_batch());
        }

        let epoch = batch.header.leader_epoch;
        let log_start = self.log_start;

        let has_one_timestamp = batch.header.timestamp_type() == TimestampType::LogAppendTime;
        // With log append time, every record has the timestamp of its batch.
        if has_one_timestamp && batch.header.base_offset >= log_start {
            return Ok(Some(TimestampLookupResult {
                timestamp: batch.header.max_timestamp,
                offset: batch.header.base_offset,
                epoch,
            }));
        }

        let mut first_match = None;
        self.for_each_timestamp(segment_index, batch, |timestamp, offset| {
            if timestamp >= time && offset >= log_start {
                first_match = Some(TimestampLookupResult {
                    timestamp,
                    offset,
                    epoch,
                });
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;

        Ok(first_match)
    }

    /// Calls `visit` with the timestamp and offset of each record in a batch, until `visit` returns
    /// `ControlFlow::Break`.
    pub(super) fn for_each_timestamp(
        &mut self,
        segment_index: usize,
        batch: &LocatedBatch,
        visit: impl FnMut(Timestamp, Offset) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let log = self.segment_path(segment_index, "log");
        let file = self.segments[segment_index].file(self.disk.as_ref(), &self.partition_dir)?;

        let mut bytes = vec![0; batch.header.size];
        let read = file
            .read_at(&mut bytes, batch.position)
            .map_err(DiskError::context("read", &log))?;
        let (view, _) = BatchView::parse(&bytes[..read])?;

        // As in Kafka, `max.decompressed.message.bytes` limits the size of a single record. The whole batch may be
        // larger, because it is never held in memory fully decompressed.
        view.for_each_timestamp(
            &mut CompressionScratch::default(),
            self.config.max_decompressed_bytes,
            visit,
        )?;
        Ok(())
    }

    /// Reads the bytes of a slice. Returns fewer if the file has been truncated. The caller must check their base
    /// offsets.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn read_slice(&self, slice: &SegmentSlice) -> Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; slice.len];
        let read = slice.file.read_unchecked(&mut bytes, slice.position);
        let read_len = read.map_err(DiskError::lazy_context("read a segment of", || {
            self.partition_dir.path()
        }))?;

        bytes.truncate(read_len);
        Ok(bytes)
    }

    /// Reads the topic ID from `partition.metadata`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or if the file is malformed.
    pub fn read_topic_id(&self) -> Result<Option<types::Uuid>, crate::LogError> {
        crate::topic_id::topic_id(self.disk.as_ref(), &self.partition_dir.path())
    }

    /// Writes `partition.metadata` atomically, because a torn file would prevent the log from opening. Its directory
    /// entry is synced with the log's first records.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn write_topic_id(&mut self, id: types::Uuid) -> Result<(), DiskError> {
        let temp_path = self.write_topic_id_temp_file(id)?;
        sync_files(
            self.disk.as_ref(),
            &self.partition_dir.path(),
            std::slice::from_ref(&temp_path),
        )?;
        self.name_topic_id()
    }

    /// Writes the topic ID to a temporary file and returns the path to sync. This is the first step of
    /// [`Log::write_topic_id`], split out so that the files of many logs can be synced together.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn write_topic_id_temp_file(&mut self, id: types::Uuid) -> Result<PathBuf, DiskError> {
        let temp_path = self.partition_dir.join(TOPIC_ID_TEMP_FILE);
        let text = crate::topic_id::partition_metadata_text(id);

        let file = self
            .disk
            .open(&temp_path, OpenMode::Truncate)
            .map_err(DiskError::context("create", &temp_path))?;
        file.write_all_at(&[text.as_bytes()], 0)
            .map_err(DiskError::context("write", &temp_path))?;
        Ok(temp_path)
    }

    /// Renames the synced temporary file to `partition.metadata`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn name_topic_id(&mut self) -> Result<(), DiskError> {
        let temp_path = self.partition_dir.join(TOPIC_ID_TEMP_FILE);
        let path = self
            .partition_dir
            .join(crate::topic_id::PARTITION_METADATA_FILE);

        self.disk
            .rename(&temp_path, &path)
            .map_err(DiskError::context("rename", &temp_path))?;
        self.dir_entries_dirty = true;
        Ok(())
    }
}
