//! Requests a group's lag from its coordinator, or measures it with the requests that every Kafka broker supports.

use super::report::sum_by_topic;
use super::{Lag, LagReport, OffsetState, PartitionLag};
use crate::offset_reset::{GroupKind, committed_offsets};
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use client::{
    Admin, DescribeGroupOptions, Error, ErrorCode, GroupDescription, GroupLag, Isolation,
    ListedGroup, NextRecord, TopicPartition,
};
use std::collections::{BTreeMap, BTreeSet};
use types::CollectMap;

/// Describes a group, and asks its coordinator for the current lag without history.
///
/// # Errors
/// Fails if the group cannot be described.
pub async fn describe_group(admin: &Admin, group: &str) -> Result<GroupDescription, Error> {
    let extras = DescribeGroupOptions {
        rebalance_history: false,
        lag: Some(String::new()),
    };
    admin.describe_group_with(group, &extras).await
}

/// Returns the report in the description of `group`, or else measures the lag. `clock` returns the time in ms since
/// the Unix epoch.
///
/// # Errors
/// Fails if the report is malformed, or as [`measure_lag`] does.
pub async fn current_lag(
    admin: &Admin,
    group: &GroupDescription,
    clock: fn() -> i64,
) -> Result<LagReport, Error> {
    match LagReport::of_coordinator(group)? {
        Some(report) => Ok(report),
        None => measure_lag(admin, group, clock).await,
    }
}

/// Looks up a group's offsets and the next record in each partition, which gives an exact time lag. The numbers of
/// records are those of the coordinator, if the description has its report.
///
/// # Errors
/// Fails if the offsets cannot be read, or if a partition has a leader that does not respond.
pub async fn measure_lag(
    admin: &Admin,
    group: &GroupDescription,
    clock: fn() -> i64,
) -> Result<LagReport, Error> {
    let mut report = LagReport::of_coordinator(group)?.unwrap_or_default();
    let mut reported: BTreeMap<TopicPartition, PartitionLag> =
        std::mem::take(&mut report.partitions)
            .into_iter()
            .map(|entry| ((entry.topic.clone(), entry.partition), entry))
            .collect_map();
    let mut owners = partition_owners(group);
    let mut commits = commits(admin, group).await?;

    // The coordinator's report includes partitions that the group has never consumed.
    let mut requested = BTreeMap::new();
    for key in commits.keys().chain(reported.keys()).chain(owners.keys()) {
        requested.insert(key.clone(), commits.get(key).map(|commit| commit.offset));
    }
    // A request to a leader that the coordinator cannot reach would hold up all others until it times out.
    let unreachable: Vec<_> = reported
        .extract_if(.., |_, entry| entry.state == OffsetState::Unreachable)
        .collect();
    for (key, _) in &unreachable {
        requested.remove(key);
    }

    let topics: BTreeSet<&str> = requested.keys().map(|(topic, _)| topic.as_str()).collect();
    admin
        .client()
        .refresh_topics(&Vec::from_iter(topics))
        .await?;
    let lookups = admin.group_lag(&requested).await?;
    let now_ms = clock();

    let mut partitions = BTreeMap::new();
    for (key, lookup) in lookups {
        let entry = PartitionLag::from_lookup(&key, &lookup, now_ms);
        partitions.insert(key, entry);
    }
    partitions.extend(unreachable);

    let is_share_group = group.group_type == "share";
    if is_share_group {
        apply_share_lags(admin, &group.id, &mut partitions).await?;
    }

    for (key, mut entry) in partitions {
        if let Some(counted) = reported.get(&key) {
            entry.apply_count(&counted.lag);
        }
        entry.metadata = commits
            .remove(&key)
            .map(|commit| commit.metadata)
            .unwrap_or_default();
        // Several members of a share group may read the same partition.
        entry.member = owners.remove(&key).filter(|_| !is_share_group);
        report.partitions.push(entry);
    }

    report.at_ms = Some(now_ms);
    Ok(report.with_derived_fields(&group.state))
}

/// Maps each partition to the member that it is assigned to.
#[must_use]
pub fn partition_owners(group: &GroupDescription) -> BTreeMap<TopicPartition, String> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for (topic, partitions) in member.assignment.iter().flatten() {
            for partition in partitions {
                owners.insert((topic.clone(), *partition), member.id.clone());
            }
        }
    }
    owners
}

