//! Stream-stream joins: match events that have equal keys and are close in time.
//!
//! Each side stores its events for the length of the window and looks up the other side's store. In left and outer
//! joins, an unmatched event waits in a third store until no match can arrive anymore.

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::operators::kstream::KStream;
use crate::record::{Headers, Record};
use crate::runtime::changelog_format::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::context::{
    ProcessResult, Punctuation, RecordForwarder, RecordOperator, TaskContext, TypeErasedOperator,
    record_operator,
};
use crate::runtime::event_time::OperatorTime;
use crate::runtime::graph::{OperatorGraph, OperatorProperties, StoreKind};
use crate::runtime::state::{SegmentedStore, decode_error, split_row_key};
use crate::window::JoinWindows;
use std::marker::PhantomData;
use std::ops::Bound;
use std::sync::Arc;
use types::Timestamp;

type Joiner<A, B, R> = Arc<dyn Fn(Option<&A>, Option<&B>) -> R + Send + Sync>;

const BOTH_VALUES_EXPECT_MESSAGE: &str = "both values should be present in an inner join";
const LEFT_VALUE_EXPECT_MESSAGE: &str = "the left value should be present in a left join";

#[derive(Clone, Copy)]
struct JoinKind {
    /// Whether unmatched events of the left stream produce a result.
    emits_unmatched_left: bool,
    /// Whether unmatched events of the right stream produce a result.
    emits_unmatched_right: bool,
}

