//! SQL in the console. The binary that starts the console provides the SQL engine.

use crate::ConsoleService;
use crate::masking::MaskingRules;
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, NDJSON_CONTENT_TYPE};
use auth::Credentials;
use http_server::{Body, BodySender, Response};
use serde_json::json;
use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;

/// A SQL statement and the user who submitted it.
pub struct SqlRequest {
    /// The user, such as `User:alice`.
    pub principal: String,
    /// The user's credentials, which the console has verified. `None` for an anonymous user.
    pub credentials: Option<Credentials>,
    /// The user's address.
    pub host: IpAddr,
    /// The read-only SQL statement.
    pub statement: String,
    /// The masking rules. Topics with masked fields cannot be queried.
    pub masks: MaskingRules,
}

/// The future that executes a SQL statement. If it fails, the error message is shown to the user.
pub type StatementFuture = Pin<Box<dyn Future<Output = std::io::Result<()>>>>;

/// A SQL engine. It streams a statement's results as JSON lines: first `{"columns": [..]}`, then one `{"row": [..]}`
/// per row, with each value as a string.
pub trait SqlExecutor: Send + Sync + fmt::Debug {
    /// Starts executing a statement. Stops early if the client disconnects.
    fn execute(&self, request: SqlRequest, lines: BodySender) -> StatementFuture;
}

pub(crate) fn execute(
    service: &ConsoleService,
    principal: String,
    credentials: Option<Credentials>,
    host: IpAddr,
    query: &Query,
) -> HandlerResult {
    let none = || HttpError::new(501, "SQL is not available: install the thalweg-sql executable next to thalweg");
    let sql = service.settings.sql.as_ref().ok_or_else(none)?;
    let statement = query.get("statement").ok_or_else(|| HttpError::bad_request("`statement` is missing"))?;
    let request = SqlRequest {
        principal,
        credentials,
        host,
        statement: statement.to_owned(),
        masks: service.settings.masks.clone(),
    };
    let (lines, body) = Body::streamed();
    let answering = sql.execute(request, lines.clone());
    tokio::task::spawn_local(async move {
        let last = tokio::select! {
            result = answering => match result {
                Ok(()) => json!({"end": {}}),
                Err(error) => json!({"error_message": error.to_string()}),
            },
            // Watch for the client to disconnect. Waiting for a write to fail is not enough, because a streaming query
            // may never produce a row to write.
            () = lines.closed() => return,
        };
        // Ignore the error if the client has disconnected.
        drop(lines.send(format!("{last}\n").into()).await);
    });
    Ok(Response { status: 200, content_type: Some(NDJSON_CONTENT_TYPE.to_owned()), body }.into())
}
