//! Converts bytes, decimals and times to and from the JSON representations that Avro and Protobuf use for them. All
//! other scalar types have the same JSON representation in every format.
//!
//! | | Avro | Protobuf |
//! |---|---|---|
//! | `BYTES` | a character for each byte | Base64 |
//! | `DECIMAL` | the bytes of the unscaled number | `{"value": its bytes, "precision": 4, "scale": 2}` |
//! | `DATE` | days since 1970 | `{"year": 2026, "month": 1, "day": 31}` |
//! | `TIME` | milliseconds since midnight | `{"hours": 12, "minutes": 0, "seconds": 0, "nanos": 0}` |
//! | `TIMESTAMP` | milliseconds since 1970 | `"2026-01-31T12:00:00Z"` |

use crate::decimal::{MAX_PRECISION, Rounding, power_of_ten};
use crate::encoding::{encode_base64, read_base64};
use crate::error::FormatError;
use crate::formats::shape::SchemaShape;
use crate::json::{self, TimeFormat};
use crate::types::Type;
use crate::value::Value;
use jiff::civil::{Date, DateTime, date};
use jiff::{SignedDuration, Span};
use schema_formats::SchemaType;
use serde_json::{Value as Json, json};

const EPOCH: Date = date(1970, 1, 1);

/// Converts a scalar from the JSON representation of the schema format `kind` to that of SQL's `JSON` format, and
/// appends it to `to`. `ty` is the scalar's type in the schema.
pub(super) fn decode_scalar(
    kind: SchemaType,
    json: &Json,
    ty: &Type,
    to: &mut String,
) -> Option<()> {
    let part = |name: &str| json[name].as_i64();

    let value = match (kind, ty) {
        (SchemaType::Avro, Type::Bytes) => Value::Bytes(latin1_to_bytes(json.as_str()?)?.into()),
        (SchemaType::Avro, Type::Decimal(_, scale)) => {
            let bytes = latin1_to_bytes(json.as_str()?)?;
            decode_decimal(&bytes, i64::from(*scale))?
        }
        (SchemaType::Protobuf, Type::Decimal(..)) => {
            let bytes = read_base64(json["value"].as_str()?)?;
            decode_decimal(&bytes, part("scale")?)?
        }
        (SchemaType::Protobuf, Type::Date) => {
            date_value_from_ymd(part("year")?, part("month")?, part("day")?).unwrap_or_default()
        }
        (SchemaType::Protobuf, Type::Time) => {
            let seconds = (part("hours")? * 60 + part("minutes")?) * 60 + part("seconds")?;
            let millis = seconds * 1000 + part("nanos")? / 1_000_000;
            Value::Time(i32::try_from(millis).ok()?)
        }
        (SchemaType::Protobuf, Type::Timestamp) => {
            let time: DateTime = json.as_str()?.strip_suffix('Z')?.parse().ok()?;
            let nanos = time.duration_since(EPOCH.at(0, 0, 0, 0)).as_nanos();
            Value::Timestamp(i64::try_from(nanos.div_euclid(1_000_000)).ok()?)
        }
        // Protobuf JSON writes 64-bit integers as strings.
        (SchemaType::Protobuf, Type::BigInt) if json.is_string() => {
            to.push_str(json.as_str()?);
            return Some(());
        }
        _ => {
            to.push_str(&json.to_string());
            return Some(());
        }
    };

    json::write_value(&value, ty, TimeFormat::Numeric, to);
    Some(())
}

/// Applies Avro's promotion between `string` and `bytes` to a value of the schema type `ty` that is read as `target`.
/// Returns the contents of the resulting JSON string, or `None` if there is nothing to promote. Bytes that are not
/// valid UTF-8 are not promoted, so a `STRING` column receives them as Base64.
pub(super) fn promote_avro(json: &Json, ty: &Type, target: Option<&Type>) -> Option<String> {
    match (ty, target?) {
        (Type::String, Type::Bytes) => Some(encode_base64(json.as_str()?.as_bytes())),
        (Type::Bytes, Type::String) => String::from_utf8(latin1_to_bytes(json.as_str()?)?).ok(),
        _ => None,
    }
}

/// Converts a SQL value of type `ty` to the JSON representation of a schema field of type `field`, and appends it to
/// `to`.
pub(super) fn encode_scalar(
    kind: SchemaType,
    value: &Value,
    ty: &Type,
    field: &Type,
    to: &mut String,
) -> Result<(), FormatError> {
    let converted = match (kind, value, field) {
        (_, Value::Null, _) => Some(Json::Null),
        (SchemaType::Avro, Value::Bytes(bytes), Type::Bytes) => Some(bytes_to_latin1(bytes).into()),
        (SchemaType::Avro, _, Type::Decimal(..)) => {
            crate::cast::to_decimal(value).map(|number| number.to_string().into())
        }
        (SchemaType::Protobuf, _, Type::Decimal(precision, scale)) => {
            decimal_message(value, *precision, *scale)
        }
        (SchemaType::Protobuf, _, Type::Date | Type::Time | Type::Timestamp) => {
            time_message(value, field)
        }
        // A column declared as STRING can be backed by a boolean or numeric schema field. When writing, parse the text
        // back into the field's type.
        (_, Value::Text(text), Type::Boolean | Type::Int | Type::BigInt | Type::Double) => {
            crate::cast::parse_value(text, field)
                .and_then(|read| crate::to_json(&read, field).parse().ok())
        }
        _ => {
            json::write_value(value, ty, TimeFormat::Numeric, to);
            return Ok(());
        }
    };

    // The message omits the value, because users who may not read the query's topics can see its error.
    let Some(converted) = converted else {
        return Err(format!("the value is not a valid {field}").into());
    };
    to.push_str(&converted.to_string());
    Ok(())
}

