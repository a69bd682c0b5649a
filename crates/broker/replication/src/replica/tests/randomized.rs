//! A randomized test with three replicas, a controller and a network that delays messages. Nodes crash, lose unsynced
//! records and restart. No acknowledged record may be lost.
//!
//! To prove that it can detect bugs, the test also disables each safety check in turn and expects at least one run to
//! fail.

use super::super::{DisabledSafetyChecks, FollowerIdentity, IsrProposal, LeaderAndIsr, Replica};
use std::collections::BTreeMap;
use types::{BrokerEpoch, LeaderEpoch, MonotonicTime, NodeId, Offset, SeededRng};

const NODE_COUNT: usize = 3;
const ISR_MIN: usize = 2;
const LAG_MAX_MS: i64 = 20;
const STEPS_PER_SEED: u64 = 600;
const SEED_COUNT: u64 = 300;

/// Identifies a follower's fetch by follower, leader epoch and sequence number.
#[derive(Clone, Copy, Debug)]
struct FollowerFetchId {
    follower: FollowerIdentity,
    epoch: i32,
    sequence: u64,
}

/// A record: its leader epoch and a unique value.
type Record = (i32, u64);

/// A simulated node: the contents of its disk and, while the node is running, its replica state.
#[derive(Default)]
struct Node {
    log: Vec<Record>,
    durable_len: usize,
    replica: Option<Replica>,
    broker_epoch: i64,
    /// The sequence number of the last fetch. Responses to older fetches are ignored.
    last_fetch_seq: u64,
    /// The checkpointed high watermark.
    high_watermark: usize,
}

#[derive(Clone, Debug)]
enum Message {
    Fetch {
        fetch_id: FollowerFetchId,
        offset: usize,
        last_epoch: i32,
    },
    /// The largest epoch that both logs may share, and its end offset on the leader.
    Diverging {
        fetch_id: FollowerFetchId,
        diverging_epoch: (i32, usize),
    },
    Records {
        fetch_id: FollowerFetchId,
        offset: usize,
        records: Vec<Record>,
        high_watermark: Offset,
    },
    AlterPartition(IsrProposal),
    Rejected {
        epoch: i32,
        partition_epoch: i32,
    },
}

struct Simulation {
    rng: SeededRng,
    disabled_checks: DisabledSafetyChecks,
    now: MonotonicTime,
    nodes: Vec<Node>,
    /// The partition's leader and ISR as known to the controller.
    leader_and_isr: LeaderAndIsr,
    alive: [bool; NODE_COUNT],
    network: Vec<Message>,
    /// The records that a producer or consumer has seen as committed, by offset.
    committed: BTreeMap<usize, Record>,
    values: u64,
}

fn to_offset(end: usize) -> Offset {
    Offset(end as i64)
}

fn node_id(at: usize) -> NodeId {
    NodeId(at as i32)
}

/// Returns the log's largest epoch that is at most `epoch`, and its end offset.
fn end_offset_for_epoch(log: &[Record], epoch: i32) -> (i32, usize) {
    let end = log.partition_point(|(record_epoch, _)| *record_epoch <= epoch);
    (end.checked_sub(1).map_or(-1, |last| log[last].0), end)
}

impl Simulation {
    fn new(seed: u64, disabled_checks: DisabledSafetyChecks) -> Simulation {
        let all: Vec<NodeId> = (0..NODE_COUNT).map(node_id).collect();
        let leader_and_isr = LeaderAndIsr {
            leader: node_id(0),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            replicas: all.clone(),
            min_isr_cap: all.len(),
            isr: all,
        };
        let mut world = Simulation {
            rng: SeededRng::new(seed),
            disabled_checks,
            now: MonotonicTime(0),
            nodes: (0..NODE_COUNT).map(|_| Node::default()).collect(),
            leader_and_isr,
            alive: [true; NODE_COUNT],
            network: Vec::new(),
            committed: BTreeMap::new(),
            values: 0,
        };
        (0..NODE_COUNT).for_each(|at| world.start_node(at));
        world
    }

    fn step(&mut self) -> Result<(), String> {
        self.now = self.now.plus_millis(1);
        let at = self.rng.below(NODE_COUNT as u64) as usize;
        match self.rng.below(100) {
            0..18 => self.produce(at),
            18..36 => self.sync(at),
            36..62 => self.fetch(at),
            62..92 => self.deliver_random_message(),
            92..96 => self.apply_metadata(at),
            96..97 if self.nodes[at].replica.is_some() => self.crash(at),
            96..99 if self.nodes[at].replica.is_none() => self.start_node(at),
            _ => self.propose_isr(at),
        }
        self.check_invariants()
    }

