//! Transaction admin requests (KIP-664): list and describe transactions, and find and abort hanging ones. A hanging
//! transaction is open in a partition but unknown to any coordinator, and blocks `read_committed` consumers forever.

use super::{Admin, ProducerDescription};
use crate::client::PoolId;
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use channel::Channel;
use protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use protocol::messages::describe_producers_response::PartitionResponse;
use protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use protocol::messages::describe_transactions_response::TransactionState;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

/// An entry in a transaction listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTransaction {
    /// The transactional ID.
    pub id: String,
    /// The node ID of the transaction coordinator.
    pub coordinator: i32,
    /// The producer ID.
    pub producer_id: i64,
    /// The transaction state, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
}

/// The state of a transactional ID and its last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    /// The node ID of the transaction coordinator.
    pub coordinator: i32,
    /// The transaction state, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// The producer ID.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The transaction timeout in milliseconds.
    pub timeout_ms: i32,
    /// Start time of the transaction in milliseconds since the Unix epoch, or -1 if none is open.
    pub started_ms: i64,
    /// The partitions of the open transaction.
    pub partitions: Vec<(String, i32)>,
}

/// A transaction that is open in a partition but unknown to any coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HangingTransaction {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The producer that left the transaction open.
    pub producer: ProducerDescription,
}

impl Admin {
    /// Lists all transactional IDs in sorted order. If `states` is not empty, lists only those whose transaction is in
    /// one of these states.
    ///
    /// # Errors
    /// Fails if a broker does not respond or is older than Kafka 3.0.
    pub async fn list_transactions(
        &self,
        states: &[String],
    ) -> Result<Vec<ListedTransaction>, Error> {
        let request = ListTransactionsRequest {
            state_filters: states.iter().map(Into::into).collect(),
            ..ListTransactionsRequest::default()
        };
        let metadata = self.client.refresh_all().await?;

        let mut transactions = BTreeMap::new();
        for &node in metadata.brokers.keys() {
            let context = format!("cannot list the transactions of broker {node}");
            let attempt = || self.try_list_transactions(node, &request, &context);

            for listed in self.client.with_retries(&context, attempt).await? {
                transactions.insert(listed.id.clone(), listed);
            }
        }

        Ok(transactions.into_values().collect())
    }

    async fn try_list_transactions(
        &self,
        node: i32,
        request: &ListTransactionsRequest<'_>,
        context: &str,
    ) -> Result<Vec<ListedTransaction>, Error> {
        let channel = self.client.channel(PoolId::SHARED, node).await?;
        let frame = self.client.send(&channel, request).await?;
        let response = frame.decode()?;

        Error::check_error_code(context, response.error_code, None)?;
        if let Some(unknown) = response.unknown_state_filters.first() {
            return Err(Error::Invalid(format!(
                "broker {node} does not recognize the transaction state {unknown}"
            )));
        }

        let states = response.transaction_states.into_iter();
        let transactions = states.map(|listed| ListedTransaction {
            id: listed.transactional_id.into_owned(),
            coordinator: node,
            producer_id: listed.producer_id,
            state: listed.transaction_state.into_owned(),
        });
        Ok(transactions.collect())
    }

    /// Returns a connection to the coordinator of a transactional ID, and the coordinator's node ID.
    async fn connect_to_transaction_coordinator(&self, id: &str) -> Result<(Channel, i32), Error> {
        let node = self
            .client
            .find_coordinator(CoordinatorKind::Transactions, id)
            .await?;
        let channel = self.client.channel(PoolId::SHARED, node).await?;

        Ok((channel, node))
    }

    /// Returns the coordinator's state for a transactional ID.
    ///
    /// # Errors
    /// Returns TRANSACTIONAL_ID_NOT_FOUND if the ID is unknown.
    pub async fn describe_transaction(&self, id: &str) -> Result<TransactionDescription, Error> {
        let context = format!("cannot describe transactional id {id}");
        let request = DescribeTransactionsRequest {
            transactional_ids: vec![Cow::Borrowed(id)],
            ..DescribeTransactionsRequest::default()
        };

        let attempt = async || {
            let (channel, node) = self.connect_to_transaction_coordinator(id).await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;

            let state = response.transaction_states.into_iter().next();
            let state = state.ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(&*context, state.error_code, None)?;

            Ok(transaction_description(node, state))
        };

        self.client.with_retries(&context, attempt).await
    }

