//! The table of a node's own metrics.

use crate::exported::EXPORTED;
use crate::format::MetricKind;
use std::fmt::Write;

/// One metric.
#[derive(Clone, Copy, Debug)]
pub struct MetricRow {
    /// Its name, with its unit last.
    pub name: &'static str,
    /// Its type.
    pub kind: MetricKind,
    /// Its label, if it has one.
    pub label: Option<&'static str>,
    /// Its meaning, in a sentence.
    pub help: &'static str,
}

macro_rules! catalog {
    ($($name:literal $kind:ident $label:expr, $help:literal;)*) => {
        /// Every metric, in the order they are shown in.
        pub const CATALOG: &[MetricRow] =
            &[$(MetricRow { name: $name, kind: MetricKind::$kind, label: $label, help: $help },)*];
    };
}

catalog! {
    "thalweg_left_out_series" Gauge None, "Series of topics and groups that are not shown, because there are more than thalweg.metrics.series.max.";
    "thalweg_requests_total" Counter Some("api"), "Requests answered, by API.";
    "thalweg_request_errors_total" Counter Some("api"), "Requests whose answer tells of an error, or that closed their connection, by API.";
    "thalweg_request_seconds" Histogram Some("api"), "Time from a request's arrival to its answer, by API.";
    "thalweg_received_bytes_total" Counter None, "Bytes received on connections.";
    "thalweg_sent_bytes_total" Counter None, "Bytes sent on connections.";
    "thalweg_connections" Gauge None, "Open connections.";
    "thalweg_connections_total" Counter None, "Connections accepted.";
    "thalweg_refused_connections_total" Counter None, "Connections refused because of a limit.";
    "thalweg_throttled_requests_total" Counter None, "Requests after which a quota kept the client waiting.";
    "thalweg_request_memory_bytes" Gauge None, "Memory that requests which still arrive hold (queued.max.request.bytes).";
    "thalweg_waiting_requests" Gauge None, "Connections that nothing is read from until others have released such memory.";
    "thalweg_request_waits_total" Counter None, "How often a connection had to wait for such memory.";
    "thalweg_slow_requests_closed_total" Counter None, "Connections closed because they held such memory, or that of answers, others wanted it, and they sent or read too slowly.";
    "thalweg_produced_bytes_total" Counter None, "Bytes of batches appended for producers.";
    "thalweg_produced_records_total" Counter None, "Records appended for producers.";
    "thalweg_fetched_bytes_total" Counter None, "Bytes of batches sent to consumers.";
    "thalweg_commits_total" Counter None, "Rounds of group commit.";
    "thalweg_commit_seconds" Histogram None, "Time of a round of group commit.";
    "thalweg_partitions" Gauge None, "Partitions on this node.";
    "thalweg_log_size_bytes" Gauge None, "Bytes of all logs.";
    "thalweg_offline_log_dirs" Gauge None, "Log dirs that failed.";
    "thalweg_full_log_dirs" Gauge None, "Log dirs that take nothing from producers, because their disk is nearly full.";
    "thalweg_compactions_total" Counter None, "Logs that were compacted.";
    "thalweg_compaction_read_bytes_total" Counter None, "Bytes read by compaction.";
    "thalweg_compaction_written_bytes_total" Counter None, "Bytes written by compaction.";
    "thalweg_uncleanable_partitions" Gauge None, "Partitions that are not compacted, because their log is damaged.";
    "thalweg_tier_copied_segments_total" Counter None, "Segments copied to tiered storage.";
    "thalweg_tier_copied_bytes_total" Counter None, "Bytes of segments copied to tiered storage.";
    "thalweg_tier_deleted_segments_total" Counter None, "Segments deleted from tiered storage.";
    "thalweg_tier_failures_total" Counter None, "Copies and deletions in tiered storage that failed, and are tried again.";
    "thalweg_tier_read_bytes_total" Counter None, "Bytes of batches read from tiered storage for consumers.";
    "thalweg_tier_read_failures_total" Counter None, "Reads of tiered storage that failed.";
    "thalweg_tier_size_bytes" Gauge None, "Bytes in tiered storage of the partitions that this node leads.";
    "thalweg_tier_waiting_bytes" Gauge None, "Bytes of closed segments of such partitions that are not in tiered storage yet.";
    "thalweg_led_partitions" Gauge None, "Partitions that this node leads.";
    "thalweg_under_replicated_partitions" Gauge None, "Partitions that this node leads and that lack a replica in sync.";
    "thalweg_under_min_isr_partitions" Gauge None, "Partitions that this node leads and that take no acks=all, because too few replicas are in sync.";
    "thalweg_replica_lag_records" Gauge None, "Records that the slowest follower of this node's partitions lacks.";
    "thalweg_isr_expansions_total" Counter None, "Replicas that came into sync with this node's partitions.";
    "thalweg_isr_shrinks_total" Counter None, "Replicas that fell out of sync with this node's partitions.";
    "thalweg_elections_total" Counter None, "How often this node was made the leader of a partition.";
    "thalweg_active_controller" Gauge None, "1 where the active controller is.";
    "thalweg_fenced_brokers" Gauge None, "Brokers that do not serve, told by the active controller.";
    "thalweg_offline_partitions" Gauge None, "Partitions of the cluster without a leader, told by the active controller.";
    "thalweg_metadata_offset" Gauge None, "Offset of the newest metadata record that was applied.";
    "thalweg_remaining_logs_to_recover" Gauge None, "Logs that a start after a crash has not recovered yet.";
    "thalweg_remaining_segments_to_recover" Gauge None, "Segments that are left to be walked of the logs being recovered.";
    "thalweg_startup_seconds" Gauge None, "Time from start to ready.";
    "thalweg_classic_groups" Gauge Some("state"), "Groups of the classic protocol that this node coordinates, by state.";
    "thalweg_consumer_groups" Gauge Some("state"), "Groups of the consumer protocol that this node coordinates, by state.";
    "thalweg_streams_groups" Gauge Some("state"), "Groups of the streams protocol that this node coordinates, by state.";
    "thalweg_share_groups" Gauge Some("state"), "Groups of the share protocol that this node coordinates, by state.";
    "thalweg_group_offsets" Gauge None, "Committed offsets of the groups that this node coordinates.";
    "thalweg_group_rebalances_total" Counter Some("type"), "Rebalances, by type of group: generations that a leader has assigned, or epochs that have begun.";
    "thalweg_offset_commits_total" Counter None, "Offsets that groups have committed.";
    "thalweg_offset_expirations_total" Counter None, "Committed offsets removed when their retention was over.";
    "thalweg_offset_deletions_total" Counter None, "Committed offsets deleted by OffsetDelete, or with their group by DeleteGroups.";
    "thalweg_group_coordinator_partitions" Gauge Some("state"), "Partitions of __consumer_offsets that this node coordinates, by state.";
    "thalweg_group_coordinator_waiting_requests" Gauge None, "Requests that wait for other members or for a commit.";
    "thalweg_group_coordinator_load_seconds" Histogram None, "Time to load a partition's groups.";
    "thalweg_group_coordinator_append_seconds" Histogram None, "Time to append a batch of records of groups.";
    "thalweg_group_coordinator_commit_seconds" Histogram None, "Time from the append of a batch until its replies may leave.";
    "thalweg_transactional_ids" Gauge Some("state"), "Transactional ids that this node coordinates, by state.";
    "thalweg_transactions_total" Counter Some("outcome"), "Transactions that have ended, by outcome.";
    "thalweg_transaction_timeouts_total" Counter None, "Transactions aborted because they were open for longer than their producer allows.";
    "thalweg_transaction_coordinator_partitions" Gauge Some("state"), "Partitions of __transaction_state that this node coordinates, by state.";
    "thalweg_transaction_coordinator_waiting_requests" Gauge None, "Requests that wait for a commit, or for the end of a transaction.";
    "thalweg_transaction_coordinator_load_seconds" Histogram None, "Time to load a partition's transactional ids.";
    "thalweg_transaction_coordinator_append_seconds" Histogram None, "Time to append a batch of records of transactions.";
    "thalweg_transaction_coordinator_commit_seconds" Histogram None, "Time from the append of such a batch until its replies may leave.";
    "thalweg_share_sessions" Gauge None, "Members of share groups that fetch from this node.";
    "thalweg_share_deliveries_total" Counter None, "Records given to members of share groups, each as often as it was.";
    "thalweg_share_acknowledgements_total" Counter None, "Records of which members of share groups have said what became of them.";
    "thalweg_share_expired_locks_total" Counter None, "Records that members of share groups held for too long.";
    "thalweg_share_dead_letters_total" Counter Some("outcome"), "Records that share groups have given up on, by whether their topic for such records has taken them.";
    "thalweg_share_coordinator_partitions" Gauge Some("state"), "Partitions of __share_group_state that this node coordinates, by state.";
    "thalweg_share_coordinator_waiting_requests" Gauge None, "Requests about the state of share groups that wait for a commit.";
    "thalweg_share_coordinator_load_seconds" Histogram None, "Time to load a partition's share groups.";
    "thalweg_share_coordinator_append_seconds" Histogram None, "Time to append a batch of records of share groups' state.";
    "thalweg_share_coordinator_commit_seconds" Histogram None, "Time from the append of that batch until its replies may leave.";
}

/// The tables as Markdown, for the book: a node's own metrics, and those with the names of other exporters.
#[must_use]
pub fn markdown() -> [String; 2] {
    let own = CATALOG.iter().map(|row| (row.name, row.kind, row.label.unwrap_or_default().to_owned(), row.help));
    let exported = EXPORTED.iter().map(|row| (row.name, row.kind, row.labels.join(", "), row.help));
    [table(own), table(exported)]
}

fn table(rows: impl Iterator<Item = (&'static str, MetricKind, String, &'static str)>) -> String {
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
    fn names_end_in_their_unit() {
        for row in CATALOG {
            assert!(row.name.starts_with("thalweg_"), "{}", row.name);
            assert_eq!(row.name.ends_with("_total"), row.kind == MetricKind::Counter, "{}", row.name);
            assert_eq!(
                row.name.ends_with("_seconds"),
                row.kind == MetricKind::Histogram || row.name.contains("startup"),
                "{}",
                row.name
            );
            assert!(row.help.ends_with('.'), "{}", row.name);
        }
    }
}
