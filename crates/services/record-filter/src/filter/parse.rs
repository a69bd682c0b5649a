//! Filter expression parser. `not` binds tighter than `and`, which binds tighter than `or`.

use super::{CompareOp, Expression, Literal, Operand, Predicate};
use crate::json::PathStep;
use regex::bytes::RegexBuilder;
use std::fmt;

/// Maximum nesting depth of parentheses and `not`.
const MAX_DEPTH: usize = 64;
/// Maximum size of a compiled regex, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
const SYNTAX_HINT: &str = "example: value.price > 10 and key contains 'abc'";

/// A syntax error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// The zero-based character position.
    pub position: usize,
    /// A description of the syntax error.
    pub message: String,
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "at character {}: {}; {SYNTAX_HINT}",
            self.position + 1,
            self.message
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// A name, a number or a keyword.
    Word(String),
    QuotedString(String),
    Symbol(&'static str),
}

const SYMBOLS: [&str; 18] = [
    "==", "!=", "<>", "<=", ">=", "&&", "||", "=", "<", ">", "~", "!", "(", ")", "[", "]", ".", ",",
];

pub(super) fn parse(text: &str) -> Result<Expression, SyntaxError> {
    let (tokens, end) = (tokenize(text)?, text.chars().count());
    let mut parser = Parser {
        tokens,
        position: 0,
        end,
        depth: 0,
    };
    let expression = parser.parse_or()?;
    match parser.tokens.get(parser.position) {
        None => Ok(expression),
        Some(_) => Err(parser.syntax_error("expected `and` or `or`")),
    }
}

/// Splits the text into tokens, each with its starting character position.
fn tokenize(text: &str) -> Result<Vec<(usize, Token)>, SyntaxError> {
    let characters: Vec<char> = text.chars().collect();
    let (mut at, mut tokens) = (0, Vec::new());
    while let Some(&first) = characters.get(at) {
        let start = at;
        let is_number = first.is_ascii_digit()
            || (first == '-' && characters.get(at + 1).is_some_and(char::is_ascii_digit));
        let token = if first.is_whitespace() {
            at += 1;
            continue;
        } else if first == '\'' || first == '"' {
            let (text, after) = parse_quoted(&characters, at)?;
            at = after;
            Token::QuotedString(text)
        } else if is_number || first.is_alphabetic() || first == '_' {
            let is_part = |one: &char| {
                one.is_alphanumeric()
                    || matches!(one, '_' | '-')
                    || (is_number && matches!(one, '.' | '+'))
            };
            at += characters[at..]
                .iter()
                .take_while(|one| is_part(one))
                .count();
            Token::Word(characters[start..at].iter().collect())
        } else {
            let is_next = |symbol: &&&str| {
                symbol
                    .chars()
                    .enumerate()
                    .all(|(i, one)| characters.get(at + i) == Some(&one))
            };
            let symbol = SYMBOLS.iter().find(is_next);
            let reason = || format!("unexpected character `{first}`");
            let symbol = symbol.ok_or_else(|| SyntaxError {
                position: start,
                message: reason(),
            })?;
            at += symbol.len();
            Token::Symbol(symbol)
        };
        tokens.push((start, token));
    }
    Ok(tokens)
}

/// Parses a quoted string, in which a doubled quote is an escaped quote. Returns it with the position after it.
fn parse_quoted(characters: &[char], start: usize) -> Result<(String, usize), SyntaxError> {
    let (quote, mut at, mut text) = (characters[start], start + 1, String::new());
    loop {
        match characters.get(at) {
            Some(one) if *one != quote => text.push(*one),
            Some(_) if characters.get(at + 1) == Some(&quote) => {
                text.push(quote);
                at += 1;
            }
            Some(_) => return Ok((text, at + 1)),
            None => {
                return Err(SyntaxError {
                    position: start,
                    message: "unterminated string".to_owned(),
                });
            }
        }
        at += 1;
    }
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    position: usize,
    end: usize,
    depth: usize,
}

impl Parser {
    fn syntax_error(&self, reason: impl Into<String>) -> SyntaxError {
        SyntaxError {
            position: self
                .tokens
                .get(self.position)
                .map_or(self.end, |(at, _)| *at),
            message: reason.into(),
        }
    }

    fn consume_symbol(&mut self, symbol: &str) -> bool {
        let is_next = matches!(self.tokens.get(self.position), Some((_, Token::Symbol(next))) if *next == symbol);
        self.position += usize::from(is_next);
        is_next
    }

    fn consume_word(&mut self, word: &str) -> bool {
        let is_next = matches!(self.tokens.get(self.position), Some((_, Token::Word(next))) if next.eq_ignore_ascii_case(word));
        self.position += usize::from(is_next);
        is_next
    }

    fn parse_or(&mut self) -> Result<Expression, SyntaxError> {
        let mut any = vec![self.parse_and()?];
        while self.consume_word("or") || self.consume_symbol("||") {
            any.push(self.parse_and()?);
        }
        Ok(if any.len() == 1 {
            any.remove(0)
        } else {
            Expression::Any(any)
        })
    }

    fn parse_and(&mut self) -> Result<Expression, SyntaxError> {
        let mut all = vec![self.parse_term()?];
        while self.consume_word("and") || self.consume_symbol("&&") {
            all.push(self.parse_term()?);
        }
        Ok(if all.len() == 1 {
            all.remove(0)
        } else {
            Expression::All(all)
        })
    }

