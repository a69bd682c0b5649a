//! Cluster mirroring: copies another cluster's topics with their offsets (`docs/rfcs/0004-mirroring.md`).
//!
//! Every broker runs two tasks, each on its own thread:
//!
//! - [`MirrorManager::run_leaders`] fetches the mirrored partitions that the broker leads.
//! - [`MirrorManager::run_coordinator`] is idle unless the broker leads `__thalweg_mirrors`. It then copies topics,
//!   configs, ACLs and group offsets, maintains the recovery point, and drives cutovers. On every broker, it also
//!   responds to VerifyMirror.

mod cluster;
mod coordinator;
mod leaders;
mod schema_log;
mod source_security;
mod source_topics;
mod verification;

use client::{ChannelOptions, ClientSecurity};
use cluster::{Cluster, LocalIdentity, MirrorError};
use config::MirrorConfig;
use coordinator::PublishedProgress;
use leaders::SyncRequest;
use metadata::{MIRROR_STATE_TOPIC, Mirror};
use network::PeerTransport;
use parking_lot::Mutex;
use partition::ReplicaManager;
use protocol::messages::alter_mirror_response::MirrorPreview;
use protocol::messages::describe_mirrors_response::{DescribedMirror, DescribedMirrorSetting};
use protocol::messages::sync_mirror_replicas_request::SyncMirrorReplicasRequest;
use protocol::messages::sync_mirror_replicas_response::SyncMirrorReplicasResponse;
use protocol::messages::verify_mirror_request::VerifyMirrorRequest;
use protocol::messages::verify_mirror_response::VerifyMirrorResponse;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Duration;
use types::{ApiError, ErrorCode, NodeId, Uuid};
use verification::{LocalAccess, QueuedVerification};

/// How often the tasks check the metadata and their retry times.
const TICK: Duration = Duration::from_millis(50);
/// The timeout of requests to the nodes of this cluster.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest key store or trust store.
const MAX_STORE_BYTES: u64 = 16 << 20;
const MAX_QUEUED_SYNC_REQUESTS: usize = 256;
const MAX_QUEUED_VERIFICATIONS: usize = 8;

/// The mirroring state of one node.
pub struct MirrorManager {
    replicas: Arc<ReplicaManager>,
    /// In-memory transport used by the simulator. `None` in production.
    transport: Option<Arc<dyn PeerTransport>>,
    /// The address of this node's inter-broker listener, once it is bound.
    local_address: OnceLock<String>,
    sync_requests: mpsc::Sender<SyncRequest>,
    sync_receiver: Mutex<Option<mpsc::Receiver<SyncRequest>>>,
    verifications: mpsc::Sender<QueuedVerification>,
    verification_receiver: Mutex<Option<mpsc::Receiver<QueuedVerification>>>,
    /// The progress of each mirror, while this node is the coordinator.
    progress: Mutex<BTreeMap<Uuid, Arc<PublishedProgress>>>,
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

    /// Fetches the mirrored partitions that this node leads, until the future is dropped. Needs a `LocalSet`.
    ///
    /// # Panics
    ///
    /// Panics if it is called twice.
    pub async fn run_leaders(self: Arc<Self>) {
        let requests = self
            .sync_receiver
            .lock()
            .take()
            .expect("the task is started once");
        leaders::run(self, requests).await;
    }

    /// Coordinates all mirrors whenever this node is their coordinator, until the future is dropped. Needs a
    /// `LocalSet`. `bootstrap` and `security` connect to the inter-broker listener of this cluster.
    ///
    /// # Panics
    ///
    /// Panics if it is called twice.
    pub async fn run_coordinator(
        self: Arc<Self>,
        bootstrap: String,
        security: Option<Arc<ClientSecurity>>,
    ) {
        let options = self.channel_options(security, LOCAL_TIMEOUT);
        let access = LocalAccess { bootstrap, options };

        let queue = self.verification_receiver.lock().take();
        let queue = queue.expect("the task is started once");

        futures_util::future::join(
            coordinator::run(Arc::clone(&self), &access),
            verification::serve(&self, &access, queue),
        )
        .await;
    }