/// Computes a summary for each of `groups` from its committed offsets, by group ID. It is `None` for a share group, a
/// group without committed offsets, and one that the user may not describe.
///
/// # Errors
/// Fails if a coordinator, or a partition's leader, does not respond.
pub async fn summaries_from_offsets(
    admin: &Admin,
    groups: &[&ListedGroup],
    clock: fn() -> i64,
) -> Result<BTreeMap<String, Option<LagReport>>, Error> {
    let mut committed = Vec::new();
    for group in groups {
        committed.push(offsets_if_visible(admin, group).await?);
    }

    let logs = log_ranges(admin, &committed.iter().flat_map(BTreeMap::keys).collect()).await?;
    let now_ms = clock();

    let mut summaries = BTreeMap::new();
    for (group, offsets) in groups.iter().zip(&committed) {
        let summary =
            (!offsets.is_empty()).then(|| summarize(&group.state, offsets, &logs, now_ms));
        summaries.insert(group.id.clone(), summary);
    }
    Ok(summaries)
}

/// The log start offset and the high watermark of each existing partition, or `None` if it has no leader.
pub(super) type LogRanges = BTreeMap<TopicPartition, Option<(i64, i64)>>;

pub(super) fn summarize(
    group_state: &str,
    committed: &BTreeMap<TopicPartition, i64>,
    logs: &LogRanges,
    now_ms: i64,
) -> LagReport {
    // A group's offsets can remain for a while after their topic is deleted.
    let lags = committed.iter().filter_map(|(key @ (topic, _), offset)| {
        let lag = match *logs.get(key)? {
            Some((start, end)) => Lag::from_offsets(Some(*offset), start, end),
            None => Lag::UNREACHABLE,
        };
        Some((topic.as_str(), lag))
    });

    let summary = LagReport {
        at_ms: Some(now_ms),
        topics: sum_by_topic(lags),
        ..LagReport::default()
    };
    summary.with_derived_fields(group_state)
}

async fn offsets_if_visible(
    admin: &Admin,
    group: &ListedGroup,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    if group.group_type.eq_ignore_ascii_case("share") {
        return Ok(BTreeMap::new());
    }

    match committed_offsets(admin, &group.id, GroupKind::Consumer).await {
        // Describe on the cluster lists groups whose offsets the user may not see.
        Err(error) if error.code() == Some(ErrorCode::GroupAuthorizationFailed) => {
            Ok(BTreeMap::new())
        }
        offsets => offsets,
    }
}

async fn log_ranges(
    admin: &Admin,
    partitions: &BTreeSet<&TopicPartition>,
) -> Result<LogRanges, Error> {
    let client = admin.client();
    let topics: BTreeSet<&str> = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
    let metadata = client.refresh_topics(&Vec::from_iter(topics)).await?;

    let mut existing = Vec::new();
    let mut online = Vec::new();
    for (topic, partition) in partitions.iter().copied() {
        if let Some(described) = metadata.partition(topic, *partition) {
            existing.push((topic.as_str(), *partition));
            if described.leader >= 0 {
                online.push((topic.as_str(), *partition));
            }
        }
    }

    // The last stable offset would hide the records behind an open transaction.
    let isolation = Isolation::ReadUncommitted;
    let starts = client
        .list_offsets(&online, EARLIEST_TIMESTAMP, isolation)
        .await?;
    let ends = client
        .list_offsets(&online, LATEST_TIMESTAMP, isolation)
        .await?;

    let mut ranges = LogRanges::new();
    for key @ (topic, partition) in existing {
        let range = starts.get(&key).copied().zip(ends.get(&key).copied());
        ranges.insert((topic.to_owned(), partition), range);
    }
    Ok(ranges)
}

struct Commit {
    offset: i64,
    metadata: String,
}

/// Returns a group's committed offsets. Those of a share group are its start offsets, after which some records may
/// already be acknowledged.
async fn commits(
    admin: &Admin,
    group: &GroupDescription,
) -> Result<BTreeMap<TopicPartition, Commit>, Error> {
    let mut commits = BTreeMap::new();

    if group.group_type == "share" {
        for (key, share_offset) in admin.share_offsets(&group.id).await? {
            if let Some(offset) = share_offset.start {
                let metadata = String::new();
                commits.insert(key, Commit { offset, metadata });
            }
        }
    } else {
        for (key, commit) in admin
            .group_offsets(&group.id, Isolation::ReadUncommitted)
            .await?
        {
            let client::CommittedOffset {
                offset, metadata, ..
            } = commit;
            commits.insert(key, Commit { offset, metadata });
        }
    }

    Ok(commits)
}

