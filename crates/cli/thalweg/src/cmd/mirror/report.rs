//! Shows the state of mirrors.

use admin_tools::mirror_to_json;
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
use protocol::mirror::{CutoverKind, MirrorLag, MirrorPartitionState, MirrorState, SCHEMAS_TOPIC};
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
            Some(mirror) if mirror.progress.as_ref().is_some_and(&mut is_reached) => {
                return Ok(mirror);
            }
            found => misses += u32::from(found.is_none()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::msg(format!("mirror {name} was deleted")))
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
    }
    if format == OutputFormat::Json || mirrors.is_empty() {
        return mirrors
            .iter()
            .try_for_each(|mirror| output::print_json_line(&mirror_to_json(mirror)));
    }
    let row = |mirror: &DescribedMirror<'_>| {
        let figures = mirror.progress.as_ref().map(|progress| {
            let [records, time] = lag_cells(progress.lag());
            [
                progress.current_topics().count().to_string(),
                records,
                time,
                (progress.problems.len() + progress.lag().failed_partitions).to_string(),
            ]
        });
        let names = [&*mirror.name, &*mirror.state, mirror.source()].map(str::to_owned);
        names
            .into_iter()
            .chain(figures.unwrap_or_else(|| ["-"; 4].map(str::to_owned)))
            .collect()
    };
    output::print_table(
        &[
            "NAME", "STATE", "SOURCE", "TOPICS", "LAG", "TIME LAG", "PROBLEMS",
        ],
        &mirrors.iter().map(row).collect::<Vec<_>>(),
    )
}

fn lag_cells(lag: MirrorLag) -> [String; 2] {
    [
        format_thousands(lag.records),
        if lag.time_ms == 0 {
            "0".to_owned()
        } else {
            format_age(lag.time_ms)
        },
    ]
}

fn format_age(millis: i64) -> String {
    format_duration(
        if millis < 1_000 {
            millis.max(0)
        } else {
            millis / 1_000 * 1_000
        }
        .unsigned_abs(),
    )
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

pub(super) fn print_mirror(
    mirror: &DescribedMirror<'_>,
    by_partition: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return output::print_json_line(&mirror_to_json(mirror));
    }
    print_field("mirror", &mirror.name)?;
    if mirror.selection.is_empty() {
        print_field("state", &mirror.state)?;
    } else {
        print_field(
            "state",
            format!("{} {}", mirror.state, mirror.selection.join(", ")),
        )?;
    }
    print_field(
        "source",
        format!("{} (cluster {})", mirror.source(), mirror.source_cluster_id),
    )?;
    for setting in mirror
        .settings
        .iter()
        .filter(|setting| setting.name != "bootstrap.servers")
    {
        let value = setting.value.as_ref().map_or_else(
            || "(hidden)".to_owned(),
            |value| annotate_config_value(&setting.name, value),
        );
        print_field("setting", format!("{}={value}", setting.name))?;
    }
    let Some(progress) = &mirror.progress else {
        return print_field("problem", NO_COORDINATOR);
    };
    let counts = [
        (progress.current_topics().count() as i32, "topic"),
        (progress.group_count, "group"),
        (progress.acl_count, "ACL"),
    ];
    print_field(
        "contents",
        counts
            .map(|(count, noun)| format_count(count, noun))
            .join(", "),
    )?;
    print_times(progress)?;
    let waiting_for = progress
        .waiting_for
        .iter()
        .filter(|reason| !progress.problems.contains(reason));
    waiting_for
        .into_iter()
        .try_for_each(|reason| print_field("waiting", reason))?;
    progress
        .problems
        .iter()
        .try_for_each(|problem| print_field("problem", problem))?;
    progress
        .notes
        .iter()
        .try_for_each(|note| print_field("note", note))?;
    if progress.topics.is_empty() {
        return Ok(());
    }
    output::print_line("")?;
    if by_partition || mirror.state == MirrorState::FailedOver.name() {
        let headings = [
            "TOPIC",
            "PARTITION",
            "STATE",
            "SOURCE END",
            "MIRRORED END",
            "LAG",
            "TIME LAG",
        ];
        output::print_table(
            &headings,
            &progress.partitions().map(partition_row).collect::<Vec<_>>(),
        )?;
    } else {
        output::print_table(
            &["TOPIC", "PARTITIONS", "STATE", "LAG", "TIME LAG"],
            &progress.topics.iter().map(topic_row).collect::<Vec<_>>(),
        )?;
    }
    print_partition_messages(progress)
}

