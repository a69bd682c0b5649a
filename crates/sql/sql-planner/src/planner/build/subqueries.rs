//! Subqueries in continuous queries: each outer row is looked up in a table that materializes the subquery's result.

use super::{PlanTopologyBuilder, RowStream, RowTable, SerializedKey, StreamOrTable, eval_key};
use crate::planner::relation::{Subquery, SubqueryLookup};
use crate::value::{Row, Value};
use streams_dsl::Precedence;

impl PlanTopologyBuilder<'_> {
    /// Builds the lookup for a subquery in an expression. Returns the rows of the outer query, with their keys
    /// unchanged and the subquery's result appended as an extra column.
    pub(super) fn build_subquery(&mut self, subquery: &Subquery) -> StreamOrTable {
        let (table, outer) = self.build_join_sides(|builder| {
            (
                builder.build_subquery_table(subquery),
                builder.build_relation(&subquery.outer),
            )
        });
        let width = subquery.outer.columns.len();
        match &subquery.lookup {
            SubqueryLookup::Contains { value, key, .. } => {
                let (key, by) = (key.clone(), [value.clone()]);
                let is_found = |found: Option<&Row>| Value::Boolean(found.is_some());
                append_lookup_column(
                    self,
                    outer,
                    &table,
                    width,
                    move |row| eval_key(&key, &by, &row.0),
                    is_found,
                )
            }
            SubqueryLookup::Scalar { key, default } => {
                let (key, default) = (key.clone(), default.clone());
                let value =
                    move |found: Option<&Row>| found.map_or(&default, |row| &row.0[0]).clone();
                append_lookup_column(
                    self,
                    outer,
                    &table,
                    width,
                    move |_| Some(key.clone()),
                    value,
                )
            }
        }
    }

    /// Builds the table that holds a subquery's results, keyed so that rows of the outer query can look them up.
    fn build_subquery_table(&mut self, subquery: &Subquery) -> RowTable {
        match (self.build_relation(&subquery.inner), &subquery.lookup) {
            (
                flow,
                SubqueryLookup::Contains {
                    key,
                    dedup_expr: Some(item),
                    ..
                },
            ) => {
                let (key, by) = (key.clone(), [item.clone()]);
                self.build_distinct_table(flow, move |row| eval_key(&key, &by, &row.0))
            }
            (StreamOrTable::Rows(rows), _) => rows,
            (StreamOrTable::Events(_), _) => {
                unreachable!("only a table can be looked up by its own key")
            }
        }
    }
}

/// Looks up each row of the outer query in `table`, and appends a column that the `column` callback computes from the
/// matching row. Before that, each row is padded to `width` columns, because rows are empty if the query uses none of
/// their columns.
fn append_lookup_column(
    builder: &mut PlanTopologyBuilder<'_>,
    outer: StreamOrTable,
    table: &RowTable,
    width: usize,
    probe: impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + 'static,
    column: impl Fn(Option<&Row>) -> Value + Send + Sync + 'static,
) -> StreamOrTable {
    match outer {
        StreamOrTable::Rows(rows) => {
            let joined =
                move |row: &Row, found: Option<&Row>| append_column(row, width, column(found));
            StreamOrTable::Rows(rows.left_join_foreign_key(
                table,
                move |_: &SerializedKey, row: &Row| probe(row),
                joined,
            ))
        }
        StreamOrTable::Events(events) => {
            let joined = move |row: &Row, found: Option<&Row>| {
                Some(append_column(row, width + 1, column(found)))
            };
            let probes = builder.partition_in_order(
                rekey_by_lookup_key(&events, width, probe),
                Precedence::Stream,
            );
            StreamOrTable::Events(restore_original_key(
                &probes.left_join_table(table, joined),
                width,
            ))
        }
    }
}

/// Rekeys records by the key with which they look up the subquery's table. The original key is appended to the row as
/// an extra column, so that it can be restored.
fn rekey_by_lookup_key(
    events: &RowStream,
    width: usize,
    probe: impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + 'static,
) -> RowStream {
    events.flat_map(move |key, row| {
        let original_key = key.map_or(Value::Null, |key| Value::Bytes(key.as_slice().into()));
        row.as_ref()
            .map(|row| (probe(row), Some(append_column(row, width, original_key))))
    })
}

/// Undoes [`rekey_by_lookup_key`].
fn restore_original_key(events: &RowStream, width: usize) -> RowStream {
    events.map(move |_, row| {
        let mut row = row.clone();
        match row.as_mut().map(|row| row.0.remove(width)) {
            Some(Value::Bytes(key)) => (Some(key.to_vec()), row),
            _ => (None, row),
        }
    })
}

fn append_column(row: &Row, width: usize, value: Value) -> Row {
    let mut values = Vec::with_capacity(width + 1);
    values.extend_from_slice(&row.0);
    values.resize(width, Value::Null);
    values.push(value);
    Row(values)
}
