//! Computes partition changes. One function decides the leader, ISR and reassignment state for requests from brokers,
//! clients and the controller itself, so the same rules apply to all.
//!
//! A leader is in sync and online. The last ISR member stays in the ISR when it goes offline, because only it has all
//! committed records. The leader epoch is bumped for each new leader, and when a reassignment completes or drops a
//! replica, because the set of followers changes.
//!
//! With eligible leader replicas (KIP-966), the ISR can become empty. Nothing is committed while the ISR is below
//! `min.insync.replicas`, so replicas that leave from then on still have all committed records and may lead again.
//!
//! A replica's transitions:
//!
//! - Into the ISR: the leader adds it with AlterPartition, or it is elected from outside the ISR.
//! - Out of the ISR: the leader removes it, it goes offline, it reports damage, it is slow, or a reassignment
//!   removes it.
//! - Into the eligible leader replicas: it leaves an ISR that is then below the minimum.
//! - Out of the eligible leader replicas: it rejoins the ISR, the ISR reaches the minimum, its broker had an unclean
//!   shutdown without `fsync` durability, it reports damage, or a reassignment removes it.

use metadata::{DemotionReason, PartitionRegistration};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use std::collections::BTreeMap;
use types::{LeaderEpoch, NodeId, Uuid};

// The leader recovery states (KIP-704).
pub(crate) const LEADER_RECOVERED: i8 = 0;
const LEADER_RECOVERING: i8 = 1;
/// The value of `PartitionChangeRecord`'s leader recovery state that means that the state is unchanged.
const NO_RECOVERY_STATE_CHANGE: i8 = -1;

/// The type of leader election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LeaderElectionType {
    /// Keep the current leader, or elect the first replica that can lead.
    #[default]
    Online,
    /// Elect the first replica, if it can lead.
    Preferred,
    /// Elect an out-of-sync replica if no other can lead. It may lack committed records.
    Unclean,
}

/// How a leader is chosen if no member of the ISR or of the eligible leader replicas can lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LastResort {
    /// As in Kafka, elect the last known leader, or the first available replica in an unclean election.
    #[default]
    ByMetadata,
    /// Elect no leader yet. Unclean recovery compares the replicas' logs first.
    Deferred,
    /// Elect this replica, which unclean recovery has chosen.
    Elect(NodeId),
}

/// The replicas of a partition under reassignment, each with its log directory (KIP-455).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReassignmentReplicas {
    pub(crate) all_replicas: Vec<(NodeId, Uuid)>,
    pub(crate) adding: Vec<NodeId>,
    pub(crate) removing: Vec<NodeId>,
}

/// A requested partition change. `None` fields are left unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionChangeSpec {
    pub(crate) isr: Option<Vec<NodeId>>,
    /// Replicas that leave the ISR, because they went offline or are slow.
    pub(crate) offline: Vec<NodeId>,
    /// Replicas that may have lost committed records and are no longer eligible to lead.
    pub(crate) unclean_shutdown_replicas: Vec<NodeId>,
    /// The topic's `min.insync.replicas`, if eligible leader replicas are enabled.
    pub(crate) min_isr: Option<usize>,
    pub(crate) replicas: Option<ReassignmentReplicas>,
    pub(crate) elect: LeaderElectionType,
    pub(crate) last_resort: LastResort,
    /// A replica that is known to lack committed records. It leaves the ISR even if it is the last member, and is
    /// neither eligible to lead nor remembered as the last known leader.
    pub(crate) damaged: Option<NodeId>,
    /// Replicas that send log reports. From the eligible leader replicas, only unclean recovery elects one of them,
    /// because it may have crashed.
    pub(crate) reporting_replicas: Vec<NodeId>,
    /// Whether to bump the leader epoch even if the leader does not change.
    pub(crate) starts_new_epoch: bool,
    /// The demoted replicas. Such a replica leads only if no eligible replica has a lesser reason, or none.
    pub(crate) demoted: BTreeMap<NodeId, DemotionReason>,
}

