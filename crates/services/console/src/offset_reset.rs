//! Resets a group's offsets in two steps: one request returns a plan that previews the change, and a second request
//! executes it.
//!
//! The plan includes the group's current offsets, so you can undo a reset by resetting to those offsets.

use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{self, HandlerResult, HttpError, ok_json_response};
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, UserContext};
use admin_tools::offset_reset::{
    GroupKind, GroupStatus, OffsetResetTarget, PartitionOffsets, committed_offsets, group_status,
    set_offsets,
};
use axum::extract::Path;
use client::{Isolation, TopicPartition};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

/// Returns the offsets that a reset would set, and the reason that it cannot be executed now, if any.
pub(crate) async fn plan_reset(
    Caller { ctx, .. }: Caller,
    Path(group): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let target = parse_target(&body["to"])?;
    let status = group_status(&ctx.admin, &group).await?;
    let committed = committed_offsets(&ctx.admin, &group, status.kind).await?;
    let partitions = selected_partitions(&ctx, &body["topics"], &committed).await?;

    let mut moves = Vec::new();
    for (topic_partition, offsets) in
        look_up_offsets(&ctx, &partitions, &committed, &target).await?
    {
        let (topic, partition) = topic_partition;
        moves.push(json!({
            "topic": topic,
            "partition": partition,
            "from": offsets.committed.map(response::json_integer),
            "to": target.offset(&offsets).map(response::json_integer),
            "start": response::json_integer(offsets.start),
            "end": response::json_integer(offsets.end),
        }));
    }

    let plan = json!({"moves": moves, "error_message": blocked_reason(&group, status)});
    Ok(ok_json_response(&plan))
}

/// Parses the `to` field of a request: a keyword, or an object with exactly one kind of target.
fn parse_target(to: &Value) -> Result<OffsetResetTarget, HttpError> {
    let invalid = || {
        let forms = "\"earliest\", \"latest\", {\"offset\": N}, {\"time\": MS}, {\"shift\": N} or {\"group\": \"..\"}";
        HttpError::bad_request(format!("`to` must be {forms}, not {to}"))
    };

    if let Some(keyword) = to.as_str() {
        return match keyword {
            "earliest" => Ok(OffsetResetTarget::Earliest),
            "latest" => Ok(OffsetResetTarget::Latest),
            _ => Err(invalid()),
        };
    }

    let offset = to["offset"].as_i64();
    let time = to["time"].as_i64();
    let shift = to["shift"].as_i64();
    let group = to["group"].as_str();
    match (offset, time, shift, group) {
        (Some(offset @ 0..), None, None, None) => Ok(OffsetResetTarget::Offset(offset)),
        (None, Some(time @ 0..), None, None) => Ok(OffsetResetTarget::Time(time)),
        (None, None, Some(shift), None) => Ok(OffsetResetTarget::Shift(shift)),
        (None, None, None, Some(group)) => Ok(OffsetResetTarget::Group(group.to_owned())),
        _ => Err(invalid()),
    }
}

/// Returns the reason that the group's offsets cannot be reset now, if any.
fn blocked_reason(group: &str, status: GroupStatus) -> Option<String> {
    let members = status.member_count;
    if members == 0 {
        return None;
    }

    Some(format!(
        "{group} has {members} members: stop them first, or their commits would undo the offset reset"
    ))
}

/// Looks up the offsets that are needed to resolve `target` in each partition.
async fn look_up_offsets<'p>(
    ctx: &UserContext,
    partitions: &'p BTreeSet<TopicPartition>,
    committed: &BTreeMap<TopicPartition, i64>,
    target: &OffsetResetTarget,
) -> Result<Vec<(&'p TopicPartition, PartitionOffsets)>, HttpError> {
    let requested: Vec<(&str, i32)> = partitions
        .iter()
        .map(|(topic, partition)| (topic.as_str(), *partition))
        .collect();
    let isolation = Isolation::ReadUncommitted;
    let starts = ctx
        .client
        .list_offsets(&requested, EARLIEST_TIMESTAMP, isolation)
        .await?;
    let ends = ctx
        .client
        .list_offsets(&requested, LATEST_TIMESTAMP, isolation)
        .await?;

    let target_offsets = look_up_target_offsets(ctx, &requested, target).await?;

    let mut partition_offsets = Vec::new();
    for (topic_partition, key) in partitions.iter().zip(&requested) {
        let offsets = PartitionOffsets {
            start: starts[key],
            end: ends[key],
            committed: committed.get(topic_partition).copied(),
            target_offset: target_offsets.get(topic_partition).copied(),
        };
        partition_offsets.push((topic_partition, offsets));
    }
    Ok(partition_offsets)
}

