//! Translates RE2 syntax, which Kafka's coordinator uses, to the syntax of the `regex` crate.
//!
//! The two differ in details that clients encounter: `\Q..\E`, literal braces, brackets inside character classes, octal
//! escapes and an ASCII-only `\w`. Syntax that RE2 rejects but `regex` would interpret differently is rejected here.
//! This module knows nothing about topics.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::Chars;

/// RE2's maximum repeat count.
const MAX_REPEAT_COUNT: u32 = 1_000;
/// The names of the Unicode general categories that RE2/J accepts.
pub(super) const UNICODE_CATEGORIES: &str = "C Cc Cf Co Cs L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs";
/// The names of the Unicode scripts that RE2/J accepts.
pub(super) const UNICODE_SCRIPTS: &str = "Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid Canadian_Aboriginal Carian \
    Cham Cherokee Common Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari Egyptian_Hieroglyphs Ethiopic Georgian \
    Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana Imperial_Aramaic Inherited \
    Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Latin Lepcha \
    Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki \
    Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya Osmanya Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra \
    Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan \
    Tifinagh Ugaritic Unknown Vai Yi";
/// Unicode categories and scripts that RE2/J accepts but that cannot match any character in the `regex` crate.
const EMPTY_PROPERTIES: [&str; 2] = ["Cs", "Unknown"];
/// The POSIX class names that RE2/J accepts inside brackets.
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

/// Length of the longest POSIX class name, plus the optional `^` prefix and the closing `:]`.
const MAX_POSIX_CLASS_CHARS: usize = 9;

/// Where an escape sequence occurs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EscapePosition {
    InsideClass,
    OutsideClass,
}

/// The reason why RE2 rejects an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Re2SyntaxError {
    /// A character class or Unicode property is unknown or malformed.
    #[error("invalid character class range")]
    InvalidRange,
    /// A repetition operator directly follows another.
    #[error("invalid nested repetition operator")]
    NestedRepetition,
    /// The expression ends inside an escape.
    #[error("trailing backslash at end of expression")]
    TrailingBackslash,
    /// An escape is unknown, or is a backreference.
    #[error("invalid escape sequence")]
    InvalidEscape,
    /// The expression ends inside a character class.
    #[error("missing closing ]")]
    UnclosedClass,
    /// A repeat count exceeds RE2's limit.
    #[error("invalid repeat count")]
    InvalidRepeatCount,
    /// The name of a capture group is empty or malformed.
    #[error("invalid named capture")]
    InvalidGroupName,
    /// Two capture groups have the same name.
    #[error("duplicate capture group name")]
    DuplicateGroupName,
    /// A group has a flag that RE2 does not support.
    #[error("invalid or unsupported Perl syntax")]
    UnsupportedSyntax,
}

/// Translates an RE2 expression for the `regex` crate. The result is not otherwise validated.
///
/// # Errors
///
/// Fails for syntax that RE2 rejects but `regex` would accept.
pub(super) fn translate(re2: &str) -> Result<String, Re2SyntaxError> {
    let mut out = String::with_capacity(re2.len());
    let mut rest = re2.chars().peekable();
    // Whether the previous token was a repetition operator. RE2 does not allow nested repetition.
    let mut follows_repetition = false;
    let mut names = BTreeSet::new();
    // Whether the rest of the pattern may still contain `:]`, which ends a POSIX class such as `[:alpha:]`. This is set
    // to `false` once a search finds no `:]`, so that the search is not repeated.
    let mut may_have_posix_class = true;

    while let Some(c) = rest.next() {
        let repetition_len = repetition_len(c, &rest)?;
        if let Some(length) = repetition_len {
            if follows_repetition {
                return Err(Re2SyntaxError::NestedRepetition);
            }
            out.push(c);
            out.extend(rest.by_ref().take(length));
            // A `?` after a repetition makes it non-greedy, and is not a nested repetition.
            out.extend(rest.next_if_eq(&'?'));
        } else {
            match c {
                '\\' if rest.peek() == Some(&'Q') => {
                    rest.next();
                    translate_quoted(&mut rest, &mut out);
                }
                '\\' => translate_escape(&mut rest, &mut out, EscapePosition::OutsideClass)?,
                '[' => translate_class(&mut rest, &mut out, &mut may_have_posix_class)?,
                '(' => translate_group_start(&mut rest, &mut out, &mut names)?,
                // In RE2, a brace that starts no repeat count is a literal.
                '{' => out.push_str("\\{"),
                other => out.push(other),
            }
        }
        follows_repetition = repetition_len.is_some();
    }

    Ok(out)
}

