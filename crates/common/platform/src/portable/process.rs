//! The process, its threads and the machine, without `/proc` or a priority for each thread.
#![expect(unsafe_code, reason = "needed for sysconf and gethostname")]

use super::unsupported::needs_linux;
use crate::descriptors::set_soft_limit;
use crate::usage::{MemoryUsage, Process, ProcessUsage};
use rustix::process::{Resource, Signal, getpid, getppid, getrlimit, kill_process};
use std::ffi::CStr;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often [`exit_with_parent`] checks the parent.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The limit on open files that every version of macOS grants (`OPEN_MAX`). The hard limit there is "unlimited", which
/// a process cannot have.
const OPEN_FILES_MAX: u64 = 10_240;
/// The longest host name that POSIX allows, plus the terminating zero.
const HOSTNAME_BUFFER_BYTES: usize = 256;

/// Starts a thread that kills this process soon after its parent process has exited.
///
/// # Errors
/// Fails if the thread cannot be spawned.
#[expect(
    clippy::disallowed_methods,
    reason = "this thread runs outside any async runtime, so that busy tasks cannot delay it"
)]
pub fn exit_with_parent() -> io::Result<()> {
    let parent = getppid();

    let watch = move || {
        // The kernel gives an orphan a new parent.
        while getppid() == parent {
            std::thread::sleep(PARENT_CHECK_INTERVAL);
        }
        kill_process(getpid(), Signal::KILL).expect("a process may always signal itself");
    };

    std::thread::Builder::new()
        .name("parent-watch".to_owned())
        .spawn(watch)
        .map(drop)
}

/// Reports that there is no OOM score.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn raise_oom_score() -> io::Result<()> {
    Err(needs_linux("the OOM score"))
}

/// Raises the limit on open files to at most 10,240, and keeps a limit that is already higher.
#[must_use]
pub fn raise_open_file_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(OPEN_FILES_MAX).min(OPEN_FILES_MAX);

    let is_high_enough = limit.current.is_none_or(|current| current >= wanted);
    if is_high_enough {
        return limit.current;
    }

    set_soft_limit(limit, Some(wanted))
}

/// Returns the machine's RAM in bytes, or `u64::MAX` if the system does not report it.
#[must_use]
pub fn memory_limit_bytes() -> u64 {
    // SAFETY: the call takes no pointers.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };

    match u64::try_from(pages) {
        Ok(pages) => pages.saturating_mul(rustix::param::page_size() as u64),
        Err(_) => u64::MAX,
    }
}

/// Returns `None`, because the free memory is unknown.
#[must_use]
pub fn memory_usage() -> Option<MemoryUsage> {
    None
}

/// Reports that a process's memory cannot be measured. On macOS, the crate's root exports a function that can.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn anonymous_memory_bytes(_process: Process) -> io::Result<usize> {
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "the memory of a process can be measured only on Linux and macOS",
    ))
}

/// Returns no measurements.
#[must_use]
pub fn process_usage() -> ProcessUsage {
    ProcessUsage::default()
}

/// Returns no threads.
#[must_use]
pub fn thread_states() -> Vec<String> {
    Vec::new()
}

/// Returns the name from gethostname(3), or `None` if the machine has none.
#[must_use]
pub fn hostname() -> Option<String> {
    let mut buffer = [0_u8; HOSTNAME_BUFFER_BYTES];
    // SAFETY: the pointer refers to as many writable bytes as the length says.
    let status = unsafe { libc::gethostname(buffer.as_mut_ptr().cast(), buffer.len()) };
    if status != 0 {
        return None;
    }

    let name = CStr::from_bytes_until_nul(&buffer).ok()?.to_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Returns false, which is the safe assumption: other machines may be able to connect.
#[must_use]
pub fn has_only_loopback_interface() -> bool {
    false
}

/// Does nothing, because a nice value would apply to the whole process.
pub fn lower_thread_priority() {}

/// Does nothing, because there is no idle scheduling policy.
pub fn set_idle_priority(_is_idle: bool) {}

/// Leaves the nice value as it is, because it would apply to the whole process.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn raise_thread_nice(_increment: i32) -> io::Result<()> {
    Err(needs_linux("a priority for one thread"))
}

/// A thread of this process, which can be identified but not measured or slowed down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OsThread(u64);

impl OsThread {
    /// Returns the calling thread.
    #[must_use]
    pub fn current() -> OsThread {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        thread_local! {
            static ID: u64 = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        }

        OsThread(ID.with(|id| *id))
    }

    /// Reports that the thread's CPU time is unknown.
    ///
    /// # Errors
    /// Always fails with `Unsupported`.
    pub fn cpu_time(self) -> io::Result<Duration> {
        Err(needs_linux("the CPU time of another thread"))
    }

    /// Leaves the thread's priority as it is.
    ///
    /// # Errors
    /// Always fails with `Unsupported`.
    pub fn lower_priority(self) -> io::Result<()> {
        Err(needs_linux("a priority for one thread"))
    }
}
