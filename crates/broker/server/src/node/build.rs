//! Assembles a node: quorum, partitions, coordinators, listeners and the broker's registration.

mod coordinators;
mod ineffective_settings;
mod metadata_subscriber;
mod sockets;
mod state_change_log;

use super::dirs::LockedLogDirs;
use crate::node::build::coordinators::CoordinatorParts;
use crate::node::environment::{NetworkMode, NodeEnvironment};
use crate::node::lifecycle::{HEARTBEAT_VERSION, REGISTRATION_VERSION, RegistrationRequests};
use crate::node::start_error::StartError;
use crate::node::startup_checks::{LoadedSettings, bind_error, resolve_bind_address};
use apis::Broker;
use apis::api::service::ConnectionMetrics;
use apis::api::{DelayedFollowerFetches, FetchSessions};
use apis::authentication::{Authentication, token_key};
use apis::request::client_telemetry::ClientTelemetryStore;
use apis::request::refused_batches::RefusedBatches;
use apis::request::response_room::ResponseResources;
use apis::request::sample_history::SampleHistory;
use config::{Listener, NodeConfig, keys};
use controller::{Controller, DelegationTokenConfig, LogReport, Settings};
use log_dirs::{ColdReadPrefetcher, LogDirHandle, RecoveryProgress, SharedLogDir};
use metadata_subscriber::{MetadataDerivedSettings, new_metadata_subscriber};
use network::{
    ConnectionQuotas, ListenerOptions, RequestMemory, ResponseMemory, SocketPeerTransport,
};
use node_context::{
    ClusterClock, HaltReason, NodeContext, NodeEndpoint, PeerConnections, lifecycle_stage,
};
use parking_lot::Mutex;
use partition::{PartitionRegistry, Preloader, ReplicaManager};
use partition_log::FileLimitedDisk;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_registration_request::{
    self as registration, BrokerRegistrationRequest,
};
use protocol::messages::controller_registration_request::{self, ControllerRegistrationRequest};
use raft_runtime::{ControllerClient, ControllerConnections, MetadataQuorum, QuorumDependencies};
use remote_log_runtime::RemoteLogManager;
use replica_fetcher::ReplicaFetcherManager;
use std::borrow::Cow;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use telemetry::Metrics;
use types::{BrokerEpoch, Clock, ConfigError, NodeId, SeededRng, Uuid};

/// The listen backlog that is used if `socket.listen.backlog.size` is out of range.
const DEFAULT_LISTEN_BACKLOG: i32 = 50;

/// Listeners with the addresses that they are bound to.
pub(super) type BoundListeners = Vec<(Listener, SocketAddr)>;

/// An assembled node whose threads have not been started. It does no work until the caller runs its components.
pub(super) struct UnstartedNode {
    pub(super) broker: Arc<Broker>,
    pub(super) addresses: BoundListeners,
    /// The listener sockets, bound but not yet listening, in the order of `addresses`. Empty if the node uses no
    /// sockets and receives request frames directly from its owner.
    pub(super) sockets: Vec<network::Listener>,
    pub(super) connection_quotas: Arc<ConnectionQuotas>,
    pub(super) registration: RegistrationRequests,
    /// Whether the quorum may have other nodes. If so, the broker is not yet registered or serving.
    pub(super) is_cluster: bool,
}

/// Assembles the node. If it is the quorum's only voter, its broker is registered and unfenced when this returns.
pub(super) fn build_node(
    config: NodeConfig,
    environment: &NodeEnvironment,
    progress: &Arc<RecoveryProgress>,
) -> Result<UnstartedNode, StartError> {
    let mut rng = SeededRng::new(environment.seed);
    let dirs = LockedLogDirs::open(&config, environment, &mut rng)?;
    let handles = Arc::clone(&dirs.handles);

    match assemble_node(&Arc::new(config), environment, progress, dirs, &mut rng) {
        Ok(node) => {
            progress.log_summary();
            Ok(node)
        }
        Err(error) => {
            // Drop the queued syncs and release the log directories. Otherwise the metadata log could wait forever for
            // a sync that will never run, and keep the directories locked.
            handles.iter().for_each(LogDirHandle::release_without_flush);
            Err(error)
        }
    }
}

