//! Client for the share coordinator, on this node or another. Used by group coordinators and partition leaders.

use crate::Coordinators;
use crate::coordinators::{CoordinatorStateMachine, ReplyReceiver, ShareCoordinator};
use network::{PeerAddress, PeerError, PeerRequest, PeerTransport};
use protocol::custom_tagged_fields::{
    KEEP_SHARE_STATE_TAG, LEADER_EPOCH_HISTORY_TAG, SHARE_PROGRESS_TAG,
};
use protocol::messages as m;
use protocol::messages::delete_share_group_state_request::DeleteShareGroupStateRequest;
use protocol::messages::initialize_share_group_state_request::InitializeShareGroupStateRequest;
use protocol::messages::read_share_group_state_request::ReadShareGroupStateRequest;
use protocol::messages::read_share_group_state_summary_request::ReadShareGroupStateSummaryRequest;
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

        let is_transient = match &result {
            Ok(_) => false,
            Err(error) => crate::coordinators::is_transient_error(error.code),
        };
        if !is_transient || Instant::now() + RETRY_BACKOFF >= deadline {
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
    if let Some(address) = remote_coordinator_address(coordinators, key)? {
        let coordinator = RemoteCoordinator {
            transport: &coordinators.context.peers.share_state,
            address,
        };
        return coordinator.send(key, op).await;
    }

    let reply = submit_local(coordinators, key, op)?;
    reply.await.map_err(|_| not_coordinator_error())?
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

    let topic = image.topics().by_name(ShareStates::TOPIC);
    let leader = match topic.and_then(|topic| topic.partition(index)) {
        Some(partition) => partition.leader,
        None => NodeId::NONE,
    };
    if leader == coordinators.context.node_id {
        return Ok(None);
    }

    let Some(address) = coordinators.context.broker_address(leader) else {
        let reason = format!("{}-{index} has no reachable leader", ShareStates::TOPIC);
        return Err(ApiError::new(ErrorCode::CoordinatorNotAvailable, reason));
    };
    Ok(Some(address))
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
    let coordinator = &coordinators.share_states;

    coordinator.submit(index, |states, now, request_id, effects| match op {
        ShareStateRequest::Initialize(initial) => {
            states.initialize(now, request_id, key, *initial, effects)
        }
        ShareStateRequest::Read {
            leader_epoch,
            epochs,
        } => {
            let rewind = states.read(now, request_id, key, *leader_epoch, epochs, effects);
            if let Some(rewind) = rewind {
                report_rewind(coordinators, key, rewind);
            }
        }
        ShareStateRequest::Write(update) => states.write(now, request_id, key, update, effects),
        ShareStateRequest::Summary => states.read_summary(request_id, key, effects),
        ShareStateRequest::Progress => states.read_progress(request_id, key, effects),
        ShareStateRequest::Delete => states.delete(request_id, key, effects),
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
    update: StateUpdate,
) {
    let remote_address = match remote_coordinator_address(coordinators, key) {
        Ok(address) => address,
        Err(error) => return log_lost_update(key, &error),
    };

    let Some(address) = remote_address else {
        if let Err(error) = submit_local(coordinators, key, &ShareStateRequest::Write(update)) {
            log_lost_update(key, &error);
        }
        return;
    };

    let request = write_request(key, &update);
    let outbound = match PeerRequest::new(&request, WRITE_VERSION, REQUEST_TIMEOUT) {
        Ok(outbound) => outbound,
        Err(error) => return log_lost_update(key, &error),
    };

    let key = key.clone();
    let on_response: network::ResponseCallback = Box::new(move |outcome| {
        if let Err(error) = outcome {
            log_lost_update(&key, &error);
        }
    });
    let transport = &coordinators.context.peers.share_state;
    transport.send(&address, outbound, on_response);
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

/// Builds an InitializeShareGroupState request for one share partition.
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

/// Builds a WriteShareGroupState request for one share partition.
fn write_request<'a>(
    key: &'a SharePartitionKey,
    update: &StateUpdate,
) -> WriteShareGroupStateRequest<'a> {
    use m::write_share_group_state_request::{PartitionData, StateBatch, WriteStateData};

    let batches = update.batches.iter().map(|batch| StateBatch {
        first_offset: batch.first_offset,
        last_offset: batch.last_offset,
        delivery_state: batch.state,
        delivery_count: batch.count,
        ..StateBatch::default()
    });
    let partition = PartitionData {
        partition: key.partition,
        state_epoch: update.state_epoch,
        leader_epoch: update.leader_epoch,
        start_offset: update.start,
        delivery_complete_count: update.complete_count,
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

/// Builds a ReadShareGroupState request for one share partition, with the leader's epoch history.
fn read_request<'a>(
    key: &'a SharePartitionKey,
    leader_epoch: i32,
    epochs: &LeaderEpochStarts,
) -> ReadShareGroupStateRequest<'a> {
    use m::read_share_group_state_request::{PartitionData, ReadStateData};

    let partition = PartitionData {
        partition: key.partition,
        leader_epoch,
        unknown_tags: UnknownTags::single(LEADER_EPOCH_HISTORY_TAG, epochs.to_bytes()),
    };

    ReadShareGroupStateRequest {
        group_id: Cow::Borrowed(&key.group),
        topics: vec![ReadStateData {
            topic_id: key.topic,
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Builds a summary request whose partition has the tagged fields `unknown_tags`.
fn summary_request(
    key: &SharePartitionKey,
    unknown_tags: UnknownTags,
) -> ReadShareGroupStateSummaryRequest<'_> {
    use m::read_share_group_state_summary_request::{PartitionData, ReadStateSummaryData};

    let partition = PartitionData {
        partition: key.partition,
        unknown_tags,
        ..PartitionData::default()
    };

    ReadShareGroupStateSummaryRequest {
        group_id: Cow::Borrowed(&key.group),
        topics: vec![ReadStateSummaryData {
            topic_id: key.topic,
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn delete_request(key: &SharePartitionKey) -> DeleteShareGroupStateRequest<'_> {
    use m::delete_share_group_state_request::{DeleteStateData, PartitionData};

    let partition = PartitionData {
        partition: key.partition,
        ..PartitionData::default()
    };

    DeleteShareGroupStateRequest {
        group_id: Cow::Borrowed(&key.group),
        topics: vec![DeleteStateData {
            topic_id: key.topic,
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// A share coordinator on another node.
struct RemoteCoordinator<'a> {
    transport: &'a Arc<dyn PeerTransport>,
    address: PeerAddress,
}

impl RemoteCoordinator<'_> {
    /// Sends one request, and converts the response to the reply that a local coordinator would give.
    async fn send(
        &self,
        key: &SharePartitionKey,
        op: &ShareStateRequest,
    ) -> Result<Reply, ApiError> {
        match op {
            ShareStateRequest::Initialize(initial) => {
                self.initialize(&initialize_request(key, initial)).await
            }
            ShareStateRequest::Read {
                leader_epoch,
                epochs,
            } => self.read(&read_request(key, *leader_epoch, epochs)).await,
            ShareStateRequest::Write(update) => self.write(&write_request(key, update)).await,
            ShareStateRequest::Summary => {
                let tags = UnknownTags::default();
                self.read_summary(&summary_request(key, tags)).await
            }
            ShareStateRequest::Progress => {
                let tags = UnknownTags::single(SHARE_PROGRESS_TAG, Vec::new());
                self.read_summary(&summary_request(key, tags)).await
            }
            ShareStateRequest::Delete => self.delete(&delete_request(key)).await,
        }
    }

    async fn initialize(
        &self,
        request: &InitializeShareGroupStateRequest<'_>,
    ) -> Result<Reply, ApiError> {
        let reply = self.transport.send_request(
            &self.address,
            request,
            SHARE_STATE_API_VERSION,
            REQUEST_TIMEOUT,
            |response| {
                let result = first_partition(&response.results, |topic| &topic.partitions)?;
                check_error_code(result.error_code, result.error_message.as_deref())?;
                Ok(Reply::Done)
            },
        );

        reply.await.map_err(network_error)?
    }

    async fn read(&self, request: &ReadShareGroupStateRequest<'_>) -> Result<Reply, ApiError> {
        let reply = self.transport.send_request(
            &self.address,
            request,
            SHARE_STATE_API_VERSION,
            REQUEST_TIMEOUT,
            |response| {
                let result = first_partition(&response.results, |topic| &topic.partitions)?;
                check_error_code(result.error_code, result.error_message.as_deref())?;
                Ok(to_state_reply(result))
            },
        );

        reply.await.map_err(network_error)?
    }

    async fn write(&self, request: &WriteShareGroupStateRequest<'_>) -> Result<Reply, ApiError> {
        let reply = self.transport.send_request(
            &self.address,
            request,
            WRITE_VERSION,
            REQUEST_TIMEOUT,
            |response| {
                let result = first_partition(&response.results, |topic| &topic.partitions)?;
                check_error_code(result.error_code, result.error_message.as_deref())?;
                Ok(Reply::Done)
            },
        );

        reply.await.map_err(network_error)?
    }

    async fn read_summary(
        &self,
        request: &ReadShareGroupStateSummaryRequest<'_>,
    ) -> Result<Reply, ApiError> {
        let reply = self.transport.send_request(
            &self.address,
            request,
            SUMMARY_VERSION,
            REQUEST_TIMEOUT,
            |response| {
                let result = first_partition(&response.results, |topic| &topic.partitions)?;
                check_error_code(result.error_code, result.error_message.as_deref())?;
                Ok(to_summary_reply(result))
            },
        );

        reply.await.map_err(network_error)?
    }

    async fn delete(&self, request: &DeleteShareGroupStateRequest<'_>) -> Result<Reply, ApiError> {
        let reply = self.transport.send_request(
            &self.address,
            request,
            SHARE_STATE_API_VERSION,
            REQUEST_TIMEOUT,
            |response| {
                let result = first_partition(&response.results, |topic| &topic.partitions)?;
                check_error_code(result.error_code, result.error_message.as_deref())?;
                Ok(Reply::Done)
            },
        );

        reply.await.map_err(network_error)?
    }
}

fn network_error(error: PeerError) -> ApiError {
    ApiError::new(ErrorCode::NetworkException, error.to_string())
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

fn to_state_reply(result: &m::read_share_group_state_response::PartitionResult<'_>) -> Reply {
    let batches = result.state_batches.iter().map(|batch| StateBatch {
        first_offset: batch.first_offset,
        last_offset: batch.last_offset,
        state: batch.delivery_state,
        count: batch.delivery_count,
    });
    Reply::Read {
        state_epoch: result.state_epoch,
        start: result.start_offset,
        batches: batches.collect(),
    }
}

fn to_summary_reply(
    result: &m::read_share_group_state_summary_response::PartitionResult<'_>,
) -> Reply {
    Reply::Summary(ShareStateSummary {
        state_epoch: result.state_epoch,
        leader_epoch: result.leader_epoch,
        start: result.start_offset,
        complete_count: result.delivery_complete_count,
    })
}
