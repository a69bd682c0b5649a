//! Tiered storage (KIP-405): node settings for the remote store and `__remote_log_metadata`, and validation of topic
//! configs.

use crate::list::list_items;
use crate::properties::Properties;
use crate::restore_source::{RestoreOrigin, RestoreSource};
use crate::topic_config::{SAME_AS_RETENTION, TopicConfigLookup, UNLIMITED_RETENTION};
use std::collections::BTreeMap;
use std::fmt;
use types::ConfigError;

/// The class name of Aiven's plugin, whose configs and object format this node supports.
const AIVEN_PLUGIN_CLASS: &str = "io.aiven.kafka.tieredstorage.RemoteStorageManager";

/// A node's tiered storage settings. `Debug` omits them, because they include the store's credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct TieredStorageConfig {
    /// The remote store's configs, without their prefix.
    pub store: BTreeMap<String, String>,
    /// Partitions of `__remote_log_metadata`.
    pub metadata_partitions: i32,
    /// Replication factor of `__remote_log_metadata`.
    pub metadata_replicas: i16,
}

impl fmt::Debug for TieredStorageConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TieredStorageConfig")
            .finish_non_exhaustive()
    }
}

impl TieredStorageConfig {
    /// Reads only the tiered storage settings of a node's configuration. Returns `None` if tiered storage is disabled.
    ///
    /// # Errors
    ///
    /// Fails with a message that names the invalid configs.
    pub fn from_properties(
        properties: &Properties,
    ) -> Result<Option<TieredStorageConfig>, ConfigError> {
        let mut errors = Vec::new();
        let parsed = parse_tiered_storage_config(properties, &mut errors);
        if errors.is_empty() {
            Ok(parsed)
        } else {
            Err(properties.hide_resolved_values(&errors.join("; ")).into())
        }
    }
}

/// Returns the config prefixes of the tiered storage plugins.
pub(crate) fn plugin_prefixes(properties: &Properties) -> [String; 2] {
    [
        ("remote.log.storage.manager.impl.prefix", "rsm.config."),
        ("remote.log.metadata.manager.impl.prefix", "rlmm.config."),
    ]
    .map(|(name, default)| properties.get(name).map_or(default, str::trim).to_owned())
}

/// Reads the tiered storage settings. Returns `None` if tiered storage is disabled.
pub(crate) fn parse_tiered_storage_config(
    properties: &Properties,
    errors: &mut Vec<String>,
) -> Option<TieredStorageConfig> {
    let is_enabled = properties
        .get("remote.log.storage.system.enable")
        .is_some_and(is_true);
    if !is_enabled {
        return None;
    }

    let class = properties
        .get("remote.log.storage.manager.class.name")
        .unwrap_or_default()
        .trim();
    if !class.is_empty() && class != AIVEN_PLUGIN_CLASS {
        errors.push(format!(
            "remote.log.storage.manager.class.name is {class}, which this node cannot load: remove it, or set it to \
             {AIVEN_PLUGIN_CLASS}, whose configs this node supports"
        ));
    }

    let [store_prefix, metadata_prefix] = plugin_prefixes(properties);
    let partitions_key = format!("{metadata_prefix}remote.log.metadata.topic.num.partitions");
    let replicas_key = format!("{metadata_prefix}remote.log.metadata.topic.replication.factor");
    let metadata_partitions = positive_number(properties, &partitions_key, errors).unwrap_or(50);
    let metadata_replicas = positive_number(properties, &replicas_key, errors).unwrap_or(3);

    let mut store = BTreeMap::new();
    for (key, value) in properties.iter() {
        if let Some(name) = key.strip_prefix(&store_prefix) {
            store.insert(name.to_owned(), value.trim().to_owned());
        }
    }

    Some(TieredStorageConfig {
        store,
        metadata_partitions: metadata_partitions.into(),
        metadata_replicas,
    })
}

/// Returns the value of `key`, or `None` if it is not set or is invalid. An invalid value is added to `errors`.
fn positive_number(properties: &Properties, key: &str, errors: &mut Vec<String>) -> Option<i16> {
    let text = properties.get(key)?.trim();

    match text.parse() {
        Ok(number) if number > 0 => Some(number),
        _ => {
            errors.push(format!("{key} is {text}, but must be a positive number"));
            None
        }
    }
}

fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

/// Returns a warning for each config of the remote log metadata manager that this node does not use.
pub(crate) fn unused_metadata_config_warnings(properties: &Properties) -> Vec<String> {
    const USED: [&str; 2] = [
        "remote.log.metadata.topic.num.partitions",
        "remote.log.metadata.topic.replication.factor",
    ];
    let [store_prefix, metadata_prefix] = plugin_prefixes(properties);

    let mut warnings = Vec::new();
    for (key, _) in properties.iter() {
        let Some(name) = key.strip_prefix(&metadata_prefix) else {
            continue;
        };
        if !key.starts_with(&store_prefix) && !USED.contains(&name) {
            let used = USED.join(" and ");
            warnings.push(format!(
                "{key} has no effect: under {metadata_prefix}, only {used} are used"
            ));
        }
    }

    warnings
}

