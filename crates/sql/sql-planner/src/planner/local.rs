//! Runs transient queries in memory in this process, one record at a time. Nothing is written to topics.
//!
//! One task processes all partitions of a topic, so equal keys are combined regardless of how they are partitioned.

use crate::planner::query::{ResultUpdate, TransientQuery};
use std::collections::VecDeque;
use std::sync::Arc;
use streams_dsl::{
    GlobalStores, Headers, InputRecord, Invalid, MemoryStore, StateStore, Task, TaskError, Topology,
};
use types::{Offset, PartitionId, Timestamp};

mod event_time;

/// An input record read from a topic.
#[derive(Clone, Copy, Debug)]
pub struct SourceRecord<'a> {
    /// The record's partition.
    pub partition: i32,
    /// The record's offset.
    pub offset: i64,
    /// The record's timestamp, in milliseconds.
    pub timestamp: i64,
    /// The record's key.
    pub key: Option<&'a [u8]>,
    /// The record's value.
    pub value: Option<&'a [u8]>,
    /// The record's headers.
    pub headers: &'a Headers,
}

/// Number of low bits of a packed offset that hold the record's actual offset. The remaining high bits hold the
/// record's partition. The two are packed together because a single task reads all partitions of a topic as if they
/// were one partition.
pub(crate) const PACKED_OFFSET_BITS: u32 = 47;

/// A record in transit between two subtopologies.
struct InTransitRecord {
    topic: usize,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    timestamp: Timestamp,
    headers: Headers,
}

/// A transient query running in this process.
pub struct LocalQueryRunner {
    query: Arc<TransientQuery>,
    topology: Arc<Topology>,
    tasks: Vec<Task>,
    /// Index of the task that reads each topic.
    task_by_topic: Vec<Option<usize>>,
    global_stores: GlobalStores,
    in_transit: VecDeque<InTransitRecord>,
    uncommitted_count: u32,
    event_time: Option<event_time::EventTime>,
}

/// Number of records between state store commits.
const COMMIT_INTERVAL_RECORDS: u32 = 1000;

impl LocalQueryRunner {
    /// Prepares a query to receive records.
    ///
    /// # Errors
    ///
    /// Fails if the streams library rejects the topology.
    pub fn new(query: &Arc<TransientQuery>) -> Result<LocalQueryRunner, Invalid> {
        let topology = query.topology()?;
        let open = |_: &str| Box::new(MemoryStore::default()) as Box<dyn StateStore>;

        let mut tasks = Vec::new();
        let mut task_by_topic = vec![None; topology.topics().len()];
        for (id, subtopology) in topology.subtopologies().iter().enumerate() {
            for topic in &subtopology.sources {
                task_by_topic[*topic] = Some(id);
            }
            tasks.push(Task::new(&topology, id, PartitionId(0), &[], open));
        }
        let global_stores = GlobalStores::new(&topology, open);

        Ok(LocalQueryRunner {
            query: query.clone(),
            topology,
            tasks,
            task_by_topic,
            global_stores,
            in_transit: VecDeque::new(),
            uncommitted_count: 0,
            event_time: None,
        })
    }

    /// Returns the index of a topic, for [`LocalQueryRunner::process_event`].
    #[must_use]
    pub fn topic_index(&self, name: &str) -> Option<usize> {
        self.topology
            .topics()
            .iter()
            .position(|topic| **topic == *name)
    }

    /// Processes a record and passes each resulting update to `found`.
    ///
    /// # Errors
    ///
    /// Fails if the query cannot continue. A record that is not in the topic's format is skipped instead.
    pub fn process_event(
        &mut self,
        topic: usize,
        event: &SourceRecord<'_>,
        found: &mut impl FnMut(ResultUpdate),
    ) -> Result<(), TaskError> {
        // One task reads all partitions as if they were one, so the partition travels in the offset.
        let packed_partition = i64::from(event.partition) << PACKED_OFFSET_BITS;
        let incoming = InputRecord {
            offset: Offset(event.offset | packed_partition),
            // Records in Kafka's oldest message format have no timestamp.
            timestamp: Timestamp(event.timestamp.max(0)),
            key: event.key,
            value: event.value,
            headers: event.headers,
        };
        self.process(topic, incoming, found)?;
        self.observe_event_time(topic, event.partition);

        self.uncommitted_count += 1;
        if self.uncommitted_count == COMMIT_INTERVAL_RECORDS {
            self.commit();
        }

        self.process_in_transit(found)
    }

