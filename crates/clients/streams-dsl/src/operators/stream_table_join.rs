//! Stream-table joins: each event is joined with a row of a table or global table.

use crate::buffered_change::BufferedChange;
use crate::datum::{Datum, Key, SharedKeyCodec, Value, encode_datum};
use crate::operators::kstream::KStream;
use crate::operators::ktable::{GlobalKTable, KTable};
use crate::record::{Headers, Record};
use crate::runtime::changelog_format::ChangelogFormat;
use crate::runtime::context::{
    ProcessResult, RecordForwarder, RecordOperator, TaskContext, TypeErasedOperator,
    record_operator,
};
use crate::runtime::graph::{OperatorGraph, OperatorProperties, StoreKind};
use crate::runtime::state::{TableView, decode_error};
use crate::window::to_clamped_millis;
use std::marker::PhantomData;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use types::Timestamp;

/// The table side of a stream-table join: a `&KTable`, optionally with a grace period.
pub struct Joined<'t, K, V> {
    table: &'t KTable<K, V>,
    grace_ms: Option<i64>,
}

impl<'t, K, V> From<&'t KTable<K, V>> for Joined<'t, K, V> {
    fn from(table: &'t KTable<K, V>) -> Joined<'t, K, V> {
        Joined {
            table,
            grace_ms: None,
        }
    }
}

impl<K, V> KTable<K, V> {
    /// Sets a grace period for a join with a versioned table. Events are buffered until stream time is `grace` past
    /// their timestamp, so that they see late table updates.
    #[must_use]
    pub fn grace(&self, grace: Duration) -> Joined<'_, K, V> {
        Joined {
            table: self,
            grace_ms: Some(to_clamped_millis(grace)),
        }
    }
}

type Joiner<A, B, R> = Arc<dyn Fn(&A, Option<&B>) -> Option<R> + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum JoinKind {
    Inner,
    Left,
}

impl<K: Key, A: Value> KStream<K, A> {
    /// Joins each event with the table row for its key. Events without a match are dropped.
    #[must_use]
    pub fn join_table<'t, B: Datum, R: Send + Sync + 'static>(
        &self,
        table: impl Into<Joined<'t, K, B>>,
        join: impl Fn(&A::NonNull, &B) -> R + Send + Sync + 'static,
    ) -> KStream<K, R> {
        self.add_table_join(
            table.into(),
            JoinKind::Inner,
            Arc::new(move |a: &A::NonNull, b: Option<&B>| Some(join(a, b?))),
        )
    }

