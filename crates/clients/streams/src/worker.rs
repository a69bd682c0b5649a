//! A stream thread: one member of the application's group, with its tasks, a consumer and a producer.
//!
//! The thread joins the group, opens its assigned tasks and restores their state. It then fetches, processes and
//! commits until the next rebalance. After a recoverable error, it discards uncommitted work and rejoins. Startup,
//! rebalances and error recovery therefore all go through [`Worker::open_assigned_tasks`], which reads the current
//! state from the group and the changelogs.

mod changelog_records;
mod commit;
mod event_time;
mod failure_tracker;
pub(crate) mod global_table_updates;
pub(crate) mod global_tables;
pub(crate) mod handle;
mod membership;
mod open;
mod output_check;
mod purge;
pub(crate) mod query_channel;
pub(crate) mod remote_queries;
mod restore;
pub(crate) mod shared_state;
mod sink_topics;
mod standbys;
pub(crate) mod stop_signal;
mod streams_group;
mod timestamp_limits;

use crate::active_task::ActiveTasks;
use crate::active_task::{ActiveTask, PENDING_OUTPUT_BYTES_MAX};
use crate::error::Error;
use crate::task_id::TaskId;
use crate::time;
use crate::worker::shared_state::SharedAppState;
use crate::worker::stop_signal::wait_for_stop;
use client::{
    Client, Consumer, ConsumerOptions, OffsetResetPolicy, PartitionRecords, Producer, Start,
};
use failure_tracker::FailureTracker;
use membership::ThreadMembership;
use output_check::OutputTracker;
use standbys::StandbyTasks;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::{GlobalStores, TaskError, Topology};
use tokio::sync::watch;
use tokio::time::Instant;
use types::Timestamp;

/// Number of records that a task processes before the next task runs.
const RECORDS_PER_TIME_SLICE: usize = 1_000;
/// Number of buffered records above which a partition is paused (`buffered.records.per.partition`).
const MAX_BUFFERED_RECORDS: usize = 10_000;
/// How often tasks are passed the wall-clock time.
const WALL_CLOCK_INTERVAL: Duration = Duration::from_millis(100);
/// Backoff after a recoverable error, before rejoining the group.
const RECOVERY_BACKOFF: Duration = Duration::from_millis(100);
/// Backoff after a serde's service has failed. Such an outage is longer than a change of leader, and each attempt
/// rejoins the group.
const SERDE_OUTAGE_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum time that stores buffer changes before flushing them to disk. This must be much shorter than the
/// changelog's `delete.retention.ms` (one day). Otherwise compaction could remove a tombstone before the deletion was
/// flushed, and a restart could not replay it.
const STORE_FLUSH_INTERVAL: Duration = Duration::from_secs(600);
/// How long to keep trying to join while the group still has members that use a different group protocol. Even after
/// those members have stopped, they stay in the group until their sessions expire, which takes 45 s by default.
const PROTOCOL_SWITCH_TIMEOUT: Duration = Duration::from_secs(90);
const PROTOCOL_SWITCH_BACKOFF: Duration = Duration::from_secs(1);
/// How long members may take to revoke their tasks in a rebalance (`max.poll.interval.ms`).
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why a thread stopped processing.
enum ExitReason {
    /// The group is rebalancing.
    Rebalance,
    /// The application is shutting down.
    Stopped,
}

pub(crate) struct Worker {
    shared: Arc<SharedAppState>,
    thread_index: usize,
    client: Client,
    membership: ThreadMembership,
    consumer: Consumer,
    producer: Producer,
    global_stores: GlobalStores,
    tasks: ActiveTasks,
    standbys: StandbyTasks,
    /// When the open transaction began, if there is one.
    txn_opened_at: Option<Instant>,
    /// Whether an error has left the producer unusable.
    is_producer_broken: bool,
    /// The dead-letter topics that this thread has tried to create, and whether each of them exists.
    dead_letter_topics: BTreeMap<String, bool>,
    failure_tracker: FailureTracker,
    paused_rx: watch::Receiver<bool>,
    last_committed_at: Option<Instant>,
    purged_at: Instant,
    stores_flushed_at: Instant,
    /// `None` unless a task of the application waits for a watermark.
    event_time: Option<Box<event_time::EventTimeProgress>>,
    timestamp_limits: timestamp_limits::TimestampLimits,
    sink_topics: sink_topics::SinkTopics,
    /// `None` unless the thread has tasks and the application checks its output.
    output: Option<OutputTracker>,
}

