//! Drives `failover.py`, a librdkafka producer that measures how long each partition goes without an acknowledgement.

use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// The producer process. It sends from [`Producer::start_sending`] to [`Producer::await_acks_and_stop`] and is idle
/// otherwise.
pub struct Producer {
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

/// The results since [`Producer::start_sending`].
#[derive(Deserialize)]
pub struct ProducerResults {
    /// The longest time without an acknowledged record, by partition.
    pub gaps_ms: Vec<f64>,
    /// The number of records whose failure reached the application.
    pub errors: u32,
}

#[derive(Deserialize)]
struct EmptyResponse {}

#[derive(Debug, Deserialize)]
struct LossCheckResult {
    lost: u64,
    doubled: u64,
}

impl Producer {
    /// Starts the producer for an existing topic. `configs` are librdkafka settings, as `name=value`.
    pub fn start(bootstrap: &str, topic: &str, partitions: i32, configs: &[&str]) -> Result<Producer, TestError> {
        let mut command = Command::new(external_tools::python_with_clients()?);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/failover.py"));
        command.args([bootstrap, topic, &partitions.to_string()]).args(configs);
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("starting the producer process")?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (stdin, stdout) =
            pipes.ok_or_else(|| TestError::Failed("the producer process has no stdin or stdout pipe".to_owned()))?;
        Ok(Producer { process, stdin, stdout: BufReader::new(stdout) })
    }

    /// Starts sending, and returns once every partition is acknowledging records.
    pub fn start_sending(&mut self) -> Result<(), TestError> {
        self.send_command("begin").map(|EmptyResponse {}| ())
    }

    /// Waits until every partition has acknowledged a record sent after this call, then stops sending.
    pub fn await_acks_and_stop(&mut self) -> Result<ProducerResults, TestError> {
        self.send_command("settle")
    }

    /// Reads everything back and exits. Fails unless each acknowledged record is present exactly once.
    pub fn verify_exactly_once(mut self) -> Result<(), TestError> {
        let checked: LossCheckResult = self.send_command("check")?;
        let Producer { mut process, stdin, stdout } = self;
        drop((stdin, stdout));
        let status = process.wait().context("waiting for the producer process to exit")?;
        ensure(status.success(), || format!("the producer process exited with {status}"))?;
        ensure(checked.lost == 0 && checked.doubled == 0, || format!("{checked:?}"))
    }

    fn send_command<T: DeserializeOwned>(&mut self, command: &str) -> Result<T, TestError> {
        writeln!(self.stdin, "{command}").context("sending a command to the producer process")?;
        let mut response = String::new();
        self.stdout.read_line(&mut response).context("reading the producer process's response")?;
        serde_json::from_str(&response)
            .map_err(|error| TestError::Failed(format!("{command}: {error}: `{}`", response.trim())))
    }
}
