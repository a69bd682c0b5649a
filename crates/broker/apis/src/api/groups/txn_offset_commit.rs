//! TxnOffsetCommit (KIP-98, KIP-447, KIP-890): offsets that take effect when a transaction commits.

use super::offset_commit::{
    merge_by_topic, remove_invalid_partitions, topic_responses, with_error_code,
};
use super::{ShardResult, await_submitted_reply, unexpected_reply_error};
use crate::api::transactions::add_or_verify::{TxnPartitionsToAdd, add_or_verify_partitions};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::ProducerIdAndEpoch;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{
    CoordinatorStateMachine, GroupCoordinator, is_transient_error,
};
use group_coordinator::GroupShardState;
use network::Reply;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_commit_response::OffsetCommitResponseTopic;
use protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic,
};
use protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use std::sync::Arc;
use types::{ApiError, ErrorCode, ProducerEpoch, ProducerId};

/// The first version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 6;
/// The first version in which the client does not add the group's offsets partition to the transaction, because the
/// coordinator adds it implicitly (KIP-890).
const TRANSACTION_V2_MIN_VERSION: i16 = 5;
/// The first version whose clients understand TRANSACTION_ABORTABLE.
const ABORTABLE_ERROR_MIN_VERSION: i16 = 4;

/// Commits offsets as part of a transaction. Rejects the partitions that do not exist or that the caller may not read.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: TxnOffsetCommitRequest<'_>,
) -> Reply {
    if let Err(error) = authorize(caller, &request) {
        return caller.reply_error(&request, &error);
    }

    let transactional_id = request.transactional_id.to_string();
    let producer = (
        ProducerId(request.producer_id),
        ProducerEpoch(request.producer_epoch),
    );
    let mut commit = to_offset_commit(request);

    let by_id = caller.version() >= TOPIC_IDS_MIN_VERSION;
    let mut topics = remove_invalid_partitions(
        caller,
        &coordinators.context.image(),
        by_id,
        &mut commit.topics,
    );

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();
    let commit = commit.into_owned();

    Reply::Deferred(Box::pin(async move {
        if !commit.topics.is_empty() {
            let outcome = verify_and_commit_offsets(
                &coordinators,
                &caller,
                &transactional_id,
                producer,
                &commit,
            )
            .await;
            topics.extend(commit_results(&commit, outcome, caller.version()));
        }

        caller.encode_delayed(&build_response(merge_by_topic(topics)))
    }))
}

fn authorize(caller: &Caller, request: &TxnOffsetCommitRequest<'_>) -> Result<(), ApiError> {
    let transaction = Resource::transactional_id(&request.transactional_id);
    caller.check(Operation::Write, transaction)?;
    caller.check(Operation::Read, Resource::group(&request.group_id))
}

/// Returns the result for each partition in `commit`. If the commit failed as a whole, all get its error.
fn commit_results(
    commit: &OffsetCommitRequest<'_>,
    outcome: ShardResult,
    version: i16,
) -> Vec<OffsetCommitResponseTopic<'static>> {
    let code = match outcome {
        Ok(group_coordinator::Reply::OffsetCommit(response)) => return response.topics,
        Ok(_) => unexpected_reply_error().code,
        Err(error) => error_for_version(error.code, version),
    };

    with_error_code(topic_responses(&commit.topics), code)
}

