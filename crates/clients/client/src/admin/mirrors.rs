//! Mirrors, which copy another cluster's topics with their offsets. Apache Kafka does not have these requests.

use super::Admin;
use crate::error::Error;
use channel::Channel;
use protocol::messages::alter_mirror_request::{AlterMirrorRequest, MirrorSetting};
use protocol::messages::alter_mirror_response::MirrorPreview;
use protocol::messages::describe_mirrors_request::DescribeMirrorsRequest;
use protocol::messages::describe_mirrors_response::{DescribeMirrorsResponse, DescribedMirror};
use protocol::messages::verify_mirror_request::{ChecksumRange, VerifyMirrorRequest};
use protocol::messages::verify_mirror_response::{UncheckedRange, VerifyMirrorResponse};
use protocol::mirror::{CutoverKind, MirrorOperation};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long to wait for the coordinator's progress. Mirrors are described without it if the coordinator hangs.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(5);
const DESCRIBE_CONTEXT: &str = "cannot describe mirrors";

/// A change to a mirror.
#[derive(Clone, Debug)]
pub enum MirrorChange {
    /// Creates the mirror with these settings, of which `bootstrap.servers` is required.
    Create(BTreeMap<String, String>),
    /// Changes settings. `None` restores the default.
    Alter(BTreeMap<String, Option<String>>),
    /// Stops copying.
    Pause,
    /// Continues copying, and cancels a cutover that is still waiting.
    Resume,
    /// Starts a promotion or a failover. [`Admin::describe_mirrors`] shows when it is complete.
    Cutover(CutoverKind),
    /// Starts a promotion or a failover of these topics and their groups. The mirror continues with its other topics.
    CutoverTopics(CutoverKind, BTreeSet<String>),
    /// Deletes the mirror.
    Delete {
        /// Whether to delete the topics that are still read-only. Without it, such a topic is an error.
        delete_topics: bool,
    },
}

impl Admin {
    /// Creates, changes or deletes a mirror. Requires Alter on the cluster.
    ///
    /// # Errors
    ///
    /// Returns INVALID_CONFIG if a setting is invalid or the source cannot be reached with it, RESOURCE_NOT_FOUND or
    /// DUPLICATE_RESOURCE for a wrong name, and INVALID_REQUEST if the mirror's state forbids the change.
    pub async fn alter_mirror(&self, name: &str, change: &MirrorChange) -> Result<(), Error> {
        let (operation, request) = alter_mirror_request(name, change);

        let verb = match operation {
            MirrorOperation::Failover => "fail over",
            MirrorOperation::FailoverTopics => "fail over topics of",
            MirrorOperation::PromoteTopics => "promote topics of",
            other => other.name(),
        };
        let context = format!("cannot {verb} mirror {name}");

        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.controller_channel().await?, &request)
                .await?;
            let response = frame.decode()?;

