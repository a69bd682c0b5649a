//! Serves Postgres clients such as `psql`, language drivers, and the tools built on those drivers.
//!
//! If the cluster has users, a client authenticates as one of them, and each statement is authorized as that user. If
//! the cluster has no users, the port should be reachable only from the local machine.
//!
//! Statements go to the client's [`Session`], as they do over HTTP. The exceptions are the statements that manage a
//! Postgres session, and queries on the system catalogs.

mod changes;
mod login;
mod output;
mod query_execution;
mod relay;
mod session_statements;
mod system_catalogs;
mod system_queries;

use crate::engine::SessionFactory;
use crate::error::Error;
use crate::interrupt::{interruptible, run_for_user};
use crate::permissions::User;
use crate::session::Session;
use http_server::{BusyGuard, ConnectionStream, LimitError, Listener, ListenerLimits};
pub use login::PostgresLogin;
use login::{HandshakeOutcome, VerifiedLogin};
use output::Wire;
use pgwire::{CancelKey, Catalog, Connection, FrontendRequest, Settings};
use relay::{Cancellation, PIPE_BYTES, relay};
use session_statements::{SavedSettings, Transaction};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use system_catalogs::CatalogVersion;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};

/// Maximum number of concurrent sessions. Matches the default of PostgreSQL's `max_connections`.
const SESSIONS_MAX: usize = 100;

/// Maximum number of bytes of pipelined client messages that are buffered while a statement runs.
const MAX_PIPELINED_BYTES: usize = 1 << 20;

/// Size of the buffer into which a client's messages are read.
const READ_BUFFER_BYTES: usize = 16 * 1024;

/// Derives the connection limits of a Postgres listener from the HTTP limits. One IP address can use at most half of
/// the allowed sessions.
#[must_use]
pub fn postgres_limits(http: &ListenerLimits) -> ListenerLimits {
    let max_connections_per_address = http.max_connections_per_address.min(SESSIONS_MAX / 2);
    ListenerLimits {
        connections: SESSIONS_MAX,
        max_connections_per_address,
        ..http.clone()
    }
}

/// Where the sessions of Postgres clients come from.
pub enum SessionSource {
    /// Each client gets a session of the engine, which acts as the client's user.
    Engine(SessionFactory),
    /// Each client gets a copy of a standalone session.
    Standalone(Box<Session>),
}

impl SessionSource {
    async fn open(&self, user: User) -> Result<Session, Error> {
        match self {
            SessionSource::Engine(factory) => factory.open(user).await,
            SessionSource::Standalone(session) => Ok(session.with_user_name(&user)),
        }
    }
}

/// The state that all connections share.
struct PostgresServer {
    source: SessionSource,
    login: PostgresLogin,
    /// The sessions by their cancellation keys.
    sessions: RefCell<BTreeMap<CancelKey, OpenSession>>,
}

struct OpenSession {
    user: Option<String>,
    /// The reference is weak, so that it shows whether the session has ended.
    cancel: Weak<Cancellation>,
}

/// Serves Postgres clients until the listener fails. Must run inside a `LocalSet`.
pub async fn serve_postgres(
    listener: Listener,
    source: SessionSource,
    login: PostgresLogin,
) -> io::Error {
    if let SessionSource::Engine(factory) = &source {
        factory.wait_for_cluster().await;
    }

    let server = Rc::new(PostgresServer {
        source,
        login,
        sessions: RefCell::default(),
    });
    listener
        .accept_loop(move |stream| Rc::clone(&server).serve(stream))
        .await
}

