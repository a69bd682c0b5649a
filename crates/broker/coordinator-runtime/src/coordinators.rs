//! The coordinator runtime. It runs one [`Shard`](coordinator_core::Shard), an instance of a coordinator's state
//! machine, for each internal topic partition that this node leads.
//!
//! A request locks its shard, runs the state machine, appends the resulting records and returns. The reply is delivered
//! through a channel once the partition's high watermark has passed those records. The coordinator thread fires timers.
//! Each coordinator loads its shards on its own pool of threads, so a slow load delays neither requests nor timers.
//!
//! Always lock the shard before the partition. This order is safe because a partition holds no lock while it notifies
//! the shard.

mod action_queue;
mod groups;
mod host;
mod load;
pub mod markers;
mod producer_ids;
mod pruning;
mod share_states;
mod state_machine;
mod transactions;
mod waker;

pub use action_queue::{PostCommitQueue, QueuedAction};
pub use groups::{GroupCoordinator, group_settings};
pub use producer_ids::ProducerIds;
pub use pruning::ShareStatePruner;
pub use share_states::{ShareCoordinator, share_settings};
pub use state_machine::{CoordinatorStateMachine, ReplyReceiver};
pub use transactions::{TransactionCoordinator, transaction_settings};
pub use waker::CoordinatorWaker;

use coordinator_core::{CurrentTime, Effects, PendingRequestId};
use host::ShardRuntime;
use log_dirs::WorkerPool;
use metadata::{MetadataChanges, MetadataImage, TopicImage};
use node_context::ClusterClock;
use parking_lot::{Mutex, RwLock};
use partition::PartitionRegistry;
use partition::partition::Partition;
use partition::partition::WakeupSignal;
use protocol::replica_status::ReplicaCondition;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use telemetry::Metrics;
use types::{ApiError, ErrorCode, LeaderEpoch, MonotonicTime, TopicPartition};

/// Creates the state machine for a shard.
type StateMachineFactory<M> = Box<dyn Fn(&MetadataImage) -> M + Send + Sync>;

/// The group, transaction or share coordinator of this node. Holds one shard for each partition of the coordinator's
/// internal topic that this node leads.
pub struct Coordinator<M: CoordinatorStateMachine> {
    clock: Arc<ClusterClock>,
    partitions: Arc<PartitionRegistry>,
    metrics: Arc<Metrics>,
    factory: StateMachineFactory<M>,
    shards: RwLock<BTreeMap<i32, Arc<ShardRuntime<M>>>>,
    action_queue: Arc<PostCommitQueue<M>>,
    /// The shards that wait for a loader thread. Each shard is listed at most once.
    load_queue: Mutex<VecDeque<Weak<ShardRuntime<M>>>>,
    /// The loader threads. Their job is [`Coordinator::load_next_shard`].
    pub loaders: WorkerPool,
}

