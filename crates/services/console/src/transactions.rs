//! Lists and aborts open transactions, and finds hanging ones (KIP-664).

use crate::UserContext;
use crate::caller::Caller;
use crate::produce::now_ms;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, json_integer, ok_json_response};
use authorizer::Operation;
use client::{HangingTransaction, ListedTransaction, TransactionDescription};
use serde_json::{Value, json};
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

/// Lists the transactional IDs that the user may describe, those with an open transaction first.
pub(crate) async fn list_transactions(Caller { ctx, .. }: Caller) -> HandlerResult {
    let is_open = |state: &str| OPEN_STATES.contains(&state);
    let mut listed = ctx.admin.list_transactions(&[]).await?;
    listed.sort_by_key(|one| !is_open(&one.state));
    let mut transactions = Vec::new();
    for (index, one) in listed.iter().take(MAX_LISTED).enumerate() {
        let described = match index < MAX_DESCRIBED && is_open(&one.state) {
            true => describe(&ctx, &one.id).await?,
            false => None,
        };
        transactions.push(transaction_json(one, described));
    }
    Ok(ok_json_response(
        &json!({"transactions": transactions, "total": listed.len()}),
    ))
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

fn transaction_json(
    listed: &ListedTransaction,
    described: Option<TransactionDescription>,
) -> Value {
    let state = described.as_ref().map_or(&listed.state, |one| &one.state);
    let is_open = OPEN_STATES.contains(&state.as_str());
    let mut json = json!({
        "id": listed.id, "state": state, "is_open": is_open, "producer_id": json_integer(listed.producer_id),
        "coordinator": listed.coordinator,
    });
    if let Some(one) = described.filter(|one| is_open && one.started_ms >= 0) {
        json["producer_epoch"] = json!(one.producer_epoch);
        json["timeout_ms"] = json!(one.timeout_ms);
        json["started_ms"] = json!(one.started_ms);
        json["age_ms"] = json!((now_ms() - one.started_ms).max(0));
        json["partitions"] = json!(one.partitions);
    }
    json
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
    if !describe(&ctx, id)
        .await?
        .is_some_and(|one| one.state == "Ongoing" && one.started_ms == started_ms)
    {
        return Err(HttpError::new(
            409,
            format!("this transaction of {id} has already ended; nothing was changed"),
        ));
    }
    ctx.admin.terminate_transaction(id).await?;
    Ok(ok_json_response(&json!({"aborted": id})))
}

/// Searches the partitions that the user may read for hanging transactions.
pub(crate) async fn list_hanging(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    let idle_ms = query
        .get_parsed::<u32>("idle_ms")?
        .unwrap_or(DEFAULT_IDLE_MS);
    let metadata = ctx.client.refresh_all().await?;
    let names: Vec<&str> = metadata.topics.keys().map(String::as_str).collect();
    let allowed = ctx.admin.topic_authorized_operations(&names).await?;
    let (mut partitions, mut skipped) = (Vec::new(), 0);
    for ((name, topic), allowed) in metadata.topics.iter().zip(allowed) {
        for partition in &topic.partitions {
            match allowed.allow(Operation::Read) && partition.leader >= 0 {
                true => partitions.push((name.clone(), partition.partition)),
                false => skipped += 1,
            }
        }
    }
    let hanging_json = |one: &HangingTransaction| {
        json!({
            "topic": one.topic, "partition": one.partition, "producer_id": json_integer(one.producer.producer_id),
            "first_offset": json_integer(one.producer.transaction_start_offset),
            "last_write_ms": one.producer.last_timestamp_ms,
        })
    };
    let found = find_hanging(&ctx, &partitions, now_ms() - i64::from(idle_ms)).await?;
    let found: Vec<Value> = found.iter().map(hanging_json).collect();
    Ok(ok_json_response(
        &json!({"hanging": found, "checked": partitions.len(), "skipped": skipped}),
    ))
}

async fn find_hanging(
    ctx: &UserContext,
    partitions: &[(String, i32)],
    before_ms: i64,
) -> Result<Vec<HangingTransaction>, HttpError> {
    let found = ctx
        .admin
        .find_hanging_transactions(partitions, before_ms)
        .await?;
    // Coordinators omit the IDs that the user may not describe, so a healthy transaction would appear to hang. Test
    // for a wildcard permission with an ID that is unlikely to have its own ACL.
    if !found.is_empty() {
        describe(ctx, "thalweg-console-permission-check")
            .await
            .map_err(|error| match error.code() {
                Some(ErrorCode::TransactionalIdAuthorizationFailed) => HttpError::new(
                    403,
                    "finding hanging transactions requires DESCRIBE on all transactional IDs",
                ),
                _ => error.into(),
            })?;
    }
    Ok(found)
}

/// Aborts the transaction that starts at `first_offset` of a partition, if it is still hanging.
pub(crate) async fn abort_hanging(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let partition = body["partition"]
        .as_i64()
        .and_then(|partition| i32::try_from(partition).ok());
    let (Some(topic), Some(partition), false) = (
        body["topic"].as_str(),
        partition,
        body["first_offset"].is_null(),
    ) else {
        return Err(HttpError::bad_request(
            "`topic`, `partition` and `first_offset` are required",
        ));
    };
    let found = find_hanging(&ctx, &[(topic.to_owned(), partition)], i64::MAX).await?;
    let hanging = found
        .iter()
        .find(|one| json_integer(one.producer.transaction_start_offset) == body["first_offset"]);
    let hanging = hanging.ok_or_else(|| {
        HttpError::new(
            409,
            format!("this transaction in {topic}-{partition} is not hanging; nothing was changed"),
        )
    })?;
    ctx.admin.abort_in_partition(hanging).await?;
    Ok(ok_json_response(
        &json!({"aborted": json_integer(hanging.producer.producer_id)}),
    ))
}
