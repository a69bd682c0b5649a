//! Tests `thalweg cluster` on three nodes with data: replica moves, a stopped node, and how the commands report them.

use super::cli_commands::{Cli, ensure_contains, thalweg_binary};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run_unchecked};
use serde_json::{Value, json};
use std::cell::RefCell;

const RECORD_COUNT: usize = 600;
const NODE_CONFIGS: [(&str, &str); 2] = [
    // Disable the consumer lag history. Its internal topic would have a replica on every node, so no node could be
    // drained of its replicas.
    ("thalweg.group.lag.history", "false"),
    // Use a long session timeout, so that no broker is fenced just because the test machine is busy. Reassignment plans
    // would skip a fenced broker.
    ("broker.session.timeout.ms", "60000"),
];

pub(super) fn commands_manage_cluster(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plans = format_nodes(context)?;
    let [first, second, third] = [
        plans[0].launch(context)?,
        plans[1].launch(context)?,
        plans[2].launch(context)?,
    ];
    let ready = |(plan, running): (&LaunchConfig, &ChildProcess)| {
        Ok(Cli {
            binary: thalweg_binary(context)?,
            address: plan.await_ready(running)?,
        })
    };
    let all: Vec<Cli> = plans
        .iter()
        .zip([&first, &second, &third])
        .map(ready)
        .collect::<Result<_, TestError>>()?;
    let cli = &all[0];
    let rides = create_filled_topic(context, &all, "rides", "1:2,1:2,1:2")?;
    let pair = create_filled_topic(context, &all, "pair", "2:3")?;
    check_replica_moves(&all).context("moves")?;
    create_filled_topic(context, &all, "stuck", "1:2")?;
    cli.run_for_stdout(&["cluster", "move", "pair", "--to", "2,3", "--execute"])?;
    await_replicas(&all, "pair", |replicas| replicas == [[2, 3]])?;

    third.stop()?;
    check_offline_node_reported(cli).context("without node 3")?;
    check_cancel_reassignment(&all[..2]).context("reassigning to node 3")?;
    second.stop()?;
    let third = plans[2].launch(context)?;
    plans[2].await_ready(&third)?;
    check_unclean_election(cli, &pair).context("without node 2")?;

    let second = plans[1].launch(context)?;
    let timeout = format!("--timeout={}", CLIENT_DEADLINE.as_secs() / 2);
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "health", "--wait", &timeout])?,
        &["healthy: 3 brokers"],
    )?;
    await_json(cli, &["cluster", "describe"], |report| {
        report["under_replicated"]["count"] == 0
    })?;
    check_topic_contents(cli, "rides", &rides)?;
    [first, second, third]
        .into_iter()
        .try_for_each(ChildProcess::kill)
}

fn format_nodes(context: &ScenarioContext<'_>) -> Result<Vec<LaunchConfig>, TestError> {
    let plan = |id: i32| {
        Ok(context
            .launch_config_for(BrokerKind::Thalweg)?
            .with_config("broker.rack", &format!("rack{id}")))
    };
    let plans = LaunchConfig::static_cluster((1..=3).map(plan).collect::<Result<_, TestError>>()?);
    let set = |plan: LaunchConfig| {
        NODE_CONFIGS
            .iter()
            .fold(plan, |plan, (key, value)| plan.with_config(key, value))
    };
    let plans: Vec<LaunchConfig> = plans.into_iter().map(set).collect();
    plans
        .iter()
        .try_for_each(|plan| plan.format_storage(context, &[]))?;
    Ok(plans)
}

/// Creates a topic and produces records to all its partitions. Returns the records as sorted lines of text.
fn create_filled_topic(
    context: &ScenarioContext<'_>,
    all: &[Cli],
    topic: &str,
    assignment: &str,
) -> Result<Vec<String>, TestError> {
    all[0].run_for_stdout(&["topic", "create", topic, "--replica-assignment", assignment])?;
    await_replicas(all, topic, |replicas| !replicas.is_empty())?;
    let lines: Vec<String> = (0..RECORD_COUNT)
        .map(|number| format!("{number:04}\tof {topic}"))
        .collect();
    let file = context.path("lines.txt");
    std::fs::write(&file, lines.join("\n") + "\n").context(file.display())?;
    all[0].run_with_stdin(&["produce", topic, "--key-separator", "\\t"], &file)?;
    Ok(lines)
}

