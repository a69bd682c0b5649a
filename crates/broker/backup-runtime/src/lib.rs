//! Takes cluster backups and restores them (`docs/rfcs/0005-cluster-restore.md`), as a client of the cluster and of its
//! object store. A broker runs [`BackupJob`], and `thalweg cluster restore` runs [`RestorePlan`].

mod error;
mod job;
mod metadata_topic;
mod restore;
mod store;

pub use error::BackupError;
pub use job::{BackupJob, MAX_PARTITIONS_PER_REQUEST};
pub use metadata_topic::create_metadata_topic;
pub use restore::{
    BackupSource, ExpiredRecords, RestoreOptions, RestorePlan, TopicSelection, UnrestoredTopic,
};
pub use store::BackupStore;
