//! `cargo run --release --example oracle -p thalweg-streams-dsl < cases.jsonl`: runs topologies and records given as
//! JSON through the engine and prints the results.
//!
//! The same input can be fed to the Kafka Streams test driver. `testdata/cases.jsonl` has sample cases, and
//! `testdata/answers.jsonl` has the results from Kafka Streams. `case.rs` describes the format.

mod json_test_case;
mod named_functions;

use std::io::{BufRead, Write};

fn main() -> std::io::Result<()> {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        if !line.trim().is_empty() {
            let case = serde_json::from_str(&line).map_err(std::io::Error::from)?;
            writeln!(out, "{}", json_test_case::run_case(&case, json_test_case::InjectedFault::None))?;
        }
    }
    out.flush()
}
