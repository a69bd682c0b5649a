//! Code that the `thalweg` and `thalweg-sql` executables share.
//!
//! Commands write data to standard output and everything else to standard error. A command that fails prints a
//! one-sentence message and exits with a non-zero status.

pub mod allocator;
pub mod confirm;
pub mod hardening;
pub mod options;
pub mod output;
pub mod profiles;
pub mod progress;
pub mod properties;
pub mod runtime;
pub mod shell_command;
pub mod signals;
pub mod sql;
pub mod sql_client;
pub mod style;
pub mod systemd;
mod table;
pub mod time;
pub mod units;

/// Formats the "Examples" section at the end of a command's help text. The conformance test `our_examples_work` runs
/// every example. The heading has the color of [`style::HELP_STYLES`], which clap removes if color is disabled.
#[macro_export]
macro_rules! examples {
    ($($line:literal),+ $(,)?) => { concat!("\x1b[1m\x1b[32mExamples:\x1b[0m", $("\n  ", $line),+) };
}
