//! Detects configs that are valid individually but conflict with each other.

use super::Finding;
use cli_common::output::Failure;
use client::{Admin, ConfigEntry, ConfigResource};
use std::collections::BTreeMap;

/// A resource's config values, each with a flag for whether it was explicitly set.
type ConfigValues = BTreeMap<String, (String, bool)>;

fn to_config_values(entries: Vec<ConfigEntry>) -> ConfigValues {
    let value = |entry: ConfigEntry| Some((entry.name, (entry.value?, !entry.source.is_default())));
    entries.into_iter().filter_map(value).collect()
}

/// Checks every topic's configs and the broker defaults for new topics.
pub(super) async fn check_configs(admin: &Admin) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    let cluster = admin.describe_cluster().await?;
    if let Some((node, _)) = cluster.brokers.iter().find(|(_, is_fenced)| !is_fenced) {
        let configs = to_config_values(admin.describe_configs(&ConfigResource::Broker(Some(node.id))).await?);
        findings.extend(check_broker_defaults(&configs, cluster.brokers.len()));
    }
    for topic in admin.list_topics().await?.iter().filter(|topic| !topic.internal) {
        let configs = to_config_values(admin.describe_configs(&ConfigResource::Topic(topic.name.clone())).await?);
        let replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min().unwrap_or(0);
        findings.extend(check_topic(&topic.name, &configs, replicas));
    }
    Ok(findings)
}

fn config_i64(configs: &ConfigValues, name: &str) -> Option<i64> {
    configs.get(name)?.0.parse().ok()
}

fn check_topic(topic: &str, configs: &ConfigValues, replicas: usize) -> Vec<Finding> {
    let subject = format!("topic {topic}");
    let set = |change: &str| format!("`thalweg config set --topic {topic} {change}`");
    let number = |name| config_i64(configs, name);
    let is_set = |name: &str| configs.get(name).is_some_and(|(_, is_set)| *is_set);
    let replicas = i64::try_from(replicas).unwrap_or(i64::MAX);
    let mut findings = Vec::new();
    let in_sync = number("min.insync.replicas").unwrap_or(1);
    if in_sync > replicas {
        let reason = format!(
            "min.insync.replicas is {in_sync}, but the replication factor is {replicas}: produce requests with acks=all are rejected"
        );
        findings.push(Finding::error(&subject, reason, set(&format!("min.insync.replicas={replicas}"))));
    } else if in_sync == replicas && replicas > 1 {
        let reason = format!(
            "min.insync.replicas is {in_sync}, equal to the replication factor: losing one broker blocks producers with acks=all"
        );
        findings.push(Finding::warning(&subject, reason, set(&format!("min.insync.replicas={}", replicas - 1))));
    }
    let deletes = configs.get("cleanup.policy").is_none_or(|(policy, _)| policy.contains("delete"));
    let (retention_ms, segment_ms) = (number("retention.ms").unwrap_or(-1), number("segment.ms").unwrap_or(0));
    if !deletes && is_set("retention.ms") && retention_ms >= 0 {
        let reason = "retention.ms is set but has no effect: cleanup.policy does not include `delete`";
        findings.push(Finding::warning(&subject, reason, set("cleanup.policy=compact,delete")));
    }
    if deletes && (0..segment_ms).contains(&retention_ms) {
        let reason = format!(
            "retention.ms is {retention_ms}, but only whole segments are deleted and segment.ms is {segment_ms}: \
             records may outlive their retention by up to segment.ms"
        );
        findings.push(Finding::warning(&subject, reason, set(&format!("segment.ms={}", retention_ms.max(1)))));
    }
    let (retention_bytes, segment) = (number("retention.bytes").unwrap_or(-1), number("segment.bytes").unwrap_or(0));
    if deletes && (0..segment).contains(&retention_bytes) {
        let reason = format!(
            "retention.bytes is {retention_bytes}, but only whole segments are deleted and segment.bytes is {segment}"
        );
        findings.push(Finding::warning(
            &subject,
            reason,
            set(&format!("segment.bytes={}", (retention_bytes / 2).max(1 << 20))),
        ));
    }
    let unclean = configs.get("unclean.leader.election.enable").is_some_and(|(value, _)| value == "true");
    if unclean && in_sync > 1 {
        let reason = "min.insync.replicas is above 1, but unclean.leader.election.enable can elect a leader that lacks acknowledged records";
        findings.push(Finding::warning(&subject, reason, set("unclean.leader.election.enable=false")));
    }
    findings
}