    fn produce(&mut self, at: usize) {
        self.values += 1;
        let value = self.values;
        let Node {
            log,
            replica: Some(replica),
            ..
        } = &mut self.nodes[at]
        else {
            return;
        };
        if replica.is_leader() {
            log.push((replica.leader_and_epoch().1.0, value));
            replica.on_appended(to_offset(log.len()));
        }
    }

    fn sync(&mut self, at: usize) {
        let Node {
            log,
            durable_len,
            replica: Some(replica),
            ..
        } = &mut self.nodes[at]
        else {
            return;
        };
        *durable_len = log.len();
        replica.on_durable(to_offset(*durable_len));
    }

    fn fetch(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(replica) = node.replica.as_ref().filter(|replica| !replica.is_leader()) else {
            return;
        };
        let offset = replica.fetch_offset().0 as usize;
        let follower = FollowerIdentity {
            node: node_id(at),
            broker_epoch: BrokerEpoch(node.broker_epoch),
        };
        let last_epoch = offset.checked_sub(1).map_or(-1, |last| node.log[last].0);
        node.last_fetch_seq += 1;
        let fetch_id = FollowerFetchId {
            follower,
            epoch: replica.leader_and_epoch().1.0,
            sequence: node.last_fetch_seq,
        };
        self.network.push(Message::Fetch {
            fetch_id,
            offset,
            last_epoch,
        });
    }

    /// Delivers a random message. Fetches and their responses are occasionally lost; an ISR change is retried until it
    /// gets a response.
    fn deliver_random_message(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let diverging_epoch = self.rng.below(self.network.len() as u64) as usize;
        let message = self.network.swap_remove(diverging_epoch);
        let is_retried = matches!(
            message,
            Message::AlterPartition(_) | Message::Rejected { .. }
        );
        if !is_retried && self.rng.below(20) == 0 {
            return;
        }
        match message {
            Message::Fetch {
                fetch_id,
                offset,
                last_epoch,
            } => self.handle_fetch(fetch_id, offset, last_epoch),
            Message::Diverging {
                fetch_id,
                diverging_epoch,
            } => self.truncate(fetch_id, diverging_epoch),
            Message::Records {
                fetch_id,
                offset,
                records,
                high_watermark,
            } => {
                self.append(fetch_id, offset, &records, high_watermark);
            }
            Message::AlterPartition(proposal) => self.handle_alter_partition(&proposal),
            Message::Rejected {
                epoch,
                partition_epoch,
            } => {
                if let Some(diverging_epoch) = self.leader_in_epoch(epoch) {
                    self.nodes[diverging_epoch]
                        .replica
                        .as_mut()
                        .map(|replica| replica.on_proposal_rejected(partition_epoch));
                }
            }
        }
    }

    /// Returns the node that believes it is the leader in this epoch.
    fn leader_in_epoch(&self, epoch: i32) -> Option<usize> {
        self.nodes.iter().position(|node| {
            let replica = node.replica.as_ref();
            replica.is_some_and(|replica| {
                replica.is_leader() && replica.leader_and_epoch().1.0 == epoch
            })
        })
    }

    fn handle_fetch(&mut self, fetch_id: FollowerFetchId, offset: usize, last_epoch: i32) {
        let Some(leader) = self.leader_in_epoch(fetch_id.epoch) else {
            return;
        };
        let Node {
            log,
            replica: Some(replica),
            ..
        } = &mut self.nodes[leader]
        else {
            return;
        };
        let epoch_end = end_offset_for_epoch(log, last_epoch);
        if epoch_end.0 != last_epoch || epoch_end.1 < offset {
            self.network.push(Message::Diverging {
                fetch_id,
                diverging_epoch: epoch_end,
            });
            return;
        }
        replica.on_follower_fetch(self.now, fetch_id.follower, Offset(offset as i64));
        let records = log[offset..log.len().min(offset + 3)].to_vec();
        let high_watermark = replica.high_watermark();
        self.network.push(Message::Records {
            fetch_id,
            offset,
            records,
            high_watermark,
        });
    }

    /// Returns the follower that sent fetch `fetch_id`, or `None` if that follower has since sent a newer fetch or
    /// changed its leader epoch.
    fn follower_awaiting_fetch(&mut self, fetch_id: FollowerFetchId) -> Option<&mut Node> {
        let node = &mut self.nodes[fetch_id.follower.node.0 as usize];
        let replica = node.replica.as_ref()?;
        let same = !replica.is_leader() && replica.leader_and_epoch().1.0 == fetch_id.epoch;
        (same && node.last_fetch_seq == fetch_id.sequence).then_some(node)
    }

    fn truncate(&mut self, fetch_id: FollowerFetchId, (shared, end): (i32, usize)) {
        let Some(node) = self.follower_awaiting_fetch(fetch_id) else {
            return;
        };
        let end = end.min(end_offset_for_epoch(&node.log, shared).1);
        node.log.truncate(end);
        node.durable_len = node.durable_len.min(end);
        node.high_watermark = node.high_watermark.min(end);
        node.replica
            .as_mut()
            .expect("the node should be running")
            .on_truncated(to_offset(end));
    }

