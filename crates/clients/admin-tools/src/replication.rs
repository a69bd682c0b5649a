//! A topic's replication factor, which its metadata does not state.

use client::TopicMetadata;

/// Returns the lowest replica count of a topic's partitions, because a partition has extra replicas while it is being
/// reassigned. Returns 0 if the topic has no partitions.
#[must_use]
pub fn replication_factor(topic: &TopicMetadata) -> usize {
    let replica_counts = topic
        .partitions
        .iter()
        .map(|partition| partition.replicas.len());
    replica_counts.min().unwrap_or(0)
}
