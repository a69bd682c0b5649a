//! Config definitions, properties files, and the precedence of defaults, static values and dynamic values.
//!
//! This crate performs no I/O and does not depend on the components that use the configs. Every value is validated
//! against its definition before use.

mod acl_fence;
mod certificate_only_users;
mod client_metrics;
pub mod client_metrics_keys;
mod definitions;
mod describe;
mod descriptions;
mod dynamic_only;
mod group;
mod group_bounds;
pub mod group_keys;
mod ineffective;
mod insecure_listeners;
mod key;
pub mod keys;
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
mod resource_key;
mod restore_source;
mod row;
mod synonyms;
mod tiered_storage;
mod topic;
mod topic_config;
pub mod topic_keys;
mod topic_policy;
mod validators;
mod values;

pub use acl_fence::AclFence;
pub use certificate_only_users::{CERTIFICATE_ONLY_USERS, is_certificate_only_user};
pub use definitions::{
    broker_row, client_metrics_row, client_metrics_rows, dynamic_only_rows, group_row, group_rows,
    is_ssl_store_config, node_row, node_rows, topic_row, topic_rows,
};
pub use describe::{
    ConfigEntry, ConfigOverrides, ConfigSource, Synonym, describe_broker, describe_client_metrics,
    describe_group, describe_topic,
};
pub use descriptions::documentation;
pub use group::DLQ_AUTHOR_CONFIG;
pub use ineffective::{IneffectiveSetting, TopicLayout, ineffective_settings};
pub use key::{DynamicKey, Key, Scalar, Text};
pub use list::{append_or_subtract, list_items};
pub use listener_configs::{
    broker_config_def, check_listener_config, has_prefix as is_of_listener, is_security_config,
    is_sensitive,
};
pub use listeners::{Endpoint, Listener, SecurityProtocol};
pub use memory_defaults::fit_defaults_to_memory;
pub use mirror::{
    MIRROR_SETTINGS, MirrorConfig, NameFilter, SET_ASIDE_SETTING, SQL_CATALOG_TOPIC,
    StandbyRetention, has_source_retention, is_mirror_setting, is_secret_mirror_setting,
    sets_records_aside,
};
pub use node_config::{ConfigWarning, NodeConfig, ParsedConfig, QuorumVoter, broker_rows};
pub use properties::{InvalidProperties, Properties, decode_properties};
pub use providers::{EnvAndFileAccess, ProviderError, check_resolved, resolve_placeholders};
pub use repartition_topics::is_repartition_topic;
pub use resource_key::{
    ClientMetricsKey, ClientMetricsResource, ConfigValue, GroupKey, GroupResource, ResourceKey,
    ResourceKind, TopicKey, TopicResource,
};
pub use restore_source::{RestoreOrigin, RestoreSource};
pub use row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};
pub use synonyms::{TOPIC_SYNONYMS, node_synonyms};
pub use tiered_storage::{TieredStorageConfig, validate_tiered_storage};
pub use topic_config::{
    CompressionType, DERIVED_FROM_CONFIG, Durability, FlushPolicy, MAX_DERIVED_FROM_TOPICS,
    RemoteLogConfig, TopicConfig, validate_topic,
};
pub use topic_policy::{TOPIC_POLICY_PREFIX, TopicPolicy};
pub use validators::parse_client_patterns;
pub use validators::{consumer_assignor_names, duration_ms};
pub use values::ProcessRoles;

#[cfg(test)]
mod tests;
