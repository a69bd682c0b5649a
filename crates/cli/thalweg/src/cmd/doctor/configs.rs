//! Detects configs that are valid individually but conflict with each other.

use crate::cmd::doctor::finding::Finding;
use cli_common::output::{Failure, format_count};
use client::{Admin, ConfigResource};
use std::collections::BTreeMap;
use types::ErrorCode;

/// An inherited segment size or age is reported only if it exceeds the topic's retention by this factor. A smaller
/// excess is normal: by default, a topic that retains records for one day has segments of up to seven days.
const MAX_INHERITED_SEGMENT_TO_RETENTION: i64 = 10;
/// The value of `retention.ms` or `retention.bytes` that sets no limit.
const UNLIMITED_RETENTION: i64 = -1;
/// The smallest `segment.bytes` that a fix suggests.
const MIN_SUGGESTED_SEGMENT_BYTES: i64 = 1 << 20;

/// A resource's config values, each with a flag for whether it was set on that resource rather than inherited.
type ConfigValues = BTreeMap<String, (String, bool)>;

/// Returns a resource's configs, or `None` if it is a topic that has just been deleted.
async fn config_values(
    admin: &Admin,
    resource: &ConfigResource,
) -> Result<Option<ConfigValues>, client::Error> {
    let entries = match admin.describe_configs(resource).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(None),
        entries => entries?,
    };

    let mut values = ConfigValues::new();
    for entry in entries {
        if let Some(value) = entry.value {
            values.insert(entry.name, (value, entry.source.is_set_on(resource)));
        }
    }
    Ok(Some(values))
}

/// Checks every topic's configs and the broker defaults for new topics.
pub(super) async fn check_configs(admin: &Admin) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    let cluster = admin.describe_cluster().await?;
    let topics = admin.list_topics().await?;

    let unfenced_broker = cluster.brokers.iter().find(|(_, is_fenced)| !is_fenced);
    if let Some((node, _)) = unfenced_broker
        && let Some(configs) = config_values(admin, &ConfigResource::Broker(Some(node.id))).await?
    {
        let existing: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
        findings.extend(check_broker_defaults(
            &configs,
            cluster.brokers.len(),
            &existing,
        ));
    }

    for topic in topics.iter().filter(|topic| !topic.internal) {
        let resource = ConfigResource::Topic(topic.name.clone());
        let Some(configs) = config_values(admin, &resource).await? else {
            continue;
        };
        let replicas = admin_tools::replication_factor(topic);
        findings.extend(check_topic(&topic.name, &configs, replicas));
    }

    Ok(findings)
}

fn config_i64(configs: &ConfigValues, name: &str) -> Option<i64> {
    let (value, _) = configs.get(name)?;
    value.parse().ok()
}

/// Checks the configs of a topic whose partitions have at least `replicas` replicas.
fn check_topic(topic: &str, configs: &ConfigValues, replicas: usize) -> Vec<Finding> {
    let topic = TopicConfigs {
        name: topic,
        configs,
        replicas: i64::try_from(replicas).unwrap_or(i64::MAX),
    };

    let mut findings = Vec::new();
    findings.extend(topic.check_min_insync_replicas());
    if topic.deletes_old_segments() {
        findings.extend(topic.check_segment_age());
        findings.extend(topic.check_segment_size());
    } else {
        findings.extend(topic.check_unused_retention());
    }
    findings.extend(topic.check_unclean_election());
    findings
}

/// A topic's configs and its replication factor.
struct TopicConfigs<'a> {
    name: &'a str,
    configs: &'a ConfigValues,
    replicas: i64,
}

