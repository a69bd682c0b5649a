//! Estimates the records that a change to a topic deletes, and finds the groups that have not read them.
//!
//! Records are counted as offsets, and bytes follow from each partition's mean record size. Brokers delete whole
//! segments, so some of the counted records stay until the rest of their segment has expired.

use crate::caller::Caller;
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, JsonInteger, Section, ok_json_response};
use crate::timestamps::EARLIEST_LOCAL_TIMESTAMP;
use crate::topic_details::{offsets_at, replica_sizes};
use crate::{
    EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, REQUEST_TIMEOUT, UserContext, configs, timestamps,
};
use admin_tools::remote_segments;
use axum::extract::Path;
use client::{
    ConfigResource, Consumer, ConsumerOptions, Error, Isolation, ListedGroup, Start, TopicMetadata,
};
use futures_util::FutureExt;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::ControlFlow;
use std::time::Duration;

/// The limits of the sample from which the effect of compaction is estimated.
const SAMPLED_PARTITIONS: usize = 4;
const SAMPLED_OFFSETS_PER_PARTITION: i64 = 10_000;
/// The limits on the groups whose offsets are fetched for one estimate.
const MAX_CHECKED_GROUPS: usize = 5_000;
const MAX_CONCURRENT_CHECKS: usize = 16;

#[derive(Serialize)]
struct Estimate {
    total_records: i64,
    /// `None` if the size of any partition with records is unknown.
    total_bytes: Option<f64>,
    /// The number of records that the change deletes.
    records: i64,
    bytes: Option<f64>,
    offline_partitions: usize,
    compaction: Option<Section<CompactionEstimate>>,
    groups: Vec<AffectedGroup>,
    unchecked_groups: usize,
    topic_id: String,
    /// The partitions that lose records.
    partitions: Vec<PartitionEstimate>,
}

#[derive(Serialize)]
struct PartitionEstimate {
    partition: i32,
    start: JsonInteger,
    new_start: JsonInteger,
    end: JsonInteger,
}

/// Counts of sampled records.
#[derive(Default, Serialize)]
struct CompactionEstimate {
    sampled: usize,
    deleted: usize,
    without_key: usize,
}

#[derive(Serialize)]
struct AffectedGroup {
    id: String,
    state: String,
    /// The number of deleted records that the group has not read.
    unread: i64,
    /// The number of all records that the group has not read.
    lag: i64,
}

/// One partition that has a leader.
#[derive(Clone, Copy, Debug)]
struct PartitionLog {
    start: i64,
    /// The first offset on the leader's disk. Earlier records are only in tiered storage.
    local_start: i64,
    end: i64,
    /// The mean record size in bytes, if it is known.
    record_bytes: Option<f64>,
    /// The first offset that the change retains.
    new_start: i64,
}

impl PartitionLog {
    fn delete_before(&mut self, offset: i64) {
        self.new_start = self.new_start.max(offset.min(self.end));
    }

    fn limit_size(&mut self, max_bytes: u64) {
        if let Some(record_bytes) = self.record_bytes
            && record_bytes > 0.0
        {
            let retained_records = (max_bytes as f64 / record_bytes).round() as i64;
            self.delete_before(self.end.saturating_sub(retained_records));
        }
    }

    /// Returns the number of deleted records that a group at offset `committed` has not read.
    fn unread(&self, committed: i64) -> i64 {
        (self.new_start - committed.max(self.start)).max(0)
    }
}

/// Estimates the effect of the query's `retention_ms` and `retention_bytes`, of deleting the `remote` records, or of
/// deleting `all` records or those `before` a time or `before_offset`. `partition` limits the estimate to that
/// partition. With `compact`, also samples the keys of the topic.
pub(crate) async fn estimate(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    query: Query,
) -> HandlerResult {
    let mut topic = ctx.admin.describe_topic(&name).await?;
    if let Some(requested) = query.get_parsed::<i32>("partition")? {
        topic
            .partitions
            .retain(|metadata| metadata.partition == requested);
        if topic.partitions.is_empty() {
            return Err(HttpError::new(
                404,
                format!("{name} has no partition {requested}"),
            ));
        }
    }

    let mut logs = partition_logs(&ctx, &topic, query.is_set("remote")).await?;
    apply_change(&ctx, &topic, &query, &mut logs).await?;

    let compaction = if query.is_set("compact") {
        match sample_keys(&ctx, &name, &logs).await {
            Ok(sample) => Some(Section::Loaded(sample)),
            Err(error) => Some(Section::failed(error.message())),
        }
    } else {
        None
    };
    let (groups, unchecked_groups) = affected_groups(&ctx, &name, &logs).await?;

    let (total_records, total_bytes) = size_before(&logs, |log| log.end);
    let (records, bytes) = size_before(&logs, |log| log.new_start);

    Ok(ok_json_response(&Estimate {
        total_records,
        total_bytes,
        records,
        bytes,
        offline_partitions: topic.partitions.len() - logs.len(),
        compaction,
        groups,
        unchecked_groups,
        topic_id: topic.id.to_string(),
        partitions: shortened_partitions(&logs),
    }))
}

