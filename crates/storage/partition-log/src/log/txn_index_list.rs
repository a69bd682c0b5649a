//! The transaction index list: the size that each `.txnindex` file of a log should have. Most segments need no such
//! file, so without the list, a lost one would make its aborted records look committed.
//!
//! Invariant: a flush syncs the list together with the indexes, so it covers every entry that recovery trusts. An
//! outdated line does no harm, because an index that is shorter than listed is only rebuilt from the batches.
//!
//! The file has the format of the segment list, and its name ends in `.deleted` for the same reason: a broker that does
//! not maintain the list removes it.

use super::files::{SegmentFileListing, TXN_INDEX_LIST_FILE};
use super::segment_list::{ListedSegment, decode, encode, remove_indexes};
use super::{Log, LogOptions};
use crate::disk::{Disk, OpenMode};
use crate::error::DiskError;
use crate::segment::Segment;
use std::path::{Path, PathBuf};

/// The segments that have a transaction index, with its size in bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TxnIndexList(Box<[ListedSegment]>);

impl TxnIndexList {
    /// Reads the list in the partition directory `dir`, whose contents are `files`.
    pub(super) fn load(
        disk: &dyn Disk,
        dir: &Path,
        files: &SegmentFileListing,
    ) -> Result<TxnIndexList, DiskError> {
        if !files.has_txn_index_list {
            return Ok(TxnIndexList::default());
        }

        let path = dir.join(TXN_INDEX_LIST_FILE);
        let bytes = disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;

        let entries = decode(&String::from_utf8_lossy(&bytes.unwrap_or_default()));
        Ok(TxnIndexList(entries.into()))
    }

    /// Removes all indexes of each segment whose transaction index is shorter than listed, so that they are rebuilt.
    pub(super) fn remove_incomplete_indexes(
        &self,
        disk: &dyn Disk,
        options: &LogOptions,
        files: &mut SegmentFileListing,
    ) -> Result<(), DiskError> {
        let dir = options.partition_dir.path();

        for entry in &self.0 {
            let is_complete = files.file_size(entry.base, "txnindex") >= Some(entry.size);
            let is_recovered = !options.had_clean_shutdown && entry.base >= options.recovery_point;
            if is_complete || is_recovered || !files.logs.contains_key(&entry.base) {
                continue;
            }

            tracing::warn!(dir = %dir.display(), segment = %entry.base, "the transaction index lacks entries; rebuilding it");
            remove_indexes(disk, &dir, entry.base, files)?;
        }
        Ok(())
    }

    fn of(segments: &[Segment]) -> TxnIndexList {
        let entry = |segment: &Segment| ListedSegment {
            base: segment.base,
            size: segment.txn_index_bytes(),
        };
        let with_index = segments.iter().filter(|segment| segment.has_aborted());

        TxnIndexList(with_index.map(entry).collect())
    }

    /// Writes the list in place, without a sync. Returns false if the node lacks the space or a file descriptor. The
    /// log must then stay open, so that retention can free the disk.
    fn store(&self, disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
        let text = encode(&self.0);

        let written = disk.open(path, OpenMode::Write).and_then(|file| {
            file.write_all_at(&[text.as_bytes()], 0)?;
            file.set_len(text.len() as u64)
        });

        match written.map_err(DiskError::context("write", path)) {
            Ok(()) => Ok(true),
            Err(error) if error.is_resource_shortage() => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl Log {
    /// Writes the list if it has changed since the last flush. Returns its path if this flush must sync it.
    pub(super) fn flush_txn_index_list(&mut self) -> Result<Option<PathBuf>, DiskError> {
        let Some((list, path)) = self.write_txn_index_list()? else {
            return Ok(None);
        };

        self.rare.on_flushed(list);
        Ok(Some(path))
    }

    /// Writes the list if it has changed since the last flush, and leaves the sync to the next one.
    pub(super) fn refresh_txn_index_list(&self) -> Result<(), DiskError> {
        self.write_txn_index_list().map(drop)
    }

    fn write_txn_index_list(&self) -> Result<Option<(TxnIndexList, PathBuf)>, DiskError> {
        let list = TxnIndexList::of(&self.segments);
        if self.rare.is_flushed(&list) {
            return Ok(None);
        }

        let path = self.partition_dir.join(TXN_INDEX_LIST_FILE);
        let is_written = list.store(self.disk.as_ref(), &path)?;
        Ok(is_written.then_some((list, path)))
    }
}
