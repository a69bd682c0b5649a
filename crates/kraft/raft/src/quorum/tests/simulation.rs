//! Simulates a whole quorum in virtual time. The network drops, duplicates and delays messages and partitions nodes;
//! nodes crash and lose unsynced data or their whole disk; voters are added and removed. Runs are deterministic for a
//! given seed. A run panics at the first violated invariant and names it.

mod invariants;
mod members;
mod scenarios;

use super::super::{
    InjectedBug, Quorum, QuorumTimeouts, RaftInput, RaftOutput, RequestId, Settings,
};
use crate::message::{Request, Response};
use crate::{ElectionState, EpochEnd, LogEpochs, SnapshotId, VoterSet};
use record::Batches;
use record::control::Voter;
use std::collections::{BTreeMap, BTreeSet};
use types::{LeaderEpoch, MonotonicTime, NodeId, Offset, SeededRng, Timestamp, Uuid};

/// A batch of a node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LogBatch {
    base: Offset,
    end: Offset,
    epoch: LeaderEpoch,
    bytes: Vec<u8>,
}

/// A node and its disk.
struct Node {
    /// `None` while the node is down.
    quorum: Option<Quorum>,
    log: Vec<LogBatch>,
    /// The number of synced batches. A crash loses the rest.
    synced_batches: usize,
    /// The snapshots, each with the number of batches that it covers.
    snapshots: BTreeMap<SnapshotId, usize>,
    /// The number of batches that count as deleted from the log after a snapshot. The simulation still keeps them in
    /// `log`, so that it can compare the logs of different nodes.
    trimmed_batches: usize,
    /// Whether the node has not caught up since its disk was formatted.
    is_catching_up: bool,
    /// The committed position at the time of the last crash.
    committed_position: EpochEnd,
    /// The content of `quorum-state`.
    state: ElectionState,
    /// The highest epoch that the node has reached. A restart must not go below it.
    epoch: LeaderEpoch,
    next_sync_at_ns: Option<u64>,
    /// The ID of the node's metadata directory, which changes when its disk is replaced.
    directory: Uuid,
    /// The initial voters, which come from the node's configuration or were chosen when its disk was formatted.
    initial_voters: VoterSet,
}

impl Node {
    fn epoch_before_start(&self) -> EpochEnd {
        let last = self.trimmed_batches.checked_sub(1).map(|at| &self.log[at]);
        last.map_or(EpochEnd::EMPTY, |entry| EpochEnd {
            epoch: entry.epoch,
            end: entry.end,
        })
    }

    fn is_up(&self) -> bool {
        self.quorum.is_some()
    }
}

#[derive(Clone)]
enum Message {
    Request(Request),
    Response(Response),
}

enum Event {
    Deliver {
        from: i32,
        to: i32,
        message: Message,
    },
    /// The connection to `target` was refused.
    ConnectionRefused {
        from: i32,
        target: i32,
    },
    /// A snapshot fetch completes. It succeeds only if the leader still has the snapshot.
    Load {
        node: i32,
        leader: i32,
        snapshot: SnapshotId,
    },
    Restart {
        node: i32,
    },
    HealNetwork,
}

/// Fault probabilities for a simulation run, in thousandths. Message loss and duplication are decided for each message.
/// Crashes and network partitions are decided at each step of the simulation.
#[derive(Clone, Copy)]
struct FaultProbabilities {
    message_loss_per_mille: u64,
    duplication_per_mille: u64,
    crash_per_mille: u64,
    network_partition: u64,
    /// Maximum simulated latency of a message or a disk sync, in ns.
    max_delay_ns: u64,
    /// Maximum number of batches in a fetch response. Kept small so that followers often have only part of the leader's
    /// log.
    batches_max: u64,
}

