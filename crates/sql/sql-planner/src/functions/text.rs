//! String and bytes functions.

use super::pattern_cache::PatternCache;
use crate::cast::format_value;
use crate::encoding::{decode_hex, encode_base64, encode_hex, md5, read_base64};
use crate::functions::arguments::{arg_len, i64_arg, str_arg, total_len};
use crate::functions::definition::Function;
use crate::types::Type;
use crate::value::Value;
use regex::Regex;
use std::cell::RefCell;

pub(super) const TEXT_FUNCTIONS: &[Function] = &[
    Function::new(
        "LCASE",
        "STRING -> STRING",
        "converts to lowercase",
        |a, _| Some(str_arg(a, 0).to_lowercase().into()),
    ),
    Function::new(
        "LOWER",
        "STRING -> STRING",
        "converts to lowercase",
        |a, _| Some(str_arg(a, 0).to_lowercase().into()),
    ),
    Function::new(
        "UCASE",
        "STRING -> STRING",
        "converts to uppercase",
        |a, _| Some(str_arg(a, 0).to_uppercase().into()),
    ),
    Function::new(
        "UPPER",
        "STRING -> STRING",
        "converts to uppercase",
        |a, _| Some(str_arg(a, 0).to_uppercase().into()),
    ),
    Function::new(
        "LENGTH",
        "STRING -> INT; BYTES -> INT",
        "the length in characters or bytes",
        length,
    ),
    Function::new(
        "TRIM",
        "STRING -> STRING",
        "removes leading and trailing whitespace",
        |a, _| Some(str_arg(a, 0).trim().into()),
    ),
    Function::new(
        "INITCAP",
        "STRING -> STRING",
        "capitalizes each word",
        |a, _| Some(initcap(str_arg(a, 0)).into()),
    ),
    Function::new(
        "LEN",
        "STRING -> INT; BYTES -> INT",
        "the length in characters or bytes",
        length,
    ),
    Function::new(
        "CONCAT",
        "STRING, STRING.. -> STRING; BYTES, BYTES.. -> BYTES",
        "concatenates the arguments, ignoring NULLs",
        |a, _| join(a, &Value::Null),
    )
    .with_size_estimator(total_len)
    .accepting_null(),
    Function::new(
        "CONCAT_WS",
        "STRING, STRING, STRING.. -> STRING; BYTES, BYTES, BYTES.. -> BYTES",
        "concatenates the arguments, using the first as the separator",
        |a, _| {
            if a[0].is_null() {
                None
            } else {
                join(&a[1..], &a[0])
            }
        },
    )
    .with_size_estimator(|a| total_len(&a[1..]) + arg_len(a, 0) * a.len())
    .accepting_null(),
    Function::new(
        "SUBSTRING",
        "STRING, INT, INT? -> STRING; BYTES, INT, INT? -> BYTES",
        "the substring at a 1-based position (negative counts from the end), with optional length",
        substring,
    ),
    Function::new(
        "SPLIT",
        "STRING, STRING -> ARRAY<STRING>; BYTES, BYTES -> ARRAY<BYTES>",
        "splits at a delimiter",
        split,
    )
    .with_size_estimator(|a| {
        if arg_len(a, 1) == 0 {
            arg_len(a, 0) * size_of::<Value>()
        } else {
            0
        }
    }),
    Function::new(
        "SPLIT_TO_MAP",
        "STRING, STRING, STRING -> MAP<STRING, STRING>",
        "splits into a map, using an entry delimiter and a key-value delimiter",
        split_to_map,
    ),
    Function::new(
        "REPLACE",
        "STRING, STRING, STRING -> STRING",
        "replaces every occurrence of a substring",
        |a, _| Some(str_arg(a, 0).replace(str_arg(a, 1), str_arg(a, 2)).into()),
    )
    .with_size_estimator(|a| {
        str_arg(a, 0)
            .matches(str_arg(a, 1))
            .count()
            .saturating_mul(arg_len(a, 2))
    }),
    Function::new(
        "INSTR",
        "STRING, STRING, INT?, INT? -> INT",
        "the 1-based position of a substring, with optional start position and occurrence",
        instr,
    ),
    Function::new(
        "LPAD",
        "STRING, INT, STRING -> STRING; BYTES, INT, BYTES -> BYTES",
        "pads on the left",
        |a, _| pad(a, PadSide::Left),
    )
    .with_size_estimator(padded_len),
    Function::new(
        "RPAD",
        "STRING, INT, STRING -> STRING; BYTES, INT, BYTES -> BYTES",
        "pads on the right",
        |a, _| pad(a, PadSide::Right),
    )
    .with_size_estimator(padded_len),
    Function::new(
        "CHR",
        "INT -> STRING; STRING -> STRING",
        "the character for a code point, given as a number or an escape such as \\u0041",
        chr,
    ),
    Function::new(
        "FIELD",
        "STRING, STRING, STRING.. -> INT",
        "the position of the first argument among the others; 0 if not found",
        |a, _| {
            let at = a[1..]
                .iter()
                .position(|other| !other.is_null() && *other == a[0]);
            Some(Value::Int(at.map_or(0, |at| at as i32 + 1)))
        },
    )
    .accepting_null(),
    Function::new(
        "ELT",
        "INT, STRING, STRING.. -> STRING",
        "the nth of the string arguments, where n is the first argument",
        |a, _| {
            a.get(usize::try_from(i64_arg(a, 0)?).ok().filter(|at| *at > 0)?)
                .cloned()
        },
    )
    .accepting_null(),
    Function::new(
        "MASK",
        "STRING -> STRING",
        "masks letters with X or x, digits with n and other characters with -",
        |a, _| {
            Some(
                str_arg(a, 0)
                    .chars()
                    .map(mask_char)
                    .collect::<String>()
                    .into(),
            )
        },
    ),
    Function::new(
        "MASK_LEFT",
        "STRING, INT -> STRING",
        "masks the first n characters",
        |a, _| mask_selected_chars(a, |at, _, n| at < n),
    ),
    Function::new(
        "MASK_RIGHT",
        "STRING, INT -> STRING",
        "masks the last n characters",
        |a, _| mask_selected_chars(a, |at, length, n| at + n >= length),
    ),
    Function::new(
        "MASK_KEEP_LEFT",
        "STRING, INT -> STRING",
        "masks all but the first n characters",
        |a, _| mask_selected_chars(a, |at, _, n| at >= n),
    ),
    Function::new(
        "MASK_KEEP_RIGHT",
        "STRING, INT -> STRING",
        "masks all but the last n characters",
        |a, _| mask_selected_chars(a, |at, length, n| at + n < length),
    ),
    Function::new(
        "REGEXP_EXTRACT",
        "STRING, STRING, INT? -> STRING",
        "the first match of a pattern or of one of its groups",
        |a, _| {
            let group = i64_arg(a, 2).unwrap_or(0) as usize;
            with_regex(str_arg(a, 0), |regex| {
                Some(regex.captures(str_arg(a, 1))?.get(group)?.as_str().into())
            })
        },
    ),
    Function::new(
        "REGEXP_EXTRACT_ALL",
        "STRING, STRING, INT? -> ARRAY<STRING>",
        "all matches of a pattern or of one of its groups",
        |a, _| {
            let group = i64_arg(a, 2).unwrap_or(0) as usize;
            with_regex(str_arg(a, 0), |regex| {
                let found = regex.captures_iter(str_arg(a, 1));
                Some(Value::from(
                    found
                        .map(|found| found.get(group).map(|text| text.as_str()).into())
                        .collect::<Vec<_>>(),
                ))
            })
        },
    ),
    Function::new(
        "REGEXP_REPLACE",
        "STRING, STRING, STRING -> STRING",
        "replaces every match of a pattern",
        |a, _| {
            with_regex(str_arg(a, 1), |regex| {
                Some(
                    regex
                        .replace_all(str_arg(a, 0), str_arg(a, 2))
                        .as_ref()
                        .into(),
                )
            })
        },
    )
    .with_size_estimator(max_replaced_len),
    Function::new(
        "REGEXP_SPLIT_TO_ARRAY",
        "STRING, STRING -> ARRAY<STRING>",
        "splits at each match of a pattern",
        |a, _| {
            with_regex(str_arg(a, 1), |regex| {
                Some(Value::from(
                    regex
                        .split(str_arg(a, 0))
                        .map(Value::from)
                        .collect::<Vec<_>>(),
                ))
            })
        },
    ),
    Function::new(
        "TO_BYTES",
        "STRING, STRING -> BYTES",
        "decodes a hex, utf8, ascii or base64 string to bytes",
        |a, _| {
            Some(Value::Bytes(
                decode_text(str_arg(a, 0), str_arg(a, 1))?.into(),
            ))
        },
    ),
    Function::new(
        "FROM_BYTES",
        "BYTES, STRING -> STRING",
        "encodes bytes as hex, utf8, ascii or base64",
        |a, _| {
            let text = encode_bytes(bytes_arg(a, 0), str_arg(a, 1))?;
            Some(
                if str_arg(a, 1).eq_ignore_ascii_case("hex") {
                    text.to_uppercase()
                } else {
                    text
                }
                .into(),
            )
        },
    ),
    Function::new(
        "ENCODE",
        "STRING, STRING, STRING -> STRING",
        "converts between the hex, utf8, ascii and base64 encodings",
        |a, _| {
            encode_bytes(&decode_text(str_arg(a, 0), str_arg(a, 1))?, str_arg(a, 2))
                .map(Value::from)
        },
    ),
    Function::new(
        "INT_FROM_BYTES",
        "BYTES, STRING? -> INT",
        "converts four bytes to a number",
        |a, _| Some(Value::Int(i32::from_be_bytes(big_endian_bytes(a)?))),
    ),
    Function::new(
        "BIGINT_FROM_BYTES",
        "BYTES, STRING? -> BIGINT",
        "converts eight bytes to a number",
        |a, _| Some(Value::BigInt(i64::from_be_bytes(big_endian_bytes(a)?))),
    ),
    Function::new(
        "DOUBLE_FROM_BYTES",
        "BYTES, STRING? -> DOUBLE",
        "converts eight bytes to a number",
        |a, _| Some(Value::Double(f64::from_be_bytes(big_endian_bytes(a)?))),
    ),
    Function::new(
        "MD5",
        "STRING -> STRING",
        "the MD5 digest as hexadecimal digits",
        |a, _| Some(encode_hex(&md5(str_arg(a, 0).as_bytes())).into()),
    ),
    Function::new(
        "ARRAY_JOIN",
        "ARRAY<T>, STRING? -> STRING",
        "joins the elements into a string with a delimiter (default: comma)",
        |a, _| {
            let Value::Array(items) = &a[0] else {
                return None;
            };
            let between = if a.len() > 1 { str_arg(a, 1) } else { "," };
            Some(
                items
                    .iter()
                    .map(|item| format_value(item, &Type::Null))
                    .collect::<Vec<_>>()
                    .join(between)
                    .into(),
            )
        },
    )
    .with_size_estimator(|a| arg_len(a, 0).saturating_mul(arg_len(a, 1)))
    .accepting_null(),
];

