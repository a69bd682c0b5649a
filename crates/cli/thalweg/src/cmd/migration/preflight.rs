//! Preflight checks that determine whether a cluster can be migrated without disrupting clients. Each failed check
//! includes the command that fixes it. This module does no I/O.

use super::inventory::{ClusterInventory, NodeImplementation, NodeInfo, TopicReplication};
use config::{NodeConfig, Properties};

/// A failed preflight check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PreflightFailure {
    pub(super) subject: String,
    pub(super) reason: String,
    pub(super) fix: String,
}

impl PreflightFailure {
    fn new(
        subject: impl Into<String>,
        reason: impl Into<String>,
        fix: impl Into<String>,
    ) -> PreflightFailure {
        PreflightFailure {
            subject: subject.into(),
            reason: reason.into(),
            fix: fix.into(),
        }
    }
}

/// Runs the preflight checks and returns those that fail. If `allows_downtime` is true, the user accepts that clients
/// have to wait while a node restarts, so the checks that only guard against such waits are skipped.
pub(super) fn run_checks(
    inventory: &ClusterInventory,
    target: NodeImplementation,
    allows_downtime: bool,
) -> Vec<PreflightFailure> {
    let mut failures = Vec::new();
    for finding in admin_tools::HealthFinding::group(&inventory.problems) {
        failures.push(PreflightFailure::new(
            &*finding.subject,
            finding.text(),
            &*finding.fix,
        ));
    }
    failures.extend(check_reassignments(inventory.reassignment_count));

    if target == NodeImplementation::Kafka {
        for name in &inventory.unfinished_mirrors {
            failures.push(unfinished_mirror_failure(name));
        }
    }

    for member in &inventory.members {
        // This node is already migrated, and will not be replaced.
        if member.implementation == Some(target) {
            continue;
        }

        failures.extend(check_release(member));
        if target == NodeImplementation::Thalweg {
            failures.extend(check_config_file(member));
        }
    }

    if !allows_downtime {
        let brokers: Vec<i32> = inventory
            .members
            .iter()
            .filter(|member| member.is_broker)
            .map(|member| member.id)
            .collect();
        for topic in &inventory.topics {
            failures.extend(check_topic(topic, &brokers));
        }
        failures.extend(check_quorum(inventory));
    }

    failures
}

fn check_reassignments(count: usize) -> Option<PreflightFailure> {
    if count == 0 {
        return None;
    }

    let reason = format!(
        "{count} are being reassigned, and restarting a node would delay the reassignments"
    );
    let fix = "wait for the reassignments, or cancel them: `thalweg cluster moves --cancel`";
    Some(PreflightFailure::new("partitions", reason, fix))
}

fn unfinished_mirror_failure(name: &str) -> PreflightFailure {
    PreflightFailure::new(
        format!("mirror {name}"),
        "has not completed a cutover. Apache Kafka would stop copying its topics and make them writable",
        format!("`thalweg mirror promote {name}`. A failover instead loses what is not copied yet"),
    )
}

fn check_release(member: &NodeInfo) -> Option<PreflightFailure> {
    let reason =
        "runs an Apache Kafka release older than 4.4, which uses a different inter-node protocol";
    let fix = "upgrade all nodes to Apache Kafka 4.4 first";
    member
        .is_before_4_4
        .then(|| PreflightFailure::new(format!("node {}", member.id), reason, fix))
}

/// Returns the errors that Thalweg would report when started with the node's config file.
fn check_config_file(member: &NodeInfo) -> Vec<PreflightFailure> {
    if member.set.is_empty() {
        return Vec::new();
    }

    let mut properties = Properties::default();
    for (name, value) in &member.set {
        properties.set(name.as_str(), value.as_str());
    }
    let Err(errors) = NodeConfig::from_properties(&properties) else {
        return Vec::new();
    };

    let subject = format!("server.properties of node {}", member.id);
    let fix = "fix the setting; run `thalweg doctor --config server.properties` on that node to check the whole file";
    errors
        .into_iter()
        .map(|reason| PreflightFailure::new(&*subject, reason, fix))
        .collect()
}

/// Fails a topic that is offline or rejects writes while one of its replicas is down.
fn check_topic(topic: &TopicReplication, brokers: &[i32]) -> Option<PreflightFailure> {
    let TopicReplication {
        name,
        replicas,
        min_insync_replicas,
    } = topic;
    let subject = format!("topic {name}");

    // A single broker has nowhere to put a second replica. Its topics fail the next check instead.
    if *replicas < 2 && brokers.len() > 1 {
        let to: Vec<String> = brokers.iter().take(3).map(ToString::to_string).collect();
        let fix = format!(
            "`thalweg cluster move {name} --to {} --execute`",
            to.join(",")
        );
        return Some(PreflightFailure::new(
            subject,
            "has only one replica and will be offline while the node that hosts it is replaced",
            fix,
        ));
    }

    if min_insync_replicas >= replicas {
        let reason = format!(
            "min.insync.replicas is {min_insync_replicas} and the replication factor is {replicas}: producers block while a node is replaced"
        );
        let fewer = replicas.saturating_sub(1).max(1);
        return Some(PreflightFailure::new(
            subject,
            reason,
            format!("`thalweg config set --topic {name} min.insync.replicas={fewer}`"),
        ));
    }

    None
}

