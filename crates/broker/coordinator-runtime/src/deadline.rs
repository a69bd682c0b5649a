//! A deadline that the coordinator thread can read without taking the lock of the state that it belongs to.

use std::sync::atomic::{AtomicU64, Ordering};
use types::MonotonicTime;

/// The stored value that stands for `None`.
const NO_DEADLINE: u64 = u64::MAX;

/// An atomic `Option<MonotonicTime>`.
pub(crate) struct AtomicDeadline(AtomicU64);

impl AtomicDeadline {
    pub(crate) fn new(deadline: Option<MonotonicTime>) -> Self {
        Self(AtomicU64::new(encode(deadline)))
    }

    pub(crate) fn get(&self) -> Option<MonotonicTime> {
        match self.0.load(Ordering::Acquire) {
            NO_DEADLINE => None,
            nanos => Some(MonotonicTime(nanos)),
        }
    }

    pub(crate) fn set(&self, deadline: Option<MonotonicTime>) {
        self.0.store(encode(deadline), Ordering::Release);
    }

    /// Returns whether there is a deadline, and `now` has reached it.
    pub(crate) fn is_due(&self, now: MonotonicTime) -> bool {
        self.get().is_some_and(|deadline| deadline <= now)
    }
}

fn encode(deadline: Option<MonotonicTime>) -> u64 {
    deadline.map_or(NO_DEADLINE, |MonotonicTime(nanos)| nanos)
}
