//! Casts between SQL types.

use crate::decimal::Decimal;
use crate::time::{self, MS_PER_DAY};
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
        (Type::Map(from_key, from_value), Type::Map(to_key, to_value)) => {
            is_castable(from_key, to_key) && is_castable(from_value, to_value)
        }
        (Type::Struct(from), Type::Struct(to)) => is_struct_castable(from, to),
        _ => false,
    }
}

/// Returns whether each field that both structs have can be cast. The other fields are dropped or become `NULL`.
fn is_struct_castable(from: &[(String, Type)], to: &[(String, Type)]) -> bool {
    to.iter().all(
        |(name, to_type)| match from.iter().find(|(field, _)| field == name) {
            Some((_, from_type)) => is_castable(from_type, to_type),
            None => true,
        },
    )
}

/// Returns whether `from` converts to `to` implicitly, as when a number widens.
pub(crate) fn is_implicit_cast(from: &Type, to: &Type) -> bool {
    match (from, to) {
        (a, b) if a == b => true,
        (Type::Null, _) => true,
        (Type::Int, Type::BigInt) | (Type::Date, Type::Timestamp) => true,
        (_, Type::Decimal(precision, scale)) => fits_decimal(from, *precision, *scale),
        (from, Type::Double) => from.is_number(),
        (Type::Array(a), Type::Array(b)) => is_implicit_cast(a, b),
        (Type::Map(from_key, from_value), Type::Map(to_key, to_value)) => {
            is_implicit_cast(from_key, to_key) && is_implicit_cast(from_value, to_value)
        }
        (Type::Struct(from), Type::Struct(to)) => from
            .iter()
            .all(|(name, ty)| has_field_accepting(to, name, ty)),
        _ => false,
    }
}

/// Returns whether `from` is an exact numeric type whose values all fit in `DECIMAL(precision, scale)`.
fn fits_decimal(from: &Type, precision: u32, scale: u32) -> bool {
    let Some((from_precision, from_scale)) = from.precision_and_scale() else {
        return false;
    };

    from_scale <= scale && from_precision - from_scale <= precision - scale
}

fn has_field_accepting(fields: &[(String, Type)], name: &str, from: &Type) -> bool {
    fields
        .iter()
        .any(|(field, to)| field == name && is_implicit_cast(from, to))
}

/// Casts a value. Returns `None` if the target type cannot represent it.
pub(crate) fn cast(value: &Value, from: &Type, to: &Type) -> Option<Value> {
    if value.is_null() {
        return Some(Value::Null);
    }

    let result = match (value, to) {
        (_, to) if from == to => value.clone(),
        (_, Type::String) => {
            let mut formatted = String::new();
            write_value_text(value, from, &mut formatted)?;
            Value::from(formatted)
        }
        (Value::Text(text), to) => return parse_value(text, to),
        (Value::Int(number), Type::BigInt) => Value::BigInt(i64::from(*number)),
        (_, Type::Double) => Value::Double(value.as_f64()?),
        // As in ksqlDB, a cast to an integer truncates the fraction instead of rounding it.
        (_, Type::Int) => Value::Int(integer_part(value)?.try_into().ok()?),
        (_, Type::BigInt) => Value::BigInt(integer_part(value)?.try_into().ok()?),
        (_, Type::Decimal(precision, scale)) => {
            Value::decimal(to_decimal(value)?.round_to_type(*precision, *scale)?)
        }
        (Value::Timestamp(millis), Type::Date) => {
            Value::Date(i32::try_from(millis.div_euclid(MS_PER_DAY)).ok()?)
        }
        (Value::Timestamp(millis), Type::Time) => {
            Value::Time(i32::try_from(millis.rem_euclid(MS_PER_DAY)).ok()?)
        }
        (Value::Date(days), Type::Timestamp) => Value::Timestamp(i64::from(*days) * MS_PER_DAY),
        _ => return cast_nested(value, from, to),
    };

    Some(result)
}

/// Returns a number without its fraction, or `None` for `NaN`. A float beyond 128 bits saturates, and so fits no type.
fn integer_part(value: &Value) -> Option<i128> {
    match value {
        Value::Decimal(number) => Some(number.integer_part()),
        Value::Double(number) if number.is_nan() => None,
        Value::Double(number) => Some(*number as i128),
        _ => value.as_i64().map(i128::from),
    }
}

