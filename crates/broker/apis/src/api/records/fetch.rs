//! Fetch (KIP-74, KIP-227, KIP-320, KIP-516).
//! The handler resolves the fetch session to a list of partitions and reads each one up to the high watermark or last
//! stable offset. Records are passed to the connection as file slices instead of being copied. If fewer than
//! `min_bytes` are available, the request waits for more records, and then reads again only what may have changed.

use crate::Broker;
use crate::request::awaited_commits::COMMIT_WAIT_MS_MAX;
use crate::request::caller::Caller;
use crate::request::session::Session;
use network::Reply;
use partition::partition::{FollowerFetch, Partition, ReadOutcome, ReadRequest, ReadWatch};
use protocol::messages::fetch_request::FetchRequest;
use replica_fetcher::{ReplicationRole, THROTTLED_FETCH_BYTES_MAX};
use replication::{FetchMode, FetchPurpose, SessionTopic};
use std::sync::Arc;
use std::time::Duration;
use telemetry::{RequestKind, RequestPhase};
use types::{ApiError, MonotonicTime, NodeId, Offset};

mod followers;
mod plan;
mod read_ahead;
mod response;
mod sessions;
mod tiered;

pub use followers::DelayedFollowerFetches;
use plan::{ClientLocation, FetchPlan, FetchTarget};
pub use sessions::FetchSessions;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    connection: Option<&mut Session>,
    request: &FetchRequest<'_>,
) -> Reply {
    let follower = plan::follower_of(request, caller.version());
    let kind = match follower {
        Some(_) => RequestKind::FollowerFetch,
        None => RequestKind::ConsumerFetch,
    };
    caller.trace(|trace| trace.set_kind(kind));

    let item_count = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len().max(1))
        .sum();
    if let Err(reason) = crate::api::check_item_count(&broker.context.metrics.limits, item_count) {
        return Reply::Close(reason.into());
    }

    if let Some(follower) = follower
        && plan::mode_of(request, caller.version()) == Some(FetchMode::CONTINUATION)
    {
        return read_ahead::handle_continuation(broker, caller, connection, follower, request);
    }

    read_or_wait(broker, caller, connection, request)
}

/// Applies the request to its session, and responds as soon as there are enough records.
fn read_or_wait(
    broker: &Arc<Broker>,
    caller: &Caller,
    connection: Option<&mut Session>,
    request: &FetchRequest<'_>,
) -> Reply {
    let plan = match FetchPlan::from_request(broker, caller, connection, request) {
        Ok(plan) => plan,
        Err(code) => {
            let reason = "the client's fetch session does not match the broker's";
            return caller.reply_error(request, &ApiError::new(code, reason));
        }
    };

    // A follower sends an empty, sessionless Fetch to make this node complete its delayed fetch early.
    let is_nudge = plan.is_replica && plan.session.id() == 0 && plan.targets.is_empty();
    if is_nudge && let Some(follower) = plan.follower {
        followers::complete_delayed_fetches(broker, follower.node);
    }

    let started = broker.context.clock.monotonic();
    let attempt = FetchAttempt::run(broker, &plan, Vec::new(), &[]);
    if !attempt.can_complete(&plan) || attempt.is_tiered {
        return respond_later(broker, caller, plan, attempt, started);
    }

    let response = response::encode(broker, caller, &plan, attempt);
    record_latency(broker, &plan, started, Duration::ZERO);

    match response {
        Ok(outgoing) => Reply::Ready(outgoing),
        Err(reason) => Reply::Close(reason.into()),
    }
}

