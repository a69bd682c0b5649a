//! JSON reader and writer driven by column types.
//!
//! Continuous and bounded queries both read records with [`Reader::read_columns`]. It checks every declared column
//! against its type, whether or not the query uses the column, so all queries agree on which records are unreadable.
//!
//! The `record-filter` crate has a different scanner, which finds raw text by path in bytes that need not be UTF-8, and
//! tolerates malformed input. This reader must reject such input, and converts values to their types in the same pass.

pub(crate) mod scalar;
mod words;

use crate::cast::{format_double, format_value};
use crate::decimal::Decimal;
use crate::encoding::{encode_base64, read_base64};
use crate::types::Type;
use crate::value::Value;
use std::borrow::Cow;
use std::str::Chars;
pub(crate) use words::FieldPrefix;
use words::{find_quote_or_backslash, read_digits};

/// A cursor over JSON text.
pub(crate) struct Reader<'a> {
    text: &'a str,
    pos: usize,
    /// The number of array elements, map entries and struct fields that may still be materialized. Reading fails if
    /// this reaches zero.
    pub(crate) nested_values_left: usize,
    /// Whether reading a number with a fraction as an integer fails. If false, the number is truncated.
    pub(crate) rejects_fractions: bool,
}

/// Receives the columns of a record. Strings and decimals have their own methods, so that a sink can store them without
/// allocating. A later call for the same column replaces the value.
pub(crate) trait ColumnSink {
    fn put_value(&mut self, column: usize, value: Value);
    fn put_text(&mut self, column: usize, text: &str);
    fn put_decimal(&mut self, column: usize, number: Decimal);
}

impl ColumnSink for Vec<Value> {
    fn put_value(&mut self, column: usize, value: Value) {
        self[column] = value;
    }

    fn put_text(&mut self, column: usize, text: &str) {
        self[column] = Value::text(text);
    }

    fn put_decimal(&mut self, column: usize, number: Decimal) {
        self[column] = Value::decimal(number);
    }
}

/// Error for input that is not valid JSON or not of the expected type.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidJson;

type Result<T> = std::result::Result<T, InvalidJson>;

impl<'a> Reader<'a> {
    pub(crate) fn new(text: &'a str) -> Reader<'a> {
        Reader {
            text,
            pos: 0,
            nested_values_left: usize::MAX,
            rejects_fractions: false,
        }
    }

    /// Skips whitespace and returns the next byte without consuming it, or 0 at the end.
    #[inline]
    pub(crate) fn peek(&mut self) -> u8 {
        loop {
            match self.text.as_bytes().get(self.pos).copied().unwrap_or(0) {
                byte @ b'!'.. => return byte,
                b' ' | b'\n' | b'\r' | b'\t' => self.pos += 1,
                byte => return byte,
            }
        }
    }

    #[inline]
    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.pos += usize::from(is_next);
        is_next
    }

    pub(crate) fn is_at_end(&mut self) -> bool {
        self.peek() == 0 && self.pos >= self.text.len()
    }

