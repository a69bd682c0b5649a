//! Casts between SQL types.

use crate::decimal::Decimal;
use crate::time;
use crate::types::Type;
use crate::value::Value;
use std::fmt::Write;
use std::sync::Arc;

/// Returns whether `from` can be cast to `to` explicitly.
pub(crate) fn is_castable(from: &Type, to: &Type) -> bool {
    match (from, to) {
        (a, b) if a == b => true,
        (Type::Null, _) | (_, Type::String) => true,
        (Type::String, Type::Boolean) => true,
        (Type::String, to) => to.is_number() || to.is_time(),
        (from, to) if from.is_number() && to.is_number() => true,
        (Type::Timestamp, Type::Date | Type::Time) | (Type::Date, Type::Timestamp) => true,
        (Type::Array(a), Type::Array(b)) => is_castable(a, b),
        (Type::Map(k1, v1), Type::Map(k2, v2)) => is_castable(k1, k2) && is_castable(v1, v2),
        (Type::Struct(a), Type::Struct(b)) => {
            let ty = |name| a.iter().find(|(known, _)| known == name).map(|(_, ty)| ty);
            b.iter()
                .all(|(name, to)| ty(name).is_none_or(|from| is_castable(from, to)))
        }
        _ => false,
    }
}

/// Returns whether `from` converts to `to` implicitly, as when a number widens.
pub(crate) fn is_implicit_cast(from: &Type, to: &Type) -> bool {
    match (from, to) {
        (a, b) if a == b => true,
        (Type::Null, _) => true,
        (Type::Int, Type::BigInt) | (Type::Date, Type::Timestamp) => true,
        (Type::Decimal(p1, s1), Type::Decimal(p2, s2)) => s1 <= s2 && p1 - s1 <= p2 - s2,
        (from, Type::Decimal(precision, scale)) => from
            .precision_and_scale()
            .is_some_and(|(digits, _)| digits <= precision - scale),
        (from, Type::Double) => from.is_number(),
        (Type::Array(a), Type::Array(b)) => is_implicit_cast(a, b),
        (Type::Map(k1, v1), Type::Map(k2, v2)) => {
            is_implicit_cast(k1, k2) && is_implicit_cast(v1, v2)
        }
        (Type::Struct(a), Type::Struct(b)) => {
            let into = |name: &String, from: &Type| {
                b.iter()
                    .any(|(known, to)| known == name && is_implicit_cast(from, to))
            };
            a.iter().all(|(name, from)| into(name, from))
        }
        _ => false,
    }
}

