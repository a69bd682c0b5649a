//! The `KAFKA` format: a single value encoded as by Kafka's built-in serializers.

use crate::types::Type;
use crate::value::Value;

pub(super) fn supports_type(ty: &Type) -> bool {
    matches!(
        ty,
        Type::Int | Type::BigInt | Type::Double | Type::String | Type::Bytes
    )
}

pub(super) fn decode_value(bytes: &[u8], ty: &Type) -> Option<Value> {
    Some(match ty {
        Type::Int => Value::Int(i32::from_be_bytes(bytes.try_into().ok()?)),
        Type::BigInt => Value::BigInt(i64::from_be_bytes(bytes.try_into().ok()?)),
        Type::Double => Value::Double(f64::from_be_bytes(bytes.try_into().ok()?)),
        Type::String => Value::text(std::str::from_utf8(bytes).ok()?),
        Type::Bytes => Value::Bytes(bytes.into()),
        _ => return None,
    })
}

pub(super) fn encode_value(value: &Value) -> Option<Vec<u8>> {
    Some(match value {
        Value::Int(number) => number.to_be_bytes().to_vec(),
        Value::BigInt(number) => number.to_be_bytes().to_vec(),
        Value::Double(number) => number.to_be_bytes().to_vec(),
        Value::Text(text) => text.as_bytes().to_vec(),
        Value::Bytes(bytes) => bytes.to_vec(),
        _ => return None,
    })
}
