//! Produces records from the console. A record can be new, or an edited copy of an existing record.
//!
//! When a user edits a copy, the unedited parts keep their exact bytes, because this module rereads the original record
//! from the broker instead of taking it from the browser.

mod encode;
mod input;

use crate::caller::Caller;
use crate::json_fields::{as_i32, optional_integer};
use crate::query::JsonBody;
use crate::records::{OwnedRecord, parse_json_position, read_records};
use crate::response::{HandlerResult, HttpError, JsonInteger, ok_json_response};
use crate::timestamps::now_ms;
use crate::{ConsoleService, UserContext};
use axum::extract::Path;
use client::ProducerRecord;
pub(crate) use encode::describe_topic_schemas;
use encode::{Original, RecordField, TopicEncoder};
use input::parse_headers;
use record::Header;
use record_filter::filter::Headers;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;

const REQUEST_FIELD_NAMES: [&str; 6] =
    ["like", "partition", "timestamp", "key", "value", "headers"];

#[derive(Serialize)]
struct Produced {
    partition: i32,
    offset: JsonInteger,
    warning: Option<String>,
}

/// Produces the record in the request body. If its `like` field identifies an existing record, the key, value and
/// headers that the body omits are copied from that record, and the same key stays in the same partition.
pub(crate) async fn produce_record(
    Caller {
        service,
        ctx,
        client_ip,
        ..
    }: Caller,
    Path(topic): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    check_field_names(&body)?;

    let copied = match &body["like"] {
        Value::Null => None,
        like => Some(read_original_record(&service, &ctx, like).await?),
    };
    let mut headers = match (body.get("headers"), &copied) {
        (Some(input), _) => parse_headers(input)?,
        (None, Some(record)) => record.headers.clone(),
        (None, None) => Headers::default(),
    };
    let original = match (body["like"]["topic"].as_str(), &copied) {
        (Some(topic), Some(record)) => Some(Original { topic, record }),
        _ => None,
    };

    let encoder = TopicEncoder::new(&service, &ctx, client_ip, &topic).await?;
    let key = encoder
        .encode(RecordField::Key, body.get("key"), original, &mut headers)
        .await?;
    let value = encoder
        .encode(
            RecordField::Value,
            body.get("value"),
            original,
            &mut headers,
        )
        .await?;

    // Hashing the key again would miss its partition if another partitioner wrote it, or partitions were added since.
    let keeps_key =
        original.is_some_and(|original| original.topic == topic && original.record.key == key);
    let key_partition = as_i32(&body["like"]["partition"]).filter(|_| keeps_key && key.is_some());
    let partition = requested_partition(&body)?.or(key_partition);

    let timestamp = optional_integer(&body, "timestamp")?.unwrap_or_else(now_ms);
    let record = OwnedRecord {
        timestamp,
        key,
        value,
        headers,
    };
    let written = send_record(&ctx, &topic, partition, &record).await?;

    Ok(ok_json_response(&Produced {
        partition: written.partition,
        offset: JsonInteger(written.offset),
        warning: encoder.warning,
    }))
}

/// Rejects a request body that is not an object, or that has an unknown field.
fn check_field_names(body: &Value) -> Result<(), HttpError> {
    let fields = body
        .as_object()
        .ok_or_else(|| HttpError::bad_request("a record must be a JSON object"))?;

    for name in fields.keys() {
        if !REQUEST_FIELD_NAMES.contains(&name.as_str()) {
            let valid_names = REQUEST_FIELD_NAMES.join(", ");
            let message = format!("a record has no `{name}` field; valid fields: {valid_names}");
            return Err(HttpError::bad_request(message));
        }
    }
    Ok(())
}

fn requested_partition(body: &Value) -> Result<Option<i32>, HttpError> {
    let Some(number) = optional_integer(body, "partition")? else {
        return Ok(None);
    };

    let out_of_range = |_| HttpError::bad_request("the partition number is out of range");
    i32::try_from(number).map(Some).map_err(out_of_range)
}

/// Produces a record to a topic that the caller has found to exist.
pub(crate) async fn send_record(
    ctx: &UserContext,
    topic: &str,
    partition: Option<i32>,
    record: &OwnedRecord,
) -> Result<client::RecordMetadata, HttpError> {
    let headers: Vec<Header<'_>> = record
        .headers
        .iter()
        .map(|(key, value)| Header {
            key,
            value: value.as_deref(),
        })
        .collect();
    let record = ProducerRecord {
        partition,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: &headers,
        timestamp_ms: Some(record.timestamp),
    };

    let producer = ctx.producer().await?;
    let delivery = producer.send(topic, &record).await?;
    Ok(delivery.wait().await?)
}

/// Reads the existing record that a produce request wants to copy. `like` identifies the record as
/// `{topic, partition, offset}`.
async fn read_original_record(
    service: &ConsoleService,
    ctx: &UserContext,
    like: &Value,
) -> Result<OwnedRecord, HttpError> {
    let invalid =
        || HttpError::bad_request("`like` must identify a record by topic, partition and offset");
    let topic = like["topic"].as_str().ok_or_else(invalid)?;
    let position = parse_json_position(like).ok_or_else(invalid)?;

    if !service.settings.masks.for_topic(topic).is_empty() {
        // Refuse to copy the record, because a copy in a topic without masking rules would expose the masked fields.
        return Err(HttpError::new(
            403,
            format!("{topic} has masked fields, so its records cannot be copied"),
        ));
    }

    let mut records = read_records(ctx, topic, &BTreeSet::from([position])).await?;
    records.remove(&position).ok_or_else(|| {
        let (partition, offset) = position;
        HttpError::new(
            404,
            format!("{topic}-{partition} has no record at offset {offset}"),
        )
    })
}
