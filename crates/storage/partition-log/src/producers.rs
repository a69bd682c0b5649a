//! The producer state of a log (KIP-98). It holds the last batches of each idempotent producer, so that a retry is
//! answered with its first offsets and a gap is refused. It also holds the open transactions, so that the last stable
//! offset is known.
//!
//! The state is a fold over the log's batches; snapshots in Kafka's format only shorten the fold.

mod snapshot;
mod transactions;

use record::BatchHeader;
use std::collections::{BTreeMap, VecDeque};
use types::{ErrorCode, Monotonic, Offset, ProducerEpoch, ProducerId, Refusal, Timestamp};

pub(crate) use snapshot::SUFFIX as SNAPSHOT;
pub use transactions::NewTransaction;

/// Batches remembered of each producer: what `max.in.flight.requests.per.connection` may be at most.
const BATCHES_MAX: usize = 5;

/// A batch that a producer has appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerBatch {
    /// Sequence number of its first record; -1 when only the last is known, as after loading a snapshot.
    pub first_sequence: i32,
    /// Sequence number of its last record.
    pub last_sequence: i32,
    /// Offset of its first record.
    pub first_offset: Offset,
    /// Offset of its last record.
    pub last_offset: Offset,
    /// Its max timestamp.
    pub timestamp: Timestamp,
}

impl ProducerBatch {
    fn of(header: &BatchHeader) -> Self {
        Self {
            first_sequence: header.base_sequence,
            last_sequence: header.last_sequence(),
            first_offset: header.base_offset,
            last_offset: header.last_offset(),
            timestamp: header.max_timestamp,
        }
    }
}

/// The state of one producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerEntry {
    /// Its epoch.
    pub epoch: ProducerEpoch,
    /// Its last batches, oldest first; at most five.
    pub batches: VecDeque<ProducerBatch>,
    /// Timestamp of what it last wrote: its own clock's.
    pub last_timestamp: Timestamp,
    /// When it was last heard of, by the broker's clock.
    pub(crate) last_heard: Timestamp,
    /// Epoch of the coordinator that wrote its last marker; -1 when none did.
    pub coordinator_epoch: i32,
    /// First offset of its open transaction.
    pub txn_first_offset: Option<Offset>,
    last_marker: transactions::LastMarker,
    /// Since when nothing was heard of it: the first look for idle producers after it was heard of last; `None` before
    /// that look.
    idle_since: Option<Monotonic>,
    /// Read from a snapshot, which keeps the last batch only: the log may hold more of the window than is known here.
    pub(crate) is_partial: bool,
}

impl ProducerEntry {
    fn new(epoch: ProducerEpoch) -> Self {
        Self {
            epoch,
            batches: VecDeque::new(),
            last_timestamp: Timestamp::NONE,
            last_heard: Timestamp::NONE,
            coordinator_epoch: -1,
            txn_first_offset: None,
            last_marker: transactions::LastMarker::default(),
            idle_since: None,
            is_partial: false,
        }
    }

    /// Sequence number of the last record, -1 when there is none.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        self.batches.back().map_or(-1, |batch| batch.last_sequence)
    }
}

/// Why a producer's batch is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerRefusal {
    /// A newer incarnation of the producer has written.
    #[error("epoch {got} of producer {id} is older than {current}, which has written since")]
    Fenced {
        /// The producer.
        id: ProducerId,
        /// The newest epoch.
        current: ProducerEpoch,
        /// The batch's epoch.
        got: ProducerEpoch,
    },
    /// Batches are missing before this one, or it is an old one that is no longer remembered.
    #[error("out-of-order sequence {got} from producer {id}; the last sequence was {last}")]
    OutOfOrder {
        /// The producer.
        id: ProducerId,
        /// Sequence number of its last record.
        last: i32,
        /// The batch's first sequence number.
        got: i32,
    },
    /// A transactional batch, and no transaction that its coordinator knows to write here.
    #[error("producer {id} has no open transaction that includes this partition")]
    NoTransaction {
        /// The producer.
        id: ProducerId,
    },
    /// A batch beside the open transaction of its producer.
    #[error("producer {id} sent a non-transactional batch during an open transaction")]
    NotTransactional {
        /// The producer.
        id: ProducerId,
    },
    /// A newer coordinator has ended a transaction of the producer.
    #[error("epoch {got} of the coordinator of producer {id} is older than {current}, which has written since")]
    CoordinatorFenced {
        /// The producer.
        id: ProducerId,
        /// The newest epoch.
        current: i32,
        /// The marker's epoch.
        got: i32,
    },
}

