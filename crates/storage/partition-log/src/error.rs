//! Errors of log directories and of log operations.

use rustix::io::Errno;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, Offset};

/// An I/O error. It takes the log directory offline and is never retried, because a retry could hide data loss.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{action} {path}: {source}", path = path.display())]
pub struct DiskError {
    /// The action that failed.
    pub action: &'static str,
    /// The affected file or directory.
    pub path: PathBuf,
    /// The underlying I/O error.
    pub source: Arc<std::io::Error>,
}

impl DiskError {
    /// Returns a `map_err` closure that attaches the action and path to an I/O error.
    pub fn context<'a>(
        action: &'static str,
        path: &'a Path,
    ) -> impl FnOnce(std::io::Error) -> DiskError + use<'a> {
        move |source| DiskError {
            action,
            path: path.to_owned(),
            source: Arc::new(source),
        }
    }

    /// Returns whether a file or directory that should exist does not.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == std::io::ErrorKind::NotFound
    }

    /// Returns whether the node ran out of disk space, memory or file descriptors. Such an error says nothing about the
    /// data in the file.
    #[must_use]
    pub fn is_resource_shortage(&self) -> bool {
        use std::io::ErrorKind::{OutOfMemory, QuotaExceeded, StorageFull};

        let lacks_space = matches!(
            self.source.kind(),
            OutOfMemory | QuotaExceeded | StorageFull
        );
        let lacks_descriptors = matches!(
            Errno::from_io_error(&self.source),
            Some(Errno::MFILE | Errno::NFILE)
        );
        lacks_space || lacks_descriptors
    }

    /// Works like [`DiskError::context`], but builds the path lazily so that hot paths do not allocate.
    pub(crate) fn lazy_context(
        action: &'static str,
        path: impl FnOnce() -> PathBuf,
    ) -> impl FnOnce(std::io::Error) -> DiskError {
        move |source| DiskError {
            action,
            path: path(),
            source: Arc::new(source),
        }
    }
}

/// An error while opening or maintaining a log.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Data below the synced offset is corrupt. That data had been synced, so the damage is not an interrupted write,
    /// and recovery reports it instead of truncating the log.
    #[error("{path} is corrupt at byte {position}, in data that was already synced: {reason}", path = path.display())]
    Corrupt {
        /// The corrupt file.
        path: PathBuf,
        /// The byte position of the corruption.
        position: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// A text file in the log directory is malformed.
    #[error("{path} is malformed: {reason}", path = path.display())]
    Malformed {
        /// The malformed file.
        path: PathBuf,
        /// What is wrong and how to fix it.
        reason: String,
    },
    /// A segment has intact records in message format v0 or v1.
    #[error(
        "{path} has records in message format v{version}, from before Kafka 0.11, which Thalweg does not serve. The \
         file is intact and unchanged. While the node is stopped, run `thalweg storage convert` on each log directory: \
         it keeps all records and offsets, and Apache Kafka can read the result",
        path = path.display()
    )]
    LegacyFormat {
        /// The segment.
        path: PathBuf,
        /// The message format: 0 or 1.
        version: u8,
    },
    /// A later release has written the log directory in a format that this one cannot read.
    #[error(
        "{path} has format version {version}, but this release of Thalweg reads only versions up to {supported}. The \
         directory is unchanged. Use the release that wrote it, or a later one",
        path = path.display()
    )]
    NewerFormat {
        /// The file that states the version.
        path: PathBuf,
        /// The version in the file.
        version: u32,
        /// The highest version that this release reads.
        supported: u32,
    },
    /// The log directory has no `meta.properties`.
    #[error(
        "the log dir {path} is not formatted: if it has held data, mount its disk or correct log.dirs. Run `thalweg \
         storage format` only for a new disk: the node then starts without the records and votes that it had there",
        path = .0.display())]
    NotFormatted(PathBuf),
    /// Another process has locked the log directory.
    #[error("the log dir {path} is in use by another process", path = .0.display())]
    InUse(PathBuf),
    /// A new partition's directory would be that of another partition, because the file system ignores case.
    #[error(
        "cannot create {path}: its file system ignores case, and {existing} exists. Delete the new topic and choose a \
         name that differs in more than case, or use a case-sensitive volume",
        path = path.display()
    )]
    CaseConflict {
        /// The directory of the new partition.
        path: PathBuf,
        /// The name of the other partition's directory.
        existing: String,
    },
}