/// Casts a value. Returns `None` if the target type cannot represent it.
pub(crate) fn cast(value: &Value, from: &Type, to: &Type) -> Option<Value> {
    if value.is_null() {
        return Some(Value::Null);
    }
    Some(match (value, to) {
        (_, to) if from == to => value.clone(),
        (_, Type::String) => {
            let mut formatted = String::new();
            write_value_text(value, from, &mut formatted)?;
            Value::from(formatted)
        }
        (Value::Text(text), to) => return parse_value(text, to),
        (Value::Int(number), Type::BigInt) => Value::BigInt(i64::from(*number)),
        (_, Type::Double) => Value::Double(value.as_f64()?),
        (Value::Decimal(number), Type::Int) => Value::Int(number.integer_part() as i32),
        (Value::Decimal(number), Type::BigInt) => Value::BigInt(number.integer_part() as i64),
        (Value::Double(number), Type::Int) => Value::Int(*number as i32),
        (_, Type::Int) => Value::Int(value.as_i64()? as i32),
        (_, Type::BigInt) => Value::BigInt(value.as_i64()?),
        (_, Type::Decimal(precision, scale)) => {
            Value::decimal(to_decimal(value)?.round_to_type(*precision, *scale)?)
        }
        (Value::Timestamp(millis), Type::Date) => {
            Value::Date(i32::try_from(millis.div_euclid(86_400_000)).ok()?)
        }
        (Value::Timestamp(millis), Type::Time) => {
            Value::Time(i32::try_from(millis.rem_euclid(86_400_000)).ok()?)
        }
        (Value::Date(days), Type::Timestamp) => Value::Timestamp(i64::from(*days) * 86_400_000),
        (Value::Array(items), Type::Array(to)) => {
            let Type::Array(from) = from else { return None };
            Value::Array(
                items
                    .iter()
                    .map(|item| cast(item, from, to))
                    .collect::<Option<Arc<[_]>>>()?,
            )
        }
        (Value::Map(pairs), Type::Map(key_to, value_to)) => {
            let Type::Map(key_from, value_from) = from else {
                return None;
            };
            let pairs = pairs
                .iter()
                .map(|(k, v)| Some((cast(k, key_from, key_to)?, cast(v, value_from, value_to)?)));
            Value::map(pairs.collect::<Option<Vec<_>>>()?)
        }
        (Value::Struct(values), Type::Struct(to)) => {
            let Type::Struct(from) = from else {
                return None;
            };
            let field = |(name, to): &(String, Type)| match from
                .iter()
                .position(|(known, _)| known == name)
            {
                Some(at) => cast(&values[at], &from[at].1, to),
                None => Some(Value::Null),
            };
            Value::Struct(to.iter().map(field).collect::<Option<Arc<[_]>>>()?)
        }
        _ => return None,
    })
}

pub(crate) fn to_decimal(value: &Value) -> Option<Decimal> {
    match value {
        Value::Decimal(number) => Some(**number),
        Value::Double(number) => Decimal::parse(&number.to_string()),
        Value::Int(_) | Value::BigInt(_) => value.as_i64().map(Decimal::from),
        _ => None,
    }
}

/// Parses text as a value of the given type.
pub(crate) fn parse_value(text: &str, to: &Type) -> Option<Value> {
    let trimmed = text.trim();
    Some(match to {
        Type::String => Value::text(text),
        Type::Boolean => Value::Boolean(parse_boolean(trimmed)?),
        Type::Int => match trimmed.parse() {
            Ok(number) => Value::Int(number),
            Err(_) => Value::Int(i32::try_from(Decimal::parse(trimmed)?.integer_part()).ok()?),
        },
        Type::BigInt => match trimmed.parse() {
            Ok(number) => Value::BigInt(number),
            Err(_) => Value::BigInt(i64::try_from(Decimal::parse(trimmed)?.integer_part()).ok()?),
        },
        Type::Double => Value::Double(trimmed.parse().ok()?),
        Type::Decimal(precision, scale) => {
            Value::decimal(Decimal::parse(trimmed)?.round_to_type(*precision, *scale)?)
        }
        Type::Bytes => Value::Bytes(crate::encoding::read_base64(trimmed)?.into()),
        Type::Date => Value::Date(time::read_date(trimmed)?),
        Type::Time => Value::Time(time::read_time(trimmed)?),
        Type::Timestamp => Value::Timestamp(time::read_timestamp(trimmed)?),
        _ => return None,
    })
}

/// Parses `true`, `yes`, `false`, `no`, or any prefix of them.
pub(crate) fn parse_boolean(text: &str) -> Option<bool> {
    let lower = text.to_ascii_lowercase();
    let is_prefix_of =
        |words: [&str; 2]| !lower.is_empty() && words.iter().any(|word| word.starts_with(&lower));
    match () {
        () if is_prefix_of(["true", "yes"]) => Some(true),
        () if is_prefix_of(["false", "no"]) => Some(false),
        () => None,
    }
}

/// Formats a value as text.
pub(crate) fn format_value(value: &Value, ty: &Type) -> String {
    let mut formatted = String::new();
    match write_value_text(value, ty, &mut formatted) {
        Some(()) => formatted,
        None => "NULL".to_owned(),
    }
}

