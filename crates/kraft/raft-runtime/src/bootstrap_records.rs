//! Reads the records and voters that were chosen when the log directory was formatted.

use controller::VersionedRecord;
use partition_log::{Disk, DiskError, LogError};
use protocol::metadata_record::MetadataRecord;
use raft::{SnapshotId, SnapshotReader};
use record::control::Voters;
use std::path::Path;

/// The contents of the bootstrap files that `format` wrote for a new cluster.
#[derive(Clone, Debug, Default)]
pub struct BootstrapMetadata {
    /// The first records of the log.
    pub records: Vec<VersionedRecord>,
    /// The initial voters, if the cluster was formatted with a dynamic quorum.
    pub voters: Option<Voters>,
}

pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, LogError> {
    Ok(disk.read(path).map_err(DiskError::context("read", path))?)
}

fn read_snapshot(disk: &dyn Disk, path: &Path) -> Result<Option<SnapshotReader>, LogError> {
    let Some(bytes) = read_file(disk, path)? else {
        return Ok(None);
    };
    SnapshotReader::read(&bytes)
        .map(Some)
        .map_err(|error| LogError::malformed(path, error))
}

fn decode_snapshot_records(
    path: &Path,
    reader: &SnapshotReader,
) -> Result<Vec<VersionedRecord>, LogError> {
    let mut records = Vec::with_capacity(reader.frames.len());
    for frame in &reader.frames {
        let (record, version) = MetadataRecord::decode_frame(frame)
            .map_err(|error| LogError::malformed(path, error))?;
        records.push((record.into_owned(), version));
    }
    Ok(records)
}

/// Reads the bootstrap records. Since Kafka 4.4 they are in a snapshot in the metadata directory (KIP-1170); earlier
/// versions use a file in the log directory.
pub(crate) fn read_bootstrap_records(
    disk: &dyn Disk,
    root: &Path,
    dir: &Path,
) -> Result<BootstrapMetadata, LogError> {
    let paths = [
        dir.join(SnapshotId::BOOTSTRAP.file_name()),
        root.join("bootstrap.checkpoint"),
    ];

    let mut bootstrap = BootstrapMetadata::default();
    for path in paths {
        let Some(reader) = read_snapshot(disk, &path)? else {
            continue;
        };

        let records = decode_snapshot_records(&path, &reader)?;
        // Before Kafka 4.4, the snapshot has only the voters, so the two parts can come from different files.
        if !records.is_empty() {
            bootstrap.records = records;
        }
        if bootstrap.voters.is_none() {
            bootstrap.voters = reader.voters;
        }
    }
    Ok(bootstrap)
}
