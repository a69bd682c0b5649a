//! Pratt parser for expressions.

use crate::ast::{Binary, Expression, Kind};
use crate::decimal::Decimal;
use crate::error::{Result, refuse};
use crate::lexer;
use crate::parser::Parser;

/// Maximum height of an expression tree. In a chain of operators, each one adds a level.
const HEIGHT_MAX: u32 = 200;

/// Operator precedence, from lowest to highest.
const OR: u8 = 1;
const AND: u8 = 2;
const NOT: u8 = 3;
const COMPARE: u8 = 4;
const CONCAT: u8 = 5;
const ADD: u8 = 6;
const MULTIPLY: u8 = 7;
const SIGN: u8 = 8;

fn binary(token: &lexer::Kind) -> Option<(Binary, u8)> {
    Some(match token {
        lexer::Kind::Word(word) => match word.as_str() {
            "OR" => (Binary::Or, OR),
            "AND" => (Binary::And, AND),
            _ => return None,
        },
        lexer::Kind::Symbol(symbol) => match *symbol {
            "=" => (Binary::Equal, COMPARE),
            "<>" | "!=" => (Binary::NotEqual, COMPARE),
            "<" => (Binary::Less, COMPARE),
            "<=" => (Binary::LessOrEqual, COMPARE),
            ">" => (Binary::Greater, COMPARE),
            ">=" => (Binary::GreaterOrEqual, COMPARE),
            "||" => (Binary::Concat, CONCAT),
            "+" => (Binary::Add, ADD),
            "-" => (Binary::Subtract, ADD),
            "*" => (Binary::Multiply, MULTIPLY),
            "/" => (Binary::Divide, MULTIPLY),
            "%" => (Binary::Remainder, MULTIPLY),
            _ => return None,
        },
        _ => return None,
    })
}

impl Parser {
    /// Parses an expression.
    pub(crate) fn expression(&mut self) -> Result<Expression> {
        self.bound(0)
    }

    /// Parses an expression whose operators have a higher precedence than `over`.
    fn bound(&mut self, over: u8) -> Result<Expression> {
        self.deeper()?;
        let outer = std::mem::take(&mut self.height);
        let mut left = self.prefix()?;
        loop {
            self.higher()?;
            if over < COMPARE
                && let Some(test) = self.test(&left)?
            {
                left = test;
                continue;
            }
            let Some((operator, strength)) = binary(self.kind()).filter(|(_, strength)| *strength > over) else {
                break;
            };
            let at = self.at();
            self.advance();
            let right = self.bound(strength)?;
            left = match operator {
                Binary::And | Binary::Or => self.conditions(operator, strength, vec![(at, left), (at, right)])?,
                _ => Expression { at, kind: Kind::Binary(operator, Box::new(left), Box::new(right)) },
            };
        }
        self.height = self.height.max(outer);
        self.depth -= 1;
        Ok(left)
    }

    /// Records that the expression parsed so far is nested one level deeper, and checks the height limit.
    fn higher(&mut self) -> Result<()> {
        self.height += 1;
        match self.height > HEIGHT_MAX {
            true => refuse(self.at(), "this expression is too long; split it into several columns or queries"),
            false => Ok(()),
        }
    }

    /// Parses the rest of an `AND` or `OR` chain into a balanced tree, because generated SQL can contain thousands of
    /// conditions.
    fn conditions(&mut self, operator: Binary, strength: u8, mut all: Vec<(usize, Expression)>) -> Result<Expression> {
        while binary(self.kind()).is_some_and(|(next, _)| next == operator) {
            let at = self.at();
            self.advance();
            all.push((at, self.bound(strength)?));
        }
        fn halved(operator: Binary, mut all: Vec<(usize, Expression)>) -> Expression {
            let right = all.split_off(all.len().div_ceil(2));
            match right.first() {
                Some(&(at, _)) => {
                    let [left, right] = [all, right].map(|side| Box::new(halved(operator, side)));
                    Expression { at, kind: Kind::Binary(operator, left, right) }
                }
                None => all.pop().expect("an operator chain has at least one operand").1,
            }
        }
        self.height += all.len().ilog2();
        Ok(halved(operator, all))
    }

