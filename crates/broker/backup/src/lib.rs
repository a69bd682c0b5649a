//! Cluster backups (`docs/rfcs/0005-cluster-restore.md`): their format, what they contain, and what can be restored.
//!
//! This crate does no I/O. The `backup-runtime` crate accesses the cluster and the object store.

mod capture;
mod format;
mod names;
mod ownership;
mod recovery;

pub use capture::{SCHEMAS_TOPIC, is_backed_up, is_restore_in_progress, retention_defaults};
pub use format::{
    AclBackup, Backup, Configs, Coverage, DataLoss, FORMAT_VERSION, GroupBackup, GroupOffset,
    LastComplete, LogCopy, Omission, PartitionBackup, QuotaBackup, RecordChunk, TopicBackup,
    UserBackup,
};
pub use names::{
    BackupName, CLUSTERS_DIR, RETAINED_BACKUPS, cluster_dir, records_dir, unused_chunks,
};
pub use ownership::{Heartbeat, InstanceId, Ownership, OwnershipStatus};
pub use recovery::{RecoveredLog, current_backups};

#[cfg(test)]
mod tests;
