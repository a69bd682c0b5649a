//! `UNION` and `DISTINCT`: merges several queries into one stream or table, and removes duplicate rows.

use super::{PlanTopologyBuilder, RowStream, RowTable, SerializedKey, StreamOrTable};
use crate::encoding::encode_base64;
use crate::formats::SerdeLayout;
use crate::json::{self, TimeFormat};
use crate::planner::plan::Plan;
use crate::planner::reader::split_window_suffix;
use crate::planner::relation::Relation;
use crate::source::KeyWindowType;
use crate::types::Type;
use crate::value::{Row, Value};
use std::sync::atomic::{AtomicU64, Ordering};
use streams_dsl::{KeyValueStore, Processor, ProcessorContext, Record, TaskError};

impl PlanTopologyBuilder<'_> {
    /// Merges the rows of all queries. The result is a table if any of them is a table.
    pub(super) fn build_union(&mut self, plans: &[Plan]) -> StreamOrTable {
        let mut flows: Vec<StreamOrTable> = plans
            .iter()
            .map(|plan| self.build_projected_query(plan))
            .collect();
        if flows.len() == 1 {
            return flows.remove(0);
        }

        let is_table = flows
            .iter()
            .any(|flow| matches!(flow, StreamOrTable::Rows(_)));
        // Rows of different queries must not overwrite each other in the table, so each key gets the
        // number of its query.
        let numbered = (0_u16..).map(u16::to_be_bytes).zip(flows);
        let streams = numbered.map(|(number, flow)| match flow {
            StreamOrTable::Events(events) if is_table => assign_unique_keys(number, &events),
            StreamOrTable::Events(events) => events,
            StreamOrTable::Rows(rows) => prefix_keys(number, &rows),
        });

        let all = merge_streams(streams);
        if is_table {
            StreamOrTable::Rows(all.to_table(self.next_store_name("rows")))
        } else {
            StreamOrTable::Events(all)
        }
    }

    /// Merges the rows of several tables into one table. Each row gets a new key that combines its query's position in
    /// the union with the row's original key, such as `2:"ann"`.
    pub(super) fn build_keyed_union(&mut self, plans: &[Plan]) -> StreamOrTable {
        let changes = (1..).zip(plans).map(|(number, plan): (usize, &Plan)| {
            let StreamOrTable::Rows(rows) = self.build_projected_query(plan) else {
                unreachable!("the planner should pass only tables to a keyed union")
            };
            let layout = plan.result_key().clone();
            let windowing = plan.windowing();

            rows.to_stream().map(move |key, row: &Option<Row>| {
                let new_key = key.and_then(|key| union_key(number, key, &layout, windowing));
                (new_key, row.clone())
            })
        });

        let all = merge_streams(changes);
        StreamOrTable::Rows(with_key_column(&all.to_table(self.next_store_name("rows"))))
    }

    /// Implements `DISTINCT`. For a stream, only the first of several equal records is kept. For a table, the result
    /// has one copy of a row for as long as the input contains at least one copy.
    pub(super) fn build_distinct(&mut self, all: &Relation) -> StreamOrTable {
        let types: Vec<Type> = all
            .columns
            .iter()
            .map(|column| column.sql_type.clone())
            .collect();
        let key_of = move |row: &Row| Some(row_to_json(row, &types).into_bytes());

        match self.build_relation(all) {
            StreamOrTable::Events(events) => {
                let name = self.next_store_name("seen");
                let seen = self.topology.key_value_store(&name);

                let by_row = events
                    .select_key(move |_, row| key_of(row.as_ref()?))
                    .repartition();
                StreamOrTable::Events(by_row.process(&[&name], move || FirstPerKeyProcessor {
                    seen: seen.clone(),
                }))
            }
            rows @ StreamOrTable::Rows(_) => {
                StreamOrTable::Rows(with_key_column(&self.build_distinct_table(rows, key_of)))
            }
        }
    }

    /// Builds a table with one row for each key that `key_of` returns.
    pub(super) fn build_distinct_table(
        &mut self,
        flow: StreamOrTable,
        key_of: impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + 'static,
    ) -> RowTable {
        let store = self.next_store_name("distinct");

        match flow {
            StreamOrTable::Events(events) => events
                .select_key(move |_, row| key_of(row.as_ref()?))
                .to_table(store),
            StreamOrTable::Rows(rows) => {
                let groups = rows.group_by(move |_, row| (key_of(row), row.clone()));
                let no_rows = || Row(vec![Value::BigInt(0)]);
                let counts =
                    groups.aggregate(no_rows, count_aggregator(1), count_aggregator(-1), store);

                // A state is the count followed by the row's columns.
                counts
                    .filter(|_, state| duplicate_count(state) > 0)
                    .map_values(|_, state| Row(state.0[1..].to_vec()))
            }
        }
    }
}

