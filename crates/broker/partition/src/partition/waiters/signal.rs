//! The signal with which partitions, on any thread, wake a waiting request.
//!
//! `crates/testing/thread-handoffs` also compiles this file, with the atomics and locks of a concurrency checker.

use super::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;
use types::{Clock, MonotonicTime};

/// Wakes a waiting request, or the thread that handles it.
#[derive(Default)]
pub struct WakeupSignal {
    /// The number of notifications still required to wake the request. If the value is 0 or 1, the next notification
    /// wakes the request.
    remaining_notifications: AtomicUsize,
    /// Set when a partition sends a notification that does not guarantee that the awaited condition holds. The woken
    /// request must then check the condition itself.
    needs_recheck: AtomicBool,
    notify: Notify,
    /// A callback invoked instead of waking a request.
    callback: Option<Box<dyn Fn() + Send + Sync>>,
    /// The tokens of the watched partitions that have changed. Each watch adds at most one. See `ReadWatch`.
    changed_tokens: Mutex<Vec<usize>>,
    /// When the follower that waits for this signal last fetched, as a [`MonotonicTime`].
    last_fetch: AtomicU64,
    /// When the last sync of records that the request waits for completed, as a [`MonotonicTime`].
    last_sync: AtomicU64,
    /// The source of `woken_at`, if the request needs that time.
    clock: Option<Arc<dyn Clock>>,
    /// When the last required notification arrived, as a [`MonotonicTime`]. 0 until then.
    woken_at: AtomicU64,
    /// Whether nothing waits for this signal any longer.
    is_closed: AtomicBool,
}

impl WakeupSignal {
    /// Creates a signal that invokes `callback` instead of waking a request. It is invoked with no lock held.
    pub fn with_callback(callback: impl Fn() + Send + Sync + 'static) -> WakeupSignal {
        WakeupSignal {
            callback: Some(Box::new(callback)),
            ..WakeupSignal::default()
        }
    }

    /// Creates a signal that records when it wakes its request. See [`WakeupSignal::woken_at`].
    pub fn with_clock(clock: Arc<dyn Clock>) -> WakeupSignal {
        WakeupSignal {
            clock: Some(clock),
            ..WakeupSignal::default()
        }
    }

    /// Makes the signal wake its request only after `times` more notifications. Earlier notifications are not counted.
    pub fn wake_after_notifications(&self, times: usize) {
        self.woken_at.store(0, Ordering::Relaxed);
        self.remaining_notifications.store(times, Ordering::Release);
    }

    /// Delivers one notification.
    pub fn notify_one(&self) {
        let decrement = |remaining: usize| Some(remaining.saturating_sub(1));
        let before =
            self.remaining_notifications
                .try_update(Ordering::AcqRel, Ordering::Acquire, decrement);
        let is_last = before.is_ok_and(|remaining| remaining <= 1);
        if !is_last {
            return;
        }

        if let Some(clock) = &self.clock {
            self.woken_at.store(clock.monotonic().0, Ordering::Relaxed);
        }

        match &self.callback {
            Some(callback) => callback(),
            None => self.notify.notify_one(),
        }
    }

    /// Records that the next notification does not guarantee that the awaited condition holds, so the request must
    /// check it again.
    pub fn mark_needs_recheck(&self) {
        self.needs_recheck.store(true, Ordering::Release);
    }

    /// Returns whether the request must recheck its condition, and clears the flag.
    pub fn take_needs_recheck(&self) -> bool {
        self.needs_recheck.swap(false, Ordering::AcqRel)
    }

    /// Returns whether all expected notifications arrived and none requires a recheck, so that the request's condition
    /// is satisfied.
    pub fn is_fulfilled(&self) -> bool {
        // A partition sets `needs_recheck` before it notifies, so the count must be read first.
        self.remaining_notifications.load(Ordering::Acquire) == 0
            && !self.needs_recheck.load(Ordering::Acquire)
    }

    /// Returns and clears the tokens of the watched partitions that have changed, in ascending order.
    pub fn take_changed_tokens(&self) -> Vec<usize> {
        // The list keeps its capacity, so that the partitions do not grow it again for each fetch.
        let mut tokens = Vec::from_iter(self.changed_tokens.lock().drain(..));
        tokens.sort_unstable();
        tokens
    }

    /// Records that the follower that waits for this signal has sent a fetch. This keeps it in the ISR of the watched
    /// partitions of which it has all records, although the fetch does not read them.
    pub fn record_follower_fetch(&self, now: MonotonicTime) {
        self.last_fetch.fetch_max(now.0, Ordering::Relaxed);
    }

    /// Returns when the last of the awaited records that have been synced reached the leader's disk. Returns time 0 if
    /// no sync was awaited.
    pub fn last_sync(&self) -> MonotonicTime {
        MonotonicTime(self.last_sync.load(Ordering::Relaxed))
    }

    /// Returns when the request was woken, which can be long before it next runs. Returns `None` if the signal has no
    /// clock, or has not recorded the time yet.
    pub fn woken_at(&self) -> Option<MonotonicTime> {
        match self.woken_at.load(Ordering::Relaxed) {
            0 => None,
            nanos => Some(MonotonicTime(nanos)),
        }
    }

    /// Declares that nothing will wait for this signal again. Each partition drops it when the next fetch watches that
    /// partition, which is cheaper than calling `Partition::unwatch` on all of them.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        *self.changed_tokens.lock() = Vec::new();
    }

    /// Waits until the request is woken. Returns immediately if it was woken since the last call.
    pub async fn notified(&self) {
        self.notify.notified().await;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(super) fn add_changed_token(&self, token: usize) {
        self.changed_tokens.lock().push(token);
    }

    pub(super) fn record_sync(&self, now: MonotonicTime) {
        self.last_sync.fetch_max(now.0, Ordering::Relaxed);
    }

    /// Returns the latest time that was passed to [`WakeupSignal::record_follower_fetch`].
    pub fn last_fetch(&self) -> MonotonicTime {
        MonotonicTime(self.last_fetch.load(Ordering::Relaxed))
    }
}