/// Validates a topic's tiered storage configs, using the node's values as defaults. `before` holds the topic's current
/// configs.
///
/// # Errors
///
/// Returns a message in Kafka's wording.
pub fn validate_tiered_storage(
    before: &BTreeMap<String, String>,
    topic: &BTreeMap<String, String>,
    node: &dyn Fn(&str) -> Option<String>,
) -> Result<(), ConfigError> {
    let configs = TopicConfigLookup {
        node,
        overrides: topic,
    };
    let is_enabled = configs.get_bool("remote.storage.enable");

    check_restore_source(before, topic, is_enabled)?;

    if !is_enabled {
        // Disabling tiered storage deletes the remote data, which the user must confirm (KIP-950).
        let was_enabled = before
            .get("remote.storage.enable")
            .is_some_and(|value| is_true(value));
        if was_enabled && !configs.get_bool("remote.log.delete.on.disable") {
            return Err(DISABLE_WITHOUT_DELETE_ERROR.into());
        }
        return Ok(());
    }

    let is_enabled_on_node =
        node("remote.log.storage.system.enable").is_some_and(|value| is_true(&value));
    if !is_enabled_on_node {
        return Err(DISABLED_ON_BROKER_ERROR.into());
    }
    if list_items(&configs.get_string("cleanup.policy")).any(|policy| policy != "delete") {
        return Err(
            "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty \
             list. Compaction rewrites records on disk: do not set remote.storage.enable."
                .into(),
        );
    }

    validate_local_retention(&configs, "bytes")?;
    validate_local_retention(&configs, "ms")
}

/// Checks a restore source that is new or has changed. A deleted topic can be restored only into a tiered one.
fn check_restore_source(
    before: &BTreeMap<String, String>,
    topic: &BTreeMap<String, String>,
    is_tiered: bool,
) -> Result<(), ConfigError> {
    let name = RestoreSource::CONFIG_NAME;
    let Some(source) = topic.get(name) else {
        return Ok(());
    };
    if source.is_empty() || before.get(name) == Some(source) {
        return Ok(());
    }

    let origin = source.parse::<RestoreSource>()?.origin;
    if matches!(origin, RestoreOrigin::DeletedTopic(_)) && !is_tiered {
        return Err(format!("{name} requires remote.storage.enable=true").into());
    }
    Ok(())
}

/// Checks that the retention, local retention and copy lag in one `unit`, `bytes` or `ms`, are consistent.
fn validate_local_retention(
    configs: &TopicConfigLookup<'_>,
    unit: &str,
) -> Result<(), ConfigError> {
    let total_name = format!("retention.{unit}");
    let local_name = format!("local.retention.{unit}");
    let lag_name = format!("remote.copy.lag.{unit}");
    let total = configs.get_i64(&total_name).unwrap_or(0);
    let local = configs.get_i64(&local_name).unwrap_or(0);
    let lag = configs.get_i64(&lag_name).unwrap_or(0);

    let is_total_limited = total >= 0;
    if is_total_limited && local == UNLIMITED_RETENTION {
        let reason = format!("Value must not be -1 as {total_name} value is set as {total}.");
        return Err(invalid_value(&local_name, local, &reason));
    }
    if is_total_limited && local > total {
        let reason = format!("Value must not be more than {total_name} property value: {total}");
        return Err(invalid_value(&local_name, local, &reason));
    }

    let effective_local = if local == SAME_AS_RETENTION {
        total
    } else {
        local
    };
    if effective_local >= 0 && lag > effective_local {
        let reason =
            format!("Value must not exceed {local_name} (effective value: {effective_local})");
        return Err(invalid_value(&lag_name, lag, &reason));
    }

    if configs.get_bool("remote.log.copy.disable") && effective_local != total {
        let reason = format!(
            "When `remote.log.copy.disable` is set to true, the `{local_name}` and `{total_name}` must be set to the \
             identical value because there will be no more logs copied to the remote storage."
        );
        return Err(reason.into());
    }

    Ok(())
}

fn invalid_value(name: &str, value: i64, reason: &str) -> ConfigError {
    format!("Invalid value {value} for configuration {name}: {reason}").into()
}

const DISABLED_ON_BROKER_ERROR: &str = "Tiered Storage functionality is disabled in the broker. \
    Topic cannot be configured with remote log storage.";

const DISABLE_WITHOUT_DELETE_ERROR: &str = "It is invalid to disable remote storage without deleting remote data. \
    If you want to keep the remote data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. \
    If you want to disable remote storage and delete all remote data, please set `remote.storage.enable=false,remote.log.delete.on.disable=true`.";

#[cfg(test)]
mod tests {
    use super::{
        RestoreSource, TieredStorageConfig, parse_tiered_storage_config, validate_tiered_storage,
    };
    use crate::Properties;
    use std::collections::BTreeMap;

