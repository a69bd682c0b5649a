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

use crate::datum::{Datum, DeserializationError, SharedKeyCodec, encode_datum};
use crate::error::TaskError;
use crate::record::Headers;
use crate::runtime::changelog_format::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::context::TaskContext;
use crate::runtime::event_time::OperatorTime;
use crate::runtime::graph::{OperatorGraph, StoreKind};
use crate::store::{Row, TransactionalStore};
use std::borrow::Cow;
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

        let Some(value) = value else {
            return context.set_row(self.store, key, None);
        };

        let mut bytes = Vec::with_capacity(32);
        value.encode(&mut bytes);
        context.set_row(self.store, key, Some(&[&at.0.to_be_bytes(), &bytes]));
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
        let write_key = |bytes: &mut Vec<u8>| bytes.extend_from_slice(key);
        let write_value = value.map(|value| |bytes: &mut Vec<u8>| value.encode(bytes));
        let encoded_value = context.output.push(envelope, Some(write_key), write_value);

        let rows = context.stores[self.store]
            .as_mut()
            .expect("an operator's stores exist");
        match encoded_value {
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

/// Returns the value in a row that consists of a timestamp followed by a value.
pub(crate) fn without_timestamp(row: &[u8]) -> &[u8] {
    &row[size_of::<i64>()..]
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

/// The parts of a changelog key that identify a row of a [`SegmentedStore`].
#[derive(Clone, Copy)]
pub(crate) struct SegmentedKey<'a> {
    /// The serialized record key.
    pub(crate) key: &'a [u8],
    /// The timestamp that the row is stored under.
    pub(crate) time: i64,
    /// A sequence number, or the start of a session.
    pub(crate) suffix: &'a [u8],
}

/// The value of a row of a [`SegmentedStore`].
#[derive(Clone, Copy)]
pub(crate) struct SegmentedValue<'a> {
    /// Bytes that are stored before the payload, but are not written to the changelog.
    pub(crate) prefix: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl SegmentedValue<'_> {
    pub(crate) fn without_prefix(payload: &[u8]) -> SegmentedValue<'_> {
        SegmentedValue {
            prefix: &[],
            payload,
        }
    }
}

