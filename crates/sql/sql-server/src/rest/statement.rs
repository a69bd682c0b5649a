//! `POST /statement`: runs one statement of any kind, and the task that streams a result for any endpoint.

use super::rows::{ResultHeader, RowOutputFormat, RowResponseWriter};
use super::{RestError, RestRequest, SqlRestServer, StatementRequestBody};
use crate::error::Error;
use crate::interrupt::interruptible;
use crate::query_feed::RowSink;
use crate::session::{Session, StatementResult};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_server::Response;
use schema_registry::User;
use serde_json::{Value as Json, json};
use sql_planner::{Interrupt, Type, Value};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The bytes of a `COPY` file in one line of the response. Lines are short, because a client buffers a whole line.
const COPY_BYTES_PER_LINE: usize = 48 << 10;

impl SqlRestServer {
    /// Handles `POST /statement`.
    pub(super) async fn execute_one(
        self: Arc<Self>,
        call: RestRequest,
    ) -> Result<Response, RestError> {
        let request = StatementRequestBody::parse(&call.body)?;
        let mut session = self.session(&call).await?;
        request.apply_to_session(&mut session);

        let to_rest_error =
            |error: Error| RestError::for_statement(&error, &request.statement, Vec::new());
        let result = session
            .execute(&request.statement)
            .await
            .map_err(to_rest_error)?;

        let format = RowOutputFormat::Statement {
            has_text_cells: request.has_text_cells,
        };
        self.stream_result(&call.user, session, result, format)
            .await
            .map_err(to_rest_error)
    }

    /// Starts a task that streams a result until it ends or the client disconnects. Returns the HTTP response as soon
    /// as streaming has started, without waiting for the query to finish.
    pub(super) async fn stream_result(
        self: Arc<Self>,
        user: &User,
        session: Session,
        result: StatementResult,
        format: RowOutputFormat,
    ) -> Result<Response, Error> {
        let principal = user.to_string();
        let (id, limit) = match &result {
            StatementResult::Rows(query) if query.is_continuous() => {
                (Some(self.next_push_query_id()), query.continuous_limit())
            }
            _ => (None, None),
        };

        let (mut rows, response) =
            RowResponseWriter::new(format, &result_header(&result), id.as_deref());
        let (started_tx, started_rx) = oneshot::channel();
        rows.notify_on_start(started_tx);

        let mut closed = None;
        if let Some(id) = &id {
            // Send the result header immediately, because a push query may not produce its first row for a long time.
            rows.flush().await?;
            closed = Some(self.register_push_query(&principal, id));
        }
        let stopped = wait_until_stopped(rows.wait_for_disconnect(), closed);

        fair_share::spawn(user.account(), async move {
            let summary =
                run_until_stopped(write_result(&session, result, &mut rows), stopped).await;
            let limit_reached = limit.is_some_and(|limit| rows.row_count() >= limit);
            if let Err(error) = rows.finish_with_result(summary, limit_reached).await {
                tracing::debug!(%error, "the client disconnected before the query response was complete");
            }
            if let Some(id) = id {
                self.push_queries.lock().remove(&(principal, id));
            }
        });

        match started_rx.await {
            Ok(Err(error)) => Err(error),
            Ok(Ok(())) | Err(_) => Ok(response),
        }
    }

    fn next_push_query_id(&self) -> String {
        let number = self.queries.fetch_add(1, Ordering::Relaxed) + 1;
        format!("transient_{number}")
    }

    /// Lets `principal` close the push query `id`. The returned channel completes when that happens.
    fn register_push_query(&self, principal: &str, id: &str) -> oneshot::Receiver<()> {
        let (close, closed) = oneshot::channel();
        self.push_queries
            .lock()
            .insert((principal.to_owned(), id.to_owned()), close);
        closed
    }
}

/// Returns an error when the client disconnects, or an empty summary when the push query is `closed`.
async fn wait_until_stopped(
    disconnected: impl Future<Output = ()>,
    closed: Option<oneshot::Receiver<()>>,
) -> Result<Json, Error> {
    let Some(closed) = closed else {
        disconnected.await;
        return Err(Error::Disconnected);
    };

    tokio::select! {
        () = disconnected => Err(Error::Disconnected),
        _ = closed => Ok(json!({ "warnings": [] })),
    }
}

/// Returns the result of `work`, or interrupts it and returns that of `stopped` if that completes first.
async fn run_until_stopped<T: Send + 'static>(
    work: impl Future<Output = T>,
    stopped: impl Future<Output = T> + Send + 'static,
) -> T {
    // The watcher is a task of the service's thread, so it runs even while `work` is computing.
    let interrupt = Interrupt::default();
    let on_stop = interrupt.clone();
    let mut watcher = JoinSet::new();
    watcher.spawn(async move {
        let result = stopped.await;
        on_stop.raise();
        result
    });

    let joined = tokio::select! {
        joined = watcher.join_next() => joined,
        result = interruptible(interrupt.clone(), work) => {
            if !interrupt.is_raised() {
                return result;
            }
            // `work` may have ended only because it was interrupted, so the watcher's result applies.
            watcher.join_next().await
        }
    };

    match joined {
        Some(Ok(result)) => result,
        // The service is shutting down, and is about to drop this task too.
        Some(Err(_)) | None => std::future::pending().await,
    }
}

fn result_header(result: &StatementResult) -> ResultHeader {
    let (kind, columns, topics) = match result {
        StatementResult::Rows(query) => ("rows", query.columns(), query.topics()),
        StatementResult::Listing { columns, .. } => (
            "listing",
            columns
                .iter()
                .map(|name| (name.clone(), Type::String))
                .collect(),
            Vec::new(),
        ),
        StatementResult::Copy(_) => ("copy", Vec::new(), Vec::new()),
        StatementResult::Done { .. } | StatementResult::Local(_) => {
            ("done", Vec::new(), Vec::new())
        }
    };
    ResultHeader {
        kind,
        columns,
        topics,
    }
}

/// Writes the rows or the file of a result, and returns the fields of the response's last line.
async fn write_result(
    session: &Session,
    result: StatementResult,
    writer: &mut RowResponseWriter,
) -> Result<Json, Error> {
    match result {
        StatementResult::Rows(query) => {
            let warnings = query.run(writer).await?;
            Ok(json!({ "warnings": warnings }))
        }
        StatementResult::Listing { rows, .. } => {
            for row in rows {
                let values: Vec<Value> = row
                    .into_iter()
                    .map(|cell| Value::Text(cell.into()))
                    .collect();
                writer.push(&values)?;
            }
            Ok(json!({ "warnings": [] }))
        }
        StatementResult::Copy(mut output) => {
            while let Some(chunk) = output.next_chunk().await? {
                for part in chunk.chunks(COPY_BYTES_PER_LINE) {
                    writer.append_item(&json!({ "data": STANDARD.encode(part) }).to_string());
                    writer.flush().await?;
                }
            }
            Ok(json!({ "warnings": output.warnings(), "rowCount": output.row_count() }))
        }
        StatementResult::Done {
            message, warnings, ..
        } => Ok(json!({
            "warnings": warnings,
            "message": message,
            "properties": session.catalog.settings(),
            "sessionVariables": session.catalog.variables(),
        })),
        StatementResult::Local(_) => Err(Error::other(
            "this statement is not supported by the server",
        )),
    }
}
