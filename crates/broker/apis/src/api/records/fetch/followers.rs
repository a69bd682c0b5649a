//! The fetches of followers that wait on this node, and the partitions that rest in their sessions.
//!
//! A waiting fetch watches only the partitions that it has looked at. Two things reach it from outside:
//!
//! - A resting partition changes. It wakes itself in the session, and the fetch then looks at it too.
//! - The follower has another partition to copy, and cannot say so before it has its answer. It sends a *nudge*, a
//!   Fetch without session and partitions, and gets the answer at once. Else a new leader's first acks=all could wait
//!   for `replica.fetch.wait.max.ms`. Apache Kafka answers a nudge with nothing, and its followers send none.

use super::plan::{Plan, Target};
use crate::Broker;
use parking_lot::Mutex;
use partition::partition::Signal;
use replication::PartitionKey;
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::{NodeId, Offset};

/// So many sweeps pass a resting partition within `replica.lag.time.max.ms`, or half as many at least.
const SWEEPS: u32 = 6;

/// The waiting fetches of followers. The limits on connections and on their pipelines bound the list.
#[derive(Default)]
pub struct FollowerFetches(Mutex<Vec<Entry>>);

struct Entry {
    follower: NodeId,
    session: Option<i32>,
    signal: Arc<Signal>,
}

/// Keeps a fetch in the list until it is dropped.
pub(super) struct Listed {
    broker: Arc<Broker>,
    signal: Arc<Signal>,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.broker.follower_fetches.0.lock().retain(|entry| !Arc::ptr_eq(&entry.signal, &self.signal));
    }
}

/// Lists the fetch of a follower that is about to wait for `signal`; `None` for a consumer's.
pub(super) fn list(broker: &Arc<Broker>, plan: &Plan, signal: &Arc<Signal>) -> Option<Listed> {
    let entry = Entry { follower: plan.follower?.node, session: plan.kind.session(), signal: Arc::clone(signal) };
    broker.follower_fetches.0.lock().push(entry);
    Some(Listed { broker: Arc::clone(broker), signal: Arc::clone(signal) })
}

/// Ends the waits of a follower's fetches.
pub(super) fn nudge(broker: &Broker, follower: NodeId) {
    for entry in broker.follower_fetches.0.lock().iter().filter(|entry| entry.follower == follower) {
        entry.signal.doubt();
        entry.signal.tell();
    }
}

/// Lets partitions rest of which the follower has everything. Each comes with the log start that the follower is told.
pub(super) fn rest(broker: &Arc<Broker>, plan: &Plan, quiet: &[(&Target, Offset)]) {
    let (Some(follower), Some(session), false) = (plan.follower, plan.kind.session(), quiet.is_empty()) else { return };
    let lag_max = Duration::from_millis(broker.context.config.number("replica.lag.time.max.ms").unsigned_abs());
    // In the session first: a partition may change, and wake itself there, as soon as it has its signal.
    let keys = quiet.iter().map(|(target, _)| &target.key);
    broker.sessions.lock().rest(session, keys, broker.context.clock.monotonic(), lag_max / SWEEPS);
    for (target, log_start) in quiet {
        let (weak, key) = (Arc::downgrade(broker), target.key.clone());
        let signal = Signal::calling(move || wake(&weak, session, &key));
        let partition = target.partition.as_ref();
        if !partition.is_ok_and(|partition| partition.rest(follower.node, target.offset, *log_start, signal)) {
            broker.sessions.lock().wake(session, &target.key);
        }
    }
}

fn wake(broker: &Weak<Broker>, session: i32, key: &PartitionKey) {
    let Some(broker) = broker.upgrade() else { return };
    broker.sessions.lock().wake(session, key);
    let waiting = broker.follower_fetches.0.lock();
    waiting.iter().filter(|entry| entry.session == Some(session)).for_each(|entry| entry.signal.tell());
}
