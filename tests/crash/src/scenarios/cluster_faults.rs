//! Injects a series of faults into a three-node cluster while producers keep many requests in flight, and checks the
//! recorded history of requests and responses for consistency.
//!
//! The load continues while a node is down and while it recovers. After each fault, the replicas must be identical, and
//! the whole log is read.

use super::exactly_once;
use crate::Options;
use crate::cluster::{Cluster, NodeFault, NodeIsolation, POWER_LOSSES};
use crate::load::{LoadGenerator, LoadProfile, NodeState, TOPIC, read_log};
use crate::rng::Rng;
use crate::soak;
use crate::volume::PowerLossMode::JournalLost;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::network::NetworkPartitionDirection;
use conformance::process::{CLIENT_DEADLINE, now, poll_until};
use history_checker::{CheckReport, check_cluster};
use std::cell::RefCell;

/// The number of faults injected into one cluster before the test starts a new one. A higher number would only make the
/// cluster's log take longer to read.
const FAULTS_PER_CLUSTER: usize = 6;
/// How many records must be acknowledged before the test continues. The test waits for the first number plus a random
/// amount of up to the second.
const ACKED_RECORDS_MIN_AND_JITTER: (u64, u64) = (200, 2_000);
const NETWORK_FAULTS: [NodeFault; 4] = [
    NodeFault::Isolate(NetworkPartitionDirection::Both),
    NodeFault::Isolate(NetworkPartitionDirection::Inbound),
    NodeFault::Isolate(NetworkPartitionDirection::Outbound),
    NodeFault::Pause,
];

/// Kills nodes under load. Checks that no acknowledged record is lost (I1), replicas match (I5), consumed records never
/// change (I6), and retries cause no duplicates (I12).
pub(super) fn survives_kills(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    run_fault_series(
        context,
        options,
        NodeIsolation::Process,
        &[NodeFault::Kill],
        2,
    )
}

/// Restarts nodes cleanly under load. Checks that no acknowledged record is lost (I1), replicas match (I5), consumed
/// records never change (I6), and retries cause no duplicates (I12). With `--old-binary`, three restarts upgrade the
/// nodes and three more downgrade them, and two more clusters do the same with consumer groups and transactions.
pub(super) fn survives_restarts(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    run_fault_series(
        context,
        options,
        NodeIsolation::Process,
        &[NodeFault::Terminate],
        if options.older_binary.is_some() { 6 } else { 3 },
    )?;

    let Some(older) = options.older_binary.as_deref() else {
        return Ok(());
    };
    soak::upgrade::run(context, older, options.seed).context("upgrade with consumer groups")?;
    exactly_once::survives_upgrade(context, older, options.seed)
        .context("upgrade with a transactional application")
}

/// Cuts nodes off the network or suspends them, which leaves former leaders running. Checks that no acknowledged record
/// is lost (I1) and that consumed records never change (I6).
pub(super) fn network_partitions(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    run_fault_series(
        context,
        options,
        NodeIsolation::NetworkNamespace,
        &NETWORK_FAULTS,
        1,
    )
}

/// Cuts the power, which loses records that are not on disk. Checks that no acknowledged record is lost (I1), because
/// each is on the disks of enough replicas (I10).
pub(super) fn survives_power_losses(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    run_fault_series(context, options, NodeIsolation::Volume, &POWER_LOSSES, 2)
}

/// Fails disks, starting with the leader's. Checks that no acknowledged record is lost (I1), because each is on the
/// disks of enough replicas (I10).
pub(super) fn survives_disk_failures(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    run_fault_series(
        context,
        options,
        NodeIsolation::Volume,
        &[NodeFault::DiskFailure],
        2,
    )
}

/// Checks that the test can detect data loss. In the Kafka-style durability mode, acks=all is acknowledged while
/// records are only in the page cache. After all nodes lose power, the history checker must therefore find lost
/// records.
pub(super) fn detects_page_cache_loss(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let mut cluster_run = ClusterRun::start_load(
        Cluster::start(context, NodeIsolation::Volume)?,
        "pagecache",
        options.seed,
    )?;
    let result = cluster_run.inject_fault(1, NodeFault::ClusterPowerLoss(JournalLost))?;
    context.report_measurement(&format!(
        "{} of {} acked records lost",
        result.lost_records, result.acks_all_records
    ));
    ensure(result.lost_records > 0, || {
        "a full outage lost no records that were only in the page cache".to_owned()
    })
}

