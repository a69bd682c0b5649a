//! `thalweg topic list`.

use crate::broker_queries::{BrokerQueries, check_code};
use crate::json::print_json;
use admin_tools::Count;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes, format_thousands};
use client::{Channel, Error, TopicMetadata, TopicPartition};
use protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};

/// The totals of a topic's partitions.
#[derive(Serialize)]
struct TopicSummary<'a> {
    topic: &'a str,
    id: String,
    internal: bool,
    partitions: usize,
    replication_factor: usize,
    #[serde(serialize_with = "null_unless_complete")]
    records: Count,
    #[serde(serialize_with = "null_unless_complete")]
    bytes: Count,
    offline_partitions: usize,
    under_replicated_partitions: usize,
}

/// Prints a summary of each topic, and then a warning for what the brokers could not report.
pub(super) async fn print_topics(
    queries: &BrokerQueries<'_>,
    topics: &[TopicMetadata],
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut leaders: BTreeMap<TopicPartition, i32> = BTreeMap::new();
    for topic in topics {
        for partition in &topic.partitions {
            leaders.insert((topic.name.clone(), partition.partition), partition.leader);
        }
    }

    let ranges = queries
        .offset_ranges(&leaders.keys().cloned().collect())
        .await;
    let sizes = leader_sizes(queries, &leaders).await;

    let mut rows = Vec::new();
    for topic in topics {
        let summary = summarize(topic, &ranges, &sizes);
        match format {
            OutputFormat::Json => print_json(&summary)?,
            OutputFormat::Text => rows.push(topic_row(&summary)),
        }
    }

    if !rows.is_empty() {
        output::print_table(
            &[
                "TOPIC",
                "PARTITIONS",
                "REPLICAS",
                "RECORDS",
                "SIZE",
                "STATUS",
            ],
            &rows,
        )?;
    }
    queries.print_warnings();
    Ok(())
}

fn null_unless_complete<S: Serializer>(count: &Count, serializer: S) -> Result<S::Ok, S::Error> {
    count.complete().serialize(serializer)
}

fn topic_row(summary: &TopicSummary<'_>) -> Vec<String> {
    vec![
        summary.topic.to_owned(),
        summary.partitions.to_string(),
        summary.replication_factor.to_string(),
        summary.records.cell(format_thousands),
        summary.bytes.cell(format_bytes),
        format_status(
            summary.offline_partitions,
            summary.under_replicated_partitions,
        ),
    ]
}

/// Adds up a topic's partitions. `ranges` holds their log start and end offsets, and `sizes` their sizes in bytes.
fn summarize<'a>(
    topic: &'a TopicMetadata,
    ranges: &BTreeMap<TopicPartition, (i64, i64)>,
    sizes: &BTreeMap<TopicPartition, i64>,
) -> TopicSummary<'a> {
    let mut record_counts = Vec::new();
    let mut byte_counts = Vec::new();
    let mut offline_partitions = 0;
    let mut under_replicated_partitions = 0;
    for partition in &topic.partitions {
        let topic_partition = (topic.name.clone(), partition.partition);
        record_counts.push(ranges.get(&topic_partition).map(|(start, end)| end - start));
        byte_counts.push(sizes.get(&topic_partition).copied());

        if partition.leader < 0 {
            offline_partitions += 1;
        } else if partition.isr.len() < partition.replicas.len() {
            under_replicated_partitions += 1;
        }
    }

    TopicSummary {
        topic: &topic.name,
        id: topic.id.to_string(),
        internal: topic.internal,
        partitions: topic.partitions.len(),
        replication_factor: admin_tools::replication_factor(topic),
        records: Count::sum(record_counts),
        bytes: Count::sum(byte_counts),
        offline_partitions,
        under_replicated_partitions,
    }
}

/// Returns the bytes that each partition occupies on the disk of its leader.
async fn leader_sizes(
    queries: &BrokerQueries<'_>,
    leaders: &BTreeMap<TopicPartition, i32>,
) -> BTreeMap<TopicPartition, i64> {
    let brokers: BTreeSet<i32> = leaders
        .values()
        .copied()
        .filter(|leader| *leader >= 0)
        .collect();

    let query = async |broker: i32, channel: &Channel| {
        let mut sizes = replica_sizes(queries, channel).await?;
        sizes.retain(|(partition, _)| leaders.get(partition) == Some(&broker));
        Ok(sizes)
    };
    let sizes_by_broker = queries.on_each("sizes", brokers.into_iter(), query).await;
    sizes_by_broker.into_values().flatten().collect()
}

/// Returns the size in bytes of each replica on one broker, except for future replicas.
async fn replica_sizes(
    queries: &BrokerQueries<'_>,
    channel: &Channel,
) -> Result<Vec<(TopicPartition, i64)>, Error> {
    let request = DescribeLogDirsRequest {
        // `None` requests all topics.
        topics: None,
        ..Default::default()
    };
    let frame = queries.client.send(channel, &request).await?;
    let response = frame.decode()?;
    check_code(
        "cannot describe the log directories, which needs Describe on the cluster",
        response.error_code,
    )?;

    let mut sizes = Vec::new();
    for topic in response.results.iter().flat_map(|dir| &dir.topics) {
        for partition in &topic.partitions {
            if !partition.is_future_key {
                let topic_partition = (topic.name.to_string(), partition.partition_index);
                sizes.push((topic_partition, partition.partition_size));
            }
        }
    }
    Ok(sizes)
}

fn format_status(offline: usize, under_replicated: usize) -> String {
    match (offline, under_replicated) {
        (0, 0) => "online".to_owned(),
        (0, count) => format!("{count} under-replicated"),
        (count, 0) => format!("{count} offline"),
        (offline, count) => format!("{offline} offline, {count} under-replicated"),
    }
}
