//! A task: a state machine that runs one subtopology for one partition of each of its input topics.
//!
//! A task processes one record at a time and puts all resulting records in its [`Output`]. It performs no I/O and never
//! reads the system time. Its only state is its stores and the timestamps that its operators track. An application can
//! therefore run many tasks, commit them together, and resume from the last commit after an abort.

use crate::Topology;
use crate::datum::DeserializationError;
use crate::error::TaskError;
use crate::operators::suppress;
use crate::output::{Output, SinkTopic};
use crate::restore::restore_changelog_record;
use crate::runtime::cache::{RecordCache, flush_cached_changes};
use crate::runtime::changelog_format::ChangelogFormat;
use crate::runtime::context::{
    Punctuation, PunctuationType, RecordOrigin, STREAM_TIME, TaskContext, TypeErasedOperator,
};
use crate::runtime::event_time::{OperatorTime, is_future};
use crate::runtime::graph::NodeRole;
use crate::runtime::source::{InputRecord, SourceOperator};
use crate::store::{StateStore, TransactionalStore};
use crate::window::TIMESTAMP_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{Offset, PartitionId, Timestamp};

mod event_time;
mod event_time_state;

/// The stores of a topology's global tables, which every task reads.
pub struct GlobalStores {
    /// The store index for each topic.
    topics: BTreeMap<usize, usize>,
    pub(crate) stores: Vec<Option<TransactionalStore>>,
    dropped_records: u64,
}

impl GlobalStores {
    /// Opens the stores of the global tables. `open` opens a store by name.
    pub fn new(
        topology: &Topology,
        mut open: impl FnMut(&str) -> Box<dyn StateStore>,
    ) -> GlobalStores {
        let mut stores: Vec<Option<TransactionalStore>> =
            topology.stores.iter().map(|_| None).collect();
        let mut topics = BTreeMap::new();

        for source in topology.nodes.iter() {
            let NodeRole::GlobalSource { topic } = source.role else {
                continue;
            };

            let tables = source.children.iter().map(|&table| &topology.nodes[table]);
            for &store in tables.flat_map(|table| &table.stores) {
                stores[store] = Some(TransactionalStore::new(open(&topology.stores[store].name)));
                topics.insert(topic, store);
            }
        }

        GlobalStores {
            topics,
            stores,
            dropped_records: 0,
        }
    }

    /// Applies a record from a global table's topic, identified by its index in [`Topology::topics`]. Returns `false`
    /// for any other topic.
    pub fn process(&mut self, topic: usize, incoming: InputRecord<'_>) -> bool {
        let Some(&store) = self.topics.get(&topic) else {
            return false;
        };

        let rows = self.stores[store]
            .as_mut()
            .expect("every global topic has a store");
        let time = incoming.timestamp.0.to_be_bytes();
        match (incoming.key, incoming.value) {
            (Some(key), Some(value)) => rows.put(key, Some(&[&time, value])),
            (Some(key), None) => rows.put(key, None),
            (None, _) => self.dropped_records += 1,
        }

        rows.commit(Offset(incoming.offset.0 + 1));
        true
    }

    /// Returns the number of records dropped because they had no key.
    #[must_use]
    pub fn dropped_records(&self) -> u64 {
        self.dropped_records
    }
}

/// Runs the processors of one subtopology for one partition of each of its input topics.
pub struct Task {
    topology: Arc<Topology>,
    subtopology: usize,
    partition: PartitionId,
    operator_slots: Vec<Option<TypeErasedOperator>>,
    /// The nodes that work in batches, with each one before its children.
    batch_nodes: Vec<usize>,
    /// Source operators by topic index.
    sources: Vec<Option<Box<dyn SourceOperator>>>,
    stores: Vec<Option<TransactionalStore>>,
    operator_clocks: Vec<i64>,
    committed_clocks: Vec<i64>,
    operator_time: OperatorTime,
    event_time: event_time_state::EventTimeState,
    output: Output,
    cache: Option<RecordCache>,
    dropped_records: u64,
    committed_dropped_records: u64,
}

