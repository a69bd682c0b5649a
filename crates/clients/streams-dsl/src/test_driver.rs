//! Test driver: runs a topology without a broker.
//!
//! The driver runs the same tasks as a real application. It passes records to the tasks one at a time, and commits
//! after each record.

use crate::datum::{Datum, DeserializationError, Value, encode_datum};
use crate::error::TaskError;
use crate::murmur3::hash128;
use crate::partition_group::PartitionGroup;
use crate::query::{QueryError, QueryPage, QueryableStore};
use crate::record::Headers;
use crate::runtime::source::InputRecord;
use crate::store::{MemoryStore, StateStore};
use crate::task::{GlobalStores, Task};
use crate::topology::Topology;
use crate::window::{Windowed, split_windowed_key};
use std::collections::BTreeMap;
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;
use types::{Offset, PartitionId, Timestamp};

/// A serialized record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestRecord {
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value.
    pub value: Option<Vec<u8>>,
    /// The record's timestamp, or [`Timestamp::NONE`] if the topology leaves it to the producer to assign one.
    pub timestamp: Timestamp,
    /// The headers.
    pub headers: Headers,
}

impl TestRecord {
    fn as_input(&self, offset: Offset) -> InputRecord<'_> {
        InputRecord {
            offset,
            timestamp: self.timestamp,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &self.headers,
        }
    }
}

/// A topic index and a partition.
type TopicIndexAndPartition = (usize, PartitionId);

/// Runs a topology on records supplied by a test.
///
/// # Examples
///
/// Check that state is restored after a restart:
///
/// ```
/// use thalweg_streams_dsl::{TestDriver, Topology};
///
/// let topology = Topology::build("click-count", |builder| {
///     builder.stream::<String, String>("clicks").group_by_key().count("counts").to_stream().to("totals");
/// })?;
/// let mut driver = TestDriver::new(&topology);
/// driver.pipe_input::<String, String>("clicks", "alice", "/home", 0);
/// driver.restart()?;
/// driver.pipe_input::<String, String>("clicks", "alice", "/cart", 1);
/// assert_eq!(driver.read::<String, i64>("totals"), [("alice".to_owned(), 1), ("alice".to_owned(), 2)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct TestDriver {
    topology: Arc<Topology>,
    partitions: i32,
    tasks: BTreeMap<(usize, PartitionId), Task>,
    /// The subtopology that reads each topic.
    subtopology_by_topic: BTreeMap<usize, usize>,
    global_stores: GlobalStores,
    pending_records: PartitionGroup<TopicIndexAndPartition, (Offset, TestRecord)>,
    end_offsets: BTreeMap<TopicIndexAndPartition, Offset>,
    /// Output records not yet read by the test, in order, by topic name.
    unread_output: BTreeMap<Arc<str>, Vec<(PartitionId, TestRecord)>>,
    /// All records written to the changelogs.
    changelogs: BTreeMap<TopicIndexAndPartition, Vec<TestRecord>>,
    rejected_rows: Vec<crate::RejectedRow>,
    now: Timestamp,
    should_abort_first_attempt: bool,
    cache_enabled: bool,
}

impl TestDriver {
    /// Creates a driver with one partition per topic. Its wall clock starts at 0 and advances only on request.
    #[must_use]
    pub fn new(topology: &Arc<Topology>) -> TestDriver {
        TestDriver::with_partitions(topology, 1)
    }

