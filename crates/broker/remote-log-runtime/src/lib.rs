//! Tiered storage (KIP-405). A node uploads the closed segments of the partitions that it leads to an object store, and
//! reads them back for consumers.
//! Each node builds its state by replaying `__remote_log_metadata` for the partitions that it hosts. The `remote_log`
//! crate decides what to upload and delete. The leader first writes each decision to the metadata topic, and acts on it
//! only after reading that record back.
//! Uploads and reads run on separate threads, so they do not wait for each other and no event loop waits for the store.

mod backoffs;
mod backup_requests;
mod backup_status;
mod backups;
mod deletions;
mod error;
mod forgotten_topics;
mod leader_tasks;
mod manager;
mod metadata_cache;
mod metadata_entries;
mod metadata_topic;
mod orphan_schedule;
mod partitions;
mod pending_uploads;
mod problems;
mod reads;
mod resume;
mod state;
mod status;
mod store_check;
mod undelete;

pub use backups::start_backups;
pub use leader_tasks::{LocalClusterAccess, run};
pub use manager::{OUTDATED_METADATA, RemoteLogManager};
pub use reads::{
    RemoteReadRequest, TieredRecords, delay_error_response, start_read, to_file_range, wait_max,
};
pub use remote_storage::RemoteSegmentRef;
pub use state::RemoteLogAuxState;