/// Applies a requested change. Returns the new partition state and the change record (without topic ID and partition
/// index), or `None` if nothing changes. `can_lead` returns whether a replica's broker and log directory are online.
pub(crate) fn compute_partition_change(
    partition: &PartitionRegistration,
    spec: PartitionChangeSpec,
    can_lead: impl Fn(NodeId) -> bool,
) -> Option<(PartitionRegistration, PartitionChangeRecord)> {
    let mut next = partition.clone();
    update_isr(&mut next, &spec);
    if let Some(replicas) = &spec.replicas {
        set_replicas(&mut next, replicas);
    }
    let completes_reassignment = try_complete_reassignment(&mut next, &can_lead);

    update_elr(
        partition,
        &mut next,
        spec.min_isr,
        &spec.unclean_shutdown_replicas,
    );
    // `update_elr` adds the replicas that have left the ISR, but a damaged one lacks committed records.
    next.elr.retain(|node| Some(*node) != spec.damaged);

    update_leader(partition, &mut next, &spec, &can_lead);
    update_last_known_elr(partition, &mut next, &spec);

    // Completing a reassignment or dropping a replica changes the set of followers, even if the leader stays.
    let is_new_epoch =
        completes_reassignment || drops_replica(partition, &next) || spec.starts_new_epoch;
    let record = change_record(partition, &next, is_new_epoch);
    // Every field's default means "unchanged".
    if record == PartitionChangeRecord::default() {
        return None;
    }

    next.partition_epoch = next.partition_epoch.saturating_add(1);
    if record.leader != NO_LEADER_CHANGE {
        next.leader_epoch = LeaderEpoch(next.leader_epoch.0.saturating_add(1));
    }
    Some((next, record))
}

fn drops_replica(before: &PartitionRegistration, next: &PartitionRegistration) -> bool {
    before
        .replicas
        .iter()
        .any(|node| !next.replicas.contains(node))
}

/// Sets the requested ISR, and removes the offline and the damaged replicas from it.
fn update_isr(next: &mut PartitionRegistration, spec: &PartitionChangeSpec) {
    if let Some(isr) = &spec.isr {
        next.isr.clone_from(isr);
        // Mark the leader as recovered (KIP-704). A leader requests an ISR change only after it has finished recovering
        // from any unclean election.
        next.leader_recovery_state = LEADER_RECOVERED;
    }

    // Without eligible leader replicas, only the ISR can tell which offline replicas have all committed records.
    let has_online_member = next.isr.iter().any(|node| !spec.offline.contains(node));
    let may_become_empty = spec.min_isr.is_some();
    if has_online_member || may_become_empty {
        next.isr.retain(|node| !spec.offline.contains(node));
    }

    next.isr.retain(|node| Some(*node) != spec.damaged);
}

/// Replaces the replicas, their log directories and the reassignment state.
fn set_replicas(next: &mut PartitionRegistration, replicas: &ReassignmentReplicas) {
    let (nodes, directories) = replicas.all_replicas.iter().copied().unzip();
    next.replicas = nodes;
    next.adding.clone_from(&replicas.adding);
    next.removing.clone_from(&replicas.removing);

    // Before `metadata.version` 3.7-IV2, log directories are not recorded.
    if !next.directories.is_empty() {
        next.directories = directories;
    }
}

/// Completes the reassignment in progress if enough online replicas are in sync. Returns whether it did.
fn try_complete_reassignment(
    next: &mut PartitionRegistration,
    can_lead: impl Fn(NodeId) -> bool,
) -> bool {
    let is_reassigning = !next.adding.is_empty() || !next.removing.is_empty();
    if !is_reassigning || !next.isr.iter().any(|node| can_lead(*node)) {
        return false;
    }

    // An offline replica stays in the ISR until the sweep reaches this partition. It must not count as in sync here,
    // because completing the reassignment would drop the online replicas, or the first that will return.
    next.isr.retain(|node| can_lead(*node));
    end_reassignment(next)
}

/// Keeps or elects a leader, and clears the eligible leader replicas if the ISR is then large enough to commit.
fn update_leader(
    before: &PartitionRegistration,
    next: &mut PartitionRegistration,
    spec: &PartitionChangeSpec,
    can_lead: impl Fn(NodeId) -> bool,
) {
    let has_isr = !next.isr.is_empty();
    let may_be_elected = |node: NodeId| {
        // An eligible leader replica may have crashed. If its broker reports its log, only unclean recovery may
        // elect it.
        let awaits_recovery = !has_isr
            && spec.reporting_replicas.contains(&node)
            && spec.last_resort != LastResort::Elect(node);
        can_lead(node) && !awaits_recovery
    };
    elect(next, spec, may_be_elected);

    // A leader from the ELR may be enough to commit again, and the other members then fall behind.
    if let Some(min_isr) = spec.min_isr
        && has_min_isr(next, min_isr)
    {
        next.elr.clear();
    }

    let has_new_leader = next.leader != NodeId::NONE && next.leader != before.leader;
    if has_new_leader {
        assert_valid_election(before, next, spec.isr.as_deref());
    }
}

