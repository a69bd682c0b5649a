//! `thalweg group describe`.

use super::{lag, rebalance_history};
use crate::cmd::group::messages::{NO_GROUPS_MESSAGE, explain_group_error};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use cli_common::time::now_ms;
use client::{
    Admin, CommittedOffset, DescribeGroupOptions, GroupDescription, GroupLag, GroupMember,
    Isolation, NextRecord, TopicPartition,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::CollectMap;

/// One row of the output: a partition for which the group has a committed offset, or which is assigned to a group
/// member.
struct PartitionLagRow {
    topic_partition: TopicPartition,
    lag: GroupLag,
    /// Lag in records, if known.
    records: Option<i64>,
    /// Whether `records` is only an upper bound.
    is_upper_bound: bool,
    /// Time lag in seconds, if known.
    seconds: Option<f64>,
    /// The number of offsets that the group cannot read yet because they come after the start of an open transaction.
    open_txn_offsets: i64,
    metadata: String,
    member: Option<String>,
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
        let rows = lag_rows(admin, id, &group).await?;

        if format == OutputFormat::Json {
            output::print_json_line(&group_to_json(&group, &rows, with_history)?)?;
            continue;
        }

        if index > 0 {
            output::print_line("")?;
        }
        print_group(&group, &rows)?;
        if let Some(note) = lag::hidden_topics_note(&group)? {
            output::print_line(output::sanitize_for_terminal(&note))?;
        }
        if with_history {
            rebalance_history::print_history(&group)?;
        }
    }
    Ok(())
}

/// Returns one row for each partition of the group, using the coordinator's lag report if there is one.
async fn lag_rows(
    admin: &Admin,
    id: &str,
    group: &GroupDescription,
) -> Result<Vec<PartitionLagRow>, Failure> {
    let mut rows = if group.group_type == "share" {
        share_rows(admin, group).await?
    } else {
        let committed = admin.group_offsets(id, Isolation::ReadUncommitted).await?;
        build_lag_rows(admin, group, committed).await?
    };

    if let Some(report) = lag::parse_lag_report(group)? {
        apply_lag_report(&mut rows, &report);
    }
    Ok(rows)
}

/// Returns one output row for each partition of a share group. The offset shown is the share-partition start offset, so
/// some records after it may already be acknowledged.
async fn share_rows(
    admin: &Admin,
    group: &GroupDescription,
) -> Result<Vec<PartitionLagRow>, Failure> {
    let mut start_offsets = BTreeMap::new();
    for (topic_partition, share_offset) in admin.share_offsets(&group.id).await? {
        if let Some(offset) = share_offset.start {
            let committed = CommittedOffset {
                offset,
                leader_epoch: -1,
                metadata: String::new(),
            };
            start_offsets.insert(topic_partition, committed);
        }
    }
    let mut rows = build_lag_rows(admin, group, start_offsets).await?;

    // Read the lag again after the end offsets, so that a lag of zero covers every record before them.
    let offsets = admin.share_offsets(&group.id).await?;
    for row in &mut rows {
        if let Some(share_offset) = offsets.get(&row.topic_partition)
            && let Some(lag) = share_offset.lag
        {
            row.records = Some(lag);
        }

        // The stored start offset advances only with the next write, so it may still point at a record that was
        // acknowledged. If no records are left to read, the group's position is the end of the log.
        if row.records == Some(0) {
            row.seconds = Some(0.0);
            row.lag.committed = row.lag.committed.map(|start| start.max(row.lag.log_end));
            row.lag.next = NextRecord::CaughtUp;
        }

        // Show no owner, because several members of a share group may read the same partition.
        row.member = None;
    }
    Ok(rows)
}

