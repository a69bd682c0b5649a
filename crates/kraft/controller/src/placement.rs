//! Replica placement for new partitions: spreads replicas over racks and then brokers, starting at a random broker.

use std::collections::BTreeMap;
use types::{NodeId, SeededRng};

/// A broker that can host replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UsableBroker {
    pub(crate) node: NodeId,
    pub(crate) rack: Option<String>,
    /// Whether the broker is fenced or shutting down. Such a broker gets a replica only if no active broker is left, or
    /// if it is needed to place the replica in another rack.
    pub(crate) is_inactive: bool,
}

/// Assigns `factor` replicas to each of `partitions` partitions. The preferred leader is first, and is never fenced or
/// shutting down.
///
/// `factor` must not exceed the number of brokers, and at least one broker must be active.
pub(crate) fn assign_replicas(
    usable: &[UsableBroker],
    partitions: usize,
    factor: usize,
    rng: &mut SeededRng,
) -> Vec<Vec<NodeId>> {
    let ring = interleave_by_rack(usable);
    let leaders: Vec<usize> = (0..ring.len()).filter(|at| !ring[*at].1.is_inactive).collect();
    let start = rng.below(leaders.len() as u64) as usize;
    let layouts: Vec<Vec<NodeId>> = leaders.iter().map(|leader| choose_replicas(&ring, *leader, factor)).collect();
    layouts.iter().cycle().skip(start).take(partitions).cloned().collect()
}

/// Orders the brokers by taking one from each rack in turn. Each broker is returned with the index of its rack.
fn interleave_by_rack(usable: &[UsableBroker]) -> Vec<(usize, &UsableBroker)> {
    let mut racks: BTreeMap<Option<&str>, Vec<&UsableBroker>> = BTreeMap::new();
    for broker in usable {
        racks.entry(broker.rack.as_deref()).or_default().push(broker);
    }
    let layer =
        |depth| racks.values().enumerate().filter_map(move |(rack, members)| Some((rack, *members.get(depth)?)));
    (0..usable.len()).flat_map(layer).collect()
}

/// Chooses the replicas of one partition from `ring`, a list of brokers that wraps around. The first replica is the
/// broker at index `leader`. Each further replica is the next broker in the list among those whose rack has the fewest
/// replicas so far.
fn choose_replicas(ring: &[(usize, &UsableBroker)], leader: usize, factor: usize) -> Vec<NodeId> {
    let mut left = [&ring[leader..], &ring[..leader]].concat();
    let mut in_rack = vec![0; ring.len()];
    let mut next = || {
        let best = (0..left.len()).min_by_key(|at| (in_rack[left[*at].0], left[*at].1.is_inactive));
        let (rack, broker) = left.remove(best.expect("there should be at least as many brokers as replicas"));
        in_rack[rack] += 1;
        broker.node
    };
    (0..factor).map(|_| next()).collect()
}

#[cfg(test)]
mod tests {
    use super::{UsableBroker, assign_replicas};
    use std::collections::BTreeSet;
    use types::{NodeId, SeededRng};

    /// Builds one broker for each letter of `racks`, with IDs starting at 0. The letter names the broker's rack. An
    /// uppercase letter marks a broker that is fenced or shutting down.
    fn brokers_from_racks(racks: &str) -> Vec<UsableBroker> {
        let broker = |(rack, id): (char, i32)| UsableBroker {
            node: NodeId(id),
            rack: Some(rack.to_lowercase().to_string()),
            is_inactive: rack.is_uppercase(),
        };
        racks.chars().zip(0..).map(broker).collect()
    }

    /// Returns the distinct three-replica assignments that placement produces.
    fn distinct_assignments(racks: &str) -> Vec<Vec<i32>> {
        let assignments = assign_replicas(&brokers_from_racks(racks), 30, 3, &mut SeededRng::new(1));
        let ids = assignments.iter().map(|replicas| replicas.iter().map(|node| node.0).collect());
        ids.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn each_rack_gets_a_replica_despite_uneven_sizes() {
        assert_eq!(distinct_assignments("aaabc"), [[0, 3, 4], [1, 3, 4], [2, 3, 4], [3, 4, 1], [4, 1, 3]]);
    }

    #[test]
    fn inactive_broker_gets_a_replica_only_as_a_last_resort() {
        assert_eq!(distinct_assignments("aAa"), [[0, 2, 1], [2, 0, 1]]);
        assert_eq!(distinct_assignments("aAaa"), [[0, 2, 3], [2, 3, 0], [3, 0, 2]]);
        assert!(distinct_assignments("aabbC").iter().all(|replicas| replicas[2] == 4));
    }

    #[test]
    fn replicas_are_placed_on_different_brokers_and_racks() {
        let usable = brokers_from_racks("abcabc");
        for replicas in assign_replicas(&usable, 30, 3, &mut SeededRng::new(1)) {
            let nodes: BTreeSet<_> = replicas.iter().collect();
            let racks: BTreeSet<_> = replicas.iter().map(|node| node.0 % 3).collect();
            assert_eq!((nodes.len(), racks.len()), (3, 3), "{replicas:?}");
        }
    }

    #[test]
    fn leaders_are_spread_evenly() {
        let assignments = assign_replicas(&brokers_from_racks("aaaa"), 40, 2, &mut SeededRng::new(2));
        for node in 0..4 {
            assert_eq!(assignments.iter().filter(|replicas| replicas[0] == NodeId(node)).count(), 10);
        }
    }
}
