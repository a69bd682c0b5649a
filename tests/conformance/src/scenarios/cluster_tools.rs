//! Runs Apache Kafka's cluster tools against three nodes while controllers join and leave the quorum.

use super::admin::{ensure_contains, run_admin_tool};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::java::JvmProcess;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until};

const QUORUM_TOOL: &str = "MetadataQuorumCommand";
const REASSIGN_TOOL: &str = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand";
/// The feature levels of a freshly formatted Apache Kafka 4.4.0 with a dynamic quorum. `4.4-IV2` is level 33.
const DEFAULT_FEATURE_LEVELS: [(&str, &str); 7] = [
    ("metadata.version", "4.4-IV2"),
    ("transaction.version", "2"),
    ("group.version", "1"),
    ("share.version", "2"),
    ("streams.version", "1"),
    ("eligible.leader.replicas.version", "1"),
    ("kraft.version", "1"),
];

pub(super) fn kafka_tools_manage_cluster(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plans: Result<Vec<LaunchConfig>, TestError> = (0..3)
        .map(|_| {
            Ok(context
                .launch_config_for(BrokerKind::Thalweg)?
                .with_config("auto.leader.rebalance.enable", "false"))
        })
        .collect();
    let plans = LaunchConfig::dynamic_cluster(plans?);
    for (at, plan) in plans.iter().enumerate() {
        plan.format_storage(
            context,
            &[if at == 0 {
                "--standalone"
            } else {
                "--no-initial-controllers"
            }],
        )?;
    }
    let running: Result<Vec<ChildProcess>, TestError> =
        plans.iter().map(|plan| plan.launch(context)).collect();
    let mut running = running?;
    let addresses: Result<Vec<String>, TestError> = plans
        .iter()
        .zip(&running)
        .map(|(plan, running)| plan.await_ready(running))
        .collect();
    let all = addresses?.join(",");
    context.with_shared_jvm(|java| {
        controllers_join(java, &all, &plans[1..])?;
        check_feature_downgrade_upgrade(java, &all)?;
        check_bootstrap_controller(java, &plans)?;
        check_reassignment(context, java, &all)?;
        check_cancel_throttled_move(context, java, &all)
    })?;
    let others = plans[1..]
        .iter()
        .map(|plan| format!("127.0.0.1:{}", plan.port))
        .collect::<Vec<_>>()
        .join(",");
    context.with_shared_jvm(|java| check_remove_controller(java, &others))?;
    running.remove(0).kill()?;
    context.with_shared_jvm(|java| {
        let unregister = ["unregister", "--bootstrap-server", &others, "--id", "1"];
        ensure_contains(
            &java.run_tool("ClusterTool", &unregister)?,
            &["Broker 1 is no longer registered."],
        )
    })?;
    running.into_iter().try_for_each(ChildProcess::kill)
}

/// Adds controllers to the quorum with `kafka-metadata-quorum add-controller`. The tool reads each new controller's
/// identity from that controller's files.
fn controllers_join(
    java: &mut JvmProcess,
    at: &str,
    joining: &[LaunchConfig],
) -> Result<(), TestError> {
    for plan in joining {
        let config = plan.config.display().to_string();
        let added = run_admin_tool(
            java,
            at,
            QUORUM_TOOL,
            &["--command-config", &config, "add-controller"],
        )?;
        ensure_contains(&added, &["Added controller"])?;
    }
    let described = run_admin_tool(java, at, QUORUM_TOOL, &["describe", "--replication"])?;
    let roles = |role: &str| described.lines().filter(|line| line.contains(role)).count();
    ensure(
        (roles("Leader"), roles("Follower"), roles("Observer")) == (1, 2, 0),
        || described.clone(),
    )?;
    let raised = run_admin_tool(java, at, "FeatureCommand", &["describe"])?;
    DEFAULT_FEATURE_LEVELS
        .iter()
        .try_for_each(|(feature, level)| {
            let finalized = format!("FinalizedVersionLevel: {level}");
            ensure(
                raised
                    .lines()
                    .any(|line| line.contains(feature) && line.contains(&finalized)),
                || raised.clone(),
            )
        })
}

