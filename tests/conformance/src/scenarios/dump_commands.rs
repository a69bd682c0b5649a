//! Tests the machine-readable output of `thalweg storage dump --output json` on segments written by a node.

use super::cli_commands::Cli;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use serde_json::{Value, json};
use std::path::Path;

pub(super) fn dump_outputs_json(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context.launch_config()?.with_config_file();
    plan.format_storage(context, &[])?;
    let node = plan.start(context)?;
    let cli = Cli::for_node(context, &node)?;
    let lines = context.path("lines.txt");
    std::fs::write(&lines, "a\tfirst\nb\tsecond\nc\tthird\n").context(lines.display())?;
    cli.run_for_stdout(&["topic", "create", "rides", "--partitions", "1"])?;
    cli.run_with_stdin(&["produce", "rides", "--key-separator", "\\t"], &lines)?;
    cli.run_for_stdout(&[
        "group",
        "reset-offsets",
        "billing",
        "--topic",
        "rides",
        "--to-latest",
        "--execute",
    ])?;
    node.stop()?;
    check_topic_dump(&dump_first_segment(&cli, &plan.data.join("rides-0"))?)?;
    check_offsets_dump(&dump_first_segment(
        &cli,
        &plan.data.join("__consumer_offsets-0"),
    )?)
}

fn check_topic_dump(lines: &[Value]) -> Result<(), TestError> {
    let fields = |record: &Value| json!([record["offset"], record["key"], record["value"]]);
    let records: Value = entries_of_kind(lines, "record").map(fields).collect();
    let expected = json!([[0, "a", "first"], [1, "b", "second"], [2, "c", "third"]]);
    ensure(records == expected, || {
        format!("unexpected records: {records}")
    })?;
    let valid = entries_of_kind(lines, "batch").filter(|batch| batch["crc_valid"] == true);
    let counted: i64 = valid.filter_map(|batch| batch["records"].as_i64()).sum();
    ensure(counted == 3, || {
        format!("the valid batches have {counted} records, expected 3: {lines:?}")
    })
}

fn check_offsets_dump(lines: &[Value]) -> Result<(), TestError> {
    let commit = entries_of_kind(lines, "record")
        .filter(|record| record["key"]["name"] == "OffsetCommit")
        .last();
    let seen =
        commit.map(|record| json!([record["key"]["data"], record["value"]["data"]["offset"]]));
    let expected = json!([{"group": "billing", "topic": "rides", "partition": 0}, 3]);
    ensure(seen == Some(expected), || {
        format!("no commit of offset 3 in {lines:?}")
    })
}

/// Dumps a partition's first segment and parses each line as JSON.
fn dump_first_segment(cli: &Cli, partition: &Path) -> Result<Vec<Value>, TestError> {
    let segment = partition
        .join("00000000000000000000.log")
        .display()
        .to_string();
    let text =
        cli.run_for_stdout(&["storage", "dump", "--records", "--output", "json", &segment])?;
    let parsed = |line: &str| {
        serde_json::from_str(line).map_err(|error| TestError::Failed(format!("{error}: {line}")))
    };
    text.lines().map(parsed).collect()
}

fn entries_of_kind<'l>(lines: &'l [Value], kind: &'l str) -> impl Iterator<Item = &'l Value> {
    lines.iter().filter_map(move |line| line.get(kind))
}
