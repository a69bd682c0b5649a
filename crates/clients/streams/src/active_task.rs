//! An active task, with its buffered input records and its position in each input topic.

use crate::dead_letters::{DeadLetter, FailureKind};
use crate::error::Error;
use crate::task_id::TaskId;
use client::{Delivery, PartitionRecords};
use record::RecordView;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use streams_dsl::{
    DeserializationError, GlobalStores, Headers, InputRecord, PartitionGroup, SkipCounts,
    SkipReason, Skipped, Task, TaskError, Topology,
};
use types::{Offset, Timestamp};

/// The size of a task's pending output, in bytes, above which the task stops processing so that it can be sent.
pub(crate) const PENDING_OUTPUT_BYTES_MAX: usize = 16 << 20;
/// The memory that a header occupies in addition to its name and value.
const HEADER_BYTES: usize = size_of::<(String, Option<Vec<u8>>)>();

/// Identifies an input record by its topic's index in [`Topology::topics`], its partition and its offset.
pub(crate) type RecordPosition = (usize, i32, i64);
/// Records whose processing has failed, each with the reason.
pub(crate) type FailedRecords = BTreeMap<RecordPosition, String>;

/// A thread's active tasks. Tasks are boxed to save memory, because each `BTreeMap` node reserves space for several
/// values even if it holds only one.
pub(crate) type ActiveTasks = BTreeMap<TaskId, Box<ActiveTask>>;

/// A fetched record waiting to be processed. Its key and value share one allocation.
struct QueuedRecord {
    offset: i64,
    /// The timestamp stored in the record. It may differ from the event time if the topic has a timestamp extractor.
    timestamp: Timestamp,
    bytes: Box<[u8]>,
    /// The key's length, or `None` for a null key.
    key: Option<usize>,
    has_value: bool,
    headers: Headers,
    /// The timestamp extractor's error, if it failed.
    timestamp_error: Option<Box<DeserializationError>>,
}

impl QueuedRecord {
    fn new(record: &RecordView<'_>) -> QueuedRecord {
        let key = record.key.unwrap_or_default();
        let value = record.value.unwrap_or_default();

        let mut bytes = Vec::with_capacity(key.len() + value.len());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);

        QueuedRecord {
            offset: record.offset.0,
            timestamp: record.timestamp,
            bytes: bytes.into(),
            key: record.key.map(<[u8]>::len),
            has_value: record.value.is_some(),
            headers: copy_headers(record),
            timestamp_error: None,
        }
    }

    /// Copies a record of `topic`, and returns it with its event time. A record whose timestamp cannot be extracted is
    /// returned too, so that the error policy applies when its turn comes.
    fn with_event_time(
        topology: &Topology,
        topic: usize,
        record: &RecordView<'_>,
    ) -> Result<(QueuedRecord, Timestamp), TaskError> {
        let mut queued = QueuedRecord::new(record);

        match topology.extract_timestamp(topic, record.value, &queued.headers, record.timestamp) {
            Ok(event_time) => Ok((queued, event_time)),
            Err(TaskError::Record(reason)) => {
                queued.timestamp_error = Some(Box::new(reason));
                Ok((queued, record.timestamp))
            }
            Err(error) => Err(error),
        }
    }

    fn into_dead_letter(
        self,
        topic: String,
        partition: i32,
        reason: String,
        kind: FailureKind,
    ) -> DeadLetter {
        let InputRecord { key, value, .. } = self.as_input_record(self.timestamp);
        let key = key.map(<[u8]>::to_vec);
        let value = value.map(<[u8]>::to_vec);

        DeadLetter {
            kind,
            topic,
            partition,
            offset: self.offset,
            timestamp_ms: self.timestamp.0,
            key,
            value,
            headers: self.headers,
            reason,
        }
    }

    fn as_input_record(&self, timestamp: Timestamp) -> InputRecord<'_> {
        let (key, value) = self.bytes.split_at(self.key.unwrap_or(0));

        InputRecord {
            offset: Offset(self.offset),
            timestamp,
            key: self.key.is_some().then_some(key),
            value: self.has_value.then_some(value),
            headers: &self.headers,
        }
    }
}

/// Returns the memory that a record occupies while it is queued, in bytes.
fn queued_size_bytes(record: &RecordView<'_>) -> usize {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = record
        .headers()
        .map(|(name, value)| HEADER_BYTES + name.len() + length(value))
        .sum();
    size_of::<QueuedRecord>() + length(record.key) + length(record.value) + headers
}

