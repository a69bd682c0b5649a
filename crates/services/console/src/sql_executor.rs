//! The interface through which the console uses a SQL engine.

use crate::masking::MaskingRules;
use auth::Credentials;
use client::Client;
use http_server::BodySender;
use serde_json::Value;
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
    /// The user's connection to the cluster.
    pub client: Client,
    /// The SQL statement, which the console's settings allow.
    pub statement: String,
    /// Whether the statement changes nothing in the cluster.
    pub is_read_only: bool,
    /// The `settings` that an earlier statement returned, or null.
    pub settings: Value,
    /// The masking rules. Topics with masked fields cannot be queried.
    pub masks: MaskingRules,
}

/// The future that executes a SQL statement. If it fails, the error message is shown to the user. The
/// error's kind is `PermissionDenied` if the user lacks a permission.
pub type StatementFuture = Pin<Box<dyn Future<Output = std::io::Result<()>>>>;

/// The future of [`SqlExecutor::list`].
pub type ListingFuture = Pin<Box<dyn Future<Output = std::io::Result<Option<Value>>> + Send>>;

/// A SQL engine. It streams a statement's results as JSON lines: first `{"columns": [..]}`, which for a query also has
/// `types` and `is_continuous`, then one `{"row": [..], "json": ".."}` per row. `row` has each value as a string or
/// null, and `json` is the line that `thalweg sql -o json` prints. A statement without rows returns
/// `{"message": "..", "settings": {..}}`. Each warning follows as `{"warning": ".."}`, with `"is_incomplete": true` if
/// rows were left out.
pub trait SqlExecutor: Send + Sync + fmt::Debug {
    /// Starts executing a statement. Stops early if the client disconnects.
    fn execute(&self, request: SqlRequest, lines: BodySender) -> StatementFuture;

    /// Sends `SHOW` statements to the SQL server, and returns the response of ksqlDB's `POST /ksql`. Returns `None` if
    /// the cluster has no SQL server.
    fn list(&self, request: SqlRequest) -> ListingFuture;
}
