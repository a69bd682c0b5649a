//! Dates, times, timestamps and intervals. The session time zone is always UTC, and the resolution is a microsecond.

use super::error::{
    DATETIME_OVERFLOW, INVALID_DATETIME, INVALID_PARAMETER, division_by_zero, sql_error,
    unsupported,
};
use super::kernel::{Typed, call, integers, map_rows};
use super::numbers::{Arithmetic, decimal_rows, decimal_type};
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, IntervalMonthDayNanoArray};
use datafusion::arrow::compute::kernels::cast_utils::{
    IntervalParseConfig, IntervalUnit as ParsedUnit, parse_interval_month_day_nano_config,
};
use datafusion::arrow::datatypes::{
    DataType, Float64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, TimeUnit,
    i256,
};
use datafusion::common::{DataFusionError, Result};
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, Timestamp};

pub(super) const SECOND_US: i64 = 1_000_000;
pub(super) const MINUTE_US: i64 = 60 * SECOND_US;
pub(super) const HOUR_US: i64 = 60 * MINUTE_US;
pub(super) const DAY_US: i64 = 24 * HOUR_US;

pub(super) const TIMESTAMP: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);
pub(super) const TIME: DataType = DataType::Time64(TimeUnit::Microsecond);
pub(super) const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);
pub(super) const UTC: &str = "+00:00";

pub(super) fn timestamptz() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into()))
}

pub(super) fn overflow() -> DataFusionError {
    sql_error(
        DATETIME_OVERFLOW,
        "date, timestamp or interval out of range",
    )
}

pub(super) fn to_civil(micros: i64) -> Result<DateTime> {
    Ok(Offset::UTC.to_datetime(Timestamp::from_microsecond(micros).map_err(|_| overflow())?))
}

pub(super) fn from_civil(civil: DateTime) -> Result<i64> {
    Ok(Offset::UTC
        .to_timestamp(civil)
        .map_err(|_| overflow())?
        .as_microsecond())
}

/// Returns midnight of a date in microseconds.
pub(super) fn midnight(year: i64, month: i64, day: i64) -> Result<i64> {
    let date = || {
        Date::new(
            year.try_into().ok()?,
            month.try_into().ok()?,
            day.try_into().ok()?,
        )
        .ok()
    };
    let invalid = || {
        sql_error(
            DATETIME_OVERFLOW,
            format!("date field value out of range: {year}-{month:02}-{day:02}"),
        )
    };
    from_civil(date().ok_or_else(invalid)?.to_datetime(Time::midnight()))
}

fn interval(months: i64, days: i64, micros: i64) -> Result<IntervalMonthDayNano> {
    let parts = || {
        Some(IntervalMonthDayNano::new(
            months.try_into().ok()?,
            days.try_into().ok()?,
            micros.checked_mul(1000)?,
        ))
    };
    parts().ok_or_else(overflow)
}

/// Parses an ISO 8601 date or timestamp. Returns the local time and its offset from UTC, both in microseconds.
pub(super) fn parse_timestamp(text: &str) -> Result<(i64, i64)> {
    let trimmed = text
        .trim()
        .trim_end_matches(" UTC")
        .replace(" +", "+")
        .replace(" -", "-");
    let pieces = Pieces::parse(&trimmed).map_err(|_| {
        let message =
            format!("invalid date or timestamp: \"{text}\". Use the form 2026-02-14 09:30:00+01.");
        sql_error(INVALID_DATETIME, message)
    })?;

    let date = pieces.date();
    let midnight_us = midnight(date.year().into(), date.month().into(), date.day().into())?;
    let time_us = pieces.time().map_or(0, time_micros);
    let offset_us = match pieces.to_numeric_offset() {
        Some(offset) => i64::from(offset.seconds()) * SECOND_US,
        None => 0,
    };

    Ok((midnight_us + time_us, offset_us))
}

pub(super) fn parse_time(text: &str) -> Result<i64> {
    let invalid = |_| {
        sql_error(
            INVALID_DATETIME,
            format!("invalid time: \"{text}\". Use the form 09:30:00."),
        )
    };
    text.trim()
        .parse::<Time>()
        .map(time_micros)
        .map_err(invalid)
}

fn time_micros(time: Time) -> i64 {
    let seconds =
        (i64::from(time.hour()) * 60 + i64::from(time.minute())) * 60 + i64::from(time.second());
    seconds * SECOND_US + (i64::from(time.subsec_nanosecond()) + 500) / 1000
}

