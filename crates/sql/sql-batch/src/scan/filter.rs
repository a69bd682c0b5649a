//! Filter pushdown: conditions that a scan checks before it decodes a record's value.
//!
//! DataFusion applies each condition again to the rows, so a condition may accept too much but never too little. Key
//! conditions never select partitions, because the producer's partitioner is unknown.

use super::reader::PartitionRange;
use crate::scan::columns::{Origin, ScanColumn};
use datafusion::logical_expr::{Expr, Operator};
use datafusion::scalar::ScalarValue;
use sql_planner::{Cell, RecordDecoder, Source, Type, Value};
use std::collections::BTreeSet;

/// The conditions of a scan, all of which must hold.
#[derive(Debug)]
pub(super) struct ScanFilter {
    conditions: Vec<Condition>,
    /// The filters as text, for `EXPLAIN`.
    pub(super) descriptions: Vec<String>,
}

/// A condition on one column.
#[derive(Debug)]
pub(super) struct Condition {
    origin: Origin,
    allowed: Allowed,
}

#[derive(Debug)]
enum Allowed {
    /// Integers between two inclusive bounds.
    Between(i64, i64),
    Integers(BTreeSet<i64>),
    Strings(BTreeSet<String>),
}

impl Condition {
    /// Returns the condition for a filter, or `None` if the scan cannot apply it.
    pub(super) fn new(filter: &Expr, source: &Source, columns: &[ScanColumn]) -> Option<Condition> {
        let (name, allowed) = parse(filter)?;
        let column = columns.iter().find(|column| column.name == name)?;

        let is_supported = match column.origin {
            Origin::Key(_) => {
                // The scan compares the decoded key, so a view's column must have exactly the key's type.
                let is_recorded_exactly = column.data_type == crate::arrow_type(&column.ty);
                is_recorded_exactly && matches!(column.ty, Type::Int | Type::BigInt | Type::String)
            }
            // In a table, skipping a record would expose an older row of its key.
            Origin::Partition | Origin::Offset => !source.is_table,
            Origin::RowTime => !source.is_table && !source.has_timestamp_column(),
            Origin::Declared(_)
            | Origin::WindowStart
            | Origin::WindowEnd
            | Origin::RecordTimestamp
            | Origin::CanonicalKey
            | Origin::IsTombstone => false,
        };
        if !is_supported {
            return None;
        }

        Some(Condition {
            origin: column.origin,
            allowed,
        })
    }
}

impl ScanFilter {
    pub(super) fn new(filters: &[Expr], source: &Source, columns: &[ScanColumn]) -> ScanFilter {
        let mut conditions = Vec::new();
        let mut descriptions = Vec::new();
        for filter in filters {
            if let Some(condition) = Condition::new(filter, source, columns) {
                conditions.push(condition);
                descriptions.push(filter.to_string());
            }
        }

        ScanFilter {
            conditions,
            descriptions,
        }
    }

    /// Returns whether a condition refers to a column.
    pub(super) fn uses(&self, origin: Origin) -> bool {
        self.conditions
            .iter()
            .any(|condition| condition.origin == origin)
    }

    /// Applies the conditions on partitions and offsets, and omits empty ranges.
    pub(super) fn narrow(&self, ranges: &[PartitionRange]) -> Vec<PartitionRange> {
        let (first, last) = self.bounds(Origin::Offset);

        let mut narrowed = Vec::new();
        for range in ranges {
            let partition = range.partition;
            let offsets =
                range.offsets.start.max(first)..range.offsets.end.min(last.saturating_add(1));
            if !offsets.is_empty() && self.allows(Origin::Partition, i64::from(partition)) {
                narrowed.push(PartitionRange { partition, offsets });
            }
        }
        narrowed
    }

    /// Returns the lower bound on record timestamps, if it is positive.
    pub(super) fn min_timestamp_ms(&self) -> Option<i64> {
        let (min, _) = self.bounds(Origin::RowTime);
        (min > 0).then_some(min)
    }

    /// Returns whether the conditions on an integer column accept `number`.
    pub(super) fn allows(&self, origin: Origin, number: i64) -> bool {
        self.conditions
            .iter()
            .all(|condition| condition.origin != origin || condition.allowed.has_integer(number))
    }

    /// Returns whether the conditions on key columns accept the decoder's current record.
    pub(super) fn allows_key(&self, decoder: &RecordDecoder) -> bool {
        self.conditions.iter().all(|Condition { origin, allowed }| {
            let Origin::Key(field) = origin else {
                return true;
            };
            match decoder.cell(*field) {
                Cell::Text(text) => allowed.has_string(text),
                Cell::Value(Value::Text(text)) => allowed.has_string(text),
                Cell::Value(Value::Int(number)) => allowed.has_integer(i64::from(*number)),
                Cell::Value(Value::BigInt(number)) => allowed.has_integer(*number),
                Cell::Value(Value::Null) => false,
                Cell::Value(_) | Cell::Decimal(_) => true,
            }
        })
    }

