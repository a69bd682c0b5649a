//! Suppression: buffers a table's changes so that downstream operators receive fewer updates.
//!
//! The buffer's store has three kinds of rows, distinguished by the first byte of the key:
//!
//! | store key | store value |
//! |---|---|
//! | 0, record key | the timestamp by which the change is ordered |
//! | 1, time, record key | the change, in changelog format |
//! | 2 | the number of buffered changes and bytes |
//!
//! The changelog is written only when the task commits. A change that is buffered and emitted between two commits is
//! therefore never written to it.

use crate::buffered_change::BufferedChange;
use crate::datum::{Datum, DeserializationError, Key, SharedKeyCodec, encode_datum};
use crate::error::TaskError;
use crate::operators::ktable::{KTable, UpstreamTable};
use crate::output::{Output, RecordEnvelope};
use crate::record::{Change, Headers};
use crate::runtime::changelog_format::ChangelogFormat;
use crate::runtime::context::{
    ChangeForwarder, ChangeOperator, ProcessResult, TaskContext, TypeErasedOperator,
};
use crate::runtime::graph::{OperatorGraph, OperatorProperties, StoreKind, StoreSpec};
use crate::runtime::state::{TableView, decode_error};
use crate::store::TransactionalStore;
use crate::window::{Windowed, to_clamped_millis};
use std::borrow::Cow;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use types::{PartitionId, Timestamp};

/// Time and size limits of a suppression buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suppressed {
    wait_ms: i64,
    records_max: i64,
    bytes_max: i64,
}

impl Suppressed {
    /// Buffers the changes to a row until stream time is `limit` past the first buffered change, and then emits only
    /// the latest change.
    #[must_use]
    pub fn until_time_limit(limit: Duration) -> Suppressed {
        Suppressed {
            wait_ms: to_clamped_millis(limit),
            records_max: i64::MAX,
            bytes_max: i64::MAX,
        }
    }

    /// Emits the oldest changes early when more than `records` rows are buffered.
    #[must_use]
    pub fn max_records(self, records: u32) -> Suppressed {
        Suppressed {
            records_max: i64::from(records),
            ..self
        }
    }

    /// Emits the oldest changes early when more than `bytes` bytes are buffered.
    #[must_use]
    pub fn max_bytes(self, bytes: u32) -> Suppressed {
        Suppressed {
            bytes_max: i64::from(bytes),
            ..self
        }
    }
}

/// A function that derives a timestamp from a record key. The suppression buffer orders changes by that timestamp
/// instead of the record timestamp.
type BufferTimeFn<K> = fn(&K) -> Timestamp;

impl<K: Key, V: Datum> KTable<K, V> {
    /// Suppresses intermediate updates according to `suppressed`.
    #[must_use]
    pub fn suppress(&self, suppressed: Suppressed) -> KTable<K, V> {
        self.add_suppressor(suppressed, None)
    }

    /// Adds the operator that holds changes back in a buffer within `limits`, and returns the table that it emits.
    fn add_suppressor(
        &self,
        limits: Suppressed,
        buffer_time: Option<BufferTimeFn<K>>,
    ) -> KTable<K, V> {
        self.table.require_old_values();

        let mut graph = self.graph.borrow_mut();
        let name = self
            .explicit_name
            .clone()
            .unwrap_or_else(|| graph.generate_name("KTABLE-SUPPRESS-"));
        let store = match &self.explicit_name {
            Some(name) => format!("{name}-store"),
            None => graph.generate_name("KTABLE-SUPPRESS-STATE-STORE-"),
        };
        let buffer = SuppressionBuffer::new(&mut graph, &store);

        let properties = OperatorProperties::unversioned();
        let operator = graph.add_operator(&[self.operator_index], &name, properties, {
            let name = name.clone();
            let keys = self.keys.clone();
            move |writer| {
                let parents = writer.parent_names();
                if writer.is_versioned(&parents[0]) {
                    writer.set_invalid(format!(
                        "{name}: updates of a versioned table cannot be suppressed"
                    ));
                }

                writer.add_processor(&name, &parents, &[buffer.store], move |next| {
                    TypeErasedOperator::from_change_operator(Suppressor {
                        buffer,
                        limits,
                        buffer_time,
                        keys: keys.clone(),
                        next: ChangeForwarder::<K, V>::new(next),
                    })
                });
            }
        });
        drop(graph);

        let table = Rc::new(SuppressedTable {
            upstream: self.table.clone(),
            buffer,
            keys: self.keys.clone(),
        });
        KTable::new(
            &self.graph,
            operator,
            name,
            self.source_node_names.clone(),
            self.keys.clone(),
            table,
        )
    }
}

