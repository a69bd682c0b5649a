//! A load generator that runs in a separate process and uses librdkafka, the library on which most other Kafka clients
//! are based.

use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::process::run;
use serde::Deserialize;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The timeout for startup, the load and the final deliveries together.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(120);

/// The results that the script prints when it finishes.
#[derive(Debug, Deserialize)]
pub struct ScriptResults {
    /// The number of delivered records.
    pub records: u64,
    /// The time from the first record to the last delivery.
    pub seconds: f64,
    /// The number of delivery reports with an error.
    pub errors: u64,
}

/// Sends records of `record` bytes to partition 0 for `time`, with a linger of 5 ms.
pub fn produce(
    address: &str,
    topic: &str,
    record: usize,
    acks: i16,
    time: Duration,
) -> Result<ScriptResults, TestError> {
    let mut command = Command::new(external_tools::python_with_clients()?);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/rdkafka.py"));
    command.args([address, topic, &time.as_secs_f64().to_string(), &record.to_string(), &acks.to_string(), "5"]);
    let results: ScriptResults = serde_json::from_str(run(&mut command, SCRIPT_TIMEOUT)?.stdout_text().trim())
        .map_err(|error| TestError::Failed(error.to_string()))
        .context("parsing the output of the librdkafka producer")?;
    ensure(results.errors == 0, || format!("failed to deliver {} records", results.errors))?;
    Ok(results)
}
