//! Runtime values, and their encoding in state stores and internal topics.

use crate::decimal::{Decimal, Rounding};
use std::cmp::Ordering;
use std::sync::Arc;
use streams_dsl::{Datum, DeserializationError};

/// A SQL value. Cloning is cheap, because strings, bytes and nested values are reference-counted.
#[derive(Clone, Debug, Default)]
pub enum Value {
    /// SQL `NULL`.
    #[default]
    Null,
    /// `true` or `false`.
    Boolean(bool),
    /// A 32-bit signed integer.
    Int(i32),
    /// A 64-bit signed integer.
    BigInt(i64),
    /// A floating-point number.
    Double(f64),
    /// An exact decimal number.
    Decimal(Box<Decimal>),
    /// A character string.
    Text(Arc<str>),
    /// A byte string.
    Bytes(Arc<[u8]>),
    /// Days since the Unix epoch.
    Date(i32),
    /// Milliseconds since midnight.
    Time(i32),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    /// Array elements.
    Array(Arc<[Value]>),
    /// Map entries, sorted by key.
    Map(Arc<[(Value, Value)]>),
    /// Struct field values. The field names are in the type.
    Struct(Arc<[Value]>),
}

impl Value {
    pub(crate) fn text(text: impl Into<Arc<str>>) -> Value {
        Value::Text(text.into())
    }

    pub(crate) fn decimal(number: Decimal) -> Value {
        Value::Decimal(Box::new(number))
    }

    /// Returns the decimal `unscaled / 10^scale`.
    #[must_use]
    pub fn from_unscaled(unscaled: i128, scale: u32) -> Value {
        Value::decimal(Decimal { unscaled, scale })
    }

    /// Returns a decimal multiplied by `10^scale` and rounded half up, or `None` on overflow and for other types.
    #[must_use]
    pub fn to_unscaled(&self, scale: u32) -> Option<i128> {
        match self {
            Value::Decimal(number) => Some(number.with_scale(scale, Rounding::HalfUp)?.unscaled),
            _ => None,
        }
    }