    /// Passes a record to the task that reads `topic`, if any, and drains that task's output.
    fn process(
        &mut self,
        topic: usize,
        incoming: InputRecord<'_>,
        found: &mut impl FnMut(ResultUpdate),
    ) -> Result<(), TaskError> {
        let Some(id) = self.task_by_topic.get(topic).copied().flatten() else {
            return Ok(());
        };
        let now = self.wall_clock();
        let task = &mut self.tasks[id];
        let counters = &self.query.plan.skipped_record_count;

        task.output()
            .set_size_limit(Some(crate::limits::PUSH_RESULTS_BYTES_MAX));
        let run = || task.process(&self.global_stores, topic, incoming, now);
        let outcome = crate::skipped::count_failed_expressions(counters, run);
        // The limit applies to the results of one record. A watermark may close any number of windows.
        task.output().set_size_limit(None);

        match outcome {
            Err(TaskError::Record(_)) => counters.add(streams_dsl::SkipReason::Unreadable, 1),
            outcome => outcome?,
        }
        if let Some(skipped) = task.output().take_skipped() {
            // Several windows or operators may have skipped this record, but it counts only once.
            counters.merge(&skipped.counts.once_each());
        }

        self.drain_task_output(id, found);
        Ok(())
    }

    /// Takes all output records of a task. Query results are passed to `found`, and records that are input to other
    /// tasks are queued.
    fn drain_task_output(&mut self, id: usize, found: &mut impl FnMut(ResultUpdate)) {
        let output = self.tasks[id].output();
        if output.records().len() == 0 {
            return;
        }

        for record in output.records() {
            let name = &self.topology.topics()[record.topic];
            let update =
                self.query
                    .decode_output_record(name, record.key, record.value, record.timestamp);

            if let Some(update) = update {
                found(update);
            } else if self.task_by_topic[record.topic].is_some() {
                self.in_transit.push_back(InTransitRecord {
                    topic: record.topic,
                    key: record.key.map(<[u8]>::to_vec),
                    value: record.value.map(<[u8]>::to_vec),
                    timestamp: record.timestamp,
                    headers: record.headers.clone(),
                });
            }
        }

        output.clear();
    }

    fn process_in_transit(
        &mut self,
        found: &mut impl FnMut(ResultUpdate),
    ) -> Result<(), TaskError> {
        while let Some(record) = self.in_transit.pop_front() {
            let incoming = InputRecord {
                offset: Offset(0),
                timestamp: record.timestamp,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &record.headers,
            };
            self.process(record.topic, incoming, found)?;
        }

        Ok(())
    }

    /// Returns the memory that the query's state uses, in bytes.
    #[must_use]
    pub fn state_bytes(&self) -> usize {
        self.tasks.iter().map(Task::state_memory_bytes).sum()
    }

    /// Returns whether the query's state needs at most `max_bytes` of memory, after freeing replaced and expired rows.
    pub fn state_fits_in(&mut self, max_bytes: usize) -> bool {
        if self.state_bytes() > max_bytes {
            self.commit();
        }

        self.state_bytes() <= max_bytes
    }

    fn commit(&mut self) {
        self.uncommitted_count = 0;
        for task in &mut self.tasks {
            task.commit(|_| Offset(0));
        }
    }

    /// Flushes buffered results. Call this when no more records are currently available.
    ///
    /// # Errors
    ///
    /// Fails if the query cannot continue.
    pub fn flush(&mut self, found: &mut impl FnMut(ResultUpdate)) -> Result<(), TaskError> {
        // Flush the tasks in order, because flushing one task can produce input for a later task.
        for id in 0..self.tasks.len() {
            self.tasks[id].flush(&self.global_stores, Timestamp(0))?;
            self.drain_task_output(id, found);
            self.process_in_transit(found)?;
        }

        for id in 0..self.tasks.len() {
            self.tasks[id].flush(&self.global_stores, Timestamp(0))?;
            self.drain_task_output(id, found);
        }

        self.commit();
        Ok(())
    }
}
