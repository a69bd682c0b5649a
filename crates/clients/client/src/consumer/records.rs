//! The records of one partition in one fetch response.

use super::options::ConsumerOptions;
use crate::error::Error;
use crate::fetch_types::{Discontinuity, Isolation};
use channel::ResponseFrame;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::PartitionData;
use record::control::ControlType;
use record::{BatchHeader, BatchView, RecordView};
use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use types::TopicPartition;

/// One partition's part of a fetch response, and the position it was fetched from.
pub(super) struct FetchedPartition<'a, 'r> {
    pub(super) frame: &'a Arc<ResponseFrame<FetchRequest<'static>>>,
    pub(super) key: &'a TopicPartition,
    pub(super) data: &'a PartitionData<'r>,
    pub(super) bytes: &'a [u8],
    pub(super) position: i64,
}

/// The leader epoch of the last batch that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadEpoch {
    pub(super) epoch: i32,
    /// The offset from which records of this epoch were read.
    pub(super) since_offset: i64,
}

/// A transaction that the broker reports as aborted. Sorts by first offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AbortedTransaction {
    first_offset: i64,
    producer_id: i64,
}

/// The complete batches at the start of a partition's fetched bytes.
struct CompleteBatches {
    size_bytes: usize,
    /// The offset after the last batch, or the position of the fetch if that is higher.
    next_offset: i64,
    /// `None` if no batch reaches past the position of the fetch.
    last_epoch: Option<ReadEpoch>,
}

impl CompleteBatches {
    /// Reads the batch headers up to the first incomplete batch.
    fn scan(fetched: &FetchedPartition<'_, '_>) -> CompleteBatches {
        let mut rest = fetched.bytes;
        let mut next_offset = fetched.position;
        let mut last_epoch: Option<ReadEpoch> = None;

        while let Ok((batch, after)) = BatchView::parse(rest) {
            rest = after;
            // A batch that ends before the position must not move it backward.
            if batch.header.next_offset().0 <= next_offset {
                continue;
            }

            let epoch = batch.header.leader_epoch.0;
            if last_epoch.is_none_or(|last| last.epoch != epoch) {
                last_epoch = Some(ReadEpoch {
                    epoch,
                    since_offset: next_offset,
                });
            }
            next_offset = batch.header.next_offset().0;
        }

        CompleteBatches {
            size_bytes: fetched.bytes.len() - rest.len(),
            next_offset,
            last_epoch,
        }
    }
}

/// Tracks which producers are inside an aborted transaction, as a partition's batches are read in order. A producer's
/// batches are aborted from the first offset of its transaction until its abort marker.
struct AbortedProducers<'a> {
    /// The aborted transactions that have not started yet, sorted by first offset.
    upcoming: &'a [AbortedTransaction],
    producer_ids: BTreeSet<i64>,
}

impl AbortedProducers<'_> {
    /// Enters the aborted transactions that start at or before the end of a batch.
    fn advance_to(&mut self, header: &BatchHeader) {
        while let Some((next, rest)) = self.upcoming.split_first()
            && next.first_offset <= header.last_offset().0
        {
            self.producer_ids.insert(next.producer_id);
            self.upcoming = rest;
        }
    }

    fn on_abort_marker(&mut self, header: &BatchHeader) {
        self.producer_ids.remove(&header.producer_id.0);
    }

    fn is_aborted(&self, header: &BatchHeader) -> bool {
        header.is_transactional() && self.producer_ids.contains(&header.producer_id.0)
    }
}

/// Fetched records of one partition, in offset order and still in wire format.
pub struct PartitionRecords {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The high watermark.
    pub high_watermark: i64,
    /// Why these records do not follow the partition's previous ones, if the consumer has had to move its position.
    pub discontinuity: Option<Discontinuity>,
    pub(super) last_epoch: Option<ReadEpoch>,
    frame: Arc<ResponseFrame<FetchRequest<'static>>>,
    /// The position of the record batches within the body of the fetch response, as a byte range.
    range: Range<usize>,
    position: i64,
    next_offset: i64,
    /// Sorted by first offset.
    aborted: Vec<AbortedTransaction>,
    max_decompressed_bytes: usize,
    check_crcs: bool,
}

