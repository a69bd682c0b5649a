//! Avro logical types: times, dates, decimals and UUIDs. A logical type says how to interpret the underlying number or
//! bytes, for example with which time unit or decimal scale.

use super::schema::{NamedTypeBody, Schema, TypeKind, TypeNode};
use super::value::Value;
use crate::parsing::ValidationError;
use decimal::twos_complement;
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use serde_json::Value as Json;

/// The logical type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogicalType {
    Plain,
    /// A time since the Unix epoch or since midnight. `units_per_second` gives the resolution, such as 1,000 for
    /// milliseconds.
    Time {
        units_per_second: i64,
        kind: TimeKind,
    },
    /// Days since the Unix epoch.
    Date,
    /// A decimal with `scale` fractional digits, stored as variable-length bytes or in `size` bytes.
    Decimal {
        scale: usize,
        precision: usize,
        size: Option<usize>,
    },
    /// A UUID stored as 16 bytes. A UUID stored as a string does not use this variant; it is treated as a plain string.
    Uuid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeKind {
    TimeOfDay,
    Instant,
    /// A local date and time, without a time zone.
    Local,
}

impl TimeKind {
    fn has_date(self) -> bool {
        self != TimeKind::TimeOfDay
    }
}

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const SECONDS_PER_DAY: i64 = 86_400;
const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// JSON numbers with more digits than this may have been rounded by the parser.
const MAX_EXACT_DIGITS: usize = 15;

impl LogicalType {
    /// Returns the logical type that `node` declares, or `Plain` if it does not apply to the underlying type.
    pub(super) fn from_node(schema: &Schema, node: &TypeNode) -> LogicalType {
        let mut attributes = &node.attributes;
        let mut size = None;
        // Of the named types, only `fixed` can have a logical type. Its attributes are part of its definition.
        if let TypeKind::Named(index) = node.kind {
            let named = &schema.names[index];
            let NamedTypeBody::Fixed { size: fixed_size } = named.body else {
                return LogicalType::Plain;
            };
            attributes = &named.attributes;
            size = Some(fixed_size);
        }

        let name = attributes
            .get("logicalType")
            .and_then(|name| name.as_str())
            .unwrap_or_default();
        let time = |units_per_second, kind| LogicalType::Time {
            units_per_second,
            kind,
        };

        match (name, &node.kind) {
            ("date", TypeKind::Int) => LogicalType::Date,
            ("time-millis", TypeKind::Int) => time(1_000, TimeKind::TimeOfDay),
            ("time-micros", TypeKind::Long) => time(1_000_000, TimeKind::TimeOfDay),
            ("timestamp-millis", TypeKind::Long) => time(1_000, TimeKind::Instant),
            ("timestamp-micros", TypeKind::Long) => time(1_000_000, TimeKind::Instant),
            ("timestamp-nanos", TypeKind::Long) => time(1_000_000_000, TimeKind::Instant),
            ("local-timestamp-millis", TypeKind::Long) => time(1_000, TimeKind::Local),
            ("local-timestamp-micros", TypeKind::Long) => time(1_000_000, TimeKind::Local),
            ("local-timestamp-nanos", TypeKind::Long) => time(1_000_000_000, TimeKind::Local),
            ("decimal", TypeKind::Bytes | TypeKind::Named(_)) => {
                let scale = attributes.get("scale").and_then(Json::as_u64);
                let precision = attributes.get("precision").and_then(Json::as_u64);
                LogicalType::Decimal {
                    scale: scale.unwrap_or(0) as usize,
                    precision: precision.unwrap_or(u64::MAX) as usize,
                    size,
                }
            }
            ("uuid", TypeKind::Named(_)) if size == Some(16) => LogicalType::Uuid,
            _ => LogicalType::Plain,
        }
    }

    /// Converts a time or decimal value from this logical type to the unit or scale of `to`. Returns the value
    /// unchanged if the source or the target has no logical type.
    pub(super) fn convert(self, value: Value, to: LogicalType) -> Result<Value, ValidationError> {
        use LogicalType::{Date, Decimal, Plain, Time, Uuid};

        if self == to {
            return Ok(value);
        }

        let mismatch = || ValidationError(format!("{self:?} cannot be read as {to:?}"));
        match (self, to) {
            (Plain | Uuid, _) | (_, Plain | Uuid) => Ok(value),
            (
                Time {
                    units_per_second,
                    kind,
                },
                Time {
                    units_per_second: target_units,
                    kind: target_kind,
                },
            ) if kind.has_date() == target_kind.has_date() => rescale(
                value,
                i128::from(target_units),
                i128::from(units_per_second),
            ),
            (
                Date,
                Time {
                    units_per_second,
                    kind,
                },
            ) if kind.has_date() => {
                let units_per_day = i128::from(units_per_second) * i128::from(SECONDS_PER_DAY);
                rescale(value, units_per_day, 1)
            }
            (Decimal { scale, .. }, Decimal { scale: target, .. }) if scale == target => Ok(value),
            (Decimal { scale, .. }, Decimal { .. }) => match value {
                Value::Bytes(bytes) => to.rescale_decimal(&bytes, scale).map(Value::Bytes),
                _ => Err(mismatch()),
            },
            _ => Err(mismatch()),
        }
    }