/// Parses an interval such as `1 day 2 hours` or `3 days 04:05:06`.
pub(super) fn parse_interval(text: &str) -> Result<IntervalMonthDayNano> {
    let mut words = Vec::new();
    for word in text.split_whitespace() {
        if !word.contains(':') {
            words.push(word.to_owned());
            continue;
        }

        // The sign of a clock time applies to each of its parts.
        let (sign, clock) = match word.strip_prefix('-') {
            Some(clock) => ("-", clock),
            None => ("", word.trim_start_matches('+')),
        };
        let parts = clock.splitn(3, ':').zip(["hours", "minutes", "seconds"]);
        words.extend(parts.map(|(amount, unit)| format!("{sign}{amount} {unit}")));
    }

    let config = IntervalParseConfig::new(ParsedUnit::Second);
    parse_interval_month_day_nano_config(&words.join(" "), config).map_err(|_| {
        sql_error(
            INVALID_DATETIME,
            format!("invalid interval: \"{text}\". Use a form such as '1 day 2 hours'."),
        )
    })
}

/// Applies `function` to the days or microseconds of two values. `None` stands for an overflow.
pub(super) fn combine(
    name: &str,
    args: [Typed; 2],
    returns: DataType,
    function: fn(i64, i64) -> Option<i64>,
) -> Typed {
    call(name, args.into(), returns, move |args| {
        let left = integers(&args[0])?;
        let right = integers(&args[1])?;

        map_rows::<Int64Array, i64>(args, |row| {
            function(left.value(row), right.value(row)).ok_or_else(overflow)
        })
    })
}

/// Adds an interval to a timestamp or a time.
pub(super) fn add_interval(value: Typed, interval: Typed) -> Typed {
    let ty = value.ty.clone();
    let is_time = ty == TIME;

    call("add", vec![value, interval], ty, move |args| {
        let values = integers(&args[0])?;
        let intervals = args[1].as_primitive::<IntervalMonthDayNanoType>();

        map_rows::<Int64Array, i64>(args, |row| {
            let micros = values.value(row);
            let interval = intervals.value(row);
            if is_time {
                Ok((micros + interval.nanoseconds / 1000).rem_euclid(DAY_US))
            } else {
                add_to_timestamp(micros, interval)
            }
        })
    })
}

/// Adds the months of `interval` on the calendar, and then its days and its time.
fn add_to_timestamp(mut micros: i64, interval: IntervalMonthDayNano) -> Result<i64> {
    if interval.months != 0 {
        let months = Span::new()
            .try_months(interval.months)
            .map_err(|_| overflow())?;
        let shifted = to_civil(micros)?
            .checked_add(months)
            .map_err(|_| overflow())?;
        micros = from_civil(shifted)?;
    }

    let rest =
        i128::from(interval.days) * i128::from(DAY_US) + i128::from(interval.nanoseconds / 1000);
    i64::try_from(i128::from(micros) + rest).map_err(|_| overflow())
}

/// Subtracts two timestamps or two times. Whole days of the difference become days of the interval.
pub(super) fn difference(left: Typed, right: Typed) -> Typed {
    call("subtract", vec![left, right], INTERVAL, |args| {
        let left = integers(&args[0])?;
        let right = integers(&args[1])?;

        map_rows::<IntervalMonthDayNanoArray, IntervalMonthDayNano>(args, |row| {
            let micros = left
                .value(row)
                .checked_sub(right.value(row))
                .ok_or_else(overflow)?;
            interval(0, micros / DAY_US, micros % DAY_US)
        })
    })
}

/// Multiplies or divides an interval by a float. `op` is [`Arithmetic::Multiply`] or [`Arithmetic::Divide`].
pub(super) fn scale_interval(op: Arithmetic, value: Typed, factor: Typed) -> Typed {
    call(op.name(), vec![value, factor], INTERVAL, move |args| {
        let values = args[0].as_primitive::<IntervalMonthDayNanoType>();
        let factors = args[1].as_primitive::<Float64Type>();

        map_rows::<IntervalMonthDayNanoArray, IntervalMonthDayNano>(args, |row| {
            let factor = factors.value(row);
            if op == Arithmetic::Divide && factor == 0.0 {
                return Err(division_by_zero());
            }
            if !factor.is_finite() {
                return Err(overflow());
            }

            if op == Arithmetic::Divide {
                scale_fields(values.value(row), |amount| amount / factor)
            } else {
                scale_fields(values.value(row), |amount| amount * factor)
            }
        })
    })
}

