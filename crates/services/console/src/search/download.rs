//! Exports records as a file, oldest first and partition by partition, either as JSON lines that `thalweg produce`
//! accepts or as CSV.

use super::{STILL_MAX, SearchAbort, SearchCriteria};
use crate::query::Query;
use crate::reply::{Failure, HandlerResult, LINES};
use crate::shown::RecordRenderer;
use crate::{Service, UserContext};
use client::{Consumer, ConsumerOptions, PartitionRecords, Start};
use http_server::{Answer, Body, Response, Sender};
use record::RecordView;
use serde_json::{Value, json};
use std::ops::{ControlFlow, Range};
use std::rc::Rc;
use tokio::time::{Duration, timeout};

const CSV: &str = "text/csv; charset=utf-8";
const COLUMNS: &str = "partition,offset,timestamp,key,value,headers\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Lines,
    Csv,
}

/// Starts a download. Without `limit`, it includes all matching records.
pub(crate) async fn download(
    service: &Rc<Service>,
    desk: Rc<UserContext>,
    topic: &str,
    query: &Query,
) -> HandlerResult {
    let wanted = SearchCriteria::read(query)?;
    let left = query.read::<u64>("limit")?.unwrap_or(u64::MAX);
    let (format, ending, content_type) = match query.get("as") {
        None | Some("jsonl") => (Format::Lines, "jsonl", LINES),
        Some("csv") => (Format::Csv, "csv", CSV),
        Some(other) => return Err(Failure::wrong(format!("`as` must be jsonl or csv, not `{other}`"))),
    };
    let ranges = wanted.ranges(&desk.client, topic).await?;
    service.learn_schemas().await;
    let (pieces, body) = Body::in_pieces();
    let (service, name) = (Rc::clone(service), topic.to_owned());
    tokio::task::spawn_local(async move {
        let mut file = File { format, topic: &name, left, pieces: &pieces };
        match file.write(&service, &desk, &wanted, ranges).await {
            Ok(()) | Err(SearchAbort::Gone) => {}
            // The file is incomplete, so write the reason as its last line.
            Err(SearchAbort::Failed(failure)) => {
                tracing::warn!(topic = name, why = failure.message(), "a download ended early");
                drop(pieces.send(format!("{}\n", json!({"error": failure.message()})).into()).await);
            }
        }
    });
    let response = Response { status: 200, content_type: Some(content_type.to_owned()), body };
    // Topic names contain only letters, digits, periods, hyphens and underscores.
    let safe: String = topic.chars().filter(|c| c.is_ascii_alphanumeric() || "._-".contains(*c)).collect();
    let disposition = format!("attachment; filename=\"{safe}.{ending}\"");
    Ok(Answer { response, headers: vec![("content-disposition", disposition)] })
}

struct File<'a> {
    format: Format,
    topic: &'a str,
    left: u64,
    pieces: &'a Sender,
}

impl File<'_> {
    async fn write(
        &mut self,
        service: &Service,
        desk: &UserContext,
        wanted: &SearchCriteria,
        ranges: Vec<(i32, Range<i64>)>,
    ) -> Result<(), SearchAbort> {
        let lens = RecordRenderer { masks: service.settings.masks.of(self.topic), reader: &service.reader };
        if self.format == Format::Csv {
            self.pieces.send(COLUMNS.into()).await.map_err(|_| SearchAbort::Gone)?;
        }
        for (partition, range) in ranges.into_iter().filter(|(_, range)| !range.is_empty()) {
            let options = ConsumerOptions {
                isolation: wanted.isolation,
                max_wait: Duration::ZERO,
                out_of_range: client::OutOfRange::Earliest,
                ..ConsumerOptions::default()
            };
            let mut consumer = Consumer::new(desk.client.clone(), options);
            consumer.assign(self.topic, partition, Start::Offset(range.start)).await?;
            let mut next = range.start;
            while next < range.end && self.left > 0 {
                let still = |_| Failure::new(503, "timed out waiting for records");
                for records in timeout(STILL_MAX, consumer.poll()).await.map_err(still)?? {
                    next = next.max(records.next_offset());
                    let text = self.text(&lens, wanted, &records, range.end)?;
                    if !text.is_empty() {
                        self.pieces.send(text.into()).await.map_err(|_| SearchAbort::Gone)?;
                    }
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn text(
        &mut self,
        lens: &RecordRenderer<'_>,
        wanted: &SearchCriteria,
        records: &PartitionRecords,
        end: i64,
    ) -> Result<String, Failure> {
        let mut text = String::new();
        records.for_each(&mut |record| {
            if record.offset.0 >= end || self.left == 0 {
                return ControlFlow::Break(());
            }
            if wanted.chooses(lens, records.partition, record) {
                self.left -= 1;
                text.push_str(&self.line(lens, records.partition, record));
            }
            ControlFlow::Continue(())
        })?;
        Ok(text)
    }

    fn line(&self, lens: &RecordRenderer<'_>, partition: i32, record: &RecordView<'_>) -> String {
        let key = lens.key(record).map_or(Value::Null, |part| part.portable());
        let value = lens.value(record).map_or(Value::Null, |part| part.portable());
        let headers: Vec<Value> = lens
            .headers(record)
            .into_iter()
            .map(|(name, value)| {
                let value = value.map(|value| crate::shown::Part::plain(value.into()).portable());
                json!({"key": name, "value": value})
            })
            .collect();
        let (offset, timestamp) = (record.offset.0, record.timestamp.0);
        if self.format == Format::Lines {
            let line = json!({
                "topic": self.topic, "partition": partition, "offset": offset, "timestamp": timestamp,
                "key": key, "value": value, "headers": headers,
            });
            return format!("{line}\n");
        }
        let headers = if headers.is_empty() { Value::Null } else { json!(Value::from(headers).to_string()) };
        format!("{partition},{offset},{timestamp},{},{},{}\r\n", cell(&key), cell(&value), cell(&headers))
    }
}

/// Formats a CSV cell (RFC 4180). Text that a spreadsheet would evaluate as a formula is prefixed with an apostrophe.
fn cell(value: &Value) -> String {
    let text = match value {
        Value::Null => return String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let is_formula =
        text.starts_with(['=', '+', '-', '@', '\t', '\r']) && crate::number::Number::parse(&text).is_none();
    let safe = if is_formula { format!("'{text}") } else { text };
    // Quote an empty string to distinguish it from null.
    match safe.is_empty() || safe.contains(['"', ',', '\n', '\r']) {
        true => format!("\"{}\"", safe.replace('"', "\"\"")),
        false => safe,
    }
}

#[cfg(test)]
mod tests {
    use super::cell;
    use serde_json::{Value, json};

    #[test]
    fn csv_cells_are_quoted_and_formulas_are_escaped() {
        assert_eq!(cell(&json!("a,\"b\"\n")), "\"a,\"\"b\"\"\n\"");
        assert_eq!((cell(&Value::Null).as_str(), cell(&json!("")).as_str()), ("", "\"\""));
        assert_eq!((cell(&json!("-5.10")).as_str(), cell(&json!("=1+1")).as_str()), ("-5.10", "'=1+1"));
        assert_eq!(cell(&json!({"hex": "00ff"})), "\"{\"\"hex\"\":\"\"00ff\"\"}\"");
    }
}
