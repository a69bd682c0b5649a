//! Counts how often a simulation run hits scenarios that have caused data loss in other systems. If a scenario never
//! occurs, the simulation proves nothing about it.
//!
//! Scenarios are detected without instrumenting the nodes, from the partition and quorum state that they report after
//! each simulation step.

use crate::partition_keys::partition_key;
use metadata::{MetadataImage, PartitionRegistration};
use server::PartitionView;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::{LeaderEpoch, NodeId, Offset, TopicIdPartition, Uuid};

/// A risky scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RiskyScenario {
    /// A replica with a stale high watermark is elected leader.
    StaleHighWatermarkLeader,
    /// A replica's leader epoch increases by more than one, so the replica has skipped an epoch.
    ReplicaMissedLeaderEpoch,
    /// A leader is elected after an epoch in which nothing was written.
    EpochWithoutRecords,
    /// A node still acts as leader after another has been elected.
    ZombieLeader,
    /// A follower truncates its log.
    FollowerTruncated,
    /// A replica joins the ISR.
    IsrExpanded,
    /// A replica leaves the ISR.
    IsrShrunk,
    /// The controller rejects an ISR change.
    IsrChangeRejected,
    /// A replica is added to the eligible leader replicas (ELR, KIP-966) because the partition's ISR is smaller than
    /// `min.insync.replicas`.
    Eligible,
    /// An ELR member is elected leader.
    ElrMemberElected,
    /// A leader with records that are not yet on disk loses power.
    UnsyncedTailLost,
    /// A follower truncates its log fully and restarts at the leader's log start offset.
    FollowerFullyTruncated,
    /// A node truncates its metadata log.
    MetadataLogTruncated,
    /// The active controller's process exits, and restarts before the quorum has moved to a new epoch.
    ControllerRestarted,
    /// The active controller resigns while its node keeps running.
    ControllerResigned,
    /// The active controller is removed from the voter set.
    ActiveControllerRemoved,
    /// A node becomes a voter.
    VoterJoined,
    /// A newly elected coordinator or leader rejects a request because it is not ready yet.
    NewLeaderNotReady,
}

/// All scenarios, in declaration order.
pub const ALL_SCENARIOS: [RiskyScenario; 18] = [
    RiskyScenario::StaleHighWatermarkLeader,
    RiskyScenario::ReplicaMissedLeaderEpoch,
    RiskyScenario::EpochWithoutRecords,
    RiskyScenario::ZombieLeader,
    RiskyScenario::FollowerTruncated,
    RiskyScenario::IsrExpanded,
    RiskyScenario::IsrShrunk,
    RiskyScenario::IsrChangeRejected,
    RiskyScenario::Eligible,
    RiskyScenario::ElrMemberElected,
    RiskyScenario::UnsyncedTailLost,
    RiskyScenario::FollowerFullyTruncated,
    RiskyScenario::MetadataLogTruncated,
    RiskyScenario::ControllerRestarted,
    RiskyScenario::ControllerResigned,
    RiskyScenario::ActiveControllerRemoved,
    RiskyScenario::VoterJoined,
    RiskyScenario::NewLeaderNotReady,
];

/// The number of occurrences of each scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScenarioCounts([u64; ALL_SCENARIOS.len()]);

impl ScenarioCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &ScenarioCounts) {
        self.0
            .iter_mut()
            .zip(other.0)
            .for_each(|(sum, more)| *sum += more);
    }

    /// Returns how often a scenario occurred.
    #[must_use]
    pub fn count(&self, branch: RiskyScenario) -> u64 {
        self.0[branch as usize]
    }

    pub(crate) fn record(&mut self, branch: RiskyScenario) {
        self.0[branch as usize] += 1;
    }

    pub(crate) fn record_if(&mut self, is_so: bool, branch: RiskyScenario) {
        if is_so {
            self.record(branch);
        }
    }
}

/// The last observed state of a replica.
#[derive(Clone, Copy, Debug)]
struct ObservedReplica {
    is_leader: bool,
    /// Whether the replica still acts as leader after another has been elected.
    is_zombie_leader: bool,
    epoch: LeaderEpoch,
    high_watermark: Offset,
    log_end: Offset,
    synced_offset: Offset,
}

/// The quorum state last reported by one node.
#[derive(Clone, Debug, Default)]
struct ObservedController {
    epoch: LeaderEpoch,
    is_leader: bool,
    voters: Vec<(NodeId, Uuid)>,
    has_restarted: bool,
}