/// Checks whether `c`, which was just read, starts a repetition operator. If so, returns the length of its remainder.
fn repetition_len(c: char, rest: &Peekable<Chars<'_>>) -> Result<Option<usize>, Re2SyntaxError> {
    match c {
        '*' | '+' | '?' => Ok(Some(0)),
        '{' => repeat_count_len(rest),
        _ => Ok(None),
    }
}

/// Translates the opening parenthesis that was just read, and consumes the group's name if it has one.
fn translate_group_start(
    rest: &mut Peekable<Chars<'_>>,
    out: &mut String,
    names: &mut BTreeSet<String>,
) -> Result<(), Re2SyntaxError> {
    out.push('(');

    let is_named = group_name(rest, names)?;
    if !is_named {
        reject_unsupported_flags(rest)?;
        // The `?` after an opening parenthesis is not a repetition operator.
        out.extend(rest.next_if_eq(&'?'));
    }

    Ok(())
}

fn translate_quoted(rest: &mut Peekable<Chars<'_>>, out: &mut String) {
    while let Some(c) = rest.next() {
        if c == '\\' && rest.next_if_eq(&'E').is_some() {
            return;
        }
        push_literal(out, c);
    }
}

fn push_literal(out: &mut String, c: char) {
    out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
}

/// Translates the characters after a backslash.
fn translate_escape(
    rest: &mut Peekable<Chars<'_>>,
    out: &mut String,
    position: EscapePosition,
) -> Result<(), Re2SyntaxError> {
    let Some(c) = rest.next() else {
        return Err(Re2SyntaxError::TrailingBackslash);
    };

    match c {
        // These classes are ASCII-only in RE2, but match Unicode in the `regex` crate.
        'w' => push_ranges(out, "0-9A-Za-z_", position),
        'd' => push_ranges(out, "0-9", position),
        's' => push_ranges(out, r"\t\n\f\r ", position),
        'W' => out.push_str("[^0-9A-Za-z_]"),
        'D' => out.push_str("[^0-9]"),
        'S' => out.push_str(r"[^\t\n\f\r ]"),
        '0'..='7' => translate_octal(c, rest, out)?,
        // RE2 has no `\u` or `\U` escapes and no backreferences.
        'u' | 'U' | '8' | '9' => return Err(Re2SyntaxError::InvalidEscape),
        'p' | 'P' => translate_property(c, rest, out)?,
        'x' => {
            out.extend(['\\', c]);
            // Copy a hex escape such as `\x{41}` as a whole, so that its braces are not mistaken for a repeat count.
            if rest.peek() == Some(&'{') {
                out.extend(rest.by_ref().take_while(|c| *c != '}'));
                out.push('}');
            }
        }
        _ if c.is_ascii_alphanumeric() => out.extend(['\\', c]),
        _ => push_literal(out, c),
    }

    Ok(())
}

/// Appends character ranges, in brackets unless they are already inside a class.
fn push_ranges(out: &mut String, ranges: &str, position: EscapePosition) {
    match position {
        EscapePosition::InsideClass => out.push_str(ranges),
        EscapePosition::OutsideClass => out.push_str(&format!("[{ranges}]")),
    }
}

