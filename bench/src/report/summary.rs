//! The summary table of the results page. For each benchmark case, it shows the main metric and a cost metric, as
//! ratios to the results of the minimal reference broker and of Kafka.

use super::Report;
use super::text::format_number;
use crate::context::{KAFKA, REFERENCE_BROKER, THALWEG, THALWEG_PAGECACHE};
use crate::metrics::{
    ACK_GAP_ON_FOLLOWER_FAILURE, ACK_GAP_ON_LEADER_FAILURE, AUTHORIZE_TIME, AUTHORIZE_TIME_MANY_ACLS, BYTE_RATE,
    BenchMetric, CATCH_UP_RATE, COMMIT_RATE, COMPACTION_CPU, COMPACTION_TIME, CPU_BYTES, CPU_RECORDS, CPU_REQUEST,
    CaseResults, FRANZ_GO_FETCH_COUNT, HANDSHAKE_RATE, IDLE_CPU_USAGE, JAVA_FETCH_COUNT, LATENCY_P50,
    MEMORY_PER_CONNECTION, OFFSETS_LOAD_TIME, P99_UNDER_LOAD, RDKAFKA_FETCH_QUOTA_DELTA, RDKAFKA_PRODUCE_QUOTA_DELTA,
    RECORD_RATE, REPLICA_SYNC_TIME_1X_REMOTE, REPLICA_SYNC_TIME_20X_REMOTE, REQUEST_RATE, RESIDENT_MEMORY,
    SLOWEST_PRODUCE, SPACE_RECLAIM_TIME, START_CPU, TIME_TO_FIRST_RESPONSE, TOPIC_CREATION_TIME,
};
use std::fmt::Write;

/// The two metrics that the summary table shows for each workload: its main metric and, usually, a cost metric.
const HEADLINE_METRICS: &[(&str, BenchMetric, BenchMetric)] = &[
    ("ingest-64k", BYTE_RATE, CPU_BYTES),
    ("ingest-1k", REQUEST_RATE, CPU_REQUEST),
    ("many-producers", REQUEST_RATE, CPU_REQUEST),
    ("client-100B", RECORD_RATE, CPU_RECORDS),
    ("durable", REQUEST_RATE, CPU_REQUEST),
    ("tail-fetch", BYTE_RATE, CPU_BYTES),
    ("cold-beside-hot", LATENCY_P50, CPU_REQUEST),
    ("end-to-end", LATENCY_P50, CPU_REQUEST),
    ("rpc", REQUEST_RATE, CPU_REQUEST),
    ("tiers", BYTE_RATE, RESIDENT_MEMORY),
    ("tiers-replica", REPLICA_SYNC_TIME_20X_REMOTE, REPLICA_SYNC_TIME_1X_REMOTE),
    ("tls", BYTE_RATE, CPU_BYTES),
    ("tls-idle", MEMORY_PER_CONNECTION, MEMORY_PER_CONNECTION),
    ("tls-handshakes", P99_UNDER_LOAD, HANDSHAKE_RATE),
    ("acls", AUTHORIZE_TIME_MANY_ACLS, AUTHORIZE_TIME),
    ("quotas", RDKAFKA_FETCH_QUOTA_DELTA, RDKAFKA_PRODUCE_QUOTA_DELTA),
    ("groups", COMMIT_RATE, CPU_REQUEST),
    ("offsets", OFFSETS_LOAD_TIME, RESIDENT_MEMORY),
    ("shares", RECORD_RATE, CPU_RECORDS),
    ("bystander", SLOWEST_PRODUCE, TOPIC_CREATION_TIME),
    ("deletion-space", SPACE_RECLAIM_TIME, SLOWEST_PRODUCE),
    ("deletion", JAVA_FETCH_COUNT, FRANZ_GO_FETCH_COUNT),
    ("transactions", REQUEST_RATE, CPU_REQUEST),
    ("compaction", COMPACTION_TIME, COMPACTION_CPU),
    ("partitions", REQUEST_RATE, CPU_REQUEST),
    ("start", TIME_TO_FIRST_RESPONSE, START_CPU),
    ("cluster-failover", ACK_GAP_ON_LEADER_FAILURE, ACK_GAP_ON_FOLLOWER_FAILURE),
    ("cluster-controller", TOPIC_CREATION_TIME, SLOWEST_PRODUCE),
    ("cluster-ingest", BYTE_RATE, CPU_BYTES),
    ("cluster-catch-up", CATCH_UP_RATE, P99_UNDER_LOAD),
    ("cluster-partitions", TOPIC_CREATION_TIME, IDLE_CPU_USAGE),
];

