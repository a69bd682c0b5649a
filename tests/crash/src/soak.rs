//! The soak test: five nodes and three client libraries run transactions, compaction and tiered storage, while one
//! machine after another is slow, full, damaged or down.
//!
//! After each fault is lifted, every replica must return to the ISR and every client must make progress. At the end,
//! the stored records must match the clients' journals. No node may exit by itself, and the nodes that are never
//! restarted must not leak memory or file descriptors.

mod anomalies;
mod clients;
mod damage;
mod resources;
pub(crate) mod upgrade;

use crate::cluster::{Cluster, NodeFault, NodeIsolation, ReadCommittedConsumer};
use crate::rng::Rng;
use crate::volume::PowerLossMode::{JournalKept, JournalLost};
use anomalies::{StoredRecords, TABLE_PARTITIONS, find_anomalies};
use clients::Client;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::network::NetworkPartitionDirection::{Both, Inbound};
use conformance::node::LaunchConfig;
use conformance::process::{CLIENT_DEADLINE, now, poll_until};
use damage::{BitRot, Damage};
use resources::ResourceSamples;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const NODE_COUNT: i32 = 5;
/// The nodes that keep running after the first fault. A restart would hide a leak.
const LONG_RUNNING_NODES: [i32; 2] = [4, 5];
const EVENTS_PARTITIONS: i32 = 6;
const PLAIN_PARTITIONS: i32 = 3;
/// The topics whose replicas are damaged while their node is down.
const DAMAGED_TOPICS: [&str; 5] = [
    "events",
    "table",
    "plain",
    "__consumer_offsets",
    "__transaction_state",
];
/// The range of a fault's duration in seconds. Even the shortest exceeds `delete.retention.ms` of `table`.
const FAULT_SECONDS: std::ops::Range<u64> = 8..40;
/// How long a slow disk blocks between two moments in which it works.
const SLOW_DISK_STALL: Duration = Duration::from_millis(1_500);
/// How much each client loop must advance after a fault, in transactions or records.
const REQUIRED_PROGRESS: u64 = 20;

/// Short intervals, so that every background task runs during every fault.
const NODE_CONFIGS: [(&str, &str); 15] = [
    ("log.cleaner.backoff.ms", "1000"),
    ("log.initial.task.delay.ms", "1000"),
    ("log.retention.check.interval.ms", "1000"),
    ("log.segment.delete.delay.ms", "1000"),
    ("offsets.topic.num.partitions", "5"),
    ("offsets.topic.segment.bytes", "1048576"),
    ("remote.log.manager.task.interval.ms", "1000"),
    ("remote.log.storage.system.enable", "true"),
    ("rlmm.config.remote.log.metadata.topic.num.partitions", "2"),
    ("rsm.config.storage.backend.class", "FileSystemStorage"),
    ("thalweg.disk.reserve.bytes", "67108864"),
    // A disk that is slow repeatedly stays demoted for a multiple of this time, which the clients must outlast.
    ("thalweg.disk.slow.threshold.ms", "100"),
    ("thalweg.log.scrub.interval.ms", "20000"),
    ("transaction.state.log.num.partitions", "5"),
    ("transaction.state.log.segment.bytes", "1048576"),
];

/// A fault of the soak test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A fault that the cluster injects.
    Node(NodeFault),
    /// A fault that stops the node, followed by damage to one of its replicas.
    Damaged(NodeFault, Damage),
    /// A disk that completes operations only every [`SLOW_DISK_STALL`].
    SlowDisk,
    /// A flipped bit in an old record, which only the scrub reads.
    BitRot,
}

