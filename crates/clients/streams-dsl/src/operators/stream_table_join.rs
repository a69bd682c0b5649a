//! Stream-table joins: each event is joined with a row of a table or global table.

use crate::buffered_change::BufferedChange;
use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::operators::kstream::KStream;
use crate::operators::ktable::{GlobalKTable, KTable};
use crate::record::{Headers, Record};
use crate::runtime::changelog_format::ChangelogFormat;
use crate::runtime::context::{
    ProcessResult, RecordForwarder, RecordOperator, TaskContext, TypeErasedOperator,
    record_operator,
};
use crate::runtime::graph::{OperatorProperties, StoreKind};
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
            false,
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
            true,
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
            false,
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
            true,
            Arc::new(move |a: &A::NonNull, b: Option<&B>| Some(join(a, b))),
        )
    }

    fn add_table_join<B: Datum, R: Send + Sync + 'static>(
        &self,
        joined: Joined<'_, K, B>,
        is_left_join: bool,
        join: Joiner<A::NonNull, B, R>,
    ) -> KStream<K, R> {
        let Joined { table, grace_ms } = joined;
        let stream = self.repartitioned_if_needed(self.explicit_name.as_deref());
        let mut graph = self.graph.borrow_mut();
        let sources = &stream.source_node_names | &table.source_node_names;
        graph.copartition_groups.push(sources.clone());
        let prefix = if is_left_join {
            "KSTREAM-LEFTJOIN-"
        } else {
            "KSTREAM-JOIN-"
        };
        let name = graph.name_or_generate(self.explicit_name.as_deref(), prefix);
        let (view, mut stores) = (table.table.view(), table.table.store_indexes());
        let grace_buffer = grace_ms.map(|grace_ms| {
            let remembers = |&store: &usize| match graph.stores[store].kind {
                StoreKind::Versioned { history_ms } => history_ms >= grace_ms,
                _ => false,
            };
            if !stores.iter().all(remembers) {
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
        });
        stores.extend(grace_buffer.iter().map(|grace_buffer| grace_buffer.store));
        let traits = OperatorProperties {
            keeps_null_keys: is_left_join,
            ..OperatorProperties::default()
        };
        let keys = self.keys.clone();
        let operator = graph.add_operator(&[stream.operator_index], &name, traits, {
            let name = name.clone();
            move |writer| {
                writer.add_processor(&name, &writer.parent_names(), &stores, move |next| {
                    let (keys, view, join, next) = (
                        keys.clone(),
                        view.clone(),
                        join.clone(),
                        RecordForwarder::new(next),
                    );
                    TypeErasedOperator::from_record_operator::<K, A>(StreamTableJoin {
                        keys,
                        view,
                        join,
                        is_left_join,
                        grace_buffer,
                        next,
                        types: PhantomData,
                    })
                });
            }
        });
        drop(graph);
        KStream::new(
            &self.graph,
            operator,
            name,
            sources,
            self.keys.clone(),
            false,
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
        is_left: bool,
        join: Joiner<A::NonNull, B, R>,
    ) -> KStream<K, R> {
        let mut graph = self.graph.borrow_mut();
        // Kafka Streams uses the `KSTREAM-LEFTJOIN-` prefix for inner joins with a global table too.
        let name = graph.name_or_generate(self.explicit_name.as_deref(), "KSTREAM-LEFTJOIN-");
        let traits = OperatorProperties {
            keeps_null_keys: is_left,
            ..OperatorProperties::default()
        };
        let (view, select) = (table.view.clone(), Arc::new(select));
        let operator = graph.add_operator(&[self.operator_index], &name, traits, {
            let name = name.clone();
            move |writer| {
                writer.add_processor(&name, &writer.parent_names(), &[], move |next| {
                    let (select, view, join) = (select.clone(), view.clone(), join.clone());
                    let next = RecordForwarder::<K, R>::new(next);
                    record_operator(
                        move |context: &mut TaskContext<'_>,
                              record: Record<'_, K, A>|
                              -> ProcessResult {
                            let Some(value) = record.value.as_non_null() else {
                                context.drop_record();
                                return Ok(());
                            };
                            let key = select(record.key, value).into_non_null();
                            if key.is_none() && !is_left {
                                context.drop_record();
                                context.report_skip(crate::SkipReason::NullKey);
                                return Ok(());
                            }
                            let row = key
                                .map(|key| view.get(context, &key))
                                .transpose()?
                                .flatten();
                            match join(value, row.as_ref().map(|(row, _)| row)) {
                                Some(joined) => next.forward(context, record.with_value(&joined)),
                                None => Ok(()),
                            }
                        },
                    )
                });
            }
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

struct StreamTableJoin<K, A: Value, B, R> {
    keys: SharedKeyCodec<K>,
    view: Arc<dyn TableView<K, B>>,
    join: Joiner<A::NonNull, B, R>,
    is_left_join: bool,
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

impl<K: Key, A: Value, B: Datum, R: Send + Sync + 'static> RecordOperator<K, A>
    for StreamTableJoin<K, A, B, R>
{
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, A>,
    ) -> ProcessResult {
        let value = record
            .value
            .as_non_null()
            .filter(|_| record.key.is_some() || self.is_left_join);
        let Some(value) = value else {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        };
        let record = record.with_value(value);
        match (self.grace_buffer, record.key) {
            (Some(waiting), Some(key))
                if record.timestamp.0
                    >= context.operator_clocks[waiting.stream_time_clock] - waiting.grace_ms =>
            {
                self.buffer_event(context, waiting, key, record);
                self.join_expired(context, waiting)
            }
            _ => self.join(context, record),
        }
    }
}

impl<K: Key, A: Value, B: Datum, R: Send + Sync + 'static> StreamTableJoin<K, A, B, R> {
    fn join(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, A::NonNull>,
    ) -> ProcessResult {
        let row = record
            .key
            .map(|key| self.view.get_as_of(context, key, record.timestamp))
            .transpose()?
            .flatten();
        match (self.join)(record.value, row.as_ref().map(|(row, _)| row)) {
            Some(joined) => self.next.forward(context, record.with_value(&joined)),
            None => Ok(()),
        }
    }

    fn buffer_event(
        &self,
        context: &mut TaskContext<'_>,
        waiting: GraceBuffer,
        key: &K,
        record: Record<'_, K, A::NonNull>,
    ) {
        context.advance_clock(waiting.stream_time_clock, record.timestamp);
        let number =
            (context.operator_clocks[waiting.sequence_counter].max(0) + 1) & i64::from(i32::MAX);
        context.operator_clocks[waiting.sequence_counter] = number;
        let mut row = [&[0][..], &record.timestamp.0.to_be_bytes()].concat();
        self.keys.encode(key, &mut row);
        row.extend_from_slice(&(number as u32).to_be_bytes());
        let mut new = Vec::new();
        record.value.encode(&mut new);
        let (timestamp, headers) = (record.timestamp, record.headers.clone());
        let (topic, offset) = (context.topic().to_owned(), context.origin.offset);
        let buffered = BufferedChange {
            timestamp,
            topic,
            offset,
            headers,
            last_emitted_value: None,
            old_value: None,
            new: Some(new),
        };
        let buffered = buffered.encode(context.partition, Timestamp(0));
        context.write_changelog(
            waiting.changelog,
            &row,
            Some(&buffered),
            Timestamp::NONE,
            Headers::NONE,
        );
        context
            .store_at_mut(waiting.store)
            .put(&row, Some(&[&buffered]));
    }

    /// Joins the events whose grace period has elapsed, in timestamp order.
    fn join_expired(&self, context: &mut TaskContext<'_>, waiting: GraceBuffer) -> ProcessResult {
        let until = context.operator_clocks[waiting.stream_time_clock] - waiting.grace_ms;
        while let Some((row, value)) = context
            .store_at(waiting.store)
            .first_row_from(Bound::Unbounded)
        {
            let buffered = BufferedChange::decode(&value).map_err(decode_error)?;
            if buffered.timestamp.0 > until {
                break;
            }
            let key = self
                .keys
                .decode(&row[9..row.len() - 4])
                .map_err(decode_error)?;
            let value = A::NonNull::decode(buffered.new.as_deref().unwrap_or_default())
                .map_err(decode_error)?;
            let (timestamp, headers) = (buffered.timestamp, &buffered.headers);
            let record = Record {
                key: Some(&key),
                value: &value,
                timestamp,
                headers,
            };
            context.with_origin(&buffered, |context| self.join(context, record))?;
            context.write_changelog(
                waiting.changelog,
                &row,
                None,
                Timestamp::NONE,
                Headers::NONE,
            );
            context.store_at_mut(waiting.store).put(&row, None);
        }
        Ok(())
    }
}
