//! `thalweg topic describe`.

use super::{remote, wanted};
use clap::Args;
use cli_common::options::Format;
use cli_common::output::{self, Failure, grouped, size};
use cli_common::time::now_millis;
use client::{Admin, ConfigResource, Isolation, PartitionMetadata, TopicMetadata};
use schema_formats::registry::{State, Version, VersionSelector};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Window over which rates are computed (ms).
const RECENT_MS: i64 = 60_000;
/// Special ListOffsets timestamps.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// The config that enables tiered storage for a topic.
const TIERED: &str = "remote.storage.enable";

/// Topic and partition.
type Place<'t> = (&'t str, i32);

/// Storage prices per GB (10^9 bytes) per month.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Prices {
    /// Show the topic's cost at this tiered storage price per GB per month
    #[arg(long, value_name = "PRICE", value_parser = price)]
    store_price: Option<f64>,
    /// Show the topic's cost at this broker disk price per GB per month
    #[arg(long, value_name = "PRICE", value_parser = price)]
    disk_price: Option<f64>,
}

fn price(text: &str) -> Result<f64, String> {
    let price = text.parse().ok().filter(|price: &f64| price.is_finite() && *price >= 0.0);
    price.ok_or_else(|| "expected a price such as 0.023".to_owned())
}

impl Prices {
    /// Returns the monthly cost of the bytes in tiered storage and of those on broker disks.
    fn of(self, stored: u64, on_disks: u64) -> [Option<f64>; 2] {
        let cost = |price: Option<f64>, bytes: u64| price.map(|price| price * bytes as f64 / 1e9);
        [cost(self.store_price, stored), cost(self.disk_price, on_disks)]
    }
}

/// Statistics for all described partitions.
#[derive(Default)]
struct Figures<'t> {
    starts: BTreeMap<Place<'t>, i64>,
    ends: BTreeMap<Place<'t>, i64>,
    /// The first offset of the last minute, or -1 if there is none.
    recent: BTreeMap<Place<'t>, i64>,
    /// Size of each replica in bytes, by partition and broker.
    sizes: BTreeMap<(Place<'t>, i32), i64>,
    /// Replicas of compacted topics that cannot be compacted because they are corrupt, by partition and broker.
    damaged: BTreeSet<(Place<'t>, i32)>,
    /// Bytes in tiered storage, for topics that use it.
    remote: BTreeMap<Place<'t>, u64>,
}

/// Statistics for one partition. Unknown values are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct PartitionStatistics {
    start: Option<i64>,
    end: Option<i64>,
    bytes: Option<i64>,
    /// Number of records in the last minute.
    recent: Option<i64>,
}

impl PartitionStatistics {
    fn records(&self) -> Option<i64> {
        Some((self.end? - self.start?).max(0))
    }

    fn per_second(&self) -> Option<f64> {
        Some(self.recent? as f64 * 1_000.0 / RECENT_MS as f64)
    }
}

