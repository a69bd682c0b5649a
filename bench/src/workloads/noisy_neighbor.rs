//! Measures the latency that other clients see while ten thousand partitions are created and deleted.

use super::WorkloadCase;
use crate::admin;
use crate::connection::Connection;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes, KAFKA, THALWEG};
use crate::load::background_clients::{BackgroundRequest, pause, single_record_produce_request, with_background_load};
use crate::load::members::{await_coordinator, with_group_member};
use crate::load::stats::LoadStats;
use crate::metrics::{
    BenchMetric, CPU_STEAL, CaseResults, GROUP_COMMIT, LATENCY_P99, RoundMetrics, SLOWEST_COMMIT, SLOWEST_DESCRIBE,
    SLOWEST_HEARTBEAT, SLOWEST_PRODUCE, TOPIC_CREATION_TIME, TOPIC_REMOVAL_TIME,
};
use crate::resource_usage;
use crate::rounds::{CaseDescription, run_untimed_rounds};
use crate::wire::requests;
use conformance::error::TestError;
use conformance::external_tools;
use conformance::process::now;
use std::rc::Rc;

const PARTITIONS: i32 = 10_000;
const TOPIC: &str = "bystander";
const LARGE_TOPIC: &str = "bystander-crowd";
/// The group that commits offsets. It has no members.
const GROUP: &str = "bystanders";
/// The group of the member that sends heartbeats.
const HEARTBEAT_GROUP: &str = "bystanders-member";
/// The metrics for the requests of [`background_requests`], in the same order.
const MAX_LATENCY_METRICS: [BenchMetric; 4] = [SLOWEST_PRODUCE, SLOWEST_COMMIT, SLOWEST_DESCRIBE, SLOWEST_HEARTBEAT];
/// A command prefix that simulates a slow disk by using strace to delay each of a process's sync calls by 5 ms. `-D`
/// preserves the process ID, and `--seccomp-bpf` lets all other system calls run at full speed.
const SLOW_DISK_COMMAND_PREFIX: &str = "strace -D -f --seccomp-bpf -o /dev/null -e trace=fsync,fdatasync,syncfs \
    -e inject=fsync,fdatasync,syncfs:delay_exit=5ms";

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let normal_disk =
        |lab: &BenchContext<'_>| run_case(lab, "bystander", "", &lab.brokers_under_test(DurabilityModes::Default)?);
    vec![
        WorkloadCase::new("bystander", "bystander", normal_disk),
        WorkloadCase::new("bystander", "bystander-slow-disk", run_slow_disk_case),
    ]
}

fn background_requests(heartbeat: Vec<u8>) -> Vec<BackgroundRequest> {
    // In a Produce response, the error code follows the correlation ID, topic count, topic name, partition count and
    // partition index.
    let in_topic = 4 + 4 + 2 + TOPIC.len() + 4 + 4;
    let commit = requests::offset_commit(GROUP, -1, "", TOPIC, 1);
    vec![
        single_record_produce_request(TOPIC),
        // An OffsetCommit response has the same layout as a Produce response up to the error code, plus a 4-byte
        // throttle time.
        BackgroundRequest { name: "OffsetCommit", request: commit, error_code_position: 4 + in_topic },
        // The error code follows the correlation ID and the header's tagged fields.
        BackgroundRequest { name: "DescribeQuorum", request: requests::describe_quorum(), error_code_position: 5 },
        // The error code follows the correlation ID and the throttle time.
        BackgroundRequest { name: "Heartbeat", request: heartbeat, error_code_position: 8 },
    ]
}

/// Runs the case with a simulated slow disk. Kafka is excluded, because it needs two minutes per round even on a fast
/// disk.
fn run_slow_disk_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    external_tools::debian_binary("strace", "--version")?;
    let wrapper: Vec<String> = SLOW_DISK_COMMAND_PREFIX.split_whitespace().map(str::to_owned).collect();
    let node = lab.start_dedicated_node(THALWEG, &lab.launch_config(THALWEG)?.with_wrapper(&wrapper))?;
    run_case(lab, "bystander-slow-disk", ". strace adds 5 ms to every sync", &[Rc::new(node)])
}

