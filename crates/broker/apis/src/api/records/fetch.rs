//! Fetch (KIP-74, KIP-227, KIP-320, KIP-516).
//! The handler resolves the fetch session to a list of partitions and reads each one up to the high watermark or last
//! stable offset. Records are passed to the connection as file slices instead of being copied. If fewer than
//! `min_bytes` are available, the request waits for more records.

use crate::Broker;
use crate::request::awaited_commits::COMMIT_WAIT_MS_MAX;
use crate::request::caller::Caller;
use network::{Reply, TimerPool};
use partition::partition::{Partition, PartitionEvent, ReadOutcome, ReadRequest, WakeupSignal};
use protocol::messages::fetch_request::FetchRequest;
use replica_fetcher::ReplicationRole;
use replication::SessionTopic;
use std::sync::Arc;
use types::{ApiError, MonotonicTime, NodeId, Offset};

mod followers;
mod plan;
mod response;
mod tiered;

pub use followers::DelayedFollowerFetches;
use plan::{ClientLocation, FetchPlan, FetchTarget};

pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: &FetchRequest<'_>) -> Reply {
    let named = request.topics.iter().map(|topic| topic.partitions.len().max(1)).sum();
    if let Err(reason) = crate::api::check_item_count(&broker.context.metrics.limits, named) {
        return Reply::Close(reason.into());
    }
    let mut plan = match FetchPlan::from_request(broker, caller, request) {
        Ok(plan) => plan,
        Err(code) => {
            return caller
                .reply_error(request, &ApiError::new(code, "the client's fetch session does not match the broker's"));
        }
    };
    let is_nudge = plan.is_replica && plan.kind.session_id().is_none() && plan.targets.is_empty();
    if let Some(follower) = plan.follower.filter(|_| is_nudge) {
        followers::complete_delayed_fetches(broker, follower.node);
    }
    let attempt = FetchAttempt::run(broker, &plan);
    if attempt.can_complete(&plan) && !attempt.is_tiered {
        return match response::encode(broker, caller, &plan, attempt) {
            Ok(outgoing) => Reply::Ready(outgoing),
            Err(reason) => Reply::Close(reason.into()),
        };
    }
    let deadline = broker.context.clock.monotonic().plus_millis(i64::from(plan.max_wait_ms));
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    let signal = Arc::new(WakeupSignal::default());
    // Register the delayed fetch now, before the future is first polled. The follower may immediately send a second,
    // empty Fetch that asks this node to complete the delayed one early. See the `followers` module.
    let listed = followers::register_delayed_fetch(&broker, &plan, &signal);
    Reply::Deferred(Box::pin(async move {
        let _listed = listed;
        let attempt = match attempt.is_tiered {
            true => attempt,
            false => wait_for_bytes(&broker, caller.timers(), &mut plan, &signal, deadline).await,
        };
        let attempt = tiered::fetch_remote(&broker, caller.timers(), &plan, attempt, deadline).await;
        let response = response::encode(&broker, &caller, &plan, attempt);
        response.inspect_err(|reason| tracing::error!(%reason, "failed to encode the Fetch response")).ok()
    }))
}

/// The result of reading each partition of a Fetch request once.
pub(crate) struct FetchAttempt {
    /// The read result of each partition, in the order of the fetch plan's targets.
    outcomes: Vec<Result<ReadOutcome, ApiError>>,
    bytes: usize,
    /// Whether there is an error, a diverging epoch or anything else that must be returned immediately.
    must_respond_now: bool,
    /// Whether a requested record is written but not yet on disk.
    has_unsynced_records: bool,
    /// Whether some requested records exist only in tiered storage.
    is_tiered: bool,
}

impl FetchAttempt {
    fn run(broker: &Broker, plan: &FetchPlan) -> FetchAttempt {
        let outcomes = Vec::with_capacity(plan.targets.len());
        let mut attempt =
            FetchAttempt { outcomes, bytes: 0, must_respond_now: false, has_unsynced_records: false, is_tiered: false };
        let mut left = plan.bytes_max;
        for target in &plan.targets {
            let outcome = read_partition(broker, plan, target, left, attempt.bytes == 0);
            match &outcome {
                Ok(read) => {
                    attempt.bytes += read.len();
                    left = left.saturating_sub(read.len());
                    attempt.must_respond_now |= read.diverging.is_some() || read.preferred_read_replica.is_some();
                    attempt.has_unsynced_records |= read.has_unsynced_records;
                    attempt.is_tiered |= read.is_tiered;
                }
                // As in Kafka, an unknown topic does not complete a consumer's fetch early. The fetch wait time is a
                // consumer's only backoff, so the consumer would otherwise poll a deleted topic in a tight loop.
                //
                // A follower's fetch does complete early, because followers have their own backoff. For a follower, an
                // unknown topic is usually a new one that has not reached this node's metadata yet.
                Err(_) => attempt.must_respond_now |= !target.is_unknown() || plan.follower.is_some(),
            }
            attempt.outcomes.push(outcome);
        }
        attempt
    }

    fn can_complete(&self, plan: &FetchPlan) -> bool {
        // If every requested topic is unknown, respond immediately, unless the session's previous response covered the
        // same partitions. Kafka responds immediately every time, which makes a Java consumer retry hundreds of times
        // per second.
        let is_unknown = !plan.session_partitions_unchanged && plan.targets.iter().all(FetchTarget::is_unknown);
        let all_rest = plan.targets.is_empty() && plan.is_replica;
        let has_time = plan.max_wait_ms > 0 && (all_rest || !is_unknown);
        self.must_respond_now || self.bytes >= plan.bytes_min || !(has_time || self.waits_for_sync())
    }

