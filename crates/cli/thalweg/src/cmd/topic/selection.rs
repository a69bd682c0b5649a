//! Resolves the topics and partitions that a command names.

use crate::names;
use cli_common::output::Failure;
use client::Admin;

pub(super) const NO_TOPICS_HINT: &str =
    "no topics yet; create one with `thalweg topic create NAME`";

/// Resolves topic arguments. With no names, returns all non-internal topics.
pub(super) async fn resolve_topics(
    admin: &Admin,
    names: &[String],
) -> Result<Vec<client::TopicMetadata>, Failure> {
    if !names.is_empty() {
        return names::resolve_topic_args(admin, names).await;
    }

    let mut topics = admin.list_topics().await?;
    topics.retain(|topic| !topic.internal);
    Ok(topics)
}

/// Returns the selected partitions of a topic, or all of them if `partitions` is empty. Fails if one does not exist.
pub(crate) fn select_partitions(
    topic: &client::TopicMetadata,
    partitions: &[i32],
) -> Result<Vec<i32>, Failure> {
    let existing: Vec<i32> = topic
        .partitions
        .iter()
        .map(|partition| partition.partition)
        .collect();
    if partitions.is_empty() {
        return Ok(existing);
    }

    for partition in partitions {
        if !existing.contains(partition) {
            return Err(Failure::msg(format!(
                "topic {} has {} partitions; partition {partition} does not exist",
                topic.name,
                existing.len()
            )));
        }
    }
    Ok(partitions.to_vec())
}
