//! The errors of a task.

use crate::datum::DeserializationError;

/// The reason why a task cannot process a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// The input record cannot be decoded as the types that the topology expects. No state was changed, so it is safe
    /// to skip the record.
    #[error("cannot decode a record: {0}")]
    Record(DeserializationError),
    /// A stored row cannot be decoded. The type's encoding has changed since it was written, or the store is corrupt.
    #[error(
        "cannot decode a stored row: {0}; if its type changed, restore the old type. Resetting the application or \
         renaming the store instead discards the stored rows"
    )]
    Row(DeserializationError),
    /// Something needed to decode the record, such as its schema, is temporarily unavailable. No state was changed, and
    /// the record must not be skipped.
    #[error("a record is temporarily unreadable: {0}")]
    Unavailable(String),
    /// The input record is valid, but the topology was built for other types. The record must not be skipped.
    #[error("{0}")]
    TypeMismatch(String),
    /// An output record cannot be written. No state was changed.
    #[error("cannot write an output record: {0}")]
    Result(String),
    /// A processor cannot continue, whichever record comes next. The caller must abort the task.
    #[error("{0}")]
    Processor(String),
    /// A serde's service is unavailable. The caller must abort the task, and process the record again later.
    #[error("a serde is temporarily unavailable: {0}")]
    SerdeUnavailable(String),
    /// A serde cannot work for any record, so the record must not be skipped.
    #[error("a serde is misconfigured: {0}")]
    SerdeMisconfigured(String),
}
