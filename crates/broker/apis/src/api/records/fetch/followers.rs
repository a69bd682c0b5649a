//! Tracks the delayed follower fetches on this node, and the idle partitions in their fetch sessions. A partition is
//! idle if the follower is fully caught up on it.
//!
//! A delayed fetch watches only the partitions that it has read. Two other events can wake it:
//!
//! - An idle partition changes. The partition is marked as active in the session again, and the fetch then reads it
//!   too.
//! - The follower has a new partition to replicate, but cannot add it until its current fetch completes. The follower
//!   then sends a *nudge*: a Fetch with no session and no partitions, which completes the delayed fetch immediately.
//!   Without this, a new leader's first acks=all write could wait for `replica.fetch.wait.max.ms`. Apache Kafka returns
//!   an empty response to a nudge, and its followers never send one.

use super::plan::{FetchPlan, FetchTarget};
use crate::Broker;
use parking_lot::Mutex;
use partition::partition::WakeupSignal;
use replication::PartitionKey;
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::{NodeId, Offset};

/// How many times each idle partition in a follower's fetch session should be rechecked per `replica.lag.time.max.ms`.
/// The actual number of checks may be as low as half of this.
const IDLE_CHECKS_PER_MAX_LAG_TIME: u32 = 6;

/// The follower fetches that are waiting for records. Their number is bounded by the limits on connections and on
/// pipelined requests.
#[derive(Default)]
pub struct DelayedFollowerFetches(Mutex<Vec<DelayedFetchEntry>>);

struct DelayedFetchEntry {
    follower: NodeId,
    session: Option<i32>,
    signal: Arc<WakeupSignal>,
}

/// A guard that keeps a delayed follower fetch registered until the guard is dropped.
pub(super) struct DelayedFetchGuard {
    broker: Arc<Broker>,
    signal: Arc<WakeupSignal>,
}

impl Drop for DelayedFetchGuard {
    fn drop(&mut self) {
        self.broker.delayed_follower_fetches.0.lock().retain(|entry| !Arc::ptr_eq(&entry.signal, &self.signal));
    }
}

/// Registers a follower fetch that is about to wait for `signal`. Returns `None` for a consumer fetch.
pub(super) fn register_delayed_fetch(
    broker: &Arc<Broker>,
    plan: &FetchPlan,
    signal: &Arc<WakeupSignal>,
) -> Option<DelayedFetchGuard> {
    let entry = DelayedFetchEntry {
        follower: plan.follower?.node,
        session: plan.kind.session_id(),
        signal: Arc::clone(signal),
    };
    broker.delayed_follower_fetches.0.lock().push(entry);
    Some(DelayedFetchGuard { broker: Arc::clone(broker), signal: Arc::clone(signal) })
}

/// Completes a follower's delayed fetches.
pub(super) fn complete_delayed_fetches(broker: &Broker, follower: NodeId) {
    for entry in broker.delayed_follower_fetches.0.lock().iter().filter(|entry| entry.follower == follower) {
        entry.signal.mark_needs_recheck();
        entry.signal.notify_one();
    }
}

/// Marks the partitions on which the follower is fully caught up as idle in its fetch session. `caught_up` pairs each
/// partition with the log start offset that was sent to the follower.
pub(super) fn mark_partitions_idle(broker: &Arc<Broker>, plan: &FetchPlan, caught_up: &[(&FetchTarget, Offset)]) {
    let (Some(follower), Some(session), false) = (plan.follower, plan.kind.session_id(), caught_up.is_empty()) else {
        return;
    };
    let lag_max = Duration::from_millis(broker.context.config.get_i64("replica.lag.time.max.ms").unsigned_abs());
    // Mark the partitions as idle before registering their wake-up signals. Once a signal is registered, it can fire at
    // any time and mark its partition as active again.
    let keys = caught_up.iter().map(|(target, _)| &target.key);
    broker.sessions.lock().mark_idle(
        session,
        keys,
        broker.context.clock.monotonic(),
        lag_max / IDLE_CHECKS_PER_MAX_LAG_TIME,
    );
    for (target, log_start) in caught_up {
        let (weak, key) = (Arc::downgrade(broker), target.key.clone());
        let signal = WakeupSignal::with_callback(move || wake_idle_partition(&weak, session, &key));
        let partition = target.partition.as_ref();
        if !partition.is_ok_and(|partition| partition.mark_idle(follower.node, target.offset, *log_start, signal)) {
            broker.sessions.lock().wake(session, &target.key);
        }
    }
}

fn wake_idle_partition(broker: &Weak<Broker>, session: i32, key: &PartitionKey) {
    let Some(broker) = broker.upgrade() else { return };
    broker.sessions.lock().wake(session, key);
    let waiting = broker.delayed_follower_fetches.0.lock();
    waiting.iter().filter(|entry| entry.session == Some(session)).for_each(|entry| entry.signal.notify_one());
}
