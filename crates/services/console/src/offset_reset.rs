//! Resets a group's offsets in two steps: one request returns a plan that previews the change, and a second request
//! executes it.
//!
//! The plan includes the group's current offsets, so you can undo a reset by resetting to those offsets.

use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{self, HandlerResult, HttpError, ok_json_response};
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, UserContext};
use axum::extract::Path;
use client::{CommittedOffset, Isolation, TopicPartition};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use types::{CollectMap, ErrorCode};

/// The target of an offset reset.
#[derive(Clone, Debug, PartialEq, Eq)]
enum OffsetResetTarget {
    Earliest,
    Latest,
    Offset(i64),
    /// The first record at or after this time, in ms since the Unix epoch.
    Time(i64),
    /// Moves the committed offset by this many offsets. A negative value moves it backward.
    Shift(i64),
    /// Another group's committed offsets.
    Group(String),
}

impl OffsetResetTarget {
    fn from_json(to: &Value) -> Result<OffsetResetTarget, HttpError> {
        let invalid = || {
            let forms = "\"earliest\", \"latest\", {\"offset\": N}, {\"time\": MS}, {\"shift\": N} or {\"group\": \"..\"}";
            HttpError::bad_request(format!("`to` must be {forms}, not {to}"))
        };
        let number = |name: &str| to[name].as_i64();
        Ok(match to.as_str() {
            Some("earliest") => OffsetResetTarget::Earliest,
            Some("latest") => OffsetResetTarget::Latest,
            Some(_) => return Err(invalid()),
            None => match (
                number("offset"),
                number("time"),
                number("shift"),
                to["group"].as_str(),
            ) {
                (Some(offset @ 0..), None, None, None) => OffsetResetTarget::Offset(offset),
                (None, Some(time @ 0..), None, None) => OffsetResetTarget::Time(time),
                (None, None, Some(shift), None) => OffsetResetTarget::Shift(shift),
                (None, None, None, Some(group)) => OffsetResetTarget::Group(group.to_owned()),
                _ => return Err(invalid()),
            },
        })
    }
}

/// A partition's log start and end offsets, the group's committed offset, and the offset looked up for the target.
#[derive(Clone, Copy, Debug)]
struct PartitionOffsets {
    start: i64,
    end: i64,
    committed: Option<i64>,
    /// For a reset to a time, the offset at that time. For a reset to another group's offsets, that group's committed
    /// offset.
    target_offset: Option<i64>,
}

impl OffsetResetTarget {
    /// Returns the offset to reset the partition to, clamped to the log's start and end offsets. Returns `None` if the
    /// reset depends on a committed offset that does not exist.
    fn offset(&self, at: &PartitionOffsets) -> Option<i64> {
        let target = match self {
            OffsetResetTarget::Earliest => at.start,
            OffsetResetTarget::Latest => at.end,
            OffsetResetTarget::Offset(offset) => *offset,
            // If the partition has no record at or after the target time, reset to the log end offset.
            OffsetResetTarget::Time(_) => at
                .target_offset
                .filter(|offset| *offset >= 0)
                .unwrap_or(at.end),
            OffsetResetTarget::Shift(by) => at.committed?.saturating_add(*by),
            OffsetResetTarget::Group(_) => at.target_offset?,
        };
        // The end can precede the start, if the topic was recreated between the two lookups.
        Some(target.max(at.start).min(at.end))
    }
}

pub(crate) async fn plan_reset(
    Caller { ctx, .. }: Caller,
    Path(group): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let target = OffsetResetTarget::from_json(&body["to"])?;
    let (is_share, blocked_reason) = check_group_resettable(&ctx, &group).await?;
    let committed = committed_offsets(&ctx, &group, is_share).await?;
    let partitions = selected_partitions(&ctx, &body["topics"], &committed).await?;
    let requested: Vec<(&str, i32)> = partitions.iter().map(|tp| (tp.0.as_str(), tp.1)).collect();
    let isolation = Isolation::ReadUncommitted;
    let starts = ctx
        .client
        .list_offsets(&requested, EARLIEST_TIMESTAMP, isolation)
        .await?;
    let ends = ctx
        .client
        .list_offsets(&requested, LATEST_TIMESTAMP, isolation)
        .await?;
    let times = match target {
        OffsetResetTarget::Time(time) => {
            ctx.client.list_offsets(&requested, time, isolation).await?
        }
        _ => BTreeMap::new(),
    };
    let others = match &target {
        OffsetResetTarget::Group(other) => {
            let (is_share, _) = check_group_resettable(&ctx, other).await?;
            self::committed_offsets(&ctx, other, is_share).await?
        }
        _ => BTreeMap::new(),
    };
    let row = |tp: &TopicPartition| {
        let key = (tp.0.as_str(), tp.1);
        let target_offset = times.get(&key).or_else(|| others.get(tp)).copied();
        let at = PartitionOffsets {
            start: starts[&key],
            end: ends[&key],
            committed: committed.get(tp).copied(),
            target_offset,
        };
        json!({
            "topic": tp.0, "partition": tp.1, "from": at.committed.map(response::json_integer),
            "to": target.offset(&at).map(response::json_integer), "start": response::json_integer(at.start), "end": response::json_integer(at.end),
        })
    };
    Ok(ok_json_response(
        &json!({"moves": partitions.iter().map(row).collect::<Vec<_>>(), "error_message": blocked_reason}),
    ))
}

