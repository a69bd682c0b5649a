//! API errors that carry no message of their own.

use types::{ApiError, ErrorCode};

/// Returns an error whose message is the name of `code`.
pub(crate) fn error_from_code(code: ErrorCode) -> ApiError {
    ApiError::new(code, code.name())
}