/// Returns a row for each partition that has a committed offset, is in the coordinator's lag report, or is assigned.
async fn build_lag_rows(
    admin: &Admin,
    group: &GroupDescription,
    mut committed: BTreeMap<TopicPartition, CommittedOffset>,
) -> Result<Vec<PartitionLagRow>, Failure> {
    let mut requested: BTreeMap<TopicPartition, Option<i64>> = committed
        .iter()
        .map(|(topic_partition, committed)| (topic_partition.clone(), Some(committed.offset)))
        .collect_map();

    // Also add the partitions from the coordinator's lag report. That report includes partitions that the group has
    // never consumed, which Kafka's tool omits.
    if let Some(report) = lag::parse_lag_report(group)? {
        for entry in report["partitions"].as_array().into_iter().flatten() {
            requested.entry(lag::topic_partition(entry)).or_default();
        }
    }

    let mut owners = admin_tools::partition_owners(group);
    for topic_partition in owners.keys() {
        requested.entry(topic_partition.clone()).or_default();
    }

    let lags = admin.group_lag(&requested).await?;
    let now = now_ms();

    let mut rows = Vec::new();
    for (topic_partition, lag) in lags {
        let commit = committed.remove(&topic_partition);
        let member = owners.remove(&topic_partition);
        rows.push(PartitionLagRow {
            seconds: next_record_age_seconds(&lag, now),
            records: lag.records(),
            is_upper_bound: false,
            open_txn_offsets: 0,
            metadata: commit.map(|commit| commit.metadata).unwrap_or_default(),
            member,
            topic_partition,
            lag,
        });
    }
    Ok(rows)
}

/// Replaces the lag in `rows` with the values that the group coordinator reports. The coordinator counts actual
/// records, whereas `rows` initially holds differences between offsets.
fn apply_lag_report(rows: &mut [PartitionLagRow], report: &Value) {
    let entries = report["partitions"].as_array().into_iter().flatten();
    let entries: BTreeMap<TopicPartition, &Value> = entries
        .map(|entry| (lag::topic_partition(entry), entry))
        .collect_map();

    for row in rows {
        let Some(reported) = entries.get(&row.topic_partition) else {
            continue;
        };
        if reported["records"].is_null() {
            continue;
        }

        row.records = reported["records"].as_i64();
        row.is_upper_bound = reported["is_upper_bound"] == true;
        row.open_txn_offsets = reported["in_transactions"].as_i64().unwrap_or(0);

        // Keep the time lag that was computed by fetching the next record, because it is more precise than the
        // coordinator's. Use the coordinator's value only in two cases: the computed time lag is unknown, or no records
        // are left to read. In the second case, the fetched record may be a transaction marker.
        if row.seconds.is_none() || row.records == Some(0) {
            row.seconds = reported["seconds"].as_f64();
        }
    }
}

/// Returns the age of the next record in seconds. Negative if the producer's clock is ahead of the local clock.
fn next_record_age_seconds(lag: &GroupLag, now: i64) -> Option<f64> {
    // The time lag is unknown if the lag in records is.
    lag.records()?;

    match lag.next {
        NextRecord::CaughtUp => Some(0.0),
        NextRecord::Available { timestamp_ms, .. } => {
            Some(now.saturating_sub(timestamp_ms) as f64 / 1000.0)
        }
        NextRecord::Deleted { .. } | NextRecord::Unreachable | NextRecord::Unauthorized => None,
    }
}

