//! Builds a streams topology from a query plan.
//!
//! Records keep their keys serialized in the format of the source topic, so equal keys stay in the same partition and
//! most keys are never deserialized. Each record's value is a row that holds the columns of all the query's sources,
//! one source after another.

use crate::aggregates::AggregateCall;
use crate::ast::{JoinKind, WindowKind};
use crate::expr::{Expr, ExprKind};
use crate::formats::{Format, SerdeLayout};
use crate::limits::RECORD_BYTES_MAX;
use crate::planner::plan::{GroupByStep, Plan, WINDOW_BOUND_COUNT};
use crate::planner::reader::{KeyRowDecoder, SourceReader, split_window_suffix};
use crate::planner::relation::{JoinStrategy, JoinedRelation, LEFT, RIGHT, Relation, RelationNode};
use crate::source::{KeyWindowType, PSEUDO_COLUMNS, Source};
use crate::value::{Row, Value};
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::{
    EmitStrategy, JoinWindows, KGroupedStream, KStream, KTable, SessionWindows, StreamsBuilder,
    TaskError, TimeWindows, WindowIndex, Windowed,
};
use types::Timestamp;

mod changes;
mod indexed_groups;
mod over_aggregation;
mod partitioning;
mod ranking;
mod subqueries;
mod temporal_join;
#[cfg(test)]
mod tests;
mod unbounded_join;
mod unions;
mod value_sets;

pub use changes::internal_row_to_json;
pub use partitioning::Partitioning;

/// A serialized key.
pub(crate) type SerializedKey = Vec<u8>;

type RowStream = KStream<SerializedKey, Option<Row>>;
type RowTable = KTable<SerializedKey, Row>;

/// The stream or table produced by a plan node.
enum StreamOrTable {
    Events(RowStream),
    Rows(RowTable),
}

impl StreamOrTable {
    /// Keeps the rows for which `test` is true.
    fn filter(self, test: Option<Expr>) -> StreamOrTable {
        match (self, test) {
            (StreamOrTable::Events(events), Some(test)) => StreamOrTable::Events(
                events.filter(move |_, row| row.as_ref().is_some_and(|row| test.is_true(&row.0))),
            ),
            (StreamOrTable::Rows(rows), Some(test)) => {
                StreamOrTable::Rows(rows.filter(move |_, row| test.is_true(&row.0)))
            }
            (flow, None) => flow,
        }
    }
}

/// The intermediate rows from which a plan's output columns are computed: a stream, a table or a windowed table.
enum ResultRows {
    StreamOrTable(StreamOrTable),
    Windows(KTable<Windowed<SerializedKey>, Row>),
}

/// A key that may be windowed.
pub(crate) trait MaybeWindowedKey: Clone + Send + Sync + 'static {
    fn key(&self) -> &SerializedKey;
    fn window(&self) -> Option<(Timestamp, Timestamp)>;
}

impl MaybeWindowedKey for SerializedKey {
    fn key(&self) -> &SerializedKey {
        self
    }

    fn window(&self) -> Option<(Timestamp, Timestamp)> {
        None
    }
}

impl MaybeWindowedKey for Windowed<SerializedKey> {
    fn key(&self) -> &SerializedKey {
        &self.key
    }

    fn window(&self) -> Option<(Timestamp, Timestamp)> {
        Some((self.start, self.end))
    }
}

/// The sink for a plan's results.
pub(crate) trait ResultSink {
    fn consume<K: MaybeWindowedKey>(self, results: &KStream<K, Option<Row>>);
}

/// Builds the topology of a query plan. It gives state stores explicit names, so that existing stores can still be
/// found after the SQL engine is upgraded.
struct PlanTopologyBuilder<'a> {
    topology: &'a StreamsBuilder,
    stores: u32,
    /// Whether the relation being built is a direct or indirect input of a join.
    is_inside_join: bool,
    partitioning: Partitioning,
    /// Whether a stream-stream join has been built.
    has_stream_join: bool,
}

/// Adds the processors for a query plan to the topology, and passes the query's results to the sink `end`.
pub(crate) fn add_plan_to_topology(
    topology: &StreamsBuilder,
    plan: &Plan,
    partitioning: Partitioning,
    end: impl ResultSink,
) {
    // Queries from earlier versions keep closing windows by the highest timestamp seen.
    if partitioning != Partitioning::Assumed {
        // A topic that is only looked up, such as the table of a join, must not hold back the watermark.
        let mut lookup_topics = plan.relation.topics();
        lookup_topics.retain(|topic| !plan.relation.is_triggered_by_topic(topic));
        topology.track_event_time(lookup_topics);
    }

    let mut builder = PlanTopologyBuilder {
        topology,
        stores: 0,
        is_inside_join: false,
        partitioning,
        has_stream_join: false,
    };

    match builder.build_plan(plan) {
        ResultRows::StreamOrTable(StreamOrTable::Events(events)) => end.consume(&events),
        ResultRows::StreamOrTable(StreamOrTable::Rows(rows)) => end.consume(&rows.to_stream()),
        ResultRows::Windows(rows) => end.consume(&rows.to_stream()),
    }
}