impl Task {
    /// Creates the task for a subtopology and partition. `open` opens a store by name.
    ///
    /// `operator_clocks` holds the timestamps, such as the stream time, that the operators had reached at the last
    /// commit. Pass the saved result of [`Task::committed_clocks`], or an empty slice for a task that has never run.
    ///
    /// Bring the stores up to date with [`Task::restore`] before processing the first record.
    pub fn new(
        topology: &Arc<Topology>,
        subtopology: usize,
        partition: PartitionId,
        operator_clocks: &[i64],
        mut open: impl FnMut(&str) -> Box<dyn StateStore>,
    ) -> Task {
        // Discard the saved timestamps if their count is not what this topology expects, because they must come from a
        // different topology.
        let operator_clocks = if operator_clocks.len() == topology.clock_count {
            operator_clocks.to_vec()
        } else {
            vec![-1; topology.clock_count]
        };

        let mut task = Task {
            topology: topology.clone(),
            subtopology,
            partition,
            operator_slots: topology.nodes.iter().map(|_| None).collect(),
            batch_nodes: topology
                .nodes_of(subtopology)
                .filter(|node| topology.nodes[*node].works_in_batches)
                .collect(),
            sources: topology.topics.iter().map(|_| None).collect(),
            stores: topology.stores.iter().map(|_| None).collect(),
            committed_clocks: operator_clocks.clone(),
            operator_clocks,
            operator_time: OperatorTime::Highest,
            event_time: event_time_state::EventTimeState::default(),
            output: Output::default(),
            cache: None,
            dropped_records: 0,
            committed_dropped_records: 0,
        };

        for id in topology.nodes_of(subtopology) {
            for &store in &topology.nodes[id].stores {
                task.stores[store].get_or_insert_with(|| {
                    TransactionalStore::new(open(&topology.stores[store].name))
                });
            }
        }

        task.create_operators();
        task
    }

    fn create_operators(&mut self) {
        for id in self.topology.nodes_of(self.subtopology) {
            let node = &self.topology.nodes[id];
            match &node.role {
                NodeRole::Source { topic, factory } => {
                    self.sources[*topic] = Some(factory(&node.children))
                }
                NodeRole::Processor(factory) | NodeRole::Sink { factory, .. } => {
                    self.operator_slots[id] = Some(factory(&node.children))
                }
                NodeRole::GlobalSource { .. } | NodeRole::GlobalTable => {}
            }
        }
    }

    /// Processes a record of `topic`, identified by its index in [`Topology::topics`]. `now` is the wall-clock time.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be decoded. Also fails if a stored row cannot be decoded, in which case the caller
    /// must abort the task.
    ///
    /// # Panics
    ///
    /// Panics if the subtopology does not read the topic.
    pub fn process(
        &mut self,
        globals: &GlobalStores,
        topic: usize,
        incoming: InputRecord<'_>,
        now: Timestamp,
    ) -> Result<(), TaskError> {
        if !(Timestamp(0)..=TIMESTAMP_MAX).contains(&incoming.timestamp) {
            let reason = format!(
                "invalid timestamp {}: expected milliseconds since the Unix epoch",
                incoming.timestamp.0
            );
            return Err(TaskError::Record(DeserializationError(reason)));
        }

        if self.buffer_if_ordered(topic, incoming) {
            return Ok(());
        }

        self.run_operators(globals, topic, incoming, now)
    }

