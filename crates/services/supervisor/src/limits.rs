//! Limits that a child process puts on itself.

use rustix::process::{Signal, set_parent_process_death_signal};
use std::io;
use std::time::Duration;

/// The exit status of a process that has exceeded its memory limit.
pub(crate) const OUT_OF_MEMORY_STATUS: i32 = 3;
/// How often memory usage is checked. A process can exceed its limit by however much memory it starts using between two
/// checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Makes the kernel kill this process when the parent thread that spawned it ends, even if the parent is killed with
/// `kill -9`.
///
/// # Errors
/// Fails if a sandbox forbids prctl(2).
pub fn exit_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Limits this process's anonymous memory: the process exits if it uses more than `bytes_max`. Also makes this process
/// the OOM killer's first choice when the machine or container runs out of memory.
///
/// The limit is enforced by a thread that polls the resident size. `RLIMIT_AS` and `RLIMIT_DATA` are unsuitable because
/// they count address space that the allocator has only reserved, and a cgroup would need privileges.
///
/// # Errors
/// Fails if `/proc` is not mounted or the thread cannot be spawned.
#[expect(
    clippy::disallowed_methods,
    reason = "this thread runs outside any async runtime, so that busy tasks cannot delay it"
)]
pub fn limit_memory(bytes_max: usize) -> io::Result<()> {
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::debug!(%error, "failed to raise the OOM score");
    }

    // Fail now if the usage cannot be read, because the thread ignores such errors.
    anonymous_rss_bytes("self")?;

    let watch = move || {
        loop {
            // Ignore read errors, because reading `/proc` fails while the process is out of file descriptors.
            if anonymous_rss_bytes("self").is_ok_and(|bytes| bytes > bytes_max) {
                // Exit without logging, because logging could block on a full pipe. The parent process reports the exit
                // status.
                std::process::exit(OUT_OF_MEMORY_STATUS);
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    };

    std::thread::Builder::new()
        .name("memory-limit".to_owned())
        .spawn(watch)
        .map(drop)
}

/// Returns a process's anonymous (not file-backed) resident memory. `process` is a PID or `self`.
pub(crate) fn anonymous_rss_bytes(process: impl std::fmt::Display) -> io::Result<usize> {
    let statm = std::fs::read_to_string(format!("/proc/{process}/statm"))?;
    let pages = |field| {
        statm
            .split(' ')
            .nth(field)
            .and_then(|pages| pages.parse::<usize>().ok())
    };

    let (Some(resident), Some(shared)) = (pages(1), pages(2)) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    Ok(resident.saturating_sub(shared) * rustix::param::page_size())
}
