//! Resets a group's offsets in two steps: one request returns a plan that previews the change, and a second request
//! executes it.
//!
//! The plan includes the group's current offsets. The second request can repeat them, and fails if they have changed.
//! A reset then has the effect that was previewed, and resetting to those offsets undoes it.

use crate::UserContext;
use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, JsonInteger, ok_json_response};
use admin_tools::offset_reset::{
    GroupKind, GroupStatus, OffsetResetTarget, committed_offsets, group_status, look_up_offsets,
    set_offsets,
};
use axum::extract::Path;
use client::TopicPartition;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

#[derive(Serialize)]
struct ResetPlan {
    moves: Vec<PlannedMove>,
    error_message: Option<String>,
}

#[derive(Serialize)]
struct PlannedMove {
    topic: String,
    partition: i32,
    from: Option<JsonInteger>,
    to: Option<JsonInteger>,
    start: JsonInteger,
    end: JsonInteger,
}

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
    for ((topic, partition), offsets) in
        look_up_offsets(&ctx.admin, &partitions, &committed, &target).await?
    {
        moves.push(PlannedMove {
            topic,
            partition,
            from: offsets.committed.map(JsonInteger),
            to: target.offset(&offsets).map(JsonInteger),
            start: JsonInteger(offsets.start),
            end: JsonInteger(offsets.end),
        });
    }

    let plan = ResetPlan {
        moves,
        error_message: blocked_reason(&group, status),
    };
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
        (None, Some(time), None, None) => Ok(OffsetResetTarget::Time(time)),
        (None, None, Some(shift), None) => Ok(OffsetResetTarget::Shift(shift)),
        (None, None, None, Some(group)) => Ok(OffsetResetTarget::Group(group.to_owned())),
        _ => Err(invalid()),
    }
}

/// Returns the reason that the group's offsets cannot be reset now, if any.
fn blocked_reason(group: &str, status: GroupStatus) -> Option<String> {
    match status.member_count {
        0 => None,
        1 => Some(format!(
            "{group} has 1 member: stop it first, or its commits would undo the offset reset"
        )),
        members => Some(format!(
            "{group} has {members} members: stop them first, or their commits would undo the offset reset"
        )),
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
    let OffsetChanges {
        to_set,
        to_delete,
        expected,
    } = parse_offset_changes(&body["offsets"])?;
    let change_count = to_set.len() + to_delete.len();

    let status = group_status(&ctx.admin, &group).await?;
    if let Some(reason) = blocked_reason(&group, status) {
        return Err(HttpError::new(409, reason));
    }

    if !expected.is_empty() {
        let committed = committed_offsets(&ctx.admin, &group, status.kind).await?;
        check_unchanged(&expected, &committed)?;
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
    /// The offsets that the request assumes the group to have. `None` stands for no committed offset.
    expected: BTreeMap<TopicPartition, Option<i64>>,
}

fn check_unchanged(
    expected: &BTreeMap<TopicPartition, Option<i64>>,
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<(), HttpError> {
    let changed = expected
        .iter()
        .find(|(key, offset)| committed.get(*key) != offset.as_ref());
    let Some(((topic, partition), _)) = changed else {
        return Ok(());
    };

    let reason = format!(
        "the group's offset in {topic}-{partition} has changed since the preview, so nothing was reset: review again"
    );
    Err(HttpError::new(409, reason))
}

/// Parses the `offsets` field of a request. An entry whose `to` is null deletes the committed offset. `from` is
/// optional.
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

        // An offset that a double cannot hold is a string, as in the plan.
        let parse_offset = |offset: &Value| match offset {
            Value::Null => Ok(None),
            Value::String(digits) => digits.parse().map(Some).map_err(|_| invalid()),
            number => number.as_i64().map(Some).ok_or_else(invalid),
        };
        if let Some(from) = entry.get("from") {
            changes
                .expected
                .insert(topic_partition.clone(), parse_offset(from)?);
        }

        match parse_offset(&entry["to"])? {
            None => changes.to_delete.push(topic_partition),
            Some(offset @ 0..) => {
                changes.to_set.insert(topic_partition, offset);
            }
            Some(_) => return Err(invalid()),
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
    use super::{
        GroupKind, GroupStatus, OffsetResetTarget, blocked_reason, check_unchanged,
        parse_offset_changes, parse_target,
    };
    use admin_tools::offset_reset::PartitionOffsets;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[test]
    fn reset_is_rejected_if_an_offset_has_changed_since_its_preview() {
        let committed = BTreeMap::from([(("t".to_owned(), 0), 119)]);
        let is_accepted = |entry| {
            let changes = parse_offset_changes(&json!([entry])).unwrap();
            check_unchanged(&changes.expected, &committed).is_ok()
        };

        assert!(is_accepted(
            json!({"topic": "t", "partition": 0, "from": 119, "to": 0})
        ));
        assert!(is_accepted(
            json!({"topic": "t", "partition": 1, "from": null, "to": 0})
        ));
        assert!(is_accepted(json!({"topic": "t", "partition": 0, "to": 0})));
        assert!(!is_accepted(
            json!({"topic": "t", "partition": 0, "from": 10, "to": 0})
        ));
        assert!(!is_accepted(
            json!({"topic": "t", "partition": 0, "from": null, "to": 0})
        ));
    }

    #[test]
    fn one_member_is_singular() {
        let status = GroupStatus {
            kind: GroupKind::Consumer,
            member_count: 1,
        };
        assert!(
            blocked_reason("g", status)
                .unwrap()
                .starts_with("g has 1 member: stop it")
        );
    }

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