const NO_FAULTS: FaultProbabilities = FaultProbabilities {
    message_loss_per_mille: 0,
    duplication_per_mille: 0,
    crash_per_mille: 0,
    network_partition: 0,
    max_delay_ns: 5_000_000,
    batches_max: 3,
};
const HEAVY_FAULTS: FaultProbabilities = FaultProbabilities {
    message_loss_per_mille: 50,
    duplication_per_mille: 50,
    crash_per_mille: 4,
    network_partition: 6,
    max_delay_ns: 60_000_000,
    batches_max: 3,
};
const NANOS_PER_MILLI: u64 = 1_000_000;

struct Simulation {
    nodes: BTreeMap<i32, Node>,
    /// The initial voters.
    initial_voters: VoterSet,
    now_ns: u64,
    queue: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    rng: SeededRng,
    seed: u64,
    fault_probabilities: FaultProbabilities,
    network_partition: BTreeSet<(i32, i32)>,
    /// The sender and destination of each request. The destination is a node ID or a bootstrap server's pseudo ID.
    request_routes: BTreeMap<u64, (i32, i32)>,
    injected_bug: Option<InjectedBug>,
    /// When a voter change request was last sent or received.
    last_voter_change_at: u64,
    history: invariants::ObservedHistory,
}

impl Simulation {
    /// Creates a simulation of a static quorum.
    fn new(seed: u64, voters: i32, observers: i32, bug: Option<InjectedBug>) -> Self {
        let voter = |id| members::voter(id, Uuid::ZERO);
        let voters: BTreeMap<_, _> = (1..=voters).map(|id| (NodeId(id), voter(id))).collect();
        Self::with_voters(
            seed,
            VoterSet {
                kraft_version: 0,
                voters,
            },
            observers,
            bug,
        )
    }

    fn with_voters(
        seed: u64,
        initial_voters: VoterSet,
        observers: i32,
        injected_bug: Option<InjectedBug>,
    ) -> Self {
        let count = initial_voters.voters.len() as i32 + observers;
        let node = |id: i32| {
            let knows_founders = initial_voters.kraft_version == 0
                || initial_voters.voters.contains_key(&NodeId(id));
            let node = Node {
                quorum: None,
                log: Vec::new(),
                synced_batches: 0,
                snapshots: BTreeMap::new(),
                trimmed_batches: 0,
                is_catching_up: true,
                committed_position: EpochEnd::EMPTY,
                state: ElectionState::unattached(vec![]),
                epoch: LeaderEpoch(0),
                next_sync_at_ns: None,
                directory: Uuid(id as u128),
                initial_voters: if knows_founders {
                    initial_voters.clone()
                } else {
                    VoterSet::default()
                },
            };
            (id, node)
        };
        let mut simulation = Self {
            nodes: (1..=count).map(node).collect(),
            initial_voters,
            now_ns: NANOS_PER_MILLI,
            queue: BTreeMap::new(),
            sequence: 0,
            rng: SeededRng::new(seed),
            seed,
            fault_probabilities: NO_FAULTS,
            network_partition: BTreeSet::new(),
            request_routes: BTreeMap::new(),
            injected_bug,
            last_voter_change_at: 0,
            history: invariants::ObservedHistory::default(),
        };
        for id in 1..=count {
            simulation.start_node(id);
        }
        simulation
    }

    fn chance_per_mille(&mut self, thousandths: u64) -> bool {
        self.rng.below(1_000) < thousandths
    }

