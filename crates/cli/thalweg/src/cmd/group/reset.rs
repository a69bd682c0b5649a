//! `thalweg group reset-offsets`.

use super::lag;
use crate::cmd::group::messages::explain_group_error;
use crate::cmd::topic::select_partitions;
use crate::invalid_value::InvalidValue;
use crate::json::print_json;
use crate::names;
use crate::position::{OffsetPosition, parse_position};
use admin_tools::lag::{LagReport, describe_group};
use admin_tools::offset_reset::{self, GroupKind, OffsetResetTarget};
use clap::Args;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::time::{now_ms, parse_duration_millis, parse_millis};
use client::{Admin, TopicPartition};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use types::{CollectMap, ErrorCode};

#[derive(Args)]
pub(crate) struct ResetOffsetsArgs {
    /// The group
    group: String,
    /// A topic, or some of its partitions; may be repeated
    #[arg(long, short, alias = "topics", value_name = "TOPIC[:P,P..]", required_unless_present = "all_topics", value_parser = parse_topic_selection)]
    topic: Vec<TopicSelection>,
    /// All partitions with committed offsets
    #[arg(long, conflicts_with = "topic")]
    all_topics: bool,
    #[command(flatten)]
    to: ResetTarget,
    /// Apply the reset instead of only showing it
    #[arg(long)]
    execute: bool,
    /// Only show what would change (the default)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct ResetTarget {
    /// Reset to earliest, latest, an offset, -N for the last N, a duration ago such as 1h, or a time
    #[arg(long, value_name = "WHERE", value_parser = parse_position, allow_hyphen_values = true)]
    to: Option<OffsetPosition>,
    /// Reset to the earliest offset
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset
    #[arg(long)]
    to_latest: bool,
    /// Reset to this offset
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,
    /// Reset to the first record at or after this time, such as 2026-11-24T10:00Z or @1795514400000
    #[arg(long, value_name = "TIME", value_parser = parse_time_arg)]
    to_datetime: Option<i64>,
    /// Shift by this many records; negative moves back
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Reset to the first record written in the last DURATION, such as 90s, 15m, 2h, 7d or P1DT2H
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
    by_duration: Option<i64>,
}

impl ResetTarget {
    /// Returns the target that the options other than `--to` select. Clap allows only one of them.
    fn to_target(&self) -> OffsetResetTarget {
        // Times are clamped to 0, because brokers give negative timestamps special meanings.
        if self.to_earliest {
            OffsetResetTarget::Earliest
        } else if let Some(offset) = self.to_offset {
            OffsetResetTarget::Offset(offset)
        } else if let Some(shift) = self.shift_by {
            OffsetResetTarget::Shift(shift)
        } else if let Some(time_ms) = self.to_datetime {
            OffsetResetTarget::Time(time_ms.max(0))
        } else if let Some(duration_ms) = self.by_duration {
            OffsetResetTarget::Time(now_ms().saturating_sub(duration_ms).max(0))
        } else {
            OffsetResetTarget::Latest
        }
    }
}

/// A topic and selected partitions. An empty list means all partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicSelection {
    name: String,
    partitions: Vec<i32>,
}

impl TopicSelection {
    /// Returns the topic name if this argument refers to the whole topic, or `None` if it lists specific partitions.
    pub(super) fn name_if_all_partitions(&self) -> Option<String> {
        self.partitions.is_empty().then(|| self.name.clone())
    }
}

/// Returns whether a share group with this name exists.
pub(super) async fn is_share(admin: &Admin, group: &str) -> Result<bool, Failure> {
    let status = offset_reset::group_status(admin, group).await?;
    Ok(status.kind == GroupKind::Share)
}

/// Parses `TOPIC` or `TOPIC:P,P..`.
pub(crate) fn parse_topic_selection(text: &str) -> Result<TopicSelection, InvalidValue> {
    let invalid = || InvalidValue::TopicSelection {
        text: text.to_owned(),
    };

    let (name, partitions) = match text.split_once(':') {
        Some((name, list)) => (name, parse_partition_list(list).ok_or_else(invalid)?),
        None => (text, Vec::new()),
    };
    if name.is_empty() {
        return Err(invalid());
    }

    Ok(TopicSelection {
        name: name.to_owned(),
        partitions,
    })
}

