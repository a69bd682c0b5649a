//! The producer `.snapshot` file format: an `i16` version, a CRC-32C of the rest, an `i32` count, and the entries.
//!
//! An entry describes a producer and one of its batches. Kafka writes one entry per producer, for its last batch.
//! Thalweg writes one for each batch in the producer's deduplication window, oldest first, because compaction,
//! retention or tiering may remove these batches from the local log. Kafka can load such a file: a later entry for a
//! producer replaces the earlier ones.

use super::{BATCHES_MAX, ProducerBatch, ProducerEntry, ProducerStates};
use crate::big_endian::{i16_at, i32_at, i64_at, u32_at};
use record::crc32c;
use types::{Offset, ProducerEpoch, ProducerId, Timestamp};

const VERSION: i16 = 1;
const ENTRY_BYTES: usize = 46;
const HEADER_BYTES: usize = 10;
const CRC_POSITION: usize = 2;
/// The position of the entry count, which is the first field that the CRC covers.
const COUNT_POSITION: usize = 6;
const COUNT_BYTES: usize = 4;

/// Suffix of a snapshot file, which holds the producer state before the offset in its name.
pub(crate) const SUFFIX: &str = "snapshot";

impl ProducerStates {
    /// Serializes the state as a snapshot file.
    ///
    /// The timestamp field of a producer's last entry holds the time of the producer's last activity rather than its
    /// last record's timestamp. Kafka uses this field to expire producers, including when it opens a log that Thalweg
    /// wrote.
    #[must_use]
    pub fn to_snapshot(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(COUNT_BYTES + self.producers.len() * ENTRY_BYTES);
        body.extend_from_slice(&[0; COUNT_BYTES]);
        for (id, producer) in &self.producers {
            put_producer(&mut body, *id, producer);
        }

        let count = i32::try_from(body.len() / ENTRY_BYTES).unwrap_or(i32::MAX);
        body[..COUNT_BYTES].copy_from_slice(&count.to_be_bytes());

        let mut bytes = VERSION.to_be_bytes().to_vec();
        bytes.extend_from_slice(&crc32c(&body).to_be_bytes());
        bytes.extend_from_slice(&body);
        bytes
    }

    /// Parses a snapshot file. Returns `None` if it is corrupt, in which case the caller rebuilds the state from the
    /// log.
    #[must_use]
    pub fn from_snapshot(bytes: &[u8]) -> Option<ProducerStates> {
        let (header, entries) = bytes.split_at_checked(HEADER_BYTES)?;

        let version = i16_at(header, 0);
        let crc = u32_at(header, CRC_POSITION);
        if version != VERSION || crc != crc32c(&bytes[COUNT_POSITION..]) {
            return None;
        }

        let count = usize::try_from(i32_at(header, COUNT_POSITION)).ok()?;
        if entries.len() != count.checked_mul(ENTRY_BYTES)? {
            return None;
        }

        let mut states = ProducerStates::default();
        for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
            states.load_snapshot_entry(&SnapshotEntry::decode(entry));
        }
        Some(states)
    }

    /// Replaces a producer's state with `entry`. Keeps the batches of the producer's earlier entries in the same epoch.
    fn load_snapshot_entry(&mut self, entry: &SnapshotEntry) {
        let mut producer = ProducerEntry::new(entry.epoch);
        producer.last_timestamp = entry.timestamp;
        producer.last_active = entry.timestamp;
        producer.coordinator_epoch = entry.coordinator_epoch;
        producer.txn_first_offset = entry.txn_first_offset;

        if let Some(batch) = entry.batch() {
            let earlier = self.producers.remove(&entry.producer_id);
            if let Some(earlier) = earlier
                && earlier.epoch == entry.epoch
            {
                producer.batches = earlier.batches;
            }
            producer.push_batch(batch);

            // A batch with sequence 0 is the first of its producer epoch, so there are no earlier batches to read from
            // the log.
            producer.has_partial_dedup_window =
                producer.batches.len() < BATCHES_MAX && producer.batches[0].first_sequence != 0;
        }

        if let Some(first_offset) = entry.txn_first_offset {
            self.open.insert(first_offset, entry.producer_id);
        }
        self.producers.insert(entry.producer_id, producer);
    }
}

