//! A run in which the real producer, consumer and group consumer use a topic that keeps changing.
//!
//! Each round makes one [`TopicChange`] and then injects faults. After most rounds the faults are lifted, and the
//! clients must recover within a time limit. The `journal` has the checks, and the `workload` has the applications.

mod journal;
mod topic_changes;
mod workload;

use super::actions::PossibleActions;
use super::{AffectedNodes, Simulation};
use crate::application::SimProcess;
use crate::machine::Machine;
use crate::options::{Options, RngSubsystem, subsystem_rng};
use client::{Client, ClientOptions};
use journal::{Journal, Logs, SharedJournal};
use metadata::{MetadataImage, TopicImage};
use record::Batches;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use topic_changes::{LostTail, TopicChange};
use types::{NodeId, SeededRng, Uuid};
use workload::{Application, TOPIC};

/// The time within which a cluster without faults must be healthy, in milliseconds.
const CLUSTER_LIMIT_MS: i64 = 20_000;
/// The time within which the producer must recover once the cluster is healthy, in milliseconds.
const PRODUCER_LIMIT_MS: i64 = 5_000;
/// The extra time for each record that is still waiting then. The topic's size limit makes the batches tiny.
const BACKLOG_MS_PER_RECORD: i64 = 20;
/// The time within which the consumers must then catch up, in milliseconds. It allows for a member's session to end.
const CONSUMER_LIMIT_MS: i64 = 10_000;

const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
const API_TIMEOUT: Duration = Duration::from_secs(3);

/// The average numbers of steps between two faults, of which the seed selects one.
const STEPS_PER_FAULT: [u64; 5] = [1_000, 500, 2_000, 1_000, 10_000];
/// The number of steps between two observations of the nodes. Observing them after each step would dominate the run.
const STEPS_PER_OBSERVATION: u64 = 128;

/// A client process. Its value is the number of its machine, which is above that of any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Producer = 20,
    Consumer,
    FirstMember,
    SecondMember,
    Admin,
}

const APPLICATIONS: [Role; 4] = [
    Role::Producer,
    Role::Consumer,
    Role::FirstMember,
    Role::SecondMember,
];

/// The state of a run with the real clients.
pub(super) struct RealClientsRun {
    rng: SeededRng,
    /// The running processes. One ends only if it detects a violation, which it returns.
    processes: BTreeMap<Role, SimProcess<String>>,
    journal: SharedJournal,
    /// The newest metadata that any node has had. A node that restarts begins with older metadata.
    metadata: Option<Arc<MetadataImage>>,
    lost_tails: Vec<LostTail>,
}

impl RealClientsRun {
    pub(super) fn new(options: &Options) -> RealClientsRun {
        RealClientsRun {
            rng: subsystem_rng(options.seed, RngSubsystem::RealClients),
            processes: BTreeMap::new(),
            journal: Rc::default(),
            metadata: None,
            lost_tails: Vec::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.rng.below(limit as u64) as usize
    }

    /// Returns every change once and one of them twice, in random order.
    fn draw_changes(&mut self) -> Vec<TopicChange> {
        let mut changes = TopicChange::ALL.to_vec();
        changes.push(changes[self.below(changes.len())]);

        for last in 1..changes.len() {
            changes.swap(last, self.below(last + 1));
        }
        changes
    }

    /// Appends the record IDs of a segment to `log`, and tells the journal of those that a lost tail has brought back.
    fn append_record_ids(&self, partition: (Uuid, i32), segment: &[u8], log: &mut Vec<usize>) {
        let mut scratch = Vec::new();

        for batch in Batches::new(segment).map_while(Result::ok) {
            let has_returned = self.lost_tails.iter().any(|tail| {
                (tail.topic_id, tail.partition) == partition
                    && batch.header.base_offset >= tail.start_offset
                    && batch.header.leader_epoch <= tail.leader_epoch
            });

            let records = batch.records(&mut scratch, 1 << 20);
            for record in records.expect("a stored batch should be valid") {
                let record = record.expect("a stored record should be valid");
                assert_eq!(record.offset.0, log.len() as i64, "the log has a gap");

                let id = Journal::record_id(record.value);
                log.push(id);
                if has_returned {
                    self.journal.borrow_mut().on_returned(id);
                }
            }
        }
    }
}

impl Simulation {
    /// Runs all rounds. Returns the violation, unless an earlier one has been recorded.
    pub(super) async fn run_real_clients(&mut self) -> Result<(), String> {
        self.await_healthy_cluster().await?;
        self.create_changing_topic().await?;

        for role in APPLICATIONS {
            self.start_application(role);
        }

        for change in self.real_clients.draw_changes() {
            // Without a recovery, the clients face two changes at once.
            if change.needs_healthy_cluster() || self.real_clients.below(4) > 0 {
                self.check_client_recovery().await?;
            }

            self.change_topic(change).await?;

            self.episodes.is_isolated = false;
            let steps = self.real_clients.rng.below(self.options.step_count + 1);
            self.run_steps(steps).await;
        }

        self.check_client_recovery().await?;

        let journal = self.real_clients.journal.borrow();
        journal.count_events(&mut self.model.event_counts);
        Ok(())
    }