/// Waits for more records or for tiered storage, and then responds. `started` is the time of the first attempt.
fn respond_later(
    broker: &Arc<Broker>,
    caller: &Caller,
    mut plan: FetchPlan,
    mut attempt: FetchAttempt,
    started: MonotonicTime,
) -> Reply {
    let wait_started = broker.context.clock.monotonic();
    let deadline = wait_started.plus_millis(i64::from(plan.max_wait_ms));
    let broker = Arc::clone(broker);
    let caller = caller.clone();

    // Register the delayed fetch now, before the future is first polled. The follower may immediately send a second,
    // empty Fetch that asks this node to complete the delayed one early. See the `followers` module.
    let registration = followers::register_delayed_fetch(&broker, &plan);

    Reply::Deferred(Box::pin(async move {
        let _registration = registration;
        if !attempt.is_tiered {
            attempt = wait_for_bytes(&broker, &caller, &mut plan, attempt, deadline).await;
        }

        let wait_ended = broker.context.clock.monotonic();
        let waited = wait_ended.since(wait_started);
        caller.trace(|trace| trace.enter_at(RequestPhase::Process, wait_ended));

        let attempt =
            tiered::fetch_remote(&broker, caller.timers(), &plan, attempt, deadline).await;
        let response = response::encode(&broker, &caller, &plan, attempt);
        record_latency(&broker, &plan, started, waited);

        response
            .inspect_err(|reason| tracing::error!(%reason, "failed to encode the Fetch response"))
            .ok()
    }))
}

/// Records the latency of a consumer's fetch. `waited` is the time spent waiting for new records, which the consumer
/// has asked for and which is therefore not latency.
fn record_latency(broker: &Broker, plan: &FetchPlan, started: MonotonicTime, waited: Duration) {
    if plan.is_consumer {
        let elapsed = broker.context.clock.monotonic().since(started);
        broker
            .context
            .metrics
            .consumer_fetch_seconds
            .local()
            .observe(elapsed.saturating_sub(waited));
    }
}

/// The result of reading each partition of a Fetch request once.
#[derive(Default)]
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
    /// Reads the plan's partitions. `outcomes` has the results of the previous attempt, if any. Those of idle
    /// partitions are reused unless their tokens are in `changed`, which is sorted.
    fn run(
        broker: &Broker,
        plan: &FetchPlan,
        mut outcomes: Vec<Result<ReadOutcome, ApiError>>,
        changed: &[usize],
    ) -> FetchAttempt {
        let mut attempt = FetchAttempt::default();
        let reader = PartitionReader::new(broker, plan);
        outcomes.reserve_exact(plan.targets.len() - outcomes.len());

        for (position, target) in plan.targets.iter().enumerate() {
            let was_idle = matches!(outcomes.get(position), Some(Ok(read)) if read.is_idle);
            if was_idle && changed.binary_search(&target.token).is_err() {
                continue;
            }

            let outcome = reader.read(target, attempt.bytes);
            attempt.include_outcome(plan, target, &outcome);

            match outcomes.get_mut(position) {
                Some(previous) => *previous = outcome,
                None => outcomes.push(outcome),
            }
        }

        attempt.outcomes = outcomes;
        attempt
    }

    /// Updates the attempt's size and flags with the outcome of reading one partition.
    fn include_outcome(
        &mut self,
        plan: &FetchPlan,
        target: &FetchTarget,
        outcome: &Result<ReadOutcome, ApiError>,
    ) {
        match outcome {
            Ok(read) => {
                self.bytes += read.len();
                self.must_respond_now |=
                    read.diverging.is_some() || read.preferred_read_replica.is_some();
                self.has_unsynced_records |= read.has_unsynced_records;
                self.is_tiered |= read.is_tiered;
            }

            // As in Kafka, an unknown topic does not complete a consumer's fetch early. The fetch wait time is a
            // consumer's only backoff, so the consumer would otherwise poll a deleted topic in a tight loop.
            //
            // A follower's fetch does complete early, because followers have their own backoff. For a follower, an
            // unknown topic is usually a new one that has not reached this node's metadata yet.
            Err(_) => self.must_respond_now |= !target.is_unknown() || plan.follower.is_some(),
        }
    }

    /// Returns whether the fetch has no reason to wait any longer.
    fn can_complete(&self, plan: &FetchPlan) -> bool {
        if self.must_respond_now || self.bytes >= plan.bytes_min {
            return true;
        }

        // If every requested topic is unknown, respond immediately, unless the session's previous response covered the
        // same partitions. Kafka responds immediately every time, which makes a Java consumer retry hundreds of times
        // per second.
        let has_only_unknown_topics = !plan.session_partitions_unchanged
            && !plan.session.has_idle_partitions()
            && plan.targets.iter().all(FetchTarget::is_unknown);
        let is_empty_replica_fetch = plan.targets.is_empty() && plan.is_replica;
        let may_wait = plan.max_wait_ms > 0 && (!has_only_unknown_topics || is_empty_replica_fetch);

        !may_wait && !self.waits_for_sync()
    }

    /// Returns whether the fetch must wait for an fsync, even if `max_wait_ms` has expired. A record produced with
    /// acks=1 is acknowledged before it is synced and readable. Waiting for the sync ensures that the consumer receives
    /// the acknowledged record.
    fn waits_for_sync(&self) -> bool {
        self.has_unsynced_records && self.bytes == 0
    }
}

