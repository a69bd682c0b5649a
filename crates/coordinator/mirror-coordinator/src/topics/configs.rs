//! Compares the configs of a topic with the source's, and stands in for those that the source does not reveal.

use super::source_topic::{ConfigsError, SourceConfig, SourceTopic};
use super::{TOPIC_RESOURCE_TYPE, TopicPlanner, with_standby_retention};
use crate::verification::{Report, Severity};
use config::{SQL_CATALOG_TOPIC, topic_keys};
use protocol::messages::alter_mirror_topics_request::MirrorTopicConfig;
use protocol::mirror::{MirrorCheck, SCHEMAS_TOPIC};
use std::collections::{BTreeMap, BTreeSet};

/// The topics that the controller accepts only if they are compacted.
const COMPACTED_TOPICS: [&str; 2] = [SCHEMAS_TOPIC, SQL_CATALOG_TOPIC];

impl TopicPlanner<'_> {
    /// Reports the configs of a mirrored topic that are not those that the mirror should have copied.
    pub fn check_configs(&self, topic: &str, source: &SourceTopic, report: &mut Report) {
        let check = MirrorCheck::Configs;

        let source_configs = match &source.configs {
            Ok(configs) => configs,
            Err(ConfigsError::Denied) => {
                report.count_skipped(check, 1);
                return report.add(check, topic, Severity::Warning, self.describe_denial(topic));
            }
            Err(ConfigsError::Unavailable(reason)) => {
                let message =
                    format!("cannot read the configs of topic {topic} at the source: {reason}");
                return report.add(check, topic, Severity::Difference, message);
            }
        };
        report.count(check, 1);

        let mut omissions = Vec::new();
        // The topic is not new, so this omits the tiering configs, which are copied only at creation.
        let is_new = false;
        let wanted = self.copied_configs(topic, source_configs, is_new, &mut omissions);
        for omission in omissions {
            report.add(check, topic, Severity::Warning, omission);
        }

        for name in self.changed_configs(topic, &wanted) {
            let value = source_configs
                .get(&name)
                .map_or("not set", |config| &config.value);
            let message = format!(
                "config {name} of topic {topic} has not followed the source, where it is {value}"
            );
            report.add(check, topic, Severity::Difference, message);
        }
    }

    /// Returns the names of the copied configs whose overrides on a local topic are not the `wanted` ones.
    pub(super) fn changed_configs(
        &self,
        topic: &str,
        wanted: &[MirrorTopicConfig<'_>],
    ) -> BTreeSet<String> {
        let mut current: BTreeMap<&str, &str> =
            self.image.configs(TOPIC_RESOURCE_TYPE, topic).collect();
        current.retain(|name, _| self.config.topic_configs.matches(name));

        let mut changed = BTreeSet::new();
        for config in wanted {
            let current_value = current.remove(&*config.name);
            if current_value != Some(&*config.value) {
                changed.insert(config.name.to_string());
            }
        }

        changed.extend(current.into_keys().map(str::to_owned));
        changed
    }

    /// Returns the configs with which a topic loses no record, whatever its configs are at the source.
    pub(super) fn lossless_configs(&self, topic: &str) -> Vec<MirrorTopicConfig<'static>> {
        if COMPACTED_TOPICS.contains(&topic) {
            return vec![topic_config(topic_keys::CLEANUP_POLICY.name(), "compact")];
        }

        // Compaction would remove records, so replace a default policy that may compact. A topic with a retention
        // limit keeps its policy: the limit stays, and would then delete the records of a compacted topic.
        let deletes_by_default = self
            .defaults
            .get(topic_keys::CLEANUP_POLICY.name())
            .map(String::as_str)
            == Some("delete");
        let keeps_policy = deletes_by_default || self.has_retention_limit(topic);

        let mut configs = Vec::new();
        if !keeps_policy {
            configs.push(topic_config(topic_keys::CLEANUP_POLICY.name(), "delete"));
        }
        configs.push(topic_config(topic_keys::RETENTION_BYTES.name(), "-1"));
        configs.push(topic_config(topic_keys::RETENTION_MS.name(), "-1"));
        configs
    }

    /// Returns the configs to set when a topic becomes writable, and starts to apply its retention. The mirror may not
    /// have reached the source since `standby.retention.ms` was set, and has then not changed the topic's configs.
    #[must_use]
    pub fn release_configs(&self, topic: &str) -> Vec<MirrorTopicConfig<'static>> {
        let Some(least_ms) = self.config.standby_retention_ms(topic) else {
            return Vec::new();
        };

        let overrides = self.image.topic_configs(topic);
        let retention_ms = match overrides.raw_value(topic_keys::RETENTION_MS) {
            Some(value) => Some(value),
            None => self
                .defaults
                .get(topic_keys::RETENTION_MS.name())
                .map(String::as_str),
        };

        let mut current = BTreeMap::new();
        if let Some(value) = retention_ms {
            let config = SourceConfig {
                value: value.to_owned(),
                is_override: true,
            };
            current.insert(topic_keys::RETENTION_MS.name().to_owned(), config);
        }

        let mut configs = Vec::new();
        for (name, config) in with_standby_retention(&current, least_ms) {
            if self.config.topic_configs.matches(&name) {
                configs.push(MirrorTopicConfig {
                    name: name.into(),
                    value: config.value.into(),
                    ..MirrorTopicConfig::default()
                });
            }
        }
        configs
    }

    /// Describes what a denial of DescribeConfigs means for the records of a topic.
    pub(super) fn describe_denial(&self, topic: &str) -> String {
        let consequence = if self.has_retention_limit(topic) {
            "It applies the retention that it has on this cluster, even to records that the source keeps. Check that \
             retention"
        } else {
            "It keeps all its records here until you set its retention and cleanup.policy on this cluster"
        };

        format!(
            "the source denies DescribeConfigs on topic {topic}, so its configs are not copied. {consequence}, or \
             grant that permission"
        )
    }

    /// Returns whether the local topic has its own limit, from the operator or from before the denial.
    fn has_retention_limit(&self, topic: &str) -> bool {
        let configs = self.image.topic_configs(topic);

        [topic_keys::RETENTION_MS, topic_keys::RETENTION_BYTES]
            .into_iter()
            .filter_map(|key| configs.raw_value(key))
            .any(|value| value.trim() != "-1")
    }
}