/// Casts the elements of an array, a map or a struct. Returns `None` for any other value.
fn cast_nested(value: &Value, from: &Type, to: &Type) -> Option<Value> {
    match (value, from, to) {
        (Value::Array(items), Type::Array(from), Type::Array(to)) => {
            let items: Option<Arc<[_]>> = items.iter().map(|item| cast(item, from, to)).collect();
            items.map(Value::Array)
        }
        (Value::Map(pairs), Type::Map(from_key, from_value), Type::Map(to_key, to_value)) => {
            let mut cast_pairs = Vec::with_capacity(pairs.len());
            for (key, value) in pairs.iter() {
                let key = cast(key, from_key, to_key)?;
                let value = cast(value, from_value, to_value)?;
                cast_pairs.push((key, value));
            }

            Some(Value::map(cast_pairs))
        }
        (Value::Struct(values), Type::Struct(from), Type::Struct(to)) => {
            let fields: Option<Arc<[_]>> = to
                .iter()
                .map(|(name, ty)| cast_field(values, from, name, ty))
                .collect();
            fields.map(Value::Struct)
        }
        _ => None,
    }
}

/// Casts the field `name` of a struct. A field that the struct lacks is `NULL`.
fn cast_field(values: &[Value], fields: &[(String, Type)], name: &str, to: &Type) -> Option<Value> {
    let Some(index) = fields.iter().position(|(field, _)| field == name) else {
        return Some(Value::Null);
    };

    let (_, from) = &fields[index];
    cast(&values[index], from, to)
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

    if lower.is_empty() {
        None
    } else if "true".starts_with(&lower) || "yes".starts_with(&lower) {
        Some(true)
    } else if "false".starts_with(&lower) || "no".starts_with(&lower) {
        Some(false)
    } else {
        None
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

/// Appends a value as text. Returns `None` if a date is out of range, or if a nested value does not match `ty`.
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
        (Value::Array(items), Type::Array(item_type)) => write_array_text(items, item_type, to)?,
        (Value::Map(pairs), Type::Map(key_type, value_type)) => {
            write_map_text(pairs, key_type, value_type, to)?
        }
        (Value::Struct(values), Type::Struct(fields)) => write_struct_text(values, fields, to)?,
        _ => return None,
    }

    Some(())
}

fn write_array_text(items: &[Value], item_type: &Type, to: &mut String) -> Option<()> {
    to.push('[');
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            to.push_str(", ");
        }
        write_value_text(item, item_type, to)?;
    }
    to.push(']');

    Some(())
}

fn write_map_text(
    pairs: &[(Value, Value)],
    key_type: &Type,
    value_type: &Type,
    to: &mut String,
) -> Option<()> {
    to.push('{');
    for (index, (key, value)) in pairs.iter().enumerate() {
        if index > 0 {
            to.push_str(", ");
        }
        write_value_text(key, key_type, to)?;
        to.push('=');
        write_value_text(value, value_type, to)?;
    }
    to.push('}');

    Some(())
}

/// Appends a struct as `Struct{name=value,..}`, without its `NULL` fields.
fn write_struct_text(values: &[Value], fields: &[(String, Type)], to: &mut String) -> Option<()> {
    let non_null_fields = fields
        .iter()
        .zip(values)
        .filter(|(_, value)| !value.is_null());

    to.push_str("Struct{");
    for (index, ((name, ty), value)) in non_null_fields.enumerate() {
        if index > 0 {
            to.push(',');
        }
        write!(to, "{name}=").ok()?;
        write_value_text(value, ty, to)?;
    }
    to.push('}');

    Some(())
}

/// Formats a double as Java does, such as `1.0` or `1.0E10`, with no more digits than needed.
pub(crate) fn format_double(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    if number.is_infinite() {
        let sign = if number < 0.0 { "-" } else { "" };
        return format!("{sign}Infinity");
    }

    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }

    let text = format!("{number:e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let missing_fraction = if mantissa.contains('.') { "" } else { ".0" };
    format!("{mantissa}{missing_fraction}E{exponent}")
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
