//! A stream thread: one member of the application's group, with its tasks, a consumer and a producer.
//!
//! It joins the group, opens its assigned tasks, restores their state, and then fetches, processes and commits until
//! the next rebalance. After a recoverable error, it discards uncommitted work and rejoins. Every path therefore goes
//! through [`Worker::open`], which reads the current state from the group and the changelogs.

mod commit;
mod failures;
pub(crate) mod globals;
pub(crate) mod handle;
mod open;
mod place;
pub(crate) mod questions;
mod restore;
mod standbys;
mod streams_group;

use crate::active_task::ActiveTask;
use crate::assignor::{SubscriptionInfo, TaskAssignor};
use crate::error::Error;
use crate::layout::ResolvedTopology;
use crate::metrics::Counters;
use crate::options::Options;
use crate::state_dir::StateDir;
use crate::stores::Stores;
use crate::task_id::TaskId;
use crate::time;
use crate::worker::globals::GlobalTables;
use crate::worker::questions::RemoteQueryChannel;
use client::{Client, Consumer, ConsumerOptions, OutOfRange, PartitionRecords, Producer, Start};
use failures::FailureTracker;
use parking_lot::Mutex;
use place::Place;
use standbys::Standbys;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::{GlobalStores, Topology};
use tokio::sync::watch;
use tokio::time::Instant;
use types::Uuid;

/// Number of records that a task processes before the next task runs.
const SLICE: usize = 1_000;
/// Number of buffered records above which a partition is paused (`buffered.records.per.partition`).
const WAITING_MAX: usize = 10_000;
/// How often tasks are passed the wall-clock time.
const TICK: Duration = Duration::from_millis(100);
/// Backoff after a recoverable error, before rejoining the group.
pub(crate) const RECOVERY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum time that stores buffer changes before flushing them. A tombstone may be compacted out of a changelog after
/// a day (`delete.retention.ms`), and could then not be replayed at startup.
const WRITE_OUT_INTERVAL: Duration = Duration::from_secs(600);
/// How long to wait for the sessions of stopped members of another protocol to expire. The default session timeout is
/// 45 s.
const OTHERS_SESSION_MAX: Duration = Duration::from_secs(90);
const OTHERS_SESSION_LOOK: Duration = Duration::from_secs(1);
/// How long members may take to revoke their tasks in a rebalance (`max.poll.interval.ms`).
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// State shared by all threads of an application.
pub(crate) struct Shared {
    pub(crate) application: String,
    pub(crate) topology: Arc<Topology>,
    pub(crate) layout: ResolvedTopology,
    pub(crate) options: Options,
    pub(crate) stores: Arc<Stores>,
    pub(crate) globals: GlobalTables,
    /// The IDs of the application's internal topics, by name.
    pub(crate) internal: BTreeMap<Arc<str>, Uuid>,
    /// The tasks whose state is up to date in this process.
    pub(crate) running: Mutex<BTreeSet<TaskId>>,
    /// `None` unless [`Options::answers_questions`] is set.
    pub(crate) questions: Option<RemoteQueryChannel>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) is_paused: watch::Receiver<bool>,
    /// The state directory, which identifies this process across restarts.
    pub(crate) folder: Arc<StateDir>,
}

impl Shared {
    /// Returns the options common to all of the application's consumers.
    pub(crate) fn consumer_options(&self) -> ConsumerOptions {
        let (isolation, max_bytes) = (self.options.isolation(), self.options.memory().fetch_bytes());
        ConsumerOptions { isolation, max_bytes, ..ConsumerOptions::default() }
    }

    fn assignor(&self) -> Result<Box<TaskAssignor>, Error> {
        let told = SubscriptionInfo { process: self.folder.process(), stored: self.stores.stored()? };
        Ok(Box::new(TaskAssignor::new(&self.layout, self.topology.topics(), self.options.standbys, told)))
    }

    /// Returns a thread's ID in the group, which is also its transactional ID.
    fn thread_id(&self, number: usize) -> String {
        format!("{}-{}-{number}", self.application, self.folder.process())
    }
}

/// A thread's active tasks. Boxed because a map node reserves space for several values.
pub(crate) type Tasks = BTreeMap<TaskId, Box<ActiveTask>>;

/// The reason why a thread stopped processing.
enum ExitReason {
    /// The group is rebalancing.
    Rebalance,
    /// The application is shutting down.
    Stopped,
}

pub(crate) struct Worker {
    shared: Arc<Shared>,
    number: usize,
    client: Client,
    place: Place,
    consumer: Consumer,
    producer: Producer,
    globals: GlobalStores,
    tasks: Tasks,
    standbys: Standbys,
    /// Whether a transaction is open.
    is_open: bool,
    /// Whether an error has left the producer unusable.
    is_interrupted: bool,
    /// The dead-letter topics known to exist.
    dead_letter_topics: BTreeSet<String>,
    failures: FailureTracker,
    is_paused: watch::Receiver<bool>,
    committed_at: Option<Instant>,
    purged_at: Instant,
    written_out_at: Instant,
}

