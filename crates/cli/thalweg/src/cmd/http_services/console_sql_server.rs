//! Sends the console's SQL statements to the cluster's SQL server, with the credentials of the console's user.

use auth::Secret;
use cli_common::output::Failure;
use cli_common::sql::{CONSOLE_ROWS_MAX, FORWARDING_SECRET_SETTING, console_row_limit_line};
use cli_common::sql_client::{
    JsonRowEncoder, ResultPart, SqlServer, StatementResponse, find_server, json_cells, strings,
};
use config::Properties;
use console::{MaskingRules, SqlRequest};
use http_server::BodySender;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use supervisor::ClusterAccess;

/// The setting that holds the URL of the console's SQL server. Without it, the console asks the brokers.
pub(crate) const SQL_SERVER_SETTING: &str = "sql.server.url";
/// The maximum size of one result row.
pub(super) const ROW_BYTES_MAX: usize = 1 << 20;
const LOGIN_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Selects the SQL server for a statement.
pub(super) struct SqlServerLocator {
    url: Option<String>,
    /// Set if `url` is the SQL server of the console's own node.
    forwarding_secret: Option<Secret>,
    /// Whether the console must report its user's address. Only the SQL server of its own node trusts that report.
    needs_forwarding: bool,
    tls_configs: BTreeMap<String, String>,
}

impl SqlServerLocator {
    /// Creates a locator from the console's `settings`, which have a forwarding secret if its node runs a SQL server.
    pub(super) fn new(access: &ClusterAccess, settings: &Properties) -> SqlServerLocator {
        let forwarding_secret = settings.get(FORWARDING_SECRET_SETTING).map(Secret::new);
        let mut tls_configs = access.service.properties.clone();
        if forwarding_secret.is_some() {
            // The node's own server is reached at its bound address, which the node's certificate need not name.
            tls_configs.extend(access.tls.clone().unwrap_or_default());
            tls_configs.insert(
                "ssl.endpoint.identification.algorithm".to_owned(),
                String::new(),
            );
        }

        let url = settings.get(SQL_SERVER_SETTING).map(str::to_owned);
        SqlServerLocator {
            url,
            forwarding_secret,
            needs_forwarding: access.acts_for_users,
            tls_configs,
        }
    }

    /// Returns a SQL server that runs statements as the request's user, or `None` if the cluster has no SQL server.
    pub(super) async fn locate(&self, request: &SqlRequest) -> Result<Option<SqlServer>, Failure> {
        let Some(server) = self.find(request).await? else {
            return Ok(None);
        };

        let is_on_own_node = self.forwarding_secret.is_some();
        if request.credentials.is_none() || is_on_own_node {
            return Ok(Some(server));
        }

        let checked = tokio::time::timeout(LOGIN_CHECK_TIMEOUT, server.is_authenticated()).await;
        let checked = checked
            .map_err(|_| Failure::msg(format!("SQL server {} does not respond", server.url())))?;
        let is_authenticated = checked.map_err(|error| Failure::msg(error.message))?;
        if !is_authenticated {
            return Err(Failure::msg(format!(
                "SQL server {} does not authenticate users, so it would run your statements with its own permissions. \
                 Use the SQL server of a node that was started with --sql",
                server.url()
            )));
        }
        Ok(Some(server))
    }

    async fn find(&self, request: &SqlRequest) -> Result<Option<SqlServer>, Failure> {
        let config = |name: &str| self.tls_configs.get(name).cloned();
        if let Some(url) = &self.url {
            let server = SqlServer::new(url, &config, request.credentials.as_ref())?;
            return Ok(Some(match &self.forwarding_secret {
                Some(secret) => server.forwarding_for(request.host, secret),
                None => server,
            }));
        }

        let found = find_server(&request.client, &config, request.credentials.as_ref()).await?;
        if found.is_some() && self.needs_forwarding {
            return Err(Failure::msg(
                "this node runs no SQL server, and the server of another node could not apply the ACLs for your \
                 address. Start this node with --sql, or open the console of a node that was",
            ));
        }
        Ok(found)
    }
}

/// Runs a statement on `server`, and forwards its result to the browser.
pub(super) async fn execute(
    server: &SqlServer,
    request: &SqlRequest,
    lines: &BodySender,
) -> io::Result<()> {
    let body = json!({
        "sql": request.statement,
        "properties": request.settings["properties"],
        "sessionVariables": request.settings["sessionVariables"],
    });
    if !request.masks.is_empty() {
        check_plan(server, request, &body).await?;
    }

    let mut response = start(server, &body).await?;
    check_topics(&strings(&response.header["topics"]), &request.masks)?;

    let is_continuous = response.header["queryId"].is_string();
    if let Some(columns) = response.header.get("columnNames") {
        let types = &response.header["columnTypes"];
        let header = json!({"columns": columns, "types": types, "is_continuous": is_continuous});
        send_line(lines, header).await?;
    }

    let max_rows = if is_continuous {
        None
    } else {
        Some(CONSOLE_ROWS_MAX)
    };
    let end = forward_rows(&mut response, max_rows, lines).await?;

    if response.header["kind"] == "done" {
        let settings =
            json!({"properties": end["properties"], "sessionVariables": end["sessionVariables"]});
        let message = json!({"message": end["message"], "settings": settings});
        send_line(lines, message).await?;
    }
    for warning in strings(&end["warnings"]) {
        send_line(lines, json!({"warning": warning})).await?;
    }
    Ok(())
}

