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

    fn values_by_source(&self, name: &'static str) -> Vec<(ConfigSource, Option<String>)> {
        let layers = [
            (ConfigSource::DynamicBroker, self.broker),
            (ConfigSource::DynamicDefaultBroker, self.default_broker),
            (ConfigSource::StaticBroker, self.file),
        ];
        let set = layers
            .into_iter()
            .filter_map(|(source, layer)| Some((source, Some(layer.get(name)?.clone()))));
        set.chain(default_source_and_value(name)).collect()
    }
}

fn default_source_and_value(name: &str) -> Option<(ConfigSource, Option<String>)> {
    let default = node_row(name)?.default?;
    Some((ConfigSource::Default, Some(default.to_owned())))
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

fn topic_entry(
    row: &'static ConfigDef,
    overrides: &BTreeMap<String, String>,
    node: ConfigOverrides<'_>,
) -> ConfigEntry {
    let mut synonyms = Vec::new();
    if let Some(value) = overrides.get(row.name) {
        synonyms.push(Synonym {
            name: row.name.into(),
            value: Some(value.clone()),
            source: ConfigSource::Topic,
        });
    }
    let (first, fallbacks) = node_synonyms(row.name)
        .split_first()
        .map_or((None, &[][..]), |(f, rest)| (Some(f), rest));
    // A topic config can fall back to several broker configs, but Kafka's response includes the default value of only
    // the first one. The default of a later one, such as `log.retention.hours`, can still be the effective value. Keep
    // that default in `hidden` without adding it to the response.
    let mut hidden = None;
    for name in first.into_iter().chain(fallbacks) {
        for (source, value) in node.values_by_source(name) {
            if source == ConfigSource::Default && Some(name) != first {
                hidden = hidden.or_else(|| {
                    value
                        .as_deref()
                        .map(|value| to_topic_config_unit(name, value))
                });
            } else {
                synonyms.push(Synonym {
                    name: Cow::Borrowed(name),
                    value,
                    source,
                });
            }
        }
    }
    // Kafka lists explicitly set values before defaults, whichever name they are set under.
    synonyms.sort_by_key(|synonym| synonym.source == ConfigSource::Default);
    let (value, source) = match synonyms.first() {
        Some(first) => (
            first
                .value
                .as_deref()
                .map(|value| to_topic_config_unit(&first.name, value)),
            first.source,
        ),
        None => (
            hidden.or_else(|| row.default.map(str::to_owned)),
            ConfigSource::Default,
        ),
    };
    let value =
        value.or_else(|| Some(String::new()).filter(|_| row.config_type == ConfigType::List));
    let mut entry = build_config_entry(row, value, source, synonyms);
    entry.read_only = false;
    entry
}

/// Describes all configs of a broker.
#[must_use]
pub fn describe_broker(node: ConfigOverrides<'_>) -> Vec<ConfigEntry> {
    let throttles = crate::dynamic_only::DYNAMIC_ONLY_CONFIG_DEFS
        .iter()
        .filter(|row| node.get(row.name).is_some());
    node_rows()
        .iter()
        .chain(throttles)
        .map(|row| {
            let layers = node.values_by_source(row.name);
            let synonyms = layers.into_iter().map(|(source, value)| Synonym {
                name: row.name.into(),
                value,
                source,
            });
            let synonyms: Vec<_> = synonyms.collect();
            let (value, source) = match synonyms.first() {
                Some(first) => (first.value.clone(), first.source),
                None => (None, ConfigSource::Default),
            };
            build_config_entry(row, value, source, synonyms)
        })
        .chain(describe_listener_configs(node.broker))
        .collect()
}

/// Describes the listener-prefixed configs that were set dynamically.
fn describe_listener_configs(set: &BTreeMap<String, String>) -> impl Iterator<Item = ConfigEntry> {
    set.iter().filter_map(|(name, value)| {
        let (row, source) = (prefixed_config_def(name)?, ConfigSource::DynamicBroker);
        let synonym = Synonym {
            name: Cow::Owned(name.clone()),
            value: Some(value.clone()),
            source,
        };
        let entry = build_config_entry(row, Some(value.clone()), source, vec![synonym]);
        Some(ConfigEntry {
            name: Cow::Owned(name.clone()),
            read_only: false,
            ..entry
        })
    })
}

/// Describes all configs of a group. A config that the group does not override takes its value from the corresponding
/// broker config.
#[must_use]
pub fn describe_group(
    overrides: &BTreeMap<String, String>,
    node: ConfigOverrides<'_>,
) -> Vec<ConfigEntry> {
    let described = |row: &'static ConfigDef| {
        let overridden = overrides.get(row.name).map(|value| Synonym {
            name: row.name.into(),
            value: Some(value.clone()),
            source: ConfigSource::Group,
        });
        let synonyms: Vec<Synonym> = overridden
            .into_iter()
            .chain(group_synonyms(row, node))
            .collect();
        let (value, source) = (synonyms[0].value.clone(), synonyms[0].source);
        ConfigEntry {
            read_only: false,
            ..build_config_entry(row, value, source, synonyms)
        }
    };
    group_rows().iter().map(described).collect()
}

