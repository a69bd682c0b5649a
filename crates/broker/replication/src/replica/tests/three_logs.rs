//! Randomized test with three replicas, a controller and a network that delays messages. Nodes crash, lose unsynced
//! records and restart, and acknowledged records must survive. With any safety check disabled, some run must fail.

use super::super::{Decision, DisabledSafetyChecks, Follower, IsrProposal, Replica};
use std::collections::BTreeMap;
use types::{BrokerEpoch, LeaderEpoch, Monotonic, NodeId, Offset, SeededRng};

const NODES: usize = 3;
const ISR_MIN: usize = 2;
const LAG_MAX_MS: i64 = 20;
const STEPS: u64 = 600;
const SEEDS: u64 = 300;

/// Identifies a follower's fetch by follower, leader epoch and sequence number.
#[derive(Clone, Copy, Debug)]
struct FollowerFetchId {
    from: Follower,
    epoch: i32,
    number: u64,
}

/// A record: its leader epoch and a unique value.
type Record = (i32, u64);

/// A node's disk, and its replica while it runs.
#[derive(Default)]
struct Node {
    log: Vec<Record>,
    durable: usize,
    replica: Option<Replica>,
    broker_epoch: i64,
    /// The sequence number of the last fetch. Responses to older fetches are ignored.
    fetches: u64,
    /// The checkpointed high watermark.
    high_watermark: usize,
}

#[derive(Clone, Debug)]
enum Message {
    Fetch {
        asking: FollowerFetchId,
        offset: usize,
        last_epoch: i32,
    },
    /// The largest epoch that both logs may share, and its end offset on the leader.
    Diverging {
        asking: FollowerFetchId,
        at: (i32, usize),
    },
    Records {
        asking: FollowerFetchId,
        offset: usize,
        records: Vec<Record>,
        high_watermark: Offset,
    },
    Wish(IsrProposal),
    Refused {
        epoch: i32,
        partition_epoch: i32,
    },
}

struct World {
    rng: SeededRng,
    disabled_checks: DisabledSafetyChecks,
    now: Monotonic,
    nodes: Vec<Node>,
    /// The controller's partition state. The next field tracks which nodes are registered.
    decision: Decision,
    alive: [bool; NODES],
    network: Vec<Message>,
    /// The committed records by offset, which a producer or consumer has seen.
    shown: BTreeMap<usize, Record>,
    values: u64,
}

fn offset(end: usize) -> Offset {
    Offset(end as i64)
}

fn id(at: usize) -> NodeId {
    NodeId(at as i32)
}

/// Returns the log's largest epoch that is at most `epoch`, and its end offset.
fn end_of(log: &[Record], epoch: i32) -> (i32, usize) {
    let end = log.partition_point(|(of, _)| *of <= epoch);
    (end.checked_sub(1).map_or(-1, |last| log[last].0), end)
}

impl World {
    fn new(seed: u64, disabled_checks: DisabledSafetyChecks) -> World {
        let all: Vec<NodeId> = (0..NODES).map(id).collect();
        let decision = Decision {
            leader: id(0),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            replicas: all.clone(),
            isr: all,
        };
        let mut world = World {
            rng: SeededRng::new(seed),
            disabled_checks,
            now: Monotonic(0),
            nodes: (0..NODES).map(|_| Node::default()).collect(),
            decision,
            alive: [true; NODES],
            network: Vec::new(),
            shown: BTreeMap::new(),
            values: 0,
        };
        (0..NODES).for_each(|at| world.start(at));
        world
    }

    fn step(&mut self) -> Result<(), String> {
        self.now = self.now.plus_millis(1);
        let at = self.rng.below(NODES as u64) as usize;
        match self.rng.below(100) {
            0..18 => self.produce(at),
            18..36 => self.sync(at),
            36..62 => self.fetch(at),
            62..92 => self.deliver(),
            92..96 => self.learn(at),
            96..97 if self.nodes[at].replica.is_some() => self.crash(at),
            96..99 if self.nodes[at].replica.is_none() => self.start(at),
            _ => self.wish(at),
        }
        self.check()
    }

    fn produce(&mut self, at: usize) {
        self.values += 1;
        let value = self.values;
        let Node { log, replica: Some(replica), .. } = &mut self.nodes[at] else { return };
        if replica.leads() {
            log.push((replica.leader().1.0, value));
            replica.on_appended(offset(log.len()));
        }
    }

    fn sync(&mut self, at: usize) {
        let Node { log, durable, replica: Some(replica), .. } = &mut self.nodes[at] else { return };
        *durable = log.len();
        replica.on_durable(offset(*durable));
    }

    fn fetch(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(replica) = node.replica.as_ref().filter(|replica| !replica.leads()) else { return };
        let offset = replica.fetch_from().0 as usize;
        let from = Follower { node: id(at), broker_epoch: BrokerEpoch(node.broker_epoch) };
        let last_epoch = offset.checked_sub(1).map_or(-1, |last| node.log[last].0);
        node.fetches += 1;
        let asking = FollowerFetchId { from, epoch: replica.leader().1.0, number: node.fetches };
        self.network.push(Message::Fetch { asking, offset, last_epoch });
    }

