//! Reads and commits offsets that Thalweg's group coordinator marks as a mirror's copies.

use super::{
    Admin, CommittedOffset, MULTI_GROUP_MIN_VERSION, OffsetToCommit, TOPIC_NAMES_MAX_VERSION,
    TopicPartition, check_partition_error, extract_committed_offsets, offset_commit_request,
};
use crate::consumer::GroupMetadata;
use crate::error::Error;
use protocol::custom_tagged_fields::MIRRORED_OFFSET_TAG;
use protocol::messages::offset_commit_request::OffsetCommitRequest;
use protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use protocol::messages::offset_fetch_response::{OffsetFetchResponse, OffsetFetchResponseGroup};
use protocol::mirror::OffsetCommitMode;
use protocol::wire::UnknownTags;
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// The first OffsetCommit version with tagged fields.
const TAGGED_COMMIT_MIN_VERSION: i16 = 8;

/// A committed offset, and where it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetWithOrigin {
    /// The offset.
    pub committed: CommittedOffset,
    /// Whether a mirror has copied it from another cluster. Otherwise the group has committed it on this one.
    pub is_mirrored: bool,
}

impl Admin {
    /// Returns a group's committed offsets with their origins, or an empty map if the group does not exist.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the request, or does not record origins.
    pub async fn group_offset_origins(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, OffsetWithOrigin>, Error> {
        let context = format!("cannot fetch the offsets of group {group}");
        let request = OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: group.into(),
                topics: None,
                unknown_tags: UnknownTags::single(MIRRORED_OFFSET_TAG, Vec::new()),
                ..OffsetFetchRequestGroup::default()
            }],
            ..OffsetFetchRequest::default()
        };

        let attempt = async || {
            let (channel, node) = self.connect_to_coordinator(group).await?;
            let versions = MULTI_GROUP_MIN_VERSION..=TOPIC_NAMES_MAX_VERSION;
            let version = channel.negotiate_version::<OffsetFetchRequest<'_>>(versions)?;
            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;

            offsets_with_origins(&context, node, response)
        };
        self.client.with_retries(&context, attempt).await
    }

    /// Commits offsets for a group that has no members, each in its own mode. Apache Kafka ignores the modes.
    ///
    /// # Errors
    /// Fails if the coordinator rejects an offset. The error is UNKNOWN_MEMBER_ID if the group has members.
    pub async fn commit_mirrored_offsets(
        &self,
        group: &str,
        offsets: &BTreeMap<TopicPartition, (CommittedOffset, OffsetCommitMode)>,
    ) -> Result<(), Error> {
        let mut to_commit = Vec::new();
        for (key, (committed, _)) in offsets {
            to_commit.push(OffsetToCommit {
                key,
                topic_id: Uuid::ZERO,
                committed: committed.clone(),
            });
        }

        let member = GroupMetadata::without_members(group);
        let mut request = offset_commit_request(&member, &to_commit);
        let partitions = request
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions);
        // The request lists the partitions in the same order as `offsets`.
        for (partition, (_, mode)) in partitions.zip(offsets.values()) {
            partition.unknown_tags = UnknownTags::single(MIRRORED_OFFSET_TAG, mode.name().into());
        }

        let context = format!("cannot commit offsets of group {group}");
        let attempt = async || {
            let (channel, _) = self.connect_to_coordinator(group).await?;
            let versions = TAGGED_COMMIT_MIN_VERSION..=TOPIC_NAMES_MAX_VERSION;
            let version = channel.negotiate_version::<OffsetCommitRequest<'_>>(versions)?;
            let frame = channel.send(&request, version).await?;

            for topic in &frame.decode()?.topics {
                for result in &topic.partitions {
                    check_partition_error(
                        &context,
                        &topic.name,
                        result.partition_index,
                        result.error_code,
                    )?;
                }
            }
            Ok(())
        };
        self.client.with_retries(&context, attempt).await
    }
}

fn mirrored_partitions(group: &OffsetFetchResponseGroup<'_>) -> BTreeSet<TopicPartition> {
    let mut mirrored = BTreeSet::new();

    for topic in &group.topics {
        for partition in &topic.partitions {
            if partition.unknown_tags.get(MIRRORED_OFFSET_TAG).is_some() {
                mirrored.insert((topic.name.to_string(), partition.partition_index));
            }
        }
    }
    mirrored
}

/// Extracts the offsets and their origins from the response of coordinator `node`, which must have recorded origins.
fn offsets_with_origins(
    context: &str,
    node: i32,
    response: OffsetFetchResponse<'_>,
) -> Result<BTreeMap<TopicPartition, OffsetWithOrigin>, Error> {
    let Some(group_response) = response.groups.first() else {
        return Err(Error::empty_response(context));
    };
    let records_origins = group_response
        .unknown_tags
        .get(MIRRORED_OFFSET_TAG)
        .is_some();
    if group_response.error_code == 0 && !records_origins {
        return Err(Error::Invalid(format!(
            "{context}: broker {node} does not record where offsets came from. Upgrade it"
        )));
    }

    let mirrored = mirrored_partitions(group_response);
    let mut offsets = BTreeMap::new();
    for (partition, committed) in extract_committed_offsets(context, response)? {
        let offset = OffsetWithOrigin {
            committed,
            is_mirrored: mirrored.contains(&partition),
        };
        offsets.insert(partition, offset);
    }
    Ok(offsets)
}
