//! AlterConfigs and IncrementalAlterConfigs (KIP-339): topic and broker configs, which the controller applies, and
//! logger levels.

use super::describe_configs::resource;
use super::{acl_resource, connections, loggers};
use crate::Broker;
use crate::api::forward_accepted_items;
use crate::request::caller::Caller;
use crate::request::change_authorization::authorize_config_value;
use crate::request::change_logging;
use authorizer::Operation;
use network::Reply;
use protocol::messages::alter_configs_request::AlterConfigsRequest;
use protocol::messages::alter_configs_response;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, IncrementalAlterConfigsRequest,
};
use protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use std::borrow::Cow;
use std::sync::Arc;
use types::ApiError;

/// How long to wait for the controller. AlterConfigs and IncrementalAlterConfigs have no timeout field, so Kafka's
/// default timeout for admin requests is used.
const TIMEOUT_MS: i32 = 60_000;

pub(crate) fn handle_legacy(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterConfigsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let mut denied = Vec::new();
    request.resources.retain(|resource| {
        let values = || {
            resource
                .configs
                .iter()
                .filter_map(|config| Some((&*config.name, config.value.as_deref()?)))
        };
        let error = authorization_error(caller, resource.resource_type, &resource.resource_name)
            .or_else(|| authorize_values(caller, resource.resource_type, values()).err())
            .or_else(|| {
                connections::validate_broker_configs(
                    broker,
                    resource.resource_type,
                    &resource.resource_name,
                    &mut values(),
                )
                .err()
            });
        let is_allowed = error.is_none();
        denied.extend(error.map(
            |error| alter_configs_response::AlterConfigsResourceResponse {
                error_code: error.code.code(),
                error_message: Some(error.message),
                resource_type: resource.resource_type,
                resource_name: Cow::Owned(resource.resource_name.to_string()),
                ..Default::default()
            },
        ));
        is_allowed
    });
    let is_left = denied.is_empty() || !request.resources.is_empty();
    forward_accepted_items(
        &broker.context,
        caller,
        TIMEOUT_MS,
        (request, is_left),
        |_, response| {
            response.responses.extend(denied);
        },
    )
}

fn authorization_error(caller: &Caller, kind: i8, name: &str) -> Option<ApiError> {
    caller
        .check(Operation::AlterConfigs, acl_resource(kind, name))
        .err()
}

fn authorize_values<'a>(
    caller: &Caller,
    kind: i8,
    mut set: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), ApiError> {
    set.try_for_each(|(name, value)| authorize_config_value(caller, kind, name, value))
}

pub(crate) fn handle_incremental(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: IncrementalAlterConfigsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let is_logger =
        |resource: &mut AlterConfigsResource<'_>| resource.resource_type == resource::BROKER_LOGGER;
    // The results may be in a different order than the request, because clients match them by resource and not by
    // position.
    let mut responses = Vec::new();
    request.resources.retain(|resource| {
        let set = resource
            .configs
            .iter()
            .filter(|config| config.config_operation == connections::OP_TYPE_SET);
        let set = set.filter_map(|config| Some((&*config.name, config.value.as_deref()?)));
        let error = authorization_error(caller, resource.resource_type, &resource.resource_name)
            .or_else(|| authorize_values(caller, resource.resource_type, set).err())
            .or_else(|| connections::validate_changes(broker, resource).err());
        let is_allowed = error.is_none();
        responses.extend(error.map(|error| resource_response(resource, Some(error))));
        is_allowed
    });
    // Logger levels are local to this node.
    let loggers: Vec<_> = request.resources.extract_if(.., is_logger).collect();
    let validate_only = request.validate_only;
    responses.extend(
        loggers
            .iter()
            .map(|resource| alter_loggers(broker, caller, resource, validate_only)),
    );
    let is_left = responses.is_empty() || !request.resources.is_empty();
    forward_accepted_items(
        &broker.context,
        caller,
        TIMEOUT_MS,
        (request, is_left),
        |_, response| {
            response.responses.extend(responses);
        },
    )
}

fn resource_response(
    resource: &AlterConfigsResource<'_>,
    error: Option<ApiError>,
) -> AlterConfigsResourceResponse<'static> {
    AlterConfigsResourceResponse {
        error_code: error.as_ref().map_or(0, |error| error.code.code()),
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
    let altered = loggers::alter(broker.context.node_id, resource, validate_only);
    resource_response(
        resource,
        altered
            .map(|changed| change_logging::log_changes(caller, &changed))
            .err(),
    )
}
