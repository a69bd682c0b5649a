//! A node's metrics, stored as plain atomics and rendered in Prometheus text format.

mod coordinator;
mod event_loops;
mod groups;
mod instruments;
mod limits;
mod listeners;
mod recent_ratio;
mod replicas;
mod requests;
mod share_groups;
mod tiered_storage;
mod transactions;

pub use coordinator::CoordinatorMetrics;
pub use event_loops::{EventLoopMetrics, EventLoopUsage};
pub use groups::GroupMetrics;
pub use instruments::{BUCKET_BOUNDS_US, Counter, Gauge, Histogram, LabeledGauge};
pub use limits::{HardLimit, LimitMetrics};
pub use listeners::ListenerConnections;
pub use recent_ratio::RecentRatio;
pub use replicas::ReplicaMetrics;
pub use requests::{PhaseDurations, RequestKind, RequestMetrics, RequestPhase};
pub use share_groups::ShareMetrics;
pub use tiered_storage::TieredStorageMetrics;
pub use transactions::TransactionMetrics;

use crate::catalog::CATALOG;
use crate::format::{MetricFamily, Series};
use crate::sharded::{Sharded, ShardedCounter};
use instruments::{BucketCounts, MICROS_PER_SECOND};
use requests::ApiNames;

/// Log compaction metrics.
#[derive(Debug, Default)]
pub struct CleanerMetrics {
    /// Number of log compactions performed.
    pub compactions: Counter,
    /// Bytes read by log compaction.
    pub read_bytes: Counter,
    /// Bytes written by log compaction.
    pub written_bytes: Counter,
    /// Partitions that cannot be compacted because their log is corrupt.
    pub uncleanable_partitions: Gauge,
    /// Partitions that this node leads and whose tombstones are retained for a replica that is offline or behind.
    pub tombstone_removal_blocked_partitions: Gauge,
    /// Replicas that were replicated again because they had missed tombstones or transaction markers.
    pub replica_resets: Counter,
}

/// Metrics of the fetch session cache (KIP-227).
#[derive(Debug, Default)]
pub struct FetchSessionMetrics {
    /// Cached sessions.
    pub sessions: Gauge,
    /// Partitions in all sessions.
    pub cached_partitions: Gauge,
    /// Sessions that were removed for lack of space.
    pub evictions: Counter,
    /// Requests for a session that were denied for lack of space.
    pub denials: Counter,
}

/// Produce and fetch traffic of one topic on this node.
#[derive(Debug, Default)]
pub struct TopicTraffic {
    /// Batches appended for producers.
    pub produced_batches: Counter,
    /// Records appended for producers.
    pub produced_records: Counter,
    /// Bytes appended for producers.
    pub produced_bytes: Counter,
    /// The number of consumer fetches. A request that fetches several of the topic's partitions counts once for each
    /// partition.
    pub fetches: Counter,
    /// Bytes sent to consumers.
    pub fetched_bytes: Counter,
    /// Batches that a partition has rejected, for a reason other than a leader change.
    pub failed_produces: Counter,
    /// Consumer fetches that a partition has failed to serve, apart from errors that clients handle routinely.
    pub failed_fetches: Counter,
}

