//! Produces records from the console. A record can be new, an edited copy of an existing record, or a dead-letter
//! record that is sent back to its source topic (redriven).
//!
//! When a user edits a copy, the unedited parts keep their exact bytes, because this module rereads the original record
//! from the broker instead of taking it from the browser.

mod encode;
mod input;

use crate::caller::Caller;
use crate::dead_letters::{self, DeadLetterOrigin};
use crate::json_fields::{as_i32, optional_integer};
use crate::query::JsonBody;
use crate::records::{OwnedRecord, PartitionAndOffset, read_records};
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

/// Maximum number of dead-letter records that one request can send back to their source topics.
const MAX_REDRIVE_RECORDS: usize = 5_000;
const REQUEST_FIELD_NAMES: [&str; 6] =
    ["like", "partition", "timestamp", "key", "value", "headers"];

#[derive(Serialize)]
struct Produced {
    partition: i32,
    offset: JsonInteger,
    warning: Option<String>,
}

#[derive(Serialize)]
struct RedriveReport {
    records: Vec<RedriveOutcome>,
    sent: usize,
}

/// The position of one dead-letter record, and either its destination or an error.
#[derive(Serialize)]
struct RedriveOutcome {
    partition: i32,
    offset: JsonInteger,
    to: Option<Destination>,
    error_message: Option<String>,
}

#[derive(Serialize)]
struct Destination {
    topic: String,
    /// `None` in a preview if the producer is to choose the partition.
    partition: Option<i32>,
    /// The record's new offset, if it was produced.
    offset: Option<JsonInteger>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RedriveMode {
    Preview,
    Execute,
}

/// Produces the record in the request body. If its `like` field identifies an existing record, the key, value and
/// headers that the body omits are copied from that record.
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

    let partition = requested_partition(&body)?;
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
async fn send_record(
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
    let position = parse_position(&like["partition"], &like["offset"]).ok_or_else(invalid)?;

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

fn parse_position(partition: &Value, offset: &Value) -> Option<PartitionAndOffset> {
    let partition = as_i32(partition)?;
    let offset = offset.as_i64().or_else(|| offset.as_str()?.parse().ok())?;
    Some((partition, offset))
}

/// Sends dead-letter records back to their source topics. Unless the request sets `execute`, nothing is produced and
/// the response only reports where each record would go.
pub(crate) async fn redrive_dead_letters(
    Caller { service, ctx, .. }: Caller,
    Path(topic): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let positions = parse_positions(&body["records"])?;
    let mode = if body["execute"] == true {
        RedriveMode::Execute
    } else {
        RedriveMode::Preview
    };
    let dead_letters = read_records(&ctx, &topic, &positions).await?;

    let mut records = Vec::new();
    let mut sent = 0;
    for (partition, offset) in positions {
        let result = match dead_letters.get(&(partition, offset)) {
            None => Err(HttpError::new(404, "the record no longer exists")),
            Some(dead_letter) => {
                redrive_dead_letter(&service, &ctx, &topic, dead_letter, mode).await
            }
        };
        if mode == RedriveMode::Execute && result.is_ok() {
            sent += 1;
        }

        let (to, error_message) = match result {
            Ok(destination) => (Some(destination), None),
            Err(error) => (None, Some(error.message().to_owned())),
        };
        records.push(RedriveOutcome {
            partition,
            offset: JsonInteger(offset),
            to,
            error_message,
        });
    }

    Ok(ok_json_response(&RedriveReport { records, sent }))
}

/// Parses the `records` of a redrive request.
fn parse_positions(records: &Value) -> Result<BTreeSet<PartitionAndOffset>, HttpError> {
    let invalid = || {
        HttpError::bad_request("`records` must be a list of {\"partition\": .., \"offset\": ..}")
    };
    let records = records.as_array().ok_or_else(invalid)?;
    if records.len() > MAX_REDRIVE_RECORDS {
        return Err(HttpError::bad_request(format!(
            "at most {MAX_REDRIVE_RECORDS} records can be redriven per request, got {}",
            records.len()
        )));
    }

    records
        .iter()
        .map(|record| parse_position(&record["partition"], &record["offset"]).ok_or_else(invalid))
        .collect()
}

/// Sends one dead-letter record of `topic` back to its source topic. A preview only checks that this is possible.
async fn redrive_dead_letter(
    service: &ConsoleService,
    ctx: &UserContext,
    topic: &str,
    dead_letter: &OwnedRecord,
    mode: RedriveMode,
) -> Result<Destination, HttpError> {
    let Some(origin) = dead_letters::parse_origin(&dead_letter.headers) else {
        let message = "the record's headers do not identify its source topic";
        return Err(HttpError::new(422, message));
    };

    let masks = &service.settings.masks;
    let destination_masks = masks.for_topic(&origin.topic);
    let headers = dead_letters::original_headers(&dead_letter.headers);
    // Sending the record must not reveal a field that is masked in the dead-letter topic.
    if !destination_masks.covers(&masks.for_topic(topic), &headers) {
        let reason = format!(
            "{topic} has masked fields that would be visible in {}",
            origin.topic
        );
        return Err(HttpError::new(403, reason));
    }

    let metadata = ctx.admin.describe_topic(&origin.topic).await?;
    let partition_count = metadata.partitions.len();
    // If the record's original partition no longer exists, choose a partition based on the record's key.
    let exists =
        |partition: &i32| usize::try_from(*partition).is_ok_and(|index| index < partition_count);
    let partition = origin.partition.filter(exists);

    let record = restore_original_record(ctx, dead_letter, &origin).await?;
    if mode == RedriveMode::Preview {
        return Ok(Destination {
            topic: origin.topic,
            partition,
            offset: None,
        });
    }

    let written = send_record(ctx, &origin.topic, partition, &record).await?;
    Ok(Destination {
        topic: origin.topic,
        partition: Some(written.partition),
        offset: Some(JsonInteger(written.offset)),
    })
}

/// Reconstructs the original record from a dead-letter record.
async fn restore_original_record(
    ctx: &UserContext,
    dead_letter: &OwnedRecord,
    origin: &DeadLetterOrigin,
) -> Result<OwnedRecord, HttpError> {
    if !origin.needs_original_record() {
        return Ok(OwnedRecord {
            timestamp: origin.timestamp.unwrap_or(dead_letter.timestamp),
            headers: dead_letters::original_headers(&dead_letter.headers),
            ..dead_letter.clone()
        });
    }

    let (Some(partition), Some(offset)) = (origin.partition, origin.offset) else {
        return Err(HttpError::new(
            422,
            "the record's headers do not identify the original record",
        ));
    };

    let topic = &origin.topic;
    let records = read_records(ctx, topic, &BTreeSet::from([(partition, offset)])).await?;
    records.into_values().next().ok_or_else(|| {
        let message = format!("{topic}-{partition} no longer has a record at offset {offset}");
        HttpError::new(404, message)
    })
}
