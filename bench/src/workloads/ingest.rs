//! Produce workloads: streams of large and small batches, and the cost of fsync.

use super::{FSYNC_GUARANTEE_TEXT, PAGE_CACHE, WorkloadCase, measure_load};
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes, REFERENCE_BROKER};
use crate::load::consume::{ExpectedLog, verify_partition};
use crate::load::produce::{ProduceLoadPlan, produce_to_all_partitions, run_connection_per_partition};
use crate::load::stats::{LoadStats, StopCondition};
use crate::metrics::{CaseResults, FDATASYNC_P50, RoundMetrics};
use crate::options::Options;
use crate::reference_broker::{self, DiskMode, IoModel, ReferenceBrokerConfig};
use crate::rounds::{CaseDescription, Round, run_timed_rounds};
use crate::wire::batch;
use conformance::error::{ErrorContext, TestError};
use conformance::process::now;
use std::path::Path;
use std::time::Duration;

/// How long the benchmark measures the disk's fdatasync latency. This is done in each round that runs against the
/// minimal reference broker.
const FDATASYNC_SAMPLE_TIME: Duration = Duration::from_millis(200);
/// The maximum number of partitions whose contents are verified. Verification starts with the first partition.
const MAX_VERIFIED_PARTITIONS: i32 = 16;

/// How the produced batches are distributed over connections and requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchDistribution {
    /// One connection per partition.
    ConnectionPerPartition,
    /// One request with a batch for each partition.
    SingleRequest,
}

#[derive(Clone, Copy)]
struct IngestCase {
    workload: &'static str,
    name: &'static str,
    description: &'static str,
    partitions: i32,
    distribution: BatchDistribution,
    batch_bytes: usize,
    max_in_flight: usize,
    acks: i16,
    reference_broker_config: ReferenceBrokerConfig,
    durability_modes: DurabilityModes,
    /// The number of rounds to run in addition to the number requested on the command line.
    extra_rounds: usize,
}

/// The number of additional rounds for streaming produce cases. Each round uses a gigabyte of memory, and runs at full
/// speed only if the VM's host supplies that memory without delay. With the default of five rounds, it is possible that
/// no round runs at full speed.
const EXTRA_THROUGHPUT_ROUNDS: usize = 3;

const BASE_THROUGHPUT_CASE: IngestCase = IngestCase {
    workload: "ingest-64k",
    name: "ingest-64k",
    description: "batches of 64 KiB, one connection, 5 in flight",
    partitions: 1,
    distribution: BatchDistribution::ConnectionPerPartition,
    batch_bytes: 64 << 10,
    max_in_flight: 5,
    acks: 1,
    reference_broker_config: reference_broker::THREADED_APPEND_CONFIG,
    durability_modes: DurabilityModes::Both,
    extra_rounds: EXTRA_THROUGHPUT_ROUNDS,
};

const BASE_FSYNC_CASE: IngestCase = IngestCase {
    workload: "durable",
    name: "durable-depth-1",
    description: "batches of 1 KiB, one connection, 1 in flight",
    partitions: 1,
    batch_bytes: 1 << 10,
    max_in_flight: 1,
    acks: -1,
    reference_broker_config: ReferenceBrokerConfig { io_model: IoModel::Threads, disk: DiskMode::Sync },
    durability_modes: DurabilityModes::Default,
    extra_rounds: 0,
    ..BASE_THROUGHPUT_CASE
};

const CASES: &[IngestCase] = &[
    BASE_THROUGHPUT_CASE,
    IngestCase {
        workload: "ingest-1k",
        name: "ingest-1k",
        description: "batches of 1 KiB, one connection, 5 in flight",
        batch_bytes: 1 << 10,
        extra_rounds: 0,
        ..BASE_THROUGHPUT_CASE
    },
    IngestCase {
        workload: "many-producers",
        name: "many-producers",
        description: "batches of 1 KiB, ten connections with a partition each, 5 in flight on each",
        partitions: 10,
        batch_bytes: 1 << 10,
        extra_rounds: 0,
        ..BASE_THROUGHPUT_CASE
    },
    IngestCase {
        workload: "tls",
        name: "tls-ingest-64k",
        description: "batches of 64 KiB over TLS 1.3, one connection, 5 in flight",
        reference_broker_config: ReferenceBrokerConfig { io_model: IoModel::Tls, disk: DiskMode::Append },
        durability_modes: DurabilityModes::Tls,
        extra_rounds: 0,
        ..BASE_THROUGHPUT_CASE
    },
    BASE_FSYNC_CASE,
    IngestCase {
        name: "durable-depth-64",
        description: "batches of 1 KiB, one connection, 64 in flight",
        max_in_flight: 64,
        ..BASE_FSYNC_CASE
    },
    IngestCase {
        name: "durable-16-connections",
        description: "batches of 1 KiB, 16 connections with a partition each, 5 in flight on each",
        partitions: 16,
        max_in_flight: 5,
        ..BASE_FSYNC_CASE
    },
    IngestCase {
        name: "durable-100-partitions",
        description: "one request with a batch of 1 KiB for each of 100 partitions, 1 in flight",
        partitions: 100,
        ..MANY_PARTITIONS_CASE
    },
    IngestCase {
        name: "durable-1000-partitions",
        description: "one request with a batch of 1 KiB for each of 1,000 partitions, 1 in flight",
        partitions: 1_000,
        ..MANY_PARTITIONS_CASE
    },
];

