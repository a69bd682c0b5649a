//! The two kinds of edges in a topology: events between streams, changes of rows between tables.
//!
//! Both are borrowed: an operator that passes a record on copies nothing.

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
    /// The key; Kafka's null is `None`.
    pub key: Option<&'a K>,
    /// The value.
    pub value: &'a V,
    /// The time of the event.
    pub timestamp: Timestamp,
    /// The headers of the record that it came with.
    pub headers: &'a Headers,
}

impl<K, V> Clone for Record<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Record<'_, K, V> {}

impl<'a, K, V> Record<'a, K, V> {
    /// The same record with another value.
    #[must_use]
    pub fn with_value<R>(self, value: &'a R) -> Record<'a, K, R> {
        Record { key: self.key, value, timestamp: self.timestamp, headers: self.headers }
    }

    /// The same record with another key.
    #[must_use]
    pub fn with_key<R>(self, key: Option<&'a R>) -> Record<'a, R, V> {
        Record { key, value: self.value, timestamp: self.timestamp, headers: self.headers }
    }

    /// The same record at another time.
    #[must_use]
    pub fn at(self, timestamp: Timestamp) -> Record<'a, K, V> {
        Record { timestamp, ..self }
    }
}

/// A change of a table's row.
#[derive(Debug)]
pub(crate) struct Change<'a, K, V> {
    pub(crate) key: &'a K,
    /// The row now, `None` when it is deleted.
    pub(crate) new: Option<&'a V>,
    /// The row before. `None` also where no operator below asked for it, and some act differently by that, as Kafka
    /// Streams' do.
    pub(crate) old: Option<&'a V>,
    /// False for a late update of a versioned table, which does not change the newest row.
    pub(crate) latest: bool,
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
    /// A change to another value of the same row.
    pub(crate) fn to<R>(self, new: Option<&'a R>, old: Option<&'a R>) -> Change<'a, K, R> {
        Change { key: self.key, new, old, latest: self.latest, timestamp: self.timestamp, headers: self.headers }
    }

    pub(crate) fn at(self, timestamp: Timestamp) -> Change<'a, K, V> {
        Change { timestamp, ..self }
    }
}
