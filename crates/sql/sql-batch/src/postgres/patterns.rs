//! The template patterns of `to_char`, `to_date` and `to_timestamp` (PostgreSQL manual, section 9.8).

use super::datetime::{HOUR_US, MINUTE_US, SECOND_US, midnight, to_civil};
use super::error::{INVALID_DATETIME, sql_error, unsupported};
use datafusion::common::Result;
use sql_planner::MONTH_NAMES;

const WEEKDAYS: [&str; 7] = [
    "Sunday",
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
];

/// All of PostgreSQL's patterns, including the unsupported ones, so that none is mistaken for literal text. A pattern
/// comes before its prefixes.
const PATTERNS: &str = "A.D. A.M. AD AM B.C. BC CC DAY DDD DD DY D FF1 FF2 FF3 FF4 FF5 FF6 FX HH24 HH12 HH IDDD ID IW \
                        IYYY IYY IY I J MI MM MONTH MON MS OF P.M. PM Q RM SSSSS SSSS SS TM TZH TZM TZ US WW W Y,YYY \
                        YYYY YYY YY Y";

#[derive(Clone, Copy, Debug)]
enum Case {
    Upper,
    Capitalized,
    Lower,
}

#[derive(Debug)]
enum Part {
    Literal(char),
    Field {
        pattern: &'static str,
        case: Case,
        padded: bool,
    },
}

/// A parsed template.
#[derive(Debug)]
pub(super) struct Template(Vec<Part>);

impl Template {
    /// Splits a template into patterns and literal text. The prefix `FM` turns off the padding of one pattern.
    pub(super) fn parse(template: &str) -> Result<Template> {
        let mut parts = Vec::new();
        let mut rest = template;
        // False from an `FM` to the next pattern or unquoted literal.
        let mut padded = true;

        while let Some(first) = rest.chars().next() {
            if first == '"' {
                rest = take_quoted_literals(&rest[1..], &mut parts)?;
            } else if spelling(rest, "FM").is_some() {
                rest = &rest["FM".len()..];
                padded = false;
            } else if let Some((pattern, case)) = leading_pattern(rest) {
                rest = &rest[pattern.len()..];
                if spelling(rest, "TH").is_some() {
                    return unsupported("the suffix TH in a date template", "Remove the suffix.");
                }
                parts.push(Part::Field {
                    pattern,
                    case,
                    padded,
                });
                padded = true;
            } else {
                rest = &rest[first.len_utf8()..];
                parts.push(Part::literal(first)?);
                padded = true;
            }
        }

        Ok(Template(parts))
    }

    /// Formats a timestamp. `zone` is the text of the pattern `TZ`.
    pub(super) fn format(&self, micros: i64, zone: &str) -> Result<String> {
        let mut text = String::new();
        for part in &self.0 {
            match *part {
                Part::Literal(character) => text.push(character),
                Part::Field {
                    pattern,
                    case,
                    padded,
                } => {
                    let field = format_field(pattern, padded, micros, zone)?;
                    text.push_str(&match case {
                        Case::Upper => field.to_uppercase(),
                        Case::Capitalized => field,
                        Case::Lower => field.to_lowercase(),
                    });
                }
            }
        }

        Ok(text)
    }

    /// Parses a timestamp into microseconds. Unlike PostgreSQL, it requires the text to match the whole template.
    pub(super) fn read(&self, text: &str) -> Result<i64> {
        let invalid = || {
            sql_error(
                INVALID_DATETIME,
                format!("\"{text}\" does not match the date template"),
            )
        };

        let mut fields = ParsedFields {
            year: None,
            month: 1,
            day: 1,
            time_us: 0,
        };
        let mut rest = text.trim();

        for part in &self.0 {
            match *part {
                Part::Literal(_) => rest = skip_separator(rest).ok_or_else(invalid)?,
                Part::Field { pattern, .. } if READABLE_PATTERNS.contains(&pattern) => {
                    fields.read(pattern, &mut rest).ok_or_else(invalid)?;
                }
                Part::Field { pattern, .. } => {
                    return unsupported(
                        &format!("parsing the pattern {pattern}"),
                        "Use YYYY, MM, DD, HH24, MI, SS.",
                    );
                }
            }
        }

        match fields.year {
            Some(year) if rest.is_empty() => {
                Ok(midnight(year, fields.month, fields.day)? + fields.time_us)
            }
            Some(_) => Err(invalid()),
            None => unsupported("parsing a date without a year", "Add YYYY to the template."),
        }
    }
}

/// Returns the pattern at the start of `text`, and the case in which it is spelled.
fn leading_pattern(text: &str) -> Option<(&'static str, Case)> {
    PATTERNS
        .split(' ')
        .find_map(|pattern| Some((pattern, spelling(text, pattern)?)))
}

/// Returns the case in which `text` starts with `pattern`, if it does.
fn spelling(text: &str, pattern: &str) -> Option<Case> {
    let start = text.get(..pattern.len())?;
    if start == pattern {
        Some(Case::Upper)
    } else if start == pattern.to_lowercase() {
        Some(Case::Lower)
    } else {
        let is_name =
            ["Month", "Mon", "Day", "Dy"].contains(&start) && start.eq_ignore_ascii_case(pattern);
        is_name.then_some(Case::Capitalized)
    }
}

impl Part {
    /// Returns the part for a character of literal text. Fails for a backslash, which PostgreSQL reads as an escape.
    fn literal(character: char) -> Result<Part> {
        if character == '\\' {
            return unsupported(
                "a backslash in a date template",
                "Concatenate the text instead.",
            );
        }
        Ok(Part::Literal(character))
    }
}

