//! Derives a group's lag trend from the last few minutes of samples, and from its committed offsets.
//!
//! Only committed offsets show whether a group is stalled. Time lag does not: a group that works through records which
//! were written in one burst has a time lag that grows by one second per second, like a group that consumes nothing.

use crate::progress::{ConsumerActivity, STALLED_AFTER_MS};
use crate::total::{LagMeasurement, TotalLag};

/// Number of recent per-minute samples used.
const WINDOW_MINUTES: usize = 10;
/// Minimum number of samples needed to report a trend.
const MIN_SAMPLES: usize = 3;
/// A group counts as keeping up if its oldest unread record is less than this many milliseconds old. The threshold
/// allows for the delays caused by batching and by committing offsets.
const KEEPING_UP_MAX_LAG_MS: u64 = 10_000;
/// Lag counts as steady if it changes by less than this fraction per minute.
const STEADY_MAX_CHANGE_PER_MINUTE: f64 = 0.002;
/// A group counts as falling behind if its time lag grows by at least this many seconds per minute.
const FALLING_BEHIND_MIN_SECS_PER_MINUTE: f64 = 0.5;
/// Longest catch-up estimate that is reported, in seconds. Estimates beyond a month are meaningless.
const MAX_CATCH_UP_SECS: f64 = 31.0 * 24.0 * 3600.0;

/// The direction and rate of change of a group's lag.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LagTrend {
    /// The direction.
    pub direction: TrendDirection,
    /// Growth of the record lag per minute. Negative if it is shrinking.
    pub records_per_minute: f64,
    /// Growth of the time lag, in seconds per minute.
    pub lag_seconds_per_minute: f64,
}

/// The direction of a lag trend.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TrendDirection {
    /// Too few samples.
    Unknown,
    /// The lag in some partitions is unknown, because their leaders are unavailable.
    Incomplete {
        /// The number of those partitions.
        partitions: usize,
    },
    /// Nothing is left to read.
    CaughtUp,
    /// All unread records follow the start of an open transaction.
    Waiting,
    /// An open transaction keeps the group from reading on in some partition.
    Blocked {
        /// For how many seconds this has been observed.
        seconds: f64,
    },
    /// The unread records were written very recently.
    KeepingUp,
    /// The lag is shrinking.
    CatchingUp {
        /// Estimated seconds until the lag reaches zero at the current rate.
        seconds: f64,
    },
    /// The lag is neither growing nor shrinking.
    Steady,
    /// The group is slow: its lag is growing, but it is not stalled.
    FallingBehind,
    /// The group has members and lag, but its committed offsets do not change.
    Stalled {
        /// For how many seconds this has been observed.
        seconds: f64,
    },
    /// The group has lag and no members, and does not keep committing progress. A consumer that assigns itself
    /// partitions is not a member, but commits.
    Abandoned,
}

impl TrendDirection {
    /// Returns the direction if the group's current state determines it, whatever its earlier samples are.
    fn of_current_state(
        total: &TotalLag,
        activity: ConsumerActivity,
        transaction_wait_ms: i64,
    ) -> Option<TrendDirection> {
        let has_lag = total.lag.records.is_some_and(|records| records > 0);
        if has_lag && !activity.has_consumers {
            return Some(TrendDirection::Abandoned);
        }
        // Only committed offsets show a stall. The time lag also grows by one second per second while a
        // group works through records that were written in one burst.
        if activity.lagging_without_progress_ms >= STALLED_AFTER_MS {
            let seconds = activity.lagging_without_progress_ms as f64 / 1e3;
            return Some(TrendDirection::Stalled { seconds });
        }
        if transaction_wait_ms >= STALLED_AFTER_MS {
            let seconds = transaction_wait_ms as f64 / 1e3;
            return Some(TrendDirection::Blocked { seconds });
        }
        if total.unreachable_partitions > 0 {
            let partitions = total.unreachable_partitions;
            return Some(TrendDirection::Incomplete { partitions });
        }

        match total.lag.records {
            Some(0) if total.unstable_offsets > 0 => Some(TrendDirection::Waiting),
            Some(0) => Some(TrendDirection::CaughtUp),
            Some(_) | None => None,
        }
    }

