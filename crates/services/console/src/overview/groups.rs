//! Finds the consumer groups that need attention, and those with the most lag.

use super::notice::{Notice, Severity, format_thousands};
use crate::response::HttpError;
use crate::{UserContext, consumer_lag, timestamps};
use admin_tools::Count;
use admin_tools::lag::{self, Lag, LagReport, LagStatus, TrendState};
use futures_util::{StreamExt, stream};
use serde::Serialize;
use std::cmp::Reverse;

/// The maximum number of groups whose current lag is measured for one overview.
const MAX_MEASURED_GROUPS: usize = 50;
const MAX_CONCURRENT_MEASUREMENTS: usize = 8;
const MAX_NOTICES: usize = 100;
const MAX_TOP_GROUPS: usize = 8;

/// Why a group needs attention, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    Stalled,
    Blocked,
    Incomplete,
    Slow,
    FarBehind,
    Abandoned,
}

impl Problem {
    fn severity(self) -> Severity {
        match self {
            Problem::Stalled | Problem::Blocked => Severity::Error,
            Problem::Incomplete | Problem::Slow | Problem::FarBehind | Problem::Abandoned => {
                Severity::Warning
            }
        }
    }

    fn suggested_action(self) -> &'static str {
        match self {
            Problem::Stalled => "check the logs of its consumers",
            Problem::Blocked => {
                "find the transaction on the Transactions page, and end or abort it"
            }
            Problem::Incomplete => "check the brokers that hold its partitions",
            Problem::Slow => "add consumers, or check the partition with the most lag",
            Problem::FarBehind => "check the partition and the member with the most lag",
            Problem::Abandoned => {
                "start its application; deleting the group instead discards its committed offsets"
            }
        }
    }
}

#[derive(Serialize)]
pub(super) struct GroupsSummary {
    count: usize,
    lag: Lag,
    /// The groups with the most lag.
    top: Vec<Group>,
    omitted_notices: usize,
    without_time_lag: usize,
}

/// A group with its lag report, which is empty if the group has no committed offsets.
#[derive(Clone, Serialize)]
struct Group {
    id: String,
    state: String,
    lag: LagReport,
}

impl Group {
    /// Returns the sort key that puts the longest time lag first, and then the most records.
    fn lag_order(&self) -> Reverse<(i64, Option<u64>)> {
        let total = &self.lag.total;
        Reverse((total.seconds.unwrap_or(0.0) as i64, total.records))
    }

    /// Returns whether the group has a coordinator's sample that does not count its records yet.
    fn is_new(&self) -> bool {
        self.lag.trend.is_some() && self.lag.total.records.is_none()
    }

    fn problem(&self) -> Option<Problem> {
        match self.lag.status {
            Some(LagStatus::Stalled) => Some(Problem::Stalled),
            Some(LagStatus::Blocked) => Some(Problem::Blocked),
            Some(LagStatus::Incomplete) => Some(Problem::Incomplete),
            Some(LagStatus::FallingBehind) => Some(Problem::Slow),
            Some(LagStatus::Abandoned) => Some(Problem::Abandoned),
            Some(LagStatus::CaughtUp | LagStatus::KeepingUp | LagStatus::Waiting) => None,
            Some(LagStatus::CatchingUp | LagStatus::Steady | LagStatus::FarBehind) | None => {
                self.lag.is_far_behind().then_some(Problem::FarBehind)
            }
        }
    }

    fn notice(&self) -> Option<Notice> {
        let problem = self.problem()?;
        let status = match problem {
            Problem::Stalled | Problem::Blocked | Problem::Slow | Problem::FarBehind => {
                self.trend_text()
            }
            Problem::Abandoned => Some("has no members".to_owned()),
            Problem::Incomplete => {
                let partitions = format_count(self.lag.total.unreachable as u64, "partition");
                Some(format!("has an unknown lag in {partitions}"))
            }
        };

        let lag = self.format_lag().map(|lag| format!("has a lag of {lag}"));
        let clauses: Vec<String> = lag.into_iter().chain(status).collect();
        Some(Notice {
            severity: problem.severity(),
            subject: self.id.clone(),
            text: clauses.join(" and "),
            next: problem.suggested_action().to_owned(),
            page: format!("/groups/{}", self.id),
        })
    }