/// The first fault. It restarts every node, so it is not repeated.
const OUTAGE: Fault = Fault::Damaged(
    NodeFault::ClusterPowerLoss(JournalLost),
    Damage::TruncatedTail,
);
/// The faults that are injected in turn.
const FAULTS: [Fault; 14] = [
    Fault::Node(NodeFault::SlowLink),
    Fault::Node(NodeFault::FullDisk),
    Fault::Damaged(NodeFault::Kill, Damage::MissingDirectory),
    Fault::Node(NodeFault::HungDisk),
    Fault::BitRot,
    Fault::Node(NodeFault::Isolate(Both)),
    Fault::Damaged(NodeFault::Terminate, Damage::TruncatedTail),
    Fault::SlowDisk,
    Fault::Node(NodeFault::PowerLoss(JournalKept)),
    Fault::Node(NodeFault::Pause),
    Fault::Damaged(NodeFault::PowerLoss(JournalLost), Damage::ZeroedCheckpoint),
    Fault::Node(NodeFault::Isolate(Inbound)),
    Fault::Node(NodeFault::Kill),
    Fault::Node(NodeFault::Terminate),
];

impl Fault {
    fn stops_node(self) -> bool {
        matches!(
            self,
            Fault::Damaged(..)
                | Fault::Node(NodeFault::Kill | NodeFault::Terminate | NodeFault::PowerLoss(_))
        )
    }
}

/// Injects faults for `duration`, then checks the stored records and the nodes' resource usage.
pub(crate) fn run(
    context: &ScenarioContext<'_>,
    duration: Duration,
    seed: u64,
) -> Result<(), TestError> {
    let mut soak = Soak::start(context, seed)?;
    let (started, mut fault_count) = (now(), 0);
    let mut usage = LONG_RUNNING_NODES.map(|id| (id, ResourceSamples::default()));
    for fault in [OUTAGE].into_iter().chain(FAULTS.into_iter().cycle()) {
        let has_enough_samples = fault_count >= resources::MIN_SAMPLE_COUNT;
        if has_enough_samples && now() - started >= duration {
            break;
        }

        let candidates =
            (1..=NODE_COUNT).filter(|id| !(fault.stops_node() && LONG_RUNNING_NODES.contains(id)));
        let node = soak
            .rng
            .choose(&candidates.collect::<Vec<_>>())
            .copied()
            .unwrap_or(1);
        let what = format!(
            "{} s: {fault:?} on node {node}",
            (now() - started).as_secs()
        );
        println!(
            "{what}: {}",
            soak.inject_and_recover(node, fault).context(&what)?
        );
        usage
            .iter_mut()
            .try_for_each(|(id, samples)| samples.sample(soak.cluster.pid(*id)?))?;
        fault_count += 1;
    }
    soak.stop_writers_and_check(context)?;
    context.report_measurement(&format!("{fault_count} faults, no anomalies; seed {seed}"));
    for client in &soak.clients {
        let ([transactions, records, reads], errors) = (client.progress(), client.journal.errors);
        context.report_measurement(&format!(
            "{}: {transactions} transactions committed, {records} other records acknowledged, {reads} records \
             consumed, {errors} errors",
            client.name
        ));
    }
    for (id, samples) in usage {
        context.report_measurement(&format!(
            "node {id}: {}",
            samples.check().context(format!("node {id}"))?
        ));
    }
    drop(soak.clients);
    soak.cluster.stop()
}

struct Soak<'a> {
    clients: Vec<Client>,
    cluster: Cluster<'a>,
    rng: Rng,
}

