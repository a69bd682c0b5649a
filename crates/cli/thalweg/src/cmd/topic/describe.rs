//! `thalweg topic describe`.

use super::resolve_topics;
use clap::Args;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes, format_thousands};
use cli_common::time::now_ms;
use cli_common::units::annotate_config_value;
use client::{Admin, ConfigEntry, ConfigResource, Isolation, PartitionMetadata, TopicMetadata};
use protocol::mirror::MIRROR_NAME_CONFIG;
use schema_formats::registry::{RegistryState, SchemaVersion, VersionSelector};
use serde_json::{Value, json};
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

fn parse_price(text: &str) -> Result<f64, String> {
    let price = text
        .parse()
        .ok()
        .filter(|price: &f64| price.is_finite() && *price >= 0.0);
    price.ok_or_else(|| "expected a price such as 0.023".to_owned())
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
    async fn collect(
        admin: &Admin,
        topics: &'t [TopicMetadata],
    ) -> Result<TopicStatistics<'t>, Failure> {
        let topic_partitions = topics.iter().flat_map(|topic| {
            // Offsets are available only for partitions that have a leader.
            let led = topic
                .partitions
                .iter()
                .filter(|partition| partition.leader >= 0);
            led.map(|partition| (topic.name.as_str(), partition.partition))
        });
        let topic_partitions: Vec<TopicPartition<'t>> = topic_partitions.collect();
        let (client, isolation) = (admin.client(), Isolation::ReadUncommitted);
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
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let nodes: BTreeSet<i32> = partitions
            .flat_map(|partition| partition.replicas.iter().copied())
            .collect();
        let alive = client.metadata();
        for node in nodes
            .into_iter()
            .filter(|node| alive.brokers.contains_key(node))
        {
            let dirs = match admin.describe_topic_log_dirs(node, topics).await {
                Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
                    output::print_warning("sizes are unknown without Describe on the cluster");
                    stats.are_sizes_denied = true;
                    break;
                }
                dirs => dirs?,
            };
            for replica in dirs
                .iter()
                .flat_map(|dir| &dir.replicas)
                .filter(|replica| !replica.is_future)
            {
                let Some(topic) = topics.iter().find(|topic| topic.name == replica.topic) else {
                    continue;
                };
                let tp = (topic.name.as_str(), replica.partition);
                stats.replica_sizes.insert((tp, node), replica.size_bytes);
                if replica.is_uncleanable {
                    stats.uncleanable_replicas.insert((tp, node));
                }
            }
        }
        Ok(stats)
    }

    /// Adds a topic's sizes in tiered storage, and returns whether they are known. Reading them needs access to an
    /// internal topic, which most users do not have.
    async fn collect_remote(&mut self, admin: &Admin, topic: &'t TopicMetadata) -> bool {
        match console::remote_partition_sizes(admin.client(), topic).await {
            Ok(sizes) => {
                let size = |at: i32| {
                    (
                        (topic.name.as_str(), at),
                        sizes.get(&at).copied().unwrap_or(0),
                    )
                };
                self.remote.extend(
                    topic
                        .partitions
                        .iter()
                        .map(|partition| size(partition.partition)),
                );
                true
            }
            Err(failure) => {
                let (name, reason) = (&topic.name, Failure::from(failure).into_message());
                output::print_warning(format_args!(
                    "the size of {name} in tiered storage is unknown: {reason}"
                ));
                false
            }
        }
    }

    fn partition_stats(
        &self,
        topic: &'t str,
        partition: &PartitionMetadata,
    ) -> PartitionStatistics {
        let tp = (topic, partition.partition);
        let end = self.end_offsets.get(&tp).copied();
        let recent = self.last_minute_start_offsets.get(&tp).zip(end);
        PartitionStatistics {
            start: self.start_offsets.get(&tp).copied(),
            end,
            bytes: self.replica_sizes.get(&(tp, partition.leader)).copied(),
            last_minute_records: recent
                .map(|(first, end)| if *first < 0 { 0 } else { (end - first).max(0) }),
        }
    }

    /// Returns two sizes of a topic in bytes: its size in tiered storage, and the total size of all its replicas on
    /// broker disks.
    fn remote_and_local_bytes(&self, topic: &str) -> [u64; 2] {
        let stored = self
            .remote
            .iter()
            .filter(|((name, _), _)| *name == topic)
            .map(|(_, bytes)| *bytes);
        let on_disks = self
            .replica_sizes
            .iter()
            .filter(|(((name, _), _), _)| *name == topic);
        [
            stored.sum(),
            on_disks.map(|(_, bytes)| bytes.unsigned_abs()).sum(),
        ]
    }

    /// Returns the brokers on which a partition cannot be compacted.
    fn uncleanable_brokers(&self, topic: &'t str, partition: i32) -> Vec<i32> {
        let replicas = self
            .uncleanable_replicas
            .range(((topic, partition), i32::MIN)..=((topic, partition), i32::MAX));
        replicas.map(|(_, node)| *node).collect()
    }
}

pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    prices: StoragePrices,
    format: OutputFormat,
) -> Result<(), Failure> {
    let topics = resolve_topics(admin, names).await?;
    if topics.is_empty() {
        output::print_empty_notice(format, super::NO_TOPICS_HINT);
    }
    let mut stats = TopicStatistics::collect(admin, &topics).await?;
    let schemas = schema_registry::load_schemas(admin.client())
        .await
        .unwrap_or_else(|error| {
            // Ignore the error, so that a user who is not authorized to read the schemas can still describe the topic.
            tracing::debug!(%error, "failed to load schemas; omitting them");
            RegistryState::default()
        });
    for (number, topic) in topics.iter().enumerate() {
        let configs = describe_configs(admin, &topic.name).await?;
        let mirror = configs
            .iter()
            .flatten()
            .find(|entry| entry.name == MIRROR_NAME_CONFIG)
            .and_then(|entry| entry.value.clone());
        let overrides = configs.map(config_overrides);
        let set = overrides.as_deref().unwrap_or_default();
        let is_tiered = set.iter().any(|(name, value)| {
            name == REMOTE_STORAGE_ENABLE_CONFIG && value.trim().eq_ignore_ascii_case("true")
        });
        let knows_remote = if is_tiered {
            stats.collect_remote(admin, topic).await
        } else {
            overrides.is_some()
        };
        let [stored, on_disks] = stats.remote_and_local_bytes(&topic.name);
        let [in_store, for_disks] = prices.monthly_cost(stored, on_disks);
        let (in_store, for_disks) = (
            in_store.filter(|_| knows_remote),
            for_disks.filter(|_| !stats.are_sizes_denied),
        );
        match format {
            OutputFormat::Json => {
                let mut json = topic_to_json(topic, overrides.as_deref(), &stats);
                json["mirror"] = json!(mirror);
                json["local_bytes"] = json!((!stats.are_sizes_denied).then_some(on_disks));
                json["monthly_cost"] = json!({"tiered_storage": in_store, "disks": for_disks});
                let schemas = latest_schemas(&schemas, &topic.name)
                    .map(|(purpose, version)| (purpose, schema_version_json(version)));
                json["schemas"] = Value::Object(
                    schemas
                        .map(|(purpose, json)| (purpose.to_owned(), json))
                        .collect(),
                );
                output::print_json_line(&json)?;
            }
            OutputFormat::Text => {
                if number > 0 {
                    output::print_line("")?;
                }
                print_topic(topic, set, mirror.as_deref(), &stats)?;
                for (cost, location) in [
                    (in_store, "in tiered storage"),
                    (for_disks, "on the disks of all replicas"),
                ] {
                    if let Some(cost) = cost {
                        output::print_line(format_args!("costs {cost:.2} per month {location}"))?;
                    }
                }
                for (purpose, version) in latest_schemas(&schemas, &topic.name) {
                    let SchemaVersion {
                        subject,
                        version,
                        id,
                        kind,
                        ..
                    } = &**version;
                    output::print_line(format_args!(
                        "{purpose}s are {}: id {id}, version {version} of {subject}",
                        kind.name()
                    ))?;
                }
            }
        }
    }
    Ok(())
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
    let set = configs.into_iter().filter(|entry| entry.source.0 == 1);
    set.map(|entry| (entry.name, entry.value.unwrap_or_default()))
        .collect()
}

/// Returns the latest key and value schemas of a topic, if any.
fn latest_schemas<'s>(
    state: &'s RegistryState,
    topic: &str,
) -> impl Iterator<Item = (&'static str, &'s Arc<SchemaVersion>)> {
    let newest = |purpose| {
        // Discard the error, which can only mean that the topic has no such schema.
        let found = state
            .find_version(
                &state.subject_for_topic(topic, purpose),
                VersionSelector::Latest,
                false,
            )
            .ok();
        found.map(|version| (purpose, version))
    };
    ["key", "value"].map(newest).into_iter().flatten()
}

fn schema_version_json(version: &SchemaVersion) -> Value {
    json!({"subject": version.subject, "version": version.version, "id": version.id, "type": version.kind.name()})
}

fn topic_to_json<'t>(
    topic: &'t TopicMetadata,
    configs: Option<&[(String, String)]>,
    stats: &TopicStatistics<'t>,
) -> Value {
    let partition = |partition: &PartitionMetadata| {
        let numbers = stats.partition_stats(&topic.name, partition);
        json!({
            "partition": partition.partition, "leader": partition.leader, "leader_epoch": partition.leader_epoch,
            "replicas": partition.replicas, "isr": partition.isr, "offline": partition.offline,
            "start": numbers.start, "end": numbers.end, "bytes": numbers.bytes,
            "records_per_second": numbers.records_per_second(),
            "remote_bytes": stats.remote.get(&(topic.name.as_str(), partition.partition)),
            "not_compacted": stats.uncleanable_brokers(&topic.name, partition.partition),
        })
    };
    let configs = configs.map(|configs| configs.iter().cloned().collect::<BTreeMap<_, _>>());
    json!({
        "topic": topic.name, "id": topic.id.to_string(), "internal": topic.internal, "configs": configs,
        "partitions": topic.partitions.iter().map(partition).collect::<Vec<_>>(),
    })
}

