//! `kafka-consumer-groups`.
//!
//! Kafka's tool prints an error but exits with status 0 if a group to describe or delete does not exist, or a group to
//! reset or delete is active. Init containers that run again rely on this, so these commands do the same.

use crate::cmd::group::reset::{
    TopicSelection, parse_duration_arg, parse_time_arg, parse_topic_selection, resolve_partitions,
};
use admin_tools::offset_reset::{self, GroupKind, OffsetResetTarget, PartitionOffsets};
use clap::{ArgGroup, Args};
use cli_common::output::{Failure, print_line, sanitize_for_terminal};
use cli_common::time::now_ms;
use client::{Admin, ErrorCode, GroupDescription, GroupMember, Isolation, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};

/// The cell for a value that is unknown or does not exist.
const MISSING: &str = "-";

#[derive(Args)]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("groups").conflicts_with("list"))]
#[command(group = ArgGroup::new("view").conflicts_with_all(["list", "reset_offsets", "delete"]))]
#[command(group = ArgGroup::new("scope").conflicts_with_all(["list", "describe", "delete"]))]
#[command(group = ArgGroup::new("target").conflicts_with_all(["list", "describe", "delete"]))]
#[command(group = ArgGroup::new("mode").conflicts_with_all(["list", "describe", "delete"]))]
pub(super) struct ConsumerGroupsArgs {
    /// List consumer groups
    #[arg(long, group = "action")]
    list: bool,
    /// Describe groups
    #[arg(long, group = "action", requires = "groups")]
    describe: bool,
    /// Reset the offsets of inactive groups
    #[arg(long, group = "action", requires_all = ["groups", "scope", "target"])]
    reset_offsets: bool,
    /// Delete inactive groups and their offsets
    #[arg(long, group = "action", requires = "groups")]
    delete: bool,
    /// A group
    #[arg(long, group = "groups")]
    group: Vec<String>,
    /// All consumer groups
    #[arg(long, group = "groups")]
    all_groups: bool,
    /// Describe the offsets (the default)
    #[arg(long, group = "view")]
    offsets: bool,
    /// Describe the members
    #[arg(long, group = "view")]
    members: bool,
    /// Describe the state
    #[arg(long, group = "view")]
    state: bool,
    /// Reset a topic, or some of its partitions
    #[arg(long, group = "scope", value_name = "TOPIC[:P,P..]", value_parser = parse_topic_selection)]
    topic: Vec<TopicSelection>,
    /// Reset all partitions with committed offsets
    #[arg(long, group = "scope")]
    all_topics: bool,
    /// Reset to the earliest offset
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// Reset to the latest offset
    #[arg(long, group = "target")]
    to_latest: bool,
    /// Keep the committed offset, or reset to the latest offset if there is none
    #[arg(long, group = "target")]
    to_current: bool,
    /// Reset to this offset
    #[arg(long, group = "target")]
    to_offset: Option<i64>,
    /// Reset to the first record at or after this time
    #[arg(long, group = "target", value_parser = parse_time_arg)]
    to_datetime: Option<i64>,
    /// Reset to the first record written in this last duration, such as PT1H
    #[arg(long, group = "target", value_parser = parse_duration_arg)]
    by_duration: Option<i64>,
    /// Shift by this many offsets
    #[arg(long, group = "target", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Apply the reset
    #[arg(long, group = "mode")]
    execute: bool,
    /// Only show the new offsets (the default)
    #[arg(long, group = "mode")]
    dry_run: bool,
}

impl ConsumerGroupsArgs {
    fn target(&self) -> OffsetResetTarget {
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
            assert!(self.to_latest || self.to_current, "clap requires a target");
            OffsetResetTarget::Latest
        }
    }
}

pub(super) async fn run(admin: &Admin, args: &ConsumerGroupsArgs) -> Result<(), Failure> {
    let groups = if args.list || args.all_groups {
        consumer_groups(admin).await?
    } else {
        args.group.clone()
    };

    if args.reset_offsets {
        return reset(admin, &groups, args).await;
    }
    if args.delete {
        return delete(admin, &groups).await;
    }
    for group in &groups {
        if args.describe {
            describe(admin, group, args).await?;
        } else {
            print_line(sanitize_for_terminal(group))?;
        }
    }
    Ok(())
}

async fn consumer_groups(admin: &Admin) -> Result<Vec<String>, Failure> {
    let mut groups = admin.list_groups(&[], &[]).await?;
    // A group that only stores offsets has no protocol type.
    groups.retain(|group| matches!(group.protocol_type.as_str(), "consumer" | ""));
    Ok(groups.into_iter().map(|group| group.id).collect())
}