/// Returns whether the group is a share group, and the reason that its offsets cannot be reset now, if any.
async fn check_group_resettable(
    ctx: &UserContext,
    group: &str,
) -> Result<(bool, Option<String>), HttpError> {
    match ctx.admin.describe_group(group, false).await {
        Ok(found) => {
            let members = found.members.len();
            let blocked_reason = (members > 0).then(|| {
                format!("{group} has {members} members: stop them first, or their commits would undo the offset reset")
            });
            Ok((found.group_type == "share", blocked_reason))
        }
        // A group that does not exist can be reset. The reset creates the group with the given offsets.
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok((false, None)),
        Err(error) => Err(error.into()),
    }
}

async fn committed_offsets(
    ctx: &UserContext,
    group: &str,
    is_share: bool,
) -> Result<BTreeMap<TopicPartition, i64>, HttpError> {
    if is_share {
        let offsets = ctx.admin.share_offsets(group).await?.into_iter();
        return Ok(offsets
            .filter_map(|(tp, offset)| Some((tp, offset.start?)))
            .collect_map());
    }
    let offsets = ctx
        .admin
        .group_offsets(group, Isolation::ReadUncommitted)
        .await?
        .into_iter();
    Ok(offsets.map(|(tp, one)| (tp, one.offset)).collect_map())
}

/// Returns all partitions of the topics listed in `topics`. If no list is given, uses the topics for which the group
/// has committed offsets.
async fn selected_partitions(
    ctx: &UserContext,
    topics: &Value,
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<BTreeSet<TopicPartition>, HttpError> {
    let named: BTreeSet<&str> = match topics.as_array() {
        Some(topics) => topics.iter().filter_map(Value::as_str).collect(),
        None => committed.keys().map(|tp| tp.0.as_str()).collect(),
    };
    if named.is_empty() {
        return Err(HttpError::new(
            422,
            "the group has no committed offsets: specify `topics`",
        ));
    }
    let mut partitions = BTreeSet::new();
    for name in named {
        match ctx.admin.describe_topic(name).await {
            Ok(topic) => partitions.extend(
                topic
                    .partitions
                    .iter()
                    .map(|one| (name.to_owned(), one.partition)),
            ),
            // Skip deleted topics. A group's committed offsets can remain for a while after their topic is deleted.
            Err(error)
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition) && topics.is_null() => {
            }
            Err(error) => return Err(error.into()),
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
    let invalid = || {
        HttpError::bad_request(
            "`offsets` must be a list of {\"topic\": .., \"partition\": .., \"to\": ..}",
        )
    };
    let (mut set, mut removed) = (BTreeMap::new(), Vec::new());
    for one in body["offsets"].as_array().ok_or_else(invalid)? {
        let partition = one["partition"]
            .as_i64()
            .and_then(|number| i32::try_from(number).ok())
            .ok_or_else(invalid)?;
        let tp = (
            one["topic"].as_str().ok_or_else(invalid)?.to_owned(),
            partition,
        );
        match &one["to"] {
            Value::Null => removed.push(tp),
            to => drop(
                set.insert(
                    tp,
                    to.as_i64()
                        .filter(|offset| *offset >= 0)
                        .ok_or_else(invalid)?,
                ),
            ),
        }
    }
    let (is_share, blocked_reason) = check_group_resettable(&ctx, &group).await?;
    if let Some(blocked_reason) = blocked_reason {
        return Err(HttpError::new(409, blocked_reason));
    }
    let count = set.len() + removed.len();
    if is_share {
        ctx.admin.alter_share_offsets(&group, &set).await?;
        if !removed.is_empty() {
            delete_share_offsets(&ctx, &group, &removed.into_iter().collect()).await?;
        }
        return Ok(ok_json_response(&json!({"moved": count})));
    }
    if !set.is_empty() {
        let commit = |offset| CommittedOffset {
            offset,
            leader_epoch: -1,
            metadata: String::new(),
        };
        let offsets = set
            .into_iter()
            .map(|(tp, offset)| (tp, commit(offset)))
            .collect_map();
        // If a member has joined the group since its state was checked, the coordinator rejects this commit.
        ctx.admin.commit_group_offsets(&group, &offsets).await?;
    }
    if !removed.is_empty() {
        ctx.admin.delete_group_offsets(&group, &removed).await?;
    }
    Ok(ok_json_response(&json!({"moved": count})))
}

/// Deletes a share group's offsets in the `removed` partitions. Kafka can only delete those of whole topics, so the
/// offsets of the topics' other partitions are set again afterward.
async fn delete_share_offsets(
    ctx: &UserContext,
    group: &str,
    removed: &BTreeSet<TopicPartition>,
) -> Result<(), HttpError> {
    let topics: BTreeSet<String> = removed.iter().map(|tp| tp.0.clone()).collect();
    let mut kept = committed_offsets(ctx, group, true).await?;
    kept.retain(|tp, _| topics.contains(&tp.0) && !removed.contains(tp));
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
    use super::{OffsetResetTarget, PartitionOffsets};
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
            OffsetResetTarget::from_json(&target)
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
            assert!(OffsetResetTarget::from_json(&to).is_err(), "{to}");
        }
    }
}
