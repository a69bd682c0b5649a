//! Converts JSON numbers and strings to integers, dates and times.
//!
//! A date is a number of days and a time or timestamp is a number of milliseconds. Each may also be an ISO 8601 string.

use crate::decimal::Decimal;
use crate::time::MS_PER_DAY;
use crate::types::Type;
use crate::value::Value;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Returns an integer as a value of type `ty`, or `None` if it is out of range.
#[inline]
pub(super) fn from_integer(number: i64, ty: &Type) -> Option<Value> {
    match ty {
        Type::BigInt => Some(Value::BigInt(number)),
        Type::Int => i32::try_from(number).ok().map(Value::Int),
        Type::Date => i32::try_from(number).ok().map(Value::Date),
        Type::Time => (0..MS_PER_DAY)
            .contains(&number)
            .then_some(Value::Time(number as i32)),
        // Bounded queries represent timestamps in microseconds.
        Type::Timestamp => number.checked_mul(1000).map(|_| Value::Timestamp(number)),
        _ => None,
    }
}

impl Value {
    /// Returns whether a column of type `ty` can read this value. A computed value can exceed its type: `CEIL(9.9)` and
    /// a sum have the precision of their argument, and any number can be converted to a time.
    pub(crate) fn is_in_range_of(&self, ty: &Type) -> bool {
        match (self, ty) {
            (Value::Decimal(number), Type::Decimal(precision, scale)) => {
                number.round_to_type(*precision, *scale).is_some()
            }
            (Value::Time(millis), Type::Time) => from_integer(i64::from(*millis), ty).is_some(),
            (Value::Timestamp(millis), Type::Timestamp) => from_integer(*millis, ty).is_some(),
            (Value::Array(items), Type::Array(ty)) => {
                items.iter().all(|item| item.is_in_range_of(ty))
            }
            (Value::Map(pairs), Type::Map(key_type, value_type)) => {
                pairs.iter().all(|(key, value)| {
                    key.is_in_range_of(key_type) && value.is_in_range_of(value_type)
                })
            }
            (Value::Struct(values), Type::Struct(fields)) => values
                .iter()
                .zip(fields.iter())
                .all(|(value, (_, ty))| value.is_in_range_of(ty)),
            _ => true,
        }
    }
}

/// Returns whether `text` is a number that is not an integer.
pub(crate) fn has_fraction(text: &str) -> bool {
    Decimal::parse(text.trim()).is_some_and(|number| number.has_fraction())
}

/// Returns whether `text` is a date of the years 1900 to 2099 without separators, such as `20270109`.
pub(crate) fn is_basic_date(text: &str) -> bool {
    text.len() == "YYYYMMDD".len()
        && (text.starts_with("19") || text.starts_with("20"))
        && text.parse::<Date>().is_ok()
}

/// Parses the contents of a JSON string. Digits that spell a date or a time of day are not taken for a number.
pub(super) fn from_string(text: &str, ty: &Type) -> Option<Value> {
    let spells_time = match (ty, text.len()) {
        (Type::Date | Type::Timestamp, 8) | (Type::Time, 6) => true,
        // A date followed by hours, minutes or seconds. It is unreadable, because ISO 8601 requires a `T` between them.
        (Type::Date | Type::Timestamp, 10 | 12 | 14) => text.get(..8).is_some_and(is_basic_date),
        _ => false,
    };

    if spells_time && text.bytes().all(|byte| byte.is_ascii_digit()) {
        from_iso_8601(text, ty)
    } else {
        from_text(text, ty)
    }
}

/// Parses text as an integer, date or time. A number is a count of days or milliseconds.
pub(crate) fn from_text(text: &str, ty: &Type) -> Option<Value> {
    match (text.parse(), ty) {
        (Ok(number), _) => from_integer(number, ty),
        (Err(_), Type::Date | Type::Time | Type::Timestamp) => from_iso_8601(text, ty),
        (Err(_), _) => crate::cast::parse_value(text, ty),
    }
}

/// Parses an ISO 8601 date, time or timestamp. Returns `None` for any other type.
pub(crate) fn from_iso_8601(text: &str, ty: &Type) -> Option<Value> {
    let number = match ty {
        Type::Timestamp => parse_timestamp(text)?,
        // The date is taken as written, regardless of a time and an offset after it.
        Type::Date => epoch_ms(Pieces::parse(text).ok()?.date(), Time::midnight())? / MS_PER_DAY,
        Type::Time => parse_timestamp(&["1970-01-01T", text].concat())?.rem_euclid(MS_PER_DAY),
        _ => return None,
    };
    from_integer(number, ty)
}

/// Parses an ISO 8601 timestamp into milliseconds since the Unix epoch. Without an offset, the time is in UTC.
fn parse_timestamp(text: &str) -> Option<i64> {
    let pieces = Pieces::parse(text).ok()?;
    let offset_s = match pieces.to_numeric_offset() {
        Some(offset) => offset.seconds(),
        // A local time in a named zone can be ambiguous.
        None if pieces.time_zone_annotation().is_some() => return None,
        None => 0,
    };

    let time = pieces.time().unwrap_or(Time::midnight());
    let local_ms = epoch_ms(pieces.date(), time)?;
    Some(local_ms - i64::from(offset_s) * 1000)
}

fn epoch_ms(date: Date, time: Time) -> Option<i64> {
    let since_epoch = date.to_datetime(time).duration_since(EPOCH);
    i64::try_from(since_epoch.as_nanos().div_euclid(1_000_000)).ok()
}
