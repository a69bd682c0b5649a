//! Pratt parser for expressions.

use crate::ast::{BinaryOp, Expression, ExpressionKind};
use crate::decimal::Decimal;
use crate::error::{Result, error_at};
use crate::lexer;
use crate::parser::Parser;

mod standard;

/// Maximum height of an expression tree. In a chain of operators, each one adds a level.
const MAX_EXPR_TREE_HEIGHT: u32 = 200;

/// Operator precedence, from lowest to highest.
const PREC_OR: u8 = 1;
const PREC_AND: u8 = 2;
const PREC_NOT: u8 = 3;
const PREC_COMPARE: u8 = 4;
const PREC_CONCAT: u8 = 5;
const PREC_ADD: u8 = 6;
const PREC_MULTIPLY: u8 = 7;
const PREC_SIGN: u8 = 8;

fn binary_operator(token: &lexer::TokenType) -> Option<(BinaryOp, u8)> {
    Some(match token {
        lexer::TokenType::Word(word) => match word.as_str() {
            "OR" => (BinaryOp::Or, PREC_OR),
            "AND" => (BinaryOp::And, PREC_AND),
            _ => return None,
        },
        lexer::TokenType::Symbol(symbol) => match *symbol {
            "=" => (BinaryOp::Equal, PREC_COMPARE),
            "<>" | "!=" => (BinaryOp::NotEqual, PREC_COMPARE),
            "<" => (BinaryOp::Less, PREC_COMPARE),
            "<=" => (BinaryOp::LessOrEqual, PREC_COMPARE),
            ">" => (BinaryOp::Greater, PREC_COMPARE),
            ">=" => (BinaryOp::GreaterOrEqual, PREC_COMPARE),
            "||" => (BinaryOp::Concat, PREC_CONCAT),
            "+" => (BinaryOp::Add, PREC_ADD),
            "-" => (BinaryOp::Subtract, PREC_ADD),
            "*" => (BinaryOp::Multiply, PREC_MULTIPLY),
            "/" => (BinaryOp::Divide, PREC_MULTIPLY),
            "%" => (BinaryOp::Remainder, PREC_MULTIPLY),
            _ => return None,
        },
        _ => return None,
    })
}

impl Parser {
    /// Parses an expression.
    pub(crate) fn parse_expression(&mut self) -> Result<Expression> {
        self.parse_with_precedence(0)
    }

    /// Parses an expression whose operators have a higher precedence than `min_precedence`.
    fn parse_with_precedence(&mut self, min_precedence: u8) -> Result<Expression> {
        self.enter_nested()?;
        let outer = std::mem::take(&mut self.expr_tree_height);
        let mut left = self.parse_prefix()?;
        loop {
            self.increment_height()?;
            if min_precedence < PREC_COMPARE
                && let Some(test) = self.parse_predicate(&left)?
            {
                left = test;
                continue;
            }
            let Some((operator, strength)) =
                binary_operator(self.peek()).filter(|(_, strength)| *strength > min_precedence)
            else {
                break;
            };
            let pos = self.token_pos();
            self.advance();
            let right = self.parse_with_precedence(strength)?;
            left = match operator {
                BinaryOp::And | BinaryOp::Or => {
                    self.parse_logical_chain(operator, strength, vec![(pos, left), (pos, right)])?
                }
                _ => Expression {
                    pos,
                    kind: ExpressionKind::Binary(operator, Box::new(left), Box::new(right)),
                },
            };
        }
        self.expr_tree_height = self.expr_tree_height.max(outer);
        self.depth -= 1;
        Ok(left)
    }

    /// Adds one level to the height of the expression tree being parsed, and fails if the height limit is exceeded.
    fn increment_height(&mut self) -> Result<()> {
        self.expr_tree_height += 1;
        match self.expr_tree_height > MAX_EXPR_TREE_HEIGHT {
            true => error_at(
                self.token_pos(),
                "this expression is too long; split it into several columns or queries",
            ),
            false => Ok(()),
        }
    }