    /// Aborts the open transaction of a transactional ID, if any, and fences its producer. Does so by initializing a
    /// new producer with that ID.
    ///
    /// # Errors
    /// Returns TRANSACTIONAL_ID_NOT_FOUND if the ID is unknown. Fails if this client may not write to the ID.
    pub async fn terminate_transaction(&self, id: &str) -> Result<(), Error> {
        // Describe the ID first, because initializing a producer with an unknown ID would create it.
        let description = self.describe_transaction(id).await?;
        let request = InitProducerIdRequest {
            transactional_id: Some(Cow::Borrowed(id)),
            transaction_timeout_ms: description.timeout_ms,
            ..InitProducerIdRequest::default()
        };

        let context = format!("cannot abort the transaction of transactional ID {id}");
        // The coordinator responds with CONCURRENT_TRANSACTIONS, which is retried, until the abort is complete.
        let attempt = async || {
            let (channel, _) = self.connect_to_transaction_coordinator(id).await?;
            let frame = self.client.send(&channel, &request).await?;
            Error::check_error_code(&*context, frame.decode()?.error_code, None)
        };
        self.client.with_retries(&context, attempt).await
    }

    /// Returns the partitions for which their leaders report no open transaction, with one request per leader.
    async fn partitions_without_transactions(
        &self,
        partitions: &[(String, i32)],
    ) -> BTreeSet<(String, i32)> {
        let metadata = self.client.metadata();
        let mut by_leader: BTreeMap<i32, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
        for (topic, partition) in partitions {
            let Some(topic_metadata) = metadata.topics.get(topic) else {
                continue;
            };
            let index = usize::try_from(*partition).unwrap_or(usize::MAX);
            let Some(partition_metadata) = topic_metadata.partitions.get(index) else {
                continue;
            };

            if let Some(leader) = partition_metadata.known_leader() {
                let topics = by_leader.entry(leader).or_default();
                topics.entry(topic).or_default().push(*partition);
            }
        }

        let mut idle = BTreeSet::new();
        for (leader, topics) in by_leader {
            // The caller describes each partition that is not returned on its own, and so retries or reports an error.
            if let Ok(partitions) = self.idle_partitions_of_leader(leader, topics).await {
                idle.extend(partitions);
            }
        }
        idle
    }

    /// Returns those of a leader's partitions that have no open transaction, with one request and no retries.
    async fn idle_partitions_of_leader(
        &self,
        leader: i32,
        topics: BTreeMap<&str, Vec<i32>>,
    ) -> Result<Vec<(String, i32)>, Error> {
        let mut request = DescribeProducersRequest::default();
        for (name, partition_indexes) in topics {
            request.topics.push(TopicRequest {
                name: Cow::Borrowed(name),
                partition_indexes,
                ..TopicRequest::default()
            });
        }

        let channel = self.client.channel(PoolId::SHARED, leader).await?;
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;

        let mut idle = Vec::new();
        for topic in &response.topics {
            for partition in &topic.partitions {
                if partition.error_code == 0 && !has_open_transaction(partition) {
                    idle.push((topic.name.to_string(), partition.partition_index));
                }
            }
        }
        Ok(idle)
    }

    /// Finds hanging transactions in the given partitions. A transaction is hanging if it is still open in the
    /// partition, no coordinator has it open, and its producer has written nothing since `before_ms` (milliseconds
    /// since the Unix epoch).
    ///
    /// Coordinators omit the transactional IDs that you may not describe, so their healthy transactions appear to hang.
    /// So do those of a coordinator that is offline or moving. Abort the results only if you have DESCRIBE on all
    /// transactional IDs, and every partition of `__transaction_state` kept its leader during the call.
    ///
    /// # Errors
    /// Fails if a leader or coordinator does not respond.
    pub async fn find_hanging_transactions(
        &self,
        partitions: &[(String, i32)],
        before_ms: i64,
    ) -> Result<Vec<HangingTransaction>, Error> {
        let suspects = self
            .find_inactive_transactions(partitions, before_ms)
            .await?;
        if suspects.is_empty() {
            return Ok(Vec::new());
        }

        let transactions = self.list_transactions(&[]).await?;

        let mut hanging = Vec::new();
        for suspect in suspects {
            let producer_id = suspect.producer.producer_id;
            let is_open_at_coordinator = match transactions
                .iter()
                .find(|listed| listed.producer_id == producer_id)
            {
                Some(listed) => self.is_in_open_transaction(&listed.id, &suspect).await?,
                None => false,
            };

            if !is_open_at_coordinator {
                hanging.push(suspect);
            }
        }
        Ok(hanging)
    }

