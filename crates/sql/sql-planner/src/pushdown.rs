//! Predicate pushdown: determines which records of a topic a transient query must read.
//!
//! A key lookup needs only one row, and a lower bound on the timestamp or offset lets the query skip earlier records.
//! The query's conditions are still applied to every record that is read, so the computed bounds may include extra
//! records but must never exclude a matching one.

use crate::cast::{cast, is_implicit_cast};
use crate::expr::{ComparisonOp, Expr, ExprKind};
use crate::planner::plan::Plan;
use crate::planner::query::TransientQuery;
use crate::planner::reader::split_window_suffix;
use crate::planner::relation::RelationNode;
use crate::source::Source;
use crate::types::Type;
use crate::value::Value;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of keys that a query can look up individually. If the conditions match more keys, the query reads all
/// rows instead.
const KEYS_MAX: usize = 1000;

/// Specifies which records a query needs to read from one stream or table.
#[derive(Clone, Debug)]
pub struct ReadFilter {
    /// The stream or table.
    pub source: Arc<Source>,
    /// The keys that the query needs, in the form returned by [`Source::canonical_key`] but without a window suffix.
    /// `None` means that all keys are needed.
    pub keys: Option<Vec<Vec<u8>>>,
    /// The earliest required record timestamp, in milliseconds since the Unix epoch.
    pub min_timestamp_ms: Option<i64>,
    /// The single partition that the query needs to read, or `None` if it needs all partitions.
    pub partition: Option<i32>,
    /// The range of offsets that the query needs to read.
    pub offsets: Range<i64>,
}

impl ReadFilter {
    fn unfiltered(source: &Arc<Source>) -> ReadFilter {
        ReadFilter { source: source.clone(), keys: None, min_timestamp_ms: None, partition: None, offsets: 0..i64::MAX }
    }

    /// Narrows the filter using a comparison between a pseudo column and `value`. `column` is 0 for `ROWTIME`, 1 for
    /// `ROWPARTITION` and 2 for `ROWOFFSET`.
    fn apply_bound(&mut self, column: usize, comparison: ComparisonOp, value: i64) {
        let (from, to) = match comparison {
            ComparisonOp::Equal => (value, value.saturating_add(1)),
            ComparisonOp::Greater => (value.saturating_add(1), i64::MAX),
            ComparisonOp::GreaterOrEqual => (value, i64::MAX),
            ComparisonOp::Less => (0, value),
            ComparisonOp::LessOrEqual => (0, value.saturating_add(1)),
            ComparisonOp::NotEqual => return,
        };
        match column {
            // Use a `ROWTIME` bound only if `ROWTIME` is the Kafka record timestamp. A timestamp extracted from a
            // column cannot be used to seek in the log.
            0 if self.source.time.is_none() && from > 0 => {
                self.min_timestamp_ms = self.min_timestamp_ms.max(Some(from))
            }
            1 if comparison == ComparisonOp::Equal => self.partition = i32::try_from(value).ok(),
            2 => self.offsets = self.offsets.start.max(from)..self.offsets.end.min(to),
            _ => {}
        }
    }
}

impl TransientQuery {
    /// Returns one filter for each of the query's sources, which specifies the records that the query needs to read
    /// from that source.
    #[must_use]
    pub fn read_filters(&self) -> Vec<ReadFilter> {
        let relation = &self.plan.relation;
        let windows =
            if let RelationNode::LatestWindowPerKey(windows) = &relation.node { &windows.node } else { &relation.node };
        let RelationNode::Source(source, _) = windows else {
            return relation.sources().iter().map(ReadFilter::unfiltered).collect();
        };
        let mut needed = ReadFilter::unfiltered(source);
        let mut tests = Vec::new();
        self.plan.filter.iter().for_each(|test| collect_conjuncts(test, &mut tests));
        // Do not narrow the read by conditions on pseudo columns such as `ROWTIME` if the query selects the latest
        // window of each key. Finding the latest window requires reading the whole log.
        let declared_count = if relation.window == source.window { source.columns.len() } else { usize::MAX };
        for (column, comparison, value) in tests.iter().filter_map(|test| as_column_comparison(test)) {
            if let Some(value) = value.as_i64().filter(|_| column >= declared_count) {
                needed.apply_bound(column - declared_count, comparison, value);
            }
        }
        needed.keys = allowed_keys(source, &tests);
        vec![needed]
    }
}

