//! The catalog of Thalweg's own metrics.

use crate::exporter_compat::EXPORTED;
use crate::format::MetricKind;
use std::fmt::Write;

/// The definition of one metric.
#[derive(Clone, Copy, Debug)]
pub struct MetricDefinition {
    /// Metric name, ending in the unit.
    pub name: &'static str,
    /// Metric type.
    pub kind: MetricKind,
    /// The metric's label names, separated by commas, if it has any.
    pub label: Option<&'static str>,
    /// One-sentence description.
    pub help: &'static str,
}

macro_rules! catalog {
    ($($name:literal $kind:ident $label:expr, $help:literal;)*) => {
        /// All metrics, in output order.
        pub const CATALOG: &[MetricDefinition] =
            &[$(MetricDefinition { name: $name, kind: MetricKind::$kind, label: $label, help: $help },)*];
    };
}

catalog! {
    "thalweg_dropped_series" Gauge None, "Topic and group series omitted because their number exceeds thalweg.metrics.series.max.";
    "thalweg_requests_total" Counter Some("api"), "Requests completed, by API. Fetches are FetchConsumer or FetchFollower, or Fetch for the metadata log.";
    "thalweg_request_errors_total" Counter Some("api"), "Requests that returned an error or closed their connection, by API.";
    "thalweg_response_errors_total" Counter Some("api, error"), "Responses that contain an error code, by API and code. A response counts once for each code in it.";
    "thalweg_request_seconds" Histogram Some("api"), "Time from starting to handle a request until its response is ready, by API.";
    "thalweg_request_phase_seconds" Histogram Some("api, phase"), "Time that Produce, FetchConsumer and FetchFollower requests spend in each phase, from being read until their response is sent.";
    "thalweg_event_loop_busy_seconds_total" Counter Some("thread"), "Time in which an event loop was not waiting for events. The loop is saturated when the rate approaches 1.";
    "thalweg_received_bytes_total" Counter None, "Bytes received on connections.";
    "thalweg_sent_bytes_total" Counter None, "Bytes sent on connections.";
    "thalweg_connections" Gauge None, "Open connections.";
    "thalweg_connections_total" Counter None, "Connections accepted.";
    "thalweg_rejected_connections_total" Counter None, "Connections rejected because a limit was reached.";
    "thalweg_throttled_requests_total" Counter None, "Requests after which the client was throttled by a quota.";
    "thalweg_request_memory_bytes" Gauge None, "Memory held by partially received requests (queued.max.request.bytes).";
    "thalweg_waiting_requests" Gauge None, "Connections whose reads are paused until other connections release request memory.";
    "thalweg_request_waits_total" Counter None, "Number of times a connection had to wait for request memory.";
    "thalweg_slow_requests_closed_total" Counter None, "Connections closed for sending or reading too slowly while holding request or response memory that others needed.";
    "thalweg_produced_bytes_total" Counter None, "Bytes of record batches appended for producers.";
    "thalweg_produced_records_total" Counter None, "Records appended for producers.";
    "thalweg_fetched_bytes_total" Counter None, "Bytes of record batches sent to consumers.";
    "thalweg_incremental_fetch_sessions" Gauge None, "Cached fetch sessions of consumers and followers.";
    "thalweg_incremental_fetch_partitions_cached" Gauge None, "Partitions in all cached fetch sessions.";
    "thalweg_incremental_fetch_session_evictions_total" Counter None, "Fetch sessions evicted because the cache was full.";
    "thalweg_incremental_fetch_session_denials_total" Counter None, "Fetches that requested a session but were served without one because the cache was full.";
    "thalweg_limit_hits_total" Counter Some("limit"), "Times that the node reached a hard limit, by limit.";
    "thalweg_commits_total" Counter None, "Group commits (batched disk syncs).";
    "thalweg_commit_seconds" Histogram None, "Duration of a group commit (batched disk sync).";
    "thalweg_partitions" Gauge None, "Partitions on this node.";
    "thalweg_log_size_bytes" Gauge None, "Total size of all logs in bytes.";
    "thalweg_offline_log_dirs" Gauge None, "Log directories that are offline after a failure.";
    "thalweg_stalled_log_dirs" Gauge None, "Log directories whose disk has not completed an operation within `thalweg.disk.stall.timeout.ms`.";
    "thalweg_full_log_dirs" Gauge None, "Log directories that reject produce requests because their disk is nearly full.";
    "thalweg_stray_replicas" Gauge None, "Stray replicas: partition directories that the metadata does not assign to this node.";
    "thalweg_stray_replica_bytes" Gauge None, "Total size of the stray replicas in bytes.";
    "thalweg_compactions_total" Counter None, "Number of log compactions performed.";
    "thalweg_compaction_read_bytes_total" Counter None, "Bytes read by compaction.";
    "thalweg_compaction_written_bytes_total" Counter None, "Bytes written by compaction.";
    "thalweg_uncleanable_partitions" Gauge None, "Partitions that cannot be compacted because their log is corrupt.";
    "thalweg_tombstone_removal_blocked_partitions" Gauge None, "Compacted partitions that this node leads and that must retain tombstones and transaction markers because a replica is offline or behind.";
    "thalweg_compacted_replica_resets_total" Counter None, "Replicas of compacted partitions that were discarded and replicated again because the leader had removed tombstones or transaction markers that they lacked.";
    "thalweg_damaged_replicas" Gauge None, "Replicas on this node that are corrupt, failed to open or are being rebuilt.";
    "thalweg_log_corruptions_total" Counter None, "Corrupt batches found in the logs of this node.";
    "thalweg_replica_repairs_total" Counter None, "Corrupt batches repaired in place and damaged replicas rebuilt.";
    "thalweg_scrub_bytes_total" Counter None, "Bytes whose checksums the scrub has verified.";
    "thalweg_scrub_passes_total" Counter None, "Completed scrubs of all logs of this node.";
    "thalweg_scrub_errors_total" Counter None, "Times that the scrub failed to open a segment or to save its position.";
    "thalweg_unclean_recoveries_total" Counter None, "Leaders that this node, as the active controller, elected automatically by comparing the replicas' logs.";
    "thalweg_remote_copy_segments_total" Counter None, "Segments uploaded to tiered storage.";
    "thalweg_remote_copy_bytes_total" Counter None, "Bytes of segments uploaded to tiered storage.";
    "thalweg_remote_delete_segments_total" Counter None, "Segments deleted from tiered storage.";
    "thalweg_remote_task_errors_total" Counter None, "Failed uploads and deletions in tiered storage. These are retried.";
    "thalweg_remote_fetch_bytes_total" Counter None, "Bytes of record batches read from tiered storage for consumers.";
    "thalweg_remote_fetch_errors_total" Counter None, "Failed reads from tiered storage.";
    "thalweg_remote_log_size_bytes" Gauge None, "Bytes in tiered storage for the partitions that this node leads.";
    "thalweg_remote_copy_lag_bytes" Gauge None, "Bytes of closed segments not yet uploaded to tiered storage, for the partitions that this node leads.";
    "thalweg_remote_store_check_failed" Gauge None, "1 if this node's latest check of the object store failed, otherwise 0. `thalweg doctor` shows the cause.";
    "thalweg_backup_age_seconds" Gauge None, "Age of the oldest records or group offsets that may be missing from the latest cluster backup, not counting excluded topics. 0 except on the backup coordinator.";
    "thalweg_backup_interval_seconds" Gauge None, "`thalweg.backup.interval.ms` in seconds. 0 if scheduled backups or tiered storage are disabled.";
    "thalweg_backup_excluded_topics" Gauge None, "Topics whose configs exclude records from the latest cluster backup. `thalweg cluster backup` lists them. 0 except on the backup coordinator.";
    "thalweg_leader_partitions" Gauge None, "Partitions that this node leads.";
    "thalweg_under_replicated_partitions" Gauge None, "Under-replicated partitions that this node leads.";
    "thalweg_under_min_isr_partitions" Gauge None, "Partitions that this node leads and that reject acks=all writes because too few replicas are in sync.";
    "thalweg_replica_lag_records" Gauge None, "Lag in records of the slowest follower of this node's partitions.";
    "thalweg_isr_expansions_total" Counter None, "Replicas added to the ISR of this node's partitions.";
    "thalweg_isr_shrinks_total" Counter None, "Replicas removed from the ISR of this node's partitions.";
    "thalweg_elections_total" Counter None, "Number of times this node became the leader of a partition.";
    "thalweg_active_controller" Gauge None, "1 if this node is the active controller.";
    "thalweg_fenced_brokers" Gauge None, "Fenced brokers, reported by the active controller.";
    "thalweg_offline_partitions" Gauge None, "Partitions of the cluster without a leader, reported by the active controller.";
    "thalweg_balancer_plans_total" Counter None, "Plans that automatic balancing has computed on this node.";
    "thalweg_balancer_moves_started_total" Counter None, "Reassignments that automatic balancing has started on this node.";
    "thalweg_balancer_moves_completed_total" Counter None, "Reassignments that automatic balancing has started on this node and seen complete.";
    "thalweg_balancer_pending_moves" Gauge None, "Reassignments of automatic balancing that are planned or in progress, reported by the active controller.";
    "thalweg_balancer_paused" Gauge None, "1 if automatic balancing is paused, reported by the active controller, whose log has the reason.";
    "thalweg_metadata_offset" Gauge None, "Offset of the last applied metadata record.";
    "thalweg_remaining_logs_to_recover" Gauge None, "Logs that remain to be recovered during startup after a crash.";
    "thalweg_remaining_segments_to_recover" Gauge None, "Segments that remain to be scanned in the logs being recovered.";
    "thalweg_startup_seconds" Gauge None, "Time from startup until the node was ready.";
    "thalweg_classic_groups" Gauge Some("state"), "Groups using the classic protocol that this node coordinates, by state.";
    "thalweg_consumer_groups" Gauge Some("state"), "Groups using the consumer protocol that this node coordinates, by state.";
    "thalweg_streams_groups" Gauge Some("state"), "Groups using the streams protocol that this node coordinates, by state.";
    "thalweg_share_groups" Gauge Some("state"), "Groups using the share protocol that this node coordinates, by state.";
    "thalweg_group_offsets" Gauge None, "Committed offsets of the groups that this node coordinates.";
    "thalweg_group_rebalances_total" Counter Some("type"), "Rebalances, by group type. Counts completed rebalances for classic groups, and group epoch increases for other types.";
    "thalweg_offset_commits_total" Counter None, "Offset commits by groups.";
    "thalweg_offset_expirations_total" Counter None, "Committed offsets removed because their retention period expired.";
    "thalweg_offset_deletions_total" Counter None, "Committed offsets deleted by OffsetDelete or DeleteGroups requests.";
    "thalweg_group_coordinator_partitions" Gauge Some("state"), "Partitions of __consumer_offsets that this node coordinates, by state.";
    "thalweg_group_coordinator_waiting_requests" Gauge None, "Group requests waiting for other group members or for the coordinator's writes to be committed.";
    "thalweg_group_coordinator_load_seconds" Histogram None, "Time to load a partition's groups.";
    "thalweg_group_coordinator_append_seconds" Histogram None, "Time to append a batch of group records.";
    "thalweg_group_coordinator_commit_seconds" Histogram None, "Time from appending a batch of group records until its responses can be sent.";
    "thalweg_transactional_ids" Gauge Some("state"), "Transactional IDs that this node coordinates, by state.";
    "thalweg_transactions_total" Counter Some("outcome"), "Transactions that have ended, by outcome.";
    "thalweg_transaction_timeouts_total" Counter None, "Transactions aborted because they exceeded the producer's transaction timeout.";
    "thalweg_oldest_transaction_age_seconds" Gauge None, "Age of the oldest transaction that this node coordinates and that is open or still lacks markers. 0 if there is none.";
    "thalweg_transaction_coordinator_partitions" Gauge Some("state"), "Partitions of __transaction_state that this node coordinates, by state.";
    "thalweg_transaction_coordinator_waiting_requests" Gauge None, "Transaction requests waiting for the coordinator's writes to be committed or for a transaction to end.";
    "thalweg_transaction_coordinator_load_seconds" Histogram None, "Time to load a partition's transactional IDs.";
    "thalweg_transaction_coordinator_append_seconds" Histogram None, "Time to append a batch of transaction state records.";
    "thalweg_transaction_coordinator_commit_seconds" Histogram None, "Time from appending a batch of transaction state records until its responses can be sent.";
    "thalweg_share_sessions" Gauge None, "Share group members that fetch from this node.";
    "thalweg_share_deliveries_total" Counter None, "Records delivered to share group members, including redeliveries.";
    "thalweg_share_acknowledgements_total" Counter None, "Records acknowledged by share group members, with any acknowledge type.";
    "thalweg_share_expired_locks_total" Counter None, "Records whose lock expired while a share group member held them.";
    "thalweg_share_partition_rewinds_total" Counter None, "Share-partitions whose delivery state was rewound because the partition's log had been truncated.";
    "thalweg_share_dead_letters_total" Counter Some("outcome"), "Records that share groups tried to write to a dead-letter topic, by outcome.";
    "thalweg_share_coordinator_partitions" Gauge Some("state"), "Partitions of __share_group_state that this node coordinates, by state.";
    "thalweg_share_coordinator_waiting_requests" Gauge None, "Share group state requests waiting for the coordinator's writes to be committed.";
    "thalweg_share_coordinator_load_seconds" Histogram None, "Time to load a partition's share groups.";
    "thalweg_share_coordinator_append_seconds" Histogram None, "Time to append a batch of share group state records.";
    "thalweg_share_coordinator_commit_seconds" Histogram None, "Time from appending a batch of share group state records until its responses can be sent.";
}

