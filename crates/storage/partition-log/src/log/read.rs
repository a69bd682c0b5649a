//! Reads by offset and lookups by timestamp. Reads are zero-copy: the caller gets a file range.

use super::Log;
use crate::commit::sync_files;
use crate::disk::{OpenMode, SegmentReader};
use crate::error::{DiskError, ReadError};
use crate::segment::LocatedBatch;
use record::{BatchView, Scratch, TimestampType};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

/// Temporary name of the topic ID file until it is synced.
const TOPIC_ID_BESIDE: &str = "partition.metadata.tmp";

/// A range of batches in one segment. As in Kafka, the size limit may cut off the last batch, unless it is also the
/// first.
#[derive(Clone, Debug)]
pub struct Slice {
    /// The segment file, which stays open until it is removed from disk.
    pub file: SegmentReader,
    /// Position of the first batch.
    pub position: u64,
    /// Length in bytes. 0 if there are no records below the upper bound.
    pub len: usize,
    /// Position from which this process wrote the file recently. That data is assumed to be in the page cache, which
    /// saves a system call to check.
    pub recent_from: u64,
}

/// The result of a timestamp lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundTimestamp {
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
    ) -> Result<Slice, ReadError> {
        if from < self.log_start || from > self.log_end {
            return Err(ReadError::OutOfRange { offset: from, start: self.log_start, end: self.log_end });
        }
        let disk = Arc::clone(&self.disk);
        let upper = upper.min(self.log_end);
        let mut at = self.segments.partition_point(|segment| segment.base <= from).saturating_sub(1);
        loop {
            let next_base = self.segments.get(at + 1).map(|next| next.base);
            let segment = &mut self.segments[at];
            let found = if from < upper { segment.locate(disk.as_ref(), &self.folder, from)? } else { None };
            let Some(first) = found.filter(|found| found.header.base_offset < upper) else {
                // The offset may be in a gap that compaction left at the end of a segment.
                if next_base.is_some_and(|base| base < upper) {
                    at += 1;
                    continue;
                }
                let file = self.segments[at].reader(disk.as_ref(), &self.folder)?;
                return Ok(Slice { file, position: 0, len: 0, recent_from: 0 });
            };
            let end = if next_base.map_or(upper >= self.log_end, |base| upper >= base) {
                segment.size
            } else {
                segment.end_before(disk.as_ref(), &self.folder, upper)?
            };
            let available = usize::try_from(end - first.position).unwrap_or(usize::MAX);
            // A partial first batch is useless to the client, so return nothing, as Kafka does. The client fetches
            // again.
            let len = match first.header.size {
                size if size <= bytes_max => available.min(bytes_max),
                size if at_least_one => size,
                _ => 0,
            };
            let file = segment.reader(disk.as_ref(), &self.folder)?;
            return Ok(Slice {
                file,
                position: first.position,
                len,
                recent_from: segment.recent_from(next_base.is_none()),
            });
        }
    }

    /// Returns the first record with a timestamp at or after `time`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn offset_for_time(&mut self, time: Timestamp) -> Result<Option<FoundTimestamp>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let first = self.segments.partition_point(|segment| segment.base <= self.log_start).saturating_sub(1);
        for at in first..self.segments.len() {
            let segment = &mut self.segments[at];
            let (max, _) = segment.max_timestamp(disk.as_ref(), &self.folder)?;
            if max < time {
                continue;
            }
            let mut found = segment.locate_time(disk.as_ref(), &self.folder, time)?;
            if found.is_some_and(|batch| batch.header.last_offset() < self.log_start) {
                // Skip directly past deleted batches instead of reading each one.
                let left = segment.locate(disk.as_ref(), &self.folder, self.log_start)?;
                let from = left.map_or(segment.size, |batch| batch.position);
                found = segment.scan(disk.as_ref(), &self.folder, from, |header| header.max_timestamp >= time)?;
            }
            while let Some(batch) = found {
                if let Some(record) = self.record_at_time(at, &batch, time)? {
                    return Ok(Some(record));
                }
                let next = batch.position + batch.header.size as u64;
                found =
                    self.segments[at].scan(disk.as_ref(), &self.folder, next, |header| header.max_timestamp >= time)?;
            }
        }
        Ok(None)
    }

    /// Returns the first record of a batch that has a timestamp at or after `time` and is not below the log start
    /// offset.
    pub(super) fn record_at_time(
        &mut self,
        at: usize,
        batch: &LocatedBatch,
        time: Timestamp,
    ) -> Result<Option<FoundTimestamp>, ReadError> {
        let epoch = batch.header.leader_epoch;
        if batch.header.timestamp_type() == TimestampType::LogAppendTime && batch.header.base_offset >= self.log_start {
            return Ok(Some(FoundTimestamp {
                timestamp: batch.header.max_timestamp,
                offset: batch.header.base_offset,
                epoch,
            }));
        }
        let (log_start, mut found) = (self.log_start, None);
        self.for_each_time(at, batch, |timestamp, offset| {
            if timestamp >= time && offset >= log_start {
                found = Some(FoundTimestamp { timestamp, offset, epoch });
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Calls `visit` with the timestamp and offset of each record in a batch, until it breaks.
    pub(super) fn for_each_time(
        &mut self,
        at: usize,
        batch: &LocatedBatch,
        visit: impl FnMut(Timestamp, Offset) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let mut bytes = vec![0; batch.header.size];
        let log = self.folder.file(self.segments[at].base, "log");
        let file = self.segments[at].file(self.disk.as_ref(), &self.folder)?;
        let read = file.read_at(&mut bytes, batch.position).map_err(DiskError::on("read", &log))?;
        let (view, _) = BatchView::parse(&bytes[..read])?;
        // As in Kafka, the config limits a single record. The whole batch may be larger, and is not held in memory
        // decompressed.
        view.for_each_time(&mut Scratch::default(), self.config.decompressed_bytes_max, visit)?;
        Ok(())
    }

    /// Reads the bytes of a slice. Returns fewer if the file has been truncated.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn read_slice(&self, slice: &Slice) -> Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; slice.len];
        let read = slice
            .file
            .read_at(&mut bytes, slice.position)
            .map_err(DiskError::at("read a segment of", || self.folder.path()))?;
        bytes.truncate(read);
        Ok(bytes)
    }

    /// Reads the topic ID from `partition.metadata`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or if the file is malformed.
    pub fn read_topic_id(&self) -> Result<Option<types::Uuid>, crate::LogError> {
        crate::topic_id::topic_id(self.disk.as_ref(), &self.folder.path())
    }

    /// Writes `partition.metadata` atomically, because a torn file would prevent the log from opening. Its directory
    /// entry is synced with the log's first records.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn write_topic_id(&mut self, id: types::Uuid) -> Result<(), DiskError> {
        let beside = self.write_topic_id_beside(id)?;
        sync_files(self.disk.as_ref(), &self.folder.path(), std::slice::from_ref(&beside))?;
        self.name_topic_id()
    }

    /// Writes the topic ID to a temporary file and returns the path to sync. This is the first step of
    /// [`Log::write_topic_id`], split out so that the files of many logs can be synced together.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn write_topic_id_beside(&mut self, id: types::Uuid) -> Result<PathBuf, DiskError> {
        let beside = self.folder.join(TOPIC_ID_BESIDE);
        let text = crate::topic_id::text(id);
        let file = self.disk.open(&beside, OpenMode::Truncate).map_err(DiskError::on("create", &beside))?;
        file.write_all_at(&[text.as_bytes()], 0).map_err(DiskError::on("write", &beside))?;
        Ok(beside)
    }

    /// Renames the synced temporary file to `partition.metadata`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn name_topic_id(&mut self) -> Result<(), DiskError> {
        let beside = self.folder.join(TOPIC_ID_BESIDE);
        self.disk
            .rename(&beside, &self.folder.join(crate::topic_id::FILE))
            .map_err(DiskError::on("rename", &beside))?;
        self.names_dirty = true;
        Ok(())
    }
}
