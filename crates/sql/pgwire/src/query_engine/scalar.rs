//! Arithmetic and comparison operators.

use crate::datum::{Datum, MAX_SCALE};
use crate::error::{Result, query_error, unsupported_error};
use crate::types::PgType;
use regex::RegexBuilder;
use std::cmp::Ordering;

/// The scale of a `numeric` division result.
const QUOTIENT_SCALE: u32 = 16;

/// Returns the result type of an arithmetic operator.
pub(super) fn arithmetic_result_type(operator: &str, left: PgType, right: PgType) -> PgType {
    let common_type = common_number_type(left, right);

    // PostgreSQL has `^` only for `numeric` and `double precision`.
    if operator == "^" && common_type != PgType::NUMERIC {
        return PgType::FLOAT8;
    }
    common_type
}

fn common_number_type(left: PgType, right: PgType) -> PgType {
    match (left, right) {
        (PgType::UNKNOWN, other) | (other, PgType::UNKNOWN) => other,
        (PgType::FLOAT4 | PgType::FLOAT8, _) | (_, PgType::FLOAT4 | PgType::FLOAT8) => {
            PgType::FLOAT8
        }
        (PgType::NUMERIC, _) | (_, PgType::NUMERIC) => PgType::NUMERIC,
        (PgType::INT8, _) | (_, PgType::INT8) => PgType::INT8,
        _ => PgType::INT4,
    }
}

fn out_of_range_error<T>() -> Result<T> {
    query_error("22003", "the result is out of range")
}

/// Two decimals as unscaled values of a common scale.
struct AlignedDecimals {
    left: i128,
    right: i128,
    scale: u32,
}

/// Rescales two numbers to a common scale. Returns `None` if one is not exact, or overflows.
fn align_scales(left: &Datum, right: &Datum) -> Option<AlignedDecimals> {
    let (left, left_scale) = decimal_parts(left)?;
    let (right, right_scale) = decimal_parts(right)?;
    let scale = left_scale.max(right_scale);

    Some(AlignedDecimals {
        left: left.checked_mul(10_i128.checked_pow(scale - left_scale)?)?,
        right: right.checked_mul(10_i128.checked_pow(scale - right_scale)?)?,
        scale,
    })
}

/// Returns the unscaled value and the scale of an exact number.
fn decimal_parts(value: &Datum) -> Option<(i128, u32)> {
    match value {
        Datum::Numeric(unscaled, scale) => Some((*unscaled, *scale)),
        Datum::Int(number) => Some((i128::from(*number), 0)),
        _ => None,
    }
}

/// Evaluates `+`, `-`, `*`, `/`, `%`, `^` and the bitwise operators. Returns `NULL` if either operand is `NULL`.
pub(super) fn eval_arithmetic(
    operator: &str,
    left: &Datum,
    right: &Datum,
    ty: PgType,
) -> Result<Datum> {
    if left.is_null() || right.is_null() {
        return Ok(Datum::Null);
    }
    if matches!(operator, "/" | "%") && right.as_float() == Some(0.0) {
        return query_error("22012", "division by zero");
    }

    if let (Datum::Int(left), Datum::Int(right)) = (left, right)
        && operator != "^"
    {
        return match integer_arithmetic(operator, *left, *right) {
            Some(number) => Ok(Datum::Int(number)),
            None => out_of_range_error(),
        };
    }

    if ty == PgType::NUMERIC
        && let Some(operands) = align_scales(left, right)
    {
        return decimal_arithmetic(operator, &operands);
    }

    match (left.as_float(), right.as_float()) {
        (Some(left), Some(right)) => float_arithmetic(operator, left, right).map(Datum::Float),
        _ => {
            let operation = format!("{} {operator} {}", left.to_text(), right.to_text());
            query_error("42883", format!("unsupported operation: {operation}"))
        }
    }
}

/// Returns `None` on overflow, or if integers have no such operator.
fn integer_arithmetic(operator: &str, left: i64, right: i64) -> Option<i64> {
    match operator {
        "+" => left.checked_add(right),
        "-" => left.checked_sub(right),
        "*" => left.checked_mul(right),
        "/" => left.checked_div(right),
        "%" => left.checked_rem(right),
        "&" => Some(left & right),
        "|" => Some(left | right),
        "<<" => left.checked_shl(u32::try_from(right).ok()?),
        ">>" => left.checked_shr(u32::try_from(right).ok()?),
        _ => None,
    }
}

/// Fails if the result or its scale is too large, or if the operator is not implemented for decimals.
fn decimal_arithmetic(operator: &str, operands: &AlignedDecimals) -> Result<Datum> {
    let AlignedDecimals { left, right, scale } = *operands;

    let (unscaled, result_scale) = match operator {
        "+" => (left.checked_add(right), scale),
        "-" => (left.checked_sub(right), scale),
        "*" if 2 * scale > MAX_SCALE => return out_of_range_error(),
        "*" => (left.checked_mul(right), 2 * scale),
        "%" => (left.checked_rem(right), scale),
        // Both operands have the same scale, which cancels out in the quotient.
        "/" => {
            let dividend = left.checked_mul(10_i128.pow(QUOTIENT_SCALE));
            let quotient = dividend.and_then(|dividend| dividend.checked_div(right));
            (quotient, QUOTIENT_SCALE)
        }
        _ => {
            return unsupported_error(format!(
                "operator {operator} is not supported for numeric values on the system catalogs"
            ));
        }
    };

    match unscaled {
        Some(unscaled) => Ok(Datum::Numeric(unscaled, result_scale)),
        None => out_of_range_error(),
    }
}