    /// Returns inclusive bounds on an integer column.
    fn bounds(&self, origin: Origin) -> (i64, i64) {
        let mut min = i64::MIN;
        let mut max = i64::MAX;

        for condition in &self.conditions {
            if condition.origin != origin {
                continue;
            }

            let (low, high) = match &condition.allowed {
                Allowed::Between(low, high) => (Some(low), Some(high)),
                Allowed::Integers(numbers) => (numbers.first(), numbers.last()),
                Allowed::Strings(_) => (None, None),
            };
            if let Some(&low) = low {
                min = min.max(low);
            }
            if let Some(&high) = high {
                max = max.min(high);
            }
        }

        (min, max)
    }
}

impl Allowed {
    fn equal_to(constant: &Expr) -> Option<Allowed> {
        if let Some(number) = as_integer(constant) {
            return Some(Allowed::Integers(BTreeSet::from([number])));
        }
        let Expr::Literal(value, _) = constant else {
            return None;
        };
        Some(Allowed::Strings(BTreeSet::from([value
            .try_as_str()??
            .to_owned()])))
    }

    fn union(self, other: Allowed) -> Option<Allowed> {
        match (self, other) {
            (Allowed::Integers(mut all), Allowed::Integers(more)) => {
                all.extend(more);
                Some(Allowed::Integers(all))
            }
            (Allowed::Strings(mut all), Allowed::Strings(more)) => {
                all.extend(more);
                Some(Allowed::Strings(all))
            }
            _ => None,
        }
    }

    fn has_integer(&self, number: i64) -> bool {
        match self {
            Allowed::Between(low, high) => (*low..=*high).contains(&number),
            Allowed::Integers(numbers) => numbers.contains(&number),
            Allowed::Strings(_) => true,
        }
    }

    fn has_string(&self, text: &str) -> bool {
        match self {
            Allowed::Strings(strings) => strings.contains(text),
            Allowed::Between(..) | Allowed::Integers(_) => true,
        }
    }
}

/// Returns the column that a filter tests and the values that it accepts. DataFusion has already split `AND` and
/// `BETWEEN`, and has turned short `IN` lists into `OR`.
fn parse(filter: &Expr) -> Option<(&str, Allowed)> {
    let mut combined: Option<(&str, Allowed)> = None;
    // A long chain of `OR` must not overflow the stack.
    let mut alternatives = vec![filter];

    while let Some(alternative) = alternatives.pop() {
        if let Expr::BinaryExpr(or) = alternative
            && or.op == Operator::Or
        {
            alternatives.extend([&*or.left, &*or.right]);
            continue;
        }

        let (name, allowed) = parse_alternative(alternative)?;
        combined = match combined {
            None => Some((name, allowed)),
            Some((earlier_name, earlier)) if earlier_name == name => {
                Some((name, earlier.union(allowed)?))
            }
            Some(_) => return None,
        };
    }

    combined
}

/// Returns the column and the accepted values of one comparison or `IN` list.
fn parse_alternative(alternative: &Expr) -> Option<(&str, Allowed)> {
    match alternative {
        Expr::BinaryExpr(test) => parse_comparison(&test.left, test.op, &test.right)
            .or_else(|| parse_comparison(&test.right, test.op.swap()?, &test.left)),
        Expr::InList(test) if !test.negated => {
            let name = column_name(&test.expr)?;
            let (first, rest) = test.list.split_first()?;

            let mut allowed = Allowed::equal_to(first)?;
            for item in rest {
                allowed = allowed.union(Allowed::equal_to(item)?)?;
            }
            Some((name, allowed))
        }
        _ => None,
    }
}

fn parse_comparison<'e>(
    column: &'e Expr,
    operator: Operator,
    constant: &Expr,
) -> Option<(&'e str, Allowed)> {
    let allowed = match operator {
        Operator::Eq => Allowed::equal_to(constant)?,
        Operator::Gt => Allowed::Between(as_integer(constant)?.saturating_add(1), i64::MAX),
        Operator::GtEq => Allowed::Between(as_integer(constant)?, i64::MAX),
        Operator::Lt => Allowed::Between(i64::MIN, as_integer(constant)?.saturating_sub(1)),
        Operator::LtEq => Allowed::Between(i64::MIN, as_integer(constant)?),
        _ => return None,
    };
    Some((column_name(column)?, allowed))
}

fn column_name(expression: &Expr) -> Option<&str> {
    match expression {
        Expr::Column(column) => Some(column.name.as_str()),
        _ => None,
    }
}

fn as_integer(constant: &Expr) -> Option<i64> {
    match constant {
        Expr::Literal(ScalarValue::Int32(number), _) => number.map(i64::from),
        Expr::Literal(ScalarValue::Int64(number), _) => *number,
        _ => None,
    }
}
