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
    for leader in layout
        .partitions
        .iter()
        .filter_map(|partition| partition.replicas.first())
    {
        totals[*leader] += 1;
    }
    loop {
        let mut has_changed = false;
        for topic in topics {
            has_changed |= balance_topic(layout, topic, &mut totals);
        }
        if !has_changed {
            return;
        }
    }
}

/// Repeatedly relieves the broker that leads the most partitions of a topic. Returns whether any leader changed.
fn balance_topic(layout: &mut Layout, topic: &[usize], totals: &mut [usize]) -> bool {
    let mut led = LedPartitions::new();
    for at in topic {
        if let Some(leader) = layout.partitions[*at]
            .replicas
            .first()
            .filter(|at| layout.brokers[**at].is_eligible)
        {
            led.entry(*leader).or_default().insert(*at);
        }
    }
    let mut sources: BTreeSet<usize> = led.keys().copied().collect();
    let mut has_changed = false;
    while let Some(from) = sources
        .iter()
        .copied()
        .max_by_key(|broker| leader_counts(&led, totals, *broker))
    {
        let Some(chain) = find_chain(layout, &led, totals, from) else {
            sources.remove(&from);
            continue;
        };
        for (at, leader) in chain {
            let replicas = &mut layout.partitions[at].replicas;
            let position = replicas.iter().position(|broker| *broker == leader);
            led.entry(replicas[0]).or_default().remove(&at);
            led.entry(leader).or_default().insert(at);
            totals[replicas[0]] -= 1;
            totals[leader] += 1;
            replicas.swap(0, position.expect("the new leader should be a replica"));
        }
        has_changed = true;
    }
    has_changed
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
    loop {
        let mut next = Vec::new();
        let partitions = frontier
            .iter()
            .filter_map(|broker| led.get(broker))
            .flatten();
        for at in partitions.filter(|at| !layout.partitions[**at].is_pinned) {
            for follower in layout.partitions[*at].replicas[1..].iter().copied() {
                if follower != from
                    && layout.brokers[follower].is_eligible
                    && !reached.contains_key(&follower)
                {
                    reached.insert(follower, *at);
                    next.push(follower);
                }
            }
        }
        let mut to = next
            .iter()
            .copied()
            .min_by_key(|broker| leader_counts(led, totals, *broker))?;
        let (in_topic, in_total) = leader_counts(led, totals, to);
        if (in_topic + 1, in_total + 1) < leader_counts(led, totals, from) {
            let mut chain = Vec::new();
            while let Some(at) = reached.get(&to) {
                chain.push((*at, to));
                to = layout.partitions[*at].replicas[0];
            }
            return Some(chain);
        }
        frontier = next;
    }
}
