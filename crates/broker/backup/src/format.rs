//! The contents of a backup object, which is stored as JSON. Times are in milliseconds since the Unix epoch.
//!
//! Later releases must read what this one writes: give each new field a default, or raise [`FORMAT_VERSION`].

use crate::ownership::{InstanceId, uuid_text};
use remote_log::LeaderEpochHistory;
use remote_log::layout::SegmentDirectory;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{LeaderEpoch, Offset, Uuid};

/// The version of the format that this release writes and reads.
pub const FORMAT_VERSION: u32 = 1;

/// Config values by name.
pub type Configs = BTreeMap<String, String>;

/// One backup of a cluster. It contains credentials, so it does not implement `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Backup {
    /// The [`FORMAT_VERSION`] of the writer.
    pub version: u32,
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The clusters whose key prefix this cluster had taken over.
    pub predecessors: Vec<InstanceId>,
    /// When the backup started.
    pub time_ms: i64,
    /// The offset of the last metadata record in the backup, or `None` if its writer stored no access objects.
    #[serde(default)]
    pub metadata_offset: Option<i64>,
    /// The topics, without the brokers' internal ones.
    pub topics: Vec<TopicBackup>,
    /// The offsets of consumer, streams and share groups, by group ID.
    pub groups: BTreeMap<String, GroupBackup>,
    /// The start of the last backup that could read all groups.
    pub groups_complete_at_ms: i64,
    /// Why some groups have the offsets of an earlier backup.
    pub groups_problem: Option<String>,
    /// The cluster-wide dynamic broker configs.
    pub cluster_configs: Configs,
    /// The broker configs that determine which records a topic keeps by default, wherever they were set.
    #[serde(default)]
    pub retention_defaults: Configs,
    /// The group configs, by group ID.
    pub group_configs: BTreeMap<String, Configs>,
    /// The client metrics subscriptions (KIP-714), by name.
    pub client_metrics: BTreeMap<String, Configs>,
    /// The SCRAM credentials.
    pub users: Vec<UserBackup>,
    /// The ACLs.
    pub acls: Vec<AclBackup>,
    /// The client quotas.
    pub quotas: Vec<QuotaBackup>,
    /// The first unallocated producer ID.
    pub next_producer_id: i64,
    /// The recent losses of records that had been backed up, oldest first.
    #[serde(default)]
    pub losses: Vec<DataLoss>,
    /// What was left out because the backup object would have been too large.
    #[serde(default)]
    pub omission: Option<Omission>,
    /// The earlier backups that may have data which this one lacks, because one after them had to start from nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unread_predecessors: Option<UnreadPredecessors>,
}

/// Backups from which a later one could not inherit. It has neither compared their records with the logs, nor taken over
/// their list of retained backups, so all of them are retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadPredecessors {
    /// The start of the backup that could not inherit.
    pub time_ms: i64,
    /// The sequence number of the last of these backups.
    pub last_sequence: u64,
}

/// Topics, group offsets or group configs that a backup lacks entirely.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Omission {
    /// How much is missing, with an example.
    pub description: String,
    /// The last backup that omitted nothing. It is retained for as long as something is omitted.
    pub last_complete: LastComplete,
}

/// The last backup that omitted nothing, or the first backup if all have omitted something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastComplete {
    /// The start of that backup, in ms since the Unix epoch.
    pub time_ms: i64,
    /// Its ID.
    #[serde(with = "uuid_text")]
    pub backup_id: Uuid,
}

/// A loss of backed-up records in a cluster that kept running, as when every replica of a partition loses its disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DataLoss {
    /// The start of the backup that noticed the loss.
    pub time_ms: i64,
    /// The name of one of the affected partitions.
    pub partition: String,
    /// The ID of the last backup that has the records. That backup is retained for as long as the loss is listed.
    #[serde(with = "uuid_text")]
    pub backup_id: Uuid,
}

/// How a topic's records are backed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Coverage {
    /// The topic is tiered, and each backup uploads all of its records.
    Tiered,
    /// The topic is tiered, but its configs delay or disable uploads.
    TieredWithDelay,
    /// The topic is compacted or belongs to a streams application, and each backup copies its batches.
    Copied,
    /// The topic is compacted, but copying is disabled.
    CopyDisabled,
    /// The topic is neither tiered nor compacted.
    NotTiered,
}