fn check_topic_contents(cli: &Cli, topic: &str, lines: &[String]) -> Result<(), TestError> {
    let read = cli.run_for_stdout(&[
        "consume",
        topic,
        "--from",
        "earliest",
        "--count",
        &RECORD_COUNT.to_string(),
        "--print-key",
    ])?;
    let mut read: Vec<&str> = read.lines().collect();
    read.sort_unstable();
    ensure(read == lines, || {
        format!("{topic} has unexpected records: {read:?}")
    })
}

/// Runs `move`, `drain` and `balance`, and waits for each to complete.
fn check_replica_moves(all: &[Cli]) -> Result<(), TestError> {
    let cli = &all[0];
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "move", "rides", "-p", "0", "--to", "3,2"])?,
        &["TARGET REPLICAS", "copies"],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "moves"])?,
        &["no reassignments in progress"],
    )?;
    await_replicas(all, "rides", |replicas| replicas == [[1, 2]; 3])?;
    cli.run_for_stdout(&[
        "cluster",
        "move",
        "rides",
        "-p",
        "0",
        "--to",
        "3,2",
        "--execute",
    ])?;
    await_replicas(all, "rides", |replicas| {
        replicas == [[3, 2], [1, 2], [1, 2]]
    })?;
    cli.run_for_stdout(&["cluster", "drain", "1", "--execute"])?;
    await_replicas(all, "rides", |replicas| replicas == [[3, 2]; 3])?;

    let created = cli.run_for_stdout(&["topic", "create", "later", "--validate-only"])?;
    ensure_contains(&created, &["replication factor 2"])?;
    cli.run_for_stdout(&[
        "config",
        "set",
        "--broker",
        "1",
        "--unset",
        "cordoned.log.dirs",
    ])?;
    poll_until(
        CLIENT_DEADLINE,
        || "broker 1 is still cordoned".to_owned(),
        || {
            let created = cli.run_for_stdout(&["topic", "create", "later", "--validate-only"])?;
            Ok(created.contains("replication factor 3").then_some(()))
        },
    )?;

    let plan = cli.run_for_stdout(&["cluster", "balance", "--execute", "--output", "json"])?;
    let moves: Vec<Value> = plan
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let assigned = moves
        .iter()
        .filter(|one| ids_from_json(&one["to"]).contains(&1))
        .count();
    ensure(assigned >= 2, || {
        format!("node 1 does not get its share of eight replicas: {plan}")
    })?;
    for one in &moves {
        let (topic, partition) = (one["topic"].as_str().unwrap_or_default(), &one["partition"]);
        let is_moved = |replicas: &[Vec<i64>]| {
            (0..)
                .zip(replicas)
                .any(|(at, now)| *partition == at && *now == ids_from_json(&one["to"]))
        };
        await_replicas(all, topic, is_moved)?;
    }
    for resource in [["--topic", "rides"], ["--broker", "1"]] {
        poll_until(
            CLIENT_DEADLINE,
            || format!("{resource:?} is still throttled"),
            || {
                let configs = cli.run_for_stdout(&["config", "get", resource[0], resource[1]])?;
                Ok((!configs.contains("replication.throttled")).then_some(()))
            },
        )?;
    }
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "balance"])?,
        &["no reassignments are needed"],
    )
}

fn check_offline_node_reported(cli: &Cli) -> Result<(), TestError> {
    let reason = "is under-replicated: broker 3 is offline";
    let report = await_json(cli, &["cluster", "describe"], |report| {
        under_replicated_reason(report, "pair-0") == Some(reason)
    })?;
    let node = &report["nodes"][2];
    let seen = json!([node["id"], node["roles"], node["rack"], node["fenced"]]);
    ensure(
        seen == json!([3, ["broker", "controller"], "rack3", true]),
        || format!("unexpected state of node 3 in {report}"),
    )?;
    ensure(
        under_replicated_reason(&report, "stuck-0").is_none(),
        || format!("a fully replicated partition is listed in {report}"),
    )?;
    let text = cli.run_for_stdout(&["cluster", "describe"])?;
    ensure_contains(
        &text,
        &[
            "broker,controller",
            "rack3",
            "METADATA LAG",
            "active controller",
            "fenced",
            "pair-0",
        ],
    )?;
    let balance = run_unchecked(
        &mut cli.build_command(&["cluster", "balance", "--execute"]),
        CLIENT_DEADLINE,
    )?;
    ensure_contains(
        &balance.stderr,
        &["cannot execute the plan while broker 3 is offline"],
    )?;
    let health = run_unchecked(
        &mut cli.build_command(&["cluster", "health"]),
        CLIENT_DEADLINE,
    )?;
    ensure(health.status.code() == Some(1), || {
        format!("`cluster health` exited with {}", health.status)
    })?;
    ensure_contains(&health.stdout_text(), &["broker 3", "pair-0"])
}

