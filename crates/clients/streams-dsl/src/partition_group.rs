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
        if let Some((head, _)) = queue.front() {
            let head = *head;
            self.heap_push((head, partition));
        }
        Some((partition, timestamp, record))
    }

    fn heap_push(&mut self, head: (Timestamp, P)) {
        let mut at = self.heap.len();
        self.heap.push(head);
        while at > 0 && head.0 < self.heap[(at - 1) / 2].0 {
            self.heap.swap(at, (at - 1) / 2);
            at = (at - 1) / 2;
        }
    }

    fn heap_pop(&mut self) -> Option<(Timestamp, P)> {
        let last = self.heap.pop()?;
        let Some(first) = self.heap.first().copied() else {
            return Some(last);
        };
        self.heap[0] = last;
        let mut at = 0;
        while let Some(left) = self.heap.get(2 * at + 1) {
            let right = self.heap.get(2 * at + 2).filter(|right| right.0 < left.0);
            let (child, least) = right.map_or((2 * at + 1, left.0), |right| (2 * at + 2, right.0));
            if last.0 <= least {
                break;
            }
            self.heap.swap(at, child);
            at = child;
        }
        Some(first)
    }
}
