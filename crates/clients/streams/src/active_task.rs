//! An active task, with its buffered input records and its position in each input topic.

use crate::dead_letters::DeadLetter;
use crate::error::Error;
use crate::task_id::TaskId;
use client::{Delivery, PartitionRecords};
use record::RecordView;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use streams_dsl::{DeserializationError, Fault, GlobalStores, Headers, Incoming, PartitionGroup, Task, Topology};
use types::{Offset, Timestamp};

/// Identifies an input record by its topic's index in [`Topology::topics`], its partition and its offset.
pub(crate) type RecordPosition = (usize, i32, i64);
/// Records whose processing has failed, each with the reason.
pub(crate) type FailedRecords = BTreeMap<RecordPosition, String>;

/// A fetched record waiting to be processed. Its key and value share one allocation.
struct QueuedRecord {
    offset: i64,
    /// The record's own timestamp. An extractor may assign a different event time.
    timestamp: Timestamp,
    bytes: Box<[u8]>,
    /// The key's length, or `None` for a null key.
    key: Option<usize>,
    has_value: bool,
    headers: Headers,
    /// The timestamp extractor's error, if it failed.
    timeless: Option<Box<DeserializationError>>,
}

impl QueuedRecord {
    fn new(record: &RecordView<'_>) -> QueuedRecord {
        let (key, value) = (record.key.unwrap_or_default(), record.value.unwrap_or_default());
        let mut bytes = Vec::with_capacity(key.len() + value.len());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        QueuedRecord {
            offset: record.offset.0,
            timestamp: record.timestamp,
            bytes: bytes.into(),
            key: record.key.map(<[u8]>::len),
            has_value: record.value.is_some(),
            headers: headers_of(record),
            timeless: None,
        }
    }

    fn into_dead_letter(self, topic: String, partition: i32, why: String, is_unreadable: bool) -> DeadLetter {
        let Incoming { key, value, .. } = self.incoming(self.timestamp);
        let (key, value) = (key.map(<[u8]>::to_vec), value.map(<[u8]>::to_vec));
        let (offset, timestamp_ms) = (self.offset, self.timestamp.0);
        DeadLetter { is_unreadable, topic, partition, offset, timestamp_ms, key, value, headers: self.headers, why }
    }

    fn incoming(&self, timestamp: Timestamp) -> Incoming<'_> {
        let (key, value) = self.bytes.split_at(self.key.unwrap_or(0));
        let (key, value) = (self.key.map(|_| key), self.has_value.then_some(value));
        Incoming { offset: Offset(self.offset), timestamp, key, value, headers: &self.headers }
    }
}

