//! Derives a group's lag trend from the last few minutes of samples.

/// Number of recent per-minute samples used.
const WINDOW_MINUTES: usize = 10;
/// Minimum number of samples needed to report a trend.
const MIN_SAMPLES: usize = 3;
/// A group counts as keeping up if its oldest unread record is less than this many milliseconds old. The threshold
/// allows for the delays caused by batching and by committing offsets.
const KEEPING_UP_MAX_LAG_MS: u64 = 10_000;
/// A group counts as stalled if its time lag grows by at least this many seconds per second of elapsed time.
const STALLED_MIN_LAG_GROWTH_RATE: f64 = 0.95;
/// Lag counts as steady if it changes by less than this fraction per minute.
const STEADY_MAX_CHANGE_PER_MINUTE: f64 = 0.002;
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
    /// Nothing is left to read.
    CaughtUp,
    /// The unread records were written very recently.
    KeepingUp,
    /// The lag is shrinking.
    CatchingUp {
        /// Estimated seconds until the lag reaches zero at the current rate.
        seconds: f64,
    },
    /// The lag is neither growing nor shrinking.
    Steady,
    /// The lag is growing.
    FallingBehind,
    /// The group is not consuming at all.
    Stalled,
}

impl TrendDirection {
    /// Returns the name used in lag reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            TrendDirection::Unknown => "unknown",
            TrendDirection::CaughtUp => "caught_up",
            TrendDirection::KeepingUp => "keeping_up",
            TrendDirection::CatchingUp { .. } => "catching_up",
            TrendDirection::Steady => "steady",
            TrendDirection::FallingBehind => "falling_behind",
            TrendDirection::Stalled => "not_reading",
        }
    }
}

impl LagTrend {
    /// Computes the trend from (minute, lag) samples, oldest first.
    #[must_use]
    pub fn from_samples(samples: impl DoubleEndedIterator<Item = (i64, LagMeasurement)>) -> LagTrend {
        let mut last: Vec<(i64, LagMeasurement)> = samples.rev().take(WINDOW_MINUTES).collect();
        last.reverse();
        let records = least_squares_slope(last.iter().filter_map(|(at, measure)| Some((*at, measure.records? as f64))));
        let seconds =
            least_squares_slope(last.iter().filter_map(|(at, measure)| Some((*at, measure.time_lag_ms? as f64 / 1e3))));
        let trend = |direction| LagTrend {
            direction,
            records_per_minute: records.unwrap_or(0.0),
            lag_seconds_per_minute: seconds.unwrap_or(0.0),
        };
        let newest = last.last().map(|(_, measure)| *measure).unwrap_or_default();
        let (Some(left), Some(by_records)) = (newest.records, records) else { return trend(TrendDirection::Unknown) };
        let by_clock = seconds.unwrap_or(0.0);
        trend(if left == 0 {
            TrendDirection::CaughtUp
        } else if newest.time_lag_ms.is_some_and(|waiting| waiting < KEEPING_UP_MAX_LAG_MS) {
            TrendDirection::KeepingUp
        } else if by_clock >= 60.0 * STALLED_MIN_LAG_GROWTH_RATE {
            TrendDirection::Stalled
        } else if -by_records > left as f64 * STEADY_MAX_CHANGE_PER_MINUTE {
            let seconds = left as f64 / -by_records * 60.0;
            if seconds > MAX_CATCH_UP_SECS { TrendDirection::Steady } else { TrendDirection::CatchingUp { seconds } }
        } else if by_clock >= 0.5 || (seconds.is_none() && by_records > left as f64 * STEADY_MAX_CHANGE_PER_MINUTE) {
            TrendDirection::FallingBehind
        } else {
            TrendDirection::Steady
        })
    }