impl PartitionRecords {
    /// Creates the records from one partition's part of a fetch response. Keeps only the complete batches, because the
    /// last batch in a response may be truncated.
    pub(super) fn new(
        fetched: &FetchedPartition<'_, '_>,
        options: &ConsumerOptions,
    ) -> Result<PartitionRecords, Error> {
        let complete = CompleteBatches::scan(fetched);
        if complete.size_bytes == 0 && !fetched.bytes.is_empty() {
            // The response has bytes but no complete batch. Since KIP-74, a broker always returns the first batch in
            // full, so the data must be corrupt.
            let reason = match BatchHeader::parse(fetched.bytes) {
                Ok(_) => "the batch is truncated".to_owned(),
                Err(error) => error.to_string(),
            };
            return Err(corruption_error(fetched.key, fetched.position, reason));
        }

        // The batches borrow from the frame, so the difference of the addresses is their position in it.
        let start = if complete.size_bytes == 0 {
            0
        } else {
            fetched.bytes.as_ptr() as usize - fetched.frame.body().as_ptr() as usize
        };

        let aborted = match options.isolation {
            Isolation::ReadUncommitted => Vec::new(),
            Isolation::ReadCommitted => aborted_transactions(fetched.data),
        };

        Ok(PartitionRecords {
            topic: Arc::clone(&fetched.key.topic),
            partition: fetched.key.partition.0,
            high_watermark: fetched.data.high_watermark,
            discontinuity: None,
            last_epoch: complete.last_epoch,
            frame: Arc::clone(fetched.frame),
            range: start..start + complete.size_bytes,
            position: fetched.position,
            next_offset: complete.next_offset,
            aborted,
            max_decompressed_bytes: options.max_decompressed_bytes,
            check_crcs: options.check_crcs,
        })
    }

    /// Returns the offset from which records are visited.
    pub(crate) fn start_offset(&self) -> i64 {
        self.position
    }

    /// Stops visiting the records before `offset`.
    pub(crate) fn skip_to(&mut self, offset: i64) {
        self.position = offset;
    }

    /// Returns the offset after the last batch, which is the next fetch position.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// Returns the raw batches. The first one may start before the fetch position.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.frame.body()[self.range.clone()]
    }

    /// Calls `visit` for each record at or after the fetch position, stopping early if `visit` returns
    /// `ControlFlow::Break`. Skips control records and, under `read_committed`, records of aborted transactions.
    ///
    /// # Errors
    ///
    /// Fails if a batch is corrupt.
    pub fn for_each(
        &self,
        visit: &mut impl FnMut(&RecordView<'_>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut scratch = Vec::new();
        self.visit_data_batches(|batch| {
            for record in batch.records(&mut scratch, self.max_decompressed_bytes)? {
                let record = record?;
                if record.offset.0 >= self.position && visit(&record).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Returns a copy of the batches whose records [`PartitionRecords::for_each`] visits, without decompressing them,
    /// so that another thread can decode them. The first batch may start before the fetch position.
    ///
    /// # Errors
    ///
    /// Fails if a batch is corrupt.
    pub fn copy_data_batches(&self) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity(self.range.len());
        self.visit_data_batches(|batch| {
            bytes.extend_from_slice(batch.bytes());
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(bytes)
    }

    /// Calls `visit` for each batch that is neither a control batch nor part of an aborted transaction.
    fn visit_data_batches(
        &self,
        mut visit: impl FnMut(&BatchView<'_>) -> Result<ControlFlow<()>, record::BatchError>,
    ) -> Result<(), Error> {
        let key = TopicPartition::new(Arc::clone(&self.topic), self.partition);
        let mut scratch = Vec::new();
        let mut rest = self.bytes();
        let mut aborted = AbortedProducers {
            upcoming: &self.aborted,
            producer_ids: BTreeSet::new(),
        };

        while !rest.is_empty() {
            let (batch, after) = BatchView::parse(rest)
                .map_err(|error| corruption_error(&key, self.position, error.to_string()))?;
            rest = after;

            let header = &batch.header;
            let damaged = |error: record::BatchError| {
                Error::unreadable_batch(&self.topic, self.partition, header.base_offset.0, &error)
            };
            if self.check_crcs {
                batch.verify_crc().map_err(damaged)?;
            }

            aborted.advance_to(header);
            if header.is_control() {
                if is_abort(&batch, &mut scratch, self.max_decompressed_bytes).map_err(damaged)? {
                    aborted.on_abort_marker(header);
                }
                continue;
            }
            if aborted.is_aborted(header) {
                continue;
            }

            if visit(&batch).map_err(damaged)?.is_break() {
                break;
            }
        }

        Ok(())
    }
}

fn aborted_transactions(data: &PartitionData<'_>) -> Vec<AbortedTransaction> {
    let reported = data.aborted_transactions.iter().flatten();
    let mut aborted = Vec::from_iter(reported.map(|transaction| AbortedTransaction {
        first_offset: transaction.first_offset,
        producer_id: transaction.producer_id,
    }));

    aborted.sort_unstable();
    aborted
}

fn is_abort(
    batch: &BatchView<'_>,
    scratch: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<bool, record::BatchError> {
    let Some(marker) = batch.records(scratch, bytes_max)?.next().transpose()? else {
        return Ok(false);
    };

    Ok(marker.key.and_then(ControlType::from_key) == Some(ControlType::Abort))
}

fn corruption_error(key: &TopicPartition, offset: i64, reason: String) -> Error {
    Error::Corrupt {
        topic: key.topic.to_string(),
        partition: key.partition.0,
        offset,
        reason,
    }
}
