//! A statement that the shell runs, and its place in the input.

use cli_common::output::Failure;
use sql_planner::SqlError;
use std::path::Path;

/// A statement to run.
pub(super) struct Statement<'a> {
    pub(super) text: StatementText<'a>,
    /// The file that receives the output of a `COPY`.
    pub(super) file: Option<&'a Path>,
}

/// The text of one statement within the user's input.
#[derive(Clone, Copy)]
pub(super) struct StatementText<'a> {
    pub(super) input: &'a str,
    pub(super) start: usize,
    pub(super) end: usize,
}

impl<'a> StatementText<'a> {
    pub(super) fn as_str(self) -> &'a str {
        &self.input[self.start..self.end]
    }

    /// Creates an error for a byte offset in the statement. It shows the line and column in the whole input.
    pub(super) fn error_at(self, offset: usize, message: String) -> Failure {
        Failure::msg(
            SqlError::new(self.start.saturating_add(offset), message)
                .with_statement_text(self.input),
        )
    }
}
