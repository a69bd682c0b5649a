//! The error for a request that exceeds a limit.

/// A request that exceeds a limit, or whose body could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct LimitError {
    /// The HTTP status: 400, 408, 413, 429 or 503.
    pub status: u16,
    /// A message that names the exceeded limit and says what the client can do about it.
    pub message: String,
}

impl LimitError {
    pub(crate) fn new(status: u16, message: impl Into<String>) -> LimitError {
        LimitError {
            status,
            message: message.into(),
        }
    }
}
