//! The node under test. It restarts on the same data directories, each time on a new port.

use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, Signal, last_lines, now, run_unchecked};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// How long to wait for the node to log its state after SIGQUIT. A node that takes longer is considered hung.
const STATE_DEADLINE: Duration = Duration::from_secs(10);

/// The launch configuration of a node.
#[derive(Clone, Debug)]
pub struct LaunchConfig {
    /// The log directories. The first holds the metadata log.
    pub dirs: Vec<PathBuf>,
    /// The file for the node's output, across all restarts.
    pub log: PathBuf,
    /// Broker configs.
    pub settings: Vec<(&'static str, String)>,
    /// The port of the SQL server, if enabled.
    pub sql: Option<u16>,
    /// A wrapper command that runs the node, such as the one that disables syncs.
    pub wrapper_command: Vec<PathBuf>,
}

/// A running node.
pub struct Node {
    /// `HOST:PORT` for clients.
    pub address: String,
    /// The node's process.
    pub process: ChildProcess,
    /// The time from process start to the `ready` line.
    pub startup_time: Duration,
}

impl LaunchConfig {
    /// Creates a launch configuration with the given log directories and output file.
    pub fn new(dirs: &[PathBuf], log: &Path) -> LaunchConfig {
        LaunchConfig {
            dirs: dirs.to_vec(),
            log: log.to_owned(),
            settings: Vec::new(),
            sql: None,
            wrapper_command: Vec::new(),
        }
    }

    /// Adds a broker config.
    pub fn with_config(mut self, key: &'static str, value: impl ToString) -> LaunchConfig {
        self.settings.push((key, value.to_string()));
        self
    }

    /// Enables the SQL server on `port`.
    pub fn with_sql_port(self, port: u16) -> LaunchConfig {
        LaunchConfig {
            sql: Some(port),
            ..self
        }
    }

    /// Starts the node and waits until it is ready.
    pub fn start(&self) -> Result<Node, TestError> {
        let thalweg = external_tools::thalweg_binary()?;
        let words = [&self.wrapper_command[..], &[thalweg]].concat();
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .arg("server")
            .args(["--listen", "127.0.0.1:0"]);
        let dirs: Vec<String> = self
            .dirs
            .iter()
            .map(|dir| dir.display().to_string())
            .collect();
        command
            .arg("--set")
            .arg(format!("log.dirs={}", dirs.join(",")));
        for (key, value) in &self.settings {
            command.arg("--set").arg(format!("{key}={value}"));
        }
        if let Some(port) = self.sql {
            command.args(["--sql", &format!("127.0.0.1:{port}")]);
        }
        let started = now();
        let (process, address) = ChildProcess::start_until_ready(&mut command, &self.log)?;
        Ok(Node {
            address,
            process,
            startup_time: now() - started,
        })
    }

    /// Runs `thalweg storage verify` on every log directory of a stopped node.
    pub fn verify_log_dirs(&self) -> Result<(), TestError> {
        for dir in &self.dirs {
            let output = run_unchecked(
                Command::new(external_tools::thalweg_binary()?)
                    .args(["storage", "verify"])
                    .arg(dir),
                CLIENT_DEADLINE,
            )?;
            // Ignore errors in `-stray` and `-delete` directories. The node no longer treats them as logs, so it never
            // repairs crash damage in them.
            let is_stray_or_deleted =
                |line: &str| line.contains("-stray/") || line.contains("-delete/");
            let text = output.stdout_text();
            let faults = text.lines().any(|line| {
                line.contains(": ") && line.starts_with('/') && !is_stray_or_deleted(line)
            });
            let has_stray = text.lines().any(is_stray_or_deleted);
            ensure(output.status.success() || (has_stray && !faults), || {
                format!(
                    "storage verify: {}{}",
                    last_lines(&text),
                    last_lines(&output.stderr)
                )
            })?;
        }
        Ok(())
    }
}

impl Node {
    /// Sends SIGTERM. Fails unless the node exits in time with status 0.
    pub fn stop(self) -> Result<(), TestError> {
        self.process.stop()
    }

    /// Sends SIGQUIT to make the node log its state, and returns the end of its log. Used to diagnose a test whose
    /// clients have stopped making progress.
    pub fn stall_report(&self) -> String {
        let is_last = |line: &str| line.contains("threads: ").then_some(());
        match self
            .process
            .send_signal(Signal::QUIT)
            .and_then(|()| self.process.await_line(STATE_DEADLINE, is_last))
        {
            Ok(()) => format!("node output: {}", last_lines(&self.process.output_text())),
            Err(TestError::Failed(reason) | TestError::Skipped(reason)) => reason,
        }
    }

    /// Sends SIGKILL and waits for the node to exit.
    pub fn kill(self) -> Result<(), TestError> {
        self.process.kill()
    }
}