    fn append(
        &mut self,
        fetch_id: FollowerFetchId,
        from: usize,
        records: &[Record],
        high_watermark: Offset,
    ) {
        let Some(node) = self.follower_awaiting_fetch(fetch_id) else {
            return;
        };
        if from > node.log.len() {
            return;
        }
        for (at, record) in (from..).zip(records) {
            match node.log.get(at) {
                Some(known) if known == record => {}
                // A stale response: the log has been truncated since.
                Some(_) => return,
                None => node.log.push(*record),
            }
        }
        let replica = node.replica.as_mut().expect("the node should be running");
        replica.on_appended(to_offset(node.log.len()));
        replica.on_fetch_response(high_watermark);
    }

    fn propose_isr(&mut self, at: usize) {
        let proposal = self.nodes[at]
            .replica
            .as_mut()
            .and_then(|replica| replica.propose_isr(self.now, LAG_MAX_MS, |_| true));
        self.network.extend(proposal.map(Message::AlterPartition));
    }

    /// Handles AlterPartition on the controller (KIP-497, KIP-841, KIP-903).
    fn handle_alter_partition(&mut self, proposal: &IsrProposal) {
        let (epoch, partition_epoch) = (proposal.leader_epoch.0, proposal.partition_epoch);
        let is_newest = self.leader_and_isr.leader_epoch == proposal.leader_epoch
            && self.leader_and_isr.partition_epoch == partition_epoch;
        let is_eligible = |follower: &FollowerIdentity| {
            let at = follower.node.0 as usize;
            self.alive[at] && self.nodes[at].broker_epoch == follower.broker_epoch.0
        };
        let stays_in_isr = |follower: &FollowerIdentity| {
            follower.broker_epoch.0 < 0 && self.leader_and_isr.isr.contains(&follower.node)
        };
        // Send no response to a stale proposal. The leader will receive the controller's newer state, which may even be
        // the state that it proposed.
        if !is_newest {
            return;
        }
        if !proposal
            .followers
            .iter()
            .all(|follower| is_eligible(follower) || stays_in_isr(follower))
        {
            self.network.push(Message::Rejected {
                epoch,
                partition_epoch,
            });
            return;
        }
        let mut isr: Vec<NodeId> = proposal
            .followers
            .iter()
            .map(|follower| follower.node)
            .collect();
        isr.push(self.leader_and_isr.leader);
        self.leader_and_isr = LeaderAndIsr {
            isr,
            partition_epoch: partition_epoch + 1,
            ..self.leader_and_isr.clone()
        };
    }

    fn apply_metadata(&mut self, at: usize) {
        let (now, decision) = (self.now, self.leader_and_isr.clone());
        self.nodes[at]
            .replica
            .as_mut()
            .map(|replica| replica.apply_leader_and_isr(now, &decision));
    }

