//! Keeps a node's memory and files private to its OS user, because they contain keys, passwords and user records. See
//! attack S45 in `docs/internals/attacks.md`.

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, setrlimit, umask};

/// Sets the umask so that new files are not group-writable and not accessible to other users.
pub fn restrict_umask() {
    let before = umask(Mode::empty());
    umask(before | Mode::from_raw_mode(0o027));
}

/// Disables core dumps, because they would contain private keys. The size limit is set to one byte instead of zero,
/// because a limit of zero is ignored when core dumps are piped to a program (see core(5)).
pub fn disable_core_dumps() {
    if let Err(error) = setrlimit(
        Resource::Core,
        Rlimit {
            current: Some(1),
            maximum: Some(1),
        },
    ) {
        tracing::warn!(%error, "failed to disable core dumps; a crash may write the node's keys and passwords to a core file");
    }
}