/// Remembers the last leader of a partition that becomes leaderless, and forgets damaged and removed replicas.
fn update_last_known_elr(
    before: &PartitionRegistration,
    next: &mut PartitionRegistration,
    spec: &PartitionChangeSpec,
) {
    let loses_leader = next.leader == NodeId::NONE && before.leader != NodeId::NONE;
    if spec.min_isr.is_some() && loses_leader {
        next.last_known_elr = vec![before.leader];
    }

    next.last_known_elr
        .retain(|node| Some(*node) != spec.damaged && next.replicas.contains(node));
}

/// Checks the election of `next.leader`. `requested_isr` is the ISR that the previous leader has asked for, if any.
fn assert_valid_election(
    before: &PartitionRegistration,
    next: &PartitionRegistration,
    requested_isr: Option<&[NodeId]>,
) {
    let leader = next.leader;
    assert!(
        next.isr.contains(&leader),
        "leader {leader} is not in the ISR {:?}",
        next.isr
    );

    let was_eligible = requested_isr.unwrap_or(&before.isr).contains(&leader)
        || before.isr.contains(&leader)
        || before.elr.contains(&leader);
    assert!(
        was_eligible || next.leader_recovery_state == LEADER_RECOVERING,
        "leader {leader} was neither in sync nor eligible, but its election is not marked as unclean"
    );
}

/// Returns whether `change` elects a leader that may lack committed records of the partition `before`.
pub(crate) fn is_unclean_election(
    before: &PartitionRegistration,
    change: &PartitionChangeRecord,
) -> bool {
    let elects_leader = change.leader >= 0;
    let leader = NodeId(change.leader);
    let was_eligible = before.isr.contains(&leader) || before.elr.contains(&leader);

    // A replica that joins the ISR and becomes the leader in one change is not recovering.
    let recovery_state = match change.leader_recovery_state {
        NO_RECOVERY_STATE_CHANGE => before.leader_recovery_state,
        changed => changed,
    };

    elects_leader && !was_eligible && recovery_state == LEADER_RECOVERING
}

/// The value of `PartitionChangeRecord`'s leader field that means that the leader and the leader epoch are unchanged.
const NO_LEADER_CHANGE: i32 = -2;

/// Completes a reassignment once all replicas being added are in sync, and drops the replicas being removed. As in
/// Kafka, a reassignment that lowers the replication factor also waits until all remaining replicas are in sync.
/// Returns whether this call completed the reassignment.
fn end_reassignment(next: &mut PartitionRegistration) -> bool {
    let awaits_replica = next
        .replicas
        .iter()
        .any(|node| next.reassignment_awaits(*node) && !next.isr.contains(node));
    let keeps_isr_member = next.isr.iter().any(|node| !next.removing.contains(node));
    if awaits_replica || !keeps_isr_member {
        return false;
    }

    let removing = std::mem::take(&mut next.removing);
    next.adding.clear();

    // The directories are in the order of the replicas.
    let mut is_retained = next.replicas.iter().map(|node| !removing.contains(node));
    next.directories
        .retain(|_| is_retained.next().unwrap_or(true));
    next.replicas.retain(|node| !removing.contains(node));
    next.isr.retain(|node| !removing.contains(node));
    true
}

/// Updates the eligible leader replicas: those that have left the ISR since it fell below `min.insync.replicas`, and so
/// have all committed records.
fn update_elr(
    before: &PartitionRegistration,
    next: &mut PartitionRegistration,
    min_isr: Option<usize>,
    unclean_shutdown_replicas: &[NodeId],
) {
    let Some(min_isr) = min_isr else {
        // The eligible leader replicas (ELR) feature is disabled. Keep any ELR entries from when it was enabled as long
        // as the ISR is empty, because they are still needed to elect a leader.
        if !next.isr.is_empty() {
            next.elr.clear();
            next.last_known_elr.clear();
        }
        return;
    };

    if has_min_isr(next, min_isr) {
        next.elr.clear();
        return;
    }

    let mut elr = [before.elr.as_slice(), before.isr.as_slice()].concat();
    elr.retain(|node| next.replicas.contains(node) && !next.isr.contains(node));
    elr.retain(|node| !unclean_shutdown_replicas.contains(node));
    elr.sort_unstable();
    elr.dedup();
    next.elr = elr;
}

