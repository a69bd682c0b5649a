//! Adds partitions to a transaction, or verifies that they have already been added.
//!
//! KIP-890 clients do not add partitions themselves. Instead, the partition leader adds the partition before it writes
//! the transaction's first record. A group's offsets partition is added in the same way.
//!
//! For older clients, the leader verifies that the client has added the partition, which prevents hanging transactions.

use super::{CLASSIC_CLIENT_VERSION, TRANSACTION_V2_CLIENT_VERSION, run_on_shard};
use coordinator_core::ProducerIdAndEpoch;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{
    CoordinatorStateMachine, TransactionCoordinator, is_transient_error,
};
use network::{PeerAddress, PeerError};
use protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnResponse;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use txn_coordinator::{AddPartitionsParams, TransactionShardState};
use types::{ApiError, ErrorCode, NodeId};

/// The AddPartitionsToTxn version sent to a transaction coordinator on another node.
const ADD_PARTITIONS_VERSION: i16 = 5;
/// The request timeout for a coordinator on another node.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the broker keeps retrying while the transaction coordinator moves to another node. After that, retrying is
/// left to the client.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The backoff between retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// The partitions that a transaction is about to write to.
pub(crate) struct TxnPartitionsToAdd<'a> {
    pub id: &'a str,
    pub(crate) producer: ProducerIdAndEpoch,
    pub partitions: Vec<(Box<str>, i32)>,
    /// Whether to add the partitions. If false, the client must already have added them.
    pub(crate) should_add: bool,
}

/// Asks the transaction coordinator, on this node or another, to add or verify the partitions. Returns the result for
/// each partition.
pub(crate) async fn add_or_verify_partitions(
    coordinators: &Coordinators,
    to_add: &TxnPartitionsToAdd<'_>,
) -> Vec<ErrorCode> {
    let deadline = Instant::now() + RETRY_TIMEOUT;

    loop {
        let codes = match send_to_coordinator(coordinators, to_add).await {
            Ok(codes) => codes,
            Err(error) => vec![error.code; to_add.partitions.len()],
        };

        let has_transient_error = codes.iter().any(|code| is_transient_error(*code));
        if !has_transient_error || Instant::now() + RETRY_BACKOFF >= deadline {
            return codes;
        }

        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Sends the request once to the leader of the transactional ID's `__transaction_state` partition.
async fn send_to_coordinator(
    coordinators: &Coordinators,
    to_add: &TxnPartitionsToAdd<'_>,
) -> Result<Vec<ErrorCode>, ApiError> {
    let context = &coordinators.context;
    let image = context.image();
    let topic = TransactionShardState::TOPIC;
    let index = TransactionCoordinator::partition_for(&image, to_add.id)?;

    let partition = image
        .topics()
        .by_name(topic)
        .and_then(|topic| topic.partition(index));
    let leader = partition.map_or(NodeId::NONE, |partition| partition.leader);
    if leader == context.node_id {
        return add_locally(coordinators, to_add).await;
    }

    let endpoint = image
        .broker(leader)
        .and_then(|broker| broker.endpoint(&context.inter_broker_listener));
    let Some((host, port)) = endpoint else {
        let reason = format!("{topic}-{index} has no reachable leader");
        return Err(ApiError::new(ErrorCode::CoordinatorNotAvailable, reason));
    };
    let address = PeerAddress {
        host: host.to_owned(),
        port,
    };

    let request = build_request(to_add);
    let result = context.peers.transactions.send_request(
        &address,
        &request,
        ADD_PARTITIONS_VERSION,
        COORDINATOR_TIMEOUT,
        |response| partition_error_codes(to_add, &response),
    );
    result
        .await
        .map_err(|error: PeerError| ApiError::new(ErrorCode::NetworkException, error.to_string()))
}

/// Adds or verifies the partitions on this node's transaction coordinator.
async fn add_locally(
    coordinators: &Coordinators,
    to_add: &TxnPartitionsToAdd<'_>,
) -> Result<Vec<ErrorCode>, ApiError> {
    let client_version = if to_add.should_add {
        TRANSACTION_V2_CLIENT_VERSION
    } else {
        CLASSIC_CLIENT_VERSION
    };
    let params = AddPartitionsParams {
        id: to_add.id.into(),
        producer: to_add.producer,
        partitions: to_add.partitions.clone(),
        verify_only: !to_add.should_add,
        client_version,
    };

    let reply = run_on_shard(coordinators, to_add.id, |shard, now, ticket, effects| {
        shard.add_partitions(now, ticket, params, effects)
    });

    match reply.await? {
        txn_coordinator::TxnReply::Partitions(codes) => Ok(codes),
        _ => Err(super::unexpected_reply_error()),
    }
}

/// Builds the AddPartitionsToTxn request for another node's transaction coordinator.
fn build_request(to_add: &TxnPartitionsToAdd<'_>) -> AddPartitionsToTxnRequest<'static> {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, index) in &to_add.partitions {
        by_topic.entry(topic).or_default().push(*index);
    }

    let topics = by_topic
        .into_iter()
        .map(|(name, partitions)| AddPartitionsToTxnTopic {
            name: Cow::Owned(name.to_owned()),
            partitions,
            ..AddPartitionsToTxnTopic::default()
        });

    let (producer_id, producer_epoch) = to_add.producer;
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: Cow::Owned(to_add.id.to_owned()),
        producer_id: producer_id.0,
        producer_epoch: producer_epoch.0,
        verify_only: !to_add.should_add,
        topics: topics.collect(),
        ..AddPartitionsToTxnTransaction::default()
    };

    AddPartitionsToTxnRequest {
        transactions: vec![transaction],
        ..AddPartitionsToTxnRequest::default()
    }
}

/// Returns the response's error code for each requested partition. A top-level error applies to all of them. A missing
/// or unknown code counts as NETWORK_EXCEPTION.
fn partition_error_codes(
    to_add: &TxnPartitionsToAdd<'_>,
    response: &AddPartitionsToTxnResponse<'_>,
) -> Vec<ErrorCode> {
    if let Some(code) = ErrorCode::from_code(response.error_code)
        && code != ErrorCode::None
    {
        return vec![code; to_add.partitions.len()];
    }

    let topics = response
        .results_by_transaction
        .iter()
        .flat_map(|result| &result.topic_results);
    let mut codes_by_partition = BTreeMap::new();
    for topic in topics {
        for result in &topic.results_by_partition {
            let code = ErrorCode::from_code(result.partition_error_code);
            codes_by_partition.insert((&*topic.name, result.partition_index), code);
        }
    }

    let codes = to_add.partitions.iter().map(|(topic, index)| {
        match codes_by_partition.get(&(&**topic, *index)) {
            Some(Some(code)) => *code,
            Some(None) | None => ErrorCode::NetworkException,
        }
    });
    codes.collect()
}
