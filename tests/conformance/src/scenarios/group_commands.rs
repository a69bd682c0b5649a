//! Tests `thalweg group` against Kafka and Thalweg.

use super::cli_commands::{Cli, ensure_contains};
use crate::members::{Member, PartitionEndOffsets, has_committed_to_end, java_variant};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::wire;

/// The number of records in each group's topic. The topic has the same name as the group. Record `i` has timestamp
/// `1700000000000 + 10 * i` and is at offset `i / 2` of partition `i % 2`.
const RECORD_COUNT: &str = "1000";

/// Lists, describes, resets and deletes groups on the given broker.
pub(super) fn check_group_commands(
    context: &ScenarioContext<'_>,
    cli: &Cli,
    kind: BrokerKind,
) -> Result<(), TestError> {
    let at = cli.address.as_str();
    cli.expect_failure(&["group", "describe", "absent"])?;
    let versions = wire::api_versions(&mut wire::connect(at)?)?;
    let mut flavours = vec![("java-range", "classic")];
    flavours.extend(
        versions
            .iter()
            .any(|row| row.0 == 68)
            .then_some(("java-consumer", "consumer")),
    );
    for (name, group_type) in flavours {
        context.with_shared_jvm(|java| {
            java.run_java_client_command(&["create", at, name, "2", "1"])?;
            java.run_java_client_command(&["produce-rich", at, name, "2", RECORD_COUNT, "gzip"])
        })?;
        check_active_group(context, cli, name, group_type).context(name)?;
        let reason = cli.run_for_stdout(&["group", "describe", name, "--why"])?;
        match kind {
            BrokerKind::Thalweg => {
                let moved = format!("{name} 0-1: nobody -> ");
                ensure_contains(
                    &reason,
                    &["joined as a new member", &moved, "-> nobody", "took "],
                )
            }
            BrokerKind::Kafka => ensure_contains(&reason, &["keeps no rebalance history"]),
        }?;
        check_offset_resets(context, cli, name).context(name)?;
        cli.run_for_stdout(&["group", "delete", name])?;
        cli.expect_failure(&["group", "delete", name])?;
        ensure_contains(
            &cli.run_for_stdout(&["group", "delete", name, "--if-exists"])?,
            &[&format!("group {name} does not exist")],
        )?;
    }
    Ok(())
}

/// With an active member, checks that its assignment is shown and that the group cannot be reset or deleted.
fn check_active_group(
    context: &ScenarioContext<'_>,
    cli: &Cli,
    group: &'static str,
    group_type: &str,
) -> Result<(), TestError> {
    let member = Member::start(
        context,
        &java_variant(group),
        (&cli.address, group, group),
        1,
        &[],
    )?;
    let ends: PartitionEndOffsets = [(0, 500), (1, 500)].into();
    member.wait_until(context, "a commit of the end offsets", |lines| {
        has_committed_to_end(lines, &ends).then_some(())
    })?;
    let listed = cli.run_for_stdout(&["group", "list", "--state", "stable", "--output", "json"])?;
    ensure_contains(
        &listed,
        &[
            &format!(
                "\"group\":\"{group}\",\"type\":\"{}",
                listed_type(&listed, group_type)
            ),
            "Stable",
            "\"members\":1,\"lag\":0,",
        ],
    )?;
    ensure(
        !cli.run_for_stdout(&["group", "list", "--state", "empty"])?
            .contains(group),
        || "a group with a member is listed as empty".to_owned(),
    )?;
    let described = cli.run_for_stdout(&["group", "describe", group, "--output", "json"])?;
    let client = format!("\"client\":\"{group}-1\"");
    let partitions = format!("\"partitions\":{{\"{group}\":[0,1]}}");
    let expected = [
        client.as_str(),
        &partitions,
        "\"state\":\"Stable\"",
        "\"lag\":0,\"lag_seconds\":0.0",
    ];
    ensure_contains(&described, &expected)?;
    ensure_contains(&described, &[&format!("\"type\":\"{group_type}\"")])?;
    cli.expect_failure(&[
        "group",
        "reset-offsets",
        group,
        "--all-topics",
        "--to-earliest",
        "--execute",
    ])?;
    cli.expect_failure(&["group", "delete", group])?;
    member.leave(context)
}

/// Returns `group_type` with the capitalization that the command output `listed` uses. Kafka capitalizes the type
/// (`Classic`); either form is accepted from Thalweg.
fn listed_type(listed: &str, group_type: &str) -> String {
    let capital = group_type[..1].to_uppercase() + &group_type[1..];
    if listed.contains(&format!("\"{capital}\"")) {
        capital
    } else {
        group_type.to_owned()
    }
}

/// Checks, on a group that has no members, that offsets are reset as requested and that the reported lag matches the
/// unread records.
fn check_offset_resets(
    context: &ScenarioContext<'_>,
    cli: &Cli,
    group: &str,
) -> Result<(), TestError> {
    let reset = |strategy: &[&str]| {
        cli.run_for_stdout(
            &[
                &["group", "reset-offsets", group, "--output", "json"],
                strategy,
            ]
            .concat(),
        )
    };
    let row = |from: u32, to: u32| {
        format!("\"topic\":\"{group}\",\"partition\":0,\"from\":{from},\"to\":{to}")
    };
    let first = format!("{group}:0");
    let dry = reset(&["--topic", &first, "--to-earliest"])?;
    ensure_contains(&dry, &[&row(500, 0), "\"executed\":false"])?;
    // The dry run changed nothing, so the offset is still 500.
    for (strategy, from, to) in [
        (&["--to-offset", "99999"][..], 500, 500),
        (&["--shift-by", "-40"], 500, 460),
        (&["--to-earliest"], 460, 0),
        (&["--to-latest"], 0, 500),
        (&["--by-duration", "P0D"], 500, 500),
        (&["--to-datetime", "@1700000002000"], 500, 100),
    ] {
        let done = reset(&[&["--topic", &first, "--execute"], strategy].concat())?;
        ensure_contains(&done, &[&row(from, to), "\"executed\":true"])
            .context(strategy.join(" "))?;
    }
    let described = cli.run_for_stdout(&["group", "describe", group, "--output", "json"])?;
    let next = "\"lag\":400,\"lag_seconds\":";
    ensure_contains(
        &described,
        &[
            next,
            "\"next\":{\"offset\":100,\"timestamp_ms\":1700000002000}",
            "\"deleted_unread\":0",
        ],
    )?;
    // Check that no time lag is reported if the group's unread records have already been deleted.
    let offsets_file = context.path("cut-group.json");
    let json = format!(
        r#"{{"partitions": [{{"topic": "{group}", "partition": 0, "offset": 250}}], "version": 1}}"#
    );
    std::fs::write(&offsets_file, json).context(offsets_file.display())?;
    let offsets_file = offsets_file.display().to_string();
    context.with_shared_jvm(|java| {
        java.run_tool(
            "DeleteRecordsCommand",
            &[
                "--bootstrap-server",
                &cli.address,
                "--offset-json-file",
                &offsets_file,
            ],
        )
    })?;
    let described = cli.run_for_stdout(&["group", "describe", group, "--output", "json"])?;
    ensure_contains(
        &described,
        &["\"lag\":250,", "\"next\":null,\"deleted_unread\":150"],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["group", "describe", group])?,
        &["the next 150 records were deleted before being read"],
    )
}
