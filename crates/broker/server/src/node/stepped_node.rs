//! A node without threads, for the simulator. It has the same components as a [`Node`](super::Node), but the caller
//! runs them one step at a time, in any order.
//!
//! Each method performs one iteration of one of a node's threads. This module knows nothing about the simulation and
//! makes no scheduling decisions. Timeouts use tokio, so futures must be polled within a runtime.

use super::build::{BoundListeners, UnstartedNode, build_node};
use super::{can_transfer_leadership, close_logs_cleanly, failure_reason, request_fencing};
use crate::node::auto_balancing::{BalancerTask, LoadReporter};
use crate::node::environment::NodeEnvironment;
use crate::node::heartbeat::HeartbeatThreadState;
use crate::node::housekeeping::{HousekeepingState, remove_deleted_files};
use crate::node::lifecycle::RegistrationRequests;
use crate::node::pending_listeners::PendingListeners;
use crate::node::start_error::StartError;
use apis::Broker;
use apis::api::service::NodeService;
use apis::request::session::Session;
use config::NodeConfig;
use coordinator_runtime::coordinators::{
    CoordinatorStateMachine, GroupCoordinator, TransactionCoordinator,
};
use log_dirs::{FlushTasks, GroupCommit, LogDirHandle, RecoveryProgress};
use metadata::MetadataImage;
use network::{
    ClientSoftware, ConnectionContext, ConnectionInfo, ConnectionThrottle, PrefetchFuture, Reply,
    SendFile, Service,
};
use node_context::lifecycle_stage;
use partition::flush::sync_group_commit;
use partition::partition::{Partition, PartitionView, ReplicaDamage};
use partition::{Scrubber, cleaner, flush};
use partition_log::PendingLogSync;
use remote_log_runtime as tiers;
use remote_log_runtime::LocalClusterAccess;
use replica_fetcher::FollowerSyncMode;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use tokio::task::LocalSet;
use types::{MonotonicTime, Uuid};

/// The number of commits that can be in progress at once in each log directory of a [`SteppedNode`].
const COMMITTERS_PER_DIR: usize = 2;

/// A node without threads. The caller drives it by calling one method for each step of work that a thread would do.
pub struct SteppedNode {
    broker: Arc<Broker>,
    addresses: BoundListeners,
    registration: RegistrationRequests,
    service: Rc<NodeService>,
    tasks: Rc<BackgroundTasks>,
    heartbeat: HeartbeatThreadState,
    housekeeping: HousekeepingState,
    scrubber: Scrubber,
    load_reporter: LoadReporter,
    balancer: BalancerTask,
    /// For each committer, the group commit (one fsync shared by several logs) that is in progress.
    pending_commits: Vec<Option<GroupCommit>>,
    connections: u64,
}

/// The tasks that a node's event loops run besides serving connections.
struct BackgroundTasks {
    set: RefCell<LocalSet>,
    task_ready: Arc<TaskReadyFlag>,
}

/// Set when a task is ready to be polled.
struct TaskReadyFlag(AtomicBool);

impl Wake for TaskReadyFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

impl BackgroundTasks {
    fn new() -> Rc<Self> {
        Rc::new(Self {
            set: RefCell::default(),
            task_ready: Arc::new(TaskReadyFlag(AtomicBool::new(true))),
        })
    }

