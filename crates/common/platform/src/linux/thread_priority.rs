//! Scheduling priority of the node's background threads.
#![expect(unsafe_code, reason = "no safe crate wraps this system call")]

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

/// The nice value of background threads. It is moderate so that they still get a reasonable share of a busy core,
/// because they may hold locks that other threads wait for.
const BACKGROUND_NICE: i32 = 5;
/// The scheduler time slice that background threads request. It is deliberately longer than the default. Since Linux
/// 6.12, a waking thread with a shorter slice runs first, so all other threads take precedence over background threads.
const BACKGROUND_TIME_SLICE: Duration = Duration::from_millis(20);

/// The original version of the kernel's `struct sched_attr`.
#[repr(C)]
#[derive(Default)]
struct SchedAttr {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    /// For a normal thread, the time slice in nanoseconds.
    runtime: u64,
    deadline: u64,
    period: u64,
}

/// Sets the calling thread's scheduling attributes. Returns false if the kernel or a sandbox rejects the call.
fn set_sched_attr(attributes: SchedAttr) -> bool {
    let attributes = SchedAttr {
        size: size_of::<SchedAttr>() as u32,
        ..attributes
    };
    // SAFETY: the pointer refers to a live value with the layout that the kernel documents and with its size field set.
    // The kernel does not retain it. PID 0 is the calling thread.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0_u32) == 0 }
}

/// Lowers the calling thread's priority below that of the threads that serve clients.
pub fn lower_thread_priority() {
    // Keep the current nice value if it is already higher, as it is when the whole process was started at low priority.
    let nice = rustix::process::getpriority_process(None)
        .map_or(BACKGROUND_NICE, |nice| nice.max(BACKGROUND_NICE));

    let is_set = set_sched_attr(SchedAttr {
        nice,
        runtime: BACKGROUND_TIME_SLICE.as_nanos() as u64,
        ..SchedAttr::default()
    });
    if !is_set {
        // Fall back to `setpriority` if `sched_setattr` is rejected. If that fails too, this thread keeps the same
        // priority as all others.
        let _ = rustix::process::setpriority_process(None, nice);
    }
}

/// Adds `increment` to the nice value of the calling thread, and of no other.
///
/// # Errors
/// Fails if a sandbox forbids the change.
pub fn raise_thread_nice(increment: i32) -> io::Result<()> {
    rustix::process::nice(increment)?;
    Ok(())
}

/// If `is_idle` is true, switches the calling thread to `SCHED_IDLE`, so that it runs only when its core has nothing
/// else to do. If false, restores the priority set by [`lower_thread_priority`]. While at idle priority, the thread
/// must not hold anything that other threads wait for.
pub fn set_idle_priority(is_idle: bool) {
    if !can_leave_sched_idle() {
        return;
    }

    if is_idle {
        enter_sched_idle()
    } else {
        lower_thread_priority()
    }
}

fn enter_sched_idle() {
    // On failure the priority is unchanged.
    let _ = set_sched_attr(SchedAttr {
        policy: libc::SCHED_IDLE as u32,
        ..SchedAttr::default()
    });
}

/// Returns whether a thread can return from `SCHED_IDLE` to normal scheduling, which needs privileges or a sufficient
/// `RLIMIT_NICE`. The first call finds out by trying it on a temporary thread.
#[expect(
    clippy::disallowed_methods,
    reason = "a short-lived probe thread, because its priority change may be irreversible"
)]
fn can_leave_sched_idle() -> bool {
    static CAN_LEAVE_IDLE: OnceLock<bool> = OnceLock::new();
    let probe = || {
        enter_sched_idle();
        set_sched_attr(SchedAttr {
            nice: BACKGROUND_NICE,
            ..SchedAttr::default()
        })
    };
    *CAN_LEAVE_IDLE.get_or_init(|| std::thread::spawn(probe).join().unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::BACKGROUND_NICE;
    use super::can_leave_sched_idle;
    use super::lower_thread_priority;
    use super::set_idle_priority;

    /// Returns the calling thread's scheduling policy number and nice value.
    fn current_policy_and_nice() -> (u32, i32) {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        // Skip the thread name (field 2), which may contain spaces and parentheses. The first element of `fields` is
        // therefore field 3.
        let fields: Vec<&str> = stat
            .rsplit_once(')')
            .unwrap()
            .1
            .split_whitespace()
            .collect();
        (
            fields[41 - 3].parse().unwrap(),
            fields[19 - 3].parse().unwrap(),
        )
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "the test needs its own thread because it changes the thread's priority"
    )]
    fn thread_lowers_priority_and_returns_from_idle_policy() {
        let seen = std::thread::spawn(|| {
            let start = current_policy_and_nice();
            lower_thread_priority();
            let lowered = current_policy_and_nice();
            set_idle_priority(true);
            let in_spare_time_only = current_policy_and_nice();
            set_idle_priority(false);
            [
                start,
                lowered,
                in_spare_time_only,
                current_policy_and_nice(),
            ]
        });
        let [(ordinary, nice), lowered, in_spare_time_only, back] = seen.join().unwrap();
        assert_eq!(lowered, (ordinary, nice.max(BACKGROUND_NICE)));
        let expected = if can_leave_sched_idle() {
            libc::SCHED_IDLE as u32
        } else {
            ordinary
        };
        assert_eq!((in_spare_time_only.0, back), (expected, lowered));
    }
}
