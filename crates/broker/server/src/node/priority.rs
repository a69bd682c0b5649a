//! The priority of the node's threads.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use std::sync::OnceLock;
use std::time::Duration;

/// How much a thread gives way to others, as `nice` says it. It still gets a fair part of a busy core, for it may hold
/// what others wait for.
const GIVES_WAY: i32 = 5;
/// How long such a thread would run in one go. Linux (since 6.12) lets a thread that wakes up go first if it asks for
/// shorter turns, as all others do by default.
const TURN: Duration = Duration::from_millis(20);

/// `struct sched_attr` of the kernel, as it was at first.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    /// Of an ordinary thread: how long its turns are, in nanoseconds.
    runtime: u64,
    deadline: u64,
    period: u64,
}

/// Tells the kernel how to treat the calling thread; false where it, or a sandbox, refuses.
fn set(attributes: Attributes) -> bool {
    let attributes = Attributes { size: size_of::<Attributes>() as u32, ..attributes };
    // SAFETY: the pointer is to a live value of the layout that the kernel documents, with its size in it; the kernel
    // keeps nothing of it. 0 is the calling thread.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0_u32) == 0 }
}

/// Lets the threads that serve clients go before the calling one.
pub(crate) fn give_way() {
    // The whole process may have been started to give way by more.
    let nice = rustix::process::getpriority_process(None).map_or(GIVES_WAY, |nice| nice.max(GIVES_WAY));
    if !set(Attributes { nice, runtime: TURN.as_nanos() as u64, ..Attributes::default() }) {
        // Where the older call is refused, too, all threads count alike.
        let _ = rustix::process::setpriority_process(None, nice);
    }
}

/// Lets the calling thread run only while no other wants the core, or else as [`give_way`] says. It must hold nothing
/// meanwhile that others wait for.
pub(super) fn in_spare_time(only: bool) {
    if !may_return() {
        return;
    }
    if only { only_in_spare_time() } else { give_way() }
}

fn only_in_spare_time() {
    // A refusal leaves it as it is.
    let _ = set(Attributes { policy: libc::SCHED_IDLE as u32, ..Attributes::default() });
}

/// Whether a thread that went there may come back: without rights it needs a limit, `RLIMIT_NICE`. A thread that ends
/// at once finds out.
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

    /// The policy of the calling thread by the kernel's number, and its nice value.
    fn of_itself() -> (u32, i32) {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        // After the name, which may hold anything: the fields from the third on.
        let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
        (fields[41 - 3].parse().unwrap(), fields[19 - 3].parse().unwrap())
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of its own, since its priority changes")]
    fn a_thread_gives_way_and_comes_back_from_its_spare_time() {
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
