//! Parses the bytes and headers in a request to produce a record.

use crate::response::HttpError;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use record_filter::filter::Headers;
use serde_json::Value;

/// Decodes `{"text": ".."}`, `{"base64": ".."}`, or null. Null means no bytes, which differs from the text `null`.
pub(super) fn decode_input_bytes(name: &str, input: &Value) -> Result<Option<Vec<u8>>, HttpError> {
    let invalid = || {
        HttpError::bad_request(format!(
            "`{name}` must be null, {{\"text\": ..}} or {{\"base64\": ..}}"
        ))
    };
    if input.is_null() {
        return Ok(None);
    }

    match (input["text"].as_str(), input["base64"].as_str()) {
        (Some(text), None) => Ok(Some(text.as_bytes().to_vec())),
        (None, Some(encoded)) => BASE64_STANDARD
            .decode(encoded)
            .map(Some)
            .map_err(|_| invalid()),
        _ => Err(invalid()),
    }
}

pub(super) fn parse_headers(input: &Value) -> Result<Headers, HttpError> {
    let invalid =
        || HttpError::bad_request("`headers` must be a list of {\"name\": .., \"value\": ..}");

    let mut headers = Headers::new();
    for header in input.as_array().ok_or_else(invalid)? {
        let name = header["name"].as_str().ok_or_else(invalid)?;
        let value = decode_input_bytes("header value", &header["value"])?;
        headers.push((name.to_owned(), value));
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::{decode_input_bytes, parse_headers};
    use serde_json::json;

    #[test]
    fn json_null_produces_a_tombstone_but_text_null_does_not() {
        let parse = |input| decode_input_bytes("value", &input).expect("bytes");
        assert_eq!(parse(json!(null)), None);
        assert_eq!(parse(json!({"text": "null"})), Some(b"null".to_vec()));
        assert_eq!(parse(json!({"text": ""})), Some(Vec::new()));
        assert_eq!(parse(json!({"base64": "AP8="})), Some(vec![0, 255]));
        for invalid in [
            json!("text"),
            json!({}),
            json!({"text": "a", "base64": "AA=="}),
            json!({"base64": "?"}),
            json!(5),
        ] {
            assert!(decode_input_bytes("value", &invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn headers_must_be_a_json_array_and_each_needs_a_name() {
        let input = json!([{"name": "a", "value": {"text": "1"}}, {"name": "a", "value": null}, {"name": ""}]);
        let read = parse_headers(&input).expect("headers");
        assert_eq!(
            read,
            [
                ("a".to_owned(), Some(b"1".to_vec())),
                ("a".to_owned(), None),
                (String::new(), None)
            ]
        );
        assert!(
            parse_headers(&json!({"a": "1"})).is_err()
                && parse_headers(&json!([{"value": null}])).is_err()
        );
    }
}
