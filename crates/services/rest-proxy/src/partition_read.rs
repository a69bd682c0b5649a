//! Stateless reads: `GET /topics/{topic}/partitions/{partition}/records` returns the records from an offset or a
//! timestamp on, and the offset at which to continue.
//!
//! A read uses the requesting user's client, and keeps nothing after its response. Its memory is one fetch response and
//! a body of at most `max_bytes`, or of one record if that is larger. The number of concurrent reads is limited.

use crate::UserProxy;
use crate::entity::{Format, UNREADABLE_RECORD_CODE};
use crate::reply::{ProxyError, V2_CONTENT_TYPE, V2Error};
use crate::v2::{accepted_format, find_partition};
use axum::Extension;
use axum::extract::Path;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::{Consumer, ConsumerOptions, Isolation, PartitionRecords, Start};
use http_server::{Body, Request, Response};
use record::RecordView;
use record_filter::json as json_text;
use schema_formats::wire_format;
use serde_json::{Value, json};
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use types::ErrorCode;

/// The limits on the number of concurrent reads.
pub(crate) const READ_LIMITS: fair_share::Limits = fair_share::Limits {
    total: 128,
    per_user: 64,
};

const DEFAULT_COUNT: i64 = 100;
const MAX_COUNT: i64 = 10_000;
const DEFAULT_BYTES: i64 = 1 << 20;
const MAX_BYTES: i64 = 4 << 20;
const MAX_TIMEOUT_MS: i64 = 60_000;
/// Maximum size of a decompressed batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// How long the brokers may take to respond, in addition to the request's `timeout`.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
const OFFSET_OUT_OF_RANGE_CODE: u32 = 41601;
const PARAMETERS: &str = "offset, timestamp, count, max_bytes, timeout, isolation_level and format";

/// The parameters of a read.
#[derive(Debug, PartialEq, Eq)]
struct ReadOptions {
    start: Start,
    count: usize,
    max_bytes: usize,
    /// How long to wait for a record at the end of the partition.
    wait: Duration,
    isolation: Isolation,
    format: Format,
}

/// The records of one fetch, and the offsets around them.
struct Page {
    records: Vec<OwnedRecord>,
    next_offset: i64,
    beginning_offset: i64,
    end_offset: i64,
}

struct OwnedRecord {
    offset: i64,
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

/// Reads records from one partition.
pub(crate) async fn read_records(
    Extension(proxy): Extension<Arc<UserProxy>>,
    Path((topic, partition)): Path<(String, String)>,
    request: Request,
) -> Result<Response, V2Error> {
    let accepted = accepted_format(request.accept_header().unwrap_or_default());
    let options = ReadOptions::parse(request.query(), accepted.map(|(_, format)| format))?;

    let busy = |_| {
        ProxyError::new(
            429,
            "the proxy is serving too many reads at the same time: try again shortly",
        )
    };
    let _read = proxy
        .shared
        .reads
        .try_reserve(&proxy.user.account(), 1)
        .map_err(busy)?;

    let partition = find_partition(&proxy, &topic, &partition).await?.partition;
    let page = fetch_page(&proxy, &topic, partition, &options).await?;
    let body = format_page(&proxy, (&topic, partition), &page, &options).await?;

    let content_type = accepted.map_or(V2_CONTENT_TYPE, |(name, _)| name);
    Ok(Response {
        status: 200,
        content_type: Some(content_type.to_owned()),
        body: Body::from(body),
    })
}

impl ReadOptions {
    /// Parses a query string. `accepted` is the format that the `Accept` header selects.
    fn parse(query: &str, accepted: Option<Format>) -> Result<ReadOptions, ProxyError> {
        let (mut start, mut format, mut isolation) = (None, accepted, Isolation::ReadUncommitted);
        let (mut count, mut max_bytes, mut wait_ms) = (DEFAULT_COUNT, DEFAULT_BYTES, 0);
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let invalid = |expected: &str| {
                ProxyError::new(400, format!("`{name}` must be {expected}, not `{value}`"))
            };
            let number = |range: RangeInclusive<i64>| {
                let number = value.parse().ok().filter(|number| range.contains(number));
                number.ok_or_else(|| {
                    invalid(&format!(
                        "a number from {} to {}",
                        range.start(),
                        range.end()
                    ))
                })
            };
            match (name, value) {
                ("offset" | "timestamp", _) if start.is_some() => {
                    return Err(ProxyError::new(
                        400,
                        "pass only one `offset` or `timestamp`",
                    ));
                }
                ("offset", "beginning") => start = Some(Start::Earliest),
                ("offset", "end") => start = Some(Start::Latest),
                ("offset", _) => {
                    let offset = number(0..=i64::MAX)
                        .map_err(|_| invalid("an offset, `beginning` or `end`"))?;
                    start = Some(Start::Offset(offset));
                }
                ("timestamp", _) => start = Some(Start::Timestamp(number(0..=i64::MAX)?)),
                ("count", _) => count = number(1..=MAX_COUNT)?,
                ("max_bytes", _) => max_bytes = number(1..=MAX_BYTES)?,
                ("timeout", _) => wait_ms = number(0..=MAX_TIMEOUT_MS)?,
                ("isolation_level", "read_committed") => isolation = Isolation::ReadCommitted,
                ("isolation_level", "read_uncommitted") => isolation = Isolation::ReadUncommitted,
                ("isolation_level", _) => {
                    return Err(invalid("read_committed or read_uncommitted"));
                }
                ("format", _) => {
                    let known = "binary, string, json, avro, jsonschema or protobuf";
                    format = Some(Format::parse(value).ok_or_else(|| invalid(known))?);
                }
                _ => {
                    return Err(ProxyError::new(
                        400,
                        format!("unknown parameter `{name}`: use {PARAMETERS}"),
                    ));
                }
            }
        }
        if accepted.is_some() && format != accepted {
            return Err(ProxyError::new(
                40601,
                "`format` and the Accept header select different formats",
            ));
        }
        Ok(ReadOptions {
            start: start.unwrap_or(Start::Earliest),
            count: count as usize,
            max_bytes: max_bytes as usize,
            wait: Duration::from_millis(wait_ms.unsigned_abs()),
            isolation,
            format: format.unwrap_or(Format::Binary),
        })
    }
}

