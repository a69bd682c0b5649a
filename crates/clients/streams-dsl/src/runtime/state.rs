//! Typed state for operators on top of byte stores. Every change is also written to the changelog in the Kafka Streams
//! format.
//!
//! | store type | layout in the store | layout in the changelog |
//! |---|---|---|
//! | key-value | key -> timestamp, value | key -> value, with the row's timestamp |
//! | window | segment, key, start, sequence number -> value | key, start, sequence number -> value |
//! | session | segment, key, end, start -> value | key, end, start -> value |
//!
//! Windows are grouped into segments by time. This allows expired windows to be deleted as one key range, while a key's
//! windows stay adjacent within each segment.

use crate::datum::{Datum, DeserializationError, SharedKeyCodec};
use crate::error::TaskError;
use crate::record::Headers;
use crate::runtime::changelog_format::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::context::TaskContext;
use crate::runtime::event_time::OperatorTime;
use crate::runtime::graph::{OperatorGraph, StoreKind};
use crate::store::Row;
use std::marker::PhantomData;
use std::ops::Bound;
use types::Timestamp;

/// Read access to a table's rows.
pub(crate) trait TableView<K, V>: Send + Sync {
    /// Returns the current row and its timestamp.
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(V, Timestamp)>, TaskError>;

    /// Returns the row as of the given timestamp, or the current row if the store is not versioned.
    fn get_as_of(
        &self,
        context: &TaskContext<'_>,
        key: &K,
        _at: Timestamp,
    ) -> Result<Option<(V, Timestamp)>, TaskError> {
        self.get(context, key)
    }
}

/// Creates the error for a row that cannot be decoded because its type's encoding has changed.
pub(crate) fn decode_error(DeserializationError(reason): DeserializationError) -> TaskError {
    TaskError::Row(DeserializationError(reason))
}

/// A timestamped key-value store.
pub(crate) struct KeyValueState<K, V> {
    pub(crate) store: usize,
    changelog: usize,
    pub(crate) keys: SharedKeyCodec<K>,
    values: PhantomData<fn() -> V>,
}

impl<K, V> Clone for KeyValueState<K, V> {
    fn clone(&self) -> Self {
        KeyValueState {
            store: self.store,
            changelog: self.changelog,
            keys: self.keys.clone(),
            values: PhantomData,
        }
    }
}

impl<K, V: Datum> KeyValueState<K, V> {
    pub(crate) fn new(
        graph: &mut OperatorGraph,
        name: &str,
        keys: SharedKeyCodec<K>,
    ) -> KeyValueState<K, V> {
        let store = graph.register_store(name, StoreKind::KeyValue);
        KeyValueState {
            store,
            changelog: graph.stores[store].changelog,
            keys,
            values: PhantomData,
        }
    }

    pub(crate) fn encode_key(&self, key: &K) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        self.keys.encode(key, &mut bytes);
        bytes
    }

    pub(crate) fn read_row(
        &self,
        context: &TaskContext<'_>,
        key: &[u8],
    ) -> Result<Option<(V, Timestamp)>, TaskError> {
        context
            .store_at(self.store)
            .get(key)
            .map(|row| decode_timestamped(&row))
            .transpose()
    }

    /// Sets or deletes a row. The caller must then emit the change with
    /// [`crate::runtime::context::ChangeForwarder::emit`]. If the record cache is enabled, the changelog write is
    /// deferred until the cache is flushed.
    pub(crate) fn put_cached(
        &self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        value: Option<&V>,
        at: Timestamp,
    ) {
        if context.cache.is_none() {
            return self.put(context, key, value, at);
        }
        let (time, mut bytes) = (at.0.to_be_bytes(), Vec::with_capacity(32));
        match value {
            Some(value) => {
                value.encode(&mut bytes);
                context.set_row(self.store, key, Some(&[&time, &bytes]));
            }
            None => context.set_row(self.store, key, None),
        }
    }

    /// Sets or deletes a row and writes the change to the changelog.
    pub(crate) fn put(
        &self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        value: Option<&V>,
        at: Timestamp,
    ) {
        self.put_with_headers(context, key, value, at, Headers::NONE);
    }

    /// Sets or deletes a row and writes the change to the changelog with the given headers.
    pub(crate) fn put_with_headers(
        &self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        value: Option<&V>,
        at: Timestamp,
        headers: &Headers,
    ) {
        let envelope = context.changelog_envelope(self.changelog, at, headers);
        let value = value.map(|value| |bytes: &mut Vec<u8>| value.encode(bytes));
        let value = context.output.push(
            envelope,
            Some(|bytes: &mut Vec<u8>| bytes.extend_from_slice(key)),
            value,
        );
        let rows = context.stores[self.store]
            .as_mut()
            .expect("an operator's stores exist");
        match value {
            Some(value) => rows.put(key, Some(&[&at.0.to_be_bytes(), value])),
            None => rows.put(key, None),
        }
    }
}