fn merge_streams(all: impl Iterator<Item = RowStream>) -> RowStream {
    all.reduce(|all, events| all.merge(&events))
        .expect("a union should have at least one query")
}

/// Returns the key in a keyed union for a row of the query `number`. Returns `None` if `key` is unreadable.
fn union_key(
    number: usize,
    key: &[u8],
    layout: &SerdeLayout,
    windowing: Option<KeyWindowType>,
) -> Option<SerializedKey> {
    let (bare, window) = split_window_suffix(key, windowing)?;

    // A key without columns is empty for an aggregate without `GROUP BY`, and binary for an unbounded join.
    let key_text = if layout.columns.is_empty() {
        encode_base64(bare)
    } else {
        layout.bytes_to_json(bare)?
    };

    let text = match window {
        Some((start, end)) => format!("{number}:{key_text}@{start}-{end}"),
        None => format!("{number}:{key_text}"),
    };
    Some(text.into_bytes())
}

/// Returns the updates of a table with `number` in front of each key, to keep the rows of different queries apart.
fn prefix_keys(number: [u8; 2], rows: &RowTable) -> RowStream {
    rows.to_stream().map(move |key, row: &Option<Row>| {
        let prefixed = key.map(|key: &SerializedKey| [&number[..], &key[..]].concat());
        (prefixed, row.clone())
    })
}

/// Gives each stream record a unique key, so that a union with tables can treat the record as a table row that is never
/// updated. The keys come from an in-memory counter, so they are not stable across restarts.
fn assign_unique_keys(number: [u8; 2], events: &RowStream) -> RowStream {
    let count = AtomicU64::new(0);
    events.map(move |_, row| {
        let sequence = count.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        (Some([&number[..], &sequence[..]].concat()), row.clone())
    })
}

/// Appends the key to each row as a string column.
fn with_key_column(rows: &RowTable) -> RowTable {
    rows.map_values(|key: &SerializedKey, Row(row): &Row| {
        let key_column = Value::text(String::from_utf8_lossy(key));
        Row(row.iter().cloned().chain([key_column]).collect())
    })
}

/// Formats a row as a JSON array. In this form `NULL` equals `NULL`, as SQL's `DISTINCT` requires.
fn row_to_json(row: &Row, types: &[Type]) -> String {
    let mut text = String::from("[");
    for (index, (value, ty)) in row.0.iter().zip(types).enumerate() {
        if index > 0 {
            text.push(',');
        }
        json::write_value(value, ty, TimeFormat::Numeric, &mut text);
    }
    text + "]"
}

/// Returns an aggregator that counts identical rows by adding `step` to the count for each input row. The aggregate
/// state is the count followed by the row's columns.
fn count_aggregator(
    step: i64,
) -> impl Fn(&SerializedKey, &Row, Row) -> Row + Send + Sync + 'static {
    move |_, row, state| {
        let count = Value::BigInt(duplicate_count(&state) + step);
        Row(std::iter::once(count)
            .chain(row.0.iter().cloned())
            .collect())
    }
}

fn duplicate_count(state: &Row) -> i64 {
    state.0[0]
        .as_i64()
        .expect("the first state column should be the count")
}

/// A processor that forwards only the first record of each key. An aggregation cannot be used for this, because its
/// record cache may overwrite the first result with a later one before the first is forwarded.
struct FirstPerKeyProcessor {
    seen: KeyValueStore<SerializedKey, Row>,
}

impl Processor<SerializedKey, Option<Row>> for FirstPerKeyProcessor {
    type Key = Option<SerializedKey>;
    type Value = Option<Row>;

    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, Option<Row>>,
    ) -> Result<(), TaskError> {
        let key = record
            .key
            .expect("the repartition topic should have dropped records without a key");
        if context.get(&self.seen, key)?.is_some() {
            return Ok(());
        }
        context.put(&self.seen, key, Some(&Row(vec![Value::Boolean(true)])));
        context.forward(&None, record.value)
    }
}