impl Worker {
    pub(crate) async fn new(shared: Arc<Shared>, number: usize, client: Client) -> Result<Box<Worker>, Error> {
        // This aborts any transaction that a killed process left open, before anything is read.
        let producer = shared.new_producer(&client, shared.thread_id(number)).await?;
        let globals = shared.globals.for_tasks(&shared.topology).await;
        let out_of_range = match shared.options.start {
            None => OutOfRange::Fail,
            Some(Start::Latest) => OutOfRange::Latest,
            Some(_) => OutOfRange::Earliest,
        };
        let waits_with_others = shared.options.home.is_some();
        let consumer = ConsumerOptions { out_of_range, waits_with_others, ..shared.consumer_options() };
        Ok(Box::new(Worker {
            place: Place::new(&shared, &client, number)?,
            consumer: Consumer::new(client.clone(), consumer),
            producer,
            globals,
            tasks: BTreeMap::new(),
            standbys: Standbys::new(&client, &shared),
            is_open: false,
            is_interrupted: false,
            dead_letter_topics: BTreeSet::new(),
            failures: FailureTracker::new(&shared.options.failed),
            is_paused: shared.is_paused.clone(),
            committed_at: None,
            purged_at: Instant::now(),
            written_out_at: Instant::now(),
            shared,
            number,
            client,
        }))
    }

    /// Runs until `stop` becomes true.
    pub(crate) async fn run(mut self: Box<Self>, mut stop: watch::Receiver<bool>) -> Result<(), Error> {
        loop {
            match self.take_part(&mut stop).await {
                Ok(ExitReason::Rebalance) => {}
                Ok(ExitReason::Stopped) => return Box::pin(self.place.leave()).await,
                Err(error) if self.failures.recovers_from(&error) => {
                    tracing::warn!(%error, "thread {} is resuming from its last commit", self.number);
                    self.forget_tasks();
                    self.place.recover(&error);
                    self.shared.counters.recoveries.add(1);
                    self.is_interrupted = true;
                    tokio::time::sleep(RECOVERY_PAUSE).await;
                }
                Err(error) => {
                    if let Err(error) = Box::pin(self.leave_unfinished()).await {
                        tracing::warn!(%error, "a thread exited without leaving its group");
                    }
                    return Err(error);
                }
            }
        }
    }

    async fn leave_unfinished(self: Box<Self>) -> Result<(), Error> {
        if self.is_open {
            self.producer.abort().await?;
        }
        self.place.leave().await
    }

    /// Creates a new producer with the thread's own transactional ID. This aborts the thread's open transaction, if
    /// any.
    async fn renew_producer(&mut self) -> Result<(), Error> {
        self.producer = self.shared.new_producer(&self.client, self.shared.thread_id(self.number)).await?;
        (self.is_open, self.is_interrupted, self.place.is_alone_in_streams_group) = (false, false, false);
        Ok(())
    }

    fn forget_tasks(&mut self) {
        self.consumer.unassign_all();
        self.shared.running.lock().retain(|task| !self.tasks.contains_key(task));
        self.tasks.clear();
        self.standbys.clear();
    }

    /// Joins the group and processes the assigned tasks until the next rebalance.
    ///
    /// Large, short-lived futures are boxed, because a process may host many idle applications.
    async fn take_part(&mut self, stop: &mut watch::Receiver<bool>) -> Result<ExitReason, Error> {
        if self.is_interrupted {
            Box::pin(self.renew_producer()).await?;
        }
        let Some(share) = Box::pin(self.find_share(stop)).await? else { return Ok(ExitReason::Stopped) };
        Box::pin(self.open(&share)).await?;
        if !Box::pin(self.restore(stop)).await? {
            self.forget_tasks();
            return Ok(if *stop.borrow() { ExitReason::Stopped } else { ExitReason::Rebalance });
        }
        self.shared.running.lock().extend(self.tasks.keys());
        let left = self.work_on(stop).await?;
        Box::pin(self.commit()).await?;
        self.forget_tasks();
        Ok(left)
    }

