//! Remembers the produced batches that this node has just refused, and that their producers will send again.
//!
//! A log accepts any sequence number from a producer that it does not know (KIP-360). Without this memory, a producer
//! with several requests in flight could lose its first batch:
//!
//! ```text
//! batch 0   refused, because the partition is still being created
//! batch 1   accepted, because the producer is unknown
//! batch 0   retried, and rejected as out of order
//! ```
//!
//! The memory belongs to the node rather than to a log, because the first refusal can precede the log. It is bounded by
//! [`MAX_REFUSED_BATCHES`] and [`REFUSAL_MEMORY_MS`]. A forgotten refusal only restores the rule of KIP-360.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use types::{MonotonicTime, ProducerEpoch, ProducerId, Uuid};

/// How long a refusal is remembered. This is the default `request.timeout.ms`: by then a producer has seen the refusal
/// or has closed the connection, and sends its batches again in order.
const REFUSAL_MEMORY_MS: i64 = 30_000;
/// The maximum number of remembered refusals. The oldest is forgotten first.
const MAX_REFUSED_BATCHES: usize = 16_384;

/// A topic as a Produce request identifies it. The node may not know the topic yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKey {
    Id(Uuid),
    Name(Arc<str>),
}

/// The scope of a sequence number: one epoch of one producer in one partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SequenceScope {
    pub(crate) producer_id: ProducerId,
    pub(crate) producer_epoch: ProducerEpoch,
    pub(crate) partition: i32,
    pub(crate) topic: TopicKey,
}

/// A batch, identified by its scope and its base sequence.
type BatchId = (SequenceScope, i32);

/// The batches that this node has recently refused with an error after which a producer retries.
#[derive(Debug, Default)]
pub struct RefusedBatches {
    refusals: Mutex<Refusals>,
    /// Whether `refusals` has an entry, so that a batch needs no lock while none has been refused.
    has_refusals: AtomicBool,
}

/// The same refusals in two orders.
#[derive(Debug, Default)]
struct Refusals {
    by_batch: BTreeMap<BatchId, MonotonicTime>,
    by_time: BTreeSet<(MonotonicTime, BatchId)>,
}

impl RefusedBatches {
    /// Returns whether no refusal is remembered. Takes no lock.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_refusals.load(Ordering::Relaxed)
    }

    /// Records that the batch with base sequence `sequence` was refused at `now`.
    pub(crate) fn record(&self, scope: SequenceScope, sequence: i32, now: MonotonicTime) {
        self.update(now, |refusals| refusals.insert((scope, sequence), now));
    }

    /// Returns the base sequence of a remembered batch that precedes `sequence`, if there is one.
    pub(crate) fn find_earlier(
        &self,
        scope: &SequenceScope,
        sequence: i32,
        now: MonotonicTime,
    ) -> Option<i32> {
        self.update(now, |refusals| {
            refusals
                .sequences(scope)
                .find(|refused| precedes(*refused, sequence))
        })
    }

    /// Forgets the refusals in `scope`, because its log has accepted a batch and now checks the order itself.
    pub(crate) fn forget(&self, scope: &SequenceScope, now: MonotonicTime) {
        self.update(now, |refusals| {
            let sequences: Vec<i32> = refusals.sequences(scope).collect();
            for sequence in sequences {
                refusals.remove((scope.clone(), sequence));
            }
        });
    }

    /// Forgets the refusals that have expired at `now`, and then runs `change`.
    fn update<T>(&self, now: MonotonicTime, change: impl FnOnce(&mut Refusals) -> T) -> T {
        let mut refusals = self.refusals.lock();
        refusals.expire(now);

        let result = change(&mut refusals);

        let count = refusals.by_batch.len();
        assert_eq!(count, refusals.by_time.len(), "the two orders should agree");
        assert!(
            count <= MAX_REFUSED_BATCHES,
            "{count} refusals are too many"
        );
        self.has_refusals.store(count > 0, Ordering::Relaxed);
        result
    }
}

