//! Finds values in JSON text by path, without parsing the whole document.
//!
//! Numbers are returned as text, so they lose no precision. The search does not allocate, however large the input is.
//! The text need not be validated first, because the scan stops at the first syntax error.

use memchr::{memchr, memchr2};
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Maximum nesting depth. Deeper arrays and objects are not searched.
const MAX_DEPTH: usize = 128;

/// One step of a JSON path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathStep {
    /// The field of an object with this name.
    Field(String),
    /// The element of an array at this zero-based index.
    Index(usize),
}

/// The reason why text is not a JSON object with distinct field names.
#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    /// The text is not UTF-8.
    #[error("invalid JSON: {0}")]
    NotUtf8(std::str::Utf8Error),
    /// The text has a syntax error.
    #[error("invalid JSON: {0}")]
    Syntax(serde_json::Error),
    /// The text is another kind of JSON value.
    #[error("not a JSON object")]
    NotAnObject,
    /// The object has several fields with this name.
    #[error("the field `{}` is repeated", .0.escape_debug())]
    RepeatedField(String),
}

/// Calls `visit` with the text of each value at `path`. When the path passes through an array without specifying an
/// index, every element of the array is searched.
pub fn visit_at_path<'a>(json: &'a [u8], path: &[PathStep], visit: &mut impl FnMut(&'a [u8])) {
    walk(json, path, visit, MAX_DEPTH);
}

/// Returns the first value at `path`.
pub fn find_first<'a>(json: &'a [u8], path: &[PathStep]) -> Option<&'a [u8]> {
    let mut found = None;
    visit_at_path(json, path, &mut |value| found = found.or(Some(value)));
    found
}

/// Returns the first value of a top-level field.
pub fn find_field<'a>(json: &'a [u8], name: &str) -> Option<&'a [u8]> {
    find_first(json, &[PathStep::Field(name.to_owned())])
}

/// Returns the payload of the envelope that Kafka Connect's `JsonConverter` writes: an object with a `schema`, a
/// `payload`, and no other field. Returns `None` for any other text.
pub fn connect_payload(json: &[u8]) -> Option<&[u8]> {
    let mut cursor = Cursor::new(json);
    cursor.expect(b'{')?;
    let first = cursor.consume_field()?;
    cursor.expect(b',')?;
    let second = cursor.consume_field()?;
    cursor.expect(b'}')?;

    let (schema, payload) = match (first, second) {
        ((b"schema", schema), (b"payload", payload)) => (schema, payload),
        ((b"payload", payload), (b"schema", schema)) => (schema, payload),
        _ => return None,
    };

    let is_connect_schema = schema.starts_with(b"{") || schema == b"null";
    is_connect_schema.then_some(payload)
}

/// Returns whether `bytes` are exactly one JSON value, with optional whitespace around it.
pub fn is_valid(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

/// Returns the text of each field of a JSON object, by name.
///
/// # Errors
/// Returns the reason if `json` is not valid JSON, is not an object, or repeats a name.
pub fn object_fields(json: &[u8]) -> Result<BTreeMap<String, &[u8]>, ObjectError> {
    let text = std::str::from_utf8(json).map_err(ObjectError::NotUtf8)?;
    serde_json::from_str::<IgnoredAny>(text).map_err(ObjectError::Syntax)?;

    let mut fields = BTreeMap::new();
    let mut repeated = None;
    let visited = Cursor::new(json).visit_fields(&mut |key, value| {
        let name = unquote(&[b"\"", key, b"\""].concat()).into_owned();
        let previous = fields.insert(name.clone(), value);
        if previous.is_some() {
            repeated = Some(name);
        }
    });
    visited.ok_or(ObjectError::NotAnObject)?;

    match repeated {
        None => Ok(fields),
        Some(name) => Err(ObjectError::RepeatedField(name)),
    }
}

/// Removes the line breaks and indentation of valid JSON text. Everything else, including numbers, stays unchanged.
pub fn to_single_line(json: &[u8]) -> Cow<'_, [u8]> {
    let json = json.trim_ascii();
    if memchr2(b'\n', b'\r', json).is_none() {
        return Cow::Borrowed(json);
    }
    // A JSON string cannot contain a raw line break, so whitespace next to one is never inside a string.
    json.split(|byte| matches!(byte, b'\n' | b'\r'))
        .flat_map(<[u8]>::trim_ascii)
        .copied()
        .collect()
}

/// Unquotes and unescapes a JSON string. Returns any other value unchanged.
pub fn unquote(value: &[u8]) -> Cow<'_, str> {
    match value {
        [b'"', inner @ .., b'"'] if !inner.contains(&b'\\') => String::from_utf8_lossy(inner),
        [b'"', ..] => serde_json::from_slice::<String>(value)
            .map_or_else(|_| String::from_utf8_lossy(value), Cow::Owned),
        _ => String::from_utf8_lossy(value),
    }
}

