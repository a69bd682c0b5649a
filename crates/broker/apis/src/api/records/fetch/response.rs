//! Builds a Fetch response for the partitions that the fetch session must report. Records are sent as file ranges,
//! except for small ones, which are copied into the response.

use super::plan::{FetchPlan, FetchTarget};
use crate::Broker;
use crate::api::records::fetch::attempt::FetchAttempt;
use crate::api::records::record_sets::RecordSets;
use crate::request::caller::Caller;
use crate::request::fetch_sessions::SessionUse;
use network::{OutgoingResponse, ProtocolError};
use partition::partition::{Isolation, ReadOutcome};
use partition_log::TxnEntry;
use protocol::custom_tagged_fields::{LEADER_COMPACTION_TAG, REPLICATION_STREAM_TAG};
use protocol::messages::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use protocol::wire::{Records, UnknownTags};
use remote_log_runtime as tiers;
use replication::{
    IdleOffsets, LeaderCompactionState, PartitionKey, PartitionResponseSummary, SessionTopic,
    SessionlessFetch,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

/// The first version that reports the current leader to the client.
const CURRENT_LEADER_MIN_VERSION: i16 = 16;
/// The first version that has tagged fields (KIP-482).
const TAGGED_FIELDS_MIN_VERSION: i16 = 12;
/// The first version whose clients understand KAFKA_STORAGE_ERROR.
const STORAGE_ERROR_MIN_VERSION: i16 = 6;

/// The result of reading one partition.
type PartitionRead<'a> = (&'a FetchTarget, Result<ReadOutcome, ApiError>);

/// Encodes the response from the outcomes of `attempt`, and records in the fetch session what it contains.
pub(super) fn encode(
    broker: &Broker,
    caller: &Caller,
    plan: &FetchPlan,
    attempt: FetchAttempt,
) -> Result<OutgoingResponse, ProtocolError> {
    if plan.is_consumer {
        for partition in plan.targets.iter().flat_map(|target| &target.partition) {
            partition.topic_traffic_stats.fetches.add(1);
        }
    }

    let slices = attempt
        .outcomes
        .iter()
        .flatten()
        .filter_map(|read| read.slice.as_ref());
    let mut copies = RecordSets::buffer_for(slices, attempt.copying);
    let record_sets = RecordSets::new(&mut copies, attempt.copying);

    let mut builder = ResponseBuilder::new(broker, caller, plan, record_sets);
    match &plan.session {
        SessionUse::Remembered { last, .. } => {
            builder.add_listed_partitions(&mut last.partitions.borrow_mut(), attempt)?;
        }
        SessionUse::Sessionless(_) | SessionUse::InSession { .. } => {
            builder.add_changed_partitions(attempt)?;
        }
    }

    builder.encode()
}

struct ResponseBuilder<'a> {
    broker: &'a Broker,
    caller: &'a Caller,
    plan: &'a FetchPlan,
    response: FetchResponse<'a>,
    record_sets: RecordSets<'a>,
    /// The leaders to which errors refer the client.
    leaders: BTreeSet<i32>,
    consumed_bytes: u64,
    consumed_records: u64,
}

impl<'a> ResponseBuilder<'a> {
    /// Starts an empty response. A follower that offers to replicate over a stream is told that it may.
    fn new(
        broker: &'a Broker,
        caller: &'a Caller,
        plan: &'a FetchPlan,
        record_sets: RecordSets<'a>,
    ) -> Self {
        let mut response = FetchResponse {
            session_id: plan.session.id(),
            ..FetchResponse::default()
        };

        if plan.offers_stream {
            response.unknown_tags = UnknownTags::single(REPLICATION_STREAM_TAG, Vec::new());
        }

        Self {
            broker,
            caller,
            plan,
            response,
            record_sets,
            leaders: BTreeSet::new(),
            consumed_bytes: 0,
            consumed_records: 0,
        }
    }

    /// Adds the partitions that the session must report, or all of them if there is no session.
    fn add_changed_partitions(&mut self, attempt: FetchAttempt) -> Result<(), ProtocolError> {
        let targets = &self.plan.targets;

        let summaries = targets.iter().zip(&attempt.outcomes);
        let summaries = summaries.map(|(target, read)| (target.token, summarize_outcome(read)));
        let included = self.plan.session.record_response(summaries);

        let reads = targets.iter().zip(attempt.outcomes);
        for (index, read) in reads.enumerate() {
            if included.as_ref().is_none_or(|included| included[index]) {
                self.add_read(read)?;
            }
        }

        Ok(())
    }

