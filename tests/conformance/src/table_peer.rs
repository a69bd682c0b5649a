//! Runs the client programs that execute the test cases in `tests/conformance/table`. There is one program per client
//! library, and all of them respond to commands with output lines in a common format.
//!
//! A command is one line of words. A response is any number of lines, followed by a line with a single dot.
//! `tests/conformance/README.md` describes the commands.

use crate::error::{ErrorContext, TestError, fail};
use crate::external_tools;
use crate::java::{FAST_STARTUP_FLAGS, java_command};
use crate::process::{kill, last_lines};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

/// How long to wait for a client program's response. Each program gives up on an operation after 40 s and reports that,
/// so a program that stays silent this long is broken.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(100);
/// The maximum number of buffered response lines.
const MAX_BUFFERED_LINES: usize = 1_024;

/// The client libraries that run the test cases in `tests/conformance/table`. A test case uses these names to mark a
/// library as unsupported.
pub const CLIENT_LIBRARIES: &[&str] = &[
    "java",
    "librdkafka",
    "rust",
    "go",
    "node",
    "kafka-python",
    "kcat",
];
/// Additional client libraries. Each only runs the test cases that name it in an `also` line.
pub const EXTRA_CLIENT_LIBRARIES: &[&str] = &["sarama", "kafkajs"];

/// A running client program that executes commands from the scenario table.
pub struct TablePeer {
    /// The client library.
    pub client_library: &'static str,
    /// The bootstrap address.
    pub address: String,
    child: Child,
    command_stdin: ChildStdin,
    lines: Receiver<String>,
    log: std::path::PathBuf,
}

impl TablePeer {
    /// Starts the program for the client library `family` against a broker, logging to a file in `dir`. `further` holds
    /// additional arguments for that program. Skips the test if the library is unavailable.
    pub fn start(
        client_library: &'static str,
        address: &str,
        further: &[&str],
        dir: &Path,
    ) -> Result<TablePeer, TestError> {
        let mut command = peer_command(client_library)?;
        command.arg(address).args(further);
        let log = dir.join(format!("{client_library}.log"));
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .context(log.display())?;
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .spawn()
            .context(client_library)?;
        let (Some(command_stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return fail(format!("{client_library} was started without pipes"));
        };
        let (send, lines) = sync_channel(MAX_BUFFERED_LINES);
        std::thread::Builder::new()
            .name(client_library.to_owned())
            .spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    if send.send(line).is_err() {
                        return;
                    }
                }
            })
            .context("starting a thread")?;
        Ok(TablePeer {
            client_library,
            address: address.to_owned(),
            child,
            command_stdin,
            lines,
            log,
        })
    }

    /// Sends a command and returns its response lines.
    pub fn run_command(&mut self, command: &str) -> Result<Vec<String>, TestError> {
        let description = format!(
            "{} `{}`",
            self.client_library,
            command.chars().take(200).collect::<String>()
        );
        writeln!(self.command_stdin, "{command}")
            .and_then(|()| self.command_stdin.flush())
            .context(&description)?;
        let mut output = Vec::new();
        loop {
            match self.lines.recv_timeout(RESPONSE_TIMEOUT) {
                Ok(line) if line == "." => return Ok(output),
                Ok(line) => output.push(line),
                Err(reason) => {
                    // The client program cannot be reused: a late response would be mistaken for that of the next
                    // command.
                    drop(self.child.kill());
                    let log = std::fs::read_to_string(&self.log).unwrap_or_default();
                    let reason = match reason {
                        RecvTimeoutError::Timeout => "timed out waiting for a response",
                        RecvTimeoutError::Disconnected => "the peer exited",
                    };
                    return fail(format!(
                        "{description}: {reason}; output: {output:?}; log: {}",
                        last_lines(&log)
                    ));
                }
            }
        }
    }
}

impl Drop for TablePeer {
    fn drop(&mut self) {
        // Ignore the error: if the client program keeps running, the leak check at the end of the scenario reports it.
        drop(kill(&mut self.child));
    }
}

/// Builds the command that starts a client library's test program, downloading its packages if needed.
fn peer_command(family: &str) -> Result<Command, TestError> {
    let python = |client: &str| {
        let mut command = Command::new(external_tools::python_with_clients()?);
        command
            .arg(external_tools::manifests_dir().join("python_table.py"))
            .arg(client);
        Ok(command)
    };
    let node = |script: &str| {
        let mut command = Command::new("node");
        command.arg(external_tools::nodejs_client_script(script)?);
        Ok(command)
    };
    match family {
        "java" => {
            let jars = external_tools::kafka_jars()?;
            let classes = external_tools::java_peer(&jars)?;
            let mut command = java_command(
                &jars,
                Some(&classes),
                &[FAST_STARTUP_FLAGS, &["-Xmx256m"]].concat(),
            );
            command.arg("TablePeer");
            Ok(command)
        }
        "librdkafka" => python("confluent"),
        "rust" => {
            let mut command = Command::new(external_tools::client_driver()?);
            command.arg("table");
            Ok(command)
        }
        "kafka-python" => python("pure"),
        "kcat" => {
            external_tools::kcat_binary()?;
            let mut command = Command::new(external_tools::system_python()?);
            command.arg(external_tools::manifests_dir().join("kcat_table.py"));
            Ok(command)
        }
        "go" => Ok(Command::new(external_tools::go_binary("franz")?)),
        "sarama" => Ok(Command::new(external_tools::go_binary("sarama")?)),
        "node" => node("table.mjs"),
        "kafkajs" => node("kafkajs.mjs"),
        other => fail(format!("`{other}` is not a known client family")),
    }
}
