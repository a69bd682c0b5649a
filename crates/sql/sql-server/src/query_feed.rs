//! Feeds a continuous query (`EMIT CHANGES`) with the records of its topics.
//!
//! A query that reads several topics or yields a table receives records in timestamp order, so a record is held back
//! while another partition may still deliver an earlier one. This applies up to the end offsets that the topics had
//! when the query started or last found an added partition. Later records are processed as they arrive.
//!
//! All buffers are bounded. When one is full, the partition is rewound to the first record that did not fit, and a
//! partition that is ahead of the others is paused.

mod processor;

use crate::error::Error;
use crate::interrupt::check_interrupt;
use client::{
    Client, Consumer, ConsumerOptions, Isolation, PartitionRecords, Start, TopicMetadata,
};
use fair_share::Reservation;
use processor::Processor;
use record::RecordView;
use sql_planner::{Headers, SampleRecord, SourceRecord, TransientQuery, Value};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::ErrorCode;

/// Number of recent records per partition that are sampled to infer a topic's columns.
const SAMPLES_PER_PARTITION: i64 = 50;

/// How often a push query with windows checks for idle partitions while no records arrive.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a push query checks whether partitions were added to its topics.
const METADATA_INTERVAL: Duration = Duration::from_secs(5);

/// `fetch.max.bytes` of a push query. No memory budget counts the fetched records.
const MAX_FETCH_BYTES: i32 = 4 << 20;

/// A push query yields its thread after the first record that ends later than this.
const TIME_SLICE: Duration = Duration::from_millis(50);

/// Only committed records are read, because persistent queries write their results in transactions that may be aborted.
const ISOLATION: Isolation = Isolation::ReadCommitted;

/// Receives the rows of a transient query.
pub trait RowSink {
    /// Accepts a row.
    ///
    /// # Errors
    ///
    /// Fails if the sink cannot accept more rows, which ends the query.
    fn push(&mut self, row: &[Value]) -> Result<(), Error>;

    /// Delivers all buffered rows.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`RowSink::push`].
    fn flush(&mut self) -> impl Future<Output = Result<(), Error>>;

    /// Returns the number of rows accepted so far.
    fn row_count(&self) -> usize;
}

/// Timeouts for a transient query that is waiting for records.
#[derive(Clone, Copy, Debug)]
pub struct QueryTimeouts {
    /// The query fails if a topic has unread records but delivers none for this long.
    pub stall_timeout: Duration,
    /// A push query ends after being idle for this long. `None` means no limit.
    pub push_idle_timeout: Option<Duration>,
}

pub(crate) struct TransientQueryFeed<'a> {
    query: &'a Arc<TransientQuery>,
    client: Client,
    consumer: Consumer,
    next_metadata_refresh: Instant,
    /// The index of each partition in `processor`.
    partition_indexes: BTreeMap<(Arc<str>, i32), usize>,
    processor: Processor,
}

/// The reason that feeding a partition's fetched records to the processor has ended.
enum FeedEnd {
    AllAccepted,
    /// The processor has no capacity for the record at this offset.
    Full {
        rejected_offset: i64,
    },
    /// The time slice has ended before the record at this offset.
    SliceOver {
        next_offset: i64,
    },
}

/// Starts a time slice, and returns a function that tells whether it is over.
fn time_slice() -> impl Fn() -> bool {
    let end = Instant::now() + TIME_SLICE;

    move || Instant::now() >= end
}

fn headers_of(record: &RecordView<'_>) -> Headers {
    Headers(
        record
            .headers()
            .map(|(name, value)| (name.into_owned(), value.map(<[u8]>::to_vec)))
            .collect(),
    )
}

