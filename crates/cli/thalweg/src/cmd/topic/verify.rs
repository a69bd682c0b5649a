//! `thalweg topic verify`: the equivalent of `kafka-replica-verification`. It compares the replicas in full once and
//! then exits.

use crate::cmd::topic::selection::resolve_topics;
use admin_tools::ReplicaComparison;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use cli_common::progress::Progress;
use client::{Admin, ConfigResource, PartitionMetadata, TopicMetadata};
use serde_json::json;

/// The number of replicas that were compared with their leader, and how many of them differ.
#[derive(Default)]
struct ReplicaCounts {
    compared: u32,
    different: u32,
}

/// Compares the replicas of each topic that is not compacted. Fails if a replica differs from its leader.
pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    format: OutputFormat,
) -> Result<(), Failure> {
    let topics = resolve_topics(admin, names).await?;
    let ReplicaCounts {
        compared,
        different,
    } = compare_topics(admin, &topics, format).await?;

    if different > 0 {
        return Err(Failure::msg(format!(
            "{different} of {compared} replicas differ from their leader; run `thalweg storage verify` on each broker \
             to find the corrupt ones"
        )));
    }
    if compared == 0 {
        output::print_empty_notice(
            format,
            "no partition has more than one replica, so there is nothing to compare",
        );
    }
    Ok(())
}

/// Compares each follower with its leader and prints the result, while showing a progress bar.
async fn compare_topics(
    admin: &Admin,
    topics: &[TopicMetadata],
    format: OutputFormat,
) -> Result<ReplicaCounts, Failure> {
    let partition_count = topics.iter().map(|topic| topic.partitions.len()).sum();
    let progress = Progress::bar("comparing partitions", partition_count);
    let mut counts = ReplicaCounts::default();

    for topic in topics {
        if is_compacted(admin, topic).await? {
            let reason =
                "is skipped: each broker compacts it independently, so its replicas may differ";
            progress.suspend(|| {
                output::print_empty_notice(format, &format!("topic {} {reason}", topic.name))
            });
            progress.add(topic.partitions.len() as u64);
            continue;
        }

        for partition in &topic.partitions {
            compare_partition(admin, topic, partition, &progress, format, &mut counts).await?;
            progress.add(1);
        }
    }

    Ok(counts)
}

/// Compares the followers of one partition with its leader, prints the results and adds them to `counts`. Fails if the
/// partition has no leader.
async fn compare_partition(
    admin: &Admin,
    topic: &TopicMetadata,
    partition: &PartitionMetadata,
    progress: &Progress,
    format: OutputFormat,
    counts: &mut ReplicaCounts,
) -> Result<(), Failure> {
    if partition.leader < 0 {
        return Err(Failure::msg(format!(
            "{}-{} has no leader to compare with; run `thalweg cluster health` for the cause",
            topic.name, partition.partition
        )));
    }

    let comparisons = admin_tools::compare_replicas(admin, topic, partition).await?;
    for (node, comparison) in comparisons {
        counts.compared += 1;
        if matches!(comparison, ReplicaComparison::DivergesAt(_)) {
            counts.different += 1;
        }
        progress.suspend(|| {
            print_comparison(&topic.name, partition.partition, node, comparison, format)
        })?;
    }
    Ok(())
}

async fn is_compacted(admin: &Admin, topic: &TopicMetadata) -> Result<bool, Failure> {
    let configs = admin
        .describe_configs(&ConfigResource::Topic(topic.name.clone()))
        .await?;
    let policy = configs
        .iter()
        .find(|entry| entry.name == "cleanup.policy")
        .and_then(|entry| entry.value.as_deref());
    Ok(policy.is_some_and(|policy| policy.contains("compact")))
}

fn print_comparison(
    topic: &str,
    partition: i32,
    node: i32,
    comparison: ReplicaComparison,
    format: OutputFormat,
) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        let (state, offset) = match comparison {
            ReplicaComparison::Identical => ("same", None),
            ReplicaComparison::Behind(offset) => ("behind", Some(offset)),
            ReplicaComparison::DivergesAt(offset) => ("differs", Some(offset)),
        };
        return output::print_json_line(
            &json!({"topic": topic, "partition": partition, "broker": node, "replica": state, "offset": offset}),
        );
    }

    output::print_line(match comparison {
        ReplicaComparison::Identical => {
            format!("{topic}-{partition}: broker {node} matches the leader")
        }
        ReplicaComparison::Behind(offset) => {
            format!("{topic}-{partition}: broker {node} matches the leader up to offset {offset}")
        }
        ReplicaComparison::DivergesAt(offset) => {
            format!("{topic}-{partition}: broker {node} differs at offset {offset}")
        }
    })
}
