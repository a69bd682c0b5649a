//! The producer `.snapshot` file format: an `i16` version, a CRC-32C of the rest, an `i32` count, and the entries.
//!
//! An entry describes a producer and one of its batches. Kafka writes one entry per producer, for its last batch.
//! Thalweg writes one for each batch in the producer's deduplication window, oldest first, because compaction,
//! retention or tiering may remove these batches from the local log. Kafka can load such a file: a later entry for a
//! producer replaces the earlier ones.

use super::{BATCHES_MAX, ProducerBatch, ProducerEntry, ProducerStates};
use record::crc32c;
use types::{Offset, ProducerEpoch, ProducerId, Timestamp};

const VERSION: i16 = 1;
const ENTRY_BYTES: usize = 46;
const HEADER_BYTES: usize = 10;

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
        let mut body = Vec::with_capacity(4 + self.producers.len() * ENTRY_BYTES);
        body.extend_from_slice(&[0; 4]);
        for (id, entry) in &self.producers {
            let earlier = entry
                .batches
                .iter()
                .take(entry.batches.len().saturating_sub(1));
            for batch in
                earlier.filter(|batch| batch.last_sequence >= 0 && entry.last_sequence() >= 0)
            {
                // Kafka skips expired entries. An earlier entry must not outlive the last one and take its place.
                put_entry(
                    &mut body,
                    *id,
                    entry,
                    Some(batch),
                    batch.timestamp.min(entry.last_active),
                    None,
                );
            }
            put_entry(
                &mut body,
                *id,
                entry,
                entry.batches.back(),
                entry.last_active,
                entry.txn_first_offset,
            );
        }
        let count = i32::try_from(body.len() / ENTRY_BYTES).unwrap_or(i32::MAX);
        body[..4].copy_from_slice(&count.to_be_bytes());
        let mut bytes = VERSION.to_be_bytes().to_vec();
        bytes.extend_from_slice(&crc32c(&body).to_be_bytes());
        bytes.extend_from_slice(&body);
        bytes
    }

    /// Parses a snapshot file. Returns `None` if it is corrupt, in which case the caller rebuilds the state from the
    /// log.
    #[must_use]
    pub fn from_snapshot(bytes: &[u8]) -> Option<ProducerStates> {
        let version = i16::from_be_bytes(bytes.get(..2)?.try_into().ok()?);
        let crc = u32::from_be_bytes(bytes.get(2..6)?.try_into().ok()?);
        if version != VERSION || crc != crc32c(bytes.get(6..)?) {
            return None;
        }
        let count = i32::from_be_bytes(bytes.get(6..HEADER_BYTES)?.try_into().ok()?);
        let entries = bytes.get(HEADER_BYTES..)?;
        if entries.len() != usize::try_from(count).ok()?.checked_mul(ENTRY_BYTES)? {
            return None;
        }
        let mut states = ProducerStates::default();
        for entry in entries.chunks_exact(ENTRY_BYTES) {
            states.load_snapshot_entry(entry);
        }
        Some(states)
    }

    fn load_snapshot_entry(&mut self, raw: &[u8]) {
        let long = |at: usize| {
            i64::from_be_bytes(
                raw[at..at + 8]
                    .try_into()
                    .expect("the slice should be eight bytes"),
            )
        };
        let int = |at: usize| {
            i32::from_be_bytes(
                raw[at..at + 4]
                    .try_into()
                    .expect("the slice should be four bytes"),
            )
        };
        let id = ProducerId(long(0));
        let mut entry = ProducerEntry::new(ProducerEpoch(i16::from_be_bytes([raw[8], raw[9]])));
        let (last_sequence, last_offset, delta) = (int(10), long(14), int(22));
        (entry.last_timestamp, entry.last_active) = (Timestamp(long(26)), Timestamp(long(26)));
        entry.coordinator_epoch = int(34);
        entry.txn_first_offset = Some(long(38)).filter(|offset| *offset >= 0).map(Offset);
        if last_sequence >= 0 {
            if let Some(earlier) = self
                .producers
                .remove(&id)
                .filter(|earlier| earlier.epoch == entry.epoch)
            {
                entry.batches = earlier.batches;
            }
            if entry.batches.len() == BATCHES_MAX {
                entry.batches.pop_front();
            }
            let first = i64::from(last_sequence) - i64::from(delta);
            entry.batches.push_back(ProducerBatch {
                first_sequence: if first >= 0 {
                    first as i32
                } else {
                    (first + i64::from(i32::MAX) + 1) as i32
                },
                last_sequence,
                first_offset: Offset(last_offset - i64::from(delta)),
                last_offset: Offset(last_offset),
                timestamp: entry.last_timestamp,
            });
            // A batch with sequence 0 is the first of its producer epoch, so there are no earlier batches to read from
            // the log.
            entry.has_partial_dedup_window =
                entry.batches.len() < BATCHES_MAX && entry.batches[0].first_sequence != 0;
        }
        if let Some(first) = entry.txn_first_offset {
            self.open.insert(first, id);
        }
        self.producers.insert(id, entry);
    }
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
    let delta = batch.map_or(0, |batch| batch.last_offset.0 - batch.first_offset.0);
    body.extend_from_slice(&id.0.to_be_bytes());
    body.extend_from_slice(&producer.epoch.0.to_be_bytes());
    body.extend_from_slice(&batch.map_or(-1, |batch| batch.last_sequence).to_be_bytes());
    body.extend_from_slice(&batch.map_or(-1, |batch| batch.last_offset.0).to_be_bytes());
    body.extend_from_slice(&i32::try_from(delta).unwrap_or(0).to_be_bytes());
    body.extend_from_slice(&timestamp.0.to_be_bytes());
    body.extend_from_slice(&producer.coordinator_epoch.to_be_bytes());
    body.extend_from_slice(&txn_first_offset.map_or(-1, |offset| offset.0).to_be_bytes());
}
