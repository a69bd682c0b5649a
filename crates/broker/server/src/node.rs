//! Starting and stopping a node.

mod auto_balancing;
mod background_requests;
mod broker_liveness;
mod build;
mod dirs;
mod disk_reports;
mod disk_stalls;
pub(crate) mod environment;
mod heartbeat;
mod housekeeping;
mod interval;
mod lifecycle;
mod metrics_http;
mod metrics_scrape;
mod on_demand_threads;
mod pending_listeners;
mod service_host;
mod state;
mod stepped_node;
pub(crate) mod thread_priority;
mod threads;
mod unclean_recovery;
mod worker_pools;

use crate::node::lifecycle::HEARTBEAT_VERSION;
use crate::node::metrics_http::MonitoredNode;
use apis::Broker;
use apis::request::liveness;
use apis::request::schemas::RecordSchemas;
use build::{UnstartedNode, build_node};
use config::NodeConfig;
use log_dirs::{LogDirHandle, RecoveryProgress};
use network::{ClientSecurity, ConnectionQuotas, ShutdownTrigger};
use on_demand_threads::OnDemandThread;
use parking_lot::{Condvar, Mutex};
use partition::flush::{flush_logs_for_shutdown, write_offset_checkpoint};
use partition_log::{CleanShutdownMarker, LogError, checkpoint_name};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use telemetry::{HardLimit, ServiceStatus};
use threads::SHORT_TICK_INTERVAL;
use tokio::sync::oneshot;
use types::{ApiError, NodeId};

pub use environment::{NetworkMode, NodeEnvironment, SequentialExecutor, TieredStorageDeps};
use node_context::lifecycle_stage;
pub use service_host::ServiceHost;
pub use stepped_node::{SteppedConnection, SteppedNode};

/// How long a stopping node waits for in-flight responses.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How long a stopping node waits for other nodes to take over its partitions and the quorum leadership.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long controlled shutdown waits while there is no active controller. It is shorter than the normal timeout,
/// because the other nodes may be stopping too.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// The reason a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log directory or its contents could not be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The controller rejected this broker.
    #[error("the controller rejected this broker: {0}")]
    Rejected(#[from] ApiError),
    /// A listener could not be bound.
    #[error("failed to bind listener {listener} to {address}: {source}")]
    Bind {
        /// The listener's name.
        listener: String,
        /// The address to bind.
        address: String,
        /// The operating system error.
        source: std::io::Error,
    },
    /// A thread or an event loop could not be created.
    #[error("failed to start the node's threads: {0}")]
    Threads(std::io::Error),
    /// The log directories are inconsistent with each other or with the configuration.
    #[error("{0}")]
    Configuration(String),
    /// The node has halted after a fatal error, so its logs are not marked as cleanly shut down.
    #[error("{0}")]
    Halted(String),
}