fn print_group(group: &GroupDescription, rows: &[PartitionLagRow]) -> Result<(), Failure> {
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
fn offset_row(row: &PartitionLagRow) -> Vec<String> {
    let (topic, partition) = &row.topic_partition;
    let committed = match row.lag.committed {
        Some(offset) => offset.to_string(),
        None => "-".to_owned(),
    };
    let log_end = if row.lag.log_end >= 0 {
        row.lag.log_end.to_string()
    } else {
        "-".to_owned()
    };

    let records = match row.records {
        Some(records) if row.is_upper_bound => format!("<={records}"),
        Some(records) => records.to_string(),
        None => "-".to_owned(),
    };
    let seconds = match (row.seconds, row.lag.next) {
        (Some(seconds), _) => format!("{seconds:.3}"),
        (None, NextRecord::Deleted { .. }) => "deleted".to_owned(),
        (None, _) => "-".to_owned(),
    };

    vec![
        topic.clone(),
        partition.to_string(),
        committed,
        log_end,
        records,
        seconds,
        row.member.clone().unwrap_or_else(|| "-".to_owned()),
    ]
}

/// Returns a note that explains a partition's lag, if the numbers alone could mislead.
fn row_note(row: &PartitionLagRow) -> Option<String> {
    let (topic, partition) = &row.topic_partition;
    let note = unknown_lag_note(row).or_else(|| position_note(row))?;
    Some(format!("{topic}-{partition}: {note}"))
}

/// Explains a lag that is unknown because the partition could not be read.
fn unknown_lag_note(row: &PartitionLagRow) -> Option<String> {
    let note = match row.lag.next {
        NextRecord::Unreachable => "the partition has no leader, so the group's lag is unknown",
        NextRecord::Unauthorized if row.lag.log_end < 0 => {
            "the group's lag is unknown without Describe on the topic"
        }
        NextRecord::Unauthorized if row.seconds.is_none() => {
            "the time lag is unknown without Read on the topic"
        }
        _ => return None,
    };
    Some(note.to_owned())
}

/// Explains a group's position if an open transaction blocks it, nothing is committed, or it is outside the log.
fn position_note(row: &PartitionLagRow) -> Option<String> {
    if row.open_txn_offsets > 0 {
        let blocked = row.open_txn_offsets;
        return Some(format!(
            "{blocked} more offsets are blocked by an open transaction"
        ));
    }

    let Some(committed) = row.lag.committed else {
        return match row.records {
            Some(1..) => {
                Some("nothing is committed, so all records in the log count as lag".to_owned())
            }
            _ => None,
        };
    };

    let log_end = row.lag.log_end;
    if log_end < 0 {
        Some("the partition no longer exists".to_owned())
    } else if let NextRecord::Deleted { log_start_offset } = row.lag.next {
        let deleted = log_start_offset - committed;
        Some(format!(
            "the next {deleted} records were deleted before being read, so the time lag is unknown; the log start \
             offset is {log_start_offset}"
        ))
    } else if committed > log_end {
        Some(format!(
            "committed offset {committed} is beyond the log end offset {log_end}"
        ))
    } else {
        None
    }
}

fn group_to_json(
    group: &GroupDescription,
    rows: &[PartitionLagRow],
    with_history: bool,
) -> Result<Value, Failure> {
    let members: Vec<Value> = group.members.iter().map(member_to_json).collect();
    let offsets: Vec<Value> = rows.iter().map(row_to_json).collect();
    let mut value = json!({
        "group": group.id, "type": group.group_type, "state": group.state, "assignor": group.assignor,
        "epoch": group.epoch, "coordinator": group.coordinator, "members": members, "offsets": offsets,
    });

    if with_history {
        value["rebalances"] = rebalance_history::history_json(group)?;
    }
    Ok(value)
}

fn member_to_json(member: &GroupMember) -> Value {
    json!({
        "member": member.id, "instance": member.instance_id, "client": member.client_id, "host": member.client_host,
        "epoch": member.epoch, "partitions": member.assignment,
    })
}

fn row_to_json(row: &PartitionLagRow) -> Value {
    let (topic, partition) = &row.topic_partition;
    let next = match row.lag.next {
        NextRecord::Available {
            offset,
            timestamp_ms,
        } => json!({"offset": offset, "timestamp_ms": timestamp_ms}),
        NextRecord::CaughtUp
        | NextRecord::Deleted { .. }
        | NextRecord::Unreachable
        | NextRecord::Unauthorized => Value::Null,
    };

    json!({
        "topic": topic, "partition": partition, "committed": row.lag.committed, "metadata": row.metadata,
        "log_start": row.lag.log_start, "log_end": row.lag.log_end, "lag": row.records,
        "lag_seconds": row.seconds, "next": next, "deleted_unread": deleted_unread_count(&row.lag),
        "has_leader": row.lag.next != NextRecord::Unreachable, "member": row.member,
        "is_upper_bound": row.is_upper_bound, "in_transactions": row.open_txn_offsets,
    })
}

/// Returns the number of records that were deleted before the group read them.
fn deleted_unread_count(lag: &GroupLag) -> i64 {
    match (lag.next, lag.committed) {
        (NextRecord::Deleted { log_start_offset }, Some(committed)) => log_start_offset - committed,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lag_row(committed: Option<i64>, log: (i64, i64), next: NextRecord) -> PartitionLagRow {
        let lag = GroupLag {
            committed,
            log_start: log.0,
            log_end: log.1,
            next,
        };
        let seconds = next_record_age_seconds(&lag, 10_500);
        let (topic_partition, records) = (("t".to_owned(), 3), lag.records());
        let (is_upper_bound, open_txn_offsets, metadata, member) = (false, 0, String::new(), None);
        PartitionLagRow {
            topic_partition,
            records,
            lag,
            seconds,
            is_upper_bound,
            open_txn_offsets,
            metadata,
            member,
        }
    }

    #[test]
    fn lag_is_shown_as_unknown_when_it_cannot_be_computed() {
        let behind = lag_row(
            Some(4),
            (0, 9),
            NextRecord::Available {
                offset: 4,
                timestamp_ms: 10_000,
            },
        );
        assert_eq!(offset_row(&behind)[2..6], ["4", "9", "5", "0.500"]);
        let future_timestamp = lag_row(
            Some(4),
            (0, 9),
            NextRecord::Available {
                offset: 4,
                timestamp_ms: 11_000,
            },
        );
        assert_eq!(
            offset_row(&future_timestamp)[5],
            "-0.500",
            "a producer's clock may be ahead"
        );
        assert_eq!(
            offset_row(&lag_row(Some(9), (0, 9), NextRecord::CaughtUp))[2..6],
            ["9", "9", "0", "0.000"]
        );
        assert_eq!(
            offset_row(&lag_row(None, (0, 9), NextRecord::CaughtUp))[2..6],
            ["-", "9", "-", "-"]
        );
        let deleted = lag_row(
            Some(4),
            (6, 9),
            NextRecord::Deleted {
                log_start_offset: 6,
            },
        );
        assert_eq!(offset_row(&deleted)[2..6], ["4", "9", "3", "deleted"]);
        assert!(
            row_note(&deleted).is_some_and(|note| note.contains("next 2 records were deleted"))
        );
        let deleted_topic = lag_row(Some(4), (-1, -1), NextRecord::CaughtUp);
        assert_eq!(offset_row(&deleted_topic)[2..6], ["4", "-", "-", "-"]);
        assert!(row_note(&deleted_topic).is_some_and(|note| note.contains("no longer exists")));
        let offline = lag_row(Some(4), (-1, -1), NextRecord::Unreachable);
        assert_eq!(offset_row(&offline)[2..6], ["4", "-", "-", "-"]);
        assert!(row_note(&offline).is_some_and(|note| note.contains("has no leader")));
        assert!(
            row_note(&lag_row(Some(12), (0, 9), NextRecord::CaughtUp))
                .is_some_and(|note| note.contains("beyond the log end offset 9"))
        );
    }

    /// When the log ends with a transaction marker, a group that has read everything still has a lag of one offset. The
    /// coordinator reports zero records, and that count must be the one shown.
    #[test]
    fn lag_in_records_from_coordinator_is_preferred_to_offset_difference() {
        let mut rows = [
            lag_row(Some(8), (0, 9), NextRecord::CaughtUp),
            lag_row(None, (0, 9), NextRecord::CaughtUp),
        ];
        rows[1].topic_partition.1 = 4;
        let report = json!({"partitions": [
            {"topic": "t", "partition": 3, "records": 0, "is_upper_bound": false, "seconds": 0.0, "in_transactions": 2},
            {"topic": "t", "partition": 4, "records": 7, "is_upper_bound": true, "seconds": 1.5, "in_transactions": 0},
        ]});
        assert_eq!(
            offset_row(&rows[0])[4],
            "1",
            "without a report, lag should be the offset difference"
        );
        apply_lag_report(&mut rows, &report);
        assert_eq!(offset_row(&rows[0])[2..6], ["8", "9", "0", "0.000"]);
        assert!(row_note(&rows[0]).is_some_and(|note| {
            note.contains("2 more offsets are blocked by an open transaction")
        }));
        assert_eq!(offset_row(&rows[1])[2..6], ["-", "9", "<=7", "1.500"]);
        assert!(row_note(&rows[1]).is_some_and(|note| note.contains("nothing is committed")));
    }
}
