//! Exports records as a file, oldest first and partition by partition, either as JSON lines that `thalweg produce`
//! accepts or as CSV.

use super::{STALL_TIMEOUT, SearchAbortReason, SearchCriteria};
use crate::caller::Caller;
use crate::query::Query;
use crate::render::RecordRenderer;
use crate::response::{HttpError, NDJSON_CONTENT_TYPE};
use crate::{ConsoleService, UserContext};
use axum::extract::Path;
use axum::http::header::CONTENT_DISPOSITION;
use axum::response::IntoResponse;
use client::{Consumer, ConsumerOptions, PartitionRecords, Start};
use http_server::{Body, BodySender, Response};
use record::RecordView;
use serde_json::{Value, json};
use std::ops::{ControlFlow, Range};
use tokio::time::Duration;

const CSV_CONTENT_TYPE: &str = "text/csv; charset=utf-8";
const CSV_HEADER_ROW: &str = "partition,offset,timestamp,key,value,headers\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    JsonLines,
    Csv,
}

/// Starts a download. Without `limit`, it includes all matching records.
pub(crate) async fn download(
    Caller { service, ctx, .. }: Caller,
    Path(topic): Path<String>,
    query: Query,
) -> Result<impl IntoResponse, HttpError> {
    let criteria = SearchCriteria::from_query(&query)?;
    let remaining_records = query.get_parsed::<u64>("limit")?.unwrap_or(u64::MAX);
    let (format, ending, content_type) = match query.get("as") {
        None | Some("jsonl") => (Format::JsonLines, "jsonl", NDJSON_CONTENT_TYPE),
        Some("csv") => (Format::Csv, "csv", CSV_CONTENT_TYPE),
        Some(other) => {
            return Err(HttpError::bad_request(format!(
                "the `as` parameter must be jsonl or csv, not `{other}`"
            )));
        }
    };
    let ranges = criteria.offset_ranges(&ctx.client, &topic).await?;
    service.refresh_schemas().await;
    let (chunks, body) = Body::streamed();
    let name = topic.clone();
    fair_share::spawn(ctx.user.account(), async move {
        let mut file = DownloadWriter {
            format,
            topic: &name,
            remaining_records,
            body_sender: &chunks,
        };
        match file.write(&service, &ctx, &criteria, ranges).await {
            Ok(()) | Err(SearchAbortReason::Disconnected) => {}
            // The file is incomplete, so write the reason as its last line.
            Err(SearchAbortReason::Failed(failure)) => {
                tracing::warn!(
                    topic = name,
                    reason = failure.message(),
                    "record download failed before completion"
                );
                drop(
                    chunks
                        .send(format!("{}\n", json!({"error": failure.message()})).into())
                        .await,
                );
            }
        }
    });
    let response = Response {
        status: 200,
        content_type: Some(content_type.to_owned()),
        body,
    };
    // Keep only the characters that are valid in topic names, so that the file name is safe to use in a header.
    let safe: String = topic
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || "._-".contains(*c))
        .collect();
    let disposition = format!("attachment; filename=\"{safe}.{ending}\"");
    Ok(([(CONTENT_DISPOSITION, disposition)], response))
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
        ranges: Vec<(i32, Range<i64>)>,
    ) -> Result<(), SearchAbortReason> {
        let mut renderer = RecordRenderer::new(
            service.settings.masks.for_topic(self.topic),
            &service.reader,
            &ctx.user,
        );
        if self.format == Format::Csv {
            self.body_sender
                .send(CSV_HEADER_ROW.into())
                .await
                .map_err(|_| SearchAbortReason::Disconnected)?;
        }
        for (partition, range) in ranges.into_iter().filter(|(_, range)| !range.is_empty()) {
            let options = ConsumerOptions {
                isolation: criteria.isolation,
                max_wait: Duration::ZERO,
                offset_reset: client::OffsetResetPolicy::Earliest,
                ..ConsumerOptions::default()
            };
            let mut consumer = Consumer::new(ctx.client.clone(), options);
            consumer
                .assign(self.topic, partition, Start::Offset(range.start))
                .await?;
            let mut next = range.start;
            while next < range.end && self.remaining_records > 0 {
                let still = |_| HttpError::new(503, "timed out waiting for records");
                for records in consumer
                    .poll_with_timeout(STALL_TIMEOUT)
                    .await
                    .map_err(still)??
                {
                    next = next.max(records.next_offset());
                    renderer.authorize_schemas(&records).await?;
                    let text = self.format_records(&renderer, criteria, &records, range.end)?;
                    if !text.is_empty() {
                        self.body_sender
                            .send(text.into())
                            .await
                            .map_err(|_| SearchAbortReason::Disconnected)?;
                    }
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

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
        let key = renderer
            .key(record)
            .map_or(Value::Null, |part| part.to_produce_json());
        let value = renderer
            .value(record)
            .map_or(Value::Null, |part| part.to_produce_json());
        let headers: Vec<Value> = renderer
            .headers(record)
            .into_iter()
            .map(|(name, value)| {
                let value = value.map(|value| {
                    crate::render::DecodedField::without_schema(value.into()).to_produce_json()
                });
                json!({"key": name, "value": value})
            })
            .collect();
        let (offset, timestamp) = (record.offset.0, record.timestamp.0);
        if self.format == Format::JsonLines {
            let line = json!({
                "topic": self.topic, "partition": partition, "offset": offset, "timestamp": timestamp,
                "key": key, "value": value, "headers": headers,
            });
            return format!("{line}\n");
        }
        let headers = if headers.is_empty() {
            Value::Null
        } else {
            json!(Value::from(headers).to_string())
        };
        format!(
            "{partition},{offset},{timestamp},{},{},{}\r\n",
            format_csv_cell(&key),
            format_csv_cell(&value),
            format_csv_cell(&headers)
        )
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
        && record_filter::decimal::Decimal::parse(&text).is_none();
    let safe = if is_formula { format!("'{text}") } else { text };
    // Quote an empty string to distinguish it from null.
    match safe.is_empty() || safe.contains(['"', ',', '\n', '\r']) {
        true => format!("\"{}\"", safe.replace('"', "\"\"")),
        false => safe,
    }
}

#[cfg(test)]
mod tests {
    use super::format_csv_cell;
    use serde_json::{Value, json};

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
