//! Three-node replication workloads: streams of batches, a follower catching up, and ten thousand partitions.

use super::ingest::measure_fdatasync_us;
use super::{LoadResult, WorkloadCase};
use crate::admin;
use crate::cluster::{Cluster, NODE_IDS};
use crate::context::{BenchContext, DurabilityModes, KAFKA, REFERENCE_BROKER, THALWEG, await_partition_dirs};
use crate::load::background_clients::{pause, single_record_produce_request, with_background_load};
use crate::load::consume::{ExpectedLog, verify_partition};
use crate::load::produce::{ProduceLoadPlan, run_pipelined};
use crate::load::replicas;
use crate::load::stats::{LoadStats, StopCondition, run_parallel};
use crate::metrics::{
    BYTE_RATE, BrokerResults, CATCH_UP_RATE, CaseResults, FDATASYNC_P50, IDLE_CPU_USAGE, LATENCY_P50, LATENCY_P99,
    LEADER_FAILOVER_TIME, P99_UNDER_LOAD, P99_WITH_SIMULATED_FOLLOWER, RESIDENT_MEMORY, RoundMetrics,
    SIMULATED_REPLICATION_RATE, SLOWEST_PRODUCE, TOPIC_CREATION_TIME,
};
use crate::reference_broker;
use crate::rounds::{CaseDescription, Round, run_timed_rounds, run_untimed_rounds};
use crate::wire::batch;
use conformance::error::{ErrorContext, TestError};
use conformance::process::{CLIENT_DEADLINE, now};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The configs of every replicated topic.
pub(super) const MIN_ISR_CONFIGS: &[(&str, &str)] = &[("min.insync.replicas", "2")];
const REPLICATION_GUARANTEE_TEXT: &str = "three replicas, min.insync.replicas=2, acks=all. `thalweg` responds when all three have the \
    batch on disk; `thalweg pagecache` and Kafka when all three have it in memory. CPU and \
    memory are totals for the three nodes";
const PARTITIONS: i32 = 10_000;
/// The catch-up rate that a follower should reach, as a fraction of the produce throughput of a single node.
const CATCH_UP_RATE_FRACTION: f64 = 0.6;
/// How long a cluster is given to finish its background work before its idle CPU usage is measured. The measurement
/// lasts equally long.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// How long Kafka is warmed up before each case. The warm-up is long because three JVMs and their JIT compilers share
/// two cores.
const KAFKA_WARM_UP_DURATION: Duration = Duration::from_secs(45);
const MAX_WARM_UP_BYTES: u64 = 2 << 30;

/// A producer that sends batches to a single partition.
#[derive(Clone, Copy)]
struct ReplicatedProduceCase {
    name: &'static str,
    batch_bytes: usize,
    max_in_flight: usize,
}

const REPLICATED_PRODUCE_CASES: [ReplicatedProduceCase; 3] = [
    ReplicatedProduceCase { name: "cluster-ingest-64k", batch_bytes: 64 << 10, max_in_flight: 5 },
    ReplicatedProduceCase { name: "cluster-ingest-1k-depth-64", batch_bytes: 1 << 10, max_in_flight: 64 },
    ReplicatedProduceCase { name: "cluster-ingest-1k-depth-5", batch_bytes: 1 << 10, max_in_flight: 5 },
];

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let streams = REPLICATED_PRODUCE_CASES
        .map(|stream| WorkloadCase::new("cluster-ingest", stream.name, move |lab| stream.run_case(lab)));
    let others = [
        WorkloadCase::new("cluster-catch-up", "cluster-catch-up", run_catch_up_case),
        WorkloadCase::new("cluster-partitions", "cluster-partitions", run_many_partitions_case),
    ];
    streams.into_iter().chain(others).collect()
}

/// Waits until a single-partition topic has accepted a record on its leader at `address`.
pub(super) fn await_topic(address: &str, topic: &str) -> Result<(), TestError> {
    admin::produce_until_partitions_ready(address, topic, &[0], -1)
}

