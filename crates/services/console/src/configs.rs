//! HTTP endpoints for topic configs. For each config, they show its value, where the value is set, and the value that
//! would apply if that setting were removed.

use crate::UserContext;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use client::{ConfigEntry, ConfigResource};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) async fn get_configs(ctx: &UserContext, topic: &str) -> HandlerResult {
    let entries = ctx.admin.describe_configs(&ConfigResource::Topic(topic.to_owned())).await?;
    Ok(ok_json_response(&json!({"configs": entries.iter().map(config_json).collect::<Vec<_>>()})))
}

fn config_json(entry: &ConfigEntry) -> Value {
    // Find the value that would apply if the config were removed from its current source. That is the value from the
    // next most specific source.
    let otherwise = entry.synonyms.iter().find(|synonym| synonym.source != entry.source);
    json!({
        "name": entry.name,
        "value": entry.value,
        "is_default": entry.source.is_default(),
        "source": source_label(entry),
        "default_value": otherwise.and_then(|synonym| synonym.value.as_deref()),
        "is_secret": entry.sensitive,
    })
}

fn source_label(entry: &ConfigEntry) -> &'static str {
    match entry.source.name() {
        "DYNAMIC_TOPIC_CONFIG" => "this topic",
        "DYNAMIC_BROKER_CONFIG" | "STATIC_BROKER_CONFIG" => "the broker",
        "DYNAMIC_DEFAULT_BROKER_CONFIG" => "all brokers",
        "DEFAULT_CONFIG" => "default",
        other => other,
    }
}

/// Sets configs by name. A null value resets a config to its default.
pub(crate) async fn set_topic_configs(ctx: &UserContext, topic: &str, body: &Value) -> HandlerResult {
    let changes =
        body.as_object().ok_or_else(|| HttpError::bad_request("configs must be a JSON object of names and values"))?;
    let change = |(name, value): (&String, &Value)| match value {
        Value::Null => Ok((name.clone(), None)),
        Value::String(text) => Ok((name.clone(), Some(text.clone()))),
        other => Err(HttpError::bad_request(format!("the value of {name} must be a string or null, not {other}"))),
    };
    let changes: BTreeMap<String, Option<String>> = changes.iter().map(change).collect::<Result<_, _>>()?;
    ctx.admin.alter_configs(&ConfigResource::Topic(topic.to_owned()), &changes).await?;
    get_configs(ctx, topic).await
}
