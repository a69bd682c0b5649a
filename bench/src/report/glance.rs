//! The summary table: one headline metric and its cost per case, as ratios to the ceiling and to Kafka.

use super::Report;
use super::text::short;
use crate::figures::{
    BenchMetric, CATCH_UP, CLEANING, CLEANING_CPU, COMMITS, CONNECTION, CPU_BYTES, CPU_RECORDS, CPU_REQUEST, DECISION,
    DECISION_OF_MANY, FETCHES_GO, FETCHES_JAVA, FREEING, GAP_LED, GAP_OTHERS, HANDSHAKES, IDLE, LOADED, MAKING, MEMORY,
    OFF_RDKAFKA_READS, OFF_RDKAFKA_WRITES, P50, P99_BESIDE, RATE, RECORDS, REPLICA_OF_ONE, REPLICA_OF_TWENTY, REQUESTS,
    Row, SLOWEST_PRODUCE, START, START_CPU,
};
use crate::lab::{CEILING, KAFKA, THALWEG, THALWEG_PAGECACHE};
use std::fmt::Write;

/// Each workload's headline metric and a second one, usually its cost.
const HEADLINES: &[(&str, BenchMetric, BenchMetric)] = &[
    ("ingest-64k", RATE, CPU_BYTES),
    ("ingest-1k", REQUESTS, CPU_REQUEST),
    ("many-producers", REQUESTS, CPU_REQUEST),
    ("client-100B", RECORDS, CPU_RECORDS),
    ("durable", REQUESTS, CPU_REQUEST),
    ("tail-fetch", RATE, CPU_BYTES),
    ("cold-beside-hot", P50, CPU_REQUEST),
    ("end-to-end", P50, CPU_REQUEST),
    ("rpc", REQUESTS, CPU_REQUEST),
    ("tiers", RATE, MEMORY),
    ("tiers-replica", REPLICA_OF_TWENTY, REPLICA_OF_ONE),
    ("tls", RATE, CPU_BYTES),
    ("tls-idle", CONNECTION, CONNECTION),
    ("tls-handshakes", P99_BESIDE, HANDSHAKES),
    ("acls", DECISION_OF_MANY, DECISION),
    ("quotas", OFF_RDKAFKA_READS, OFF_RDKAFKA_WRITES),
    ("groups", COMMITS, CPU_REQUEST),
    ("offsets", LOADED, MEMORY),
    ("shares", RECORDS, CPU_RECORDS),
    ("bystander", SLOWEST_PRODUCE, MAKING),
    ("deletion-space", FREEING, SLOWEST_PRODUCE),
    ("deletion", FETCHES_JAVA, FETCHES_GO),
    ("transactions", REQUESTS, CPU_REQUEST),
    ("compaction", CLEANING, CLEANING_CPU),
    ("partitions", REQUESTS, CPU_REQUEST),
    ("start", START, START_CPU),
    ("cluster-failover", GAP_LED, GAP_OTHERS),
    ("cluster-controller", MAKING, SLOWEST_PRODUCE),
    ("cluster-ingest", RATE, CPU_BYTES),
    ("cluster-catch-up", CATCH_UP, P99_BESIDE),
    ("cluster-partitions", MAKING, IDLE),
];

/// Returns the two [`HEADLINES`] metrics for a case.
pub fn headline(row: &Row) -> Option<(&'static BenchMetric, &'static BenchMetric)> {
    HEADLINES.iter().find(|(workload, ..)| *workload == row.workload).map(|(_, first, second)| (first, second))
}

/// Writes the summary section with its table.
pub fn section(run: &Report, out: &mut String) {
    out.push_str(
        "## At a glance\n\nThalweg's best round of each case, and how many times the ceiling's and Kafka's best round it is: of rates more is better, of times \
         and of CPU less is.\n\n\
         | case | figure | Thalweg | : ceiling | : Kafka | second figure | : ceiling | : Kafka | took |\n\
         |---|---|---|---|---|---|---|---|---|\n",
    );
    for row in &run.rows {
        let Some((figure, cost)) = headline(row) else { continue };
        let Some(ours) = [THALWEG, THALWEG_PAGECACHE].into_iter().find(|name| row.contest(name).is_some()) else {
            continue;
        };
        let best = row.best(ours, figure.name).map_or_else(|| "-".to_owned(), short);
        let _ =
            write!(out, "| [{0}](#{1}) | {2}, {3} | {best} |", row.case, anchor(&row.case), figure.name, figure.unit);
        let ratios = |figure| [CEILING, KAFKA].map(|other| ratio(row, ours, figure, other)).join(" | ");
        let _ = write!(out, " {} | {} | {} |", ratios(figure), cost.name, ratios(cost));
        // Results from earlier versions have no duration.
        let took = if row.seconds > 0.0 { format!("{:.0} s", row.seconds) } else { "-".to_owned() };
        let _ = writeln!(out, " {took} |");
    }
    out.push('\n');
}

fn ratio(row: &Row, ours: &str, figure: &BenchMetric, other: &str) -> String {
    let ratio = row.best(ours, figure.name).zip(row.best(other, figure.name)).map(|(ours, other)| ours / other);
    ratio.filter(|ratio| ratio.is_finite()).map_or_else(|| "-".to_owned(), short)
}

/// Returns the Markdown anchor of a heading.
fn anchor(case: &str) -> String {
    case.to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::{HEADLINES, section};
    use crate::figures::{CPU_BYTES, Measure, RATE, Row};
    use crate::report::Report;

    #[test]
    fn every_workload_has_a_headline() {
        for entry in crate::workloads::all() {
            assert!(HEADLINES.iter().any(|(workload, ..)| *workload == entry.workload), "{}", entry.workload);
        }
    }

    #[test]
    fn summary_row_has_ratios_to_ceiling_and_kafka() {
        let measure = |rate, cpu| Measure::default().with(RATE, rate).with(CPU_BYTES, cpu);
        let round =
            [("ceiling", measure(500.0, 0.5)), ("thalweg", measure(400.0, 1.0)), ("kafka", measure(100.0, 4.0))];
        let row = Row { seconds: 12.3, ..Row::of_one_round("ingest-64k", "ingest-64k", round) };
        let mut page = String::new();
        section(&Report::of_rows(vec![row]), &mut page);
        let line = "| [ingest-64k](#ingest-64k) | rate, MB/s | 400 | 0.800 | 4.00 | CPU per GB | 2.00 | 0.250 | 12 s |";
        assert!(page.contains(line), "{page}");
    }
}
