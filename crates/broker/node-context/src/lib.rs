//! The identity of a node and its view of the cluster, which every subsystem of the broker needs.
//! The subsystems are layered, and each holds the ones below it. From the bottom up, they are [`NodeContext`],
//! `ReplicaManager` in `partition`, `Coordinators` in `coordinator-runtime`, and `Broker` in `apis`. A function takes
//! the lowest layer that has what it needs, so its signature shows what it can access.

mod cluster_clock;
mod configs;
mod dynamic_config;
mod endpoints;
mod event_loop;
mod halt;
mod node_endpoint;
mod peers;
mod sharded_lock;
mod yield_budget;

pub use cluster_clock::{ClusterClock, OtherNodes};
pub use configs::{BROKER_CONFIGS, TOPIC_CONFIGS, broker_config, quota_window};
pub use dynamic_config::DynamicConfig;
pub use halt::{HaltOnPanic, HaltReason, count_panics, panic_count};
pub use node_endpoint::NodeEndpoint;
pub use peers::PeerConnections;
pub use sharded_lock::{ShardedRwLock, ShardedWriteGuard};
pub use yield_budget::YieldBudget;

use config::NodeConfig;
use metadata::MetadataImage;
use parking_lot::Mutex;
use raft_runtime::{ControllerClient, MetadataQuorum};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use telemetry::Metrics;
use types::{
    ApiError, Clock, ClusterTime, ErrorCode, NodeId, SeededRng, TopicIdPartition, TopicPartition,
};

/// The topic that stores the lag history of consumer groups.
pub const GROUP_LAG_TOPIC: &str = "__thalweg_group_lag";
/// The version of the CreateTopics requests that a node sends for its internal topics.
pub const CREATE_TOPICS_VERSION: i16 = 7;

/// The lifecycle stages of a node, shared by all its components.
pub mod lifecycle_stage {
    /// The controller has not unfenced the broker yet; clients are rejected.
    pub const STARTING: u8 = 0;
    /// The broker serves clients.
    pub const SERVING: u8 = 1;
    /// The broker is in controlled shutdown and serves clients until its partitions have new leaders.
    pub const CONTROLLED_SHUTDOWN: u8 = 2;
    /// The controller has allowed the broker to shut down.
    pub const SHUTDOWN_APPROVED: u8 = 3;
    /// The node is stopping its threads and closing its listeners, with or without the controller's approval.
    pub const STOPPING: u8 = 4;
}

/// A node's identity, its configuration and its view of the cluster.
pub struct NodeContext {
    /// `node.id`.
    pub node_id: NodeId,
    /// The cluster ID from `meta.properties`.
    pub cluster_id: String,
    /// The node's static configuration.
    pub config: Arc<NodeConfig>,
    /// The node's clock: the system clock in production, or a simulated clock in simulation tests.
    pub clock: Arc<dyn Clock>,
    /// The source of [`NodeContext::cluster_time`].
    pub cluster_clock: Arc<ClusterClock>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// The random number generator for secrets, such as values that clients must not be able to guess.
    pub secret_rng: Mutex<SeededRng>,
    /// The metadata log and its committed image.
    pub quorum: Arc<MetadataQuorum>,
    /// Sends requests to the active controller, on this node or another.
    pub controller: ControllerClient,
    /// The connections to other nodes.
    pub peers: PeerConnections,
    /// The name of the listener on which brokers reach each other.
    pub inter_broker_listener: String,
    /// This node's controller listeners, with their bound ports.
    pub controllers: Vec<NodeEndpoint>,
    /// The broker epoch of the current registration.
    pub epoch: AtomicI64,
    /// One of the constants in [`lifecycle_stage`].
    pub lifecycle_stage: AtomicU8,
    /// Whether clients are served.
    pub ready: AtomicBool,
    /// Whether the broker asks to be fenced and rejects clients, because one of its disks has stalled.
    pub wants_fencing: AtomicBool,
    /// The reason why the node must exit. It is empty until the node halts.
    pub halt: HaltReason,
    /// Returns unused heap memory to the operating system. If `all` is false, returns only memory that has been unused
    /// for a while.
    pub release_memory: fn(all: bool),
}

impl NodeContext {
    /// Returns a new random secret.
    pub fn random_secret(&self) -> (u64, u64) {
        let mut secrets = self.secret_rng.lock();
        (secrets.next_u64(), secrets.next_u64())
    }

    /// Returns the time by which stored data ages. Credentials use the node's own wall clock instead, and timeouts its
    /// monotonic clock.
    pub fn cluster_time(&self) -> ClusterTime {
        self.cluster_clock
            .time_at(self.clock.monotonic(), self.clock.wall_time())
    }

    /// Returns the latest committed metadata.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.quorum.image()
    }

    /// Returns the key that identifies a partition by its topic's ID.
    pub fn topic_id_partition(&self, tp: &TopicPartition) -> Result<TopicIdPartition, ApiError> {
        let image = self.quorum.borrow_image();
        let Some(topic) = image.topics().by_name(&tp.topic) else {
            return Err(ApiError::new(
                ErrorCode::UnknownTopicOrPartition,
                "the topic was deleted",
            ));
        };

        Ok(TopicIdPartition {
            topic_id: topic.id(),
            partition: tp.partition,
        })
    }

    /// Returns whether the topic is reported to clients as internal, so that pattern subscriptions exclude it.
    pub fn is_reported_as_internal(&self, topic: &str) -> bool {
        self.is_internal(topic) || topic == GROUP_LAG_TOPIC
    }

    /// Returns whether only brokers may write to the topic.
    pub fn is_internal(&self, topic: &str) -> bool {
        metadata::is_internal_topic(topic)
    }

    /// Returns whether the broker has been unfenced since it started. Until then, its partition state may be very
    /// stale.
    pub fn was_ever_unfenced(&self) -> bool {
        self.lifecycle_stage.load(Ordering::Relaxed) != lifecycle_stage::STARTING
    }

    /// Returns whether the broker is out of service because one of its disks has stalled.
    pub fn wants_fencing(&self) -> bool {
        self.wants_fencing.load(Ordering::Relaxed)
    }

    /// Returns whether clients are served.
    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }
}