/// Takes acknowledged records out of a share group's lag. Call it after looking up the end offsets, so that a lag of
/// zero covers every record before them.
async fn apply_share_lags(
    admin: &Admin,
    group: &str,
    partitions: &mut BTreeMap<TopicPartition, PartitionLag>,
) -> Result<(), Error> {
    let offsets = admin.share_offsets(group).await?;

    for (key, entry) in partitions {
        let Some(log_end) = entry.log_end else {
            continue;
        };
        if let Some(lag) = offsets.get(key).and_then(|offset| offset.lag) {
            entry.lag.records = u64::try_from(lag).ok();
        }

        // The stored start offset advances only with the next write, so it may still point at a record that was
        // acknowledged. If no records are left to read, the group's position is the end of the log.
        if entry.lag.records == Some(0) {
            entry.lag.seconds = Some(0.0);
            entry.lag.is_upper_bound = false;
            entry.committed = entry.committed.map(|start| start.max(log_end));
            entry.next = Some(NextRecord::CaughtUp);
        }
    }
    Ok(())
}

impl PartitionLag {
    /// Computes the lag in a partition from its offsets and its next record, which were looked up at `now_ms`.
    #[must_use]
    pub fn from_lookup(
        (topic, partition): &TopicPartition,
        lookup: &GroupLag,
        now_ms: i64,
    ) -> PartitionLag {
        let state = offset_state(lookup);
        let lag = match state {
            OffsetState::Unreachable | OffsetState::Unauthorized => Lag::UNREACHABLE,
            OffsetState::Deleted => Lag::default(),
            OffsetState::Committed
            | OffsetState::NothingCommitted
            | OffsetState::NegativeOffset
            | OffsetState::PastEnd => lag_in_log(lookup, now_ms),
        };

        PartitionLag {
            topic: topic.clone(),
            partition: *partition,
            state,
            committed: lookup.committed,
            log_start: (lookup.log_start >= 0).then_some(lookup.log_start),
            log_end: (lookup.log_end >= 0).then_some(lookup.log_end),
            lag,
            member: None,
            next: Some(lookup.next),
            metadata: String::new(),
        }
    }

    /// Replaces the difference of offsets with the records that the coordinator has counted.
    pub(super) fn apply_count(&mut self, counted: &Lag) {
        // The fetched record gives the more precise time lag, unless the group will never receive that record.
        let seconds = match self.lag.seconds {
            Some(seconds) if counted.has_records() && self.lag.has_records() => Some(seconds),
            _ => counted.seconds,
        };

        self.lag = Lag {
            seconds,
            lost: self.lag.lost,
            ..*counted
        };
    }
}

fn offset_state(lookup: &GroupLag) -> OffsetState {
    if lookup.log_end < 0 {
        return match lookup.next {
            NextRecord::Unreachable => OffsetState::Unreachable,
            NextRecord::Unauthorized => OffsetState::Unauthorized,
            NextRecord::CaughtUp | NextRecord::Available { .. } | NextRecord::Deleted { .. } => {
                OffsetState::Deleted
            }
        };
    }

    match lookup.committed {
        None => OffsetState::NothingCommitted,
        Some(..0) => OffsetState::NegativeOffset,
        Some(offset) if offset > lookup.log_end => OffsetState::PastEnd,
        Some(_) => OffsetState::Committed,
    }
}

/// Returns the lag in a partition whose log offsets are known.
fn lag_in_log(lookup: &GroupLag, now_ms: i64) -> Lag {
    let lag = Lag::from_offsets(lookup.committed, lookup.log_start, lookup.log_end);

    match lookup.next {
        NextRecord::Available { timestamp_ms, .. } => Lag {
            seconds: Some(now_ms.saturating_sub(timestamp_ms) as f64 / 1e3),
            ..lag
        },
        // A fetch from the committed offset found no record, so the remaining offsets are transaction markers or gaps.
        NextRecord::CaughtUp if lookup.committed.is_some() => Lag {
            records: Some(0),
            is_upper_bound: false,
            seconds: Some(0.0),
            ..lag
        },
        NextRecord::CaughtUp
        | NextRecord::Deleted { .. }
        | NextRecord::Unreachable
        | NextRecord::Unauthorized => lag,
    }
}
