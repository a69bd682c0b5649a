//! Cluster mirroring: copies another cluster's topics with their offsets (`docs/rfcs/0004-mirroring.md`).
//!
//! Every broker runs two tasks, each on its own thread:
//!
//! - [`MirrorManager::run_leaders`] fetches the mirrored partitions that the broker leads.
//! - [`MirrorManager::run_coordinator`] is idle unless the broker leads `__thalweg_mirrors`. It then copies topics,
//!   configs, ACLs and group offsets, maintains the recovery point, and drives cutovers. On every broker, it also
//!   responds to VerifyMirror.

mod cluster;
mod coordinator;
mod entry_points;
mod leaders;
mod manager;
mod published_progress;
mod schema_log;
mod source_security;
mod source_topics;
mod task_guard;
mod timing;
mod verification;

pub use manager::MirrorManager;
