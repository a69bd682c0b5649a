//! Builds a streams topology from a query plan.
//!
//! Records keep their keys serialized in the format of the source topic, so equal keys stay in the same partition and
//! most keys are never deserialized. Each record's value is a row that holds the columns of all the query's sources,
//! one source after another.

use crate::ast::{JoinKind, WindowKind};
use crate::expr::Expr;
use crate::formats::{Format, SerdeLayout};
use crate::limits::RECORD_BYTES_MAX;
use crate::planner::plan::{GroupByStep, Plan};
use crate::planner::reader::{KeyRowDecoder, SourceReader, split_window_suffix};
use crate::planner::relation::{JoinStrategy, JoinedRelation, Relation, RelationNode};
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
    if partitioning != Partitioning::Assumed {
        let topics = plan.relation.topics().into_iter();
        topology.track_event_time(
            topics
                .filter(|topic| !plan.relation.is_triggered_by_topic(topic))
                .collect(),
        );
    }
    match (PlanTopologyBuilder {
        topology,
        stores: 0,
        is_inside_join: false,
        partitioning,
        has_stream_join: false,
    })
    .build_plan(plan)
    {
        ResultRows::StreamOrTable(StreamOrTable::Events(events)) => end.consume(&events),
        ResultRows::StreamOrTable(StreamOrTable::Rows(rows)) => end.consume(&rows.to_stream()),
        ResultRows::Windows(rows) => end.consume(&rows.to_stream()),
    }
}

/// Applies table functions, each of which returns an array. For each input row, emits as many rows as the longest array
/// has elements, padding shorter arrays with `NULL`. `width` is the number of input columns.
fn apply_table_functions(events: &RowStream, makers: Vec<Expr>, width: usize) -> RowStream {
    events.flat_map_values(move |_, row| {
        // A record without a value produces no rows.
        let makers = if row.is_some() { &makers[..] } else { &[] };
        let row = row.as_ref().map(|row| row.0.clone()).unwrap_or_default();
        let arrays: Vec<Value> = makers
            .iter()
            .map(|maker| match maker.kind {
                crate::expr::ExprKind::Call(function, ref arguments) => {
                    let arguments: Vec<Value> = arguments
                        .iter()
                        .map(|argument| argument.eval_or_null(&row))
                        .collect();
                    (function.eval)(&arguments, &maker.ty).unwrap_or_default()
                }
                _ => Value::Null,
            })
            .collect();
        let items = |array: &Value| {
            if let Value::Array(items) = array {
                items.to_vec()
            } else {
                Vec::new()
            }
        };
        let arrays: Vec<Vec<Value>> = arrays.iter().map(items).collect();
        let longest = arrays.iter().map(Vec::len).max().unwrap_or(0);
        let output = move |at: usize| {
            let items = arrays
                .iter()
                .map(|items| items.get(at).cloned().unwrap_or_default());
            let mut output = row.clone();
            output.resize(width, Value::Null);
            output.extend(items);
            Some(Row(output))
        };
        (0..longest).map(output)
    })
}

/// Returns the error that skips a record as unreadable. `reason` is logged, so it must not contain the record's data.
fn unreadable(reason: String) -> TaskError {
    TaskError::Record(streams_dsl::DeserializationError(reason))
}

/// Rejects a record that is too large to be decoded, because a row needs many times the memory of its record.
fn check_record_size(raw: &streams_dsl::RawEvent<'_>) -> Result<(), TaskError> {
    let (size, limit) = (
        raw.key.map_or(0, <[u8]>::len) + raw.value.map_or(0, <[u8]>::len),
        RECORD_BYTES_MAX,
    );
    if size > limit {
        Err(unreadable(format!(
            "the record has {size} bytes; the limit is {limit}"
        )))
    } else {
        Ok(())
    }
}