impl<K: Key, A: Value> KStream<K, A> {
    /// Joins events of both streams that have equal keys and timestamps within `windows`. Events with a null key or
    /// value are dropped.
    #[must_use]
    pub fn join<B: Value, R: Send + Sync + 'static>(
        &self,
        other: &KStream<K, B>,
        join: impl Fn(&A::NonNull, &B::NonNull) -> R + Send + Sync + 'static,
        windows: JoinWindows,
    ) -> KStream<K, R> {
        let join = move |a: Option<&A::NonNull>, b: Option<&B::NonNull>| {
            join(
                a.expect(BOTH_VALUES_EXPECT_MESSAGE),
                b.expect(BOTH_VALUES_EXPECT_MESSAGE),
            )
        };
        self.join_streams(
            other,
            JoinKind {
                emits_unmatched_left: false,
                emits_unmatched_right: false,
            },
            Arc::new(join),
            windows,
        )
    }

    /// Joins events with equal keys within `windows`, and also emits each unmatched event of this stream once its
    /// window closes.
    #[must_use]
    pub fn left_join<B: Value, R: Send + Sync + 'static>(
        &self,
        other: &KStream<K, B>,
        join: impl Fn(&A::NonNull, Option<&B::NonNull>) -> R + Send + Sync + 'static,
        windows: JoinWindows,
    ) -> KStream<K, R> {
        let join = move |a: Option<&A::NonNull>, b: Option<&B::NonNull>| {
            join(a.expect(LEFT_VALUE_EXPECT_MESSAGE), b)
        };
        self.join_streams(
            other,
            JoinKind {
                emits_unmatched_left: true,
                emits_unmatched_right: false,
            },
            Arc::new(join),
            windows,
        )
    }

    /// Joins events with equal keys within `windows`, and also emits each unmatched event of either stream once its
    /// window closes.
    #[must_use]
    pub fn outer_join<B: Value, R: Send + Sync + 'static>(
        &self,
        other: &KStream<K, B>,
        join: impl Fn(Option<&A::NonNull>, Option<&B::NonNull>) -> R + Send + Sync + 'static,
        windows: JoinWindows,
    ) -> KStream<K, R> {
        self.join_streams(
            other,
            JoinKind {
                emits_unmatched_left: true,
                emits_unmatched_right: true,
            },
            Arc::new(join),
            windows,
        )
    }

    fn join_streams<B: Value, R: Send + Sync + 'static>(
        &self,
        other: &KStream<K, B>,
        kind: JoinKind,
        join: Joiner<A::NonNull, B::NonNull, R>,
        windows: JoinWindows,
    ) -> KStream<K, R> {
        let explicit_name = self.explicit_name.as_deref();
        let topic = |suffix: &str| explicit_name.map(|name| format!("{name}{suffix}"));
        let left = self.repartitioned_if_needed(topic("-left").as_deref());
        let right = other.repartitioned_if_needed(topic("-right").as_deref());
        let mut graph = self.graph.borrow_mut();
        let sources = &left.source_node_names | &right.source_node_names;
        graph.copartition_groups.push(sources.clone());
        let names = StreamJoinNames::new(&mut graph, explicit_name, kind);
        let join_stores = JoinStores {
            left: names.add_window_store(&mut graph, 0, windows),
            right: names.add_window_store(&mut graph, 1, windows),
            unmatched_store: (kind.emits_unmatched_left && !windows.emit_unmatched_eagerly)
                .then(|| OuterJoinStore::new(&mut graph, &names.generated_join_node_names[0])),
            stream_time_clock: graph.allocate_clock(),
        };
        let keys = self.keys.clone();
        let [left_node, right_node] = &names.windowed_nodes;
        add_window_store_node::<K, A>(
            &mut graph,
            left.operator_index,
            left_node,
            join_stores.left,
            keys.clone(),
        );
        add_window_store_node::<K, B>(
            &mut graph,
            right.operator_index,
            right_node,
            join_stores.right,
            keys.clone(),
        );
        let traits = OperatorProperties {
            keeps_null_keys: kind.emits_unmatched_left,
            ..OperatorProperties::default()
        };
        let merge_node = names.merge_node.clone();
        let operator = graph.add_operator(
            &[left.operator_index, right.operator_index],
            &merge_node,
            traits,
            move |writer| {
                let StreamJoinNames {
                    windowed_nodes: [this_above, other_above],
                    join_nodes,
                    merge_node,
                    ..
                } = names;
                let [this, other] = &join_nodes;
                let unmatched = join_stores
                    .unmatched_store
                    .iter()
                    .map(|unmatched| unmatched.store);
                let reversed: Joiner<B::NonNull, A::NonNull, R> = {
                    let join = join.clone();
                    Arc::new(move |b, a| join(a, b))
                };
                let left_side = JoinSide::<K, A, B, R>::new(
                    join_stores,
                    windows,
                    true,
                    kind.emits_unmatched_left,
                    join,
                    keys.clone(),
                );
                let right_side = JoinSide::<K, B, A, R>::new(
                    join_stores,
                    windows,
                    false,
                    kind.emits_unmatched_right,
                    reversed,
                    keys,
                );
                let stores: Vec<usize> = [join_stores.right.store]
                    .into_iter()
                    .chain(unmatched.clone())
                    .collect();
                writer.add_processor(this, &[this_above], &stores, left_side.into_factory());
                // Both sides share the store of unmatched events, so the delay is counted once.
                writer.follow_watermark(
                    join_stores
                        .unmatched_store
                        .map_or(0, |_| windows.retention_ms()),
                );
                let stores: Vec<usize> = [join_stores.left.store]
                    .into_iter()
                    .chain(unmatched)
                    .collect();
                writer.add_processor(other, &[other_above], &stores, right_side.into_factory());
                writer.follow_watermark(0);
                writer.add_processor(&merge_node, &join_nodes, &[], |next| {
                    let next = RecordForwarder::<K, R>::new(next);
                    record_operator(move |context, record: Record<'_, K, R>| {
                        next.forward(context, record)
                    })
                });
            },
        );
        drop(graph);
        KStream::new(
            &self.graph,
            operator,
            merge_node,
            sources,
            self.keys.clone(),
            false,
        )
    }
}

/// The names of a stream-stream join's nodes and stores. They are listed in the order in which Kafka Streams generates
/// them, because each generated name contains a sequence number.
struct StreamJoinNames {
    windowed_nodes: [String; 2],
    /// The auto-generated names of the two join nodes. The join's store names are derived from them, even if the user
    /// named the join explicitly.
    generated_join_node_names: [String; 2],
    join_nodes: [String; 2],
    merge_node: String,
}

