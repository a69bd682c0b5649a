//! Stream-stream joins: match events that have equal keys and are close in time.
//!
//! Each side stores its events for the length of the window and looks up the other side's store. In left and outer
//! joins, an unmatched event waits in a third store until no match can arrive anymore.

use crate::datum::{Datum, Key, SharedKeyCodec, Value, encode_datum};
use crate::operators::kstream::KStream;
use crate::record::{Headers, Record};
use crate::runtime::changelog_format::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::context::{
    ProcessResult, Punctuation, RecordForwarder, RecordOperator, TaskContext, TypeErasedOperator,
    pass_through_operator, record_operator,
};
use crate::runtime::event_time::OperatorTime;
use crate::runtime::graph::{NodeWriter, OperatorGraph, OperatorProperties, StoreKind};
use crate::runtime::state::{SegmentedKey, SegmentedStore, SegmentedValue, decode_error, row_time};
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

/// One of the two streams of a join. The value is the byte that identifies the side in an [`OuterJoinStore`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Right = 0,
    Left = 1,
}

impl Side {
    fn other(self) -> Side {
        match self {
            Side::Left => Side::Right,
            Side::Right => Side::Left,
        }
    }

    /// Returns how much later than an event of this side a matching event may be, in milliseconds.
    fn wait_ms(self, windows: JoinWindows) -> i64 {
        match self {
            Side::Left => windows.after_ms,
            Side::Right => windows.before_ms,
        }
    }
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

    /// Co-partitions both streams, and adds a store and a join node for each, and the node that merges their results.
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
        let stores = JoinStores::new(&mut graph, &names, kind, windows);

        let [left_node, right_node] = &names.windowed_nodes;
        stores
            .left
            .add_node::<K, A>(&mut graph, left.operator_index, left_node, &self.keys);
        stores
            .right
            .add_node::<K, B>(&mut graph, right.operator_index, right_node, &self.keys);

        let keys = &self.keys;
        let left_side =
            JoinSide::<K, A, B, R>::new(stores, windows, Side::Left, kind, join.clone(), keys);
        let reversed: Joiner<B::NonNull, A::NonNull, R> = Arc::new(move |b, a| join(a, b));
        let right_side =
            JoinSide::<K, B, A, R>::new(stores, windows, Side::Right, kind, reversed, keys);

        let parents = [left.operator_index, right.operator_index];
        let properties = OperatorProperties {
            keeps_null_keys: kind.emits_unmatched_left,
            ..OperatorProperties::default()
        };
        let merge_node = names.merge_node.clone();
        let operator = graph.add_operator(&parents, &merge_node, properties, move |writer| {
            write_join_nodes(writer, names, left_side, right_side);
        });
        drop(graph);

        let repartition_required = false;
        KStream::new(
            &self.graph,
            operator,
            merge_node,
            sources,
            self.keys.clone(),
            repartition_required,
        )
    }
}

