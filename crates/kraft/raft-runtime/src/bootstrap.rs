//! Writes the bootstrap snapshot of a newly formatted node; [`load`](crate::load()) reads it.

use crate::METADATA_DIR;
use controller::VersionedRecord;
use metadata::{METADATA_VERSION, MetadataVersion};
use partition_log::{Disk, DiskError};
use protocol::messages::feature_level_record::FeatureLevelRecord;
use raft::{SnapshotId, SnapshotWriter};
use record::control::Voters;
use std::path::Path;
use types::Timestamp;

/// Returns the record that sets a feature's initial level.
#[must_use]
pub fn feature_level(name: &str, feature_level: i16) -> VersionedRecord {
    let record = FeatureLevelRecord {
        name: name.to_owned().into(),
        feature_level,
        ..FeatureLevelRecord::default()
    };
    (record.into(), 0)
}

/// Returns the records that set the initial feature levels of a new cluster whose `metadata.version` is `release`.
#[must_use]
pub fn initial_feature_records(release: MetadataVersion) -> Vec<VersionedRecord> {
    let metadata_version = std::iter::once((METADATA_VERSION, release.level()));
    metadata_version
        .chain(release.initial_features())
        .map(|(name, level)| feature_level(name, level))
        .collect()
}

/// Writes a new cluster's bootstrap records to a log directory, including the voters of a dynamic quorum.
///
/// # Errors
/// Returns an error if a disk operation fails or a record cannot be encoded in its version.
pub fn write_bootstrap(
    disk: &dyn Disk,
    log_dir: &Path,
    now: Timestamp,
    records: &[VersionedRecord],
    voters: Option<&Voters>,
) -> Result<(), DiskError> {
    let dir = log_dir.join(METADATA_DIR);
    disk.create_dir(&dir)
        .map_err(DiskError::context("create", &dir))?;
    disk.sync_dir(log_dir)
        .map_err(DiskError::context("sync", log_dir))?;

    let path = dir.join(SnapshotId::BOOTSTRAP.file_name());
    let mut writer = SnapshotWriter::new(SnapshotId::BOOTSTRAP, now, now, voters);
    for (record, version) in records {
        let frame = record
            .encode_frame(*version)
            .map_err(std::io::Error::other)
            .map_err(DiskError::context("write", &path))?;
        writer.append(&frame);
    }

    disk.replace_atomically(&path, &writer.finish())
        .map_err(DiskError::context("write", &path))
}