    /// Classifies the lag of a group that consumes. The slopes are per minute, and `None` if there are too few samples.
    fn of_slopes(
        current: LagMeasurement,
        records_slope: Option<f64>,
        seconds_slope: Option<f64>,
    ) -> TrendDirection {
        let Some(lag_records) = current.records.map(|records| records as f64) else {
            return TrendDirection::Unknown;
        };
        if let Some(time_lag_ms) = current.time_lag_ms
            && time_lag_ms < KEEPING_UP_MAX_LAG_MS
        {
            return TrendDirection::KeepingUp;
        }

        let Some(records_slope) = records_slope else {
            return TrendDirection::Unknown;
        };
        let steady_slope_max = lag_records * STEADY_MAX_CHANGE_PER_MINUTE;
        if -records_slope > steady_slope_max {
            let seconds = lag_records / -records_slope * 60.0;
            if seconds > MAX_CATCH_UP_SECS {
                return TrendDirection::Steady;
            }
            return TrendDirection::CatchingUp { seconds };
        }

        let is_growing = match seconds_slope {
            Some(seconds_slope) => seconds_slope >= FALLING_BEHIND_MIN_SECS_PER_MINUTE,
            None => records_slope > steady_slope_max,
        };
        if is_growing {
            TrendDirection::FallingBehind
        } else {
            TrendDirection::Steady
        }
    }

    /// Returns the name used in lag reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            TrendDirection::Unknown | TrendDirection::Incomplete { .. } => "unknown",
            TrendDirection::Waiting => "waiting",
            TrendDirection::Blocked { .. } => "blocked",
            TrendDirection::CaughtUp => "caught_up",
            TrendDirection::KeepingUp => "keeping_up",
            TrendDirection::CatchingUp { .. } => "catching_up",
            TrendDirection::Steady => "steady",
            TrendDirection::FallingBehind => "falling_behind",
            TrendDirection::Stalled { .. } => "stalled",
            TrendDirection::Abandoned => "abandoned",
        }
    }
}

impl LagTrend {
    /// Computes the trend from (minute, lag) samples, oldest first, and from the group's current lag and activity.
    /// `transaction_wait_ms` is the longest time for which one of its partitions has waited for an open transaction.
    pub(crate) fn new(
        samples: impl DoubleEndedIterator<Item = (i64, LagMeasurement)>,
        current: &TotalLag,
        activity: ConsumerActivity,
        transaction_wait_ms: i64,
    ) -> LagTrend {
        let mut window: Vec<(i64, LagMeasurement)> = samples.rev().take(WINDOW_MINUTES).collect();
        window.reverse();

        let record_lags = window
            .iter()
            .filter_map(|(minute, lag)| Some((*minute, lag.records? as f64)));
        let records_slope = least_squares_slope(record_lags);

        let time_lags = window
            .iter()
            .filter_map(|(minute, lag)| Some((*minute, lag.time_lag_ms? as f64 / 1e3)));
        let seconds_slope = least_squares_slope(time_lags);

        let direction = TrendDirection::of_current_state(current, activity, transaction_wait_ms)
            .unwrap_or_else(|| {
                TrendDirection::of_slopes(current.lag, records_slope, seconds_slope)
            });
        LagTrend {
            direction,
            records_per_minute: records_slope.unwrap_or(0.0),
            lag_seconds_per_minute: seconds_slope.unwrap_or(0.0),
        }
    }

