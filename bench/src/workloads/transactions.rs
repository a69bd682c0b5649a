//! Transactions with one and with many producers, and the cost of compacting a topic.
//!
//! These cases use dedicated nodes, because making Kafka fsync its coordinator's log requires a broker setting.

use super::{WorkloadCase, measure_load};
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, KAFKA, THALWEG, warm_up_jvm};
use crate::load::background_clients::{BackgroundRequest, with_background_load};
use crate::load::produce;
use crate::load::stats::{LoadStats, StopCondition};
use crate::load::transactions::{TransactionLoadPlan, alter_topic_configs, commit_transactions, fill_keyed_topic};
use crate::metrics::{
    COMMIT_LATENCY_P50, COMPACTION_CPU, COMPACTION_TIME, CPU_REQUEST, CaseResults, GROUP_COMMIT, LATENCY_P50,
    LATENCY_P99, P99_UNDER_LOAD, REQUEST_RATE, RESIDENT_MEMORY, RETAINED_SIZE, RoundMetrics,
};
use crate::resource_usage;
use crate::rounds::{CaseDescription, Round, run_timed_rounds};
use crate::wire::{batch, requests};
use conformance::error::{ErrorContext, TestError, fail};
use conformance::process::{now, poll_until};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The number of partitions that each transaction writes to.
const PARTITIONS: i32 = 10;
/// The number of records in the compacted topic, 1 GB in total.
const COMPACTED_TOPIC_RECORDS: u64 = 8_500_000;
const DISTINCT_KEY_COUNT: u64 = 1_000_000;
/// How long to produce single batches without transactions, as a baseline for the transaction latency.
const BASELINE_PRODUCE_TIME: Duration = Duration::from_millis(200);
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let entry = |producers: usize| {
        let name = format!("transactions-{producers}");
        WorkloadCase::new("transactions", name.clone(), move |lab| run_transactions_case(lab, &name, producers))
    };
    vec![entry(1), entry(100), WorkloadCase::new("compaction", "compaction", run_compaction_case)]
}

/// Starts the Thalweg and Kafka nodes. The settings in `both` apply to both brokers, and the settings in `kafka` apply
/// only to Kafka.
fn start_nodes(
    lab: &BenchContext<'_>,
    both: &[(&str, &str)],
    kafka: &[(&str, &str)],
) -> Result<Vec<Rc<BrokerUnderTest>>, TestError> {
    let mut found = Vec::new();
    for name in [THALWEG, KAFKA] {
        if name == KAFKA && !lab.options.include_kafka {
            continue;
        }
        let extra_configs = if name == KAFKA { kafka } else { &[] };
        let plan = both
            .iter()
            .chain(extra_configs)
            .fold(lab.launch_config(name)?, |plan, (key, value)| plan.with_config(key, value));
        let node = lab.start_dedicated_node(name, &plan)?;
        if name == KAFKA {
            warm_up_jvm(&node)?;
        }
        found.push(Rc::new(node));
    }
    Ok(found)
}

fn stop_nodes(nodes: Vec<Rc<BrokerUnderTest>>) -> Result<(), TestError> {
    for on in nodes {
        match Rc::try_unwrap(on) {
            Ok(on) => on.stop()?,
            Err(on) => return fail(format!("{} is still in use", on.name)),
        }
    }
    Ok(())
}

fn run_transactions_case(lab: &BenchContext<'_>, name: &str, producers: usize) -> Result<CaseResults, TestError> {
    let nodes = start_nodes(lab, &[], &[("log.flush.interval.messages", "1")])?;
    let case = CaseDescription {
        workload: "transactions",
        name: name.to_owned(),
        load: format!(
            "{producers} producers, each running one transaction at a time: a record of 100 B to each of {PARTITIONS} partitions"
        ),
        durability_description: "both brokers sync records, markers and the coordinator's log to disk before responding (Kafka: log.flush.interval.messages=1)",
    };
    let row = run_timed_rounds(lab.options, case, &nodes, |on, at| run_round(lab, on, at, name, producers))?;
    stop_nodes(nodes)?;
    Ok(row)
}

fn run_round(
    lab: &BenchContext<'_>,
    on: &BrokerUnderTest,
    at: Round,
    name: &str,
    producers: usize,
) -> Result<RoundMetrics, TestError> {
    let topic = format!("{name}-{}", at.number);
    admin::create_topic(&on.address, &topic, PARTITIONS, &[])?;
    let plan = TransactionLoadPlan { topic: &topic, partitions: PARTITIONS, producers, time: lab.options.time };
    let mut commits = LoadStats::default();
    let mut done = measure_load(on, || {
        let committed = commit_transactions(&on.address, &plan)?;
        commits = committed.commit_stats;
        Ok(committed.transactions)
    })?;
    let batch = batch::batch_with_record_count(1, 100);
    let baseline =
        produce::ProduceLoadPlan { topic: &topic, acks: -1, max_in_flight: 1, partitions: 0..1, batch: &batch };
    let mut baseline =
        produce::run_pipelined(&on.address, &baseline, &StopCondition::new(BASELINE_PRODUCE_TIME, u64::MAX))?;
    on.remove_topic(&topic)?;
    let ([commit], [group_commit]) = (commits.quantiles_us([0.5]), baseline.quantiles_us([0.5]));
    let [p50, p99] = done.stats.quantiles_us([0.5, 0.99]);
    let count = done.stats.requests as f64;
    Ok(RoundMetrics::default()
        .with(REQUEST_RATE, count / done.seconds)
        .with(CPU_REQUEST, done.cpu_seconds / count * 1e6)
        .with(COMMIT_LATENCY_P50, commit)
        .with(GROUP_COMMIT, group_commit)
        .with(LATENCY_P50, p50)
        .with(LATENCY_P99, p99)
        .with(RESIDENT_MEMORY, done.memory_mib))
}

