//! Adds partitions to a transaction, or verifies that they are in it. KIP-890 clients do not add partitions themselves:
//! the leader of a partition, or of a group's offsets partition, adds it before the transaction's first record is
//! written. For older clients the leader verifies that they did, so that no transaction hangs forever.

use super::ask;
use coordinator_core::Transaction;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{TransactionCoordinator, is_moving};
use network::{Address, PeerError};
use protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnResponse;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use txn_coordinator::Add;
use types::{ErrorCode, NodeId, Refusal};

/// The API version used for a coordinator on another node.
const VERSION: i16 = 5;
/// The request timeout for a coordinator on another node.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long to keep retrying while the coordinator moves. After that, the client retries.
const PATIENCE: Duration = Duration::from_secs(1);
/// The backoff between retries.
const PAUSE: Duration = Duration::from_millis(20);

/// The partitions that a transaction is about to write to.
pub(crate) struct TxnPartitionsToAdd<'a> {
    pub id: &'a str,
    pub(crate) producer: Transaction,
    pub partitions: Vec<(Box<str>, i32)>,
    /// Whether to add the partitions. If false, the client must already have added them.
    pub(crate) adds: bool,
}

/// Sends the request to the coordinator, local or remote, and returns its result for each partition.
pub(crate) async fn join(coordinators: &Coordinators, joining: &TxnPartitionsToAdd<'_>) -> Vec<ErrorCode> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let codes = match ask_once(coordinators, joining).await {
            Ok(codes) => codes,
            Err(refusal) => vec![refusal.code; joining.partitions.len()],
        };
        if !codes.iter().any(|code| is_moving(*code)) || Instant::now() + PAUSE >= deadline {
            return codes;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn ask_once(coordinators: &Coordinators, joining: &TxnPartitionsToAdd<'_>) -> Result<Vec<ErrorCode>, Refusal> {
    let (image, topic) = (
        coordinators.context.image(),
        <txn_coordinator::Transactions as coordinator_runtime::coordinators::HostedStateMachine>::TOPIC,
    );
    let index = TransactionCoordinator::shard_of(&image, joining.id)?;
    let partition = image.topics().by_name(topic).and_then(|topic| topic.partition(index));
    let leader = partition.map_or(NodeId::NONE, |partition| partition.leader);
    if leader == coordinators.context.node_id {
        return ask_here(coordinators, joining).await;
    }
    let endpoint = image.broker(leader).and_then(|other| other.endpoint(&coordinators.context.inter_broker_listener));
    let Some((host, port)) = endpoint else {
        let why = format!("{topic}-{index} has no leader that is reachable");
        return Err(Refusal::new(ErrorCode::CoordinatorNotAvailable, why));
    };
    let address = Address { host: host.to_owned(), port };
    let request = request(joining);
    let said = coordinators
        .context
        .lanes
        .transactions
        .exchange(&address, &request, VERSION, TIMEOUT, |said| codes(joining, &said));
    said.await.map_err(|error: PeerError| Refusal::new(ErrorCode::NetworkException, error.to_string()))
}

async fn ask_here(coordinators: &Coordinators, joining: &TxnPartitionsToAdd<'_>) -> Result<Vec<ErrorCode>, Refusal> {
    let add = Add {
        id: joining.id.into(),
        producer: joining.producer,
        partitions: joining.partitions.clone(),
        verifies: !joining.adds,
        client_version: if joining.adds { 2 } else { 0 },
    };
    match ask(coordinators, joining.id, |all, now, ticket, effects| all.add(now, ticket, add, effects)).await? {
        txn_coordinator::Reply::Partitions(codes) => Ok(codes),
        _ => Err(super::mismatch()),
    }
}

fn request(joining: &TxnPartitionsToAdd<'_>) -> AddPartitionsToTxnRequest<'static> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    joining.partitions.iter().for_each(|(topic, partition)| topics.entry(topic).or_default().push(*partition));
    let topics = topics.into_iter().map(|(name, partitions)| AddPartitionsToTxnTopic {
        name: Cow::Owned(name.to_owned()),
        partitions,
        ..AddPartitionsToTxnTopic::default()
    });
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: Cow::Owned(joining.id.to_owned()),
        producer_id: joining.producer.0.0,
        producer_epoch: joining.producer.1.0,
        verify_only: !joining.adds,
        topics: topics.collect(),
        ..AddPartitionsToTxnTransaction::default()
    };
    AddPartitionsToTxnRequest { transactions: vec![transaction], ..AddPartitionsToTxnRequest::default() }
}

fn codes(joining: &TxnPartitionsToAdd<'_>, response: &AddPartitionsToTxnResponse<'_>) -> Vec<ErrorCode> {
    let topics = response.results_by_transaction.iter().flat_map(|result| &result.topic_results);
    let said: BTreeMap<(&str, i32), i16> = topics
        .flat_map(|topic| {
            topic.results_by_partition.iter().map(|one| ((&*topic.name, one.partition_index), one.partition_error_code))
        })
        .collect();
    let whole = ErrorCode::from_code(response.error_code).filter(|code| *code != ErrorCode::None);
    let code = |(topic, index): &(Box<str>, i32)| {
        let of_partition = said.get(&(&**topic, *index)).and_then(|code| ErrorCode::from_code(*code));
        whole.or(of_partition).unwrap_or(ErrorCode::NetworkException)
    };
    joining.partitions.iter().map(code).collect()
}
