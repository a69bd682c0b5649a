//! Assembles a node: quorum, partitions, coordinators, listeners and the broker's registration.

mod subscriber;

use super::StartError;
use super::dirs::Dirs;
use crate::node::environment::{Environment, Network};
use crate::node::lifecycle::{HEARTBEAT_VERSION, REGISTRATION_VERSION, Registration};
use crate::node::watches;
use apis::Broker;
use apis::api::FollowerFetches;
use apis::api::service::ConnectionMetrics;
use apis::authentication::{Authentication, token_key};
use apis::request::authorization::Authorization;
use apis::request::liveness::LivenessProbes;
use apis::request::pushed::ClientTelemetryStore;
use config::{Endpoint, Listener, NodeConfig};
use controller::{Controller, DelegationTokenConfig, Settings};
use coordinator_runtime::coordinators::markers::PendingTxnMarkers;
use coordinator_runtime::coordinators::{
    Driver, GroupCoordinator, ProducerIds, ShareCoordinator, StatePruning, TransactionCoordinator, group_settings,
    share_settings, transaction_settings,
};
use coordinator_runtime::lag::GroupLagHistories;
use coordinator_runtime::shares::Shares;
use coordinator_runtime::{Coordinators, GroupProtocols};
use log_dirs::{ColdReads, LogDirHandle, RecoveryProgress};
use network::{ConnectionQuotas, ListenerOptions, RequestMemory, SocketPeerTransport};
use node_context::{Halt, NodeContext, NodeEndpoint, PeerConnections, stage};
use parking_lot::Mutex;
use partition::{FoundPartitionDirs, Partitions, Preloader, ReplicaManager};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_registration_request::{self as registration, BrokerRegistrationRequest};
use protocol::messages::controller_registration_request::{self, ControllerRegistrationRequest};
use raft_runtime::{ControllerConnections, ControllerLink, MetadataQuorum, QuorumDependencies};
use remote_log_runtime::RemoteLogManager;
use replica_fetcher::Replicas;
use replication::FetchSessions;
use std::borrow::Cow;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use subscriber::{Policies, subscriber};
use telemetry::Metrics;
use types::{BrokerEpoch, Clock, ConfigError, NodeId, SeededRng, Uuid};

/// Listeners with the addresses that they are bound to.
pub(super) type Addresses = Vec<(Listener, SocketAddr)>;

/// A node without its threads. Nothing happens until the caller runs its components.
pub(super) struct UnstartedNode {
    pub(super) broker: Arc<Broker>,
    pub(super) addresses: Addresses,
    /// The sockets, bound but not yet listening, in the order of `addresses`. Empty if the node's owner passes it
    /// frames directly.
    pub(super) sockets: Vec<network::Listener>,
    pub(super) registration: Registration,
    /// Whether the quorum may have other nodes. If so, the broker is not yet registered or serving.
    pub(super) is_cluster: bool,
}

/// Assembles the node. If it is the quorum's only voter, its broker is registered and unfenced when this returns.
pub(super) fn build(
    config: NodeConfig,
    environment: &Environment,
    progress: &Arc<RecoveryProgress>,
) -> Result<UnstartedNode, StartError> {
    let mut rng = SeededRng::new(environment.seed);
    let dirs = Dirs::open(&config, environment, &mut rng)?;
    let handles = Arc::clone(&dirs.handles);
    let built = assemble(&Arc::new(config), environment, progress, dirs, &mut rng);
    // The metadata log may be waiting for a commit that will never run, and would keep the log directories locked
    // forever.
    let built = built.inspect_err(|_| handles.iter().for_each(LogDirHandle::abandon))?;
    progress.conclude();
    Ok(built)
}

