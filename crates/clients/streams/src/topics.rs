//! Creates an application's internal topics and validates existing ones.

use crate::error::Error;
use crate::options::StreamsOptions;
use crate::resolved_topology::InternalTopic;
use client::{Admin, Client, ClusterMetadata, ConfigResource, NewTopic, TopicMetadata};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{CollectMap, ErrorCode, Uuid};

/// The topic config that limits how far a record's timestamp may be ahead of the broker's clock.
pub(crate) const TIMESTAMP_LIMIT_CONFIG: &str = "message.timestamp.after.max.ms";

const RETENTION_CONFIG: &str = "retention.ms";
const UNLIMITED_RETENTION: &str = "-1";

/// Creates the topics that are missing from `known`. Returns each topic's [`history_id`].
///
/// # Errors
///
/// Fails if the cluster rejects the request or a topic's partition count does not match the topology.
pub(crate) async fn ensure_topics(
    admin: &Admin,
    known: &ClusterMetadata,
    topics: &[InternalTopic],
    options: &StreamsOptions,
    source_factor: Option<i16>,
) -> Result<BTreeMap<Arc<str>, Uuid>, Error> {
    let mut ids = BTreeMap::new();
    for topic in topics {
        let found = match known.topics.get(&*topic.name) {
            Some(found) => found.clone(),
            None => create_internal_topic(admin, topic, options, source_factor).await?,
        };

        let partitions = found.partitions.len();
        if i32::try_from(partitions) != Ok(topic.partitions) {
            return Err(Error::partitions_changed(format!(
                "internal topic {} has {partitions} partitions, but the application needs {} because its input \
                 topics have changed",
                topic.name, topic.partitions
            )));
        }

        enforce_configs(admin, &topic.name, options).await?;

        // An application that checks its output cannot take turns with Kafka Streams, which needs the retention.
        if options.output_check.is_some()
            && is_purged_changelog(topic, options)
            && let Err(error) = lift_retention(admin, topic).await
        {
            let topic = &topic.name;
            tracing::warn!(%topic, %error, "failed to set retention.ms=-1; windows over old events may be lost");
        }

        ids.insert(topic.name.clone(), history_id(&found));
    }
    Ok(ids)
}

/// Returns an ID that changes whenever local state from a topic may no longer match its records: when the topic is
/// created again, and after a failover or failback, which keep the topic ID but reuse offsets.
fn history_id(topic: &TopicMetadata) -> Uuid {
    Uuid(topic.id.0 ^ u128::from(topic.generation()))
}

/// Returns whether `topic` is a changelog from which only the application deletes windows. With the retention that
/// Kafka Streams sets, the broker deletes open windows if their events are old.
fn is_purged_changelog(topic: &InternalTopic, options: &StreamsOptions) -> bool {
    topic.has_windows && !options.topic_configs.contains_key(RETENTION_CONFIG)
}

/// Removes the retention with which an earlier release has created a changelog. Keeps one that an operator has set.
async fn lift_retention(admin: &Admin, topic: &InternalTopic) -> Result<(), client::Error> {
    let mut retentions = admin
        .describe_topic_config(&[&topic.name], RETENTION_CONFIG)
        .await?;
    if retentions.remove(&*topic.name).as_ref() != topic.configs.get(RETENTION_CONFIG) {
        return Ok(());
    }

    let change = (
        RETENTION_CONFIG.to_owned(),
        Some(UNLIMITED_RETENTION.to_owned()),
    );
    let resource = ConfigResource::Topic(topic.name.to_string());
    admin
        .alter_configs(&resource, &BTreeMap::from([change]))
        .await
}

/// Sets [`StreamsOptions::enforced_topic_configs`] on a topic.
async fn enforce_configs(
    admin: &Admin,
    topic: &str,
    options: &StreamsOptions,
) -> Result<(), Error> {
    if options.enforced_topic_configs.is_empty() {
        return Ok(());
    }

    let enforced = options.enforced_topic_configs.clone().into_iter();
    let changes = enforced.map(|(name, value)| (name, Some(value))).collect();

    let resource = ConfigResource::Topic(topic.to_owned());
    Ok(admin.alter_configs(&resource, &changes).await?)
}

async fn create_internal_topic(
    admin: &Admin,
    topic: &InternalTopic,
    options: &StreamsOptions,
    source_factor: Option<i16>,
) -> Result<TopicMetadata, Error> {
    let mut configs = topic.configs_with_overrides(&options.topic_configs);
    if is_purged_changelog(topic, options) {
        configs.insert(RETENTION_CONFIG.to_owned(), UNLIMITED_RETENTION.to_owned());
    }

    let new = NewTopic {
        name: topic.name.to_string(),
        partitions: Some(topic.partitions),
        replication_factor: options.replication_factor,
        assignments: BTreeMap::new(),
        configs,
    };

    if options.accepts_future_timestamps {
        let mut unlimited = new.clone();
        unlimited
            .configs
            .entry(TIMESTAMP_LIMIT_CONFIG.to_owned())
            .or_insert_with(|| i64::MAX.to_string());

        match create_if_missing(admin, &unlimited, source_factor).await {
            // Brokers before Kafka 3.6 have neither the config nor the limit.
            Err(Error::Client(error)) if error.code() == Some(ErrorCode::InvalidConfig) => {}
            created => return created,
        }
    }

    create_if_missing(admin, &new, source_factor).await
}

/// Creates a single-partition topic unless it exists.
pub(crate) async fn ensure_single_partition_topic(
    client: &Client,
    name: &str,
    configs: &[(&str, &str)],
    options: &StreamsOptions,
    source_factor: Option<i16>,
) -> Result<(), Error> {
    let new = NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        replication_factor: options.replication_factor,
        assignments: BTreeMap::new(),
        configs: configs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect_map(),
    };

    let admin = Admin::new(client.clone());
    create_if_missing(&admin, &new, source_factor).await?;
    enforce_configs(&admin, name, options).await
}

async fn create_if_missing(
    admin: &Admin,
    new: &NewTopic,
    source_factor: Option<i16>,
) -> Result<TopicMetadata, Error> {
    match admin.create_derived_topic(new, source_factor).await {
        Ok(_) => {}
        // Another instance created it first.
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {}
        Err(error) => return Err(error.into()),
    }
    // Passing `true` makes the call wait until the broker's metadata includes the new topic. It cannot auto-create a
    // topic here, because the topic already exists.
    Ok(admin.client().refresh_topic(&new.name, true).await?)
}

#[cfg(test)]
mod tests {
    use super::history_id;
    use client::{PartitionMetadata, TopicMetadata};
    use types::Uuid;

    #[test]
    fn local_state_survives_elections_but_not_a_cutover() {
        let id_in_epoch = |leader_epoch| {
            let partition = PartitionMetadata {
                partition: 0,
                leader: 1,
                leader_epoch,
                replicas: vec![1],
                isr: vec![1],
                offline: Vec::new(),
            };
            history_id(&TopicMetadata {
                name: "app-counts-changelog".to_owned(),
                id: Uuid(77),
                internal: false,
                partitions: vec![partition],
            })
        };

        assert_eq!([-1, 0, 500].map(id_in_epoch), [Uuid(77); 3]);
        assert_eq!(id_in_epoch(201_000), id_in_epoch(201_500));
        assert_ne!(id_in_epoch(201_000), id_in_epoch(0));
        assert_ne!(id_in_epoch(201_000), id_in_epoch(402_000));
    }
}
