//! Group offset resets in two steps: a plan that previews the change, then its execution.
//!
//! The plan includes the current offsets, so a second reset to those offsets undoes the first.

use crate::reply::{self, Failure, HandlerResult, ok};
use crate::{EARLIEST, LATEST, UserContext};
use client::{CommittedOffset, Isolation, Place};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

/// The target of an offset reset.
#[derive(Clone, Debug, PartialEq, Eq)]
enum OffsetResetTarget {
    Earliest,
    Latest,
    Offset(i64),
    /// The first record at or after this time, in ms since the Unix epoch.
    Time(i64),
    /// A shift by this many offsets; negative values move backward.
    Shift(i64),
    /// Another group's committed offsets.
    Group(String),
}

impl OffsetResetTarget {
    fn read(to: &Value) -> Result<OffsetResetTarget, Failure> {
        let wrong = || {
            let forms =
                "\"earliest\", \"latest\", {\"offset\": N}, {\"time\": MS}, {\"shift\": N} or {\"group\": \"..\"}";
            Failure::wrong(format!("`to` must be {forms}, not {to}"))
        };
        let number = |name: &str| to[name].as_i64();
        Ok(match to.as_str() {
            Some("earliest") => OffsetResetTarget::Earliest,
            Some("latest") => OffsetResetTarget::Latest,
            Some(_) => return Err(wrong()),
            None => match (number("offset"), number("time"), number("shift"), to["group"].as_str()) {
                (Some(offset @ 0..), None, None, None) => OffsetResetTarget::Offset(offset),
                (None, Some(time @ 0..), None, None) => OffsetResetTarget::Time(time),
                (None, None, Some(shift), None) => OffsetResetTarget::Shift(shift),
                (None, None, None, Some(group)) => OffsetResetTarget::Group(group.to_owned()),
                _ => return Err(wrong()),
            },
        })
    }
}

/// A partition's log start and end offsets, the group's committed offset, and the offset looked up for the target.
#[derive(Clone, Copy, Debug)]
struct At {
    begin: i64,
    end: i64,
    committed: Option<i64>,
    /// The offset for the target time, or the other group's offset.
    found: Option<i64>,
}

impl OffsetResetTarget {
    /// Returns the new offset, or `None` if the target has none for this partition.
    fn offset(&self, at: &At) -> Option<i64> {
        let wanted = match self {
            OffsetResetTarget::Earliest => at.begin,
            OffsetResetTarget::Latest => at.end,
            OffsetResetTarget::Offset(offset) => *offset,
            // A partition with no record at or after that time resets to its end.
            OffsetResetTarget::Time(_) => at.found.filter(|offset| *offset >= 0).unwrap_or(at.end),
            OffsetResetTarget::Shift(by) => at.committed?.saturating_add(*by),
            OffsetResetTarget::Group(_) => at.found?,
        };
        Some(wanted.clamp(at.begin, at.end))
    }
}

pub(crate) async fn plan(desk: &UserContext, group: &str, body: &Value) -> HandlerResult {
    let target = OffsetResetTarget::read(&body["to"])?;
    let (is_share, why_not) = state(desk, group).await?;
    let committed = committed(desk, group, is_share).await?;
    let places = places(desk, &body["topics"], &committed).await?;
    let asked: Vec<(&str, i32)> = places.iter().map(|place| (place.0.as_str(), place.1)).collect();
    let isolation = Isolation::ReadUncommitted;
    let begins = desk.client.list_offsets(&asked, EARLIEST, isolation).await?;
    let ends = desk.client.list_offsets(&asked, LATEST, isolation).await?;
    let times = match target {
        OffsetResetTarget::Time(time) => desk.client.list_offsets(&asked, time, isolation).await?,
        _ => BTreeMap::new(),
    };
    let others = match &target {
        OffsetResetTarget::Group(other) => {
            let (is_share, _) = state(desk, other).await?;
            self::committed(desk, other, is_share).await?
        }
        _ => BTreeMap::new(),
    };
    let row = |place: &Place| {
        let key = (place.0.as_str(), place.1);
        let found = times.get(&key).or_else(|| others.get(place)).copied();
        let at = At { begin: begins[&key], end: ends[&key], committed: committed.get(place).copied(), found };
        json!({
            "topic": place.0, "partition": place.1, "from": at.committed.map(reply::integer),
            "to": target.offset(&at).map(reply::integer), "begin": reply::integer(at.begin), "end": reply::integer(at.end),
        })
    };
    Ok(ok(&json!({"moves": places.iter().map(row).collect::<Vec<_>>(), "why_not": why_not})))
}

/// Returns whether the group is a share group, and the reason that its offsets cannot be reset now, if any.
async fn state(desk: &UserContext, group: &str) -> Result<(bool, Option<String>), Failure> {
    match desk.admin.describe_group(group, false).await {
        Ok(found) => {
            let members = found.members.len();
            let why_not = (members > 0).then(|| {
                format!("{group} has {members} members: stop them first, or their commits would undo the offset reset")
            });
            Ok((found.group_type == "share", why_not))
        }
        // A new group starts with the offsets that are set here.
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok((false, None)),
        Err(error) => Err(error.into()),
    }
}

