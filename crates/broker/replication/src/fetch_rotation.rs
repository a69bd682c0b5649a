//! Rotates the order of the partitions in a series of fetches, so that none is starved.
//!
//! A broker fills a response in request order, and only the first partition with records may exceed the size limits
//! (KIP-74). A partition whose next batch is larger than a limit therefore gets nothing until it comes first, even if
//! the partitions on both sides of it get records. The next fetch must start at such a partition, not after the last
//! one that got records.

/// What a partition contributed to a fetch response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchTurn {
    /// It had records or an error.
    Served,
    /// It had no records, but may have some that did not fit.
    Omitted,
    /// It had no records, and coming first would not have changed that.
    Empty,
}

/// What the current response has contained so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    NoneServed,
    SomeServed,
    /// A partition's records were omitted after another one had been served. It comes first in the next fetch.
    PartitionSkipped,
}

/// The position in a client's partitions at which its next fetch starts. `K` identifies and orders the partitions.
#[derive(Debug)]
pub struct FetchRotation<K> {
    last_served: Option<K>,
    phase: Phase,
}

impl<K> Default for FetchRotation<K> {
    fn default() -> Self {
        Self {
            last_served: None,
            phase: Phase::NoneServed,
        }
    }
}

impl<K: Clone + Ord> FetchRotation<K> {
    /// Starts a response. Call [`FetchRotation::record`] next for each of its partitions, in the response's order.
    pub fn begin_response(&mut self) {
        self.phase = Phase::NoneServed;
    }

    /// Records the next partition of the current response.
    pub fn record(&mut self, key: &K, turn: FetchTurn) {
        match (self.phase, turn) {
            (Phase::NoneServed | Phase::SomeServed, FetchTurn::Served) => {
                self.last_served = Some(key.clone());
                self.phase = Phase::SomeServed;
            }
            (Phase::SomeServed, FetchTurn::Omitted) => self.phase = Phase::PartitionSkipped,
            // No limit applied to this partition, so it has had its turn.
            (Phase::NoneServed, FetchTurn::Omitted) => {}
            (Phase::PartitionSkipped, _) | (_, FetchTurn::Empty) => {}
        }
    }

    /// Returns the partition after which the next fetch starts, or `None` if it starts with the lowest one.
    pub fn start_after(&self) -> Option<&K> {
        self.last_served.as_ref()
    }

    /// Puts `partitions`, which must be sorted by `key`, into the order of the next fetch.
    pub fn apply<T>(&self, partitions: &mut [T], key: impl Fn(&T) -> &K) {
        let start =
            partitions.partition_point(|partition| Some(key(partition)) <= self.start_after());

        partitions.rotate_left(start);
    }
}

#[cfg(test)]
mod tests {
    use super::{FetchRotation, FetchTurn};
    use std::collections::BTreeSet;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Traffic {
        /// Always has a small batch.
        Busy,
        /// Has a batch that exceeds the size limits.
        Oversized,
        /// Gets no records even if it comes first, but the client cannot know that.
        Throttled,
        Idle,
    }

    const KINDS: [Traffic; 4] = [
        Traffic::Busy,
        Traffic::Oversized,
        Traffic::Throttled,
        Traffic::Idle,
    ];
    const PARTITIONS: usize = 5;

    /// Fetches once from a broker whose response holds `capacity` small batches. Returns the partitions it served.
    fn fetch(
        rotation: &mut FetchRotation<usize>,
        traffic: &[Traffic],
        capacity: usize,
    ) -> Vec<usize> {
        let mut order = Vec::from_iter(0..traffic.len());
        rotation.apply(&mut order, |index| index);

        let mut served = Vec::new();
        rotation.begin_response();
        for index in order {
            let turn = match traffic[index] {
                Traffic::Busy if served.len() < capacity => FetchTurn::Served,
                Traffic::Oversized if served.is_empty() => FetchTurn::Served,
                Traffic::Busy | Traffic::Oversized | Traffic::Throttled => FetchTurn::Omitted,
                Traffic::Idle => FetchTurn::Empty,
            };

            rotation.record(&index, turn);
            if turn == FetchTurn::Served {
                served.push(index);
            }
        }

        served
    }

    /// Returns the combination of traffic whose digits in base 4 are `number`.
    fn combination(number: usize) -> Vec<Traffic> {
        (0..PARTITIONS)
            .map(|index| KINDS[(number >> (2 * index)) % KINDS.len()])
            .collect()
    }

    #[test]
    fn each_partition_with_records_is_served_within_one_fetch_per_partition() {
        for traffic in (0..1 << (2 * PARTITIONS)).map(combination) {
            let expected: BTreeSet<usize> = (0..PARTITIONS)
                .filter(|index| matches!(traffic[*index], Traffic::Busy | Traffic::Oversized))
                .collect();

            for capacity in 1..=PARTITIONS {
                let mut rotation = FetchRotation::default();
                let served: BTreeSet<usize> = (0..PARTITIONS)
                    .flat_map(|_| fetch(&mut rotation, &traffic, capacity))
                    .collect();

                assert_eq!(served, expected, "{traffic:?}, capacity {capacity}");
            }
        }
    }

    #[test]
    fn idle_partition_does_not_give_the_next_one_a_second_turn() {
        let traffic = [Traffic::Busy, Traffic::Idle, Traffic::Busy, Traffic::Busy];
        let mut rotation = FetchRotation::default();

        assert_eq!(fetch(&mut rotation, &traffic, 2), [0, 2]);
        assert_eq!(fetch(&mut rotation, &traffic, 2), [3, 0]);
    }
}
