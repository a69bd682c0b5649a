//! Starting and stopping a node.

mod auto_balancing;
mod background_requests;
mod broker_liveness;
mod build;
mod clock_checks;
mod connection_limits;
mod dirs;
mod disk_reports;
mod disk_stalls;
pub(crate) mod environment;
mod group_availability;
mod heartbeat;
mod housekeeping;
mod interval;
mod lifecycle;
mod metrics_http;
mod metrics_scrape;
mod on_demand_threads;
mod pending_listeners;
mod service_host;
mod start_error;
mod startup_checks;
mod state;
mod stepped_node;
mod stop_signal;
mod threads;
mod unclean_recovery;
mod worker_pools;

use crate::node::dirs::all_log_dirs_failed_error;
use crate::node::interval::SHORT_TICK_INTERVAL;
use crate::node::lifecycle::{HEARTBEAT_VERSION, RegistrationRequests};
use crate::node::metrics_http::MonitoredNode;
use crate::node::on_demand_threads::join_thread;
use apis::Broker;
use apis::api::liveness;
use apis::request::schemas::RecordSchemas;
use build::{BoundListeners, build_node};
use config::{NodeConfig, keys};
use log_dirs::{LogDirHandle, RecoveryProgress};
use network::{ClientSecurity, ConnectionQuotas, ShutdownTrigger};
use on_demand_threads::OnDemandThread;
use partition::flush::{flush_logs_for_shutdown, write_offset_checkpoint};
use partition_log::{CleanShutdownMarker, checkpoint_name};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use stop_signal::StopSignal;
use telemetry::{HardLimit, ServiceStatus};
use tokio::sync::oneshot;
use types::{MonotonicTime, NodeId};

pub use environment::{NetworkMode, NodeEnvironment, SequentialExecutor, TieredStorageDeps};
use node_context::lifecycle_stage;
pub use service_host::ServiceHost;
pub use start_error::StartError;
pub use startup_checks::{check_settings, check_storage};
pub use stepped_node::{SteppedConnection, SteppedNode};

/// How long a stopping node waits for in-flight responses.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How long a stopping node waits for other nodes to take over its partitions and the quorum leadership.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long controlled shutdown waits while there is no active controller. It is shorter than the normal timeout,
/// because the other nodes may be stopping too.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// A running node.
pub struct Node {
    broker: Arc<Broker>,
    bound_addrs: Vec<(String, SocketAddr)>,
    connection_quotas: Arc<ConnectionQuotas>,
    monitored_node: Arc<MonitoredNode>,
    metrics_server: Option<http_server::RunningService>,
    shutdown_trigger: Option<ShutdownTrigger>,
    event_loops: Vec<JoinHandle<()>>,
    committers: Vec<JoinHandle<()>>,
    /// The further disk sync threads of each log directory.
    on_demand_committers: Vec<Arc<OnDemandThread>>,
    flushers: Vec<JoinHandle<()>>,
    housekeeping_threads: Vec<JoinHandle<()>>,
    /// The scrubber and the thread that removes deleted files.
    on_demand_threads: Vec<Arc<OnDemandThread>>,
    coordinators: Option<JoinHandle<()>>,
    publisher_thread: Option<JoinHandle<()>>,
    /// The Raft and replication threads. They run only if there may be other nodes.
    cluster: Vec<JoinHandle<()>>,
    replication_shutdown: Option<oneshot::Sender<()>>,
    /// The tiered storage threads, each with its shutdown signal.
    tiering_threads: Vec<(oneshot::Sender<()>, JoinHandle<()>)>,
    /// The threads of the lag sampler and of mirroring, each with its shutdown signal.
    on_demand_event_loops: Vec<(oneshot::Sender<()>, Arc<OnDemandThread>)>,
    stop_signal: Arc<StopSignal>,
}

