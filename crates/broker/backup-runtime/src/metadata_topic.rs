//! Creates `__remote_log_metadata`, whose topic ID also identifies a cluster's backups.

use client::{Admin, Client, Error, NewTopic, TopicMetadata};
use config::TieredStorageConfig;
use remote_log::METADATA_TOPIC;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::ErrorCode;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Creates `__remote_log_metadata` unless it exists, and describes it.
///
/// # Errors
/// Fails if the cluster is unreachable, or has fewer brokers than the topic's replication factor.
pub async fn create_metadata_topic(
    client: &Client,
    tiering: &TieredStorageConfig,
) -> Result<TopicMetadata, Error> {
    match client.refresh_topic(METADATA_TOPIC, false).await {
        Err(error) if is_unknown_topic(&error) => {}
        described => return described,
    }

    let admin = Admin::new(client.clone());
    let created = admin.create_topic(&topic_definition(tiering), false).await;
    if let Err(error) = created
        && error.code() != Some(ErrorCode::TopicAlreadyExists)
    {
        return Err(error);
    }

    // The broker that describes the topic may not know it yet.
    let deadline = Instant::now() + client.options().api_timeout;
    loop {
        match client.refresh_topic(METADATA_TOPIC, false).await {
            Err(error) if is_unknown_topic(&error) && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            described => return described,
        }
    }
}

fn topic_definition(tiering: &TieredStorageConfig) -> NewTopic {
    let configs = [
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
    ];

    NewTopic {
        name: METADATA_TOPIC.to_owned(),
        partitions: Some(tiering.metadata_partitions),
        replication_factor: Some(tiering.metadata_replicas),
        assignments: BTreeMap::new(),
        configs: configs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
    }
}

fn is_unknown_topic(error: &Error) -> bool {
    error.code() == Some(ErrorCode::UnknownTopicOrPartition)
}
