//! Builds a ShareFetch response: records as file ranges or, if they are small, as bytes, and the results of the
//! acknowledgements.

use super::read::{AcquireAttempt, AcquiredBatches, BatchSource};
use crate::api::records::record_sets::RecordSets;
use crate::api::share_groups::acknowledgements::AcknowledgeResults;
use crate::api::share_groups::fetch::plan::{ShareFetchPlan, ShareFetchTarget};
use crate::request::caller::Caller;
use network::{OutgoingResponse, ProtocolError};
use node_context::NodeContext;
use protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchResponse,
    ShareFetchableTopicResponse,
};
use protocol::wire::Records;
use remote_log_runtime as tiers;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, TopicIdPartition};

/// Encodes the acquired records and the acknowledgement results. Unless the request opens the session, omits the
/// partitions that have nothing to report.
pub(super) fn encode(
    context: &NodeContext,
    caller: &Caller,
    plan: &ShareFetchPlan,
    attempt: AcquireAttempt,
    mut ack_results: AcknowledgeResults,
) -> Result<OutgoingResponse, ProtocolError> {
    let acquired = attempt.outcomes.iter().flatten().flatten();
    let slices = acquired.filter_map(|batches| match &batches.source {
        BatchSource::Local(slice) => Some(slice),
        BatchSource::Remote { .. } => None,
    });
    let mut copies = RecordSets::buffer_for(slices, attempt.copying);
    let mut record_sets = RecordSets::new(&mut copies, attempt.copying);

    let mut response = ShareFetchResponse {
        acquisition_lock_timeout_ms: plan.settings.limits.lock_ms,
        ..ShareFetchResponse::default()
    };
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
                set_records(&mut data, batches, &mut record_sets)?;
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
    caller.encode(&response, record_sets.into_files())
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
fn push_partition_data<'a>(
    response: &mut ShareFetchResponse<'a>,
    TopicIdPartition { topic_id, .. }: TopicIdPartition,
    data: PartitionData<'a>,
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

/// Sets a partition's records and acquired ranges.
fn set_records<'a>(
    data: &mut PartitionData<'a>,
    batches: AcquiredBatches,
    record_sets: &mut RecordSets<'a>,
) -> Result<(), ProtocolError> {
    let AcquiredBatches { source, acquired } = batches;

    data.records = match source {
        BatchSource::Local(slice) => record_sets.add_slice(slice)?,
        BatchSource::Remote {
            records,
            start,
            len,
        } => record_sets.add_file(tiers::to_file_range(records, start, len)),
    };

    let acquired = acquired.into_iter().map(|range| AcquiredRecords {
        first_offset: range.first_offset,
        last_offset: range.last_offset,
        delivery_count: range.count,
        ..AcquiredRecords::default()
    });
    data.acquired_records = acquired.collect();

    Ok(())
}

/// Sets a partition's error. If it refers the client to another leader, adds that node to `leaders`.
fn set_error(
    context: &NodeContext,
    data: &mut PartitionData<'_>,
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

fn set_acknowledge_error(data: &mut PartitionData<'_>, ack_result: Option<Result<(), ApiError>>) {
    if let Some(Err(error)) = ack_result {
        data.acknowledge_error_code = error.code.code();
        data.acknowledge_error_message = non_empty_message(&error);
    }
}

/// Returns the error's message, unless it is empty.
pub(super) fn non_empty_message(error: &ApiError) -> Option<Cow<'static, str>> {
    Some(error.message.clone()).filter(|message| !message.is_empty())
}
