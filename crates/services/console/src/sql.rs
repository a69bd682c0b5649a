//! SQL in the console. The binary that starts the console provides the SQL engine.

mod audit;
mod catalog;

use crate::ConsoleService;
use crate::caller::Caller;
use crate::masking::MaskingRules;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, NDJSON_CONTENT_TYPE, to_json_line};
use auth::Credentials;
use axum::http::Method;
use catalog::Catalog;
use client::Client;
use http_server::{Body, BodySender, Response};
use serde::Serialize;
use serde_json::Value;
use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;

/// The first words of the statements that change nothing in the cluster. A query may also start with a parenthesis.
const READ_ONLY_KEYWORDS: [&str; 14] = [
    "DEFINE", "DESCRIBE", "EXPLAIN", "LIST", "PRINT", "RESET", "SELECT", "SET", "SHOW", "TABLE",
    "UNDEFINE", "UNSET", "VALUES", "WITH",
];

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

/// The future that executes a SQL statement. If it fails, the error message is shown to the user.
pub type StatementFuture = Pin<Box<dyn Future<Output = std::io::Result<()>>>>;

/// The future of [`SqlExecutor::list`].
pub type ListingFuture = Pin<Box<dyn Future<Output = std::io::Result<Option<Value>>> + Send>>;

/// A SQL engine. It streams a statement's results as JSON lines: first `{"columns": [..]}`, which for a query also has
/// `types` and `is_continuous`, then one `{"row": [..]}` per row, with each value as a string or null. A statement
/// without rows returns `{"message": "..", "settings": {..}}`. Each warning follows as `{"warning": ".."}`.
pub trait SqlExecutor: Send + Sync + fmt::Debug {
    /// Starts executing a statement. Stops early if the client disconnects.
    fn execute(&self, request: SqlRequest, lines: BodySender) -> StatementFuture;

    /// Sends `SHOW` statements to the SQL server, and returns the response of ksqlDB's `POST /ksql`. Returns `None` if
    /// the cluster has no SQL server.
    fn list(&self, request: SqlRequest) -> ListingFuture;
}

/// The last line of a statement's response: an object whose only field is named after the variant.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum LastLine {
    End {},
    ErrorMessage(String),
}

fn executor(service: &ConsoleService) -> Result<&dyn SqlExecutor, HttpError> {
    service
        .settings
        .sql
        .as_deref()
        .ok_or_else(|| HttpError::new(501, "this console does not provide SQL"))
}

pub(crate) async fn get_catalog(caller: Caller) -> HandlerResult {
    Catalog::load(&caller)
        .await?
        .sources_response(&caller.ctx)
        .await
}

pub(crate) async fn list_queries(caller: Caller) -> HandlerResult {
    Catalog::load(&caller)
        .await?
        .queries_response(&caller.ctx)
        .await
}

pub(crate) async fn execute_from_link(caller: Caller, query: Query) -> HandlerResult {
    execute(caller, query.get("statement"), Value::Null, Method::GET)
}

pub(crate) async fn execute_from_body(caller: Caller, JsonBody(body): JsonBody) -> HandlerResult {
    let statement = body["statement"].as_str();
    execute(caller, statement, body["settings"].clone(), Method::POST)
}

/// Starts a statement and streams its results. A statement that can change the cluster is audited, and may be rejected.
fn execute(
    caller: Caller,
    statement: Option<&str>,
    settings: Value,
    method: Method,
) -> HandlerResult {
    let Caller {
        service,
        ctx,
        client_ip,
        credentials,
    } = caller;
    let sql = executor(&service)?;

    let statement = statement.ok_or_else(|| HttpError::bad_request("`statement` is missing"))?;
    let statement = blank_leading_comments(statement);
    let is_read_only = is_read_only(&statement);

    if !is_read_only {
        let restriction = reason_to_reject_changes(&service, &method);
        // Record the statement before it runs, because it can take effect even if it fails or the client disconnects.
        audit::record(&service, &ctx, client_ip, &statement, restriction.is_none());

        if let Some(restriction) = restriction {
            let message =
                format!("only queries, SHOW, DESCRIBE and EXPLAIN can run: {restriction}");
            return Err(HttpError::new(403, message));
        }
    }

    let request = SqlRequest {
        principal: ctx.user.to_string(),
        credentials,
        host: client_ip,
        client: ctx.client.clone(),
        statement,
        is_read_only,
        settings,
        masks: service.settings.masks.clone(),
    };
    let (lines, body) = Body::streamed();
    let execution = sql.execute(request, lines.clone());
    tokio::task::spawn_local(run_to_last_line(execution, lines));

    Ok(Response {
        status: 200,
        content_type: Some(NDJSON_CONTENT_TYPE.to_owned()),
        body,
    })
}