/// A topic in a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicBackup {
    /// The topic name.
    pub name: String,
    /// The topic ID.
    #[serde(with = "uuid_text")]
    pub id: Uuid,
    /// The replication factor, without replicas that a reassignment was adding.
    pub replication_factor: i16,
    /// The highest leader epoch of any partition.
    pub leader_epoch: i32,
    /// The config overrides.
    pub configs: Configs,
    /// The effective `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// How the records are backed up.
    pub coverage: Coverage,
    /// The partitions, by index.
    pub partitions: Vec<PartitionBackup>,
}

/// A partition in a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionBackup {
    /// The log start offset.
    pub log_start: i64,
    /// The high watermark that the backup tried to reach.
    pub high_watermark: i64,
    /// The leader epochs of the log, each with its start offset.
    pub epochs: Vec<(i32, i64)>,
    /// The directories of the partition's remote segments.
    pub directories: Vec<SegmentDirectory>,
    /// The IDs of the remote segments that had records which the log no longer had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub truncated_segments: Vec<SegmentId>,
    /// The batches of a compacted partition.
    pub copy: LogCopy,
    /// The start of the last backup that stored all records of the partition.
    pub complete_at_ms: i64,
    /// Why this backup did not store all records.
    pub problem: Option<String>,
}

impl PartitionBackup {
    /// Returns the leader epochs as a history.
    #[must_use]
    pub fn epoch_history(&self) -> LeaderEpochHistory {
        let entries = self
            .epochs
            .iter()
            .map(|&(epoch, start)| (LeaderEpoch(epoch), Offset(start)));
        LeaderEpochHistory::new(entries.collect())
    }
}

/// The ID of a remote segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentId(#[serde(with = "uuid_text")] pub Uuid);

/// A copy of a compacted log: one full copy, followed by the batches that later backups added.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogCopy {
    /// When the full copy started.
    pub started_at_ms: i64,
    /// The ID of the key pair that encrypts the chunks.
    pub key_pair: Option<String>,
    /// The number of chunks of the full copy.
    pub full_copy_chunks: usize,
    /// All chunks, in offset order.
    pub chunks: Vec<RecordChunk>,
}

/// An object with consecutive record batches of one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecordChunk {
    /// The object key, without the key prefix.
    pub key: String,
    /// The size of the batches.
    pub bytes: u64,
    /// The offset after the last batch.
    pub end_offset: i64,
    /// The leader epoch of the last batch.
    pub last_epoch: i32,
    /// The largest timestamp of the last batch.
    pub last_timestamp_ms: i64,
}

/// The offsets of one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupBackup {
    /// Whether the offsets are the start offsets of a share group (KIP-932) rather than committed offsets.
    pub is_share_group: bool,
    /// The offsets.
    pub offsets: Vec<GroupOffset>,
    /// Whether the group is a streams application whose topics in the backup may include input past these offsets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_later_state: bool,
}

/// A group's offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffset {
    /// The topic ID, so that the offset is never applied to another topic with the same name.
    #[serde(with = "uuid_text")]
    pub topic_id: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The offset of the next record to consume.
    pub offset: i64,
    /// The metadata of the commit.
    pub metadata: String,
}

/// A SCRAM credential (RFC 5802).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserBackup {
    /// The user name.
    pub name: String,
    /// 1 for SCRAM-SHA-256, and 2 for SCRAM-SHA-512.
    pub mechanism: i8,
    /// The iteration count.
    pub iterations: i32,
    /// The salt.
    pub salt: Vec<u8>,
    /// The key that verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// The key that signs the server's response.
    pub server_key: Vec<u8>,
}

/// An ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AclBackup {
    /// Kafka's codes for the resource type, the pattern type, the operation and the permission.
    pub codes: [i8; 4],
    /// The resource name or prefix.
    pub resource: String,
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// The client address, or `*`.
    pub host: String,
}

/// The quotas of one entity.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QuotaBackup {
    /// Pairs of entity type and name, with `None` for the default entity.
    pub entity: Vec<(String, Option<String>)>,
    /// The quotas by name, as decimal text, which unlike a JSON number preserves every `f64`.
    pub values: BTreeMap<String, String>,
}