/// Reads the partitions of one attempt.
struct PartitionReader<'a> {
    broker: &'a Broker,
    plan: &'a FetchPlan,
    now: MonotonicTime,
}

impl<'a> PartitionReader<'a> {
    fn new(broker: &'a Broker, plan: &'a FetchPlan) -> Self {
        Self {
            broker,
            plan,
            now: broker.context.clock.monotonic(),
        }
    }

    /// Reads one partition. `bytes_read` is the size of the records that earlier partitions have contributed.
    fn read(&self, target: &FetchTarget, bytes_read: usize) -> Result<ReadOutcome, ApiError> {
        let partition = target.partition.as_ref().map_err(Clone::clone)?;
        let throttle_delay = self.throttle_delay(partition);

        // A follower that has no disk space for this partition requests zero bytes.
        let is_paused = self.plan.follower.is_some() && target.bytes_max == 0;
        let is_acknowledgement = target.purpose == FetchPurpose::AcknowledgementOnly;
        let is_over_quota = throttle_delay.is_some_and(|delay| !delay.is_zero());
        let is_held_back = is_acknowledgement || is_paused || is_over_quota;

        let mut request = self.read_request(target, bytes_read);
        if is_held_back {
            request.bytes_max = 0;
            request.min_one_batch = false;
        } else if throttle_delay.is_some() {
            request.bytes_max = request.bytes_max.min(THROTTLED_FETCH_BYTES_MAX);
        }

        let mut read = partition.read_and_watch(&request, self.watch(target, bytes_read))?;

        // A partition that is held back gains nothing from coming first in the next response.
        read.has_omitted_records &= !is_held_back;
        if throttle_delay.is_some() {
            let throttle = &self.broker.replicas.throttle;
            throttle.record_bytes(ReplicationRole::Leader, self.now, read.len());
        }

        if let Some(location) = &self.plan.client_location
            && let Some(nearer) =
                preferred_read_replica(self.broker, partition, location, target.offset)
        {
            return Ok(ReadOutcome {
                slice: None,
                preferred_read_replica: Some(nearer),
                is_idle: false,
                ..read
            });
        }

        if is_paused && let Some(follower) = self.plan.follower {
            partition.on_follower_paused(follower);
        }

        // A follower that has caught up should join the ISR, and one that has paused should leave it.
        if read.can_join_isr || is_paused {
            self.maybe_propose_isr_change(target, partition);
        }

        Ok(read)
    }

    /// Returns how long the follower must wait for its quota, or `None` if this read is not subject to the throttle.
    fn throttle_delay(&self, partition: &Partition) -> Option<Duration> {
        let follower = self.plan.follower?;
        let throttle = &self.broker.replicas.throttle;
        if !throttle.is_enabled() {
            return None;
        }

        let image = self.broker.context.quorum.borrow_image();
        throttle.required_delay(
            ReplicationRole::Leader,
            &image,
            &partition.tp,
            follower.node,
            self.now,
        )
    }

