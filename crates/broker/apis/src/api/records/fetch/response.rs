//! Builds a Fetch response for the partitions that the fetch session must report. Records are sent as file ranges,
//! except for small ones, which are copied into the response.

use super::FetchAttempt;
use super::plan::{FetchPlan, FetchTarget};
use crate::Broker;
use crate::request::caller::Caller;
use log_dirs::SegmentFile;
use network::{FileRange, OutgoingResponse, ProtocolError};
use partition::partition::ReadOutcome;
use partition_log::TxnEntry;
use protocol::custom_tagged_fields::{FETCH_PURPOSE_TAG, LEADER_COMPACTION_TAG};
use protocol::messages::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use protocol::wire::{Records, UnknownTags};
use remote_log_runtime as tiers;
use replication::{LeaderCompactionState, PartitionResponseSummary, SessionTopic};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

/// Records up to this size are copied into the response, which is cheaper than a separate system call.
const MAX_INLINE_RECORD_BYTES: usize = 8 * 1024;
/// The first version that reports the current leader to the client.
const CURRENT_LEADER_MIN_VERSION: i16 = 16;
/// The first version that has tagged fields (KIP-482).
const TAGGED_FIELDS_MIN_VERSION: i16 = 12;

pub(super) fn encode(
    broker: &Broker,
    caller: &Caller,
    plan: &FetchPlan,
    attempt: FetchAttempt,
) -> Result<OutgoingResponse, ProtocolError> {
    let summaries = plan.targets.iter().zip(&attempt.outcomes);
    let included = plan
        .session
        .record_response(summaries.map(|(target, read)| (target.token, summarize_outcome(read))));
    let mut response = FetchResponse {
        session_id: plan.session.id(),
        ..FetchResponse::default()
    };
    if plan.purpose.is_some() && !plan.session.is_incremental() {
        response.unknown_tags = UnknownTags::single(FETCH_PURPOSE_TAG, Vec::new());
    }
    let (mut files, mut leaders) = (Vec::new(), BTreeSet::new());
    let (mut bytes, mut records) = (0, 0);
    for ((target, outcome), is_included) in plan.targets.iter().zip(attempt.outcomes).zip(included)
    {
        let traffic = target
            .partition
            .as_ref()
            .ok()
            .filter(|_| plan.is_consumer)
            .map(|partition| &partition.topic_traffic_stats);
        traffic.iter().for_each(|traffic| traffic.fetches.add(1));
        if !is_included {
            continue;
        }
        let data = match outcome {
            Ok(read) => {
                if let Some(traffic) = traffic {
                    bytes += read.len();
                    records += read
                        .slice
                        .as_ref()
                        .map_or(0, |slice| slice.estimated_records);
                    traffic.fetched_bytes.add(read.len() as u64);
                }
                partition_data(broker, caller, target, read, &mut files)?
            }
            Err(error) => {
                let data = partition_error(broker, caller, target, &error);
                leaders.extend(Some(data.current_leader.leader_id).filter(|leader| *leader >= 0));
                data
            }
        };
        push_partition_data(&mut response, target, data);
    }
    // As in Kafka, include the leaders' endpoints only for consumers. Followers already know the brokers' endpoints.
    if plan.follower.is_none() {
        response.node_endpoints = node_endpoints(broker, caller, &leaders);
    }
    broker.context.metrics.fetched_bytes.add(bytes as u64);
    broker.context.metrics.fetched_records.add(records);
    let encoded = caller.encode(&response, files)?;
    Ok(OutgoingResponse {
        is_inter_broker: plan.follower.is_some(),
        ..encoded
    })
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
        },
        Err(_) => PartitionResponseSummary {
            high_watermark: -1,
            log_start: -1,
            tombstone_removal_offset: -1,
            must_respond: true,
            has_omitted_records: false,
            failed: true,
            is_idle: false,
        },
    }
}

