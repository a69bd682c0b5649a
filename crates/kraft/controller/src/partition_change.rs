//! A change of a partition: one function decides about leader, ISR and reassignment for brokers, clients and the
//! controller itself, so that the rules hold for all.
//!
//! A leader is in sync and can be reached. The last replica in sync stays so when it goes: only it has everything that
//! was confirmed. The leader's epoch grows with each new leader, and when a reassignment ends or drops a replica,
//! since the leader then has other followers.
//!
//! Where a cluster keeps eligible leader replicas (KIP-966) all may leave the ISR. With fewer than
//! `min.insync.replicas` in sync nothing more is confirmed, so replicas that leave from then on have everything too,
//! and may lead again.

use metadata::PartitionRegistration;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use types::{LeaderEpoch, NodeId, Uuid};

/// Which leader is wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Elect {
    /// The one that there is, or the first replica that can lead.
    #[default]
    Needed,
    /// The first replica, if it can lead.
    Preferred,
    /// A replica that is out of sync, when no other can lead. It may lack records that were confirmed.
    Unclean,
}

/// The replicas of a partition that is reassigned, each with its log dir (KIP-455).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replicas {
    pub(crate) all: Vec<(NodeId, Uuid)>,
    pub(crate) adding: Vec<NodeId>,
    pub(crate) removing: Vec<NodeId>,
}

/// A change that is asked for; `None` leaves a thing as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wish {
    pub(crate) isr: Option<Vec<NodeId>>,
    /// Replicas that cannot be reached any more: they leave the ISR.
    pub(crate) gone: Vec<NodeId>,
    /// Replicas that may have lost confirmed records: they are not eligible any more.
    pub(crate) lossy: Vec<NodeId>,
    /// The topic's `min.insync.replicas`, where eligible leader replicas are kept.
    pub(crate) min_isr: Option<usize>,
    pub(crate) replicas: Option<Replicas>,
    pub(crate) elect: Elect,
}

/// The partition as the wish makes it, and the record that says so, without the partition's name; `None` when nothing
/// changes. `can_lead` says whether a replica can be reached and its log dir is there.
pub(crate) fn change(
    partition: &PartitionRegistration,
    wish: Wish,
    can_lead: impl Fn(NodeId) -> bool,
) -> Option<(PartitionRegistration, PartitionChangeRecord)> {
    let mut next = partition.clone();
    if let Some(isr) = &wish.isr {
        next.isr.clone_from(isr);
        // A leader that asks for other replicas in sync has recovered from its unclean election (KIP-704).
        next.leader_recovery_state = 0;
    }
    let reached: Vec<NodeId> = next.isr.iter().copied().filter(|node| !wish.gone.contains(node)).collect();
    if !reached.is_empty() || wish.min_isr.is_some() {
        next.isr = reached;
    }
    if let Some(replicas) = wish.replicas {
        // Below metadata.version 3.7-IV2 nothing is said of log dirs.
        let has_directories = !partition.directories.is_empty();
        next.directories = replicas.all.iter().filter(|_| has_directories).map(|(_, directory)| *directory).collect();
        next.replicas = replicas.all.into_iter().map(|(node, _)| node).collect();
        (next.adding, next.removing) = (replicas.adding, replicas.removing);
    }
    let ends = end_reassignment(&mut next);
    keep_eligible(partition, &mut next, wish.min_isr, &wish.lossy);
    elect(&mut next, wish.elect, can_lead);
    if wish.min_isr.is_some() && next.leader == NodeId::NONE && partition.leader != NodeId::NONE {
        next.last_known_elr = vec![partition.leader];
    }
    let drops = partition.replicas.iter().any(|node| !next.replicas.contains(node));
    let record = difference(partition, &next, ends || drops);
    if record == PartitionChangeRecord::default() {
        return None;
    }
    next.partition_epoch = next.partition_epoch.saturating_add(1);
    if record.leader != LEADER_STAYS {
        next.leader_epoch = LeaderEpoch(next.leader_epoch.0.saturating_add(1));
    }
    Some((next, record))
}

/// In a record: no new leader, and no new epoch of the one that there is.
const LEADER_STAYS: i32 = -2;

/// Ends a reassignment once all replicas that it adds are in sync: those that it removes go. True when that was now.
/// With fewer replicas than before, all that stay have to be in sync, as in Kafka.
fn end_reassignment(next: &mut PartitionRegistration) -> bool {
    let stays = |node: &NodeId, removing: &[NodeId]| !removing.contains(node);
    let awaited = if next.adding.len() < next.removing.len() { &next.replicas } else { &next.adding };
    let is_over = awaited.iter().all(|node| next.isr.contains(node) || next.removing.contains(node))
        && next.isr.iter().any(|node| stays(node, &next.removing));
    if (next.adding.is_empty() && next.removing.is_empty()) || !is_over {
        return false;
    }
    let removing = std::mem::take(&mut next.removing);
    next.adding.clear();
    let mut kept = next.replicas.iter().map(|node| stays(node, &removing));
    next.directories.retain(|_| kept.next().unwrap_or(true));
    next.replicas.retain(|node| stays(node, &removing));
    next.isr.retain(|node| stays(node, &removing));
    true
}