/// Decodes a row that consists of a timestamp followed by a value.
pub(crate) fn decode_timestamped<V: Datum>(row: &[u8]) -> Result<(V, Timestamp), TaskError> {
    let (time, value) = row
        .split_first_chunk()
        .expect("a row should start with an 8-byte timestamp");
    Ok((
        V::decode(value).map_err(decode_error)?,
        Timestamp(i64::from_be_bytes(*time)),
    ))
}

impl<K, V: Datum> TableView<K, V> for KeyValueState<K, V> {
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(V, Timestamp)>, TaskError> {
        self.read_row(context, &self.encode_key(key))
    }
}

/// The rows of a global table, which are read-only for all tasks.
pub(crate) struct GlobalState<K, V>(pub(crate) KeyValueState<K, V>);

impl<K, V: Datum> TableView<K, V> for GlobalState<K, V> {
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(V, Timestamp)>, TaskError> {
        let rows = context.global_stores[self.0.store]
            .as_ref()
            .expect("a global table's store exists");
        rows.get(&self.0.encode_key(key))
            .map(|row| decode_timestamped(&row))
            .transpose()
    }
}

/// A segmented store of rows by key and time, which expire after a retention period.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentedStore {
    pub(crate) store: usize,
    changelog: usize,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the highest timestamp of any row in this store.
    max_timestamp_clock: usize,
    /// The retention period in milliseconds, measured back from the highest timestamp in the store. Older entries are
    /// deleted.
    retention_ms: i64,
    /// How long rows can change, in milliseconds. Only queries see older rows, so that no result depends on them.
    retention_min_ms: i64,
    interval_ms: i64,
}

/// Length of the prefix before the key: the segment number and the key's length.
const ROW_KEY_PREFIX_BYTES: usize = 12;
/// The number of remaining segments up to which a lookup reads each one without checking whether it is empty.
const MAX_PROBED_SEGMENTS: i64 = 4;

impl SegmentedStore {
    /// Creates a segmented store and registers it in `graph` under `name`. `windows` selects its changelog format.
    /// `retention_min_ms` is the retention that its operator needs, which the user may have extended.
    pub(crate) fn new(
        graph: &mut OperatorGraph,
        name: &str,
        retention_min_ms: i64,
        windows: WindowChangelogFormat,
    ) -> SegmentedStore {
        let requested_ms = graph.unapplied_retentions_ms.remove(name);
        let retention_ms = requested_ms.unwrap_or(retention_min_ms);
        if retention_ms < retention_min_ms {
            graph.set_invalid(format!(
                "store {name} has a retention of {retention_ms} ms, but its windows can change for \
                 {retention_min_ms} ms; increase the retention"
            ));
        }

        let store = graph.register_store(name, StoreKind::Windowed { retention_ms });
        let segments = SegmentedStore {
            store,
            changelog: graph.stores[store].changelog,
            max_timestamp_clock: graph.allocate_clock(),
            retention_ms,
            retention_min_ms,
            // Row keys contain the segment number. The interval ignores the user's retention, so that the rows on disk
            // stay readable when it changes.
            interval_ms: (retention_min_ms / 2).max(1),
        };

        graph.stores[store].changelog_format = ChangelogFormat::Segments(segments, windows);
        segments
    }

    /// Records that the store contains a row with timestamp `time`, advancing the store's highest timestamp if
    /// necessary.
    pub(crate) fn observe_timestamp(self, clocks: &mut [i64], time: i64) {
        clocks[self.max_timestamp_clock] = clocks[self.max_timestamp_clock].max(time);
    }