    /// Describes the trend as a phrase that can follow the group's name, such as "will catch up in about 12 minutes".
    #[must_use]
    pub fn describe(&self) -> String {
        match self.direction {
            TrendDirection::Unknown => "has no trend yet".to_owned(),
            TrendDirection::CaughtUp => "is caught up".to_owned(),
            TrendDirection::KeepingUp => "is keeping up".to_owned(),
            TrendDirection::CatchingUp { seconds } => format!("will catch up in about {}", format_duration(seconds)),
            TrendDirection::Steady => "has a steady lag".to_owned(),
            TrendDirection::FallingBehind if self.lag_seconds_per_minute >= 0.5 => {
                format!("is falling behind by {:.0} s per minute", self.lag_seconds_per_minute)
            }
            TrendDirection::FallingBehind => {
                format!("is falling behind by {:.0} records per minute", self.records_per_minute)
            }
            TrendDirection::Stalled => "is stalled".to_owned(),
        }
    }
}

/// Formats a duration for display, using the largest suitable unit.
#[must_use]
pub fn format_duration(seconds: f64) -> String {
    let units = [("day", 86_400.0), ("hour", 3_600.0), ("minute", 60.0)];
    let (name, length) = units.into_iter().find(|(_, length)| seconds >= 1.5 * length).unwrap_or(("second", 1.0));
    let count = (seconds / length).round().max(1.0);
    format!("{count:.0} {name}{}", if count == 1.0 { "" } else { "s" })
}

/// Returns the least-squares slope per minute, or `None` if there are too few points.
fn least_squares_slope(points: impl Iterator<Item = (i64, f64)>) -> Option<f64> {
    let points: Vec<(i64, f64)> = points.collect();
    let first = points.first()?.0;
    let count = points.len() as f64;
    let at = |minute: i64| (minute - first) as f64;
    let (mean_at, mean) = points.iter().fold((0.0, 0.0), |sum, (m, n)| (sum.0 + at(*m) / count, sum.1 + n / count));
    let (above, below) = points.iter().fold((0.0, 0.0), |sum, (minute, number)| {
        let from_mean = at(*minute) - mean_at;
        (sum.0 + from_mean * (number - mean), sum.1 + from_mean * from_mean)
    });
    (points.len() >= MIN_SAMPLES && below > 0.0).then(|| above / below)
}

/// Record lag and time lag at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LagMeasurement {
    /// Number of unread records, or `None` if unknown.
    pub records: Option<u64>,
    /// Age of the first unread record, in ms.
    pub time_lag_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::{LagTrend, format_duration};
    use crate::trend::LagMeasurement;

    /// Returns the description of the trend for ten minutes of samples. `records` and `seconds` define the record lag
    /// and the time lag, each as (initial value, change per minute).
    fn trend_text(records: (i64, i64), seconds: (i64, i64)) -> String {
        let at = |(from, by): (i64, i64), minute: i64| u64::try_from(from + by * minute).ok();
        let sample = |minute: i64| {
            (
                minute,
                LagMeasurement { records: at(records, minute), time_lag_ms: at(seconds, minute).map(|s| s * 1_000) },
            )
        };
        LagTrend::from_samples((0..10).map(sample)).describe()
    }

    #[test]
    fn trend_text_describes_each_direction() {
        assert_eq!(trend_text((2_100, -100), (600, -10)), "will catch up in about 12 minutes");
        assert_eq!(trend_text((1_000, 50), (60, 3)), "is falling behind by 3 s per minute");
        assert_eq!(trend_text((1_000, 0), (60, 60)), "is stalled");
        assert_eq!(trend_text((1_000, 0), (60, 0)), "has a steady lag");
        assert_eq!(trend_text((0, 0), (0, 0)), "is caught up");
        assert_eq!(trend_text((500, 10), (3, 0)), "is keeping up");
        assert_eq!(
            trend_text((500, 10), (-1, 0)),
            "is falling behind by 10 records per minute",
            "without a time lag, the trend should use records"
        );
        let two = [(0, LagMeasurement { records: Some(9), time_lag_ms: Some(99_000) }); 2];
        assert_eq!(LagTrend::from_samples(two.into_iter()).describe(), "has no trend yet");
    }

    #[test]
    fn durations_use_the_largest_suitable_unit() {
        let cases =
            [(0.2, "1 second"), (80.0, "80 seconds"), (720.0, "12 minutes"), (7_200.0, "2 hours"), (2e5, "2 days")];
        assert_eq!(cases.map(|(seconds, _)| format_duration(seconds)), cases.map(|(_, text)| text));
    }
}
