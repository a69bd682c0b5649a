//! Consumer lag computed from data that any Kafka broker reports: committed offsets and log start and end offsets.
//!
//! The difference between two offsets overstates the number of records, because it includes transaction markers and
//! records removed by compaction. Every lag computed here is therefore an upper bound. The output has the same format
//! as the exact lag that some group coordinators report.

use crate::response::{HttpError, to_json_value};
use crate::snapshots::LagsByGroup;
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, UserContext, timestamps};
use admin_tools::partition_owners;
use client::{
    DescribeGroupOptions, GroupDescription, GroupLag, Isolation, ListedGroup, NextRecord,
    TopicPartition,
};
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::CollectMap;

/// A group whose time lag is at least this many seconds needs attention, whatever its trend.
pub(crate) const FAR_BEHIND_SECONDS: f64 = 300.0;

/// The lag of a `read_committed` consumer in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Lag {
    records: i64,
    deleted_unread_records: i64,
}

fn compute_lag(committed: i64, start: i64, end: i64) -> Lag {
    Lag {
        records: admin_tools::offset_lag(committed, start, end),
        deleted_unread_records: (start - committed.max(0)).max(0),
    }
}

/// A group's lag by topic. The fields of type `()` are null, because only a coordinator can report them.
#[derive(Serialize)]
struct LagSummary<'a> {
    records: i64,
    is_upper_bound: bool,
    seconds: (),
    lost: i64,
    in_transactions: (),
    topics: Vec<TopicLag<'a>>,
    trend: (),
    recent: (),
}

#[derive(Serialize)]
struct TopicLag<'a> {
    topic: &'a str,
    records: i64,
    is_upper_bound: bool,
    seconds: (),
}

/// A group's lag by partition. The fields of type `()` are null and `history` is empty, because only a coordinator can
/// report them.
#[derive(Serialize)]
struct LagReport<'a> {
    records: i64,
    is_upper_bound: bool,
    seconds: Option<f64>,
    lost: i64,
    in_transactions: (),
    partitions: &'a [PartitionLag<'a>],
    trend: (),
    most_lagging: Option<&'a PartitionLag<'a>>,
    history: [(); 0],
}

#[derive(Serialize)]
struct PartitionLag<'a> {
    topic: &'a str,
    partition: i32,
    state: OffsetState,
    committed: Option<i64>,
    log_start: Option<i64>,
    log_end: Option<i64>,
    records: Option<i64>,
    is_upper_bound: bool,
    seconds: Option<f64>,
    /// The number of records that were deleted before the group read them.
    lost: Option<i64>,
    in_transactions: (),
    member: Option<&'a String>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum OffsetState {
    Unreachable,
    NothingCommitted,
    NegativeOffset,
    PastEnd,
    Committed,
}

/// How long to cache the lag summaries that the console computes from committed offsets and log end offsets.
const CACHE_TTL: Duration = Duration::from_secs(15);

/// Returns all groups with their lag. Uses the lag that the coordinator reports if there is one, and otherwise computes
/// it from offsets. The lag is `None` for a group without committed offsets.
pub(crate) async fn list_groups_with_lag(
    ctx: &UserContext,
) -> Result<Vec<(ListedGroup, Option<Value>)>, HttpError> {
    let groups = ctx.admin.list_groups_with_lag(&[], &[], true).await?;
    let unreported: Vec<&ListedGroup> = groups.iter().filter(|group| group.lag.is_none()).collect();
    let computed = cached_or_computed_summaries(ctx, &unreported).await?;

    let mut with_lag = Vec::new();
    for group in groups {
        let lag = lag_summary(group.lag.as_deref(), computed.get(&group.id))?;
        with_lag.push((group, lag));
    }
    Ok(with_lag)
}

/// Returns the cached summaries if they are recent and include all `groups`. Otherwise computes and caches new ones.
async fn cached_or_computed_summaries(
    ctx: &UserContext,
    groups: &[&ListedGroup],
) -> Result<Arc<LagsByGroup>, HttpError> {
    let oldest = ctx.snapshot_expiry.oldest_usable(CACHE_TTL);
    let cached = ctx.lag_cache.lock().clone();
    if let Some((loaded_at, lags)) = cached {
        let is_recent = oldest.is_none_or(|oldest| loaded_at >= oldest);
        if is_recent && groups.iter().all(|group| lags.contains_key(&group.id)) {
            return Ok(lags);
        }
    }

    let started_at = Instant::now();
    let lags = Arc::new(compute_summaries(ctx, groups).await?);
    *ctx.lag_cache.lock() = Some((started_at, Arc::clone(&lags)));
    Ok(lags)
}