    /// Builds a map from pairs. For duplicate keys, the last pair wins.
    #[must_use]
    pub fn map(pairs: impl IntoIterator<Item = (Value, Value)>) -> Value {
        let mut pairs: Vec<(Value, Value)> = pairs.into_iter().collect();

        // The sort is stable and deduplication keeps the first of equal keys, so the last pair must come first.
        pairs.reverse();
        pairs.sort_by(|(a, _), (b, _)| a.cmp(b));
        pairs.dedup_by(|(a, _), (b, _)| a == b);

        Value::Map(pairs.into())
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    pub(crate) fn is_true(&self) -> bool {
        matches!(self, Value::Boolean(true))
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        match self {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the value as an integer. A date yields days since the Unix epoch, and a time or timestamp yields
    /// milliseconds.
    pub(crate) fn as_i64(&self) -> Option<i64> {
        match self {
            Value::Int(number) | Value::Date(number) | Value::Time(number) => {
                Some(i64::from(*number))
            }
            Value::BigInt(number) | Value::Timestamp(number) => Some(*number),
            Value::Double(number) => Some(*number as i64),
            Value::Decimal(number) => i64::try_from(number.integer_part()).ok(),
            _ => None,
        }
    }

    pub(crate) fn as_f64(&self) -> Option<f64> {
        match self {
            Value::Double(number) => Some(*number),
            Value::Decimal(number) => Some(number.to_f64()),
            Value::Int(_) | Value::BigInt(_) => self.as_i64().map(|number| number as f64),
            _ => None,
        }
    }

    fn variant_rank(&self) -> u8 {
        match self {
            Value::Null => 0,
            Value::Boolean(_) => 1,
            Value::Int(_) => 2,
            Value::BigInt(_) => 3,
            Value::Double(_) => 4,
            Value::Decimal(_) => 5,
            Value::Text(_) => 6,
            Value::Bytes(_) => 7,
            Value::Date(_) => 8,
            Value::Time(_) => 9,
            Value::Timestamp(_) => 10,
            Value::Array(_) => 11,
            Value::Map(_) => 12,
            Value::Struct(_) => 13,
        }
    }
}

/// A total order over all values. Values of one type have their natural order, and `NULL` sorts first.
impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        match (self, other) {
            (Value::Boolean(a), Value::Boolean(b)) => a.cmp(b),
            (Value::Int(a), Value::Int(b))
            | (Value::Date(a), Value::Date(b))
            | (Value::Time(a), Value::Time(b)) => a.cmp(b),
            (Value::BigInt(a), Value::BigInt(b)) | (Value::Timestamp(a), Value::Timestamp(b)) => {
                a.cmp(b)
            }
            (Value::Double(a), Value::Double(b)) => {
                a.partial_cmp(b).unwrap_or_else(|| a.total_cmp(b))
            }
            (Value::Decimal(a), Value::Decimal(b)) => a.compare(b),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
            (Value::Array(a), Value::Array(b)) | (Value::Struct(a), Value::Struct(b)) => a.cmp(b),
            (Value::Map(a), Value::Map(b)) => a.cmp(b),
            _ => self.variant_rank().cmp(&other.variant_rank()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Boolean(value)
    }
}

impl From<i32> for Value {
    fn from(value: i32) -> Value {
        Value::Int(value)
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Value {
        Value::BigInt(value)
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Value {
        Value::Double(value)
    }
}

impl From<&str> for Value {
    fn from(value: &str) -> Value {
        Value::text(value)
    }
}

impl From<String> for Value {
    fn from(value: String) -> Value {
        Value::text(value)
    }
}

impl From<Vec<Value>> for Value {
    fn from(items: Vec<Value>) -> Value {
        Value::Array(items.into())
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Value {
        value.map_or(Value::Null, Into::into)
    }
}

/// The column values of a row, or the state of an aggregation.
#[derive(Debug, Default, PartialEq)]
pub struct Row(pub Vec<Value>);

// The derived `clone_from` would not reuse the allocation.
impl Clone for Row {
    fn clone(&self) -> Row {
        Row(self.0.clone())
    }

    fn clone_from(&mut self, source: &Row) {
        self.0.clone_from(&source.0);
    }
}

impl Datum for Row {
    fn encode(&self, bytes: &mut Vec<u8>) {
        // This is the size of a row of numbers.
        bytes.reserve(1 + 9 * self.0.len());
        write_length(self.0.len(), bytes);
        self.0.iter().for_each(|value| encode_value(value, bytes));
    }

    fn decode(mut bytes: &[u8]) -> Result<Row, DeserializationError> {
        match read_list(&mut bytes, decode_value) {
            Some(values) if bytes.is_empty() => Ok(Row(values)),
            _ => Err(DeserializationError(
                "the bytes are not a valid encoded row".to_owned(),
            )),
        }
    }
}

/// Writes a varint: seven bits per byte, least significant first.
fn write_length(mut length: usize, bytes: &mut Vec<u8>) {
    while length >= 0x80 {
        bytes.push(length as u8 | 0x80);
        length >>= 7;
    }
    bytes.push(length as u8);
}

fn write_block(block: &[u8], bytes: &mut Vec<u8>) {
    write_length(block.len(), bytes);
    bytes.extend_from_slice(block);
}

/// Appends the value's variant rank, followed by its contents.
fn encode_value(value: &Value, bytes: &mut Vec<u8>) {
    bytes.push(value.variant_rank());

    match value {
        Value::Null => {}
        Value::Boolean(value) => bytes.push(u8::from(*value)),
        Value::Int(number) | Value::Date(number) | Value::Time(number) => {
            bytes.extend_from_slice(&number.to_be_bytes())
        }
        Value::BigInt(number) | Value::Timestamp(number) => {
            bytes.extend_from_slice(&number.to_be_bytes())
        }
        Value::Double(number) => bytes.extend_from_slice(&number.to_be_bytes()),
        Value::Decimal(number) => {
            bytes.push(number.scale as u8);
            bytes.extend_from_slice(&number.unscaled.to_be_bytes());
        }
        Value::Text(text) => write_block(text.as_bytes(), bytes),
        Value::Bytes(block) => write_block(block, bytes),
        Value::Array(items) | Value::Struct(items) => {
            write_length(items.len(), bytes);
            for item in items.iter() {
                encode_value(item, bytes);
            }
        }
        Value::Map(pairs) => {
            write_length(pairs.len(), bytes);
            for (key, value) in pairs.iter() {
                encode_value(key, bytes);
                encode_value(value, bytes);
            }
        }
    }
}

fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn read_length(bytes: &mut &[u8]) -> Option<usize> {
    let mut length = 0usize;
    let mut shift = 0;

    loop {
        let [byte] = take_array(bytes)?;
        length |= usize::from(byte & 0x7f).checked_shl(shift)?;
        shift += 7;
        if byte < 0x80 {
            return Some(length);
        }
    }
}

fn read_block<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = read_length(bytes)?;
    let (block, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(block)
}

fn read_list<T>(
    bytes: &mut &[u8],
    mut read_item: impl FnMut(&mut &[u8]) -> Option<T>,
) -> Option<Vec<T>> {
    let count = read_length(bytes)?;

    // Cap the capacity at the remaining input length, so that a corrupt count cannot cause a large allocation. Every
    // item takes at least one byte.
    let mut items = Vec::with_capacity(count.min(bytes.len()));
    for _ in 0..count {
        items.push(read_item(bytes)?);
    }

    Some(items)
}

/// Consumes a value that [`encode_value`] wrote. The first byte is its [`Value::variant_rank`].
fn decode_value(bytes: &mut &[u8]) -> Option<Value> {
    let [rank] = take_array(bytes)?;

    let value = match rank {
        0 => Value::Null,
        1 => Value::Boolean(take_array::<1>(bytes)? != [0]),
        2 => Value::Int(i32::from_be_bytes(take_array(bytes)?)),
        3 => Value::BigInt(i64::from_be_bytes(take_array(bytes)?)),
        4 => Value::Double(f64::from_be_bytes(take_array(bytes)?)),
        5 => {
            let [scale] = take_array(bytes)?;
            Value::decimal(Decimal {
                unscaled: i128::from_be_bytes(take_array(bytes)?),
                scale: u32::from(scale),
            })
        }
        6 => Value::text(std::str::from_utf8(read_block(bytes)?).ok()?),
        7 => Value::Bytes(read_block(bytes)?.into()),
        8 => Value::Date(i32::from_be_bytes(take_array(bytes)?)),
        9 => Value::Time(i32::from_be_bytes(take_array(bytes)?)),
        10 => Value::Timestamp(i64::from_be_bytes(take_array(bytes)?)),
        11 => Value::Array(read_list(bytes, decode_value)?.into()),
        12 => Value::Map(read_list(bytes, decode_map_entry)?.into()),
        13 => Value::Struct(read_list(bytes, decode_value)?.into()),
        _ => return None,
    };

    Some(value)
}

fn decode_map_entry(bytes: &mut &[u8]) -> Option<(Value, Value)> {
    let key = decode_value(bytes)?;
    let value = decode_value(bytes)?;
    Some((key, value))
}

#[cfg(test)]
mod tests {
    use super::{Row, Value};
    use crate::decimal::Decimal;
    use streams_dsl::Datum;

    #[test]
    fn rows_round_trip_through_binary_encoding() {
        let number = Value::decimal(Decimal::parse("-1.50").expect("the decimal should parse"));
        let map = Value::map([
            ("b".into(), 2.into()),
            ("a".into(), Value::Null),
            ("b".into(), 3.into()),
        ]);
        let nested =
            Value::Struct(vec![Value::Date(1), map, Value::Bytes([1, 2].as_slice().into())].into());
        let row = Row(vec![
            Value::Null,
            true.into(),
            1.5.into(),
            7i64.into(),
            "a text".into(),
            number,
            nested,
        ]);
        let mut bytes = Vec::new();
        row.encode(&mut bytes);
        assert_eq!(Row::decode(&bytes).expect("the row should decode"), row);
        for end in 0..bytes.len() {
            assert!(
                Row::decode(&bytes[..end]).is_err(),
                "a row truncated to {end} bytes should not decode"
            );
        }
    }
}
