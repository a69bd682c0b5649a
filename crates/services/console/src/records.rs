//! Reads individual records in full, by partition and offset.

use crate::caller::Caller;
use crate::render::{DecodedField, RecordRenderer, header, payload_label};
use crate::response::{self, HandlerResult, HttpError, ok_json_response};
use crate::{REQUEST_TIMEOUT, UserContext, dead_letters, editable_json, schemas};
use axum::extract::Path;
use client::{Consumer, ConsumerOptions, Start};
use record::RecordView;
use record_filter::filter::Headers;
use schema_formats::wire_format;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use tokio::time::Duration;

/// A partition and an offset.
pub(crate) type PartitionAndOffset = (i32, i64);

/// An owned copy of a record, independent of its fetch response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnedRecord {
    pub(crate) timestamp: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Headers,
}

impl OwnedRecord {
    fn from_view(record: &RecordView<'_>) -> OwnedRecord {
        let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
        let headers = record
            .headers()
            .map(|(name, value)| (name.into_owned(), owned(value)));
        OwnedRecord {
            timestamp: record.timestamp.0,
            key: owned(record.key),
            value: owned(record.value),
            headers: headers.collect(),
        }
    }
}

pub(crate) fn parse_position(
    partition: &str,
    offset: &str,
) -> Result<PartitionAndOffset, HttpError> {
    let invalid = || {
        HttpError::bad_request(format!(
            "`{partition}/{offset}` is not a valid partition and offset"
        ))
    };
    Ok((
        partition.parse().map_err(|_| invalid())?,
        offset.parse().map_err(|_| invalid())?,
    ))
}

/// Reads the records at the given positions. Deleted or nonexistent records are omitted.
pub(crate) async fn read_records(
    ctx: &UserContext,
    topic: &str,
    positions: &BTreeSet<PartitionAndOffset>,
) -> Result<BTreeMap<PartitionAndOffset, OwnedRecord>, HttpError> {
    let mut found = BTreeMap::new();
    visit_records(ctx, topic, positions, &mut |partition, record| {
        found.insert((partition, record.offset.0), OwnedRecord::from_view(record));
    })
    .await?;
    Ok(found)
}

