//! Runs the console's SQL statements on the cluster's SQL server. If the cluster has none, each read-only statement
//! runs in its own `thalweg-sql` process.

use super::console_sql_server::{
    self, ROW_BYTES_MAX, SqlServerLocator, check_topics, row_line, send_line,
};
use auth::Credentials;
use cli_common::output::Failure;
use cli_common::sql::{ConsoleCredentials, ConsoleStatement, NO_SQL_SERVER};
use cli_common::sql_client::{JsonRowEncoder, strings};
use config::Properties;
use console::{ListingFuture, MaskingRules, SqlExecutor, SqlRequest, StatementFuture};
use http_server::BodySender;
use serde_json::Value;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use std::{fmt, io};
use supervisor::ClusterAccess;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdout, Command};

/// The maximum number of statements that run concurrently.
const MAX_CONCURRENT_STATEMENTS: usize = 16;
/// The maximum number of concurrent statements per user, or per address if unauthenticated.
const MAX_STATEMENTS_PER_USER: usize = 4;
/// The memory limit of one statement's process, unless that is more than a quarter of the available memory.
const MEMORY_BYTES_MAX: usize = 512 << 20;
const LISTING_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct ConsoleSqlExecutor {
    locator: Arc<SqlServerLocator>,
    access: ClusterAccess,
    /// One entry for each running statement, holding the user name or address that the statement counts against.
    running_statement_owners: Mutex<Vec<Weak<String>>>,
}

impl ConsoleSqlExecutor {
    pub(super) fn new(access: ClusterAccess, settings: &Properties) -> ConsoleSqlExecutor {
        let locator = Arc::new(SqlServerLocator::new(&access, settings));
        ConsoleSqlExecutor {
            locator,
            access,
            running_statement_owners: Mutex::default(),
        }
    }

    /// Reserves one of the concurrent statement slots for `owner`. The slot is released when the returned `Arc` is
    /// dropped.
    fn acquire_slot(&self, owner: String) -> io::Result<Arc<String>> {
        let mut running = self
            .running_statement_owners
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        running.retain(|slot| slot.strong_count() > 0);

        let owners = running.iter().filter_map(Weak::upgrade);
        let owner_statement_count = owners.filter(|other| **other == owner).count();
        if owner_statement_count >= MAX_STATEMENTS_PER_USER {
            return Err(io::Error::other(format!(
                "you are already running {MAX_STATEMENTS_PER_USER} statements; stop one first"
            )));
        }
        if running.len() >= MAX_CONCURRENT_STATEMENTS {
            return Err(io::Error::other(format!(
                "{MAX_CONCURRENT_STATEMENTS} statements are already running; retry later"
            )));
        }

        let slot = Arc::new(owner);
        running.push(Arc::downgrade(&slot));
        Ok(slot)
    }
}

impl fmt::Debug for ConsoleSqlExecutor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsoleSqlExecutor").finish_non_exhaustive()
    }
}

impl SqlExecutor for ConsoleSqlExecutor {
    fn execute(&self, request: SqlRequest, lines: BodySender) -> StatementFuture {
        let owner = if request.credentials.is_some() {
            request.principal.clone()
        } else {
            request.host.to_string()
        };
        let slot = self.acquire_slot(owner);
        let locator = Arc::clone(&self.locator);
        let access = self.access.clone();

        Box::pin(async move {
            let _slot = slot?;
            let server = locator.locate(&request).await.map_err(to_io_error)?;
            match server {
                Some(server) => console_sql_server::execute(&server, &request, &lines).await,
                None if request.is_read_only => execute_in_process(access, request, &lines).await,
                None => Err(io::Error::other(NO_SQL_SERVER)),
            }
        })
    }

    fn list(&self, request: SqlRequest) -> ListingFuture {
        let locator = Arc::clone(&self.locator);
        Box::pin(async move {
            let Some(server) = locator.locate(&request).await.map_err(to_io_error)? else {
                return Ok(None);
            };

            match tokio::time::timeout(LISTING_TIMEOUT, server.list(&request.statement)).await {
                Ok(listings) => listings
                    .map(Some)
                    .map_err(|error| io::Error::other(error.message)),
                Err(_) => Err(io::Error::other(format!(
                    "SQL server {} did not respond within {LISTING_TIMEOUT:?}; check its log",
                    server.url()
                ))),
            }
        })
    }
}

fn to_io_error(failure: Failure) -> io::Error {
    io::Error::other(failure.into_message())
}