fn bytes_arg(arguments: &[Value], at: usize) -> &[u8] {
    arguments.get(at).map_or(&[], bytes_or_empty)
}

fn bytes_or_empty(value: &Value) -> &[u8] {
    match value {
        Value::Bytes(bytes) => bytes,
        _ => &[],
    }
}

/// Returns the bytes of the first argument in big-endian order. The bytes are reversed if the second argument is
/// `LITTLE_ENDIAN`. Returns `None` unless the first argument has exactly `N` bytes.
fn big_endian_bytes<const N: usize>(arguments: &[Value]) -> Option<[u8; N]> {
    let mut bytes: [u8; N] = bytes_arg(arguments, 0).try_into().ok()?;
    if str_arg(arguments, 1).eq_ignore_ascii_case("LITTLE_ENDIAN") {
        bytes.reverse();
    }
    Some(bytes)
}

fn length(arguments: &[Value], _: &Type) -> Option<Value> {
    let length = match &arguments[0] {
        Value::Bytes(bytes) => bytes.len(),
        text => text.as_str()?.encode_utf16().count(),
    };
    Some(Value::Int(length as i32))
}

/// Joins the non-null parts, separated by `between`.
fn join(parts: &[Value], between: &Value) -> Option<Value> {
    let non_null: Vec<&Value> = parts.iter().filter(|part| !part.is_null()).collect();

    if let Some(Value::Bytes(_)) = non_null.first() {
        let parts: Vec<&[u8]> = non_null.iter().map(|part| bytes_or_empty(part)).collect();
        return Some(Value::Bytes(parts.join(bytes_or_empty(between)).into()));
    }

    let parts: Vec<&str> = non_null.iter().filter_map(|part| part.as_str()).collect();
    Some(parts.join(between.as_str().unwrap_or_default()).into())
}

