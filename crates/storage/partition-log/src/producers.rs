//! Producer state of a log (KIP-98).
//!
//! Tracks the last batches of each idempotent producer, so that a retry gets its original offsets and a sequence gap is
//! rejected. Also tracks open transactions, which determine the last stable offset.
//!
//! The state is derived by replaying the log's batches. Snapshots, in Kafka's format, only shorten the replay.

mod snapshot;
mod transactions;

use record::BatchHeader;
use std::collections::{BTreeMap, VecDeque};
use types::{ApiError, ErrorCode, MonotonicTime, Offset, ProducerEpoch, ProducerId, Timestamp};

pub(crate) use snapshot::SUFFIX as SNAPSHOT;
pub use transactions::TxnVerificationGuard;

/// Number of batches retained per producer, which is the maximum allowed `max.in.flight.requests.per.connection`.
const BATCHES_MAX: usize = 5;

/// Metadata of a batch appended by a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerBatch {
    /// Sequence number of the first record. -1 if only the last is known, as can be the case after loading a snapshot.
    pub first_sequence: i32,
    /// Sequence number of the last record.
    pub last_sequence: i32,
    /// Offset of the first record.
    pub first_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// The batch's max timestamp.
    pub timestamp: Timestamp,
}

impl ProducerBatch {
    fn from_header(header: &BatchHeader) -> Self {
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
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// Up to five of the producer's most recent batches, oldest first.
    pub batches: VecDeque<ProducerBatch>,
    /// Timestamp of the producer's last write, by the producer's clock.
    pub last_timestamp: Timestamp,
    /// Time of the producer's last activity, by the broker's clock.
    pub(crate) last_active: Timestamp,
    /// Epoch of the coordinator that wrote the producer's last marker, or -1 if there is none.
    pub coordinator_epoch: i32,
    /// First offset of the producer's open transaction.
    pub txn_first_offset: Option<Offset>,
    last_marker_offset: LastTxnMarkerOffset,
    /// The time from which the producer counts as idle, which is the first expiration check after its last activity.
    /// `None` until that check has run.
    idle_since: Option<MonotonicTime>,
    /// Whether `batches` may be missing some of the producer's last five batches. This happens when the entry was
    /// loaded from a snapshot that Kafka wrote, which stores only the last batch; the others can be read from the log.
    pub(crate) has_partial_dedup_window: bool,
}

/// The offset of a producer's last transaction marker. It is never persisted, and is used only to tell consecutive
/// transactions apart. Any two values of this type compare equal, so that they are ignored when producer states are
/// compared.
#[derive(Clone, Copy, Debug, Default)]
struct LastTxnMarkerOffset(Option<Offset>);

impl PartialEq for LastTxnMarkerOffset {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LastTxnMarkerOffset {}

impl ProducerEntry {
    fn new(epoch: ProducerEpoch) -> Self {
        Self {
            epoch,
            batches: VecDeque::new(),
            last_timestamp: Timestamp::NONE,
            last_active: Timestamp::NONE,
            coordinator_epoch: -1,
            txn_first_offset: None,
            last_marker_offset: LastTxnMarkerOffset::default(),
            idle_since: None,
            has_partial_dedup_window: false,
        }
    }

    /// Records that the producer has written a batch at `now`, and adopts the epoch of that batch.
    fn record_activity(&mut self, header: &BatchHeader, now: Timestamp) {
        if header.producer_epoch != self.epoch {
            // Sequence numbers restart with each epoch, so no earlier batch can be retried.
            self.epoch = header.producer_epoch;
            self.batches.clear();
            self.has_partial_dedup_window = false;
        }

        self.last_timestamp = header.max_timestamp;
        self.last_active = now;
        self.idle_since = None;
    }

    /// Returns the sequence number of the last record, or -1 if there is none.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        self.batches.back().map_or(-1, |batch| batch.last_sequence)
    }

    /// Adds a batch to the deduplication window, from which it displaces the oldest if the window is full.
    fn push_batch(&mut self, batch: ProducerBatch) {
        if self.batches.len() == BATCHES_MAX {
            self.batches.pop_front();
        }
        self.batches.push_back(batch);
    }

