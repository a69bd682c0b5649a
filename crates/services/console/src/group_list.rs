//! One page of the list of consumer groups, with totals for all groups.

use crate::UserContext;
use crate::caller::Caller;
use crate::consumer_lag::{self, total_of_groups};
use crate::listing::{ListPage, ListRequest, Snapshot, SortKey};
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::snapshots::{GroupRow, GroupSnapshot, TopicConsumer};
use admin_tools::lag::{Lag, LagReport, LagStatus, TrendState};
use client::ListedGroup;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::OnceLock;
use tokio::time::Instant;

/// The maximum number of groups that one request describes at a time.
const MAX_CONCURRENT_DESCRIBES: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Column {
    Name,
    Type,
    State,
    Members,
    Lag,
    TimeLag,
    Trend,
}

const COLUMNS: [(&str, Column); 7] = [
    ("name", Column::Name),
    ("type", Column::Type),
    ("state", Column::State),
    ("members", Column::Members),
    ("lag", Column::Lag),
    ("time_lag", Column::TimeLag),
    ("trend", Column::Trend),
];

#[derive(Serialize)]
struct GroupRowView<'a> {
    id: &'a str,
    #[serde(rename = "type")]
    group_type: &'a str,
    state: &'a str,
    members: Option<usize>,
    lag: Option<&'a LagReport>,
    is_internal: bool,
}

#[derive(Serialize)]
struct GroupTotals {
    groups: usize,
    active: usize,
    #[serde(flatten)]
    lag: Lag,
    /// When the oldest of the groups' lags was measured, in ms since the Unix epoch.
    at_ms: Option<i64>,
    with_trend: usize,
    stalled: usize,
    behind: usize,
}

impl GroupRow {
    fn view(&self) -> GroupRowView<'_> {
        GroupRowView {
            id: &self.group.id,
            group_type: &self.group.group_type,
            state: &self.group.state,
            members: self.members(),
            lag: self.lag.as_ref(),
            is_internal: is_internal_group(&self.group),
        }
    }

    fn is_active(&self) -> bool {
        !matches!(self.group.state.as_str(), "Empty" | "Dead")
    }

    fn members(&self) -> Option<usize> {
        self.members.get().copied().flatten()
    }

    fn total_lag(&self) -> Lag {
        self.lag.as_ref().map(|lag| lag.total).unwrap_or_default()
    }

    fn has_trend(&self) -> bool {
        let trend = self.lag.as_ref().and_then(|lag| lag.trend.as_ref());
        trend.is_some_and(|trend| trend.state != TrendState::Unknown)
    }

    fn status(&self) -> Option<LagStatus> {
        self.lag.as_ref()?.status
    }

    fn sort_key(&self, column: Column) -> Option<SortKey<'_>> {
        let number = |count: usize| SortKey::Number(count as f64);
        match column {
            Column::Name => Some(SortKey::Text(&self.lowercase_id)),
            Column::Type => Some(SortKey::Text(&self.group.group_type)),
            Column::State => Some(SortKey::Text(&self.group.state)),
            Column::Members => self.members().map(number),
            Column::Lag => self
                .total_lag()
                .records
                .map(|records| SortKey::Number(records as f64)),
            Column::TimeLag => self.total_lag().seconds.map(SortKey::Number),
            Column::Trend => self.status().map(|status| number(status as usize)),
        }
    }
}

/// Returns whether a group belongs to a service, such as the group in which Kafka Connect workers coordinate.
pub(crate) fn is_internal_group(group: &ListedGroup) -> bool {
    matches!(group.protocol_type.as_str(), "connect" | "sr") || group.id.starts_with("_confluent")
}

