//! Runs Apache Kafka's cluster tools against three nodes while controllers join and leave the quorum.

use super::admin::{ask, contains};
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::java::Java;
use conformance::node::{Kind, Plan};
use conformance::process::{CLIENT_DEADLINE, Running, until};
use conformance::rig::ScenarioContext;

const QUORUM: &str = "MetadataQuorumCommand";
const MOVES: &str = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand";
/// The feature levels of a freshly formatted Apache Kafka 4.4.0 with a dynamic quorum. `4.4-IV2` is level 33.
const FRESH_FEATURES: [(&str, &str); 7] = [
    ("metadata.version", "4.4-IV2"),
    ("transaction.version", "2"),
    ("group.version", "1"),
    ("share.version", "2"),
    ("streams.version", "1"),
    ("eligible.leader.replicas.version", "1"),
    ("kraft.version", "1"),
];

pub(super) fn work(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plans: Result<Vec<Plan>, Fault> =
        (0..3).map(|_| Ok(scene.plan_of(Kind::Thalweg)?.with("auto.leader.rebalance.enable", "false"))).collect();
    let plans = Plan::joining(plans?);
    for (at, plan) in plans.iter().enumerate() {
        plan.format(scene, &[if at == 0 { "--standalone" } else { "--no-initial-controllers" }])?;
    }
    let running: Result<Vec<Running>, Fault> = plans.iter().map(|plan| plan.launch(scene)).collect();
    let mut running = running?;
    let addresses: Result<Vec<String>, Fault> =
        plans.iter().zip(&running).map(|(plan, running)| plan.await_ready(running)).collect();
    let all = addresses?.join(",");
    scene.java(|java| {
        controllers_join(java, &all, &plans[1..])?;
        a_feature_goes_down_and_up(java, &all)?;
        controllers_answer(java, &plans)?;
        replicas_move(scene, java, &all)?;
        a_throttled_move_is_cancelled(scene, java, &all)
    })?;
    let others = plans[1..].iter().map(|plan| format!("127.0.0.1:{}", plan.port)).collect::<Vec<_>>().join(",");
    scene.java(|java| a_controller_leaves(java, &others))?;
    running.remove(0).kill()?;
    scene.java(|java| {
        let gone = ["unregister", "--bootstrap-server", &others, "--id", "1"];
        contains(&java.tool("ClusterTool", &gone)?, &["Broker 1 is no longer registered."])
    })?;
    running.into_iter().try_for_each(Running::kill)
}

/// Adds controllers with `kafka-metadata-quorum add-controller`, which reads each controller's identity from its own
/// files.
fn controllers_join(java: &mut Java, at: &str, joining: &[Plan]) -> Result<(), Fault> {
    for plan in joining {
        let config = plan.config.display().to_string();
        let added = ask(java, at, QUORUM, &["--command-config", &config, "add-controller"])?;
        contains(&added, &["Added controller"])?;
    }
    let described = ask(java, at, QUORUM, &["describe", "--replication"])?;
    let roles = |role: &str| described.lines().filter(|line| line.contains(role)).count();
    ensure((roles("Leader"), roles("Follower"), roles("Observer")) == (1, 2, 0), || described.clone())?;
    let raised = ask(java, at, "FeatureCommand", &["describe"])?;
    FRESH_FEATURES.iter().try_for_each(|(feature, level)| {
        let finalized = format!("FinalizedVersionLevel: {level}");
        ensure(raised.lines().any(|line| line.contains(feature) && line.contains(&finalized)), || raised.clone())
    })
}

/// Checks that the tools can bootstrap from any controller, whether or not it is the active one (KIP-919).
fn controllers_answer(java: &mut Java, plans: &[Plan]) -> Result<(), Fault> {
    for plan in plans {
        let at = format!("127.0.0.1:{}", plan.controller_port);
        let at = ["--bootstrap-controller", &at];
        contains(&java.tool(QUORUM, &[&at[..], &["describe", "--status"]].concat())?, &["LeaderId:", "\"id\": 3"])?;
        contains(&java.tool("FeatureCommand", &[&at[..], &["describe"]].concat())?, &["kraft.version"])?;
        contains(
            &java.tool("ClusterTool", &[&["list-endpoints"], &at[..]].concat())?,
            &[&plan.controller_port.to_string()],
        )?;
    }
    Ok(())
}

/// Downgrades and upgrades a feature with `kafka-features`.
fn a_feature_goes_down_and_up(java: &mut Java, all: &str) -> Result<(), Fault> {
    for (verb, level) in [("downgrade", 0), ("upgrade", 1)] {
        let changed = ask(java, all, "FeatureCommand", &[verb, "--feature", &format!("streams.version={level}")])?;
        contains(&changed, &[&format!("streams.version was {verb}d to {level}")])?;
        let finalized = format!("FinalizedVersionLevel: {level}");
        let is_changed = |line: &str| line.contains("streams.version") && line.contains(&finalized);
        let described = || Ok(ask(java, all, "FeatureCommand", &["describe"])?.lines().any(is_changed).then_some(()));
        until(CLIENT_DEADLINE, || format!("streams.version is not at {level}"), described)?;
    }
    Ok(())
}

