//! The aborted transaction index: a `.txnindex` file next to each segment that contains abort markers.

use super::Log;
use crate::TxnEntry;
use crate::disk::OpenMode;
use crate::error::DiskError;
use crate::segment::Segment;
use crate::txn_index_checksum::TxnIndexChecksum;
use std::ops::Range;
use types::Offset;

impl Log {
    /// Returns the aborted transactions that overlap the offsets from `from` to `upper` (exclusive). Those whose marker
    /// is in a missing segment are among the [`Log::interrupted_transactions`] instead.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if an index has vanished or is corrupt.
    pub fn aborted_transactions(
        &mut self,
        from: Offset,
        upper: Offset,
    ) -> Result<Vec<TxnEntry>, DiskError> {
        let first = self.segment_index_for(from);
        let mut overlapping = Vec::new();

        for segment in &self.segments[first..] {
            let bytes = self.read_txn_index_file(segment)?;

            for entry in TxnEntry::parse_all(&bytes) {
                if entry.last_offset >= from && entry.first_offset < upper {
                    overlapping.push(entry);
                }

                // All transactions that started below `upper` had ended by then, so no later entry overlaps.
                if entry.last_stable_offset >= upper {
                    return Ok(overlapping);
                }
            }
        }

        Ok(overlapping)
    }

    /// Returns whether any transaction was aborted in the segment that contains `from`, or in a later one.
    #[must_use]
    pub fn has_aborted_from(&self, from: Offset) -> bool {
        let first = self.segment_index_for(from);
        self.segments[first..].iter().any(Segment::has_aborted)
    }

    /// Returns the contents of a segment's transaction index. Fails with `NotFound` if entries are missing or corrupt,
    /// which reopening the log repairs.
    pub(super) fn read_txn_index_file(&self, segment: &Segment) -> Result<Vec<u8>, DiskError> {
        if !segment.has_aborted() {
            return Ok(Vec::new());
        }

        let path = self
            .partition_dir
            .segment_file_path(segment.base, "txnindex");
        let contents = self
            .disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;

        let contents = contents.unwrap_or_default();
        segment.txn_index.verify(&contents, &path)?;
        Ok(contents)
    }

    /// Appends an aborted transaction to the index of the segment that contains its marker.
    pub(super) fn append_aborted(
        &mut self,
        segment_index: usize,
        entry: TxnEntry,
    ) -> Result<(), DiskError> {
        let file_path = self.segment_path(segment_index, "txnindex");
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

        // Not computed from the file, which would hide damage to its earlier entries.
        let segment = &mut self.segments[segment_index];
        segment.txn_index = segment.txn_index.with_entry(bytes);
        self.schedule_sync(self.segments[segment_index].base, "txnindex");
        Ok(())
    }

    /// Atomically and durably replaces the whole index of a segment. Leaves no file if `entries` is empty.
    pub(super) fn replace_txn_index(
        &mut self,
        segment_index: usize,
        entries: &[TxnEntry],
    ) -> Result<(), DiskError> {
        let path = self.segment_path(segment_index, "txnindex");
        if entries.is_empty() {
            self.segments[segment_index].txn_index = TxnIndexChecksum::default();
            return self.remove_file_if_exists(&path);
        }

        let mut bytes = Vec::with_capacity(entries.len() * TxnEntry::SIZE);
        for entry in entries {
            entry.encode(&mut bytes);
        }

        self.disk
            .replace_atomically(&path, &bytes)
            .map_err(DiskError::context("write", &path))?;

        self.segments[segment_index].txn_index = TxnIndexChecksum::of(&bytes);
        Ok(())
    }

    /// Removes a segment's aborted transactions whose marker is at or above `end`. Also truncates the file at
    /// the first invalid entry, because a crash can leave zeros in place of unsynced data.
    pub(super) fn truncate_txn_index(
        &mut self,
        segment_index: usize,
        end: Offset,
    ) -> Result<(), DiskError> {
        let bytes = match self.read_txn_index_file(&self.segments[segment_index]) {
            Ok(bytes) => bytes,
            // A new checksum would hide the damage. With the old one, the next read has the index rebuilt.
            Err(error) if error.is_not_found() => return Ok(()),
            Err(error) => return Err(error),
        };

        let base = self.segments[segment_index].base;
        let retained_len = count_valid_entries(&bytes, base..end) * TxnEntry::SIZE;
        self.segments[segment_index].txn_index = TxnIndexChecksum::of(&bytes[..retained_len]);
        if retained_len == bytes.len() {
            return Ok(());
        }

        let path = self.segment_path(segment_index, "txnindex");
        let file = self
            .disk
            .open(&path, OpenMode::Write)
            .map_err(DiskError::context("open", &path))?;
        file.set_len(retained_len as u64)
            .map_err(DiskError::context("cut", &path))?;
        self.schedule_sync(base, "txnindex");
        Ok(())
    }
}

/// Counts the leading entries of a transaction index that are valid, and whose markers ascend within `offsets`.
fn count_valid_entries(bytes: &[u8], mut offsets: Range<Offset>) -> usize {
    let mut count = 0;

    for entry in TxnEntry::parse_all(bytes) {
        let is_valid =
            offsets.contains(&entry.last_offset) && entry.first_offset < entry.last_offset;
        if !is_valid {
            break;
        }

        offsets.start = entry.last_offset;
        count += 1;
    }

    count
}

#[cfg(test)]
mod tests {
    use super::{TxnEntry, count_valid_entries};
    use types::Offset;

    /// Zeros parse as a transaction of producer 0 whose marker is at offset 0, which is within the first segment.
    #[test]
    fn zeros_are_not_an_aborted_transaction_of_the_first_segment() {
        let zeros = [0; TxnEntry::SIZE];

        assert_eq!(count_valid_entries(&zeros, Offset::ZERO..Offset(9)), 0);
    }
}
