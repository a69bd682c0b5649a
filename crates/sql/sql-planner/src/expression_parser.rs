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
        // A chain such as `a + b + c` is parsed in a loop but still forms a deep tree, so the height is
        // limited separately from the recursion. It is counted from zero here, because siblings do not add up.
        let outer_height = std::mem::take(&mut self.expr_tree_height);

        let expression = self.parse_operator_chain(min_precedence)?;

        self.expr_tree_height = self.expr_tree_height.max(outer_height);
        self.depth -= 1;
        Ok(expression)
    }

    /// Parses an operand, and then the predicates and binary operators that bind more tightly than `min_precedence`.
    fn parse_operator_chain(&mut self, min_precedence: u8) -> Result<Expression> {
        let mut left = self.parse_prefix()?;
        loop {
            self.increment_height()?;
            if min_precedence < PREC_COMPARE
                && let Some(test) = self.parse_predicate(&left)?
            {
                left = test;
                continue;
            }

            let Some((operator, precedence)) = binary_operator(self.peek()) else {
                break;
            };
            // Stopping at equal precedence makes the operators left-associative.
            if precedence <= min_precedence {
                break;
            }

            let pos = self.token_pos();
            self.advance();
            let right = self.parse_with_precedence(precedence)?;
            left = match operator {
                BinaryOp::And | BinaryOp::Or => {
                    self.parse_logical_chain(operator, precedence, vec![(pos, left), (pos, right)])?
                }
                _ => Expression {
                    pos,
                    kind: ExpressionKind::Binary(operator, Box::new(left), Box::new(right)),
                },
            };
        }

        Ok(left)
    }

    /// Adds one level to the height of the expression tree being parsed, and fails if the height limit is exceeded.
    fn increment_height(&mut self) -> Result<()> {
        self.expr_tree_height += 1;
        if self.expr_tree_height > MAX_EXPR_TREE_HEIGHT {
            return error_at(
                self.token_pos(),
                "this expression is too long; split it into several columns or queries",
            );
        }

        Ok(())
    }

    /// Parses the rest of an `AND` or `OR` chain into a balanced tree, because generated SQL can contain thousands of
    /// conditions.
    fn parse_logical_chain(
        &mut self,
        operator: BinaryOp,
        precedence: u8,
        mut operands: Vec<(usize, Expression)>,
    ) -> Result<Expression> {
        while binary_operator(self.peek()) == Some((operator, precedence)) {
            let pos = self.token_pos();
            self.advance();
            let operand = self.parse_with_precedence(precedence)?;
            operands.push((pos, operand));
        }

        self.expr_tree_height += operands.len().ilog2();
        Ok(build_balanced_tree(operator, operands))
    }

    /// Parses an operand with its prefix operators: `NOT`, `-` or `+`.
    fn parse_prefix(&mut self) -> Result<Expression> {
        let pos = self.token_pos();

        if self.eat_word("NOT") {
            let operand = self.parse_with_precedence(PREC_NOT)?;
            let kind = ExpressionKind::Not(Box::new(operand));
            return Ok(Expression { pos, kind });
        }

        if self.eat_symbol("-") {
            // The sign is parsed with the digits, because the lowest BIGINT has no positive counterpart.
            if self.next_is_number() {
                let kind = self.parse_number("-")?;
                return self.parse_postfix(Expression { pos, kind });
            }

            let operand = self.parse_with_precedence(PREC_SIGN)?;
            let kind = ExpressionKind::Negate(Box::new(operand));
            return Ok(Expression { pos, kind });
        }

        if self.eat_symbol("+") {
            return self.parse_with_precedence(PREC_SIGN);
        }

        let value = self.parse_primary()?;
        self.parse_postfix(value)
    }

    fn next_is_number(&self) -> bool {
        matches!(
            self.peek(),
            lexer::TokenType::Integer(_)
                | lexer::TokenType::Decimal(_)
                | lexer::TokenType::Float(_)
        )
    }

    /// Parses a `BETWEEN`, `IN`, `LIKE` or `IS` predicate, if one follows.
    fn parse_predicate(&mut self, left: &Expression) -> Result<Option<Expression>> {
        let pos = self.token_pos();
        if self.eat_word("IS") {
            return self.parse_is_predicate(pos, left).map(Some);
        }

        let is_not = self.eat_predicate_negation();
        let kind = if self.eat_word("BETWEEN") {
            self.parse_between(left)?
        } else if self.eat_word("IN") {
            self.parse_in(pos, left)?
        } else if self.eat_word("LIKE") {
            self.parse_like(left)?
        } else {
            return Ok(None);
        };

        Ok(Some(negate_if(Expression { pos, kind }, is_not)))
    }

    /// Consumes the `NOT` of `NOT BETWEEN`, `NOT IN` or `NOT LIKE`, if one of them comes next.
    fn eat_predicate_negation(&mut self) -> bool {
        let is_not = self.next_is_word("NOT")
            && ["BETWEEN", "IN", "LIKE"]
                .iter()
                .any(|word| self.nth_is_word(1, word));
        if is_not {
            self.advance();
        }
        is_not
    }

    /// Parses `[NOT] NULL` or `[NOT] DISTINCT FROM other`, after the `IS` at `pos`.
    fn parse_is_predicate(&mut self, pos: usize, value: &Expression) -> Result<Expression> {
        let is_not = self.eat_word("NOT");
        if self.eat_word("NULL") {
            let kind = ExpressionKind::IsNull(Box::new(value.clone()));
            return Ok(negate_if(Expression { pos, kind }, is_not));
        }

        if !self.eat_words(&["DISTINCT", "FROM"]) {
            return self.expected_token_error("NULL or DISTINCT FROM");
        }
        let other = Box::new(self.parse_with_precedence(PREC_COMPARE)?);

        let operator = if is_not {
            BinaryOp::IsNotDistinctFrom
        } else {
            BinaryOp::IsDistinctFrom
        };
        let kind = ExpressionKind::Binary(operator, Box::new(value.clone()), other);
        Ok(Expression { pos, kind })
    }

    fn parse_between(&mut self, value: &Expression) -> Result<ExpressionKind> {
        let low = Box::new(self.parse_with_precedence(PREC_COMPARE)?);
        self.expect_word("AND")?;
        let high = Box::new(self.parse_with_precedence(PREC_COMPARE)?);

        Ok(ExpressionKind::Between {
            value: Box::new(value.clone()),
            low,
            high,
        })
    }

    fn parse_in(&mut self, pos: usize, value: &Expression) -> Result<ExpressionKind> {
        let list = match self.parse_subquery()? {
            Some(query) => vec![query],
            None => self.parse_parenthesized_list(Parser::parse_expression)?,
        };
        if list.is_empty() {
            return error_at(pos, "IN requires at least one value, as in IN (1, 2)");
        }

        Ok(ExpressionKind::In {
            value: Box::new(value.clone()),
            list,
        })
    }

    fn parse_like(&mut self, value: &Expression) -> Result<ExpressionKind> {
        let pattern = Box::new(self.parse_with_precedence(PREC_COMPARE)?);
        let escape = if self.eat_word("ESCAPE") {
            Some(self.parse_escape()?)
        } else {
            None
        };

        Ok(ExpressionKind::Like {
            value: Box::new(value.clone()),
            pattern,
            escape,
        })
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

            // `->*` selects all fields of a struct, and is not part of the expression.
            let is_arrow_to_field =
                self.next_is_symbol("->") && *self.peek_nth(1) != lexer::TokenType::Symbol("*");
            let kind = if self.eat_symbol("[") {
                let index = self.parse_expression()?;
                self.expect_symbol("]")?;
                ExpressionKind::Index(Box::new(value), Box::new(index))
            } else if is_arrow_to_field {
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

    fn next_is_subquery(&self) -> bool {
        self.next_is_symbol("(") && (self.nth_is_word(1, "SELECT") || self.nth_is_word(1, "WITH"))
    }

    /// Parses `(SELECT ..)`, if it comes next.
    fn parse_subquery(&mut self) -> Result<Option<Expression>> {
        if !self.next_is_subquery() {
            return Ok(None);
        }

        let pos = self.token_pos();
        self.advance();
        let query = self.parse_query()?;
        self.expect_symbol(")")?;

        let kind = ExpressionKind::Query(Box::new(query));
        Ok(Some(Expression { pos, kind }))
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

    /// Parses an operand without prefix or postfix operators.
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
            lexer::TokenType::Symbol("(") => return self.parse_parenthesized(),
            lexer::TokenType::Word(word) => match self.parse_keyword_expr(&word)? {
                Some(kind) => kind,
                None => self.parse_identifier_expr()?,
            },
            lexer::TokenType::QuotedIdentifier(_) => self.parse_identifier_expr()?,
            _ => return self.expected_token_error("a value"),
        };

        Ok(Expression { pos, kind })
    }

    /// Parses a lambda with parameters in parentheses, a subquery, or an expression in parentheses.
    fn parse_parenthesized(&mut self) -> Result<Expression> {
        let pos = self.token_pos();
        if let Some(names) = self.parse_lambda_params() {
            let body = Box::new(self.parse_expression()?);
            let kind = ExpressionKind::Lambda { names, body };
            return Ok(Expression { pos, kind });
        }

        if let Some(subquery) = self.parse_subquery()? {
            return Ok(subquery);
        }

        self.advance();
        let inner = self.parse_expression()?;
        self.expect_symbol(")")?;
        Ok(inner)
    }

    /// Parses the lambda parameters `(x, y) =>`. Consumes nothing if something else comes next.
    fn parse_lambda_params(&mut self) -> Option<Vec<String>> {
        let mut names = Vec::new();
        // The opening parenthesis is the first token.
        let mut token_count = 1;

        loop {
            let (lexer::TokenType::Word(name) | lexer::TokenType::QuotedIdentifier(name)) =
                self.peek_nth(token_count)
            else {
                return None;
            };
            names.push(name.clone());

            let separator = self.peek_nth(token_count + 1);
            token_count += 2;
            match separator {
                lexer::TokenType::Symbol(",") => {}
                lexer::TokenType::Symbol(")") => break,
                _ => return None,
            }
        }

        if *self.peek_nth(token_count) != lexer::TokenType::Symbol("=>") {
            return None;
        }

        self.skip_tokens(token_count + 1);
        Some(names)
    }

    /// Parses an expression that starts with a keyword.
    fn parse_keyword_expr(&mut self, word: &str) -> Result<Option<ExpressionKind>> {
        let next = self.peek_nth(1);
        let is_before_parenthesis = *next == lexer::TokenType::Symbol("(");
        let is_before_bracket = *next == lexer::TokenType::Symbol("[");
        let is_before_text = matches!(next, lexer::TokenType::Text(_));

        let kind = match word {
            "NULL" => {
                self.advance();
                ExpressionKind::Null
            }
            "TRUE" | "FALSE" => {
                self.advance();
                ExpressionKind::Boolean(word == "TRUE")
            }
            "DATE" | "TIME" | "TIMESTAMP" | "TIMESTAMPTZ" if is_before_text => {
                self.parse_typed_literal(word)?
            }
            "INTERVAL" if is_before_text => self.parse_interval()?,
            "EXTRACT" if is_before_parenthesis => self.parse_extract()?,
            "CASE" => self.parse_case()?,
            "CAST" => self.parse_cast()?,
            "ARRAY" if is_before_bracket => self.parse_array()?,
            "MAP" if is_before_parenthesis => self.parse_map()?,
            "STRUCT" if is_before_parenthesis => self.parse_struct()?,
            _ => return Ok(None),
        };

        Ok(Some(kind))
    }

    /// Parses `CAST(value AS type)`.
    fn parse_cast(&mut self) -> Result<ExpressionKind> {
        self.advance();
        self.expect_symbol("(")?;
        let value = Box::new(self.parse_expression()?);
        self.expect_word("AS")?;
        let to = self.type_name()?;
        self.expect_symbol(")")?;

        Ok(ExpressionKind::Cast(value, to))
    }

    /// Parses `ARRAY[item, ..]`.
    fn parse_array(&mut self) -> Result<ExpressionKind> {
        self.skip_tokens(2);

        let mut items = Vec::new();
        while !self.eat_symbol("]") {
            if !items.is_empty() {
                self.expect_symbol(",")?;
            }
            items.push(self.parse_expression()?);
        }

        Ok(ExpressionKind::Array(items))
    }

    /// Parses `MAP(key := value, ..)`.
    fn parse_map(&mut self) -> Result<ExpressionKind> {
        self.advance();
        let pairs = self.parse_parenthesized_list(|parser| {
            let key = parser.parse_expression()?;
            parser.expect_symbol(":=")?;
            Ok((key, parser.parse_expression()?))
        })?;

        Ok(ExpressionKind::Map(pairs))
    }

    /// Parses `STRUCT(name := value, ..)`.
    fn parse_struct(&mut self) -> Result<ExpressionKind> {
        self.advance();
        let fields = self.parse_parenthesized_list(|parser| {
            let name = parser.parse_field_name()?;
            parser.expect_symbol(":=")?;
            Ok((name, parser.parse_expression()?))
        })?;

        Ok(ExpressionKind::Struct(fields))
    }

    /// Parses `CASE [operand] WHEN .. THEN .. [ELSE ..] END`.
    fn parse_case(&mut self) -> Result<ExpressionKind> {
        self.advance();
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

        if self.eat_symbol(".") {
            return Ok(ExpressionKind::Column {
                table: Some(name),
                name: self.parse_field_name()?,
            });
        }

        Ok(ExpressionKind::Column { table: None, name })
    }

    /// Parses the arguments of a call of `name`: `(*)` or `([DISTINCT] value, ..)`.
    fn parse_call(&mut self, name: String) -> Result<ExpressionKind> {
        let has_star_argument = *self.peek_nth(1) == lexer::TokenType::Symbol("*")
            && *self.peek_nth(2) == lexer::TokenType::Symbol(")");
        if has_star_argument {
            self.skip_tokens(3);
            return Ok(ExpressionKind::Call {
                name,
                arguments: Vec::new(),
                has_star_argument: true,
            });
        }

        let mut is_distinct = false;
        let arguments = self.parse_parenthesized_list(|parser| {
            if parser.eat_word("DISTINCT") {
                is_distinct = true;
            }
            parser.parse_expression()
        })?;

        // The distinct form is a separate aggregate, such as `COUNT_DISTINCT`.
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

        match self.advance() {
            lexer::TokenType::Integer(digits) => parse_integer(at, &format!("{sign}{digits}")),
            lexer::TokenType::Decimal(digits) => match Decimal::parse(&format!("{sign}{digits}")) {
                Some(number) => Ok(ExpressionKind::Decimal(number)),
                None => error_at(at, "a DECIMAL has at most 38 digits"),
            },
            lexer::TokenType::Float(digits) => match format!("{sign}{digits}").parse::<f64>() {
                Ok(number) if number.is_finite() => Ok(ExpressionKind::Double(number)),
                _ => error_at(at, "this number is too large for a DOUBLE"),
            },
            _ => self.expected_token_error("a number"),
        }
    }

    /// Parses a parenthesized list with at least one comma, such as `(a, b)` after `GROUP BY`.
    pub(crate) fn parse_tuple(&mut self) -> Result<Option<Vec<Expression>>> {
        if !self.next_is_tuple() {
            return Ok(None);
        }

        self.parse_parenthesized_list(Parser::parse_expression)
            .map(Some)
    }

    /// Returns whether a closed pair of parentheses comes next and has a comma at its top level.
    fn next_is_tuple(&self) -> bool {
        if !self.next_is_symbol("(") {
            return false;
        }

        let mut depth = 1;
        let mut lookahead = 1;
        let mut has_comma = false;
        while depth > 0 {
            match self.peek_nth(lookahead) {
                lexer::TokenType::Symbol("(" | "[") => depth += 1,
                lexer::TokenType::Symbol(")" | "]") => depth -= 1,
                lexer::TokenType::Symbol(",") if depth == 1 => has_comma = true,
                lexer::TokenType::End => return false,
                _ => {}
            }
            lookahead += 1;
        }

        has_comma
    }
}

/// Joins `operands`, each of which comes with the position of its operator, into a tree of minimal height.
fn build_balanced_tree(operator: BinaryOp, mut operands: Vec<(usize, Expression)>) -> Expression {
    let right_half = operands.split_off(operands.len().div_ceil(2));
    let Some(&(pos, _)) = right_half.first() else {
        let (_, only_operand) = operands
            .pop()
            .expect("an operator chain has at least one operand");
        return only_operand;
    };

    let left = Box::new(build_balanced_tree(operator, operands));
    let right = Box::new(build_balanced_tree(operator, right_half));
    Expression {
        pos,
        kind: ExpressionKind::Binary(operator, left, right),
    }
}

/// Parses an integer literal as an `INT` if it fits, and otherwise as a `BIGINT`.
fn parse_integer(at: usize, text: &str) -> Result<ExpressionKind> {
    let Ok(number) = text.parse::<i64>() else {
        return error_at(
            at,
            "this number is too large for a BIGINT; add a decimal point to make it a DECIMAL, or quote it as a string",
        );
    };

    match i32::try_from(number) {
        Ok(number) => Ok(ExpressionKind::Int(number)),
        Err(_) => Ok(ExpressionKind::BigInt(number)),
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
