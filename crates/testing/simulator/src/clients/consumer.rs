//! A consumer that reads all partitions from the beginning using a fetch session, and occasionally sends ListOffsets.

use super::{
    Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode_response,
    is_stale_metadata_error, pick_random,
};
use crate::model::{OffsetLowerBounds, RiskyScenario};
use crate::partition_keys::partition_key;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::{FetchResponse, PartitionData};
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::wire::Records;
use record::Batches;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, MonotonicTime, SeededRng, TopicIdPartition};

const LATEST_TIMESTAMP: i64 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;
/// The decompression limit in bytes. The simulator's records are far smaller.
const RECORD_BYTES_MAX: usize = 1 << 20;

enum SentRequest {
    /// A Fetch request. For each partition in the fetch session, holds the fetch offset, and lower bounds for the high
    /// watermark and log start offset in the response.
    Fetch(BTreeMap<TopicIdPartition, (i64, OffsetLowerBounds)>),
    Offsets {
        key: TopicIdPartition,
        time: i64,
        lower_bound: OffsetLowerBounds,
    },
}

/// A consumer.
pub(crate) struct Consumer {
    rng: SeededRng,
    in_flight: InFlightRequests<SentRequest>,
    version: i16,
    /// Whether the consumer asks for a fetch session. Java does, and librdkafka does not.
    uses_sessions: bool,
    positions: BTreeMap<TopicIdPartition, i64>,
    /// The fetch session ID and the epoch of its next request.
    session: (i32, i32),
    /// The partitions in the fetch session, with the fetch offsets last sent.
    session_offsets: BTreeMap<TopicIdPartition, i64>,
    idle_until: MonotonicTime,
}

impl Consumer {
    pub(crate) fn new(number: usize, mut rng: SeededRng) -> Consumer {
        let version = 13 + rng.below(5) as i16;
        Consumer {
            rng,
            in_flight: InFlightRequests::new(format!("consumer-{number}")),
            version,
            uses_sessions: version % 2 == 1,
            positions: BTreeMap::new(),
            session: (0, 0),
            session_offsets: BTreeMap::new(),
            idle_until: MonotonicTime(0),
        }
    }

    fn reset_session(&mut self) {
        self.session = (0, 0);
        self.session_offsets.clear();
    }

    fn fetch(&mut self, cx: &mut SimClientContext<'_>) {
        let topics = cx.model.topics.iter();
        let keys: Vec<TopicIdPartition> = topics
            .flat_map(|(_, topic)| {
                (0..topic.partitions).map(|index| partition_key(topic.id, index))
            })
            .collect();
        if keys.is_empty()
            || keys.iter().any(|key| !self.positions.contains_key(key))
            || self.has_stale_positions(&keys)
        {
            self.positions.retain(|key, _| keys.contains(key));
            for key in keys {
                let start = cx.model.log_model_mut(key).log_start();
                self.positions.entry(key).or_insert(start);
            }
            // This client changes the set of partitions only by starting a new session.
            self.reset_session();
        }
        if cx.is_cluster {
            return self.fetch_one_partition(cx);
        }
        let bytes = [200, 3_000, 40_000][self.rng.below(3) as usize];
        let mut request = FetchRequest {
            replica_id: -1,
            max_wait_ms: self.rng.below(2_000) as i32,
            min_bytes: 1 + self.rng.below(3_000) as i32,
            max_bytes: 60_000,
            isolation_level: self.rng.below(2) as i8,
            session_id: self.session.0,
            session_epoch: if self.uses_sessions {
                self.session.1
            } else {
                -1
            },
            ..FetchRequest::default()
        };
        let mut floors = BTreeMap::new();
        for (key, position) in &self.positions {
            floors.insert(
                *key,
                (*position, cx.model.log_model_mut(*key).lower_bounds()),
            );
            if self.session_offsets.insert(*key, *position) == Some(*position) {
                continue;
            }
            let partition = FetchPartition {
                partition: key.partition.0,
                current_leader_epoch: -1,
                last_fetched_epoch: -1,
                fetch_offset: *position,
                partition_max_bytes: bytes,
                ..FetchPartition::default()
            };
            match request
                .topics
                .last_mut()
                .filter(|topic| topic.topic_id == key.topic_id)
            {
                Some(topic) => topic.partitions.push(partition),
                None => request.topics.push(FetchTopic {
                    topic_id: key.topic_id,
                    partitions: vec![partition],
                    ..FetchTopic::default()
                }),
            }
        }
        self.in_flight
            .send(cx, self.version, &request, SentRequest::Fetch(floors));
    }

