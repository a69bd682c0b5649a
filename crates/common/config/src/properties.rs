//! Java's .properties format.

use std::collections::BTreeMap;
use std::{fmt, io};

/// Keys and values of a properties file. `Debug` shows only the keys, because any value can be a secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Properties {
    values: BTreeMap<String, PropertyValue>,
    /// Keys that appear more than once. The last value wins.
    pub duplicate_keys: Vec<String>,
}

/// The reason why a properties file cannot mean what its author intended.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProperties {
    /// A key or a value is not text.
    #[error(transparent)]
    Undecodable(#[from] text_file::Undecodable),
    /// This line looks continued, but Java would read the next line as another key.
    #[error("line {0} has a space after the backslash that should continue it: remove the space")]
    SpaceAfterBackslash(usize),
}

impl From<InvalidProperties> for io::Error {
    fn from(error: InvalidProperties) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Returns the text of a properties file, for [`Properties::parse`]. Comments can be in any encoding.
///
/// # Errors
/// Fails if the text would be misread, and names the line.
pub fn decode_properties(bytes: &[u8]) -> Result<String, InvalidProperties> {
    let without_comments = |text: &str| entries(text).map(|entry| entry.text).collect();
    let text = text_file::decode_commented(bytes, without_comments)?;

    // `\ ` also ends a value with a space on purpose, but then the next entry is not indented under it.
    let entries: Vec<Entry> = entries(&text).collect();
    for [entry, next] in entries.array_windows() {
        let follows_directly = next.first_line == entry.last_line + 1;
        if is_continued(entry.text.trim_end()) && follows_directly && next.indent > entry.indent {
            return Err(InvalidProperties::SpaceAfterBackslash(entry.last_line));
        }
    }

    Ok(text)
}

/// The value of a property. It implements neither `Debug` nor `Display`, so that it cannot be printed by accident.
#[derive(Clone, PartialEq, Eq)]
enum PropertyValue {
    /// The text as the user wrote it.
    Literal(String),
    /// Text that contains what a config provider returned. Not even an error about the value may quote it.
    Resolved(String),
}

impl PropertyValue {
    fn expose(&self) -> &str {
        match self {
            PropertyValue::Literal(text) | PropertyValue::Resolved(text) => text,
        }
    }
}

impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Properties")
            .field("keys", &self.values.keys())
            .finish_non_exhaustive()
    }
}

impl Properties {
    /// Parses a properties file. This never fails, because Java accepts any line.
    #[must_use]
    pub fn parse(text: &str) -> Properties {
        let mut properties = Properties::default();

        for entry in entries(text) {
            let (key, value) = split_key_value(&entry.text);
            let previous = properties
                .values
                .insert(key.clone(), PropertyValue::Literal(value));
            if previous.is_some() {
                properties.duplicate_keys.push(key);
            }
        }

        properties
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(PropertyValue::expose)
    }

    /// Sets a key, replacing any previous value.
    pub fn set(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.values
            .insert(key.into(), PropertyValue::Literal(value.into()));
    }

    /// Sets a key to text that came from a config provider.
    pub(crate) fn set_resolved(&mut self, key: &str, value: String) {
        self.values
            .insert(key.to_owned(), PropertyValue::Resolved(value));
    }

    /// Returns `message` with `[hidden]` in place of each value that came from a config provider. Pass every message
    /// about invalid properties through this before you show it.
    #[must_use]
    pub fn hide_resolved_values(&self, message: &str) -> String {
        let mut secrets = Vec::new();
        for value in self.values.values() {
            if let PropertyValue::Resolved(text) = value {
                secrets.push(text.trim());
                // An error about a list quotes only the invalid item.
                secrets.extend(crate::list_items(text));
            }
        }
        secrets.retain(|secret| !secret.is_empty());
        // One secret may contain another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));

        secrets
            .into_iter()
            .fold(message.to_owned(), |message, secret| {
                hide_word(&message, secret)
            })
    }

    /// Iterates over all keys and values in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values
            .iter()
            .map(|(key, value)| (key.as_str(), value.expose()))
    }
}

/// A key and its value, with continued lines joined and escapes unresolved.
struct Entry {
    text: String,
    /// The number of white space characters before the key.
    indent: usize,
    first_line: usize,
    last_line: usize,
}

/// Iterates over the entries of a file, without its comments and blank lines.
fn entries(text: &str) -> impl Iterator<Item = Entry> {
    // As in Java, a lone carriage return also ends a line.
    let mut lines = (1..).zip(text.lines().flat_map(|line| line.split('\r')));
    // Files that were concatenated have byte order marks in the middle.
    let is_space = |c: char| c.is_whitespace() || c == '\u{feff}';

    std::iter::from_fn(move || {
        let (number, line) = lines.find(|(_, line)| {
            let content = line.trim_start_matches(is_space);
            !content.is_empty() && !content.starts_with(['#', '!'])
        })?;
        let mut entry = Entry {
            text: line.trim_start_matches(is_space).to_owned(),
            indent: line.chars().take_while(|c| c.is_whitespace()).count(),
            first_line: number,
            last_line: number,
        };

        while is_continued(&entry.text) {
            entry.text.pop();
            let Some((number, next)) = lines.next() else {
                break;
            };
            entry.text.push_str(next.trim_start());
            entry.last_line = number;
        }
        Some(entry)
    })
}