impl StreamJoinNames {
    fn new(
        graph: &mut OperatorGraph,
        explicit_name: Option<&str>,
        kind: JoinKind,
    ) -> StreamJoinNames {
        let windowed_nodes = ["-this-windowed", "-other-windowed"]
            .map(|suffix| graph.name_with_suffix(explicit_name, suffix, "KSTREAM-WINDOWED-"));
        let this = if kind.emits_unmatched_right {
            ("OUTERTHIS", "-outer-this-join")
        } else {
            ("JOINTHIS", "-this-join")
        };
        let other = if kind.emits_unmatched_left {
            ("OUTEROTHER", "-outer-other-join")
        } else {
            ("JOINOTHER", "-other-join")
        };
        let generated_join_node_names =
            [this, other].map(|(name, _)| graph.generate_name(&format!("KSTREAM-{name}-")));
        let named = |at: usize, suffix| {
            explicit_name.map_or_else(
                || generated_join_node_names[at].clone(),
                |name| format!("{name}{suffix}"),
            )
        };
        let join_nodes = [named(0, this.1), named(1, other.1)];
        StreamJoinNames {
            windowed_nodes,
            merge_node: graph.name_with_suffix(explicit_name, "-merge", "KSTREAM-MERGE-"),
            generated_join_node_names,
            join_nodes,
        }
    }

    fn add_window_store(
        &self,
        graph: &mut OperatorGraph,
        side: usize,
        windows: JoinWindows,
    ) -> JoinWindowStore {
        let name = format!("{}-store", self.generated_join_node_names[side]);
        let sequence_counter = graph.allocate_clock();
        JoinWindowStore {
            rows: SegmentedStore::new(
                graph,
                &name,
                windows.retention_ms(),
                WindowChangelogFormat::Events {
                    sequence_clock: sequence_counter,
                },
            ),
            sequence_counter,
        }
    }
}

#[derive(Clone, Copy)]
struct JoinStores {
    left: JoinWindowStore,
    right: JoinWindowStore,
    unmatched_store: Option<OuterJoinStore>,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the highest timestamp seen on either stream.
    stream_time_clock: usize,
}

/// A store of events, keyed by record key and timestamp. A sequence number distinguishes events that have the same key
/// and the same timestamp.
#[derive(Clone, Copy)]
struct JoinWindowStore {
    rows: SegmentedStore,
    sequence_counter: usize,
}

impl std::ops::Deref for JoinWindowStore {
    type Target = SegmentedStore;

    fn deref(&self) -> &SegmentedStore {
        &self.rows
    }
}

/// Adds the node that stores the events of one side of a join. The node forwards each event before storing it, so that
/// in a self-join the forwarded event does not find itself in the store.
fn add_window_store_node<K: Key, V: Value>(
    graph: &mut OperatorGraph,
    above: usize,
    name: &str,
    store: JoinWindowStore,
    keys: SharedKeyCodec<K>,
) {
    let name = name.to_owned();
    graph.add_operator(
        &[above],
        &name.clone(),
        OperatorProperties::default(),
        move |writer| {
            writer.add_processor(&name, &writer.parent_names(), &[store.store], move |next| {
                let (keys, next) = (keys.clone(), RecordForwarder::<K, V>::new(next));
                record_operator(
                    move |context: &mut TaskContext<'_>,
                          record: Record<'_, K, V>|
                          -> ProcessResult {
                        next.forward(context, record)?;
                        let Some(key) = record.key else { return Ok(()) };
                        let (mut row, mut bytes) = (Vec::new(), Vec::new());
                        keys.encode(key, &mut row);
                        let value = record.value.as_non_null().map(|value| {
                            value.encode(&mut bytes);
                            (&[][..], &bytes[..])
                        });
                        // Match the sequence numbers of Kafka Streams: they start at 1, and an event with a null value
                        // uses up a number even though it is not stored.
                        let number = (context.operator_clocks[store.sequence_counter].max(0) + 1)
                            & i64::from(i32::MAX);
                        context.operator_clocks[store.sequence_counter] = number;
                        let number = (number as u32).to_be_bytes();
                        if value.is_some() && record.timestamp.0 < store.min_retained_time(context)
                        {
                            context.report_skip(crate::SkipReason::Late);
                        }
                        let at = (record.timestamp, record.headers);
                        store.put(context, (&row, record.timestamp.0, &number), value, at);
                        store.drop_expired_segments(context, i64::MAX);
                        Ok(())
                    },
                )
            });
        },
    );
}