    /// Joins each event with the table row for its key, or with `None` if there is no match.
    #[must_use]
    pub fn left_join_table<'t, B: Datum, R: Send + Sync + 'static>(
        &self,
        table: impl Into<Joined<'t, K, B>>,
        join: impl Fn(&A::NonNull, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KStream<K, R> {
        self.add_table_join(
            table.into(),
            JoinKind::Left,
            Arc::new(move |a: &A::NonNull, b: Option<&B>| Some(join(a, b))),
        )
    }

    /// Joins each event with the global table row whose key `select` returns. Events without a match are dropped.
    #[must_use]
    pub fn join_global_table<
        K2: Datum,
        S: Value<NonNull = K2>,
        B: Datum,
        R: Send + Sync + 'static,
    >(
        &self,
        table: &GlobalKTable<K2, B>,
        select: impl Fn(Option<&K>, &A::NonNull) -> S + Send + Sync + 'static,
        join: impl Fn(&A::NonNull, &B) -> R + Send + Sync + 'static,
    ) -> KStream<K, R> {
        self.add_global_table_join(
            table,
            select,
            JoinKind::Inner,
            Arc::new(move |a: &A::NonNull, b: Option<&B>| Some(join(a, b?))),
        )
    }

    /// Joins each event with the global table row whose key `select` returns, or with `None` if there is no match.
    #[must_use]
    pub fn left_join_global_table<
        K2: Datum,
        S: Value<NonNull = K2>,
        B: Datum,
        R: Send + Sync + 'static,
    >(
        &self,
        table: &GlobalKTable<K2, B>,
        select: impl Fn(Option<&K>, &A::NonNull) -> S + Send + Sync + 'static,
        join: impl Fn(&A::NonNull, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KStream<K, R> {
        self.add_global_table_join(
            table,
            select,
            JoinKind::Left,
            Arc::new(move |a: &A::NonNull, b: Option<&B>| Some(join(a, b))),
        )
    }

    /// Co-partitions the stream with the table, and adds the operator that joins each event with the row of its key.
    fn add_table_join<B: Datum, R: Send + Sync + 'static>(
        &self,
        joined: Joined<'_, K, B>,
        kind: JoinKind,
        join: Joiner<A::NonNull, B, R>,
    ) -> KStream<K, R> {
        let Joined { table, grace_ms } = joined;
        let stream = self.repartitioned_if_needed(self.explicit_name.as_deref());

        let mut graph = self.graph.borrow_mut();
        let sources = &stream.source_node_names | &table.source_node_names;
        graph.copartition_groups.push(sources.clone());

        let prefix = match kind {
            JoinKind::Inner => "KSTREAM-JOIN-",
            JoinKind::Left => "KSTREAM-LEFTJOIN-",
        };
        let name = graph.name_or_generate(self.explicit_name.as_deref(), prefix);

        let view = table.table.view();
        let mut stores = table.table.store_indexes();
        let grace_buffer =
            grace_ms.map(|grace_ms| GraceBuffer::new(&mut graph, &name, &stores, grace_ms));
        stores.extend(grace_buffer.map(|buffer| buffer.store));

        let parents = [stream.operator_index];
        let properties = OperatorProperties {
            keeps_null_keys: kind == JoinKind::Left,
            ..OperatorProperties::default()
        };
        let keys = self.keys.clone();
        let operator = graph.add_processor(&parents, &name, properties, &stores, move |next| {
            TypeErasedOperator::from_record_operator::<K, A>(StreamTableJoin {
                keys: keys.clone(),
                view: view.clone(),
                join: join.clone(),
                kind,
                grace_buffer,
                next: RecordForwarder::new(next),
                types: PhantomData,
            })
        });
        drop(graph);

        let repartition_required = false;
        KStream::new(
            &self.graph,
            operator,
            name,
            sources,
            self.keys.clone(),
            repartition_required,
        )
    }

    fn add_global_table_join<
        K2: Datum,
        S: Value<NonNull = K2>,
        B: Datum,
        R: Send + Sync + 'static,
    >(
        &self,
        table: &GlobalKTable<K2, B>,
        select: impl Fn(Option<&K>, &A::NonNull) -> S + Send + Sync + 'static,
        kind: JoinKind,
        join: Joiner<A::NonNull, B, R>,
    ) -> KStream<K, R> {
        let mut graph = self.graph.borrow_mut();
        // Kafka Streams uses the `KSTREAM-LEFTJOIN-` prefix for inner joins with a global table too.
        let name = graph.name_or_generate(self.explicit_name.as_deref(), "KSTREAM-LEFTJOIN-");

        let parents = [self.operator_index];
        let properties = OperatorProperties {
            keeps_null_keys: kind == JoinKind::Left,
            ..OperatorProperties::default()
        };
        let view = table.view.clone();
        let select = Arc::new(select);
        let operator = graph.add_processor(&parents, &name, properties, &[], move |next| {
            global_join_operator::<K, A, K2, S, B, R>(
                view.clone(),
                select.clone(),
                kind,
                join.clone(),
                next,
            )
        });
        drop(graph);

        KStream::new(
            &self.graph,
            operator,
            name,
            self.source_node_names.clone(),
            self.keys.clone(),
            self.repartition_required,
        )
    }
}

/// Creates the operator that joins each event with the row of a global table whose key `select` returns.
fn global_join_operator<
    K: Key,
    A: Value,
    K2: Datum,
    S: Value<NonNull = K2>,
    B: Datum,
    R: 'static,
>(
    view: Arc<dyn TableView<K2, B>>,
    select: Arc<impl Fn(Option<&K>, &A::NonNull) -> S + Send + Sync + 'static>,
    kind: JoinKind,
    join: Joiner<A::NonNull, B, R>,
    next: &[usize],
) -> TypeErasedOperator {
    let next = RecordForwarder::<K, R>::new(next);

    record_operator(move |context, record: Record<'_, K, A>| {
        let Some(value) = record.value.as_non_null() else {
            context.drop_record();
            return Ok(());
        };

        let row = match select(record.key, value).into_non_null() {
            Some(table_key) => view.get(context, &table_key)?,
            None if kind == JoinKind::Left => None,
            None => {
                context.drop_record();
                context.report_skip(crate::SkipReason::NullKey);
                return Ok(());
            }
        };

        match join(value, row.as_ref().map(|(row, _)| row)) {
            Some(joined) => next.forward(context, record.with_value(&joined)),
            None => Ok(()),
        }
    })
}

struct StreamTableJoin<K, A: Value, B, R> {
    keys: SharedKeyCodec<K>,
    view: Arc<dyn TableView<K, B>>,
    join: Joiner<A::NonNull, B, R>,
    kind: JoinKind,
    grace_buffer: Option<GraceBuffer>,
    next: RecordForwarder<K, R>,
    types: PhantomData<fn(A)>,
}

/// Buffer of events that wait for late table updates, keyed by timestamp, key and sequence number.
#[derive(Clone, Copy)]
struct GraceBuffer {
    store: usize,
    changelog: usize,
    grace_ms: i64,
    stream_time_clock: usize,
    sequence_counter: usize,
}

/// The length of what precedes the record key in a [`GraceBuffer`] key: a zero byte and the timestamp.
const BUFFER_KEY_PREFIX_BYTES: usize = 9;
const SEQUENCE_NUMBER_BYTES: usize = 4;

impl GraceBuffer {
    /// Registers the buffer of the join `name`. Marks the topology as invalid unless all `table_stores` are versioned
    /// and have enough history.
    fn new(
        graph: &mut OperatorGraph,
        name: &str,
        table_stores: &[usize],
        grace_ms: i64,
    ) -> GraceBuffer {
        let has_enough_history = |&store: &usize| match graph.stores[store].kind {
            StoreKind::Versioned { history_ms } => history_ms >= grace_ms,
            _ => false,
        };
        if !table_stores.iter().all(has_enough_history) {
            graph.set_invalid(format!(
                "{name}: a join grace period requires a versioned table whose history is at least as long"
            ));
        }

        let store = graph.register_store(&format!("{name}-Buffer"), StoreKind::KeyValue);
        graph.stores[store].changelog_format = ChangelogFormat::Plain;
        let changelog = graph.stores[store].changelog;

        GraceBuffer {
            store,
            changelog,
            grace_ms,
            stream_time_clock: graph.allocate_clock(),
            sequence_counter: graph.allocate_clock(),
        }
    }

    /// Returns the highest timestamp whose grace period has elapsed.
    fn expired_until(self, context: &TaskContext<'_>) -> i64 {
        context.operator_clocks[self.stream_time_clock] - self.grace_ms
    }

    /// Sets or deletes a buffered event, and writes the change to the changelog.
    fn put(self, context: &mut TaskContext<'_>, row: &[u8], value: Option<&[u8]>) {
        context.write_changelog(self.changelog, row, value, Timestamp::NONE, Headers::NONE);

        let parts = value.as_ref().map(std::slice::from_ref);
        context.store_at_mut(self.store).put(row, parts);
    }
}

impl<K: Key, A: Value, B: Datum, R: Send + Sync + 'static> RecordOperator<K, A>
    for StreamTableJoin<K, A, B, R>
{
    /// Joins an event with the table, or buffers it until its grace period has elapsed.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, A>,
    ) -> ProcessResult {
        let Some(value) = record.value.as_non_null() else {
            context.drop_record();
            return Ok(());
        };
        if record.key.is_none() && self.kind == JoinKind::Inner {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        }

        let record = record.with_value(value);
        // An event whose grace period has already elapsed has nothing to wait for, and neither has one without a
        // key, which cannot match.
        if let Some(buffer) = self.grace_buffer
            && let Some(key) = record.key
            && record.timestamp.0 >= buffer.expired_until(context)
        {
            self.buffer_event(context, buffer, key, record);
            return self.join_expired(context, buffer);
        }

        self.join(context, record)
    }
}

impl<K: Key, A: Value, B: Datum, R: Send + Sync + 'static> StreamTableJoin<K, A, B, R> {
    fn join(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, A::NonNull>,
    ) -> ProcessResult {
        let row = match record.key {
            Some(key) => self.view.get_as_of(context, key, record.timestamp)?,
            None => None,
        };

        match (self.join)(record.value, row.as_ref().map(|(row, _)| row)) {
            Some(joined) => self.next.forward(context, record.with_value(&joined)),
            None => Ok(()),
        }
    }