impl Worker {
    pub(crate) async fn new(
        shared: Arc<SharedAppState>,
        thread_index: usize,
        client: Client,
    ) -> Result<Box<Worker>, Error> {
        // Create the producer before reading anything. Doing so aborts any transaction that a killed process left open
        // under the same transactional ID.
        let producer = shared
            .new_producer(&client, shared.thread_id(thread_index))
            .await?;
        let global_stores = shared
            .global_tables
            .wait_until_restored(&shared.topology)
            .await;

        let offset_reset = match shared.options.start {
            None => OffsetResetPolicy::Fail,
            Some(Start::Latest) => OffsetResetPolicy::Latest,
            Some(_) => OffsetResetPolicy::Earliest,
        };
        let consumer_options = ConsumerOptions {
            offset_reset,
            shared_long_poll: shared.options.shared_state_dir.is_some(),
            ..shared.consumer_options()
        };

        Ok(Box::new(Worker {
            membership: ThreadMembership::new(&shared, &client, thread_index)?,
            consumer: Consumer::new(client.clone(), consumer_options),
            producer,
            global_stores,
            tasks: BTreeMap::new(),
            standbys: StandbyTasks::new(&client, &shared),
            txn_opened_at: None,
            is_producer_broken: false,
            dead_letter_topics: BTreeMap::new(),
            failure_tracker: FailureTracker::new(&shared.options.failed),
            paused_rx: shared.paused_rx.clone(),
            last_committed_at: None,
            purged_at: Instant::now(),
            stores_flushed_at: Instant::now(),
            event_time: None,
            timestamp_limits: timestamp_limits::TimestampLimits::default(),
            sink_topics: sink_topics::SinkTopics::default(),
            output: None,
            shared,
            thread_index,
            client,
        }))
    }

