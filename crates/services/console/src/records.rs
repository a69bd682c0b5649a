//! Reads individual records in full, by partition and offset.

use crate::caller::Caller;
use crate::dead_letters::DeadLetterOrigin;
use crate::editable_json::EditableJson;
use crate::json_fields::as_i32;
use crate::render::{
    DecodedField, FieldView, MAX_FULL_VIEW_BYTES, RecordRenderer, header, payload_label,
};
use crate::response::{HandlerResult, HttpError, JsonInteger, ok_json_response};
use crate::schemas::RecordSchema;
use crate::{REQUEST_TIMEOUT, UserContext, dead_letters, editable_json, schemas};
use axum::extract::Path;
use client::{Consumer, ConsumerOptions, Start};
use record::RecordView;
use record_filter::filter::Headers;
use schema_formats::wire_format;
use serde::Serialize;
use serde_json::Value;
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

#[derive(Serialize)]
struct FullRecord {
    partition: i32,
    offset: JsonInteger,
    timestamp: JsonInteger,
    key: Option<FullField>,
    value: Option<FullField>,
    /// The label of a well-known payload.
    kind: Option<&'static str>,
    headers: Vec<HeaderView>,
    bytes: usize,
    has_hidden: bool,
    dead_letter: Option<OriginView>,
}

/// A key or a value.
#[derive(Serialize)]
struct FullField {
    #[serde(flatten)]
    view: FieldView,
    /// The payload alone, if the data is Kafka Connect's JSON envelope.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<FieldView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    edit: Option<EditableJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<RecordSchema>,
}

#[derive(Serialize)]
struct HeaderView {
    name: String,
    value: Option<FieldView>,
}

