//! Cluster backups, which only Thalweg brokers support.

use super::Admin;
use crate::client::PoolId;
use crate::error::Error;
use channel::Channel;
use protocol::messages::cluster_backup_request::ClusterBackupRequest;
use protocol::messages::cluster_backup_response::ClusterBackupResponse;
use protocol::messages::restore_metadata_request::RestoreMetadataRequest;
use std::borrow::Cow;
use std::time::Duration;
use types::ErrorCode;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Admin {
    /// Describes the cluster's latest backup. With `start`, also requests a new backup, without waiting for it.
    ///
    /// # Errors
    /// Fails if tiered storage is disabled, or if the user lacks Describe (with `start`, Alter) on the cluster.
    pub async fn cluster_backup(
        &self,
        start: bool,
    ) -> Result<ClusterBackupResponse<'static>, Error> {
        let context = if start {
            "cannot start a backup"
        } else {
            "cannot describe the cluster's backups"
        };

        let attempt = async || {
            // Any broker can name the backup coordinator.
            let channel = self.client.any_channel().await?;
            let status = self.send_cluster_backup(channel, false, context).await?;

            let channel = self
                .client
                .channel(PoolId::SHARED, status.coordinator_id)
                .await?;
            let response = self.send_cluster_backup(channel, start, context).await?;

            // The coordinator has moved between the two requests. This error is retriable.
            if response.coordinator_id != status.coordinator_id {
                return Err(Error::broker(
                    context,
                    ErrorCode::NotCoordinator.code(),
                    None,
                ));
            }
            Ok(response)
        };
        self.client.with_retries(context, attempt).await
    }

    async fn send_cluster_backup(
        &self,
        channel: Channel,
        start: bool,
        context: &str,
    ) -> Result<ClusterBackupResponse<'static>, Error> {
        let request = ClusterBackupRequest {
            start,
            ..ClusterBackupRequest::default()
        };
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?.into_owned();

        let message = response.error_message.as_deref();
        Error::check_error_code(context, response.error_code, message)?;
        Ok(response)
    }

    /// Takes a backup, waits for as long as it runs, and describes it. The description lists what it failed to store.
    ///
    /// # Errors
    /// Fails like [`Admin::cluster_backup`], or if no backup was written.
    pub async fn take_cluster_backup(&self) -> Result<ClusterBackupResponse<'static>, Error> {
        let before = self.cluster_backup(true).await?;

        let mut status = before.clone();
        while status.is_running {
            tokio::time::sleep(POLL_INTERVAL).await;
            status = self.cluster_backup(false).await?;
        }

        if let Some(reason) = &status.failure {
            return Err(Error::Invalid(format!("the backup failed: {reason}")));
        }

        let was_interrupted =
            status.coordinator_id != before.coordinator_id || status.latest == before.latest;
        if was_interrupted {
            let message = "the backup failed: its broker has stopped or changed; try again";
            return Err(Error::Invalid(message.to_owned()));
        }

        Ok(status)
    }

    /// Restores metadata from a backup, and returns a message for each credential that was skipped.
    ///
    /// # Errors
    /// Fails if the user lacks ClusterAction or Alter on the cluster.
    pub async fn restore_metadata(
        &self,
        request: &RestoreMetadataRequest<'_>,
    ) -> Result<Vec<String>, Error> {
        let context = "cannot restore the cluster's metadata";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.controller_channel().await?, request)
                .await?;
            let response = frame.decode()?;

            Error::check_error_code(
                context,
                response.error_code,
                response.error_message.as_deref(),
            )?;
            Ok(response.warnings.into_iter().map(Cow::into_owned).collect())
        };

        self.client.with_retries(context, attempt).await
    }
}