    /// Simulates power loss: the log keeps what was synced, and possibly more.
    fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let surviving_len = node.durable_len
            + self
                .rng
                .below((node.log.len() - node.durable_len) as u64 + 1) as usize;
        node.last_fetch_seq += 1;
        node.high_watermark = node
            .replica
            .take()
            .map_or(0, |replica| replica.high_watermark().0 as usize)
            .min(surviving_len);
        node.log.truncate(surviving_len);
        // The controller notices the crash either now or later.
        if self.rng.below(2) == 0 {
            self.fence(at);
        }
    }

    /// Fences a node and elects another in-sync replica. The last ISR member stays in the ISR, because only it has all
    /// committed records.
    fn fence(&mut self, at: usize) {
        self.alive[at] = false;
        let mut isr = self.leader_and_isr.isr.clone();
        if isr.len() > 1 {
            isr.retain(|node| *node != node_id(at));
        }
        self.elect_leader(isr);
    }

    fn elect_leader(&mut self, isr: Vec<NodeId>) {
        let is_alive = |node: &&NodeId| self.alive[node.0 as usize];
        let leader = match self.leader_and_isr.leader {
            known if isr.contains(&known) && is_alive(&&known) => known,
            _ => isr.iter().find(is_alive).copied().unwrap_or(NodeId::NONE),
        };
        let epoch =
            self.leader_and_isr.leader_epoch.0 + i32::from(leader != self.leader_and_isr.leader);
        let partition_epoch = self.leader_and_isr.partition_epoch + 1;
        self.leader_and_isr = LeaderAndIsr {
            leader,
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch,
            isr,
            ..self.leader_and_isr.clone()
        };
    }

    /// Starts a node with a new broker epoch, fencing its previous registration first.
    fn start_node(&mut self, at: usize) {
        if self.nodes[at].broker_epoch > 0 && self.alive[at] {
            self.fence(at);
        }
        let node = &mut self.nodes[at];
        node.broker_epoch += 1;
        node.durable_len = node.log.len();
        let mut replica = Replica::new(
            node_id(at),
            true,
            to_offset(node.log.len()),
            to_offset(node.high_watermark),
        );
        replica.reconfigure(true, ISR_MIN as i32);
        node.replica = Some(replica.with_disabled_checks(self.disabled_checks));
        self.alive[at] = true;
        if self.leader_and_isr.leader == NodeId::NONE {
            self.elect_leader(self.leader_and_isr.isr.clone());
        }
        self.apply_metadata(at);
    }

    fn check_invariants(&mut self) -> Result<(), String> {
        for (at, node) in self.nodes.iter().enumerate() {
            let Some(replica) = node.replica.as_ref().filter(|replica| replica.is_leader()) else {
                continue;
            };
            let committed = replica.high_watermark().0 as usize;
            for (offset, record) in node.log[..committed]
                .iter()
                .enumerate()
                .skip(self.committed.len().min(committed))
            {
                let copies = self
                    .nodes
                    .iter()
                    .filter(|node| node.log[..node.durable_len].get(offset) == Some(record));
                if copies.count() < ISR_MIN {
                    return Err(format!(
                        "I10: node {at} committed {record:?} at offset {offset}, but too few replicas have it on disk"
                    ));
                }
                self.committed.insert(offset, *record);
            }
            let differs = self
                .committed
                .range(..committed)
                .find(|(offset, record)| node.log[**offset] != **record);
            if let Some((offset, record)) = differs {
                return Err(format!(
                    "I6: node {at} exposes {:?} at offset {offset}, but {record:?} was committed there",
                    node.log[*offset]
                ));
            }
            // Ignore a stale leader that has not yet learned that it was replaced.
            if replica.leader_and_epoch().1 == self.leader_and_isr.leader_epoch
                && node.log.len() < self.committed.len()
            {
                return Err(format!(
                    "I2: node {at} is the leader but lacks the committed record at offset {}",
                    node.log.len()
                ));
            }
        }
        Ok(())
    }

    /// Runs all nodes without crashes, and checks that the logs converge and are fully committed.
    fn check_convergence(&mut self) -> Result<(), String> {
        (0..NODE_COUNT)
            .filter(|at| self.nodes[*at].replica.is_none())
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|at| {
                self.start_node(at);
            });
        for _ in 0..200 {
            self.now = self.now.plus_millis(1);
            for at in 0..NODE_COUNT {
                self.apply_metadata(at);
                self.sync(at);
                self.fetch(at);
                self.propose_isr(at);
                while !self.network.is_empty() {
                    self.deliver_random_message();
                }
            }
            self.check_invariants()?;
        }
        let logs: Vec<_> = self.nodes.iter().map(|node| &node.log).collect();
        let committed = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let leader = committed.clone().find(|replica| replica.is_leader());
        let all = leader.is_some_and(|leader| leader.high_watermark() == to_offset(logs[0].len()));
        if all && logs.iter().all(|log| *log == logs[0]) {
            return Ok(());
        }
        Err(format!(
            "the replicas did not converge: {:?}, {:?}",
            self.leader_and_isr,
            committed.collect::<Vec<_>>()
        ))
    }
}

/// Runs the simulation with many random seeds and returns the first failure.
fn find_first_failing_seed(disabled_checks: DisabledSafetyChecks) -> Option<(u64, String)> {
    (0..SEED_COUNT).find_map(|seed| {
        let mut world = Simulation::new(seed, disabled_checks);
        let went = (0..STEPS_PER_SEED)
            .try_for_each(|_| world.step())
            .and_then(|()| world.check_convergence());
        went.err().map(|reason| (seed, reason))
    })
}

#[test]
fn acknowledged_records_survive_random_crashes_and_message_delays() {
    assert_eq!(
        find_first_failing_seed(DisabledSafetyChecks::default()),
        None
    );
}

#[test]
fn disabling_any_safety_check_loses_records() {
    let all = [
        DisabledSafetyChecks {
            skip_pending_isr_members: types::NegativeControl::new(true),
            ..DisabledSafetyChecks::default()
        },
        DisabledSafetyChecks {
            skip_catch_up_before_join: types::NegativeControl::new(true),
            ..DisabledSafetyChecks::default()
        },
        DisabledSafetyChecks {
            skip_durable_high_watermark: types::NegativeControl::new(true),
            ..DisabledSafetyChecks::default()
        },
    ];
    for disabled_checks in all {
        assert!(
            find_first_failing_seed(disabled_checks).is_some(),
            "{disabled_checks:?}"
        );
    }
}