/// Returns the offsets at the target's time, or those of the target's group. Other targets need no lookup.
async fn look_up_target_offsets(
    ctx: &UserContext,
    partitions: &[(&str, i32)],
    target: &OffsetResetTarget,
) -> Result<BTreeMap<TopicPartition, i64>, HttpError> {
    match target {
        OffsetResetTarget::Time(time) => {
            let offsets = ctx
                .client
                .list_offsets(partitions, *time, Isolation::ReadUncommitted)
                .await?;
            let owned = offsets
                .into_iter()
                .map(|((topic, partition), offset)| ((topic.to_owned(), partition), offset));
            Ok(owned.collect())
        }
        OffsetResetTarget::Group(group) => {
            let status = group_status(&ctx.admin, group).await?;
            Ok(committed_offsets(&ctx.admin, group, status.kind).await?)
        }
        _ => Ok(BTreeMap::new()),
    }
}

/// Returns all partitions of the topics listed in `topics`. If no list is given, uses the topics for which the group
/// has committed offsets.
async fn selected_partitions(
    ctx: &UserContext,
    topics: &Value,
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<BTreeSet<TopicPartition>, HttpError> {
    let names: BTreeSet<&str> = match topics.as_array() {
        Some(topics) => topics.iter().filter_map(Value::as_str).collect(),
        None => committed.keys().map(|(topic, _)| topic.as_str()).collect(),
    };
    if names.is_empty() {
        return Err(HttpError::new(
            422,
            "the group has no committed offsets: specify `topics`",
        ));
    }

    let mut partitions = BTreeSet::new();
    for name in names {
        let topic = match ctx.admin.describe_topic(name).await {
            Ok(topic) => topic,
            // Skip deleted topics. A group's committed offsets can remain for a while after their topic is deleted.
            Err(error)
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition) && topics.is_null() =>
            {
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        for partition in &topic.partitions {
            partitions.insert((name.to_owned(), partition.partition));
        }
    }
    Ok(partitions)
}

/// Commits the given offsets. A null offset deletes the committed offset.
pub(crate) async fn execute_reset(
    Caller { ctx, .. }: Caller,
    Path(group): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let OffsetChanges { to_set, to_delete } = parse_offset_changes(&body["offsets"])?;
    let change_count = to_set.len() + to_delete.len();

    let status = group_status(&ctx.admin, &group).await?;
    if let Some(reason) = blocked_reason(&group, status) {
        return Err(HttpError::new(409, reason));
    }

    match status.kind {
        GroupKind::Share => {
            set_offsets(&ctx.admin, &group, GroupKind::Share, &to_set).await?;
            if !to_delete.is_empty() {
                delete_share_offsets(&ctx, &group, &to_delete.into_iter().collect()).await?;
            }
        }
        GroupKind::Consumer => {
            if !to_set.is_empty() {
                set_offsets(&ctx.admin, &group, GroupKind::Consumer, &to_set).await?;
            }
            if !to_delete.is_empty() {
                ctx.admin.delete_group_offsets(&group, &to_delete).await?;
            }
        }
    }

    Ok(ok_json_response(&json!({"moved": change_count})))
}

/// The changes that a request makes to a group's offsets.
#[derive(Default)]
struct OffsetChanges {
    to_set: BTreeMap<TopicPartition, i64>,
    to_delete: Vec<TopicPartition>,
}

/// Parses the `offsets` field of a request. An entry whose `to` is null deletes the committed offset.
fn parse_offset_changes(entries: &Value) -> Result<OffsetChanges, HttpError> {
    let invalid = || {
        HttpError::bad_request(
            "`offsets` must be a list of {\"topic\": .., \"partition\": .., \"to\": ..}",
        )
    };

    let mut changes = OffsetChanges::default();
    for entry in entries.as_array().ok_or_else(invalid)? {
        let topic = entry["topic"].as_str().ok_or_else(invalid)?;
        let partition = entry["partition"].as_i64().ok_or_else(invalid)?;
        let partition = i32::try_from(partition).map_err(|_| invalid())?;
        let topic_partition = (topic.to_owned(), partition);

        if entry["to"].is_null() {
            changes.to_delete.push(topic_partition);
        } else if let Some(offset @ 0..) = entry["to"].as_i64() {
            changes.to_set.insert(topic_partition, offset);
        } else {
            return Err(invalid());
        }
    }
    Ok(changes)
}

/// Deletes a share group's offsets in the `removed` partitions. Kafka can only delete those of whole topics, so the
/// offsets of the topics' other partitions are set again afterward.
async fn delete_share_offsets(
    ctx: &UserContext,
    group: &str,
    removed: &BTreeSet<TopicPartition>,
) -> Result<(), HttpError> {
    let topics: BTreeSet<String> = removed.iter().map(|(topic, _)| topic.clone()).collect();
    let mut kept = committed_offsets(&ctx.admin, group, GroupKind::Share).await?;
    kept.retain(|topic_partition, _| {
        let (topic, _) = topic_partition;
        topics.contains(topic) && !removed.contains(topic_partition)
    });

    ctx.admin.delete_share_offsets(group, &topics).await?;
    if kept.is_empty() {
        return Ok(());
    }

    ctx.admin
        .alter_share_offsets(group, &kept)
        .await
        .map_err(|error| {
            HttpError::new(
                503,
                format!("deleted offsets of {group}, but failed to restore {kept:?}: {error}"),
            )
        })
}

#[cfg(test)]
mod tests {
    use super::{OffsetResetTarget, PartitionOffsets, parse_target};
    use serde_json::json;

    #[test]
    fn reset_targets_are_clamped_to_the_log() {
        let at = PartitionOffsets {
            start: 10,
            end: 100,
            committed: Some(50),
            target_offset: Some(70),
        };
        let to = |target| {
            parse_target(&target)
                .expect("the target should parse")
                .offset(&at)
        };
        assert_eq!(
            (to(json!("earliest")), to(json!("latest"))),
            (Some(10), Some(100))
        );
        assert_eq!(
            (to(json!({"offset": 5})), to(json!({"offset": 500}))),
            (Some(10), Some(100))
        );
        assert_eq!(
            (to(json!({"shift": -20})), to(json!({"shift": i64::MAX}))),
            (Some(30), Some(100))
        );
        assert_eq!(
            (to(json!({"time": 5})), to(json!({"group": "other"}))),
            (Some(70), Some(70))
        );
        assert_eq!(
            OffsetResetTarget::Earliest.offset(&PartitionOffsets { end: 0, ..at }),
            Some(0)
        );
        let empty = PartitionOffsets {
            committed: None,
            target_offset: None,
            ..at
        };
        assert_eq!(
            OffsetResetTarget::Shift(1).offset(&empty),
            None,
            "there is no committed offset to shift"
        );
        assert_eq!(
            OffsetResetTarget::Group("g".to_owned()).offset(&empty),
            None
        );
        assert_eq!(
            OffsetResetTarget::Time(5).offset(&PartitionOffsets {
                target_offset: Some(-1),
                ..at
            }),
            Some(100)
        );
    }

    #[test]
    fn invalid_offset_reset_targets_are_rejected() {
        for to in [
            json!(null),
            json!("now"),
            json!({}),
            json!({"offset": -1}),
            json!({"offset": 1, "shift": 1}),
            json!(5),
        ] {
            assert!(parse_target(&to).is_err(), "{to}");
        }
    }
}