impl Node {
    /// Starts a node on formatted log directories. If it is the quorum's only voter, it is registered, unfenced and
    /// serving when this returns. Otherwise it completes those steps once it reaches a majority of the voters: see
    /// [`Node::is_ready`].
    ///
    /// # Errors
    /// See [`StartError`]. Anything already started is stopped again.
    pub fn start(config: NodeConfig, environment: NodeEnvironment) -> Result<Node, StartError> {
        node_context::count_panics();

        let started = environment.clock.monotonic();
        let progress = Arc::new(RecoveryProgress::new(
            Arc::clone(&environment.clock),
            Arc::default(),
        ));

        // Start this before the logs are opened, so that it can report the progress of their recovery.
        let monitored_node = Arc::new(MonitoredNode::new(Arc::clone(&progress)));
        let metrics_server = metrics_http::start_metrics_listener(
            &config.metrics_listen,
            Arc::clone(&monitored_node),
        )?;

        let unstarted = build_node(config, &environment, &progress)?;
        let is_cluster = unstarted.is_cluster;
        monitored_node
            .broker
            .get_or_init(|| Arc::clone(&unstarted.broker));

        let mut node = Node::without_threads(
            unstarted.broker,
            unstarted.addresses,
            unstarted.connection_quotas,
            monitored_node,
            metrics_server,
        );
        node.start_threads(unstarted.sockets, unstarted.registration, is_cluster)?;

        // Return unused memory to the operating system, because startup allocates a lot that is not needed afterward.
        (environment.release_memory)(true);

        // The quorum's only voter was registered and unfenced while it was built.
        if !is_cluster {
            node.broker.context.ready.store(true, Ordering::Release);

            if let Some(reason) =
                group_availability::groups_unavailable_reason(&node.broker.context)
            {
                tracing::warn!("{reason}");
            }
        }

        let context = &node.broker.context;
        let elapsed = context.clock.monotonic().since(started);
        let startup_us = i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX);
        context.metrics.startup_us.set(startup_us);

