//! A task's output: result records, repartition records and changelog records.
//!
//! All records share one buffer, so adding one does not allocate. The application passes them to its producer and then
//! clears the buffer.

use crate::Headers;
use crate::error::TaskError;
use crate::skipped::{SkipReason, Skipped};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use types::{Offset, PartitionId, Timestamp};

/// The entry of [`crate::Topology::topics`] that stands for all topics of dynamic sinks. No topic has this name.
pub(crate) const DYNAMIC_TOPIC: &str = "<dynamic>";

/// The records to write, in order.
#[derive(Debug, Default)]
pub struct Output {
    bytes: Vec<u8>,
    entries: Vec<OutputEntry>,
    pending_routes: Vec<PendingRoute>,
    skipped: Option<Skipped>,
    rejected_rows: Vec<RejectedRow>,
    size_max_bytes: Option<usize>,
}

#[derive(Debug)]
struct OutputEntry {
    topic: usize,
    dynamic_topic: Option<Arc<str>>,
    key: Option<Range<usize>>,
    value: Option<Range<usize>>,
    timestamp: Timestamp,
    headers: Option<Arc<Headers>>,
    partition: Option<PartitionId>,
}

/// A record whose destination is not final until its topic has been looked up.
#[derive(Debug)]
struct PendingRoute {
    /// The record's index in [`Output::entries`].
    entry: usize,
    partitioner: Option<DeferredPartitioner>,
}

type ChoosePartition = dyn Fn(&str, i32) -> Option<i32> + Send + Sync;

/// A sink's partitioner, bound to one record. It takes the topic's name and partition count.
pub(crate) struct DeferredPartitioner(pub(crate) Box<ChoosePartition>);

impl fmt::Debug for DeferredPartitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeferredPartitioner")
    }
}

/// A topic whose partition count [`crate::Task::route_output`] needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SinkTopic {
    /// The topic's name.
    pub name: Arc<str>,
    /// Whether a record chose the topic.
    pub is_dynamic: bool,
}

/// A row that a processor leaves out of its results. See [`crate::ProcessorContext::reject`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedRow {
    /// The input topic of the task from which the row was computed.
    pub topic: String,
    /// The offset of the row's record in that topic, or of the last record of its batch.
    pub offset: Offset,
    /// The value of the dead-letter record.
    pub value: Vec<u8>,
    /// The reason, which is logged and must therefore not quote the row.
    pub reason: String,
}

/// A record to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputRecord<'a> {
    /// The topic's index in [`crate::Topology::topics`].
    pub topic: usize,
    /// The topic that a dynamic sink chose. If it is set, `topic` refers to a placeholder.
    pub dynamic_topic: Option<&'a str>,
    /// The partition, or `None` to partition by key.
    pub partition: Option<PartitionId>,
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The record's timestamp. If it is [`Timestamp::NONE`], the producer assigns one.
    pub timestamp: Timestamp,
    /// The headers.
    pub headers: &'a Headers,
}

/// A record's destination, timestamp and headers.
#[derive(Clone, Copy)]
pub(crate) struct RecordEnvelope<'a> {
    pub(crate) topic: usize,
    pub(crate) partition: Option<PartitionId>,
    pub(crate) timestamp: Timestamp,
    pub(crate) headers: &'a Headers,
}