    async fn work_on(&mut self, stop: &mut watch::Receiver<bool>) -> Result<ExitReason, Error> {
        loop {
            if Instant::now() >= self.place.heartbeat_at() && !Box::pin(self.place.is_kept()).await? {
                return Ok(ExitReason::Rebalance);
            }
            self.write_out_old_changes();
            if *self.is_paused.borrow_and_update() {
                Box::pin(self.commit()).await?;
                tokio::select! {
                    biased;
                    () = stopped(stop) => return Ok(ExitReason::Stopped),
                    _ = self.is_paused.changed() => {}
                    () = self.place.rest_until(self.place.heartbeat_at()) => {}
                }
                continue;
            }
            // A heartbeat may have interrupted processing. Fetch more only once the remaining work is done.
            let has_work = self.tasks.values().any(|task| task.has_work());
            let wake = if has_work { Instant::now() } else { self.rest_end() };
            tokio::select! {
                biased;
                () = stopped(stop) => return Ok(ExitReason::Stopped),
                polled = self.consumer.poll(), if !has_work && !self.consumer.is_idle() => self.queue(polled?)?,
                polled = self.standbys.poll(), if !self.standbys.is_idle() => {
                    self.standbys.take(&self.shared, polled?)?;
                }
                () = self.place.rest_until(wake) => {}
            }
            // While input is always ready, the `select!` above never reaches the standbys.
            Box::pin(self.standbys.take_arrived(&self.shared)).await?;
            Box::pin(self.work()).await?;
        }
    }

    /// Returns when to check the tasks again if no record arrives.
    fn rest_end(&self) -> Instant {
        let is_busy = self.shared.topology.has_wall_clock() || self.tasks.values().any(|task| task.is_at_work());
        if is_busy { Instant::now() + TICK } else { self.place.heartbeat_at() }
    }

    fn write_out_old_changes(&mut self) {
        if self.written_out_at.elapsed() >= WRITE_OUT_INTERVAL {
            self.written_out_at = Instant::now();
            self.shared.stores.write_out();
        }
    }

    fn queue(&mut self, polled: Vec<PartitionRecords>) -> Result<(), Error> {
        let layout = &self.shared.layout;
        for records in polled {
            let topic = layout.places[&records.topic];
            let id = TaskId { subtopology: layout.readers[&topic], partition: records.partition };
            if let Some(task) = self.tasks.get_mut(&id) {
                task.take(&self.shared.topology, topic, &records)?;
            }
        }
        Ok(())
    }

    /// Processes all records that are ready, and commits when due.
    async fn work(&mut self) -> Result<(), Error> {
        self.see_ends();
        let ids: Vec<TaskId> = self.tasks.keys().copied().collect();
        loop {
            let mut count = 0;
            for id in &ids {
                count += self.work_on_task(*id).await?;
            }
            if self.is_commit_due() {
                self.commit().await?;
            }
            if count == 0 || Instant::now() >= self.place.heartbeat_at() {
                break;
            }
            // The next records arrive meanwhile.
            tokio::task::yield_now().await;
        }
        self.pause_full_inputs();
        self.purge();
        Ok(())
    }

    async fn work_on_task(&mut self, id: TaskId) -> Result<usize, Error> {
        let Some(task) = self.tasks.get_mut(&id) else { return Ok(0) };
        let now = time::now();
        let globals = &self.globals;
        let dropped = task.task.dropped();
        let (limit, given_up) = (SLICE.min(self.failures.room()), &self.failures.given_up);
        let outcome = self.failures.guard(id, || task.work(&self.shared.topology, globals, now, limit, given_up));
        self.failures.worked(&outcome, task.last);
        let count = outcome?;
        let written = task.task.output().records().len();
        let advanced = task.task.advance_wall_clock(globals, now).map_err(|fault| task.failed(fault));
        self.failures.has_clock_results |= advanced.is_err() || task.task.output().records().len() > written;
        advanced?;
        self.shared.counters.processed.add(count as u64);
        self.shared.counters.dropped.add(task.task.dropped() - dropped);
        match task.task.cached_changes() > self.shared.options.cache_entries_max {
            true => self.flush(id).await?,
            false => self.send(id).await?,
        }
        Ok(count)
    }

    /// Marks the inputs that have been fetched to their end.
    fn see_ends(&mut self) {
        for task in self.tasks.values_mut() {
            let partition = task.id.partition;
            for input in &mut task.inputs {
                let (at, end) =
                    (self.consumer.position(&input.name, partition), self.consumer.end(&input.name, partition));
                input.is_at_end = matches!((at, end), (Some(at), Some(end)) if end >= 0 && at >= end);
            }
        }
    }

    /// Pauses inputs with full buffers, so that a topic waiting for another is not buffered without bound.
    fn pause_full_inputs(&mut self) {
        let inputs: usize = self.tasks.values().map(|task| task.inputs.len()).sum();
        let bytes_max = self.shared.options.memory().waiting_bytes() / inputs.max(1);
        for task in self.tasks.values_mut() {
            let (partition, is_held_up) = (task.id.partition, !task.has_work());
            for input in &mut task.inputs {
                let is_full = is_held_up && (input.waiting() > WAITING_MAX || input.waiting_bytes() > bytes_max);
                if is_full != input.is_paused {
                    self.consumer.pause(&input.name, partition, is_full);
                    input.is_paused = is_full;
                }
            }
        }
    }
}

/// Waits until the application is asked to stop.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    if stop.wait_for(|stop| *stop).await.is_err() {
        tracing::debug!("the application has ended without a word");
    }
}
