//! DescribeConfigs (KIP-133, KIP-226, KIP-569): effective values with their source, synonyms and documentation.

use super::{acl_resource, loggers};
use crate::Broker;
use crate::request::caller::Caller;
use crate::request::item_limit::check_item_count;
use authorizer::Operation;
use config::{ConfigEntry, ConfigSource, ConfigType, Synonym};
use metadata::MetadataImage;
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

/// A response takes about 300 bytes of memory for each config. It has room for those of all topics, and for this many
/// more, which is enough for thousands of groups.
const EXTRA_CONFIGS_MAX: usize = 100_000;
/// More than the configs of any topic.
const CONFIGS_PER_TOPIC: usize = 80;

/// Responds with the configs of each requested resource, or with its error.
pub(crate) fn handle(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeConfigsRequest<'_>,
) -> Reply {
    if let Err(reason) = check_item_count(&broker.context.metrics.limits, request.resources.len()) {
        return Reply::Close(reason.into());
    }

    let topic_count = broker.context.image().topics().len();
    let mut configs_left = EXTRA_CONFIGS_MAX + CONFIGS_PER_TOPIC * topic_count;
    let mut results = Vec::with_capacity(request.resources.len());

    for resource in &request.resources {
        let mut result = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: Cow::Borrowed(&resource.resource_name),
            ..DescribeConfigsResult::default()
        };

        let described = if configs_left == 0 {
            Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "the response is full: describe fewer resources at a time",
            ))
        } else {
            describe_resource_configs(broker, caller, request, resource)
        };

        match described {
            Ok(configs) => {
                configs_left = configs_left.saturating_sub(configs.len());
                result.configs = configs;
            }
            Err(error) => {
                result.error_code = error.code.code();
                result.error_message = Some(error.message);
            }
        }
        results.push(result);
    }

    caller.reply_now(&DescribeConfigsResponse {
        results,
        ..DescribeConfigsResponse::default()
    })
}

/// Authorizes the caller for one resource, and describes those of its configs that the request asks for.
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

    let mut entries = config_entries(context, resource)?;
    entries.retain(|entry| is_requested(resource, &entry.name));
    entries.extend(store_status_entry(broker, resource));

    let described = entries
        .into_iter()
        .map(|entry| to_described_config(request, entry));
    let mut described: Vec<_> = described.collect();

    // It may have taken over the allocation of all configs.
    described.shrink_to_fit();
    Ok(described)
}

/// Returns the status of this broker's object store, for `thalweg doctor`. The entry must be requested by name, so
/// Kafka's tools never see it.
fn store_status_entry(
    broker: &Broker,
    resource: &DescribeConfigsResource<'_>,
) -> Option<ConfigEntry> {
    let requested_keys = resource.configuration_keys.as_deref().unwrap_or_default();
    let is_named = requested_keys.iter().any(|key| key == STORE_STATUS_CONFIG);
    let is_this_broker =
        resource.resource_type == resource::BROKER && !resource.resource_name.is_empty();
    if !is_named || !is_this_broker {
        return None;
    }

    let remote_logs = broker.remote_log_manager.as_ref()?;
    let store_error = remote_logs.store_error().unwrap_or_default();
    Some(read_only_entry(STORE_STATUS_CONFIG.into(), store_error))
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

/// Returns all configs of a resource. An empty broker name stands for the defaults of all brokers.
fn config_entries(
    context: &NodeContext,
    resource: &DescribeConfigsResource<'_>,
) -> Result<Vec<ConfigEntry>, ApiError> {
    let image = context.image();
    let name = &*resource.resource_name;

    match resource.resource_type {
        resource::TOPIC => topic_entries(context, &image, name),
        resource::BROKER if name.is_empty() => Ok(context.default_broker_config_entries(&image)),
        resource::BROKER if name.parse() == Ok(context.node_id.0) => {
            Ok(context.broker_config_entries(&image))
        }
        resource::BROKER => {
            let reason = format!(
                "this is broker {}; send the request for the configs of broker {name} to that broker",
                context.node_id
            );
            Err(ApiError::new(ErrorCode::InvalidRequest, reason))
        }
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

/// Returns a topic's configs, followed by the state of its mirror link if it has one.
fn topic_entries(
    context: &NodeContext,
    image: &MetadataImage,
    name: &str,
) -> Result<Vec<ConfigEntry>, ApiError> {
    metadata::check_topic_name(name)
        .map_err(|error| ApiError::new(ErrorCode::InvalidTopicException, error.to_string()))?;
    let Some(topic) = image.topics().by_name(name) else {
        let reason = format!("topic {name} does not exist");
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason));
    };

    let mut entries = context.topic_config_entries(image, name);

    if let Some(link) = image.mirror_link(topic.id()) {
        for (key, value) in link.to_configs() {
            entries.push(read_only_entry(key.into(), value));
        }
    }

    Ok(entries)
}

/// Converts a config to its response entry, with documentation and synonyms only if the request asks for them.
fn to_described_config(
    request: &DescribeConfigsRequest<'_>,
    entry: ConfigEntry,
) -> DescribeConfigsResourceResult<'static> {
    let documentation = if request.include_documentation {
        config::documentation(&entry.name)
    } else {
        None
    };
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
