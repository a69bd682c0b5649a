//! The log dirs of a node, and the work that belongs to a disk and not to a request: group commit, flushing, the room
//! that is left, the removal of deleted logs, reads of cold data, the progress of recovery.
//!
//! It knows log dirs and files of logs. It knows neither topics nor requests: a partition takes part as a [`Commit`].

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
pub use deletions::Deletions;
pub use flusher::{Flusher, Wanted};
pub use log_dir::LogDirHandle;
pub use recovery::RecoveryProgress;
pub use room::Room;
pub use send_file::SegmentFile;