/// Returns a topic's most recent records.
pub(crate) async fn sample_latest_records(
    client: &Client,
    topic: &TopicMetadata,
    fetch_timeout: Duration,
) -> Result<Vec<SampleRecord>, Error> {
    let options = ConsumerOptions {
        partition_bytes: 128 * 1024,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);

    let mut end_offsets = assign_latest_records(client, &mut consumer, topic).await?;

    let mut samples = Vec::new();
    while !end_offsets.is_empty() {
        let polled = consumer
            .poll_with_timeout(fetch_timeout)
            .await
            .map_err(|_| Error::other("timed out waiting for records"))??;
        for records in polled {
            records.for_each(&mut |record| {
                samples.push(SampleRecord {
                    headers: headers_of(record),
                    ..SampleRecord::new(record.key, record.value)
                });
                ControlFlow::Continue(())
            })?;

            if let Some(&end) = end_offsets.get(&records.partition)
                && records.next_offset() >= end
            {
                end_offsets.remove(&records.partition);
                consumer.unassign(&topic.name, records.partition);
            }
        }
    }
    Ok(samples)
}

/// Assigns each non-empty partition of `topic` at its last [`SAMPLES_PER_PARTITION`] offsets, and returns their ends.
async fn assign_latest_records(
    client: &Client,
    consumer: &mut Consumer,
    topic: &TopicMetadata,
) -> Result<BTreeMap<i32, i64>, Error> {
    let mut end_offsets = BTreeMap::new();
    for metadata in &topic.partitions {
        let partition = metadata.partition;
        let (start, end) = client
            .offset_range(&topic.name, partition, Isolation::ReadUncommitted)
            .await?;
        if start < end {
            let first_sample = start.max(end - SAMPLES_PER_PARTITION);
            consumer
                .assign(&topic.name, partition, Start::Offset(first_sample))
                .await?;
            end_offsets.insert(partition, end);
        }
    }

    Ok(end_offsets)
}

impl<'a> TransientQueryFeed<'a> {
    /// Looks up the start and end offsets of the query's topics and assigns their partitions.
    pub(crate) async fn new(
        client: &Client,
        query: &'a Arc<TransientQuery>,
        starts_late: bool,
        memory_limit_bytes: usize,
        memory: Reservation,
    ) -> Result<TransientQueryFeed<'a>, Error> {
        let options = ConsumerOptions {
            isolation: ISOLATION,
            max_bytes: MAX_FETCH_BYTES,
            ..ConsumerOptions::default()
        };
        let mut feed = TransientQueryFeed {
            query,
            client: client.clone(),
            consumer: Consumer::new(client.clone(), options),
            next_metadata_refresh: Instant::now() + METADATA_INTERVAL,
            partition_indexes: BTreeMap::new(),
            processor: Processor::new(query, memory_limit_bytes, memory)?,
        };

        for name in query.topics() {
            let topic = client.refresh_topic(&name, false).await?;
            // A table that is used only for lookups needs all its rows, even if the query starts at the end.
            let starts_at_end = starts_late && !query.is_lookup_only(&name);
            feed.assign_new_partitions(&topic, starts_at_end).await?;
        }

