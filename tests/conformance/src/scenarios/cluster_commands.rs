//! Tests `thalweg cluster` on three nodes with data: replica moves, a stopped node, and how the commands report them.

use super::commands::{Cli, contains, program};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::{Kind, Plan};
use conformance::process::{CLIENT_DEADLINE, Running, run_any, until};
use conformance::rig::ScenarioContext;
use serde_json::{Value, json};
use std::cell::RefCell;

const RECORDS: usize = 600;
const SETTINGS: [(&str, &str); 2] = [
    // The lag history topic has a replica on every node, so no node could be drained.
    ("thalweg.group.lag.history", "false"),
    // Reassignment plans skip fenced brokers, so a busy machine must not cause fencing.
    ("broker.session.timeout.ms", "60000"),
];

pub(super) fn work(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plans = formatted(scene)?;
    let [first, second, third] = [plans[0].launch(scene)?, plans[1].launch(scene)?, plans[2].launch(scene)?];
    let ready =
        |(plan, running): (&Plan, &Running)| Ok(Cli { program: program(scene)?, address: plan.await_ready(running)? });
    let all: Vec<Cli> = plans.iter().zip([&first, &second, &third]).map(ready).collect::<Result<_, Fault>>()?;
    let cli = &all[0];
    let rides = filled(scene, &all, "rides", "1:2,1:2,1:2")?;
    let pair = filled(scene, &all, "pair", "2:3")?;
    replicas_move(&all).during("moves")?;
    filled(scene, &all, "stuck", "1:2")?;
    cli.text(&["cluster", "move", "pair", "--to", "2,3", "--execute"])?;
    await_replicas(&all, "pair", |replicas| replicas == [[2, 3]])?;

    stop(third)?;
    the_missing_node_is_named(cli).during("without node 3")?;
    a_move_is_taken_back(&all[..2]).during("a move to node 3")?;
    stop(second)?;
    let third = plans[2].launch(scene)?;
    plans[2].await_ready(&third)?;
    a_replica_out_of_sync_leads(cli, &pair).during("without node 2")?;

    let second = plans[1].launch(scene)?;
    await_json(cli, &["cluster", "health"], |told| told["healthy"] == true && told["brokers"] == 3)?;
    await_json(cli, &["cluster", "describe"], |told| told["under_replicated"]["count"] == 0)?;
    holds(cli, "rides", &rides)?;
    [first, second, third].into_iter().try_for_each(Running::kill)
}

fn formatted(scene: &ScenarioContext<'_>) -> Result<Vec<Plan>, Fault> {
    let plan = |id: i32| Ok(scene.plan_of(Kind::Thalweg)?.with("broker.rack", &format!("rack{id}")));
    let plans = Plan::together((1..=3).map(plan).collect::<Result<_, Fault>>()?);
    let set = |plan: Plan| SETTINGS.iter().fold(plan, |plan, (key, value)| plan.with(key, value));
    let plans: Vec<Plan> = plans.into_iter().map(set).collect();
    plans.iter().try_for_each(|plan| plan.format(scene, &[]))?;
    Ok(plans)
}

fn stop(node: Running) -> Result<(), Fault> {
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("SIGTERM ended a node with {status}"))
}

/// Creates a topic with records in all partitions, and returns their lines, sorted.
fn filled(scene: &ScenarioContext<'_>, all: &[Cli], topic: &str, assignment: &str) -> Result<Vec<String>, Fault> {
    all[0].text(&["topic", "create", topic, "--replica-assignment", assignment])?;
    await_replicas(all, topic, |replicas| !replicas.is_empty())?;
    let lines: Vec<String> = (0..RECORDS).map(|number| format!("{number:04}\tof {topic}")).collect();
    let file = scene.path("lines.txt");
    std::fs::write(&file, lines.join("\n") + "\n").during(file.display())?;
    all[0].fed(&["produce", topic, "--key-separator", "\\t"], &file)?;
    Ok(lines)
}

fn holds(cli: &Cli, topic: &str, lines: &[String]) -> Result<(), Fault> {
    let read = cli.text(&["consume", topic, "--from", "earliest", "--count", &RECORDS.to_string(), "--print-key"])?;
    let mut read: Vec<&str> = read.lines().collect();
    read.sort_unstable();
    ensure(read == lines, || format!("{topic} has other records: {read:?}"))
}

/// Runs `move`, `drain` and `balance`, and waits for each to complete.
fn replicas_move(all: &[Cli]) -> Result<(), Fault> {
    let cli = &all[0];
    contains(&cli.text(&["cluster", "move", "rides", "-p", "0", "--to", "3,2"])?, &["WILL BE", "copies"])?;
    contains(&cli.text(&["cluster", "moves"])?, &["nothing is being moved"])?;
    await_replicas(all, "rides", |replicas| replicas == [[1, 2]; 3])?;
    cli.text(&["cluster", "move", "rides", "-p", "0", "--to", "3,2", "--execute"])?;
    await_replicas(all, "rides", |replicas| replicas == [[3, 2], [1, 2], [1, 2]])?;
    cli.text(&["cluster", "drain", "1", "--execute"])?;
    await_replicas(all, "rides", |replicas| replicas == [[3, 2]; 3])?;

    let plan = cli.text(&["cluster", "balance", "--execute", "--output", "json"])?;
    let moves: Vec<Value> = plan.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let given = moves.iter().filter(|one| ids(&one["to"]).contains(&1)).count();
    ensure(given >= 2, || format!("node 1 does not get its share of eight replicas: {plan}"))?;
    for one in &moves {
        let (topic, partition) = (one["topic"].as_str().unwrap_or_default(), &one["partition"]);
        let is_moved =
            |replicas: &[Vec<i64>]| (0..).zip(replicas).any(|(at, now)| *partition == at && *now == ids(&one["to"]));
        await_replicas(all, topic, is_moved)?;
    }
    contains(&cli.text(&["cluster", "balance"])?, &["nothing has to move"])
}

