//! DescribeConfigs (KIP-133, KIP-226, KIP-569): effective values with their source, synonyms and documentation.

use super::{acl_resource, loggers};
use crate::Broker;
use crate::request::caller::Caller;
use authorizer::Operation;
use config::{ConfigEntry, ConfigSource, ConfigType, Synonym};
use network::Reply;
use node_context::NodeContext;
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
    DescribeConfigsSynonym,
};
use remote_storage::STORE_STATUS_CONFIG;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// Resource types of configs (`ConfigResource.Type`).
pub(crate) mod resource {
    pub const TOPIC: i8 = 2;
    pub(crate) const BROKER: i8 = 4;
    pub(crate) const BROKER_LOGGER: i8 = 8;
    pub(crate) const CLIENT_METRICS: i8 = 16;
    pub(crate) const GROUP: i8 = 32;
}

pub(crate) fn handle(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeConfigsRequest<'_>,
) -> Reply {
    let results = request.resources.iter().map(|resource| {
        let blank = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: Cow::Borrowed(&resource.resource_name),
            ..DescribeConfigsResult::default()
        };
        match describe_resource_configs(broker, caller, request, resource) {
            Ok(configs) => DescribeConfigsResult { configs, ..blank },
            Err(error) => DescribeConfigsResult {
                error_code: error.code.code(),
                error_message: Some(error.message),
                ..blank
            },
        }
    });
    caller.reply_now(&DescribeConfigsResponse {
        results: results.collect(),
        ..DescribeConfigsResponse::default()
    })
}

fn describe_resource_configs(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeConfigsRequest<'_>,
    resource: &DescribeConfigsResource<'_>,
) -> Result<Vec<DescribeConfigsResourceResult<'static>>, ApiError> {
    let context = &broker.context;
    caller.check(
        Operation::DescribeConfigs,
        acl_resource(resource.resource_type, &resource.resource_name),
    )?;
    if resource.resource_type == resource::BROKER_LOGGER {
        return loggers::describe(context.node_id, &resource.resource_name, |logger| {
            is_requested(resource, logger)
        });
    }
    let entries = config_entries(context, resource)?
        .into_iter()
        .filter(|entry| is_requested(resource, &entry.name));
    let entries = entries.chain(store_status_entry(broker, resource));
    Ok(entries
        .map(|entry| to_described_config(request, entry))
        .collect())
}

/// Returns the status of this broker's object store, for `thalweg doctor`. The entry must be requested by name, so
/// Kafka's tools never see it.
fn store_status_entry(
    broker: &Broker,
    resource: &DescribeConfigsResource<'_>,
) -> Option<ConfigEntry> {
    let is_named = resource
        .configuration_keys
        .iter()
        .flatten()
        .any(|key| **key == *STORE_STATUS_CONFIG);
    let is_this_broker =
        resource.resource_type == resource::BROKER && !resource.resource_name.is_empty();
    let remote_logs = broker
        .remote_log_manager
        .as_ref()
        .filter(|_| is_named && is_this_broker)?;
    Some(read_only_entry(
        STORE_STATUS_CONFIG.into(),
        remote_logs.store_error().unwrap_or_default(),
    ))
}

/// Returns an entry that reports a state. It appears as a default, so that tools which copy configs skip it.
fn read_only_entry(name: Cow<'static, str>, value: String) -> ConfigEntry {
    ConfigEntry {
        name,
        value: Some(value),
        read_only: true,
        source: ConfigSource::Default,
        is_sensitive: false,
        synonyms: Vec::new(),
        config_type: ConfigType::String,
    }
}

fn is_requested(resource: &DescribeConfigsResource<'_>, name: &str) -> bool {
    match &resource.configuration_keys {
        None => true,
        // Older clients send an empty list of keys to request all configs.
        Some(keys) => keys.is_empty() || keys.iter().any(|key| **key == *name),
    }
}

fn config_entries(
    context: &NodeContext,
    resource: &DescribeConfigsResource<'_>,
) -> Result<Vec<ConfigEntry>, ApiError> {
    let image = context.image();
    let name = &*resource.resource_name;
    match resource.resource_type {
        resource::TOPIC => {
            metadata::check_topic_name(name)
                .map_err(|reason| ApiError::new(ErrorCode::InvalidTopicException, reason))?;
            let Some(topic) = image.topics().by_name(name) else {
                return Err(ApiError::new(
                    ErrorCode::UnknownTopicOrPartition,
                    format!("topic {name} does not exist"),
                ));
            };
            let link = image
                .mirror_link(topic.id())
                .into_iter()
                .flat_map(|link| link.to_configs());
            let link = link.map(|(name, value)| read_only_entry(name.into(), value));
            Ok(context
                .topic_config_entries(&image, name)
                .into_iter()
                .chain(link)
                .collect())
        }
        resource::BROKER if name.is_empty() => Ok(context.default_broker_config_entries(&image)),
        resource::BROKER => match name.parse::<i32>() {
            Ok(id) if id == context.node_id.0 => Ok(context.broker_config_entries(&image)),
            _ => {
                let reason = format!(
                    "this is broker {}; send the request for the configs of broker {name} to that broker",
                    context.node_id
                );
                Err(ApiError::new(ErrorCode::InvalidRequest, reason))
            }
        },
        resource::CLIENT_METRICS if !name.is_empty() => {
            Ok(context.client_metrics_entries(&image, name))
        }
        resource::GROUP if !name.is_empty() => Ok(context.group_config_entries(&image, name)),
        other => {
            let reason = format!("resource type {other} has no configs on this node");
            Err(ApiError::new(ErrorCode::InvalidRequest, reason))
        }
    }
}

fn to_described_config(
    request: &DescribeConfigsRequest<'_>,
    entry: ConfigEntry,
) -> DescribeConfigsResourceResult<'static> {
    let documentation =
        config::documentation(&entry.name).filter(|_| request.include_documentation);
    let synonyms = if request.include_synonyms {
        entry.synonyms
    } else {
        Vec::new()
    };
    DescribeConfigsResourceResult {
        name: entry.name,
        value: entry.value.map(Cow::Owned),
        read_only: entry.read_only,
        config_source: entry.source as i8,
        is_sensitive: entry.is_sensitive,
        synonyms: synonyms.into_iter().map(to_response_synonym).collect(),
        config_type: entry.config_type as i8,
        documentation: documentation.map(Cow::Borrowed),
        ..DescribeConfigsResourceResult::default()
    }
}

fn to_response_synonym(synonym: Synonym) -> DescribeConfigsSynonym<'static> {
    let source: ConfigSource = synonym.source;
    DescribeConfigsSynonym {
        name: synonym.name,
        value: synonym.value.map(Cow::Owned),
        source: source as i8,
        ..DescribeConfigsSynonym::default()
    }
}
