//! ApiVersions (KIP-35, KIP-511, KIP-584, KIP-1242): the APIs that this listener supports and the cluster's finalized
//! features.

use crate::Broker;
use crate::api::configs::describe_configs::resource::CLIENT_METRICS;
use crate::request::caller::Caller;
use crate::request::identity::PrincipalAndHost;
use crate::request::open_logins::{Credential, Login};
use crate::request::reply_to::ReplyTo;
use crate::request::session::Session;
use metadata::MetadataImage;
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
use types::{ApiError, ErrorCode, NodeId};

/// The first version in which the client names its software (KIP-511).
const CLIENT_SOFTWARE_MIN_VERSION: i16 = 3;
/// The first version whose clients accept a supported feature with a minimum level of 0 (KIP-584).
const ZERO_FEATURE_LEVEL_MIN_VERSION: i16 = 4;
/// The first version in which the client can name the cluster and node that it expects (KIP-1242).
const EXPECTED_NODE_MIN_VERSION: i16 = 5;

/// Records the client's software and requested identity on the connection, and responds with the supported APIs.
pub(crate) fn handle(
    broker: &Broker,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &ApiVersionsRequest<'_>,
) -> Reply {
    let context = &*broker.context;

    if caller.version() >= CLIENT_SOFTWARE_MIN_VERSION {
        match client_software(request) {
            Ok(software) => cx.client = software,
            Err(error) => return caller.reply_error(request, &error),
        }
    }

    if caller.version() >= EXPECTED_NODE_MIN_VERSION
        && let Err(error) = check_expected_node(context, request)
    {
        return caller.reply_error(request, &error);
    }

    let mut unknown_tags = UnknownTags::default();
    if let Some(requested_identity) = request.unknown_tags.get(IDENTITY_TAG) {
        match apply_requested_identity(broker, caller, cx, requested_identity) {
            Ok(identity_tag) => unknown_tags = identity_tag,
            Err(error) => return caller.reply_error(request, &error),
        }
    }

    // Only Thalweg's own clients are offered its extra APIs, so that other clients see exactly Kafka's.
    let with_extensions = request.client_software_name == "thalweg";
    caller.reply_now(&ApiVersionsResponse {
        unknown_tags,
        ..build_response(context, caller, with_extensions)
    })
}

/// Validates and returns the software that the client names.
fn client_software(request: &ApiVersionsRequest<'_>) -> Result<ClientSoftware, ApiError> {
    let name = &request.client_software_name;
    let version = &request.client_software_version;

    if !is_software_name(name) || !is_software_name(version) {
        let reason = "invalid client software name or version";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    Ok(ClientSoftware {
        name: name.to_string(),
        version: version.to_string(),
    })
}

/// Makes a client rebootstrap if it expects a different cluster or node at this address (KIP-1242).
fn check_expected_node(
    context: &NodeContext,
    request: &ApiVersionsRequest<'_>,
) -> Result<(), ApiError> {
    let expected_node = NodeId(request.node_id);

    let has_node_id = expected_node != NodeId::NONE;
    if request.cluster_id.is_some() != has_node_id {
        let reason = "cluster ID and node ID must both be set or both be omitted";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    let Some(expected_cluster) = request.cluster_id.as_deref() else {
        return Ok(());
    };
    if expected_cluster != context.cluster_id || expected_node != context.node_id {
        let reason = "the cluster ID or node ID in the request does not match this node";
        return Err(ApiError::new(ErrorCode::RebootstrapRequired, reason));
    }

    Ok(())
}

/// Makes the connection impersonate `requested_identity`, a host and principal that are then used to authorize its
/// requests. An empty value leaves the identity unchanged. Returns the connection's resulting identity as a tagged
/// field. See [`IDENTITY_TAG`].
fn apply_requested_identity(
    broker: &Broker,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    requested_identity: &[u8],
) -> Result<UnknownTags, ApiError> {
    let session = &mut cx.session;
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

        let login = Login {
            user: user.principal.as_borrowed().name.to_owned(),
            credential: Credential::Impersonation,
            is_on_node_listener: false,
            closer: cx.closer.clone(),
        };
        let open_logins = &broker.authentication.open_logins;
        let open_login = open_logins
            .register(login, broker.context.clock.wall_time())
            .expect("an impersonation has no credential that could be invalid");
        session.impersonate(user, open_login);
    }

    let identity = session.identity().principal_and_host();
    Ok(UnknownTags::single(IDENTITY_TAG, identity.to_tag()))
}

/// Returns the response to an unsupported ApiVersions version: a version 0 response with the error and the supported
/// range (KIP-511).
pub(crate) fn unsupported_version_reply(correlation_id: i32) -> Reply {
    let versions = crate::api::supported_versions(ApiKey::ApiVersions)
        .expect("ApiVersions should be supported on every listener");
    let supported_range = ApiVersion {
        api_key: ApiKey::ApiVersions.code(),
        min_version: *versions.start(),
        max_version: *versions.end(),
        ..ApiVersion::default()
    };

    let error = ApiError::new(
        ErrorCode::UnsupportedVersion,
        "unsupported ApiVersions version",
    );
    let response = ApiVersionsResponse {
        api_keys: vec![supported_range],
        ..ApiVersionsResponse::from_error(&error)
    };

    let reply_to = ReplyTo {
        key: ApiKey::ApiVersions,
        version: 0,
        correlation_id,
    };
    reply_to.reply_now(&response)
}

/// Returns whether `text` is a valid client software name or version under KIP-511.
fn is_software_name(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();

    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text
            .chars()
            .all(|c| is_alphanumeric(c) || c == '-' || c == '.')
}

/// Builds the response. Thalweg's own APIs are listed only `with_extensions`, so other clients see exactly Kafka's.
fn build_response(
    context: &NodeContext,
    caller: &Caller,
    with_extensions: bool,
) -> ApiVersionsResponse<'static> {
    let image = context.image();

    ApiVersionsResponse {
        api_keys: advertised_apis(&image, caller, with_extensions),
        supported_features: supported_features(caller.version()),
        finalized_features_epoch: image.provenance().offset.0,
        finalized_features: finalized_features(context, &image),
        ..ApiVersionsResponse::default()
    }
}

