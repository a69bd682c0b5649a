//! Asks the source's transaction coordinators which transactions are ongoing (KIP-664).
//!
//! An error only makes a result smaller, which is safe: the sample then proves less.

use crate::cluster::{Cluster, MirrorError};
use futures_util::future::join_all;
use protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use protocol::messages::describe_transactions_response::TransactionState;
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use protocol::messages::list_transactions_response::ListTransactionsResponse;
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

const ONGOING: &str = "Ongoing";
/// The most producers whose transactions one sample describes.
const MAX_DESCRIBED_PRODUCERS: usize = 256;

/// The transactional IDs of some producers, by their coordinator.
#[derive(Default)]
pub(super) struct TransactionalIds(BTreeMap<i32, Vec<String>>);

impl TransactionalIds {
    /// Finds the transactional IDs of `producers`.
    pub(super) async fn find(source: &Cluster, producers: &BTreeSet<i64>) -> TransactionalIds {
        // An empty filter would list all producers.
        if producers.is_empty() {
            return TransactionalIds::default();
        }

        let request = ListTransactionsRequest {
            producer_id_filters: producers
                .iter()
                .copied()
                .take(MAX_DESCRIBED_PRODUCERS)
                .collect(),
            ..Default::default()
        };

        let mut by_coordinator: BTreeMap<i32, Vec<String>> = BTreeMap::new();
        for (node, response) in list(source, &request).await {
            let transactions = response.transaction_states.into_iter();
            for transaction in transactions.take(MAX_DESCRIBED_PRODUCERS) {
                let ids = by_coordinator.entry(node).or_default();
                ids.push(transaction.transactional_id.into_owned());
            }
        }
        TransactionalIds(by_coordinator)
    }

    /// Describes those of the transactions that are ongoing.
    pub(super) async fn describe_ongoing(
        &self,
        source: &Cluster,
    ) -> Vec<TransactionState<'static>> {
        let describe = async |(node, ids): (&i32, &Vec<String>)| {
            let request = DescribeTransactionsRequest {
                transactional_ids: ids.iter().map(Into::into).collect(),
                ..Default::default()
            };
            let frame = source.send(*node, &request).await?;
            Ok::<_, MirrorError>(frame.decode()?.into_owned())
        };

        let mut described = Vec::new();
        for result in join_all(self.0.iter().map(describe)).await {
            match result {
                Ok(response) => described.extend(response.transaction_states),
                Err(error) => {
                    tracing::debug!(%error, "failed to describe the source's transactions")
                }
            }
        }

        described.retain(|transaction| {
            transaction.error_code == ErrorCode::None.code()
                && transaction.transaction_state == ONGOING
        });
        described
    }
}

/// Returns the producers that are in the middle of a transaction.
pub(super) async fn ongoing_producers(source: &Cluster) -> Vec<i64> {
    let request = ListTransactionsRequest {
        state_filters: vec![ONGOING.into()],
        ..Default::default()
    };

    let responses = list(source, &request).await.into_values();
    responses
        .flat_map(|response| response.transaction_states)
        .filter(|transaction| transaction.transaction_state == ONGOING)
        .map(|transaction| transaction.producer_id)
        .collect()
}

/// Sends a request to all brokers, and returns the responses by broker ID.
async fn list(
    source: &Cluster,
    request: &ListTransactionsRequest<'_>,
) -> BTreeMap<i32, ListTransactionsResponse<'static>> {
    let send = async |node: i32| {
        let frame = source.send(node, request).await?;
        Ok::<_, MirrorError>((node, frame.decode()?.into_owned()))
    };

    let mut responses = BTreeMap::new();
    for result in join_all(source.brokers().into_iter().map(send)).await {
        match result {
            Ok((node, response)) => {
                responses.insert(node, response);
            }
            Err(error) => tracing::debug!(%error, "failed to list the source's transactions"),
        }
    }
    responses
}
