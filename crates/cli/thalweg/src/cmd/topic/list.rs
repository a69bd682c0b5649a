//! `thalweg topic list`.

use crate::broker_queries::{BrokerQueries, PartialSum, check_code};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes, format_thousands};
use client::{Channel, PartitionMetadata, TopicMetadata, TopicPartition};
use protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use types::CollectMap;

pub(super) async fn print_topics(
    queries: &BrokerQueries<'_>,
    topics: &[TopicMetadata],
    format: OutputFormat,
) -> Result<(), Failure> {
    let leaders: BTreeMap<TopicPartition, i32> = topics
        .iter()
        .flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|one| ((topic.name.clone(), one.partition), one.leader))
        })
        .collect_map();
    let ranges = queries
        .offset_ranges(&leaders.keys().cloned().collect())
        .await;
    let sizes = leader_sizes(queries, &leaders).await;
    let mut rows = Vec::new();
    for topic in topics {
        let partitions = || {
            topic
                .partitions
                .iter()
                .map(|one| (topic.name.clone(), one.partition))
        };
        let records = PartialSum::of(
            partitions().map(|one| ranges.get(&one).map(|(start, end)| end - start)),
        );
        let bytes = PartialSum::of(partitions().map(|one| sizes.get(&one).copied()));
        // A partition has extra replicas while it is being reassigned.
        let replicas = topic
            .partitions
            .iter()
            .map(|one| one.replicas.len())
            .min()
            .unwrap_or(0);
        let count = |is: fn(&PartitionMetadata) -> bool| {
            topic.partitions.iter().filter(|one| is(one)).count()
        };
        let offline = count(|one| one.leader < 0);
        let under_replicated = count(|one| one.leader >= 0 && one.isr.len() < one.replicas.len());
        match format {
            OutputFormat::Json => output::print_json_line(&json!({
                "topic": topic.name, "id": topic.id.to_string(), "internal": topic.internal,
                "partitions": topic.partitions.len(), "replication_factor": replicas, "records": records.complete(),
                "bytes": bytes.complete(), "offline_partitions": offline,
                "under_replicated_partitions": under_replicated,
            }))?,
            OutputFormat::Text => rows.push(vec![
                topic.name.clone(),
                topic.partitions.len().to_string(),
                replicas.to_string(),
                records.format(format_thousands),
                bytes.format(format_bytes),
                format_status(offline, under_replicated),
            ]),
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

/// Returns the bytes that each partition occupies on the disk of its leader.
async fn leader_sizes(
    queries: &BrokerQueries<'_>,
    leaders: &BTreeMap<TopicPartition, i32>,
) -> BTreeMap<TopicPartition, i64> {
    let query = async |broker: i32, channel: &Channel| {
        let request = DescribeLogDirsRequest {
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
            let current = topic.partitions.iter().filter(|one| !one.is_future_key);
            sizes.extend(current.map(|one| {
                (
                    (topic.name.to_string(), one.partition_index),
                    one.partition_size,
                )
            }));
        }
        sizes.retain(|(partition, _)| leaders.get(partition) == Some(&broker));
        Ok(sizes)
    };
    let brokers: BTreeSet<i32> = leaders
        .values()
        .copied()
        .filter(|leader| *leader >= 0)
        .collect();
    queries
        .on_each("sizes", brokers.into_iter(), query)
        .await
        .into_values()
        .flatten()
        .collect()
}

fn format_status(offline: usize, under_replicated: usize) -> String {
    match (offline, under_replicated) {
        (0, 0) => "online".to_owned(),
        (0, count) => format!("{count} under-replicated"),
        (count, 0) => format!("{count} offline"),
        (offline, count) => format!("{offline} offline, {count} under-replicated"),
    }
}
