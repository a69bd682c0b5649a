//! Encodes results in PostgreSQL's binary format, and converts parameters from that format to text.

use super::numeric::{decode_numeric, encode_numeric};
use super::text::quote_array_element;
use super::time::{MICROS_PER_DAY, format_date, format_time, format_timestamp};
use super::value::Datum;
use crate::messages::MESSAGE_BYTES_MAX;
use crate::types::PgType;

/// Days from the Unix epoch to the Postgres epoch, 2000-01-01.
const POSTGRES_EPOCH_DAYS: i32 = 10_957;
const POSTGRES_EPOCH_MICROS: i64 = POSTGRES_EPOCH_DAYS as i64 * MICROS_PER_DAY;

impl Datum {
    /// Encodes the value in the Postgres binary format of a type.
    pub(crate) fn to_binary(&self, ty: PgType) -> Vec<u8> {
        if let (Some(element_type), Datum::Array(items)) = (ty.element_type(), self) {
            return array_bytes(items, element_type);
        }

        match (self, ty) {
            (value, PgType::INT2) => (value.as_int().unwrap_or(0) as i16).to_be_bytes().to_vec(),
            (value, PgType::INT8) => value.as_int().unwrap_or(0).to_be_bytes().to_vec(),
            (value, PgType::FLOAT8) => value.as_float().unwrap_or(0.0).to_be_bytes().to_vec(),
            (value, PgType::FLOAT4) => (value.as_float().unwrap_or(0.0) as f32)
                .to_be_bytes()
                .to_vec(),
            (Datum::Bool(value), _) => vec![u8::from(*value)],
            (
                Datum::Int(number) | Datum::NamedOid(number, _),
                PgType::INT4 | PgType::OID | PgType::XID,
            ) => (*number as u32).to_be_bytes().to_vec(),
            (Datum::NamedOid(number, _), ty) if ty.is_oid_alias() => {
                (*number as u32).to_be_bytes().to_vec()
            }
            (Datum::Bytes(bytes), _) => bytes.to_vec(),
            (Datum::Date(days), _) => days
                .saturating_sub(POSTGRES_EPOCH_DAYS)
                .to_be_bytes()
                .to_vec(),
            (Datum::Time(micros), _) => micros.to_be_bytes().to_vec(),
            (Datum::Interval(interval), _) => interval.to_binary(),
            (Datum::Timestamp(micros) | Datum::LocalTimestamp(micros), _) => micros
                .saturating_sub(POSTGRES_EPOCH_MICROS)
                .to_be_bytes()
                .to_vec(),
            (value, PgType::NUMERIC) => encode_numeric(&value.to_text()),
            (value, _) => value.to_text().into_bytes(),
        }
    }
}

/// Encodes a one-dimensional array whose elements have the type `ty`.
fn array_bytes(items: &[Datum], ty: PgType) -> Vec<u8> {
    const LOWER_BOUND: i32 = 1;

    let has_null = items.iter().any(Datum::is_null);
    let dimensions: i32 = if items.is_empty() { 0 } else { 1 };
    let mut bytes = [dimensions, i32::from(has_null), ty.0 as i32]
        .map(i32::to_be_bytes)
        .concat();
    if dimensions > 0 {
        bytes.extend(
            [items.len() as i32, LOWER_BOUND]
                .map(i32::to_be_bytes)
                .concat(),
        );
    }

    for item in items {
        if item.is_null() {
            // A length of -1 marks NULL.
            bytes.extend((-1_i32).to_be_bytes());
        } else {
            let item = item.to_binary(ty);
            bytes.extend((item.len() as i32).to_be_bytes());
            bytes.extend(item);
        }
    }

    bytes
}

