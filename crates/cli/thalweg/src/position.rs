//! User-supplied positions in a partition: where to start consuming, how far to delete, or what to look up.

use cli_common::output::Failure;
use cli_common::time::now_ms;
use client::{Client, Isolation, Start};
use user_input::time::{TimeError, parse_time};
use user_input::units::{UnitError, parse_duration};

/// The accepted formats, for help and error messages.
pub(crate) const POSITION_FORMATS: &str = "earliest, latest, an offset, -N for the last N of each partition, a \
    duration ago such as 1h, or a time such as 2026-11-24T10:00Z or \
    @1795514400000";

/// The offset that ListOffsets returns if no record matches the timestamp.
const UNKNOWN_OFFSET: i64 = -1;

/// A position that the user specifies once and that is resolved to an offset in each partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetPosition {
    At(Start),
    /// The position that is the given number of offsets before the end of the partition.
    BeforeEnd(i64),
    /// The first record whose age is at most the given number of milliseconds.
    MillisAgo(i64),
}

/// The reason why text is not a position.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PositionError {
    #[error("a position cannot start with `+`; expected one of: {POSITION_FORMATS}")]
    RelativeToStart,
    #[error(transparent)]
    Time(TimeError),
    #[error(transparent)]
    Duration(UnitError),
    #[error("expected one of: {POSITION_FORMATS}")]
    UnknownFormat,
}

/// Parses a position in one of the [`POSITION_FORMATS`]. Also accepts the equivalent syntax of other Kafka tools, such
/// as kcat and rpk.
pub(crate) fn parse_position(text: &str) -> Result<OffsetPosition, PositionError> {
    let text = text.trim();
    match text.to_ascii_lowercase().as_str() {
        "earliest" | "beginning" | "start" | "oldest" => {
            return Ok(OffsetPosition::At(Start::Earliest));
        }
        "latest" | "end" | "newest" => return Ok(OffsetPosition::At(Start::Latest)),
        _ => {}
    }

    // In rpk, this form means an offset relative to the start.
    if text.starts_with('+') {
        return Err(PositionError::RelativeToStart);
    }

    match text.parse::<i64>() {
        Ok(offset @ 0..) => Ok(OffsetPosition::At(Start::Offset(offset))),
        Ok(negative) => Ok(OffsetPosition::BeforeEnd(negative.saturating_neg())),
        Err(_) => parse_time_position(text),
    }
}

/// Parses a position that is a point in time, or a duration before now.
fn parse_time_position(text: &str) -> Result<OffsetPosition, PositionError> {
    // kcat writes a timestamp as `s@<millis>`.
    let timestamp_ms = match text.strip_prefix("s@") {
        Some(millis) => parse_time(&format!("@{millis}")),
        None => parse_time(text),
    };
    match timestamp_ms {
        // Brokers give negative timestamps special meanings.
        Ok(millis) => return Ok(OffsetPosition::At(Start::Timestamp(millis.max(0)))),
        Err(TimeError::Invalid) => {}
        Err(error) => return Err(PositionError::Time(error)),
    }

    // rpk writes a duration with a leading minus sign.
    let duration = text
        .strip_prefix("@-")
        .or_else(|| text.strip_prefix('-'))
        .unwrap_or(text);
    match parse_duration(duration) {
        Ok(millis) => Ok(OffsetPosition::MillisAgo(millis)),
        Err(UnitError::InvalidDuration) => Err(PositionError::UnknownFormat),
        Err(error) => Err(PositionError::Duration(error)),
    }
}

/// Returns a start position for the time `millis` milliseconds ago. The timestamp is clamped to 0, because brokers give
/// negative timestamps special meanings.
fn start_from_millis_ago(millis: i64) -> Start {
    Start::Timestamp(now_ms().saturating_sub(millis).max(0))
}

impl OffsetPosition {
    /// Converts the position to a `Start` without looking up the partition's offsets. Returns `None` if the position is
    /// relative to the end of the partition, because that requires the end offset.
    pub(crate) fn to_absolute_start(self) -> Option<Start> {
        match self {
            OffsetPosition::At(start) => Some(start),
            OffsetPosition::MillisAgo(millis) => Some(start_from_millis_ago(millis)),
            OffsetPosition::BeforeEnd(_) => None,
        }
    }

    /// Resolves the position within a partition whose offsets range from `start` to `end`. If an explicit offset is
    /// outside that range, returns the nearest valid offset together with a warning message.
    pub(crate) fn resolve_in_range(self, start: i64, end: i64) -> (Start, Option<String>) {
        match self {
            OffsetPosition::BeforeEnd(count) => (Start::Offset((end - count).max(start)), None),
            OffsetPosition::MillisAgo(millis) => (start_from_millis_ago(millis), None),
            OffsetPosition::At(Start::Offset(offset)) if offset < start => (
                Start::Offset(start),
                Some(format!(
                    "starts at offset {start}, after the requested offset {offset}"
                )),
            ),
            OffsetPosition::At(Start::Offset(offset)) if offset > end => (
                Start::Offset(end),
                Some(format!(
                    "ends at offset {end}, before the requested offset {offset}"
                )),
            ),
            OffsetPosition::At(from) => (from, None),
        }
    }

