//! Writes a compacted segment and its indexes under temporary `.cleaned` names.

use super::Pace;
use crate::TxnEntry;
use crate::clean::CLEANED;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::DiskError;
use crate::folder::Folder;
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use record::BatchHeader;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// Write buffer size in bytes. The disk writes a buffer in one piece, and a producer's sync waits for at most one
/// buffer. With 1 MiB, the p99 sync latency doubled.
const BUFFER: usize = 128 << 10;

/// File suffixes of a segment, with the log file first.
pub(crate) const SUFFIXES: [&str; 4] = ["log", "index", "timeindex", "txnindex"];

/// A segment that is being written.
pub(super) struct NewSegment<'a> {
    pace: &'a dyn Pace,
    folder: Folder,
    base: Offset,
    file: Arc<dyn DiskFile>,
    buffer: Vec<u8>,
    written: u64,
    offsets: Vec<u8>,
    times: Vec<u8>,
    aborted: Vec<u8>,
    bytes_since_index: u64,
    newest: (Timestamp, Offset),
    index_interval: u64,
}

impl<'a> NewSegment<'a> {
    pub(super) fn create(
        disk: &dyn Disk,
        folder: &Folder,
        base: Offset,
        index_interval: u64,
        pace: &'a dyn Pace,
    ) -> Result<NewSegment<'a>, DiskError> {
        let path = path(folder, base, "log");
        pace.at_disk();
        let file = disk.open(&path, OpenMode::Truncate).map_err(DiskError::on("create", &path))?;
        Ok(NewSegment {
            pace,
            folder: folder.clone(),
            base,
            file,
            buffer: Vec::with_capacity(BUFFER),
            written: 0,
            offsets: Vec::new(),
            times: Vec::new(),
            aborted: Vec::new(),
            bytes_since_index: 0,
            newest: (Timestamp::NONE, base),
            index_interval,
        })
    }

    /// Adds what `put` appends to the buffer, which must be one batch or nothing.
    pub(super) fn add(&mut self, put: impl FnOnce(&mut Vec<u8>)) -> Result<(), DiskError> {
        let from = self.buffer.len();
        put(&mut self.buffer);
        let Some(header) = self.buffer.get(from..).and_then(|batch| BatchHeader::parse(batch).ok()) else {
            return Ok(());
        };
        self.note(&header, self.written + from as u64);
        if self.buffer.len() >= BUFFER { self.flush() } else { Ok(()) }
    }

    /// Updates the indexes as an append does, adding an entry once more than the index interval has been written.
    fn note(&mut self, header: &BatchHeader, position: u64) {
        if header.max_timestamp > self.newest.0 {
            self.newest = (header.max_timestamp, header.last_offset());
        }
        if self.bytes_since_index > self.index_interval {
            let position = i32::try_from(position).expect("a segment is smaller than 2 GiB");
            let relative_offset = self.relative(header.last_offset());
            OffsetEntry { relative_offset, position }.put(&mut self.offsets);
            self.note_time();
            self.bytes_since_index = 0;
        }
        self.bytes_since_index += header.size as u64;
    }

    fn note_time(&mut self) {
        let (timestamp, offset) = self.newest;
        let relative_offset = self.relative(offset);
        let last = TimeEntry::all(self.times.rchunks(TimeEntry::BYTES).next().unwrap_or_default()).pop();
        if timestamp.0 >= 0 && last.is_none_or(|last| last.timestamp < timestamp) {
            TimeEntry { timestamp, relative_offset }.put(&mut self.times);
        }
    }

    fn relative(&self, offset: Offset) -> i32 {
        i32::try_from(offset.0 - self.base.0).expect("relative offsets of a merged segment fit in 32 bits")
    }

    pub(super) fn add_aborted(&mut self, entry: TxnEntry) {
        entry.put(&mut self.aborted);
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        let path = || path(&self.folder, self.base, "log");
        self.pace.at_disk();
        self.file.write_all_at(&[&self.buffer], self.written).map_err(DiskError::at("write", path))?;
        self.written += self.buffer.len() as u64;
        self.pace.rest(self.buffer.len() as u64);
        self.buffer.clear();
        Ok(())
    }

    /// Writes and syncs all files. Returns the segment size and whether it contains aborted transactions.
    pub(super) fn finish(mut self, disk: &dyn Disk) -> Result<(u64, bool), DiskError> {
        self.flush()?;
        self.note_time();
        self.pace.at_disk();
        let log = path(&self.folder, self.base, "log");
        self.file.sync_data().map_err(DiskError::on("sync", &log))?;
        // Only consumers that start from the beginning read compacted records, so these should not evict recent ones
        // from the page cache. Advise only after the sync; earlier advice would start a write for each buffer, which
        // delays producers.
        self.file.drop_behind(0, usize::try_from(self.written).unwrap_or(usize::MAX));
        let files = [("index", &self.offsets), ("timeindex", &self.times), ("txnindex", &self.aborted)];
        for (suffix, bytes) in files.into_iter().filter(|(suffix, bytes)| *suffix != "txnindex" || !bytes.is_empty()) {
            let path = path(&self.folder, self.base, suffix);
            let file = disk.open(&path, OpenMode::Truncate).map_err(DiskError::on("create", &path))?;
            file.write_all_at(&[bytes], 0).map_err(DiskError::on("write", &path))?;
            file.sync_data().map_err(DiskError::on("sync", &path))?;
        }
        Ok((self.written, !self.aborted.is_empty()))
    }
}

/// Removes the files of an abandoned segment.
pub(super) fn remove(disk: &dyn Disk, folder: &Folder, base: Offset) {
    for suffix in SUFFIXES {
        // Some files may not exist yet. Any leftovers are removed on the next start.
        let _ = disk.remove_file(&path(folder, base, suffix));
    }
}

fn path(folder: &Folder, base: Offset, suffix: &str) -> PathBuf {
    folder.file(base, &format!("{suffix}{CLEANED}"))
}
