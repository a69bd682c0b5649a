//! `thalweg topic describe`.

mod json;

use crate::cmd::topic::selection::{NO_TOPICS_HINT, resolve_topics};
use crate::invalid_value::InvalidValue;
use crate::json::print_json;
use admin_tools::remote_segments::remote_partition_sizes;
use clap::Args;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes, format_thousands};
use cli_common::time::now_ms;
use cli_common::units::annotate_config_value;
use client::{
    Admin, ConfigEntry, ConfigResource, ConfigSource, Isolation, LogDirDescription,
    PartitionMetadata, TopicMetadata,
};
use protocol::mirror::MIRROR_NAME_CONFIG;
use schema_formats::registry::{RegistryState, SchemaVersion, VersionSelector};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::ErrorCode;

/// Window over which rates are computed (ms).
const RATE_WINDOW_MS: i64 = 60_000;
/// Special ListOffsets timestamps.
const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;

/// The config that enables tiered storage for a topic.
const REMOTE_STORAGE_ENABLE_CONFIG: &str = "remote.storage.enable";
/// The source of a config that is set on the topic itself.
const DYNAMIC_TOPIC_CONFIG: ConfigSource = ConfigSource(1);

/// Topic and partition.
type TopicPartition<'t> = (&'t str, i32);

/// Storage prices per GB (10^9 bytes) per month.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct StoragePrices {
    /// Show the topic's cost at this tiered storage price per GB per month
    #[arg(long, value_name = "PRICE", value_parser = parse_price)]
    store_price: Option<f64>,
    /// Show the topic's cost at this broker disk price per GB per month
    #[arg(long, value_name = "PRICE", value_parser = parse_price)]
    disk_price: Option<f64>,
}

fn parse_price(text: &str) -> Result<f64, InvalidValue> {
    match text.parse::<f64>() {
        Ok(price) if price.is_finite() && price >= 0.0 => Ok(price),
        _ => Err(InvalidValue::Price),
    }
}

impl StoragePrices {
    /// Returns the monthly cost of `stored` bytes in tiered storage and the monthly cost of `on_disks` bytes on broker
    /// disks. A cost is `None` if its price was not given.
    fn monthly_cost(self, stored: u64, on_disks: u64) -> [Option<f64>; 2] {
        let cost = |price: Option<f64>, bytes: u64| price.map(|price| price * bytes as f64 / 1e9);
        [
            cost(self.store_price, stored),
            cost(self.disk_price, on_disks),
        ]
    }
}

/// The statistics of all partitions of the topics being described.
#[derive(Default)]
struct TopicStatistics<'t> {
    start_offsets: BTreeMap<TopicPartition<'t>, i64>,
    end_offsets: BTreeMap<TopicPartition<'t>, i64>,
    /// For each partition, the offset of the first record written in the past 60 seconds, or -1 if there is no such
    /// record.
    last_minute_start_offsets: BTreeMap<TopicPartition<'t>, i64>,
    /// Size of each replica in bytes, by partition and broker.
    replica_sizes: BTreeMap<(TopicPartition<'t>, i32), i64>,
    /// Whether `replica_sizes` is incomplete because the user may not describe the cluster.
    are_sizes_denied: bool,
    /// The replicas that the log cleaner cannot compact because they are corrupt, as (partition, broker ID) pairs.
    uncleanable_replicas: BTreeSet<(TopicPartition<'t>, i32)>,
    /// The number of bytes that each partition has in tiered storage. Only topics with tiered storage enabled have
    /// entries.
    remote: BTreeMap<TopicPartition<'t>, u64>,
}

/// Statistics for one partition. Unknown values are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct PartitionStatistics {
    start: Option<i64>,
    end: Option<i64>,
    bytes: Option<i64>,
    /// The number of records written in the past 60 seconds.
    last_minute_records: Option<i64>,
}

impl PartitionStatistics {
    fn record_count(&self) -> Option<i64> {
        Some((self.end? - self.start?).max(0))
    }

    fn records_per_second(&self) -> Option<f64> {
        Some(self.last_minute_records? as f64 * 1_000.0 / RATE_WINDOW_MS as f64)
    }
}

impl<'t> TopicStatistics<'t> {
    /// Lists the offsets and replica sizes of all partitions of `topics`.
    async fn collect(
        admin: &Admin,
        topics: &'t [TopicMetadata],
    ) -> Result<TopicStatistics<'t>, Failure> {
        // Offsets are available only for partitions that have a leader.
        let mut topic_partitions: Vec<TopicPartition<'t>> = Vec::new();
        for topic in topics {
            for partition in &topic.partitions {
                if partition.leader >= 0 {
                    topic_partitions.push((topic.name.as_str(), partition.partition));
                }
            }
        }