    fn prefix(&mut self) -> Result<Expression> {
        let at = self.at();
        if self.word("NOT") {
            return Ok(Expression { at, kind: Kind::Not(Box::new(self.bound(NOT)?)) });
        }
        if self.symbol("-") {
            if let lexer::Kind::Integer(_) | lexer::Kind::Decimal(_) | lexer::Kind::Float(_) = self.kind() {
                let kind = self.number("-")?;
                return self.suffix(Expression { at, kind });
            }
            return Ok(Expression { at, kind: Kind::Negate(Box::new(self.bound(SIGN)?)) });
        }
        if self.symbol("+") {
            return self.bound(SIGN);
        }
        let value = self.primary()?;
        self.suffix(value)
    }

    /// Parses a `BETWEEN`, `IN`, `LIKE` or `IS` predicate, if one follows.
    fn test(&mut self, left: &Expression) -> Result<Option<Expression>> {
        let at = self.at();
        let value = || Box::new(left.clone());
        if self.word("IS") {
            let is_not = self.word("NOT");
            let kind = if self.word("NULL") {
                Kind::IsNull(value())
            } else if self.words(&["DISTINCT", "FROM"]) {
                let other = Box::new(self.bound(COMPARE)?);
                let operator = if is_not { Binary::NotDistinct } else { Binary::Distinct };
                return Ok(Some(Expression { at, kind: Kind::Binary(operator, value(), other) }));
            } else {
                return self.wanted("NULL or DISTINCT FROM");
            };
            return Ok(Some(negated(Expression { at, kind }, is_not)));
        }
        let is_not = self.is_word("NOT") && ["BETWEEN", "IN", "LIKE"].iter().any(|word| self.is_word_after(1, word));
        if is_not {
            self.advance();
        }
        let kind = if self.word("BETWEEN") {
            let low = Box::new(self.bound(COMPARE)?);
            self.need_word("AND")?;
            Kind::Between { value: value(), low, high: Box::new(self.bound(COMPARE)?) }
        } else if self.word("IN") {
            let list = match self.query_in_brackets()? {
                Some(query) => vec![query],
                None => self.in_brackets(Parser::expression)?,
            };
            if list.is_empty() {
                return refuse(at, "IN requires at least one value, as in IN (1, 2)");
            }
            Kind::In { value: value(), list }
        } else if self.word("LIKE") {
            let pattern = Box::new(self.bound(COMPARE)?);
            let escape = match self.word("ESCAPE") {
                true => Some(self.escape()?),
                false => None,
            };
            Kind::Like { value: value(), pattern, escape }
        } else {
            return Ok(None);
        };
        Ok(Some(negated(Expression { at, kind }, is_not)))
    }

    fn escape(&mut self) -> Result<char> {
        let at = self.at();
        let text = self.text("the escape character")?;
        let mut letters = text.chars();
        match (letters.next(), letters.next()) {
            (Some(letter), None) => Ok(letter),
            _ => refuse(at, "ESCAPE must be a single character"),
        }
    }

    /// Parses indexing, field access and `::type` casts after a value.
    fn suffix(&mut self, mut value: Expression) -> Result<Expression> {
        loop {
            let at = self.at();
            self.higher()?;
            let kind = if self.symbol("[") {
                let index = self.expression()?;
                self.need_symbol("]")?;
                Kind::Index(Box::new(value), Box::new(index))
            } else if self.is_symbol("->") && *self.kind_after(1) != lexer::Kind::Symbol("*") {
                self.advance();
                Kind::Field(Box::new(value), self.field()?)
            } else if self.symbol("::") {
                Kind::Cast(Box::new(value), self.type_name()?)
            } else {
                break;
            };
            value = Expression { at, kind };
        }
        Ok(value)
    }

