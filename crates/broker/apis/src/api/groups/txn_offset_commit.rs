//! TxnOffsetCommit (KIP-98, KIP-447, KIP-890): offsets that take effect when a transaction commits.

use super::offset_commit::{known_topics, merged, with_code};
use super::{mismatch, settled};
use crate::api::transactions::membership::{TxnPartitionsToAdd, join};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::Transaction;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{GroupCoordinator, HostedStateMachine, is_moving};
use group_coordinator::Groups;
use network::Reply;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_commit_response::OffsetCommitResponseTopic;
use protocol::messages::txn_offset_commit_request::{TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic};
use protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use std::sync::Arc;
use types::{ErrorCode, ProducerEpoch, ProducerId, Refusal};

/// The first version that identifies topics by ID.
const TOPIC_IDS_FROM: i16 = 6;
/// The first version in which the coordinator adds the group's offsets partition to the transaction.
const ADDS_SINCE: i16 = 5;
/// The first version whose clients understand TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE: i16 = 4;

pub(crate) fn handle(coordinators: &Arc<Coordinators>, caller: &Caller, request: TxnOffsetCommitRequest<'_>) -> Reply {
    let rights = caller
        .check(Operation::Write, Resource::transactional_id(&request.transactional_id))
        .and_then(|()| caller.check(Operation::Read, Resource::group(&request.group_id)));
    if let Err(refusal) = rights {
        return caller.refuse(&request, &refusal);
    }
    let producer = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
    let id = request.transactional_id.to_string();
    let mut unknown = Vec::new();
    let mut commit = as_commit(request);
    let asked = std::mem::take(&mut commit.topics);
    commit.topics =
        known_topics(caller, &coordinators.context.image(), caller.version() >= TOPIC_IDS_FROM, asked, &mut unknown);
    let (coordinators, caller, commit) = (Arc::clone(coordinators), caller.clone(), commit.into_owned());
    Reply::Later(Box::pin(async move {
        let mut topics = unknown;
        if !commit.topics.is_empty() {
            let refused = |code| with_code(super::offset_commit::answers(&commit.topics), code);
            topics.extend(match committed(&coordinators, &caller, &id, producer, &commit).await {
                Ok(group_coordinator::Reply::OffsetCommit(response)) => response.topics,
                Ok(_) => refused(mismatch().code),
                Err(refusal) => refused(understood(refusal.code, caller.version())),
            });
        }
        caller.later(&response(merged(topics)))
    }))
}

async fn committed(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    id: &str,
    producer: Transaction,
    commit: &OffsetCommitRequest<'_>,
) -> Result<group_coordinator::Reply, Refusal> {
    let index = GroupCoordinator::shard_of(&coordinators.context.image(), &commit.group_id)?;
    let moved = |refusal: Refusal| match refusal.code {
        ErrorCode::InvalidProducerEpoch => refusal,
        _ => Refusal::new(ErrorCode::NotCoordinator, refusal.message),
    };
    let partition = coordinators.manager.partition_by_name(Groups::TOPIC, index).map_err(moved)?;
    let adds = caller.version() >= ADDS_SINCE;
    let new = partition.new_transaction(producer, adds).map_err(moved)?;
    if new.is_some() {
        let partitions = vec![(Groups::TOPIC.into(), index)];
        let joining = TxnPartitionsToAdd { id, producer, partitions, adds };
        let code = join(coordinators, &joining).await.first().copied().unwrap_or(ErrorCode::None);
        if code != ErrorCode::None {
            return Err(Refusal::new(
                code,
                "the transaction coordinator refused to add the group's offsets to the transaction",
            ));
        }
    }
    let answer = coordinators.groups.ask_if(
        index,
        |partition| partition.admit_transaction(producer, new),
        |groups, now, ticket, effects, ()| {
            groups.commit_offsets_in(producer, caller.in_group(now, ticket), commit, effects);
        },
        None,
    );
    settled(answer).await
}

/// Maps an error to one that a client of this version understands. A transient error must map to one that the client
/// retries.
fn understood(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_SINCE => ErrorCode::InvalidTxnState,
        ErrorCode::ConcurrentTransactions if version < ADDS_SINCE => ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::NotCoordinator => code,
        code if is_moving(code) => ErrorCode::CoordinatorLoadInProgress,
        code => code,
    }
}

fn as_commit(request: TxnOffsetCommitRequest<'_>) -> OffsetCommitRequest<'_> {
    OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id_or_member_epoch,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        retention_time_ms: -1,
        topics: request.topics.into_iter().map(as_topic).collect(),
        ..OffsetCommitRequest::default()
    }
}

fn as_topic(topic: TxnOffsetCommitRequestTopic<'_>) -> OffsetCommitRequestTopic<'_> {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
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

fn response(topics: Vec<OffsetCommitResponseTopic<'static>>) -> TxnOffsetCommitResponse<'static> {
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| TxnOffsetCommitResponsePartition {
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
    TxnOffsetCommitResponse { topics: topics.collect(), ..TxnOffsetCommitResponse::default() }
}
