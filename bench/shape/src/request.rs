//! A request that is encoded once. Sending it again changes only each batch's partition, sequence number, timestamps
//! and checksum.

use record::{BatchBuilder, BatchOptions, NewRecord};
use std::num::{NonZeroU16, NonZeroUsize};
use types::{ProducerEpoch, ProducerId, SeededRng, Timestamp};

const KEY_BYTES: usize = 8;

// The positions of a batch's header fields (KIP-98).
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const BASE_TIMESTAMP_AT: usize = 27;
const MAX_TIMESTAMP_AT: usize = 35;
const BASE_SEQUENCE_AT: usize = 53;

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Shape {
    /// The number of batches in a request, each for another partition
    #[arg(long, default_value = "40")]
    pub(crate) request_batches: NonZeroUsize,
    /// The number of records in a batch
    #[arg(long, default_value = "2")]
    pub(crate) batch_records: NonZeroU16,
    /// The size of a record's value. Its key has 8 bytes
    #[arg(long, default_value = "100")]
    pub(crate) value_bytes: usize,
}

impl Shape {
    pub(crate) fn request_records(self) -> usize {
        self.request_batches.get() * usize::from(self.batch_records.get())
    }

    /// Returns the base sequence of a batch that follows `earlier_batches` of its producer and partition.
    pub(crate) fn base_sequence(self, earlier_batches: usize) -> i32 {
        let records = earlier_batches * usize::from(self.batch_records.get());
        i32::try_from(records % (1 << 31)).expect("sequence numbers wrap around")
    }

    /// Returns a batch with random keys and values.
    pub(crate) fn encode_batch(
        self,
        (producer_id, producer_epoch): (ProducerId, ProducerEpoch),
        rng: &mut SeededRng,
    ) -> Vec<u8> {
        let mut random_bytes = |len| {
            let words = std::iter::repeat_with(|| rng.next_u64().to_le_bytes());
            Vec::from_iter(words.flatten().take(len))
        };

        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id,
            producer_epoch,
            base_sequence: 0,
            ..BatchOptions::default()
        });
        for _ in 0..self.batch_records.get() {
            builder.append(&NewRecord {
                key: Some(&random_bytes(KEY_BYTES)),
                value: Some(&random_bytes(self.value_bytes)),
                timestamp: Timestamp(0),
                headers: &[],
            });
        }

        builder.build()
    }
}

/// Where a frame has its batches. Each one is in an entry that starts with its partition, and the entries are adjacent.
pub(crate) struct Layout {
    pub(crate) first_entry_at: usize,
    pub(crate) entry_bytes: usize,
    /// The position of the batch within its entry.
    pub(crate) batch_at: usize,
    pub(crate) batch_bytes: usize,
}

pub(crate) struct EncodedRequest {
    frame: Vec<u8>,
    layout: Layout,
}

impl EncodedRequest {
    pub(crate) fn new(frame: Vec<u8>, layout: Layout) -> EncodedRequest {
        EncodedRequest { frame, layout }
    }

    /// Gives each batch the next partition and base sequence of `targets`, and returns the frame.
    pub(crate) fn stamp(
        &mut self,
        targets: impl Iterator<Item = (i32, i32)>,
        timestamp: Timestamp,
    ) -> &[u8] {
        let layout = &self.layout;
        let entries = self.frame[layout.first_entry_at..].chunks_exact_mut(layout.entry_bytes);

        for (entry, (partition, base_sequence)) in entries.zip(targets) {
            put(entry, 0, partition.to_be_bytes());

            let batch = &mut entry[layout.batch_at..][..layout.batch_bytes];
            put(batch, BASE_TIMESTAMP_AT, timestamp.0.to_be_bytes());
            put(batch, MAX_TIMESTAMP_AT, timestamp.0.to_be_bytes());
            put(batch, BASE_SEQUENCE_AT, base_sequence.to_be_bytes());

            let crc = record::crc32c(&batch[ATTRIBUTES_AT..]);
            put(batch, CRC_AT, crc.to_be_bytes());
        }

        &self.frame
    }
}

fn put<const N: usize>(bytes: &mut [u8], position: usize, field: [u8; N]) {
    bytes[position..position + N].copy_from_slice(&field);
}