    /// Passes a record through the subtopology, advances the clocks by it, and runs the punctuations that become due.
    fn run_operators(
        &mut self,
        globals: &GlobalStores,
        topic: usize,
        incoming: InputRecord<'_>,
        now: Timestamp,
    ) -> Result<(), TaskError> {
        let source_index = self.topology.source_index(topic);
        let mut source = self.sources[source_index]
            .take()
            .expect("a task only receives records from its source topics");

        let previous_stream_time = self.operator_clocks[STREAM_TIME];
        // Kafka Streams lets any timestamp advance time. A task that tracks event time ignores one in the future,
        // which would make all later records late.
        let advances_time =
            self.operator_time == OperatorTime::Highest || !is_future(incoming.timestamp, now);
        if advances_time {
            self.operator_clocks[STREAM_TIME] = previous_stream_time.max(incoming.timestamp.0);
        }

        let origin = RecordOrigin {
            topic: Some(topic),
            offset: incoming.offset,
        };
        let mut context = self.processing_context(globals, origin, now);
        let outcome = source.process(&mut context, incoming);
        let event_time = context.decoded_time.unwrap_or(incoming.timestamp);
        self.sources[source_index] = Some(source);

        // A record that cannot be decoded may be skipped, so it must leave no changes behind.
        if let Err(TaskError::Record(_)) = outcome {
            self.operator_clocks[STREAM_TIME] = previous_stream_time;
        }
        outcome?;

        if let Some(clocks) = self.operator_time.clocks() {
            self.observe_event_time(clocks, source_index, event_time, now);
        }

        let stream_time = Timestamp(self.operator_clocks[STREAM_TIME]);
        self.punctuate(globals, PunctuationType::StreamTime, stream_time, now)
    }

    /// Returns whether the task has a processor that [works in batches](crate::Processor::end_batch).
    #[must_use]
    pub fn works_in_batches(&self) -> bool {
        !self.batch_nodes.is_empty()
    }

    /// Lets the processors that [work in batches](crate::Processor::end_batch) process the records that they have
    /// collected. [`Task::flush`] also does this.
    ///
    /// # Errors
    ///
    /// Fails if a processor fails, in which case the caller must abort the task.
    pub fn end_batch(&mut self, globals: &GlobalStores, now: Timestamp) -> Result<(), TaskError> {
        for index in 0..self.batch_nodes.len() {
            let node = self.batch_nodes[index];
            self.processing_context(globals, RecordOrigin::NONE, now)
                .end_batch(node)?;
        }
        Ok(())
    }

    /// Runs the wall-clock punctuations that are due at `now`.
    ///
    /// # Errors
    ///
    /// Fails if a row that a processor needs cannot be decoded.
    pub fn advance_wall_clock(
        &mut self,
        globals: &GlobalStores,
        now: Timestamp,
    ) -> Result<(), TaskError> {
        self.punctuate(globals, PunctuationType::WallClockTime, now, now)
    }

    fn punctuate(
        &mut self,
        globals: &GlobalStores,
        time_type: PunctuationType,
        time: Timestamp,
        now: Timestamp,
    ) -> Result<(), TaskError> {
        while let Some(slot) = self.take_due_punctuation(time_type, time) {
            self.processing_context(globals, RecordOrigin::NONE, now)
                .punctuate(slot, Punctuation { time_type, time })?;
        }
        Ok(())
    }

    /// Returns the node whose punctuation is due first, or `None` if none is due, and schedules that node's next
    /// punctuation. A node that has missed several intervals is punctuated only once.
    fn take_due_punctuation(
        &mut self,
        time_type: PunctuationType,
        now: Timestamp,
    ) -> Option<usize> {
        let topology = &self.topology;
        let schedules = topology.schedules.iter().filter(|scheduled| {
            scheduled.schedule.time_type == time_type
                && topology.subtopology_of(scheduled.node) == self.subtopology
        });

        // The clock `next` of each schedule holds the time at which it is due, and is negative until its first use.
        for scheduled in schedules.clone() {
            let due_ms = &mut self.operator_clocks[scheduled.next];
            if *due_ms < 0 {
                // As in Kafka Streams, stream-time schedules start at 0 and wall-clock schedules start now.
                *due_ms = match time_type {
                    PunctuationType::StreamTime => 0,
                    PunctuationType::WallClockTime => now.0 + scheduled.schedule.interval_ms,
                };
            }
        }

        let earliest = schedules.min_by_key(|scheduled| self.operator_clocks[scheduled.next])?;
        let due_ms = &mut self.operator_clocks[earliest.next];
        if *due_ms > now.0 {
            return None;
        }

        let interval_ms = earliest.schedule.interval_ms;
        let missed_intervals = (now.0 - *due_ms) / interval_ms;
        *due_ms += (missed_intervals + 1) * interval_ms;
        Some(earliest.node)
    }