/// Converts the position and length arguments to a range. The position is 1-based, or counts from the end if negative.
fn substring_range(arguments: &[Value], length: usize) -> Option<std::ops::Range<usize>> {
    let position = i64_arg(arguments, 1)?;
    let length = length as i64;

    let start = if position < 0 {
        (length + position).max(0)
    } else {
        (position - 1).clamp(0, length)
    };
    let end = match arguments.get(2) {
        Some(count) => (start + count.as_i64()?.max(0)).min(length),
        None => length,
    };

    Some(start as usize..end as usize)
}

fn substring(arguments: &[Value], _: &Type) -> Option<Value> {
    if let Value::Bytes(bytes) = &arguments[0] {
        let range = substring_range(arguments, bytes.len())?;
        return Some(Value::Bytes(bytes[range].into()));
    }

    let text = arguments[0].as_str()?;
    if text.is_ascii() {
        return Some(text[substring_range(arguments, text.len())?].into());
    }

    let range = substring_range(arguments, text.chars().count())?;
    let chars = text.chars().skip(range.start).take(range.len());
    Some(chars.collect::<String>().into())
}

fn split(arguments: &[Value], _: &Type) -> Option<Value> {
    let parts = match (&arguments[0], &arguments[1]) {
        (Value::Bytes(bytes), Value::Bytes(delimiter)) => split_bytes(bytes, delimiter),
        _ => split_text(str_arg(arguments, 0), str_arg(arguments, 1)),
    };
    Some(parts.into())
}