    /// Encodes, as a decimal of this type, a decimal that has `scale` fractional digits.
    fn rescale_decimal(self, bytes: &[u8], scale: usize) -> Result<Vec<u8>, ValidationError> {
        let Some(text) = twos_complement::to_text(bytes, scale) else {
            return Err(ValidationError(
                "a decimal has too many digits to be rescaled".to_owned(),
            ));
        };

        self.encode_decimal(&text)
    }

    /// Encodes a decimal of this type.
    fn encode_decimal(self, text: &str) -> Result<Vec<u8>, ValidationError> {
        let LogicalType::Decimal {
            scale,
            precision,
            size,
        } = self
        else {
            unreachable!("encode_decimal should only be called on a decimal type")
        };
        let bytes = twos_complement::from_text(text, scale, precision)
            .map_err(|error| ValidationError(error.to_string()))?;
        let Some(size) = size else { return Ok(bytes) };
        twos_complement::sign_extend(&bytes, size)
            .ok_or_else(|| ValidationError(format!("{text} does not fit into {size} bytes")))
    }

    /// Formats the value in human-readable form. Returns `None` if the value has no such form, for example a date after
    /// the year 9999.
    pub(super) fn to_human_readable(self, value: &Value) -> Option<String> {
        match (self, value) {
            (LogicalType::Decimal { scale, .. }, Value::Bytes(bytes)) => {
                twos_complement::to_text(bytes, scale)
            }
            (LogicalType::Uuid, Value::Bytes(bytes)) => format_uuid(bytes),
            (LogicalType::Date, Value::Int(days)) => {
                let seconds = i128::from(*days) * i128::from(SECONDS_PER_DAY);
                let midnight = date_time(seconds * NANOS_PER_SECOND)?;
                Some(midnight.date().to_string())
            }
            (
                LogicalType::Time {
                    units_per_second,
                    kind,
                },
                value,
            ) => {
                let units = as_integer(value)?;
                format_time(units * nanos_per_unit(units_per_second), kind)
            }
            _ => None,
        }
    }

    /// Converts a human-readable value to Avro's JSON form: a number or a string of bytes. Returns `None` if no
    /// conversion is needed. A time is truncated to the type's unit, as in every Avro library.
    pub(super) fn parse_human_readable(self, json: &Json) -> Result<Option<Json>, ValidationError> {
        let converted = match (self, json) {
            (LogicalType::Decimal { .. }, Json::String(text)) => {
                bytes_to_json(&self.encode_decimal(text)?)
            }
            (LogicalType::Decimal { .. }, Json::Number(number)) => {
                let text = exact_number_text(number)?;
                bytes_to_json(&self.encode_decimal(&text)?)
            }
            // A string of 16 characters is already in Avro's JSON form.
            (LogicalType::Uuid, Json::String(text)) if text.chars().count() != 16 => {
                let uuid = parse_uuid(text).ok_or_else(|| invalid(json, "UUID"))?;
                bytes_to_json(&uuid.to_be_bytes())
            }
            (LogicalType::Date, Json::String(text)) => {
                let date =
                    parse_date(text).ok_or_else(|| invalid(json, "date, such as 2026-01-31"))?;
                Json::from((date - EPOCH.date()).get_days())
            }
            (
                LogicalType::Time {
                    units_per_second,
                    kind,
                },
                Json::String(text),
            ) => {
                let nanos =
                    parse_time(text, kind).ok_or_else(|| invalid(json, expected_time(kind)))?;
                let units = nanos.div_euclid(nanos_per_unit(units_per_second));
                let expected = "time within the range that the schema's time unit can represent";
                Json::from(i64::try_from(units).map_err(|_| invalid(json, expected))?)
            }
            _ => return Ok(None),
        };

        Ok(Some(converted))
    }
}

fn invalid(json: &Json, expected: &str) -> ValidationError {
    ValidationError(format!("{json} is not a valid {expected}"))
}

fn bytes_to_json(bytes: &[u8]) -> Json {
    Json::String(bytes.iter().copied().map(char::from).collect())
}