impl From<partition_log::DiskError> for StartError {
    fn from(error: partition_log::DiskError) -> Self {
        StartError::Log(error.into())
    }
}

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
    stop_signal: Arc<(Mutex<bool>, Condvar)>,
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
        let monitored_node = Arc::new(MonitoredNode::new(Arc::clone(&progress)));
        let metrics_server = metrics_http::start_metrics_listener(
            &config.metrics_listen,
            Arc::clone(&monitored_node),
        )?;
        let UnstartedNode {
            broker,
            addresses,
            sockets,
            connection_quotas,
            registration,
            is_cluster,
        } = build_node(config, &environment, &progress)?;
        monitored_node.broker.get_or_init(|| Arc::clone(&broker));
        let mut node = Node {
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
            stop_signal: Arc::new((Mutex::new(false), Condvar::new())),
        };
        node.start_committers().map_err(StartError::Threads)?;
        node.start_publisher().map_err(StartError::Threads)?;
        node.start_worker_pools();
        node.start_credential_refresh()
            .map_err(StartError::Threads)?;
        let listeners = node.start_network(sockets)?;
        // Start the Raft and replication threads if there may be other nodes. That includes the case where this node is
        // the only voter but has a controller listener, through which other brokers can join.
        if is_cluster || !node.broker.context.controllers.is_empty() {
            node.start_quorum(is_cluster)?;
            node.start_replicas().map_err(StartError::Threads)?;
        }
        node.register_on_demand_threads();
        node.register_lag_sampler_thread();
        node.register_mirror_threads();
        node.start_housekeeping().map_err(StartError::Threads)?;
        node.start_heartbeat(registration, listeners)
            .map_err(StartError::Threads)?;
        node.start_coordinators().map_err(StartError::Threads)?;
        node.start_tiered_storage()?;
        // Return unused memory to the operating system, because startup allocates a lot that is not needed afterward.
        (environment.release_memory)(true);
        if !is_cluster {
            node.broker.context.ready.store(true, Ordering::Release);
        }
        let elapsed = node.broker.context.clock.monotonic().since(started);
        node.broker
            .context
            .metrics
            .startup_us
            .set(i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX));
        Ok(node)
    }

    /// Returns the bound address of the first client listener. For a controller-only node, returns that of a controller
    /// listener.
    ///
    /// # Panics
    /// Never, because a node without a listener does not start.
    #[must_use]
    pub fn bound_addr(&self) -> SocketAddr {
        let is_client = |name: &str| {
            self.broker
                .context
                .config
                .listener(name)
                .is_some_and(|listener| !listener.is_controller)
        };
        let found = self
            .bound_addrs
            .iter()
            .find(|(name, _)| is_client(name))
            .or(self.bound_addrs.first());
        found.expect("a node should have a listener").1
    }

    /// Returns the address and security settings for clients that run inside this process. Such clients connect to the
    /// inter-broker listener and authenticate as a broker.
    ///
    /// # Errors
    /// Fails if the config does not let the node authenticate to itself.
    pub fn internal_client_config(
        &self,
    ) -> Result<(String, Option<Arc<ClientSecurity>>), StartError> {
        let security = self.broker.authentication.internal_client_security();
        let address = self
            .service_host()
            .listener_address(&self.broker.context.inter_broker_listener);
        Ok((
            address,
            security.map_err(|error| StartError::Configuration(error.into()))?,
        ))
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
        let is_single_node = self.broker.context.quorum.is_sole_voter();
        let has_others = !is_single_node || liveness::has_other_brokers(&self.broker);
        if has_others
            && self
                .broker
                .context
                .config
                .value("controlled.shutdown.enable")
                == Some("true")
        {
            self.controlled_shutdown();
        }
        self.broker.context.ready.store(false, Ordering::Release);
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
        let broker = &self.broker;
        let started = broker.context.clock.monotonic();
        let has_time = || {
            let time = if broker.context.quorum.status().leader == NodeId::NONE {
                ELECTION_MAX
            } else {
                CONTROLLED_SHUTDOWN_TIMEOUT
            };
            broker.context.clock.monotonic().since(started) < time
        };
        let waits = |is_done: &dyn Fn() -> bool| {
            while !is_done() && has_time() {
                let _timed_out = self
                    .stop_signal
                    .1
                    .wait_for(&mut self.stop_signal.0.lock(), SHORT_TICK_INTERVAL);
            }
        };
        let is_serving = broker
            .context
            .lifecycle_stage
            .swap(lifecycle_stage::CONTROLLED_SHUTDOWN, Ordering::AcqRel)
            == lifecycle_stage::SERVING;
        if is_serving && broker.context.config.roles.broker {
            let is_approved = || {
                broker.context.lifecycle_stage.load(Ordering::Acquire)
                    == lifecycle_stage::SHUTDOWN_APPROVED
            };
            waits(&is_approved);
            // The wait ends sooner if the quorum has no leader, which is normal when a whole cluster stops.
            if !is_approved()
                && broker.context.clock.monotonic().since(started) >= CONTROLLED_SHUTDOWN_TIMEOUT
            {
                broker
                    .context
                    .metrics
                    .limits
                    .record(HardLimit::ControlledShutdown, 1);
            }
        }
        if can_transfer_leadership(broker) {
            broker.context.quorum.resign();
            waits(&|| broker.context.quorum.status().leader != NodeId::NONE);
        }
    }

    /// Stops the threads that do disk I/O, in dependency order:
    ///
    /// 1. The background flush threads (`Flusher`) stop first, because they rely on the disk sync threads to report
    ///    their failures.
    /// 2. The disk sync threads (`Committer`) stop next.
    /// 3. The metadata publisher stops last, because it publishes the records that the disk sync threads have synced.
    fn stop_disk_threads(&mut self) {
        self.broker
            .replica_manager
            .log_dirs
            .iter()
            .for_each(|handle| handle.flusher.close());
        self.flushers.drain(..).for_each(join_thread);
        self.broker
            .replica_manager
            .log_dirs
            .iter()
            .for_each(|handle| handle.committer.close());
        self.committers.drain(..).for_each(join_thread);
        self.on_demand_committers
            .drain(..)
            .for_each(|thread| thread.join());
        self.broker.context.quorum.close_publisher();
        self.publisher_thread
            .take()
            .into_iter()
            .for_each(join_thread);
    }

    fn stop_threads(&mut self) {
        // Stop the consumer lag sampler first, so that it can write its last samples while partitions still accept
        // records.
        for (end, thread) in self.on_demand_event_loops.drain(..) {
            drop(end);
            thread.join();
        }
        // Any upload in progress is abandoned. The partial segment that it leaves in tiered storage is found after the
        // next startup.
        for (end, thread) in self.tiering_threads.drain(..) {
            drop(end);
            join_thread(thread);
        }
        // Tell members that are waiting for a rebalance to find another coordinator, so that their pending requests do
        // not keep connections open.
        self.broker.coordinators.groups.shut_down();
        self.broker.coordinators.transactions.shut_down();
        self.broker.coordinators.share_states.shut_down();
        self.broker.coordinators.waker.close();
        self.coordinators.take().into_iter().for_each(join_thread);
        self.stop_loaders();
        if let Some(trigger) = self.shutdown_trigger.take() {
            trigger.start(SHUTDOWN_GRACE_PERIOD);
            self.event_loops.drain(..).for_each(join_thread);
        }
        drop(self.replication_shutdown.take());
        self.broker.context.quorum.stop_event_loop();
        self.cluster.drain(..).for_each(join_thread);
        self.broker.replica_manager.prefetcher.close();
        drop(self.metrics_server.take());
        *self.stop_signal.0.lock() = true;
        self.stop_signal.1.notify_all();
        self.housekeeping_threads.drain(..).for_each(join_thread);
        self.on_demand_threads
            .drain(..)
            .for_each(|task| task.join());
        self.stop_cleaners();
        self.broker
            .authorization
            .audit
            .flush(true, &self.broker.replica_manager.log_dirs);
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
        self.broker
            .replica_manager
            .log_dirs
            .iter()
            .for_each(LogDirHandle::release_without_flush);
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
    broker.context.halt.reason().or_else(|| {
        all_log_dirs_failed_error(&broker.context.config, &broker.replica_manager.log_dirs)
    })
}

