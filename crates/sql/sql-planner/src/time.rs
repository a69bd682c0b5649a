//! Parses and formats dates and times, in ISO 8601 or with patterns such as `yyyy-MM-dd HH:mm`.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

const MS_PER_DAY: i64 = 86_400_000;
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
    i32::try_from(to_epoch_ms(date.to_datetime(Time::midnight()), 0)?.div_euclid(MS_PER_DAY)).ok()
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
    let (seconds, rest) = (millis / 1000, millis % 1000);
    let (hours, minutes, seconds) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    match (seconds, rest) {
        (0, 0) => format!("{hours:02}:{minutes:02}"),
        (_, 0) => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        _ => format!("{hours:02}:{minutes:02}:{seconds:02}.{rest:03}"),
    }
}

/// Parses an ISO 8601 timestamp. Trailing parts may be omitted, as in `2020` or `2020-05-01T10`.
pub(crate) fn read_timestamp(text: &str) -> Option<i64> {
    let text = text.trim();
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, ""));
    let mut parts = date.split('-');
    let number = |part: Option<&str>| part.map_or(Some(1), |part| part.parse::<i8>().ok());
    let (year, month, day) = (
        parts.next()?.parse().ok()?,
        number(parts.next())?,
        number(parts.next())?,
    );
    if parts.next().is_some() {
        return None;
    }
    let (time, zone) = match time.find(['Z', '+', '-']) {
        Some(at) => time.split_at(at),
        None => (time, ""),
    };
    let offset = if zone.is_empty() {
        0
    } else {
        read_offset(zone)?
    };
    let date = Date::new(year, month, day).ok()?;
    to_epoch_ms(
        date.to_datetime(if time.is_empty() {
            Time::midnight()
        } else {
            read_clock(time)?
        }),
        offset,
    )
}

pub(crate) fn read_date(text: &str) -> Option<i32> {
    i32::try_from(read_timestamp(text)?.div_euclid(MS_PER_DAY)).ok()
}

pub(crate) fn read_time(text: &str) -> Option<i32> {
    let time = read_clock(text.trim())?;
    Some(
        (i32::from(time.hour()) * 3600 + i32::from(time.minute()) * 60 + i32::from(time.second()))
            * 1000
            + i32::from(time.millisecond()),
    )
}