impl TopicConfigs<'_> {
    /// Warns if `min.insync.replicas` has no effect, or leaves no replica to spare.
    fn check_min_insync_replicas(&self) -> Option<Finding> {
        let in_sync = self.min_insync_replicas();
        let replicas = self.replicas;

        // A partition never requires more in-sync replicas than it has replicas, so a higher value rejects no writes.
        if replicas == 1 && in_sync > 1 && self.is_set("min.insync.replicas") {
            let reason = format!(
                "min.insync.replicas is {in_sync} but has no effect, because the replication factor is 1"
            );
            return Some(self.warning(reason, "add replicas with `thalweg cluster move`"));
        }

        if replicas > 1 && in_sync >= replicas {
            let reason = format!(
                "min.insync.replicas is {in_sync} and the replication factor is {replicas}: losing one broker blocks \
                 producers with acks=all"
            );
            let fix = self.set_command("min.insync.replicas", replicas - 1);
            return Some(self.warning(reason, fix));
        }

        None
    }

    /// Reports a `retention.ms` that was set on a topic whose cleanup policy ignores it.
    fn check_unused_retention(&self) -> Option<Finding> {
        if !self.is_set("retention.ms") || self.retention("retention.ms") < 0 {
            return None;
        }

        let reason =
            "retention.ms is set but has no effect: cleanup.policy does not include `delete`";
        Some(self.warning(reason, self.set_command("cleanup.policy", "compact,delete")))
    }

    fn check_segment_age(&self) -> Option<Finding> {
        let retention_ms = self.retention("retention.ms");
        let segment_ms = self.segment_limit_exceeding("segment.ms", retention_ms)?;

        let reason = format!(
            "retention.ms is {retention_ms}, but only whole segments are deleted and segment.ms is {segment_ms}: \
             records may outlive their retention by up to segment.ms"
        );
        Some(self.warning(reason, self.set_command("segment.ms", retention_ms.max(1))))
    }

    fn check_segment_size(&self) -> Option<Finding> {
        let retention_bytes = self.retention("retention.bytes");
        let segment_bytes = self.segment_limit_exceeding("segment.bytes", retention_bytes)?;

        let reason = format!(
            "retention.bytes is {retention_bytes}, but only whole segments are deleted and segment.bytes is \
             {segment_bytes}"
        );
        let suggested_bytes = (retention_bytes / 2).max(MIN_SUGGESTED_SEGMENT_BYTES);
        Some(self.warning(reason, self.set_command("segment.bytes", suggested_bytes)))
    }

    fn check_unclean_election(&self) -> Option<Finding> {
        const CONFIG: &str = "unclean.leader.election.enable";

        let is_enabled = self
            .configs
            .get(CONFIG)
            .is_some_and(|(value, _)| value == "true");
        let requires_replication = self.min_insync_replicas() > 1 && self.replicas > 1;
        if !is_enabled || !requires_replication {
            return None;
        }

        let reason = "min.insync.replicas is above 1, but unclean.leader.election.enable can elect a leader that lacks \
                      acknowledged records";
        Some(self.warning(reason, self.set_command(CONFIG, "false")))
    }

    /// Returns the segment size or age in the config `name`, if it is too large for a limited `retention`.
    fn segment_limit_exceeding(&self, name: &str, retention: i64) -> Option<i64> {
        let limit = config_i64(self.configs, name).unwrap_or(0);
        let factor = if self.is_set(name) {
            1
        } else {
            MAX_INHERITED_SEGMENT_TO_RETENTION
        };

        let is_too_large = retention >= 0 && limit > retention.saturating_mul(factor);
        is_too_large.then_some(limit)
    }

    fn deletes_old_segments(&self) -> bool {
        let policy = self.configs.get("cleanup.policy");
        policy.is_none_or(|(policy, _)| policy.contains("delete"))
    }

    fn min_insync_replicas(&self) -> i64 {
        config_i64(self.configs, "min.insync.replicas").unwrap_or(1)
    }

    fn retention(&self, name: &str) -> i64 {
        config_i64(self.configs, name).unwrap_or(UNLIMITED_RETENTION)
    }

    /// Returns whether the config `name` was set on the topic rather than inherited.
    fn is_set(&self, name: &str) -> bool {
        self.configs.get(name).is_some_and(|(_, is_set)| *is_set)
    }

    fn set_command(&self, name: &str, value: impl std::fmt::Display) -> String {
        format!("`thalweg config set --topic {} {name}={value}`", self.name)
    }

    fn warning(&self, cause: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding::warning(format!("topic {}", self.name), cause, fix)
    }
}

/// A broker config with the replication factor of topics that are created later.
struct ReplicationDefault {
    config: &'static str,
    /// The internal topic that the config applies to. Once that topic exists, the config has no effect.
    topic: &'static str,
    used_for: &'static str,
}

/// Many clusters never use transactions or share groups, so those get only a warning. The health check covers the
/// defaults that every client needs.
const REPLICATION_DEFAULTS: [ReplicationDefault; 2] = [
    ReplicationDefault {
        config: "transaction.state.log.replication.factor",
        topic: "__transaction_state",
        used_for: "transactions",
    },
    ReplicationDefault {
        config: "share.coordinator.state.topic.replication.factor",
        topic: "__share_group_state",
        used_for: "share groups",
    },
];

