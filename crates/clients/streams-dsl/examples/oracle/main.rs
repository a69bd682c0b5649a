//! Reads test cases (topologies and input records) as JSON, runs them through Thalweg's streams library, and prints the
//! results.
//!
//! Usage: `cargo run --release --example oracle -p thalweg-streams-dsl < cases.jsonl`
//!
//! The same input can be fed to the Kafka Streams test driver for comparison. `testdata/cases.jsonl` has sample test
//! cases, and `testdata/answers.jsonl` has the results from Kafka Streams. `json_test_case.rs` describes the format.

mod json_test_case;
mod named_functions;

use std::io::{BufRead, Write};

fn main() -> std::io::Result<()> {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        if !line.trim().is_empty() {
            let case = serde_json::from_str(&line).map_err(std::io::Error::from)?;
            writeln!(
                out,
                "{}",
                json_test_case::run_case(&case, json_test_case::InjectedFault::None)
            )?;
        }
    }
    out.flush()
}
