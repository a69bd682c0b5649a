//! Endpoints of a topic's page: its partitions, consumer groups and tiered storage, adding partitions and deletion.

use crate::caller::Caller;
use crate::cluster::value_or_error_json;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, json_integer, ok_json_response};
use crate::{
    EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, UserContext, configs, consumer_lag, remote_segments,
};
use axum::extract::Path;
use client::{ConfigResource, Error, ErrorCode, Isolation, PartitionMetadata, TopicMetadata};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use types::CollectMap;

/// Kafka's ListOffsets timestamp for the first offset on the leader's disk (KIP-405).
pub(crate) const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// Kafka's ListOffsets timestamp for the last offset in tiered storage (KIP-1005).
const LATEST_TIERED_TIMESTAMP: i64 = -5;

/// Sizes in bytes, by partition and broker.
pub(crate) type ReplicaSizes = BTreeMap<(i32, i32), i64>;

/// Describes a topic with its partitions and configs.
pub(crate) async fn get_topic(
    Caller { service, ctx, .. }: Caller,
    Path(name): Path<String>,
) -> HandlerResult {
    let topic = ctx.admin.describe_topic(&name).await?;
    let starts = offsets_at(&ctx, &topic, EARLIEST_TIMESTAMP).await?;
    let ends = offsets_at(&ctx, &topic, LATEST_TIMESTAMP).await?;
    let sizes = replica_sizes(&ctx, &topic).await?;
    let partition = |one: &PartitionMetadata| {
        json!({
            "partition": one.partition,
            "leader": (one.leader >= 0).then_some(one.leader),
            "replicas": one.replicas,
            "in_sync": one.isr,
            "start": starts.get(&one.partition).copied().map(json_integer),
            "end": ends.get(&one.partition).copied().map(json_integer),
            "bytes": sizes.get(&(one.partition, one.leader)),
        })
    };
    Ok(ok_json_response(&json!({
        "name": topic.name, "id": topic.id.to_string(), "is_internal": crate::topics::is_internal_topic(&name),
        "partitions": topic.partitions.iter().map(partition).collect::<Vec<_>>(),
        "all_replicas_bytes": (!sizes.is_empty()).then(|| sizes.values().sum::<i64>()),
        "configs": value_or_error_json(configs::topic_configs(&ctx, &name).await),
        "has_hidden": !service.settings.masks.for_topic(&name).is_empty(),
    })))
}

/// Returns the offset at a ListOffsets timestamp for each partition that has a leader.
pub(crate) async fn offsets_at(
    ctx: &UserContext,
    topic: &TopicMetadata,
    timestamp: i64,
) -> Result<BTreeMap<i32, i64>, Error> {
    let led = topic.partitions.iter().filter(|one| one.leader >= 0);
    let partitions: Vec<(&str, i32)> = led
        .map(|one| (topic.name.as_str(), one.partition))
        .collect();
    let offsets = ctx
        .client
        .list_offsets(&partitions, timestamp, Isolation::ReadUncommitted)
        .await?;
    Ok(offsets
        .into_iter()
        .map(|((_, partition), offset)| (partition, offset))
        .collect_map())
}

/// Returns the sizes of a topic's replicas on online brokers. Returns none if the user may not describe the cluster.
pub(crate) async fn replica_sizes(
    ctx: &UserContext,
    topic: &TopicMetadata,
) -> Result<ReplicaSizes, Error> {
    let brokers: BTreeSet<i32> = topic
        .partitions
        .iter()
        .flat_map(|one| one.replicas.iter().copied())
        .collect();
    let metadata = ctx.client.metadata();
    let mut sizes = ReplicaSizes::new();
    for broker in brokers
        .into_iter()
        .filter(|broker| metadata.brokers.contains_key(broker))
    {
        let dirs = match ctx
            .admin
            .describe_topic_log_dirs(broker, std::slice::from_ref(topic))
            .await
        {
            Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => break,
            dirs => dirs?,
        };
        let replicas = dirs
            .into_iter()
            .flat_map(|dir| dir.replicas)
            .filter(|replica| !replica.is_future);
        sizes.extend(replicas.map(|replica| ((replica.partition, broker), replica.size_bytes)));
    }
    Ok(sizes)
}