impl<K: Key, V: Datum> KTable<Windowed<K>, V> {
    /// Emits each window's result once, after the window has closed and no longer accepts late records.
    ///
    /// Stream time advances only with records, so the last window of an idle topic stays open.
    #[must_use]
    pub fn suppress_until_window_closes(&self) -> KTable<Windowed<K>, V> {
        let mut graph = self.graph.borrow_mut();
        let grace_ms = graph.grace_ms(self.operator_index);
        if grace_ms.is_none() {
            graph.set_invalid(format!(
                "{}: suppress_until_window_closes requires an upstream windowed aggregation",
                self.name
            ));
        }
        drop(graph);

        let limits = Suppressed {
            wait_ms: grace_ms.unwrap_or(0),
            records_max: i64::MAX,
            bytes_max: i64::MAX,
        };
        self.add_suppressor(limits, Some(|window| window.end))
    }
}

#[derive(Clone, Copy)]
struct SuppressionBuffer {
    store: usize,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the highest timestamp of any change that this
    /// operator has received.
    stream_time_clock: usize,
}

const KEY_INDEX_PREFIX: u8 = 0;
const TIME_INDEX_PREFIX: u8 = 1;

/// The bytes that each buffered change counts in addition to its key, values, topic and headers.
const CHANGE_OVERHEAD_BYTES: usize = 28;

fn key_index_key(key: &[u8]) -> Vec<u8> {
    [&[KEY_INDEX_PREFIX], key].concat()
}

fn time_index_key(time: &[u8], key: &[u8]) -> Vec<u8> {
    [&[TIME_INDEX_PREFIX], time, key].concat()
}

impl SuppressionBuffer {
    fn new(graph: &mut OperatorGraph, name: &str) -> SuppressionBuffer {
        let store = graph.register_store(name, StoreKind::Suppressed);
        graph.stores[store].changelog_format = ChangelogFormat::SuppressionBuffer;

        SuppressionBuffer {
            store,
            stream_time_clock: graph.allocate_clock(),
        }
    }

    /// Returns the buffered change of `key`, preceded by the serialized timestamp that orders it.
    fn get(
        self,
        context: &TaskContext<'_>,
        key: &[u8],
    ) -> Result<Option<(Vec<u8>, BufferedChange)>, TaskError> {
        let rows = context.store_at(self.store);
        let Some(time) = rows.get(&key_index_key(key)) else {
            return Ok(None);
        };
        let buffered = rows
            .get(&time_index_key(&time, key))
            .expect("every indexed change exists");
        Ok(Some((
            time.to_vec(),
            BufferedChange::decode(&buffered).map_err(decode_error)?,
        )))
    }

    fn put(
        self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        order: Timestamp,
        buffered: &BufferedChange,
    ) {
        let row = buffered.encode(context.partition, order);
        put_buffered_change(context.store_at_mut(self.store), key, &row);
    }
}

fn put_buffered_change(rows: &mut TransactionalStore, key: &[u8], change: &[u8]) {
    let order = change
        .last_chunk::<8>()
        .expect("a change ends with its ordering timestamp");
    rows.put(&key_index_key(key), Some(&[order]));
    rows.put(&time_index_key(order, key), Some(&[change]));
}

const BUFFER_COUNTS_KEY: &[u8] = &[2];

/// Returns the number of buffered changes and bytes.
fn count_and_bytes(rows: &TransactionalStore) -> (i64, i64) {
    let Some(row) = rows.get(BUFFER_COUNTS_KEY) else {
        return (0, 0);
    };

    let row = row[..]
        .try_into()
        .expect("the counts row should hold two 8-byte numbers");
    let counts = u128::from_be_bytes(row);
    ((counts >> 64) as i64, counts as i64)
}

fn adjust_buffer_counts(rows: &mut TransactionalStore, changes: i64, bytes: i64) {
    let (old_changes, old_bytes) = count_and_bytes(rows);
    rows.put(
        BUFFER_COUNTS_KEY,
        Some(&[
            &(old_changes + changes).to_be_bytes(),
            &(old_bytes + bytes).to_be_bytes(),
        ]),
    );
}

/// Restores a change from the changelog.
pub(crate) fn restore_buffered_change(
    rows: &mut TransactionalStore,
    key: &[u8],
    change: Option<&[u8]>,
) -> Result<(), DeserializationError> {
    if let Some(time) = rows.get(&key_index_key(key)).map(Cow::into_owned) {
        let time_key = time_index_key(&time, key);
        let bytes = rows.get(&time_key).expect("every indexed change exists");
        let replaced = BufferedChange::decode(&bytes)?;
        remove_buffered_change(rows, &time_key, key, &replaced);
    }

    if let Some(change) = change {
        let restored = BufferedChange::decode(change)?;
        adjust_buffer_counts(rows, 1, buffered_change_bytes(key, &restored));
        put_buffered_change(rows, key, change);
    }

    Ok(())
}