    /// Creates a driver with `partitions` partitions per topic.
    ///
    /// # Panics
    ///
    /// Panics if `partitions` is not positive.
    #[must_use]
    pub fn with_partitions(topology: &Arc<Topology>, partitions: i32) -> TestDriver {
        assert!(
            partitions > 0,
            "a topic needs at least one partition, got {partitions}"
        );
        let global_stores = GlobalStores::new(topology, open_memory_store);

        let mut tasks = BTreeMap::new();
        let mut subtopology_by_topic = BTreeMap::new();
        for (id, subtopology) in topology.subtopologies().iter().enumerate() {
            subtopology_by_topic.extend(subtopology.sources.iter().map(|&topic| (topic, id)));
            if subtopology.is_global {
                continue;
            }

            let is_gathered = |topic: &usize| topology.has_single_partition(*topic);
            let task_count = if subtopology.sources.iter().all(is_gathered) {
                1
            } else {
                partitions
            };
            for partition in (0..task_count).map(PartitionId) {
                let task = Task::new(topology, id, partition, &[], open_memory_store);
                tasks.insert((id, partition), task);
            }
        }

        let mut driver = TestDriver {
            topology: topology.clone(),
            partitions,
            tasks,
            subtopology_by_topic,
            global_stores,
            pending_records: PartitionGroup::default(),
            end_offsets: BTreeMap::new(),
            unread_output: BTreeMap::new(),
            changelogs: BTreeMap::new(),
            rejected_rows: Vec::new(),
            now: Timestamp(0),
            should_abort_first_attempt: false,
            cache_enabled: false,
        };
        driver
            .advance_wall_clock(Duration::ZERO)
            .expect("no punctuation should be due before the clock advances");
        driver
    }

    /// Enables the record cache, which holds back changed table rows until the next commit. Because the driver commits
    /// after every input record, each changed row is then emitted once per input record.
    pub fn enable_record_cache(&mut self) {
        self.tasks.values_mut().for_each(Task::enable_record_cache);
        self.cache_enabled = true;
    }

    /// Simulates failed transactions by processing each record twice and aborting the first attempt. This does not
    /// affect the output of a correct processor. It does affect a processor that keeps state outside its stores, so use
    /// it to detect such bugs.
    pub fn abort_first_attempts(&mut self) {
        self.should_abort_first_attempt = true;
    }

    /// Re-creates all tasks with empty stores and restores them from their changelogs, as after a move to another
    /// machine.
    ///
    /// # Errors
    ///
    /// Fails if a changelog cannot be decoded.
    pub fn restart(&mut self) -> Result<(), TaskError> {
        for (&(subtopology, partition), task) in &mut self.tasks {
            let mut restored = Task::new(
                &self.topology,
                subtopology,
                partition,
                task.committed_clocks(),
                open_memory_store,
            );

            for (changelog, _) in task.changelog_offsets() {
                let Some(records) = self.changelogs.get(&(changelog, partition)) else {
                    continue;
                };
                for (offset, record) in (0..).map(Offset).zip(records) {
                    restored.restore(changelog, record.as_input(offset))?;
                }
            }

            restored.advance_wall_clock(&self.global_stores, self.now)?;
            if self.cache_enabled {
                restored.enable_record_cache();
            }
            *task = restored;
        }

        let task_ids: Vec<_> = self.tasks.keys().copied().collect();
        for id in task_ids {
            self.commit_task(id);
        }
        Ok(())
    }

    /// Writes a record to an input topic and processes it to completion.
    ///
    /// # Panics
    ///
    /// Panics if the topology does not read the topic or cannot decode the record.
    pub fn pipe_input<K: Value, V: Value>(
        &mut self,
        topic: &str,
        key: impl Into<K>,
        value: impl Into<V>,
        millis: i64,
    ) {
        let record = TestRecord {
            key: encode_nullable(&key.into()),
            value: encode_nullable(&value.into()),
            timestamp: Timestamp(millis),
            headers: Headers::default(),
        };

        if let Err(error) = self.pipe_record(topic, record) {
            panic!("{topic}: {error}");
        }
    }

    /// Writes a serialized record to an input topic and processes it to completion.
    ///
    /// # Errors
    ///
    /// Fails if the topology cannot decode the record, or cannot write a result.
    ///
    /// # Panics
    ///
    /// Panics if the topology does not read the topic.
    pub fn pipe_record(&mut self, topic: &str, record: TestRecord) -> Result<(), TaskError> {
        let partition = self.partition_for_key(record.key.as_deref());

        self.pipe_record_to(topic, partition, record)
    }