/// Creates the node's partitions from the partition directories found at startup. A partition goes offline when its log
/// directory goes offline.
fn build_partitions(
    config: &Arc<NodeConfig>,
    environment: &NodeEnvironment,
    progress: &Arc<RecoveryProgress>,
    dirs: &mut LockedLogDirs,
    rng: SeededRng,
) -> Arc<PartitionRegistry> {
    let partition_dirs = std::mem::take(&mut dirs.partition_dirs);
    let preloader = Preloader::new(
        Arc::clone(&environment.startup_runner),
        Arc::clone(progress),
    );
    let clock = Arc::clone(&environment.clock);
    let partitions = PartitionRegistry::new(
        config,
        Arc::clone(&dirs.handles),
        partition_dirs,
        preloader,
        environment.disabled_checks,
        clock,
        rng,
    );
    partition::flush::checkpoint_losses_found_at_startup(&partitions);

    let partitions = Arc::new(partitions);
    propagate_dir_failures(&dirs.handles, &partitions);
    partitions
}

/// Makes each log directory take its partitions offline when it fails.
fn propagate_dir_failures(handles: &[LogDirHandle], partitions: &Arc<PartitionRegistry>) {
    for (dir_index, handle) in handles.iter().enumerate() {
        let registry = Arc::downgrade(partitions);
        handle.set_on_offline(move |error| {
            let in_dir = match registry.upgrade() {
                Some(registry) => registry.in_dir(dir_index),
                None => return,
            };
            for partition in &in_dir {
                partition.mark_offline(error);
            }
        });
    }
}

/// Sets up tiered storage, if it is enabled.
fn open_tiered_storage(
    config: &NodeConfig,
    environment: &NodeEnvironment,
) -> Result<Option<Arc<RemoteLogManager>>, ConfigError> {
    let object_store = environment
        .tiered_storage
        .as_ref()
        .map(|tiering| Arc::clone(&tiering.object_store));
    RemoteLogManager::open(config, object_store)
}

/// Creates the node's subsystems in dependency order, and registers the node if it is the quorum's only voter.
fn assemble_node(
    config: &Arc<NodeConfig>,
    environment: &NodeEnvironment,
    progress: &Arc<RecoveryProgress>,
    mut dirs: LockedLogDirs,
    rng: &mut SeededRng,
) -> Result<UnstartedNode, StartError> {
    let parts = Subsystems::new(config, environment, progress, &mut dirs, rng)?;
    let is_cluster = !parts.quorum.is_sole_voter();
    let incarnation = controller::new_incarnation_id(rng);
    join_cluster(
        config,
        &parts.quorum,
        &parts.partitions,
        &parts.controller,
        incarnation,
    )?;

    let connection_quotas = Arc::clone(&parts.policies.quotas);
    let (addresses, sockets) = bind_listeners(
        config,
        environment.network,
        &parts.authentication,
        &parts.metrics,
        &connection_quotas,
        &parts.request_memory,
        &parts.response_memory,
    )?;

    let registration = build_registration(config, &dirs, &addresses, incarnation);
    // The only voter is its own controller. Any other node registers later, from its heartbeat thread.
    let state = if is_cluster {
        InitialState::Unregistered
    } else {
        InitialState::Serving(register_locally(
            &parts.controller,
            &registration,
            &parts.partitions,
        )?)
    };

    Ok(UnstartedNode {
        broker: parts.into_broker(config, environment, dirs, &addresses, state, rng),
        addresses,
        sockets,
        connection_quotas,
        registration,
        is_cluster,
    })
}

/// The state of the broker when its node has been assembled.
#[derive(Clone, Copy)]
enum InitialState {
    Unregistered,
    Serving(BrokerEpoch),
}