    /// Delivers a random message. Fetches and their responses are occasionally lost; an ISR change is retried until it
    /// gets a response.
    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.below(self.network.len() as u64) as usize;
        let message = self.network.swap_remove(at);
        let is_asked_again = matches!(message, Message::Wish(_) | Message::Refused { .. });
        if !is_asked_again && self.rng.below(20) == 0 {
            return;
        }
        match message {
            Message::Fetch { asking, offset, last_epoch } => self.answer(asking, offset, last_epoch),
            Message::Diverging { asking, at } => self.cut(asking, at),
            Message::Records { asking, offset, records, high_watermark } => {
                self.append(asking, offset, &records, high_watermark);
            }
            Message::Wish(wish) => self.decide(&wish),
            Message::Refused { epoch, partition_epoch } => {
                if let Some(at) = self.leader_in(epoch) {
                    self.nodes[at].replica.as_mut().map(|replica| replica.on_refused(partition_epoch));
                }
            }
        }
    }

    /// Returns the node that believes it is the leader in this epoch.
    fn leader_in(&self, epoch: i32) -> Option<usize> {
        self.nodes.iter().position(|node| {
            let replica = node.replica.as_ref();
            replica.is_some_and(|replica| replica.leads() && replica.leader().1.0 == epoch)
        })
    }

    fn answer(&mut self, asking: FollowerFetchId, offset: usize, last_epoch: i32) {
        let Some(leader) = self.leader_in(asking.epoch) else { return };
        let Node { log, replica: Some(replica), .. } = &mut self.nodes[leader] else { return };
        let there = end_of(log, last_epoch);
        if there.0 != last_epoch || there.1 < offset {
            self.network.push(Message::Diverging { asking, at: there });
            return;
        }
        replica.on_fetched(self.now, asking.from, Offset(offset as i64));
        let records = log[offset..log.len().min(offset + 3)].to_vec();
        let high_watermark = replica.high_watermark();
        self.network.push(Message::Records { asking, offset, records, high_watermark });
    }

    /// Returns the follower, if this is still its latest fetch and it follows in the same epoch.
    fn asked(&mut self, asking: FollowerFetchId) -> Option<&mut Node> {
        let node = &mut self.nodes[asking.from.node.0 as usize];
        let replica = node.replica.as_ref()?;
        let same = !replica.leads() && replica.leader().1.0 == asking.epoch;
        (same && node.fetches == asking.number).then_some(node)
    }

    fn cut(&mut self, asking: FollowerFetchId, (shared, end): (i32, usize)) {
        let Some(node) = self.asked(asking) else { return };
        let end = end.min(end_of(&node.log, shared).1);
        node.log.truncate(end);
        node.durable = node.durable.min(end);
        node.high_watermark = node.high_watermark.min(end);
        node.replica.as_mut().expect("it runs").on_truncated(offset(end));
    }

    fn append(&mut self, asking: FollowerFetchId, from: usize, records: &[Record], high_watermark: Offset) {
        let Some(node) = self.asked(asking) else { return };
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
        let replica = node.replica.as_mut().expect("it runs");
        replica.on_appended(offset(node.log.len()));
        replica.on_answered(high_watermark);
    }

    fn wish(&mut self, at: usize) {
        let wish = self.nodes[at].replica.as_mut().and_then(|replica| replica.wish(self.now, LAG_MAX_MS, |_| true));
        self.network.extend(wish.map(Message::Wish));
    }

    /// Handles AlterPartition on the controller (KIP-497, KIP-841, KIP-903).
    fn decide(&mut self, wish: &IsrProposal) {
        let (epoch, partition_epoch) = (wish.leader_epoch.0, wish.partition_epoch);
        let is_newest =
            self.decision.leader_epoch == wish.leader_epoch && self.decision.partition_epoch == partition_epoch;
        let is_eligible = |follower: &Follower| {
            let at = follower.node.0 as usize;
            self.alive[at] && self.nodes[at].broker_epoch == follower.broker_epoch.0
        };
        let keeps = |follower: &Follower| follower.broker_epoch.0 < 0 && self.decision.isr.contains(&follower.node);
        // The leader will learn of the newer state, which may be the one it proposed.
        if !is_newest {
            return;
        }
        if !wish.followers.iter().all(|follower| is_eligible(follower) || keeps(follower)) {
            self.network.push(Message::Refused { epoch, partition_epoch });
            return;
        }
        let mut isr: Vec<NodeId> = wish.followers.iter().map(|follower| follower.node).collect();
        isr.push(self.decision.leader);
        self.decision = Decision { isr, partition_epoch: partition_epoch + 1, ..self.decision.clone() };
    }

    fn learn(&mut self, at: usize) {
        let (now, decision) = (self.now, self.decision.clone());
        self.nodes[at].replica.as_mut().map(|replica| replica.follow(now, &decision));
    }

    /// Simulates power loss: the log keeps what was synced, and possibly more.
    fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let kept = node.durable + self.rng.below((node.log.len() - node.durable) as u64 + 1) as usize;
        node.fetches += 1;
        node.high_watermark = node.replica.take().map_or(0, |replica| replica.high_watermark().0 as usize).min(kept);
        node.log.truncate(kept);
        // The controller notices the crash either now or later.
        if self.rng.below(2) == 0 {
            self.fence(at);
        }
    }

    /// Fences a node and elects another in-sync replica. The last ISR member stays in the ISR, because only it has all
    /// committed records.
    fn fence(&mut self, at: usize) {
        self.alive[at] = false;
        let mut isr = self.decision.isr.clone();
        if isr.len() > 1 {
            isr.retain(|node| *node != id(at));
        }
        self.elect(isr);
    }

    fn elect(&mut self, isr: Vec<NodeId>) {
        let is_alive = |node: &&NodeId| self.alive[node.0 as usize];
        let leader = match self.decision.leader {
            known if isr.contains(&known) && is_alive(&&known) => known,
            _ => isr.iter().find(is_alive).copied().unwrap_or(NodeId::NONE),
        };
        let epoch = self.decision.leader_epoch.0 + i32::from(leader != self.decision.leader);
        let partition_epoch = self.decision.partition_epoch + 1;
        self.decision =
            Decision { leader, leader_epoch: LeaderEpoch(epoch), partition_epoch, isr, ..self.decision.clone() };
    }

    /// Starts a node with a new broker epoch, fencing its previous registration first.
    fn start(&mut self, at: usize) {
        if self.nodes[at].broker_epoch > 0 && self.alive[at] {
            self.fence(at);
        }
        let node = &mut self.nodes[at];
        node.broker_epoch += 1;
        node.durable = node.log.len();
        let mut replica = Replica::new(id(at), true, offset(node.log.len()), offset(node.high_watermark));
        replica.reconfigure(true, ISR_MIN as i32);
        node.replica = Some(replica.without(self.disabled_checks));
        self.alive[at] = true;
        if self.decision.leader == NodeId::NONE {
            self.elect(self.decision.isr.clone());
        }
        self.learn(at);
    }

    fn check(&mut self) -> Result<(), String> {
        for (at, node) in self.nodes.iter().enumerate() {
            let Some(replica) = node.replica.as_ref().filter(|replica| replica.leads()) else { continue };
            let committed = replica.high_watermark().0 as usize;
            for (offset, record) in node.log[..committed].iter().enumerate().skip(self.shown.len().min(committed)) {
                let copies = self.nodes.iter().filter(|node| node.log[..node.durable].get(offset) == Some(record));
                if copies.count() < ISR_MIN {
                    return Err(format!("I10: {record:?} at {offset} is committed by node {at}, and on too few disks"));
                }
                self.shown.insert(offset, *record);
            }
            let differs = self.shown.range(..committed).find(|(offset, record)| node.log[**offset] != **record);
            if let Some((offset, record)) = differs {
                return Err(format!("I6: node {at} shows {:?} at {offset}, it was {record:?}", node.log[*offset]));
            }
            // Ignore a stale leader that has not yet learned that it was replaced.
            if replica.leader().1 == self.decision.leader_epoch && node.log.len() < self.shown.len() {
                return Err(format!("I2: node {at} leads without the record at {}", node.log.len()));
            }
        }
        Ok(())
    }

    /// Runs all nodes without crashes, and checks that the logs converge and are fully committed.
    fn heal(&mut self) -> Result<(), String> {
        (0..NODES).filter(|at| self.nodes[*at].replica.is_none()).collect::<Vec<_>>().into_iter().for_each(|at| {
            self.start(at);
        });
        for _ in 0..200 {
            self.now = self.now.plus_millis(1);
            for at in 0..NODES {
                self.learn(at);
                self.sync(at);
                self.fetch(at);
                self.wish(at);
                while !self.network.is_empty() {
                    self.deliver();
                }
            }
            self.check()?;
        }
        let logs: Vec<_> = self.nodes.iter().map(|node| &node.log).collect();
        let committed = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let leader = committed.clone().find(|replica| replica.leads());
        let all = leader.is_some_and(|leader| leader.high_watermark() == offset(logs[0].len()));
        if all && logs.iter().all(|log| *log == logs[0]) {
            return Ok(());
        }
        Err(format!("it does not heal: {:?}, {:?}", self.decision, committed.collect::<Vec<_>>()))
    }
}

/// Runs many seeds and returns the first failure.
fn fault(disabled_checks: DisabledSafetyChecks) -> Option<(u64, String)> {
    (0..SEEDS).find_map(|seed| {
        let mut world = World::new(seed, disabled_checks);
        let went = (0..STEPS).try_for_each(|_| world.step()).and_then(|()| world.heal());
        went.err().map(|why| (seed, why))
    })
}

#[test]
fn i1_i2_i6_i10_acknowledged_records_survive_failures() {
    assert_eq!(fault(DisabledSafetyChecks::default()), None);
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
            skip_durability_of_high_watermark: types::NegativeControl::new(true),
            ..DisabledSafetyChecks::default()
        },
    ];
    for disabled_checks in all {
        assert!(fault(disabled_checks).is_some(), "{disabled_checks:?}");
    }
}
