//! Wake-up scheduling for the coordinator thread.

use parking_lot::{Condvar, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::{Clock, Monotonic};

/// The maximum time between iterations, so that a clock jump does no harm.
const AT_LEAST: Duration = Duration::from_secs(1);

/// Wakes the coordinator thread for deadlines and new work.
#[derive(Default)]
pub struct Driver {
    state: Mutex<State>,
    woken: Condvar,
    /// The thread's next wake-up time. `u64::MAX` while it is running, so that no deadline set in the meantime is
    /// missed.
    looks_at: AtomicU64,
}

#[derive(Default)]
struct State {
    has_work: bool,
    closing: bool,
}

impl Driver {
    /// Wakes the thread immediately.
    pub(crate) fn wake_now(&self) {
        self.state.lock().has_work = true;
        self.woken.notify_one();
    }

    /// Ensures that the thread wakes no later than `deadline`.
    pub(crate) fn wake_by(&self, deadline: Option<Monotonic>) {
        if deadline.is_some_and(|deadline| deadline.0 < self.looks_at.load(Ordering::Acquire)) {
            self.wake_now();
        }
    }

    /// Stops the thread.
    pub fn close(&self) {
        self.state.lock().closing = true;
        self.woken.notify_one();
    }

    /// Calls `round` repeatedly until closed. `round` returns when it is next due.
    pub fn run(&self, clock: &dyn Clock, mut round: impl FnMut() -> Option<Monotonic>) {
        loop {
            // From here to the end of the iteration, every new deadline triggers another iteration.
            self.looks_at.store(u64::MAX, Ordering::Release);
            self.state.lock().has_work = false;
            let next = round();
            let now = clock.monotonic();
            let at = next.map_or(now.plus(AT_LEAST), |next| next.min(now.plus(AT_LEAST)));
            self.looks_at.store(at.0, Ordering::Release);
            let mut state = self.state.lock();
            if !state.has_work && !state.closing {
                let _timed_out = self.woken.wait_for(&mut state, at.since(now));
            }
            if state.closing {
                return;
            }
        }
    }
}
