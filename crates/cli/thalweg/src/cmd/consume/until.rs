//! Where `consume` stops in each partition.

use crate::invalid_value::InvalidValue;
use crate::position::{OffsetPosition, parse_position};
use cli_common::time::{now_ms, parse_duration_millis};
use client::Start;

/// The value of `--until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    Position(OffsetPosition),
    MillisFromNow(i64),
}

pub(super) fn parse_until(text: &str) -> Result<Until, InvalidValue> {
    let Some(duration) = text.strip_prefix('+') else {
        return Ok(Until::Position(parse_position(text)?));
    };
    parse_duration_millis(duration)
        .map(Until::MillisFromNow)
        .ok_or(InvalidValue::StopPosition)
}

/// The first position that is not printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopPosition {
    Never,
    /// This many offsets before the partition's current end.
    BeforeEnd(i64),
    Offset(i64),
    /// The first record whose timestamp is at least this many milliseconds since the Unix epoch.
    Timestamp(i64),
}

impl StopPosition {
    /// Converts the options to a position. A relative time becomes the same absolute time for all partitions.
    pub(super) fn new(until: Option<Until>, follow: bool) -> StopPosition {
        match until {
            None if follow => StopPosition::Never,
            None => StopPosition::BeforeEnd(0),
            Some(Until::MillisFromNow(millis)) => {
                StopPosition::Timestamp(now_ms().saturating_add(millis))
            }
            Some(Until::Position(position)) => match position {
                OffsetPosition::At(Start::Earliest) => StopPosition::Offset(0),
                OffsetPosition::At(Start::Latest) => StopPosition::BeforeEnd(0),
                OffsetPosition::At(Start::Offset(offset)) => StopPosition::Offset(offset),
                OffsetPosition::At(Start::Timestamp(millis)) => StopPosition::Timestamp(millis),
                OffsetPosition::MillisAgo(millis) => {
                    StopPosition::Timestamp(now_ms().saturating_sub(millis))
                }
                OffsetPosition::BeforeEnd(count) => StopPosition::BeforeEnd(count),
            },
        }
    }

    /// Returns the offset at which to stop at the latest in a partition that currently ends at `end`. If `waits` is
    /// true, the result may lie beyond the end.
    pub(super) fn end_offset(self, end: i64, waits: bool) -> i64 {
        let limit = if waits { i64::MAX } else { end };
        match self {
            StopPosition::Never => i64::MAX,
            StopPosition::BeforeEnd(count) => end.saturating_sub(count),
            StopPosition::Offset(offset) => offset.min(limit),
            StopPosition::Timestamp(_) => limit,
        }
    }

    /// Returns whether a record with this timestamp ends its partition. The records are checked one by one, because
    /// ListOffsets can also find a transaction marker, whose timestamp is the time of the commit.
    pub(super) fn is_reached_by(self, timestamp_ms: i64) -> bool {
        matches!(self, StopPosition::Timestamp(stop_ms) if timestamp_ms >= stop_ms)
    }
}
