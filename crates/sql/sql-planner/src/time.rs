//! Parses and formats dates and times, in ISO 8601 or with patterns such as `yyyy-MM-dd HH:mm`.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, Timestamp};
use std::iter::Peekable;
use std::str::{Chars, FromStr};

pub(crate) const MS_PER_DAY: i64 = 86_400_000;
/// The number of digits in the largest `i64`.
const MAX_FIELD_DIGITS: usize = 19;
/// The English names of the months, starting with January.
pub const MONTH_NAMES: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];
/// Time zone abbreviations that are still in use, with the zones they refer to.
const ZONE_ABBREVIATIONS: [(&str, &str); 11] = [
    ("PST", "America/Los_Angeles"),
    ("PDT", "America/Los_Angeles"),
    ("MST", "America/Denver"),
    ("CST", "America/Chicago"),
    ("EST", "America/New_York"),
    ("EDT", "America/New_York"),
    ("CET", "Europe/Paris"),
    ("IST", "Asia/Kolkata"),
    ("JST", "Asia/Tokyo"),
    ("BST", "Europe/London"),
    ("Z", "UTC"),
];

/// Converts epoch milliseconds to a UTC date and time.
pub(crate) fn to_utc_datetime(millis: i64) -> Option<DateTime> {
    Some(TimeZone::UTC.to_datetime(Timestamp::from_millisecond(millis).ok()?))
}

fn to_epoch_ms(at: DateTime, offset_s: i64) -> Option<i64> {
    Some(TimeZone::UTC.to_timestamp(at).ok()?.as_millisecond() - offset_s * 1000)
}

/// Converts days since the Unix epoch to a date.
pub(crate) fn date_from_epoch_days(days: i32) -> Option<Date> {
    Some(to_utc_datetime(i64::from(days) * MS_PER_DAY)?.date())
}

/// Converts a date to days since the Unix epoch.
pub(crate) fn to_epoch_days(date: Date) -> Option<i32> {
    let midnight_ms = to_epoch_ms(date.to_datetime(Time::midnight()), 0)?;
    i32::try_from(midnight_ms.div_euclid(MS_PER_DAY)).ok()
}

pub(crate) fn format_timestamp(millis: i64) -> Option<String> {
    let at = to_utc_datetime(millis)?;
    Some(format!(
        "{}T{}.{:03}",
        at.date(),
        at.time().strftime("%H:%M:%S"),
        at.millisecond()
    ))
}

pub(crate) fn format_date(days: i32) -> Option<String> {
    Some(date_from_epoch_days(days)?.to_string())
}

pub(crate) fn format_time(millis: i32) -> String {
    let total_seconds = millis / 1000;
    let hours = total_seconds / 3600;
    let minutes = total_seconds / 60 % 60;
    let seconds = total_seconds % 60;
    let fraction_ms = millis % 1000;

    if fraction_ms != 0 {
        format!("{hours:02}:{minutes:02}:{seconds:02}.{fraction_ms:03}")
    } else if seconds != 0 {
        format!("{hours:02}:{minutes:02}:{seconds:02}")
    } else {
        format!("{hours:02}:{minutes:02}")
    }
}

/// Parses an ISO 8601 timestamp. Trailing parts may be omitted, as in `2020` or `2020-05-01T10`.
pub(crate) fn read_timestamp(text: &str) -> Option<i64> {
    let text = text.trim();
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, ""));
    let date = read_calendar_date(date)?;

    let (clock, offset_s) = match time.find(['Z', '+', '-']) {
        Some(zone_start) => (&time[..zone_start], read_offset(&time[zone_start..])?),
        None => (time, 0),
    };
    let clock = if clock.is_empty() {
        Time::midnight()
    } else {
        read_clock(clock)?
    };

    to_epoch_ms(date.to_datetime(clock), offset_s)
}

/// Parses `year[-month[-day]]`. An omitted part is 1.
fn read_calendar_date(text: &str) -> Option<Date> {
    let mut parts = text.split('-');
    let year = parts.next()?.parse().ok()?;
    let month = parse_or(parts.next(), 1)?;
    let day = parse_or(parts.next(), 1)?;
    if parts.next().is_some() {
        return None;
    }

    Date::new(year, month, day).ok()
}

/// Parses a number, or returns `default` if it is omitted. Returns `None` if it is invalid.
fn parse_or<T: FromStr>(text: Option<&str>, default: T) -> Option<T> {
    match text {
        Some(text) => text.parse().ok(),
        None => Some(default),
    }
}