/// Applies `scale` to each field of an interval. A fraction of a month becomes days, and one of a day becomes time.
fn scale_fields(
    value: IntervalMonthDayNano,
    scale: impl Fn(f64) -> f64,
) -> Result<IntervalMonthDayNano> {
    const MONTH_DAYS: f64 = 30.0;
    const DAY_SECONDS: f64 = 86_400.0;

    let months = scale(f64::from(value.months));
    let days = scale(f64::from(value.days));
    let micros = scale((value.nanoseconds / 1000) as f64);

    let extra_days = round_to_six_places(months.fract() * MONTH_DAYS);
    let extra_seconds = round_to_six_places((days.fract() + extra_days.fract()) * DAY_SECONDS);

    let total_days = days.trunc() + extra_days.trunc() + (extra_seconds / DAY_SECONDS).trunc();
    let total_micros = micros + (extra_seconds % DAY_SECONDS) * 1e6;
    interval(
        months as i64,
        total_days as i64,
        total_micros.round_ties_even() as i64,
    )
}

fn round_to_six_places(amount: f64) -> f64 {
    (amount * 1e6).round_ties_even() / 1e6
}

/// Computes an unscaled decimal from the months, days and microseconds of an interval.
fn interval_number(
    name: &str,
    value: Typed,
    scale: i32,
    function: fn(i128, i128, i128) -> i128,
) -> Typed {
    let ty = decimal_type(24 - scale, scale);

    call(name, vec![value], ty.clone(), move |args| {
        let values = args[0].as_primitive::<IntervalMonthDayNanoType>();

        decimal_rows(args, &ty, |row| {
            let value = values.value(row);
            let number = function(
                value.months.into(),
                value.days.into(),
                (value.nanoseconds / 1000).into(),
            );
            Ok(Some(i256::from_i128(number)))
        })
    })
}

/// Returns the singular, lowercase spelling of a field name.
fn field_name(field: &str) -> String {
    field.to_lowercase().trim_end_matches('s').to_owned()
}

/// Returns `EXTRACT(field FROM value)` for an interval.
pub(super) fn extract_from_interval(field: &str, value: Typed) -> Result<Typed> {
    let field = field_name(field);
    let name = format!("extract_{field}");

    Ok(match field.as_str() {
        "year" => interval_number(&name, value, 0, |months, _, _| months / 12),
        "month" => interval_number(&name, value, 0, |months, _, _| months % 12),
        "day" => interval_number(&name, value, 0, |_, days, _| days),
        "hour" => interval_number(&name, value, 0, |_, _, micros| micros / 3_600_000_000),
        "minute" => interval_number(&name, value, 0, |_, _, micros| micros / 60_000_000 % 60),
        // The next three fields have the same unscaled value. Only their scale differs.
        "second" => interval_number(&name, value, 6, |_, _, micros| micros % 60_000_000),
        "millisecond" => interval_number(&name, value, 3, |_, _, micros| micros % 60_000_000),
        "microsecond" => interval_number(&name, value, 0, |_, _, micros| micros % 60_000_000),
        // A year counts as 365.25 days, which are 8766 hours. Each remaining month counts as 30 days.
        "epoch" => interval_number(&name, value, 6, |months, days, micros| {
            (months / 12 * 8766 + (months % 12 * 30 + days) * 24) * i128::from(HOUR_US) + micros
        }),
        _ => {
            return unsupported(
                &format!("the field \"{field}\" of an interval"),
                "Use epoch, or year to second.",
            );
        }
    })
}

/// Returns `EXTRACT(field FROM value)` for a timestamp or a time.
pub(super) fn extract(field: &str, value: Typed) -> Result<Typed> {
    let field = field_name(field);
    let read_field = field_reader(&field, &value.ty)?;
    let ty = match field.as_str() {
        "epoch" | "second" => decimal_type(12, 6),
        "millisecond" => decimal_type(5, 3),
        _ => decimal_type(8, 0),
    };

    let name = format!("extract_{field}");
    Ok(call(&name, vec![value], ty.clone(), move |args| {
        let values = integers(&args[0])?;
        decimal_rows(args, &ty, |row| {
            let micros = values.value(row);
            let unscaled = read_field(micros, to_civil(micros)?.date());
            Ok(Some(i256::from_i128(unscaled.into())))
        })
    }))
}

