//! A tolerant tokenizer for scripts, used to split them into statements and to recognize the kind of a statement.
//!
//! It accepts any text and knows the lexical forms of both dialects, including PostgreSQL's nested comments, escape
//! strings (`E'..'`) and dollar quotes (`$tag$..$tag$`). Errors are left to the parser that receives the statement.

/// The kind of a [`ScriptToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptTokenKind {
    /// A keyword or an unquoted name.
    Word,
    /// A name in double quotes or backticks.
    QuotedName,
    /// A string literal in single quotes, without a prefix.
    Text,
    /// An unsigned number, with any letters that follow it directly.
    Number,
    /// A parameter, such as `$1`.
    Parameter,
    /// One punctuation character.
    Symbol,
    /// An escape string, a dollar-quoted string, or an unterminated quote or comment.
    Other,
}

/// A token of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptToken<'a> {
    /// The kind of the token.
    pub kind: ScriptTokenKind,
    /// The byte offset in the script.
    pub pos: usize,
    /// The token as written, including quotes.
    pub text: &'a str,
}

impl ScriptToken<'_> {
    /// Returns whether this is the unquoted word `expected`, in any case, or the punctuation character `expected`.
    #[must_use]
    pub fn is(&self, expected: &str) -> bool {
        matches!(self.kind, ScriptTokenKind::Word | ScriptTokenKind::Symbol)
            && self.text.eq_ignore_ascii_case(expected)
    }

    /// Returns the content of a quoted name or a string literal, and the text of any other token.
    #[must_use]
    pub fn unquoted(&self) -> String {
        if !matches!(
            self.kind,
            ScriptTokenKind::QuotedName | ScriptTokenKind::Text
        ) {
            return self.text.to_owned();
        }
        let quote = &self.text[..1];
        self.text[1..self.text.len() - 1].replace(&quote.repeat(2), quote)
    }
}

/// Returns the tokens of a script, without whitespace and comments.
pub fn scan_tokens(text: &str) -> impl Iterator<Item = ScriptToken<'_>> {
    let mut next = 0;
    std::iter::from_fn(move || {
        loop {
            let rest = text[next..].trim_start();
            let pos = text.len() - rest.len();
            let (kind, length) = read_token(rest, rest.chars().next()?);
            next = pos + length;
            if let Some(kind) = kind {
                return Some(ScriptToken {
                    kind,
                    pos,
                    text: &rest[..length],
                });
            }
        }
    })
}

/// Splits text into statements, each with its byte offset. Empty statements are omitted.
#[must_use]
pub fn split_statements(text: &str) -> Vec<(usize, &str)> {
    let mut statements = Vec::new();
    let mut start = 0;
    let mut has_tokens = false;

    for token in scan_tokens(text) {
        if !token.is(";") {
            has_tokens = true;
            continue;
        }

        if has_tokens {
            statements.push((start, &text[start..=token.pos]));
        }
        start = token.pos + 1;
        has_tokens = false;
    }

    if has_tokens {
        statements.push((start, &text[start..]));
    }
    statements
}

/// Returns the kind and the length in bytes of the token at the start of `rest`. A comment has no kind.
fn read_token(rest: &str, first: char) -> (Option<ScriptTokenKind>, usize) {
    if rest.starts_with("--") {
        return (None, rest.find(['\n', '\r']).unwrap_or(rest.len()));
    }

    let token = if rest.starts_with("/*") {
        comment_end(rest.as_bytes()).map(|end| (None, end))
    } else {
        read_closed_token(rest, first).map(|(kind, end)| (Some(kind), end))
    };

    // A quote or comment that is not closed extends to the end of the text.
    token.unwrap_or((Some(ScriptTokenKind::Other), rest.len()))
}