pub(crate) fn read_date(text: &str) -> Option<i32> {
    i32::try_from(read_timestamp(text)?.div_euclid(MS_PER_DAY)).ok()
}

pub(crate) fn read_time(text: &str) -> Option<i32> {
    let time = read_clock(text.trim())?;
    let seconds =
        i32::from(time.hour()) * 3600 + i32::from(time.minute()) * 60 + i32::from(time.second());
    Some(seconds * 1000 + i32::from(time.millisecond()))
}

/// Parses `hour[:minute[:second]][.fraction]`, with a fraction of up to nine digits.
fn read_clock(text: &str) -> Option<Time> {
    let (clock, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));

    let mut parts = clock.split(':');
    let hour = parse_or(parts.next(), 0)?;
    let minute = parse_or(parts.next(), 0)?;
    let second = parse_or(parts.next(), 0)?;
    if parts.next().is_some() {
        return None;
    }

    if fraction.len() > 9 || !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let nanos = format!("{fraction:0<9}").parse().ok()?;

    Time::new(hour, minute, second, nanos).ok()
}

/// Parses a UTC offset (`Z`, `+05`, `+0530` or `+05:30`) into seconds.
fn read_offset(text: &str) -> Option<i64> {
    if text.eq_ignore_ascii_case("Z") {
        return Some(0);
    }

    let sign = match text.as_bytes().first()? {
        b'+' => 1,
        b'-' => -1,
        _ => return None,
    };
    let digits = text[1..].replace(':', "");
    if digits.len() < 2 {
        return None;
    }

    let hours: i64 = parse_or(digits.get(0..2), 0)?;
    let minutes: i64 = parse_or(digits.get(2..4), 0)?;
    let seconds: i64 = parse_or(digits.get(4..6), 0)?;
    Some(sign * (hours * 3600 + minutes * 60 + seconds))
}

/// Looks up a time zone by name, abbreviation or offset.
pub(crate) fn lookup_zone(name: &str) -> Option<TimeZone> {
    let name = match ZONE_ABBREVIATIONS
        .iter()
        .find(|(abbreviation, _)| *abbreviation == name)
    {
        Some((_, full_name)) => *full_name,
        None => name,
    };

    let offset = name
        .strip_prefix("UTC")
        .or_else(|| name.strip_prefix("GMT"))
        .unwrap_or(name);
    if offset.is_empty() {
        return Some(TimeZone::UTC);
    }
    let Some(offset_s) = read_offset(offset) else {
        return TimeZone::get(name).ok();
    };

    let offset = Offset::from_seconds(i32::try_from(offset_s).ok()?).ok()?;
    Some(TimeZone::fixed(offset))
}

/// Converts a local time in zone `from` to the local time of the same instant in zone `to`.
pub(crate) fn convert_zone(millis: i64, from: &TimeZone, to: &TimeZone) -> Option<i64> {
    let moment = from.to_timestamp(to_utc_datetime(millis)?).ok()?;
    to_epoch_ms(to.to_datetime(moment), 0)
}

/// The letters that stand for a field in a [`DateTimePattern`].
const PATTERN_LETTERS: &str = "yuMLdDEeaHhKkmsSnzZXxVOG";
/// The letters that make a directly preceding field fixed-width, as in `yyyyMMdd`.
const ADJACENT_NUMBER_LETTERS: &str = "yuMdDHhKkmsSn";

/// A date and time pattern in the syntax of Java's `DateTimeFormatter`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DateTimePattern(Vec<PatternPart>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum PatternPart {
    Text(String),
    Field(char, usize),
    Optional(Vec<PatternPart>),
}

/// The fields parsed from the input.
#[derive(Clone, Default)]
struct DateTimeFields {
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    day_of_year: Option<i64>,
    hour: Option<i64>,
    is_pm: Option<bool>,
    minute: i64,
    second: i64,
    nanos: i64,
    offset_s: Option<i64>,
    zone: Option<TimeZone>,
}

impl DateTimeFields {
    /// Returns the date. Omitted fields are those of 1970-01-01, and a day of the year overrides the month and day.
    fn date(&self) -> Option<Date> {
        let year = i16::try_from(self.year.unwrap_or(1970)).ok()?;

        if let Some(day_of_year) = self.day_of_year {
            let new_year = Date::new(year, 1, 1).ok()?;
            let elapsed = Span::new().try_days(day_of_year - 1).ok()?;
            return new_year.checked_add(elapsed).ok();
        }

        let month = i8::try_from(self.month.unwrap_or(1)).ok()?;
        let day = i8::try_from(self.day.unwrap_or(1)).ok()?;
        Date::new(year, month, day).ok()
    }