impl ReplicatedProduceCase {
    fn run_case(self, lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
        let (kib, depth) = (self.batch_bytes >> 10, self.max_in_flight);
        let case = CaseDescription {
            workload: "cluster-ingest",
            name: self.name.to_owned(),
            load: format!(
                "batches of {kib} KiB, one connection, {depth} in flight. The ceiling is the disk: three threads, \
                 each with its own file, repeatedly write {depth} batches and sync them; its p50 is that of one such \
                 cycle. The bare replicas do the same with batches that one of them receives over loopback, \
                 validates and forwards"
            ),
            durability_description: REPLICATION_GUARANTEE_TEXT,
        };
        let mut disk = BrokerResults::new(REFERENCE_BROKER);
        let mut row = run_timed_rounds(lab.options, case, &lab.clusters(DurabilityModes::Both)?, |on, round| {
            if on.name == THALWEG && round.number > 0 {
                disk.add_round(
                    self.measure_disk_rate(lab)?
                        .with(SIMULATED_REPLICATION_RATE, self.simulated_replication_rate(lab)?),
                );
            }
            self.run_round(lab, on, round)
        })?;
        row.contests.insert(0, disk);
        Ok(row)
    }

    fn run_round(self, lab: &BenchContext<'_>, on: &Cluster, round: Round) -> Result<RoundMetrics, TestError> {
        let (address, topic) = (on.address(1), format!("{}-{}", self.name, round.number));
        replicas::create_topic_on_nodes(&address, &topic, &NODE_IDS, MIN_ISR_CONFIGS)?;
        await_topic(&address, &topic)?;
        let batch = batch::batch_of_size(self.batch_bytes, 100);
        let plan = ProduceLoadPlan {
            topic: &topic,
            acks: -1,
            max_in_flight: self.max_in_flight,
            partitions: 0..1,
            batch: &batch,
        };
        let (time, bytes_max) = match on.name == KAFKA && round.number == 0 {
            true => (KAFKA_WARM_UP_DURATION, MAX_WARM_UP_BYTES),
            false => (lab.options.time, lab.options.bytes_max() / 3),
        };
        let (cpu, started) = (on.cpu_seconds()?, now());
        let stats = run_pipelined(&address, &plan, &StopCondition::new(time, bytes_max))?;
        let (seconds, cpu_seconds) = ((now() - started).as_secs_f64(), on.cpu_seconds()? - cpu);
        if round.should_verify {
            verify_partition(&address, &topic, 0, &ExpectedLog::repeated_batch(&batch, stats.requests))?;
        }
        let memory_mib = on.memory_mib()?;
        delete_topic_and_wait(on, &topic)?;
        Ok(LoadResult { stats, seconds, cpu_seconds, memory_mib }.transfer_metrics())
    }

    /// Returns the throughput in MB/s of simulated replication to three replicas, which runs without a broker.
    fn simulated_replication_rate(self, lab: &BenchContext<'_>) -> Result<f64, TestError> {
        let paths = NODE_IDS.map(|id| lab.scenario_context.path(&format!("replica-{id}")));
        let until = StopCondition::new(lab.options.time, lab.options.bytes_max() / 3);
        let counts = reference_broker::replicas::replicate(
            &paths,
            &batch::batch_of_size(self.batch_bytes, 100),
            self.max_in_flight,
            &until,
        )?;
        Ok(counts.bytes as f64 * 1e3 / counts.latencies_ns.iter().sum::<u64>() as f64)
    }

    /// Measures the disk's throughput when three copies of the data are written and synced concurrently.
    fn measure_disk_rate(self, lab: &BenchContext<'_>) -> Result<RoundMetrics, TestError> {
        let paths = NODE_IDS.map(|id| lab.scenario_context.path(&format!("copy-{id}")));
        let block = vec![1; self.batch_bytes * self.max_in_flight];
        let (until, started) = (StopCondition::new(lab.options.time, lab.options.bytes_max() / 3), now());
        let mut counts = run_parallel(3, |at| {
            let path = &paths[at as usize];
            let (file, mut counts) = (std::fs::File::create(path).context(path.display())?, LoadStats::default());
            while !until.is_reached(now(), counts.bytes) {
                let from = now();
                file.write_all_at(&block, counts.bytes).and_then(|()| file.sync_data()).context(path.display())?;
                counts.record_request(block.len(), now() - from);
            }
            Ok(counts)
        })?;
        let rate = counts.bytes as f64 / 3e6 / (now() - started).as_secs_f64();
        paths.iter().try_for_each(|path| std::fs::remove_file(path).context(path.display()))?;
        let [round] = counts.quantiles_us([0.5]);
        Ok(RoundMetrics::default()
            .with(BYTE_RATE, rate)
            .with(LATENCY_P50, round)
            .with(FDATASYNC_P50, measure_fdatasync_us(&lab.scenario_context.path("fdatasync"))?))
    }
}