impl<'t> Figures<'t> {
    async fn of(admin: &Admin, topics: &'t [TopicMetadata]) -> Result<Figures<'t>, Failure> {
        let places = topics.iter().flat_map(|topic| {
            // Offsets are available only for partitions that have a leader.
            let led = topic.partitions.iter().filter(|partition| partition.leader >= 0);
            led.map(|partition| (topic.name.as_str(), partition.partition))
        });
        let places: Vec<Place<'t>> = places.collect();
        let (client, isolation) = (admin.client(), Isolation::ReadUncommitted);
        let mut figures = Figures {
            starts: client.list_offsets(&places, EARLIEST, isolation).await?,
            ends: client.list_offsets(&places, LATEST, isolation).await?,
            recent: client.list_offsets(&places, now_millis() - RECENT_MS, isolation).await?,
            ..Figures::default()
        };
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let nodes: BTreeSet<i32> = partitions.flat_map(|partition| partition.replicas.iter().copied()).collect();
        let alive = client.metadata();
        for node in nodes.into_iter().filter(|node| alive.brokers.contains_key(node)) {
            let dirs = admin.log_dirs_of(node, topics).await?;
            for replica in dirs.iter().flat_map(|dir| &dir.replicas).filter(|replica| !replica.is_future) {
                let Some(topic) = topics.iter().find(|topic| topic.name == replica.topic) else { continue };
                let place = (topic.name.as_str(), replica.partition);
                figures.sizes.insert((place, node), replica.size_bytes);
                if replica.is_uncleanable {
                    figures.damaged.insert((place, node));
                }
            }
        }
        Ok(figures)
    }

    fn numbers(&self, topic: &'t str, partition: &PartitionMetadata) -> PartitionStatistics {
        let place = (topic, partition.partition);
        let end = self.ends.get(&place).copied();
        let recent = self.recent.get(&place).zip(end);
        PartitionStatistics {
            start: self.starts.get(&place).copied(),
            end,
            bytes: self.sizes.get(&(place, partition.leader)).copied(),
            recent: recent.map(|(first, end)| if *first < 0 { 0 } else { (end - first).max(0) }),
        }
    }

    /// Returns a topic's bytes in tiered storage and on the disks of all its replicas.
    fn bytes_of(&self, topic: &str) -> [u64; 2] {
        let stored = self.remote.iter().filter(|((name, _), _)| *name == topic).map(|(_, bytes)| *bytes);
        let on_disks = self.sizes.iter().filter(|(((name, _), _), _)| *name == topic);
        [stored.sum(), on_disks.map(|(_, bytes)| bytes.unsigned_abs()).sum()]
    }

    /// Returns the brokers on which a partition cannot be compacted.
    fn not_compacted(&self, topic: &'t str, partition: i32) -> Vec<i32> {
        let of = self.damaged.range(((topic, partition), i32::MIN)..=((topic, partition), i32::MAX));
        of.map(|(_, node)| *node).collect()
    }
}

pub(super) async fn run(admin: &Admin, names: &[String], prices: Prices, format: Format) -> Result<(), Failure> {
    let topics = wanted(admin, names).await?;
    if topics.is_empty() {
        output::none(format, super::NO_TOPICS);
    }
    let mut figures = Figures::of(admin, &topics).await?;
    let schemas = schema_registry::load(admin.client()).await.unwrap_or_else(|error| {
        // A user who may not read the schemas can still describe the topic.
        tracing::debug!(%error, "failed to load schemas; omitting them");
        State::default()
    });
    for (number, topic) in topics.iter().enumerate() {
        let configs = admin.describe_configs(&ConfigResource::Topic(topic.name.clone())).await?;
        if configs.iter().any(|entry| entry.name == TIERED && entry.value.as_deref() == Some("true")) {
            let sizes = remote::sizes(admin.client(), topic).await?;
            let places = topic.partitions.iter().map(|partition| partition.partition);
            figures.remote.extend(places.map(|at| ((topic.name.as_str(), at), sizes.get(&at).copied().unwrap_or(0))));
        }
        let [stored, on_disks] = figures.bytes_of(&topic.name);
        let [in_store, for_disks] = prices.of(stored, on_disks);
        let set: Vec<(String, String)> = configs
            .into_iter()
            .filter(|entry| entry.source.0 == 1)
            .map(|entry| (entry.name, entry.value.unwrap_or_default()))
            .collect();
        match format {
            Format::Json => {
                let mut json = as_json(topic, &set, &figures);
                json["bytes_on_disks"] = json!(on_disks);
                json["monthly_cost"] = json!({"tiered_storage": in_store, "disks": for_disks});
                let schemas = schemas_of(&schemas, &topic.name).map(|(purpose, version)| (purpose, shown(version)));
                json["schemas"] = Value::Object(schemas.map(|(purpose, json)| (purpose.to_owned(), json)).collect());
                output::json(&json)?;
            }
            Format::Text => {
                if number > 0 {
                    output::line("")?;
                }
                print(topic, &set, &figures)?;
                for (cost, place) in [(in_store, "in tiered storage"), (for_disks, "on the disks of all replicas")] {
                    if let Some(cost) = cost {
                        output::line(format_args!("costs {cost:.2} per month {place}"))?;
                    }
                }
                for (purpose, version) in schemas_of(&schemas, &topic.name) {
                    let Version { subject, version, id, kind, .. } = &**version;
                    output::line(format_args!(
                        "{purpose}s are {}: id {id}, version {version} of {subject}",
                        kind.name()
                    ))?;
                }
            }
        }
    }
    Ok(())
}

/// Returns the latest key and value schemas of a topic, if any.
fn schemas_of<'s>(state: &'s State, topic: &str) -> impl Iterator<Item = (&'static str, &'s Arc<Version>)> {
    let newest = |purpose| {
        // The only possible error is that the schema does not exist.
        let found = state.version(&state.subject_of(topic, purpose), VersionSelector::Latest, false).ok();
        found.map(|version| (purpose, version))
    };
    ["key", "value"].map(newest).into_iter().flatten()
}

fn shown(version: &Version) -> Value {
    json!({"subject": version.subject, "version": version.version, "id": version.id, "type": version.kind.name()})
}

