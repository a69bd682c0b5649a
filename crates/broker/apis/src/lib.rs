//! The state that all requests of a node share. It is immutable but for fields that say otherwise; every field has its
//! own lock or none.

use crate::api::configs::describe_configs::resource::CLIENT_METRICS;
use crate::api::envelope;
use crate::api::records::fetch::FollowerFetches;
use crate::authentication::Authentication;
use crate::coordinators::markers::Tellings;
use crate::coordinators::{Cuts, Driver, GroupCoordinator, ProducerIds, ShareCoordinator, TransactionCoordinator};
use crate::halt::Halt;
use crate::lag::Histories;
use crate::node::environment::Lanes;
use crate::node::stage;
use crate::partitions::Partitions;
use crate::partitions::partition::{Partition, Signal};
use crate::replicas::Replicas;
use crate::request::caller::Caller;
use crate::request::changes;
use crate::request::departed::Departed;
use crate::request::living::Living;
use crate::request::pushed::Pushed;
use crate::request::rights::Rights;
use crate::request::schemas::RecordSchemas;
use crate::request::throttle::Throttle;
use crate::request::timers::Timers;
use crate::shares::Shares;
use crate::tiers::Tiers;
use config::{
    ConfigEntry, NodeConfig, Overrides, describe_broker, describe_client_metrics, describe_group, describe_topic,
};
use controller::ControllerRequest;
use log_dirs::ColdReads;
use log_dirs::LogDirHandle;
use metadata::MetadataImage;
use network::{Address, RequestMemory};
use parking_lot::Mutex;
use protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::wire::{Encode, Request, Response};
use raft_runtime::{Asker, ControllerLink, MetadataQuorum};
use replication::FetchSessions;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use telemetry::Metrics;
use tokio::time::Instant;
use types::{Clock, ErrorCode, LeaderEpoch, Monotonic, NodeId, ProducerId, Refusal, SeededRng, TopicPartition, Uuid};

/// The client id under which Kafka's own tools may write to internal topics.
pub(crate) const ADMIN_CLIENT_ID: &str = "__admin_client";

/// How long the active controller on another node may take for what a request of this node needs.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);

/// Between two looks for an active controller, while one is elected.
const ELECTION_PAUSE: Duration = Duration::from_millis(20);

/// A decision of so many records has needed much memory for a moment.
const MANY_RECORDS: usize = 256;

/// The type of a broker's configs among all that have some.
pub(crate) const BROKER_CONFIGS: i8 = 4;

/// The value in force of a broker's config: set for this broker, for all of them, in its file, or the default.
pub(crate) fn broker_config(config: &NodeConfig, image: &MetadataImage, name: &str) -> Option<String> {
    let set = |of: &str| {
        image.configs(BROKER_CONFIGS, of).find(|(key, _)| *key == name).map(|(_, value)| value.trim().to_owned())
    };
    set(&config.node_id.to_string()).or_else(|| set("")).or_else(|| config.value(name).map(str::to_owned))
}

/// The protocols of groups that the node's file does not leave out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupProtocols {
    /// KIP-848.
    pub(crate) consumer: bool,
    /// KIP-1071.
    pub(crate) streams: bool,
}

/// Where a node can be reached.
#[derive(Clone, Debug)]
pub(crate) struct NodeEndpoint {
    pub(crate) node: NodeId,
    pub(crate) listener: String,
    pub(crate) host: String,
    pub(crate) port: i32,
    pub(crate) rack: Option<String>,
    pub(crate) fenced: bool,
}