/// The metrics of one node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Number of per-topic and per-group series left out of the metrics output because the maximum number of series was
    /// reached.
    pub omitted_series: Gauge,
    /// The requests that the node has served.
    pub requests: RequestMetrics,
    /// The saturation of the event loops.
    pub event_loops: EventLoopMetrics,
    /// Bytes received on connections.
    pub received_bytes: ShardedCounter,
    /// Bytes sent on connections.
    pub sent_bytes: ShardedCounter,
    /// Open connections.
    pub connections: Gauge,
    /// Open connections of each listener.
    pub listener_connections: ListenerConnections,
    /// Connections accepted.
    pub accepted: Counter,
    /// Connections rejected because of a limit.
    pub rejected_connections: Counter,
    /// Requests that were throttled by a quota.
    pub throttled_requests: Counter,
    /// Bytes of memory held by requests that are still being received.
    pub request_memory: Gauge,
    /// Connections waiting for request memory.
    pub connections_awaiting_memory: Gauge,
    /// Number of times a connection had to wait for request memory.
    pub request_memory_waits: Counter,
    /// Number of connections closed for sending a request too slowly while other connections were waiting for request
    /// memory.
    pub slow_connections_closed: Counter,
    /// Bytes of batches appended for producers.
    pub produced_bytes: ShardedCounter,
    /// Records appended for producers.
    pub produced_records: ShardedCounter,
    /// Bytes of batches sent to consumers.
    pub fetched_bytes: ShardedCounter,
    /// The sum of [`TopicTraffic::failed_produces`] over all topics, including deleted ones.
    pub failed_produces: Counter,
    /// The sum of [`TopicTraffic::failed_fetches`] over all topics, including deleted ones.
    pub failed_fetches: Counter,
    /// The estimated number of records sent to consumers in Fetch responses. Only the broker's history reports this.
    pub fetched_records: ShardedCounter,
    /// The time to prepare a consumer's Fetch response, without the wait for new records. Only the broker's history
    /// reports this.
    pub consumer_fetch_seconds: Sharded<Histogram>,
    /// The number of group commits performed. A group commit is one disk sync that is shared by a batch of writes.
    pub disk_sync_batches: Counter,
    /// The duration of a group commit, which is one disk sync that is shared by a batch of writes.
    pub commit_seconds: Histogram,
    /// Partitions on this node.
    pub partitions: Gauge,
    /// Total size of all logs in bytes.
    pub log_size_bytes: Gauge,
    /// Offline log directories.
    pub offline_log_dirs: Gauge,
    /// Log directories whose disk has stopped completing operations.
    pub stalled_log_dirs: Gauge,
    /// Log directories that reject produce requests because their disk is nearly full.
    pub full_log_dirs: Gauge,
    /// Partition directories that the metadata does not assign to this node.
    pub stray_replicas: Gauge,
    /// Total size of the stray replicas.
    pub stray_replica_bytes: Gauge,
    /// Offset of the newest metadata record.
    pub metadata_offset: Gauge,
    /// Logs still to be recovered after an unclean shutdown.
    pub remaining_logs_to_recover: Gauge,
    /// Segments still to be scanned in the logs being recovered.
    pub remaining_segments_to_recover: Gauge,
    /// Time from start to ready, in microseconds.
    pub startup_us: Gauge,
    /// Log compaction metrics.
    pub cleaner: CleanerMetrics,
    /// The group coordinator's metrics.
    pub groups: GroupMetrics,
    /// The transaction coordinator's metrics.
    pub transactions: TransactionMetrics,
    /// Metrics of share groups.
    pub share_groups: ShareMetrics,
    /// Replication, leadership and controller metrics.
    pub replicas: ReplicaMetrics,
    /// Tiered storage metrics.
    pub tiered_storage: TieredStorageMetrics,
    /// Fetch session metrics.
    pub fetch_sessions: FetchSessionMetrics,
    /// The number of times that each hard limit was reached.
    pub limits: LimitMetrics,
}

impl Metrics {
    /// Returns the counts of [`Self::consumer_fetch_seconds`] in each bucket of [`BUCKET_BOUNDS_US`].
    #[must_use]
    pub fn consumer_fetch_latency_counts(&self) -> BucketCounts {
        Histogram::bucket_counts(self.consumer_fetch_seconds.all())
    }

    /// Renders all metrics in Prometheus text format. `api` maps an API key to its name.
    #[must_use]
    pub fn render(&self, api: ApiNames<'_>) -> String {
        let mut out = String::new();

        for row in CATALOG {
            let family = MetricFamily {
                name: row.name.into(),
                kind: row.kind,
                help: row.help,
                series: self.series(row.name, api),
            };
            family.write_to(&mut out);
        }

        out
    }

    /// Reads the metric `name` from the part that has it.
    fn series(&self, name: &str, api: ApiNames<'_>) -> Vec<Series> {
        self.node_series(name)
            .or_else(|| self.requests.series(name, api))
            .or_else(|| self.groups.series(name))
            .or_else(|| self.transactions.series(name))
            .or_else(|| self.share_groups.series(name))
            .or_else(|| self.replicas.metric_value(name).map(Series::single))
            .or_else(|| self.tiered_storage.metric_value(name).map(Series::single))
            .unwrap_or_else(|| Series::single(self.scalar_value(name)))
    }

