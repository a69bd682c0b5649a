//! Situations that have cost other systems records, by their numbers in the table of known losses (R01 to R19): a
//! simulator in which one of them never comes about says nothing of it.
//!
//! All of them are seen from outside: in what the nodes say of their partitions and of the quorum, step by step.

use super::Key;
use metadata::{MetadataImage, PartitionRegistration};
use server::PartitionView;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::{LeaderEpoch, NodeId, Offset, Uuid};

/// A situation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Branch {
    /// R01: a replica is elected that does not know yet all that is committed.
    StaleWatermarkLeads,
    /// R02, R03: a replica has missed an epoch.
    EpochMissed,
    /// R04: a leader is elected in whose predecessor's epoch nothing was written.
    EpochWithoutRecords,
    /// R05: a node leads on though another one was elected.
    DeposedLeads,
    /// R06: a follower cuts its log.
    Cut,
    /// R07: a replica comes into the ISR.
    Joined,
    /// R08: a replica leaves the ISR.
    Left,
    /// R09, R10: the controller refuses a change of the ISR.
    IsrRefused,
    /// R11: a partition without enough replicas in sync keeps others that may lead (KIP-966).
    Eligible,
    /// R11: one of those leads.
    EligibleLeads,
    /// R12: a node with the only copy of a record that is not on disk loses its power.
    TailLost,
    /// R13: a follower empties its log and begins anew.
    BegunAnew,
    /// R14: a node cuts its metadata log.
    MetadataCut,
    /// R15: the active controller's node ends, and starts again in the epoch that it led.
    ControllerRestarted,
    /// R16: the active controller gives up while its node goes on.
    ControllerResigned,
    /// R17: the active controller is taken out of the voters.
    LeaderRemoved,
    /// R18: a node becomes a voter.
    VoterJoined,
    /// R19: a coordinator or leader that was elected a moment ago refuses to answer yet.
    NotReady,
}

/// All of them, in order.
pub const BRANCHES: [Branch; 18] = [
    Branch::StaleWatermarkLeads,
    Branch::EpochMissed,
    Branch::EpochWithoutRecords,
    Branch::DeposedLeads,
    Branch::Cut,
    Branch::Joined,
    Branch::Left,
    Branch::IsrRefused,
    Branch::Eligible,
    Branch::EligibleLeads,
    Branch::TailLost,
    Branch::BegunAnew,
    Branch::MetadataCut,
    Branch::ControllerRestarted,
    Branch::ControllerResigned,
    Branch::LeaderRemoved,
    Branch::VoterJoined,
    Branch::NotReady,
];

/// How often each situation came about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached([u64; BRANCHES.len()]);

impl Reached {
    /// Adds another run's.
    pub fn add(&mut self, other: &Reached) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }

    /// How often a situation came about.
    #[must_use]
    pub fn count(&self, branch: Branch) -> u64 {
        self.0[branch as usize]
    }

    pub(crate) fn note(&mut self, branch: Branch) {
        self.0[branch as usize] += 1;
    }

    pub(crate) fn note_if(&mut self, is_so: bool, branch: Branch) {
        if is_so {
            self.note(branch);
        }
    }
}

/// A replica as it was seen last.
#[derive(Clone, Copy, Debug)]
struct Replica {
    leads: bool,
    /// It leads though another one was elected.
    is_deposed: bool,
    epoch: LeaderEpoch,
    log_end: Offset,
    recovery_point: Offset,
}

/// The quorum as one node described it last.
#[derive(Clone, Debug, Default)]
struct Controller {
    epoch: LeaderEpoch,
    leads: bool,
    voters: Vec<(NodeId, Uuid)>,
    has_restarted: bool,
}

/// Changes of the quorum that are told when a run fails.
const TOLD_MAX: usize = 80;

/// Compares what nodes say with what they said before.
#[derive(Debug, Default)]
pub(crate) struct Branches {
    pub(crate) reached: Reached,
    replicas: BTreeMap<(usize, Key), Replica>,
    /// The newest leader of each partition: its epoch, and the end of its log when it was elected.
    elected: BTreeMap<Key, (LeaderEpoch, Offset)>,
    high_watermarks: BTreeMap<Key, Offset>,
    controllers: BTreeMap<usize, Controller>,
    partitions: BTreeMap<Key, PartitionRegistration>,
    /// The newest metadata that were looked at, as each node has published them.
    images: BTreeMap<usize, Arc<MetadataImage>>,
    /// The quorum as each node described it, when that changed.
    told: VecDeque<String>,
    last_told: BTreeMap<usize, (LeaderEpoch, NodeId, Offset)>,
}

impl Branches {
    /// Whether a follower has emptied its log since the last look, to go on at its leader's log start.
    pub(crate) fn has_begun_anew(&self, at: usize, key: Key, view: &PartitionView) -> bool {
        let has_jumped = self.replicas.get(&(at, key)).is_some_and(|before| view.log_end > before.log_end);
        has_jumped && view.log_start == view.log_end && !view.leads
    }

