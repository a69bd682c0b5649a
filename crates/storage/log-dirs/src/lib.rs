//! A node's log directories and their per-disk background work: group commit, flushing, free space tracking, removal of
//! deleted logs, cold reads and recovery progress.
//!
//! This crate deals with log directories and log files, not with topics or requests. A partition takes part through the
//! [`GroupCommitMember`] trait.

mod cold_reads;
mod committer;
mod deletions;
mod flusher;
mod log_dir;
mod recovery;
mod send_file;
mod space_budget;

pub use cold_reads::ColdReadPrefetcher;
pub use committer::{Committer, GroupCommit, GroupCommitMember, LAG_MS_MAX};
pub use deletions::PendingDeletions;
pub use flusher::{FlushTasks, Flusher};
pub use log_dir::LogDirHandle;
pub use recovery::RecoveryProgress;
pub use send_file::SegmentFile;
pub use space_budget::DiskSpaceBudget;