impl Plan {
    /// If the plan is a lookup of a single row, returns the key to look up. That is the case when the plan reads one
    /// table and its conditions specify exactly one value for every key column.
    pub(crate) fn point_lookup_key(&self) -> Option<Vec<u8>> {
        let RelationNode::Source(source, _) = &self.relation.node else { return None };
        let mut tests = Vec::new();
        collect_conjuncts(self.filter.as_ref()?, &mut tests);
        let is_by_key = source.is_table && source.window.is_none() && self.group.is_none();
        allowed_keys(source, &tests).filter(|keys| is_by_key && keys.len() == 1)?.pop()
    }
}

/// Collects the conjuncts of an `AND` expression.
fn collect_conjuncts<'e>(test: &'e Expr, found: &mut Vec<&'e Expr>) {
    match &test.kind {
        ExprKind::And(a, b) => {
            collect_conjuncts(a, found);
            collect_conjuncts(b, found);
        }
        _ => found.push(test),
    }
}

/// Returns the serialized keys of all rows that can satisfy the conditions in `tests`. Returns `None` if all rows must
/// be read.
fn allowed_keys(source: &Source, tests: &[&Expr]) -> Option<Vec<Vec<u8>>> {
    let mut rows: Vec<Vec<Value>> = vec![Vec::new()];
    if source.key_column_count() == 0 {
        return None;
    }
    for column in 0..source.key_column_count() {
        let values = tests.iter().find_map(|test| allowed_values(test, column))?;
        rows = rows
            .iter()
            .flat_map(|row| values.iter().map(|value| [&row[..], std::slice::from_ref(value)].concat()))
            .collect();
        if rows.len() > KEYS_MAX {
            return None;
        }
    }
    let key_layout = source.key.internal_key_layout();
    Some(rows.iter().filter_map(|row| key_layout.encode_without_schema(row)).collect())
}

/// Returns the values that column `target_column` can have in a row that satisfies the condition `test`, if they can be
/// listed.
fn allowed_values(test: &Expr, target_column: usize) -> Option<Vec<Value>> {
    if let ExprKind::InSortedList(value, all) = &test.kind {
        return (value.as_column() == Some(target_column) && has_canonical_encoding(&value.ty)).then(|| all.to_vec());
    }
    if let ExprKind::In(value, list) = &test.kind {
        let is_plain = value.as_column() == Some(target_column)
            && has_canonical_encoding(&value.ty)
            && list.iter().all(is_constant);
        return is_plain.then(|| list.iter().map(|item| item.eval_or_null(&[])).collect());
    }
    match as_column_comparison(test)? {
        (column, ComparisonOp::Equal, value) if column == target_column => Some(vec![value]),
        _ => None,
    }
}

/// Returns whether equal values of this type always serialize to the same key bytes. Floating-point values do not: for
/// example, 0.0 and -0.0 are equal but serialize differently.
fn has_canonical_encoding(ty: &Type) -> bool {
    matches!(ty, Type::Int | Type::BigInt | Type::String | Type::Boolean | Type::Date | Type::Time | Type::Timestamp)
}

/// If `test` compares a column with a constant, returns the column index, the operator, and the constant converted to
/// the column's type.
fn as_column_comparison(test: &Expr) -> Option<(usize, ComparisonOp, Value)> {
    let ExprKind::Compare(comparison, a, b) = &test.kind else { return None };
    let ((column, ty), comparison, constant) = match (referenced_column(a), referenced_column(b)) {
        (Some(column), None) => (column, *comparison, b),
        (None, Some(column)) => (column, swap_operands(*comparison), a),
        _ => return None,
    };
    if !is_constant(constant) || !has_canonical_encoding(ty) {
        return None;
    }
    let value = constant.eval_or_null(&[]);
    let converted = cast(&value, &constant.ty, ty)?;
    let is_exact = cast(&converted, ty, &constant.ty)? == value;
    is_exact.then_some((column, comparison, converted))
}

/// Returns the index and type of the column that an expression refers to. The expression must be a column reference,
/// optionally wrapped in a widening cast.
fn referenced_column(expression: &Expr) -> Option<(usize, &Type)> {
    match &expression.kind {
        ExprKind::Column(at) => Some((*at, &expression.ty)),
        ExprKind::Cast(inner) if is_implicit_cast(&inner.ty, &expression.ty) => Some((inner.as_column()?, &inner.ty)),
        _ => None,
    }
}