fn read_clock(text: &str) -> Option<Time> {
    let (clock, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    let mut parts = clock.split(':').map(|part| part.parse::<i8>().ok());
    let mut next = || parts.next().unwrap_or(Some(0));
    let (hour, minute, second) = (next()?, next()?, next()?);
    if fraction.len() > 9 || !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    Time::new(
        hour,
        minute,
        second,
        format!("{fraction:0<9}").parse().ok()?,
    )
    .ok()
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
    let number = |from: usize| {
        digits
            .get(from..from + 2)
            .map_or(Some(0), |digits| digits.parse::<i64>().ok())
    };
    (digits.len() >= 2).then_some(())?;
    Some(sign * (number(0)? * 3600 + number(2)? * 60 + number(4)?))
}

/// Looks up a time zone by name, abbreviation or offset.
pub(crate) fn lookup_zone(name: &str) -> Option<TimeZone> {
    let short = ZONE_ABBREVIATIONS
        .iter()
        .find(|(short, _)| *short == name)
        .map_or(name, |(_, zone)| *zone);
    let bare = short
        .strip_prefix("UTC")
        .or_else(|| short.strip_prefix("GMT"))
        .unwrap_or(short);
    if bare.is_empty() {
        return Some(TimeZone::UTC);
    }
    match read_offset(bare) {
        Some(seconds) => Some(TimeZone::fixed(
            Offset::from_seconds(i32::try_from(seconds).ok()?).ok()?,
        )),
        None => TimeZone::get(short).ok(),
    }
}

/// Converts a local time in zone `from` to the local time of the same instant in zone `to`.
pub(crate) fn convert_zone(millis: i64, from: &TimeZone, to: &TimeZone) -> Option<i64> {
    let moment = from.to_timestamp(to_utc_datetime(millis)?).ok()?;
    to_epoch_ms(to.to_datetime(moment), 0)
}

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

impl DateTimePattern {
    pub(crate) fn new(text: &str) -> Result<DateTimePattern, String> {
        let mut chars = text.chars().peekable();
        let mut open = vec![Vec::new()];
        while let Some(ch) = chars.next() {
            let part = match ch {
                '\'' => {
                    let mut quoted = String::new();
                    loop {
                        match chars.next() {
                            Some('\'') if chars.peek() == Some(&'\'') => {
                                quoted.extend(chars.next())
                            }
                            Some('\'') => break,
                            Some(other) => quoted.push(other),
                            None => return Err(format!("unterminated quote in pattern {text:?}")),
                        }
                    }
                    PatternPart::Text(if quoted.is_empty() {
                        "'".to_owned()
                    } else {
                        quoted
                    })
                }
                '[' => {
                    open.push(Vec::new());
                    continue;
                }
                ']' if open.len() > 1 => PatternPart::Optional(open.pop().unwrap_or_default()),
                'a'..='z' | 'A'..='Z' => {
                    if !"yuMLdDEeaHhKkmsSnzZXxVOG".contains(ch) {
                        return Err(format!(
                            "{ch} is not valid in a date pattern; put literal text in 'quotes'"
                        ));
                    }
                    let mut count = 1;
                    while chars.next_if_eq(&ch).is_some() {
                        count += 1;
                    }
                    PatternPart::Field(ch, count)
                }
                other => PatternPart::Text(other.to_string()),
            };
            if let Some(parts) = open.last_mut() {
                parts.push(part);
            }
        }
        let parts = open.into_iter().reduce(|mut all, rest| {
            all.push(PatternPart::Optional(rest));
            all
        });
        Ok(DateTimePattern(parts.unwrap_or_default()))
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
        self.read_start(text, zone)
            .filter(|(_, rest)| rest.is_empty())
            .map(|(millis, _)| millis)
    }

    /// Parses a timestamp from the start of `text` and also returns the remainder.
    pub(crate) fn read_start<'t>(&self, text: &'t str, zone: &TimeZone) -> Option<(i64, &'t str)> {
        let mut fields = DateTimeFields::default();
        let mut rest = text;
        parse_pattern_parts(&self.0, &mut rest, &mut fields)?;
        let year = i16::try_from(fields.year.unwrap_or(1970)).ok()?;
        let date = match fields.day_of_year {
            Some(day) => Date::new(year, 1, 1)
                .ok()?
                .checked_add(SignedDuration::from_hours(24 * (day - 1)))
                .ok()?,
            None => {
                let part = |part: Option<i64>| i8::try_from(part.unwrap_or(1)).ok();
                Date::new(year, part(fields.month)?, part(fields.day)?).ok()?
            }
        };
        let hour = match (fields.hour.unwrap_or(0), fields.is_pm) {
            (hour, None) => hour % 24,
            (hour, Some(is_afternoon)) => hour % 12 + if is_afternoon { 12 } else { 0 },
        };
        let time = Time::new(
            i8::try_from(hour).ok()?,
            i8::try_from(fields.minute).ok()?,
            i8::try_from(fields.second).ok()?,
            i32::try_from(fields.nanos).ok()?,
        );
        let at = date.to_datetime(time.ok()?);
        let millis = match fields.offset_s {
            Some(offset) => to_epoch_ms(at, offset)?,
            None => fields
                .zone
                .as_ref()
                .unwrap_or(zone)
                .to_timestamp(at)
                .ok()?
                .as_millisecond(),
        };
        Some((millis, rest))
    }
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
    let (sign, digits) = written.split_at(usize::from(number < 0));
    text.push_str(sign);
    text.extend(std::iter::repeat_n(
        '0',
        width.saturating_sub(written.len()),
    ));
    text.push_str(digits);
}

