//! Data directory compatibility: Kafka starts on a directory that Thalweg shut down cleanly and serves the same data,
//! and vice versa. Each broker formats its directory with its own defaults.

use super::admin::GROUPS_TOOL;
use super::disk;
use crate::clients::CODECS;
use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::java::JvmProcess;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, poll_until};
use conformance::wire;

/// Verifies all records, and returns the state that both brokers must report identically: topics with partitions and
/// configs, log offsets and group offsets.
fn verify_and_capture_state(
    context: &ScenarioContext<'_>,
    address: &str,
) -> Result<(String, String), TestError> {
    context.with_shared_jvm(|java| {
        for codec in CODECS.iter().filter(|codec| **codec != "none") {
            java.run_java_client_command(&[
                "check-rich",
                address,
                &format!("rich-{codec}"),
                "2",
                "20000",
            ])?;
        }
        let server = ["--bootstrap-server", address];
        let mut topics: Vec<String> = java
            .run_tool("TopicCommand", &[&server[..], &["--describe"]].concat())?
            .lines()
            .map(sort_configs)
            .collect();
        topics.sort();
        let offsets = java.run_tool(
            "GetOffsetShell",
            &[&server[..], &["--topic", "rich-.*"]].concat(),
        )?;
        let earliest = java.run_tool(
            "GetOffsetShell",
            &[&server[..], &["--topic", "rich-.*", "--time", "-2"]].concat(),
        )?;
        let groups = describe_groups(java, address)?;
        for expected in [
            "scripted script-a 0 4",
            "scripted Classic Empty",
            "modern script-a 2 10",
            "modern Consumer Empty",
            "migrating Classic Empty",
        ] {
            ensure(groups.contains(expected), || {
                format!("no `{expected}` in {groups}")
            })?;
        }
        Ok((topics.join("\n"), format!("{offsets}{earliest}{groups}")))
    })
}

/// Sorts the configs in a topic description line, because each broker orders them differently.
fn sort_configs(line: &str) -> String {
    let Some((topic, configs)) = line.split_once("Configs: ") else {
        return line.to_owned();
    };
    let mut configs: Vec<&str> = configs.split(',').collect();
    configs.sort_unstable();
    format!("{topic}Configs: {}", configs.join(","))
}

/// Returns all groups with their states and committed offsets.
fn describe_groups(java: &mut JvmProcess, address: &str) -> Result<String, TestError> {
    let server = ["--bootstrap-server", address];
    let listed = java.run_tool(
        GROUPS_TOOL,
        &[&server[..], &["--list", "--state", "--type"]].concat(),
    )?;
    let offsets = java.run_tool(
        GROUPS_TOOL,
        &[&server[..], &["--describe", "--all-groups", "--offsets"]].concat(),
    )?;
    let words = |line: &str, count: usize| {
        line.split_whitespace()
            .take(count)
            .collect::<Vec<_>>()
            .join(" ")
    };
    let rows = offsets
        .lines()
        .map(|line| words(line, 4))
        .chain(listed.lines().map(|line| words(line, 3)));
    let mut rows: Vec<String> = rows.collect();
    rows.sort();
    Ok(rows.join("\n"))
}

fn ensure_same_state(
    description: &str,
    before: &(String, String),
    after: &(String, String),
) -> Result<(), TestError> {
    ensure(before.0 == after.0, || {
        format!(
            "{description}: topics were\n{}\nand are\n{}",
            before.0, after.0
        )
    })?;
    ensure(before.1 == after.1, || {
        format!(
            "{description}: offsets were\n{}\nand are\n{}",
            before.1, after.1
        )
    })
}

/// Starts `first`, migrates its data to the other broker implementation, writes more data there, and then migrates
/// back.
fn migrate_and_roll_back(
    context: &ScenarioContext<'_>,
    first: LaunchConfig,
) -> Result<(), TestError> {
    let other = if first.kind == BrokerKind::Thalweg {
        BrokerKind::Kafka
    } else {
        context.harness.target
    };
    let node = first.start(context)?;
    let before = verify_and_capture_state(context, &node.address)?;
    node.stop()?;

    let second = first.for_broker_kind(other);
    let node = second
        .start(context)
        .map_err(|error| error.context(format!("{other:?} takes over")))?;
    ensure_same_state(
        "after the takeover",
        &before,
        &verify_and_capture_state(context, &node.address)?,
    )?;
    context.with_shared_jvm(|java| {
        let create = [
            "--bootstrap-server",
            &node.address,
            "--create",
            "--topic",
            "second",
            "--partitions",
            "2",
            "--config",
            "segment.ms=777777777",
        ];
        java.run_tool("TopicCommand", &create)?;
        java.run_java_client_command(&[
            "produce-rich",
            &node.address,
            "second",
            "2",
            "2000",
            "lz4",
        ])?;
        let alter = [
            "--bootstrap-server",
            &node.address,
            "--alter",
            "--entity-type",
            "topics",
            "--entity-name",
            "rich-lz4",
            "--add-config",
            "max.message.bytes=654321",
        ];
        java.run_tool("ConfigCommand", &alter)?;
        let reset = [
            "--bootstrap-server",
            &node.address,
            "--reset-offsets",
            "--to-latest",
            "--execute",
            "--topic",
            "second",
        ];
        java.run_tool(
            GROUPS_TOOL,
            &[&reset[..], &["--group", "of-the-second"]].concat(),
        )?;
        java.run_tool(
            GROUPS_TOOL,
            &[
                "--bootstrap-server",
                &node.address,
                "--delete",
                "--group",
                "simple",
            ],
        )
    })?;
    let after = verify_and_capture_state(context, &node.address)?;
    node.stop()?;
    disk::dump_topic_files(context, &second.data)?;
    disk::dump_metadata_files(context, &second.data)?;

    let node = first
        .start(context)
        .map_err(|error| error.context("rolling back to the first broker"))?;
    ensure_same_state(
        "after the rollback",
        &after,
        &verify_and_capture_state(context, &node.address)?,
    )?;
    ensure(
        after.1.contains("of-the-second second 1 1000") && !after.1.contains("simple"),
        || after.1.clone(),
    )?;
    ensure(
        after.0.contains("segment.ms=777777777") && after.0.contains("max.message.bytes=654321"),
        || after.0.clone(),
    )?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["check-rich", &node.address, "second", "2", "2000"])
    })?;
    node.stop()
}

