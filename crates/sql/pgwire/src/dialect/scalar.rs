//! Arithmetic and comparison operators.

use super::{Result, refuse};
use crate::datum::{Datum, SCALE_MAX};
use crate::types::Kind;
use regex::RegexBuilder;
use std::cmp::Ordering;

/// The scale of a `numeric` division result.
const QUOTIENT_SCALE: u32 = 16;

/// Returns the result type of an arithmetic operator.
pub(super) fn calculated(operator: &str, a: Kind, b: Kind) -> Kind {
    let is_time = |of: Kind| matches!(of, Kind::TIMESTAMP | Kind::TIMESTAMPTZ | Kind::DATE);
    match (a, b) {
        (a, b) if is_time(a) && is_time(b) => {
            if a == Kind::DATE && b == Kind::DATE {
                Kind::INT4
            } else {
                Kind::INTERVAL
            }
        }
        (a, _) if is_time(a) => {
            if operator == "-" || operator == "+" {
                a
            } else {
                Kind::FLOAT8
            }
        }
        (_, b) if is_time(b) => b,
        (Kind::UNKNOWN, other) | (other, Kind::UNKNOWN) => other,
        (a, b) if a == Kind::FLOAT8 || b == Kind::FLOAT8 || a == Kind::FLOAT4 || b == Kind::FLOAT4 => Kind::FLOAT8,
        (a, b) if a == Kind::NUMERIC || b == Kind::NUMERIC => Kind::NUMERIC,
        (a, b) if a == Kind::INT8 || b == Kind::INT8 => Kind::INT8,
        (Kind::INTERVAL, _) | (_, Kind::INTERVAL) => Kind::INTERVAL,
        _ => Kind::INT4,
    }
}

fn too_large<T>() -> Result<T> {
    refuse("22003", "the result is out of range")
}

/// Rescales two numbers to a common scale.
fn aligned(a: &Datum, b: &Datum) -> Option<(i128, i128, u32)> {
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
pub(super) fn calculate(operator: &str, a: &Datum, b: &Datum, of: Kind) -> Result<Datum> {
    let is_zero = |value: &Datum| value.as_float() == Some(0.0);
    if matches!(operator, "/" | "%") && is_zero(b) {
        return refuse("22012", "division by zero");
    }
    match (a, b) {
        (Datum::Null, _) | (_, Datum::Null) => return Ok(Datum::Null),
        (Datum::Timestamp(a), Datum::Timestamp(b)) => {
            return a.checked_sub(*b).map_or_else(too_large, |by| Ok(Datum::Time(by)));
        }
        (Datum::Timestamp(at), Datum::Time(by)) => {
            let moved = if operator == "-" { at.checked_sub(*by) } else { at.checked_add(*by) };
            return moved.map_or_else(too_large, |at| Ok(Datum::Timestamp(at)));
        }
        (Datum::Date(days), by) if of == Kind::DATE => {
            let by = by.as_int().and_then(|by| i32::try_from(by).ok()).unwrap_or(0);
            let moved = if operator == "-" { days.checked_sub(by) } else { days.checked_add(by) };
            return moved.map_or_else(too_large, |days| Ok(Datum::Date(days)));
        }
        (Datum::Date(a), Datum::Date(b)) => return Ok(Datum::Int(i64::from(*a) - i64::from(*b))),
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
            return number.map_or_else(too_large, |number| Ok(Datum::Int(number)));
        }
        _ => {}
    }
    if let (Some((x, y, scale)), true) = (aligned(a, b), of == Kind::NUMERIC) {
        let made = match operator {
            "+" => x.checked_add(y).map(|sum| (sum, scale)),
            "-" => x.checked_sub(y).map(|difference| (difference, scale)),
            "*" => x.checked_mul(y).filter(|_| 2 * scale <= SCALE_MAX).map(|product| (product, 2 * scale)),
            "%" => x.checked_rem(y).map(|rest| (rest, scale)),
            _ => x.checked_mul(10_i128.pow(QUOTIENT_SCALE)).and_then(|x| x.checked_div(y)).map(|q| (q, QUOTIENT_SCALE)),
        };
        return made.map_or_else(too_large, |(unscaled, scale)| Ok(Datum::Numeric(unscaled, scale)));
    }
    let (Some(x), Some(y)) = (a.as_float(), b.as_float()) else {
        return refuse("42883", format!("{} {operator} {} means nothing", a.to_text(), b.to_text()));
    };
    Ok(Datum::Float(match operator {
        "+" => x + y,
        "-" => x - y,
        "*" => x * y,
        "/" => x / y,
        "%" => x % y,
        "^" => x.powf(y),
        _ => return refuse("42883", format!("there is no operator {operator} for these types")),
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
pub(super) fn test(operator: &str, a: &Datum, b: &Datum) -> Result<Datum> {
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
            let matches = matches(&a.to_text(), &b.to_text(), operator.ends_with('*'))?;
            matches != operator.starts_with('!')
        }
        "~~" | "!~~" => is_like(&a.to_text(), &b.to_text(), Some('\\')) != operator.starts_with('!'),
        "~~*" | "!~~*" => {
            let (text, pattern) = (a.to_text().to_lowercase(), b.to_text().to_lowercase());
            is_like(&text, &pattern, Some('\\')) != operator.starts_with('!')
        }
        "@>" | "<@" | "&&" => {
            let (Datum::Array(a), Datum::Array(b)) = (a, b) else {
                return refuse("42883", format!("{operator} compares arrays"));
            };
            match operator {
                "@>" => b.iter().all(|item| a.contains(item)),
                "<@" => a.iter().all(|item| b.contains(item)),
                _ => a.iter().any(|item| b.contains(item)),
            }
        }
        _ => return refuse("42883", format!("there is no operator {operator}")),
    };
    Ok(Datum::Bool(is))
}

fn matches(text: &str, pattern: &str, ignores_case: bool) -> Result<bool> {
    match RegexBuilder::new(pattern).case_insensitive(ignores_case).size_limit(1 << 20).build() {
        Ok(regex) => Ok(regex.is_match(text)),
        Err(error) => refuse("2201B", format!("invalid regular expression: {error}")),
    }
}

/// Evaluates `LIKE`, where `%` matches any string and `_` any character.
pub(super) fn is_like(text: &str, pattern: &str, escape: Option<char>) -> bool {
    let mut regex = String::from("^(?s:");
    let mut letters = pattern.chars();
    while let Some(letter) = letters.next() {
        match letter {
            _ if Some(letter) == escape => {
                regex.push_str(&regex::escape(&letters.next().unwrap_or(letter).to_string()))
            }
            '%' => regex.push_str(".*"),
            '_' => regex.push('.'),
            other => regex.push_str(&regex::escape(&other.to_string())),
        }
    }
    regex.push_str(")$");
    regex::Regex::new(&regex).is_ok_and(|regex| regex.is_match(text))
}
