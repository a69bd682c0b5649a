//! Consumer lag computed from data that any Kafka broker reports: committed offsets and log start and end offsets.
//!
//! The difference between two offsets overstates the number of records, because it includes transaction markers and
//! records removed by compaction. Every lag computed here is therefore an upper bound. The output has the same format
//! as the exact lag that some group coordinators report.

use crate::response::HttpError;
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, UserContext, produce};
use client::{
    DescribeGroupOptions, GroupDescription, GroupLag, Isolation, ListedGroup, NextRecord,
    TopicPartition,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::CollectMap;

/// A group whose time lag is at least this many seconds needs attention, whatever its trend.
pub(crate) const FAR_BEHIND_SECONDS: f64 = 300.0;

/// The lag of a `read_committed` consumer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lag {
    records: i64,
    deleted_unread_records: i64,
}

fn compute_lag(committed: i64, start: i64, end: i64) -> Lag {
    Lag {
        records: (end - committed.max(start)).max(0),
        deleted_unread_records: (start - committed.max(0)).max(0),
    }
}

/// Lag summaries by group ID.
pub(crate) type LagsByGroup = BTreeMap<String, Value>;

/// How long to cache the lag summaries that the console computes from committed offsets and log end offsets.
const CACHE_TTL: Duration = Duration::from_secs(15);

/// Returns all groups with their lag. Uses the lag that the coordinator reports if there is one, and otherwise computes
/// it from offsets. The lag is `None` for a group without committed offsets.
pub(crate) async fn list_groups_with_lag(
    ctx: &UserContext,
) -> Result<Vec<(ListedGroup, Option<Value>)>, HttpError> {
    let groups = ctx.admin.list_groups_with_lag(&[], &[], true).await?;
    let others: Vec<&ListedGroup> = groups.iter().filter(|group| group.lag.is_none()).collect();
    let oldest = ctx.snapshot_expiry.oldest_usable(CACHE_TTL);
    let known = ctx
        .lag_cache
        .lock()
        .as_ref()
        .filter(|(at, _)| Some(*at) >= oldest)
        .map(|(_, lags)| Arc::clone(lags));
    let by_offsets =
        match known.filter(|lags| others.iter().all(|group| lags.contains_key(&group.id))) {
            Some(lags) => lags,
            None => {
                let started_at = Instant::now();
                let lags = Arc::new(compute_summaries(ctx, &others).await?);
                *ctx.lag_cache.lock() = Some((started_at, Arc::clone(&lags)));
                lags
            }
        };
    let with_lag = |group: ListedGroup| {
        let lag = lag_summary(group.lag.as_deref(), by_offsets.get(&group.id))?;
        Ok((group, lag))
    };
    groups.into_iter().map(with_lag).collect()
}

/// Returns a group's lag. Uses `counted`, the JSON that the group coordinator reported, if it is present. Otherwise
/// uses `by_offsets`, the summary that the console computed from offsets.
fn lag_summary(
    counted: Option<&str>,
    by_offsets: Option<&Value>,
) -> Result<Option<Value>, HttpError> {
    match counted {
        Some(json) => crate::consumer_lag::parse_coordinator_json(json).map(Some),
        None => Ok(by_offsets.filter(|lag| !lag.is_null()).cloned()),
    }
}