    fn time(&self) -> Option<Time> {
        let written_hour = self.hour.unwrap_or(0);
        let hour = match self.is_pm {
            None => written_hour % 24,
            Some(false) => written_hour % 12,
            Some(true) => written_hour % 12 + 12,
        };

        let hour = i8::try_from(hour).ok()?;
        let minute = i8::try_from(self.minute).ok()?;
        let second = i8::try_from(self.second).ok()?;
        let nanos = i32::try_from(self.nanos).ok()?;
        Time::new(hour, minute, second, nanos).ok()
    }
}

/// The reason why a date pattern is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("unterminated quote in pattern {pattern:?}")]
    UnterminatedQuote { pattern: String },
    #[error("{0} is not valid in a date pattern; put literal text in 'quotes'")]
    UnknownLetter(char),
}

impl DateTimePattern {
    /// Parses a pattern. An optional section (`[..]`) that is not closed ends with the pattern.
    pub(crate) fn new(text: &str) -> Result<DateTimePattern, PatternError> {
        let mut parts = Vec::new();
        // The optional sections that are open, from the outermost to the innermost.
        let mut open_sections: Vec<Vec<PatternPart>> = Vec::new();

        let mut chars = text.chars().peekable();
        while let Some(ch) = chars.next() {
            let part = match ch {
                '\'' => match read_quoted_text(&mut chars) {
                    Some(quoted) => PatternPart::Text(quoted),
                    None => {
                        return Err(PatternError::UnterminatedQuote {
                            pattern: text.to_owned(),
                        });
                    }
                },
                '[' => {
                    open_sections.push(Vec::new());
                    continue;
                }
                ']' => match open_sections.pop() {
                    Some(section) => PatternPart::Optional(section),
                    None => PatternPart::Text("]".to_owned()),
                },
                'a'..='z' | 'A'..='Z' if PATTERN_LETTERS.contains(ch) => {
                    PatternPart::Field(ch, read_letter_count(ch, &mut chars))
                }
                'a'..='z' | 'A'..='Z' => return Err(PatternError::UnknownLetter(ch)),
                other => PatternPart::Text(other.to_string()),
            };
            open_sections.last_mut().unwrap_or(&mut parts).push(part);
        }

        parts.extend(open_sections.into_iter().map(PatternPart::Optional));
        Ok(DateTimePattern(parts))
    }

    /// Formats a timestamp in the given time zone.
    pub(crate) fn format(&self, millis: i64, zone: &TimeZone) -> Option<String> {
        let moment = Timestamp::from_millisecond(millis).ok()?;
        let at = zone.to_datetime(moment);
        let info = zone.to_offset_info(moment);

        let mut text = String::with_capacity(32);
        format_pattern_parts(
            &self.0,
            at,
            i64::from(info.offset().seconds()),
            info.abbreviation(),
            &mut text,
        );
        Some(text)
    }

    /// Parses a timestamp. Uses `zone` unless the text specifies its own.
    pub(crate) fn parse_timestamp(&self, text: &str, zone: &TimeZone) -> Option<i64> {
        let (millis, rest) = self.read_start(text, zone)?;
        if rest.is_empty() { Some(millis) } else { None }
    }

    /// Parses a timestamp from the start of `text` and also returns the remainder.
    pub(crate) fn read_start<'t>(&self, text: &'t str, zone: &TimeZone) -> Option<(i64, &'t str)> {
        let mut fields = DateTimeFields::default();
        let mut rest = text;
        parse_pattern_parts(&self.0, &mut rest, &mut fields)?;
        let local = fields.date()?.to_datetime(fields.time()?);

        let millis = match fields.offset_s {
            Some(offset_s) => to_epoch_ms(local, offset_s)?,
            None => {
                let zone = fields.zone.as_ref().unwrap_or(zone);
                zone.to_timestamp(local).ok()?.as_millisecond()
            }
        };

        Some((millis, rest))
    }
}

/// Reads a pattern's literal text, after its opening quote. Two quotes stand for one, inside or outside of a literal.
/// Returns `None` if the closing quote is missing.
fn read_quoted_text(chars: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut quoted = String::new();
    loop {
        let ch = chars.next()?;
        if ch == '\'' {
            if chars.peek() != Some(&'\'') {
                break;
            }
            chars.next();
        }
        quoted.push(ch);
    }

    if quoted.is_empty() {
        quoted.push('\'');
    }
    Some(quoted)
}