/// Creates the partition set from the directories found at startup. Partitions go offline when their log directory
/// does.
fn partitions(
    config: &Arc<NodeConfig>,
    environment: &Environment,
    progress: &Arc<RecoveryProgress>,
    (handles, found): (&Arc<Vec<LogDirHandle>>, FoundPartitionDirs),
    rng: SeededRng,
) -> Arc<Partitions> {
    let ahead = Preloader::new(Arc::clone(&environment.workers), Arc::clone(progress));
    let clock = Arc::clone(&environment.clock);
    let partitions =
        Partitions::new(config, Arc::clone(handles), found, ahead, environment.disabled_checks, clock, rng);
    let partitions = Arc::new(partitions);
    for (at, handle) in handles.iter().enumerate() {
        let partitions = Arc::downgrade(&partitions);
        handle.on_offline(move |error| {
            let in_dir = partitions.upgrade().map(|partitions| partitions.in_dir(at)).unwrap_or_default();
            in_dir.iter().for_each(|partition| partition.fail(error));
        });
    }
    partitions
}

/// Sets up client authentication and tiered storage.
fn outside(
    config: &Arc<NodeConfig>,
    environment: &Environment,
) -> Result<(Arc<Authentication>, Option<Arc<RemoteLogManager>>), ConfigError> {
    let objects = environment.tiers.as_ref().map(|tiers| Arc::clone(&tiers.objects));
    Ok((Authentication::new(config)?, RemoteLogManager::open(config, objects)?))
}

fn assemble(
    config: &Arc<NodeConfig>,
    environment: &Environment,
    progress: &Arc<RecoveryProgress>,
    mut dirs: Dirs,
    rng: &mut SeededRng,
) -> Result<UnstartedNode, StartError> {
    let (clock, metrics) = (&environment.clock, Arc::clone(progress.metrics()));
    let loaded = load_metadata(config, environment, progress, &dirs, rng)?;
    let found = (&dirs.handles, std::mem::take(&mut dirs.found));
    let partitions = partitions(config, environment, progress, found, SeededRng::new(rng.next_u64()));
    let (authentication, tiers) =
        outside(config, environment).map_err(|error| StartError::Configuration(error.into()))?;
    let lanes = lanes(config, environment, &authentication);
    let replicas = Replicas::new(config, Arc::clone(&lanes.replicas));
    let coordinators = CoordinatorParts::new(config, clock, &partitions, &metrics, rng);
    let policies = Policies::new(config, clock, &replicas, &authentication)
        .map_err(|error| StartError::Configuration(error.into()))?;
    let subscriber = subscriber(config, environment, &partitions, &replicas, &coordinators, policies.clone());
    let quorum = MetadataQuorum::new(loaded, around_metadata(config, &dirs.handles, clock, &lanes), subscriber);
    let is_cluster = !quorum.is_alone();
    let controller = link(&quorum, clock, &partitions, &lanes);
    let (incarnation, memory) = (watches::incarnation(rng), RequestMemory::new(config.request_memory_bytes));
    begin(config, &quorum, &partitions, &controller, incarnation)?;
    let (addresses, sockets) = bind(config, environment.network, &authentication, &metrics, &policies.quotas, &memory)?;
    let registration = registration(config, &dirs, &addresses, incarnation);
    let epoch = if is_cluster { BrokerEpoch::NONE } else { register(&controller, &registration)? };
    let sessions = Mutex::new(FetchSessions::new(config.fetch_session_slots, SeededRng::new(rng.next_u64())));
    let context = Arc::new(NodeContext {
        node_id: NodeId(config.node_id),
        cluster_id: dirs.cluster_id,
        config: Arc::clone(config),
        clock: Arc::clone(clock),
        metrics,
        secrets: Mutex::new(SeededRng::new(rng.next_u64())),
        quorum,
        controller,
        lanes,
        inter_broker_listener: config.inter_broker_listener().to_owned(),
        controllers: controller_endpoints(config, &addresses),
        epoch: AtomicI64::new(epoch.0),
        stage: AtomicU8::new(if is_cluster { stage::STARTING } else { stage::SERVING }),
        ready: AtomicBool::new(false),
        halt: Halt::default(),
        release_memory: environment.release_memory,
    });
    let (log_dirs, cold_reads) = (dirs.handles, ColdReads::default());
    let manager = Arc::new(ReplicaManager { context: Arc::clone(&context), partitions, log_dirs, cold_reads });
    let broker = Arc::new(Broker {
        coordinators: coordinators.connect(&manager, Arc::clone(&policies.rights)),
        context,
        manager,
        replicas,
        tiers,
        authentication,
        rights: policies.rights,
        throttle: policies.throttle,
        request_memory: memory,
        sessions,
        follower_fetches: FollowerFetches::default(),
        pushed: ClientTelemetryStore::new(usize::try_from(config.number("thalweg.metrics.series.max")).unwrap_or(0)),
        living: LivenessProbes::default(),
        departed: policies.departed,
        schemas: OnceLock::new(),
    });
    Ok(UnstartedNode { broker, addresses, sockets, registration, is_cluster })
}