fn check_broker_defaults(configs: &ConfigValues, brokers: usize) -> Vec<Finding> {
    let brokers = i64::try_from(brokers).unwrap_or(i64::MAX);
    let mut findings = Vec::new();
    for (name, used_for) in [
        ("default.replication.factor", "new topics"),
        ("offsets.topic.replication.factor", "groups"),
        ("transaction.state.log.replication.factor", "transactions"),
        ("share.coordinator.state.topic.replication.factor", "share groups"),
    ] {
        if let Some(factor) = config_i64(configs, name).filter(|factor| *factor > brokers) {
            let reason =
                format!("{name} is {factor}, but the cluster has {brokers} brokers: {used_for} cannot be used");
            findings.push(Finding::error(
                "broker configs",
                reason,
                format!("set {name}={brokers} in server.properties, or add brokers"),
            ));
        }
    }
    let pair = ("transaction.state.log.min.isr", "transaction.state.log.replication.factor");
    if let (Some(in_sync), Some(factor)) = (config_i64(configs, pair.0), config_i64(configs, pair.1))
        && in_sync > factor
    {
        let reason = format!("{} is {in_sync} but {} is {factor}: transaction state cannot be written", pair.0, pair.1);
        findings.push(Finding::error(
            "broker configs",
            reason,
            format!("set {}={factor} in server.properties", pair.0),
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::FindingSeverity;
    use super::{ConfigValues, check_broker_defaults, check_topic};

    fn config_values(set: &[(&str, &str)]) -> ConfigValues {
        set.iter().map(|(name, value)| ((*name).to_owned(), ((*value).to_owned(), true))).collect()
    }

    #[test]
    fn consistent_topic_configs_have_no_findings() {
        let valid = [("min.insync.replicas", "2"), ("retention.ms", "604800000"), ("segment.ms", "604800000")];
        assert_eq!(check_topic("t", &config_values(&valid), 3), []);
        assert_eq!(check_topic("t", &config_values(&[("retention.ms", "-1"), ("retention.bytes", "-1")]), 1), []);
    }

    #[test]
    fn conflicting_topic_configs_are_reported_with_a_fix() {
        for (set, weight, fix) in [
            (&[("min.insync.replicas", "4")][..], FindingSeverity::Error, "min.insync.replicas=3"),
            (&[("min.insync.replicas", "3")], FindingSeverity::Warning, "min.insync.replicas=2"),
            (&[("cleanup.policy", "compact"), ("retention.ms", "1")], FindingSeverity::Warning, "compact,delete"),
            (&[("retention.ms", "1000"), ("segment.ms", "5000")], FindingSeverity::Warning, "segment.ms=1000"),
            (
                &[("retention.bytes", "9000000"), ("segment.bytes", "10000000")],
                FindingSeverity::Warning,
                "segment.bytes=4500000",
            ),
            (
                &[("unclean.leader.election.enable", "true"), ("min.insync.replicas", "2")],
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
        let one_node = [("offsets.topic.replication.factor", "1"), ("transaction.state.log.min.isr", "1")];
        assert_eq!(check_broker_defaults(&config_values(&one_node), 1), []);
        let kafkas = [("offsets.topic.replication.factor", "3"), ("transaction.state.log.replication.factor", "3")];
        assert_eq!(check_broker_defaults(&config_values(&kafkas), 1).len(), 2);
        assert_eq!(check_broker_defaults(&config_values(&kafkas), 3), []);
        let pair = [("transaction.state.log.min.isr", "2"), ("transaction.state.log.replication.factor", "1")];
        assert_eq!(check_broker_defaults(&config_values(&pair), 1).len(), 1);
    }
}
