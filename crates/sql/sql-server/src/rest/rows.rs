//! Writes query results in the three formats that ksqlDB clients read, and in the format of `/statement`.

use crate::error::Error;
use crate::query_feed::RowSink;
use crate::rest::wire_format::{ERROR_CODE_SERVER_ERROR, JSON_CONTENT_TYPE};
use http_server::{Body, BodySender, Response};
use serde_json::{Value as Json, json};
use sql_planner::{Type, Value};
use tokio::sync::oneshot;

/// Maximum size of a response buffered in memory. Larger results are rejected before they are sent.
const MAX_RESPONSE_BYTES: usize = 256 * 1024 * 1024;

/// `/query-stream` holds back the result of a query that ends until it has this many bytes.
const MAX_HELD_BYTES: usize = 1 << 20;

/// Format of the rows in the response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RowOutputFormat {
    /// One JSON array per line (`/query-stream`).
    Lines,
    /// A single JSON array of row arrays.
    Array,
    /// An array of objects (`/query`).
    ObjectArray,
    /// One JSON value per line, with a last line that confirms the end (`/statement`).
    Statement { has_text_cells: bool },
}

impl RowOutputFormat {
    fn is_line_based(self) -> bool {
        matches!(
            self,
            RowOutputFormat::Lines | RowOutputFormat::Statement { .. }
        )
    }

    fn content_type(self) -> &'static str {
        match self {
            RowOutputFormat::Lines => "application/vnd.ksqlapi.delimited.v1",
            RowOutputFormat::Statement { .. } => "application/x-ndjson",
            RowOutputFormat::Array | RowOutputFormat::ObjectArray => JSON_CONTENT_TYPE,
        }
    }
}

/// The description of a result.
pub(super) struct ResultHeader {
    /// The `kind` field of `/statement`.
    pub(super) kind: &'static str,
    pub(super) columns: Vec<(String, Type)>,
    pub(super) topics: Vec<String>,
}

impl ResultHeader {
    /// Returns the first item of a response in `format`.
    fn to_json(&self, format: RowOutputFormat, id: Option<&str>) -> Json {
        let ResultHeader {
            kind,
            columns,
            topics,
        } = self;
        let (names, types): (Vec<&str>, Vec<String>) = columns
            .iter()
            .map(|(name, ty)| (name.as_str(), ty.to_string()))
            .unzip();

        match format {
            RowOutputFormat::Lines | RowOutputFormat::Array => {
                json!({ "queryId": id, "columnNames": names, "columnTypes": types })
            }
            RowOutputFormat::Statement { .. } => {
                json!({ "kind": kind, "queryId": id, "columnNames": names, "columnTypes": types, "topics": topics })
            }
            RowOutputFormat::ObjectArray => {
                let schema: Vec<String> = columns
                    .iter()
                    .map(|(name, ty)| format!("`{name}` {ty}"))
                    .collect();
                json!({ "header": { "queryId": id.unwrap_or("query"), "schema": schema.join(", ") } })
            }
        }
    }
}

type QueryStartSender = oneshot::Sender<Result<(), Error>>;

pub(super) struct RowResponseWriter {
    output_format: RowOutputFormat,
    types: Vec<Type>,
    /// The result header, until it is sent.
    header: Option<Json>,
    /// Whether rows are held back so that the header can carry the query's warnings. A ksqlDB client takes an object
    /// after the rows of `/query-stream` for an error.
    holds_rows: bool,
    is_continuous: bool,
    buffer: String,
    count: usize,
    sender: BodySender,
    /// Reports how the query started. `Ok` is sent when the first rows are written, and an error is sent if the query
    /// fails before that.
    on_start: Option<QueryStartSender>,
}

impl RowResponseWriter {
    /// Creates a row writer and the HTTP response whose body the writer fills. Only a continuous query has an `id`.
    pub(super) fn new(
        output_format: RowOutputFormat,
        header: &ResultHeader,
        id: Option<&str>,
    ) -> (RowResponseWriter, Response) {
        let (sender, body) = Body::streamed();
        let response = Response {
            status: 200,
            content_type: Some(output_format.content_type().to_owned()),
            body,
        };

        let is_continuous = id.is_some();
        let is_query_stream = matches!(
            output_format,
            RowOutputFormat::Lines | RowOutputFormat::Array
        );
        let writer = RowResponseWriter {
            output_format,
            types: header.columns.iter().map(|(_, ty)| ty.clone()).collect(),
            header: Some(header.to_json(output_format, id)),
            // A ksqlDB client takes an object after the rows for an error, so warnings must go in the header.
            holds_rows: is_query_stream && !is_continuous,
            is_continuous,
            buffer: String::new(),
            count: 0,
            sender,
            on_start: None,
        };

        (writer, response)
    }

    pub(super) fn notify_on_start(&mut self, on_start: QueryStartSender) {
        self.on_start = Some(on_start);
    }

    /// Returns a future that completes when the client disconnects.
    pub(super) fn wait_for_disconnect(&self) -> impl Future<Output = ()> + use<> {
        let to = self.sender.clone();
        async move { to.closed().await }
    }

    pub(super) fn append_item(&mut self, text: &str) {
        // End each line immediately, so that a client does not wait for the next row to see the end of this one.
        let (before, after) = if self.output_format.is_line_based() {
            ("", "\n")
        } else {
            (",\n", "")
        };
        self.buffer.extend([before, text, after]);
    }

