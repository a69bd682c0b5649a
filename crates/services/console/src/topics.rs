//! Topic endpoints: list, offsets and sizes, describe, create and delete.

use crate::query::Query;
use crate::response::{self, HandlerResult, HttpError, ok_json_response};
use crate::{ConsoleService, EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, UserContext};
use client::{Isolation, NewTopic, TopicMetadata};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of topics for which one request can ask for the sums of their partitions' start and end offsets.
const MAX_TOPICS_PER_REQUEST: usize = 500;

/// Lists all topics. To keep the response small for clusters with thousands of topics, each topic is a JSON array
/// without field names.
pub(crate) async fn list_topics(ctx: &UserContext) -> HandlerResult {
    let row = |topic: &TopicMetadata| {
        let under_replicated = topic.partitions.iter().filter(|one| one.isr.len() < one.replicas.len()).count();
        let leaderless = topic.partitions.iter().filter(|one| one.leader < 0).count();
        let replicas = topic.partitions.iter().map(|one| one.replicas.len()).min().unwrap_or(0);
        json!([topic.name, topic.partitions.len(), replicas, topic.internal, under_replicated, leaderless])
    };
    let topics: Vec<Value> = ctx.admin.list_topics().await?.iter().map(row).collect();
    let columns = ["name", "partitions", "replicas", "is_internal", "under_replicated", "offline"];
    Ok(ok_json_response(&json!({"columns": columns, "topics": topics})))
}

/// Returns, for each topic, the sum of its partitions' log start offsets and the sum of their log end offsets. A
/// topic's entry is null if any of its partitions has no leader.
pub(crate) async fn get_topic_offset_totals(ctx: &UserContext, query: &Query) -> HandlerResult {
    let requested: BTreeSet<&str> = query.get_all("topic").take(MAX_TOPICS_PER_REQUEST).collect();
    let mut metadata = ctx.client.metadata();
    if requested.iter().any(|name| !metadata.topics.contains_key(*name)) {
        metadata = ctx.client.refresh_all().await?;
    }
    let topics: Vec<&TopicMetadata> = requested.iter().filter_map(|name| metadata.topics.get(*name)).collect();
    let ranges = offset_ranges(ctx, &topics).await?;
    let totals = topics.iter().map(|topic| {
        let found: Vec<_> = topic.partitions.iter().map(|one| ranges.get(&(&topic.name, one.partition))).collect();
        let sum = |select: fn(&(i64, i64)) -> i64| found.iter().flatten().map(|range| select(range)).sum::<i64>();
        let total = match found.iter().any(Option::is_none) {
            true => Value::Null,
            false => json!({"start": sum(|range| range.0), "end": sum(|range| range.1)}),
        };
        (topic.name.clone(), total)
    });
    Ok(ok_json_response(&json!({"topics": totals.collect::<Map<_, _>>()})))
}

/// Returns the start and end offsets of each partition that has a leader.
async fn offset_ranges<'t>(
    ctx: &UserContext,
    topics: &[&'t TopicMetadata],
) -> Result<BTreeMap<(&'t str, i32), (i64, i64)>, HttpError> {
    let partitions = topics.iter().flat_map(|topic| topic.partitions.iter().map(move |one| (topic, one)));
    let led = partitions.filter(|(_, one)| one.leader >= 0);
    let tps: Vec<(&str, i32)> = led.map(|(topic, one)| (topic.name.as_str(), one.partition)).collect();
    let starts = ctx.client.list_offsets(&tps, EARLIEST_TIMESTAMP, Isolation::ReadUncommitted).await?;
    let ends = ctx.client.list_offsets(&tps, LATEST_TIMESTAMP, Isolation::ReadUncommitted).await?;
    Ok(starts.into_iter().filter_map(|(tp, start)| Some((tp, (start, *ends.get(&tp)?)))).collect())
}

/// Returns each topic's size in bytes, for one replica and for all replicas. Also lists the brokers that did not
/// respond.
pub(crate) async fn get_topic_sizes(ctx: &UserContext) -> HandlerResult {
    let brokers: Vec<i32> = ctx.client.metadata().brokers.keys().copied().collect();
    let (mut largest, mut all): (BTreeMap<(String, i32), i64>, BTreeMap<String, i64>) = Default::default();
    let mut unresponsive = Vec::new();
    for broker in brokers {
        let Ok(dirs) = ctx.admin.describe_log_dirs(broker).await else {
            unresponsive.push(broker);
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
    Ok(ok_json_response(
        &json!({"columns": ["single_replica", "all_replicas"], "topics": sizes.collect::<Map<_, _>>(), "unresponsive_brokers": unresponsive}),
    ))
}

/// Describes a topic and its partitions.
pub(crate) async fn get_topic(service: &ConsoleService, ctx: &UserContext, name: &str) -> HandlerResult {
    let topic = ctx.admin.describe_topic(name).await?;
    let ranges = offset_ranges(ctx, &[&topic]).await?;
    let partition = |one: &client::PartitionMetadata| {
        let range = ranges.get(&(topic.name.as_str(), one.partition));
        json!({
            "partition": one.partition,
            "leader": (one.leader >= 0).then_some(one.leader),
            "replicas": one.replicas,
            "in_sync": one.isr,
            "start": range.map(|range| response::json_integer(range.0)),
            "end": range.map(|range| response::json_integer(range.1)),
        })
    };
    let partitions: Vec<Value> = topic.partitions.iter().map(partition).collect();
    let has_hidden = !service.settings.masks.for_topic(name).is_empty();
    Ok(ok_json_response(&json!({
        "name": topic.name, "id": topic.id.to_string(), "is_internal": topic.internal, "partitions": partitions,
        "has_hidden": has_hidden,
    })))
}

pub(crate) async fn create_topic(ctx: &UserContext, body: &Value) -> HandlerResult {
    let name = body["name"].as_str().filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| HttpError::bad_request("the topic `name` is required"))?;
    let number = |field: &str| match &body[field] {
        Value::Null => Ok(None),
        value => value
            .as_i64()
            .map(Some)
            .ok_or_else(|| HttpError::bad_request(format!("`{field}` must be a number, not {value}"))),
    };
    let too_many = |_| HttpError::bad_request("the partition count or replication factor is out of range");
    let configs = body["configs"].as_object().into_iter().flatten();
    let configs = configs.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: number("partitions")?.map(i32::try_from).transpose().map_err(too_many)?,
        replication_factor: number("replicas")?.map(i16::try_from).transpose().map_err(too_many)?,
        assignments: BTreeMap::new(),
        configs: configs.collect(),
    };
    let created = ctx.admin.create_topic(&topic, false).await?;
    Ok(ok_json_response(&json!({"name": name, "id": created.id.to_string()})))
}

pub(crate) async fn delete_topic(ctx: &UserContext, name: &str) -> HandlerResult {
    ctx.admin.delete_topic(name).await?;
    Ok(ok_json_response(&json!({})))
}