/// Evaluates and serializes a key. Returns `None` if any part is `NULL`.
fn eval_key(key: &SerdeLayout, by: &[Expr], row: &[Value]) -> Option<SerializedKey> {
    let parts: Vec<Value> = by.iter().map(|one| one.eval_storable(row)).collect();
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
        let selected = move |row: &Row| {
            Row(columns
                .iter()
                .map(|column| column.eval_or_null(&row.0))
                .collect())
        };
        match (self.build_plan(plan), plan.windowing()) {
            (ResultRows::StreamOrTable(StreamOrTable::Events(events)), _) => {
                StreamOrTable::Events(events.map_values(move |_, row| row.as_ref().map(&selected)))
            }
            (ResultRows::StreamOrTable(StreamOrTable::Rows(rows)), _) => {
                StreamOrTable::Rows(rows.map_values(move |_, row| selected(row)))
            }
            (ResultRows::Windows(rows), windowing) => {
                let windowing = windowing.expect("windowed results should have a window type");
                let bare = rows.to_stream().map(move |bounded, row: &Option<Row>| {
                    let key = bounded
                        .map(|one| append_window(one.key.clone(), windowing, (one.start, one.end)));
                    (key, row.as_ref().map(&selected))
                });
                StreamOrTable::Rows(bare.to_table(self.next_store_name("windows")))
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
        let index_of = |name: &str| {
            windows
                .columns
                .iter()
                .position(|column| column.name == name)
        };
        let (time, start) = index_of(PSEUDO_COLUMNS[0])
            .zip(index_of(PSEUDO_COLUMNS[3]))
            .expect("windowed rows should have both pseudocolumns");
        let (keys, windowing) = (KeyRowDecoder::new(windows), windows.window);
        let bare = move |key: Option<&SerializedKey>, row: &Option<Row>| {
            let key = key?;
            let (bare, _) = split_window_suffix(key, windowing)?;
            // Represent a deleted window as a row in which only the key columns are set. Its timestamp is `NULL`, so
            // the filter below removes it.
            let row = row.clone().or_else(|| keys.decode_row(key).map(Row))?;
            Some((bare.to_vec(), row))
        };
        let by_key = rows.to_stream().map(move |key, row| bare(key, row).unzip());
        let newest = move |_: &SerializedKey, row: &Option<Row>, known: Row| match row {
            Some(row) if known.0.is_empty() || row.0[start] >= known.0[start] => row.clone(),
            _ => known,
        };
        let newest =
            by_key
                .group_by_key()
                .aggregate(Row::default, newest, self.next_store_name("latest"));
        // Drop deleted rows, which have a `NULL` timestamp. The timestamp column can also be missing entirely, because
        // on the first update of a key the filter sees the aggregate's initial value, which is an empty row.
        StreamOrTable::Rows(
            newest.filter(move |_, row| row.0.get(time).is_some_and(|time| !time.is_null())),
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
        let relation = if side == 0 { &join.left } else { &join.right };
        let flow = self.build_relation(relation);
        if !join.needs_rekey[side] {
            return flow;
        }

        // If the other side keeps its windowed keys, the new keys need their windows too.
        let keeps_window = !join.needs_rekey[1 - side] && join.left.window == join.right.window;
        let window = relation.window.filter(|_| keeps_window);
        let layout = join.key.clone();
        let by = join.join_key_exprs[side].clone();
        let new_key = move |old: Option<&SerializedKey>, row: &[Value]| {
            let mut key = eval_key(&layout, &by, row)?;
            if window.is_some() {
                let (bare, _) = split_window_suffix(old?, window)?;
                key.extend_from_slice(&old?[bare.len()..]);
            }
            Some(key)
        };

        match flow {
            StreamOrTable::Events(events) => StreamOrTable::Events(
                events.select_key(move |old, row| new_key(old, &row.as_ref()?.0)),
            ),
            StreamOrTable::Rows(rows) => {
                // A tombstone has no row to evaluate, so its join key is computed from the columns decoded from its
                // record key.
                let keys = KeyRowDecoder::new(relation);
                let moved = rows.to_stream().map(move |old, row: &Option<Row>| {
                    let of_key = || old.and_then(|old| keys.decode_row(old));
                    let new = match row {
                        Some(row) => new_key(old, &row.0),
                        None => of_key().and_then(|row| new_key(old, &row)),
                    };
                    (new, row.clone())
                });
                StreamOrTable::Rows(moved.to_table(self.next_store_name("rekeyed")))
            }
        }
    }

    fn build_join(&mut self, join: &JoinedRelation) -> StreamOrTable {
        let widths = [join.left.columns.len(), join.right.columns.len()];
        let own_key = if join.has_synthetic_key {
            join.join_key_exprs.clone()
        } else {
            Default::default()
        };
        let both = move |left: Option<&Row>, right: Option<&Row>| {
            let mut row = Vec::with_capacity(widths[0] + widths[1] + own_key[0].len());
            // Pad each side to its full width with `NULL`, because a side's row is empty if the query uses none of its
            // columns.
            for (side, end) in [(left, widths[0]), (right, widths[0] + widths[1])] {
                row.extend_from_slice(side.map_or(&[], |side| &side.0));
                row.resize(end, Value::Null);
            }
            for (a, b) in own_key[0].iter().zip(&own_key[1]) {
                row.push(
                    left.map(|left| a.eval_or_null(&left.0))
                        .or(right.map(|right| b.eval_or_null(&right.0)))
                        .unwrap_or_default(),
                );
            }
            Row(row)
        };
        let (also, kind) = (join.extra_condition.clone(), join.kind);
        // In a left or right join, two rows can have equal keys but fail the other `ON` conditions. In that case, emit
        // the row from the outer side as if it had no match.
        let both = move |left: Option<&Row>, right: Option<&Row>| {
            let row = both(left, right);
            match (&also, kind) {
                (Some(also), JoinKind::Left) if right.is_some() && !also.is_true(&row.0) => {
                    both(left, None)
                }
                (Some(also), JoinKind::Right) if left.is_some() && !also.is_true(&row.0) => {
                    both(None, right)
                }
                _ => row,
            }
        };
        let joined = match self.build_join_sides(|builder| {
            (
                builder.build_join_side(join, 0),
                builder.build_join_side(join, 1),
            )
        }) {
            (StreamOrTable::Events(left), StreamOrTable::Events(right)) => {
                StreamOrTable::Events(join_streams(&left, &right, join, both))
            }
            (StreamOrTable::Events(left), StreamOrTable::Rows(right)) => {
                StreamOrTable::Events(match join.kind {
                    JoinKind::Inner => left
                        .join_table(&right, move |a: &Row, b: &Row| Some(both(Some(a), Some(b)))),
                    _ => left.left_join_table(&right, move |a: &Row, b: Option<&Row>| {
                        Some(both(Some(a), b))
                    }),
                })
            }
            (StreamOrTable::Rows(left), StreamOrTable::Rows(right))
                if matches!(join.strategy, JoinStrategy::ForeignKey) =>
            {
                let (key, by) = (join.key.clone(), join.join_key_exprs[0].clone());
                let named = move |_: &SerializedKey, row: &Row| eval_key(&key, &by, &row.0);
                StreamOrTable::Rows(match join.kind {
                    JoinKind::Inner => {
                        left.join_foreign_key(&right, named, move |a, b| both(Some(a), Some(b)))
                    }
                    _ => left.left_join_foreign_key(&right, named, move |a, b| both(Some(a), b)),
                })
            }
            (StreamOrTable::Rows(left), StreamOrTable::Rows(right)) => {
                StreamOrTable::Rows(match join.kind {
                    JoinKind::Inner => left.join(&right, move |a, b| both(Some(a), Some(b))),
                    JoinKind::Left => left.left_join(&right, move |a, b| both(Some(a), b)),
                    JoinKind::Right => right.left_join(&left, move |b, a| both(a, Some(b))),
                    JoinKind::Full => left.outer_join(&right, both),
                })
            }
            (StreamOrTable::Rows(_), StreamOrTable::Events(_)) => {
                unreachable!("the planner rejects table-stream joins")
            }
        };
        joined.filter(
            join.extra_condition
                .clone()
                .filter(|_| join.kind == JoinKind::Inner),
        )
    }

    fn build_group_by(
        &mut self,
        flow: StreamOrTable,
        plan: &Plan,
        group: &GroupByStep,
    ) -> ResultRows {
        let (key, by) = (group.key.clone(), group.group_exprs.clone());
        let keeps_nulls = group.keeps_null_groups;
        let key_of = move |row: &Row| match () {
            () if by.is_empty() => Some(SerializedKey::new()),
            () if keeps_nulls => key.encode_without_schema(
                &by.iter()
                    .map(|one| one.eval_storable(&row.0))
                    .collect::<Vec<_>>(),
            ),
            () => eval_key(&key, &by, &row.0),
        };
        if group.has_value_index {
            return self.build_indexed_group_by(flow, plan, group, key_of);
        }
        let calls = Arc::new(group.aggregates.clone());
        let (adds, undoes, initial) = (calls.clone(), calls, group.initial_state());
        let start = move || initial.clone();
        let store = self.next_store_name("groups");
        let sets = group
            .has_value_sets
            .then(|| self.build_value_sets(&group.aggregates));
        match flow {
            StreamOrTable::Rows(rows) => {
                let groups = rows.group_by(move |_, row| (key_of(row), row.clone()));
                let add = move |_: &SerializedKey, row: &Row, mut state: Row| {
                    adds.iter()
                        .zip(&mut state.0)
                        .for_each(|(call, state)| call.add(state, &row.0));
                    state
                };
                let undo = move |_: &SerializedKey, row: &Row, mut state: Row| {
                    undoes
                        .iter()
                        .zip(&mut state.0)
                        .for_each(|(call, state)| call.retract(state, &row.0));
                    state
                };
                ResultRows::StreamOrTable(StreamOrTable::Rows(finalize_aggregates(
                    groups.aggregate(start, add, undo, store),
                    plan,
                    group,
                )))
            }
            StreamOrTable::Events(events) => {
                let groups = match group.is_keyed_by_group {
                    // A windowed aggregation does not drop records with null values the way a non-windowed one does, so
                    // filter them out first.
                    true if group.window.is_some() => {
                        events.filter(|_, row| row.is_some()).group_by_key()
                    }
                    true => events.group_by_key(),
                    false => events.group_by(move |_, row| row.as_ref().and_then(&key_of)),
                };
                let add = move |_: &SerializedKey, row: &Option<Row>, mut state: Row| {
                    if let Some(row) = row {
                        adds.iter()
                            .zip(&mut state.0)
                            .for_each(|(call, state)| call.add(state, &row.0));
                    }
                    state
                };
                match &group.window {
                    None => ResultRows::StreamOrTable(StreamOrTable::Rows(finalize_aggregates(
                        groups.aggregate(start, add, store),
                        plan,
                        group,
                    ))),
                    Some(_) => ResultRows::Windows(finalize_aggregates(
                        aggregate_windows(&groups, group, start, add, sets, store),
                        plan,
                        group,
                    )),
                }
            }
        }
    }
}

/// The default grace period of a window is this duration minus the window size. For a query with `EMIT FINAL`, the
/// default grace period is zero.
const DEFAULT_SIZE_PLUS_GRACE: Duration = Duration::from_secs(24 * 3600);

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
    let grace = |size: Duration| match (window.grace, group.emits_final) {
        (Some(grace), _) => grace,
        (None, true) => Duration::ZERO,
        (None, false) => DEFAULT_SIZE_PLUS_GRACE.saturating_sub(size),
    };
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
            let merge = move |_: &SerializedKey, a: Row, b: Row| {
                Row(calls
                    .iter()
                    .zip(a.0.into_iter().zip(b.0))
                    .map(|(call, (a, b))| call.merge(a, b))
                    .collect())
            };
            let windows = SessionWindows::of_inactivity_gap(gap).grace(grace(gap));
            groups
                .windowed_by_session(windows)
                .emit_strategy(emit)
                .aggregate_with_index(start, add, merge, index, store)
        }
    }
}

