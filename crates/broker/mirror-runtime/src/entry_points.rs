//! The methods with which the broker runs the mirroring tasks and hands requests to them.

use crate::cluster::{Cluster, MirrorError};
use crate::manager::MirrorManager;
use crate::timing::LOCAL_TIMEOUT;
use crate::verification::{self, LocalAccess};
use crate::{coordinator, leaders};
use client::ClientSecurity;
use config::MirrorConfig;
use metadata::Mirror;
use protocol::messages::alter_mirror_response::MirrorPreview;
use protocol::messages::describe_mirrors_response::{DescribedMirror, DescribedMirrorSetting};
use protocol::messages::sync_mirror_replicas_request::SyncMirrorReplicasRequest;
use protocol::messages::sync_mirror_replicas_response::SyncMirrorReplicasResponse;
use protocol::messages::verify_mirror_request::VerifyMirrorRequest;
use protocol::messages::verify_mirror_response::VerifyMirrorResponse;
use std::sync::Arc;
use tokio::sync::oneshot;
use types::{ApiError, ErrorCode};

impl MirrorManager {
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