/// Forwards the rows of a result. Returns its last line, or null if it has more than `max_rows` rows.
async fn forward_rows(
    response: &mut StatementResponse,
    max_rows: Option<usize>,
    lines: &BodySender,
) -> io::Result<Value> {
    let encoder = JsonRowEncoder::new(&strings(&response.header["columnNames"]));
    let mut row_count = 0;

    loop {
        match response.next_part().await.map_err(io::Error::other)? {
            ResultPart::Row(_) if max_rows == Some(row_count) => {
                send_line(lines, console_row_limit_line()).await?;
                return Ok(Value::Null);
            }
            ResultPart::Row(row) => {
                send_line(lines, row_line(&encoder, &row)?).await?;
                row_count += 1;
            }
            ResultPart::Data(_) => {
                return Err(io::Error::other(
                    "the console cannot save files; use `thalweg sql`",
                ));
            }
            ResultPart::End(end) => return Ok(end),
        }
    }
}

/// Converts a JSON array to the browser's line, which has the text of each cell and the object for the download.
pub(super) fn row_line(encoder: &JsonRowEncoder, row: &str) -> io::Result<Value> {
    let cells = json_cells(row);

    let mut texts: Vec<Option<String>> = Vec::new();
    for cell in &cells {
        let is_text_or_null = cell.starts_with('"') || *cell == "null";
        texts.push(if is_text_or_null {
            serde_json::from_str(cell)?
        } else {
            Some((*cell).to_owned())
        });
    }

    Ok(json!({"row": texts, "json": encoder.encode(&cells)}))
}

pub(super) async fn send_line(lines: &BodySender, line: Value) -> io::Result<()> {
    lines
        .send(format!("{line}\n").into())
        .await
        .map_err(io::Error::other)
}

/// Checks the topics of a query before it reads anything, because even its error could reveal a masked value.
async fn check_plan(server: &SqlServer, request: &SqlRequest, body: &Value) -> io::Result<()> {
    let Some(prefix) = explain_prefix(&request.statement)? else {
        return Ok(());
    };

    let mut explain = body.clone();
    explain["sql"] = json!(format!("{prefix}{}", request.statement));

    let explain_error = match server.execute(&explain, ROW_BYTES_MAX).await {
        Ok(plan) => return check_topics(&strings(&plan.header["topics"]), &request.masks),
        Err(error) => error,
    };

    // If a query is malformed, the parser takes its first word for the name of a table to explain, and reports the
    // wrong error. Only the query itself gives the right one. Any other outcome is discarded, because it could reveal a
    // value.
    if explain_error.is_syntax_error
        && let Err(error) = server.execute(body, ROW_BYTES_MAX).await
        && error.is_syntax_error
    {
        return Err(io::Error::other(error.message));
    }

    let message = explain_error.message;
    Err(io::Error::other(
        without_prefix(&message, prefix).unwrap_or(message),
    ))
}

/// Returns the words that turn a query into an EXPLAIN statement, or `None` if `statement` is not a query. Fails for an
/// EXPLAIN statement that could run its query.
fn explain_prefix(statement: &str) -> io::Result<Option<&'static str>> {
    let statement = statement.trim_start().to_ascii_uppercase();
    let could_run_query = statement.contains("ANALYZE") || statement.contains("${");
    if statement.starts_with("EXPLAIN") && could_run_query {
        return Err(io::Error::other(
            "this console masks fields, so EXPLAIN supports neither ANALYZE nor variables",
        ));
    }

    // Directly after EXPLAIN, a parenthesis would start a list of options, and ANALYZE would run the query.
    if statement.starts_with('(') {
        return Ok(Some("EXPLAIN VERBOSE "));
    }

    let is_query = ["SELECT", "TABLE", "VALUES", "WITH"]
        .iter()
        .any(|first| statement.starts_with(*first));
    Ok(is_query.then_some("EXPLAIN "))
}

/// Rewrites an error of the form `line 1:COLUMN: ..` for a statement that was sent with `prefix`, so that it refers to
/// the statement as the user wrote it. Returns `None` for any other error.
fn without_prefix(message: &str, prefix: &str) -> Option<String> {
    let (column, rest) = message.strip_prefix("line 1:")?.split_once(':')?;
    let column: usize = column.parse().ok()?;
    let column = column.saturating_sub(prefix.len()).max(1);

    // The message may end with the statement's line and a caret below it.
    let caret = format!("{}^", " ".repeat(prefix.len()));
    let rest = match rest.strip_suffix(&caret) {
        Some(quoted) => format!("{}^", quoted.replacen(&format!("\n  {prefix}"), "\n  ", 1)),
        None => rest.to_owned(),
    };
    Some(format!("line 1:{column}:{rest}"))
}

async fn start(server: &SqlServer, body: &Value) -> io::Result<StatementResponse> {
    let started = server.execute(body, ROW_BYTES_MAX).await;
    started.map_err(|error| {
        if error.is_forbidden {
            io::Error::new(io::ErrorKind::PermissionDenied, error.message)
        } else {
            io::Error::other(error.message)
        }
    })
}

/// Fails if the console is configured to hide fields in one of `topics`.
pub(super) fn check_topics(topics: &[String], masks: &MaskingRules) -> io::Result<()> {
    match topics.iter().find(|topic| masks.applies_to(topic)) {
        Some(topic) => Err(io::Error::other(format!(
            "topic {topic} has masked fields, so it cannot be queried from this console"
        ))),
        None => Ok(()),
    }
}