    /// Lifts the faults, and checks that the clients continue and that nothing has gone wrong so far.
    async fn check_client_recovery(&mut self) -> Result<(), String> {
        self.await_healthy_cluster().await?;

        let journal = Rc::clone(&self.real_clients.journal);
        let partition_count = self.existing_topic()?.partition_count();
        let first_healthy = journal.borrow_mut().on_healthy_cluster(partition_count);

        // The leader of a classic group looks for new partitions only once a minute, and in a rebalance.
        if self.options.has_classic_group() && journal.borrow().may_have_new_partition_count() {
            self.restart_member();
        }

        let backlog_ms = journal.borrow().pending_count() as i64 * BACKLOG_MS_PER_RECORD;
        self.require_within(
            PRODUCER_LIMIT_MS + backlog_ms,
            "after the cluster was healthy",
            |_| journal.borrow().producer_problem(first_healthy),
        )
        .await?;

        let logs = self.read_leader_logs().await?;
        journal.borrow_mut().check_produced_records(&logs)?;

        self.require_within(CONSUMER_LIMIT_MS, "after the producer recovered", |_| {
            journal.borrow().consumer_problem(&logs)
        })
        .await?;

        self.model.event_counts.checked_recoveries += 1;
        Ok(())
    }

    async fn await_healthy_cluster(&mut self) -> Result<(), String> {
        self.lift_faults();

        self.require_within(CLUSTER_LIMIT_MS, "without faults", Self::health_problem)
            .await
    }

    /// Returns why some node does not serve, lacks the last change of the topic, or sees a replica out of sync.
    fn health_problem(&mut self) -> Option<String> {
        let shape = |topic: &TopicImage| (topic.id(), topic.partition_count());
        let newest = self.changing_topic().as_ref().map(shape);

        for at in 0..self.machines.len() {
            if let Some(problem) = self.service_problem(at) {
                return Some(problem);
            }

            let image = self.machines[at].node.as_ref()?.metadata();
            if image.topics().by_name(TOPIC).map(shape) != newest {
                return Some(format!("node {} has stale metadata", at + 1));
            }

            for topic in image.topics().iter() {
                for (index, partition) in topic.partitions_from(0) {
                    let is_in_sync = partition.isr.len() == partition.replicas.len();
                    if !is_in_sync || partition.leader == NodeId::NONE {
                        return Some(format!("{}-{index} is {partition:?}", topic.name()));
                    }
                }
            }
        }

        None
    }

    /// Returns the topic in the newest metadata, or `None` while it does not exist.
    fn changing_topic(&mut self) -> Option<TopicImage> {
        let known = self.real_clients.metadata.take();
        let images = known.into_iter().chain(self.newest_metadata());
        self.real_clients.metadata = images.max_by_key(|image| image.provenance().offset);

        let image = self.real_clients.metadata.as_ref()?;
        image.topics().by_name(TOPIC).cloned()
    }

    fn existing_topic(&mut self) -> Result<TopicImage, String> {
        self.changing_topic()
            .ok_or_else(|| format!("topic {TOPIC} has disappeared"))
    }

    /// Reads each partition from its leader's disk.
    async fn read_leader_logs(&mut self) -> Result<Logs, String> {
        self.await_healthy_cluster().await?;

        let topic = self.existing_topic()?;
        let mut logs = Logs::new();

        for (index, partition) in topic.partitions_from(0) {
            let at = machine_of(partition.leader);
            let mut views = self.machines[at].node.iter().flat_map(|n| n.partitions());

            let dir = views
                .find(|view| view.topic_id == topic.id() && view.partition.partition.0 == index)
                .and_then(|view| self.partition_dir(at, &view))
                .ok_or_else(|| format!("the leader of {TOPIC}-{index} has no log"))?;

            let mut log = Vec::new();
            for (_, segment) in self.read_segments(at, &dir) {
                self.real_clients
                    .append_record_ids((topic.id(), index), &segment, &mut log);
            }
            logs.push(log);
        }

        Ok(logs)
    }