    fn parse_config_map(text: &str) -> BTreeMap<String, String> {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    fn check_topic_config_change(before: &str, topic: &str) -> Result<(), String> {
        let node = parse_config_map("remote.log.storage.system.enable=true log.retention.hours=1");
        Ok(validate_tiered_storage(
            &parse_config_map(before),
            &parse_config_map(topic),
            &|name| node.get(name).cloned(),
        )?)
    }

    #[test]
    fn tiered_storage_is_rejected_with_incompatible_topic_or_broker_configs() {
        let tiered = "remote.storage.enable=true";
        assert_eq!(check_topic_config_change("", tiered), Ok(()));
        assert_eq!(
            check_topic_config_change(
                tiered,
                &format!(
                    "{tiered} local.retention.ms=3600000 retention.bytes=5 local.retention.bytes=5"
                )
            ),
            Ok(())
        );
        for (configs, reason) in [
            ("cleanup.policy=compact", "only supports"),
            ("cleanup.policy=compact,delete", "only supports"),
            (
                "local.retention.ms=3600001",
                "must not be more than retention.ms property value: 3600000",
            ),
            ("local.retention.ms=-1", "must not be -1"),
            (
                "retention.bytes=5 local.retention.bytes=6",
                "must not be more",
            ),
            (
                "remote.copy.lag.ms=3600001",
                "must not exceed local.retention.ms (effective value: 3600000)",
            ),
            (
                "remote.log.copy.disable=true local.retention.ms=5",
                "must be set to the identical value",
            ),
        ] {
            let error = check_topic_config_change("", &format!("{tiered} {configs}")).unwrap_err();
            assert!(error.contains(reason), "{configs}: {error}");
        }
        let off =
            validate_tiered_storage(&parse_config_map(""), &parse_config_map(tiered), &|_| None)
                .unwrap_err();
        assert!(off.contains("disabled in the broker"));
    }

    #[test]
    fn disabling_tiering_requires_delete_on_disable() {
        let tiered = "remote.storage.enable=true";
        assert!(
            check_topic_config_change(tiered, "")
                .unwrap_err()
                .contains("without deleting remote data")
        );
        assert_eq!(
            check_topic_config_change(tiered, "remote.log.delete.on.disable=true"),
            Ok(())
        );
        assert_eq!(
            check_topic_config_change("", "remote.storage.enable=false"),
            Ok(())
        );
    }

    #[test]
    fn restore_source_config_is_parsed_and_validated() {
        let origin = "V2O6cluBQ3O7mtvnDqhu_g@7";
        assert_eq!(origin.parse::<RestoreSource>().unwrap().to_string(), origin);
        let with = |value: &str| {
            format!("remote.storage.enable=true thalweg.remote.log.restore.source={value}")
        };
        assert_eq!(check_topic_config_change("", &with(origin)), Ok(()));
        for invalid in [
            "V2O6cluBQ3O7mtvnDqhu_g",
            "V2O6cluBQ3O7mtvnDqhu_g@0",
            "V2O6cluBQ3O7mtvnDqhu_g@2147483647",
            "rides@1",
        ] {
            assert!(
                check_topic_config_change("", &with(invalid))
                    .unwrap_err()
                    .contains("topic undelete"),
                "{invalid}"
            );
        }
        assert!(
            check_topic_config_change("", &format!("thalweg.remote.log.restore.source={origin}"))
                .unwrap_err()
                .contains("remote.storage.enable")
        );
    }

    #[test]
    fn unused_metadata_manager_config_causes_a_warning() {
        let text = "rlmm.config.remote.log.metadata.topic.replication.factor=1\nrsm.config.chunk.size=7\n\
                    rlmm.config.remote.log.metadata.topic.replicas=1\n";
        let warnings = super::unused_metadata_config_warnings(&Properties::parse(text));
        assert!(
            matches!(&warnings[..], [only] if only.contains("topic.replicas has no effect")),
            "{warnings:?}"
        );
    }

    #[test]
    fn parses_aiven_plugin_configs() {
        let text = "remote.log.storage.system.enable=true\nremote.log.storage.manager.impl.prefix=tiers.\ntiers.chunk.size=7\n\
                    remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager\n\
                    rlmm.config.remote.log.metadata.topic.replication.factor=1\n";
        let mut errors = Vec::new();
        let found = parse_tiered_storage_config(&Properties::parse(text), &mut errors);
        let store = parse_config_map("chunk.size=7");
        assert_eq!(
            found,
            Some(TieredStorageConfig {
                store,
                metadata_partitions: 50,
                metadata_replicas: 1
            })
        );
        assert!(errors.is_empty());
        parse_tiered_storage_config(
            &Properties::parse(&text.replace("aiven", "other")),
            &mut errors,
        );
        assert!(errors[0].contains("this node cannot load"));
        assert_eq!(
            parse_tiered_storage_config(&Properties::parse(""), &mut errors),
            None
        );
    }
}