fn float_arithmetic(operator: &str, left: f64, right: f64) -> Result<f64> {
    match operator {
        "+" => Ok(left + right),
        "-" => Ok(left - right),
        "*" => Ok(left * right),
        "/" => Ok(left / right),
        "%" => Ok(left % right),
        "^" => power(left, right),
        _ => query_error(
            "42883",
            format!("operator {operator} does not exist for these types"),
        ),
    }
}

/// Evaluates `^`. Fails if the result is undefined, complex or too large.
fn power(base: f64, exponent: f64) -> Result<f64> {
    let result = base.powf(exponent);
    if result.is_finite() || !base.is_finite() || !exponent.is_finite() {
        return Ok(result);
    }

    if base == 0.0 {
        query_error("2201F", "zero raised to a negative power is undefined")
    } else if result.is_nan() {
        query_error(
            "2201F",
            "a negative number raised to a non-integer power yields a complex result",
        )
    } else {
        out_of_range_error()
    }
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
pub(super) fn eval_predicate(operator: &str, left: &Datum, right: &Datum) -> Result<Datum> {
    if left.is_null() || right.is_null() {
        return Ok(Datum::Null);
    }

    let is_negated = operator.starts_with('!');
    let holds = match operator {
        "=" => left.compare(right).is_some_and(Ordering::is_eq),
        "<>" | "!=" => left.compare(right).is_some_and(Ordering::is_ne),
        "<" => left.compare(right).is_some_and(Ordering::is_lt),
        "<=" => left.compare(right).is_some_and(Ordering::is_le),
        ">" => left.compare(right).is_some_and(Ordering::is_gt),
        ">=" => left.compare(right).is_some_and(Ordering::is_ge),
        "~" | "!~" | "~*" | "!~*" => {
            let ignores_case = operator.ends_with('*');
            matches_regex(&left.to_text(), &right.to_text(), ignores_case)? != is_negated
        }
        "~~" | "!~~" => matches_like(&left.to_text(), &right.to_text()) != is_negated,
        "~~*" | "!~~*" => {
            let text = left.to_text().to_lowercase();
            let pattern = right.to_text().to_lowercase();
            matches_like(&text, &pattern) != is_negated
        }
        "@>" | "<@" | "&&" => eval_array_predicate(operator, left, right)?,
        _ => return query_error("42883", format!("unsupported operator {operator}")),
    };

    Ok(Datum::Bool(holds))
}

/// Evaluates `@>` (contains), `<@` (is contained by) or `&&` (overlaps).
fn eval_array_predicate(operator: &str, left: &Datum, right: &Datum) -> Result<bool> {
    let (Datum::Array(left), Datum::Array(right)) = (left, right) else {
        return query_error(
            "42883",
            format!("operator {operator} requires array operands"),
        );
    };

    Ok(match operator {
        "@>" => right.iter().all(|item| left.contains(item)),
        "<@" => left.iter().all(|item| right.contains(item)),
        _ => left.iter().any(|item| right.contains(item)),
    })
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

/// Returns the character that the operand of `ESCAPE` selects. An empty string selects none.
pub(super) fn escape_character(text: &str) -> Result<Option<char>> {
    if text.chars().count() > 1 {
        return query_error(
            "22025",
            "invalid escape string: it must be empty or one character",
        );
    }
    Ok(text.chars().next())
}

/// Rewrites a `LIKE` pattern whose escape character is `escape` as an equivalent one that uses a backslash.
pub(super) fn with_backslash_escapes(pattern: &str, escape: Option<char>) -> String {
    let mut rewritten = String::with_capacity(pattern.len());

    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        if Some(ch) == escape {
            // An escape character at the end of the pattern stands for itself.
            let literal = chars.next().unwrap_or(ch);
            rewritten.extend(['\\', literal]);
        } else if ch == '\\' {
            rewritten.push_str(r"\\");
        } else {
            rewritten.push(ch);
        }
    }

    rewritten
}

/// Evaluates `LIKE`, where `%` matches any string, `_` matches any character, and a backslash escapes the next one.
pub(super) fn matches_like(text: &str, pattern: &str) -> bool {
    let mut regex = String::from("^(?s:");

    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        match ch {
            '\\' => regex.push_str(&regex::escape(&chars.next().unwrap_or(ch).to_string())),
            '%' => regex.push_str(".*"),
            '_' => regex.push('.'),
            other => regex.push_str(&regex::escape(&other.to_string())),
        }
    }

    regex.push_str(")$");
    regex::Regex::new(&regex).is_ok_and(|regex| regex.is_match(text))
}
