//! `thalweg group describe`.

use super::{lag, rebalance_history};
use crate::cmd::group::messages::{NO_GROUPS_MESSAGE, explain_group_error};
use crate::json::print_json;
use admin_tools::lag::{OffsetState, PartitionLag, measure_lag};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use cli_common::time::now_ms;
use client::{Admin, DescribeGroupOptions, GroupDescription, GroupMember, NextRecord};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The log start or end offset in JSON output if it is unknown.
const UNKNOWN_OFFSET: i64 = -1;

#[derive(Serialize)]
struct GroupJson<'a> {
    group: &'a str,
    #[serde(rename = "type")]
    group_type: &'a str,
    state: &'a str,
    assignor: &'a str,
    epoch: Option<i32>,
    coordinator: i32,
    members: Vec<MemberJson<'a>>,
    offsets: Vec<PartitionJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rebalances: Option<Value>,
}

#[derive(Serialize)]
struct MemberJson<'a> {
    member: &'a str,
    instance: Option<&'a str>,
    client: &'a str,
    host: &'a str,
    epoch: Option<i32>,
    partitions: Option<&'a BTreeMap<String, Vec<i32>>>,
}

#[derive(Serialize)]
struct PartitionJson<'a> {
    topic: &'a str,
    partition: i32,
    committed: Option<i64>,
    metadata: &'a str,
    log_start: i64,
    log_end: i64,
    lag: Option<u64>,
    lag_seconds: Option<f64>,
    next: Option<NextRecordJson>,
    deleted_unread: u64,
    has_leader: bool,
    member: Option<&'a str>,
    is_upper_bound: bool,
    in_transactions: u64,
}

#[derive(Serialize)]
struct NextRecordJson {
    offset: i64,
    timestamp_ms: i64,
}

/// Describes the given groups, or all groups if `group_ids` is empty.
pub(super) async fn run(
    admin: &Admin,
    group_ids: &[String],
    with_history: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let group_ids = if group_ids.is_empty() {
        let groups = admin.list_groups(&[], &[]).await?;
        groups.into_iter().map(|group| group.id).collect()
    } else {
        group_ids.to_vec()
    };
    if group_ids.is_empty() {
        output::print_empty_notice(format, NO_GROUPS_MESSAGE);
    }

    let extras = DescribeGroupOptions {
        rebalance_history: with_history,
        // The empty options string requests the current lag of each partition.
        lag: Some(String::new()),
    };
    for (index, id) in group_ids.iter().enumerate() {
        let group = admin
            .describe_group_with(id, &extras)
            .await
            .map_err(|error| explain_group_error(id, error))?;
        let report = measure_lag(admin, &group, now_ms).await?;

        if format == OutputFormat::Json {
            print_json(&group_json(&group, &report.partitions, with_history)?)?;
            continue;
        }

        if index > 0 {
            output::print_line("")?;
        }
        print_group(&group, &report.partitions)?;
        if let Some(note) = lag::hidden_topics_note(&group.id, &report) {
            output::print_line(output::sanitize_for_terminal(&note))?;
        }
        if with_history {
            rebalance_history::print_history(&group)?;
        }
    }
    Ok(())
}

fn print_group(group: &GroupDescription, rows: &[PartitionLag]) -> Result<(), Failure> {
    output::print_line(group_heading(group))?;

    if !group.members.is_empty() {
        output::print_line("")?;
        let members: Vec<Vec<String>> = group.members.iter().map(member_row).collect();
        output::print_table(
            &["MEMBER", "INSTANCE", "CLIENT", "HOST", "PARTITIONS"],
            &members,
        )?;
    }

    if rows.is_empty() {
        return output::print_line("\nno committed offsets");
    }
    output::print_line("")?;
    let cells: Vec<Vec<String>> = rows.iter().map(offset_row).collect();
    output::print_table(
        &[
            "TOPIC",
            "PARTITION",
            "COMMITTED",
            "END",
            "LAG",
            "LAG SECONDS",
            "MEMBER",
        ],
        &cells,
    )?;

    for row in rows {
        if let Some(note) = row_note(row) {
            output::print_line(note)?;
        }
    }
    Ok(())
}

