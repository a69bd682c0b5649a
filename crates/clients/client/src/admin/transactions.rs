//! Transaction admin requests (KIP-664): list, describe and terminate transactions.

use super::Admin;
use crate::client::PoolId;
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use channel::Channel;
use protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use protocol::messages::describe_transactions_response::TransactionState;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use std::borrow::Cow;
use std::collections::BTreeMap;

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