    /// Runs until `stop` becomes true.
    pub(crate) async fn run(
        mut self: Box<Self>,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), Error> {
        loop {
            let outcome = self.join_and_process(&mut stop).await;
            // The error may be a transaction timeout, which would recur with the same number of records.
            if outcome.is_err() {
                self.limit_next_txn_if_slow();
            }

            match outcome {
                Ok(ExitReason::Rebalance) => self
                    .shared
                    .state_tracker
                    .on_thread_rebalancing(self.thread_index),
                Ok(ExitReason::Stopped) => return Box::pin(self.membership.leave()).await,
                Err(error) if self.failure_tracker.can_recover_from(&error) => {
                    self.recover_from(&error).await;
                }
                Err(error) => {
                    if let Err(error) = Box::pin(self.abort_and_leave()).await {
                        tracing::warn!(%error, "a thread exited without leaving its group");
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Discards the uncommitted work and backs off, so that the thread can resume from its last commit.
    async fn recover_from(&mut self, error: &Error) {
        tracing::warn!(%error, "thread {} is resuming from its last commit", self.thread_index);
        self.shared
            .state_tracker
            .on_thread_rebalancing(self.thread_index);
        self.drop_tasks();
        self.membership.recover_if_fenced(error);
        self.shared.counters.recoveries.add(1);
        self.is_producer_broken = true;

        let backoff = if error.is_serde_outage() {
            SERDE_OUTAGE_BACKOFF
        } else {
            RECOVERY_BACKOFF
        };
        tokio::time::sleep(backoff).await;
    }

    async fn abort_and_leave(self: Box<Self>) -> Result<(), Error> {
        if self.txn_opened_at.is_some() {
            self.producer.abort().await?;
        }
        self.membership.leave().await
    }

    /// Creates a new producer with the thread's own transactional ID. This aborts the thread's open transaction, if
    /// any.
    async fn renew_producer(&mut self) -> Result<(), Error> {
        self.producer = self
            .shared
            .new_producer(&self.client, self.shared.thread_id(self.thread_index))
            .await?;

        self.txn_opened_at = None;
        self.is_producer_broken = false;
        self.membership.is_sole_streams_member = false;
        Ok(())
    }

    fn drop_tasks(&mut self) {
        self.consumer.unassign_all();
        self.shared
            .running_tasks
            .lock()
            .retain(|task| !self.tasks.contains_key(task));
        self.tasks.clear();
        self.standbys.clear();
        self.output = None;
    }

    /// Joins the group and processes the assigned tasks until the next rebalance.
    ///
    /// Large, short-lived futures are boxed, because a process may host many idle applications.
    async fn join_and_process(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<ExitReason, Error> {
        if self.is_producer_broken {
            Box::pin(self.renew_producer()).await?;
        }

        let Some(assignment) = Box::pin(self.find_assignment(stop)).await? else {
            return Ok(ExitReason::Stopped);
        };
        Box::pin(self.open_assigned_tasks(&assignment)).await?;
        Box::pin(self.start_event_time()).await?;

        let is_restored = Box::pin(self.restore_stores(stop)).await?;
        if !is_restored {
            self.drop_tasks();
            if *stop.borrow() {
                return Ok(ExitReason::Stopped);
            }
            return Ok(ExitReason::Rebalance);
        }

        self.shared.running_tasks.lock().extend(self.tasks.keys());
        self.shared
            .state_tracker
            .on_thread_running(self.thread_index);
        let exit_reason = self.run_poll_loop(stop).await?;

        Box::pin(self.commit()).await?;
        self.drop_tasks();
        Ok(exit_reason)
    }

    /// Fetches, processes and commits until the group rebalances or the application stops. While the application is
    /// paused, only sends heartbeats.
    async fn run_poll_loop(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<ExitReason, Error> {
        // A processor that works in batches can have results before its first record.
        if !*self.paused_rx.borrow() {
            Box::pin(self.process_ready()).await?;
        }

        loop {
            let owns_tasks = self.heartbeat_if_due().await?;
            if !owns_tasks {
                return Ok(ExitReason::Rebalance);
            }
            self.flush_stores_if_due();

            let is_paused = *self.paused_rx.borrow_and_update();
            let wait = if is_paused {
                Box::pin(self.commit()).await?;
                self.wait_while_paused(stop).await
            } else {
                self.wait_for_records(stop).await?
            };
            if let ControlFlow::Break(reason) = wait {
                return Ok(reason);
            }

            // The application may also have been paused during the wait. Its records then stay buffered.
            if !is_paused && !*self.paused_rx.borrow() {
                self.process_fetched().await?;
            }
        }
    }

    /// Waits until the pause state changes, a heartbeat is due, or the application stops.
    async fn wait_while_paused(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> ControlFlow<ExitReason> {
        let heartbeat_at = self.membership.next_heartbeat_at();
        tokio::select! {
            biased;
            () = wait_for_stop(stop) => ControlFlow::Break(ExitReason::Stopped),
            _ = self.paused_rx.changed() => ControlFlow::Continue(()),
            () = self.membership.sleep_until_due(heartbeat_at) => ControlFlow::Continue(()),
        }
    }

    /// Waits until records arrive, a timer is due, or the application stops. Input records are queued in their tasks,
    /// and changelog records are applied to the standby tasks.
    async fn wait_for_records(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<ControlFlow<ExitReason>, Error> {
        // Processing may have been interrupted to send a heartbeat. Finish the buffered records before fetching
        // more.
        let has_work = self.tasks.values().any(|task| task.is_processable());
        let wake = if has_work {
            Instant::now()
        } else {
            self.next_wakeup()
        };

        tokio::select! {
            biased;
            () = wait_for_stop(stop) => return Ok(ControlFlow::Break(ExitReason::Stopped)),
            polled = self.consumer.poll(), if !has_work && !self.consumer.is_idle() => {
                self.enqueue_polled_records(polled.map_err(Error::from_poll)?)?;
            }
            polled = self.standbys.poll(), if !self.standbys.is_idle() => {
                self.standbys.apply_records(&self.shared, polled?)?;
            }
            () = self.membership.sleep_until_due(wake) => {}
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Updates the standby tasks and the event-time progress, and then processes the queued records.
    async fn process_fetched(&mut self) -> Result<(), Error> {
        // `wait_for_records` is biased, so it never polls the standby tasks while input records keep arriving. Apply
        // their fetched records here so that they are not starved.
        Box::pin(self.standbys.apply_fetched(&self.shared)).await?;
        if let Some(due_at) = self.next_progress_poll()
            && due_at <= Instant::now()
        {
            Box::pin(self.poll_progress()).await?;
        }
        Box::pin(self.process_ready()).await
    }

    /// Sends a heartbeat if one is due. Returns whether the thread still owns its tasks.
    async fn heartbeat_if_due(&mut self) -> Result<bool, Error> {
        if Instant::now() < self.membership.next_heartbeat_at() {
            return Ok(true);
        }
        Box::pin(self.membership.heartbeat()).await
    }

    /// Returns when to check the tasks again if no record arrives.
    fn next_wakeup(&self) -> Instant {
        let is_busy = self.shared.topology.has_wall_clock_punctuation()
            || self.tasks.values().any(|task| task.has_pending_work());
        let wake = if is_busy {
            Instant::now() + WALL_CLOCK_INTERVAL
        } else {
            self.membership.next_heartbeat_at()
        };
        self.next_progress_poll()
            .map_or(wake, |poll| poll.min(wake))
    }

    fn flush_stores_if_due(&mut self) {
        if self.stores_flushed_at.elapsed() >= STORE_FLUSH_INTERVAL {
            self.stores_flushed_at = Instant::now();
            self.shared.stores.flush();
        }
    }

    /// Queues polled records in their tasks. Records beyond the memory budget are left to be fetched again.
    fn enqueue_polled_records(&mut self, polled: Vec<PartitionRecords>) -> Result<(), Error> {
        let layout = &self.shared.resolved_topology;
        // The fetch size limits only compressed bytes.
        let mut budget_bytes = self.shared.options.memory_budget().decompressed_bytes();
        for records in polled {
            self.shared.source_topic_ids.check_records(&records)?;

            let topic = layout.topic_indexes[&records.topic];
            let id = TaskId {
                subtopology: layout.subtopology_by_source[&topic],
                partition: records.partition,
            };
            let Some(task) = self.tasks.get_mut(&id) else {
                continue;
            };

            let first_left_out =
                task.add_records(&self.shared.topology, topic, &records, &mut budget_bytes)?;
            if let Some(offset) = first_left_out {
                self.consumer
                    .rewind(&records.topic, records.partition, offset);
            }
        }
        Ok(())
    }

    /// Processes all records that are ready, and commits when due.
    async fn process_ready(&mut self) -> Result<(), Error> {
        self.mark_inputs_at_end();
        self.mark_tasks_with_new_epochs();

        let ids: Vec<TaskId> = self.tasks.keys().copied().collect();
        loop {
            let mut count = 0;
            for id in &ids {
                count += self.process_task(*id).await?;
            }

            if self.is_commit_due() {
                self.commit().await?;
            }

            if count == 0 || Instant::now() >= self.membership.next_heartbeat_at() {
                break;
            }
            // Yield so that the next records can arrive.
            tokio::task::yield_now().await;
        }

        self.pause_full_inputs();
        self.purge_internal_topics();
        Ok(())
    }

    /// Runs one time slice of a task and sends its output. Returns the number of records processed or released.
    async fn process_task(&mut self, id: TaskId) -> Result<usize, Error> {
        let Some(task) = self.tasks.get_mut(&id) else {
            return Ok(0);
        };
        task.keeps_late_records = self.shared.options.on_late_record.is_some();
        let now = time::now();
        let dropped_before = task.task.dropped_records();

        let processed = self.failure_tracker.process_time_slice(
            &self.shared,
            task,
            &self.global_stores,
            now,
        )?;

        let released = self.failure_tracker.watch_clock_results(task, |task| {
            let event_time = self.event_time.as_deref_mut();
            advance_clocks(
                task,
                event_time,
                &self.shared.topology,
                &self.global_stores,
                now,
            )
        })?;

        let counters = &self.shared.counters;
        counters.processed.add(processed as u64);
        counters
            .dropped
            .add(task.task.dropped_records() - dropped_before);

        if task.task.cached_change_count() > self.shared.options.cache_entries_max {
            self.flush_task(id).await?;
        } else {
            self.send_task_output(id).await?;
        }
        Ok(processed + released)
    }

    /// Updates `is_fully_fetched` for each input partition, by comparing the consumer's position with the partition's
    /// end offset.
    fn mark_inputs_at_end(&mut self) {
        for task in self.tasks.values_mut() {
            let partition = task.id.partition;
            for input in &mut task.inputs {
                let position = self.consumer.position(&input.name, partition);
                let end_offset = self.consumer.end(&input.name, partition);

                input.is_fully_fetched = match (position, end_offset) {
                    (Some(position), Some(end_offset)) => end_offset >= 0 && position >= end_offset,
                    _ => false,
                };
            }
        }
    }

    /// Makes a task commit once it knows the leader epoch of an offset that was committed without one.
    fn mark_tasks_with_new_epochs(&mut self) {
        for task in self.tasks.values_mut() {
            let partition = task.id.partition;

            for input in task
                .inputs
                .iter_mut()
                .filter(|input| !input.has_committed_epoch)
            {
                let read = self.consumer.read_position(&input.name, partition);

                input.has_committed_epoch = read.is_some_and(|read| read.leader_epoch >= 0);
                task.is_dirty |= input.has_committed_epoch;
            }
        }
    }

    /// Pauses fetching from input partitions whose buffers are full. Otherwise, while a task waits for records from one
    /// topic, it would buffer its other topics without bound.
    fn pause_full_inputs(&mut self) {
        let inputs: usize = self.tasks.values().map(|task| task.inputs.len()).sum();
        let bytes_max = self.shared.options.memory_budget().input_buffer_bytes() / inputs.max(1);

        for task in self.tasks.values_mut() {
            let is_blocked = !task.is_processable();
            for input in &mut task.inputs {
                let is_full = input.buffered_records() > MAX_BUFFERED_RECORDS
                    || input.buffered_bytes() > bytes_max;
                let should_pause = is_blocked && is_full;

                if should_pause != input.is_paused {
                    self.consumer
                        .set_paused(&input.name, task.id.partition, should_pause);
                    input.is_paused = should_pause;
                }
            }
        }
    }
}

impl FailureTracker {
    /// Runs `advance`, which passes time to a task, and notes whether that has produced output or an error. If either
    /// causes a rollback, the last input record must not be blamed for it.
    fn watch_clock_results(
        &mut self,
        task: &mut ActiveTask,
        advance: impl FnOnce(&mut ActiveTask) -> Result<usize, TaskError>,
    ) -> Result<usize, Error> {
        let output_count_before = task.task.output().records().len();
        let advanced = advance(task);

        if advanced.is_err() || task.task.output().records().len() > output_count_before {
            self.has_clock_results = true;
        }
        advanced.map_err(|error| task.task_error(error))
    }

    /// Processes a time slice of a task's records, and records the outcome. Returns the number of records processed.
    fn process_time_slice(
        &mut self,
        shared: &SharedAppState,
        task: &mut ActiveTask,
        globals: &GlobalStores,
        now: Timestamp,
    ) -> Result<usize, Error> {
        // Earlier records may have left this much output when a record's processing starts.
        let output_bytes_max = shared
            .options
            .results_bytes_max
            .map(|bytes| bytes.saturating_add(PENDING_OUTPUT_BYTES_MAX));
        task.task.output().set_size_limit(output_bytes_max);

        let limit = RECORDS_PER_TIME_SLICE.min(self.records_left_before_commit());
        let outcome = self.catch_panic(task.id, || {
            task.process(&shared.topology, globals, now, limit, &self.records_to_skip)
        });
        self.record_outcome(&outcome, task.last_processed);

        // The limit applies to the results of one record. A watermark may close any number of windows.
        task.task.output().set_size_limit(None);
        outcome
    }
}

/// Advances a task's event time, if it is tracked, and then its wall clock. Returns the number of buffered records
/// that were released.
fn advance_clocks(
    task: &mut ActiveTask,
    event_time: Option<&mut event_time::EventTimeProgress>,
    topology: &Topology,
    globals: &GlobalStores,
    now: Timestamp,
) -> Result<usize, TaskError> {
    let released = match event_time {
        Some(progress) => {
            progress.advance_task(task, topology, globals, RECORDS_PER_TIME_SLICE, now)?
        }
        None => 0,
    };

    task.task.advance_wall_clock(globals, now)?;
    Ok(released)
}
