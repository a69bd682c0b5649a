//! Predicate pushdown: determines which records of a topic a transient query must read.
//!
//! A key lookup needs one row, and a condition on time or offset lets the read start there. The query's conditions are
//! still applied to everything that is read, so the bounds may be too wide but must never be too narrow.

use crate::cast::{cast, is_implicit};
use crate::expr::{Comparison, Expr, Kind};
use crate::planner::plan::Plan;
use crate::planner::query::Answer;
use crate::planner::reader::without_window;
use crate::planner::relation::Node;
use crate::source::Source;
use crate::types::Type;
use crate::value::Value;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of keys in a lookup. With more keys, all rows are read.
const KEYS_MAX: usize = 1000;

/// The records that a query needs from one source.
#[derive(Clone, Debug)]
pub struct Needed {
    /// The stream or table.
    pub source: Arc<Source>,
    /// The required keys without window suffix, as returned by [`Source::plain_key`]. `None` means all keys.
    pub keys: Option<Vec<Vec<u8>>>,
    /// The earliest required record timestamp, in milliseconds since the Unix epoch.
    pub since: Option<i64>,
    /// The only required partition, if any.
    pub partition: Option<i32>,
    /// The required offset range.
    pub offsets: Range<i64>,
}

impl Needed {
    fn all(source: &Arc<Source>) -> Needed {
        Needed { source: source.clone(), keys: None, since: None, partition: None, offsets: 0..i64::MAX }
    }

    /// Applies a bound on a pseudo column: 0 is the timestamp, 1 the partition and 2 the offset.
    fn bound(&mut self, column: usize, comparison: Comparison, value: i64) {
        let (from, to) = match comparison {
            Comparison::Equal => (value, value.saturating_add(1)),
            Comparison::Greater => (value.saturating_add(1), i64::MAX),
            Comparison::GreaterOrEqual => (value, i64::MAX),
            Comparison::Less => (0, value),
            Comparison::LessOrEqual => (0, value.saturating_add(1)),
            Comparison::NotEqual => return,
        };
        match column {
            // A timestamp extracted from a column says nothing about the position in the log.
            0 if self.source.time.is_none() && from > 0 => self.since = self.since.max(Some(from)),
            1 if comparison == Comparison::Equal => self.partition = i32::try_from(value).ok(),
            2 => self.offsets = self.offsets.start.max(from)..self.offsets.end.min(to),
            _ => {}
        }
    }
}

impl Answer {
    /// Returns the records that the query needs from each of its sources.
    #[must_use]
    pub fn needs(&self) -> Vec<Needed> {
        let relation = &self.plan.relation;
        let windows = if let Node::Latest(windows) = &relation.node { &windows.node } else { &relation.node };
        let Node::Source(source, _) = windows else {
            return relation.sources().iter().map(Needed::all).collect();
        };
        let mut needed = Needed::all(source);
        let mut tests = Vec::new();
        self.plan.filter.iter().for_each(|test| conditions(test, &mut tests));
        // The latest window cannot be determined from only part of the log.
        let own = if relation.window == source.window { source.columns.len() } else { usize::MAX };
        for (column, comparison, value) in tests.iter().filter_map(|test| compared(test)) {
            if let Some(value) = value.as_i64().filter(|_| column >= own) {
                needed.bound(column - own, comparison, value);
            }
        }
        needed.keys = keys(source, &tests);
        vec![needed]
    }
}

impl Plan {
    /// Returns the key of the only possible result row, if the plan reads one table and its conditions fix the whole
    /// key.
    pub(crate) fn only_key(&self) -> Option<Vec<u8>> {
        let Node::Source(source, _) = &self.relation.node else { return None };
        let mut tests = Vec::new();
        conditions(self.filter.as_ref()?, &mut tests);
        let is_by_key = source.is_table && source.window.is_none() && self.group.is_none();
        keys(source, &tests).filter(|keys| is_by_key && keys.len() == 1)?.pop()
    }
}

/// Collects the conjuncts of an `AND` expression.
fn conditions<'e>(test: &'e Expr, found: &mut Vec<&'e Expr>) {
    match &test.kind {
        Kind::And(a, b) => {
            conditions(a, found);
            conditions(b, found);
        }
        _ => found.push(test),
    }
}

/// Returns the serialized keys that the conditions allow, or `None` if all rows must be read.
fn keys(source: &Source, tests: &[&Expr]) -> Option<Vec<Vec<u8>>> {
    let mut rows: Vec<Vec<Value>> = vec![Vec::new()];
    if source.keys() == 0 {
        return None;
    }
    for column in 0..source.keys() {
        let values = tests.iter().find_map(|test| values_of(test, column))?;
        rows = rows
            .iter()
            .flat_map(|row| values.iter().map(|value| [&row[..], std::slice::from_ref(value)].concat()))
            .collect();
        if rows.len() > KEYS_MAX {
            return None;
        }
    }
    let own = source.key.own();
    Some(rows.iter().filter_map(|row| own.encode(row)).collect())
}

