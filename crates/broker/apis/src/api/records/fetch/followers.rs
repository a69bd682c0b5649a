//! Tracks the delayed follower fetches on this node, so that a follower can complete them early.
//!
//! A follower cannot add a partition to its session until its current fetch completes. It therefore sends a *nudge*: a
//! Fetch with no session and no partitions, which completes the delayed fetch immediately. Without this, a new leader's
//! first acks=all write could wait for `replica.fetch.wait.max.ms`. Apache Kafka returns an empty response to a nudge,
//! and its followers never send one.

use super::plan::FetchPlan;
use crate::Broker;
use parking_lot::Mutex;
use partition::partition::WakeupSignal;
use std::sync::Arc;
use types::NodeId;

/// The follower fetches that are waiting for records. Their number is bounded by the limits on connections and on
/// pipelined requests.
#[derive(Default)]
pub struct DelayedFollowerFetches(Mutex<Vec<(NodeId, Arc<WakeupSignal>)>>);

/// A guard that keeps a delayed follower fetch registered until the guard is dropped.
pub(super) struct DelayedFetchGuard {
    broker: Arc<Broker>,
    signal: Arc<WakeupSignal>,
}

impl Drop for DelayedFetchGuard {
    fn drop(&mut self) {
        let mut waiting = self.broker.delayed_follower_fetches.0.lock();

        // Remove only one entry, because the fetches of a session share their signal.
        let position = waiting
            .iter()
            .position(|(_, signal)| Arc::ptr_eq(signal, &self.signal));
        if let Some(position) = position {
            waiting.swap_remove(position);
        }
    }
}

/// Registers a follower fetch that is about to wait. Returns `None` for a consumer fetch.
pub(super) fn register_delayed_fetch(
    broker: &Arc<Broker>,
    plan: &FetchPlan,
) -> Option<DelayedFetchGuard> {
    let follower = plan.follower?.node;
    let signal = plan.session.signal();

    let DelayedFollowerFetches(waiting) = &broker.delayed_follower_fetches;
    waiting.lock().push((follower, Arc::clone(signal)));

    Some(DelayedFetchGuard {
        broker: Arc::clone(broker),
        signal: Arc::clone(signal),
    })
}

/// Completes a follower's delayed fetches.
pub(super) fn complete_delayed_fetches(broker: &Broker, follower: NodeId) {
    let waiting = broker.delayed_follower_fetches.0.lock();

    for (node, signal) in waiting.iter() {
        if *node == follower {
            signal.mark_needs_recheck();
            signal.notify_one();
        }
    }
}