/// Runs the benchmark case against the given brokers. `disk` is text about the disk, which is appended to the load
/// description in the report.
fn run_case(
    lab: &BenchContext<'_>,
    name: &str,
    disk: &str,
    contestants: &[Rc<BrokerUnderTest>],
) -> Result<CaseResults, TestError> {
    for on in contestants {
        admin::create_topic(&on.address, TOPIC, 1, on.fsync_configs)?;
        await_coordinator(&mut Connection::open(&on.address)?, GROUP)?;
    }
    let case = CaseDescription {
        workload: "bystander",
        name: name.to_owned(),
        load: format!(
            "the slowest response seen by four clients (200 B produces with acks=all, offset commits, \
             DescribeQuorum, group heartbeats; 1 in flight each) while a topic with {PARTITIONS} partitions is \
             created, deleted and removed from disk; p99 is the acks=all baseline without that topic. `single acks=all latency` \
             is the median latency of a lone producer, which waits for one sync{disk}"
        ),
        durability_description: super::FSYNC_GUARANTEE_TEXT,
    };
    let rounds = |on: &BrokerUnderTest| if on.name == KAFKA { 1 } else { lab.options.rounds };
    run_untimed_rounds(case, contestants, rounds, |on, _| {
        with_group_member(&on.address, HEARTBEAT_GROUP, |heartbeat| run_round(lab, on, &background_requests(heartbeat)))
    })
}

fn run_round(
    lab: &BenchContext<'_>,
    on: &BrokerUnderTest,
    requests: &[BackgroundRequest],
) -> Result<RoundMetrics, TestError> {
    // Start with an idle disk: the kernel must not write back files from an earlier round or build during the
    // measurement.
    lab.sync_disk()?;
    let ((), mut baseline) = with_background_load(&on.address, requests, || pause(lab.options.time))?;
    let ((), mut produce_only) =
        with_background_load(&on.address, &[single_record_produce_request(TOPIC)], || pause(lab.options.time))?;
    let ([p99], [sync]) = (baseline[0].quantiles_us([0.99]), produce_only[0].quantiles_us([0.5]));
    let stolen = resource_usage::cpu_steal_seconds()?;
    let (create_ms, create_stats) = time_with_background_load(on, requests, || {
        admin::create_empty(&on.address, LARGE_TOPIC, PARTITIONS, &[])?;
        on.await_partition_dirs(LARGE_TOPIC, |count| count == PARTITIONS as usize)
    })?;
    let (removing, removed) = time_with_background_load(on, requests, || {
        admin::delete_topic(&on.address, LARGE_TOPIC)?;
        on.await_partition_dirs(LARGE_TOPIC, |count| count == 0)
    })?;
    let mut measure = RoundMetrics::default()
        .with(GROUP_COMMIT, sync)
        .with(LATENCY_P99, p99)
        .with(TOPIC_CREATION_TIME, create_ms)
        .with(TOPIC_REMOVAL_TIME, removing);
    for (metric, (mut create_stats, mut removed)) in
        MAX_LATENCY_METRICS.into_iter().zip(create_stats.into_iter().zip(removed))
    {
        let ([create_stats], [removed]) = (create_stats.quantiles_us([1.0]), removed.quantiles_us([1.0]));
        measure = measure.with(metric, create_stats.max(removed));
    }
    Ok(measure.with(CPU_STEAL, (resource_usage::cpu_steal_seconds()? - stolen) * 1e5 / (create_ms + removing)))
}

/// Returns the duration of `work` in milliseconds, and the latencies that the background clients measured.
fn time_with_background_load(
    on: &BrokerUnderTest,
    requests: &[BackgroundRequest],
    work: impl FnOnce() -> Result<(), TestError>,
) -> Result<(f64, Vec<LoadStats>), TestError> {
    let started = now();
    let ((), counts) = with_background_load(&on.address, requests, work)?;
    Ok(((now() - started).as_secs_f64() * 1e3, counts))
}
