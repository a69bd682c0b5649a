//! Gives aggregates and window functions PostgreSQL's result types. DataFusion's vectorized accumulators still do the
//! work; only their inputs and results are converted.

use super::datetime::INTERVAL;
use super::error::{OUT_OF_RANGE, sql_error, unsupported};
use super::functions::approximate;
use super::intervals;
use super::kernel::{self, Typed, map_rows};
use super::numbers::{self, Arithmetic, INEXACT_SCALE, MAX_DIGITS, decimal_type, digits_and_scale};
use super::operators::arithmetic;
use super::types::{Kind, TEXT};
use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, Float64Array};
use datafusion::arrow::compute::nullif;
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::{AggregateUDF, Expr, WindowFunctionDefinition};
use std::sync::Arc;

/// The functions whose calls [`plan`] converts.
pub(super) const CONVERTED: &str = "avg dense_rank lag lead max min ntile rank row_number stddev \
                                    stddev_pop stddev_samp string_agg sum var_pop var_samp";

/// The digits that a sum needs in addition to those of its input.
const SUM_DIGITS: i32 = 10;

/// Converts a call of the aggregate or window function `name` with the arguments `args`.
pub(super) fn plan(call: Expr, name: &str, args: &[Expr], schema: &DFSchema) -> Result<Expr> {
    let input = match args.first() {
        Some(arg) => Some(Typed::of(arg.clone(), schema)?),
        None => None,
    };

    let planned = match (name, input) {
        ("sum", Some(input)) if args.len() == 1 => sum(&call, input)?,
        ("avg", Some(input)) if args.len() == 1 => average(&call, input)?,
        ("min" | "max", Some(input)) => {
            if !intervals::compares_by_length(&input.ty)? {
                return Ok(call);
            }

            // Arrow orders intervals field by field. The encoded numbers order by length, as in PostgreSQL.
            let encoded_result = with_input(&call, None, intervals::encode(input.expr));
            return Ok(intervals::decode(encoded_result));
        }
        // PostgreSQL's `ntile` returns `integer`.
        ("ntile", _) => Typed {
            expr: call,
            ty: DataType::UInt64,
        }
        .arrow_cast(&DataType::Int32),
        ("lag" | "lead", _) if args.iter().skip(1).any(Expr::any_column_refs) => {
            return unsupported(
                &format!("a variable offset or default in {name}"),
                "Use a constant, or COALESCE.",
            );
        }
        ("string_agg", Some(input)) => {
            let joined = with_input(&call, None, input.coerce(&TEXT)?.expr);
            Typed::of(joined, schema)?.arrow_cast(&TEXT)
        }
        ("stddev" | "stddev_pop" | "var" | "var_pop", Some(input)) => dispersion(&call, input)?,
        _ => Typed::of(call, schema)?,
    };

    Ok(planned.expr)
}

/// Computes a standard deviation or a variance with floats. The result is a decimal unless the input is a float.
fn dispersion(call: &Expr, input: Typed) -> Result<Typed> {
    let is_exact = input.kind() != Kind::Float;
    let input = input.coerce(&DataType::Float64)?;
    let result = Typed {
        expr: with_input(call, None, input.expr.clone()),
        ty: DataType::Float64,
    };

    if is_exact {
        approximate(result)
    } else {
        Ok(reject_overflow(call, input, result))
    }
}

/// Copies a call with another first argument and, optionally, another function.
fn with_input(call: &Expr, function: Option<Arc<AggregateUDF>>, input: Expr) -> Expr {
    let mut call = call.clone();
    let first = match &mut call {
        Expr::AggregateFunction(aggregate) => {
            if let Some(function) = function {
                aggregate.func = function;
            }
            aggregate.params.args.first_mut()
        }
        Expr::WindowFunction(window) => {
            if let Some(function) = function {
                window.fun = WindowFunctionDefinition::AggregateUDF(function);
            }
            window.params.args.first_mut()
        }
        _ => None,
    };

    if let Some(first) = first {
        *first = input;
    }
    call
}