/// Returns whether the ISR is large enough to commit records. See [`PartitionRegistration::min_isr_cap`].
fn has_min_isr(partition: &PartitionRegistration, min_isr: usize) -> bool {
    partition.isr.len() >= min_isr.min(partition.original_replication_factor())
}

/// Sets the leader, or [`NodeId::NONE`] if no replica may lead. A leader from outside the ISR becomes its only member.
fn elect(
    next: &mut PartitionRegistration,
    spec: &PartitionChangeSpec,
    can_lead: impl Fn(NodeId) -> bool,
) {
    if let Some(leader) = find_clean_leader(next, spec, &can_lead) {
        if next.isr.is_empty() {
            // The leader comes from the eligible leader replicas.
            next.isr = vec![leader];
            next.elr.retain(|node| *node != leader);
        }
        next.leader = leader;
        next.last_known_elr.clear();
        return;
    }

    // None of the online replicas is known to have all committed records.
    next.leader = match spec.last_resort {
        LastResort::ByMetadata => {
            find_unclean_leader(next, spec.elect, &can_lead).unwrap_or(NodeId::NONE)
        }
        LastResort::Deferred => NodeId::NONE,
        LastResort::Elect(node) => node,
    };
    if next.leader != NodeId::NONE {
        next.isr = vec![next.leader];
        next.elr.clear();
        next.last_known_elr.clear();
        // This state marks the election as unclean (KIP-704).
        next.leader_recovery_state = LEADER_RECOVERING;
    }
}

/// Chooses a leader among the least demoted online members of the ISR, or of the ELR if the ISR is empty. The preferred
/// replica wins a preferred election. Otherwise the current leader stays, or else the first in the assignment wins.
fn find_clean_leader(
    partition: &PartitionRegistration,
    spec: &PartitionChangeSpec,
    can_lead: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let members = if partition.isr.is_empty() {
        &partition.elr
    } else {
        &partition.isr
    };
    let mut candidates = partition.replicas.clone();
    candidates.retain(|node| members.contains(node) && can_lead(*node));

    // `None`, which stands for a replica that is not demoted, is less than any reason.
    let least_demotion = candidates
        .iter()
        .map(|node| spec.demoted.get(node))
        .min()
        .flatten();
    candidates.retain(|node| spec.demoted.get(node) == least_demotion);

    if spec.elect == LeaderElectionType::Preferred
        && let Some(preferred) = partition.replicas.first()
        && candidates.contains(preferred)
    {
        return Some(*preferred);
    }

    // The leader is checked by itself, because the change may have removed it from the replicas.
    let leader = partition.leader;
    if members.contains(&leader) && can_lead(leader) && spec.demoted.get(&leader) == least_demotion
    {
        return Some(leader);
    }
    candidates.first().copied()
}

/// Chooses a leader that may lack committed records, by Kafka's rules.
fn find_unclean_leader(
    partition: &PartitionRegistration,
    election: LeaderElectionType,
    can_lead: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    // If both the ISR and the ELR are empty, prefer the last known leader, which probably has the most records.
    if partition.isr.is_empty()
        && partition.elr.is_empty()
        && let Some(last_leader) = partition.last_known_elr.first()
        && can_lead(*last_leader)
    {
        return Some(*last_leader);
    }

    if election != LeaderElectionType::Unclean {
        return None;
    }
    partition
        .replicas
        .iter()
        .copied()
        .find(|node| can_lead(*node))
}

