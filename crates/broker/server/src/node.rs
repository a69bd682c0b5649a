//! Starting and stopping a node.

mod background;
mod build;
mod dirs;
pub(crate) mod environment;
mod errands;
mod heartbeat;
mod interval;
mod lifecycle;
mod metrics_http;
mod on_demand;
mod pending_listeners;
pub(crate) mod priority;
mod scrape;
mod services;
mod state;
mod stepped;
mod threads;
mod watches;

use crate::node::lifecycle::HEARTBEAT_VERSION;
use crate::node::metrics_http::MonitoredNode;
use apis::Broker;
use apis::request::liveness;
use apis::request::schemas::RecordSchemas;
use build::{UnstartedNode, build};
use config::NodeConfig;
use log_dirs::{LogDirHandle, RecoveryProgress};
use network::{ClientSecurity, ShutdownTrigger};
use on_demand::OnDemandThread;
use parking_lot::{Condvar, Mutex};
use partition::flush::{checkpoint, flush_logs};
use partition_log::{CleanShutdown, LogError, checkpoint_name};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use telemetry::ServiceStatus;
use threads::SHORT_TICK;
use tokio::sync::oneshot;
use types::{NodeId, Refusal};

pub use environment::{Environment, Network, SequentialExecutor, TieredStorageDeps};
use node_context::stage;
pub use services::ServiceHost;
pub use stepped::{SteppedConnection, SteppedNode};

/// How long a stopping node waits for in-flight responses.
const GRACE: Duration = Duration::from_secs(5);
/// How long a stopping node waits for other nodes to take over its partitions and the quorum leadership.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);
/// The shorter wait that applies while there is no active controller, since the other nodes may be stopping too.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// The reason a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log directory or its contents could not be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The controller rejected this broker.
    #[error("the controller rejected this broker: {0}")]
    Refused(#[from] Refusal),
    /// A listener could not be bound.
    #[error("listener {listener} cannot listen on {address}: {source}")]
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
    /// The node has halted, so its logs are not marked as cleanly shut down.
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
    bound: Vec<(String, SocketAddr)>,
    observed: Arc<MonitoredNode>,
    observation: Option<http_server::Service>,
    trigger: Option<ShutdownTrigger>,
    loops: Vec<JoinHandle<()>>,
    committers: Vec<JoinHandle<()>>,
    flushers: Vec<JoinHandle<()>>,
    housekeeping: Vec<JoinHandle<()>>,
    /// The log cleaners and the task that removes deleted files.
    chores: Vec<Arc<OnDemandThread>>,
    coordinators: Option<JoinHandle<()>>,
    publisher: Option<JoinHandle<()>>,
    /// The Raft and replication threads. They run only if there may be other nodes.
    cluster: Vec<JoinHandle<()>>,
    end_of_replicas: Option<oneshot::Sender<()>>,
    cold_readers: Vec<JoinHandle<()>>,
    /// The tiered storage threads, each with its shutdown signal.
    tiers: Vec<(oneshot::Sender<()>, JoinHandle<()>)>,
    /// The consumer lag sampler and its shutdown signal.
    lag: Option<(oneshot::Sender<()>, Arc<OnDemandThread>)>,
    stop: Arc<(Mutex<bool>, Condvar)>,
}