/// The fields of one entry of a snapshot file.
struct SnapshotEntry {
    producer_id: ProducerId,
    epoch: ProducerEpoch,
    /// Negative if the entry describes no batch.
    last_sequence: i32,
    last_offset: i64,
    offset_delta: i32,
    timestamp: Timestamp,
    coordinator_epoch: i32,
    txn_first_offset: Option<Offset>,
}

impl SnapshotEntry {
    fn decode(bytes: &[u8]) -> Self {
        let txn_first_offset = match i64_at(bytes, 38) {
            offset if offset >= 0 => Some(Offset(offset)),
            _ => None,
        };

        Self {
            producer_id: ProducerId(i64_at(bytes, 0)),
            epoch: ProducerEpoch(i16_at(bytes, 8)),
            last_sequence: i32_at(bytes, 10),
            last_offset: i64_at(bytes, 14),
            offset_delta: i32_at(bytes, 22),
            timestamp: Timestamp(i64_at(bytes, 26)),
            coordinator_epoch: i32_at(bytes, 34),
            txn_first_offset,
        }
    }

    /// Returns the batch that the entry describes, if any.
    fn batch(&self) -> Option<ProducerBatch> {
        if self.last_sequence < 0 {
            return None;
        }

        let mut first_sequence = i64::from(self.last_sequence) - i64::from(self.offset_delta);
        if first_sequence < 0 {
            // The sequence numbers wrapped around from `i32::MAX` to 0 within the batch.
            first_sequence += i64::from(i32::MAX) + 1;
        }

        Some(ProducerBatch {
            first_sequence: first_sequence as i32,
            last_sequence: self.last_sequence,
            first_offset: Offset(self.last_offset - i64::from(self.offset_delta)),
            last_offset: Offset(self.last_offset),
            timestamp: self.timestamp,
        })
    }
}

/// Appends the snapshot entries of a producer: one for each earlier batch with a sequence number, and then the last.
fn put_producer(body: &mut Vec<u8>, id: ProducerId, producer: &ProducerEntry) {
    let earlier_count = producer.batches.len().saturating_sub(1);
    for batch in producer.batches.iter().take(earlier_count) {
        if batch.last_sequence < 0 || producer.last_sequence() < 0 {
            continue;
        }

        // Kafka skips expired entries. An earlier entry must not outlive the last one and take its place.
        let timestamp = batch.timestamp.min(producer.last_active);
        put_entry(body, id, producer, Some(batch), timestamp, None);
    }

    put_entry(
        body,
        id,
        producer,
        producer.batches.back(),
        producer.last_active,
        producer.txn_first_offset,
    );
}

/// Appends the snapshot entry for one batch of a producer.
fn put_entry(
    body: &mut Vec<u8>,
    id: ProducerId,
    producer: &ProducerEntry,
    batch: Option<&ProducerBatch>,
    timestamp: Timestamp,
    txn_first_offset: Option<Offset>,
) {
    let last_sequence = batch.map_or(-1, |batch| batch.last_sequence);
    let last_offset = batch.map_or(-1, |batch| batch.last_offset.0);
    let offset_delta = batch.map_or(0, |batch| batch.last_offset.0 - batch.first_offset.0);
    let txn_first_offset = txn_first_offset.map_or(-1, |offset| offset.0);

    body.extend_from_slice(&id.0.to_be_bytes());
    body.extend_from_slice(&producer.epoch.0.to_be_bytes());
    body.extend_from_slice(&last_sequence.to_be_bytes());
    body.extend_from_slice(&last_offset.to_be_bytes());
    body.extend_from_slice(&i32::try_from(offset_delta).unwrap_or(0).to_be_bytes());
    body.extend_from_slice(&timestamp.0.to_be_bytes());
    body.extend_from_slice(&producer.coordinator_epoch.to_be_bytes());
    body.extend_from_slice(&txn_first_offset.to_be_bytes());
}
