//! Produces records from the console. A record can be new, an edited copy of an existing record, or a dead-letter
//! record that is sent back to its source topic (redriven).
//!
//! When a user edits a copy, the unedited parts keep their exact bytes, because this module rereads the original record
//! from the broker instead of taking it from the browser.

mod encode;

use crate::caller::Caller;
use crate::dead_letters::{self, DeadLetterOrigin};
use crate::query::JsonBody;
use crate::records::{OwnedRecord, PartitionAndOffset, read_records};
use crate::response::{self, HandlerResult, HttpError, ok_json_response};
use crate::{ConsoleService, UserContext};
use axum::extract::Path;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::ProducerRecord;
pub(crate) use encode::describe_topic_schemas;
use encode::{Original, TopicEncoder};
use record::Header;
use record_filter::filter::Headers;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of dead-letter records that one request can send back to their source topics.
const MAX_REDRIVE_RECORDS: usize = 5_000;
const REQUEST_FIELD_NAMES: [&str; 6] =
    ["like", "partition", "timestamp", "key", "value", "headers"];

/// Produces one record.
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
    let fields = body
        .as_object()
        .ok_or_else(|| HttpError::bad_request("a record must be a JSON object"))?;
    if let Some(unknown) = fields
        .keys()
        .find(|name| !REQUEST_FIELD_NAMES.contains(&name.as_str()))
    {
        return Err(HttpError::bad_request(format!(
            "a record has no `{unknown}` field; valid fields: {}",
            REQUEST_FIELD_NAMES.join(", ")
        )));
    }
    let like = match &body["like"] {
        Value::Null => None,
        like => Some(read_original_record(&service, &ctx, like).await?),
    };
    let mut headers = match fields.get("headers") {
        Some(input) => parse_headers(input)?,
        None => like
            .as_ref()
            .map(|like| like.headers.clone())
            .unwrap_or_default(),
    };
    let original = like
        .as_ref()
        .zip(body["like"]["topic"].as_str())
        .map(|(record, topic)| Original { topic, record });
    let encoder = TopicEncoder::new(&service, &ctx, client_ip, &topic).await?;
    let key = encoder
        .encode("key", fields.get("key"), original, &mut headers)
        .await?;
    let value = encoder
        .encode("value", fields.get("value"), original, &mut headers)
        .await?;
    let number = |name: &str| match &body[name] {
        Value::Null => Ok(None),
        input => input.as_i64().map(Some).ok_or_else(|| {
            HttpError::bad_request(format!("`{name}` must be a number, not {input}"))
        }),
    };
    let partition = number("partition")?.map(i32::try_from).transpose();
    let partition =
        partition.map_err(|_| HttpError::bad_request("the partition number is out of range"))?;
    let timestamp = number("timestamp")?.unwrap_or_else(now_ms);
    let written = send_record(
        &ctx,
        &topic,
        partition,
        &OwnedRecord {
            timestamp,
            key,
            value,
            headers,
        },
    )
    .await?;
    let offset = response::json_integer(written.offset);
    Ok(ok_json_response(
        &json!({"partition": written.partition, "offset": offset, "warning": encoder.warning}),
    ))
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
    Ok(ctx
        .producer()
        .await?
        .send(topic, &record)
        .await?
        .wait()
        .await?)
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
    let found = read_records(ctx, topic, &BTreeSet::from([position]))
        .await?
        .remove(&position);
    found.ok_or_else(|| {
        HttpError::new(
            404,
            format!(
                "{topic}-{} has no record at offset {}",
                position.0, position.1
            ),
        )
    })
}

fn parse_position(partition: &Value, offset: &Value) -> Option<PartitionAndOffset> {
    let partition = i32::try_from(partition.as_i64()?).ok()?;
    let offset = offset.as_i64().or_else(|| offset.as_str()?.parse().ok())?;
    Some((partition, offset))
}

/// Decodes `{"text": ".."}`, `{"base64": ".."}`, or null. Null means no bytes, which differs from the text `null`.
fn decode_input_bytes(name: &str, input: &Value) -> Result<Option<Vec<u8>>, HttpError> {
    let invalid = || {
        HttpError::bad_request(format!(
            "`{name}` must be null, {{\"text\": ..}} or {{\"base64\": ..}}"
        ))
    };
    match (input, input["text"].as_str(), input["base64"].as_str()) {
        (Value::Null, ..) => Ok(None),
        (_, Some(text), None) => Ok(Some(text.as_bytes().to_vec())),
        (_, None, Some(encoded)) => BASE64_STANDARD
            .decode(encoded)
            .map(Some)
            .map_err(|_| invalid()),
        _ => Err(invalid()),
    }
}

fn parse_headers(input: &Value) -> Result<Headers, HttpError> {
    let invalid =
        || HttpError::bad_request("`headers` must be a list of {\"name\": .., \"value\": ..}");
    let header = |header: &Value| {
        let name = header["name"].as_str().ok_or_else(invalid)?;
        Ok((
            name.to_owned(),
            decode_input_bytes("header value", &header["value"])?,
        ))
    };
    input
        .as_array()
        .ok_or_else(invalid)?
        .iter()
        .map(header)
        .collect()
}

