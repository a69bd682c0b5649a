//! Tiered storage support (KIP-405): records below the first local segment exist only in remote storage.
//!
//! The log start offset can be below the local log start offset. Retention deletes a local segment only if tiered
//! storage holds all of its records. After each startup, the caller must tell the log how far it has been uploaded;
//! until then, retention deletes nothing.

use super::Log;
use crate::disk::{Disk, DiskFile, OpenMode, SegmentReader, read_whole_file};
use crate::epochs::{self, LeaderEpochs};
use crate::error::{DiskError, LogError, ReadError};
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::txn_index_checksum::TxnIndexChecksum;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// A segment that is no longer active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedSegment {
    /// The segment's base offset.
    pub base_offset: Offset,
    /// The last offset before the next segment.
    pub last_offset: Offset,
    /// Size of the `.log` file in bytes.
    pub bytes: u64,
    /// The largest timestamp, or the file's modification time if the records have no timestamps.
    pub max_timestamp: Timestamp,
}

/// An index file or a producer snapshot that is open for reading.
#[derive(Debug)]
struct IndexFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
}

/// The files of a closed segment, for upload to tiered storage. They are open, so they stay readable if the log moves
/// to another directory.
#[derive(Debug)]
pub struct SegmentFiles {
    /// The `.log` file.
    pub log: SegmentReader,
    offset_index: Option<IndexFile>,
    time_index: Option<IndexFile>,
    /// The producer snapshot at the segment's end.
    producer_snapshot: Option<IndexFile>,
    /// The transaction index, if the segment has aborted transactions.
    txn_index: Option<(IndexFile, TxnIndexChecksum)>,
    /// The leader epochs up to the segment's end, in checkpoint file format.
    pub epochs: String,
}

/// The contents of a closed segment's index files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentIndexes {
    /// Contents of the `.index` file.
    pub offsets: Vec<u8>,
    /// Contents of the `.timeindex` file.
    pub time_index: Vec<u8>,
    /// Contents of the producer `.snapshot` file at the segment's end.
    pub producers: Vec<u8>,
    /// Contents of the `.txnindex` file, if any.
    pub aborted: Option<Vec<u8>>,
}

