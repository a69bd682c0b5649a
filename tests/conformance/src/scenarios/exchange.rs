//! Data directory compatibility: Kafka starts on a directory that Thalweg shut down cleanly and serves the same data,
//! and vice versa. Each broker formats its directory with its own defaults.

use super::admin::GROUPS_TOOL;
use super::disk;
use crate::clients::CODECS;
use conformance::fault::{Fault, ensure};
use conformance::java::Java;
use conformance::node::{Kind, Plan};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::rig::ScenarioContext;
use conformance::wire;

/// Verifies all records, and returns the state that both brokers must report identically: topics with partitions and
/// configs, log offsets and group offsets.
fn served(scene: &ScenarioContext<'_>, address: &str) -> Result<(String, String), Fault> {
    scene.java(|java| {
        for codec in CODECS.iter().filter(|codec| **codec != "none") {
            java.peer(&["check-rich", address, &format!("rich-{codec}"), "2", "20000"])?;
        }
        let server = ["--bootstrap-server", address];
        let mut topics: Vec<String> = java
            .tool("TopicCommand", &[&server[..], &["--describe"]].concat())?
            .lines()
            .map(configs_in_order)
            .collect();
        topics.sort();
        let offsets = java.tool("GetOffsetShell", &[&server[..], &["--topic", "rich-.*"]].concat())?;
        let earliest = java.tool("GetOffsetShell", &[&server[..], &["--topic", "rich-.*", "--time", "-2"]].concat())?;
        let groups = groups(java, address)?;
        for wanted in [
            "scripted script-a 0 4",
            "scripted Classic Empty",
            "modern script-a 2 10",
            "modern Consumer Empty",
            "migrating Classic Empty",
        ] {
            ensure(groups.contains(wanted), || format!("no `{wanted}` in {groups}"))?;
        }
        Ok((topics.join("\n"), format!("{offsets}{earliest}{groups}")))
    })
}

/// Sorts the configs in a topic description line, because each broker orders them differently.
fn configs_in_order(line: &str) -> String {
    let Some((topic, configs)) = line.split_once("Configs: ") else { return line.to_owned() };
    let mut configs: Vec<&str> = configs.split(',').collect();
    configs.sort_unstable();
    format!("{topic}Configs: {}", configs.join(","))
}

/// Returns all groups with their states and committed offsets.
fn groups(java: &mut Java, address: &str) -> Result<String, Fault> {
    let server = ["--bootstrap-server", address];
    let listed = java.tool(GROUPS_TOOL, &[&server[..], &["--list", "--state", "--type"]].concat())?;
    let offsets = java.tool(GROUPS_TOOL, &[&server[..], &["--describe", "--all-groups", "--offsets"]].concat())?;
    let words = |line: &str, count: usize| line.split_whitespace().take(count).collect::<Vec<_>>().join(" ");
    let rows = offsets.lines().map(|line| words(line, 4)).chain(listed.lines().map(|line| words(line, 3)));
    let mut rows: Vec<String> = rows.collect();
    rows.sort();
    Ok(rows.join("\n"))
}

fn same(what: &str, before: &(String, String), after: &(String, String)) -> Result<(), Fault> {
    ensure(before.0 == after.0, || format!("{what}: topics were\n{}\nand are\n{}", before.0, after.0))?;
    ensure(before.1 == after.1, || format!("{what}: offsets were\n{}\nand are\n{}", before.1, after.1))
}

/// Runs the first broker, then the other implementation, which also writes, and then the first broker again.
fn there_and_back(scene: &ScenarioContext<'_>, first: Plan) -> Result<(), Fault> {
    let other = if first.kind == Kind::Thalweg { Kind::Kafka } else { scene.rig.target };
    let node = first.start(scene)?;
    let before = served(scene, &node.address)?;
    node.stop()?;

    let second = first.taken_over_by(other);
    let node = second.start(scene).map_err(|fault| fault.during(format!("{other:?} takes over")))?;
    same("after the take-over", &before, &served(scene, &node.address)?)?;
    scene.java(|java| {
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
        java.tool("TopicCommand", &create)?;
        java.peer(&["produce-rich", &node.address, "second", "2", "2000", "lz4"])?;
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
        java.tool("ConfigCommand", &alter)?;
        let reset =
            ["--bootstrap-server", &node.address, "--reset-offsets", "--to-latest", "--execute", "--topic", "second"];
        java.tool(GROUPS_TOOL, &[&reset[..], &["--group", "of-the-second"]].concat())?;
        java.tool(GROUPS_TOOL, &["--bootstrap-server", &node.address, "--delete", "--group", "simple"])
    })?;
    let after = served(scene, &node.address)?;
    node.stop()?;
    disk::dump_segments_of(scene, &second.data)?;
    disk::dump_metadata_of(scene, &second.data)?;

    let node = first.start(scene).map_err(|fault| fault.during("the first broker comes back"))?;
    same("after coming back", &after, &served(scene, &node.address)?)?;
    ensure(after.1.contains("of-the-second second 1 1000") && !after.1.contains("simple"), || after.1.clone())?;
    ensure(after.0.contains("segment.ms=777777777") && after.0.contains("max.message.bytes=654321"), || {
        after.0.clone()
    })?;
    scene.java(|java| java.peer(&["check-rich", &node.address, "second", "2", "2000"]))?;
    node.stop()
}

