//! Interactive queries (KIP-67): reads key ranges and windows from the committed rows of a store.
//!
//! A query holds at most twice its limit of rows in memory, however large the store is.

use crate::datum::{Datum, DeserializationError, encode_datum};
use crate::runtime::changelog_format::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::state::{SegmentedStore, row_time, split_row_key, without_timestamp};
use crate::store::{Row, RowIter, StateStore};
use crate::topology::Topology;
use crate::window::Windowed;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use types::Timestamp;

/// The rows that a query found, up to its limit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueryPage<K, V> {
    /// The keys and values, in order.
    pub rows: Vec<(K, V)>,
    /// Whether more rows match. To read them, repeat the query from after the last row.
    pub has_more: bool,
    /// The partitions that a range query could not read, because their tasks do not run in this process.
    pub missing_partitions: Vec<i32>,
}

/// The reason why a store cannot be queried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// The topology has no store with this name.
    #[error(
        "the topology has no store named {0}; name the store, or call `materialized` on its table"
    )]
    UnknownStore(String),
    /// A range query named a store that is windowed, versioned or private to an operator.
    #[error("store {0} is not a key-value store")]
    NotKeyValue(String),
    /// A window query named a store that does not belong to a windowed aggregation.
    #[error("store {0} does not hold the windows or sessions of an aggregation")]
    NotWindowed(String),
    /// A row does not have the requested types.
    #[error("a row in store {store} has a different type: {cause}")]
    Type {
        /// The store's name.
        store: String,
        /// The decoding error.
        cause: DeserializationError,
    },
}

/// Runs queries on one store of a topology. The caller supplies the rows, which are divided among tasks.
#[derive(Clone, Copy, Debug)]
pub struct QueryableStore<'t> {
    name: &'t str,
    pub(crate) index: usize,
    subtopology: usize,
    format: ChangelogFormat,
}

impl<'t> QueryableStore<'t> {
    /// Finds the store with this name.
    ///
    /// # Errors
    ///
    /// Returns [`QueryError::UnknownStore`] if no operator uses such a store.
    pub fn find(topology: &Topology, name: &'t str) -> Result<QueryableStore<'t>, QueryError> {
        let unknown = || QueryError::UnknownStore(name.to_owned());

        let index = topology.stores.iter().position(|store| store.name == name);
        let index = index.ok_or_else(unknown)?;

        let owner = topology
            .nodes
            .iter()
            .position(|node| node.stores.contains(&index));
        let owner = owner.ok_or_else(unknown)?;

        Ok(QueryableStore {
            name,
            index,
            subtopology: topology.subtopology_of(owner),
            format: topology.stores[index].changelog_format,
        })
    }

    /// Returns the ID of the subtopology whose tasks hold the rows.
    #[must_use]
    pub fn subtopology(&self) -> usize {
        self.subtopology
    }

    /// Returns the first `limit` rows of all `partitions` whose keys are in `keys`. Keys are compared by their
    /// serialized bytes, as in Kafka Streams, so negative numbers sort after positive ones.
    ///
    /// # Errors
    ///
    /// Fails if this is not a key-value store, or a row has a different type.
    pub fn range<'s, K: Datum, V: Datum>(
        &self,
        partitions: impl IntoIterator<Item = &'s dyn StateStore>,
        keys: impl RangeBounds<K>,
        limit: usize,
    ) -> Result<QueryPage<K, V>, QueryError> {
        if !matches!(self.format, ChangelogFormat::Timestamped) {
            return Err(QueryError::NotKeyValue(self.name.to_owned()));
        }

        let start = keys.start_bound().map(encode_datum);
        let start = start.as_ref().map(Vec::as_slice);
        let end = keys.end_bound().map(encode_datum);
        let end = end.as_ref().map(Vec::as_slice);
        let is_in_range = |key: &[u8]| RangeBounds::<[u8]>::contains(&(Bound::Unbounded, end), key);

        // One row beyond the limit shows that there are more.
        let rows_max = limit.saturating_add(1);
        let mut rows: Vec<Row> = Vec::new();
        for partition in partitions {
            let matching = partition
                .scan(start)
                .take_while(|(key, _)| is_in_range(key));
            for (key, value) in matching.take(rows_max) {
                rows.push((key.into_owned(), value.into_owned()));
            }

            // Keep only the lowest keys so far, so that memory does not grow with the number of partitions.
            rows.sort_by(|(left_key, _), (right_key, _)| left_key.cmp(right_key));
            rows.truncate(rows_max);
        }

        self.decode_page(&rows, limit, |(key, value)| {
            Ok((K::decode(key)?, V::decode(without_timestamp(value))?))
        })
    }

