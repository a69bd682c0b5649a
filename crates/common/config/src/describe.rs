//! Builds DescribeConfigs responses: effective values with their sources and synonyms (KIP-226).

use crate::listener_configs::prefixed_config_def;
use crate::row::{ConfigDef, ConfigType, DynamicUpdateMode};
use crate::synonyms::node_synonyms;
use crate::values::to_topic_config_unit;
use crate::{client_metrics_rows, group_rows, node_row, node_rows, topic_rows};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Where a value comes from; the discriminant is its code in DescribeConfigs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigSource {
    /// The topic's own override.
    Topic = 1,
    /// Set dynamically for this broker.
    DynamicBroker = 2,
    /// Set dynamically for all brokers.
    DynamicDefaultBroker = 3,
    /// The properties file.
    StaticBroker = 4,
    /// Kafka's default.
    Default = 5,
    /// Set on a client metrics subscription.
    ClientMetrics = 7,
    /// A group's own override.
    Group = 8,
}

/// One candidate value of a config, together with the name it is set under and its source. DescribeConfigs calls these
/// synonyms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synonym {
    /// The name that it is set under.
    pub name: Cow<'static, str>,
    /// The value; `None` when it is secret or null.
    pub value: Option<String>,
    /// Where it comes from.
    pub source: ConfigSource,
}

impl Synonym {
    fn new(name: impl Into<Cow<'static, str>>, value: &str, source: ConfigSource) -> Synonym {
        Synonym {
            name: name.into(),
            value: Some(value.to_owned()),
            source,
        }
    }

    /// Returns the value in the unit of the topic config that this synonym stands for.
    fn topic_config_value(&self) -> Option<String> {
        Some(to_topic_config_unit(&self.name, self.value.as_ref()?))
    }
}

/// One effective config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The config name.
    pub name: Cow<'static, str>,
    /// The value; `None` if it is sensitive or null.
    pub value: Option<String>,
    /// Whether the config cannot be changed while the node runs.
    pub read_only: bool,
    /// Where the value comes from.
    pub source: ConfigSource,
    /// Whether the value is sensitive.
    pub is_sensitive: bool,
    /// All values in order of precedence, starting with the effective one.
    pub synonyms: Vec<Synonym>,
    /// The config type.
    pub config_type: ConfigType,
}

/// The sources of config values that override a node's defaults, in order of precedence.
#[derive(Clone, Copy, Debug)]
pub struct ConfigOverrides<'a> {
    /// Set dynamically for this broker.
    pub broker: &'a BTreeMap<String, String>,
    /// Set dynamically for all brokers.
    pub default_broker: &'a BTreeMap<String, String>,
    /// The properties file.
    pub file: &'a BTreeMap<String, String>,
}

impl ConfigOverrides<'_> {
    /// Returns the highest-precedence value set for `name`, if any.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let layers = [self.broker, self.default_broker, self.file];
        layers
            .iter()
            .find_map(|layer| layer.get(name))
            .map(String::as_str)
    }

    /// Returns the values of the node config `name` in order of precedence, ending with its default if it has one.
    fn synonyms(&self, name: &'static str) -> Vec<Synonym> {
        let layers = [
            (ConfigSource::DynamicBroker, self.broker),
            (ConfigSource::DynamicDefaultBroker, self.default_broker),
            (ConfigSource::StaticBroker, self.file),
        ];

        let mut synonyms = Vec::new();
        for (source, layer) in layers {
            if let Some(value) = layer.get(name) {
                synonyms.push(Synonym::new(name, value, source));
            }
        }
        if let Some(default) = node_row(name).and_then(|row| row.default) {
            synonyms.push(Synonym::new(name, default, ConfigSource::Default));
        }

        synonyms
    }
}

/// Describes all configs of a topic.
#[must_use]
pub fn describe_topic(
    overrides: &BTreeMap<String, String>,
    node: ConfigOverrides<'_>,
) -> Vec<ConfigEntry> {
    topic_rows()
        .iter()
        .map(|row| topic_entry(row, overrides, node))
        .collect()
}

/// Describes one config of a topic: its effective value, and the values that it has at each level.
fn topic_entry(
    row: &'static ConfigDef,
    overrides: &BTreeMap<String, String>,
    node: ConfigOverrides<'_>,
) -> ConfigEntry {
    let mut synonyms = Vec::new();
    if let Some(value) = overrides.get(row.name) {
        synonyms.push(Synonym::new(row.name, value, ConfigSource::Topic));
    }
    synonyms.extend(listed_node_synonyms(row, node));

    // Kafka lists explicitly set values before defaults, whichever name they are set under.
    synonyms.sort_by_key(|synonym| synonym.source == ConfigSource::Default);

    let (mut value, source) = match synonyms.first() {
        Some(first) => (first.topic_config_value(), first.source),
        None => {
            let default = unlisted_default(row, node).or_else(|| row.default.map(str::to_owned));
            (default, ConfigSource::Default)
        }
    };
    if value.is_none() && row.config_type == ConfigType::List {
        value = Some(String::new());
    }

    ConfigEntry {
        read_only: false,
        ..build_config_entry(row, value, source, synonyms)
    }
}

/// Returns the values of the broker configs that a topic config falls back to. As in Kafka's response, only the first
/// of those configs contributes its default value.
fn listed_node_synonyms(row: &ConfigDef, node: ConfigOverrides<'_>) -> Vec<Synonym> {
    let mut listed = Vec::new();
    for (index, name) in node_synonyms(row.name).iter().enumerate() {
        let mut synonyms = node.synonyms(name);
        synonyms.retain(|synonym| index == 0 || synonym.source != ConfigSource::Default);
        listed.extend(synonyms);
    }
    listed
}

