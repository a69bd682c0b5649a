//! Topic admin requests: create and delete topics, add partitions and delete records.

use super::Admin;
use crate::error::Error;
use crate::metadata::TopicMetadata;
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::Uuid;

/// First DeleteTopics version whose topics have a name or an ID (KIP-516).
const DELETE_BY_ID_MIN_VERSION: i16 = 6;

/// A topic to be created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The number of partitions, or `None` for the broker's default (since Kafka 2.4).
    pub partitions: Option<i32>,
    /// The replication factor, or `None` for the broker's default.
    pub replication_factor: Option<i16>,
    /// Replicas of each partition. An alternative to `partitions` and `replication_factor`.
    pub assignments: BTreeMap<i32, Vec<i32>>,
    /// Configs that differ from the default.
    pub configs: BTreeMap<String, String>,
}

/// The properties of a newly created topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The topic ID, or zero if the broker does not report it.
    pub id: Uuid,
    /// The number of partitions, or -1 if the broker does not report it.
    pub partitions: i32,
    /// The replication factor, or -1 if the broker does not report it.
    pub replication_factor: i16,
}

impl Admin {
    /// Creates a topic, or only validates the request if `validate_only` is set.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn create_topic(
        &self,
        topic: &NewTopic,
        validate_only: bool,
    ) -> Result<CreatedTopic, Error> {
        let request = CreateTopicsRequest {
            topics: vec![creatable_topic(topic)],
            timeout_ms: self.timeout_ms(),
            validate_only,
            ..CreateTopicsRequest::default()
        };

        let context = format!("cannot create topic {}", topic.name);
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;

            let result = response
                .topics
                .first()
                .ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(
                &*context,
                result.error_code,
                result.error_message.as_deref(),
            )?;

            Ok(CreatedTopic {
                id: result.topic_id,
                partitions: result.num_partitions,
                replication_factor: result.replication_factor,
            })
        };

        self.client.with_retries(&context, attempt).await
    }

    /// Creates a topic that is derived from a topic with `source_factor` replicas. Unless `topic` has a replication
    /// factor, it gets the cluster's default or `source_factor`, whichever is higher.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn create_derived_topic(
        &self,
        topic: &NewTopic,
        source_factor: Option<i16>,
    ) -> Result<CreatedTopic, Error> {
        let mut topic = topic.clone();

        // Where the default suffices, the request must not name it: only then does the controller add the matching
        // `min.insync.replicas`.
        if topic.replication_factor.is_none()
            && let Some(source_factor) = source_factor
        {
            let is_default_enough = match self.create_topic(&topic, true).await {
                Ok(planned) => planned.replication_factor >= source_factor,
                Err(error @ Error::Deadline { .. }) => return Err(error),
                // The default may be the cause. Any other cause makes the creation fail too.
                Err(_) => false,
            };
            topic.replication_factor = (!is_default_enough).then_some(source_factor);
        }

        self.create_topic(&topic, false).await
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        let context = format!("cannot delete topic {name}");
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let version = channel.negotiate_version::<DeleteTopicsRequest<'_>>(0..=i16::MAX)?;

            let mut request = DeleteTopicsRequest {
                timeout_ms: self.timeout_ms(),
                ..DeleteTopicsRequest::default()
            };
            if version >= DELETE_BY_ID_MIN_VERSION {
                request.topics.push(DeleteTopicState {
                    name: Some(Cow::Borrowed(name)),
                    ..DeleteTopicState::default()
                });
            } else {
                request.topic_names.push(Cow::Borrowed(name));
            }

            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;

            let result = response
                .responses
                .first()
                .ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(
                &*context,
                result.error_code,
                result.error_message.as_deref(),
            )
        };

        // Kafka marks an unknown topic as retriable, but retrying would only delay the error.
        self.client
            .with_retries_unless(&context, attempt, is_unknown_topic)
            .await?;

        self.client.invalidate_topic(name);
        Ok(())
    }

    /// Lists all topics, sorted by name.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn list_topics(&self) -> Result<Vec<TopicMetadata>, Error> {
        let metadata = self.client.refresh_all().await?;
        Ok(metadata.topics.values().cloned().collect())
    }

    /// Returns the metadata of one topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicMetadata, Error> {
        self.client.refresh_topic(name, false).await
    }

    /// Increases the number of partitions to `count`.
    ///
    /// # Errors
    /// Fails if the broker rejects the request, such as when `count` would reduce the number.
    pub async fn create_partitions(
        &self,
        name: &str,
        count: i32,
        validate_only: bool,
    ) -> Result<(), Error> {
        let topic = CreatePartitionsTopic {
            name: Cow::Borrowed(name),
            count,
            assignments: None,
            ..CreatePartitionsTopic::default()
        };
        let request = CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: self.timeout_ms(),
            validate_only,
            ..CreatePartitionsRequest::default()
        };

        let context = format!("cannot increase the partition count of topic {name} to {count}");
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;

            let result = response
                .results
                .first()
                .ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(
                &*context,
                result.error_code,
                result.error_message.as_deref(),
            )
        };

        // Kafka marks an unknown topic as retriable, but retrying would only delay the error.
        self.client
            .with_retries_unless(&context, attempt, is_unknown_topic)
            .await
    }

    /// Deletes a partition's records before `offset`, or before the high watermark if `offset` is -1. Returns the new
    /// log start offset.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn delete_records(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<i64, Error> {
        let partitions = vec![DeleteRecordsPartition {
            partition_index: partition,
            offset,
            ..DeleteRecordsPartition::default()
        }];
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: Cow::Borrowed(topic),
                partitions,
                ..DeleteRecordsTopic::default()
            }],
            timeout_ms: self.timeout_ms(),
            ..DeleteRecordsRequest::default()
        };

        let context = format!("cannot delete records of {topic}-{partition}");
        let send = async |channel| {
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;

            let result = response
                .topics
                .first()
                .and_then(|topic| topic.partitions.first());
            let result = result.ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(&*context, result.error_code, None)?;
            Ok(result.low_watermark)
        };

        self.client
            .send_to_leader(&context, topic, partition, send)
            .await
    }
}

/// Returns whether a request has failed because its topic does not exist. Kafka marks that error as retriable.
pub(super) fn is_unknown_topic(error: &Error) -> bool {
    error.code() == Some(types::ErrorCode::UnknownTopicOrPartition)
}

fn creatable_topic(topic: &NewTopic) -> CreatableTopic<'_> {
    const BROKER_DEFAULT: i16 = -1;

    let assignments =
        topic
            .assignments
            .iter()
            .map(|(partition, brokers)| CreatableReplicaAssignment {
                partition_index: *partition,
                broker_ids: brokers.clone(),
                ..CreatableReplicaAssignment::default()
            });
    let configs = topic
        .configs
        .iter()
        .map(|(name, value)| CreatableTopicConfig {
            name: Cow::Owned(name.clone()),
            value: Some(Cow::Owned(value.clone())),
            ..CreatableTopicConfig::default()
        });

    CreatableTopic {
        name: Cow::Borrowed(&topic.name),
        num_partitions: topic.partitions.unwrap_or(BROKER_DEFAULT.into()),
        replication_factor: topic.replication_factor.unwrap_or(BROKER_DEFAULT),
        assignments: assignments.collect(),
        configs: configs.collect(),
        ..CreatableTopic::default()
    }
}