/// Returns the two [`HEADLINE_METRICS`] metrics for a case.
pub fn headline_metrics(row: &CaseResults) -> Option<(&'static BenchMetric, &'static BenchMetric)> {
    HEADLINE_METRICS.iter().find(|(workload, ..)| *workload == row.workload).map(|(_, first, second)| (first, second))
}

/// Writes the summary section with its table.
pub fn write_section(run: &Report, out: &mut String) {
    out.push_str(
        "## At a glance\n\nThalweg's best round of each case, and its ratio to the best round of the ceiling and of \
         Kafka. Higher is better for rates; lower is better for times and CPU.\n\n| case | metric | Thalweg | vs. \
         ceiling | vs. Kafka | second metric | vs. ceiling | vs. Kafka | duration \
         |\n|---|---|---|---|---|---|---|---|---|\n",
    );
    for row in &run.rows {
        let Some((metric, cost)) = headline_metrics(row) else { continue };
        let Some(ours) = [THALWEG, THALWEG_PAGECACHE].into_iter().find(|name| row.results_for(name).is_some()) else {
            continue;
        };
        let best = row.best_value(ours, metric.name).map_or_else(|| "-".to_owned(), format_number);
        let _ = write!(
            out,
            "| [{0}](#{1}) | {2}, {3} | {best} |",
            row.case,
            heading_anchor(&row.case),
            metric.name,
            metric.unit
        );
        let ratios = |metric| [REFERENCE_BROKER, KAFKA].map(|other| format_ratio(row, ours, metric, other)).join(" | ");
        let _ = write!(out, " {} | {} | {} |", ratios(metric), cost.name, ratios(cost));
        // Results from earlier versions have no duration.
        let elapsed = if row.seconds > 0.0 { format!("{:.0} s", row.seconds) } else { "-".to_owned() };
        let _ = writeln!(out, " {elapsed} |");
    }
    out.push('\n');
}

fn format_ratio(row: &CaseResults, ours: &str, metric: &BenchMetric, other: &str) -> String {
    let ratio =
        row.best_value(ours, metric.name).zip(row.best_value(other, metric.name)).map(|(ours, other)| ours / other);
    ratio.filter(|ratio| ratio.is_finite()).map_or_else(|| "-".to_owned(), format_number)
}

/// Returns the Markdown anchor of a heading.
fn heading_anchor(case: &str) -> String {
    case.to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::{HEADLINE_METRICS, write_section};
    use crate::metrics::{BYTE_RATE, CPU_BYTES, CaseResults, RoundMetrics};
    use crate::report::Report;

    #[test]
    fn every_workload_has_headline_metrics_for_summary_table() {
        for entry in crate::workloads::all_cases() {
            assert!(HEADLINE_METRICS.iter().any(|(workload, ..)| *workload == entry.workload), "{}", entry.workload);
        }
    }

    #[test]
    fn summary_row_compares_thalweg_with_reference_broker_and_kafka() {
        let measure = |rate, cpu| RoundMetrics::default().with(BYTE_RATE, rate).with(CPU_BYTES, cpu);
        let round =
            [("ceiling", measure(500.0, 0.5)), ("thalweg", measure(400.0, 1.0)), ("kafka", measure(100.0, 4.0))];
        let row = CaseResults { seconds: 12.3, ..CaseResults::from_single_round("ingest-64k", "ingest-64k", round) };
        let mut page = String::new();
        write_section(&Report::from_rows(vec![row]), &mut page);
        let line = "| [ingest-64k](#ingest-64k) | rate, MB/s | 400 | 0.800 | 4.00 | CPU per GB | 2.00 | 0.250 | 12 s |";
        assert!(page.contains(line), "{page}");
    }
}