/// Returns the record with the fields that differ between two states. With `is_new_epoch`, it restates an unchanged
/// leader, which bumps the leader epoch.
fn change_record(
    before: &PartitionRegistration,
    next: &PartitionRegistration,
    is_new_epoch: bool,
) -> PartitionChangeRecord {
    let mut record = PartitionChangeRecord {
        isr: changed_nodes(&before.isr, &next.isr),
        leader: NO_LEADER_CHANGE,
        replicas: changed_nodes(&before.replicas, &next.replicas),
        removing_replicas: changed_nodes(&before.removing, &next.removing),
        adding_replicas: changed_nodes(&before.adding, &next.adding),
        leader_recovery_state: NO_RECOVERY_STATE_CHANGE,
        directories: None,
        eligible_leader_replicas: changed_nodes(&before.elr, &next.elr),
        last_known_elr: changed_nodes(&before.last_known_elr, &next.last_known_elr),
        ..PartitionChangeRecord::default()
    };

    if next.leader != before.leader || is_new_epoch {
        record.leader = next.leader.0;
    }
    if next.leader_recovery_state != before.leader_recovery_state {
        record.leader_recovery_state = next.leader_recovery_state;
    }
    if next.directories != before.directories {
        record.directories = Some(next.directories.clone());
    }

    record
}

/// Returns the IDs of `next`, or `None` if the list has not changed.
fn changed_nodes(before: &[NodeId], next: &[NodeId]) -> Option<Vec<i32>> {
    if before == next {
        return None;
    }
    Some(next.iter().map(|node| node.0).collect())
}

#[cfg(test)]
mod tests {
    use super::{
        LeaderElectionType, PartitionChangeSpec, ReassignmentReplicas, compute_partition_change,
        is_unclean_election,
    };
    use metadata::PartitionRegistration;
    use types::{LeaderEpoch, NodeId, Uuid};