    /// Describes the trend as a phrase that can follow the group's name, such as "will catch up in about 12 minutes".
    #[must_use]
    pub fn describe(&self) -> String {
        match self.direction {
            TrendDirection::Unknown => "has no trend yet".to_owned(),
            TrendDirection::Incomplete { partitions } => {
                let plural_suffix = if partitions == 1 { "" } else { "s" };
                format!("has an unknown lag in {partitions} partition{plural_suffix}")
            }
            TrendDirection::CaughtUp => "is caught up".to_owned(),
            TrendDirection::Waiting => "is waiting for an open transaction".to_owned(),
            TrendDirection::Blocked { seconds } => {
                format!(
                    "has been blocked by an open transaction for {}",
                    format_duration(seconds)
                )
            }
            TrendDirection::KeepingUp => "is keeping up".to_owned(),
            TrendDirection::CatchingUp { seconds } => {
                format!("will catch up in about {}", format_duration(seconds))
            }
            TrendDirection::Steady => "has a steady lag".to_owned(),
            TrendDirection::FallingBehind
                if self.lag_seconds_per_minute >= FALLING_BEHIND_MIN_SECS_PER_MINUTE =>
            {
                format!(
                    "is falling behind by {:.0} s per minute",
                    self.lag_seconds_per_minute
                )
            }
            TrendDirection::FallingBehind => {
                format!(
                    "is falling behind by {:.0} records per minute",
                    self.records_per_minute
                )
            }
            TrendDirection::Stalled { seconds } => {
                format!(
                    "is stalled: it has committed no progress for {}",
                    format_duration(seconds)
                )
            }
            TrendDirection::Abandoned => "has no members".to_owned(),
        }
    }
}

/// Formats a duration for display, using the largest suitable unit.
#[must_use]
pub fn format_duration(seconds: f64) -> String {
    let units = [("day", 86_400.0), ("hour", 3_600.0), ("minute", 60.0)];
    let (name, length) = units
        .into_iter()
        .find(|(_, length)| seconds >= 1.5 * length)
        .unwrap_or(("second", 1.0));
    let count = (seconds / length).round().max(1.0);
    format!("{count:.0} {name}{}", if count == 1.0 { "" } else { "s" })
}

/// Returns the least-squares slope per minute, or `None` if there are too few points.
fn least_squares_slope(points: impl Iterator<Item = (i64, f64)>) -> Option<f64> {
    let points: Vec<(i64, f64)> = points.collect();
    if points.len() < MIN_SAMPLES {
        return None;
    }

    let (first_minute, _) = points[0];
    let count = points.len() as f64;
    let mut mean_minute = 0.0;
    let mut mean_lag = 0.0;
    for (minute, lag) in &points {
        mean_minute += (minute - first_minute) as f64 / count;
        mean_lag += lag / count;
    }

    let mut covariance = 0.0;
    let mut variance = 0.0;
    for (minute, lag) in &points {
        let deviation = (minute - first_minute) as f64 - mean_minute;
        covariance += deviation * (lag - mean_lag);
        variance += deviation * deviation;
    }

    (variance > 0.0).then(|| covariance / variance)
}

#[cfg(test)]
mod tests {
    use super::{LagMeasurement, LagTrend, TotalLag, format_duration};
    use crate::progress::CommitProgress;
    use types::Timestamp;

    fn total(position: u64, lag: LagMeasurement) -> TotalLag {
        TotalLag {
            lag,
            position,
            ..TotalLag::default()
        }
    }

    /// A value as (initial value, change per minute).
    type Linear = (i64, i64);

    /// Returns the description of the trend after `minutes` samples of the record lag, the time lag in seconds and the
    /// committed offset.
    fn trend_after(
        minutes: i64,
        has_members: bool,
        [records, seconds, committed]: [Linear; 3],
    ) -> String {
        let at = |(from, by): Linear, minute: i64| u64::try_from(from + by * minute).ok();
        let lag = |minute: i64| LagMeasurement {
            records: at(records, minute),
            time_lag_ms: at(seconds, minute).map(|seconds| seconds * 1_000),
        };
        let mut progress = CommitProgress::default();
        for minute in 0..minutes {
            progress.observe(
                Timestamp(minute * 60_000),
                &total(at(committed, minute).unwrap(), lag(minute)),
                has_members,
            );
        }
        let activity = progress.activity(Timestamp((minutes - 1) * 60_000));
        LagTrend::new(
            (0..minutes).map(|minute| (minute, lag(minute))),
            &total(0, lag(minutes - 1)),
            activity,
            0,
        )
        .describe()
    }

