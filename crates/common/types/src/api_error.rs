//! The error for a rejected request: a Kafka error code and a human-readable message.

use crate::ErrorCode;
use std::borrow::Cow;

/// An API error: a Kafka error code and a message that states the cause and the fix. An `ApiError` is a normal outcome
/// of a request and does not mean that the node has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// The error code returned to the client. Never [`ErrorCode::None`].
    pub code: ErrorCode,
    /// One sentence that names the cause and, where there is one, the fix.
    pub message: Cow<'static, str>,
}

impl ApiError {
    /// Creates an error with the given code and message.
    ///
    /// # Panics
    ///
    /// Panics if `code` is [`ErrorCode::None`], which clients would read as success.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        assert!(
            code != ErrorCode::None,
            "an error must have a code other than NONE"
        );
        Self {
            code,
            message: message.into(),
        }
    }
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}

impl std::error::Error for ApiError {}
