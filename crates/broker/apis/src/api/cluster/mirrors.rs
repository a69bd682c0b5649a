//! AlterMirror, DescribeMirrors, VerifyMirror and SyncMirrorReplicas, which are Thalweg's own APIs.

use crate::Broker;
use crate::api::forwarding::send_to_controller;
use crate::request::caller::Caller;
use network::Reply;
use protocol::messages::alter_mirror_request::AlterMirrorRequest;
use protocol::messages::alter_mirror_response::AlterMirrorResponse;
use protocol::messages::describe_mirrors_request::DescribeMirrorsRequest;
use protocol::messages::describe_mirrors_response::DescribeMirrorsResponse;
use protocol::messages::sync_mirror_replicas_request::SyncMirrorReplicasRequest;
use protocol::messages::verify_mirror_request::VerifyMirrorRequest;
use protocol::mirror::MirrorOperation;
use protocol::wire::FromApiError;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

const TIMEOUT_MS: i32 = 30_000;

pub(crate) fn alter(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterMirrorRequest<'_>,
) -> Reply {
    let broker = Arc::clone(broker);
    let caller = caller.clone();
    let request = request.into_owned();

    Reply::Deferred(Box::pin(async move {
        let result = check_and_forward(&broker, &caller, request).await;
        caller.encode_delayed(&result.unwrap_or_else(|error| FromApiError::from_error(&error)))
    }))
}

/// Sends an AlterMirror request to the controller. The broker that the client connected to serves a preview itself,
/// and checks the source before it sends any other request.
async fn check_and_forward(
    broker: &Broker,
    caller: &Caller,
    mut request: AlterMirrorRequest<'static>,
) -> Result<AlterMirrorResponse<'static>, ApiError> {
    if !caller.is_on_controller_listener() {
        if request.operation == MirrorOperation::PreviewCreate.name() {
            return preview(broker, &request).await;
        }
        check_source(broker, &mut request).await?;
    }

    send_to_controller(
        &broker.context,
        caller,
        TIMEOUT_MS,
        caller.version(),
        &request,
    )
    .await
}

/// Describes what the creation of a mirror would do.
async fn preview(
    broker: &Broker,
    request: &AlterMirrorRequest<'_>,
) -> Result<AlterMirrorResponse<'static>, ApiError> {
    let (_, config) = controller::merged_mirror_settings(BTreeMap::new(), request)?;
    let security = broker
        .authentication
        .internal_client_security()
        .map_err(|error| ApiError::new(ErrorCode::InvalidConfig, error.to_string()))?;

    let preview = broker
        .mirrors
        .preview(&request.name, &config, security)
        .await?;
    Ok(AlterMirrorResponse {
        preview: Some(preview),
        ..AlterMirrorResponse::default()
    })
}

/// Connects to the source if the request changes how it is reached, so that a mistake is reported immediately. Then
/// sets the source's cluster ID in the request.
async fn check_source(
    broker: &Broker,
    request: &mut AlterMirrorRequest<'_>,
) -> Result<(), ApiError> {
    let existing = match MirrorOperation::from_name(&request.operation) {
        Some(MirrorOperation::Create) => None,
        Some(MirrorOperation::Alter) => match broker.context.image().mirror(&request.name) {
            Some(mirror) => Some(mirror),
            // The controller reports that the mirror does not exist.
            None => return Ok(()),
        },
        _ => return Ok(()),
    };

    let settings = match &existing {
        Some(mirror) => mirror.settings.clone(),
        None => BTreeMap::new(),
    };
    let (_, config) = controller::merged_mirror_settings(settings, request)?;

    let changes_connection = request.settings.iter().any(|setting| {
        setting.name == "bootstrap.servers" || config.security.contains_key(&*setting.name)
    });
    if !changes_connection {
        return Ok(());
    }

    let expected_id = existing.as_ref().map(|mirror| &*mirror.source_cluster_id);
    let source_cluster_id = broker.mirrors.check_source(&config, expected_id).await?;
    // The controller stores this ID with a new mirror, which then refuses to read from any other cluster.
    request.source_cluster_id = source_cluster_id.into();

    Ok(())
}

/// Describes the mirror that the request names, or all mirrors if it names none.
pub(crate) fn describe(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeMirrorsRequest<'_>,
) -> Reply {
    let image = broker.context.image();
    let requested_name = request.name.as_deref();
    let selected = image
        .mirrors()
        .filter(|mirror| requested_name.is_none_or(|name| name == mirror.name));

    caller.reply_now(&DescribeMirrorsResponse {
        coordinator_id: broker.mirrors.coordinator_id().0,
        mirrors: selected
            .map(|mirror| broker.mirrors.describe(mirror))
            .collect(),
        ..DescribeMirrorsResponse::default()
    })
}

pub(crate) fn verify(broker: &Broker, caller: &Caller, request: VerifyMirrorRequest<'_>) -> Reply {
    let mirrors = Arc::clone(&broker.mirrors);
    let caller = caller.clone();
    let request = request.into_owned();

    Reply::Deferred(Box::pin(async move {
        let result = mirrors.verify(request).await;
        caller.encode_delayed(&result.unwrap_or_else(|error| FromApiError::from_error(&error)))
    }))
}

pub(crate) fn sync_replicas(
    broker: &Broker,
    caller: &Caller,
    request: SyncMirrorReplicasRequest,
) -> Reply {
    let mirrors = Arc::clone(&broker.mirrors);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let result = mirrors.sync_replicas(request).await;
        caller.encode_delayed(&result.unwrap_or_else(|error| FromApiError::from_error(&error)))
    }))
}