/// Converts aggregation state to rows of grouping columns, window bounds and aggregate results, and applies `HAVING`.
fn finalize_aggregates<K: MaybeWindowedKey>(
    states: KTable<K, Row>,
    plan: &Plan,
    group: &GroupByStep,
) -> KTable<K, Row> {
    let (key, calls) = (group.key.clone(), group.aggregates.clone());
    let keys = group.group_exprs.len();
    let mut used = vec![false; keys];
    for one in plan.output_exprs.iter().chain(&group.having) {
        one.for_each_column(&mut |at| {
            if at < keys {
                used[at] = true
            }
        });
    }
    let rows = states.map_values(move |bounded: &K, state: &Row| {
        let mut row = Vec::with_capacity(keys + 2 + calls.len());
        row.resize(keys + 2, Value::Null);
        if used.contains(&true) {
            key.decode(bounded.key(), |at| used[at], |at, value| row[at] = value);
        }
        if let Some((start, end)) = bounded.window() {
            (row[keys], row[keys + 1]) = (Value::BigInt(start.0), Value::BigInt(end.0));
        }
        row.extend(
            calls
                .iter()
                .zip(&state.0)
                .map(|(call, state)| call.result(state)),
        );
        Row(row)
    });
    match group.having.clone() {
        Some(having) => rows.filter(move |_, row| having.is_true(&row.0)),
        None => rows,
    }
}