    /// Adds all partitions in the order of the request, and records which of them have become idle.
    fn add_listed_partitions(
        &mut self,
        listed: &mut SessionlessFetch,
        attempt: FetchAttempt,
    ) -> Result<(), ProtocolError> {
        let mut reads = BTreeMap::new();
        for (target, outcome) in self.plan.targets.iter().zip(attempt.outcomes) {
            match &outcome {
                Ok(read) if read.is_idle => listed.set_idle(target.token, idle_offsets(read)),
                _ => {
                    reads.insert(target.token, (target, outcome));
                }
            }
        }

        for (token, partition) in listed.listed_partitions() {
            match partition.idle {
                Some(offsets) => self.add_idle(&partition.key, offsets),
                None => {
                    let read = reads
                        .remove(&token)
                        .expect("a partition is idle or has been read");
                    self.add_read(read)?;
                }
            }
        }

        assert!(
            reads.is_empty(),
            "a partition that has been read is missing from the response"
        );
        Ok(())
    }

    fn add_idle(&mut self, PartitionKey { topic, index }: &PartitionKey, offsets: IdleOffsets) {
        let lists_aborted = self.plan.isolation == Isolation::ReadCommitted;

        let data = PartitionData {
            partition_index: *index,
            high_watermark: offsets.high_watermark.0,
            last_stable_offset: encode_last_stable_offset(self.caller, offsets.last_stable_offset),
            log_start_offset: offsets.log_start.0,
            aborted_transactions: lists_aborted.then(Vec::new),
            records: Records::Bytes(Cow::Borrowed(&[])),
            ..PartitionData::default()
        };

        self.push_partition_data(topic, data);
    }

    /// Adds a partition's records or error to the response.
    fn add_read(&mut self, (target, outcome): PartitionRead<'_>) -> Result<(), ProtocolError> {
        let data = match outcome {
            Ok(read) => {
                self.count_consumed(target, &read);
                partition_data(
                    self.broker,
                    self.caller,
                    target,
                    read,
                    &mut self.record_sets,
                )?
            }
            Err(error) => {
                self.count_failed(target, &error);
                partition_error(self.broker, self.caller, target, &error)
            }
        };

        let leader = data.current_leader.leader_id;
        if leader >= 0 {
            self.leaders.insert(leader);
        }

        let topic = &target.key.topic;
        self.push_partition_data(topic, data);
        Ok(())
    }

    /// Adds a partition's data to the response. Consecutive partitions of a topic share one entry.
    fn push_partition_data(&mut self, identifier: &SessionTopic, data: PartitionData<'a>) {
        if let Some(last_topic) = self.response.responses.last_mut() {
            let is_same_topic = match identifier {
                SessionTopic::Id(id) => last_topic.topic_id == *id,
                SessionTopic::Name(name) => *last_topic.topic == **name,
            };
            if is_same_topic {
                last_topic.partitions.push(data);
                return;
            }
        }

        let mut topic = FetchableTopicResponse::default();
        // Most responses have one topic.
        if self.response.responses.is_empty() {
            topic.partitions.reserve_exact(self.plan.targets.len());
        }
        topic.partitions.push(data);

        match identifier {
            SessionTopic::Id(id) => topic.topic_id = *id,
            SessionTopic::Name(name) => topic.topic = Cow::Owned(String::from(&**name)),
        }
        self.response.responses.push(topic);
    }

    fn count_consumed(&mut self, target: &FetchTarget, read: &ReadOutcome) {
        if self.plan.is_consumer
            && let Ok(partition) = &target.partition
        {
            let bytes = read.len() as u64;
            partition.topic_traffic_stats.fetched_bytes.add(bytes);

            self.consumed_bytes += bytes;
            if let Some(slice) = &read.slice {
                self.consumed_records += slice.estimated_records;
            }
        }
    }

    fn count_failed(&self, target: &FetchTarget, error: &ApiError) {
        if self.plan.is_consumer
            && !is_routine_error(error.code)
            && let Ok(partition) = &target.partition
        {
            partition.topic_traffic_stats.failed_fetches.add(1);
            self.broker.context.metrics.failed_fetches.add(1);
        }
    }

