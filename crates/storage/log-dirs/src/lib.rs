//! A node's log directories and their per-disk background work: group commit, flushing, free space tracking, removal of
//! deleted logs, cold reads and recovery progress.
//!
//! This crate deals with log directories and log files, not with topics or requests. A partition takes part through the
//! [`Commit`] trait.

mod cold_reads;
mod committer;
mod deletions;
mod flusher;
mod log_dir;
mod recovery;
mod room;
mod send_file;

pub use cold_reads::ColdReads;
pub use committer::{Commit, Committer, LAG_MS_MAX, Round};
pub use deletions::PendingDeletions;
pub use flusher::{Flusher, Wanted};
pub use log_dir::LogDirHandle;
pub use recovery::RecoveryProgress;
pub use room::DiskSpaceBudget;
pub use send_file::SegmentFile;
