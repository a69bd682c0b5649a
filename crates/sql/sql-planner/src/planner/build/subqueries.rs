//! Subqueries in continuous queries: each outer row is looked up in a table that materializes the subquery's result.

use super::{Builder, Events, Flow, Key, Rows, key_of};
use crate::planner::relation::{Subquery, SubqueryLookup};
use crate::value::{Row, Value};

impl Builder<'_> {
    /// Returns the outer rows under their original keys, with the subquery's result as an additional column.
    pub(super) fn subquery(&mut self, subquery: &Subquery) -> Flow {
        let (table, outer) = self.joining(|builder| (builder.inner(subquery), builder.relation(&subquery.outer)));
        let width = subquery.outer.columns.len();
        match &subquery.probe {
            SubqueryLookup::Contains { value, key, .. } => {
                let (key, by) = (key.clone(), [value.clone()]);
                let is_found = |found: Option<&Row>| Value::Boolean(found.is_some());
                look_up(outer, &table, width, move |row| key_of(&key, &by, &row.0), is_found)
            }
            SubqueryLookup::Only { key, otherwise } => {
                let (key, otherwise) = (key.clone(), otherwise.clone());
                let value = move |found: Option<&Row>| found.map_or(&otherwise, |row| &row.0[0]).clone();
                look_up(outer, &table, width, move |_| Some(key.clone()), value)
            }
        }
    }

    /// Builds the subquery's table, keyed by the lookup key.
    fn inner(&mut self, subquery: &Subquery) -> Rows {
        match (self.relation(&subquery.inner), &subquery.probe) {
            (flow, SubqueryLookup::Contains { key, distinct: Some(item), .. }) => {
                let (key, by) = (key.clone(), [item.clone()]);
                self.distinct_rows(flow, move |row| key_of(&key, &by, &row.0))
            }
            (Flow::Rows(rows), _) => rows,
            (Flow::Events(_), _) => unreachable!("only a table is looked up by its own key"),
        }
    }
}

/// Appends `column` to each row. `width` is the number of preceding columns; a row with no used columns arrives empty.
fn look_up(
    outer: Flow,
    table: &Rows,
    width: usize,
    probe: impl Fn(&Row) -> Option<Key> + Send + Sync + 'static,
    column: impl Fn(Option<&Row>) -> Value + Send + Sync + 'static,
) -> Flow {
    match outer {
        Flow::Rows(rows) => {
            let joined = move |row: &Row, found: Option<&Row>| appended(row, width, column(found));
            Flow::Rows(rows.left_join_foreign_key(table, move |_: &Key, row: &Row| probe(row), joined))
        }
        Flow::Events(events) => {
            let joined = move |row: &Row, found: Option<&Row>| Some(appended(row, width + 1, column(found)));
            Flow::Events(with_own_key(&by_probe(&events, width, probe).left_join_table(table, joined), width))
        }
    }
}

/// Rekeys records by their lookup key. The original key is carried in an additional last column.
fn by_probe(events: &Events, width: usize, probe: impl Fn(&Row) -> Option<Key> + Send + Sync + 'static) -> Events {
    events.flat_map(move |key, row| {
        let own = key.map_or(Value::Null, |key| Value::Bytes(key.as_slice().into()));
        row.as_ref().map(|row| (probe(row), Some(appended(row, width, own))))
    })
}

/// Undoes [`by_probe`].
fn with_own_key(events: &Events, width: usize) -> Events {
    events.map(move |_, row| {
        let mut row = row.clone();
        match row.as_mut().map(|row| row.0.remove(width)) {
            Some(Value::Bytes(key)) => (Some(key.to_vec()), row),
            _ => (None, row),
        }
    })
}

fn appended(row: &Row, width: usize, value: Value) -> Row {
    let mut values = Vec::with_capacity(width + 1);
    values.extend_from_slice(&row.0);
    values.resize(width, Value::Null);
    values.push(value);
    Row(values)
}