/// Checks that the tools can bootstrap from any controller, whether or not it is the active one (KIP-919).
fn check_bootstrap_controller(
    java: &mut JvmProcess,
    plans: &[LaunchConfig],
) -> Result<(), TestError> {
    for plan in plans {
        let at = format!("127.0.0.1:{}", plan.controller_port);
        let at = ["--bootstrap-controller", &at];
        ensure_contains(
            &java.run_tool(QUORUM_TOOL, &[&at[..], &["describe", "--status"]].concat())?,
            &["LeaderId:", "\"id\": 3"],
        )?;
        ensure_contains(
            &java.run_tool("FeatureCommand", &[&at[..], &["describe"]].concat())?,
            &["kraft.version"],
        )?;
        ensure_contains(
            &java.run_tool("ClusterTool", &[&["list-endpoints"], &at[..]].concat())?,
            &[&plan.controller_port.to_string()],
        )?;
    }
    Ok(())
}

/// Downgrades and upgrades a feature with `kafka-features`.
fn check_feature_downgrade_upgrade(java: &mut JvmProcess, all: &str) -> Result<(), TestError> {
    for (verb, level) in [("downgrade", 0), ("upgrade", 1)] {
        let changed = run_admin_tool(
            java,
            all,
            "FeatureCommand",
            &[verb, "--feature", &format!("streams.version={level}")],
        )?;
        ensure_contains(
            &changed,
            &[&format!("streams.version was {verb}d to {level}")],
        )?;
        let finalized = format!("FinalizedVersionLevel: {level}");
        let is_changed = |line: &str| line.contains("streams.version") && line.contains(&finalized);
        let described = || {
            Ok(run_admin_tool(java, all, "FeatureCommand", &["describe"])?
                .lines()
                .any(is_changed)
                .then_some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("streams.version is not at {level}"),
            described,
        )?;
    }
    Ok(())
}

/// Tests `kafka-reassign-partitions`, `kafka-leader-election` and `kafka-log-dirs`.
fn check_reassignment(
    context: &ScenarioContext<'_>,
    java: &mut JvmProcess,
    at: &str,
) -> Result<(), TestError> {
    run_admin_tool(
        java,
        at,
        "TopicCommand",
        &[
            "--create",
            "--topic",
            "rides",
            "--replica-assignment",
            "1:2,2:1",
        ],
    )?;
    java.run_java_client_command(&["produce-rich", at, "rides", "2", "200", "none"])?;
    let moves = context.path("moves.json");
    let text = r#"{"version":1,"partitions":[{"topic":"rides","partition":0,"replicas":[3,2]},{"topic":"rides","partition":1,"replicas":[3,2]}]}"#;
    std::fs::write(&moves, text).context(moves.display())?;
    let moves = moves.display().to_string();
    let started = run_admin_tool(
        java,
        at,
        REASSIGN_TOOL,
        &["--reassignment-json-file", &moves, "--execute"],
    )?;
    ensure_contains(
        &started,
        &["Successfully started partition reassignments for rides-0,rides-1"],
    )?;
    poll_until(
        CLIENT_DEADLINE,
        || "the replicas have not moved".to_owned(),
        || {
            let output = run_admin_tool(
                java,
                at,
                REASSIGN_TOOL,
                &["--reassignment-json-file", &moves, "--verify"],
            )?;
            Ok((output.matches("is completed.").count() == 2).then_some(()))
        },
    )?;
    // Node 2 kept its replica of rides-1, so it is still that partition's leader.
    let elected = run_admin_tool(
        java,
        at,
        "LeaderElectionCommand",
        &["--election-type", "preferred", "--all-topic-partitions"],
    )?;
    ensure_contains(
        &elected,
        &[
            "Successfully completed leader election (PREFERRED)",
            "rides-1",
        ],
    )?;
    let leads_both = || {
        let described = run_admin_tool(
            java,
            at,
            "TopicCommand",
            &["--describe", "--topic", "rides"],
        )?;
        Ok((described.matches("Leader: 3\tReplicas: 3,2").count() == 2).then_some(()))
    };
    poll_until(
        CLIENT_DEADLINE,
        || "node 3 does not lead both partitions".to_owned(),
        leads_both,
    )?;
    let dirs = run_admin_tool(
        java,
        at,
        "LogDirsCommand",
        &[
            "--describe",
            "--broker-list",
            "1,2,3",
            "--topic-list",
            "rides",
        ],
    )?;
    ensure(dirs.matches("\"partition\":\"rides-").count() == 4, || {
        dirs.clone()
    })
}

/// Uses `kafka-reassign-partitions` to generate a reassignment, start it with a throttle too low to finish, and cancel
/// it.
fn check_cancel_throttled_move(
    context: &ScenarioContext<'_>,
    java: &mut JvmProcess,
    at: &str,
) -> Result<(), TestError> {
    let create = ["--create", "--topic", "slow", "--replica-assignment", "1"];
    run_admin_tool(java, at, "TopicCommand", &create)?;
    let load = [
        "--topic",
        "slow",
        "--num-records",
        "40",
        "--record-size",
        "100000",
        "--throughput",
        "-1",
    ];
    run_admin_tool(java, at, "ProducerPerformance", &load)?;
    let (topics, moves) = (context.path("topics.json"), context.path("slow-move.json"));
    std::fs::write(&topics, r#"{"version":1,"topics":[{"topic":"slow"}]}"#)
        .context(topics.display())?;
    let generate = [
        "--generate",
        "--topics-to-move-json-file",
        &topics.display().to_string(),
        "--broker-list",
        "2",
    ];
    let proposed = run_admin_tool(java, at, REASSIGN_TOOL, &generate)?;
    let Some(plan) = proposed.lines().rfind(|line| line.starts_with('{')) else {
        return fail(proposed);
    };
    std::fs::write(&moves, plan).context(moves.display())?;
    let moves = moves.display().to_string();
    run_admin_tool(
        java,
        at,
        REASSIGN_TOOL,
        &[
            "--reassignment-json-file",
            &moves,
            "--execute",
            "--throttle",
            "1000",
        ],
    )?;
    ensure_contains(
        &run_admin_tool(java, at, REASSIGN_TOOL, &["--list"])?,
        &["slow-0", "adding: 2"],
    )?;
    let cancelled = run_admin_tool(
        java,
        at,
        REASSIGN_TOOL,
        &["--reassignment-json-file", &moves, "--cancel"],
    )?;
    ensure_contains(
        &cancelled,
        &[
            "Successfully cancelled partition reassignment for: slow-0",
            "Clearing topic-level throttles",
        ],
    )?;
    ensure_contains(
        &run_admin_tool(java, at, REASSIGN_TOOL, &["--list"])?,
        &["No partition reassignments found."],
    )
}

/// Removes controller 1 from the quorum by running `kafka-metadata-quorum remove-controller` against the other nodes.
fn check_remove_controller(java: &mut JvmProcess, at: &str) -> Result<(), TestError> {
    let described = run_admin_tool(java, at, QUORUM_TOOL, &["describe", "--replication"])?;
    let line = described
        .lines()
        .find(|line| line.starts_with("1\t") || line.starts_with("1 "));
    let Some(directory) = line.and_then(|line| line.split_whitespace().nth(1)) else {
        return fail(described);
    };
    let leaves = [
        "remove-controller",
        "--controller-id",
        "1",
        "--controller-directory-id",
        directory,
    ];
    ensure_contains(
        &run_admin_tool(java, at, QUORUM_TOOL, &leaves)?,
        &["Removed"],
    )?;
    let status = run_admin_tool(java, at, QUORUM_TOOL, &["describe", "--status"])?;
    let voters = status
        .lines()
        .find(|line| line.starts_with("CurrentVoters:"))
        .unwrap_or_default();
    ensure(
        !voters.contains("\"id\": 1,") && voters.contains("\"id\": 2"),
        || status.clone(),
    )
}
