//! Topics in memory, for tests.

use super::reader::{FetchedBatches, PartitionRange, TopicReader};
use async_trait::async_trait;
use client::{Offset, Timestamp};
use datafusion::error::Result;
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use record::{BatchBuilder, BatchOptions, Compression, NewRecord};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The size at which the batches of a partition are split into separate fetches.
const FETCH_BYTES: usize = 256 << 10;

/// A [`TopicReader`] over records in memory. A topic without records is empty rather than missing.
#[derive(Debug, Default)]
pub struct MemoryTopicReader {
    logs: Mutex<BTreeMap<(String, i32), Log>>,
    fetched_offsets: Arc<AtomicI64>,
}

#[derive(Debug, Default)]
struct Log {
    /// The timestamp of the record at each offset.
    timestamps: Vec<i64>,
    batches: Vec<(Range<i64>, Vec<u8>)>,
}

impl MemoryTopicReader {
    /// Appends a record to a partition.
    pub fn push(
        &self,
        topic: &str,
        partition: i32,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) {
        let record = NewRecord {
            timestamp: Timestamp(timestamp_ms),
            key,
            value,
            headers: &[],
        };
        self.push_batch(topic, partition, Compression::NONE, &[record]);
    }

    /// Appends records to a partition as one batch.
    ///
    /// # Panics
    ///
    /// Panics if `records` is empty.
    pub fn push_batch(
        &self,
        topic: &str,
        partition: i32,
        compression: Compression,
        records: &[NewRecord<'_>],
    ) {
        let mut logs = self.logs.lock();
        let log = logs.entry((topic.to_owned(), partition)).or_default();
        let start = log.timestamps.len() as i64;

        let options = BatchOptions {
            base_offset: Offset(start),
            compression,
            ..BatchOptions::default()
        };
        let mut batch = BatchBuilder::new(options);
        for record in records {
            batch.append(record);
            log.timestamps.push(record.timestamp.0);
        }

        let end = log.timestamps.len() as i64;
        log.batches.push((start..end, batch.build()));
    }

    /// Returns the number of records that scans have fetched so far.
    #[must_use]
    pub fn fetched_record_count(&self) -> i64 {
        self.fetched_offsets.load(Ordering::Relaxed)
    }

    /// Returns the stored batches that overlap `ranges`, grouped as fetches.
    fn split_into_fetches(&self, topic: &str, ranges: &[PartitionRange]) -> Vec<FetchedBatches> {
        let logs = self.logs.lock();
        let mut fetches = Vec::new();

        for wanted in ranges {
            let partition = wanted.partition;
            let Some(log) = logs.get(&(topic.to_owned(), partition)) else {
                continue;
            };

            for (offsets, bytes) in &log.batches {
                let offsets =
                    offsets.start.max(wanted.offsets.start)..offsets.end.min(wanted.offsets.end);
                if !offsets.is_empty() {
                    add_batch(&mut fetches, PartitionRange { partition, offsets }, bytes);
                }
            }
        }

        fetches
    }
}

/// Appends a batch to the last fetch if that is of the same partition and has room, and otherwise starts a new fetch.
fn add_batch(fetches: &mut Vec<FetchedBatches>, range: PartitionRange, bytes: &[u8]) {
    if let Some(last) = fetches.last_mut()
        && last.range.partition == range.partition
        && last.bytes.len() < FETCH_BYTES
    {
        last.range.offsets.end = range.offsets.end;
        last.bytes.extend_from_slice(bytes);
    } else {
        fetches.push(FetchedBatches {
            range,
            bytes: bytes.to_vec(),
        });
    }
}

#[async_trait]
impl TopicReader for MemoryTopicReader {
    async fn offsets(&self, topic: &str) -> Result<Vec<PartitionRange>> {
        let mut ranges = Vec::new();
        for ((name, partition), log) in self.logs.lock().iter() {
            if name == topic {
                ranges.push(PartitionRange {
                    partition: *partition,
                    offsets: 0..log.timestamps.len() as i64,
                });
            }
        }
        Ok(ranges)
    }

    async fn offsets_for_time(
        &self,
        topic: &str,
        partitions: Vec<i32>,
        timestamp_ms: i64,
    ) -> Result<Vec<Option<i64>>> {
        let logs = self.logs.lock();
        let first = |partition: i32| {
            let log = logs.get(&(topic.to_owned(), partition))?;
            log.timestamps
                .iter()
                .position(|time| *time >= timestamp_ms)
                .map(|offset| offset as i64)
        };
        Ok(partitions.into_iter().map(first).collect())
    }

    async fn fetch(
        &self,
        topic: &str,
        ranges: Vec<PartitionRange>,
    ) -> Result<BoxStream<'static, Result<FetchedBatches>>> {
        let count = Arc::clone(&self.fetched_offsets);
        let deliver = move |batches: FetchedBatches| -> Result<FetchedBatches> {
            count.fetch_add(
                batches.range.offsets.end - batches.range.offsets.start,
                Ordering::Relaxed,
            );
            Ok(batches)
        };
        Ok(stream::iter(self.split_into_fetches(topic, &ranges))
            .map(deliver)
            .boxed())
    }
}
