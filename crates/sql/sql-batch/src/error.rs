//! The error of a bounded query.

use datafusion::arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use std::fmt;

pub(crate) type Result<T> = std::result::Result<T, BatchError>;

/// The reason why a statement was rejected or failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchError {
    /// PostgreSQL's five-character error code.
    pub sqlstate: &'static str,
    /// The message for the user.
    pub message: String,
    /// The stored spelling of a stream or table that does not exist. The caller may infer the columns of a topic with
    /// this name and plan the statement again.
    pub missing_table: Option<String>,
}

impl BatchError {
    pub(crate) fn new(sqlstate: &'static str, message: impl Into<String>) -> BatchError {
        BatchError { sqlstate, message: message.into(), missing_table: None }
    }

    pub(crate) fn unsupported(feature: &str) -> BatchError {
        BatchError::new("0A000", format!("{feature} is not supported in a bounded query"))
    }

    pub(crate) fn too_complex(subject: &str, limit: usize) -> BatchError {
        BatchError::new("54001", format!("the statement is too complex: it has more than {limit} {subject}"))
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for BatchError {}

impl From<DataFusionError> for BatchError {
    fn from(error: DataFusionError) -> BatchError {
        BatchError::new(crate::postgres::sqlstate(&error), error.find_root().message())
    }
}

impl From<ArrowError> for BatchError {
    fn from(error: ArrowError) -> BatchError {
        DataFusionError::from(error).into()
    }
}