/// Returns the text of a JSON number, unless the parser may have rounded it.
fn exact_number_text(number: &serde_json::Number) -> Result<String, ValidationError> {
    let text = number.to_string();
    let digits = text.chars().filter(char::is_ascii_digit).count();
    if number.is_f64() && digits > MAX_EXACT_DIGITS {
        return Err(ValidationError(format!(
            "{text} may have lost precision as a JSON number: write it as a JSON string instead"
        )));
    }

    Ok(text)
}

fn format_uuid(bytes: &[u8]) -> Option<String> {
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let parts = [
        hex.get(..8)?,
        hex.get(8..12)?,
        hex.get(12..16)?,
        hex.get(16..20)?,
        hex.get(20..)?,
    ];
    Some(parts.join("-"))
}

fn parse_uuid(text: &str) -> Option<u128> {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let is_hex = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !is_hex {
        return None;
    }

    u128::from_str_radix(&digits, 16).ok()
}

fn parse_date(text: &str) -> Option<Date> {
    // Reject text that includes a time of day, because the date parser would accept it and silently drop the time.
    if text.contains(':') {
        return None;
    }

    text.parse().ok()
}

/// Formats nanoseconds since the Unix epoch or since midnight. Returns `None` if they are out of range.
fn format_time(nanos: i128, kind: TimeKind) -> Option<String> {
    let time = date_time(nanos)?;

    match kind {
        TimeKind::Instant => Some(format!("{time}Z")),
        TimeKind::Local => Some(time.to_string()),
        TimeKind::TimeOfDay if time.date() == EPOCH.date() => Some(time.time().to_string()),
        TimeKind::TimeOfDay => None,
    }
}

/// Parses a time to nanoseconds since the Unix epoch or since midnight.
fn parse_time(text: &str, kind: TimeKind) -> Option<i128> {
    match kind {
        TimeKind::Instant => parse_instant(text),
        TimeKind::Local => text.parse().ok().map(epoch_nanos),
        TimeKind::TimeOfDay if text.contains('-') => None,
        TimeKind::TimeOfDay => {
            let time: Time = text.parse().ok()?;
            Some(epoch_nanos(time.on(1970, 1, 1)))
        }
    }
}

/// Describes the text that [`parse_time`] accepts.
fn expected_time(kind: TimeKind) -> &'static str {
    match kind {
        TimeKind::Instant => "time, such as 2026-01-31T12:00:00Z",
        TimeKind::Local => "time, such as 2026-01-31T12:00:00",
        TimeKind::TimeOfDay => "time of day, such as 12:00:00",
    }
}

fn nanos_per_unit(units_per_second: i64) -> i128 {
    NANOS_PER_SECOND / i128::from(units_per_second)
}

/// Converts nanoseconds since the Unix epoch to a UTC date and time. Returns `None` past the year 9999.
fn date_time(nanos: i128) -> Option<DateTime> {
    let seconds = i64::try_from(nanos.div_euclid(NANOS_PER_SECOND)).ok()?;
    let subsecond_nanos = nanos.rem_euclid(NANOS_PER_SECOND) as i32;

    EPOCH
        .checked_add(SignedDuration::new(seconds, subsecond_nanos))
        .ok()
}

fn epoch_nanos(at: DateTime) -> i128 {
    at.duration_since(EPOCH).as_nanos()
}

/// Parses a date and time with a UTC offset. Does not use `Timestamp`, because that type rejects the last days of the
/// year 9999, which are often used to mean "never".
fn parse_instant(text: &str) -> Option<i128> {
    let pieces = Pieces::parse(text).ok()?;
    let offset = pieces.to_numeric_offset()?;
    let local_time = pieces.date().to_datetime(pieces.time()?);

    Some(epoch_nanos(local_time) - i128::from(offset.seconds()) * NANOS_PER_SECOND)
}

/// Multiplies an integer value by a fraction. Fails unless the result is an exact `long`.
fn rescale(value: Value, numerator: i128, denominator: i128) -> Result<Value, ValidationError> {
    let Some(number) = as_integer(&value) else {
        return Ok(value);
    };

    let product = number * numerator;
    match i64::try_from(product / denominator) {
        Ok(rescaled) if product % denominator == 0 => Ok(Value::Long(rescaled)),
        _ => Err(ValidationError(format!(
            "time value {number} cannot be represented in the reader's unit"
        ))),
    }
}

fn as_integer(value: &Value) -> Option<i128> {
    match value {
        Value::Int(number) => Some(i128::from(*number)),
        Value::Long(number) => Some(i128::from(*number)),
        _ => None,
    }
}