    /// Returns the first `limit` windows of `key` that start in `times_ms`, or its first `limit` sessions that overlap
    /// `times_ms`. Times are in milliseconds since the Unix epoch. `partition` must be the one that holds the key.
    ///
    /// The result can include windows that have expired but are not yet deleted.
    ///
    /// # Errors
    ///
    /// Fails if the store does not belong to a windowed aggregation, or a row has a different type.
    pub fn windows<K: Datum, V: Datum>(
        &self,
        partition: &dyn StateStore,
        key: &K,
        times_ms: RangeInclusive<i64>,
        limit: usize,
    ) -> Result<QueryPage<Windowed<K>, V>, QueryError> {
        let key_bytes = encode_datum(key);
        let rows_max = if times_ms.is_empty() {
            0
        } else {
            limit.saturating_add(1)
        };
        let windowed = |start_ms, end_ms| Windowed {
            key: key.clone(),
            start: Timestamp(start_ms),
            end: Timestamp(end_ms),
        };

        match self.format {
            ChangelogFormat::Segments(segments, WindowChangelogFormat::Windows { size_ms }) => {
                let rows = rows_of_key(partition, segments, &key_bytes, times_ms);
                let rows: Vec<Row> = rows.take(rows_max).collect();

                self.decode_page(&rows, limit, |(row, value)| {
                    let start_ms = row_time(row);
                    let window = windowed(start_ms, start_ms + size_ms);
                    Ok((window, V::decode(without_timestamp(value))?))
                })
            }
            ChangelogFormat::Segments(segments, WindowChangelogFormat::Sessions) => {
                // Sessions are indexed by their end, which can be any time after the range.
                let ends_ms = *times_ms.start()..=i64::MAX;
                let rows = rows_of_key(partition, segments, &key_bytes, ends_ms)
                    .filter(|(row, _)| session_start_ms(row) <= *times_ms.end());
                let rows: Vec<Row> = rows.take(rows_max).collect();

                self.decode_page(&rows, limit, |(row, value)| {
                    let session = windowed(session_start_ms(row), row_time(row));
                    Ok((session, V::decode(value)?))
                })
            }
            ChangelogFormat::Segments(_, WindowChangelogFormat::Events { .. })
            | ChangelogFormat::Timestamped
            | ChangelogFormat::Plain
            | ChangelogFormat::Versions { .. }
            | ChangelogFormat::SuppressionBuffer => {
                Err(QueryError::NotWindowed(self.name.to_owned()))
            }
        }
    }

    fn decode_page<K, V>(
        &self,
        rows: &[Row],
        limit: usize,
        decode: impl Fn(&Row) -> Result<(K, V), DeserializationError>,
    ) -> Result<QueryPage<K, V>, QueryError> {
        let decoded: Result<Vec<_>, _> = rows.iter().take(limit).map(decode).collect();
        let decoded = decoded.map_err(|cause| QueryError::Type {
            store: self.name.to_owned(),
            cause,
        })?;

        Ok(QueryPage {
            rows: decoded,
            has_more: rows.len() > limit,
            missing_partitions: Vec::new(),
        })
    }
}

/// Iterates over the rows of `key` whose timestamps are in `times_ms`, in time order.
///
/// The rows of a key are adjacent only within a segment, so this seeks again in each segment that has any rows.
fn rows_of_key<'a>(
    store: &'a dyn StateStore,
    segments: SegmentedStore,
    key: &'a [u8],
    times_ms: RangeInclusive<i64>,
) -> KeyScan<'a> {
    let first_ms = (*times_ms.start()).max(0);

    KeyScan {
        store,
        segments,
        key,
        last_ms: *times_ms.end(),
        segment: segments.segment_of(first_ms),
        rows: store.scan(Bound::Included(&segments.row_key(key, first_ms, &[]))),
    }
}

/// A scan over the rows of one key in a segmented store.
struct KeyScan<'a> {
    store: &'a dyn StateStore,
    segments: SegmentedStore,
    key: &'a [u8],
    /// The highest timestamp to return.
    last_ms: i64,
    /// The segment in which `rows` was positioned at the key.
    segment: i64,
    rows: RowIter<'a>,
}

impl KeyScan<'_> {
    /// Continues at the key's first row in `segment`, or at the row that follows where it would be.
    fn seek(&mut self, segment: i64) {
        let first_row = self
            .segments
            .row_key(self.key, self.segments.segment_start(segment), &[]);
        self.segment = segment;
        self.rows = self.store.scan(Bound::Included(&first_row));
    }
}

impl Iterator for KeyScan<'_> {
    type Item = Row;

    fn next(&mut self) -> Option<Row> {
        while self.segments.segment_start(self.segment) <= self.last_ms {
            let (row, value) = self.rows.next()?;
            let (row_key, time_ms, _) = split_row_key(&row);
            let row_segment = self.segments.segment_of(time_ms);

            if row_segment != self.segment || row_key != self.key {
                // The key has no more rows in this segment. If the scan has already reached a later segment, those in
                // between are empty.
                self.seek(row_segment.max(self.segment + 1));
            } else if time_ms <= self.last_ms {
                return Some((row.into_owned(), value.into_owned()));
            } else {
                break;
            }
        }

        None
    }
}

fn session_start_ms(row: &[u8]) -> i64 {
    let start = row
        .last_chunk()
        .expect("a session row ends with its start time");

    i64::from_be_bytes(*start)
}
