//! The project's performance targets, expressed as ratios between results of the same run. Unless a target states
//! otherwise, it compares the best round of each broker.
//!
//! A target for which the run has no data is reported as not measured.
// tidy: table, because each row is one performance target

mod cluster;
mod topics;

use super::Report;
use crate::context::{KAFKA, REFERENCE_BROKER, THALWEG, THALWEG_PAGECACHE};
use crate::metrics::{
    AUTHORIZE_TIME, AUTHORIZE_TIME_MANY_ACLS, BYTE_RATE, BenchMetric, COMMIT_LATENCY_P50, COMPACTION_CPU, CPU_BYTES,
    CPU_RECORDS, CPU_REQUEST, FDATASYNC_P50, GROUP_COMMIT, JAVA_FETCH_QUOTA_DELTA, JAVA_PRODUCE_QUOTA_DELTA,
    LATENCY_P50, LATENCY_P99, MEMORY_PER_CONNECTION, MetricSeries, OFFSETS_LOAD_TIME, P99_E2E, P99_E2E_UNDER_LOAD,
    P99_UNDER_LOAD, RDKAFKA_FETCH_QUOTA_DELTA, RDKAFKA_PRODUCE_QUOTA_DELTA, RECORD_RATE, REPLICA_SYNC_TIME_1X_REMOTE,
    REPLICA_SYNC_TIME_5X_REMOTE, REPLICA_SYNC_TIME_20X_REMOTE, REQUEST_RATE, RESIDENT_MEMORY, TIME_TO_FIRST_RESPONSE,
};

/// The bound on a target's value.
#[derive(Clone, Copy)]
pub enum TargetBound {
    /// A lower bound, inclusive.
    AtLeast(f64),
    /// An upper bound, inclusive.
    AtMost(f64),
}

/// One performance target.
pub struct PerformanceTarget {
    /// The case that the target applies to.
    pub case: &'static str,
    /// A description of the target.
    pub description: &'static str,
    /// The bound that the value must meet.
    pub bound: TargetBound,
    /// Computes the value from a run's results.
    pub value: fn(&Report) -> Option<f64>,
}

impl PerformanceTarget {
    /// Returns whether `value` meets the target.
    pub fn is_met(&self, value: f64) -> bool {
        match self.bound {
            TargetBound::AtLeast(bound) => value >= bound,
            TargetBound::AtMost(bound) => value <= bound,
        }
    }
}

const fn new_target(
    case: &'static str,
    description: &'static str,
    bound: TargetBound,
    value: fn(&Report) -> Option<f64>,
) -> PerformanceTarget {
    PerformanceTarget { case, description, bound, value }
}

use TargetBound::{AtLeast, AtMost};

/// Returns all targets.
pub fn all() -> impl Iterator<Item = &'static PerformanceTarget> {
    SINGLE_NODE_TARGETS.iter().chain(topics::TARGETS).chain(cluster::TARGETS)
}

