//! Date and time functions.

use super::pattern_cache::PatternCache;
use crate::functions::arguments::{i64_arg, str_arg};
use crate::functions::definition::Function;
use crate::parser::time_unit_ms;
use crate::time::{
    DateTimePattern, MS_PER_DAY, convert_zone, date_from_epoch_days, lookup_zone, to_epoch_days,
};
use crate::value::Value;
use jiff::Span;
use jiff::tz::TimeZone;
use std::cell::RefCell;

pub(super) const DATE_FUNCTIONS: &[Function] = &[
    Function::new(
        "DATEADD",
        "UNIT, INT, DATE -> DATE",
        "adds an interval to a date",
        |a, _| add_time_units(a, 1),
    ),
    Function::new(
        "DATESUB",
        "UNIT, INT, DATE -> DATE",
        "subtracts an interval from a date",
        |a, _| add_time_units(a, -1),
    ),
    Function::new(
        "TIMEADD",
        "UNIT, INT, TIME -> TIME",
        "adds an interval to a time",
        |a, _| add_time_units(a, 1),
    ),
    Function::new(
        "TIMESUB",
        "UNIT, INT, TIME -> TIME",
        "subtracts an interval from a time",
        |a, _| add_time_units(a, -1),
    ),
    Function::new(
        "TIMESTAMPADD",
        "UNIT, INT, TIMESTAMP -> TIMESTAMP",
        "adds an interval to a timestamp",
        |a, _| add_time_units(a, 1),
    ),
    Function::new(
        "TIMESTAMPSUB",
        "UNIT, INT, TIMESTAMP -> TIMESTAMP",
        "subtracts an interval from a timestamp",
        |a, _| add_time_units(a, -1),
    ),
    Function::new(
        "CONVERT_TZ",
        "TIMESTAMP, STRING, STRING -> TIMESTAMP",
        "converts a timestamp from one time zone to another",
        |a, _| {
            convert_zone(
                i64_arg(a, 0)?,
                &lookup_zone(str_arg(a, 1))?,
                &lookup_zone(str_arg(a, 2))?,
            )
            .map(Value::Timestamp)
        },
    ),
    Function::new(
        "FORMAT_DATE",
        "DATE, STRING -> STRING",
        "formats a date using a pattern such as yyyy-MM-dd",
        |a, _| format_with_pattern(i64_arg(a, 0)?.checked_mul(MS_PER_DAY)?, a, 1),
    ),
    Function::new(
        "FORMAT_TIME",
        "TIME, STRING -> STRING",
        "formats a time using a pattern such as HH:mm",
        |a, _| format_with_pattern(i64_arg(a, 0)?, a, 1),
    ),
    Function::new(
        "FORMAT_TIMESTAMP",
        "TIMESTAMP, STRING, STRING? -> STRING",
        "formats a timestamp using a pattern and, optionally, a zone",
        |a, _| format_with_pattern(i64_arg(a, 0)?, a, 1),
    ),
    Function::new(
        "PARSE_DATE",
        "STRING, STRING -> DATE",
        "parses a date using a pattern",
        |a, _| {
            // Ignore any text after the date, as other SQL engines do.
            let (millis, _) = with_pattern(str_arg(a, 1), |pattern| {
                pattern.read_start(str_arg(a, 0), &TimeZone::UTC)
            })?;
            Some(Value::Date(
                i32::try_from(millis.div_euclid(MS_PER_DAY)).ok()?,
            ))
        },
    ),
    Function::new(
        "PARSE_TIME",
        "STRING, STRING -> TIME",
        "parses a time using a pattern",
        |a, _| {
            Some(Value::Time(
                i32::try_from(parse_with_pattern(a)?.rem_euclid(MS_PER_DAY)).ok()?,
            ))
        },
    ),
    Function::new(
        "PARSE_TIMESTAMP",
        "STRING, STRING, STRING? -> TIMESTAMP",
        "parses a timestamp using a pattern and, optionally, a zone",
        |a, _| parse_with_pattern(a).map(Value::Timestamp),
    ),
    Function::new(
        "DATETOSTRING",
        "INT, STRING -> STRING",
        "formats days since the Unix epoch using a pattern",
        |a, _| format_with_pattern(i64_arg(a, 0)?.checked_mul(MS_PER_DAY)?, a, 1),
    ),
    Function::new(
        "STRINGTODATE",
        "STRING, STRING -> INT",
        "parses a date into days since the Unix epoch using a pattern",
        |a, _| {
            Some(Value::Int(
                i32::try_from(parse_with_pattern(a)?.div_euclid(MS_PER_DAY)).ok()?,
            ))
        },
    ),
    Function::new(
        "TIMESTAMPTOSTRING",
        "BIGINT, STRING, STRING? -> STRING",
        "formats epoch milliseconds as a string using a pattern",
        |a, _| format_with_pattern(i64_arg(a, 0)?, a, 1),
    ),
    Function::new(
        "STRINGTOTIMESTAMP",
        "STRING, STRING, STRING? -> BIGINT",
        "parses a string into epoch milliseconds using a pattern",
        |a, _| parse_with_pattern(a).map(Value::BigInt),
    ),
    Function::new(
        "UNIX_DATE",
        "DATE -> INT",
        "days since the Unix epoch; defaults to the current date",
        |a, _| Some(Value::Int(i64_arg(a, 0)? as i32)),
    ),
    Function::new(
        "UNIX_TIMESTAMP",
        "TIMESTAMP -> BIGINT",
        "milliseconds since the Unix epoch; defaults to the current time",
        |a, _| i64_arg(a, 0).map(Value::BigInt),
    ),
    Function::new(
        "FROM_UNIXTIME",
        "BIGINT -> TIMESTAMP",
        "converts milliseconds since the Unix epoch to a timestamp",
        |a, _| i64_arg(a, 0).map(Value::Timestamp),
    ),
    Function::new(
        "FROM_DAYS",
        "INT -> DATE",
        "converts days since the Unix epoch to a date",
        |a, _| Some(Value::Date(i64_arg(a, 0)? as i32)),
    ),
];