    /// Returns the coordinator's description of the lag trend, if the trend is known.
    fn trend_text(&self) -> Option<String> {
        let trend = self.lag.trend.as_ref()?;
        (trend.state != TrendState::Unknown).then(|| trend.text.clone())
    }

    /// Formats the lag, as in `up to 5,000 records (3 min behind)`. Returns `None` if no unread record is known.
    fn format_lag(&self) -> Option<String> {
        let total = &self.lag.total;
        let (bound, records) = match total.count() {
            Count::Unknown => return None,
            Count::Exact(records) => ("", records),
            Count::AtMost(records) => ("up to ", records),
            Count::AtLeast(records) => ("at least ", records),
            Count::About(records) => ("about ", records),
        };
        if records == 0 {
            return None;
        }

        let records = format!("{bound}{}", format_count(records, "record"));
        Some(match total.seconds {
            Some(seconds) => format!("{records} ({})", format_time_lag(seconds)),
            None => records,
        })
    }
}

fn format_count(count: u64, noun: &str) -> String {
    let plural_suffix = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural_suffix}", format_thousands(count))
}

fn format_time_lag(seconds: f64) -> String {
    match seconds as u64 {
        seconds @ ..60 => format!("{seconds} s behind"),
        seconds @ ..3_600 => format!("{} min behind", seconds / 60),
        seconds @ ..172_800 => format!("{} h {} min behind", seconds / 3_600, seconds % 3_600 / 60),
        seconds => format!("{} days behind", seconds / 86_400),
    }
}

/// Returns a notice for each group that needs attention, the most urgent first, and a summary of all groups.
pub(super) async fn notices_and_summary(
    ctx: &UserContext,
) -> Result<(Vec<Notice>, GroupsSummary), HttpError> {
    let mut groups = Vec::new();
    for (listed, lag) in consumer_lag::list_groups_with_lag(ctx).await? {
        groups.push(Group {
            id: listed.id,
            state: listed.state,
            lag: lag.unwrap_or_default(),
        });
    }

    measure_doubtful_groups(ctx, &mut groups).await;
    groups.sort_by_cached_key(Group::lag_order);

    let mut with_problem: Vec<&Group> = groups
        .iter()
        .filter(|group| group.problem().is_some())
        .collect();
    // The sort is stable, so groups with the same problem stay in the order of their lag.
    with_problem.sort_by_cached_key(|group| group.problem());

    let notices = with_problem
        .iter()
        .take(MAX_NOTICES)
        .filter_map(|group| group.notice())
        .collect();
    let omitted_notices = with_problem.len().saturating_sub(MAX_NOTICES);
    Ok((notices, summarize(&groups, omitted_notices)))
}

/// Summarizes `groups`, which are sorted by descending lag.
fn summarize(groups: &[Group], omitted_notices: usize) -> GroupsSummary {
    let lag = consumer_lag::total_of_groups(groups.iter().map(|group| group.lag.total));
    let top = groups
        .iter()
        .filter(|group| group.lag.total.records.is_some())
        .take(MAX_TOP_GROUPS);

    GroupsSummary {
        count: groups.len(),
        lag,
        top: top.cloned().collect(),
        omitted_notices,
        without_time_lag: groups
            .iter()
            .filter(|group| group.lag.total.lacks_time_lag())
            .count(),
    }
}

/// Updates the lag of the groups for which the listed lag could be misleading.
///
/// A coordinator's sample is up to a minute old: a stalled group may have committed since, and a new group's sample has
/// no topics. A lag computed from offsets has no time lag, and may consist of transaction markers.
async fn measure_doubtful_groups(ctx: &UserContext, groups: &mut [Group]) {
    let is_doubtful = |group: &&mut Group| {
        group.lag.total.lacks_time_lag() || group.problem().is_some() || group.is_new()
    };
    let mut doubtful: Vec<&mut Group> = groups.iter_mut().filter(is_doubtful).collect();
    doubtful.sort_by_cached_key(|group| (group.is_new(), group.problem(), group.lag_order()));

    let measurements: Vec<_> = doubtful
        .into_iter()
        .take(MAX_MEASURED_GROUPS)
        .map(|group| measure_lag(ctx, group))
        .collect();
    stream::iter(measurements)
        .buffer_unordered(MAX_CONCURRENT_MEASUREMENTS)
        .collect::<()>()
        .await;
}

