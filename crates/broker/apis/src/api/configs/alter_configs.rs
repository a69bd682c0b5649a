//! AlterConfigs and IncrementalAlterConfigs (KIP-339): topic and broker configs, which the controller applies, and
//! logger levels.

use super::describe_configs::resource;
use super::{connections, loggers, with_rights};
use crate::Broker;
use crate::api::ask_controller_for_rest;
use crate::request::caller::Caller;
use crate::request::changes;
use authorizer::{Operation, Resource};
use network::Reply;
use protocol::messages::alter_configs_request::AlterConfigsRequest;
use protocol::messages::alter_configs_response;
use protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, IncrementalAlterConfigsRequest};
use protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use std::borrow::Cow;
use std::sync::Arc;
use types::Refusal;

/// These two requests have no timeout field; this is Kafka's default for admin requests.
const TIMEOUT_MS: i32 = 60_000;

pub(crate) fn handle_legacy(broker: &Arc<Broker>, caller: &Caller, request: AlterConfigsRequest<'_>) -> Reply {
    let mut request = request.into_owned();
    let mut denied = Vec::new();
    request.resources.retain(|asked| {
        let values = || asked.configs.iter().filter_map(|config| Some((&*config.name, config.value.as_deref()?)));
        let refusal = denied_by(caller, asked.resource_type, &asked.resource_name)
            .or_else(|| check_dead_letter_topic(caller, asked.resource_type, values()).err())
            .or_else(|| connections::check(broker, asked.resource_type, &asked.resource_name, &mut values()).err());
        let is_allowed = refusal.is_none();
        denied.extend(refusal.map(|refusal| alter_configs_response::AlterConfigsResourceResponse {
            error_code: refusal.code.code(),
            error_message: Some(refusal.message),
            resource_type: asked.resource_type,
            resource_name: Cow::Owned(asked.resource_name.to_string()),
            ..Default::default()
        }));
        is_allowed
    });
    let is_left = denied.is_empty() || !request.resources.is_empty();
    ask_controller_for_rest(&broker.context, caller, TIMEOUT_MS, (request, is_left), |_, response| {
        response.responses.extend(denied);
    })
}

fn denied_by(caller: &Caller, kind: i8, name: &str) -> Option<Refusal> {
    caller.check(Operation::AlterConfigs, with_rights(kind, name)).err()
}

/// Checks that the caller may write to the dead-letter topic that it sets for a group.
fn check_dead_letter_topic<'a>(
    caller: &Caller,
    kind: i8,
    set: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), Refusal> {
    let topics = set.filter(|(name, _)| kind == resource::GROUP && *name == controller::DEAD_LETTER_TOPIC);
    let mut topics = topics.map(|(_, topic)| topic.trim()).filter(|topic| !topic.is_empty());
    topics.try_for_each(|topic| caller.check(Operation::Write, Resource::topic(topic)))
}

pub(crate) fn handle_incremental(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: IncrementalAlterConfigsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let is_logger = |asked: &mut AlterConfigsResource<'_>| asked.resource_type == resource::BROKER_LOGGER;
    // Clients match results by resource, not by position.
    let mut answers = Vec::new();
    request.resources.retain(|asked| {
        let set = asked.configs.iter().filter(|config| config.config_operation == connections::SET);
        let set = set.filter_map(|config| Some((&*config.name, config.value.as_deref()?)));
        let refusal = denied_by(caller, asked.resource_type, &asked.resource_name)
            .or_else(|| check_dead_letter_topic(caller, asked.resource_type, set).err())
            .or_else(|| connections::check_changes(broker, asked).err());
        let is_allowed = refusal.is_none();
        answers.extend(refusal.map(|refusal| answer(asked, Some(refusal))));
        is_allowed
    });
    // Logger levels are local to this node.
    let loggers: Vec<_> = request.resources.extract_if(.., is_logger).collect();
    let validate_only = request.validate_only;
    answers.extend(loggers.iter().map(|asked| alter_loggers(broker, caller, asked, validate_only)));
    let is_left = answers.is_empty() || !request.resources.is_empty();
    ask_controller_for_rest(&broker.context, caller, TIMEOUT_MS, (request, is_left), |_, response| {
        response.responses.extend(answers);
    })
}

fn answer(asked: &AlterConfigsResource<'_>, refusal: Option<Refusal>) -> AlterConfigsResourceResponse<'static> {
    AlterConfigsResourceResponse {
        error_code: refusal.as_ref().map_or(0, |refusal| refusal.code.code()),
        error_message: refusal.map(|refusal| refusal.message),
        resource_type: asked.resource_type,
        resource_name: Cow::Owned(asked.resource_name.to_string()),
        ..AlterConfigsResourceResponse::default()
    }
}

fn alter_loggers(
    broker: &Broker,
    caller: &Caller,
    asked: &AlterConfigsResource<'_>,
    validate_only: bool,
) -> AlterConfigsResourceResponse<'static> {
    let altered = loggers::alter(broker.context.node_id, asked, validate_only);
    answer(asked, altered.map(|changed| changes::log(caller, &changed)).err())
}
