//! End-to-end latency from a producer to a waiting consumer.

use super::{WorkloadCase, measure_load};
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes};
use crate::load::end_to_end::{LatencyLoadPlan, run_at_fixed_rate, run_sequential};
use crate::metrics::{
    CPU_REQUEST, CaseResults, LATENCY_P50, LATENCY_P99, LATENCY_P999, REQUEST_RATE, RESIDENT_MEMORY, RoundMetrics,
};
use crate::reference_broker::{DiskMode, IoModel, ReferenceBrokerConfig};
use crate::rounds::{CaseDescription, Round, run_timed_rounds};
use conformance::error::TestError;
use std::time::Duration;

const RECORD_INTERVAL: Duration = Duration::from_millis(1);
/// The record size in bytes.
const RECORD_BYTES: usize = 200;

/// The report text that describes the guarantee in cases where every broker makes records visible as soon as they are
/// in the page cache.
pub(super) const PAGE_CACHE: &str =
    "acks=all, which every broker acknowledges from the page cache (Thalweg with log.durability=pagecache)";
/// The report text that describes the guarantee in fsync cases: Thalweg makes records visible once they are on disk,
/// and Kafka flushes before it responds.
const FSYNC_VISIBILITY_TEXT: &str =
    "acks=all, on disk before the response and before a consumer sees it (Kafka: flush.messages=1)";

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let mut entries = Vec::new();
    for durable in [false, true] {
        for busy in [true, false] {
            let rate_label = if busy { "busy" } else { "1-per-ms" };
            let name = format!("end-to-end-{rate_label}-{}", if durable { "fsync" } else { "pagecache" });
            entries.push(WorkloadCase::new("end-to-end", name.clone(), move |lab| run_case(lab, &name, durable, busy)));
        }
    }
    entries
}

fn run_case(lab: &BenchContext<'_>, name: &str, durable: bool, busy: bool) -> Result<CaseResults, TestError> {
    let disk = if durable { DiskMode::Sync } else { DiskMode::Append };
    let ours = if durable { DurabilityModes::Default } else { DurabilityModes::PageCache };
    let contestants = lab.brokers_with_reference(ReferenceBrokerConfig { io_model: IoModel::Events, disk }, ours)?;
    let rate_label = if busy { "one at a time" } else { "one per millisecond, timed from its intended send time" };
    let case = CaseDescription {
        workload: "end-to-end",
        name: name.to_owned(),
        load: format!("a record of {RECORD_BYTES} B to a waiting consumer, {rate_label}"),
        durability_description: if durable { FSYNC_VISIBILITY_TEXT } else { PAGE_CACHE },
    };
    run_timed_rounds(lab.options, case, &contestants, |on, at| run_round(lab, on, at, name, durable, busy))
}

fn run_round(
    lab: &BenchContext<'_>,
    on: &BrokerUnderTest,
    at: Round,
    name: &str,
    durable: bool,
    busy: bool,
) -> Result<RoundMetrics, TestError> {
    let topic = format!("{name}-{}", at.number);
    admin::create_topic(&on.address, &topic, 1, if durable { on.fsync_configs } else { &[] })?;
    let plan = LatencyLoadPlan { topic: &topic, acks: -1, record: RECORD_BYTES, start: 1 };
    let mut done = measure_load(on, || {
        if busy {
            return run_sequential(&on.address, &plan, lab.options.time);
        }
        let records = (lab.options.time.as_secs_f64() / RECORD_INTERVAL.as_secs_f64()) as u32;
        run_at_fixed_rate(&on.address, &plan, records, RECORD_INTERVAL)
    })?;
    on.remove_topic(&topic)?;
    let [p50, p99, p999] = done.stats.quantiles_us([0.5, 0.99, 0.999]);
    let requests = done.stats.requests as f64;
    Ok(RoundMetrics::default()
        .with(LATENCY_P50, p50)
        .with(LATENCY_P99, p99)
        .with(LATENCY_P999, p999)
        .with(REQUEST_RATE, requests / done.seconds)
        .with(CPU_REQUEST, done.cpu_seconds / requests * 1e6)
        .with(RESIDENT_MEMORY, done.memory_mib))
}
