//! Reads topics from a cluster.
//!
//! The requests run as tasks on the client's runtime. Its sockets belong there, and a busy query cannot delay them.

use super::{FetchedBatches, PartitionRange, TopicReader};
use crate::error::BatchError;
use async_trait::async_trait;
use client::{Client, Consumer, ConsumerOptions, ErrorCode, Isolation, Start};
use datafusion::error::{DataFusionError, Result};
use futures_util::stream::{self, BoxStream, StreamExt};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The special timestamps of ListOffsets for the log start offset, which includes tiered data, and for the end offset.
const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;
/// Persistent queries write in transactions that can be aborted.
const ISOLATION: Isolation = Isolation::ReadCommitted;
/// Maximum number of partitions that one scan task fetches at a time.
const MAX_ACTIVE_PARTITIONS: usize = 64;
/// `fetch.max.bytes` of each scan task.
const MAX_FETCH_BYTES: i32 = 4 << 20;
/// `fetch.max.wait.ms`. The consumer fetches ahead at the end of a partition, which delays the next partitions.
const MAX_FETCH_WAIT: Duration = Duration::from_millis(20);

/// Carries the batches of a fetch, and then `None` if the fetch is complete.
type FetchSender = mpsc::Sender<Result<Option<FetchedBatches>>>;

/// Reads topics through a [`Client`], with its permissions and `isolation.level=read_committed`.
pub struct KafkaTopicReader {
    client: Client,
    runtime: Handle,
    stall_timeout: Duration,
}

impl KafkaTopicReader {
    /// Creates a reader. A read fails if it makes no progress for `stall_timeout`.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime. Call this on the client's runtime, which must keep running while queries do.
    #[must_use]
    pub fn new(client: Client, stall_timeout: Duration) -> KafkaTopicReader {
        KafkaTopicReader {
            client,
            runtime: Handle::current(),
            stall_timeout,
        }
    }

    /// Runs an offset lookup on the client's runtime. Dropping the future cancels it.
    async fn look_up<T: Send + 'static>(
        &self,
        topic: &str,
        lookup: impl Future<Output = Result<T, client::Error>> + Send + 'static,
    ) -> Result<T> {
        let timeout = self.stall_timeout;

        let mut task = JoinSet::new();
        task.spawn_on(
            async move { tokio::time::timeout(timeout, lookup).await },
            &self.runtime,
        );

        match task.join_next().await {
            Some(Ok(Ok(result))) => result.map_err(client_error),
            Some(Ok(Err(_elapsed))) => Err(stalled(topic, timeout)),
            Some(Err(_)) | None => Err(reader_stopped()),
        }
    }
}

impl fmt::Debug for KafkaTopicReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaTopicReader").finish_non_exhaustive()
    }
}

#[async_trait]
impl TopicReader for KafkaTopicReader {
    async fn offsets(&self, topic: &str) -> Result<Vec<PartitionRange>> {
        let lookup = list_ranges(self.client.clone(), topic.to_owned());

        self.look_up(topic, lookup).await
    }

    async fn offsets_for_time(
        &self,
        topic: &str,
        partitions: Vec<i32>,
        timestamp_ms: i64,
    ) -> Result<Vec<Option<i64>>> {
        let client = self.client.clone();
        let name = topic.to_owned();
        let lookup = async move { list_offsets(&client, &name, &partitions, timestamp_ms).await };

        let offsets = self.look_up(topic, lookup).await?;
        let if_found = |offset: i64| (offset >= 0).then_some(offset);
        Ok(offsets.into_iter().map(if_found).collect())
    }

    /// Fetches `ranges` in a task on the client's runtime, which ends when the returned stream is dropped.
    async fn fetch(
        &self,
        topic: &str,
        ranges: Vec<PartitionRange>,
    ) -> Result<BoxStream<'static, Result<FetchedBatches>>> {
        let client = self.client.clone();
        let topic = topic.to_owned();
        let stall_timeout = self.stall_timeout;
        let (sender, mut receiver) = mpsc::channel(1);

        self.runtime.spawn(async move {
            let result = tokio::select! {
                result = fetch_ranges(client, &topic, ranges, stall_timeout, &sender) => result,
                () = sender.closed() => return,
            };

            // Sending fails only if the query has ended.
            drop(sender.send(result.map(|()| None)).await);
        });

        // A channel that closes without the final `None` must not look like the end of the data.
        let batches = stream::poll_fn(move |context| {
            receiver
                .poll_recv(context)
                .map(|message| message.unwrap_or_else(|| Err(reader_stopped())).transpose())
        });
        Ok(batches.boxed())
    }
}

async fn list_ranges(client: Client, topic: String) -> Result<Vec<PartitionRange>, client::Error> {
    let metadata = client.refresh_topic(&topic, false).await?;
    let partitions: Vec<i32> = metadata
        .partitions
        .iter()
        .map(|partition| partition.partition)
        .collect();

    let ends = list_offsets(&client, &topic, &partitions, LATEST_TIMESTAMP).await?;
    let starts = list_offsets(&client, &topic, &partitions, EARLIEST_TIMESTAMP).await?;

    let range = |(index, partition): (usize, i32)| PartitionRange {
        partition,
        offsets: starts[index]..ends[index],
    };
    Ok(partitions.into_iter().enumerate().map(range).collect())
}