/// Splits at each `delimiter`, or into single bytes if it is empty. Empty input is one empty part.
fn split_bytes(bytes: &[u8], delimiter: &[u8]) -> Vec<Value> {
    let to_value = |part: &[u8]| Value::Bytes(part.into());
    if delimiter.is_empty() && !bytes.is_empty() {
        return bytes.chunks(1).map(to_value).collect();
    }

    let mut parts = Vec::new();
    let mut part_start = 0;
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at..].starts_with(delimiter) {
            parts.push(to_value(&bytes[part_start..at]));
            at += delimiter.len();
            part_start = at;
        } else {
            at += 1;
        }
    }

    parts.push(to_value(&bytes[part_start..]));
    parts
}

/// Splits at each `delimiter`, or into characters if it is empty. Empty input is one empty part.
fn split_text(text: &str, delimiter: &str) -> Vec<Value> {
    if text.is_empty() {
        vec!["".into()]
    } else if delimiter.is_empty() {
        text.chars().map(|ch| ch.to_string().into()).collect()
    } else {
        text.split(delimiter).map(Value::from).collect()
    }
}

fn split_to_map(arguments: &[Value], _: &Type) -> Option<Value> {
    let text = str_arg(arguments, 0);
    let entry_delimiter = str_arg(arguments, 1);
    let key_value_delimiter = str_arg(arguments, 2);
    if entry_delimiter.is_empty() || key_value_delimiter.is_empty() {
        return None;
    }

    let entries = text.split(entry_delimiter).filter_map(|entry| {
        let mut parts = entry.split(key_value_delimiter);
        Some((parts.next()?.into(), parts.next()?.into()))
    });
    Some(Value::map(entries))
}

/// Returns the 1-based position of the nth occurrence of a substring, or 0 if there is none. The search starts at a
/// 1-based position; a negative one counts from the end and searches backward.
fn instr(arguments: &[Value], _: &Type) -> Option<Value> {
    let text: Vec<char> = str_arg(arguments, 0).chars().collect();
    let target: Vec<char> = str_arg(arguments, 1).chars().collect();
    let position = i64_arg(arguments, 2).unwrap_or(1);
    let occurrence = usize::try_from(i64_arg(arguments, 3).unwrap_or(1)).ok()?;
    let skipped_matches = occurrence.checked_sub(1)?;

    let last_start = text.len().saturating_sub(target.len());
    let matches = (0..=last_start).filter(|start| text[*start..].starts_with(&target));
    let index = match position {
        0 => None,
        1.. => {
            let first_index = position - 1;
            matches
                .filter(|start| *start as i64 >= first_index)
                .nth(skipped_matches)
        }
        _ => {
            let last_index = text.len() as i64 + position;
            matches
                .rev()
                .filter(|start| *start as i64 <= last_index)
                .nth(skipped_matches)
        }
    };

    Some(Value::Int(index.map_or(0, |index| index as i32 + 1)))
}

fn padded_len(arguments: &[Value]) -> usize {
    i64_arg(arguments, 1)
        .and_then(|target| usize::try_from(target).ok())
        .unwrap_or(0)
}

/// Returns an upper bound on the number of bytes that `REGEXP_REPLACE` inserts. Assumes that each group reference such
/// as `$1` inserts the entire match.
fn max_replaced_len(arguments: &[Value]) -> usize {
    let text = str_arg(arguments, 0);
    let pattern = str_arg(arguments, 1);
    let replacement = str_arg(arguments, 2);

    let matches = with_regex(pattern, |regex| Some(regex.find_iter(text).count())).unwrap_or(0);
    if matches == 0 {
        return 0;
    }

    let references = replacement.matches('$').count();
    matches
        .saturating_mul(replacement.len())
        .saturating_add(references.saturating_mul(text.len()))
}

#[derive(Clone, Copy)]
enum PadSide {
    Left,
    Right,
}

