//! PostgreSQL's `DATE_TRUNC`, `EXTRACT` and interval arithmetic, in UTC.

use crate::decimal::Decimal;
use crate::functions::arguments::{i64_arg, str_arg};
use crate::functions::definition::Function;
use crate::time::{MS_PER_DAY, date_from_epoch_days, to_epoch_days};
use crate::types::Type;
use crate::value::Value;
use jiff::Span;
use jiff::civil::Date;

/// The units of `DATE_TRUNC`.
pub(crate) const TRUNCATION_UNITS: &[&str] = &[
    "MILLISECOND",
    "SECOND",
    "MINUTE",
    "HOUR",
    "DAY",
    "WEEK",
    "MONTH",
    "QUARTER",
    "YEAR",
];

/// The fields of `EXTRACT` that a `TIME` has.
pub(crate) const TIME_FIELDS: &[&str] = &["EPOCH", "MILLISECOND", "SECOND", "MINUTE", "HOUR"];

/// The fields of `EXTRACT` that a `DATE` has.
pub(crate) const DATE_FIELDS: &[&str] = &[
    "EPOCH", "DAY", "DOW", "ISODOW", "DOY", "WEEK", "MONTH", "QUARTER", "YEAR", "ISOYEAR",
];

/// The compiler checks the first argument of these functions, and passes it in uppercase and singular.
pub(super) const CALENDAR_FUNCTIONS: &[Function] = &[
    Function::new(
        "DATE_TRUNC",
        "STRING, TIMESTAMP -> TIMESTAMP",
        "truncates a timestamp to a unit, in UTC",
        |a, _| truncate(str_arg(a, 0), i64_arg(a, 1)?).map(Value::Timestamp),
    ),
    Function::new(
        "EXTRACT",
        "STRING, T -> DOUBLE",
        "a field of a date or time: EXTRACT(HOUR FROM ts)",
        extract,
    ),
    Function::new(
        "DATE_PART",
        "STRING, T -> DOUBLE",
        "a field of a date or time, as a DOUBLE",
        extract,
    ),
];

/// Implements `value + INTERVAL '..'`. The arguments are the value, the months and the milliseconds.
pub(crate) static ADD_INTERVAL: Function = Function::new(
    "ADD_INTERVAL",
    "T, BIGINT, BIGINT -> T",
    "adds an interval",
    add_interval,
);

/// Returns the milliseconds since the Unix epoch, or since midnight for a `TIME`.
fn to_millis(value: &Value) -> Option<i64> {
    match value {
        Value::Date(days) => Some(i64::from(*days) * MS_PER_DAY),
        other => other.as_i64(),
    }
}

fn date_of(millis: i64) -> Option<Date> {
    date_from_epoch_days(i32::try_from(millis.div_euclid(MS_PER_DAY)).ok()?)
}

fn midnight_of(date: Date) -> Option<i64> {
    Some(i64::from(to_epoch_days(date)?) * MS_PER_DAY)
}

/// Returns the days since Monday. The Unix epoch was a Thursday.
fn days_since_monday(millis: i64) -> i64 {
    (millis.div_euclid(MS_PER_DAY) + 3).rem_euclid(7)
}

fn add_interval(arguments: &[Value], _: &Type) -> Option<Value> {
    let mut start_ms = to_millis(&arguments[0])?;
    let months = i64_arg(arguments, 1)?;
    let millis = i64_arg(arguments, 2)?;

    if let Value::Time(_) = arguments[0] {
        let time_of_day = start_ms.checked_add(millis)?.rem_euclid(MS_PER_DAY);
        return i32::try_from(time_of_day).ok().map(Value::Time);
    }

    if months != 0 {
        // If the resulting month is shorter, this yields its last day.
        let span = Span::new().try_months(months).ok()?;
        let date = date_of(start_ms)?.checked_add(span).ok()?;
        start_ms = midnight_of(date)? + start_ms.rem_euclid(MS_PER_DAY);
    }

    start_ms.checked_add(millis).map(Value::Timestamp)
}

fn truncate(unit: &str, millis: i64) -> Option<i64> {
    let floor = |step: i64| millis.checked_sub(millis.rem_euclid(step));
    let floor_months = |step: i8| {
        let date = date_of(millis)?;
        let first_month = (date.month() - 1) / step * step + 1;
        midnight_of(Date::new(date.year(), first_month, 1).ok()?)
    };

    match unit {
        "MILLISECOND" => Some(millis),
        "SECOND" => floor(1000),
        "MINUTE" => floor(60_000),
        "HOUR" => floor(3_600_000),
        "DAY" => floor(MS_PER_DAY),
        "WEEK" => floor(MS_PER_DAY)?.checked_sub(days_since_monday(millis) * MS_PER_DAY),
        "MONTH" => floor_months(1),
        "QUARTER" => floor_months(3),
        "YEAR" => floor_months(12),
        _ => None,
    }
}

/// Returns the field that the first argument names, of the date or time in the second argument.
fn extract(arguments: &[Value], result: &Type) -> Option<Value> {
    let millis = to_millis(&arguments[1])?;
    // PostgreSQL has no year 0: the year before 1 is -1.
    let year = |year: i16| i64::from(if year > 0 { year } else { year - 1 });

    // A scale of 3 turns milliseconds into seconds.
    let (number, scale) = match str_arg(arguments, 0) {
        "EPOCH" => (millis, 3),
        // As in PostgreSQL, the milliseconds include the whole seconds.
        "MILLISECOND" => (millis.rem_euclid(60_000), 0),
        "SECOND" => (millis.rem_euclid(60_000), 3),
        "MINUTE" => (millis.rem_euclid(3_600_000) / 60_000, 0),
        "HOUR" => (millis.rem_euclid(MS_PER_DAY) / 3_600_000, 0),
        "DAY" => (i64::from(date_of(millis)?.day()), 0),
        // `DOW` runs from Sunday (0) to Saturday (6), and `ISODOW` from Monday (1) to Sunday (7).
        "DOW" => ((days_since_monday(millis) + 1) % 7, 0),
        "ISODOW" => (days_since_monday(millis) + 1, 0),
        "DOY" => (i64::from(date_of(millis)?.day_of_year()), 0),
        "WEEK" => (i64::from(date_of(millis)?.iso_week_date().week()), 0),
        "MONTH" => (i64::from(date_of(millis)?.month()), 0),
        "QUARTER" => (i64::from((date_of(millis)?.month() + 2) / 3), 0),
        "YEAR" => (year(date_of(millis)?.year()), 0),
        "ISOYEAR" => (year(date_of(millis)?.iso_week_date().year()), 0),
        _ => return None,
    };

    let number = Decimal {
        unscaled: i128::from(number),
        scale,
    };
    Some(if *result == Type::Double {
        Value::Double(number.to_f64())
    } else {
        Value::decimal(number)
    })
}
