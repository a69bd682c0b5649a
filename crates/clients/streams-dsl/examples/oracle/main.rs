//! `cargo run --release --example oracle -p thalweg-streams-dsl < cases.jsonl`: what our engine makes of topologies and
//! records that are given as JSON.
//!
//! The same lines can be given to Kafka Streams' own test driver; `testdata/cases.jsonl` has some, and
//! `testdata/answers.jsonl` what it said. `case.rs` explains the form.

mod case;
mod functions;

use std::io::{BufRead, Write};

fn main() -> std::io::Result<()> {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        if !line.trim().is_empty() {
            let case = serde_json::from_str(&line).map_err(std::io::Error::from)?;
            writeln!(out, "{}", case::answer(&case, case::Trouble::None))?;
        }
    }
    out.flush()
}