        let client = admin.client();
        let isolation = Isolation::ReadUncommitted;
        let mut stats = TopicStatistics {
            start_offsets: client
                .list_offsets(&topic_partitions, EARLIEST_TIMESTAMP, isolation)
                .await?,
            end_offsets: client
                .list_offsets(&topic_partitions, LATEST_TIMESTAMP, isolation)
                .await?,
            last_minute_start_offsets: client
                .list_offsets(&topic_partitions, now_ms() - RATE_WINDOW_MS, isolation)
                .await?,
            ..TopicStatistics::default()
        };

        stats.collect_replicas(admin, topics).await?;
        Ok(stats)
    }

    /// Adds the size and the log cleaner's state of each replica that is on a live broker.
    async fn collect_replicas(
        &mut self,
        admin: &Admin,
        topics: &'t [TopicMetadata],
    ) -> Result<(), Failure> {
        let mut brokers: BTreeSet<i32> = BTreeSet::new();
        for partition in topics.iter().flat_map(|topic| &topic.partitions) {
            brokers.extend(&partition.replicas);
        }
        let metadata = admin.client().metadata();
        brokers.retain(|broker| metadata.brokers.contains_key(broker));

        for broker in brokers {
            match admin.describe_topic_log_dirs(broker, topics).await {
                Ok(log_dirs) => self.add_replicas(broker, &log_dirs, topics),
                Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
                    output::print_warning("sizes are unknown without Describe on the cluster");
                    self.are_sizes_denied = true;
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Records the replicas of `topics` in one broker's log directories, except for future replicas.
    fn add_replicas(
        &mut self,
        broker: i32,
        log_dirs: &[LogDirDescription],
        topics: &'t [TopicMetadata],
    ) {
        for replica in log_dirs.iter().flat_map(|dir| &dir.replicas) {
            if replica.is_future {
                continue;
            }
            let Some(topic) = topics.iter().find(|topic| topic.name == replica.topic) else {
                continue;
            };

            let topic_partition = (topic.name.as_str(), replica.partition);
            self.replica_sizes
                .insert((topic_partition, broker), replica.size_bytes);
            if replica.is_uncleanable {
                self.uncleanable_replicas.insert((topic_partition, broker));
            }
        }
    }

    /// Adds a topic's sizes in tiered storage, and returns whether they are known. Reading them needs access to an
    /// internal topic, which most users do not have.
    async fn collect_remote(&mut self, admin: &Admin, topic: &'t TopicMetadata) -> bool {
        let name = topic.name.as_str();
        let sizes = match remote_partition_sizes(admin.client(), topic).await {
            Ok(sizes) => sizes,
            Err(error) => {
                let reason = Failure::from(error).into_message();
                output::print_warning(format_args!(
                    "the size of {name} in tiered storage is unknown: {reason}"
                ));
                return false;
            }
        };

        for partition in &topic.partitions {
            let bytes = sizes.get(&partition.partition).copied().unwrap_or(0);
            self.remote.insert((name, partition.partition), bytes);
        }
        true
    }

    /// Returns a partition's offsets, its size on the leader, and its records of the last minute, as far as known.
    fn partition_stats(
        &self,
        topic: &'t str,
        partition: &PartitionMetadata,
    ) -> PartitionStatistics {
        let topic_partition = (topic, partition.partition);
        let leader_replica = (topic_partition, partition.leader);
        let end = self.end_offsets.get(&topic_partition).copied();

        let last_minute_start = self
            .last_minute_start_offsets
            .get(&topic_partition)
            .copied();
        let last_minute_records = match (last_minute_start, end) {
            // No record was written in the last minute.
            (Some(..0), Some(_)) => Some(0),
            // The start was listed after the end, so a new record can put it beyond the end.
            (Some(start), Some(end)) => Some((end - start).max(0)),
            _ => None,
        };

        PartitionStatistics {
            start: self.start_offsets.get(&topic_partition).copied(),
            end,
            bytes: self.replica_sizes.get(&leader_replica).copied(),
            last_minute_records,
        }
    }

    /// Returns two sizes of a topic in bytes: its size in tiered storage, and the total size of all its replicas on
    /// broker disks.
    fn remote_and_local_bytes(&self, topic: &str) -> [u64; 2] {
        let mut remote_bytes = 0;
        for (&(name, _), bytes) in &self.remote {
            if name == topic {
                remote_bytes += bytes;
            }
        }

        let mut local_bytes = 0;
        for (&((name, _), _), bytes) in &self.replica_sizes {
            if name == topic {
                local_bytes += bytes.unsigned_abs();
            }
        }

        [remote_bytes, local_bytes]
    }

    /// Returns the brokers on which a partition cannot be compacted.
    fn uncleanable_brokers(&self, topic: &'t str, partition: i32) -> Vec<i32> {
        let replicas = self
            .uncleanable_replicas
            .range(((topic, partition), i32::MIN)..=((topic, partition), i32::MAX));
        replicas.map(|(_, node)| *node).collect()
    }
}

/// The configs, size and costs of one topic. A value is `None` if the user may not see what it depends on.
struct TopicDetails {
    /// The configs that are set on the topic itself.
    overrides: Option<Vec<(String, String)>>,
    /// The mirror that copies the topic from another cluster, if any.
    mirror: Option<String>,
    /// The total size of all replicas on broker disks.
    local_bytes: Option<u64>,
    /// The monthly cost of tiered storage, if a price was given.
    remote_cost: Option<f64>,
    /// The monthly cost of broker disks, if a price was given.
    disk_cost: Option<f64>,
}

/// Describes the topics that `names` select, with their partitions, configs, costs and schemas.
pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    prices: StoragePrices,
    format: OutputFormat,
) -> Result<(), Failure> {
    let topics = resolve_topics(admin, names).await?;
    if topics.is_empty() {
        output::print_empty_notice(format, NO_TOPICS_HINT);
    }

    let mut stats = TopicStatistics::collect(admin, &topics).await?;
    let schemas = schema_registry::load_schemas(admin.client())
        .await
        .unwrap_or_else(|error| {
            // Ignore the error, so that a user who is not authorized to read the schemas can still describe the topic.
            tracing::debug!(%error, "failed to load schemas; omitting them");
            RegistryState::default()
        });

    for (index, topic) in topics.iter().enumerate() {
        let details = collect_details(admin, topic, prices, &mut stats).await?;
        match format {
            OutputFormat::Json => print_json(&json::topic_json(topic, &details, &stats, &schemas))?,
            OutputFormat::Text => {
                if index > 0 {
                    output::print_line("")?;
                }
                print_overview(topic, &details, &stats)?;
                print_partitions(topic, &stats)?;
                print_costs(&details)?;
                print_schemas(&schemas, &topic.name)?;
            }
        }
    }
    Ok(())
}

/// Reads a topic's configs and computes its costs. If the topic is tiered, adds its remote sizes to `stats`.
async fn collect_details<'t>(
    admin: &Admin,
    topic: &'t TopicMetadata,
    prices: StoragePrices,
    stats: &mut TopicStatistics<'t>,
) -> Result<TopicDetails, Failure> {
    let configs = describe_configs(admin, &topic.name).await?;
    let mirror = configs
        .iter()
        .flatten()
        .find(|entry| entry.name == MIRROR_NAME_CONFIG)
        .and_then(|entry| entry.value.clone());
    let overrides = configs.map(config_overrides);

    let is_remote_size_known = match &overrides {
        Some(overrides) if is_tiered(overrides) => stats.collect_remote(admin, topic).await,
        // The topic has nothing in tiered storage.
        Some(_) => true,
        None => false,
    };
    let is_local_size_known = !stats.are_sizes_denied;

    let [remote_bytes, local_bytes] = stats.remote_and_local_bytes(&topic.name);
    let [remote_cost, disk_cost] = prices.monthly_cost(remote_bytes, local_bytes);
    Ok(TopicDetails {
        overrides,
        mirror,
        local_bytes: is_local_size_known.then_some(local_bytes),
        remote_cost: remote_cost.filter(|_| is_remote_size_known),
        disk_cost: disk_cost.filter(|_| is_local_size_known),
    })
}