/// The subsystems that exist before the broker registers. Each is dropped before those that it was built from.
struct Subsystems {
    request_memory: Arc<RequestMemory>,
    response_memory: Arc<ResponseMemory>,
    controller: ControllerClient,
    quorum: Arc<MetadataQuorum>,
    policies: MetadataDerivedSettings,
    coordinators: CoordinatorParts,
    replicas: Arc<ReplicaFetcherManager>,
    peers: PeerConnections,
    remote_log_manager: Option<Arc<RemoteLogManager>>,
    authentication: Arc<Authentication>,
    partitions: Arc<PartitionRegistry>,
    cluster_clock: Arc<ClusterClock>,
    metrics: Arc<Metrics>,
}

impl Subsystems {
    /// Loads the metadata, and creates the subsystems in dependency order. The quorum comes last, because it notifies
    /// the others of metadata changes.
    fn new(
        config: &Arc<NodeConfig>,
        environment: &NodeEnvironment,
        progress: &Arc<RecoveryProgress>,
        dirs: &mut LockedLogDirs,
        rng: &mut SeededRng,
    ) -> Result<Self, StartError> {
        let clock = &environment.clock;
        let metrics = Arc::clone(progress.metrics());

        let loaded = load_metadata(config, environment, progress, dirs, rng)?;
        let cluster_clock = Arc::new(ClusterClock::new(
            Arc::clone(clock),
            loaded.latest_timestamp(),
            environment.disabled_checks.trust_own_clock,
        ));
        let partition_rng = SeededRng::new(rng.next_u64());
        let partitions = build_partitions(config, environment, progress, dirs, partition_rng);

        let settings = LoadedSettings::load(config, clock).map_err(invalid)?;
        settings
            .authorization
            .audit
            .create_file()
            .map_err(invalid)?;
        let authentication = Arc::clone(&settings.authentication);

        let remote_log_manager = open_tiered_storage(config, environment).map_err(invalid)?;
        let peers = peer_connections(config, environment, &authentication);
        let replicas = ReplicaFetcherManager::new(config, Arc::clone(&peers.replicas));
        let coordinators =
            CoordinatorParts::new(config, &cluster_clock, &partitions, &metrics, rng);

        let policies =
            MetadataDerivedSettings::new(config, clock, &peers, &replicas, settings, &metrics);
        let subscriber = new_metadata_subscriber(
            config,
            environment,
            &partitions,
            &replicas,
            &coordinators,
            policies.clone(),
        );

        let dependencies = quorum_dependencies(config, dirs, clock, &peers, &metrics);
        let quorum = MetadataQuorum::new(loaded, dependencies, subscriber);

        Ok(Self {
            request_memory: RequestMemory::new(config.request_memory_bytes),
            // The limit for partially received requests is also that for unsent responses.
            response_memory: ResponseMemory::new(config.request_memory_bytes),
            controller: build_controller_link(&quorum, clock, &partitions, &peers),
            quorum,
            policies,
            coordinators,
            replicas,
            peers,
            remote_log_manager,
            authentication,
            partitions,
            cluster_clock,
            metrics,
        })
    }

