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
    let (mut found, mut start, mut has_tokens) = (Vec::new(), 0, false);
    for token in scan_tokens(text) {
        if !token.is(";") {
            has_tokens = true;
            continue;
        }
        if std::mem::take(&mut has_tokens) {
            found.push((start, &text[start..=token.pos]));
        }
        start = token.pos + 1;
    }
    if has_tokens {
        found.push((start, &text[start..]));
    }
    found
}

/// Returns the kind and the length in bytes of the token at the start of `rest`. A comment has no kind.
fn read_token(rest: &str, first: char) -> (Option<ScriptTokenKind>, usize) {
    let run = |from: usize, is_in: fn(char) -> bool| {
        rest[from..]
            .find(|ch| !is_in(ch))
            .map_or(rest.len(), |n| from + n)
    };
    let closed = |kind, end: Option<usize>| {
        end.map_or((Some(ScriptTokenKind::Other), rest.len()), |end| {
            (kind, end)
        })
    };
    let second = rest.as_bytes().get(1).copied().unwrap_or(0);
    match (first, second) {
        ('-', b'-') => (None, rest.find(['\n', '\r']).unwrap_or(rest.len())),
        ('/', b'*') => closed(None, comment_end(rest.as_bytes())),
        ('\'', _) => closed(
            Some(ScriptTokenKind::Text),
            quote_end(rest.as_bytes(), 0, false),
        ),
        ('"' | '`', _) => closed(
            Some(ScriptTokenKind::QuotedName),
            quote_end(rest.as_bytes(), 0, false),
        ),
        ('e' | 'E', b'\'') => closed(
            Some(ScriptTokenKind::Other),
            quote_end(rest.as_bytes(), 1, true),
        ),
        ('$', b'0'..=b'9') => (
            Some(ScriptTokenKind::Parameter),
            run(1, |ch| ch.is_ascii_digit()),
        ),
        ('$', _) => {
            let tag_end = run(1, |ch| ch.is_alphanumeric() || ch == '_');
            if !rest[tag_end..].starts_with('$') {
                return (Some(ScriptTokenKind::Symbol), 1);
            }
            let (tag, body) = rest.split_at(tag_end + 1);
            closed(
                Some(ScriptTokenKind::Other),
                body.find(tag).map(|length| length + 2 * tag.len()),
            )
        }
        ('0'..='9', _) => (
            Some(ScriptTokenKind::Number),
            run(0, |ch| ch.is_alphanumeric() || "._".contains(ch)),
        ),
        _ if first.is_alphabetic() || first == '_' => (
            Some(ScriptTokenKind::Word),
            run(0, |ch| ch.is_alphanumeric() || "_$".contains(ch)),
        ),
        _ => (Some(ScriptTokenKind::Symbol), first.len_utf8()),
    }
}

/// Returns the offset after the quote that closes the one at `start`. A doubled quote does not close it.
fn quote_end(bytes: &[u8], start: usize, has_escapes: bool) -> Option<usize> {
    let (quote, mut at) = (bytes[start], start + 1);
    loop {
        match *bytes.get(at)? {
            b'\\' if has_escapes => at += 2,
            byte if byte != quote => at += 1,
            _ if bytes.get(at + 1) == Some(&quote) => at += 2,
            _ => return Some(at + 1),
        }
    }
}

/// Returns the offset after the block comment at the start of `bytes`. Block comments nest.
fn comment_end(bytes: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (1_usize, 2);
    while depth > 0 {
        (depth, at) = match bytes.get(at..at + 2)? {
            b"/*" => (depth + 1, at + 2),
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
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