/// Prints the last contact with the source, and the recovery point if the mirror has transactions.
pub(super) fn print_times(progress: &MirrorProgress<'_>) -> Result<(), Failure> {
    let contact = Some(progress.source_contact_time).filter(|time| *time >= 0);
    print_field(
        "last contact",
        contact.map_or_else(|| "never".to_owned(), |time| format_time(progress, time)),
    )?;
    if !progress.has_transactions() {
        return Ok(());
    }
    if !progress.atomicity_caveat.is_empty() {
        print_field(
            "transactions",
            format!("may be visible in part: {}", progress.atomicity_caveat),
        )?;
    }
    let offsets = if progress.has_exact_group_offsets {
        "exact group offsets"
    } else {
        "at-least-once group offsets"
    };
    let point = Some(progress.recovery_point_time).filter(|time| *time >= 0);
    print_field(
        "recovery point",
        point.map_or_else(
            || "none".to_owned(),
            |time| format!("{}, with {offsets}", format_time(progress, time)),
        ),
    )
}

fn partition_row((topic, one): (&str, &MirroredPartition<'_>)) -> Vec<String> {
    let cells = [
        topic.to_owned(),
        one.partition_index.to_string(),
        one.state.to_string(),
    ];
    cells
        .into_iter()
        .chain([one.source_end_offset, one.mirrored_end_offset].map(format_offset))
        .chain(lag_cells(MirrorLag::of([one])))
        .collect()
}

fn topic_row(topic: &MirroredTopic<'_>) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    topic
        .partitions
        .iter()
        .for_each(|one| *counts.entry(&one.state).or_default() += 1);
    let states = counts.iter().map(|(state, count)| {
        if counts.len() == 1 {
            (*state).to_owned()
        } else {
            format!("{count} {state}")
        }
    });
    let mut state = states.collect::<Vec<_>>().join(", ");
    if !topic.earlier_cutover.is_empty() && state == MirrorPartitionState::Stopped.name() {
        state = match CutoverKind::from_name(&topic.earlier_cutover) {
            Some(CutoverKind::Promotion) => MirrorState::Promoted.name().to_owned(),
            // Any cutover by topic releases the registry, whose schemas continue to arrive.
            _ if topic.name == SCHEMAS_TOPIC => "writable".to_owned(),
            _ => MirrorState::FailedOver.name().to_owned(),
        };
    }
    let cells = [
        topic.name.to_string(),
        topic.partitions.len().to_string(),
        state,
    ];
    cells
        .into_iter()
        .chain(lag_cells(MirrorLag::of(&topic.partitions)))
        .collect()
}

/// Prints the reasons and incidents, once for all partitions of a topic that share one.
pub(super) fn print_partition_messages(progress: &MirrorProgress<'_>) -> Result<(), Failure> {
    let mut partitions: BTreeMap<(&str, &str), Vec<i32>> = BTreeMap::new();
    for (topic, one) in progress.partitions() {
        for message in [&one.reason, &one.last_incident]
            .into_iter()
            .filter(|message| !message.is_empty())
        {
            partitions
                .entry((topic, message))
                .or_default()
                .push(one.partition_index);
        }
    }
    if !partitions.is_empty() {
        output::print_line("")?;
    }
    partitions
        .iter()
        .try_for_each(|((topic, message), indexes)| {
            output::print_line(format_args!(
                "{topic} [{}]: {}",
                format_ranges(indexes),
                sanitize_for_terminal(message)
            ))
        })
}
