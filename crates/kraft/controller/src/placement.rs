//! Replica placement for new partitions: spreads replicas over racks and then brokers, starting at a random broker.
//!
//! The active brokers take turns as preferred leader. The second replica takes over when the leader fails, so each
//! leader cycles through all brokers that the rack rule allows there. A failed broker's load then spreads evenly over
//! the brokers in other racks, or over all brokers if there is only one rack.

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
    // Draw only once, so that the controller's other random choices do not depend on the size of a topic.
    let seed = rng.next_u64();
    let mut variation = SeededRng::new(seed);
    let first_round = (variation.next_u64() >> 33) as usize;
    let ring = interleave_by_rack(usable, &mut variation);
    let leaders = leader_rotation(&ring, seed);
    let mut followers = FollowerChooser::new(&ring, factor);

    let mut assignments = Vec::with_capacity(partitions);
    for partition in 0..partitions {
        // In each round, every active broker leads one partition.
        let round = first_round + partition / leaders.len();
        let leader = leaders[partition % leaders.len()];

        let chosen = followers.choose_replicas(leader, round);
        let replicas = chosen.iter().map(|position| ring[*position].broker.node);
        assignments.push(replicas.collect());
    }

    assignments
}

/// Returns the ring positions of the active brokers, starting at the one that `seed` selects.
fn leader_rotation(ring: &[RingEntry<'_>], seed: u64) -> Vec<usize> {
    let mut leaders: Vec<usize> = (0..ring.len())
        .filter(|position| !ring[*position].broker.is_inactive)
        .collect();
    let first_leader = (seed % leaders.len() as u64) as usize;
    leaders.rotate_left(first_leader);
    leaders
}

/// Chooses the followers of one topic's partitions. Brokers are identified by their position in the ring.
struct FollowerChooser<'a> {
    ring: &'a [RingEntry<'a>],
    factor: usize,
    /// The candidates for the second replica, by leader.
    successors: BTreeMap<usize, Vec<usize>>,
    /// For each position in an assignment from the third on, the number of replicas that each broker has there.
    replica_counts: Vec<Vec<usize>>,
}

impl<'a> FollowerChooser<'a> {
    fn new(ring: &'a [RingEntry<'a>], factor: usize) -> Self {
        Self {
            ring,
            factor,
            successors: BTreeMap::new(),
            replica_counts: vec![vec![0; ring.len()]; factor.saturating_sub(2)],
        }
    }

    /// Returns `leader` and the followers of the partition that it leads in `round`.
    fn choose_replicas(&mut self, leader: usize, round: usize) -> Vec<usize> {
        let ring = self.ring;
        let mut chosen = vec![leader];

        if self.factor > 1 {
            let candidates = self
                .successors
                .entry(leader)
                .or_insert_with(|| next_candidates(ring, &chosen, ring.len()));
            // The second replica takes over when the leader fails. Each leader cycles through its candidates, so
            // that its load then spreads evenly.
            chosen.push(candidates[round % candidates.len()]);
        }

        for counts in &mut self.replica_counts {
            let follower = choose_follower(ring, &chosen, counts);
            counts[follower] += 1;
            chosen.push(follower);
        }
        chosen
    }
}

/// Returns the one of the two nearest candidates that has the lower of the `counts`. Always taking the nearest broker
/// would favor some brokers if the racks differ in size.
fn choose_follower(ring: &[RingEntry<'_>], chosen: &[usize], counts: &[usize]) -> usize {
    next_candidates(ring, chosen, 2)
        .into_iter()
        .min_by_key(|position| counts[*position])
        .expect("there should be at least as many brokers as replicas")
}

/// A broker in the ring, a list of all brokers that wraps around.
struct RingEntry<'a> {
    broker: &'a UsableBroker,
    /// The index of the broker's rack.
    rack: usize,
    /// The number of brokers of the same rack that come earlier in the ring.
    depth: usize,
}