    fn spawn<F: Future + 'static>(&self, task: F) {
        self.set.borrow().spawn_local(task);
    }

    /// Spawns the tasks for which a [`Node`](super::Node) has threads: replication, mirroring and tiered storage.
    /// `bootstrap` is the address at which they reach this node.
    fn spawn_subsystems(
        &self,
        broker: &Broker,
        environment: &NodeEnvironment,
        bootstrap: String,
        is_cluster: bool,
    ) {
        if is_cluster || !broker.context.controllers.is_empty() {
            self.spawn(Arc::clone(&broker.replicas).run(
                Arc::clone(&broker.replica_manager),
                broker.remote_log_manager.clone(),
                FollowerSyncMode::CommittersOnly,
                None,
            ));
        }

        if environment.mirror_transport.is_some() && broker.context.config.roles.broker {
            broker.mirrors.set_local_address(bootstrap.clone());
            self.spawn(Arc::clone(&broker.mirrors).run_leaders());
            self.spawn(Arc::clone(&broker.mirrors).run_coordinator(bootstrap.clone(), None));
        }

        if let Some(remote_logs) = broker.remote_log_manager.clone()
            && let Some(deps) = &environment.tiered_storage
        {
            remote_logs.serve_reads_on_current_runtime();
            let cluster = LocalClusterAccess {
                bootstrap,
                security: None,
                transport: Some(Arc::clone(&deps.transport)),
            };
            let manager = Arc::clone(&broker.replica_manager);
            self.spawn(tiers::run(manager, remote_logs, cluster));
        }
    }
}

/// A connection to a [`SteppedNode`] that handles one frame at a time.
pub struct SteppedConnection {
    tasks: Rc<BackgroundTasks>,
    service: Rc<NodeService>,
    cx: ConnectionContext<Session>,
}

