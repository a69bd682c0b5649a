//! Small requests over a few connections and over thousands.

use super::{WorkloadCase, measure_load};
use crate::context::{BenchContext, DurabilityModes};
use crate::load::many_connections::ConnectionSet;
use crate::load::stats::StopCondition;
use crate::metrics::{CPU_REQUEST, CaseResults, LATENCY_P50, LATENCY_P99, REQUEST_RATE, RESIDENT_MEMORY, RoundMetrics};
use crate::reference_broker::{DiskMode, IoModel, ReferenceBrokerConfig};
use crate::rounds::{CaseDescription, run_timed_rounds};
use conformance::error::TestError;

const REFERENCE_BROKER_CONFIG: ReferenceBrokerConfig =
    ReferenceBrokerConfig { io_model: IoModel::Events, disk: DiskMode::Discard };

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let entry =
        |connections| WorkloadCase::new("rpc", format!("rpc-{connections}"), move |lab| run_case(lab, connections));
    [1, 100, 1_000, 5_000].map(entry).into()
}

fn run_case(lab: &BenchContext<'_>, connections: usize) -> Result<CaseResults, TestError> {
    let contestants = lab.brokers_with_reference(REFERENCE_BROKER_CONFIG, DurabilityModes::Default)?;
    // Each round opens its own connections, so connections are open to only one broker at a time.
    let case = CaseDescription {
        workload: "rpc",
        name: format!("rpc-{connections}"),
        load: format!("Metadata requests for no topics, {connections} connections, 1 in flight on each"),
        durability_description: "none: nothing is written",
    };
    run_timed_rounds(lab.options, case, &contestants, |on, _| {
        let mut storm = ConnectionSet::open(&on.address, connections)?;
        let mut done = measure_load(on, || storm.run(&StopCondition::new(lab.options.time, u64::MAX)))?;
        let [p50, p99] = done.stats.quantiles_us([0.5, 0.99]);
        let requests = done.stats.requests as f64;
        Ok(RoundMetrics::default()
            .with(REQUEST_RATE, requests / done.seconds)
            .with(CPU_REQUEST, done.cpu_seconds / requests * 1e6)
            .with(LATENCY_P50, p50)
            .with(LATENCY_P99, p99)
            .with(RESIDENT_MEMORY, done.memory_mib))
    })
}