    /// Skips a value and returns its raw text. Inside an array or object, only the nesting depth is checked, not the
    /// order of the tokens.
    pub(crate) fn skip(&mut self) -> Result<&'a str> {
        self.peek();
        let start = self.pos;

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
                _ => self.skip_token()?,
            }

            if depth == 0 {
                return Ok(&self.text[start..self.pos]);
            }
        }
    }

    /// Skips a number or a literal such as `true`.
    #[inline(always)]
    fn skip_token(&mut self) -> Result<()> {
        let rest = &self.text.as_bytes()[self.pos..];
        let length = rest.iter().take_while(|byte| is_token_byte(**byte)).count();
        if length == 0 {
            return Err(InvalidJson);
        }

        self.pos += length;
        Ok(())
    }

    /// Skips a quoted string and returns its raw contents and whether they contain escapes.
    #[inline(always)]
    fn skip_string(&mut self) -> Result<(&'a str, bool)> {
        let start = self.pos + 1;
        let bytes = self.text.as_bytes();

        let mut has_escapes = false;
        let mut at = find_quote_or_backslash(bytes, start).ok_or(InvalidJson)?;
        while bytes[at] == b'\\' {
            has_escapes = true;
            at = find_quote_or_backslash(bytes, at + 2).ok_or(InvalidJson)?;
        }

        self.pos = at + 1;
        let contents = self.text.get(start..at).ok_or(InvalidJson)?;
        Ok((contents, has_escapes))
    }

    /// Reads and unescapes a quoted string.
    #[inline(always)]
    pub(crate) fn read_string(&mut self) -> Result<Cow<'a, str>> {
        if self.peek() != b'"' {
            return Err(InvalidJson);
        }

        let (contents, has_escapes) = self.skip_string()?;
        if has_escapes {
            unescape(contents).map(Cow::Owned)
        } else {
            Ok(Cow::Borrowed(contents))
        }
    }

    /// Calls `each` with every field name of an object. The callback must consume the value.
    pub(crate) fn for_each_field(
        &mut self,
        mut each: impl FnMut(&str, &mut Reader<'a>) -> Result<()>,
    ) -> Result<()> {
        self.for_each_member(|reader| each(&reader.read_field_name()?, reader))
    }

    /// Reads a field's name and the colon after it.
    fn read_field_name(&mut self) -> Result<Cow<'a, str>> {
        let name = self.read_string()?;
        if self.eat(b':') {
            Ok(name)
        } else {
            Err(InvalidJson)
        }
    }

    /// Calls `each` at the start of every field of an object. The callback must consume the name and the value.
    #[inline]
    fn for_each_member(
        &mut self,
        mut each: impl FnMut(&mut Reader<'a>) -> Result<()>,
    ) -> Result<()> {
        if !self.eat(b'{') {
            return Err(InvalidJson);
        }
        if self.eat(b'}') {
            return Ok(());
        }

        loop {
            each(self)?;
            if self.eat(b',') {
                continue;
            }
            return if self.eat(b'}') {
                Ok(())
            } else {
                Err(InvalidJson)
            };
        }
    }

    /// Calls `each` for every element of an array. The callback must consume the element.
    pub(crate) fn for_each_element(
        &mut self,
        mut each: impl FnMut(&mut Reader<'a>) -> Result<()>,
    ) -> Result<()> {
        if !self.eat(b'[') {
            return Err(InvalidJson);
        }
        if self.eat(b']') {
            return Ok(());
        }

        loop {
            each(self)?;
            if self.eat(b',') {
                continue;
            }
            return if self.eat(b']') {
                Ok(())
            } else {
                Err(InvalidJson)
            };
        }
    }

    /// Reads the next value as type `ty`.
    pub(crate) fn read_value(&mut self, ty: &Type) -> Result<Value> {
        self.read_typed::<true>(ty)
    }

    /// Reads an object whose fields are `columns`, matching names case-insensitively. Column `at` is passed to `sink`
    /// as `targets[at]`, or only validated if that is `None`.
    ///
    /// `prefixes` speeds up fields that are in the order of the columns. It must be empty if two names differ only in
    /// case.
    pub(crate) fn read_columns(
        &mut self,
        columns: &[(String, Type)],
        prefixes: &[Option<FieldPrefix>],
        targets: &[Option<usize>],
        sink: &mut impl ColumnSink,
    ) -> Result<()> {
        let mut expected_index = 0;
        self.for_each_member(|reader| {
            let Some(index) = reader.read_column_name(columns, prefixes, expected_index)? else {
                return reader.skip().map(drop);
            };
            expected_index = index + 1;

            let (_, ty) = &columns[index];
            reader.read_column(ty, targets[index], sink)
        })
    }

    /// Reads a field's name and its colon, and returns the index of the column with that name. Tries the column
    /// `expected_index` first, if `prefixes` has an entry for it.
    #[inline(always)]
    fn read_column_name(
        &mut self,
        columns: &[(String, Type)],
        prefixes: &[Option<FieldPrefix>],
        expected_index: usize,
    ) -> Result<Option<usize>> {
        // Skips whitespace, so that the prefix can match.
        self.peek();
        let expected_prefix = prefixes.get(expected_index);
        if let Some(Some(prefix)) = expected_prefix
            && let Some(end) = prefix.end_if_at(self.text.as_bytes(), self.pos)
        {
            self.pos = end;
            return Ok(Some(expected_index));
        }

        let name = self.read_field_name()?;
        if expected_prefix.is_some() {
            let (expected_name, _) = &columns[expected_index];
            if expected_name.eq_ignore_ascii_case(&name) {
                return Ok(Some(expected_index));
            }
        }

        Ok(find_field(columns, &name))
    }

    /// Reads the next value as type `ty` and passes it to `sink` as column `target`. Without a target, only validates
    /// the value.
    #[inline(always)]
    pub(crate) fn read_column(
        &mut self,
        ty: &Type,
        target: Option<usize>,
        sink: &mut impl ColumnSink,
    ) -> Result<()> {
        let first = self.peek();

        // Fast path for the most common numbers.
        if matches!(ty, Type::Int | Type::BigInt | Type::Timestamp)
            && let Some(number) = self.read_short_integer()
        {
            let value = scalar::from_integer(number, ty).ok_or(InvalidJson)?;
            if let Some(at) = target {
                sink.put_value(at, value);
            }
            return Ok(());
        }

        // `first` tells a string from `null` and other values. A number that can be skipped is a valid `DOUBLE`.
        match (ty, target) {
            (Type::String, Some(at)) if first == b'"' => sink.put_text(at, &self.read_string()?),
            (Type::String, None) if first == b'"' => drop(self.read_string()?),
            (Type::Double, None) if self.skip_short_number() => {}
            (Type::Decimal(precision, scale), Some(at)) if first != b'n' => {
                sink.put_decimal(at, self.read_decimal(*precision, *scale)?);
            }
            (_, Some(at)) => sink.put_value(at, self.read_typed::<true>(ty)?),
            (_, None) => drop(self.read_typed::<false>(ty)?),
        }
        Ok(())
    }

    /// Reads the object fields selected by `is_needed`, matching names case-insensitively, and skips the others.
    pub(crate) fn read_fields<'t>(
        &mut self,
        fields: impl Iterator<Item = (&'t str, &'t Type)> + Clone,
        is_needed: impl Fn(usize) -> bool,
        mut found: impl FnMut(usize, Value),
    ) -> Result<()> {
        self.for_each_field(|name, reader| {
            if let Some(index) = find_name(fields.clone().map(|(field, _)| field), name)
                && is_needed(index)
                && let Some((_, ty)) = fields.clone().nth(index)
            {
                found(index, reader.read_value(ty)?);
            } else {
                reader.skip()?;
            }
            Ok(())
        })
    }

    /// Reads the next value as type `ty`. If `KEEP` is false, the same input is accepted, but values that need an
    /// allocation are returned as `NULL`.
    fn read_typed<const KEEP: bool>(&mut self, ty: &Type) -> Result<Value> {
        let first = self.peek();
        if first == b'n' {
            return if self.skip()? == "null" {
                Ok(Value::Null)
            } else {
                Err(InvalidJson)
            };
        }

        let value = match ty {
            Type::Int | Type::BigInt | Type::Date | Type::Time | Type::Timestamp => {
                self.read_integer_or_time(ty)?
            }
            Type::Double => {
                Value::Double(self.read_scalar_text()?.parse().map_err(|_| InvalidJson)?)
            }
            Type::Decimal(precision, scale) => {
                let number = self.read_decimal(*precision, *scale)?;
                if KEEP {
                    Value::decimal(number)
                } else {
                    Value::Null
                }
            }
            Type::String => self.read_text::<KEEP>(first)?,
            Type::Boolean => Value::Boolean(self.read_boolean()?),
            Type::Bytes => {
                let bytes = read_base64(&self.read_string()?).ok_or(InvalidJson)?;
                Value::Bytes(bytes.into())
            }
            Type::Array(item) => self.read_array::<KEEP>(item)?,
            Type::Map(key, value) if first == b'[' => {
                self.read_map_entries::<KEEP>(&Type::map_entry(key, value))?
            }
            Type::Map(key, value) => self.read_map::<KEEP>(key, value)?,
            Type::Struct(fields) => self.read_struct::<KEEP>(fields)?,
            Type::Null => {
                self.skip()?;
                Value::Null
            }
        };

        Ok(value)
    }

    #[inline(always)]
    fn read_integer_or_time(&mut self, ty: &Type) -> Result<Value> {
        if let Some(number) = self.read_short_integer() {
            return scalar::from_integer(number, ty).ok_or(InvalidJson);
        }

        let is_string = self.peek() == b'"';
        let text = self.read_scalar_text()?;
        if self.rejects_fractions && scalar::has_fraction(&text) {
            return Err(InvalidJson);
        }

        let value = if is_string {
            scalar::from_string(&text, ty)
        } else {
            scalar::from_text(&text, ty)
        };
        value.ok_or(InvalidJson)
    }

    /// Reads any value, whose first byte is `first`, as a string. An object or array becomes compact JSON text.
    #[inline(always)]
    fn read_text<const KEEP: bool>(&mut self, first: u8) -> Result<Value> {
        let text = self.read_scalar_text()?;

        if !KEEP {
            Ok(Value::Null)
        } else if matches!(first, b'{' | b'[') {
            Ok(Value::text(strip_whitespace(&text)))
        } else {
            Ok(Value::Text(text.into()))
        }
    }

    #[inline(always)]
    fn read_boolean(&mut self) -> Result<bool> {
        match self.skip()? {
            "true" => Ok(true),
            "false" => Ok(false),
            raw => crate::cast::parse_boolean(raw.trim_matches('"')).ok_or(InvalidJson),
        }
    }

    /// Reads an unquoted integer of at most 16 digits, which cannot overflow. Consumes nothing if the next value is
    /// anything else.
    #[inline(always)]
    fn read_short_integer(&mut self) -> Option<i64> {
        let bytes = self.text.as_bytes();
        let is_negative = bytes.get(self.pos) == Some(&b'-');
        let start = self.pos + usize::from(is_negative);

        let (digit_count, magnitude) = read_digits(bytes, start);
        if digit_count == 0 || !self.end_token_at(start + digit_count) {
            return None;
        }

        let magnitude = magnitude.cast_signed();
        Some(if is_negative { -magnitude } else { magnitude })
    }

    /// Skips a number without an exponent that has at most 16 digits on each side of the point. Returns false, and
    /// consumes nothing, if the next value is anything else.
    #[inline]
    fn skip_short_number(&mut self) -> bool {
        let bytes = self.text.as_bytes();
        let is_negative = bytes.get(self.pos) == Some(&b'-');
        let start = self.pos + usize::from(is_negative);

        let (integer_digits, _) = read_digits(bytes, start);
        let mut end = start + integer_digits;
        if bytes.get(end) == Some(&b'.') {
            let (fraction_digits, _) = read_digits(bytes, end + 1);
            end += 1 + fraction_digits;
        }

        integer_digits > 0 && self.end_token_at(end)
    }

    /// Moves to `end` if the current number or literal does not continue there. Returns whether it moved.
    #[inline]
    fn end_token_at(&mut self, end: usize) -> bool {
        let is_end = !self
            .text
            .as_bytes()
            .get(end)
            .is_some_and(|byte| is_token_byte(*byte));
        if is_end {
            self.pos = end;
        }
        is_end
    }

    /// Returns the contents of a string, or the raw text of any other value.
    fn read_scalar_text(&mut self) -> Result<Cow<'a, str>> {
        if self.peek() == b'"' {
            self.read_string()
        } else {
            self.skip().map(Cow::Borrowed)
        }
    }

    fn read_decimal(&mut self, precision: u32, scale: u32) -> Result<Decimal> {
        let number = Decimal::parse(self.read_scalar_text()?.trim());
        number
            .and_then(|number| number.round_to_type(precision, scale))
            .ok_or(InvalidJson)
    }

    fn count_nested_values(&mut self, count: usize) -> Result<()> {
        self.nested_values_left = self.nested_values_left.saturating_sub(count);
        if self.nested_values_left == 0 {
            Err(InvalidJson)
        } else {
            Ok(())
        }
    }

    fn read_array<const KEEP: bool>(&mut self, ty: &Type) -> Result<Value> {
        let mut items = Vec::new();
        self.for_each_element(|reader| {
            let item = reader.read_typed::<KEEP>(ty)?;
            if KEEP {
                reader.count_nested_values(1)?;
                items.push(item);
            }
            Ok(())
        })?;

        Ok(if KEEP {
            Value::Array(items.into())
        } else {
            Value::Null
        })
    }

    fn read_map<const KEEP: bool>(&mut self, key_type: &Type, value_type: &Type) -> Result<Value> {
        let mut pairs = Vec::new();
        self.for_each_field(|name, reader| {
            let is_parsed = KEEP || *key_type != Type::String;
            let key = if is_parsed {
                crate::cast::parse_value(name, key_type).ok_or(InvalidJson)?
            } else {
                Value::Null
            };
            let value = reader.read_typed::<KEEP>(value_type)?;
            if KEEP {
                reader.count_nested_values(2)?;
                pairs.push((key, value));
            }
            Ok(())
        })?;

        Ok(if KEEP { Value::map(pairs) } else { Value::Null })
    }

    /// Reads a map that is encoded as an array of objects with `key` and `value` fields. Kafka Connect and ksqlDB
    /// encode maps this way in Avro.
    fn read_map_entries<const KEEP: bool>(&mut self, entry: &Type) -> Result<Value> {
        let mut pairs = Vec::new();
        self.for_each_element(|reader| match reader.read_value(entry)? {
            Value::Struct(pair) if !pair[0].is_null() => {
                if KEEP {
                    pairs.push((pair[0].clone(), pair[1].clone()));
                }
                Ok(())
            }
            _ => Err(InvalidJson),
        })?;

        Ok(Value::map(pairs))
    }

    /// Reads an object as a struct. Unknown fields are skipped, and missing ones are `NULL`. If `KEEP` is false, only
    /// validates the object and returns `NULL`.
    fn read_struct<const KEEP: bool>(&mut self, fields: &[(String, Type)]) -> Result<Value> {
        let width = if KEEP { fields.len() } else { 0 };
        self.count_nested_values(width)?;
        let mut values = vec![Value::Null; width];

        self.for_each_field(|name, reader| {
            let Some(at) = find_field(fields, name) else {
                return reader.skip().map(drop);
            };
            let (_, ty) = &fields[at];
            let value = reader.read_typed::<KEEP>(ty)?;
            if KEEP {
                values[at] = value;
            }
            Ok(())
        })?;

        Ok(if KEEP {
            Value::Struct(values.into())
        } else {
            Value::Null
        })
    }
}

