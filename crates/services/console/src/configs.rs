//! HTTP endpoints for topic and broker configs. For each config, they show its value, where the value is set, and the
//! value that would apply if that setting were removed.

use crate::UserContext;
use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use axum::extract::Path;
use client::protocol::mirror::MIRROR_NAME_CONFIG;
use client::{ConfigEntry, ConfigResource, ConfigSource};
use config::{ConfigDef, DynamicUpdateMode};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const DEFAULT_SOURCE: ConfigSource = ConfigSource(5);

pub(crate) async fn get_topic_configs(
    Caller { ctx, .. }: Caller,
    Path(topic): Path<String>,
) -> HandlerResult {
    Ok(ok_json_response(
        &json!({"configs": topic_configs(&ctx, &topic).await?}),
    ))
}

pub(crate) async fn topic_configs(ctx: &UserContext, topic: &str) -> Result<Value, client::Error> {
    let resource = ConfigResource::Topic(topic.to_owned());
    let entries = ctx.admin.describe_configs(&resource).await?;
    let needs_broker = |entry: &ConfigEntry| {
        inherited_value(entry, &resource).is_none()
            && !config::node_synonyms(&entry.name).is_empty()
    };
    let broker = match entries
        .iter()
        .any(|entry| entry.source.is_set_on(&resource) && needs_broker(entry))
    {
        // A user who may not see the broker's configs still gets the topic's, with an unknown default.
        true => any_broker_configs(ctx).await.unwrap_or_default(),
        false => Vec::new(),
    };
    let copied = match value_of(&entries, MIRROR_NAME_CONFIG) {
        Some(mirror) => crate::mirrors::copied_configs(ctx, mirror).await?,
        None => None,
    };
    let to_json = |entry: &ConfigEntry| {
        let definition = config::topic_row(&entry.name);
        let default = match needs_broker(entry) {
            true => broker_default(&entry.name, &broker),
            false => {
                inherited_value(entry, &resource).or_else(|| Some(definition?.default?.to_owned()))
            }
        };
        let mut json = config_json(entry, &resource, definition, default);
        if entry.name.starts_with("thalweg.mirror.")
            || copied
                .as_ref()
                .is_some_and(|copied| copied.matches(&entry.name))
        {
            json["is_mirrored"] = json!(true);
            json["is_read_only"] = json!(true);
        }
        json
    };
    Ok(entries.iter().map(to_json).collect())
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
    let to_json = |entry: &ConfigEntry| {
        let definition = config::broker_config_def(&entry.name);
        config_json(
            entry,
            &resource,
            definition,
            inherited_value(entry, &resource),
        )
    };
    Ok(ok_json_response(
        &json!({"configs": entries.iter().map(to_json).collect::<Vec<_>>()}),
    ))
}

pub(crate) async fn set_topic_configs(
    Caller { ctx, .. }: Caller,
    Path(topic): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    ctx.admin
        .alter_configs(
            &ConfigResource::Topic(topic.clone()),
            &parse_changes(&body)?,
        )
        .await?;
    Ok(ok_json_response(
        &json!({"configs": topic_configs(&ctx, &topic).await?}),
    ))
}

pub(crate) async fn set_broker_configs(
    Caller { ctx, .. }: Caller,
    Path(broker): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    ctx.admin
        .alter_configs(&broker_resource(&broker)?, &parse_changes(&body)?)
        .await?;
    Ok(ok_json_response(&json!({})))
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
    let invalid = |_| {
        HttpError::bad_request(format!(
            "invalid broker `{broker}`: use a broker ID or `default`"
        ))
    };
    Ok(ConfigResource::Broker(Some(
        broker.parse().map_err(invalid)?,
    )))
}

/// Parses config values by name. A null value resets a config to its default.
fn parse_changes(body: &Value) -> Result<BTreeMap<String, Option<String>>, HttpError> {
    let changes = body.as_object().ok_or_else(|| {
        HttpError::bad_request("configs must be a JSON object of names and values")
    })?;
    let change = |(name, value): (&String, &Value)| match value {
        Value::Null => Ok((name.clone(), None)),
        Value::String(text) => Ok((name.clone(), Some(text.clone()))),
        _ => Err(HttpError::bad_request(format!(
            "the value of {name} must be a string or null"
        ))),
    };
    changes.iter().map(change).collect()
}

/// Lists the configs that can be set for the whole cluster. Brokers describe only those that are `set`, so the others
/// come from the configs of one broker, without that broker's own overrides.
fn cluster_wide_entries(set: Vec<ConfigEntry>, of_broker: Vec<ConfigEntry>) -> Vec<ConfigEntry> {
    let is_cluster_wide = |entry: &ConfigEntry| {
        !entry.read_only
            && config::broker_row(&entry.name)
                .is_some_and(|row| row.update == DynamicUpdateMode::ClusterWide)
    };
    let any_broker = ConfigResource::Broker(Some(0));
    let mut entries = BTreeMap::new();
    for mut entry in of_broker.into_iter().filter(is_cluster_wide) {
        entry.synonyms.retain(|one| {
            !one.source.is_set_on(&any_broker)
                && !one.source.is_set_on(&ConfigResource::Broker(None))
        });
        entry.source = entry
            .synonyms
            .first()
            .map_or(DEFAULT_SOURCE, |one| one.source);
        entry.value = entry
            .synonyms
            .first()
            .and_then(|one| convert(&one.name, one.value.as_deref()?, &entry.name));
        entries.insert(entry.name.clone(), entry);
    }
    for mut entry in set {
        entry.synonyms = entries
            .remove(&entry.name)
            .map(|known| known.synonyms)
            .unwrap_or_default();
        entry.read_only = false;
        entries.insert(entry.name.clone(), entry);
    }
    entries.into_values().collect()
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
    let unit_ms = |name: &str| match name.rsplit('.').next() {
        Some("hours") => 3_600_000,
        Some("minutes") => 60_000,
        _ => 1,
    };
    if unit_ms(from) == unit_ms(to) {
        return Some(value.to_owned());
    }
    let number: i64 = value.trim().parse().ok()?;
    Some(
        (if number < 0 {
            -1
        } else {
            number.saturating_mul(unit_ms(from)) / unit_ms(to)
        })
        .to_string(),
    )
}

fn config_json(
    entry: &ConfigEntry,
    resource: &ConfigResource,
    definition: Option<&ConfigDef>,
    default_value: Option<String>,
) -> Value {
    json!({
        "name": entry.name,
        "value": entry.value.as_ref().filter(|_| !entry.sensitive),
        "is_default": entry.source.is_default(),
        "is_overridden": entry.source.is_set_on(resource),
        "source": source_label(entry.source),
        "default_value": default_value.filter(|_| !entry.sensitive),
        "is_secret": entry.sensitive,
        "is_read_only": entry.read_only,
        "type": definition.map(ConfigDef::type_name),
        "valid_values": definition.map(|row| row.valid_values_rule),
        "description": config::documentation(&entry.name),
    })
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
    use super::convert;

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