/// Converts a parameter from binary format to text.
pub(super) fn binary_to_text(value: &[u8], ty: PgType) -> Option<String> {
    if let Some(element_type) = ty.element_type() {
        return binary_array_to_text(value, element_type);
    }

    Some(match ty {
        PgType::BOOL => if value == [0] { "f" } else { "t" }.to_owned(),
        PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID => {
            read_binary_int(value, ty)?.to_string()
        }
        PgType::FLOAT4 => format!("{:e}", f32::from_be_bytes(value.try_into().ok()?)),
        PgType::FLOAT8 => format!("{:e}", f64::from_be_bytes(value.try_into().ok()?)),
        PgType::NUMERIC => decode_numeric(value)?,
        PgType::DATE => {
            let days = i32::try_from(read_binary_int(value, ty)?).ok()?;
            format_date(i64::from(days) + i64::from(POSTGRES_EPOCH_DAYS))
        }
        PgType::TIMESTAMP | PgType::TIMESTAMPTZ => {
            let micros = read_binary_int(value, ty)?.checked_add(POSTGRES_EPOCH_MICROS)?;
            format_timestamp(micros, 'T')
        }
        PgType::TIME => match read_binary_int(value, ty)? {
            micros @ 0..=MICROS_PER_DAY => format_time(micros),
            _ => return None,
        },
        PgType::INTERVAL if value.len() == 16 => {
            let micros = i64::from_be_bytes(value[..8].try_into().ok()?);
            let days = read_i32_at(value, 8)?;
            let months = read_i32_at(value, 12)?;
            format!("{months} months {days} days {micros} microseconds")
        }
        PgType::BYTEA => Datum::Bytes(value.into()).to_text(),
        PgType(0)
        | PgType::TEXT
        | PgType::VARCHAR
        | PgType::NAME
        | PgType::JSON
        | PgType::UNKNOWN
        | PgType::CHAR => std::str::from_utf8(value).ok()?.to_owned(),
        _ => return None,
    })
}

/// Reads a big-endian integer of 2, 4 or 8 bytes. Only a four-byte `oid` is unsigned.
fn read_binary_int(value: &[u8], ty: PgType) -> Option<i64> {
    match value.len() {
        2 => Some(i64::from(i16::from_be_bytes(value.try_into().ok()?))),
        4 if ty == PgType::OID => Some(i64::from(u32::from_be_bytes(value.try_into().ok()?))),
        4 => Some(i64::from(i32::from_be_bytes(value.try_into().ok()?))),
        8 => Some(i64::from_be_bytes(value.try_into().ok()?)),
        _ => None,
    }
}

fn read_i32_at(bytes: &[u8], offset: usize) -> Option<i32> {
    Some(i32::from_be_bytes(
        bytes.get(offset..offset + 4)?.try_into().ok()?,
    ))
}

/// Converts a one-dimensional array from binary format to text.
fn binary_array_to_text(value: &[u8], element_type: PgType) -> Option<String> {
    // The header has five fields of four bytes: dimensions, flags, element type, length and lower bound.
    const LENGTH_OFFSET: usize = 12;
    const HEADER_BYTES: usize = 20;

    let dimensions = read_i32_at(value, 0)?;
    if dimensions == 0 {
        return Some("{}".to_owned());
    }
    let count = usize::try_from(read_i32_at(value, LENGTH_OFFSET)?).ok()?;

    // Limit the total size of the text, because a short binary `numeric` can expand to thousands of digits.
    let mut bytes_left = MESSAGE_BYTES_MAX;
    let mut offset = HEADER_BYTES;
    let mut items = Vec::new();
    for _ in 0..count {
        let length = read_i32_at(value, offset)?;
        offset += 4;
        // A negative length marks NULL.
        let Ok(length) = usize::try_from(length) else {
            items.push("NULL".to_owned());
            continue;
        };

        let element = value.get(offset..offset + length)?;
        offset += length;

        let text = quote_array_element(&binary_to_text(element, element_type)?);
        bytes_left = bytes_left.checked_sub(text.len())?;
        items.push(text);
    }

    Some(format!("{{{}}}", items.join(",")))
}