fn format_text_field(ch: char, count: usize, at: DateTime, offset_s: i64, zone: &str) -> String {
    let name = |name: &str| {
        if count > 3 {
            name.to_owned()
        } else {
            name[..3].to_owned()
        }
    };
    match ch {
        'M' | 'L' => name(MONTH_NAMES[usize::from(at.month().unsigned_abs()) - 1]),
        'E' => name(WEEKDAYS[usize::from(at.weekday().to_monday_zero_offset().unsigned_abs())]),
        'a' => if at.hour() < 12 { "AM" } else { "PM" }.to_owned(),
        'S' => format!("{:09}", at.subsec_nanosecond())
            .chars()
            .chain("0".repeat(count).chars())
            .take(count)
            .collect(),
        'G' => if at.year() > 0 { "AD" } else { "BC" }.to_owned(),
        'z' | 'V' => zone.to_owned(),
        _ if ch == 'X' && offset_s == 0 => "Z".to_owned(),
        _ => {
            let (sign, minutes) = (if offset_s < 0 { '-' } else { '+' }, offset_s.abs() / 60);
            let colon = if count == 3 && ch != 'Z' || count == 5 {
                ":"
            } else {
                ""
            };
            match (ch, count) {
                ('X' | 'x', 1) if minutes % 60 == 0 => format!("{sign}{:02}", minutes / 60),
                _ => format!("{sign}{:02}{colon}{:02}", minutes / 60, minutes % 60),
            }
        }
    }
}

fn parse_pattern_parts(
    parts: &[PatternPart],
    rest: &mut &str,
    fields: &mut DateTimeFields,
) -> Option<()> {
    for (at, part) in parts.iter().enumerate() {
        match part {
            PatternPart::Text(literal) => *rest = rest.strip_prefix(literal.as_str())?,
            PatternPart::Optional(parts) => {
                let (mut tried, mut found) = (*rest, fields.clone());
                if parse_pattern_parts(parts, &mut tried, &mut found).is_some() {
                    (*rest, *fields) = (tried, found);
                }
            }
            PatternPart::Field(ch, count) => {
                let is_fixed = matches!(parts.get(at + 1), Some(PatternPart::Field(next, _)) if "yuMdDHhKkmsSn".contains(*next));
                read_field(*ch, *count, is_fixed, rest, fields)?;
            }
        }
    }
    Some(())
}

fn read_field(
    ch: char,
    count: usize,
    is_fixed: bool,
    rest: &mut &str,
    fields: &mut DateTimeFields,
) -> Option<()> {
    match ch {
        'M' | 'L' if count > 2 => {
            fields.month = Some(read_name(&MONTH_NAMES, count, rest)? as i64 + 1);
            return Some(());
        }
        'E' => return read_name(&WEEKDAYS, count, rest).map(|_| ()),
        'a' => {
            fields.is_pm = Some(read_name(&["AM", "PM"], 4, rest)? == 1);
            return Some(());
        }
        'G' => return read_name(&["BC", "AD"], 4, rest).map(|_| ()),
        'z' | 'V' => {
            let end = rest.find([' ', ']', ')']).unwrap_or(rest.len());
            fields.zone = Some(lookup_zone(&rest[..end])?);
            *rest = &rest[end..];
            return Some(());
        }
        'Z' | 'X' | 'x' | 'O' => {
            let is_part = |ch: char| ch.is_ascii_digit() || ":+-Zz".contains(ch);
            let end = rest.find(|ch| !is_part(ch)).unwrap_or(rest.len());
            fields.offset_s = Some(read_offset(&rest[..end])?);
            *rest = &rest[end..];
            return Some(());
        }
        _ => {}
    }
    let digits = rest.len()
        - rest
            .trim_start_matches(|digit: char| digit.is_ascii_digit())
            .len();
    let most = if is_fixed || ch == 'S' || count == 2 {
        count
    } else {
        19
    };
    let end = digits.min(most);
    if end == 0 || end < count && (is_fixed || count > 1) {
        return None;
    }
    let number: i64 = rest[..end].parse().ok()?;
    *rest = &rest[end..];
    match ch {
        'y' | 'u' => fields.year = Some(if count == 2 { 2000 + number } else { number }),
        'M' | 'L' => fields.month = Some(number),
        'd' => fields.day = Some(number),
        'D' => fields.day_of_year = Some(number),
        'H' | 'k' | 'K' | 'h' => fields.hour = Some(number),
        'm' => fields.minute = number,
        's' => fields.second = number,
        'S' => {
            fields.nanos =
                number * 10i64.checked_pow(9u32.checked_sub(u32::try_from(end).ok()?)?)?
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
    names.iter().position(|name| {
        let length = if count > 3 { name.len() } else { 3 };
        let is_match = rest
            .get(..length)
            .is_some_and(|text| text.eq_ignore_ascii_case(&name[..length]));
        if is_match {
            *rest = &rest[length..];
        }
        is_match
    })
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
}
