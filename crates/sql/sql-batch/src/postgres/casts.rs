//! Converts values between types as PostgreSQL does, including its text input and output formats.

use super::datetime::{
    DAY_US, HOUR_US, MINUTE_US, SECOND_US, overflow, parse_interval, parse_time, parse_timestamp,
    to_civil,
};
use super::error::{INVALID_TEXT, OUT_OF_RANGE, sql_error};
use super::kernel::{checked_cast, integers, map_rows};
use super::numbers::{
    decimal_rows, decimal_type, decimals_to_floats, digits_and_scale, floats_to_reals,
    parse_decimal, rescale,
};
use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Float64Array, Int64Array,
    IntervalMonthDayNanoArray, StringViewArray,
};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Float32Type, Float64Type, IntervalMonthDayNano,
    IntervalMonthDayNanoType, i256,
};
use datafusion::common::Result;
use std::sync::Arc;

/// Casts the only array in `args`. The planner has checked that PostgreSQL has such a cast.
pub(super) fn cast_array(args: &[ArrayRef], to: &DataType) -> Result<ArrayRef> {
    use DataType::{
        Date32, Decimal128, Float32, Float64, Int16, Int32, Int64, Time64, Timestamp, Utf8,
        Utf8View,
    };
    let from = args[0].data_type();
    let map = |function: fn(i64) -> Option<i64>| -> Result<ArrayRef> {
        let values = integers(&args[0])?;
        map_rows::<Int64Array, i64>(args, |row| function(values.value(row)).ok_or_else(overflow))
    };
    let converted = match (from, to) {
        (Utf8 | Utf8View, _) => from_text(&[checked_cast(&args[0], &Utf8View)?], to)?,
        (_, Utf8View) => to_text(args)?,
        (Decimal128(..), Float32 | Float64) => decimals_to_floats(args)?,
        (Decimal128(..), Int16 | Int32 | Int64) => to_decimal(args, &decimal_type(38, 0))?,
        (_, Decimal128(..)) => to_decimal(args, to)?,
        (Float32 | Float64, Int16 | Int32 | Int64) => {
            let floats = checked_cast(&args[0], &Float64)?;
            let floats = floats.as_primitive::<Float64Type>();
            map_rows::<Float64Array, f64>(args, |row| Ok(floats.value(row).round_ties_even()))?
        }
        (Date32, Timestamp(..)) => map(|days| days.checked_mul(DAY_US))?,
        (Timestamp(..), Date32) => map(|micros| Some(micros.div_euclid(DAY_US)))?,
        (Timestamp(..), Time64(_)) => map(|micros| Some(micros.rem_euclid(DAY_US)))?,
        (Timestamp(..), Timestamp(..)) => checked_cast(&args[0], &Int64)?,
        _ => Arc::clone(&args[0]),
    };
    if (converted.data_type(), to) == (&Float64, &Float32) {
        return floats_to_reals(&converted);
    }
    checked_cast(&converted, to)
}

fn to_decimal(args: &[ArrayRef], to: &DataType) -> Result<ArrayRef> {
    let scale = digits_and_scale(to).1;
    match args[0].data_type() {
        DataType::Decimal128(_, from) => {
            let values = args[0].as_primitive::<Decimal128Type>();
            decimal_rows(args, to, |row| {
                Ok(rescale(
                    i256::from_i128(values.value(row)),
                    i32::from(*from),
                    scale,
                ))
            })
        }
        from @ (DataType::Float32 | DataType::Float64) => {
            // PostgreSQL keeps the 6 or 15 significant digits that the float type guarantees.
            let places: usize = if *from == DataType::Float32 { 5 } else { 14 };
            let floats = checked_cast(&args[0], &DataType::Float64)?;
            let floats = floats.as_primitive::<Float64Type>();
            decimal_rows(args, to, |row| {
                let (value, from) = parse_decimal(&format!("{:.places$e}", floats.value(row)))?;
                Ok(rescale(value, from, scale))
            })
        }
        _ => {
            let values = integers(&args[0])?;
            decimal_rows(args, to, |row| {
                Ok(rescale(i256::from_i128(values.value(row).into()), 0, scale))
            })
        }
    }
}

