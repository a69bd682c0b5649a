//! Serves Postgres clients such as `psql`, language drivers, and the tools built on those drivers.
//!
//! Access is read-only. If the cluster has users, a client authenticates as one of them and sees only what that user
//! may read. If the cluster has no users, the port should be reachable only from the local machine.
//!
//! Most queries run in Thalweg's SQL engine. Two kinds of queries run in a separate evaluator for the Postgres dialect:
//! queries on the system catalogs, and queries that Thalweg's SQL does not support.

mod login;
mod query_execution;
mod session_statements;

use crate::error::Error;
use crate::permissions::User;
use crate::session::Session;
use auth::CredentialStore;
use http_server::{BusyGuard, ConnectionStream, LimitError, Listener, ListenerLimits};
use login::HandshakeOutcome;
use network::TlsServer;
use pgwire::{CancelKey, Catalog, Column, Connection, Datum, FrontendRequest, PgType};
use query_execution::{CatalogVersion, ResultSet};
use session_statements::StatementWords;
use sql_planner::StatementOutcome;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

/// Maximum number of concurrent sessions. Matches the default of PostgreSQL's `max_connections`.
const SESSIONS_MAX: usize = 100;

/// Maximum total size of the buffered results when a client sends several statements in one Query message. If the limit
/// is exceeded, the client gets an error and the remaining statements are not run.
const MAX_SCRIPT_OUTPUT_BYTES: usize = 64 << 20;
/// Maximum number of bytes of pipelined client messages that are buffered while a statement runs.
const MAX_PIPELINED_BYTES: usize = 1 << 20;

/// Derives the connection limits of a Postgres listener from the HTTP limits. One IP address can use at most half of
/// the allowed sessions.
#[must_use]
pub fn postgres_limits(http: &ListenerLimits) -> ListenerLimits {
    let max_connections_per_address = http.max_connections_per_address.min(SESSIONS_MAX / 2);
    ListenerLimits { connections: SESSIONS_MAX, max_connections_per_address, ..http.clone() }
}

/// The state that all connections share.
struct PostgresServer {
    session: Session,
    credentials: Option<Arc<dyn CredentialStore + Send + Sync>>,
    tls: Option<Arc<TlsServer>>,
    /// The sessions by their cancellation keys.
    sessions: RefCell<BTreeMap<CancelKey, OpenSession>>,
}

struct OpenSession {
    user: Option<String>,
    /// Notified to cancel the session's running statement. The reference is weak, because the `Notify` is dropped when
    /// the session ends.
    cancel: Weak<Notify>,
}

/// Serves Postgres clients until the listener fails. If `credentials` is given, clients must authenticate. If `tls` is
/// given, clients can request TLS. Must run inside a `LocalSet`.
pub async fn serve_postgres(
    listener: Listener,
    session: Session,
    credentials: Option<Arc<dyn CredentialStore + Send + Sync>>,
    tls: Option<Arc<TlsServer>>,
) -> io::Error {
    let server = Rc::new(PostgresServer { session, credentials, tls, sessions: RefCell::default() });
    listener.accept_loop(move |stream| Rc::clone(&server).serve(stream)).await
}

impl PostgresServer {
    /// Admits a new session if the per-user, per-address and per-listener session limits allow it.
    fn admit_session(&self, stream: &ConnectionStream, user: Option<&str>) -> Result<BusyGuard, LimitError> {
        let mut sessions = self.sessions.borrow_mut();
        sessions.retain(|_, session| session.cancel.strong_count() > 0);
        let user_sessions =
            sessions.values().filter(|session| user.is_some() && session.user.as_deref() == user).count();
        if user_sessions >= SESSIONS_MAX / 2 {
            return Err(LimitError {
                status: 429,
                message: format!(
                    "too many sessions: this user already has {user_sessions} open; close one and try again"
                ),
            });
        }
        stream.connection().mark_busy()
    }

