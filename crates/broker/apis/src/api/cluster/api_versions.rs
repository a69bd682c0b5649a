//! ApiVersions (KIP-35, KIP-511, KIP-584, KIP-1242): the APIs that this listener supports and the cluster's finalized
//! features.

use crate::api::configs::describe_configs::resource::CLIENT_METRICS;
use crate::request::caller::{Caller, PrincipalAndHost};
use crate::request::reply_to::ReplyTo;
use crate::request::session::Session;
use network::{ClientSoftware, ConnectionContext, Reply};
use node_context::NodeContext;
use protocol::ApiKey;
use protocol::custom_tagged_fields::IDENTITY_TAG;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use protocol::wire::{FromApiError, UnknownTags};
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

pub(crate) fn handle(
    context: &NodeContext,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &ApiVersionsRequest<'_>,
) -> Reply {
    if caller.version() >= 3 {
        if !is_software_name(&request.client_software_name)
            || !is_software_name(&request.client_software_version)
        {
            return caller.reply_error(
                request,
                &ApiError::new(
                    ErrorCode::InvalidRequest,
                    "invalid client software name or version",
                ),
            );
        }
        cx.client = ClientSoftware {
            name: request.client_software_name.to_string(),
            version: request.client_software_version.to_string(),
        };
    }
    // KIP-1242: a client that expects a different cluster or node at this address must rebootstrap.
    match (caller.version(), &request.cluster_id, request.node_id) {
        (..5, ..) | (_, None, -1) => {}
        (_, None, _) | (_, Some(_), -1) => {
            let reason = "cluster ID and node ID must both be set or both be omitted";
            return caller.reply_error(request, &ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        (_, Some(cluster), node)
            if **cluster == *context.cluster_id && node == context.node_id.0 => {}
        _ => {
            let reason = "the cluster ID or node ID in the request does not match this node";
            return caller.reply_error(
                request,
                &ApiError::new(ErrorCode::RebootstrapRequired, reason),
            );
        }
    }
    match request
        .unknown_tags
        .get(IDENTITY_TAG)
        .map(|requested_identity| {
            apply_requested_identity(caller, &mut cx.session, requested_identity)
        })
        .transpose()
    {
        Ok(tags) => caller.reply_now(&ApiVersionsResponse {
            unknown_tags: tags.unwrap_or_default(),
            ..build_response(context, caller, request.client_software_name == "thalweg")
        }),
        Err(error) => caller.reply_error(request, &error),
    }
}

/// Makes the connection impersonate `requested_identity`, a host and principal that are then used to authorize its
/// requests. An empty value leaves the identity unchanged. Returns the connection's resulting identity as a tagged
/// field. See [`IDENTITY_TAG`].
fn apply_requested_identity(
    caller: &Caller,
    session: &mut Session,
    requested_identity: &[u8],
) -> Result<UnknownTags, ApiError> {
    if session.needs_authentication() {
        return Err(ApiError::new(
            ErrorCode::IllegalSaslState,
            "connection identity is not available before authentication",
        ));
    }

    if !requested_identity.is_empty() {
        let Some(user) = PrincipalAndHost::from_tag(requested_identity) else {
            let reason = "identity must have the form `HOST TYPE:NAME`";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        };

        caller.check_impersonation(&user.principal)?;
        session.impersonate(user);
    }

    let identity = session.identity().principal_and_host();
    Ok(UnknownTags::single(IDENTITY_TAG, identity.to_tag()))
}

/// Returns the response to an unsupported ApiVersions version: a version 0 response with the error and the supported
/// range (KIP-511).
pub(crate) fn unsupported_version_reply(correlation_id: i32) -> Reply {
    let to = ReplyTo {
        key: ApiKey::ApiVersions,
        version: 0,
        correlation_id,
    };
    let versions = crate::api::supported_versions(ApiKey::ApiVersions)
        .expect("ApiVersions should be supported on every listener");
    let known = ApiVersion {
        api_key: ApiKey::ApiVersions.code(),
        min_version: *versions.start(),
        max_version: *versions.end(),
        ..ApiVersion::default()
    };
    let error = ApiError::new(
        ErrorCode::UnsupportedVersion,
        "unsupported ApiVersions version",
    );
    to.reply_now(&ApiVersionsResponse {
        api_keys: vec![known],
        ..ApiVersionsResponse::from_error(&error)
    })
}

/// Returns whether `text` is a valid client software name or version under KIP-511.
fn is_software_name(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    edge(text.chars().next()) && edge(text.chars().next_back()) && text.chars().all(inner)
}

/// Builds the response. Thalweg's own APIs are listed only `with_extensions`, so other clients see exactly Kafka's.
fn build_response(
    context: &NodeContext,
    caller: &Caller,
    with_extensions: bool,
) -> ApiVersionsResponse<'static> {
    let served = ApiKey::ALL.iter().filter(|key| {
        crate::api::is_enabled_on_listener(**key, caller.is_on_controller_listener())
    });
    let served = served.filter(|key| with_extensions || !key.is_extension());
    let image = context.image();
    // Advertise the client telemetry APIs (KIP-714) only if a metrics subscription exists, because librdkafka logs a
    // line whenever a broker offers them. Kafka likewise advertises them only when a metrics plugin is configured.
    let has_subscription = image.config_resources(CLIENT_METRICS).next().is_some();
    let is_telemetry = |key: &ApiKey| {
        matches!(
            key,
            ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry
        )
    };
    let api_keys = served
        .filter(|key| has_subscription || !is_telemetry(key))
        .filter_map(|&key| {
            let versions = crate::api::supported_versions(key)?;
            // librdkafka before 2.12 treats a broker without Produce v0 as older than 0.8 (KAFKA-18659).
            let min_version = if key == ApiKey::Produce {
                0
            } else {
                *versions.start()
            };
            Some(ApiVersion {
                api_key: key.code(),
                min_version,
                max_version: *versions.end(),
                ..ApiVersion::default()
            })
        });
    // Clients before version 4 treat a minimum of 0 as an error, so such features are omitted for them (KIP-584).
    let supported = metadata::SUPPORTED_FEATURES
        .iter()
        .filter(|feature| caller.version() >= 4 || feature.min > 0);
    // Get the `kraft.version` level from the quorum, because it is stored in Raft control records. Level 0 is not
    // listed in the response (KIP-853).
    let kraft_version = Some((metadata::KRAFT_VERSION, context.quorum.kraft_version()))
        .filter(|(_, level)| *level > 0);
    ApiVersionsResponse {
        api_keys: api_keys.collect(),
        supported_features: supported
            .map(|feature| SupportedFeatureKey {
                name: Cow::Borrowed(feature.name),
                min_version: feature.min,
                max_version: feature.max,
                ..SupportedFeatureKey::default()
            })
            .collect(),
        finalized_features_epoch: image.provenance().offset.0,
        finalized_features: image
            .finalized_features()
            .chain(kraft_version)
            .map(|(name, level)| FinalizedFeatureKey {
                name: Cow::Owned(name.to_owned()),
                max_version_level: level,
                min_version_level: level,
                ..FinalizedFeatureKey::default()
            })
            .collect(),
        ..ApiVersionsResponse::default()
    }
}

#[cfg(test)]
mod tests;