/// Returns whether a byte can be part of a number or a literal such as `true`.
#[inline]
fn is_token_byte(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'+' | b'-' | b'.')
}

fn find_field(fields: &[(String, Type)], name: &str) -> Option<usize> {
    find_name(fields.iter().map(|(known, _)| known.as_str()), name)
}

/// Returns the position of `name` in `names`. Prefers an exact match to a case-insensitive one.
fn find_name<'n>(mut names: impl Iterator<Item = &'n str> + Clone, name: &str) -> Option<usize> {
    let exact = names.clone().position(|known| known == name);
    exact.or_else(|| names.position(|known| known.eq_ignore_ascii_case(name)))
}

/// Resolves the escapes in the contents of a JSON string. An unknown escape stands for the escaped character.
fn unescape(inner: &str) -> Result<String> {
    let mut text = String::with_capacity(inner.len());
    let mut chars = inner.chars();

    while let Some(ch) = chars.next() {
        if ch != '\\' {
            text.push(ch);
            continue;
        }

        let unescaped = match chars.next() {
            Some('n') => '\n',
            Some('t') => '\t',
            Some('r') => '\r',
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('u') => read_unicode_escape(&mut chars)?,
            Some(other) => other,
            None => return Err(InvalidJson),
        };
        text.push(unescaped);
    }

    Ok(text)
}

