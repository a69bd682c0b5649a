//! Drives `failover.py`, a librdkafka producer that measures how long each partition goes without an acknowledgement.

use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::peers;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// The producer process. It sends from [`Producer::begin`] to [`Producer::settle`] and is idle otherwise.
pub struct Producer {
    process: Child,
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
}

/// The results since [`Producer::begin`].
#[derive(Deserialize)]
pub struct ProducerResults {
    /// The longest time without an acknowledged record, by partition.
    pub gaps_ms: Vec<f64>,
    /// The number of records whose failure reached the application.
    pub errors: u32,
}

#[derive(Deserialize)]
struct Nothing {}

#[derive(Debug, Deserialize)]
struct LossCheckResult {
    lost: u64,
    doubled: u64,
}

impl Producer {
    /// Starts the producer for an existing topic. `configs` are librdkafka settings, as `name=value`.
    pub fn start(bootstrap: &str, topic: &str, partitions: i32, configs: &[&str]) -> Result<Producer, Fault> {
        let mut command = Command::new(peers::python()?);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/failover.py"));
        command.args([bootstrap, topic, &partitions.to_string()]).args(configs);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().during("starting the load")?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (commands, answers) = pipes.ok_or_else(|| Fault::Failed("the load has no pipes".to_owned()))?;
        Ok(Producer { process, commands, answers: BufReader::new(answers) })
    }

    /// Starts sending, and returns once every partition is acknowledging records.
    pub fn begin(&mut self) -> Result<(), Fault> {
        self.ask("begin").map(|Nothing {}| ())
    }

    /// Waits until every partition has acknowledged a record sent after this call, then stops sending.
    pub fn settle(&mut self) -> Result<ProducerResults, Fault> {
        self.ask("settle")
    }

    /// Reads everything back and exits. Fails unless each acknowledged record is present exactly once.
    pub fn check(mut self) -> Result<(), Fault> {
        let checked: LossCheckResult = self.ask("check")?;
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
