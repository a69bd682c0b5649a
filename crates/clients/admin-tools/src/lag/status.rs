//! Classifies how a group copes with its lag.

use super::{LagReport, TrendState};
use serde::Serialize;

/// A group whose time lag is at least this many seconds needs attention, whatever its trend.
const FAR_BEHIND_SECONDS: f64 = 300.0;

/// How a group copes with its lag. The best sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LagStatus {
    /// The group has read everything in all of its partitions.
    CaughtUp,
    /// The unread records were written very recently.
    KeepingUp,
    /// All unread records follow the start of an open transaction.
    Waiting,
    /// The lag is shrinking.
    CatchingUp,
    /// The lag is neither growing nor shrinking.
    Steady,
    /// The group has lag and no consumer.
    Abandoned,
    /// The lag in some partitions is unknown.
    Incomplete,
    /// The time lag is five minutes or more, and no trend says more.
    FarBehind,
    /// The lag is growing.
    FallingBehind,
    /// An open transaction has kept the group from reading on in some partition for minutes.
    Blocked,
    /// The group has members and lag, but its committed offsets do not change.
    Stalled,
}

impl LagReport {
    /// Returns whether the time lag is so long that the group needs attention, whatever its status.
    #[must_use]
    pub fn is_far_behind(&self) -> bool {
        self.total
            .seconds
            .is_some_and(|seconds| seconds >= FAR_BEHIND_SECONDS)
    }

    /// Returns the status of a group in `group_state`, such as `Empty`, or `None` if too little is known.
    pub(super) fn classify(&self, group_state: &str) -> Option<LagStatus> {
        let total = &self.total;
        let trend = self.trend.as_ref().map(|trend| trend.state);
        // Only a trend shows whether a consumer that is not a member commits.
        let is_empty_without_trend = trend.is_none() && group_state.eq_ignore_ascii_case("empty");

        // The totals take precedence over a good trend, because an older coordinator ignores what they lack.
        match trend.unwrap_or(TrendState::Unknown) {
            TrendState::Stalled => Some(LagStatus::Stalled),
            TrendState::Blocked => Some(LagStatus::Blocked),
            TrendState::Abandoned => Some(LagStatus::Abandoned),
            _ if is_empty_without_trend && total.has_records() => Some(LagStatus::Abandoned),
            _ if total.unreachable > 0 => Some(LagStatus::Incomplete),
            _ if total.records == Some(0) => match total.in_transactions {
                Some(1..) => Some(LagStatus::Waiting),
                Some(0) | None => Some(LagStatus::CaughtUp),
            },
            TrendState::KeepingUp => Some(LagStatus::KeepingUp),
            TrendState::CatchingUp => Some(LagStatus::CatchingUp),
            TrendState::FallingBehind => Some(LagStatus::FallingBehind),
            _ if self.is_far_behind() => Some(LagStatus::FarBehind),
            TrendState::Steady => Some(LagStatus::Steady),
            TrendState::CaughtUp | TrendState::Waiting | TrendState::Unknown => None,
        }
    }
}