fn group_heading(group: &GroupDescription) -> String {
    let assignor = if group.assignor.is_empty() {
        String::new()
    } else {
        format!(", assignor {}", group.assignor)
    };
    let epoch = group
        .epoch
        .map(|epoch| format!(", epoch {epoch}"))
        .unwrap_or_default();

    format!(
        "group {}, {}, {}{}{epoch}, {}, coordinator {}",
        output::sanitize_for_terminal(&group.id),
        group.group_type,
        output::sanitize_for_terminal(&group.state),
        output::sanitize_for_terminal(&assignor),
        output::format_count(group.members.len(), "member"),
        group.coordinator
    )
}

fn member_row(member: &GroupMember) -> Vec<String> {
    let partitions = match &member.assignment {
        None => "cannot be read".to_owned(),
        Some(topics) if topics.is_empty() => "-".to_owned(),
        Some(topics) => {
            let mut assignments = Vec::new();
            for (topic, partitions) in topics {
                assignments.push(format!("{topic}:{}", output::format_ranges(partitions)));
            }
            assignments.join(" ")
        }
    };
    let host = member.client_host.trim_start_matches('/').to_owned();
    let instance = member.instance_id.clone().unwrap_or_else(|| "-".to_owned());

    vec![
        member.id.clone(),
        instance,
        member.client_id.clone(),
        host,
        partitions,
    ]
}

/// Formats a partition's table row. An unknown value is a dash.
fn offset_row(row: &PartitionLag) -> Vec<String> {
    let offset_cell =
        |offset: Option<i64>| offset.map_or("-".to_owned(), |offset| offset.to_string());
    let seconds = match row.lag.seconds {
        Some(seconds) => format!("{seconds:.3}"),
        None if row.lag.lost > 0 => "deleted".to_owned(),
        None => "-".to_owned(),
    };

    vec![
        row.topic.clone(),
        row.partition.to_string(),
        offset_cell(row.committed),
        offset_cell(row.log_end),
        row.lag.count().cell(|records| records.to_string()),
        seconds,
        row.member.clone().unwrap_or_else(|| "-".to_owned()),
    ]
}

/// Returns a note that explains a partition's lag, if the numbers alone could mislead.
fn row_note(row: &PartitionLag) -> Option<String> {
    let note = unknown_lag_note(row).or_else(|| position_note(row))?;
    Some(format!("{}-{}: {note}", row.topic, row.partition))
}

/// Explains a lag that is unknown because the partition could not be read.
fn unknown_lag_note(row: &PartitionLag) -> Option<String> {
    let note = match row.state {
        OffsetState::Unreachable => {
            "the partition has no leader that responds, so the group's lag is unknown"
        }
        OffsetState::Unauthorized => "the group's lag is unknown without Describe on the topic",
        OffsetState::Deleted => "the partition no longer exists",
        _ if row.next == Some(NextRecord::Unauthorized) && row.lag.seconds.is_none() => {
            "the time lag is unknown without Read on the topic"
        }
        _ => return None,
    };
    Some(note.to_owned())
}

/// Explains a group's position if an open transaction blocks it, nothing is committed, or it is outside the log.
fn position_note(row: &PartitionLag) -> Option<String> {
    if let Some(blocked @ 1..) = row.lag.in_transactions {
        return Some(format!(
            "{blocked} more offsets are blocked by an open transaction"
        ));
    }
    if row.lag.lost > 0 {
        return Some(format!(
            "the next {} records were deleted before being read, so the time lag is unknown; the log start \
             offset is {}",
            row.lag.lost, row.log_start?
        ));
    }

    match row.state {
        OffsetState::NothingCommitted | OffsetState::NegativeOffset if row.lag.has_records() => {
            Some("nothing is committed, so all records in the log count as lag".to_owned())
        }
        OffsetState::PastEnd => Some(format!(
            "committed offset {} is beyond the log end offset {}",
            row.committed?, row.log_end?
        )),
        _ => None,
    }
}

fn group_json<'a>(
    group: &'a GroupDescription,
    rows: &'a [PartitionLag],
    with_history: bool,
) -> Result<GroupJson<'a>, Failure> {
    let rebalances = with_history.then(|| rebalance_history::history_json(group));

    Ok(GroupJson {
        group: &group.id,
        group_type: group.group_type,
        state: &group.state,
        assignor: &group.assignor,
        epoch: group.epoch,
        coordinator: group.coordinator,
        members: group.members.iter().map(member_json).collect(),
        offsets: rows.iter().map(partition_json).collect(),
        rebalances: rebalances.transpose()?,
    })
}