/// Returns an error message if every directory in `log.dirs` has failed. A separate metadata log directory does not
/// count, because it cannot hold partitions.
fn all_log_dirs_failed_error(config: &NodeConfig, handles: &[LogDirHandle]) -> Option<String> {
    let mut for_logs = handles
        .iter()
        .filter(|handle| config.log_dirs.iter().any(|path| path == handle.dir.path()));
    for_logs
        .all(LogDirHandle::is_offline)
        .then(|| "all log directories have failed".to_owned())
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
    Ok(broker
        .context
        .controller
        .submit_and_sync(HEARTBEAT_VERSION, &request)
        .map(drop)?)
}

/// Closes the logs and marks the shutdown as clean. Nothing else is running in the node at this point.
fn close_logs_cleanly(broker: &Arc<Broker>) -> Result<(), StartError> {
    if let Some(reason) = broker.context.halt.reason() {
        return Err(StartError::Halted(reason));
    }
    let mut failed = None;
    let mut is_clean = Vec::new();
    for (at, handle) in broker.replica_manager.log_dirs.iter().enumerate() {
        // Leave a failed directory untouched: the next startup needs its contents.
        let closed = if handle.is_offline() {
            Ok(())
        } else {
            close_logs(broker, at, handle)
        };
        is_clean.push(closed.is_ok());
        if let Err(error) = closed {
            tracing::error!(dir = %handle.dir.path().display(), %error, "failed to close the logs; the next start will recover them");
            failed.get_or_insert(error);
        }
    }
    broker.context.quorum.close()?;
    let broker_epoch = broker.context.epoch.load(Ordering::Acquire);
    for (at, (handle, is_clean)) in broker
        .replica_manager
        .log_dirs
        .iter()
        .zip(is_clean)
        .enumerate()
    {
        // A log that still needs crash recovery, because it could not be opened, must not be marked as cleanly closed.
        if is_clean
            && !handle.is_offline()
            && handle.wal.check_not_failed().is_ok()
            && !broker.replica_manager.partitions.has_unrecovered_log(at)
        {
            for name in [
                checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
                checkpoint_name::HIGH_WATERMARK,
                checkpoint_name::LOG_START,
            ] {
                write_offset_checkpoint(&broker.replica_manager, at, name)?;
            }
            broker
                .context
                .quorum
                .checkpoint_position(handle.dir.path())?;
            handle
                .dir
                .mark_clean_shutdown(CleanShutdownMarker { broker_epoch })?;
        }
    }
    failed.map_or(Ok(()), |error| Err(error.into()))
}

/// Closes all logs of one log directory with a single sync. Then deletes the directory's write-ahead file.
fn close_logs(
    broker: &Broker,
    at: usize,
    handle: &LogDirHandle,
) -> Result<(), partition_log::DiskError> {
    flush_logs_for_shutdown(&broker.replica_manager, at)?;
    handle.wal.remove()
}

fn join_thread(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the node panicked");
    }
}