    /// Returns the batch in the deduplication window that has the same sequence numbers as `header`.
    fn find_duplicate(&self, header: &BatchHeader) -> Option<ProducerBatch> {
        let last_sequence = header.last_sequence();

        self.batches.iter().copied().find(|batch| {
            let is_first_unknown = batch.first_sequence == -1;
            batch.last_sequence == last_sequence
                && (batch.first_sequence == header.base_sequence || is_first_unknown)
        })
    }

    /// Returns whether `sequence` directly follows the last sequence number, which wraps around after `i32::MAX`.
    fn is_next_sequence(&self, sequence: i32) -> bool {
        let expected = self.last_sequence().checked_add(1).unwrap_or(0);
        sequence == expected
    }
}

/// The reason why a producer's batch is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerStateError {
    /// The producer is fenced: a newer producer epoch has written to the log.
    #[error("epoch {batch_epoch} of producer {id} is older than the current epoch {current}")]
    Fenced {
        /// The producer ID.
        id: ProducerId,
        /// The current producer epoch.
        current: ProducerEpoch,
        /// The batch's producer epoch.
        batch_epoch: ProducerEpoch,
    },
    /// There is a sequence gap before this batch, or it is an old batch that is no longer tracked.
    #[error(
        "out-of-order sequence {base_sequence} from producer {id}; the last sequence was {last_sequence}"
    )]
    OutOfOrderSequence {
        /// The producer ID.
        id: ProducerId,
        /// Sequence number of the producer's last record.
        last_sequence: i32,
        /// The batch's base sequence.
        base_sequence: i32,
    },
    /// The batch is transactional, but the coordinator knows of no open transaction that includes this partition.
    #[error("producer {id} has no open transaction that includes this partition")]
    NoTransaction {
        /// The producer ID.
        id: ProducerId,
    },
    /// The batch is not transactional, but its producer has an open transaction.
    #[error("producer {id} sent a non-transactional batch during an open transaction")]
    NotTransactional {
        /// The producer ID.
        id: ProducerId,
    },
    /// The coordinator is fenced: a newer coordinator has written a marker for this producer.
    #[error(
        "coordinator epoch {marker_coordinator_epoch} for producer {id} is older than the current epoch {current}"
    )]
    CoordinatorFenced {
        /// The producer ID.
        id: ProducerId,
        /// The current coordinator epoch.
        current: i32,
        /// The marker's coordinator epoch.
        marker_coordinator_epoch: i32,
    },
}

impl From<ProducerStateError> for ApiError {
    fn from(error: ProducerStateError) -> Self {
        let code = match error {
            ProducerStateError::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
            ProducerStateError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
            ProducerStateError::NoTransaction { .. }
            | ProducerStateError::NotTransactional { .. } => ErrorCode::InvalidTxnState,
            ProducerStateError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        };
        ApiError::new(code, error.to_string())
    }
}

/// The batches that a producer's deduplication window lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MissingBatches {
    pub(crate) epoch: ProducerEpoch,
    /// The first offset of the oldest tracked batch.
    pub(crate) before: Offset,
    pub(crate) count: usize,
}

/// The state of all producers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerStates {
    producers: BTreeMap<ProducerId, ProducerEntry>,
    /// Open transactions by their first offset.
    open: BTreeMap<Offset, ProducerId>,
    /// Completed transactions whose marker is not yet below the high watermark, as a map from first offset to marker
    /// offset.
    unreplicated_txns: BTreeMap<Offset, Offset>,
}

impl ProducerStates {
    /// Returns the state of the producers whose batches all precede `offset`. A log that starts at `offset` cannot
    /// rebuild this state by replaying its own batches.
    #[must_use]
    pub fn producers_before(&self, offset: Offset) -> ProducerStates {
        let mut states = ProducerStates::default();

        for (id, entry) in &self.producers {
            let Some(last_batch) = entry.batches.back() else {
                continue;
            };
            let has_later_txn = entry.txn_first_offset.is_some_and(|first| first >= offset);
            if last_batch.last_offset >= offset || has_later_txn {
                continue;
            }

            states.producers.insert(*id, entry.clone());
            if let Some(first_offset) = entry.txn_first_offset {
                states.open.insert(first_offset, *id);
            }
        }

        states
    }

