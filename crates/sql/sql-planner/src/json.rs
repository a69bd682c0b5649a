//! JSON reader and writer driven by column types. Values that no column needs are skipped.

use crate::cast::{format_double, format_value};
use crate::encoding::{encode_base64, read_base64};
use crate::types::Type;
use crate::value::Value;
use std::borrow::Cow;

/// A cursor over JSON text.
pub(crate) struct Reader<'a> {
    text: &'a str,
    pos: usize,
}

/// Error for input that is not valid JSON or not of the expected type.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidJson;

type Result<T> = std::result::Result<T, InvalidJson>;

impl<'a> Reader<'a> {
    pub(crate) fn new(text: &'a str) -> Reader<'a> {
        Reader { text, pos: 0 }
    }

    /// Skips whitespace and returns the next byte without consuming it, or 0 at the end.
    pub(crate) fn peek(&mut self) -> u8 {
        let bytes = self.text.as_bytes();
        while matches!(bytes.get(self.pos), Some(b' ' | b'\n' | b'\r' | b'\t')) {
            self.pos += 1;
        }
        bytes.get(self.pos).copied().unwrap_or(0)
    }

    fn eat(&mut self, byte: u8) -> bool {
        let is = self.peek() == byte;
        self.pos += usize::from(is);
        is
    }

    pub(crate) fn is_at_end(&mut self) -> bool {
        self.peek() == 0 && self.pos >= self.text.len()
    }

    /// Skips a value and returns its raw text.
    pub(crate) fn skip(&mut self) -> Result<&'a str> {
        self.peek();
        let start = self.pos;
        let bytes = self.text.as_bytes();
        let mut depth = 0;
        loop {
            match self.peek() {
                b'"' => {
                    self.skip_string()?;
                }
                b'{' | b'[' => {
                    depth += 1;
                    self.pos += 1;
                    continue;
                }
                b'}' | b']' if depth > 0 => {
                    depth -= 1;
                    self.pos += 1;
                }
                b',' | b':' if depth > 0 => {
                    self.pos += 1;
                    continue;
                }
                _ => {
                    let length = bytes[self.pos..]
                        .iter()
                        .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
                        .count();
                    if length == 0 {
                        return Err(InvalidJson);
                    }
                    self.pos += length;
                }
            }
            if depth == 0 {
                return Ok(&self.text[start..self.pos]);
            }
        }
    }

    /// Skips a quoted string and returns its raw contents and whether they contain escapes.
    fn skip_string(&mut self) -> Result<(&'a str, bool)> {
        let start = self.pos + 1;
        let (bytes, mut at, mut has_escapes) = (self.text.as_bytes(), start, false);
        loop {
            match bytes.get(at) {
                Some(b'"') => break,
                Some(b'\\') => {
                    has_escapes = true;
                    at += 2;
                }
                Some(_) => at += 1,
                None => return Err(InvalidJson),
            }
        }
        self.pos = at + 1;
        self.text.get(start..at).map(|inner| (inner, has_escapes)).ok_or(InvalidJson)
    }