/// Fetches until a response contains a record, or until the end of the partition is reached and the wait is over.
async fn fetch_page(
    proxy: &UserProxy,
    topic: &str,
    partition: i32,
    options: &ReadOptions,
) -> Result<Page, ProxyError> {
    let fetch_bytes = i32::try_from(options.max_bytes).unwrap_or(i32::MAX);
    let consumer_options = ConsumerOptions {
        isolation: options.isolation,
        max_wait: options.wait,
        max_bytes: fetch_bytes,
        partition_bytes: fetch_bytes,
        max_decompressed_bytes: MAX_DECOMPRESSED_BYTES,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(proxy.client.clone(), consumer_options);
    let next_offset = consumer.assign(topic, partition, options.start).await?;
    let (beginning_offset, end_offset) = proxy
        .client
        .offset_range(topic, partition, options.isolation)
        .await?;
    let mut page = Page {
        records: Vec::new(),
        next_offset,
        beginning_offset,
        end_offset,
    };
    let (wait_until, mut has_fetched) = (Instant::now() + options.wait, false);
    while page.records.is_empty() {
        // The first fetch always runs, because it checks the offset and the user's permission to read.
        let is_at_end = has_fetched && page.next_offset >= page.end_offset;
        let deadline = if is_at_end {
            wait_until
        } else {
            wait_until + FETCH_TIMEOUT
        };
        let fetched = match timeout_at(deadline, consumer.poll()).await {
            Ok(Err(error)) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                let (start, end) = proxy
                    .client
                    .offset_range(topic, partition, Isolation::ReadUncommitted)
                    .await?;
                let range = format!("its beginning offset is {start} and its end offset is {end}");
                let message = format!(
                    "offset {} is out of range for {topic}-{partition}: {range}",
                    page.next_offset
                );
                return Err(ProxyError::new(OFFSET_OUT_OF_RANGE_CODE, message));
            }
            Ok(fetched) => fetched?,
            Err(_) if has_fetched => break,
            Err(_) => {
                return Err(ProxyError::new(
                    50003,
                    format!("timed out reading {topic}-{partition}: try again"),
                ));
            }
        };
        has_fetched = true;
        page.end_offset = consumer.end(topic, partition).unwrap_or(page.end_offset);
        fetched
            .iter()
            .try_for_each(|records| page.append(records, options))?;
    }
    Ok(page)
}