    /// Parses the rest of an `AND` or `OR` chain into a balanced tree, because generated SQL can contain thousands of
    /// conditions.
    fn parse_logical_chain(
        &mut self,
        operator: BinaryOp,
        strength: u8,
        mut all: Vec<(usize, Expression)>,
    ) -> Result<Expression> {
        while binary_operator(self.peek()).is_some_and(|(next, _)| next == operator) {
            let pos = self.token_pos();
            self.advance();
            all.push((pos, self.parse_with_precedence(strength)?));
        }
        fn build_balanced_tree(
            operator: BinaryOp,
            mut all: Vec<(usize, Expression)>,
        ) -> Expression {
            let right = all.split_off(all.len().div_ceil(2));
            match right.first() {
                Some(&(pos, _)) => {
                    let [left, right] =
                        [all, right].map(|side| Box::new(build_balanced_tree(operator, side)));
                    Expression {
                        pos,
                        kind: ExpressionKind::Binary(operator, left, right),
                    }
                }
                None => {
                    all.pop()
                        .expect("an operator chain has at least one operand")
                        .1
                }
            }
        }
        self.expr_tree_height += all.len().ilog2();
        Ok(build_balanced_tree(operator, all))
    }

    fn parse_prefix(&mut self) -> Result<Expression> {
        let pos = self.token_pos();
        if self.eat_word("NOT") {
            return Ok(Expression {
                pos,
                kind: ExpressionKind::Not(Box::new(self.parse_with_precedence(PREC_NOT)?)),
            });
        }
        if self.eat_symbol("-") {
            if let lexer::TokenType::Integer(_)
            | lexer::TokenType::Decimal(_)
            | lexer::TokenType::Float(_) = self.peek()
            {
                let kind = self.parse_number("-")?;
                return self.parse_postfix(Expression { pos, kind });
            }
            return Ok(Expression {
                pos,
                kind: ExpressionKind::Negate(Box::new(self.parse_with_precedence(PREC_SIGN)?)),
            });
        }
        if self.eat_symbol("+") {
            return self.parse_with_precedence(PREC_SIGN);
        }
        let value = self.parse_primary()?;
        self.parse_postfix(value)
    }

    /// Parses a `BETWEEN`, `IN`, `LIKE` or `IS` predicate, if one follows.
    fn parse_predicate(&mut self, left: &Expression) -> Result<Option<Expression>> {
        let pos = self.token_pos();
        let value = || Box::new(left.clone());
        if self.eat_word("IS") {
            let is_not = self.eat_word("NOT");
            let kind = if self.eat_word("NULL") {
                ExpressionKind::IsNull(value())
            } else if self.eat_words(&["DISTINCT", "FROM"]) {
                let other = Box::new(self.parse_with_precedence(PREC_COMPARE)?);
                let operator = if is_not {
                    BinaryOp::IsNotDistinctFrom
                } else {
                    BinaryOp::IsDistinctFrom
                };
                return Ok(Some(Expression {
                    pos,
                    kind: ExpressionKind::Binary(operator, value(), other),
                }));
            } else {
                return self.expected_token_error("NULL or DISTINCT FROM");
            };
            return Ok(Some(negate_if(Expression { pos, kind }, is_not)));
        }
        let is_not = self.next_is_word("NOT")
            && ["BETWEEN", "IN", "LIKE"]
                .iter()
                .any(|word| self.nth_is_word(1, word));
        if is_not {
            self.advance();
        }
        let kind = if self.eat_word("BETWEEN") {
            let low = Box::new(self.parse_with_precedence(PREC_COMPARE)?);
            self.expect_word("AND")?;
            ExpressionKind::Between {
                value: value(),
                low,
                high: Box::new(self.parse_with_precedence(PREC_COMPARE)?),
            }
        } else if self.eat_word("IN") {
            let list = match self.parse_subquery()? {
                Some(query) => vec![query],
                None => self.parse_parenthesized_list(Parser::parse_expression)?,
            };
            if list.is_empty() {
                return error_at(pos, "IN requires at least one value, as in IN (1, 2)");
            }
            ExpressionKind::In {
                value: value(),
                list,
            }
        } else if self.eat_word("LIKE") {
            let pattern = Box::new(self.parse_with_precedence(PREC_COMPARE)?);
            let escape = match self.eat_word("ESCAPE") {
                true => Some(self.parse_escape()?),
                false => None,
            };
            ExpressionKind::Like {
                value: value(),
                pattern,
                escape,
            }
        } else {
            return Ok(None);
        };
        Ok(Some(negate_if(Expression { pos, kind }, is_not)))
    }

