//! The aborted transaction index: a `.txnindex` file next to each segment that contains abort markers.

use super::Log;
use crate::TxnEntry;
use crate::disk::OpenMode;
use crate::error::DiskError;
use std::io::ErrorKind;
use types::Offset;

impl Log {
    /// Returns the aborted transactions that overlap the offsets from `from` to `upper` (exclusive). Those whose marker
    /// is in a missing segment are among the [`Log::interrupted_transactions`] instead.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if an index has vanished.
    pub fn aborted_transactions(
        &mut self,
        from: Offset,
        upper: Offset,
    ) -> Result<Vec<TxnEntry>, DiskError> {
        let first = self
            .segments
            .partition_point(|segment| segment.base <= from)
            .saturating_sub(1);
        let mut found = Vec::new();
        for segment in self.segments[first..]
            .iter()
            .filter(|segment| segment.has_aborted)
        {
            let file = self
                .partition_dir
                .segment_file_path(segment.base, "txnindex");
            let Some(bytes) = self
                .disk
                .read(&file)
                .map_err(DiskError::context("read", &file))?
            else {
                return Err(DiskError::context("read", &file)(
                    ErrorKind::NotFound.into(),
                ));
            };

            for entry in TxnEntry::parse_all(&bytes) {
                if entry.last_offset >= from && entry.first_offset < upper {
                    found.push(entry);
                }
                if entry.last_stable_offset >= upper {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    /// Appends an aborted transaction to the index of segment `at`, which contains its marker.
    pub(super) fn append_aborted(&mut self, at: usize, entry: TxnEntry) -> Result<(), DiskError> {
        let file_path = self
            .partition_dir
            .segment_file_path(self.segments[at].base, "txnindex");
        let file = self
            .disk
            .open(&file_path, OpenMode::Write)
            .map_err(DiskError::context("open", &file_path))?;
        let end = file
            .len()
            .map_err(DiskError::context("measure", &file_path))?;
        let mut bytes = Vec::with_capacity(TxnEntry::SIZE);
        entry.encode(&mut bytes);
        file.write_all_at(&[&bytes], end)
            .map_err(DiskError::context("append to", &file_path))?;
        self.segments[at].has_aborted = true;
        self.schedule_sync(self.segments[at].base, "txnindex");
        Ok(())
    }

    /// Atomically and durably replaces the whole index of segment `at`. Leaves no file if `entries` is empty.
    pub(super) fn replace_txn_index(
        &mut self,
        at: usize,
        entries: &[TxnEntry],
    ) -> Result<(), DiskError> {
        let path = self
            .partition_dir
            .segment_file_path(self.segments[at].base, "txnindex");
        if entries.is_empty() {
            self.segments[at].has_aborted = false;
            return self.remove_file_if_exists(&path);
        }

        let mut bytes = Vec::with_capacity(entries.len() * TxnEntry::SIZE);
        for entry in entries {
            entry.encode(&mut bytes);
        }

        self.disk
            .replace_atomically(&path, &bytes)
            .map_err(DiskError::context("write", &path))?;

        self.segments[at].has_aborted = true;
        Ok(())
    }

    /// Removes the aborted transactions of segment `at` whose marker is at or above `end`. Also truncates the file at
    /// the first invalid entry, because a crash can leave zeros in place of unsynced data.
    pub(super) fn truncate_txn_index(&mut self, at: usize, end: Offset) -> Result<(), DiskError> {
        if !self.segments[at].has_aborted {
            return Ok(());
        }
        let file_path = self
            .partition_dir
            .segment_file_path(self.segments[at].base, "txnindex");
        let Some(bytes) = self
            .disk
            .read(&file_path)
            .map_err(DiskError::context("read", &file_path))?
        else {
            return Ok(());
        };
        let mut last = self.segments[at].base;
        let is_retained = |entry: &TxnEntry| {
            let before = std::mem::replace(&mut last, entry.last_offset);
            (before..end).contains(&entry.last_offset) && entry.first_offset < entry.last_offset
        };
        let retained_len =
            TxnEntry::parse_all(&bytes).take_while(is_retained).count() * TxnEntry::SIZE;
        self.segments[at].has_aborted = retained_len > 0;
        if retained_len < bytes.len() {
            let file = self
                .disk
                .open(&file_path, OpenMode::Write)
                .map_err(DiskError::context("open", &file_path))?;
            file.set_len(retained_len as u64)
                .map_err(DiskError::context("cut", &file_path))?;
            self.schedule_sync(self.segments[at].base, "txnindex");
        }
        Ok(())
    }
}
