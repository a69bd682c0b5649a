//! Settings that a process changes for itself.

use crate::descriptors::set_soft_limit;
use rustix::process::{Resource, Signal, getrlimit, set_parent_process_death_signal};
use std::io;

/// Makes the kernel kill this process when the parent thread that spawned it ends, even if the parent is killed with
/// `kill -9`.
///
/// # Errors
/// Fails if a sandbox forbids prctl(2).
pub fn exit_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Makes this process the OOM killer's first choice.
///
/// # Errors
/// Fails if `/proc` is not mounted or is read-only.
pub fn raise_oom_score() -> io::Result<()> {
    std::fs::write("/proc/self/oom_score_adj", "1000")
}

/// Raises the limit on open files as far as it is allowed. Returns the limit that then applies, or `None` for no limit.
#[must_use]
pub fn raise_open_file_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    set_soft_limit(limit, limit.maximum)
}