fn is_constant(expression: &Expr) -> bool {
    match &expression.kind {
        ExprKind::Literal(_) | ExprKind::Now(_) => true,
        ExprKind::Cast(a) | ExprKind::Negate(a) => is_constant(a),
        ExprKind::Arithmetic(_, a, b) => is_constant(a) && is_constant(b),
        _ => false,
    }
}

/// Returns the comparison that applies when the operands are swapped.
fn swap_operands(comparison: ComparisonOp) -> ComparisonOp {
    match comparison {
        ComparisonOp::Less => ComparisonOp::Greater,
        ComparisonOp::LessOrEqual => ComparisonOp::GreaterOrEqual,
        ComparisonOp::Greater => ComparisonOp::Less,
        ComparisonOp::GreaterOrEqual => ComparisonOp::LessOrEqual,
        same @ (ComparisonOp::Equal | ComparisonOp::NotEqual) => same,
    }
}

impl Source {
    /// Returns a record key in canonical form, followed by its window suffix. Equal keys yield equal bytes. Returns
    /// `None` if the bytes are not a valid key of this source.
    #[must_use]
    pub fn canonical_key(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (bare, _) = split_window_suffix(key, self.window)?;
        let mut values = vec![Value::Null; self.key_column_count()];
        self.key.decode(bare, |_| true, |at, value| values[at] = value)?;
        let mut plain = self.key.internal_key_layout().encode_without_schema(&values)?;
        plain.extend_from_slice(&key[bare.len()..]);
        Some(plain)
    }

    /// Returns the key with these column values, in the form of [`Source::canonical_key`] but without a window suffix.
    #[must_use]
    pub fn lookup_key(&self, values: &[Value]) -> Option<Vec<u8>> {
        self.key.internal_key_layout().encode_without_schema(values)
    }

    /// Returns the length in bytes of the window suffix of each key.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        match self.window {
            None => 0,
            Some(crate::KeyWindowType::Time(_)) => 8,
            Some(crate::KeyWindowType::Session) => 16,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Catalog, ReadFilter, StatementOutcome};

    fn read_filter_for(condition: &str) -> ReadFilter {
        let mut catalog = Catalog::new(|| 1_000);
        let declared = "CREATE TABLE t (id BIGINT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON')";
        catalog.execute(declared).expect("the table should be declared");
        match catalog.execute(&format!("SELECT * FROM t WHERE {condition}")) {
            Ok(StatementOutcome::RunTransientQuery(query)) => query.read_filters().remove(0),
            other => panic!("{condition}: {other:?}"),
        }
    }

    #[test]
    fn key_conditions_narrow_read_to_matching_keys() {
        let key = |id: i64| id.to_be_bytes().to_vec();
        for condition in ["id = 7", "7 = id AND n > 3", "n > 3 AND (id = '7' AND n < 9)", "id IN (7)", "id = 14 / 2"] {
            assert_eq!(read_filter_for(condition).keys, Some(vec![key(7)]), "{condition}");
        }
        assert_eq!(read_filter_for("id IN (1, 2)").keys, Some(vec![key(1), key(2)]));
        for condition in ["id = 7 OR n = 1", "id > 7", "NOT id = 7", "id + 1 = 7", "n = 7", "id = 7.5"] {
            assert_eq!(read_filter_for(condition).keys, None, "{condition}");
        }
    }

    #[test]
    fn time_partition_and_offset_conditions_narrow_read() {
        assert_eq!(read_filter_for("ROWTIME >= 5 AND ROWTIME > 6").min_timestamp_ms, Some(7));
        assert_eq!(read_filter_for("ROWTIME > UNIX_TIMESTAMP() - 400").min_timestamp_ms, Some(601));
        assert_eq!(read_filter_for("ROWTIME >= '1970-01-01T00:00:01'").min_timestamp_ms, Some(1_000));
        assert_eq!(read_filter_for("ROWTIME < 5").min_timestamp_ms, None);
        let filter = read_filter_for("ROWPARTITION = 3 AND ROWOFFSET >= 10 AND ROWOFFSET < 20");
        assert_eq!((filter.partition, filter.offsets), (Some(3), 10..20));
    }
}