    fn encode(mut self) -> Result<OutgoingResponse, ProtocolError> {
        let is_inter_broker = self.plan.follower.is_some();

        // As in Kafka, only consumers get the leaders' endpoints. Followers already know them.
        if !is_inter_broker {
            self.response.node_endpoints = node_endpoints(self.broker, self.caller, &self.leaders);
        }

        let metrics = &self.broker.context.metrics;
        metrics.fetched_bytes.add(self.consumed_bytes);
        metrics.fetched_records.add(self.consumed_records);

        Ok(OutgoingResponse {
            is_inter_broker,
            ..self
                .caller
                .encode(&self.response, self.record_sets.into_files())?
        })
    }
}

/// Returns whether a consumer handles this error by refreshing its metadata or resetting its offset. As in Kafka, such
/// a fetch does not count as failed.
fn is_routine_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::ReplicaNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::InconsistentTopicId
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::OffsetOutOfRange
    )
}

fn idle_offsets(read: &ReadOutcome) -> IdleOffsets {
    IdleOffsets {
        high_watermark: read.high_watermark,
        last_stable_offset: read.last_stable_offset,
        log_start: read.log_start,
    }
}

fn encode_last_stable_offset(caller: &Caller, offset: Offset) -> i64 {
    if caller.version() >= 4 { offset.0 } else { -1 }
}

/// Returns the endpoints of the leaders named in the response, which saves the client a Metadata request (KIP-951).
fn node_endpoints(
    broker: &Broker,
    caller: &Caller,
    leaders: &BTreeSet<i32>,
) -> Vec<NodeEndpoint<'static>> {
    let endpoints = broker
        .context
        .broker_endpoints(caller.listener(), leaders)
        .into_iter();
    endpoints
        .map(|endpoint| NodeEndpoint {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..NodeEndpoint::default()
        })
        .collect()
}

/// Returns what a fetch session needs to know about one partition's part of the response.
fn summarize_outcome(outcome: &Result<ReadOutcome, ApiError>) -> PartitionResponseSummary {
    match outcome {
        Ok(read) => PartitionResponseSummary {
            high_watermark: read.high_watermark.0,
            log_start: read.log_start.0,
            tombstone_removal_offset: read.tombstone_removal_offset.map_or(-1, |offset| offset.0),
            must_respond: read.slice.is_some()
                || read.fetched.is_some()
                || read.diverging.is_some()
                || read.preferred_read_replica.is_some(),
            has_omitted_records: read.has_omitted_records || read.is_tiered,
            // When reporting divergence, do not record the high watermark as sent, because the follower ignores it
            // until it has truncated its log. Kafka does record it as sent, which leaves a Kafka follower with a stale
            // high watermark until the next record arrives.
            failed: read.diverging.is_some(),
            is_idle: read.is_idle,
            is_drained: read.is_drained,
        },
        Err(_) => PartitionResponseSummary {
            high_watermark: -1,
            log_start: -1,
            tombstone_removal_offset: -1,
            must_respond: true,
            has_omitted_records: false,
            failed: true,
            is_idle: false,
            is_drained: false,
        },
    }
}

/// Returns the response for a partition that was read.
fn partition_data<'a>(
    broker: &Broker,
    caller: &Caller,
    target: &FetchTarget,
    read: ReadOutcome,
    record_sets: &mut RecordSets<'a>,
) -> Result<PartitionData<'a>, ProtocolError> {
    let records = if let Some(slice) = read.slice {
        record_sets.add_slice(slice)?
    } else if let Some(remote_records) = read.fetched {
        let len = remote_records.len();
        record_sets.add_file(tiers::to_file_range(remote_records, 0, len))
    } else {
        Records::Bytes(Cow::Borrowed(&[]))
    };

    let aborted = read.aborted.map(list_aborted_transactions);
    let diverging = read.diverging.map(|(epoch, end)| EpochEndOffset {
        epoch: epoch.0,
        end_offset: end.0,
        ..EpochEndOffset::default()
    });

    let partition_index = target.key.index;
    Ok(PartitionData {
        partition_index,
        high_watermark: read.high_watermark.0,
        last_stable_offset: encode_last_stable_offset(caller, read.last_stable_offset),
        log_start_offset: read.log_start.0,
        diverging_epoch: diverging.unwrap_or_default(),
        preferred_read_replica: read.preferred_read_replica.map_or(-1, |node| node.0),
        aborted_transactions: aborted,
        records,
        unknown_tags: compaction_tag(broker, caller, read.tombstone_removal_offset),
        ..PartitionData::default()
    })
}

