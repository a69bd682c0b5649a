//! Processor API: user-defined operators with state stores and punctuation.

use crate::datum::{Datum, Value, default_key_codec};
use crate::error::TaskError;
use crate::operators::kstream::KStream;
use crate::output::RejectedRow;
use crate::record::{Headers, Record};
use crate::runtime::context::{
    ProcessResult, Punctuation, RecordForwarder, RecordOperator, STREAM_TIME, Schedule,
    TaskContext, TypeErasedOperator,
};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
use crate::runtime::state::{KeyValueState, decode_error, decode_timestamped};
use std::borrow::Cow;
use std::ops::Bound;
use types::{Offset, PartitionId, Timestamp};

/// A user-defined operator. Keep its state in stores: struct fields are lost when the task closes.
pub trait Processor<K, V>: Send + 'static {
    /// The output key type. Use an `Option` if keys may be null.
    type Key: Value;
    /// The output value type.
    type Value: Send + Sync + 'static;

    /// Processes one event.
    ///
    /// # Errors
    ///
    /// Implementations must propagate errors from the context's methods.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, K, V>,
    ) -> Result<(), TaskError>;

    /// Whether the task calls [`Processor::end_batch`].
    const WORKS_IN_BATCHES: bool = false;

    /// Called when the task starts, when it has caught up with its input, and before every commit.
    ///
    /// A processor can therefore collect records in its own fields, and process them together here. It must not keep
    /// any of them afterward. Kafka Streams has no equivalent.
    ///
    /// # Errors
    ///
    /// Implementations must propagate errors from the context's methods.
    fn end_batch(
        &mut self,
        _context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
    ) -> Result<(), TaskError> {
        Ok(())
    }

    /// Returns the punctuation schedules. Called once, when the topology is built.
    fn schedules(&self) -> Vec<Schedule> {
        Vec::new()
    }

    /// Called when a scheduled punctuation is due.
    ///
    /// # Errors
    ///
    /// Implementations must propagate errors from the context's methods.
    fn punctuate(
        &mut self,
        _context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        _punctuation: Punctuation,
    ) -> Result<(), TaskError> {
        Ok(())
    }
}

/// A state store for processors, created with [`crate::StreamsBuilder::key_value_store`].
pub struct KeyValueStore<K, V>(pub(crate) KeyValueState<K, V>);

impl<K, V> Clone for KeyValueStore<K, V> {
    fn clone(&self) -> Self {
        KeyValueStore(self.0.clone())
    }
}

/// Gives a processor access to its stores and to downstream operators.
pub struct ProcessorContext<'c, 't, K: Value, V> {
    pub(super) context: &'c mut TaskContext<'t>,
    pub(super) next: &'c RecordForwarder<K::NonNull, V>,
    pub(super) now: Timestamp,
    pub(super) headers: &'c Headers,
}