    async fn serve(self: Rc<Self>, stream: ConnectionStream) -> io::Result<()> {
        let host = stream.connection().address();
        // Generate the session's cancellation key. Clients treat `id` as a backend process ID and expect it to be
        // positive, so its sign bit is cleared below.
        let [id, secret] = [network::random_bytes(), network::random_bytes()].map(i32::from_be_bytes);
        let key = (id & i32::MAX, secret);
        let accounts = self.credentials.as_deref().map(|accounts| accounts as &dyn CredentialStore);
        match login::perform_handshake(stream, key, accounts, self.tls.clone()).await? {
            HandshakeOutcome::Session(mut stream, mut connection) => {
                let _busy = match self.admit_session(&stream, connection.user()) {
                    Ok(busy) => busy,
                    Err(rejected) => {
                        connection.output_buffer().clear();
                        connection.send_error("53300", &rejected.message, None);
                        return stream.write_all(connection.output_buffer()).await;
                    }
                };
                let cancelled = Rc::new(Notify::new());
                let open =
                    OpenSession { user: connection.user().map(str::to_owned), cancel: Rc::downgrade(&cancelled) };
                self.sessions.borrow_mut().insert(key, open);
                let user = User { principal: format!("User:{}", connection.user().unwrap_or("ANONYMOUS")), host };
                let client =
                    PostgresClient { session: self.session.clone().for_user(user), catalog: None, timeout: None };
                client.serve(stream, *connection, &cancelled).await
            }
            HandshakeOutcome::Cancel(key) => {
                if let Some(cancelled) = self.sessions.borrow().get(&key).and_then(|session| session.cancel.upgrade()) {
                    cancelled.notify_waiters();
                }
                Ok(())
            }
            HandshakeOutcome::Closed => Ok(()),
        }
    }
}

/// A connected Postgres client.
struct PostgresClient {
    session: Session,
    /// The cached Postgres catalog, with the version of the stream and table declarations from which it was built.
    catalog: Option<(CatalogVersion, Rc<Catalog>)>,
    /// The session's `statement_timeout` setting.
    timeout: Option<Duration>,
}

/// The result of a statement.
enum StatementResult {
    Rows(ResultSet),
    /// No rows, only the command tag.
    CommandComplete(&'static str),
    CopyOut(ResultSet, pgwire::CopyFormat),
}

/// Buffers the client's next messages while a statement runs, and returns when the client disconnects.
async fn read_until_closed(stream: &mut ConnectionStream, pipelined: &mut Vec<u8>) -> io::Result<()> {
    while pipelined.len() < MAX_PIPELINED_BYTES {
        if stream.read_buf(pipelined).await? == 0 {
            return Ok(());
        }
    }
    std::future::pending().await
}

impl PostgresClient {
    async fn serve(
        mut self,
        mut stream: ConnectionStream,
        mut connection: Connection,
        cancelled: &Notify,
    ) -> io::Result<()> {
        let (mut bytes, mut pipelined) = (vec![0; 16 * 1024], Vec::new());
        loop {
            while let Some(demand) = connection.next_request().map_err(io::Error::other)? {
                let is_script = matches!(demand, FrontendRequest::SimpleQuery(_));
                let is_cancelled = tokio::select! {
                    biased;
                    () = self.handle_request(demand, &mut connection) => false,
                    () = cancelled.notified() => true,
                    closed = read_until_closed(&mut stream, &mut pipelined) => return closed,
                };
                if is_cancelled {
                    connection.send_error("57014", "canceling statement due to user request", None);
                    if is_script {
                        connection.send_ready_for_query();
                    }
                }
                stream.write_all(&std::mem::take(connection.output_buffer())).await?;
            }
            stream.write_all(&std::mem::take(connection.output_buffer())).await?;
            if !pipelined.is_empty() && !connection.is_terminated() {
                connection.receive(&std::mem::take(&mut pipelined));
                continue;
            }
            let length = if connection.is_terminated() { 0 } else { stream.read(&mut bytes).await? };
            if length == 0 {
                return Ok(());
            }
            connection.receive(&bytes[..length]);
        }
    }

