//! The Kafka APIs of a node: dispatch, authentication, authorization, quotas, and one module for each API.
//! Handlers only perform I/O. The logic that decides what may be appended, read or changed is in lower-level crates
//! that do no I/O. Each handler receives only the subsystem that it needs (see `node-context`), and few need the whole
//! [`Broker`].

pub mod api;
pub mod authentication;
pub mod request;

use crate::request::broker_watches::BrokerWatches;
use authentication::Authentication;
use coordinator_runtime::Coordinators;
use mirror_runtime::MirrorManager;
use network::RequestMemory;
use node_context::NodeContext;
use partition::ReplicaManager;
use remote_log_runtime::RemoteLogManager;
use replica_fetcher::ReplicaFetcherManager;
use request::authorization::Authorization;
use request::client_telemetry::ClientTelemetryStore;
use request::fetch_sessions::FetchSessions;
use request::follower_fetches::DelayedFollowerFetches;
use request::recently_fenced::RecentlyFencedBrokers;
use request::refused_batches::RefusedBatches;
use request::response_room::ResponseResources;
use request::sample_history::SampleHistory;
use request::schemas::RecordSchemas;
use request::throttle::ClientQuotaManager;
use std::sync::{Arc, OnceLock};

/// The subsystems of a node, and the state of its request layer.
pub struct Broker {
    /// The node's identity and its view of the cluster.
    pub context: Arc<NodeContext>,
    /// The node's partitions and log directories.
    pub replica_manager: Arc<ReplicaManager>,
    /// The group, transaction and share coordinators.
    pub coordinators: Arc<Coordinators>,
    /// The replica fetchers and pending ISR changes.
    pub replicas: Arc<ReplicaFetcherManager>,
    /// Mirroring from other clusters.
    pub mirrors: Arc<MirrorManager>,
    /// Tiered storage, if it is enabled.
    pub remote_log_manager: Option<Arc<RemoteLogManager>>,
    /// Authenticates connections.
    pub authentication: Arc<Authentication>,
    /// Authorizes requests.
    pub authorization: Arc<Authorization>,
    /// Enforces client quotas.
    pub throttle: Arc<ClientQuotaManager>,
    /// Limits the memory used by partially received requests.
    pub request_memory: Arc<RequestMemory>,
    /// Limits the memory and the file descriptors that unsent records hold.
    pub response_resources: ResponseResources,
    /// The incremental fetch sessions (KIP-227).
    pub sessions: FetchSessions,
    /// The fetches of followers that are waiting for records.
    pub delayed_follower_fetches: DelayedFollowerFetches,
    /// The metrics that clients push (KIP-714).
    pub client_telemetry: ClientTelemetryStore,
    /// The connections with which this broker notices that another has died.
    pub broker_watches: Arc<BrokerWatches>,
    /// Locked while a large Metadata response is built. Building them one at a time bounds their memory.
    pub large_metadata_lock: tokio::sync::Mutex<()>,
    /// The recently fenced brokers.
    pub recently_fenced_brokers: Arc<RecentlyFencedBrokers>,
    /// The produced batches that were recently refused and will be retried.
    pub refused_batches: RefusedBatches,
    /// The registered schemas, for topics that validate records.
    pub schemas: OnceLock<Arc<dyn RecordSchemas>>,
    /// The URL of the node's SQL server, if it runs one.
    pub sql_server_url: OnceLock<String>,
    /// Recent samples of the node's traffic, latency, lag and disk usage.
    pub sample_history: SampleHistory,
}