/// Returns a group's lag. Uses `counted`, the JSON that the group coordinator reported, if it is present. Otherwise
/// uses `by_offsets`, the summary that the console computed from offsets.
fn lag_summary(
    counted: Option<&str>,
    by_offsets: Option<&Value>,
) -> Result<Option<Value>, HttpError> {
    match counted {
        Some(json) => parse_coordinator_json(json).map(Some),
        None => Ok(by_offsets.filter(|lag| !lag.is_null()).cloned()),
    }
}

/// Computes a lag summary for each group, or null for a group without committed offsets.
async fn compute_summaries(
    ctx: &UserContext,
    groups: &[&ListedGroup],
) -> Result<LagsByGroup, HttpError> {
    let committed = committed_offsets(ctx, groups).await?;

    let partitions: BTreeSet<&TopicPartition> =
        committed.values().flat_map(BTreeMap::keys).collect();
    let online = partitions_with_leader(ctx, &partitions).await?;
    let starts = ctx
        .client
        .list_offsets(&online, EARLIEST_TIMESTAMP, Isolation::ReadCommitted)
        .await?;
    let ends = ctx
        .client
        .list_offsets(&online, LATEST_TIMESTAMP, Isolation::ReadCommitted)
        .await?;

    let mut summaries = LagsByGroup::new();
    for group in groups {
        let summary = match committed.get(group.id.as_str()) {
            Some(offsets) if !offsets.is_empty() => {
                let lags = lag_by_topic(offsets, &starts, &ends);
                to_json_value(&summarize(&lags))
            }
            _ => Value::Null,
        };
        summaries.insert(group.id.clone(), summary);
    }
    Ok(summaries)
}

/// Fetches the committed offsets of each group. Omits share groups, and groups that the user may not describe.
async fn committed_offsets<'g>(
    ctx: &UserContext,
    groups: &[&'g ListedGroup],
) -> Result<BTreeMap<&'g str, BTreeMap<TopicPartition, i64>>, HttpError> {
    let mut by_group = BTreeMap::new();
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

        let offsets = offsets
            .into_iter()
            .map(|(partition, committed)| (partition, committed.offset));
        by_group.insert(group.id.as_str(), offsets.collect_map());
    }

    Ok(by_group)
}

/// Refreshes the metadata of `partitions`, and returns those that have a leader.
async fn partitions_with_leader<'p>(
    ctx: &UserContext,
    partitions: &BTreeSet<&'p TopicPartition>,
) -> Result<Vec<(&'p str, i32)>, HttpError> {
    let topics: BTreeSet<&str> = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
    let metadata = ctx.client.refresh_topics(&Vec::from_iter(topics)).await?;

    let mut online = Vec::new();
    for (topic, partition) in partitions.iter().copied() {
        let described = metadata.partition(topic, *partition);
        if described.is_some_and(|described| described.leader >= 0) {
            online.push((topic.as_str(), *partition));
        }
    }
    Ok(online)
}

/// Sums a group's lag by topic. Skips the partitions whose log start or end offset is unknown.
fn lag_by_topic<'a>(
    committed: &'a BTreeMap<TopicPartition, i64>,
    starts: &BTreeMap<(&str, i32), i64>,
    ends: &BTreeMap<(&str, i32), i64>,
) -> BTreeMap<&'a str, Lag> {
    let mut lags: BTreeMap<&str, Lag> = BTreeMap::new();

    for ((topic, partition), offset) in committed {
        let key = (topic.as_str(), *partition);
        let (Some(start), Some(end)) = (starts.get(&key), ends.get(&key)) else {
            continue;
        };

        let lag = compute_lag(*offset, *start, *end);
        let total = lags.entry(topic).or_default();
        total.records += lag.records;
        total.deleted_unread_records += lag.deleted_unread_records;
    }

    lags
}

