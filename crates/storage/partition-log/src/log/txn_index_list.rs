//! The transaction index list: the checksum of each `.txnindex` file of a log. Most segments need no such file, so
//! without the list, a lost one would make its aborted records look committed. So would a corrupt one.
//!
//! Invariant: a flush syncs the list together with the indexes, so it covers every entry that recovery trusts. An
//! outdated line does no harm, because an index that differs from it is only rebuilt from the batches.
//!
//! The format is text: the line `version 1`, and one line for each index. It has the base offset, the size in bytes,
//! the CRC-32C of the index, and that of these three fields. As with the segment list, the file's name ends in
//! `.deleted`, so that a broker that does not maintain the list removes it.

use super::files::{SegmentFileListing, TXN_INDEX_LIST_FILE};
use super::segment_list::{checksum, remove_indexes};
use super::{Log, LogOptions};
use crate::disk::{Disk, OpenMode};
use crate::error::DiskError;
use crate::segment::Segment;
use crate::txn_index_checksum::TxnIndexChecksum;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use types::Offset;

const HEADER: &str = "version 1";

/// The base offsets of the segments that have a transaction index, with its checksum.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TxnIndexList(Box<[(Offset, TxnIndexChecksum)]>);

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

        Ok(Self::decode(&String::from_utf8_lossy(
            &bytes.unwrap_or_default(),
        )))
    }

    /// Reads the transaction indexes in `files`, and returns their checksums by base offset. Removes all indexes of a
    /// segment whose transaction index does not start with the listed contents, so that they are rebuilt.
    pub(super) fn verify_indexes(
        &self,
        disk: &dyn Disk,
        options: &LogOptions,
        files: &mut SegmentFileListing,
    ) -> Result<BTreeMap<Offset, TxnIndexChecksum>, DiskError> {
        let dir = options.partition_dir.path();
        let listed = BTreeMap::from_iter(self.0.iter().copied());
        let mut checksums = BTreeMap::new();

        for base in Vec::from_iter(files.logs.keys().copied()) {
            let contents = if files.contains(base, "txnindex") {
                let path = options.partition_dir.segment_file_path(base, "txnindex");
                let read = disk.read(&path).map_err(DiskError::context("read", &path));
                read?.unwrap_or_default()
            } else {
                Vec::new()
            };

            let is_damaged = listed
                .get(&base)
                .is_some_and(|expected| !expected.is_prefix_of(&contents));
            let is_recovered = !options.had_clean_shutdown && base >= options.recovery_point;

            if is_damaged && !is_recovered {
                tracing::warn!(dir = %dir.display(), segment = %base, "the transaction index is incomplete or corrupt; rebuilding it");
                remove_indexes(disk, &dir, base, files)?;
            } else if !contents.is_empty() {
                checksums.insert(base, TxnIndexChecksum::of(&contents));
            }
        }
        Ok(checksums)
    }

    fn of(segments: &[Segment]) -> TxnIndexList {
        let with_index = segments.iter().filter(|segment| segment.has_aborted());

        TxnIndexList(
            with_index
                .map(|segment| (segment.base, segment.txn_index))
                .collect(),
        )
    }

    fn encode(&self) -> String {
        let mut text = format!("{HEADER}\n");

        for (base, index) in &self.0 {
            let fields = format!("{:020} {:010} {:08x}", base.0, index.bytes, index.crc);
            text.push_str(&format!("{fields} {}\n", checksum(&fields)));
        }
        text
    }

    /// Parses the valid lines of `text`.
    fn decode(text: &str) -> TxnIndexList {
        TxnIndexList(text.lines().filter_map(decode_line).collect())
    }

    /// Writes the list in place, without a sync. Returns false if the node lacks the space or a file descriptor. The
    /// log must then stay open, so that retention can free the disk.
    fn store(&self, disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
        let text = self.encode();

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

fn decode_line(line: &str) -> Option<(Offset, TxnIndexChecksum)> {
    let (fields, line_crc) = line.rsplit_once(' ')?;
    if checksum(fields) != line_crc {
        return None;
    }

    let mut fields = fields.split(' ');
    let base = Offset(fields.next()?.parse().ok()?);
    let bytes = fields.next()?.parse().ok()?;
    let crc = u32::from_str_radix(fields.next()?, 16).ok()?;
    Some((base, TxnIndexChecksum { bytes, crc }))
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
