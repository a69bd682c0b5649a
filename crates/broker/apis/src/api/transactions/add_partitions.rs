//! AddPartitionsToTxn and AddOffsetsToTxn (KIP-98): a client lists the partitions that its transaction writes to. Since
//! version 4, AddPartitionsToTxn is sent by brokers, for several transactions at once (KIP-890).

use super::{
    CLASSIC_CLIENT_VERSION, PRODUCER_FENCED_MIN_VERSION, TRANSACTION_V2_CLIENT_VERSION, check_id,
    check_write_access, error_for_version, run_on_shard,
};
use crate::Broker;
use crate::api::groups::find_coordinator::{CoordinatorType, ensure_internal_topic};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::ProducerIdAndEpoch;
use coordinator_runtime::coordinators::{CoordinatorStateMachine, GroupCoordinator};
use group_coordinator::GroupShardState;
use metadata::MetadataImage;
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
use txn_coordinator::{AddPartitionsParams, TransactionalId};
use types::{ApiError, ErrorCode, ProducerEpoch, ProducerId};

/// The first version that supports multiple transactions per request.
const BATCHED_MIN_VERSION: i16 = 4;
/// The first version in which brokers add partitions for clients that do not do so themselves.
const TRANSACTION_V2_MIN_VERSION: i16 = 5;

/// Handles AddPartitionsToTxn. Older versions come from a client and name one transaction, and newer ones come from a
/// broker and can name several.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &AddPartitionsToTxnRequest<'_>,
) -> Reply {
    let is_from_client = caller.version() < BATCHED_MIN_VERSION;
    let authorization = if is_from_client {
        let resource = Resource::transactional_id(&request.v3_and_below_transactional_id);
        caller.check(Operation::Write, resource)
    } else {
        caller.check(Operation::ClusterAction, Resource::CLUSTER)
    };
    if let Err(error) = authorization {
        return caller.reply_error(request, &error);
    }

    let transactions = if is_from_client {
        vec![client_transaction(request)]
    } else {
        batched_transactions(request, caller.version())
    };

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let mut results = Vec::with_capacity(transactions.len());
        for transaction in &transactions {
            results.push(add_partitions(&broker, &caller, transaction).await);
        }

        let mut response = AddPartitionsToTxnResponse::default();
        if is_from_client {
            response.results_by_topic_v3_and_below =
                results.pop().unwrap_or_default().topic_results;
        } else {
            response.results_by_transaction = results;
        }

        caller.encode_delayed(&response)
    }))
}

/// Returns the only transaction of a request from a client.
fn client_transaction(request: &AddPartitionsToTxnRequest<'_>) -> AddPartitionsParams {
    AddPartitionsParams {
        id: (&*request.v3_and_below_transactional_id).into(),
        producer: (
            ProducerId(request.v3_and_below_producer_id),
            ProducerEpoch(request.v3_and_below_producer_epoch),
        ),
        partitions: list_partitions(&request.v3_and_below_topics),
        verify_only: false,
        client_version: CLASSIC_CLIENT_VERSION,
    }
}

/// Returns the transactions of a request from a broker.
fn batched_transactions(
    request: &AddPartitionsToTxnRequest<'_>,
    version: i16,
) -> Vec<AddPartitionsParams> {
    let client_version = if version >= TRANSACTION_V2_MIN_VERSION {
        TRANSACTION_V2_CLIENT_VERSION
    } else {
        CLASSIC_CLIENT_VERSION
    };

    let transactions = request
        .transactions
        .iter()
        .map(|transaction| AddPartitionsParams {
            id: (&*transaction.transactional_id).into(),
            producer: (
                ProducerId(transaction.producer_id),
                ProducerEpoch(transaction.producer_epoch),
            ),
            partitions: list_partitions(&transaction.topics),
            verify_only: transaction.verify_only,
            client_version,
        });
    transactions.collect()
}

fn list_partitions(topics: &[AddPartitionsToTxnTopic<'_>]) -> Vec<(Box<str>, i32)> {
    let mut partitions = Vec::new();

    for topic in topics {
        for index in &topic.partitions {
            partitions.push((Box::from(&*topic.name), *index));
        }
    }

    partitions
}

/// Adds the partitions of one transaction, and returns that transaction's part of the response.
async fn add_partitions(
    broker: &Broker,
    caller: &Caller,
    params: &AddPartitionsParams,
) -> AddPartitionsToTxnResult<'static> {
    let version = caller.version();

    // Authorize the partitions only before version 4. Later versions are sent by brokers, which have already
    // authorized their clients.
    let client = (version < BATCHED_MIN_VERSION).then_some(caller);
    let codes = validate_and_add(broker, client, params).await;
    let codes = codes
        .into_iter()
        .map(|code| error_for_version(code, version, PRODUCER_FENCED_MIN_VERSION));

    AddPartitionsToTxnResult {
        transactional_id: Cow::Owned(params.id.to_string()),
        topic_results: results_by_topic(params.partitions.iter().zip(codes)),
        ..AddPartitionsToTxnResult::default()
    }
}

