//! Writes a compacted segment and its indexes under temporary `.cleaned` names.

use super::throttle::CompactionThrottle;
use crate::TxnEntry;
use crate::cleaner::CLEANED_SUFFIX;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::DiskError;
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::partition_dir::PartitionDirPath;
use crate::segment::MaxTimestamp;
use record::BatchHeader;
use std::path::PathBuf;
use std::sync::Arc;
use types::Offset;

/// Size of the write buffer in bytes. The disk writes each buffer as one operation, so a producer's sync may have to
/// wait until one whole buffer is written. In measurements, a 1 MiB buffer doubled the p99 sync latency.
const WRITE_BUFFER_BYTES: usize = 128 << 10;

/// File suffixes of a segment, with the log file first.
pub(crate) const SEGMENT_FILE_SUFFIXES: [&str; 4] = ["log", "index", "timeindex", "txnindex"];

/// A segment that is being written.
pub(super) struct NewSegment<'a> {
    throttle: &'a dyn CompactionThrottle,
    dir: PartitionDirPath,
    base: Offset,
    /// `None` in a dry run, which only measures the segment.
    file: Option<Arc<dyn DiskFile>>,
    buffer: Vec<u8>,
    written_bytes: u64,
    offsets: Vec<u8>,
    time_index: Vec<u8>,
    aborted: Vec<u8>,
    bytes_since_index_entry: u64,
    max_timestamp: MaxTimestamp,
    index_interval: u64,
}