/// Loads the metadata log and checks that the configuration is consistent with it.
fn load_metadata(
    config: &Arc<NodeConfig>,
    environment: &Environment,
    progress: &RecoveryProgress,
    dirs: &Dirs,
    rng: &mut SeededRng,
) -> Result<raft_runtime::Loaded, StartError> {
    let controller = controller(config, &dirs.cluster_id, rng);
    let loaded = raft_runtime::load(&environment.disk, config, &dirs.metadata, controller, progress)?;
    loaded.check_fit(config).map_err(|error| StartError::Configuration(error.into()))?;
    Ok(loaded)
}

/// Joins the cluster, or starts as a single-node cluster.
fn begin(
    config: &NodeConfig,
    quorum: &Arc<MetadataQuorum>,
    partitions: &Arc<Partitions>,
    controller: &ControllerLink,
    incarnation: Uuid,
) -> Result<(), StartError> {
    if quorum.is_alone() {
        return begin_alone(config, quorum, partitions, controller);
    }
    partitions.join_cluster(incarnation);
    Ok(())
}

/// Creates the link to the active controller, on this node or another.
fn link(
    quorum: &Arc<MetadataQuorum>,
    clock: &Arc<dyn Clock>,
    partitions: &Arc<Partitions>,
    lanes: &PeerConnections,
) -> ControllerLink {
    let ways = ControllerConnections {
        heartbeats: Arc::clone(&lanes.heartbeats),
        own: Arc::clone(&lanes.controller),
        forwarded: Arc::clone(&lanes.forwarded),
    };
    ControllerLink::new(Arc::clone(quorum), Arc::clone(clock), Arc::clone(partitions) as _, ways)
}

/// The coordinators, which share a thread.
struct CoordinatorParts {
    driver: Arc<Driver>,
    groups: Arc<GroupCoordinator>,
    transactions: Arc<TransactionCoordinator>,
    share_states: Arc<ShareCoordinator>,
    shares: Arc<Shares>,
}

impl CoordinatorParts {
    /// Connects the coordinators to the subsystems that are built after them.
    fn connect(self, manager: &Arc<ReplicaManager>, rights: Arc<Authorization>) -> Arc<Coordinators> {
        Arc::new(Coordinators {
            context: Arc::clone(&manager.context),
            manager: Arc::clone(manager),
            driver: self.driver,
            groups: self.groups,
            group_protocols: group_protocols(&manager.context.config),
            histories: GroupLagHistories::default(),
            transactions: self.transactions,
            pending_markers: PendingTxnMarkers::default(),
            producer_ids: ProducerIds::default(),
            share_states: self.share_states,
            share_pruning: StatePruning::default(),
            shares: self.shares,
            authorize_dead_letters: Box::new(move |action| rights.authorize_deferred("DeadLetterQueue", action)),
        })
    }

    fn new(
        config: &Arc<NodeConfig>,
        clock: &Arc<dyn Clock>,
        partitions: &Arc<Partitions>,
        metrics: &Arc<Metrics>,
        rng: &mut SeededRng,
    ) -> CoordinatorParts {
        let driver = Arc::new(Driver::default());
        let parts = || (Arc::clone(clock), Arc::clone(partitions), Arc::clone(metrics));
        let ((clock, partitions, metrics), rng) = (parts(), SeededRng::new(rng.next_u64()));
        let settings = group_settings(config);
        let groups = GroupCoordinator::for_groups(clock, partitions, metrics, settings, rng, &driver);
        let ((clock, partitions, metrics), settings) = (parts(), transaction_settings(config));
        let transactions = TransactionCoordinator::for_transactions(clock, partitions, metrics, settings, &driver);
        let ((clock, partitions, metrics), settings) = (parts(), share_settings(config));
        let share_states = ShareCoordinator::for_shares(clock, partitions, metrics, settings, &driver);
        CoordinatorParts { driver, groups, transactions, share_states, shares: Shares::new(config) }
    }
}

