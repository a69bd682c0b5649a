//! Subqueries in continuous queries: each outer row is looked up in a table that materializes the subquery's result.

use super::{PlanTopologyBuilder, RowStream, RowTable, SerializedKey, StreamOrTable, eval_key};
use crate::planner::relation::{Subquery, SubqueryLookup};
use crate::value::{Row, Value};
use streams_dsl::Precedence;

impl PlanTopologyBuilder<'_> {
    /// Builds the lookup for a subquery in an expression. Returns the rows of the outer query, with their keys
    /// unchanged and the subquery's result appended as an extra column.
    pub(super) fn build_subquery(&mut self, subquery: &Subquery) -> StreamOrTable {
        let table = self.build_join_sides(|builder| builder.build_subquery_table(subquery));
        let outer = self.build_join_sides(|builder| builder.build_relation(&subquery.outer));
        let width = subquery.outer.columns.len();

        match &subquery.lookup {
            SubqueryLookup::Contains { value, key, .. } => {
                let layout = key.clone();
                let key_exprs = [value.clone()];

                let probe = move |row: &Row| eval_key(&layout, &key_exprs, &row.0);
                let has_match = |matched: Option<&Row>| Value::Boolean(matched.is_some());
                append_lookup_column(self, outer, &table, width, probe, has_match)
            }
            SubqueryLookup::Scalar { key, default } => {
                let key = key.clone();
                let default = default.clone();

                let probe = move |_: &Row| Some(key.clone());
                let value = move |matched: Option<&Row>| match matched {
                    Some(Row(values)) => values[0].clone(),
                    None => default.clone(),
                };
                append_lookup_column(self, outer, &table, width, probe, value)
            }
        }
    }

    /// Builds the table that holds a subquery's results, keyed so that rows of the outer query can look them up.
    fn build_subquery_table(&mut self, subquery: &Subquery) -> RowTable {
        let flow = self.build_relation(&subquery.inner);

        if let SubqueryLookup::Contains {
            key,
            dedup_expr: Some(item),
            ..
        } = &subquery.lookup
        {
            let layout = key.clone();
            let key_exprs = [item.clone()];
            return self
                .build_distinct_table(flow, move |row| eval_key(&layout, &key_exprs, &row.0));
        }

        match flow {
            StreamOrTable::Rows(rows) => rows,
            StreamOrTable::Events(_) => {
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
            let foreign_key = move |_: &SerializedKey, row: &Row| probe(row);
            let join =
                move |row: &Row, matched: Option<&Row>| append_column(row, width, column(matched));

            StreamOrTable::Rows(rows.left_join_foreign_key(table, foreign_key, join))
        }
        StreamOrTable::Events(events) => {
            let rekeyed = rekey_by_lookup_key(&events, width, probe);
            let rekeyed = builder.partition_in_order(rekeyed, Precedence::Stream);

            // The rekeyed rows have one more column, which holds the original key.
            let joined = rekeyed.left_join_table(table, move |row: &Row, matched: Option<&Row>| {
                Some(append_column(row, width + 1, column(matched)))
            });

            StreamOrTable::Events(restore_original_key(&joined, width))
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