/// Sums in a type that is wide enough, because DataFusion's sums wrap around.
fn sum(call: &Expr, input: Typed) -> Result<Typed> {
    let total = |input: Typed, ty: DataType| Typed {
        expr: with_input(call, Some(sum_udaf()), input.expr),
        ty,
    };

    let (digits, scale) = digits_and_scale(&input.ty);
    let exact = decimal_type(digits + SUM_DIGITS, scale);

    Ok(match input.kind() {
        // In PostgreSQL, the sum of smaller integers is a `bigint`, and that of bigints is a `numeric`.
        Kind::Integer if input.ty != DataType::Int64 => total(input, DataType::Int64),
        Kind::Integer | Kind::Numeric if digits + scale + SUM_DIGITS <= MAX_DIGITS => {
            total(input.arrow_cast(&decimal_type(digits, scale)), exact)
        }
        Kind::Numeric => {
            let wide = DataType::Decimal256(76, scale as i8);
            total(input.arrow_cast(&wide), wide.clone()).arrow_cast(&exact)
        }
        Kind::Interval => total(input, INTERVAL),
        _ => {
            let input = input.coerce(&DataType::Float64)?;
            reject_overflow(call, input.clone(), total(input, DataType::Float64))
        }
    })
}

/// Makes a float aggregate fail if its `result` is infinite or `NaN` although every value of its `input` is finite.
fn reject_overflow(call: &Expr, input: Typed, result: Typed) -> Typed {
    let non_finite = kernel::call("non_finite", vec![input], DataType::Float64, |args| {
        let is_finite =
            BooleanArray::from_unary(args[0].as_primitive::<Float64Type>(), f64::is_finite);
        Ok(nullif(&args[0], &is_finite)?)
    });
    let count = Typed {
        expr: with_input(call, Some(count_udaf()), non_finite.expr),
        ty: DataType::Int64,
    };

    kernel::call(
        "reject_overflow",
        vec![result, count],
        DataType::Float64,
        check_overflow,
    )
}

/// Checks each result in `args[0]` against the number of its non-finite inputs in `args[1]`.
fn check_overflow(args: &[ArrayRef]) -> Result<ArrayRef> {
    let results = args[0].as_primitive::<Float64Type>();
    let non_finite_inputs = args[1].as_primitive::<Int64Type>();

    map_rows::<Float64Array, f64>(args, |row| {
        let result = results.value(row);
        if !result.is_finite() && non_finite_inputs.value(row) == 0 {
            let message = "value out of range: an aggregate overflows double precision";
            return Err(sql_error(OUT_OF_RANGE, message));
        }

        // A NaN with the sign bit set would sort before all numbers instead of after them.
        Ok(if result.is_nan() { f64::NAN } else { result })
    })
}

/// Divides the sum by the count. DataFusion's average is a float for integers, and is truncated for decimals.
fn average(call: &Expr, input: Typed) -> Result<Typed> {
    let count = Typed {
        expr: with_input(call, Some(count_udaf()), input.expr.clone()),
        ty: DataType::Int64,
    };
    let kind = input.kind();
    let (digits, scale) = digits_and_scale(&input.ty);

    let total = sum(call, input)?;
    if !matches!(kind, Kind::Integer | Kind::Numeric) {
        return arithmetic(Arithmetic::Divide, total, count);
    }

    // The average of any bigints must fit, so it gives up one place.
    let places = if kind == Kind::Integer {
        INEXACT_SCALE.min(MAX_DIGITS - digits)
    } else {
        INEXACT_SCALE.max(scale)
    };

    Ok(numbers::wide_arithmetic(
        Arithmetic::Divide,
        total.into_numeric()?,
        count.into_numeric()?,
        decimal_type(digits, places),
    ))
}