/// Computes a lag summary for each group, or null for a group without committed offsets.
async fn compute_summaries(
    ctx: &UserContext,
    groups: &[&ListedGroup],
) -> Result<LagsByGroup, HttpError> {
    let mut committed: BTreeMap<&str, BTreeMap<TopicPartition, i64>> = BTreeMap::new();
    for group in groups.iter().filter(|group| group.group_type != "share") {
        let offsets = match ctx
            .admin
            .group_offsets(&group.id, Isolation::ReadUncommitted)
            .await
        {
            // Describe on the cluster lists groups whose offsets the user may not see.
            Err(error) if error.code() == Some(client::ErrorCode::GroupAuthorizationFailed) => {
                continue;
            }
            offsets => offsets?,
        };
        committed.insert(
            &group.id,
            offsets
                .into_iter()
                .map(|(tp, one)| (tp, one.offset))
                .collect_map(),
        );
    }
    let partitions: BTreeSet<&TopicPartition> =
        committed.values().flat_map(BTreeMap::keys).collect();
    let topics: BTreeSet<&str> = partitions.iter().map(|tp| tp.0.as_str()).collect();
    let metadata = ctx.client.refresh_topics(&Vec::from_iter(topics)).await?;
    let is_led = |tp: &&&TopicPartition| {
        metadata
            .partition(&tp.0, tp.1)
            .is_some_and(|one| one.leader >= 0)
    };
    let led: Vec<(&str, i32)> = partitions
        .iter()
        .filter(is_led)
        .map(|tp| (tp.0.as_str(), tp.1))
        .collect();
    let starts = ctx
        .client
        .list_offsets(&led, EARLIEST_TIMESTAMP, Isolation::ReadCommitted)
        .await?;
    let ends = ctx
        .client
        .list_offsets(&led, LATEST_TIMESTAMP, Isolation::ReadCommitted)
        .await?;
    let summary = |offsets: &BTreeMap<TopicPartition, i64>| {
        let mut topics: BTreeMap<&str, Lag> = BTreeMap::new();
        for ((topic, partition), offset) in offsets {
            let tp = (topic.as_str(), *partition);
            let (Some(start), Some(end)) = (starts.get(&tp), ends.get(&tp)) else {
                continue;
            };
            let (one, sum) = (
                compute_lag(*offset, *start, *end),
                topics.entry(topic).or_insert(Lag {
                    records: 0,
                    deleted_unread_records: 0,
                }),
            );
            *sum = Lag {
                records: sum.records + one.records,
                deleted_unread_records: sum.deleted_unread_records + one.deleted_unread_records,
            };
        }
        let all: i64 = topics.values().map(|lag| lag.records).sum();
        let lost: i64 = topics.values().map(|lag| lag.deleted_unread_records).sum();
        let topic = |(topic, lag): (&&str, &Lag)| json!({"topic": topic, "records": lag.records, "is_upper_bound": lag.records > 0, "seconds": null});
        json!({
            "records": all, "is_upper_bound": all > 0, "seconds": null, "lost": lost, "in_transactions": null,
            "topics": topics.iter().map(topic).collect::<Vec<_>>(), "trend": null, "recent": null,
        })
    };
    let entry = |group: &&ListedGroup| {
        let offsets = committed
            .get(group.id.as_str())
            .filter(|offsets| !offsets.is_empty());
        (group.id.clone(), offsets.map_or(Value::Null, summary))
    };
    Ok(groups.iter().map(entry).collect())
}

/// Describes a group and returns its current lag. `options` selects the lag history, as in
/// [`DescribeGroupOptions::lag`]. With null, neither lag history nor rebalance history is requested.
pub(crate) async fn describe_with_lag(
    ctx: &UserContext,
    group: &str,
    options: &Value,
) -> Result<(GroupDescription, Value), HttpError> {
    let extras = DescribeGroupOptions {
        rebalance_history: !options.is_null(),
        lag: Some(options.to_string()),
    };
    let found = ctx.admin.describe_group_with(group, &extras).await?;
    let lag = match &found.lag {
        Some(counted) => parse_coordinator_json(counted)?,
        None => lag_by_partition(ctx, group, &partition_owners(&found), produce::now_ms()).await?,
    };
    Ok((found, lag))
}

/// Maps each partition to the member that it is assigned to.
fn partition_owners(group: &GroupDescription) -> BTreeMap<TopicPartition, String> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for (topic, partitions) in member.assignment.iter().flatten() {
            owners.extend(
                partitions
                    .iter()
                    .map(|partition| ((topic.clone(), *partition), member.id.clone())),
            );
        }
    }
    owners
}

/// Returns a group's lag per partition, including partitions without a committed offset. `members` maps partitions to
/// their assigned members.
async fn lag_by_partition(
    ctx: &UserContext,
    group: &str,
    members: &BTreeMap<TopicPartition, String>,
    now_ms: i64,
) -> Result<Value, HttpError> {
    let committed = ctx
        .admin
        .group_offsets(group, Isolation::ReadUncommitted)
        .await?;
    let mut offsets: BTreeMap<TopicPartition, Option<i64>> =
        members.keys().map(|tp| (tp.clone(), None)).collect_map();
    offsets.extend(
        committed
            .into_iter()
            .map(|(tp, one)| (tp, Some(one.offset))),
    );
    let lags = ctx.admin.group_lag(&offsets).await?;
    let rows: Vec<Value> = lags
        .iter()
        .map(|(tp, lag)| partition_lag_json(tp, lag, members.get(tp), now_ms))
        .collect();
    let sum = |name: &str| {
        rows.iter()
            .filter_map(|row| row[name].as_i64())
            .sum::<i64>()
    };
    let seconds = rows
        .iter()
        .filter_map(|row| row["seconds"].as_f64())
        .reduce(f64::max);
    let furthest = rows
        .iter()
        .filter(|row| row["records"].as_i64().is_some_and(|records| records > 0));
    let furthest = furthest.max_by_key(|row| row["records"].as_i64());
    Ok(json!({
        "records": sum("records"), "is_upper_bound": sum("records") > 0, "seconds": seconds, "lost": sum("lost"),
        "in_transactions": null, "partitions": rows, "trend": null, "most_lagging": furthest, "history": [],
    }))
}

