//! Fetches the same offsets from both clusters, and compares the batches.
//!
//! One request works for a few seconds and returns what is left, so the broker keeps no state, and the comparison ends
//! when its client does.

use super::Verification;
use super::offsets::list;
use crate::cluster::{Cluster, MirrorError, OffsetKind, check_code};
use config::topic_keys;
use futures_util::{StreamExt, stream};
use metadata::MetadataImage;
use mirror_coordinator::{Compaction, Report, Severity, compare_batches};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::verify_mirror_request::ChecksumRange;
use protocol::messages::verify_mirror_response::{UncheckedRange, VerifyMirrorResponse};
use protocol::mirror::MirrorCheck;
use protocol::wire::Records;
use std::cell::Cell;
use std::ops::{Range, RangeInclusive};
use tokio::time::{Duration, Instant};
use types::TopicPartition;

/// How long one request starts new fetches.
const WORK_TIME: Duration = Duration::from_secs(3);
const MAX_CONCURRENT_RANGES: usize = 4;
const FETCH_BYTES: i32 = 4 << 20;
/// The wait gives a broker time to read from tiered storage.
const FETCH_WAIT_MS: i32 = 500;
/// How often a step may fail or return nothing before its partition is given up.
const MAX_ATTEMPTS: usize = 5;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The versions of Fetch that have record batches and topic names.
const FETCH_VERSIONS: RangeInclusive<i16> = 4..=12;

/// The comparison of one partition.
struct RangeComparison {
    partition: TopicPartition,
    remaining: Range<i64>,
    compaction: Compaction,
    compared: usize,
    skipped: usize,
    difference: Option<String>,
}

/// The limits that the partitions of one request share.
struct Budget {
    started_at: Instant,
    source_bytes: Cell<u64>,
    /// The mirror's throttle, in bytes per second.
    rate: Option<u64>,
}

impl Budget {
    /// Returns the time at which the throttle allows the next fetch.
    fn next_fetch_at(&self) -> Instant {
        let earned_ms = self
            .rate
            .map_or(0, |rate| self.source_bytes.get() * 1_000 / rate);

        self.started_at + Duration::from_millis(earned_ms)
    }

    /// Waits for the throttle, and returns whether the request has time for another fetch.
    async fn wait_for_turn(&self) -> bool {
        let deadline = self.started_at + WORK_TIME;
        tokio::time::sleep_until(self.next_fetch_at().min(deadline)).await;

        Instant::now() < deadline
    }

    /// Returns a fetch size that lets the concurrent fetches fit in one second of the throttle.
    fn fetch_bytes(&self) -> i32 {
        let share = self.rate.unwrap_or(u64::MAX) / MAX_CONCURRENT_RANGES as u64;

        i32::try_from(share)
            .unwrap_or(FETCH_BYTES)
            .clamp(1, FETCH_BYTES)
    }
}

impl Verification {
    /// Compares the batches in `ranges` until the budget is used up. The response lists the ranges that remain.
    pub(super) async fn compare_checksums(
        &self,
        ranges: &[ChecksumRange<'_>],
    ) -> Result<VerifyMirrorResponse<'static>, MirrorError> {
        self.source.refresh(None).await?;
        self.local.refresh(None).await?;

        let image = self.manager.replicas.context.image();
        let topics = self.topics_of_mirror();
        if let Some(range) = ranges.iter().find(|range| !topics.contains(&*range.topic)) {
            return Err(format!("the mirror does not copy topic {}", range.topic).into());
        }

        let budget = Budget {
            started_at: Instant::now(),
            source_bytes: Cell::new(0),
            rate: self.config.throttled_rate,
        };
        let comparisons = stream::iter(ranges).map(async |range| {
            let mut comparison = RangeComparison {
                partition: TopicPartition::new(&*range.topic, range.partition_index),
                remaining: range.start_offset..range.end_offset,
                compaction: self.compaction_of(&range.topic, &image),
                compared: 0,
                skipped: 0,
                difference: None,
            };
            self.compare_range(&mut comparison, &budget).await;
            comparison
        });
        let comparisons: Vec<_> = comparisons.buffered(MAX_CONCURRENT_RANGES).collect().await;

        Ok(self.checksum_response(comparisons))
    }

    /// Returns whether compaction may have changed a topic's batches, which includes a topic with unknown configs.
    fn compaction_of(&self, topic: &str, image: &MetadataImage) -> Compaction {
        let local = image.topics().by_name(topic);
        let link = local.and_then(|local| image.mirror_link(local.id()));
        let has_unknown_configs = link.is_some_and(|link| link.has_unknown_configs);

        let context = &self.manager.replicas.context;
        let is_compacted = context
            .topic_config_entries(image, topic)
            .iter()
            .any(|entry| {
                let value = entry.value.as_deref().unwrap_or_default();
                entry.name == topic_keys::CLEANUP_POLICY.name() && value.contains("compact")
            });

        if is_compacted || has_unknown_configs {
            Compaction::Possible
        } else {
            Compaction::Impossible
        }
    }

    async fn compare_range(&self, comparison: &mut RangeComparison, budget: &Budget) {
        while comparison.difference.is_none() && !comparison.remaining.is_empty() {
            let has_time = budget.wait_for_turn().await;
            if !has_time {
                return;
            }

            if let Err(error) = self.compare_with_retries(comparison, budget).await {
                let offset = comparison.remaining.start;
                comparison.difference = Some(format!("cannot compare offset {offset}: {error}"));
            }
        }
    }