impl Node {
    /// Starts a node on formatted log directories. If it is the quorum's only voter, it is registered, unfenced and
    /// serving when this returns. Otherwise it completes those steps once it reaches a majority of the voters: see
    /// [`Node::is_ready`].
    ///
    /// # Errors
    /// See [`StartError`]. Anything already started is stopped again.
    pub fn start(config: NodeConfig, environment: Environment) -> Result<Node, StartError> {
        let started = environment.clock.monotonic();
        let progress = Arc::new(RecoveryProgress::new(Arc::clone(&environment.clock), Arc::default()));
        let observed = Arc::new(MonitoredNode::new(Arc::clone(&progress)));
        let observation = metrics_http::start(&config.metrics_listen, Arc::clone(&observed))?;
        let UnstartedNode { broker, addresses, sockets, registration, is_cluster } =
            build(config, &environment, &progress)?;
        observed.broker.get_or_init(|| Arc::clone(&broker));
        let mut node = Node {
            broker,
            bound: addresses.into_iter().map(|(listener, address)| (listener.name, address)).collect(),
            observed,
            observation,
            trigger: None,
            loops: Vec::new(),
            committers: Vec::new(),
            flushers: Vec::new(),
            housekeeping: Vec::new(),
            chores: Vec::new(),
            coordinators: None,
            publisher: None,
            cluster: Vec::new(),
            end_of_replicas: None,
            cold_readers: Vec::new(),
            tiers: Vec::new(),
            lag: None,
            stop: Arc::new((Mutex::new(false), Condvar::new())),
        };
        node.start_committers().map_err(StartError::Threads)?;
        node.start_publisher().map_err(StartError::Threads)?;
        node.start_cold_readers().map_err(StartError::Threads)?;
        node.start_credential_refresh().map_err(StartError::Threads)?;
        let listeners = node.serve(sockets)?;
        // Brokers may join a sole voter if it has a controller listener.
        if is_cluster || !node.broker.context.controllers.is_empty() {
            node.start_quorum(is_cluster)?;
            node.start_replicas().map_err(StartError::Threads)?;
        }
        node.prepare_chores();
        node.prepare_lag();
        node.start_housekeeping().map_err(StartError::Threads)?;
        node.start_heartbeat(registration, listeners).map_err(StartError::Threads)?;
        node.start_coordinators().map_err(StartError::Threads)?;
        node.start_tiers()?;
        // Startup allocates a lot of memory that is not needed afterward.
        (environment.release_memory)(true);
        if !is_cluster {
            node.broker.context.ready.store(true, Ordering::Release);
        }
        let took = node.broker.context.clock.monotonic().since(started);
        node.broker.context.metrics.startup_us.set(i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
        Ok(node)
    }

    /// Returns the bound address of the first client listener. For a controller-only node, returns that of a controller
    /// listener.
    ///
    /// # Panics
    /// Never, because a node without a listener does not start.
    #[must_use]
    pub fn bound(&self) -> SocketAddr {
        let is_client =
            |name: &str| self.broker.context.config.listener(name).is_some_and(|listener| !listener.is_controller);
        let found = self.bound.iter().find(|(name, _)| is_client(name)).or(self.bound.first());
        found.expect("a node has a listener").1
    }

    /// Returns the address and security settings for in-process clients, which connect to the inter-broker listener as
    /// a broker.
    ///
    /// # Errors
    /// Fails if the config does not let the node authenticate to itself.
    pub fn for_own_clients(&self) -> Result<(String, Option<Arc<ClientSecurity>>), StartError> {
        let security = apis::authentication::of_own_clients(&self.broker.context.config);
        let address = self.service_host().address_of(&self.broker.context.inter_broker_listener);
        Ok((address, security.map_err(|error| StartError::Configuration(error.into()))?))
    }

    /// Returns the handle that the supervisor of this node's services needs.
    #[must_use]
    pub fn service_host(&self) -> ServiceHost {
        ServiceHost { broker: Arc::clone(&self.broker), bound: self.bound.clone() }
    }

    /// Adds a service process to this node's health report and metrics.
    pub fn report_service(&self, status: Box<dyn Fn() -> ServiceStatus + Send + Sync>) {
        self.observed.services.lock().push(status);
    }

    /// Sets the schema source for record validation. Until it is set, nothing can be written to topics that require
    /// schemas. Only the first call has an effect.
    pub fn know_schemas_by(&self, schemas: Arc<dyn RecordSchemas>) {
        self.broker.schemas.get_or_init(|| schemas);
    }

    /// Returns the address of the metrics and health endpoint, if it is enabled.
    #[must_use]
    pub fn metrics_bound(&self) -> Option<SocketAddr> {
        self.observation.as_ref().map(http_server::Service::address)
    }

    /// Returns whether clients are served.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.broker.context.is_ready()
    }