    /// Runs until `problem` returns `None`, and fails if that takes longer than `limit_ms`.
    async fn require_within(
        &mut self,
        limit_ms: i64,
        when: &str,
        mut problem: impl FnMut(&mut Simulation) -> Option<String>,
    ) -> Result<(), String> {
        self.run_until(limit_ms, |world| problem(world).is_none())
            .await;

        if let Some(violation) = self.model.first_violation() {
            return Err(violation.to_owned());
        }
        match problem(self) {
            Some(reason) => Err(format!("{limit_ms} ms {when}, {reason}")),
            None => Ok(()),
        }
    }

    /// Executes one action or fault.
    pub(super) async fn step_with_real_clients(&mut self, possible: &mut PossibleActions) {
        let steps_per_fault = STEPS_PER_FAULT[self.options.seed as usize % STEPS_PER_FAULT.len()];

        if self.may_inject_faults() && self.real_clients.rng.below(steps_per_fault) == 0 {
            self.inject_client_fault().await;
        } else {
            let action = self.choose_action(possible);
            self.execute_action(action).await;
        }

        self.apply_power_losses();
        self.poll_peer_network();

        let step = self.trace.step_count();
        if step.is_multiple_of(STEPS_PER_OBSERVATION) {
            self.check_invariants(AffectedNodes::All);
        }
    }

    /// Injects a fault that concerns the clients, or an ordinary one, which may also heal the network.
    async fn inject_client_fault(&mut self) {
        let run = &mut self.real_clients;
        let kind = run.below(12);
        let node = run.below(self.machines.len());
        let client = APPLICATIONS[run.below(APPLICATIONS.len())] as usize;

        let fields = [kind, node, client, 0].map(|field| field as i64);
        self.trace.record("client fault", fields);

        match kind {
            0 => self.peer_network.block_link(client, node),
            1 => self.peer_network.block_link(node, client),
            2 => self.peer_network.block_link(node, Role::Producer as usize),
            3 => self.delay_fetch_responses(),
            4 => self.restart_member(),
            _ => self.inject_random_fault().await,
        }
    }

    fn lift_faults(&mut self) {
        self.episodes.is_isolated = true;
        self.episodes.absent.clear();

        self.peer_network.heal();
        self.repair_machines();
    }

    /// Kills a member of the group, and starts another in its place.
    fn restart_member(&mut self) {
        let role = [Role::FirstMember, Role::SecondMember][self.real_clients.below(2)];

        self.kill_client(role);
        self.start_application(role);
    }

    fn start_application(&mut self, role: Role) {
        let application = Application {
            options: self.options.clone(),
            rng: SeededRng::new(self.real_clients.rng.next_u64()),
            journal: Rc::clone(&self.real_clients.journal),
        };

        self.start_client(role, async move |client| match role {
            Role::Producer => application.produce(client).await,
            Role::Consumer => application.consume(client).await,
            Role::FirstMember | Role::SecondMember => application.consume_in_group(client).await,
            Role::Admin => unreachable!("the admin client runs only during a change"),
        });
    }

    fn start_client(&mut self, role: Role, main_fn: impl AsyncFnOnce(Client) -> String + 'static) {
        let mut options = ClientOptions {
            api_timeout: API_TIMEOUT,
            ..ClientOptions::default()
        };
        options.channel.request_timeout = REQUEST_TIMEOUT;

        let address = |at| format!("127.0.0.1:{}", Machine::client_port(at));
        let bootstrap = Vec::from_iter(self.options.broker_indexes().map(address)).join(",");

        let transport = self.peer_network.app_transport(role as usize);
        let process =
            SimProcess::connect(transport, bootstrap, options, |client, _| main_fn(client));
        self.real_clients.processes.insert(role, process);
    }

    fn kill_client(&mut self, role: Role) {
        self.real_clients.processes.remove(&role);
        self.peer_network.on_process_exit(role as usize, false);
    }

    pub(super) async fn poll_real_clients(&mut self) {
        for process in self.real_clients.processes.values_mut() {
            if let Some(violation) = process.poll() {
                self.model.record_violation(violation);
            }
        }

        // The clients' connections and background tasks run on the runtime.
        tokio::task::yield_now().await;
    }
}

fn machine_of(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("the node should exist")
}
