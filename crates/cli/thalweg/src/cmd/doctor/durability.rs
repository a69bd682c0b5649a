//! Finds data that the loss of one disk, or of one machine's temporary files, would destroy.

use crate::cmd::doctor::finding::{Finding, default_log_dir_finding};
use crate::cmd::storage::{LOG_DIR_CONFIGS, default_log_dir};
use cli_common::output::{Failure, format_count};
use client::{Admin, ConfigEntry, ConfigResource, TopicMetadata};
use config::NodeConfig;

/// The number of topics that a finding names.
const MAX_NAMED_TOPICS: usize = 5;

/// Reports the running brokers that store their data in the default log directory. Leaves out the `local` node if the
/// check of its file has reported it.
pub(super) async fn check_log_dirs(
    admin: &Admin,
    local: Option<&NodeConfig>,
) -> Result<Vec<Finding>, Failure> {
    let reported = local.filter(|config| default_log_dir(config).is_some());

    let mut findings = Vec::new();
    for (node, is_fenced) in admin.describe_cluster().await?.brokers {
        if is_fenced || reported.is_some_and(|config| config.node_id == node.id) {
            continue;
        }

        let entries = admin
            .describe_configs(&ConfigResource::Broker(Some(node.id)))
            .await?;
        findings.extend(default_dir_in(&entries).map(|dir| default_log_dir_finding(node.id, dir)));
    }
    Ok(findings)
}

/// Returns the default log directory if a broker with these configs uses it.
fn default_dir_in(entries: &[ConfigEntry]) -> Option<&str> {
    // `log.dirs` has no default, and takes precedence over `log.dir`.
    let effective = LOG_DIR_CONFIGS.iter().find_map(|name| {
        let has_value =
            |entry: &&ConfigEntry| entry.value.as_ref().is_some_and(|value| !value.is_empty());
        entries
            .iter()
            .find(|entry| entry.name == *name)
            .filter(has_value)
    })?;

    effective
        .value
        .as_deref()
        .filter(|_| effective.source.is_default())
}

/// Reports the topics that have one replica although the cluster could store more.
pub(super) async fn check_replication(admin: &Admin) -> Result<Option<Finding>, Failure> {
    let brokers = admin.describe_cluster().await?.brokers.len();
    let topics = admin.list_topics().await?;

    Ok(single_replica_finding(&topics, brokers))
}

fn single_replica_finding(topics: &[TopicMetadata], brokers: usize) -> Option<Finding> {
    let names: Vec<&str> = topics
        .iter()
        .filter(|topic| admin_tools::replication_factor(topic) == 1)
        .map(|topic| topic.name.as_str())
        .collect();
    if brokers < 2 || names.is_empty() {
        return None;
    }

    let mut listed = names[..names.len().min(MAX_NAMED_TOPICS)].join(", ");
    if names.len() > MAX_NAMED_TOPICS {
        listed += ", ...";
    }

    Some(Finding::warning(
        format!("{} ({listed})", format_count(names.len(), "topic")),
        format!(
            "the replication factor is 1 although the cluster has {brokers} brokers, so one failed disk loses records"
        ),
        "add replicas with `thalweg cluster move TOPIC --to BROKERS --execute`; `thalweg topic list --internal` shows \
         every topic's replication factor",
    ))
}

#[cfg(test)]
mod tests {
    use super::single_replica_finding;
    use client::{PartitionMetadata, TopicMetadata};

    fn topic(name: &str, replicas: &[i32]) -> TopicMetadata {
        let partition = PartitionMetadata {
            partition: 0,
            leader: 1,
            leader_epoch: 0,
            replicas: replicas.to_vec(),
            isr: replicas.to_vec(),
            offline: Vec::new(),
        };

        TopicMetadata {
            name: name.to_owned(),
            id: types::Uuid(1),
            internal: false,
            partitions: vec![partition],
        }
    }

    #[test]
    fn single_replica_is_reported_if_there_are_other_brokers() {
        let topics = [topic("one", &[1]), topic("two", &[1, 2])];

        assert_eq!(
            single_replica_finding(&topics, 3).unwrap().subject,
            "1 topic (one)"
        );
        assert_eq!(single_replica_finding(&topics, 1), None);
        assert_eq!(single_replica_finding(&topics[1..], 3), None);
    }
}
