//! Drives `failover.py`: a librdkafka producer that times for how long each partition confirms nothing.

use conformance::fault::{During, Fault, ensure};
use conformance::peers;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// The producer's process. It sends from [`Producer::begin`] to [`Producer::settle`], and rests otherwise.
pub struct Producer {
    process: Child,
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
}

/// The time since [`Producer::begin`].
#[derive(Deserialize)]
pub struct Settled {
    /// The longest time without a confirmed record, by partition.
    pub gaps_ms: Vec<f64>,
    /// Records whose failure reached the application.
    pub errors: u32,
}

#[derive(Deserialize)]
struct Nothing {}

#[derive(Debug, Deserialize)]
struct Checked {
    lost: u64,
    doubled: u64,
}

impl Producer {
    /// Starts it for a topic that is there. `configs` are librdkafka's, as `name=value`.
    pub fn start(bootstrap: &str, topic: &str, partitions: i32, configs: &[&str]) -> Result<Producer, Fault> {
        let mut command = Command::new(peers::python()?);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/failover.py"));
        command.args([bootstrap, topic, &partitions.to_string()]).args(configs);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().during("starting the load")?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (commands, answers) = pipes.ok_or_else(|| Fault::Failed("the load has no pipes".to_owned()))?;
        Ok(Producer { process, commands, answers: BufReader::new(answers) })
    }

    /// Begins to send, and returns when every partition confirms records.
    pub fn begin(&mut self) -> Result<(), Fault> {
        self.ask("begin").map(|Nothing {}| ())
    }

    /// Waits until every partition has confirmed a record that is sent from now on, and stops sending.
    pub fn settle(&mut self) -> Result<Settled, Fault> {
        self.ask("settle")
    }

    /// Reads everything back and ends. Fails unless each confirmed record is there once.
    pub fn check(mut self) -> Result<(), Fault> {
        let checked: Checked = self.ask("check")?;
        let Producer { mut process, commands, answers } = self;
        drop((commands, answers));
        let status = process.wait().during("the load's end")?;
        ensure(status.success(), || format!("the load ended with {status}"))?;
        ensure(checked.lost == 0 && checked.doubled == 0, || format!("{checked:?}"))
    }

    fn ask<T: DeserializeOwned>(&mut self, command: &str) -> Result<T, Fault> {
        writeln!(self.commands, "{command}").during("asking the load")?;
        let mut answer = String::new();
        self.answers.read_line(&mut answer).during("the load's answer")?;
        serde_json::from_str(&answer).map_err(|error| Fault::Failed(format!("{command}: {error}: `{}`", answer.trim())))
    }
}
