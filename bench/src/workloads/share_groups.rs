//! Share group benchmarks. They measure the cost of delivering records individually, and how soon a released record is
//! redelivered.

use super::WorkloadCase;
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes};
use crate::load::share_groups::{ShareLoadPlan, consume, fill_topic, measure_redelivery_latency};
use crate::metrics::{CPU_RECORDS, CaseResults, LATENCY_P50, LATENCY_P99, RECORD_RATE, RESIDENT_MEMORY, RoundMetrics};
use crate::resource_usage;
use crate::rounds::{CaseDescription, Round, run_timed_rounds};
use conformance::error::TestError;
use conformance::process::now;

const PARTITIONS: i32 = 10;
/// The number of records to write in advance, per second of benchmark round length. It exceeds the rate at which the
/// share group can consume, so the backlog never runs out.
const BACKLOG_RECORDS_PER_SEC: f64 = 2e6;

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let entry = |members: usize| {
        let name = format!("shares-{members}");
        WorkloadCase::new("shares", name.clone(), move |lab| run_consume_case(lab, &name, members))
    };
    vec![entry(1), entry(10), entry(100), WorkloadCase::new("shares", "shares-released", run_redelivery_case)]
}

fn run_consume_case(lab: &BenchContext<'_>, name: &str, members: usize) -> Result<CaseResults, TestError> {
    let case = CaseDescription {
        workload: "shares",
        name: name.to_owned(),
        load: format!(
            "{members} members of a share group accept records of 100 B, up to 500 at a time, from {PARTITIONS} partitions"
        ),
        durability_description: "default settings; CPU is measured on the broker",
    };
    run_timed_rounds(lab.options, case, &lab.brokers_under_test(DurabilityModes::Default)?, |on, at| {
        run_round(lab, on, at, name, members)
    })
}

fn run_round(
    lab: &BenchContext<'_>,
    on: &BrokerUnderTest,
    at: Round,
    name: &str,
    members: usize,
) -> Result<RoundMetrics, TestError> {
    let (topic, time) = (format!("{name}-{}", at.number), lab.options.time);
    admin::create_topic(&on.address, &topic, PARTITIONS, &[])?;
    fill_topic(&on.address, &topic, PARTITIONS, (BACKLOG_RECORDS_PER_SEC * time.as_secs_f64()) as usize)?;
    let (mut cpu, mut started) = (0.0, now());
    let count = consume(&on.address, &ShareLoadPlan { topic: &topic, members, time }, || {
        (cpu, started) = (on.cpu_seconds()?, now());
        Ok(())
    })?;
    let (seconds, cpu) = ((now() - started).as_secs_f64(), on.cpu_seconds()? - cpu);
    on.remove_topic(&topic)?;
    Ok(RoundMetrics::default()
        .with(RECORD_RATE, count as f64 / seconds)
        .with(CPU_RECORDS, cpu / count as f64 * 1e6)
        .with(RESIDENT_MEMORY, resource_usage::memory_mib(on.pid())?))
}

fn run_redelivery_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let case = CaseDescription {
        workload: "shares",
        name: "shares-released".to_owned(),
        load: "a member of a share group releases a record, and another one waits for it".to_owned(),
        durability_description: "default settings",
    };
    run_timed_rounds(lab.options, case, &lab.brokers_under_test(DurabilityModes::Default)?, |on, at| {
        let topic = format!("shares-released-{}", at.number);
        admin::create_topic(&on.address, &topic, 1, &[])?;
        let mut counts = measure_redelivery_latency(&on.address, &topic, lab.options.time)?;
        on.remove_topic(&topic)?;
        let [p50, p99] = counts.quantiles_us([0.5, 0.99]);
        Ok(RoundMetrics::default().with(LATENCY_P50, p50).with(LATENCY_P99, p99))
    })
}
