//! The two kinds of data that flow through a topology: events between streams, and row changes between tables.
//!
//! Both are borrowed, so forwarding a record copies nothing.

use types::Timestamp;

/// A record's headers, in order; names may repeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers(pub Vec<(String, Option<Vec<u8>>)>);

impl Headers {
    /// No headers.
    pub const NONE: &'static Headers = &Headers(Vec::new());
}

/// An event of a stream.
#[derive(Debug)]
pub struct Record<'a, K, V> {
    /// The key, or `None` if it is null.
    pub key: Option<&'a K>,
    /// The value.
    pub value: &'a V,
    /// The event time.
    pub timestamp: Timestamp,
    /// The headers of the source record.
    pub headers: &'a Headers,
}

impl<K, V> Clone for Record<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Record<'_, K, V> {}

impl<'a, K, V> Record<'a, K, V> {
    /// Returns this record with a different value.
    #[must_use]
    pub fn with_value<R>(self, value: &'a R) -> Record<'a, K, R> {
        Record {
            key: self.key,
            value,
            timestamp: self.timestamp,
            headers: self.headers,
        }
    }

    /// Returns this record with a different key.
    #[must_use]
    pub fn with_key<R>(self, key: Option<&'a R>) -> Record<'a, R, V> {
        Record {
            key,
            value: self.value,
            timestamp: self.timestamp,
            headers: self.headers,
        }
    }

    /// Returns this record with a different timestamp.
    #[must_use]
    pub fn with_timestamp(self, timestamp: Timestamp) -> Record<'a, K, V> {
        Record { timestamp, ..self }
    }
}

/// A change of a table's row.
#[derive(Debug)]
pub(crate) struct Change<'a, K, V> {
    pub(crate) key: &'a K,
    /// The new value, or `None` if the row was deleted.
    pub(crate) new: Option<&'a V>,
    /// The row's previous value, or `None` if it had none. It is also `None` if no downstream operator asked for old
    /// values. As in Kafka Streams, some operators behave differently when old values are not sent.
    pub(crate) old: Option<&'a V>,
    /// Whether this change sets the key's current value. It is false only for an out-of-order update of a versioned
    /// table, which adds an older version.
    pub(crate) is_latest: bool,
    pub(crate) timestamp: Timestamp,
    pub(crate) headers: &'a Headers,
}

impl<K, V> Clone for Change<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Change<'_, K, V> {}

impl<'a, K, V> Change<'a, K, V> {
    /// Returns a change of the same row with different values.
    pub(crate) fn with_values<R>(self, new: Option<&'a R>, old: Option<&'a R>) -> Change<'a, K, R> {
        Change {
            key: self.key,
            new,
            old,
            is_latest: self.is_latest,
            timestamp: self.timestamp,
            headers: self.headers,
        }
    }

    /// Returns this change with a different key.
    pub(crate) fn with_key<R>(self, key: &'a R) -> Change<'a, R, V> {
        Change {
            key,
            new: self.new,
            old: self.old,
            is_latest: self.is_latest,
            timestamp: self.timestamp,
            headers: self.headers,
        }
    }

    pub(crate) fn with_timestamp(self, timestamp: Timestamp) -> Change<'a, K, V> {
        Change { timestamp, ..self }
    }
}
