//! Joins of two streams without a time bound.
//!
//! The events of both sides pass through one repartition topic, keyed by the join key. The store holds each row under
//! the key (join key, side, row ID), so an event reads only the rows that have the same join key. A row's timestamp and
//! its number of matches are appended to the stored row. Only the outer side of an outer join uses that number, and
//! only to tell whether it is zero.

use super::changes::{
    ASCENDING, EventIds, KeyedRow, Route, RowChange, write_sortable, write_terminated,
};
use super::{PlanTopologyBuilder, SerializedKey, StreamOrTable};
use crate::ast::JoinKind;
use crate::expr::Expr;
use crate::planner::relation::{LEFT, RIGHT, UnboundedJoin};
use crate::value::{Row, Value};
use std::sync::Arc;
use streams_dsl::{
    Datum, Headers, KStream, KeyValueStore, Processor, ProcessorContext, Record, SkipReason,
    TaskError,
};
use types::Timestamp;

/// Maximum number of rows that are read from the store at a time.
const SCAN_BATCH_ROWS: usize = 256;
/// The first byte of a join key without `NULL` values.
const MATCHABLE: u8 = 0;
/// The first byte of a join key that contains `NULL`, and therefore equals no other key.
const UNMATCHABLE: u8 = 1;

type Context<'c, 't> = ProcessorContext<'c, 't, Option<SerializedKey>, Option<Row>>;

/// A row's ID and columns.
type IdentifiedRow<'a> = (&'a [u8], &'a [Value]);

/// A new row of one side, which is joined with the stored rows of the other side.
struct Arrival<'a> {
    join_key: &'a [u8],
    side: usize,
    id: &'a [u8],
    row: &'a [Value],
    headers: &'a Headers,
}

impl PlanTopologyBuilder<'_> {
    /// Builds a join that stores all events of both sides. The result is a table if `is_table` is true.
    pub(super) fn build_unbounded_join(
        &mut self,
        join: &UnboundedJoin,
        is_table: bool,
    ) -> StreamOrTable {
        let is_outer = [
            matches!(join.kind, JoinKind::Left | JoinKind::Full),
            matches!(join.kind, JoinKind::Right | JoinKind::Full),
        ];
        let left = self.build_join_changes(join, 0, is_outer[LEFT]);
        let right = self.build_join_changes(join, 1, is_outer[RIGHT]);

        let name = self.next_store_name("sides");
        let layout = Arc::new(JoinLayout {
            widths: [join.sides[0].columns.len(), join.sides[1].columns.len()],
            is_outer,
            is_table,
            condition: join.condition.clone(),
            rows: self.topology.key_value_store(&name),
        });

        let changes = left.merge(&right).named(&name).repartition();
        let results = changes.process(&[&name], move || JoinRows {
            layout: layout.clone(),
            ids: EventIds::default(),
        });

        if is_table {
            StreamOrTable::Rows(self.build_result_table(&results, "joined"))
        } else {
            StreamOrTable::Events(results)
        }
    }

    /// Builds one side of the join as changes that are keyed by the join key. `input` is the index of the side.
    fn build_join_changes(
        &mut self,
        join: &UnboundedJoin,
        input: u8,
        is_outer: bool,
    ) -> KStream<SerializedKey, RowChange> {
        let side = usize::from(input);
        let key_exprs = join.key_exprs[side].clone();
        let filters = join.filters[side].clone();

        let flow = self.build_relation(&join.sides[side]);
        self.build_changes(flow, input, move |row: &Row| {
            if !filters.iter().all(|test| test.is_true(&row.0)) {
                return Route::Filtered;
            }

            let key = encode_join_key(&key_exprs, row);
            // An outer side emits a row even if it can never have a match.
            if is_outer || key[0] == MATCHABLE {
                Route::To(KeyedRow {
                    key,
                    row: row.clone(),
                })
            } else {
                Route::NullKey
            }
        })
    }
}

/// Returns [`MATCHABLE`] or [`UNMATCHABLE`], followed by the values of `key_exprs`.
fn encode_join_key(key_exprs: &[Expr], Row(row): &Row) -> SerializedKey {
    let mut key = vec![MATCHABLE];

    for expr in key_exprs {
        let value = expr.eval_or_null(row);
        if value.is_null() {
            key[0] = UNMATCHABLE;
        }
        write_sortable(&value, ASCENDING, &mut key);
    }

    key
}

/// Each array has the left side first.
struct JoinLayout {
    widths: [usize; 2],
    /// Whether the side's rows are also emitted if they have no match.
    is_outer: [bool; 2],
    is_table: bool,
    condition: Option<Expr>,
    rows: KeyValueStore<Vec<u8>, Row>,
}

/// Orders a pair as (left, right). `own` belongs to `side`.
fn by_side<T>(side: usize, own: T, other: T) -> [T; 2] {
    if side == 0 {
        [own, other]
    } else {
        [other, own]
    }
}

impl JoinLayout {
    /// Concatenates two rows. A missing row is passed as an empty one, and is padded with `NULL`.
    fn combine(&self, [left, right]: [&[Value]; 2]) -> Row {
        let mut row = Vec::with_capacity(self.widths[0] + self.widths[1]);
        row.extend_from_slice(left);
        row.resize(self.widths[0], Value::Null);
        row.extend_from_slice(right);
        row.resize(self.widths[0] + self.widths[1], Value::Null);
        Row(row)
    }