/// Adds the node of each side of a join, and the node that merges their results.
fn write_join_nodes<K: Key, A: Value, B: Value, R: Send + Sync + 'static>(
    writer: &mut NodeWriter<'_>,
    names: StreamJoinNames,
    left: JoinSide<K, A, B, R>,
    right: JoinSide<K, B, A, R>,
) {
    let [left_parent, right_parent] = names.windowed_nodes;
    let [left_node, right_node] = &names.join_nodes;

    // Both sides share the store of unmatched events, so the delay is counted once, on the left side.
    let delay_ms = match left.outer_join_store {
        Some(_) => left.windows.retention_ms(),
        None => 0,
    };
    let left_stores = left.store_indexes();
    writer.add_processor(left_node, &[left_parent], &left_stores, left.into_factory());
    writer.follow_watermark(delay_ms);

    let right_stores = right.store_indexes();
    writer.add_processor(
        right_node,
        &[right_parent],
        &right_stores,
        right.into_factory(),
    );
    writer.follow_watermark(0);

    writer.add_processor(
        &names.merge_node,
        &names.join_nodes,
        &[],
        pass_through_operator::<K, R>,
    );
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

        let (this_kind, this_suffix) = if kind.emits_unmatched_right {
            ("OUTERTHIS", "-outer-this-join")
        } else {
            ("JOINTHIS", "-this-join")
        };
        let (other_kind, other_suffix) = if kind.emits_unmatched_left {
            ("OUTEROTHER", "-outer-other-join")
        } else {
            ("JOINOTHER", "-other-join")
        };

        let generated_join_node_names = [
            graph.generate_name(&format!("KSTREAM-{this_kind}-")),
            graph.generate_name(&format!("KSTREAM-{other_kind}-")),
        ];
        let join_nodes = match explicit_name {
            Some(name) => [
                format!("{name}{this_suffix}"),
                format!("{name}{other_suffix}"),
            ],
            None => generated_join_node_names.clone(),
        };

        StreamJoinNames {
            windowed_nodes,
            merge_node: graph.name_with_suffix(explicit_name, "-merge", "KSTREAM-MERGE-"),
            generated_join_node_names,
            join_nodes,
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

impl JoinStores {
    fn new(
        graph: &mut OperatorGraph,
        names: &StreamJoinNames,
        kind: JoinKind,
        windows: JoinWindows,
    ) -> JoinStores {
        let [left_node, right_node] = &names.generated_join_node_names;
        let left = JoinWindowStore::new(graph, left_node, windows);
        let right = JoinWindowStore::new(graph, right_node, windows);

        // This covers outer joins too, because a join that emits unmatched right events also emits left ones.
        let buffers_unmatched = kind.emits_unmatched_left && !windows.emit_unmatched_eagerly;
        let unmatched_store = if buffers_unmatched {
            Some(OuterJoinStore::new(graph, left_node))
        } else {
            None
        };

        JoinStores {
            left,
            right,
            unmatched_store,
            stream_time_clock: graph.allocate_clock(),
        }
    }
}

/// A store of events, keyed by record key and timestamp. A sequence number distinguishes events that have the same key
/// and the same timestamp.
#[derive(Clone, Copy)]
struct JoinWindowStore {
    rows: SegmentedStore,
    sequence_counter: usize,
}

impl JoinWindowStore {
    fn new(graph: &mut OperatorGraph, join_node: &str, windows: JoinWindows) -> JoinWindowStore {
        let name = format!("{join_node}-store");
        let sequence_counter = graph.allocate_clock();
        let format = WindowChangelogFormat::Events {
            sequence_clock: sequence_counter,
        };

        JoinWindowStore {
            rows: SegmentedStore::new(graph, &name, windows.retention_ms(), format),
            sequence_counter,
        }
    }

    /// Adds the node that stores the events of one side of a join. The node forwards each event before storing it, so
    /// that in a self-join the forwarded event does not find itself in the store.
    fn add_node<K: Key, V: Value>(
        self,
        graph: &mut OperatorGraph,
        parent: usize,
        name: &str,
        keys: &SharedKeyCodec<K>,
    ) {
        let properties = OperatorProperties::default();
        let stores = [self.rows.store];
        let keys = keys.clone();

        graph.add_processor(&[parent], name, properties, &stores, move |next| {
            let keys = keys.clone();
            let next = RecordForwarder::<K, V>::new(next);

            record_operator(move |context, record: Record<'_, K, V>| {
                next.forward(context, record)?;
                if let Some(key) = record.key {
                    self.store_event(context, &keys.encode_to_vec(key), record);
                }
                Ok(())
            })
        });
    }

    /// Stores an event under its serialized key, and deletes the segments that have expired.
    fn store_event<K, V: Value>(
        self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        record: Record<'_, K, V>,
    ) {
        let value = record.value.as_non_null().map(encode_datum);

        // As in Kafka Streams, an event with a null value uses up a number even though it is not stored.
        let sequence_number = context.next_sequence_number(self.sequence_counter);

        let is_expired = record.timestamp.0 < self.rows.min_retained_time(context);
        if value.is_some() && is_expired {
            context.report_skip(crate::SkipReason::Late);
        }

        let row_key = SegmentedKey {
            key,
            time: record.timestamp.0,
            suffix: &sequence_number,
        };
        let value = value.as_deref().map(SegmentedValue::without_prefix);
        self.rows
            .put(context, row_key, value, record.timestamp, record.headers);
        self.rows.drop_expired_segments(context, i64::MAX);
    }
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

/// A list without events, as Kafka's `ListSerializer` writes it: a flag byte and a 4-byte count.
const EMPTY_SERIALIZED_LIST: [u8; 5] = [1, 0, 0, 0, 0];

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

    fn row_key(time: i64, side: Side, key: &[u8]) -> Vec<u8> {
        [&time.to_be_bytes()[..], &[side as u8], key].concat()
    }

    /// Splits a key built by [`OuterJoinStore::row_key`] into the timestamp, the side and the record key.
    fn split_row_key(row: &[u8]) -> (i64, Side, &[u8]) {
        let (time, rest) = row
            .split_first_chunk()
            .expect("a buffered event's key starts with its timestamp");
        let side = if rest[0] == Side::Left as u8 {
            Side::Left
        } else {
            Side::Right
        };

        (i64::from_be_bytes(*time), side, &rest[1..])
    }

    /// Adds an event to the list of those with the same timestamp, side and serialized key.
    fn add_unmatched(
        self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        side: Side,
        value: &impl Datum,
        timestamp: Timestamp,
    ) {
        let row = OuterJoinStore::row_key(timestamp.0, side, key);
        let mut list = match context.store_at(self.store).get(&row) {
            Some(list) => list.into_owned(),
            None => EMPTY_SERIALIZED_LIST.to_vec(),
        };
        append_unmatched_value(&mut list, side, value);
        self.put(context, &row, Some(&list), timestamp);

        let oldest = &mut context.operator_clocks[self.oldest_timestamp_clock_index];
        if *oldest == UNKNOWN_TIMESTAMP || timestamp.0 < *oldest {
            *oldest = timestamp.0;
        }
    }

    fn put(self, context: &mut TaskContext<'_>, row: &[u8], list: Option<&[u8]>, at: Timestamp) {
        context.write_changelog(self.changelog, row, list, at, Headers::NONE);
        let parts = list.as_ref().map(std::slice::from_ref);
        context.store_at_mut(self.store).put(row, parts);
    }

    /// Removes an event that has found a match.
    fn remove(self, context: &mut TaskContext<'_>, row: &[u8], at: Timestamp) {
        if context.store_at(self.store).get(row).is_some() {
            self.put(context, row, None, at);
        }
    }
}

/// Increments the count of a serialized list, and appends an entry: a 4-byte length, the side and the value.
fn append_unmatched_value(list: &mut Vec<u8>, side: Side, value: &impl Datum) {
    let count: &mut [u8; 4] = (&mut list[1..5])
        .try_into()
        .expect("a list should start with its length");
    *count = (u32::from_be_bytes(*count) + 1).to_be_bytes();

    // The length is known only after the value has been encoded.
    let length_start = list.len();
    list.extend_from_slice(&[0; 4]);
    let entry_start = list.len();
    list.push(side as u8);
    value.encode(list);

    let length =
        u32::try_from(list.len() - entry_start).expect("a value should be smaller than 4 GiB");
    list[length_start..entry_start].copy_from_slice(&length.to_be_bytes());
}

/// Iterates over the event values in a serialized list of unmatched events, stripping the leading byte that identifies
/// each value's join side.
fn unmatched_values(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = &list[EMPTY_SERIALIZED_LIST.len()..];
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk()?;
        let (value, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        rest = after;
        Some(&value[1..])
    })
}

