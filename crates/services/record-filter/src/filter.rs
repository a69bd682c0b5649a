//! Record filter expressions, such as `value.price > 10 and not key contains 'test'`.
//!
//! This module does no I/O. Values are compared as exact decimals if both sides are numbers, and as text otherwise. A
//! path through an array matches if any element matches. A path may leave out the `payload` of Kafka Connect's JSON
//! envelope.

mod parse;

use crate::json::{self, PathStep};
use decimal::DecimalLiteral;
use memchr::memmem::Finder;
use regex::bytes::Regex;
use std::borrow::Cow;
use std::cmp::Ordering;

pub use parse::SyntaxError;

/// Record headers in order. Names may repeat.
pub type Headers = Vec<(String, Option<Vec<u8>>)>;

/// A record whose key and value have been decoded, and whose sensitive fields have been masked.
pub struct DecodedRecord<'a> {
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// The timestamp, in ms since the Unix epoch.
    pub timestamp: i64,
    /// Total size of the key, value and headers, in bytes.
    pub size: usize,
    /// The key, as JSON text if it has a schema.
    pub key: Option<Cow<'a, [u8]>>,
    /// The value, as JSON text if it has a schema. `None` for a tombstone.
    pub value: Option<Cow<'a, [u8]>>,
    /// Builds the headers lazily, only if an expression needs them.
    pub headers: &'a dyn Fn() -> Headers,
}

/// A parsed filter expression.
#[derive(Debug)]
pub struct RecordFilter(Expression);

#[derive(Debug)]
enum Expression {
    All(Vec<Expression>),
    Any(Vec<Expression>),
    Not(Box<Expression>),
    Test(Operand, Predicate),
    /// Tests the key as it is stored, and as a list shows it: without Kafka Connect's envelope and JSON's escapes.
    DisplayedKey(Predicate),
    /// Tests the name and value of each header.
    AnyHeader(Predicate),
}

/// The part of a record that a predicate is evaluated on.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
    Key(Vec<PathStep>),
    Value(Vec<PathStep>),
    Header(String),
    /// Key, value and headers.
    KeyValueOrHeaders,
    Partition,
    Offset,
    Timestamp,
    Size,
}