/// The node as its requests see it.
pub(crate) struct Broker {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) config: Arc<NodeConfig>,
    /// The ways for clients to show who they are.
    pub(crate) authentication: Arc<Authentication>,
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: String,
    pub(crate) partitions: Arc<Partitions>,
    pub(crate) quorum: Arc<MetadataQuorum>,
    pub(crate) controller: ControllerLink,
    pub(crate) log_dirs: Arc<Vec<LogDirHandle>>,
    pub(crate) sessions: Mutex<FetchSessions>,
    pub(crate) follower_fetches: FollowerFetches,
    pub(crate) producer_ids: ProducerIds,
    /// Wakes the coordinators' thread.
    pub(crate) driver: Arc<Driver>,
    pub(crate) groups: Arc<GroupCoordinator>,
    pub(crate) transactions: Arc<TransactionCoordinator>,
    pub(crate) share_states: Arc<ShareCoordinator>,
    pub(crate) share_cuts: Cuts,
    /// The partitions of this node as share groups read them.
    pub(crate) shares: Arc<Shares>,
    /// The lag of groups over time.
    pub(crate) histories: Histories,
    /// The transactions whose partitions are being told that they are over.
    pub(crate) tellings: Tellings,
    pub(crate) replicas: Arc<Replicas>,
    /// For what clients must not guess.
    pub(crate) secrets: Mutex<SeededRng>,
    pub(crate) cold_reads: ColdReads,
    /// Tiered storage, where it is on.
    pub(crate) tiers: Option<Arc<Tiers>>,
    pub(crate) request_memory: Arc<RequestMemory>,
    pub(crate) metrics: Arc<Metrics>,
    /// The rights of all users.
    pub(crate) rights: Arc<Rights>,
    /// And how much.
    pub(crate) throttle: Arc<Throttle>,
    /// The metrics that clients push.
    pub(crate) pushed: Pushed,
    pub(crate) epoch: AtomicI64,
    pub(crate) ready: AtomicBool,
    pub(crate) halt: Halt,
    /// One of [`crate::node::stage`].
    pub(crate) stage: AtomicU8,
    /// The ways to the other nodes.
    pub(crate) lanes: Lanes,
    /// The requests that wait until other brokers have shown that they live.
    pub(crate) living: Living,
    /// The brokers that have just died.
    pub(crate) departed: Arc<Departed>,
    /// `group.coordinator.rebalance.protocols`: asked with every heartbeat.
    pub(crate) group_protocols: GroupProtocols,
    /// Gives free memory back; see [`crate::Environment`].
    pub(crate) release_memory: fn(bool),
    /// Endpoints of the controller listeners of this node, with their real ports.
    pub(crate) controllers: Vec<NodeEndpoint>,
    /// The listener on which brokers reach each other.
    pub(crate) inter_broker_listener: String,
    /// The schemas of records, once they are known.
    pub(crate) schemas: OnceLock<Arc<dyn RecordSchemas>>,
}

impl Broker {
    /// A secret that was never used.
    pub(crate) fn secret(&self) -> (u64, u64) {
        let mut secrets = self.secrets.lock();
        (secrets.next_u64(), secrets.next_u64())
    }

