//! The procedure "The only log is damaged" of `docs/book/recovery.md`.

use super::cli_commands::Cli;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};

pub(super) fn salvaged_log_is_served(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context.launch_config()?.with_config_file();
    plan.format_storage(context, &[])?;
    let node = plan.start(context)?;
    let cli = Cli::for_node(context, &node)?;

    // The time index of this size has room for one batch, so each record gets a segment.
    let one_batch_per_segment = "segment.index.bytes=12";
    cli.run_for_stdout(&[
        "topic",
        "create",
        "rides",
        "--partitions",
        "1",
        "--config",
        one_batch_per_segment,
    ])?;
    for value in ["a", "b", "c", "d", "e"] {
        produce(context, &cli, value)?;
    }
    node.stop()?;

    let segment = |base: u32| plan.data.join(format!("rides-0/{base:020}.log"));
    std::fs::remove_file(segment(1)).context("the second segment")?;
    std::fs::write(segment(4), "torn").context("the active segment")?;

    let config = plan.config.display().to_string();
    let salvage =
        |option| cli.run_for_stdout(&["storage", "salvage", option, "-c", &config, "rides-0"]);
    let planned = salvage("--dry-run")?;
    ensure(
        planned.contains("offsets 1 to 1 are lost\noffsets 4 to 4 are lost")
            && !segment(1).exists(),
        || format!("unexpected dry run: {planned}"),
    )?;
    salvage("--yes")?;

    let node = plan.start(context)?;
    produce(context, &Cli::for_node(context, &node)?, "f")?;
    node.stop()?;

    check_records(context, &plan)?;
    check_records(context, &plan.for_broker_kind(BrokerKind::Kafka))
}

fn produce(context: &ScenarioContext<'_>, cli: &Cli, value: &str) -> Result<(), TestError> {
    let line = context.path("line.txt");
    std::fs::write(&line, format!("{value}\n")).context(line.display())?;

    cli.run_with_stdin(&["produce", "rides"], &line).map(drop)
}

fn check_records(context: &ScenarioContext<'_>, plan: &LaunchConfig) -> Result<(), TestError> {
    let node = plan.start(context)?;
    let consume = ["consume", "rides", "--output", "json"];
    let output = Cli::for_node(context, &node)?.run_for_stdout(&consume)?;

    let mut offsets = Vec::new();
    for line in output.lines() {
        let record: serde_json::Value = serde_json::from_str(line)
            .map_err(|error| TestError::Failed(format!("{line}: {error}")))?;
        offsets.extend(record["offset"].as_i64());
    }
    ensure(offsets == [0, 2, 3, 5], || {
        format!("unexpected records: {output}")
    })?;

    node.stop()
}
