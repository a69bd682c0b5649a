//! Detects a cluster that has too few brokers for the topics that clients create by using it.

use super::partitions::ClusterFacts;
use super::problem::{HealthProblem, HealthSeverity};
use super::queries::QUERY_TIMEOUT;
use client::{Admin, BrokerNode, ConfigResource, ErrorCode, QuorumDescription, TopicMetadata};
use std::collections::BTreeSet;

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// A broker config with the replication factor of topics that do not exist yet.
struct ReplicationDefault {
    config: &'static str,
    severity: HealthSeverity,
    /// What fails if the cluster has fewer brokers.
    consequence: &'static str,
}

const OFFSETS_DEFAULT: ReplicationDefault = ReplicationDefault {
    config: "offsets.topic.replication.factor",
    severity: HealthSeverity::Outage,
    consequence: "consumers cannot join groups or commit offsets",
};

const TOPIC_DEFAULT: ReplicationDefault = ReplicationDefault {
    config: "default.replication.factor",
    severity: HealthSeverity::Degraded,
    consequence: "topics with the default replication factor cannot be created",
};

/// Reports the replication defaults that exceed the number of brokers to which new replicas can be assigned. That
/// includes the fenced brokers, but not the cordoned ones.
pub(super) async fn diagnose(
    admin: &Admin,
    brokers: &[(BrokerNode, bool)],
    quorum: Option<&QuorumDescription>,
    facts: &ClusterFacts,
    topics: &[TopicMetadata],
) -> Vec<HealthProblem> {
    let mut problems = diagnose_brokers(admin, brokers.len(), facts, topics).await;

    let is_reported = problems
        .iter()
        .any(|problem| problem.subject == TOPIC_DEFAULT.config);
    if !is_reported && let Some(quorum) = quorum {
        problems.extend(diagnose_dedicated_controller(quorum, brokers, facts));
    }
    problems
}

/// Checks the default with which the active controller creates topics, unless it is also one of the `brokers`.
fn diagnose_dedicated_controller(
    quorum: &QuorumDescription,
    brokers: &[(BrokerNode, bool)],
    facts: &ClusterFacts,
) -> Option<HealthProblem> {
    let controller = quorum.leader_id;
    if brokers.iter().any(|(node, _)| node.id == controller) {
        return None;
    }

    let value = quorum.default_replication_factor?.to_string();
    let problem = TOPIC_DEFAULT.check(Some(&value), brokers.len(), &facts.cordoned)?;
    Some(HealthProblem {
        detail: Some(format!(
            "the value is in the configuration of controller {controller}"
        )),
        ..problem
    })
}

/// Checks the defaults of the brokers. Reports nothing if no broker describes its configs to this user.
///
/// One broker with a usable value clears a problem, so that a rolling restart that corrects the value can wait for a
/// healthy cluster after each broker.
async fn diagnose_brokers(
    admin: &Admin,
    registered_brokers: usize,
    facts: &ClusterFacts,
    topics: &[TopicMetadata],
) -> Vec<HealthProblem> {
    let mut unconfirmed = vec![&TOPIC_DEFAULT];
    if !topics.iter().any(|topic| topic.name == OFFSETS_TOPIC) {
        unconfirmed.push(&OFFSETS_DEFAULT);
    }

    let responsive = facts
        .serving
        .iter()
        .filter(|broker| !facts.unreachable.contains_key(broker));

    let mut problems = Vec::new();
    for broker in responsive {
        let resource = ConfigResource::Broker(Some(*broker));
        let query = tokio::time::timeout(QUERY_TIMEOUT, admin.describe_configs(&resource));
        let entries = match query.await {
            Ok(Ok(entries)) => entries,
            // The other brokers would deny the request too.
            Ok(Err(error)) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => break,
            Ok(Err(_)) | Err(_) => continue,
        };

        problems.clear();
        for default in std::mem::take(&mut unconfirmed) {
            let entry = entries.iter().find(|entry| entry.name == default.config);
            let value = entry.and_then(|entry| entry.value.as_deref());
            if let Some(problem) = default.check(value, registered_brokers, &facts.cordoned) {
                problems.push(problem);
                unconfirmed.push(default);
            }
        }

        if problems.is_empty() {
            break;
        }
    }

    problems
}

impl ReplicationDefault {
    /// Returns a problem if the config's `value` is a number above that of the brokers that are not `cordoned`.
    fn check(
        &self,
        value: Option<&str>,
        registered_brokers: usize,
        cordoned: &BTreeSet<i32>,
    ) -> Option<HealthProblem> {
        let replicas: usize = value?.parse().ok()?;
        let usable_brokers = registered_brokers - cordoned.len();
        if replicas <= usable_brokers {
            return None;
        }

        let config = self.config;
        let is_caused_by_cordon = replicas <= registered_brokers;
        let (cause, fix) = if is_caused_by_cordon && let Some(broker) = cordoned.first() {
            (
                format!("the number of brokers that are not cordoned is {usable_brokers}"),
                format!("add brokers, or remove cordoned.log.dirs from broker {broker}"),
            )
        } else {
            (
                format!("the number of brokers is {registered_brokers}"),
                format!(
                    "add brokers, or set {config}={registered_brokers} in server.properties and restart the nodes"
                ),
            )
        };

        let reason = format!("is {replicas}, but {cause}: {}", self.consequence);
        Some(HealthProblem::new(self.severity, config, reason, fix))
    }
}