    /// Reads and unescapes a quoted string.
    pub(crate) fn read_string(&mut self) -> Result<Cow<'a, str>> {
        if self.peek() != b'"' {
            return Err(InvalidJson);
        }
        match self.skip_string()? {
            (inner, false) => Ok(Cow::Borrowed(inner)),
            (inner, true) => unescape(inner).map(Cow::Owned),
        }
    }

    /// Calls `each` with every field name of an object. The callback must consume the value.
    pub(crate) fn for_each_field(&mut self, mut each: impl FnMut(&str, &mut Reader<'a>) -> Result<()>) -> Result<()> {
        if !self.eat(b'{') {
            return Err(InvalidJson);
        }
        if self.eat(b'}') {
            return Ok(());
        }
        loop {
            let name = self.read_string()?;
            if !self.eat(b':') {
                return Err(InvalidJson);
            }
            each(&name, self)?;
            match () {
                () if self.eat(b',') => {}
                () if self.eat(b'}') => return Ok(()),
                () => return Err(InvalidJson),
            }
        }
    }

    /// Calls `each` for every element of an array. The callback must consume the element.
    pub(crate) fn for_each_element(&mut self, mut each: impl FnMut(&mut Reader<'a>) -> Result<()>) -> Result<()> {
        if !self.eat(b'[') {
            return Err(InvalidJson);
        }
        if self.eat(b']') {
            return Ok(());
        }
        loop {
            each(self)?;
            match () {
                () if self.eat(b',') => {}
                () if self.eat(b']') => return Ok(()),
                () => return Err(InvalidJson),
            }
        }
    }

    /// Reads the next value as type `ty`.
    pub(crate) fn read_value(&mut self, ty: &Type) -> Result<Value> {
        let first = self.peek();
        if first == b'n' {
            return if self.skip()? == "null" { Ok(Value::Null) } else { Err(InvalidJson) };
        }
        Ok(match ty {
            Type::String if first == b'"' => Value::Text(self.read_string()?.into()),
            Type::String => match self.skip()? {
                raw if first == b'{' || first == b'[' => Value::text(strip_whitespace(raw)),
                raw => Value::text(raw),
            },
            Type::Boolean => match self.skip()? {
                "true" => Value::Boolean(true),
                "false" => Value::Boolean(false),
                raw => Value::Boolean(crate::cast::parse_boolean(raw.trim_matches('"')).ok_or(InvalidJson)?),
            },
            Type::Bytes => Value::Bytes(read_base64(&self.read_string()?).ok_or(InvalidJson)?.into()),
            Type::Array(ty) => {
                let mut items = Vec::new();
                self.for_each_element(|reader| {
                    items.push(reader.read_value(ty)?);
                    Ok(())
                })?;
                Value::Array(items.into())
            }
            Type::Map(key_of, value_of) if first == b'[' => {
                self.read_map_entries(&Type::map_entry(key_of, value_of))?
            }
            Type::Map(key_of, value_of) => {
                let mut pairs = Vec::new();
                self.for_each_field(|name, reader| {
                    pairs.push((
                        crate::cast::parse_value(name, key_of).ok_or(InvalidJson)?,
                        reader.read_value(value_of)?,
                    ));
                    Ok(())
                })?;
                Value::map(pairs)
            }
            Type::Struct(fields) => {
                let mut values = vec![Value::Null; fields.len()];
                self.read_fields(
                    fields.iter().map(|(name, ty)| (name.as_str(), ty)),
                    |_| true,
                    |at, value| values[at] = value,
                )?;
                Value::Struct(values.into())
            }
            Type::Null => {
                self.skip()?;
                Value::Null
            }
            _ => parse_number(self.skip()?, ty).ok_or(InvalidJson)?,
        })
    }

    /// Reads a map that is encoded as an array of objects with `key` and `value` fields. Kafka Connect and ksqlDB
    /// encode maps this way in Avro.
    fn read_map_entries(&mut self, entry: &Type) -> Result<Value> {
        let mut pairs = Vec::new();
        self.for_each_element(|reader| match reader.read_value(entry)? {
            Value::Struct(pair) if !pair[0].is_null() => {
                pairs.push((pair[0].clone(), pair[1].clone()));
                Ok(())
            }
            _ => Err(InvalidJson),
        })?;
        Ok(Value::map(pairs))
    }

    /// Reads the object fields selected by `is_needed`, matching names case-insensitively.
    pub(crate) fn read_fields<'t>(
        &mut self,
        fields: impl Iterator<Item = (&'t str, &'t Type)> + Clone,
        is_needed: impl Fn(usize) -> bool,
        mut found: impl FnMut(usize, Value),
    ) -> Result<()> {
        self.for_each_field(|name, reader| {
            let exact = fields.clone().position(|(known, _)| known == name);
            let at = exact.or_else(|| fields.clone().position(|(known, _)| known.eq_ignore_ascii_case(name)));
            let field = at.filter(|at| is_needed(*at)).and_then(|at| fields.clone().nth(at).map(|(_, ty)| (at, ty)));
            match field {
                Some((at, ty)) => found(at, reader.read_value(ty)?),
                None => drop(reader.skip()?),
            }
            Ok(())
        })
    }
}

