//! The records of one partition that a member acquired in one fetch.

use crate::error::Error;
use channel::ResponseFrame;
use protocol::messages::share_fetch_request::ShareFetchRequest;
use protocol::messages::share_fetch_response::PartitionData;
use protocol::wire::Records;
use record::{BatchView, RecordView};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use types::{PartitionId, TopicIdPartition, Uuid};

/// A range of acquired records with the same delivery count.
#[derive(Clone, Copy, Debug)]
pub(super) struct AcquiredRange {
    pub(super) first_offset: i64,
    pub(super) last_offset: i64,
    delivery_count: i16,
}

/// Acquired records of one partition, still in wire format.
pub struct ShareRecords {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    pub(super) node: i32,
    pub(super) topic_id_partition: TopicIdPartition,
    pub(super) acquired: Vec<AcquiredRange>,
    frame: Arc<ResponseFrame<ShareFetchRequest<'static>>>,
    /// The position of the record batches within the body of the ShareFetch response, as a byte range.
    range: Range<usize>,
    max_decompressed_bytes: usize,
}

impl ShareRecords {
    pub(super) fn new(
        frame: &Arc<ResponseFrame<ShareFetchRequest<'static>>>,
        node: i32,
        topic_id: Uuid,
        topic: &str,
        data: &PartitionData<'_>,
        max_decompressed_bytes: usize,
    ) -> Self {
        let bytes: &[u8] = match &data.records {
            Records::Bytes(bytes) => bytes,
            _ => &[],
        };

        // The batches borrow from the frame, so the difference of the addresses is their position in it.
        let start = if bytes.is_empty() {
            0
        } else {
            bytes.as_ptr() as usize - frame.body().as_ptr() as usize
        };

        let acquired = data.acquired_records.iter().map(|range| AcquiredRange {
            first_offset: range.first_offset,
            last_offset: range.last_offset,
            delivery_count: range.delivery_count,
        });

        Self {
            topic: topic.into(),
            partition: data.partition_index,
            node,
            topic_id_partition: TopicIdPartition {
                topic_id,
                partition: PartitionId(data.partition_index),
            },
            acquired: acquired.collect(),
            frame: Arc::clone(frame),
            range: start..start + bytes.len(),
            max_decompressed_bytes,
        }
    }

    /// Returns the number of acquired offsets.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.acquired
            .iter()
            .map(|range| (range.last_offset - range.first_offset + 1).unsigned_abs())
            .sum()
    }

    /// Calls `visit` with each record and its delivery count, stopping early if `visit` returns `ControlFlow::Break`.
    ///
    /// # Errors
    ///
    /// Fails if a batch is corrupt.
    pub fn for_each(
        &self,
        visit: &mut impl FnMut(&RecordView<'_>, i16) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut rest = &self.frame.body()[self.range.clone()];
        let mut scratch = Vec::new();

        while !rest.is_empty() {
            let (batch, after) =
                BatchView::parse(rest).map_err(|error| self.corruption_error(-1, &error))?;
            rest = after;

            let damaged = |error: record::BatchError| {
                self.corruption_error(batch.header.base_offset.0, &error)
            };
            batch.verify_crc().map_err(damaged)?;
            if batch.header.is_control() {
                continue;
            }

            let records = batch.records(&mut scratch, self.max_decompressed_bytes);
            for record in records.map_err(damaged)? {
                let record = record.map_err(damaged)?;

                // A batch can contain records that this member has not acquired.
                let Some(range) = self.find_acquired_range(record.offset.0) else {
                    continue;
                };
                if visit(&record, range.delivery_count).is_break() {
                    return Ok(());
                }
            }
        }

        Ok(())
    }

    fn find_acquired_range(&self, offset: i64) -> Option<&AcquiredRange> {
        self.acquired
            .iter()
            .find(|range| (range.first_offset..=range.last_offset).contains(&offset))
    }

    fn corruption_error(&self, offset: i64, error: &record::BatchError) -> Error {
        Error::unreadable_batch(&self.topic, self.partition, offset, error)
    }
}
