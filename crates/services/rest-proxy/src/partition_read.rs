//! Stateless reads: `GET /topics/{topic}/partitions/{partition}/records` returns the records from an offset or a
//! timestamp on, and the offset at which to continue.
//!
//! A read uses the requesting user's client, and keeps nothing after its response. Its memory is one fetch response and
//! a body of at most `max_bytes`, or of one record if that is larger. The number of concurrent reads is limited.

use crate::entity::UNREADABLE_RECORD_CODE;
use crate::format::Format;
use crate::reply::{ProxyError, V2_CONTENT_TYPE, V2Error};
use crate::user_proxy::UserProxy;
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
    let body = format_page(&proxy, &topic, partition, &page, &options).await?;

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
        let mut options = ReadOptions {
            start: Start::Earliest,
            count: DEFAULT_COUNT as usize,
            max_bytes: DEFAULT_BYTES as usize,
            wait: Duration::ZERO,
            isolation: Isolation::ReadUncommitted,
            format: accepted.unwrap_or(Format::Binary),
        };

        let mut has_start = false;
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            if matches!(name, "offset" | "timestamp") {
                if has_start {
                    return Err(ProxyError::new(
                        400,
                        "pass only one `offset` or `timestamp`",
                    ));
                }
                has_start = true;
            }

            options.set(name, value)?;
        }

        if accepted.is_some_and(|accepted| accepted != options.format) {
            return Err(ProxyError::new(
                40601,
                "`format` and the Accept header select different formats",
            ));
        }
        Ok(options)
    }

    /// Applies one query parameter.
    fn set(&mut self, name: &str, value: &str) -> Result<(), ProxyError> {
        let invalid = |expected: &str| {
            ProxyError::new(400, format!("`{name}` must be {expected}, not `{value}`"))
        };
        let number = |range: RangeInclusive<i64>| match value.parse() {
            Ok(number) if range.contains(&number) => Ok(number),
            _ => Err(invalid(&format!(
                "a number from {} to {}",
                range.start(),
                range.end()
            ))),
        };

        match (name, value) {
            ("offset", "beginning") => self.start = Start::Earliest,
            ("offset", "end") => self.start = Start::Latest,
            ("offset", _) => {
                let offset =
                    number(0..=i64::MAX).map_err(|_| invalid("an offset, `beginning` or `end`"))?;
                self.start = Start::Offset(offset);
            }
            ("timestamp", _) => self.start = Start::Timestamp(number(0..=i64::MAX)?),
            ("count", _) => self.count = number(1..=MAX_COUNT)? as usize,
            ("max_bytes", _) => self.max_bytes = number(1..=MAX_BYTES)? as usize,
            ("timeout", _) => self.wait = Duration::from_millis(number(0..=MAX_TIMEOUT_MS)? as u64),
            ("isolation_level", "read_committed") => self.isolation = Isolation::ReadCommitted,
            ("isolation_level", "read_uncommitted") => self.isolation = Isolation::ReadUncommitted,
            ("isolation_level", _) => {
                return Err(invalid("read_committed or read_uncommitted"));
            }
            ("format", _) => {
                let formats = "binary, string, json, avro, jsonschema or protobuf";
                self.format = Format::parse(value).ok_or_else(|| invalid(formats))?;
            }
            _ => {
                return Err(ProxyError::new(
                    400,
                    format!("unknown parameter `{name}`: use {PARAMETERS}"),
                ));
            }
        }

        Ok(())
    }

    fn to_consumer_options(&self) -> ConsumerOptions {
        let fetch_bytes = i32::try_from(self.max_bytes).unwrap_or(i32::MAX);

        ConsumerOptions {
            isolation: self.isolation,
            max_wait: self.wait,
            max_bytes: fetch_bytes,
            partition_bytes: fetch_bytes,
            max_decompressed_bytes: MAX_DECOMPRESSED_BYTES,
            ..ConsumerOptions::default()
        }
    }
}

/// Fetches until a response contains a record, or until the end of the partition is reached and the wait is over.
async fn fetch_page(
    proxy: &UserProxy,
    topic: &str,
    partition: i32,
    options: &ReadOptions,
) -> Result<Page, ProxyError> {
    let mut consumer = Consumer::new(proxy.client.clone(), options.to_consumer_options());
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

    let wait_until = Instant::now() + options.wait;
    let mut has_fetched = false;
    while page.records.is_empty() {
        // The first fetch always runs, because it checks the offset and the user's permission to read.
        let is_at_end = has_fetched && page.next_offset >= page.end_offset;
        let deadline = if is_at_end {
            wait_until
        } else {
            wait_until + FETCH_TIMEOUT
        };

        let Ok(polled) = timeout_at(deadline, consumer.poll()).await else {
            if has_fetched {
                break;
            }
            let message = format!("timed out reading {topic}-{partition}: try again");
            return Err(ProxyError::new(50003, message));
        };
        let fetched = match polled {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                return Err(out_of_range_error(proxy, topic, partition, page.next_offset).await?);
            }
            polled => polled?,
        };

        has_fetched = true;
        page.end_offset = consumer.end(topic, partition).unwrap_or(page.end_offset);
        for records in &fetched {
            page.append(records, options)?;
        }
    }

    Ok(page)
}