/// Reads the digits after `\u`, and a second escape if the first is a high surrogate. An unpaired surrogate becomes the
/// replacement character.
fn read_unicode_escape(chars: &mut Chars<'_>) -> Result<char> {
    let first = read_code_unit(chars)?;

    let mut second = None;
    let is_high_surrogate = (0xd800..0xdc00).contains(&first);
    if is_high_surrogate && let Some(rest) = chars.as_str().strip_prefix("\\u") {
        *chars = rest.chars();
        second = Some(read_code_unit(chars)?);
    }

    let units = std::iter::once(first).chain(second);
    match char::decode_utf16(units).next() {
        Some(Ok(ch)) => Ok(ch),
        _ => Ok(char::REPLACEMENT_CHARACTER),
    }
}

/// Reads four hexadecimal digits as a UTF-16 code unit.
fn read_code_unit(chars: &mut Chars<'_>) -> Result<u16> {
    let (digits, rest) = chars.as_str().split_at_checked(4).ok_or(InvalidJson)?;
    *chars = rest.chars();
    u16::from_str_radix(digits, 16).map_err(|_| InvalidJson)
}

/// Removes the whitespace outside the strings of JSON text.
pub(crate) fn strip_whitespace(raw: &str) -> String {
    let mut text = String::with_capacity(raw.len());
    let mut chars = raw.chars();

    while let Some(ch) = chars.next() {
        if !ch.is_ascii_whitespace() {
            text.push(ch);
        }
        if ch == '"' {
            copy_rest_of_string(&mut chars, &mut text);
        }
    }

    text
}

