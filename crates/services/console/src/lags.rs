//! Consumer lag computed from what any broker reports: committed offsets and log start and end offsets.
//!
//! An offset difference is not a record count, because it includes transaction markers and compacted records. Every
//! number here is therefore an upper bound, in the same format as the exact counts from a coordinator that provides
//! them.

use crate::reply::Failure;
use crate::{EARLIEST, LATEST, UserContext};
use client::{GroupLag, Isolation, ListedGroup, NextRecord, Place};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use tokio::time::{Duration, Instant};

/// The lag of a `read_committed` consumer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lag {
    records: i64,
    lost: i64,
}

fn lag(committed: i64, begin: i64, end: i64) -> Lag {
    Lag { records: (end - committed.max(begin)).max(0), lost: (begin - committed.max(0)).max(0) }
}

/// Lag summaries by group ID.
pub(crate) type Lags = BTreeMap<String, Value>;

/// How long the offset-based lag summaries are cached.
const HOLD: Duration = Duration::from_secs(15);

/// Returns all groups with their lag, as reported by the coordinator or else computed from offsets. A group without
/// committed offsets has no lag.
pub(crate) async fn groups(desk: &UserContext) -> Result<Vec<(ListedGroup, Option<Value>)>, Failure> {
    let groups = desk.admin.list_groups_with(&[], &[], true).await?;
    let others: Vec<&ListedGroup> = groups.iter().filter(|group| group.lag.is_none()).collect();
    let known = desk.lags.borrow().as_ref().filter(|(at, _)| at.elapsed() < HOLD).map(|(_, lags)| Rc::clone(lags));
    let by_offsets = match known.filter(|lags| others.iter().all(|group| lags.contains_key(&group.id))) {
        Some(lags) => lags,
        None => {
            let lags = Rc::new(summaries(desk, &others).await?);
            *desk.lags.borrow_mut() = Some((Instant::now(), Rc::clone(&lags)));
            lags
        }
    };
    let with_lag = |group: ListedGroup| {
        let lag = summary_of(group.lag.as_deref(), by_offsets.get(&group.id))?;
        Ok((group, lag))
    };
    groups.into_iter().map(with_lag).collect()
}

/// Returns a group's lag: the coordinator's JSON in `counted` if present, or else the offset-based summary.
fn summary_of(counted: Option<&str>, by_offsets: Option<&Value>) -> Result<Option<Value>, Failure> {
    match counted {
        Some(json) => crate::lags::read(json).map(Some),
        None => Ok(by_offsets.filter(|lag| !lag.is_null()).cloned()),
    }
}

/// Computes a lag summary for each group, or null for a group without committed offsets.
async fn summaries(desk: &UserContext, groups: &[&ListedGroup]) -> Result<Lags, Failure> {
    let mut committed: BTreeMap<&str, BTreeMap<Place, i64>> = BTreeMap::new();
    for group in groups.iter().filter(|group| group.group_type != "share") {
        let offsets = desk.admin.group_offsets(&group.id, Isolation::ReadUncommitted).await?;
        committed.insert(&group.id, offsets.into_iter().map(|(place, one)| (place, one.offset)).collect());
    }
    let places: BTreeSet<&Place> = committed.values().flat_map(BTreeMap::keys).collect();
    let metadata = desk.client.metadata();
    let is_led = |place: &&&Place| metadata.partition(&place.0, place.1).is_some_and(|one| one.leader >= 0);
    let led: Vec<(&str, i32)> = places.iter().filter(is_led).map(|place| (place.0.as_str(), place.1)).collect();
    let begins = desk.client.list_offsets(&led, EARLIEST, Isolation::ReadCommitted).await?;
    let ends = desk.client.list_offsets(&led, LATEST, Isolation::ReadCommitted).await?;
    let summary = |offsets: &BTreeMap<Place, i64>| {
        let mut topics: BTreeMap<&str, Lag> = BTreeMap::new();
        for ((topic, partition), offset) in offsets {
            let place = (topic.as_str(), *partition);
            let (Some(begin), Some(end)) = (begins.get(&place), ends.get(&place)) else { continue };
            let (one, sum) = (lag(*offset, *begin, *end), topics.entry(topic).or_insert(Lag { records: 0, lost: 0 }));
            *sum = Lag { records: sum.records + one.records, lost: sum.lost + one.lost };
        }
        let all: i64 = topics.values().map(|lag| lag.records).sum();
        let lost: i64 = topics.values().map(|lag| lag.lost).sum();
        let topic = |(topic, lag): (&&str, &Lag)| json!({"topic": topic, "records": lag.records, "at_most": lag.records > 0, "seconds": null});
        json!({
            "records": all, "at_most": all > 0, "seconds": null, "lost": lost, "in_transactions": null,
            "topics": topics.iter().map(topic).collect::<Vec<_>>(), "trend": null, "recent": null,
        })
    };
    let of = |group: &&ListedGroup| {
        let offsets = committed.get(group.id.as_str()).filter(|offsets| !offsets.is_empty());
        (group.id.clone(), offsets.map_or(Value::Null, summary))
    };
    Ok(groups.iter().map(of).collect())
}