/// Adds a partition's data to the response. Consecutive partitions of a topic share one entry.
fn push_partition_data(
    response: &mut FetchResponse<'static>,
    target: &FetchTarget,
    data: PartitionData<'static>,
) {
    let same = |topic: &FetchableTopicResponse<'static>| match &target.key.0 {
        SessionTopic::Id(id) => topic.topic_id == *id,
        SessionTopic::Name(name) => *topic.topic == **name,
    };
    if let Some(topic) = response.responses.last_mut().filter(|topic| same(topic)) {
        topic.partitions.push(data);
        return;
    }
    let mut topic = FetchableTopicResponse {
        partitions: vec![data],
        ..FetchableTopicResponse::default()
    };
    match &target.key.0 {
        SessionTopic::Id(id) => topic.topic_id = *id,
        SessionTopic::Name(name) => topic.topic = Cow::Owned(String::from(&**name)),
    }
    response.responses.push(topic);
}

fn partition_data(
    broker: &Broker,
    caller: &Caller,
    target: &FetchTarget,
    read: ReadOutcome,
    files: &mut Vec<FileRange>,
) -> Result<PartitionData<'static>, ProtocolError> {
    let records = match read.slice {
        None => match read.fetched {
            Some(records) => {
                let len = records.len();
                files.push(tiers::to_file_range(records, 0, len));
                Records::FileRegionLen(len)
            }
            None => Records::Bytes(Cow::Borrowed(&[])),
        },
        Some(slice) if slice.len <= MAX_INLINE_RECORD_BYTES => {
            let mut bytes = vec![0; slice.len];
            let got = slice
                .file
                .read_at(&mut bytes, slice.position)
                .map_err(|error| format!("failed to read the log segment: {error}"))?;
            if got < slice.len {
                slice.file.record_failed_read(slice.position);
            }

            bytes.truncate(got);
            Records::Bytes(Cow::Owned(bytes))
        }
        Some(slice) => {
            let (position, len) = (slice.position, slice.len);
            let file = Arc::new(SegmentFile {
                file: slice.file,
                page_cache_start_position: slice.page_cache_start_position,
            });
            files.push(FileRange {
                file,
                position,
                len,
            });
            Records::FileRegionLen(len)
        }
    };
    let aborted = read.aborted.map(list_aborted_transactions);
    let diverging = read.diverging.map(|(epoch, end)| EpochEndOffset {
        epoch: epoch.0,
        end_offset: end.0,
        ..EpochEndOffset::default()
    });
    Ok(PartitionData {
        partition_index: target.key.1,
        high_watermark: read.high_watermark.0,
        last_stable_offset: if caller.version() >= 4 {
            read.last_stable_offset.0
        } else {
            -1
        },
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
    let Some(removal_offset) =
        removal_offset.filter(|_| caller.version() >= TAGGED_FIELDS_MIN_VERSION)
    else {
        return UnknownTags::default();
    };
    let state = LeaderCompactionState {
        removal_offset,
        wall_time: broker.context.clock.wall_time(),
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
        // Clients before version 6 do not know KAFKA_STORAGE_ERROR. Send NOT_LEADER_OR_FOLLOWER instead, which makes
        // them refresh their metadata.
        ErrorCode::KafkaStorageError if caller.version() <= 5 => ErrorCode::NotLeaderOrFollower,
        code => code,
    };
    let mut data = PartitionData {
        partition_index: target.key.1,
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
    if caller.version() >= CURRENT_LEADER_MIN_VERSION
        && matches!(
            code,
            ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
        )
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
    match (&target.partition, &target.key.0) {
        (Ok(partition), _) => Some(partition.leader_and_epoch()),
        (Err(_), SessionTopic::Id(id)) => broker.context.partition_leader(*id, "", target.key.1),
        (Err(_), SessionTopic::Name(name)) => {
            broker
                .context
                .partition_leader(Uuid::ZERO, name, target.key.1)
        }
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