/// Builds the ring by taking one broker from each rack in turn.
fn interleave_by_rack<'a>(usable: &'a [UsableBroker], rng: &mut SeededRng) -> Vec<RingEntry<'a>> {
    let racks = group_by_rack(usable);
    let has_racks = racks.len() > 1;

    let mut ring = Vec::new();
    for (rack, mut members) in racks.into_iter().enumerate() {
        // The extra brokers of a large rack are neighbors at the end of the ring. Vary which brokers those are.
        if has_racks {
            let first = rng.below(members.len() as u64) as usize;
            members.rotate_left(first);
        }

        for (depth, broker) in members.into_iter().enumerate() {
            ring.push(RingEntry {
                broker,
                rack,
                depth,
            });
        }
    }

    ring.sort_by_key(|entry| (entry.depth, entry.rack));
    ring
}

/// Groups the brokers by rack. Each broker without a rack joins the smallest one. Kafka makes those brokers a rack of
/// their own, so that a single one gets a replica of every partition, although it may be next to another replica.
fn group_by_rack(usable: &[UsableBroker]) -> Vec<Vec<&UsableBroker>> {
    let mut by_name: BTreeMap<&str, Vec<&UsableBroker>> = BTreeMap::new();
    for broker in usable {
        if let Some(rack) = &broker.rack {
            by_name.entry(rack).or_default().push(broker);
        }
    }

    let mut racks: Vec<Vec<&UsableBroker>> = by_name.into_values().collect();
    for broker in usable.iter().filter(|broker| broker.rack.is_none()) {
        match racks.iter_mut().min_by_key(|members| members.len()) {
            Some(smallest) => smallest.push(broker),
            None => racks.push(vec![broker]),
        }
    }
    racks
}

