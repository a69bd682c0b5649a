//! Writes query results in the three formats that ksqlDB clients read.

use super::{FAILED, JSON};
use crate::error::Error;
use crate::feed::Sink;
use http_server::{Body, Response, Sender};
use serde_json::{Value as Json, json};
use sql_planner::{Type, Value};
use tokio::sync::oneshot;

/// Maximum size of a response buffered in memory. Larger results are rejected before they are sent.
const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Format of the rows in the response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RowOutputFormat {
    /// One JSON array per line (`/query-stream`).
    Lines,
    /// A single JSON array of row arrays.
    Array,
    /// An array of objects (`/query`).
    Objects,
}

type QueryStartSender = oneshot::Sender<Result<(), Error>>;

pub(super) struct Rows {
    form: RowOutputFormat,
    types: Vec<Type>,
    out: String,
    count: usize,
    to: Sender,
    /// Notified when the first rows are sent, or with the error if the query fails before that.
    begun: Option<QueryStartSender>,
}

impl Rows {
    /// Creates a row writer with the result header buffered, and the response whose body it writes.
    pub(super) fn new(form: RowOutputFormat, columns: &[(String, Type)], id: Option<&str>) -> (Rows, Response) {
        let (names, types): (Vec<&str>, Vec<String>) =
            columns.iter().map(|(name, of)| (name.as_str(), of.to_string())).unzip();
        let schema: Vec<String> = names.iter().zip(&types).map(|(name, of)| format!("`{name}` {of}")).collect();
        let head = match form {
            RowOutputFormat::Lines | RowOutputFormat::Array => {
                json!({ "queryId": id, "columnNames": names, "columnTypes": types })
            }
            RowOutputFormat::Objects => {
                json!({ "header": { "queryId": id.unwrap_or("query"), "schema": schema.join(", ") } })
            }
        };
        let (to, body) = Body::in_pieces();
        let content_type = if form == RowOutputFormat::Lines { "application/vnd.ksqlapi.delimited.v1" } else { JSON };
        let open = if form == RowOutputFormat::Lines { "" } else { "[" };
        let types = columns.iter().map(|(_, of)| of.clone()).collect();
        let rows = Rows { form, types, out: format!("{open}{head}"), count: 0, to, begun: None };
        (rows, Response { status: 200, content_type: Some(content_type.to_owned()), body })
    }

    pub(super) fn tell_when_begun(&mut self, begun: QueryStartSender) {
        self.begun = Some(begun);
    }

    /// Returns a future that completes when the client disconnects.
    pub(super) fn gone(&self) -> impl Future<Output = ()> + use<> {
        let to = self.to.clone();
        async move { to.closed().await }
    }

    fn next(&mut self, text: &str) {
        self.out.push_str(if self.form == RowOutputFormat::Lines { "\n" } else { ",\n" });
        self.out.push_str(text);
    }

    pub(super) fn take(&mut self, row: &[Value]) {
        self.count += 1;
        let cells: Vec<String> =
            row.iter().zip(&self.types).map(|(value, of)| sql_planner::to_readable_json(value, of)).collect();
        let cells = cells.join(",");
        match self.form {
            RowOutputFormat::Lines | RowOutputFormat::Array => self.next(&format!("[{cells}]")),
            RowOutputFormat::Objects => self.next(&format!("{{\"row\":{{\"columns\":[{cells}]}}}}")),
        }
    }

    /// Ends the response, with an optional final message.
    pub(super) async fn end(&mut self, last: Option<Json>) -> Result<(), Error> {
        if let Some(last) = last {
            self.next(&last.to_string());
        }
        self.out.push_str(if self.form == RowOutputFormat::Lines { "\n" } else { "]\n" });
        self.flush().await
    }

    /// Ends the response according to the query's outcome. An error before the first row is returned instead of the
    /// response.
    pub(super) async fn finish(&mut self, answered: Result<(), Error>, is_cut: bool) -> Result<(), Error> {
        let last = match answered {
            Err(error) => {
                if let Some(begun) = self.begun.take() {
                    // Ignore the error if the client has disconnected.
                    drop(begun.send(Err(error)));
                    return Ok(());
                }
                let told = json!({ "@type": "generic_error", "error_code": FAILED, "message": error.to_string() });
                Some(if self.form == RowOutputFormat::Objects { json!({ "errorMessage": told }) } else { told })
            }
            Ok(()) if is_cut && self.form == RowOutputFormat::Objects => {
                Some(json!({ "finalMessage": "Limit Reached" }))
            }
            Ok(()) => None,
        };
        self.end(last).await
    }
}

impl Sink for Rows {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        self.take(row);
        if self.out.len() > ANSWER_BYTES_MAX {
            return Err(Error::said("the response exceeds 256 MiB; add LIMIT or a WHERE condition"));
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        if let Some(begun) = self.begun.take() {
            // A disconnected client is detected when the rows are sent.
            drop(begun.send(Ok(())));
        }
        let piece = std::mem::take(&mut self.out);
        if piece.is_empty() { Ok(()) } else { self.to.send(piece.into()).await.map_err(|_| Error::Gone) }
    }

    fn count(&self) -> usize {
        self.count
    }
}