async fn find_group(admin: &Admin, id: &str) -> Result<Option<GroupDescription>, Failure> {
    match admin.describe_group(id, false).await {
        Ok(group) if matches!(group.group_type, "classic" | "consumer") => Ok(Some(group)),
        Ok(_) => Err(Failure::msg(format!("group {id} is not a consumer group"))),
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn describe(admin: &Admin, id: &str, args: &ConsumerGroupsArgs) -> Result<(), Failure> {
    let Some(group) = find_group(admin, id).await? else {
        return print_line(format_args!(
            "\nError: Executing consumer group command failed due to \
             org.apache.kafka.common.errors.GroupIdNotFoundException: Group {id} not found."
        ));
    };

    let name = sanitize_for_terminal(id);
    match group.state.as_str() {
        "Empty" => eprintln!("\nConsumer group '{name}' has no active members."),
        "Stable" => {}
        _ => eprintln!("\nWarning: Consumer group '{name}' is rebalancing."),
    }

    let describes_offsets = args.offsets || !(args.state || args.members);
    if describes_offsets {
        print_offsets(admin, &group).await
    } else if args.state {
        print_state(admin, &group)
    } else {
        print_members(&group)
    }
}

async fn print_offsets(admin: &Admin, group: &GroupDescription) -> Result<(), Failure> {
    let owners = admin_tools::partition_owners(group);
    let committed = offset_reset::committed_offsets(admin, &group.id, GroupKind::Consumer).await?;

    let mut partitions = BTreeMap::new();
    for partition in owners.keys().chain(committed.keys()) {
        partitions.insert(partition.clone(), committed.get(partition).copied());
    }
    if partitions.is_empty() {
        return Ok(());
    }

    let mut rows = Vec::new();
    for (key, lag) in admin.group_lag(&partitions).await? {
        let owner = owners.get(&key);
        let member = group
            .members
            .iter()
            .find(|member| Some(&member.id) == owner);
        let log_end = (lag.log_end >= 0).then_some(lag.log_end);
        let difference = log_end.zip(lag.committed).map(|(end, offset)| end - offset);

        let (topic, partition) = key;
        let mut row = vec![group.id.clone(), topic, partition.to_string()];
        row.extend([lag.committed, log_end, difference].map(number_cell));
        row.extend(member.map_or_else(|| [MISSING; 3].map(str::to_owned), member_cells));
        rows.push(row);
    }

    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("CURRENT-OFFSET", 15),
        ("LOG-END-OFFSET", 15),
        ("LAG", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 0),
    ];
    print_line(format_table(&columns, &rows))
}

fn print_state(admin: &Admin, group: &GroupDescription) -> Result<(), Failure> {
    let metadata = admin.client().metadata();
    let address = match metadata.brokers.get(&group.coordinator) {
        Some(broker) => broker.address(),
        None => MISSING.to_owned(),
    };
    let assignor = match group.assignor.as_str() {
        "" => MISSING,
        name => name,
    };

    let row = vec![
        group.id.clone(),
        format!("{address}  ({})", group.coordinator),
        assignor.to_owned(),
        group.state.clone(),
        group.members.len().to_string(),
    ];
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("ASSIGNMENT-STRATEGY", 20),
        ("STATE", 20),
        ("#MEMBERS", 0),
    ];
    print_line(format_table(&columns, &[row]))
}

fn print_members(group: &GroupDescription) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for member in &group.members {
        let topics = member.assignment.iter().flat_map(BTreeMap::values);
        let partition_count: usize = topics.map(Vec::len).sum();

        let mut row = vec![group.id.clone()];
        row.extend(member_cells(member));
        row.push(partition_count.to_string());
        rows.push(row);
    }

    let columns = [
        ("GROUP", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 15),
        ("#PARTITIONS", 0),
    ];
    print_line(format_table(&columns, &rows))
}

fn member_cells(member: &GroupMember) -> [String; 3] {
    [&member.id, &member.client_host, &member.client_id].map(String::clone)
}

fn number_cell(number: Option<i64>) -> String {
    number.map_or_else(|| MISSING.to_owned(), |number| number.to_string())
}

async fn delete(admin: &Admin, groups: &[String]) -> Result<(), Failure> {
    let ids: BTreeSet<&String> = groups.iter().collect();

    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for id in ids {
        let name = sanitize_for_terminal(id);
        let Err(error) = admin.delete_group(id).await else {
            deleted.push(format!("'{name}'"));
            continue;
        };

        let exception = match error.code() {
            Some(ErrorCode::GroupIdNotFound) => {
                "GroupIdNotFoundException: The group id does not exist."
            }
            Some(ErrorCode::NonEmptyGroup) => "GroupNotEmptyException: The group is not empty.",
            _ => {
                print_deleted_groups(&deleted)?;
                return Err(error.into());
            }
        };
        failures.push(format!(
            "* Group '{name}' could not be deleted due to: org.apache.kafka.common.errors.{exception}"
        ));
    }

    if failures.is_empty() {
        let deleted = deleted.join(", ");
        return print_line(format_args!(
            "Deletion of requested consumer groups ({deleted}) was successful."
        ));
    }

    print_line("\nError: Deletion of some consumer groups failed:")?;
    print_line(failures.join("\n"))?;
    print_deleted_groups(&deleted)
}

