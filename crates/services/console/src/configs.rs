//! HTTP endpoints for topic and broker configs. For each config, they show its value, where the value is set, and the
//! value that would apply if that setting were removed.

use crate::UserContext;
use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_empty_response, ok_json_response};
use axum::extract::Path;
use client::protocol::mirror::MIRROR_NAME_CONFIG;
use client::{ConfigEntry, ConfigResource, ConfigSource};
use config::{ConfigDef, DynamicUpdateMode};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use user_input::config_value::convert_config_value;

const DEFAULT_SOURCE: ConfigSource = ConfigSource(5);
const MIN_ISR_CONFIG: &str = config::topic_keys::MIN_INSYNC_REPLICAS.name();
/// The feature with which [`MIN_ISR_CONFIG`] can be neither set for one broker nor removed from the cluster (KIP-966).
const ELIGIBLE_REPLICAS_FEATURE: &str = "eligible.leader.replicas.version";

#[derive(Serialize)]
struct ConfigList {
    configs: Vec<ConfigView>,
}

#[derive(Serialize)]
pub(crate) struct ConfigView {
    name: String,
    value: Option<String>,
    is_default: bool,
    is_overridden: bool,
    source: &'static str,
    default_value: Option<String>,
    is_secret: bool,
    is_read_only: bool,
    #[serde(rename = "type")]
    type_name: Option<&'static str>,
    valid_values: Option<&'static str>,
    description: Option<&'static str>,
    /// Whether a mirror manages the config.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_mirrored: bool,
    /// Whether the cluster-wide value must stay set, and no broker can have its own.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    must_be_cluster_wide: bool,
}

pub(crate) async fn get_topic_configs(
    Caller { ctx, .. }: Caller,
    Path(topic): Path<String>,
) -> HandlerResult {
    let configs = topic_configs(&ctx, &topic).await?;
    Ok(ok_json_response(&ConfigList { configs }))
}

/// Describes a topic's configs with their defaults. Those that a mirror manages are read-only.
pub(crate) async fn topic_configs(
    ctx: &UserContext,
    topic: &str,
) -> Result<Vec<ConfigView>, client::Error> {
    let resource = ConfigResource::Topic(topic.to_owned());
    let entries = ctx.admin.describe_configs(&resource).await?;

    let needs_broker_configs = entries
        .iter()
        .any(|entry| entry.source.is_set_on(&resource) && needs_broker_default(entry, &resource));
    let broker_configs = if needs_broker_configs {
        // A user who may not see the broker's configs still gets the topic's, with an unknown default.
        any_broker_configs(ctx).await.unwrap_or_default()
    } else {
        Vec::new()
    };

    let copied = match value_of(&entries, MIRROR_NAME_CONFIG) {
        Some(mirror) => crate::mirrors::copied_configs(ctx, mirror).await?,
        None => None,
    };

    let mut views = Vec::new();
    for entry in &entries {
        let mut view = topic_config_view(entry, &resource, &broker_configs);

        let is_copied = copied
            .as_ref()
            .is_some_and(|copied| copied.matches(&entry.name));
        if is_copied || entry.name.starts_with("thalweg.mirror.") {
            view.is_mirrored = true;
            view.is_read_only = true;
        }
        views.push(view);
    }
    Ok(views)
}

/// Returns whether a topic config's default must be looked up in a broker's configs.
fn needs_broker_default(entry: &ConfigEntry, topic: &ConfigResource) -> bool {
    inherited_value(entry, topic).is_none() && !config::node_synonyms(&entry.name).is_empty()
}

fn topic_config_view(
    entry: &ConfigEntry,
    topic: &ConfigResource,
    broker_configs: &[ConfigEntry],
) -> ConfigView {
    let definition = config::topic_row(&entry.name);
    let default = if needs_broker_default(entry, topic) {
        broker_default(&entry.name, broker_configs)
    } else {
        let built_in = definition.and_then(|definition| definition.default);
        inherited_value(entry, topic).or_else(|| built_in.map(str::to_owned))
    };

    config_view(entry, topic, definition, default)
}

/// Returns the configs of one broker, or the cluster-wide configs if `broker` is `default`.
pub(crate) async fn get_broker_configs(
    Caller { ctx, .. }: Caller,
    Path(broker): Path<String>,
) -> HandlerResult {
    let resource = broker_resource(&broker)?;
    let mut entries = ctx.admin.describe_configs(&resource).await?;
    if resource == ConfigResource::Broker(None) {
        entries = cluster_wide_entries(entries, any_broker_configs(&ctx).await?);
    }

    let has_eligible_replicas = ctx.admin.features().await?.iter().any(|feature| {
        feature.name == ELIGIBLE_REPLICAS_FEATURE
            && feature.finalized.is_some_and(|level| level > 0)
    });

    let mut configs = Vec::new();
    for entry in &entries {
        let definition = config::broker_config_def(&entry.name);
        let default = inherited_value(entry, &resource);
        let mut view = config_view(entry, &resource, definition, default);

        if has_eligible_replicas && entry.name == MIN_ISR_CONFIG {
            view.must_be_cluster_wide = true;
            view.is_read_only |= resource != ConfigResource::Broker(None);
        }
        configs.push(view);
    }

    Ok(ok_json_response(&ConfigList { configs }))
}

