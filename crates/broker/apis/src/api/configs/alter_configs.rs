//! AlterConfigs and IncrementalAlterConfigs (KIP-339): topic and broker configs, which the controller applies, and
//! logger levels.

use super::describe_configs::resource;
use super::{acl_resource, connections, loggers};
use crate::Broker;
use crate::api::forwarding::forward_accepted_items;
use crate::request::caller::Caller;
use crate::request::change_authorization::authorize_config_value;
use crate::request::change_logging;
use authorizer::Operation;
use network::Reply;
use protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use protocol::messages::alter_configs_response;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, IncrementalAlterConfigsRequest,
};
use protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// How long to wait for the controller. AlterConfigs and IncrementalAlterConfigs have no timeout field, so Kafka's
/// default timeout for admin requests is used.
const TIMEOUT_MS: i32 = 60_000;

/// Handles AlterConfigs. Rejects the resources that fail this broker's checks, and sends the others to the controller.
pub(crate) fn handle_legacy(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterConfigsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();

    let mut rejected = Vec::new();
    for resource in std::mem::take(&mut request.resources) {
        match check_legacy_resource(broker, caller, &resource) {
            Ok(()) => request.resources.push(resource),
            Err(error) => rejected.push(alter_configs_response::AlterConfigsResourceResponse {
                error_code: error.code.code(),
                error_message: Some(error.message),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name,
                ..Default::default()
            }),
        }
    }

    let is_all_rejected = request.resources.is_empty() && !rejected.is_empty();
    let accepted = if is_all_rejected { None } else { Some(request) };

    forward_accepted_items(
        &broker.context,
        caller,
        TIMEOUT_MS,
        accepted,
        |_, response| response.responses.extend(rejected),
    )
}

/// Authorizes and validates the new configs of one resource in an AlterConfigs request.
fn check_legacy_resource(
    broker: &Broker,
    caller: &Caller,
    resource: &alter_configs_request::AlterConfigsResource<'_>,
) -> Result<(), ApiError> {
    let resource_type = resource.resource_type;
    let resource_name = &*resource.resource_name;
    caller.check(
        Operation::AlterConfigs,
        acl_resource(resource_type, resource_name),
    )?;

    let mut values = Vec::new();
    for config in &resource.configs {
        if let Some(value) = config.value.as_deref() {
            authorize_config_value(caller, resource_type, &config.name, value)?;
            values.push((&*config.name, value));
        }
    }

    connections::validate_broker_configs(broker, resource_type, resource_name, &values)
}

/// Handles IncrementalAlterConfigs. Rejects the resources that fail this broker's checks, changes logger levels on this
/// node, and sends the other resources to the controller.
pub(crate) fn handle_incremental(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: IncrementalAlterConfigsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();

    // The results may be in a different order than the request, because clients match them by resource and not by
    // position.
    let mut local_responses = Vec::new();
    let mut logger_resources = Vec::new();
    for resource in std::mem::take(&mut request.resources) {
        if let Err(error) = check_incremental_resource(broker, caller, &resource) {
            local_responses.push(resource_response(&resource, Some(error)));
        } else if resource.resource_type == resource::BROKER_LOGGER {
            // Logger levels are local to this node, so the controller does not store them.
            logger_resources.push(resource);
        } else {
            request.resources.push(resource);
        }
    }

    for resource in &logger_resources {
        local_responses.push(alter_loggers(
            broker,
            caller,
            resource,
            request.validate_only,
        ));
    }

    let is_all_handled = request.resources.is_empty() && !local_responses.is_empty();
    let accepted = if is_all_handled { None } else { Some(request) };

    forward_accepted_items(
        &broker.context,
        caller,
        TIMEOUT_MS,
        accepted,
        |_, response| response.responses.extend(local_responses),
    )
}

/// Authorizes and validates the changes to one resource in an IncrementalAlterConfigs request.
fn check_incremental_resource(
    broker: &Broker,
    caller: &Caller,
    resource: &AlterConfigsResource<'_>,
) -> Result<(), ApiError> {
    let resource_type = resource.resource_type;
    caller.check(
        Operation::AlterConfigs,
        acl_resource(resource_type, &resource.resource_name),
    )?;

    for config in &resource.configs {
        if config.config_operation == connections::OP_TYPE_SET
            && let Some(value) = &config.value
        {
            authorize_config_value(caller, resource_type, &config.name, value)?;
        }
    }

    connections::validate_changes(broker, resource)
}

fn resource_response(
    resource: &AlterConfigsResource<'_>,
    error: Option<ApiError>,
) -> AlterConfigsResourceResponse<'static> {
    let code = error.as_ref().map_or(ErrorCode::None, |error| error.code);

    AlterConfigsResourceResponse {
        error_code: code.code(),
        error_message: error.map(|error| error.message),
        resource_type: resource.resource_type,
        resource_name: Cow::Owned(resource.resource_name.to_string()),
        ..AlterConfigsResourceResponse::default()
    }
}

fn alter_loggers(
    broker: &Broker,
    caller: &Caller,
    resource: &AlterConfigsResource<'_>,
    validate_only: bool,
) -> AlterConfigsResourceResponse<'static> {
    match loggers::alter(broker.context.node_id, resource, validate_only) {
        Ok(changes) => {
            change_logging::log_changes(caller, &changes);
            resource_response(resource, None)
        }
        Err(error) => resource_response(resource, Some(error)),
    }
}