impl PostgresServer {
    /// Admits a new session if the per-user, per-address and per-listener session limits allow it.
    fn admit_session(
        &self,
        stream: &ConnectionStream,
        user: Option<&str>,
    ) -> Result<BusyGuard, LimitError> {
        let mut sessions = self.sessions.borrow_mut();
        sessions.retain(|_, session| session.cancel.strong_count() > 0);

        let user_sessions = sessions
            .values()
            .filter(|session| user.is_some() && session.user.as_deref() == user)
            .count();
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

    /// Performs the handshake of a new connection, and then serves its session or its request to cancel a statement.
    async fn serve(self: Rc<Self>, stream: ConnectionStream) -> io::Result<()> {
        let host = stream.connection().address();
        // Generate the session's cancellation key. Clients treat `id` as a backend process ID and expect it to be
        // positive, so its sign bit is cleared below.
        let id = i32::from_be_bytes(network::random_bytes());
        let secret = i32::from_be_bytes(network::random_bytes());
        let key = (id & i32::MAX, secret);

        match self.login.perform_handshake(stream, key).await? {
            HandshakeOutcome::Session(stream, connection, login) => {
                self.serve_session(stream, connection, login, key, host)
                    .await
            }
            HandshakeOutcome::Cancel(key) => {
                self.cancel_statement(key);
                Ok(())
            }
            HandshakeOutcome::Closed => Ok(()),
        }
    }

    /// Admits an authenticated client, and serves it until it disconnects or its login is revoked.
    async fn serve_session(
        &self,
        stream: ConnectionStream,
        connection: Box<Connection>,
        login: Option<VerifiedLogin>,
        key: CancelKey,
        host: IpAddr,
    ) -> io::Result<()> {
        let _busy = match self.admit_session(&stream, connection.user()) {
            Ok(busy) => busy,
            Err(rejected) => return reject(stream, connection, "53300", &rejected.message).await,
        };

        let cancelled = Arc::new(Cancellation::default());
        let open = OpenSession {
            user: connection.user().map(str::to_owned),
            cancel: Arc::downgrade(&cancelled),
        };
        self.sessions.borrow_mut().insert(key, open);

        let user = User {
            principal: format!("User:{}", connection.user().unwrap_or("ANONYMOUS")),
            host,
        };
        let session = match self.source.open(user).await {
            Ok(session) => session,
            Err(error) => return reject(stream, connection, "57P03", &error.to_string()).await,
        };

        let account = session.account();
        let (pipe, session_end) = tokio::io::duplex(PIPE_BYTES);
        let (reader, socket) = tokio::io::split(session_end);
        let client = PostgresClient::new(session, *connection, socket);

        let session = run_for_user(account, client.serve(reader, cancelled));
        tokio::select! {
            served = relay(stream, pipe, session) => served,
            () = self.login.revoked(login) => Ok(()),
        }
    }

    /// Cancels the running statement of the session with this key, if there is one.
    fn cancel_statement(&self, key: CancelKey) {
        if let Some(session) = self.sessions.borrow().get(&key)
            && let Some(cancellation) = session.cancel.upgrade()
        {
            cancellation.request();
        }
    }
}

/// Replaces the last messages of a successful handshake with an error, and sends it.
async fn reject(
    mut stream: ConnectionStream,
    mut connection: Box<Connection>,
    sqlstate: &str,
    message: &str,
) -> io::Result<()> {
    connection.output_buffer().clear();
    connection.send_error(sqlstate, message, None);
    stream.write_all(connection.output_buffer()).await
}

/// A connected Postgres client.
struct PostgresClient {
    session: Session,
    wire: Wire,
    /// The cached Postgres catalog, with the version of the stream and table declarations from which it was built.
    catalog: Option<(CatalogVersion, Arc<Catalog>)>,
    settings: Settings,
    /// The settings that `RESET ALL` restores.
    startup_settings: SavedSettings,
    /// Holds the properties and variables that `DISCARD ALL` restores.
    startup_catalog: sql_planner::Catalog,
    transaction: Option<Transaction>,
}

/// Buffers the client's next messages while a statement runs, and returns when the client disconnects.
async fn read_until_closed(
    stream: &mut ReadHalf<DuplexStream>,
    pipelined: &mut Vec<u8>,
) -> io::Result<()> {
    while pipelined.len() < MAX_PIPELINED_BYTES {
        if stream.read_buf(pipelined).await? == 0 {
            return Ok(());
        }
    }
    std::future::pending().await
}

impl PostgresClient {
    fn new(
        session: Session,
        connection: Connection,
        socket: WriteHalf<DuplexStream>,
    ) -> PostgresClient {
        PostgresClient {
            startup_catalog: session.catalog.clone(),
            wire: Wire {
                connection,
                socket,
                reservation: session.cursor_reservation(),
            },
            session,
            catalog: None,
            settings: Settings::default(),
            startup_settings: SavedSettings::default(),
            transaction: None,
        }
    }