/// Returns a group's lag per partition, including partitions without a committed offset. `members` maps partitions to
/// their assigned members.
pub(crate) async fn partitions(
    desk: &UserContext,
    group: &str,
    members: &BTreeMap<Place, String>,
    now_ms: i64,
) -> Result<Value, Failure> {
    let committed = desk.admin.group_offsets(group, Isolation::ReadUncommitted).await?;
    let mut offsets: BTreeMap<Place, Option<i64>> = members.keys().map(|place| (place.clone(), None)).collect();
    offsets.extend(committed.into_iter().map(|(place, one)| (place, Some(one.offset))));
    let lags = desk.admin.group_lag(&offsets).await?;
    let rows: Vec<Value> = lags.iter().map(|(place, lag)| partition(place, lag, members.get(place), now_ms)).collect();
    let sum = |name: &str| rows.iter().filter_map(|row| row[name].as_i64()).sum::<i64>();
    let seconds = rows.iter().filter_map(|row| row["seconds"].as_f64()).reduce(f64::max);
    let furthest = rows.iter().filter(|row| row["records"].as_i64().is_some_and(|records| records > 0));
    let furthest = furthest.max_by_key(|row| row["records"].as_i64());
    Ok(json!({
        "records": sum("records"), "at_most": sum("records") > 0, "seconds": seconds, "lost": sum("lost"),
        "in_transactions": null, "partitions": rows, "trend": null, "held_up_by": furthest, "history": [],
    }))
}

fn partition((topic, number): &Place, of: &GroupLag, member: Option<&String>, now_ms: i64) -> Value {
    let is_known = of.log_end >= 0;
    let found = is_known.then(|| lag(of.committed.unwrap_or(0), of.log_start, of.log_end));
    let state = match of.committed {
        _ if !is_known => "unreachable",
        None => "nothing_committed",
        Some(..0) => "reader_decides",
        Some(offset) if offset > of.log_end => "past_end",
        Some(_) => "committed",
    };
    let seconds = match of.next {
        NextRecord::At { timestamp_ms, .. } => Some((now_ms - timestamp_ms).max(0) as f64 / 1e3),
        NextRecord::None if found.is_some_and(|lag| lag.records == 0) => Some(0.0),
        NextRecord::None | NextRecord::Deleted { .. } | NextRecord::Unreachable => None,
    };
    let known = |offset: i64| (offset >= 0).then_some(offset);
    json!({
        "topic": topic, "partition": number, "state": state, "committed": of.committed, "log_start": known(of.log_start),
        "log_end": known(of.log_end), "records": found.map(|lag| lag.records),
        "at_most": found.is_some_and(|lag| lag.records > 0), "seconds": seconds,
        "lost": of.committed.and(found).map(|lag| lag.lost), "in_transactions": null, "member": member,
    })
}

/// Parses JSON sent by the coordinator.
pub(crate) fn read(json: &str) -> Result<Value, Failure> {
    let unreadable = |error| Failure::new(502, format!("the group coordinator's response cannot be read: {error}"));
    serde_json::from_str(json).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use super::{Lag, lag, summary_of};

    #[test]
    fn malformed_lag_is_an_error_not_a_missing_lag() {
        assert!(matches!(summary_of(None, None), Ok(None)));
        assert!(matches!(summary_of(Some(r#"{"records": 7}"#), None), Ok(Some(lag)) if lag["records"] == 7));
        assert!(summary_of(Some(r#"{"records""#), None).is_err());
    }

    #[test]
    fn lag_is_never_negative() {
        assert_eq!(lag(40, 0, 100), Lag { records: 60, lost: 0 });
        assert_eq!(lag(50, 80, 100), Lag { records: 20, lost: 30 });
        assert_eq!(lag(100, 0, 10), Lag { records: 0, lost: 0 });
        assert_eq!(lag(-2, 5, 10), Lag { records: 5, lost: 5 });
    }
}
