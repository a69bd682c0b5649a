//! URL encoding, and JSON serialization that matches Confluent Schema Registry byte for byte. The exact match matters
//! because registries look up schemas by their text.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};
use serde_json::Value as Json;

/// Writes JSON without whitespace, formatting numbers as Java does. `is_sorted` sorts the keys of each object.
pub(crate) fn write_json(out: &mut String, value: &Json, is_sorted: bool) {
    match value {
        Json::Number(number) if number.is_f64() => {
            out.push_str(&format_java_double(number.as_f64().unwrap_or_default()))
        }
        Json::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write_json(out, item, is_sorted);
            }
            out.push(']');
        }
        Json::Object(object) => write_object(out, object, is_sorted),
        other => out.push_str(&other.to_string()),
    }
}

fn write_object(out: &mut String, object: &serde_json::Map<String, Json>, is_sorted: bool) {
    let mut entries: Vec<(&String, &Json)> = object.iter().collect();
    if is_sorted {
        entries.sort_by_key(|(name, _)| *name);
    }

    out.push('{');
    for (index, (name, value)) in entries.into_iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        out.push_str(&Json::String(name.clone()).to_string());
        out.push(':');
        write_json(out, value, is_sorted);
    }
    out.push('}');
}

/// Formats a double as Java does: `1.0`, `0.001`, `1.0E-4`, `1.0E7`.
fn format_java_double(number: f64) -> String {
    let size = number.abs();
    if size == 0.0 || (1e-3..1e7).contains(&size) {
        return format!("{number:?}");
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let point = if digits.contains('.') { "" } else { ".0" };
    format!("{digits}{point}E{exponent}")
}

/// Decodes a percent-encoded URL component. Invalid UTF-8 is replaced.
#[must_use]
pub fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

/// Percent-encodes everything but the unreserved characters of RFC 3986.
#[must_use]
pub fn percent_encode(text: &str) -> String {
    const PERCENT_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    percent_encoding::utf8_percent_encode(text, PERCENT_ENCODE_SET).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn doubles_are_formatted_as_in_java() {
        for (number, text) in [
            (1.0, "1.0"),
            (-0.5, "-0.5"),
            (0.001, "0.001"),
            (1e-4, "1.0E-4"),
            (1e7, "1.0E7"),
            (1.25e39, "1.25E39"),
        ] {
            assert_eq!(super::format_java_double(number), text);
        }
    }
}
