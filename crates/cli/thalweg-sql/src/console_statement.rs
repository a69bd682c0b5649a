//! Runs one read-only SQL statement for the web console, with the permissions of the user who submitted it.
//!
//! Each statement runs in a separate process, so that it cannot exhaust the memory of the console or the schema
//! registry.

use auth::{Credentials, Secret};
use cli_common::output::{self, Failure};
use cli_common::sql::{ConsoleCredentials, ConsoleStatement};
use cli_common::time::now_ms;
use client::Client;
use schema_registry::AuthenticatedUsers;
use serde_json::{Value as Json, json};
use sql_planner::{Catalog, StatementOutcome, Type, Value};
use sql_server::{BuiltInRegistry, Error, QueryTimeouts, RowSink, Session, read_stored_queries};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of rows sent to the browser.
const ROWS_MAX: usize = 10_000;
const CONSOLE_QUERY_TIMEOUTS: QueryTimeouts =
    QueryTimeouts { stall_timeout: Duration::from_secs(30), push_idle_timeout: None };

/// Reads a [`ConsoleStatement`] from standard input, and writes its result to standard output.
pub(crate) async fn run() -> Result<(), Failure> {
    supervisor::exit_with_parent().map_err(Failure::msg)?;
    let request: ConsoleStatement = serde_json::from_reader(std::io::stdin().lock())?;
    supervisor::limit_memory(request.memory_bytes_max).map_err(Failure::msg)?;
    match run_statement(request).await {
        Err(Failure::Message(message)) => output::print_json_line(&json!({"error": message})),
        outcome => outcome,
    }
}

async fn run_statement(request: ConsoleStatement) -> Result<(), Failure> {
    let credentials = request.credentials.map(|ConsoleCredentials { user, secret }| match user {
        Some(user) => Credentials::Password { user, password: Secret::new(secret), is_token: false },
        None => Credentials::Bearer(Secret::new(secret)),
    });
    // Anonymous users need no check here. If other machines can reach the web console, it has already rejected
    // anonymous users before starting this process.
    let users = AuthenticatedUsers::new("thalweg-console", "Console", request.access.auth_config()?, false);
    let user = users.authenticate(credentials, request.host).await.map_err(|error| Failure::msg(error.message))?;
    let cluster = request.access.cluster()?;
    let client = match user.client() {
        Some(client) => client.clone(),
        None => schema_registry::connect(cluster.clone(), "thalweg-console").await,
    };
    let catalog = Catalog::new(now_ms).with_schema_lookup(Arc::new(BuiltInRegistry::new(cluster)));
    match execute_statement(catalog, client, &request.statement).await {
        Err(Error::InvalidStatement(invalid)) => Err(Failure::msg(invalid.with_statement_text(&request.statement))),
        outcome => Ok(outcome?),
    }
}

async fn execute_statement(catalog: Catalog, client: Client, statement: &str) -> Result<(), Error> {
    let mut session = Session::new(client.clone(), catalog, CONSOLE_QUERY_TIMEOUTS);
    let message_error = |sentence: &str| Error::Other(sentence.to_owned());
    match session.execute(statement.trim()).await? {
        StatementOutcome::RunTransientQuery(transient_query) => {
            write_json_line(&json!({"topics": transient_query.topics()}))?;
            let mut rows = JsonRowWriter::new(&transient_query.columns)?;
            match session.run_query(&transient_query, &mut rows).await {
                Err(_) if rows.count >= ROWS_MAX => Ok(()),
                result => result,
            }
        }
        StatementOutcome::Row { columns, row } => {
            let mut rows = JsonRowWriter::new(&columns)?;
            rows.push(&row)
        }
        StatementOutcome::Table { columns, rows, .. } => write_table(&columns, rows),
        StatementOutcome::Topics => {
            let topics = client::Admin::new(client).list_topics().await?;
            let row = |topic: &client::TopicMetadata| vec![topic.name.clone(), topic.partitions.len().to_string()];
            write_table(&["Topic", "Partitions"], topics.iter().map(row).collect())
        }
        StatementOutcome::Queries => {
            let queries = read_stored_queries(&client).await?.into_iter();
            let row = |query: sql_server::StoredQuery| {
                let state = if query.is_paused { "paused" } else { "running" };
                vec![query.id, state.to_owned(), query.topic, query.application, query.statement]
            };
            write_table(&["Query", "State", "Writes", "Group", "Statement"], queries.map(row).collect())
        }
        StatementOutcome::Done(text) if text.is_empty() => Err(message_error("the statement returned no result")),
        StatementOutcome::Done(text) => write_table(&["Answer"], vec![vec![text]]),
        StatementOutcome::SourceDeclared(_)
        | StatementOutcome::ExplainQuery(_)
        | StatementOutcome::ControlQuery { .. }
        | StatementOutcome::StartPersistentQuery(_)
        | StatementOutcome::Insert(_)
        | StatementOutcome::AssertRecord(_)
        | StatementOutcome::DeleteTopic(_)
        | StatementOutcome::Print { .. } => Err(message_error(
            "the console supports only SELECT, SHOW and DESCRIBE; use `thalweg sql` for other statements",
        )),
    }
}

fn write_json_line(line: &Json) -> Result<(), Error> {
    output::print_json_line(line).map_err(|_| Error::Disconnected)
}

fn write_table(columns: &[&str], rows: Vec<Vec<String>>) -> Result<(), Error> {
    write_json_line(&json!({"columns": columns}))?;
    rows.iter().try_for_each(|row| write_json_line(&json!({"row": row})))
}

/// Writes the rows of a query result as JSON, with each value formatted as text.
struct JsonRowWriter {
    types: Vec<Type>,
    count: usize,
}

impl JsonRowWriter {
    fn new(columns: &[(String, Type)]) -> Result<JsonRowWriter, Error> {
        let (names, types): (Vec<String>, Vec<Type>) = columns.iter().cloned().unzip();
        write_json_line(&json!({"columns": names})).map(|()| JsonRowWriter { types, count: 0 })
    }
}

impl RowSink for JsonRowWriter {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        if self.count >= ROWS_MAX {
            return Err(Error::Disconnected);
        }
        self.count += 1;
        let texts: Vec<String> =
            row.iter().zip(&self.types).map(|(value, data_type)| sql_planner::to_text(value, data_type)).collect();
        write_json_line(&json!({"row": texts}))
    }

    async fn flush(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn row_count(&self) -> usize {
        self.count
    }
}
