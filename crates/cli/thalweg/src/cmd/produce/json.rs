//! Parses records in JSON Lines format, as printed by `thalweg consume --output json`.
//!
//! Keys and values are copied as text and never parsed, so their numbers keep every digit.

use crate::cmd::schema::records::{Field, FieldInput, SchemaId};
use record_filter::filter::Headers;
use record_filter::json::{ObjectError, object_fields};
use schema_formats::registry::Guid;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

const KNOWN_FIELDS: &str = "topic, partition, offset, timestamp, key, key_schema_id, key_hex, value, value_schema_id, value_hex, headers";

/// A parsed record.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JsonRecord<'a> {
    pub(super) partition: Option<i32>,
    pub(super) timestamp_ms: Option<i64>,
    pub(super) key: FieldInput<'a>,
    pub(super) value: FieldInput<'a>,
    pub(super) headers: Headers,
}

/// The reason that a line is not a valid record.
#[derive(Debug)]
pub(super) enum JsonRecordError {
    /// The line is not a JSON object with distinct field names.
    InvalidObject(ObjectError),
    InvalidJson(serde_json::Error),
    MissingValue,
    UnknownField(String),
    NotAnInteger {
        name: String,
        value: Value,
    },
    /// The `key_hex` or `value_hex` field is invalid. Holds `key` or `value`.
    InvalidHexField(&'static str),
    InvalidHexObject {
        name: &'static str,
        value: Value,
    },
    InvalidHeaders(Value),
}

impl fmt::Display for JsonRecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidObject(reason) => write!(f, "{reason}"),
            Self::InvalidJson(error) => write!(f, "invalid JSON: {error}"),
            Self::MissingValue => f.write_str("missing `value` field; use null for a tombstone"),
            Self::UnknownField(name) => write!(
                f,
                "unknown field `{}`; valid fields are {KNOWN_FIELDS}",
                name.escape_debug()
            ),
            Self::NotAnInteger { name, value } => {
                write!(f, "`{name}` must be an integer, got {value}")
            }
            Self::InvalidHexField(name) => write!(
                f,
                "`{name}_hex` must be a string of hexadecimal digits, two for each byte"
            ),
            Self::InvalidHexObject { name, value } => write!(
                f,
                "{name}: expected bytes as {{\"hex\": \"00ff\"}}, got {value}"
            ),
            Self::InvalidHeaders(value) => write!(
                f,
                "`headers` must be a list of {{\"key\": .., \"value\": ..}}, got {value}"
            ),
        }
    }
}

impl std::error::Error for JsonRecordError {}

/// Parses one line. Unknown fields are rejected, because a misspelled name would silently drop data.
pub(super) fn parse_json_record(line: &[u8]) -> Result<JsonRecord<'_>, JsonRecordError> {
    let mut fields = object_fields(line).map_err(JsonRecordError::InvalidObject)?;
    if !fields.contains_key("value") {
        return Err(JsonRecordError::MissingValue);
    }

    let key = take_input(&mut fields, Field::Key)?;
    let value = take_input(&mut fields, Field::Value)?;
    let mut record = JsonRecord {
        key,
        value,
        ..JsonRecord::default()
    };

    for (name, text) in fields {
        match name.as_str() {
            // Ignore the topic and offset that the record was consumed from, because it gets a new topic and offset
            // when it is produced.
            "topic" | "offset" => {}
            "partition" => record.partition = Some(parse_number(&name, &parse_value(text)?)?),
            "timestamp" => record.timestamp_ms = Some(parse_number(&name, &parse_value(text)?)?),
            "headers" => record.headers = parse_headers(&parse_value(text)?)?,
            _ => return Err(JsonRecordError::UnknownField(name)),
        }
    }
    Ok(record)
}

/// Returns whether JSON text is an object whose only field is `hex`. Such an object stands for bytes.
pub(crate) fn is_hex_object(text: &[u8]) -> bool {
    record_filter::json::find_field(text, "hex").is_some()
        && object_fields(text).is_ok_and(|fields| fields.len() == 1)
}

/// Removes the fields that describe the key or the value, and parses them.
fn take_input<'a>(
    fields: &mut BTreeMap<String, &'a [u8]>,
    field: Field,
) -> Result<FieldInput<'a>, JsonRecordError> {
    let name = field.name();
    let json = fields.remove(name).unwrap_or(b"null");

    let id_name = format!("{name}_schema_id");
    let id = match fields.remove(&id_name) {
        Some(text) => Some(parse_schema_id(&id_name, &parse_value(text)?)?),
        None => None,
    };
    let stored = match fields.remove(&format!("{name}_hex")) {
        Some(text) => {
            let digits = parse_value(text)?;
            Some(parse_hex(&digits).ok_or(JsonRecordError::InvalidHexField(name))?)
        }
        None => None,
    };
    if id.is_some() || stored.is_some() {
        return Ok(FieldInput::Decoded { json, id, stored });
    }

    parse_plain_input(name, json)
}

