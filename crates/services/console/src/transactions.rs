//! Lists and aborts open transactions, and finds hanging ones (KIP-664).

use crate::UserContext;
use crate::caller::Caller;
use crate::json_fields::as_i32;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, JsonInteger, json_integer, ok_json_response};
use crate::timestamps::now_ms;
use authorizer::Operation;
use client::{HangingTransaction, ListedTransaction, TransactionDescription};
use serde::Serialize;
use types::ErrorCode;

const OPEN_STATES: [&str; 4] = [
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "PrepareEpochFence",
];
/// The maximum number of open transactions that are described, each with its own requests.
const MAX_DESCRIBED: usize = 200;
/// The maximum number of transactional IDs in a response.
const MAX_LISTED: usize = 10_000;
/// The default time without writes after which a transaction can count as hanging. It exceeds the default of
/// `transaction.max.timeout.ms`.
const DEFAULT_IDLE_MS: u32 = 20 * 60_000;

#[derive(Serialize)]
struct TransactionList {
    transactions: Vec<TransactionView>,
    total: usize,
}

#[derive(Serialize)]
struct TransactionView {
    id: String,
    state: String,
    is_open: bool,
    producer_id: JsonInteger,
    coordinator: i32,
    #[serde(flatten)]
    open: Option<OpenTransaction>,
}

/// The fields that only an open transaction has, if it was described.
#[derive(Serialize)]
struct OpenTransaction {
    producer_epoch: i16,
    timeout_ms: i32,
    started_ms: i64,
    age_ms: i64,
    partitions: Vec<(String, i32)>,
}

#[derive(Serialize)]
struct HangingList<'a> {
    hanging: Vec<HangingView<'a>>,
    /// The number of partitions that were searched.
    checked: usize,
    /// The number of partitions that are offline, or that the user may not read.
    skipped: usize,
}

#[derive(Serialize)]
struct HangingView<'a> {
    topic: &'a str,
    partition: i32,
    producer_id: JsonInteger,
    first_offset: JsonInteger,
    last_write_ms: i64,
}

/// The transactional ID or the producer ID of an aborted transaction.
#[derive(Serialize)]
struct Aborted<Id> {
    aborted: Id,
}

/// Lists the transactional IDs that the user may describe, those with an open transaction first.
pub(crate) async fn list_transactions(Caller { ctx, .. }: Caller) -> HandlerResult {
    let mut listed = ctx.admin.list_transactions(&[]).await?;
    listed.sort_by_key(|transaction| !is_open(&transaction.state));

    let mut transactions = Vec::new();
    for (index, transaction) in listed.iter().take(MAX_LISTED).enumerate() {
        let described = if index < MAX_DESCRIBED && is_open(&transaction.state) {
            describe(&ctx, &transaction.id).await?
        } else {
            None
        };
        transactions.push(transaction_view(transaction, described));
    }

    Ok(ok_json_response(&TransactionList {
        transactions,
        total: listed.len(),
    }))
}

fn is_open(state: &str) -> bool {
    OPEN_STATES.contains(&state)
}

/// Returns `None` if the transactional ID does not exist.
async fn describe(
    ctx: &UserContext,
    id: &str,
) -> Result<Option<TransactionDescription>, client::Error> {
    match ctx.admin.describe_transaction(id).await {
        Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => Ok(None),
        described => described.map(Some),
    }
}

/// Combines a listed transactional ID with its description, whose state is newer.
fn transaction_view(
    listed: &ListedTransaction,
    described: Option<TransactionDescription>,
) -> TransactionView {
    let state = match &described {
        Some(described) => described.state.clone(),
        None => listed.state.clone(),
    };
    let is_open = is_open(&state);

    let open = match described {
        Some(described) if is_open && described.started_ms >= 0 => Some(OpenTransaction {
            producer_epoch: described.producer_epoch,
            timeout_ms: described.timeout_ms,
            started_ms: described.started_ms,
            age_ms: (now_ms() - described.started_ms).max(0),
            partitions: described.partitions,
        }),
        _ => None,
    };

    TransactionView {
        id: listed.id.clone(),
        state,
        is_open,
        producer_id: JsonInteger(listed.producer_id),
        coordinator: listed.coordinator,
        open,
    }
}

