//! Hands a new high watermark to the thread that holds a shard's lock, so that the reporting thread never waits.
//!
//! A thread must call [`PendingHighWatermark::try_take`] after it has raised the offset, and each time after it has
//! released the lock. An offset is then never left pending while the lock is free.
//!
//! `crates/testing/thread-handoffs` also compiles this file, with the atomics and locks of a concurrency checker.

use super::atomic::{AtomicI64, Ordering, fence};
use parking_lot::{Mutex, MutexGuard};
use types::Offset;

/// The highest high watermark that has been reported and not yet applied.
pub struct PendingHighWatermark(AtomicI64);

impl Default for PendingHighWatermark {
    fn default() -> Self {
        Self(AtomicI64::new(Offset::NONE.0))
    }
}

impl PendingHighWatermark {
    /// Makes `offset` the pending high watermark, unless a higher one is pending.
    pub fn raise(&self, offset: Offset) {
        self.0.fetch_max(offset.0, Ordering::SeqCst);
    }

    /// Locks `shard` and takes the pending high watermark. Returns `None` if there is none, or if another thread holds
    /// the lock. That thread then takes it.
    pub fn try_take<'a, T>(&self, shard: &'a Mutex<T>) -> Option<(MutexGuard<'a, T>, Offset)> {
        // One thread stores an offset and then tries the lock, while another unlocks and then loads the offset. The
        // fence ensures that at least one of them sees what the other did.
        fence(Ordering::SeqCst);
        if self.0.load(Ordering::SeqCst) == Offset::NONE.0 {
            return None;
        }

        let guard = shard.try_lock()?;

        // This is `Offset::NONE` if another thread has taken the offset since the check above.
        let offset = Offset(self.0.swap(Offset::NONE.0, Ordering::SeqCst));
        Some((guard, offset))
    }
}
