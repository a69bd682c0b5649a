//! Formats a node's log directories. [`load`](crate::load()) reads the bootstrap snapshot that this writes.

use crate::names::METADATA_DIR;
use controller::VersionedRecord;
use metadata::{METADATA_VERSION, MetadataVersion};
use partition_log::{Disk, DiskError, MetaProperties};
use protocol::messages::feature_level_record::FeatureLevelRecord;
use raft::{SnapshotId, SnapshotWriter};
use record::control::{Voter, VoterEndpoint, Voters};
use std::path::Path;
use types::{NodeId, Timestamp, Uuid};

/// The snapshot from which the metadata log of a new cluster starts.
#[derive(Clone, Copy, Debug)]
pub struct BootstrapSnapshot<'a> {
    /// The log directory that holds the metadata log.
    pub log_dir: &'a Path,
    /// The time of formatting.
    pub timestamp: Timestamp,
    /// The initial metadata, such as feature levels and users.
    pub records: &'a [VersionedRecord],
    /// The initial voters of a dynamic quorum. `None` if the quorum is static, or if the node discovers the voters.
    pub voters: Option<&'a Voters>,
}

/// Creates and formats each of `log_dirs` with its directory ID. The snapshot in `bootstrap` is written only if its
/// directory is one of them. Does not check whether a directory is formatted already.
///
/// # Errors
/// Returns an error if a disk operation fails or a record cannot be encoded in its version.
pub fn format_log_dirs(
    disk: &dyn Disk,
    cluster_id: &str,
    node_id: i32,
    log_dirs: &[(&Path, Uuid)],
    bootstrap: Option<BootstrapSnapshot<'_>>,
) -> Result<(), DiskError> {
    for &(dir, directory_id) in log_dirs {
        disk.create_dir(dir)
            .map_err(DiskError::context("create", dir))?;
        if let Some(snapshot) = bootstrap
            && snapshot.log_dir == dir
        {
            write_bootstrap(disk, snapshot)?;
        }

        // Write `meta.properties` last, because its presence marks the directory as formatted.
        let meta = MetaProperties {
            cluster_id: cluster_id.to_owned(),
            node_id,
            directory_id: Some(directory_id),
        };
        meta.store(disk, dir)?;
    }

    Ok(())
}

/// Returns a voter of a new dynamic quorum (KIP-853), with one endpoint.
#[must_use]
pub fn initial_voter(
    node_id: i32,
    directory_id: Uuid,
    listener: &str,
    host: &str,
    port: u16,
) -> Voter {
    Voter {
        node: NodeId(node_id),
        directory_id,
        endpoints: vec![VoterEndpoint {
            name: listener.to_owned(),
            host: host.to_owned(),
            port,
        }],
        min_kraft_version: 0,
        max_kraft_version: 1,
    }
}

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

fn write_bootstrap(disk: &dyn Disk, snapshot: BootstrapSnapshot<'_>) -> Result<(), DiskError> {
    let BootstrapSnapshot {
        log_dir,
        timestamp,
        records,
        voters,
    } = snapshot;

    let dir = log_dir.join(METADATA_DIR);
    disk.create_dir(&dir)
        .map_err(DiskError::context("create", &dir))?;
    disk.sync_dir(log_dir)
        .map_err(DiskError::context("sync", log_dir))?;

    let path = dir.join(SnapshotId::BOOTSTRAP.file_name());
    let mut writer = SnapshotWriter::new(SnapshotId::BOOTSTRAP, timestamp, timestamp, voters);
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