        let Processor {
            local, partitions, ..
        } = &mut feed.processor;
        let inputs = partitions
            .iter()
            .map(|state| (state.topic, state.partition));
        local.track_event_time(inputs, crate::time::now_millis);
        Ok(feed)
    }

    /// Starts reading the partitions of `metadata` that the query does not read yet.
    async fn assign_new_partitions(
        &mut self,
        metadata: &TopicMetadata,
        starts_at_end: bool,
    ) -> Result<(), Error> {
        let name: &str = &metadata.name;
        let Some(topic) = self.processor.local.topic_index(name) else {
            return Ok(());
        };

        for partition in &metadata.partitions {
            let partition = partition.partition;
            if self.consumer.position(name, partition).is_some() {
                continue;
            }

            let (start, end) = self.client.offset_range(name, partition, ISOLATION).await?;
            let start = if starts_at_end { end } else { start };
            self.consumer
                .assign(name, partition, Start::Offset(start))
                .await?;

            let index = self.processor.add_partition(topic, partition, start, end);
            self.partition_indexes
                .insert((Arc::from(name), partition), index);
        }
        Ok(())
    }

    /// Starts reading the partitions that were added since the last check, from their first records.
    async fn discover_partitions(&mut self) -> Result<(), Error> {
        let known_count = self.processor.partitions.len();
        for name in self.query.topics() {
            match self.client.refresh_topic(&name, false).await {
                Ok(topic) => self.assign_new_partitions(&topic, false).await?,
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    return Err(Error::query("42P01", format!("topic {name} was deleted")));
                }
                // If the topic stays unavailable, fetching from it fails the query.
                Err(error) => {
                    tracing::warn!(topic = %name, %error, "failed to check for new partitions; will retry")
                }
            }
        }

        let Processor {
            local, partitions, ..
        } = &mut self.processor;
        for state in &partitions[known_count..] {
            local.track_added_partition(state.topic, state.partition);
        }

        if partitions.len() > known_count {
            // Keys have moved, so the unread records of the old partitions must not follow those of the new ones.
            self.refresh_end_offsets().await?;
        }

        self.next_metadata_refresh = Instant::now() + METADATA_INTERVAL;
        Ok(())
    }

    /// Extends the range in which records are processed in timestamp order to the current end of each partition.
    async fn refresh_end_offsets(&mut self) -> Result<(), Error> {
        for ((topic, partition), &index) in &self.partition_indexes {
            let (_, end) = self
                .client
                .offset_range(topic, *partition, ISOLATION)
                .await?;
            let position = self.consumer.position(topic, *partition);

            let state = &mut self.processor.partitions[index];
            state.end = end;
            state.is_at_end = position.is_some_and(|position| position >= end);
        }
        Ok(())
    }

    /// Runs the query and passes its results to `rows`, until it reaches its `LIMIT` or its idle timeout.
    pub(crate) async fn run(
        mut self,
        rows: &mut impl RowSink,
        timeouts: QueryTimeouts,
    ) -> Result<(), Error> {
        let limit = self.query.limit().unwrap_or(usize::MAX);
        let mut logged = self.query.skipped();
        while !self.consumer.is_idle() && rows.row_count() < limit {
            let Some(polled) = self.poll(timeouts.push_idle_timeout).await? else {
                break;
            };
            let wants_more = self.process_polled(&polled, rows).await?;
            if !wants_more {
                return Ok(());
            }

            self.advance_watermark()?;
            self.pause_partitions_ahead();

            if self.query.skipped() != logged {
                logged = self.query.skipped();
                tracing::warn!(topics = ?self.query.topics(), total = %logged, "push query skipped records");
            }

            // Deliver rows as soon as they arrive.
            self.deliver(rows).await?;
        }

        let Processor { local, results, .. } = &mut self.processor;
        local
            .flush(&mut |result| results.push(result))
            .map_err(Error::other)?;
        self.deliver(rows).await.map(drop)
    }

    /// Pauses the partitions that are ahead, because their records could only be buffered until the others catch up.
    fn pause_partitions_ahead(&mut self) {
        for ((topic, partition), &index) in &self.partition_indexes {
            self.consumer
                .set_paused(topic, *partition, self.processor.is_ahead(index));
        }
    }

    /// Processes fetched records, and delivers results whenever their buffer is full or a time slice ends. Returns
    /// false if the query has reached its `LIMIT`.
    async fn process_polled(
        &mut self,
        polled: &[PartitionRecords],
        rows: &mut impl RowSink,
    ) -> Result<bool, Error> {
        for records in polled {
            let mut from_offset = 0;
            while let Some(next_offset) = self.accept_records(records, from_offset)? {
                if !self.deliver(rows).await? {
                    return Ok(false);
                }
                from_offset = next_offset;
            }

            if self.processor.results.is_full() && !self.deliver(rows).await? {
                return Ok(false);
            }
        }

        while !self.processor.process_in_time_order(time_slice())? {
            if !self.deliver(rows).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends the pending results. Returns false if the query has reached its `LIMIT`.
    async fn deliver(&mut self, rows: &mut impl RowSink) -> Result<bool, Error> {
        check_interrupt()?;

        let limit = self.query.limit().unwrap_or(usize::MAX);
        for row in self.processor.results.take() {
            if rows.row_count() < limit {
                rows.push(&row)?;
            }
        }
        rows.flush().await?;
        self.processor.check_memory()?;

        // The next records may already be fetched, so let the user's other statements run.
        tokio::task::yield_now().await;
        Ok(rows.row_count() < limit)
    }

    /// Passes the fetched records from `from_offset` on to the processor. Those for which it has no capacity are
    /// fetched again later. If the time slice ends first, returns the offset at which to continue.
    fn accept_records(
        &mut self,
        records: &PartitionRecords,
        from_offset: i64,
    ) -> Result<Option<i64>, Error> {
        let Some(&index) = self
            .partition_indexes
            .get(&(records.topic.clone(), records.partition))
        else {
            return Ok(None);
        };

        let next_offset = match self.feed_processor(index, records, from_offset)? {
            FeedEnd::SliceOver { next_offset } => return Ok(Some(next_offset)),
            FeedEnd::Full { rejected_offset } => {
                self.consumer
                    .rewind(&records.topic, records.partition, rejected_offset);
                rejected_offset
            }
            FeedEnd::AllAccepted => records.next_offset(),
        };

        let state = &mut self.processor.partitions[index];
        if next_offset >= state.end {
            state.is_at_end = true;
        }
        Ok(None)
    }

    /// Passes records from `from_offset` on to the processor's partition `index`, and returns why it stopped.
    fn feed_processor(
        &mut self,
        index: usize,
        records: &PartitionRecords,
        from_offset: i64,
    ) -> Result<FeedEnd, Error> {
        let is_slice_over = time_slice();
        let mut outcome = Ok(FeedEnd::AllAccepted);

        records.for_each(&mut |record| {
            let offset = record.offset.0;
            if offset < from_offset {
                return ControlFlow::Continue(());
            }
            if !self.processor.has_capacity(index) {
                outcome = Ok(FeedEnd::Full {
                    rejected_offset: offset,
                });
                return ControlFlow::Break(());
            }

            let event = SourceRecord {
                partition: records.partition,
                offset,
                timestamp: record.timestamp.0,
                key: record.key,
                value: record.value,
                headers: &headers_of(record),
            };
            outcome = match self.processor.accept(index, &event) {
                Ok(()) if is_slice_over() => Ok(FeedEnd::SliceOver {
                    next_offset: offset + 1,
                }),
                Ok(()) => return ControlFlow::Continue(()),
                Err(error) => Err(error),
            };
            ControlFlow::Break(())
        })?;

        outcome
    }

    /// Waits for records, and meanwhile closes the windows that only idle partitions keep open. Returns no records if
    /// that produces results first, and `None` if nothing arrives within `timeout`.
    async fn poll(
        &mut self,
        mut timeout: Option<Duration>,
    ) -> Result<Option<Vec<PartitionRecords>>, Error> {
        loop {
            if Instant::now() >= self.next_metadata_refresh {
                self.discover_partitions().await?;
            }

            let wait = timeout.map_or(WATERMARK_INTERVAL, |timeout| {
                timeout.min(WATERMARK_INTERVAL)
            });
            if let Ok(polled) = self.consumer.poll_with_timeout(wait).await {
                return Ok(Some(polled?));
            }

            timeout = timeout.map(|timeout| timeout - wait);
            if timeout == Some(Duration::ZERO) {
                return Ok(None);
            }

            self.advance_watermark()?;
            if !self.processor.results.is_empty() {
                return Ok(Some(Vec::new()));
            }
        }
    }

    /// Closes the windows that all partitions have passed.
    fn advance_watermark(&mut self) -> Result<(), Error> {
        let Processor {
            local,
            partitions,
            results,
            ..
        } = &mut self.processor;
        if !local.has_watermark() {
            return Ok(());
        }

        let mut caught_up = std::collections::BTreeSet::new();
        for ((topic, partition), &index) in &self.partition_indexes {
            let state = &partitions[index];
            let position = self.consumer.position(topic, *partition);
            // After a rewind, the end offset is unknown until the next fetch.
            let is_fully_fetched = match (position, self.consumer.end(topic, *partition)) {
                (Some(position), Some(end)) => end >= 0 && position >= end,
                _ => false,
            };

            if state.is_at_end && state.buffered_bytes == 0 && is_fully_fetched {
                caught_up.insert((state.topic, *partition));
            }
        }

        let is_caught_up = |topic, partition| caught_up.contains(&(topic, partition));
        local
            .advance_watermark(is_caught_up, &mut |result| results.push(result))
            .map_err(Error::other)
    }
}
