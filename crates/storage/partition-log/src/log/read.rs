//! Looking offsets up by offset and by time. Nothing is copied: a reader gets a range of a file.

use super::Log;
use crate::commit::sync_files;
use crate::disk::{OpenMode, SegmentReader};
use crate::error::{DiskError, ReadError};
use crate::segment::Located;
use record::{BatchView, Scratch, TimestampType};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

/// Where the topic's id stands until it is synced.
const TOPIC_ID_BESIDE: &str = "partition.metadata.tmp";

/// A run of batches of one segment. The last may be cut off by the size limit, as Kafka's are, unless it is the first.
#[derive(Clone, Debug)]
pub struct Slice {
    /// The file, which stays open until it is removed from the disk.
    pub file: SegmentReader,
    /// Where the first batch begins.
    pub position: u64,
    /// How many bytes; 0 when there is nothing below the bound.
    pub len: usize,
    /// From here on the file was written lately by this process: it is in memory, and looking would only cost a system
    /// call.
    pub recent_from: u64,
}

/// A record by its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundTimestamp {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// Its offset.
    pub offset: Offset,
    /// The epoch that it was appended in.
    pub epoch: LeaderEpoch,
}

impl Log {
    /// The batches from the one that holds `from` on, up to `upper` (exclusive) and at most `bytes_max` bytes. With
    /// `at_least_one` the first batch comes even when it is larger (KIP-74).
    ///
    /// # Errors
    /// [`ReadError::OutOfRange`] outside of the log; disk errors; damage.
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
                // The offset may be in a gap at the end of a segment, which compaction leaves.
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
            // A reader can do nothing with a part of the first batch: as in Kafka, it gets nothing, and asks again.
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

    /// The first record at or after `time`.
    ///
    /// # Errors
    /// Disk errors; damage.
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
                // Batches that were deleted are not read one by one.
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

    /// The first record of a batch at or after `time`, and within the log.
    pub(super) fn record_at_time(
        &mut self,
        at: usize,
        batch: &Located,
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

    /// Visits timestamp and offset of the records of a batch until `visit` breaks.
    pub(super) fn for_each_time(
        &mut self,
        at: usize,
        batch: &Located,
        visit: impl FnMut(Timestamp, Offset) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let mut bytes = vec![0; batch.header.size];
        let log = self.folder.file(self.segments[at].base, "log");
        let file = self.segments[at].file(self.disk.as_ref(), &self.folder)?;
        let read = file.read_at(&mut bytes, batch.position).map_err(DiskError::on("read", &log))?;
        let (view, _) = BatchView::parse(&bytes[..read])?;
        // The config bounds one record, as in Kafka: the batch as a whole may be larger, and nothing of it is held.
        view.for_each_time(&mut Scratch::default(), self.config.decompressed_bytes_max, visit)?;
        Ok(())
    }

    /// Reads the bytes of a slice, fewer when the file has become shorter.
    ///
    /// # Errors
    /// Disk errors.
    pub fn read_slice(&self, slice: &Slice) -> Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; slice.len];
        let read = slice
            .file
            .read_at(&mut bytes, slice.position)
            .map_err(DiskError::at("read a segment of", || self.folder.path()))?;
        bytes.truncate(read);
        Ok(bytes)
    }

    /// Reads the topic id that the folder's `partition.metadata` holds.
    ///
    /// # Errors
    /// Disk errors; a malformed file.
    pub fn read_topic_id(&self) -> Result<Option<types::Uuid>, crate::LogError> {
        crate::topic_id::topic_id(self.disk.as_ref(), &self.folder.path())
    }

    /// Writes `partition.metadata`; after a crash it is there whole or not at all, since a torn one would keep the log
    /// from being opened. Its name is synced with the log's first records.
    ///
    /// # Errors
    /// Disk errors.
    pub fn write_topic_id(&mut self, id: types::Uuid) -> Result<(), DiskError> {
        let beside = self.write_topic_id_beside(id)?;
        sync_files(self.disk.as_ref(), &self.folder.path(), std::slice::from_ref(&beside))?;
        self.name_topic_id()
    }

    /// The first part of [`Log::write_topic_id`], so that many logs' files can be synced at once: writes beside the
    /// file, and says what is to be synced.
    ///
    /// # Errors
    /// Disk errors.
    pub fn write_topic_id_beside(&mut self, id: types::Uuid) -> Result<PathBuf, DiskError> {
        let beside = self.folder.join(TOPIC_ID_BESIDE);
        let text = crate::topic_id::text(id);
        let file = self.disk.open(&beside, OpenMode::Truncate).map_err(DiskError::on("create", &beside))?;
        file.write_all_at(&[text.as_bytes()], 0).map_err(DiskError::on("write", &beside))?;
        Ok(beside)
    }

    /// The second part, once what was written beside is synced: puts it in its place.
    ///
    /// # Errors
    /// Disk errors.
    pub fn name_topic_id(&mut self) -> Result<(), DiskError> {
        let beside = self.folder.join(TOPIC_ID_BESIDE);
        self.disk
            .rename(&beside, &self.folder.join(crate::topic_id::FILE))
            .map_err(DiskError::on("rename", &beside))?;
        self.names_dirty = true;
        Ok(())
    }
}
