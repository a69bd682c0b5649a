//! Filter expression parser. `not` binds tighter than `and`, which binds tighter than `or`.

use super::{CompareOp, Expression, Literal, Operand, Predicate, RecordField};
use crate::json::PathStep;
use regex::bytes::{Regex, RegexBuilder};
use std::fmt;
use user_input::time::parse_time;
use user_input::units::parse_size;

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

const COMPARE_OPERATORS: [(&str, CompareOp); 8] = [
    ("==", CompareOp::Equal),
    ("=", CompareOp::Equal),
    ("!=", CompareOp::NotEqual),
    ("<>", CompareOp::NotEqual),
    ("<=", CompareOp::LessOrEqual),
    (">=", CompareOp::GreaterOrEqual),
    ("<", CompareOp::Less),
    (">", CompareOp::Greater),
];

pub(super) fn parse(text: &str) -> Result<Expression, SyntaxError> {
    let mut parser = Parser::new(text)?;

    let expression = parser.parse_or()?;
    match parser.tokens.get(parser.position) {
        None => Ok(expression),
        Some(_) => Err(parser.syntax_error("expected `and` or `or`")),
    }
}

/// Parses `key` or `value` with a path of at least one step.
pub(super) fn parse_field(text: &str) -> Result<RecordField, SyntaxError> {
    let mut parser = Parser::new(text)?;

    let field = match parser.parse_operand()? {
        Operand::Key(path) if !path.is_empty() => RecordField::Key(path),
        Operand::Value(path) if !path.is_empty() => RecordField::Value(path),
        _ => return Err(parser.syntax_error("expected a field of the key or the value")),
    };

    match parser.peek() {
        None => Ok(field),
        Some(_) => Err(parser.syntax_error("expected nothing after the field")),
    }
}

/// Splits the text into tokens, each with its starting character position.
fn tokenize(text: &str) -> Result<Vec<(usize, Token)>, SyntaxError> {
    let characters: Vec<char> = text.chars().collect();
    let mut tokens = Vec::new();
    let mut position = 0;

    while let Some(&first) = characters.get(position) {
        if first.is_whitespace() {
            position += 1;
            continue;
        }

        let (token, end) = read_token(&characters, position)?;
        tokens.push((position, token));
        position = end;
    }

    Ok(tokens)
}

/// Reads the token at `start`. Returns it with the position after it.
fn read_token(characters: &[char], start: usize) -> Result<(Token, usize), SyntaxError> {
    let rest = &characters[start..];
    let first = rest[0];

    if first == '\'' || first == '"' {
        let (text, end) = parse_quoted(characters, start)?;
        return Ok((Token::QuotedString(text), end));
    }

    if let Some(word) = leading_word(rest) {
        return Ok((Token::Word(word.iter().collect()), start + word.len()));
    }

    // `SYMBOLS` lists the longer symbols first, so `<=` is not read as `<`.
    for symbol in SYMBOLS {
        if rest.iter().copied().take(symbol.len()).eq(symbol.chars()) {
            return Ok((Token::Symbol(symbol), start + symbol.len()));
        }
    }

    Err(SyntaxError {
        position: start,
        message: format!("unexpected character `{first}`"),
    })
}

/// Returns the name, number or keyword at the start of `characters`, if there is one.
fn leading_word(characters: &[char]) -> Option<&[char]> {
    let is_number = match characters {
        ['0'..='9', ..] | ['-', '0'..='9', ..] => true,
        [first, ..] if first.is_alphabetic() || *first == '_' => false,
        _ => return None,
    };

    let continues_word = |character: &&char| match character {
        '_' | '-' => true,
        '.' | '+' => is_number,
        _ => character.is_alphanumeric(),
    };
    let length = characters.iter().take_while(continues_word).count();
    Some(&characters[..length])
}