fn print_topic<'t>(
    topic: &'t TopicMetadata,
    configs: &[(String, String)],
    mirror: Option<&str>,
    stats: &TopicStatistics<'t>,
) -> Result<(), Failure> {
    let numbers: Vec<PartitionStatistics> = topic
        .partitions
        .iter()
        .map(|partition| stats.partition_stats(&topic.name, partition))
        .collect();
    let replicas = topic
        .partitions
        .first()
        .map_or(0, |partition| partition.replicas.len());
    let count = topic.partitions.len();
    output::print_line(format_args!(
        "topic {}, id {}, {}, replication factor {replicas}",
        topic.name,
        topic.id,
        output::format_count(count, "partition")
    ))?;
    if let Some(mirror) = mirror.map(output::sanitize_for_terminal) {
        output::print_line(format_args!(
            "read-only: mirror {mirror} copies this topic from another cluster"
        ))?;
    }
    output::print_line(format_summary_line(&numbers))?;
    let [stored, on_disks] = stats.remote_and_local_bytes(&topic.name);
    if stats.remote.keys().any(|(name, _)| *name == topic.name) {
        let on_disks = if stats.are_sizes_denied {
            "an unknown amount".to_owned()
        } else {
            format_bytes(on_disks)
        };
        let stored = format_bytes(stored);
        output::print_line(format_args!(
            "{stored} in tiered storage, {on_disks} on the disks of all replicas"
        ))?;
    }
    for (name, value) in configs {
        let value = annotate_config_value(name, value);
        output::print_line(format_args!(
            "  {name}={}",
            output::sanitize_for_terminal(&value)
        ))?;
    }
    let all_online = topic
        .partitions
        .iter()
        .all(|partition| partition.offline.is_empty());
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
    headings.extend((!all_online).then_some("OFFLINE"));
    let rows: Vec<Vec<String>> = topic
        .partitions
        .iter()
        .zip(&numbers)
        .map(|(partition, numbers)| {
            let mut row = partition_row(partition, numbers);
            row.extend((!all_online).then(|| format_broker_ids(&partition.offline)));
            row
        })
        .collect();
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

/// Formats the topic's summary line. The Kafka protocol exposes no byte rate, so it is estimated from the record rate
/// and the mean record size.
fn format_summary_line(numbers: &[PartitionStatistics]) -> String {
    let sum = |field: fn(&PartitionStatistics) -> Option<i64>| {
        numbers.iter().filter_map(field).sum::<i64>()
    };
    let (records, bytes) = (
        sum(PartitionStatistics::record_count),
        sum(|numbers| numbers.bytes),
    );
    let per_second = numbers
        .iter()
        .filter_map(PartitionStatistics::records_per_second)
        .fold(0.0, |sum, rate| sum + rate);
    if numbers.iter().all(|numbers| numbers.bytes.is_none()) {
        let records = format_thousands(records.unsigned_abs());
        return format!("{records} offsets; {per_second:.1} records/s in the last minute");
    }
    let mean = bytes as f64 / records.max(1) as f64;
    format!(
        "{} offsets, {}; {per_second:.1} records/s, about {}/s in the last minute",
        format_thousands(records.unsigned_abs()),
        format_bytes(bytes.unsigned_abs()),
        format_bytes((per_second * mean) as u64)
    )
}

fn format_broker_ids(ids: &[i32]) -> String {
    ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}

fn partition_row(partition: &PartitionMetadata, numbers: &PartitionStatistics) -> Vec<String> {
    let number = |number: Option<i64>| number.map_or("-".to_owned(), |number| number.to_string());
    vec![
        partition.partition.to_string(),
        if partition.leader < 0 {
            "none".to_owned()
        } else {
            partition.leader.to_string()
        },
        partition.leader_epoch.to_string(),
        format_broker_ids(&partition.replicas),
        format_broker_ids(&partition.isr),
        number(numbers.start),
        number(numbers.end),
        numbers
            .bytes
            .map_or("-".to_owned(), |bytes| format_bytes(bytes.unsigned_abs())),
        numbers
            .records_per_second()
            .map_or("-".to_owned(), |rate| format!("{rate:.1}")),
    ]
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
    fn topic_summary_ignores_partitions_with_unknown_statistics() {
        let known = PartitionStatistics {
            start: Some(100),
            end: Some(1_300),
            bytes: Some(120_000),
            last_minute_records: Some(600),
        };
        let totals = format_summary_line(&[known, PartitionStatistics::default(), known]);
        assert_eq!(
            totals,
            "2,400 offsets, 234.4 KiB; 20.0 records/s, about 2.0 KiB/s in the last minute"
        );
        assert_eq!(
            format_summary_line(&[]),
            "0 offsets; 0.0 records/s in the last minute"
        );
    }
}