    fn parse_term(&mut self) -> Result<Expression, SyntaxError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.syntax_error(format!(
                "parentheses are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        let one = if self.consume_word("not") || self.consume_symbol("!") {
            Expression::Not(Box::new(self.parse_term()?))
        } else if self.consume_symbol("(") {
            let inner = self.parse_or()?;
            if !self.consume_symbol(")") {
                return Err(self.syntax_error("`)` is missing"));
            }
            inner
        } else {
            self.parse_condition()?
        };
        self.depth -= 1;
        Ok(one)
    }

    fn parse_condition(&mut self) -> Result<Expression, SyntaxError> {
        let operand = self.parse_operand()?;
        if self.consume_word("contains") {
            let text = self.parse_literal()?.unwrap_or_default();
            return Ok(Expression::Test(operand, Predicate::contains(&text)));
        }
        if self.consume_word("matches") || self.consume_symbol("~") {
            let at = self.position;
            let pattern = self.parse_literal()?.unwrap_or_default();
            let built = RegexBuilder::new(&pattern)
                .size_limit(PATTERN_BYTES_MAX)
                .build();
            return built
                .map(|pattern| Expression::Test(operand, Predicate::Matches(pattern)))
                .map_err(|error| {
                    self.position = at;
                    self.syntax_error(format!("invalid pattern: {error}"))
                });
        }
        let operators = [
            ("==", CompareOp::Equal),
            ("=", CompareOp::Equal),
            ("!=", CompareOp::NotEqual),
            ("<>", CompareOp::NotEqual),
            ("<=", CompareOp::LessOrEqual),
            (">=", CompareOp::GreaterOrEqual),
            ("<", CompareOp::Less),
            (">", CompareOp::Greater),
        ];
        let Some((_, op)) = operators
            .into_iter()
            .find(|(symbol, _)| self.consume_symbol(symbol))
        else {
            return Err(self.syntax_error("expected one of = != < <= > >= contains matches"));
        };
        match (self.parse_literal()?, op) {
            (Some(text), op) => Ok(Expression::Test(
                operand,
                Predicate::Compare(op, Literal::new(&text)),
            )),
            (None, CompareOp::Equal) => Ok(Expression::Test(operand, Predicate::IsNull)),
            (None, CompareOp::NotEqual) => Ok(Expression::Not(Box::new(Expression::Test(
                operand,
                Predicate::IsNull,
            )))),
            (None, _) => Err(self.syntax_error("null can only be compared with = or !=")),
        }
    }

    /// Parses a string, number or boolean. Returns `None` for null.
    fn parse_literal(&mut self) -> Result<Option<String>, SyntaxError> {
        let literal = match self.tokens.get(self.position) {
            Some((_, Token::QuotedString(text))) => Some(text.clone()),
            Some((_, Token::Word(word))) if word.eq_ignore_ascii_case("null") => None,
            Some((_, Token::Word(word)))
                if matches!(word.as_str(), "true" | "false")
                    || crate::decimal::Decimal::parse(word).is_some() =>
            {
                Some(word.clone())
            }
            _ => return Err(self.syntax_error("expected a number or a string in quotes")),
        };
        self.position += 1;
        Ok(literal)
    }

    fn parse_operand(&mut self) -> Result<Operand, SyntaxError> {
        let word = match self.tokens.get(self.position) {
            Some((_, Token::Word(word))) => word.to_ascii_lowercase(),
            _ => {
                return Err(self.syntax_error(
                    "expected one of value, key, header, partition, offset, timestamp, size",
                ));
            }
        };
        self.position += 1;
        let operand = match word.as_str() {
            "value" => return Ok(Operand::Value(self.parse_path()?)),
            "key" => return Ok(Operand::Key(self.parse_path()?)),
            "header" | "headers" => match self.parse_path()?.as_slice() {
                [] => {
                    return Err(self.syntax_error(
                        "expected a header name, such as header.trace or header['trace-id']",
                    ));
                }
                steps => Operand::Header(steps.iter().map(step_name).collect::<Vec<_>>().join(".")),
            },
            "anywhere" => Operand::KeyValueOrHeaders,
            "partition" => Operand::Partition,
            "offset" => Operand::Offset,
            "timestamp" => Operand::Timestamp,
            "size" => Operand::Size,
            other => {
                self.position -= 1;
                return Err(self.syntax_error(format!(
                    "unknown record attribute `{other}`: to refer to a field of the record value, use value.{other}"
                )));
            }
        };
        Ok(operand)
    }

    /// Parses path steps of the form `.name`, `['name']` and `[0]`.
    fn parse_path(&mut self) -> Result<Vec<PathStep>, SyntaxError> {
        let mut path = Vec::new();
        loop {
            let is_bracket = self.consume_symbol("[");
            if !is_bracket && !self.consume_symbol(".") {
                return Ok(path);
            }
            let step = match self.tokens.get(self.position) {
                Some((_, Token::Word(word))) if is_bracket => {
                    word.parse().ok().map(PathStep::Index)
                }
                Some((_, Token::Word(word))) => Some(PathStep::Field(word.clone())),
                Some((_, Token::QuotedString(text))) => Some(PathStep::Field(text.clone())),
                _ => None,
            };
            path.push(step.ok_or_else(|| {
                self.syntax_error("expected a field name, or a number in brackets")
            })?);
            self.position += 1;
            if is_bracket && !self.consume_symbol("]") {
                return Err(self.syntax_error("`]` is missing"));
            }
        }
    }
}

fn step_name(step: &PathStep) -> String {
    match step {
        PathStep::Field(name) => name.clone(),
        PathStep::Index(index) => index.to_string(),
    }
}