/// The maximum number of quorum changes printed when a run fails.
const MAX_QUORUM_LOG_LINES: usize = 80;

/// Detects risky situations ([`RiskyScenario`]), such as a zombie leader, by comparing each node's state with its
/// previous state.
#[derive(Debug, Default)]
pub(crate) struct ScenarioDetector {
    pub(crate) counts: ScenarioCounts,
    replicas: BTreeMap<(usize, TopicIdPartition), ObservedReplica>,
    /// The latest leader epoch of each partition, and the leader's log end offset when it was elected.
    latest_elections: BTreeMap<TopicIdPartition, (LeaderEpoch, Offset)>,
    high_watermarks: BTreeMap<TopicIdPartition, Offset>,
    controllers: BTreeMap<usize, ObservedController>,
    partitions: BTreeMap<TopicIdPartition, PartitionRegistration>,
    /// The last inspected metadata image of each node.
    images: BTreeMap<usize, Arc<MetadataImage>>,
    /// A log of changes to each node's view of the quorum.
    quorum_log: VecDeque<String>,
    last_quorum_states: BTreeMap<usize, (LeaderEpoch, NodeId, Offset)>,
}

impl ScenarioDetector {
    /// Returns whether a follower has discarded its whole log since the last check, in order to resume replication at
    /// the leader's log start offset.
    pub(crate) fn was_fully_truncated(
        &self,
        at: usize,
        key: TopicIdPartition,
        view: &PartitionView,
    ) -> bool {
        // An ordinary deletion never passes the high watermark.
        let has_jumped = self
            .replicas
            .get(&(at, key))
            .is_some_and(|before| view.log_start > before.high_watermark);
        has_jumped && view.log_start == view.log_end && !view.is_local_leader
    }

    pub(crate) fn observe_replica(
        &mut self,
        at: usize,
        key: TopicIdPartition,
        view: &PartitionView,
    ) {
        self.counts.record_if(
            self.was_fully_truncated(at, key, view),
            RiskyScenario::FollowerFullyTruncated,
        );
        let PartitionView {
            is_local_leader: is_leader,
            leader_epoch: epoch,
            log_end,
            synced_offset,
            ..
        } = *view;
        let (newest, its_end) = *self
            .latest_elections
            .entry(key)
            .or_insert((epoch, Offset(-1)));
        let is_zombie_leader = is_leader && epoch < newest;
        let high_watermark = view.high_watermark;
        let observed = ObservedReplica {
            is_leader,
            is_zombie_leader,
            epoch,
            high_watermark,
            log_end,
            synced_offset,
        };
        let before = self.replicas.insert((at, key), observed);
        let known = self.high_watermarks.entry(key).or_insert(Offset::ZERO);
        let committed = std::mem::replace(known, (*known).max(view.high_watermark));
        let reached = &mut self.counts;
        if let Some(before) = before {
            reached.record_if(
                epoch.0 > before.epoch.0 + 1 && before.epoch.0 >= 0,
                RiskyScenario::ReplicaMissedLeaderEpoch,
            );
            let is_shorter = log_end < before.log_end;
            reached.record_if(is_shorter && !is_leader, RiskyScenario::FollowerTruncated);
        }
        let led_before = before.is_some_and(|before| before.is_leader && before.epoch == epoch);
        if is_leader && !led_before && epoch > newest {
            self.latest_elections.insert(key, (epoch, log_end));
            reached.record_if(
                view.high_watermark < committed,
                RiskyScenario::StaleHighWatermarkLeader,
            );
            reached.record_if(its_end == log_end, RiskyScenario::EpochWithoutRecords);
        }
        reached.record_if(
            is_zombie_leader && !before.is_some_and(|before| before.is_zombie_leader),
            RiskyScenario::ZombieLeader,
        );
    }

    /// Records that a machine's node has exited. `is_dark` means that the machine lost power, and with it the contents
    /// of its page cache.
    pub(crate) fn on_node_exit(&mut self, at: usize, is_dark: bool) {
        self.last_quorum_states.remove(&at);
        self.quorum_log.push_back(format!(
            "node {} exited{}",
            at + 1,
            if is_dark { " (power loss)" } else { "" }
        ));
        let of_node: Vec<ObservedReplica> = self
            .replicas
            .extract_if(.., |(node, _), _| *node == at)
            .map(|(_, one)| one)
            .collect();
        let has_tail = of_node
            .iter()
            .any(|replica| replica.is_leader && replica.synced_offset < replica.log_end);
        self.counts
            .record_if(is_dark && has_tail, RiskyScenario::UnsyncedTailLost);
        if let Some(controller) = self.controllers.get_mut(&at) {
            controller.has_restarted = true;
        }
    }

