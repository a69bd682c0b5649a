//! The consumer's state machine: groups the steps of its partitions into requests, and takes in the responses. It does
//! no I/O and reads no clock.
//!
//! At most one fetch is in flight to each broker, and at most one Metadata request.

use super::assigned_partition::{AssignedPartition, LogEnds, RequestId, Step};
use super::options::ConsumerOptions;
use super::records::{FetchedPartition, PartitionRecords};
use super::requests::{EpochEnds, EpochQuery, FetchFrame, FetchTarget};
use super::session::FetchSession;
use crate::error::Error;
use crate::metadata::MetadataCache;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use protocol::wire::Records;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;
use types::{ErrorCode, TopicPartition};

/// The requests to send now. Each must be answered by a call to the fetcher.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) fetches: Vec<PlannedFetch>,
    pub(super) validations: Vec<PlannedValidation>,
    pub(super) resets: Vec<PlannedReset>,
    /// The topics of a Metadata request, if one is needed.
    pub(super) topics_to_refresh: Vec<Arc<str>>,
    /// When to plan again, unless a response arrives earlier.
    pub(super) wake_at: Option<Instant>,
}

pub(super) struct PlannedFetch {
    id: RequestId,
    pub(super) broker: i32,
    /// Sorted by topic and partition.
    pub(super) targets: Vec<FetchTarget>,
}

pub(super) struct PlannedValidation {
    id: RequestId,
    pub(super) leader: i32,
    pub(super) queries: Vec<EpochQuery>,
}

pub(super) struct PlannedReset {
    id: RequestId,
    pub(super) key: TopicPartition,
    pub(super) timestamp: i64,
}

/// Collects the steps of the partitions into a [`Plan`], with at most one fetch and one validation per broker.
#[derive(Default)]
struct PlanBuilder {
    /// The number of requests that the fetcher has planned, including those of this plan.
    request_count: u64,
    plan: Plan,
    fetches: BTreeMap<i32, PlannedFetch>,
    validations: BTreeMap<i32, PlannedValidation>,
}

impl PlanBuilder {
    fn wake_by(&mut self, deadline: Instant) {
        let earliest = self.plan.wake_at.get_or_insert(deadline);
        *earliest = deadline.min(*earliest);
    }

    fn add_reset(&mut self, key: TopicPartition, timestamp: i64) -> RequestId {
        let id = next_request_id(&mut self.request_count);
        self.plan.resets.push(PlannedReset { id, key, timestamp });
        id
    }

    fn add_validation(&mut self, leader: i32, query: EpochQuery) -> RequestId {
        let validation = self
            .validations
            .entry(leader)
            .or_insert_with(|| PlannedValidation {
                id: next_request_id(&mut self.request_count),
                leader,
                queries: Vec::new(),
            });

        validation.queries.push(query);
        validation.id
    }

    fn add_fetch(&mut self, broker: i32, target: FetchTarget) -> RequestId {
        let fetch = self.fetches.entry(broker).or_insert_with(|| PlannedFetch {
            id: next_request_id(&mut self.request_count),
            broker,
            targets: Vec::new(),
        });

        fetch.targets.push(target);
        fetch.id
    }

    fn finish(mut self) -> Plan {
        self.plan.fetches.extend(self.fetches.into_values());
        self.plan.validations.extend(self.validations.into_values());
        // The partitions were visited by topic, so duplicates are adjacent.
        self.plan.topics_to_refresh.dedup();
        self.plan
    }
}

fn next_request_id(request_count: &mut u64) -> RequestId {
    *request_count += 1;
    RequestId(*request_count)
}

#[derive(Default)]
struct BrokerState {
    session: FetchSession,
    pending_fetch: Option<RequestId>,
    /// Whether the last response had no news.
    is_idle: bool,
}

pub(super) struct Fetcher {
    pub(super) options: ConsumerOptions,
    /// The assigned partitions. Every topic has at least one.
    topics: BTreeMap<Arc<str>, BTreeMap<i32, AssignedPartition>>,
    brokers: BTreeMap<i32, BrokerState>,
    request_count: u64,
    is_refreshing: bool,
    /// Records that have been fetched but not yet taken.
    ready: Vec<PartitionRecords>,
}