        Ok(node)
    }

    fn without_threads(
        broker: Arc<Broker>,
        addresses: BoundListeners,
        connection_quotas: Arc<ConnectionQuotas>,
        monitored_node: Arc<MonitoredNode>,
        metrics_server: Option<http_server::RunningService>,
    ) -> Node {
        Node {
            broker,
            bound_addrs: addresses
                .into_iter()
                .map(|(listener, address)| (listener.name, address))
                .collect(),
            connection_quotas,
            monitored_node,
            metrics_server,
            shutdown_trigger: None,
            event_loops: Vec::new(),
            committers: Vec::new(),
            on_demand_committers: Vec::new(),
            flushers: Vec::new(),
            housekeeping_threads: Vec::new(),
            on_demand_threads: Vec::new(),
            coordinators: None,
            publisher_thread: None,
            cluster: Vec::new(),
            replication_shutdown: None,
            tiering_threads: Vec::new(),
            on_demand_event_loops: Vec::new(),
            stop_signal: Arc::default(),
        }
    }

    /// Starts the node's threads, and prepares those that start on demand.
    fn start_threads(
        &mut self,
        sockets: Vec<network::Listener>,
        registration: RegistrationRequests,
        is_cluster: bool,
    ) -> Result<(), StartError> {
        self.start_committers().map_err(StartError::Threads)?;
        self.start_publisher().map_err(StartError::Threads)?;
        self.start_worker_pools();

        self.start_credential_refresh()
            .map_err(StartError::Threads)?;
        let listeners = self.start_network(sockets)?;

        // Start the Raft and replication threads if there may be other nodes. That includes the case where this node is
        // the only voter but has a controller listener, through which other brokers can join.
        if is_cluster || !self.broker.context.controllers.is_empty() {
            self.start_quorum(is_cluster)?;
            self.start_replicas().map_err(StartError::Threads)?;
        }

        // The housekeeping thread starts the on-demand threads, so they must be registered before it starts.
        self.register_on_demand_threads();
        self.register_lag_sampler_thread();
        self.register_mirror_threads();
        self.start_housekeeping().map_err(StartError::Threads)?;

        self.start_heartbeat(registration, listeners)
            .map_err(StartError::Threads)?;
        self.start_coordinators().map_err(StartError::Threads)?;
        self.start_tiered_storage()
    }

    /// Returns the bound address of the first client listener. For a controller-only node, returns that of a controller
    /// listener.
    ///
    /// # Panics
    /// Never, because a node without a listener does not start.
    #[must_use]
    pub fn bound_addr(&self) -> SocketAddr {
        let config = &self.broker.context.config;
        for (name, address) in &self.bound_addrs {
            if let Some(listener) = config.listener(name)
                && !listener.is_controller
            {
                return *address;
            }
        }

        let (_, address) = self
            .bound_addrs
            .first()
            .expect("a node should have a listener");
        *address
    }

    /// Returns the address and security settings for clients that run inside this process. Such clients connect to the
    /// inter-broker listener and authenticate as a broker.
    ///
    /// # Errors
    /// Fails if the config does not let the node authenticate to itself.
    pub fn internal_client_config(
        &self,
    ) -> Result<(String, Option<Arc<ClientSecurity>>), StartError> {
        let security = self
            .broker
            .authentication
            .internal_client_security()
            .map_err(|error| StartError::Configuration(error.into()))?;

        let listener = &self.broker.context.inter_broker_listener;
        let address = self.service_host().listener_address(listener);
        Ok((address, security))
    }

    /// Returns a handle to this node for the supervisor of its child processes, which run services such as the schema
    /// registry.
    #[must_use]
    pub fn service_host(&self) -> ServiceHost {
        ServiceHost {
            broker: Arc::clone(&self.broker),
            bound_addrs: self.bound_addrs.clone(),
        }
    }

    /// Adds the status of a child process, such as the one that runs the schema registry, to this node's health report
    /// and metrics.
    pub fn report_service(&self, status: Box<dyn Fn() -> ServiceStatus + Send + Sync>) {
        self.monitored_node.services.lock().push(status);
    }

    /// Sets the schema source for record validation. Until it is set, nothing can be written to topics that require
    /// schemas. Only the first call has an effect.
    pub fn set_schema_source(&self, schemas: Arc<dyn RecordSchemas>) {
        self.broker.schemas.get_or_init(|| schemas);
    }

    /// Sets the URL of the SQL server that this node advertises to clients. Only the first call has an effect.
    pub fn advertise_sql_server(&self, url: String) {
        self.broker.sql_server_url.get_or_init(|| url);
    }

    /// Returns the address of the metrics and health endpoint, if it is enabled.
    #[must_use]
    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.metrics_server
            .as_ref()
            .map(http_server::RunningService::address)
    }

    /// Returns the node's subsystems, so that tests can inspect them.
    #[doc(hidden)]
    #[must_use]
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Returns the connection counts and limits that the node's listeners share.
    #[must_use]
    pub fn connection_quotas(&self) -> &ConnectionQuotas {
        &self.connection_quotas
    }

    /// Returns whether clients are served.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.broker.context.is_ready()
    }

    /// Returns the reason the node cannot continue, if any: it has halted, its metadata log failed, or every log
    /// directory failed.
    #[must_use]
    pub fn failure_reason(&self) -> Option<String> {
        failure_reason(&self.broker)
    }

    /// Returns whether the node has halted, because a critical component panicked or the controllers permanently
    /// rejected the node.
    /// If so, exit the process without stopping or dropping the node. Stopping could hang, because other threads may be
    /// waiting for the thread that panicked.
    #[must_use]
    pub fn has_halted(&self) -> bool {
        self.broker.context.halt.reason().is_some()
    }

    /// Returns whether the node has halted because another process took over its broker ID. It must then not be
    /// restarted automatically, because the new process could take the ID back.
    #[must_use]
    pub fn was_replaced(&self) -> bool {
        self.broker.context.halt.is_replaced()
    }

    /// Stops the node cleanly: in-flight responses are sent, the broker is fenced and logs are closed, so the next
    /// startup needs no recovery.
    ///
    /// # Errors
    /// Returns the first disk error. The next startup then runs recovery.
    pub fn shutdown(mut self) -> Result<(), StartError> {
        let context = &self.broker.context;
        let is_single_node = context.quorum.is_sole_voter();
        let has_other_nodes = !is_single_node || liveness::has_other_brokers(&self.broker);
        if has_other_nodes && context.config.get(keys::CONTROLLED_SHUTDOWN_ENABLE) {
            self.controlled_shutdown();
        }

        context.ready.store(false, Ordering::Release);
        self.stop_threads();

        // Skip fencing if the quorum's only voter is stopped before it was elected, because there is then no active
        // controller to notify.
        if is_single_node && self.broker.context.quorum.is_active() {
            request_fencing(&self.broker)?;
        }

        self.stop_disk_threads();
        close_logs_cleanly(&self.broker)
    }

    /// Keeps serving until other nodes have taken over this node's partitions and quorum leadership, or until a
    /// timeout.
    fn controlled_shutdown(&self) {
        let context = &self.broker.context;
        let started = context.clock.monotonic();

        let previous_stage = context
            .lifecycle_stage
            .swap(lifecycle_stage::CONTROLLED_SHUTDOWN, Ordering::AcqRel);
        if previous_stage == lifecycle_stage::SERVING && context.config.roles.broker {
            self.wait_for_shutdown_approval(started);
        }

        if can_transfer_leadership(&self.broker) {
            context.quorum.resign();
            self.wait_until(started, || context.quorum.status().leader != NodeId::NONE);
        }
    }

    /// Waits until the controller approves the controlled shutdown that began at `started`, or records a timeout.
    fn wait_for_shutdown_approval(&self, started: MonotonicTime) {
        let context = &self.broker.context;
        let is_approved = || {
            context.lifecycle_stage.load(Ordering::Acquire) == lifecycle_stage::SHUTDOWN_APPROVED
        };

        self.wait_until(started, is_approved);
        if is_approved() {
            return;
        }

        // The wait ends sooner if the quorum has no leader, which is normal when a whole cluster stops.
        if context.clock.monotonic().since(started) >= CONTROLLED_SHUTDOWN_TIMEOUT {
            context
                .metrics
                .limits
                .record(HardLimit::ControlledShutdown, 1);
        }
    }

    /// Polls `is_done` until it returns true, or until the controlled shutdown that began at `started` times out.
    fn wait_until(&self, started: MonotonicTime, is_done: impl Fn() -> bool) {
        let context = &self.broker.context;

        while !is_done() {
            let timeout = if context.quorum.status().leader == NodeId::NONE {
                ELECTION_MAX
            } else {
                CONTROLLED_SHUTDOWN_TIMEOUT
            };
            if context.clock.monotonic().since(started) >= timeout {
                return;
            }

            self.stop_signal.sleep(SHORT_TICK_INTERVAL);
        }
    }

    /// Stops the threads that do disk I/O, in dependency order:
    ///
    /// 1. The background flush threads (`Flusher`) stop first, because they rely on the disk sync threads to report
    ///    their failures.
    /// 2. The disk sync threads (`Committer`) stop next.
    /// 3. The metadata publisher stops last, because it publishes the records that the disk sync threads have synced.
    fn stop_disk_threads(&mut self) {
        let log_dirs = &self.broker.replica_manager.log_dirs;

        for handle in log_dirs.iter() {
            handle.flusher.close();
        }
        self.flushers.drain(..).for_each(join_thread);

        for handle in log_dirs.iter() {
            handle.committer.close();
        }
        self.committers.drain(..).for_each(join_thread);
        for thread in self.on_demand_committers.drain(..) {
            thread.join();
        }

        self.broker.context.quorum.close_publisher();
        if let Some(thread) = self.publisher_thread.take() {
            join_thread(thread);
        }
    }

    /// Stops all threads except those of [`Node::stop_disk_threads`].
    fn stop_threads(&mut self) {
        // End the heartbeats first. The controller fences a broker whose listener closes, and each later heartbeat
        // would unfence it again and make it a leader that nobody can reach.
        let stage = &self.broker.context.lifecycle_stage;
        stage.store(lifecycle_stage::STOPPING, Ordering::Release);

        // Stop the consumer lag sampler first, so that it can write its last samples while partitions still accept
        // records.
        for (stop_sender, thread) in self.on_demand_event_loops.drain(..) {
            drop(stop_sender);
            thread.join();
        }

        // Any upload in progress is abandoned. The partial segment that it leaves in tiered storage is found after the
        // next startup.
        for (stop_sender, thread) in self.tiering_threads.drain(..) {
            drop(stop_sender);
            join_thread(thread);
        }

        // Tell members that are waiting for a rebalance to find another coordinator, so that their pending requests do
        // not keep connections open.
        self.stop_coordinators();
        if let Some(trigger) = self.shutdown_trigger.take() {
            trigger.start(SHUTDOWN_GRACE_PERIOD);
            self.event_loops.drain(..).for_each(join_thread);
        }

        drop(self.replication_shutdown.take());
        self.broker.context.quorum.stop_event_loop();
        self.cluster.drain(..).for_each(join_thread);

        self.broker.replica_manager.prefetcher.close();
        drop(self.metrics_server.take());

        self.stop_signal.stop();
        self.housekeeping_threads.drain(..).for_each(join_thread);
        for thread in self.on_demand_threads.drain(..) {
            thread.join();
        }
        self.stop_cleaners();

        // `true` also writes the repeat counts whose deduplication window has not ended.
        let log_dirs = &self.broker.replica_manager.log_dirs;
        self.broker.authorization.audit.flush(true, log_dirs);
    }

    /// Fails the coordinators' pending requests, and waits for the coordinator thread and the loader threads.
    fn stop_coordinators(&mut self) {
        let coordinators = &self.broker.coordinators;
        coordinators.groups.shut_down();
        coordinators.transactions.shut_down();
        coordinators.share_states.shut_down();

        coordinators.waker.close();
        if let Some(thread) = self.coordinators.take() {
            join_thread(thread);
        }
        self.stop_loaders();
    }
}