fn parse_partition_list(list: &str) -> Option<Vec<i32>> {
    let mut partitions = Vec::new();
    for word in list.split(',') {
        match word.trim().parse() {
            Ok(partition @ 0..) => partitions.push(partition),
            _ => return None,
        }
    }
    Some(partitions)
}

pub(crate) fn parse_time_arg(text: &str) -> Result<i64, InvalidValue> {
    parse_millis(text).ok_or(InvalidValue::Time)
}

pub(crate) fn parse_duration_arg(text: &str) -> Result<i64, InvalidValue> {
    parse_duration_millis(text).ok_or(InvalidValue::Duration {
        examples: "90s, 15m, 2h, 7d or P1DT2H",
    })
}

/// A partition whose offset is being reset.
struct PartitionOffsetReset {
    topic_partition: TopicPartition,
    old_offset: Option<i64>,
    new_offset: i64,
    /// The requested offset, if it was outside the log and had to be clamped.
    clamped_from: Option<i64>,
}

#[derive(Serialize)]
struct ResetJson<'a> {
    topic: &'a str,
    partition: i32,
    from: Option<i64>,
    to: i64,
    executed: bool,
}

/// Prints the new offset of each selected partition. With `--execute`, stores the offsets first.
pub(super) async fn run(
    admin: &Admin,
    reset: &ResetOffsetsArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let group = &reset.group;
    require_empty_group(admin, group).await?;
    let kind = offset_reset::group_status(admin, group).await?.kind;
    let committed = offset_reset::committed_offsets(admin, group, kind).await?;

    let selected = selected_partitions(admin, reset, &committed).await?;
    if selected.is_empty() {
        return Err(Failure::msg(format_args!(
            "group {group} has no committed offsets: specify topics with --topic"
        )));
    }

    let resets = match reset.to.to {
        Some(position) => plan_resets_to_position(admin, position, selected, &committed).await?,
        None => plan_resets(admin, &reset.to.to_target(), &selected, &committed).await?,
    };

    if reset.execute {
        let new_offsets = resets
            .iter()
            .map(|planned| (planned.topic_partition.clone(), planned.new_offset))
            .collect_map();
        offset_reset::set_offsets(admin, group, kind, &new_offsets)
            .await
            .map_err(|error| explain_group_error(group, error))?;
    }

    print_offset_resets(&resets, reset.execute, format)
}

/// Fails unless the group is empty or does not exist. Prints a note if some of its topics are hidden from the user.
async fn require_empty_group(admin: &Admin, group: &str) -> Result<(), Failure> {
    // The lag report is requested only because it shows whether topics are hidden from the user.
    let description = match describe_group(admin, group).await {
        Ok(description) => description,
        // It is not an error if the group does not exist yet. When the group is first used, it starts at the offsets
        // set by this command.
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => return Ok(()),
        Err(error) => return Err(error.into()),
    };

    if description.state != "Empty" {
        return Err(Failure::msg(format_args!(
            "group {group} is in state {} with {}: stop all members first, or their commits would undo the reset",
            description.state,
            output::format_count(description.members.len(), "member")
        )));
    }

    let report = LagReport::of_coordinator(&description)?.unwrap_or_default();
    if let Some(note) = lag::hidden_topics_note(group, &report) {
        eprintln!("thalweg: {}", output::sanitize_for_terminal(&note));
    }
    Ok(())
}

async fn selected_partitions(
    admin: &Admin,
    reset: &ResetOffsetsArgs,
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    if reset.all_topics {
        return Ok(committed.keys().cloned().collect());
    }
    resolve_partitions(admin, &reset.topic).await
}

/// Resolves topic arguments to topic-partitions.
pub(crate) async fn resolve_partitions(
    admin: &Admin,
    topics: &[TopicSelection],
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut selected = BTreeSet::new();
    for TopicSelection { name, partitions } in topics {
        let described = names::find_topic(admin, name).await?;
        for partition in select_partitions(&described, partitions)? {
            selected.insert((name.clone(), partition));
        }
    }
    Ok(selected)
}