    /// Returns the description of the trend after ten minutes in which the group has members and commits.
    fn trend_text(records: Linear, seconds: Linear) -> String {
        trend_after(10, true, [records, seconds, (0, 100)])
    }

    #[test]
    fn trend_text_describes_each_direction() {
        assert_eq!(
            trend_text((2_100, -100), (600, -10)),
            "will catch up in about 12 minutes"
        );
        assert_eq!(
            trend_text((1_000, 50), (60, 3)),
            "is falling behind by 3 s per minute"
        );
        assert_eq!(trend_text((1_000, 0), (60, 0)), "has a steady lag");
        assert_eq!(trend_text((0, 0), (0, 0)), "is caught up");
        assert_eq!(trend_text((500, 10), (3, 0)), "is keeping up");
        assert_eq!(
            trend_text((500, 10), (-1, 0)),
            "is falling behind by 10 records per minute",
            "without a time lag, the trend should use records"
        );
        assert_eq!(
            trend_after(2, true, [(9, 0), (99, 0), (0, 0)]),
            "has no trend yet"
        );
    }

    /// Regression test: a group was called stalled whenever its time lag grew about as fast as the clock.
    #[test]
    fn group_that_commits_is_not_stalled() {
        assert_eq!(
            trend_text((2_100, -100), (10_800, 60)),
            "will catch up in about 12 minutes"
        );
        assert_eq!(
            trend_text((1_000, 5_000), (60, 59)),
            "is falling behind by 59 s per minute"
        );
    }

    #[test]
    fn group_with_lag_and_no_committed_progress_is_stalled_whatever_its_time_lag() {
        for seconds in [(60, 60), (3_600, 0), (0, 0), (-1, 0)] {
            let text = trend_after(10, true, [(1_000, 0), seconds, (7, 0)]);
            assert_eq!(
                text, "is stalled: it has committed no progress for 9 minutes",
                "{seconds:?}"
            );
        }
        assert_eq!(
            trend_after(10, true, [(0, 0), (0, 0), (7, 0)]),
            "is caught up"
        );
    }

    #[test]
    fn group_without_members_is_abandoned_unless_it_commits() {
        assert_eq!(
            trend_after(1, false, [(5, 0), (60, 60), (7, 0)]),
            "has no members"
        );
        assert_eq!(
            trend_after(10, false, [(5, 0), (3, 0), (7, 100)]),
            "is keeping up"
        );
        assert_eq!(
            trend_after(1, false, [(0, 0), (0, 0), (7, 0)]),
            "is caught up"
        );
    }

    #[test]
    fn idle_time_without_lag_does_not_count_as_stalled() {
        let mut progress = CommitProgress::default();
        for (time_ms, records) in [(0, 0), (600_000, 1)] {
            let lag = LagMeasurement {
                records: Some(records),
                time_lag_ms: None,
            };
            progress.observe(Timestamp(time_ms), &total(7, lag), true);
        }
        assert_eq!(
            progress
                .activity(Timestamp(600_000))
                .lagging_without_progress_ms,
            0
        );
    }

    #[test]
    fn durations_use_the_largest_suitable_unit() {
        let cases = [
            (0.2, "1 second"),
            (80.0, "80 seconds"),
            (720.0, "12 minutes"),
            (7_200.0, "2 hours"),
            (2e5, "2 days"),
        ];
        assert_eq!(
            cases.map(|(seconds, _)| format_duration(seconds)),
            cases.map(|(_, text)| text)
        );
    }
}