    fn schedule(&mut self, by: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now_ns + by, self.sequence), event);
    }

    fn start_node(&mut self, id: i32) {
        let voters = self.stored_voters(id);
        let is_dynamic = self.initial_voters.kraft_version > 0;
        let servers = self
            .nodes
            .keys()
            .filter(|_| is_dynamic)
            .map(|id| members::bootstrap_server_id(*id));
        let settings = Settings {
            local_replica: members::voter(id, self.nodes[&id].directory),
            voters: self.nodes[&id].initial_voters.clone(),
            bootstrap: servers.collect(),
            auto_join: id % 3 == 0,
            timeouts: QuorumTimeouts::default(),
            seed: self.rng.next_u64(),
        };
        let node = self.nodes.get_mut(&id).unwrap();
        let starts = node.log[node.trimmed_batches..]
            .iter()
            .map(|entry| (entry.epoch, entry.base));
        let log = LogEpochs::new(
            node.epoch_before_start(),
            starts,
            node.log.last().map_or(Offset(0), |entry| entry.end),
        );
        let end = log.log_end();
        let mut quorum = Quorum::new(settings, node.state.clone(), log, voters);
        quorum.injected_bug = self.injected_bug;
        quorum.restore_committed_position(node.committed_position);
        if node.is_catching_up && quorum.is_voter() && !quorum.is_sole_voter() {
            quorum.start_catching_up();
        } else {
            node.is_catching_up = false;
        }
        if let Some((newest, _)) = node.snapshots.last_key_value() {
            quorum.on_snapshot_created(*newest, None);
        }
        node.quorum = Some(quorum);
        self.step_node(id, RaftInput::LogDurableUpTo(end));
        self.step_node(id, RaftInput::Tick);
    }

    fn crash_node(&mut self, id: i32) {
        let node = self.nodes.get_mut(&id).unwrap();
        if let Some(quorum) = node.quorum.take() {
            node.committed_position = quorum.committed_position();
        }
        node.log.truncate(node.synced_batches);
        node.next_sync_at_ns = None;
        self.history.on_restart(id);
    }

    fn step_node(&mut self, id: i32, input: RaftInput) {
        if matches!(
            input,
            RaftInput::Request {
                request: Request::ChangeVoters(_),
                ..
            }
        ) {
            self.last_voter_change_at = self.now_ns;
        }
        let (now, wall) = (
            MonotonicTime(self.now_ns),
            Timestamp((self.now_ns / NANOS_PER_MILLI) as i64),
        );
        let Some(quorum) = &mut self.nodes.get_mut(&id).unwrap().quorum else {
            return;
        };
        let mut out = Vec::new();
        quorum.step(now, wall, input, &mut out);
        self.execute_outputs(id, out);
    }

    fn execute_outputs(&mut self, id: i32, out: Vec<RaftOutput>) {
        for output in out {
            let node = self.nodes.get_mut(&id).unwrap();
            match output {
                RaftOutput::PersistElectionState(state) => node.state = state,
                RaftOutput::Append(bytes) => {
                    node.log.extend(decode_log_batches(&bytes));
                    let at =
                        self.now_ns + self.rng.below(self.fault_probabilities.max_delay_ns) + 1;
                    let node = self.nodes.get_mut(&id).unwrap();
                    node.next_sync_at_ns =
                        Some(node.next_sync_at_ns.map_or(at, |before| before.min(at)));
                }
                RaftOutput::Truncate(end) => {
                    node.log.retain(|entry| entry.end <= end);
                    node.synced_batches = node.synced_batches.min(node.log.len());
                }
                RaftOutput::SendRequest { to, request } => {
                    if matches!(request, Request::ChangeVoters(_)) {
                        self.last_voter_change_at = self.now_ns;
                    }
                    self.send_message(id, to.0, &Message::Request(request));
                }
                RaftOutput::Respond { request, response } => self.respond(request, response),
                RaftOutput::RespondWithRecords {
                    request,
                    start_offset,
                    mut response,
                    ..
                } => {
                    let batches = 1 + self.rng.below(self.fault_probabilities.batches_max) as usize;
                    let node = &self.nodes[&id];
                    assert!(
                        start_offset >= node.epoch_before_start().end,
                        "seed {}: node {id} no longer has record {start_offset}",
                        self.seed
                    );
                    let read = node
                        .log
                        .iter()
                        .filter(|entry| entry.base >= start_offset)
                        .take(batches);
                    response.records = read.flat_map(|entry| entry.bytes.clone()).collect();
                    self.respond(request, Response::Fetch(response));
                }
                RaftOutput::Load {
                    from: start_offset,
                    snapshot,
                } => {
                    let delay = 1 + self.rng.below(self.fault_probabilities.max_delay_ns);
                    self.schedule(
                        delay,
                        Event::Load {
                            node: id,
                            leader: start_offset.0,
                            snapshot,
                        },
                    );
                }
                RaftOutput::CaughtUp => node.is_catching_up = false,
                RaftOutput::MetadataLost(position) => {
                    panic!("node {id}: the committed record at {position:?} was lost")
                }
                RaftOutput::HighWatermark(offset) => self.check_high_watermark(id, offset),
            }
        }
    }

    fn respond(&mut self, request: RequestId, response: Response) {
        match self.request_routes[&request.0] {
            (members::OPERATOR_NODE_ID, _) => self.history.record_response(&response),
            (sender, receiver) => self.send_message(receiver, sender, &Message::Response(response)),
        }
    }

    fn send_message(&mut self, from: i32, to: i32, message: &Message) {
        let copies = if self.chance_per_mille(self.fault_probabilities.message_loss_per_mille) {
            0
        } else {
            1 + u64::from(self.chance_per_mille(self.fault_probabilities.duplication_per_mille))
        };
        for _ in 0..copies {
            let delay = 1 + self.rng.below(self.fault_probabilities.max_delay_ns);
            self.schedule(
                delay,
                Event::Deliver {
                    from,
                    to,
                    message: message.clone(),
                },
            );
        }
    }

    /// Runs the next event: a message delivery, a timer or a completed sync.
    fn run_next_event(&mut self) {
        let due = |node: &Node| {
            node.quorum
                .as_ref()
                .and_then(Quorum::next_deadline)
                .map(|at| at.0)
        };
        let timer = self
            .nodes
            .iter()
            .filter_map(|(id, node)| Some((due(node)?, *id)))
            .min();
        let sync = self
            .nodes
            .iter()
            .filter_map(|(id, node)| Some((node.next_sync_at_ns?, *id)))
            .min();
        let event = self.queue.first_key_value().map(|(key, _)| key.0);
        let next = [timer.map(|timer| timer.0), sync.map(|sync| sync.0), event]
            .into_iter()
            .flatten()
            .min();
        self.now_ns = self
            .now_ns
            .max(next.expect("the quorum should always have a pending event"));
        if event == next {
            let (_, event) = self.queue.pop_first().unwrap();
            self.handle_event(event);
        } else if let Some((at, id)) = sync.filter(|sync| Some(sync.0) == next) {
            assert!(at <= self.now_ns);
            self.complete_sync(id);
        } else if let Some((_, id)) = timer {
            self.step_node(id, RaftInput::Tick);
        }
        self.check_invariants();
    }

    fn complete_sync(&mut self, id: i32) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.next_sync_at_ns = None;
        node.synced_batches = node.log.len();
        let end = node.log.last().map_or(Offset(0), |entry| entry.end);
        self.step_node(id, RaftInput::LogDurableUpTo(end));
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Deliver { from, to, .. }
                if self
                    .network_partition
                    .contains(&(members::resolve_node_id(from), members::resolve_node_id(to))) => {}
            Event::Deliver {
                from,
                to,
                message: Message::Request(_),
            } if !self.nodes[&members::resolve_node_id(to)].is_up() => {
                let delay = 1 + self.rng.below(self.fault_probabilities.max_delay_ns);
                self.schedule(delay, Event::ConnectionRefused { from, target: to });
            }
            Event::Deliver { from, to, message } => {
                let input = match message {
                    Message::Request(request) => {
                        self.sequence += 1;
                        self.request_routes.insert(self.sequence, (from, to));
                        RaftInput::Request {
                            from: NodeId(from),
                            id: RequestId(self.sequence),
                            request,
                        }
                    }
                    Message::Response(response) => RaftInput::Response {
                        from: NodeId(from),
                        response,
                    },
                };
                self.step_node(members::resolve_node_id(to), input);
            }
            Event::ConnectionRefused { from, target } => {
                self.step_node(from, RaftInput::PeerExited(NodeId(target)))
            }
            Event::Load {
                node,
                leader,
                snapshot,
            } => self.load_snapshot_from_leader(node, leader, snapshot),
            Event::Restart { node } => {
                if self.nodes[&node].quorum.is_none() {
                    self.start_node(node);
                }
            }
            Event::HealNetwork => self.network_partition.clear(),
        }
    }

    /// Fetches a snapshot from the leader, along with the batches that it covers.
    fn load_snapshot_from_leader(&mut self, id: i32, leader: i32, snapshot: SnapshotId) {
        let source = &self.nodes[&leader];
        let covered = source
            .snapshots
            .get(&snapshot)
            .filter(|_| source.is_up() && !self.network_partition.contains(&(leader, id)));
        let Some(log) = covered.map(|covered| source.log[..*covered].to_vec()) else {
            return self.step_node(id, RaftInput::SnapshotFailed);
        };
        let node = self.nodes.get_mut(&id).unwrap();
        if !node
            .quorum
            .as_ref()
            .is_some_and(|quorum| quorum.is_fetching_snapshot(snapshot))
        {
            return;
        }
        (node.synced_batches, node.trimmed_batches, node.log) = (log.len(), log.len(), log);
        node.snapshots.insert(snapshot, node.trimmed_batches);
        self.history.snapshots_fetched += 1;
        let voters = self.stored_voters(id).latest().clone();
        self.step_node(
            id,
            RaftInput::SnapshotLoaded {
                snapshot,
                voters: (voters.kraft_version > 0).then_some(voters),
            },
        );
    }

    /// Takes a snapshot of a node's committed records, and randomly trims the batches that it covers.
    fn take_snapshot(&mut self, id: i32) {
        let trims = self.chance_per_mille(500);
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(quorum) = &mut node.quorum else {
            return;
        };
        let committed = node.log[..node.synced_batches]
            .iter()
            .take_while(|entry| entry.end <= quorum.high_watermark())
            .count();
        let Some(last) = committed.checked_sub(1).map(|at| &node.log[at]) else {
            return;
        };
        let snapshot = SnapshotId {
            end_offset: last.end,
            epoch: last.epoch,
        };
        node.snapshots.insert(snapshot, committed);
        if trims {
            node.trimmed_batches = node.trimmed_batches.max(committed);
        }
        quorum.on_snapshot_created(snapshot, trims.then_some(snapshot));
    }

    /// Crashes a node, partitions the network or appends a record, each with its own probability.
    fn inject_random_events(&mut self) {
        let ids: Vec<i32> = self.nodes.keys().copied().collect();
        let any = ids[self.rng.below(ids.len() as u64) as usize];
        if self.chance_per_mille(self.fault_probabilities.crash_per_mille)
            && self.nodes[&any].quorum.is_some()
        {
            self.crash_node(any);
            let down = self.rng.below(3_000) * NANOS_PER_MILLI;
            self.schedule(down, Event::Restart { node: any });
        }
        if self.chance_per_mille(self.fault_probabilities.network_partition) {
            // Block a random third of the connections, each in one direction only, because real network partitions are
            // often partial and asymmetric.
            for from in &ids {
                for to in &ids {
                    if from != to && self.rng.below(3) == 0 {
                        self.network_partition.insert((*from, *to));
                    }
                }
            }
            let lasts = self.rng.below(8_000) * NANOS_PER_MILLI;
            self.schedule(lasts, Event::HealNetwork);
        }
        if self.chance_per_mille(100) {
            self.append_if_leader(any);
        }
        if self.chance_per_mille(20) {
            self.take_snapshot(any);
        }
        if self.initial_voters.kraft_version > 0 {
            self.change_members(any);
        }
    }

    /// Appends a client's record on this node, if it is the leader.
    fn append_if_leader(&mut self, id: i32) -> bool {
        let value = self.sequence.to_be_bytes().to_vec();
        let wall = Timestamp((self.now_ns / NANOS_PER_MILLI) as i64);
        let Some(quorum) = &mut self.nodes.get_mut(&id).unwrap().quorum else {
            return false;
        };
        if !quorum.is_leader() {
            return false;
        }
        let mut out = Vec::new();
        quorum.append(wall, &[value], &mut out);
        self.sequence += 1;
        self.execute_outputs(id, out);
        true
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.inject_random_events();
            self.run_next_event();
        }
    }

    fn run_for(&mut self, millis: u64) {
        let end = self.now_ns + millis * NANOS_PER_MILLI;
        while self.now_ns < end {
            self.run_next_event();
        }
    }

    /// Runs until the condition holds. Panics after one simulated minute.
    fn run_until(&mut self, description: &str, is_so: impl Fn(&Simulation) -> bool) {
        let end = self.now_ns + 60_000 * NANOS_PER_MILLI;
        while !is_so(self) {
            assert!(
                self.now_ns < end,
                "seed {}: timed out after a minute waiting until: {description}{}",
                self.seed,
                self.format_node_states()
            );
            self.run_next_event();
        }
    }

    fn leader(&self) -> Option<i32> {
        let leads = |node: &Node| node.quorum.as_ref().is_some_and(Quorum::is_leader);
        let mut leaders: Vec<_> = self.nodes.iter().filter(|(_, node)| leads(node)).collect();
        leaders.sort_by_key(|(_, node)| node.epoch);
        leaders.last().map(|(id, _)| **id)
    }

    /// Formats each node's epoch, log end and voters for a panic message.
    fn format_node_states(&self) -> String {
        let node = |(id, node): (&i32, &Node)| {
            let voters = self.stored_voters(*id);
            let has_original_disk = |voter: &Voter| {
                if self.nodes[&voter.node.0].directory == voter.directory_id {
                    ""
                } else {
                    " lost"
                }
            };
            let named = |voter: &Voter| format!("{}{}", voter.node, has_original_disk(voter));
            let named: Vec<_> = voters.latest().voters.values().map(named).collect();
            let last = node
                .quorum
                .as_ref()
                .map(|quorum| quorum.log_epochs().last_epoch_end());
            format!(
                "\n{id}: epoch {}, log {last:?}, voters {}",
                node.epoch,
                named.join(", ")
            )
        };
        self.nodes.iter().map(node).collect()
    }

    /// Heals the network and starts all nodes. Then a leader must be elected, and a record that it appends must be
    /// committed on every node.
    fn heal_and_verify(&mut self) {
        self.fault_probabilities = NO_FAULTS;
        self.network_partition.clear();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if self.nodes[&id].quorum.is_none() {
                self.start_node(id);
            }
        }
        self.run_for(30_000);
        let leader = self.leader().unwrap_or_else(|| {
            panic!(
                "seed {}: liveness: no leader{}",
                self.seed,
                self.format_node_states()
            )
        });
        assert!(self.append_if_leader(leader));
        self.run_for(5_000);
        let end = self.nodes[&leader].quorum.as_ref().unwrap().log_end();
        for (id, node) in &self.nodes {
            let reached = node.quorum.as_ref().unwrap().high_watermark();
            assert_eq!(
                reached, end,
                "seed {}: liveness: node {id} is missing committed records",
                self.seed
            );
        }
    }
}

fn decode_log_batches(bytes: &[u8]) -> Vec<LogBatch> {
    let entry = |batch: record::BatchView<'_>| LogBatch {
        base: batch.header.base_offset,
        end: batch.header.next_offset(),
        epoch: batch.header.leader_epoch,
        bytes: batch.bytes().to_vec(),
    };
    Batches::new(bytes)
        .map(|batch| entry(batch.unwrap()))
        .collect()
}