    /// Moves the subsystems into the broker's three layers: the context, the replica manager and the broker itself.
    fn into_broker(
        self,
        config: &Arc<NodeConfig>,
        environment: &NodeEnvironment,
        dirs: LockedLogDirs,
        addresses: &BoundListeners,
        state: InitialState,
        rng: &mut SeededRng,
    ) -> Arc<Broker> {
        let (epoch, stage) = match state {
            InitialState::Unregistered => (BrokerEpoch::NONE, lifecycle_stage::STARTING),
            InitialState::Serving(epoch) => (epoch, lifecycle_stage::SERVING),
        };

        let sessions =
            FetchSessions::new(config.fetch_session_slots, SeededRng::new(rng.next_u64()));
        let context = Arc::new(NodeContext {
            node_id: NodeId(config.node_id),
            cluster_id: dirs.cluster_id,
            config: Arc::clone(config),
            clock: Arc::clone(&environment.clock),
            cluster_clock: self.cluster_clock,
            metrics: self.metrics,
            secret_rng: Mutex::new(SeededRng::new(rng.next_u64())),
            quorum: self.quorum,
            controller: self.controller,
            peers: self.peers,
            inter_broker_listener: config.inter_broker_listener().to_owned(),
            controllers: controller_endpoints(config, addresses),
            epoch: AtomicI64::new(epoch.0),
            lifecycle_stage: AtomicU8::new(stage),
            ready: AtomicBool::new(false),
            wants_fencing: AtomicBool::new(false),
            halt: HaltReason::default(),
            release_memory: environment.release_memory,
        });

        let replica_manager = Arc::new(ReplicaManager {
            context: Arc::clone(&context),
            partitions: self.partitions,
            log_dirs: dirs.handles,
            prefetcher: ColdReadPrefetcher::new(environment.memory_usage),
        });

        Arc::new(Broker {
            coordinators: self
                .coordinators
                .connect_subsystems(&replica_manager, Arc::clone(&self.policies.authorization)),
            mirrors: mirror_runtime::MirrorManager::new(
                Arc::clone(&replica_manager),
                environment.mirror_transport.clone(),
            ),
            context,
            replica_manager,
            replicas: self.replicas,
            remote_log_manager: self.remote_log_manager,
            authentication: self.authentication,
            authorization: self.policies.authorization,
            throttle: self.policies.throttle,
            request_memory: self.request_memory,
            response_resources: ResponseResources::new(
                self.response_memory,
                Arc::clone(&environment.disk),
            ),
            sessions,
            delayed_follower_fetches: DelayedFollowerFetches::default(),
            client_telemetry: client_telemetry_store(config),
            broker_watches: self.policies.broker_watches,
            large_metadata_lock: tokio::sync::Mutex::new(()),
            recently_fenced_brokers: self.policies.recently_fenced,
            refused_batches: RefusedBatches::default(),
            schemas: OnceLock::new(),
            sql_server_url: OnceLock::new(),
            sample_history: SampleHistory::default(),
        })
    }
}

fn invalid(error: ConfigError) -> StartError {
    StartError::Configuration(error.into())
}

/// Loads the metadata log and checks that the configuration is consistent with it.
fn load_metadata(
    config: &Arc<NodeConfig>,
    environment: &NodeEnvironment,
    progress: &RecoveryProgress,
    dirs: &LockedLogDirs,
    rng: &mut SeededRng,
) -> Result<raft_runtime::LoadedMetadata, StartError> {
    let controller = build_controller(config, environment, &dirs.cluster_id, rng);
    let loaded = raft_runtime::load(
        &environment.disk,
        config,
        &dirs.metadata,
        controller,
        progress,
        environment.disabled_checks.skip_voter_catch_up,
    )?;

    loaded
        .check_quorum_config(config)
        .map_err(|error| StartError::Configuration(error.into()))?;
    Ok(loaded)
}

/// Joins the cluster, or starts as a single-node cluster.
fn join_cluster(
    config: &NodeConfig,
    quorum: &Arc<MetadataQuorum>,
    partitions: &Arc<PartitionRegistry>,
    controller: &ControllerClient,
    incarnation: Uuid,
) -> Result<(), StartError> {
    if quorum.is_sole_voter() {
        return start_single_voter(config, quorum, partitions, controller);
    }
    partitions.join_cluster(incarnation);
    Ok(())
}

/// Creates the link to the active controller, on this node or another.
fn build_controller_link(
    quorum: &Arc<MetadataQuorum>,
    clock: &Arc<dyn Clock>,
    partitions: &Arc<PartitionRegistry>,
    connections: &PeerConnections,
) -> ControllerClient {
    let controller_connections = ControllerConnections {
        heartbeat_transport: Arc::clone(&connections.heartbeats),
        internal: Arc::clone(&connections.controller),
        forwarding_transport: Arc::clone(&connections.forwarded_requests),
    };
    ControllerClient::new(
        Arc::clone(quorum),
        Arc::clone(clock),
        Arc::clone(partitions) as _,
        controller_connections,
    )
}

