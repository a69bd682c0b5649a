//! AddPartitionsToTxn and AddOffsetsToTxn (KIP-98): a client lists the partitions that its transaction writes to. Since
//! version 4, AddPartitionsToTxn is sent by brokers, for several transactions at once (KIP-890).

use super::{PRODUCER_FENCED_MIN_VERSION, check_id, error_for_version, run_on_shard};
use crate::Broker;
use crate::api::groups::find_coordinator::{CoordinatorType, ensure_internal_topic};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::coordinators::{CoordinatorStateMachine, GroupCoordinator};
use group_coordinator::GroupShardState;
use network::Reply;
use protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use protocol::messages::add_offsets_to_txn_response::AddOffsetsToTxnResponse;
use protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
};
use protocol::wire::FromApiError;
use std::borrow::Cow;
use std::sync::Arc;
use txn_coordinator::AddPartitionsParams;
use types::{ApiError, ErrorCode, ProducerEpoch, ProducerId};

/// The first version that supports multiple transactions per request.
const BATCHED_MIN_VERSION: i16 = 4;
/// The first version in which brokers add partitions for clients that do not do so themselves.
const TRANSACTION_V2_MIN_VERSION: i16 = 5;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &AddPartitionsToTxnRequest<'_>,
) -> Reply {
    let version = caller.version();
    let right = if version < BATCHED_MIN_VERSION {
        caller.check(
            Operation::Write,
            Resource::transactional_id(&request.v3_and_below_transactional_id),
        )
    } else {
        caller.check(Operation::ClusterAction, Resource::CLUSTER)
    };
    if let Err(error) = right {
        return caller.reply_error(request, &error);
    }
    let all: Vec<AddPartitionsParams> = if version < BATCHED_MIN_VERSION {
        let producer = (
            request.v3_and_below_producer_id,
            request.v3_and_below_producer_epoch,
        );
        let (id, topics) = (
            &request.v3_and_below_transactional_id,
            &request.v3_and_below_topics,
        );
        vec![build_add_operation(id, producer, topics, false, 0)]
    } else {
        let transactions = request.transactions.iter();
        let client_version = if version >= TRANSACTION_V2_MIN_VERSION {
            2
        } else {
            0
        };
        transactions
            .map(|one| {
                let producer = (one.producer_id, one.producer_epoch);
                build_add_operation(
                    &one.transactional_id,
                    producer,
                    &one.topics,
                    one.verify_only,
                    client_version,
                )
            })
            .collect()
    };
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let mut results = Vec::with_capacity(all.len());
        for add in all {
            // Authorize the partitions only before version 4. Later versions are sent by brokers, which have already
            // authorized their clients.
            let of_client = Some(&caller).filter(|_| version < BATCHED_MIN_VERSION);
            let codes = validate_and_add(&broker, of_client, &add).await;
            let codes = codes
                .into_iter()
                .map(|code| error_for_version(code, version, PRODUCER_FENCED_MIN_VERSION));
            let topic_results = results_by_topic(add.partitions.iter().zip(codes));
            let transactional_id = Cow::Owned(add.id.to_string());
            results.push(AddPartitionsToTxnResult {
                transactional_id,
                topic_results,
                ..AddPartitionsToTxnResult::default()
            });
        }
        let mut response = AddPartitionsToTxnResponse::default();
        if version < BATCHED_MIN_VERSION {
            response.results_by_topic_v3_and_below =
                results.pop().unwrap_or_default().topic_results;
        } else {
            response.results_by_transaction = results;
        }
        caller.encode_delayed(&response)
    }))
}

fn build_add_operation(
    id: &str,
    (producer, epoch): (i64, i16),
    topics: &[AddPartitionsToTxnTopic<'_>],
    verify_only: bool,
    client_version: i16,
) -> AddPartitionsParams {
    let partitions = topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|one| (Box::from(&*topic.name), *one))
    });
    AddPartitionsParams {
        id: id.into(),
        producer: (ProducerId(producer), ProducerEpoch(epoch)),
        partitions: partitions.collect(),
        verify_only,
        client_version,
    }
}

