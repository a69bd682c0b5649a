//! Wake-up scheduling for the coordinator thread.

use parking_lot::{Condvar, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::{Clock, MonotonicTime};

/// The maximum time that the coordinator thread sleeps between iterations. It limits how long a clock jump can delay a
/// timer.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Wakes the coordinator thread for deadlines and new work.
#[derive(Default)]
pub struct CoordinatorWaker {
    state: Mutex<WakerState>,
    wakeup: Condvar,
    /// When the coordinator thread will next wake up. The value is `u64::MAX` while the thread is running, so that any
    /// deadline set during an iteration triggers another iteration.
    next_wakeup: AtomicU64,
}

#[derive(Default)]
struct WakerState {
    has_work: bool,
    is_closing: bool,
}

impl CoordinatorWaker {
    /// Wakes the thread immediately.
    pub(crate) fn wake_now(&self) {
        self.state.lock().has_work = true;
        self.wakeup.notify_one();
    }

    /// Ensures that the thread wakes no later than `deadline`.
    pub(crate) fn wake_no_later_than(&self, deadline: Option<MonotonicTime>) {
        if deadline.is_some_and(|deadline| deadline.0 < self.next_wakeup.load(Ordering::Acquire)) {
            self.wake_now();
        }
    }

    /// Stops the thread.
    pub fn close(&self) {
        self.state.lock().is_closing = true;
        self.wakeup.notify_one();
    }

    /// Calls `round` repeatedly until the waker is closed. `round` returns the time at which it should next be called.
    pub fn run(&self, clock: &dyn Clock, mut round: impl FnMut() -> Option<MonotonicTime>) {
        loop {
            // From here to the end of the iteration, every new deadline triggers another iteration.
            self.next_wakeup.store(u64::MAX, Ordering::Release);
            self.state.lock().has_work = false;
            let deadline = round();

            let now = clock.monotonic();
            let latest = now.plus(MAX_SLEEP);
            let wake_at = deadline.unwrap_or(latest).min(latest);
            self.next_wakeup.store(wake_at.0, Ordering::Release);

            let mut state = self.state.lock();
            if !state.has_work && !state.is_closing {
                let _timed_out = self.wakeup.wait_for(&mut state, wake_at.since(now));
            }
            if state.is_closing {
                return;
            }
        }
    }
}
