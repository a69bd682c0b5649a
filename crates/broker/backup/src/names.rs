//! The object keys of backups, relative to the store's key prefix.
//!
//! ```text
//! thalweg-backups/clusters/INSTANCE/SEQUENCE-ID.backup
//! thalweg-backups/clusters/INSTANCE/access-METADATA_OFFSET
//! thalweg-backups/clusters/INSTANCE/heartbeat
//! thalweg-backups/clusters/INSTANCE/ownership
//! thalweg-backups/records/INSTANCE/SEQUENCE-ID/TOPIC_ID-PARTITION-END_OFFSET
//! ```

use crate::ownership::InstanceId;
use std::collections::BTreeSet;
use types::Uuid;

/// The directory that contains the backup objects of all clusters.
pub const CLUSTERS_DIR: &str = "thalweg-backups/clusters/";
/// The number of backups that a cluster keeps, so that a restore can skip a corrupt one.
pub const RETAINED_BACKUPS: usize = 3;

/// Identifies a backup. The backups of one cluster sort from oldest to newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    /// The cluster that wrote the backup.
    pub instance: InstanceId,
    /// One more than the sequence number of the cluster's previous backup.
    pub sequence: u64,
    /// A random ID, so that two coordinators never write the same object.
    pub id: Uuid,
}

impl BackupName {
    /// Parses the key of a backup object. Returns `None` for any other key.
    #[must_use]
    pub fn parse(key: &str) -> Option<BackupName> {
        let (instance, file) = key
            .strip_prefix(CLUSTERS_DIR)?
            .strip_suffix(".backup")?
            .split_once('/')?;
        let (sequence, id) = file.split_once('-')?;

        Some(BackupName {
            instance: InstanceId(instance.parse().ok()?),
            sequence: sequence.parse().ok()?,
            id: id.parse().ok()?,
        })
    }

    /// Returns the key of the backup object.
    #[must_use]
    pub fn key(self) -> String {
        format!(
            "{}{:010}-{}.backup",
            cluster_dir(self.instance),
            self.sequence,
            self.id
        )
    }

    /// Returns the key of a chunk that this backup writes.
    #[must_use]
    pub fn chunk_key(self, topic_id: Uuid, partition: i32, end_offset: i64) -> String {
        format!(
            "{}{:010}-{}/{topic_id}-{partition}-{end_offset}",
            records_dir(self.instance),
            self.sequence,
            self.id
        )
    }
}

/// Returns the key of the object with a cluster's users and ACLs at an offset of its metadata log.
#[must_use]
pub fn access_key(instance: InstanceId, metadata_offset: i64) -> String {
    format!("{}access-{metadata_offset}", cluster_dir(instance))
}

/// Returns the metadata offset in a key, if it is that of one of the cluster's access objects.
#[must_use]
pub fn access_offset(instance: InstanceId, key: &str) -> Option<i64> {
    let file = key.strip_prefix(&cluster_dir(instance))?;
    file.strip_prefix("access-")?.parse().ok()
}

/// Returns the directory of a cluster's backup, access, heartbeat and ownership objects.
#[must_use]
pub fn cluster_dir(instance: InstanceId) -> String {
    format!("{CLUSTERS_DIR}{}/", instance.0)
}

/// Returns the directory of a cluster's record chunks.
#[must_use]
pub fn records_dir(instance: InstanceId) -> String {
    format!("thalweg-backups/records/{}/", instance.0)
}

/// Returns the keys in `stored` that can be deleted, given the oldest retained backup and the chunks that the retained
/// backups use. Newer chunks stay even if they are unused, because another coordinator may be writing their backup.
/// So do the chunks of the backups up to `last_kept_sequence`, whose users are unknown.
#[must_use]
pub fn unused_chunks(
    stored: &BTreeSet<String>,
    last_kept_sequence: u64,
    oldest: BackupName,
    used: &BTreeSet<String>,
) -> Vec<String> {
    let dir = records_dir(oldest.instance);

    let mut unused = Vec::new();
    for key in stored.difference(used) {
        if let Some(sequence) = chunk_sequence(&dir, key)
            && sequence > last_kept_sequence
            && sequence < oldest.sequence
        {
            unused.push(key.clone());
        }
    }
    unused
}

/// Returns the sequence number of the backup that wrote a chunk, if `key` is that of a chunk under `records_dir`.
fn chunk_sequence(records_dir: &str, key: &str) -> Option<u64> {
    let (sequence, _) = key.strip_prefix(records_dir)?.split_once('-')?;
    sequence.parse().ok()
}
