//! Feeds a continuous query (`EMIT CHANGES`) with the records of its topics.
//!
//! A query over several topics receives records in timestamp order, so a record is held back while another partition
//! may still deliver an earlier one. This applies up to the end offsets that the topics had when the query started.
//! Later records are processed as they arrive.

use crate::error::Error;
use client::{Client, Consumer, ConsumerOptions, Isolation, PartitionRecords, Start, TopicMetadata};
use record::RecordView;
use sql_planner::{Headers, LocalQueryRunner, ResultUpdate, SourceRecord, TransientQuery, Value};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use streams_dsl::PartitionGroup;
use tokio::time::Duration;
use types::Timestamp;

/// Number of recent records per partition that are sampled to infer a topic's columns.
const SAMPLES_PER_PARTITION: i64 = 50;

/// How often a push query with windows checks for idle partitions while no records arrive.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(1);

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

/// Read state of one partition.
struct PartitionReadState {
    /// The topic's index in the query.
    topic: usize,
    partition: i32,
    /// The partition's end offset when the query started.
    end: i64,
    is_at_end: bool,
    buffered_count: usize,
}

/// A record that is buffered until it can be processed in timestamp order with the records of other partitions.
struct BufferedRecord {
    offset: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Headers,
}

pub(crate) struct TransientQueryFeed<'a> {
    query: &'a Arc<TransientQuery>,
    consumer: Consumer,
    local: LocalQueryRunner,
    partition_indexes: BTreeMap<(Arc<str>, i32), usize>,
    partitions: Vec<PartitionReadState>,
    group: PartitionGroup<usize, BufferedRecord>,
    merges_by_timestamp: bool,
    results: Vec<ResultUpdate>,
}

fn headers_of(record: &RecordView<'_>) -> Headers {
    Headers(record.headers().map(|(name, value)| (name.into_owned(), value.map(<[u8]>::to_vec))).collect())
}

/// Returns the keys and values of a topic's most recent records.
pub(crate) async fn sample_latest_records(
    client: &Client,
    topic: &TopicMetadata,
    fetch_timeout: Duration,
) -> Result<Vec<(Option<Vec<u8>>, Option<Vec<u8>>)>, Error> {
    let options = ConsumerOptions { partition_bytes: 128 * 1024, ..ConsumerOptions::default() };
    let mut consumer = Consumer::new(client.clone(), options);
    let mut ends = BTreeMap::new();
    for partition in &topic.partitions {
        let (start, end) = client.offset_range(&topic.name, partition.partition, Isolation::ReadUncommitted).await?;
        if start < end {
            consumer
                .assign(&topic.name, partition.partition, Start::Offset(start.max(end - SAMPLES_PER_PARTITION)))
                .await?;
            ends.insert(partition.partition, end);
        }
    }
    let mut samples = Vec::new();
    while !ends.is_empty() {
        let polled = consumer
            .poll_with_timeout(fetch_timeout)
            .await
            .map_err(|_| Error::other("timed out waiting for records"))??;
        for records in polled {
            records.for_each(&mut |record| {
                samples.push((record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec)));
                ControlFlow::Continue(())
            })?;
            if ends.get(&records.partition).is_some_and(|end| records.next_offset() >= *end) {
                ends.remove(&records.partition);
                consumer.unassign(&topic.name, records.partition);
            }
        }
    }
    Ok(samples)
}