/// Copies characters up to and including the next quote that is not escaped.
fn copy_rest_of_string(chars: &mut Chars<'_>, to: &mut String) {
    while let Some(ch) = chars.next() {
        to.push(ch);
        match ch {
            '"' => return,
            '\\' => to.extend(chars.next()),
            _ => {}
        }
    }
}

/// Writes a quoted, escaped JSON string.
pub(crate) fn write_string(text: &str, to: &mut String) {
    let needs_escape = |byte: u8| (byte == b'"') | (byte == b'\\') | (byte < b' ');
    // Most strings need no escape. The compiler vectorizes this check, because it does not stop early.
    let has_escapes = text
        .bytes()
        .fold(false, |found, byte| found | needs_escape(byte));

    to.push('"');
    let mut rest = text;
    while has_escapes && let Some(at) = rest.bytes().position(needs_escape) {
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
        (Value::Int(number) | Value::Date(number) | Value::Time(number), _) => {
            to.push_str(itoa::Buffer::new().format(*number))
        }
        (Value::BigInt(number) | Value::Timestamp(number), _) => {
            to.push_str(itoa::Buffer::new().format(*number))
        }
        (Value::Double(number), _) if number.is_finite() => to.push_str(&format_double(*number)),
        // JSON has no number for NaN or infinity.
        (Value::Double(number), _) => write_string(&format_double(*number), to),
        (Value::Decimal(number), _) => number.write_to(to),
        (Value::Text(text), _) => write_string(text, to),
        (Value::Bytes(bytes), _) => write_string(&encode_base64(bytes), to),
        (Value::Array(items), Type::Array(item_type)) => write_array(items, item_type, times, to),
        (Value::Map(pairs), Type::Map(key_type, value_type)) => {
            write_map(pairs, key_type, value_type, times, to)
        }
        (Value::Struct(values), Type::Struct(fields)) => {
            let fields = fields.iter().map(|(name, ty)| (name.as_str(), ty));
            write_object(fields.zip(values.iter()), times, to);
        }
        _ => to.push_str("null"),
    }
}

