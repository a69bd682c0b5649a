//! Compares intervals by their length, as PostgreSQL does: a month counts as 30 days, and a day as 24 hours. Arrow
//! compares the months first, then the days, and then the time.

use super::datetime::{DAY_US, INTERVAL};
use super::error::unsupported;
use super::kernel::{Typed, call};
use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, IntervalMonthDayNanoArray, PrimitiveArray,
};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, IntervalMonthDayNano, IntervalMonthDayNanoType, i256,
};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::functions_aggregate::expr_fn::max;
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, LogicalPlan, Projection, when};
use std::sync::Arc;

const LENGTH: DataType = DataType::Decimal128(24, 0);

/// The type of an interval that [`encode`] has converted.
const ENCODED: DataType = DataType::Decimal256(76, 0);

fn length_us(value: IntervalMonthDayNano) -> i128 {
    (i128::from(value.months) * 30 + i128::from(value.days)) * i128::from(DAY_US)
        + i128::from(value.nanoseconds / 1000)
}

fn intervals(array: &ArrayRef) -> &PrimitiveArray<IntervalMonthDayNanoType> {
    array.as_primitive()
}

fn contains_interval(ty: &DataType) -> bool {
    match ty {
        DataType::List(field) | DataType::Map(field, _) => contains_interval(field.data_type()),
        DataType::Struct(fields) => fields
            .iter()
            .any(|field| contains_interval(field.data_type())),
        other => *other == INTERVAL,
    }
}

/// Returns whether values of type `ty` are compared by their length. Fails if `ty` has intervals nested in it.
pub(super) fn compares_by_length(ty: &DataType) -> Result<bool> {
    if *ty != INTERVAL && contains_interval(ty) {
        return unsupported(
            "comparing arrays, maps or structs of intervals",
            "Use EXTRACT(epoch FROM ..) of each.",
        );
    }
    Ok(*ty == INTERVAL)
}

/// Returns whether any of `types` is compared by its length. Fails if any of them has intervals nested in it.
pub(super) fn any_compares_by_length<'a>(
    types: impl Iterator<Item = &'a DataType>,
) -> Result<bool> {
    let mut has_interval = false;
    for ty in types {
        if compares_by_length(ty)? {
            has_interval = true;
        }
    }
    Ok(has_interval)
}

/// Applies [`compares_by_length`] to the type of `key`.
pub(super) fn is_interval_key(key: &Expr, schema: &DFSchema) -> Result<bool> {
    compares_by_length(&key.get_type(schema)?)
}

/// Returns the length of an interval in microseconds.
pub(super) fn length(interval: Expr) -> Expr {
    let interval = Typed {
        expr: interval,
        ty: INTERVAL,
    };

    let length = call("interval_length", vec![interval], LENGTH, |args| {
        let lengths = intervals(&args[0]).unary::<_, Decimal128Type>(length_us);
        Ok(Arc::new(lengths.with_data_type(LENGTH)))
    });
    length.expr
}

/// Replaces `key` with its length if it is an interval.
pub(super) fn use_length(key: &mut Expr, schema: &DFSchema) -> Result<()> {
    if is_interval_key(key, schema)? {
        *key = length(std::mem::take(key));
    }
    Ok(())
}

/// Converts an interval to a number for `min` and `max`. The high half is the length, and the low half has the fields.
pub(super) fn encode(interval: Expr) -> Expr {
    let interval = Typed {
        expr: interval,
        ty: INTERVAL,
    };

    let encoded = call("encode_interval", vec![interval], ENCODED, |args| {
        let numbers = intervals(&args[0]).unary::<_, Decimal256Type>(encode_value);
        Ok(Arc::new(numbers.with_data_type(ENCODED)))
    });
    encoded.expr
}

fn encode_value(value: IntervalMonthDayNano) -> i256 {
    let months = u128::from(value.months.cast_unsigned());
    let days = u128::from(value.days.cast_unsigned());
    let nanoseconds = u128::from(value.nanoseconds.cast_unsigned());

    let fields = (months << 96) | (days << 64) | nanoseconds;
    i256::from_parts(fields, length_us(value))
}

/// Reverses [`encode`].
pub(super) fn decode(number: Expr) -> Expr {
    let number = Typed {
        expr: number,
        ty: ENCODED,
    };

    let decoded = call("decode_interval", vec![number], INTERVAL, |args| {
        let numbers = args[0].as_primitive::<Decimal256Type>();
        Ok(Arc::new(
            numbers.unary::<_, IntervalMonthDayNanoType>(decode_value),
        ))
    });
    decoded.expr
}