/// Returns the APIs to advertise on the caller's listener. Thalweg's own APIs are listed only `with_extensions`.
fn advertised_apis(
    image: &MetadataImage,
    caller: &Caller,
    with_extensions: bool,
) -> Vec<ApiVersion> {
    // Advertise the client telemetry APIs (KIP-714) only if a metrics subscription exists, because librdkafka logs a
    // line whenever a broker offers them. Kafka likewise advertises them only when a metrics plugin is configured.
    let has_subscription = image.config_resources(CLIENT_METRICS).next().is_some();

    let mut apis = Vec::new();
    for &key in ApiKey::ALL.iter() {
        if !crate::api::is_enabled_on_listener(key, caller.is_on_controller_listener()) {
            continue;
        }
        if key.is_extension() && !with_extensions {
            continue;
        }

        let is_telemetry = matches!(
            key,
            ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry
        );
        if is_telemetry && !has_subscription {
            continue;
        }

        let Some(versions) = crate::api::supported_versions(key) else {
            continue;
        };

        // librdkafka before 2.12 treats a broker without Produce v0 as older than 0.8 (KAFKA-18659).
        let min_version = if key == ApiKey::Produce {
            0
        } else {
            *versions.start()
        };
        apis.push(ApiVersion {
            api_key: key.code(),
            min_version,
            max_version: *versions.end(),
            ..ApiVersion::default()
        });
    }

    apis
}

/// Returns the range of levels that this node supports for each feature.
fn supported_features(version: i16) -> Vec<SupportedFeatureKey<'static>> {
    // Older clients treat a minimum of 0 as an error, so such features are omitted for them (KIP-584).
    metadata::SUPPORTED_FEATURES
        .iter()
        .filter(|feature| version >= ZERO_FEATURE_LEVEL_MIN_VERSION || feature.min > 0)
        .map(|feature| SupportedFeatureKey {
            name: Cow::Borrowed(feature.name),
            min_version: feature.min,
            max_version: feature.max,
            ..SupportedFeatureKey::default()
        })
        .collect()
}

/// Returns the cluster's finalized feature levels.
fn finalized_features(
    context: &NodeContext,
    image: &MetadataImage,
) -> Vec<FinalizedFeatureKey<'static>> {
    let mut levels: Vec<_> = image.finalized_features().collect();

    // Get the `kraft.version` level from the quorum, because it is stored in Raft control records. Level 0 is not
    // listed in the response (KIP-853).
    let kraft_version = context.quorum.kraft_version();
    if kraft_version > 0 {
        levels.push((metadata::KRAFT_VERSION, kraft_version));
    }

    levels
        .into_iter()
        .map(|(name, level)| FinalizedFeatureKey {
            name: Cow::Owned(name.to_owned()),
            max_version_level: level,
            min_version_level: level,
            ..FinalizedFeatureKey::default()
        })
        .collect()
}

#[cfg(test)]
mod tests;