/// Responds with one page of the groups that match the query, and with totals that ignore its search text.
pub(crate) async fn list_groups(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    let request = ListRequest::parse(&query, &COLUMNS)?;
    let snapshot = snapshot(&ctx, ctx.snapshot_expiry.oldest_usable(request.max_age())).await?;

    let all = &snapshot.value.groups;
    let shown: Vec<&GroupRow> = all
        .iter()
        .filter(|row| request.shows(is_internal_group(&row.group)))
        .collect();
    let matching: Vec<&GroupRow> = shown
        .iter()
        .copied()
        .filter(|row| request.matches(&row.lowercase_id))
        .collect();

    // Sorting by members needs the count of every matching group. Otherwise, only the page needs it.
    let mut failure = None;
    if request.sort == Column::Members {
        failure = load_members(&ctx, &matching).await.err();
    }
    let page = request.page(&matching, |row| row.sort_key(request.sort));
    if let Err(error) = load_members(&ctx, &page).await {
        failure = Some(error);
    }
    let warning = failure.map(|error| format!("Member counts are incomplete: {}", error.message()));

    let internal = all.iter().filter(|row| is_internal_group(&row.group));
    Ok(ok_json_response(&ListPage {
        total: matching.len(),
        rows: page.iter().map(|row| row.view()).collect(),
        summary: totals(&shown),
        internal: internal.count(),
        warnings: Vec::from_iter(warning),
        age_ms: snapshot.at.elapsed().as_millis(),
    }))
}

fn totals(groups: &[&GroupRow]) -> GroupTotals {
    let count =
        |is_counted: fn(&GroupRow) -> bool| groups.iter().filter(|row| is_counted(row)).count();
    let sample_times = groups.iter().filter_map(|row| row.lag.as_ref()?.at_ms);

    GroupTotals {
        groups: groups.len(),
        active: count(GroupRow::is_active),
        lag: total_of_groups(groups.iter().map(|row| row.total_lag())),
        at_ms: sample_times.min(),
        with_trend: count(GroupRow::has_trend),
        stalled: count(|row| matches!(row.status(), Some(LagStatus::Stalled | LagStatus::Blocked))),
        behind: count(|row| {
            matches!(
                row.status(),
                Some(LagStatus::FallingBehind | LagStatus::FarBehind)
            )
        }),
    }
}

/// Loads the missing member counts of `groups`. Stops at the first failure of the cluster.
async fn load_members(ctx: &UserContext, groups: &[&GroupRow]) -> Result<(), HttpError> {
    let missing = groups.iter().filter(|row| row.members.get().is_none());

    // Without `boxed`, the compiler cannot prove that the closures are `Send` for all lifetimes.
    let mut results = stream::iter(missing)
        .map(|row| load_member_count(ctx, row))
        .buffer_unordered(MAX_CONCURRENT_DESCRIBES)
        .boxed();

    while let Some(result) = results.next().await {
        result?;
    }
    Ok(())
}

async fn load_member_count(ctx: &UserContext, row: &GroupRow) -> Result<(), HttpError> {
    if !row.is_active() {
        row.members.get_or_init(|| Some(0));
        return Ok(());
    }

    let described = ctx.admin.describe_group(&row.group.id, false).await;
    let count = match described.map_err(HttpError::from) {
        Ok(group) => Some(group.members.len()),
        Err(error) if matches!(error.status(), 403 | 404) => None,
        Err(error) => return Err(error),
    };

    row.members.get_or_init(|| count);
    Ok(())
}

/// Returns a snapshot of the user's groups that was taken no earlier than `oldest`.
pub(crate) async fn snapshot(
    ctx: &UserContext,
    oldest: Option<Instant>,
) -> Result<Arc<Snapshot<GroupSnapshot>>, HttpError> {
    ctx.group_snapshot.get(oldest, load(ctx)).await
}

async fn load(ctx: &UserContext) -> Result<GroupSnapshot, HttpError> {
    let mut groups = Vec::new();
    let mut consumers = BTreeMap::new();

    for (group, lag) in consumer_lag::list_groups_with_lag(ctx).await? {
        if let Some(lag) = &lag {
            add_consumer(&mut consumers, &group.id, lag);
        }

        groups.push(GroupRow {
            lowercase_id: group.id.to_lowercase(),
            group,
            lag,
            members: OnceLock::new(),
        });
    }

    for topic_consumers in consumers.values_mut() {
        topic_consumers.sort_by_key(|consumer| std::cmp::Reverse(consumer.lag.records));
    }
    Ok(GroupSnapshot { groups, consumers })
}

/// Adds a group to the consumers of each topic in its lag summary.
fn add_consumer(
    consumers: &mut BTreeMap<String, Vec<TopicConsumer>>,
    group_id: &str,
    lag: &LagReport,
) {
    for topic in &lag.topics {
        let consumer = TopicConsumer {
            id: group_id.to_owned(),
            lag: topic.lag,
        };
        consumers
            .entry(topic.topic.clone())
            .or_default()
            .push(consumer);
    }
}
