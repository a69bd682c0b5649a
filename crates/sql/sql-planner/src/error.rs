//! Statement errors: what is wrong, where, and how to fix it.

use std::fmt;

/// A statement error, with its position in the statement's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// The error message, including what to write instead.
    pub message: String,
    /// The byte offset in the text.
    pub pos: usize,
    /// Whether the statement is valid but not implemented yet.
    pub is_unsupported: bool,
    /// Whether the parser found another token than it expected.
    pub is_syntax_error: bool,
    /// If the error is about an unknown stream or table, the name that was not found. A topic with that name may still
    /// exist.
    pub missing_source_name: Option<String>,
    /// PostgreSQL's error code, if the query of a view caused the error.
    pub sqlstate: Option<&'static str>,
}

/// The result of an operation that can fail with a statement error.
pub type Result<T> = std::result::Result<T, SqlError>;

/// Returns an error at a position in the text.
pub(crate) fn error_at<T>(at: usize, message: impl Into<String>) -> Result<T> {
    Err(SqlError::new(at, message))
}

/// Returns an error with one of PostgreSQL's error codes at a position in the text.
pub(crate) fn coded_error_at<T>(
    sqlstate: &'static str,
    at: usize,
    message: impl Into<String>,
) -> Result<T> {
    Err(SqlError {
        sqlstate: Some(sqlstate),
        ..SqlError::new(at, message)
    })
}

impl SqlError {
    /// Creates an error at the byte offset `pos`.
    #[must_use]
    pub fn new(pos: usize, message: impl Into<String>) -> SqlError {
        SqlError {
            message: message.into(),
            pos,
            is_unsupported: false,
            is_syntax_error: false,
            missing_source_name: None,
            sqlstate: None,
        }
    }

    /// Creates an error for a valid but unimplemented feature.
    pub(crate) fn unsupported(pos: usize, message: impl Into<String>) -> SqlError {
        SqlError {
            is_unsupported: true,
            ..SqlError::new(pos, message)
        }
    }

    /// Creates an error for input that does not follow the grammar.
    pub(crate) fn syntax(pos: usize, problem: &str) -> SqlError {
        SqlError {
            is_syntax_error: true,
            ..SqlError::new(pos, format!("syntax error: {problem}"))
        }
    }

    /// Formats the error with the line that it points at. `text` is the rejected statement.
    #[must_use]
    pub fn with_statement_text<'a>(&'a self, text: &'a str) -> ErrorWithStatementText<'a> {
        ErrorWithStatementText { error: self, text }
    }
}

/// An error with its statement text. Displays the line, the column and a caret.
pub struct ErrorWithStatementText<'a> {
    error: &'a SqlError,
    text: &'a str,
}

impl fmt::Display for ErrorWithStatementText<'_> {
    /// Writes the position and the message, the line of the statement, and a caret below the position.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut at = self.error.pos.min(self.text.len());
        while !self.text.is_char_boundary(at) {
            at -= 1;
        }

        let (before, after) = self.text.split_at(at);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let line_end = at + after.find('\n').unwrap_or(after.len());
        let line = &self.text[line_start..line_end];

        let line_number = before.matches('\n').count() + 1;
        let indent = before[line_start..].chars().count();
        let column_number = indent + 1;

        writeln!(
            f,
            "line {line_number}:{column_number}: {}",
            self.error.message
        )?;
        writeln!(f, "  {line}")?;
        write!(f, "  {:indent$}^", "")
    }
}

::types::message_error! {
    /// An error that occurs when a schema cannot be found, or when a value cannot be represented in its serialization
    /// format.
    pub struct FormatError
}

#[cfg(test)]
mod tests {
    use super::SqlError;

    #[test]
    fn error_shows_line_column_and_caret() {
        let error = SqlError::new(10, "unknown column b");
        let formatted = error
            .with_statement_text("SELECT a,\n b\nFROM t")
            .to_string();
        assert_eq!(formatted, "line 2:1: unknown column b\n   b\n  ^");
    }
}
