//! `kafka-topics --list`, and `--describe` without the columns for eligible leader replicas.

use crate::names::topic_name_predicate;
use clap::Args;
use cli_common::output::{Failure, print_line};
use client::{Admin, ConfigResource, TopicMetadata};

#[derive(Args)]
pub(super) struct DescribeTopicsArgs {
    /// A topic name or pattern [default: all]
    #[arg(long)]
    topic: Option<String>,
    /// Succeed even if no topic matches
    #[arg(long)]
    if_exists: bool,
    /// Omit internal topics
    #[arg(long)]
    exclude_internal: bool,
    /// Print only the names, and succeed even if no topic matches
    #[arg(long)]
    names: bool,
}

pub(super) async fn describe(admin: &Admin, args: &DescribeTopicsArgs) -> Result<(), Failure> {
    let is_selected = topic_name_predicate(args.topic.as_slice())?;
    let mut topics = admin.list_topics().await?;
    topics.retain(|topic| is_selected(&topic.name));
    if args.exclude_internal {
        topics.retain(|topic| !topic.internal);
    }

    if args.names {
        let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
        return print_line(names.join("\n"));
    }

    if let Some(name) = &args.topic
        && topics.is_empty()
        && !args.if_exists
    {
        let message = format!("Topic '{name}' does not exist as expected");
        return Err(Failure::msg(message));
    }

    for topic in &topics {
        print_topic(admin, topic).await?;
    }
    Ok(())
}

async fn print_topic(admin: &Admin, topic: &TopicMetadata) -> Result<(), Failure> {
    let name = &topic.name;
    let resource = ConfigResource::Topic(name.clone());
    let mut configs = Vec::new();
    for entry in admin.describe_configs(&resource).await? {
        if !entry.source.is_default() {
            let value = entry.value.as_deref().unwrap_or("null");
            configs.push(format!("{}={value}", entry.name));
        }
    }

    // A partition that is being reassigned lists both its old and its new replicas.
    let partitions = topic.partitions.iter();
    let replica_count = partitions.map(|partition| partition.replicas.len()).min();
    print_line(format_args!(
        "Topic: {name}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {}",
        topic.id,
        topic.partitions.len(),
        replica_count.unwrap_or_default(),
        configs.join(",")
    ))?;

    for partition in &topic.partitions {
        let leader = match partition.leader {
            id @ 0.. => id.to_string(),
            _ => "none".to_owned(),
        };
        print_line(format_args!(
            "\tTopic: {name}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}",
            partition.partition,
            join_ids(&partition.replicas),
            join_ids(&partition.isr)
        ))?;
    }
    Ok(())
}

fn join_ids(ids: &[i32]) -> String {
    let ids: Vec<String> = ids.iter().map(i32::to_string).collect();
    ids.join(",")
}