            Error::check_error_code(
                &*context,
                response.error_code,
                response.error_message.as_deref(),
            )
        };

        self.client.with_retries(&context, attempt).await
    }

    /// Describes what [`MirrorChange::Create`] with these settings would copy and remove, and changes nothing. Requires
    /// Alter on the cluster.
    ///
    /// # Errors
    ///
    /// Returns INVALID_CONFIG if a setting is invalid or the source cannot be reached with it, and DUPLICATE_RESOURCE
    /// if the name is taken.
    pub async fn preview_mirror(
        &self,
        name: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<MirrorPreview<'static>, Error> {
        let settings = settings.iter().map(|(name, value)| MirrorSetting {
            name: name.clone().into(),
            value: Some(value.clone().into()),
            ..MirrorSetting::default()
        });
        let request = AlterMirrorRequest {
            name: name.into(),
            operation: MirrorOperation::PreviewCreate.name().into(),
            settings: settings.collect(),
            ..AlterMirrorRequest::default()
        };

        let context = format!("cannot preview mirror {name}");
        let attempt = async || {
            // Unlike a real change, a preview is answered by the broker that receives it, not the controller.
            let channel = self.client.any_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?.into_owned();

            let message = response.error_message.as_deref();
            Error::check_error_code(&*context, response.error_code, message)?;
            Ok(response.preview.unwrap_or_default())
        };
        self.client.with_retries(&context, attempt).await
    }

    /// Describes the mirror with this name, or all mirrors. Requires Describe on the cluster. A mirror has no
    /// `progress` while the mirror coordinator is unavailable.
    ///
    /// # Errors
    ///
    /// Fails if no broker responds, or with an [unsupported](Error::is_unsupported) error on Apache Kafka.
    pub async fn describe_mirrors(
        &self,
        name: Option<&str>,
    ) -> Result<Vec<DescribedMirror<'static>>, Error> {
        let request = DescribeMirrorsRequest {
            name: name.map(Into::into),
            ..Default::default()
        };

        let attempt = async || {
            let channel = self.client.any_channel().await?;
            self.send_describe_mirrors(&channel, &request).await
        };
        let response = self.client.with_retries(DESCRIBE_CONTEXT, attempt).await?;

        // The progress must come from the mirror coordinator. A negative ID means that there is none.
        let has_all_progress = response
            .mirrors
            .iter()
            .all(|mirror| mirror.progress.is_some());
        if has_all_progress || response.coordinator_id < 0 {
            return Ok(response.mirrors);
        }

        let from_coordinator = async {
            let channel = self
                .client
                .channel_to_known_broker(response.coordinator_id)
                .await?;
            self.send_describe_mirrors(&channel, &request).await
        };
        match tokio::time::timeout(COORDINATOR_TIMEOUT, from_coordinator).await {
            Ok(Ok(with_progress)) => Ok(with_progress.mirrors),
            Ok(Err(error)) => {
                tracing::debug!(%error, "the mirror coordinator is unavailable");
                Ok(response.mirrors)
            }
            Err(_timed_out) => Ok(response.mirrors),
        }
    }

    async fn send_describe_mirrors(
        &self,
        channel: &Channel,
        request: &DescribeMirrorsRequest<'_>,
    ) -> Result<DescribeMirrorsResponse<'static>, Error> {
        let frame = self.client.send(channel, request).await?;
        let response = frame.decode()?.into_owned();

        let message = response.error_message.as_deref();
        Error::check_error_code(DESCRIBE_CONTEXT, response.error_code, message)?;
        Ok(response)
    }

    /// Compares this cluster with a mirror's source: `topics`, or all topics if there are none, and their configs,
    /// groups, ACLs and schemas. Requires Alter on the cluster. Differences are part of the response.
    ///
    /// # Errors
    ///
    /// Returns RESOURCE_NOT_FOUND for an unknown mirror, and INVALID_REQUEST if the mirror does not copy one of the
    /// topics or a cluster cannot be read.
    pub async fn verify_mirror(
        &self,
        name: &str,
        topics: &[String],
    ) -> Result<VerifyMirrorResponse<'static>, Error> {
        let request = VerifyMirrorRequest {
            name: name.into(),
            topics: topics.iter().map(Into::into).collect(),
            ..VerifyMirrorRequest::default()
        };

        self.send_verification(&request).await
    }

    /// Compares the batches in `ranges`, which come from [`Admin::verify_mirror`], for a few seconds. The response has
    /// the ranges that are left.
    ///
    /// # Errors
    ///
    /// Fails as [`Admin::verify_mirror`] does.
    pub async fn verify_mirror_checksums(
        &self,
        name: &str,
        ranges: &[UncheckedRange<'_>],
    ) -> Result<VerifyMirrorResponse<'static>, Error> {
        if ranges.is_empty() {
            return Ok(VerifyMirrorResponse::default());
        }

        let mut request = VerifyMirrorRequest {
            name: name.into(),
            ..VerifyMirrorRequest::default()
        };
        for range in ranges {
            request.ranges.push(ChecksumRange {
                topic: (*range.topic).into(),
                partition_index: range.partition_index,
                start_offset: range.start_offset,
                end_offset: range.end_offset,
                ..ChecksumRange::default()
            });
        }

        self.send_verification(&request).await
    }

    async fn send_verification(
        &self,
        request: &VerifyMirrorRequest<'_>,
    ) -> Result<VerifyMirrorResponse<'static>, Error> {
        let context = format!("cannot verify mirror {}", request.name);

        let attempt = async || {
            let channel = self.client.any_channel().await?;
            let frame = self.client.send(&channel, request).await?;
            let response = frame.decode()?.into_owned();

            let message = response.error_message.as_deref();
            Error::check_error_code(&*context, response.error_code, message)?;
            Ok(response)
        };
        self.client.with_retries(&context, attempt).await
    }
}

/// Returns the operation that performs `change`, and its request.
fn alter_mirror_request<'a>(
    name: &'a str,
    change: &'a MirrorChange,
) -> (MirrorOperation, AlterMirrorRequest<'a>) {
    let mut request = AlterMirrorRequest {
        name: name.into(),
        ..AlterMirrorRequest::default()
    };

    let operation = match change {
        MirrorChange::Create(settings) => {
            for (name, value) in settings {
                request.settings.push(mirror_setting(name, Some(value)));
            }
            MirrorOperation::Create
        }
        MirrorChange::Alter(settings) => {
            for (name, value) in settings {
                request
                    .settings
                    .push(mirror_setting(name, value.as_deref()));
            }
            MirrorOperation::Alter
        }
        MirrorChange::Pause => MirrorOperation::Pause,
        MirrorChange::Resume => MirrorOperation::Resume,
        MirrorChange::Cutover(CutoverKind::Promotion) => MirrorOperation::Promote,
        MirrorChange::Cutover(kind) => {
            request.transactions = kind.name().into();
            MirrorOperation::Failover
        }
        MirrorChange::CutoverTopics(kind, topics) => {
            request.topics = topics.iter().map(Into::into).collect();
            if *kind == CutoverKind::Promotion {
                MirrorOperation::PromoteTopics
            } else {
                request.transactions = kind.name().into();
                MirrorOperation::FailoverTopics
            }
        }
        MirrorChange::Delete { delete_topics } => {
            request.delete_topics = *delete_topics;
            MirrorOperation::Delete
        }
    };

    request.operation = operation.name().into();
    (operation, request)
}

fn mirror_setting<'a>(name: &'a str, value: Option<&'a str>) -> MirrorSetting<'a> {
    MirrorSetting {
        name: name.into(),
        value: value.map(Into::into),
        ..MirrorSetting::default()
    }
}