impl<'a> Soak<'a> {
    fn start(context: &'a ScenarioContext<'a>, seed: u64) -> Result<Soak<'a>, TestError> {
        let store = context.path("store");
        std::fs::create_dir(&store).context(store.display())?;
        let configure = |plan: LaunchConfig| {
            let plan = plan.with_config("rsm.config.storage.root", &store.display().to_string());
            NODE_CONFIGS
                .iter()
                .fold(plan, |plan, (name, value)| plan.with_config(name, value))
        };
        let cluster =
            Cluster::start_nodes(context, NODE_COUNT, NodeIsolation::Machine, None, configure)?;
        let tiered = [
            ("remote.storage.enable", "true"),
            ("segment.bytes", "1048576"),
            ("local.retention.bytes", "2097152"),
        ];
        let compacted = [
            ("cleanup.policy", "compact"),
            ("segment.ms", "3000"),
            ("delete.retention.ms", "3000"),
            ("min.cleanable.dirty.ratio", "0.01"),
        ];
        cluster.create_topic("events", EVENTS_PARTITIONS, &tiered)?;
        cluster.create_topic("table", TABLE_PARTITIONS, &compacted)?;
        cluster.create_topic("plain", PLAIN_PARTITIONS, &[("segment.bytes", "1048576")])?;
        Soak::start_clients(context, cluster, seed)
    }

    /// Starts the clients and waits until all of them make progress. The topics must exist.
    fn start_clients(
        context: &ScenarioContext<'_>,
        cluster: Cluster<'a>,
        seed: u64,
    ) -> Result<Soak<'a>, TestError> {
        let clients = Client::start_all(&cluster.bootstrap_servers(), &context.dir)?;
        let mut soak = Soak {
            clients,
            cluster,
            rng: Rng::new(seed),
        };
        soak.await_progress()?;
        Ok(soak)
    }

    /// Injects a fault, lifts it after a random time, and waits for recovery. Returns a description of the impact.
    fn inject_and_recover(&mut self, node: i32, fault: Fault) -> Result<String, TestError> {
        let duration = Duration::from_secs(
            FAULT_SECONDS.start + self.rng.below(FAULT_SECONDS.end - FAULT_SECONDS.start),
        );
        let (injected_at, transactions_before) = (now(), self.transaction_count());
        let log_dir = self.cluster.log_dir(node)?.to_owned();
        match fault {
            Fault::Node(fault) | Fault::Damaged(fault, _) => {
                self.cluster.inject_fault(node, fault)?
            }
            Fault::SlowDisk => {
                while now() - injected_at < duration {
                    self.cluster.inject_fault(node, NodeFault::HungDisk)?;
                    self.run_for(SLOW_DISK_STALL)?;
                    self.cluster.lift_faults()?;
                }
            }
            Fault::BitRot => {
                let rot = BitRot::apply(&log_dir, "plain", &mut self.rng)?;
                self.run_until("the replica is not repaired", |_| rot.is_repaired())?;
            }
        }
        if let Fault::Damaged(_, damage) = fault {
            damage.apply(&log_dir, &DAMAGED_TOPICS, &mut self.rng)?;
        }
        self.run_for(duration.saturating_sub(now() - injected_at))?;
        let (lifted_at, transactions) = (now(), self.transaction_count() - transactions_before);
        self.cluster.recover_all()?;
        let in_sync_at = now();
        self.await_progress()?;
        Ok(format!(
            "{transactions} transactions in {} s; in sync after {:.1} s, all clients working after {:.1} s",
            (lifted_at - injected_at).as_secs(),
            (in_sync_at - lifted_at).as_secs_f64(),
            (now() - lifted_at).as_secs_f64(),
        ))
    }

    fn transaction_count(&self) -> u64 {
        self.clients.iter().map(|client| client.progress()[0]).sum()
    }

    /// Reads the journals until `is_done` returns `true`. Fails if a node or a client exits.
    fn run_until(
        &mut self,
        problem: &str,
        mut is_done: impl FnMut(&[Client]) -> bool,
    ) -> Result<(), TestError> {
        let waited = poll_until(
            CLIENT_DEADLINE,
            || problem.to_owned(),
            || {
                self.cluster.ensure_no_node_exited()?;
                self.clients.iter_mut().try_for_each(Client::poll)?;
                Ok(is_done(&self.clients).then_some(()))
            },
        );
        let progress: Vec<_> = self
            .clients
            .iter()
            .map(|client| (client.name, client.progress()))
            .collect();
        waited.context(format!(
            "with transactions, records and reads at {progress:?}"
        ))
    }

    fn run_for(&mut self, duration: Duration) -> Result<(), TestError> {
        let end = now() + duration;
        self.run_until("the time is not over", |_| now() >= end)
    }

    /// Waits until every writer and consumer has advanced.
    fn await_progress(&mut self) -> Result<(), TestError> {
        self.run_for(Duration::ZERO)?;
        let before: Vec<u64> = self.clients.iter().flat_map(Client::progress).collect();
        self.run_until("a client makes no progress", |clients| {
            clients
                .iter()
                .flat_map(Client::progress)
                .zip(&before)
                .all(|(now, then)| now >= then + REQUIRED_PROGRESS)
        })
    }

    /// Stops the writers, and fails unless the stored records match the clients' journals.
    fn stop_writers_and_check(&mut self, context: &ScenarioContext<'_>) -> Result<(), TestError> {
        let stored = self.stop_writers_and_read(context)?;
        let journals: Vec<_> = self
            .clients
            .iter()
            .map(|client| (client.name, &client.journal))
            .collect();

        let anomalies = find_anomalies(&journals, &stored);
        ensure(anomalies.is_empty(), || anomalies.join("; "))
    }

    /// Stops the writers, reads every topic from the beginning, and waits until the consumers have reached the end.
    fn stop_writers_and_read(
        &mut self,
        context: &ScenarioContext<'_>,
    ) -> Result<StoredRecords, TestError> {
        std::fs::write(context.path("stop"), "").context("creating the stop file")?;
        self.run_until("a writer does not stop", |all| {
            all.iter().all(|client| client.journal.stopped_writers == 2)
        })?;
        // The coordinator writes a transaction's markers after it has acknowledged the outcome.
        for (topic, count) in [("events", EVENTS_PARTITIONS), ("table", TABLE_PARTITIONS)] {
            (0..count).try_for_each(|partition| self.cluster.await_stable(topic, partition))?;
        }
        let mut stored = StoredRecords {
            events: self.read_keys("events", EVENTS_PARTITIONS)?,
            plain: self.read_keys("plain", PLAIN_PARTITIONS)?,
            table: BTreeMap::new(),
        };
        for partition in 0..PLAIN_PARTITIONS {
            self.cluster.await_equal_logs("plain", partition)?;
        }
        for partition in 0..TABLE_PARTITIONS {
            for node in self.cluster.nodes_with_replica("table", partition) {
                stored
                    .table
                    .insert((partition, node), self.read_table(partition, node)?);
            }
        }
        let last = |partition| {
            stored
                .events
                .range(..(partition + 1, 0))
                .next_back()
                .map(|(at, _)| *at)
        };
        let ends: Vec<(i32, i64)> = (0..EVENTS_PARTITIONS).filter_map(last).collect();
        self.run_until("a consumer does not reach the end", |clients| {
            clients.iter().all(|client| {
                ends.iter()
                    .all(|end| client.journal.reads.contains_key(end))
            })
        })?;
        Ok(stored)
    }

    /// Returns the keys of a topic's committed records, by partition and offset.
    fn read_keys(
        &self,
        topic: &'static str,
        partitions: i32,
    ) -> Result<BTreeMap<(i32, i64), String>, TestError> {
        let mut keys = BTreeMap::new();
        for partition in 0..partitions {
            let mut consumer = ReadCommittedConsumer::new(topic, partition);
            consumer.read_all(&self.cluster, 1)?;
            keys.extend(
                consumer
                    .offsets
                    .into_iter()
                    .map(|offset| (partition, offset))
                    .zip(consumer.keys),
            );
        }
        Ok(keys)
    }

    /// Returns the keys that one replica of `table` has not deleted.
    fn read_table(&self, partition: i32, node: i32) -> Result<BTreeSet<String>, TestError> {
        let mut consumer = ReadCommittedConsumer::new("table", partition);
        consumer.replica = Some(node);
        consumer.read_all(&self.cluster, 1)?;
        let latest: BTreeMap<String, String> =
            consumer.keys.into_iter().zip(consumer.values).collect();
        Ok(latest
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, _)| key)
            .collect())
    }
}