/// Returns the quorum's dependencies: the metadata log directory, the clock, the connections and the metrics.
fn quorum_dependencies(
    config: &NodeConfig,
    dirs: &LockedLogDirs,
    clock: &Arc<dyn Clock>,
    connections: &PeerConnections,
    metrics: &Arc<Metrics>,
) -> QuorumDependencies {
    let log_dir = SharedLogDir::find(&dirs.handles, &config.metadata_log_dir)
        .expect("the metadata directory should be one of the node's log directories");

    QuorumDependencies {
        log_dir,
        clock: Arc::clone(clock),
        peer_transport: Arc::clone(&connections.quorum),
        voter_change_transport: Arc::clone(&connections.forwarded_requests),
        metrics: Arc::clone(metrics),
    }
}

/// Creates the connections to the other nodes.
///
/// The connections for replication, transaction markers and share group state run on a separate thread, because
/// handling their responses can block on a disk. This keeps them from delaying heartbeats and the metadata quorum.
fn peer_connections(
    config: &NodeConfig,
    environment: &NodeEnvironment,
    authentication: &Authentication,
) -> PeerConnections {
    if let Some(injected) = &environment.peer_connections {
        return injected.clone();
    }

    let controller_security = authentication.controller_security.as_ref();
    let broker_security = authentication.inter_broker_security.as_ref();
    let controller_timeout = Some(keys::CONTROLLER_SOCKET_TIMEOUT_MS);
    let controllers = || sockets::peer_options(config, controller_security, controller_timeout);
    let brokers = || sockets::peer_options(config, broker_security, Some(keys::REQUEST_TIMEOUT_MS));
    // Quorum requests have their own timeout config, and a forwarded request has its client's timeout.
    let own_timeouts = || sockets::peer_options(config, controller_security, None);

    let id = config.node_id;
    let quorum = SocketPeerTransport::new_lazy(id.to_string(), own_timeouts());
    let markers = SocketPeerTransport::new_lazy(format!("{id}-markers"), brokers());
    PeerConnections {
        heartbeats: quorum.with_separate_connections(format!("{id}-heartbeats"), controllers()),
        controller: quorum.with_separate_connections(format!("{id}-controller"), controllers()),
        forwarded_requests: quorum
            .with_separate_connections(format!("{id}-clients"), own_timeouts()),
        liveness_probes: quorum.with_separate_connections(format!("{id}-signs"), brokers()),
        epochs: quorum.with_separate_connections(format!("{id}-epochs"), brokers()),
        transactions: quorum.with_separate_connections(format!("{id}-transactions"), brokers()),
        share_state: markers.with_separate_connections(format!("{id}-shares"), brokers()),
        metrics_queries: quorum.with_separate_connections(format!("{id}-observation"), brokers()),
        replicas: SocketPeerTransport::new_lazy(
            format!("broker-{id}-fetcher-0"),
            sockets::fetcher_options(config, broker_security),
        ),
        markers,
        quorum,
    }
}

fn client_telemetry_store(config: &NodeConfig) -> ClientTelemetryStore {
    ClientTelemetryStore::new(
        usize::try_from(config.get(keys::THALWEG_METRICS_SERIES_MAX)).unwrap_or(0),
    )
}

