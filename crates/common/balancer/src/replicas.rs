//! Moves replicas between brokers, one goal at a time.
//!
//! A sweep visits each partition and moves at most one of its replicas, so that old and new brokers end up sharing
//! partitions. A sweep costs at most O(replicas x brokers).

use crate::layout::{BrokerState, GOALS, Layout, MIN_GAIN_BYTES};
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

/// A broker and its partitions of one topic by ascending size, which may include some that have since moved away.
#[derive(Clone, Copy)]
struct Hosted<'a> {
    broker: usize,
    partitions: &'a [usize],
}

/// Moves replicas until no move or swap improves a goal.
pub(crate) fn balance(layout: &mut Layout, topics: &[Vec<usize>]) {
    if layout.eligible.len() < 2 {
        return;
    }

    loop {
        if move_replicas(layout, topics) {
            continue;
        }

        // A swap copies two replicas, so it is the last resort.
        let mut has_swapped = false;
        for topic in topics {
            let has_topic_swapped = swap_replicas(layout, topic);
            has_swapped |= has_topic_swapped;
        }
        if !has_swapped {
            return;
        }
    }
}

/// Sweeps for each goal in turn, until no move improves it. Returns whether any replica moved.
fn move_replicas(layout: &mut Layout, topics: &[Vec<usize>]) -> bool {
    let mut has_moved = false;
    for goal in GOALS {
        for sources in [Sources::AboveMean, Sources::AboveMinimum] {
            while sweep(layout, topics, goal, sources) {
                has_moved = true;
            }
        }
    }
    has_moved
}

/// Moves replicas off the disks that are above the limit, also those of brokers that are not eligible.
pub(crate) fn relieve_disks(layout: &mut Layout, topics: &[Vec<usize>]) {
    for topic in topics {
        layout.select_topic(topic);
        for index in topic {
            relieve_partition_disks(layout, *index);
        }
    }
}

/// Moves each replica of partition `index` whose disk is above the limit, if a move improves on that.
fn relieve_partition_disks(layout: &mut Layout, index: usize) {
    for from in layout.partitions[index].replicas.clone() {
        if layout.excess_bytes(index, from) == 0 {
            continue;
        }

        // The best target for the racks may be too full, so this is not simply the move with the lowest cost.
        let moves = layout.possible_moves(index, from);
        let best = moves
            .filter(|(cost, _)| cost.improves(Reason::DiskSpace))
            .min();
        if let Some((_, to)) = best {
            layout.move_replica(index, from, to, Reason::DiskSpace);
        }
    }
}

/// Makes the best move for `goal` in each partition. Returns whether any replica moved.
fn sweep(layout: &mut Layout, topics: &[Vec<usize>], goal: Reason, sources: Sources) -> bool {
    let has_nothing_to_improve = match goal {
        Reason::Racks => !layout.has_racks(),
        Reason::Bytes => has_even_bytes(layout),
        _ => false,
    };
    if has_nothing_to_improve {
        return false;
    }

    let mut has_moved = false;
    for topic in topics {
        layout.select_topic(topic);
        let threshold = source_threshold(layout, goal, sources);

        for index in topic {
            if let Some((from, to)) = best_move(layout, *index, goal, threshold) {
                layout.move_replica(*index, from, to, goal);
                has_moved = true;
            }
        }
    }

    has_moved
}

