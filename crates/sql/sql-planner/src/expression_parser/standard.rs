//! Parses the standard SQL expressions that ksqlDB's dialect lacks: typed literals, `INTERVAL`, `EXTRACT`, `FILTER` and
//! `OVER`.

use crate::aggregates::find_aggregate;
use crate::ast::{Expression, ExpressionKind, OverAggregate, RowNumber, SortKey};
use crate::error::{Result, error_at};
use crate::lexer::TokenType;
use crate::names::{Identifier, TypeName};
use crate::parser::{Parser, time_unit_ms};

/// The aggregates that skip a row whose first argument is `NULL`. `FILTER` is implemented by passing them `NULL`.
const FILTERABLE_AGGREGATES: [&str; 13] = [
    "AVG",
    "CORRELATION",
    "COUNT",
    "COUNT_DISTINCT",
    "HISTOGRAM",
    "MAX",
    "MIN",
    "STDDEV_SAMP",
    "STDDEV_SAMPLE",
    "SUM",
    "SUM_LIST",
    "TOPK",
    "TOPKDISTINCT",
];

const UNSUPPORTED_WINDOW_FUNCTION: &str = "a continuous query supports only these window functions: \
    ROW_NUMBER() OVER ([PARTITION BY ..] ORDER BY ..), and aggregates such as \
    SUM(x) OVER ([PARTITION BY ..] ORDER BY .. ROWS BETWEEN n PRECEDING AND CURRENT ROW)";

impl Parser {
    /// Parses a literal that starts with its type, such as `DATE '2026-01-31'`.
    pub(super) fn parse_typed_literal(&mut self, type_name: &str) -> Result<ExpressionKind> {
        let pos = self.token_pos();
        self.advance();
        let ty = TypeName::Named(Identifier {
            text: type_name.to_owned(),
            position: pos,
        });
        Ok(ExpressionKind::TypedLiteral(
            self.expect_string("a value")?,
            ty,
        ))
    }

    /// Parses `INTERVAL '1 day 2 hours'` or `INTERVAL '10' SECOND`.
    pub(super) fn parse_interval(&mut self) -> Result<ExpressionKind> {
        self.advance();
        let pos = self.token_pos();
        let mut text = self.expect_string("an interval")?.to_uppercase();
        if let TokenType::Word(unit) = self.peek()
            && time_unit_ms(unit).is_some()
        {
            text = format!("{text} {unit}");
            self.advance();
        }

        match read_interval(&text) {
            Some((months, millis)) => Ok(ExpressionKind::Interval { months, millis }),
            None => error_at(
                pos,
                "unsupported interval; write whole numbers with units from MILLISECOND to YEAR, as in \
                 INTERVAL '1 day 2 hours' or INTERVAL '10' SECOND",
            ),
        }
    }

    /// Parses `EXTRACT(field FROM value)` into a call whose first argument is the field's name.
    pub(super) fn parse_extract(&mut self) -> Result<ExpressionKind> {
        self.advance();
        self.expect_symbol("(")?;

        let pos = self.token_pos();
        let (TokenType::Word(field) | TokenType::Text(field)) = self.peek().clone() else {
            return self.expected_token_error("a field, as in EXTRACT(HOUR FROM ts)");
        };
        self.advance();

        self.expect_word("FROM")?;
        let value = self.parse_expression()?;
        self.expect_symbol(")")?;

        let field = Expression {
            pos,
            kind: ExpressionKind::Text(field),
        };
        let arguments = vec![field, value];
        Ok(ExpressionKind::Call {
            name: "EXTRACT".to_owned(),
            arguments,
            has_star_argument: false,
        })
    }

    /// Parses the `FILTER` or `OVER` clause after a function call, if there is one.
    pub(super) fn parse_call_suffix(&mut self, call: ExpressionKind) -> Result<ExpressionKind> {
        if *self.peek_nth(1) != TokenType::Symbol("(") {
            return Ok(call);
        }

        let pos = self.token_pos();
        match call {
            ExpressionKind::Call {
                name, arguments, ..
            } if self.next_is_word("FILTER") => {
                let filtered = self.parse_filter(name, arguments)?;
                if self.next_is_word("OVER") {
                    self.parse_call_suffix(filtered)
                } else {
                    Ok(filtered)
                }
            }
            kind if self.next_is_word("OVER") => self.parse_over(Expression { pos, kind }),
            call => Ok(call),
        }
    }

    /// Parses `FILTER (WHERE test)`, and returns the call with its first argument replaced by
    /// `CASE WHEN test THEN argument END`.
    fn parse_filter(
        &mut self,
        name: String,
        mut arguments: Vec<Expression>,
    ) -> Result<ExpressionKind> {
        let pos = self.token_pos();
        if !FILTERABLE_AGGREGATES.contains(&name.as_str()) {
            let supported = FILTERABLE_AGGREGATES.join(", ");
            return error_at(
                pos,
                format!("{name} does not support FILTER; these aggregates do: {supported}"),
            );
        }

        self.advance();
        self.expect_symbol("(")?;
        self.expect_word("WHERE")?;
        let test = self.parse_expression()?;
        self.expect_symbol(")")?;

        // `COUNT(*)` has no argument to replace, so it counts a constant.
        if arguments.is_empty() && name == "COUNT" {
            arguments.push(Expression {
                pos,
                kind: ExpressionKind::Boolean(true),
            });
        }
        if let Some(first) = arguments.first_mut() {
            let value = Expression {
                pos: first.pos,
                kind: std::mem::replace(&mut first.kind, ExpressionKind::Null),
            };
            first.kind = ExpressionKind::Case {
                operand: None,
                when_clauses: vec![(test, value)],
                else_result: None,
            };
        }

        Ok(ExpressionKind::Call {
            name,
            arguments,
            has_star_argument: false,
        })
    }