pub(crate) async fn set_topic_configs(
    Caller { ctx, .. }: Caller,
    Path(topic): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let resource = ConfigResource::Topic(topic.clone());
    let changes = parse_changes(&body)?;
    ctx.admin.alter_configs(&resource, &changes).await?;

    let configs = topic_configs(&ctx, &topic).await?;
    Ok(ok_json_response(&ConfigList { configs }))
}

pub(crate) async fn set_broker_configs(
    Caller { ctx, .. }: Caller,
    Path(broker): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    ctx.admin
        .alter_configs(&broker_resource(&broker)?, &parse_changes(&body)?)
        .await?;
    Ok(ok_empty_response())
}

/// Returns the values that saving these topic or broker configs would set, so that a review can show them and their
/// effect. Fails for a value that its definition does not allow.
pub(crate) async fn check_configs(JsonBody(body): JsonBody) -> HandlerResult {
    Ok(ok_json_response(&checked_changes(&body)?))
}

fn checked_changes(body: &Value) -> Result<BTreeMap<String, Option<String>>, HttpError> {
    let changes = parse_changes(body)?;

    for (name, value) in &changes {
        // The cluster decides about a config that this release does not know.
        let definition = config::topic_row(name).or_else(|| config::broker_config_def(name));
        if let (Some(definition), Some(value)) = (definition, value) {
            definition
                .validate_value(value)
                .map_err(|error| HttpError::bad_request(error.to_string()))?;
        }
    }
    Ok(changes)
}

/// Returns the configs of the online broker with the lowest ID.
pub(crate) async fn any_broker_configs(
    ctx: &UserContext,
) -> Result<Vec<ConfigEntry>, client::Error> {
    let brokers = ctx.admin.describe_cluster().await?.brokers;
    let online = brokers.iter().find(|(_, is_fenced)| !is_fenced);
    let (node, _) =
        online.ok_or_else(|| client::Error::Invalid("no broker is online".to_owned()))?;
    ctx.admin
        .describe_configs(&ConfigResource::Broker(Some(node.id)))
        .await
}

pub(crate) fn value_of<'e>(entries: &'e [ConfigEntry], name: &str) -> Option<&'e str> {
    entries
        .iter()
        .find(|entry| entry.name == name)?
        .value
        .as_deref()
}