/// Sends dead-letter records back to their source topics. Unless the request sets `execute`, nothing is produced and
/// the response only reports where each record would go.
pub(crate) async fn redrive_dead_letters(
    Caller { service, ctx, .. }: Caller,
    Path(topic): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let invalid = || {
        HttpError::bad_request("`records` must be a list of {\"partition\": .., \"offset\": ..}")
    };
    let records = body["records"].as_array().ok_or_else(invalid)?;
    if records.len() > MAX_REDRIVE_RECORDS {
        return Err(HttpError::bad_request(format!(
            "at most {MAX_REDRIVE_RECORDS} records can be redriven per request, got {}",
            records.len()
        )));
    }
    let positions = records
        .iter()
        .map(|one| parse_position(&one["partition"], &one["offset"]).ok_or_else(invalid));
    let positions: BTreeSet<PartitionAndOffset> = positions.collect::<Result<_, _>>()?;
    let dead_letters = read_records(&ctx, &topic, &positions).await?;
    let executes = body["execute"] == true;
    let (mut results, mut sent) = (Vec::new(), 0);
    for position in &positions {
        let outcome = match dead_letters.get(position) {
            None => Err(HttpError::new(404, "the record no longer exists")),
            Some(dead_letter) => {
                redrive_dead_letter(&service, &ctx, &topic, dead_letter, executes).await
            }
        };
        sent += usize::from(executes && outcome.is_ok());
        let (to, reason) = match &outcome {
            Ok((topic, partition, offset)) => (
                json!({"topic": topic, "partition": partition, "offset": offset.map(response::json_integer)}),
                None,
            ),
            Err(failure) => (Value::Null, Some(failure.message())),
        };
        results.push(
            json!({"partition": position.0, "offset": response::json_integer(position.1), "to": to, "error_message": reason}),
        );
    }
    Ok(ok_json_response(&json!({"records": results, "sent": sent})))
}

/// Sends one dead-letter record back to its source topic. Returns the destination topic and partition, and the record's
/// new offset if it was produced.
async fn redrive_dead_letter(
    service: &ConsoleService,
    ctx: &UserContext,
    topic: &str,
    dead_letter: &OwnedRecord,
    executes: bool,
) -> Result<(String, Option<i32>, Option<i64>), HttpError> {
    let none = || HttpError::new(422, "the record's headers do not identify its source topic");
    let origin = dead_letters::parse_origin(&dead_letter.headers).ok_or_else(none)?;
    let (masks, headers) = (
        &service.settings.masks,
        dead_letters::original_headers(&dead_letter.headers),
    );
    if !masks
        .for_topic(&origin.topic)
        .covers(&masks.for_topic(topic), &headers)
    {
        let reason = format!(
            "{topic} has masked fields that would be visible in {}",
            origin.topic
        );
        return Err(HttpError::new(403, reason));
    }
    let partitions = ctx
        .admin
        .describe_topic(&origin.topic)
        .await?
        .partitions
        .len();
    // If the record's original partition no longer exists, choose a partition based on the record's key.
    let exists =
        |partition: &i32| usize::try_from(*partition).is_ok_and(|number| number < partitions);
    let partition = origin.partition.filter(exists);
    let record = restore_original_record(ctx, dead_letter, &origin).await?;
    if !executes {
        return Ok((origin.topic, partition, None));
    }
    let written = send_record(ctx, &origin.topic, partition, &record).await?;
    Ok((origin.topic, Some(written.partition), Some(written.offset)))
}

/// Reconstructs the original record from a dead-letter record.
async fn restore_original_record(
    ctx: &UserContext,
    dead_letter: &OwnedRecord,
    origin: &DeadLetterOrigin,
) -> Result<OwnedRecord, HttpError> {
    if origin.needs_original_record() {
        let (Some(partition), Some(offset)) = (origin.partition, origin.offset) else {
            return Err(HttpError::new(
                422,
                "the record's headers do not identify the original record",
            ));
        };
        let position = (partition, offset);
        let found: BTreeMap<PartitionAndOffset, OwnedRecord> =
            read_records(ctx, &origin.topic, &BTreeSet::from([position])).await?;
        let not_found = || {
            HttpError::new(
                404,
                format!(
                    "{}-{partition} no longer has a record at offset {offset}",
                    origin.topic
                ),
            )
        };
        return found.into_values().next().ok_or_else(not_found);
    }
    Ok(OwnedRecord {
        timestamp: origin.timestamp.unwrap_or(dead_letter.timestamp),
        headers: dead_letters::original_headers(&dead_letter.headers),
        ..dead_letter.clone()
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "the console is not simulated; a record without a timestamp gets the current time"
)]
pub(crate) fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::{decode_input_bytes, parse_headers};
    use serde_json::json;

    #[test]
    fn json_null_produces_a_tombstone_but_text_null_does_not() {
        let parse = |input| decode_input_bytes("value", &input).expect("bytes");
        assert_eq!(parse(json!(null)), None);
        assert_eq!(parse(json!({"text": "null"})), Some(b"null".to_vec()));
        assert_eq!(parse(json!({"text": ""})), Some(Vec::new()));
        assert_eq!(parse(json!({"base64": "AP8="})), Some(vec![0, 255]));
        for invalid in [
            json!("text"),
            json!({}),
            json!({"text": "a", "base64": "AA=="}),
            json!({"base64": "?"}),
            json!(5),
        ] {
            assert!(decode_input_bytes("value", &invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn headers_must_be_a_json_array_and_each_needs_a_name() {
        let input = json!([{"name": "a", "value": {"text": "1"}}, {"name": "a", "value": null}, {"name": ""}]);
        let read = parse_headers(&input).expect("headers");
        assert_eq!(
            read,
            [
                ("a".to_owned(), Some(b"1".to_vec())),
                ("a".to_owned(), None),
                (String::new(), None)
            ]
        );
        assert!(
            parse_headers(&json!({"a": "1"})).is_err()
                && parse_headers(&json!([{"value": null}])).is_err()
        );
    }
}
