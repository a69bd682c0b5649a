//! Exports records as a file, oldest first and partition by partition, either as JSON lines that `thalweg produce`
//! accepts or as CSV.

use super::{STALL_TIMEOUT, SearchAbortReason, SearchCriteria, SearchRange};
use crate::caller::Caller;
use crate::query::Query;
use crate::render::{DecodedField, ExportedField, RecordRenderer};
use crate::response::{
    ErrorBody, HttpError, NDJSON_CONTENT_TYPE, to_json_line, to_json_text, to_json_value,
};
use crate::{ConsoleService, UserContext};
use axum::extract::Path;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse;
use client::{Consumer, ConsumerOptions, PartitionRecords, Start};
use futures_util::{StreamExt, stream};
use http_server::{Body, BodySender};
use record::RecordView;
use serde::Serialize;
use serde_json::Value;
use std::ops::{ControlFlow, Range};
use tokio::sync::oneshot;
use tokio::time::Duration;

const CSV_CONTENT_TYPE: &str = "text/csv; charset=utf-8";
const CSV_HEADER_ROW: &str = "partition,offset,timestamp,key,value,headers\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    JsonLines,
    Csv,
}

impl Format {
    fn from_query(query: &Query) -> Result<Format, HttpError> {
        match query.get("as") {
            None | Some("jsonl") => Ok(Format::JsonLines),
            Some("csv") => Ok(Format::Csv),
            Some(other) => {
                let message = format!("the `as` parameter must be jsonl or csv, not `{other}`");
                Err(HttpError::bad_request(message))
            }
        }
    }

    fn content_type(self) -> &'static str {
        match self {
            Format::JsonLines => NDJSON_CONTENT_TYPE,
            Format::Csv => CSV_CONTENT_TYPE,
        }
    }

    /// Returns the `Content-Disposition` header that names the file after `topic`.
    fn content_disposition(self, topic: &str) -> String {
        let extension = match self {
            Format::JsonLines => "jsonl",
            Format::Csv => "csv",
        };

        // Keep only the characters that are valid in topic names, so that the file name is safe to use in a header.
        let safe: String = topic
            .chars()
            .filter(|c| c.is_ascii_alphanumeric() || "._-".contains(*c))
            .collect();
        format!("attachment; filename=\"{safe}.{extension}\"")
    }
}

#[derive(Serialize)]
struct ExportedRecord<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Option<ExportedField>,
    value: Option<ExportedField>,
    headers: Vec<ExportedHeader>,
}

#[derive(Serialize)]
struct ExportedHeader {
    key: String,
    value: Option<ExportedField>,
}

impl ExportedRecord<'_> {
    fn to_csv_row(&self) -> String {
        let key = format_csv_cell(&to_json_value(&self.key));
        let value = format_csv_cell(&to_json_value(&self.value));
        let headers = if self.headers.is_empty() {
            String::new()
        } else {
            format_csv_cell(&Value::String(to_json_text(&self.headers)))
        };

        format!(
            "{},{},{},{key},{value},{headers}\r\n",
            self.partition, self.offset, self.timestamp
        )
    }
}

/// Starts a download. Without `limit`, it includes all matching records.
pub(crate) async fn download(
    Caller { service, ctx, .. }: Caller,
    Path(topic): Path<String>,
    query: Query,
) -> Result<impl IntoResponse, HttpError> {
    let criteria = SearchCriteria::from_query(&query)?;
    let remaining_records = query.get_parsed::<u64>("limit")?.unwrap_or(u64::MAX);
    let format = Format::from_query(&query)?;
    let disposition = format.content_disposition(&topic);

    let ranges = criteria.offset_ranges(&ctx.client, &topic).await?;
    service.refresh_schemas().await;

    let (chunks, body) = Body::streamed();
    let (on_complete, completed) = oneshot::channel();
    fair_share::spawn(ctx.user.account(), async move {
        let mut file = DownloadWriter {
            format,
            topic: &topic,
            remaining_records,
            body_sender: &chunks,
        };
        match file.write(&service, &ctx, &criteria, ranges).await {
            // Ignore the error if the client has disconnected.
            Ok(()) => _ = on_complete.send(()),
            Err(SearchAbortReason::Disconnected) => {}
            Err(SearchAbortReason::Failed(failure)) => file.write_failure(&failure).await,
        }
    });

    let headers = [
        (CONTENT_TYPE, format.content_type().to_owned()),
        (CONTENT_DISPOSITION, disposition),
    ];
    Ok((headers, fail_unless(completed, body)))
}

/// Returns a body that breaks off after `body` unless `completed` is sent, so that the client reports a failure.
fn fail_unless(completed: oneshot::Receiver<()>, body: Body) -> axum::body::Body {
    let failure = stream::once(completed)
        .filter_map(async |result| result.err().map(axum::Error::new).map(Err));
    let chunks = axum::body::Body::new(body).into_data_stream();
    axum::body::Body::from_stream(chunks.chain(failure))
}

struct DownloadWriter<'a> {
    format: Format,
    topic: &'a str,
    remaining_records: u64,
    body_sender: &'a BodySender,
}

