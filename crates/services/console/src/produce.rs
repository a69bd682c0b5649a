//! Produces records from the console: new records, edited copies, and redriven dead-letter records.
//!
//! Unedited parts keep their exact bytes, because the original is reread here and never passes through the browser.

use crate::filter::Headers;
use crate::letters::{self, DeadLetterOrigin};
use crate::records::{OwnedRecord, PartitionAndOffset, read};
use crate::reply::{self, Failure, HandlerResult, ok};
use crate::{Service, UserContext, editing};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::ProducerRecord;
use record::Header;
use schema_formats::wire;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of dead-letter records in one redrive request.
const LETTERS_MAX: usize = 5_000;
const FIELDS: [&str; 6] = ["like", "partition", "timestamp", "key", "value", "headers"];

/// Produces one record.
pub(crate) async fn write(service: &Service, desk: &UserContext, topic: &str, body: &Value) -> HandlerResult {
    let fields = body.as_object().ok_or_else(|| Failure::wrong("a record must be a JSON object"))?;
    if let Some(unknown) = fields.keys().find(|name| !FIELDS.contains(&name.as_str())) {
        return Err(Failure::wrong(format!("a record has no `{unknown}` field; valid fields: {}", FIELDS.join(", "))));
    }
    let like = match &body["like"] {
        Value::Null => None,
        like => Some(original(service, desk, like).await?),
    };
    if ["key", "value"].iter().any(|part| body[part]["json"].is_string()) {
        service.learn_schemas().await;
    }
    let key = part(service, "key", wire::KEY_HEADER, fields, like.as_ref().map(|like| (&like.key, like)))?;
    let value = part(service, "value", wire::VALUE_HEADER, fields, like.as_ref().map(|like| (&like.value, like)))?;
    let headers = match fields.get("headers") {
        Some(given) => headers(given)?,
        None => like.map(|like| like.headers).unwrap_or_default(),
    };
    let number = |name: &str| match &body[name] {
        Value::Null => Ok(None),
        given => given.as_i64().map(Some).ok_or_else(|| Failure::wrong(format!("`{name}` is no number: {given}"))),
    };
    let partition = number("partition")?.map(i32::try_from).transpose();
    let partition = partition.map_err(|_| Failure::wrong("there is no such partition"))?;
    let timestamp = number("timestamp")?.unwrap_or_else(now);
    let written = send(desk, topic, partition, &OwnedRecord { timestamp, key, value, headers }).await?;
    Ok(ok(&json!({"partition": written.partition, "offset": reply::integer(written.offset)})))
}

/// Returns the bytes of a key or value, from the request or else from the original record. `{"json": ".."}` is encoded
/// with the original's schema; `schema` is the name of the header that may identify it.
fn part(
    service: &Service,
    name: &str,
    schema: &str,
    fields: &Map<String, Value>,
    like: Option<(&Option<Vec<u8>>, &OwnedRecord)>,
) -> Result<Option<Vec<u8>>, Failure> {
    let Some(given) = fields.get(name) else { return Ok(like.and_then(|(bytes, _)| bytes.clone())) };
    let Some(text) = given["json"].as_str() else { return bytes(name, given) };
    let original = like.and_then(|(bytes, record)| Some((bytes.as_deref()?, record)));
    let (original, record) = original.ok_or_else(|| {
        Failure::wrong(format!(
            "`{name}` as JSON uses the original record's schema: set `like` to a record that has a {name}"
        ))
    })?;
    let header = record.headers.iter().find(|(known, _)| known == schema).and_then(|(_, value)| value.as_deref());
    let rewritten = editing::rewrite(&mut service.reader.borrow_mut(), text, original, header);
    rewritten.map(Some).map_err(|why| Failure::new(422, format!("the {name} does not fit its schema: {why}")))
}