/// Removes a change from both indexes and from the counts. `time_key` is its key in the time index.
fn remove_buffered_change(
    rows: &mut TransactionalStore,
    time_key: &[u8],
    key: &[u8],
    buffered: &BufferedChange,
) {
    adjust_buffer_counts(rows, -1, -buffered_change_bytes(key, buffered));
    rows.put(time_key, None);
    rows.put(&key_index_key(key), None);
}

struct Suppressor<K, V> {
    buffer: SuppressionBuffer,
    limits: Suppressed,
    buffer_time: Option<BufferTimeFn<K>>,
    keys: SharedKeyCodec<K>,
    next: ChangeForwarder<K, V>,
}

impl<K: 'static, V: Datum> ChangeOperator<K, V> for Suppressor<K, V> {
    /// Buffers a change in place of its key's previous one, and emits the changes that are due.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        let now = context.advance_clock(self.buffer.stream_time_clock, change.timestamp);
        let key = self.keys.encode_to_vec(change.key);
        let new = change.new.map(encode_datum);
        let old_value = change.old.map(encode_datum);

        // If a change for this key is already buffered, replace its value but keep the time at which it is due to be
        // emitted.
        let replaced = self.buffer.get(context, &key)?;
        let (order, last_emitted_value) = match &replaced {
            Some((time, replaced)) => {
                let order = Timestamp(i64::decode(time).map_err(decode_error)?);
                (order, replaced.last_emitted_value.clone())
            }
            None => (self.buffer_timestamp(change), old_value.clone()),
        };
        let buffered = BufferedChange {
            timestamp: change.timestamp,
            topic: context.topic().to_owned(),
            offset: context.origin.offset,
            headers: change.headers.clone(),
            last_emitted_value,
            old_value,
            new,
        };

        let replaced = replaced.as_ref().map(|(_, change)| change);
        count_buffered_change(
            context.store_at_mut(self.buffer.store),
            &key,
            &buffered,
            replaced,
        );
        self.buffer.put(context, &key, order, &buffered);

        self.emit_due(context, now - self.limits.wait_ms)
    }
}

/// Adds a change to the buffer's counts, in place of the change that it replaces, if any.
fn count_buffered_change(
    rows: &mut TransactionalStore,
    key: &[u8],
    buffered: &BufferedChange,
    replaced: Option<&BufferedChange>,
) {
    let size_bytes = buffered_change_bytes(key, buffered);
    match replaced {
        Some(replaced) => {
            adjust_buffer_counts(rows, 0, size_bytes - buffered_change_bytes(key, replaced))
        }
        None => adjust_buffer_counts(rows, 1, size_bytes),
    }
}

/// Returns the size of a buffered change in bytes, as Kafka Streams counts it.
fn buffered_change_bytes(key: &[u8], buffered: &BufferedChange) -> i64 {
    let length = |value: &Option<Vec<u8>>| value.as_ref().map_or(0, Vec::len);
    let Headers(headers) = &buffered.headers;
    let header_bytes: usize = headers
        .iter()
        .map(|(name, value)| name.len() + length(value))
        .sum();

    // An old value that equals the last emitted one is stored only once.
    let old_value_bytes = if buffered.old_value == buffered.last_emitted_value {
        0
    } else {
        length(&buffered.old_value)
    };

    let total_bytes = CHANGE_OVERHEAD_BYTES
        + key.len()
        + length(&buffered.last_emitted_value)
        + old_value_bytes
        + length(&buffered.new)
        + buffered.topic.len()
        + header_bytes;
    i64::try_from(total_bytes).unwrap_or(i64::MAX)
}

