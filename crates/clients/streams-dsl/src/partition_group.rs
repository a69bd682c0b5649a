//! Chooses the next record for a task to process, by comparing the first buffered record of each partition and taking
//! the one with the lowest timestamp.

use std::collections::{BTreeMap, VecDeque};
use types::Timestamp;

/// Fetched records waiting to be processed, by partition.
///
/// Ties between timestamps are broken as in Java's `PriorityQueue`, which Kafka Streams uses. An application migrated
/// from Java therefore produces the same results.
#[derive(Debug)]
pub struct PartitionGroup<P, R> {
    queues: BTreeMap<P, VecDeque<(Timestamp, R)>>,
    /// A binary heap of the partitions that have buffered records, ordered by the timestamp of each partition's first
    /// record.
    heap: Vec<(Timestamp, P)>,
}

impl<P, R> Default for PartitionGroup<P, R> {
    fn default() -> Self {
        PartitionGroup {
            queues: BTreeMap::new(),
            heap: Vec::new(),
        }
    }
}

impl<P: Ord + Copy, R> PartitionGroup<P, R> {
    /// Appends a record to its partition's queue.
    pub fn add(&mut self, partition: P, timestamp: Timestamp, record: R) {
        let queue = self.queues.entry(partition).or_default();
        queue.push_back((timestamp, record));
        if queue.len() == 1 {
            self.heap_push((timestamp, partition));
        }
    }

    /// Removes and returns the next record to process.
    pub fn take_next(&mut self) -> Option<(P, Timestamp, R)> {
        let (_, partition) = self.heap_pop()?;
        let queue = self.queues.get_mut(&partition)?;
        let (timestamp, record) = queue.pop_front()?;

        if let Some(&(next_timestamp, _)) = queue.front() {
            self.heap_push((next_timestamp, partition));
        }
        Some((partition, timestamp, record))
    }

    fn heap_push(&mut self, head: (Timestamp, P)) {
        let mut index = self.heap.len();
        self.heap.push(head);

        while index > 0 {
            let parent = (index - 1) / 2;
            if self.timestamp_at(parent) <= self.timestamp_at(index) {
                break;
            }

            self.heap.swap(index, parent);
            index = parent;
        }
    }

    fn heap_pop(&mut self) -> Option<(Timestamp, P)> {
        let last = self.heap.pop()?;
        let Some(first) = self.heap.first().copied() else {
            return Some(last);
        };

        self.heap[0] = last;
        let mut index = 0;
        while let Some(child) = self.earliest_child(index) {
            if self.timestamp_at(index) <= self.timestamp_at(child) {
                break;
            }

            self.heap.swap(index, child);
            index = child;
        }

        Some(first)
    }

    /// Returns the heap index of the child with the lower timestamp. The left child wins a tie.
    fn earliest_child(&self, parent: usize) -> Option<usize> {
        let left = 2 * parent + 1;
        let right = left + 1;

        if right < self.heap.len() && self.timestamp_at(right) < self.timestamp_at(left) {
            Some(right)
        } else if left < self.heap.len() {
            Some(left)
        } else {
            None
        }
    }

    fn timestamp_at(&self, index: usize) -> Timestamp {
        let (timestamp, _) = self.heap[index];
        timestamp
    }
}
