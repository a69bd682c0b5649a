//! Reads topics from a cluster.
//!
//! The client's futures are not `Send`, so they cannot run on DataFusion's threads. Each reader polls them on one
//! thread, which starts on first use and ends with the reader. Sockets and timers stay on the client's runtime.

use super::{FetchedBatches, PartitionRange, TopicReader};
use async_trait::async_trait;
use client::{Client, Consumer, ConsumerOptions, ErrorCode, Isolation, Start};
use datafusion::error::{DataFusionError, Result};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, mpsc, oneshot};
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
const MAX_QUEUED_JOBS: usize = 64;

type Job = Box<dyn FnOnce(Client) -> LocalBoxFuture<'static, ()> + Send>;
/// Carries the batches of a fetch, and then `None` if the fetch is complete.
type FetchSender = mpsc::Sender<Result<Option<FetchedBatches>>>;

/// Reads topics through a [`Client`], with its permissions and `isolation.level=read_committed`.
pub struct KafkaTopicReader {
    client: Client,
    runtime: Handle,
    stall_timeout: Duration,
    jobs: OnceCell<mpsc::Sender<Job>>,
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
            jobs: OnceCell::new(),
        }
    }

    fn start_thread(&self) -> Result<mpsc::Sender<Job>> {
        let (sender, jobs) = mpsc::channel(MAX_QUEUED_JOBS);
        let (client, runtime) = (self.client.clone(), self.runtime.clone());
        let thread = std::thread::Builder::new().name("sql-fetch".to_owned());
        thread.spawn(move || runtime.block_on(run_jobs(client, jobs)))?;
        Ok(sender)
    }

    async fn submit(&self, job: Job) -> Result<()> {
        let jobs = self
            .jobs
            .get_or_try_init(|| std::future::ready(self.start_thread()))
            .await?;
        jobs.send(job).await.map_err(|_| reader_stopped())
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
        let (job, response) = lookup_job(topic, self.stall_timeout, list_ranges);
        self.submit(job).await?;
        response.await.map_err(|_| reader_stopped())?
    }

    async fn offsets_for_time(
        &self,
        topic: &str,
        partitions: Vec<i32>,
        timestamp_ms: i64,
    ) -> Result<Vec<Option<i64>>> {
        let (job, response) = time_lookup_job(topic, self.stall_timeout, partitions, timestamp_ms);
        self.submit(job).await?;
        let offsets = response.await.map_err(|_| reader_stopped())??;
        Ok(offsets
            .into_iter()
            .map(|offset| (offset >= 0).then_some(offset))
            .collect())
    }

    async fn fetch(
        &self,
        topic: &str,
        ranges: Vec<PartitionRange>,
    ) -> Result<BoxStream<'static, Result<FetchedBatches>>> {
        let (sender, mut receiver) = mpsc::channel(1);
        self.submit(fetch_job(
            topic.to_owned(),
            ranges,
            self.stall_timeout,
            sender,
        ))
        .await?;
        // A channel that closes without the final `None` must not look like the end of the data.
        let batches = stream::poll_fn(move |context| {
            receiver
                .poll_recv(context)
                .map(|message| message.unwrap_or_else(|| Err(reader_stopped())).transpose())
        });
        Ok(batches.boxed())
    }
}

async fn run_jobs(client: Client, mut jobs: mpsc::Receiver<Job>) {
    let mut running = FuturesUnordered::<LocalBoxFuture<'static, ()>>::new();
    loop {
        tokio::select! {
            job = jobs.recv() => match job {
                Some(job) => running.push(job(client.clone())),
                None => return,
            },
            Some(()) = running.next() => {}
        }
    }
}

/// Returns a job that runs an offset lookup, and the receiver of the result. Dropping the receiver cancels the job.
fn lookup_job<T, F>(
    topic: &str,
    timeout: Duration,
    lookup: impl FnOnce(Client, String) -> F + Send + 'static,
) -> (Job, oneshot::Receiver<Result<T>>)
where
    T: Send + 'static,
    F: Future<Output = Result<T, client::Error>> + 'static,
{
    let (topic, (mut sender, receiver)) = (topic.to_owned(), oneshot::channel::<Result<T>>());
    let job: Job = Box::new(move |client: Client| -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let result = tokio::select! {
                result = tokio::time::timeout(timeout, lookup(client, topic.clone())) => result,
                () = sender.closed() => return,
            };
            let result = match result {
                Ok(result) => result.map_err(client_error),
                Err(_) => Err(stalled(&topic, timeout)),
            };
            // Sending fails only if the query has ended.
            drop(sender.send(result));
        })
    });
    (job, receiver)
}

fn time_lookup_job(
    topic: &str,
    timeout: Duration,
    partitions: Vec<i32>,
    timestamp_ms: i64,
) -> (Job, oneshot::Receiver<Result<Vec<i64>>>) {
    lookup_job(
        topic,
        timeout,
        move |client: Client, topic: String| async move {
            list_offsets(&client, &topic, &partitions, timestamp_ms).await
        },
    )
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
    let range = |(at, partition): (usize, i32)| PartitionRange {
        partition,
        offsets: starts[at]..ends[at],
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

fn fetch_job(
    topic: String,
    ranges: Vec<PartitionRange>,
    stall_timeout: Duration,
    sender: FetchSender,
) -> Job {
    Box::new(move |client: Client| -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let result = tokio::select! {
                result = fetch_ranges(client, &topic, ranges, stall_timeout, &sender) => result,
                () = sender.closed() => return,
            };
            // Sending fails only if the query has ended.
            drop(sender.send(result.map(|()| None)).await);
        })
    })
}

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
    let mut consumer = Consumer::new(client, options);
    let (mut waiting, mut unread) = (ranges.into_iter(), BTreeMap::<i32, Range<i64>>::new());
    let mut last_progress = Instant::now();
    loop {
        while unread.len() < MAX_ACTIVE_PARTITIONS
            && let Some(PartitionRange { partition, offsets }) = waiting.next()
        {
            consumer
                .assign(topic, partition, Start::Offset(offsets.start))
                .await
                .map_err(client_error)?;
            unread.insert(partition, offsets);
        }
        if unread.is_empty() {
            return Ok(());
        }
        let polled = consumer
            .poll_with_timeout(stall_timeout)
            .await
            .map_err(|_| stalled(topic, stall_timeout))?;
        for records in polled.map_err(client_error)? {
            let partition = records.partition;
            let Some(rest) = unread.get_mut(&partition) else {
                continue;
            };
            let offsets = rest.start..records.next_offset().min(rest.end);
            if offsets.is_empty() {
                continue;
            }
            rest.start = offsets.end;
            if rest.start == rest.end {
                unread.remove(&partition);
                consumer.unassign(topic, partition);
            }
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

fn client_error(error: client::Error) -> DataFusionError {
    if error.code() == Some(ErrorCode::OffsetOutOfRange) {
        let cause = "the records were deleted after the query started, for example by retention; run the query again";
        return DataFusionError::External(format!("{error}: {cause}").into());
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
        "failed to read a topic: the fetch thread has stopped; run the query again".into(),
    )
}
