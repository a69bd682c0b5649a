//! Reads individual records in full, by partition and offset.

use crate::filter::Headers;
use crate::reply::{self, Failure, HandlerResult, ok};
use crate::shown::{Part, RecordRenderer, header, kind};
use crate::{PATIENCE, Service, UserContext, editing, letters};
use client::{Consumer, ConsumerOptions, Start};
use record::RecordView;
use schema_formats::wire;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use tokio::time::{Duration, timeout};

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
    fn of(record: &RecordView<'_>) -> OwnedRecord {
        let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
        let headers = record.headers().map(|(name, value)| (name.into_owned(), owned(value)));
        OwnedRecord {
            timestamp: record.timestamp.0,
            key: owned(record.key),
            value: owned(record.value),
            headers: headers.collect(),
        }
    }
}

pub(crate) fn place(partition: &str, offset: &str) -> Result<PartitionAndOffset, Failure> {
    let wrong = || Failure::wrong(format!("`{partition}/{offset}` is not a valid partition and offset"));
    Ok((partition.parse().map_err(|_| wrong())?, offset.parse().map_err(|_| wrong())?))
}

/// Reads the records at the given positions. Deleted or nonexistent records are omitted.
pub(crate) async fn read(
    desk: &UserContext,
    topic: &str,
    spots: &BTreeSet<PartitionAndOffset>,
) -> Result<BTreeMap<PartitionAndOffset, OwnedRecord>, Failure> {
    let mut found = BTreeMap::new();
    visit(desk, topic, spots, &mut |partition, record| {
        found.insert((partition, record.offset.0), OwnedRecord::of(record));
    })
    .await?;
    Ok(found)
}

/// Calls `see` with each record at the given positions, partition by partition.
async fn visit(
    desk: &UserContext,
    topic: &str,
    spots: &BTreeSet<PartitionAndOffset>,
    see: &mut dyn FnMut(i32, &RecordView<'_>),
) -> Result<(), Failure> {
    // Do not wait: a missing record will not arrive later.
    let options = ConsumerOptions {
        max_wait: Duration::ZERO,
        partition_bytes: 256 << 10,
        out_of_range: client::OutOfRange::Earliest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(desk.client.clone(), options);
    let mut left: BTreeMap<i32, BTreeSet<i64>> = BTreeMap::new();
    for (partition, offset) in spots {
        left.entry(*partition).or_default().insert(*offset);
    }
    let mut ends = BTreeMap::new();
    for (partition, offsets) in &mut left {
        let (begin, end) = desk.client.offset_range(topic, *partition, client::Isolation::ReadUncommitted).await?;
        offsets.retain(|offset| (begin..end).contains(offset));
        ends.insert(*partition, end);
        if let Some(first) = offsets.first() {
            consumer.assign(topic, *partition, Start::Offset(*first)).await?;
        }
    }
    let late = |_| Failure::new(503, format!("timed out fetching records from {topic}"));
    while !consumer.is_idle() {
        for records in timeout(PATIENCE, consumer.poll()).await.map_err(late)?? {
            let Some(offsets) = left.get_mut(&records.partition) else { continue };
            records.for_each(&mut |record| {
                if offsets.remove(&record.offset.0) {
                    see(records.partition, record);
                }
                ControlFlow::Continue(())
            })?;
            offsets.retain(|offset| *offset >= records.next_offset());
            match offsets.first() {
                Some(next) if consumer.position(topic, records.partition) == Some(*next) => {}
                Some(next) => drop(consumer.assign(topic, records.partition, Start::Offset(*next)).await?),
                None => consumer.unassign(topic, records.partition),
            }
        }
    }
    Ok(())
}

/// Responds with a record's position, its full bytes, and their decoded form.
pub(crate) async fn show(
    service: &Service,
    desk: &UserContext,
    topic: &str,
    spot: PartitionAndOffset,
) -> HandlerResult {
    service.learn_schemas().await;
    let lens = RecordRenderer { masks: service.settings.masks.of(topic), reader: &service.reader };
    let mut shown = None;
    visit(desk, topic, &BTreeSet::from([spot]), &mut |partition, record| {
        shown = Some(whole(&lens, partition, record));
    })
    .await?;
    let gone = || Failure::new(404, format!("{topic}-{} has no record at offset {}", spot.0, spot.1));
    shown.as_ref().map(ok).ok_or_else(gone)
}

fn whole(lens: &RecordRenderer<'_>, partition: i32, record: &RecordView<'_>) -> Value {
    let (key, value) = (lens.key(record), lens.value(record));
    let raw_key = record.key.filter(|_| !lens.masks.hides_key());
    let raw_value = record.value.filter(|_| !lens.masks.hides_value());
    let part = |part: &Part<'_>, raw: Option<&[u8]>, schema: &str| {
        let mut shown = part.whole(raw);
        let editable =
            raw.and_then(|raw| editing::editable(&mut lens.reader.borrow_mut(), raw, header(record, schema)));
        if let Some(editable) = editable {
            shown["edit"] = json!({"text": editable.text, "is_whole": editable.is_whole});
        }
        shown
    };
    let headers = lens.headers(record);
    let origin = letters::origin(&headers).map(|origin| {
        json!({
            "by": origin.by, "topic": origin.topic, "partition": origin.partition,
            "offset": origin.offset.map(reply::integer), "reason": origin.reason,
        })
    });
    let header = |(name, value): &(String, Option<Vec<u8>>)| {
        let whole = |value: &Vec<u8>| Part::plain(Cow::Borrowed(value)).whole(Some(value));
        json!({"name": name, "value": value.as_ref().map(whole)})
    };
    json!({
        "partition": partition,
        "offset": reply::integer(record.offset.0),
        "timestamp": reply::integer(record.timestamp.0),
        "key": key.as_ref().map(|key| part(key, raw_key, wire::KEY_HEADER)),
        "value": value.as_ref().map(|value| part(value, raw_value, wire::VALUE_HEADER)),
        "kind": value.as_ref().and_then(kind),
        "headers": headers.iter().map(header).collect::<Vec<_>>(),
        "bytes": record.size(),
        "has_hidden": !lens.masks.is_empty(),
        "dead_letter": origin,
    })
}