impl DownloadWriter<'_> {
    async fn write(
        &mut self,
        service: &ConsoleService,
        ctx: &UserContext,
        criteria: &SearchCriteria,
        ranges: Vec<SearchRange>,
    ) -> Result<(), SearchAbortReason> {
        let mut renderer = RecordRenderer::new(
            service.settings.masks.for_topic(self.topic),
            &service.reader,
            &ctx.user,
        );

        if self.format == Format::Csv {
            self.send(CSV_HEADER_ROW.to_owned()).await?;
        }

        for range in ranges {
            if !range.all().is_empty() {
                self.write_partition(ctx, &mut renderer, criteria, range.partition, range.all())
                    .await?;
            }
        }
        Ok(())
    }

    /// Writes the matching records in one partition's offset `range`, until the download's limit is reached.
    async fn write_partition(
        &mut self,
        ctx: &UserContext,
        renderer: &mut RecordRenderer<'_>,
        criteria: &SearchCriteria,
        partition: i32,
        range: Range<i64>,
    ) -> Result<(), SearchAbortReason> {
        let options = ConsumerOptions {
            isolation: criteria.isolation,
            max_wait: Duration::ZERO,
            // A file with a gap must not look complete.
            offset_reset: client::OffsetResetPolicy::Fail,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(ctx.client.clone(), options);
        consumer
            .assign(self.topic, partition, Start::Offset(range.start))
            .await?;

        let timed_out = |_| HttpError::new(503, "timed out waiting for records");
        let mut next_offset = range.start;
        while next_offset < range.end && self.remaining_records > 0 {
            let polled = consumer.poll_with_timeout(STALL_TIMEOUT).await;
            for records in polled.map_err(timed_out)?? {
                next_offset = next_offset.max(records.next_offset());
                renderer.authorize_schemas(&records).await?;

                let text = self.format_records(renderer, criteria, &records, range.end)?;
                if !text.is_empty() {
                    self.send(text).await?;
                }
            }

            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Ends an incomplete file with a line that gives the reason.
    async fn write_failure(&self, failure: &HttpError) {
        let reason = failure.message();
        tracing::warn!(
            topic = self.topic,
            reason,
            "record download failed before completion"
        );

        // Ignore the error if the client has disconnected.
        drop(self.send(to_json_line(&ErrorBody { error: reason })).await);
    }

    async fn send(&self, text: String) -> Result<(), SearchAbortReason> {
        let sent = self.body_sender.send(text.into()).await;
        sent.map_err(|_| SearchAbortReason::Disconnected)
    }

    /// Formats the matching records before the offset `end`, and counts them against the download's limit.
    fn format_records(
        &mut self,
        renderer: &RecordRenderer<'_>,
        criteria: &SearchCriteria,
        records: &PartitionRecords,
        end: i64,
    ) -> Result<String, HttpError> {
        let mut text = String::new();

        records.for_each(&mut |record| {
            if record.offset.0 >= end || self.remaining_records == 0 {
                return ControlFlow::Break(());
            }

            if criteria.matches(renderer, records.partition, record) {
                self.remaining_records -= 1;
                text.push_str(&self.format_line(renderer, records.partition, record));
            }
            ControlFlow::Continue(())
        })?;

        Ok(text)
    }

    fn format_line(
        &self,
        renderer: &RecordRenderer<'_>,
        partition: i32,
        record: &RecordView<'_>,
    ) -> String {
        let key = renderer.key(record).map(|key| key.export());
        let value = renderer.value(record).map(|value| value.export());

        let mut headers = Vec::new();
        for (key, bytes) in renderer.headers(record) {
            let value = bytes.map(|bytes| DecodedField::without_schema(bytes.into()).export());
            headers.push(ExportedHeader { key, value });
        }

        let exported = ExportedRecord {
            topic: self.topic,
            partition,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key,
            value,
            headers,
        };
        match self.format {
            Format::JsonLines => to_json_line(&exported),
            Format::Csv => exported.to_csv_row(),
        }
    }
}

/// Formats a CSV cell (RFC 4180). Text that a spreadsheet would evaluate as a formula is prefixed with an apostrophe.
fn format_csv_cell(value: &Value) -> String {
    let text = match value {
        Value::Null => return String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };

    let is_formula = text.starts_with(['=', '+', '-', '@', '\t', '\r'])
        && decimal::DecimalLiteral::parse_json_like(&text).is_none();
    let safe = if is_formula { format!("'{text}") } else { text };

    // Quote an empty string to distinguish it from null.
    let needs_quotes = safe.is_empty() || safe.contains(['"', ',', '\n', '\r']);
    if needs_quotes {
        format!("\"{}\"", safe.replace('"', "\"\""))
    } else {
        safe
    }
}

#[cfg(test)]
mod tests {
    use super::{Body, fail_unless, format_csv_cell, oneshot};
    use futures_util::FutureExt;
    use serde_json::{Value, json};

    #[test]
    fn incomplete_download_fails() {
        for is_complete in [true, false] {
            let (on_complete, completed) = oneshot::channel();
            let body = fail_unless(completed, Body::from("line\n".to_owned()));
            if is_complete {
                on_complete.send(()).expect("the body is waiting");
            } else {
                drop(on_complete);
            }

            let read = axum::body::to_bytes(body, usize::MAX).now_or_never();
            assert_eq!(read.map(|read| read.is_ok()), Some(is_complete));
        }
    }

    #[test]
    fn csv_cells_are_quoted_and_formulas_are_escaped() {
        assert_eq!(format_csv_cell(&json!("a,\"b\"\n")), "\"a,\"\"b\"\"\n\"");
        assert_eq!(
            (
                format_csv_cell(&Value::Null).as_str(),
                format_csv_cell(&json!("")).as_str()
            ),
            ("", "\"\"")
        );
        assert_eq!(
            (
                format_csv_cell(&json!("-5.10")).as_str(),
                format_csv_cell(&json!("=1+1")).as_str()
            ),
            ("-5.10", "'=1+1")
        );
        assert_eq!(
            format_csv_cell(&json!({"hex": "00ff"})),
            "\"{\"\"hex\"\":\"\"00ff\"\"}\""
        );
    }
}