impl LogError {
    /// Creates an error for a malformed file. `reason` describes the problem and how to fix it.
    pub fn malformed(path: impl Into<PathBuf>, reason: impl std::fmt::Display) -> LogError {
        LogError::Malformed {
            path: path.into(),
            reason: reason.to_string(),
        }
    }

    /// Returns the base offset of the segment that this error reports as corrupt, if it is such an error.
    #[must_use]
    pub fn corrupt_segment(&self) -> Option<Offset> {
        let LogError::Corrupt { path, .. } = self else {
            return None;
        };

        let (base, suffix) = crate::parse_file_name(path.file_name()?.to_str()?)?;
        (suffix == "log").then_some(base)
    }

    /// Converts this error into a [`DiskError`], which takes only the affected log directory offline.
    ///
    /// As in Kafka, a directory that is unformatted or locked by another process does not count as failed. Both cases
    /// are operator errors that prevent the node from starting, as does an unsupported format.
    ///
    /// # Errors
    ///
    /// Returns `self` if it is not a log directory failure.
    pub fn into_dir_failure(self) -> Result<DiskError, LogError> {
        match &self {
            LogError::Disk(error) => Ok(error.clone()),
            LogError::Corrupt { path, .. } | LogError::Malformed { path, .. } => {
                let source = std::io::Error::new(std::io::ErrorKind::InvalidData, self.to_string());
                Ok(DiskError::context("read", path)(source))
            }
            LogError::LegacyFormat { .. }
            | LogError::NewerFormat { .. }
            | LogError::NotFormatted(_)
            | LogError::InUse(_)
            | LogError::CaseConflict { .. } => Err(self),
        }
    }
}

/// An error while appending a batch.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// A disk operation failed, now or earlier, and the log accepts no more appends.
    #[error("the log is offline: {0}")]
    Offline(DiskError),
    /// The batch failed producer validation, for example because its producer epoch is stale (KIP-98).
    #[error(transparent)]
    Producer(#[from] crate::ProducerStateError),
    /// The batch cannot be validated. Validating it requires reading the producer's earlier batches from the log, and
    /// those batches are corrupt.
    #[error("the producer's earlier batches in the log are corrupt: {0}")]
    CorruptLog(record::BatchError),
    /// A replicated batch does not start at the log end offset.
    #[error("batch at offset {base_offset} does not start at the log end offset {expected}")]
    NotContiguous {
        /// The log end offset.
        expected: Offset,
        /// The batch's base offset.
        base_offset: Offset,
    },
    /// The bytes are not a valid record batch.
    #[error("the batch is malformed: {0}")]
    Malformed(#[from] record::BatchError),
    /// The batch's leader epoch is older than the log's.
    #[error("leader epoch {batch_epoch} is older than the log's epoch {current}")]
    StaleEpoch {
        /// The log's latest leader epoch.
        current: LeaderEpoch,
        /// The batch's leader epoch.
        batch_epoch: LeaderEpoch,
    },
}

/// An error while reading from a log.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is below the log start offset or above the log end offset.
    #[error("offset {offset} is out of range ({start} to {end})")]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The log start offset.
        start: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The bytes at the offset are not a valid record batch.
    #[error("the log is corrupt: {0}")]
    Corrupt(#[from] record::BatchError),
    /// The offset is in a segment whose file has vanished.
    #[error("the segment with offsets {base} to {last} is missing", last = end.0 - 1)]
    MissingSegment {
        /// The segment's base offset.
        base: Offset,
        /// The base offset of the next segment.
        end: Offset,
    },
    /// Compaction or the scrubber has found a transaction marker that contradicts the transaction index.
    #[error(
        "the transaction index contradicts the marker at offset {0}; stop the node and remove the .index and .txnindex \
         files of that segment and the later ones, which the next start rebuilds"
    )]
    TxnIndexMismatch(Offset),
}

impl ReadError {
    /// Returns the error for a batch whose offsets or leader epoch do not fit between those of its neighbors.
    pub(crate) fn misplaced_batch() -> ReadError {
        ReadError::Corrupt(record::BatchError::Record {
            index: 0,
            reason: "the batch's base offset or leader epoch does not fit between those of its neighbors",
        })
    }
}