async fn plan_resets_to_position(
    admin: &Admin,
    position: OffsetPosition,
    partitions: BTreeSet<TopicPartition>,
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<Vec<PartitionOffsetReset>, Failure> {
    let mut resets = Vec::new();
    for topic_partition in partitions {
        let (topic, partition) = &topic_partition;
        // `OffsetPosition::offset` clamps the offset and prints its own warning.
        let new_offset = position.offset(admin.client(), topic, *partition).await?;
        resets.push(PartitionOffsetReset {
            old_offset: committed.get(&topic_partition).copied(),
            topic_partition,
            new_offset,
            clamped_from: None,
        });
    }
    Ok(resets)
}

/// Resolves `target` to an offset within the log of each partition.
async fn plan_resets(
    admin: &Admin,
    target: &OffsetResetTarget,
    partitions: &BTreeSet<TopicPartition>,
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<Vec<PartitionOffsetReset>, Failure> {
    let mut resets = Vec::new();
    for (topic_partition, offsets) in
        offset_reset::look_up_offsets(admin, partitions, committed, target).await?
    {
        let Some(requested) = target.requested_offset(&offsets) else {
            let (topic, partition) = topic_partition;
            return Err(Failure::msg(format_args!(
                "cannot shift the offset: nothing is committed for {topic}-{partition}"
            )));
        };

        let new_offset = offsets.clamp_to_log(requested);
        resets.push(PartitionOffsetReset {
            topic_partition,
            old_offset: offsets.committed,
            new_offset,
            clamped_from: (new_offset != requested).then_some(requested),
        });
    }
    Ok(resets)
}

fn print_offset_resets(
    resets: &[PartitionOffsetReset],
    executed: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        for reset in resets {
            let (topic, partition) = &reset.topic_partition;
            print_json(&ResetJson {
                topic,
                partition: *partition,
                from: reset.old_offset,
                to: reset.new_offset,
                executed,
            })?;
        }
        return Ok(());
    }

    let rows: Vec<Vec<String>> = resets.iter().map(reset_row).collect();
    output::print_table(&["TOPIC", "PARTITION", "FROM", "TO"], &rows)?;

    for reset in resets {
        if let Some(requested) = reset.clamped_from {
            let (topic, partition) = &reset.topic_partition;
            eprintln!(
                "thalweg: offset {requested} is out of range for {topic}-{partition}; using the nearest offset, {}",
                reset.new_offset
            );
        }
    }

    if !executed {
        eprintln!("thalweg: nothing was changed; use --execute to apply the reset");
    }
    Ok(())
}

fn reset_row(reset: &PartitionOffsetReset) -> Vec<String> {
    let (topic, partition) = &reset.topic_partition;
    let old_offset = match reset.old_offset {
        Some(offset) => offset.to_string(),
        None => "-".to_owned(),
    };
    vec![
        topic.clone(),
        partition.to_string(),
        old_offset,
        reset.new_offset.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_topics_with_and_without_partitions() {
        let parsed = |name: &str, partitions: &[i32]| {
            Ok(TopicSelection {
                name: name.to_owned(),
                partitions: partitions.to_vec(),
            })
        };
        assert_eq!(parse_topic_selection("rides"), parsed("rides", &[]));
        assert_eq!(parse_topic_selection("rides:0,2"), parsed("rides", &[0, 2]));
        for bad in ["", ":1", "rides:", "rides:x", "rides:-1", "rides:1,"] {
            assert!(parse_topic_selection(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn times_before_1970_are_clamped() {
        let target = |to_datetime: Option<i64>, by_duration: Option<i64>| {
            let options = ResetTarget {
                to: None,
                to_earliest: false,
                to_latest: false,
                to_offset: None,
                to_datetime,
                shift_by: None,
                by_duration,
            };
            options.to_target()
        };

        assert_eq!(target(Some(-1), None), OffsetResetTarget::Time(0));
        assert_eq!(target(None, Some(i64::MAX)), OffsetResetTarget::Time(0));
    }
}