/// Calls `see` with each record at the given positions, partition by partition.
async fn visit_records(
    ctx: &UserContext,
    topic: &str,
    positions: &BTreeSet<PartitionAndOffset>,
    see: &mut (dyn FnMut(i32, &RecordView<'_>) + Send),
) -> Result<(), HttpError> {
    // Do not let the broker wait for more data. The requested records were written earlier, so one that is missing now
    // will not arrive later.
    let options = ConsumerOptions {
        max_wait: Duration::ZERO,
        partition_bytes: 256 << 10,
        offset_reset: client::OffsetResetPolicy::Earliest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(ctx.client.clone(), options);
    let mut left: BTreeMap<i32, BTreeSet<i64>> = BTreeMap::new();
    for (partition, offset) in positions {
        left.entry(*partition).or_default().insert(*offset);
    }
    let mut ends = BTreeMap::new();
    for (partition, offsets) in &mut left {
        let (start, end) = ctx
            .client
            .offset_range(topic, *partition, client::Isolation::ReadUncommitted)
            .await?;
        offsets.retain(|offset| (start..end).contains(offset));
        ends.insert(*partition, end);
        if let Some(first) = offsets.first() {
            consumer
                .assign(topic, *partition, Start::Offset(*first))
                .await?;
        }
    }
    let late = |_| HttpError::new(503, format!("timed out fetching records from {topic}"));
    while !consumer.is_idle() {
        for records in consumer
            .poll_with_timeout(REQUEST_TIMEOUT)
            .await
            .map_err(late)??
        {
            let Some(offsets) = left.get_mut(&records.partition) else {
                continue;
            };
            records.for_each(&mut |record| {
                if offsets.remove(&record.offset.0) {
                    see(records.partition, record);
                }
                ControlFlow::Continue(())
            })?;
            offsets.retain(|offset| *offset >= records.next_offset());
            match offsets.first() {
                Some(next) if consumer.position(topic, records.partition) == Some(*next) => {}
                Some(next) => drop(
                    consumer
                        .assign(topic, records.partition, Start::Offset(*next))
                        .await?,
                ),
                None => consumer.unassign(topic, records.partition),
            }
        }
    }
    Ok(())
}

/// Responds with one record: its partition and offset, and its contents as both raw bytes and decoded data.
pub(crate) async fn get_record(
    Caller { service, ctx, .. }: Caller,
    Path((topic, partition, offset)): Path<(String, String, String)>,
) -> HandlerResult {
    let position = parse_position(&partition, &offset)?;

    service.refresh_schemas().await;
    let masks = service.settings.masks.for_topic(&topic);
    let mut renderer = RecordRenderer::new(masks, &service.reader, &ctx.user);

    // The record's schemas are known only after it has been read.
    let (mut rendered, schema_ids) = render_record_at(&ctx, &renderer, &topic, position).await?;
    if renderer
        .authorize_schema_ids(schema_ids.into_iter().flatten().collect())
        .await?
    {
        (rendered, _) = render_record_at(&ctx, &renderer, &topic, position).await?;
    }

    for (field, id) in ["key", "value"].into_iter().zip(schema_ids) {
        // Binary data can start like a schema ID by chance, so name the schema only if it decoded the data.
        let is_decoded = matches!(
            rendered[field]["format"].as_str(),
            Some("avro" | "protobuf" | "json schema")
        );
        if let Some(id) = id.filter(|_| is_decoded) {
            rendered[field]["schema"] =
                schemas::describe_record_schema(&service, &ctx, (&topic, field), id).await?;
        }
    }
    Ok(ok_json_response(&rendered))
}

/// Returns a rendered record, and the schema IDs of its key and value.
async fn render_record_at(
    ctx: &UserContext,
    renderer: &RecordRenderer<'_>,
    topic: &str,
    position: PartitionAndOffset,
) -> Result<(Value, [Option<i32>; 2]), HttpError> {
    let mut found = None;
    let mut render = |partition, record: &RecordView<'_>| {
        found = Some((
            render_full_record(renderer, partition, record),
            renderer.schema_ids(record),
        ));
    };
    visit_records(ctx, topic, &BTreeSet::from([position]), &mut render).await?;

    let (partition, offset) = position;
    found.ok_or_else(|| {
        HttpError::new(
            404,
            format!("{topic}-{partition} has no record at offset {offset}"),
        )
    })
}

fn render_full_record(
    renderer: &RecordRenderer<'_>,
    partition: i32,
    record: &RecordView<'_>,
) -> Value {
    let (key, value) = (renderer.key(record), renderer.value(record));
    let raw_key = record.key.filter(|_| !renderer.masks.masks_key());
    let raw_value = record.value.filter(|_| !renderer.masks.masks_value());
    let part = |part: &DecodedField<'_>, raw: Option<&[u8]>, schema: &str| {
        let mut rendered = part.full_view(raw);
        let decodable = raw.filter(|raw| renderer.may_decode(raw, header(record, schema)));
        let editable = decodable.and_then(|raw| {
            editable_json::to_editable_json(
                &mut renderer.reader.lock(),
                raw,
                header(record, schema),
            )
        });
        if let Some(editable) = editable {
            rendered["edit"] = json!({"text": editable.text, "is_lossless": editable.is_lossless});
        }
        rendered
    };
    let headers = renderer.headers(record);
    let origin = dead_letters::parse_origin(&headers).map(|origin| {
        json!({
            "framework": origin.framework, "topic": origin.topic, "partition": origin.partition,
            "offset": origin.offset.map(response::json_integer), "reason": origin.reason,
        })
    });
    let header = |(name, value): &(String, Option<Vec<u8>>)| {
        let full_view = |value: &Vec<u8>| {
            DecodedField::without_schema(Cow::Borrowed(value)).full_view(Some(value))
        };
        json!({"name": name, "value": value.as_ref().map(full_view)})
    };
    json!({
        "partition": partition,
        "offset": response::json_integer(record.offset.0),
        "timestamp": response::json_integer(record.timestamp.0),
        "key": key.as_ref().map(|key| part(key, raw_key, wire_format::KEY_HEADER)),
        "value": value.as_ref().map(|value| part(value, raw_value, wire_format::VALUE_HEADER)),
        "kind": value.as_ref().and_then(payload_label),
        "headers": headers.iter().map(header).collect::<Vec<_>>(),
        "bytes": record.size(),
        "has_hidden": !renderer.masks.is_empty(),
        "dead_letter": origin,
    })
}