fn from_text(args: &[ArrayRef], to: &DataType) -> Result<ArrayRef> {
    let texts = args[0].as_string_view();
    let invalid = |name: &str, row: usize| {
        sql_error(
            INVALID_TEXT,
            format!(
                "invalid input syntax for type {name}: \"{}\"",
                texts.value(row)
            ),
        )
    };
    match to {
        DataType::Boolean => map_rows::<BooleanArray, bool>(args, |row| {
            parse_boolean(texts.value(row)).ok_or_else(|| invalid("boolean", row))
        }),
        DataType::Int16 | DataType::Int32 | DataType::Int64 => {
            map_rows::<Int64Array, i64>(args, |row| {
                let value = texts
                    .value(row)
                    .trim()
                    .parse::<i128>()
                    .map_err(|_| invalid("integer", row))?;
                i64::try_from(value).map_err(|_| {
                    sql_error(OUT_OF_RANGE, format!("{value} is out of range for bigint"))
                })
            })
        }
        DataType::Float32 | DataType::Float64 => map_rows::<Float64Array, f64>(args, |row| {
            let text = texts.value(row).trim();
            let value = text
                .parse::<f64>()
                .map_err(|_| invalid("double precision", row))?;
            let mantissa = text
                .split_once(['e', 'E'])
                .map_or(text, |(mantissa, _)| mantissa);
            if (value.is_infinite() || value == 0.0)
                && mantissa.contains(|digit| matches!(digit, '1'..='9'))
            {
                return Err(sql_error(
                    OUT_OF_RANGE,
                    format!("\"{text}\" is out of range for type double precision"),
                ));
            }
            Ok(value)
        }),
        DataType::Decimal128(_, scale) => decimal_rows(args, to, |row| {
            let (value, from) = parse_decimal(texts.value(row))?;
            Ok(rescale(value, from, i32::from(*scale)))
        }),
        DataType::Date32 => map_rows::<Int64Array, i64>(args, |row| {
            Ok(parse_timestamp(texts.value(row))?.0.div_euclid(DAY_US))
        }),
        DataType::Timestamp(_, zone) => map_rows::<Int64Array, i64>(args, |row| {
            let (local, offset) = parse_timestamp(texts.value(row))?;
            Ok(if zone.is_some() {
                local - offset
            } else {
                local
            })
        }),
        DataType::Time64(_) => {
            map_rows::<Int64Array, i64>(args, |row| parse_time(texts.value(row)))
        }
        DataType::Interval(_) => {
            map_rows::<IntervalMonthDayNanoArray, IntervalMonthDayNano>(args, |row| {
                parse_interval(texts.value(row))
            })
        }
        DataType::Binary => map_rows::<BinaryArray, Vec<u8>>(args, |row| {
            parse_bytes(texts.value(row)).ok_or_else(|| invalid("bytea", row))
        }),
        _ => checked_cast(&args[0], to),
    }
}

fn parse_boolean(text: &str) -> Option<bool> {
    let text = text.trim().to_lowercase();
    let words = [("true", true), ("yes", true), ("on", true), ("1", true)];
    let words = words.into_iter().chain([
        ("false", false),
        ("no", false),
        ("off", false),
        ("0", false),
    ]);
    let mut matches = words.filter(|(word, _)| word.starts_with(text.as_str()));
    let (_, value) = matches.next()?;
    matches.next().is_none().then_some(value)
}

/// Parses the hex format of `bytea`, or text without escapes.
fn parse_bytes(text: &str) -> Option<Vec<u8>> {
    let Some(hex) = text.strip_prefix("\\x") else {
        return (!text.contains('\\')).then(|| text.as_bytes().to_vec());
    };
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok())
        .collect()
}