/// Returns the function that computes the unscaled value of `field` from the microseconds and the date of a value.
fn field_reader(field: &str, ty: &DataType) -> Result<fn(i64, Date) -> i64> {
    let reader: fn(i64, Date) -> i64 = match field {
        "epoch" => |micros, _| micros,
        // These fields differ only in the scale that the caller gives the value.
        "second" | "millisecond" | "microsecond" => |micros, _| micros.rem_euclid(MINUTE_US),
        "minute" => |micros, _| micros.rem_euclid(HOUR_US) / MINUTE_US,
        "hour" => |micros, _| micros.rem_euclid(DAY_US) / HOUR_US,
        _ if *ty == TIME => {
            return unsupported(
                &format!("the field \"{field}\" of a time"),
                "Use a timestamp.",
            );
        }
        "day" => |_, date| i64::from(date.day()),
        "dow" => |_, date| i64::from(date.weekday().to_sunday_zero_offset()),
        "isodow" => |_, date| i64::from(date.weekday().to_monday_one_offset()),
        "doy" => |_, date| i64::from(date.day_of_year()),
        "week" => |_, date| i64::from(date.iso_week_date().week()),
        "isoyear" => |_, date| i64::from(date.iso_week_date().year()),
        "month" => |_, date| i64::from(date.month()),
        "quarter" => |_, date| (i64::from(date.month()) + 2) / 3,
        "year" => |_, date| i64::from(date.year()),
        "decade" => |_, date| i64::from(date.year()) / 10,
        "century" => |_, date| (i64::from(date.year()) + 99) / 100,
        "millennium" => |_, date| (i64::from(date.year()) + 999) / 1000,
        _ => {
            return unsupported(
                &format!("the field \"{field}\""),
                "Use a field such as year, dow, hour or epoch.",
            );
        }
    };

    Ok(reader)
}

/// The length of a unit of `date_trunc`.
#[derive(Clone, Copy)]
enum Step {
    Micros(i64),
    Months(i64),
}

/// Returns `date_trunc(unit, value)` for a timestamp.
pub(super) fn truncate(unit: &str, value: Typed) -> Result<Typed> {
    let unit = field_name(unit);
    let step = match unit.as_str() {
        "microsecond" => Step::Micros(1),
        "millisecond" => Step::Micros(1000),
        "second" => Step::Micros(SECOND_US),
        "minute" => Step::Micros(MINUTE_US),
        "hour" => Step::Micros(HOUR_US),
        "day" => Step::Micros(DAY_US),
        "week" => Step::Micros(7 * DAY_US),
        "month" => Step::Months(1),
        "quarter" => Step::Months(3),
        "year" => Step::Months(12),
        "decade" => Step::Months(120),
        _ => {
            return unsupported(
                &format!("the unit \"{unit}\" of date_trunc"),
                "Use microsecond to decade.",
            );
        }
    };

    let name = format!("date_trunc_{unit}");
    let ty = value.ty.clone();
    Ok(call(&name, vec![value], ty, move |args| {
        let values = integers(&args[0])?;
        map_rows::<Int64Array, i64>(args, |row| truncate_timestamp(values.value(row), step))
    }))
}

fn truncate_timestamp(micros: i64, step: Step) -> Result<i64> {
    match step {
        // 1970-01-05 was a Monday.
        Step::Micros(step_us) => bin(micros, step_us, 4 * DAY_US),
        Step::Months(step_months) => {
            let civil = to_civil(micros)?;
            let months = i64::from(civil.year()) * 12 + i64::from(civil.month()) - 1;
            let months = months - months.rem_euclid(step_months);
            midnight(months.div_euclid(12), months.rem_euclid(12) + 1, 1)
        }
    }
}

fn bin(micros: i64, step_us: i64, origin_us: i64) -> Result<i64> {
    let since_origin = micros.checked_sub(origin_us).ok_or_else(overflow)?;
    micros
        .checked_sub(since_origin.rem_euclid(step_us))
        .ok_or_else(overflow)
}

