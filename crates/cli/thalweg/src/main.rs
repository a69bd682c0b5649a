//! The one binary, `thalweg`. Arguments come in, sentences go out; everything else is in the crates below.
//!
//! Invariants: data goes to stdout, everything else to stderr; a failure is one clear sentence and a non-zero exit.

mod allocator;
mod args;
mod clusters;
mod cmd;
mod examples;
mod habits;
mod names;
mod notify;
mod options;
mod output;
mod position;
mod private;
mod program;
mod signals;
mod time;

use clap::{CommandFactory, Parser};
use std::ffi::OsString;
use std::process::ExitCode;

/// The status of a command line that is not understood, as clap has it.
const USAGE: u8 = 2;

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    let args = match args::Args::of_server(&words).map_or_else(|| parse(words), Ok) {
        Ok(args) => args,
        Err(sentence) => {
            eprintln!("thalweg: {sentence}");
            return ExitCode::from(USAGE);
        }
    };
    let outcome = cmd::run(args);
    telemetry::flush_logs();
    match outcome {
        Ok(code) => code,
        // The program that read our output has closed it: not a failure.
        Err(output::Failure::ReaderGone) => ExitCode::SUCCESS,
        Err(output::Failure::Said(sentence)) => {
            eprintln!("thalweg: {sentence}");
            ExitCode::FAILURE
        }
    }
}

/// Reads any command line. The error says what was probably meant; where that is not known, clap ends the process.
fn parse(words: Vec<OsString>) -> Result<args::Args, String> {
    let root = args::Args::command();
    let words = habits::understood(&root, words);
    args::Args::try_parse_from(&words)
        .map_err(|error| habits::advice(&root, &words, &error).unwrap_or_else(|| error.exit()))
}
