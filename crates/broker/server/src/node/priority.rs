//! Scheduling priority of the node's background threads.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use std::sync::OnceLock;
use std::time::Duration;

/// Nice value of background threads. They still get a fair share of a busy core, because they may hold locks that
/// others wait for.
const GIVES_WAY: i32 = 5;
/// Time slice requested by background threads. Since Linux 6.12, a waking thread with a shorter slice runs first, and
/// all other threads have a shorter slice by default.
const TURN: Duration = Duration::from_millis(20);

/// The original version of the kernel's `struct sched_attr`.
#[repr(C)]
#[derive(Default)]
struct Attributes {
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
fn set(attributes: Attributes) -> bool {
    let attributes = Attributes { size: size_of::<Attributes>() as u32, ..attributes };
    // SAFETY: the pointer refers to a live value with the layout that the kernel documents and with its size field set.
    // The kernel does not retain it. PID 0 is the calling thread.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0_u32) == 0 }
}

/// Lowers the calling thread's priority below that of the threads that serve clients.
pub(crate) fn give_way() {
    // The whole process may have been started with a higher nice value.
    let nice = rustix::process::getpriority_process(None).map_or(GIVES_WAY, |nice| nice.max(GIVES_WAY));
    if !set(Attributes { nice, runtime: TURN.as_nanos() as u64, ..Attributes::default() }) {
        // If the older call is rejected too, all threads keep the same priority.
        let _ = rustix::process::setpriority_process(None, nice);
    }
}

/// If `only` is set, runs the calling thread only when the core is otherwise idle (`SCHED_IDLE`). Otherwise restores
/// the priority of [`give_way`]. At idle priority, the thread must not hold anything that others wait for.
pub(super) fn in_spare_time(only: bool) {
    if !may_return() {
        return;
    }
    if only { only_in_spare_time() } else { give_way() }
}

fn only_in_spare_time() {
    // On failure the priority is unchanged.
    let _ = set(Attributes { policy: libc::SCHED_IDLE as u32, ..Attributes::default() });
}

/// Returns whether a thread can leave `SCHED_IDLE` again, which needs privileges or a sufficient `RLIMIT_NICE`. Tested
/// once on a throwaway thread.
#[expect(clippy::disallowed_methods, reason = "a thread that ends at once, for what it does may not be undone")]
fn may_return() -> bool {
    static MAY: OnceLock<bool> = OnceLock::new();
    let tried = || {
        only_in_spare_time();
        set(Attributes { nice: GIVES_WAY, ..Attributes::default() })
    };
    *MAY.get_or_init(|| std::thread::spawn(tried).join().unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::GIVES_WAY;
    use super::give_way;
    use super::in_spare_time;
    use super::may_return;

    /// Returns the calling thread's scheduling policy number and nice value.
    fn of_itself() -> (u32, i32) {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        // Skip past the thread name, which may contain anything. The rest starts at field 3.
        let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
        (fields[41 - 3].parse().unwrap(), fields[19 - 3].parse().unwrap())
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of its own, since its priority changes")]
    fn thread_lowers_priority_and_returns_from_idle_policy() {
        let seen = std::thread::spawn(|| {
            let start = of_itself();
            give_way();
            let gives_way = of_itself();
            in_spare_time(true);
            let in_spare_time_only = of_itself();
            in_spare_time(false);
            [start, gives_way, in_spare_time_only, of_itself()]
        });
        let [(ordinary, nice), gives_way, in_spare_time_only, back] = seen.join().unwrap();
        assert_eq!(gives_way, (ordinary, nice.max(GIVES_WAY)));
        let expected = if may_return() { libc::SCHED_IDLE as u32 } else { ordinary };
        assert_eq!((in_spare_time_only.0, back), (expected, gives_way));
    }
}
