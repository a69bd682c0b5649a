//! AddPartitionsToTxn and AddOffsetsToTxn (KIP-98): a client lists the partitions that its transaction writes to. Since
//! version 4, AddPartitionsToTxn is sent by brokers, for several transactions at once (KIP-890).

use super::{FENCED_SINCE, ask, check_id, understood};
use crate::Broker;
use crate::api::groups::find_coordinator::{Kind, ensure_topic};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::coordinators::{GroupCoordinator, HostedStateMachine};
use group_coordinator::Groups;
use network::Reply;
use protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use protocol::messages::add_offsets_to_txn_response::AddOffsetsToTxnResponse;
use protocol::messages::add_partitions_to_txn_request::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
};
use protocol::wire::Refusing;
use std::borrow::Cow;
use std::sync::Arc;
use txn_coordinator::Add;
use types::{ErrorCode, ProducerEpoch, ProducerId, Refusal};

/// The first version that supports multiple transactions per request.
const SEVERAL_SINCE: i16 = 4;
/// The first version in which brokers add partitions for clients that do not do so themselves.
const ADDS_SINCE: i16 = 5;

pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: &AddPartitionsToTxnRequest<'_>) -> Reply {
    let version = caller.version();
    let right = if version < SEVERAL_SINCE {
        caller.check(Operation::Write, Resource::transactional_id(&request.v3_and_below_transactional_id))
    } else {
        caller.check(Operation::ClusterAction, Resource::CLUSTER)
    };
    if let Err(refusal) = right {
        return caller.refuse(request, &refusal);
    }
    let all: Vec<Add> = if version < SEVERAL_SINCE {
        let producer = (request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
        let (id, topics) = (&request.v3_and_below_transactional_id, &request.v3_and_below_topics);
        vec![add(id, producer, topics, false, 0)]
    } else {
        let transactions = request.transactions.iter();
        let client_version = if version >= ADDS_SINCE { 2 } else { 0 };
        transactions
            .map(|one| {
                let producer = (one.producer_id, one.producer_epoch);
                add(&one.transactional_id, producer, &one.topics, one.verify_only, client_version)
            })
            .collect()
    };
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let mut results = Vec::with_capacity(all.len());
        for add in all {
            // Since version 4, the requesting broker has already authorized its client.
            let of_client = Some(&caller).filter(|_| version < SEVERAL_SINCE);
            let codes = outcome(&broker, of_client, &add).await;
            let codes = codes.into_iter().map(|code| understood(code, version, FENCED_SINCE));
            let topic_results = by_topic(add.partitions.iter().zip(codes));
            let transactional_id = Cow::Owned(add.id.to_string());
            results.push(AddPartitionsToTxnResult {
                transactional_id,
                topic_results,
                ..AddPartitionsToTxnResult::default()
            });
        }
        let mut response = AddPartitionsToTxnResponse::default();
        if version < SEVERAL_SINCE {
            response.results_by_topic_v3_and_below = results.pop().unwrap_or_default().topic_results;
        } else {
            response.results_by_transaction = results;
        }
        caller.later(&response)
    }))
}

fn add(
    id: &str,
    (producer, epoch): (i64, i16),
    topics: &[AddPartitionsToTxnTopic<'_>],
    verifies: bool,
    client_version: i16,
) -> Add {
    let partitions = topics.iter().flat_map(|topic| topic.partitions.iter().map(|one| (Box::from(&*topic.name), *one)));
    Add {
        id: id.into(),
        producer: (ProducerId(producer), ProducerEpoch(epoch)),
        partitions: partitions.collect(),
        verifies,
        client_version,
    }
}

/// Adds the partitions and returns an outcome for each. If any does not exist, or `client` may not write to it, none is
/// added.
async fn outcome(broker: &Broker, client: Option<&Caller>, add: &Add) -> Vec<ErrorCode> {
    if let Err(refusal) = check_id(&add.id) {
        return vec![refusal.code; add.partitions.len()];
    }
    let image = broker.context.image();
    let fault = |(topic, partition): &(Box<str>, i32)| {
        if let Some(client) = client
            && client.check(Operation::Write, Resource::topic(topic)).is_err()
        {
            return Some(ErrorCode::TopicAuthorizationFailed);
        }
        let exists = image.topics().by_name(topic).is_some_and(|topic| topic.partition(*partition).is_some());
        (!exists).then_some(ErrorCode::UnknownTopicOrPartition)
    };
    let faults: Vec<Option<ErrorCode>> = add.partitions.iter().map(fault).collect();
    if faults.iter().any(Option::is_some) {
        return faults.into_iter().map(|fault| fault.unwrap_or(ErrorCode::OperationNotAttempted)).collect();
    }
    match ask(&broker.coordinators, &add.id, |all, now, ticket, effects| all.add(now, ticket, add.clone(), effects))
        .await
    {
        Ok(txn_coordinator::Reply::Partitions(codes)) => codes,
        Ok(_) => vec![super::mismatch().code; add.partitions.len()],
        Err(refusal) => vec![refusal.code; add.partitions.len()],
    }
}

fn by_topic<'a>(
    results: impl Iterator<Item = (&'a (Box<str>, i32), ErrorCode)>,
) -> Vec<AddPartitionsToTxnTopicResult<'static>> {
    let mut topics: Vec<AddPartitionsToTxnTopicResult<'static>> = Vec::new();
    for ((topic, partition_index), code) in results {
        if topics.last().is_none_or(|last| *last.name != **topic) {
            let name = Cow::Owned(topic.to_string());
            topics.push(AddPartitionsToTxnTopicResult { name, ..AddPartitionsToTxnTopicResult::default() });
        }
        let result = AddPartitionsToTxnPartitionResult {
            partition_index: *partition_index,
            partition_error_code: code.code(),
            ..AddPartitionsToTxnPartitionResult::default()
        };
        topics.last_mut().expect("a topic entry was just added").results_by_partition.push(result);
    }
    topics
}

/// Handles AddOffsetsToTxn, which adds the group's `__consumer_offsets` partition to the transaction.
pub(crate) fn handle_offsets(broker: &Arc<Broker>, caller: &Caller, request: &AddOffsetsToTxnRequest<'_>) -> Reply {
    let allowed = check_id(&request.transactional_id)
        .and_then(|()| caller.check(Operation::Write, Resource::transactional_id(&request.transactional_id)))
        .and_then(|()| caller.check(Operation::Read, Resource::group(&request.group_id)));
    if let Err(refusal) = allowed {
        return caller.refuse(request, &refusal);
    }
    let (id, group) = ((&*request.transactional_id).into(), request.group_id.to_string());
    let producer = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        // Producers send this request before they look for the group coordinator, which would create its topic.
        let created = ensure_topic(&broker, Kind::Groups, &caller).await;
        let code = match created.and_then(|()| GroupCoordinator::shard_of(&broker.context.image(), &group)) {
            Ok(index) => {
                let partitions = vec![(Groups::TOPIC.into(), index)];
                let add = Add { id, producer, partitions, verifies: false, client_version: 0 };
                outcome(&broker, None, &add).await.first().copied().unwrap_or(ErrorCode::None)
            }
            Err(error) => {
                tracing::warn!(%error, topic = Groups::TOPIC, "failed to create the offsets topic");
                ErrorCode::CoordinatorNotAvailable
            }
        };
        let response = match understood(code, caller.version(), FENCED_SINCE) {
            ErrorCode::None => AddOffsetsToTxnResponse::default(),
            code => AddOffsetsToTxnResponse::refusing(&Refusal::new(
                code,
                "failed to add the group's offsets to the transaction",
            )),
        };
        caller.later(&response)
    }))
}