/// Replaces the escapes in the strings of JSON text with their characters. The result is for searching, and may not be
/// JSON. Returns `None` if there are no escapes, or the text does not start like JSON.
pub(crate) fn unescape_strings(json: &[u8]) -> Option<Vec<u8>> {
    let mut cursor = Cursor::new(json);
    if !matches!(cursor.peek()?, b'{' | b'[' | b'"') || !json.contains(&b'\\') {
        return None;
    }

    let mut text = Vec::with_capacity(json.len());
    cursor.position = 0;
    while let Some(length) = memchr(b'"', &json[cursor.position..]) {
        let start = cursor.position + length;
        text.extend_from_slice(&json[cursor.position..=start]);

        cursor.position = start;
        cursor.consume_string()?;
        text.extend_from_slice(unquote(&json[start..cursor.position]).as_bytes());
        text.push(b'"');
    }

    text.extend_from_slice(&json[cursor.position..]);
    Some(text)
}

/// Calls `visit` with each value at `path`, at most `depth` levels down. Returns `None` if it had to stop early.
fn walk<'a>(
    json: &'a [u8],
    path: &[PathStep],
    visit: &mut impl FnMut(&'a [u8]),
    depth: usize,
) -> Option<()> {
    let mut cursor = Cursor::new(json);
    let first = cursor.peek()?;

    let Some((step, rest)) = path.split_first() else {
        visit(cursor.consume_value()?);
        return Some(());
    };

    let depth = depth.checked_sub(1)?;
    match (first, step) {
        (b'{', PathStep::Field(name)) => cursor.visit_fields(&mut |key, value| {
            if is_name(key, name) {
                walk(value, rest, visit, depth);
            }
        }),
        (b'[', PathStep::Index(wanted)) => cursor.visit_elements(&mut |index, element| {
            if index == *wanted {
                walk(element, rest, visit, depth);
            }
        }),
        // A field name applies to every element of an array, so the step is not consumed.
        (b'[', PathStep::Field(_)) => cursor.visit_elements(&mut |_, element| {
            walk(element, path, visit, depth);
        }),
        _ => Some(()),
    }
}

/// Returns whether the raw contents of a quoted key equal `name` after unescaping.
fn is_name(key: &[u8], name: &str) -> bool {
    if key.contains(&b'\\') {
        unquote(&[b"\"", key, b"\""].concat()) == name
    } else {
        key == name.as_bytes()
    }
}

struct Cursor<'a> {
    text: &'a [u8],
    position: usize,
}

impl<'a> Cursor<'a> {
    fn new(text: &'a [u8]) -> Cursor<'a> {
        Cursor { text, position: 0 }
    }

    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while self.text.get(self.position)?.is_ascii_whitespace() {
            self.position += 1;
        }
        self.text.get(self.position).copied()
    }

    fn expect(&mut self, byte: u8) -> Option<()> {
        if self.peek()? != byte {
            return None;
        }

        self.position += 1;
        Some(())
    }