    async fn handle_request(&mut self, demand: FrontendRequest, connection: &mut Connection) {
        match demand {
            FrontendRequest::SimpleQuery(text) => {
                let statements = sql_planner::split_statements(&text);
                if statements.is_empty() {
                    connection.send_empty_query();
                }
                for (_, statement) in statements {
                    if connection.output_buffer().len() > MAX_SCRIPT_OUTPUT_BYTES {
                        let message = "the results of one query message exceed 64 MiB; send its statements separately";
                        connection.send_error("54000", message, None);
                        break;
                    }
                    if !self.run_and_respond(statement, true, connection).await {
                        break;
                    }
                }
                connection.send_ready_for_query();
            }
            FrontendRequest::Execute(text) => {
                if sql_planner::split_statements(&text).is_empty() {
                    connection.send_empty_query();
                } else {
                    self.run_and_respond(&text, false, connection).await;
                }
            }
            FrontendRequest::DescribeParameters(text, kinds) => {
                let kinds = self.infer_parameter_types(&text, &kinds).await;
                let text = connection.describe_parameters(&kinds);
                Box::pin(self.handle_request(FrontendRequest::Describe(text), connection)).await;
            }
            FrontendRequest::Describe(text) => match self.describe(&text, connection).await {
                Ok(Some(columns)) => connection.send_row_description(&columns),
                Ok(None) => connection.send_no_data(),
                Err(error) => report_error(connection, &error, &text),
            },
        }
    }

    /// Runs a statement and sends its result. Returns false if it failed.
    async fn run_and_respond(&mut self, text: &str, mut with_columns: bool, connection: &mut Connection) -> bool {
        if with_columns && StatementWords::new(text).parse_sleep().is_some() {
            // For `pg_sleep`, send the row description before starting to sleep. If the client then cancels the
            // statement, it will already have received the description.
            connection.send_row_description(&[Column { name: "pg_sleep".to_owned(), ty: PgType::VOID }]);
            with_columns = false;
        }
        let timeout = self.timeout;
        let work = self.run(text, connection);
        let result = match timeout {
            Some(timeout) => tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| {
                Err(StatementError::Postgres("57014", "canceling statement due to statement timeout".to_owned()))
            }),
            None => work.await,
        };
        match result {
            Ok(StatementResult::Rows(ResultSet { columns, rows, tag })) => {
                if with_columns {
                    connection.send_row_description(&columns);
                }
                for row in &rows {
                    connection.buffer_row(row, &columns);
                }
                connection.send_command_complete(&format!("{tag} {}", rows.len()));
            }
            Ok(StatementResult::CommandComplete(tag)) => connection.send_command_complete(tag),
            Ok(StatementResult::CopyOut(ResultSet { columns, rows, .. }, format)) => {
                connection.send_copy_out(&columns, &rows, format)
            }
            Err(error) => {
                report_error(connection, &error, text);
                return false;
            }
        }
        true
    }

    async fn run(&mut self, text: &str, connection: &mut Connection) -> Result<StatementResult, StatementError> {
        let words = StatementWords::new(text);
        if let Some(tag) = words.session_command_tag() {
            match tag {
                "BEGIN" | "START TRANSACTION" => connection.set_transaction(true),
                "COMMIT" | "ROLLBACK" => {
                    let has_to_clause = text.to_uppercase().contains(" TO ");
                    connection.set_transaction(has_to_clause);
                    if !has_to_clause {
                        connection.close_cursors(None);
                    }
                }
                "SET" => {
                    if let Some(value) = words.parse_set_timeout() {
                        let invalid =
                            || StatementError::Postgres("22023", format!("invalid statement_timeout: {value}"));
                        let timeout = session_statements::parse_timeout(&value).ok_or_else(invalid)?;
                        self.timeout = (!timeout.is_zero()).then_some(timeout);
                    }
                }
                _ => {}
            }
            return Ok(StatementResult::CommandComplete(tag));
        }
        if let Some((name, query)) = words.parse_declare() {
            let ResultSet { columns, rows, .. } = self.run_query(query).await?;
            connection.declare_cursor(&name, columns, rows)?;
            return Ok(StatementResult::CommandComplete("DECLARE CURSOR"));
        }
        if let Some((name, count)) = words.parse_fetch() {
            let Some(columns) = connection.cursor_columns(&name) else { return cursor_not_found(&name) };
            let rows = connection.fetch_from_cursor(&name, count);
            return Ok(StatementResult::Rows(ResultSet { columns, rows, tag: "FETCH" }));
        }
        if let Some(name) = words.parse_close() {
            connection.close_cursors(name.as_deref());
            return Ok(StatementResult::CommandComplete(if name.is_some() {
                "CLOSE CURSOR"
            } else {
                "CLOSE CURSOR ALL"
            }));
        }
        if let Some((query, format)) = words.parse_copy() {
            return Ok(StatementResult::CopyOut(self.run_query(query).await?, format));
        }
        if let Some(time) = words.parse_sleep() {
            tokio::time::sleep(time).await;
        }
        if let Some((name, value)) = words.parse_show() {
            let columns = vec![Column { name, ty: PgType::TEXT }];
            return Ok(StatementResult::Rows(ResultSet { columns, rows: vec![vec![Datum::text(value)]], tag: "SHOW" }));
        }
        if words.is_query() {
            return self.run_query(text).await.map(StatementResult::Rows);
        }
        let read_only = || Error::other("the Postgres port is read-only; run this statement with `thalweg sql`").into();
        if sql_planner::is_change(&self.session.catalog.substitute_variables(text).map_err(Error::from)?) {
            return Err(read_only());
        }
        match self.session.execute(text).await? {
            StatementOutcome::Table { columns, rows, .. } => {
                let columns =
                    columns.iter().map(|name| Column { name: name.to_lowercase(), ty: PgType::TEXT }).collect();
                let rows = rows.iter().map(|row| row.iter().map(|cell| Datum::text(cell.as_str())).collect()).collect();
                Ok(StatementResult::Rows(ResultSet { columns, rows, tag: "SELECT" }))
            }
            StatementOutcome::Done(_) => Ok(StatementResult::CommandComplete("SET")),
            _ => Err(read_only()),
        }
    }