/// Checks the replication factors of the topics that are yet to be created. `topics` lists those that exist.
fn check_broker_defaults(configs: &ConfigValues, brokers: usize, topics: &[&str]) -> Vec<Finding> {
    let brokers = i64::try_from(brokers).unwrap_or(i64::MAX);
    let mut findings = Vec::new();

    for default in REPLICATION_DEFAULTS {
        let name = default.config;
        let Some(factor) = config_i64(configs, name) else {
            continue;
        };
        if factor <= brokers || topics.contains(&default.topic) {
            continue;
        }

        let cluster = format_count(brokers, "broker");
        let used_for = default.used_for;
        let cause =
            format!("{name} is {factor}, but the cluster has {cluster}: {used_for} cannot be used");
        let fix = format!("set {name}={brokers} in server.properties, or add brokers");
        findings.push(Finding::warning("broker configs", cause, fix));
    }

    findings
}

#[cfg(test)]
mod tests {
    use super::{ConfigValues, check_broker_defaults, check_topic};
    use crate::cmd::doctor::finding::FindingSeverity;

    fn config_values(set: &[(&str, &str)]) -> ConfigValues {
        set.iter()
            .map(|(name, value)| ((*name).to_owned(), ((*value).to_owned(), true)))
            .collect()
    }

    #[test]
    fn consistent_topic_configs_have_no_findings() {
        let valid = [
            ("min.insync.replicas", "2"),
            ("retention.ms", "604800000"),
            ("segment.ms", "604800000"),
        ];
        assert_eq!(check_topic("t", &config_values(&valid), 3), []);
        assert_eq!(
            check_topic(
                "t",
                &config_values(&[("retention.ms", "-1"), ("retention.bytes", "-1")]),
                1
            ),
            []
        );
    }

    #[test]
    fn inherited_defaults_are_not_reported() {
        let inherit = |name: &str, value: &str| (name.to_owned(), (value.to_owned(), false));
        let mut one_day = config_values(&[("retention.ms", "86400000")]);
        one_day.extend([
            inherit("segment.ms", "604800000"),
            inherit("min.insync.replicas", "2"),
        ]);
        assert_eq!(check_topic("t", &one_day, 1), []);
        let mut compacted = config_values(&[("cleanup.policy", "compact")]);
        compacted.extend([inherit("retention.ms", "1000")]);
        assert_eq!(check_topic("t", &compacted, 3), []);
    }

    #[test]
    fn conflicting_topic_configs_are_reported_with_a_fix() {
        for (set, weight, fix) in [
            (
                &[("min.insync.replicas", "4")][..],
                FindingSeverity::Warning,
                "min.insync.replicas=2",
            ),
            (
                &[("min.insync.replicas", "3")],
                FindingSeverity::Warning,
                "min.insync.replicas=2",
            ),
            (
                &[("cleanup.policy", "compact"), ("retention.ms", "1")],
                FindingSeverity::Warning,
                "compact,delete",
            ),
            (
                &[("retention.ms", "1000"), ("segment.ms", "5000")],
                FindingSeverity::Warning,
                "segment.ms=1000",
            ),
            (
                &[
                    ("retention.bytes", "9000000"),
                    ("segment.bytes", "10000000"),
                ],
                FindingSeverity::Warning,
                "segment.bytes=4500000",
            ),
            (
                &[
                    ("unclean.leader.election.enable", "true"),
                    ("min.insync.replicas", "2"),
                ],
                FindingSeverity::Warning,
                "election.enable=false",
            ),
        ] {
            let found = check_topic("t", &config_values(set), 3);
            assert_eq!(found.len(), 1, "{set:?}: {found:?}");
            assert_eq!(found[0].severity, weight, "{set:?}");
            assert!(found[0].fix.contains(fix), "{set:?}: {}", found[0].fix);
        }
    }

    #[test]
    fn replication_defaults_that_the_cluster_cannot_satisfy_are_reported() {
        let one_node = [
            ("transaction.state.log.replication.factor", "1"),
            ("transaction.state.log.min.isr", "1"),
        ];
        assert_eq!(check_broker_defaults(&config_values(&one_node), 1, &[]), []);
        let kafkas = [
            ("share.coordinator.state.topic.replication.factor", "3"),
            ("transaction.state.log.replication.factor", "3"),
        ];
        assert_eq!(
            check_broker_defaults(&config_values(&kafkas), 1, &[]).len(),
            2
        );
        assert_eq!(check_broker_defaults(&config_values(&kafkas), 3, &[]), []);
        assert_eq!(
            check_broker_defaults(
                &config_values(&kafkas),
                1,
                &["__share_group_state", "__transaction_state"]
            ),
            []
        );
    }
}
