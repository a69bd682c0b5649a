//! Feeds a transient query with the records of its topics.
//!
//! A query over several topics receives records in timestamp order: while a partition may still deliver an earlier
//! record, the others wait. Past the end offsets that the topics had at the start, records are processed as they
//! arrive.

use crate::error::Error;
use client::{Client, Consumer, ConsumerOptions, Isolation, PartitionRecords, Start, TopicMetadata};
use record::RecordView;
use sql_planner::{Answer, Event, Found, Headers, Local, Needed, Value};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use streams_dsl::PartitionGroup;
use tokio::time::{Duration, timeout};
use types::Timestamp;

/// Number of recent records per partition that are sampled to infer a topic's columns.
const SAMPLES: i64 = 50;

/// Receives the rows of a transient query.
pub trait Sink {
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
    /// Fails in the same cases as [`Sink::push`].
    fn flush(&mut self) -> impl Future<Output = Result<(), Error>>;

    /// Returns the number of rows accepted so far.
    fn count(&self) -> usize;
}

/// Timeouts for a transient query that is waiting for records.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// The query fails if a topic has unread records but delivers none for this long.
    pub silence_max: Duration,
    /// A push query ends after being idle for this long. `None` means no limit.
    pub following: Option<Duration>,
}

/// Read state of one partition.
struct PartitionReadState {
    /// The topic's index in the query.
    topic: usize,
    partition: i32,
    /// The end offset when the query started, or the query's upper offset bound.
    end: i64,
    is_at_end: bool,
    waiting: usize,
}

/// A record buffered for the timestamp-ordered merge.
struct Owned {
    offset: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Headers,
}

pub(crate) struct TransientQueryFeed<'a> {
    answer: &'a Arc<Answer>,
    consumer: Consumer,
    local: Local,
    numbers: BTreeMap<(Arc<str>, i32), usize>,
    places: Vec<PartitionReadState>,
    group: PartitionGroup<usize, Owned>,
    is_merged: bool,
    found: Vec<Found>,
}

fn headers_of(record: &RecordView<'_>) -> Headers {
    Headers(record.headers().map(|(name, value)| (name.into_owned(), value.map(<[u8]>::to_vec))).collect())
}