fn shortened_partitions(logs: &BTreeMap<i32, PartitionLog>) -> Vec<PartitionEstimate> {
    let shortened = logs.iter().filter(|(_, log)| log.new_start > log.start);
    shortened
        .map(|(partition, log)| PartitionEstimate {
            partition: *partition,
            start: JsonInteger(log.start),
            new_start: JsonInteger(log.new_start),
            end: JsonInteger(log.end),
        })
        .collect()
}

/// Advances the new start offset of each log past the records that the change in `query` deletes.
async fn apply_change(
    ctx: &UserContext,
    topic: &TopicMetadata,
    query: &Query,
    logs: &mut BTreeMap<i32, PartitionLog>,
) -> Result<(), HttpError> {
    let retention_ms = query.get_parsed::<u64>("retention_ms")?;
    let expired_before_ms =
        retention_ms.map(|millis| timestamps::now_ms().saturating_sub_unsigned(millis));
    if let Some(cutoff_ms) = expired_before_ms.max(query.get_parsed("before")?) {
        // Negative timestamps have special meanings, such as the end of the log.
        for (partition, offset) in offsets_at(ctx, topic, cutoff_ms.max(0)).await? {
            if let Some(log) = logs.get_mut(&partition) {
                // The offset is -1 if every record is older than the cutoff.
                let first_retained = if offset < 0 { log.end } else { offset };
                log.delete_before(first_retained);
            }
        }
    }

    if let Some(offset) = query.get_parsed("before_offset")? {
        delete_before_offset(logs, offset)?;
    }

    let retention_bytes = query.get_parsed::<u64>("retention_bytes")?;
    for log in logs.values_mut() {
        if let Some(max_bytes) = retention_bytes {
            log.limit_size(max_bytes);
        }
        if query.is_set("remote") {
            log.delete_before(log.local_start);
        }
        if query.is_set("all") {
            log.delete_before(log.end);
        }
    }

    Ok(())
}

/// Rejects an offset beyond the end of a log. It was probably meant for another one, and would delete all records.
fn delete_before_offset(
    logs: &mut BTreeMap<i32, PartitionLog>,
    offset: i64,
) -> Result<(), HttpError> {
    for (partition, log) in logs {
        if offset > log.end {
            let message = format!(
                "offset {offset} is beyond the end of partition {partition}, which is {}",
                log.end
            );
            return Err(HttpError::bad_request(message));
        }
        log.delete_before(offset);
    }
    Ok(())
}

/// Returns the number of records before the offset that `end_of` selects in each log, and their size in bytes if known.
fn size_before(
    logs: &BTreeMap<i32, PartitionLog>,
    end_of: fn(&PartitionLog) -> i64,
) -> (i64, Option<f64>) {
    let non_empty = || logs.values().filter(|log| log.end > log.start);
    let record_count = |log: &PartitionLog| end_of(log) - log.start;

    let records = non_empty().map(record_count).sum();
    let bytes = non_empty()
        .map(|log| Some(log.record_bytes? * record_count(log) as f64))
        .sum();
    (records, bytes)
}

/// Returns the offsets and the mean record size of each partition that has a leader, with no records deleted yet.
/// `assumes_tiered` skips the lookup of whether the topic has tiered storage.
async fn partition_logs(
    ctx: &UserContext,
    topic: &TopicMetadata,
    assumes_tiered: bool,
) -> Result<BTreeMap<i32, PartitionLog>, Error> {
    let is_tiered = assumes_tiered || has_tiered_storage(ctx, &topic.name).await?;
    let starts = offsets_at(ctx, topic, EARLIEST_TIMESTAMP).await?;
    let local_starts = if is_tiered {
        offsets_at(ctx, topic, EARLIEST_LOCAL_TIMESTAMP).await?
    } else {
        starts.clone()
    };
    let ends = offsets_at(ctx, topic, LATEST_TIMESTAMP).await?;
    let sizes = replica_sizes(ctx, topic).await?;

    let has_partition_without_local_records = local_starts
        .iter()
        .any(|(partition, local_start)| ends.get(partition) == Some(local_start));
    // Remote sizes matter only for a partition without local records. If they cannot be read, its size is unknown.
    let remote_sizes = if is_tiered && has_partition_without_local_records {
        remote_segments::remote_partition_sizes(&ctx.client, topic)
            .await
            .unwrap_or_default()
    } else {
        BTreeMap::new()
    };

    let mut logs = BTreeMap::new();
    for partition in &topic.partitions {
        let index = partition.partition;
        let (Some(&start), Some(&local_start), Some(&end)) = (
            starts.get(&index),
            local_starts.get(&index),
            ends.get(&index),
        ) else {
            continue;
        };

        let mut log = PartitionLog {
            start,
            local_start,
            end,
            record_bytes: None,
            new_start: start,
        };
        let local_bytes = sizes.get(&(index, partition.leader)).copied();
        log.record_bytes = mean_record_bytes(&log, local_bytes, remote_sizes.get(&index).copied());
        logs.insert(index, log);
    }
    Ok(logs)
}

