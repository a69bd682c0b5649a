//! Adds partitions to a transaction, or verifies that they have already been added.
//!
//! KIP-890 clients do not add partitions themselves. Instead, the partition leader adds the partition before it writes
//! the transaction's first record. A group's offsets partition is added in the same way.
//!
//! For older clients, the leader verifies that the client has added the partition, which prevents hanging transactions.

use super::run_on_shard;
use coordinator_core::ProducerIdAndEpoch;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{TransactionCoordinator, is_transient_error};
use network::{PeerAddress, PeerError};
use protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnResponse;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use txn_coordinator::AddPartitionsParams;
use types::{ApiError, CollectMap, ErrorCode, NodeId};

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
    joining: &TxnPartitionsToAdd<'_>,
) -> Vec<ErrorCode> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let codes = match send_to_coordinator(coordinators, joining).await {
            Ok(codes) => codes,
            Err(error) => vec![error.code; joining.partitions.len()],
        };
        if !codes.iter().any(|code| is_transient_error(*code))
            || Instant::now() + RETRY_BACKOFF >= deadline
        {
            return codes;
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

async fn send_to_coordinator(
    coordinators: &Coordinators,
    joining: &TxnPartitionsToAdd<'_>,
) -> Result<Vec<ErrorCode>, ApiError> {
    let (image, topic) = (
        coordinators.context.image(),
        <txn_coordinator::TransactionShardState as coordinator_runtime::coordinators::CoordinatorStateMachine>::TOPIC,
    );
    let index = TransactionCoordinator::partition_for(&image, joining.id)?;
    let partition = image
        .topics()
        .by_name(topic)
        .and_then(|topic| topic.partition(index));
    let leader = partition.map_or(NodeId::NONE, |partition| partition.leader);
    if leader == coordinators.context.node_id {
        return add_locally(coordinators, joining).await;
    }
    let endpoint = image
        .broker(leader)
        .and_then(|other| other.endpoint(&coordinators.context.inter_broker_listener));
    let Some((host, port)) = endpoint else {
        let reason = format!("{topic}-{index} has no reachable leader");
        return Err(ApiError::new(ErrorCode::CoordinatorNotAvailable, reason));
    };
    let address = PeerAddress {
        host: host.to_owned(),
        port,
    };
    let request = build_request(joining);
    let result = coordinators.context.peers.transactions.send_request(
        &address,
        &request,
        ADD_PARTITIONS_VERSION,
        COORDINATOR_TIMEOUT,
        |result| partition_error_codes(joining, &result),
    );
    result
        .await
        .map_err(|error: PeerError| ApiError::new(ErrorCode::NetworkException, error.to_string()))
}

async fn add_locally(
    coordinators: &Coordinators,
    joining: &TxnPartitionsToAdd<'_>,
) -> Result<Vec<ErrorCode>, ApiError> {
    let add = AddPartitionsParams {
        id: joining.id.into(),
        producer: joining.producer,
        partitions: joining.partitions.clone(),
        verify_only: !joining.should_add,
        client_version: if joining.should_add { 2 } else { 0 },
    };
    match run_on_shard(coordinators, joining.id, |all, now, ticket, effects| {
        all.add_partitions(now, ticket, add, effects)
    })
    .await?
    {
        txn_coordinator::TxnReply::Partitions(codes) => Ok(codes),
        _ => Err(super::unexpected_reply_error()),
    }
}

fn build_request(joining: &TxnPartitionsToAdd<'_>) -> AddPartitionsToTxnRequest<'static> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    joining
        .partitions
        .iter()
        .for_each(|(topic, partition)| topics.entry(topic).or_default().push(*partition));
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| AddPartitionsToTxnTopic {
            name: Cow::Owned(name.to_owned()),
            partitions,
            ..AddPartitionsToTxnTopic::default()
        });
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: Cow::Owned(joining.id.to_owned()),
        producer_id: joining.producer.0.0,
        producer_epoch: joining.producer.1.0,
        verify_only: !joining.should_add,
        topics: topics.collect(),
        ..AddPartitionsToTxnTransaction::default()
    };
    AddPartitionsToTxnRequest {
        transactions: vec![transaction],
        ..AddPartitionsToTxnRequest::default()
    }
}

fn partition_error_codes(
    joining: &TxnPartitionsToAdd<'_>,
    response: &AddPartitionsToTxnResponse<'_>,
) -> Vec<ErrorCode> {
    let topics = response
        .results_by_transaction
        .iter()
        .flat_map(|result| &result.topic_results);
    let codes_by_partition: BTreeMap<(&str, i32), i16> = topics
        .flat_map(|topic| {
            topic.results_by_partition.iter().map(|one| {
                (
                    (&*topic.name, one.partition_index),
                    one.partition_error_code,
                )
            })
        })
        .collect_map();
    let top_level_error =
        ErrorCode::from_code(response.error_code).filter(|code| *code != ErrorCode::None);
    let code = |(topic, index): &(Box<str>, i32)| {
        let of_partition = codes_by_partition
            .get(&(&**topic, *index))
            .and_then(|code| ErrorCode::from_code(*code));
        top_level_error
            .or(of_partition)
            .unwrap_or(ErrorCode::NetworkException)
    };
    joining.partitions.iter().map(code).collect()
}