/// Aborts the transaction of `id` that started at `started_ms`, and fences its producer.
pub(crate) async fn abort_transaction(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let (Some(id), Some(started_ms)) = (body["id"].as_str(), body["started_ms"].as_i64()) else {
        return Err(HttpError::bad_request("`id` and `started_ms` are required"));
    };

    // A producer that has finished the transaction in the meantime is healthy, and must not be fenced.
    let current = describe(&ctx, id).await?;
    let is_still_open = current
        .is_some_and(|current| current.state == "Ongoing" && current.started_ms == started_ms);
    if !is_still_open {
        return Err(HttpError::new(
            409,
            format!("this transaction of {id} has already ended; nothing was changed"),
        ));
    }

    ctx.admin.terminate_transaction(id).await?;
    Ok(ok_json_response(&Aborted { aborted: id }))
}

/// Searches the partitions that the user may read for hanging transactions.
pub(crate) async fn list_hanging(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    let idle_ms = query
        .get_parsed::<u32>("idle_ms")?
        .unwrap_or(DEFAULT_IDLE_MS);

    let metadata = ctx.client.refresh_all().await?;
    let names: Vec<&str> = metadata.topics.keys().map(String::as_str).collect();
    let allowed = ctx.admin.topic_authorized_operations(&names).await?;

    let mut partitions = Vec::new();
    let mut skipped = 0;
    for ((name, topic), allowed) in metadata.topics.iter().zip(allowed) {
        for partition in &topic.partitions {
            // DescribeProducers is sent to the partition's leader, and requires READ on the topic.
            if allowed.allow(Operation::Read) && partition.leader >= 0 {
                partitions.push((name.clone(), partition.partition));
            } else {
                skipped += 1;
            }
        }
    }

    let hanging = ctx
        .admin
        .find_hanging_transactions(&partitions, now_ms() - i64::from(idle_ms))
        .await?;
    Ok(ok_json_response(&HangingList {
        hanging: hanging.iter().map(hanging_view).collect(),
        checked: partitions.len(),
        skipped,
    }))
}

fn hanging_view(transaction: &HangingTransaction) -> HangingView<'_> {
    HangingView {
        topic: &transaction.topic,
        partition: transaction.partition,
        producer_id: JsonInteger(transaction.producer.producer_id),
        first_offset: JsonInteger(transaction.producer.transaction_start_offset),
        last_write_ms: transaction.producer.last_timestamp_ms,
    }
}

/// Aborts the transaction that starts at `first_offset` of a partition, if it is still hanging.
pub(crate) async fn abort_hanging(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let missing = || HttpError::bad_request("`topic`, `partition` and `first_offset` are required");
    let topic = body["topic"].as_str().ok_or_else(missing)?;
    let partition = as_i32(&body["partition"]).ok_or_else(missing)?;
    let first_offset = &body["first_offset"];
    if first_offset.is_null() {
        return Err(missing());
    }

    // `i64::MAX` disables the filter on idle time, because the user has already chosen the transaction.
    let candidates = ctx
        .admin
        .find_hanging_transactions(&[(topic.to_owned(), partition)], i64::MAX)
        .await?;
    let hanging = candidates.iter().find(|candidate| {
        json_integer(candidate.producer.transaction_start_offset) == *first_offset
    });
    let hanging = hanging.ok_or_else(|| {
        HttpError::new(
            409,
            format!("this transaction in {topic}-{partition} is not hanging; nothing was changed"),
        )
    })?;

    ctx.admin.abort_in_partition(hanging).await?;
    Ok(ok_json_response(&Aborted {
        aborted: JsonInteger(hanging.producer.producer_id),
    }))
}