/// Copies a record's headers. Most records have none.
pub(crate) fn headers_of(record: &RecordView<'_>) -> Headers {
    let header =
        |(name, value): (std::borrow::Cow<'_, str>, Option<&[u8]>)| (name.into_owned(), value.map(<[u8]>::to_vec));
    Headers(record.headers().map(header).collect())
}

/// A partition that the task reads.
pub(crate) struct InputPartition {
    /// The topic's index in [`Topology::topics`].
    pub(crate) topic: usize,
    pub(crate) name: Arc<str>,
    waiting: usize,
    /// Total size of the buffered keys and values in bytes.
    waiting_bytes: usize,
    /// The offset after the last processed record.
    next: i64,
    /// The offset after the last fetched record.
    read_to: i64,
    /// The group's committed offset, or 0 if there is none. A restart resumes here.
    pub(crate) committed: i64,
    /// Whether everything available on the broker has been fetched.
    pub(crate) is_at_end: bool,
    pub(crate) is_paused: bool,
}

impl InputPartition {
    pub(crate) fn new(topic: usize, name: Arc<str>, position: i64, committed: i64) -> InputPartition {
        let (next, read_to) = (position, position);
        let (is_at_end, is_paused) = (false, false);
        InputPartition { topic, name, waiting: 0, waiting_bytes: 0, next, read_to, committed, is_at_end, is_paused }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Returns the offset to commit.
    pub(crate) fn committable(&self) -> i64 {
        // The last record may be followed by a transaction marker, which the commit should skip.
        if self.waiting == 0 { self.read_to } else { self.next }
    }
}

pub(crate) struct ActiveTask {
    pub(crate) id: TaskId,
    pub(crate) task: Task,
    pub(crate) inputs: Vec<InputPartition>,
    queue: PartitionGroup<usize, QueuedRecord>,
    /// The end offset of each changelog at the last commit.
    pub(crate) changelogs: BTreeMap<usize, Offset>,
    /// The last record sent to each changelog since the last commit.
    pub(crate) sent: BTreeMap<usize, Delivery>,
    /// Whether the task has processed anything since the last commit.
    pub(crate) is_dirty: bool,
    /// Records that could not be decoded or processed and have not been handled yet.
    pub(crate) dead: Vec<DeadLetter>,
    /// The record most recently taken for processing.
    pub(crate) last: Option<RecordPosition>,
}

impl ActiveTask {
    pub(crate) fn new(id: TaskId, task: Task, inputs: Vec<InputPartition>) -> ActiveTask {
        let changelogs = task.changelogs().collect();
        let (queue, sent) = (PartitionGroup::default(), BTreeMap::new());
        ActiveTask { id, task, inputs, queue, changelogs, sent, is_dirty: false, dead: Vec::new(), last: None }
    }

    /// Queues records from one of the task's topics.
    pub(crate) fn take(&mut self, topology: &Topology, topic: usize, records: &PartitionRecords) -> Result<(), Error> {
        let Some(input) = self.inputs.iter_mut().find(|input| input.topic == topic) else { return Ok(()) };
        records.for_each(&mut |record| {
            let time = topology.time_of(topic, record.value, record.timestamp);
            let waiting = QueuedRecord { timeless: time.clone().err().map(Box::new), ..QueuedRecord::new(record) };
            input.waiting += 1;
            input.waiting_bytes += waiting.bytes.len();
            self.queue.add(topic, time.unwrap_or(record.timestamp), waiting);
            ControlFlow::Continue(())
        })?;
        input.read_to = records.next_offset();
        Ok(())
    }

    /// Returns whether the next record in timestamp order is known: every input has buffered records or is at its end
    /// (`max.task.idle.ms=0`).
    fn is_ready(&self) -> bool {
        self.inputs.iter().all(|input| input.waiting > 0 || input.is_at_end)
    }

    /// Returns whether a buffered record is ready to be processed.
    pub(crate) fn has_work(&self) -> bool {
        self.is_ready() && self.inputs.iter().any(|input| input.waiting > 0)
    }

    /// Returns whether the task has anything to process or commit.
    pub(crate) fn is_at_work(&self) -> bool {
        self.is_dirty || self.inputs.iter().any(|input| input.waiting > 0)
    }

    /// Processes up to `limit` records and returns how many it processed.
    pub(crate) fn work(
        &mut self,
        topology: &Topology,
        globals: &GlobalStores,
        now: Timestamp,
        limit: usize,
        given_up: &FailedRecords,
    ) -> Result<usize, Error> {
        let mut count = 0;
        while count < limit && self.is_ready() {
            let Some((topic, timestamp, record)) = self.queue.take_next() else { break };
            let (offset, bytes) = (record.offset, record.bytes.len());
            let failure = given_up.get(self.last.insert((topic, self.id.partition, offset)));
            let why = match (failure, &record.timeless) {
                (Some(why), _) => Some(why.clone()),
                (None, Some(why)) => Some(why.to_string()),
                (None, None) => match self.task.process(globals, topic, record.incoming(timestamp), now) {
                    Ok(()) => None,
                    Err(Fault::Record(why)) => Some(why.to_string()),
                    Err(fault) => return Err(self.failed(fault)),
                },
            };
            if let Some(why) = why {
                let topic = topology.topics()[topic].to_string();
                self.dead.push(record.into_dead_letter(topic, self.id.partition, why, failure.is_none()));
            }
            let input = self
                .inputs
                .iter_mut()
                .find(|input| input.topic == topic)
                .expect("a queued record belongs to one of the task's inputs");
            (input.next, input.waiting) = (offset + 1, input.waiting - 1);
            input.waiting_bytes -= bytes;
            count += 1;
        }
        self.is_dirty |= count > 0;
        Ok(count)
    }

    /// Returns whether this task has yet to process the given record.
    pub(crate) fn has_ahead(&self, (topic, partition, offset): RecordPosition) -> bool {
        let is_before = |input: &InputPartition| input.topic == topic && input.committable() <= offset;
        self.id.partition == partition && self.inputs.iter().any(is_before)
    }

    pub(crate) fn failed(&self, fault: Fault) -> Error {
        Error::Task { task: self.id, fault }
    }

    /// Commits the local state after a successful commit on the cluster.
    pub(crate) fn keep(&mut self) {
        for (changelog, delivery) in std::mem::take(&mut self.sent) {
            // The broker returns no offset for a duplicate batch. The store then replays those records after a restart,
            // which is harmless.
            if let Some((Ok(at), _)) = delivery.known().filter(|(at, _)| at.as_ref().is_ok_and(|at| at.offset >= 0)) {
                self.changelogs.insert(changelog, Offset(at.offset + 1));
            }
        }
        let ends = &self.changelogs;
        self.task.commit(|changelog| ends.get(&changelog).copied().unwrap_or_default());
        self.inputs.iter_mut().for_each(|input| input.committed = input.committable());
        self.is_dirty = false;
    }
}
