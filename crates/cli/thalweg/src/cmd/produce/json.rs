//! Parses records in JSON Lines format, as printed by `thalweg consume --output json`.
//!
//! Keys and values are copied as text and never parsed, so their numbers keep every digit.

use crate::cmd::schema::records::{Field, FieldInput, SchemaId};
use record_filter::filter::Headers;
use record_filter::json::object_fields;
use schema_formats::registry::Guid;
use serde_json::Value;
use std::collections::BTreeMap;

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

/// Parses one line. Unknown fields are rejected, because a misspelled name would silently drop data.
pub(super) fn parse_json_record(line: &[u8]) -> Result<JsonRecord<'_>, String> {
    let mut fields = object_fields(line)?;
    if !fields.contains_key("value") {
        return Err("missing `value` field; use null for a tombstone".to_owned());
    }
    let (key, value) = (
        take_input(&mut fields, Field::Key)?,
        take_input(&mut fields, Field::Value)?,
    );
    let mut read = JsonRecord {
        key,
        value,
        ..JsonRecord::default()
    };
    for (name, text) in fields {
        match name.as_str() {
            // Ignore the topic and offset that the record was consumed from, because it gets a new topic and offset
            // when it is produced.
            "topic" | "offset" => {}
            "partition" => read.partition = Some(parse_number(&name, &parse_value(text)?)?),
            "timestamp" => read.timestamp_ms = Some(parse_number(&name, &parse_value(text)?)?),
            "headers" => read.headers = parse_headers(&parse_value(text)?)?,
            _ => {
                return Err(format!(
                    "unknown field `{}`; valid fields are {KNOWN_FIELDS}",
                    name.escape_debug()
                ));
            }
        }
    }
    Ok(read)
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
) -> Result<FieldInput<'a>, String> {
    let name = field.name();
    let json = fields.remove(name).unwrap_or(b"null");
    let mut take = |suffix: &str| {
        fields
            .remove(&format!("{name}_{suffix}"))
            .map(parse_value)
            .transpose()
    };
    let parse_id = |id: Value| match id.as_str().and_then(Guid::parse) {
        Some(guid) => Ok(SchemaId::Header(guid)),
        None => parse_number(&format!("{name}_schema_id"), &id).map(SchemaId::Prefix),
    };
    let invalid_hex =
        || format!("`{name}_hex` must be a string of hexadecimal digits, two for each byte");
    let id = take("schema_id")?.map(parse_id).transpose()?;
    let stored = take("hex")?
        .map(|digits| parse_hex(&digits).ok_or_else(invalid_hex))
        .transpose()?;
    Ok(match json {
        _ if id.is_some() || stored.is_some() => FieldInput::Decoded { json, id, stored },
        b"null" => FieldInput::Null,
        _ if is_hex_object(json) => FieldInput::Bytes(parse_hex_object(name, &parse_value(json)?)?),
        // Parse a string once, to reject an escape sequence that is not valid Unicode.
        [b'"', ..] => parse_value(json).map(|_| FieldInput::Json(json))?,
        _ => FieldInput::Json(json),
    })
}

fn parse_value(text: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(text).map_err(|error| format!("invalid JSON: {error}"))
}

fn parse_number<T: TryFrom<i64>>(name: &str, value: &Value) -> Result<T, String> {
    let number = value.as_i64().and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| format!("`{name}` must be an integer, got {value}"))
}

fn parse_hex(digits: &Value) -> Option<Vec<u8>> {
    let digit = |c: char| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let digits: Vec<u8> = digits.as_str()?.chars().map(digit).collect::<Option<_>>()?;
    digits
        .chunks(2)
        .map(|pair| Some(pair[0] << 4 | pair.get(1)?))
        .collect()
}

fn parse_hex_object(name: &str, value: &Value) -> Result<Vec<u8>, String> {
    let digits = value
        .as_object()
        .filter(|fields| fields.len() == 1)
        .and_then(|fields| fields.get("hex"));
    digits
        .and_then(parse_hex)
        .ok_or_else(|| format!("{name}: expected bytes as {{\"hex\": \"00ff\"}}, got {value}"))
}

fn parse_headers(value: &Value) -> Result<Headers, String> {
    let invalid_error =
        || format!("`headers` must be a list of {{\"key\": .., \"value\": ..}}, got {value}");
    let header = |header: &Value| {
        let fields = header
            .as_object()
            .filter(|fields| fields.len() == 2)
            .ok_or_else(invalid_error)?;
        let key = fields
            .get("key")
            .and_then(Value::as_str)
            .ok_or_else(invalid_error)?;
        let bytes = match fields.get("value").ok_or_else(invalid_error)? {
            Value::Null => None,
            Value::String(text) => Some(text.clone().into_bytes()),
            other => Some(parse_hex_object(
                "a header value that is not a string or null",
                other,
            )?),
        };
        Ok((key.to_owned(), bytes))
    };
    value
        .as_array()
        .ok_or_else(invalid_error)?
        .iter()
        .map(header)
        .collect()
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
            assert!(error.contains(reason), "{line}: {error}");
        }
    }
}