/// Commits the offsets on the group's coordinator shard. If the transaction has not written to the group's offsets
/// partition yet, the transaction coordinator must first add or verify that partition (KIP-890).
async fn verify_and_commit_offsets(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    transactional_id: &str,
    producer: ProducerIdAndEpoch,
    commit: &OffsetCommitRequest<'_>,
) -> ShardResult {
    let index = GroupCoordinator::partition_for(&coordinators.context.image(), &commit.group_id)?;
    let partition = coordinators
        .replica_manager
        .partition_by_name(GroupShardState::TOPIC, index)
        .map_err(to_coordinator_error)?;

    let should_add = caller.version() >= TRANSACTION_V2_MIN_VERSION;
    let verification_guard = partition
        .new_transaction(producer, should_add)
        .map_err(to_coordinator_error)?;

    if verification_guard.is_some() {
        let offsets_partition = TxnPartitionsToAdd {
            id: transactional_id,
            producer,
            partitions: vec![(GroupShardState::TOPIC.into(), index)],
            should_add,
        };
        add_or_verify_offsets_partition(coordinators, &offsets_partition).await?;
    }

    let submitted = coordinators.groups.check_and_submit(
        index,
        |partition| partition.accept_verified_txn(producer, verification_guard),
        |groups, now, request_id, effects, ()| {
            let cx = caller.group_request_context(now, request_id);
            groups.commit_txn_offsets(producer, cx, commit, effects);
        },
        None,
    );
    await_submitted_reply(submitted).await
}

/// Has the transaction coordinator add or verify the one partition in `offsets_partition`.
async fn add_or_verify_offsets_partition(
    coordinators: &Coordinators,
    offsets_partition: &TxnPartitionsToAdd<'_>,
) -> Result<(), ApiError> {
    let codes = add_or_verify_partitions(coordinators, offsets_partition).await;

    if let Some(&code) = codes.first()
        && code != ErrorCode::None
    {
        let reason =
            "the transaction coordinator refused to add the group's offsets to the transaction";
        return Err(ApiError::new(code, reason));
    }
    Ok(())
}

/// Reports any error of the offsets partition as NOT_COORDINATOR, unless the producer was fenced.
fn to_coordinator_error(error: ApiError) -> ApiError {
    match error.code {
        ErrorCode::InvalidProducerEpoch => error,
        _ => ApiError::new(ErrorCode::NotCoordinator, error.message),
    }
}

/// Maps an error to one that a client of this version understands. A transient error must map to one that the client
/// retries.
fn error_for_version(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_ERROR_MIN_VERSION => {
            ErrorCode::InvalidTxnState
        }
        ErrorCode::ConcurrentTransactions if version < TRANSACTION_V2_MIN_VERSION => {
            ErrorCode::CoordinatorLoadInProgress
        }
        ErrorCode::NotCoordinator => code,
        code if is_transient_error(code) => ErrorCode::CoordinatorLoadInProgress,
        code => code,
    }
}

fn to_offset_commit(request: TxnOffsetCommitRequest<'_>) -> OffsetCommitRequest<'_> {
    OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id_or_member_epoch,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        retention_time_ms: -1,
        topics: request
            .topics
            .into_iter()
            .map(to_offset_commit_topic)
            .collect(),
        ..OffsetCommitRequest::default()
    }
}

fn to_offset_commit_topic(topic: TxnOffsetCommitRequestTopic<'_>) -> OffsetCommitRequestTopic<'_> {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|partition| OffsetCommitRequestPartition {
            partition_index: partition.partition_index,
            committed_offset: partition.committed_offset,
            committed_leader_epoch: partition.committed_leader_epoch,
            committed_metadata: partition.committed_metadata,
            ..OffsetCommitRequestPartition::default()
        });

    OffsetCommitRequestTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
        ..OffsetCommitRequestTopic::default()
    }
}

fn build_response(
    topics: Vec<OffsetCommitResponseTopic<'static>>,
) -> TxnOffsetCommitResponse<'static> {
    TxnOffsetCommitResponse {
        topics: topics.into_iter().map(to_txn_response_topic).collect(),
        ..TxnOffsetCommitResponse::default()
    }
}

/// Converts a topic's OffsetCommit results to those of TxnOffsetCommit.
fn to_txn_response_topic(
    topic: OffsetCommitResponseTopic<'static>,
) -> TxnOffsetCommitResponseTopic<'static> {
    let partitions =
        topic
            .partitions
            .into_iter()
            .map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: partition.error_code,
                ..TxnOffsetCommitResponsePartition::default()
            });

    TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
        ..TxnOffsetCommitResponseTopic::default()
    }
}