    fn node_series(&self, name: &str) -> Option<Vec<Series>> {
        let series = match name {
            "thalweg_event_loop_busy_seconds_total" => self.event_loops.series(),
            "thalweg_commit_seconds" => Series::single(self.commit_seconds.sample()),
            "thalweg_limit_hits_total" => self.limits.series(),
            "thalweg_startup_seconds" => {
                Series::single(self.startup_us.get() as f64 / MICROS_PER_SECOND)
            }
            _ => return None,
        };
        Some(series)
    }

    fn scalar_value(&self, name: &str) -> i64 {
        let counter = |counter: &Counter| i64::try_from(counter.get()).unwrap_or(i64::MAX);
        let sharded = |counter: &ShardedCounter| i64::try_from(counter.get()).unwrap_or(i64::MAX);

        match name {
            "thalweg_dropped_series" => self.omitted_series.get(),
            "thalweg_received_bytes_total" => sharded(&self.received_bytes),
            "thalweg_sent_bytes_total" => sharded(&self.sent_bytes),
            "thalweg_connections" => self.connections.get(),
            "thalweg_connections_total" => counter(&self.accepted),
            "thalweg_rejected_connections_total" => counter(&self.rejected_connections),
            "thalweg_throttled_requests_total" => counter(&self.throttled_requests),
            "thalweg_request_memory_bytes" => self.request_memory.get(),
            "thalweg_waiting_requests" => self.connections_awaiting_memory.get(),
            "thalweg_request_waits_total" => counter(&self.request_memory_waits),
            "thalweg_slow_requests_closed_total" => counter(&self.slow_connections_closed),
            "thalweg_produced_bytes_total" => sharded(&self.produced_bytes),
            "thalweg_produced_records_total" => sharded(&self.produced_records),
            "thalweg_fetched_bytes_total" => sharded(&self.fetched_bytes),
            "thalweg_incremental_fetch_sessions" => self.fetch_sessions.sessions.get(),
            "thalweg_incremental_fetch_partitions_cached" => {
                self.fetch_sessions.cached_partitions.get()
            }
            "thalweg_incremental_fetch_session_evictions_total" => {
                counter(&self.fetch_sessions.evictions)
            }
            "thalweg_incremental_fetch_session_denials_total" => {
                counter(&self.fetch_sessions.denials)
            }
            "thalweg_commits_total" => counter(&self.disk_sync_batches),
            "thalweg_partitions" => self.partitions.get(),
            "thalweg_log_size_bytes" => self.log_size_bytes.get(),
            "thalweg_offline_log_dirs" => self.offline_log_dirs.get(),
            "thalweg_stalled_log_dirs" => self.stalled_log_dirs.get(),
            "thalweg_full_log_dirs" => self.full_log_dirs.get(),
            "thalweg_stray_replicas" => self.stray_replicas.get(),
            "thalweg_stray_replica_bytes" => self.stray_replica_bytes.get(),
            "thalweg_compactions_total" => counter(&self.cleaner.compactions),
            "thalweg_compaction_read_bytes_total" => counter(&self.cleaner.read_bytes),
            "thalweg_compaction_written_bytes_total" => counter(&self.cleaner.written_bytes),
            "thalweg_uncleanable_partitions" => self.cleaner.uncleanable_partitions.get(),
            "thalweg_tombstone_removal_blocked_partitions" => {
                self.cleaner.tombstone_removal_blocked_partitions.get()
            }
            "thalweg_compacted_replica_resets_total" => counter(&self.cleaner.replica_resets),
            "thalweg_metadata_offset" => self.metadata_offset.get(),
            "thalweg_remaining_logs_to_recover" => self.remaining_logs_to_recover.get(),
            "thalweg_remaining_segments_to_recover" => self.remaining_segments_to_recover.get(),
            other => panic!("{other} is in the catalog but has no value"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HardLimit, Metrics, PhaseDurations, RequestKind, RequestPhase};
    use crate::CATALOG;
    use std::sync::Arc;
    use std::time::Duration;
    use test_util::ManualClock;
    use types::ErrorCode;

    #[test]
    fn every_catalog_metric_is_rendered() {
        let metrics = Metrics::default();

        let mut phases = PhaseDurations::default();
        phases.add(RequestPhase::Send, Duration::from_millis(1));
        metrics
            .requests
            .record(RequestKind::Api(3), Duration::from_micros(70), true);
        metrics
            .requests
            .record_phases(RequestKind::ConsumerFetch, &phases);
        metrics
            .requests
            .record_error_code(RequestKind::Api(3), ErrorCode::InvalidRequest);

        let clock = Arc::new(ManualClock::default());
        metrics
            .event_loops
            .register("loop-0", Arc::clone(&clock) as _)
            .on_busy();
        clock.advance(7);

        metrics.commit_seconds.observe(Duration::from_secs(9));
        let Metrics {
            received_bytes,
            sent_bytes,
            produced_bytes,
            produced_records,
            fetched_bytes,
            ..
        } = &metrics;
        [
            received_bytes,
            sent_bytes,
            produced_bytes,
            produced_records,
            fetched_bytes,
        ]
        .iter()
        .for_each(|one| one.add(7));
        for counter in [
            &metrics.accepted,
            &metrics.rejected_connections,
            &metrics.throttled_requests,
            &metrics.request_memory_waits,
            &metrics.slow_connections_closed,
            &metrics.disk_sync_batches,
            &metrics.cleaner.compactions,
            &metrics.cleaner.read_bytes,
            &metrics.cleaner.written_bytes,
            &metrics.cleaner.replica_resets,
            &metrics.fetch_sessions.evictions,
            &metrics.fetch_sessions.denials,
        ] {
            counter.add(7);
        }
        for gauge in [
            &metrics.omitted_series,
            &metrics.fetch_sessions.sessions,
            &metrics.fetch_sessions.cached_partitions,
            &metrics.connections,
            &metrics.request_memory,
            &metrics.connections_awaiting_memory,
            &metrics.partitions,
            &metrics.log_size_bytes,
            &metrics.offline_log_dirs,
            &metrics.stalled_log_dirs,
            &metrics.full_log_dirs,
            &metrics.stray_replicas,
            &metrics.stray_replica_bytes,
            &metrics.metadata_offset,
            &metrics.remaining_logs_to_recover,
            &metrics.remaining_segments_to_recover,
            &metrics.startup_us,
            &metrics.cleaner.uncleanable_partitions,
            &metrics.cleaner.tombstone_removal_blocked_partitions,
        ] {
            gauge.set(7);
        }
        metrics.limits.record(HardLimit::OpenSegments, 7);
        metrics.groups.set_all_nonzero();
        metrics.transactions.set_all_nonzero();
        metrics.share_groups.set_all_nonzero();
        metrics.replicas.set_all_nonzero();
        metrics.tiered_storage.set_all_nonzero();
        let text = metrics.render(&|key| (key == 3).then_some("Metadata"));
        for row in CATALOG {
            let is_rendered = text
                .lines()
                .any(|line| line.starts_with(row.name) && !line.ends_with(" 0"));
            assert!(is_rendered, "{} was not rendered:\n{text}", row.name);
        }
        assert!(
            text.contains("thalweg_request_seconds_bucket{api=\"Metadata\",le=\"0.0001\"} 1"),
            "{text}"
        );
        assert!(
            text.contains("thalweg_commit_seconds_bucket{le=\"5\"} 0"),
            "{text}"
        );
        assert!(
            text.contains("thalweg_commit_seconds_bucket{le=\"+Inf\"} 1"),
            "{text}"
        );
        assert!(
            text.contains("\nthalweg_consumer_groups{state=\"Stable\"} 7\n"),
            "{text}"
        );
        assert!(
            text.contains("\nthalweg_group_rebalances_total{type=\"classic\"} 7\n"),
            "{text}"
        );
    }
}
