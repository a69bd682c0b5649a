//! The `thalweg` executable. It parses arguments and prints results; the work is done by the library crates.

mod arg_compat;
mod broker_queries;
mod cmd;
mod invalid_value;
mod json;
mod names;
mod position;
mod redaction;

use crate::cmd::args;
use clap::CommandFactory;
use std::ffi::OsString;
use std::process::ExitCode;

/// Exit status for a usage error, as in clap.
const USAGE_EXIT_CODE: u8 = 2;

/// A suggestion of what the user meant, for a command line that clap has rejected.
struct UsageHint(String);

fn main() -> ExitCode {
    cli_common::allocator::configure();

    let mut words: Vec<OsString> = std::env::args_os().collect();
    let parsed = match args::Args::parse_server_args(&words) {
        Some(args) => Ok(args),
        None => parse_command_line(&mut words),
    };

    match parsed {
        Ok(args) => cli_common::runtime::exit_code(cmd::run(args, &words)),
        Err(UsageHint(hint)) => {
            cli_common::output::print_error(hint);
            ExitCode::from(USAGE_EXIT_CODE)
        }
    }
}

/// Parses the command line of any subcommand. If the arguments are invalid, returns a hint about what the user probably
/// meant. If there is no such hint, clap prints its own error and exits the process.
fn parse_command_line(words: &mut Vec<OsString>) -> Result<args::Args, UsageHint> {
    let root = args::Args::command();
    *words = arg_compat::normalize_args(&root, std::mem::take(words));
    args::Args::parse_words(words).map_err(|error| {
        match arg_compat::usage_hint(&root, words, &error) {
            Some(hint) => UsageHint(hint),
            None => error.exit(),
        }
    })
}
