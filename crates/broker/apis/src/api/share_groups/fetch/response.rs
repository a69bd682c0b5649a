//! Builds a ShareFetch response: records as file ranges or, if they are small, as bytes, and the results of the
//! acknowledgements.

use super::read::{AcquireAttempt, AcquiredBatches, BatchSource};
use super::{ShareFetchPlan, non_empty_message};
use crate::api::share_groups::acknowledgements::AcknowledgeResults;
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
use share_coordinator::sessions::TopicIdPartition;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// Records up to this size are copied into the response, which is cheaper than a separate system call.
const MAX_INLINE_RECORD_BYTES: usize = 8 * 1024;

pub(super) fn encode(
    context: &NodeContext,
    caller: &Caller,
    plan: &ShareFetchPlan,
    attempt: AcquireAttempt,
    mut ack_results: AcknowledgeResults,
) -> Result<OutgoingResponse, ProtocolError> {
    let lock_ms = plan.settings.limits.lock_ms;
    let mut response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_ms,
        ..ShareFetchResponse::default()
    };
    let (mut files, mut leaders, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    let mut results: Vec<_> = plan.targets.iter().zip(attempt.outcomes).collect();
    // Sort the results so that all partitions of a topic share one response entry. The session's own partition order is
    // rotated on each request.
    results.sort_by_key(|(target, _)| target.topic_partition);
    for (target, outcome) in results {
        let ack_result = ack_results.remove(&target.topic_partition);
        if !plan.opens_session && ack_result.is_none() && matches!(outcome, Ok(None)) {
            continue;
        }
        let mut data = empty_partition_data(target.topic_partition);
        match outcome {
            Ok(None) => {}
            Ok(Some(batches)) => {
                bytes += batches.source.len() as u64;
                if let Ok(share_partition) = &target.share_partition {
                    share_partition.partition.topic_traffic_stats.fetches.add(1);
                    share_partition
                        .partition
                        .topic_traffic_stats
                        .fetched_bytes
                        .add(batches.source.len() as u64);
                }
                set_records(&mut data, batches, &mut files)?;
            }
            Err(error) => set_error(
                context,
                &mut data,
                target.topic_partition,
                &error,
                &mut leaders,
            ),
        }
        set_acknowledge_error(&mut data, ack_result);
        push_partition_data(&mut response, target.topic_partition, data);
    }
    for (tp, ack_result) in ack_results {
        let mut data = empty_partition_data(tp);
        set_acknowledge_error(&mut data, Some(ack_result));
        push_partition_data(&mut response, tp, data);
    }
    let endpoints = context
        .broker_endpoints(caller.listener(), &leaders)
        .into_iter()
        .map(|endpoint| NodeEndpoint {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..NodeEndpoint::default()
        });
    response.node_endpoints = endpoints.collect();
    context.metrics.fetched_bytes.add(bytes);
    caller.encode(&response, files)
}

fn empty_partition_data((_, partition_index): TopicIdPartition) -> PartitionData<'static> {
    PartitionData {
        partition_index,
        records: Records::Bytes(Cow::Borrowed(&[])),
        ..PartitionData::default()
    }
}

/// Adds a partition's data to its topic's entry in the response. That is usually the last entry, because fetched
/// partitions are added topic by topic. A partition that has only acknowledgement results may belong to an earlier
/// entry.
fn push_partition_data(
    response: &mut ShareFetchResponse<'static>,
    (topic_id, _): TopicIdPartition,
    data: PartitionData<'static>,
) {
    // Records sent directly from files must appear in the response in the same order as their file ranges, so they can
    // only be added to the last topic entry.
    let known = if matches!(data.records, Records::FileRegionLen(_)) {
        response
            .responses
            .last_mut()
            .filter(|topic| topic.topic_id == topic_id)
    } else {
        response
            .responses
            .iter_mut()
            .rev()
            .find(|topic| topic.topic_id == topic_id)
    };
    match known {
        Some(topic) => topic.partitions.push(data),
        None => {
            let partitions = vec![data];
            let topic = ShareFetchableTopicResponse {
                topic_id,
                partitions,
                ..ShareFetchableTopicResponse::default()
            };
            response.responses.push(topic);
        }
    }
}

fn set_records(
    data: &mut PartitionData<'static>,
    batches: AcquiredBatches,
    files: &mut Vec<FileRange>,
) -> Result<(), ProtocolError> {
    let AcquiredBatches { source, acquired } = batches;
    data.records = match source {
        BatchSource::Local(slice) if slice.len > MAX_INLINE_RECORD_BYTES => {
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
            let got = source
                .read_at(0, &mut bytes)
                .map_err(|error| error.message.into_owned())?;
            bytes.truncate(got);
            Records::Bytes(Cow::Owned(bytes))
        }
    };
    let acquired = acquired.into_iter().map(|batches| AcquiredRecords {
        first_offset: batches.first_offset,
        last_offset: batches.last_offset,
        delivery_count: batches.count,
        ..AcquiredRecords::default()
    });
    data.acquired_records = acquired.collect();
    Ok(())
}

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
    if matches!(
        error.code,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
    ) && let Some((leader, epoch)) = context.partition_leader(tp.0, "", tp.1)
    {
        data.current_leader = LeaderIdAndEpoch {
            leader_id: leader.0,
            leader_epoch: epoch.0,
            ..LeaderIdAndEpoch::default()
        };
        leaders.extend(Some(leader.0).filter(|leader| *leader >= 0));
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
