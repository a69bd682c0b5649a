//! Sizes and durations with units, such as `10GiB` and `7d`.

use jiff::{Span, SpanRelativeTo};

const EXPECTED_DURATION: &str = "expected a duration such as 250ms, 90s, 15m, 1h30m or 7d";
const NANOS_PER_MILLI: i32 = 1_000_000;
const SIZE_UNITS: [(&[&str], u64); 9] = [
    (&["", "b"], 1),
    (&["k", "ki", "kib"], 1 << 10),
    (&["m", "mi", "mib"], 1 << 20),
    (&["g", "gi", "gib"], 1 << 30),
    (&["t", "ti", "tib"], 1 << 40),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
];
const DURATION_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// The reason why text is not a valid size or duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text does not have the form of a size.
    #[error("expected a size such as 4096, 512KiB, 100MB or 10GiB")]
    InvalidSize,
    /// The text does not have the form of a duration.
    #[error("{EXPECTED_DURATION}")]
    InvalidDuration,
    /// This number has a comma, which separates thousands in some countries and decimals in others.
    #[error(
        "the comma in {0} is ambiguous; write the number without separators, and decimals with a point"
    )]
    AmbiguousComma(String),
    /// This duration could also be a time of day.
    #[error(
        "{0} could be a duration or a time of day; write a duration as 2h30m, and a time with its date"
    )]
    AmbiguousClock(String),
    /// This duration includes a fraction of a millisecond.
    #[error("{0} is not a whole number of milliseconds")]
    FractionalMillis(String),
    /// This duration was given instead of a size.
    #[error("{0} is a duration; expected a size such as 512KiB, 100MiB or 10GiB")]
    DurationForSize(String),
    /// This size was given instead of a duration.
    #[error("{0} is a size; {EXPECTED_DURATION}")]
    SizeForDuration(String),
    /// This size includes a fraction of a byte.
    #[error("{0} is not a whole number of bytes")]
    FractionalBytes(String),
    /// This size or duration does not fit in its type.
    #[error("{0} is too large")]
    TooLarge(String),
    /// A command's timeout is zero or too long.
    #[error("the timeout must be between 1ms and 366d")]
    TimeoutOutOfRange,
}

/// Parses a size such as `4096`, `16KiB` or `1.5GB` as bytes. `KB` is 1,000 bytes; `KiB` and `K` are 1,024.
///
/// # Errors
/// Fails if `text` is not a size, is not a whole number of bytes, or does not fit in `T`.
pub fn parse_size<T: TryFrom<u64>>(text: &str) -> Result<T, UnitError> {
    let text = text.trim();
    reject_comma_in_number(text)?;
    if parse_duration(text).is_ok() {
        return Err(UnitError::DurationForSize(text.to_owned()));
    }

    let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(unit_start.unwrap_or(text.len()));
    let unit_bytes = bytes_per_unit(unit).ok_or(UnitError::InvalidSize)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || fraction.contains('.') {
        return Err(UnitError::InvalidSize);
    }

    let too_large = || UnitError::TooLarge(text.to_owned());
    // Compute in integers, so that the result is exact: 1.5 KB is 15 * 1,000 / 10.
    let digits = format!("{whole}{fraction}");
    let digits: u128 = digits.parse().map_err(|_| too_large())?;
    let scaled = digits.checked_mul(unit_bytes).ok_or_else(too_large)?;
    let decimal_places = u32::try_from(fraction.len()).map_err(|_| UnitError::InvalidSize)?;
    let divisor = 10_u128
        .checked_pow(decimal_places)
        .ok_or(UnitError::InvalidSize)?;
    if !scaled.is_multiple_of(divisor) {
        return Err(UnitError::FractionalBytes(text.to_owned()));
    }

    let bytes = u64::try_from(scaled / divisor).map_err(|_| too_large())?;
    T::try_from(bytes).map_err(|_| too_large())
}

fn bytes_per_unit(unit: &str) -> Option<u128> {
    let unit = unit.trim().to_ascii_lowercase();
    let (_, bytes) = SIZE_UNITS
        .iter()
        .find(|(names, _)| names.contains(&unit.as_str()))?;
    Some(u128::from(*bytes))
}