impl From<ProducerRefusal> for Refusal {
    fn from(refusal: ProducerRefusal) -> Self {
        let code = match refusal {
            ProducerRefusal::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
            ProducerRefusal::OutOfOrder { .. } => ErrorCode::OutOfOrderSequenceNumber,
            ProducerRefusal::NoTransaction { .. } | ProducerRefusal::NotTransactional { .. } => {
                ErrorCode::InvalidTxnState
            }
            ProducerRefusal::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        };
        Refusal::new(code, refusal.to_string())
    }
}

/// The producers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerStates {
    producers: BTreeMap<ProducerId, ProducerEntry>,
    /// Open transactions by their first offset.
    open: BTreeMap<Offset, ProducerId>,
    /// Ended transactions whose marker the high watermark has not passed: first offset and the marker's.
    ended: BTreeMap<Offset, Offset>,
}

impl ProducerStates {
    /// The producers whose batches all lie before `offset`, so that a log that begins there cannot learn of them.
    #[must_use]
    pub fn before(&self, offset: Offset) -> ProducerStates {
        let is_before = |(_, entry): &(&ProducerId, &ProducerEntry)| {
            entry.batches.back().is_some_and(|last| last.last_offset < offset)
                && entry.txn_first_offset.is_none_or(|first| first < offset)
        };
        let producers: BTreeMap<_, _> =
            self.producers.iter().filter(is_before).map(|(id, entry)| (*id, entry.clone())).collect();
        let open = producers.iter().filter_map(|(id, entry)| Some((entry.txn_first_offset?, *id))).collect();
        ProducerStates { producers, open, ended: BTreeMap::new() }
    }

    /// Checks a batch against what is known.
    ///
    /// # Errors
    /// See [`ProducerRefusal`]. A retry is no error: the batch that it repeats is returned.
    pub fn check(&self, header: &BatchHeader) -> Result<Option<ProducerBatch>, ProducerRefusal> {
        // Records that a coordinator writes in a producer's name have no sequence, and were checked before.
        if !header.has_producer_id() || header.base_sequence < 0 {
            return Ok(None);
        }
        let Some(entry) = self.producers.get(&header.producer_id) else { return Ok(None) };
        let id = header.producer_id;
        if header.producer_epoch < entry.epoch {
            return Err(ProducerRefusal::Fenced { id, current: entry.epoch, got: header.producer_epoch });
        }
        if entry.txn_first_offset.is_some() && !header.is_transactional() {
            return Err(ProducerRefusal::NotTransactional { id });
        }
        let got = header.base_sequence;
        if header.producer_epoch > entry.epoch {
            let starts_anew = got == 0 || entry.epoch.0 < 0;
            return if starts_anew { Ok(None) } else { Err(ProducerRefusal::OutOfOrder { id, last: -1, got }) };
        }
        let last_sequence = header.last_sequence();
        let repeats = |batch: &&ProducerBatch| {
            batch.last_sequence == last_sequence && (batch.first_sequence == got || batch.first_sequence == -1)
        };
        if let Some(batch) = entry.batches.iter().find(repeats) {
            return Ok(Some(*batch));
        }
        let last = entry.last_sequence();
        let follows = i64::from(got) == i64::from(last) + 1 || (got == 0 && last == i32::MAX);
        if follows { Ok(None) } else { Err(ProducerRefusal::OutOfOrder { id, last, got }) }
    }