/// Adds the skips of one record to `counts`. Returns the reason and kind of the record's dead letter, if it needs one.
fn count_skips(
    counts: &mut SkipCounts,
    skipped: Skipped,
    keeps_late_records: bool,
) -> Option<(String, FailureKind)> {
    counts.merge(&skipped.counts.once_each());

    if let Some(error) = skipped.decode_error {
        return Some((error, FailureKind::Decoding));
    }
    if keeps_late_records && skipped.counts.get(SkipReason::Late) > 0 {
        let reason = "the record is late: the grace period of its window has ended";
        return Some((reason.to_owned(), FailureKind::Late));
    }
    None
}

/// Copies a record's headers. Most records have none.
pub(crate) fn copy_headers(record: &RecordView<'_>) -> Headers {
    let header = |(name, value): (std::borrow::Cow<'_, str>, Option<&[u8]>)| {
        (name.into_owned(), value.map(<[u8]>::to_vec))
    };
    Headers(record.headers().map(header).collect())
}

/// A partition that the task reads.
pub(crate) struct InputPartition {
    /// The topic's index in [`Topology::topics`].
    pub(crate) topic: usize,
    pub(crate) name: Arc<str>,
    buffered_records: usize,
    /// Total size of the buffered keys and values in bytes.
    buffered_bytes: usize,
    /// The offset after the last processed record.
    next: i64,
    /// The offset after the last fetched record.
    fetch_position: i64,
    /// The group's committed offset, or 0 if there is none. A restart resumes here.
    pub(crate) committed: i64,
    /// Whether the committed offset has a leader epoch, without which a restart cannot notice a truncation.
    pub(crate) has_committed_epoch: bool,
    /// The committed offset at the last purge of the repartition topics. The next one deletes the records below it.
    pub(crate) purgeable: i64,
    /// Whether the consumer has fetched all records that are currently available in this partition.
    pub(crate) is_fully_fetched: bool,
    pub(crate) is_paused: bool,
}

impl InputPartition {
    pub(crate) fn new(
        topic: usize,
        name: Arc<str>,
        position: i64,
        committed: i64,
    ) -> InputPartition {
        InputPartition {
            topic,
            name,
            buffered_records: 0,
            buffered_bytes: 0,
            next: position,
            fetch_position: position,
            committed,
            has_committed_epoch: false,
            purgeable: 0,
            is_fully_fetched: false,
            is_paused: false,
        }
    }

    pub(crate) fn buffered_records(&self) -> usize {
        self.buffered_records
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Returns the offset to commit.
    pub(crate) fn committable_offset(&self) -> i64 {
        // If all fetched records have been processed, commit the fetch position, so that the commit also skips any
        // transaction marker after the last record.
        if self.buffered_records == 0 {
            self.fetch_position
        } else {
            self.next
        }
    }
}

pub(crate) struct ActiveTask {
    pub(crate) id: TaskId,
    pub(crate) task: Task,
    pub(crate) inputs: Vec<InputPartition>,
    queue: PartitionGroup<usize, QueuedRecord>,
    /// The end offset of each changelog at the last commit.
    pub(crate) changelog_end_offsets: BTreeMap<usize, Offset>,
    /// The last record sent to each changelog since the last commit.
    pub(crate) last_changelog_deliveries: BTreeMap<usize, Delivery>,
    /// For each windowed store's changelog, the time before which the committed state has no rows.
    pub(crate) expired_windows: BTreeMap<usize, Timestamp>,
    /// `expired_windows` at the last purge. The next one deletes the changelog records before these times.
    pub(crate) purgeable_windows: BTreeMap<usize, Timestamp>,
    /// Whether the task has processed anything since the last commit.
    pub(crate) is_dirty: bool,
    /// Records that could not be decoded or processed and have not been handled yet.
    pub(crate) dead_letters: Vec<DeadLetter>,
    /// Whether late records are added to `dead_letters`.
    pub(crate) keeps_late_records: bool,
    /// The records skipped since the last commit.
    skipped: SkipCounts,
    /// The record most recently taken for processing.
    pub(crate) last_processed: Option<RecordPosition>,
}

impl ActiveTask {
    pub(crate) fn new(id: TaskId, task: Task, inputs: Vec<InputPartition>) -> ActiveTask {
        let changelog_end_offsets = task.changelog_offsets().collect();

        ActiveTask {
            id,
            task,
            inputs,
            queue: PartitionGroup::default(),
            changelog_end_offsets,
            last_changelog_deliveries: BTreeMap::new(),
            expired_windows: BTreeMap::new(),
            purgeable_windows: BTreeMap::new(),
            is_dirty: false,
            dead_letters: Vec::new(),
            keeps_late_records: false,
            skipped: SkipCounts::default(),
            last_processed: None,
        }
    }