fn decode_value(number: i256) -> IntervalMonthDayNano {
    let (fields, _) = number.to_parts();
    IntervalMonthDayNano::new((fields >> 96) as i32, (fields >> 64) as i32, fields as i64)
}

/// Computes `greatest` or `least` of intervals. Of equal lengths, the first is chosen.
pub(super) fn extreme(name: &str, args: Vec<Typed>) -> Typed {
    let sign = if name == "greatest" { -1 } else { 1 };
    call(name, args, INTERVAL, move |args| {
        let extremes = (0..args[0].len()).map(|row| {
            let present = args.iter().filter(|arg| arg.is_valid(row));
            present
                .map(|arg| intervals(arg).value(row))
                .min_by_key(|value| sign * length_us(*value))
        });
        Ok(Arc::new(extremes.collect::<IntervalMonthDayNanoArray>()))
    })
}

/// Computes `nullif` of two intervals.
pub(super) fn nullif(args: Vec<Typed>) -> Typed {
    call("nullif", args, INTERVAL, |args| {
        let pairs = intervals(&args[0]).iter().zip(intervals(&args[1]));
        let kept = pairs.map(|(value, other)| {
            value.filter(|value| other.map(length_us) != Some(length_us(*value)))
        });
        Ok(Arc::new(kept.collect::<IntervalMonthDayNanoArray>()))
    })
}

/// Groups by the lengths of the keys that are intervals. Each group returns one of its equal intervals as the key.
pub(super) fn group_by_length(aggregate: Aggregate) -> Result<Transformed<LogicalPlan>> {
    let schema = Arc::clone(aggregate.input.schema());
    let all_keys = grouping_set_to_exprlist(&aggregate.group_expr)?;

    // An additional call for each interval key picks the interval that its group returns.
    let mut interval_positions = Vec::new();
    let mut key_calls = Vec::new();
    for (position, key) in all_keys.into_iter().enumerate() {
        if is_interval_key(key, &schema)? {
            interval_positions.push(position);
            key_calls.push(max(encode(key.clone())).alias(format!("interval key {position}")));
        }
    }
    if interval_positions.is_empty() {
        return Ok(Transformed::no(LogicalPlan::Aggregate(aggregate)));
    }

    let names = aggregate.schema.columns();
    let groups = aggregate
        .group_expr
        .into_iter()
        .map(|group| use_lengths_in_group(group, &schema))
        .collect::<Result<_>>()?;
    let mut calls = aggregate.aggr_expr;
    calls.extend(key_calls);
    let grouped = Aggregate::try_new(aggregate.input, groups, calls)?;

    restore_interval_keys(grouped, &names, interval_positions).map(Transformed::yes)
}

/// Projects `grouped` to the columns `names`. Its further columns hold the encoded intervals that replace the lengths
/// at `interval_positions`.
fn restore_interval_keys(
    grouped: Aggregate,
    names: &[Column],
    interval_positions: Vec<usize>,
) -> Result<LogicalPlan> {
    let mut columns: Vec<Expr> = grouped
        .schema
        .columns()
        .into_iter()
        .map(Expr::Column)
        .collect();
    let encoded_keys = columns.split_off(names.len());

    for (position, encoded) in interval_positions.into_iter().zip(encoded_keys) {
        // The length is NULL in a grouping set that omits this key.
        let key = when(columns[position].clone().is_not_null(), decode(encoded)).end()?;
        columns[position] =
            key.alias_qualified(names[position].relation.clone(), &names[position].name);
    }

    let projection = Projection::try_new(columns, Arc::new(LogicalPlan::Aggregate(grouped)))?;
    Ok(LogicalPlan::Projection(projection))
}

/// Applies [`use_length`] to an item of `GROUP BY`, which is a key or a grouping set.
fn use_lengths_in_group(group: Expr, schema: &DFSchema) -> Result<Expr> {
    let convert = |mut key: Expr| -> Result<Transformed<Expr>> {
        use_length(&mut key, schema)?;
        Ok(Transformed::yes(key))
    };

    match group {
        Expr::GroupingSet(_) => Ok(group.map_children(convert)?.data),
        key => Ok(convert(key)?.data),
    }
}
