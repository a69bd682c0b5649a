//! Moves replicas between brokers, one goal at a time.
//!
//! A sweep visits each partition and moves at most one of its replicas, so that old and new brokers end up sharing
//! partitions. A sweep costs at most O(replicas x brokers).

use crate::layout::{BrokerState, Layout, MIN_GAIN_BYTES};
use crate::model::Reason;
use std::collections::BTreeMap;

/// The number of partitions on each of two brokers that are considered for a swap.
const MAX_SWAP_CANDIDATES: usize = 8;

/// The brokers that may lose a replica in a sweep.
#[derive(Clone, Copy)]
enum Sources {
    /// Brokers above the mean. Trying these first avoids taking a replica from a broker that later needs another one.
    AboveMean,
    /// Brokers above the minimum. Racks and disks can make the mean unreachable.
    AboveMinimum,
}

/// Moves replicas until no move or swap improves a goal.
pub(crate) fn balance(layout: &mut Layout, topics: &[Vec<usize>]) {
    if layout.eligible.len() < 2 {
        return;
    }
    loop {
        let mut has_moved = false;
        for goal in [
            Reason::Racks,
            Reason::DiskSpace,
            Reason::TopicReplicas,
            Reason::Bytes,
            Reason::ReplicaCount,
        ] {
            for sources in [Sources::AboveMean, Sources::AboveMinimum] {
                while sweep(layout, topics, goal, sources) {
                    has_moved = true;
                }
            }
        }
        // A swap copies two replicas, so it is the last resort.
        if !has_moved {
            for topic in topics {
                has_moved |= swap_replicas(layout, topic);
            }
        }
        if !has_moved {
            return;
        }
    }
}

/// Moves replicas off the disks that are above the limit, also those of brokers that are not eligible.
pub(crate) fn relieve_disks(layout: &mut Layout, topics: &[Vec<usize>]) {
    for topic in topics {
        layout.select_topic(topic);
        for at in topic.iter().copied() {
            for from in layout.partitions[at].replicas.clone() {
                if layout.excess_bytes(at, from) == 0 {
                    continue;
                }

                // The best target for the racks may be too full, so this is not simply the move with the lowest cost.
                let costs = layout
                    .eligible
                    .iter()
                    .filter_map(|to| Some((layout.move_cost(at, from, *to)?, *to)));
                let best = costs
                    .filter(|(cost, _)| cost.improves(Reason::DiskSpace))
                    .min();
                if let Some((_, to)) = best {
                    layout.move_replica(at, from, to, Reason::DiskSpace);
                }
            }
        }
    }
}

/// Makes the best move for `goal` in each partition. Returns whether any replica moved.
fn sweep(layout: &mut Layout, topics: &[Vec<usize>], goal: Reason, sources: Sources) -> bool {
    if (goal == Reason::Racks && !layout.has_racks())
        || (goal == Reason::Bytes && has_even_bytes(layout))
    {
        return false;
    }
    let mut has_moved = false;
    for topic in topics {
        layout.select_topic(topic);
        let loads = layout
            .eligible
            .iter()
            .map(|broker| load(&layout.brokers[*broker], goal));
        let brokers = layout.eligible.len() as i128;
        let threshold = match sources {
            Sources::AboveMean => (loads.sum::<i128>() + brokers - 1) / brokers,
            Sources::AboveMinimum => loads.min().unwrap_or(0) + 1,
        };
        for at in topic {
            if let Some((from, to)) = best_move(layout, *at, goal, threshold) {
                layout.move_replica(*at, from, to, goal);
                has_moved = true;
            }
        }
    }
    has_moved
}

/// Returns the quantity that `goal` evens out, or 0 if the goal is not an even distribution.
fn load(broker: &BrokerState, goal: Reason) -> i128 {
    match goal {
        Reason::TopicReplicas => broker.topic_replicas,
        Reason::Bytes => broker.bytes,
        Reason::ReplicaCount => broker.replicas,
        Reason::Requested
        | Reason::Drain
        | Reason::DeadBroker
        | Reason::Racks
        | Reason::DiskSpace
        | Reason::Leaders => 0,
    }
}

