//! Parses records in JSON Lines format, as printed by `thalweg consume --output json`.

use record::Header;
use serde_json::{Map, Value};

type Headers = Vec<(String, Option<Vec<u8>>)>;

/// A parsed record.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JsonRecord {
    pub(super) partition: Option<i32>,
    pub(super) timestamp_ms: Option<i64>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    headers: Headers,
}

impl JsonRecord {
    pub(super) fn headers(&self) -> impl Iterator<Item = Header<'_>> {
        self.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() })
    }
}

/// Parses one line. Unknown fields are rejected, because a misspelled name would silently drop data.
pub(super) fn parse_json_record(line: &[u8]) -> Result<JsonRecord, String> {
    let value: Value = serde_json::from_slice(line).map_err(|error| format!("invalid JSON: {error}"))?;
    let Value::Object(fields) = value else { return Err("not a JSON object".to_owned()) };
    if !fields.contains_key("value") {
        return Err("missing `value` field; use null for a tombstone".to_owned());
    }
    let mut read = JsonRecord::default();
    for (name, value) in &fields {
        match name.as_str() {
            // Ignore the topic and offset that the record was consumed from, because it gets a new topic and offset
            // when it is produced.
            "topic" | "offset" => {}
            "partition" => read.partition = Some(parse_number(name, value)?),
            "timestamp" => read.timestamp_ms = Some(parse_number(name, value)?),
            "key" => read.key = parse_bytes(name, value)?,
            "value" => read.value = parse_bytes(name, value)?,
            "headers" => read.headers = parse_headers(value)?,
            _ => {
                let known = "topic, partition, offset, timestamp, key, value, headers";
                return Err(format!("unknown field `{}`; valid fields are {known}", name.escape_debug()));
            }
        }
    }
    Ok(read)
}

fn parse_number<T: TryFrom<i64>>(name: &str, value: &Value) -> Result<T, String> {
    let number = value.as_i64().and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| format!("`{name}` must be an integer, got {value}"))
}

/// Parses a string, `{"hex": ".."}` for arbitrary bytes, or null.
fn parse_bytes(name: &str, value: &Value) -> Result<Option<Vec<u8>>, String> {
    let hex = |fields: &Map<String, Value>| {
        let digits = fields.get("hex").filter(|_| fields.len() == 1)?.as_str()?;
        let digit = |c: char| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        let digits: Vec<u8> = digits.chars().map(digit).collect::<Option<_>>()?;
        digits.chunks(2).map(|pair| Some(pair[0] << 4 | pair.get(1)?)).collect::<Option<Vec<u8>>>()
    };
    let read = match value {
        Value::Null => return Ok(None),
        Value::String(text) => Some(text.clone().into_bytes()),
        Value::Object(fields) => hex(fields),
        _ => None,
    };
    read.map(Some).ok_or_else(|| {
        format!("`{name}` must be a string (quote nested JSON), null, or bytes as {{\"hex\": \"00ff\"}}, got {value}")
    })
}

fn parse_headers(value: &Value) -> Result<Headers, String> {
    let invalid_error = || format!("`headers` must be a list of {{\"key\": .., \"value\": ..}}, got {value}");
    let header = |header: &Value| {
        let fields = header.as_object().filter(|fields| fields.len() == 2).ok_or_else(invalid_error)?;
        let key = fields.get("key").and_then(Value::as_str).ok_or_else(invalid_error)?;
        Ok((key.to_owned(), parse_bytes("value", fields.get("value").ok_or_else(invalid_error)?)?))
    };
    value.as_array().ok_or_else(invalid_error)?.iter().map(header).collect()
}

#[cfg(test)]
mod tests {
    use super::parse_json_record;

    #[test]
    fn parses_hex_bytes_nulls_and_repeated_headers() {
        let line = br#"{"topic":"t","partition":3,"offset":7,"timestamp":17,"key":null,"value":{"hex":"00fF"},
            "headers":[{"key":"h","value":"\u00e9"},{"key":"h","value":null}]}"#;
        let record = parse_json_record(line).expect("the line should parse");
        assert_eq!((record.partition, record.timestamp_ms), (Some(3), Some(17)));
        assert_eq!((&record.key, record.value.as_deref()), (&None, Some(&[0, 255][..])));
        let headers: Vec<_> = record.headers().map(|header| (header.key, header.value)).collect();
        assert_eq!(headers, [("h", Some("é".as_bytes())), ("h", None)]);
    }

    #[test]
    fn invalid_records_are_rejected_with_a_reason() {
        for (line, reason) in [
            ("x", "invalid JSON"),
            ("[]", "not a JSON object"),
            (r#"{"key":"a"}"#, "missing `value`"),
            (r#"{"value":"a","headres":[]}"#, "headres"),
            (r#"{"value":{"a":1}}"#, "a string (quote nested JSON)"),
            (r#"{"value":{"hex":"0"}}"#, "hex"),
            (r#"{"value":{"hex":"+1"}}"#, "hex"),
            (r#"{"value":"a","timestamp":"now"}"#, "must be an integer"),
            (r#"{"value":"a","headers":{"a":"b"}}"#, "a list of"),
            (r#"{"value":"a","partition":3000000000}"#, "must be an integer"),
        ] {
            let error = parse_json_record(line.as_bytes()).expect_err(line);
            assert!(error.contains(reason), "{line}: {error}");
        }
    }
}