fn as_json<'t>(topic: &'t TopicMetadata, configs: &[(String, String)], figures: &Figures<'t>) -> Value {
    let partition = |partition: &PartitionMetadata| {
        let numbers = figures.numbers(&topic.name, partition);
        json!({
            "partition": partition.partition, "leader": partition.leader, "leader_epoch": partition.leader_epoch,
            "replicas": partition.replicas, "isr": partition.isr, "offline": partition.offline,
            "start": numbers.start, "end": numbers.end, "bytes": numbers.bytes,
            "records_per_second": numbers.per_second(),
            "remote_bytes": figures.remote.get(&(topic.name.as_str(), partition.partition)),
            "not_compacted": figures.not_compacted(&topic.name, partition.partition),
        })
    };
    let configs: serde_json::Map<String, Value> =
        configs.iter().map(|(name, value)| (name.clone(), Value::String(value.clone()))).collect();
    json!({
        "topic": topic.name, "id": topic.id.to_string(), "internal": topic.internal, "configs": configs,
        "partitions": topic.partitions.iter().map(partition).collect::<Vec<_>>(),
    })
}

fn print<'t>(topic: &'t TopicMetadata, configs: &[(String, String)], figures: &Figures<'t>) -> Result<(), Failure> {
    let numbers: Vec<PartitionStatistics> =
        topic.partitions.iter().map(|partition| figures.numbers(&topic.name, partition)).collect();
    let replicas = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
    let count = topic.partitions.len();
    output::line(format_args!("topic {}, id {}, {count} partitions, {replicas} replicas each", topic.name, topic.id))?;
    output::line(total(&numbers))?;
    let [stored, on_disks] = figures.bytes_of(&topic.name);
    if figures.remote.keys().any(|(name, _)| *name == topic.name) {
        let (stored, on_disks) = (size(stored), size(on_disks));
        output::line(format_args!("{stored} in tiered storage, {on_disks} on the disks of all replicas"))?;
    }
    for (name, value) in configs {
        output::line(format_args!("  {name}={}", output::plain(value)))?;
    }
    let is_whole = topic.partitions.iter().all(|partition| partition.offline.is_empty());
    let mut headings = vec!["PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "START", "END", "SIZE", "RECORDS/S"];
    headings.extend((!is_whole).then_some("OFFLINE"));
    let rows: Vec<Vec<String>> = topic
        .partitions
        .iter()
        .zip(&numbers)
        .map(|(partition, numbers)| {
            let mut row = row(partition, numbers);
            row.extend((!is_whole).then(|| list(&partition.offline)));
            row
        })
        .collect();
    output::table(&headings, &rows)?;
    for partition in &topic.partitions {
        for node in figures.not_compacted(&topic.name, partition.partition) {
            output::line(format_args!(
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
fn total(numbers: &[PartitionStatistics]) -> String {
    let sum = |of: fn(&PartitionStatistics) -> Option<i64>| numbers.iter().filter_map(of).sum::<i64>();
    let (records, bytes) = (sum(PartitionStatistics::records), sum(|numbers| numbers.bytes));
    let per_second = numbers.iter().filter_map(PartitionStatistics::per_second).fold(0.0, |sum, rate| sum + rate);
    let mean = bytes as f64 / records.max(1) as f64;
    format!(
        "{} offsets, {}; {per_second:.1} records/s, about {}/s in the last minute",
        grouped(records.unsigned_abs()),
        size(bytes.unsigned_abs()),
        size((per_second * mean) as u64)
    )
}

fn list(ids: &[i32]) -> String {
    ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}

fn row(partition: &PartitionMetadata, numbers: &PartitionStatistics) -> Vec<String> {
    let number = |number: Option<i64>| number.map_or("-".to_owned(), |number| number.to_string());
    vec![
        partition.partition.to_string(),
        if partition.leader < 0 { "none".to_owned() } else { partition.leader.to_string() },
        partition.leader_epoch.to_string(),
        list(&partition.replicas),
        list(&partition.isr),
        number(numbers.start),
        number(numbers.end),
        numbers.bytes.map_or("-".to_owned(), |bytes| size(bytes.unsigned_abs())),
        numbers.per_second().map_or("-".to_owned(), |rate| format!("{rate:.1}")),
    ]
}

#[cfg(test)]
mod tests {
    use super::{PartitionStatistics, Prices, price, total};

    #[test]
    fn cost_is_proportional_to_bytes() {
        let prices = Prices { store_price: price("0.02").ok(), disk_price: None };
        assert_eq!(prices.of(50_000_000_000, 7), [Some(1.0), None]);
        assert!(price("cheap").is_err() && price("-1").is_err() && price("nan").is_err());
    }

    #[test]
    fn total_sums_only_available_partitions() {
        let known = PartitionStatistics { start: Some(100), end: Some(1_300), bytes: Some(120_000), recent: Some(600) };
        let told = total(&[known, PartitionStatistics::default(), known]);
        assert_eq!(told, "2,400 offsets, 234.4 KiB; 20.0 records/s, about 2.0 KiB/s in the last minute");
        assert_eq!(total(&[]), "0 offsets, 0 B; 0.0 records/s, about 0 B/s in the last minute");
    }
}