/// Returns the quorum's dependencies: the metadata log directory, the clock and the connections.
fn around_metadata(
    config: &NodeConfig,
    handles: &[LogDirHandle],
    clock: &Arc<dyn Clock>,
    lanes: &PeerConnections,
) -> QuorumDependencies {
    let metadata_dir = handles.iter().find(|handle| handle.dir.path() == config.metadata_log_dir);
    let metadata_dir = metadata_dir.expect("the metadata dir is one of the node's");
    let (committer, write_ahead) = (Arc::clone(&metadata_dir.committer), Arc::clone(&metadata_dir.write_ahead));
    let (peers, errands) = (Arc::clone(&lanes.quorum), Arc::clone(&lanes.forwarded));
    QuorumDependencies { committer, write_ahead, clock: Arc::clone(clock), peers, errands }
}

/// Creates the connections to the other nodes. Handling a response for replicas, markers or shares can wait for a disk,
/// so those do not share a thread with heartbeats and the quorum.
fn lanes(config: &NodeConfig, environment: &Environment, authentication: &Authentication) -> PeerConnections {
    if let Some(given) = &environment.lanes {
        return given.clone();
    }
    let id = config.node_id;
    let (controllers, brokers) = (|| authentication.to_controllers.clone(), || authentication.to_brokers.clone());
    let quorum = SocketPeerTransport::on_demand(id.to_string(), controllers());
    let markers = SocketPeerTransport::on_demand(format!("{id}-markers"), brokers());
    PeerConnections {
        heartbeats: quorum.beside(format!("{id}-heartbeats"), controllers()),
        controller: quorum.beside(format!("{id}-controller"), controllers()),
        forwarded: quorum.beside(format!("{id}-clients"), controllers()),
        signs: quorum.beside(format!("{id}-signs"), brokers()),
        epochs: quorum.beside(format!("{id}-epochs"), brokers()),
        transactions: quorum.beside(format!("{id}-transactions"), brokers()),
        shares: markers.beside(format!("{id}-shares"), brokers()),
        observation: quorum.beside(format!("{id}-observation"), brokers()),
        replicas: SocketPeerTransport::on_demand(format!("broker-{id}-fetcher-0"), brokers()),
        markers,
        quorum,
    }
}

fn group_protocols(config: &NodeConfig) -> GroupProtocols {
    let protocols = config.value("group.coordinator.rebalance.protocols").unwrap_or_default();
    let has = |protocol: &str| config::words(protocols).any(|name| name.eq_ignore_ascii_case(protocol));
    GroupProtocols { consumer: has("consumer"), streams: has("streams") }
}

fn controller(config: &NodeConfig, cluster_id: &str, rng: &mut SeededRng) -> Controller {
    let settings = Settings {
        node_id: types::NodeId(config.node_id),
        cluster_id: cluster_id.to_owned(),
        num_partitions: config.num_partitions,
        default_replication_factor: config.default_replication_factor,
        delete_topic_enable: config.delete_topic_enable,
        session_timeout_ms: config.number("broker.session.timeout.ms"),
        node_configs: config.set.clone(),
        tokens: token_key(config).map(|key| DelegationTokenConfig {
            key,
            lifetime_ms_max: config.number("delegation.token.max.lifetime.ms"),
            renewal_ms: config.number("delegation.token.expiry.time.ms"),
        }),
    };
    Controller::new(settings, SeededRng::new(rng.next_u64()))
}

/// Becomes the leader of a quorum that has no other voter.
fn begin_alone(
    config: &NodeConfig,
    quorum: &MetadataQuorum,
    partitions: &Partitions,
    controller: &ControllerLink,
) -> Result<(), StartError> {
    quorum.activate()?;
    partitions.put_strays_aside();
    assign_directories(config, quorum, partitions, controller)
}