    /// Returns the most recent quorum changes, one per line.
    pub(crate) fn format_quorum_log(&self) -> String {
        self.quorum_log
            .iter()
            .flat_map(|line| [line.as_str(), "\n"])
            .collect()
    }

    fn log_quorum_change(&mut self, at: usize, quorum: &raft_runtime::QuorumStatus) {
        let now = (quorum.epoch, quorum.leader, quorum.high_watermark);
        if self.last_quorum_states.insert(at, now) == Some(now) {
            return;
        }
        let ends: Vec<i64> = quorum
            .voters
            .iter()
            .map(|voter| voter.log_end_offset.0)
            .collect();
        let (epoch, leader, high_watermark) = now;
        let node = at + 1;
        self.quorum_log.push_back(format!(
            "node {node}: epoch {epoch}, leader {leader}, committed {high_watermark}, ends {ends:?}"
        ));
        if self.quorum_log.len() > MAX_QUORUM_LOG_LINES {
            self.quorum_log.pop_front();
        }
    }

    pub(crate) fn observe_quorum(&mut self, at: usize, quorum: &raft_runtime::QuorumStatus) {
        self.log_quorum_change(at, quorum);
        let node = NodeId(i32::try_from(at + 1).unwrap_or(0));
        let is_leader = quorum.leader == node;
        let Some(before) = self.controllers.get_mut(&at) else {
            let voters = quorum
                .voters
                .iter()
                .map(|voter| (voter.node, voter.directory_id))
                .collect();
            self.controllers.insert(
                at,
                ObservedController {
                    epoch: quorum.epoch,
                    is_leader,
                    voters,
                    has_restarted: false,
                },
            );
            return;
        };
        if std::mem::take(&mut before.has_restarted) {
            self.counts.record_if(
                before.is_leader && before.epoch == quorum.epoch,
                RiskyScenario::ControllerRestarted,
            );
        } else {
            self.counts.record_if(
                before.is_leader && !is_leader,
                RiskyScenario::ControllerResigned,
            );
        }
        (before.epoch, before.is_leader) = (quorum.epoch, is_leader);
        let is_same = before.voters.len() == quorum.voters.len()
            && before
                .voters
                .iter()
                .zip(&quorum.voters)
                .all(|(known, voter)| *known == (voter.node, voter.directory_id));
        if !is_same {
            let voters: Vec<_> = quorum
                .voters
                .iter()
                .map(|voter| (voter.node, voter.directory_id))
                .collect();
            let has_joined = voters.iter().any(|voter| !before.voters.contains(voter));
            let has_left = before
                .voters
                .iter()
                .any(|(voter, _)| *voter == node && !voters.iter().any(|new| new.0 == node));
            self.counts
                .record_if(has_joined && is_leader, RiskyScenario::VoterJoined);
            self.counts.record_if(
                has_left && is_leader,
                RiskyScenario::ActiveControllerRemoved,
            );
            before.voters = voters;
        }
    }

    pub(crate) fn observe_metadata(&mut self, at: usize, image: Arc<MetadataImage>) {
        if self
            .images
            .get(&at)
            .is_some_and(|known| Arc::ptr_eq(known, &image))
        {
            return;
        }
        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                let key = partition_key(topic.id(), index);
                let Some(before) = self.partitions.get(&key) else {
                    self.partitions.insert(key, partition.clone());
                    continue;
                };
                if before.partition_epoch >= partition.partition_epoch {
                    continue;
                }
                let reached = &mut self.counts;
                let is_new =
                    |nodes: &[NodeId], old: &[NodeId]| nodes.iter().any(|node| !old.contains(node));
                reached.record_if(
                    is_new(&partition.isr, &before.isr),
                    RiskyScenario::IsrExpanded,
                );
                reached.record_if(
                    is_new(&before.isr, &partition.isr),
                    RiskyScenario::IsrShrunk,
                );
                reached.record_if(is_new(&partition.elr, &before.elr), RiskyScenario::Eligible);
                let leads =
                    partition.leader != before.leader && before.elr.contains(&partition.leader);
                reached.record_if(leads, RiskyScenario::ElrMemberElected);
                self.partitions.insert(key, partition.clone());
            }
        }
        self.images.insert(at, image);
    }
}