    /// Returns a statement's result columns, or `None` if it returns no rows.
    async fn describe(&mut self, text: &str, connection: &Connection) -> Result<Option<Vec<Column>>, StatementError> {
        let words = StatementWords::new(text);
        let returns_no_rows = words.session_command_tag().is_some()
            || words.parse_declare().is_some()
            || words.parse_close().is_some()
            || words.parse_copy().is_some()
            || sql_planner::split_statements(text).is_empty();
        if returns_no_rows {
            return Ok(None);
        }
        if let Some((name, _)) = words.parse_fetch() {
            return connection
                .cursor_columns(&name)
                .map_or_else(|| cursor_not_found(&name), |columns| Ok(Some(columns)));
        }
        if let Some((name, _)) = words.parse_show() {
            return Ok(Some(vec![Column { name, ty: PgType::TEXT }]));
        }
        if words.is_query() {
            return self.result_columns(text).await.map(Some);
        }
        // Execute on a clone of the session, so that describing a statement has no side effects.
        match self.session.clone().execute(text).await? {
            StatementOutcome::Table { columns, .. } => {
                Ok(Some(columns.iter().map(|name| Column { name: name.to_lowercase(), ty: PgType::TEXT }).collect()))
            }
            _ => Ok(None),
        }
    }
}

/// The error of a failed statement.
enum StatementError {
    /// An error with a Postgres SQLSTATE code.
    Postgres(&'static str, String),
    Engine(Error),
}

impl From<Error> for StatementError {
    fn from(error: Error) -> StatementError {
        StatementError::Engine(error)
    }
}

impl From<pgwire::PgError> for StatementError {
    fn from(error: pgwire::PgError) -> StatementError {
        StatementError::Postgres(error.code, error.message)
    }
}

fn cursor_not_found<T>(name: &str) -> Result<T, StatementError> {
    Err(StatementError::Postgres("34000", format!("cursor \"{name}\" does not exist")))
}

fn report_error(connection: &mut Connection, err: &StatementError, text: &str) {
    match err {
        StatementError::Postgres(code, message) => connection.send_error(code, message, None),
        StatementError::Engine(Error::InvalidStatement(err)) => {
            let position = text.get(..err.pos).map(|before| before.chars().count() + 1);
            connection.send_error(if err.is_unsupported { "0A000" } else { "42601" }, &err.message, position);
        }
        StatementError::Engine(Error::Forbidden(reason)) => {
            connection.send_error("42501", &format!("permission denied: {reason}"), None)
        }
        StatementError::Engine(error) => connection.send_error("58000", &error.to_string(), None),
    }
}