fn reason_to_reject_changes(service: &ConsoleService, method: &Method) -> Option<&'static str> {
    if service.settings.is_read_only {
        Some("this console was started in read-only mode")
    } else if !service.settings.masks.is_empty() {
        // A persistent query or an export could copy masked fields to a place where they are visible.
        Some("this console masks fields")
    } else if method == Method::GET {
        // Any web page can link to a GET request.
        Some("the statement came from a link or a GET request (press Run, or use POST)")
    } else {
        None
    }
}

/// Runs a statement and sends its outcome, unless the client disconnects first.
async fn run_to_last_line(execution: StatementFuture, lines: BodySender) {
    let result = tokio::select! {
        result = execution => result,
        // Watch for the client to disconnect. Waiting for a write to fail is not enough, because a streaming query may
        // never produce a row to write.
        () = lines.closed() => return,
    };

    let last_line = match result {
        Ok(()) => LastLine::End {},
        Err(error) => LastLine::ErrorMessage(error.to_string()),
    };
    // Ignore the error if the client has disconnected.
    drop(lines.send(to_json_line(&last_line).into()).await);
}

/// Replaces the comments before a statement's first word with spaces, so that the SQL engine sees the same first word
/// as [`is_read_only`], however it reads comments.
fn blank_leading_comments(statement: &str) -> String {
    let rest = skip_comments(statement);
    let skipped = &statement[..statement.len() - rest.len()];
    skipped
        .chars()
        .map(|c| if c == '\n' { c } else { ' ' })
        .chain(rest.chars())
        .collect()
}

/// Returns `text` without its leading whitespace and comments.
fn skip_comments(text: &str) -> &str {
    let mut rest = text.trim_start();
    loop {
        let comment = match rest.get(..2) {
            Some("--") => rest[2..].split_once('\n'),
            Some("/*") => rest[2..].split_once("*/"),
            _ => None,
        };
        let Some((_, after)) = comment else {
            return rest;
        };
        rest = after.trim_start();
    }
}

/// Returns whether a statement without leading comments changes nothing. The engine runs only one statement at a time.
fn is_read_only(statement: &str) -> bool {
    let statement = statement.trim_start();
    let word = statement
        .split(|c: char| c.is_whitespace() || matches!(c, '(' | '*' | ';'))
        .next()
        .unwrap_or_default();

    statement.starts_with('(')
        || READ_ONLY_KEYWORDS
            .iter()
            .any(|keyword| keyword.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::{blank_leading_comments, is_read_only};

    #[test]
    fn comments_and_variables_cannot_disguise_a_change_as_a_query() {
        let check = |statement: &str| is_read_only(&blank_leading_comments(statement));
        for query in [
            "select* FROM t",
            " -- DROP\n/* DROP */ SHOW TABLES;",
            "(SELECT 1) UNION (SELECT 2)",
        ] {
            assert!(check(query), "{query}");
        }
        for change in [
            "DROP TABLE t",
            "/* SELECT */ DROP TABLE t",
            "${verb} TABLE t",
            "COPY t TO 'f'",
            "/* SELECT",
            "",
        ] {
            assert!(!check(change), "{change}");
        }
        assert_eq!(
            blank_leading_comments("/* /* */\nSELECT */ DROP"),
            "        \nSELECT */ DROP"
        );
    }
}
