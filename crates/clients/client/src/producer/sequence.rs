//! Producer IDs, epochs and sequence numbers, by which a leader recognizes duplicates and gaps (KIP-98).
//!
//! A partition numbers its records from 0 in one epoch. After a gap, the leader accepts nothing more in that epoch, so
//! the partition starts again in a later one (KIP-360). The other partitions keep theirs.

use types::{ProducerEpoch, ProducerId};

/// A producer ID with its epoch.
pub(super) type ProducerIdAndEpoch = (ProducerId, ProducerEpoch);

/// The highest epoch that a producer may use. Kafka reserves the one above it for fencing.
pub(super) const LAST_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// The identity with which a partition starts a sequence. No partition that needs a sequence has used it before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Identity {
    /// The producer is not idempotent, so its batches have no sequence numbers.
    None,
    /// The producer chooses its own epochs.
    Idempotent(ProducerIdAndEpoch),
    /// The epochs are used up, and the producer needs a new ID.
    Exhausted,
    /// The transaction coordinator chooses the epochs.
    Transactional(ProducerIdAndEpoch),
}

impl Identity {
    /// Returns a new sequence, or `None` if the producer has no ID.
    pub(super) fn start_sequence(self) -> Option<Sequence> {
        match self {
            Identity::Idempotent(producer) | Identity::Transactional(producer) => {
                Some(Sequence { producer, next: 0 })
            }
            Identity::None | Identity::Exhausted => None,
        }
    }

    /// Ensures that no later sequence has the epoch of `ended`.
    pub(super) fn retire(&mut self, ended: Sequence) {
        if *self != Identity::Idempotent(ended.producer) {
            return;
        }

        let (id, epoch) = ended.producer;
        *self = if epoch.0 < LAST_EPOCH.0 {
            Identity::Idempotent((id, ProducerEpoch(epoch.0 + 1)))
        } else {
            Identity::Exhausted
        };
    }
}

/// The numbering of one partition's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sequence {
    pub(super) producer: ProducerIdAndEpoch,
    next: i32,
}

impl Sequence {
    /// Reserves numbers for `record_count` records, and returns the first. Numbers wrap from 2^31-1 to 0.
    pub(super) fn reserve(&mut self, record_count: i32) -> i32 {
        let first = self.next;
        self.next = first.wrapping_add(record_count) & i32::MAX;

        first
    }
}