    fn nodes(ids: &[i32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn partition(replicas: &[i32], isr: &[i32], leader: i32) -> PartitionRegistration {
        PartitionRegistration {
            replicas: nodes(replicas),
            directories: replicas.iter().map(|id| Uuid(*id as u128)).collect(),
            isr: nodes(isr),
            removing: vec![],
            adding: vec![],
            elr: vec![],
            last_known_elr: vec![],
            leader: NodeId(leader),
            leader_recovery_state: 0,
            leader_epoch: LeaderEpoch(4),
            partition_epoch: 7,
        }
    }

    #[test]
    fn leader_epoch_is_bumped_by_leader_change_but_not_by_isr_shrink() {
        let before = partition(&[3, 1, 2], &[1, 2, 3], 1);
        let spec = |node| PartitionChangeSpec {
            offline: nodes(&[node]),
            ..PartitionChangeSpec::default()
        };
        let (next, record) =
            compute_partition_change(&before, spec(2), |node| node != NodeId(2)).unwrap();
        assert_eq!((record.isr, record.leader), (Some(vec![1, 3]), -2));
        assert_eq!(
            (next.leader_epoch, next.partition_epoch),
            (LeaderEpoch(4), 8)
        );
        let (next, record) =
            compute_partition_change(&before, spec(1), |node| node != NodeId(1)).unwrap();
        assert_eq!(
            record.leader, 3,
            "the leader should be the first eligible replica, not the first ISR member"
        );
        assert_eq!(next.leader_epoch, LeaderEpoch(5));
        assert_eq!(
            compute_partition_change(&before, PartitionChangeSpec::default(), |_| true),
            None
        );
    }

    #[test]
    fn last_isr_member_stays_in_isr_when_it_goes_offline() {
        let before = partition(&[1, 2], &[1], 1);
        let spec = || PartitionChangeSpec {
            offline: nodes(&[1]),
            ..PartitionChangeSpec::default()
        };
        let (next, record) =
            compute_partition_change(&before, spec(), |node| node == NodeId(2)).unwrap();
        assert_eq!(
            (record.isr, record.leader, next.leader),
            (None, -1, NodeId::NONE)
        );
        let unclean = PartitionChangeSpec {
            elect: LeaderElectionType::Unclean,
            ..spec()
        };
        let (next, record) =
            compute_partition_change(&before, unclean, |node| node == NodeId(2)).unwrap();
        assert_eq!(
            (next.leader, next.isr, record.leader_recovery_state),
            (NodeId(2), nodes(&[2]), 1)
        );
    }

    /// Two replicas with `min.insync.replicas=3` are moving to brokers 3 and 4, of which only 3 has caught up.
    #[test]
    fn replicas_being_added_do_not_raise_the_minimum_isr() {
        let moving = PartitionRegistration {
            adding: nodes(&[3, 4]),
            removing: nodes(&[1, 2]),
            ..partition(&[3, 4, 1, 2], &[1, 2, 3], 1)
        };
        let lose = |before: &PartitionRegistration, node: i32| {
            let spec = PartitionChangeSpec {
                offline: nodes(&[node]),
                min_isr: Some(3),
                ..PartitionChangeSpec::default()
            };
            compute_partition_change(before, spec, |other| other.0 != node)
                .unwrap()
                .0
        };

        let committing = lose(&moving, 3);
        assert_eq!((committing.min_isr_cap(), &committing.elr), (2, &vec![]));

        let stopped = lose(&committing, 2);
        assert_eq!(stopped.elr, nodes(&[2]));

        let by_kafka_controller = PartitionRegistration {
            elr: nodes(&[3]),
            ..committing
        };
        assert_eq!(
            by_kafka_controller.min_isr_cap(),
            4,
            "the leader should not commit past an eligible replica"
        );
    }

    #[test]
    fn elr_is_cleared_if_its_elected_member_can_commit_alone() {
        let offline = PartitionRegistration {
            elr: nodes(&[1, 2]),
            ..partition(&[1, 2], &[], -1)
        };
        let spec = PartitionChangeSpec {
            min_isr: Some(1),
            ..PartitionChangeSpec::default()
        };

        let (next, _) = compute_partition_change(&offline, spec, |node| node.0 == 1).unwrap();
        assert_eq!((next.leader, next.elr), (NodeId(1), vec![]));
    }

    /// The expected states are those observed in Kafka 4.4.0 with three replicas and `min.insync.replicas=2`.
    #[test]
    fn replica_leaving_isr_below_min_isr_stays_eligible_to_lead() {
        let offline = |node| PartitionChangeSpec {
            offline: nodes(&[node]),
            min_isr: Some(2),
            ..PartitionChangeSpec::default()
        };
        let (two, record) =
            compute_partition_change(&partition(&[1, 2, 3], &[1, 2, 3], 1), offline(3), |node| {
                node.0 < 3
            })
            .unwrap();
        assert_eq!(
            (record.isr, record.eligible_leader_replicas),
            (Some(vec![1, 2]), None)
        );
        let (one, record) = compute_partition_change(&two, offline(2), |node| node.0 < 2).unwrap();
        assert_eq!(
            (record.isr, record.eligible_leader_replicas),
            (Some(vec![1]), Some(vec![2]))
        );
        let (none, record) = compute_partition_change(&one, offline(1), |_| false).unwrap();
        assert_eq!(
            (record.isr, record.leader, record.last_known_elr),
            (Some(vec![]), -1, Some(vec![1]))
        );
        assert_eq!((&none.elr, &none.isr), (&nodes(&[1, 2]), &vec![]));

        let back = || PartitionChangeSpec {
            min_isr: Some(2),
            ..PartitionChangeSpec::default()
        };
        assert_eq!(
            compute_partition_change(&none, back(), |node| node == NodeId(3)),
            None,
            "a replica that left the ISR before it fell below the minimum should not lead"
        );
        let (led, record) =
            compute_partition_change(&none, back(), |node| node == NodeId(2)).unwrap();
        assert_eq!(
            (led.leader, led.isr, led.elr, led.last_known_elr),
            (NodeId(2), nodes(&[2]), nodes(&[1]), vec![])
        );
        assert_eq!(
            record.leader_recovery_state, -1,
            "the election should be clean"
        );

        // After all eligible leader replicas have had an unclean shutdown, only the last known leader may be elected,
        // and the election is marked as unclean.
        let lossy = |node| PartitionChangeSpec {
            unclean_shutdown_replicas: nodes(&[node]),
            ..back()
        };
        let (none, _) =
            compute_partition_change(&none, lossy(2), |node| node == NodeId(2)).unwrap();
        let (none, _) = compute_partition_change(&none, lossy(1), |_| false).unwrap();
        assert_eq!(
            compute_partition_change(&none, back(), |node| node == NodeId(2)),
            None
        );
        let (led, _) = compute_partition_change(&none, back(), |node| node == NodeId(1)).unwrap();
        assert_eq!(
            (led.leader, led.isr.clone(), led.leader_recovery_state),
            (NodeId(1), nodes(&[1]), 1)
        );
        let (_, record) = compute_partition_change(
            &led,
            PartitionChangeSpec {
                isr: Some(nodes(&[1, 2])),
                ..PartitionChangeSpec::default()
            },
            |_| true,
        )
        .unwrap();
        assert_eq!(record.leader_recovery_state, 0);
    }

    #[test]
    fn election_is_unclean_only_if_the_leader_may_lack_records() {
        let is_unclean = |before: &PartitionRegistration| {
            let spec = PartitionChangeSpec {
                elect: LeaderElectionType::Unclean,
                offline: nodes(&[1]),
                ..PartitionChangeSpec::default()
            };
            let (_, record) =
                compute_partition_change(before, spec, |node| node == NodeId(2)).unwrap();
            is_unclean_election(before, &record)
        };
        let still_recovering = PartitionRegistration {
            leader_recovery_state: 1,
            ..partition(&[1, 2], &[1], 1)
        };

        assert!(is_unclean(&partition(&[1, 2], &[1], 1)));
        assert!(is_unclean(&still_recovering));
        assert!(!is_unclean(&partition(&[1, 2], &[1, 2], 1)));
        assert!(
            !is_unclean(&partition(&[1, 3], &[1], 1)),
            "no leader is elected"
        );
    }

    #[test]
    fn preferred_leader_is_elected_when_available() {
        let before = partition(&[3, 1], &[1, 3], 1);
        let spec = || PartitionChangeSpec {
            elect: LeaderElectionType::Preferred,
            ..PartitionChangeSpec::default()
        };
        assert_eq!(
            compute_partition_change(&before, spec(), |_| true)
                .unwrap()
                .1
                .leader,
            3
        );
        assert_eq!(
            compute_partition_change(&before, spec(), |node| node != NodeId(3)),
            None
        );
    }

    /// Regression test, found by the simulator: the brokers were fenced, but had not left the ISR yet.
    #[test]
    fn reassignment_drops_no_replica_while_the_whole_isr_is_offline() {
        let before = partition(&[1, 2, 3], &[1, 2, 3], 3);
        let all_replicas = [1, 2, 3].map(|id| (NodeId(id), Uuid(id as u128))).to_vec();
        let spec = PartitionChangeSpec {
            replicas: Some(ReassignmentReplicas {
                all_replicas,
                adding: vec![],
                removing: nodes(&[2, 3]),
            }),
            min_isr: Some(2),
            ..PartitionChangeSpec::default()
        };

        let (offline, _) = compute_partition_change(&before, spec, |_| false).unwrap();
        assert_eq!(offline.replicas, nodes(&[1, 2, 3]));

        let spec = PartitionChangeSpec::default();
        let (online, _) = compute_partition_change(&offline, spec, |_| true).unwrap();
        assert_eq!(online.replicas, nodes(&[1]));
    }

    /// As observed in Kafka, the reassignment completes in the same change that brings all replicas into the ISR. The
    /// leader epoch is bumped even though the leader does not change.
    #[test]
    fn reassignment_completes_when_adding_replicas_are_in_sync() {
        let before = partition(&[1, 3, 2], &[1, 2, 3], 1);
        let all_replicas = [4, 1, 3, 2]
            .map(|id| (NodeId(id), Uuid(id as u128)))
            .to_vec();
        let replicas = Some(ReassignmentReplicas {
            all_replicas,
            adding: nodes(&[4]),
            removing: nodes(&[2]),
        });
        let (moving, record) = compute_partition_change(
            &before,
            PartitionChangeSpec {
                replicas,
                ..PartitionChangeSpec::default()
            },
            |_| true,
        )
        .unwrap();
        assert_eq!(
            (record.replicas, record.leader),
            (Some(vec![4, 1, 3, 2]), -2)
        );
        let isr = Some(nodes(&[1, 2, 3, 4]));
        let (next, record) = compute_partition_change(
            &moving,
            PartitionChangeSpec {
                isr,
                ..PartitionChangeSpec::default()
            },
            |_| true,
        )
        .unwrap();
        assert_eq!(
            (next.replicas, next.isr),
            (nodes(&[4, 1, 3]), nodes(&[1, 3, 4]))
        );
        assert_eq!(
            (
                next.directories.len(),
                next.adding.len(),
                next.removing.len()
            ),
            (3, 0, 0)
        );
        assert_eq!((record.leader, next.leader_epoch), (1, LeaderEpoch(5)));
    }
}
