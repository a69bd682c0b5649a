//! DescribeTransactions and ListTransactions (KIP-664, KIP-994, KIP-1152).

use super::{check_id, run_on_shard, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use protocol::messages::describe_transactions_response::{
    DescribeTransactionsResponse, TopicData, TransactionState,
};
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use protocol::messages::list_transactions_response::{self as listed, ListTransactionsResponse};
use std::borrow::Cow;
use std::sync::Arc;
use txn_coordinator::{ListTransactionsFilter, State, TransactionMetadata, TransactionalId};
use types::{ApiError, ErrorCode, ProducerId};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &DescribeTransactionsRequest<'_>,
) -> Reply {
    let ids: Vec<String> = request
        .transactional_ids
        .iter()
        .map(ToString::to_string)
        .collect();
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let mut transaction_states = Vec::with_capacity(ids.len());
        for id in ids {
            let found = match caller.check(Operation::Describe, Resource::transactional_id(&id)) {
                Ok(()) => describe_transaction(&coordinators, &id).await,
                Err(error) => Err(error),
            };
            let state = match found {
                Ok(entry) => to_transaction_state(&caller, id, &entry),
                Err(error) => TransactionState {
                    transactional_id: Cow::Owned(id),
                    error_code: error.code.code(),
                    ..TransactionState::default()
                },
            };
            transaction_states.push(state);
        }
        caller.encode_delayed(&DescribeTransactionsResponse {
            transaction_states,
            ..DescribeTransactionsResponse::default()
        })
    }))
}

async fn describe_transaction(
    coordinators: &Coordinators,
    id: &str,
) -> Result<TransactionMetadata, ApiError> {
    check_id(id)?;
    match run_on_shard(coordinators, id, |all, _, ticket, effects| {
        all.describe(ticket, id, effects)
    })
    .await?
    {
        txn_coordinator::TxnReply::Described(Some(entry)) => Ok(*entry),
        txn_coordinator::TxnReply::Described(None) => Err(ApiError::new(
            ErrorCode::TransactionalIdNotFound,
            "transactional ID not found",
        )),
        _ => Err(unexpected_reply_error()),
    }
}

/// Describes the transaction, omitting the topics that the caller may not describe.
fn to_transaction_state(
    caller: &Caller,
    id: String,
    entry: &TransactionMetadata,
) -> TransactionState<'static> {
    let topics = entry
        .partitions
        .iter()
        .filter(|(topic, _)| caller.is_authorized(Operation::Describe, Resource::topic(topic)));
    let topics = topics.map(|(topic, partitions)| TopicData {
        topic: Cow::Owned(topic.to_string()),
        partitions: partitions.iter().copied().collect(),
        ..TopicData::default()
    });
    TransactionState {
        transactional_id: Cow::Owned(id),
        transaction_state: Cow::Borrowed(entry.state.name()),
        transaction_timeout_ms: entry.timeout_ms,
        transaction_start_time_ms: entry.started_at.0,
        producer_id: entry.producer.0.0,
        producer_epoch: entry.producer.1.0,
        topics: topics.collect(),
        ..TransactionState::default()
    }
}

/// Handles ListTransactions by querying every transaction coordinator shard on this node.
pub(crate) fn handle_list(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ListTransactionsRequest<'_>,
) -> Reply {
    let pattern = match request
        .transactional_id_pattern
        .as_deref()
        .filter(|pattern| !pattern.is_empty())
    {
        None => None,
        Some(pattern) => match group_coordinator::compile_anchored(pattern) {
            Ok(pattern) => Some(pattern),
            Err(reason) => {
                let reason = format!(
                    "the transactional ID pattern is not a valid regular expression: {reason}"
                );
                return caller.reply_error(
                    request,
                    &ApiError::new(ErrorCode::InvalidRegularExpression, reason),
                );
            }
        },
    };
    let known = |name: &str| State::ALL.into_iter().find(|state| state.name() == name);
    let names = request.state_filters.iter();
    let (states, unknown): (Vec<_>, Vec<_>) = names
        .map(|name| (known(name), name))
        .partition(|(state, _)| state.is_some());
    let unknown_state_filters: Vec<Cow<'static, str>> = unknown
        .into_iter()
        .map(|(_, name)| Cow::Owned(name.to_string()))
        .collect();
    let filter = ListTransactionsFilter {
        states: states.into_iter().filter_map(|(state, _)| state).collect(),
        producers: request
            .producer_id_filters
            .iter()
            .copied()
            .map(ProducerId)
            .collect(),
        min_duration_ms: Some(request.duration_filter).filter(|ms| *ms >= 0),
    };
    // A filter with only unknown states matches nothing.
    let admits_none = filter.states.is_empty() && !request.state_filters.is_empty();
    let indexes = if admits_none {
        Vec::new()
    } else {
        coordinators.transactions.shard_indexes()
    };
    let list = |index| {
        coordinators
            .transactions
            .submit(index, |all, now, ticket, effects| {
                all.list(now, ticket, &filter, effects)
            })
    };
    let replies: Vec<_> = indexes.into_iter().map(list).collect();
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let mut response = ListTransactionsResponse {
            unknown_state_filters,
            ..ListTransactionsResponse::default()
        };
        for reply in replies {
            let outcome = match reply {
                Ok(reply) => reply
                    .await
                    .unwrap_or_else(|_| Ok(txn_coordinator::TxnReply::Listed(Vec::new()))),
                Err(error) => Err(error),
            };
            match outcome {
                Ok(txn_coordinator::TxnReply::Listed(all)) => {
                    let is_seen = |id: &str| {
                        caller.is_authorized(Operation::Describe, Resource::transactional_id(id))
                    };
                    let matches_pattern =
                        |id: &str| pattern.as_ref().is_none_or(|pattern| pattern.is_match(id));
                    let admitted = all
                        .into_iter()
                        .filter(|(id, ..)| matches_pattern(id) && is_seen(id));
                    response
                        .transaction_states
                        .extend(admitted.map(listed_state));
                }
                Ok(_) => response.error_code = unexpected_reply_error().code.code(),
                // This `__transaction_state` partition has moved to another broker, which now lists its transactions.
                Err(error) if error.code == ErrorCode::NotCoordinator => {}
                Err(error) => response.error_code = error.code.code(),
            }
        }
        if response.error_code != 0 {
            response.transaction_states.clear();
        }
        caller.encode_delayed(&response)
    }))
}

fn listed_state(
    (id, producer, state): (TransactionalId, ProducerId, State),
) -> listed::TransactionState<'static> {
    listed::TransactionState {
        transactional_id: Cow::Owned(id.to_string()),
        producer_id: producer.0,
        transaction_state: Cow::Borrowed(state.name()),
        ..listed::TransactionState::default()
    }
}