/// Hides `secret` wherever it is not part of a longer word, so that a value such as `1` leaves `9091` readable.
fn hide_word(message: &str, secret: &str) -> String {
    let mut hidden = String::new();
    let mut copied_bytes = 0;

    for (start, _) in message.match_indices(secret) {
        let end = start + secret.len();
        let is_inside_word = message[..start].ends_with(char::is_alphanumeric)
            || message[end..].starts_with(char::is_alphanumeric);

        if !is_inside_word {
            hidden.push_str(&message[copied_bytes..start]);
            hidden.push_str("[hidden]");
            copied_bytes = end;
        }
    }

    hidden + &message[copied_bytes..]
}

/// Splits at the first `=`, `:` or white space that is not escaped, and resolves escapes.
fn split_key_value(line: &str) -> (String, String) {
    let mut escaped = false;
    let mut end = line.len();
    for (position, c) in line.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '=' | ':' | ' ' | '\t' | '\x0c' => {
                end = position;
                break;
            }
            _ => {}
        }
    }

    let rest = line[end..].trim_start();
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start();
    (unescape(&line[..end]), unescape(rest))
}

/// Returns whether `line` ends with a backslash that is not itself escaped, which continues it on the next line.
fn is_continued(line: &str) -> bool {
    let trailing_backslashes = line.bytes().rev().take_while(|byte| *byte == b'\\').count();
    trailing_backslashes % 2 == 1
}

/// Resolves Java's escape sequences. A backslash before any other character, or at the end, is dropped.
fn unescape(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars();

    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }

        match chars.next() {
            Some('t') => out.push('\t'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('f') => out.push('\x0c'),
            Some('u') => match parse_unicode_escape(chars.as_str()) {
                Some((decoded, rest)) => {
                    out.push(decoded);
                    chars = rest.chars();
                }
                None => out.push('u'),
            },
            Some(other) => out.push(other),
            None => {}
        }
    }

    out
}

/// Parses the text after `\u`. Returns the character and the remaining text.
fn parse_unicode_escape(text: &str) -> Option<(char, &str)> {
    let (first, rest) = parse_code_unit(text)?;
    if let Some(decoded) = char::from_u32(first.into()) {
        return Some((decoded, rest));
    }

    // A character above U+FFFF is written as two escapes, which form a UTF-16 surrogate pair.
    let (second, rest) = parse_code_unit(rest.strip_prefix("\\u")?)?;
    let decoded = char::decode_utf16([first, second]).next()?.ok()?;
    Some((decoded, rest))
}

/// Parses four hexadecimal digits. Returns their value and the remaining text.
fn parse_code_unit(text: &str) -> Option<(u16, &str)> {
    let (digits, rest) = text.split_at_checked(4)?;
    Some((u16::from_str_radix(digits, 16).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::{InvalidProperties, Properties, decode_properties};
    use text_file::Undecodable;

    fn read(bytes: &[u8]) -> Result<Properties, InvalidProperties> {
        decode_properties(bytes).map(|text| Properties::parse(&text))
    }

    #[test]
    fn file_means_the_same_however_it_was_saved() {
        let clean = "a=1\nb=x,\\\n  ü\n";
        let marked = format!("\u{feff}{clean}");

        for bytes in [
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.into_bytes(),
            clean.replace('\n', "\r\n").into_bytes(),
            clean.replace('\n', "\r").into_bytes(),
            clean.replace("b=", "\n\u{feff}b=").into_bytes(),
            [b"# f\xfcr\n", clean.as_bytes()].concat(),
        ] {
            assert_eq!(read(&bytes), Ok(Properties::parse(clean)), "{bytes:?}");
        }
    }

    #[test]
    fn file_that_would_be_misread_is_rejected_with_the_line() {
        assert_eq!(
            read(b"# \xfc\na=\\\n  #\xfc\n"),
            Err(Undecodable { line: 3 }.into())
        );
        assert_eq!(
            read(b"a=x,\\\n  y,\\ \n  z\n"),
            Err(InvalidProperties::SpaceAfterBackslash(2))
        );
        assert_eq!(read(b"a=x\\ \nb=y").unwrap().get("a"), Some("x "));
    }

    #[test]
    fn parses_java_properties_format() {
        let text = "# c\n! c\n\na=1\n b : 2\nc 3\nd=x\\\n   y\ne=\\u0041\\tb\\\\\nk\\=ey=v=w\nf\na=again\r\n";
        let p = Properties::parse(text);
        let all: Vec<_> = p.iter().collect();
        assert_eq!(
            all,
            [
                ("a", "again"),
                ("b", "2"),
                ("c", "3"),
                ("d", "xy"),
                ("e", "A\tb\\"),
                ("f", ""),
                ("k=ey", "v=w")
            ]
        );
        assert_eq!(p.duplicate_keys, ["a"]);
    }

    #[test]
    fn malformed_text_does_not_panic() {
        for text in [
            "\\",
            "a=\\",
            "a=\\u12",
            "a=\\ud800x",
            "=\n:",
            "é=\\é",
            "\\\n\\\n",
        ] {
            let _ = Properties::parse(text).iter().count();
        }
    }
}