/// Parses a quoted string, in which a doubled quote is an escaped quote. Returns it with the position after it.
fn parse_quoted(characters: &[char], start: usize) -> Result<(String, usize), SyntaxError> {
    let quote = characters[start];
    let mut text = String::new();
    let mut position = start + 1;

    while let Some(&character) = characters.get(position) {
        if character != quote {
            text.push(character);
            position += 1;
        } else if characters.get(position + 1) == Some(&quote) {
            text.push(quote);
            position += 2;
        } else {
            return Ok((text, position + 1));
        }
    }

    Err(SyntaxError {
        position: start,
        message: "unterminated string".to_owned(),
    })
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    position: usize,
    end: usize,
    depth: usize,
}

impl Parser {
    fn new(text: &str) -> Result<Parser, SyntaxError> {
        Ok(Parser {
            tokens: tokenize(text)?,
            position: 0,
            end: text.chars().count(),
            depth: 0,
        })
    }

    fn syntax_error(&self, reason: impl Into<String>) -> SyntaxError {
        let position = match self.tokens.get(self.position) {
            Some((start, _)) => *start,
            None => self.end,
        };

        SyntaxError {
            position,
            message: reason.into(),
        }
    }

    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.position).map(|(_, token)| token)
    }

    fn consume_symbol(&mut self, symbol: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Symbol(next)) if *next == symbol);
        if is_next {
            self.position += 1;
        }
        is_next
    }

    fn consume_word(&mut self, word: &str) -> bool {
        let is_next =
            matches!(self.peek(), Some(Token::Word(next)) if next.eq_ignore_ascii_case(word));
        if is_next {
            self.position += 1;
        }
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

    /// Parses a negation, an expression in parentheses, or a single condition.
    fn parse_term(&mut self) -> Result<Expression, SyntaxError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.syntax_error(format!(
                "parentheses are nested more than {MAX_DEPTH} levels deep"
            )));
        }

        let term = if self.consume_word("not") || self.consume_symbol("!") {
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
        Ok(term)
    }

    /// Parses an operand and the test that follows it, such as `value.price > 10`.
    fn parse_condition(&mut self) -> Result<Expression, SyntaxError> {
        let operand = self.parse_operand()?;

        if self.consume_word("contains") {
            let text = self.parse_literal()?.unwrap_or_default();
            return Ok(Expression::Test(operand, Predicate::contains(&text)));
        }

        if self.consume_word("matches") || self.consume_symbol("~") {
            let pattern = self.parse_pattern()?;
            return Ok(Expression::Test(operand, Predicate::Matches(pattern)));
        }

        let op = self.parse_compare_op()?;
        if let Some(text) = self.parse_literal()? {
            let text = self.convert_for(&operand, text)?;
            let predicate = Predicate::Compare(op, Literal::new(&text));
            return Ok(Expression::Test(operand, predicate));
        }

        // `parse_literal` returned `None`, so the literal is `null`.
        let is_null = Expression::Test(operand, Predicate::IsNull);
        match op {
            CompareOp::Equal => Ok(is_null),
            CompareOp::NotEqual => Ok(Expression::Not(Box::new(is_null))),
            _ => Err(self.syntax_error("null can only be compared with = or !=")),
        }
    }

    /// Converts the literal that was just parsed to a number if `operand` is one. A comparison as text would give a
    /// wrong result without an error.
    fn convert_for(&mut self, operand: &Operand, text: String) -> Result<String, SyntaxError> {
        if decimal::DecimalLiteral::parse_json_like(&text).is_some() {
            return Ok(text);
        }

        let number = match operand {
            Operand::Key(_)
            | Operand::Value(_)
            | Operand::Header(_)
            | Operand::KeyValueOrHeaders => return Ok(text),
            Operand::Timestamp => parse_time(&text).map_err(|error| error.to_string()),
            Operand::Size => parse_size::<i64>(&text).map_err(|error| error.to_string()),
            Operand::Partition | Operand::Offset => text
                .trim()
                .parse()
                .map_err(|_| "expected a number".to_owned()),
        };

        number.map(|number| number.to_string()).map_err(|reason| {
            // Step back, so that the error points at the literal.
            self.position -= 1;
            self.syntax_error(reason)
        })
    }

    fn parse_pattern(&mut self) -> Result<Regex, SyntaxError> {
        let pattern_position = self.position;
        let pattern = self.parse_literal()?.unwrap_or_default();

        match RegexBuilder::new(&pattern)
            .size_limit(PATTERN_BYTES_MAX)
            .build()
        {
            Ok(regex) => Ok(regex),
            Err(error) => {
                self.position = pattern_position;
                Err(self.syntax_error(format!("invalid pattern: {error}")))
            }
        }
    }

    fn parse_compare_op(&mut self) -> Result<CompareOp, SyntaxError> {
        for (symbol, op) in COMPARE_OPERATORS {
            if self.consume_symbol(symbol) {
                return Ok(op);
            }
        }

        Err(self.syntax_error("expected one of = != < <= > >= contains matches"))
    }

    /// Parses a string, number or boolean. Returns `None` for null.
    fn parse_literal(&mut self) -> Result<Option<String>, SyntaxError> {
        let literal = match self.peek() {
            Some(Token::QuotedString(text)) => Some(text.clone()),
            Some(Token::Word(word)) if word.eq_ignore_ascii_case("null") => None,
            Some(Token::Word(word)) if is_boolean_or_number(word) => Some(word.clone()),
            _ => return Err(self.syntax_error("expected a number or a string in quotes")),
        };

        self.position += 1;
        Ok(literal)
    }

    /// Parses the name of a record attribute, with its path if it can have one.
    fn parse_operand(&mut self) -> Result<Operand, SyntaxError> {
        let Some(Token::Word(word)) = self.peek() else {
            return Err(self.syntax_error(
                "expected one of value, key, header, partition, offset, timestamp, size",
            ));
        };
        let attribute = word.to_ascii_lowercase();
        self.position += 1;

        match attribute.as_str() {
            "value" => self.parse_path().map(Operand::Value),
            "key" => self.parse_path().map(Operand::Key),
            "header" | "headers" => self.parse_header_name().map(Operand::Header),
            "anywhere" => Ok(Operand::KeyValueOrHeaders),
            "partition" => Ok(Operand::Partition),
            "offset" => Ok(Operand::Offset),
            "timestamp" => Ok(Operand::Timestamp),
            "size" => Ok(Operand::Size),
            other => {
                // Step back, so that the error points at the unknown word.
                self.position -= 1;
                Err(self.syntax_error(format!(
                    "unknown record attribute `{other}`: to refer to a field of the record value, use value.{other}"
                )))
            }
        }
    }

    /// Parses a path as a header name, in which dots are ordinary characters.
    fn parse_header_name(&mut self) -> Result<String, SyntaxError> {
        let steps = self.parse_path()?;
        if steps.is_empty() {
            return Err(self.syntax_error(
                "expected a header name, such as header.trace or header['trace-id']",
            ));
        }

        Ok(steps.iter().map(step_name).collect::<Vec<_>>().join("."))
    }

    /// Parses path steps of the form `.name`, `['name']` and `[0]`.
    fn parse_path(&mut self) -> Result<Vec<PathStep>, SyntaxError> {
        let mut path = Vec::new();

        loop {
            let is_bracket = self.consume_symbol("[");
            if !is_bracket && !self.consume_symbol(".") {
                return Ok(path);
            }

            let step = match self.peek() {
                Some(Token::Word(word)) if is_bracket => word.parse().ok().map(PathStep::Index),
                Some(Token::Word(name) | Token::QuotedString(name)) => {
                    Some(PathStep::Field(name.clone()))
                }
                _ => None,
            };
            let Some(step) = step else {
                return Err(self.syntax_error("expected a field name, or a number in brackets"));
            };
            path.push(step);
            self.position += 1;

            if is_bracket && !self.consume_symbol("]") {
                return Err(self.syntax_error("`]` is missing"));
            }
        }
    }
}

fn is_boolean_or_number(word: &str) -> bool {
    matches!(word, "true" | "false") || decimal::DecimalLiteral::parse_json_like(word).is_some()
}

fn step_name(step: &PathStep) -> String {
    match step {
        PathStep::Field(name) => name.clone(),
        PathStep::Index(index) => index.to_string(),
    }
}
