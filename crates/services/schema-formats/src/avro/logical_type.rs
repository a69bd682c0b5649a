//! Avro logical types: times, dates, decimals and UUIDs. A logical type says how to interpret the underlying number or
//! bytes, for example with which time unit or decimal scale.

use super::{NamedTypeBody, Schema, TypeKind, TypeNode, Value, decimal};
use crate::parsing::ValidationError;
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

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const SECONDS_PER_DAY: i64 = 86_400;
const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// JSON numbers with more digits than this may have been rounded by the parser.
const MAX_EXACT_DIGITS: usize = 15;

impl LogicalType {
    pub(super) fn from_node(schema: &Schema, node: &TypeNode) -> LogicalType {
        let (attributes, size) = match &node.kind {
            TypeKind::Named(index) => match &schema.names[*index].body {
                NamedTypeBody::Fixed { size } => (&schema.names[*index].attributes, Some(*size)),
                NamedTypeBody::Record { .. } | NamedTypeBody::Enum { .. } => {
                    return LogicalType::Plain;
                }
            },
            _ => (&node.attributes, None),
        };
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
                let number = |name: &str| {
                    attributes
                        .get(name)
                        .and_then(Json::as_u64)
                        .map(|n| n as usize)
                };
                let (scale, precision) = (
                    number("scale").unwrap_or(0),
                    number("precision").unwrap_or(usize::MAX),
                );
                LogicalType::Decimal {
                    scale,
                    precision,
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
        match (self, to, value) {
            (from, to, value) if from == to => Ok(value),
            (
                LogicalType::Time {
                    units_per_second,
                    kind,
                },
                LogicalType::Time {
                    units_per_second: target,
                    kind: other,
                },
                value,
            ) if (kind == TimeKind::TimeOfDay) == (other == TimeKind::TimeOfDay) => {
                rescale(value, i128::from(target), i128::from(units_per_second))
            }
            (
                LogicalType::Date,
                LogicalType::Time {
                    units_per_second,
                    kind: TimeKind::Instant | TimeKind::Local,
                },
                value,
            ) => rescale(
                value,
                i128::from(units_per_second) * i128::from(SECONDS_PER_DAY),
                1,
            ),
            (
                LogicalType::Decimal { scale, .. },
                LogicalType::Decimal { scale: target, .. },
                value,
            ) if scale == target => Ok(value),
            (
                LogicalType::Decimal { scale, .. },
                to @ LogicalType::Decimal { .. },
                Value::Bytes(bytes),
            ) => {
                let wide =
                    || ValidationError("a decimal has too many digits to be rescaled".to_owned());
                to.encode_decimal(&decimal::to_text(&bytes, scale).ok_or_else(wide)?)
                    .map(Value::Bytes)
            }
            (LogicalType::Plain | LogicalType::Uuid, _, value)
            | (_, LogicalType::Plain | LogicalType::Uuid, value) => Ok(value),
            (from, to, _) => Err(ValidationError(format!(
                "{from:?} cannot be read as {to:?}"
            ))),
        }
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
        let bytes = decimal::from_text(text, scale, precision)?;
        let Some(size) = size else { return Ok(bytes) };
        decimal::sign_extend(&bytes, size)
            .ok_or_else(|| ValidationError(format!("{text} does not fit into {size} bytes")))
    }

    /// Formats the value in human-readable form. Returns `None` if the value has no such form, for example a date after
    /// the year 9999.
    pub(super) fn to_human_readable(self, value: &Value) -> Option<String> {
        match (self, value) {
            (LogicalType::Decimal { scale, .. }, Value::Bytes(bytes)) => {
                decimal::to_text(bytes, scale)
            }
            (LogicalType::Uuid, Value::Bytes(bytes)) => {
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
            (LogicalType::Date, Value::Int(days)) => {
                let at =
                    date_time(i128::from(*days) * i128::from(SECONDS_PER_DAY) * NANOS_PER_SECOND)?;
                Some(at.date().to_string())
            }
            (
                LogicalType::Time {
                    units_per_second,
                    kind,
                },
                Value::Int(_) | Value::Long(_),
            ) => {
                let number = match value {
                    Value::Int(number) => i128::from(*number),
                    Value::Long(number) => i128::from(*number),
                    _ => return None,
                };
                let at = date_time(number * (NANOS_PER_SECOND / i128::from(units_per_second)))?;
                Some(match kind {
                    TimeKind::Instant => format!("{at}Z"),
                    TimeKind::Local => at.to_string(),
                    TimeKind::TimeOfDay if at.date() == EPOCH.date() => at.time().to_string(),
                    TimeKind::TimeOfDay => return None,
                })
            }
            _ => None,
        }
    }

    /// Converts a human-readable value to Avro's JSON form: a number or a string of bytes. Returns `None` if no
    /// conversion is needed. A time is truncated to the type's unit, as in every Avro library.
    pub(super) fn parse_human_readable(self, json: &Json) -> Result<Option<Json>, ValidationError> {
        let bytes_to_json =
            |bytes: Vec<u8>| Json::String(bytes.into_iter().map(char::from).collect());
        let no = |expected: &str| ValidationError(format!("{json} is not a valid {expected}"));
        Ok(Some(match (self, json) {
            (LogicalType::Decimal { .. }, Json::String(text)) => {
                bytes_to_json(self.encode_decimal(text)?)
            }
            (LogicalType::Decimal { .. }, Json::Number(number)) => {
                let text = number.to_string();
                let digits = text.chars().filter(char::is_ascii_digit).count();
                if number.is_f64() && digits > MAX_EXACT_DIGITS {
                    return Err(ValidationError(format!(
                        "{text} may have lost precision as a JSON number: write it as a JSON string instead"
                    )));
                }
                bytes_to_json(self.encode_decimal(&text)?)
            }
            (LogicalType::Uuid, Json::String(text)) if text.chars().count() != 16 => {
                let digits: String = text.chars().filter(|c| *c != '-').collect();
                let is_hex =
                    digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
                let number = is_hex
                    .then(|| u128::from_str_radix(&digits, 16).ok())
                    .flatten();
                bytes_to_json(number.ok_or_else(|| no("UUID"))?.to_be_bytes().to_vec())
            }
            (LogicalType::Date, Json::String(text)) => {
                // Reject text that includes a time of day, because the date parser would accept it and silently drop
                // the time.
                let date = text.parse().ok().filter(|_| !text.contains(':'));
                let date: Date = date.ok_or_else(|| no("date, such as 2026-01-31"))?;
                Json::from((date - EPOCH.date()).get_days())
            }
            (
                LogicalType::Time {
                    units_per_second,
                    kind,
                },
                Json::String(text),
            ) => {
                let nanos = match kind {
                    TimeKind::Instant => parse_instant(text)
                        .ok_or_else(|| no("time, such as 2026-01-31T12:00:00Z"))?,
                    TimeKind::Local => epoch_nanos(
                        text.parse()
                            .map_err(|_| no("time, such as 2026-01-31T12:00:00"))?,
                    ),
                    TimeKind::TimeOfDay => {
                        let at = text.parse::<Time>().ok().filter(|_| !text.contains('-'));
                        epoch_nanos(
                            at.ok_or_else(|| no("time of day, such as 12:00:00"))?
                                .on(1970, 1, 1),
                        )
                    }
                };
                let number = nanos.div_euclid(NANOS_PER_SECOND / i128::from(units_per_second));
                Json::from(i64::try_from(number).map_err(|_| {
                    no("time within the range that the schema's time unit can represent")
                })?)
            }
            _ => return Ok(None),
        }))
    }
}

/// Converts nanoseconds since the Unix epoch to a UTC date and time. Returns `None` past the year 9999.
fn date_time(nanos: i128) -> Option<DateTime> {
    let (seconds, rest) = (
        nanos.div_euclid(NANOS_PER_SECOND),
        nanos.rem_euclid(NANOS_PER_SECOND),
    );
    EPOCH
        .checked_add(SignedDuration::new(
            i64::try_from(seconds).ok()?,
            rest as i32,
        ))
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
    Some(
        epoch_nanos(pieces.date().to_datetime(pieces.time()?))
            - i128::from(offset.seconds()) * NANOS_PER_SECOND,
    )
}

fn rescale(value: Value, by: i128, per: i128) -> Result<Value, ValidationError> {
    let number = match value {
        Value::Int(value) => i128::from(value),
        Value::Long(value) => i128::from(value),
        other => return Ok(other),
    };
    let product = number * by;
    let exact = (product % per == 0)
        .then(|| i64::try_from(product / per).ok())
        .flatten();
    exact.map(Value::Long).ok_or_else(|| {
        ValidationError(format!(
            "time value {number} cannot be represented in the reader's unit"
        ))
    })
}
