//! SQL in the console. The binary that starts the console provides the SQL engine.

pub(crate) mod audit;
mod catalog;
mod comments;

use crate::ConsoleService;
use crate::caller::Caller;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, NDJSON_CONTENT_TYPE, to_json_line};
use crate::sql_executor::{SqlRequest, StatementFuture};
use audit::{AuditedStatement, Decision};
use axum::http::Method;
use catalog::Catalog;
use comments::blank_leading_comments;
use http_server::{Body, BodySender, Response};
use serde::Serialize;
use serde_json::Value;
use std::io::ErrorKind;

/// The first words of the statements that change nothing in the cluster. A query may also start with a parenthesis.
const READ_ONLY_KEYWORDS: [&str; 14] = [
    "DEFINE", "DESCRIBE", "EXPLAIN", "LIST", "PRINT", "RESET", "SELECT", "SET", "SHOW", "TABLE",
    "UNDEFINE", "UNSET", "VALUES", "WITH",
];

/// The last line of a statement's response: an object whose only field is named after the variant.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum LastLine {
    End {},
    ErrorMessage(String),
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
        .queries_response(&caller)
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
    let Caller { service, ctx, .. } = &caller;
    let sql = service.settings.sql_executor()?;

    let statement = statement.ok_or_else(|| HttpError::bad_request("`statement` is missing"))?;
    let statement = blank_leading_comments(statement);
    let is_read_only = is_read_only(&statement);

    let change = (!is_read_only).then(|| AuditedStatement::new(caller.clone(), &statement));
    if let Some(change) = &change {
        if let Some(restriction) = reason_to_reject_changes(service, &method) {
            change.record(Decision::RejectedByConsole(restriction));

            let message =
                format!("only queries, SHOW, DESCRIBE and EXPLAIN can run: {restriction}");
            return Err(HttpError::new(403, message));
        }

        // Record the statement before it runs, because it can take effect even if it fails or the client disconnects.
        change.record(Decision::Submitted);
    }

    let request = SqlRequest {
        principal: ctx.user.to_string(),
        credentials: caller.credentials.clone(),
        host: caller.client_ip,
        client: ctx.client.clone(),
        statement,
        is_read_only,
        settings,
        masks: service.settings.masks.clone(),
    };
    let (lines, body) = Body::streamed();
    let execution = sql.execute(request, lines.clone());
    tokio::task::spawn_local(run_to_last_line(execution, lines, change));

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
async fn run_to_last_line(
    execution: StatementFuture,
    lines: BodySender,
    change: Option<AuditedStatement>,
) {
    let result = tokio::select! {
        result = execution => result,
        // Watch for the client to disconnect. Waiting for a write to fail is not enough, because a streaming query may
        // never produce a row to write.
        () = lines.closed() => return,
    };

    if let (Some(change), Err(error)) = (change, &result)
        && error.kind() == ErrorKind::PermissionDenied
    {
        change.record(Decision::DeniedByServer);
    }

    let last_line = match result {
        Ok(()) => LastLine::End {},
        Err(error) => LastLine::ErrorMessage(error.to_string()),
    };
    // Ignore the error if the client has disconnected.
    drop(lines.send(to_json_line(&last_line).into()).await);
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