    /// Parses `(SELECT ..)`, if it comes next.
    fn query_in_brackets(&mut self) -> Result<Option<Expression>> {
        let at = self.at();
        let is_query = ["SELECT", "WITH"].iter().any(|word| self.is_word_after(1, word));
        if !self.is_symbol("(") || !is_query {
            return Ok(None);
        }
        self.advance();
        let query = self.query()?;
        self.need_symbol(")")?;
        Ok(Some(Expression { at, kind: Kind::Query(Box::new(query)) }))
    }

    /// Parses a field name, which may be a keyword.
    fn field(&mut self) -> Result<String> {
        match self.kind().clone() {
            lexer::Kind::Word(name) | lexer::Kind::Quoted(name) => {
                self.advance();
                Ok(name)
            }
            _ => self.wanted("a field name"),
        }
    }

    fn primary(&mut self) -> Result<Expression> {
        let at = self.at();
        let kind = match self.kind().clone() {
            lexer::Kind::Integer(_) | lexer::Kind::Decimal(_) | lexer::Kind::Float(_) => self.number("")?,
            lexer::Kind::Text(text) => {
                self.advance();
                Kind::Text(text)
            }
            lexer::Kind::Symbol("(") => match self.lambda_in_brackets() {
                None if ["SELECT", "WITH"].iter().any(|word| self.is_word_after(1, word)) => {
                    return self.query_in_brackets()?.map_or_else(|| self.wanted("a value"), Ok);
                }
                Some(names) => Kind::Lambda { names, body: Box::new(self.expression()?) },
                None => {
                    self.advance();
                    let inner = self.expression()?;
                    self.need_symbol(")")?;
                    return Ok(inner);
                }
            },
            lexer::Kind::Word(word) => match self.keyword(&word)? {
                Some(kind) => kind,
                None => self.named()?,
            },
            lexer::Kind::Quoted(_) => self.named()?,
            _ => return self.wanted("a value"),
        };
        Ok(Expression { at, kind })
    }

    /// Parses the lambda parameters `(x, y) =>`. Consumes nothing if something else comes next.
    fn lambda_in_brackets(&mut self) -> Option<Vec<String>> {
        let (mut names, mut at) = (Vec::new(), 1);
        loop {
            let (lexer::Kind::Word(name) | lexer::Kind::Quoted(name)) = self.kind_after(at) else { return None };
            names.push(name.clone());
            at += 2;
            match self.kind_after(at - 1) {
                lexer::Kind::Symbol(",") => {}
                lexer::Kind::Symbol(")") if *self.kind_after(at) == lexer::Kind::Symbol("=>") => break,
                _ => return None,
            }
        }
        (0..=at).for_each(|_| drop(self.advance()));
        Some(names)
    }

    /// Parses an expression that starts with a keyword.
    fn keyword(&mut self, word: &str) -> Result<Option<Kind>> {
        let next = self.kind_after(1).clone();
        let opens = |symbol| next == lexer::Kind::Symbol(symbol);
        Ok(Some(match word {
            "NULL" | "TRUE" | "FALSE" => {
                self.advance();
                if word == "NULL" { Kind::Null } else { Kind::Boolean(word == "TRUE") }
            }
            "CASE" => {
                self.advance();
                self.case()?
            }
            "CAST" => {
                self.advance();
                self.need_symbol("(")?;
                let value = Box::new(self.expression()?);
                self.need_word("AS")?;
                let to = self.type_name()?;
                self.need_symbol(")")?;
                Kind::Cast(value, to)
            }
            "ARRAY" if opens("[") => {
                self.advance();
                self.advance();
                let mut items = Vec::new();
                while !self.symbol("]") {
                    if !items.is_empty() {
                        self.need_symbol(",")?;
                    }
                    items.push(self.expression()?);
                }
                Kind::Array(items)
            }
            "MAP" if opens("(") => {
                self.advance();
                Kind::Map(self.in_brackets(|parser| {
                    let key = parser.expression()?;
                    parser.need_symbol(":=")?;
                    Ok((key, parser.expression()?))
                })?)
            }
            "STRUCT" if opens("(") => {
                self.advance();
                Kind::Struct(self.in_brackets(|parser| {
                    let name = parser.field()?;
                    parser.need_symbol(":=")?;
                    Ok((name, parser.expression()?))
                })?)
            }
            _ => return Ok(None),
        }))
    }

