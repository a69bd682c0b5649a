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
    let is_missing = |error: &Error| error.code() == Some(ErrorCode::UnknownTopicOrPartition);
    match client.refresh_topic(METADATA_TOPIC, false).await {
        Err(error) if is_missing(&error) => {}
        described => return described,
    }
    let configs = [
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
    ];
    let topic = NewTopic {
        name: METADATA_TOPIC.to_owned(),
        partitions: Some(tiering.metadata_partitions),
        replication_factor: Some(tiering.metadata_replicas),
        assignments: BTreeMap::new(),
        configs: configs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
    };
    if let Err(error) = Admin::new(client.clone()).create_topic(&topic, false).await
        && error.code() != Some(ErrorCode::TopicAlreadyExists)
    {
        return Err(error);
    }
    let deadline = Instant::now() + client.options().api_timeout;
    loop {
        match client.refresh_topic(METADATA_TOPIC, false).await {
            Err(error) if is_missing(&error) && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            described => return described,
        }
    }
}
