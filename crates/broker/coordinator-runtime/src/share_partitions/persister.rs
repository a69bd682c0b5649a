//! Client for the share coordinator, on this node or another. Used by group coordinators and partition leaders.

use crate::Coordinators;
use crate::coordinators::{CoordinatorStateMachine, ReplyReceiver, ShareCoordinator};
use network::{PeerAddress, PeerError, PeerRequest};
use protocol::custom_tagged_fields::{
    KEEP_SHARE_STATE_TAG, LEADER_EPOCH_HISTORY_TAG, SHARE_PROGRESS_TAG,
};
use protocol::messages as m;
use protocol::messages::initialize_share_group_state_request::InitializeShareGroupStateRequest;
use protocol::messages::write_share_group_state_request::WriteShareGroupStateRequest;
use protocol::wire::UnknownTags;
use share_coordinator::coordinator::{InitialState, Reply};
use share_coordinator::{
    LeaderEpochStarts, SharePartitionKey, ShareRewind, ShareStateSummary, ShareStates, StateBatch,
    StateUpdate,
};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{ApiError, ErrorCode, NodeId};

/// The request timeout for a coordinator on another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to keep retrying while the share coordinator is moving to another node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff between retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// The API versions used for requests to other nodes.
const SHARE_STATE_API_VERSION: i16 = 0;
const WRITE_VERSION: i16 = 1;
const SUMMARY_VERSION: i16 = 1;

/// A share coordinator request for one partition of one group.
#[derive(Clone, Debug)]
pub enum ShareStateRequest {
    /// InitializeShareGroupState.
    Initialize(InitialState),
    /// ReadShareGroupState.
    Read {
        /// The leader epoch of the requesting leader.
        leader_epoch: i32,
        /// The leader epoch history of the leader's log.
        epochs: LeaderEpochStarts,
    },
    /// WriteShareGroupState.
    Write(StateUpdate),
    /// ReadShareGroupStateSummary.
    Summary,
    /// ReadShareGroupStateSummary, with the first unfinished offset as the start offset.
    Progress,
    /// DeleteShareGroupState.
    Delete,
}

