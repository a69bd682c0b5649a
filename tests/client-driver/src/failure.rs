//! The reasons why a command fails.

use client::{Error, ErrorCode};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Client(#[from] Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("the command did not finish in time")]
    Timeout,
    /// The command is malformed, or names something that does not exist.
    #[error("{0}")]
    Invalid(String),
}

impl Failure {
    /// Returns the error code by which the client table knows this failure, if it has one.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        match self {
            Failure::Client(Error::Corrupt { .. }) => Some(ErrorCode::CorruptMessage),
            Failure::Client(error) => error.code(),
            Failure::Io(_) | Failure::Timeout | Failure::Invalid(_) => None,
        }
    }

    pub(crate) fn unknown(kind: &str, name: &str) -> Failure {
        Failure::Invalid(format!("unknown {kind} `{name}`"))
    }
}
