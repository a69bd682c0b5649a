//! Tracks the delayed follower fetches on this node, so that a follower can complete them early.
//!
//! A follower cannot add a partition to its session until its current fetch completes. It therefore sends a *nudge*: a
//! Fetch with no session and no partitions, which completes the delayed fetch immediately. Without this, a new leader's
//! first acks=all write could wait for `replica.fetch.wait.max.ms`. Apache Kafka returns an empty response to a nudge,
//! and its followers never send one.

use parking_lot::Mutex;
use partition::partition::WakeupSignal;
use std::sync::Arc;
use types::NodeId;

/// The follower fetches that are waiting for records. Their number is bounded by the limits on connections and on
/// pipelined requests.
#[derive(Clone, Default)]
pub struct DelayedFollowerFetches(Arc<Mutex<Vec<DelayedFetch>>>);

struct DelayedFetch {
    follower: NodeId,
    signal: Arc<WakeupSignal>,
}

impl DelayedFollowerFetches {
    /// Registers a follower's fetch that is about to wait for `signal`.
    pub(crate) fn register(
        &self,
        follower: NodeId,
        signal: &Arc<WakeupSignal>,
    ) -> DelayedFetchGuard {
        self.0.lock().push(DelayedFetch {
            follower,
            signal: Arc::clone(signal),
        });

        DelayedFetchGuard {
            fetches: self.clone(),
            signal: Arc::clone(signal),
        }
    }

    /// Completes a follower's delayed fetches.
    pub(crate) fn complete(&self, follower: NodeId) {
        let waiting = self.0.lock();

        for fetch in waiting.iter() {
            if fetch.follower == follower {
                fetch.signal.mark_needs_recheck();
                fetch.signal.notify_one();
            }
        }
    }
}

/// A guard that keeps a delayed follower fetch registered until the guard is dropped.
pub(crate) struct DelayedFetchGuard {
    fetches: DelayedFollowerFetches,
    signal: Arc<WakeupSignal>,
}

impl Drop for DelayedFetchGuard {
    fn drop(&mut self) {
        let mut waiting = self.fetches.0.lock();

        // Remove only one entry, because the fetches of a session share their signal.
        let position = waiting
            .iter()
            .position(|fetch| Arc::ptr_eq(&fetch.signal, &self.signal));
        if let Some(position) = position {
            waiting.swap_remove(position);
        }
    }
}
