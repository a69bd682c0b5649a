//! Checks that no broker has answered a sample after it had been replaced.
//!
//! A leader that has been deposed without noticing reports a stale high watermark. The sample would then show a
//! transaction as open in its partition, although the producer has long moved on in the others.

use crate::cluster::{Cluster, MirrorError, check_code};
use client::ClusterMetadata;
use futures_util::future::join_all;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::metadata_response::MetadataResponseTopic;
use std::collections::BTreeSet;

/// The topics whose leaders report the transactions and the group offsets.
const COORDINATOR_TOPICS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// Returns whether all brokers list the same brokers, and none knows a newer leader of `topics` than `before` has. Call
/// it after the sample: a new leader knows of its election before it accepts a write.
pub(super) async fn brokers_agree(
    source: &Cluster,
    before: &ClusterMetadata,
    mut topics: BTreeSet<&str>,
) -> bool {
    // The sample's group offsets and transactions come from coordinators, which can be deposed too.
    if !topics.is_empty() {
        topics.extend(COORDINATOR_TOPICS);
    }
    // The source may hide the coordinators' topics from the mirror.
    topics.retain(|name| before.topics.contains_key(*name));

    let requested = topics.into_iter().map(|name| MetadataRequestTopic {
        name: Some(name.into()),
        ..MetadataRequestTopic::default()
    });
    let request = MetadataRequest {
        topics: Some(requested.collect()),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };

    let brokers = source.brokers();
    let checks = brokers
        .iter()
        .map(|node| broker_agrees(source, *node, &request, &brokers, before));
    let results = join_all(checks).await;
    results.into_iter().all(|result| result == Ok(true))
}

/// Returns whether the broker `node` lists exactly `brokers`, and knows no newer leader than `before` has.
async fn broker_agrees(
    source: &Cluster,
    node: i32,
    request: &MetadataRequest<'_>,
    brokers: &[i32],
    before: &ClusterMetadata,
) -> Result<bool, MirrorError> {
    let frame = source.send(node, request).await?;
    let response = frame.decode()?;
    check_code("Metadata", response.error_code)?;

    let listed: BTreeSet<i32> = response
        .brokers
        .iter()
        .map(|broker| broker.node_id)
        .collect();
    let has_same_brokers = listed.iter().eq(brokers);

    let mut topics = response.topics.iter();
    let knows_new_leader = topics.any(|topic| has_new_leader(topic, before));

    Ok(has_same_brokers && !knows_new_leader)
}

fn has_new_leader(topic: &MetadataResponseTopic<'_>, before: &ClusterMetadata) -> bool {
    let Some(name) = &topic.name else {
        return false;
    };

    topic.partitions.iter().any(|partition| {
        let Some(earlier) = before.partition(name, partition.partition_index) else {
            return false;
        };

        // Some sources report no leader epochs.
        let has_epochs = earlier.leader_epoch >= 0;
        let has_newer_epoch = has_epochs && partition.leader_epoch > earlier.leader_epoch;

        has_newer_epoch || partition.leader_id != earlier.leader
    })
}