fn is_tiered(overrides: &[(String, String)]) -> bool {
    overrides.iter().any(|(name, value)| {
        name == REMOTE_STORAGE_ENABLE_CONFIG && value.trim().eq_ignore_ascii_case("true")
    })
}

/// Returns the configs of a topic, or `None` with a warning if the user may not see them.
async fn describe_configs(admin: &Admin, topic: &str) -> Result<Option<Vec<ConfigEntry>>, Failure> {
    match admin
        .describe_configs(&ConfigResource::Topic(topic.to_owned()))
        .await
    {
        Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
            output::print_warning(format_args!(
                "the configs of {topic} are unknown without DescribeConfigs on it"
            ));
            Ok(None)
        }
        configs => Ok(Some(configs?)),
    }
}

/// Returns the configs that are set on the topic itself.
fn config_overrides(configs: Vec<ConfigEntry>) -> Vec<(String, String)> {
    configs
        .into_iter()
        .filter(|entry| entry.source == DYNAMIC_TOPIC_CONFIG)
        .map(|entry| (entry.name, entry.value.unwrap_or_default()))
        .collect()
}

/// Returns the latest key and value schemas of a topic, if any.
fn latest_schemas<'s>(
    state: &'s RegistryState,
    topic: &str,
) -> Vec<(&'static str, &'s Arc<SchemaVersion>)> {
    let mut schemas = Vec::new();
    for purpose in ["key", "value"] {
        let subject = state.subject_for_topic(topic, purpose);
        // Discard the error, which can only mean that the topic has no such schema.
        if let Ok(version) = state.find_version(&subject, VersionSelector::Latest, false) {
            schemas.push((purpose, version));
        }
    }
    schemas
}