/// Applies table functions, each of which returns an array. For each input row, emits as many rows as the longest array
/// has elements, padding shorter arrays with `NULL`. `width` is the number of input columns.
fn apply_table_functions(events: &RowStream, calls: Vec<Expr>, width: usize) -> RowStream {
    events.flat_map_values(move |_, row| {
        // A record without a value has no arrays, and therefore produces no rows.
        let mut input = Vec::new();
        let mut arrays = Vec::new();
        if let Some(Row(values)) = row {
            input.clone_from(values);
            arrays.extend(calls.iter().map(|call| eval_table_function(call, values)));
        }

        let row_count = arrays.iter().map(Vec::len).max().unwrap_or(0);
        (0..row_count).map(move |index| Some(append_elements(&input, width, &arrays, index)))
    })
}

/// Returns `input` with the element at `index` of each array as further columns, or `NULL` if an array is too short.
fn append_elements(input: &[Value], width: usize, arrays: &[Vec<Value>], index: usize) -> Row {
    let mut output = input.to_vec();
    // The row is empty if the query uses none of its columns, but the results must follow all of them.
    output.resize(width, Value::Null);
    output.extend(
        arrays
            .iter()
            .map(|items| items.get(index).cloned().unwrap_or_default()),
    );
    Row(output)
}

/// Returns the values that a table function produces for `row`. A call that fails produces none.
fn eval_table_function(call: &Expr, row: &[Value]) -> Vec<Value> {
    let ExprKind::Call(function, arguments) = &call.kind else {
        return Vec::new();
    };

    let Row(arguments) = eval_row(arguments, row);
    match (function.eval)(&arguments, &call.ty).unwrap_or_default() {
        Value::Array(items) => items.to_vec(),
        _ => Vec::new(),
    }
}

/// Evaluates each expression against `row`. An expression that fails yields `NULL`.
fn eval_row(exprs: &[Expr], row: &[Value]) -> Row {
    Row(exprs.iter().map(|expr| expr.eval_or_null(row)).collect())
}

/// Returns the error that skips a record as unreadable. `reason` is logged, so it must not contain the record's data.
fn unreadable(reason: String) -> TaskError {
    TaskError::Record(streams_dsl::DeserializationError(reason))
}

/// Rejects a record that is too large to be decoded, because a row needs many times the memory of its record.
fn check_record_size(raw: &streams_dsl::RawEvent<'_>) -> Result<(), TaskError> {
    let size = raw.key.map_or(0, <[u8]>::len) + raw.value.map_or(0, <[u8]>::len);
    if size > RECORD_BYTES_MAX {
        let reason = format!("the record has {size} bytes; the limit is {RECORD_BYTES_MAX}");
        return Err(unreadable(reason));
    }

    Ok(())
}

/// Evaluates and serializes a key. Returns `None` if any part is `NULL`.
fn eval_key(key: &SerdeLayout, exprs: &[Expr], row: &[Value]) -> Option<SerializedKey> {
    let parts: Vec<Value> = exprs.iter().map(|expr| expr.eval_storable(row)).collect();
    if parts.iter().any(Value::is_null) {
        None
    } else {
        key.encode_without_schema(&parts)
    }
}