/// Lists the groups that have offsets in a topic, with their lag in that topic.
pub(crate) async fn get_consumers(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
) -> HandlerResult {
    let groups = consumer_lag::list_groups_with_lag(&ctx).await?;
    let consumers = groups.iter().filter_map(|(group, lag)| {
        let lag = lag.as_ref()?["topics"]
            .as_array()?
            .iter()
            .find(|lag| lag["topic"] == name)?;
        Some(json!({"id": group.id, "type": group.group_type, "state": group.state, "lag": lag}))
    });
    Ok(ok_json_response(
        &json!({"groups": consumers.collect::<Vec<_>>()}),
    ))
}

/// Shows where each partition's records are stored. `is_available` is null if the user may not see broker configs.
pub(crate) async fn get_tiers(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
) -> HandlerResult {
    let entries = ctx
        .admin
        .describe_configs(&ConfigResource::Topic(name.to_owned()))
        .await?;
    if !configs::is_enabled(&entries, "remote.storage.enable") {
        let is_available = match configs::any_broker_configs(&ctx).await {
            Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => None,
            broker => Some(configs::is_enabled(
                &broker?,
                "remote.log.storage.system.enable",
            )),
        };
        return Ok(ok_json_response(
            &json!({"is_available": is_available, "is_enabled": false}),
        ));
    }
    let topic = ctx.admin.describe_topic(&name).await?;
    let starts = offsets_at(&ctx, &topic, EARLIEST_TIMESTAMP).await?;
    let local_starts = offsets_at(&ctx, &topic, EARLIEST_LOCAL_TIMESTAMP).await?;
    let last_uploaded = offsets_at(&ctx, &topic, LATEST_TIERED_TIMESTAMP).await?;
    let ends = offsets_at(&ctx, &topic, LATEST_TIMESTAMP).await?;
    let sizes = replica_sizes(&ctx, &topic).await?;
    let remote_sizes = remote_segments::remote_partition_sizes(&ctx.client, &topic).await;
    let partition = |one: &PartitionMetadata| {
        let offset = |offsets: &BTreeMap<i32, i64>| {
            offsets
                .get(&one.partition)
                .copied()
                .filter(|offset| *offset >= 0)
        };
        let first_pending = offset(&last_uploaded)
            .map(|last| last + 1)
            .max(offset(&local_starts));
        json!({
            "partition": one.partition,
            "start": offset(&starts).map(json_integer),
            "local_start": offset(&local_starts).map(json_integer),
            "last_uploaded": offset(&last_uploaded).map(json_integer),
            "end": offset(&ends).map(json_integer),
            "upload_lag": offset(&ends).zip(first_pending).map(|(end, first)| (end - first).max(0)),
            "local_bytes": sizes.get(&(one.partition, one.leader)),
            "remote_bytes": remote_sizes.as_ref().ok().map(|sizes| sizes.get(&one.partition).unwrap_or(&0)),
        })
    };
    let partitions: Vec<Value> = topic.partitions.iter().map(partition).collect();
    let remote = value_or_error_json(
        remote_sizes.map(|sizes| json!({"bytes": sizes.values().sum::<u64>()})),
    );
    Ok(ok_json_response(
        &json!({"is_available": true, "is_enabled": true, "partitions": partitions, "remote": remote}),
    ))
}

/// Raises a topic's partition count to `count`. With `validate_only`, only checks that the cluster would accept it.
pub(crate) async fn add_partitions(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let count = body["count"]
        .as_i64()
        .and_then(|count| i32::try_from(count).ok());
    let count = count
        .ok_or_else(|| HttpError::bad_request("`count` must be the new number of partitions"))?;
    let validate_only = match body["validate_only"] {
        Value::Null => false,
        Value::Bool(validate_only) => validate_only,
        _ => {
            return Err(HttpError::bad_request(
                "`validate_only` must be true or false",
            ));
        }
    };
    ctx.admin
        .create_partitions(&name, count, validate_only)
        .await?;
    Ok(ok_json_response(&json!({})))
}

pub(crate) async fn delete_topic(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    _: JsonBody,
) -> HandlerResult {
    ctx.admin.delete_topic(&name).await?;
    Ok(ok_json_response(&json!({})))
}
