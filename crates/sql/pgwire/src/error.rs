//! Errors that are reported to the client.

/// A protocol violation that closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ProtocolError(pub(crate) &'static str);

/// A query error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PgError {
    /// The SQLSTATE code.
    pub code: &'static str,
    /// The error message.
    pub message: String,
}

pub(crate) type Result<T> = std::result::Result<T, PgError>;

pub(crate) fn query_error<T>(code: &'static str, message: impl Into<String>) -> Result<T> {
    Err(PgError {
        code,
        message: message.into(),
    })
}

/// Returns the error for a Postgres feature that is not supported.
pub(crate) fn unsupported_error<T>(feature: impl Into<String>) -> Result<T> {
    query_error("0A000", feature)
}
