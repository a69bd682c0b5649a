//! Why something cannot be done, as a sentence for the one who asked.

use sql_planner::Refused;

/// An error of a statement or a query.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The statement is wrong, at a place of its text.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The cluster refuses something, or cannot be reached.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// A query that writes a topic cannot go on.
    #[error(transparent)]
    Streams(#[from] streams::Error),
    /// The user lacks a permission.
    #[error("{0}")]
    Forbidden(String),
    /// Anything else.
    #[error("{0}")]
    Said(String),
    /// The one who asked has gone.
    #[error("the client is not reading the rows any more")]
    Gone,
}

impl Error {
    pub(crate) fn said(sentence: impl ToString) -> Error {
        Error::Said(sentence.to_string())
    }
}

impl From<sql_planner::FormatError> for Error {
    fn from(error: sql_planner::FormatError) -> Error {
        Error::said(error)
    }
}