/// Prints the lines that precede the partition table: the topic's identity, its totals and its configs.
fn print_overview<'t>(
    topic: &'t TopicMetadata,
    details: &TopicDetails,
    stats: &TopicStatistics<'t>,
) -> Result<(), Failure> {
    let replicas = topic
        .partitions
        .first()
        .map_or(0, |partition| partition.replicas.len());
    output::print_line(format_args!(
        "topic {}, id {}, {}, replication factor {replicas}",
        topic.name,
        topic.id,
        output::format_count(topic.partitions.len(), "partition")
    ))?;
    if let Some(mirror) = details.mirror.as_deref().map(output::sanitize_for_terminal) {
        output::print_line(format_args!(
            "read-only: mirror {mirror} copies this topic from another cluster"
        ))?;
    }

    let partition_stats: Vec<PartitionStatistics> = topic
        .partitions
        .iter()
        .map(|partition| stats.partition_stats(&topic.name, partition))
        .collect();
    output::print_line(format_summary_line(&partition_stats))?;

    print_tiered_sizes(topic, details, stats)?;

    for (name, value) in details.overrides.iter().flatten() {
        let value = annotate_config_value(name, value);
        output::print_line(format_args!(
            "  {name}={}",
            output::sanitize_for_terminal(&value)
        ))?;
    }
    Ok(())
}

/// Prints how much of a topic is in tiered storage and on disks, if its remote sizes were collected.
fn print_tiered_sizes(
    topic: &TopicMetadata,
    details: &TopicDetails,
    stats: &TopicStatistics<'_>,
) -> Result<(), Failure> {
    let has_remote_sizes = stats.remote.keys().any(|(name, _)| *name == topic.name);
    if !has_remote_sizes {
        return Ok(());
    }

    let [remote_bytes, _] = stats.remote_and_local_bytes(&topic.name);
    let remote_size = format_bytes(remote_bytes);
    let local_size = match details.local_bytes {
        Some(bytes) => format_bytes(bytes),
        None => "an unknown amount".to_owned(),
    };
    output::print_line(format_args!(
        "{remote_size} in tiered storage, {local_size} on the disks of all replicas"
    ))
}

/// Prints the partition table, followed by a line for each replica that cannot be compacted.
fn print_partitions<'t>(
    topic: &'t TopicMetadata,
    stats: &TopicStatistics<'t>,
) -> Result<(), Failure> {
    let has_offline_replicas = topic
        .partitions
        .iter()
        .any(|partition| !partition.offline.is_empty());
    let mut headings = vec![
        "PARTITION",
        "LEADER",
        "EPOCH",
        "REPLICAS",
        "ISR",
        "START",
        "END",
        "SIZE",
        "RECORDS/S",
    ];
    if has_offline_replicas {
        headings.push("OFFLINE");
    }

    let mut rows = Vec::new();
    for partition in &topic.partitions {
        let mut row = partition_row(partition, &stats.partition_stats(&topic.name, partition));
        if has_offline_replicas {
            row.push(format_broker_ids(&partition.offline));
        }
        rows.push(row);
    }
    output::print_table(&headings, &rows)?;

    for partition in &topic.partitions {
        for node in stats.uncleanable_brokers(&topic.name, partition.partition) {
            output::print_line(format_args!(
                "partition {} is not compacted on broker {node}: the log is corrupt; run `thalweg storage verify` on \
                 that broker for details",
                partition.partition
            ))?;
        }
    }
    Ok(())
}

