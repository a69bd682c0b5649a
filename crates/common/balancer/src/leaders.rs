//! Evens out preferred leaders, within each topic first and then in total, by reordering replicas.
//!
//! A broker may share no partition with the broker that should relieve it. Leadership then moves along a chain of
//! partitions, in which each broker between the two ends gains one leadership and loses another.

use crate::layout::Layout;
use std::collections::{BTreeMap, BTreeSet};

/// The partitions of one topic by preferred leader. Lists only eligible brokers.
type LedPartitions = BTreeMap<usize, BTreeSet<usize>>;

/// Changes preferred leaders until no chain within a topic improves their spread.
pub(crate) fn balance(layout: &mut Layout, topics: &[Vec<usize>]) {
    let mut totals = vec![0_usize; layout.brokers.len()];
    for partition in &layout.partitions {
        if let Some(leader) = partition.replicas.first() {
            totals[*leader] += 1;
        }
    }

    loop {
        let mut has_changed = false;
        for topic in topics {
            let has_topic_changed = balance_topic(layout, topic, &mut totals);
            has_changed |= has_topic_changed;
        }
        if !has_changed {
            return;
        }
    }
}

/// Repeatedly relieves the broker that leads the most partitions of a topic. Returns whether any leader changed.
fn balance_topic(layout: &mut Layout, topic: &[usize], totals: &mut [usize]) -> bool {
    let mut led = group_by_leader(layout, topic);

    // The brokers that may still be relieved.
    let mut sources: BTreeSet<usize> = led.keys().copied().collect();
    let mut has_changed = false;
    loop {
        let busiest = sources
            .iter()
            .copied()
            .max_by_key(|broker| leader_counts(&led, totals, *broker));
        let Some(from) = busiest else {
            return has_changed;
        };

        let Some(chain) = find_chain(layout, &led, totals, from) else {
            sources.remove(&from);
            continue;
        };

        apply_chain(layout, &mut led, totals, chain);
        has_changed = true;
    }
}

fn group_by_leader(layout: &Layout, topic: &[usize]) -> LedPartitions {
    let mut led = LedPartitions::new();
    for index in topic {
        if let Some(leader) = layout.partitions[*index].replicas.first()
            && layout.brokers[*leader].is_eligible
        {
            led.entry(*leader).or_default().insert(*index);
        }
    }
    led
}

/// Gives each partition of `chain` its new leader, and updates `led` and `totals` accordingly.
fn apply_chain(
    layout: &mut Layout,
    led: &mut LedPartitions,
    totals: &mut [usize],
    chain: Vec<(usize, usize)>,
) {
    for (index, new_leader) in chain {
        let old_leader = make_preferred_leader(&mut layout.partitions[index].replicas, new_leader);
        led.entry(old_leader).or_default().remove(&index);
        led.entry(new_leader).or_default().insert(index);
        totals[old_leader] -= 1;
        totals[new_leader] += 1;
    }
}

/// Swaps `leader` with the first of `replicas`. Returns the previous preferred leader.
fn make_preferred_leader(replicas: &mut [usize], leader: usize) -> usize {
    let previous = replicas[0];
    let position = replicas.iter().position(|broker| *broker == leader);
    replicas.swap(0, position.expect("the new leader should be a replica"));
    previous
}

/// Returns the number of partitions that a broker leads in the topic and in total.
fn leader_counts(led: &LedPartitions, totals: &[usize], broker: usize) -> (usize, usize) {
    (led.get(&broker).map_or(0, BTreeSet::len), totals[broker])
}

/// Finds a shortest chain from broker `from` to a broker that leads fewer partitions even with one more. Returns each
/// partition of the chain with its new leader.
fn find_chain(
    layout: &Layout,
    led: &LedPartitions,
    totals: &[usize],
    from: usize,
) -> Option<Vec<(usize, usize)>> {
    // Maps each broker that the search has reached to the partition that it would take over.
    let mut reached: BTreeMap<usize, usize> = BTreeMap::new();
    let mut frontier = vec![from];

    // A breadth-first search: each round extends the chains by one partition, until no new broker is reached.
    loop {
        frontier = reach_followers(layout, led, from, &frontier, &mut reached);
        let to = frontier
            .iter()
            .copied()
            .min_by_key(|broker| leader_counts(led, totals, *broker))?;

        // The count in the topic decides, and the total count breaks ties.
        let (in_topic, in_total) = leader_counts(led, totals, to);
        if (in_topic + 1, in_total + 1) < leader_counts(led, totals, from) {
            return Some(trace_chain(layout, &reached, to));
        }
    }
}

/// Adds the eligible followers of the partitions that `leaders` lead to `reached`, except for `origin`, where the
/// search started. Returns those that are new.
fn reach_followers(
    layout: &Layout,
    led: &LedPartitions,
    origin: usize,
    leaders: &[usize],
    reached: &mut BTreeMap<usize, usize>,
) -> Vec<usize> {
    let mut new_followers = Vec::new();

    for index in leaders
        .iter()
        .filter_map(|leader| led.get(leader))
        .flatten()
    {
        let partition = &layout.partitions[*index];
        if partition.is_pinned {
            continue;
        }

        for follower in partition.replicas[1..].iter().copied() {
            let is_new = follower != origin && !reached.contains_key(&follower);
            if is_new && layout.brokers[follower].is_eligible {
                reached.insert(follower, *index);
                new_followers.push(follower);
            }
        }
    }

    new_followers
}

/// Follows the search back from broker `end` to its origin. Returns each partition on the way with its new leader.
fn trace_chain(
    layout: &Layout,
    reached: &BTreeMap<usize, usize>,
    end: usize,
) -> Vec<(usize, usize)> {
    let mut chain = Vec::new();
    let mut broker = end;
    while let Some(index) = reached.get(&broker) {
        chain.push((*index, broker));
        broker = layout.partitions[*index].replicas[0];
    }
    chain
}
