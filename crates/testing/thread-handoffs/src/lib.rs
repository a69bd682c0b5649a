//! Compiles the production source files that hand work from one thread to another, with the locks and atomics of the
//! `shuttle` concurrency checker. The tests are in `tests/handoffs.rs`. See docs/internals/simulation.md.
//!
//! The files are unchanged. Their imports of `parking_lot` and `super::atomic` resolve to this crate's replacements.

// `--all-targets` also checks this library as a test, which would include the unit tests of those files.
#![cfg(not(test))]

extern crate self as parking_lot;

mod primitives;

#[path = "../../../storage/log-dirs/src"]
#[allow(
    dead_code,
    reason = "other modules of the original crate use these items"
)]
mod log_dirs {
    pub(crate) mod committer;
    pub(crate) mod sync_latency;
}

#[path = "../../../broker/partition/src/partition/waiters"]
#[allow(
    dead_code,
    reason = "other modules of the original crate use these items"
)]
mod waiters {
    use crate::primitives::atomic;

    pub(crate) mod signal;
}

#[path = "../../../broker/partition/src/partition"]
#[expect(
    dead_code,
    reason = "other modules of the original crate use these items"
)]
mod partition {
    use crate::primitives::atomic;

    pub(crate) mod commit_gate;

    /// Stands in for the partition to which a gate refers.
    pub struct Partition;
}

#[path = "../../../broker/coordinator-runtime/src/coordinators/host"]
mod host {
    use crate::primitives::atomic;

    pub(crate) mod pending_high_watermark;
}

pub use host::pending_high_watermark::PendingHighWatermark;
pub use log_dirs::committer::{Committer, GroupCommit, GroupCommitMember};
pub use log_dirs::sync_latency::SyncTotals;
pub use partition::Partition;
pub use partition::commit_gate::CommitGate;
pub use primitives::{Condvar, Mutex, MutexGuard, PrimitiveBug};
pub use waiters::signal::WakeupSignal;
