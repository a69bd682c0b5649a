//! Keys of rows: finds the key that a query's conditions select, and converts keys to their canonical form.

use crate::cast::{cast, is_implicit_cast};
use crate::expr::{ComparisonOp, Expr, ExprKind};
use crate::planner::plan::Plan;
use crate::planner::reader::split_window_suffix;
use crate::planner::relation::RelationNode;
use crate::source::Source;
use crate::types::Type;
use crate::value::Value;

/// Maximum number of keys that are listed for a condition.
const KEYS_MAX: usize = 1000;

impl Plan {
    /// If the plan is a lookup of a single row, returns the key to look up. That is the case when the plan reads one
    /// table and its conditions specify exactly one value for every key column.
    pub(crate) fn point_lookup_key(&self) -> Option<Vec<u8>> {
        let RelationNode::Source(source, _) = &self.relation.node else {
            return None;
        };
        let is_by_key = source.is_table && source.window.is_none() && self.group.is_none();

        let mut conjuncts = Vec::new();
        collect_conjuncts(self.filter.as_ref()?, &mut conjuncts);
        let mut keys = allowed_keys(source, &conjuncts)?;

        if is_by_key && keys.len() == 1 {
            keys.pop()
        } else {
            None
        }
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
    if source.key_column_count() == 0 {
        return None;
    }

    // Build every combination of the allowed values, one key column at a time.
    let mut rows: Vec<Vec<Value>> = vec![Vec::new()];
    for column in 0..source.key_column_count() {
        let values = tests.iter().find_map(|test| allowed_values(test, column))?;
        rows = append_each(&rows, &values);
        if rows.len() > KEYS_MAX {
            return None;
        }
    }

    let key_layout = source.key.internal_key_layout();
    Some(
        rows.iter()
            .filter_map(|row| key_layout.encode_without_schema(row))
            .collect(),
    )
}

/// Returns one row for each pair of a row and a value: the row with the value appended.
fn append_each(rows: &[Vec<Value>], values: &[Value]) -> Vec<Vec<Value>> {
    let mut combined = Vec::new();
    for row in rows {
        for value in values {
            combined.push([&row[..], std::slice::from_ref(value)].concat());
        }
    }

    combined
}

/// Returns the values that column `target_column` can have in a row that satisfies the condition `test`, if they can be
/// listed.
fn allowed_values(test: &Expr, target_column: usize) -> Option<Vec<Value>> {
    if let ExprKind::In(value, list) = &test.kind {
        let is_plain = value.as_column() == Some(target_column)
            && has_canonical_encoding(&value.ty)
            && list.iter().all(is_constant);
        if !is_plain {
            return None;
        }
        return Some(list.iter().map(|item| item.eval_or_null(&[])).collect());
    }

    match as_column_comparison(test)? {
        (column, ComparisonOp::Equal, value) if column == target_column => Some(vec![value]),
        _ => None,
    }
}

/// Returns whether equal values of this type always serialize to the same key bytes. Floating-point values do not: for
/// example, 0.0 and -0.0 are equal but serialize differently.
fn has_canonical_encoding(ty: &Type) -> bool {
    matches!(
        ty,
        Type::Int
            | Type::BigInt
            | Type::String
            | Type::Boolean
            | Type::Date
            | Type::Time
            | Type::Timestamp
    )
}

/// If `test` compares a column with a constant, returns the column index, the operator, and the constant converted to
/// the column's type.
fn as_column_comparison(test: &Expr) -> Option<(usize, ComparisonOp, Value)> {
    let ExprKind::Compare(comparison, a, b) = &test.kind else {
        return None;
    };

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
        ExprKind::Cast(inner) if is_implicit_cast(&inner.ty, &expression.ty) => {
            Some((inner.as_column()?, &inner.ty))
        }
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
        self.key
            .decode(bare, |_| true, |index, value| values[index] = value)?;

        let mut plain = self
            .key
            .internal_key_layout()
            .encode_without_schema(&values)?;
        plain.extend_from_slice(&key[bare.len()..]);
        Some(plain)
    }

    /// Returns the key with these column values, in the form of [`Source::canonical_key`] but without a window suffix.
    #[must_use]
    pub fn lookup_key(&self, values: &[Value]) -> Option<Vec<u8>> {
        self.key.internal_key_layout().encode_without_schema(values)
    }
}
