//! Tests the machine-readable output of `thalweg storage dump --output json` on segments written by a node.

use super::commands::Cli;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::rig::ScenarioContext;
use serde_json::{Value, json};
use std::path::Path;

pub(super) fn as_json(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plan = scene.plan()?.configured();
    plan.format(scene, &[])?;
    let node = plan.start(scene)?;
    let cli = Cli::of(scene, &node)?;
    let lines = scene.path("lines.txt");
    std::fs::write(&lines, "a\tfirst\nb\tsecond\nc\tthird\n").during(lines.display())?;
    cli.text(&["topic", "create", "rides", "--partitions", "1"])?;
    cli.fed(&["produce", "rides", "--key-separator", "\\t"], &lines)?;
    cli.text(&["group", "reset-offsets", "billing", "--topic", "rides", "--to-latest", "--execute"])?;
    node.stop()?;
    of_a_topic(&dumped(&cli, &plan.data.join("rides-0"))?)?;
    of_committed_offsets(&dumped(&cli, &plan.data.join("__consumer_offsets-0"))?)
}

fn of_a_topic(lines: &[Value]) -> Result<(), Fault> {
    let fields = |record: &Value| json!([record["offset"], record["key"], record["value"]]);
    let records: Value = all(lines, "record").map(fields).collect();
    let wanted = json!([[0, "a", "first"], [1, "b", "second"], [2, "c", "third"]]);
    ensure(records == wanted, || format!("the records are {records}"))?;
    let sound = all(lines, "batch").filter(|batch| batch["crc_valid"] == true);
    let counted: i64 = sound.filter_map(|batch| batch["records"].as_i64()).sum();
    ensure(counted == 3, || format!("sound batches have {counted} records: {lines:?}"))
}

fn of_committed_offsets(lines: &[Value]) -> Result<(), Fault> {
    let commit = all(lines, "record").filter(|record| record["key"]["name"] == "OffsetCommit").last();
    let seen = commit.map(|record| json!([record["key"]["data"], record["value"]["data"]["offset"]]));
    let wanted = json!([{"group": "billing", "topic": "rides", "partition": 0}, 3]);
    ensure(seen == Some(wanted), || format!("no commit of offset 3 in {lines:?}"))
}

/// Dumps a partition's first segment and parses each line as JSON.
fn dumped(cli: &Cli, partition: &Path) -> Result<Vec<Value>, Fault> {
    let segment = partition.join("00000000000000000000.log").display().to_string();
    let text = cli.text(&["storage", "dump", "--records", "--output", "json", &segment])?;
    let parsed = |line: &str| serde_json::from_str(line).map_err(|error| Fault::Failed(format!("{error}: {line}")));
    text.lines().map(parsed).collect()
}

fn all<'l>(lines: &'l [Value], kind: &'l str) -> impl Iterator<Item = &'l Value> {
    lines.iter().filter_map(move |line| line.get(kind))
}
