//! String functions and patterns for which DataFusion's versions differ from PostgreSQL's.

use super::error::{INVALID_PARAMETER, sql_error, unsupported};
use super::kernel::{Typed, call, integers, map_rows};
use super::types::TEXT;
use datafusion::arrow::array::{ArrayRef, AsArray, StringViewArray, StringViewBuilder};
use datafusion::common::{Result, ScalarValue};
use std::sync::Arc;

/// The Unicode properties for the named classes of a regular expression. In Rust, these names match only ASCII.
const NAMED_CLASSES: [(&str, &str); 10] = [
    ("[:alnum:]", r"\p{Alphabetic}\d"),
    ("[:alpha:]", r"[\p{Alphabetic}\d--0-9]"),
    ("[:cntrl:]", r"\p{Cc}"),
    ("[:graph:]", r"[^\s\p{Cc}\p{Cn}]"),
    ("[:lower:]", r"\p{Lowercase}"),
    ("[:print:]", r"[^\p{Cc}\p{Cn}]"),
    ("[:punct:]", r"[^\s\p{Cc}\p{Cn}\p{Alphabetic}\d]"),
    ("[:space:]", r"\s"),
    ("[:upper:]", r"\p{Uppercase}"),
    ("[:word:]", r"\p{Alphabetic}\d_"),
];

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

/// Computes `upper`, `lower` or `initcap`. Each character maps to one character, so `ß` has no uppercase form.
pub(super) fn change_case(name: &str, value: Typed) -> Typed {
    let case = match name {
        "upper" => LetterCase::Upper,
        "lower" => LetterCase::Lower,
        _ => LetterCase::Capitalized,
    };

    call(name, vec![value], TEXT, move |args| {
        let mut results = StringViewBuilder::with_capacity(args[0].len());
        let mut result = String::new();

        for text in args[0].as_string_view() {
            result.clear();
            append_in_case(text.unwrap_or_default(), case, &mut result);
            results.append_option(text.map(|_| &result));
        }

        Ok(Arc::new(results.finish()))
    })
}

#[derive(Clone, Copy)]
enum LetterCase {
    Upper,
    Lower,
    /// Only the first character of each run of letters and digits is uppercase.
    Capitalized,
}

fn append_in_case(text: &str, case: LetterCase, to: &mut String) {
    match case {
        LetterCase::Upper => to.extend(text.chars().map(to_upper)),
        LetterCase::Lower => to.extend(text.chars().map(to_lower)),
        LetterCase::Capitalized => {
            let mut starts_word = true;
            for character in text.chars() {
                to.push(if starts_word {
                    to_upper(character)
                } else {
                    to_lower(character)
                });
                starts_word = !character.is_alphanumeric();
            }
        }
    }
}

/// Applies Unicode's simple uppercase mapping. The standard library has only the full mapping.
fn to_upper(character: char) -> char {
    let distance = match character {
        '\0'..='\x7f' => return character.to_ascii_uppercase(),
        // Greek letters with an iota subscript are the only ones whose simple and full mappings both exist and differ.
        '\u{1f80}'..='\u{1f87}' | '\u{1f90}'..='\u{1f97}' | '\u{1fa0}'..='\u{1fa7}' => 8,
        '\u{1fb3}' | '\u{1fc3}' | '\u{1ff3}' => 9,
        _ => {
            let mut full = character.to_uppercase();
            return match (full.next(), full.next()) {
                (Some(upper), None) => upper,
                _ => character,
            };
        }
    };
    char::from_u32(u32::from(character) + distance).unwrap_or(character)
}

/// Applies Unicode's simple lowercase mapping, which is the first character of the full mapping.
fn to_lower(character: char) -> char {
    character.to_lowercase().next().unwrap_or(character)
}

/// Converts a regular expression to Rust's syntax, in which a dot does not match a newline by default.
pub(super) fn regex(pattern: Typed) -> Result<Typed> {
    map_text("regex", pattern, |pattern| Ok(convert_regex(pattern)))
}

