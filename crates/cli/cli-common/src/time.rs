//! Parses and formats times: RFC 3339, or `@` followed by milliseconds since the Unix epoch.

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{Span, SpanRelativeTo, Timestamp};
use std::time::SystemTime;

/// Returns the current time in milliseconds since the Unix epoch.
#[expect(
    clippy::disallowed_methods,
    reason = "records and snapshots need real wall-clock timestamps"
)]
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}

/// Parses `2026-11-24`, `2026-11-24T10:00`, `2026-11-24T10:00:00.250Z`, `...+01:00` or `@1795514400000` as milliseconds
/// since 1970. A time without an offset is UTC.
pub fn parse_millis(text: &str) -> Option<i64> {
    if let Some(millis) = text.strip_prefix('@') {
        return millis.parse().ok();
    }

    // Reject two forms that ISO 8601 allows: a date without dashes (20261124), which could be mistaken for a record
    // offset, and a time zone name in brackets, which would be ignored.
    if text.get(4..5) != Some("-") || text.contains('[') {
        return None;
    }

    let timestamp = match text.parse::<Timestamp>() {
        Ok(timestamp) => timestamp,
        Err(_) => {
            let without_offset: DateTime = text.parse().ok()?;
            Offset::UTC.to_timestamp(without_offset).ok()?
        }
    };
    Some(timestamp.as_millisecond())
}

/// Parses `90s`, `15m`, `2h`, `7d`, or ISO 8601's `P1DT2H3M4S` as milliseconds.
pub fn parse_duration_millis(text: &str) -> Option<i64> {
    let span: Span = text.parse().ok()?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;

    i64::try_from(duration.as_millis())
        .ok()
        .filter(|millis| *millis >= 0)
}

/// Formats milliseconds since 1970 as RFC 3339 in UTC, or as `@MILLIS` if the year is out of range.
pub fn format_millis(millis: i64) -> String {
    Timestamp::from_millisecond(millis)
        .map_or_else(|_| format!("@{millis}"), |time| format!("{time:.3}"))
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
            ("2024-02-29T00:00:00Z", 1_709_164_800_000),
        ] {
            assert_eq!(parse_millis(text), Some(millis), "{text}");
        }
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
        ] {
            assert_eq!(parse_millis(text), None, "{text}");
        }
    }

    #[test]
    fn parses_durations() {
        for (text, millis) in [
            ("90s", 90_000),
            ("1h30m", 5_400_000),
            ("7d", 604_800_000),
            ("PT10S", 10_000),
            ("P1DT2H", 93_600_000),
        ] {
            assert_eq!(parse_duration_millis(text), Some(millis), "{text}");
        }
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
        ] {
            assert_eq!(parse_duration_millis(text), None, "{text}");
        }
    }

    #[test]
    fn formatted_times_round_trip() {
        for millis in [
            0,
            -1,
            1_795_514_400_250,
            1_709_164_799_999,
            253_402_300_799_999,
        ] {
            if millis >= 0 {
                assert_eq!(parse_millis(&format_millis(millis)), Some(millis));
            }
        }
        assert_eq!(format_millis(-1), "1969-12-31T23:59:59.999Z");
    }
}
