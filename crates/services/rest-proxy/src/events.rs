//! Streams a topic as server-sent events, for use with `new EventSource(".../topics/rides/records")`.
//!
//! Each event is one record. The event ID holds the resume offset of every partition, and a browser that reconnects
//! sends the last ID that it received.

use crate::format::KeyOrValue;
use crate::reply::{ProxyError, parse_number_param, query_param};
use crate::user_proxy::UserProxy;
use crate::v3::ClusterProxy;
use axum::extract::Path;
use client::{Consumer, ConsumerOptions, Isolation, OffsetResetPolicy, PartitionRecords, Start};
use http_server::{Body, BodySender, EVENT_STREAM_CONTENT_TYPE, Request, Response};
use record::RecordView;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Maximum time between writes to the client. Periodic writes are needed because a disconnected client is detected only
/// when a write fails.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Returns the `requested` partition, or else all partitions of `topic`. Fails if there is none.
async fn select_partitions(
    proxy: &UserProxy,
    topic: &str,
    requested: Option<i32>,
) -> Result<Vec<i32>, ProxyError> {
    let described = proxy.admin.describe_topic(topic).await?;
    let mut partitions: Vec<i32> = described
        .partitions
        .iter()
        .map(|metadata| metadata.partition)
        .collect();
    if let Some(requested) = requested {
        partitions.retain(|partition| *partition == requested);
    }

    if partitions.is_empty() {
        return Err(ProxyError::new(40402, "Partition not found."));
    }
    Ok(partitions)
}

