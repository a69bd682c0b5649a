//! The list of benchmark cases, and the measurements that they share.

mod acls;
mod clients;
mod deletion;
mod failover;
mod fetch;
mod groups;
mod ingest;
mod latency;
mod many_partitions;
mod noisy_neighbor;
mod offsets;
mod quotas;
mod replication;
mod share_groups;
mod small_requests;
mod tiered_storage;
mod tls;
mod transactions;

use crate::context::{BenchContext, BrokerUnderTest};
use crate::load::stats::LoadStats;
use crate::metrics::{
    BYTE_RATE, CPU_BYTES, CPU_REQUEST, CaseResults, LATENCY_P50, LATENCY_P99, REQUEST_RATE, RESIDENT_MEMORY,
    RoundMetrics,
};
use crate::resource_usage;
use conformance::error::TestError;
use conformance::process::now;

/// A benchmark case: one variant of a workload.
pub struct WorkloadCase {
    /// The workload name, which selects all of its cases.
    pub workload: &'static str,
    /// The unique case name.
    pub case_name: String,
    run: Box<WorkloadFn>,
}

type WorkloadFn = dyn Fn(&BenchContext<'_>) -> Result<CaseResults, TestError>;

impl WorkloadCase {
    fn new(
        workload: &'static str,
        case: impl Into<String>,
        run: impl Fn(&BenchContext<'_>) -> Result<CaseResults, TestError> + 'static,
    ) -> WorkloadCase {
        WorkloadCase { workload, case_name: case.into(), run: Box::new(run) }
    }

    /// Runs the case's rounds.
    pub fn run(&self, lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
        (self.run)(lab)
    }
}

/// Returns all cases, in the order in which they run.
pub fn all_cases() -> Vec<WorkloadCase> {
    let mut all = ingest::workload_cases();
    all.extend(clients::workload_cases());
    all.extend(fetch::workload_cases());
    all.extend(latency::workload_cases());
    all.extend(small_requests::workload_cases());
    all.extend(groups::workload_cases());
    all.extend(offsets::workload_cases());
    all.extend(share_groups::workload_cases());
    all.extend(noisy_neighbor::workload_cases());
    all.extend(deletion::workload_cases());
    all.extend(transactions::workload_cases());
    all.extend(tiered_storage::workload_cases());
    all.extend(tls::workload_cases());
    all.extend(acls::workload_cases());
    all.extend(quotas::workload_cases());
    all.extend(many_partitions::workload_cases());
    all.extend(failover::workload_cases());
    all.extend(replication::workload_cases());
    all
}

/// The report text that describes the durability guarantee in cases where every broker responds once the data is in the
/// page cache.
const PAGE_CACHE: &str = "acks=1: every broker responds from the page cache. `thalweg` (default settings) also syncs \
    to disk soon after; `thalweg pagecache` and Kafka leave that to the kernel";
/// The report text that describes the durability guarantee in cases where every broker syncs to disk before responding.
const FSYNC_GUARANTEE_TEXT: &str = "acks=all: every broker syncs to disk before responding (Kafka: flush.messages=1)";

/// The result of running a load: its statistics and duration, and the broker's CPU and memory usage.
struct LoadResult {
    stats: LoadStats,
    seconds: f64,
    cpu_seconds: f64,
    memory_mib: f64,
}

fn measure_load(
    on: &BrokerUnderTest,
    load: impl FnOnce() -> Result<LoadStats, TestError>,
) -> Result<LoadResult, TestError> {
    let (cpu, started) = (on.cpu_seconds()?, now());
    let stats = load()?;
    let seconds = (now() - started).as_secs_f64();
    let memory_mib = resource_usage::memory_mib(on.pid())?;
    Ok(LoadResult { stats, seconds, cpu_seconds: on.cpu_seconds()? - cpu, memory_mib })
}

impl LoadResult {
    fn gigabytes(&self) -> f64 {
        self.stats.bytes as f64 / 1e9
    }

    /// Returns the metrics for a load that transfers data.
    fn transfer_metrics(mut self) -> RoundMetrics {
        let [p50, p99] = self.stats.quantiles_us([0.5, 0.99]);
        let requests = self.stats.requests as f64;
        RoundMetrics::default()
            .with(BYTE_RATE, self.gigabytes() * 1e3 / self.seconds)
            .with(REQUEST_RATE, requests / self.seconds)
            .with(CPU_BYTES, self.cpu_seconds / self.gigabytes())
            .with(CPU_REQUEST, self.cpu_seconds / requests * 1e6)
            .with(LATENCY_P50, p50)
            .with(LATENCY_P99, p99)
            .with(RESIDENT_MEMORY, self.memory_mib)
    }
}

#[cfg(test)]
mod tests {
    use super::all_cases;
    use std::collections::BTreeSet;

    #[test]
    fn case_names_are_unique_and_start_with_workload() {
        let all = all_cases();
        let names: BTreeSet<&str> = all.iter().map(|entry| entry.case_name.as_str()).collect();
        assert_eq!(names.len(), all.len());
        assert!(all.iter().all(|entry| entry.case_name.starts_with(entry.workload)), "{names:?}");
    }
}
