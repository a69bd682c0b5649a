//! Cluster backups (`docs/rfcs/0005-cluster-restore.md`): their format, what they contain, and what can be restored.
//!
//! This crate does no I/O. The `backup-runtime` crate accesses the cluster and the object store.

mod access;
mod applications;
mod bucket;
mod capture;
mod format;
mod names;
mod ownership;
mod recovery;
mod retention;
mod selection;
mod transactions;

pub use access::Access;
pub use bucket::{StoredTopic, stored_topics};
pub use capture::{
    SCHEMAS_TOPIC, backups_being_restored, is_backed_up, is_restore_in_progress, truncated_segments,
};
pub use format::{
    AclBackup, Backup, Configs, Coverage, DataLoss, FORMAT_VERSION, GroupBackup, GroupOffset,
    LastComplete, LogCopy, Omission, PartitionBackup, QuotaBackup, RecordChunk, SegmentId,
    TopicBackup, UnreadPredecessors, UserBackup,
};
pub use names::{
    BackupName, CLUSTERS_DIR, RETAINED_BACKUPS, access_key, access_offset, cluster_dir,
    records_dir, unused_chunks,
};
pub use ownership::{Heartbeat, InstanceId, Ownership, OwnershipStatus};
pub use recovery::{LastTransaction, RecoveredLog, current_backups};
pub use retention::{Expiry, RETENTION_CONFIGS, retention_defaults};
pub use selection::{AclChanges, SelectedTopic, SelectionError, acl_changes};

#[cfg(test)]
mod tests;