impl Fetcher {
    pub(super) fn new(options: ConsumerOptions) -> Fetcher {
        Fetcher {
            options,
            topics: BTreeMap::new(),
            brokers: BTreeMap::new(),
            request_count: 0,
            is_refreshing: false,
            ready: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn partition(&self, topic: &str, partition: i32) -> Option<&AssignedPartition> {
        self.topics.get(topic)?.get(&partition)
    }

    pub(super) fn partition_mut(
        &mut self,
        topic: &str,
        partition: i32,
    ) -> Option<&mut AssignedPartition> {
        self.topics.get_mut(topic)?.get_mut(&partition)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = &AssignedPartition> {
        self.topics.values().flat_map(BTreeMap::values)
    }

    /// Ends request `id` for a partition, and returns the partition if the response still applies to it.
    fn end_request(
        &mut self,
        key: &TopicPartition,
        id: RequestId,
    ) -> Option<&mut AssignedPartition> {
        let partition = self.partition_mut(&key.topic, key.partition.0)?;
        partition
            .pending_request
            .take_if(|pending| *pending == id)?;

        Some(partition)
    }

    /// Assigns a partition, or seeks if it is already assigned.
    pub(super) fn assign(&mut self, topic: &str, partition: i32, position: i64) {
        if let Some(assigned) = self.partition_mut(topic, partition) {
            return assigned.seek(position);
        }

        let entry = self.topics.entry(Arc::from(topic));
        let key = TopicPartition::new(Arc::clone(entry.key()), partition);

        let assigned = AssignedPartition::new(key, position, self.options.offset_reset);
        entry.or_default().insert(partition, assigned);
    }

    pub(super) fn unassign(&mut self, topic: &str, partition: i32) {
        let Some(partitions) = self.topics.get_mut(topic) else {
            return;
        };

        partitions.remove(&partition);
        if partitions.is_empty() {
            self.topics.remove(topic);
        }
    }

    pub(super) fn unassign_all(&mut self) {
        self.topics.clear();
    }

    pub(super) fn take_records(&mut self) -> Vec<PartitionRecords> {
        std::mem::take(&mut self.ready)
    }

    /// Returns the error of one partition. The others' errors are dropped, and recur if their causes persist.
    pub(super) fn take_error(&mut self) -> Option<Error> {
        let mut first = None;

        for partition in self.topics.values_mut().flat_map(BTreeMap::values_mut) {
            if let Some(error) = partition.error.take() {
                first.get_or_insert(error);
            }
        }

        first
    }

    /// Returns the partition that has been without a leader the longest, and since when.
    pub(super) fn longest_leaderless(&self) -> Option<(Instant, &TopicPartition)> {
        let active = self.partitions().filter(|partition| !partition.is_paused);

        active
            .filter_map(|partition| Some((partition.leaderless_since?, &partition.key)))
            .min()
    }

    /// Returns whether every partition is part of a fetch, so that none needs anything before new records arrive.
    pub(super) fn is_only_fetching(&self) -> bool {
        let is_fetch = |id| {
            self.brokers
                .values()
                .any(|broker| broker.pending_fetch == Some(id))
        };

        self.partitions().all(|partition| {
            !partition.is_paused && partition.pending_request.is_some_and(is_fetch)
        })
    }

    /// Returns whether a broker's last response had no news.
    pub(super) fn is_broker_idle(&self, broker: i32) -> bool {
        self.brokers
            .get(&broker)
            .is_some_and(|broker| broker.is_idle)
    }

    /// Applies what any user of the client has learned about the assigned topics.
    pub(super) fn update_routes(&mut self, now: Instant, cache: &MetadataCache) {
        for (name, partitions) in &mut self.topics {
            let Some((topic, refresh)) = cache.topic(name) else {
                continue;
            };

            for partition in partitions.values_mut() {
                partition.update_route(now, topic, refresh);
            }
        }
    }

    /// Returns the requests that the partitions need now, and marks them as pending. At most one Metadata request, and
    /// one fetch per broker, is in flight.
    pub(super) fn plan(&mut self, now: Instant) -> Plan {
        let mut builder = PlanBuilder {
            request_count: self.request_count,
            ..PlanBuilder::default()
        };

        for partition in self.topics.values_mut().flat_map(BTreeMap::values_mut) {
            match partition.next_step(now) {
                Step::Wait => {}
                Step::WaitUntil(ready_at) => builder.wake_by(ready_at),
                Step::FindLeader if self.is_refreshing => {}
                Step::FindLeader => {
                    let topic = Arc::clone(&partition.key.topic);
                    builder.plan.topics_to_refresh.push(topic);
                }
                Step::Reset(timestamp) => {
                    let id = builder.add_reset(partition.key.clone(), timestamp);
                    partition.pending_request = Some(id);
                }
                Step::Validate(leader, query) => {
                    partition.pending_request = Some(builder.add_validation(leader, query));
                }
                Step::Fetch(broker, target) => {
                    let state = self.brokers.entry(broker).or_default();
                    if state.pending_fetch.is_some() {
                        continue;
                    }
                    // An incremental response omits unchanged partitions, so only a full fetch is sure to return this
                    // partition's end offsets.
                    if partition.needs_ends() {
                        state.session.restart();
                    }
                    partition.pending_request = Some(builder.add_fetch(broker, target));
                }
            }
        }

        self.request_count = builder.request_count;
        let plan = builder.finish();
        for fetch in &plan.fetches {
            self.broker_mut(fetch).pending_fetch = Some(fetch.id);
        }
        self.is_refreshing |= !plan.topics_to_refresh.is_empty();

        plan
    }

    fn broker_mut(&mut self, fetch: &PlannedFetch) -> &mut BrokerState {
        self.brokers.entry(fetch.broker).or_default()
    }

    /// Builds the request of a planned fetch. Call this only if it is sent.
    pub(super) fn build_request(&mut self, fetch: &PlannedFetch) -> FetchRequest<'static> {
        let broker = self.brokers.entry(fetch.broker).or_default();

        broker.session.next_request(&self.options, &fetch.targets)
    }

    /// Ends a fetch, and leaves those of its partitions as they are that have had no result.
    pub(super) fn end_fetch(&mut self, fetch: &PlannedFetch) {
        let broker = self.broker_mut(fetch);
        broker.pending_fetch = None;
        broker.is_idle = false;

        for target in &fetch.targets {
            self.end_request(&target.key, fetch.id);
        }
    }

    pub(super) fn on_fetch_result(
        &mut self,
        now: Instant,
        fetch: &PlannedFetch,
        result: Result<FetchFrame, Error>,
    ) {
        let ready_before = self.ready.len();
        let applied = result.and_then(|frame| self.apply_response(now, fetch, &Arc::new(frame)));

        if let Err(error) = &applied {
            self.broker_mut(fetch).session.restart();
            self.fail_fetch(now, fetch, error);
        }

        self.end_fetch(fetch);
        self.broker_mut(fetch).is_idle = applied.is_ok() && self.ready.len() == ready_before;
    }

    fn fail_fetch(&mut self, now: Instant, fetch: &PlannedFetch, error: &Error) {
        // The broker has evicted the session, which says nothing about the partitions.
        if error.code() == Some(ErrorCode::FetchSessionIdNotFound) {
            self.broker_mut(fetch).session.on_response(0);
            return;
        }

        for target in &fetch.targets {
            if let Some(partition) = self.end_request(&target.key, fetch.id) {
                partition.on_error(now, error.clone());
            }
        }
    }

    /// Applies a fetch response to its session and to the partitions that still wait for it.
    fn apply_response(
        &mut self,
        now: Instant,
        fetch: &PlannedFetch,
        frame: &Arc<FetchFrame>,
    ) -> Result<(), Error> {
        let response = frame.decode()?;
        if response.error_code != 0 {
            let context = format!("cannot fetch from node {}", fetch.broker);
            return Err(Error::broker(context, response.error_code, None));
        }
        self.broker_mut(fetch)
            .session
            .on_response(response.session_id);

        // A broker fills its response in request order. If it may have run out of room, the next full fetch starts
        // with another partition, so that the later ones do not starve (KIP-74).
        let is_nearly_full =
            frame.body().len() >= self.options.max_bytes.unsigned_abs() as usize / 2;
        let mut is_size_limited = is_nearly_full;

        for topic in &response.responses {
            let Some(name) = requested_name(fetch, topic) else {
                continue;
            };

            for data in &topic.partitions {
                let key = TopicPartition::new(Arc::clone(name), data.partition_index);

                let Some(partition) = self.end_request(&key, fetch.id) else {
                    // The session would not repeat the end offsets that are discarded here.
                    self.broker_mut(fetch).session.restart();
                    continue;
                };

                if has_omitted_records(data, partition.position) {
                    is_size_limited = true;
                }
                self.apply_partition(now, fetch.broker, frame, &key, data);
            }
        }

        if is_size_limited {
            self.broker_mut(fetch).session.on_size_limit();
        }
        Ok(())
    }

    /// Applies one partition's part of a fetch response: an error, a redirection to a follower, or records. The records
    /// are queued for the application if they move the position or the end offsets.
    fn apply_partition(
        &mut self,
        now: Instant,
        broker: i32,
        frame: &Arc<FetchFrame>,
        key: &TopicPartition,
        data: &PartitionData<'_>,
    ) {
        let partition = self
            .topics
            .get_mut(&key.topic)
            .and_then(|topic| topic.get_mut(&key.partition.0));
        let partition =
            partition.expect("the partition should have been waiting for this response");

        if data.error_code != 0 {
            return partition.on_fetch_error(now, data.error_code);
        }
        if data.preferred_read_replica >= 0 && data.preferred_read_replica != broker {
            return partition.on_read_replica(now, data.preferred_read_replica);
        }

        let position = partition.position;
        let fetched = FetchedPartition {
            frame,
            key,
            data,
            bytes: record_bytes(data),
            position,
        };
        let mut records = match PartitionRecords::new(&fetched, &self.options) {
            Ok(records) => records,
            Err(error) => return partition.on_error(now, error),
        };

        let ends = LogEnds {
            high_watermark: data.high_watermark,
            last_stable_offset: data.last_stable_offset,
        };
        let has_news = ends != partition.ends || records.next_offset() > position;
        partition.on_fetched(records.next_offset(), records.last_epoch, ends);

        if has_news {
            records.discontinuity = partition.discontinuity.take();
            self.ready.push(records);
        }
    }

    pub(super) fn on_validation_result(
        &mut self,
        now: Instant,
        validation: &PlannedValidation,
        mut result: Result<EpochEnds, Error>,
    ) {
        for query in &validation.queries {
            let Some(partition) = self.end_request(&query.key, validation.id) else {
                continue;
            };

            let answer = match &mut result {
                Ok(ends) => ends.remove(&query.key).unwrap_or(Ok(None)),
                Err(error) => Err(error.clone()),
            };

            match answer {
                Ok(end) => partition.on_epoch_end(now, end),
                Err(error) => partition.on_error(now, error),
            }
        }
    }

    pub(super) fn on_reset_result(
        &mut self,
        now: Instant,
        reset: &PlannedReset,
        result: Result<i64, Error>,
    ) {
        let Some(partition) = self.end_request(&reset.key, reset.id) else {
            return;
        };

        match result {
            Ok(offset) => partition.on_reset(offset),
            Err(error) => partition.on_error(now, error),
        }
    }

    /// Ends a Metadata request, and takes the errors of its topics. `cache` has the rest of the response.
    pub(super) fn on_metadata_result(
        &mut self,
        now: Instant,
        cache: &MetadataCache,
        errors: &[(String, Error)],
    ) {
        self.is_refreshing = false;
        self.update_routes(now, cache);

        for (name, partitions) in &mut self.topics {
            let error = errors.iter().find(|(failed, _)| **failed == **name);

            for partition in partitions.values_mut() {
                partition.on_lookup_finished(now, error.map(|(_, error)| error));
            }
        }
    }
}

/// Returns the name of a topic of the response, which has only an ID in later versions (KIP-516).
fn requested_name<'a>(
    fetch: &'a PlannedFetch,
    topic: &FetchableTopicResponse<'_>,
) -> Option<&'a Arc<str>> {
    let is_topic = |target: &&FetchTarget| {
        if topic.topic.is_empty() {
            target.topic_id == topic.topic_id
        } else {
            *target.key.topic == *topic.topic
        }
    };

    fetch
        .targets
        .iter()
        .find(is_topic)
        .map(|target| &target.key.topic)
}

fn record_bytes<'a>(data: &'a PartitionData<'_>) -> &'a [u8] {
    match &data.records {
        Records::Bytes(bytes) => bytes,
        _ => &[],
    }
}

/// Returns whether a partition has records at `position` but the response contains none. A broker omits a batch that
/// exceeds the partition's size limit, unless it is the first batch of the response (KIP-74).
fn has_omitted_records(data: &PartitionData<'_>, position: i64) -> bool {
    record_bytes(data).is_empty() && position < data.high_watermark
}