    /// Builds the store key for a row from the three parts of its changelog key: the record key `key`, the timestamp
    /// `time`, and the remaining bytes `rest`.
    pub(crate) fn row_key(self, key: &[u8], time: i64, rest: &[u8]) -> Vec<u8> {
        let mut row = Vec::with_capacity(ROW_KEY_PREFIX_BYTES + key.len() + 8 + rest.len());
        row.extend_from_slice(&self.segment_prefix(time));
        row.extend_from_slice(
            &u32::try_from(key.len())
                .expect("a key is smaller than 4 GiB")
                .to_be_bytes(),
        );
        row.extend_from_slice(key);
        row.extend_from_slice(&time.to_be_bytes());
        row.extend_from_slice(rest);
        row
    }

    /// Returns the number of the segment that holds the rows with timestamp `time`.
    pub(crate) fn segment_of(self, time: i64) -> i64 {
        time.max(0) / self.interval_ms
    }

    /// Returns the earliest timestamp in a segment.
    pub(crate) fn segment_start(self, segment: i64) -> i64 {
        segment.saturating_mul(self.interval_ms)
    }

    fn segment_prefix(self, time: i64) -> [u8; 8] {
        self.segment_of(time).to_be_bytes()
    }

    /// Returns the earliest timestamp that an operator can read.
    pub(crate) fn min_retained_time(self, context: &TaskContext<'_>) -> i64 {
        self.start_of_period(context, self.retention_min_ms)
    }

    /// Returns the earliest timestamp within the last `period_ms`.
    fn start_of_period(self, context: &TaskContext<'_>, period_ms: i64) -> i64 {
        let highest = context.operator_clocks[self.max_timestamp_clock];
        let now = match context.operator_time {
            OperatorTime::Highest => highest,
            OperatorTime::SinglePartition(clocks) => {
                highest.min(context.operator_clocks[clocks.watermark()])
            }
            // More events can arrive whose timestamp equals the watermark.
            OperatorTime::Watermark(clocks) => context.operator_clocks[clocks.watermark()] - 1,
        };
        (now - period_ms + 1).max(0)
    }

    /// Returns how long rows can change, in milliseconds.
    pub(crate) fn retention_min_ms(self) -> i64 {
        self.retention_min_ms
    }

    pub(crate) fn get(
        self,
        context: &TaskContext<'_>,
        key: &[u8],
        time: i64,
        rest: &[u8],
    ) -> Option<Vec<u8>> {
        let row = self.row_key(key, time, rest);
        let is_retained = time >= self.min_retained_time(context);
        is_retained
            .then(|| {
                context
                    .store_at(self.store)
                    .get(&row)
                    .map(std::borrow::Cow::into_owned)
            })
            .flatten()
    }

    /// Sets or deletes a row and writes a changelog record with timestamp `at`. `value` is a pair of a prefix and a
    /// payload. Both are stored in the row, but only the payload is written to the changelog.
    pub(crate) fn put(
        self,
        context: &mut TaskContext<'_>,
        (key, time, rest): (&[u8], i64, &[u8]),
        value: Option<(&[u8], &[u8])>,
        (at, headers): (Timestamp, &Headers),
    ) {
        let logged = [key, &time.to_be_bytes(), rest].concat();
        context.write_changelog(
            self.changelog,
            &logged,
            value.map(|(_, value)| value),
            at,
            headers,
        );
        let row = self.row_key(key, time, rest);
        if value.is_some() {
            context.advance_clock(self.max_timestamp_clock, Timestamp(time));
        }
        match value {
            Some((before, value)) => context
                .store_at_mut(self.store)
                .put(&row, Some(&[before, value])),
            None => context.store_at_mut(self.store).put(&row, None),
        }
    }

    /// Sets or deletes a row. The caller must then emit the change with
    /// [`crate::runtime::context::ChangeForwarder::emit`]. If the record cache is enabled, the changelog write is
    /// deferred until the cache is flushed.
    pub(crate) fn put_cached(
        self,
        context: &mut TaskContext<'_>,
        (key, time, rest): (&[u8], i64, &[u8]),
        value: Option<(&[u8], &[u8])>,
        at: Timestamp,
    ) {
        if context.cache.is_none() {
            return self.put(context, (key, time, rest), value, (at, Headers::NONE));
        }
        let row = self.row_key(key, time, rest);
        match value {
            Some((before, value)) => {
                context.advance_clock(self.max_timestamp_clock, Timestamp(time));
                context.set_row(self.store, &row, Some(&[before, value]));
            }
            None => context.set_row(self.store, &row, None),
        }
    }