const SINGLE_NODE_TARGETS: &[PerformanceTarget] = &[
    new_target("ingest-64k", "64 KiB batches, acks=1: MB/s relative to the ceiling", AtLeast(0.6), |run| {
        thalweg_ratio_to(run, "ingest-64k", BYTE_RATE, REFERENCE_BROKER)
    }),
    new_target("ingest-64k", "same case: CPU per GB relative to the ceiling", AtMost(1.6), |run| {
        thalweg_ratio_to(run, "ingest-64k", CPU_BYTES, REFERENCE_BROKER)
    }),
    new_target(
        "ingest-64k",
        "same case: CPU overhead above the ceiling, relative to Kafka's overhead",
        AtMost(0.2),
        |run| relative_overhead(run, "ingest-64k", CPU_BYTES),
    ),
    new_target("ingest-1k", "1 KiB batches, acks=1: batches/s relative to the ceiling", AtLeast(0.6), |run| {
        thalweg_ratio_to(run, "ingest-1k", REQUEST_RATE, REFERENCE_BROKER)
    }),
    new_target("ingest-1k", "same case: CPU per batch relative to the ceiling", AtMost(2.0), |run| {
        thalweg_ratio_to(run, "ingest-1k", CPU_REQUEST, REFERENCE_BROKER)
    }),
    new_target(
        "ingest-1k",
        "same case: CPU overhead above the ceiling, relative to Kafka's overhead",
        AtMost(0.2),
        |run| relative_overhead(run, "ingest-1k", CPU_REQUEST),
    ),
    new_target("tail-fetch-1m-1", "1 MiB fetches: MB/s relative to the ceiling", AtLeast(0.8), |run| {
        thalweg_ratio_to(run, "tail-fetch-1m-1", BYTE_RATE, REFERENCE_BROKER)
    }),
    new_target("tail-fetch-1m-1", "same case: CPU per GB relative to the ceiling", AtMost(1.5), |run| {
        thalweg_ratio_to(run, "tail-fetch-1m-1", CPU_BYTES, REFERENCE_BROKER)
    }),
    new_target(
        "tail-fetch-1m-1",
        "same case: CPU overhead above the ceiling, relative to Kafka's overhead",
        AtMost(0.333),
        |run| relative_overhead(run, "tail-fetch-1m-1", CPU_BYTES),
    ),
    new_target("tail-fetch-64k-1", "64 KiB fetches: MB/s relative to the ceiling", AtLeast(0.8), |run| {
        thalweg_ratio_to(run, "tail-fetch-64k-1", BYTE_RATE, REFERENCE_BROKER)
    }),
    new_target("tail-fetch-64k-1", "same case: CPU per GB relative to the ceiling", AtMost(1.5), |run| {
        thalweg_ratio_to(run, "tail-fetch-64k-1", CPU_BYTES, REFERENCE_BROKER)
    }),
    new_target(
        "tail-fetch-64k-1",
        "same case: CPU overhead above the ceiling, relative to Kafka's overhead",
        AtMost(0.333),
        |run| relative_overhead(run, "tail-fetch-64k-1", CPU_BYTES),
    ),
    new_target("client-100B", "librdkafka, 100 B records: records/s relative to a null broker", AtLeast(0.8), |run| {
        thalweg_ratio_to(run, "client-100B", RECORD_RATE, REFERENCE_BROKER)
    }),
    new_target(
        "durable-depth-1",
        "acks=all with fsync, one in flight: p50 relative to one fdatasync",
        AtMost(2.0),
        |run| {
            Some(
                run.best_value("durable-depth-1", THALWEG, LATENCY_P50.name)?
                    / run.best_value("durable-depth-1", REFERENCE_BROKER, FDATASYNC_P50.name)?,
            )
        },
    ),
    new_target("durable-depth-1", "same case: p50 relative to Kafka", AtMost(1.0), |run| {
        thalweg_ratio_to(run, "durable-depth-1", LATENCY_P50, KAFKA)
    }),
    new_target(
        "durable-depth-64",
        "acks=all with fsync, 64 in flight: batches/s relative to Kafka",
        AtLeast(5.0),
        |run| thalweg_ratio_to(run, "durable-depth-64", REQUEST_RATE, KAFKA),
    ),
    new_target(
        "durable-16-connections",
        "acks=all with fsync, 16 connections and partitions: batches/s relative to Kafka",
        AtLeast(5.0),
        |run| thalweg_ratio_to(run, "durable-16-connections", REQUEST_RATE, KAFKA),
    ),
    new_target(
        "durable-1000-partitions",
        "acks=all with fsync, 1,000 partitions per request: p50 relative to one write-ahead log commit",
        AtMost(3.0),
        |run| thalweg_ratio_to(run, "durable-1000-partitions", LATENCY_P50, REFERENCE_BROKER),
    ),
    new_target(
        "end-to-end-busy-pagecache",
        "end to end, one at a time, pagecache: p50 relative to the ceiling",
        AtMost(3.0),
        |run| {
            let ours = run.best_value("end-to-end-busy-pagecache", THALWEG_PAGECACHE, LATENCY_P50.name)?;
            Some(ours / run.best_value("end-to-end-busy-pagecache", REFERENCE_BROKER, LATENCY_P50.name)?)
        },
    ),
    new_target(
        "end-to-end-busy-fsync",
        "end to end, one at a time, fsync: p50 relative to 1.5 fdatasyncs + 3 times the ceiling's page cache p50",
        AtMost(1.0),
        |run| {
            let fdatasync = run.best_value("durable-depth-1", REFERENCE_BROKER, FDATASYNC_P50.name)?;
            let ceiling = run.best_value("end-to-end-busy-pagecache", REFERENCE_BROKER, LATENCY_P50.name)?;
            Some(
                run.best_value("end-to-end-busy-fsync", THALWEG, LATENCY_P50.name)? / (1.5 * fdatasync + 3.0 * ceiling),
            )
        },
    ),
    new_target(
        "tls-ingest-64k",
        "64 KiB batches over TLS 1.3: MB/s relative to the ceiling with rustls",
        AtLeast(0.8),
        |run| thalweg_ratio_to(run, "tls-ingest-64k", BYTE_RATE, REFERENCE_BROKER),
    ),
    new_target("tls-ingest-64k", "same case: CPU per GB relative to Kafka", AtMost(0.25), |run| {
        thalweg_ratio_to(run, "tls-ingest-64k", CPU_BYTES, KAFKA)
    }),
    new_target("tls-fetch-1m-1", "fetch over TLS 1.3: MB/s relative to the ceiling with rustls", AtLeast(0.8), |run| {
        thalweg_ratio_to(run, "tls-fetch-1m-1", BYTE_RATE, REFERENCE_BROKER)
    }),
    new_target("tls-fetch-1m-1", "same case: CPU per GB relative to Kafka", AtMost(0.25), |run| {
        thalweg_ratio_to(run, "tls-fetch-1m-1", CPU_BYTES, KAFKA)
    }),
    new_target("acls-10000", "authorization check: extra ns with 10,000 ACLs", AtMost(1_000.0), |run| {
        let few = run.best_value("acls-10000", THALWEG, AUTHORIZE_TIME.name)?;
        Some(run.best_value("acls-10000", THALWEG, AUTHORIZE_TIME_MANY_ACLS.name)? - few)
    }),
    new_target(
        "quotas",
        "one minute under a quota: worst % deviation of librdkafka and Java, fetch and produce",
        AtMost(5.0),
        |run| {
            let of = [
                RDKAFKA_FETCH_QUOTA_DELTA,
                RDKAFKA_PRODUCE_QUOTA_DELTA,
                JAVA_FETCH_QUOTA_DELTA,
                JAVA_PRODUCE_QUOTA_DELTA,
            ];
            of.iter()
                .map(|figure| run.best_value("quotas", THALWEG, figure.name))
                .try_fold(0.0, |worst, off| Some(off?.max(worst)))
        },
    ),
    new_target("tls-idle-10000", "10,000 idle TLS connections: KiB each", AtMost(60.0), |run| {
        run.best_value("tls-idle-10000", THALWEG, MEMORY_PER_CONNECTION.name)
    }),
    new_target(
        "tls-handshakes-1000",
        "1,000 TLS handshakes per second: acks=all p99 relative to its p99 without them",
        AtMost(2.0),
        |run| {
            let quiet = run.best_value("tls-handshakes-1000", THALWEG, LATENCY_P99.name)?;
            Some(run.best_value("tls-handshakes-1000", THALWEG, P99_UNDER_LOAD.name)? / quiet)
        },
    ),
    new_target(
        "transactions-1",
        "transactions over ten partitions, one producer: transactions/s relative to Kafka",
        AtLeast(5.0),
        |run| thalweg_ratio_to(run, "transactions-1", REQUEST_RATE, KAFKA),
    ),
    new_target("transactions-1", "same case: commit p50 relative to one acks=all batch", AtMost(2.0), |run| {
        Some(
            run.best_value("transactions-1", THALWEG, COMMIT_LATENCY_P50.name)?
                / run.best_value("transactions-1", THALWEG, GROUP_COMMIT.name)?,
        )
    }),
    new_target(
        "transactions-100",
        "same case with 100 producers: transactions/s relative to Kafka",
        AtLeast(5.0),
        |run| thalweg_ratio_to(run, "transactions-100", REQUEST_RATE, KAFKA),
    ),
    new_target("compaction", "compacting 1 GB with a million keys: CPU relative to Kafka", AtMost(0.25), |run| {
        thalweg_ratio_to(run, "compaction", COMPACTION_CPU, KAFKA)
    }),
    new_target("compaction", "same case: memory relative to Kafka", AtMost(0.5), |run| {
        thalweg_ratio_to(run, "compaction", RESIDENT_MEMORY, KAFKA)
    }),
    new_target(
        "compaction",
        "same case: p99 of a concurrent producer relative to its p99 without compaction",
        AtMost(1.5),
        |run| {
            Some(
                run.best_value("compaction", THALWEG, P99_UNDER_LOAD.name)?
                    / run.best_value("compaction", THALWEG, LATENCY_P99.name)?,
            )
        },
    ),
    new_target("shares-1", "a share group with one member: CPU per record relative to Kafka", AtMost(0.2), |run| {
        thalweg_ratio_to(run, "shares-1", CPU_RECORDS, KAFKA)
    }),
    new_target("shares-10", "a share group with 10 members: CPU per record relative to Kafka", AtMost(0.2), |run| {
        thalweg_ratio_to(run, "shares-10", CPU_RECORDS, KAFKA)
    }),
    new_target("shares-100", "a share group with 100 members: CPU per record relative to Kafka", AtMost(0.2), |run| {
        thalweg_ratio_to(run, "shares-100", CPU_RECORDS, KAFKA)
    }),
    new_target("shares-released", "a released record reaches another member: p99 in us", AtMost(20_000.0), |run| {
        run.best_value("shares-released", THALWEG, LATENCY_P99.name)
    }),
    new_target(
        "tiers-read",
        "reading from tiered storage: MB/s relative to reading the store directly",
        AtLeast(0.7),
        |run| thalweg_ratio_to(run, "tiers-read", BYTE_RATE, REFERENCE_BROKER),
    ),
    new_target("tiers-read", "same case: median node memory in MiB", AtMost(64.0), |run| {
        thalweg_series(run, "tiers-read", RESIDENT_MEMORY).map(MetricSeries::median)
    }),
    new_target(
        "tiers-read",
        "same case: end-to-end p99 of a tailing consumer relative to its baseline, medians",
        AtMost(1.3),
        |run| {
            Some(
                thalweg_series(run, "tiers-read", P99_E2E_UNDER_LOAD)?.median()
                    / thalweg_series(run, "tiers-read", P99_E2E)?.median(),
            )
        },
    ),
    new_target(
        "tiers-read",
        "same case: p99 of concurrent empty fetches relative to their baseline, medians",
        AtMost(1.3),
        |run| {
            Some(
                thalweg_series(run, "tiers-read", P99_UNDER_LOAD)?.median()
                    / thalweg_series(run, "tiers-read", LATENCY_P99)?.median(),
            )
        },
    ),
    new_target(
        "tiers-replica",
        "a new replica of a tiered topic: worst time until it is in sync, in ms",
        AtMost(10_000.0),
        |run| {
            let of = [REPLICA_SYNC_TIME_1X_REMOTE, REPLICA_SYNC_TIME_5X_REMOTE, REPLICA_SYNC_TIME_20X_REMOTE];
            of.iter()
                .try_fold(0.0, |worst, figure| Some(run.best_value("tiers-replica", THALWEG, figure.name)?.max(worst)))
        },
    ),
    new_target(
        "offsets",
        "a million committed offsets: ms from startup until they are loaded",
        AtMost(1000.0),
        |run| run.best_value("offsets", THALWEG, OFFSETS_LOAD_TIME.name),
    ),
    new_target("start-empty", "an empty node: MiB", AtMost(20.0), |run| {
        run.best_value("start-empty", THALWEG, RESIDENT_MEMORY.name)
    }),
    new_target("start-empty", "an empty node: ms to its first response", AtMost(30.0), |run| {
        run.best_value("start-empty", THALWEG, TIME_TO_FIRST_RESPONSE.name)
    }),
    new_target(
        "start-10000",
        "10,000 partitions after a clean shutdown: ms to the first response",
        AtMost(500.0),
        |run| run.best_value("start-10000", THALWEG, TIME_TO_FIRST_RESPONSE.name),
    ),
    new_target("start-10000", "10,000 idle partitions: KiB each", AtMost(6.0), |run| {
        let crowded = run.best_value("start-10000", THALWEG, RESIDENT_MEMORY.name)?;
        Some((crowded - run.best_value("start-empty", THALWEG, RESIDENT_MEMORY.name)?) * 1024.0 / 10_000.0)
    }),
    new_target(
        "partitions-5000",
        "batches spread over 5,000 partitions: CPU per batch relative to a single partition",
        AtMost(4.0),
        |run| {
            let many = run.best_value("partitions-5000", THALWEG, CPU_REQUEST.name)?;
            Some(many / run.best_value("partitions-1", THALWEG, CPU_REQUEST.name)?)
        },
    ),
];