/// Returns the default value of a Protobuf type.
pub(super) fn protobuf_default(shape: &SchemaShape) -> &'static str {
    match shape {
        SchemaShape::Scalar(Type::Boolean) => "false",
        SchemaShape::Scalar(Type::Int | Type::BigInt | Type::Double) => "0",
        SchemaShape::Scalar(Type::String | Type::Bytes) => "\"\"",
        SchemaShape::Scalar(Type::Timestamp) => "\"1970-01-01T00:00:00Z\"",
        SchemaShape::Scalar(_)
        | SchemaShape::Array(_)
        | SchemaShape::Map(..)
        | SchemaShape::Record(_)
        | SchemaShape::Json => "{}",
    }
}

/// Decodes a decimal. As in Java's `BigDecimal`, a negative scale multiplies by a power of ten.
fn decode_decimal(bytes: &[u8], scale: i64) -> Option<Value> {
    let unscaled = decode_twos_complement(bytes)?;
    let digits = u32::try_from(scale.unsigned_abs()).ok()?;

    if scale < 0 {
        let integer = unscaled.checked_mul(power_of_ten(digits)?)?;
        return Some(Value::from_unscaled(integer, 0));
    }
    if digits > MAX_PRECISION {
        return None;
    }

    Some(Value::from_unscaled(unscaled, digits))
}

/// Builds a Protobuf decimal message. If the value has more fractional digits than the field's declared `scale`, they
/// are kept, because each message carries its own scale.
fn decimal_message(value: &Value, precision: u32, scale: u32) -> Option<Json> {
    let number = crate::cast::to_decimal(value)?;
    let number = number.with_scale(scale.max(number.scale), Rounding::Down)?;
    let precision = precision.max(number.precision());
    let bytes = encode_base64(&encode_twos_complement(number.unscaled));

    Some(json!({"value": bytes, "precision": precision, "scale": number.scale}))
}

/// Converts a date to days since the Unix epoch. Returns `None` if the month or day is missing. `google.type.Date`
/// allows such partial dates, and SQL reads them as `NULL`.
fn date_value_from_ymd(year: i64, month: i64, day: i64) -> Option<Value> {
    let day = Date::new(
        year.try_into().ok()?,
        month.try_into().ok()?,
        day.try_into().ok()?,
    )
    .ok()?;
    Some(Value::Date((day - EPOCH).get_days()))
}

/// Builds the Protobuf JSON for a `DATE`, `TIME` or `TIMESTAMP` field from a value of that type or from an integer.
fn time_message(value: &Value, field: &Type) -> Option<Json> {
    let number = match (value, field) {
        (Value::Date(number), Type::Date)
        | (Value::Time(number), Type::Time)
        | (Value::Int(number), _) => i64::from(*number),
        (Value::Timestamp(number), Type::Timestamp) | (Value::BigInt(number), _) => *number,
        _ => return None,
    };

    if *field == Type::Date {
        let day = EPOCH.checked_add(Span::new().try_days(number).ok()?).ok()?;
        return Some(json!({"year": day.year(), "month": day.month(), "day": day.day()}));
    }

    let time = EPOCH
        .at(0, 0, 0, 0)
        .checked_add(SignedDuration::from_millis(number))
        .ok()?;
    if *field == Type::Timestamp {
        return Some(format!("{time}Z").into());
    }
    let nanos = time.subsec_nanosecond();
    Some(
        json!({"hours": time.hour(), "minutes": time.minute(), "seconds": time.second(), "nanos": nanos}),
    )
}

/// Encodes bytes as a string with one character per byte.
fn bytes_to_latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Decodes a string with one character per byte.
fn latin1_to_bytes(text: &str) -> Option<Vec<u8>> {
    text.chars()
        .map(|ch| u8::try_from(u32::from(ch)).ok())
        .collect()
}

/// Returns the shortest two's-complement encoding of a number.
fn encode_twos_complement(number: i128) -> Vec<u8> {
    let bytes = number.to_be_bytes();
    let sign = if number < 0 { 0xff } else { 0 };

    // A leading byte is redundant if it only repeats the sign, and the next byte's top bit has the same sign.
    let mut start = 0;
    while start + 1 < bytes.len() && bytes[start] == sign && (bytes[start + 1] ^ sign) & 0x80 == 0 {
        start += 1;
    }

    bytes[start..].to_vec()
}

/// Decodes a two's-complement number. This is the inverse of [`encode_twos_complement`]. Empty input decodes to 0.
/// Input longer than 16 bytes is accepted if the extra bytes are only sign extension, as can happen with an Avro
/// `fixed`.
fn decode_twos_complement(bytes: &[u8]) -> Option<i128> {
    let is_negative = bytes.first().is_some_and(|first| first & 0x80 != 0);

    let mut number: i128 = if is_negative { -1 } else { 0 };
    for byte in bytes {
        number = number.checked_mul(256)?.checked_add(i128::from(*byte))?;
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::{decode_twos_complement, encode_twos_complement};

    #[test]
    fn twos_complement_round_trips() {
        for number in [
            0,
            1,
            127,
            128,
            -1,
            -128,
            -129,
            62_500_000,
            i128::MAX,
            i128::MIN,
        ] {
            assert_eq!(
                decode_twos_complement(&encode_twos_complement(number)),
                Some(number)
            );
        }
        assert_eq!(
            [
                encode_twos_complement(127),
                encode_twos_complement(128),
                encode_twos_complement(-128)
            ],
            [vec![127], vec![0, 128], vec![128]]
        );
        assert_eq!(
            (
                decode_twos_complement(&[0xff; 20]),
                decode_twos_complement(&[0x7f; 17])
            ),
            (Some(-1), None)
        );
    }
}