/// Returns the mean size of a log's local records, or of its remote records if it has no local ones.
fn mean_record_bytes(
    log: &PartitionLog,
    local_bytes: Option<i64>,
    remote_bytes: Option<u64>,
) -> Option<f64> {
    // A broker reports the size of the local segments only, so it is divided by the local offsets.
    if log.end > log.local_start {
        return Some(local_bytes? as f64 / (log.end - log.local_start) as f64);
    }

    Some(remote_bytes? as f64 / (log.end - log.start).max(1) as f64)
}

/// Returns whether a topic is tiered. Assumes that it is not if the user may not see its configs.
async fn has_tiered_storage(ctx: &UserContext, topic: &str) -> Result<bool, Error> {
    match ctx
        .admin
        .describe_configs(&ConfigResource::Topic(topic.to_owned()))
        .await
    {
        Err(error) if error.code() == Some(client::ErrorCode::TopicAuthorizationFailed) => {
            Ok(false)
        }
        entries => Ok(configs::is_enabled(&entries?, "remote.storage.enable")),
    }
}

/// Lists the groups with offsets in the topic, and returns the number of groups that were not checked. Reads current
/// offsets, because the lag in a list of groups can be a minute old.
async fn affected_groups(
    ctx: &UserContext,
    topic: &str,
    logs: &BTreeMap<i32, PartitionLog>,
) -> Result<(Vec<AffectedGroup>, usize), Error> {
    let mut groups = ctx.admin.list_groups(&[], &[]).await?;
    // If not all groups can be checked, those with members matter most.
    groups.sort_by_key(|group| matches!(group.state.as_str(), "Empty" | "Dead"));

    let checks = groups
        .iter()
        .map(|group| affected_group(ctx, group, topic, logs));
    // Without `boxed`, the compiler cannot prove that the closure is `Send` for all lifetimes.
    let results = run_bounded(checks, REQUEST_TIMEOUT).boxed().await?;

    let unchecked = groups.len() - results.len();
    let mut affected: Vec<AffectedGroup> = results.into_iter().flatten().collect();
    affected.sort_by(|a, b| a.id.cmp(&b.id));
    Ok((affected, unchecked))
}

/// Runs at most [`MAX_CHECKED_GROUPS`] of `checks`, and returns the results of those that finish within `timeout`.
async fn run_bounded<T>(
    checks: impl Iterator<Item = impl Future<Output = Result<T, Error>>>,
    timeout: Duration,
) -> Result<Vec<T>, Error> {
    let mut running =
        stream::iter(checks.take(MAX_CHECKED_GROUPS)).buffer_unordered(MAX_CONCURRENT_CHECKS);

    let mut results = Vec::new();
    let collect = async {
        while let Some(result) = running.next().await {
            results.push(result?);
        }
        Ok::<(), Error>(())
    };

    tokio::time::timeout(timeout, collect)
        .await
        .unwrap_or(Ok(()))?;
    Ok(results)
}

/// Describes a group if it has offsets in the topic.
async fn affected_group(
    ctx: &UserContext,
    group: &ListedGroup,
    topic: &str,
    logs: &BTreeMap<i32, PartitionLog>,
) -> Result<Option<AffectedGroup>, Error> {
    let offsets = match group_positions(ctx, group).await {
        // Describe on the cluster lists groups whose offsets the user may not see.
        Err(error) if error.code() == Some(client::ErrorCode::GroupAuthorizationFailed) => {
            return Ok(None);
        }
        offsets => offsets?,
    };

    let mut positions = Vec::new();
    for ((name, partition), offset) in offsets {
        if name == topic
            && let Some(log) = logs.get(&partition)
        {
            positions.push((log, offset));
        }
    }
    if positions.is_empty() {
        return Ok(None);
    }

    let unread: i64 = positions
        .iter()
        .map(|(log, offset)| log.unread(*offset))
        .sum();
    let lag: i64 = positions
        .iter()
        .map(|(log, offset)| (log.end - log.start.max(*offset)).max(0))
        .sum();

    Ok(Some(AffectedGroup {
        id: group.id.clone(),
        state: group.state.clone(),
        unread,
        lag,
    }))
}