/// Returns the values that a group inherits for a config, in order of precedence. The last one is the default.
fn group_synonyms(
    row: &'static ConfigDef,
    node: ConfigOverrides<'_>,
) -> impl Iterator<Item = Synonym> {
    let behind = node_rows()
        .iter()
        .find(|node| is_group_synonym(node.name, row.name));
    let mut layers = behind.map_or_else(Vec::new, |behind| node.values_by_source(behind.name));
    if layers
        .last()
        .is_none_or(|(source, _)| *source != ConfigSource::Default)
    {
        layers.push((ConfigSource::Default, None));
    }
    let is_first_of_list = row.config_type != ConfigType::List
        && behind.is_some_and(|behind| behind.config_type == ConfigType::List);
    layers.into_iter().map(move |(source, value)| {
        let value = value.as_deref().or(row.default);
        let value = if is_first_of_list {
            value.and_then(|all| all.split(',').next())
        } else {
            value
        };
        Synonym {
            name: behind.unwrap_or(row).name.into(),
            value: Some(value.unwrap_or_default().to_owned()),
            source,
        }
    })
}

/// Describes all configs of a client metrics subscription. A config that is set is its own only synonym.
#[must_use]
pub fn describe_client_metrics(set: &BTreeMap<String, String>) -> Vec<ConfigEntry> {
    let described = |row: &'static ConfigDef| match set.get(row.name) {
        Some(value) => {
            let (value, source) = (Some(value.clone()), ConfigSource::ClientMetrics);
            build_config_entry(
                row,
                value.clone(),
                source,
                vec![Synonym {
                    name: row.name.into(),
                    value,
                    source,
                }],
            )
        }
        None => build_config_entry(
            row,
            row.default.map(str::to_owned),
            ConfigSource::Default,
            Vec::new(),
        ),
    };
    client_metrics_rows().iter().map(described).collect()
}

/// Returns whether the broker config `of_broker` provides the default for the group config `config`.
fn is_group_synonym(of_broker: &str, config: &str) -> bool {
    match config {
        "streams.assignor.name" => of_broker == "group.streams.assignors",
        _ => of_broker.strip_prefix("group.") == Some(config),
    }
}

fn build_config_entry(
    row: &'static ConfigDef,
    value: Option<String>,
    source: ConfigSource,
    mut synonyms: Vec<Synonym>,
) -> ConfigEntry {
    let is_sensitive = row.config_type == ConfigType::Password;
    if is_sensitive {
        synonyms.iter_mut().for_each(|synonym| synonym.value = None);
    }
    ConfigEntry {
        name: row.name.into(),
        value: value.filter(|_| !is_sensitive),
        read_only: row.update == DynamicUpdateMode::ReadOnly,
        source,
        is_sensitive,
        synonyms,
        config_type: row.config_type,
    }
}
