//! Serializers and deserializers for the topics at the edges of a topology.
//!
//! A [`Datum`](crate::Datum) has one fixed encoding, which stores and internal topics always use. A [`Serde`] replaces
//! it for one source or sink. Its encoding can depend on the topic, and on a service such as a schema registry.

use crate::datum::DeserializationError;
use crate::error::TaskError;
use crate::record::Headers;
use std::fmt;

/// Converts between `T` and the keys or values of a topic, like Kafka's `Serde`. It never receives null.
///
/// Use it with [`StreamsBuilder::source`](crate::StreamsBuilder::source) and [`KStream::sink`](crate::KStream::sink).
/// The methods run on the processing thread, so any wait must be shorter than the transaction timeout of 10 seconds.
pub trait Serde<T>: Send + Sync + 'static {
    /// Serializes a key or value.
    ///
    /// # Errors
    ///
    /// See [`SerdeError`].
    fn serialize(&self, context: SerdeContext<'_>, data: &T) -> Result<Vec<u8>, SerdeError>;

    /// Deserializes a key or value.
    ///
    /// # Errors
    ///
    /// See [`SerdeError`].
    fn deserialize(&self, context: SerdeContext<'_>, bytes: &[u8]) -> Result<T, SerdeError>;
}

/// The record that a key or value belongs to.
#[derive(Debug)]
pub struct SerdeContext<'a> {
    /// The topic that the record is read from or written to.
    pub topic: &'a str,
    /// Whether the data is the key or the value.
    pub part: RecordPart,
    /// The record's headers. Changes apply to the record.
    pub headers: &'a mut Headers,
}

/// The key or the value of a record. Displays as `key` or `value`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordPart {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl fmt::Display for RecordPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RecordPart::Key => "key",
            RecordPart::Value => "value",
        })
    }
}

/// The reason why a [`Serde`] failed, which determines what happens to the record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SerdeError {
    /// This record's data is invalid. The application's error policy may skip the record.
    #[error("{0}")]
    InvalidData(String),
    /// A service did not respond as expected. The application processes the record again later.
    #[error("{0}")]
    Unavailable(String),
    /// No record can succeed until someone intervenes. The application stops.
    #[error("{0}")]
    Misconfigured(String),
}

impl SerdeError {
    pub(crate) fn into_read_error(self) -> TaskError {
        self.into_task_error(|reason| TaskError::Record(DeserializationError(reason)))
    }

    pub(crate) fn into_write_error(self) -> TaskError {
        self.into_task_error(TaskError::Result)
    }

    fn into_task_error(self, on_invalid_data: fn(String) -> TaskError) -> TaskError {
        match self {
            SerdeError::InvalidData(reason) => on_invalid_data(reason),
            SerdeError::Unavailable(reason) => TaskError::SerdeUnavailable(reason),
            SerdeError::Misconfigured(reason) => TaskError::SerdeMisconfigured(reason),
        }
    }
}