#[derive(Serialize)]
struct OriginView {
    framework: &'static str,
    topic: String,
    partition: Option<i32>,
    offset: Option<JsonInteger>,
    reason: Option<String>,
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

/// Parses the fields `partition` and `offset` of a JSON object. The offset may be a string, as in responses.
pub(crate) fn parse_json_position(object: &Value) -> Option<PartitionAndOffset> {
    let partition = as_i32(&object["partition"])?;
    let offset = &object["offset"];
    let offset = offset.as_i64().or_else(|| offset.as_str()?.parse().ok())?;
    Some((partition, offset))
}

/// Reads the records at the given positions. Deleted or nonexistent records are omitted.
pub(crate) async fn read_records(
    ctx: &UserContext,
    topic: &str,
    positions: &BTreeSet<PartitionAndOffset>,
) -> Result<BTreeMap<PartitionAndOffset, OwnedRecord>, HttpError> {
    let mut records = BTreeMap::new();
    visit_records(ctx, topic, positions, &mut |partition, record| {
        records.insert((partition, record.offset.0), OwnedRecord::from_view(record));
    })
    .await?;
    Ok(records)
}

/// Calls `visit` with each record at the given positions, partition by partition.
async fn visit_records(
    ctx: &UserContext,
    topic: &str,
    positions: &BTreeSet<PartitionAndOffset>,
    visit: &mut (dyn FnMut(i32, &RecordView<'_>) + Send),
) -> Result<(), HttpError> {
    let mut consumer = lookup_consumer(ctx);
    let mut remaining = assign_first_offsets(ctx, &mut consumer, topic, positions).await?;

    let timed_out = |_| HttpError::new(503, format!("timed out fetching records from {topic}"));
    while !consumer.is_idle() {
        let polled = consumer.poll_with_timeout(REQUEST_TIMEOUT).await;
        for records in polled.map_err(timed_out)?? {
            let partition = records.partition;
            let Some(offsets) = remaining.get_mut(&partition) else {
                continue;
            };

            records.for_each(&mut |record| {
                let is_requested = offsets.remove(&record.offset.0);
                if is_requested {
                    visit(partition, record);
                }
                ControlFlow::Continue(())
            })?;

            // An offset that the fetch has passed without finding it has no record, for example because of compaction.
            offsets.retain(|offset| *offset >= records.next_offset());
            seek_to_first(&mut consumer, topic, partition, offsets).await?;
        }
    }

    Ok(())
}

/// Moves `consumer` to the first of `offsets`, which skips the records in between. Stops fetching the partition if
/// there are no offsets.
async fn seek_to_first(
    consumer: &mut Consumer,
    topic: &str,
    partition: i32,
    offsets: &BTreeSet<i64>,
) -> Result<(), HttpError> {
    let Some(&first) = offsets.first() else {
        consumer.unassign(topic, partition);
        return Ok(());
    };

    if consumer.position(topic, partition) != Some(first) {
        consumer
            .assign(topic, partition, Start::Offset(first))
            .await?;
    }
    Ok(())
}

fn lookup_consumer(ctx: &UserContext) -> Consumer {
    // Do not let the broker wait for more data. The requested records were written earlier, so one that is missing now
    // will not arrive later.
    let options = ConsumerOptions {
        max_wait: Duration::ZERO,
        partition_bytes: 256 << 10,
        offset_reset: client::OffsetResetPolicy::Earliest,
        ..ConsumerOptions::default()
    };
    Consumer::new(ctx.client.clone(), options)
}

/// Returns the offsets of `positions` that lie inside their partition's log, and assigns each partition to `consumer`
/// at the first of them.
async fn assign_first_offsets(
    ctx: &UserContext,
    consumer: &mut Consumer,
    topic: &str,
    positions: &BTreeSet<PartitionAndOffset>,
) -> Result<BTreeMap<i32, BTreeSet<i64>>, HttpError> {
    let mut by_partition: BTreeMap<i32, BTreeSet<i64>> = BTreeMap::new();
    for (partition, offset) in positions {
        by_partition.entry(*partition).or_default().insert(*offset);
    }

    for (partition, offsets) in &mut by_partition {
        let (start, end) = ctx
            .client
            .offset_range(topic, *partition, client::Isolation::ReadUncommitted)
            .await?;
        offsets.retain(|offset| (start..end).contains(offset));

        if let Some(first) = offsets.first() {
            consumer
                .assign(topic, *partition, Start::Offset(*first))
                .await?;
        }
    }
    Ok(by_partition)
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

    // The record's schemas are known only after it has been read. If the user's permissions on them change how it
    // is rendered, it is read again.
    let (mut rendered, schema_ids) = render_record_at(&ctx, &renderer, &topic, position).await?;
    let referenced_ids = schema_ids.into_iter().flatten().collect();
    let must_render_again = renderer.authorize_schema_ids(referenced_ids).await?;
    if must_render_again {
        (rendered, _) = render_record_at(&ctx, &renderer, &topic, position).await?;
    }

    let [key_schema_id, value_schema_id] = schema_ids;
    let fields = [
        ("key", &mut rendered.key, key_schema_id),
        ("value", &mut rendered.value, value_schema_id),
    ];
    for (name, field, schema_id) in fields {
        // Binary data can start like a schema ID by chance, so name the schema only if it decoded the data.
        if let (Some(field), Some(id)) = (field, schema_id)
            && field.view.is_decoded_with_schema()
        {
            let schema = schemas::describe_record_schema(&service, &ctx, &topic, name, id).await?;
            field.schema = Some(schema);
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
) -> Result<(FullRecord, [Option<i32>; 2]), HttpError> {
    let mut rendered = None;
    let mut render = |partition, record: &RecordView<'_>| {
        rendered = Some((
            render_full_record(renderer, partition, record),
            renderer.schema_ids(record),
        ));
    };
    visit_records(ctx, topic, &BTreeSet::from([position]), &mut render).await?;

    let (partition, offset) = position;
    rendered.ok_or_else(|| {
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
) -> FullRecord {
    let key = renderer.key(record);
    let value = renderer.value(record);
    let headers = renderer.headers(record);

    // The raw bytes would reveal the masked fields.
    let masks = &renderer.masks;
    let raw_key = if masks.masks_key() { None } else { record.key };
    let raw_value = if masks.masks_value() {
        None
    } else {
        record.value
    };
    let key_header = header(record, wire_format::KEY_HEADER);
    let value_header = header(record, wire_format::VALUE_HEADER);

    FullRecord {
        partition,
        offset: JsonInteger(record.offset.0),
        timestamp: JsonInteger(record.timestamp.0),
        key: key.map(|key| full_field(renderer, &key, raw_key, key_header)),
        value: value
            .as_ref()
            .map(|value| full_field(renderer, value, raw_value, value_header)),
        kind: value.as_ref().and_then(payload_label),
        headers: headers.iter().map(header_view).collect(),
        bytes: record.size(),
        has_hidden: !masks.is_empty(),
        dead_letter: dead_letters::parse_origin(&headers).map(origin_view),
    }
}

/// Renders a key or value. `raw` holds its original bytes, unless they are masked.
fn full_field(
    renderer: &RecordRenderer<'_>,
    field: &DecodedField<'_>,
    raw: Option<&[u8]>,
    schema_header: Option<&[u8]>,
) -> FullField {
    let edit = match raw {
        Some(raw) if renderer.may_decode(raw, schema_header) => {
            editable_json::to_editable_json(&mut renderer.reader.lock(), raw, schema_header)
        }
        _ => None,
    };

    FullField {
        view: field.full_view(raw),
        payload: field.payload_view(MAX_FULL_VIEW_BYTES),
        edit,
        schema: None,
    }
}

fn header_view((name, value): &(String, Option<Vec<u8>>)) -> HeaderView {
    let full_view =
        |bytes: &[u8]| DecodedField::without_schema(Cow::Borrowed(bytes)).full_view(Some(bytes));

    HeaderView {
        name: name.clone(),
        value: value.as_deref().map(full_view),
    }
}

fn origin_view(origin: DeadLetterOrigin) -> OriginView {
    OriginView {
        framework: origin.framework,
        topic: origin.topic,
        partition: origin.partition,
        offset: origin.offset.map(JsonInteger),
        reason: origin.reason,
    }
}
