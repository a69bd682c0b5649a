//! DescribeTransactions and ListTransactions (KIP-664, KIP-994, KIP-1152).

use super::{check_id, run_on_shard, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::ReplyReceiver;
use network::Reply;
use protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use protocol::messages::describe_transactions_response::{
    DescribeTransactionsResponse, TopicData, TransactionState,
};
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use protocol::messages::list_transactions_response::{self as listed, ListTransactionsResponse};
use std::borrow::Cow;
use std::sync::Arc;
use txn_coordinator::{
    ListTransactionsFilter, State, TransactionMetadata, TransactionShardState, TransactionalId,
};
use types::{ApiError, ErrorCode, ProducerId};

/// Handles DescribeTransactions, with the state or the error of each requested transactional ID.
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
    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let mut transaction_states = Vec::with_capacity(ids.len());
        for id in ids {
            let state = match describe_transaction(&coordinators, &caller, &id).await {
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

/// Authorizes the caller, and reads one transaction from its coordinator shard.
async fn describe_transaction(
    coordinators: &Coordinators,
    caller: &Caller,
    id: &str,
) -> Result<TransactionMetadata, ApiError> {
    caller.check(Operation::Describe, Resource::transactional_id(id))?;
    check_id(id)?;

    let reply = run_on_shard(coordinators, id, |shard, _, ticket, effects| {
        shard.describe(ticket, id, effects)
    });

    match reply.await? {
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

    let (producer_id, producer_epoch) = entry.producer;
    TransactionState {
        transactional_id: Cow::Owned(id),
        transaction_state: Cow::Borrowed(entry.state.name()),
        transaction_timeout_ms: entry.timeout_ms,
        transaction_start_time_ms: entry.started_at.0,
        producer_id: producer_id.0,
        producer_epoch: producer_epoch.0,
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
    let pattern = match request.transactional_id_pattern.as_deref() {
        None | Some("") => None,
        Some(pattern) => match group_coordinator::compile_anchored(pattern) {
            Ok(pattern) => Some(pattern),
            Err(reason) => return caller.reply_error(request, &invalid_pattern_error(&reason)),
        },
    };
    let (filter, unknown_state_filters) = parse_filter(request);

    // A filter with only unknown states matches nothing.
    let matches_nothing = filter.states.is_empty() && !request.state_filters.is_empty();
    let shard_replies = if matches_nothing {
        Vec::new()
    } else {
        submit_to_all_shards(coordinators, &filter)
    };

    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let is_listed = |id: &str| {
            let matches_pattern = pattern.as_ref().is_none_or(|pattern| pattern.is_match(id));
            matches_pattern
                && caller.is_authorized(Operation::Describe, Resource::transactional_id(id))
        };

        let response = ListTransactionsResponse {
            unknown_state_filters,
            ..merge_shard_lists(shard_replies, is_listed).await
        };
        caller.encode_delayed(&response)
    }))
}

/// Waits for the transactions of all shards, and keeps those whose ID `is_listed`. If a shard fails, the response has
/// the last error and no transactions, because the list would be incomplete.
async fn merge_shard_lists(
    shard_replies: Vec<ShardReply>,
    is_listed: impl Fn(&str) -> bool,
) -> ListTransactionsResponse<'static> {
    let mut response = ListTransactionsResponse::default();

    for shard_reply in shard_replies {
        match await_shard_list(shard_reply).await {
            Ok(transactions) => {
                let listed = transactions.into_iter().filter(|(id, ..)| is_listed(id));
                response.transaction_states.extend(listed.map(listed_state));
            }
            Err(error) => response.error_code = error.code.code(),
        }
    }

    if response.error_code != ErrorCode::None.code() {
        response.transaction_states.clear();
    }
    response
}

fn invalid_pattern_error(reason: &group_coordinator::RegexError) -> ApiError {
    let message =
        format!("the transactional ID pattern is not a valid regular expression: {reason}");
    ApiError::new(ErrorCode::InvalidRegularExpression, message)
}

/// Returns the request's filter, and the names in it that are not transaction states.
fn parse_filter(
    request: &ListTransactionsRequest<'_>,
) -> (ListTransactionsFilter, Vec<Cow<'static, str>>) {
    let mut states = Vec::new();
    let mut unknown_states = Vec::new();
    for name in &request.state_filters {
        match State::ALL.into_iter().find(|state| state.name() == &**name) {
            Some(state) => states.push(state),
            None => unknown_states.push(Cow::Owned(name.to_string())),
        }
    }

    let producer_ids = request.producer_id_filters.iter().copied().map(ProducerId);
    let filter = ListTransactionsFilter {
        states,
        producers: producer_ids.collect(),
        min_duration_ms: Some(request.duration_filter).filter(|ms| *ms >= 0),
    };

    (filter, unknown_states)
}

/// A shard's pending reply, or the reason why the shard has not accepted the request.
type ShardReply = Result<ReplyReceiver<TransactionShardState>, ApiError>;

fn submit_to_all_shards(
    coordinators: &Coordinators,
    filter: &ListTransactionsFilter,
) -> Vec<ShardReply> {
    let coordinator = &coordinators.transactions;
    let mut replies = Vec::new();

    for index in coordinator.shard_indexes() {
        let reply = coordinator.submit(index, |shard, now, ticket, effects| {
            shard.list(now, ticket, filter, effects)
        });
        replies.push(reply);
    }

    replies
}

/// Returns the transactions that one shard lists. A shard that has been closed or has moved lists none.
async fn await_shard_list(
    shard_reply: ShardReply,
) -> Result<Vec<(TransactionalId, ProducerId, State)>, ApiError> {
    let outcome = match shard_reply {
        Ok(receiver) => match receiver.await {
            Ok(outcome) => outcome,
            Err(_) => return Ok(Vec::new()),
        },
        Err(error) => Err(error),
    };

    match outcome {
        Ok(txn_coordinator::TxnReply::Listed(transactions)) => Ok(transactions),
        Ok(_) => Err(unexpected_reply_error()),
        // This `__transaction_state` partition has moved to another broker, which now lists its transactions.
        Err(error) if error.code == ErrorCode::NotCoordinator => Ok(Vec::new()),
        Err(error) => Err(error),
    }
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