    fn case(&mut self) -> Result<Kind> {
        let operand = if self.is_word("WHEN") { None } else { Some(Box::new(self.expression()?)) };
        let mut whens = Vec::new();
        while self.word("WHEN") {
            let when = self.expression()?;
            self.need_word("THEN")?;
            whens.push((when, self.expression()?));
        }
        if whens.is_empty() {
            return self.wanted("WHEN");
        }
        let otherwise = if self.word("ELSE") { Some(Box::new(self.expression()?)) } else { None };
        self.need_word("END")?;
        Ok(Kind::Case { operand, whens, otherwise })
    }

    /// Parses a column reference, a function call or a single-parameter lambda.
    fn named(&mut self) -> Result<Kind> {
        if *self.kind_after(1) == lexer::Kind::Symbol("(") {
            let name = self.field()?;
            return self.call(name);
        }
        let name = self.name("a value")?.text;
        if self.symbol("=>") {
            return Ok(Kind::Lambda { names: vec![name], body: Box::new(self.expression()?) });
        }
        if self.is_symbol(".") {
            self.advance();
            return Ok(Kind::Column { table: Some(name), name: self.field()? });
        }
        Ok(Kind::Column { table: None, name })
    }

    fn call(&mut self, name: String) -> Result<Kind> {
        if *self.kind_after(1) == lexer::Kind::Symbol("*") && *self.kind_after(2) == lexer::Kind::Symbol(")") {
            (0..3).for_each(|_| drop(self.advance()));
            return Ok(Kind::Call { name, arguments: Vec::new(), star: true });
        }
        let mut is_distinct = false;
        let arguments = self.in_brackets(|parser| {
            is_distinct |= parser.word("DISTINCT");
            parser.expression()
        })?;
        let name = if is_distinct { format!("{name}_DISTINCT") } else { name };
        Ok(Kind::Call { name, arguments, star: false })
    }

    fn number(&mut self, sign: &str) -> Result<Kind> {
        let at = self.at();
        Ok(match self.advance() {
            lexer::Kind::Integer(digits) => match format!("{sign}{digits}").parse::<i64>() {
                Ok(number) => i32::try_from(number).map_or(Kind::BigInt(number), Kind::Int),
                Err(_) => {
                    return refuse(at, "this is too large for a BIGINT; write it as 'text' or with a decimal point");
                }
            },
            lexer::Kind::Decimal(digits) => match Decimal::parse(&format!("{sign}{digits}")) {
                Some(number) => Kind::Decimal(number),
                None => return refuse(at, "a DECIMAL has at most 38 digits"),
            },
            lexer::Kind::Float(digits) => match format!("{sign}{digits}").parse::<f64>() {
                Ok(number) if number.is_finite() => Kind::Double(number),
                _ => return refuse(at, "this is too large for a DOUBLE"),
            },
            _ => return self.wanted("a number"),
        })
    }

    /// Parses a parenthesized list with at least one comma, such as `(a, b)` after `GROUP BY`.
    pub(crate) fn list_in_brackets(&mut self) -> Result<Option<Vec<Expression>>> {
        if !self.is_symbol("(") {
            return Ok(None);
        }
        let (mut depth, mut at, mut has_comma) = (0, 0, false);
        loop {
            match self.kind_after(at) {
                lexer::Kind::Symbol("(" | "[") => depth += 1,
                lexer::Kind::Symbol(")" | "]") => depth -= 1,
                lexer::Kind::Symbol(",") if depth == 1 => has_comma = true,
                lexer::Kind::End => return Ok(None),
                _ => {}
            }
            at += 1;
            if depth == 0 {
                break;
            }
        }
        if has_comma { self.in_brackets(Parser::expression).map(Some) } else { Ok(None) }
    }
}

fn negated(test: Expression, is_not: bool) -> Expression {
    if is_not { Expression { at: test.at, kind: Kind::Not(Box::new(test)) } } else { test }
}