    /// Returns the open transactions of `partitions` whose producers have written nothing since `before_ms`.
    async fn find_inactive_transactions(
        &self,
        partitions: &[(String, i32)],
        before_ms: i64,
    ) -> Result<Vec<HangingTransaction>, Error> {
        let idle = self.partitions_without_transactions(partitions).await;

        let mut inactive = Vec::new();
        for key in partitions {
            if idle.contains(key) {
                continue;
            }

            let (topic, partition) = key;
            for producer in self.describe_producers(topic, *partition).await? {
                let is_open = producer.transaction_start_offset >= 0;
                if is_open && producer.last_timestamp_ms < before_ms {
                    inactive.push(HangingTransaction {
                        topic: topic.clone(),
                        partition: *partition,
                        producer,
                    });
                }
            }
        }
        Ok(inactive)
    }

    /// Returns whether `suspect` is part of the transaction that the coordinator has open for transactional ID `id`.
    async fn is_in_open_transaction(
        &self,
        id: &str,
        suspect: &HangingTransaction,
    ) -> Result<bool, Error> {
        let transaction = match self.describe_transaction(id).await {
            Ok(transaction) => transaction,
            Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        };

        let is_same_producer = transaction.producer_id == suspect.producer.producer_id;
        let partition = (suspect.topic.clone(), suspect.partition);
        Ok(is_same_producer && transaction.partitions.contains(&partition))
    }

    /// Aborts a transaction in one partition by writing the marker directly, bypassing the coordinator.
    ///
    /// # Errors
    /// Fails if the leader rejects the marker. The error is INVALID_PRODUCER_EPOCH if the producer has written with a
    /// newer epoch.
    pub async fn abort_in_partition(&self, hanging: &HangingTransaction) -> Result<(), Error> {
        let HangingTransaction {
            topic,
            partition,
            producer,
        } = hanging;
        let context = format!(
            "cannot abort the transaction of producer {} in {topic}-{partition}",
            producer.producer_id
        );

        let marker = WritableTxnMarker {
            producer_id: producer.producer_id,
            producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX),
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: Cow::Borrowed(topic),
                partition_indexes: vec![*partition],
                ..WritableTxnMarkerTopic::default()
            }],
            // The coordinator epoch is -1 if this producer has never had a transaction marker written to the partition.
            // Send 0 in that case.
            coordinator_epoch: producer.coordinator_epoch.max(0),
            ..WritableTxnMarker::default()
        };
        let request = WriteTxnMarkersRequest {
            markers: vec![marker],
            ..WriteTxnMarkersRequest::default()
        };

        let send = async |channel| {
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;

            let topics = response.markers.iter().flat_map(|marker| &marker.topics);
            let result = topics.flat_map(|topic| &topic.partitions).next();
            let result = result.ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(&*context, result.error_code, None)
        };

        self.client
            .send_to_leader(&context, topic, *partition, send)
            .await
    }
}

fn transaction_description(
    coordinator: i32,
    state: TransactionState<'_>,
) -> TransactionDescription {
    let mut partitions = Vec::new();
    for topic in &state.topics {
        for partition in &topic.partitions {
            partitions.push((topic.topic.to_string(), *partition));
        }
    }

    TransactionDescription {
        coordinator,
        partitions,
        state: state.transaction_state.into_owned(),
        producer_id: state.producer_id,
        producer_epoch: state.producer_epoch,
        timeout_ms: state.transaction_timeout_ms,
        started_ms: state.transaction_start_time_ms,
    }
}

fn has_open_transaction(partition: &PartitionResponse<'_>) -> bool {
    let mut producers = partition.active_producers.iter();
    producers.any(|producer| producer.current_txn_start_offset >= 0)
}