/// Returns the error for a read at `offset`, with the partition's current range. Fails if that cannot be looked up.
async fn out_of_range_error(
    proxy: &UserProxy,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<ProxyError, client::Error> {
    let (start, end) = proxy
        .client
        .offset_range(topic, partition, Isolation::ReadUncommitted)
        .await?;

    let range = format!("its beginning offset is {start} and its end offset is {end}");
    let message = format!("offset {offset} is out of range for {topic}-{partition}: {range}");
    Ok(ProxyError::new(OFFSET_OUT_OF_RANGE_CODE, message))
}

impl Page {
    /// Copies records up to the limits. `next_offset` also advances past transaction markers and aborted records.
    fn append(
        &mut self,
        records: &PartitionRecords,
        options: &ReadOptions,
    ) -> Result<(), ProxyError> {
        self.next_offset = records.next_offset();

        let mut bytes = 0;
        records.for_each(&mut |record| {
            // Each header is copied into an entry of its own, which can be far larger than its encoded form.
            bytes +=
                record.size() + record.headers().count() * size_of::<(String, Option<Vec<u8>>)>();

            // The first record is returned even if it exceeds `max_bytes`.
            let is_too_large = bytes > options.max_bytes && !self.records.is_empty();
            if self.records.len() == options.count || is_too_large {
                self.next_offset = record.offset.0;
                return ControlFlow::Break(());
            }

            self.records.push(OwnedRecord::new(record));
            ControlFlow::Continue(())
        })?;
        Ok(())
    }
}

/// Builds the response body. If a record cannot be decoded, the response ends before it, and a read that starts at that
/// record gets the error.
async fn format_page(
    proxy: &UserProxy,
    topic: &str,
    partition: i32,
    page: &Page,
    options: &ReadOptions,
) -> Result<String, ProxyError> {
    let mut list = String::new();
    let mut next_offset = page.next_offset;

    for (index, record) in page.records.iter().enumerate() {
        let is_first = index == 0;
        let json = match record
            .to_json(proxy, topic, partition, options.format)
            .await
        {
            Ok(json) => json,
            Err(error) if is_first => return Err(with_recovery_advice(error, record.offset)),
            Err(_) => {
                next_offset = record.offset;
                break;
            }
        };

        // The first record is returned even if it exceeds `max_bytes`.
        let separator = if is_first { "" } else { "," };
        let list_bytes = list.len() + separator.len() + json.len();
        if list_bytes > options.max_bytes && !is_first {
            next_offset = record.offset;
            break;
        }
        list.extend([separator, &json]);
    }

    Ok(page_json(page, &list, next_offset))
}

/// Returns the response body for a `list` of records in JSON, which are separated by commas.
fn page_json(page: &Page, list: &str, next_offset: i64) -> String {
    let Page {
        beginning_offset,
        end_offset,
        ..
    } = page;
    format!(
        "{{\"records\":[{list}],\"next_offset\":{next_offset},\"beginning_offset\":{beginning_offset},\
         \"end_offset\":{end_offset}}}"
    )
}

/// Tells the client how to get past the record at `offset`, if `error` says that it cannot be decoded.
fn with_recovery_advice(error: ProxyError, offset: i64) -> ProxyError {
    if error.code() != UNREADABLE_RECORD_CODE {
        return error;
    }

    let next = offset + 1;
    let fix = format!("read offset {offset} with format=binary, or continue at offset {next}");
    ProxyError::new(error.code(), format!("{}; {fix}", error.message()))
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
        topic: &str,
        partition: i32,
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

        let mut headers = Vec::new();
        for (name, value) in &self.headers {
            let value = value.as_ref().map(|value| BASE64_STANDARD.encode(value));
            headers.push(json!({"name": name, "value": value}));
        }

        let headers = Value::Array(headers);
        let topic = json!(topic);
        let OwnedRecord {
            offset, timestamp, ..
        } = self;
        Ok(format!(
            "{{\"topic\":{topic},\"key\":{key},\"value\":{value},\"partition\":{partition},\"offset\":{offset},\
             \"timestamp\":{timestamp},\"headers\":{headers}}}"
        ))
    }
}
