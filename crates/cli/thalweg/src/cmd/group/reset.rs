//! `thalweg group reset-offsets`.

use super::{explain_group_error, lag};
use crate::cmd::topic::select_partitions;
use crate::names;
use crate::position::{OffsetPosition, parse_position};
use clap::Args;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::time::{now_ms, parse_duration_millis, parse_millis};
use client::{Admin, CommittedOffset, DescribeGroupOptions, Isolation, TopicPartition};
use serde_json::json;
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
    match admin.describe_group(group, false).await {
        Ok(found) => Ok(found.group_type == "share"),
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn parse_topic_selection(text: &str) -> Result<TopicSelection, String> {
    let (name, partitions) = text.split_once(':').unwrap_or((text, ""));
    let number = |word: &str| {
        word.trim()
            .parse::<i32>()
            .ok()
            .filter(|number| *number >= 0)
    };
    let read: Option<Vec<i32>> = match text.contains(':') {
        true => partitions.split(',').map(number).collect(),
        false => Some(Vec::new()),
    };
    match read {
        Some(partitions) if !name.is_empty() => Ok(TopicSelection {
            name: name.to_owned(),
            partitions,
        }),
        _ => Err(format!("expected TOPIC or TOPIC:P,P.., got `{text}`")),
    }
}

fn parse_time_arg(text: &str) -> Result<i64, String> {
    parse_millis(text)
        .ok_or_else(|| "expected a time such as 2026-11-24T10:00Z or @1795514400000".to_owned())
}

fn parse_duration_arg(text: &str) -> Result<i64, String> {
    parse_duration_millis(text)
        .ok_or_else(|| "expected a duration such as 90s, 15m, 2h, 7d or P1DT2H".to_owned())
}

/// A partition whose offset is being reset.
struct PartitionOffsetReset {
    topic_partition: TopicPartition,
    old_offset: Option<i64>,
    new_offset: i64,
    /// The requested offset, if it was outside the log and had to be clamped.
    clamped_from: Option<i64>,
}

pub(super) async fn run(
    admin: &Admin,
    reset: &ResetOffsetsArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let group = &reset.group;
    require_empty_group(admin, group).await?;
    let is_share = is_share(admin, group).await?;
    let committed = if is_share {
        let offsets = admin.share_offsets(group).await?.into_iter();
        offsets
            .filter_map(|(tp, offset)| Some((tp, offset.start?)))
            .collect_map()
    } else {
        let offsets = admin
            .group_offsets(group, Isolation::ReadUncommitted)
            .await?
            .into_iter();
        offsets
            .map(|(tp, committed)| (tp, committed.offset))
            .collect_map()
    };
    let selected = selected_partitions(admin, reset, &committed).await?;
    if selected.is_empty() {
        return Err(Failure::msg(format_args!(
            "group {group} has no committed offsets: specify topics with --topic"
        )));
    }
    let mut moved = Vec::new();
    for tp in selected {
        let from = committed.get(&tp).copied();
        moved.push(plan_partition_reset(admin, &reset.to, tp, from).await?);
    }
    if reset.execute && is_share {
        let offsets = moved
            .iter()
            .map(|one| (one.topic_partition.clone(), one.new_offset))
            .collect_map();
        admin
            .alter_share_offsets(group, &offsets)
            .await
            .map_err(|error| explain_group_error(group, error))?;
    } else if reset.execute {
        let offsets = moved.iter().map(|one| {
            let committed = CommittedOffset {
                offset: one.new_offset,
                leader_epoch: -1,
                metadata: String::new(),
            };
            (one.topic_partition.clone(), committed)
        });
        // If a member has joined the group since it was found to be empty, the coordinator rejects this commit.
        admin
            .commit_group_offsets(group, &offsets.collect())
            .await
            .map_err(|error| explain_group_error(group, error))?;
    }
    print_offset_resets(&moved, reset.execute, format)
}

async fn require_empty_group(admin: &Admin, group: &str) -> Result<(), Failure> {
    let extras = DescribeGroupOptions {
        rebalance_history: false,
        lag: Some(String::new()),
    };
    match admin.describe_group_with(group, &extras).await {
        Ok(found) if found.state == "Empty" => {
            if let Some(note) = lag::hidden_topics_note(&found)? {
                eprintln!("thalweg: {}", output::sanitize_for_terminal(&note));
            }
            Ok(())
        }
        Ok(found) => Err(Failure::msg(format_args!(
            "group {group} is in state {} with {}: stop all members first, or their commits would undo the reset",
            found.state,
            output::format_count(found.members.len(), "member")
        ))),
        // It is not an error if the group does not exist yet. When the group is first used, it starts at the offsets
        // set by this command.
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(()),
        Err(error) => Err(error.into()),
    }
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
pub(super) async fn resolve_partitions(
    admin: &Admin,
    topics: &[TopicSelection],
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut selected = BTreeSet::new();
    for TopicSelection { name, partitions } in topics {
        let described = names::find_topic(admin, name).await?;
        selected.extend(
            select_partitions(&described, partitions)?
                .into_iter()
                .map(|partition| (name.clone(), partition)),
        );
    }
    Ok(selected)
}

async fn plan_partition_reset(
    admin: &Admin,
    new_offset: &ResetTarget,
    topic_partition: TopicPartition,
    old_offset: Option<i64>,
) -> Result<PartitionOffsetReset, Failure> {
    let (topic, partition) = (topic_partition.0.as_str(), topic_partition.1);
    if let Some(new_offset) = new_offset.to {
        let new_offset = new_offset.offset(admin.client(), topic, partition).await?;
        return Ok(PartitionOffsetReset {
            topic_partition,
            old_offset,
            new_offset,
            clamped_from: None,
        });
    }
    let isolation = Isolation::ReadUncommitted;
    let (start, end) = admin
        .client()
        .offset_range(topic, partition, isolation)
        .await?;
    let requested = if new_offset.to_earliest {
        start
    } else if let Some(offset) = new_offset.to_offset {
        offset
    } else if let Some(by) = new_offset.shift_by {
        let Some(old_offset) = old_offset else {
            return Err(Failure::msg(format_args!(
                "cannot shift the offset: nothing is committed for {topic}-{partition}"
            )));
        };
        old_offset.saturating_add(by)
    } else if let Some(millis) = new_offset
        .to_datetime
        .or_else(|| Some(now_ms().saturating_sub(new_offset.by_duration?)))
    {
        // A partition with no record at or after that time is reset to its end offset.
        match admin
            .client()
            .list_offset(topic, partition, millis, isolation)
            .await?
            .0
        {
            -1 => end,
            found => found,
        }
    } else {
        end
    };
    let bounded = requested.clamp(start, end);
    Ok(PartitionOffsetReset {
        topic_partition,
        old_offset,
        new_offset: bounded,
        clamped_from: (bounded != requested).then_some(requested),
    })
}

fn print_offset_resets(
    moved: &[PartitionOffsetReset],
    executed: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return moved.iter().try_for_each(|one| {
            output::print_json_line(&json!({
                "topic": one.topic_partition.0, "partition": one.topic_partition.1, "from": one.old_offset, "to": one.new_offset, "executed": executed,
            }))
        });
    }
    let row = |one: &PartitionOffsetReset| {
        let from = one
            .old_offset
            .map_or("-".to_owned(), |from| from.to_string());
        vec![
            one.topic_partition.0.clone(),
            one.topic_partition.1.to_string(),
            from,
            one.new_offset.to_string(),
        ]
    };
    output::print_table(
        &["TOPIC", "PARTITION", "FROM", "TO"],
        &moved.iter().map(row).collect::<Vec<_>>(),
    )?;
    for one in moved {
        if let Some(requested) = one.clamped_from {
            let (topic, partition) = &one.topic_partition;
            eprintln!(
                "thalweg: offset {requested} is out of range for {topic}-{partition}; using the nearest offset, {}",
                one.new_offset
            );
        }
    }
    if !executed {
        eprintln!("thalweg: nothing was changed; use --execute to apply the reset");
    }
    Ok(())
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
}