    /// Queues records from one of the task's topics until they have used up `budget_bytes`. If some records did not
    /// fit, returns the offset from which they must be fetched again.
    pub(crate) fn add_records(
        &mut self,
        topology: &Topology,
        topic: usize,
        records: &PartitionRecords,
        budget_bytes: &mut usize,
    ) -> Result<Option<i64>, Error> {
        let Some(input) = self.inputs.iter_mut().find(|input| input.topic == topic) else {
            return Ok(None);
        };

        let mut first_left_out = Ok(None);
        records.for_each(&mut |record| {
            if *budget_bytes == 0 {
                first_left_out = Ok(Some(record.offset.0));
                return ControlFlow::Break(());
            }
            *budget_bytes = budget_bytes.saturating_sub(queued_size_bytes(record));

            match QueuedRecord::with_event_time(topology, topic, record) {
                Ok((queued, event_time)) => {
                    input.buffered_records += 1;
                    input.buffered_bytes += queued.bytes.len();
                    self.queue.add(topic, event_time, queued);
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    first_left_out = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;

        match first_left_out {
            Ok(offset) => {
                input.fetch_position = offset.unwrap_or(records.next_offset());
                Ok(offset)
            }
            Err(error) => Err(self.task_error(error)),
        }
    }

    /// Returns whether the task can choose its next record in timestamp order. This is true when every input partition
    /// either has buffered records or has nothing more to fetch, as with `max.task.idle.ms=0` in Kafka Streams.
    fn is_ready(&self) -> bool {
        self.inputs
            .iter()
            .all(|input| input.buffered_records > 0 || input.is_fully_fetched)
    }

    /// Returns whether a buffered record is ready to be processed.
    pub(crate) fn is_processable(&self) -> bool {
        self.is_ready() && self.inputs.iter().any(|input| input.buffered_records > 0)
    }

    /// Returns whether the task has anything to process or commit.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.is_dirty || self.inputs.iter().any(|input| input.buffered_records > 0)
    }

    /// Returns whether the task works in batches and knows of more records, so that its batch can still grow.
    pub(crate) fn is_filling_batch(&self) -> bool {
        let mut inputs = self.inputs.iter();
        let is_behind = inputs.any(|input| input.buffered_records > 0 || !input.is_fully_fetched);

        self.task.works_in_batches() && self.is_dirty && is_behind
    }

    /// Processes up to `limit` queued records, and returns how many. Stops early if the task must wait for an input, or
    /// its pending output is full. A record that is skipped counts as processed, and may leave a dead letter.
    pub(crate) fn process(
        &mut self,
        topology: &Topology,
        globals: &GlobalStores,
        now: Timestamp,
        limit: usize,
        records_to_skip: &FailedRecords,
    ) -> Result<usize, Error> {
        let mut count = 0;
        while count < limit
            && self.is_ready()
            && self.task.output().size_bytes() < PENDING_OUTPUT_BYTES_MAX
        {
            let Some((topic, timestamp, record)) = self.queue.take_next() else {
                break;
            };
            let offset = record.offset;
            let size_bytes = record.bytes.len();
            let position = (topic, self.id.partition, offset);
            self.last_processed = Some(position);

            // A record in `records_to_skip` has failed before and was rolled back, so it must not reach the operators
            // again.
            let failure = if let Some(reason) = records_to_skip.get(&position) {
                Some((reason.clone(), FailureKind::Processing))
            } else {
                self.process_record(globals, topic, &record, timestamp, now)?
            };
            if let Some((reason, kind)) = self.count_skipped_record(failure) {
                let topic_name = topology.topics()[topic].to_string();
                self.dead_letters.push(record.into_dead_letter(
                    topic_name,
                    self.id.partition,
                    reason,
                    kind,
                ));
            }

            self.advance_input(topic, offset, size_bytes);
            count += 1;
        }

        self.is_dirty |= count > 0;

        if !self.is_filling_batch() {
            self.task
                .end_batch(globals, now)
                .map_err(|error| self.task_error(error))?;
        }
        Ok(count)
    }

    /// Passes a record to the operators. Returns the reason and kind of the failure if it cannot be decoded.
    fn process_record(
        &mut self,
        globals: &GlobalStores,
        topic: usize,
        record: &QueuedRecord,
        timestamp: Timestamp,
        now: Timestamp,
    ) -> Result<Option<(String, FailureKind)>, Error> {
        if let Some(reason) = &record.timestamp_error {
            return Ok(Some((reason.to_string(), FailureKind::Decoding)));
        }

        let input = record.as_input_record(timestamp);
        match self.task.process(globals, topic, input, now) {
            Ok(()) => Ok(None),
            Err(TaskError::Record(reason)) => Ok(Some((reason.to_string(), FailureKind::Decoding))),
            Err(error) => Err(self.task_error(error)),
        }
    }

    /// Moves the position of an input partition past a record that has left the queue.
    fn advance_input(&mut self, topic: usize, offset: i64, size_bytes: usize) {
        let input = self
            .inputs
            .iter_mut()
            .find(|input| input.topic == topic)
            .expect("a queued record belongs to one of the task's inputs");

        input.next = offset + 1;
        input.buffered_records -= 1;
        input.buffered_bytes -= size_bytes;
    }

    /// Counts the skips of the record that was just processed. `failure` is set if the task rejected the record.
    /// Returns the reason and kind of the record's dead letter, if it needs one.
    fn count_skipped_record(
        &mut self,
        failure: Option<(String, FailureKind)>,
    ) -> Option<(String, FailureKind)> {
        let skipped = self.task.output().take_skipped();
        let Some((_, kind)) = &failure else {
            return count_skips(&mut self.skipped, skipped?, self.keeps_late_records);
        };

        if *kind == FailureKind::Decoding {
            self.skipped.add(SkipReason::Unreadable, 1);
        }
        failure
    }

    /// Calls [`Task::release_buffered`], and handles skipped records in the same way as unbuffered ones.
    pub(crate) fn release_buffered(
        &mut self,
        topology: &Topology,
        globals: &GlobalStores,
        until: Timestamp,
        limit: usize,
        now: Timestamp,
    ) -> Result<usize, TaskError> {
        self.count_deferred_skips();

        self.task
            .release_buffered(globals, until, limit, now, &mut |topic, record, skipped| {
                let Some((reason, kind)) =
                    count_skips(&mut self.skipped, skipped, self.keeps_late_records)
                else {
                    return;
                };

                self.dead_letters.push(DeadLetter {
                    kind,
                    topic: topology.topics()[topic].to_string(),
                    partition: self.id.partition,
                    offset: record.offset.0,
                    timestamp_ms: record.timestamp.0,
                    key: record.key.map(<[u8]>::to_vec),
                    value: record.value.map(<[u8]>::to_vec),
                    headers: record.headers.clone(),
                    reason,
                });
            })
    }

    /// Counts the skips that operators reported outside the processing of a record, such as during a flush.
    pub(crate) fn count_deferred_skips(&mut self) {
        if let Some(skipped) = self.task.output().take_skipped() {
            self.skipped.merge(&skipped.counts);
        }
    }

    /// Counts the rows that processors have rejected, and adds them to the dead letters.
    pub(crate) fn collect_rejected_rows(&mut self, now: Timestamp) {
        for row in self.task.output().take_rejected_rows() {
            self.skipped.add(SkipReason::FailedExpression, 1);

            self.dead_letters.push(DeadLetter {
                kind: FailureKind::Rejected,
                topic: row.topic,
                partition: self.id.partition,
                offset: row.offset.0,
                timestamp_ms: now.0,
                key: None,
                value: Some(row.value),
                headers: Headers::default(),
                reason: row.reason,
            });
        }
    }

    /// Returns the records skipped since the last call. Call this after a successful commit, so that records that are
    /// processed again after a rollback are counted once.
    pub(crate) fn take_skip_counts(&mut self) -> SkipCounts {
        std::mem::take(&mut self.skipped)
    }

    /// Returns whether this task has yet to process the given record.
    pub(crate) fn is_record_unprocessed(&self, (topic, partition, offset): RecordPosition) -> bool {
        let is_before =
            |input: &InputPartition| input.topic == topic && input.committable_offset() <= offset;
        self.id.partition == partition && self.inputs.iter().any(is_before)
    }

    pub(crate) fn task_error(&self, cause: TaskError) -> Error {
        Error::Task {
            task: self.id,
            cause,
        }
    }

    /// Commits the task's local state stores. Call this after the commit on the Kafka cluster has succeeded.
    pub(crate) fn commit_local_state(&mut self) {
        for (changelog, delivery) in std::mem::take(&mut self.last_changelog_deliveries) {
            // The broker returns no offset for a duplicate batch, so the store's changelog offset is not advanced in
            // that case. This is harmless: the records are just replayed after a restart.
            if let Some((Ok(written), _)) = delivery.try_result()
                && written.offset >= 0
            {
                self.changelog_end_offsets
                    .insert(changelog, Offset(written.offset + 1));
            }
        }

        let end_offsets = &self.changelog_end_offsets;
        self.task
            .commit(|changelog| end_offsets.get(&changelog).copied().unwrap_or_default());
        self.expired_windows.extend(self.task.expired_windows());

        for input in &mut self.inputs {
            input.committed = input.committable_offset();
        }
        self.is_dirty = false;
    }
}
