//! The memory and the files of a node are for its own user: keys, passwords, and other people's records (S45).

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, setrlimit, umask};

/// Files that are made from now on can neither be read by all users of the machine nor written by the group.
pub fn make_private_files() {
    let before = umask(Mode::empty());
    umask(before | Mode::from_raw_mode(0o027));
}

/// The process leaves no core when it crashes: the keys of its certificates would be in it. A limit of one byte holds
/// also where the system hands cores to a program (core(5)), which a limit of 0 does not.
pub fn leave_no_core() {
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(1), maximum: Some(1) }) {
        tracing::warn!(%error, "failed to disable core dumps; a crash may write the node's keys and passwords to a core file");
    }
}
