//! Transactions as an operator sees them (KIP-664): all of the cluster, one by its transactional id, and those that
//! hang: open in a partition though no coordinator knows of them, so that readers of committed records wait for ever.

use super::{Admin, ProducerDescription};
use crate::client::Lane;
use crate::coordinator::Coordinated;
use crate::error::Error;
use protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::ErrorCode;

/// A transactional id in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTransaction {
    /// The id.
    pub id: String,
    /// The node that coordinates it.
    pub coordinator: i32,
    /// Its producer's id.
    pub producer_id: i64,
    /// Such as `Ongoing` or `CompleteCommit`.
    pub state: String,
}

/// A transactional id and its last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    /// The node that coordinates it.
    pub coordinator: i32,
    /// Such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// Its producer's id.
    pub producer_id: i64,
    /// Its producer's epoch.
    pub producer_epoch: i16,
    /// How long a transaction may be open, ms.
    pub timeout_ms: i32,
    /// When the transaction began, in milliseconds since 1970; -1 when none is open.
    pub started_ms: i64,
    /// The partitions of the open transaction.
    pub partitions: Vec<(String, i32)>,
}

/// A transaction that is open in a partition and in no coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HangingTransaction {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The producer that left it open.
    pub producer: ProducerDescription,
}

impl Admin {
    /// All transactional ids of the cluster, by name; only those of one of `states`, where such are given.
    ///
    /// # Errors
    /// When a broker does not answer, or is older than Kafka 3.0.
    pub async fn list_transactions(&self, states: &[String]) -> Result<Vec<ListedTransaction>, Error> {
        let request = ListTransactionsRequest {
            state_filters: states.iter().map(|state| Cow::Owned(state.clone())).collect(),
            ..ListTransactionsRequest::default()
        };
        let brokers: Vec<i32> = self.client.refresh_all().await?.brokers.keys().copied().collect();
        let mut found = BTreeMap::new();
        for node in brokers {
            let what = format!("cannot list the transactions of broker {node}");
            let attempt = async || {
                let channel = self.client.channel(Lane::COMMON, node).await?;
                let frame = self.client.send(&channel, &request).await?;
                let response = frame.decode()?;
                Error::check(&*what, response.error_code, None)?;
                if let Some(unknown) = response.unknown_state_filters.first() {
                    return Err(Error::Invalid(format!(
                        "broker {node} does not recognize the transaction state {unknown}"
                    )));
                }
                let listed = response.transaction_states.into_iter().map(|listed| ListedTransaction {
                    id: listed.transactional_id.into_owned(),
                    coordinator: node,
                    producer_id: listed.producer_id,
                    state: listed.transaction_state.into_owned(),
                });
                Ok(listed.collect::<Vec<_>>())
            };
            let listed = self.client.with_retries(&what, attempt).await?;
            found.extend(listed.into_iter().map(|listed| (listed.id.clone(), listed)));
        }
        Ok(found.into_values().collect())
    }

    /// A transactional id as its coordinator knows it.
    ///
    /// # Errors
    /// TRANSACTIONAL_ID_NOT_FOUND.
    pub async fn describe_transaction(&self, id: &str) -> Result<TransactionDescription, Error> {
        let what = format!("cannot describe transactional id {id}");
        let attempt = async || {
            let node = self.client.coordinator(Coordinated::Transactions, id).await?;
            let channel = self.client.channel(Lane::COMMON, node).await?;
            let request = DescribeTransactionsRequest {
                transactional_ids: vec![Cow::Borrowed(id)],
                ..DescribeTransactionsRequest::default()
            };
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            let state = response.transaction_states.into_iter().next();
            let state = state.ok_or_else(|| Error::Invalid(format!("{what}: empty response")))?;
            Error::check(&*what, state.error_code, None)?;
            let of_topic = |topic: &protocol::messages::describe_transactions_response::TopicData<'_>| {
                topic.partitions.iter().map(|partition| (topic.topic.to_string(), *partition)).collect::<Vec<_>>()
            };
            Ok(TransactionDescription {
                coordinator: node,
                partitions: state.topics.iter().flat_map(of_topic).collect(),
                state: state.transaction_state.into_owned(),
                producer_id: state.producer_id,
                producer_epoch: state.producer_epoch,
                timeout_ms: state.transaction_timeout_ms,
                started_ms: state.transaction_start_time_ms,
            })
        };
        self.client.with_retries(&what, attempt).await
    }

    /// The transactions of these partitions that have written nothing since `before_ms` (milliseconds since 1970), are
    /// open, and belong to no transaction that a coordinator has open.
    ///
    /// # Errors
    /// When a leader or a coordinator does not answer.
    pub async fn hanging_transactions(
        &self,
        partitions: &[(String, i32)],
        before_ms: i64,
    ) -> Result<Vec<HangingTransaction>, Error> {
        let mut open = Vec::new();
        for (topic, partition) in partitions {
            let producers = self.describe_producers(topic, *partition).await?;
            let is_old = |producer: &ProducerDescription| {
                producer.transaction_start_offset >= 0 && producer.last_timestamp_ms < before_ms
            };
            open.extend(producers.into_iter().filter(is_old).map(|producer| HangingTransaction {
                topic: topic.clone(),
                partition: *partition,
                producer,
            }));
        }
        if open.is_empty() {
            return Ok(open);
        }
        let known = self.list_transactions(&[]).await?;
        let mut hanging = Vec::new();
        for one in open {
            let id = known.iter().find(|listed| listed.producer_id == one.producer.producer_id);
            if match id {
                Some(listed) => !self.is_open_in(&listed.id, &one).await?,
                None => true,
            } {
                hanging.push(one);
            }
        }
        Ok(hanging)
    }

    /// Whether the open transaction of this id is the one that was found.
    async fn is_open_in(&self, id: &str, found: &HangingTransaction) -> Result<bool, Error> {
        match self.describe_transaction(id).await {
            Ok(known) => {
                let has = |(topic, partition): &(String, i32)| *topic == found.topic && *partition == found.partition;
                Ok(known.producer_id == found.producer.producer_id && known.partitions.iter().any(has))
            }
            Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Aborts a transaction in one partition, past its coordinator.
    ///
    /// # Errors
    /// When the leader refuses the marker: INVALID_PRODUCER_EPOCH when the producer has written with a newer epoch.
    pub async fn abort_in_partition(&self, hanging: &HangingTransaction) -> Result<(), Error> {
        let HangingTransaction { topic, partition, producer } = hanging;
        let what = format!("cannot abort the transaction of producer {} in {topic}-{partition}", producer.producer_id);
        let marker = WritableTxnMarker {
            producer_id: producer.producer_id,
            producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX),
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: Cow::Borrowed(topic),
                partition_indexes: vec![*partition],
                ..WritableTxnMarkerTopic::default()
            }],
            // A partition that has never had a marker of this producer knows no coordinator.
            coordinator_epoch: producer.coordinator_epoch.max(0),
            ..WritableTxnMarker::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker], ..WriteTxnMarkersRequest::default() };
        let ask = async |channel| {
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            let topics = response.markers.iter().flat_map(|marker| &marker.topics);
            let result = topics.flat_map(|topic| &topic.partitions).next();
            let result = result.ok_or_else(|| Error::Invalid(format!("{what}: empty response")))?;
            Error::check(&*what, result.error_code, None)
        };
        self.client.ask_leader(&what, topic, *partition, ask).await
    }
}