fn thalweg_series<'a>(run: &'a Report, case: &str, metric: BenchMetric) -> Option<&'a MetricSeries> {
    run.case_results(case)?.results_for(THALWEG)?.metric(metric.name)
}

fn thalweg_ratio_to(run: &Report, case: &str, metric: BenchMetric, other: &str) -> Option<f64> {
    Some(run.best_value(case, THALWEG, metric.name)? / run.best_value(case, other, metric.name)?)
}

/// Returns `(thalweg - ceiling) / (kafka - ceiling)` for a cost metric: Thalweg's overhead over the minimal reference
/// broker, as a fraction of Kafka's overhead.
fn relative_overhead(run: &Report, case: &str, metric: BenchMetric) -> Option<f64> {
    let ceiling = run.best_value(case, REFERENCE_BROKER, metric.name)?;
    let ours = run.best_value(case, THALWEG, metric.name)? - ceiling;
    Some(ours.max(0.0) / (run.best_value(case, KAFKA, metric.name)? - ceiling))
}

#[cfg(test)]
mod tests {
    use super::{TargetBound, new_target, relative_overhead};
    use crate::metrics::{CPU_BYTES, CaseResults, RoundMetrics};
    use crate::report::Report;
    use crate::workloads::{self, WorkloadCase};

    fn report_with_cpu_values(values: [(&str, f64); 3]) -> Report {
        let round = values.map(|(contestant, value)| (contestant, RoundMetrics::default().with(CPU_BYTES, value)));
        Report::from_rows(vec![CaseResults::from_single_round("ingest-64k", "ingest-64k", round)])
    }

