//! A node's log directories and the background work for each disk: group commit (one fsync shared by many writes),
//! flushing, free space tracking, removal of deleted logs, reads of data that is not in the page cache, and recovery
//! progress.
//!
//! This crate deals with log directories and log files, not with topics or requests. A partition takes part in group
//! commit through the [`GroupCommitMember`] trait.

mod cold_reads;
mod committer;
mod deletions;
mod flusher;
mod log_dir;
mod recovery;
mod send_file;
mod space_budget;
mod space_monitor;
mod stall;
mod sync_latency;
mod worker_pool;

pub use cold_reads::ColdReadPrefetcher;
pub use committer::{Committer, GroupCommit, GroupCommitMember, LAG_MS_MAX};
pub use deletions::PendingDeletions;
pub use flusher::{FLUSH_BATCH_LOGS, FlushBatch, FlushTasks, Flusher};
pub use log_dir::{LogDirHandle, SharedLogDir};
pub use recovery::RecoveryProgress;
pub use send_file::SegmentFile;
pub use space_budget::{DiskSpaceBudget, DiskWriter, SpaceReservation};
pub use stall::{DiskOperations, OperationTracker, StallDetector, StallEvent};
pub use sync_latency::SyncTotals;
pub use worker_pool::WorkerPool;