impl PlanTopologyBuilder<'_> {
    fn next_store_name(&mut self, kind: &str) -> String {
        self.stores += 1;
        format!("{kind}-{}", self.stores)
    }

    /// Runs `build` with `is_inside_join` set, so that the relations it builds are treated as inputs of a join.
    fn build_join_sides<T>(&mut self, build: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.is_inside_join, true);
        let built = build(self);
        self.is_inside_join = before;
        built
    }

    /// Builds the steps of a query before its projection: `FROM`, `WHERE`, table functions and `GROUP BY`.
    fn build_plan(&mut self, plan: &Plan) -> ResultRows {
        let flow = self
            .build_relation(&plan.relation)
            .filter(plan.filter.clone());

        let flow = match flow {
            StreamOrTable::Events(events) if !plan.rows.is_empty() => StreamOrTable::Events(
                apply_table_functions(&events, plan.rows.clone(), plan.relation.columns.len()),
            ),
            flow => flow,
        };

        match (&plan.group, flow) {
            (Some(group), StreamOrTable::Events(events)) => {
                let events = self.partition_group_input(events, group);
                self.build_group_by(StreamOrTable::Events(events), plan, group)
            }
            (Some(group), rows) => self.build_group_by(rows, plan, group),
            (None, flow) => ResultRows::StreamOrTable(flow),
        }
    }

    /// Builds a subquery and projects its selected columns.
    fn build_projected_query(&mut self, plan: &Plan) -> StreamOrTable {
        let columns = plan.output_exprs.clone();
        let project = move |Row(row): &Row| eval_row(&columns, row);

        match self.build_plan(plan) {
            ResultRows::StreamOrTable(StreamOrTable::Events(events)) => {
                StreamOrTable::Events(events.map_values(move |_, row| row.as_ref().map(&project)))
            }
            ResultRows::StreamOrTable(StreamOrTable::Rows(rows)) => {
                StreamOrTable::Rows(rows.map_values(move |_, row| project(row)))
            }
            ResultRows::Windows(rows) => {
                let windowing = plan
                    .windowing()
                    .expect("windowed results should have a window type");
                let serialize_key = move |windowed: &Windowed<SerializedKey>| {
                    append_window(
                        windowed.key.clone(),
                        windowing,
                        (windowed.start, windowed.end),
                    )
                };

                let updates = rows.to_stream().map(move |key, row: &Option<Row>| {
                    (key.map(serialize_key), row.as_ref().map(&project))
                });
                StreamOrTable::Rows(updates.to_table(self.next_store_name("windows")))
            }
        }
    }

    fn build_relation(&mut self, relation: &Relation) -> StreamOrTable {
        match &relation.node {
            RelationNode::Source(source, used) => self.build_source(source, used),
            RelationNode::Join(join) if matches!(join.strategy, JoinStrategy::Temporal) => {
                self.build_temporal_join(join)
            }
            RelationNode::Join(join) => self.build_join(join),
            RelationNode::LatestWindowPerKey(windows) => self.build_latest_window_table(windows),
            RelationNode::Queries(plans) => self.build_union(plans),
            RelationNode::KeyedUnion(plans) => self.build_keyed_union(plans),
            RelationNode::Distinct(all) => self.build_distinct(all),
            RelationNode::Ranking(ranking) => self.build_ranking(ranking),
            RelationNode::OverAggregation(over) => self.build_over_aggregation(over),
            RelationNode::UnboundedJoin(join) => self.build_unbounded_join(join, relation.is_table),
            RelationNode::Subquery(subquery) => self.build_subquery(subquery),
        }
    }

    /// Returns the decoded records of a stream or table.
    fn read_source(&self, source: &Arc<Source>, used: &[bool]) -> RowStream {
        let reader = SourceReader::new(source.clone(), used.to_vec());
        let topic = self
            .topology
            .stream::<Vec<u8>, Option<Vec<u8>>>(&source.topic);
        topic.try_decode(move |raw| {
            check_record_size(raw)?;
            let framed = reader.frame(raw);
            let raw = &streams_dsl::RawEvent {
                key: framed.key(),
                value: framed.value(),
                ..*raw
            };
            reader
                .fetch_schemas(raw)
                .map_err(|error| TaskError::Unavailable(error.into()))?;

            if let Some(decoded) = reader.read(raw) {
                return Ok(Some(decoded));
            }

            Err(match reader.type_mismatch(raw.key, raw.value) {
                Some(message) => TaskError::TypeMismatch(message),
                None => unreadable(reader.unreadable_reason(raw.key, raw.value)),
            })
        })
    }

    /// Reads a declared stream as events, or a declared table as rows. Only the `used` columns are decoded.
    fn build_source(&mut self, source: &Arc<Source>, used: &[bool]) -> StreamOrTable {
        let mut events = self.read_source(source, used);

        // Repartition before the join. The source topic is partitioned by key bytes that include a schema ID, while the
        // other side of the join is partitioned by the JSON form of the key, so equal keys can be in different
        // partitions. Calling `select_key` makes the streams library repartition the records.
        if self.is_inside_join
            && source.key_column_count() > 0
            && matches!(source.key.format, Format::SchemaBased(_))
        {
            events = events.select_key(|key, _| key.cloned());
        }

        if source.is_table {
            let updates = self.partition_in_order(events, streams_dsl::Precedence::Table);
            StreamOrTable::Rows(updates.to_table(self.next_store_name("rows")))
        } else {
            StreamOrTable::Events(events)
        }
    }

    /// Converts a windowed table to a table that holds only the latest window of each key. When a window is deleted,
    /// the key is removed from the new table unless the key has a newer window.
    fn build_latest_window_table(&mut self, windows: &Relation) -> StreamOrTable {
        let StreamOrTable::Rows(rows) = self.build_relation(windows) else {
            unreachable!("LATEST applies only to tables")
        };

        let [row_time, _, _, window_start, _] = PSEUDO_COLUMNS;
        let time_column = pseudocolumn_index(windows, row_time);
        let start_column = pseudocolumn_index(windows, window_start);

        let key_decoder = KeyRowDecoder::new(windows);
        let by_key = rows
            .to_stream()
            .map(move |key, row| remove_window(&key_decoder, key, row.as_ref()).unzip());

        let keep_newest = move |_: &SerializedKey, row: &Option<Row>, newest: Row| match row {
            Some(row) if replaces_newest_window(row, &newest, start_column) => row.clone(),
            _ => newest,
        };
        let store = self.next_store_name("latest");
        let newest = by_key
            .group_by_key()
            .aggregate(Row::default, keep_newest, store);

        // Drop deleted rows, which have a `NULL` timestamp. The timestamp column can also be missing entirely, because
        // on the first update of a key the filter sees the aggregate's initial value, which is an empty row.
        StreamOrTable::Rows(
            newest.filter(move |_, row| row.0.get(time_column).is_some_and(|time| !time.is_null())),
        )
    }

    /// Builds one side of a join, partitioned by the join key.
    fn build_join_side(&mut self, join: &JoinedRelation, side: usize) -> StreamOrTable {
        match self.build_keyed_join_side(join, side) {
            StreamOrTable::Events(events) => {
                StreamOrTable::Events(self.partition_join_side(events, join))
            }
            rows @ StreamOrTable::Rows(_) => rows,
        }
    }

    /// Builds one side of a join, rekeyed by the join key if necessary.
    fn build_keyed_join_side(&mut self, join: &JoinedRelation, side: usize) -> StreamOrTable {
        let relation = if side == LEFT {
            &join.left
        } else {
            &join.right
        };
        let flow = self.build_relation(relation);
        if !join.needs_rekey[side] {
            return flow;
        }

        let rekeying = Rekeying::for_side(join, side);

        match flow {
            StreamOrTable::Events(events) => {
                StreamOrTable::Events(events.select_key(move |old_key, row| {
                    let Row(row) = row.as_ref()?;
                    rekeying.new_key(old_key, row)
                }))
            }
            StreamOrTable::Rows(rows) => {
                let keys = KeyRowDecoder::new(relation);
                let moved = rows.to_stream().map(move |old_key, row: &Option<Row>| {
                    let new_key = match row {
                        Some(Row(row)) => rekeying.new_key(old_key, row),
                        None => rekeying.new_tombstone_key(old_key, &keys),
                    };
                    (new_key, row.clone())
                });
                StreamOrTable::Rows(moved.to_table(self.next_store_name("rekeyed")))
            }
        }
    }

    /// Builds both sides of a join, and the operator that suits their kinds.
    fn build_join(&mut self, join: &JoinedRelation) -> StreamOrTable {
        let joiner = RowJoiner::new(join);
        let combine = move |left: Option<&Row>, right: Option<&Row>| joiner.join(left, right);

        let left = self.build_join_sides(|builder| builder.build_join_side(join, LEFT));
        let right = self.build_join_sides(|builder| builder.build_join_side(join, RIGHT));

        let joined = match (left, right) {
            (StreamOrTable::Events(left), StreamOrTable::Events(right)) => {
                StreamOrTable::Events(join_streams(&left, &right, join, combine))
            }
            (StreamOrTable::Events(left), StreamOrTable::Rows(right)) => {
                StreamOrTable::Events(join_stream_with_table(&left, &right, join.kind, combine))
            }
            (StreamOrTable::Rows(left), StreamOrTable::Rows(right)) => {
                StreamOrTable::Rows(join_tables(&left, &right, join, combine))
            }
            (StreamOrTable::Rows(_), StreamOrTable::Events(_)) => {
                unreachable!("the planner rejects table-stream joins")
            }
        };

        // An outer join keeps the rows that fail the extra condition, as unmatched rows.
        if join.kind == JoinKind::Inner {
            joined.filter(join.extra_condition.clone())
        } else {
            joined
        }
    }

    /// Builds the aggregation of a stream or table, including its `HAVING` condition.
    fn build_group_by(
        &mut self,
        flow: StreamOrTable,
        plan: &Plan,
        group: &GroupByStep,
    ) -> ResultRows {
        let key_of = group_key_function(group);
        if group.has_value_index {
            return self.build_indexed_group_by(flow, plan, group, key_of);
        }

        let store = self.next_store_name("groups");
        let value_sets = if group.has_value_sets {
            Some(self.build_value_sets(&group.aggregates))
        } else {
            None
        };

        match flow {
            StreamOrTable::Rows(rows) => {
                let states = aggregate_table(&rows, group, key_of, store);
                ResultRows::StreamOrTable(StreamOrTable::Rows(finalize_aggregates(
                    states, plan, group,
                )))
            }
            StreamOrTable::Events(events) => {
                let groups = group_events(&events, group, key_of);
                aggregate_stream(&groups, plan, group, value_sets, store)
            }
        }
    }
}

