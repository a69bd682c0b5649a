//! SQL lexer: splits text into tokens.

use crate::error::{Result, error_at};
use crate::limits::MAX_SUBSTITUTED_BYTES;
use std::collections::BTreeMap;

/// The kinds of tokens.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TokenType {
    /// A keyword or unquoted identifier, in uppercase.
    Word(String),
    /// A quoted identifier, with its case preserved.
    QuotedIdentifier(String),
    /// A string literal, such as `'text'`.
    Text(String),
    /// An integer literal, such as `12`.
    Integer(String),
    /// A decimal literal, such as `1.5`.
    Decimal(String),
    /// A floating-point literal, such as `1.5E3`.
    Float(String),
    /// An operator or a bracket.
    Symbol(&'static str),
    /// The end of the input.
    End,
}

/// A token and its byte offset in the input.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    pub(crate) kind: TokenType,
    pub(crate) pos: usize,
}

const SYMBOLS: [&str; 28] = [
    "->", "=>", ":=", "<=", ">=", "<>", "!=", "||", "::", "(", ")", "[", "]", "{", "}", ",", ";",
    ".", "=", "<", ">", "+", "-", "*", "/", "%", ":", "?",
];

/// Tokenizes `text`. The last token is [`TokenType::End`].
pub(crate) fn tokenize(text: &str) -> Result<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut pos = 0;
    loop {
        pos = skip_whitespace(text, pos)?;
        let Some(first) = text[pos..].chars().next() else {
            break;
        };
        let (kind, end) = read_token(text, pos, first)?;
        tokens.push(Token { kind, pos });
        pos = end;
    }
    tokens.push(Token {
        kind: TokenType::End,
        pos,
    });
    Ok(tokens)
}

fn read_token(text: &str, at: usize, first: char) -> Result<(TokenType, usize)> {
    match first {
        '\'' => {
            let (literal, end) = read_quoted(text, at, '\'', "string literal")?;
            Ok((TokenType::Text(literal), end))
        }
        '`' | '"' => {
            let (name, end) = read_quoted(text, at, first, "quoted identifier")?;
            Ok((TokenType::QuotedIdentifier(name), end))
        }
        '0'..='9' => Ok(read_number(text, at)),
        '.' if text[at + 1..].starts_with(|next: char| next.is_ascii_digit()) => {
            Ok(read_number(text, at))
        }
        _ if is_word_start(first) => Ok(read_word(text, at)),
        _ => read_symbol(text, at, first),
    }
}

fn read_word(text: &str, at: usize) -> (TokenType, usize) {
    let end = scan_while(text, at, is_word_char);
    (TokenType::Word(text[at..end].to_uppercase()), end)
}

fn read_symbol(text: &str, at: usize, first: char) -> Result<(TokenType, usize)> {
    let rest = &text[at..];
    match SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
        Some(symbol) => Ok((TokenType::Symbol(symbol), at + symbol.len())),
        None => error_at(at, format!("unexpected character {first:?}")),
    }
}

fn is_word_start(ch: char) -> bool {
    ch.is_alphabetic() || ch == '_' || ch == '@'
}

fn is_word_char(ch: char) -> bool {
    ch.is_alphanumeric() || ch == '_' || ch == '@' || ch == '$'
}

fn scan_while(text: &str, at: usize, is_in: impl Fn(char) -> bool) -> usize {
    text[at..]
        .find(|ch| !is_in(ch))
        .map_or(text.len(), |length| at + length)
}

fn skip_whitespace(text: &str, mut at: usize) -> Result<usize> {
    loop {
        at = scan_while(text, at, char::is_whitespace);

        let rest = &text[at..];
        if rest.starts_with("--") {
            at += rest.find('\n').unwrap_or(rest.len());
        } else if rest.starts_with("/*") {
            match rest.find("*/") {
                Some(length) => at += length + 2,
                None => return error_at(at, "unterminated comment; close it with */"),
            }
        } else {
            return Ok(at);
        }
    }
}

/// Reads the quoted text at `start`, in which a quote is escaped by doubling it. Returns its contents and the offset
/// after the closing quote.
fn read_quoted(text: &str, start: usize, quote: char, token_name: &str) -> Result<(String, usize)> {
    let mut contents = String::new();
    let mut at = start + 1;

    loop {
        let Some(length) = text[at..].find(quote) else {
            return error_at(
                start,
                format!("unterminated {token_name}; close it with {quote}"),
            );
        };
        contents.push_str(&text[at..at + length]);
        at += length + 1;

        let is_doubled = text[at..].starts_with(quote);
        if !is_doubled {
            return Ok((contents, at));
        }
        contents.push(quote);
        at += 1;
    }
}