/// Injects faults by cycling through `faults`. The total number of faults is given by the `--kills` option, or by
/// `default_count` if the option is not set.
fn run_fault_series(
    context: &ScenarioContext<'_>,
    options: &Options,
    isolation: NodeIsolation,
    faults: &[NodeFault],
    default_count: u32,
) -> Result<(), TestError> {
    let faults: Vec<NodeFault> = faults
        .iter()
        .copied()
        .cycle()
        .take(options.kill_count.unwrap_or(default_count) as usize)
        .collect();
    let (started, mut rng, mut acked) = (now(), Rng::new(options.seed), 0);
    for (number, faults) in (0..).zip(faults.chunks(FAULTS_PER_CLUSTER)) {
        let older = options
            .older_binary
            .as_deref()
            .filter(|_| faults.contains(&NodeFault::Terminate));
        acked += ClusterRun::start_load(
            Cluster::start_with_version(context, isolation, older)?,
            "fsync",
            rng.next(),
        )?
        .run(faults, number % 2)?;
    }
    let (count, seconds, seed) = (faults.len(), (now() - started).as_secs(), options.seed);
    context.report_measurement(&format!(
        "{count} faults, {acked} records acked, no anomalies, replicas identical; {seconds} s; seed {seed}"
    ));
    Ok(())
}

/// One cluster, from its creation to its shutdown.
struct ClusterRun<'a> {
    cluster: Cluster<'a>,
    load: LoadGenerator,
    rng: Rng,
}

impl<'a> ClusterRun<'a> {
    fn start_load(
        cluster: Cluster<'a>,
        durability: &str,
        seed: u64,
    ) -> Result<ClusterRun<'a>, TestError> {
        let cast = LoadProfile {
            partitions: 1,
            replicas: 3,
            non_idempotent_producers: 0,
            groups: 0,
            topics: false,
            partitions_per_request: 1,
            ..LoadProfile::default()
        };
        let load = LoadGenerator::start(cast, seed)?;
        load.create_topic(
            &cluster.address(1),
            &[("retention.ms", "-1"), ("durability", durability)],
        )?;
        let mut cluster_run = ClusterRun {
            cluster,
            load,
            rng: Rng::new(seed),
        };
        cluster_run.read_and_check()?;
        Ok(cluster_run)
    }

    /// Injects `faults` in order and returns the number of acknowledged records.
    ///
    /// Every second fault targets the partition leader: those at even indexes if `parity` is 0, and those at odd
    /// indexes if it is 1. Callers alternate `parity` from one cluster to the next, so that each kind of fault hits a
    /// leader.
    fn run(mut self, faults: &[NodeFault], parity: i32) -> Result<u64, TestError> {
        for (index, fault) in (0..).zip(faults) {
            // Clean restarts never target the leader specifically, because they go through the nodes in rotation.
            let is_aimed = index % 2 == parity && *fault != NodeFault::Terminate;
            let node = if is_aimed {
                self.cluster.leader(TOPIC, 0)?
            } else {
                1 + index % 3
            };
            let outcome = self
                .inject_fault(node, *fault)
                .and_then(|result| ensure_no_anomalies(&result));
            outcome.context(format!("{fault:?} of node {node}"))?;
        }
        self.load.resume_clients(&self.cluster.bootstrap_servers());
        self.load.drain()?;
        let result = self.read_and_check()?;
        ensure_no_anomalies(&result)?;
        self.cluster.stop()?;
        Ok(result.acks_all_records)
    }

    fn inject_fault(&mut self, node: i32, fault: NodeFault) -> Result<CheckReport, TestError> {
        self.load.resume_clients(&self.cluster.bootstrap_servers());
        self.await_acks()?;
        self.cluster.inject_fault(node, fault)?;
        if !matches!(fault, NodeFault::ClusterPowerLoss(_)) {
            self.await_acks().context("while the node is down")?;
            self.cluster.recover_all()?;
            self.await_acks().context("after the node has recovered")?;
        }
        self.load.pause_clients()?;
        self.cluster.recover_all()?;
        self.read_and_check()
    }

    fn await_acks(&mut self) -> Result<(), TestError> {
        self.load.await_acks(
            ACKED_RECORDS_MIN_AND_JITTER.0 + self.rng.below(ACKED_RECORDS_MIN_AND_JITTER.1),
            CLIENT_DEADLINE,
        )
    }

    /// Reads the whole log while the load is idle, and checks the history so far.
    fn read_and_check(&mut self) -> Result<CheckReport, TestError> {
        // Wait until all replicas are identical. Before that, a node that has just recovered may still act as leader.
        self.cluster.await_equal_logs(TOPIC, 0)?;
        // The leader may change during the read.
        let last_error = RefCell::new(None);
        let read = || {
            let leader = self.cluster.address(self.cluster.leader(TOPIC, 0)?);
            Ok(read_log(&mut self.load, &leader, NodeState::Start)
                .map_err(|error| last_error.replace(Some(error)))
                .ok())
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("failed to read the log: {:?}", last_error.borrow()),
            read,
        )?;
        Ok(check_cluster(self.load.history()))
    }
}

fn ensure_no_anomalies(result: &CheckReport) -> Result<(), TestError> {
    let anomalies: Vec<String> = result.anomalies.iter().map(ToString::to_string).collect();
    ensure(anomalies.is_empty(), || anomalies.join("\n    "))
}
