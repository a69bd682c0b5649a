//! Describes, alters and deletes share group offsets (KIP-932).

use super::{Admin, TopicPartition};
use crate::error::Error;
use protocol::custom_tagged_fields::SHARE_PROGRESS_TAG;
use protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use protocol::messages::delete_share_group_offsets_request::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponse;
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// A share group's position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareOffset {
    /// The share-partition start offset. `None` until a member has fetched from the partition.
    pub start: Option<i64>,
    /// The lag in records. `None` if the broker does not report it.
    pub lag: Option<i64>,
    /// The epoch of the last leader that has delivered from this position, or 0 after a reset.
    pub leader_epoch: i32,
}

impl Admin {
    /// Returns a share group's position in all its partitions.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the request.
    pub async fn share_offsets(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, ShareOffset>, Error> {
        self.describe_share_offsets(group, UnknownTags::default())
            .await
    }

    /// Like [`Admin::share_offsets`], but Thalweg returns the first unfinished offset of each partition as its start.
    /// Apache Kafka returns the stored start offset, which is one acknowledgement behind.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the request.
    pub async fn share_progress(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, ShareOffset>, Error> {
        let tags = UnknownTags::single(SHARE_PROGRESS_TAG, Vec::new());
        self.describe_share_offsets(group, tags).await
    }

    async fn describe_share_offsets(
        &self,
        group: &str,
        unknown_tags: UnknownTags,
    ) -> Result<BTreeMap<TopicPartition, ShareOffset>, Error> {
        let context = format!("cannot fetch the offsets of group {group}");
        let request_group = DescribeShareGroupOffsetsRequestGroup {
            group_id: Cow::Borrowed(group),
            topics: None,
            unknown_tags,
        };
        let request = DescribeShareGroupOffsetsRequest {
            groups: vec![request_group],
            ..DescribeShareGroupOffsetsRequest::default()
        };

        let attempt = async || {
            let (channel, _) = self.connect_to_coordinator(group).await?;
            let frame = self.client.send(&channel, &request).await?;
            extract_share_offsets(&context, &frame.decode()?)
        };
        self.client.with_retries(&context, attempt).await
    }

    /// Sets the start offsets of an empty share group.
    ///
    /// # Errors
    /// Returns NON_EMPTY_GROUP if the group has members.
    pub async fn alter_share_offsets(
        &self,
        group: &str,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), Error> {
        let request = AlterShareGroupOffsetsRequest {
            group_id: Cow::Borrowed(group),
            topics: altered_topics(offsets),
            ..AlterShareGroupOffsetsRequest::default()
        };

        let context = format!("cannot alter the offsets of group {group}");
        let attempt = async || {
            let (channel, _) = self.connect_to_coordinator(group).await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(
                &*context,
                response.error_code,
                response.error_message.as_deref(),
            )?;

            for topic in &response.responses {
                for result in &topic.partitions {
                    let context =
                        format!("{context}, {}-{}", topic.topic_name, result.partition_index);
                    let message = result.error_message.as_deref();
                    Error::check_error_code(context, result.error_code, message)?;
                }
            }
            Ok(())
        };

        self.client.with_retries(&context, attempt).await
    }

    /// Deletes an empty share group's offsets for these topics.
    ///
    /// # Errors
    /// Returns NON_EMPTY_GROUP if the group has members, or GROUP_ID_NOT_FOUND.
    pub async fn delete_share_offsets(
        &self,
        group: &str,
        topics: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let context = format!("cannot delete offsets of group {group}");
        let topic = |name: &String| DeleteShareGroupOffsetsRequestTopic {
            topic_name: Cow::Owned(name.clone()),
            ..DeleteShareGroupOffsetsRequestTopic::default()
        };
        let request = DeleteShareGroupOffsetsRequest {
            group_id: Cow::Borrowed(group),
            topics: topics.iter().map(topic).collect(),
            ..DeleteShareGroupOffsetsRequest::default()
        };

        let attempt = async || {
            let (channel, _) = self.connect_to_coordinator(group).await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(
                &*context,
                response.error_code,
                response.error_message.as_deref(),
            )?;

            for topic in &response.responses {
                let context = format!("{context}, {}", topic.topic_name);
                Error::check_error_code(context, topic.error_code, topic.error_message.as_deref())?;
            }
            Ok(())
        };

        self.client.with_retries(&context, attempt).await
    }
}

fn extract_share_offsets(
    context: &str,
    response: &DescribeShareGroupOffsetsResponse<'_>,
) -> Result<BTreeMap<TopicPartition, ShareOffset>, Error> {
    let mut offsets = BTreeMap::new();

    for group in &response.groups {
        Error::check_error_code(context, group.error_code, group.error_message.as_deref())?;

        for topic in &group.topics {
            for partition in &topic.partitions {
                let message = partition.error_message.as_deref();
                Error::check_error_code(context, partition.error_code, message)?;

                let key = (topic.topic_name.to_string(), partition.partition_index);
                let offset = ShareOffset {
                    start: non_negative(partition.start_offset),
                    lag: non_negative(partition.lag),
                    leader_epoch: partition.leader_epoch,
                };
                offsets.insert(key, offset);
            }
        }
    }

    Ok(offsets)
}

fn non_negative(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}

fn altered_topics(
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Vec<AlterShareGroupOffsetsRequestTopic<'_>> {
    let mut by_topic: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for ((topic, partition_index), start_offset) in offsets {
        let partition = AlterShareGroupOffsetsRequestPartition {
            partition_index: *partition_index,
            start_offset: *start_offset,
            ..AlterShareGroupOffsetsRequestPartition::default()
        };
        by_topic.entry(topic).or_default().push(partition);
    }

    let mut topics = Vec::new();
    for (name, partitions) in by_topic {
        topics.push(AlterShareGroupOffsetsRequestTopic {
            topic_name: Cow::Borrowed(name),
            partitions,
            ..AlterShareGroupOffsetsRequestTopic::default()
        });
    }
    topics
}