/// Reads a number, or an identifier that starts with digits.
fn read_number(text: &str, at: usize) -> (TokenType, usize) {
    let integer_end = scan_digits(text, at);
    let has_point = text[integer_end..].starts_with('.');
    let mantissa_end = if has_point {
        scan_digits(text, integer_end + 1)
    } else {
        integer_end
    };

    if let Some(end) = scan_exponent(text, mantissa_end) {
        return (TokenType::Float(text[at..end].to_owned()), end);
    }

    let mantissa = &text[at..mantissa_end];
    if has_point {
        (TokenType::Decimal(mantissa.to_owned()), mantissa_end)
    } else if text[mantissa_end..].starts_with(is_word_char) {
        read_word(text, at)
    } else {
        (TokenType::Integer(mantissa.to_owned()), mantissa_end)
    }
}

/// Returns the end of the exponent at `at`, such as `E-3`. Returns `None` if there is none, or if it is part of a word.
fn scan_exponent(text: &str, at: usize) -> Option<usize> {
    if !text[at..].starts_with(['e', 'E']) {
        return None;
    }

    let has_sign = text[at + 1..].starts_with(['+', '-']);
    let digits_start = if has_sign { at + 2 } else { at + 1 };
    let end = scan_digits(text, digits_start);
    if end == digits_start || text[end..].starts_with(is_word_char) {
        return None;
    }

    Some(end)
}

fn scan_digits(text: &str, at: usize) -> usize {
    scan_while(text, at, |ch| ch.is_ascii_digit())
}

/// Replaces each `${name}` with the variable's value.
pub(crate) fn substitute_variables(
    text: &str,
    variables: &BTreeMap<String, String>,
) -> Result<String> {
    let mut substituted = String::new();
    let mut rest = text;

    while let Some((before, reference)) = rest.split_once("${")
        && let Some((name, after)) = reference.split_once('}')
    {
        let start = text.len() - rest.len() + before.len();
        let variable = variables
            .iter()
            .find(|(defined, _)| defined.eq_ignore_ascii_case(name));
        let Some((_, value)) = variable else {
            return error_at(
                start,
                format!("undefined variable {name}; define it first with DEFINE {name} = '..';"),
            );
        };

        substituted.push_str(before);
        substituted.push_str(value);
        rest = after;

        // Any length beyond that of the input read so far was added by variables.
        let read_bytes = text.len() - rest.len();
        if substituted.len() > read_bytes + MAX_SUBSTITUTED_BYTES {
            return error_at(
                start,
                format!("variables can add at most {MAX_SUBSTITUTED_BYTES} bytes to a statement"),
            );
        }
    }

    substituted.push_str(rest);
    Ok(substituted)
}

#[cfg(test)]
mod tests {
    use super::{TokenType, substitute_variables, tokenize};

    fn token_types(text: &str) -> Vec<TokenType> {
        tokenize(text)
            .expect("tokens")
            .into_iter()
            .map(|token| token.kind)
            .collect()
    }

    #[test]
    fn tokenizes_words_numbers_and_strings() {
        let word = |text: &str| TokenType::Word(text.to_owned());
        assert_eq!(
            token_types("a1 1R /* x */ 12 -- y"),
            [
                word("A1"),
                word("1R"),
                TokenType::Integer("12".into()),
                TokenType::End
            ]
        );
        assert_eq!(
            token_types("1.5 1E3"),
            [
                TokenType::Decimal("1.5".into()),
                TokenType::Float("1E3".into()),
                TokenType::End
            ]
        );
        assert_eq!(
            token_types("'it''s' `a b`"),
            [
                TokenType::Text("it's".into()),
                TokenType::QuotedIdentifier("a b".into()),
                TokenType::End
            ]
        );
        assert_eq!(
            token_types("a->b"),
            [
                word("A"),
                TokenType::Symbol("->"),
                word("B"),
                TokenType::End
            ]
        );
        assert!(tokenize("'open").is_err());
    }

    #[test]
    fn variables_are_substituted() {
        let variables = [("topic".to_owned(), "orders".to_owned())].into();
        assert_eq!(
            substitute_variables("FROM ${topic};", &variables).expect("known"),
            "FROM orders;"
        );
        assert!(substitute_variables("${other}", &variables).is_err());
    }
}