/// Sends a request to the share coordinator, and retries while the coordinator is moving to another node.
///
/// # Errors
/// Returns the coordinator's error, or the reason there was no response.
pub async fn send_with_retry(
    coordinators: &Arc<Coordinators>,
    key: &SharePartitionKey,
    op: &ShareStateRequest,
) -> Result<Reply, ApiError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let result = send_once(coordinators, key, op).await;
        tracing::debug!(share = %key, request = ?op, ?result, "share coordinator request completed");
        let is_moving = |error: &ApiError| crate::coordinators::is_transient_error(error.code);
        if !result.as_ref().err().is_some_and(is_moving)
            || Instant::now() + RETRY_BACKOFF >= deadline
        {
            return result;
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Reads a group's state summary for a partition, without retrying if the coordinator moves.
///
/// # Errors
/// Same as [`send_with_retry`].
pub(crate) async fn read_summary(
    coordinators: &Arc<Coordinators>,
    key: &SharePartitionKey,
) -> Result<Reply, ApiError> {
    send_once(coordinators, key, &ShareStateRequest::Summary).await
}

async fn send_once(
    coordinators: &Arc<Coordinators>,
    key: &SharePartitionKey,
    op: &ShareStateRequest,
) -> Result<Reply, ApiError> {
    match remote_coordinator_address(coordinators, key)? {
        Some(address) => send_remote(coordinators, &address, key, op).await,
        None => submit_local(coordinators, key, op)?
            .await
            .map_err(|_| not_coordinator_error())?,
    }
}

/// Returns the error for a coordinator that has moved before it responded.
pub fn not_coordinator_error() -> ApiError {
    ApiError::new(
        ErrorCode::NotCoordinator,
        "the share coordinator moved while the request was pending",
    )
}

/// Returns the internal error for a coordinator response whose type does not match the request. This should never
/// happen.
pub fn unexpected_reply_error() -> ApiError {
    ApiError::new(
        ErrorCode::UnknownServerError,
        "internal error: the share coordinator's response does not match the request",
    )
}

/// Returns the address of a partition's share coordinator, or `None` if it is this node.
fn remote_coordinator_address(
    coordinators: &Coordinators,
    key: &SharePartitionKey,
) -> Result<Option<PeerAddress>, ApiError> {
    let image = coordinators.context.image();
    let index = ShareCoordinator::partition_for(&image, &key.to_string())?;
    let partition = image
        .topics()
        .by_name(ShareStates::TOPIC)
        .and_then(|topic| topic.partition(index));
    let leader = partition.map_or(NodeId::NONE, |partition| partition.leader);
    if leader == coordinators.context.node_id {
        return Ok(None);
    }
    coordinators
        .context
        .broker_address(leader)
        .map(Some)
        .ok_or_else(|| {
            let reason = format!("{}-{index} has no reachable leader", ShareStates::TOPIC);
            ApiError::new(ErrorCode::CoordinatorNotAvailable, reason)
        })
}

/// Submits a request to the share coordinator shard on this node.
///
/// # Errors
/// Fails if the shard is not on this node or is still loading.
pub fn submit_local(
    coordinators: &Coordinators,
    key: &SharePartitionKey,
    op: &ShareStateRequest,
) -> Result<ReplyReceiver<ShareStates>, ApiError> {
    let index = ShareCoordinator::partition_for(&coordinators.context.image(), &key.to_string())?;
    coordinators
        .share_states
        .submit(index, |states, now, ticket, effects| match op {
            ShareStateRequest::Initialize(initial) => {
                states.initialize(now, ticket, key, *initial, effects)
            }
            ShareStateRequest::Read {
                leader_epoch,
                epochs,
            } => {
                if let Some(rewind) = states.read(now, ticket, key, *leader_epoch, epochs, effects)
                {
                    report_rewind(coordinators, key, rewind);
                }
            }
            ShareStateRequest::Write(written) => states.write(now, ticket, key, written, effects),
            ShareStateRequest::Summary => states.read_summary(ticket, key, effects),
            ShareStateRequest::Progress => states.read_progress(ticket, key, effects),
            ShareStateRequest::Delete => states.delete(ticket, key, effects),
        })
}

fn report_rewind(coordinators: &Coordinators, key: &SharePartitionKey, rewind: ShareRewind) {
    let ShareRewind {
        previous_start,
        truncation_offset,
    } = rewind;
    coordinators.context.metrics.share_groups.rewinds.add(1);
    tracing::warn!(
        share = %key, previous_start, truncation_offset,
        "rewound the share-partition because its log was truncated; delivering the records that replaced the lost ones"
    );
}

/// Sends a state update to the share coordinator without waiting for the result. If the update is lost, the record's
/// stored delivery count is one too low.
pub fn send_update_detached(
    coordinators: &Arc<Coordinators>,
    key: &SharePartitionKey,
    written: StateUpdate,
) {
    let lost = |reason: &dyn std::fmt::Display| log_lost_update(key, reason);
    match remote_coordinator_address(coordinators, key) {
        Ok(None) => match submit_local(coordinators, key, &ShareStateRequest::Write(written)) {
            Ok(reply) => drop(reply),
            Err(api_error) => lost(&api_error),
        },
        Ok(Some(address)) => match PeerRequest::new(
            &write_request(key, &written),
            WRITE_VERSION,
            REQUEST_TIMEOUT,
        ) {
            Ok(request) => {
                let key = key.clone();
                let on_response: network::ResponseCallback = Box::new(move |outcome| {
                    outcome
                        .err()
                        .iter()
                        .for_each(|error| log_lost_update(&key, error))
                });
                coordinators
                    .context
                    .peers
                    .share_state
                    .send(&address, request, on_response);
            }
            Err(error) => lost(&error),
        },
        Err(api_error) => lost(&api_error),
    }
}

fn log_lost_update(key: &SharePartitionKey, reason: &dyn std::fmt::Display) {
    tracing::warn!(share = %key, %reason, "failed to persist a share partition state update in the share coordinator");
}

fn check_error_code(code: i16, message: Option<&str>) -> Result<(), ApiError> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(ApiError::new(
            code,
            message.unwrap_or(code.name()).to_owned(),
        )),
    }
}

