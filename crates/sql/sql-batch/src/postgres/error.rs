//! Errors with PostgreSQL's SQLSTATE codes (PostgreSQL manual, appendix A).

use datafusion::arrow::error::ArrowError;
use datafusion::common::{DataFusionError, Result, SchemaError};
use std::fmt;

pub(super) const CARDINALITY_VIOLATION: &str = "21000";
pub(super) const OUT_OF_RANGE: &str = "22003";
pub(super) const INVALID_DATETIME: &str = "22007";
pub(super) const DATETIME_OVERFLOW: &str = "22008";
pub(super) const DIVISION_BY_ZERO: &str = "22012";
pub(super) const INVALID_PARAMETER: &str = "22023";
pub(super) const INVALID_TEXT: &str = "22P02";
pub(super) const DATATYPE_MISMATCH: &str = "42804";
pub(super) const CANNOT_CAST: &str = "42846";
pub(super) const UNDEFINED_FUNCTION: &str = "42883";
const NOT_SUPPORTED: &str = "0A000";

/// SQLSTATE codes of the errors that DataFusion distinguishes only by their text.
const CODES_BY_TEXT: [(&str, &str); 9] = [
    ("Invalid function", UNDEFINED_FUNCTION),
    ("No function matches", UNDEFINED_FUNCTION),
    ("table function", UNDEFINED_FUNCTION),
    ("must appear in the GROUP BY", "42803"),
    ("' not found", "42P01"),
    ("more than one row", CARDINALITY_VIOLATION),
    ("negative count not allowed", "22011"),
    ("Divide by zero", DIVISION_BY_ZERO),
    ("overflow", OUT_OF_RANGE),
];

#[derive(Debug)]
struct SqlError {
    sqlstate: &'static str,
    message: String,
}

impl fmt::Display for SqlError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for SqlError {}

pub(super) fn sql_error(sqlstate: &'static str, message: impl Into<String>) -> DataFusionError {
    DataFusionError::External(Box::new(SqlError {
        sqlstate,
        message: message.into(),
    }))
}

/// Rejects valid PostgreSQL that would otherwise return a different result.
pub(super) fn unsupported<T>(feature: &str, advice: &str) -> Result<T> {
    Err(sql_error(
        NOT_SUPPORTED,
        format!("{feature} is not supported. {advice}"),
    ))
}

pub(super) fn division_by_zero() -> DataFusionError {
    sql_error(DIVISION_BY_ZERO, "division by zero")
}

/// Returns the SQLSTATE code that PostgreSQL reports for the same failure, or the closest one.
pub(crate) fn sqlstate(error: &DataFusionError) -> &'static str {
    let by_text = |text: &str, default: &'static str| {
        CODES_BY_TEXT
            .iter()
            .find(|(part, _)| text.contains(*part))
            .map_or(default, |(_, code)| *code)
    };

    match error.find_root() {
        DataFusionError::External(inner) => inner
            .downcast_ref::<SqlError>()
            .map_or("58000", |inner| inner.sqlstate),
        DataFusionError::ArrowError(inner, _) => match inner.as_ref() {
            ArrowError::DivideByZero => DIVISION_BY_ZERO,
            ArrowError::ArithmeticOverflow(_) => OUT_OF_RANGE,
            ArrowError::CastError(_) | ArrowError::ParseError(_) => INVALID_TEXT,
            other => by_text(&other.to_string(), "22000"),
        },
        DataFusionError::SchemaError(inner, _) => match inner.as_ref() {
            SchemaError::FieldNotFound { .. } => "42703",
            _ => "42702",
        },
        DataFusionError::SQL(..) => "42601",
        DataFusionError::NotImplemented(_) => NOT_SUPPORTED,
        DataFusionError::Plan(text) => by_text(text, "42000"),
        DataFusionError::Execution(text) => by_text(text, "22000"),
        DataFusionError::ResourcesExhausted(_) => "53200",
        DataFusionError::IoError(_) => "58030",
        _ => "XX000",
    }
}