/// Parses a duration with units, such as `250ms`, `1h30m`, `7D` or ISO 8601's `P1DT2H`, as milliseconds. The result is
/// never negative.
///
/// # Errors
/// Fails if `text` is not a duration, or has a second meaning, as `604,800s`, `02:00:00` and `1M` do.
pub fn parse_duration(text: &str) -> Result<i64, UnitError> {
    let text = text.trim();
    reject_comma_in_number(text)?;

    // `1M` is also a size, and a month in many tools.
    if text.ends_with('M') && text.matches(char::is_alphabetic).count() == 1 {
        return Err(UnitError::InvalidDuration);
    }

    let span: Span = text
        .to_ascii_lowercase()
        .parse()
        .map_err(|_| UnitError::InvalidDuration)?;
    if text.contains(':') {
        return Err(UnitError::AmbiguousClock(text.to_owned()));
    }

    let duration = span
        .to_duration(SpanRelativeTo::days_are_24_hours())
        .map_err(|_| UnitError::InvalidDuration)?;
    if duration.is_negative() {
        return Err(UnitError::InvalidDuration);
    }
    if duration.subsec_nanos() % NANOS_PER_MILLI != 0 {
        return Err(UnitError::FractionalMillis(text.to_owned()));
    }

    i64::try_from(duration.as_millis()).map_err(|_| UnitError::TooLarge(text.to_owned()))
}

/// Works like [`parse_duration`], but also accepts a plain number of milliseconds.
///
/// # Errors
/// Fails if `text` is not a duration or does not fit in `T`.
pub fn parse_millis<T: TryFrom<u64>>(text: &str) -> Result<T, UnitError> {
    let text = text.trim();

    let millis = match text.parse::<u64>() {
        Ok(millis) => Ok(millis),
        Err(_) => parse_duration(text).map(i64::unsigned_abs),
    };
    match millis {
        Ok(millis) => T::try_from(millis).map_err(|_| UnitError::TooLarge(text.to_owned())),
        Err(UnitError::InvalidDuration) => Err(explain_invalid_duration(text)),
        Err(error) => Err(error),
    }
}

fn explain_invalid_duration(text: &str) -> UnitError {
    // A number with a valid unit fails to parse only if it is too large.
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let has_number = unit.len() < text.len();
    let is_valid_unit = unit.is_empty() || parse_duration(&format!("1{unit}")).is_ok();
    if has_number && is_valid_unit {
        return UnitError::TooLarge(text.to_owned());
    }

    if parse_size::<u64>(text).is_ok() {
        return UnitError::SizeForDuration(text.to_owned());
    }
    UnitError::InvalidDuration
}

fn reject_comma_in_number(text: &str) -> Result<(), UnitError> {
    let follows_digit = |(position, _)| text[..position].ends_with(|c: char| c.is_ascii_digit());
    if text.match_indices(',').any(follows_digit) {
        return Err(UnitError::AmbiguousComma(text.to_owned()));
    }
    Ok(())
}

/// Formats milliseconds exactly, in the syntax of [`parse_millis`]: `7d`, `1h30m`.
#[must_use]
pub fn format_duration(millis: u64) -> String {
    if millis == 0 {
        return "0ms".to_owned();
    }

    let mut text = String::new();
    let mut remaining_ms = millis;
    for (unit, unit_ms) in DURATION_UNITS {
        if remaining_ms >= unit_ms {
            text.push_str(&format!("{}{unit}", remaining_ms / unit_ms));
            remaining_ms %= unit_ms;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        for (text, millis) in [
            ("90s", 90_000),
            ("1h30m", 5_400_000),
            ("1H30M", 5_400_000),
            ("1.5h", 5_400_000),
            ("1 hour, 30 minutes", 5_400_000),
            ("7d", 604_800_000),
            ("7D", 604_800_000),
            (" 7 Days ", 604_800_000),
            ("500MS", 500),
            ("PT10S", 10_000),
            ("PT1M", 60_000),
            ("P1DT2H", 93_600_000),
        ] {
            assert_eq!(parse_duration(text), Ok(millis), "{text}");
        }
    }

    #[test]
    fn rejects_malformed_durations() {
        for text in [
            "",
            "5",
            "s",
            "1m1h",
            "5x",
            "P",
            "1s1s",
            "99999999999999999d",
            "PT1D",
            "P1M",
            "-1h",
        ] {
            assert_eq!(
                parse_duration(text),
                Err(UnitError::InvalidDuration),
                "{text}"
            );
        }
    }

    #[test]
    fn rejects_durations_with_a_second_meaning() {
        for (text, reason) in [
            ("604,800s", "comma"),
            ("PT1,5H", "comma"),
            ("02:00:00", "time of day"),
            ("1d 02:00:00", "time of day"),
            ("1M", "is a size"),
            ("500us", "whole number of milliseconds"),
        ] {
            let error = parse_millis::<u64>(text).unwrap_err();
            assert!(error.to_string().contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn number_must_fit_its_type() {
        assert!(parse_size::<u8>("1KiB").is_err() && parse_millis::<u8>("1s").is_err());
    }
}