pub(crate) fn is_enabled(entries: &[ConfigEntry], name: &str) -> bool {
    value_of(entries, name).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

fn broker_resource(broker: &str) -> Result<ConfigResource, HttpError> {
    if broker == "default" {
        return Ok(ConfigResource::Broker(None));
    }

    let Ok(id) = broker.parse() else {
        let message = format!("invalid broker `{broker}`: use a broker ID or `default`");
        return Err(HttpError::bad_request(message));
    };
    Ok(ConfigResource::Broker(Some(id)))
}

/// Parses config values by name, and converts units such as `3d`. A null value resets a config to its default.
fn parse_changes(body: &Value) -> Result<BTreeMap<String, Option<String>>, HttpError> {
    let changes = body.as_object().ok_or_else(|| {
        HttpError::bad_request("configs must be a JSON object of names and values")
    })?;
    let change = |(name, value): (&String, &Value)| match value {
        Value::Null => Ok((name.clone(), None)),
        Value::String(text) => match convert_config_value(name, text) {
            Ok(value) => Ok((name.clone(), Some(value))),
            Err(error) => Err(HttpError::bad_request(format!("{name}: {error}"))),
        },
        _ => Err(HttpError::bad_request(format!(
            "the value of {name} must be a string or null"
        ))),
    };
    changes.iter().map(change).collect()
}

/// Lists the configs that can be set for the whole cluster. Brokers describe only those that are `set`, so the others
/// come from the configs of one broker, without that broker's own overrides.
fn cluster_wide_entries(set: Vec<ConfigEntry>, of_broker: Vec<ConfigEntry>) -> Vec<ConfigEntry> {
    let mut entries = BTreeMap::new();
    for mut entry in of_broker.into_iter().filter(is_cluster_wide) {
        remove_dynamic_values(&mut entry);
        entries.insert(entry.name.clone(), entry);
    }

    for mut entry in set {
        entry.synonyms = entries
            .remove(&entry.name)
            .map(|inherited| inherited.synonyms)
            .unwrap_or_default();
        entry.read_only = false;
        entries.insert(entry.name.clone(), entry);
    }

    entries.into_values().collect()
}

fn is_cluster_wide(entry: &ConfigEntry) -> bool {
    !entry.read_only
        && config::broker_row(&entry.name)
            .is_some_and(|row| row.update == DynamicUpdateMode::ClusterWide)
}

/// Gives a broker config the value and the source that it would have without any dynamic setting.
fn remove_dynamic_values(entry: &mut ConfigEntry) {
    let any_broker = ConfigResource::Broker(Some(0));
    let all_brokers = ConfigResource::Broker(None);
    entry.synonyms.retain(|synonym| {
        !synonym.source.is_set_on(&any_broker) && !synonym.source.is_set_on(&all_brokers)
    });

    let Some(synonym) = entry.synonyms.first() else {
        entry.source = DEFAULT_SOURCE;
        entry.value = None;
        return;
    };

    entry.source = synonym.source;
    entry.value = synonym
        .value
        .as_deref()
        .and_then(|value| convert(&synonym.name, value, &entry.name));
}

/// Returns the value that applies if the config is not set on `resource`, if the broker has reported it.
fn inherited_value(entry: &ConfigEntry, resource: &ConfigResource) -> Option<String> {
    if !entry.source.is_set_on(resource) {
        return entry.value.clone();
    }

    let synonym = entry
        .synonyms
        .iter()
        .find(|synonym| !synonym.source.is_set_on(resource))?;
    convert(&synonym.name, synonym.value.as_deref()?, &entry.name)
}

/// Returns the default of a topic config according to a broker's configs.
fn broker_default(name: &str, broker: &[ConfigEntry]) -> Option<String> {
    config::node_synonyms(name)
        .iter()
        .find_map(|synonym| convert(synonym, value_of(broker, synonym)?, name))
}

/// Converts the value of the config `from` to the time unit of its synonym `to`. A negative value means unlimited.
fn convert(from: &str, value: &str, to: &str) -> Option<String> {
    if unit_ms(from) == unit_ms(to) {
        return Some(value.to_owned());
    }

    let number: i64 = value.trim().parse().ok()?;
    let converted = if number < 0 {
        -1
    } else {
        number.saturating_mul(unit_ms(from)) / unit_ms(to)
    };
    Some(converted.to_string())
}

/// Returns the length in ms of the time unit that a config's name ends with, or 1 for any other name.
fn unit_ms(name: &str) -> i64 {
    match name.rsplit('.').next() {
        Some("hours") => 3_600_000,
        Some("minutes") => 60_000,
        _ => 1,
    }
}

fn config_view(
    entry: &ConfigEntry,
    resource: &ConfigResource,
    definition: Option<&ConfigDef>,
    default_value: Option<String>,
) -> ConfigView {
    let unless_secret = |value: Option<String>| if entry.sensitive { None } else { value };

    ConfigView {
        name: entry.name.clone(),
        value: unless_secret(entry.value.clone()),
        is_default: entry.source.is_default(),
        is_overridden: entry.source.is_set_on(resource),
        source: source_label(entry.source),
        default_value: unless_secret(default_value),
        is_secret: entry.sensitive,
        is_read_only: entry.read_only,
        type_name: definition.map(ConfigDef::type_name),
        valid_values: definition.map(|row| row.valid_values_rule),
        description: config::documentation(&entry.name),
        is_mirrored: false,
        must_be_cluster_wide: false,
    }
}

fn source_label(source: ConfigSource) -> &'static str {
    match source.name() {
        "DYNAMIC_TOPIC_CONFIG" => "topic",
        "DYNAMIC_BROKER_CONFIG" => "broker",
        "DYNAMIC_DEFAULT_BROKER_CONFIG" => "cluster-wide",
        "STATIC_BROKER_CONFIG" => "config file",
        "DEFAULT_CONFIG" => "default",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::{checked_changes, convert};
    use serde_json::json;

    #[test]
    fn review_converts_units_and_rejects_invalid_values() {
        let changes = checked_changes(&json!({ "retention.ms": "3d", "segment.ms": null }));
        assert_eq!(
            json!(changes.ok()),
            json!({ "retention.ms": "259200000", "segment.ms": null })
        );

        for value in ["three days", "604,800s", "-7", "1GiB"] {
            assert!(
                checked_changes(&json!({ "retention.ms": value })).is_err(),
                "{value}"
            );
        }
    }

    #[test]
    fn synonyms_are_converted_to_the_unit_of_the_config() {
        assert_eq!(
            convert("log.retention.hours", "168", "retention.ms").as_deref(),
            Some("604800000")
        );
        assert_eq!(
            convert("log.retention.minutes", "-1", "retention.ms").as_deref(),
            Some("-1")
        );
        assert_eq!(
            convert("log.cleanup.policy", "compact", "cleanup.policy").as_deref(),
            Some("compact")
        );
    }
}
