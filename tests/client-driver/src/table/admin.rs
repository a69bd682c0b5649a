//! The commands for topics, configs and groups.

use super::notation::{Lines, parse_text, reply};
use crate::arguments::{Arguments, parse_number, parse_numbers};
use crate::failure::Failure;
use client::{Admin, CommittedOffset, ConfigResource, Isolation, NewTopic, TopicPartition};
use std::collections::BTreeMap;

pub(super) async fn create_topic(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let partition_count: i32 = arguments.number(1)?;
    let mut topic = NewTopic {
        name: parse_text(arguments.word(0)?),
        partitions: Some(partition_count),
        replication_factor: Some(1),
        ..NewTopic::default()
    };

    for (name, value) in arguments.options() {
        match name {
            "replicas" => topic.replication_factor = Some(parse_number(value)?),
            "brokers" => {
                let brokers = parse_numbers(value)?;

                topic.assignments = (0..partition_count)
                    .map(|index| (index, brokers.clone()))
                    .collect();
                topic.partitions = None;
                topic.replication_factor = None;
            }
            _ => drop(topic.configs.insert(name.to_owned(), value.to_owned())),
        }
    }

    admin.create_topic(&topic, false).await?;
    reply("created")
}

pub(super) async fn grow_topic(admin: &Admin, arguments: Arguments<'_>) -> Result<Lines, Failure> {
    admin
        .create_partitions(arguments.word(0)?, arguments.number(1)?, false)
        .await?;
    reply("grown")
}

pub(super) async fn delete_topic(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    admin.delete_topic(arguments.word(0)?).await?;
    reply("deleted")
}

pub(super) async fn describe_topic(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let topic = admin.describe_topic(arguments.word(0)?).await?;

    let lines = topic.partitions.iter().map(|partition| {
        format!(
            "partition {} leader={} replicas={} isr={}",
            partition.partition,
            partition.leader,
            partition.replicas.len(),
            partition.isr.len()
        )
    });
    Ok(lines.collect())
}

pub(super) async fn list_topics(admin: &Admin, arguments: Arguments<'_>) -> Result<Lines, Failure> {
    let prefix = arguments.word(0)?;
    let topics = admin.list_topics().await?;

    let matching = topics.iter().filter(|topic| topic.name.starts_with(prefix));
    Ok(matching
        .map(|topic| format!("topic {}", topic.name))
        .collect())
}

pub(super) async fn describe_configs(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let topic = ConfigResource::Topic(arguments.word(0)?.to_owned());
    let entries = admin.describe_configs(&topic).await?;

    let mut lines = Lines::new();
    for name in &arguments.0[1..] {
        let entry = entries.iter().find(|entry| entry.name == *name);
        let entry = entry.ok_or_else(|| Failure::unknown("config", name))?;

        let value = entry.value.as_deref().unwrap_or("~");
        let source = if entry.source.is_set_on(&topic) {
            "topic"
        } else {
            "default"
        };
        lines.push(format!("config {name}={value} {source}"));
    }

    Ok(lines)
}

pub(super) async fn alter_topic_configs(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let topic = ConfigResource::Topic(arguments.word(0)?.to_owned());

    alter_configs(admin, &topic, arguments).await
}

pub(super) async fn alter_group_configs(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let group = ConfigResource::Group(arguments.word(0)?.to_owned());

    alter_configs(admin, &group, arguments).await
}

/// Sets a config for each option, or deletes it if the option's value is empty.
async fn alter_configs(
    admin: &Admin,
    resource: &ConfigResource,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let mut changes = BTreeMap::new();
    for (name, value) in arguments.options() {
        changes.insert(
            name.to_owned(),
            (!value.is_empty()).then(|| value.to_owned()),
        );
    }

    admin.alter_configs(resource, &changes).await?;
    reply("altered")
}

pub(super) async fn delete_records(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let partition = arguments.number(1)?;
    let log_start_offset = admin
        .delete_records(arguments.word(0)?, partition, arguments.number(2)?)
        .await?;

    reply(format!("low {partition} {log_start_offset}"))
}

pub(super) async fn committed_offsets(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let topic = arguments.word(1)?;
    let offsets = admin
        .group_offsets(arguments.word(0)?, Isolation::ReadUncommitted)
        .await?;

    let describe = |partition| match offsets.get(&(topic.to_owned(), partition)) {
        Some(committed) => format!("committed {partition} {}", committed.offset),
        None => format!("committed {partition} none"),
    };
    Ok((0..arguments.number::<i32>(2)?).map(describe).collect())
}

pub(super) async fn reset_offset(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let offsets = parse_offset(arguments, 1)?;

    admin
        .commit_group_offsets(arguments.word(0)?, &offsets)
        .await?;
    reply("reset")
}

/// Parses the arguments `TOPIC PARTITION OFFSET`, the first of which is at `index`.
pub(super) fn parse_offset(
    arguments: Arguments<'_>,
    index: usize,
) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Failure> {
    let key = (
        arguments.word(index)?.to_owned(),
        arguments.number(index + 1)?,
    );
    let offset = CommittedOffset {
        offset: arguments.number(index + 2)?,
        leader_epoch: -1,
        metadata: String::new(),
    };

    Ok(BTreeMap::from([(key, offset)]))
}

pub(super) async fn list_groups(admin: &Admin, arguments: Arguments<'_>) -> Result<Lines, Failure> {
    let prefix = arguments.word(0)?;
    let groups = admin.list_groups(&[], &[]).await?;

    let matching = groups.iter().filter(|group| group.id.starts_with(prefix));
    Ok(matching
        .map(|group| format!("group {} {}", group.id, group.state))
        .collect())
}

pub(super) async fn describe_group(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let group = admin.describe_group(arguments.word(0)?, false).await?;

    reply(format!(
        "group {} members={}",
        group.state,
        group.members.len()
    ))
}

pub(super) async fn delete_group(
    admin: &Admin,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    admin.delete_group(arguments.word(0)?).await?;
    reply("deleted")
}
