//! Endpoints of a topic's page: its partitions, consumer groups and tiered storage, adding partitions and deletion.

use crate::caller::Caller;
use crate::configs::ConfigView;
use crate::json_fields::{as_i32, optional_flag};
use crate::query::JsonBody;
use crate::response::{
    HandlerResult, HttpError, JsonInteger, Section, ok_empty_response, ok_json_response,
};
use crate::timestamps::{EARLIEST_LOCAL_TIMESTAMP, LATEST_TIERED_TIMESTAMP};
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, UserContext, configs, consumer_lag};
use admin_tools::lag::TopicLag;
use admin_tools::remote_segments;
use axum::extract::Path;
use client::{ConfigResource, Error, ErrorCode, Isolation, PartitionMetadata, TopicMetadata};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use types::CollectMap;

/// Sizes in bytes, by partition and broker.
pub(crate) type ReplicaSizes = BTreeMap<(i32, i32), i64>;

#[derive(Serialize)]
struct TopicView<'a> {
    name: &'a str,
    id: String,
    is_internal: bool,
    partitions: Vec<PartitionView<'a>>,
    all_replicas_bytes: Option<i64>,
    configs: Section<Vec<ConfigView>>,
    has_hidden: bool,
}

#[derive(Serialize)]
struct PartitionView<'a> {
    partition: i32,
    leader: Option<i32>,
    replicas: &'a [i32],
    in_sync: &'a [i32],
    start: Option<JsonInteger>,
    end: Option<JsonInteger>,
    /// The size of the leader's replica.
    bytes: Option<i64>,
}

#[derive(Serialize)]
struct ConsumerList<'a> {
    groups: Vec<ConsumerView<'a>>,
}

#[derive(Serialize)]
struct ConsumerView<'a> {
    id: &'a str,
    #[serde(rename = "type")]
    group_type: &'a str,
    state: &'a str,
    lag: &'a TopicLag,
}

#[derive(Serialize)]
struct TiersView {
    is_available: Option<bool>,
    is_enabled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<Vec<PartitionTiers>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote: Option<Section<RemoteSize>>,
}

#[derive(Serialize)]
struct PartitionTiers {
    partition: i32,
    start: Option<JsonInteger>,
    local_start: Option<JsonInteger>,
    last_uploaded: Option<JsonInteger>,
    end: Option<JsonInteger>,
    /// The number of offsets that are only on the leader's disk.
    upload_lag: Option<i64>,
    local_bytes: Option<i64>,
    remote_bytes: Option<u64>,
}

#[derive(Serialize)]
struct RemoteSize {
    bytes: u64,
}

/// The offsets and sizes of a tiered topic, by partition.
struct TieredLogs {
    starts: BTreeMap<i32, i64>,
    local_starts: BTreeMap<i32, i64>,
    last_uploaded: BTreeMap<i32, i64>,
    ends: BTreeMap<i32, i64>,
    local_sizes: ReplicaSizes,
    remote_sizes: Result<BTreeMap<i32, u64>, Error>,
}

/// Describes a topic with its partitions and configs.
pub(crate) async fn get_topic(
    Caller { service, ctx, .. }: Caller,
    Path(name): Path<String>,
) -> HandlerResult {
    let topic = ctx.admin.describe_topic(&name).await?;
    let starts = offsets_at(&ctx, &topic, EARLIEST_TIMESTAMP).await?;
    let ends = offsets_at(&ctx, &topic, LATEST_TIMESTAMP).await?;
    let sizes = replica_sizes(&ctx, &topic).await?;
    let configs = configs::topic_configs(&ctx, &name).await;

    let partitions = topic.partitions.iter().map(|metadata| PartitionView {
        partition: metadata.partition,
        leader: (metadata.leader >= 0).then_some(metadata.leader),
        replicas: &metadata.replicas,
        in_sync: &metadata.isr,
        start: starts.get(&metadata.partition).copied().map(JsonInteger),
        end: ends.get(&metadata.partition).copied().map(JsonInteger),
        bytes: sizes.get(&(metadata.partition, metadata.leader)).copied(),
    });

    Ok(ok_json_response(&TopicView {
        name: &topic.name,
        id: topic.id.to_string(),
        is_internal: crate::topics::is_internal_topic(&name),
        partitions: partitions.collect(),
        all_replicas_bytes: (!sizes.is_empty()).then(|| sizes.values().sum()),
        configs: configs.into(),
        has_hidden: !service.settings.masks.for_topic(&name).is_empty(),
    }))
}