/// The store for events of a left or outer join that have no match yet. A store key consists of a timestamp, a join
/// side (left or right) and a record key. The stored value is the list of all unmatched events with that timestamp,
/// side and record key, encoded as in Kafka Streams.
#[derive(Clone, Copy)]
struct OuterJoinStore {
    store: usize,
    changelog: usize,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the timestamp of the last event examined by the
    /// previous scan for expired events. The next scan is skipped until that event's join window has closed. The entry
    /// is [`UNKNOWN_TIMESTAMP`] after a restart or if the store is empty.
    ///
    /// That event is not always the oldest one in the store, so some events are emitted later than necessary. Kafka
    /// Streams behaves the same way.
    oldest_timestamp_clock_index: usize,
}

const UNKNOWN_TIMESTAMP: i64 = -1;

impl OuterJoinStore {
    fn new(graph: &mut OperatorGraph, join: &str) -> OuterJoinStore {
        let number = join.rsplit_once('-').map_or("", |(_, number)| number);
        let store = graph.register_store(
            &format!("KSTREAM-OUTERSHARED-{number}-store"),
            StoreKind::KeyValue,
        );
        graph.stores[store].changelog_format = ChangelogFormat::Plain;
        OuterJoinStore {
            store,
            changelog: graph.stores[store].changelog,
            oldest_timestamp_clock_index: graph.allocate_clock(),
        }
    }

    fn row_key(at: i64, is_left: bool, key: &[u8]) -> Vec<u8> {
        [&at.to_be_bytes()[..], &[u8::from(is_left)], key].concat()
    }

    fn add_unmatched(
        self,
        context: &mut TaskContext<'_>,
        row: &[u8],
        is_left: bool,
        value: &impl Datum,
        at: Timestamp,
    ) {
        const EMPTY_SERIALIZED_LIST: [u8; 5] = [1, 0, 0, 0, 0];
        let mut list = context
            .store_at(self.store)
            .get(row)
            .map_or(EMPTY_SERIALIZED_LIST.to_vec(), |list| list.into_owned());
        let count: &mut [u8; 4] = (&mut list[1..5])
            .try_into()
            .expect("a list should start with its length");
        *count = (u32::from_be_bytes(*count) + 1).to_be_bytes();
        let start = list.len();
        list.extend_from_slice(&[0, 0, 0, 0, u8::from(is_left)]);
        value.encode(&mut list);
        let length =
            u32::try_from(list.len() - start - 4).expect("a value should be smaller than 4 GiB");
        list[start..start + 4].copy_from_slice(&length.to_be_bytes());
        self.put(context, row, Some(&list), at);
        let oldest = &mut context.operator_clocks[self.oldest_timestamp_clock_index];
        *oldest = if *oldest == UNKNOWN_TIMESTAMP {
            at.0
        } else {
            at.0.min(*oldest)
        };
    }

    fn put(self, context: &mut TaskContext<'_>, row: &[u8], list: Option<&[u8]>, at: Timestamp) {
        context.write_changelog(self.changelog, row, list, at, Headers::NONE);
        context.store_at_mut(self.store).put(
            row,
            list.map(|list| [list]).as_ref().map(|parts| &parts[..]),
        );
    }

    /// Removes an event that has found a match.
    fn remove(self, context: &mut TaskContext<'_>, row: &[u8], at: Timestamp) {
        if context.store_at(self.store).get(row).is_some() {
            self.put(context, row, None, at);
        }
    }
}

/// Iterates over the event values in a serialized list of unmatched events, stripping the leading byte that identifies
/// each value's join side.
fn unmatched_values(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = &list[5..];
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk()?;
        let (value, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        rest = after;
        Some(&value[1..])
    })
}