impl Refusals {
    fn insert(&mut self, batch: BatchId, now: MonotonicTime) {
        self.remove(batch.clone());
        if self.by_batch.len() == MAX_REFUSED_BATCHES {
            self.remove_oldest();
        }

        self.by_batch.insert(batch.clone(), now);
        self.by_time.insert((now, batch));
    }

    fn sequences(&self, scope: &SequenceScope) -> impl Iterator<Item = i32> {
        self.by_batch
            .range((scope.clone(), 0)..=(scope.clone(), i32::MAX))
            .map(|((_, sequence), _)| *sequence)
    }

    fn expire(&mut self, now: MonotonicTime) {
        while let Some((refused_at, _)) = self.by_time.first()
            && refused_at.plus_millis(REFUSAL_MEMORY_MS) <= now
        {
            self.remove_oldest();
        }
    }

    fn remove(&mut self, batch: BatchId) {
        if let Some(refused_at) = self.by_batch.remove(&batch) {
            self.by_time.remove(&(refused_at, batch));
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((_, batch)) = self.by_time.pop_first() {
            self.by_batch.remove(&batch);
        }
    }
}

/// Returns whether sequence number `first` comes before `second`. Sequence numbers wrap around after `i32::MAX`.
fn precedes(first: i32, second: i32) -> bool {
    let distance = second.wrapping_sub(first) & i32::MAX;

    (1..=i32::MAX / 2).contains(&distance)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: MonotonicTime = MonotonicTime(0);

    fn scope(producer_id: i64, producer_epoch: i16, partition: i32) -> SequenceScope {
        SequenceScope {
            producer_id: ProducerId(producer_id),
            producer_epoch: ProducerEpoch(producer_epoch),
            partition,
            topic: TopicKey::Name("t".into()),
        }
    }

    #[test]
    fn refusal_concerns_only_later_batches_of_its_producer_epoch_and_partition() {
        let refused = RefusedBatches::default();
        refused.record(scope(1, 0, 0), 5, START);

        let found = [4, 5, 6].map(|next| refused.find_earlier(&scope(1, 0, 0), next, START));
        assert_eq!(found, [None, None, Some(5)]);

        let other_topic = SequenceScope {
            topic: TopicKey::Name("u".into()),
            ..scope(1, 0, 0)
        };
        for other in [scope(2, 0, 0), scope(1, 1, 0), scope(1, 0, 1), other_topic] {
            assert_eq!(refused.find_earlier(&other, 6, START), None, "{other:?}");
        }
    }

    #[test]
    fn sequence_numbers_wrap_around() {
        assert!(precedes(i32::MAX, 0));
        assert!(!precedes(0, i32::MAX));
    }

    #[test]
    fn each_refusal_expires_after_its_last_repetition() {
        let refused = RefusedBatches::default();
        let scope = scope(1, 0, 0);
        for (sequence, at_ms) in [(0, 0), (1, 0), (1, 10)] {
            refused.record(scope.clone(), sequence, START.plus_millis(at_ms));
        }

        let find = |ms| refused.find_earlier(&scope, 2, START.plus_millis(REFUSAL_MEMORY_MS + ms));

        assert_eq!([-1, 0, 10].map(find), [Some(0), Some(1), None]);
        assert!(refused.is_empty());
    }

    #[test]
    fn oldest_refusal_makes_room_for_a_new_one() {
        let refused = RefusedBatches::default();
        let now = START.plus_millis(1);
        refused.record(scope(1, 0, 0), 0, START);

        for partition in (0..).take(MAX_REFUSED_BATCHES) {
            refused.record(scope(2, 0, partition), 0, now);
        }

        assert_eq!(refused.find_earlier(&scope(1, 0, 0), 1, now), None);
        assert_eq!(refused.find_earlier(&scope(2, 0, 0), 1, now), Some(0));
    }
}