    /// Consumes a string and returns its raw contents.
    fn consume_string(&mut self) -> Option<&'a [u8]> {
        self.expect(b'"')?;
        let start = self.position;
        loop {
            self.position += memchr2(b'"', b'\\', self.text.get(self.position..)?)?;
            if self.text[self.position] == b'"' {
                self.position += 1;
                return Some(&self.text[start..self.position - 1]);
            }
            // Skip both the backslash and the next character, so that an escaped quote does not end the string.
            self.position += 2;
        }
    }

    /// Consumes a value and returns its text.
    fn consume_value(&mut self) -> Option<&'a [u8]> {
        let first = self.peek()?;
        let start = self.position;

        match first {
            b'"' => drop(self.consume_string()?),
            b'{' | b'[' => self.skip_nested()?,
            _ => {
                let is_end =
                    |byte: &u8| matches!(byte, b',' | b']' | b'}') || byte.is_ascii_whitespace();
                let rest = &self.text[self.position..];
                self.position += rest.iter().position(is_end).unwrap_or(rest.len());
            }
        }

        (self.position > start).then(|| &self.text[start..self.position])
    }

    fn skip_nested(&mut self) -> Option<()> {
        let mut open = 0_usize;
        loop {
            match self.text.get(self.position)? {
                b'"' => {
                    self.consume_string()?;
                    continue;
                }
                b'{' | b'[' => open += 1,
                b'}' | b']' => open -= 1,
                _ => {}
            }

            self.position += 1;
            if open == 0 {
                return Some(());
            }
        }
    }

    /// Consumes one field of an object, and returns the raw contents of its name and the text of its value.
    fn consume_field(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let name = self.consume_string()?;
        self.expect(b':')?;
        let value = self.consume_value()?;

        Some((name, value))
    }

    fn visit_fields(&mut self, visit: &mut dyn FnMut(&'a [u8], &'a [u8])) -> Option<()> {
        self.expect(b'{')?;
        while self.peek()? != b'}' {
            let (key, value) = self.consume_field()?;
            visit(key, value);
            if self.peek()? == b',' {
                self.position += 1;
            }
        }
        Some(())
    }

    fn visit_elements(&mut self, visit: &mut dyn FnMut(usize, &'a [u8])) -> Option<()> {
        self.expect(b'[')?;

        let mut index = 0;
        while self.peek()? != b']' {
            visit(index, self.consume_value()?);
            index += 1;
            if self.peek()? == b',' {
                self.position += 1;
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::{PathStep, connect_payload, find_field, unquote, visit_at_path};

    fn find_all(json: &str, path: &[PathStep]) -> Vec<String> {
        let mut all = Vec::new();
        visit_at_path(json.as_bytes(), path, &mut |value| {
            all.push(String::from_utf8_lossy(value).into_owned())
        });
        all
    }

    fn field_step(name: &str) -> PathStep {
        PathStep::Field(name.to_owned())
    }

    #[test]
    fn only_an_object_of_schema_and_payload_is_a_connect_envelope() {
        for (json, payload) in [
            (r#"{"schema":{},"payload":{"a":1}}"#, Some(r#"{"a":1}"#)),
            (r#" { "payload": "x", "schema": null } "#, Some(r#""x""#)),
            (r#"{"schema":{},"payload":1,"trace":2}"#, None),
            (r#"{"schema":"public","payload":1}"#, None),
            (r#"{"payload":1}"#, None),
            (r#"{"schema":{},"payload":{"a":"#, None),
        ] {
            assert_eq!(
                connect_payload(json.as_bytes()),
                payload.map(str::as_bytes),
                "{json}"
            );
        }
    }

    #[test]
    fn json_path_lookup_returns_the_original_text_of_each_value() {
        let json = r#" {"a" : 1.10, "b":{"a":[1,{"c":"x\"}"},{"c":null}]}, "a":2} "#;
        assert_eq!(
            find_all(json, &[field_step("a")]),
            ["1.10", "2"],
            "duplicate field names should all be found"
        );
        assert_eq!(
            find_all(json, &[field_step("b"), field_step("a"), field_step("c")]),
            [r#""x\"}""#, "null"],
            "all array elements should be searched"
        );
        assert_eq!(
            find_all(
                json,
                &[field_step("b"), field_step("a"), PathStep::Index(0)]
            ),
            ["1"]
        );
        assert_eq!(
            find_all(
                json,
                &[field_step("b"), field_step("a"), PathStep::Index(3)]
            ),
            [""; 0]
        );
        assert_eq!(find_all("[]", &[field_step("a")]), [""; 0]);
        assert_eq!(
            find_all(" 12345678901234567890.10 ", &[]),
            ["12345678901234567890.10"]
        );
        assert_eq!(unquote(br#""a\u0062""#), "ab");
    }

    #[test]
    fn escaped_field_names_match() {
        assert_eq!(find_field(br#"{"c\u0061rd":7}"#, "card"), Some(&b"7"[..]));
    }

    /// The console uses this scan to find the sensitive fields that it masks, so the scan must find every field that a
    /// full JSON parser finds.
    #[test]
    fn json_scan_finds_every_field_that_a_full_parser_finds() {
        fn collect_paths(
            value: &serde_json::Value,
            path: &mut Vec<PathStep>,
            found: &mut Vec<(Vec<PathStep>, String)>,
        ) {
            found.push((path.clone(), value.to_string()));
            if let Some(fields) = value.as_object() {
                for (field, inner) in fields {
                    path.push(field_step(field));
                    collect_paths(inner, path, found);
                    path.pop();
                }
            }
            for (at, inner) in value.as_array().into_iter().flatten().enumerate() {
                path.push(PathStep::Index(at));
                collect_paths(inner, path, found);
                path.pop();
            }
        }
        let json = r#" { "a\\" : [ [], {}, [{"b\"": -1.5e3 , "": "x,]}\\\""}], null ] , "\u00eb\/" :{"c":{"d":true}},"e":"\\"} "#;
        let (mut paths, value) = (Vec::new(), serde_json::from_str(json).expect("JSON"));
        collect_paths(&value, &mut Vec::new(), &mut paths);
        assert_eq!(paths.len(), 13);
        for (path, text) in paths {
            let read: Vec<serde_json::Value> = self::find_all(json, &path)
                .iter()
                .map(|text| serde_json::from_str(text).expect("JSON"))
                .collect();
            assert_eq!(
                read.iter().map(ToString::to_string).collect::<Vec<_>>(),
                [text],
                "{path:?}"
            );
        }
    }

    #[test]
    fn malformed_json_ends_the_scan() {
        for json in [
            "",
            "{",
            r#"{"a"#,
            r#"{"a":"#,
            r#"{"a":"\"#,
            "[1",
            "{]",
            r#"{"a" 1}"#,
            "[,]",
            "[}]",
        ] {
            assert_eq!(
                find_all(json, &[field_step("a"), field_step("b")]),
                [""; 0],
                "{json}"
            );
        }
        let deep = "[".repeat(1_000_000);
        assert_eq!(find_all(&deep, &[field_step("a")]), [""; 0]);
        let closed = format!("{}{}", "[".repeat(10_000), "]".repeat(10_000));
        assert_eq!(
            find_all(&closed, &[field_step("a")]),
            [""; 0],
            "deep nesting should not overflow the stack"
        );
    }
}