/// Appends the characters before the closing quote, or else all of `text`, to `parts`. Returns the text after them.
fn take_quoted_literals<'a>(text: &'a str, parts: &mut Vec<Part>) -> Result<&'a str> {
    let (quoted, rest) = text.split_once('"').unwrap_or((text, ""));
    for character in quoted.chars() {
        parts.push(Part::literal(character)?);
    }
    Ok(rest)
}

/// The patterns that [`ParsedFields::read`] supports.
const READABLE_PATTERNS: [&str; 10] = [
    "YYYY", "MM", "MON", "MONTH", "DD", "HH24", "MI", "SS", "MS", "US",
];

/// The fields of a timestamp that have been read so far.
struct ParsedFields {
    year: Option<i64>,
    month: i64,
    day: i64,
    time_us: i64,
}

impl ParsedFields {
    /// Consumes the field for `pattern` from the start of `rest`. Returns `None` if the text does not match it.
    fn read(&mut self, pattern: &str, rest: &mut &str) -> Option<()> {
        match pattern {
            "YYYY" => self.year = Some(take_number(rest, 4, 9999)?),
            "MM" => self.month = take_number(rest, 2, 12)?,
            "MON" | "MONTH" => self.month = take_month(rest, pattern == "MON")?,
            "DD" => self.day = take_number(rest, 2, 31)?,
            "HH24" => self.time_us += take_number(rest, 2, 23)? * HOUR_US,
            "MI" => self.time_us += take_number(rest, 2, 59)? * MINUTE_US,
            "SS" => self.time_us += take_number(rest, 2, 59)? * SECOND_US,
            "MS" => self.time_us += take_fraction_us(rest, 3)?,
            "US" => self.time_us += take_fraction_us(rest, 6)?,
            _ => return None,
        }
        Some(())
    }
}

/// Formats the field of a timestamp that `pattern` selects.
fn format_field(pattern: &str, padded: bool, micros: i64, zone: &str) -> Result<String> {
    let civil = to_civil(micros)?;
    let number = |value: i16, width: usize| {
        if padded {
            format!("{value:0width$}")
        } else {
            value.to_string()
        }
    };
    let name = |name: &str| {
        if padded {
            // PostgreSQL pads the names of months and days to the longest one, which has 9 letters.
            format!("{name:9}")
        } else {
            name.to_owned()
        }
    };

    let month = MONTH_NAMES[usize::from(civil.month().unsigned_abs()) - 1];
    let weekday = WEEKDAYS[usize::from(civil.weekday().to_sunday_zero_offset().unsigned_abs())];

    Ok(match pattern {
        "YYYY" => number(civil.year(), 4),
        "YY" => number(civil.year() % 100, 2),
        "IYYY" => number(civil.date().iso_week_date().year(), 4),
        "Q" => number((i16::from(civil.month()) + 2) / 3, 1),
        "MM" => number(civil.month().into(), 2),
        "MONTH" => name(month),
        "MON" => month[..3].to_owned(),
        "IW" => number(civil.date().iso_week_date().week().into(), 2),
        "WW" => number((civil.day_of_year() + 6) / 7, 2),
        "W" => number((i16::from(civil.day()) + 6) / 7, 1),
        "DDD" => number(civil.day_of_year(), 3),
        "DD" => number(civil.day().into(), 2),
        "D" => number(civil.weekday().to_sunday_one_offset().into(), 1),
        "ID" => number(civil.weekday().to_monday_one_offset().into(), 1),
        "DAY" => name(weekday),
        "DY" => weekday[..3].to_owned(),
        "HH24" => number(civil.hour().into(), 2),
        "HH12" | "HH" => number((i16::from(civil.hour()) + 11) % 12 + 1, 2),
        "AM" | "PM" => (if civil.hour() < 12 { "AM" } else { "PM" }).to_owned(),
        "MI" => number(civil.minute().into(), 2),
        "SS" => number(civil.second().into(), 2),
        "MS" => format!("{:03}", civil.millisecond()),
        "US" => format!("{:06}", micros.rem_euclid(SECOND_US)),
        "TZ" => zone.to_owned(),
        _ => {
            return unsupported(
                &format!("the pattern {pattern} of to_char"),
                "Put literal text in double quotes.",
            );
        }
    })
}

/// Returns `text` without its first character, or `None` if that is a digit or is missing.
fn skip_separator(text: &str) -> Option<&str> {
    text.strip_prefix(|character: char| !character.is_ascii_digit())
}

/// Removes a fraction of a second of at most `digits` digits from the start of `text`, and returns its microseconds.
fn take_fraction_us(text: &mut &str, digits: usize) -> Option<i64> {
    let length_before = text.len();
    let fraction = take_number(text, digits, SECOND_US)?;
    let places = length_before - text.len();
    Some(fraction * 10_i64.pow((6 - places) as u32))
}

/// Removes a number of at most `digits` digits from the start of `text`.
fn take_number(text: &mut &str, digits: usize, limit: i64) -> Option<i64> {
    let (number, rest) = text.split_at(
        text.bytes()
            .take(digits)
            .take_while(u8::is_ascii_digit)
            .count(),
    );
    *text = rest;
    number.parse::<i64>().ok().filter(|number| *number <= limit)
}

/// Removes the name of a month from the start of `text`, and returns the month's number.
fn take_month(text: &mut &str, abbreviated: bool) -> Option<i64> {
    for (number, name) in (1_i64..).zip(MONTH_NAMES) {
        let name = if abbreviated { &name[..3] } else { name };
        let (start, rest) = text.split_at_checked(name.len()).unwrap_or_default();
        if start.eq_ignore_ascii_case(name) {
            *text = rest;
            return Some(number);
        }
    }
    None
}