    /// Returns a key's rows with timestamps from `from` to `to` inclusive, in time order.
    pub(crate) fn fetch(
        self,
        context: &TaskContext<'_>,
        key: &[u8],
        from: i64,
        to: i64,
    ) -> Vec<Row> {
        let to = to.min(context.operator_clocks[self.max_timestamp_clock]);
        let mut found = Vec::new();
        let mut start = from.max(self.min_retained_time(context));
        while start <= to {
            let next_segment = (start / self.interval_ms)
                .saturating_add(1)
                .saturating_mul(self.interval_ms);
            let (low, high) = (
                self.row_key(key, start, &[]),
                self.row_key(key, to.min(next_segment - 1), &[0xff; 8]),
            );
            found.extend(context.store_at(self.store).range(&low, &high));
            start = next_segment;
            // Rows far ahead of the watermark leave many empty segments in between, so jump to the next row.
            if (to - start) / self.interval_ms > MAX_PROBED_SEGMENTS {
                let prefix = self.segment_prefix(start);
                let next = context
                    .store_at(self.store)
                    .first_row_from(Bound::Included(&prefix[..]));
                let Some((row, _)) = next else { break };
                start = start.max(split_row_key(&row).1 / self.interval_ms * self.interval_ms);
            }
        }
        found
    }

    /// Returns all rows with timestamps from `from` to `to` inclusive, even those past retention, ordered by time and
    /// key.
    pub(crate) fn fetch_all(self, context: &TaskContext<'_>, from: i64, to: i64) -> Vec<Row> {
        if from > to {
            return Vec::new();
        }
        let (low, mut high) = (self.segment_prefix(from), self.segment_prefix(to).to_vec());
        high.extend_from_slice(&[0xff; 4]);
        let mut rows = context.store_at(self.store).range(&low, &high);
        rows.retain(|(row, _)| (from..=to).contains(&split_row_key(row).1));
        rows.sort_by(|(a, _), (b, _)| {
            let ((key_a, time_a, rest_a), (key_b, time_b, rest_b)) =
                (split_row_key(a), split_row_key(b));
            (time_a, rest_a, key_a).cmp(&(time_b, rest_b, key_b))
        });
        rows
    }

    /// Deletes the segments that are past retention. Keeps any segment that may contain a timestamp of `needed` or
    /// later, even if it has expired.
    pub(crate) fn drop_expired_segments(self, context: &mut TaskContext<'_>, needed: i64) {
        let retained_from = self.start_of_period(context, self.retention_ms);

        let floor = self.segment_prefix(retained_from.min(needed));
        context.store_at_mut(self.store).delete_below(&floor);
    }
}

