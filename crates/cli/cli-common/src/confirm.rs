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
        let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
        if !has_terminal {
            let names = abbreviate(names);
            return Err(Failure::msg(format!(
                "cannot {action} ({names}) without confirmation, and there is no terminal to ask on; add --yes"
            )));
        }

        for name in names {
            eprintln!("  {}", sanitize_for_terminal(name));
        }
        eprint!(
            "{} [y/N] ",
            Style::Warning.stderr(format_args!("{action}?"))
        );

        let answer = read_answer()
            .map_err(|error| Failure::msg(format!("cannot read the answer: {error}")))?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::msg("canceled; nothing was changed")),
        }
    }
}

/// Joins the first [`MAX_NAMES_IN_ERROR`] names, followed by `...` if there are more.
fn abbreviate(names: &[String]) -> String {
    let mut shown: Vec<_> = names
        .iter()
        .take(MAX_NAMES_IN_ERROR)
        .map(|name| sanitize_for_terminal(name))
        .collect();
    if names.len() > MAX_NAMES_IN_ERROR {
        shown.push("...".into());
    }

    shown.join(", ")
}

fn read_answer() -> io::Result<String> {
    let mut answer = String::new();
    io::stdin()
        .lock()
        .take(MAX_ANSWER_BYTES)
        .read_line(&mut answer)?;
    Ok(answer)
}
