//! Scenario errors: a failure, or a skip because a required third-party client or tool is unavailable.

use std::fmt;

/// The reason why a scenario did not succeed.
#[derive(Debug)]
pub enum TestError {
    /// The node, or a third-party client or tool, behaved unexpectedly.
    Failed(String),
    /// A dependency is missing on this machine. With `CI=true`, the caller treats this as a failure.
    Skipped(String),
}

impl TestError {
    /// Prefixes a failure message with the operation that failed.
    pub fn context(self, operation: impl fmt::Display) -> TestError {
        match self {
            TestError::Failed(reason) => TestError::Failed(format!("{operation}: {reason}")),
            skipped @ TestError::Skipped(_) => skipped,
        }
    }
}

/// Lets programs that do not skip, such as xtask, report either kind as a message.
impl From<TestError> for String {
    fn from(error: TestError) -> String {
        match error {
            TestError::Failed(reason) | TestError::Skipped(reason) => reason,
        }
    }
}

impl From<std::io::Error> for TestError {
    fn from(error: std::io::Error) -> TestError {
        TestError::Failed(error.to_string())
    }
}

impl From<rustix::io::Errno> for TestError {
    fn from(error: rustix::io::Errno) -> TestError {
        TestError::from(std::io::Error::from(error))
    }
}

/// Returns a failure with the given message.
pub fn fail<T>(reason: impl Into<String>) -> Result<T, TestError> {
    Err(TestError::Failed(reason.into()))
}

/// Fails with the message from `otherwise` unless `condition` is true.
pub fn ensure(condition: bool, otherwise: impl FnOnce() -> String) -> Result<(), TestError> {
    if condition {
        Ok(())
    } else {
        Err(TestError::Failed(otherwise()))
    }
}

/// Adds context to errors.
pub trait ErrorContext<T> {
    /// Prefixes the error with `operation`, the operation that failed.
    fn context(self, operation: impl fmt::Display) -> Result<T, TestError>;
}

impl<T, E: Into<TestError>> ErrorContext<T> for Result<T, E> {
    fn context(self, operation: impl fmt::Display) -> Result<T, TestError> {
        self.map_err(|error| error.into().context(operation))
    }
}