/// Returns the kind and the length of the token that starts `rest` with `first`, or `None` if its quote is not closed.
fn read_closed_token(rest: &str, first: char) -> Option<(ScriptTokenKind, usize)> {
    use ScriptTokenKind::{Number, Other, Parameter, QuotedName, Symbol, Text, Word};

    let bytes = rest.as_bytes();
    Some(match (first, bytes.get(1)) {
        ('\'', _) => (Text, quote_end(bytes, 0, Escapes::None)?),
        ('"' | '`', _) => (QuotedName, quote_end(bytes, 0, Escapes::None)?),
        ('e' | 'E', Some(b'\'')) => (Other, quote_end(bytes, 1, Escapes::Backslash)?),
        ('$', Some(b'0'..=b'9')) => (Parameter, run_end(rest, 1, |ch| ch.is_ascii_digit())),
        ('$', _) => match dollar_tag(rest) {
            Some(tag) => (Other, dollar_quote_end(rest, tag)?),
            None => (Symbol, 1),
        },
        ('0'..='9', _) => (Number, run_end(rest, 0, is_number_char)),
        _ if first.is_alphabetic() || first == '_' => (Word, run_end(rest, 0, is_word_char)),
        _ => (Symbol, first.len_utf8()),
    })
}

fn is_number_char(ch: char) -> bool {
    ch.is_alphanumeric() || ch == '.' || ch == '_'
}

fn is_word_char(ch: char) -> bool {
    ch.is_alphanumeric() || ch == '_' || ch == '$'
}

/// Returns the offset of the first character at or after `from` that does not satisfy `is_part`.
fn run_end(text: &str, from: usize, is_part: fn(char) -> bool) -> usize {
    text[from..]
        .find(|ch| !is_part(ch))
        .map_or(text.len(), |length| from + length)
}

/// Returns the `$tag$` at the start of `rest`, whose first character is `$`.
fn dollar_tag(rest: &str) -> Option<&str> {
    let name_end = run_end(rest, 1, |ch| ch.is_alphanumeric() || ch == '_');
    rest[name_end..]
        .starts_with('$')
        .then(|| &rest[..=name_end])
}

/// Returns the offset after the tag that closes the string that `rest` opens with `tag`.
fn dollar_quote_end(rest: &str, tag: &str) -> Option<usize> {
    let body_length = rest[tag.len()..].find(tag)?;
    Some(body_length + 2 * tag.len())
}

/// The escapes that a quoted token has besides doubled quotes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Escapes {
    None,
    Backslash,
}

/// Returns the offset after the quote that closes the one at `start`. A doubled quote does not close it.
fn quote_end(bytes: &[u8], start: usize, escapes: Escapes) -> Option<usize> {
    let quote = bytes[start];
    let mut at = start + 1;

    loop {
        match *bytes.get(at)? {
            b'\\' if escapes == Escapes::Backslash => at += 2,
            byte if byte != quote => at += 1,
            _ if bytes.get(at + 1) == Some(&quote) => at += 2,
            _ => return Some(at + 1),
        }
    }
}

/// Returns the offset after the block comment at the start of `bytes`. Block comments nest.
fn comment_end(bytes: &[u8]) -> Option<usize> {
    let mut depth = 1_usize;
    let mut at = 2;

    while depth > 0 {
        match bytes.get(at..at + 2)? {
            b"/*" => {
                depth += 1;
                at += 2;
            }
            b"*/" => {
                depth -= 1;
                at += 2;
            }
            _ => at += 1,
        }
    }

    Some(at)
}

#[cfg(test)]
mod tests {
    use super::{scan_tokens, split_statements};

    #[test]
    fn semicolons_in_quotes_and_comments_do_not_split() {
        for inner in [
            "';'",
            "\";\"",
            "`;`",
            r"E'\';'",
            "$$;$$",
            "$a$ $$; $a$",
            "/* /* */ ; */ 1",
            "-- ;\n",
            r"'\'",
            "$1",
        ] {
            let first = format!("SELECT {inner};");
            let script = format!("{first} x");
            assert_eq!(
                split_statements(&script),
                [(0, first.as_str()), (first.len(), " x")],
                "{inner}"
            );
        }
    }

    #[test]
    fn empty_statements_are_omitted_and_unterminated_ones_are_kept() {
        assert!(split_statements(" ; -- ping\n; /* ping */").is_empty());
        for text in [
            "SELECT 'a; b",
            "/* a; b",
            "SELECT $$\u{e4}; b",
            "SELECT E'\\",
        ] {
            assert_eq!(split_statements(text), [(0, text)]);
        }
    }

    #[test]
    fn tokens_are_unquoted() {
        let tokens: Vec<String> = scan_tokens("a$1 'it''s' \"x\"\"y\" ${v} 1.5")
            .map(|one| one.unquoted())
            .collect();
        assert_eq!(tokens, ["a$1", "it's", "x\"y", "$", "{", "v", "}", "1.5"]);
    }
}