/// Reports to the controller where the partitions were found. This must precede the registration, which replaces the
/// list of log directories: this is the last startup that knows that a partition may be in a missing one.
fn assign_directories(
    config: &NodeConfig,
    quorum: &MetadataQuorum,
    partitions: &Partitions,
    controller: &ControllerLink,
) -> Result<(), StartError> {
    // A broker that was unregistered reports its partitions after it has registered again.
    let Some(known) = quorum.image().broker(NodeId(config.node_id)).map(|broker| broker.epoch().0) else {
        return Ok(());
    };
    for request in partitions.assignments.requests(NodeId(config.node_id), known) {
        controller.ask_and_sync(0, &request)?;
        partitions.assignments.settle(&request);
    }
    Ok(())
}

fn controller_endpoints(config: &NodeConfig, addresses: &Addresses) -> Vec<NodeEndpoint> {
    let controllers = addresses.iter().filter(|(listener, _)| listener.is_controller);
    let endpoint = |(listener, address): &(Listener, SocketAddr)| NodeEndpoint {
        node: NodeId(config.node_id),
        listener: listener.name.clone(),
        host: host_of(listener, *address),
        port: i32::from(port_of(listener, *address)),
        rack: None,
        fenced: false,
    };
    controllers.map(endpoint).collect()
}

fn bind(
    config: &NodeConfig,
    network: Network,
    authentication: &Authentication,
    metrics: &Arc<Metrics>,
    quotas: &Arc<ConnectionQuotas>,
    request_memory: &Arc<RequestMemory>,
) -> Result<(Addresses, Vec<network::Listener>), StartError> {
    let idle_ms = config.number("connections.max.idle.ms");
    let (mut addresses, mut sockets) = (Vec::new(), Vec::new());
    // Outgoing responses may use as much memory as incoming requests.
    let reply_memory = network::ResponseMemory::new(config.request_memory_bytes);
    for listener in &config.listeners {
        let mut options = ListenerOptions::new(&listener.name, Arc::clone(quotas));
        options.tls = authentication.tls(&listener.name);
        options.backlog = i32::try_from(config.number("socket.listen.backlog.size")).unwrap_or(50);
        options.request_bytes_max = config.request_bytes_max;
        options.request_memory = Arc::clone(request_memory);
        options.reply_memory = Arc::clone(&reply_memory);
        options.idle_max = u64::try_from(idle_ms).ok().map(Duration::from_millis);
        options.observer = Arc::new(ConnectionMetrics(Arc::clone(metrics)));
        let (opened, local) = open(&listener.bind, network, options).map_err(|source| StartError::Bind {
            listener: listener.name.clone(),
            address: format!("{}:{}", listener.bind.host, listener.bind.port),
            source,
        })?;
        addresses.push((listener.clone(), local));
        sockets.extend(opened);
    }
    Ok((addresses, sockets))
}

/// Opens a listener's socket, if sockets are in use, and returns its address.
fn open(
    bind: &Endpoint,
    network: Network,
    options: ListenerOptions,
) -> std::io::Result<(Option<network::Listener>, SocketAddr)> {
    let all = bind.host.is_empty();
    let opened = match network {
        Network::Frames if all => return Ok((None, (Ipv4Addr::UNSPECIFIED, bind.port).into())),
        Network::Frames => return Ok((None, resolve(bind)?)),
        Network::Sockets if all => network::Listener::reserve_all(bind.port, options)?,
        Network::Sockets => network::Listener::reserve(resolve(bind)?, options)?,
    };
    let local = opened.local_addr()?;
    Ok((Some(opened), local))
}

fn resolve(bind: &Endpoint) -> std::io::Result<SocketAddr> {
    let mut found = (bind.host.as_str(), bind.port).to_socket_addrs()?;
    found.next().ok_or_else(|| std::io::Error::other("the host name did not resolve to any address"))
}

