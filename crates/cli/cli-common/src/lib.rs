//! Code that the `thalweg` and `thalweg-sql` executables share.
//!
//! Data goes to standard output, and everything else to standard error. A failure is one sentence and a non-zero exit.

pub mod allocator;
mod clusters;
pub mod hardening;
pub mod options;
pub mod output;
pub mod properties;
pub mod runtime;
pub mod shell_command;
pub mod signals;
pub mod sql;
pub mod systemd;
pub mod time;

/// Formats the examples after a command's help. The conformance test `our_examples_work` runs each of them.
#[macro_export]
macro_rules! examples {
    ($($line:literal),+ $(,)?) => { concat!("Examples:", $("\n  ", $line),+) };
}