    fn parse_escape(&mut self) -> Result<char> {
        let at = self.token_pos();
        let text = self.expect_string("the escape character")?;
        let mut chars = text.chars();
        match (chars.next(), chars.next()) {
            (Some(ch), None) => Ok(ch),
            _ => error_at(at, "ESCAPE must be a single character"),
        }
    }

    /// Parses indexing, field access and `::type` casts after a value.
    fn parse_postfix(&mut self, mut value: Expression) -> Result<Expression> {
        loop {
            let pos = self.token_pos();
            self.increment_height()?;
            let kind = if self.eat_symbol("[") {
                let index = self.parse_expression()?;
                self.expect_symbol("]")?;
                ExpressionKind::Index(Box::new(value), Box::new(index))
            } else if self.next_is_symbol("->")
                && *self.peek_nth(1) != lexer::TokenType::Symbol("*")
            {
                self.advance();
                ExpressionKind::Field(Box::new(value), self.parse_field_name()?)
            } else if self.eat_symbol(".") {
                ExpressionKind::Field(Box::new(value), self.parse_field_name()?)
            } else if self.eat_symbol("::") {
                ExpressionKind::Cast(Box::new(value), self.type_name()?)
            } else {
                break;
            };
            value = Expression { pos, kind };
        }
        Ok(value)
    }

    /// Parses `(SELECT ..)`, if it comes next.
    fn parse_subquery(&mut self) -> Result<Option<Expression>> {
        let pos = self.token_pos();
        let is_query = ["SELECT", "WITH"]
            .iter()
            .any(|word| self.nth_is_word(1, word));
        if !self.next_is_symbol("(") || !is_query {
            return Ok(None);
        }
        self.advance();
        let query = self.parse_query()?;
        self.expect_symbol(")")?;
        Ok(Some(Expression {
            pos,
            kind: ExpressionKind::Query(Box::new(query)),
        }))
    }

    /// Parses a field name, which may be a keyword.
    fn parse_field_name(&mut self) -> Result<String> {
        match self.peek().clone() {
            lexer::TokenType::Word(name) | lexer::TokenType::QuotedIdentifier(name) => {
                self.advance();
                Ok(name)
            }
            _ => self.expected_token_error("a field name"),
        }
    }

    fn parse_primary(&mut self) -> Result<Expression> {
        let pos = self.token_pos();
        let kind = match self.peek().clone() {
            lexer::TokenType::Integer(_)
            | lexer::TokenType::Decimal(_)
            | lexer::TokenType::Float(_) => self.parse_number("")?,
            lexer::TokenType::Text(text) => {
                self.advance();
                ExpressionKind::Text(text)
            }
            lexer::TokenType::Symbol("(") => match self.parse_lambda_params() {
                None if ["SELECT", "WITH"]
                    .iter()
                    .any(|word| self.nth_is_word(1, word)) =>
                {
                    return self
                        .parse_subquery()?
                        .map_or_else(|| self.expected_token_error("a value"), Ok);
                }
                Some(names) => ExpressionKind::Lambda {
                    names,
                    body: Box::new(self.parse_expression()?),
                },
                None => {
                    self.advance();
                    let inner = self.parse_expression()?;
                    self.expect_symbol(")")?;
                    return Ok(inner);
                }
            },
            lexer::TokenType::Word(word) => match self.parse_keyword_expr(&word)? {
                Some(kind) => kind,
                None => self.parse_identifier_expr()?,
            },
            lexer::TokenType::QuotedIdentifier(_) => self.parse_identifier_expr()?,
            _ => return self.expected_token_error("a value"),
        };
        Ok(Expression { pos, kind })
    }