fn host_of(listener: &Listener, bound: SocketAddr) -> String {
    match listener.advertised.host.as_str() {
        // Kafka uses the system's hostname here. The bound address is preferred because it is known to reach the node.
        "" if bound.ip().is_unspecified() => hostname(),
        "" => bound.ip().to_string(),
        host => host.to_owned(),
    }
}

fn hostname() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    if name.trim().is_empty() { "localhost".to_owned() } else { name.trim().to_owned() }
}

fn port_of(listener: &Listener, bound: SocketAddr) -> u16 {
    if listener.advertised.port == 0 { bound.port() } else { listener.advertised.port }
}

/// Builds the registration that this node sends to the controller.
fn registration(config: &NodeConfig, dirs: &Dirs, addresses: &Addresses, incarnation_id: Uuid) -> Registration {
    let broker = config.roles.broker.then(|| BrokerRegistrationRequest {
        broker_id: config.node_id,
        cluster_id: Cow::Owned(dirs.cluster_id.clone()),
        incarnation_id,
        listeners: addresses
            .iter()
            .filter(|(listener, _)| !listener.is_controller)
            .map(|(listener, address)| registration::Listener {
                name: Cow::Owned(listener.name.clone()),
                host: Cow::Owned(host_of(listener, *address)),
                port: port_of(listener, *address),
                security_protocol: listener.protocol.id(),
                ..Default::default()
            })
            .collect(),
        features: metadata::SUPPORTED_FEATURES
            .iter()
            .map(|feature| registration::Feature {
                name: Cow::Borrowed(feature.name),
                min_supported_version: feature.min,
                max_supported_version: feature.max,
                ..Default::default()
            })
            .collect(),
        rack: config.rack.clone().map(Cow::Owned),
        previous_broker_epoch: dirs.last_epoch.0,
        log_dirs: dirs
            .handles
            .iter()
            .filter(|handle| !handle.is_offline())
            .filter_map(|handle| handle.dir.meta().directory_id)
            .collect(),
        ..BrokerRegistrationRequest::default()
    });
    let controller =
        config.roles.controller.then(|| controller_registration(config.node_id, incarnation_id, addresses));
    Registration { broker, controller }
}

/// Registers the broker and controller of a sole voter and unfences the broker, all with one sync.
fn register(controller: &ControllerLink, registration: &Registration) -> Result<BrokerEpoch, StartError> {
    let Some(request) = &registration.broker else {
        registration.controller.as_ref().map(|request| controller.ask_and_sync(0, request)).transpose()?;
        return Ok(BrokerEpoch::NONE);
    };
    let broker_epoch = controller.ask_before_sync(REGISTRATION_VERSION, request)?.broker_epoch;
    if let Some(request) = &registration.controller {
        controller.ask_before_sync(0, request)?;
    }
    let heartbeat = BrokerHeartbeatRequest {
        broker_id: request.broker_id,
        broker_epoch,
        // The registration is published before anything is served.
        current_metadata_offset: broker_epoch,
        ..BrokerHeartbeatRequest::default()
    };
    controller.ask_and_sync(HEARTBEAT_VERSION, &heartbeat)?;
    Ok(BrokerEpoch(broker_epoch))
}

/// Builds the registration request for this node's controller.
fn controller_registration(
    controller_id: i32,
    incarnation_id: Uuid,
    addresses: &Addresses,
) -> ControllerRegistrationRequest<'static> {
    let listeners = addresses.iter().filter(|(listener, _)| listener.is_controller);
    ControllerRegistrationRequest {
        controller_id,
        incarnation_id,
        listeners: listeners
            .map(|(listener, address)| controller_registration_request::Listener {
                name: Cow::Owned(listener.name.clone()),
                host: Cow::Owned(host_of(listener, *address)),
                port: port_of(listener, *address),
                security_protocol: listener.protocol.id(),
                ..Default::default()
            })
            .collect(),
        features: metadata::SUPPORTED_FEATURES
            .iter()
            .map(|feature| controller_registration_request::Feature {
                name: Cow::Borrowed(feature.name),
                min_supported_version: feature.min,
                max_supported_version: feature.max,
                ..Default::default()
            })
            .collect(),
        ..ControllerRegistrationRequest::default()
    }
}