/// Parses a number, which may be quoted. Dates and times are also encoded as numbers.
fn parse_number(raw: &str, ty: &Type) -> Option<Value> {
    let text = raw.trim_matches('"');
    Some(match ty {
        Type::Date => Value::Date(text.parse().ok()?),
        Type::Time => Value::Time(text.parse().ok()?),
        Type::Timestamp => Value::Timestamp(text.parse().ok()?),
        Type::Double => Value::Double(text.parse().ok()?),
        _ if text.is_empty() || text == "true" || text == "false" => return None,
        _ => crate::cast::parse_value(text, ty)?,
    })
}

fn unescape(inner: &str) -> Result<String> {
    let (mut text, mut chars) = (String::with_capacity(inner.len()), inner.chars());
    while let Some(ch) = chars.next() {
        if ch != '\\' {
            text.push(ch);
            continue;
        }
        let unit = |chars: &mut std::str::Chars<'_>| {
            let digits = chars.as_str().get(..4).and_then(|digits| u16::from_str_radix(digits, 16).ok());
            let digits = digits.ok_or(InvalidJson);
            chars.nth(3);
            digits
        };
        text.push(match chars.next() {
            Some('n') => '\n',
            Some('t') => '\t',
            Some('r') => '\r',
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('u') => {
                let first = unit(&mut chars)?;
                let has_second = (0xd800..0xdc00).contains(&first) && chars.as_str().starts_with("\\u");
                let second = if has_second {
                    chars.nth(1);
                    Some(unit(&mut chars)?)
                } else {
                    None
                };
                let units = std::iter::once(first).chain(second);
                char::decode_utf16(units).next().and_then(|ch| ch.ok()).unwrap_or('\u{fffd}')
            }
            Some(other) => other,
            None => return Err(InvalidJson),
        });
    }
    Ok(text)
}

/// Removes insignificant whitespace from JSON.
pub(crate) fn strip_whitespace(raw: &str) -> String {
    let (mut text, mut is_quoted, mut is_escaped) = (String::with_capacity(raw.len()), false, false);
    for ch in raw.chars() {
        if !is_quoted && ch.is_ascii_whitespace() {
            continue;
        }
        is_quoted ^= ch == '"' && !is_escaped;
        is_escaped = is_quoted && ch == '\\' && !is_escaped;
        text.push(ch);
    }
    text
}

/// Writes a quoted, escaped JSON string.
pub(crate) fn write_string(text: &str, to: &mut String) {
    to.push('"');
    let mut rest = text;
    while let Some(at) = rest.find(|ch: char| ch == '"' || ch == '\\' || ch < ' ') {
        to.push_str(&rest[..at]);
        match rest.as_bytes()[at] {
            b'"' => to.push_str("\\\""),
            b'\\' => to.push_str("\\\\"),
            b'\n' => to.push_str("\\n"),
            b'\r' => to.push_str("\\r"),
            b'\t' => to.push_str("\\t"),
            other => to.push_str(&format!("\\u{other:04x}")),
        }
        rest = &rest[at + 1..];
    }
    to.push_str(rest);
    to.push('"');
}

/// Output format for dates and times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeFormat {
    /// As numbers, the encoding used in topics.
    Numeric,
    /// As human-readable text.
    Text,
}