/// Starts streaming a topic. Returns an error response immediately if the topic cannot be read.
pub(crate) async fn stream_topic(
    ClusterProxy(proxy): ClusterProxy,
    Path((_cluster, topic)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ProxyError> {
    let mut tailer = TopicTailer::new(&proxy, &topic, &request).await?;

    let (events, body) = Body::streamed();
    fair_share::spawn(proxy.user.account(), async move {
        tailer.run(&proxy, &events).await
    });

    Ok(Response {
        status: 200,
        content_type: Some(EVENT_STREAM_CONTENT_TYPE.to_owned()),
        body,
    })
}

struct TopicTailer {
    consumer: Consumer,
    /// The next offset, by partition.
    positions: BTreeMap<i32, i64>,
    schemas_read: Option<Instant>,
}

/// An owned copy of a record that is waiting to be sent.
struct BufferedRecord {
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: KeyOrValue,
    value: KeyOrValue,
}

impl TopicTailer {
    /// Assigns the requested partitions of `topic`. Each starts at its offset in the request's `Last-Event-ID`, or else
    /// at the query's `from`.
    async fn new(
        proxy: &UserProxy,
        topic: &str,
        request: &Request,
    ) -> Result<TopicTailer, ProxyError> {
        let param =
            |name: &str| query_param(request.query(), name).filter(|value| !value.is_empty());
        let requested = parse_number_param::<i32>("partition", param("partition"))?;
        let default_start = match param("from") {
            None | Some("end") => Start::Latest,
            Some("beginning") => Start::Earliest,
            offset => Start::Offset(parse_number_param("from", offset)?.unwrap_or_default()),
        };
        let resume_offsets = request
            .last_event_id()
            .map(parse_event_id)
            .unwrap_or_default();

        let partitions = select_partitions(proxy, topic, requested).await?;

        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            offset_reset: OffsetResetPolicy::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(proxy.client.clone(), options);

        let mut positions = BTreeMap::new();
        for partition in partitions {
            // A client that reconnects repeats its original URL, so `Last-Event-ID` overrides `from`.
            let start = match resume_offsets.get(&partition) {
                Some(offset) => Start::Offset(*offset),
                None => default_start,
            };
            let offset = consumer.assign(topic, partition, start).await?;
            positions.insert(partition, offset);
        }

        Ok(TopicTailer {
            consumer,
            positions,
            schemas_read: None,
        })
    }

    /// Streams events. Returns `None` when the client disconnects.
    async fn run(&mut self, proxy: &UserProxy, events: &BodySender) -> Option<()> {
        // Tell the client immediately that it is connected.
        events.send(": following\n\n".into()).await.ok()?;

        loop {
            match timeout(KEEPALIVE_INTERVAL, self.consumer.poll()).await {
                Err(_) => events.send(":\n\n".into()).await.ok()?,
                Ok(Ok(fetched)) => {
                    for records in fetched {
                        self.send_records(proxy, &records, events).await?;
                    }
                }
                Ok(Err(error)) => return send_error(events, error).await,
            }
        }
    }

    /// Sends one event per record, and an error event if the rest cannot be read. Returns `None` if the client has
    /// disconnected.
    async fn send_records(
        &mut self,
        proxy: &UserProxy,
        records: &PartitionRecords,
        events: &BodySender,
    ) -> Option<()> {
        let mut buffered = Vec::new();
        let read = records.for_each(&mut |record| {
            buffered.push(BufferedRecord::new(records.partition, record));
            ControlFlow::Continue(())
        });

        for record in buffered {
            // The positions become the event's ID, so a client that reconnects resumes after this record.
            self.positions.insert(record.partition, record.offset + 1);

            let key = proxy
                .detect_format_and_decode(&record.key, &mut self.schemas_read)
                .await;
            let value = proxy
                .detect_format_and_decode(&record.value, &mut self.schemas_read)
                .await;
            let data = json!({
                "partition_id": record.partition,
                "offset": record.offset,
                "timestamp": record.timestamp,
                "key": key,
                "value": value,
            });

            let event = format_event(&self.positions, &data);
            events.send(event.into()).await.ok()?;
        }

        if let Err(error) = read {
            // The remaining records in the batch cannot be decoded and a retry would not help, so send an error event.
            send_error(events, error).await?;
        }
        Some(())
    }
}

/// Sends an error event. Returns `None` if the client has disconnected.
async fn send_error(events: &BodySender, error: impl Into<ProxyError>) -> Option<()> {
    let failure = error.into().json();
    let event = format!("event: error\ndata: {failure}\n\n");

    events.send(event.into()).await.ok()
}

impl BufferedRecord {
    fn new(partition: i32, record: &RecordView<'_>) -> BufferedRecord {
        BufferedRecord {
            partition,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key: KeyOrValue::key_of(record),
            value: KeyOrValue::value_of(record),
        }
    }
}

/// Formats a server-sent event. The data is written as compact JSON, because a line break inside it would end the
/// event's data early.
fn format_event(positions: &BTreeMap<i32, i64>, data: &Value) -> String {
    let id: Vec<String> = positions
        .iter()
        .map(|(partition, offset)| format!("{partition}:{offset}"))
        .collect();
    format!("id: {}\ndata: {data}\n\n", id.join(","))
}

/// Parses the offsets in an event ID, ignoring malformed entries.
fn parse_event_id(id: &str) -> BTreeMap<i32, i64> {
    let mut offsets = BTreeMap::new();
    for entry in id.split(',') {
        if let Some((partition, offset)) = entry.split_once(':')
            && let Ok(partition) = partition.trim().parse::<i32>()
            && let Ok(offset @ 0..) = offset.parse::<i64>()
        {
            offsets.insert(partition, offset);
        }
    }

    offsets
}

#[cfg(test)]
mod tests {
    use super::{format_event, parse_event_id};
    use serde_json::json;
    use std::collections::BTreeMap;

    #[test]
    fn event_id_contains_resume_offset_of_every_partition() {
        let next = BTreeMap::from([(0, 7), (2, 0)]);
        let text = format_event(&next, &json!({"value": "two\nlines"}));
        assert_eq!(text, "id: 0:7,2:0\ndata: {\"value\":\"two\\nlines\"}\n\n");
        assert_eq!(parse_event_id("0:7,2:0"), next);
        assert_eq!(parse_event_id("x,1:-5,3:4"), BTreeMap::from([(3, 4)]));
    }
}