fn initialize_request<'a>(
    key: &'a SharePartitionKey,
    initial: &InitialState,
) -> InitializeShareGroupStateRequest<'a> {
    use m::initialize_share_group_state_request::{InitializeStateData, PartitionData};
    let mut partition = PartitionData {
        partition: key.partition,
        state_epoch: initial.state_epoch,
        start_offset: initial.start,
        ..PartitionData::default()
    };
    if !initial.replaces_existing {
        partition
            .unknown_tags
            .push(KEEP_SHARE_STATE_TAG, Vec::new());
    }
    InitializeShareGroupStateRequest {
        group_id: Cow::Borrowed(&key.group),
        topics: vec![InitializeStateData {
            topic_id: key.topic,
            partitions: vec![partition],
            ..Default::default()
        }],
        ..InitializeShareGroupStateRequest::default()
    }
}

fn write_request<'a>(
    key: &'a SharePartitionKey,
    written: &StateUpdate,
) -> WriteShareGroupStateRequest<'a> {
    use m::write_share_group_state_request::{PartitionData, StateBatch, WriteStateData};
    let batches = written.batches.iter().map(|batch| StateBatch {
        first_offset: batch.first_offset,
        last_offset: batch.last_offset,
        delivery_state: batch.state,
        delivery_count: batch.count,
        ..StateBatch::default()
    });
    let partition = PartitionData {
        partition: key.partition,
        state_epoch: written.state_epoch,
        leader_epoch: written.leader_epoch,
        start_offset: written.start,
        delivery_complete_count: written.complete_count,
        state_batches: batches.collect(),
        ..PartitionData::default()
    };
    WriteShareGroupStateRequest {
        group_id: Cow::Borrowed(&key.group),
        topics: vec![WriteStateData {
            topic_id: key.topic,
            partitions: vec![partition],
            ..WriteStateData::default()
        }],
        ..WriteShareGroupStateRequest::default()
    }
}