/// Returns an update of a windowed table under its key without the window. Returns `None` if the key is unreadable.
fn remove_window(
    key_decoder: &KeyRowDecoder,
    key: Option<&SerializedKey>,
    row: Option<&Row>,
) -> Option<(SerializedKey, Row)> {
    let key = key?;
    let (bare, _) = split_window_suffix(key, key_decoder.window)?;

    let row = match row {
        Some(row) => row.clone(),
        // Represent a deleted window as a row in which only the key columns are set. Its timestamp is `NULL`, so the
        // caller's filter removes it.
        None => Row(key_decoder.decode_row(key)?),
    };

    Some((bare.to_vec(), row))
}

/// Returns a function that computes the key of a row's group, or `None` if the row belongs to no group.
fn group_key_function(
    group: &GroupByStep,
) -> impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + use<> {
    let layout = group.key.clone();
    let exprs = group.group_exprs.clone();
    let keeps_nulls = group.keeps_null_groups;

    move |Row(row): &Row| {
        if exprs.is_empty() {
            Some(SerializedKey::new())
        } else if keeps_nulls {
            let parts: Vec<Value> = exprs.iter().map(|expr| expr.eval_storable(row)).collect();
            layout.encode_without_schema(&parts)
        } else {
            eval_key(&layout, &exprs, row)
        }
    }
}

