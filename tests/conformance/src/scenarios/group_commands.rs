//! Tests `thalweg group` against Kafka and Thalweg.

use super::commands::{Cli, contains};
use crate::members::{Member, PartitionEndOffsets, has_reached, java};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::Kind;
use conformance::rig::ScenarioContext;
use conformance::wire;

/// The number of records in each group's topic, which has the group's name. Record `i` has timestamp
/// `1700000000000 + 10 * i` and is at offset `i / 2` of partition `i % 2`.
const RECORDS: &str = "1000";

/// Lists, describes, resets and deletes groups on the given broker.
pub(super) fn work(scene: &ScenarioContext<'_>, cli: &Cli, kind: Kind) -> Result<(), Fault> {
    let at = cli.address.as_str();
    cli.refused(&["group", "describe", "absent"])?;
    let versions = wire::api_versions(&mut wire::connect(at)?)?;
    let mut flavours = vec![("java-range", "classic")];
    flavours.extend(versions.iter().any(|row| row.0 == 68).then_some(("java-consumer", "consumer")));
    for (name, group_type) in flavours {
        scene.java(|java| {
            java.peer(&["create", at, name, "2", "1"])?;
            java.peer(&["produce-rich", at, name, "2", RECORDS, "gzip"])
        })?;
        with_members(scene, cli, name, group_type).during(name)?;
        let why = cli.text(&["group", "describe", name, "--why"])?;
        match kind {
            Kind::Thalweg => {
                let moved = format!("{name} 0-1: nobody -> ");
                contains(&why, &["joins as a new member", &moved, "-> nobody", "took "])
            }
            Kind::Kafka => contains(&why, &["keeps no journal"]),
        }?;
        resets(scene, cli, name).during(name)?;
        cli.text(&["group", "delete", name])?;
        cli.refused(&["group", "delete", name])?;
        contains(&cli.text(&["group", "delete", name, "--if-exists"])?, &["there is no group"])?;
    }
    Ok(())
}

/// With an active member, checks that its assignment is shown and that the group cannot be reset or deleted.
fn with_members(scene: &ScenarioContext<'_>, cli: &Cli, group: &'static str, group_type: &str) -> Result<(), Fault> {
    let member = Member::start(scene, &java(group), (&cli.address, group, group), 1, &[])?;
    let ends: PartitionEndOffsets = [(0, 500), (1, 500)].into();
    member.until(scene, "commit of the end", |lines| has_reached(lines, &ends).then_some(()))?;
    let listed = cli.text(&["group", "list", "--state", "stable", "--output", "json"])?;
    contains(&listed, &[&format!("\"group\":\"{group}\",\"type\":\"{}", listed_type(&listed, group_type)), "Stable"])?;
    ensure(!cli.text(&["group", "list", "--state", "empty"])?.contains(group), || "it has a member".to_owned())?;
    let described = cli.text(&["group", "describe", group, "--output", "json"])?;
    let client = format!("\"client\":\"{group}-1\"");
    let partitions = format!("\"partitions\":{{\"{group}\":[0,1]}}");
    let wanted = [client.as_str(), &partitions, "\"state\":\"Stable\"", "\"lag\":0,\"lag_seconds\":0.0"];
    contains(&described, &wanted)?;
    contains(&described, &[&format!("\"type\":\"{group_type}\"")])?;
    cli.refused(&["group", "reset-offsets", group, "--all-topics", "--to-earliest", "--execute"])?;
    cli.refused(&["group", "delete", group])?;
    member.leave(scene)
}

/// Returns the group type as spelled in `listed`. Kafka capitalizes it (`Classic`), and Thalweg may too.
fn listed_type(listed: &str, group_type: &str) -> String {
    let capital = group_type[..1].to_uppercase() + &group_type[1..];
    if listed.contains(&format!("\"{capital}\"")) { capital } else { group_type.to_owned() }
}

/// Without members, checks that offsets are reset as requested and that lag matches the records.
fn resets(scene: &ScenarioContext<'_>, cli: &Cli, group: &str) -> Result<(), Fault> {
    let reset = |how: &[&str]| cli.text(&[&["group", "reset-offsets", group, "--output", "json"], how].concat());
    let row = |from: u32, to: u32| format!("\"topic\":\"{group}\",\"partition\":0,\"from\":{from},\"to\":{to}");
    let first = format!("{group}:0");
    let dry = reset(&["--topic", &first, "--to-earliest"])?;
    contains(&dry, &[&row(500, 0), "\"executed\":false"])?;
    // The dry run changed nothing, so the offset is still 500.
    for (how, from, to) in [
        (&["--to-offset", "99999"][..], 500, 500),
        (&["--shift-by", "-40"], 500, 460),
        (&["--to-earliest"], 460, 0),
        (&["--to-latest"], 0, 500),
        (&["--by-duration", "P0D"], 500, 500),
        (&["--to-datetime", "@1700000002000"], 500, 100),
    ] {
        let done = reset(&[&["--topic", &first, "--execute"], how].concat())?;
        contains(&done, &[&row(from, to), "\"executed\":true"]).during(how.join(" "))?;
    }
    let described = cli.text(&["group", "describe", group, "--output", "json"])?;
    let next = "\"lag\":400,\"lag_seconds\":";
    contains(&described, &[next, "\"next\":{\"offset\":100,\"timestamp_ms\":1700000002000}", "\"deleted_unread\":0"])?;
    // Records that were deleted before being read have no time lag.
    let cut = scene.path("cut-group.json");
    let json = format!(r#"{{"partitions": [{{"topic": "{group}", "partition": 0, "offset": 250}}], "version": 1}}"#);
    std::fs::write(&cut, json).during(cut.display())?;
    let cut = cut.display().to_string();
    scene.java(|java| {
        java.tool("DeleteRecordsCommand", &["--bootstrap-server", &cli.address, "--offset-json-file", &cut])
    })?;
    let described = cli.text(&["group", "describe", group, "--output", "json"])?;
    contains(&described, &["\"lag\":250,", "\"next\":null,\"deleted_unread\":150"])?;
    contains(&cli.text(&["group", "describe", group])?, &["the next 150 records were deleted unread"])
}