fn the_missing_node_is_named(cli: &Cli) -> Result<(), Fault> {
    let why = "lacks a replica in sync: broker 3 does not serve";
    let told = await_json(cli, &["cluster", "describe"], |told| why_of(told, "pair-0") == Some(why))?;
    let node = &told["nodes"][2];
    let seen = json!([node["id"], node["roles"], node["rack"], node["fenced"]]);
    ensure(seen == json!([3, ["broker", "controller"], "rack3", true]), || format!("node 3 in {told}"))?;
    ensure(why_of(&told, "stuck-0").is_none(), || format!("a partition that lacks nothing is in {told}"))?;
    let text = cli.text(&["cluster", "describe"])?;
    contains(&text, &["broker,controller", "rack3", "METADATA LAG", "active controller", "fenced", "pair-0"])?;
    let health = run_any(&mut cli.command(&["cluster", "health"]), CLIENT_DEADLINE)?;
    ensure(health.status.code() == Some(1), || format!("health ends with {}", health.status))?;
    contains(&health.text(), &["broker 3", "pair-0"])
}

/// Cancels a reassignment to a stopped node, which would never complete.
fn a_move_is_taken_back(running: &[Cli]) -> Result<(), Fault> {
    let cli = &running[0];
    cli.text(&["cluster", "move", "stuck", "--to", "1,3", "--execute"])?;
    let told = await_json(cli, &["cluster", "moves"], |told| told["topic"] == "stuck")?;
    ensure(ids(&told["adding"]) == [3] && ids(&told["removing"]) == [2], || format!("the move is {told}"))?;
    contains(&cli.text(&["cluster", "moves", "--cancel"])?, &["1 moves are cancelled"])?;
    await_replicas(running, "stuck", |replicas| replicas == [[1, 2]])?;
    contains(&cli.text(&["cluster", "moves"])?, &["nothing is being moved"])
}

/// Node 2 was the last ISR member and node 3 has restarted. Node 3 must become leader only through an explicit unclean
/// election.
fn a_replica_out_of_sync_leads(cli: &Cli, lines: &[String]) -> Result<(), Fault> {
    let says = |told: &Value, start: &str| why_of(told, "pair-0").is_some_and(|why| why.starts_with(start));
    let can_be_elected = |told: &Value| says(told, "has no leader") && told["nodes"][2]["fenced"] == false;
    await_json(cli, &["cluster", "describe"], can_be_elected)?;
    cli.text(&["cluster", "elect", "--topic", "pair", "--unclean"])?;
    await_json(cli, &["cluster", "describe"], |told| says(told, "lacks a replica in sync: broker 2"))?;
    holds(cli, "pair", lines)
}

/// Returns the reason that `cluster describe` gives for an under-replicated partition.
fn why_of<'t>(told: &'t Value, partition: &str) -> Option<&'t str> {
    let listed = told["under_replicated"]["partitions"].as_array()?;
    listed.iter().find(|one| one["partition"] == partition)?["why"].as_str()
}

fn ids(list: &Value) -> Vec<i64> {
    list.as_array().into_iter().flatten().filter_map(Value::as_i64).collect()
}

/// Waits until every node reports the expected replicas for a topic's partitions, all in sync.
fn await_replicas(nodes: &[Cli], topic: &str, wanted: impl Fn(&[Vec<i64>]) -> bool) -> Result<(), Fault> {
    let is_settled = |told: &Value| {
        let partitions = || told["partitions"].as_array().into_iter().flatten();
        let replicas: Vec<Vec<i64>> = partitions().map(|one| ids(&one["replicas"])).collect();
        wanted(&replicas) && partitions().all(|one| ids(&one["isr"]).len() == ids(&one["replicas"]).len())
    };
    nodes.iter().try_for_each(|cli| await_json(cli, &["topic", "describe", topic], is_settled).map(drop))
}

/// Repeats a command until it succeeds and its JSON output satisfies `wanted`.
fn await_json(cli: &Cli, words: &[&str], wanted: impl Fn(&Value) -> bool) -> Result<Value, Fault> {
    let last = RefCell::new(String::new());
    let look = || {
        let said = run_any(cli.command(words).args(["--output", "json"]), CLIENT_DEADLINE)?;
        last.replace(said.text() + &said.stderr);
        Ok(serde_json::from_slice(&said.stdout).ok().filter(|told| said.status.success() && wanted(told)))
    };
    until(CLIENT_DEADLINE, || format!("thalweg {} still says {}", words.join(" "), last.borrow()), look)
}