async fn list_offsets(
    client: &Client,
    topic: &str,
    partitions: &[i32],
    timestamp_ms: i64,
) -> Result<Vec<i64>, client::Error> {
    let keys: Vec<(&str, i32)> = partitions
        .iter()
        .map(|partition| (topic, *partition))
        .collect();
    let offsets = client.list_offsets(&keys, timestamp_ms, ISOLATION).await?;
    Ok(keys.iter().map(|key| offsets[key]).collect())
}

/// Sends the record batches of `ranges` to `sender`. Stops without an error if the query has ended.
async fn fetch_ranges(
    client: Client,
    topic: &str,
    ranges: Vec<PartitionRange>,
    stall_timeout: Duration,
    sender: &FetchSender,
) -> Result<()> {
    let options = ConsumerOptions {
        isolation: ISOLATION,
        max_wait: MAX_FETCH_WAIT,
        max_bytes: MAX_FETCH_BYTES,
        ..ConsumerOptions::default()
    };
    let mut reader = RangeReader {
        consumer: Consumer::new(client, options),
        topic,
        waiting: ranges.into_iter(),
        unread: BTreeMap::new(),
    };
    let mut last_progress = Instant::now();

    loop {
        reader.assign_waiting_ranges().await?;
        if reader.unread.is_empty() {
            return Ok(());
        }

        let polled = reader
            .consumer
            .poll_with_timeout(stall_timeout)
            .await
            .map_err(|_| stalled(topic, stall_timeout))?;
        for records in polled.map_err(client_error)? {
            let partition = records.partition;
            let Some(offsets) = reader.advance(partition, records.next_offset()) else {
                continue;
            };

            let bytes = records.copy_data_batches().map_err(client_error)?;
            let batches = FetchedBatches {
                range: PartitionRange { partition, offsets },
                bytes,
            };
            if sender.send(Ok(Some(batches))).await.is_err() {
                return Ok(());
            }
            last_progress = Instant::now();
        }

        // A poll also returns if only the high watermark has moved.
        if last_progress.elapsed() > stall_timeout {
            return Err(stalled(topic, stall_timeout));
        }
    }
}

/// A consumer that reads ranges of a topic, at most [`MAX_ACTIVE_PARTITIONS`] at a time.
struct RangeReader<'a> {
    consumer: Consumer,
    topic: &'a str,
    /// The ranges whose partitions have not been assigned yet.
    waiting: std::vec::IntoIter<PartitionRange>,
    /// The offsets that remain in each assigned partition.
    unread: BTreeMap<i32, Range<i64>>,
}

impl RangeReader<'_> {
    async fn assign_waiting_ranges(&mut self) -> Result<()> {
        while self.unread.len() < MAX_ACTIVE_PARTITIONS
            && let Some(PartitionRange { partition, offsets }) = self.waiting.next()
        {
            self.consumer
                .assign(self.topic, partition, Start::Offset(offsets.start))
                .await
                .map_err(client_error)?;
            self.unread.insert(partition, offsets);
        }
        Ok(())
    }

    /// Takes the unread offsets that a fetch up to `next_offset` covers, and unassigns `partition` if none remain.
    fn advance(&mut self, partition: i32, next_offset: i64) -> Option<Range<i64>> {
        let offsets = take_offsets(&mut self.unread, partition, next_offset)?;
        if !self.unread.contains_key(&partition) {
            self.consumer.unassign(self.topic, partition);
        }
        Some(offsets)
    }
}

/// Removes the offsets of `partition` below `next_offset` from `unread`, and returns them unless there are none.
/// Removes the partition when none of its offsets remain.
fn take_offsets(
    unread: &mut BTreeMap<i32, Range<i64>>,
    partition: i32,
    next_offset: i64,
) -> Option<Range<i64>> {
    let rest = unread.get_mut(&partition)?;
    let offsets = rest.start..next_offset.min(rest.end);
    if offsets.is_empty() {
        return None;
    }

    rest.start = offsets.end;
    if rest.start == rest.end {
        unread.remove(&partition);
    }
    Some(offsets)
}

fn client_error(error: client::Error) -> DataFusionError {
    if error.code() == Some(ErrorCode::OffsetOutOfRange) {
        let cause = "the records were deleted after the query started, for example by retention; run the query again";
        return DataFusionError::External(format!("{error}: {cause}").into());
    }
    if error.code() == Some(ErrorCode::TopicAuthorizationFailed) {
        let denied = BatchError::new("42501", format!("permission denied: {error}"));
        return DataFusionError::External(Box::new(denied));
    }
    DataFusionError::External(Box::new(error))
}

fn stalled(topic: &str, timeout: Duration) -> DataFusionError {
    let seconds = timeout.as_secs_f64();
    let advice = "check that its partitions are online";
    DataFusionError::External(
        format!("timed out reading topic {topic}: no progress for {seconds} s; {advice}").into(),
    )
}

fn reader_stopped() -> DataFusionError {
    DataFusionError::External(
        "failed to read a topic: the fetch task has stopped; run the query again".into(),
    )
}