    /// Folds a batch of the log in, which was appended at `now`. `marker` is the coordinator's epoch and whether it
    /// commits, for a transaction marker. Returns the transaction that the marker ended: its first offset.
    pub fn apply(&mut self, header: &BatchHeader, marker: Option<(i32, bool)>, now: Timestamp) -> Option<Offset> {
        if !header.has_producer_id() {
            return None;
        }
        let entry =
            self.producers.entry(header.producer_id).or_insert_with(|| ProducerEntry::new(header.producer_epoch));
        if header.producer_epoch != entry.epoch {
            entry.epoch = header.producer_epoch;
            entry.batches.clear();
            entry.is_partial = false;
        }
        entry.last_timestamp = header.max_timestamp;
        entry.last_heard = now;
        entry.idle_since = None;
        if let Some((coordinator_epoch, _)) = marker {
            entry.coordinator_epoch = coordinator_epoch;
            entry.last_marker = transactions::LastMarker(Some(header.base_offset));
            let first = entry.txn_first_offset.take()?;
            self.open.remove(&first);
            self.ended.insert(first, header.last_offset());
            return Some(first);
        }
        if entry.batches.len() == BATCHES_MAX {
            entry.batches.pop_front();
        }
        entry.batches.push_back(ProducerBatch::of(header));
        entry.is_partial &= entry.batches.len() < BATCHES_MAX;
        if header.is_transactional() && entry.txn_first_offset.is_none() {
            entry.txn_first_offset = Some(header.base_offset);
            self.open.insert(header.base_offset, header.producer_id);
        }
        None
    }

    /// The first offset of a transaction that is open, or ended by a marker at or above `high_watermark`.
    #[must_use]
    pub fn first_unstable(&self, high_watermark: Offset) -> Option<Offset> {
        let ended = self.ended.iter().find(|(_, marker)| **marker >= high_watermark).map(|(first, _)| *first);
        let open = self.open.keys().next().copied();
        open.into_iter().chain(ended).min()
    }

    /// Whether producers that are still remembered have written transactions.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.producers.values().any(|entry| entry.coordinator_epoch >= 0 || entry.txn_first_offset.is_some())
    }

    /// Forgets ended transactions whose marker the high watermark has passed.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        if !self.ended.is_empty() {
            self.ended.retain(|_, marker| *marker >= high_watermark);
        }
    }

    /// The producer has sent a batch again that it had sent before.
    pub(crate) fn on_repeated(&mut self, id: ProducerId, now: Timestamp) {
        if let Some(entry) = self.producers.get_mut(&id) {
            entry.last_heard = now;
            entry.idle_since = None;
        }
    }

    /// Forgets producers without an open transaction of which nothing was heard for `expiration_ms`.
    ///
    /// No timestamp of a record counts, as it does in Kafka: a producer of old records would be forgotten while it
    /// writes, and its next retry be appended twice. Nor does the wall clock, which may jump. Of a producer that is
    /// read back after a start nobody can say when it was heard of, since Kafka may have written the snapshot, so it
    /// counts as heard of then.
    pub fn expire(&mut self, now: Monotonic, expiration_ms: i64) {
        let is_live = |entry: &mut ProducerEntry| {
            let idle_since = *entry.idle_since.get_or_insert(now);
            entry.txn_first_offset.is_some() || now < idle_since.plus_millis(expiration_ms)
        };
        self.producers.retain(|_, entry| is_live(entry));
    }

    /// A producer of which only a part is known: its epoch, the first offset that is known, and how many batches are
    /// missing.
    pub(crate) fn partial(&self, id: ProducerId) -> Option<(ProducerEpoch, Offset, usize)> {
        let entry = self.producers.get(&id).filter(|entry| entry.is_partial)?;
        let first = entry.batches.front()?;
        Some((entry.epoch, first.first_offset, BATCHES_MAX.saturating_sub(entry.batches.len())))
    }

    /// Completes a window with the batches, oldest first, that the log holds before those that are known.
    pub(crate) fn complete(&mut self, id: ProducerId, earlier: impl DoubleEndedIterator<Item = BatchHeader>) {
        let Some(entry) = self.producers.get_mut(&id) else { return };
        entry.is_partial = false;
        for header in earlier.rev() {
            entry.batches.push_front(ProducerBatch::of(&header));
        }
    }

    /// All producers, by id.
    pub fn iter(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        self.producers.iter().map(|(id, entry)| (*id, entry))
    }

    /// Whether nothing is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }
}

#[cfg(test)]
mod tests;