/// Returns the keys and values of a topic's most recent records.
pub(crate) async fn newest(
    client: &Client,
    topic: &TopicMetadata,
    patience: Duration,
) -> Result<Vec<(Option<Vec<u8>>, Option<Vec<u8>>)>, Error> {
    let options = ConsumerOptions { partition_bytes: 128 * 1024, ..ConsumerOptions::default() };
    let mut consumer = Consumer::new(client.clone(), options);
    let mut ends = BTreeMap::new();
    for partition in &topic.partitions {
        let (start, end) = client.offset_range(&topic.name, partition.partition, Isolation::ReadUncommitted).await?;
        if start < end {
            consumer.assign(&topic.name, partition.partition, Start::Offset(start.max(end - SAMPLES))).await?;
            ends.insert(partition.partition, end);
        }
    }
    let mut samples = Vec::new();
    while !ends.is_empty() {
        let polled =
            timeout(patience, consumer.poll()).await.map_err(|_| Error::said("timed out waiting for records"))??;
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
        answer: &'a Arc<Answer>,
        starts_late: bool,
    ) -> Result<TransientQueryFeed<'a>, Error> {
        let local = Local::new(answer).map_err(Error::said)?;
        // Persistent queries write transactionally, and aborted records must not be visible.
        let isolation = Isolation::ReadCommitted;
        let options = ConsumerOptions { isolation, ..ConsumerOptions::default() };
        let mut consumer = Consumer::new(client.clone(), options);
        let (mut numbers, mut places) = (BTreeMap::new(), Vec::new());
        let (topics, needs) = (answer.topics(), answer.needs());
        let needed = needs.first().filter(|_| needs.len() == 1 && !answer.follows);
        for name in &topics {
            let Some(topic) = local.topic(name) else { continue };
            for partition in client.refresh_topic(name, false).await?.partitions {
                let partition = partition.partition;
                let (start, end) = match needed {
                    Some(needed) => range_of(client, name, partition, needed).await?,
                    None => client.offset_range(name, partition, isolation).await?,
                };
                let start = if starts_late && !answer.only_looks_up(name) { end } else { start };
                if start < end || answer.follows {
                    consumer.assign(name, partition, Start::Offset(start)).await?;
                    numbers.insert((Arc::from(name.as_str()), partition), places.len());
                    places.push(PartitionReadState { topic, partition, end, is_at_end: start >= end, waiting: 0 });
                }
            }
        }
        let (group, is_merged) = (PartitionGroup::default(), topics.len() > 1);
        Ok(TransientQueryFeed { answer, consumer, local, numbers, places, group, is_merged, found: Vec::new() })
    }

    /// Reads to the end offsets, or indefinitely for a push query, and passes the results to `rows`.
    pub(crate) async fn run(mut self, rows: &mut impl Sink, patience: Patience) -> Result<(), Error> {
        let limit = self.answer.limit().unwrap_or(usize::MAX);
        let is_immediate = self.answer.is_immediate();
        while !(self.consumer.is_idle() || is_immediate && rows.count() >= limit) {
            let silence_max = if self.answer.follows { patience.following } else { Some(patience.silence_max) };
            let polled = match silence_max {
                Some(max) => match timeout(max, self.consumer.poll()).await {
                    Ok(polled) => polled?,
                    Err(_) if self.answer.follows => break,
                    Err(_) => {
                        return Err(Error::said(format!("timed out: no records received for {} s", max.as_secs())));
                    }
                },
                None => self.consumer.poll().await?,
            };
            for records in &polled {
                self.take(records)?;
            }
            self.merge()?;
            if is_immediate {
                show(&mut self.found, rows, limit)?;
                // Deliver rows as soon as they arrive.
                rows.flush().await?;
            }
        }
        let found = &mut self.found;
        self.local.finish(&mut |result| found.push(result)).map_err(Error::said)?;
        if is_immediate {
            return show(&mut self.found, rows, limit);
        }
        self.answer.finish(self.found).iter().try_for_each(|row| rows.push(row))
    }

    fn take(&mut self, records: &PartitionRecords) -> Result<(), Error> {
        let Some(&number) = self.numbers.get(&(records.topic.clone(), records.partition)) else { return Ok(()) };
        let TransientQueryFeed { local, places, group, found, is_merged, answer, .. } = self;
        let place = &mut places[number];
        let (mut next, mut failed) = (records.next_offset(), None);
        let (no_headers, mut headers) = (Headers::default(), Headers::default());
        records.for_each(&mut |record| {
            if !answer.follows && record.offset.0 >= place.end {
                next = record.offset.0;
                return ControlFlow::Break(());
            }
            if *is_merged {
                place.waiting += 1;
                let (key, value) = (record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec));
                group.add(
                    number,
                    record.timestamp,
                    Owned { offset: record.offset.0, key, value, headers: headers_of(record) },
                );
                return ControlFlow::Continue(());
            }
            let headers = if record.headers().next().is_some() {
                headers = headers_of(record);
                &headers
            } else {
                &no_headers
            };
            let event = Event {
                partition: place.partition,
                offset: record.offset.0,
                timestamp: record.timestamp.0,
                key: record.key,
                value: record.value,
                headers,
            };
            match local.take(place.topic, &event, &mut |result| found.push(result)) {
                Ok(()) => ControlFlow::Continue(()),
                Err(fault) => {
                    failed = Some(fault);
                    ControlFlow::Break(())
                }
            }
        })?;
        place.is_at_end |= next >= place.end;
        if place.is_at_end && !answer.follows {
            self.consumer.unassign(&records.topic, records.partition);
        }
        failed.map_or(Ok(()), |fault| Err(Error::said(fault)))
    }

    /// Processes buffered records for as long as no partition can still deliver an earlier one.
    fn merge(&mut self) -> Result<(), Error> {
        while self.places.iter().all(|place| place.waiting > 0 || place.is_at_end) {
            let Some((number, Timestamp(timestamp), record)) = self.group.take_next() else { break };
            let place = &mut self.places[number];
            place.waiting -= 1;
            let Owned { offset, key, value, headers } = &record;
            let (partition, key, value) = (place.partition, key.as_deref(), value.as_deref());
            let event = Event { partition, offset: *offset, timestamp, key, value, headers };
            let found = &mut self.found;
            self.local.take(place.topic, &event, &mut |result| found.push(result)).map_err(Error::said)?;
        }
        Ok(())
    }
}

/// Returns the offset range of a partition that a query needs.
async fn range_of(client: &Client, topic: &str, partition: i32, needed: &Needed) -> Result<(i64, i64), Error> {
    if needed.partition.is_some_and(|wanted| wanted != partition) {
        return Ok((0, 0));
    }
    let (mut start, end) = client.offset_range(topic, partition, Isolation::ReadCommitted).await?;
    if let Some(since) = needed.since {
        start = match client.list_offset(topic, partition, since, Isolation::ReadCommitted).await?.0 {
            // No record is that recent.
            -1 => end,
            first => start.max(first),
        };
    }
    Ok((start.max(needed.offsets.start), end.min(needed.offsets.end)))
}

fn show(found: &mut Vec<Found>, rows: &mut impl Sink, limit: usize) -> Result<(), Error> {
    for result in found.drain(..) {
        if let Some(row) = result.row
            && rows.count() < limit
        {
            rows.push(&row.0)?;
        }
    }
    Ok(())
}
