//! Replays the metadata log that follows a snapshot, and tells damage apart from other reasons why that can fail.

use crate::snapshot_file::{LoadedSnapshot, load_snapshot};
use metadata::MetadataProvenance;
use partition_log::{Disk, DiskError, Log, LogError, ReadError};
use protocol::metadata_record::MetadataRecord;
use raft::{SnapshotId, SnapshotReader, VoterHistory, VoterSet};
use record::control::ControlType;
use record::{BatchView, Batches};
use std::path::Path;
use types::Offset;

/// Maximum decompressed size of a metadata log batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// Number of bytes to read from the log at a time.
const READ_BYTES: usize = 1 << 20;
/// The `errno` of an I/O error. Other codes, such as for exhausted resources or permissions, are not damage.
const EIO: i32 = 5;

/// The reason why the metadata log cannot be loaded.
#[derive(Debug)]
pub(crate) enum LoadError {
    /// A file is corrupt, missing or unreadable. Another node's copy can replace it.
    Damaged(LogError),
    /// Another copy would not help. For example, an intact record is from a newer version.
    Other(LogError),
}

impl From<LogError> for LoadError {
    fn from(error: LogError) -> Self {
        let is_damage = match &error {
            LogError::Disk(error) => {
                error.action.starts_with("read") && error.source.raw_os_error() == Some(EIO)
            }
            other => matches!(other, LogError::Corrupt { .. } | LogError::Malformed { .. }),
        };

        if is_damage {
            LoadError::Damaged(error)
        } else {
            LoadError::Other(error)
        }
    }
}

impl From<DiskError> for LoadError {
    fn from(error: DiskError) -> Self {
        LogError::Disk(error).into()
    }
}

/// Loads a snapshot. A malformed one counts as damaged only if its checksums or framing are wrong. One that merely has
/// a record that cannot be decoded does not.
pub(crate) fn load_checked_snapshot(
    disk: &dyn Disk,
    dir: &Path,
    id: SnapshotId,
) -> Result<LoadedSnapshot, LoadError> {
    let error = match load_snapshot(disk, dir, id) {
        Ok(snapshot) => return Ok(snapshot),
        Err(error @ LogError::Malformed { .. }) => error,
        Err(error) => return Err(error.into()),
    };

    let path = dir.join(id.file_name());
    let bytes = disk
        .read(&path)
        .map_err(DiskError::context("read", &path))?;
    match SnapshotReader::read(&bytes.unwrap_or_default()) {
        Ok(_) => Err(LoadError::Other(error)),
        Err(_) => Err(LoadError::Damaged(error)),
    }
}

/// The records and voters after a snapshot.
pub(crate) struct LogReplay {
    pub(crate) uncommitted_records: Vec<(MetadataProvenance, MetadataRecord<'static>)>,
    pub(crate) voters: VoterHistory,
    /// The offset of the next record to replay.
    pub(crate) next_offset: Offset,
    /// The end offset of the snapshot.
    start: Offset,
}

impl LogReplay {
    /// Starts at the end offset of a snapshot. `initial_voters` apply if the snapshot has no voters.
    pub(crate) fn new(
        start: Offset,
        snapshot_voters: Option<VoterSet>,
        initial_voters: &VoterSet,
    ) -> Self {
        let voters = match snapshot_voters {
            Some(voters) => VoterHistory::new(Offset(start.0 - 1), voters),
            None => VoterHistory::new(Offset::NONE, initial_voters.clone()),
        };

        Self {
            uncommitted_records: Vec::new(),
            voters,
            next_offset: start,
            start,
        }
    }

    /// Replays `log`, which is stored in `dir`, to its end.
    pub(crate) fn run(&mut self, log: &mut Log, dir: &Path) -> Result<(), LoadError> {
        while self.next_offset < log.log_end() {
            let offset = self.next_offset;
            let at_least_one_batch = true;
            let slice = match log.read(offset, log.log_end(), READ_BYTES, at_least_one_batch) {
                Ok(slice) => slice,
                Err(ReadError::Disk(error)) => return Err(error.into()),
                Err(error) => return Err(damaged(dir, error)),
            };

            // The last batch of a slice may be incomplete; the next iteration reads it in full.
            let bytes = log.read_slice(&slice)?;
            for batch in Batches::new(&bytes).map_while(Result::ok) {
                self.apply_batch(&batch, dir)?;
            }

            if self.next_offset == offset {
                return Err(damaged(
                    dir,
                    format!("no complete batch at offset {offset}"),
                ));
            }
        }

        Ok(())
    }

    /// Replays the batch that has the record at [`LogReplay::next_offset`].
    pub(crate) fn apply_batch(
        &mut self,
        batch: &BatchView<'_>,
        dir: &Path,
    ) -> Result<(), LoadError> {
        batch.verify_crc().map_err(|error| damaged(dir, error))?;

        // The metadata log is never compacted, so a gap is a missing segment or a corrupt base offset.
        let expected = self.next_offset;
        let base_offset = batch.header.base_offset;
        let overlaps_snapshot = expected == self.start && base_offset < expected;
        if base_offset != expected && !overlaps_snapshot {
            let reason = format!("expected a batch at offset {expected}, but found {base_offset}");
            return Err(damaged(dir, reason));
        }

        self.apply_records(batch, dir).map_err(LoadError::Other)?;
        self.next_offset = expected.max(batch.header.next_offset());
        Ok(())
    }

    /// Applies the control records of `batch` to the voters, and queues its metadata records as uncommitted.
    fn apply_records(&mut self, batch: &BatchView<'_>, dir: &Path) -> Result<(), LogError> {
        let mut scratch = Vec::new();
        let records = batch
            .records(&mut scratch, MAX_DECOMPRESSED_BYTES)
            .map_err(|error| LogError::malformed(dir, error))?;

        for record in records {
            let record = record.map_err(|error| LogError::malformed(dir, error))?;
            // The snapshot already covers this record.
            if record.offset < self.start {
                continue;
            }

            let value = record.value.unwrap_or_default();
            if batch.header.is_control() {
                let kind = record.key.and_then(ControlType::from_key);
                self.voters
                    .apply_control_record(record.offset, kind, value)
                    .map_err(|error| LogError::malformed(dir, error))?;
                continue;
            }

            let (decoded, _) = MetadataRecord::decode_frame(value)
                .map_err(|error| LogError::malformed(dir, error))?;
            let provenance = MetadataProvenance {
                offset: record.offset,
                epoch: batch.header.leader_epoch,
                timestamp: record.timestamp,
            };
            self.uncommitted_records
                .push((provenance, decoded.into_owned()));
        }

        Ok(())
    }
}

pub(crate) fn damaged(path: &Path, reason: impl std::fmt::Display) -> LoadError {
    LoadError::Damaged(LogError::malformed(path, reason))
}
