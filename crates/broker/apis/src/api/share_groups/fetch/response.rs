//! Builds a ShareFetch response: records as file ranges or, if they are small, as bytes, and the results of the
//! acknowledgements.

use super::read::{AcquireAttempt, AcquiredBatches, BatchSource};
use crate::api::share_groups::acknowledgements::AcknowledgeResults;
use crate::api::share_groups::fetch::plan::{ShareFetchPlan, ShareFetchTarget};
use crate::request::caller::Caller;
use log_dirs::SegmentFile;
use network::{FileRange, OutgoingResponse, ProtocolError};
use node_context::NodeContext;
use protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchResponse,
    ShareFetchableTopicResponse,
};
use protocol::wire::Records;
use remote_log_runtime as tiers;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode, TopicIdPartition};

/// Records up to this size are copied into the response, which is cheaper than a separate system call.
const MAX_INLINE_RECORD_BYTES: usize = 8 * 1024;

/// Encodes the acquired records and the acknowledgement results. Unless the request opens the session, omits the
/// partitions that have nothing to report.
pub(super) fn encode(
    context: &NodeContext,
    caller: &Caller,
    plan: &ShareFetchPlan,
    attempt: AcquireAttempt,
    mut ack_results: AcknowledgeResults,
) -> Result<OutgoingResponse, ProtocolError> {
    let mut response = ShareFetchResponse {
        acquisition_lock_timeout_ms: plan.settings.limits.lock_ms,
        ..ShareFetchResponse::default()
    };
    let mut files = Vec::new();
    let mut leaders = BTreeSet::new();
    let mut fetched_bytes = 0;

    // Sort the results so that all partitions of a topic share one response entry. The session's own partition order is
    // rotated on each request.
    let mut results: Vec<_> = plan.targets.iter().zip(attempt.outcomes).collect();
    results.sort_by_key(|(target, _)| target.topic_partition);

    for (target, outcome) in results {
        let tp = target.topic_partition;
        let ack_result = ack_results.remove(&tp);
        let has_nothing_to_report = ack_result.is_none() && matches!(outcome, Ok(None));
        if has_nothing_to_report && !plan.opens_session {
            continue;
        }

        let mut data = empty_partition_data(tp);
        match outcome {
            Ok(None) => {}
            Ok(Some(batches)) => {
                let bytes = batches.source.len() as u64;
                fetched_bytes += bytes;
                count_topic_fetch(target, bytes);
                set_records(&mut data, batches, &mut files)?;
            }
            Err(error) => set_error(context, &mut data, tp, &error, &mut leaders),
        }
        set_acknowledge_error(&mut data, ack_result);
        push_partition_data(&mut response, tp, data);
    }

    // The remaining partitions were acknowledged, but not fetched.
    for (tp, ack_result) in ack_results {
        let mut data = empty_partition_data(tp);
        set_acknowledge_error(&mut data, Some(ack_result));
        push_partition_data(&mut response, tp, data);
    }

    response.node_endpoints = node_endpoints(context, caller, &leaders);
    context.metrics.fetched_bytes.add(fetched_bytes);
    caller.encode(&response, files)
}

fn count_topic_fetch(target: &ShareFetchTarget, bytes: u64) {
    if let Ok(share_partition) = &target.share_partition {
        let stats = &share_partition.partition.topic_traffic_stats;
        stats.fetches.add(1);
        stats.fetched_bytes.add(bytes);
    }
}

/// Returns the endpoints of the leaders named in the response, which saves the client a Metadata request.
fn node_endpoints(
    context: &NodeContext,
    caller: &Caller,
    leaders: &BTreeSet<i32>,
) -> Vec<NodeEndpoint<'static>> {
    let endpoints = context.broker_endpoints(caller.listener(), leaders);
    endpoints
        .into_iter()
        .map(|endpoint| NodeEndpoint {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..NodeEndpoint::default()
        })
        .collect()
}

fn empty_partition_data(tp: TopicIdPartition) -> PartitionData<'static> {
    PartitionData {
        partition_index: tp.partition.0,
        records: Records::Bytes(Cow::Borrowed(&[])),
        ..PartitionData::default()
    }
}

