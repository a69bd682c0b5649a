//! ListConfigResources (KIP-1142): lists the resources that have or may have configs.

use super::describe_configs::resource;
use crate::request::caller::Caller;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use protocol::messages::list_config_resources_response::{
    ConfigResource, ListConfigResourcesResponse,
};
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

pub(crate) fn handle(
    context: &NodeContext,
    caller: &Caller,
    request: &ListConfigResourcesRequest,
) -> Reply {
    use resource::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
    // Version 0 of this API was called ListClientMetricsResources, and can list only client metrics resources.
    let supported: &[i8] = if caller.version() == 0 {
        &[CLIENT_METRICS]
    } else {
        &[GROUP, CLIENT_METRICS, BROKER_LOGGER, BROKER, TOPIC]
    };
    let requested_types = if request.resource_types.is_empty() {
        supported
    } else {
        &request.resource_types
    };
    if requested_types.iter().any(|kind| !supported.contains(kind)) {
        let reason = "a requested resource type is not supported by this request version";
        return caller.reply_error(
            request,
            &ApiError::new(ErrorCode::UnsupportedVersion, reason),
        );
    }
    let image = context.image();
    let mut config_resources = Vec::new();
    let mut add = |kind: i8, names: Vec<String>| {
        config_resources.extend(names.into_iter().map(|name| ConfigResource {
            resource_name: Cow::Owned(name),
            resource_type: kind,
            ..ConfigResource::default()
        }));
    };
    for kind in supported
        .iter()
        .copied()
        .filter(|kind| requested_types.contains(kind))
    {
        let names = match kind {
            TOPIC => image.topics().names().map(str::to_owned).collect(),
            BROKER | BROKER_LOGGER => context
                .endpoints(&image, caller.listener(), true)
                .iter()
                .map(|e| e.node.to_string())
                .collect(),
            kind => image.config_resources(kind).map(str::to_owned).collect(),
        };
        add(kind, names);
    }
    caller.reply_now(&ListConfigResourcesResponse {
        config_resources,
        ..ListConfigResourcesResponse::default()
    })
}
