//! ListConfigResources (KIP-1142): lists the resources that have or may have configs.

use super::describe_configs::resource;
use crate::request::caller::Caller;
use metadata::MetadataImage;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use protocol::messages::list_config_resources_response::{
    ConfigResource, ListConfigResourcesResponse,
};
use resource::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// Lists the resources of the requested types, or of all supported types if the request names none.
pub(crate) fn handle(
    context: &NodeContext,
    caller: &Caller,
    request: &ListConfigResourcesRequest,
) -> Reply {
    // Version 0 of this API was called ListClientMetricsResources, and can list only client metrics resources.
    let supported_types: &[i8] = if caller.version() == 0 {
        &[CLIENT_METRICS]
    } else {
        &[GROUP, CLIENT_METRICS, BROKER_LOGGER, BROKER, TOPIC]
    };
    let requested_types = if request.resource_types.is_empty() {
        supported_types
    } else {
        &request.resource_types
    };

    if requested_types
        .iter()
        .any(|requested| !supported_types.contains(requested))
    {
        let reason = "a requested resource type is not supported by this request version";
        let error = ApiError::new(ErrorCode::UnsupportedVersion, reason);
        return caller.reply_error(request, &error);
    }

    let image = context.image();
    let mut config_resources = Vec::new();
    for &resource_type in supported_types {
        if !requested_types.contains(&resource_type) {
            continue;
        }

        for name in resource_names(context, &image, caller.listener(), resource_type) {
            config_resources.push(ConfigResource {
                resource_name: Cow::Owned(name),
                resource_type,
                ..ConfigResource::default()
            });
        }
    }

    caller.reply_now(&ListConfigResourcesResponse {
        config_resources,
        ..ListConfigResourcesResponse::default()
    })
}

/// Returns the names of the resources of one type. Brokers and their loggers are named by the broker ID.
fn resource_names(
    context: &NodeContext,
    image: &MetadataImage,
    listener: &str,
    resource_type: i8,
) -> Vec<String> {
    match resource_type {
        TOPIC => image.topics().names().map(str::to_owned).collect(),
        BROKER | BROKER_LOGGER => {
            let include_fenced = true;
            let brokers = context.endpoints(image, listener, include_fenced);

            brokers
                .iter()
                .map(|broker| broker.node.to_string())
                .collect()
        }
        _ => image
            .config_resources(resource_type)
            .map(str::to_owned)
            .collect(),
    }
}
