//! Finds the settings in a node's config file that are valid, but that something else overrides.
//!
//! No message quotes a value from the file, because it may come from a config provider.

use crate::describe::ConfigOverrides;
use crate::listener_configs::{has_prefix, is_sensitive};
use crate::synonyms::TOPIC_SYNONYMS;
use crate::values::to_topic_config_unit;
use std::collections::BTreeMap;

/// Each internal topic, with the prefix of the configs that apply only when it is created.
const INTERNAL_TOPICS: [(&str, &str); 3] = [
    ("__consumer_offsets", "offsets.topic"),
    ("__transaction_state", "transaction.state.log"),
    ("__share_group_state", "share.coordinator.state.topic"),
];

/// A setting in the config file that is not in effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IneffectiveSetting {
    /// A sentence that names the setting and what overrides it.
    pub cause: String,
    /// How to make the file and the cluster agree.
    pub fix: String,
}

/// The size of an existing topic.
#[derive(Clone, Copy, Debug)]
pub struct TopicLayout {
    /// The number of partitions.
    pub partitions: usize,
    /// The lowest replica count of any partition.
    pub replication_factor: usize,
}

/// Returns the settings in `configs.file` that are not in effect on node `node_id`. A setting that is overridden with
/// an equal value is not reported. `layout_of` returns a topic's layout, or `None` if the topic does not exist.
#[must_use]
pub fn ineffective_settings(
    node_id: i32,
    configs: ConfigOverrides<'_>,
    layout_of: impl Fn(&str) -> Option<TopicLayout>,
) -> Vec<IneffectiveSetting> {
    let mut settings = Vec::new();

    for (name, value) in configs.file {
        settings.extend(check_precedence(node_id, configs, name, value));
        settings.extend(check_listener_overrides(
            node_id,
            configs.broker,
            name,
            value,
        ));
    }

    for (topic, prefix) in INTERNAL_TOPICS {
        if let Some(layout) = layout_of(topic) {
            settings.extend(check_internal_topic(configs.file, topic, prefix, layout));
        }
    }

    settings
}

/// Reports the file's setting `name` if a dynamic config, or the same time in a finer unit, has another value.
fn check_precedence(
    node_id: i32,
    configs: ConfigOverrides<'_>,
    name: &str,
    value: &str,
) -> Option<IneffectiveSetting> {
    let winner = finer_units(name)
        .iter()
        .copied()
        .find(|finer| configs.get(finer).is_some())
        .unwrap_or(name);
    let effective = configs.get(winner)?;

    let effective_in_ms = to_topic_config_unit(winner, effective);
    if effective_in_ms.eq_ignore_ascii_case(&to_topic_config_unit(name, value)) {
        return None;
    }

    let scope = if configs.broker.contains_key(winner) {
        format!("--broker {node_id}")
    } else if configs.default_broker.contains_key(winner) {
        "--broker default".to_owned()
    } else {
        return Some(IneffectiveSetting {
            cause: format!("{name} is not in effect: {winner} is also set, and takes precedence"),
            fix: format!("remove {name} or {winner} from the node's configuration"),
        });
    };
    Some(overridden_dynamically(name, winner, effective, &scope))
}

/// Returns the configs that take precedence over a time in hours or minutes, the strongest first.
fn finer_units(name: &str) -> &'static [&'static str] {
    if !name.ends_with(".hours") && !name.ends_with(".minutes") {
        return &[];
    }

    for (_, synonyms) in TOPIC_SYNONYMS {
        if let Some(position) = synonyms.iter().position(|synonym| *synonym == name) {
            return &synonyms[..position];
        }
    }
    &[]
}

/// Reports the file's setting `name` for each listener that has another value among the broker's `dynamic` configs.
fn check_listener_overrides(
    node_id: i32,
    dynamic: &BTreeMap<String, String>,
    name: &str,
    value: &str,
) -> Vec<IneffectiveSetting> {
    let suffix = format!(".{name}");
    let scope = format!("--broker {node_id}");

    let mut settings = Vec::new();
    for (key, effective) in dynamic {
        if has_prefix(key) && key.ends_with(&suffix) && effective.trim() != value {
            settings.push(overridden_dynamically(name, key, effective, &scope));
        }
    }
    settings
}

