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
use datafusion::common::{DataFusionError, Result};
use std::sync::Arc;

/// Casts the only array in `args`. The planner has checked that PostgreSQL has such a cast.
pub(super) fn cast_array(args: &[ArrayRef], to: &DataType) -> Result<ArrayRef> {
    use DataType::{
        Date32, Decimal128, Float32, Float64, Int16, Int32, Int64, Time64, Timestamp, Utf8,
        Utf8View,
    };

    let from = args[0].data_type();
    let converted = match (from, to) {
        (Utf8 | Utf8View, _) => from_text(&[checked_cast(&args[0], &Utf8View)?], to)?,
        (_, Utf8View) => to_text(args)?,
        (Decimal128(..), Float32 | Float64) => decimals_to_floats(args)?,
        // PostgreSQL rounds to an integer where Arrow's cast would truncate. A tie goes away from zero for
        // a decimal, and to the even integer for a float.
        (Decimal128(..), Int16 | Int32 | Int64) => to_decimal(args, &decimal_type(38, 0))?,
        (_, Decimal128(..)) => to_decimal(args, to)?,
        (Float32 | Float64, Int16 | Int32 | Int64) => {
            let floats = checked_cast(&args[0], &Float64)?;
            let floats = floats.as_primitive::<Float64Type>();
            map_rows::<Float64Array, f64>(args, |row| Ok(floats.value(row).round_ties_even()))?
        }
        (Date32, Timestamp(..)) => map_integers(args, |days| days.checked_mul(DAY_US))?,
        (Timestamp(..), Date32) => map_integers(args, |micros| Some(micros.div_euclid(DAY_US)))?,
        (Timestamp(..), Time64(_)) => map_integers(args, |micros| Some(micros.rem_euclid(DAY_US)))?,
        // The session time zone is UTC, so adding or removing the zone keeps the microseconds.
        (Timestamp(..), Timestamp(..)) => checked_cast(&args[0], &Int64)?,
        _ => Arc::clone(&args[0]),
    };

    if *converted.data_type() == Float64 && *to == Float32 {
        return floats_to_reals(&converted);
    }
    checked_cast(&converted, to)
}

/// Applies `function` to the days or microseconds in the only array in `args`. `None` stands for an overflow.
fn map_integers(args: &[ArrayRef], function: fn(i64) -> Option<i64>) -> Result<ArrayRef> {
    let values = integers(&args[0])?;
    map_rows::<Int64Array, i64>(args, |row| function(values.value(row)).ok_or_else(overflow))
}

