//! Reads by offset and lookups by timestamp. Reads are zero-copy: the caller gets a file range.

use super::Log;
use crate::commit::sync_files;
use crate::disk::{OpenMode, SegmentReader};
use crate::error::{DiskError, ReadError};
use crate::segment::LocatedBatch;
use record::{BatchHeader, BatchView, CompressionScratch, TimestampType};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

/// Temporary name of the topic ID file until it is synced.
const TOPIC_ID_TEMP_FILE: &str = "partition.metadata.tmp";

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
        let disk = Arc::clone(&self.disk);
        let upper = upper.min(self.log_end);
        let mut at = self
            .segments
            .partition_point(|segment| segment.base <= from)
            .saturating_sub(1);
        loop {
            let next_base = self.segments.get(at + 1).map(|next| next.base);
            let segment = &mut self.segments[at];
            if let Some(end) = next_base.filter(|_| segment.is_missing) {
                let base = segment.base;
                return Err(ReadError::MissingSegment { base, end });
            }

            let found = if from < upper {
                segment.locate_by_offset(disk.as_ref(), &self.partition_dir, from)?
            } else {
                None
            };

            let is_in_gap = from < upper
                && found
                    .as_ref()
                    .is_none_or(|found| found.header.base_offset > from);
            if is_in_gap {
                let segment_end = next_base.unwrap_or(self.log_end);
                segment.check_gap(disk.as_ref(), &self.partition_dir, from, segment_end)?;
            }

            let Some(first) = found.filter(|found| found.header.base_offset < upper) else {
                // Continue with the next segment, because `from` may be in an offset gap that compaction left at the
                // end of this one.
                if next_base.is_some_and(|base| base < upper) {
                    at += 1;
                    continue;
                }
                let file = self.segments[at].reader(disk.as_ref(), &self.partition_dir)?;
                return Ok(SegmentSlice {
                    file,
                    segment_base: self.segments[at].base,
                    position: 0,
                    len: 0,
                    page_cache_start_position: 0,
                    estimated_records: 0,
                });
            };
            let end = if next_base.map_or(upper >= self.log_end, |base| upper >= base) {
                segment.size
            } else {
                segment.end_position_before(disk.as_ref(), &self.partition_dir, upper)?
            };
            let available = usize::try_from(end - first.position).unwrap_or(usize::MAX);
            // If the first batch does not fit and `at_least_one` is false, return nothing, as Kafka does. A partial
            // first batch would be useless to the client, which simply fetches again.
            let len = match first.header.size {
                size if size <= bytes_max => available.min(bytes_max),
                size if at_least_one => size,
                _ => 0,
            };
            let file = segment.reader(disk.as_ref(), &self.partition_dir)?;
            let available_offsets =
                next_base.map_or(upper, |base| base.min(upper)).0 - first.header.base_offset.0;
            return Ok(SegmentSlice {
                file,
                segment_base: segment.base,
                position: first.position,
                len,
                page_cache_start_position: segment.page_cache_start_position(next_base.is_none()),
                estimated_records: (available_offsets as f64 * len as f64 / available.max(1) as f64)
                    as u64,
            });
        }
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
                let preceding = usize::try_from(last.position - slice.position);
                return Ok(Some((
                    preceding.expect("the batch is in the slice"),
                    last.header,
                )));
            }

            limit = start;
        }

        Ok(None)
    }

    /// Returns the first record with a timestamp at or after `time`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn offset_for_timestamp(
        &mut self,
        time: Timestamp,
    ) -> Result<Option<TimestampLookupResult>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let first = self
            .segments
            .partition_point(|segment| segment.base <= self.log_start)
            .saturating_sub(1);
        for at in first..self.segments.len() {
            let segment = &mut self.segments[at];
            let (max, _) = segment.max_timestamp(disk.as_ref(), &self.partition_dir)?;
            if max < time {
                continue;
            }
            let mut found =
                segment.locate_by_timestamp(disk.as_ref(), &self.partition_dir, time)?;
            if found.is_some_and(|batch| batch.header.last_offset() < self.log_start) {
                // Skip directly past deleted batches instead of reading each one.
                let left =
                    segment.locate_by_offset(disk.as_ref(), &self.partition_dir, self.log_start)?;
                let from = left.map_or(segment.size, |batch| batch.position);
                found =
                    segment.scan_for_batch(disk.as_ref(), &self.partition_dir, from, |header| {
                        header.max_timestamp >= time
                    })?;
            }
            while let Some(batch) = found {
                if let Some(record) = self.find_record_by_timestamp(at, &batch, time)? {
                    return Ok(Some(record));
                }
                let next = batch.position + batch.header.size as u64;
                found = self.segments[at].scan_for_batch(
                    disk.as_ref(),
                    &self.partition_dir,
                    next,
                    |header| header.max_timestamp >= time,
                )?;
            }
        }
        Ok(None)
    }

    /// Returns the first record of a batch that has a timestamp at or after `time` and is not below the log start
    /// offset.
    pub(super) fn find_record_by_timestamp(
        &mut self,
        at: usize,
        batch: &LocatedBatch,
        time: Timestamp,
    ) -> Result<Option<TimestampLookupResult>, ReadError> {
        let epoch = batch.header.leader_epoch;
        if batch.header.timestamp_type() == TimestampType::LogAppendTime
            && batch.header.base_offset >= self.log_start
        {
            return Ok(Some(TimestampLookupResult {
                timestamp: batch.header.max_timestamp,
                offset: batch.header.base_offset,
                epoch,
            }));
        }
        let (log_start, mut found) = (self.log_start, None);
        self.for_each_timestamp(at, batch, |timestamp, offset| {
            if timestamp >= time && offset >= log_start {
                found = Some(TimestampLookupResult {
                    timestamp,
                    offset,
                    epoch,
                });
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Calls `visit` with the timestamp and offset of each record in a batch, until `visit` returns
    /// `ControlFlow::Break`.
    pub(super) fn for_each_timestamp(
        &mut self,
        at: usize,
        batch: &LocatedBatch,
        visit: impl FnMut(Timestamp, Offset) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let mut bytes = vec![0; batch.header.size];
        let log = self
            .partition_dir
            .segment_file_path(self.segments[at].base, "log");
        let file = self.segments[at].file(self.disk.as_ref(), &self.partition_dir)?;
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

    /// Reads the bytes of a slice. Returns fewer if the file has been truncated.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn read_slice(&self, slice: &SegmentSlice) -> Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; slice.len];
        let read =
            slice
                .file
                .read_at(&mut bytes, slice.position)
                .map_err(DiskError::lazy_context("read a segment of", || {
                    self.partition_dir.path()
                }))?;
        bytes.truncate(read);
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
        self.disk
            .rename(
                &temp_path,
                &self
                    .partition_dir
                    .join(crate::topic_id::PARTITION_METADATA_FILE),
            )
            .map_err(DiskError::context("rename", &temp_path))?;
        self.dir_entries_dirty = true;
        Ok(())
    }
}