    fn processing_context<'t>(
        &'t mut self,
        globals: &'t GlobalStores,
        origin: RecordOrigin,
        wall_clock: Timestamp,
    ) -> TaskContext<'t> {
        TaskContext {
            operator_slots: &mut self.operator_slots,
            stores: &mut self.stores,
            global_stores: &globals.stores,
            operator_clocks: &mut self.operator_clocks,
            output: &mut self.output,
            cache: self.cache.as_mut(),
            store_specs: &self.topology.stores,
            dropped_records: &mut self.dropped_records,
            partition: self.partition,
            wall_clock,
            origin,
            topics: &self.topology.topics,
            operator_time: self.operator_time,
            decoded_time: None,
        }
    }

    /// Returns the output records that have accumulated since the last call to [`Output::clear`].
    pub fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    /// Returns the topics whose partition counts [`Task::route_output`] needs.
    #[must_use]
    pub fn unrouted_topics(&self) -> BTreeSet<SinkTopic> {
        let mut topics = BTreeSet::new();
        topics.extend(self.output.unrouted_topics(&self.topology.topics));

        topics
    }

    /// Completes the destinations of the output of sinks with a partitioner or with dynamic topics. `partition_count`
    /// is called for the topics in [`Task::unrouted_topics`].
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Result`] if a record cannot be written to its destination. The caller must then abort the
    /// task.
    pub fn route_output(&mut self, partition_count: impl Fn(&str) -> i32) -> Result<(), TaskError> {
        for SinkTopic { name, .. } in self.unrouted_topics() {
            let index = self.topology.topic_index(&name);

            // A foreign record in a changelog would corrupt its store at the next restoration.
            if index.is_some_and(|index| self.topology.is_internal(index)) {
                return Err(TaskError::Result(format!(
                    "a sink must not write to the internal topic {name}"
                )));
            }

            if self.topology.is_read_by_pattern(&name) {
                return Err(TaskError::Result(format!(
                    "topic {name} matches a source pattern, so the application would read its own output"
                )));
            }
        }

        self.output.route(&self.topology.topics, partition_count)
    }

    /// Returns the committed rows of the store at this index, or `None` if it belongs to another subtopology.
    pub(crate) fn committed_store(&self, index: usize) -> Option<&dyn StateStore> {
        self.stores[index]
            .as_ref()
            .map(TransactionalStore::committed)
    }

    /// Enables the record cache: only a row's latest change is emitted, and only in [`Task::flush`].
    pub fn enable_record_cache(&mut self) {
        self.cache.get_or_insert_default();
    }

    /// Returns the number of changes that the record cache holds until the next [`Task::flush`]. The cache has no size
    /// limit of its own, so the application must flush before this number grows too large.
    #[must_use]
    pub fn cached_change_count(&self) -> usize {
        self.cache.as_ref().map_or(0, RecordCache::len)
    }

    /// Returns the memory used by uncommitted store changes, in bytes. The application must commit before this grows
    /// too large.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.stores
            .iter()
            .flatten()
            .map(TransactionalStore::uncommitted_bytes)
            .sum()
    }

    /// Returns the memory used by uncommitted changes and by the stores that [report it](StateStore::memory_bytes), in
    /// bytes.
    #[must_use]
    pub fn state_memory_bytes(&self) -> usize {
        self.stores
            .iter()
            .flatten()
            .map(TransactionalStore::memory_bytes)
            .sum()
    }

    /// Emits the cached changes and writes all deferred changelog records. Call this before ending the transaction, and
    /// [`Task::commit`] afterwards.
    ///
    /// # Errors
    ///
    /// Fails if a required row cannot be decoded.
    pub fn flush(&mut self, globals: &GlobalStores, now: Timestamp) -> Result<(), TaskError> {
        self.end_batch(globals, now)?;
        flush_cached_changes(&mut self.processing_context(globals, RecordOrigin::NONE, now))?;

        let Task {
            topology,
            stores,
            output,
            partition,
            ..
        } = self;
        for (spec, rows) in topology.stores.iter().zip(stores) {
            if let Some(rows) = rows {
                suppress::flush_buffer_to_changelog(spec, rows, output, *partition);
            }
        }
        Ok(())
    }

    /// Commits all store changes. For each store, calls `end` with the index of its changelog topic in
    /// [`Topology::topics`] to get that changelog's end offset.
    pub fn commit(&mut self, end: impl Fn(usize) -> Offset) {
        for (spec, rows) in self.topology.stores.iter().zip(&mut self.stores) {
            if let Some(rows) = rows {
                rows.commit(end(spec.changelog));
            }
        }
        self.committed_clocks.clone_from(&self.operator_clocks);
        self.committed_dropped_records = self.dropped_records;
    }

    /// Discards all changes since the last commit.
    pub fn abort(&mut self) {
        for store in self.stores.iter_mut().flatten() {
            store.abort();
        }
        self.operator_clocks.clone_from(&self.committed_clocks);
        self.dropped_records = self.committed_dropped_records;

        self.output.clear();
        self.event_time.abort();
        if let Some(cache) = &mut self.cache {
            cache.clear();
        }

        self.create_operators();
    }

    /// Returns one pair per store: the index of its changelog topic in [`Topology::topics`], and the offset of the
    /// first changelog record that has not been applied to the store.
    pub fn changelog_offsets(&self) -> impl Iterator<Item = (usize, Offset)> {
        let stores = self.topology.stores.iter().zip(&self.stores);
        stores.filter_map(|(spec, rows)| Some((spec.changelog, rows.as_ref()?.changelog_offset())))
    }

    /// Returns the changelog of each windowed store that has dropped rows, with the time before which it has none left.
    /// This includes the uncommitted changes.
    pub fn expired_windows(&self) -> impl Iterator<Item = (usize, Timestamp)> {
        let stores = self.topology.stores.iter().zip(&self.stores);

        stores.filter_map(|(spec, rows)| {
            let ChangelogFormat::Segments(segments, _) = spec.changelog_format else {
                return None;
            };
            let time = segments.expired_before(rows.as_ref()?.deleted_below())?;
            Some((spec.changelog, time))
        })
    }

    /// Applies a changelog record to its store. The next commit persists it.
    ///
    /// # Errors
    ///
    /// Fails if the record is not in the store's changelog format.
    ///
    /// # Panics
    ///
    /// Panics if the task has no store with this changelog.
    pub fn restore(
        &mut self,
        changelog: usize,
        incoming: InputRecord<'_>,
    ) -> Result<(), TaskError> {
        let mut stores = self.topology.stores.iter().zip(&mut self.stores);
        let (spec, rows) = stores
            .find(|(spec, _)| spec.changelog == changelog)
            .expect("the changelog belongs to this task");
        let rows = rows.as_mut().expect("the changelog belongs to this task");

        let Some(key) = incoming.key else {
            return Ok(());
        };
        restore_changelog_record(
            spec,
            rows,
            &mut self.operator_clocks,
            key,
            incoming.value,
            incoming.timestamp,
        )
        .map_err(TaskError::Row)
    }

    /// Returns the stream time and the other timestamps that the operators keep outside their stores, as of the last
    /// commit. The application saves them with its committed offsets.
    #[must_use]
    pub fn committed_clocks(&self) -> &[i64] {
        &self.committed_clocks
    }

    /// Returns the current stream time and the other timestamps that the operators keep outside their stores. The
    /// application saves them when it commits its offsets.
    #[must_use]
    pub fn clocks(&self) -> &[i64] {
        &self.operator_clocks
    }

    /// Returns the number of records dropped because they were late or lacked a required key.
    #[must_use]
    pub fn dropped_records(&self) -> u64 {
        self.dropped_records
    }
}