/// Tests `kafka-reassign-partitions`, `kafka-leader-election` and `kafka-log-dirs`.
fn replicas_move(scene: &ScenarioContext<'_>, java: &mut Java, at: &str) -> Result<(), Fault> {
    ask(java, at, "TopicCommand", &["--create", "--topic", "rides", "--replica-assignment", "1:2,2:1"])?;
    java.peer(&["produce-rich", at, "rides", "2", "200", "none"])?;
    let moves = scene.path("moves.json");
    let text = r#"{"version":1,"partitions":[{"topic":"rides","partition":0,"replicas":[3,2]},{"topic":"rides","partition":1,"replicas":[3,2]}]}"#;
    std::fs::write(&moves, text).during(moves.display())?;
    let moves = moves.display().to_string();
    let begun = ask(java, at, MOVES, &["--reassignment-json-file", &moves, "--execute"])?;
    contains(&begun, &["Successfully started partition reassignments for rides-0,rides-1"])?;
    until(
        CLIENT_DEADLINE,
        || "the replicas have not moved".to_owned(),
        || {
            let told = ask(java, at, MOVES, &["--reassignment-json-file", &moves, "--verify"])?;
            Ok((told.matches("is completed.").count() == 2).then_some(()))
        },
    )?;
    // Node 2 kept its replica of rides-1, so it is still that partition's leader.
    let elected = ask(java, at, "LeaderElectionCommand", &["--election-type", "preferred", "--all-topic-partitions"])?;
    contains(&elected, &["Successfully completed leader election (PREFERRED)", "rides-1"])?;
    let leads_both = || {
        let described = ask(java, at, "TopicCommand", &["--describe", "--topic", "rides"])?;
        Ok((described.matches("Leader: 3\tReplicas: 3,2").count() == 2).then_some(()))
    };
    until(CLIENT_DEADLINE, || "node 3 does not lead both partitions".to_owned(), leads_both)?;
    let dirs = ask(java, at, "LogDirsCommand", &["--describe", "--broker-list", "1,2,3", "--topic-list", "rides"])?;
    ensure(dirs.matches("\"partition\":\"rides-").count() == 4, || dirs.clone())
}

/// Uses `kafka-reassign-partitions` to generate a reassignment, start it with a throttle too low to finish, and cancel
/// it.
fn a_throttled_move_is_cancelled(scene: &ScenarioContext<'_>, java: &mut Java, at: &str) -> Result<(), Fault> {
    let create = ["--create", "--topic", "slow", "--replica-assignment", "1"];
    ask(java, at, "TopicCommand", &create)?;
    let load = ["--topic", "slow", "--num-records", "40", "--record-size", "100000", "--throughput", "-1"];
    ask(java, at, "ProducerPerformance", &load)?;
    let (topics, moves) = (scene.path("topics.json"), scene.path("slow-move.json"));
    std::fs::write(&topics, r#"{"version":1,"topics":[{"topic":"slow"}]}"#).during(topics.display())?;
    let generate = ["--generate", "--topics-to-move-json-file", &topics.display().to_string(), "--broker-list", "2"];
    let proposed = ask(java, at, MOVES, &generate)?;
    let Some(plan) = proposed.lines().rfind(|line| line.starts_with('{')) else { return fail(proposed) };
    std::fs::write(&moves, plan).during(moves.display())?;
    let moves = moves.display().to_string();
    ask(java, at, MOVES, &["--reassignment-json-file", &moves, "--execute", "--throttle", "1000"])?;
    contains(&ask(java, at, MOVES, &["--list"])?, &["slow-0", "adding: 2"])?;
    let cancelled = ask(java, at, MOVES, &["--reassignment-json-file", &moves, "--cancel"])?;
    contains(
        &cancelled,
        &["Successfully cancelled partition reassignment for: slow-0", "Clearing topic-level throttles"],
    )?;
    contains(&ask(java, at, MOVES, &["--list"])?, &["No partition reassignments found."])
}

/// Removes controller 1 with `kafka-metadata-quorum remove-controller`, sent to the other nodes.
fn a_controller_leaves(java: &mut Java, at: &str) -> Result<(), Fault> {
    let described = ask(java, at, QUORUM, &["describe", "--replication"])?;
    let line = described.lines().find(|line| line.starts_with("1\t") || line.starts_with("1 "));
    let Some(directory) = line.and_then(|line| line.split_whitespace().nth(1)) else { return fail(described) };
    let leaves = ["remove-controller", "--controller-id", "1", "--controller-directory-id", directory];
    contains(&ask(java, at, QUORUM, &leaves)?, &["Removed"])?;
    let status = ask(java, at, QUORUM, &["describe", "--status"])?;
    let voters = status.lines().find(|line| line.starts_with("CurrentVoters:")).unwrap_or_default();
    ensure(!voters.contains("\"id\": 1,") && voters.contains("\"id\": 2"), || status.clone())
}
