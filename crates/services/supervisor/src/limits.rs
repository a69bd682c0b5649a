//! Limits that a child process puts on itself.

use platform::{Process, anonymous_memory_bytes};
use std::io;
use std::time::Duration;

/// The exit status of a process that has exceeded its memory limit.
pub(crate) const OUT_OF_MEMORY_STATUS: i32 = 3;
/// How often memory usage is checked. A process can exceed its limit by however much memory it starts using between two
/// checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Limits this process's anonymous memory: the process exits if it uses more than `bytes_max`. Also makes this process
/// the OOM killer's first choice when the machine or container runs out of memory.
///
/// The limit is enforced by a thread that polls the resident size. `RLIMIT_AS` and `RLIMIT_DATA` are unsuitable because
/// they count address space that the allocator has only reserved, and a cgroup would need privileges.
///
/// # Errors
/// Fails if the usage cannot be measured or the thread cannot be spawned.
#[expect(
    clippy::disallowed_methods,
    reason = "this thread runs outside any async runtime, so that busy tasks cannot delay it"
)]
pub fn limit_memory(bytes_max: usize) -> io::Result<()> {
    if let Err(error) = platform::raise_oom_score() {
        tracing::debug!(%error, "failed to raise the OOM score");
    }

    // Fail now if the usage cannot be read, because the thread ignores such errors.
    anonymous_memory_bytes(Process::Current)?;

    let watch = move || {
        loop {
            // Ignore read errors, because reading `/proc` fails while the process is out of file descriptors.
            if anonymous_memory_bytes(Process::Current).is_ok_and(|bytes| bytes > bytes_max) {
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