fn build_controller(
    config: &NodeConfig,
    environment: &NodeEnvironment,
    cluster_id: &str,
    rng: &mut SeededRng,
) -> Controller {
    let settings = Settings {
        node_id: types::NodeId(config.node_id),
        cluster_id: cluster_id.to_owned(),
        num_partitions: config.num_partitions,
        default_replication_factor: config.default_replication_factor,
        delete_topic_enable: config.delete_topic_enable,
        session_timeout_ms: config.get(keys::BROKER_SESSION_TIMEOUT_MS),
        unclean_recovery_timeout_ms: config.get(keys::THALWEG_UNCLEAN_RECOVERY_TIMEOUT_MS),
        partition_changes_per_batch: environment.partition_changes_per_batch,
        node_configs: config.set.clone(),
        tokens: token_key(config).map(|key| DelegationTokenConfig {
            key,
            lifetime_ms_max: config.get(keys::DELEGATION_TOKEN_MAX_LIFETIME_MS),
            expiry_time_ms: config.get(keys::DELEGATION_TOKEN_EXPIRY_TIME_MS),
        }),
    };
    Controller::new(settings, SeededRng::new(rng.next_u64()))
        .with_disabled_checks(environment.disabled_checks.controller)
}

/// Becomes the leader of a quorum that has no other voter.
fn start_single_voter(
    config: &NodeConfig,
    quorum: &MetadataQuorum,
    partitions: &PartitionRegistry,
    controller: &ControllerClient,
) -> Result<(), StartError> {
    quorum.start_as_sole_voter()?;
    partitions.retire_stray_dirs(&quorum.image());
    assign_directories(config, quorum, partitions, controller)
}

/// Reports to the controller which log directory each partition was found in.
/// This must happen before the broker registers. Registering replaces the broker's list of log directories, and after
/// that a later startup could no longer tell that a partition may be in a missing directory.
fn assign_directories(
    config: &NodeConfig,
    quorum: &MetadataQuorum,
    partitions: &PartitionRegistry,
    controller: &ControllerClient,
) -> Result<(), StartError> {
    // A broker that is not in the metadata yet has no broker epoch, which AssignReplicasToDirs requires. Its log
    // directory assignments stay pending and are sent after it has registered.
    let node = NodeId(config.node_id);
    let Some(broker_epoch) = quorum.image().broker(node).map(|broker| broker.epoch()) else {
        return Ok(());
    };

    for request in partitions.assignments.build_requests(node, broker_epoch.0) {
        controller.submit_and_sync(0, &request)?;
        partitions.assignments.mark_processed(&request);
    }
    Ok(())
}

fn controller_endpoints(config: &NodeConfig, addresses: &BoundListeners) -> Vec<NodeEndpoint> {
    let controllers = addresses
        .iter()
        .filter(|(listener, _)| listener.is_controller);
    let endpoint = |(listener, address): &(Listener, SocketAddr)| NodeEndpoint {
        node: NodeId(config.node_id),
        listener: listener.name.clone(),
        host: advertised_host(listener, *address),
        port: i32::from(advertised_port(listener, *address)),
        rack: None,
        fenced: false,
    };
    controllers.map(endpoint).collect()
}

/// Binds every configured listener. Returns their addresses, and their sockets unless the node uses none.
fn bind_listeners(
    config: &NodeConfig,
    network: NetworkMode,
    authentication: &Authentication,
    metrics: &Arc<Metrics>,
    quotas: &Arc<ConnectionQuotas>,
    request_memory: &Arc<RequestMemory>,
    response_memory: &Arc<ResponseMemory>,
) -> Result<(BoundListeners, Vec<network::Listener>), StartError> {
    let mut addresses = Vec::new();
    let mut sockets = Vec::new();
    for listener in &config.listeners {
        let mut options = ListenerOptions::new(&listener.name, Arc::clone(quotas));
        configure_from_node(config, listener, network, &mut options);
        options.tls = authentication.tls(&listener.name);
        options.request_memory = Arc::clone(request_memory);
        options.response_memory = Arc::clone(response_memory);
        options.observer = Arc::new(ConnectionMetrics::new(metrics, &listener.name));

        let resolved = resolve_bind_address(listener)?;
        let (socket, address) =
            bind_listener_socket(resolved, listener.bind_endpoint.port, network, options)
                .map_err(|source| bind_error(listener, source))?;

        addresses.push((listener.clone(), address));
        sockets.extend(socket);
    }

    Ok((addresses, sockets))
}