/// Returns the values that a condition allows for column `wanted`.
fn values_of(test: &Expr, wanted: usize) -> Option<Vec<Value>> {
    if let Kind::Among(value, all) = &test.kind {
        return (value.as_column() == Some(wanted) && has_one_form(&value.of)).then(|| all.to_vec());
    }
    if let Kind::In(value, list) = &test.kind {
        let is_plain = value.as_column() == Some(wanted) && has_one_form(&value.of) && list.iter().all(is_constant);
        return is_plain.then(|| list.iter().map(|item| item.value(&[])).collect());
    }
    match compared(test)? {
        (column, Comparison::Equal, value) if column == wanted => Some(vec![value]),
        _ => None,
    }
}

/// Returns whether equal values of this type always serialize to equal key bytes. This is not true for 0.0 and -0.0,
/// for example.
fn has_one_form(of: &Type) -> bool {
    matches!(of, Type::Int | Type::BigInt | Type::String | Type::Boolean | Type::Date | Type::Time | Type::Timestamp)
}

/// Matches a comparison of a column with a constant. The constant is returned in the column's type.
fn compared(test: &Expr) -> Option<(usize, Comparison, Value)> {
    let Kind::Compare(comparison, a, b) = &test.kind else { return None };
    let ((column, of), comparison, constant) = match (column_in(a), column_in(b)) {
        (Some(column), None) => (column, *comparison, b),
        (None, Some(column)) => (column, turned(*comparison), a),
        _ => return None,
    };
    if !is_constant(constant) || !has_one_form(of) {
        return None;
    }
    let value = constant.value(&[]);
    let own = cast(&value, &constant.of, of)?;
    let is_exact = cast(&own, of, &constant.of)? == value;
    is_exact.then_some((column, comparison, own))
}

/// Returns the column that an expression refers to, looking through a widening cast.
fn column_in(expression: &Expr) -> Option<(usize, &Type)> {
    match &expression.kind {
        Kind::Column(at) => Some((*at, &expression.of)),
        Kind::Cast(inner) if is_implicit(&inner.of, &expression.of) => Some((inner.as_column()?, &inner.of)),
        _ => None,
    }
}

fn is_constant(expression: &Expr) -> bool {
    match &expression.kind {
        Kind::Literal(_) | Kind::Now(_) => true,
        Kind::Cast(a) | Kind::Negate(a) => is_constant(a),
        Kind::Arithmetic(_, a, b) => is_constant(a) && is_constant(b),
        _ => false,
    }
}

/// Returns the comparison that applies when the operands are swapped.
fn turned(comparison: Comparison) -> Comparison {
    match comparison {
        Comparison::Less => Comparison::Greater,
        Comparison::LessOrEqual => Comparison::GreaterOrEqual,
        Comparison::Greater => Comparison::Less,
        Comparison::GreaterOrEqual => Comparison::LessOrEqual,
        same @ (Comparison::Equal | Comparison::NotEqual) => same,
    }
}

impl Source {
    /// Returns a record key in canonical form, followed by its window suffix. Equal keys yield equal bytes. Returns
    /// `None` if the bytes are not a valid key of this source.
    #[must_use]
    pub fn plain_key(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (bare, _) = without_window(key, self.window)?;
        let mut values = vec![Value::Null; self.keys()];
        self.key.decode(bare, |_| true, |at, value| values[at] = value)?;
        let mut plain = self.key.own().encode(&values)?;
        plain.extend_from_slice(&key[bare.len()..]);
        Some(plain)
    }

    /// Returns the length in bytes of the window suffix of each key.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        match self.window {
            None => 0,
            Some(crate::Windowing::Time(_)) => 8,
            Some(crate::Windowing::Session) => 16,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Catalog, Needed, Outcome};

    fn needed(condition: &str) -> Needed {
        let mut catalog = Catalog::new(|| 1_000);
        let declared = "CREATE TABLE t (id BIGINT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON')";
        catalog.execute(declared).expect("a table");
        match catalog.execute(&format!("SELECT * FROM t WHERE {condition}")) {
            Ok(Outcome::Answer(answer)) => answer.needs().remove(0),
            other => panic!("{condition}: {other:?}"),
        }
    }

    #[test]
    fn key_conditions_narrow_read_to_matching_keys() {
        let key = |id: i64| id.to_be_bytes().to_vec();
        for condition in ["id = 7", "7 = id AND n > 3", "n > 3 AND (id = '7' AND n < 9)", "id IN (7)", "id = 14 / 2"] {
            assert_eq!(needed(condition).keys, Some(vec![key(7)]), "{condition}");
        }
        assert_eq!(needed("id IN (1, 2)").keys, Some(vec![key(1), key(2)]));
        for condition in ["id = 7 OR n = 1", "id > 7", "NOT id = 7", "id + 1 = 7", "n = 7", "id = 7.5"] {
            assert_eq!(needed(condition).keys, None, "{condition}");
        }
    }

    #[test]
    fn time_partition_and_offset_conditions_narrow_read() {
        assert_eq!(needed("ROWTIME >= 5 AND ROWTIME > 6").since, Some(7));
        assert_eq!(needed("ROWTIME > UNIX_TIMESTAMP() - 400").since, Some(601));
        assert_eq!(needed("ROWTIME >= '1970-01-01T00:00:01'").since, Some(1_000));
        assert_eq!(needed("ROWTIME < 5").since, None);
        let place = needed("ROWPARTITION = 3 AND ROWOFFSET >= 10 AND ROWOFFSET < 20");
        assert_eq!((place.partition, place.offsets), (Some(3), 10..20));
    }
}