impl SteppedNode {
    /// Builds a node, as [`Node::start`](super::Node::start) does.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(
        config: NodeConfig,
        environment: &NodeEnvironment,
    ) -> Result<SteppedNode, StartError> {
        let progress = Arc::new(RecoveryProgress::new(
            Arc::clone(&environment.clock),
            Arc::default(),
        ));
        let UnstartedNode {
            broker,
            addresses,
            registration,
            is_cluster,
            ..
        } = build_node(config, environment, &progress)?;

        if is_cluster {
            broker.context.quorum.start()?;
        } else {
            broker.context.ready.store(true, Ordering::Release);
        }

        let tasks = BackgroundTasks::new();
        tasks.spawn_subsystems(&broker, environment, client_address(&addresses), is_cluster);

        let committers = broker.replica_manager.log_dirs.len() * COMMITTERS_PER_DIR;
        Ok(SteppedNode {
            addresses,
            registration: registration.clone(),
            service: Rc::new(NodeService::new(Arc::clone(&broker))),
            tasks,
            heartbeat: HeartbeatThreadState::new(
                Arc::clone(&broker),
                registration,
                PendingListeners::default(),
            ),
            housekeeping: HousekeepingState::new(Arc::clone(&broker)),
            scrubber: Scrubber::new(&broker.replica_manager),
            load_reporter: LoadReporter::default(),
            balancer: BalancerTask::default(),
            pending_commits: (0..committers).map(|_| None).collect(),
            connections: 0,
            broker,
        })
    }

    /// Opens a connection from `remote` on the first client listener.
    ///
    /// # Panics
    /// Panics if the node is not a broker.
    pub fn connect(&mut self, remote: SocketAddr) -> SteppedConnection {
        let for_clients = self
            .addresses
            .iter()
            .position(|(listener, _)| !listener.is_controller);
        self.connect_to_listener(
            for_clients.expect("a broker should have a client listener"),
            remote,
        )
    }

    /// Opens a connection from `remote` on the listener with this port. Returns `None` if there is no such listener.
    pub fn connect_to_port(&mut self, port: u16, remote: SocketAddr) -> Option<SteppedConnection> {
        let listener = self
            .addresses
            .iter()
            .position(|(_, address)| address.port() == port)?;
        Some(self.connect_to_listener(listener, remote))
    }

    fn connect_to_listener(
        &mut self,
        listener_index: usize,
        remote: SocketAddr,
    ) -> SteppedConnection {
        self.connections += 1;

        let (listener, local_addr) = &self.addresses[listener_index];
        let peer = ConnectionInfo {
            id: self.connections,
            remote,
            local: *local_addr,
            listener: Arc::from(listener.name.as_str()),
            certificate: None,
        };

        let session = self.service.create_session(&peer);
        let cx = ConnectionContext {
            peer,
            client: ClientSoftware::default(),
            session,
            throttle: ConnectionThrottle::default(),
            closer: network::ConnectionCloser::default(),
            has_next_frame: false,
            queue_time: std::time::Duration::ZERO,
        };

        SteppedConnection {
            tasks: Rc::clone(&self.tasks),
            service: Rc::clone(&self.service),
            cx,
        }
    }

    /// Runs one iteration of the metadata quorum's event loop.
    pub fn step_quorum(&mut self) {
        let _next: Option<MonotonicTime> = self.broker.context.quorum.process_events();
    }

    /// Polls the replica fetchers and other background tasks. Returns false if none was ready.
    pub fn run_tasks(&mut self) -> bool {
        if !self.tasks.task_ready.0.swap(false, Ordering::AcqRel) {
            return false;
        }

        let waker = Waker::from(Arc::clone(&self.tasks.task_ready));
        let _all_done =
            Pin::new(&mut *self.tasks.set.borrow_mut()).poll(&mut Context::from_waker(&waker));
        true
    }

    /// Returns this node's view of the metadata quorum.
    #[must_use]
    pub fn quorum_status(&self) -> raft_runtime::QuorumStatus {
        self.broker.context.quorum.status()
    }

    /// Returns the latest metadata image that this node has published.
    #[must_use]
    pub fn metadata(&self) -> Arc<MetadataImage> {
        self.broker.context.image()
    }

    /// Returns the coordinator partition for a group ID, or for a transactional ID if `is_transactional`, according to
    /// this node's published metadata.
    #[must_use]
    pub fn coordinator_partition(&self, is_transactional: bool, key: &str) -> Option<(Uuid, i32)> {
        let image = self.broker.context.image();
        let (topic, index) = if is_transactional {
            (
                txn_coordinator::TransactionShardState::TOPIC,
                TransactionCoordinator::partition_for(&image, key),
            )
        } else {
            (
                group_coordinator::GroupShardState::TOPIC,
                GroupCoordinator::partition_for(&image, key),
            )
        };

        Some((image.topics().by_name(topic)?.id(), index.ok()?))
    }

    /// Returns whether the controller allows this node to serve clients.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.broker.context.is_ready()
    }

    /// Returns whether the published metadata shows the current incarnation of this node as registered in every role
    /// that it has (broker, controller or both).
    #[must_use]
    pub fn is_registered(&self) -> bool {
        let image = self.broker.context.image();
        let node = self.broker.context.node_id;
        let RegistrationRequests { broker, controller } = &self.registration;

        let expected_broker = broker.as_ref().map(|request| request.incarnation_id);
        let registered_broker = image.broker(node).map(|entry| entry.record.incarnation_id);

        let expected_controller = controller.as_ref().map(|request| request.incarnation_id);
        let registered_controller = image.controller(node).map(|entry| entry.incarnation_id);

        registered_broker == expected_broker && registered_controller == expected_controller
    }

    /// Starts a controlled shutdown by asking the controller to move this node's leaderships. The node keeps serving
    /// until [`SteppedNode::can_stop`] returns true.
    pub fn begin_controlled_shutdown(&mut self) {
        let stage = &self.broker.context.lifecycle_stage;
        let _not_serving = stage.compare_exchange(
            lifecycle_stage::SERVING,
            lifecycle_stage::CONTROLLED_SHUTDOWN,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
    }

    /// Returns whether the controlled shutdown has moved all leaderships away.
    #[must_use]
    pub fn can_stop(&self) -> bool {
        !self.broker.context.config.roles.broker
            || self.broker.context.lifecycle_stage.load(Ordering::Acquire)
                != lifecycle_stage::CONTROLLED_SHUTDOWN
    }

    /// Resigns quorum leadership, if this node is the leader and there is a successor.
    pub fn resign_quorum_leadership(&mut self) {
        if can_transfer_leadership(&self.broker) {
            self.broker.context.quorum.resign();
        }
    }

    /// Returns the number of log directories. Each directory is synced to disk independently.
    #[must_use]
    pub fn log_dirs(&self) -> usize {
        self.broker.replica_manager.log_dirs.len()
    }

    /// Returns the number of committers, each of which stands for one disk sync thread. Committer `n` belongs to log
    /// directory `n % log_dirs()`. A directory's first committer is enough to run all of its commits.
    #[must_use]
    pub fn committers(&self) -> usize {
        self.pending_commits.len()
    }

    /// Writes the batches that only memory and the write-ahead log have, so that the segment files are complete.
    pub fn write_tails(&self) {
        let tasks = FlushTasks {
            write_tails: true,
            ..FlushTasks::default()
        };

        for dir in 0..self.log_dirs() {
            flush::run_flush(&self.broker.replica_manager, dir, tasks);
        }
    }

    /// Runs step 1 of a group commit (one fsync shared by several logs): collects the logs' pending writes. Returns
    /// true if the committer now has a group commit in progress, even if an earlier call started it.
    pub fn begin_commit(&mut self, committer: usize) -> bool {
        if self.pending_commits[committer].is_none() {
            let handle = &self.broker.replica_manager.log_dirs[committer % self.log_dirs()];
            self.pending_commits[committer] = handle.committer.start_commit();
        }
        self.pending_commits[committer].is_some()
    }

    /// Runs step 2 of a group commit (one fsync shared by several logs): syncs the collected writes to disk.
    pub fn sync_commit(&mut self, committer: usize) {
        let dir = committer % self.log_dirs();
        let Some(commit) = &mut self.pending_commits[committer] else {
            return;
        };

        let context = &self.broker.context;
        let handle = &self.broker.replica_manager.log_dirs[dir];
        commit.sync(&|syncs: &[PendingLogSync]| {
            sync_group_commit(handle, &context.metrics, context.clock.as_ref(), syncs)
        });
    }

    /// Runs step 3 of a group commit (one fsync shared by several logs): tells the logs that the sync has finished.
    pub fn finish_commit(&mut self, committer: usize) {
        if let Some(round) = self.pending_commits[committer].take() {
            let handle = &self.broker.replica_manager.log_dirs[committer % self.log_dirs()];
            handle
                .committer
                .finish_commit(round, &|error| handle.set_offline(error));
        }
    }

    /// Publishes committed metadata, which releases the responses waiting for it, and creates and renames all deferred
    /// partition directories. Returns false if there was nothing to do.
    pub fn publish_metadata(&mut self) -> bool {
        self.broker.context.quorum.publish()
    }

    /// Works like [`SteppedNode::publish_metadata`], but handles only one step's worth of deferred directories.
    pub fn step_publisher(&mut self) -> bool {
        self.broker.context.quorum.step_publisher()
    }

    /// Runs one iteration of each periodic background task: heartbeats, housekeeping, the removal of deleted files, the
    /// scrub, and log flushing.
    pub fn run_housekeeping(&mut self) {
        let clock = &self.broker.context.clock;
        self.heartbeat.tick(clock.monotonic());
        self.housekeeping.tick(clock.monotonic(), clock.wall_time());

        remove_deleted_files(&self.broker, &|| true);
        self.scrub();

        let manager = &self.broker.replica_manager;
        for (dir_index, handle) in manager.log_dirs.iter().enumerate() {
            handle
                .flusher
                .run_once(|tasks| flush::run_flush(manager, dir_index, tasks));
        }
    }

    /// Runs one iteration of the heartbeat thread, while the housekeeping thread stays blocked on the first log
    /// directory's disk. The next call to [`SteppedNode::run_housekeeping`] unblocks it.
    pub fn run_heartbeat_with_hung_disk(&mut self) {
        self.broker.replica_manager.log_dirs[0].maintenance.start();
        self.heartbeat.tick(self.broker.context.clock.monotonic());
    }

    /// Runs one iteration of the two threads of automatic balancing.
    pub fn run_balancing(&mut self) {
        self.load_reporter.tick(&self.broker);
        self.balancer.tick(&self.broker);
    }

    /// Returns whether the node is out of service because one of its disks has stalled.
    #[must_use]
    pub fn wants_fencing(&self) -> bool {
        self.broker.context.wants_fencing()
    }

    /// Verifies the checksums of about one mebibyte of the logs. Returns false if nothing is due to be verified.
    pub fn scrub(&mut self) -> bool {
        self.scrubber.step(&self.broker.replica_manager).is_some()
    }

    /// Returns the replicas that are damaged or being repaired.
    #[must_use]
    pub fn damaged_replicas(&self) -> Vec<(types::TopicPartition, ReplicaDamage)> {
        self.broker.replica_manager.partitions.damaged_replicas()
    }

    /// Compacts one log in a log directory. Returns false if none needs compaction.
    pub fn compact_one_log(&mut self, dir: usize) -> bool {
        cleaner::clean_dirtiest_log(
            &self.broker.replica_manager,
            dir,
            cleaner::CleanerThreadControl {
                sleep: &|_| true,
                set_idle_priority: &|_| (),
            },
        )
    }

    /// Runs the next step of one replica move between log directories. Returns false if there is nothing to do.
    pub fn move_replicas(&mut self) -> bool {
        self.broker
            .replica_manager
            .partitions
            .run_move_step(&self.broker.replica_manager)
    }

    /// Runs one iteration of the coordinators, including the loads that are due, and returns when the next is due.
    pub fn step_coordinators(&mut self) -> Option<MonotonicTime> {
        let next = self.step_coordinator_thread();
        if self.load_coordinator_shards() {
            self.step_coordinator_thread()
        } else {
            next
        }
    }

    /// Runs one iteration of the coordinator thread, which only queues shards for loading, and returns when the next is
    /// due.
    pub fn step_coordinator_thread(&mut self) -> Option<MonotonicTime> {
        self.broker.coordinators.run_once()
    }

    /// Loads the queued coordinator shards. Returns false if there was none.
    pub fn load_coordinator_shards(&mut self) -> bool {
        let coordinators = &self.broker.coordinators;

        let mut has_loaded = false;
        while coordinators.groups.load_next_shard()
            || coordinators.transactions.load_next_shard()
            || coordinators.share_states.load_next_shard()
        {
            has_loaded = true;
        }
        has_loaded
    }

    /// Renders the `/metrics` page.
    pub fn scrape_metrics(&self) -> impl Future<Output = String> + use<> {
        let broker = Arc::clone(&self.broker);
        async move { super::metrics_scrape::render_all(&broker, &[]).await }
    }

    /// Starts the task that samples consumer lag. It stops when the returned sender is dropped.
    #[must_use]
    pub fn start_lag_sampler(&self) -> tokio::sync::oneshot::Sender<()> {
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let coordinators = Arc::clone(&self.broker.coordinators);
        self.tasks
            .spawn(coordinator_runtime::lag::run(coordinators, stopped));
        stop
    }

    /// Starts the backup coordinator. Does nothing if the node has no tiered storage.
    pub fn start_backups(&self, environment: &NodeEnvironment) {
        let Some(remote_logs) = self.broker.remote_log_manager.clone() else {
            return;
        };
        let Some(deps) = &environment.tiered_storage else {
            return;
        };

        // On a shared connection, each fetch of a backup would wait behind a long poll for remote log metadata.
        let own_pool = deps.transport.new_connection_pool(1);
        let cluster = LocalClusterAccess {
            bootstrap: client_address(&self.addresses),
            security: None,
            transport: Some(own_pool.unwrap_or_else(|| Arc::clone(&deps.transport))),
        };

        let _tasks = self.tasks.set.borrow().enter();
        tiers::start_backups(Arc::clone(&self.broker.context), remote_logs, cluster);
    }

    /// Performs one pending read of data that is not in the page cache. Returns false if there is none.
    pub fn run_cold_read(&mut self) -> bool {
        self.broker.replica_manager.prefetcher.read_next_range()
    }

    /// Returns the remote segments that this node knows about.
    #[must_use]
    pub fn remote_segments(
        &self,
    ) -> Vec<(remote_log::RemoteTopicPartition, remote_log::RemoteSegment)> {
        self.broker
            .remote_log_manager
            .as_ref()
            .map(|remote_logs| remote_logs.all_segments())
            .unwrap_or_default()
    }

    /// Returns the reason the node has failed, if it has.
    #[must_use]
    pub fn failure_reason(&self) -> Option<String> {
        failure_reason(&self.broker)
    }

    /// Returns the reason the node has halted, or `None` if it has not. Tokio catches panics in tasks, so this method
    /// is the only way for the caller to learn of such a panic.
    #[must_use]
    pub fn halt_reason(&self) -> Option<String> {
        self.broker.context.halt.reason()
    }

    /// Returns the node's partitions, sorted by topic ID and index.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionView> {
        self.broker.replica_manager.partitions.snapshots()
    }

    /// Returns the node's replica of a partition.
    #[must_use]
    pub fn partition(&self, topic_id: Uuid, index: i32) -> Option<Arc<Partition>> {
        self.broker.replica_manager.partitions.get(topic_id, index)
    }

    /// Starts shutdown by stopping the coordinators, which releases members waiting for a rebalance.
    pub fn prepare_stop(&mut self) {
        self.broker.context.ready.store(false, Ordering::Release);
        self.broker.coordinators.groups.shut_down();
        self.broker.coordinators.transactions.shut_down();
        self.broker.coordinators.share_states.shut_down();
    }

    /// Stops the node cleanly. All connections must be closed first.
    ///
    /// # Errors
    /// Returns the first disk error. The next start then runs recovery.
    pub fn stop(mut self) -> Result<(), StartError> {
        if self.broker.context.quorum.is_sole_voter() && self.broker.context.quorum.is_active() {
            request_fencing(&self.broker)?;
        }

        for handle in self.broker.replica_manager.log_dirs.iter() {
            handle.committer.close();
        }
        for committer in 0..self.committers() {
            while self.begin_commit(committer) {
                self.sync_commit(committer);
                self.finish_commit(committer);
            }
        }

        self.publish_metadata();
        close_logs_cleanly(&self.broker)
    }
}