/// Replicas that have everything though they are not in sync: all that have left the ISR since it fell below
/// `min.insync.replicas`.
fn keep_eligible(
    before: &PartitionRegistration,
    next: &mut PartitionRegistration,
    min_isr: Option<usize>,
    lossy: &[NodeId],
) {
    let Some(min_isr) = min_isr else {
        // Left over from when they were kept: without any in sync they are needed once more.
        if !next.isr.is_empty() {
            next.elr.clear();
            next.last_known_elr.clear();
        }
        return;
    };
    // No more are asked for than there are.
    if next.isr.len() >= min_isr.min(next.replicas.len()) {
        next.elr.clear();
        return;
    }
    let known = before.elr.iter().chain(&before.isr).copied();
    let mut elr: Vec<NodeId> = known
        .filter(|node| !next.isr.contains(node) && !lossy.contains(node) && next.replicas.contains(node))
        .collect();
    elr.sort_unstable();
    elr.dedup();
    next.elr = elr;
}

fn elect(next: &mut PartitionRegistration, wanted: Elect, can_lead: impl Fn(NodeId) -> bool) {
    let eligible = if next.isr.is_empty() { &next.elr } else { &next.isr };
    let is_eligible = |node: &NodeId| eligible.contains(node) && can_lead(*node);
    let preferred = next.replicas.first().copied().filter(|node| wanted == Elect::Preferred && is_eligible(node));
    let known = Some(next.leader).filter(is_eligible);
    let leader = preferred.or(known).or_else(|| next.replicas.iter().copied().find(is_eligible));
    if let Some(leader) = leader {
        if next.isr.is_empty() {
            next.isr = vec![leader];
            next.elr.retain(|node| *node != leader);
        }
        next.leader = leader;
        next.last_known_elr.clear();
        return;
    }
    // All that was confirmed may be gone. The last leader is likely to have the most of it.
    let has_none = next.isr.is_empty() && next.elr.is_empty();
    let last = next.last_known_elr.first().copied().filter(|node| has_none && can_lead(*node));
    let any = || next.replicas.iter().copied().find(|node| wanted == Elect::Unclean && can_lead(*node));
    next.leader = last.or_else(any).unwrap_or(NodeId::NONE);
    if next.leader != NodeId::NONE {
        next.isr = vec![next.leader];
        next.elr.clear();
        next.last_known_elr.clear();
        next.leader_recovery_state = 1;
    }
}

fn difference(
    before: &PartitionRegistration,
    next: &PartitionRegistration,
    is_new_epoch: bool,
) -> PartitionChangeRecord {
    let nodes = |before: &[NodeId], next: &[NodeId]| {
        (before != next).then(|| next.iter().map(|node| node.0).collect::<Vec<i32>>())
    };
    let is_recovering = next.leader_recovery_state != before.leader_recovery_state;
    PartitionChangeRecord {
        isr: nodes(&before.isr, &next.isr),
        leader: if next.leader != before.leader || is_new_epoch { next.leader.0 } else { LEADER_STAYS },
        replicas: nodes(&before.replicas, &next.replicas),
        removing_replicas: nodes(&before.removing, &next.removing),
        adding_replicas: nodes(&before.adding, &next.adding),
        leader_recovery_state: if is_recovering { next.leader_recovery_state } else { -1 },
        directories: (before.directories != next.directories).then(|| next.directories.clone()),
        eligible_leader_replicas: nodes(&before.elr, &next.elr),
        last_known_elr: nodes(&before.last_known_elr, &next.last_known_elr),
        ..PartitionChangeRecord::default()
    }
}

#[cfg(test)]
mod tests {
    use super::{Elect, Replicas, Wish, change};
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
    fn a_smaller_isr_keeps_the_epoch_and_a_new_leader_gets_one() {
        let before = partition(&[3, 1, 2], &[1, 2, 3], 1);
        let wish = |node| Wish { gone: nodes(&[node]), ..Wish::default() };
        let (next, record) = change(&before, wish(2), |node| node != NodeId(2)).unwrap();
        assert_eq!((record.isr, record.leader), (Some(vec![1, 3]), -2));
        assert_eq!((next.leader_epoch, next.partition_epoch), (LeaderEpoch(4), 8));
        let (next, record) = change(&before, wish(1), |node| node != NodeId(1)).unwrap();
        assert_eq!(record.leader, 3, "the first replica that can, not the first in sync");
        assert_eq!(next.leader_epoch, LeaderEpoch(5));
        assert_eq!(change(&before, Wish::default(), |_| true), None);
    }