/// Translates a Unicode property: the characters after `\p` or `\P`. The property is either a single letter or a name
/// in braces, and a leading `^` inside the braces negates it. Translation is needed because the `regex` crate accepts
/// more property names than RE2 and does not support `^`.
fn translate_property(
    escape: char,
    rest: &mut Peekable<Chars<'_>>,
    out: &mut String,
) -> Result<(), Re2SyntaxError> {
    let mut name = read_property_name(rest)?;

    let mut is_negated = escape == 'P';
    if name.starts_with('^') {
        name.remove(0);
        is_negated = !is_negated;
    }

    // A property that matches nothing is the negation of `Any`.
    if EMPTY_PROPERTIES.contains(&name.as_str()) {
        name = "Any".to_owned();
        is_negated = !is_negated;
    }

    let property = qualify_property(name)?;
    let letter = if is_negated { 'P' } else { 'p' };
    out.push_str(&format!("\\{letter}{{{property}}}"));
    Ok(())
}

/// Consumes the name of a Unicode property, which is a single letter or is enclosed in braces.
fn read_property_name(rest: &mut Peekable<Chars<'_>>) -> Result<String, Re2SyntaxError> {
    let first = rest.next().ok_or(Re2SyntaxError::InvalidRange)?;
    let is_braced = first == '{' && rest.clone().any(|c| c == '}');

    if is_braced {
        Ok(rest.take_while(|c| *c != '}').collect())
    } else {
        Ok(first.to_string())
    }
}

/// Returns the `regex` crate's name for a Unicode property. Fails if RE2 does not know the property.
fn qualify_property(name: String) -> Result<String, Re2SyntaxError> {
    if name == "Any" {
        Ok(name)
    } else if UNICODE_CATEGORIES
        .split(' ')
        .any(|category| category == name)
    {
        Ok(format!("gc={name}"))
    } else if UNICODE_SCRIPTS.split(' ').any(|script| script == name) {
        Ok(format!("sc={name}"))
    } else {
        Err(Re2SyntaxError::InvalidRange)
    }
}

/// Translates an escape of up to three octal digits. A single nonzero digit would be a backreference and is rejected.
fn translate_octal(
    first: char,
    rest: &mut Peekable<Chars<'_>>,
    out: &mut String,
) -> Result<(), Re2SyntaxError> {
    let mut number = first.to_digit(8).unwrap_or(0);
    let mut count = 1;
    while count < 3
        && let Some(digit) = rest.peek().and_then(|c| c.to_digit(8))
    {
        rest.next();
        number = number * 8 + digit;
        count += 1;
    }

    if count == 1 && first != '0' {
        return Err(Re2SyntaxError::InvalidEscape);
    }

    out.push_str(&format!("\\x{{{number:x}}}"));
    Ok(())
}

/// Translates a character class after its opening bracket. RE2 classes have no set operations and cannot nest, except
/// for named classes.
fn translate_class(
    rest: &mut Peekable<Chars<'_>>,
    out: &mut String,
    may_have_posix_class: &mut bool,
) -> Result<(), Re2SyntaxError> {
    out.push('[');
    out.extend(rest.next_if_eq(&'^'));

    let mut is_first = true;
    while let Some(c) = rest.next() {
        match c {
            // A `]` directly after `[` or `[^` is a literal.
            ']' if !is_first => {
                out.push(']');
                return Ok(());
            }
            '\\' => translate_escape(rest, out, EscapePosition::InsideClass)?,
            '[' => match posix_class_len(rest, may_have_posix_class)? {
                Some(length) => {
                    out.push('[');
                    out.extend(rest.by_ref().take(length));
                }
                None => out.push_str("\\["),
            },
            // Escape the second dash, because `--` is a set difference in the `regex` crate.
            '-' if rest.peek() == Some(&'-') => out.push_str("-\\"),
            '-' => out.push('-'),
            other => push_literal(out, other),
        }
        is_first = false;
    }

    Err(Re2SyntaxError::UnclosedClass)
}