    /// Returns whether the fetch must wait for an fsync, even if `max_wait_ms` has expired. A record produced with
    /// acks=1 is acknowledged before it is synced and readable. Waiting for the sync ensures that the consumer receives
    /// the acknowledged record.
    fn waits_for_sync(&self) -> bool {
        self.has_unsynced_records && self.bytes == 0
    }
}

fn read_partition(
    broker: &Broker,
    plan: &FetchPlan,
    target: &FetchTarget,
    left: usize,
    nothing_yet: bool,
) -> Result<ReadOutcome, ApiError> {
    let partition = target.partition.as_ref().map_err(Clone::clone)?;
    let now = broker.context.clock.monotonic();
    let throttle = &broker.replicas.throttle;
    let waits = plan.follower.and_then(|follower| {
        throttle.required_delay(
            ReplicationRole::Leader,
            &broker.context.quorum.borrow_image(),
            &partition.tp,
            follower.node,
            now,
        )
    });
    // A follower that has no disk space for this partition requests zero bytes.
    let paused_follower = plan.follower.filter(|_| target.bytes_max == 0);
    let is_held_back = paused_follower.is_some() || waits.is_some_and(|wait| !wait.is_zero());
    let read = partition.read(&ReadRequest {
        offset: target.offset,
        bytes_max: if is_held_back { 0 } else { left.min(target.bytes_max) },
        // KIP-74: the first batch is returned even if it exceeds the limits, so that no consumer gets stuck.
        min_one_batch: nothing_yet && !is_held_back,
        isolation: plan.isolation,
        current_leader_epoch: target.current_leader_epoch,
        last_fetched_epoch: target.last_fetched_epoch,
        follower: plan.follower.map(|follower| (follower, now, target.log_start)),
        leader_only: plan.leader_only,
    })?;
    if waits.is_some() {
        throttle.record_bytes(ReplicationRole::Leader, now, read.len());
    }
    if let Some(location) = &plan.client_location
        && let Some(nearer) = preferred_read_replica(broker, partition, location, target.offset)
    {
        return Ok(ReadOutcome { slice: None, preferred_read_replica: Some(nearer), ..read });
    }
    if let Some(follower) = paused_follower {
        partition.on_follower_paused(follower);
    }
    // A follower that has caught up should join the ISR, and one that has paused should leave it.
    if (read.can_join_isr || paused_follower.is_some())
        && let SessionTopic::Id(id) = target.key.0
    {
        let lag_max_ms = broker.context.config.get_i64("replica.lag.time.max.ms");
        broker.replicas.alter_partition_queue.maybe_propose(
            (id, target.key.1),
            partition,
            &broker.context.quorum.borrow_image(),
            now,
            lag_max_ms,
        );
    }
    Ok(read)
}

/// Returns a replica in the consumer's rack that the consumer should read from instead. Returns `None` if this node is
/// itself in that rack, or if there is no suitable follower there.
fn preferred_read_replica(
    broker: &Broker,
    partition: &Partition,
    location: &ClientLocation,
    offset: Offset,
) -> Option<NodeId> {
    let image = broker.context.quorum.borrow_image();
    let is_in_rack = |node: &NodeId| image.broker(*node).is_some_and(|other| location.is_served_by(other));
    if is_in_rack(&broker.context.node_id) {
        return None;
    }
    partition.followers_with_offset(offset).into_iter().find(is_in_rack)
}

async fn wait_for_bytes(
    broker: &Broker,
    timers: &TimerPool,
    plan: &mut FetchPlan,
    signal: &Arc<WakeupSignal>,
    deadline: MonotonicTime,
) -> FetchAttempt {
    let sync_deadline = broker.context.clock.monotonic().plus_millis(COMMIT_WAIT_MS_MAX);
    let watch = WatchGuard { plan, signal };
    let is_follower = watch.plan.follower.is_some();
    let event = if is_follower { PartitionEvent::Appended } else { PartitionEvent::RecordsVisible };
    loop {
        watch.plan.add_active_partitions(broker);
        // Register for notifications before reading. An append that happens in between is then either seen by the read
        // or triggers a notification.
        watch.partitions().for_each(|partition| partition.watch(signal, event));
        let attempt = FetchAttempt::run(broker, watch.plan);
        let is_nudged = is_follower && signal.take_needs_recheck();
        if attempt.can_complete(watch.plan) || attempt.is_tiered || is_nudged {
            return attempt;
        }
        let until = if attempt.waits_for_sync() { deadline.max(sync_deadline) } else { deadline };
        if !broker.replica_manager.wait_for_signal(timers, signal, until).await {
            return FetchAttempt::run(broker, watch.plan);
        }
    }
}

/// A guard that unregisters a delayed fetch's wake-up signal from its partitions when dropped. This also covers the
/// case in which the connection closes during the wait.
struct WatchGuard<'w> {
    plan: &'w mut FetchPlan,
    signal: &'w Arc<WakeupSignal>,
}

impl WatchGuard<'_> {
    fn partitions(&self) -> impl Iterator<Item = &Arc<Partition>> {
        self.plan.targets.iter().filter_map(|target| target.partition.as_ref().ok())
    }
}

impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        self.partitions().for_each(|partition| partition.unwatch(self.signal));
    }
}