impl Output {
    /// Returns the records to write. Call [`crate::Task::route_output`] first if the topology has a sink with a
    /// partitioner or with dynamic topics.
    pub fn records(&self) -> impl ExactSizeIterator<Item = OutputRecord<'_>> {
        self.entries.iter().map(|entry| OutputRecord {
            topic: entry.topic,
            dynamic_topic: entry.dynamic_topic.as_deref(),
            partition: entry.partition,
            key: entry.key.clone().map(|range| &self.bytes[range]),
            value: entry.value.clone().map(|range| &self.bytes[range]),
            timestamp: entry.timestamp,
            headers: entry.headers.as_deref().unwrap_or(Headers::NONE),
        })
    }

    /// Removes all records but keeps the allocated buffer.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
        self.pending_routes.clear();
        self.rejected_rows.clear();
    }

    /// Returns the rows that processors have rejected since the last call.
    pub fn take_rejected_rows(&mut self) -> Vec<RejectedRow> {
        std::mem::take(&mut self.rejected_rows)
    }

    /// Returns the skips that operators have reported since the last call, or `None` if there were none.
    pub fn take_skipped(&mut self) -> Option<Skipped> {
        self.skipped.take()
    }

    /// Returns the memory that the records' keys, values and positions occupy, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.bytes.len() + self.entries.len() * size_of::<OutputEntry>()
    }

    /// Makes the task fail with [`TaskError::Result`] when a stream's sink grows the output beyond `bytes`. `None`, the
    /// default, sets no limit.
    pub fn set_size_limit(&mut self, bytes: Option<usize>) {
        self.size_max_bytes = bytes;
    }

    pub(crate) fn check_size(&self) -> Result<(), TaskError> {
        match self.size_max_bytes {
            Some(limit) if self.size_bytes() > limit => Err(TaskError::Result(format!(
                "the results of one input record exceed the limit of {limit} bytes; produce fewer or smaller results"
            ))),
            _ => Ok(()),
        }
    }

    pub(crate) fn report_skip(&mut self, reason: SkipReason) {
        self.skipped.get_or_insert_default().counts.add(reason, 1);
    }

    pub(crate) fn reject(&mut self, row: RejectedRow) {
        self.rejected_rows.push(row);
    }

    pub(crate) fn report_unreadable(&mut self, error: String) {
        self.report_skip(SkipReason::Unreadable);
        self.skipped.get_or_insert_default().decode_error = Some(error);
    }

    /// Appends a record whose key and value are written by the closures. Returns the value's bytes.
    pub(crate) fn push(
        &mut self,
        envelope: RecordEnvelope<'_>,
        key: Option<impl FnOnce(&mut Vec<u8>)>,
        value: Option<impl FnOnce(&mut Vec<u8>)>,
    ) -> Option<&[u8]> {
        let key = key.map(|write| self.append_bytes(write));
        let value = value.map(|write| self.append_bytes(write));
        let headers = if envelope.headers.0.is_empty() {
            None
        } else {
            Some(Arc::new(envelope.headers.clone()))
        };

        self.entries.push(OutputEntry {
            topic: envelope.topic,
            dynamic_topic: None,
            key,
            value: value.clone(),
            timestamp: envelope.timestamp,
            headers,
            partition: envelope.partition,
        });

        value.map(|range| &self.bytes[range])
    }

    /// Marks the last record as needing [`Output::route`].
    pub(crate) fn defer_route(
        &mut self,
        dynamic_topic: Option<Arc<str>>,
        partitioner: Option<DeferredPartitioner>,
    ) {
        let entry = self.entries.len() - 1;

        self.entries[entry].dynamic_topic = dynamic_topic;
        self.pending_routes
            .push(PendingRoute { entry, partitioner });
    }

    /// Returns the topic of each record that needs [`Output::route`]. `topics` holds the topology's topic names.
    pub(crate) fn unrouted_topics(&self, topics: &[Arc<str>]) -> impl Iterator<Item = SinkTopic> {
        self.pending_routes.iter().map(|route| {
            let entry = &self.entries[route.entry];

            SinkTopic {
                name: Arc::clone(entry.topic_name(topics)),
                is_dynamic: entry.dynamic_topic.is_some(),
            }
        })
    }

    /// Calls the partitioners of the unrouted records.
    pub(crate) fn route(
        &mut self,
        topics: &[Arc<str>],
        partition_count: impl Fn(&str) -> i32,
    ) -> Result<(), TaskError> {
        for route in &self.pending_routes {
            let entry = &mut self.entries[route.entry];
            let topic = entry.topic_name(topics);
            let count = partition_count(topic);

            let partition = match &route.partitioner {
                Some(DeferredPartitioner(choose)) => choose(topic, count),
                None => None,
            };
            if let Some(partition) = partition
                && !(0..count).contains(&partition)
            {
                return Err(TaskError::Result(format!(
                    "the partitioner chose partition {partition}, but topic {topic} has {count} partitions"
                )));
            }

            entry.partition = partition.map(PartitionId);
        }

        self.pending_routes.clear();
        Ok(())
    }

    fn append_bytes(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.bytes.len();
        write(&mut self.bytes);
        start..self.bytes.len()
    }
}

impl OutputEntry {
    fn topic_name<'a>(&'a self, topics: &'a [Arc<str>]) -> &'a Arc<str> {
        self.dynamic_topic.as_ref().unwrap_or(&topics[self.topic])
    }
}