fn pad(arguments: &[Value], side: PadSide) -> Option<Value> {
    let length = usize::try_from(i64_arg(arguments, 1)?).ok()?;

    if let (Value::Bytes(bytes), Value::Bytes(padding)) = (&arguments[0], &arguments[2]) {
        let padded = pad_to_length(bytes, length, padding, side)?;
        return Some(Value::Bytes(padded.into()));
    }

    let text: Vec<char> = str_arg(arguments, 0).chars().collect();
    let padding: Vec<char> = str_arg(arguments, 2).chars().collect();
    let padded = pad_to_length(&text, length, &padding, side)?;
    Some(String::from_iter(padded).into())
}

/// Truncates `items` to `length`, or repeats `padding` to reach it. Returns `None` if `padding` is empty.
fn pad_to_length<T: Copy>(
    items: &[T],
    length: usize,
    padding: &[T],
    side: PadSide,
) -> Option<Vec<T>> {
    if padding.is_empty() {
        return None;
    }

    let missing = length.saturating_sub(items.len());
    let filler = padding.iter().copied().cycle().take(missing);
    let kept = items.iter().copied().take(length);
    match side {
        PadSide::Left => Some(filler.chain(kept).collect()),
        PadSide::Right => Some(kept.chain(filler).collect()),
    }
}

fn initcap(text: &str) -> String {
    let mut capitalized = String::with_capacity(text.len());
    let mut is_word_start = true;

    for ch in text.chars() {
        if is_word_start {
            capitalized.extend(ch.to_uppercase());
        } else {
            capitalized.extend(ch.to_lowercase());
        }
        is_word_start = ch.is_whitespace();
    }

    capitalized
}

fn chr(arguments: &[Value], _: &Type) -> Option<Value> {
    if let Some(number) = i64_arg(arguments, 0) {
        let ch = char::from_u32(u32::try_from(number).ok()?)?;
        return Some(ch.to_string().into());
    }

    let units = str_arg(arguments, 0).strip_prefix("\\u")?.split("\\u");
    let units = units
        .map(|digits| u16::from_str_radix(digits, 16).ok())
        .collect::<Option<Vec<u16>>>()?;
    Some(String::from_utf16(&units).ok()?.into())
}

fn mask_char(ch: char) -> char {
    match ch {
        _ if ch.is_uppercase() => 'X',
        _ if ch.is_lowercase() => 'x',
        _ if ch.is_numeric() => 'n',
        _ => '-',
    }
}

/// Masks the characters for which `is_masked(index, length of the text, count argument)` is true.
fn mask_selected_chars(
    arguments: &[Value],
    is_masked: impl Fn(usize, usize, usize) -> bool,
) -> Option<Value> {
    let text = str_arg(arguments, 0);
    let count = usize::try_from(i64_arg(arguments, 1)?).ok()?;
    let length = text.chars().count();

    let mut masked = String::with_capacity(text.len());
    for (index, ch) in text.chars().enumerate() {
        if is_masked(index, length, count) {
            masked.push(mask_char(ch));
        } else {
            masked.push(ch);
        }
    }

    Some(masked.into())
}

/// Calls `then` with the compiled pattern.
fn with_regex<T>(pattern: &str, then: impl FnOnce(&Regex) -> Option<T>) -> Option<T> {
    thread_local! {
        static CACHE: RefCell<PatternCache<Regex>> = const { RefCell::new(PatternCache::new()) };
    }
    CACHE.with_borrow_mut(|cache| then(cache.get(pattern, |text| Regex::new(text).ok())?))
}

fn decode_text(text: &str, encoding: &str) -> Option<Vec<u8>> {
    match encoding.to_ascii_lowercase().as_str() {
        "hex" => decode_hex(text),
        "utf8" => Some(text.as_bytes().to_vec()),
        "ascii" => Some(
            text.chars()
                .map(|ch| if ch.is_ascii() { ch as u8 } else { b'?' })
                .collect(),
        ),
        "base64" => read_base64(text),
        _ => None,
    }
}

fn encode_bytes(bytes: &[u8], encoding: &str) -> Option<String> {
    match encoding.to_ascii_lowercase().as_str() {
        "hex" => Some(encode_hex(bytes)),
        "utf8" => Some(String::from_utf8_lossy(bytes).into_owned()),
        "ascii" => Some(bytes.iter().copied().map(ascii_or_replacement).collect()),
        "base64" => Some(encode_base64(bytes)),
        _ => None,
    }
}

fn ascii_or_replacement(byte: u8) -> char {
    if byte.is_ascii() {
        char::from(byte)
    } else {
        char::REPLACEMENT_CHARACTER
    }
}