/// Adds the partitions to the transaction and returns an error code for each. If any partition does not exist, or
/// `client` may not write to it, no partition is added.
async fn validate_and_add(
    broker: &Broker,
    client: Option<&Caller>,
    add: &AddPartitionsParams,
) -> Vec<ErrorCode> {
    if let Err(api_error) = check_id(&add.id) {
        return vec![api_error.code; add.partitions.len()];
    }
    let image = broker.context.image();
    let partition_error = |(topic, partition): &(Box<str>, i32)| {
        if let Some(client) = client
            && client
                .check(Operation::Write, Resource::topic(topic))
                .is_err()
        {
            return Some(ErrorCode::TopicAuthorizationFailed);
        }
        let exists = image
            .topics()
            .by_name(topic)
            .is_some_and(|topic| topic.partition(*partition).is_some());
        (!exists).then_some(ErrorCode::UnknownTopicOrPartition)
    };
    let faults: Vec<Option<ErrorCode>> = add.partitions.iter().map(partition_error).collect();
    if faults.iter().any(Option::is_some) {
        return faults
            .into_iter()
            .map(|partition_error| partition_error.unwrap_or(ErrorCode::OperationNotAttempted))
            .collect();
    }
    match run_on_shard(
        &broker.coordinators,
        &add.id,
        |all, now, ticket, effects| all.add_partitions(now, ticket, add.clone(), effects),
    )
    .await
    {
        Ok(txn_coordinator::TxnReply::Partitions(codes)) => codes,
        Ok(_) => vec![super::unexpected_reply_error().code; add.partitions.len()],
        Err(api_error) => vec![api_error.code; add.partitions.len()],
    }
}

fn results_by_topic<'a>(
    results: impl Iterator<Item = (&'a (Box<str>, i32), ErrorCode)>,
) -> Vec<AddPartitionsToTxnTopicResult<'static>> {
    let mut topics: Vec<AddPartitionsToTxnTopicResult<'static>> = Vec::new();
    for ((topic, partition_index), code) in results {
        if topics.last().is_none_or(|last| *last.name != **topic) {
            let name = Cow::Owned(topic.to_string());
            topics.push(AddPartitionsToTxnTopicResult {
                name,
                ..AddPartitionsToTxnTopicResult::default()
            });
        }
        let result = AddPartitionsToTxnPartitionResult {
            partition_index: *partition_index,
            partition_error_code: code.code(),
            ..AddPartitionsToTxnPartitionResult::default()
        };
        topics
            .last_mut()
            .expect("a topic entry was just added")
            .results_by_partition
            .push(result);
    }
    topics
}

/// Handles AddOffsetsToTxn, which adds the group's `__consumer_offsets` partition to the transaction.
pub(crate) fn handle_offsets(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &AddOffsetsToTxnRequest<'_>,
) -> Reply {
    let allowed = check_id(&request.transactional_id)
        .and_then(|()| {
            caller.check(
                Operation::Write,
                Resource::transactional_id(&request.transactional_id),
            )
        })
        .and_then(|()| caller.check(Operation::Read, Resource::group(&request.group_id)));
    if let Err(api_error) = allowed {
        return caller.reply_error(request, &api_error);
    }
    let (id, group) = (
        (&*request.transactional_id).into(),
        request.group_id.to_string(),
    );
    let producer = (
        ProducerId(request.producer_id),
        ProducerEpoch(request.producer_epoch),
    );
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Deferred(Box::pin(async move {
        // Create the offsets topic if it is missing. It is normally created by FindCoordinator, but producers send
        // AddOffsetsToTxn before they look up the group coordinator.
        let created = ensure_internal_topic(&broker, CoordinatorType::Groups, &caller).await;
        let code = match created
            .and_then(|()| GroupCoordinator::partition_for(&broker.context.image(), &group))
        {
            Ok(index) => {
                let partitions = vec![(GroupShardState::TOPIC.into(), index)];
                let add = AddPartitionsParams {
                    id,
                    producer,
                    partitions,
                    verify_only: false,
                    client_version: 0,
                };
                validate_and_add(&broker, None, &add)
                    .await
                    .first()
                    .copied()
                    .unwrap_or(ErrorCode::None)
            }
            Err(error) => {
                tracing::warn!(%error, topic = GroupShardState::TOPIC, "failed to create the offsets topic");
                ErrorCode::CoordinatorNotAvailable
            }
        };
        let response = match error_for_version(code, caller.version(), PRODUCER_FENCED_MIN_VERSION)
        {
            ErrorCode::None => AddOffsetsToTxnResponse::default(),
            code => AddOffsetsToTxnResponse::from_error(&ApiError::new(
                code,
                "failed to add the group's offsets to the transaction",
            )),
        };
        caller.encode_delayed(&response)
    }))
}
