//! Finds the consumer groups that need attention, and those with the most lag.

use super::notice::{Notice, Severity, format_thousands};
use crate::response::HttpError;
use crate::{UserContext, consumer_lag};
use futures_util::{StreamExt, stream};
use serde::Serialize;
use serde_json::Value;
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
    Slow,
    FarBehind,
    Abandoned,
}

impl Problem {
    fn severity(self) -> Severity {
        match self {
            Problem::Stalled => Severity::Error,
            Problem::Slow | Problem::FarBehind | Problem::Abandoned => Severity::Warning,
        }
    }

    fn suggested_action(self) -> &'static str {
        match self {
            Problem::Stalled => "check the logs of its consumers",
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
    lag: TotalLag,
    /// The groups with the most lag.
    top: Vec<Group>,
    omitted_notices: usize,
    without_time_lag: usize,
}

#[derive(Serialize)]
struct TotalLag {
    records: i64,
    is_upper_bound: bool,
}

/// A group with its lag report, which is null if the group has no committed offsets.
#[derive(Clone, Serialize)]
struct Group {
    id: String,
    state: String,
    lag: Value,
}

impl Group {
    fn records(&self) -> i64 {
        self.lag["records"].as_i64().unwrap_or(0)
    }

    /// Returns the sort key that puts the longest time lag first, and then the most records.
    fn lag_order(&self) -> Reverse<(i64, i64)> {
        Reverse((
            self.lag["seconds"].as_f64().unwrap_or(0.0) as i64,
            self.records(),
        ))
    }

    fn lacks_time_lag(&self) -> bool {
        self.records() > 0 && self.lag["seconds"].is_null()
    }

    /// Returns whether the group has a lag report that does not count its records yet.
    fn is_new(&self) -> bool {
        self.lag.is_object() && self.lag["records"].is_null()
    }

    fn problem(&self) -> Option<Problem> {
        if self.records() == 0 {
            return None;
        }

        let is_far_behind = self.lag["seconds"]
            .as_f64()
            .is_some_and(|seconds| seconds >= consumer_lag::FAR_BEHIND_SECONDS);
        match self.lag["trend"]["state"].as_str() {
            Some("stalled") => Some(Problem::Stalled),
            Some("falling_behind") => Some(Problem::Slow),
            Some("abandoned") => Some(Problem::Abandoned),
            None if self.state.eq_ignore_ascii_case("empty") => Some(Problem::Abandoned),
            _ if is_far_behind => Some(Problem::FarBehind),
            _ => None,
        }
    }

    fn notice(&self) -> Option<Notice> {
        let problem = self.problem()?;
        let status = match problem {
            Problem::Stalled | Problem::Slow | Problem::FarBehind => self.trend_text(),
            Problem::Abandoned => Some("has no members"),
        };

        let lag = self.format_lag();
        let text = match status {
            Some(status) => format!("has a lag of {lag} and {status}"),
            None => format!("has a lag of {lag}"),
        };

        Some(Notice {
            severity: problem.severity(),
            subject: self.id.clone(),
            text,
            next: problem.suggested_action().to_owned(),
            page: format!("/groups/{}", self.id),
        })
    }

    /// Returns the coordinator's description of the lag trend, if the trend is known.
    fn trend_text(&self) -> Option<&str> {
        let trend = &self.lag["trend"];
        if trend["state"] == "unknown" {
            return None;
        }
        trend["text"].as_str()
    }

    /// Formats the lag, as in `up to 5,000 records (3 min behind)`.
    fn format_lag(&self) -> String {
        let bound = if self.lag["is_upper_bound"] == true {
            "up to "
        } else {
            ""
        };
        let plural = if self.records() == 1 { "" } else { "s" };
        let records = format!("{bound}{} record{plural}", format_thousands(self.records()));

        match self.lag["seconds"].as_f64() {
            Some(seconds) => format!("{records} ({})", format_time_lag(seconds)),
            None => records,
        }
    }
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
    let lag = TotalLag {
        records: groups
            .iter()
            .map(Group::records)
            .fold(0, i64::saturating_add),
        is_upper_bound: groups
            .iter()
            .any(|group| group.lag["is_upper_bound"] == true),
    };
    let top = groups
        .iter()
        .filter(|group| !group.lag["records"].is_null())
        .take(MAX_TOP_GROUPS);

    GroupsSummary {
        count: groups.len(),
        lag,
        top: top.cloned().collect(),
        omitted_notices,
        without_time_lag: groups.iter().filter(|group| group.lacks_time_lag()).count(),
    }
}

/// Updates the lag of the groups for which the listed lag could be misleading.
///
/// A coordinator's sample is up to a minute old: a stalled group may have committed since, and a new group's sample has
/// no topics. A lag computed from offsets has no time lag, and may consist of transaction markers.
async fn measure_doubtful_groups(ctx: &UserContext, groups: &mut [Group]) {
    let is_doubtful =
        |group: &&mut Group| group.lacks_time_lag() || group.problem().is_some() || group.is_new();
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
    match consumer_lag::describe_with_lag(ctx, &group.id, &Value::Null).await {
        Ok((_, current)) => {
            for field in ["records", "is_upper_bound", "seconds", "trend"] {
                group.lag[field] = current[field].clone();
            }
        }
        // The listed lag remains, for example if the user may list the group but not describe it.
        Err(error) => tracing::debug!(reason = error.message(), "failed to measure a group's lag"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Group, Problem};
    use serde_json::json;

    fn group(state: &str, records: i64, seconds: f64, trend: Option<&str>) -> Group {
        let trend = trend.map(|state| json!({"state": state, "text": "has a trend"}));
        let lag = json!({"records": records, "is_upper_bound": false, "seconds": seconds, "trend": trend});
        Group {
            id: "g".to_owned(),
            state: state.to_owned(),
            lag,
        }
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