/// Returns the first default that [`listed_node_synonyms`] omits, such as that of `log.retention.hours`. It can still
/// be the effective value.
fn unlisted_default(row: &ConfigDef, node: ConfigOverrides<'_>) -> Option<String> {
    let later_names = node_synonyms(row.name).iter().skip(1);
    later_names
        .flat_map(|name| node.synonyms(name))
        .filter(|synonym| synonym.source == ConfigSource::Default)
        .find_map(|synonym| synonym.topic_config_value())
}

/// Describes all configs of a broker.
#[must_use]
pub fn describe_broker(node: ConfigOverrides<'_>) -> Vec<ConfigEntry> {
    let throttles = crate::dynamic_only::DYNAMIC_ONLY_CONFIG_DEFS
        .iter()
        .filter(|row| node.get(row.name).is_some());

    let mut entries = Vec::new();
    for row in node_rows().iter().chain(throttles) {
        entries.push(entry_from_synonyms(row, node.synonyms(row.name)));
    }

    // A config with a listener prefix is listed only if it was set dynamically.
    for (name, value) in node.broker {
        if let Some(row) = prefixed_config_def(name) {
            let synonym = Synonym::new(name.clone(), value, ConfigSource::DynamicBroker);
            entries.push(ConfigEntry {
                name: Cow::Owned(name.clone()),
                read_only: false,
                ..entry_from_synonyms(row, vec![synonym])
            });
        }
    }

    entries
}

/// Describes all configs of a group. A config that the group does not override takes its value from the corresponding
/// broker config.
#[must_use]
pub fn describe_group(
    overrides: &BTreeMap<String, String>,
    node: ConfigOverrides<'_>,
) -> Vec<ConfigEntry> {
    let mut entries = Vec::new();
    for row in group_rows() {
        let mut synonyms = Vec::new();
        if let Some(value) = overrides.get(row.name) {
            synonyms.push(Synonym::new(row.name, value, ConfigSource::Group));
        }
        synonyms.extend(group_synonyms(row, node));

        entries.push(ConfigEntry {
            read_only: false,
            ..entry_from_synonyms(row, synonyms)
        });
    }

    entries
}

/// Returns the values that a group inherits for a config, in order of precedence. The last one is the default.
fn group_synonyms(row: &'static ConfigDef, node: ConfigOverrides<'_>) -> Vec<Synonym> {
    let default = row.default.unwrap_or_default();
    let broker_row = node_rows()
        .iter()
        .find(|broker_row| is_group_synonym(broker_row.name, row.name));
    let Some(broker_row) = broker_row else {
        return vec![Synonym::new(row.name, default, ConfigSource::Default)];
    };

    let mut synonyms = node.synonyms(broker_row.name);
    if broker_row.default.is_none() {
        synonyms.push(Synonym::new(
            broker_row.name,
            default,
            ConfigSource::Default,
        ));
    }

    // If the broker lists several choices, a group that takes a single value inherits the first.
    if broker_row.config_type == ConfigType::List && row.config_type != ConfigType::List {
        for synonym in &mut synonyms {
            if let Some(list) = &mut synonym.value
                && let Some(comma) = list.find(',')
            {
                list.truncate(comma);
            }
        }
    }

    synonyms
}

/// Describes all configs of a client metrics subscription. A config that is set is its own only synonym.
#[must_use]
pub fn describe_client_metrics(set: &BTreeMap<String, String>) -> Vec<ConfigEntry> {
    let mut entries = Vec::new();
    for row in client_metrics_rows() {
        let entry = match set.get(row.name) {
            Some(value) => {
                let synonym = Synonym::new(row.name, value, ConfigSource::ClientMetrics);
                entry_from_synonyms(row, vec![synonym])
            }
            None => {
                let default = row.default.map(str::to_owned);
                build_config_entry(row, default, ConfigSource::Default, Vec::new())
            }
        };
        entries.push(entry);
    }

    entries
}

/// Returns whether the broker config `of_broker` provides the default for the group config `config`.
fn is_group_synonym(of_broker: &str, config: &str) -> bool {
    match config {
        "streams.assignor.name" => of_broker == "group.streams.assignors",
        _ => of_broker.strip_prefix("group.") == Some(config),
    }
}

/// Builds an entry whose effective value is that of its first synonym.
fn entry_from_synonyms(row: &'static ConfigDef, synonyms: Vec<Synonym>) -> ConfigEntry {
    let (value, source) = match synonyms.first() {
        Some(first) => (first.value.clone(), first.source),
        None => (None, ConfigSource::Default),
    };

    build_config_entry(row, value, source, synonyms)
}

/// Builds an entry, and removes its values if they are sensitive.
fn build_config_entry(
    row: &'static ConfigDef,
    mut value: Option<String>,
    source: ConfigSource,
    mut synonyms: Vec<Synonym>,
) -> ConfigEntry {
    let is_sensitive = row.config_type == ConfigType::Password;
    if is_sensitive {
        value = None;
        for synonym in &mut synonyms {
            synonym.value = None;
        }
    }

    ConfigEntry {
        name: row.name.into(),
        value,
        read_only: row.update == DynamicUpdateMode::ReadOnly,
        source,
        is_sensitive,
        synonyms,
        config_type: row.config_type,
    }
}