/// Returns the source and target of the best move of partition `at` that improves `goal`.
fn best_move(layout: &Layout, at: usize, goal: Reason, threshold: i128) -> Option<(usize, usize)> {
    let is_source = |from: usize| {
        let broker = &layout.brokers[from];
        if goal == Reason::Racks {
            layout.shares_rack(at, from)
        } else if goal == Reason::DiskSpace {
            layout.excess_bytes(at, from) > 0
        } else {
            load(broker, goal) > threshold
        }
    };
    let replicas = layout.partitions[at].replicas.iter().copied();
    let sources = replicas.filter(|from| layout.brokers[*from].is_eligible && is_source(*from));
    let moves = sources.flat_map(|from| layout.eligible.iter().map(move |to| (from, *to)));
    let size_bytes = layout.partitions[at].size_bytes;
    let moves = moves
        .filter(|(_, to)| goal <= Reason::DiskSpace || layout.has_spare_space(at, *to, size_bytes));
    let costs = moves.filter_map(|(from, to)| Some((layout.move_cost(at, from, to)?, from, to)));
    costs
        .filter(|(cost, _, _)| cost.improves(goal))
        .min()
        .map(|(_, from, to)| (from, to))
}

fn has_even_bytes(layout: &Layout) -> bool {
    layout
        .eligible
        .iter()
        .all(|broker| layout.byte_imbalance(layout.brokers[*broker].bytes) == 0)
}

/// Evens out bytes by exchanging large and small partitions of one topic, which keeps the topic's spread. Returns
/// whether any replicas were exchanged.
fn swap_replicas(layout: &mut Layout, topic: &[usize]) -> bool {
    let mut by_size = topic.to_vec();
    by_size.sort_by_key(|at| layout.partitions[*at].size_bytes);
    let size_range = layout.partitions[by_size[by_size.len() - 1]].size_bytes
        - layout.partitions[by_size[0]].size_bytes;
    // A swap can improve both brokers, so its gain is at most twice the difference in size.
    if 2 * size_range < MIN_GAIN_BYTES || has_even_bytes(layout) {
        return false;
    }
    layout.select_topic(topic);
    let mut hosted: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for at in by_size {
        for broker in layout.partitions[at]
            .replicas
            .iter()
            .filter(|broker| layout.brokers[**broker].is_eligible)
        {
            hosted.entry(*broker).or_default().push(at);
        }
    }
    let mut has_swapped = false;
    for (from, on_source) in &hosted {
        for (to, on_target) in &hosted {
            if let Some((large, small)) = best_swap(layout, (*from, on_source), (*to, on_target)) {
                layout.move_replica(large, *from, *to, Reason::Bytes);
                layout.move_replica(small, *to, *from, Reason::Bytes);
                has_swapped = true;
            }
        }
    }
    has_swapped
}

/// Returns the large partition of `source` and the small partition of `target` whose exchange evens out bytes the most.
/// Each argument is a broker and its partitions by ascending size, which may include some that have since moved away.
fn best_swap(
    layout: &Layout,
    source: (usize, &Vec<usize>),
    target: (usize, &Vec<usize>),
) -> Option<(usize, usize)> {
    let (from, to) = (source.0, target.0);
    let (more, fewer) = (layout.brokers[from].bytes, layout.brokers[to].bytes);
    if more <= fewer || layout.byte_imbalance(more) + layout.byte_imbalance(fewer) == 0 {
        return None;
    }
    let can_move = |at: usize, from: usize, to: usize| {
        layout.partitions[at].replicas.contains(&from) && layout.rack_cost(at, from, to) == Some(0)
    };
    let largest = source
        .1
        .iter()
        .rev()
        .copied()
        .filter(|at| can_move(*at, from, to))
        .take(MAX_SWAP_CANDIDATES);
    let smallest: Vec<usize> = target
        .1
        .iter()
        .copied()
        .filter(|at| can_move(*at, to, from))
        .take(MAX_SWAP_CANDIDATES)
        .collect();
    let pairs = largest.flat_map(|large| smallest.iter().map(move |small| (large, *small)));
    let swaps = pairs.filter_map(|(large, small)| {
        let bytes = layout.partitions[large].size_bytes - layout.partitions[small].size_bytes;
        let cost = layout.byte_cost(from, to, bytes);
        (cost < 0 && swap_fits(layout, large, small, from, to)).then_some((cost, large, small))
    });
    swaps.min().map(|(_, large, small)| (large, small))
}

/// Returns whether partition `large` can move from broker `from` to broker `to`, and partition `small` the other way,
/// without using the headroom of a disk. The replica that leaves a broker may not free the disk that the other one
/// fills.
fn swap_fits(layout: &Layout, large: usize, small: usize, from: usize, to: usize) -> bool {
    let fits = |arriving: usize, leaving: usize, broker: usize| {
        let mut bytes = layout.partitions[arriving].size_bytes;
        if layout.partitions[arriving].location_on(broker)
            == layout.partitions[leaving].location_on(broker)
        {
            bytes -= layout.partitions[leaving].size_bytes;
        }
        layout.has_spare_space(arriving, broker, bytes)
    };

    fits(large, small, to) && fits(small, large, from)
}