/// Returns the start offsets of a share group, or the committed offsets of any other group.
async fn group_positions(
    ctx: &UserContext,
    group: &ListedGroup,
) -> Result<Vec<(client::TopicPartition, i64)>, Error> {
    if group.group_type == "share" {
        let offsets = ctx.admin.share_offsets(&group.id).await?;
        let starts = offsets
            .into_iter()
            .filter_map(|(partition, offset)| Some((partition, offset.start?)));
        return Ok(starts.collect());
    }

    let offsets = ctx
        .admin
        .group_offsets(&group.id, Isolation::ReadUncommitted)
        .await?;
    let committed = offsets
        .into_iter()
        .map(|(partition, committed)| (partition, committed.offset));
    Ok(committed.collect())
}

/// Reads the oldest records of a few partitions, and counts those that compaction would delete: records without
/// a key, and records whose key occurs again.
async fn sample_keys(
    ctx: &UserContext,
    topic: &str,
    logs: &BTreeMap<i32, PartitionLog>,
) -> Result<CompactionEstimate, HttpError> {
    let mut sample = CompactionEstimate::default();
    let read = async {
        let non_empty = logs.iter().filter(|(_, log)| log.end > log.start);
        for (partition, log) in non_empty.take(SAMPLED_PARTITIONS) {
            sample_partition(ctx, topic, *partition, log.end, &mut sample).await?;
        }
        Ok::<(), Error>(())
    };

    // After a timeout, the records that have been read so far are the sample.
    tokio::time::timeout(REQUEST_TIMEOUT, read)
        .await
        .unwrap_or(Ok(()))?;
    Ok(sample)
}

/// Adds the oldest records of one partition to `sample`.
async fn sample_partition(
    ctx: &UserContext,
    topic: &str,
    partition: i32,
    log_end_offset: i64,
    sample: &mut CompactionEstimate,
) -> Result<(), Error> {
    let options = ConsumerOptions {
        isolation: Isolation::ReadUncommitted,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(ctx.client.clone(), options);
    let mut position = consumer.assign(topic, partition, Start::Earliest).await?;
    let end = log_end_offset.min(position.saturating_add(SAMPLED_OFFSETS_PER_PARTITION));

    let mut key_hashes = BTreeSet::new();
    while position < end {
        for records in consumer.poll().await? {
            records.for_each(&mut |record| {
                if record.offset.0 < end {
                    sample.count_record(record.key, &mut key_hashes);
                }
                ControlFlow::Continue(())
            })?;
            position = position.max(records.next_offset());
        }
    }

    Ok(())
}

impl CompactionEstimate {
    /// Counts one record. `key_hashes` holds the keys that its partition has had so far.
    fn count_record(&mut self, key: Option<&[u8]>, key_hashes: &mut BTreeSet<u64>) {
        self.sampled += 1;

        let Some(key) = key else {
            self.without_key += 1;
            self.deleted += 1;
            return;
        };

        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let is_new_key = key_hashes.insert(hasher.hash_one(key));
        if !is_new_key {
            self.deleted += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, MAX_CHECKED_GROUPS, PartitionLog, run_bounded};

    #[tokio::test]
    async fn group_checks_are_limited_and_a_stuck_one_does_not_block_the_others() {
        let many = (0..=MAX_CHECKED_GROUPS).map(async |index| Ok(index));
        assert_eq!(
            run_bounded(many, Duration::from_secs(600))
                .await
                .unwrap()
                .len(),
            MAX_CHECKED_GROUPS
        );
        let first_is_stuck = (0..3).map(async |index| {
            if index == 0 {
                std::future::pending().await
            } else {
                Ok(index)
            }
        });
        assert_eq!(
            run_bounded(first_is_stuck, Duration::from_millis(10))
                .await
                .unwrap(),
            [1, 2]
        );
    }

    #[test]
    fn strictest_limit_determines_the_deleted_and_unread_records() {
        let mut log = PartitionLog {
            start: 100,
            local_start: 100,
            end: 1100,
            record_bytes: Some(10.0),
            new_start: 100,
        };
        log.limit_size(u64::MAX);
        assert_eq!(log.new_start, 100);
        log.limit_size(2000);
        log.delete_before(500);
        assert_eq!(
            (
                log.new_start,
                log.unread(0),
                log.unread(850),
                log.unread(1000)
            ),
            (900, 800, 50, 0)
        );
    }
}
