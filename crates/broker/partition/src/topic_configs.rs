//! Resolves a topic's effective config from its own configs, the broker's and those of its mirror.

use crate::partition::log_config;
use config::{Durability, NodeConfig, TopicConfig, topic_keys};
use metadata::MetadataImage;
use node_context::{BROKER_CONFIGS, TOPIC_CONFIGS};
use partition_log::LogConfig;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A topic's effective config and the log config derived from it.
#[derive(Clone)]
pub(crate) struct TopicAndLogConfig {
    pub(crate) topic: Arc<TopicConfig>,
    pub(crate) log: Arc<LogConfig>,
}

/// Returns a topic's effective config and the log config derived from it.
pub(crate) fn resolve_config(
    config: &NodeConfig,
    image: &MetadataImage,
    topic: &str,
) -> (TopicConfig, LogConfig) {
    let mut resolved = parse_topic_config(config, image, topic);
    resolved.mirror = image.mirror_of_topic(topic);
    let link = image.active_mirror_link(topic);
    resolved.is_closed = !config.has_authorizer && link.is_some_and(|link| link.needs_authorizer);
    apply_mirror_retention(image, topic, &mut resolved);

    if metadata::is_internal_topic(topic) || topic == remote_log::METADATA_TOPIC {
        // Always use fsync durability for internal topics and the remote log metadata topic. Clients rely on committed
        // offsets, so a crash must not roll them back. The remote log metadata must not be rolled back either, because
        // local segments are deleted once it says that they are uploaded.
        resolved.durability = Durability::Fsync;
        resolved.flush = None;
        resolved.remote_log = None;
    }

    let expiration_ms = node_context::DynamicConfig::new(config, image).producer_id_expiration_ms();
    let log = log_config(&resolved, expiration_ms);
    (resolved, log)
}

/// Combines a topic's own configs with this broker's. In order of precedence, the latter are the per-broker configs,
/// the cluster-wide defaults and the properties file.
fn parse_topic_config(config: &NodeConfig, image: &MetadataImage, topic: &str) -> TopicConfig {
    let topic_overrides = resource_configs(image, TOPIC_CONFIGS, topic);
    let broker_overrides = resource_configs(image, BROKER_CONFIGS, &config.node_id.to_string());
    let cluster_defaults = resource_configs(image, BROKER_CONFIGS, "");

    let broker_value = |name: &str| {
        broker_overrides
            .get(name)
            .or_else(|| cluster_defaults.get(name))
            .or_else(|| config.set.get(name))
            .cloned()
    };

    TopicConfig::resolve(&broker_value, &topic_overrides).unwrap_or_else(|reason| {
        // Config values are validated when they are set, so an invalid value can only have been written by another
        // Kafka version.
        tracing::error!(topic, %reason, "failed to parse the topic configs; using the defaults, and deleting no records");
        lossless_config(&topic_overrides)
    })
}

/// Returns the config of a topic whose own cannot be parsed. The default retention could delete records that the topic
/// must keep, and without tiered storage, its log would start after the remote ones.
fn lossless_config(overrides: &BTreeMap<String, String>) -> TopicConfig {
    let mut kept = overrides.clone();
    kept.retain(|name, _| name == topic_keys::REMOTE_STORAGE_ENABLE.name());
    kept.insert(
        topic_keys::RETENTION_MS.name().to_owned(),
        UNLIMITED_RETENTION.to_string(),
    );

    TopicConfig::resolve(&|_| None, &kept).expect("a flag and the default configs should be valid")
}

fn resource_configs(image: &MetadataImage, kind: i8, name: &str) -> BTreeMap<String, String> {
    image
        .configs(kind, name)
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// The value of `retention.ms` or `retention.bytes` that sets no limit.
const UNLIMITED_RETENTION: i64 = -1;

/// Overrides the retention that a mirror has copied. With that, the topic would lose records that the source keeps,
/// for example because the source's retention was raised during a pause.
fn apply_mirror_retention(image: &MetadataImage, topic: &str, resolved: &mut TopicConfig) {
    let Some(link) = image.active_mirror_link(topic) else {
        return;
    };
    // In both cases the topic's configs were set on this cluster, not copied from the source.
    if link.is_reserved || link.has_unknown_configs {
        return;
    }
    let Some(mut mirror) = link.mirror.and_then(|name| image.mirror(&name)) else {
        // A later release has stored the mirror, so the retention that its settings ask for is unknown.
        resolved.retention_ms = UNLIMITED_RETENTION;
        resolved.retention_bytes = UNLIMITED_RETENTION;
        return;
    };

    // Take the standby retention out first, so that the check sees only whether the operator has excluded
    // the retention configs from mirroring.
    let standby_setting = mirror.settings.remove("standby.retention.ms");
    let is_chosen_per_topic = !config::has_source_retention(&mirror.settings);
    if is_chosen_per_topic {
        return;
    }

    // A new standby retention reaches the topic's configs only while the mirror is running and can reach its
    // source, so apply it here. Without one, only the source's log start offset deletes records.
    let standby_ms = standby_setting.and_then(|ms| ms.trim().parse::<i64>().ok());
    let has_time_limit = resolved.retention_ms >= 0;
    resolved.retention_ms = match standby_ms {
        Some(ms) if ms > 0 && has_time_limit => ms.max(resolved.retention_ms),
        Some(_) | None => UNLIMITED_RETENTION,
    };
    resolved.retention_bytes = UNLIMITED_RETENTION;
}

#[cfg(test)]
mod tests {
    use super::resolve_config;
    use config::{NodeConfig, Properties};
    use metadata::{MetadataChanges, MetadataImage};
    use node_context::TOPIC_CONFIGS;
    use protocol::messages::config_record::ConfigRecord;

    /// Regression test: the topic got the default retention of a week, and lost its tiered storage.
    #[test]
    fn topic_with_an_unparsable_config_keeps_its_records() {
        let mut image = MetadataImage::default();
        for (name, value) in [("segment.ms", "1h"), ("remote.storage.enable", "true")] {
            let record = ConfigRecord {
                resource_type: TOPIC_CONFIGS,
                resource_name: "t".into(),
                name: name.into(),
                value: Some(value.into()),
                ..ConfigRecord::default()
            };
            image.apply(&record.into(), &mut MetadataChanges::default());
        }

        let file = "node.id=1\nprocess.roles=broker,controller\nlog.dirs=/unused\n\
                    listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
                    controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@localhost:9093";
        let node = NodeConfig::from_properties(&Properties::parse(file)).unwrap();

        let (config, _) = resolve_config(&node.config, &image, "t");

        assert_eq!((config.retention_ms, config.retention_bytes), (-1, -1));
        assert_eq!(config.remote_log.unwrap().local_retention_ms, -1);
    }
}