/// Describes a setting that the dynamic config `winner` overrides. `scope` selects its brokers in `thalweg config`.
fn overridden_dynamically(
    name: &str,
    winner: &str,
    effective: &str,
    scope: &str,
) -> IneffectiveSetting {
    let shown = if is_sensitive(winner) {
        winner.to_owned()
    } else {
        format!("{winner}={effective}")
    };

    IneffectiveSetting {
        cause: format!("{name} is not in effect: the dynamic config {shown} overrides it"),
        fix: format!(
            "run `thalweg config set {scope} {winner}=VALUE`, or change the node's configuration to match"
        ),
    }
}

/// Reports the file's settings for an internal topic that differ from the existing topic.
fn check_internal_topic(
    file: &BTreeMap<String, String>,
    topic: &str,
    prefix: &str,
    layout: TopicLayout,
) -> Vec<IneffectiveSetting> {
    let differs = |name: &str, actual: usize| {
        file.get(name)
            .is_some_and(|value| value.parse() != Ok(actual))
    };
    let mut settings = Vec::new();

    let name = format!("{prefix}.replication.factor");
    let replicas = layout.replication_factor;
    if differs(&name, replicas) {
        settings.push(IneffectiveSetting {
            cause: format!("{name} is not in effect: {topic} already exists with replication factor {replicas}"),
            fix: "change the topic's replicas with `thalweg cluster move`, or change the setting to match".to_owned(),
        });
    }

    let name = format!("{prefix}.num.partitions");
    let partitions = layout.partitions;
    if differs(&name, partitions) {
        settings.push(IneffectiveSetting {
            cause: format!(
                "{name} is not in effect: {topic} already exists with partition count {partitions}"
            ),
            fix: format!("set {name}={partitions}; do not add partitions to this topic"),
        });
    }

    settings
}

#[cfg(test)]
mod tests {
    use super::{ConfigOverrides, TopicLayout, ineffective_settings};
    use std::collections::BTreeMap;

    /// Returns the causes for space-separated settings, in a cluster whose offsets topic has one replica.
    fn causes(file: &str, default_broker: &str, broker: &str) -> String {
        let parse = |text: &str| -> BTreeMap<String, String> {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect()
        };
        let configs = ConfigOverrides {
            broker: &parse(broker),
            default_broker: &parse(default_broker),
            file: &parse(file),
        };
        let offsets = TopicLayout {
            partitions: 50,
            replication_factor: 1,
        };

        let settings = ineffective_settings(1, configs, |topic| {
            (topic == "__consumer_offsets").then_some(offsets)
        });
        settings.into_iter().map(|setting| setting.cause).collect()
    }

    #[test]
    fn overridden_settings_are_reported() {
        assert_eq!(
            causes("min.insync.replicas=2", "min.insync.replicas=1", ""),
            "min.insync.replicas is not in effect: the dynamic config min.insync.replicas=1 overrides it"
        );
        assert!(
            causes("log.retention.hours=1", "", "log.retention.ms=5")
                .contains("log.retention.ms=5")
        );
        assert!(
            causes("log.roll.hours=1 log.roll.ms=5", "", "").contains("log.roll.ms is also set")
        );
        assert!(
            causes("offsets.topic.replication.factor=3", "", "").contains("replication factor 1")
        );
        assert!(causes("offsets.topic.num.partitions=3", "", "").contains("partition count 50"));

        let secret = causes(
            "ssl.key.password=hunter1",
            "",
            "listener.name.a.ssl.key.password=hunter2",
        );
        assert!(
            secret.contains("listener.name.a") && !secret.contains("hunter"),
            "{secret}"
        );
    }

    #[test]
    fn settings_that_agree_with_the_cluster_are_not_reported() {
        assert_eq!(
            causes("min.insync.replicas=2", "min.insync.replicas=2", ""),
            ""
        );
        assert_eq!(
            causes("num.io.threads=2", "num.io.threads=4", "num.io.threads=2"),
            ""
        );
        assert_eq!(
            causes("log.retention.hours=1", "log.retention.ms=3600000", ""),
            ""
        );
        assert_eq!(causes("offsets.topic.replication.factor=1", "", ""), "");
        assert_eq!(
            causes("transaction.state.log.replication.factor=3", "", ""),
            ""
        );
    }
}