fn write_value_text(value: &Value, ty: &Type, to: &mut String) -> Option<()> {
    match (value, ty) {
        (Value::Null, _) => to.push_str("null"),
        (Value::Boolean(value), _) => to.push_str(if *value { "true" } else { "false" }),
        (Value::Int(number), _) => write!(to, "{number}").ok()?,
        (Value::BigInt(number), _) => write!(to, "{number}").ok()?,
        (Value::Double(number), _) => to.push_str(&format_double(*number)),
        (Value::Decimal(number), _) => write!(to, "{number}").ok()?,
        (Value::Text(text), _) => to.push_str(text),
        (Value::Bytes(bytes), _) => to.push_str(&crate::encoding::encode_base64(bytes)),
        (Value::Date(days), _) => to.push_str(&time::format_date(*days)?),
        (Value::Time(millis), _) => to.push_str(&time::format_time(*millis)),
        (Value::Timestamp(millis), _) => to.push_str(&time::format_timestamp(*millis)?),
        (Value::Array(items), Type::Array(ty)) => {
            to.push('[');
            for (at, item) in items.iter().enumerate() {
                to.push_str(if at > 0 { ", " } else { "" });
                write_value_text(item, ty, to)?;
            }
            to.push(']');
        }
        (Value::Map(pairs), Type::Map(key_of, value_of)) => {
            to.push('{');
            for (at, (key, value)) in pairs.iter().enumerate() {
                to.push_str(if at > 0 { ", " } else { "" });
                write_value_text(key, key_of, to)?;
                to.push('=');
                write_value_text(value, value_of, to)?;
            }
            to.push('}');
        }
        (Value::Struct(values), Type::Struct(fields)) => {
            to.push_str("Struct{");
            let set = fields
                .iter()
                .zip(values.iter())
                .filter(|(_, value)| !value.is_null());
            for (at, ((name, ty), value)) in set.enumerate() {
                write!(to, "{}{name}=", if at > 0 { "," } else { "" }).ok()?;
                write_value_text(value, ty, to)?;
            }
            to.push('}');
        }
        _ => return None,
    }
    Some(())
}

/// Formats a double as Java does, such as `1.0` or `1.0E10`, with no more digits than needed.
pub(crate) fn format_double(number: f64) -> String {
    if !number.is_finite() {
        return if number.is_nan() {
            "NaN"
        } else if number > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
        .to_owned();
    }
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    let text = format!("{number:e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    format!(
        "{mantissa}{}E{exponent}",
        if mantissa.contains('.') { "" } else { ".0" }
    )
}

#[cfg(test)]
mod tests {
    use super::{cast, format_double, parse_boolean};
    use crate::types::Type;
    use crate::value::Value;

    #[test]
    fn cast_to_string_formats_structs_and_doubles_as_java_does() {
        let ty = Type::Struct(
            vec![
                ("A".to_owned(), Type::Int),
                ("B".to_owned(), Type::array(Type::Int)),
            ]
            .into(),
        );
        let value = Value::Struct(vec![1.into(), Value::from(vec![1.into(), Value::Null])].into());
        assert_eq!(
            cast(&value, &ty, &Type::String),
            Some("Struct{A=1,B=[1, null]}".into())
        );
        assert_eq!(
            [0.1, 1e10, 12.5e-5, 3.0].map(format_double),
            ["0.1", "1.0E10", "1.25E-4", "3.0"]
        );
    }

    #[test]
    fn cast_from_string_parses_valid_text_and_rejects_invalid_text() {
        assert_eq!(
            cast(&"12.7".into(), &Type::String, &Type::Int),
            Some(12.into())
        );
        assert_eq!(cast(&"x".into(), &Type::String, &Type::Int), None);
        assert_eq!(
            ["tr", "N", "maybe"].map(parse_boolean),
            [Some(true), Some(false), None]
        );
    }
}
