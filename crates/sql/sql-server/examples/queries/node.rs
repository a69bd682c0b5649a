//! Starts a broker and a SQL engine as child processes, and provides REST and Postgres clients for the engine.

use client::{Client, ClientOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use thalweg_sql_server::Error;

/// Clock ticks per second, the unit of the CPU times in `/proc/PID/stat`. On Linux, this value is the same on every
/// system.
const CLOCK_TICKS_PER_SEC: f64 = 100.0;

/// A broker process and a SQL engine process.
pub(crate) struct BrokerAndEngine {
    node: Child,
    engine: Child,
    pub(crate) bootstrap: String,
    rest_port: u16,
    postgres: u16,
    dir: PathBuf,
}

pub(crate) fn message_error(sentence: impl ToString) -> Error {
    Error::Other(sentence.to_string())
}

pub(crate) fn error_with_context(context: &str, error: impl std::fmt::Display) -> Error {
    message_error(format!("{context}: {error}"))
}

/// Starts a process and waits until it prints `ready`. Returns the process and the text that follows `ready`.
fn spawn_until_ready(command: &mut Command) -> Result<(Child, String), Error> {
    let mut process = command
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| error_with_context("failed to start the process", error))?;
    let mut line = String::new();
    let output = process.stdout.as_mut().expect("stdout should be piped");
    BufReader::new(output)
        .read_line(&mut line)
        .map_err(|error| error_with_context("failed to start the process", error))?;
    let ready = line.trim().strip_prefix("ready ").map(str::to_owned);
    Ok((
        process,
        ready.ok_or_else(|| message_error(format!("the process failed to start: `{line}`")))?,
    ))
}

impl BrokerAndEngine {
    pub(crate) fn start(binary: &str) -> Result<BrokerAndEngine, Error> {
        let dir = std::env::temp_dir().join(format!("thalweg-queries-{}", std::process::id()));
        let mut command = Command::new(binary);
        let (node, bootstrap) = spawn_until_ready(
            command
                .args(["server", "--listen", "127.0.0.1:0", "--data"])
                .arg(dir.join("data")),
        )?;
        let current_exe = std::env::current_exe()
            .map_err(|error| error_with_context("failed to start the process", error))?;
        let (engine, ports) = spawn_until_ready(
            Command::new(current_exe)
                .args(["engine", &bootstrap])
                .arg(dir.join("engine")),
        )?;
        let ports: Vec<u16> = ports
            .split(' ')
            .filter_map(|port| port.parse().ok())
            .collect();
        let [rest_port, postgres] = ports[..] else {
            return Err(message_error("expected the engine to print two ports"));
        };
        Ok(BrokerAndEngine {
            node,
            engine,
            bootstrap,
            rest_port,
            postgres,
            dir,
        })
    }

    pub(crate) async fn client(&self) -> Result<Client, Error> {
        Ok(Client::connect(&self.bootstrap, ClientOptions::default()).await?)
    }

    /// Executes statements through the REST API.
    pub(crate) fn execute(&self, statements: &str) -> Result<String, Error> {
        let lost = |error| error_with_context("request to the engine failed", error);
        let mut stream = TcpStream::connect(("127.0.0.1", self.rest_port)).map_err(lost)?;
        let body = serde_json::json!({ "ksql": statements }).to_string();
        let head = "POST /ksql HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nConnection: close";
        write!(
            stream,
            "{head}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .map_err(lost)?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map_err(lost)?;
        if response.starts_with("HTTP/1.1 200") {
            Ok(response)
        } else {
            Err(message_error(response))
        }
    }

    /// Opens a Postgres connection and completes the handshake.
    pub(crate) fn connect_postgres(&self) -> Result<PostgresConnection, Error> {
        let stream = TcpStream::connect(("127.0.0.1", self.postgres))
            .map_err(|error| error_with_context("request to the engine failed", error))?;
        stream
            .set_nodelay(true)
            .map_err(|error| error_with_context("request to the engine failed", error))?;
        let mut postgres = PostgresConnection(stream);
        let parameters = b"\x00\x03\x00\x00user\0bench\0\0";
        postgres.send(None, parameters)?;
        postgres.read_response()?;
        Ok(postgres)
    }

    /// Returns the engine's CPU time in seconds and its resident memory in MiB.
    pub(crate) fn resource_usage(&self) -> Result<(f64, f64), Error> {
        let proc = |file: &str| {
            let path = format!("/proc/{}/{file}", self.engine.id());
            std::fs::read_to_string(&path).map_err(|error| error_with_context(&path, error))
        };
        let (stat, status) = (proc("stat")?, proc("status")?);
        let fields = stat
            .rsplit_once(')')
            .map_or("", |(_, fields)| fields)
            .split_whitespace();
        let ticks = fields
            .skip(11)
            .take(2)
            .filter_map(|ticks| ticks.parse::<f64>().ok())
            .sum::<f64>();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .unwrap_or_default();
        let kib = line
            .split_whitespace()
            .next()
            .and_then(|kib| kib.parse::<f64>().ok())
            .unwrap_or(0.0);
        Ok((ticks / CLOCK_TICKS_PER_SEC, kib / 1024.0))
    }

    /// Returns the engine's thread count.
    pub(crate) fn engine_thread_count(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/task", self.engine.id())).map_or(0, Iterator::count)
    }
}

impl Drop for BrokerAndEngine {
    fn drop(&mut self) {
        // Ignore errors: a process may have already exited, and a leftover directory is harmless.
        for process in [&mut self.engine, &mut self.node] {
            let _ = process.kill().and_then(|()| process.wait());
        }
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// A connection to the engine's Postgres port.
pub(crate) struct PostgresConnection(TcpStream);

impl PostgresConnection {
    fn send(&mut self, kind: Option<u8>, body: &[u8]) -> Result<(), Error> {
        let length = u32::try_from(body.len() + 4)
            .expect("the message length should fit in a u32")
            .to_be_bytes();
        let message: Vec<u8> = kind
            .into_iter()
            .chain(length)
            .chain(body.iter().copied())
            .collect();
        self.0
            .write_all(&message)
            .map_err(|error| error_with_context("request to the engine failed", error))
    }

    /// Reads messages until `ReadyForQuery` and returns the number of rows received.
    fn read_response(&mut self) -> Result<usize, Error> {
        let lost = |error| error_with_context("request to the engine failed", error);
        let mut rows = 0;
        loop {
            let mut head = [0; 5];
            self.0.read_exact(&mut head).map_err(lost)?;
            let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]);
            let mut body = vec![0; usize::try_from(length).unwrap_or(0).saturating_sub(4)];
            self.0.read_exact(&mut body).map_err(lost)?;
            match head[0] {
                b'Z' => return Ok(rows),
                b'D' => rows += 1,
                b'E' => {
                    return Err(message_error(
                        String::from_utf8_lossy(&body).replace('\0', " "),
                    ));
                }
                _ => {}
            }
        }
    }

    /// Runs a query and returns its row count.
    pub(crate) fn query(&mut self, query: &str) -> Result<usize, Error> {
        self.send(Some(b'Q'), format!("{query}\0").as_bytes())?;
        self.read_response()
    }
}