/// Adds the partitions to the transaction and returns an error code for each. If any partition does not exist, or
/// `client` may not write to it, no partition is added.
async fn validate_and_add(
    broker: &Broker,
    client: Option<&Caller>,
    params: &AddPartitionsParams,
) -> Vec<ErrorCode> {
    let partition_count = params.partitions.len();
    if let Err(error) = check_id(&params.id) {
        return vec![error.code; partition_count];
    }

    let image = broker.context.image();
    let errors: Vec<Option<ErrorCode>> = params
        .partitions
        .iter()
        .map(|(topic, index)| partition_error(&image, client, topic, *index))
        .collect();
    if errors.iter().any(Option::is_some) {
        return errors
            .into_iter()
            .map(|error| error.unwrap_or(ErrorCode::OperationNotAttempted))
            .collect();
    }

    let reply = run_on_shard(
        &broker.coordinators,
        &params.id,
        |shard, now, ticket, effects| shard.add_partitions(now, ticket, params.clone(), effects),
    );

    match reply.await {
        Ok(txn_coordinator::TxnReply::Partitions(codes)) => codes,
        Ok(_) => vec![super::unexpected_reply_error().code; partition_count],
        Err(error) => vec![error.code; partition_count],
    }
}

/// Returns an error if `client` may not write to the partition, or if the partition does not exist.
fn partition_error(
    image: &MetadataImage,
    client: Option<&Caller>,
    topic: &str,
    index: i32,
) -> Option<ErrorCode> {
    if let Some(client) = client
        && client
            .check(Operation::Write, Resource::topic(topic))
            .is_err()
    {
        return Some(ErrorCode::TopicAuthorizationFailed);
    }

    let topic = image.topics().by_name(topic);
    match topic.and_then(|topic| topic.partition(index)) {
        Some(_) => None,
        None => Some(ErrorCode::UnknownTopicOrPartition),
    }
}

/// Groups the results. Consecutive partitions of a topic share one entry.
fn results_by_topic<'a>(
    results: impl Iterator<Item = (&'a (Box<str>, i32), ErrorCode)>,
) -> Vec<AddPartitionsToTxnTopicResult<'static>> {
    let mut topics: Vec<AddPartitionsToTxnTopicResult<'static>> = Vec::new();

    for ((topic, partition_index), code) in results {
        let result = AddPartitionsToTxnPartitionResult {
            partition_index: *partition_index,
            partition_error_code: code.code(),
            ..AddPartitionsToTxnPartitionResult::default()
        };

        match topics.last_mut() {
            Some(last) if *last.name == **topic => last.results_by_partition.push(result),
            _ => topics.push(AddPartitionsToTxnTopicResult {
                name: Cow::Owned(topic.to_string()),
                results_by_partition: vec![result],
                ..AddPartitionsToTxnTopicResult::default()
            }),
        }
    }

    topics
}

/// Handles AddOffsetsToTxn, which adds the group's `__consumer_offsets` partition to the transaction.
pub(crate) fn handle_offsets(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &AddOffsetsToTxnRequest<'_>,
) -> Reply {
    let authorization = check_write_access(caller, &request.transactional_id)
        .and_then(|()| caller.check(Operation::Read, Resource::group(&request.group_id)));
    if let Err(error) = authorization {
        return caller.reply_error(request, &error);
    }

    let id = (&*request.transactional_id).into();
    let group = request.group_id.to_string();
    let producer = (
        ProducerId(request.producer_id),
        ProducerEpoch(request.producer_epoch),
    );

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let code = add_offsets_partition(&broker, &caller, id, producer, &group).await;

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

/// Adds the `__consumer_offsets` partition that owns `group` to the transaction.
async fn add_offsets_partition(
    broker: &Arc<Broker>,
    caller: &Caller,
    id: TransactionalId,
    producer: ProducerIdAndEpoch,
    group: &str,
) -> ErrorCode {
    // Create the offsets topic if it is missing. It is normally created by FindCoordinator, but producers send
    // AddOffsetsToTxn before they look up the group coordinator.
    let created = ensure_internal_topic(broker, CoordinatorType::Groups, caller).await;
    let lookup =
        created.and_then(|()| GroupCoordinator::partition_for(&broker.context.image(), group));
    let index = match lookup {
        Ok(index) => index,
        Err(error) => {
            tracing::warn!(%error, topic = GroupShardState::TOPIC, "failed to create the offsets topic");
            return ErrorCode::CoordinatorNotAvailable;
        }
    };

    let params = AddPartitionsParams {
        id,
        producer,
        partitions: vec![(GroupShardState::TOPIC.into(), index)],
        verify_only: false,
        client_version: CLASSIC_CLIENT_VERSION,
    };
    // The client needs no permission on the offsets topic. It has been authorized for the group instead.
    let codes = validate_and_add(broker, None, &params).await;

    codes.first().copied().unwrap_or(ErrorCode::None)
}