/// Returns `date_bin(stride, value, origin)`.
pub(super) fn date_bin(stride: Typed, value: Typed, origin: Typed) -> Typed {
    let ty = value.ty.clone();
    call("date_bin", vec![stride, value, origin], ty, |args| {
        let strides = args[0].as_primitive::<IntervalMonthDayNanoType>();
        let values = integers(&args[1])?;
        let origins = integers(&args[2])?;

        map_rows::<Int64Array, i64>(args, |row| {
            let stride = strides.value(row);
            let step_us = i64::from(stride.days)
                .saturating_mul(DAY_US)
                .saturating_add(stride.nanoseconds / 1000);
            if stride.months != 0 || step_us <= 0 {
                let message =
                    "the stride of date_bin must be positive and cannot contain months or years";
                return Err(sql_error(INVALID_PARAMETER, message));
            }

            bin(values.value(row), step_us, origins.value(row))
        })
    })
}

/// Returns `value AT TIME ZONE zone`, which converts between `timestamptz` and local `timestamp`.
pub(super) fn at_time_zone(zone: Typed, value: Typed) -> Typed {
    let is_local = value.ty == TIMESTAMP;
    let returns = if is_local { timestamptz() } else { TIMESTAMP };

    call("timezone", vec![zone, value], returns, move |args| {
        let names = args[0].as_string_view();
        let values = integers(&args[1])?;

        let mut zone_name = "UTC";
        let mut zone = TimeZone::UTC;
        map_rows::<Int64Array, i64>(args, |row| {
            if names.value(row) != zone_name {
                zone = time_zone(names.value(row))?;
                zone_name = names.value(row);
            }

            if is_local {
                local_to_utc(values.value(row), &zone)
            } else {
                utc_to_local(values.value(row), &zone)
            }
        })
    })
}

fn local_to_utc(micros: i64, zone: &TimeZone) -> Result<i64> {
    // PostgreSQL resolves both skipped and repeated local times to the later instant.
    let instant = zone
        .to_ambiguous_timestamp(to_civil(micros)?)
        .later()
        .map_err(|_| overflow())?;
    Ok(instant.as_microsecond())
}

fn utc_to_local(micros: i64, zone: &TimeZone) -> Result<i64> {
    // Truncating a negative instant toward zero could move it across a transition.
    let second = Timestamp::from_second(micros.div_euclid(SECOND_US)).map_err(|_| overflow())?;
    Ok(micros + i64::from(zone.to_offset(second).seconds()) * SECOND_US)
}

/// Looks up a zone by its full name. PostgreSQL reads abbreviations and offsets differently from the IANA database.
fn time_zone(name: &str) -> Result<TimeZone> {
    if name.eq_ignore_ascii_case("UTC") || name.eq_ignore_ascii_case("GMT") {
        return Ok(TimeZone::UTC);
    }

    match TimeZone::get(name) {
        Ok(zone) if name.contains('/') => Ok(zone),
        _ => {
            let message = format!(
                "time zone \"{name}\" not recognized. Use UTC or a name such as Europe/Berlin."
            );
            Err(sql_error(INVALID_PARAMETER, message))
        }
    }
}

/// Computes `age(end, start)`: the difference of two timestamps in years, months, days and time.
pub(super) fn age(args: &[ArrayRef]) -> Result<ArrayRef> {
    let ends = integers(&args[0])?;
    let starts = integers(&args[1])?;

    map_rows::<IntervalMonthDayNanoArray, IntervalMonthDayNano>(args, |row| {
        calendar_difference(ends.value(row), starts.value(row))
    })
}

/// Subtracts two timestamps field by field. As in PostgreSQL, a borrowed month has the length of the earlier one's
/// month.
fn calendar_difference(end: i64, start: i64) -> Result<IntervalMonthDayNano> {
    let later = to_civil(end.max(start))?;
    let earlier = to_civil(end.min(start))?;

    let mut micros = time_micros(later.time()) - time_micros(earlier.time());
    let mut days = i64::from(later.day() - earlier.day());
    let mut months =
        i64::from(later.year() - earlier.year()) * 12 + i64::from(later.month() - earlier.month());

    // A negative field borrows from the next larger one.
    if micros < 0 {
        micros += DAY_US;
        days -= 1;
    }
    if days < 0 {
        days += i64::from(earlier.days_in_month());
        months -= 1;
    }

    let sign = if end < start { -1 } else { 1 };
    interval(sign * months, sign * days, sign * micros)
}
