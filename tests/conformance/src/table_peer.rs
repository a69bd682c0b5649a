//! The peers for the scenario table: one program per client family, which responds to commands with canonical output
//! lines.
//!
//! A command is one line of words. A response is any number of lines, followed by a line with a single dot. The README
//! in this directory describes the commands.

use crate::fault::{ErrorContext, Fault, fail};
use crate::java::{QUICK_FLAGS, java};
use crate::peers;
use crate::process::{kill, tail};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

/// The response timeout. Peers time out on their own after 40 s and report it, so a later response indicates a broken
/// peer.
const ANSWER_DEADLINE: Duration = Duration::from_secs(100);
/// The maximum number of buffered response lines.
const LINES_MAX: usize = 1_024;

/// The client families, by the names used in the table's limitations.
pub const FAMILIES: &[&str] = &["java", "librdkafka", "go", "node", "kafka-python", "kcat"];
/// Additional families, which only run the rows that name them.
pub const FURTHER: &[&str] = &["sarama", "kafkajs"];

/// A running peer.
pub struct TablePeer {
    /// The client family.
    pub family: &'static str,
    /// The bootstrap address.
    pub address: String,
    child: Child,
    commands: ChildStdin,
    lines: Receiver<String>,
    log: std::path::PathBuf,
}

impl TablePeer {
    /// Starts the family's program against a broker, logging to a file in `folder`. `further` holds peer-specific
    /// settings. Skips if the family is unavailable.
    pub fn start(family: &'static str, address: &str, further: &[&str], folder: &Path) -> Result<TablePeer, Fault> {
        let mut command = command(family)?;
        command.arg(address).args(further);
        let log = folder.join(format!("{family}.log"));
        let stderr = File::options().create(true).append(true).open(&log).during(log.display())?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr).spawn().during(family)?;
        let (Some(commands), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return fail(format!("{family} was started without pipes"));
        };
        let (send, lines) = sync_channel(LINES_MAX);
        std::thread::Builder::new()
            .name(family.to_owned())
            .spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    if send.send(line).is_err() {
                        return;
                    }
                }
            })
            .during("starting a thread")?;
        Ok(TablePeer { family, address: address.to_owned(), child, commands, lines, log })
    }

    /// Sends a command and returns its response lines.
    pub fn ask(&mut self, command: &str) -> Result<Vec<String>, Fault> {
        let what = format!("{} `{}`", self.family, command.chars().take(200).collect::<String>());
        writeln!(self.commands, "{command}").and_then(|()| self.commands.flush()).during(&what)?;
        let mut said = Vec::new();
        loop {
            match self.lines.recv_timeout(ANSWER_DEADLINE) {
                Ok(line) if line == "." => return Ok(said),
                Ok(line) => said.push(line),
                Err(why) => {
                    // The peer cannot be reused: a late response would be mistaken for that of the next command.
                    drop(self.child.kill());
                    let log = std::fs::read_to_string(&self.log).unwrap_or_default();
                    let why = match why {
                        RecvTimeoutError::Timeout => "no answer in time",
                        RecvTimeoutError::Disconnected => "it ended",
                    };
                    return fail(format!("{what}: {why}; it said {said:?} and logged: {}", tail(&log)));
                }
            }
        }
    }
}

impl Drop for TablePeer {
    fn drop(&mut self) {
        // A peer that survives this is detected at the end of the scenario.
        drop(kill(&mut self.child));
    }
}

/// Builds the command for a family's program, downloading its packages if needed.
fn command(family: &str) -> Result<Command, Fault> {
    let python = |client: &str| {
        let mut command = Command::new(peers::python()?);
        command.arg(peers::manifests().join("python_table.py")).arg(client);
        Ok(command)
    };
    let node = |script: &str| {
        let mut command = Command::new("node");
        command.arg(peers::node_script(script)?);
        Ok(command)
    };
    match family {
        "java" => {
            let jars = peers::kafka_jars()?;
            let classes = peers::java_peer(&jars)?;
            let mut command = java(&jars, Some(&classes), &[QUICK_FLAGS, &["-Xmx256m"]].concat());
            command.arg("TablePeer");
            Ok(command)
        }
        "librdkafka" => python("confluent"),
        "kafka-python" => python("pure"),
        "kcat" => {
            peers::kcat()?;
            let mut command = Command::new(peers::plain_python()?);
            command.arg(peers::manifests().join("kcat_table.py"));
            Ok(command)
        }
        "go" => Ok(Command::new(peers::go("franz")?)),
        "sarama" => Ok(Command::new(peers::go("sarama")?)),
        "node" => node("table.mjs"),
        "kafkajs" => node("kafkajs.mjs"),
        other => fail(format!("`{other}` is no family of clients")),
    }
}
