//! Descriptions of the files and byte ranges that a log needs synced, also called tickets. A log passes them to its log
//! directory, which syncs them in a group commit (one disk sync shared by many logs) or in a flush.

use crate::disk::{Disk, DiskFile, OpenFile, OpenMode};
use crate::error::DiskError;
use crate::file_names::segment_file_path;
use crate::journal::JournalRound;
use crate::wal_block::WriteAheadKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::Offset;

/// If a group commit (one shared disk sync) covers at most this many files, they are synced directly instead of through
/// the write-ahead file, unless the log directory is busy. For measurements, see docs/rfcs/0002-write-ahead.md.
pub(crate) const FILES_MAX: usize = 2;
/// A log's commit of at most this many bytes is always cheaper to write twice than to sync in its segment.
pub(crate) const SMALL_COMMIT_BYTES: u64 = 32 << 10;
/// The most bytes of one log that are worth writing to the write-ahead file. With more data, device throughput is the
/// bottleneck, so writing the data twice would cost more than syncing the segment.
pub(crate) const MAX_WAL_BYTES_PER_LOG: u64 = 128 << 10;

/// A byte range of a segment that is not yet durable. Its end may exist only in the file's tail.
#[derive(Clone, Debug)]
pub struct UnsyncedWrite {
    /// The segment's `.log` file. The file may be closed before it is synced, in which case it is reopened for the
    /// sync. If [`PendingLogSync::key`] is `None`, the file is kept open instead.
    pub file: Arc<OpenFile>,
    /// The segment's base offset.
    pub base: Offset,
    /// Start position of the range.
    pub start: u64,
    /// End position of the range (exclusive).
    pub end: u64,
}

impl UnsyncedWrite {
    /// Reads the range into `buf`, from memory if possible. Returns the number of bytes read, or `None` if the file was
    /// deleted with its topic.
    pub(crate) fn read(
        &self,
        disk: &dyn Disk,
        root: &Path,
        key: &WriteAheadKey,
        buf: &mut [u8],
    ) -> Result<Option<usize>, DiskError> {
        if self.file.read_from_tail(buf, self.start) {
            return Ok(Some(buf.len()));
        }

        let Some(file) = self.get_or_reopen_file(disk, root, Some(key))? else {
            return Ok(None);
        };
        file.read_at(buf, self.start)
            .map(Some)
            .map_err(DiskError::context("read a segment in", root))
    }

    /// Returns the file, reopening it under the log directory `root` if it was closed. Returns `None` if it was deleted
    /// with its topic, in which case its data is no longer needed.
    pub(crate) fn get_or_reopen_file(
        &self,
        disk: &dyn Disk,
        root: &Path,
        key: Option<&WriteAheadKey>,
    ) -> Result<Option<Arc<dyn DiskFile>>, DiskError> {
        if let Some(file) = self.file.file_if_open()? {
            return Ok(Some(file));
        }

        let key = key.expect("a log without a write-ahead key should keep its file open");
        let path = segment_file_path(&root.join(&*key.dir_name), self.base, "log");
        match disk.open(&path, OpenMode::Read) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::context("open", &path)(error)),
        }
    }
}

/// The writes and directories that must be synced to make a log's records durable up to an offset.
#[derive(Clone, Debug)]
pub struct PendingLogSync {
    /// The unsynced byte ranges, one per segment.
    pub writes: Vec<UnsyncedWrite>,
    /// Directories with unsynced entries.
    pub dirs: Vec<PathBuf>,
    /// The log end offset when this pending sync was created.
    pub end_offset: Offset,
    /// The number of times that the log had been truncated when this pending sync was created.
    pub truncation_count: u64,
    /// The total number of truncations of all logs in the log directory when this pending sync was created. If the
    /// count has changed since, the data is not written to the write-ahead file, because it may have been truncated.
    pub log_dir_truncation_count: u64,
    /// The key that identifies the log in the write-ahead file, if its data may be written there. `None` for a log
    /// whose segments are always synced directly.
    pub key: Option<WriteAheadKey>,
    /// Whether this sync has low priority, because no request is waiting for it and it may be large. Syncs of other
    /// logs on the same device take precedence over it.
    pub is_low_priority: bool,
    /// Whether the segments must be synced directly: because the data is not worth writing twice, or so that this sync
    /// runs concurrently with the write-ahead file's.
    pub bypasses_wal: bool,
    /// The round to write, if this ticket is the journal's and not a log's.
    pub round: Option<Arc<JournalRound>>,
}

impl PendingLogSync {
    /// Returns the ticket that commits a round of the journal.
    #[must_use]
    pub fn for_round(round: JournalRound) -> Self {
        Self {
            writes: Vec::new(),
            dirs: Vec::new(),
            end_offset: Offset::NONE,
            truncation_count: 0,
            log_dir_truncation_count: 0,
            key: None,
            is_low_priority: false,
            bypasses_wal: false,
            round: Some(Arc::new(round)),
        }
    }

    /// Returns the ticket's round, unless it has none or a commit has dealt with it.
    pub(crate) fn pending_round(&self) -> Option<&JournalRound> {
        self.round.as_deref().filter(|round| round.is_pending())
    }

    /// Returns the number of bytes that a commit makes durable for this ticket.
    #[must_use]
    pub fn commit_bytes(&self) -> u64 {
        self.unsynced_bytes() + self.round.as_ref().map_or(0, |round| round.bytes())
    }

    /// Returns the total size of the unsynced byte ranges.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        self.writes
            .iter()
            .map(|write| write.end - write.start)
            .sum()
    }

    /// Returns whether the data is too large for the write-ahead file, so that it gains nothing from a group commit.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.bypasses_wal || self.unsynced_bytes() > MAX_WAL_BYTES_PER_LOG
    }

    /// Advises the kernel to drop the synced data from the page cache. Applies only to low-priority syncs, which can
    /// cover gigabytes of old records that would otherwise displace the recent records of other partitions.
    pub fn evict_from_cache(&self) {
        if !self.is_low_priority {
            return;
        }

        for write in &self.writes {
            if let Ok(Some(file)) = write.file.file_if_open() {
                let len = usize::try_from(write.end - write.start).unwrap_or(usize::MAX);
                file.evict_from_cache(write.start, len);
            }
        }
    }
}

/// What a flush makes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushScope {
    /// The segments, indexes, producer snapshot and leader epoch checkpoint. Advances the recovery point.
    WholeLog,
    /// Only the segments. Advances [`crate::Log::synced_offset`].
    Records,
}

/// The files that must be synced to complete a flush.
#[derive(Clone, Debug)]
pub struct PendingLogFlush {
    /// What the files contain.
    pub scope: FlushScope,
    /// Files with unsynced data. Listed by path, because ten thousand logs can be flushed at once and descriptors are
    /// limited.
    pub files: Vec<PathBuf>,
    /// Directories to sync after [`crate::Log::rename_flushed_files`] has been called.
    pub dirs: Vec<PathBuf>,
    /// The log end offset when this flush was started.
    pub end_offset: Offset,
    /// The number of times that the log had been truncated when this flush was started.
    pub truncation_count: u64,
    /// Whether a new leader epoch checkpoint is waiting to be renamed into place.
    pub has_pending_rename: bool,
    /// Whether a new producer snapshot is waiting to be renamed into place.
    pub has_staged_snapshot: bool,
}
