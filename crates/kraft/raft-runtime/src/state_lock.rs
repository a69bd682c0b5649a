//! The lock around the quorum's state.
//!
//! Threads that do disk I/O hold it during their calls, so it can stay locked for as long as the disk is slow. Event
//! loops and the heartbeat thread must not block on it. They wait asynchronously, or try again later.

use parking_lot::{Mutex, MutexGuard};
use std::ops::{Deref, DerefMut};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a thread that must stay responsive waits for the lock. Long enough for the current holder to finish, unless
/// the holder is blocked on disk I/O.
const TRY_LOCK_TIMEOUT: Duration = Duration::from_millis(2);

pub(crate) struct StateLock<T> {
    state: Mutex<T>,
    released: Notify,
}

/// A guard for the locked quorum state. Its fields are dropped in declaration order, so the mutex is released before
/// waiters are woken.
pub(crate) struct StateGuard<'a, T> {
    state: MutexGuard<'a, T>,
    _wake: WakeOnDrop<'a>,
}

struct WakeOnDrop<'a>(&'a Notify);

impl<T> StateLock<T> {
    pub(crate) fn new(state: T) -> Self {
        Self {
            state: Mutex::new(state),
            released: Notify::new(),
        }
    }

    /// Blocks until the lock is acquired. The holder may be doing disk I/O, so call this only from threads that are
    /// allowed to block on the disk.
    pub(crate) fn lock(&self) -> StateGuard<'_, T> {
        self.guard(self.state.lock())
    }

    /// Returns `None` if the lock does not become free within [`TRY_LOCK_TIMEOUT`].
    pub(crate) fn try_lock(&self) -> Option<StateGuard<'_, T>> {
        self.state
            .try_lock_for(TRY_LOCK_TIMEOUT)
            .map(|state| self.guard(state))
    }

    /// Waits for the lock without blocking the thread.
    pub(crate) async fn lock_async(&self) -> StateGuard<'_, T> {
        loop {
            let released = self.released.notified();
            if let Some(state) = self.state.try_lock() {
                return self.guard(state);
            }
            released.await;
        }
    }

    pub(crate) fn is_locked(&self) -> bool {
        self.state.is_locked()
    }

    fn guard<'a>(&'a self, state: MutexGuard<'a, T>) -> StateGuard<'a, T> {
        StateGuard {
            state,
            _wake: WakeOnDrop(&self.released),
        }
    }
}

impl<T> Deref for StateGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.state
    }
}

impl<T> DerefMut for StateGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.state
    }
}

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}
