//! The signal that tells a node's periodic threads to exit, and interrupts their sleep.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// A flag that is set when the node stops, and never cleared.
#[derive(Default)]
pub(super) struct StopSignal {
    is_stopping: Mutex<bool>,
    changed: Condvar,
}

impl StopSignal {
    /// Sets the flag and wakes all sleeping threads.
    pub(super) fn stop(&self) {
        *self.is_stopping.lock() = true;
        self.changed.notify_all();
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.is_stopping.lock()
    }

    /// Sleeps for `duration`, or until the node stops. Returns whether the node is still running.
    pub(super) fn sleep(&self, duration: Duration) -> bool {
        let mut is_stopping = self.is_stopping.lock();
        if !*is_stopping && !duration.is_zero() {
            let _timed_out = self.changed.wait_for(&mut is_stopping, duration);
        }

        !*is_stopping
    }
}