impl<K: Value, V: 'static> ProcessorContext<'_, '_, K, V> {
    /// Forwards an event with the timestamp and headers of the current record.
    ///
    /// # Errors
    ///
    /// Fails if a downstream operator fails.
    pub fn forward(&mut self, key: &K, value: &V) -> Result<(), TaskError> {
        self.forward_borrowed(key.as_non_null(), value, self.now, self.headers)
    }

    /// Forwards an event with the given timestamp and headers.
    ///
    /// # Errors
    ///
    /// Fails if a downstream operator fails.
    pub fn forward_with_timestamp(
        &mut self,
        key: &K,
        value: &V,
        timestamp: Timestamp,
        headers: &Headers,
    ) -> Result<(), TaskError> {
        self.forward_borrowed(key.as_non_null(), value, timestamp, headers)
    }

    /// Forwards an event with a borrowed key and the given timestamp and headers.
    ///
    /// # Errors
    ///
    /// Fails if a downstream operator fails.
    pub fn forward_borrowed(
        &mut self,
        key: Option<&K::NonNull>,
        value: &V,
        timestamp: Timestamp,
        headers: &Headers,
    ) -> Result<(), TaskError> {
        self.next.forward(
            self.context,
            Record {
                key,
                value,
                timestamp,
                headers,
            },
        )
    }

    /// Reports that the processor leaves the current record out of its results.
    pub fn report_skip(&mut self, reason: crate::SkipReason) {
        self.context.report_skip(reason);
    }

    /// Reports that the processor cannot decode the current record. The application's error policy applies to it.
    pub fn report_unreadable(&mut self, reason: String) {
        self.context.output.report_unreadable(reason);
    }

    /// Reports a row of a batch for which an expression has failed. The application counts it, and applies its policy
    /// for records that cannot be decoded.
    pub fn reject(&mut self, row: RejectedRow) {
        self.context.output.reject(row);
    }

    /// Returns the topic of the current record, or an empty string if there is no current record.
    #[must_use]
    pub fn topic(&self) -> &str {
        self.context.topic()
    }

    /// Returns the task's partition.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.context.partition
    }

    /// Returns the offset of the current record, or [`Offset::NONE`] if there is none.
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.context.origin.offset
    }

    /// Returns the serialized value of a serialized key.
    ///
    /// # Panics
    ///
    /// Panics if the store was not listed when the processor was added.
    #[must_use]
    pub fn get_serialized<SK, SV>(
        &self,
        store: &KeyValueStore<SK, SV>,
        key: &[u8],
    ) -> Option<Cow<'_, [u8]>> {
        self.context
            .store_at(store.0.store)
            .get(key)
            .map(without_timestamp)
    }

    /// Sets the serialized value of a serialized key, or deletes the key if `value` is `None`.
    ///
    /// # Panics
    ///
    /// Panics if the store was not listed when the processor was added.
    pub fn put_serialized<SK, SV>(
        &mut self,
        store: &KeyValueStore<SK, SV>,
        key: &[u8],
        value: Option<&[u8]>,
    ) {
        let changelog = self.context.store_specs[store.0.store].changelog;
        self.context
            .write_changelog(changelog, key, value, self.now, Headers::NONE);

        let rows = self.context.store_at_mut(store.0.store);
        match value {
            Some(value) => rows.put(key, Some(&[&self.now.0.to_be_bytes(), value])),
            None => rows.put(key, None),
        }
    }

    /// Iterates over the serialized keys and values in key order, starting at `from`.
    ///
    /// # Panics
    ///
    /// Panics if the store was not listed when the processor was added.
    pub fn scan_serialized<SK, SV>(
        &self,
        store: &KeyValueStore<SK, SV>,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (Cow<'_, [u8]>, Cow<'_, [u8]>)> {
        let rows = self.context.store_at(store.0.store).scan(from);

        rows.map(|(key, row)| (key, without_timestamp(row)))
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// Fails if the stored value cannot be decoded.
    ///
    /// # Panics
    ///
    /// Panics if the store was not listed when the processor was added.
    pub fn get<SK, SV: Datum>(
        &self,
        store: &KeyValueStore<SK, SV>,
        key: &SK,
    ) -> Result<Option<SV>, TaskError> {
        let KeyValueStore(rows) = store;
        let row = rows.read_row(self.context, &rows.encode_key(key))?;
        Ok(row.map(|(value, _)| value))
    }

    /// Sets the value of a key, or deletes it if `value` is `None`.
    ///
    /// # Panics
    ///
    /// Panics if the store was not listed when the processor was added.
    pub fn put<SK, SV: Datum>(
        &mut self,
        store: &KeyValueStore<SK, SV>,
        key: &SK,
        value: Option<&SV>,
    ) {
        store
            .0
            .put(self.context, &store.0.encode_key(key), value, self.now);
    }

    /// Returns all keys and values, ordered by the serialized keys.
    ///
    /// # Errors
    ///
    /// Fails if an entry cannot be decoded.
    ///
    /// # Panics
    ///
    /// Panics if the store was not listed when the processor was added.
    pub fn all<SK, SV: Datum>(
        &self,
        store: &KeyValueStore<SK, SV>,
    ) -> Result<Vec<(SK, SV)>, TaskError> {
        let rows = self.context.store_at(store.0.store).scan(Bound::Unbounded);

        let mut entries = Vec::new();
        for (key, row) in rows {
            let key = store.0.keys.decode(&key).map_err(decode_error)?;
            let (value, _) = decode_timestamped(&row)?;
            entries.push((key, value));
        }

        Ok(entries)
    }

    /// Returns the time by which the task closes windows: its watermark if it tracks event time, and otherwise the
    /// stream time. Use it to expire state that belongs to a window.
    #[must_use]
    pub fn window_time(&self) -> Timestamp {
        let clock = match self.context.operator_time.clocks() {
            Some(clocks) => clocks.watermark(),
            None => STREAM_TIME,
        };
        Timestamp(self.context.operator_clocks[clock])
    }

    /// Returns the serialized keys and values of the first `limit` entries whose serialized key starts with `prefix`,
    /// in key order. To continue a scan, pass the last key that it returned as `after`.
    ///
    /// # Panics
    ///
    /// Panics if the store was not listed when the processor was added.
    #[must_use]
    pub fn scan_prefix<SK, SV>(
        &self,
        store: &KeyValueStore<SK, SV>,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Vec<crate::store::Row> {
        let from = match after {
            Some(last_key) => Bound::Excluded(last_key),
            None => Bound::Included(prefix),
        };
        let rows = self.context.store_at(store.0.store).scan(from);
        let rows = rows
            .take(limit)
            .take_while(|(key, _)| key.starts_with(prefix));

        // A stored value starts with its timestamp.
        rows.map(|(key, row)| (key.into_owned(), row[size_of::<i64>()..].to_vec()))
            .collect()
    }

    /// Returns the timestamp of the current event, or the punctuation time during a punctuation.
    #[must_use]
    pub fn timestamp(&self) -> Timestamp {
        self.now
    }

    /// Returns the stream time: the highest timestamp that the task has seen.
    #[must_use]
    pub fn stream_time(&self) -> Timestamp {
        Timestamp(self.context.operator_clocks[STREAM_TIME])
    }

    /// Returns the wall-clock time that the application passed to the task for the current record or punctuation.
    #[must_use]
    pub fn wall_clock_time(&self) -> Timestamp {
        self.context.wall_clock
    }
}

/// Removes the timestamp with which a stored value starts.
fn without_timestamp(row: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    match row {
        Cow::Borrowed(row) => Cow::Borrowed(&row[size_of::<i64>()..]),
        Cow::Owned(mut row) => {
            row.drain(..size_of::<i64>());
            Cow::Owned(row)
        }
    }
}

impl<K: 'static, V: Send + Sync + 'static> KStream<K, V> {
    /// Declares that all events with the same key are already in the same task, so that later stateful operators do
    /// not repartition the stream (KIP-759). A join also requires that the task is the one that the key hashes to.
    #[must_use]
    pub fn mark_as_partitioned(&self) -> KStream<K, V> {
        let mut stream = self.clone();
        stream.repartition_required = false;
        stream
    }

    /// Adds a user-defined processor with access to the named stores. `supplier` creates one instance per task.
    #[must_use]
    pub fn process<P: Processor<K, V>>(
        &self,
        stores: &[&str],
        supplier: impl Fn() -> P + Send + Sync + 'static,
    ) -> KStream<<P::Key as Value>::NonNull, P::Value> {
        let mut graph = self.graph.borrow_mut();
        let name = self
            .explicit_name
            .clone()
            .unwrap_or_else(|| graph.generate_name("KSTREAM-PROCESSOR-"));
        let store_indexes = find_stores(&mut graph, &name, stores);

        let mut schedules = Vec::new();
        for schedule in supplier().schedules() {
            schedules.push((schedule, graph.allocate_clock()));
        }

        let factory = move |next: &[usize]| {
            TypeErasedOperator::from_record_operator::<K, V>(ProcessorAdapter {
                processor: supplier(),
                next: RecordForwarder::new(next),
            })
        };

        let node_name = name.clone();
        let properties = OperatorProperties::default();
        let operator =
            graph.add_operator(&[self.operator_index], &name, properties, move |writer| {
                writer.add_processor(&node_name, &writer.parent_names(), &store_indexes, factory);
                if P::WORKS_IN_BATCHES {
                    writer.work_in_batches();
                }
                for (schedule, clock) in schedules {
                    writer.schedule_punctuation(schedule, clock);
                }
            });
        drop(graph);

        // A processor can change the key, so its output must be repartitioned before a stateful operator.
        let repartition_required = true;
        KStream::new(
            &self.graph,
            operator,
            name,
            self.source_node_names.clone(),
            default_key_codec::<<P::Key as Value>::NonNull>(),
            repartition_required,
        )
    }
}

/// Returns the indexes of the stores that `processor` names. Marks the topology as invalid if one does not exist.
fn find_stores(graph: &mut OperatorGraph, processor: &str, names: &[&str]) -> Vec<usize> {
    let mut indexes = Vec::new();
    for name in names {
        match graph.stores.iter().position(|store| store.name == *name) {
            Some(index) => indexes.push(index),
            None => graph.set_invalid(format!(
                "{processor} uses state store {name}, which does not exist; create it first"
            )),
        }
    }

    indexes
}

struct ProcessorAdapter<K: Value, V, P> {
    processor: P,
    next: RecordForwarder<K::NonNull, V>,
}

impl<K: 'static, V: 'static, P: Processor<K, V>> RecordOperator<K, V>
    for ProcessorAdapter<P::Key, P::Value, P>
{
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        let mut context = ProcessorContext {
            context,
            next: &self.next,
            now: record.timestamp,
            headers: record.headers,
        };
        self.processor.process(&mut context, record)
    }

    fn punctuate(
        &mut self,
        context: &mut TaskContext<'_>,
        punctuation: Punctuation,
    ) -> ProcessResult {
        let mut context = ProcessorContext {
            context,
            next: &self.next,
            now: punctuation.time,
            headers: Headers::NONE,
        };
        self.processor.punctuate(&mut context, punctuation)
    }

    fn end_batch(&mut self, context: &mut TaskContext<'_>) -> ProcessResult {
        let now = context.wall_clock;

        self.processor.end_batch(&mut ProcessorContext {
            context,
            next: &self.next,
            now,
            headers: Headers::NONE,
        })
    }
}