impl<'a> NewSegment<'a> {
    pub(super) fn create(
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        base: Offset,
        index_interval: u64,
        throttle: &'a dyn CompactionThrottle,
    ) -> Result<NewSegment<'a>, DiskError> {
        let path = cleaned_file_path(dir, base, "log");
        throttle.before_disk_io();
        let file = disk
            .open(&path, OpenMode::Truncate)
            .map_err(DiskError::context("create", &path))?;
        Ok(NewSegment {
            file: Some(file),
            ..NewSegment::dry_run(dir, base, index_interval, throttle)
        })
    }

    /// Creates a segment that discards its batches, and only counts their bytes.
    pub(super) fn dry_run(
        dir: &PartitionDirPath,
        base: Offset,
        index_interval: u64,
        throttle: &'a dyn CompactionThrottle,
    ) -> NewSegment<'a> {
        NewSegment {
            throttle,
            dir: dir.clone(),
            base,
            file: None,
            buffer: Vec::with_capacity(WRITE_BUFFER_BYTES),
            written_bytes: 0,
            offsets: Vec::new(),
            time_index: Vec::new(),
            aborted: Vec::new(),
            bytes_since_index_entry: 0,
            max_timestamp: MaxTimestamp::none(base),
            index_interval,
        }
    }

    /// Returns the combined size in bytes of the segment and its indexes so far.
    pub(super) fn total_bytes(&self) -> u64 {
        let index_bytes = self.offsets.len() + self.time_index.len() + self.aborted.len();
        self.written_bytes + (self.buffer.len() + index_bytes) as u64
    }

    /// Adds a batch to the segment. `batch` must be either exactly one batch or empty.
    pub(super) fn add_batch(&mut self, batch: &[u8]) -> Result<(), DiskError> {
        let position = self.written_bytes + self.buffer.len() as u64;
        self.buffer.extend_from_slice(batch);

        let Ok(header) = BatchHeader::parse(batch) else {
            return Ok(());
        };
        self.update_indexes(&header, position);

        if self.buffer.len() >= WRITE_BUFFER_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Updates the indexes in the same way as a log append: an entry is added when more than `index.interval.bytes`
    /// have been written since the previous entry.
    fn update_indexes(&mut self, header: &BatchHeader, position: u64) {
        if header.max_timestamp > self.max_timestamp.timestamp {
            self.max_timestamp = MaxTimestamp::of_batch(header);
        }

        if self.bytes_since_index_entry > self.index_interval {
            let entry = OffsetEntry {
                position: i32::try_from(position).expect("a segment should be smaller than 2 GiB"),
                relative_offset: self.relative_offset(header.last_offset()),
            };
            entry.encode(&mut self.offsets);
            self.append_time_entry();
            self.bytes_since_index_entry = 0;
        }

        self.bytes_since_index_entry += header.size as u64;
    }

    /// Appends the largest timestamp so far to the time index, unless there is none or the index already has it.
    fn append_time_entry(&mut self) {
        let MaxTimestamp { timestamp, offset } = self.max_timestamp;
        let entry = TimeEntry {
            timestamp,
            relative_offset: self.relative_offset(offset),
        };

        let last_entry = self
            .time_index
            .rchunks_exact(TimeEntry::SIZE_BYTES)
            .next()
            .map(TimeEntry::decode);
        let is_newer = last_entry.is_none_or(|last| last.timestamp < timestamp);
        if timestamp.0 >= 0 && is_newer {
            entry.encode(&mut self.time_index);
        }
    }

    fn relative_offset(&self, offset: Offset) -> i32 {
        i32::try_from(offset.0 - self.base.0)
            .expect("relative offsets of a merged segment should fit in 32 bits")
    }

    pub(super) fn add_aborted(&mut self, entry: TxnEntry) {
        entry.encode(&mut self.aborted);
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        let path = || cleaned_file_path(&self.dir, self.base, "log");
        let len = self.buffer.len() as u64;

        if let Some(file) = &self.file {
            self.throttle.before_disk_io();
            file.write_all_at(&[&self.buffer], self.written_bytes)
                .map_err(DiskError::lazy_context("write", path))?;
            self.throttle.on_written(len);
            self.throttle.maybe_throttle(len);
        }

        self.written_bytes += len;
        self.buffer.clear();
        Ok(())
    }

    /// Writes and syncs all files. Returns the segment size and whether it contains aborted transactions.
    pub(super) fn finish(mut self, disk: &dyn Disk) -> Result<(u64, bool), DiskError> {
        self.flush()?;
        self.append_time_entry();

        self.throttle.before_disk_io();
        let log = cleaned_file_path(&self.dir, self.base, "log");
        let file = self
            .file
            .as_ref()
            .expect("a dry run should not be finished");
        file.sync_data().map_err(DiskError::context("sync", &log))?;

        // Evict the new segment from the page cache so that it does not displace recent records; only consumers that
        // start from the beginning will read it. Do this only after the sync, because evicting earlier would start a
        // disk write for each buffer and delay producers.
        file.evict_from_cache(0, usize::try_from(self.written_bytes).unwrap_or(usize::MAX));

        self.write_index_file(disk, "index", &self.offsets)?;
        self.write_index_file(disk, "timeindex", &self.time_index)?;

        let has_aborted = !self.aborted.is_empty();
        if has_aborted {
            self.write_index_file(disk, "txnindex", &self.aborted)?;
        }
        Ok((self.written_bytes, has_aborted))
    }

    /// Creates and syncs the index file with the given suffix.
    fn write_index_file(
        &self,
        disk: &dyn Disk,
        suffix: &str,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        let path = cleaned_file_path(&self.dir, self.base, suffix);
        let file = disk
            .open(&path, OpenMode::Truncate)
            .map_err(DiskError::context("create", &path))?;

        file.write_all_at(&[bytes], 0)
            .map_err(DiskError::context("write", &path))?;
        file.sync_data().map_err(DiskError::context("sync", &path))
    }
}

/// Removes the files of an abandoned segment.
pub(super) fn remove_cleaned_files(disk: &dyn Disk, dir: &PartitionDirPath, base: Offset) {
    for suffix in SEGMENT_FILE_SUFFIXES {
        // Some files may not exist yet. Any leftovers are removed on the next start.
        let _ = disk.remove_file(&cleaned_file_path(dir, base, suffix));
    }
}

fn cleaned_file_path(dir: &PartitionDirPath, base: Offset, suffix: &str) -> PathBuf {
    dir.segment_file_path(base, &format!("{suffix}{CLEANED_SUFFIX}"))
}
