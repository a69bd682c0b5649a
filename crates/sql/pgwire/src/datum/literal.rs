//! Formats the parameters of a prepared statement as SQL literals.

use super::binary::binary_to_text;
use super::text::{array_items, parse_datum};
use super::value::Datum;
use crate::types::PgType;

/// Formats a parameter as a SQL expression. Returns `None` if the value is invalid or its binary format is unsupported.
///
/// With `is_typed`, the expression is cast to the parameter's type, so that the result columns of a query do not depend
/// on the value. Without it, the expression is a plain literal, as the dialect of continuous queries requires.
pub(crate) fn parameter_to_literal(
    value: Option<&[u8]>,
    ty: PgType,
    is_binary: bool,
    is_typed: bool,
) -> Option<String> {
    let text = match value {
        Some(value) if is_binary => Some(binary_to_text(value, ty)?),
        Some(value) => Some(std::str::from_utf8(value).ok()?.to_owned()),
        None => None,
    };
    text_to_literal(text.as_deref(), ty, is_typed)
}

/// Returns whether a parameter needs a cast to have the type `ty`.
fn needs_cast(ty: PgType) -> bool {
    use PgType as T;
    [
        T::INT2,
        T::INT4,
        T::INT8,
        T::FLOAT4,
        T::FLOAT8,
        T::DATE,
        T::TIME,
        T::TIMESTAMP,
        T::TIMESTAMPTZ,
        T::INTERVAL,
    ]
    .contains(&ty)
}

/// Formats a parameter in text format as a SQL expression. See [`parameter_to_literal`].
fn text_to_literal(text: Option<&str>, ty: PgType, is_typed: bool) -> Option<String> {
    let Some(text) = text else {
        let has_type = needs_cast(ty) || ty == PgType::BOOL || ty == PgType::NUMERIC;
        return Some(cast_if(is_typed && has_type, "NULL".to_owned(), ty));
    };

    if let Some(element_type) = ty.element_type()
        && has_array_constructor(element_type)
    {
        let items = array_item_literals(text, element_type, is_typed)?;
        let array = format!("ARRAY[{}]", items.join(", "));
        return Some(cast_if(is_typed && items.is_empty(), array, ty));
    }

    scalar_to_literal(text, ty, is_typed)
}

/// Returns whether an array parameter with these elements is written as `ARRAY[..]` instead of as a string.
fn has_array_constructor(element_type: PgType) -> bool {
    needs_cast(element_type)
        || matches!(
            element_type,
            PgType::BOOL | PgType::NUMERIC | PgType::TEXT | PgType::VARCHAR
        )
}

/// Formats each element of an array in text format as a SQL expression.
fn array_item_literals(text: &str, element_type: PgType, is_typed: bool) -> Option<Vec<String>> {
    let items = array_items(text)?;
    items
        .iter()
        .map(|item| text_to_literal(item.as_deref(), element_type, is_typed))
        .collect()
}

/// Formats a value that is not `NULL` as a single SQL literal. See [`parameter_to_literal`].
fn scalar_to_literal(text: &str, ty: PgType, is_typed: bool) -> Option<String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_number = digits.starts_with(|ch: char| ch.is_ascii_digit() || ch == '.')
        && text.parse::<f64>().is_ok();

    Some(match ty {
        PgType::BOOL => match parse_datum(text, ty)? {
            Datum::Bool(true) => "TRUE".to_owned(),
            _ => "FALSE".to_owned(),
        },
        PgType::INT2 | PgType::INT4 | PgType::INT8 => {
            let number: i64 = text.trim().parse().ok()?;
            cast_if(is_typed, number_literal(&number.to_string()), ty)
        }
        PgType::FLOAT4 | PgType::FLOAT8 if is_number && !is_typed => number_literal(text),
        PgType::NUMERIC if is_number => numeric_literal(text, is_typed),
        PgType::BYTEA => {
            let bytes = parse_datum(text, ty)?.to_text();
            let hex = &bytes["\\x".len()..];
            if is_typed {
                format!("X'{hex}'")
            } else {
                format!("TO_BYTES('{hex}', 'hex')")
            }
        }
        _ => cast_if(is_typed && needs_cast(ty), string_literal(text), ty),
    })
}

/// Formats a `numeric` without a cast, because a cast has a fixed scale, which would round the value.
fn numeric_literal(text: &str, is_typed: bool) -> String {
    let is_whole = !text.contains(['.', 'e', 'E']);
    if is_typed && is_whole {
        // The added fraction keeps a whole number from being read as an integer.
        return number_literal(&format!("{text}.0"));
    }
    number_literal(text)
}

fn cast_if(condition: bool, literal: String, ty: PgType) -> String {
    if condition {
        format!("CAST({literal} AS {})", ty.name())
    } else {
        literal
    }
}

fn number_literal(text: &str) -> String {
    // Without the parentheses, a minus sign before the parameter would start a comment.
    if text.starts_with('-') {
        format!("({text})")
    } else {
        text.to_owned()
    }
}

fn string_literal(text: &str) -> String {
    let quoted = format!("'{}'", text.replace('\'', "''"));

    // A value must not be mistaken for a reference to a session variable.
    if text.contains("${") {
        format!("({})", quoted.replace("${", "$' || '{"))
    } else {
        quoted
    }
}

/// Returns the equivalent of `= ANY(array)`, or of `<> ALL(array)` if `is_negated`, for an array of unknown type in
/// text format. Its elements become untyped literals, which take the type of the value that they are compared with.
pub(crate) fn array_to_comparison(text: &str, is_negated: bool) -> Option<String> {
    let items = array_item_literals(text, PgType::UNKNOWN, false)?;

    if items.is_empty() {
        let comparison = if is_negated {
            "<> ALL(ARRAY[])"
        } else {
            "= ANY(ARRAY[])"
        };
        return Some(comparison.to_owned());
    }

    let operator = if is_negated { "NOT IN" } else { "IN" };
    Some(format!(" {operator} ({})", items.join(", ")))
}

/// Returns a placeholder of a type, for describing a statement's columns before its parameters are bound.
pub(crate) fn placeholder_literal(ty: PgType, is_typed: bool) -> Option<String> {
    let text = match ty {
        PgType::DATE | PgType::TIMESTAMP | PgType::TIMESTAMPTZ => "1970-01-01",
        PgType::TIME => "00:00:00",
        PgType::INTERVAL => "1 day",
        PgType::BYTEA => "\\x",
        ty if ty.element_type().is_some() => "{}",
        _ => "1",
    };
    text_to_literal(Some(text), ty, is_typed)
}