fn partition_lag_json(
    (topic, number): &TopicPartition,
    entry: &GroupLag,
    member: Option<&String>,
    now_ms: i64,
) -> Value {
    let is_known = entry.log_end >= 0;
    let mut found =
        is_known.then(|| compute_lag(entry.committed.unwrap_or(0), entry.log_start, entry.log_end));
    // A fetch from the committed offset found no record, so the remaining offsets are transaction markers or gaps.
    if let (Some(lag), Some(_), NextRecord::CaughtUp) = (&mut found, entry.committed, entry.next) {
        lag.records = 0;
    }
    let state = match entry.committed {
        _ if !is_known => "unreachable",
        None => "nothing_committed",
        Some(..0) => "negative_offset",
        Some(offset) if offset > entry.log_end => "past_end",
        Some(_) => "committed",
    };
    let seconds = match entry.next {
        NextRecord::Available { timestamp_ms, .. } => {
            Some((now_ms - timestamp_ms).max(0) as f64 / 1e3)
        }
        NextRecord::CaughtUp if found.is_some_and(|lag| lag.records == 0) => Some(0.0),
        NextRecord::CaughtUp
        | NextRecord::Deleted { .. }
        | NextRecord::Unreachable
        | NextRecord::Unauthorized => None,
    };
    let known = |offset: i64| (offset >= 0).then_some(offset);
    json!({
        "topic": topic, "partition": number, "state": state, "committed": entry.committed, "log_start": known(entry.log_start),
        "log_end": known(entry.log_end), "records": found.map(|lag| lag.records),
        "is_upper_bound": found.is_some_and(|lag| lag.records > 0), "seconds": seconds,
        "lost": entry.committed.and(found).map(|lag| lag.deleted_unread_records), "in_transactions": null, "member": member,
    })
}

/// Parses JSON sent by the coordinator.
pub(crate) fn parse_coordinator_json(json: &str) -> Result<Value, HttpError> {
    let unreadable = |error| {
        HttpError::new(
            502,
            format!("failed to parse the group coordinator's response: {error}"),
        )
    };
    serde_json::from_str(json).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use super::{GroupLag, Lag, NextRecord, compute_lag, lag_summary, partition_lag_json};

    #[test]
    fn transaction_marker_at_the_log_end_is_not_lag() {
        let records = |committed, next| {
            let lag = GroupLag {
                committed,
                log_start: 0,
                log_end: 11,
                next,
            };
            partition_lag_json(&("t".to_owned(), 0), &lag, None, 0)["records"].clone()
        };
        assert_eq!(records(Some(10), NextRecord::CaughtUp), 0);
        assert_eq!(
            records(
                Some(9),
                NextRecord::Available {
                    offset: 9,
                    timestamp_ms: 0
                }
            ),
            2
        );
        assert_eq!(records(None, NextRecord::CaughtUp), 11);
    }

    #[test]
    fn malformed_lag_json_from_coordinator_returns_an_error() {
        assert!(matches!(lag_summary(None, None), Ok(None)));
        assert!(
            matches!(lag_summary(Some(r#"{"records": 7}"#), None), Ok(Some(lag)) if lag["records"] == 7)
        );
        assert!(lag_summary(Some(r#"{"records""#), None).is_err());
    }

    #[test]
    fn lag_is_never_negative() {
        assert_eq!(
            compute_lag(40, 0, 100),
            Lag {
                records: 60,
                deleted_unread_records: 0
            }
        );
        assert_eq!(
            compute_lag(50, 80, 100),
            Lag {
                records: 20,
                deleted_unread_records: 30
            }
        );
        assert_eq!(
            compute_lag(100, 0, 10),
            Lag {
                records: 0,
                deleted_unread_records: 0
            }
        );
        assert_eq!(
            compute_lag(-2, 5, 10),
            Lag {
                records: 5,
                deleted_unread_records: 5
            }
        );
    }
}