/// Writes a value of type `ty` as JSON.
pub(crate) fn write_value(value: &Value, ty: &Type, times: TimeFormat, to: &mut String) {
    match (value, ty) {
        (Value::Null, _) => to.push_str("null"),
        (Value::Boolean(value), _) => to.push_str(if *value { "true" } else { "false" }),
        (Value::Date(_) | Value::Time(_) | Value::Timestamp(_), _) if times == TimeFormat::Text => {
            write_string(&format_value(value, ty), to);
        }
        (Value::Int(number) | Value::Date(number) | Value::Time(number), _) => to.push_str(&number.to_string()),
        (Value::BigInt(number) | Value::Timestamp(number), _) => to.push_str(&number.to_string()),
        (Value::Double(number), _) if number.is_finite() => to.push_str(&format_double(*number)),
        (Value::Double(number), _) => write_string(&format_double(*number), to),
        (Value::Decimal(number), _) => to.push_str(&number.to_string()),
        (Value::Text(text), _) => write_string(text, to),
        (Value::Bytes(bytes), _) => write_string(&encode_base64(bytes), to),
        (Value::Array(items), Type::Array(ty)) => {
            to.push('[');
            for (at, item) in items.iter().enumerate() {
                to.push_str(if at > 0 { "," } else { "" });
                write_value(item, ty, times, to);
            }
            to.push(']');
        }
        (Value::Map(pairs), Type::Map(key_of, ty)) => {
            to.push('{');
            for (at, (key, value)) in pairs.iter().enumerate() {
                to.push_str(if at > 0 { "," } else { "" });
                write_string(&format_value(key, key_of), to);
                to.push(':');
                write_value(value, ty, times, to);
            }
            to.push('}');
        }
        (Value::Struct(values), Type::Struct(fields)) => {
            write_object(fields.iter().map(|(name, ty)| (name.as_str(), ty)).zip(values.iter()), times, to);
        }
        _ => to.push_str("null"),
    }
}

/// Writes an object of named values.
pub(crate) fn write_object<'a>(
    fields: impl Iterator<Item = ((&'a str, &'a Type), &'a Value)>,
    times: TimeFormat,
    to: &mut String,
) {
    to.push('{');
    for (at, ((name, ty), value)) in fields.enumerate() {
        to.push_str(if at > 0 { "," } else { "" });
        write_string(name, to);
        to.push(':');
        write_value(value, ty, times, to);
    }
    to.push('}');
}

#[cfg(test)]
mod tests {
    use super::{InvalidJson, Reader, TimeFormat, strip_whitespace, write_value};
    use crate::types::Type;

    fn round_trip_json(text: &str, ty: &Type) -> Option<String> {
        let mut reader = Reader::new(text);
        let value = reader.read_value(ty).ok().filter(|_| reader.is_at_end())?;
        let mut written = String::new();
        write_value(&value, ty, TimeFormat::Numeric, &mut written);
        Some(written)
    }

    #[test]
    fn json_values_are_coerced_to_declared_column_types() {
        let ty = Type::Struct(vec![("A".to_owned(), Type::Int), ("B".to_owned(), Type::array(Type::String))].into());
        let text = r#" { "b" : [ "x\n\u00e9\ud83d\ude00", 1, {"c" : [ 2 ]}, null ], "other": {"a": [1]}, "a": "7" } "#;
        let expected = r#"{"A":7,"B":["x\né😀","1","{\"c\":[2]}",null]}"#;
        assert_eq!(round_trip_json(text, &ty).as_deref(), Some(expected));
        assert_eq!(round_trip_json("1.50", &Type::Decimal(4, 2)).as_deref(), Some("1.50"));
        assert_eq!(round_trip_json("tru", &Type::Boolean).as_deref(), Some("true"));
    }

    #[test]
    fn invalid_json_is_rejected() {
        for text in ["", "{", "[1", "\"a", "{\"a\" 1}", "{\"a\":}", "[,]", "\"\\u12\""] {
            let ty = if text.starts_with('"') { Type::String } else { Type::Struct(vec![].into()) };
            assert_eq!(round_trip_json(text, &ty), None, "{text}");
        }
        assert_eq!(Reader::new("}").skip(), Err(InvalidJson));
        assert_eq!(strip_whitespace("{ \"a b\" : 1 }"), "{\"a b\":1}");
    }
}