impl<M: CoordinatorStateMachine> Coordinator<M> {
    pub(crate) fn new(
        clock: Arc<ClusterClock>,
        partitions: Arc<PartitionRegistry>,
        metrics: Arc<Metrics>,
        factory: StateMachineFactory<M>,
        waker: &Arc<CoordinatorWaker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            clock,
            partitions,
            metrics,
            factory,
            shards: RwLock::new(BTreeMap::new()),
            action_queue: Arc::new(PostCommitQueue::new(Arc::clone(waker))),
            load_queue: Mutex::default(),
            loaders: WorkerPool::default(),
        })
    }

    /// Takes the actions that became ready to run since the last call. A shard queues an action once the records that
    /// the action depends on are committed to its log.
    pub(crate) fn take_actions(&self) -> Vec<QueuedAction<M>> {
        self.action_queue.take_all()
    }

    /// Returns the index of the internal topic partition that `key` maps to, using Java's string hash as Kafka does.
    ///
    /// # Errors
    /// Returns NOT_COORDINATOR if the internal topic does not exist yet.
    pub fn partition_for(image: &MetadataImage, key: &str) -> Result<i32, ApiError> {
        partition_for(image, M::TOPIC, key)
    }

    fn now(&self) -> CurrentTime {
        host::current_time(&self.clock)
    }

    fn host(&self, index: i32) -> Option<Arc<ShardRuntime<M>>> {
        self.shards.read().get(&index).cloned()
    }

    /// Returns all shards, so that the caller can use them without holding the lock of the map.
    fn hosts(&self) -> Vec<Arc<ShardRuntime<M>>> {
        self.shards.read().values().cloned().collect()
    }

    /// Submits a request to shard `index`.
    ///
    /// # Errors
    /// Returns NOT_COORDINATOR if this node does not host the shard, and COORDINATOR_LOAD_IN_PROGRESS while it is
    /// loading.
    pub fn submit(
        &self,
        index: i32,
        decide: impl FnOnce(&mut M, CurrentTime, PendingRequestId, &mut Effects<M>),
    ) -> Result<ReplyReceiver<M>, ApiError> {
        self.check_and_submit(
            index,
            |_| Ok(()),
            |machine, now, request_id, effects, ()| decide(machine, now, request_id, effects),
            None,
        )
    }

    /// Like [`Coordinator::submit`], but first calls `check` with the shard's partition, and submits the request only
    /// if the check passes. When `check` runs, the transaction state in the partition's log is up to date with all of
    /// the shard's earlier operations. `signal` is notified when the reply is ready.
    ///
    /// # Errors
    /// Returns the errors of `submit` and those of `check`.
    pub fn check_and_submit<T>(
        &self,
        index: i32,
        check: impl FnOnce(&Partition) -> Result<T, ApiError>,
        decide: impl FnOnce(&mut M, CurrentTime, PendingRequestId, &mut Effects<M>, T),
        signal: Option<Arc<WakeupSignal>>,
    ) -> Result<ReplyReceiver<M>, ApiError> {
        let Some(host) = self.host(index) else {
            let reason = format!("this node is not the leader of {}-{index}", M::TOPIC);
            return Err(ApiError::new(ErrorCode::NotCoordinator, reason));
        };

        let reply = host.submit(self.now(), check, decide, signal)?;

        let waker = self.action_queue.waker();
        waker.wake_no_later_than(host.next_deadline());
        Ok(reply)
    }

    /// Runs an operation on coordinator shard `index` without producing a reply. Does nothing if this node no longer
    /// hosts the shard.
    pub fn run_operation(
        &self,
        index: i32,
        decide: impl FnOnce(&mut M, CurrentTime, &mut Effects<M>),
    ) {
        let Some(host) = self.host(index) else {
            return;
        };

        host.run_operation(self.now(), decide);

        let waker = self.action_queue.waker();
        waker.wake_no_later_than(host.next_deadline());
    }

    /// Returns the indexes of the internal topic partitions for which this node is the coordinator.
    pub fn shard_indexes(&self) -> Vec<i32> {
        self.shards.read().keys().copied().collect()
    }

    /// Returns the partitions whose shards do not serve requests, each with the reason.
    pub(crate) fn shard_problems(&self) -> Vec<(TopicPartition, ReplicaCondition)> {
        let hosts = self.hosts();
        hosts.iter().filter_map(|host| host.problem()).collect()
    }

    /// Applies a metadata change to the coordinator. Call this after the change has been applied to this node's
    /// partitions.
    pub fn on_metadata_update(&self, image: &MetadataImage, changes: &MetadataChanges) {
        let is_relevant = affects_shards(changes);
        if is_relevant {
            // Only queue the change, so that publishing metadata never waits for a shard's lock.
            for host in self.shards.read().values() {
                host.queue_metadata(image, changes.topic_layouts.iter().copied());
            }
        }

        match image.topics().by_name(M::TOPIC) {
            Some(topic) => self.update_shards(image, topic, changes),
            None => self.close_all_shards(),
        }

        if is_relevant {
            self.action_queue.waker().wake_now();
        }
    }

    /// Opens or closes the shard of each changed partition of `topic`, according to whether this node leads it.
    fn update_shards(&self, image: &MetadataImage, topic: &TopicImage, changes: &MetadataChanges) {
        for (index, registration) in changes.partitions_of(topic) {
            // Check leadership on the partition instead of in the metadata image. After a restart, the image
            // may still name this node as leader because of its previous registration.
            match self.partitions.get(topic.id(), index) {
                Some(partition) if partition.is_leader() => {
                    self.open_shard(index, registration.leader_epoch, partition, image);
                }
                Some(_) | None => self.close_shard(index),
            }
        }
    }

    /// Creates the shard of a partition that this node leads, unless it already exists for this leader epoch.
    fn open_shard(
        &self,
        index: i32,
        epoch: LeaderEpoch,
        partition: Arc<Partition>,
        image: &MetadataImage,
    ) {
        if let Some(existing) = self.host(index)
            && existing.matches_partition(&partition, epoch)
        {
            return;
        }
        self.close_shard(index);

        let host = ShardRuntime::new(
            Arc::clone(&partition),
            epoch,
            Arc::clone(&self.clock),
            Arc::clone(&self.metrics),
            Arc::clone(&self.action_queue),
            image.clone(),
        );
        partition.set_listener(
            Arc::downgrade(&host) as Weak<dyn partition::partition::HighWatermarkListener>
        );

        // Load the shard right away if its partition is empty. There is nothing to replay, so requests can be served
        // immediately.
        if partition.is_empty() {
            host.load(&self.factory, self.now());
        }

        self.shards.write().insert(index, host);
        self.action_queue.waker().wake_now();
    }

    fn close_shard(&self, index: i32) {
        if let Some(host) = self.shards.write().remove(&index) {
            host.close(&ApiError::new(
                ErrorCode::NotCoordinator,
                "the coordinator has moved",
            ));
        }
    }

    fn close_all_shards(&self) {
        for index in self.shard_indexes() {
            self.close_shard(index);
        }
    }

    /// Runs one iteration of the coordinator thread: queues shards for loading, applies metadata and fires expired
    /// timers. Returns when the next iteration is due.
    pub fn run_once(&self) -> Option<MonotonicTime> {
        let mut next_deadline: Option<MonotonicTime> = None;
        for host in self.hosts() {
            let needs_load = host.take_due_load();
            if needs_load {
                let mut queue = self.load_queue.lock();
                queue.retain(|queued| queued.strong_count() > 0);
                queue.push_back(Arc::downgrade(&host));
            }

            host.apply_metadata(self.now());
            host.tick(self.now());
            next_deadline = [next_deadline, host.next_deadline()]
                .into_iter()
                .flatten()
                .min();
        }

        self.wake_loaders();
        next_deadline
    }

    /// Loads the shard that has been queued the longest. Returns false if none is queued.
    pub fn load_next_shard(&self) -> bool {
        let Some(queued) = self.load_queue.lock().pop_front() else {
            return false;
        };
        self.wake_loaders();

        if let Some(host) = queued.upgrade() {
            host.load(&self.factory, self.now());
            // The shard now has timers or a time for its next attempt, and metadata may have changed meanwhile.
            self.action_queue.waker().wake_now();
        }
        true
    }

    fn wake_loaders(&self) {
        let has_queued = !self.load_queue.lock().is_empty();
        if has_queued {
            self.loaders.wake();
        }
    }

    /// Calls `see` with each loaded state machine and its index.
    pub(crate) fn for_each_shard(&self, mut see: impl FnMut(i32, &M)) {
        let hosts: Vec<(i32, Arc<ShardRuntime<M>>)> = self
            .shards
            .read()
            .iter()
            .map(|(index, host)| (*index, Arc::clone(host)))
            .collect();

        for (index, host) in hosts {
            host.with_state_machine(|machine| see(index, machine));
        }
    }

    /// Calls `see` with the state machine of shard `index`. Does nothing if that shard is not on this node or is still
    /// loading.
    pub(crate) fn with_shard(&self, index: i32, see: impl FnOnce(&M)) {
        if let Some(host) = self.host(index) {
            host.with_state_machine(see);
        }
    }

    /// Updates the metrics and calls `see` with every state machine.
    fn collect_metrics(&self, mut see: impl FnMut(&M)) {
        let mut shards_by_state = host::SHARD_STATE_NAMES.map(|state| (state, 0));
        let mut waiting_requests = 0;
        for host in self.hosts() {
            let (state, requests) = host.collect_metrics(&mut see);
            waiting_requests += requests;
            for (name, count) in &mut shards_by_state {
                if *name == state {
                    *count += 1;
                }
            }
        }

        let metrics = M::coordinator_metrics(&self.metrics);
        for (state, count) in shards_by_state {
            metrics.partitions.set(state, count);
        }
        let waiting_requests = i64::try_from(waiting_requests).unwrap_or(i64::MAX);
        metrics.waiting_requests.set(waiting_requests);
    }

    /// Closes all shards on shutdown, failing every pending request.
    pub fn shut_down(&self) {
        self.close_all_shards();
    }
}

/// Returns whether the coordinator state machines must be notified of these metadata changes. Config changes count,
/// because groups read their configs from the metadata image.
fn affects_shards(changes: &MetadataChanges) -> bool {
    !changes.topics.is_empty() || !changes.configs.is_empty() || changes.features
}

/// Returns whether the error is transient, meaning that a retry on this or another coordinator may succeed.
pub fn is_transient_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NetworkException
    )
}

/// Returns the partition of an internal topic that `key` maps to.
fn partition_for(image: &MetadataImage, topic: &str, key: &str) -> Result<i32, ApiError> {
    if let Some(topic_image) = image.topics().by_name(topic)
        && let Ok(count) = i32::try_from(topic_image.partition_count())
    {
        return Ok(metadata::coordinator_partition(key, count));
    }

    let reason = format!("{topic} does not exist yet");
    Err(ApiError::new(ErrorCode::NotCoordinator, reason))
}
