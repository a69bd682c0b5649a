//! The mirroring state that a node's tasks and request handlers share, and the connections that they open.

use crate::cluster::{self, Cluster, LocalIdentity, MirrorError};
use crate::published_progress::PublishedProgress;
use crate::source_security;
use client::{ChannelOptions, ClientSecurity};
use config::MirrorConfig;
use metadata::{MIRROR_STATE_TOPIC, Mirror};
use network::PeerTransport;
use parking_lot::Mutex;
use partition::ReplicaManager;
use protocol::messages::sync_mirror_replicas_request::SyncMirrorReplicasRequest;
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::messages::verify_mirror_request::VerifyMirrorRequest;
use protocol::messages::verify_mirror_response::VerifyMirrorResponse;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Duration;
use types::{ApiError, NodeId, Uuid};

/// The largest key store or trust store.
const MAX_STORE_BYTES: u64 = 16 << 20;
const MAX_QUEUED_SYNC_REQUESTS: usize = 256;
const MAX_QUEUED_VERIFICATIONS: usize = 8;

pub(crate) type SyncRequest = (
    SyncMirrorReplicasRequest,
    oneshot::Sender<Vec<MirrorLeaderStatus<'static>>>,
);

pub(crate) type VerifyResult = Result<VerifyMirrorResponse<'static>, ApiError>;

pub(crate) type QueuedVerification = (VerifyMirrorRequest<'static>, oneshot::Sender<VerifyResult>);

/// The mirroring state of one node.
pub struct MirrorManager {
    pub(crate) replicas: Arc<ReplicaManager>,
    /// In-memory transport used by the simulator. `None` in production.
    transport: Option<Arc<dyn PeerTransport>>,
    /// The address of this node's inter-broker listener, once it is bound.
    pub(crate) local_address: OnceLock<String>,
    pub(crate) sync_requests: mpsc::Sender<SyncRequest>,
    pub(crate) sync_receiver: Mutex<Option<mpsc::Receiver<SyncRequest>>>,
    pub(crate) verifications: mpsc::Sender<QueuedVerification>,
    pub(crate) verification_receiver: Mutex<Option<mpsc::Receiver<QueuedVerification>>>,
    /// The progress of each mirror, while this node is the coordinator.
    pub(crate) progress: Mutex<BTreeMap<Uuid, Arc<PublishedProgress>>>,
}

impl MirrorManager {
    /// Creates the state of a node whose tasks have not started.
    pub fn new(
        replicas: Arc<ReplicaManager>,
        transport: Option<Arc<dyn PeerTransport>>,
    ) -> Arc<Self> {
        let (sync_requests, sync_receiver) = mpsc::channel(MAX_QUEUED_SYNC_REQUESTS);
        let (verifications, verification_receiver) = mpsc::channel(MAX_QUEUED_VERIFICATIONS);

        Arc::new(Self {
            replicas,
            transport,
            local_address: OnceLock::new(),
            sync_requests,
            sync_receiver: Mutex::new(Some(sync_receiver)),
            verifications,
            verification_receiver: Mutex::new(Some(verification_receiver)),
            progress: Mutex::default(),
        })
    }

    /// Returns whether the node is a broker of a cluster that has a mirror, and so needs the two tasks.
    pub fn is_needed(&self) -> bool {
        let context = &self.replicas.context;
        context.config.roles.broker && context.quorum.borrow_image().mirrors().next().is_some()
    }

    /// Sets the address at which [`MirrorManager::preview`] reaches this cluster. Only the first call has an effect.
    pub fn set_local_address(&self, address: String) {
        self.local_address.get_or_init(|| address);
    }

    /// Returns the mirror coordinator, or [`NodeId::NONE`].
    pub fn coordinator_id(&self) -> NodeId {
        self.replicas
            .context
            .partition_leader(Uuid::ZERO, MIRROR_STATE_TOPIC, 0)
            .map_or(NodeId::NONE, |(node, _)| node)
    }

    /// Connects to a source. Secrets are resolved again for each attempt, so rotating one needs no restart.
    pub(crate) async fn connect_to_source(
        &self,
        config: &MirrorConfig,
        cluster_id: Option<&str>,
    ) -> Result<Cluster, MirrorError> {
        let options = self.source_options(config)?;
        let source = Cluster::connect(&config.bootstrap_servers, options, cluster_id).await?;

        source.apart_from(LocalIdentity::of(&self.replicas.context))
    }

    /// Returns the options of a connection to the source. An error names this broker, whose files and secrets it used.
    pub(crate) fn source_options(
        &self,
        config: &MirrorConfig,
    ) -> Result<ChannelOptions, MirrorError> {
        let node = self.replicas.context.node_id;

        for (name, path) in config.security.iter() {
            if name.ends_with(".location") && !is_store_file(path) {
                let reason = format!(
                    "broker {node}: {name} is {path}, which is not an existing file of at most 16 MiB"
                );
                return Err(reason.into());
            }
        }

        let mut properties = self.replicas.context.config.config_providers.clone();
        for (name, value) in config.security.iter() {
            properties.set(name, value);
        }
        let security = source_security::read(&properties)
            .map_err(|error| format!("broker {node}: {error}"))?;

        Ok(self.channel_options(security, config.request_timeout))
    }

    pub(crate) fn channel_options(
        &self,
        security: Option<Arc<ClientSecurity>>,
        timeout: Duration,
    ) -> ChannelOptions {
        ChannelOptions {
            client_id: format!("thalweg-mirror-{}", self.replicas.context.node_id),
            connect_timeout: timeout,
            request_timeout: timeout,
            response_bytes_max: cluster::MAX_RESPONSE_BYTES,
            security,
            peer_transport: self.transport.clone(),
            ..ChannelOptions::default()
        }
    }

    pub(crate) fn now(&self) -> i64 {
        self.replicas.context.clock.wall_time().0
    }

    /// Spawns a task on the current thread. A panic in it halts the node.
    pub(crate) fn spawn(
        &self,
        task: impl Future<Output = ()> + 'static,
    ) -> tokio::task::JoinHandle<()> {
        let context = Arc::clone(&self.replicas.context);
        tokio::task::spawn_local(async move {
            let _panic_guard = context.halt.panic_guard("a mirroring task");
            task.await;
        })
    }
}

/// Returns whether `path` can be read as a key store or trust store. Reading a pipe or a device would block the thread.
fn is_store_file(path: &str) -> bool {
    std::fs::metadata(path.trim()).is_ok_and(|file| file.is_file() && file.len() <= MAX_STORE_BYTES)
}

pub(crate) fn parse_settings(mirror: &Mirror) -> Result<MirrorConfig, MirrorError> {
    MirrorConfig::parse(&mirror.settings)
        .map_err(|error| format!("mirror {}: {error}", mirror.name).into())
}