impl Drop for Node {
    /// Stops the node's threads. If [`Node::shutdown`] was not called, the data on disk is left as it would be after a
    /// crash.
    fn drop(&mut self) {
        self.stop_threads();
        self.stop_disk_threads();

        // If startup failed partway, the disk sync threads of some log directories never started. Drop their queued
        // syncs and release the directories, so that nothing keeps waiting for those syncs.
        for handle in self.broker.replica_manager.log_dirs.iter() {
            handle.release_without_flush();
        }
    }
}

/// Returns whether this node leads the quorum and another voter could take over.
fn can_transfer_leadership(broker: &Broker) -> bool {
    broker.context.quorum.is_active() && !broker.context.quorum.is_sole_voter()
}

/// Returns the reason a node cannot continue, if any.
fn failure_reason(broker: &Broker) -> Option<String> {
    if let Some(error) = broker.context.quorum.log_failure() {
        return Some(format!("the metadata log failed: {error}"));
    }
    if let Some(reason) = broker.context.halt.reason() {
        return Some(reason);
    }

    all_log_dirs_failed_error(&broker.context.config, &broker.replica_manager.log_dirs)
}

/// Tells the controller that the broker is shutting down, so that no more requests are routed to it.
fn request_fencing(broker: &Broker) -> Result<(), StartError> {
    if !broker.context.config.roles.broker {
        return Ok(());
    }

    let request = BrokerHeartbeatRequest {
        want_shut_down: true,
        ..broker.replica_manager.build_heartbeat_request(&[])
    };
    broker
        .context
        .controller
        .submit_and_sync(HEARTBEAT_VERSION, &request)?;
    Ok(())
}