/// Returns the load that a broker must exceed to lose a replica: the mean rounded up, or one more than the minimum.
fn source_threshold(layout: &Layout, goal: Reason, sources: Sources) -> i128 {
    let loads = layout
        .eligible
        .iter()
        .map(|broker| load(&layout.brokers[*broker], goal));
    let brokers = layout.eligible.len() as i128;

    match sources {
        Sources::AboveMean => (loads.sum::<i128>() + brokers - 1) / brokers,
        Sources::AboveMinimum => loads.min().unwrap_or(0) + 1,
    }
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

/// Returns the source and target of the best move of partition `index` that improves `goal`.
fn best_move(
    layout: &Layout,
    index: usize,
    goal: Reason,
    threshold: i128,
) -> Option<(usize, usize)> {
    let partition = &layout.partitions[index];
    // Only the rack and disk goals may fill the headroom below the disk limit. Otherwise a disk near the limit
    // would gain and lose replicas in turn.
    let may_use_headroom = goal <= Reason::DiskSpace;

    let mut best = None;
    for from in partition.replicas.iter().copied() {
        if !is_source(layout, index, from, goal, threshold) {
            continue;
        }

        for to in layout.eligible.iter().copied() {
            let has_space =
                may_use_headroom || layout.has_spare_space(index, to, partition.size_bytes);
            if has_space
                && let Some(cost) = layout.move_cost(index, from, to)
                && cost.improves(goal)
            {
                keep_min(&mut best, (cost, from, to));
            }
        }
    }

    let (_, from, to) = best?;
    Some((from, to))
}

/// Returns whether moving the replica of partition `index` off broker `from` may serve `goal`.
fn is_source(layout: &Layout, index: usize, from: usize, goal: Reason, threshold: i128) -> bool {
    let broker = &layout.brokers[from];
    if !broker.is_eligible {
        return false;
    }

    match goal {
        Reason::Racks => layout.shares_rack(index, from),
        Reason::DiskSpace => layout.excess_bytes(index, from) > 0,
        _ => load(broker, goal) > threshold,
    }
}

/// Replaces `min` with `candidate` if that is less, or if there is no minimum yet.
fn keep_min<T: Ord>(min: &mut Option<T>, candidate: T) {
    if min.as_ref().is_none_or(|min| candidate < *min) {
        *min = Some(candidate);
    }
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
    by_size.sort_by_key(|index| layout.partitions[*index].size_bytes);

    // A swap can improve both brokers, so its gain is at most twice the difference in size.
    let smallest_bytes = layout.partitions[by_size[0]].size_bytes;
    let largest_bytes = layout.partitions[by_size[by_size.len() - 1]].size_bytes;
    if 2 * (largest_bytes - smallest_bytes) < MIN_GAIN_BYTES || has_even_bytes(layout) {
        return false;
    }

    layout.select_topic(topic);
    let by_broker = group_by_eligible_broker(layout, &by_size);
    let hosts = by_broker.iter().map(|(broker, partitions)| Hosted {
        broker: *broker,
        partitions,
    });

    let mut has_swapped = false;
    for source in hosts.clone() {
        for target in hosts.clone() {
            if let Some((large, small)) = best_swap(layout, source, target) {
                layout.move_replica(large, source.broker, target.broker, Reason::Bytes);
                layout.move_replica(small, target.broker, source.broker, Reason::Bytes);
                has_swapped = true;
            }
        }
    }

    has_swapped
}

/// Returns those of `partitions` that each eligible broker has a replica of, in the same order.
fn group_by_eligible_broker(layout: &Layout, partitions: &[usize]) -> BTreeMap<usize, Vec<usize>> {
    let mut by_broker: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for index in partitions {
        for broker in &layout.partitions[*index].replicas {
            if layout.brokers[*broker].is_eligible {
                by_broker.entry(*broker).or_default().push(*index);
            }
        }
    }
    by_broker
}

/// Returns the large partition of `source` and the small partition of `target` whose exchange evens out bytes the most.
fn best_swap(layout: &Layout, source: Hosted<'_>, target: Hosted<'_>) -> Option<(usize, usize)> {
    let from = source.broker;
    let to = target.broker;

    let source_bytes = layout.brokers[from].bytes;
    let target_bytes = layout.brokers[to].bytes;
    let imbalance = layout.byte_imbalance(source_bytes) + layout.byte_imbalance(target_bytes);
    if source_bytes <= target_bytes || imbalance == 0 {
        return None;
    }

    let largest = swap_candidates(layout, source.partitions.iter().rev(), from, to);
    let smallest = swap_candidates(layout, target.partitions.iter(), to, from);

    let mut best = None;
    for large in largest {
        for small in smallest.iter().copied() {
            let bytes = layout.partitions[large].size_bytes - layout.partitions[small].size_bytes;
            let cost = layout.byte_cost(from, to, bytes);
            if cost < 0 && swap_fits(layout, large, small, from, to) {
                keep_min(&mut best, (cost, large, small));
            }
        }
    }

    let (_, large, small) = best?;
    Some((large, small))
}

/// Returns the first few of `partitions` that can move from broker `from` to broker `to` without affecting the racks.
fn swap_candidates<'a>(
    layout: &Layout,
    partitions: impl Iterator<Item = &'a usize>,
    from: usize,
    to: usize,
) -> Vec<usize> {
    partitions
        .copied()
        .filter(|index| layout.partitions[*index].replicas.contains(&from))
        .filter(|index| layout.rack_cost(*index, from, to) == Some(0))
        .take(MAX_SWAP_CANDIDATES)
        .collect()
}

/// Returns whether partition `large` can move from broker `from` to broker `to`, and partition `small` the other way,
/// without using the headroom of a disk. The replica that leaves a broker may not free the disk that the other one
/// fills.
fn swap_fits(layout: &Layout, large: usize, small: usize, from: usize, to: usize) -> bool {
    exchange_fits(layout, to, large, small) && exchange_fits(layout, from, small, large)
}

/// Returns whether `broker` has spare space for partition `arriving` if it loses partition `leaving`.
fn exchange_fits(layout: &Layout, broker: usize, arriving: usize, leaving: usize) -> bool {
    let added = &layout.partitions[arriving];
    let removed = &layout.partitions[leaving];

    let mut bytes = added.size_bytes;
    if added.location_on(broker) == removed.location_on(broker) {
        bytes -= removed.size_bytes;
    }
    layout.has_spare_space(arriving, broker, bytes)
}