/// Sets the options of a listener that come from the node's configuration.
fn configure_from_node(
    config: &NodeConfig,
    listener: &Listener,
    network: NetworkMode,
    options: &mut ListenerOptions,
) {
    sockets::configure_listener(config, listener, options);
    if matches!(network, NetworkMode::Sockets) {
        options.segment_descriptors =
            FileLimitedDisk::descriptors_for(partition_log::segments_open_max());
    }

    let backlog = config.get(keys::SOCKET_LISTEN_BACKLOG_SIZE);
    options.backlog = i32::try_from(backlog).unwrap_or(DEFAULT_LISTEN_BACKLOG);
    options.request_bytes_max = config.request_bytes_max;

    // A negative value disables the idle timeout.
    let idle_ms = config.get(keys::CONNECTIONS_MAX_IDLE_MS);
    options.idle_max = u64::try_from(idle_ms).ok().map(Duration::from_millis);
}

/// Opens a listener's socket, if sockets are in use, and returns its address. Without a `resolved` address, the socket
/// is bound to `port` on all interfaces.
fn bind_listener_socket(
    resolved: Option<SocketAddr>,
    port: u16,
    network: NetworkMode,
    options: ListenerOptions,
) -> std::io::Result<(Option<network::Listener>, SocketAddr)> {
    if network == NetworkMode::Frames {
        let wildcard = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        return Ok((None, resolved.unwrap_or(wildcard)));
    }

    let socket = match resolved {
        Some(address) => network::Listener::bind_without_listening(address, options)?,
        None => network::Listener::bind_wildcard_without_listening(port, options)?,
    };

    let address = socket.local_addr()?;
    Ok((Some(socket), address))
}

fn advertised_host(listener: &Listener, bound: SocketAddr) -> String {
    match listener.advertised_endpoint.host.as_str() {
        // With no advertised host, Kafka always uses the system's hostname. Thalweg uses the hostname only for a
        // wildcard address. Otherwise it advertises the bound address, which is known to reach the node.
        "" if bound.ip().is_unspecified() => {
            platform::hostname().unwrap_or_else(|| "localhost".to_owned())
        }
        "" => bound.ip().to_string(),
        host => host.to_owned(),
    }
}

fn advertised_port(listener: &Listener, bound: SocketAddr) -> u16 {
    if listener.advertised_endpoint.port == 0 {
        bound.port()
    } else {
        listener.advertised_endpoint.port
    }
}

/// Builds the registration that this node sends to the controller.
fn build_registration(
    config: &NodeConfig,
    dirs: &LockedLogDirs,
    addresses: &BoundListeners,
    incarnation_id: Uuid,
) -> RegistrationRequests {
    let mut requests = RegistrationRequests {
        broker: None,
        controller: None,
    };

    if config.roles.broker {
        requests.broker = Some(broker_registration(config, dirs, addresses, incarnation_id));
    }
    if config.roles.controller {
        requests.controller = Some(controller_registration(
            config.node_id,
            incarnation_id,
            addresses,
        ));
    }

    requests
}

/// Builds the registration request for this node's broker.
fn broker_registration(
    config: &NodeConfig,
    dirs: &LockedLogDirs,
    addresses: &BoundListeners,
    incarnation_id: Uuid,
) -> BrokerRegistrationRequest<'static> {
    let listeners = addresses
        .iter()
        .filter(|(listener, _)| !listener.is_controller)
        .map(|(listener, address)| registration::Listener {
            name: Cow::Owned(listener.name.clone()),
            host: Cow::Owned(advertised_host(listener, *address)),
            port: advertised_port(listener, *address),
            security_protocol: listener.protocol.id(),
            ..Default::default()
        })
        .collect();

    let features = metadata::SUPPORTED_FEATURES
        .iter()
        .map(|feature| registration::Feature {
            name: Cow::Borrowed(feature.name),
            min_supported_version: feature.min,
            max_supported_version: feature.max,
            ..Default::default()
        })
        .collect();

    let online_dir_ids = dirs
        .handles
        .iter()
        .filter(|handle| !handle.is_offline())
        .filter_map(|handle| handle.dir.meta().directory_id)
        .collect();
    let uses_fsync = config.text(keys::LOG_DURABILITY) == Some("fsync");

    BrokerRegistrationRequest {
        broker_id: config.node_id,
        cluster_id: Cow::Owned(dirs.cluster_id.clone()),
        incarnation_id,
        listeners,
        features,
        rack: config.rack.clone().map(Cow::Owned),
        previous_broker_epoch: dirs.previous_broker_epoch.0,
        log_dirs: online_dir_ids,
        unknown_tags: protocol::wire::UnknownTags::single(
            protocol::custom_tagged_fields::FSYNC_DURABILITY_TAG,
            vec![u8::from(uses_fsync)],
        ),
        ..BrokerRegistrationRequest::default()
    }
}