    /// Sends a Fetch request for only one partition, because the partitions may have different leaders.
    fn fetch_one_partition(&mut self, cx: &mut SimClientContext<'_>) {
        let all: Vec<(TopicIdPartition, i64)> = self
            .positions
            .iter()
            .map(|(key, position)| (*key, *position))
            .collect();
        let Some((key, position)) = pick_random(&mut self.rng, &all).copied() else {
            return;
        };
        let request = FetchRequest {
            max_wait_ms: self.rng.below(500) as i32,
            min_bytes: 1 + self.rng.below(3_000) as i32,
            isolation_level: self.rng.below(2) as i8,
            ..sessionless_fetch(key, cx.model.leader_epoch(key), position)
        };
        let floors =
            BTreeMap::from([(key, (position, cx.model.log_model_mut(key).lower_bounds()))]);
        self.in_flight
            .send(cx, self.version, &request, SentRequest::Fetch(floors));
    }

    /// Returns whether the consumer has positions for deleted partitions.
    fn has_stale_positions(&self, keys: &[TopicIdPartition]) -> bool {
        self.positions.keys().any(|key| !keys.contains(key))
    }

    fn send_list_offsets(&mut self, cx: &mut SimClientContext<'_>) {
        let topics = cx
            .model
            .topics
            .iter()
            .filter(|(name, _)| STATIC_TOPICS.contains(name));
        let all: Vec<(String, TopicIdPartition)> = topics
            .flat_map(|(name, topic)| {
                (0..topic.partitions)
                    .map(move |index| (name.to_owned(), partition_key(topic.id, index)))
            })
            .collect();
        let Some((name, key)) = pick_random(&mut self.rng, &all).cloned() else {
            return;
        };
        let time = if self.rng.below(2) == 0 {
            LATEST_TIMESTAMP
        } else {
            EARLIEST_TIMESTAMP
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: Cow::Borrowed(&name),
                partitions: vec![ListOffsetsPartition {
                    partition_index: key.partition.0,
                    current_leader_epoch: cx.model.leader_epoch(key),
                    timestamp: time,
                    ..ListOffsetsPartition::default()
                }],
                ..ListOffsetsTopic::default()
            }],
            timeout_ms: 30_000,
            ..ListOffsetsRequest::default()
        };
        let lower_bound = cx.model.log_model_mut(key).lower_bounds();
        self.in_flight.send(
            cx,
            7,
            &request,
            SentRequest::Offsets {
                key,
                time,
                lower_bound,
            },
        );
    }

    fn on_fetch_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        requested: &BTreeMap<TopicIdPartition, (i64, OffsetLowerBounds)>,
        response: &FetchResponse<'_>,
    ) {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            Some(
                ErrorCode::FetchSessionIdNotFound
                | ErrorCode::InvalidFetchSessionEpoch
                | ErrorCode::FetchSessionTopicIdError,
            ) => {
                // The node lost the fetch session when it went down, so start a new session.
                return self.reset_session();
            }
            other => {
                return cx
                    .model
                    .record_violation(format!("Fetch failed with {other:?}"));
            }
        }
        self.session = if response.session_id == 0 {
            (0, 0)
        } else {
            (response.session_id, self.session.1 + 1)
        };
        if response.session_id == 0 {
            self.session_offsets.clear();
        }
        for topic in &response.responses {
            for data in &topic.partitions {
                let key = partition_key(topic.topic_id, data.partition_index);
                match requested.get(&key) {
                    Some((position, floor)) => {
                        self.on_partition_data(cx, key, *position, *floor, data)
                    }
                    None => cx.model.record_violation(format!(
                        "the Fetch response contains {key:?}, which was not requested"
                    )),
                }
            }
        }
    }

    fn on_partition_data(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: TopicIdPartition,
        position: i64,
        floor: OffsetLowerBounds,
        data: &PartitionData<'_>,
    ) {
        let code = ErrorCode::from_code(data.error_code);
        let is_doomed = cx.model.log_model_mut(key).is_being_deleted;
        let damage = cx.model.damage_in_response(key, cx.now);
        let may_be_corrupt = cx.model.is_corrupt || damage.is_some();
        match code {
            Some(ErrorCode::None) if damage.is_some_and(|damage| damage.evades_crc) => return,
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => return self.on_out_of_range(cx, key, position),
            Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId) if is_doomed => {
                return self.reset_session();
            }
            Some(ErrorCode::KafkaStorageError) => return self.reset_session(),
            code if is_stale_metadata_error(cx, code) => return,
            Some(ErrorCode::CorruptMessage) if may_be_corrupt => return self.reset_session(),
            other => {
                return cx.model.record_violation(format!(
                    "Fetch of {key:?} at {position} failed with {other:?}"
                ));
            }
        }

        // Any replica serves consumers (KIP-392), but DeleteRecords does not wait for those outside the ISR.
        let may_lag = |at| !cx.model.is_leader_candidate(at, key);
        let floor = if cx.is_cluster && cx.responder.is_some_and(may_lag) {
            floor.with_any_log_start()
        } else {
            floor
        };

        let records = match &data.records {
            Records::Bytes(bytes) => parse_records_from(bytes, position),
            Records::Null | Records::FileRegionLen(_) => Ok(Vec::new()),
        };
        match records {
            Ok(records) => {
                cx.model.event_counts.read += records.len() as u64;
                let bounds = (data.high_watermark, data.log_start_offset);
                let found = cx
                    .model
                    .log_model_mut(key)
                    .check_fetched_records(floor, position, bounds, &records);
                cx.model.check_log(
                    found.map_err(|reason| format!("{} {key:?}: {reason}", self.in_flight.name)),
                );
                if let Some((last, _)) = records.last() {
                    self.positions.insert(key, last + 1);
                }
            }
            Err(reason) if may_be_corrupt => drop(reason),
            Err(reason) => cx.model.record_violation(format!(
                "{} {key:?} at {position}: {reason}",
                self.in_flight.name
            )),
        }
    }

    /// Handles `OFFSET_OUT_OF_RANGE`, which is only valid if the log start offset has passed `position`.
    fn on_out_of_range(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: TopicIdPartition,
        position: i64,
    ) {
        let log = cx.model.log_model_mut(key);
        if position >= log.delete_records_offset
            && !log.has_retention
            && !log.is_being_deleted
            && !cx.model.is_corrupt
        {
            cx.model.record_violation(format!(
                "{key:?}: offset {position} is out of range, although the consumer had read up to it"
            ));
        }
        // The exact log start offset is unknown, but it cannot exceed the highest offset requested by DeleteRecords, so
        // resume there. Any records that this skips are read at the end of the run.
        let start = cx.model.log_model_mut(key).delete_records_offset;
        self.positions.insert(key, start.max(position + 1));
        self.reset_session();
    }

    fn on_listed_offset(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: TopicIdPartition,
        time: i64,
        floor: OffsetLowerBounds,
        listed: (i16, i64),
    ) {
        match ErrorCode::from_code(listed.0) {
            Some(ErrorCode::None) => {
                let log = cx.model.log_model_mut(key);
                let found = if time == LATEST_TIMESTAMP {
                    log.check_bounds(floor, Some(listed.1), None)
                } else {
                    log.check_bounds(floor, None, Some(listed.1))
                };
                cx.model.record_if_violation(
                    found.map_err(|reason| format!("ListOffsets of {key:?}: {reason}")),
                );
            }
            Some(ErrorCode::OffsetNotAvailable) => cx
                .model
                .scenario_detector
                .counts
                .record(RiskyScenario::NewLeaderNotReady),
            Some(ErrorCode::KafkaStorageError | ErrorCode::RequestTimedOut) => {}
            code if is_stale_metadata_error(cx, code) => {}
            other => cx
                .model
                .record_violation(format!("ListOffsets of {key:?} failed with {other:?}")),
        }
    }
}

