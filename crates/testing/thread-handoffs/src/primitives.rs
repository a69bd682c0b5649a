//! The parts of `parking_lot` and `std::sync::atomic` that the included modules use, implemented with `shuttle`.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

const NOT_POISONED: &str = "a panic ends the test, so no lock is poisoned";
const LOCKED: &str = "a guard is unlocked only while it is borrowed";

/// A negative control: a race in a primitive, which loses a wakeup in some schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimitiveBug {
    /// A condition variable releases the lock before it starts to wait.
    UnlockBeforeWait,
    /// `AtomicUsize::try_update` is a load followed by a store.
    NonAtomicUpdate,
}

thread_local! {
    /// Shuttle runs all threads of a test on the test's own operating system thread.
    static ENABLED_BUG: Cell<Option<PrimitiveBug>> = const { Cell::new(None) };
}

impl PrimitiveBug {
    /// Enables this bug for the rest of the calling test.
    pub fn enable(self) {
        ENABLED_BUG.set(Some(self));
    }

    fn is_enabled(self) -> bool {
        ENABLED_BUG.get() == Some(self)
    }
}

/// Replaces `parking_lot::Mutex`.
#[derive(Default)]
pub struct Mutex<T>(shuttle::sync::Mutex<T>);

/// Replaces `parking_lot::MutexGuard`.
pub struct MutexGuard<'a, T> {
    mutex: &'a Mutex<T>,
    inner: Option<shuttle::sync::MutexGuard<'a, T>>,
}

impl<T> Mutex<T> {
    /// Waits for the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard {
            mutex: self,
            inner: Some(self.0.lock().expect(NOT_POISONED)),
        }
    }

    /// Takes the lock, unless another thread holds it.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        let inner = self.0.try_lock().ok()?;
        Some(MutexGuard {
            mutex: self,
            inner: Some(inner),
        })
    }
}

impl<T> MutexGuard<'_, T> {
    /// Releases the lock while `action` runs.
    pub fn unlocked(guard: &mut Self, action: impl FnOnce()) {
        guard.inner = None;
        action();
        *guard = guard.mutex.lock();
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.inner.as_ref().expect(LOCKED)
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.inner.as_mut().expect(LOCKED)
    }
}

/// Replaces `parking_lot::Condvar`.
#[derive(Default)]
pub struct Condvar(shuttle::sync::Condvar);

impl Condvar {
    /// Creates a condition variable without waiters.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Releases the lock until another thread notifies this one.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        if PrimitiveBug::UnlockBeforeWait.is_enabled() {
            MutexGuard::unlocked(guard, || ());
        }

        let inner = guard.inner.take().expect(LOCKED);
        guard.inner = Some(self.0.wait(inner).expect(NOT_POISONED));
    }

    /// Waits like [`Condvar::wait`]. Returns whether it timed out, which it never does: that would hide a lost wakeup.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, _timeout: Duration) -> bool {
        self.wait(guard);
        false
    }

    /// Wakes one waiting thread.
    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        self.0.notify_all();
    }
}

pub(crate) mod atomic {
    use super::PrimitiveBug;
    use std::ops::Deref;

    pub(crate) use shuttle::sync::atomic::{
        AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering, fence,
    };

    #[derive(Default)]
    pub(crate) struct AtomicUsize(shuttle::sync::atomic::AtomicUsize);

    impl AtomicUsize {
        pub(crate) fn try_update(
            &self,
            set_order: Ordering,
            fetch_order: Ordering,
            mut update: impl FnMut(usize) -> Option<usize>,
        ) -> Result<usize, usize> {
            if !PrimitiveBug::NonAtomicUpdate.is_enabled() {
                return self.0.try_update(set_order, fetch_order, update);
            }

            let before = self.0.load(Ordering::SeqCst);
            let after = update(before).ok_or(before)?;
            self.0.store(after, Ordering::SeqCst);
            Ok(before)
        }
    }

    impl Deref for AtomicUsize {
        type Target = shuttle::sync::atomic::AtomicUsize;

        fn deref(&self) -> &Self::Target {
            &self.0
        }
    }
}
