//! The one measurement that the services need and that POSIX lacks.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use crate::usage::Process;
use std::io;

/// Returns a process's physical footprint: its anonymous memory, including the part that is compressed.
///
/// # Errors
/// Fails if the process has exited or belongs to another user.
pub fn anonymous_memory_bytes(process: Process) -> io::Result<usize> {
    let id = match process {
        Process::Current => std::process::id(),
        Process::Id(id) => id,
    };
    let id = libc::pid_t::try_from(id).map_err(io::Error::other)?;

    // SAFETY: the struct consists of integers, for which zero is valid.
    let mut usage: libc::rusage_info_v0 = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer refers to a live value of the type that this flavor fills. The kernel does not retain it.
    let status =
        unsafe { libc::proc_pid_rusage(id, libc::RUSAGE_INFO_V0, (&raw mut usage).cast()) };
    if status != 0 {
        return Err(io::Error::last_os_error());
    }

    usize::try_from(usage.ri_phys_footprint).map_err(io::Error::other)
}