    /// Returns the key of the result for the rows with the given IDs. A stream of results has no key.
    fn result_key(&self, join_key: &[u8], ids: [Option<&[u8]>; 2]) -> Option<SerializedKey> {
        if !self.is_table {
            return None;
        }

        let mut key = join_key.to_vec();
        for id in ids {
            key.push(u8::from(id.is_some()));
            write_terminated(id.unwrap_or_default(), &mut key);
        }
        Some(key)
    }

    /// Joins a new row of `side` with each stored row of the other side. Returns the number of matches.
    fn join_row(
        &self,
        context: &mut Context<'_, '_>,
        join_key: &[u8],
        side: usize,
        (id, row): IdentifiedRow<'_>,
        headers: &Headers,
    ) -> Result<i64, TaskError> {
        let prefix = [join_key, &[(1 - side) as u8][..]].concat();
        let arrival = Arrival {
            join_key,
            side,
            id,
            row,
            headers,
        };

        let mut match_count = 0;
        let mut after = None::<Vec<u8>>;
        loop {
            let mut batch =
                context.scan_prefix(&self.rows, &prefix, after.as_deref(), SCAN_BATCH_ROWS);

            for (key, stored) in &batch {
                let is_match = self.join_pair(context, &arrival, key, stored)?;
                if is_match {
                    match_count += 1;
                }
            }

            if batch.len() < SCAN_BATCH_ROWS {
                return Ok(match_count);
            }
            after = batch.pop().map(|(key, _)| key);
        }
    }

    /// Emits the result of a new row and the other side's store entry `key`, if they match. Returns whether they do.
    fn join_pair(
        &self,
        context: &mut Context<'_, '_>,
        arrival: &Arrival<'_>,
        key: &Vec<u8>,
        stored: &[u8],
    ) -> Result<bool, TaskError> {
        let &Arrival {
            join_key,
            side,
            id,
            row,
            headers,
        } = arrival;
        let other_side = 1 - side;
        // The join key and one byte for the side precede the ID.
        let other_id = &key[join_key.len() + 1..];

        let Row(stored) = Row::decode(stored).map_err(TaskError::Row)?;
        let [
            other @ ..,
            Value::BigInt(other_time),
            Value::BigInt(other_matches),
        ] = &stored[..]
        else {
            unreachable!("a stored row should have a suffix")
        };

        let joined = self.combine(by_side(side, row, other));
        if let Some(condition) = &self.condition
            && !condition.is_true(&joined.0)
        {
            return Ok(false);
        }

        if self.is_outer[other_side] && *other_matches == 0 {
            // The other row was emitted as unmatched, so withdraw that result.
            let unmatched_ids = by_side(other_side, Some(other_id), None);
            context.forward(&self.result_key(join_key, unmatched_ids), &None)?;
            // The count is only compared with zero, so later matches do not update it.
            context.put(&self.rows, key, Some(&stored_row(other, *other_time, 1)));
        }

        let result_key = self.result_key(join_key, by_side(side, Some(id), Some(other_id)));
        let timestamp = context.timestamp().max(Timestamp(*other_time));
        context.forward_with_timestamp(&result_key, &Some(joined), timestamp, headers)?;
        Ok(true)
    }
}

fn stored_row(row: &[Value], timestamp_ms: i64, match_count: i64) -> Row {
    let suffix = [timestamp_ms, match_count].map(Value::BigInt);

    Row([row, &suffix[..]].concat())
}

struct JoinRows {
    layout: Arc<JoinLayout>,
    ids: EventIds,
}

impl Processor<SerializedKey, RowChange> for JoinRows {
    type Key = Option<SerializedKey>;
    type Value = Option<Row>;

    /// Joins an event with the stored rows of the other side, and stores it. On an outer side, an event without a match
    /// is emitted on its own.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, RowChange>,
    ) -> Result<(), TaskError> {
        let layout = &*self.layout;
        let change = record.value;
        let Some(join_key) = record.key else {
            context.report_skip(SkipReason::NullKey);
            return Ok(());
        };

        let side = usize::from(change.input);
        let id = self.ids.id_of(context, &layout.rows, change)?;
        let Row(row) = change.new.as_ref().expect("an event should have a row");

        let mut match_count = 0;
        // A key that contains NULL equals no other key, so its row is neither joined nor stored.
        if join_key[0] == MATCHABLE {
            match_count = layout.join_row(context, join_key, side, (&id, row), record.headers)?;

            let key = [&join_key[..], &[change.input][..], &id[..]].concat();
            let stored = stored_row(row, record.timestamp.0, match_count);
            context.put(&layout.rows, &key, Some(&stored));
        }

        if match_count > 0 || !layout.is_outer[side] {
            return Ok(());
        }

        let key = layout.result_key(join_key, by_side(side, Some(&id[..]), None));
        let unmatched = layout.combine(by_side(side, &row[..], &[][..]));
        context.forward(&key, &Some(unmatched))
    }
}