/// Closes the logs and marks the shutdown as clean. Nothing else is running in the node at this point.
fn close_logs_cleanly(broker: &Arc<Broker>) -> Result<(), StartError> {
    if let Some(reason) = broker.context.halt.reason() {
        return Err(StartError::Halted(reason));
    }

    let manager = &broker.replica_manager;
    let mut result = Ok(());
    let mut closed_dirs = Vec::new();
    for (dir_index, handle) in manager.log_dirs.iter().enumerate() {
        // Leave a failed directory untouched: the next startup needs its contents.
        if handle.is_offline() {
            continue;
        }

        match close_logs(broker, dir_index, handle) {
            Ok(()) => closed_dirs.push((dir_index, handle)),
            Err(error) => {
                tracing::error!(dir = %handle.dir.path().display(), %error, "failed to close the logs; the next start will recover them");
                result = result.and(Err(error));
            }
        }
    }
    broker.context.quorum.close()?;

    let broker_epoch = broker.context.epoch.load(Ordering::Acquire);
    for (dir_index, handle) in closed_dirs {
        let has_failed = handle.is_offline() || handle.wal.check_not_failed().is_err();
        // A log that still needs crash recovery, because it could not be opened, must not be marked as cleanly closed.
        if !has_failed && !manager.partitions.has_unrecovered_log(dir_index) {
            mark_clean_shutdown(broker, dir_index, CleanShutdownMarker { broker_epoch })?;
        }
    }

    // The first error is returned only now, so that one failed directory does not cost the others a recovery.
    Ok(result?)
}

/// Closes all logs of one log directory with a single sync. Then deletes the directory's write-ahead file.
fn close_logs(
    broker: &Broker,
    dir_index: usize,
    handle: &LogDirHandle,
) -> Result<(), partition_log::DiskError> {
    flush_logs_for_shutdown(&broker.replica_manager, dir_index)?;
    handle.wal.remove()
}

/// Writes a log directory's final checkpoints, and then the marker that lets the next startup skip recovery.
fn mark_clean_shutdown(
    broker: &Broker,
    dir_index: usize,
    marker: CleanShutdownMarker,
) -> Result<(), StartError> {
    let dir = &broker.replica_manager.log_dirs[dir_index].dir;

    for name in [
        checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
        checkpoint_name::HIGH_WATERMARK,
        checkpoint_name::LOG_START,
    ] {
        write_offset_checkpoint(&broker.replica_manager, dir_index, name)?;
    }
    broker.context.quorum.checkpoint_position(dir.path())?;

    dir.mark_clean_shutdown(marker)?;
    Ok(())
}