    /// Parses the lambda parameters `(x, y) =>`. Consumes nothing if something else comes next.
    fn parse_lambda_params(&mut self) -> Option<Vec<String>> {
        let (mut names, mut at) = (Vec::new(), 1);
        loop {
            let (lexer::TokenType::Word(name) | lexer::TokenType::QuotedIdentifier(name)) =
                self.peek_nth(at)
            else {
                return None;
            };
            names.push(name.clone());
            at += 2;
            match self.peek_nth(at - 1) {
                lexer::TokenType::Symbol(",") => {}
                lexer::TokenType::Symbol(")")
                    if *self.peek_nth(at) == lexer::TokenType::Symbol("=>") =>
                {
                    break;
                }
                _ => return None,
            }
        }
        (0..=at).for_each(|_| drop(self.advance()));
        Some(names)
    }

    /// Parses an expression that starts with a keyword.
    fn parse_keyword_expr(&mut self, word: &str) -> Result<Option<ExpressionKind>> {
        let next = self.peek_nth(1).clone();
        let opens = |symbol| next == lexer::TokenType::Symbol(symbol);
        let is_before_text = matches!(next, lexer::TokenType::Text(_));
        Ok(Some(match word {
            "NULL" | "TRUE" | "FALSE" => {
                self.advance();
                if word == "NULL" {
                    ExpressionKind::Null
                } else {
                    ExpressionKind::Boolean(word == "TRUE")
                }
            }
            "DATE" | "TIME" | "TIMESTAMP" | "TIMESTAMPTZ" if is_before_text => {
                self.parse_typed_literal(word)?
            }
            "INTERVAL" if is_before_text => self.parse_interval()?,
            "EXTRACT" if opens("(") => self.parse_extract()?,
            "CASE" => {
                self.advance();
                self.parse_case()?
            }
            "CAST" => {
                self.advance();
                self.expect_symbol("(")?;
                let value = Box::new(self.parse_expression()?);
                self.expect_word("AS")?;
                let to = self.type_name()?;
                self.expect_symbol(")")?;
                ExpressionKind::Cast(value, to)
            }
            "ARRAY" if opens("[") => {
                self.advance();
                self.advance();
                let mut items = Vec::new();
                while !self.eat_symbol("]") {
                    if !items.is_empty() {
                        self.expect_symbol(",")?;
                    }
                    items.push(self.parse_expression()?);
                }
                ExpressionKind::Array(items)
            }
            "MAP" if opens("(") => {
                self.advance();
                ExpressionKind::Map(self.parse_parenthesized_list(|parser| {
                    let key = parser.parse_expression()?;
                    parser.expect_symbol(":=")?;
                    Ok((key, parser.parse_expression()?))
                })?)
            }
            "STRUCT" if opens("(") => {
                self.advance();
                ExpressionKind::Struct(self.parse_parenthesized_list(|parser| {
                    let name = parser.parse_field_name()?;
                    parser.expect_symbol(":=")?;
                    Ok((name, parser.parse_expression()?))
                })?)
            }
            _ => return Ok(None),
        }))
    }

    fn parse_case(&mut self) -> Result<ExpressionKind> {
        let operand = if self.next_is_word("WHEN") {
            None
        } else {
            Some(Box::new(self.parse_expression()?))
        };
        let mut when_clauses = Vec::new();
        while self.eat_word("WHEN") {
            let when = self.parse_expression()?;
            self.expect_word("THEN")?;
            when_clauses.push((when, self.parse_expression()?));
        }
        if when_clauses.is_empty() {
            return self.expected_token_error("WHEN");
        }
        let else_result = if self.eat_word("ELSE") {
            Some(Box::new(self.parse_expression()?))
        } else {
            None
        };
        self.expect_word("END")?;
        Ok(ExpressionKind::Case {
            operand,
            when_clauses,
            else_result,
        })
    }

