//! Sets aside the records that a mirror is about to remove, because they may exist nowhere else.
//!
//! They become a stray directory of segment files, which `thalweg storage dump` reads, and which expires after
//! `thalweg.stray.replica.retention.ms`. The records are copied, so the log and its truncation know nothing of this.

use crate::ReplicaManager;
use crate::partition::Partition;
use crate::strays::StrayRetention;
use log_dirs::{DiskWriter, LogDirHandle, SpaceReservation};
use partition_log::{DiskError, OpenMode};
use record::Batches;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use types::{ApiError, ErrorCode, Offset, Uuid};

/// The most bytes that are copied before other tasks of the thread may run.
const CHUNK_BYTES: usize = 1 << 20;
/// The size at which a file is synced and the next one starts. It bounds how long a sync blocks the thread.
const FILE_BYTES: u64 = 32 << 20;

/// The reason why records could not be set aside.
#[derive(Debug, thiserror::Error)]
pub enum SetAsideError {
    /// The copy does not fit above the disk reserve.
    #[error("the log directory lacks {bytes} bytes of free space")]
    NoSpace {
        /// The size of the records.
        bytes: u64,
    },
    /// The log is offline or corrupt, or has changed.
    #[error("{}", .0.message)]
    Read(ApiError),
    /// The copy could not be written.
    #[error(transparent)]
    Write(#[from] DiskError),
}

/// Durably copies the batches with `offsets`, which must be the end of the local log, and returns the new directory. A
/// failed attempt leaves nothing behind.
///
/// # Errors
/// See [`SetAsideError`]. A failure of the disk also takes the log directory offline.
pub async fn set_aside(
    manager: &ReplicaManager,
    partition: &Partition,
    offsets: Range<Offset>,
) -> Result<PathBuf, SetAsideError> {
    let dir_index = partition.log_dir_index();
    let handle = &manager.log_dirs[dir_index];

    // Without a reservation, each attempt would fill the disk, and stall the producers of other topics.
    let bytes = partition
        .suffix_bytes(offsets.start)
        .map_err(SetAsideError::Read)?;
    let Some(space) = handle.space_budget.try_reserve(DiskWriter::Producer, bytes) else {
        return Err(SetAsideError::NoSpace { bytes });
    };

    let unique = Uuid::random(&mut manager.partitions.rng.lock());
    let path = handle.dir.suffixed_path(&partition.tp, unique, "stray");
    let mut copy = RecordCopy {
        handle,
        partition,
        path: &path,
        space,
        offsets,
    };

    let strays = &manager.partitions.strays;
    let copied = async {
        copy.create_dir()?;
        // Track the directory from the start, so that it also expires if the node crashes during a long copy.
        strays.add(path.clone(), dir_index, StrayRetention::Expiring);
        copy.write_files().await
    };
    let result = copied.await;
    if let Err(error) = result {
        copy.abandon(&error);
        return Err(error);
    }

    // This makes the metrics show the final size.
    strays.add(path.clone(), dir_index, StrayRetention::Expiring);
    Ok(path.clone())
}

/// A copy in progress.
struct RecordCopy<'a> {
    handle: &'a LogDirHandle,
    partition: &'a Partition,
    path: &'a Path,
    space: SpaceReservation<'a>,
    /// The offsets that remain to be copied.
    offsets: Range<Offset>,
}

impl RecordCopy<'_> {
    fn create_dir(&self) -> Result<(), DiskError> {
        let disk = self.handle.dir.disk();
        disk.create_dir(self.path)
            .map_err(DiskError::context("create", self.path))
    }

    async fn write_files(&mut self) -> Result<(), SetAsideError> {
        while !self.offsets.is_empty() {
            self.write_file().await?;
        }

        let disk = self.handle.dir.disk();
        disk.sync_dir(self.path)
            .map_err(DiskError::context("sync", self.path))?;
        Ok(self.handle.dir.sync_names()?)
    }

    async fn write_file(&mut self) -> Result<(), SetAsideError> {
        let path = self.path.join(format!("{:020}.log", self.offsets.start.0));
        let disk = self.handle.dir.disk();
        let file = disk
            .open(&path, OpenMode::Truncate)
            .map_err(DiskError::context("create", &path))?;

        let mut position = 0;
        while position < FILE_BYTES && !self.offsets.is_empty() {
            let chunk = self.read_chunk().map_err(SetAsideError::Read)?;
            file.write_all_at(&[&chunk], position)
                .map_err(DiskError::context("write", &path))?;

            position += chunk.len() as u64;
            self.space.record_written(chunk.len() as u64);
            tokio::task::yield_now().await;
        }

        file.sync_data()
            .map_err(DiskError::context("sync", &path))?;
        Ok(())
    }

    /// Returns the next complete batches, and removes their offsets from the remaining ones.
    fn read_chunk(&mut self) -> Result<Vec<u8>, ApiError> {
        let from = self.offsets.start;
        let mut chunk = self.partition.read_internal(from, CHUNK_BYTES)?;
        if chunk.is_empty() {
            // Compaction has removed the remaining offsets.
            self.offsets.start = self.offsets.end;
            return Ok(chunk);
        }

        let mut len = 0;
        for batch in Batches::new(&chunk).map_while(Result::ok) {
            len += batch.header.size;
            self.offsets.start = batch.header.next_offset();
        }
        if self.offsets.start <= from {
            let reason = format!("the batch at offset {from} is corrupt");
            return Err(ApiError::new(ErrorCode::CorruptMessage, reason));
        }

        chunk.truncate(len);
        Ok(chunk)
    }

    fn abandon(&self, cause: &SetAsideError) {
        if let Err(error) = self.handle.dir.disk().remove_dir_all(self.path) {
            tracing::warn!(dir = %self.path.display(), %error, "failed to remove an incomplete copy of records");
        }

        if let SetAsideError::Write(error) = cause
            && is_disk_failure(&error.source)
        {
            self.handle.report_failure(error);
        }
    }
}

/// Returns whether a failed write must take the log directory offline. The operator or a short retention may delete a
/// stray directory at any time, even during the copy.
fn is_disk_failure(error: &io::Error) -> bool {
    !partition_log::is_out_of_space(error) && error.kind() != io::ErrorKind::NotFound
}

#[cfg(test)]
mod tests {
    use super::is_disk_failure;
    use std::io;

    #[test]
    fn deletion_of_an_unfinished_copy_is_not_a_disk_failure() {
        assert!(!is_disk_failure(&io::ErrorKind::NotFound.into()));
        assert!(is_disk_failure(&io::Error::other("input/output error")));
    }
}