/// Returns the offset and value of each record in a response, from `position` on.
pub(crate) fn parse_records_from(bytes: &[u8], position: i64) -> Result<Vec<(i64, u64)>, String> {
    let mut records = Vec::new();
    let mut scratch = Vec::new();
    // The last batch may be incomplete.
    for batch in Batches::new(bytes).map_while(Result::ok) {
        batch.verify_crc().map_err(|error| {
            format!(
                "invalid batch at offset {}: {error}",
                batch.header.base_offset
            )
        })?;
        for record in batch
            .records(&mut scratch, RECORD_BYTES_MAX)
            .map_err(|error| error.to_string())?
        {
            let record = record.map_err(|error| error.to_string())?;
            let value = record
                .value
                .and_then(|value| value.first_chunk::<8>())
                .ok_or("a record is missing its value")?;
            if record.offset.0 >= position {
                records.push((record.offset.0, u64::from_be_bytes(*value)));
            }
        }
    }
    Ok(records)
}

impl Client for Consumer {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.should_disconnect
            || cx.is_run_ending
            || self.in_flight.len() > 0
            || cx.now < self.idle_until
        {
            return;
        }
        self.idle_until = cx.now.plus_millis(self.rng.below(20) as i64);
        if self.rng.below(5) == 0 {
            self.send_list_offsets(cx)
        } else {
            self.fetch(cx)
        }
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.in_flight.pop_oldest() else {
            return;
        };
        match sent {
            SentRequest::Fetch(requested) => {
                match decode_response::<FetchRequest<'_>>(frame, version) {
                    Ok(response) => self.on_fetch_response(cx, &requested, &response),
                    Err(reason) => cx.model.record_violation(reason),
                }
            }
            SentRequest::Offsets {
                key,
                time,
                lower_bound,
            } => match decode_response::<ListOffsetsRequest<'_>>(frame, version) {
                Ok(response) => match response
                    .topics
                    .first()
                    .and_then(|topic| topic.partitions.first())
                {
                    Some(listed) => self.on_listed_offset(
                        cx,
                        key,
                        time,
                        lower_bound,
                        (listed.error_code, listed.offset),
                    ),
                    None => cx.model.record_violation(
                        "the ListOffsets response is missing its partition".to_owned(),
                    ),
                },
                Err(reason) => cx.model.record_violation(reason),
            },
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        drop(self.in_flight.drain());
        self.reset_session();
        self.idle_until = cx.now.plus_millis(self.rng.below(100) as i64);
    }

    fn pending_work(&self) -> Option<String> {
        (self.in_flight.len() > 0)
            .then(|| format!("{} is waiting for a response", self.in_flight.name))
    }
}

/// Builds a sessionless Fetch request for one partition. An `epoch` of -1 matches any leader epoch.
pub(crate) fn sessionless_fetch(
    key: TopicIdPartition,
    epoch: i32,
    offset: i64,
) -> FetchRequest<'static> {
    FetchRequest {
        replica_id: -1,
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: 1 << 20,
        session_id: 0,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic_id: key.topic_id,
            partitions: vec![FetchPartition {
                partition: key.partition.0,
                current_leader_epoch: epoch,
                last_fetched_epoch: -1,
                fetch_offset: offset,
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}