/// One side of the join: processes events of type `M` and looks for matches among the other stream's events of type
/// `O`.
struct JoinSide<K, M: Value, O: Value, R> {
    other_store: SegmentedStore,
    outer_join_store: Option<OuterJoinStore>,
    stream_time_clock: usize,
    is_left: bool,
    emits_unmatched: bool,
    /// The join window as `(before, after)` in milliseconds: how much earlier or later a matching event of the other
    /// stream may be.
    span: (i64, i64),
    windows: JoinWindows,
    keys: SharedKeyCodec<K>,
    join: Joiner<M::NonNull, O::NonNull, R>,
    next: RecordForwarder<K, R>,
    types: PhantomData<fn(M, O)>,
}

impl<K: Key, M: Value, O: Value, R: Send + Sync + 'static> JoinSide<K, M, O, R> {
    fn new(
        stores: JoinStores,
        windows: JoinWindows,
        is_left: bool,
        emits_unmatched: bool,
        join: Joiner<M::NonNull, O::NonNull, R>,
        keys: SharedKeyCodec<K>,
    ) -> JoinSide<K, M, O, R> {
        let (other_store, span) = match is_left {
            true => (stores.right.rows, (windows.before_ms, windows.after_ms)),
            false => (stores.left.rows, (windows.after_ms, windows.before_ms)),
        };
        let JoinStores {
            unmatched_store: outer_join_store,
            stream_time_clock,
            ..
        } = stores;
        JoinSide {
            other_store,
            outer_join_store,
            stream_time_clock,
            is_left,
            emits_unmatched,
            span,
            windows,
            keys,
            join,
            next: RecordForwarder::new(&[]),
            types: PhantomData,
        }
    }

    fn into_factory(self) -> impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static {
        move |next| {
            let JoinSide {
                other_store,
                outer_join_store,
                stream_time_clock,
                is_left,
                emits_unmatched,
                span,
                windows,
                types,
                ..
            } = self;
            let (keys, join, next) = (
                self.keys.clone(),
                self.join.clone(),
                RecordForwarder::new(next),
            );
            TypeErasedOperator::from_record_operator(JoinSide {
                other_store,
                outer_join_store,
                stream_time_clock,
                is_left,
                emits_unmatched,
                span,
                windows,
                keys,
                join,
                next,
                types,
            })
        }
    }

    /// Emits the unmatched events whose join window has closed.
    fn emit_expired_unmatched(
        &self,
        context: &mut TaskContext<'_>,
        unmatched: OuterJoinStore,
        now: i64,
    ) -> ProcessResult {
        let grace_ms = self.windows.grace_ms;
        let oldest = context.operator_clocks[unmatched.oldest_timestamp_clock_index];
        // A watermark may not advance again, so it must not leave an expired event for a later scan.
        let is_exact = matches!(context.operator_time, OperatorTime::Watermark(_));
        if !is_exact && oldest != UNKNOWN_TIMESTAMP && oldest + self.span.1 + grace_ms >= now {
            return Ok(());
        }
        context.operator_clocks[unmatched.oldest_timestamp_clock_index] = UNKNOWN_TIMESTAMP;
        let mut from = Bound::Unbounded;
        let mut is_open = [false; 2];
        while let Some((row, list)) = context
            .store_at(unmatched.store)
            .first_row_from(from.as_ref().map(Vec::as_slice))
        {
            let (at, rest) = row
                .split_first_chunk()
                .expect("a buffered event's key starts with its timestamp");
            let at = i64::from_be_bytes(*at);
            let is_left = rest[0] == 1;
            context.operator_clocks[unmatched.oldest_timestamp_clock_index] = at;
            if is_open == [true; 2]
                || is_exact && at + self.span.0.min(self.span.1) + grace_ms >= now
            {
                break;
            }
            let wait_ms = if is_left {
                self.windows.after_ms
            } else {
                self.windows.before_ms
            };
            if at + wait_ms + grace_ms >= now {
                is_open[usize::from(is_left)] = true;
                if is_open == [true; 2] && unmatched_values(&list).nth(1).is_some() {
                    // The scan ends once it has seen an unexpired event from each stream, which is now the case. Kafka
                    // Streams checks this before every value in a store entry, so if this entry has a second value, it
                    // stops here and not at the next entry. Do the same so that the results match.
                    break;
                }
            } else {
                let key = self.keys.decode(&rest[1..]).map_err(decode_error)?;
                for value in unmatched_values(&list) {
                    self.emit_unmatched(context, &key, is_left, value, Timestamp(at))?;
                }
                unmatched.put(context, &row, None, Timestamp(now));
            }
            from = Bound::Excluded(row);
        }
        Ok(())
    }

    /// Emits an unmatched event. The result does not inherit the headers of the event that closed the window.
    fn emit_unmatched(
        &self,
        context: &mut TaskContext<'_>,
        key: &K,
        is_left: bool,
        value: &[u8],
        timestamp: Timestamp,
    ) -> ProcessResult {
        let joined = match is_left == self.is_left {
            true => (self.join)(
                Some(&M::NonNull::decode(value).map_err(decode_error)?),
                None,
            ),
            false => (self.join)(
                None,
                Some(&O::NonNull::decode(value).map_err(decode_error)?),
            ),
        };
        self.next.forward(
            context,
            Record {
                key: Some(key),
                value: &joined,
                timestamp,
                headers: Headers::NONE,
            },
        )
    }
}