const MANY_PARTITIONS_CASE: IngestCase = IngestCase {
    distribution: BatchDistribution::SingleRequest,
    reference_broker_config: ReferenceBrokerConfig { io_model: IoModel::Threads, disk: DiskMode::Wal },
    ..BASE_FSYNC_CASE
};

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    CASES.iter().map(|case| WorkloadCase::new(case.workload, case.name, move |lab| case.run_case(lab))).collect()
}

impl IngestCase {
    fn run_case(&self, lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
        let contestants = lab.brokers_with_reference(self.reference_broker_config, self.durability_modes)?;
        let options = Options { rounds: lab.options.rounds + self.extra_rounds, ..lab.options.clone() };
        let case = CaseDescription {
            workload: self.workload,
            name: self.name.to_owned(),
            load: format!("{}; records of 100 B, fresh files; {} rounds", self.description, options.rounds),
            durability_description: if self.acks == 1 { PAGE_CACHE } else { FSYNC_GUARANTEE_TEXT },
        };
        let fdatasync_path = lab.scenario_context.path("fdatasync");
        let row = run_timed_rounds(&options, case, &contestants, |on, round| {
            let measure = self.run_round(lab, on, round)?;
            if on.name == REFERENCE_BROKER && self.reference_broker_config.disk == DiskMode::Sync {
                return Ok(measure.with(FDATASYNC_P50, measure_fdatasync_us(&fdatasync_path)?));
            }
            Ok(measure)
        })?;
        Ok(row)
    }

    /// Runs one round on a new topic, so that each broker writes new files in every round.
    fn run_round(&self, lab: &BenchContext<'_>, on: &BrokerUnderTest, round: Round) -> Result<RoundMetrics, TestError> {
        let topic = format!("{}-{}", self.name, round.number);
        let configs = if self.acks == 1 { &[] } else { on.fsync_configs };
        admin::create_topic(&on.address, &topic, self.partitions, configs)?;
        let batch = batch::batch_of_size(self.batch_bytes, 100);
        let plan = ProduceLoadPlan {
            topic: &topic,
            acks: self.acks,
            max_in_flight: self.max_in_flight,
            partitions: 0..self.partitions,
            batch: &batch,
        };
        let until = StopCondition::new(lab.options.time, lab.options.bytes_max());
        let done = measure_load(on, || match self.distribution {
            BatchDistribution::ConnectionPerPartition => {
                run_connection_per_partition(&on.address, &plan, self.partitions, &until)
            }
            BatchDistribution::SingleRequest => produce_to_all_partitions(&on.address, &plan, &until),
        })?;
        if round.should_verify {
            self.verify_log(on, &plan, &done.stats)?;
        }
        on.remove_topic(&topic)?;
        Ok(done.transfer_metrics())
    }

    /// Verifies that the log contains exactly what was acknowledged.
    fn verify_log(
        &self,
        on: &BrokerUnderTest,
        plan: &ProduceLoadPlan<'_>,
        counts: &LoadStats,
    ) -> Result<(), TestError> {
        (0..self.partitions.min(MAX_VERIFIED_PARTITIONS)).try_for_each(|partition| {
            // With one connection per partition, a partition's batch count is the request count of its connection.
            // Otherwise every request wrote one batch to every partition.
            let share = usize::try_from(partition).ok().and_then(|at| counts.requests_per_connection.get(at));
            let expected = ExpectedLog::repeated_batch(plan.batch, share.copied().unwrap_or(counts.requests));
            verify_partition(&on.address, plan.topic, partition, &expected)
        })
    }
}

/// Returns the median latency of a 1 KiB append with fdatasync, in microseconds.
pub(super) fn measure_fdatasync_us(path: &Path) -> Result<f64, TestError> {
    use std::os::unix::fs::FileExt;
    let file = std::fs::File::options().create(true).truncate(true).write(true).open(path).context(path.display())?;
    let (block, started, mut counts, mut at) = ([1; 1 << 10], now(), LoadStats::default(), 0);
    while now() - started < FDATASYNC_SAMPLE_TIME {
        let from = now();
        file.write_all_at(&block, at).and_then(|()| file.sync_data()).context("fdatasync")?;
        counts.record_request(block.len(), now() - from);
        at += block.len() as u64;
    }
    Ok(counts.quantiles_us([0.5])[0])
}