    /// Works like [`TestDriver::pipe_record`], but writes to `partition` whatever the record's key is.
    ///
    /// # Errors
    ///
    /// Fails if the topology cannot decode the record, or cannot write a result.
    ///
    /// # Panics
    ///
    /// Panics if the topology does not read the topic, or the partition does not exist.
    pub fn pipe_record_to(
        &mut self,
        topic: &str,
        partition: PartitionId,
        record: TestRecord,
    ) -> Result<(), TaskError> {
        let id = self.topology.topic_index(topic);
        let id = id.filter(|id| self.subtopology_by_topic.contains_key(id));
        let id = id.unwrap_or_else(|| panic!("the topology does not read the topic {topic}"));

        self.append_to_topic(id, partition, record)?;
        self.process_pending()
    }

    /// Advances the wall clock and runs the punctuations that are due.
    ///
    /// # Errors
    ///
    /// Fails if a processor fails.
    pub fn advance_wall_clock(&mut self, by: Duration) -> Result<(), TaskError> {
        self.now = self.now.plus_millis(crate::window::to_clamped_millis(by));

        for task in self.tasks.keys().copied().collect::<Vec<_>>() {
            let running = self.tasks.get_mut(&task).expect("tasks are never removed");
            running.advance_wall_clock(&self.global_stores, self.now)?;
            self.commit(task)?;
        }

        self.process_pending()
    }

    /// Returns the rows that processors have rejected since the last call.
    pub fn read_rejected_rows(&mut self) -> Vec<crate::RejectedRow> {
        std::mem::take(&mut self.rejected_rows)
    }

    /// Returns the keys and values written to a topic since it was last read.
    ///
    /// # Panics
    ///
    /// Panics if they cannot be decoded as `K` and `V`.
    pub fn read<K: Value, V: Value>(&mut self, topic: &str) -> Vec<(K, V)> {
        let records = self.read_records(topic).into_iter();
        records
            .map(|record| {
                (
                    decode_or_panic(topic, record.key.as_deref()),
                    decode_or_panic(topic, record.value.as_deref()),
                )
            })
            .collect()
    }

    /// Returns the keys and values written to a topic since it was last read, decoding the keys as windowed keys.
    /// `size` is the size of the tumbling, hopping or sliding windows.
    ///
    /// # Panics
    ///
    /// Panics if they cannot be decoded as `K` and `V`.
    pub fn read_windowed<K: Datum, V: Value>(
        &mut self,
        topic: &str,
        size: Duration,
    ) -> Vec<(Windowed<K>, V)> {
        let size_ms = crate::window::to_clamped_millis(size);

        let mut results = Vec::new();
        for record in self.read_records(topic) {
            let windowed_key = record.key.as_deref().unwrap_or_default();
            let (key, [start]) = split_windowed_key(windowed_key)
                .unwrap_or_else(|reason| panic!("{topic}: {reason}"));

            let window = Windowed {
                key: decode_or_panic(topic, Some(key)),
                start: Timestamp(start),
                end: Timestamp(start).plus_millis(size_ms),
            };
            let value = decode_or_panic(topic, record.value.as_deref());
            results.push((window, value));
        }

        results
    }

    /// Returns the records written to a topic since it was last read. Also works for changelogs and other internal
    /// topics.
    pub fn read_records(&mut self, topic: &str) -> Vec<TestRecord> {
        let records = self.unread_output.remove(topic).unwrap_or_default();

        records.into_iter().map(|(_, record)| record).collect()
    }