    /// Resolves the position to an offset between the partition's log start and end offsets. Prints a warning if it had
    /// to be clamped.
    pub(crate) async fn offset(
        self,
        client: &Client,
        topic: &str,
        partition: i32,
    ) -> Result<i64, Failure> {
        let isolation = Isolation::ReadUncommitted;
        let (start, end) = client.offset_range(topic, partition, isolation).await?;
        let (position, warning) = self.resolve_in_range(start, end);
        if let Some(message) = warning {
            eprintln!("thalweg: {topic}-{partition} {message}");
        }

        Ok(match position {
            Start::Earliest => start,
            Start::Latest => end,
            Start::Offset(offset) => offset,
            Start::Timestamp(millis) => {
                let (offset, _) = client
                    .list_offset(topic, partition, millis, isolation)
                    .await?;
                clamp_listed_offset(offset, start, end)
            }
        })
    }
}

/// Limits the offset that ListOffsets returned for a time to the range from `start` to `end`.
fn clamp_listed_offset(offset: i64, start: i64, end: i64) -> i64 {
    // No record has a timestamp at or after the requested time.
    if offset == UNKNOWN_OFFSET {
        return end;
    }

    // The end can precede the start, if the topic was recreated between the two lookups. `clamp` would then panic.
    offset.max(start).min(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_positions_including_kcat_and_rpk_syntax() {
        assert_eq!(
            parse_position("earliest"),
            Ok(OffsetPosition::At(Start::Earliest))
        );
        assert_eq!(parse_position("end"), Ok(OffsetPosition::At(Start::Latest)));
        assert_eq!(
            parse_position("17"),
            Ok(OffsetPosition::At(Start::Offset(17)))
        );
        assert_eq!(parse_position("-5"), Ok(OffsetPosition::BeforeEnd(5)));
        assert_eq!(
            parse_position("@17"),
            Ok(OffsetPosition::At(Start::Timestamp(17)))
        );
        assert_eq!(
            parse_position("s@17"),
            Ok(OffsetPosition::At(Start::Timestamp(17)))
        );
        assert_eq!(
            parse_position("2026-11-24T10:00Z"),
            Ok(OffsetPosition::At(Start::Timestamp(1_795_514_400_000)))
        );
        for hour in ["1h", "-1h", "@-1h", "PT1H", "60m"] {
            assert_eq!(
                parse_position(hour),
                Ok(OffsetPosition::MillisAgo(3_600_000)),
                "{hour}"
            );
        }
        assert!(
            ["yesterday", "+5", "+1h", "@1795514400"]
                .iter()
                .all(|text| parse_position(text).is_err())
        );
    }

    /// Regression test: `topic trim --before 02:00:00` deleted everything up to two hours ago.
    #[test]
    fn text_with_two_meanings_is_rejected_with_the_reason() {
        for (text, reason) in [
            ("02:00:00", "time of day"),
            ("-02:00:00", "time of day"),
            ("1,000s", "comma"),
            ("s@1795514400", "@1795514400000"),
            ("@1795514400000000", "milliseconds"),
        ] {
            let error = parse_position(text).unwrap_err();
            assert!(error.to_string().contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn case_and_a_space_before_the_offset_do_not_matter() {
        for (text, usual) in [
            ("EARLIEST", "earliest"),
            ("7D", "7d"),
            ("2026-11-24 11:00:00 +0100", "2026-11-24T10:00Z"),
        ] {
            assert_eq!(
                parse_position(text).unwrap(),
                parse_position(usual).unwrap()
            );
        }
    }

    #[test]
    fn time_before_1970_is_clamped_to_zero() {
        assert_eq!(
            parse_position("1969-12-31T23:59Z"),
            Ok(OffsetPosition::At(Start::Timestamp(0)))
        );
    }

    #[test]
    fn listed_offset_is_clamped_even_if_the_start_exceeds_the_end() {
        assert_eq!(clamp_listed_offset(2, 3, 7), 3);
        assert_eq!(clamp_listed_offset(5, 3, 7), 5);
        assert_eq!(clamp_listed_offset(9, 3, 7), 7);
        assert_eq!(clamp_listed_offset(UNKNOWN_OFFSET, 3, 7), 7);
        assert_eq!(clamp_listed_offset(5, 7, 3), 3);
    }

    #[test]
    fn out_of_range_offset_is_clamped_with_a_warning() {
        let at = |offset| OffsetPosition::At(Start::Offset(offset)).resolve_in_range(3, 7);
        assert_eq!(
            at(2),
            (
                Start::Offset(3),
                Some("starts at offset 3, after the requested offset 2".to_owned())
            )
        );
        assert_eq!(at(3), (Start::Offset(3), None));
        assert_eq!(
            at(7),
            (Start::Offset(7), None),
            "the end offset should be in range"
        );
        assert_eq!(
            at(99),
            (
                Start::Offset(7),
                Some("ends at offset 7, before the requested offset 99".to_owned())
            )
        );
        assert_eq!(
            OffsetPosition::BeforeEnd(9).resolve_in_range(3, 7),
            (Start::Offset(3), None)
        );
    }
}