#[derive(Debug)]
enum Predicate {
    IsNull,
    Compare(CompareOp, Literal),
    Contains(Box<Finder<'static>>),
    Matches(Regex),
}

/// The right-hand side of a comparison, parsed once rather than for each record.
#[derive(Debug)]
struct Literal {
    text: String,
    is_number: bool,
    integer: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CompareOp {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl RecordFilter {
    /// Parses an expression.
    ///
    /// # Errors
    /// Returns the first syntax error and its position.
    pub fn parse(text: &str) -> Result<RecordFilter, SyntaxError> {
        parse::parse(text).map(RecordFilter)
    }

    /// Returns a filter that matches records containing `text` anywhere.
    pub fn containing(text: &str) -> RecordFilter {
        RecordFilter(Expression::Test(
            Operand::KeyValueOrHeaders,
            Predicate::contains(text),
        ))
    }

    /// Returns a filter that matches records with exactly this key, or with this payload in a key from Kafka Connect.
    pub fn with_key(key: &str) -> RecordFilter {
        RecordFilter(Expression::DisplayedKey(Predicate::Compare(
            CompareOp::Equal,
            Literal::new(key),
        )))
    }

    /// Returns a filter that matches records with `text` in the name or value of a header. `NAME=VALUE` also matches
    /// the header with that name if it contains that value.
    pub fn with_header(text: &str) -> RecordFilter {
        let anywhere = Expression::AnyHeader(Predicate::contains(text));
        let Some((name, value)) = text.split_once('=') else {
            return RecordFilter(anywhere);
        };

        let named = Expression::Test(Operand::Header(name.to_owned()), Predicate::contains(value));
        RecordFilter(Expression::Any(vec![named, anywhere]))
    }

    /// Returns a filter that matches records that all of `filters` match.
    pub fn all_of(filters: Vec<RecordFilter>) -> RecordFilter {
        RecordFilter(Expression::All(
            filters.into_iter().map(|filter| filter.0).collect(),
        ))
    }

    /// Returns whether the record satisfies the expression.
    pub fn matches(&self, record: &DecodedRecord<'_>) -> bool {
        self.0.evaluate(record)
    }

    /// Returns a substring that every matching record must contain, if there is one.
    pub fn prefilter(&self) -> Option<SubstringPrefilter> {
        self.0.prefilter()
    }
}

/// A field of a record's key or value, named as in a filter expression: `value.after.city`.
#[derive(Debug)]
pub enum RecordField {
    /// The field at this path in the key.
    Key(Vec<PathStep>),
    /// The field at this path in the value.
    Value(Vec<PathStep>),
}

impl RecordField {
    /// Parses the name of a field.
    ///
    /// # Errors
    /// Fails unless `text` is `key` or `value`, followed by a path.
    pub fn parse(text: &str) -> Result<RecordField, SyntaxError> {
        parse::parse_field(text)
    }

    /// Calls `visit` with the JSON text of the field: never if the record lacks it, and once for each element if the
    /// path passes through an array.
    pub fn visit(&self, record: &DecodedRecord<'_>, visit: &mut impl FnMut(&[u8])) {
        let (bytes, path) = match self {
            RecordField::Key(path) => (&record.key, path),
            RecordField::Value(path) => (&record.value, path),
        };

        if let Some(bytes) = bytes {
            visit_field(bytes, path, visit);
        }
    }
}

/// A substring that a record's raw bytes must contain for the record to match the filter. Searching for the substring
/// is several times faster than decoding records, so it lets a search skip most of a topic quickly.
#[derive(Debug)]
pub struct SubstringPrefilter {
    finder: Finder<'static>,
    /// The start of each JSON escape that could hide a part of the substring.
    escape: Finder<'static>,
}

impl SubstringPrefilter {
    fn new(substring: &[u8]) -> SubstringPrefilter {
        let has_short_escape = |byte: &u8| b"\"\\/".contains(byte) || byte.is_ascii_control();
        // The headers of batches often contain a backslash by chance, but rarely the two bytes `\u`.
        let escape = if substring.iter().any(has_short_escape) {
            r"\"
        } else {
            r"\u"
        };

        SubstringPrefilter {
            finder: Finder::new(substring).into_owned(),
            escape: Finder::new(escape),
        }
    }

    /// Returns whether no record in `bytes` can match.
    pub fn rules_out(&self, bytes: &[u8]) -> bool {
        self.finder.find(bytes).is_none() && self.escape.find(bytes).is_none()
    }
}

impl Expression {
    fn evaluate(&self, record: &DecodedRecord<'_>) -> bool {
        match self {
            Expression::All(terms) => terms.iter().all(|term| term.evaluate(record)),
            Expression::Any(terms) => terms.iter().any(|term| term.evaluate(record)),
            Expression::Not(inner) => !inner.evaluate(record),
            Expression::Test(operand, test) => operand.matches(record, test),
            Expression::DisplayedKey(test) => record
                .key
                .as_deref()
                .is_some_and(|key| matches_displayed_key(key, test)),
            Expression::AnyHeader(test) => matches_any_header(&(record.headers)(), test),
        }
    }

    fn prefilter(&self) -> Option<SubstringPrefilter> {
        match self {
            Expression::All(all) => all.iter().find_map(Expression::prefilter),
            Expression::Any(_) | Expression::Not(_) => None,
            Expression::Test(Operand::Key(path) | Operand::Value(path), test)
                if path.is_empty() =>
            {
                test.prefilter()
            }
            Expression::Test(Operand::Header(_) | Operand::KeyValueOrHeaders, test)
            | Expression::DisplayedKey(test)
            | Expression::AnyHeader(test) => test.prefilter(),
            Expression::Test(..) => None,
        }
    }
}

impl Operand {
    fn matches(&self, record: &DecodedRecord<'_>, test: &Predicate) -> bool {
        match self {
            Operand::Key(path) => matches_at_path(record.key.as_deref(), path, test),
            Operand::Value(path) => matches_at_path(record.value.as_deref(), path, test),
            Operand::Header(name) => matches_header(&(record.headers)(), name, test),
            Operand::KeyValueOrHeaders => matches_anywhere(record, test),
            Operand::Partition => test.matches_integer(record.partition.into()),
            Operand::Offset => test.matches_integer(record.offset),
            Operand::Timestamp => test.matches_integer(record.timestamp),
            Operand::Size => test.matches_integer(i64::try_from(record.size).unwrap_or(i64::MAX)),
        }
    }
}

/// Returns whether any header with this name satisfies `test`. If there is none, tests a missing value.
fn matches_header(headers: &Headers, name: &str, test: &Predicate) -> bool {
    let mut named = headers
        .iter()
        .filter(|(header, _)| header == name)
        .peekable();
    if named.peek().is_none() {
        return test.matches_if_missing();
    }

    named.any(|(_, value)| matches_at_path(value.as_deref(), &[], test))
}

/// Returns whether the key, the value, or the name or value of any header satisfies `test`.
fn matches_anywhere(record: &DecodedRecord<'_>, test: &Predicate) -> bool {
    let passes = |bytes: Option<&[u8]>| bytes.is_some_and(|bytes| matches_text(bytes, test));

    passes(record.key.as_deref())
        || passes(record.value.as_deref())
        || matches_any_header(&(record.headers)(), test)
}

fn matches_any_header(headers: &Headers, test: &Predicate) -> bool {
    headers.iter().any(|(name, value)| {
        test.matches(name.as_bytes())
            || value
                .as_deref()
                .is_some_and(|value| matches_text(value, test))
    })
}

fn matches_displayed_key(key: &[u8], test: &Predicate) -> bool {
    let passes = |bytes| matches_at_path(Some(bytes), &[], test) || matches_text(bytes, test);
    passes(key) || json::connect_payload(key).is_some_and(passes)
}

/// Returns whether `bytes` satisfy `test`. JSON is also searched with its strings unescaped, because many serializers
/// escape all characters outside ASCII.
fn matches_text(bytes: &[u8], test: &Predicate) -> bool {
    let searches = match test {
        Predicate::Contains(_)
        | Predicate::Matches(_)
        | Predicate::Compare(CompareOp::Equal, _) => true,
        Predicate::IsNull | Predicate::Compare(..) => false,
    };

    test.matches(bytes)
        || (searches && json::unescape_strings(bytes).is_some_and(|text| test.matches(&text)))
}

/// Returns whether any JSON value at `path` satisfies `test`. An empty path tests the bytes as a whole.
fn matches_at_path(bytes: Option<&[u8]>, path: &[PathStep], test: &Predicate) -> bool {
    let Some(bytes) = bytes else {
        return test.matches_if_missing();
    };

    if path.is_empty() {
        return match test {
            // Convert the bytes to text first, so that an integer in binary encoding is compared by its numeric value.
            Predicate::Compare(..) => test.matches(to_plain_text(bytes).as_bytes()),
            _ => matches_text(bytes, test),
        };
    }

    let mut exists = false;
    let mut passes = false;
    visit_field(bytes, path, &mut |value| {
        exists = true;
        passes |= match value {
            b"null" => test.matches_if_missing(),
            _ => test.matches(json::unquote(value).as_bytes()),
        };
    });

    if exists {
        passes
    } else {
        test.matches_if_missing()
    }
}

/// Calls `visit` with each JSON value at `path`. If there is none, and `bytes` are Kafka Connect's envelope, looks for
/// the path in the payload.
fn visit_field(bytes: &[u8], path: &[PathStep], visit: &mut impl FnMut(&[u8])) {
    let mut exists = false;
    json::visit_at_path(bytes, path, &mut |value| {
        exists = true;
        visit(value);
    });

    if !exists && let Some(payload) = json::connect_payload(bytes) {
        json::visit_at_path(payload, path, visit);
    }
}

/// Converts a whole key, value or header to text. JSON strings lose their quotes, and integers from Kafka's serializers
/// become decimal digits.
pub fn to_plain_text(bytes: &[u8]) -> Cow<'_, str> {
    match (decode_integer(bytes), bytes) {
        (Some(number), _) => Cow::Owned(number.to_string()),
        (None, [b'"', .., b'"']) => json::unquote(bytes),
        (None, _) => String::from_utf8_lossy(bytes),
    }
}

/// Decodes 4 or 8 bytes as a big-endian integer, unless they are printable text.
pub fn decode_integer(bytes: &[u8]) -> Option<i64> {
    let number = match bytes.len() {
        4 => i32::from_be_bytes(bytes.try_into().ok()?).into(),
        8 => i64::from_be_bytes(bytes.try_into().ok()?),
        _ => return None,
    };
    let is_text = std::str::from_utf8(bytes).is_ok_and(|text| !text.chars().any(char::is_control));
    (!is_text).then_some(number)
}

impl Predicate {
    fn contains(text: &str) -> Predicate {
        Predicate::Contains(Box::new(Finder::new(text).into_owned()))
    }