    /// The newest committed metadata.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.quorum.image()
    }

    /// A partition that this node should have, by its topic's name.
    pub(crate) fn partition_by_name(&self, topic: &str, index: i32) -> Result<Arc<Partition>, Refusal> {
        let image = self.quorum.borrowed_image();
        let found = image.topics().by_name(topic);
        let id = found.filter(|topic| topic.partition(index).is_some()).map(metadata::TopicImage::id);
        let id = id.ok_or_else(|| {
            let shown = telemetry::shown(topic);
            Refusal::new(ErrorCode::UnknownTopicOrPartition, format!("partition {shown}-{index} does not exist"))
        })?;
        self.hosted(id, index)
    }

    /// A partition that this node should have, by its topic's id.
    pub(crate) fn partition_by_id(&self, id: Uuid, index: i32) -> Result<Arc<Partition>, Refusal> {
        if let Some(partition) = self.partitions.get(id, index) {
            return Ok(partition);
        }
        match self.quorum.borrowed_image().topics().by_id(id) {
            None => Err(Refusal::new(ErrorCode::UnknownTopicId, format!("topic id {id} does not exist"))),
            Some(topic) if topic.partition(index).is_none() => {
                let why = format!("partition {}-{index} does not exist", topic.name());
                Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, why))
            }
            Some(_) => self.hosted(id, index),
        }
    }

    /// A partition's topic id and index.
    pub(crate) fn key_of(&self, tp: &TopicPartition) -> Result<(Uuid, i32), Refusal> {
        let image = self.quorum.borrowed_image();
        let topic = image.topics().by_name(&tp.topic);
        let gone = || Refusal::new(ErrorCode::UnknownTopicOrPartition, "the topic was deleted");
        Ok((topic.ok_or_else(gone)?.id(), tp.partition.0))
    }

    fn hosted(&self, id: Uuid, index: i32) -> Result<Arc<Partition>, Refusal> {
        if let Some(partition) = self.partitions.get(id, index) {
            return Ok(partition);
        }
        let image = self.quorum.borrowed_image();
        let registration = image.topics().by_id(id).and_then(|topic| topic.partition(index));
        if registration.is_some_and(|registration| !registration.replicas.contains(&self.node_id)) {
            let why = format!("node {} has no replica of this partition", self.node_id);
            return Err(Refusal::new(ErrorCode::NotLeaderOrFollower, why));
        }
        Err(Refusal::new(ErrorCode::KafkaStorageError, "the partition's log could not be opened: see the node's log"))
    }

    /// Whether clients that subscribe to patterns are to leave the topic out.
    pub(crate) fn is_told_internal(&self, topic: &str) -> bool {
        self.is_internal(topic) || topic == crate::lag::TOPIC
    }

    /// Whether only brokers write to the topic.
    pub(crate) fn is_internal(&self, topic: &str) -> bool {
        metadata::is_internal_topic(topic)
    }

    /// Waits for `signal` until `deadline`; false when the deadline came first.
    pub(crate) async fn wait(&self, timers: &Timers, signal: &Signal, deadline: Monotonic) -> bool {
        let left = deadline.since(self.clock.monotonic());
        if left.is_zero() {
            return false;
        }
        timers.within(left, signal.notified()).await.is_some()
    }

    /// Asks the controller for a caller, and waits until its decision is committed and published. The log tells of each
    /// change.
    pub(crate) async fn ask_controller<R>(
        &self,
        caller: &Caller,
        timeout_ms: i32,
        version: i16,
        request: &R,
    ) -> Result<R::Response<'static>, Refusal>
    where
        R: ControllerRequest + Encode,
        R::Response<'static>: Response,
    {
        if timeout_ms <= 0 {
            return Err(Refusal::new(
                ErrorCode::RequestTimedOut,
                "the request allowed no time, so nothing was changed",
            ));
        }
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        if !self.controller.is_here() {
            return self.ask_elsewhere(caller, version, request, timeout).await;
        }
        let now = self.clock.monotonic();
        let principal = caller.principal().to_string();
        let spend = |partitions| self.throttle.spend(caller, now, partitions);
        let by = Asker { principal: &principal, host: Some(caller.address()), spend: &spend };
        let mut changed = Vec::new();
        let see = |before: &MetadataImage, records: &[_]| changed = changes::sentences(before, records);
        let deadline = Instant::now() + timeout;
        let decided = tokio::time::timeout_at(deadline, self.controller.ask_and_see(by, version, request, see)).await;
        let busy =
            |_| Refusal::new(ErrorCode::RequestTimedOut, "the controller is waiting for its disk; nothing was changed");
        let (reply, decided) = decided.map_err(busy)??;
        changes::log(caller, &changed);
        let committed = tokio::time::timeout_at(deadline, self.controller.committed(decided)).await;
        if decided.records >= MANY_RECORDS {
            (self.release_memory)(true);
        }
        match committed {
            Ok(committed) => committed.map(|()| reply),
            Err(_) => {
                let why =
                    "the change was decided but not committed within the request's timeout; it may still take effect";
                Err(Refusal::new(ErrorCode::RequestTimedOut, why))
            }
        }
    }

    /// Sends a caller's request to the active controller, and does so again while there is none: a client notices
    /// nothing of an election.
    pub(crate) async fn ask_elsewhere<R>(
        &self,
        caller: &Caller,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response<'static>, Refusal>
    where
        R: Request + Encode,
        R::Response<'static>: Response,
    {
        // Another node's request is not sent on: that node looks for the controller itself.
        if caller.is_on_controller_listener() {
            return Err(Refusal::new(ErrorCode::NotController, "this node's controller is not the active one"));
        }
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let answer = self.forward(caller, version, request, left).await;
            let is_undecided = match &answer {
                Ok(response) => response.any_error(|code| code == ErrorCode::NotController.code()),
                Err(refusal) => refusal.code == ErrorCode::NotController,
            };
            if !is_undecided || Instant::now() + ELECTION_PAUSE >= deadline {
                return answer;
            }
            tokio::time::sleep(ELECTION_PAUSE).await;
        }
    }

    /// Sends a caller's request on with the caller's rights, and the node's own requests as they are.
    async fn forward<R>(
        &self,
        caller: &Caller,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response<'static>, Refusal>
    where
        R: Request + Encode,
    {
        if caller.is_node() {
            return self.controller.forward(version, request, timeout).await;
        }
        let envelope = envelope::seal(caller, version, request)?;
        envelope::unseal::<R>(version, &self.controller.forward(0, &envelope, timeout).await?)
    }

    /// A producer id that was never given out.
    ///
    /// # Errors
    /// Always COORDINATOR_LOAD_IN_PROGRESS, as in Kafka: an idempotent producer asks again upon that. NOT_CONTROLLER is
    /// for good to some clients, and COORDINATOR_NOT_AVAILABLE lets them look for a coordinator that they have no key
    /// for.
    pub(crate) async fn next_producer_id(&self) -> Result<ProducerId, Refusal> {
        let request = AllocateProducerIdsRequest {
            broker_id: self.node_id.0,
            broker_epoch: self.epoch.load(Ordering::Acquire),
            ..AllocateProducerIdsRequest::default()
        };
        let later = |why: Cow<'static, str>| Refusal::new(ErrorCode::CoordinatorLoadInProgress, why);
        let block = self.controller.ask_wherever(0, &request, CONTROLLER_TIMEOUT).await;
        let block = block.map_err(|refusal| later(refusal.message))?;
        if let Some(code) = ErrorCode::from_code(block.error_code).filter(|code| *code != ErrorCode::None) {
            return Err(later(format!("the controller gives no producer ids: {code:?}").into()));
        }
        let first = block.producer_id_start;
        let id = self.producer_ids.refill(first..first + i64::from(block.producer_id_len));
        id.ok_or_else(|| later("an empty block of producer ids was allocated".into()))
    }

    /// The heartbeat that this broker sends to the controller again and again.
    pub(crate) fn heartbeat(&self, offline: &[Uuid]) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: self.node_id.0,
            broker_epoch: self.epoch.load(Ordering::Acquire),
            current_metadata_offset: self.quorum.borrowed_image().provenance().offset.0,
            offline_log_dirs: offline.to_vec(),
            cordoned_log_dirs: Some(self.cordoned_dirs()),
            ..BrokerHeartbeatRequest::default()
        }
    }

    /// The ids of the log dirs that get no new replicas, in their order: those that `cordoned.log.dirs` names.
    pub(crate) fn cordoned_dirs(&self) -> Vec<Uuid> {
        let named = broker_config(&self.config, &self.quorum.borrowed_image(), "cordoned.log.dirs").unwrap_or_default();
        let named: Vec<&str> = config::words(&named).collect();
        let is_named = |dir: &&LogDirHandle| {
            named.contains(&"*") || named.iter().any(|path| std::path::Path::new(path) == dir.dir.path())
        };
        let cordoned = self.log_dirs.iter().filter(is_named);
        cordoned.filter_map(|dir| dir.dir.meta().directory_id).collect()
    }

    /// The brokers that have a listener of this name.
    pub(crate) fn endpoints(&self, image: &MetadataImage, listener: &str, fenced_too: bool) -> Vec<NodeEndpoint> {
        let brokers = image.brokers().filter(|broker| fenced_too || !broker.is_fenced());
        brokers
            .filter_map(|broker| {
                let (host, port) = broker.endpoint(listener)?;
                Some(NodeEndpoint {
                    node: broker.node(),
                    listener: listener.to_owned(),
                    host: host.to_owned(),
                    port: i32::from(port),
                    rack: broker.record.rack.as_deref().map(str::to_owned),
                    fenced: broker.is_fenced(),
                })
            })
            .collect()
    }

    /// The leader of a partition that another node may have. The topic is known by its id, or by name where that is
    /// zero.
    pub(crate) fn leader_of(&self, id: Uuid, name: &str, index: i32) -> Option<(NodeId, LeaderEpoch)> {
        let image = self.quorum.borrowed_image();
        let topic = if id == Uuid::ZERO { image.topics().by_name(name) } else { image.topics().by_id(id) };
        topic?.partition(index).map(|partition| (partition.leader, partition.leader_epoch))
    }

    /// Where clients of a listener reach these brokers, for answers that name other leaders (KIP-951).
    pub(crate) fn endpoints_of(&self, listener: &str, leaders: &BTreeSet<i32>) -> Vec<NodeEndpoint> {
        if leaders.is_empty() {
            return Vec::new();
        }
        let all = self.endpoints(&self.quorum.borrowed_image(), listener, false);
        all.into_iter().filter(|endpoint| leaders.contains(&endpoint.node.0)).collect()
    }

    /// The controllers, as far as they can be reached: those that have registered, voters or not, and the voters.
    pub(crate) fn controller_endpoints(&self) -> Vec<NodeEndpoint> {
        let named = self.config.value("controller.listener.names").unwrap_or_default();
        let Some(listener) = config::words(named).next().map(str::to_uppercase) else {
            // A node that is alone and has one port cannot be reached as a controller.
            return self.controllers.clone();
        };
        let endpoint = |node: NodeId, host: String, port: u16| {
            let (listener, port) = (listener.clone(), i32::from(port));
            (node, NodeEndpoint { node, listener, host, port, rack: None, fenced: false })
        };
        let voters = self.quorum.status().voters.into_iter().filter_map(|voter| {
            let Address { host, port } = voter.address?;
            Some(endpoint(voter.node, host, port))
        });
        let mut all: BTreeMap<NodeId, NodeEndpoint> = voters.collect();
        all.extend(self.image().controllers().filter_map(|controller| {
            let endpoint_named = controller.end_points.iter().find(|endpoint| *endpoint.name == *listener);
            let found = endpoint_named.or(controller.end_points.first())?;
            Some(endpoint(NodeId(controller.controller_id), found.host.to_string(), found.port))
        }));
        all.extend(self.controllers.first().map(|own| (own.node, own.clone())));
        all.into_values().collect()
    }

    /// A broker that lives: clients send it what is for the controller, and it forwards.
    pub(crate) fn any_alive_broker(&self, image: &MetadataImage) -> NodeId {
        if image.is_alive(self.node_id) {
            return self.node_id;
        }
        image.brokers().find(|broker| !broker.is_fenced()).map_or(NodeId::NONE, metadata::BrokerRegistration::node)
    }

    /// The leader of the metadata quorum.
    pub(crate) fn leader_of_quorum(&self) -> NodeId {
        self.quorum.status().leader
    }

    fn configs(image: &MetadataImage, kind: i8, name: &str) -> BTreeMap<String, String> {
        image.configs(kind, name).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn with_overrides<R>(&self, image: &MetadataImage, describe: impl FnOnce(Overrides<'_>) -> R) -> R {
        let (broker, default_broker) =
            (Self::configs(image, 4, &self.node_id.to_string()), Self::configs(image, 4, ""));
        describe(Overrides { broker: &broker, default_broker: &default_broker, file: &self.config.set })
    }

    /// All configs of a topic.
    pub(crate) fn topic_config_entries(&self, image: &MetadataImage, topic: &str) -> Vec<ConfigEntry> {
        let own = Self::configs(image, 2, topic);
        self.with_overrides(image, |node| describe_topic(&own, node))
    }

    /// All configs of this broker.
    pub(crate) fn broker_config_entries(&self, image: &MetadataImage) -> Vec<ConfigEntry> {
        self.with_overrides(image, describe_broker)
    }

    /// All configs of a group, whether there is such a group or not.
    pub(crate) fn group_config_entries(&self, image: &MetadataImage, group: &str) -> Vec<ConfigEntry> {
        let own = Self::configs(image, 32, group);
        self.with_overrides(image, |node| describe_group(&own, node))
    }

    /// All configs of a subscription to clients' metrics, whether there is such a one or not.
    pub(crate) fn client_metrics_entries(&self, image: &MetadataImage, name: &str) -> Vec<ConfigEntry> {
        describe_client_metrics(&Self::configs(image, CLIENT_METRICS, name))
    }

    /// The configs that are set for all brokers.
    pub(crate) fn default_broker_config_entries(&self, image: &MetadataImage) -> Vec<ConfigEntry> {
        let none = BTreeMap::new();
        let all = Self::configs(image, 4, "");
        let entries = describe_broker(Overrides { broker: &none, default_broker: &all, file: &none });
        entries.into_iter().filter(|entry| all.contains_key(&*entry.name)).collect()
    }

    /// The ids of the log dirs that have failed, as far as they are known.
    pub(crate) fn offline_dirs(&self) -> Vec<Uuid> {
        let offline = self.log_dirs.iter().filter(|dir| dir.is_offline());
        offline.filter_map(|dir| dir.dir.meta().directory_id).collect()
    }

    /// The reason why the node is unhealthy, if it is.
    pub(crate) fn unhealthy(&self) -> Option<String> {
        let offline: Vec<_> = self
            .log_dirs
            .iter()
            .filter(|dir| dir.is_offline())
            .map(|dir| dir.dir.path().display().to_string())
            .collect();
        (!offline.is_empty()).then(|| format!("offline log dirs: {}", offline.join(", ")))
    }

    /// Whether the broker has ever been let serve. Before, what it knows of partitions may be long over.
    pub(crate) fn has_begun(&self) -> bool {
        self.stage.load(Ordering::Relaxed) != stage::STARTING
    }

    /// Whether clients are served.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }
}