    pub(crate) fn look_at_replica(&mut self, at: usize, key: Key, view: &PartitionView) {
        self.reached.note_if(self.has_begun_anew(at, key, view), Branch::BegunAnew);
        let PartitionView { leads, leader_epoch: epoch, log_end, recovery_point, .. } = *view;
        let (newest, its_end) = *self.elected.entry(key).or_insert((epoch, Offset(-1)));
        let is_deposed = leads && epoch < newest;
        let before = self.replicas.insert((at, key), Replica { leads, is_deposed, epoch, log_end, recovery_point });
        let known = self.high_watermarks.entry(key).or_insert(Offset::ZERO);
        let committed = std::mem::replace(known, (*known).max(view.high_watermark));
        let reached = &mut self.reached;
        if let Some(before) = before {
            reached.note_if(epoch.0 > before.epoch.0 + 1 && before.epoch.0 >= 0, Branch::EpochMissed);
            let is_shorter = log_end < before.log_end;
            reached.note_if(is_shorter && !leads, Branch::Cut);
        }
        let led_before = before.is_some_and(|before| before.leads && before.epoch == epoch);
        if leads && !led_before && epoch > newest {
            self.elected.insert(key, (epoch, log_end));
            reached.note_if(view.high_watermark < committed, Branch::StaleWatermarkLeads);
            reached.note_if(its_end == log_end, Branch::EpochWithoutRecords);
        }
        reached.note_if(is_deposed && !before.is_some_and(|before| before.is_deposed), Branch::DeposedLeads);
    }

    /// A machine's node has ended, together with what was in memory if `is_dark`.
    pub(crate) fn ended(&mut self, at: usize, is_dark: bool) {
        self.last_told.remove(&at);
        self.told.push_back(format!("node {} ends{}", at + 1, if is_dark { " with its power" } else { "" }));
        let of_node: Vec<Replica> =
            self.replicas.extract_if(.., |(node, _), _| *node == at).map(|(_, one)| one).collect();
        let has_tail = of_node.iter().any(|replica| replica.leads && replica.recovery_point < replica.log_end);
        self.reached.note_if(is_dark && has_tail, Branch::TailLost);
        if let Some(controller) = self.controllers.get_mut(&at) {
            controller.has_restarted = true;
        }
    }

    /// The last changes of the quorum, a line each.
    pub(crate) fn quorum_told(&self) -> String {
        self.told.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }

    fn tell_quorum(&mut self, at: usize, quorum: &raft_runtime::Status) {
        let now = (quorum.epoch, quorum.leader, quorum.high_watermark);
        if self.last_told.insert(at, now) == Some(now) {
            return;
        }
        let ends: Vec<i64> = quorum.voters.iter().map(|voter| voter.log_end_offset.0).collect();
        let (epoch, leader, high_watermark) = now;
        let node = at + 1;
        self.told.push_back(format!(
            "node {node}: epoch {epoch}, leader {leader}, committed {high_watermark}, ends {ends:?}"
        ));
        if self.told.len() > TOLD_MAX {
            self.told.pop_front();
        }
    }

    pub(crate) fn look_at_quorum(&mut self, at: usize, quorum: &raft_runtime::Status) {
        self.tell_quorum(at, quorum);
        let node = NodeId(i32::try_from(at + 1).unwrap_or(0));
        let leads = quorum.leader == node;
        let Some(before) = self.controllers.get_mut(&at) else {
            let voters = quorum.voters.iter().map(|voter| (voter.node, voter.directory_id)).collect();
            self.controllers.insert(at, Controller { epoch: quorum.epoch, leads, voters, has_restarted: false });
            return;
        };
        if std::mem::take(&mut before.has_restarted) {
            self.reached.note_if(before.leads && before.epoch == quorum.epoch, Branch::ControllerRestarted);
        } else {
            self.reached.note_if(before.leads && !leads, Branch::ControllerResigned);
        }
        (before.epoch, before.leads) = (quorum.epoch, leads);
        let is_same = before.voters.len() == quorum.voters.len()
            && before
                .voters
                .iter()
                .zip(&quorum.voters)
                .all(|(known, voter)| *known == (voter.node, voter.directory_id));
        if !is_same {
            let voters: Vec<_> = quorum.voters.iter().map(|voter| (voter.node, voter.directory_id)).collect();
            let has_joined = voters.iter().any(|voter| !before.voters.contains(voter));
            let has_left =
                before.voters.iter().any(|(voter, _)| *voter == node && !voters.iter().any(|new| new.0 == node));
            self.reached.note_if(has_joined && leads, Branch::VoterJoined);
            self.reached.note_if(has_left && leads, Branch::LeaderRemoved);
            before.voters = voters;
        }
    }

    pub(crate) fn look_at_metadata(&mut self, at: usize, image: Arc<MetadataImage>) {
        if self.images.get(&at).is_some_and(|known| Arc::ptr_eq(known, &image)) {
            return;
        }
        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                let key = (topic.id(), index);
                let Some(before) = self.partitions.get(&key) else {
                    self.partitions.insert(key, partition.clone());
                    continue;
                };
                if before.partition_epoch >= partition.partition_epoch {
                    continue;
                }
                let reached = &mut self.reached;
                let is_new = |nodes: &[NodeId], old: &[NodeId]| nodes.iter().any(|node| !old.contains(node));
                reached.note_if(is_new(&partition.isr, &before.isr), Branch::Joined);
                reached.note_if(is_new(&before.isr, &partition.isr), Branch::Left);
                reached.note_if(is_new(&partition.elr, &before.elr), Branch::Eligible);
                let leads = partition.leader != before.leader && before.elr.contains(&partition.leader);
                reached.note_if(leads, Branch::EligibleLeads);
                self.partitions.insert(key, partition.clone());
            }
        }
        self.images.insert(at, image);
    }
}