    /// Returns the partitions, keys and values written to a topic since it was last read. Use this to test a sink's
    /// partitioner. The driver's own choice for a key differs from Kafka's.
    ///
    /// # Panics
    ///
    /// Panics if they cannot be decoded as `K` and `V`.
    pub fn read_partitioned<K: Value, V: Value>(&mut self, topic: &str) -> Vec<(i32, K, V)> {
        let decode = |(partition, record): (PartitionId, TestRecord)| {
            let key = decode_or_panic(topic, record.key.as_deref());
            let value = decode_or_panic(topic, record.value.as_deref());
            (partition.0, key, value)
        };

        let records = self.unread_output.remove(topic).unwrap_or_default();
        records.into_iter().map(decode).collect()
    }

    /// Returns the sorted names of the topics that have unread records.
    #[must_use]
    pub fn topics_with_output(&self) -> Vec<Arc<str>> {
        self.unread_output.keys().cloned().collect()
    }

    /// Returns the first `limit` rows of a key-value store whose keys are in `keys`.
    ///
    /// # Errors
    ///
    /// See [`QueryableStore::range`].
    pub fn range<K: Datum, V: Datum>(
        &self,
        store: &str,
        keys: impl RangeBounds<K>,
        limit: usize,
    ) -> Result<QueryPage<K, V>, QueryError> {
        let store = QueryableStore::find(&self.topology, store)?;

        if let Some(global) = &self.global_stores.stores[store.index] {
            return store.range([global.committed()], keys, limit);
        }

        let partitions = self
            .tasks
            .values()
            .filter_map(|task| task.committed_store(store.index));
        store.range(partitions, keys, limit)
    }

    /// Returns the first `limit` windows of `key` that start in `times_ms`, or its sessions that overlap `times_ms`.
    ///
    /// # Errors
    ///
    /// See [`QueryableStore::windows`].
    pub fn windows<K: Datum, V: Datum>(
        &self,
        store: &str,
        key: &K,
        times_ms: RangeInclusive<i64>,
        limit: usize,
    ) -> Result<QueryPage<Windowed<K>, V>, QueryError> {
        let queryable = QueryableStore::find(&self.topology, store)?;
        let partition = self.partition_for_key(encode_nullable(key).as_deref());

        // The store of a global table has no task.
        let task = self.tasks.get(&(queryable.subtopology(), partition));
        let rows = task.and_then(|task| task.committed_store(queryable.index));
        let rows = rows.ok_or_else(|| QueryError::NotWindowed(store.to_owned()))?;

        queryable.windows(rows, key, times_ms, limit)
    }

    /// Returns the number of records dropped because they were late or lacked a required key.
    #[must_use]
    pub fn dropped_records(&self) -> u64 {
        self.tasks.values().map(Task::dropped_records).sum::<u64>()
            + self.global_stores.dropped_records()
    }

    /// Appends a record to a partition, and passes it to the changelog, global table or task that the topic belongs to.
    fn append_to_topic(
        &mut self,
        topic: usize,
        partition: PartitionId,
        record: TestRecord,
    ) -> Result<(), TaskError> {
        let partition = if self.topology.has_single_partition(topic) {
            PartitionId(0)
        } else {
            partition
        };

        let end = self.end_offsets.entry((topic, partition)).or_default();
        let offset = *end;
        *end = offset.plus(1);

        let is_changelog = self
            .topology
            .stores
            .iter()
            .any(|store| store.changelog == topic);
        if is_changelog {
            self.changelogs
                .entry((topic, partition))
                .or_default()
                .push(record);
            return Ok(());
        }
        if !self.subtopology_by_topic.contains_key(&topic) {
            return Ok(());
        }

        let incoming = record.as_input(offset);
        let is_global = self.global_stores.process(topic, incoming);
        if is_global {
            return Ok(());
        }

        let event_time = self.topology.extract_timestamp(
            topic,
            incoming.value,
            incoming.headers,
            incoming.timestamp,
        )?;
        self.pending_records
            .add((topic, partition), event_time, (offset, record));
        Ok(())
    }