/// Deletes a topic and waits until its files are gone, so that their removal is not measured in the next round.
fn delete_topic_and_wait(on: &Cluster, topic: &str) -> Result<(), TestError> {
    admin::delete_topic(&on.address(1), topic)?;
    on.log_dirs().iter().try_for_each(|dir| await_partition_dirs(dir, &format!("{topic}-"), |count| count == 0))
}

fn run_catch_up_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let case = CaseDescription {
        workload: "cluster-catch-up",
        name: "cluster-catch-up".to_owned(),
        load: format!(
            "a follower is {:.2} GB behind; timed from its process start until it is in sync. `rate` is one node's \
             ingest rate with acks=1 and no replication. p99 is that of an acks=all client on the other two nodes. \
             All nodes share one disk; the bare follower receives as many bytes and writes them to disk in chunks, \
             at 0.6 of `rate`",
            lab.options.bytes_max() as f64 / 1e9
        ),
        durability_description: "default settings",
    };
    run_untimed_rounds(
        case,
        &lab.clusters(DurabilityModes::Default)?,
        |_| lab.options.rounds,
        |on, number| measure_catch_up(lab, on, number),
    )
}

fn measure_catch_up(lab: &BenchContext<'_>, on: &Cluster, number: usize) -> Result<RoundMetrics, TestError> {
    let address = on.address(1);
    let [unreplicated, missed, other] = ["alone", "missed", "other"].map(|name| format!("catch-up-{name}-{number}"));
    for (topic, nodes) in [(&unreplicated, &NODE_IDS[..1]), (&missed, &NODE_IDS[..]), (&other, &NODE_IDS[..2])] {
        replicas::create_topic_on_nodes(&address, topic, nodes, &[])?;
        await_topic(&address, topic)?;
    }
    let batch = batch::batch_of_size(64 << 10, 100);
    let fill = |topic, acks| {
        let (plan, started) =
            (ProduceLoadPlan { topic, acks, max_in_flight: 5, partitions: 0..1, batch: &batch }, now());
        let counts = run_pipelined(&address, &plan, &StopCondition::new(CLIENT_DEADLINE, lab.options.bytes_max()))?;
        Ok::<_, TestError>((counts.bytes as f64 / 1e6, (now() - started).as_secs_f64()))
    };
    let (megabytes, seconds) = fill(&unreplicated, 1)?;
    on.stop(3)?;
    fill(&missed, -1)?;
    let requests = [single_record_produce_request(&other)];
    let ((), mut baseline) = with_background_load(&address, &requests, || pause(lab.options.time))?;
    // Delete a topic before the follower catches up, because a VM writes to recently freed memory several times faster
    // than to other memory. The single-node rate that the catch-up is compared with is also measured after a deletion.
    delete_topic_and_wait(on, &unreplicated)?;
    let (elapsed, mut meanwhile) = with_background_load(&address, &requests, || {
        let started = now();
        on.restart(lab.scenario_context, 3)?;
        replicas::await_partitions(&address, &missed, 1, replicas::is_fully_replicated)?;
        Ok(now() - started)
    })?;
    delete_topic_and_wait(on, &missed)?;
    let (bytes, rate) = (lab.options.bytes_max(), CATCH_UP_RATE_FRACTION * megabytes / seconds);
    let ((), mut control) = with_background_load(&address, &requests, || {
        reference_broker::follower::simulate_catch_up(&lab.scenario_context.dir, bytes, rate)
    })?;
    delete_topic_and_wait(on, &other)?;
    let ([baseline_p99], [slow]) = (baseline[0].quantiles_us([0.99]), meanwhile[0].quantiles_us([0.99]));
    let rates = RoundMetrics::default()
        .with(BYTE_RATE, megabytes / seconds)
        .with(CATCH_UP_RATE, megabytes / elapsed.as_secs_f64());
    Ok(rates
        .with(LATENCY_P99, baseline_p99)
        .with(P99_UNDER_LOAD, slow)
        .with(P99_WITH_SIMULATED_FOLLOWER, control[0].quantiles_us([0.99])[0]))
}

