//! The options that select what a restore does.

use config::TieredStorageConfig;
use types::Uuid;

/// The cluster whose backup is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupSource {
    /// A cluster that used the target's key prefix, and has stopped. The target takes over the restored segments.
    TakeOver,
    /// A cluster with this other key prefix, under which nothing is ever changed.
    Prefix(String),
    /// The target itself. Only selected topics can be restored from it.
    Own,
}

/// What happens to restored records that are beyond the retention of their topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiredRecords {
    /// The topic is restored without the limit that the records exceed.
    Keep,
    /// The topic is restored with its limits, so the cluster deletes the records.
    Delete,
}

/// The topics to restore into a cluster that may have others.
#[derive(Clone, Debug, Default)]
pub struct TopicSelection {
    /// The names or IDs that the topics had.
    pub topics: Vec<String>,
    /// The name under which to restore the topic, if there is only one.
    pub new_name: Option<String>,
    /// Whether to leave the offsets of groups alone.
    pub skips_groups: bool,
    /// Whether to restore topics whose schemas the cluster does not have under the same IDs.
    pub ignores_schemas: bool,
}

/// Selects what to restore.
pub struct RestoreOptions {
    /// The tiered storage settings of the new cluster.
    pub tiering: TieredStorageConfig,
    /// The cluster whose backup is restored.
    pub source: BackupSource,
    /// The topics to restore, or `None` to restore the whole cluster.
    pub selection: Option<TopicSelection>,
    /// What happens to records that are beyond the retention of their topic.
    pub expired_records: ExpiredRecords,
    /// The ID of the backup, or `None` for the latest.
    pub backup_id: Option<Uuid>,
    /// Whether to accept a backup that is not encrypted although `tiering` enables encryption.
    pub allows_unencrypted: bool,
    /// The current time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
}