/// Returns the aggregate states of each group of a table. An update retracts the old row and adds the new one.
fn aggregate_table(
    rows: &RowTable,
    group: &GroupByStep,
    key_of: impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + 'static,
    store: String,
) -> RowTable {
    let initial = group.initial_state();
    let start = move || initial.clone();

    let calls = group.aggregates.clone();
    let add = move |_: &SerializedKey, row: &Row, states: Row| add_row(&calls, row, states);

    let calls = group.aggregates.clone();
    let retract = move |_: &SerializedKey, row: &Row, states: Row| retract_row(&calls, row, states);

    let groups = rows.group_by(move |_, row| (key_of(row), row.clone()));
    groups.aggregate(start, add, retract, store)
}

/// Groups events by `key_of`, or by their current key if that is already the key of their group.
fn group_events(
    events: &RowStream,
    group: &GroupByStep,
    key_of: impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + 'static,
) -> KGroupedStream<SerializedKey, Option<Row>> {
    if !group.is_keyed_by_group {
        return events.group_by(move |_, row| row.as_ref().and_then(&key_of));
    }

    if group.window.is_some() {
        // A windowed aggregation does not drop records with null values the way a non-windowed one does, so filter them
        // out first.
        events.filter(|_, row| row.is_some()).group_by_key()
    } else {
        events.group_by_key()
    }
}

/// Aggregates grouped events into one result row for each group, or for each window of a group.
fn aggregate_stream(
    groups: &KGroupedStream<SerializedKey, Option<Row>>,
    plan: &Plan,
    group: &GroupByStep,
    value_sets: Option<WindowIndex<Option<Row>, Row>>,
    store: String,
) -> ResultRows {
    let initial = group.initial_state();
    let start = move || initial.clone();

    let calls = group.aggregates.clone();
    let add = move |_: &SerializedKey, row: &Option<Row>, states: Row| match row {
        Some(row) => add_row(&calls, row, states),
        None => states,
    };

    if group.window.is_some() {
        let states = aggregate_windows(groups, group, start, add, value_sets, store);
        ResultRows::Windows(finalize_aggregates(states, plan, group))
    } else {
        let states = groups.aggregate(start, add, store);
        let results = finalize_aggregates(states, plan, group);
        ResultRows::StreamOrTable(StreamOrTable::Rows(results))
    }
}

