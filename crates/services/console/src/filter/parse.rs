//! Filter expression parser. `not` binds tighter than `and`, which binds tighter than `or`.

use super::{Compare, Expression, Literal, Operand, Test};
use crate::json::Step;
use regex::bytes::RegexBuilder;
use std::fmt;

/// Maximum nesting depth of parentheses and `not`.
const DEPTH_MAX: usize = 64;
/// Maximum size of a compiled regex, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
const EXAMPLE: &str = "an expression looks like: value.price > 10 and key contains 'abc'";

/// A syntax error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    /// The zero-based character position.
    pub(crate) at: usize,
    pub(crate) why: String,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at character {}: {}; {EXAMPLE}", self.at + 1, self.why)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// A name, a number or a keyword.
    Word(String),
    Text(String),
    Sign(&'static str),
}

const SIGNS: [&str; 18] =
    ["==", "!=", "<>", "<=", ">=", "&&", "||", "=", "<", ">", "~", "!", "(", ")", "[", "]", ".", ","];

pub(super) fn parse(text: &str) -> Result<Expression, Refused> {
    let (tokens, end) = (tokens(text)?, text.chars().count());
    let mut parser = Parser { tokens, at: 0, end, depth: 0 };
    let expression = parser.any()?;
    match parser.tokens.get(parser.at) {
        None => Ok(expression),
        Some(_) => Err(parser.refused("expected `and` or `or`")),
    }
}

/// Splits the text into tokens, each with its starting character position.
fn tokens(text: &str) -> Result<Vec<(usize, Token)>, Refused> {
    let characters: Vec<char> = text.chars().collect();
    let (mut at, mut tokens) = (0, Vec::new());
    while let Some(&first) = characters.get(at) {
        let begin = at;
        let is_number =
            first.is_ascii_digit() || (first == '-' && characters.get(at + 1).is_some_and(char::is_ascii_digit));
        let token = if first.is_whitespace() {
            at += 1;
            continue;
        } else if first == '\'' || first == '"' {
            let (text, after) = quoted(&characters, at)?;
            at = after;
            Token::Text(text)
        } else if is_number || first.is_alphabetic() || first == '_' {
            let is_part = |one: &char| {
                one.is_alphanumeric() || matches!(one, '_' | '-') || (is_number && matches!(one, '.' | '+'))
            };
            at += characters[at..].iter().take_while(|one| is_part(one)).count();
            Token::Word(characters[begin..at].iter().collect())
        } else {
            let begins = |sign: &&&str| sign.chars().enumerate().all(|(i, one)| characters.get(at + i) == Some(&one));
            let sign = SIGNS.iter().find(begins);
            let why = || format!("unexpected character `{first}`");
            let sign = sign.ok_or_else(|| Refused { at: begin, why: why() })?;
            at += sign.len();
            Token::Sign(sign)
        };
        tokens.push((begin, token));
    }
    Ok(tokens)
}

/// Parses a quoted string, in which a doubled quote is an escaped quote. Returns it with the position after it.
fn quoted(characters: &[char], begin: usize) -> Result<(String, usize), Refused> {
    let (quote, mut at, mut text) = (characters[begin], begin + 1, String::new());
    loop {
        match characters.get(at) {
            Some(one) if *one != quote => text.push(*one),
            Some(_) if characters.get(at + 1) == Some(&quote) => {
                text.push(quote);
                at += 1;
            }
            Some(_) => return Ok((text, at + 1)),
            None => return Err(Refused { at: begin, why: "a string has no ending quote".to_owned() }),
        }
        at += 1;
    }
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    at: usize,
    end: usize,
    depth: usize,
}

impl Parser {
    fn refused(&self, why: impl Into<String>) -> Refused {
        Refused { at: self.tokens.get(self.at).map_or(self.end, |(at, _)| *at), why: why.into() }
    }

    fn takes_sign(&mut self, sign: &str) -> bool {
        let is_next = matches!(self.tokens.get(self.at), Some((_, Token::Sign(next))) if *next == sign);
        self.at += usize::from(is_next);
        is_next
    }

    fn takes_word(&mut self, word: &str) -> bool {
        let is_next =
            matches!(self.tokens.get(self.at), Some((_, Token::Word(next))) if next.eq_ignore_ascii_case(word));
        self.at += usize::from(is_next);
        is_next
    }

    fn any(&mut self) -> Result<Expression, Refused> {
        let mut any = vec![self.all()?];
        while self.takes_word("or") || self.takes_sign("||") {
            any.push(self.all()?);
        }
        Ok(if any.len() == 1 { any.remove(0) } else { Expression::Any(any) })
    }

    fn all(&mut self) -> Result<Expression, Refused> {
        let mut all = vec![self.one()?];
        while self.takes_word("and") || self.takes_sign("&&") {
            all.push(self.one()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Expression::All(all) })
    }