fn time_zone_arg(arguments: &[Value]) -> Option<TimeZone> {
    match arguments.get(2) {
        Some(name) => lookup_zone(name.as_str()?),
        None => Some(TimeZone::UTC),
    }
}

/// Calls `then` with the parsed pattern.
fn with_pattern<T>(pattern: &str, then: impl FnOnce(&DateTimePattern) -> Option<T>) -> Option<T> {
    thread_local! {
        static CACHE: RefCell<PatternCache<DateTimePattern>> = const { RefCell::new(PatternCache::new()) };
    }
    CACHE.with_borrow_mut(|cache| then(cache.get(pattern, |text| DateTimePattern::new(text).ok())?))
}

fn format_with_pattern(millis: i64, arguments: &[Value], pattern: usize) -> Option<Value> {
    with_pattern(str_arg(arguments, pattern), |pattern| {
        pattern.format(millis, &time_zone_arg(arguments)?)
    })
    .map(Value::from)
}

fn parse_with_pattern(arguments: &[Value]) -> Option<i64> {
    with_pattern(str_arg(arguments, 1), |pattern| {
        pattern.parse_timestamp(str_arg(arguments, 0), &time_zone_arg(arguments)?)
    })
}

/// Adds a number of units to a date or time, or subtracts it if `sign` is negative.
fn add_time_units(arguments: &[Value], sign: i64) -> Option<Value> {
    let unit = str_arg(arguments, 0);
    let count = i64_arg(arguments, 1)?.checked_mul(sign)?;

    match &arguments[2] {
        Value::Date(days) => {
            let millis = add_to_millis(i64::from(*days) * MS_PER_DAY, count, unit)?;
            i32::try_from(millis.div_euclid(MS_PER_DAY))
                .ok()
                .map(Value::Date)
        }
        Value::Time(millis) => {
            let millis = add_to_millis(i64::from(*millis), count, unit)?;
            i32::try_from(millis.rem_euclid(MS_PER_DAY))
                .ok()
                .map(Value::Time)
        }
        Value::Timestamp(millis) => add_to_millis(*millis, count, unit).map(Value::Timestamp),
        _ => None,
    }
}

/// Adds `count` units to a timestamp. Months and years follow the calendar; the other units have a fixed length.
fn add_to_millis(millis: i64, count: i64, unit: &str) -> Option<i64> {
    match unit.trim_end_matches('S') {
        "MONTH" => add_months(millis, count),
        "YEAR" => add_months(millis, count.checked_mul(12)?),
        _ => {
            let unit_ms = i64::try_from(time_unit_ms(unit)?).ok()?;
            millis.checked_add(count.checked_mul(unit_ms)?)
        }
    }
}

fn add_months(millis: i64, months: i64) -> Option<i64> {
    let days = i32::try_from(millis.div_euclid(MS_PER_DAY)).ok()?;
    let time_of_day = millis.rem_euclid(MS_PER_DAY);

    let span = Span::new().try_months(months).ok()?;
    let date = date_from_epoch_days(days)?.checked_add(span).ok()?;
    Some(i64::from(to_epoch_days(date)?) * MS_PER_DAY + time_of_day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn month_count_out_of_range_gives_null() {
        assert_eq!(add_months(0, 1), Some(31 * MS_PER_DAY));
        assert_eq!(add_months(0, 1_000_000), None);
        assert_eq!(add_months(0, -1_000_000), None);
    }
}