    /// Validates a batch's producer epoch and sequence number.
    ///
    /// # Errors
    ///
    /// See [`ProducerStateError`]. A duplicate is not an error: the original batch is returned.
    pub fn validate_batch(
        &self,
        header: &BatchHeader,
    ) -> Result<Option<ProducerBatch>, ProducerStateError> {
        // Records that a coordinator writes on behalf of a producer have no sequence number and are already validated.
        if !header.has_producer_id() || header.base_sequence < 0 {
            return Ok(None);
        }

        let id = header.producer_id;
        // The state of an unknown producer may have expired, so any sequence number is accepted (KIP-360).
        let Some(entry) = self.producers.get(&id) else {
            return Ok(None);
        };

        if header.producer_epoch < entry.epoch {
            return Err(ProducerStateError::Fenced {
                id,
                current: entry.epoch,
                batch_epoch: header.producer_epoch,
            });
        }
        if entry.txn_first_offset.is_some() && !header.is_transactional() {
            return Err(ProducerStateError::NotTransactional { id });
        }

        if header.producer_epoch > entry.epoch {
            // A new epoch must start at sequence 0. As in Kafka, an entry without an epoch is exempt.
            let is_sequence_reset = header.base_sequence == 0 || entry.epoch.0 < 0;
            if is_sequence_reset {
                return Ok(None);
            }
            return Err(ProducerStateError::OutOfOrderSequence {
                id,
                last_sequence: -1,
                base_sequence: header.base_sequence,
            });
        }

        if let Some(original) = entry.find_duplicate(header) {
            return Ok(Some(original));
        }

        if !entry.is_next_sequence(header.base_sequence) {
            return Err(ProducerStateError::OutOfOrderSequence {
                id,
                last_sequence: entry.last_sequence(),
                base_sequence: header.base_sequence,
            });
        }
        Ok(None)
    }

    /// Applies a batch that was appended at `now`. For a transaction marker, `marker` holds the coordinator epoch and
    /// whether it is a commit. Returns the first offset of the transaction that the marker completed, if any.
    pub fn apply(
        &mut self,
        header: &BatchHeader,
        marker: Option<(i32, bool)>,
        now: Timestamp,
    ) -> Option<Offset> {
        if !header.has_producer_id() {
            return None;
        }

        let entry = self
            .producers
            .entry(header.producer_id)
            .or_insert_with(|| ProducerEntry::new(header.producer_epoch));
        entry.record_activity(header, now);

        if let Some((coordinator_epoch, _)) = marker {
            entry.coordinator_epoch = coordinator_epoch;
            entry.last_marker_offset = LastTxnMarkerOffset(Some(header.base_offset));

            let first_offset = entry.txn_first_offset.take()?;
            self.open.remove(&first_offset);
            // The transaction holds back the last stable offset until the high watermark passes its marker.
            self.unreplicated_txns
                .insert(first_offset, header.last_offset());
            return Some(first_offset);
        }

        if header.is_control() {
            // Compaction emptied this marker and kept its header for the producer epoch. Its transaction is long over.
            return None;
        }

        entry.push_batch(ProducerBatch::from_header(header));
        if entry.batches.len() >= BATCHES_MAX {
            entry.has_partial_dedup_window = false;
        }

        if header.is_transactional() && entry.txn_first_offset.is_none() {
            entry.txn_first_offset = Some(header.base_offset);
            self.open.insert(header.base_offset, header.producer_id);
        }
        None
    }

    /// Returns the first unstable offset: the start of the earliest transaction that is open or whose marker is at or
    /// above `high_watermark`.
    #[must_use]
    pub fn first_unstable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        let first_unreplicated = self
            .unreplicated_txns
            .iter()
            .find(|(_, marker)| **marker >= high_watermark)
            .map(|(first, _)| *first);
        let first_open = self.open.keys().next().copied();

