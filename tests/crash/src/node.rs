//! The node under test. It restarts on the same data directories, each time on a new port.

use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, Signal, now, run_any, tail};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A node that has not dumped its state within this time counts as hung.
const STATE_DEADLINE: Duration = Duration::from_secs(10);

/// The launch configuration of a node.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The log directories. The first holds the metadata log.
    pub dirs: Vec<PathBuf>,
    /// The file for the node's output, across all restarts.
    pub log: PathBuf,
    /// Broker configs.
    pub settings: Vec<(&'static str, String)>,
    /// The port of the SQL server, if enabled.
    pub sql: Option<u16>,
    /// A wrapper command that runs the node, such as the one that disables syncs.
    pub through: Vec<PathBuf>,
}

/// A running node.
pub struct Node {
    /// `HOST:PORT` for clients.
    pub address: String,
    /// The node's process.
    pub running: Running,
    /// The time from process start to the `ready` line.
    pub ready_in: Duration,
}

impl Plan {
    /// Creates a plan with the given log directories and output file.
    pub fn new(dirs: &[PathBuf], log: &Path) -> Plan {
        Plan { dirs: dirs.to_vec(), log: log.to_owned(), settings: Vec::new(), sql: None, through: Vec::new() }
    }

    /// Adds a broker config.
    pub fn with(mut self, key: &'static str, value: impl ToString) -> Plan {
        self.settings.push((key, value.to_string()));
        self
    }

    /// Enables the SQL server on `port`.
    pub fn serving_sql(self, port: u16) -> Plan {
        Plan { sql: Some(port), ..self }
    }

    /// Starts the node and waits until it is ready.
    pub fn start(&self) -> Result<Node, Fault> {
        let thalweg = peers::thalweg()?;
        let words = [&self.through[..], &[thalweg]].concat();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg("server").args(["--listen", "127.0.0.1:0"]);
        let dirs: Vec<String> = self.dirs.iter().map(|dir| dir.display().to_string()).collect();
        command.arg("--set").arg(format!("log.dirs={}", dirs.join(",")));
        for (key, value) in &self.settings {
            command.arg("--set").arg(format!("{key}={value}"));
        }
        if let Some(port) = self.sql {
            command.args(["--sql", &format!("127.0.0.1:{port}")]);
        }
        let started = now();
        let running = Running::start(&mut command, &self.log)?;
        let address = running.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
        Ok(Node { address, running, ready_in: now() - started })
    }

    /// Runs `thalweg storage verify` on every log directory of a stopped node.
    pub fn verify(&self) -> Result<(), Fault> {
        for dir in &self.dirs {
            let said = run_any(Command::new(peers::thalweg()?).args(["storage", "verify"]).arg(dir), CLIENT_DEADLINE)?;
            // Stray and deleted directories are no longer logs, so crash damage in them is never recovered.
            let is_aside = |line: &str| line.contains("-stray/") || line.contains("-delete/");
            let text = said.text();
            let faults = text.lines().any(|line| line.contains(": ") && line.starts_with('/') && !is_aside(line));
            let aside = text.lines().any(is_aside);
            ensure(said.status.success() || (aside && !faults), || {
                format!("storage verify: {}{}", tail(&text), tail(&said.stderr))
            })?;
        }
        Ok(())
    }
}

impl Node {
    /// Sends SIGTERM. Fails unless the node exits in time with status 0.
    pub fn stop(self) -> Result<(), Fault> {
        let status = self.running.terminate(CLIENT_DEADLINE).during("stopping the node")?;
        ensure(status.success(), || format!("SIGTERM ended it with {status}"))
    }

    /// Returns the end of the node's log, including its SIGQUIT state dump, for a stall report.
    pub fn report(&self) -> String {
        let is_last = |line: &str| line.contains("threads: ").then_some(());
        match self.running.send(Signal::QUIT).and_then(|()| self.running.await_line(STATE_DEADLINE, is_last)) {
            Ok(()) => format!("the node said: {}", tail(&self.running.said())),
            Err(Fault::Failed(why) | Fault::Skipped(why)) => why,
        }
    }

    /// Sends SIGKILL and waits for the node to exit.
    pub fn kill(self) -> Result<(), Fault> {
        self.running.kill()
    }
}
