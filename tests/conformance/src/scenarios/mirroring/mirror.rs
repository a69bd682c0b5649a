//! Controls and observes a mirror through `thalweg mirror`.

use super::cluster::{Cluster, retry};
use crate::scenarios::cli_commands::{Cli, ensure_contains};
use conformance::error::TestError;
use conformance::process::{CLIENT_DEADLINE, run};
use serde_json::Value;
use std::cell::RefCell;
use std::time::Duration;

const AGE_SAMPLES: usize = 200;
const AGE_SAMPLE_INTERVAL: Duration = Duration::from_millis(130);

pub(in crate::scenarios) struct Mirror {
    cli: Cli,
    /// Everything that the commands have printed.
    pub(super) transcript: RefCell<String>,
}

impl Mirror {
    pub(in crate::scenarios) fn create(
        destination: &Cluster<'_>,
        options: &[&str],
    ) -> Result<Mirror, TestError> {
        let cli = Cli {
            binary: destination.cli.binary.clone(),
            address: destination.cli.address.clone(),
        };
        let mirror = Mirror {
            cli,
            transcript: RefCell::default(),
        };
        mirror.run("create", options)?;
        Ok(mirror)
    }

    pub(in crate::scenarios) fn run(
        &self,
        command: &str,
        options: &[&str],
    ) -> Result<String, TestError> {
        let output = run(
            self.cli
                .build_command(&["mirror", command, "legacy"])
                .args(options),
            CLIENT_DEADLINE,
        )?;
        self.transcript
            .borrow_mut()
            .extend([&*output.stdout_text(), &output.stderr]);
        Ok(output.stdout_text())
    }

    /// Runs a command, and returns the `progress` field of its JSON output.
    pub(super) fn run_for_progress(
        &self,
        command: &str,
        options: &[&str],
    ) -> Result<Value, TestError> {
        let output = self.run(command, &[options, &["--output", "json"]].concat())?;
        let parsed = serde_json::from_str::<Value>(&output);
        Ok(
            parsed.map_err(|error| TestError::Failed(format!("{error}: {output}")))?["progress"]
                .take(),
        )
    }

    /// Waits until `thalweg mirror describe` shows `text`.
    pub(super) fn await_description(&self, text: &str) -> Result<(), TestError> {
        retry(|| ensure_contains(&self.run("describe", &[])?, &[text]))
    }

    pub(super) fn await_progress<T>(
        &self,
        goal: &str,
        pick: impl Fn(&Value) -> Option<T>,
    ) -> Result<T, TestError> {
        retry(|| {
            let progress = self.run_for_progress("describe", &[])?;
            pick(&progress).ok_or_else(|| {
                TestError::Failed(format!("timed out waiting for {goal}: {progress}"))
            })
        })
    }

    /// Waits until all partitions of a topic are in `state`, and returns the reason of the first one.
    pub(super) fn await_partitions(&self, topic: &str, state: &str) -> Result<String, TestError> {
        self.await_progress(&format!("{topic} to be {state}"), |progress| {
            let topic = progress["topics"]
                .as_array()?
                .iter()
                .find(|one| one["name"] == topic)?;
            let partitions = topic["partitions"].as_array()?;
            partitions
                .iter()
                .all(|one| one["state"] == state)
                .then_some(partitions.first()?["reason"].to_string())
        })
    }

    /// Waits for a recovery point that is later than this call.
    pub(in crate::scenarios) fn await_new_recovery_point(&self) -> Result<(), TestError> {
        let start = self.await_progress("the coordinator", |progress| progress["time"].as_i64())?;
        self.await_progress("a recovery point", |progress| {
            (progress["recovery_point_time"].as_i64()? > start).then_some(())
        })
    }

    /// Samples how far a failover would roll back, and returns a summary.
    pub(super) fn measure_recovery_point_age(&self) -> Result<String, TestError> {
        let (mut ages, mut exact) = (Vec::new(), 0);
        for _ in 0..AGE_SAMPLES {
            let (age, is_exact) = self.await_progress("a recovery point", |progress| {
                let age = progress["time"].as_i64()? - progress["recovery_point_time"].as_i64()?;
                Some((age, progress["has_exact_group_offsets"].as_bool()?))
            })?;
            ages.push(age);
            exact += usize::from(is_exact);
            std::thread::park_timeout(AGE_SAMPLE_INTERVAL);
        }
        ages.sort_unstable();
        let [median, p90, max] = [50, 90, 100].map(|rank| ages[(AGE_SAMPLES - 1) * rank / 100]);
        Ok(format!(
            "recovery point age: median {median} ms, p90 {p90} ms, max {max} ms; exact group offsets in {exact} of \
             {AGE_SAMPLES} samples"
        ))
    }
}