/// Checks whether the `[` that was just read starts a POSIX class such as `[:alpha:]`. If so, returns the length of the
/// remaining part (`:alpha:]`). Otherwise, returns `None`.
fn posix_class_len(
    rest: &Peekable<Chars<'_>>,
    may_have_posix_class: &mut bool,
) -> Result<Option<usize>, Re2SyntaxError> {
    if !*may_have_posix_class || rest.clone().next() != Some(':') {
        return Ok(None);
    }

    let text: String = rest.clone().skip(1).take(MAX_POSIX_CLASS_CHARS).collect();
    // If there is no `:]` within the length of the longest class name, search the rest of the pattern for one. If one
    // is found, RE2 would treat the text before it as an invalid class name, so reject the pattern as RE2 does.
    let Some((name, _)) = text.split_once(":]") else {
        let mut pairs = rest.clone().skip(1).zip(rest.clone().skip(2));
        if pairs.any(|pair| pair == (':', ']')) {
            return Err(Re2SyntaxError::InvalidRange);
        }
        *may_have_posix_class = false;
        return Ok(None);
    };

    if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
        return Err(Re2SyntaxError::InvalidRange);
    }
    Ok(Some(":".len() + name.len() + ":]".len()))
}

/// Checks whether the `{` that was just read starts a repeat count such as `{2,3}`. If so, returns the length of the
/// remaining part (`2,3}`). Returns `None` if the brace is a literal character.
fn repeat_count_len(rest: &Peekable<Chars<'_>>) -> Result<Option<usize>, Re2SyntaxError> {
    let mut lookahead = rest.clone();
    let text: String =
        std::iter::from_fn(|| lookahead.next_if(|c| c.is_ascii_digit() || *c == ',')).collect();
    let is_closed = lookahead.next() == Some('}');

    // The text has only digits and commas, so each bound is a number or empty unless there is a second comma.
    let (min, max) = text.split_once(',').unwrap_or((&text, ""));
    if !is_closed || min.is_empty() || max.contains(',') {
        return Ok(None);
    }

    if exceeds_repeat_limit(min) || exceeds_repeat_limit(max) {
        return Err(Re2SyntaxError::InvalidRepeatCount);
    }

    Ok(Some(text.len() + "}".len()))
}

/// Returns whether a bound of a repeat count, which is a number or empty, is greater than RE2 allows.
fn exceeds_repeat_limit(digits: &str) -> bool {
    match digits.parse::<u32>() {
        Ok(count) => count > MAX_REPEAT_COUNT,
        Err(_) => !digits.is_empty(),
    }
}

/// Consumes a capture group name (`?P<name>` or `?<name>`) after an opening parenthesis, and returns whether there was
/// one.
///
/// The name is checked for uniqueness but is left out of the translated pattern. Captures are never used, and RE2
/// allows names that start with a digit, which the `regex` crate would reject.
fn group_name(
    rest: &mut Peekable<Chars<'_>>,
    names: &mut BTreeSet<String>,
) -> Result<bool, Re2SyntaxError> {
    let mut lookahead = rest.clone();
    if lookahead.next() != Some('?') {
        return Ok(false);
    }
    lookahead.next_if_eq(&'P');
    if lookahead.next() != Some('<') {
        return Ok(false);
    }

    let name: String =
        std::iter::from_fn(|| lookahead.next_if(|c| c.is_ascii_alphanumeric() || *c == '_'))
            .collect();
    if name.is_empty() || lookahead.next() != Some('>') {
        return Err(Re2SyntaxError::InvalidGroupName);
    }

    let is_unique = names.insert(name);
    if !is_unique {
        return Err(Re2SyntaxError::DuplicateGroupName);
    }

    *rest = lookahead;
    Ok(true)
}

/// Rejects flags that `regex` supports but RE2 does not.
fn reject_unsupported_flags(rest: &Peekable<Chars<'_>>) -> Result<(), Re2SyntaxError> {
    let mut lookahead = rest.clone();
    if lookahead.next() != Some('?') {
        return Ok(());
    }
    let mut flags = lookahead.take_while(|c| c.is_ascii_alphabetic() || *c == '-');
    if flags.any(|c| matches!(c, 'x' | 'u' | 'R')) {
        Err(Re2SyntaxError::UnsupportedSyntax)
    } else {
        Ok(())
    }
}