/// Cancels a reassignment to a stopped node, which would never complete.
fn check_cancel_reassignment(running: &[Cli]) -> Result<(), TestError> {
    let cli = &running[0];
    cli.run_for_stdout(&["cluster", "move", "stuck", "--to", "1,3", "--execute"])?;
    let report = await_json(cli, &["cluster", "moves"], |report| {
        report["topic"] == "stuck"
    })?;
    ensure(
        ids_from_json(&report["adding"]) == [3] && ids_from_json(&report["removing"]) == [2],
        || format!("unexpected reassignment: {report}"),
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "moves", "--cancel"])?,
        &["canceled 1 reassignments"],
    )?;
    await_replicas(running, "stuck", |replicas| replicas == [[1, 2]])?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "moves"])?,
        &["no reassignments in progress"],
    )
}

/// Checks that node 3, which is out of sync, only becomes leader through an explicit unclean election.
///
/// Before calling this, arrange for node 2 to have been the last ISR member and for node 3 to have just restarted.
fn check_unclean_election(cli: &Cli, lines: &[String]) -> Result<(), TestError> {
    let has_reason = |report: &Value, start: &str| {
        under_replicated_reason(report, "pair-0").is_some_and(|reason| reason.starts_with(start))
    };
    let can_be_elected = |report: &Value| {
        has_reason(report, "has no leader") && report["nodes"][2]["fenced"] == false
    };
    await_json(cli, &["cluster", "describe"], can_be_elected)?;
    cli.run_for_stdout(&["cluster", "elect", "--topic", "pair", "--unclean"])?;
    await_json(cli, &["cluster", "describe"], |report| {
        has_reason(report, "is under-replicated: broker 2")
    })?;
    check_topic_contents(cli, "pair", lines)
}

/// Returns the reason that `cluster describe` gives for an under-replicated partition.
fn under_replicated_reason<'t>(report: &'t Value, partition: &str) -> Option<&'t str> {
    let listed = report["under_replicated"]["partitions"].as_array()?;
    listed.iter().find(|one| one["partition"] == partition)?["reason"].as_str()
}

fn ids_from_json(list: &Value) -> Vec<i64> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_i64)
        .collect()
}

/// Waits until every node reports the expected replicas for a topic's partitions, all in sync.
fn await_replicas(
    nodes: &[Cli],
    topic: &str,
    predicate: impl Fn(&[Vec<i64>]) -> bool,
) -> Result<(), TestError> {
    let is_settled = |report: &Value| {
        let partitions = || report["partitions"].as_array().into_iter().flatten();
        let replicas: Vec<Vec<i64>> = partitions()
            .map(|one| ids_from_json(&one["replicas"]))
            .collect();
        predicate(&replicas)
            && partitions().all(|one| {
                ids_from_json(&one["isr"]).len() == ids_from_json(&one["replicas"]).len()
            })
    };
    nodes
        .iter()
        .try_for_each(|cli| await_json(cli, &["topic", "describe", topic], is_settled).map(drop))
}

/// Repeats a command until it succeeds and its JSON output satisfies `predicate`.
fn await_json(
    cli: &Cli,
    words: &[&str],
    predicate: impl Fn(&Value) -> bool,
) -> Result<Value, TestError> {
    let last = RefCell::new(String::new());
    let poll = || {
        let output = run_unchecked(
            cli.build_command(words).args(["--output", "json"]),
            CLIENT_DEADLINE,
        )?;
        last.replace(output.stdout_text() + &output.stderr);
        Ok(serde_json::from_slice(&output.stdout)
            .ok()
            .filter(|report| output.status.success() && predicate(report)))
    };
    poll_until(
        CLIENT_DEADLINE,
        || format!("thalweg {} still says {}", words.join(" "), last.borrow()),
        poll,
    )
}