/// Returns up to `limit` brokers that can host the next replica of a partition, in ring order after the last of the
/// `chosen` ones. They are in the racks with the fewest replicas so far, and inactive only if no active broker is.
fn next_candidates(ring: &[RingEntry<'_>], chosen: &[usize], limit: usize) -> Vec<usize> {
    // The ring lists the first broker of every rack, then the second, and so on. A partition fills the racks in the
    // same order, so the depth of the ring's n-th entry is the number of replicas in the emptiest rack that still has
    // a broker after n replicas were chosen.
    let fewest_in_rack = ring[chosen.len()].depth;
    let is_candidate = |position: &usize| {
        let rack = ring[*position].rack;
        let chosen_in_rack = chosen.iter().filter(|other| ring[**other].rack == rack);
        !chosen.contains(position) && chosen_in_rack.count() == fewest_in_rack
    };

    let last = chosen[chosen.len() - 1];
    let ring_after_last = (last + 1..ring.len()).chain(0..last);
    let candidates = ring_after_last.filter(is_candidate);

    let active: Vec<usize> = candidates
        .clone()
        .filter(|position| !ring[*position].broker.is_inactive)
        .take(limit)
        .collect();
    if active.is_empty() {
        candidates.take(limit).collect()
    } else {
        active
    }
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
        let assignments =
            assign_replicas(&brokers_from_racks(racks), 30, 3, &mut SeededRng::new(1));
        let ids = assignments
            .iter()
            .map(|replicas| replicas.iter().map(|node| node.0).collect());
        ids.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn each_rack_gets_a_replica_despite_uneven_sizes() {
        for replicas in distinct_assignments("aaabc") {
            assert!(
                replicas.contains(&3) && replicas.contains(&4),
                "{replicas:?}"
            );
        }
    }

    #[test]
    fn inactive_broker_gets_a_replica_only_as_a_last_resort() {
        assert_eq!(distinct_assignments("aAa"), [[0, 2, 1], [2, 0, 1]]);
        assert_eq!(
            distinct_assignments("aAaa"),
            [
                [0, 2, 3],
                [0, 3, 2],
                [2, 0, 3],
                [2, 3, 0],
                [3, 0, 2],
                [3, 2, 0]
            ]
        );
        assert!(
            distinct_assignments("aabbC")
                .iter()
                .all(|replicas| replicas[2] == 4)
        );
    }

    #[test]
    fn broker_without_a_rack_gets_only_its_share() {
        let mut usable = brokers_from_racks("ababab");
        usable[5].rack = None;

        let assignments = assign_replicas(&usable, 600, 3, &mut SeededRng::new(1));
        let hosted = assignments
            .iter()
            .filter(|replicas| replicas.contains(&NodeId(5)))
            .count();
        assert!((270..=330).contains(&hosted), "{hosted}");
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

    /// Places `topics` topics with three replicas on brokers that are assigned to `racks` in turn.
    fn place_topics(
        brokers: usize,
        racks: &str,
        topics: usize,
        partitions: usize,
    ) -> Vec<Vec<NodeId>> {
        let usable = brokers_from_racks(&racks.chars().cycle().take(brokers).collect::<String>());
        let mut rng = SeededRng::new(1);
        (0..topics)
            .flat_map(|_| assign_replicas(&usable, partitions, 3, &mut rng))
            .collect()
    }

    /// Returns the most leaderships that a survivor takes from one failed broker, as a multiple of an even share.
    fn worst_failover_share(brokers: usize, assignments: &[Vec<NodeId>]) -> f64 {
        let mut taken = vec![vec![0_usize; brokers]; brokers];
        for replicas in assignments {
            taken[replicas[0].0 as usize][replicas[1].0 as usize] += 1;
        }
        let share = |taken: &Vec<usize>| {
            (taken.iter().max().unwrap() * (brokers - 1)) as f64
                / taken.iter().sum::<usize>() as f64
        };
        taken.iter().map(share).fold(0.0, f64::max)
    }

    /// Asserts that leader counts, and replica counts within each rack, differ by at most `percent`.
    fn assert_even(brokers: usize, racks: usize, assignments: &[Vec<NodeId>], percent: usize) {
        let (mut leaders, mut replicas) = (vec![0_usize; brokers], vec![0_usize; brokers]);
        for assignment in assignments {
            leaders[assignment[0].0 as usize] += 1;
            for node in assignment {
                replicas[node.0 as usize] += 1;
            }
        }
        let by_rack = (0..racks).map(|rack| {
            replicas
                .iter()
                .copied()
                .skip(rack)
                .step_by(racks)
                .collect::<Vec<_>>()
        });
        for counts in by_rack.chain([leaders]) {
            let (fewest, most) = (*counts.iter().min().unwrap(), *counts.iter().max().unwrap());
            assert!(most * 100 <= fewest * (100 + percent), "{counts:?}");
        }
    }

    #[test]
    fn failover_of_a_large_topic_spreads_over_the_survivors() {
        for brokers in [10, 100] {
            for racks in ["a", "ab", "abc", "abcde"] {
                let assignments = place_topics(brokers, racks, 1, 10_000);
                let share = worst_failover_share(brokers, &assignments);
                assert!(share <= 2.0, "{brokers} brokers in racks {racks}: {share}");
                assert_even(brokers, racks.len(), &assignments, 3);
            }
        }
    }

    /// Topics are placed independently, so their spread is only statistical. With 100 brokers, an even share is one
    /// partition here, and chance alone exceeds twice that. A fixed successor would take 99 times its share.
    #[test]
    fn failover_of_many_small_topics_spreads_over_the_survivors() {
        for (brokers, topics, partitions, max_share, percent) in
            [(10, 2_000, 3, 2.0, 15), (100, 500, 20, 10.0, 50)]
        {
            for racks in ["a", "abc"] {
                let assignments = place_topics(brokers, racks, topics, partitions);
                let share = worst_failover_share(brokers, &assignments);
                assert!(
                    share <= max_share,
                    "{brokers} brokers in racks {racks}: {share}"
                );
                assert_even(brokers, racks.len(), &assignments, percent);
            }
        }
    }

    #[test]
    fn placement_draws_one_random_number() {
        let (mut used, mut expected) = (SeededRng::new(1), SeededRng::new(1));
        assign_replicas(&brokers_from_racks("abcabc"), 100, 3, &mut used);
        expected.next_u64();
        assert_eq!(used.next_u64(), expected.next_u64());
    }

    #[test]
    fn leaders_are_spread_evenly() {
        let assignments =
            assign_replicas(&brokers_from_racks("aaaa"), 40, 2, &mut SeededRng::new(2));
        for node in 0..4 {
            assert_eq!(
                assignments
                    .iter()
                    .filter(|replicas| replicas[0] == NodeId(node))
                    .count(),
                10
            );
        }
    }
}