async fn committed(desk: &UserContext, group: &str, is_share: bool) -> Result<BTreeMap<Place, i64>, Failure> {
    if is_share {
        let offsets = desk.admin.share_offsets(group).await?.into_iter();
        return Ok(offsets.filter_map(|(place, offset)| Some((place, offset.start?))).collect());
    }
    let offsets = desk.admin.group_offsets(group, Isolation::ReadUncommitted).await?.into_iter();
    Ok(offsets.map(|(place, one)| (place, one.offset)).collect())
}

/// Returns all partitions of `topics`, or of the topics for which the group has committed offsets.
async fn places(
    desk: &UserContext,
    topics: &Value,
    committed: &BTreeMap<Place, i64>,
) -> Result<BTreeSet<Place>, Failure> {
    let named: BTreeSet<&str> = match topics.as_array() {
        Some(topics) => topics.iter().filter_map(Value::as_str).collect(),
        None => committed.keys().map(|place| place.0.as_str()).collect(),
    };
    if named.is_empty() {
        return Err(Failure::new(422, "the group has no committed offsets: specify `topics`"));
    }
    let mut places = BTreeSet::new();
    for name in named {
        match desk.admin.describe_topic(name).await {
            Ok(topic) => places.extend(topic.partitions.iter().map(|one| (name.to_owned(), one.partition))),
            // Offsets outlive their topic for a while.
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) && topics.is_null() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(places)
}

/// Commits the given offsets. A null offset deletes the committed offset.
pub(crate) async fn carry_out(desk: &UserContext, group: &str, body: &Value) -> HandlerResult {
    let wrong = || Failure::wrong("`offsets` must be a list of {\"topic\": .., \"partition\": .., \"to\": ..}");
    let (mut set, mut removed) = (BTreeMap::new(), Vec::new());
    for one in body["offsets"].as_array().ok_or_else(wrong)? {
        let partition = one["partition"].as_i64().and_then(|number| i32::try_from(number).ok()).ok_or_else(wrong)?;
        let place = (one["topic"].as_str().ok_or_else(wrong)?.to_owned(), partition);
        match &one["to"] {
            Value::Null => removed.push(place),
            to => drop(set.insert(place, to.as_i64().filter(|offset| *offset >= 0).ok_or_else(wrong)?)),
        }
    }
    let (is_share, why_not) = state(desk, group).await?;
    if let Some(why_not) = why_not {
        return Err(Failure::new(409, why_not));
    }
    let count = set.len() + removed.len();
    if is_share {
        desk.admin.alter_share_offsets(group, &set).await?;
        let topics: BTreeSet<String> = removed.into_iter().map(|place| place.0).collect();
        if !topics.is_empty() {
            desk.admin.delete_share_offsets(group, &topics).await?;
        }
        return Ok(ok(&json!({"moved": count})));
    }
    if !set.is_empty() {
        let commit = |offset| CommittedOffset { offset, leader_epoch: -1, metadata: String::new() };
        let offsets = set.into_iter().map(|(place, offset)| (place, commit(offset))).collect();
        // If a member has joined since the check, the coordinator rejects this.
        desk.admin.commit_group_offsets(group, &offsets).await?;
    }
    if !removed.is_empty() {
        desk.admin.delete_group_offsets(group, &removed).await?;
    }
    Ok(ok(&json!({"moved": count})))
}

#[cfg(test)]
mod tests {
    use super::{At, OffsetResetTarget};
    use serde_json::json;

    #[test]
    fn reset_targets_are_clamped_to_the_log() {
        let at = At { begin: 10, end: 100, committed: Some(50), found: Some(70) };
        let to = |target| OffsetResetTarget::read(&target).expect("a target").offset(&at);
        assert_eq!((to(json!("earliest")), to(json!("latest"))), (Some(10), Some(100)));
        assert_eq!((to(json!({"offset": 5})), to(json!({"offset": 500}))), (Some(10), Some(100)));
        assert_eq!((to(json!({"shift": -20})), to(json!({"shift": i64::MAX}))), (Some(30), Some(100)));
        assert_eq!((to(json!({"time": 5})), to(json!({"group": "other"}))), (Some(70), Some(70)));
        let empty = At { committed: None, found: None, ..at };
        assert_eq!(OffsetResetTarget::Shift(1).offset(&empty), None, "nothing is committed that could shift");
        assert_eq!(OffsetResetTarget::Group("g".to_owned()).offset(&empty), None);
        assert_eq!(OffsetResetTarget::Time(5).offset(&At { found: Some(-1), ..at }), Some(100));
    }

    #[test]
    fn invalid_targets_are_rejected() {
        for to in
            [json!(null), json!("now"), json!({}), json!({"offset": -1}), json!({"offset": 1, "shift": 1}), json!(5)]
        {
            assert!(OffsetResetTarget::read(&to).is_err(), "{to}");
        }
    }
}