/// Length of the prefix before the key: the segment number and the key's length.
const ROW_KEY_PREFIX_BYTES: usize = 12;
/// The number of remaining segments up to which a lookup reads each one without checking whether it is empty.
const MAX_PROBED_SEGMENTS: i64 = 4;
/// A key suffix that no sequence number or session start exceeds.
const HIGHEST_SUFFIX: [u8; 8] = [0xff; 8];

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
        let key_length = u32::try_from(key.len()).expect("a key is smaller than 4 GiB");

        let mut row = Vec::with_capacity(ROW_KEY_PREFIX_BYTES + key.len() + 8 + rest.len());
        row.extend_from_slice(&self.segment_prefix(time));
        row.extend_from_slice(&key_length.to_be_bytes());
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
        if time < self.min_retained_time(context) {
            return None;
        }

        let row = self.row_key(key, time, rest);
        context.store_at(self.store).get(&row).map(Cow::into_owned)
    }

    /// Sets or deletes a row, and writes a changelog record with the given timestamp and headers.
    pub(crate) fn put(
        self,
        context: &mut TaskContext<'_>,
        row_key: SegmentedKey<'_>,
        value: Option<SegmentedValue<'_>>,
        timestamp: Timestamp,
        headers: &Headers,
    ) {
        let SegmentedKey { key, time, suffix } = row_key;

        let changelog_key = [key, &time.to_be_bytes(), suffix].concat();
        let payload = value.map(|value| value.payload);
        context.write_changelog(self.changelog, &changelog_key, payload, timestamp, headers);

        let row = self.row_key(key, time, suffix);
        match value {
            Some(SegmentedValue { prefix, payload }) => {
                context.advance_clock(self.max_timestamp_clock, Timestamp(time));
                context
                    .store_at_mut(self.store)
                    .put(&row, Some(&[prefix, payload]));
            }
            None => context.store_at_mut(self.store).put(&row, None),
        }
    }

    /// Sets or deletes a row. The caller must then emit the change with
    /// [`crate::runtime::context::ChangeForwarder::emit`]. If the record cache is enabled, the changelog write is
    /// deferred until the cache is flushed.
    pub(crate) fn put_cached(
        self,
        context: &mut TaskContext<'_>,
        row_key: SegmentedKey<'_>,
        value: Option<SegmentedValue<'_>>,
        timestamp: Timestamp,
    ) {
        if context.cache.is_none() {
            return self.put(context, row_key, value, timestamp, Headers::NONE);
        }

        let SegmentedKey { key, time, suffix } = row_key;
        let row = self.row_key(key, time, suffix);
        match value {
            Some(SegmentedValue { prefix, payload }) => {
                context.advance_clock(self.max_timestamp_clock, Timestamp(time));
                context.set_row(self.store, &row, Some(&[prefix, payload]));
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
        // No row is newer than the clock. Expired rows may still be stored, but must not be returned.
        let to = to.min(context.operator_clocks[self.max_timestamp_clock]);
        let mut start = from.max(self.min_retained_time(context));
        let mut rows = Vec::new();

        // A key's rows are adjacent only within a segment, so each segment needs its own range scan.
        while start <= to {
            let next_segment_start = self.segment_start(self.segment_of(start).saturating_add(1));
            let end = to.min(next_segment_start - 1);
            let first_key = self.row_key(key, start, &[]);
            let last_key = self.row_key(key, end, &HIGHEST_SUFFIX);
            rows.extend(context.store_at(self.store).range(&first_key, &last_key));
            start = next_segment_start;

            // Rows far ahead of the watermark leave many empty segments in between, so jump to the next row.
            let remaining_segments = (to - start) / self.interval_ms;
            if remaining_segments > MAX_PROBED_SEGMENTS {
                let Some(next_time) = self.first_row_time_from(context, start) else {
                    break;
                };
                start = start.max(self.segment_start(self.segment_of(next_time)));
            }
        }

        rows
    }

    /// Returns the timestamp of the first row of any key, starting at the segment that holds `time`.
    fn first_row_time_from(self, context: &TaskContext<'_>, time: i64) -> Option<i64> {
        let prefix = self.segment_prefix(time);
        let (row, _) = context
            .store_at(self.store)
            .first_row_from(Bound::Included(&prefix[..]))?;

        Some(row_time(&row))
    }

    /// Returns all rows with timestamps from `from` to `to` inclusive, even those past retention, ordered by time and
    /// key.
    pub(crate) fn fetch_all(self, context: &TaskContext<'_>, from: i64, to: i64) -> Vec<Row> {
        if from > to {
            return Vec::new();
        }

        // The segment number is followed by the key's length, so this range covers all keys of the last segment.
        let first_key = self.segment_prefix(from);
        let last_key = [&self.segment_prefix(to)[..], &u32::MAX.to_be_bytes()].concat();
        let mut rows = context.store_at(self.store).range(&first_key, &last_key);

        rows.retain(|(row, _)| (from..=to).contains(&row_time(row)));
        rows.sort_by(|(left, _), (right, _)| time_order(left).cmp(&time_order(right)));
        rows
    }

    /// Deletes the segments that are past retention. Keeps any segment that may contain a timestamp of `needed` or
    /// later, even if it has expired.
    pub(crate) fn drop_expired_segments(self, context: &mut TaskContext<'_>, needed: i64) {
        let retained_from = self.start_of_period(context, self.retention_ms);

        let floor = self.segment_prefix(retained_from.min(needed));
        context.store_at_mut(self.store).delete_below(&floor);
    }

    /// Returns the time before which all rows have expired, given the floor below which the store has deleted its keys.
    pub(crate) fn expired_before(self, floor: &[u8]) -> Option<Timestamp> {
        let segment = i64::from_be_bytes(*floor.first_chunk()?);

        Some(Timestamp(self.segment_start(segment)))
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

/// Returns the timestamp in a row's key.
pub(crate) fn row_time(row: &[u8]) -> i64 {
    let (_, time, _) = split_row_key(row);
    time
}

/// Returns the key that sorts rows by timestamp, then by suffix, and then by record key.
fn time_order(row: &[u8]) -> (i64, &[u8], &[u8]) {
    let (key, time, suffix) = split_row_key(row);
    (time, suffix, key)
}

/// Returns the timestamp in a key built by [`version_row_key`].
fn version_time(row: &[u8]) -> Timestamp {
    let time = row.last_chunk().expect("a version ends with its timestamp");
    Timestamp(i64::from_be_bytes(*time))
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
        let first_key = self.version_row_key(key, Timestamp(0));
        let last_key = self.version_row_key(key, at);
        let versions = context
            .store_at(self.rows.store)
            .range(&first_key, &last_key);

        let Some((row, version)) = versions.last() else {
            return Ok(None);
        };
        // A tombstone has no marker byte.
        let Some((_marker, encoded_value)) = version.split_first() else {
            return Ok(None);
        };

        let value = V::decode(encoded_value).map_err(decode_error)?;
        Ok(Some((value, version_time(row))))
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
        let history_start = context.advance_clock(self.max_timestamp_clock, at) - self.history_ms;
        // Kafka Streams writes a rejected version to the changelog too. A restore would bring it back, and compaction
        // would keep it in place of the key's valid version.
        if at.0 < history_start {
            return None;
        }

        let encoded_value = value.map(encode_datum);
        context.write_changelog(
            self.rows.changelog,
            &self.rows.encode_key(key),
            encoded_value.as_deref(),
            at,
            Headers::NONE,
        );

        let row = self.version_row_key(key, at);
        let rows = context.store_at_mut(self.rows.store);
        rows.put(&row, Some(&[&encode_version(encoded_value.as_deref())]));

        let first_key = self.version_row_key(key, Timestamp(0));
        let last_key = self.version_row_key(key, Timestamp(i64::MAX));
        let versions = rows.range(&first_key, &last_key);

        delete_expired_versions(rows, &versions, history_start);

        let is_latest = versions.last().is_some_and(|(newest, _)| *newest == row);
        Some(is_latest)
    }
}

/// Deletes those of a key's `versions`, which are in time order, that are not newer than `history_start`. The newest of
/// them stays, because it was still the current version when the retention period began.
fn delete_expired_versions(rows: &mut TransactionalStore, versions: &[Row], history_start: i64) {
    let old_count = versions
        .iter()
        .take_while(|(version, _)| version_time(version).0 <= history_start)
        .count();
    for (expired, _) in &versions[..old_count.saturating_sub(1)] {
        rows.put(expired, None);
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
