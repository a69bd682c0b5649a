//! The interface through which scans read topics.

use async_trait::async_trait;
use datafusion::error::Result;
use futures_util::stream::BoxStream;
use std::fmt::Debug;
use std::ops::Range;

/// A range of offsets in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRange {
    /// The partition.
    pub partition: i32,
    /// The offsets.
    pub offsets: Range<i64>,
}

/// Consecutive record batches of one partition, without control batches and aborted transactions.
#[derive(Debug)]
pub struct FetchedBatches {
    /// The offsets to read. The first and last batches can also contain records outside this range.
    pub range: PartitionRange,
    /// Complete batches in Kafka's wire format, whose checksums have been verified.
    pub bytes: Vec<u8>,
}

/// Reads the offsets and committed record batches of topics. The methods can be called on any Tokio runtime.
#[async_trait]
pub trait TopicReader: Send + Sync + Debug {
    /// Returns the log start offset and the last stable offset of each partition.
    ///
    /// # Errors
    ///
    /// Fails if the topic cannot be read.
    async fn offsets(&self, topic: &str) -> Result<Vec<PartitionRange>>;

    /// Returns, for each of `partitions`, the offset of the first record whose timestamp is at least `timestamp_ms`, if
    /// there is one. `timestamp_ms` must not be negative.
    ///
    /// # Errors
    ///
    /// Fails if the topic cannot be read.
    async fn offsets_for_time(
        &self,
        topic: &str,
        partitions: Vec<i32>,
        timestamp_ms: i64,
    ) -> Result<Vec<Option<i64>>>;

    /// Starts to fetch `ranges`, which must be non-empty ranges of different partitions. The stream ends without an
    /// error only if it has delivered all of them. Dropping the stream stops the fetches.
    ///
    /// # Errors
    ///
    /// Fails if fetching cannot start.
    async fn fetch(
        &self,
        topic: &str,
        ranges: Vec<PartitionRange>,
    ) -> Result<BoxStream<'static, Result<FetchedBatches>>>;
}

impl PartitionRange {
    /// Returns the number of offsets, which is an upper bound on the number of records.
    pub(super) fn offset_count(&self) -> usize {
        usize::try_from(self.offsets.end.saturating_sub(self.offsets.start)).unwrap_or(0)
    }
}
