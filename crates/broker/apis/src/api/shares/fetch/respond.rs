//! Builds a ShareFetch response: records as file ranges or, if they are small, as bytes, and the results of the
//! acknowledgements.

use super::read::{AcquiredBatches, Attempt, Source};
use super::{Plan, message};
use crate::api::shares::acknowledged::AcknowledgeResults;
use crate::request::caller::Caller;
use log_dirs::SegmentFile;
use network::{FileRange, OutgoingResponse, ProtocolError};
use node_context::NodeContext;
use protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchResponse, ShareFetchableTopicResponse,
};
use protocol::wire::Records;
use remote_log_runtime as tiers;
use share_coordinator::sessions::Place;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ErrorCode, Refusal};

/// Records up to this size are copied into the response, which is cheaper than a separate system call.
const COPY_MAX: usize = 8 * 1024;

pub(super) fn encode(
    context: &NodeContext,
    caller: &Caller,
    plan: &Plan,
    attempt: Attempt,
    mut told: AcknowledgeResults,
) -> Result<OutgoingResponse, ProtocolError> {
    let lock_ms = plan.settings.limits.lock_ms;
    let mut response = ShareFetchResponse { acquisition_lock_timeout_ms: lock_ms, ..ShareFetchResponse::default() };
    let (mut files, mut leaders, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    let mut answers: Vec<_> = plan.targets.iter().zip(attempt.outcomes).collect();
    // Sort so that a topic's partitions share one entry, regardless of the session's rotation.
    answers.sort_by_key(|(target, _)| target.place);
    for (target, outcome) in answers {
        let said = told.remove(&target.place);
        if !plan.is_first && said.is_none() && matches!(outcome, Ok(None)) {
            continue;
        }
        let mut data = empty(target.place);
        match outcome {
            Ok(None) => {}
            Ok(Some(taken)) => {
                bytes += taken.source.len() as u64;
                if let Ok(held) = &target.held {
                    held.partition.traffic.fetches.add(1);
                    held.partition.traffic.fetched_bytes.add(taken.source.len() as u64);
                }
                fill(&mut data, taken, &mut files)?;
            }
            Err(refusal) => refuse(context, &mut data, target.place, &refusal, &mut leaders),
        }
        acknowledge(&mut data, said);
        push(&mut response, target.place, data);
    }
    for (place, said) in told {
        let mut data = empty(place);
        acknowledge(&mut data, Some(said));
        push(&mut response, place, data);
    }
    let endpoints = context.endpoints_of(caller.listener(), &leaders).into_iter().map(|endpoint| NodeEndpoint {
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

fn empty((_, partition_index): Place) -> PartitionData<'static> {
    PartitionData { partition_index, records: Records::Bytes(Cow::Borrowed(&[])), ..PartitionData::default() }
}

/// Adds a partition's data to its topic. A topic's partitions are consecutive, except for those that were only
/// acknowledged.
fn push(response: &mut ShareFetchResponse<'static>, (topic_id, _): Place, data: PartitionData<'static>) {
    // Spliced records are sent in the order of their files, so they always go into the last topic.
    let known = if matches!(data.records, Records::Spliced(_)) {
        response.responses.last_mut().filter(|topic| topic.topic_id == topic_id)
    } else {
        response.responses.iter_mut().rev().find(|topic| topic.topic_id == topic_id)
    };
    match known {
        Some(topic) => topic.partitions.push(data),
        None => {
            let partitions = vec![data];
            let topic = ShareFetchableTopicResponse { topic_id, partitions, ..ShareFetchableTopicResponse::default() };
            response.responses.push(topic);
        }
    }
}

fn fill(
    data: &mut PartitionData<'static>,
    taken: AcquiredBatches,
    files: &mut Vec<FileRange>,
) -> Result<(), ProtocolError> {
    let AcquiredBatches { source, acquired } = taken;
    data.records = match source {
        Source::Here(slice) if slice.len > COPY_MAX => {
            let (position, len) = (slice.position, slice.len);
            let file = Arc::new(SegmentFile { file: slice.file, recent_from: slice.recent_from });
            files.push(FileRange { file, position, len });
            Records::Spliced(len)
        }
        Source::Brought { records, from, len } => {
            files.push(tiers::to_send(records, from, len));
            Records::Spliced(len)
        }
        source @ Source::Here(_) => {
            let mut bytes = vec![0; source.len()];
            let got = source.read_at(0, &mut bytes).map_err(|refusal| refusal.message.into_owned())?;
            bytes.truncate(got);
            Records::Bytes(Cow::Owned(bytes))
        }
    };
    let acquired = acquired.into_iter().map(|taken| AcquiredRecords {
        first_offset: taken.first,
        last_offset: taken.last,
        delivery_count: taken.count,
        ..AcquiredRecords::default()
    });
    data.acquired_records = acquired.collect();
    Ok(())
}

fn refuse(
    context: &NodeContext,
    data: &mut PartitionData<'static>,
    place: Place,
    refusal: &Refusal,
    leaders: &mut BTreeSet<i32>,
) {
    // Java share consumers fail on coordinator errors, but retry on this one.
    let code =
        if refusal.code == ErrorCode::CoordinatorNotAvailable { ErrorCode::KafkaStorageError } else { refusal.code };
    data.error_code = code.code();
    data.error_message = message(refusal);
    if matches!(refusal.code, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch)
        && let Some((leader, epoch)) = context.leader_of(place.0, "", place.1)
    {
        data.current_leader =
            LeaderIdAndEpoch { leader_id: leader.0, leader_epoch: epoch.0, ..LeaderIdAndEpoch::default() };
        leaders.extend(Some(leader.0).filter(|leader| *leader >= 0));
    }
}

fn acknowledge(data: &mut PartitionData<'static>, said: Option<Result<(), Refusal>>) {
    if let Some(Err(refusal)) = said {
        data.acknowledge_error_code = refusal.code.code();
        data.acknowledge_error_message = message(&refusal);
    }
}