/// Configs that snapshot the metadata often and delete its log within seconds, so that the other broker must start from
/// a snapshot.
const FAST_SNAPSHOT_CONFIGS: [(&str, &str); 5] = [
    ("metadata.max.idle.interval.ms", "50"),
    ("metadata.log.segment.ms", "500"),
    ("metadata.log.max.record.bytes.between.snapshots", "1000"),
    ("metadata.max.retention.ms", "1000"),
    ("log.flush.offset.checkpoint.interval.ms", "500"),
];
const FIRST_METADATA_SEGMENT: &str = "__cluster_metadata-0/00000000000000000000.log";

/// Runs the node until the first segment of its metadata log has been deleted.
fn await_metadata_segment_deleted(
    context: &ScenarioContext<'_>,
    plan: &LaunchConfig,
) -> Result<(), TestError> {
    let node = plan.start(context)?;
    let mut stream = wire::connect(&node.address)?;

    poll_until(
        CLIENT_DEADLINE,
        || "the metadata log still starts at offset 0".to_owned(),
        || {
            wire::is_leader(&mut stream, "rich-none", 0)?;
            let is_deleted = !plan.data.join(FIRST_METADATA_SEGMENT).exists();
            Ok(is_deleted.then_some(()))
        },
    )?;

    node.stop()
}

/// Kafka takes over a directory that the node under test formatted automatically.
pub(super) fn kafka_starts_on_auto_formatted_dir(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = context.launch_config()?;
    if plan.kind == BrokerKind::Kafka {
        plan.format_storage(context, &[])?;
    }
    let plan = FAST_SNAPSHOT_CONFIGS
        .iter()
        .fold(plan, |plan, (key, value)| plan.with_config(key, value));
    let plan = disk::populate_log_dir(context, plan)?.with_config_file();
    if plan.kind == BrokerKind::Thalweg {
        await_metadata_segment_deleted(context, &plan)?;
    }
    // From here on, the node takes its listener ports from the config file. The migration therefore also checks that
    // the node can restart on different ports.
    migrate_and_roll_back(context, plan)
}

/// Kafka must start on a directory that `thalweg storage format` created and no broker has used yet. The directory is
/// formatted as a dynamic quorum with one voter, once with the default feature levels and once with those of an older
/// release.
pub(super) fn kafka_starts_on_thalweg_formatted_dir(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka && external_tools::thalweg_binary().is_err() {
        return Err(TestError::Skipped("`thalweg` is not built".to_owned()));
    }
    for (further, expected) in [(&[][..], "4.4"), (&["--release-version", "4.0"], "4.0")] {
        let ours = context
            .launch_config_for(BrokerKind::Thalweg)?
            .with_config_file();
        ours.format_storage(context, further)?;
        let node = ours.for_broker_kind(BrokerKind::Kafka).start(context)?;
        let address = node.address.as_str();
        let features = context.with_shared_jvm(|java| {
            java.run_java_client_command(&["create", address, "t", "1", "1"])?;
            java.run_java_client_command(&["produce-rich", address, "t", "1", "100", "zstd"])?;
            java.run_tool(
                "FeatureCommand",
                &["--bootstrap-server", address, "describe"],
            )
        })?;
        let line = features
            .lines()
            .find(|line| line.contains("metadata.version"))
            .unwrap_or_default()
            .to_owned();
        ensure(
            line.contains(&format!("FinalizedVersionLevel: {expected}")),
            || format!("want {expected}: {features}"),
        )?;
        node.stop()?;
    }
    Ok(())
}

/// Formats a directory with the storage tool of the broker under test, using Kafka's command-line options, and checks
/// that both brokers can use the directory.
pub(super) fn storage_format(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context.launch_config()?.with_config_file();
    plan.format_storage(context, &[])?;
    // Formatting again must fail, and with `--ignore-formatted` must succeed without changes.
    ensure(plan.format_storage(context, &[]).is_err(), || {
        "formatting an already formatted directory succeeded".to_owned()
    })?;
    plan.format_storage(context, &["--ignore-formatted"])?;
    let plan = disk::populate_log_dir(context, plan)?;
    migrate_and_roll_back(context, plan)
}

/// Takes over a directory created by `kafka-storage format --standalone` and filled by Kafka.
pub(super) fn starts_on_kafka_formatted_dir(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = context.launch_config_for(BrokerKind::Kafka)?;
    plan.format_storage(context, &[])?;
    let plan = disk::populate_log_dir(context, plan)?;
    migrate_and_roll_back(context, plan)
}