/// Translates the named classes and the escapes of a PostgreSQL regular expression, and lets a dot match a newline.
fn convert_regex(pattern: &str) -> String {
    let mut converted = "(?s)".to_owned();
    let mut rest = pattern;
    let mut in_brackets = false;

    while let Some(character) = rest.chars().next() {
        if in_brackets
            && let Some((name, class)) = NAMED_CLASSES
                .iter()
                .find(|(name, _)| rest.starts_with(name))
        {
            converted.push_str(class);
            rest = &rest[name.len()..];
            continue;
        }

        let taken_bytes = if character == '[' {
            opening_bracket_bytes(rest, in_brackets)
        } else {
            character.len_utf8()
        };
        let (taken, after) = rest.split_at(taken_bytes);
        converted.push_str(taken);
        rest = after;

        match character {
            '[' => in_brackets = true,
            ']' => in_brackets = false,
            '\\' => {
                if let Some(escaped) = rest.chars().next() {
                    push_escaped(&mut converted, escaped);
                    rest = &rest[escaped.len_utf8()..];
                }
            }
            _ => {}
        }
    }

    converted
}

/// Returns the length of the `[` that starts `text`, together with the following bytes in which a closing bracket does
/// not end the list.
fn opening_bracket_bytes(text: &str, in_brackets: bool) -> usize {
    if in_brackets {
        match text.find(":]") {
            Some(end) if text.starts_with("[:") => end + ":]".len(),
            _ => "[".len(),
        }
    } else if text.starts_with("[]") {
        "[]".len()
    } else if text.starts_with("[^]") {
        "[^]".len()
    } else {
        "[".len()
    }
}

/// Appends what follows the backslash in Rust's form of PostgreSQL's escape `\escaped`.
fn push_escaped(converted: &mut String, escaped: char) {
    match escaped {
        'y' => converted.push('b'),
        'Y' => converted.push('B'),
        'b' => converted.push_str("x08"),
        'B' => converted.push('\\'),
        'Z' => converted.push('z'),
        '<' => converted.push_str("x3C"),
        '>' => converted.push_str("x3E"),
        other => converted.push(other),
    }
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
                    _ => {
                        return unsupported(
                            "this escape in regexp_replace",
                            "Use only \\1 to \\9 and \\&.",
                        );
                    }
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
            let dangling = || {
                sql_error(
                    INVALID_PARAMETER,
                    "LIKE pattern must not end with escape character",
                )
            };
            character = characters.next().ok_or_else(dangling)?;
        }

        if character == '\\' || (is_escaped && matches!(character, '%' | '_')) {
            converted.push('\\');
        }
        converted.push(character);
    }

    Ok(text_literal(&converted))
}

/// Computes `repeat(text, count)`.
pub(super) fn repeat(args: &[ArrayRef]) -> Result<ArrayRef> {
    let texts = args[0].as_string_view();
    let counts = integers(&args[1])?;

    map_rows::<StringViewArray, String>(args, |row| {
        let count = usize::try_from(counts.value(row)).unwrap_or(0);
        Ok(texts.value(row).repeat(count))
    })
}

/// The side on which [`pad`] fills a text.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Left,
    Right,
}

/// Computes `lpad(text, length, fill)` or `rpad(text, length, fill)`.
pub(super) fn pad(args: &[ArrayRef], side: Side) -> Result<ArrayRef> {
    let texts = args[0].as_string_view();
    let lengths = integers(&args[1])?;
    let fills = args[2].as_string_view();

    map_rows::<StringViewArray, String>(args, |row| {
        let length = usize::try_from(lengths.value(row)).unwrap_or(0);
        let kept: String = texts.value(row).chars().take(length).collect();
        let missing = length - kept.chars().count();
        let padding: String = fills.value(row).chars().cycle().take(missing).collect();

        match side {
            Side::Left => Ok(padding + &kept),
            Side::Right => Ok(kept + &padding),
        }
    })
}