fn join_streams(
    left: &RowStream,
    right: &RowStream,
    join: &JoinedRelation,
    both: impl Fn(Option<&Row>, Option<&Row>) -> Row + Clone + Send + Sync + 'static,
) -> RowStream {
    let JoinStrategy::Streams(within) = &join.strategy else {
        unreachable!("only stream-stream joins use WITHIN")
    };
    let swaps = join.kind == JoinKind::Right;
    let (before, after) = if swaps {
        (within.after, within.before)
    } else {
        (within.before, within.after)
    };
    let windows = JoinWindows::of_time_difference(before.max(after))
        .before(before)
        .after(after);
    let windows = match within.grace {
        Some(grace) => windows.grace(grace),
        None => windows
            .grace(DEFAULT_SIZE_PLUS_GRACE.saturating_sub(before + after))
            .emit_unmatched_eagerly(),
    };
    match join.kind {
        JoinKind::Inner => left.join(right, move |a, b| Some(both(Some(a), Some(b))), windows),
        JoinKind::Left => left.left_join(right, move |a, b| Some(both(Some(a), b)), windows),
        JoinKind::Right => right.left_join(left, move |b, a| Some(both(a, Some(b))), windows),
        JoinKind::Full => left.outer_join(right, move |a, b| Some(both(a, b)), windows),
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