/// Renders two Markdown tables for the user guide: one of Thalweg's own metrics, and one of the metrics that reuse the
/// names of other Kafka exporters.
#[must_use]
pub fn render_markdown_tables() -> [String; 2] {
    let own_metrics = CATALOG.iter().map(|row| {
        (
            row.name,
            row.kind,
            row.label.unwrap_or_default().to_owned(),
            row.help,
        )
    });
    let exported = EXPORTED
        .iter()
        .map(|row| (row.name, row.kind, row.labels.join(", "), row.help));
    [render_table(own_metrics), render_table(exported)]
}

fn render_table(
    rows: impl Iterator<Item = (&'static str, MetricKind, String, &'static str)>,
) -> String {
    let mut out = String::from("| metric | kind | label | meaning |\n|---|---|---|---|\n");
    for (name, kind, labels, help) in rows {
        let written = writeln!(out, "| `{name}` | {kind:?} | {labels} | {help} |");
        written.expect("writing to a string cannot fail");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::{CATALOG, MetricKind};

    #[test]
    fn metric_names_end_in_their_unit() {
        const DURATION_GAUGES: [&str; 4] = [
            "thalweg_startup_seconds",
            "thalweg_oldest_transaction_age_seconds",
            "thalweg_backup_age_seconds",
            "thalweg_backup_interval_seconds",
        ];
        for row in CATALOG {
            assert!(row.name.starts_with("thalweg_"), "{}", row.name);
            assert_eq!(
                row.name.ends_with("_total"),
                row.kind == MetricKind::Counter,
                "{}",
                row.name
            );
            assert_eq!(
                row.name.ends_with("_seconds"),
                row.kind == MetricKind::Histogram || DURATION_GAUGES.contains(&row.name),
                "{}",
                row.name
            );
            assert!(row.help.ends_with('.'), "{}", row.name);
        }
    }
}
