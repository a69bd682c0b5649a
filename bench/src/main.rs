//! The CI performance gate, which `cargo xtask bench --gate [--record]` runs. The timed benchmarks are in
//! `bench/suite`. See `bench/README.md`.

mod ci_gate;

use conformance::error::{TestError, fail};
use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["--gate"] => ci_gate::run(false),
        ["--gate", "--record"] => ci_gate::run(true),
        _ => fail("usage: cargo xtask bench --gate [--record]"),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(TestError::Skipped(reason)) => {
            // `cargo xtask` counts an output line in this format as a skipped test.
            println!("test bench ... ignored, {reason}");
            ExitCode::SUCCESS
        }
        Err(TestError::Failed(reason)) => {
            eprintln!("bench: {reason}");
            ExitCode::FAILURE
        }
    }
}
