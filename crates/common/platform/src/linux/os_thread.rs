//! The CPU time and the scheduling priority of another thread of this process.
#![expect(unsafe_code, reason = "no safe crate wraps these system calls")]

use std::io;
use std::time::Duration;

/// The nice value of a user's threads after the user has exceeded the CPU budget. On a contended core, such a thread
/// gets about a tenth of the time of a normal one.
const LOW_PRIORITY_NICE: i32 = 10;
/// The time slice of those threads. Since Linux 6.12, a waking thread with the default, shorter slice preempts them.
const LOW_PRIORITY_TIME_SLICE: Duration = Duration::from_millis(20);

/// The kernel's identifiers of a thread. They are valid until the thread exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OsThread {
    id: libc::pid_t,
    cpu_clock: libc::clockid_t,
}

impl OsThread {
    /// Returns the calling thread.
    #[must_use]
    pub fn current() -> OsThread {
        let mut cpu_clock = 0;
        // SAFETY: the calling thread is alive, and the pointer refers to a live value.
        let status =
            unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut cpu_clock) };
        assert_eq!(status, 0, "a running thread has a CPU clock");

        // SAFETY: the call has no arguments and cannot fail.
        let id = unsafe { libc::syscall(libc::SYS_gettid) };

        OsThread {
            id: libc::pid_t::try_from(id).expect("a thread ID fits its type"),
            cpu_clock,
        }
    }

    /// Returns the CPU time that the thread has used since it started.
    ///
    /// # Errors
    /// Fails if the thread has exited.
    pub fn cpu_time(self) -> io::Result<Duration> {
        // SAFETY: the struct consists of integers, for which zero is valid.
        let mut time: libc::timespec = unsafe { std::mem::zeroed() };
        // SAFETY: the pointer refers to a live value.
        if unsafe { libc::clock_gettime(self.cpu_clock, &raw mut time) } != 0 {
            return Err(io::Error::last_os_error());
        }

        let seconds = Duration::from_secs(time.tv_sec.unsigned_abs());
        Ok(seconds + Duration::from_nanos(time.tv_nsec.unsigned_abs()))
    }

    /// Lowers the thread's priority. An unprivileged process cannot raise it again.
    ///
    /// # Errors
    /// Fails if the priority is already lower, or if a sandbox forbids the change.
    pub fn lower_priority(self) -> io::Result<()> {
        let attributes = libc::sched_attr {
            size: size_of::<libc::sched_attr>() as u32,
            sched_policy: libc::SCHED_OTHER as u32,
            sched_flags: 0,
            sched_nice: LOW_PRIORITY_NICE,
            sched_priority: 0,
            sched_runtime: LOW_PRIORITY_TIME_SLICE.as_nanos() as u64,
            sched_deadline: 0,
            sched_period: 0,
        };

        // SAFETY: the pointer refers to a live value whose size field is set. The kernel does not retain it.
        let status = unsafe {
            libc::syscall(
                libc::SYS_sched_setattr,
                self.id,
                &raw const attributes,
                0_u32,
            )
        };
        if status == 0 {
            return Ok(());
        }

        // Some sandboxes allow only the older call.
        // SAFETY: the call takes no pointers.
        let status = unsafe {
            libc::setpriority(
                libc::PRIO_PROCESS,
                self.id.unsigned_abs(),
                LOW_PRIORITY_NICE,
            )
        };
        if status != 0 {
            return Err(io::Error::last_os_error());
        }

        Ok(())
    }
}
