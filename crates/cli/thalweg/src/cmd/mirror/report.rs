//! Shows the state of mirrors.

use crate::json::to_json;
use admin_tools::{MirrorReport, MirrorTotals};
use cli_common::options::OutputFormat;
use cli_common::output::{
    self, Failure, format_count, format_ranges, format_thousands, sanitize_for_terminal,
};
use cli_common::time::format_millis;
use cli_common::units::{annotate_config_value, format_duration};
use client::Admin;
use protocol::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredPartition, MirroredTopic,
};
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorState, SCHEMAS_TOPIC};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of times that a mirror may be missing while you wait for it. A broker's metadata can be slightly behind.
const MAX_MISSES: u32 = 50;
pub(super) const NO_COORDINATOR: &str =
    "the mirror coordinator is unavailable; check `thalweg cluster health`";

pub(super) async fn find_mirror(
    admin: &Admin,
    name: &str,
) -> Result<DescribedMirror<'static>, Failure> {
    let missing = || {
        Failure::msg(format!(
            "mirror {name} does not exist; `thalweg mirror list` shows all mirrors"
        ))
    };
    admin
        .describe_mirrors(Some(name))
        .await?
        .pop()
        .ok_or_else(missing)
}

/// Describes a mirror until its progress satisfies `is_reached`.
pub(super) async fn wait_for_progress(
    admin: &Admin,
    name: &str,
    mut is_reached: impl FnMut(&MirrorProgress<'_>) -> bool,
) -> Result<DescribedMirror<'static>, Failure> {
    let mut misses = 0;
    while misses < MAX_MISSES {
        match admin.describe_mirrors(Some(name)).await?.pop() {
            None => misses += 1,
            Some(mirror) => {
                if mirror.progress.as_ref().is_some_and(&mut is_reached) {
                    return Ok(mirror);
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(Failure::msg(format!("mirror {name} was deleted")))
}

pub(super) fn mirror_to_json(mirror: &DescribedMirror<'_>) -> serde_json::Value {
    to_json(&MirrorReport::new(mirror))
}

pub(super) fn print_list(
    mirrors: &[DescribedMirror<'_>],
    format: OutputFormat,
) -> Result<(), Failure> {
    if mirrors.is_empty() {
        output::print_empty_notice(
            format,
            "no mirrors; create one with `thalweg mirror create NAME --source HOST:PORT`",
        );
        return Ok(());
    }
    if format == OutputFormat::Json {
        return mirrors
            .iter()
            .try_for_each(|mirror| output::print_json_line(&mirror_to_json(mirror)));
    }

    let headings = [
        "NAME", "STATE", "SOURCE", "TOPICS", "LAG", "TIME LAG", "PROBLEMS",
    ];
    let rows: Vec<_> = mirrors.iter().map(mirror_row).collect();
    output::print_table(&headings, &rows)
}

fn mirror_row(mirror: &DescribedMirror<'_>) -> Vec<String> {
    let mut row = vec![
        mirror.name.to_string(),
        mirror.state.to_string(),
        mirror.source().to_owned(),
    ];

    let Some(progress) = &mirror.progress else {
        row.extend(["-"; 4].map(str::to_owned));
        return row;
    };

    let totals = MirrorTotals::of_mirror(progress);
    let problems = progress.problems.len() + totals.failed_partitions;
    row.push(progress.current_topics().count().to_string());
    row.extend(lag_cells(totals));
    row.push(problems.to_string());
    row
}

fn lag_cells(totals: MirrorTotals) -> [String; 2] {
    [
        totals.count().cell(format_thousands),
        if totals.time_lag_ms == 0 {
            "0".to_owned()
        } else {
            format_age(totals.time_lag_ms)
        },
    ]
}

/// Formats an age, rounded down to whole seconds unless it is shorter than one.
fn format_age(millis: i64) -> String {
    let rounded_ms = if millis < 1_000 {
        millis.max(0)
    } else {
        millis / 1_000 * 1_000
    };
    format_duration(rounded_ms.unsigned_abs())
}

pub(super) fn format_time(progress: &MirrorProgress<'_>, time: i64) -> String {
    format!(
        "{} ({} ago)",
        format_millis(time),
        format_age(progress.time - time)
    )
}

pub(super) fn format_offset(offset: i64) -> String {
    if offset < 0 {
        "unknown".to_owned()
    } else {
        offset.to_string()
    }
}

pub(super) fn print_field(label: &str, value: impl ToString) -> Result<(), Failure> {
    output::print_line(format_args!(
        "{label:<16}{}",
        sanitize_for_terminal(&value.to_string())
    ))
}

/// Prints a mirror's definition and progress. The table lists partitions if requested or after a failover, and
/// otherwise topics.
pub(super) fn print_mirror(
    mirror: &DescribedMirror<'_>,
    by_partition: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return output::print_json_line(&mirror_to_json(mirror));
    }

    print_definition(mirror)?;
    let Some(progress) = &mirror.progress else {
        return print_field("problem", NO_COORDINATOR);
    };
    print_progress(progress)?;

    if progress.topics.is_empty() {
        return Ok(());
    }
    output::print_line("")?;
    if by_partition || mirror.state == MirrorState::FailedOver.name() {
        print_partition_table(progress)?;
    } else {
        let rows: Vec<_> = progress.topics.iter().map(topic_row).collect();
        output::print_table(&["TOPIC", "PARTITIONS", "STATE", "LAG", "TIME LAG"], &rows)?;
    }

    print_partition_messages(progress)
}

/// Prints a mirror's name, state, source and settings.
fn print_definition(mirror: &DescribedMirror<'_>) -> Result<(), Failure> {
    print_field("mirror", &mirror.name)?;

    if mirror.selection.is_empty() {
        print_field("state", &mirror.state)?;
    } else {
        print_field(
            "state",
            format!("{} {}", mirror.state, mirror.selection.join(", ")),
        )?;
    }

    let source = format!("{} (cluster {})", mirror.source(), mirror.source_cluster_id);
    print_field("source", source)?;

    for setting in &mirror.settings {
        // The `source` line above shows this setting.
        if setting.name == "bootstrap.servers" {
            continue;
        }

        let value = match &setting.value {
            Some(value) => annotate_config_value(&setting.name, value),
            None => "(hidden)".to_owned(),
        };
        print_field("setting", format!("{}={value}", setting.name))?;
    }

    Ok(())
}

/// Prints what a mirror has copied, what it is waiting for, and its problems and notes.
fn print_progress(progress: &MirrorProgress<'_>) -> Result<(), Failure> {
    let contents = [
        format_count(progress.current_topics().count(), "topic"),
        format_count(progress.group_count, "group"),
        format_count(progress.acl_count, "ACL"),
    ];
    print_field("contents", contents.join(", "))?;
    print_times(progress)?;

    for reason in &progress.waiting_for {
        if !progress.problems.contains(reason) {
            print_field("waiting", reason)?;
        }
    }
    for problem in &progress.problems {
        print_field("problem", problem)?;
    }
    for note in &progress.notes {
        print_field("note", note)?;
    }

    Ok(())
}

fn print_partition_table(progress: &MirrorProgress<'_>) -> Result<(), Failure> {
    let headings = [
        "TOPIC",
        "PARTITION",
        "STATE",
        "SOURCE END",
        "MIRRORED END",
        "LAG",
        "TIME LAG",
    ];
    let rows: Vec<_> = progress.partitions().map(partition_row).collect();
    output::print_table(&headings, &rows)
}

/// Prints the last contact with the source, and the recovery point if the mirror has transactions.
pub(super) fn print_times(progress: &MirrorProgress<'_>) -> Result<(), Failure> {
    let last_contact = if progress.source_contact_time >= 0 {
        format_time(progress, progress.source_contact_time)
    } else {
        "never".to_owned()
    };
    print_field("last contact", last_contact)?;

    if !progress.has_transactions() {
        return Ok(());
    }
    if !progress.atomicity_caveat.is_empty() {
        print_field(
            "transactions",
            format!("may be visible in part: {}", progress.atomicity_caveat),
        )?;
    }

    if progress.recovery_point_time < 0 {
        return print_field("recovery point", "none");
    }

    let time = format_time(progress, progress.recovery_point_time);
    let offsets = if progress.has_exact_group_offsets {
        "exact group offsets"
    } else {
        "at-least-once group offsets"
    };
    print_field("recovery point", format!("{time}, with {offsets}"))
}

fn partition_row((topic, partition): (&str, &MirroredPartition<'_>)) -> Vec<String> {
    let mut row = vec![
        topic.to_owned(),
        partition.partition_index.to_string(),
        partition.state.to_string(),
        format_offset(partition.source_end_offset),
        format_offset(partition.mirrored_end_offset),
    ];
    row.extend(lag_cells(MirrorTotals::of([partition])));
    row
}

fn topic_row(topic: &MirroredTopic<'_>) -> Vec<String> {
    let mut row = vec![
        topic.name.to_string(),
        topic.partitions.len().to_string(),
        topic_state(topic),
    ];
    row.extend(lag_cells(MirrorTotals::of(&topic.partitions)));
    row
}

/// Describes the state of a topic's partitions, or the result of its cutover if all of them have stopped after one.
fn topic_state(topic: &MirroredTopic<'_>) -> String {
    let state = summarize_partition_states(topic);
    let has_left_mirror =
        !topic.earlier_cutover.is_empty() && state == MirrorPartitionState::Stopped.name();
    if !has_left_mirror {
        return state;
    }

    match CutoverKind::from_name(&topic.earlier_cutover) {
        Some(CutoverKind::Promotion) => MirrorState::Promoted.name().to_owned(),
        // Any cutover by topic releases the registry, whose schemas continue to arrive.
        _ if topic.name == SCHEMAS_TOPIC => "writable".to_owned(),
        _ => MirrorState::FailedOver.name().to_owned(),
    }
}

/// Returns the state that all partitions of a topic share, or else the number of partitions in each state.
fn summarize_partition_states(topic: &MirroredTopic<'_>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for partition in &topic.partitions {
        *counts.entry(&partition.state).or_default() += 1;
    }

    let states = counts.iter().map(|(state, count)| {
        if counts.len() == 1 {
            (*state).to_owned()
        } else {
            format!("{count} {state}")
        }
    });
    states.collect::<Vec<_>>().join(", ")
}

/// Prints the reasons and incidents, once for all partitions of a topic that share one.
pub(super) fn print_partition_messages(progress: &MirrorProgress<'_>) -> Result<(), Failure> {
    let mut partitions: BTreeMap<(&str, &str), Vec<i32>> = BTreeMap::new();
    for (topic, partition) in progress.partitions() {
        for message in [&partition.reason, &partition.last_incident] {
            if !message.is_empty() {
                let indexes = partitions.entry((topic, message)).or_default();
                indexes.push(partition.partition_index);
            }
        }
    }

    if !partitions.is_empty() {
        output::print_line("")?;
    }
    for ((topic, message), indexes) in &partitions {
        output::print_line(format_args!(
            "{topic} [{}]: {}",
            format_ranges(indexes),
            sanitize_for_terminal(message)
        ))?;
    }

    Ok(())
}