fn topic_config(name: &'static str, value: &'static str) -> MirrorTopicConfig<'static> {
    MirrorTopicConfig {
        name: name.into(),
        value: value.into(),
        ..MirrorTopicConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use super::{TOPIC_RESOURCE_TYPE, TopicPlanner};
    use config::MirrorConfig;
    use metadata::{MetadataChanges, MetadataImage, Mirror};
    use protocol::messages::config_record::ConfigRecord;
    use types::Uuid;

    #[test]
    fn denial_does_not_make_a_compacted_topic_apply_its_retention() {
        let retention = ConfigRecord {
            resource_type: TOPIC_RESOURCE_TYPE,
            resource_name: "copied".into(),
            name: "retention.ms".into(),
            value: Some("1000".into()),
            ..ConfigRecord::default()
        };
        let mut image = MetadataImage::default();
        image.apply(&retention.into(), &mut MetadataChanges::default());

        let settings = [("bootstrap.servers".to_owned(), "a:1".to_owned())];
        let planner = TopicPlanner {
            mirror: &Mirror::new("m".to_owned(), Uuid::ZERO, String::new(), [].into()),
            config: &MirrorConfig::parse(&settings.into()).unwrap(),
            image: &image,
            defaults: &[("cleanup.policy".to_owned(), "compact".to_owned())].into(),
            has_tiered_storage: false,
            has_authorizer: false,
            may_fail_back: false,
            is_empty: &|_| None,
        };
        let sets_policy = |topic| {
            let configs = planner.lossless_configs(topic);
            configs.iter().any(|one| one.name == "cleanup.policy")
        };

        assert!(sets_policy("new"));
        assert!(!sets_policy("copied"));
    }
}
