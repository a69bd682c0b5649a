//! Config definitions, properties files, and the precedence of defaults, static values and dynamic values.
//!
//! This crate performs no I/O and does not depend on the components that use the configs. Every value is validated
//! against its definition before use.

mod acl_fence;
mod certificate_only_users;
mod client_metrics;
mod describe;
mod descriptions;
mod dynamic_only;
mod group;
mod group_bounds;
mod insecure_listeners;
mod list;
mod listener_configs;
mod listeners;
mod memory_defaults;
mod mirror;
mod node;
mod node_config;
mod not_applicable;
mod properties;
mod providers;
mod repartition_topics;
mod row;
mod synonyms;
mod tiered_storage;
mod topic;
mod topic_config;
mod topic_policy;
mod validators;
mod values;

pub use acl_fence::AclFence;
pub use certificate_only_users::{CERTIFICATE_ONLY_USERS, is_certificate_only_user};
pub use describe::{
    ConfigEntry, ConfigOverrides, ConfigSource, Synonym, describe_broker, describe_client_metrics,
    describe_group, describe_topic,
};
pub use descriptions::documentation;
pub use group::DLQ_AUTHOR_CONFIG;
pub use list::{append_or_subtract, list_items};
pub use listener_configs::{check_listener_config, has_prefix as is_of_listener};
pub use listeners::{Endpoint, Listener, SecurityProtocol};
pub use memory_defaults::fit_defaults_to_memory;
pub use mirror::{
    MIRROR_SETTINGS, MirrorConfig, NameFilter, SET_ASIDE_SETTING, SQL_CATALOG_TOPIC,
    StandbyRetention, has_source_retention, is_mirror_setting, is_secret_mirror_setting,
    sets_records_aside,
};
pub use node_config::{ConfigWarning, NodeConfig, ParsedConfig, QuorumVoter, broker_rows};
pub use properties::Properties;
pub use providers::{EnvAndFileAccess, ProviderError, check_resolved, resolve_placeholders};
pub use repartition_topics::is_repartition_topic;
pub use row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};
pub use synonyms::{TOPIC_SYNONYMS, node_synonyms};
pub use tiered_storage::{
    RestoreOrigin, RestoreSource, TieredStorageConfig, validate_tiered_storage,
};
pub use topic_config::{
    CompressionType, DERIVED_FROM_CONFIG, Durability, FlushPolicy, MAX_DERIVED_FROM_TOPICS,
    RemoteLogConfig, TopicConfig, validate_topic,
};
pub use topic_policy::{TOPIC_POLICY_PREFIX, TopicPolicy};
pub use validators::parse_client_patterns;
pub use validators::{consumer_assignor_names, duration_ms};
pub use values::ProcessRoles;

/// Returns the definition of a node config.
#[must_use]
pub fn node_row(name: &str) -> Option<&'static ConfigDef> {
    node::NODE_CONFIG_DEFS
        .binary_search_by_key(&name, |row| row.name)
        .ok()
        .map(|at| &node::NODE_CONFIG_DEFS[at])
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

/// Returns the definition of a broker config whose name may have a listener prefix.
#[must_use]
pub fn broker_config_def(name: &str) -> Option<&'static ConfigDef> {
    broker_row(name).or_else(|| listener_configs::prefixed_config_def(name))
}

/// Returns whether a broker config's value must be hidden. Unknown configs are treated as sensitive.
#[must_use]
pub fn is_sensitive(name: &str) -> bool {
    broker_config_def(name).is_none_or(|row| row.config_type == ConfigType::Password)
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

#[cfg(test)]
mod tests;