/// The sides of the join for which a scan of the unmatched events has met one whose window is still open.
#[derive(Default)]
struct OpenSides {
    left: bool,
    right: bool,
}

impl OpenSides {
    fn insert(&mut self, side: Side) {
        match side {
            Side::Left => self.left = true,
            Side::Right => self.right = true,
        }
    }

    fn has_both(&self) -> bool {
        self.left && self.right
    }
}

/// One side of the join: processes events of type `M` and looks for matches among the other stream's events of type
/// `O`.
struct JoinSide<K, M: Value, O: Value, R> {
    other_store: SegmentedStore,
    outer_join_store: Option<OuterJoinStore>,
    stream_time_clock: usize,
    side: Side,
    emits_unmatched: bool,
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
        side: Side,
        kind: JoinKind,
        join: Joiner<M::NonNull, O::NonNull, R>,
        keys: &SharedKeyCodec<K>,
    ) -> JoinSide<K, M, O, R> {
        let (other_store, emits_unmatched) = match side {
            Side::Left => (stores.right.rows, kind.emits_unmatched_left),
            Side::Right => (stores.left.rows, kind.emits_unmatched_right),
        };

        JoinSide {
            other_store,
            outer_join_store: stores.unmatched_store,
            stream_time_clock: stores.stream_time_clock,
            side,
            emits_unmatched,
            windows,
            keys: keys.clone(),
            join,
            next: RecordForwarder::new(&[]),
            types: PhantomData,
        }
    }

    fn store_indexes(&self) -> Vec<usize> {
        let mut stores = vec![self.other_store.store];
        stores.extend(self.outer_join_store.map(|unmatched| unmatched.store));
        stores
    }

    fn into_factory(self) -> impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static {
        move |next| {
            let side = JoinSide::<K, M, O, R> {
                keys: self.keys.clone(),
                join: self.join.clone(),
                next: RecordForwarder::new(next),
                ..self
            };
            TypeErasedOperator::from_record_operator(side)
        }
    }

    /// Returns whether an event of `side` with timestamp `time` can still find a match at `now`.
    fn is_window_open(&self, time: i64, side: Side, now: i64) -> bool {
        time + side.wait_ms(self.windows) + self.windows.grace_ms >= now
    }

    /// Emits the unmatched events whose join window has closed, unless the last scan shows that it is too early.
    fn emit_expired_unmatched(
        &self,
        context: &mut TaskContext<'_>,
        unmatched: OuterJoinStore,
        now: i64,
    ) -> ProcessResult {
        // A watermark may not advance again, so it must not leave an expired event for a later scan.
        let follows_watermark = matches!(context.operator_time, OperatorTime::Watermark(_));
        let oldest = context.operator_clocks[unmatched.oldest_timestamp_clock_index];
        let is_oldest_open =
            oldest != UNKNOWN_TIMESTAMP && self.is_window_open(oldest, self.side, now);
        if is_oldest_open && !follows_watermark {
            return Ok(());
        }

        self.scan_unmatched(context, unmatched, now)
    }

    /// Visits the unmatched events in time order, and emits and deletes those whose window has closed. Stops after an
    /// open window of each side, and remembers the timestamp of the last row that it read.
    fn scan_unmatched(
        &self,
        context: &mut TaskContext<'_>,
        unmatched: OuterJoinStore,
        now: i64,
    ) -> ProcessResult {
        let follows_watermark = matches!(context.operator_time, OperatorTime::Watermark(_));
        let oldest_clock = unmatched.oldest_timestamp_clock_index;
        context.operator_clocks[oldest_clock] = UNKNOWN_TIMESTAMP;

        let mut from = Bound::Unbounded;
        let mut open_sides = OpenSides::default();
        while let Some((row, list)) = context
            .store_at(unmatched.store)
            .first_row_from(from.as_ref().map(Vec::as_slice))
        {
            let (time, side, key) = OuterJoinStore::split_row_key(&row);
            context.operator_clocks[oldest_clock] = time;

            // Rows are in time order, so if this time is open for both sides, no later event can have expired.
            let is_open_for_both = self.is_window_open(time, Side::Left, now)
                && self.is_window_open(time, Side::Right, now);
            if open_sides.has_both() || (follows_watermark && is_open_for_both) {
                break;
            }

            if self.is_window_open(time, side, now) {
                open_sides.insert(side);
                // Kafka Streams checks whether to stop before every value, so it stops here, and not at the next row,
                // if this row has a second value. Do the same so that the results match.
                if open_sides.has_both() && unmatched_values(&list).nth(1).is_some() {
                    break;
                }
            } else {
                self.emit_unmatched(context, key, side, &list, Timestamp(time))?;
                unmatched.put(context, &row, None, Timestamp(now));
            }

            from = Bound::Excluded(row);
        }

        Ok(())
    }

    /// Emits a list of unmatched events. The results do not inherit the headers of the event that closed the window.
    fn emit_unmatched(
        &self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        side: Side,
        list: &[u8],
        timestamp: Timestamp,
    ) -> ProcessResult {
        let key = self.keys.decode(key).map_err(decode_error)?;

        for bytes in unmatched_values(list) {
            let joined = if side == self.side {
                let value = M::NonNull::decode(bytes).map_err(decode_error)?;
                (self.join)(Some(&value), None)
            } else {
                let other = O::NonNull::decode(bytes).map_err(decode_error)?;
                (self.join)(None, Some(&other))
            };

            let record = Record {
                key: Some(&key),
                value: &joined,
                timestamp,
                headers: Headers::NONE,
            };
            self.next.forward(context, record)?;
        }

        Ok(())
    }

    /// Joins an event with each event of the other stream in its window. Returns whether there was any.
    fn join_matches(
        &self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        record: Record<'_, K, M::NonNull>,
    ) -> Result<bool, crate::TaskError> {
        let timestamp = record.timestamp;
        let other_side = self.side.other();

        // An earlier event of the other stream matches if it waits long enough for this one, and a later event if
        // this one waits long enough for it.
        let from = (timestamp.0 - other_side.wait_ms(self.windows)).max(0);
        let to = timestamp.0 + self.side.wait_ms(self.windows);
        let matches = self.other_store.fetch(context, key, from, to);

        for (other_row, other_bytes) in &matches {
            let other_time = row_time(other_row);
            // The other event now has a match, so it must not be emitted as unmatched when its window closes.
            if let Some(unmatched) = self.outer_join_store {
                let unmatched_row = OuterJoinStore::row_key(other_time, other_side, key);
                unmatched.remove(context, &unmatched_row, timestamp);
            }

            let other = O::NonNull::decode(other_bytes).map_err(decode_error)?;
            let joined = (self.join)(Some(record.value), Some(&other));
            let result = record
                .with_value(&joined)
                .with_timestamp(timestamp.max(Timestamp(other_time)));
            self.next.forward(context, result)?;
        }

        Ok(!matches.is_empty())
    }

    /// Forwards the result for an event of this side that has no match.
    fn forward_without_match(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, M::NonNull>,
    ) -> ProcessResult {
        let joined = (self.join)(Some(record.value), None);
        self.next.forward(context, record.with_value(&joined))
    }
}

