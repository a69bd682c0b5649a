//! Every config as one table; properties files; how defaults, files and dynamic values lie over each other.
//!
//! Pure. A value is checked against its row before anything else sees it. It knows what configs mean, not who asks for
//! them.

mod client_metrics;
mod describe;
mod docs;
mod dynamic;
mod exposure;
mod group;
mod group_bounds;
mod list;
mod listener_configs;
mod listeners;
mod node;
mod node_config;
mod properties;
mod providers;
mod row;
mod rules;
mod synonyms;
mod tiering;
mod topic;
mod topic_config;
mod values;

pub use describe::{
    ConfigEntry, ConfigSource, Overrides, Synonym, describe_broker, describe_client_metrics, describe_group,
    describe_topic,
};
pub use docs::documentation;
pub use list::{changed_list, words};
pub use listener_configs::{check_listener_config, has_prefix as is_of_listener};
pub use listeners::{Endpoint, Listener, SecurityProtocol};
pub use node_config::{NodeConfig, QuorumVoter, Startup, Warning, broker_rows};
pub use properties::Properties;
pub use providers::{ProviderError, ProviderSources, check_resolved, resolve_placeholders};
pub use row::{Honoured, Kind, Row, Update};
pub use rules::client_patterns;
pub use rules::{consumer_assignor_names, duration_ms};
pub use synonyms::{TOPIC_SYNONYMS, node_synonyms};
pub use tiering::{Origin, Tiering, validate_tiering};
pub use topic_config::{CompressionType, Durability, TopicConfig, TopicTiers, validate_topic};
pub use values::Roles;

/// The row of a node's config.
#[must_use]
pub fn node_row(name: &str) -> Option<&'static Row> {
    node::ROWS.binary_search_by_key(&name, |row| row.name).ok().map(|at| &node::ROWS[at])
}

/// The row of a broker's config that may be changed while it runs, or is in its file.
#[must_use]
pub fn broker_row(name: &str) -> Option<&'static Row> {
    node_row(name).or_else(|| dynamic::ROWS.iter().find(|row| row.name == name))
}

/// The row of a broker's config, which may have a listener's name before it.
#[must_use]
pub fn changeable_row(name: &str) -> Option<&'static Row> {
    broker_row(name).or_else(|| listener_configs::row_behind_prefix(name))
}

/// Whether the value of a broker's config is shown to nobody. A config that is not known may be secret.
#[must_use]
pub fn is_secret(name: &str) -> bool {
    changeable_row(name).is_none_or(|row| row.kind == Kind::Password)
}

/// Whether a config names keys and certificates. Kafka changes those for one listener at a time.
#[must_use]
pub fn is_of_store(name: &str) -> bool {
    name.starts_with("ssl.keystore.") || name.starts_with("ssl.truststore.") || name == "ssl.key.password"
}

/// The row of a topic's config.
#[must_use]
pub fn topic_row(name: &str) -> Option<&'static Row> {
    topic::ROWS.iter().find(|row| row.name == name)
}

/// The row of a group's config.
#[must_use]
pub fn group_row(name: &str) -> Option<&'static Row> {
    group::ROWS.iter().find(|row| row.name == name)
}

/// All topic configs, in order of name.
#[must_use]
pub fn topic_rows() -> &'static [Row] {
    topic::ROWS
}

/// All group configs, in order of name.
#[must_use]
pub fn group_rows() -> &'static [Row] {
    group::ROWS
}

/// The row of a config of a subscription to clients' metrics.
#[must_use]
pub fn client_metrics_row(name: &str) -> Option<&'static Row> {
    client_metrics::ROWS.iter().find(|row| row.name == name)
}

/// All configs of a subscription to clients' metrics, in order of name.
#[must_use]
pub fn client_metrics_rows() -> &'static [Row] {
    client_metrics::ROWS
}

/// All node configs, in order of name.
#[must_use]
pub fn node_rows() -> &'static [Row] {
    node::ROWS
}

#[cfg(test)]
mod tests;
