//! Arithmetic and comparison operators.

use super::{Result, query_error};
use crate::datum::{Datum, MAX_SCALE};
use crate::types::PgType;
use regex::RegexBuilder;
use std::cmp::Ordering;

/// The scale of a `numeric` division result.
const QUOTIENT_SCALE: u32 = 16;

/// Returns the result type of an arithmetic operator.
pub(super) fn arithmetic_result_type(a: PgType, b: PgType) -> PgType {
    match (a, b) {
        (PgType::UNKNOWN, other) | (other, PgType::UNKNOWN) => other,
        (a, b)
            if a == PgType::FLOAT8
                || b == PgType::FLOAT8
                || a == PgType::FLOAT4
                || b == PgType::FLOAT4 =>
        {
            PgType::FLOAT8
        }
        (a, b) if a == PgType::NUMERIC || b == PgType::NUMERIC => PgType::NUMERIC,
        (a, b) if a == PgType::INT8 || b == PgType::INT8 => PgType::INT8,
        _ => PgType::INT4,
    }
}

fn out_of_range_error<T>() -> Result<T> {
    query_error("22003", "the result is out of range")
}

/// Rescales two numbers to a common scale.
fn align_scales(a: &Datum, b: &Datum) -> Option<(i128, i128, u32)> {
    let parts = |value: &Datum| match value {
        Datum::Numeric(unscaled, scale) => Some((*unscaled, *scale)),
        Datum::Int(number) => Some((i128::from(*number), 0)),
        _ => None,
    };
    let ((a, s), (b, t)) = (parts(a)?, parts(b)?);
    let scale = s.max(t);
    let up = |unscaled: i128, from: u32| unscaled.checked_mul(10_i128.checked_pow(scale - from)?);
    Some((up(a, s)?, up(b, t)?, scale))
}

/// Evaluates `+`, `-`, `*`, `/`, `%` and the bitwise operators.
pub(super) fn eval_arithmetic(operator: &str, a: &Datum, b: &Datum, ty: PgType) -> Result<Datum> {
    let is_zero = |value: &Datum| value.as_float() == Some(0.0);
    if matches!(operator, "/" | "%") && is_zero(b) {
        return query_error("22012", "division by zero");
    }
    match (a, b) {
        (Datum::Null, _) | (_, Datum::Null) => return Ok(Datum::Null),
        (Datum::Int(a), Datum::Int(b)) => {
            let number = match operator {
                "+" => a.checked_add(*b),
                "-" => a.checked_sub(*b),
                "*" => a.checked_mul(*b),
                "/" => a.checked_div(*b),
                "%" => a.checked_rem(*b),
                "&" => Some(a & b),
                "|" => Some(a | b),
                "<<" => u32::try_from(*b).ok().and_then(|by| a.checked_shl(by)),
                ">>" => u32::try_from(*b).ok().and_then(|by| a.checked_shr(by)),
                _ => None,
            };
            return number.map_or_else(out_of_range_error, |number| Ok(Datum::Int(number)));
        }
        _ => {}
    }
    if let (Some((x, y, scale)), true) = (align_scales(a, b), ty == PgType::NUMERIC) {
        let result = match operator {
            "+" => x.checked_add(y).map(|sum| (sum, scale)),
            "-" => x.checked_sub(y).map(|difference| (difference, scale)),
            "*" => x
                .checked_mul(y)
                .filter(|_| 2 * scale <= MAX_SCALE)
                .map(|product| (product, 2 * scale)),
            "%" => x.checked_rem(y).map(|rest| (rest, scale)),
            _ => x
                .checked_mul(10_i128.pow(QUOTIENT_SCALE))
                .and_then(|x| x.checked_div(y))
                .map(|q| (q, QUOTIENT_SCALE)),
        };
        return result.map_or_else(out_of_range_error, |(unscaled, scale)| {
            Ok(Datum::Numeric(unscaled, scale))
        });
    }
    let (Some(x), Some(y)) = (a.as_float(), b.as_float()) else {
        return query_error(
            "42883",
            format!(
                "unsupported operation: {} {operator} {}",
                a.to_text(),
                b.to_text()
            ),
        );
    };
    Ok(Datum::Float(match operator {
        "+" => x + y,
        "-" => x - y,
        "*" => x * y,
        "/" => x / y,
        "%" => x % y,
        "^" => x.powf(y),
        _ => {
            return query_error(
                "42883",
                format!("operator {operator} does not exist for these types"),
            );
        }
    }))
}