fn to_text(args: &[ArrayRef]) -> Result<ArrayRef> {
    let array = &args[0];
    let texts =
        |text: &dyn Fn(usize) -> Result<String>| map_rows::<StringViewArray, String>(args, text);
    match array.data_type() {
        DataType::Float64 => texts(&|row| {
            Ok(float_text(
                &format!("{:e}", array.as_primitive::<Float64Type>().value(row)),
                15,
            ))
        }),
        DataType::Float32 => texts(&|row| {
            Ok(float_text(
                &format!("{:e}", array.as_primitive::<Float32Type>().value(row)),
                6,
            ))
        }),
        DataType::Timestamp(_, zone) => {
            let (values, suffix) = (integers(array)?, if zone.is_some() { "+00" } else { "" });
            texts(&|row| {
                let micros = values.value(row);
                Ok(format!(
                    "{} {}{suffix}",
                    to_civil(micros)?.date(),
                    clock_text(micros.rem_euclid(DAY_US))
                ))
            })
        }
        DataType::Time64(_) => {
            let values = integers(array)?;
            texts(&|row| Ok(clock_text(values.value(row))))
        }
        DataType::Interval(_) => texts(&|row| {
            Ok(interval_text(
                array.as_primitive::<IntervalMonthDayNanoType>().value(row),
            ))
        }),
        DataType::Binary => texts(&|row| {
            let bytes = array.as_binary::<i32>().value(row);
            Ok(bytes
                .iter()
                .fold("\\x".to_owned(), |text, byte| text + &format!("{byte:02x}")))
        }),
        _ => checked_cast(array, &DataType::Utf8View),
    }
}

/// Converts Rust's shortest scientific notation to PostgreSQL's format, which is positional for exponents from -4 to
/// below `max_exponent`.
fn float_text(scientific: &str, max_exponent: i32) -> String {
    let parts = scientific
        .split_once('e')
        .and_then(|(mantissa, rest)| Some((mantissa, rest.parse::<i32>().ok()?)));
    let Some((mantissa, exponent)) = parts else {
        return scientific.replace("inf", "Infinity");
    };
    if !(-4..max_exponent).contains(&exponent) {
        return format!("{mantissa}e{exponent:+03}");
    }
    let sign = if mantissa.starts_with('-') { "-" } else { "" };
    let digits = mantissa.replace(['-', '.'], "");
    let distance = exponent.unsigned_abs() as usize;
    if exponent < 0 {
        return format!("{sign}0.{}{digits}", "0".repeat(distance - 1));
    }
    match digits.split_at_checked(distance + 1) {
        Some((whole, fraction)) if !fraction.is_empty() => format!("{sign}{whole}.{fraction}"),
        _ => format!("{sign}{digits}{}", "0".repeat(distance + 1 - digits.len())),
    }
}

/// Formats a non-negative number of microseconds as `HH:MM:SS`, with a fraction if there is one.
fn clock_text(micros: i64) -> String {
    let fraction = format!(".{:06}", micros % SECOND_US);
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    format!(
        "{:02}:{:02}:{:02}{fraction}",
        micros / HOUR_US,
        micros / MINUTE_US % 60,
        micros / SECOND_US % 60
    )
}

fn interval_text(interval: IntervalMonthDayNano) -> String {
    let mut parts = Vec::new();
    // A positive part gets a plus sign if it follows a negative part.
    let mut plus = "";
    for (amount, unit) in [
        (interval.months / 12, "year"),
        (interval.months % 12, "mon"),
        (interval.days, "day"),
    ] {
        if amount != 0 {
            let (sign, plural) = (
                if amount > 0 { plus } else { "" },
                if amount == 1 { "" } else { "s" },
            );
            parts.push(format!("{sign}{amount} {unit}{plural}"));
            plus = if amount < 0 { "+" } else { "" };
        }
    }
    let micros = interval.nanoseconds / 1000;
    if micros != 0 || parts.is_empty() {
        parts.push(format!(
            "{}{}",
            if micros < 0 { "-" } else { plus },
            clock_text(micros.abs())
        ));
    }
    parts.join(" ")
}