    /// Returns a substring that a key, value or header must contain to satisfy this predicate, if there is one.
    fn prefilter(&self) -> Option<SubstringPrefilter> {
        match self {
            Predicate::Contains(finder) => Some(SubstringPrefilter::new(finder.needle())),
            // A comparison with a number cannot be reduced to a substring search, because the same number can be
            // written in several ways or stored in binary.
            Predicate::Compare(CompareOp::Equal, with)
                if !with.text.is_empty() && !with.is_number =>
            {
                Some(SubstringPrefilter::new(with.text.as_bytes()))
            }
            Predicate::IsNull | Predicate::Compare(..) | Predicate::Matches(_) => None,
        }
    }

    fn matches(&self, text: &[u8]) -> bool {
        match self {
            Predicate::IsNull => false,
            Predicate::Contains(finder) => finder.find(text).is_some(),
            Predicate::Matches(pattern) => pattern.is_match(text),
            Predicate::Compare(op, with) => op.evaluate(with.compare(text)),
        }
    }

    fn matches_integer(&self, number: i64) -> bool {
        match self {
            Predicate::Compare(
                op,
                Literal {
                    integer: Some(with),
                    ..
                },
            ) => op.evaluate(number.cmp(with)),
            _ => self.matches(number.to_string().as_bytes()),
        }
    }