/// Returns the offset at a ListOffsets timestamp for each partition that has a leader.
pub(crate) async fn offsets_at(
    ctx: &UserContext,
    topic: &TopicMetadata,
    timestamp: i64,
) -> Result<BTreeMap<i32, i64>, Error> {
    let partitions: Vec<(&str, i32)> = topic
        .partitions
        .iter()
        .filter(|metadata| metadata.leader >= 0)
        .map(|metadata| (topic.name.as_str(), metadata.partition))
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
    let mut brokers: BTreeSet<i32> = topic
        .partitions
        .iter()
        .flat_map(|partition| partition.replicas.iter().copied())
        .collect();
    let metadata = ctx.client.metadata();
    brokers.retain(|broker| metadata.brokers.contains_key(broker));

    let mut sizes = ReplicaSizes::new();
    for broker in brokers {
        let dirs = match ctx
            .admin
            .describe_topic_log_dirs(broker, std::slice::from_ref(topic))
            .await
        {
            Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => break,
            dirs => dirs?,
        };

        // A future replica is a second copy, made while a replica moves between a broker's log dirs.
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
    let all_groups = consumer_lag::list_groups_with_lag(&ctx).await?;

    let mut groups = Vec::new();
    for (group, summary) in &all_groups {
        let Some(summary) = summary else {
            continue;
        };
        if let Some(lag) = summary.topics.iter().find(|lag| lag.topic == name) {
            groups.push(ConsumerView {
                id: &group.id,
                group_type: &group.group_type,
                state: &group.state,
                lag,
            });
        }
    }

    Ok(ok_json_response(&ConsumerList { groups }))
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
        return Ok(ok_json_response(&TiersView {
            is_available: brokers_have_tiered_storage(&ctx).await?,
            is_enabled: false,
            partitions: None,
            remote: None,
        }));
    }

    let topic = ctx.admin.describe_topic(&name).await?;
    let logs = TieredLogs::load(&ctx, &topic).await?;
    let partitions = topic
        .partitions
        .iter()
        .map(|partition| logs.describe(partition))
        .collect();
    let remote = logs.remote_sizes.map(|sizes| RemoteSize {
        bytes: sizes.values().sum(),
    });

    Ok(ok_json_response(&TiersView {
        is_available: Some(true),
        is_enabled: true,
        partitions: Some(partitions),
        remote: Some(remote.into()),
    }))
}

/// Returns `None` if the user may not see broker configs.
async fn brokers_have_tiered_storage(ctx: &UserContext) -> Result<Option<bool>, Error> {
    let entries = match configs::any_broker_configs(ctx).await {
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
            return Ok(None);
        }
        entries => entries?,
    };

    let is_enabled = configs::is_enabled(&entries, "remote.log.storage.system.enable");
    Ok(Some(is_enabled))
}

impl TieredLogs {
    async fn load(ctx: &UserContext, topic: &TopicMetadata) -> Result<TieredLogs, Error> {
        Ok(TieredLogs {
            starts: offsets_at(ctx, topic, EARLIEST_TIMESTAMP).await?,
            local_starts: offsets_at(ctx, topic, EARLIEST_LOCAL_TIMESTAMP).await?,
            last_uploaded: offsets_at(ctx, topic, LATEST_TIERED_TIMESTAMP).await?,
            ends: offsets_at(ctx, topic, LATEST_TIMESTAMP).await?,
            local_sizes: replica_sizes(ctx, topic).await?,
            remote_sizes: remote_segments::remote_partition_sizes(&ctx.client, topic).await,
        })
    }

    /// Shows one partition's offsets and sizes in both tiers. A negative offset counts as unknown.
    fn describe(&self, metadata: &PartitionMetadata) -> PartitionTiers {
        let partition = metadata.partition;
        let offset_in = |offsets: &BTreeMap<i32, i64>| {
            offsets
                .get(&partition)
                .copied()
                .filter(|offset| *offset >= 0)
        };
        let local_start = offset_in(&self.local_starts);
        let last_uploaded = offset_in(&self.last_uploaded);
        let end = offset_in(&self.ends);

        let first_pending = match (last_uploaded, local_start) {
            (Some(last_uploaded), Some(local_start)) => Some(local_start.max(last_uploaded + 1)),
            (Some(last_uploaded), None) => Some(last_uploaded + 1),
            // Nothing has been uploaded, so all local records are pending.
            (None, local_start) => local_start,
        };
        let upload_lag = match (first_pending, end) {
            (Some(first_pending), Some(end)) => Some((end - first_pending).max(0)),
            _ => None,
        };
        let remote_bytes = match &self.remote_sizes {
            Ok(sizes) => Some(sizes.get(&partition).copied().unwrap_or(0)),
            Err(_) => None,
        };

        PartitionTiers {
            partition,
            start: offset_in(&self.starts).map(JsonInteger),
            local_start: local_start.map(JsonInteger),
            last_uploaded: last_uploaded.map(JsonInteger),
            end: end.map(JsonInteger),
            upload_lag,
            local_bytes: self.local_sizes.get(&(partition, metadata.leader)).copied(),
            remote_bytes,
        }
    }
}

/// Raises a topic's partition count to `count`. With `validate_only`, only checks that the cluster would accept it.
pub(crate) async fn add_partitions(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let count = as_i32(&body["count"])
        .ok_or_else(|| HttpError::bad_request("`count` must be the new number of partitions"))?;
    let validate_only = optional_flag(&body, "validate_only")?;

    ctx.admin
        .create_partitions(&name, count, validate_only)
        .await?;
    Ok(ok_empty_response())
}

pub(crate) async fn delete_topic(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    _: JsonBody,
) -> HandlerResult {
    ctx.admin.delete_topic(&name).await?;
    Ok(ok_empty_response())
}