fn write_array(items: &[Value], item_type: &Type, times: TimeFormat, to: &mut String) {
    to.push('[');
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            to.push(',');
        }
        write_value(item, item_type, times, to);
    }
    to.push(']');
}

fn write_map(
    pairs: &[(Value, Value)],
    key_type: &Type,
    value_type: &Type,
    times: TimeFormat,
    to: &mut String,
) {
    to.push('{');
    for (index, (key, value)) in pairs.iter().enumerate() {
        if index > 0 {
            to.push(',');
        }
        write_string(&format_value(key, key_type), to);
        to.push(':');
        write_value(value, value_type, times, to);
    }
    to.push('}');
}

/// Writes an object of named values.
pub(crate) fn write_object<'a>(
    fields: impl Iterator<Item = ((&'a str, &'a Type), &'a Value)>,
    times: TimeFormat,
    to: &mut String,
) {
    to.push('{');
    for (at, ((name, ty), value)) in fields.enumerate() {
        if at > 0 {
            to.push(',');
        }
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
    use crate::value::Value;

    fn round_trip_json(text: &str, ty: &Type) -> Option<String> {
        let mut reader = Reader::new(text);
        let value = reader.read_value(ty).ok().filter(|_| reader.is_at_end())?;
        let mut written = String::new();
        write_value(&value, ty, TimeFormat::Numeric, &mut written);
        Some(written)
    }

    #[test]
    fn json_values_are_coerced_to_declared_column_types() {
        let ty = Type::Struct(
            vec![
                ("A".to_owned(), Type::Int),
                ("B".to_owned(), Type::array(Type::String)),
            ]
            .into(),
        );
        let text = r#" { "b" : [ "x\n\u00e9\ud83d\ude00", 1, {"c" : [ 2 ]}, null ], "other": {"a": [1]}, "a": "7" } "#;
        let expected = r#"{"A":7,"B":["x\né😀","1","{\"c\":[2]}",null]}"#;
        assert_eq!(round_trip_json(text, &ty).as_deref(), Some(expected));
        assert_eq!(
            round_trip_json("1.50", &Type::Decimal(4, 2)).as_deref(),
            Some("1.50")
        );
        assert_eq!(
            round_trip_json("tru", &Type::Boolean).as_deref(),
            Some("true")
        );
    }

    #[test]
    fn iso_8601_strings_are_valid_times() {
        for (text, ty, expected) in [
            ("1970-01-02T00:00:01.5Z", Type::Timestamp, Some("86401500")),
            (
                "1970-01-01 02:00:00.123456+01:00",
                Type::Timestamp,
                Some("3600123"),
            ),
            (r"1970-01-01T01:00\u002B0100", Type::Timestamp, Some("0")),
            ("1969-12-31T23:59:59.9995", Type::Timestamp, Some("-1")),
            ("1970-01-03", Type::Timestamp, Some("172800000")),
            ("1970-01-03", Type::Date, Some("2")),
            ("1970-01-03T23:00:00-05:00", Type::Date, Some("2")),
            ("00:01:00.25", Type::Time, Some("60250")),
            ("00:00:00+01:00", Type::Time, Some("82800000")),
            ("12", Type::Timestamp, Some("12")),
            ("1799452800000", Type::Timestamp, Some("1799452800000")),
            ("20270109", Type::Timestamp, Some("1799452800000")),
            ("20270109T000001Z", Type::Timestamp, Some("1799452801000")),
            ("20270109", Type::Date, Some("20827")),
            ("120000", Type::Time, Some("43200000")),
            ("20271309", Type::Timestamp, None),
            ("202701091200", Type::Timestamp, None),
            ("20270109120000", Type::Timestamp, None),
            ("1970-02-30", Type::Date, None),
            ("1970-01-01T00:00[Europe/Paris]", Type::Timestamp, None),
            ("9223372036854775807", Type::Timestamp, None),
        ] {
            assert_eq!(
                round_trip_json(&format!("\"{text}\""), &ty).as_deref(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn strings_end_at_the_first_unescaped_quote_at_any_position() {
        for length in 0..20 {
            let text = format!(r#""{}\"é\\""#, "#".repeat(length));
            assert_eq!(round_trip_json(&text, &Type::String), Some(text.clone()));
            assert_eq!(
                round_trip_json(&text[..text.len() - 1], &Type::String),
                None
            );
        }
    }

    #[test]
    fn validation_accepts_the_same_values_as_reading() {
        let nested = Type::Struct(vec![("A".to_owned(), Type::array(Type::Int))].into());
        let map = Type::map(Type::String, Type::Int);
        let numbers = [
            "1",
            "-2.5",
            "3000000000",
            "1x",
            "-",
            "1.",
            "-.",
            ".5",
            "1.2.3",
            "1e3",
            "1.5e",
            "12345678901234567",
        ];
        let texts = [
            &numbers[..],
            &[
                "\"7\"",
                "\"\\u1\"",
                "nul",
                "[]",
                r#"{"a":[1]}"#,
                r#"{"a":1}"#,
            ],
        ]
        .concat();
        for ty in [
            Type::Int,
            Type::BigInt,
            Type::Double,
            Type::Decimal(3, 1),
            Type::String,
            nested,
            map,
        ] {
            for text in &texts {
                let is_valid = Reader::new(text).read_value(&ty).is_ok();
                for target in [None, Some(0)] {
                    let read = Reader::new(text).read_column(&ty, target, &mut vec![Value::Null]);
                    assert_eq!(read.is_ok(), is_valid, "{text} as {ty}");
                }
            }
        }
    }

    #[test]
    fn invalid_json_is_rejected() {
        for text in [
            "",
            "{",
            "[1",
            "\"a",
            "{\"a\" 1}",
            "{\"a\":}",
            "[,]",
            "\"\\u12\"",
        ] {
            let ty = if text.starts_with('"') {
                Type::String
            } else {
                Type::Struct(vec![].into())
            };
            assert_eq!(round_trip_json(text, &ty), None, "{text}");
        }
        assert_eq!(Reader::new("}").skip(), Err(InvalidJson));
        assert_eq!(strip_whitespace("{ \"a b\" : 1 }"), "{\"a b\":1}");
    }
}