/// Consumes the repetitions of `letter`, which has just been read, and returns how many there are in total.
fn read_letter_count(letter: char, chars: &mut Peekable<Chars<'_>>) -> usize {
    let mut count = 1;
    while chars.peek() == Some(&letter) {
        chars.next();
        count += 1;
    }
    count
}

fn format_pattern_parts(
    parts: &[PatternPart],
    at: DateTime,
    offset_s: i64,
    zone: &str,
    text: &mut String,
) {
    for part in parts {
        match part {
            PatternPart::Text(literal) => text.push_str(literal),
            PatternPart::Optional(parts) => format_pattern_parts(parts, at, offset_s, zone, text),
            PatternPart::Field(ch, count) => match numeric_field(*ch, *count, at) {
                Some(number) => write_padded(number, *count, text),
                None => text.push_str(&format_text_field(*ch, *count, at, offset_s, zone)),
            },
        }
    }
}

/// Returns the value of a pattern letter that is repeated `count` times, or `None` if it is not written as a number.
fn numeric_field(ch: char, count: usize, at: DateTime) -> Option<i64> {
    let hour = i64::from(at.hour());
    Some(match ch {
        'y' | 'u' if count == 2 => i64::from(at.year().rem_euclid(100)),
        'y' | 'u' => i64::from(at.year()),
        'M' | 'L' if count <= 2 => i64::from(at.month()),
        'd' => i64::from(at.day()),
        'D' => i64::from(at.day_of_year()),
        'e' => i64::from(at.weekday().to_monday_one_offset()),
        'H' => hour,
        'k' => (hour + 23) % 24 + 1,
        'K' => hour % 12,
        'h' => (hour + 11) % 12 + 1,
        'm' => i64::from(at.minute()),
        's' => i64::from(at.second()),
        'n' => i64::from(at.subsec_nanosecond()),
        _ => return None,
    })
}

/// Appends a number, with zeros after its sign so that it has at least `width` characters.
fn write_padded(number: i64, width: usize, text: &mut String) {
    let mut buffer = itoa::Buffer::new();
    let written = buffer.format(number);
    let sign_length = if number < 0 { 1 } else { 0 };
    let (sign, digits) = written.split_at(sign_length);

    text.push_str(sign);
    text.extend(std::iter::repeat_n(
        '0',
        width.saturating_sub(written.len()),
    ));
    text.push_str(digits);
}

/// Formats a pattern letter that is repeated `count` times and is not written as a plain number.
fn format_text_field(ch: char, count: usize, at: DateTime, offset_s: i64, zone: &str) -> String {
    match ch {
        'M' | 'L' => {
            let month_index = usize::from(at.month().unsigned_abs()) - 1;
            written_name(MONTH_NAMES[month_index], count).to_owned()
        }
        'E' => {
            let weekday_index = usize::from(at.weekday().to_monday_zero_offset().unsigned_abs());
            written_name(WEEKDAYS[weekday_index], count).to_owned()
        }
        'a' if at.hour() < 12 => "AM".to_owned(),
        'a' => "PM".to_owned(),
        'S' => format_fraction(at.subsec_nanosecond(), count),
        'G' if at.year() > 0 => "AD".to_owned(),
        'G' => "BC".to_owned(),
        'z' | 'V' => zone.to_owned(),
        _ => format_offset(ch, count, offset_s),
    }
}

/// Returns a name as a field of `count` letters writes it: abbreviated for up to three letters, and otherwise in full.
fn written_name(name: &str, count: usize) -> &str {
    if count > 3 { name } else { &name[..3] }
}

/// Formats a fraction of a second with exactly `digits` digits.
fn format_fraction(nanos: i32, digits: usize) -> String {
    let nine_digits = format!("{nanos:09}");
    let padded = nine_digits.chars().chain(std::iter::repeat('0'));
    padded.take(digits).collect()
}

