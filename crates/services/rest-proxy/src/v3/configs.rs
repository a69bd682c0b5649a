//! v3 endpoints for the configs of a topic, of a broker, and of all brokers.

use super::{HandlerResult, V3Request, find_broker};
use crate::reply::{ProxyError, Reply, scalar_to_string};
use crate::user_proxy::UserProxy;
use crate::v3::config_changes::parse_config_changes;
use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use client::{ConfigEntry, ConfigResource};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The extractor for the resource whose configs a path refers to.
pub(crate) struct ConfigurableResource {
    resource: ConfigResource,
    kind: &'static str,
    /// The path of the config list.
    path: String,
    /// The prefix of each config's Confluent resource name (CRN).
    name: String,
    field: (&'static str, Value),
}

impl<S: Send + Sync> FromRequestParts<S> for ConfigurableResource {
    type Rejection = ProxyError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ProxyError> {
        #[derive(Deserialize)]
        struct Params {
            topic: Option<String>,
            broker: Option<String>,
        }

        let Path(Params { topic, broker }) = Path::from_request_parts(parts, state).await?;

        match (topic, broker) {
            (Some(topic), _) => Ok(topic_configs(&topic)),
            (None, Some(broker)) => {
                let proxy = UserProxy::of_request(parts);
                Ok(broker_configs(find_broker(&proxy, &broker).await?.id))
            }
            (None, None) => Ok(default_broker_resource()),
        }
    }
}

/// The path parameter that names one config.
#[derive(Deserialize)]
pub(crate) struct ConfigName {
    name: String,
}

impl V3Request {
    pub(crate) async fn list_configs(self, resource: ConfigurableResource) -> HandlerResult {
        let entries = self
            .proxy
            .admin
            .describe_configs(&resource.resource)
            .await?;

        let kind = format!("{}List", resource.kind);
        let configs = entries
            .iter()
            .map(|entry| self.config_json(&resource, entry));
        Ok(self.list_reply(&kind, &resource.path, configs))
    }

    pub(crate) async fn get_config(
        self,
        resource: ConfigurableResource,
        Path(ConfigName { name }): Path<ConfigName>,
    ) -> HandlerResult {
        let entries = self
            .proxy
            .admin
            .describe_configs(&resource.resource)
            .await?;
        let entry = entries
            .iter()
            .find(|entry| entry.name == name)
            .ok_or_else(ProxyError::not_found)?;

        Ok(Reply::ok(self.config_json(&resource, entry)))
    }

    pub(crate) async fn set_config(
        self,
        resource: ConfigurableResource,
        Path(ConfigName { name }): Path<ConfigName>,
    ) -> HandlerResult {
        let body = self.parse_json_body(&["value"])?;
        let value = body
            .get("value")
            .and_then(scalar_to_string)
            .ok_or_else(|| ProxyError::new(400, "value is missing"))?;

        self.apply_changes(&resource, BTreeMap::from([(name, Some(value))]))
            .await
    }

    pub(crate) async fn reset_config(
        self,
        resource: ConfigurableResource,
        Path(ConfigName { name }): Path<ConfigName>,
    ) -> HandlerResult {
        self.apply_changes(&resource, BTreeMap::from([(name, None)]))
            .await
    }

    pub(crate) async fn alter_configs(self, resource: ConfigurableResource) -> HandlerResult {
        let body = self.parse_json_body(&["data"])?;
        let changes = parse_config_changes(body.get("data"))?;

        self.apply_changes(&resource, changes).await
    }

    async fn apply_changes(
        &self,
        resource: &ConfigurableResource,
        changes: BTreeMap<String, Option<String>>,
    ) -> HandlerResult {
        self.proxy
            .admin
            .alter_configs(&resource.resource, &changes)
            .await?;

        Ok(Reply::no_content())
    }

    fn config_json(&self, resource: &ConfigurableResource, entry: &ConfigEntry) -> Value {
        let synonyms: Vec<Value> = entry
            .synonyms
            .iter()
            .map(|synonym| json!({"name": synonym.name, "value": synonym.value, "source": synonym.source.name()}))
            .collect();
        let (resource_field, resource_id) = &resource.field;
        let fields = json!({
            "name": entry.name,
            "value": entry.value,
            "is_read_only": entry.read_only,
            "is_sensitive": entry.sensitive,
            "source": entry.source.name(),
            "synonyms": synonyms,
            (*resource_field): resource_id,
            "is_default": entry.source.is_default(),
        });

        let path = format!("{}/{}", resource.path, entry.name);
        let name = format!("{}={}", resource.name, entry.name);
        self.resource_json(resource.kind, &path, &name, fields)
    }
}

fn broker_configs(id: i32) -> ConfigurableResource {
    ConfigurableResource {
        resource: ConfigResource::Broker(Some(id)),
        kind: "KafkaBrokerConfig",
        path: format!("/brokers/{id}/configs"),
        name: format!("/broker={id}/config"),
        field: ("broker_id", json!(id)),
    }
}

fn topic_configs(name: &str) -> ConfigurableResource {
    ConfigurableResource {
        resource: ConfigResource::Topic(name.to_owned()),
        kind: "KafkaTopicConfig",
        path: format!("/topics/{name}/configs"),
        name: format!("/topic={name}/config"),
        field: ("topic_name", json!(name)),
    }
}

/// Returns the resource that holds the cluster-wide default broker configs. A config set on an individual broker
/// overrides its default.
fn default_broker_resource() -> ConfigurableResource {
    ConfigurableResource {
        resource: ConfigResource::Broker(None),
        kind: "KafkaClusterConfig",
        path: "/broker-configs".to_owned(),
        name: "/broker-config".to_owned(),
        field: ("config_type", json!("BROKER")),
    }
}