/// Adds a row to `states`, which holds the state of each of `calls`.
fn add_row(calls: &[AggregateCall], Row(row): &Row, mut states: Row) -> Row {
    for (call, state) in calls.iter().zip(&mut states.0) {
        call.add(state, row);
    }
    states
}

/// Undoes [`add_row`].
fn retract_row(calls: &[AggregateCall], Row(row): &Row, mut states: Row) -> Row {
    for (call, state) in calls.iter().zip(&mut states.0) {
        call.retract(state, row);
    }
    states
}

/// Merges the aggregate states of two sessions.
fn merge_states(calls: &[AggregateCall], Row(first): Row, Row(second): Row) -> Row {
    let pairs = first.into_iter().zip(second);
    let merged = calls
        .iter()
        .zip(pairs)
        .map(|(call, (a, b))| call.merge(a, b));
    Row(merged.collect())
}

/// The default grace period of a window is this duration minus the window size. For a query with `EMIT FINAL`, the
/// default grace period is zero.
const DEFAULT_SIZE_PLUS_GRACE: Duration = Duration::from_secs(24 * 3600);

/// Returns the aggregate states of each window of each group. `group` must have a window.
fn aggregate_windows(
    groups: &KGroupedStream<SerializedKey, Option<Row>>,
    group: &GroupByStep,
    start: impl Fn() -> Row + Send + Sync + 'static,
    add: impl Fn(&SerializedKey, &Option<Row>, Row) -> Row + Send + Sync + 'static,
    index: Option<WindowIndex<Option<Row>, Row>>,
    store: String,
) -> KTable<Windowed<SerializedKey>, Row> {
    let window = group
        .window
        .as_ref()
        .expect("the group should have a window");
    let emit = if group.emits_final {
        EmitStrategy::OnWindowClose
    } else {
        EmitStrategy::OnWindowUpdate
    };
    let grace = |size: Duration| grace_period(window.grace, size, group);

    match window.window_kind {
        WindowKind::Tumbling(size) => groups
            .windowed_by(TimeWindows::of_size(size).grace(grace(size)))
            .emit_strategy(emit)
            .aggregate_with_index(start, add, index, store),
        WindowKind::Hopping(size, advance) => {
            let windows = TimeWindows::of_size(size)
                .advance_by(advance)
                .grace(grace(size));
            groups
                .windowed_by(windows)
                .emit_strategy(emit)
                .aggregate_with_index(start, add, index, store)
        }
        WindowKind::Session(gap) => {
            let calls = group.aggregates.clone();
            let merge = move |_: &SerializedKey, a: Row, b: Row| merge_states(&calls, a, b);
            let windows = SessionWindows::of_inactivity_gap(gap).grace(grace(gap));
            groups
                .windowed_by_session(windows)
                .emit_strategy(emit)
                .aggregate_with_index(start, add, merge, index, store)
        }
    }
}

/// Returns the grace period of a window of `size`: the `declared` one, or else the default for the query's `EMIT`.
fn grace_period(declared: Option<Duration>, size: Duration, group: &GroupByStep) -> Duration {
    match declared {
        Some(grace) => grace,
        None if group.emits_final => Duration::ZERO,
        None => DEFAULT_SIZE_PLUS_GRACE.saturating_sub(size),
    }
}

fn pseudocolumn_index(windows: &Relation, name: &str) -> usize {
    let index = windows
        .columns
        .iter()
        .position(|column| column.name == name);
    index.expect("windowed rows should have both pseudocolumns")
}

/// Returns whether `row` belongs to the window of `newest` or to a later one.
fn replaces_newest_window(Row(row): &Row, Row(newest): &Row, start_column: usize) -> bool {
    // The aggregate's initial value is an empty row.
    newest.is_empty() || row[start_column] >= newest[start_column]
}

/// Computes the join key of the records of a side that is not keyed by it.
struct Rekeying {
    layout: SerdeLayout,
    key_exprs: Vec<Expr>,
    /// The type of the window that moves from the end of the old key to the end of the new one.
    window: Option<KeyWindowType>,
}

impl Rekeying {
    fn for_side(join: &JoinedRelation, side: usize) -> Rekeying {
        // If the other side keeps its windowed keys, the new keys need their windows too.
        let other_side = 1 - side;
        let keeps_window = !join.needs_rekey[other_side] && join.left.window == join.right.window;

        Rekeying {
            layout: join.key.clone(),
            key_exprs: join.join_key_exprs[side].clone(),
            window: if keeps_window { join.left.window } else { None },
        }
    }

