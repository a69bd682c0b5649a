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
use crate::node::metrics_http::Observed;
use apis::Broker;
use apis::request::liveness;
use apis::request::schemas::RecordSchemas;
use build::{Built, build};
use config::NodeConfig;
use log_dirs::{LogDirHandle, RecoveryProgress};
use network::{ClientSecurity, ShutdownTrigger};
use on_demand::OnDemand;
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

pub use environment::{Environment, Network, SequentialExecutor, TiersOutside};
use node_context::stage;
pub use services::ServiceHost;
pub use stepped::{SteppedConnection, SteppedNode};

/// How long a stopping node lets replies in flight finish.
const GRACE: Duration = Duration::from_secs(5);
/// How long a stopping node waits until others have its partitions, and lead the quorum.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);
/// The same while there is no controller: the others may be stopping, too.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log dir, or what is in it.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The controller refused this broker.
    #[error("the controller rejected this broker: {0}")]
    Refused(#[from] Refusal),
    /// A listener could not be bound.
    #[error("listener {listener} cannot listen on {address}: {source}")]
    Bind {
        /// The listener's name.
        listener: String,
        /// Where it was to listen.
        address: String,
        /// The system's error.
        source: std::io::Error,
    },
    /// A thread or an event loop could not be made.
    #[error("failed to start the node's threads: {0}")]
    Threads(std::io::Error),
    /// The log dirs contradict each other or the configuration.
    #[error("{0}")]
    Configuration(String),
    /// The node has halted, so its logs are not marked as closed.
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
    observed: Arc<Observed>,
    observation: Option<http_server::Service>,
    trigger: Option<ShutdownTrigger>,
    loops: Vec<JoinHandle<()>>,
    committers: Vec<JoinHandle<()>>,
    flushers: Vec<JoinHandle<()>>,
    housekeeping: Vec<JoinHandle<()>>,
    /// The cleaners, and the removal of deleted files.
    chores: Vec<Arc<OnDemand>>,
    coordinators: Option<JoinHandle<()>>,
    publisher: Option<JoinHandle<()>>,
    /// The quorum's turns, and the copying of replicas: where there may be other nodes.
    cluster: Vec<JoinHandle<()>>,
    end_of_replicas: Option<oneshot::Sender<()>>,
    cold_readers: Vec<JoinHandle<()>>,
    /// The threads of tiered storage, and what ends each.
    tiers: Vec<(oneshot::Sender<()>, JoinHandle<()>)>,
    /// The sampler of the lag of groups, and what ends it.
    lag: Option<(oneshot::Sender<()>, Arc<OnDemand>)>,
    stop: Arc<(Mutex<bool>, Condvar)>,
}

impl Node {
    /// Starts a node on formatted log dirs. When this returns, the only voter of a quorum is registered, unfenced and
    /// serves. One of several goes on to do so once it reaches a majority of them: see [`Node::is_ready`].
    ///
    /// # Errors
    /// See [`StartError`]; what was started is stopped again.
    pub fn start(config: NodeConfig, environment: Environment) -> Result<Node, StartError> {
        let started = environment.clock.monotonic();
        let progress = Arc::new(RecoveryProgress::new(Arc::clone(&environment.clock), Arc::default()));
        let observed = Arc::new(Observed::new(Arc::clone(&progress)));
        let observation = metrics_http::start(&config.metrics_listen, Arc::clone(&observed))?;
        let Built { broker, addresses, sockets, registration, is_cluster } = build(config, &environment, &progress)?;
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
        // Brokers may join the only voter, if there is a listener for them.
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
        // A start reads and opens much that is not kept.
        (environment.release_memory)(true);
        if !is_cluster {
            node.broker.context.ready.store(true, Ordering::Release);
        }
        let took = node.broker.context.clock.monotonic().since(started);
        node.broker.context.metrics.startup_us.set(i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
        Ok(node)
    }

    /// The address of the first listener for clients, with its real port. A controller alone has one for controllers.
    ///
    /// # Panics
    /// Never: a node without a listener does not start.
    #[must_use]
    pub fn bound(&self) -> SocketAddr {
        let is_client =
            |name: &str| self.broker.context.config.listener(name).is_some_and(|listener| !listener.is_controller);
        let found = self.bound.iter().find(|(name, _)| is_client(name)).or(self.bound.first());
        found.expect("a node has a listener").1
    }

    /// Where clients in this process connect to, and how: on the listener of other brokers, as one of them.
    ///
    /// # Errors
    /// The config that keeps the node from logging in to itself.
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

    /// Says who knows the schemas of records. Until then nothing is written to topics that ask for them. Only the
    /// first one counts.
    pub fn know_schemas_by(&self, schemas: Arc<dyn RecordSchemas>) {
        self.broker.schemas.get_or_init(|| schemas);
    }

    /// The address of the observation listener, if it is on.
    #[must_use]
    pub fn metrics_bound(&self) -> Option<SocketAddr> {
        self.observation.as_ref().map(http_server::Service::address)
    }

    /// Whether clients are served.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.broker.context.is_ready()
    }

    /// Why the node cannot go on, if so: it has halted, its metadata log failed, or every log dir did.
    #[must_use]
    pub fn failed(&self) -> Option<String> {
        failed(&self.broker)
    }

