//! Looks up config definitions by name, and lists the definitions of each kind of resource.

use crate::row::ConfigDef;
use crate::{client_metrics, dynamic_only, group, node, topic};

/// Returns the definition of a node config.
#[must_use]
pub fn node_row(name: &str) -> Option<&'static ConfigDef> {
    node::NODE_CONFIG_DEFS
        .binary_search_by_key(&name, |row| row.name)
        .ok()
        .map(|index| &node::NODE_CONFIG_DEFS[index])
}

/// Returns the definition of a broker config, including dynamic-only ones.
#[must_use]
pub fn broker_row(name: &str) -> Option<&'static ConfigDef> {
    node_row(name).or_else(|| {
        dynamic_only::DYNAMIC_ONLY_CONFIG_DEFS
            .iter()
            .find(|row| row.name == name)
    })
}

/// Returns whether a config belongs to a keystore or truststore. Kafka updates these only per listener.
#[must_use]
pub fn is_ssl_store_config(name: &str) -> bool {
    name.starts_with("ssl.keystore.")
        || name.starts_with("ssl.truststore.")
        || name == "ssl.key.password"
}

/// Returns the definition of a topic config.
#[must_use]
pub fn topic_row(name: &str) -> Option<&'static ConfigDef> {
    topic::TOPIC_CONFIG_DEFS.iter().find(|row| row.name == name)
}

/// Returns the definition of a group config.
#[must_use]
pub fn group_row(name: &str) -> Option<&'static ConfigDef> {
    group::GROUP_CONFIG_DEFS.iter().find(|row| row.name == name)
}

/// Returns all topic configs, sorted by name.
#[must_use]
pub fn topic_rows() -> &'static [ConfigDef] {
    topic::TOPIC_CONFIG_DEFS
}

/// Returns all group configs, sorted by name.
#[must_use]
pub fn group_rows() -> &'static [ConfigDef] {
    group::GROUP_CONFIG_DEFS
}

/// Returns the definition of a client metrics subscription config.
#[must_use]
pub fn client_metrics_row(name: &str) -> Option<&'static ConfigDef> {
    client_metrics::CLIENT_METRICS_CONFIG_DEFS
        .iter()
        .find(|row| row.name == name)
}

/// Returns all client metrics subscription configs, sorted by name.
#[must_use]
pub fn client_metrics_rows() -> &'static [ConfigDef] {
    client_metrics::CLIENT_METRICS_CONFIG_DEFS
}

/// Returns the broker configs that can be set only dynamically, sorted by name.
#[must_use]
pub fn dynamic_only_rows() -> &'static [ConfigDef] {
    dynamic_only::DYNAMIC_ONLY_CONFIG_DEFS
}

/// Returns all node configs, sorted by name.
#[must_use]
pub fn node_rows() -> &'static [ConfigDef] {
    node::NODE_CONFIG_DEFS
}