impl<'a> TransientQueryFeed<'a> {
    /// Looks up the start and end offsets of the query's topics and assigns their partitions.
    pub(crate) async fn new(
        client: &Client,
        query: &'a Arc<TransientQuery>,
        starts_late: bool,
    ) -> Result<TransientQueryFeed<'a>, Error> {
        let mut local = LocalQueryRunner::new(query).map_err(Error::other)?;
        // Read only committed records, because persistent queries write their results in transactions that may be
        // aborted.
        let isolation = Isolation::ReadCommitted;
        let options = ConsumerOptions { isolation, ..ConsumerOptions::default() };
        let mut consumer = Consumer::new(client.clone(), options);
        let (mut partition_indexes, mut partitions) = (BTreeMap::new(), Vec::new());
        let topics = query.topics();
        for name in &topics {
            let Some(topic) = local.topic_index(name) else { continue };
            for partition in client.refresh_topic(name, false).await?.partitions {
                let partition = partition.partition;
                let (start, end) = client.offset_range(name, partition, isolation).await?;
                let start = if starts_late && !query.is_lookup_only(name) { end } else { start };
                consumer.assign(name, partition, Start::Offset(start)).await?;
                partition_indexes.insert((Arc::from(name.as_str()), partition), partitions.len());
                partitions.push(PartitionReadState {
                    topic,
                    partition,
                    end,
                    is_at_end: start >= end,
                    buffered_count: 0,
                });
            }
        }
        let (group, merges_by_timestamp) = (PartitionGroup::default(), topics.len() > 1);
        let read = partitions.iter().map(|state| (state.topic, state.partition));
        local.track_event_time(read, crate::time::now_millis);
        Ok(TransientQueryFeed {
            query,
            consumer,
            local,
            partition_indexes,
            partitions,
            group,
            merges_by_timestamp,
            results: Vec::new(),
        })
    }

    /// Runs the query and passes its results to `rows`, until it reaches its `LIMIT` or its idle timeout.
    pub(crate) async fn run(mut self, rows: &mut impl RowSink, timeouts: QueryTimeouts) -> Result<(), Error> {
        let limit = self.query.limit().unwrap_or(usize::MAX);
        let mut logged = self.query.skipped();
        while !self.consumer.is_idle() && rows.row_count() < limit {
            let Some(polled) = self.poll(timeouts.push_idle_timeout).await? else {
                break;
            };
            for records in &polled {
                self.process_records(records)?;
            }
            self.process_in_time_order()?;
            if self.query.skipped() != logged {
                logged = self.query.skipped();
                tracing::warn!(topics = ?self.query.topics(), total = %logged, "push query skipped records");
            }
            emit_results(&mut self.results, rows, limit)?;
            // Deliver rows as soon as they arrive.
            rows.flush().await?;
        }
        let found = &mut self.results;
        self.local.flush(&mut |result| found.push(result)).map_err(Error::other)?;
        emit_results(&mut self.results, rows, limit)
    }

    fn process_records(&mut self, records: &PartitionRecords) -> Result<(), Error> {
        let Some(&number) = self.partition_indexes.get(&(records.topic.clone(), records.partition)) else {
            return Ok(());
        };
        let TransientQueryFeed { local, partitions, group, results, merges_by_timestamp, .. } = self;
        let state = &mut partitions[number];
        let mut failed = None;
        let (no_headers, mut headers) = (Headers::default(), Headers::default());
        records.for_each(&mut |record| {
            if *merges_by_timestamp {
                state.buffered_count += 1;
                let (key, value) = (record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec));
                group.add(
                    number,
                    record.timestamp,
                    BufferedRecord { offset: record.offset.0, key, value, headers: headers_of(record) },
                );
                return ControlFlow::Continue(());
            }
            let headers = if record.headers().next().is_some() {
                headers = headers_of(record);
                &headers
            } else {
                &no_headers
            };
            let event = SourceRecord {
                partition: state.partition,
                offset: record.offset.0,
                timestamp: record.timestamp.0,
                key: record.key,
                value: record.value,
                headers,
            };
            match local.process_event(state.topic, &event, &mut |result| results.push(result)) {
                Ok(()) => ControlFlow::Continue(()),
                Err(error) => {
                    failed = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        state.is_at_end |= records.next_offset() >= state.end;
        failed.map_or(Ok(()), |error| Err(Error::other(error)))
    }

    /// Waits for records, and meanwhile closes the windows that only idle partitions keep open. Returns no records if
    /// that produces results first, and `None` if nothing arrives within `timeout`.
    async fn poll(&mut self, mut timeout: Option<Duration>) -> Result<Option<Vec<PartitionRecords>>, Error> {
        let known_results = self.results.len();
        while self.local.has_watermark() && timeout.is_none_or(|timeout| timeout > WATERMARK_INTERVAL) {
            if let Ok(polled) = self.consumer.poll_with_timeout(WATERMARK_INTERVAL).await {
                return Ok(Some(polled?));
            }
            self.advance_watermark()?;
            if self.results.len() > known_results {
                return Ok(Some(Vec::new()));
            }
            timeout = timeout.map(|timeout| timeout - WATERMARK_INTERVAL);
        }
        match timeout {
            Some(timeout) => Ok(self.consumer.poll_with_timeout(timeout).await.ok().transpose()?),
            None => Ok(Some(self.consumer.poll().await?)),
        }
    }

    /// Closes the windows that all partitions have passed.
    fn advance_watermark(&mut self) -> Result<(), Error> {
        if !self.local.has_watermark() {
            return Ok(());
        }
        let mut caught_up = std::collections::BTreeSet::new();
        for ((topic, partition), &number) in &self.partition_indexes {
            let (state, end) = (&self.partitions[number], self.consumer.end(topic, *partition));
            if state.is_at_end && state.buffered_count == 0 && self.consumer.position(topic, *partition) >= end {
                caught_up.insert((state.topic, *partition));
            }
        }
        let (is_caught_up, found) = (|topic, partition| caught_up.contains(&(topic, partition)), &mut self.results);
        self.local.advance_watermark(is_caught_up, &mut |result| found.push(result)).map_err(Error::other)
    }

    /// Processes buffered records in timestamp order. Stops early if some partition could still deliver a record that
    /// is older than the next buffered record.
    fn process_in_time_order(&mut self) -> Result<(), Error> {
        while self.partitions.iter().all(|state| state.buffered_count > 0 || state.is_at_end) {
            let Some((number, Timestamp(timestamp), record)) = self.group.take_next() else { break };
            let state = &mut self.partitions[number];
            state.buffered_count -= 1;
            let BufferedRecord { offset, key, value, headers } = &record;
            let (partition, key, value) = (state.partition, key.as_deref(), value.as_deref());
            let event = SourceRecord { partition, offset: *offset, timestamp, key, value, headers };
            let found = &mut self.results;
            self.local.process_event(state.topic, &event, &mut |result| found.push(result)).map_err(Error::other)?;
        }
        self.advance_watermark()
    }
}

fn emit_results(found: &mut Vec<ResultUpdate>, rows: &mut impl RowSink, limit: usize) -> Result<(), Error> {
    for result in found.drain(..) {
        if let Some(row) = result.row
            && rows.row_count() < limit
        {
            rows.push(&row.0)?;
        }
    }
    Ok(())
}