/// Adds a partition's data to its topic's entry in the response. That is usually the last entry, because fetched
/// partitions are added topic by topic. A partition that has only acknowledgement results may belong to an earlier
/// entry.
fn push_partition_data(
    response: &mut ShareFetchResponse<'static>,
    TopicIdPartition { topic_id, .. }: TopicIdPartition,
    data: PartitionData<'static>,
) {
    let topics = &mut response.responses;

    // Records sent directly from files must appear in the response in the same order as their file ranges, so they can
    // only be added to the last topic entry.
    let existing_entry = if matches!(data.records, Records::FileRegionLen(_)) {
        topics.last_mut().filter(|topic| topic.topic_id == topic_id)
    } else {
        topics.iter_mut().rfind(|topic| topic.topic_id == topic_id)
    };

    match existing_entry {
        Some(topic) => topic.partitions.push(data),
        None => topics.push(ShareFetchableTopicResponse {
            topic_id,
            partitions: vec![data],
            ..ShareFetchableTopicResponse::default()
        }),
    }
}

/// Sets a partition's records and acquired ranges. Records that are not copied into the response are added to `files`.
fn set_records(
    data: &mut PartitionData<'static>,
    batches: AcquiredBatches,
    files: &mut Vec<FileRange>,
) -> Result<(), ProtocolError> {
    let AcquiredBatches { source, acquired } = batches;

    data.records = to_records(source, files)?;

    let acquired = acquired.into_iter().map(|range| AcquiredRecords {
        first_offset: range.first_offset,
        last_offset: range.last_offset,
        delivery_count: range.count,
        ..AcquiredRecords::default()
    });
    data.acquired_records = acquired.collect();

    Ok(())
}

/// Copies a small slice of a local segment into the response. Adds any other source to `files`, to be sent from there.
fn to_records(
    source: BatchSource,
    files: &mut Vec<FileRange>,
) -> Result<Records<'static>, ProtocolError> {
    let records = match source {
        BatchSource::Local(slice) if slice.len > MAX_INLINE_RECORD_BYTES => {
            let file = Arc::new(SegmentFile {
                file: slice.file,
                page_cache_start_position: slice.page_cache_start_position,
            });
            files.push(FileRange {
                file,
                position: slice.position,
                len: slice.len,
            });
            Records::FileRegionLen(slice.len)
        }
        BatchSource::Remote {
            records,
            start,
            len,
        } => {
            files.push(tiers::to_file_range(records, start, len));
            Records::FileRegionLen(len)
        }
        source @ BatchSource::Local(_) => {
            let mut bytes = vec![0; source.len()];
            let bytes_read = source
                .read_at(0, &mut bytes)
                .map_err(|error| error.message.into_owned())?;
            bytes.truncate(bytes_read);
            Records::Bytes(Cow::Owned(bytes))
        }
    };

    Ok(records)
}

/// Sets a partition's error. If it refers the client to another leader, adds that node to `leaders`.
fn set_error(
    context: &NodeContext,
    data: &mut PartitionData<'static>,
    tp: TopicIdPartition,
    error: &ApiError,
    leaders: &mut BTreeSet<i32>,
) {
    // Report COORDINATOR_NOT_AVAILABLE as KAFKA_STORAGE_ERROR, because the Java share consumer fails on coordinator
    // errors but retries storage errors.
    let code = if error.code == ErrorCode::CoordinatorNotAvailable {
        ErrorCode::KafkaStorageError
    } else {
        error.code
    };
    data.error_code = code.code();
    data.error_message = non_empty_message(error);

    let is_leader_change = matches!(
        error.code,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
    );
    if is_leader_change
        && let Some((leader, epoch)) = context.partition_leader(tp.topic_id, "", tp.partition.0)
    {
        data.current_leader = LeaderIdAndEpoch {
            leader_id: leader.0,
            leader_epoch: epoch.0,
            ..LeaderIdAndEpoch::default()
        };

        let has_leader = leader.0 >= 0;
        if has_leader {
            leaders.insert(leader.0);
        }
    }
}

fn set_acknowledge_error(
    data: &mut PartitionData<'static>,
    ack_result: Option<Result<(), ApiError>>,
) {
    if let Some(Err(error)) = ack_result {
        data.acknowledge_error_code = error.code.code();
        data.acknowledge_error_message = non_empty_message(&error);
    }
}

/// Returns the error's message, unless it is empty.
pub(super) fn non_empty_message(error: &ApiError) -> Option<Cow<'static, str>> {
    Some(error.message.clone()).filter(|message| !message.is_empty())
}