async fn measure_lag(ctx: &UserContext, group: &mut Group) {
    let measure = async {
        let description = lag::describe_group(&ctx.admin, &group.id).await?;
        lag::current_lag(&ctx.admin, &description, timestamps::now_ms).await
    };

    match measure.await {
        Ok(current) => {
            // The overview shows no partitions, of which a group can have thousands.
            group.lag = LagReport {
                partitions: Vec::new(),
                recent: group.lag.recent.take(),
                ..current
            };
        }
        // The listed lag remains, for example if the user may list the group but not describe it.
        Err(error) => tracing::debug!(reason = %error, "failed to measure a group's lag"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Group, Problem};
    use admin_tools::lag::LagReport;
    use serde_json::{Value, json};

    fn group(state: &str, records: i64, seconds: f64, trend: Option<&str>) -> Group {
        group_with(
            state,
            json!({"topic": "t", "records": records, "seconds": seconds}),
            trend,
        )
    }

    fn group_with(state: &str, topic: Value, trend: Option<&str>) -> Group {
        let trend = trend.map(|state| json!({"state": state, "text": "has a trend"}));
        let lag = json!({"topics": Value::Array(vec![topic]), "trend": trend}).to_string();
        Group {
            id: "g".to_owned(),
            state: state.to_owned(),
            lag: LagReport::parse(lag.as_bytes(), state).unwrap(),
        }
    }

    #[test]
    fn group_with_unknown_or_blocked_records_needs_attention() {
        let text = |topic, trend| {
            group_with("Stable", topic, Some(trend))
                .notice()
                .map(|notice| notice.text)
        };
        let offline = |records| json!({"topic": "t", "records": records, "unreachable": 1});
        let held_back = || json!({"topic": "t", "records": 0, "in_transactions": 5_005});

        assert_eq!(
            text(offline(0), "unknown").unwrap(),
            "has an unknown lag in 1 partition"
        );
        assert_eq!(
            text(offline(33), "unknown").unwrap(),
            "has a lag of at least 33 records and has an unknown lag in 1 partition"
        );
        assert_eq!(text(held_back(), "blocked").unwrap(), "has a trend");
        assert_eq!(text(held_back(), "waiting"), None);
    }

    /// Regression test: a group with members was reported only if its trend was `falling_behind`.
    #[test]
    fn group_that_is_hours_behind_is_reported_whatever_its_trend() {
        let trends = [
            "unknown",
            "steady",
            "catching_up",
            "falling_behind",
            "stalled",
        ];
        for trend in trends.map(Some).into_iter().chain([None]) {
            assert!(
                group("Stable", 5, 10_860.0, trend).notice().is_some(),
                "{trend:?}"
            );
        }
        let notice = group("Stable", 5_000, 10_860.0, Some("unknown"))
            .notice()
            .unwrap();
        assert_eq!(notice.text, "has a lag of 5,000 records (3 h 1 min behind)");
    }

    #[test]
    fn problems_are_distinguished() {
        for (state, records, trend, expected) in [
            ("Stable", 5, Some("stalled"), Some(Problem::Stalled)),
            ("Stable", 5, Some("falling_behind"), Some(Problem::Slow)),
            ("Stable", 5, Some("catching_up"), None),
            ("Empty", 5, Some("abandoned"), Some(Problem::Abandoned)),
            ("Empty", 5, None, Some(Problem::Abandoned)),
            ("Empty", 0, None, None),
            // A consumer that assigns itself partitions is not a member.
            ("Empty", 5, Some("keeping_up"), None),
        ] {
            assert_eq!(
                group(state, records, 60.0, trend).problem(),
                expected,
                "{state} {records} {trend:?}"
            );
        }
    }
}
