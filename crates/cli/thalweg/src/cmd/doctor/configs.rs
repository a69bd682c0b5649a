//! Detects configs that are valid individually but conflict with each other.

use super::{Finding, FindingSeverity};
use cli_common::output::{Failure, format_count};
use client::{Admin, ConfigEntry, ConfigResource};
use std::collections::BTreeMap;
use types::ErrorCode;

/// An inherited segment size or age is reported only if it exceeds the topic's retention by this factor. A smaller
/// excess is normal: by default, a topic that retains records for one day has segments of up to seven days.
const MAX_INHERITED_SEGMENT_TO_RETENTION: i64 = 10;

/// A resource's config values, each with a flag for whether it was set on that resource rather than inherited.
type ConfigValues = BTreeMap<String, (String, bool)>;

/// Returns a resource's configs, or `None` if it is a topic that has just been deleted.
async fn config_values(
    admin: &Admin,
    resource: &ConfigResource,
) -> Result<Option<ConfigValues>, client::Error> {
    let value =
        |entry: ConfigEntry| Some((entry.name, (entry.value?, entry.source.is_set_on(resource))));
    match admin.describe_configs(resource).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        entries => Ok(Some(entries?.into_iter().filter_map(value).collect())),
    }
}

/// Checks every topic's configs and the broker defaults for new topics.
pub(super) async fn check_configs(admin: &Admin) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    let (cluster, topics) = (admin.describe_cluster().await?, admin.list_topics().await?);
    if let Some((node, _)) = cluster.brokers.iter().find(|(_, is_fenced)| !is_fenced)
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
        let Some(configs) =
            config_values(admin, &ConfigResource::Topic(topic.name.clone())).await?
        else {
            continue;
        };
        let replicas = topic
            .partitions
            .iter()
            .map(|partition| partition.replicas.len())
            .min()
            .unwrap_or(0);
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
    // A partition never requires more in-sync replicas than it has replicas, so a higher value rejects no writes.
    if replicas == 1 && in_sync > 1 && is_set("min.insync.replicas") {
        let reason = format!(
            "min.insync.replicas is {in_sync} but has no effect, because the replication factor is 1"
        );
        findings.push(Finding::warning(
            &subject,
            reason,
            "add replicas with `thalweg cluster move`",
        ));
    } else if in_sync >= replicas && replicas > 1 {
        let reason = format!(
            "min.insync.replicas is {in_sync} and the replication factor is {replicas}: losing one broker blocks producers with acks=all"
        );
        findings.push(Finding::warning(
            &subject,
            reason,
            set(&format!("min.insync.replicas={}", replicas - 1)),
        ));
    }
    let exceeds = |name: &str, segment: i64, retention: i64| {
        let factor = if is_set(name) {
            1
        } else {
            MAX_INHERITED_SEGMENT_TO_RETENTION
        };
        retention >= 0 && segment > retention.saturating_mul(factor)
    };
    let deletes = configs
        .get("cleanup.policy")
        .is_none_or(|(policy, _)| policy.contains("delete"));
    let (retention_ms, segment_ms) = (
        number("retention.ms").unwrap_or(-1),
        number("segment.ms").unwrap_or(0),
    );
    if !deletes && is_set("retention.ms") && retention_ms >= 0 {
        let reason =
            "retention.ms is set but has no effect: cleanup.policy does not include `delete`";
        findings.push(Finding::warning(
            &subject,
            reason,
            set("cleanup.policy=compact,delete"),
        ));
    }
    if deletes && exceeds("segment.ms", segment_ms, retention_ms) {
        let reason = format!(
            "retention.ms is {retention_ms}, but only whole segments are deleted and segment.ms is {segment_ms}: \
             records may outlive their retention by up to segment.ms"
        );
        findings.push(Finding::warning(
            &subject,
            reason,
            set(&format!("segment.ms={}", retention_ms.max(1))),
        ));
    }
    let (retention_bytes, segment) = (
        number("retention.bytes").unwrap_or(-1),
        number("segment.bytes").unwrap_or(0),
    );
    if deletes && exceeds("segment.bytes", segment, retention_bytes) {
        let reason = format!(
            "retention.bytes is {retention_bytes}, but only whole segments are deleted and segment.bytes is {segment}"
        );
        findings.push(Finding::warning(
            &subject,
            reason,
            set(&format!(
                "segment.bytes={}",
                (retention_bytes / 2).max(1 << 20)
            )),
        ));
    }
    let unclean = configs
        .get("unclean.leader.election.enable")
        .is_some_and(|(value, _)| value == "true");
    if unclean && in_sync > 1 && replicas > 1 {
        let reason = "min.insync.replicas is above 1, but unclean.leader.election.enable can elect a leader that lacks acknowledged records";
        findings.push(Finding::warning(
            &subject,
            reason,
            set("unclean.leader.election.enable=false"),
        ));
    }
    findings
}

/// Checks the replication factors of the topics that are yet to be created. `topics` lists those that exist.
fn check_broker_defaults(configs: &ConfigValues, brokers: usize, topics: &[&str]) -> Vec<Finding> {
    use FindingSeverity::{Error, Warning};
    let brokers = i64::try_from(brokers).unwrap_or(i64::MAX);
    let mut findings = Vec::new();
    // Many clusters never use transactions or share groups.
    for (name, topic, used_for, severity) in [
        (
            "default.replication.factor",
            "",
            "topics with the default replication factor",
            Error,
        ),
        (
            "offsets.topic.replication.factor",
            "__consumer_offsets",
            "groups",
            Error,
        ),
        (
            "transaction.state.log.replication.factor",
            "__transaction_state",
            "transactions",
            Warning,
        ),
        (
            "share.coordinator.state.topic.replication.factor",
            "__share_group_state",
            "share groups",
            Warning,
        ),
    ] {
        if let Some(factor) =
            config_i64(configs, name).filter(|factor| *factor > brokers && !topics.contains(&topic))
        {
            let cluster = format_count(brokers, "broker");
            let cause = format!(
                "{name} is {factor}, but the cluster has {cluster}: {used_for} cannot be used"
            );
            let fix = format!("set {name}={brokers} in server.properties, or add brokers");
            findings.push(Finding {
                severity,
                ..Finding::error("broker configs", cause, fix)
            });
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::FindingSeverity;
    use super::{ConfigValues, check_broker_defaults, check_topic};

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
            ("offsets.topic.replication.factor", "1"),
            ("transaction.state.log.min.isr", "1"),
        ];
        assert_eq!(check_broker_defaults(&config_values(&one_node), 1, &[]), []);
        let kafkas = [
            ("offsets.topic.replication.factor", "3"),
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
                &["__consumer_offsets", "__transaction_state"]
            ),
            []
        );
    }
}