impl Log {
    /// Returns the local log start offset.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        self.log_start
    }

    /// Returns the offset up to which tiered storage is known to hold the log.
    #[must_use]
    pub fn remote_end_offset(&self) -> Offset {
        self.remote_end_offset
    }

    /// Records which offsets are available in tiered storage.
    ///
    /// `from` is the first offset of the remote records that continue, without a gap, up to the first local segment.
    /// Earlier records are lost, so the log start offset is advanced to `from` if it is lower. `to` is the offset up to
    /// which the log has been uploaded.
    pub fn set_tiered(&mut self, from: Offset, to: Offset) {
        if self.config.tiered {
            self.advance_tiered_start(from);
            self.remote_end_offset = to;
        }
    }

    /// Advances the log start offset in tiered storage to `offset`, and clears it once it reaches the local segments.
    fn advance_tiered_start(&mut self, offset: Offset) {
        if let Some(start) = self.tiered_start() {
            let advanced = start.max(offset);
            self.tiered_start = if advanced < self.log_start {
                advanced
            } else {
                Offset::NONE
            };
        }
    }

    /// Forgets what was uploaded if a truncation has removed part of it. The records that follow will differ from the
    /// uploaded ones, and retention must keep them. The next call of [`Log::set_tiered`] restores what is still valid.
    pub(super) fn forget_uploads_past_log_end(&mut self) {
        if self.remote_end_offset > self.log_end {
            self.remote_end_offset = Offset::ZERO;
        }
    }

    /// Sets whether retention keeps the local copies of uploaded segments. Segments below the log start offset are
    /// deleted in either case.
    pub fn keep_uploaded_segments(&mut self, keep: bool) {
        self.keeps_uploaded_segments = keep;
    }

    /// Advances the log start offset, whether it is local or in tiered storage.
    pub(super) fn advance_start_offset(&mut self, offset: Offset) {
        self.advance_tiered_start(offset);
        if self.tiered_start().is_none() {
            self.log_start = self.log_start.max(offset);
        }

        let forgot_transactions = self.forget_deleted_transactions(self.last_epoch());
        if forgot_transactions {
            self.require_flush();
        }
    }

    /// Advances the local log start offset to `first`. For a tiered log, the overall log start offset does not change,
    /// because the earlier records are still in tiered storage.
    pub(super) fn advance_local_start_offset(&mut self, first: Offset) {
        let start = self.log_start();
        self.log_start = self.log_start.max(first);

        let starts_in_tiered_storage = self.config.tiered && start < self.log_start;
        self.tiered_start = if starts_in_tiered_storage {
            start
        } else {
            Offset::NONE
        };
    }

    /// Returns the closed segments that end at or below `upper`, in order.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn closed_segments(&mut self, upper: Offset) -> Result<Vec<ClosedSegment>, ReadError> {
        let mut closed = Vec::new();

        for segment_index in 1..self.segments.len() {
            let end = self.segments[segment_index].base;
            if end > upper {
                break;
            }

            let segment = &mut self.segments[segment_index - 1];
            // Tiered storage already has these records, so skipping the segment leaves no gap.
            if segment.is_missing && end <= self.remote_end_offset {
                continue;
            }
            if segment.is_missing {
                // Uploading later segments would leave a gap in tiered storage that no other replica fills.
                break;
            }

            closed.push(ClosedSegment {
                base_offset: segment.base,
                last_offset: Offset(end.0 - 1),
                bytes: segment.size,
                max_timestamp: segment.largest_timestamp(
                    self.disk.as_ref(),
                    &self.partition_dir,
                    self.rare.file_clock_lag_ms(),
                )?,
            });
        }

        Ok(closed)
    }

    /// Returns the files of the closed segment with base offset `first`, or `None` if it no longer exists.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn segment_files(&mut self, first: Offset) -> Result<Option<SegmentFiles>, DiskError> {
        let segment_index = self
            .segments
            .partition_point(|segment| segment.base < first);
        let Some(end) = self.next_segment_base(segment_index) else {
            return Ok(None);
        };
        let segment = &mut self.segments[segment_index];
        if segment.base != first {
            return Ok(None);
        }

        // Write the indexes before the upload, because recovery may have left their last entries buffered in memory.
        segment.flush_indexes(self.disk.as_ref(), &self.partition_dir)?;
        let log = segment.reader(self.disk.as_ref(), &self.partition_dir)?;
        let txn_index_checksum = segment.has_aborted().then_some(segment.txn_index);
        self.schedule_index_sync(first);

        let mut epochs = self.epochs.clone();
        epochs.truncate_from_end(end);

        // Without its transaction index, the uploaded segment would expose aborted records.
        let txn_index = match txn_index_checksum {
            Some(checksum) => Some((self.open_index_file(first, "txnindex")?, checksum)),
            None => None,
        };

        Ok(Some(SegmentFiles {
            log,
            offset_index: self.open_index_file_if_exists(first, "index")?,
            time_index: self.open_index_file_if_exists(first, "timeindex")?,
            producer_snapshot: self.open_index_file_if_exists(end, SNAPSHOT)?,
            txn_index,
            epochs: epochs.to_text(),
        }))
    }

    fn open_index_file(&self, base: Offset, suffix: &str) -> Result<IndexFile, DiskError> {
        let path = self.partition_dir.segment_file_path(base, suffix);
        IndexFile::open(self.disk.as_ref(), path)
    }

    fn open_index_file_if_exists(
        &self,
        base: Offset,
        suffix: &str,
    ) -> Result<Option<IndexFile>, DiskError> {
        match self.open_index_file(base, suffix) {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Empties the log and restarts it at `offset`, with the leader epochs and producer state for that offset from
    /// tiered storage. The log start offset becomes `log_start`. The recovery point checkpoint must be zero or absent.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the epochs or the producer snapshot cannot be parsed.
    pub fn reset_from_remote(
        &mut self,
        offset: Offset,
        log_start: Offset,
        epochs_text: &[u8],
        producers: &[u8],
    ) -> Result<(), LogError> {
        let Some(producers) = ProducerStates::from_snapshot(producers) else {
            let path = self.partition_dir.segment_file_path(offset, SNAPSHOT);
            let reason = "the producer snapshot from tiered storage cannot be parsed";
            return Err(LogError::malformed(path, reason));
        };

        // No local batch can rebuild this state after a crash. Without the producers, an abort marker would abort
        // nothing, and without the epochs, the log would not recognize its remote segments.
        self.begin_restart(offset)?;

        self.producers = producers;
        self.store_producers(offset)?;
        self.sync_producer_snapshot(offset)?;

        let dir = self.partition_dir.path();
        let file = dir.join(epochs::CHECKPOINT_FILE_NAME);
        self.disk
            .replace_atomically(&file, epochs_text)
            .map_err(DiskError::context("write", &file))?;
        self.epochs = LeaderEpochs::load(self.disk.as_ref(), &dir)?;
        let had_later_epochs = self.epochs.truncate_from_end(offset);
        if had_later_epochs {
            self.epochs.store(self.disk.as_ref(), &dir)?;
        }

        self.finish_restart()?;
        self.tiered_start = if log_start < offset {
            log_start
        } else {
            Offset::NONE
        };
        Ok(())
    }
}

impl SegmentFiles {
    /// Reads the index files. A missing file is returned as empty.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the transaction index is corrupt.
    pub fn read_indexes(&self) -> Result<SegmentIndexes, DiskError> {
        let read = |file: &Option<IndexFile>| file.as_ref().map(IndexFile::read).transpose();

        let aborted = match &self.txn_index {
            Some((file, checksum)) => {
                let contents = file.read()?;
                checksum.verify(&contents, &file.path)?;
                Some(contents)
            }
            None => None,
        };

        Ok(SegmentIndexes {
            offsets: read(&self.offset_index)?.unwrap_or_default(),
            time_index: read(&self.time_index)?.unwrap_or_default(),
            producers: read(&self.producer_snapshot)?.unwrap_or_default(),
            aborted,
        })
    }
}

impl IndexFile {
    fn open(disk: &dyn Disk, path: PathBuf) -> Result<Self, DiskError> {
        let file = disk
            .open(&path, OpenMode::Read)
            .map_err(DiskError::context("open", &path))?;
        Ok(Self { path, file })
    }

    fn read(&self) -> Result<Vec<u8>, DiskError> {
        read_whole_file(self.file.as_ref()).map_err(DiskError::context("read", &self.path))
    }
}
