//! Points in time: RFC 3339, or `@` followed by milliseconds since the Unix epoch.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use std::ops::Range;

/// The Unix times in seconds from 2001 to 2286. As milliseconds, they would all be in early 1970.
const PLAUSIBLE_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

/// The reason why text is not a time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The text does not have the form of a time.
    #[error("expected a time such as 2026-11-24T10:00Z or @1795514400000")]
    Invalid,
    /// This number after `@` looks like seconds.
    #[error("a time after `@` is in milliseconds; if this one is in seconds, write @{0}000")]
    InSeconds(i64),
    /// This number after `@` looks like microseconds or nanoseconds.
    #[error("a time after `@` is in milliseconds, so @{0} is outside the years -9999 to 9999")]
    OutOfRange(i64),
}

/// Parses `2026-11-24`, `2026-11-24 10:00`, `2026-11-24T10:00:00.250Z`, `...+01:00`, `... +0100`, `... UTC` or
/// `@1795514400000` as milliseconds since 1970. A time without an offset is UTC.
///
/// # Errors
/// Fails for any other form, including a time of day without a date and a time zone's name.
pub fn parse_time(text: &str) -> Result<i64, TimeError> {
    let text = text.trim();
    if let Some(millis) = text.strip_prefix('@') {
        return parse_epoch_millis(millis);
    }

    // Reject two forms that ISO 8601 allows: a date without dashes (20261124), which could be mistaken for a record
    // offset, and a time zone name in brackets, which would be ignored.
    if text.get(4..5) != Some("-") || text.contains('[') {
        return Err(TimeError::Invalid);
    }

    let text = attach_offset(text);
    let timestamp = text.parse::<Timestamp>().or_else(|_| {
        let without_offset: DateTime = text.parse()?;
        Offset::UTC.to_timestamp(without_offset)
    });
    timestamp
        .map(Timestamp::as_millisecond)
        .map_err(|_| TimeError::Invalid)
}

fn parse_epoch_millis(text: &str) -> Result<i64, TimeError> {
    let millis: i64 = text.parse().map_err(|_| TimeError::Invalid)?;

    if PLAUSIBLE_SECONDS.contains(&millis) {
        return Err(TimeError::InSeconds(millis));
    }
    if Timestamp::from_millisecond(millis).is_err() {
        return Err(TimeError::OutOfRange(millis));
    }
    Ok(millis)
}

/// Rewrites an offset that follows a space, as Git and many logs print it, in the form of RFC 3339.
fn attach_offset(text: &str) -> String {
    match text.rsplit_once(' ') {
        Some((time, "UTC" | "utc" | "GMT" | "Z")) => format!("{time}Z"),
        Some((time, offset)) if offset.starts_with(['+', '-']) => format!("{time}{offset}"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_dates_times_and_epoch_millis() {
        for (text, millis) in [
            ("1970-01-01", 0),
            ("@1234", 1234),
            ("2026-11-24T10:00:00.250Z", 1_795_514_400_250),
            ("2026-11-24T11:00:00.25+01:00", 1_795_514_400_250),
            ("2026-11-24 10:00", 1_795_514_400_000),
            ("2026-11-24 11:00:00 +0100", 1_795_514_400_000),
            ("2026-11-24 05:00 -05:00", 1_795_514_400_000),
            (" 2026-11-24 10:00:00 UTC ", 1_795_514_400_000),
            ("2024-02-29T00:00:00Z", 1_709_164_800_000),
        ] {
            assert_eq!(parse_time(text), Ok(millis), "{text}");
        }
    }

    #[test]
    fn rejects_what_could_mean_another_time() {
        for text in [
            "",
            "12",
            "2026-13-01",
            "2026-11-24T25:00",
            "x",
            "@",
            "2026-02-31",
            "20261124",
            "2026-11-24T10:00Zx",
            "02:00:00",
            "01/02/2026",
            "2026-11-24 +0100",
            "2026-11-24 10:00 CST",
            "2026-11-24 10:00 PM",
        ] {
            assert_eq!(parse_time(text), Err(TimeError::Invalid), "{text}");
        }

        assert_eq!(
            parse_time("@1795514400"),
            Err(TimeError::InSeconds(1_795_514_400))
        );
        assert_eq!(
            parse_time("@1795514400000000"),
            Err(TimeError::OutOfRange(1_795_514_400_000_000))
        );
    }
}