    fn push_row(&mut self, row: &[Value]) {
        self.count += 1;
        let has_text_cells = matches!(
            self.output_format,
            RowOutputFormat::Statement {
                has_text_cells: true
            }
        );

        let mut cells = Vec::with_capacity(row.len());
        for (value, ty) in row.iter().zip(&self.types) {
            let cell = if has_text_cells && !matches!(value, Value::Null) {
                Json::from(sql_planner::to_text(value, ty)).to_string()
            } else {
                sql_planner::to_readable_json(value, ty)
            };
            cells.push(cell);
        }
        let cells = cells.join(",");

        match self.output_format {
            RowOutputFormat::ObjectArray => {
                self.append_item(&format!("{{\"row\":{{\"columns\":[{cells}]}}}}"))
            }
            _ => self.append_item(&format!("[{cells}]")),
        }
    }

    /// Ends the response, with an optional final message.
    async fn close_body(&mut self, last: Option<Json>) -> Result<(), Error> {
        if let Some(last) = last {
            self.append_item(&last.to_string());
        }
        if !self.output_format.is_line_based() {
            self.buffer.push_str("]\n");
        }

        self.holds_rows = false;
        self.flush().await
    }

    /// Finishes the response according to the query's result. If the query failed before any output was sent, the error
    /// is passed to `on_start` so that the client gets an error response instead. If it failed later, the error is
    /// appended to the response body. A successful result is an object with the field `warnings`.
    pub(super) async fn finish_with_result(
        &mut self,
        result: Result<Json, Error>,
        limit_reached: bool,
    ) -> Result<(), Error> {
        let last = match result {
            Err(error) => {
                if let Some(on_start) = self.on_start.take() {
                    // Ignore the error if the client has disconnected.
                    drop(on_start.send(Err(error)));
                    return Ok(());
                }
                Some(self.error_item(&error))
            }
            Ok(summary) => self.last_item(summary, limit_reached),
        };

        self.close_body(last).await
    }

    /// Returns the item that reports an error after the response has started.
    fn error_item(&self, error: &Error) -> Json {
        let item = json!({
            "@type": "generic_error",
            "error_code": ERROR_CODE_SERVER_ERROR,
            "message": error.to_string(),
        });

        if self.output_format == RowOutputFormat::ObjectArray {
            json!({ "errorMessage": item })
        } else {
            item
        }
    }

    /// Returns the item that follows the rows. ksqlDB's formats have one only if there is something to report.
    fn last_item(&mut self, mut summary: Json, limit_reached: bool) -> Option<Json> {
        let has_warnings = summary["warnings"]
            .as_array()
            .is_some_and(|warnings| !warnings.is_empty());

        match self.output_format {
            RowOutputFormat::Statement { .. } => {
                summary["end"] = json!(true);
                if summary["rowCount"].is_null() {
                    summary["rowCount"] = json!(self.count);
                }
                Some(summary)
            }
            RowOutputFormat::ObjectArray if has_warnings => {
                let message = if limit_reached {
                    "Limit Reached"
                } else {
                    "Query Completed"
                };
                summary["finalMessage"] = json!(message);
                Some(summary)
            }
            RowOutputFormat::ObjectArray => {
                limit_reached.then(|| json!({ "finalMessage": "Limit Reached" }))
            }
            // The server logs what a push query skipped.
            RowOutputFormat::Lines | RowOutputFormat::Array
                if has_warnings && !self.is_continuous =>
            {
                self.report_warnings(summary)
            }
            RowOutputFormat::Lines | RowOutputFormat::Array => None,
        }
    }

    /// Moves the warnings of `summary` to the header, because a ksqlDB client takes an object after the rows for an
    /// error. If the header has already been sent, returns that object anyway.
    fn report_warnings(&mut self, mut summary: Json) -> Option<Json> {
        if let Some(header) = &mut self.header {
            header["warnings"] = summary["warnings"].take();
            return None;
        }

        summary["message"] = summary["warnings"][0].clone();
        Some(summary)
    }
}

impl RowSink for RowResponseWriter {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        self.push_row(row);
        if self.buffer.len() > MAX_RESPONSE_BYTES {
            return Err(Error::other(
                "the response exceeds 256 MiB; add LIMIT or a WHERE condition",
            ));
        }
        Ok(())
    }

    /// Sends the buffered items, preceded by the header the first time. While rows are held back for the header's
    /// warnings, sends nothing until [`MAX_HELD_BYTES`] are buffered.
    async fn flush(&mut self) -> Result<(), Error> {
        if let Some(header) = &self.header {
            if self.holds_rows && self.buffer.len() < MAX_HELD_BYTES {
                return Ok(());
            }

            let (open, close) = if self.output_format.is_line_based() {
                ("", "\n")
            } else {
                ("[", "")
            };
            self.buffer.insert_str(0, &format!("{open}{header}{close}"));
            self.header = None;
        }

        if let Some(on_start) = self.on_start.take() {
            // Ignore a send error. It means that the client has disconnected, which is detected below when the rows are
            // sent.
            drop(on_start.send(Ok(())));
        }

        let chunk = std::mem::take(&mut self.buffer);
        if chunk.is_empty() {
            return Ok(());
        }
        self.sender
            .send(chunk.into())
            .await
            .map_err(|_| Error::Disconnected)
    }

    fn row_count(&self) -> usize {
        self.count
    }
}
