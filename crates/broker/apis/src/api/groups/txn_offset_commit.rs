//! TxnOffsetCommit (KIP-98, KIP-447, KIP-890): offsets that take effect when a transaction commits.

use super::offset_commit::{filter_valid_topics, merge_by_topic, with_error_code};
use super::{await_submitted_reply, unexpected_reply_error};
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

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: TxnOffsetCommitRequest<'_>,
) -> Reply {
    let authorized = caller
        .check(
            Operation::Write,
            Resource::transactional_id(&request.transactional_id),
        )
        .and_then(|()| caller.check(Operation::Read, Resource::group(&request.group_id)));
    if let Err(error) = authorized {
        return caller.reply_error(&request, &error);
    }
    let producer = (
        ProducerId(request.producer_id),
        ProducerEpoch(request.producer_epoch),
    );
    let id = request.transactional_id.to_string();
    let mut unknown = Vec::new();
    let mut commit = to_offset_commit(request);
    let requested = std::mem::take(&mut commit.topics);
    commit.topics = filter_valid_topics(
        caller,
        &coordinators.context.image(),
        caller.version() >= TOPIC_IDS_MIN_VERSION,
        requested,
        &mut unknown,
    );
    let (coordinators, caller, commit) = (
        Arc::clone(coordinators),
        caller.clone(),
        commit.into_owned(),
    );
    Reply::Deferred(Box::pin(async move {
        let mut topics = unknown;
        if !commit.topics.is_empty() {
            let error_topics =
                |code| with_error_code(super::offset_commit::topic_responses(&commit.topics), code);
            topics.extend(
                match verify_and_commit_offsets(&coordinators, &caller, &id, producer, &commit)
                    .await
                {
                    Ok(group_coordinator::Reply::OffsetCommit(response)) => response.topics,
                    Ok(_) => error_topics(unexpected_reply_error().code),
                    Err(error) => error_topics(error_for_version(error.code, caller.version())),
                },
            );
        }
        caller.encode_delayed(&build_response(merge_by_topic(topics)))
    }))
}

async fn verify_and_commit_offsets(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    id: &str,
    producer: ProducerIdAndEpoch,
    commit: &OffsetCommitRequest<'_>,
) -> Result<group_coordinator::Reply, ApiError> {
    let index = GroupCoordinator::partition_for(&coordinators.context.image(), &commit.group_id)?;
    let moved = |error: ApiError| match error.code {
        ErrorCode::InvalidProducerEpoch => error,
        _ => ApiError::new(ErrorCode::NotCoordinator, error.message),
    };
    let partition = coordinators
        .replica_manager
        .partition_by_name(GroupShardState::TOPIC, index)
        .map_err(moved)?;
    let should_add = caller.version() >= TRANSACTION_V2_MIN_VERSION;
    let new = partition
        .new_transaction(producer, should_add)
        .map_err(moved)?;
    if new.is_some() {
        let partitions = vec![(GroupShardState::TOPIC.into(), index)];
        let joining = TxnPartitionsToAdd {
            id,
            producer,
            partitions,
            should_add,
        };
        let code = add_or_verify_partitions(coordinators, &joining)
            .await
            .first()
            .copied()
            .unwrap_or(ErrorCode::None);
        if code != ErrorCode::None {
            return Err(ApiError::new(
                code,
                "the transaction coordinator refused to add the group's offsets to the transaction",
            ));
        }
    }
    let reply = coordinators.groups.check_and_submit(
        index,
        |partition| partition.accept_verified_txn(producer, new),
        |groups, now, ticket, effects, ()| {
            groups.commit_txn_offsets(
                producer,
                caller.group_request_context(now, ticket),
                commit,
                effects,
            );
        },
        None,
    );
    await_submitted_reply(reply).await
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
    let topics = topics.into_iter().map(|topic| {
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
    });
    TxnOffsetCommitResponse {
        topics: topics.collect(),
        ..TxnOffsetCommitResponse::default()
    }
}