    /// Compares the next part of a range. Before each further attempt, skips the records that have been deleted.
    async fn compare_with_retries(
        &self,
        comparison: &mut RangeComparison,
        budget: &Budget,
    ) -> Result<(), MirrorError> {
        for _ in 1..MAX_ATTEMPTS {
            if self.compare_next(comparison, budget).await.is_ok() {
                return Ok(());
            }

            // A leader may have moved, or retention may have deleted the records.
            tokio::time::sleep(RETRY_BACKOFF).await;
            self.refresh_and_skip_deleted(comparison).await?;
            if comparison.remaining.is_empty() {
                return Ok(());
            }
        }

        self.compare_next(comparison, budget).await
    }

    /// Refreshes the partition's leaders, and skips the offsets that either cluster has deleted.
    async fn refresh_and_skip_deleted(
        &self,
        comparison: &mut RangeComparison,
    ) -> Result<(), MirrorError> {
        let topic = &*comparison.partition.topic;
        let partitions = std::slice::from_ref(&comparison.partition);

        for cluster in [&self.source, &self.local] {
            cluster.refresh(Some(&[topic])).await?;

            let log_starts = list(cluster, partitions, OffsetKind::LogStart).await;
            for start in log_starts.into_values() {
                comparison.remaining.start = comparison.remaining.start.max(start);
            }
        }
        Ok(())
    }

    /// Fetches the start of the remaining range from both clusters, and advances `comparison` past what both returned.
    async fn compare_next(
        &self,
        comparison: &mut RangeComparison,
        budget: &Budget,
    ) -> Result<(), MirrorError> {
        let offset = comparison.remaining.start;
        let max_bytes = budget.fetch_bytes();

        let source = fetch(&self.source, &comparison.partition, offset, max_bytes).await;
        let source = source.map_err(|error| format!("at the source, {error}"))?;
        budget
            .source_bytes
            .update(|bytes| bytes + source.len() as u64);

        let local = fetch(&self.local, &comparison.partition, offset, max_bytes).await;
        let local = local.map_err(|error| format!("on this cluster, {error}"))?;

        let result = compare_batches(
            &source,
            &local,
            &comparison.remaining,
            comparison.compaction,
        );
        if result.next_offset <= offset {
            return Err("one of the clusters returns no records".into());
        }

        comparison.remaining.start = result.next_offset;
        comparison.compared += result.compared;
        comparison.skipped += result.skipped;
        comparison.difference = result.difference;
        Ok(())
    }

    /// Reports the counts and differences of the comparisons, and the remainder of each range without a difference.
    fn checksum_response(
        &self,
        comparisons: Vec<RangeComparison>,
    ) -> VerifyMirrorResponse<'static> {
        let check = MirrorCheck::Checksums;
        let mut report = Report::new(&[check], self.config.accepted_differences.clone());
        let mut ranges = Vec::new();

        for comparison in comparisons {
            let name = comparison.partition;
            report.count(check, comparison.compared);
            report.count_skipped(check, comparison.skipped);

            if let Some(difference) = comparison.difference {
                let message = format!("{name}: {difference}");
                report.add(check, &name.topic, Severity::Difference, message);
            } else if !comparison.remaining.is_empty() {
                ranges.push(UncheckedRange {
                    topic: name.topic.to_string().into(),
                    partition_index: name.partition.0,
                    start_offset: comparison.remaining.start,
                    end_offset: comparison.remaining.end,
                    ..UncheckedRange::default()
                });
            }
        }

        VerifyMirrorResponse {
            ranges,
            ..report.into_response()
        }
    }
}

/// Returns the batches of a partition from `offset` on, including those of aborted transactions.
async fn fetch(
    cluster: &Cluster,
    name: &TopicPartition,
    offset: i64,
    max_bytes: i32,
) -> Result<Vec<u8>, MirrorError> {
    let metadata = cluster.client.metadata();
    let current = match metadata.partition(&name.topic, name.partition.0) {
        Some(partition) if partition.leader >= 0 => partition,
        _ => return Err("the partition has no leader".into()),
    };

    let partition = FetchPartition {
        partition: name.partition.0,
        current_leader_epoch: current.leader_epoch,
        fetch_offset: offset,
        partition_max_bytes: max_bytes,
        ..FetchPartition::default()
    };
    let request = FetchRequest {
        max_wait_ms: FETCH_WAIT_MS,
        min_bytes: 1,
        max_bytes,
        topics: vec![FetchTopic {
            topic: (*name.topic).into(),
            partitions: vec![partition],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };

    let channel = cluster.channel(current.leader).await?;
    let version = channel.negotiate_version::<FetchRequest<'_>>(FETCH_VERSIONS)?;
    let frame = channel.send(&request, version).await?;
    let response = frame.decode()?;
    check_code("Fetch", response.error_code)?;

    let data = response
        .responses
        .first()
        .and_then(|topic| topic.partitions.first());
    let data = data.ok_or("the response does not include the partition")?;
    check_code("Fetch", data.error_code)?;

    match &data.records {
        Records::Bytes(bytes) => Ok(bytes.to_vec()),
        Records::Null | Records::FileRegionLen(_) => Ok(Vec::new()),
    }
}
