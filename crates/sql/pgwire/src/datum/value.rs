//! The `Datum` type, and how its values compare.

use super::interval::Interval;
use super::time::MICROS_PER_DAY;
use std::cmp::Ordering;
use std::sync::Arc;

/// Maximum number of digits after the decimal point.
pub(crate) const MAX_SCALE: u32 = 1000;

/// A value of any type.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Datum {
    /// SQL `NULL`.
    #[default]
    Null,
    /// True or false.
    Bool(bool),
    /// An integer of any of the integer types.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// A decimal, as its unscaled value and scale.
    Numeric(i128, u32),
    /// Text.
    Text(Arc<str>),
    /// Bytes.
    Bytes(Arc<[u8]>),
    /// Days since the Unix epoch.
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    /// Microseconds since the Unix epoch.
    Timestamp(i64),
    /// A timestamp without time zone, in microseconds since 1970-01-01 00:00.
    LocalTimestamp(i64),
    /// An interval.
    Interval(Interval),
    /// An array.
    Array(Arc<[Datum]>),
    /// A record with named fields.
    Record(Arc<[(&'static str, Datum)]>),
    /// An object's OID and name.
    NamedOid(i64, Arc<str>),
}

impl Datum {
    /// Creates a text value.
    pub fn text(text: impl Into<Arc<str>>) -> Datum {
        Datum::Text(text.into())
    }

    /// Parses a decimal number. Returns `None` if it is malformed or has too many digits.
    pub(crate) fn parse_numeric(text: &str) -> Option<Datum> {
        let (sign, unsigned) = match text.strip_prefix('-') {
            Some(unsigned) => (-1, unsigned),
            None => (1, text.trim_start_matches('+')),
        };
        let (int_part, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));

        let digits = format!("{int_part}{fraction}");
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number || fraction.len() > MAX_SCALE as usize {
            return None;
        }

        let unscaled: i128 = digits.parse().ok()?;
        Some(Datum::Numeric(sign * unscaled, fraction.len() as u32))
    }

    /// Returns the length in bytes of a text or binary value, and 0 for other values.
    pub(crate) fn byte_len(&self) -> usize {
        match self {
            Datum::Text(text) => text.len(),
            Datum::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// Returns the value's memory usage in bytes. Data that is shared with other values is counted in full.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Datum>()
            + match self {
                Datum::Array(items) => items.iter().map(Datum::memory_bytes).sum(),
                Datum::Record(fields) => fields.iter().map(|(_, value)| value.memory_bytes()).sum(),
                other => other.byte_len(),
            }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    pub(crate) fn as_int(&self) -> Option<i64> {
        match self {
            Datum::Int(number) | Datum::NamedOid(number, _) => Some(*number),
            Datum::Float(number) => Some(number.round() as i64),
            Datum::Numeric(unscaled, scale) => {
                i64::try_from(unscaled / 10_i128.checked_pow(*scale)?).ok()
            }
            Datum::Text(text) => text.trim().parse().ok(),
            _ => None,
        }
    }

    pub(crate) fn as_float(&self) -> Option<f64> {
        match self {
            Datum::Float(number) => Some(*number),
            Datum::Numeric(unscaled, scale) => Some(*unscaled as f64 / 10_f64.powi(*scale as i32)),
            other => other.as_int().map(|number| number as f64),
        }
    }

    /// Compares two values. Returns `None` if they are incomparable, for example if one is `NULL`.
    pub(crate) fn compare(&self, other: &Datum) -> Option<Ordering> {
        Some(match (self, other) {
            (Datum::Null, _) | (_, Datum::Null) => return None,
            (Datum::Int(a) | Datum::NamedOid(a, _), Datum::Int(b) | Datum::NamedOid(b, _)) => {
                a.cmp(b)
            }
            (Datum::Text(a), Datum::Text(b)) => a.cmp(b),
            (Datum::NamedOid(_, a), Datum::Text(b)) | (Datum::Text(a), Datum::NamedOid(_, b)) => {
                a.cmp(b)
            }
            (Datum::Bool(a), Datum::Bool(b)) => a.cmp(b),
            (Datum::Bytes(a), Datum::Bytes(b)) => a.cmp(b),
            (Datum::Date(a), Datum::Date(b)) => a.cmp(b),
            (Datum::Time(a), Datum::Time(b)) | (Datum::Timestamp(a), Datum::Timestamp(b)) => {
                a.cmp(b)
            }
            (Datum::Date(days), Datum::Timestamp(micros)) => {
                i64::from(*days).saturating_mul(MICROS_PER_DAY).cmp(micros)
            }
            (Datum::Timestamp(micros), Datum::Date(days)) => {
                micros.cmp(&i64::from(*days).saturating_mul(MICROS_PER_DAY))
            }
            (Datum::Numeric(a, a_scale), Datum::Numeric(b, b_scale)) if a_scale == b_scale => {
                a.cmp(b)
            }
            (Datum::Array(a), Datum::Array(b)) => {
                compare_common_prefix(a.iter(), b.iter()).then(a.len().cmp(&b.len()))
            }
            (Datum::Record(a), Datum::Record(b)) => compare_common_prefix(
                a.iter().map(|(_, value)| value),
                b.iter().map(|(_, value)| value),
            ),
            _ => self.as_float()?.partial_cmp(&other.as_float()?)?,
        })
    }
}

/// Compares any two values, with `NULL` last.
pub(crate) fn cmp_nulls_last(a: &Datum, b: &Datum) -> Ordering {
    match (a.is_null(), b.is_null()) {
        (false, false) => a.compare(b).unwrap_or(Ordering::Equal),
        (a, b) => a.cmp(&b),
    }
}

/// Returns the order of the first pair of values that differ, or `Equal` if one sequence ends before that.
fn compare_common_prefix<'d>(
    left: impl Iterator<Item = &'d Datum>,
    right: impl Iterator<Item = &'d Datum>,
) -> Ordering {
    for (left, right) in left.zip(right) {
        let order = cmp_nulls_last(left, right);
        if order.is_ne() {
            return order;
        }
    }

    Ordering::Equal
}