    #[test]
    fn r11_the_last_in_sync_stays_so_and_nobody_leads_without_it() {
        let before = partition(&[1, 2], &[1], 1);
        let wish = || Wish { gone: nodes(&[1]), ..Wish::default() };
        let (next, record) = change(&before, wish(), |node| node == NodeId(2)).unwrap();
        assert_eq!((record.isr, record.leader, next.leader), (None, -1, NodeId::NONE));
        let unclean = Wish { elect: Elect::Unclean, ..wish() };
        let (next, record) = change(&before, unclean, |node| node == NodeId(2)).unwrap();
        assert_eq!((next.leader, next.isr, record.leader_recovery_state), (NodeId(2), nodes(&[2]), 1));
    }

    /// As seen of Kafka 4.4.0 with three replicas of which two have to be in sync.
    #[test]
    fn r11_replicas_that_have_everything_stay_eligible() {
        let gone = |node| Wish { gone: nodes(&[node]), min_isr: Some(2), ..Wish::default() };
        let (two, record) = change(&partition(&[1, 2, 3], &[1, 2, 3], 1), gone(3), |node| node.0 < 3).unwrap();
        assert_eq!((record.isr, record.eligible_leader_replicas), (Some(vec![1, 2]), None));
        let (one, record) = change(&two, gone(2), |node| node.0 < 2).unwrap();
        assert_eq!((record.isr, record.eligible_leader_replicas), (Some(vec![1]), Some(vec![2])));
        let (none, record) = change(&one, gone(1), |_| false).unwrap();
        assert_eq!((record.isr, record.leader, record.last_known_elr), (Some(vec![]), -1, Some(vec![1])));
        assert_eq!((&none.elr, &none.isr), (&nodes(&[1, 2]), &vec![]));

        let back = || Wish { min_isr: Some(2), ..Wish::default() };
        assert_eq!(change(&none, back(), |node| node == NodeId(3)), None, "it left before the others");
        let (led, record) = change(&none, back(), |node| node == NodeId(2)).unwrap();
        assert_eq!((led.leader, led.isr, led.elr, led.last_known_elr), (NodeId(2), nodes(&[2]), nodes(&[1]), vec![]));
        assert_eq!(record.leader_recovery_state, -1, "nothing is lost");

        // Their disks may lack records: only the last leader may lead, and readers learn that it is unclean.
        let lossy = |node| Wish { lossy: nodes(&[node]), ..back() };
        let (none, _) = change(&none, lossy(2), |node| node == NodeId(2)).unwrap();
        let (none, _) = change(&none, lossy(1), |_| false).unwrap();
        assert_eq!(change(&none, back(), |node| node == NodeId(2)), None);
        let (led, _) = change(&none, back(), |node| node == NodeId(1)).unwrap();
        assert_eq!((led.leader, led.isr.clone(), led.leader_recovery_state), (NodeId(1), nodes(&[1]), 1));
        let (_, record) = change(&led, Wish { isr: Some(nodes(&[1, 2])), ..Wish::default() }, |_| true).unwrap();
        assert_eq!(record.leader_recovery_state, 0);
    }

    #[test]
    fn the_preferred_leader_leads_when_it_can() {
        let before = partition(&[3, 1], &[1, 3], 1);
        let wish = || Wish { elect: Elect::Preferred, ..Wish::default() };
        assert_eq!(change(&before, wish(), |_| true).unwrap().1.leader, 3);
        assert_eq!(change(&before, wish(), |node| node != NodeId(3)), None);
    }

    /// As seen of Kafka: the move ends with the ISR that has all, and the epoch rises though the leader stays.
    #[test]
    fn a_reassignment_ends_when_what_it_adds_is_in_sync() {
        let before = partition(&[1, 3, 2], &[1, 2, 3], 1);
        let all = [4, 1, 3, 2].map(|id| (NodeId(id), Uuid(id as u128))).to_vec();
        let replicas = Some(Replicas { all, adding: nodes(&[4]), removing: nodes(&[2]) });
        let (moving, record) = change(&before, Wish { replicas, ..Wish::default() }, |_| true).unwrap();
        assert_eq!((record.replicas, record.leader), (Some(vec![4, 1, 3, 2]), -2));
        let isr = Some(nodes(&[1, 2, 3, 4]));
        let (next, record) = change(&moving, Wish { isr, ..Wish::default() }, |_| true).unwrap();
        assert_eq!((next.replicas, next.isr), (nodes(&[4, 1, 3]), nodes(&[1, 3, 4])));
        assert_eq!((next.directories.len(), next.adding.len(), next.removing.len()), (3, 0, 0));
        assert_eq!((record.leader, next.leader_epoch), (1, LeaderEpoch(5)));
    }
}
