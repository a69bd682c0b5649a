//! One page of the list of consumer groups, with totals for all groups.

use crate::caller::Caller;
use crate::json_fields::array_items;
use crate::listing::{ListPage, ListRequest, Snapshot, SortKey};
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::snapshots::{GroupRow, GroupSnapshot, TopicConsumer};
use crate::{UserContext, consumer_lag};
use client::ListedGroup;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::OnceLock;
use tokio::time::Instant;

/// The maximum number of groups that one request describes at a time.
const MAX_CONCURRENT_DESCRIBES: usize = 16;
/// The statuses of a group, from best to worst.
const STATUSES: [&str; 8] = [
    "caught_up",
    "keeping_up",
    "catching_up",
    "steady",
    "abandoned",
    "far_behind",
    "falling_behind",
    "stalled",
];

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
    lag: &'a Value,
    is_internal: bool,
}

#[derive(Serialize)]
struct GroupTotals {
    groups: usize,
    active: usize,
    records: i64,
    is_upper_bound: bool,
    /// The longest time lag.
    seconds: Option<f64>,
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
            lag: &self.lag,
            is_internal: is_internal_group(&self.group),
        }
    }

    fn is_active(&self) -> bool {
        !matches!(self.group.state.as_str(), "Empty" | "Dead")
    }

    fn members(&self) -> Option<usize> {
        self.members.get().copied().flatten()
    }

    /// Returns the state of the lag trend, if the coordinator knows it.
    fn trend(&self) -> Option<&str> {
        self.lag["trend"]["state"]
            .as_str()
            .filter(|state| *state != "unknown")
    }

    /// Returns the status that `lagBadge` in assets/lib/lag.js shows, or an empty string if it shows none.
    fn status(&self) -> &str {
        if self.lag["records"] == 0 {
            return "caught_up";
        }

        let is_far_behind = self.lag["seconds"]
            .as_f64()
            .is_some_and(|seconds| seconds >= consumer_lag::FAR_BEHIND_SECONDS);
        match self.trend() {
            None | Some("steady") if is_far_behind => "far_behind",
            trend => trend.unwrap_or_default(),
        }
    }

    fn sort_key(&self, column: Column) -> Option<SortKey<'_>> {
        let number = |count: usize| SortKey::Number(count as f64);
        match column {
            Column::Name => Some(SortKey::Text(&self.lowercase_id)),
            Column::Type => Some(SortKey::Text(&self.group.group_type)),
            Column::State => Some(SortKey::Text(&self.group.state)),
            Column::Members => self.members().map(number),
            Column::Lag => self.lag["records"].as_f64().map(SortKey::Number),
            Column::TimeLag => self.lag["seconds"].as_f64().map(SortKey::Number),
            Column::Trend => STATUSES
                .iter()
                .position(|status| *status == self.status())
                .map(number),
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
    let record_lags = groups.iter().filter_map(|row| row.lag["records"].as_i64());
    let time_lags = groups.iter().filter_map(|row| row.lag["seconds"].as_f64());

    GroupTotals {
        groups: groups.len(),
        active: count(GroupRow::is_active),
        records: record_lags.fold(0, i64::saturating_add),
        is_upper_bound: groups.iter().any(|row| row.lag["is_upper_bound"] == true),
        seconds: time_lags.reduce(f64::max),
        with_trend: count(|row| row.trend().is_some()),
        stalled: count(|row| row.status() == "stalled"),
        behind: count(|row| matches!(row.status(), "falling_behind" | "far_behind")),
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

    for (mut group, lag) in consumer_lag::list_groups_with_lag(ctx).await? {
        let lag = lag.unwrap_or_default();
        add_consumer(&mut consumers, &group.id, &lag);

        // The snapshot keeps only the parsed form.
        group.lag = None;
        groups.push(GroupRow {
            lowercase_id: group.id.to_lowercase(),
            group,
            lag,
            members: OnceLock::new(),
        });
    }

    for topic_consumers in consumers.values_mut() {
        topic_consumers.sort_by_key(|consumer| std::cmp::Reverse(consumer.records));
    }
    Ok(GroupSnapshot { groups, consumers })
}

/// Adds a group to the consumers of each topic in its lag summary.
fn add_consumer(consumers: &mut BTreeMap<String, Vec<TopicConsumer>>, group_id: &str, lag: &Value) {
    for topic in array_items(&lag["topics"]) {
        let Some(name) = topic["topic"].as_str() else {
            continue;
        };

        let consumer = TopicConsumer {
            id: group_id.to_owned(),
            records: topic["records"].as_i64(),
            is_upper_bound: topic["is_upper_bound"] == true,
        };
        consumers.entry(name.to_owned()).or_default().push(consumer);
    }
}