async fn send(
    desk: &UserContext,
    topic: &str,
    partition: Option<i32>,
    record: &OwnedRecord,
) -> Result<client::RecordMetadata, Failure> {
    let headers: Vec<Header<'_>> =
        record.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() }).collect();
    let record = ProducerRecord {
        partition,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: &headers,
        timestamp_ms: record.timestamp,
    };
    // An unknown topic is probably a typo, and the broker would auto-create it.
    desk.admin.describe_topic(topic).await?;
    Ok(desk.producer().await?.send(topic, &record).await?.wait().await?)
}

/// Reads the original record that `like` identifies as `{topic, partition, offset}`.
async fn original(service: &Service, desk: &UserContext, like: &Value) -> Result<OwnedRecord, Failure> {
    let wrong = || Failure::wrong("`like` must identify a record by topic, partition and offset");
    let topic = like["topic"].as_str().ok_or_else(wrong)?;
    let spot = spot(&like["partition"], &like["offset"]).ok_or_else(wrong)?;
    if !service.settings.masks.of(topic).is_empty() {
        // A copy in another topic would expose the masked fields.
        return Err(Failure::new(403, format!("{topic} has masked fields, so its records cannot be copied")));
    }
    let found = read(desk, topic, &BTreeSet::from([spot])).await?.remove(&spot);
    found.ok_or_else(|| Failure::new(404, format!("{topic}-{} has no record at offset {}", spot.0, spot.1)))
}

fn spot(partition: &Value, offset: &Value) -> Option<PartitionAndOffset> {
    let partition = i32::try_from(partition.as_i64()?).ok()?;
    let offset = offset.as_i64().or_else(|| offset.as_str()?.parse().ok())?;
    Some((partition, offset))
}

/// Decodes `{"text": ".."}`, `{"base64": ".."}`, or null. Null means no bytes, which differs from the text `null`.
fn bytes(name: &str, given: &Value) -> Result<Option<Vec<u8>>, Failure> {
    let wrong = || Failure::wrong(format!("`{name}` is null, {{\"text\": ..}} or {{\"base64\": ..}}"));
    match (given, given["text"].as_str(), given["base64"].as_str()) {
        (Value::Null, ..) => Ok(None),
        (_, Some(text), None) => Ok(Some(text.as_bytes().to_vec())),
        (_, None, Some(encoded)) => BASE64_STANDARD.decode(encoded).map(Some).map_err(|_| wrong()),
        _ => Err(wrong()),
    }
}

fn headers(given: &Value) -> Result<Headers, Failure> {
    let wrong = || Failure::wrong("`headers` must be a list of {\"name\": .., \"value\": ..}");
    let header = |header: &Value| {
        let name = header["name"].as_str().ok_or_else(wrong)?;
        Ok((name.to_owned(), bytes("value of a header", &header["value"])?))
    };
    given.as_array().ok_or_else(wrong)?.iter().map(header).collect()
}

/// Redrives dead-letter records to their source topics. Without `execute`, only reports the destinations.
pub(crate) async fn redrive(service: &Service, desk: &UserContext, topic: &str, body: &Value) -> HandlerResult {
    let wrong = || Failure::wrong("`records` must be a list of {\"partition\": .., \"offset\": ..}");
    let records = body["records"].as_array().ok_or_else(wrong)?;
    if records.len() > LETTERS_MAX {
        return Err(Failure::wrong(format!(
            "at most {LETTERS_MAX} records can be sent back per request, got {}",
            records.len()
        )));
    }
    let spots = records.iter().map(|one| spot(&one["partition"], &one["offset"]).ok_or_else(wrong));
    let spots: BTreeSet<PartitionAndOffset> = spots.collect::<Result<_, _>>()?;
    let letters = read(desk, topic, &spots).await?;
    let executes = body["execute"] == true;
    let (mut told, mut sent) = (Vec::new(), 0);
    for spot in &spots {
        let outcome = match letters.get(spot) {
            None => Err(Failure::new(404, "the record no longer exists")),
            Some(letter) => one(service, desk, topic, letter, executes).await,
        };
        sent += usize::from(executes && outcome.is_ok());
        let (to, why) = match &outcome {
            Ok((topic, partition, offset)) => {
                (json!({"topic": topic, "partition": partition, "offset": offset.map(reply::integer)}), None)
            }
            Err(failure) => (Value::Null, Some(failure.message())),
        };
        told.push(json!({"partition": spot.0, "offset": reply::integer(spot.1), "to": to, "why_not": why}));
    }
    Ok(ok(&json!({"records": told, "sent": sent})))
}

