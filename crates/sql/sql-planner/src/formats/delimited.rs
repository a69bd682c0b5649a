//! The `DELIMITED` format: one line of values separated by a delimiter character.
//!
//! Values are quoted by the same rules as in other implementations of this format, so that the output is
//! byte-identical. The first value is quoted unless it starts with a letter or digit. Any value is quoted if it
//! contains the delimiter, a quote or a line break, or if its first character is `#` or comes before `#` in ASCII.

use crate::cast::{format_double, parse_value as read_value};
use crate::encoding::{encode_base64, read_base64};
use crate::json::scalar::{from_iso_8601, from_text, has_fraction, is_basic_date};
use crate::types::Type;
use crate::value::Value;

pub(super) fn supports_type(ty: &Type) -> bool {
    !matches!(
        ty,
        Type::Array(_) | Type::Map(..) | Type::Struct(_) | Type::Null
    )
}

/// Passes the needed fields of a line to `found`, except empty ones, which are `NULL`. Returns `None` unless the line
/// has one field for each column, and each needed field has its column's type.
pub(super) fn decode_line(
    bytes: &[u8],
    delimiter: char,
    columns: &[(String, Type)],
    rejects_fractions: bool,
    is_needed: impl Fn(usize) -> bool,
    mut found: impl FnMut(usize, Value),
) -> Option<()> {
    let mut rest = std::str::from_utf8(bytes).ok()?;

    for (index, (_, ty)) in columns.iter().enumerate() {
        let (text, is_last_field) = take_field(&mut rest, delimiter)?;
        let is_last_column = index + 1 == columns.len();
        if is_last_field != is_last_column {
            return None;
        }

        if is_needed(index) && !text.is_empty() {
            found(index, parse_field(&text, ty, rejects_fractions)?);
        }
    }

    Some(())
}

/// Consumes the next field and returns its text and whether it was the last in the line.
fn take_field(rest: &mut &str, delimiter: char) -> Option<(String, bool)> {
    let mut text = String::new();
    if let Some(quoted) = rest.strip_prefix('"') {
        *rest = read_quoted(quoted, &mut text)?;
    }

    let end = rest.find(delimiter).unwrap_or(rest.len());
    text.push_str(rest[..end].trim_end_matches(['\r', '\n']));

    let is_last = end == rest.len();
    *rest = if is_last {
        ""
    } else {
        &rest[end + delimiter.len_utf8()..]
    };
    Some((text, is_last))
}

/// Appends the text before the closing quote to `text`, and returns what follows that quote. Two quotes stand for one.
fn read_quoted<'a>(mut rest: &'a str, text: &mut String) -> Option<&'a str> {
    loop {
        let (before, after) = rest.split_once('"')?;
        text.push_str(before);

        let Some(after_pair) = after.strip_prefix('"') else {
            return Some(after);
        };
        text.push('"');
        rest = after_pair;
    }
}

fn parse_field(text: &str, ty: &Type, rejects_fractions: bool) -> Option<Value> {
    match ty {
        Type::Bytes => Some(Value::Bytes(read_base64(text)?.into())),
        Type::Date | Type::Timestamp if is_basic_date(text.trim()) => {
            from_iso_8601(text.trim(), ty)
        }
        Type::Date | Type::Time | Type::Timestamp => from_text(text.trim(), ty),
        // Most fields are plain digits, which need no second pass.
        Type::Int | Type::BigInt
            if rejects_fractions && text.contains(['.', 'e', 'E']) && has_fraction(text) =>
        {
            None
        }
        ty => read_value(text, ty),
    }
}

/// Formats a number of days or milliseconds. A leading zero keeps one such as 20270109 from being read as a date.
fn format_count(count: i64) -> String {
    let text = count.to_string();

    if is_basic_date(&text) {
        format!("0{text}")
    } else {
        text
    }
}

/// Joins `values` into one line. `NULL` and nested values become empty fields.
pub(super) fn encode_line(
    values: &[Value],
    delimiter: char,
    columns: &[(String, Type)],
) -> Vec<u8> {
    let mut line = String::new();
    for (at, (value, _)) in values.iter().zip(columns).enumerate() {
        if at > 0 {
            line.push(delimiter);
        }

        let text = match value {
            Value::Null => continue,
            Value::Boolean(value) => value.to_string(),
            Value::Int(number) | Value::Time(number) => number.to_string(),
            Value::BigInt(number) => number.to_string(),
            Value::Date(days) => format_count(i64::from(*days)),
            Value::Timestamp(millis) => format_count(*millis),
            Value::Double(number) => format_double(*number),
            Value::Decimal(number) => number.to_string(),
            Value::Text(text) => text.to_string(),
            Value::Bytes(bytes) => encode_base64(bytes),
            Value::Array(_) | Value::Map(_) | Value::Struct(_) => continue,
        };

        if needs_quotes(&text, delimiter, at == 0) {
            line.push('"');
            line.push_str(&text.replace('"', "\"\""));
            line.push('"');
        } else {
            line.push_str(&text);
        }
    }

    line.into_bytes()
}

fn needs_quotes(text: &str, delimiter: char, is_first: bool) -> bool {
    let Some(first) = text.chars().next() else {
        return is_first;
    };

    (is_first && !first.is_ascii_alphanumeric())
        || first <= '#'
        || text.contains([delimiter, '"', '\n', '\r'])
        || text.ends_with(|last| last <= ' ')
}