    #[test]
    fn relative_overhead_divides_thalweg_overhead_by_kafka_overhead() {
        let run = report_with_cpu_values([("ceiling", 0.5), ("thalweg", 1.0), ("kafka", 5.5)]);
        assert_eq!(relative_overhead(&run, "ingest-64k", CPU_BYTES), Some(0.1));
        assert_eq!(
            relative_overhead(&run, "ingest-1k", CPU_BYTES),
            None,
            "a case that was not measured should have no value"
        );
    }

    #[test]
    fn bounds_are_inclusive() {
        let at_most = new_target("", "", TargetBound::AtMost(2.0), |_| None);
        assert!(at_most.is_met(2.0) && !at_most.is_met(2.1));
        assert!(!new_target("", "", TargetBound::AtLeast(2.0), |_| None).is_met(1.9));
    }

    #[test]
    fn every_performance_target_refers_to_an_existing_benchmark_case() {
        // Check that every performance target can be evaluated when the report has all benchmark cases and all metrics.
        use crate::metrics::*;
        let transfers = [
            CPU_BYTES,
            CPU_RECORDS,
            CPU_REQUEST,
            FDATASYNC_P50,
            RESIDENT_MEMORY,
            LATENCY_P50,
            LATENCY_P99,
            BYTE_RATE,
            RECORD_RATE,
            REQUEST_RATE,
            TIME_TO_FIRST_RESPONSE,
        ];
        let all = [
            &transfers[..],
            &[
                COMPACTION_CPU,
                COMMIT_LATENCY_P50,
                GROUP_COMMIT,
                MEMORY_PER_CONNECTION,
                AUTHORIZE_TIME,
                AUTHORIZE_TIME_MANY_ACLS,
                OFFSETS_LOAD_TIME,
                P99_UNDER_LOAD,
            ],
            &[RDKAFKA_FETCH_QUOTA_DELTA, RDKAFKA_PRODUCE_QUOTA_DELTA, JAVA_FETCH_QUOTA_DELTA, JAVA_PRODUCE_QUOTA_DELTA],
            &[
                REPLICA_SYNC_TIME_1X_REMOTE,
                REPLICA_SYNC_TIME_5X_REMOTE,
                REPLICA_SYNC_TIME_20X_REMOTE,
                P99_E2E,
                P99_E2E_UNDER_LOAD,
            ],
            &[SLOWEST_PRODUCE, SLOWEST_COMMIT, SLOWEST_DESCRIBE, SLOWEST_HEARTBEAT],
            &[SPACE_RECLAIM_TIME, DELETED_OPEN, JAVA_FETCH_COUNT, FRANZ_GO_FETCH_COUNT],
            &[
                ACK_GAP_ON_LEADER_FAILURE,
                ACK_GAP_ON_FOLLOWER_FAILURE,
                FAILED_RECORDS,
                TOPIC_CREATION_TIME,
                CATCH_UP_RATE,
                LEADER_FAILOVER_TIME,
                IDLE_CPU_USAGE,
            ],
        ]
        .concat();
        let measure = || all.iter().fold(RoundMetrics::default(), |measure, metric| measure.with(*metric, 1.0));
        let row = |entry: WorkloadCase| {
            let round = ["ceiling", "thalweg", "thalweg pagecache", "kafka"].map(|contestant| (contestant, measure()));
            CaseResults::from_single_round(entry.workload, &entry.case_name, round)
        };
        let run = Report::from_rows(workloads::all_cases().into_iter().map(row).collect());
        for target in super::all() {
            assert!(
                (target.value)(&run).is_some() && run.case_results(target.case).is_some(),
                "{}",
                target.description
            );
        }
    }
}