fn print_costs(details: &TopicDetails) -> Result<(), Failure> {
    if let Some(cost) = details.remote_cost {
        output::print_line(format_args!("costs {cost:.2} per month in tiered storage"))?;
    }
    if let Some(cost) = details.disk_cost {
        output::print_line(format_args!(
            "costs {cost:.2} per month on the disks of all replicas"
        ))?;
    }
    Ok(())
}

fn print_schemas(registry: &RegistryState, topic: &str) -> Result<(), Failure> {
    for (purpose, schema) in latest_schemas(registry, topic) {
        output::print_line(format_args!(
            "{purpose}s are {}: id {}, version {} of {}",
            schema.kind.name(),
            schema.id,
            schema.version,
            schema.subject
        ))?;
    }
    Ok(())
}

/// Formats the topic's summary line. The Kafka protocol exposes no byte rate, so it is estimated from the record rate
/// and the mean record size.
fn format_summary_line(partitions: &[PartitionStatistics]) -> String {
    let mut records = 0;
    let mut bytes = 0;
    let mut records_per_second = 0.0;
    for partition in partitions {
        records += partition.record_count().unwrap_or(0);
        bytes += partition.bytes.unwrap_or(0);
        records_per_second += partition.records_per_second().unwrap_or(0.0);
    }

    let is_incomplete = partitions
        .iter()
        .any(|partition| partition.record_count().is_none());
    let bound = if is_incomplete { "at least " } else { "" };
    let offsets = format!("{bound}{}", format_thousands(records.unsigned_abs()));
    if partitions.iter().all(|partition| partition.bytes.is_none()) {
        return format!("{offsets} offsets; {records_per_second:.1} records/s in the last minute");
    }

    let mean_record_bytes = bytes as f64 / records.max(1) as f64;
    format!(
        "{offsets} offsets, {}; {records_per_second:.1} records/s, about {}/s in the last minute",
        format_bytes(bytes.unsigned_abs()),
        format_bytes((records_per_second * mean_record_bytes) as u64)
    )
}

fn format_broker_ids(ids: &[i32]) -> String {
    ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}

fn partition_row(partition: &PartitionMetadata, stats: &PartitionStatistics) -> Vec<String> {
    let leader = if partition.leader < 0 {
        "none".to_owned()
    } else {
        partition.leader.to_string()
    };
    let size = stats.bytes.map(|bytes| format_bytes(bytes.unsigned_abs()));
    let rate = stats.records_per_second().map(|rate| format!("{rate:.1}"));

    vec![
        partition.partition.to_string(),
        leader,
        partition.leader_epoch.to_string(),
        format_broker_ids(&partition.replicas),
        format_broker_ids(&partition.isr),
        dash_if_unknown(stats.start),
        dash_if_unknown(stats.end),
        dash_if_unknown(size),
        dash_if_unknown(rate),
    ]
}

fn dash_if_unknown(value: Option<impl ToString>) -> String {
    match value {
        Some(value) => value.to_string(),
        None => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{PartitionStatistics, StoragePrices, format_summary_line, parse_price};

    #[test]
    fn monthly_storage_cost_is_proportional_to_bytes_stored() {
        let prices = StoragePrices {
            store_price: parse_price("0.02").ok(),
            disk_price: None,
        };
        assert_eq!(prices.monthly_cost(50_000_000_000, 7), [Some(1.0), None]);
        assert!(
            parse_price("cheap").is_err()
                && parse_price("-1").is_err()
                && parse_price("nan").is_err()
        );
    }

    #[test]
    fn topic_summary_with_an_unknown_partition_is_a_lower_bound() {
        let known = PartitionStatistics {
            start: Some(100),
            end: Some(1_300),
            bytes: Some(120_000),
            last_minute_records: Some(600),
        };
        let totals = format_summary_line(&[known, PartitionStatistics::default(), known]);
        assert_eq!(
            totals,
            "at least 2,400 offsets, 234.4 KiB; 20.0 records/s, about 2.0 KiB/s in the last minute"
        );
        assert_eq!(
            format_summary_line(&[]),
            "0 offsets; 0.0 records/s in the last minute"
        );
    }
}
