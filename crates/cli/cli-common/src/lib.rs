//! Code that the `thalweg` and `thalweg-sql` executables share.
//!
//! Commands write data to standard output and everything else to standard error. A command that fails prints a
//! one-sentence message and exits with a non-zero status.

pub mod allocator;
pub mod hardening;
mod named_clusters;
pub mod options;
pub mod output;
pub mod properties;
pub mod runtime;
pub mod shell_command;
pub mod signals;
pub mod sql;
pub mod sql_client;
pub mod systemd;
pub mod time;

/// Formats the "Examples" section at the end of a command's help text. The conformance test `our_examples_work` runs
/// every example.
#[macro_export]
macro_rules! examples {
    ($($line:literal),+ $(,)?) => { concat!("Examples:", $("\n  ", $line),+) };
}