/// Redrives one record. Returns the destination topic and partition, and the new offset if it was produced.
async fn one(
    service: &Service,
    desk: &UserContext,
    topic: &str,
    letter: &OwnedRecord,
    executes: bool,
) -> Result<(String, Option<i32>, Option<i64>), Failure> {
    let none = || Failure::new(422, "its headers do not say where it came from");
    let origin = letters::origin(&letter.headers).ok_or_else(none)?;
    let masks = &service.settings.masks;
    if !masks.of(topic).is_empty() && masks.of(&origin.topic).is_empty() {
        let why = format!("{topic} has masked fields that would be visible in {}", origin.topic);
        return Err(Failure::new(403, why));
    }
    let partitions = desk.admin.describe_topic(&origin.topic).await?.partitions.len();
    // If the source partition no longer exists, partition by key.
    let is_there = |partition: &i32| usize::try_from(*partition).is_ok_and(|number| number < partitions);
    let partition = origin.partition.filter(is_there);
    let record = restored(desk, letter, &origin).await?;
    if !executes {
        return Ok((origin.topic, partition, None));
    }
    let written = send(desk, &origin.topic, partition, &record).await?;
    Ok((origin.topic, Some(written.partition), Some(written.offset)))
}

/// Reconstructs the record as it was before it failed.
async fn restored(desk: &UserContext, letter: &OwnedRecord, origin: &DeadLetterOrigin) -> Result<OwnedRecord, Failure> {
    if origin.needs_original() {
        let (Some(partition), Some(offset)) = (origin.partition, origin.offset) else {
            return Err(Failure::new(422, "its headers do not identify the original record"));
        };
        let spot = (partition, offset);
        let found: BTreeMap<PartitionAndOffset, OwnedRecord> =
            read(desk, &origin.topic, &BTreeSet::from([spot])).await?;
        let gone = || Failure::new(404, format!("{}-{partition} has no offset {offset} any more", origin.topic));
        return found.into_values().next().ok_or_else(gone);
    }
    Ok(OwnedRecord {
        timestamp: origin.timestamp.unwrap_or(letter.timestamp),
        headers: letters::own_headers(&letter.headers),
        ..letter.clone()
    })
}

#[expect(clippy::disallowed_methods, reason = "the console is an edge: a record without a time gets the present one")]
pub(crate) fn now() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::{bytes, headers};
    use serde_json::json;

    #[test]
    fn tombstone_differs_from_text() {
        let of = |given| bytes("value", &given).expect("bytes");
        assert_eq!(of(json!(null)), None);
        assert_eq!(of(json!({"text": "null"})), Some(b"null".to_vec()));
        assert_eq!(of(json!({"text": ""})), Some(Vec::new()));
        assert_eq!(of(json!({"base64": "AP8="})), Some(vec![0, 255]));
        for wrong in
            [json!("text"), json!({}), json!({"text": "a", "base64": "AA=="}), json!({"base64": "?"}), json!(5)]
        {
            assert!(bytes("value", &wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn headers_are_a_list() {
        let given = json!([{"name": "a", "value": {"text": "1"}}, {"name": "a", "value": null}, {"name": ""}]);
        let read = headers(&given).expect("headers");
        assert_eq!(read, [("a".to_owned(), Some(b"1".to_vec())), ("a".to_owned(), None), (String::new(), None)]);
        assert!(headers(&json!({"a": "1"})).is_err() && headers(&json!([{"value": null}])).is_err());
    }
}