fn check_quorum(inventory: &ClusterInventory) -> Option<PreflightFailure> {
    let voters = inventory
        .members
        .iter()
        .filter(|member| member.is_voter)
        .count();
    let reason = format!(
        "the quorum has only {voters} voters: replacing one loses the majority and blocks metadata changes"
    );
    let fix = "add a controller (`thalweg cluster add-controller`), or accept the downtime with --allow-downtime";
    (voters < 3).then(|| PreflightFailure::new("controllers", reason, fix))
}

#[cfg(test)]
mod tests {
    use super::{PreflightFailure, run_checks};
    use crate::cmd::migration::inventory::{
        ClusterInventory, NodeImplementation, NodeInfo, TopicReplication,
    };
    use admin_tools::{HealthProblem, HealthSeverity};

    fn node_info(id: i32) -> NodeInfo {
        let listeners = "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093";
        let set = [
            ("process.roles", "broker,controller"),
            ("node.id", "1"),
            ("listeners", listeners),
            ("controller.listener.names", "CONTROLLER"),
            ("controller.quorum.bootstrap.servers", "127.0.0.1:9093"),
            ("log.dirs", "/d"),
        ];
        NodeInfo {
            id,
            address: format!("{id}.example:9092"),
            implementation: Some(NodeImplementation::Kafka),
            is_broker: true,
            is_voter: true,
            is_active_controller: id == 1,
            is_before_4_4: false,
            set: set
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
        }
    }

    fn healthy_inventory() -> ClusterInventory {
        let topic = TopicReplication {
            name: "rides".to_owned(),
            replicas: 3,
            min_insync_replicas: 2,
        };
        ClusterInventory {
            members: (1..=3).map(node_info).collect(),
            topics: vec![topic],
            problems: vec![],
            reassignment_count: 0,
            unfinished_mirrors: vec![],
        }
    }

    #[test]
    fn active_controller_is_migrated_last() {
        let mut inventory = healthy_inventory();
        assert_eq!(
            run_checks(&inventory, NodeImplementation::Thalweg, false),
            []
        );
        let mut order = Vec::new();
        while let Some(next) = inventory
            .next_node_to_migrate(NodeImplementation::Thalweg)
            .map(|next| next.id)
        {
            order.push(next);
            inventory
                .members
                .iter_mut()
                .filter(|one| one.id == next)
                .for_each(|one| one.implementation = Some(NodeImplementation::Thalweg));
        }
        assert_eq!(order, [2, 3, 1]);
        assert_eq!(
            inventory
                .next_node_to_migrate(NodeImplementation::Kafka)
                .map(|next| next.id),
            Some(2),
            "next node for a rollback"
        );
    }

    #[test]
    fn replicas_are_not_moved_to_a_dedicated_controller() {
        let mut inventory = healthy_inventory();
        inventory.members[0].is_broker = false;
        inventory.topics[0].replicas = 1;

        let failures = run_checks(&inventory, NodeImplementation::Thalweg, false);
        assert_eq!(
            failures[0].fix,
            "`thalweg cluster move rides --to 2,3 --execute`"
        );
    }

    #[test]
    fn unfinished_mirror_prevents_only_a_rollback() {
        let inventory = ClusterInventory {
            unfinished_mirrors: vec!["legacy".to_owned()],
            ..healthy_inventory()
        };
        assert_eq!(
            run_checks(&inventory, NodeImplementation::Kafka, true)[0].subject,
            "mirror legacy"
        );
        assert_eq!(
            run_checks(&inventory, NodeImplementation::Thalweg, true),
            []
        );
    }

    #[test]
    fn all_failed_checks_are_reported_together_with_fixes() {
        let mut inventory = healthy_inventory();
        inventory.reassignment_count = 2;
        inventory.problems.push(HealthProblem::new(
            HealthSeverity::Degraded,
            "broker 9",
            "is stopped",
            "start it",
        ));
        inventory.members[0].is_before_4_4 = true;
        inventory.members[1].set.insert(
            "authorizer.class.name".to_owned(),
            "com.example.Own".to_owned(),
        );
        inventory.members.pop();
        for (name, replicas, min_insync_replicas) in [("single", 1, 1), ("strict", 3, 3)] {
            inventory.topics.push(TopicReplication {
                name: name.to_owned(),
                replicas,
                min_insync_replicas,
            });
        }
        let found = run_checks(&inventory, NodeImplementation::Thalweg, false);
        let abouts: Vec<&str> = found
            .iter()
            .map(|failure| failure.subject.as_str())
            .collect();
        let expected = [
            "broker 9",
            "partitions",
            "node 1",
            "server.properties of node 2",
            "topic single",
            "topic strict",
            "controllers",
        ];
        assert_eq!(abouts, expected, "{found:?}");
        let fix_at = |at: usize| found[at].fix.as_str();
        assert_eq!(
            fix_at(4),
            "`thalweg cluster move single --to 1,2 --execute`"
        );
        assert_eq!(
            fix_at(5),
            "`thalweg config set --topic strict min.insync.replicas=2`"
        );
        let PreflightFailure { reason, .. } = &found[3];
        assert!(
            reason.contains("com.example.Own") || reason.contains("authorizer.class.name"),
            "{reason}"
        );
        assert_eq!(
            run_checks(&inventory, NodeImplementation::Thalweg, true).len(),
            4,
            "downtime was accepted"
        );
    }
}