    /// Parses the `OVER` clause of `call`.
    fn parse_over(&mut self, call: Expression) -> Result<ExpressionKind> {
        let is_aggregate = check_window_function(&call)?;

        self.advance();
        self.expect_symbol("(")?;
        let partition_by = self.parse_over_partition_by()?;
        let order_by = self.parse_over_order_by()?;

        let kind = if is_aggregate {
            let preceding = self.parse_frame()?;
            ExpressionKind::OverAggregate(Box::new(OverAggregate {
                call,
                partition_by,
                order_by,
                preceding,
            }))
        } else {
            ExpressionKind::RowNumber(Box::new(RowNumber {
                partition_by,
                order_by,
                max_rank: None,
            }))
        };

        if !self.eat_symbol(")") {
            return error_at(self.token_pos(), UNSUPPORTED_WINDOW_FUNCTION);
        }
        Ok(kind)
    }

    /// Parses the optional `PARTITION BY` of an `OVER` clause.
    fn parse_over_partition_by(&mut self) -> Result<Vec<Expression>> {
        if !self.eat_words(&["PARTITION", "BY"]) {
            return Ok(Vec::new());
        }

        let mut keys = vec![self.parse_expression()?];
        while self.eat_symbol(",") {
            keys.push(self.parse_expression()?);
        }
        Ok(keys)
    }

    /// Parses the required `ORDER BY` of an `OVER` clause.
    fn parse_over_order_by(&mut self) -> Result<Vec<(Expression, SortKey)>> {
        self.expect_in_over(&["ORDER", "BY"])?;

        let mut keys = vec![self.parse_over_sort_key()?];
        while self.eat_symbol(",") {
            keys.push(self.parse_over_sort_key()?);
        }
        Ok(keys)
    }

    /// Parses `value [ASC | DESC] [NULLS FIRST | NULLS LAST]`.
    fn parse_over_sort_key(&mut self) -> Result<(Expression, SortKey)> {
        let value = self.parse_expression()?;
        let is_descending = if self.eat_word("ASC") {
            false
        } else {
            self.eat_word("DESC")
        };

        let nulls_first = if self.eat_words(&["NULLS", "FIRST"]) {
            true
        } else if self.eat_words(&["NULLS", "LAST"]) {
            false
        } else {
            // As in PostgreSQL, `NULL` sorts as the largest value by default.
            is_descending
        };

        let sort_key = SortKey {
            is_descending,
            nulls_first,
        };
        Ok((value, sort_key))
    }

    /// Parses `ROWS n PRECEDING` or `ROWS BETWEEN n PRECEDING AND CURRENT ROW`, and returns `n`.
    fn parse_frame(&mut self) -> Result<u64> {
        self.expect_in_over(&["ROWS"])?;
        let end: &[&str] = if self.eat_word("BETWEEN") {
            &["PRECEDING", "AND", "CURRENT", "ROW"]
        } else {
            &["PRECEDING"]
        };

        if !matches!(self.peek(), TokenType::Integer(_)) {
            return error_at(self.token_pos(), UNSUPPORTED_WINDOW_FUNCTION);
        }
        let preceding = self.expect_integer()?;
        self.expect_in_over(end)?;
        Ok(preceding)
    }

    /// Consumes `words`, or fails with the supported forms of `OVER`.
    fn expect_in_over(&mut self, words: &[&str]) -> Result<()> {
        if self.eat_words(words) {
            Ok(())
        } else {
            error_at(self.token_pos(), UNSUPPORTED_WINDOW_FUNCTION)
        }
    }
}

/// Returns true if `call` is an aggregate that supports `OVER`, and false if it is `ROW_NUMBER()`. Fails otherwise.
fn check_window_function(call: &Expression) -> Result<bool> {
    let ExpressionKind::Call {
        name, arguments, ..
    } = &call.kind
    else {
        return error_at(call.pos, UNSUPPORTED_WINDOW_FUNCTION);
    };

    if name == "ROW_NUMBER" && arguments.is_empty() {
        return Ok(false);
    }
    if name.ends_with("_BY_OFFSET") {
        return error_at(
            call.pos,
            format!("{name} does not support OVER, which does not order by offset"),
        );
    }
    if find_aggregate(name).is_none() {
        return error_at(call.pos, UNSUPPORTED_WINDOW_FUNCTION);
    }
    Ok(true)
}

/// Converts uppercase text such as `1 DAY 2 HOURS` to months and milliseconds.
fn read_interval(text: &str) -> Option<(i64, i64)> {
    if text.trim().is_empty() {
        return None;
    }

    let mut months = 0_i64;
    let mut millis = 0_i64;
    let mut words = text.split_whitespace();
    while let Some(count) = words.next() {
        let count: i64 = count.parse().ok()?;
        let unit = words.next()?;

        match unit.strip_suffix('S').unwrap_or(unit) {
            "YEAR" => months = months.checked_add(count.checked_mul(12)?)?,
            "MONTH" => months = months.checked_add(count)?,
            _ => {
                let unit_ms = i64::try_from(time_unit_ms(unit)?).ok()?;
                millis = millis.checked_add(count.checked_mul(unit_ms)?)?;
            }
        }
    }

    Some((months, millis))
}
