//! Runs the applications of `peers/python_mirror.py`.

use super::cluster::Cluster;
use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, last_lines, poll_until};
use serde_json::Value;
use std::process::Command;

/// A running application. Dropping it kills the process.
pub(super) struct PythonClient {
    name: String,
    process: ChildProcess,
}

impl PythonClient {
    /// Starts the script's `role`. The first of `arguments` is the client's name.
    pub(super) fn start(
        cluster: &Cluster<'_>,
        role: &str,
        config: &Value,
        arguments: &[&str],
    ) -> Result<PythonClient, TestError> {
        let name = arguments[0].to_owned();
        let log = cluster.configs[0]
            .data
            .with_extension(format!("{name}.log"));

        let mut command = Command::new(external_tools::python_with_clients()?);
        command.arg(external_tools::manifests_dir().join("python_mirror.py"));
        command.args([role, &config.to_string()]).args(arguments);

        let process = ChildProcess::start(&mut command, &log)?;
        Ok(PythonClient { name, process })
    }

    /// Returns what the client has printed about each record that it has committed or received so far.
    pub(super) fn records(&self) -> Vec<String> {
        let mut records = Vec::new();

        for line in self.process.output_text().lines() {
            if let Some(("committed" | "received", record)) = line.split_once(' ') {
                records.push(record.to_owned());
            }
        }
        records
    }

    /// Waits until the client has printed `count` records in total.
    pub(super) fn await_records(&self, count: usize) -> Result<(), TestError> {
        let describe = || {
            format!(
                "{} has {} of {count} records; output: {}",
                self.name,
                self.records().len(),
                last_lines(&self.process.output_text())
            )
        };

        poll_until(CLIENT_DEADLINE, describe, || {
            ensure(!self.process.has_exited(), describe)?;
            Ok((self.records().len() >= count).then_some(()))
        })
    }

    /// Stops the client cleanly, and returns all its records.
    pub(super) fn stop(self) -> Result<Vec<String>, TestError> {
        self.process.send_sigterm()?;
        self.finish()
    }

    /// Waits until the client has exited successfully, and returns all its records.
    pub(super) fn finish(self) -> Result<Vec<String>, TestError> {
        self.process.await_exit(CLIENT_DEADLINE)?;

        let records = self.records();
        let output = self.process.output_text();

        let status = self.process.wait()?;
        ensure(status.success(), || {
            format!(
                "{} failed with {status}: {}",
                self.name,
                last_lines(&output)
            )
        })?;

        Ok(records)
    }
}