    /// Returns the read of one partition within the fetch's own size limits.
    fn read_request(&self, target: &FetchTarget, bytes_read: usize) -> ReadRequest {
        let plan = self.plan;
        let bytes_left = plan.bytes_max.saturating_sub(bytes_read);

        let follower = plan.follower.map(|identity| FollowerFetch {
            identity,
            time: self.now,
            log_start: target.log_start,
            mode: FetchMode {
                purpose: target.purpose,
                read_ahead: plan.mode.and_then(|mode| mode.read_ahead),
            },
        });

        ReadRequest {
            offset: target.offset,
            bytes_max: bytes_left.min(target.bytes_max),
            // KIP-74: the first batch is returned even if it exceeds the limits, so that no consumer gets stuck.
            min_one_batch: bytes_read == 0,
            isolation: plan.isolation,
            current_leader_epoch: target.current_leader_epoch,
            last_fetched_epoch: target.last_fetched_epoch,
            follower,
            leader_only: plan.leader_only,
        }
    }

    /// Returns how the partition should report changes, or `None` if neither this request nor a later one needs them.
    fn watch(&self, target: &FetchTarget, bytes_read: usize) -> Option<ReadWatch<'a>> {
        let session = &self.plan.session;
        let bytes_wanted = self.plan.bytes_min.saturating_sub(bytes_read);
        if bytes_wanted == 0 && !session.outlives_request() {
            return None;
        }

        Some(ReadWatch {
            signal: session.signal(),
            token: target.token,
            bytes_wanted,
        })
    }

    /// Proposes a new ISR if the partition needs one. Does nothing if the fetch identifies the topic by name.
    fn maybe_propose_isr_change(&self, target: &FetchTarget, partition: &Arc<Partition>) {
        let (SessionTopic::Id(topic_id), index) = target.key else {
            return;
        };

        let context = &self.broker.context;
        let lag_max_ms = context.config.get_i64("replica.lag.time.max.ms");
        self.broker.replicas.alter_partition_queue.maybe_propose(
            (topic_id, index),
            partition,
            &context.quorum.borrow_image(),
            self.now,
            lag_max_ms,
        );
    }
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
    let is_in_rack = |node: &NodeId| {
        image
            .broker(*node)
            .is_some_and(|other| location.is_served_by(other))
    };

    if is_in_rack(&broker.context.node_id) {
        return None;
    }

    partition
        .followers_with_offset(offset)
        .into_iter()
        .find(is_in_rack)
}

/// Waits until the fetch can complete or `deadline` passes. `attempt` has found too few bytes, and has therefore
/// watched its partitions.
async fn wait_for_bytes(
    broker: &Broker,
    caller: &Caller,
    plan: &mut FetchPlan,
    mut attempt: FetchAttempt,
    deadline: MonotonicTime,
) -> FetchAttempt {
    let now = broker.context.clock.monotonic();
    let sync_deadline = now.plus_millis(COMMIT_WAIT_MS_MAX);

    loop {
        let until = if attempt.waits_for_sync() {
            deadline.max(sync_deadline)
        } else {
            deadline
        };
        let is_woken = broker
            .replica_manager
            .wait_for_signal(caller.timers(), plan.session.signal(), until)
            .await;

        let Some(changed) = plan.take_changes(broker, caller) else {
            // Pass the notification on to the request that now uses the session.
            plan.session.signal().notify_one();
            return attempt;
        };
        attempt = FetchAttempt::run(broker, plan, attempt.outcomes, &changed);

        // Only followers send nudges, which ask this node to respond immediately.
        let is_nudged = plan.follower.is_some() && plan.session.signal().take_needs_recheck();
        if !is_woken || attempt.can_complete(plan) || attempt.is_tiered || is_nudged {
            return attempt;
        }
    }
}