/// Configs that snapshot the metadata often and delete its log within seconds, so that the other broker must start from
/// a snapshot.
const TRIMMING: [(&str, &str); 5] = [
    ("metadata.max.idle.interval.ms", "50"),
    ("metadata.log.segment.ms", "500"),
    ("metadata.log.max.record.bytes.between.snapshots", "1000"),
    ("metadata.max.retention.ms", "1000"),
    ("log.flush.offset.checkpoint.interval.ms", "500"),
];
const FIRST_METADATA_SEGMENT: &str = "__cluster_metadata-0/00000000000000000000.log";

/// Runs the node until the first segment of its metadata log has been deleted.
fn await_trimmed(scene: &ScenarioContext<'_>, plan: &Plan) -> Result<(), Fault> {
    let node = plan.start(scene)?;
    let (mut stream, until) = (wire::connect(&node.address)?, now() + CLIENT_DEADLINE);
    while plan.data.join(FIRST_METADATA_SEGMENT).exists() {
        ensure(now() < until, || "the metadata log still begins at offset 0".to_owned())?;
        wire::leads(&mut stream, "rich-none", 0)?;
    }
    node.stop()
}

/// Kafka takes over a directory that the node under test formatted automatically.
pub(super) fn kafka_takes_over(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plan = scene.plan()?;
    if plan.kind == Kind::Kafka {
        plan.format(scene, &[])?;
    }
    let plan = TRIMMING.iter().fold(plan, |plan, (key, value)| plan.with(key, value));
    let plan = disk::filled(scene, plan)?.configured();
    if plan.kind == Kind::Thalweg {
        await_trimmed(scene, &plan)?;
    }
    // A change of listener ports must not confuse the node either. From here on, the ports come from the config file.
    there_and_back(scene, plan)
}

/// Kafka starts on a directory that only `thalweg storage format` has written: a dynamic quorum of one voter, with the
/// default features and with those of an older release.
pub(super) fn kafka_starts_on_ours(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka && peers::thalweg().is_err() {
        return Err(Fault::Skipped("`thalweg` is not built".to_owned()));
    }
    for (further, expected) in [(&[][..], "4.4"), (&["--release-version", "4.0"], "4.0")] {
        let ours = scene.plan_of(Kind::Thalweg)?.configured();
        ours.format(scene, further)?;
        let node = ours.taken_over_by(Kind::Kafka).start(scene)?;
        let address = node.address.as_str();
        let features = scene.java(|java| {
            java.peer(&["create", address, "t", "1", "1"])?;
            java.peer(&["produce-rich", address, "t", "1", "100", "zstd"])?;
            java.tool("FeatureCommand", &["--bootstrap-server", address, "describe"])
        })?;
        let line = features.lines().find(|line| line.contains("metadata.version")).unwrap_or_default().to_owned();
        ensure(line.contains(&format!("FinalizedVersionLevel: {expected}")), || {
            format!("want {expected}: {features}")
        })?;
        node.stop()?;
    }
    Ok(())
}

/// Both brokers share a directory created by the tested broker's `storage format`, using Kafka's options.
pub(super) fn storage_format(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plan = scene.plan()?.configured();
    plan.format(scene, &[])?;
    // Formatting again must fail, and with `--ignore-formatted` must succeed without changes.
    ensure(plan.format(scene, &[]).is_err(), || "it formatted a folder that was formatted".to_owned())?;
    plan.format(scene, &["--ignore-formatted"])?;
    let plan = disk::filled(scene, plan)?;
    there_and_back(scene, plan)
}

/// Takes over a directory created by `kafka-storage format --standalone` and filled by Kafka.
pub(super) fn kafka_formatted(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plan = scene.plan_of(Kind::Kafka)?;
    plan.format(scene, &[])?;
    let plan = disk::filled(scene, plan)?;
    there_and_back(scene, plan)
}