/// Runs a statement in a new `thalweg-sql` process with limited memory, and forwards its result to `lines`.
async fn execute_in_process(
    access: ClusterAccess,
    request: SqlRequest,
    lines: &BodySender,
) -> io::Result<()> {
    let quarter = usize::try_from(telemetry::memory_limit_bytes() / 4).unwrap_or(usize::MAX);
    let memory_bytes_max = MEMORY_BYTES_MAX.min(quarter);
    let statement = ConsoleStatement {
        access,
        credentials: request.credentials.map(to_console_credentials),
        host: request.host,
        statement: request.statement,
        memory_bytes_max,
    };

    let mut command = Command::new(cli_common::sql::executable_path().map_err(to_io_error)?);
    command
        .arg("console-statement")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command.spawn()?;
    let mut input = child.stdin.take().expect("stdin is piped");
    let output = child.stdout.take().expect("stdout is piped");

    // Closing standard input marks the end of the request.
    input.write_all(&serde_json::to_vec(&statement)?).await?;
    drop(input);
    forward_results(output, &request.masks, lines).await?;

    match child.wait().await? {
        status if status.success() => Ok(()),
        status => Err(io::Error::other(format!(
            "the statement failed ({status}); note that each statement is limited to {} MiB of memory",
            memory_bytes_max >> 20
        ))),
    }
}

fn to_console_credentials(credentials: Credentials) -> ConsoleCredentials {
    match credentials {
        Credentials::Password { user, password, .. } => ConsoleCredentials {
            user: Some(user),
            secret: password.expose_secret().to_owned(),
        },
        Credentials::Bearer(token) => ConsoleCredentials {
            user: None,
            secret: token.expose_secret().to_owned(),
        },
    }
}

/// Forwards the result lines of a SQL statement to the browser, unless the statement reads a topic in which the console
/// is configured to hide fields.
async fn forward_results(
    output: ChildStdout,
    masks: &MaskingRules,
    lines: &BodySender,
) -> io::Result<()> {
    let mut output = BufReader::new(output);
    let mut encoder = JsonRowEncoder::new(&[]);

    while let Some(line) = read_line(&mut output).await? {
        if line.starts_with(b"[") {
            let row = str::from_utf8(&line).map_err(io::Error::other)?;
            send_line(lines, row_line(&encoder, row)?).await?;
            continue;
        }

        let control: Value = serde_json::from_slice(&line)?;
        if let Some(columns) = control.get("columns") {
            encoder = JsonRowEncoder::new(&strings(columns));
        }
        if let Some(message) = control["error"].as_str() {
            return Err(io::Error::other(message));
        }

        match control.get("topics") {
            Some(topics) => check_topics(&strings(topics), masks)?,
            None => lines.send(line.into()).await.map_err(io::Error::other)?,
        }
    }
    Ok(())
}

/// Returns the next complete line, or `None` at the end of the output. Fails if it exceeds [`ROW_BYTES_MAX`].
async fn read_line(output: &mut BufReader<ChildStdout>) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = output
        .take(ROW_BYTES_MAX as u64)
        .read_until(b'\n', &mut line)
        .await?;

    if line.ends_with(b"\n") {
        Ok(Some(line))
    } else if length == ROW_BYTES_MAX {
        Err(io::Error::other(
            "a row is larger than 1 MiB; select fewer columns, or use `thalweg sql`",
        ))
    } else {
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_has_texts_for_the_page_and_typed_values_for_the_download() {
        let names = ["N", "N", "OK", "TAGS", "A", "B"].map(str::to_owned);
        let row = r#"[9007199254740993,1.50,false,["a"],"null",null]"#;

        assert_eq!(
            row_line(&JsonRowEncoder::new(&names), row).unwrap(),
            serde_json::json!({
                "row": ["9007199254740993", "1.50", "false", r#"["a"]"#, "null", null],
                "json": r#"{"N":9007199254740993,"N_2":1.50,"OK":false,"TAGS":["a"],"A":"null","B":null}"#,
            })
        );
    }

    #[test]
    fn one_user_cannot_take_every_concurrent_statement_slot() {
        let processes = ConsoleSqlExecutor::new(ClusterAccess::default(), &Properties::default());
        let take = |owner: &str| processes.acquire_slot(owner.to_owned());
        let mut slots: Vec<_> = std::iter::from_fn(|| take("alice").ok()).collect();
        assert_eq!(slots.len(), MAX_STATEMENTS_PER_USER);
        assert!(take("bob").is_ok());
        slots.pop();
        assert!(take("alice").is_ok());
    }
}