/// Parses a key or value that has neither a schema ID nor stored bytes: null, `{"hex": ..}`, or other JSON.
fn parse_plain_input<'a>(
    name: &'static str,
    json: &'a [u8],
) -> Result<FieldInput<'a>, JsonRecordError> {
    if json == b"null" {
        return Ok(FieldInput::Null);
    }
    if is_hex_object(json) {
        let bytes = parse_hex_object(name, &parse_value(json)?)?;
        return Ok(FieldInput::Bytes(bytes));
    }
    if json.starts_with(b"\"") {
        // Parse a string once, to reject an escape sequence that is not valid Unicode.
        parse_value(json)?;
    }
    Ok(FieldInput::Json(json))
}

/// Parses a schema GUID, which is stored in a header, or a numeric ID, which is stored as a prefix.
fn parse_schema_id(name: &str, id: &Value) -> Result<SchemaId, JsonRecordError> {
    match id.as_str().and_then(Guid::parse) {
        Some(guid) => Ok(SchemaId::Header(guid)),
        None => parse_number(name, id).map(SchemaId::Prefix),
    }
}

fn parse_value(text: &[u8]) -> Result<Value, JsonRecordError> {
    serde_json::from_slice(text).map_err(JsonRecordError::InvalidJson)
}

fn parse_number<T: TryFrom<i64>>(name: &str, value: &Value) -> Result<T, JsonRecordError> {
    let number = value.as_i64().and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| JsonRecordError::NotAnInteger {
        name: name.to_owned(),
        value: value.clone(),
    })
}

fn parse_hex(digits: &Value) -> Option<Vec<u8>> {
    let digits = digits.as_str()?.as_bytes();
    let mut bytes = Vec::with_capacity(digits.len() / 2);
    for pair in digits.chunks(2) {
        let &[high, low] = pair else {
            return None;
        };
        bytes.push(hex_byte(high, low)?);
    }
    Some(bytes)
}

/// Returns the byte that two ASCII hexadecimal digits stand for.
pub(super) fn hex_byte(high: u8, low: u8) -> Option<u8> {
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    u8::try_from(high << 4 | low).ok()
}

fn parse_hex_object(name: &'static str, value: &Value) -> Result<Vec<u8>, JsonRecordError> {
    if let Some(fields) = value.as_object()
        && fields.len() == 1
        && let Some(bytes) = parse_hex(&value["hex"])
    {
        return Ok(bytes);
    }
    Err(JsonRecordError::InvalidHexObject {
        name,
        value: value.clone(),
    })
}

/// Parses a list of objects that have exactly the fields `key` and `value`.
fn parse_headers(list: &Value) -> Result<Headers, JsonRecordError> {
    let invalid = || JsonRecordError::InvalidHeaders(list.clone());

    let mut headers = Vec::new();
    for header in list.as_array().ok_or_else(invalid)? {
        let fields = header.as_object().ok_or_else(invalid)?;
        if fields.len() != 2 {
            return Err(invalid());
        }

        let key = header["key"].as_str().ok_or_else(invalid)?;
        let bytes = match fields.get("value").ok_or_else(invalid)? {
            Value::Null => None,
            Value::String(text) => Some(text.clone().into_bytes()),
            other => Some(parse_hex_object(
                "a header value that is not a string or null",
                other,
            )?),
        };
        headers.push((key.to_owned(), bytes));
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::{FieldInput, parse_json_record};

    #[test]
    fn parses_hex_bytes_nulls_and_repeated_headers() {
        let line = br#"{"topic":"t","partition":3,"offset":7,"timestamp":17,"key":null,"value":{"hex":"00fF"},
            "headers":[{"key":"h","value":"\u00e9"},{"key":"h","value":null}]}"#;
        let record = parse_json_record(line).expect("the line should parse");
        assert_eq!((record.partition, record.timestamp_ms), (Some(3), Some(17)));
        assert_eq!(
            (record.key, record.value),
            (FieldInput::Null, FieldInput::Bytes(vec![0, 255]))
        );
        assert_eq!(
            record.headers,
            [("h".to_owned(), Some("é".into())), ("h".to_owned(), None)]
        );
    }

    #[test]
    fn invalid_records_are_rejected_with_a_reason() {
        for (line, reason) in [
            ("x", "invalid JSON"),
            ("[]", "not a JSON object"),
            (r#"{"key":"a"}"#, "missing `value`"),
            (r#"{"value":"a","headres":[]}"#, "headres"),
            (r#"{"value":1,"value":2}"#, "repeated"),
            (r#"{"value":"\ud800"}"#, "invalid JSON"),
            (r#"{"value":{"hex":"0"}}"#, "hex"),
            (r#"{"value":{"hex":"+1"}}"#, "hex"),
            (r#"{"value":1,"value_hex":"x"}"#, "hexadecimal"),
            (r#"{"value":1,"value_schema_id":"x"}"#, "must be an integer"),
            (r#"{"value":"a","timestamp":"now"}"#, "must be an integer"),
            (r#"{"value":"a","headers":{"a":"b"}}"#, "a list of"),
            (
                r#"{"value":"a","partition":3000000000}"#,
                "must be an integer",
            ),
        ] {
            let error = parse_json_record(line.as_bytes()).expect_err(line);
            assert!(error.to_string().contains(reason), "{line}: {error}");
        }
    }
}
