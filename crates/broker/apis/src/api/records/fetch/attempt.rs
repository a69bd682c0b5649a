//! One attempt to read the partitions of a fetch plan.

use crate::Broker;
use crate::api::records::fetch::plan::{ClientLocation, FetchPlan, FetchTarget};
use crate::request::response_room::{Copying, ResponseRoom};
use config::keys;
use partition::keys::partition_key;
use partition::partition::{FollowerFetch, Partition, ReadOutcome, ReadRequest, ReadWatch};
use replica_fetcher::{ReplicationRole, THROTTLED_FETCH_BYTES_MAX};
use replication::SessionTopic;
use std::sync::Arc;
use std::time::Duration;
use types::{ApiError, MonotonicTime, NodeId, Offset};

/// The result of reading each partition of a Fetch request once.
#[derive(Default)]
pub(crate) struct FetchAttempt {
    /// The read result of each partition, in the order of the fetch plan's targets.
    pub(super) outcomes: Vec<Result<ReadOutcome, ApiError>>,
    pub(super) bytes: usize,
    /// Whether there is an error, a diverging epoch or anything else that must be returned immediately.
    pub(super) must_respond_now: bool,
    /// Whether a requested record is written but not yet on disk.
    pub(super) has_unsynced_records: bool,
    /// Whether some requested records exist only in tiered storage.
    pub(super) is_tiered: bool,
    /// Whether a partition has further records that are not in the response. Waiting would not add those.
    has_backlog: bool,
    /// Which records the response must copy.
    pub(super) copying: Copying,
    /// The memory that is left for records from tiered storage, in bytes.
    pub(super) memory_bytes: usize,
}

impl FetchAttempt {
    /// Reads the plan's partitions. `outcomes` has the results of the previous attempt, if any. Those of idle
    /// partitions are reused unless their tokens are in `changed`, which is sorted.
    pub(super) fn run(
        broker: &Broker,
        plan: &FetchPlan,
        mut outcomes: Vec<Result<ReadOutcome, ApiError>>,
        changed: &[usize],
    ) -> FetchAttempt {
        let mut attempt = FetchAttempt::default();
        let mut reader = PartitionReader::new(broker, plan);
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
        attempt.copying = reader.room.copying();
        attempt.memory_bytes = reader.room.memory_bytes();
        attempt
    }

    /// Updates the attempt's size and flags with the outcome of reading one partition.
    pub(super) fn include_outcome(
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
                self.has_backlog |= read.has_backlog();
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
    pub(super) fn can_complete(&self, plan: &FetchPlan) -> bool {
        if self.must_respond_now || self.bytes >= plan.bytes_min {
            return true;
        }

        // A fetch that waits keeps its segments open.
        if self.bytes > 0 && (self.has_backlog || self.copying == Copying::All) {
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
    pub(super) fn waits_for_sync(&self) -> bool {
        self.has_unsynced_records && self.bytes == 0
    }
}

/// Reads the partitions of one attempt.
pub(super) struct PartitionReader<'a> {
    pub(super) broker: &'a Broker,
    pub(super) plan: &'a FetchPlan,
    pub(super) now: MonotonicTime,
    room: ResponseRoom<'a>,
}

impl<'a> PartitionReader<'a> {
    pub(super) fn new(broker: &'a Broker, plan: &'a FetchPlan) -> Self {
        let room = if plan.is_replica {
            broker.response_resources.follower_room()
        } else {
            broker.response_resources.client_room()
        };

        Self {
            broker,
            plan,
            room,
            now: broker.context.clock.monotonic(),
        }
    }

    /// Reads one partition. `bytes_read` is the size of the records that earlier partitions have contributed. A
    /// consumer that has a nearer replica is referred to it instead of getting records.
    pub(super) fn read(
        &mut self,
        target: &FetchTarget,
        bytes_read: usize,
    ) -> Result<ReadOutcome, ApiError> {
        let partition = target.partition.as_ref().map_err(Clone::clone)?;
        let throttle_delay = self.throttle_delay(partition);

        // A follower that has no disk space for this partition requests zero bytes.
        let is_paused = self.plan.follower.is_some() && target.bytes_max == 0;
        let read =
            self.read_within_limits(target, partition, bytes_read, is_paused, throttle_delay)?;

        if let Some(location) = &self.plan.client_location
            && let Some(nearer) =
                preferred_read_replica(self.broker, partition, location, target.offset)
        {
            return Ok(ReadOutcome {
                slice: None,
                preferred_read_replica: Some(nearer),
                is_idle: false,
                is_drained: false,
                ..read
            });
        }

        if let Some(slice) = &read.slice {
            self.room.take(slice);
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

    /// Reads as much as the fetch and the replication throttle allow, and charges the throttle. `throttle_delay` is set
    /// if the partition is throttled. A partition that is held back is read without records, to get its offsets.
    #[inline]
    fn read_within_limits(
        &self,
        target: &FetchTarget,
        partition: &Arc<Partition>,
        bytes_read: usize,
        is_paused: bool,
        throttle_delay: Option<Duration>,
    ) -> Result<ReadOutcome, ApiError> {
        let is_over_quota = throttle_delay.is_some_and(|delay| !delay.is_zero());
        let is_held_back = is_paused || is_over_quota;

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

        Ok(read)
    }

    /// Returns how long the follower must wait for its quota, or `None` if this read is not subject to the throttle.
    pub(super) fn throttle_delay(&self, partition: &Partition) -> Option<Duration> {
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

    /// Returns the read of one partition within the size limits of the fetch and of its response.
    pub(super) fn read_request(&self, target: &FetchTarget, bytes_read: usize) -> ReadRequest {
        let plan = self.plan;
        let bytes_left = plan.bytes_max.saturating_sub(bytes_read);

        let follower = plan.follower.map(|identity| FollowerFetch {
            identity,
            time: self.now,
            log_start: target.log_start,
        });

        ReadRequest {
            offset: target.offset,
            bytes_max: bytes_left
                .min(target.bytes_max)
                .min(self.room.read_bytes_max()),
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
    pub(super) fn watch(&self, target: &FetchTarget, bytes_read: usize) -> Option<ReadWatch<'a>> {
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
    pub(super) fn maybe_propose_isr_change(
        &self,
        target: &FetchTarget,
        partition: &Arc<Partition>,
    ) {
        let SessionTopic::Id(topic_id) = target.key.topic else {
            return;
        };

        let context = &self.broker.context;
        let lag_max_ms = context.config.get(keys::REPLICA_LAG_TIME_MAX_MS);
        self.broker.replicas.alter_partition_queue.maybe_propose(
            partition_key(topic_id, target.key.index),
            partition,
            &context.quorum.borrow_image(),
            self.now,
            lag_max_ms,
        );
    }
}

/// Returns a replica in the consumer's rack that the consumer should read from instead. Returns `None` if this node is
/// itself in that rack, or if there is no suitable follower there.
pub(super) fn preferred_read_replica(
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
