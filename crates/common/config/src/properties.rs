//! Java's .properties format.

use std::collections::BTreeMap;

/// Keys and values of a properties file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    values: BTreeMap<String, String>,
    /// Keys that appear more than once. The last value wins.
    pub duplicate_keys: Vec<String>,
}

impl Properties {
    /// Parses a properties file. This never fails, because Java accepts any line.
    #[must_use]
    pub fn parse(text: &str) -> Properties {
        let mut properties = Properties::default();
        let mut lines = text
            .split('\n')
            .map(|line| line.strip_suffix('\r').unwrap_or(line));
        while let Some(line) = lines.next() {
            let mut logical = line.trim_start().to_owned();
            if logical.is_empty() || logical.starts_with(['#', '!']) {
                continue;
            }
            // An odd number of backslashes at the end continues the line.
            while logical.bytes().rev().take_while(|b| *b == b'\\').count() % 2 == 1 {
                logical.pop();
                let Some(next) = lines.next() else { break };
                logical.push_str(next.trim_start());
            }
            let (key, value) = split_key_value(&logical);
            if properties.values.insert(key.clone(), value).is_some() {
                properties.duplicate_keys.push(key);
            }
        }
        properties
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Sets a key, replacing any previous value.
    pub fn set(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.values.insert(key.into(), value.into());
    }

    /// Iterates over all keys and values in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

/// Splits at the first `=`, `:` or white space that is not escaped, and resolves escapes.
fn split_key_value(line: &str) -> (String, String) {
    let mut escaped = false;
    let mut end = line.len();
    for (at, c) in line.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '=' | ':' | ' ' | '\t' | '\x0c' => {
                end = at;
                break;
            }
            _ => {}
        }
    }
    let rest = line[end..].trim_start();
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start();
    (unescape(&line[..end]), unescape(rest))
}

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
            Some('u') => {
                // A character above U+FFFF is written as two escapes, which form a UTF-16 surrogate pair.
                let unit = |text: &str| u16::from_str_radix(text.get(..4)?, 16).ok();
                let rest = chars.as_str();
                let second = rest
                    .get(4..)
                    .and_then(|rest| rest.strip_prefix("\\u"))
                    .and_then(unit);
                match unit(rest)
                    .and_then(|first| char::decode_utf16([first].into_iter().chain(second)).next())
                {
                    Some(Ok(decoded)) => {
                        out.push(decoded);
                        chars.nth(if decoded.len_utf16() == 2 { 9 } else { 3 });
                    }
                    _ => out.push('u'),
                }
            }
            Some(other) => out.push(other),
            None => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::Properties;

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