/// Converts the decimals, floats or integers in the only array in `args` to the decimal type `to`.
fn to_decimal(args: &[ArrayRef], to: &DataType) -> Result<ArrayRef> {
    let (_, scale) = digits_and_scale(to);

    match args[0].data_type() {
        DataType::Decimal128(_, from_scale) => {
            let values = args[0].as_primitive::<Decimal128Type>();
            decimal_rows(args, to, |row| {
                let value = i256::from_i128(values.value(row));
                Ok(rescale(value, i32::from(*from_scale), scale))
            })
        }
        from @ (DataType::Float32 | DataType::Float64) => {
            // PostgreSQL keeps the 6 or 15 significant digits that the float type guarantees.
            let places: usize = if *from == DataType::Float32 { 5 } else { 14 };
            let floats = checked_cast(&args[0], &DataType::Float64)?;
            let floats = floats.as_primitive::<Float64Type>();

            decimal_rows(args, to, |row| {
                let scientific = format!("{:.places$e}", floats.value(row));
                let (value, from_scale) = parse_decimal(&scientific)?;
                Ok(rescale(value, from_scale, scale))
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

/// Parses the texts in the only array in `args` as values of type `to`, or of the widest type of its kind.
fn from_text(args: &[ArrayRef], to: &DataType) -> Result<ArrayRef> {
    let texts = args[0].as_string_view();

    match to {
        DataType::Boolean => map_rows::<BooleanArray, bool>(args, |row| {
            let text = texts.value(row);
            parse_boolean(text).ok_or_else(|| invalid_syntax("boolean", text))
        }),
        DataType::Int16 | DataType::Int32 | DataType::Int64 => {
            map_rows::<Int64Array, i64>(args, |row| parse_integer(texts.value(row)))
        }
        DataType::Float32 | DataType::Float64 => {
            map_rows::<Float64Array, f64>(args, |row| parse_float(texts.value(row)))
        }
        DataType::Decimal128(_, scale) => decimal_rows(args, to, |row| {
            let (value, from_scale) = parse_decimal(texts.value(row))?;
            Ok(rescale(value, from_scale, i32::from(*scale)))
        }),
        DataType::Date32 => map_rows::<Int64Array, i64>(args, |row| {
            let (local_us, _) = parse_timestamp(texts.value(row))?;
            Ok(local_us.div_euclid(DAY_US))
        }),
        DataType::Timestamp(_, zone) => map_rows::<Int64Array, i64>(args, |row| {
            let (local_us, offset_us) = parse_timestamp(texts.value(row))?;
            // As in PostgreSQL, a timestamp without a time zone ignores an offset in the text.
            match zone {
                Some(_) => Ok(local_us - offset_us),
                None => Ok(local_us),
            }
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
            let text = texts.value(row);
            parse_bytes(text).ok_or_else(|| invalid_syntax("bytea", text))
        }),
        _ => checked_cast(&args[0], to),
    }
}

fn invalid_syntax(type_name: &str, text: &str) -> DataFusionError {
    let message = format!("invalid input syntax for type {type_name}: \"{text}\"");
    sql_error(INVALID_TEXT, message)
}

fn parse_integer(text: &str) -> Result<i64> {
    let value: i128 = text
        .trim()
        .parse()
        .map_err(|_| invalid_syntax("integer", text))?;
    i64::try_from(value)
        .map_err(|_| sql_error(OUT_OF_RANGE, format!("{value} is out of range for bigint")))
}

/// Parses a float. Fails if a number other than zero overflows to infinity or underflows to zero.
fn parse_float(text: &str) -> Result<f64> {
    let number = text.trim();
    let value: f64 = number
        .parse()
        .map_err(|_| invalid_syntax("double precision", text))?;

    let (mantissa, _) = number.split_once(['e', 'E']).unwrap_or((number, ""));
    let is_extreme = value.is_infinite() || value == 0.0;
    if is_extreme && mantissa.contains(|digit| matches!(digit, '1'..='9')) {
        let message = format!("\"{number}\" is out of range for type double precision");
        return Err(sql_error(OUT_OF_RANGE, message));
    }

    Ok(value)
}

/// Parses a prefix of exactly one of the words for true and false.
fn parse_boolean(text: &str) -> Option<bool> {
    const WORDS: [(&str, bool); 8] = [
        ("true", true),
        ("yes", true),
        ("on", true),
        ("1", true),
        ("false", false),
        ("no", false),
        ("off", false),
        ("0", false),
    ];

    let text = text.trim().to_lowercase();
    let mut matches = WORDS
        .into_iter()
        .filter(|(word, _)| word.starts_with(text.as_str()));
    let (_, value) = matches.next()?;

    let is_ambiguous = matches.next().is_some();
    if is_ambiguous { None } else { Some(value) }
}

/// Parses the hex format of `bytea`, or text without escapes.
fn parse_bytes(text: &str) -> Option<Vec<u8>> {
    let Some(hex) = text.strip_prefix("\\x") else {
        if text.contains('\\') {
            return None;
        }
        return Some(text.as_bytes().to_vec());
    };

    (0..hex.len())
        .step_by(2)
        .map(|start| u8::from_str_radix(hex.get(start..start + 2)?, 16).ok())
        .collect()
}

/// Formats the values in the only array in `args` as PostgreSQL does.
fn to_text(args: &[ArrayRef]) -> Result<ArrayRef> {
    let array = &args[0];
    let texts =
        |text: &dyn Fn(usize) -> Result<String>| map_rows::<StringViewArray, String>(args, text);

    match array.data_type() {
        DataType::Float64 => texts(&|row| {
            let value = array.as_primitive::<Float64Type>().value(row);
            Ok(float_text(&format!("{value:e}"), f64::DIGITS.cast_signed()))
        }),
        DataType::Float32 => texts(&|row| {
            let value = array.as_primitive::<Float32Type>().value(row);
            Ok(float_text(&format!("{value:e}"), f32::DIGITS.cast_signed()))
        }),
        DataType::Timestamp(_, zone) => {
            let values = integers(array)?;
            let suffix = if zone.is_some() { "+00" } else { "" };
            texts(&|row| {
                let micros = values.value(row);
                let date = to_civil(micros)?.date();
                let clock = clock_text(micros.rem_euclid(DAY_US));
                Ok(format!("{date} {clock}{suffix}"))
            })
        }
        DataType::Time64(_) => {
            let values = integers(array)?;
            texts(&|row| Ok(clock_text(values.value(row))))
        }
        DataType::Interval(_) => texts(&|row| {
            let interval = array.as_primitive::<IntervalMonthDayNanoType>().value(row);
            Ok(interval_text(interval))
        }),
        DataType::Binary => texts(&|row| Ok(bytea_text(array.as_binary::<i32>().value(row)))),
        _ => checked_cast(array, &DataType::Utf8View),
    }
}

fn bytea_text(bytes: &[u8]) -> String {
    let mut text = "\\x".to_owned();
    for byte in bytes {
        text += &format!("{byte:02x}");
    }
    text
}

/// Converts Rust's shortest scientific notation to PostgreSQL's format, which is positional for exponents from -4 to
/// below `max_exponent`.
fn float_text(scientific: &str, max_exponent: i32) -> String {
    let parts = scientific
        .split_once('e')
        .and_then(|(mantissa, rest)| Some((mantissa, rest.parse::<i32>().ok()?)));
    // Only NaN and the infinities have no exponent.
    let Some((mantissa, exponent)) = parts else {
        return scientific.replace("inf", "Infinity");
    };

    if !(-4..max_exponent).contains(&exponent) {
        return format!("{mantissa}e{exponent:+03}");
    }

    let sign = if mantissa.starts_with('-') { "-" } else { "" };
    let digits = mantissa.replace(['-', '.'], "");
    if exponent < 0 {
        let leading_zeros = exponent.unsigned_abs() as usize - 1;
        return format!("{sign}0.{}{digits}", "0".repeat(leading_zeros));
    }

    let whole_digits = exponent.unsigned_abs() as usize + 1;
    if digits.len() <= whole_digits {
        return format!("{sign}{digits:0<whole_digits$}");
    }
    let (whole, fraction) = digits.split_at(whole_digits);
    format!("{sign}{whole}.{fraction}")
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

/// Formats an interval as PostgreSQL does, such as `1 year 2 mons -3 days +04:05:06`.
fn interval_text(interval: IntervalMonthDayNano) -> String {
    let fields = [
        (interval.months / 12, "year"),
        (interval.months % 12, "mon"),
        (interval.days, "day"),
    ];

    let mut parts = Vec::new();
    // A positive part gets a plus sign if it follows a negative part.
    let mut plus = "";
    for (amount, unit) in fields {
        if amount == 0 {
            continue;
        }

        let sign = if amount > 0 { plus } else { "" };
        let plural = if amount == 1 { "" } else { "s" };
        parts.push(format!("{sign}{amount} {unit}{plural}"));
        plus = if amount < 0 { "+" } else { "" };
    }

    let micros = interval.nanoseconds / 1000;
    if micros != 0 || parts.is_empty() {
        let sign = if micros < 0 { "-" } else { plus };
        parts.push(format!("{sign}{}", clock_text(micros.abs())));
    }

    parts.join(" ")
}