        match (first_open, first_unreplicated) {
            (Some(open), Some(unreplicated)) => Some(open.min(unreplicated)),
            (first, None) | (None, first) => first,
        }
    }

    /// Returns whether any tracked producer has written a transaction.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.producers
            .values()
            .any(|entry| entry.coordinator_epoch >= 0 || entry.txn_first_offset.is_some())
    }

    /// Drops completed transactions whose marker is below the high watermark.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        if !self.unreplicated_txns.is_empty() {
            self.unreplicated_txns
                .retain(|_, marker| *marker >= high_watermark);
        }
    }

    /// Updates a producer's last activity time after it has sent a duplicate batch.
    pub(crate) fn on_duplicate(&mut self, id: ProducerId, now: Timestamp) {
        if let Some(entry) = self.producers.get_mut(&id) {
            entry.last_active = now;
            entry.idle_since = None;
        }
    }

    /// Removes producers that have no open transaction and have been idle for `expiration_ms`.
    ///
    /// Idle time is measured with the monotonic clock, because the wall clock can jump. Kafka uses record timestamps
    /// instead, so a producer that writes old records can expire while it is active, and its next retry is then
    /// appended as a duplicate.
    ///
    /// A producer loaded at startup counts as active at startup. Its real last activity is unknown, because the
    /// snapshot may have been written by Kafka.
    pub fn expire_idle_producers(&mut self, now: MonotonicTime, expiration_ms: i64) {
        self.producers.retain(|_, entry| {
            let idle_since = *entry.idle_since.get_or_insert(now);
            entry.txn_first_offset.is_some() || now < idle_since.plus_millis(expiration_ms)
        });
    }

    /// Removes all producers that have no open transaction. Returns whether there were any.
    pub(crate) fn remove_without_open_transaction(&mut self) -> bool {
        let before = self.producers.len();
        self.producers
            .retain(|_, entry| entry.txn_first_offset.is_some());
        self.producers.len() < before
    }

    /// Removes the producers with an open transaction whose last offset satisfies `is_obsolete`. Returns whether there
    /// were any.
    pub(crate) fn remove_open_transactions(
        &mut self,
        is_obsolete: impl Fn(Offset) -> bool,
    ) -> bool {
        let before = self.open.len();

        self.open.retain(|first_offset, id| {
            let last_batch = self
                .producers
                .get(id)
                .and_then(|entry| entry.batches.back());
            let last_offset = last_batch.map_or(*first_offset, |batch| batch.last_offset);

            let is_removed = is_obsolete(last_offset);
            if is_removed {
                self.producers.remove(id);
            }
            !is_removed
        });

        self.open.len() < before
    }

    /// Returns what is missing from a producer's deduplication window, if some of its last five batches are not
    /// tracked.
    pub(crate) fn partial_dedup_window(&self, id: ProducerId) -> Option<MissingBatches> {
        let entry = self.producers.get(&id)?;
        if !entry.has_partial_dedup_window {
            return None;
        }

        let oldest_tracked = entry.batches.front()?;
        Some(MissingBatches {
            epoch: entry.epoch,
            before: oldest_tracked.first_offset,
            count: BATCHES_MAX.saturating_sub(entry.batches.len()),
        })
    }

    /// Fills in a producer's deduplication window with the `earlier` batches, which precede the tracked ones and must
    /// be ordered oldest first.
    pub(crate) fn backfill_dedup_window(
        &mut self,
        id: ProducerId,
        earlier: impl DoubleEndedIterator<Item = BatchHeader>,
    ) {
        let Some(entry) = self.producers.get_mut(&id) else {
            return;
        };

        entry.has_partial_dedup_window = false;
        for header in earlier.rev() {
            entry
                .batches
                .push_front(ProducerBatch::from_header(&header));
        }
    }

    /// Returns all producers, ordered by ID.
    pub fn iter(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        self.producers.iter().map(|(id, entry)| (*id, entry))
    }

    /// Returns whether the producer `id` is tracked, so that its sequence numbers are checked.
    #[must_use]
    pub fn contains(&self, id: ProducerId) -> bool {
        self.producers.contains_key(&id)
    }

    /// Returns whether no producers are tracked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }
}

#[cfg(test)]
mod tests;
