//! Places in partitions as people write them: where to begin to read, up to where to delete, what to look up.

use cli_common::output::Failure;
use cli_common::time::{now_millis, parse_duration_millis, parse_millis};
use client::{Client, Isolation, Start};

/// The forms, for helps and errors.
pub(crate) const FORMS: &str = "earliest, latest, an offset, -N for the last N of each partition, a duration back such as \
                                1h, or a time such as 2026-11-24T10:00Z or @1795514400000";

/// A place in every partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    At(Start),
    /// This many before the end.
    Last(i64),
    /// The first record of the last so many milliseconds.
    Ago(i64),
}

/// Reads one of the [`FORMS`], or what other tools call it.
pub(crate) fn position(text: &str) -> Result<Position, String> {
    match text {
        "earliest" | "beginning" | "start" | "oldest" => return Ok(Position::At(Start::Earliest)),
        "latest" | "end" | "newest" => return Ok(Position::At(Start::Latest)),
        _ => {}
    }
    match text.parse::<i64>() {
        Ok(offset @ 0..) => return Ok(Position::At(Start::Offset(offset))),
        Ok(last) => return Ok(Position::Last(last.saturating_neg())),
        Err(_) => {}
    }
    // `s@` is kcat's, a leading minus the duration back of rpk.
    let time = text.strip_prefix("s@").map(|millis| format!("@{millis}"));
    if let Some(millis) = parse_millis(time.as_deref().unwrap_or(text)) {
        return Ok(Position::At(Start::Timestamp(millis)));
    }
    let back = text.strip_prefix("@-").or_else(|| text.strip_prefix('-')).unwrap_or(text);
    parse_duration_millis(back).map(Position::Ago).ok_or_else(|| format!("expected one of: {FORMS}"))
}

/// So many milliseconds ago; times before 1970 have other meanings for a broker.
fn before(millis: i64) -> Start {
    Start::Timestamp(now_millis().saturating_sub(millis).max(0))
}

impl Position {
    /// The place for partitions whose range is not known; none for one that is counted from the end.
    pub(crate) fn everywhere(self) -> Option<Start> {
        match self {
            Position::At(start) => Some(start),
            Position::Ago(millis) => Some(before(millis)),
            Position::Last(_) => None,
        }
    }

    /// Where it is in a partition from `start` to `end`, and a note when that is not where it was wanted: records that
    /// are gone already cannot be read, and beyond the end a broker knows no offset.
    pub(crate) fn in_range(self, start: i64, end: i64) -> (Start, Option<String>) {
        match self {
            Position::Last(count) => (Start::Offset((end - count).max(start)), None),
            Position::Ago(millis) => (before(millis), None),
            Position::At(Start::Offset(offset)) if offset < start => {
                (Start::Offset(start), Some(format!("begins at {start}, after {offset}")))
            }
            Position::At(Start::Offset(offset)) if offset > end => {
                (Start::Offset(end), Some(format!("ends at {end}, before {offset}")))
            }
            Position::At(from) => (from, None),
        }
    }

    /// The offset that it stands for in a partition, between its log start and its end. Says so where the wanted one is
    /// outside of that.
    pub(crate) async fn offset(self, client: &Client, topic: &str, partition: i32) -> Result<i64, Failure> {
        let isolation = Isolation::ReadUncommitted;
        let (start, end) = client.offset_range(topic, partition, isolation).await?;
        let (found, beside) = self.in_range(start, end);
        if let Some(what) = beside {
            eprintln!("thalweg: {topic}-{partition} {what}");
        }
        Ok(match found {
            Start::Earliest => start,
            Start::Latest => end,
            Start::Offset(offset) => offset,
            // A partition without a record of that time or later is wanted at its end.
            Start::Timestamp(millis) => match client.list_offset(topic, partition, millis, isolation).await?.0 {
                -1 => end,
                found => found.clamp(start, end),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_read_as_people_and_other_tools_write_them() {
        assert_eq!(position("earliest"), Ok(Position::At(Start::Earliest)));
        assert_eq!(position("end"), Ok(Position::At(Start::Latest)));
        assert_eq!(position("17"), Ok(Position::At(Start::Offset(17))));
        assert_eq!(position("-5"), Ok(Position::Last(5)));
        assert_eq!(position("@17"), Ok(Position::At(Start::Timestamp(17))));
        assert_eq!(position("s@17"), Ok(Position::At(Start::Timestamp(17))));
        assert_eq!(position("2026-11-24T10:00Z"), Ok(Position::At(Start::Timestamp(1_795_514_400_000))));
        for hour in ["1h", "-1h", "@-1h", "PT1H", "60m"] {
            assert_eq!(position(hour), Ok(Position::Ago(3_600_000)), "{hour}");
        }
        assert!(position("yesterday").is_err());
    }

    #[test]
    fn a_place_beside_the_partition_is_told() {
        let at = |offset| Position::At(Start::Offset(offset)).in_range(3, 7);
        assert_eq!(at(2), (Start::Offset(3), Some("begins at 3, after 2".to_owned())));
        assert_eq!(at(3), (Start::Offset(3), None));
        assert_eq!(at(7), (Start::Offset(7), None), "the next record's");
        assert_eq!(at(99), (Start::Offset(7), Some("ends at 7, before 99".to_owned())));
        assert_eq!(Position::Last(9).in_range(3, 7), (Start::Offset(3), None));
    }
}