    /// Handles VerifyMirror on the coordinator's thread.
    ///
    /// # Errors
    ///
    /// Returns RESOURCE_NOT_FOUND for an unknown mirror, INVALID_REQUEST for an unknown topic or if a cluster cannot
    /// be read, and BROKER_NOT_AVAILABLE if that thread is not running or is overloaded.
    pub async fn verify(
        &self,
        request: VerifyMirrorRequest<'static>,
    ) -> Result<VerifyMirrorResponse<'static>, ApiError> {
        // Without any mirror, the thread has not started.
        let mirror = self.replicas.context.image().mirror(&request.name);
        if mirror.is_none() {
            return Err(verification::unknown_mirror());
        }

        let unavailable = || {
            let reason = "the broker cannot take another verification now";
            ApiError::new(ErrorCode::BrokerNotAvailable, reason)
        };
        let (sender, response) = oneshot::channel();
        let queued = self.verifications.try_send((request, sender));
        queued.map_err(|_| unavailable())?;

        response.await.map_err(|_| unavailable())?
    }

    /// Connects to a source, and returns its cluster ID.
    ///
    /// # Errors
    ///
    /// Returns INVALID_CONFIG if a secret cannot be resolved, or the source is unreachable, rejects the credentials, is
    /// this cluster, or does not have the `expected_id`.
    pub async fn check_source(
        &self,
        config: &MirrorConfig,
        expected_id: Option<&str>,
    ) -> Result<String, ApiError> {
        let source = self.connect_to_source(config, expected_id).await;
        source
            .map(|source| source.id())
            .map_err(|error| ApiError::new(ErrorCode::InvalidConfig, error.to_string()))
    }

    /// Sets the address at which [`MirrorManager::preview`] reaches this cluster. Only the first call has an effect.
    pub fn set_local_address(&self, address: String) {
        self.local_address.get_or_init(|| address);
    }

    /// Describes what a new mirror would copy and remove. `security` is for the inter-broker listener.
    ///
    /// # Errors
    ///
    /// Returns DUPLICATE_RESOURCE if the name is taken, INVALID_CONFIG as [`MirrorManager::check_source`] does, and
    /// BROKER_NOT_AVAILABLE if either cluster cannot be described.
    pub async fn preview(
        &self,
        name: &str,
        config: &MirrorConfig,
        security: Option<Arc<ClientSecurity>>,
    ) -> Result<MirrorPreview<'static>, ApiError> {
        if self.replicas.context.image().mirror(name).is_some() {
            let reason = format!("mirror {name} already exists");
            return Err(ApiError::new(ErrorCode::DuplicateResource, reason));
        }

        let source = self
            .connect_to_source(config, None)
            .await
            .map_err(|error| ApiError::new(ErrorCode::InvalidConfig, error.to_string()))?;

        let unavailable =
            |error: MirrorError| ApiError::new(ErrorCode::BrokerNotAvailable, error.to_string());
        let Some(address) = self.local_address.get() else {
            return Err(unavailable("the broker is still starting".into()));
        };
        let options = self.channel_options(security, LOCAL_TIMEOUT);
        let local = Cluster::connect(address, options, None)
            .await
            .map_err(unavailable)?;

        coordinator::preview::preview(self, name, config, &local, &source)
            .await
            .map_err(unavailable)
    }

    /// Returns the mirror coordinator, or [`NodeId::NONE`].
    pub fn coordinator_id(&self) -> NodeId {
        self.replicas
            .context
            .partition_leader(Uuid::ZERO, MIRROR_STATE_TOPIC, 0)
            .map_or(NodeId::NONE, |(node, _)| node)
    }

    /// Describes a mirror without its secrets. Only the coordinator includes the progress.
    pub fn describe(&self, mirror: Mirror) -> DescribedMirror<'static> {
        let published = self.progress.lock().get(&mirror.id).cloned();

        DescribedMirror {
            name: mirror.name.into(),
            state: mirror.state.name().into(),
            source_cluster_id: mirror.source_cluster_id.into(),
            settings: mirror
                .settings
                .into_iter()
                .map(|(name, value)| describe_setting(name, value))
                .collect(),
            selection: mirror.selection.into_iter().map(Into::into).collect(),
            progress: published.map(|published| published.at(self.now())),
            ..DescribedMirror::default()
        }
    }

    /// Handles SyncMirrorReplicas on the thread that fetches.
    ///
    /// # Errors
    ///
    /// Returns BROKER_NOT_AVAILABLE if that thread is not running or is overloaded.
    pub async fn sync_replicas(
        &self,
        request: SyncMirrorReplicasRequest,
    ) -> Result<SyncMirrorReplicasResponse<'static>, ApiError> {
        let unavailable = || {
            ApiError::new(
                ErrorCode::BrokerNotAvailable,
                "the mirror fetchers are not ready",
            )
        };

        // The thread takes the receiver when it starts.
        let is_running = self.sync_receiver.lock().is_none();
        if !is_running {
            return Err(unavailable());
        }

        let (sender, response) = oneshot::channel();
        self.sync_requests
            .try_send((request, sender))
            .map_err(|_| unavailable())?;
        let leaders = response.await.map_err(|_| unavailable())?;

        Ok(SyncMirrorReplicasResponse {
            leaders,
            ..Default::default()
        })
    }

    /// Connects to a source. Secrets are resolved again for each attempt, so rotating one needs no restart.
    async fn connect_to_source(
        &self,
        config: &MirrorConfig,
        cluster_id: Option<&str>,
    ) -> Result<Cluster, MirrorError> {
        let options = self.source_options(config)?;
        let source = Cluster::connect(&config.bootstrap_servers, options, cluster_id).await?;

        source.apart_from(LocalIdentity::of(&self.replicas.context))
    }

    /// Returns the options of a connection to the source. An error names this broker, whose files and secrets it used.
    fn source_options(&self, config: &MirrorConfig) -> Result<ChannelOptions, MirrorError> {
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

    fn channel_options(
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

    fn now(&self) -> i64 {
        self.replicas.context.clock.wall_time().0
    }

    /// Spawns a task on the current thread. A panic in it halts the node.
    fn spawn(&self, task: impl Future<Output = ()> + 'static) -> tokio::task::JoinHandle<()> {
        let context = Arc::clone(&self.replicas.context);
        tokio::task::spawn_local(async move {
            let _panic_guard = context.halt.panic_guard("a mirroring task");
            task.await;
        })
    }
}

/// Cancels a task when it is dropped.
struct TaskGuard(tokio::task::JoinHandle<()>);

impl TaskGuard {
    fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Describes a setting, without its value if that is a secret.
fn describe_setting(name: String, value: String) -> DescribedMirrorSetting<'static> {
    let value = if config::is_secret_mirror_setting(&name) {
        None
    } else {
        Some(value.into())
    };
    DescribedMirrorSetting {
        name: name.into(),
        value,
        ..DescribedMirrorSetting::default()
    }
}

/// Returns whether `path` can be read as a key store or trust store. Reading a pipe or a device would block the thread.
fn is_store_file(path: &str) -> bool {
    std::fs::metadata(path.trim()).is_ok_and(|file| file.is_file() && file.len() <= MAX_STORE_BYTES)
}

fn parse_settings(mirror: &Mirror) -> Result<MirrorConfig, MirrorError> {
    MirrorConfig::parse(&mirror.settings)
        .map_err(|error| format!("mirror {}: {error}", mirror.name).into())
}