/// Prints the quoted names of the groups that a partly failed `--delete` has deleted, if there are any.
fn print_deleted_groups(deleted: &[String]) -> Result<(), Failure> {
    if deleted.is_empty() {
        return Ok(());
    }

    let deleted = deleted.join(", ");
    print_line(format_args!(
        "\nThese consumer groups were deleted successfully: {deleted}"
    ))
}

async fn reset(admin: &Admin, groups: &[String], args: &ConsumerGroupsArgs) -> Result<(), Failure> {
    if !args.execute && !args.dry_run {
        eprintln!("WARN: No action will be performed as the --execute option is missing.");
    }

    let mut rows = Vec::new();
    for id in groups {
        if let Some(group) = find_group(admin, id).await?
            && group.state != "Empty"
        {
            print_line(format_args!(
                "\nError: Assignments can only be reset if the group '{id}' is inactive, but the current state is {}.",
                group.state
            ))?;
            continue;
        }

        let offsets = new_offsets(admin, id, args).await?;
        if args.execute && !offsets.is_empty() {
            offset_reset::set_offsets(admin, id, GroupKind::Consumer, &offsets).await?;
        }
        for ((topic, partition), offset) in offsets {
            rows.push(vec![
                id.clone(),
                topic,
                partition.to_string(),
                offset.to_string(),
            ]);
        }
    }

    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("NEW-OFFSET", 0),
    ];
    print_line(format_table(&columns, &rows))
}

/// Returns the offset to which each selected partition of a group is to be reset.
async fn new_offsets(
    admin: &Admin,
    group: &str,
    args: &ConsumerGroupsArgs,
) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let committed = offset_reset::committed_offsets(admin, group, GroupKind::Consumer).await?;
    let partitions = if args.all_topics {
        committed.keys().cloned().collect()
    } else {
        resolve_partitions(admin, &args.topic).await?
    };

    let client = admin.client();
    let isolation = Isolation::ReadUncommitted;
    let target = args.target();

    let mut offsets = BTreeMap::new();
    for key in partitions {
        // As in Kafka, a committed offset stays even if it is outside the log.
        if args.to_current
            && let Some(&offset) = committed.get(&key)
        {
            offsets.insert(key, offset);
            continue;
        }

        let (topic, partition) = &key;
        let (start, end) = client.offset_range(topic, *partition, isolation).await?;
        let mut known = PartitionOffsets {
            start,
            end,
            committed: committed.get(&key).copied(),
            target_offset: None,
        };
        if let OffsetResetTarget::Time(time_ms) = target {
            let (offset, _) = client
                .list_offset(topic, *partition, time_ms, isolation)
                .await?;
            known.target_offset = Some(offset);
        }

        let Some(offset) = target.offset(&known) else {
            return Err(Failure::msg(format!(
                "cannot shift the offset: nothing is committed for {topic}-{partition}"
            )));
        };
        offsets.insert(key, offset);
    }
    Ok(offsets)
}

/// Formats a table that starts with an empty line. Each column has a heading and a minimum width.
fn format_table(columns: &[(&str, usize)], rows: &[Vec<String>]) -> String {
    let mut lines = vec![String::new(); 1 + rows.len()];

    for (index, &(heading, width_min)) in columns.iter().enumerate() {
        let values = rows.iter().map(|row| sanitize_for_terminal(&row[index]));
        let cells: Vec<_> = [heading.into()].into_iter().chain(values).collect();
        let lengths = cells.iter().map(|cell| cell.chars().count());
        let width = lengths.fold(width_min, usize::max);

        for (line, cell) in lines.iter_mut().zip(&cells) {
            line.push_str(&format!("{cell:width$} "));
        }
    }

    let lines: Vec<&str> = lines.iter().map(|line| line.trim_end()).collect();
    format!("\n{}", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::format_table;

    #[test]
    fn columns_have_their_minimum_width_or_that_of_the_longest_cell() {
        let columns = [("GROUP", 7), ("TOPIC", 7), ("LAG", 0)];
        let row = ["g", "long-topic", "2"].map(str::to_owned).to_vec();

        assert_eq!(
            format_table(&columns, &[row]),
            "\nGROUP   TOPIC      LAG\ng       long-topic 2"
        );
    }
}