/// Formats a UTC offset for the pattern letter `Z`, `X`, `x` or `O`, repeated `count` times.
fn format_offset(ch: char, count: usize, offset_s: i64) -> String {
    if ch == 'X' && offset_s == 0 {
        return "Z".to_owned();
    }

    let sign = if offset_s < 0 { '-' } else { '+' };
    let hours = offset_s.abs() / 3600;
    let minutes = offset_s.abs() / 60 % 60;

    let may_omit_minutes = matches!(ch, 'X' | 'x') && count == 1;
    let has_colon = (count == 3 && ch != 'Z') || count == 5;
    if may_omit_minutes && minutes == 0 {
        format!("{sign}{hours:02}")
    } else if has_colon {
        format!("{sign}{hours:02}:{minutes:02}")
    } else {
        format!("{sign}{hours:02}{minutes:02}")
    }
}

/// Consumes the text that `parts` describe from the start of `rest`, and stores its values in `fields`.
fn parse_pattern_parts(
    parts: &[PatternPart],
    rest: &mut &str,
    fields: &mut DateTimeFields,
) -> Option<()> {
    for (index, part) in parts.iter().enumerate() {
        match part {
            PatternPart::Text(literal) => *rest = rest.strip_prefix(literal.as_str())?,
            PatternPart::Optional(section) => {
                // Work on copies, so that a section that does not match has no effect.
                let mut section_rest = *rest;
                let mut section_fields = fields.clone();
                if parse_pattern_parts(section, &mut section_rest, &mut section_fields).is_some() {
                    *rest = section_rest;
                    *fields = section_fields;
                }
            }
            PatternPart::Field(ch, count) => {
                // No separator ends this field if another number follows, as in `yyyyMMdd`.
                let is_fixed_width = match parts.get(index + 1) {
                    Some(PatternPart::Field(next, _)) => ADJACENT_NUMBER_LETTERS.contains(*next),
                    _ => false,
                };
                read_field(*ch, *count, is_fixed_width, rest, fields)?;
            }
        }
    }

    Some(())
}

/// Consumes the field for the pattern letter `ch`, repeated `count` times, and stores it in `fields`.
fn read_field(
    ch: char,
    count: usize,
    is_fixed_width: bool,
    rest: &mut &str,
    fields: &mut DateTimeFields,
) -> Option<()> {
    // The letter count that selects names without abbreviation.
    const FULL_NAME: usize = 4;

    match ch {
        'M' | 'L' if count > 2 => {
            let month_index = read_name(&MONTH_NAMES, count, rest)?;
            fields.month = Some(month_index as i64 + 1);
        }
        'a' => {
            let half_of_day = read_name(&["AM", "PM"], FULL_NAME, rest)?;
            fields.is_pm = Some(half_of_day == 1);
        }
        // The weekday and the era must be present, but do not affect the result.
        'E' => {
            read_name(&WEEKDAYS, count, rest)?;
        }
        'G' => {
            read_name(&["BC", "AD"], FULL_NAME, rest)?;
        }
        'z' | 'V' => {
            let name = take_while(rest, |ch| !matches!(ch, ' ' | ']' | ')'));
            fields.zone = Some(lookup_zone(name)?);
        }
        'Z' | 'X' | 'x' | 'O' => {
            let offset = take_while(rest, |ch| ch.is_ascii_digit() || ":+-Zz".contains(ch));
            fields.offset_s = Some(read_offset(offset)?);
        }
        _ => {
            let digits = take_field_digits(ch, count, is_fixed_width, rest)?;
            set_numeric_field(ch, count, digits, fields)?;
        }
    }

    Some(())
}

/// Consumes and returns the longest prefix of `rest` whose characters all satisfy `is_part`.
fn take_while<'t>(rest: &mut &'t str, is_part: impl Fn(char) -> bool) -> &'t str {
    let end = rest.find(|ch| !is_part(ch)).unwrap_or(rest.len());
    let (prefix, remainder) = rest.split_at(end);
    *rest = remainder;
    prefix
}

/// Consumes the digits of a numeric field. Returns `None` if there are fewer than the field has letters (`count`).
fn take_field_digits<'t>(
    ch: char,
    count: usize,
    is_fixed_width: bool,
    rest: &mut &'t str,
) -> Option<&'t str> {
    let has_exact_width = is_fixed_width || ch == 'S' || count == 2;
    let max_digits = if has_exact_width {
        count
    } else {
        MAX_FIELD_DIGITS
    };

    let digit_count = rest
        .bytes()
        .take(max_digits)
        .take_while(u8::is_ascii_digit)
        .count();
    if digit_count < count {
        return None;
    }

    let (digits, remainder) = rest.split_at(digit_count);
    *rest = remainder;
    Some(digits)
}