/// Splits a row's key into record key, timestamp and suffix.
pub(crate) fn split_row_key(row: &[u8]) -> (&[u8], i64, &[u8]) {
    let (length, rest) = row[8..]
        .split_first_chunk()
        .expect("a row contains its key length");
    let (key, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
    let (time, rest) = rest
        .split_first_chunk()
        .expect("a row has a timestamp after its key");
    (key, i64::from_be_bytes(*time), rest)
}

/// Builds the store key for the version of `key` with timestamp `at` in a versioned store.
pub(crate) fn version_row_key(key: &[u8], at: Timestamp) -> Vec<u8> {
    let length = u32::try_from(key.len())
        .expect("a key is smaller than 4 GiB")
        .to_be_bytes();
    [&length[..], key, &at.0.to_be_bytes()].concat()
}

/// Encodes the value of one version in a versioned store. A tombstone is encoded as no bytes, and any other value as a
/// marker byte followed by the value.
pub(crate) fn encode_version(value: Option<&[u8]>) -> Vec<u8> {
    value.map_or_else(Vec::new, |value| [&[1], value].concat())
}

/// A versioned key-value store, which retains past versions for a limited time.
pub(crate) struct VersionedState<K, V> {
    rows: KeyValueState<K, V>,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the highest timestamp of any version in this
    /// store.
    max_timestamp_clock: usize,
    history_ms: i64,
}

impl<K, V> Clone for VersionedState<K, V> {
    fn clone(&self) -> Self {
        VersionedState {
            rows: self.rows.clone(),
            max_timestamp_clock: self.max_timestamp_clock,
            history_ms: self.history_ms,
        }
    }
}

impl<K, V: Datum> VersionedState<K, V> {
    pub(crate) fn new(
        graph: &mut OperatorGraph,
        name: &str,
        keys: SharedKeyCodec<K>,
        history_ms: i64,
    ) -> VersionedState<K, V> {
        let rows = KeyValueState::new(graph, name, keys);
        let max_timestamp_clock = graph.allocate_clock();
        graph.stores[rows.store].kind = StoreKind::Versioned { history_ms };
        graph.stores[rows.store].changelog_format = ChangelogFormat::Versions {
            observed_time_clock_index: max_timestamp_clock,
        };
        VersionedState {
            rows,
            max_timestamp_clock,
            history_ms,
        }
    }

    pub(crate) fn store_index(&self) -> usize {
        self.rows.store
    }

    /// Builds the store key for the version of `key` with timestamp `at`. It starts with the length of `key`, so that
    /// versions of different keys never interleave in sort order.
    fn version_row_key(&self, key: &K, at: Timestamp) -> Vec<u8> {
        version_row_key(&self.rows.encode_key(key), at)
    }

    /// Returns the latest version at or before `at`, or `None` if there is none or it is a tombstone.
    fn latest_version(
        &self,
        context: &TaskContext<'_>,
        key: &K,
        at: Timestamp,
    ) -> Result<Option<(V, Timestamp)>, TaskError> {
        let versions = context.store_at(self.rows.store).range(
            &self.version_row_key(key, Timestamp(0)),
            &self.version_row_key(key, at),
        );
        let Some((row, version)) = versions.last() else {
            return Ok(None);
        };
        let time = row.last_chunk().expect("a version ends with its timestamp");
        let value = version
            .split_first()
            .map(|(_, value)| V::decode(value))
            .transpose()
            .map_err(decode_error)?;
        Ok(value.map(|value| (value, Timestamp(i64::from_be_bytes(*time)))))
    }

    /// Stores `value` as the version of `key` with timestamp `at`, and returns whether it is now the key's latest
    /// version. Returns `None` if `at` is older than the store's history retention.
    pub(crate) fn put(
        &self,
        context: &mut TaskContext<'_>,
        key: &K,
        value: Option<&V>,
        at: Timestamp,
    ) -> Option<bool> {
        let horizon = context.advance_clock(self.max_timestamp_clock, at) - self.history_ms;
        let logged = value.map(|value| {
            let mut bytes = Vec::new();
            value.encode(&mut bytes);
            bytes
        });
        context.write_changelog(
            self.rows.changelog,
            &self.rows.encode_key(key),
            logged.as_deref(),
            at,
            Headers::NONE,
        );
        if at.0 < horizon {
            return None;
        }
        let version = encode_version(logged.as_deref());
        let (first, last) = (
            self.version_row_key(key, Timestamp(0)),
            self.version_row_key(key, Timestamp(i64::MAX)),
        );
        let row = self.version_row_key(key, at);
        let rows = context.store_at_mut(self.rows.store);
        rows.put(&row, Some(&[&version]));
        let versions = rows.range(&first, &last);
        // Delete the versions that are older than the history retention, except the newest of them. That one was still
        // the current version when the retention period began.
        let is_old = |(row, _): &&Row| {
            row.last_chunk()
                .is_some_and(|time| i64::from_be_bytes(*time) <= horizon)
        };
        let old = versions.iter().take_while(is_old).count();
        versions
            .iter()
            .take(old.saturating_sub(1))
            .for_each(|(row, _)| rows.put(row, None));
        Some(versions.last().is_some_and(|(newest, _)| *newest == row))
    }
}

impl<K, V: Datum> TableView<K, V> for VersionedState<K, V> {
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(V, Timestamp)>, TaskError> {
        self.latest_version(context, key, Timestamp(i64::MAX))
    }

    fn get_as_of(
        &self,
        context: &TaskContext<'_>,
        key: &K,
        at: Timestamp,
    ) -> Result<Option<(V, Timestamp)>, TaskError> {
        if at.0 >= context.operator_clocks[self.max_timestamp_clock] - self.history_ms {
            return self.latest_version(context, key, at);
        }
        // `at` is older than the history retention, so past versions cannot be queried. Return the latest row if it was
        // already valid at that time.
        Ok(self.get(context, key)?.filter(|(_, time)| *time <= at))
    }
}
