//! The command-line interface of the `thalweg-sql` executable. It is defined in this shared crate because `thalweg`
//! needs it to print help and to start `thalweg-sql`.

use crate::examples;
use crate::options::{ConnectionArgs, HttpOptions, LogOptions};
use crate::output::Failure;
use clap::Args;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::PathBuf;
use supervisor::ClusterAccess;

const SQL_EXECUTABLE_NAME: &str = "thalweg-sql";

/// The launch setting with the secret that lets a node's console forward a user's address to the node's SQL server.
pub const FORWARDING_SECRET_SETTING: &str = "sql.forwarding.secret";
/// The maximum number of rows of a bounded query that the console sends to the browser.
pub const CONSOLE_ROWS_MAX: usize = 10_000;
/// The console's error for a statement that it cannot run by itself.
pub const NO_SQL_SERVER: &str = "this statement needs a SQL server, and the cluster has none. Start a node with --sql, or use `thalweg sql`";

/// Returns the line that ends a result with more than [`CONSOLE_ROWS_MAX`] rows in the console.
#[must_use]
pub fn console_row_limit_line() -> serde_json::Value {
    let warning = format!(
        "the query was stopped after {CONSOLE_ROWS_MAX} rows; use `thalweg sql` for larger results"
    );

    serde_json::json!({"warning": warning, "is_incomplete": true})
}

/// Returns the path of `thalweg-sql`: next to this executable, or else on the `PATH`.
pub fn executable_path() -> Result<PathBuf, Failure> {
    if let Ok(current_exe) = std::env::current_exe() {
        let sibling = current_exe.with_file_name(SQL_EXECUTABLE_NAME);
        if sibling.is_file() {
            return Ok(sibling);
        }
    }

    if let Some(path) = crate::shell_command::find_on_path(SQL_EXECUTABLE_NAME) {
        return Ok(path);
    }

    let profile = if cfg!(debug_assertions) {
        ""
    } else {
        " --release"
    };
    Err(Failure::msg(format!(
        "SQL needs the {SQL_EXECUTABLE_NAME} executable, which was not found next to thalweg or on the PATH. \
         Packages include it. In a source tree, run `cargo build{profile} -p {SQL_EXECUTABLE_NAME}`"
    )))
}

/// Run SQL statements, on the cluster's SQL server if it has one
#[derive(Args)]
#[command(after_help = examples!(
    "thalweg sql -e 'SELECT * FROM rides LIMIT 3'",
    "thalweg sql -e 'SELECT COUNT(*) AS n FROM rides' -o json",
    "thalweg sql -e \"COPY (SELECT * FROM rides) TO 'rides.parquet'\"",
))]
pub struct ShellArgs {
    /// SQL files to run before any --execute statements; `-` for standard input
    pub file: Vec<PathBuf>,
    /// SQL statements; may be repeated [default: standard input, if no file is given]
    #[arg(long, short, value_name = "SQL")]
    pub execute: Vec<String>,
    /// The URL of the SQL server [default: the server that the brokers report]
    #[arg(long, value_name = "URL", conflicts_with_all = ["local", "postgres", "schema_registry"])]
    pub server: Option<String>,
    /// Run the statements in this process, without the streams, tables and queries of the cluster's SQL server
    #[arg(long)]
    pub local: bool,
    /// After running the statements, serve PostgreSQL clients such as psql on this local port; 0 picks a free port.
    /// If the client config has credentials, they need a password. Implies --local
    #[arg(long, value_name = "PORT")]
    pub postgres: Option<u16>,
    /// Schema registry for Avro, Protobuf and JSON Schema. Implies --local [default: schema.registry.url in the client
    /// config if no SQL server is used, or else the cluster's own schemas]
    #[arg(long, value_name = "URL")]
    pub schema_registry: Option<String>,
    /// Cluster connection options.
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

/// Run the SQL server for any Kafka cluster, as one Kafka user
///
/// If the client config has a user name and a password, clients log in with those. With other credentials, they log in
/// as `sql`, with the generated password in the file `password` of the state directory.
#[derive(Args)]
#[command(after_help = examples!("thalweg sql-server --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8088"))]
pub struct ServerArgs {
    /// The address on which to serve the ksqlDB-compatible REST API, with https:// for TLS; port 0 picks a free port
    #[arg(
        long,
        short,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:8088"
    )]
    pub listen: String,
    /// Also serve PostgreSQL clients, such as psql, at this address. They must use TLS if --listen has https://
    #[arg(long, value_name = "HOST:PORT")]
    pub postgres: Option<String>,
    /// The directory for the local state of queries
    #[arg(long, value_name = "DIR", default_value = "thalweg-sql-state")]
    pub state_dir: PathBuf,
    /// Require no login although the client config has credentials. Everyone who reaches a port acts as that Kafka user
    #[arg(long)]
    pub share_kafka_identity: bool,
    /// HTTP listener options.
    #[command(flatten)]
    pub http: HttpOptions,
    /// Cluster connection options.
    #[command(flatten)]
    pub connection: ConnectionArgs,
    /// Logging options.
    #[command(flatten)]
    pub log: LogOptions,
}

/// A SQL statement from the console of a cluster without a SQL server, sent to the standard input of
/// `thalweg-sql console-statement`.
///
/// The process responds with JSON lines. It first writes `{"topics": [..]}`, before it reads any record. It then writes
/// the result in the format described at `console::SqlExecutor`, except that a row is an array of its JSON values. If
/// the statement fails, it writes `{"error": ".."}`.
#[derive(Serialize, Deserialize)]
pub struct ConsoleStatement {
    /// How to connect to the Kafka cluster that the console serves.
    pub access: ClusterAccess,
    /// The user's credentials, or `None` for an anonymous user.
    pub credentials: Option<ConsoleCredentials>,
    /// The user's address.
    pub host: IpAddr,
    /// The SQL text.
    pub statement: String,
    /// The memory limit of the process, in bytes.
    pub memory_bytes_max: usize,
}

/// The credentials of a console user.
#[derive(Serialize, Deserialize)]
pub struct ConsoleCredentials {
    /// The user name, or `None` if `secret` is an OAuth token.
    pub user: Option<String>,
    /// The password or the token.
    pub secret: String,
}