fn run_compaction_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    // Delay the deletion of old segments, as the default settings do.
    let settings = [("log.cleaner.backoff.ms", "200"), ("log.segment.delete.delay.ms", "60000")];
    let nodes = start_nodes(lab, &settings, &[])?;
    let case = CaseDescription {
        workload: "compaction",
        name: "compaction".to_owned(),
        load: format!(
            "a topic of {COMPACTED_TOPIC_RECORDS} records of 100 B with {DISTINCT_KEY_COUNT} keys is compacted while one client produces 200 B records one at a time (acks=all)"
        ),
        durability_description: "the same records are retained; CPU is that of the whole broker during compaction, minus the baseline cost of the client's requests",
    };
    let row = run_timed_rounds(lab.options, case, &nodes, |on, at| measure_compaction(lab, on, at))?;
    stop_nodes(nodes)?;
    Ok(row)
}

fn measure_compaction(lab: &BenchContext<'_>, on: &BrokerUnderTest, at: Round) -> Result<RoundMetrics, TestError> {
    let (topic, other_topic) = (format!("compaction-{}", at.number), format!("beside-{}", at.number));
    admin::create_topic(&on.address, &topic, 1, &[("segment.bytes", "104857600")])?;
    admin::create_topic(&on.address, &other_topic, 1, on.fsync_configs)?;
    fill_keyed_topic(&on.address, &topic, COMPACTED_TOPIC_RECORDS, DISTINCT_KEY_COUNT)?;
    let one = batch::batch_with_record_count(1, 200);
    let request = requests::produce_request(&other_topic, -1, 0..1, &one);
    let requests =
        [BackgroundRequest { name: "Produce", request, error_code_position: 4 + 4 + 2 + other_topic.len() + 4 + 4 }];
    let cpu = on.cpu_seconds()?;
    let ((), mut baseline) = with_background_load(&on.address, &requests, || {
        pause(lab.options.time);
        Ok(())
    })?;
    let cpu_per_request = (on.cpu_seconds()? - cpu) / baseline[0].requests as f64;
    let dir = on.partition_dir(&topic, 0);
    let full = segments_size_bytes(&dir)?;
    // After compaction, little more than one record per key remains, plus the active segment.
    let is_clean = || Ok((segments_size_bytes(&dir)? < full / 3).then_some(()));
    let (cpu, started) = (on.cpu_seconds()?, now());
    let ((), mut busy) = with_background_load(&on.address, &requests, || {
        alter_topic_configs(
            &on.address,
            &topic,
            &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")],
        )?;
        poll_until(COMPACTION_TIMEOUT, || format!("{topic} is not compacted"), is_clean)
    })?;
    let (seconds, cpu) = ((now() - started).as_secs_f64(), on.cpu_seconds()? - cpu);
    let cpu = cpu - cpu_per_request * busy[0].requests as f64;
    let (memory, retained_bytes) = (resource_usage::memory_mib(on.pid())?, segments_size_bytes(&dir)?);
    on.remove_topic(&topic)?;
    on.remove_topic(&other_topic)?;
    let ([baseline_p99], [meanwhile]) = (baseline[0].quantiles_us([0.99]), busy[0].quantiles_us([0.99]));
    Ok(RoundMetrics::default()
        .with(COMPACTION_TIME, seconds)
        .with(COMPACTION_CPU, cpu)
        .with(LATENCY_P99, baseline_p99)
        .with(P99_UNDER_LOAD, meanwhile)
        .with(RETAINED_SIZE, retained_bytes as f64 / 1e6)
        .with(RESIDENT_MEMORY, memory))
}

/// Returns the total size of a partition's segments, excluding files awaiting deletion.
fn segments_size_bytes(dir: &Path) -> Result<u64, TestError> {
    let entries = std::fs::read_dir(dir).context(dir.display())?;
    let sizes =
        entries.filter_map(Result::ok).filter(|entry| entry.path().extension().is_some_and(|kind| kind == "log"));
    Ok(sizes.filter_map(|entry| entry.metadata().ok()).map(|data| data.len()).sum())
}

#[expect(clippy::disallowed_methods, reason = "the concurrent client is measured in real time during the sleep")]
fn pause(time: Duration) {
    std::thread::sleep(time);
}