fn run_many_partitions_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let case = CaseDescription {
        workload: "cluster-partitions",
        name: "cluster-partitions".to_owned(),
        load: format!(
            "a topic with {PARTITIONS} partitions is created, timed until each has accepted a record with acks=all; \
             p99 is that of a concurrent client of another topic. Then the cluster idles, and then a node gets \
             SIGKILL. Kafka runs one round, which takes minutes"
        ),
        durability_description: REPLICATION_GUARANTEE_TEXT,
    };
    let rounds = |on: &Cluster| if on.name == KAFKA { 1 } else { lab.options.rounds };
    run_untimed_rounds(case, &lab.clusters(DurabilityModes::Default)?, rounds, |on, number| {
        measure_many_partitions(lab, on, number)
    })
}

fn measure_many_partitions(lab: &BenchContext<'_>, on: &Cluster, number: usize) -> Result<RoundMetrics, TestError> {
    let (address, topic, other) = (on.address(1), format!("crowd-{number}"), format!("beside-crowd-{number}"));
    replicas::create_topic_on_nodes(&address, &other, &NODE_IDS, MIN_ISR_CONFIGS)?;
    await_topic(&address, &other)?;
    let started = now();
    let ((), mut meanwhile) =
        with_background_load(&address, &[single_record_produce_request(&other)], || create_large_topic(on, &topic))?;
    let creation_time = now() - started;
    pause(IDLE_TIME)?;
    let cpu = on.cpu_seconds()?;
    pause(IDLE_TIME)?;
    let (idle, memory) = ((on.cpu_seconds()? - cpu) / IDLE_TIME.as_secs_f64(), on.memory_mib()?);
    let killed = now();
    on.kill(3)?;
    replicas::await_partitions(&address, &topic, PARTITIONS, |partition| [1, 2].contains(&partition.leader))?;
    let led_again = now() - killed;
    on.restart(lab.scenario_context, 3)?;
    replicas::await_partitions(&address, &topic, PARTITIONS, replicas::is_fully_replicated)?;
    delete_topic_and_wait(on, &topic).and_then(|()| delete_topic_and_wait(on, &other))?;
    let [slow, slowest] = meanwhile[0].quantiles_us([0.99, 1.0]);
    let times = RoundMetrics::default()
        .with(TOPIC_CREATION_TIME, creation_time.as_secs_f64() * 1e3)
        .with(LEADER_FAILOVER_TIME, led_again.as_secs_f64() * 1e3);
    Ok(times
        .with(P99_UNDER_LOAD, slow)
        .with(SLOWEST_PRODUCE, slowest)
        .with(IDLE_CPU_USAGE, idle * 100.0)
        .with(RESIDENT_MEMORY, memory))
}

/// Creates the large topic and writes a record to each partition through its leader.
fn create_large_topic(on: &Cluster, topic: &str) -> Result<(), TestError> {
    replicas::create_replicated_topic(&on.address(1), topic, PARTITIONS, MIN_ISR_CONFIGS)?;
    let metadata = replicas::await_partitions(&on.address(1), topic, PARTITIONS, |partition| partition.leader >= 0)?;
    NODE_IDS.into_iter().try_for_each(|id| {
        let led = metadata.partitions.iter().filter(|partition| partition.leader == id);
        admin::produce_until_partitions_ready(
            &on.address(id),
            topic,
            &led.map(|partition| partition.partition).collect::<Vec<_>>(),
            -1,
        )
    })
}
