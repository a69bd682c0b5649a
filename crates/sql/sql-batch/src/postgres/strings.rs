//! String functions and patterns for which DataFusion's versions differ from PostgreSQL's or have no size limit.

use super::error::{INVALID_PARAMETER, STRING_TOO_LONG, sql_error, unsupported};
use super::kernel::{Typed, call, integers, map_rows};
use super::types::TEXT;
use datafusion::arrow::array::{ArrayRef, AsArray, StringViewArray};
use datafusion::common::{Result, ScalarValue};

/// The most text that one call of `repeat`, `lpad` or `rpad` may produce for one batch of rows.
const MAX_GENERATED_BYTES: usize = 64 << 20;

pub(super) fn text_literal(text: &str) -> Typed {
    Typed::literal(ScalarValue::Utf8View(Some(text.to_owned())))
}

/// Applies `convert` to each value of a text argument.
fn map_text(name: &str, value: Typed, convert: fn(&str) -> Result<String>) -> Result<Typed> {
    if let Some(text) = value.as_str() {
        return Ok(text_literal(&convert(text)?));
    }
    Ok(call(name, vec![value.coerce(&TEXT)?], TEXT, move |args| {
        let texts = args[0].as_string_view();
        map_rows::<StringViewArray, String>(args, |row| convert(texts.value(row)))
    }))
}

/// Converts a regular expression to Rust's syntax, in which a dot does not match a newline by default.
pub(super) fn regex(pattern: Typed) -> Result<Typed> {
    map_text("regex", pattern, |pattern| {
        let mut converted = "(?s)".to_owned();
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            converted.push(character);
            if character == '\\' {
                match characters.next() {
                    Some('y') => converted.push('b'),
                    Some('Y') => converted.push('B'),
                    Some('b') => converted.push_str("x08"),
                    Some('B') => converted.push('\\'),
                    Some('Z') => converted.push('z'),
                    Some('<') => converted.push_str("x3C"),
                    Some('>') => converted.push_str("x3E"),
                    other => converted.extend(other),
                }
            }
        }
        Ok(converted)
    })
}

/// Converts the replacement of `regexp_replace` to Rust's syntax, in which `$` refers to groups.
pub(super) fn replacement(replacement: Typed) -> Result<Typed> {
    map_text("replacement", replacement, |replacement| {
        let mut converted = String::new();
        let mut characters = replacement.chars();
        while let Some(character) = characters.next() {
            match character {
                '$' => converted.push_str("$$"),
                '\\' => match characters.next() {
                    Some('&') => converted.push_str("${0}"),
                    Some(group @ '1'..='9') => converted.extend(['$', '{', group, '}']),
                    _ => return unsupported("this escape in regexp_replace", "Use only \\1 to \\9 and \\&."),
                },
                other => converted.push(other),
            }
        }
        Ok(converted)
    })
}

/// Converts a `LIKE` pattern with the escape character `escape` to one that escapes with a backslash.
pub(super) fn like_pattern(pattern: &str, escape: char) -> Result<Typed> {
    let mut converted = String::new();
    let mut characters = pattern.chars();
    while let Some(mut character) = characters.next() {
        let is_escaped = character == escape;
        if is_escaped {
            let dangling = || sql_error(INVALID_PARAMETER, "LIKE pattern must not end with escape character");
            character = characters.next().ok_or_else(dangling)?;
        }
        if character == '\\' || (is_escaped && matches!(character, '%' | '_')) {
            converted.push('\\');
        }
        converted.push(character);
    }
    Ok(text_literal(&converted))
}

/// Adds `bytes` to the size of a result before they are allocated.
fn reserve(total_bytes: &mut usize, bytes: usize) -> Result<()> {
    *total_bytes = total_bytes.saturating_add(bytes);
    if *total_bytes > MAX_GENERATED_BYTES {
        let message = format!("requested length too large: the limit is {MAX_GENERATED_BYTES} bytes per batch of rows");
        return Err(sql_error(STRING_TOO_LONG, message));
    }
    Ok(())
}

/// Computes `repeat(text, count)`.
pub(super) fn repeat(args: &[ArrayRef]) -> Result<ArrayRef> {
    let (texts, counts, mut total_bytes) = (args[0].as_string_view(), integers(&args[1])?, 0);
    map_rows::<StringViewArray, String>(args, |row| {
        let (text, count) = (texts.value(row), usize::try_from(counts.value(row)).unwrap_or(0));
        reserve(&mut total_bytes, text.len().saturating_mul(count))?;
        Ok(text.repeat(count))
    })
}

/// Computes `lpad(text, length, fill)` or `rpad(text, length, fill)`.
pub(super) fn pad(args: &[ArrayRef], on_left: bool) -> Result<ArrayRef> {
    let (texts, lengths, fills) = (args[0].as_string_view(), integers(&args[1])?, args[2].as_string_view());
    let mut total_bytes = 0;
    map_rows::<StringViewArray, String>(args, |row| {
        let (fill, length) = (fills.value(row), usize::try_from(lengths.value(row)).unwrap_or(0));
        reserve(&mut total_bytes, length.saturating_mul(if fill.is_ascii() { 1 } else { 4 }))?;
        let kept: String = texts.value(row).chars().take(length).collect();
        let padding: String = fill.chars().cycle().take(length - kept.chars().count()).collect();
        Ok(if on_left { padding + &kept } else { kept + &padding })
    })
}
