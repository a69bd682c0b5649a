//! The errors of a task.

use crate::datum::Undecodable;

/// Why a task cannot go on with a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The record's bytes are not of the types that the topology reads. Nothing was changed; the record may be left
    /// out.
    #[error("a record cannot be read: {0}")]
    Record(Undecodable),
    /// A stored row cannot be read. The type's form has changed since it was written, or the store is damaged.
    #[error("a stored row cannot be read: {0}; if its type changed, reset the application or rename the store")]
    Row(Undecodable),
    /// Something that is needed to read the record, such as its schema, cannot be had now. Nothing was changed, and the
    /// record must not be left out.
    #[error("a record is temporarily unreadable: {0}")]
    Unavailable(String),
    /// A result cannot be written. Nothing was changed.
    #[error("a result cannot be written: {0}")]
    Result(String),
}