impl<K: 'static, V: Datum> Suppressor<K, V> {
    /// Returns the timestamp by which a change is ordered if its key is not buffered yet.
    fn buffer_timestamp(&self, change: Change<'_, K, V>) -> Timestamp {
        match self.buffer_time {
            Some(time_of_key) => time_of_key(change.key),
            None => change.timestamp,
        }
    }

    /// Emits the buffered changes whose buffer timestamp is at most `until`. If the buffer then still exceeds its size
    /// limits, also emits the oldest remaining changes until it fits.
    fn emit_due(&self, context: &mut TaskContext<'_>, until: i64) -> ProcessResult {
        let store = self.buffer.store;
        let time_index_start = Bound::Included(&[TIME_INDEX_PREFIX][..]);

        while let Some((row, value)) = context.store_at(store).first_row_from(time_index_start) {
            // The scan has passed the time index, and reached the row with the buffer's counts.
            if row[0] != TIME_INDEX_PREFIX {
                break;
            }

            let (time, key) = row[1..]
                .split_first_chunk()
                .expect("a row's timestamp precedes its key");
            let is_due = i64::from_be_bytes(*time) <= until;
            let (changes, bytes) = count_and_bytes(context.store_at(store));
            let is_over_limit = changes > self.limits.records_max || bytes > self.limits.bytes_max;
            if !is_due && !is_over_limit {
                break;
            }

            let buffered = BufferedChange::decode(&value).map_err(decode_error)?;
            self.forward(context, key, &buffered)?;
            remove_buffered_change(context.store_at_mut(store), &row, key, &buffered);
        }

        Ok(())
    }

    fn forward(
        &self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        buffered: &BufferedChange,
    ) -> ProcessResult {
        // Do not emit a tombstone for a window that was deleted before it closed, because downstream operators never
        // saw that window.
        if buffered.new.is_none() && self.buffer_time.is_some() {
            return Ok(());
        }

        let key = self.keys.decode(key).map_err(decode_error)?;
        let new = decode_nullable::<V>(buffered.new.as_deref())?;
        let old = decode_nullable::<V>(buffered.old_value.as_deref())?;

        let change = Change {
            key: &key,
            new: new.as_ref(),
            old: old.as_ref(),
            is_latest: true,
            timestamp: buffered.timestamp,
            headers: &buffered.headers,
        };
        context.with_origin(buffered, |context| self.next.forward(context, change))
    }
}

fn decode_nullable<V: Datum>(bytes: Option<&[u8]>) -> Result<Option<V>, TaskError> {
    bytes.map(V::decode).transpose().map_err(decode_error)
}

/// Writes the current buffer entry of every key that changed since the last commit to the changelog.
pub(crate) fn flush_buffer_to_changelog(
    spec: &StoreSpec,
    rows: &TransactionalStore,
    output: &mut Output,
    partition: PartitionId,
) {
    if spec.kind != StoreKind::Suppressed {
        return;
    }

    // The `v` header holds the version of the changelog record format.
    let version = Headers(vec![("v".to_owned(), Some(vec![3]))]);

    for (row, time) in rows.uncommitted_with_prefix(&[KEY_INDEX_PREFIX]) {
        let key = &row[1..];
        let value = time.and_then(|time| rows.get(&time_index_key(time, key)));

        let headers = if value.is_some() {
            &version
        } else {
            Headers::NONE
        };
        let envelope = RecordEnvelope {
            topic: spec.changelog,
            partition: Some(partition),
            timestamp: Timestamp::NONE,
            headers,
        };

        let write_key = |bytes: &mut Vec<u8>| bytes.extend_from_slice(key);
        let write_value =
            value.map(|value| move |bytes: &mut Vec<u8>| bytes.extend_from_slice(&value));
        output.push(envelope, Some(write_key), write_value);
    }
}

/// A view of a suppressed table as downstream operators see it, which excludes changes that are still buffered.
struct SuppressedTable<K, V> {
    upstream: Rc<dyn UpstreamTable<K, V>>,
    buffer: SuppressionBuffer,
    keys: SharedKeyCodec<K>,
}

struct SuppressedView<K, V> {
    upstream: Arc<dyn TableView<K, V>>,
    buffer: SuppressionBuffer,
    keys: SharedKeyCodec<K>,
}

impl<K: 'static, V: Datum> UpstreamTable<K, V> for SuppressedTable<K, V> {
    fn enable_old_values(&self, force: bool) -> bool {
        self.upstream.enable_old_values(force)
    }

    fn view(&self) -> Arc<dyn TableView<K, V>> {
        Arc::new(SuppressedView {
            upstream: self.upstream.view(),
            buffer: self.buffer,
            keys: self.keys.clone(),
        })
    }

    fn store_indexes(&self) -> Vec<usize> {
        [vec![self.buffer.store], self.upstream.store_indexes()].concat()
    }
}

impl<K, V: Datum> TableView<K, V> for SuppressedView<K, V> {
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(V, Timestamp)>, TaskError> {
        let encoded_key = self.keys.encode_to_vec(key);
        let Some((_, buffered)) = self.buffer.get(context, &encoded_key)? else {
            return self.upstream.get(context, key);
        };

        let last_emitted = decode_nullable(buffered.last_emitted_value.as_deref())?;
        Ok(last_emitted.map(|value| (value, Timestamp::NONE)))
    }
}
