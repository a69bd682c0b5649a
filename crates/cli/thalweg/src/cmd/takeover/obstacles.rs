//! Preflight checks for a migration without client disruption. Each failure comes with the command that fixes it. This
//! module does no I/O.

use super::survey::{ClusterInventory, Member, NodeImplementation, Topic};
use config::{NodeConfig, Properties};

/// A failed preflight check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PreflightFailure {
    pub(super) about: String,
    pub(super) why: String,
    pub(super) cure: String,
}

impl PreflightFailure {
    fn new(about: impl Into<String>, why: impl Into<String>, cure: impl Into<String>) -> PreflightFailure {
        PreflightFailure { about: about.into(), why: why.into(), cure: cure.into() }
    }
}

/// Runs all checks. `with_pauses` skips those that would only make clients wait while a node restarts.
pub(super) fn find(survey: &ClusterInventory, wanted: NodeImplementation, with_pauses: bool) -> Vec<PreflightFailure> {
    let faults = survey.faults.iter().map(|fault| PreflightFailure::new(&*fault.about, &*fault.why, &*fault.cure));
    let mut found: Vec<PreflightFailure> = faults.collect();
    if survey.moves > 0 {
        let why = format!("{} are being reassigned, and a restart would delay them", survey.moves);
        found.push(PreflightFailure::new(
            "partitions",
            why,
            "wait for the reassignments, or cancel them: `thalweg cluster moves --cancel`",
        ));
    }
    let to_replace = || survey.members.iter().filter(|member| member.program != Some(wanted));
    for member in to_replace() {
        found.extend(of_release(member));
        if wanted == NodeImplementation::Thalweg {
            found.extend(of_file(member));
        }
    }
    if !with_pauses {
        let brokers: Vec<i32> = survey.members.iter().map(|member| member.id).collect();
        found.extend(survey.topics.iter().filter_map(|topic| of_topic(topic, &brokers)));
        found.extend(of_quorum(survey));
    }
    found
}

fn of_release(member: &Member) -> Option<PreflightFailure> {
    let why = "runs an Apache Kafka release older than 4.4, which uses a different inter-node protocol";
    let cure = "upgrade all nodes to Apache Kafka 4.4 first";
    member.is_older.then(|| PreflightFailure::new(format!("node {}", member.id), why, cure))
}

/// Returns the errors that Thalweg would report when started with the node's config file.
fn of_file(member: &Member) -> Vec<PreflightFailure> {
    let mut properties = Properties::default();
    member.set.iter().for_each(|(name, value)| properties.set(name.as_str(), value.as_str()));
    let refused = NodeConfig::from_properties(&properties).err().filter(|_| !member.set.is_empty());
    let about = format!("server.properties of node {}", member.id);
    let cure = "fix the setting; run `thalweg doctor --config server.properties` on that node to check all of it";
    refused.into_iter().flatten().map(|why| PreflightFailure::new(&*about, why, cure)).collect()
}

fn of_topic(topic: &Topic, brokers: &[i32]) -> Option<PreflightFailure> {
    let Topic { name, replicas, in_sync_min } = topic;
    let about = format!("topic {name}");
    if *replicas < 2 && brokers.len() > 1 {
        let to: Vec<String> = brokers.iter().take(3).map(ToString::to_string).collect();
        let cure = format!("`thalweg cluster move {name} --to {} --execute`", to.join(","));
        return Some(PreflightFailure::new(
            about,
            "it has one replica and will be offline while that node is replaced",
            cure,
        ));
    }
    if in_sync_min >= replicas {
        let why = format!(
            "min.insync.replicas is {in_sync_min} and it has {replicas} replicas: producers wait while a node is replaced"
        );
        let fewer = replicas.saturating_sub(1).max(1);
        return Some(PreflightFailure::new(
            about,
            why,
            format!("`thalweg config set --topic {name} min.insync.replicas={fewer}`"),
        ));
    }
    None
}

fn of_quorum(survey: &ClusterInventory) -> Option<PreflightFailure> {
    let voters = survey.members.iter().filter(|member| member.votes).count();
    let why = format!("only {voters} in the quorum: replacing one loses the majority and blocks metadata changes");
    let cure = "add a controller (`thalweg cluster add-controller`), or accept that with --with-pauses";
    (voters < 3).then(|| PreflightFailure::new("controllers", why, cure))
}

#[cfg(test)]
mod tests {
    use super::{PreflightFailure, find};
    use crate::cmd::takeover::survey::{ClusterInventory, Member, NodeImplementation, Topic};
    use client::Fault;

    fn member(id: i32) -> Member {
        let listeners = "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093";
        let set = [
            ("process.roles", "broker,controller"),
            ("node.id", "1"),
            ("listeners", listeners),
            ("controller.listener.names", "CONTROLLER"),
            ("controller.quorum.bootstrap.servers", "127.0.0.1:9093"),
            ("log.dirs", "/d"),
        ];
        Member {
            id,
            address: format!("{id}.example:9092"),
            program: Some(NodeImplementation::Kafka),
            votes: true,
            leads: id == 1,
            is_older: false,
            set: set.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        }
    }

    fn survey() -> ClusterInventory {
        let topic = Topic { name: "rides".to_owned(), replicas: 3, in_sync_min: 2 };
        ClusterInventory { members: (1..=3).map(member).collect(), topics: vec![topic], faults: vec![], moves: 0 }
    }

    #[test]
    fn healthy_cluster_migrates_active_controller_last() {
        let mut survey = survey();
        assert_eq!(find(&survey, NodeImplementation::Thalweg, false), []);
        let mut order = Vec::new();
        while let Some(next) = survey.next(NodeImplementation::Thalweg).map(|next| next.id) {
            order.push(next);
            survey
                .members
                .iter_mut()
                .filter(|one| one.id == next)
                .for_each(|one| one.program = Some(NodeImplementation::Thalweg));
        }
        assert_eq!(order, [2, 3, 1]);
        assert_eq!(survey.next(NodeImplementation::Kafka).map(|next| next.id), Some(2), "and the way back");
    }

    #[test]
    fn all_failed_checks_are_reported_together_with_fixes() {
        let mut survey = survey();
        survey.moves = 2;
        survey.faults.push(Fault { about: "broker 9".into(), why: "is stopped".into(), cure: "start it".into() });
        survey.members[0].is_older = true;
        survey.members[1].set.insert("authorizer.class.name".to_owned(), "com.example.Own".to_owned());
        survey.members.pop();
        for (name, replicas, in_sync_min) in [("single", 1, 1), ("strict", 3, 3)] {
            survey.topics.push(Topic { name: name.to_owned(), replicas, in_sync_min });
        }
        let found = find(&survey, NodeImplementation::Thalweg, false);
        let abouts: Vec<&str> = found.iter().map(|obstacle| obstacle.about.as_str()).collect();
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
        let cure = |at: usize| found[at].cure.as_str();
        assert_eq!(cure(4), "`thalweg cluster move single --to 1,2 --execute`");
        assert_eq!(cure(5), "`thalweg config set --topic strict min.insync.replicas=2`");
        let PreflightFailure { why, .. } = &found[3];
        assert!(why.contains("com.example.Own") || why.contains("authorizer.class.name"), "{why}");
        assert_eq!(find(&survey, NodeImplementation::Thalweg, true).len(), 4, "pauses were accepted");
    }
}