fn member_json(member: &GroupMember) -> MemberJson<'_> {
    MemberJson {
        member: &member.id,
        instance: member.instance_id.as_deref(),
        client: &member.client_id,
        host: &member.client_host,
        epoch: member.epoch,
        partitions: member.assignment.as_ref(),
    }
}

fn partition_json(row: &PartitionLag) -> PartitionJson<'_> {
    let next = match row.next {
        Some(NextRecord::Available {
            offset,
            timestamp_ms,
        }) => Some(NextRecordJson {
            offset,
            timestamp_ms,
        }),
        _ => None,
    };

    PartitionJson {
        topic: &row.topic,
        partition: row.partition,
        committed: row.committed,
        metadata: &row.metadata,
        log_start: row.log_start.unwrap_or(UNKNOWN_OFFSET),
        log_end: row.log_end.unwrap_or(UNKNOWN_OFFSET),
        lag: row.lag.records,
        lag_seconds: row.lag.seconds,
        next,
        deleted_unread: row.lag.lost,
        has_leader: row.state != OffsetState::Unreachable,
        member: row.member.as_deref(),
        is_upper_bound: row.lag.is_upper_bound,
        in_transactions: row.lag.in_transactions.unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::{NextRecord, PartitionLag, offset_row, partition_json, row_note};
    use crate::json::to_json;
    use client::GroupLag;

    fn lag_row(
        committed: Option<i64>,
        (log_start, log_end): (i64, i64),
        next: NextRecord,
    ) -> PartitionLag {
        let lookup = GroupLag {
            committed,
            log_start,
            log_end,
            next,
        };
        PartitionLag::from_lookup(&("t".to_owned(), 3), &lookup, 10_500)
    }

    fn next_at(timestamp_ms: i64) -> NextRecord {
        NextRecord::Available {
            offset: 4,
            timestamp_ms,
        }
    }

    #[test]
    fn rows_and_notes_say_what_is_unknown() {
        let deleted = NextRecord::Deleted {
            log_start_offset: 6,
        };
        let caught_up = NextRecord::CaughtUp;
        for (committed, log, next, cells, note) in [
            (Some(4), (0, 9), next_at(10_000), "4 9 <=5 0.500", None),
            // A producer's clock may be ahead.
            (Some(4), (0, 9), next_at(11_000), "4 9 <=5 -0.500", None),
            (Some(9), (0, 9), caught_up, "9 9 0 0.000", None),
            (
                None,
                (0, 9),
                caught_up,
                "- 9 <=9 -",
                Some("nothing is committed"),
            ),
            (
                Some(4),
                (6, 9),
                deleted,
                "4 9 <=3 deleted",
                Some("next 2 records were deleted"),
            ),
            (
                Some(4),
                (-1, -1),
                caught_up,
                "4 - - -",
                Some("no longer exists"),
            ),
            (
                Some(4),
                (-1, -1),
                NextRecord::Unreachable,
                "4 - - -",
                Some("has no leader"),
            ),
            (
                Some(12),
                (0, 9),
                caught_up,
                "12 9 0 0.000",
                Some("beyond the log end offset 9"),
            ),
        ] {
            let row = lag_row(committed, log, next);
            assert_eq!(offset_row(&row)[2..6].join(" "), cells);

            let actual = row_note(&row);
            assert_eq!(actual.is_some(), note.is_some(), "{cells}: {actual:?}");
            assert!(
                actual
                    .unwrap_or_default()
                    .contains(note.unwrap_or_default()),
                "{cells}"
            );
        }
    }

    #[test]
    fn open_transaction_has_a_note() {
        let mut row = lag_row(Some(9), (0, 9), NextRecord::CaughtUp);
        row.lag.in_transactions = Some(2);
        assert_eq!(
            row_note(&row).unwrap(),
            "t-3: 2 more offsets are blocked by an open transaction"
        );
    }

    #[test]
    fn json_of_a_partition_has_its_released_fields() {
        let json = to_json(&partition_json(&lag_row(Some(4), (0, 9), next_at(10_000))));
        let expected = concat!(
            r#"{"topic":"t","partition":3,"committed":4,"metadata":"","log_start":0,"log_end":9,"lag":5,"#,
            r#""lag_seconds":0.5,"next":{"offset":4,"timestamp_ms":10000},"deleted_unread":0,"has_leader":true,"#,
            r#""member":null,"is_upper_bound":true,"in_transactions":0}"#
        );
        assert_eq!(json.to_string(), expected);
    }
}