    /// Handles the client's requests in order, until it terminates the session or disconnects.
    async fn serve(
        mut self,
        mut reader: ReadHalf<DuplexStream>,
        cancelled: Arc<Cancellation>,
    ) -> io::Result<()> {
        if let Err(error) = self.apply_startup_parameters() {
            // Discard the buffered end of the handshake, so that the client sees a failed connection attempt.
            self.wire.connection.output_buffer().clear();
            self.report_error(&error, "");
            return self.wire.flush().await;
        }

        let mut bytes = vec![0; READ_BUFFER_BYTES];
        let mut pipelined = Vec::new();
        loop {
            while let Some(request) = self
                .wire
                .connection
                .next_request()
                .map_err(io::Error::other)?
            {
                let is_script = matches!(request, FrontendRequest::SimpleQuery(_));
                let cancel_requested = cancelled.requested.notified();
                let handling =
                    interruptible(cancelled.start_statement(), self.handle_request(request));

                // Dropping the request's future stops its query.
                let is_cancelled = tokio::select! {
                    biased;
                    () = handling => false,
                    () = cancel_requested => true,
                    closed = read_until_closed(&mut reader, &mut pipelined) => return closed,
                };

                self.finish_request(is_script, is_cancelled).await?;
            }

            self.wire.flush().await?;
            self.wire.release_rows();

            let connection = &mut self.wire.connection;
            if connection.is_terminated() {
                return Ok(());
            }
            if !pipelined.is_empty() {
                connection.receive(&std::mem::take(&mut pipelined));
                continue;
            }

            let length = reader.read(&mut bytes).await?;
            if length == 0 {
                return Ok(());
            }
            connection.receive(&bytes[..length]);
        }
    }

    /// Sends the end of the response to a request. `is_script` says that it was a simple query.
    async fn finish_request(&mut self, is_script: bool, is_cancelled: bool) -> io::Result<()> {
        if is_cancelled {
            self.wire.connection.send_error(
                "57014",
                "canceling statement due to user request",
                None,
            );
        }
        // In the extended protocol, ReadyForQuery answers the client's Sync instead.
        if is_script {
            self.wire.connection.send_ready_for_query();
        }

        self.wire.flush().await?;
        self.wire.release_rows();
        Ok(())
    }

    async fn handle_request(&mut self, request: FrontendRequest) {
        match request {
            FrontendRequest::SimpleQuery(text) => self.run_script(&text).await,
            FrontendRequest::Execute(text) => {
                if sql_planner::split_statements(&text).is_empty() {
                    self.wire.connection.send_empty_query();
                } else {
                    self.run_and_respond(&text, false).await;
                }
            }
            FrontendRequest::DescribeParameters(text, declared) => {
                let types = self.parameter_types(&text, &declared).await;
                let text = self.wire.connection.describe_parameters(&types);
                self.describe_and_respond(&text).await;
            }
            FrontendRequest::Describe(text) => self.describe_and_respond(&text).await,
        }
    }

    /// Runs the statements of a simple query in order, until one fails or the client disconnects.
    async fn run_script(&mut self, text: &str) {
        let statements = sql_planner::split_statements(text);
        if statements.is_empty() {
            self.wire.connection.send_empty_query();
        }

        for (_, statement) in statements {
            let has_succeeded = self.run_and_respond(statement, true).await;
            if !has_succeeded {
                break;
            }
            if self.wire.flush_if_full().await.is_err() {
                break;
            }

            // Let the other sessions run between the statements of a long script.
            tokio::task::yield_now().await;
        }
    }

    async fn describe_and_respond(&mut self, text: &str) {
        match self.describe(text).await {
            Ok(Some(columns)) => self.wire.connection.send_row_description(&columns),
            Ok(None) => self.wire.connection.send_no_data(),
            Err(error) => self.report_error(&error, text),
        }
    }

    /// Runs a statement and sends its result. Returns false if it failed.
    async fn run_and_respond(&mut self, text: &str, with_columns: bool) -> bool {
        // The future is large, and most of the time a connection is idle.
        let result = Box::pin(self.run(text, with_columns)).await;
        match &result {
            Ok(tag) => self.wire.connection.send_command_complete(tag),
            Err(error) => self.report_error(error, text),
        }
        result.is_ok()
    }

    fn report_error(&mut self, error: &Error, text: &str) {
        let connection = &mut self.wire.connection;

        match error {
            Error::Query { sqlstate, message } => connection.send_error(sqlstate, message, None),
            Error::InvalidStatement(invalid) => {
                // Postgres counts characters, starting at 1.
                let position = text
                    .get(..invalid.pos)
                    .map(|before| before.chars().count() + 1);
                let code = match invalid.sqlstate {
                    Some(sqlstate) => sqlstate,
                    None if invalid.missing_source_name.is_some() => "42P01",
                    None if invalid.is_unsupported => "0A000",
                    None => "42601",
                };
                connection.send_error(code, &invalid.message, position);
            }
            Error::Forbidden(reason) => {
                connection.send_error("42501", &format!("permission denied: {reason}"), None)
            }
            other => connection.send_error("58000", &other.to_string(), None),
        }
    }
}
