//! Topic endpoints: list, offsets and sizes, describe, create and delete.

use crate::query::Query;
use crate::reply::{self, Failure, HandlerResult, ok};
use crate::{EARLIEST, LATEST, Service, UserContext};
use client::{Isolation, NewTopic, TopicMetadata};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of topics in one request for offset totals.
const FIGURES_MAX: usize = 500;

/// Lists all topics. Rows are arrays without field names, because there may be ten thousand.
pub(crate) async fn list(desk: &UserContext) -> HandlerResult {
    let row = |topic: &TopicMetadata| {
        let lacking = topic.partitions.iter().filter(|one| one.isr.len() < one.replicas.len()).count();
        let leaderless = topic.partitions.iter().filter(|one| one.leader < 0).count();
        let replicas = topic.partitions.iter().map(|one| one.replicas.len()).min().unwrap_or(0);
        json!([topic.name, topic.partitions.len(), replicas, topic.internal, lacking, leaderless])
    };
    let topics: Vec<Value> = desk.admin.list_topics().await?.iter().map(row).collect();
    let columns = ["name", "partitions", "replicas", "is_internal", "lacking_replicas", "without_leader"];
    Ok(ok(&json!({"columns": columns, "topics": topics})))
}

/// Returns each topic's summed log start and end offsets, or null if a partition has no leader.
pub(crate) async fn figures(desk: &UserContext, query: &Query) -> HandlerResult {
    let wanted: BTreeSet<&str> = query.all("topic").take(FIGURES_MAX).collect();
    let mut metadata = desk.client.metadata();
    if wanted.iter().any(|name| !metadata.topics.contains_key(*name)) {
        metadata = desk.client.refresh_all().await?;
    }
    let topics: Vec<&TopicMetadata> = wanted.iter().filter_map(|name| metadata.topics.get(*name)).collect();
    let ranges = ranges(desk, &topics).await?;
    let figures = topics.iter().map(|topic| {
        let found: Vec<_> = topic.partitions.iter().map(|one| ranges.get(&(&topic.name, one.partition))).collect();
        let sum = |of: fn(&(i64, i64)) -> i64| found.iter().flatten().map(|range| of(range)).sum::<i64>();
        let figure = match found.iter().any(Option::is_none) {
            true => Value::Null,
            false => json!({"begin": sum(|range| range.0), "end": sum(|range| range.1)}),
        };
        (topic.name.clone(), figure)
    });
    Ok(ok(&json!({"topics": figures.collect::<Map<_, _>>()})))
}

/// Returns the start and end offsets of each partition that has a leader.
async fn ranges<'t>(
    desk: &UserContext,
    topics: &[&'t TopicMetadata],
) -> Result<BTreeMap<(&'t str, i32), (i64, i64)>, Failure> {
    let partitions = topics.iter().flat_map(|topic| topic.partitions.iter().map(move |one| (topic, one)));
    let led = partitions.filter(|(_, one)| one.leader >= 0);
    let places: Vec<(&str, i32)> = led.map(|(topic, one)| (topic.name.as_str(), one.partition)).collect();
    let begins = desk.client.list_offsets(&places, EARLIEST, Isolation::ReadUncommitted).await?;
    let ends = desk.client.list_offsets(&places, LATEST, Isolation::ReadUncommitted).await?;
    Ok(begins.into_iter().filter_map(|(place, begin)| Some((place, (begin, *ends.get(&place)?)))).collect())
}

/// Returns each topic's size in bytes, for one replica and for all replicas. Also lists the brokers that did not
/// respond.
pub(crate) async fn sizes(desk: &UserContext) -> HandlerResult {
    let brokers: Vec<i32> = desk.client.metadata().brokers.keys().copied().collect();
    let (mut largest, mut all): (BTreeMap<(String, i32), i64>, BTreeMap<String, i64>) = Default::default();
    let mut silent = Vec::new();
    for broker in brokers {
        let Ok(dirs) = desk.admin.describe_log_dirs(broker).await else {
            silent.push(broker);
            continue;
        };
        for replica in dirs.into_iter().flat_map(|dir| dir.replicas).filter(|replica| !replica.is_future) {
            *all.entry(replica.topic.clone()).or_default() += replica.size_bytes;
            let copy = largest.entry((replica.topic, replica.partition)).or_default();
            *copy = replica.size_bytes.max(*copy);
        }
    }
    let mut once: BTreeMap<&str, i64> = BTreeMap::new();
    largest.iter().for_each(|((topic, _), bytes)| *once.entry(topic).or_default() += bytes);
    let sizes = all
        .iter()
        .map(|(topic, bytes)| (topic.clone(), json!([once.get(topic.as_str()).copied().unwrap_or(0), bytes])));
    Ok(ok(
        &json!({"columns": ["one_copy", "all_replicas"], "topics": sizes.collect::<Map<_, _>>(), "silent_brokers": silent}),
    ))
}

/// Describes a topic and its partitions.
pub(crate) async fn show(service: &Service, desk: &UserContext, name: &str) -> HandlerResult {
    let topic = desk.admin.describe_topic(name).await?;
    let ranges = ranges(desk, &[&topic]).await?;
    let partition = |one: &client::PartitionMetadata| {
        let range = ranges.get(&(topic.name.as_str(), one.partition));
        json!({
            "partition": one.partition,
            "leader": (one.leader >= 0).then_some(one.leader),
            "replicas": one.replicas,
            "in_sync": one.isr,
            "begin": range.map(|range| reply::integer(range.0)),
            "end": range.map(|range| reply::integer(range.1)),
        })
    };
    let partitions: Vec<Value> = topic.partitions.iter().map(partition).collect();
    let has_hidden = !service.settings.masks.of(name).is_empty();
    Ok(ok(&json!({
        "name": topic.name, "id": topic.id.to_string(), "is_internal": topic.internal, "partitions": partitions,
        "has_hidden": has_hidden,
    })))
}

pub(crate) async fn make(desk: &UserContext, body: &Value) -> HandlerResult {
    let name = body["name"].as_str().filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| Failure::wrong("the topic `name` is required"))?;
    let number = |field: &str| match &body[field] {
        Value::Null => Ok(None),
        value => {
            value.as_i64().map(Some).ok_or_else(|| Failure::wrong(format!("`{field}` must be a number, not {value}")))
        }
    };
    let too_many = |_| Failure::wrong("the partition count or replication factor is out of range");
    let configs = body["configs"].as_object().into_iter().flatten();
    let configs = configs.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: number("partitions")?.map(i32::try_from).transpose().map_err(too_many)?,
        replication_factor: number("replicas")?.map(i16::try_from).transpose().map_err(too_many)?,
        assignments: BTreeMap::new(),
        configs: configs.collect(),
    };
    let made = desk.admin.create_topic(&topic, false).await?;
    Ok(ok(&json!({"name": name, "id": made.id.to_string()})))
}

pub(crate) async fn delete(desk: &UserContext, name: &str) -> HandlerResult {
    desk.admin.delete_topic(name).await?;
    Ok(ok(&json!({})))
}