impl<K: Key, M: Value, O: Value, R: Send + Sync + 'static> RecordOperator<K, M>
    for JoinSide<K, M, O, R>
{
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, M>,
    ) -> ProcessResult {
        let at = record.timestamp;
        let now = context.advance_window_time(self.stream_time_clock, at);
        let (key, value) = match (record.key, record.value.as_non_null()) {
            (Some(key), Some(value)) => (key, value),
            (None, Some(value)) if self.emits_unmatched => {
                return self
                    .next
                    .forward(context, record.with_value(&(self.join)(Some(value), None)));
            }
            _ => {
                context.drop_record();
                context.report_null_key(record);
                return Ok(());
            }
        };
        if let Some(unmatched) = self.outer_join_store.filter(|_| at.0 == now) {
            self.emit_expired_unmatched(context, unmatched, now)?;
        }
        let mut row = Vec::new();
        self.keys.encode(key, &mut row);
        let partners = self.other_store.fetch(
            context,
            &row,
            (at.0 - self.span.0).max(0),
            at.0 + self.span.1,
        );
        for (partner, other) in &partners {
            let (_, time, _) = split_row_key(partner);
            if let Some(unmatched) = self.outer_join_store {
                unmatched.remove(
                    context,
                    &OuterJoinStore::row_key(time, !self.is_left, &row),
                    at,
                );
            }
            let other = O::NonNull::decode(other).map_err(decode_error)?;
            let joined = (self.join)(Some(value), Some(&other));
            self.next.forward(
                context,
                record
                    .with_value(&joined)
                    .with_timestamp(at.max(Timestamp(time))),
            )?;
        }
        if !self.emits_unmatched || !partners.is_empty() {
            return Ok(());
        }
        match self.outer_join_store.filter(|_| at.0 + self.span.1 >= now) {
            Some(unmatched) => {
                unmatched.add_unmatched(
                    context,
                    &OuterJoinStore::row_key(at.0, self.is_left, &row),
                    self.is_left,
                    value,
                    at,
                );
                Ok(())
            }
            None => self
                .next
                .forward(context, record.with_value(&(self.join)(Some(value), None))),
        }
    }

    fn punctuate(
        &mut self,
        context: &mut TaskContext<'_>,
        watermark: Punctuation,
    ) -> ProcessResult {
        let now = context.advance_window_time(self.stream_time_clock, watermark.time);
        self.other_store.drop_expired_segments(context, i64::MAX);
        match self.outer_join_store {
            Some(unmatched) => self.emit_expired_unmatched(context, unmatched, now),
            None => Ok(()),
        }
    }
}