    /// Returns the reason the node cannot continue, if any: it has halted, its metadata log failed, or every log
    /// directory failed.
    #[must_use]
    pub fn failed(&self) -> Option<String> {
        failed(&self.broker)
    }

    /// Returns whether a critical component has panicked or the controllers have permanently rejected the node. The
    /// process should then exit without stopping or dropping the node, because its threads may be waiting for the one
    /// that panicked.
    #[must_use]
    pub fn has_halted(&self) -> bool {
        self.broker.context.halt.reason().is_some()
    }

    /// Stops the node cleanly: in-flight responses are sent, the broker is fenced and logs are closed, so the next
    /// startup needs no recovery.
    ///
    /// # Errors
    /// Returns the first disk error. The next startup then runs recovery.
    pub fn shutdown(mut self) -> Result<(), StartError> {
        let is_alone = self.broker.context.quorum.is_alone();
        let has_others = !is_alone || liveness::has_others(&self.broker);
        if has_others && self.broker.context.config.value("controlled.shutdown.enable") == Some("true") {
            self.hand_over();
        }
        self.broker.context.ready.store(false, Ordering::Release);
        self.stop_threads();
        // A sole voter that is stopped before it was elected has no controller to notify.
        if is_alone && self.broker.context.quorum.is_active() {
            fence(&self.broker)?;
        }
        self.stop_syncing();
        close(&self.broker)
    }

    /// Keeps serving until other nodes have taken over this node's partitions and quorum leadership, or until a
    /// timeout.
    fn hand_over(&self) {
        let broker = &self.broker;
        let began = broker.context.clock.monotonic();
        let has_time = || {
            let time = if broker.context.quorum.status().leader == NodeId::NONE { ELECTION_MAX } else { HAND_OVER_MAX };
            broker.context.clock.monotonic().since(began) < time
        };
        let waits = |is_done: &dyn Fn() -> bool| {
            while !is_done() && has_time() {
                let _timed_out = self.stop.1.wait_for(&mut self.stop.0.lock(), SHORT_TICK);
            }
        };
        let is_serving = broker.context.stage.swap(stage::LEAVING, Ordering::AcqRel) == stage::SERVING;
        if is_serving && broker.context.config.roles.broker {
            waits(&|| broker.context.stage.load(Ordering::Acquire) == stage::FREE);
        }
        if has_successor(broker) {
            broker.context.quorum.resign();
            waits(&|| broker.context.quorum.status().leader != NodeId::NONE);
        }
    }

    /// Stops the disk threads. Flushers stop first, because the committer reports their failures. The publisher stops
    /// last, because it receives what the committers commit.
    fn stop_syncing(&mut self) {
        self.broker.manager.log_dirs.iter().for_each(|handle| handle.flusher.close());
        self.flushers.drain(..).for_each(join);
        self.broker.manager.log_dirs.iter().for_each(|handle| handle.committer.close());
        self.committers.drain(..).for_each(join);
        self.broker.context.quorum.close_publisher();
        self.publisher.take().into_iter().for_each(join);
    }

    fn stop_threads(&mut self) {
        // Stop the sampler first, so that it can write its last samples while partitions still accept records.
        if let Some((end, thread)) = self.lag.take() {
            drop(end);
            thread.join();
        }
        // An upload in progress is abandoned. The next startup finds what it leaves behind.
        for (end, thread) in self.tiers.drain(..) {
            drop(end);
            join(thread);
        }
        // Members waiting for a rebalance are told to find another coordinator, so that they do not keep connections
        // open.
        self.broker.coordinators.groups.shut_down();
        self.broker.coordinators.transactions.shut_down();
        self.broker.coordinators.share_states.shut_down();
        self.broker.coordinators.driver.close();
        self.coordinators.take().into_iter().for_each(join);
        if let Some(trigger) = self.trigger.take() {
            trigger.begin(GRACE);
            self.loops.drain(..).for_each(join);
        }
        drop(self.end_of_replicas.take());
        self.broker.context.quorum.close_turns();
        self.cluster.drain(..).for_each(join);
        self.broker.manager.cold_reads.close();
        self.cold_readers.drain(..).for_each(join);
        drop(self.observation.take());
        *self.stop.0.lock() = true;
        self.stop.1.notify_all();
        self.housekeeping.drain(..).for_each(join);
        self.chores.drain(..).for_each(|chore| chore.join());
        self.broker.rights.audit.flush(true);
    }
}