impl<K: Key, M: Value, O: Value, R: Send + Sync + 'static> RecordOperator<K, M>
    for JoinSide<K, M, O, R>
{
    /// Joins an event with the other stream's events in its window. If there is none and this side emits unmatched
    /// events, stores the event until its window closes, or emits it now if it cannot wait.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, M>,
    ) -> ProcessResult {
        let timestamp = record.timestamp;
        let now = context.advance_window_time(self.stream_time_clock, timestamp);

        let (key, value) = match (record.key, record.value.as_non_null()) {
            (Some(key), Some(value)) => (key, value),
            // A null key can never match, so there is no need to wait for the window to close (KIP-962).
            (None, Some(value)) if self.emits_unmatched => {
                return self.forward_without_match(context, record.with_value(value));
            }
            _ => {
                context.drop_record();
                context.report_null_key(record);
                return Ok(());
            }
        };

        // An event that is behind the current time has not advanced it, and so closes no window.
        if let Some(unmatched) = self.outer_join_store
            && timestamp.0 == now
        {
            self.emit_expired_unmatched(context, unmatched, now)?;
        }

        let key = self.keys.encode_to_vec(key);
        let has_match = self.join_matches(context, &key, record.with_value(value))?;
        if has_match || !self.emits_unmatched {
            return Ok(());
        }

        // As in Kafka Streams, an event whose window has already ended does not wait for the grace period.
        let can_match_later = timestamp.0 + self.side.wait_ms(self.windows) >= now;
        if let Some(unmatched) = self.outer_join_store
            && can_match_later
        {
            unmatched.add_unmatched(context, &key, self.side, value, timestamp);
            return Ok(());
        }

        self.forward_without_match(context, record.with_value(value))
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