    /// Parses a column reference, a function call or a single-parameter lambda.
    fn parse_identifier_expr(&mut self) -> Result<ExpressionKind> {
        if *self.peek_nth(1) == lexer::TokenType::Symbol("(") {
            let name = self.parse_field_name()?;
            let call = self.parse_call(name)?;
            return self.parse_call_suffix(call);
        }
        let name = self.parse_name("a value")?.text;
        if self.eat_symbol("=>") {
            return Ok(ExpressionKind::Lambda {
                names: vec![name],
                body: Box::new(self.parse_expression()?),
            });
        }
        if self.next_is_symbol(".") {
            self.advance();
            return Ok(ExpressionKind::Column {
                table: Some(name),
                name: self.parse_field_name()?,
            });
        }
        Ok(ExpressionKind::Column { table: None, name })
    }

    fn parse_call(&mut self, name: String) -> Result<ExpressionKind> {
        if *self.peek_nth(1) == lexer::TokenType::Symbol("*")
            && *self.peek_nth(2) == lexer::TokenType::Symbol(")")
        {
            (0..3).for_each(|_| drop(self.advance()));
            return Ok(ExpressionKind::Call {
                name,
                arguments: Vec::new(),
                has_star_argument: true,
            });
        }
        let mut is_distinct = false;
        let arguments = self.parse_parenthesized_list(|parser| {
            is_distinct |= parser.eat_word("DISTINCT");
            parser.parse_expression()
        })?;
        let name = if is_distinct {
            format!("{name}_DISTINCT")
        } else {
            name
        };
        Ok(ExpressionKind::Call {
            name,
            arguments,
            has_star_argument: false,
        })
    }

    fn parse_number(&mut self, sign: &str) -> Result<ExpressionKind> {
        let at = self.token_pos();
        Ok(match self.advance() {
            lexer::TokenType::Integer(digits) => match format!("{sign}{digits}").parse::<i64>() {
                Ok(number) => i32::try_from(number)
                    .map_or(ExpressionKind::BigInt(number), ExpressionKind::Int),
                Err(_) => {
                    return error_at(
                        at,
                        "this number is too large for a BIGINT; add a decimal point to make it a DECIMAL, or quote it as a string",
                    );
                }
            },
            lexer::TokenType::Decimal(digits) => match Decimal::parse(&format!("{sign}{digits}")) {
                Some(number) => ExpressionKind::Decimal(number),
                None => return error_at(at, "a DECIMAL has at most 38 digits"),
            },
            lexer::TokenType::Float(digits) => match format!("{sign}{digits}").parse::<f64>() {
                Ok(number) if number.is_finite() => ExpressionKind::Double(number),
                _ => return error_at(at, "this number is too large for a DOUBLE"),
            },
            _ => return self.expected_token_error("a number"),
        })
    }

    /// Parses a parenthesized list with at least one comma, such as `(a, b)` after `GROUP BY`.
    pub(crate) fn parse_tuple(&mut self) -> Result<Option<Vec<Expression>>> {
        if !self.next_is_symbol("(") {
            return Ok(None);
        }
        let (mut depth, mut at, mut has_comma) = (0, 0, false);
        loop {
            match self.peek_nth(at) {
                lexer::TokenType::Symbol("(" | "[") => depth += 1,
                lexer::TokenType::Symbol(")" | "]") => depth -= 1,
                lexer::TokenType::Symbol(",") if depth == 1 => has_comma = true,
                lexer::TokenType::End => return Ok(None),
                _ => {}
            }
            at += 1;
            if depth == 0 {
                break;
            }
        }
        if has_comma {
            self.parse_parenthesized_list(Parser::parse_expression)
                .map(Some)
        } else {
            Ok(None)
        }
    }
}

fn negate_if(test: Expression, is_not: bool) -> Expression {
    if is_not {
        Expression {
            pos: test.pos,
            kind: ExpressionKind::Not(Box::new(test)),
        }
    } else {
        test
    }
}