    /// Whether a part that the node needs has panicked, or the controllers refuse the node for good. The process should
    /// then end without stopping or dropping the node: its threads may wait for the one that has panicked.
    #[must_use]
    pub fn has_halted(&self) -> bool {
        self.broker.context.halt.reason().is_some()
    }

    /// Stops the node cleanly: replies in flight are sent, the broker is fenced, logs are closed, and the next start
    /// needs no recovery.
    ///
    /// # Errors
    /// The first disk error; the next start then recovers.
    pub fn shutdown(mut self) -> Result<(), StartError> {
        let is_alone = self.broker.context.quorum.is_alone();
        let has_others = !is_alone || liveness::has_others(&self.broker);
        if has_others && self.broker.context.config.value("controlled.shutdown.enable") == Some("true") {
            self.hand_over();
        }
        self.broker.context.ready.store(false, Ordering::Release);
        self.stop_threads();
        // Stopped before it was elected, the only voter has nobody to tell.
        if is_alone && self.broker.context.quorum.is_active() {
            fence(&self.broker)?;
        }
        self.stop_syncing();
        close(&self.broker)
    }

    /// Serves until others lead what this node has led, partitions and quorum, but not for ever.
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

    /// The flushers first: what fails in one is told by the committer. The publisher last: it gets what the committers
    /// have committed.
    fn stop_syncing(&mut self) {
        self.broker.manager.log_dirs.iter().for_each(|handle| handle.flusher.close());
        self.flushers.drain(..).for_each(join);
        self.broker.manager.log_dirs.iter().for_each(|handle| handle.committer.close());
        self.committers.drain(..).for_each(join);
        self.broker.context.quorum.close_publisher();
        self.publisher.take().into_iter().for_each(join);
    }

    fn stop_threads(&mut self) {
        // It writes its last minutes, while partitions take records.
        if let Some((end, thread)) = self.lag.take() {
            drop(end);
            thread.join();
        }
        // A copy that is under way is given up: the next start finds what it leaves.
        for (end, thread) in self.tiers.drain(..) {
            drop(end);
            join(thread);
        }
        // Members that wait for a rebalance are told to look for another coordinator, so that they hold up no
        // connection.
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
    /// A node that is dropped without [`Node::shutdown`] is left as after a crash, but without its threads.
    fn drop(&mut self) {
        self.stop_threads();
        self.stop_syncing();
        // A start that failed half-way has committers without a thread.
        self.broker.manager.log_dirs.iter().for_each(LogDirHandle::abandon);
    }
}

/// Whether this node leads the quorum, and another voter could.
fn has_successor(broker: &Broker) -> bool {
    broker.context.quorum.is_active() && !broker.context.quorum.is_alone()
}

/// Why a node cannot go on, if so.
fn failed(broker: &Broker) -> Option<String> {
    if let Some(error) = broker.context.quorum.failed() {
        return Some(format!("the metadata log failed: {error}"));
    }
    broker.context.halt.reason().or_else(|| without_logs(&broker.context.config, &broker.manager.log_dirs))
}

/// Says so when every dir for logs has failed: a metadata dir beside them holds no partition.
fn without_logs(config: &NodeConfig, handles: &[LogDirHandle]) -> Option<String> {
    let mut for_logs = handles.iter().filter(|handle| config.log_dirs.iter().any(|path| path == handle.dir.path()));
    for_logs.all(LogDirHandle::is_offline).then(|| "every log dir has failed".to_owned())
}

/// Says that the broker stops, so that nothing is sent to it any more.
fn fence(broker: &Broker) -> Result<(), StartError> {
    if !broker.context.config.roles.broker {
        return Ok(());
    }
    let request = BrokerHeartbeatRequest { want_shut_down: true, ..broker.manager.heartbeat(&[]) };
    Ok(broker.context.controller.ask_and_sync(HEARTBEAT_VERSION, &request).map(drop)?)
}

/// Closes the logs and writes what makes the next start a clean one. Nothing else runs in the node any more.
fn close(broker: &Arc<Broker>) -> Result<(), StartError> {
    if let Some(reason) = broker.context.halt.reason() {
        return Err(StartError::Halted(reason));
    }
    let mut failed = None;
    let mut is_clean = Vec::new();
    for (at, handle) in broker.manager.log_dirs.iter().enumerate() {
        // A dir that failed stays as it is: its next start needs what is in it.
        let closed = if handle.is_offline() { Ok(()) } else { close_logs(broker, at, handle) };
        is_clean.push(closed.is_ok());
        if let Err(error) = closed {
            failed.get_or_insert(error);
        }
    }
    broker.context.quorum.close()?;
    let broker_epoch = broker.context.epoch.load(Ordering::Acquire);
    for (at, (handle, is_clean)) in broker.manager.log_dirs.iter().zip(is_clean).enumerate() {
        // A log that a crash left and that could not be opened since is not to be taken for closed.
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

/// Closes the logs of one log dir with one sync for all of them. Nothing is in its write-ahead file then that is not in
/// them.
fn close_logs(broker: &Broker, at: usize, handle: &LogDirHandle) -> Result<(), partition_log::DiskError> {
    flush_logs(&broker.manager, at, true)?;
    handle.write_ahead.remove()
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the node broke an invariant");
    }
}