/// Returns the tagged field that reports this leader's compaction state to a follower, if there is any to report.
fn compaction_tag(broker: &Broker, caller: &Caller, removal_offset: Option<Offset>) -> UnknownTags {
    let Some(removal_offset) = removal_offset else {
        return UnknownTags::default();
    };
    if caller.version() < TAGGED_FIELDS_MIN_VERSION {
        return UnknownTags::default();
    }

    let state = LeaderCompactionState {
        removal_offset,
        wall_time: broker.context.cluster_time().stamp,
    };
    UnknownTags::single(LEADER_COMPACTION_TAG, state.to_bytes())
}

/// Returns the response for a partition that could not be read.
fn partition_error(
    broker: &Broker,
    caller: &Caller,
    target: &FetchTarget,
    error: &ApiError,
) -> PartitionData<'static> {
    let code = match error.code {
        // NOT_LEADER_OR_FOLLOWER makes an old client refresh its metadata.
        ErrorCode::KafkaStorageError if caller.version() < STORAGE_ERROR_MIN_VERSION => {
            ErrorCode::NotLeaderOrFollower
        }
        code => code,
    };

    let partition_index = target.key.index;
    let mut data = PartitionData {
        partition_index,
        error_code: code.code(),
        high_watermark: -1,
        last_stable_offset: -1,
        log_start_offset: -1,
        aborted_transactions: None,
        records: Records::Bytes(Cow::Borrowed(&[])),
        ..PartitionData::default()
    };

    if target.partition.is_err() {
        // Match Kafka: `aborted_transactions` is an empty list for a partition that the broker does not host, and null
        // for a partition whose read failed.
        data.aborted_transactions = Some(Vec::new());
    }

    // Include the current leader (KIP-951), which saves the client a Metadata request. Older response versions do not
    // include it.
    let is_leader_change = matches!(
        code,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
    );
    if is_leader_change
        && caller.version() >= CURRENT_LEADER_MIN_VERSION
        && let Some((leader, epoch)) = leader_and_epoch(broker, target)
    {
        data.current_leader = LeaderIdAndEpoch {
            leader_id: leader.0,
            leader_epoch: epoch.0,
            ..LeaderIdAndEpoch::default()
        };
    }

    data
}

/// Returns the leader of a partition, which this node may not host.
fn leader_and_epoch(broker: &Broker, target: &FetchTarget) -> Option<(NodeId, LeaderEpoch)> {
    if let Ok(partition) = &target.partition {
        return Some(partition.leader_and_epoch());
    }

    let PartitionKey { topic, index } = &target.key;
    match topic {
        SessionTopic::Id(id) => broker.context.partition_leader(*id, "", *index),
        SessionTopic::Name(name) => broker.context.partition_leader(Uuid::ZERO, name, *index),
    }
}

/// Returns each aborted transaction once, sorted by first offset.
///
/// Transaction indexes are sorted by last offset, and segments in tiered storage overlap. Clients rely on both
/// properties: kafkajs reads the list in order, and librdkafka applies a repeated entry to the producer's next
/// transaction, even if that one was committed.
fn list_aborted_transactions(mut entries: Vec<TxnEntry>) -> Vec<AbortedTransaction> {
    let identity = |entry: &TxnEntry| (entry.first_offset, entry.producer_id);
    entries.sort_unstable_by_key(identity);
    entries.dedup_by_key(|entry| identity(entry));

    let transactions = entries.into_iter().map(|entry| AbortedTransaction {
        producer_id: entry.producer_id.0,
        first_offset: entry.first_offset.0,
        ..AbortedTransaction::default()
    });
    transactions.collect()
}

#[cfg(test)]
mod tests {
    use super::{Offset, TxnEntry, list_aborted_transactions};
    use types::ProducerId;

    #[test]
    fn aborted_transactions_are_listed_once_and_by_first_offset() {
        let entry = |producer, first, last| TxnEntry {
            producer_id: ProducerId(producer),
            first_offset: Offset(first),
            last_offset: Offset(last),
            last_stable_offset: Offset::ZERO,
        };
        let first_segment = [entry(1, 3, 4), entry(2, 0, 6)];
        let overlapping_segment = [entry(1, 3, 4), entry(2, 0, 6), entry(1, 9, 10)];

        let listed = list_aborted_transactions([&first_segment[..], &overlapping_segment].concat());

        let listed = Vec::from_iter(listed.iter().map(|txn| (txn.producer_id, txn.first_offset)));
        assert_eq!(listed, [(2, 0), (1, 3), (1, 9)]);
    }
}