/// Returns the address of the first client listener, or an empty string if the node is not a broker.
fn client_address(addresses: &BoundListeners) -> String {
    let for_clients = addresses
        .iter()
        .find(|(listener, _)| !listener.is_controller);
    for_clients
        .map(|(_, address)| address.to_string())
        .unwrap_or_default()
}

impl Drop for SteppedNode {
    /// Abandons the log directories without a clean shutdown, which simulates a crash.
    fn drop(&mut self) {
        self.broker
            .replica_manager
            .log_dirs
            .iter()
            .for_each(LogDirHandle::release_without_flush);
    }
}

impl SteppedConnection {
    /// Passes one frame to the node, without its size prefix.
    pub fn send_frame(&mut self, frame: &[u8]) -> Reply {
        let _tasks = self.tasks.set.borrow().enter();
        self.service.call(&mut self.cx, frame)
    }

    /// Simulates a client that pipelines requests. While `is_followed` is true, the node handles each request as if the
    /// next one had already started to arrive.
    pub fn set_pipelined(&mut self, is_followed: bool) {
        self.cx.has_next_frame = is_followed;
    }

    /// Polls a response on this connection. Polling may spawn tasks on the node.
    pub fn poll_response<T>(
        &self,
        mut reply: Pin<&mut (dyn Future<Output = T> + '_)>,
        cx: &mut Context<'_>,
    ) -> Poll<T> {
        let _tasks = self.tasks.set.borrow().enter();
        reply.as_mut().poll(cx)
    }

    /// Returns a future that loads a file range from disk so that it can be sent, or `None` if the range is already in
    /// memory.
    #[must_use]
    pub fn prefetch_for_send(
        &self,
        file: &Arc<dyn SendFile>,
        position: u64,
        len: usize,
    ) -> Option<PrefetchFuture> {
        self.service.prefetch(file, position, len)
    }
}