impl Page {
    /// Copies records up to the limits. `next_offset` also advances past transaction markers and aborted records.
    fn append(
        &mut self,
        records: &PartitionRecords,
        options: &ReadOptions,
    ) -> Result<(), ProxyError> {
        let mut bytes = 0;
        self.next_offset = records.next_offset();
        Ok(records.for_each(&mut |record| {
            bytes +=
                record.size() + record.headers().count() * size_of::<(String, Option<Vec<u8>>)>();
            if self.records.len() == options.count
                || (bytes > options.max_bytes && !self.records.is_empty())
            {
                self.next_offset = record.offset.0;
                return ControlFlow::Break(());
            }
            self.records.push(OwnedRecord::new(record));
            ControlFlow::Continue(())
        })?)
    }
}

/// Builds the response body. If a record cannot be decoded, the response ends before it, and a read that starts at that
/// record gets the error.
async fn format_page(
    proxy: &UserProxy,
    (topic, partition): (&str, i32),
    page: &Page,
    options: &ReadOptions,
) -> Result<String, ProxyError> {
    let (mut list, mut next_offset) = (String::new(), page.next_offset);
    for record in &page.records {
        match record
            .to_json(proxy, (topic, partition), options.format)
            .await
        {
            Ok(text) if list.is_empty() => list = text,
            Ok(text) if list.len() + text.len() < options.max_bytes => list.extend([",", &text]),
            Err(error) if list.is_empty() && error.code() == UNREADABLE_RECORD_CODE => {
                let (offset, next) = (record.offset, record.offset + 1);
                let fix = format!(
                    "read offset {offset} with format=binary, or continue at offset {next}"
                );
                return Err(ProxyError::new(
                    error.code(),
                    format!("{}; {fix}", error.message()),
                ));
            }
            Err(error) if list.is_empty() => return Err(error),
            Ok(_) | Err(_) => {
                next_offset = record.offset;
                break;
            }
        }
    }
    let Page {
        beginning_offset,
        end_offset,
        ..
    } = page;
    Ok(format!(
        "{{\"records\":[{list}],\"next_offset\":{next_offset},\"beginning_offset\":{beginning_offset},\
         \"end_offset\":{end_offset}}}"
    ))
}

impl OwnedRecord {
    fn new(record: &RecordView<'_>) -> OwnedRecord {
        OwnedRecord {
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: record
                .headers()
                .map(|(name, value)| (name.into_owned(), value.map(<[u8]>::to_vec)))
                .collect(),
        }
    }

    /// Returns the JSON text of this record's key or value. `schema_header` names the header that may hold its schema.
    async fn decode(
        &self,
        proxy: &UserProxy,
        format: Format,
        bytes: Option<&[u8]>,
        schema_header: &str,
    ) -> Result<String, ProxyError> {
        // Embed JSON as it is stored, because parsing it could round its numbers.
        if let Some(bytes) = bytes
            && format == Format::Json
            && json_text::is_valid(bytes)
        {
            return Ok(String::from_utf8_lossy(&json_text::to_single_line(bytes)).into_owned());
        }

        let header = self.headers.iter().find(|(name, _)| name == schema_header);
        let header = header.and_then(|(_, value)| value.as_deref());
        let json = proxy.decode_in_format(format, bytes, header).await?;

        Ok(json.to_string())
    }

    async fn to_json(
        &self,
        proxy: &UserProxy,
        tp: (&str, i32),
        format: Format,
    ) -> Result<String, ProxyError> {
        let key = self
            .decode(proxy, format, self.key.as_deref(), wire_format::KEY_HEADER)
            .await?;
        let value = self
            .decode(
                proxy,
                format,
                self.value.as_deref(),
                wire_format::VALUE_HEADER,
            )
            .await?;

        let header = |(name, value): &(String, Option<Vec<u8>>)| json!({"name": name, "value": value.as_ref().map(|value| BASE64_STANDARD.encode(value))});
        let headers: Value = self.headers.iter().map(header).collect();
        let (
            topic,
            partition,
            OwnedRecord {
                offset, timestamp, ..
            },
        ) = (json!(tp.0), tp.1, self);
        Ok(format!(
            "{{\"topic\":{topic},\"key\":{key},\"value\":{value},\"partition\":{partition},\"offset\":{offset},\
             \"timestamp\":{timestamp},\"headers\":{headers}}}"
        ))
    }
}
