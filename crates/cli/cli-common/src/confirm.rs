//! Confirmation of destructive commands whose targets the user did not name one by one.

use crate::output::{Failure, format_count, sanitize_for_terminal};
use crate::style::Style;
use std::io::{self, BufRead, IsTerminal, Read};

/// The number of names in the one-line error that is printed when there is no terminal.
const MAX_NAMES_IN_ERROR: usize = 5;
const MAX_ANSWER_BYTES: u64 = 1_024;

/// The `--yes` option.
#[derive(clap::Args, Clone, Copy)]
pub struct ConfirmArgs {
    /// Do not ask for confirmation; required for a pattern or filter if there is no terminal
    #[arg(long, short)]
    yes: bool,
}

impl ConfirmArgs {
    /// Lists `names` on the terminal and asks a question such as "delete 3 topics?", built from `verb` and the singular
    /// `noun`. Does not ask if `--yes` was given or `names` is empty.
    ///
    /// # Errors
    /// Fails unless the user answers yes, and if there is no terminal to ask on.
    pub fn ask(self, verb: &str, noun: &str, names: &[String]) -> Result<(), Failure> {
        if self.yes || names.is_empty() {
            return Ok(());
        }
        let action = format!("{verb} {}", format_count(names.len(), noun));
        let shown = names.iter().map(|name| sanitize_for_terminal(name));
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            let first = shown
                .take(MAX_NAMES_IN_ERROR)
                .collect::<Vec<_>>()
                .join(", ");
            let more = if names.len() > MAX_NAMES_IN_ERROR {
                ", ..."
            } else {
                ""
            };
            return Err(Failure::msg(format!(
                "cannot {action} ({first}{more}) without confirmation, and there is no terminal to ask on; add --yes"
            )));
        }
        shown.for_each(|name| eprintln!("  {name}"));
        eprint!(
            "{} [y/N] ",
            Style::Warning.stderr(format_args!("{action}?"))
        );
        let mut answer = String::new();
        let read = io::stdin()
            .lock()
            .take(MAX_ANSWER_BYTES)
            .read_line(&mut answer);
        read.map_err(|error| Failure::msg(format!("cannot read the answer: {error}")))?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::msg("canceled; nothing was changed")),
        }
    }
}