    fn one(&mut self) -> Result<Expression, Refused> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.refused(format!("parentheses are nested more than {DEPTH_MAX} levels deep")));
        }
        let one = if self.takes_word("not") || self.takes_sign("!") {
            Expression::Not(Box::new(self.one()?))
        } else if self.takes_sign("(") {
            let inner = self.any()?;
            if !self.takes_sign(")") {
                return Err(self.refused("`)` is missing"));
            }
            inner
        } else {
            self.test()?
        };
        self.depth -= 1;
        Ok(one)
    }

    fn test(&mut self) -> Result<Expression, Refused> {
        let operand = self.operand()?;
        if self.takes_word("contains") {
            let text = self.literal()?.unwrap_or_default();
            return Ok(Expression::Test(operand, Test::contains(&text)));
        }
        if self.takes_word("matches") || self.takes_sign("~") {
            let at = self.at;
            let pattern = self.literal()?.unwrap_or_default();
            let built = RegexBuilder::new(&pattern).size_limit(PATTERN_BYTES_MAX).build();
            return built.map(|pattern| Expression::Test(operand, Test::Matches(pattern))).map_err(|error| {
                self.at = at;
                self.refused(format!("invalid pattern: {error}"))
            });
        }
        let signs = [
            ("==", Compare::Equal),
            ("=", Compare::Equal),
            ("!=", Compare::NotEqual),
            ("<>", Compare::NotEqual),
            ("<=", Compare::LessOrEqual),
            (">=", Compare::GreaterOrEqual),
            ("<", Compare::Less),
            (">", Compare::Greater),
        ];
        let Some((_, how)) = signs.into_iter().find(|(sign, _)| self.takes_sign(sign)) else {
            return Err(self.refused("expected one of = != < <= > >= contains matches"));
        };
        match (self.literal()?, how) {
            (Some(text), how) => Ok(Expression::Test(operand, Test::Compare(how, Literal::new(&text)))),
            (None, Compare::Equal) => Ok(Expression::Test(operand, Test::IsNull)),
            (None, Compare::NotEqual) => Ok(Expression::Not(Box::new(Expression::Test(operand, Test::IsNull)))),
            (None, _) => Err(self.refused("null is only compared with = or !=")),
        }
    }

    /// Parses a string, number or boolean. Returns `None` for null.
    fn literal(&mut self) -> Result<Option<String>, Refused> {
        let literal = match self.tokens.get(self.at) {
            Some((_, Token::Text(text))) => Some(text.clone()),
            Some((_, Token::Word(word))) if word.eq_ignore_ascii_case("null") => None,
            Some((_, Token::Word(word)))
                if matches!(word.as_str(), "true" | "false") || crate::number::Number::parse(word).is_some() =>
            {
                Some(word.clone())
            }
            _ => return Err(self.refused("expected a number or a string in quotes")),
        };
        self.at += 1;
        Ok(literal)
    }

    fn operand(&mut self) -> Result<Operand, Refused> {
        let word = match self.tokens.get(self.at) {
            Some((_, Token::Word(word))) => word.to_ascii_lowercase(),
            _ => return Err(self.refused("one of value, key, header, partition, offset, timestamp, size is missing")),
        };
        self.at += 1;
        let operand = match word.as_str() {
            "value" => return Ok(Operand::Value(self.path()?)),
            "key" => return Ok(Operand::Key(self.path()?)),
            "header" | "headers" => match self.path()?.as_slice() {
                [] => return Err(self.refused("a header has a name: header.trace or header['trace-id']")),
                steps => Operand::Header(steps.iter().map(step_name).collect::<Vec<_>>().join(".")),
            },
            "anywhere" => Operand::Anywhere,
            "partition" => Operand::Partition,
            "offset" => Operand::Offset,
            "timestamp" => Operand::Timestamp,
            "size" => Operand::Size,
            other => {
                self.at -= 1;
                return Err(self.refused(format!("`{other}` is not part of a record: use value.{other} for a field")));
            }
        };
        Ok(operand)
    }

    /// Parses path steps of the form `.name`, `['name']` and `[0]`.
    fn path(&mut self) -> Result<Vec<Step>, Refused> {
        let mut path = Vec::new();
        loop {
            let is_bracket = self.takes_sign("[");
            if !is_bracket && !self.takes_sign(".") {
                return Ok(path);
            }
            let step = match self.tokens.get(self.at) {
                Some((_, Token::Word(word))) if is_bracket => word.parse().ok().map(Step::Index),
                Some((_, Token::Word(word))) => Some(Step::Field(word.clone())),
                Some((_, Token::Text(text))) => Some(Step::Field(text.clone())),
                _ => None,
            };
            path.push(step.ok_or_else(|| self.refused("the name of a field, or a number in brackets, is missing"))?);
            self.at += 1;
            if is_bracket && !self.takes_sign("]") {
                return Err(self.refused("`]` is missing"));
            }
        }
    }
}

fn step_name(step: &Step) -> String {
    match step {
        Step::Field(name) => name.clone(),
        Step::Index(index) => index.to_string(),
    }
}
