//! The error of a bounded query.

use crate::columns::DUPLICATE_SEPARATOR;
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Column, SchemaError};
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
    /// Creates an error with PostgreSQL's five-character code.
    pub fn new(sqlstate: &'static str, message: impl Into<String>) -> BatchError {
        BatchError {
            sqlstate,
            message: message.into(),
            missing_table: None,
        }
    }

    pub(crate) fn unsupported(feature: &str) -> BatchError {
        BatchError::new(
            "0A000",
            format!("{feature} is not supported in a bounded query"),
        )
    }

    pub(crate) fn timed_out() -> BatchError {
        BatchError::new("57014", "canceling statement due to statement timeout")
    }

    pub(crate) fn ambiguous_column(name: &str) -> BatchError {
        BatchError::new(
            "42702",
            format!("column reference \"{name}\" is ambiguous; give the columns distinct aliases"),
        )
    }

    pub(crate) fn too_complex(subject: &str, limit: usize) -> BatchError {
        BatchError::new(
            "54001",
            format!("the statement is too complex: it has more than {limit} {subject}"),
        )
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for BatchError {}

impl From<DataFusionError> for BatchError {
    /// Unwraps a `BatchError` that passed through DataFusion, and gives any other error its PostgreSQL code.
    fn from(error: DataFusionError) -> BatchError {
        if let DataFusionError::External(cause) = error.find_root()
            && let Some(cause) = cause.downcast_ref::<BatchError>()
        {
            return cause.clone();
        }

        if let DataFusionError::SchemaError(cause, _) = error.find_root()
            && let SchemaError::FieldNotFound {
                field,
                valid_fields,
            } = &**cause
            && is_ambiguous(field, valid_fields)
        {
            return BatchError::ambiguous_column(&field.name);
        }

        let message = error.find_root().message();
        // The optimizer leaves a subquery that it cannot convert in the plan, and the physical planner rejects it.
        if matches!(error.find_root(), DataFusionError::NotImplemented(_))
            && message.contains("<subquery>")
        {
            let message = "this correlated subquery is not supported. Rewrite it with a join or a window function.";
            return BatchError::new("0A000", message);
        }

        BatchError::new(crate::postgres::sqlstate(&error), message)
    }
}

/// Returns whether `missing` was not found because it was renamed, as one of several columns with the same name.
fn is_ambiguous(missing: &Column, valid_fields: &[Column]) -> bool {
    valid_fields.iter().any(|valid| {
        let is_renamed = valid.name.strip_suffix(DUPLICATE_SEPARATOR) == Some(&missing.name);
        let matches_relation = missing.relation.is_none() || missing.relation == valid.relation;
        is_renamed && matches_relation
    })
}

impl From<BatchError> for DataFusionError {
    fn from(error: BatchError) -> DataFusionError {
        DataFusionError::External(Box::new(error))
    }
}

impl From<ArrowError> for BatchError {
    fn from(error: ArrowError) -> BatchError {
        DataFusionError::from(error).into()
    }
}