    fn new_key(&self, old_key: Option<&SerializedKey>, row: &[Value]) -> Option<SerializedKey> {
        let mut key = eval_key(&self.layout, &self.key_exprs, row)?;
        if self.window.is_some() {
            let old_key = old_key?;
            let (bare, _) = split_window_suffix(old_key, self.window)?;
            key.extend_from_slice(&old_key[bare.len()..]);
        }
        Some(key)
    }

    /// Computes the join key of a tombstone, which has no row, from the columns of its record key.
    fn new_tombstone_key(
        &self,
        old_key: Option<&SerializedKey>,
        keys: &KeyRowDecoder,
    ) -> Option<SerializedKey> {
        let key_row = keys.decode_row(old_key?)?;
        self.new_key(old_key, &key_row)
    }
}

/// Converts aggregation state to rows of grouping columns, window bounds and aggregate results, and applies `HAVING`.
fn finalize_aggregates<K: MaybeWindowedKey>(
    states: KTable<K, Row>,
    plan: &Plan,
    group: &GroupByStep,
) -> KTable<K, Row> {
    let key_layout = group.key.clone();
    let calls = group.aggregates.clone();
    let key_count = group.group_exprs.len();
    let used_keys = used_key_columns(plan, group);

    let rows = states.try_map_values(move |key: &K, Row(states): &Row| {
        let mut row = Vec::with_capacity(key_count + WINDOW_BOUND_COUNT + calls.len());
        row.resize(key_count + WINDOW_BOUND_COUNT, Value::Null);

        if used_keys.contains(&true) {
            key_layout.decode(
                key.key(),
                |index| used_keys[index],
                |index, value| row[index] = value,
            );
        }
        if let Some((start, end)) = key.window() {
            row[key_count] = Value::BigInt(start.0);
            row[key_count + 1] = Value::BigInt(end.0);
        }
        for (call, state) in calls.iter().zip(states) {
            row.push(call.result(state)?);
        }

        Ok(Row(row))
    });

    match group.having.clone() {
        Some(having) => rows.filter(move |_, row| having.is_true(&row.0)),
        None => rows,
    }
}

/// Returns, for each grouping column, whether the output or `HAVING` reads it.
fn used_key_columns(plan: &Plan, group: &GroupByStep) -> Vec<bool> {
    let mut used = vec![false; group.group_exprs.len()];

    for expr in plan.output_exprs.iter().chain(&group.having) {
        expr.for_each_column(&mut |index| {
            if let Some(is_used) = used.get_mut(index) {
                *is_used = true;
            }
        });
    }

    used
}

/// Builds the result rows of a join from the rows of its sides.
#[derive(Clone)]
struct RowJoiner {
    kind: JoinKind,
    /// The number of columns of each side.
    widths: [usize; 2],
    /// The expressions of each side's join key if the key is appended to the row. Empty otherwise.
    synthetic_key_exprs: [Vec<Expr>; 2],
    extra_condition: Option<Expr>,
}

impl RowJoiner {
    fn new(join: &JoinedRelation) -> RowJoiner {
        let synthetic_key_exprs = if join.has_synthetic_key {
            join.join_key_exprs.clone()
        } else {
            Default::default()
        };

        RowJoiner {
            kind: join.kind,
            widths: [join.left.columns.len(), join.right.columns.len()],
            synthetic_key_exprs,
            extra_condition: join.extra_condition.clone(),
        }
    }

    /// Returns the result for two rows with equal keys, or for one row that has no match.
    fn join(&self, left: Option<&Row>, right: Option<&Row>) -> Row {
        let row = self.concatenate(left, right);
        let Some(condition) = &self.extra_condition else {
            return row;
        };

        // In a left or right join, two rows can have equal keys but fail the other `ON` conditions. In that case, emit
        // the row from the outer side as if it had no match.
        match self.kind {
            JoinKind::Left if right.is_some() && !condition.is_true(&row.0) => {
                self.concatenate(left, None)
            }
            JoinKind::Right if left.is_some() && !condition.is_true(&row.0) => {
                self.concatenate(None, right)
            }
            _ => row,
        }
    }