fn summarize<'a>(lags: &BTreeMap<&'a str, Lag>) -> LagSummary<'a> {
    let records: i64 = lags.values().map(|lag| lag.records).sum();
    let lost = lags.values().map(|lag| lag.deleted_unread_records).sum();

    let topics = lags.iter().map(|(topic, lag)| TopicLag {
        topic,
        records: lag.records,
        is_upper_bound: lag.records > 0,
        seconds: (),
    });

    LagSummary {
        records,
        is_upper_bound: records > 0,
        seconds: (),
        lost,
        in_transactions: (),
        topics: topics.collect(),
        trend: (),
        recent: (),
    }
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
    let description = ctx.admin.describe_group_with(group, &extras).await?;

    let lag = match &description.lag {
        Some(counted) => parse_coordinator_json(counted)?,
        None => {
            let owners = partition_owners(&description);
            lag_by_partition(ctx, group, &owners, timestamps::now_ms()).await?
        }
    };
    Ok((description, lag))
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

    let mut offsets: BTreeMap<TopicPartition, Option<i64>> = members
        .keys()
        .map(|partition| (partition.clone(), None))
        .collect_map();
    for (partition, committed) in committed {
        offsets.insert(partition, Some(committed.offset));
    }

    let lags = ctx.admin.group_lag(&offsets).await?;
    let rows: Vec<PartitionLag<'_>> = lags
        .iter()
        .map(|(partition, lag)| partition_lag(partition, lag, members.get(partition), now_ms))
        .collect();
    Ok(to_json_value(&lag_report(&rows)))
}

/// Adds the totals of a group to the lag of its partitions.
fn lag_report<'a>(partitions: &'a [PartitionLag<'a>]) -> LagReport<'a> {
    let records: i64 = partitions.iter().filter_map(|lag| lag.records).sum();
    let lost = partitions.iter().filter_map(|lag| lag.lost).sum();
    let seconds = partitions
        .iter()
        .filter_map(|lag| lag.seconds)
        .reduce(f64::max);

    let lagging = partitions
        .iter()
        .filter(|lag| lag.records.is_some_and(|records| records > 0));
    let most_lagging = lagging.max_by_key(|lag| lag.records);

    LagReport {
        records,
        // A difference of offsets also counts transaction markers and compacted records.
        is_upper_bound: records > 0,
        seconds,
        lost,
        in_transactions: (),
        partitions,
        trend: (),
        most_lagging,
        history: [],
    }
}

/// Describes a group's lag in one partition, in records and in seconds. `member` is the partition's owner.
fn partition_lag<'a>(
    (topic, partition): &'a TopicPartition,
    entry: &GroupLag,
    member: Option<&'a String>,
    now_ms: i64,
) -> PartitionLag<'a> {
    let lag = offset_lag(entry);
    let records = lag.map(|lag| lag.records);
    // Without a committed offset, `offset_lag` counts from offset 0, so every deleted record would
    // appear to be lost.
    let lost = match entry.committed {
        Some(_) => lag.map(|lag| lag.deleted_unread_records),
        None => None,
    };

    let seconds = match entry.next {
        NextRecord::Available { timestamp_ms, .. } => {
            Some((now_ms - timestamp_ms).max(0) as f64 / 1e3)
        }
        NextRecord::CaughtUp if records == Some(0) => Some(0.0),
        NextRecord::CaughtUp
        | NextRecord::Deleted { .. }
        | NextRecord::Unreachable
        | NextRecord::Unauthorized => None,
    };

    PartitionLag {
        topic,
        partition: *partition,
        state: offset_state(entry),
        committed: entry.committed,
        log_start: (entry.log_start >= 0).then_some(entry.log_start),
        log_end: (entry.log_end >= 0).then_some(entry.log_end),
        records,
        // A difference of offsets also counts transaction markers and compacted records.
        is_upper_bound: records.is_some_and(|records| records > 0),
        seconds,
        lost,
        in_transactions: (),
        member,
    }
}

/// Returns the lag according to a partition's offsets, or `None` if its log end offset is unknown.
fn offset_lag(entry: &GroupLag) -> Option<Lag> {
    if entry.log_end < 0 {
        return None;
    }

    let mut lag = compute_lag(entry.committed.unwrap_or(0), entry.log_start, entry.log_end);
    // A fetch from the committed offset found no record, so the remaining offsets are transaction markers or gaps.
    if entry.committed.is_some() && matches!(entry.next, NextRecord::CaughtUp) {
        lag.records = 0;
    }
    Some(lag)
}

fn offset_state(entry: &GroupLag) -> OffsetState {
    if entry.log_end < 0 {
        return OffsetState::Unreachable;
    }

    match entry.committed {
        None => OffsetState::NothingCommitted,
        Some(..0) => OffsetState::NegativeOffset,
        Some(offset) if offset > entry.log_end => OffsetState::PastEnd,
        Some(_) => OffsetState::Committed,
    }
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
    use super::{GroupLag, Lag, NextRecord, compute_lag, lag_summary, partition_lag};
    use serde_json::json;

    #[test]
    fn transaction_marker_at_the_log_end_is_not_lag() {
        let records = |committed, next| {
            let lag = GroupLag {
                committed,
                log_start: 0,
                log_end: 11,
                next,
            };
            json!(partition_lag(&("t".to_owned(), 0), &lag, None, 0))["records"].clone()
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
