//! Parses and formats times: RFC 3339, or `@` followed by milliseconds since the Unix epoch.

use jiff::Timestamp;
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

/// Parses a time as [`user_input::time::parse_time`] does, for callers that have their own error message.
pub fn parse_millis(text: &str) -> Option<i64> {
    user_input::time::parse_time(text).ok()
}

/// Parses a duration as [`user_input::units::parse_duration`] does, for callers that have their own error message.
pub fn parse_duration_millis(text: &str) -> Option<i64> {
    user_input::units::parse_duration(text).ok()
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
    fn formatted_times_round_trip() {
        for millis in [
            0,
            -1,
            1_795_514_400_250,
            1_709_164_799_999,
            253_402_207_200_000,
        ] {
            if millis >= 0 {
                assert_eq!(parse_millis(&format_millis(millis)), Some(millis));
            }
        }
        assert_eq!(format_millis(-1), "1969-12-31T23:59:59.999Z");
    }
}
