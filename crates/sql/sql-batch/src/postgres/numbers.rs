//! Arithmetic on integers, floats and decimals. Overflow and division by zero are errors.
//!
//! PostgreSQL's `numeric` has a scale for each value, and Arrow's decimal has one for each column. A result that cannot
//! be exact is therefore rounded to [`INEXACT_SCALE`] places, half away from zero.

use super::error::{INVALID_TEXT, OUT_OF_RANGE, division_by_zero, sql_error};
use super::kernel::{Typed, call, checked_cast, map_rows};
use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, Decimal128Array, Float32Array, Float64Array,
};
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::compute::nullif;
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Float64Type, i256};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{DFSchema, DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, Expr, ExprSchemable, Operator};
use datafusion::physical_expr_common::datum::apply_cmp;
use std::sync::Arc;

/// The number of digits that a decimal can hold.
pub(super) const MAX_DIGITS: i32 = 38;
/// The scale of quotients. It is the scale that PostgreSQL gives to quotients between 0.0001 and 1.
pub(super) const INEXACT_SCALE: i32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
}

impl Arithmetic {
    pub(super) fn name(self) -> &'static str {
        match self {
            Arithmetic::Add => "add",
            Arithmetic::Subtract => "subtract",
            Arithmetic::Multiply => "multiply",
            Arithmetic::Divide => "divide",
            Arithmetic::Modulo => "mod",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Rounding {
    Nearest,
    TowardZero,
    Up,
    Down,
}

/// Returns the decimal type with `scale` places and, as far as they fit, `digits` digits before the point.
pub(super) fn decimal_type(digits: i32, scale: i32) -> DataType {
    let scale = scale.clamp(0, MAX_DIGITS);
    DataType::Decimal128(
        (digits.max(0) + scale).clamp(1, MAX_DIGITS) as u8,
        scale as i8,
    )
}

/// Returns the number of digits before and after the point of an integer or decimal type.
pub(super) fn digits_and_scale(ty: &DataType) -> (i32, i32) {
    match ty {
        DataType::Decimal128(precision, scale) => {
            (i32::from(*precision) - i32::from(*scale), i32::from(*scale))
        }
        DataType::Int16 => (5, 0),
        DataType::Int32 => (10, 0),
        _ => (19, 0),
    }
}

/// Applies Arrow's overflow-checking kernel. The operands are integers or intervals of the same type, or decimals.
pub(super) fn checked(op: Arithmetic, left: Typed, right: Typed, returns: DataType) -> Typed {
    call(op.name(), vec![left, right], returns, move |args| {
        let left = &args[0];
        let right = &args[1];

        let result = match op {
            Arithmetic::Add => numeric::add(left, right),
            Arithmetic::Subtract => numeric::sub(left, right),
            Arithmetic::Multiply => numeric::mul(left, right),
            Arithmetic::Divide => numeric::div(left, right),
            Arithmetic::Modulo => numeric::rem(left, right),
        };
        result.map_err(arithmetic_error)
    })
}

pub(super) fn negate(value: Typed) -> Typed {
    let ty = value.ty.clone();
    call("negate", vec![value], ty, |args| {
        numeric::neg(args[0].as_ref()).map_err(arithmetic_error)
    })
}

fn arithmetic_error(error: ArrowError) -> DataFusionError {
    match error {
        ArrowError::DivideByZero => division_by_zero(),
        ArrowError::ArithmeticOverflow(detail) => sql_error(
            OUT_OF_RANGE,
            format!("integer out of range: {detail}. Cast an operand to a wider type."),
        ),
        other => other.into(),
    }
}

/// Applies `op` to two `double precision` operands.
pub(super) fn float_arithmetic(op: Arithmetic, left: Typed, right: Typed) -> Typed {
    call(
        op.name(),
        vec![left, right],
        DataType::Float64,
        move |args| {
            let left = args[0].as_primitive::<Float64Type>();
            let right = args[1].as_primitive::<Float64Type>();
            map_rows::<Float64Array, f64>(args, |row| {
                apply_to_floats(op, left.value(row), right.value(row))
            })
        },
    )
}

/// Computes `a op b`. Fails on a division by zero, an underflow or an overflow.
fn apply_to_floats(op: Arithmetic, a: f64, b: f64) -> Result<f64> {
    let result = match op {
        Arithmetic::Add => a + b,
        Arithmetic::Subtract => a - b,
        Arithmetic::Multiply => a * b,
        Arithmetic::Divide | Arithmetic::Modulo if b == 0.0 && !a.is_nan() => {
            return Err(division_by_zero());
        }
        Arithmetic::Divide => a / b,
        Arithmetic::Modulo => a % b,
    };

    if matches!(op, Arithmetic::Multiply | Arithmetic::Divide) && b != 0.0 {
        reject_underflow(op.name(), result, a, b)?;
    }
    finite(op.name(), result, a, b)
}

/// Calls a function of one or two `double precision` arguments. A function of one argument receives it twice.
pub(super) fn float_function(
    name: &str,
    args: Vec<Typed>,
    function: impl Fn(f64, f64) -> f64 + Send + Sync + 'static,
) -> Typed {
    let owned_name = name.to_owned();
    let can_underflow = matches!(name, "exp" | "pow" | "power" | "radians");

    call(name, args, DataType::Float64, move |args| {
        let first = args[0].as_primitive::<Float64Type>();
        let last = args[args.len() - 1].as_primitive::<Float64Type>();

        map_rows::<Float64Array, f64>(args, |row| {
            let a = first.value(row);
            let b = last.value(row);
            let result = function(a, b);
            if can_underflow {
                reject_underflow(&owned_name, result, a, b)?;
            }
            finite(&owned_name, result, a, b)
        })
    })
}

/// Replaces negative zero with zero if `key` is a float. Arrow sorts and hashes the two as different values.
pub(super) fn merge_zeros(key: &mut Expr, schema: &DFSchema) {
    let Some(ty) = key.get_type(schema).ok().filter(DataType::is_floating) else {
        return;
    };

    let value = Typed {
        expr: std::mem::take(key),
        ty: ty.clone(),
    };
    let merged = call("merge_zeros", vec![value], ty, |args| {
        let floats = checked_cast(&args[0], &DataType::Float64)?;
        let floats = floats.as_primitive::<Float64Type>();
        // In IEEE 754, -0 + 0 is 0.
        Ok(Arc::new(
            floats.unary::<_, Float64Type>(|value| value + 0.0),
        ))
    });
    *key = merged.expr;
}

/// Computes `nullif` of two floats of the same type. DataFusion's does not treat negative zero as zero.
pub(super) fn float_nullif([value, other]: [Typed; 2]) -> Typed {
    let ty = value.ty.clone();
    call("nullif", vec![value, other], ty, |args| {
        let left = ColumnarValue::Array(Arc::clone(&args[0]));
        let right = ColumnarValue::Array(Arc::clone(&args[1]));
        let is_equal = apply_cmp(Operator::Eq, &left, &right)?.into_array(args[0].len())?;
        Ok(nullif(&args[0], is_equal.as_boolean())?)
    })
}

/// Rejects a result of zero for an operation that has no such result unless `a` is zero or an operand is infinite.
fn reject_underflow(name: &str, result: f64, a: f64, b: f64) -> Result<()> {
    if result == 0.0 && a != 0.0 && a.is_finite() && b.is_finite() {
        return Err(sql_error(
            OUT_OF_RANGE,
            format!("value out of range: {name} underflows for {a:?}"),
        ));
    }
    Ok(())
}

/// Converts `double precision` values to `real`. Fails if a value overflows or underflows.
pub(super) fn floats_to_reals(floats: &ArrayRef) -> Result<ArrayRef> {
    let values = floats.as_primitive::<Float64Type>();
    map_rows::<Float32Array, f32>(std::slice::from_ref(floats), |row| {
        let name = "the cast to real";
        let value = values.value(row);
        let real = value as f32;

        reject_underflow(name, real.into(), value, value)?;
        finite(name, real.into(), value, value)?;
        Ok(real)
    })
}

/// Rejects an infinite or undefined result of finite operands.
fn finite(name: &str, result: f64, a: f64, b: f64) -> Result<f64> {
    if !result.is_finite() && a.is_finite() && b.is_finite() {
        return Err(sql_error(
            OUT_OF_RANGE,
            format!("value out of range: {name} has no finite result for {a:?}"),
        ));
    }
    // A NaN with the sign bit set would sort before all numbers instead of after them.
    Ok(if result.is_nan() { f64::NAN } else { result })
}

/// Applies `op` to two decimal operands.
pub(super) fn decimal_arithmetic(op: Arithmetic, left: Typed, right: Typed) -> Typed {
    let (left_digits, left_scale) = digits_and_scale(&left.ty);
    let (right_digits, right_scale) = digits_and_scale(&right.ty);
    let larger_scale = left_scale.max(right_scale);
    let (digits, scale) = match op {
        Arithmetic::Add | Arithmetic::Subtract => (left_digits.max(right_digits) + 1, larger_scale),
        Arithmetic::Multiply => (left_digits + right_digits + 1, left_scale + right_scale),
        Arithmetic::Divide => (left_digits + right_scale, larger_scale.max(INEXACT_SCALE)),
        Arithmetic::Modulo => (left_digits.min(right_digits), larger_scale),
    };

    let fits = digits + scale <= MAX_DIGITS;
    if fits && !matches!(op, Arithmetic::Divide | Arithmetic::Modulo) {
        return checked(op, left, right, decimal_type(digits, scale));
    }

    // A result that needs too many digits gives up decimal places first.
    let scale = if fits {
        scale
    } else {
        scale.min(larger_scale.max(INEXACT_SCALE))
    };
    wide_arithmetic(op, left, right, decimal_type(digits, scale))
}

/// Applies `op` to two decimal operands with 256-bit intermediate values, and rounds the result to `returns`.
pub(super) fn wide_arithmetic(
    op: Arithmetic,
    left: Typed,
    right: Typed,
    returns: DataType,
) -> Typed {
    let (_, left_scale) = digits_and_scale(&left.ty);
    let (_, right_scale) = digits_and_scale(&right.ty);
    let (_, result_scale) = digits_and_scale(&returns);
    let scales = Scales {
        left: left_scale,
        right: right_scale,
        result: result_scale,
    };

    let ty = returns.clone();
    call(op.name(), vec![left, right], returns, move |args| {
        let left = args[0].as_primitive::<Decimal128Type>();
        let right = args[1].as_primitive::<Decimal128Type>();

        decimal_rows(args, &ty, |row| {
            let a = i256::from_i128(left.value(row));
            let b = i256::from_i128(right.value(row));
            if b == i256::ZERO && matches!(op, Arithmetic::Divide | Arithmetic::Modulo) {
                return Err(division_by_zero());
            }

            Ok(apply_to_unscaled(op, a, b, scales))
        })
    })
}

/// The scales of the operands and the result of a decimal operation.
#[derive(Clone, Copy)]
struct Scales {
    left: i32,
    right: i32,
    result: i32,
}

/// Computes `left op right` for unscaled values, and rounds it to the scale of the result. Returns `None` on overflow.
fn apply_to_unscaled(op: Arithmetic, left: i256, right: i256, scales: Scales) -> Option<i256> {
    let combine: fn(i256, i256) -> Option<i256> = match op {
        Arithmetic::Multiply => {
            let product = left.checked_mul(right)?;
            return rescale(product, scales.left + scales.right, scales.result);
        }
        Arithmetic::Divide => {
            let dividend = rescale(left, scales.left, scales.result + scales.right)?;
            return divide(dividend, right, Rounding::Nearest);
        }
        Arithmetic::Add => i256::checked_add,
        Arithmetic::Subtract => i256::checked_sub,
        Arithmetic::Modulo => i256::checked_rem,
    };

    let common_scale = scales.left.max(scales.right);
    let left = rescale(left, scales.left, common_scale)?;
    let right = rescale(right, scales.right, common_scale)?;
    rescale(combine(left, right)?, common_scale, scales.result)
}

/// Rounds a decimal to `places` places, which may be negative.
pub(super) fn round_decimal(value: Typed, places: i32, rounding: Rounding) -> Typed {
    let (digits, scale) = digits_and_scale(&value.ty);
    let returns = decimal_type(digits + 1, places);
    let (_, result_scale) = digits_and_scale(&returns);

    let kept_places = places.min(scale);
    let divisor = power_of_ten(scale - kept_places);
    let round = move |value: i128| {
        let rounded = divide(i256::from_i128(value), divisor?, rounding)?;
        rescale(rounded, kept_places, result_scale)
    };

    let name = format!("round_{rounding:?}_{places}").to_lowercase();
    call(&name, vec![value], returns.clone(), move |args| {
        let values = args[0].as_primitive::<Decimal128Type>();
        decimal_rows(args, &returns, |row| Ok(round(values.value(row))))
    })
}

/// Builds an array of the decimal type `ty` from unscaled values. `None` stands for an overflow.
pub(super) fn decimal_rows(
    args: &[ArrayRef],
    ty: &DataType,
    mut value: impl FnMut(usize) -> Result<Option<i256>>,
) -> Result<ArrayRef> {
    let (digits, scale) = digits_and_scale(ty);
    let limit = 10_u128.pow((digits + scale).unsigned_abs());

    let array =
        map_rows::<Decimal128Array, i128>(args, |row| match value(row)?.and_then(i256::to_i128) {
            Some(unscaled) if unscaled.unsigned_abs() < limit => Ok(unscaled),
            _ => Err(decimal_overflow(digits + scale, scale)),
        })?;

    let decimals = array.as_primitive::<Decimal128Type>().clone();
    Ok(Arc::new(decimals.with_data_type(ty.clone())))
}

fn decimal_overflow(precision: i32, scale: i32) -> DataFusionError {
    let message = format!(
        "numeric field overflow: a value does not fit numeric({precision}, {scale}). \
         Use a smaller scale or double precision."
    );
    sql_error(OUT_OF_RANGE, message)
}

/// Converts an unscaled value from one scale to another, rounding half away from zero. Returns `None` on overflow.
pub(super) fn rescale(value: i256, from: i32, to: i32) -> Option<i256> {
    if from == to {
        Some(value)
    } else if from < to {
        value.checked_mul(power_of_ten(to - from)?)
    } else {
        match power_of_ten(from - to) {
            Some(divisor) => divide(value, divisor, Rounding::Nearest),
            None => Some(i256::ZERO),
        }
    }
}

fn power_of_ten(exponent: i32) -> Option<i256> {
    let exponent = exponent.unsigned_abs();
    10_i128
        .checked_pow(exponent)
        .map(i256::from_i128)
        .or_else(|| i256::from_i128(10).checked_pow(exponent))
}

/// Divides two integers and rounds the quotient. Returns `None` on overflow or if `divisor` is zero.
fn divide(dividend: i256, divisor: i256, rounding: Rounding) -> Option<i256> {
    let (quotient, remainder) = dividend.checked_div_rem(divisor)?;
    if remainder == i256::ZERO {
        return Some(quotient);
    }

    let is_negative = dividend.is_negative() != divisor.is_negative();
    let away_from_zero = match rounding {
        Rounding::Nearest => {
            let remainder = remainder.wrapping_abs();
            // This is `2 * remainder >= |divisor|` without the multiplication, which could overflow.
            remainder >= divisor.wrapping_abs().wrapping_sub(remainder)
        }
        Rounding::TowardZero => false,
        Rounding::Up => !is_negative,
        Rounding::Down => is_negative,
    };

    if !away_from_zero {
        Some(quotient)
    } else if is_negative {
        quotient.checked_sub(i256::ONE)
    } else {
        quotient.checked_add(i256::ONE)
    }
}

/// Parses a number such as `-1.50e3` into its unscaled value and its scale.
pub(super) fn parse_decimal(text: &str) -> Result<(i256, i32)> {
    try_parse_decimal(text.trim()).ok_or_else(|| {
        sql_error(
            INVALID_TEXT,
            format!("invalid input syntax for type numeric: \"{text}\""),
        )
    })
}

/// Returns the unscaled value and the scale of `text`, or `None` if it is malformed or too large.
fn try_parse_decimal(text: &str) -> Option<(i256, i32)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }

    let mut value = i256::ZERO;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = i256::from_i128(i128::from(digit.to_digit(10)?));
        value = value.checked_mul(i256::from_i128(10))?.checked_add(digit)?;
    }
    if mantissa.starts_with('-') {
        value = value.wrapping_neg();
    }

    let places = i16::try_from(fraction.len()).ok()?;
    let exponent = exponent.parse::<i16>().ok()?;
    Some((value, i32::from(places) - i32::from(exponent)))
}

/// Converts decimals to the nearest floats. Arrow's cast rounds twice if a value has more than 15 digits.
pub(super) fn decimals_to_floats(args: &[ArrayRef]) -> Result<ArrayRef> {
    let values = args[0].as_primitive::<Decimal128Type>();
    let (_, scale) = digits_and_scale(values.data_type());

    map_rows::<Float64Array, f64>(args, |row| {
        let value = values.value(row);
        if value.unsigned_abs() < (1 << f64::MANTISSA_DIGITS) && (0..=18).contains(&scale) {
            return Ok(value as f64 / 10_i64.pow(scale.unsigned_abs()) as f64);
        }

        format!("{value}e{}", -scale)
            .parse::<f64>()
            .map_err(|error| sql_error(OUT_OF_RANGE, error.to_string()))
    })
}