/// Stores `digits` as the field for the pattern letter `ch`, repeated `count` times. Returns `None` if they do not fit.
fn set_numeric_field(
    ch: char,
    count: usize,
    digits: &str,
    fields: &mut DateTimeFields,
) -> Option<()> {
    let number: i64 = digits.parse().ok()?;

    match ch {
        'y' | 'u' if count == 2 => fields.year = Some(2000 + number),
        'y' | 'u' => fields.year = Some(number),
        'M' | 'L' => fields.month = Some(number),
        'd' => fields.day = Some(number),
        'D' => fields.day_of_year = Some(number),
        'H' | 'k' | 'K' | 'h' => fields.hour = Some(number),
        'm' => fields.minute = number,
        's' => fields.second = number,
        'S' => {
            // A fraction of a second has nine digits as nanoseconds.
            let missing_digits = 9u32.checked_sub(u32::try_from(digits.len()).ok()?)?;
            fields.nanos = number * 10i64.pow(missing_digits);
        }
        'n' => fields.nanos = number,
        _ => {}
    }

    Some(())
}

/// Consumes one of `names` from the start of `rest` and returns its index. `count` is the number of letters in the
/// pattern field. If it is at most three, as in `MMM`, the three-letter abbreviation of the name is expected.
/// Otherwise, the full name is expected.
fn read_name(names: &[&str], count: usize, rest: &mut &str) -> Option<usize> {
    for (index, name) in names.iter().enumerate() {
        let expected = written_name(name, count);
        if let Some((start, remainder)) = rest.split_at_checked(expected.len())
            && start.eq_ignore_ascii_case(expected)
        {
            *rest = remainder;
            return Some(index);
        }
    }

    None
}

#[cfg(test)]
mod tests {
    use super::{
        DateTimePattern, convert_zone, format_time, format_timestamp, lookup_zone, read_timestamp,
    };
    use jiff::tz::TimeZone;

    #[test]
    fn iso_8601_is_formatted_and_parsed() {
        assert_eq!(
            format_timestamp(10).as_deref(),
            Some("1970-01-01T00:00:00.010")
        );
        assert_eq!(read_timestamp("1970-01-02"), Some(86_400_000));
        assert_eq!(read_timestamp("1970-01-01T01:00:00+0030"), Some(1_800_000));
        assert_eq!(read_timestamp("1970-13-01"), None);
        assert_eq!(format_time(3_600_010), "01:00:00.010");
    }

    #[test]
    fn datetime_patterns_round_trip_through_parse_and_format() {
        for (pattern, text) in [
            ("yyyy-MM-dd HH:mm:ss.SSS", "2020-02-29 13:04:05.678"),
            ("yyyyMMddHHmmssSSS", "20200229130405678"),
            ("EEE, d MMM yyyy hh:mm a", "Sat, 29 Feb 2020 01:04 PM"),
            ("yyyy-MM-dd'T'HH:mm:ssX", "2020-02-29T13:04:05Z"),
        ] {
            let read = DateTimePattern::new(pattern).expect("the pattern should parse");
            let millis = read
                .parse_timestamp(text, &TimeZone::UTC)
                .unwrap_or_else(|| panic!("{pattern} reads {text}"));
            assert_eq!(
                read.format(millis, &TimeZone::UTC).as_deref(),
                Some(text),
                "{pattern}"
            );
        }
        assert!(DateTimePattern::new("yyyy-bb").is_err());
    }

    #[test]
    fn time_zones_are_resolved_and_converted() {
        let (utc, paris) = (
            lookup_zone("UTC").expect("the time zone should exist"),
            lookup_zone("Europe/Paris").expect("the time zone should exist"),
        );
        assert_eq!(convert_zone(0, &utc, &paris), Some(3_600_000));
        assert!(lookup_zone("+05:30").is_some() && lookup_zone("Nowhere/Land").is_none());
    }

    #[test]
    fn day_of_year_out_of_range_is_rejected() {
        let pattern = DateTimePattern::new("D").expect("the pattern should parse");
        let parse = |text| pattern.parse_timestamp(text, &TimeZone::UTC);

        assert_eq!(parse("2"), Some(86_400_000));
        assert_eq!(parse("1000000000000000"), None);
        assert_eq!(parse("9223372036854775807"), None);
    }

    #[test]
    fn time_with_extra_parts_is_rejected() {
        assert_eq!(read_timestamp("1970-01-01T00:00:30"), Some(30_000));
        assert_eq!(read_timestamp("1970-01-01T00:00:30:40"), None);
    }
}