/// Returns whether an operator is a comparison or another predicate.
pub(super) fn is_test(operator: &str) -> bool {
    matches!(
        operator,
        "=" | "<>"
            | "!="
            | "<"
            | "<="
            | ">"
            | ">="
            | "~"
            | "!~"
            | "~*"
            | "!~*"
            | "~~"
            | "!~~"
            | "~~*"
            | "!~~*"
            | "@>"
            | "<@"
            | "&&"
    )
}

/// Evaluates a predicate operator. Returns `NULL` if either operand is `NULL`.
pub(super) fn eval_predicate(operator: &str, a: &Datum, b: &Datum) -> Result<Datum> {
    if a.is_null() || b.is_null() {
        return Ok(Datum::Null);
    }
    let is = match operator {
        "=" => a.compare(b) == Some(Ordering::Equal),
        "<>" | "!=" => a.compare(b).is_some_and(Ordering::is_ne),
        "<" => a.compare(b).is_some_and(Ordering::is_lt),
        "<=" => a.compare(b).is_some_and(Ordering::is_le),
        ">" => a.compare(b).is_some_and(Ordering::is_gt),
        ">=" => a.compare(b).is_some_and(Ordering::is_ge),
        "~" | "!~" | "~*" | "!~*" => {
            let matches = matches_regex(&a.to_text(), &b.to_text(), operator.ends_with('*'))?;
            matches != operator.starts_with('!')
        }
        "~~" | "!~~" => {
            matches_like(&a.to_text(), &b.to_text(), Some('\\')) != operator.starts_with('!')
        }
        "~~*" | "!~~*" => {
            let (text, pattern) = (a.to_text().to_lowercase(), b.to_text().to_lowercase());
            matches_like(&text, &pattern, Some('\\')) != operator.starts_with('!')
        }
        "@>" | "<@" | "&&" => {
            let (Datum::Array(a), Datum::Array(b)) = (a, b) else {
                return query_error(
                    "42883",
                    format!("operator {operator} requires array operands"),
                );
            };
            match operator {
                "@>" => b.iter().all(|item| a.contains(item)),
                "<@" => a.iter().all(|item| b.contains(item)),
                _ => a.iter().any(|item| b.contains(item)),
            }
        }
        _ => return query_error("42883", format!("unsupported operator {operator}")),
    };
    Ok(Datum::Bool(is))
}

fn matches_regex(text: &str, pattern: &str, ignores_case: bool) -> Result<bool> {
    match RegexBuilder::new(pattern)
        .case_insensitive(ignores_case)
        .size_limit(1 << 20)
        .build()
    {
        Ok(regex) => Ok(regex.is_match(text)),
        Err(error) => query_error("2201B", format!("invalid regular expression: {error}")),
    }
}

/// Evaluates `LIKE`, where `%` matches any string and `_` any character.
pub(super) fn matches_like(text: &str, pattern: &str, escape: Option<char>) -> bool {
    let mut regex = String::from("^(?s:");
    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        match ch {
            _ if Some(ch) == escape => {
                regex.push_str(&regex::escape(&chars.next().unwrap_or(ch).to_string()))
            }
            '%' => regex.push_str(".*"),
            '_' => regex.push('.'),
            other => regex.push_str(&regex::escape(&other.to_string())),
        }
    }
    regex.push_str(")$");
    regex::Regex::new(&regex).is_ok_and(|regex| regex.is_match(text))
}
