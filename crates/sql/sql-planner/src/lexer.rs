//! SQL lexer: splits text into tokens.

use crate::error::{Result, refuse};
use crate::limits::SUBSTITUTED_BYTES_MAX;
use std::collections::BTreeMap;

/// The kinds of tokens.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Kind {
    /// A keyword or unquoted identifier, in uppercase.
    Word(String),
    /// A quoted identifier, with its case preserved.
    Quoted(String),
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
    pub(crate) kind: Kind,
    pub(crate) at: usize,
}

const SYMBOLS: [&str; 28] = [
    "->", "=>", ":=", "<=", ">=", "<>", "!=", "||", "::", "(", ")", "[", "]", "{", "}", ",", ";", ".", "=", "<", ">",
    "+", "-", "*", "/", "%", ":", "?",
];

/// Tokenizes `text`. The last token is [`Kind::End`].
pub(crate) fn tokens(text: &str) -> Result<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut at = 0;
    loop {
        at = skip_blanks(text, at)?;
        let Some(first) = text[at..].chars().next() else { break };
        let (kind, end) = token(text, at, first)?;
        tokens.push(Token { kind, at });
        at = end;
    }
    tokens.push(Token { kind: Kind::End, at });
    Ok(tokens)
}

fn token(text: &str, at: usize, first: char) -> Result<(Kind, usize)> {
    match first {
        '\'' => quoted(text, at, '\'', "a text").map(|(text, end)| (Kind::Text(text), end)),
        '`' | '"' => quoted(text, at, first, "a name").map(|(name, end)| (Kind::Quoted(name), end)),
        '0'..='9' => Ok(number(text, at)),
        '.' if text[at + 1..].starts_with(|next: char| next.is_ascii_digit()) => Ok(number(text, at)),
        _ if is_letter(first) => {
            let end = end_of(text, at, is_part_of_word);
            Ok((Kind::Word(text[at..end].to_uppercase()), end))
        }
        _ => match SYMBOLS.iter().find(|symbol| text[at..].starts_with(**symbol)) {
            Some(symbol) => Ok((Kind::Symbol(symbol), at + symbol.len())),
            None => refuse(at, format!("unexpected character {first:?}")),
        },
    }
}

fn is_letter(letter: char) -> bool {
    letter.is_alphabetic() || letter == '_' || letter == '@'
}

fn is_part_of_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_' || letter == '@' || letter == '$'
}

fn end_of(text: &str, at: usize, is_in: impl Fn(char) -> bool) -> usize {
    text[at..].find(|letter| !is_in(letter)).map_or(text.len(), |length| at + length)
}

fn skip_blanks(text: &str, mut at: usize) -> Result<usize> {
    loop {
        let rest = &text[at..];
        let blanks = rest.len() - rest.trim_start().len();
        let rest = &rest[blanks..];
        at += blanks;
        if rest.starts_with("--") {
            at += rest.find('\n').unwrap_or(rest.len());
        } else if rest.starts_with("/*") {
            match rest.find("*/") {
                Some(length) => at += length + 2,
                None => return refuse(at, "this comment has no end; close it with */"),
            }
        } else {
            return Ok(at);
        }
    }
}

/// Reads a quoted string, in which a quote is escaped by doubling it.
fn quoted(text: &str, start: usize, quote: char, what: &str) -> Result<(String, usize)> {
    let (mut found, mut at) = (String::new(), start + 1);
    loop {
        let Some(length) = text[at..].find(quote) else {
            return refuse(start, format!("{what} begins here and has no end; write {quote} where it ends"));
        };
        found.push_str(&text[at..at + length]);
        at += length + 1;
        if !text[at..].starts_with(quote) {
            return Ok((found, at));
        }
        found.push(quote);
        at += 1;
    }
}

/// Reads a number, or an identifier that starts with digits.
fn number(text: &str, at: usize) -> (Kind, usize) {
    let digits = |at: usize| end_of(text, at, |letter| letter.is_ascii_digit());
    let whole = digits(at);
    let mut end = whole;
    if text[whole..].starts_with('.') {
        end = digits(whole + 1);
    }
    let mut rest = text[end..].chars();
    if matches!(rest.next(), Some('e' | 'E')) {
        let sign = usize::from(matches!(rest.next(), Some('+' | '-')));
        let after = digits(end + 1 + sign);
        if after > end + 1 + sign && !text[after..].starts_with(is_part_of_word) {
            return (Kind::Float(text[at..after].to_owned()), after);
        }
    }
    if end == whole && text[whole..].starts_with(is_part_of_word) {
        let end = end_of(text, at, is_part_of_word);
        return (Kind::Word(text[at..end].to_uppercase()), end);
    }
    let found = text[at..end].to_owned();
    (if end == whole { Kind::Integer(found) } else { Kind::Decimal(found) }, end)
}

/// Replaces each `${name}` with the variable's value.
pub(crate) fn substitute(text: &str, variables: &BTreeMap<String, String>) -> Result<String> {
    let (mut done, mut at) = (String::new(), 0);
    while let Some(start) = text[at..].find("${").map(|length| at + length) {
        let Some(end) = text[start..].find('}').map(|length| start + length) else { break };
        let name = &text[start + 2..end];
        let found = variables.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        let Some((_, value)) = found else {
            return refuse(start, format!("there is no variable {name}; define it first with DEFINE {name} = '..';"));
        };
        done.push_str(&text[at..start]);
        done.push_str(value);
        at = end + 1;
        if done.len() > at + SUBSTITUTED_BYTES_MAX {
            return refuse(start, format!("variables can add at most {SUBSTITUTED_BYTES_MAX} bytes to a statement"));
        }
    }
    done.push_str(&text[at..]);
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::{Kind, substitute, tokens};

    fn kinds(text: &str) -> Vec<Kind> {
        tokens(text).expect("tokens").into_iter().map(|token| token.kind).collect()
    }

    #[test]
    fn tokenizes_words_numbers_and_strings() {
        let word = |text: &str| Kind::Word(text.to_owned());
        assert_eq!(kinds("a1 1R /* x */ 12 -- y"), [word("A1"), word("1R"), Kind::Integer("12".into()), Kind::End]);
        assert_eq!(kinds("1.5 1E3"), [Kind::Decimal("1.5".into()), Kind::Float("1E3".into()), Kind::End]);
        assert_eq!(kinds("'it''s' `a b`"), [Kind::Text("it's".into()), Kind::Quoted("a b".into()), Kind::End]);
        assert_eq!(kinds("a->b"), [word("A"), Kind::Symbol("->"), word("B"), Kind::End]);
        assert!(tokens("'open").is_err());
    }

    #[test]
    fn variables_are_substituted() {
        let variables = [("topic".to_owned(), "orders".to_owned())].into();
        assert_eq!(substitute("FROM ${topic};", &variables).expect("known"), "FROM orders;");
        assert!(substitute("${other}", &variables).is_err());
    }
}
