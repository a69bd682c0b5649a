//! The JSON output of `thalweg topic describe`. An unknown value is null.

use super::{RegistryState, TopicDetails, TopicStatistics, latest_schemas};
use client::{PartitionMetadata, TopicMetadata};
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
pub(super) struct TopicJson<'a> {
    topic: &'a str,
    id: String,
    internal: bool,
    configs: Option<BTreeMap<String, String>>,
    partitions: Vec<PartitionJson<'a>>,
    mirror: Option<&'a str>,
    local_bytes: Option<u64>,
    monthly_cost: CostJson,
    /// The latest schemas of the `key` and the `value`.
    schemas: BTreeMap<&'static str, SchemaJson<'a>>,
}

#[derive(Serialize)]
struct PartitionJson<'a> {
    partition: i32,
    leader: i32,
    leader_epoch: i32,
    replicas: &'a [i32],
    isr: &'a [i32],
    offline: &'a [i32],
    start: Option<i64>,
    end: Option<i64>,
    bytes: Option<i64>,
    records_per_second: Option<f64>,
    remote_bytes: Option<u64>,
    not_compacted: Vec<i32>,
}

#[derive(Serialize)]
struct CostJson {
    tiered_storage: Option<f64>,
    disks: Option<f64>,
}

#[derive(Serialize)]
struct SchemaJson<'a> {
    subject: &'a str,
    version: i32,
    id: i32,
    #[serde(rename = "type")]
    schema_type: &'a str,
}

pub(super) fn topic_json<'a>(
    topic: &'a TopicMetadata,
    details: &'a TopicDetails,
    stats: &TopicStatistics<'a>,
    registry: &'a RegistryState,
) -> TopicJson<'a> {
    let mut schemas = BTreeMap::new();
    for (purpose, version) in latest_schemas(registry, &topic.name) {
        let schema = SchemaJson {
            subject: &version.subject,
            version: version.version,
            id: version.id,
            schema_type: version.kind.name(),
        };
        schemas.insert(purpose, schema);
    }

    let partitions = topic.partitions.iter();
    TopicJson {
        topic: &topic.name,
        id: topic.id.to_string(),
        internal: topic.internal,
        configs: details.overrides.clone().map(BTreeMap::from_iter),
        partitions: partitions
            .map(|partition| partition_json(&topic.name, partition, stats))
            .collect(),
        mirror: details.mirror.as_deref(),
        local_bytes: details.local_bytes,
        monthly_cost: CostJson {
            tiered_storage: details.remote_cost,
            disks: details.disk_cost,
        },
        schemas,
    }
}

fn partition_json<'a>(
    topic: &'a str,
    partition: &'a PartitionMetadata,
    stats: &TopicStatistics<'a>,
) -> PartitionJson<'a> {
    let partition_stats = stats.partition_stats(topic, partition);

    PartitionJson {
        partition: partition.partition,
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        replicas: &partition.replicas,
        isr: &partition.isr,
        offline: &partition.offline,
        start: partition_stats.start,
        end: partition_stats.end,
        bytes: partition_stats.bytes,
        records_per_second: partition_stats.records_per_second(),
        remote_bytes: stats.remote.get(&(topic, partition.partition)).copied(),
        not_compacted: stats.uncleanable_brokers(topic, partition.partition),
    }
}