    /// Stores an event in the grace buffer, and advances the buffer's stream time to it.
    fn buffer_event(
        &self,
        context: &mut TaskContext<'_>,
        buffer: GraceBuffer,
        key: &K,
        record: Record<'_, K, A::NonNull>,
    ) {
        context.advance_clock(buffer.stream_time_clock, record.timestamp);
        let sequence_number = context.next_sequence_number(buffer.sequence_counter);

        // The timestamp precedes the key, so that the buffer is sorted by time. The sequence number keeps events
        // with the same timestamp and key apart.
        let mut row = [&[0][..], &record.timestamp.0.to_be_bytes()].concat();
        self.keys.encode(key, &mut row);
        row.extend_from_slice(&sequence_number);

        let buffered = BufferedChange {
            timestamp: record.timestamp,
            topic: context.topic().to_owned(),
            offset: context.origin.offset,
            headers: record.headers.clone(),
            last_emitted_value: None,
            old_value: None,
            new: Some(encode_datum(record.value)),
        };
        // The row key already orders this buffer, so the order timestamp in the value is unused.
        let bytes = buffered.encode(context.partition, Timestamp(0));
        buffer.put(context, &row, Some(&bytes));
    }

    /// Joins the events whose grace period has elapsed, in timestamp order.
    fn join_expired(&self, context: &mut TaskContext<'_>, buffer: GraceBuffer) -> ProcessResult {
        let expired_until = buffer.expired_until(context);

        while let Some((row, bytes)) = context
            .store_at(buffer.store)
            .first_row_from(Bound::Unbounded)
        {
            let buffered = BufferedChange::decode(&bytes).map_err(decode_error)?;
            if buffered.timestamp.0 > expired_until {
                break;
            }

            let key_bytes = &row[BUFFER_KEY_PREFIX_BYTES..row.len() - SEQUENCE_NUMBER_BYTES];
            let key = self.keys.decode(key_bytes).map_err(decode_error)?;
            let value_bytes = buffered.new.as_deref().unwrap_or_default();
            let value = A::NonNull::decode(value_bytes).map_err(decode_error)?;

            let record = Record {
                key: Some(&key),
                value: &value,
                timestamp: buffered.timestamp,
                headers: &buffered.headers,
            };
            context.with_origin(&buffered, |context| self.join(context, record))?;

            buffer.put(context, &row, None);
        }

        Ok(())
    }
}
