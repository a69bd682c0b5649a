//! Runs one read-only SQL statement for the web console, with the permissions of the user who submitted it. The console
//! uses this only if the cluster has no SQL server.
//!
//! Each statement runs in a separate process, so that it cannot exhaust the memory of the console or the schema
//! registry.

mod cluster_authorizer;

use auth::{Credentials, Secret};
use cli_common::output::{self, Failure};
use cli_common::sql::{
    CONSOLE_ROWS_MAX, ConsoleCredentials, ConsoleStatement, NO_SQL_SERVER, console_row_limit_line,
};
use cli_common::time::now_ms;
use cluster_authorizer::{ClusterAuthorizer, console_users};
use serde_json::{Value as Json, json};
use sql_planner::{Catalog, StatementOutcome, Type, Value};
use sql_server::{BuiltInRegistry, Error, QueryTimeouts, RowSink, Session, StatementResult};
use std::sync::Arc;
use std::time::Duration;

const CONSOLE_QUERY_TIMEOUTS: QueryTimeouts = QueryTimeouts {
    stall_timeout: Duration::from_secs(30),
    push_idle_timeout: None,
};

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

/// Authenticates the console's user, and runs one statement with that user's permissions.
async fn run_statement(request: ConsoleStatement) -> Result<(), Failure> {
    let credentials = request.credentials.map(to_credentials);
    let user = console_users(&request.access)?
        .authenticate(credentials.clone(), request.host)
        .await
        .map_err(|error| Failure::msg(error.message))?;

    let cluster = request.access.cluster()?;
    let client = match user.client() {
        Some(client) => client.clone(),
        None => schema_registry::connect(cluster.clone(), "thalweg-console").await,
    };

    // The registry is read with the console's identity, so the user's permissions are checked for each schema.
    let authorizer = ClusterAuthorizer::new(request.access.clone(), credentials);
    let sql_user = sql_server::User {
        principal: user.to_string(),
        host: request.host,
    };
    let schemas = BuiltInRegistry::new(cluster).for_user(sql_user, Arc::new(authorizer));

    let mut catalog = Catalog::new(now_ms).with_schema_lookup(schemas);
    // Leave half of the memory to the rest of the process, so that a large query spills or fails with a message.
    catalog.set_property(
        "statement_memory_limit",
        &format!("{}kB", request.memory_bytes_max / 2 / 1024),
    );

    let session = Session::new(client, catalog, CONSOLE_QUERY_TIMEOUTS);
    match execute_statement(session, &request.statement).await {
        Err(Error::InvalidStatement(invalid)) => Err(Failure::msg(
            invalid.with_statement_text(&request.statement),
        )),
        outcome => Ok(outcome?),
    }
}

fn to_credentials(ConsoleCredentials { user, secret }: ConsoleCredentials) -> Credentials {
    match user {
        Some(user) => Credentials::Password {
            user,
            password: Secret::new(secret),
            is_token: false,
        },
        None => Credentials::Bearer(Secret::new(secret)),
    }
}

/// Runs a statement. The console has checked that it changes nothing.
async fn execute_statement(mut session: Session, statement: &str) -> Result<(), Error> {
    match session.execute(statement).await? {
        StatementResult::Rows(query) => write_query_result(query).await,
        StatementResult::Listing { columns, rows } => {
            write_json_line(&json!({"columns": columns}))?;
            for row in &rows {
                write_json_line(&json!(row))?;
            }
            Ok(())
        }
        StatementResult::Local(StatementOutcome::Queries) => write_json_line(
            &json!({"message": "the cluster has no SQL server, so no queries are running"}),
        ),
        StatementResult::Done { .. } | StatementResult::Copy(_) | StatementResult::Local(_) => {
            Err(Error::Other(NO_SQL_SERVER.to_owned()))
        }
    }
}

/// Writes the topics that a query reads, then its rows, then its warnings.
async fn write_query_result(query: sql_server::Query) -> Result<(), Error> {
    write_json_line(&json!({"topics": query.topics()}))?;

    let mut rows = JsonRowWriter::new(&query.columns(), query.is_continuous())?;
    let warnings = match query.run(&mut rows).await {
        Err(Error::Disconnected) if rows.is_full() => {
            return write_json_line(&console_row_limit_line());
        }
        result => result?,
    };

    for warning in &warnings {
        write_json_line(&json!({"warning": warning}))?;
    }
    Ok(())
}

fn write_json_line(line: &Json) -> Result<(), Error> {
    output::print_json_line(line).map_err(|_| Error::Disconnected)
}

/// Writes the rows of a query result as JSON arrays, as the SQL server does.
struct JsonRowWriter {
    types: Vec<Type>,
    is_continuous: bool,
    count: usize,
}

impl JsonRowWriter {
    fn new(columns: &[(String, Type)], is_continuous: bool) -> Result<JsonRowWriter, Error> {
        let (names, types): (Vec<String>, Vec<Type>) = columns.iter().cloned().unzip();
        let type_names: Vec<String> = types.iter().map(Type::to_string).collect();
        write_json_line(
            &json!({"columns": names, "types": type_names, "is_continuous": is_continuous}),
        )?;
        Ok(JsonRowWriter {
            types,
            is_continuous,
            count: 0,
        })
    }

    fn is_full(&self) -> bool {
        !self.is_continuous && self.count >= CONSOLE_ROWS_MAX
    }
}

impl RowSink for JsonRowWriter {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        if self.is_full() {
            return Err(Error::Disconnected);
        }
        self.count += 1;

        let cells: Vec<String> = row
            .iter()
            .zip(&self.types)
            .map(|(value, data_type)| sql_planner::to_readable_json(value, data_type))
            .collect();
        output::print_line(format_args!("[{}]", cells.join(","))).map_err(|_| Error::Disconnected)
    }

    async fn flush(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn row_count(&self) -> usize {
        self.count
    }
}