    /// Returns the partition for a key. The mapping does not have to match Kafka's partitioner, because the driver is
    /// the only producer.
    fn partition_for_key(&self, key: Option<&[u8]>) -> PartitionId {
        let hash = hash128(key.unwrap_or_default());
        PartitionId(i32::from(hash[0]) % self.partitions)
    }

    fn process_pending(&mut self) -> Result<(), TaskError> {
        while let Some(((topic, partition), timestamp, (offset, record))) =
            self.pending_records.take_next()
        {
            let id = (self.subtopology_by_topic[&topic], partition);
            let task = self
                .tasks
                .get_mut(&id)
                .expect("each partition should have a task");
            let incoming = InputRecord {
                timestamp,
                ..record.as_input(offset)
            };

            if self.should_abort_first_attempt {
                process_or_abort(task, &self.global_stores, topic, incoming, self.now)?;
                task.abort();
            }

            process_or_abort(task, &self.global_stores, topic, incoming, self.now)?;
            self.commit(id)?;
        }

        Ok(())
    }

    /// Collects a task's output and commits its state.
    fn commit(&mut self, id: (usize, PartitionId)) -> Result<(), TaskError> {
        let task = self.tasks.get_mut(&id).expect("tasks are never removed");

        let flushed = task.flush(&self.global_stores, self.now);
        let routed = flushed.and_then(|()| task.route_output(|_| self.partitions));
        if routed.is_err() {
            task.abort();
            return routed;
        }

        let mut output = std::mem::take(task.output());
        self.rejected_rows.extend(output.take_rejected_rows());

        for written in output.records() {
            let topic = match written.dynamic_topic {
                Some(name) => Arc::from(name),
                None => Arc::clone(&self.topology.topics()[written.topic]),
            };
            let partition = written
                .partition
                .unwrap_or_else(|| self.partition_for_key(written.key));
            let record = TestRecord {
                key: written.key.map(<[u8]>::to_vec),
                value: written.value.map(<[u8]>::to_vec),
                timestamp: written.timestamp,
                headers: written.headers.clone(),
            };

            let index = self.topology.topic_index(&topic);
            self.unread_output
                .entry(topic)
                .or_default()
                .push((partition, record.clone()));

            if let Some(index) = index {
                self.append_to_topic(index, partition, record)?;
            }
        }

        self.commit_task(id);
        Ok(())
    }

    fn commit_task(&mut self, id: (usize, PartitionId)) {
        let (_, partition) = id;
        let task = self.tasks.get_mut(&id).expect("tasks are never removed");

        task.commit(|changelog| {
            let end_offset = self.end_offsets.get(&(changelog, partition));
            end_offset.copied().unwrap_or_default()
        });
    }
}

fn open_memory_store(_name: &str) -> Box<dyn StateStore> {
    Box::new(MemoryStore::default())
}

/// Processes a record, and aborts the task if a failure may have changed its state.
fn process_or_abort(
    task: &mut Task,
    globals: &GlobalStores,
    topic: usize,
    incoming: InputRecord<'_>,
    now: Timestamp,
) -> Result<(), TaskError> {
    let outcome = task.process(globals, topic, incoming, now);

    // Only a record that could not be decoded is known to have left no changes behind.
    if !matches!(outcome, Ok(()) | Err(TaskError::Record(_))) {
        task.abort();
    }
    outcome
}

fn encode_nullable(value: &impl Value) -> Option<Vec<u8>> {
    value.as_non_null().map(encode_datum)
}

fn decode_or_panic<V: Value>(topic: &str, bytes: Option<&[u8]>) -> V {
    let value = bytes.map(V::NonNull::decode).transpose();
    let value = value.and_then(|value| {
        V::from_nullable(value).ok_or_else(|| DeserializationError("unexpected null".to_owned()))
    });
    value.unwrap_or_else(|reason| panic!("{topic}: {reason}"))
}