    /// Returns whether a missing or null value satisfies this predicate.
    fn matches_if_missing(&self) -> bool {
        matches!(
            self,
            Predicate::IsNull | Predicate::Compare(CompareOp::NotEqual, _)
        )
    }
}

impl Literal {
    fn new(text: &str) -> Literal {
        let is_number = DecimalLiteral::parse_json_like(text).is_some();
        Literal {
            text: text.to_owned(),
            is_number,
            integer: text.parse().ok().filter(|_| is_number),
        }
    }

    /// Returns whether `text` is less than, equal to or greater than this literal.
    fn compare(&self, text: &[u8]) -> Ordering {
        if self.is_number
            && let Some(order) = self.compare_as_numbers(text)
        {
            return order;
        }

        text.cmp(self.text.as_bytes())
    }

    /// Compares `text` with this literal by value. Returns `None` unless both are numbers.
    fn compare_as_numbers(&self, text: &[u8]) -> Option<Ordering> {
        let number = DecimalLiteral::parse_json_like(std::str::from_utf8(text).ok()?)?;
        let literal = DecimalLiteral::parse_json_like(&self.text)?;
        Some(number.compare(&literal))
    }
}

impl CompareOp {
    fn evaluate(self, order: Ordering) -> bool {
        match self {
            CompareOp::Equal => order.is_eq(),
            CompareOp::NotEqual => order.is_ne(),
            CompareOp::Less => order.is_lt(),
            CompareOp::LessOrEqual => order.is_le(),
            CompareOp::Greater => order.is_gt(),
            CompareOp::GreaterOrEqual => order.is_ge(),
        }
    }
}

#[cfg(test)]
mod search_tests;
#[cfg(test)]
mod tests;