impl Drop for Node {
    /// Stops the threads. A node dropped without [`Node::shutdown`] leaves its data as after a crash.
    fn drop(&mut self) {
        self.stop_threads();
        self.stop_syncing();
        // A partially failed startup leaves committers without a thread.
        self.broker.manager.log_dirs.iter().for_each(LogDirHandle::abandon);
    }
}

/// Returns whether this node leads the quorum and another voter could take over.
fn has_successor(broker: &Broker) -> bool {
    broker.context.quorum.is_active() && !broker.context.quorum.is_alone()
}

/// Returns the reason a node cannot continue, if any.
fn failed(broker: &Broker) -> Option<String> {
    if let Some(error) = broker.context.quorum.failed() {
        return Some(format!("the metadata log failed: {error}"));
    }
    broker.context.halt.reason().or_else(|| without_logs(&broker.context.config, &broker.manager.log_dirs))
}

/// Returns an error message if every directory in `log.dirs` has failed. A separate metadata directory holds no
/// partitions.
fn without_logs(config: &NodeConfig, handles: &[LogDirHandle]) -> Option<String> {
    let mut for_logs = handles.iter().filter(|handle| config.log_dirs.iter().any(|path| path == handle.dir.path()));
    for_logs.all(LogDirHandle::is_offline).then(|| "every log dir has failed".to_owned())
}

/// Tells the controller that the broker is shutting down, so that no more requests are routed to it.
fn fence(broker: &Broker) -> Result<(), StartError> {
    if !broker.context.config.roles.broker {
        return Ok(());
    }
    let request = BrokerHeartbeatRequest { want_shut_down: true, ..broker.manager.heartbeat(&[]) };
    Ok(broker.context.controller.ask_and_sync(HEARTBEAT_VERSION, &request).map(drop)?)
}

/// Closes the logs and marks the shutdown as clean. Nothing else is running in the node at this point.
fn close(broker: &Arc<Broker>) -> Result<(), StartError> {
    if let Some(reason) = broker.context.halt.reason() {
        return Err(StartError::Halted(reason));
    }
    let mut failed = None;
    let mut is_clean = Vec::new();
    for (at, handle) in broker.manager.log_dirs.iter().enumerate() {
        // Leave a failed directory untouched: the next startup needs its contents.
        let closed = if handle.is_offline() { Ok(()) } else { close_logs(broker, at, handle) };
        is_clean.push(closed.is_ok());
        if let Err(error) = closed {
            failed.get_or_insert(error);
        }
    }
    broker.context.quorum.close()?;
    let broker_epoch = broker.context.epoch.load(Ordering::Acquire);
    for (at, (handle, is_clean)) in broker.manager.log_dirs.iter().zip(is_clean).enumerate() {
        // A log that still needs crash recovery, because it could not be opened, must not be marked as cleanly closed.
        if is_clean
            && !handle.is_offline()
            && handle.write_ahead.check().is_ok()
            && !broker.manager.partitions.has_unrecovered(at)
        {
            for name in [checkpoint_name::RECOVERY_POINT, checkpoint_name::HIGH_WATERMARK, checkpoint_name::LOG_START] {
                checkpoint(&broker.manager, at, name)?;
            }
            handle.dir.mark_clean(CleanShutdown { broker_epoch })?;
        }
    }
    failed.map_or(Ok(()), |error| Err(error.into()))
}

/// Closes the logs of one log directory with a single sync. The write-ahead file then holds nothing that the logs lack,
/// and is removed.
fn close_logs(broker: &Broker, at: usize, handle: &LogDirHandle) -> Result<(), partition_log::DiskError> {
    flush_logs(&broker.manager, at, true)?;
    handle.write_ahead.remove()
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the node broke an invariant");
    }
}