async fn send_remote(
    coordinators: &Coordinators,
    to: &PeerAddress,
    key: &SharePartitionKey,
    op: &ShareStateRequest,
) -> Result<Reply, ApiError> {
    let (peers, group_id, topic_id) = (
        &coordinators.context.peers.share_state,
        Cow::Borrowed(&*key.group),
        key.topic,
    );
    let network_error =
        |error: PeerError| ApiError::new(ErrorCode::NetworkException, error.to_string());
    match op {
        ShareStateRequest::Initialize(initial) => {
            let request = initialize_request(key, initial);
            let result = peers.send_request(
                to,
                &request,
                SHARE_STATE_API_VERSION,
                REQUEST_TIMEOUT,
                |result| {
                    let one = first_partition(&result.results, |topic| &topic.partitions)?;
                    check_error_code(one.error_code, one.error_message.as_deref())
                        .map(|()| Reply::Done)
                },
            );
            result.await.map_err(network_error)?
        }
        ShareStateRequest::Read {
            leader_epoch,
            epochs,
        } => {
            use m::read_share_group_state_request as r;
            let (partition, leader_epoch) = (key.partition, *leader_epoch);
            let unknown_tags = UnknownTags::single(LEADER_EPOCH_HISTORY_TAG, epochs.to_bytes());
            let partition = r::PartitionData {
                partition,
                leader_epoch,
                unknown_tags,
            };
            let topic = r::ReadStateData {
                topic_id,
                partitions: vec![partition],
                ..Default::default()
            };
            let request = r::ReadShareGroupStateRequest {
                group_id,
                topics: vec![topic],
                ..Default::default()
            };
            let result = peers.send_request(
                to,
                &request,
                SHARE_STATE_API_VERSION,
                REQUEST_TIMEOUT,
                |result| {
                    let one = first_partition(&result.results, |topic| &topic.partitions)?;
                    check_error_code(one.error_code, one.error_message.as_deref())?;
                    Ok(to_state_reply(one))
                },
            );
            result.await.map_err(network_error)?
        }
        ShareStateRequest::Write(written) => {
            let request = write_request(key, written);
            let result =
                peers.send_request(to, &request, WRITE_VERSION, REQUEST_TIMEOUT, |result| {
                    let one = first_partition(&result.results, |topic| &topic.partitions)?;
                    check_error_code(one.error_code, one.error_message.as_deref())
                        .map(|()| Reply::Done)
                });
            result.await.map_err(network_error)?
        }
        ShareStateRequest::Summary | ShareStateRequest::Progress => {
            use m::read_share_group_state_summary_request as r;
            let mut partition = r::PartitionData {
                partition: key.partition,
                ..r::PartitionData::default()
            };
            if matches!(op, ShareStateRequest::Progress) {
                partition.unknown_tags.push(SHARE_PROGRESS_TAG, Vec::new());
            }
            let topic = r::ReadStateSummaryData {
                topic_id,
                partitions: vec![partition],
                ..Default::default()
            };
            let request = r::ReadShareGroupStateSummaryRequest {
                group_id,
                topics: vec![topic],
                ..Default::default()
            };
            let result =
                peers.send_request(to, &request, SUMMARY_VERSION, REQUEST_TIMEOUT, |result| {
                    let one = first_partition(&result.results, |topic| &topic.partitions)?;
                    check_error_code(one.error_code, one.error_message.as_deref())?;
                    Ok(to_summary_reply(one))
                });
            result.await.map_err(network_error)?
        }
        ShareStateRequest::Delete => {
            use m::delete_share_group_state_request as r;
            let partition = r::PartitionData {
                partition: key.partition,
                ..r::PartitionData::default()
            };
            let topic = r::DeleteStateData {
                topic_id,
                partitions: vec![partition],
                ..Default::default()
            };
            let request = r::DeleteShareGroupStateRequest {
                group_id,
                topics: vec![topic],
                ..Default::default()
            };
            let result = peers.send_request(
                to,
                &request,
                SHARE_STATE_API_VERSION,
                REQUEST_TIMEOUT,
                |result| {
                    let one = first_partition(&result.results, |topic| &topic.partitions)?;
                    check_error_code(one.error_code, one.error_message.as_deref())
                        .map(|()| Reply::Done)
                },
            );
            result.await.map_err(network_error)?
        }
    }
}

/// Returns the first partition of the first topic in a response, or an error if there is none.
fn first_partition<T, P>(
    topics: &[T],
    partitions: impl FnOnce(&T) -> &Vec<P>,
) -> Result<&P, ApiError> {
    topics
        .first()
        .and_then(|topic| partitions(topic).first())
        .ok_or_else(unexpected_reply_error)
}

fn to_state_reply(one: &m::read_share_group_state_response::PartitionResult<'_>) -> Reply {
    let batches = one.state_batches.iter().map(|batch| StateBatch {
        first_offset: batch.first_offset,
        last_offset: batch.last_offset,
        state: batch.delivery_state,
        count: batch.delivery_count,
    });
    Reply::Read {
        state_epoch: one.state_epoch,
        start: one.start_offset,
        batches: batches.collect(),
    }
}

fn to_summary_reply(
    one: &m::read_share_group_state_summary_response::PartitionResult<'_>,
) -> Reply {
    Reply::Summary(ShareStateSummary {
        state_epoch: one.state_epoch,
        leader_epoch: one.leader_epoch,
        start: one.start_offset,
        complete_count: one.delivery_complete_count,
    })
}