/// Registers this node as a broker and as a controller, and unfences the broker, using a single disk sync. Used when
/// the node is the quorum's only voter.
fn register_locally(
    controller: &ControllerClient,
    registration: &RegistrationRequests,
    partitions: &PartitionRegistry,
) -> Result<BrokerEpoch, StartError> {
    let Some(request) = &registration.broker else {
        if let Some(request) = &registration.controller {
            controller.submit_and_sync(0, request)?;
        }
        return Ok(BrokerEpoch::NONE);
    };

    let response = controller.submit_without_sync(REGISTRATION_VERSION, request)?;
    let broker_epoch = BrokerEpoch(response.broker_epoch);
    if let Some(request) = &registration.controller {
        controller.submit_without_sync(0, request)?;
    }
    partitions.on_registered_locally();

    // Report damaged logs before the broker is unfenced, so that they are not elected.
    submit_log_reports(
        controller,
        partitions,
        NodeId(request.broker_id),
        broker_epoch,
    )?;

    let heartbeat = BrokerHeartbeatRequest {
        broker_id: request.broker_id,
        broker_epoch: broker_epoch.0,
        // Report the broker as caught up to its own registration record. This is safe because that record is published
        // before any request is served.
        current_metadata_offset: broker_epoch.0,
        ..BrokerHeartbeatRequest::default()
    };
    controller.submit_and_sync(HEARTBEAT_VERSION, &heartbeat)?;
    Ok(broker_epoch)
}

/// Passes all queued log reports to the local controller, without syncing the metadata log.
fn submit_log_reports(
    controller: &ControllerClient,
    partitions: &PartitionRegistry,
    node: NodeId,
    broker_epoch: BrokerEpoch,
) -> Result<(), StartError> {
    while partitions.log_reports.has_unsent() {
        let reports = partitions
            .log_reports
            .next_batch(types::LeaderEpoch::NONE, broker_epoch);
        let report_request = LogReport::build_request(node, broker_epoch, &reports);
        controller.submit_without_sync(0, &report_request)?;
        partitions.log_reports.mark_processed(&reports);
    }
    Ok(())
}

/// Builds the registration request for this node's controller.
fn controller_registration(
    controller_id: i32,
    incarnation_id: Uuid,
    addresses: &BoundListeners,
) -> ControllerRegistrationRequest<'static> {
    let listeners = addresses
        .iter()
        .filter(|(listener, _)| listener.is_controller)
        .map(
            |(listener, address)| controller_registration_request::Listener {
                name: Cow::Owned(listener.name.clone()),
                host: Cow::Owned(advertised_host(listener, *address)),
                port: advertised_port(listener, *address),
                security_protocol: listener.protocol.id(),
                ..Default::default()
            },
        )
        .collect();

    let features = metadata::SUPPORTED_FEATURES
        .iter()
        .map(|feature| controller_registration_request::Feature {
            name: Cow::Borrowed(feature.name),
            min_supported_version: feature.min,
            max_supported_version: feature.max,
            ..Default::default()
        })
        .collect();

    ControllerRegistrationRequest {
        controller_id,
        incarnation_id,
        listeners,
        features,
        ..ControllerRegistrationRequest::default()
    }
}
