//! A task's output: result records, repartition records and changelog records.
//!
//! All records share one buffer, so adding one does not allocate. The application passes them to its producer and then
//! clears the buffer.

use crate::Headers;
use crate::error::TaskError;
use crate::skipped::{SkipReason, Skipped};
use std::ops::Range;
use std::sync::Arc;
use types::{PartitionId, Timestamp};

/// The records to write, in order.
#[derive(Debug, Default)]
pub struct Output {
    bytes: Vec<u8>,
    entries: Vec<OutputEntry>,
    skipped: Option<Skipped>,
    size_max_bytes: Option<usize>,
}

#[derive(Debug)]
struct OutputEntry {
    topic: usize,
    key: Option<Range<usize>>,
    value: Option<Range<usize>>,
    timestamp: Timestamp,
    headers: Option<Arc<Headers>>,
    partition: Option<PartitionId>,
}

/// A record to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputRecord<'a> {
    /// The topic's index in [`crate::Topology::topics`].
    pub topic: usize,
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
    /// Returns the records to write.
    pub fn records(&self) -> impl ExactSizeIterator<Item = OutputRecord<'_>> {
        self.entries.iter().map(|entry| OutputRecord {
            topic: entry.topic,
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
        let headers = (!envelope.headers.0.is_empty()).then(|| Arc::new(envelope.headers.clone()));
        let RecordEnvelope {
            topic,
            partition,
            timestamp,
            ..
        } = envelope;
        self.entries.push(OutputEntry {
            topic,
            key,
            value: value.clone(),
            timestamp,
            headers,
            partition,
        });
        value.map(|range| &self.bytes[range])
    }

    fn append_bytes(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.bytes.len();
        write(&mut self.bytes);
        start..self.bytes.len()
    }
}