    /// Returns the columns of the left row, the right row and the synthetic key, in this order.
    fn concatenate(&self, left: Option<&Row>, right: Option<&Row>) -> Row {
        let [left_width, right_width] = self.widths;
        let [left_key_exprs, right_key_exprs] = &self.synthetic_key_exprs;
        let mut row = Vec::with_capacity(left_width + right_width + left_key_exprs.len());

        // Pad each side to its full width with `NULL`, because a side's row is empty if the query uses none of its
        // columns.
        for (side, end) in [(left, left_width), (right, left_width + right_width)] {
            if let Some(Row(values)) = side {
                row.extend_from_slice(values);
            }
            row.resize(end, Value::Null);
        }

        for (left_expr, right_expr) in left_key_exprs.iter().zip(right_key_exprs) {
            let from_left = left.map(|Row(values)| left_expr.eval_or_null(values));
            let from_right = right.map(|Row(values)| right_expr.eval_or_null(values));
            row.push(from_left.or(from_right).unwrap_or_default());
        }

        Row(row)
    }
}

/// Joins each event with the table's current row. `kind` is `Inner` or `Left`.
fn join_stream_with_table(
    events: &RowStream,
    table: &RowTable,
    kind: JoinKind,
    combine: impl Fn(Option<&Row>, Option<&Row>) -> Row + Clone + Send + Sync + 'static,
) -> RowStream {
    if kind == JoinKind::Inner {
        events.join_table(table, move |event: &Row, row: &Row| {
            Some(combine(Some(event), Some(row)))
        })
    } else {
        events.left_join_table(table, move |event: &Row, row: Option<&Row>| {
            Some(combine(Some(event), row))
        })
    }
}

/// Joins two tables by a foreign key or by their primary keys. `combine` takes the left row first.
fn join_tables(
    left: &RowTable,
    right: &RowTable,
    join: &JoinedRelation,
    combine: impl Fn(Option<&Row>, Option<&Row>) -> Row + Clone + Send + Sync + 'static,
) -> RowTable {
    if matches!(join.strategy, JoinStrategy::ForeignKey) {
        let layout = join.key.clone();
        let key_exprs = join.join_key_exprs[LEFT].clone();
        let foreign_key = move |_: &SerializedKey, row: &Row| eval_key(&layout, &key_exprs, &row.0);

        return if join.kind == JoinKind::Inner {
            left.join_foreign_key(right, foreign_key, move |a, b| combine(Some(a), Some(b)))
        } else {
            left.left_join_foreign_key(right, foreign_key, move |a, b| combine(Some(a), b))
        };
    }

    match join.kind {
        JoinKind::Inner => left.join(right, move |a, b| combine(Some(a), Some(b))),
        JoinKind::Left => left.left_join(right, move |a, b| combine(Some(a), b)),
        JoinKind::Right => right.left_join(left, move |b, a| combine(a, Some(b))),
        JoinKind::Full => left.outer_join(right, combine),
    }
}

/// Joins two streams within the time window of `WITHIN`. `combine` takes the left row first.
fn join_streams(
    left: &RowStream,
    right: &RowStream,
    join: &JoinedRelation,
    combine: impl Fn(Option<&Row>, Option<&Row>) -> Row + Clone + Send + Sync + 'static,
) -> RowStream {
    let JoinStrategy::Streams(within) = &join.strategy else {
        unreachable!("only stream-stream joins use WITHIN")
    };

    // A right join runs as a left join with its sides swapped.
    let (before, after) = if join.kind == JoinKind::Right {
        (within.after, within.before)
    } else {
        (within.before, within.after)
    };

    let windows = JoinWindows::of_time_difference(before.max(after))
        .before(before)
        .after(after);
    let windows = match within.grace {
        Some(grace) => windows.grace(grace),
        // As in ksqlDB, an outer join without GRACE PERIOD does not wait for a match to arrive.
        None => windows
            .grace(DEFAULT_SIZE_PLUS_GRACE.saturating_sub(before + after))
            .emit_unmatched_eagerly(),
    };

    match join.kind {
        JoinKind::Inner => left.join(right, move |a, b| Some(combine(Some(a), Some(b))), windows),
        JoinKind::Left => left.left_join(right, move |a, b| Some(combine(Some(a), b)), windows),
        JoinKind::Right => right.left_join(left, move |b, a| Some(combine(a, Some(b))), windows),
        JoinKind::Full => left.outer_join(right, move |a, b| Some(combine(a, b)), windows),
    }
}

/// Appends the window timestamps to a serialized key.
pub(crate) fn append_window(
    mut key: SerializedKey,
    windowing: KeyWindowType,
    (start, end): (Timestamp, Timestamp),
) -> SerializedKey {
    if windowing == KeyWindowType::Session {
        key.extend_from_slice(&end.0.to_be_bytes());
    }
    key.extend_from_slice(&start.0.to_be_bytes());
    key
}
