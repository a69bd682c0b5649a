//! Group admin requests: list, describe and delete groups, and manage their offsets. Supports the classic and KIP-848
//! protocols.
//!
//! Requests go to the group's coordinator. The coordinator is looked up for each request instead of being cached,
//! because a CLI command typically sends only one request.

mod describe;
mod lag;
mod mirrored;
mod share;

use super::Admin;
use crate::client::PoolId;
use crate::consumer::GroupMetadata;
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use crate::fetch_types::Isolation;
use channel::Channel;
pub use describe::{DescribeGroupOptions, GroupDescription, GroupMember};
pub use lag::{GroupLag, NextRecord};
pub use mirrored::OffsetWithOrigin;
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages::delete_groups_request::DeleteGroupsRequest;
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::list_groups_response;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use protocol::messages::offset_fetch_response::OffsetFetchResponse;
use protocol::wire::UnknownTags;
pub use share::ShareOffset;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, Uuid};

/// The first ListGroups version that can filter by group state (KIP-518). Filtering by group type (KIP-848) needs
/// `TYPE_FILTER_MIN_VERSION`.
const STATE_FILTER_MIN_VERSION: i16 = 4;
const TYPE_FILTER_MIN_VERSION: i16 = 5;
/// First ListGroups version with tagged fields.
const TAGGED_FIELDS_MIN_VERSION: i16 = 3;
/// First OffsetFetch version that batches several groups (KIP-709).
const MULTI_GROUP_MIN_VERSION: i16 = 8;
/// First OffsetFetch version that can wait for pending transactional commits (KIP-447).
const REQUIRE_STABLE_MIN_VERSION: i16 = 7;
/// Last OffsetFetch and OffsetCommit version with topic names. Later versions use only topic IDs (KIP-848).
const TOPIC_NAMES_MAX_VERSION: i16 = 9;

/// An entry in a group listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedGroup {
    /// The group ID.
    pub id: String,
    /// The group type: `classic`, `consumer`, `share` or `streams`. Empty if the broker is too old to report it.
    pub group_type: String,
    /// The protocol type, such as `consumer`. Empty for a group that only stores offsets.
    pub protocol_type: String,
    /// The group state, such as `Stable`. Empty if the broker is too old to report it.
    pub state: String,
    /// The group's lag as JSON, from the coordinator's latest measurement (taken once a minute). `None` if lag was not
    /// requested or the coordinator has not measured it.
    pub lag: Option<String>,
}

/// Topic and partition.
pub type TopicPartition = (String, i32);

/// An offset that a group has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset of the next record to consume.
    pub offset: i64,
    /// The leader epoch of the last consumed record, or -1 if unknown.
    pub leader_epoch: i32,
    /// Metadata supplied with the commit.
    pub metadata: String,
}

/// An offset, and the log that it belongs to.
pub(crate) struct OffsetToCommit<'a> {
    pub(crate) key: &'a TopicPartition,
    /// The topic's ID, or zero if it is unknown.
    pub(crate) topic_id: Uuid,
    pub(crate) committed: CommittedOffset,
}

impl OffsetToCommit<'_> {
    fn topic(&self) -> &str {
        let (topic, _) = self.key;
        topic
    }

    fn partition(&self) -> i32 {
        let (_, partition) = self.key;
        *partition
    }
}

/// Converts a partition's error code like [`Error::check_error_code`], and adds the partition to the context.
fn check_partition_error(
    context: &str,
    topic: &str,
    partition: i32,
    code: i16,
) -> Result<(), Error> {
    Error::check_error_code(format!("{context}, {topic}-{partition}"), code, None)
}

impl Admin {
    /// Lists all groups, sorted by ID. If `states` or `types` is not empty, lists only the groups with one of those
    /// states or types.
    ///
    /// # Errors
    /// Fails if a broker does not respond, or is too old to support a requested filter.
    pub async fn list_groups(
        &self,
        states: &[String],
        types: &[String],
    ) -> Result<Vec<ListedGroup>, Error> {
        self.list_groups_with_lag(states, types, false).await
    }

    /// Lists groups like `list_groups`. If `lag` is true, also requests each group's lag, which only Thalweg brokers
    /// report.
    ///
    /// # Errors
    /// Fails if a broker does not respond, or is too old to support a requested filter.
    pub async fn list_groups_with_lag(
        &self,
        states: &[String],
        types: &[String],
        lag: bool,
    ) -> Result<Vec<ListedGroup>, Error> {
        let request = ListGroupsRequest {
            states_filter: states.iter().map(Into::into).collect(),
            types_filter: types.iter().map(Into::into).collect(),
            ..ListGroupsRequest::default()
        };
        let metadata = self.client.refresh_topics(&[]).await?;

        let mut groups = BTreeMap::new();
        for &node in metadata.brokers.keys() {
            let context = format!("cannot list the groups of broker {node}");
            let attempt = || self.try_list_groups(node, &request, lag, &context);

            for group in self.client.with_retries(&context, attempt).await? {
                groups.insert(group.id.clone(), group);
            }
        }

        Ok(groups.into_values().collect())
    }

    /// Sends one ListGroups request to a broker, in a version that supports the request's filters.
    async fn try_list_groups(
        &self,
        node: i32,
        request: &ListGroupsRequest<'_>,
        with_lag: bool,
        context: &str,
    ) -> Result<Vec<ListedGroup>, Error> {
        let oldest = if !request.types_filter.is_empty() {
            TYPE_FILTER_MIN_VERSION
        } else if !request.states_filter.is_empty() {
            STATE_FILTER_MIN_VERSION
        } else {
            0
        };
        let channel = self.client.channel(PoolId::SHARED, node).await?;
        let version = channel.negotiate_version::<ListGroupsRequest<'_>>(oldest..=i16::MAX)?;

        let mut request = request.clone();
        if with_lag && version >= TAGGED_FIELDS_MIN_VERSION {
            request.unknown_tags = UnknownTags::single(GROUP_LAG, Vec::new());
        }

        let frame = channel.send(&request, version).await?;
        let response = frame.decode()?;
        Error::check_error_code(context, response.error_code, None)?;

        Ok(response.groups.into_iter().map(listed_group).collect())
    }

    /// Returns a connection to a group's coordinator, and the coordinator's node ID.
    pub(super) async fn connect_to_coordinator(
        &self,
        group: &str,
    ) -> Result<(Channel, i32), Error> {
        let node = self
            .client
            .find_coordinator(CoordinatorKind::Group, group)
            .await?;
        Ok((self.client.channel(PoolId::SHARED, node).await?, node))
    }

    /// Returns a group's committed offsets, or an empty map if the group does not exist.
    ///
    /// With `ReadCommitted` isolation, this waits for pending transactional offset commits to finish. Otherwise it
    /// could return an outdated offset, and a consumer that resumed from there would read records twice.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the request.
    pub async fn group_offsets(
        &self,
        group: &str,
        isolation: Isolation,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Error> {
        let context = format!("cannot fetch the offsets of group {group}");
        let attempt = || self.try_group_offsets(group, isolation, None);
        self.client.with_retries(&context, attempt).await
    }

    /// Sends one OffsetFetch request, for all of a group's offsets or at least those of `topics`.
    ///
    /// A coordinator that took over during a topic's deletion can still have that topic's offsets. It omits them only
    /// if the request has the ID of the current topic, so each of `topics` must have both a name and an ID.
    pub(crate) async fn try_group_offsets(
        &self,
        group: &str,
        isolation: Isolation,
        topics: Option<&[OffsetFetchRequestTopics<'_>]>,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Error> {
        let (channel, _) = self.connect_to_coordinator(group).await?;

        // Later versions return only topic IDs, whose names are known only if they are in `topics`. Version 2 is
        // the first that can fetch all of a group's offsets.
        let newest = match topics {
            Some(_) => i16::MAX,
            None => TOPIC_NAMES_MAX_VERSION,
        };
        let version = channel.negotiate_version::<OffsetFetchRequest<'_>>(2..=newest)?;

        let request = offset_fetch_request(group, isolation, topics, version);

        let frame = channel.send(&request, version).await?;
        let mut response = frame.decode()?;

        if let Some(requested) = topics {
            restore_topic_names(&mut response, requested);
        }

        let context = format!("cannot fetch the offsets of group {group}");
        extract_committed_offsets(&context, response)
    }

    /// Commits offsets for a group that has no members, creating the group if it does not exist.
    ///
    /// # Errors
    /// Fails if the coordinator rejects an offset. The error is UNKNOWN_MEMBER_ID if the group has members.
    pub async fn commit_group_offsets(
        &self,
        group: &str,
        offsets: &BTreeMap<TopicPartition, CommittedOffset>,
    ) -> Result<(), Error> {
        self.commit_member_offsets(&GroupMetadata::without_members(group), offsets)
            .await
    }

    /// Commits offsets as a group member.
    ///
    /// # Errors
    /// Returns ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID or REBALANCE_IN_PROGRESS if the partitions have been reassigned.
    pub async fn commit_member_offsets(
        &self,
        member: &GroupMetadata,
        offsets: &BTreeMap<TopicPartition, CommittedOffset>,
    ) -> Result<(), Error> {
        let by_name = |(key, committed)| OffsetToCommit {
            key,
            topic_id: Uuid::ZERO,
            committed: CommittedOffset::clone(committed),
        };
        let offsets = Vec::from_iter(offsets.iter().map(by_name));

        let context = format!("cannot commit offsets of group {}", member.group);
        let attempt = || self.try_commit_offsets(member, &offsets);
        self.client.with_retries(&context, attempt).await
    }

    /// Sends one OffsetCommit request for `offsets`, which must be sorted by topic.
    ///
    /// If all topic IDs are known and the coordinator supports them, an offset of a deleted topic fails with
    /// UNKNOWN_TOPIC_ID. Otherwise, it applies to whichever topic has the name when the request arrives.
    pub(crate) async fn try_commit_offsets(
        &self,
        member: &GroupMetadata,
        offsets: &[OffsetToCommit<'_>],
    ) -> Result<(), Error> {
        let (channel, _) = self.connect_to_coordinator(&member.group).await?;

        let has_topic_ids = offsets.iter().all(|offset| offset.topic_id != Uuid::ZERO);
        let newest = if has_topic_ids {
            i16::MAX
        } else {
            TOPIC_NAMES_MAX_VERSION
        };
        let version = channel.negotiate_version::<OffsetCommitRequest<'_>>(2..=newest)?;

        let request = offset_commit_request(member, offsets);
        let frame = channel.send(&request, version).await?;

        let context = format!("cannot commit offsets of group {}", member.group);
        for topic in &frame.decode()?.topics {
            // A response has either the name or the ID.
            let mut name = &*topic.name;
            if has_topic_ids {
                let requested = offsets
                    .iter()
                    .find(|offset| offset.topic_id == topic.topic_id);
                name = requested.map_or(name, OffsetToCommit::topic);
            }

            for result in &topic.partitions {
                check_partition_error(&context, name, result.partition_index, result.error_code)?;
            }
        }

        Ok(())
    }

    /// Deletes a group's offsets for these partitions.
    ///
    /// # Errors
    /// Returns GROUP_SUBSCRIBED_TO_TOPIC if a member subscribes to one of the topics, or GROUP_ID_NOT_FOUND.
    pub async fn delete_group_offsets(
        &self,
        group: &str,
        topic_partitions: &[TopicPartition],
    ) -> Result<(), Error> {
        let mut topics: BTreeMap<&str, Vec<OffsetDeleteRequestPartition>> = BTreeMap::new();
        for (topic, partition) in topic_partitions {
            let partition = OffsetDeleteRequestPartition {
                partition_index: *partition,
            };
            topics.entry(topic).or_default().push(partition);
        }

        let topics = topics
            .into_iter()
            .map(|(name, partitions)| OffsetDeleteRequestTopic {
                name: Cow::Borrowed(name),
                partitions,
            });
        let request = OffsetDeleteRequest {
            group_id: Cow::Borrowed(group),
            topics: topics.collect(),
        };

        let context = format!("cannot delete offsets of group {group}");
        let attempt = async || {
            let (channel, _) = self.connect_to_coordinator(group).await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(&*context, response.error_code, None)?;

            for topic in &response.topics {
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

    /// Deletes an empty group and its offsets.
    ///
    /// # Errors
    /// Returns GROUP_ID_NOT_FOUND, or NON_EMPTY_GROUP if the group has members.
    pub async fn delete_group(&self, group: &str) -> Result<(), Error> {
        let context = format!("cannot delete group {group}");
        let request = DeleteGroupsRequest {
            groups_names: vec![Cow::Borrowed(group)],
            ..DeleteGroupsRequest::default()
        };

        let attempt = async || {
            let (channel, _) = self.connect_to_coordinator(group).await?;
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

        self.client.with_retries(&context, attempt).await
    }
}

fn listed_group(group: list_groups_response::ListedGroup<'_>) -> ListedGroup {
    let lag_json = group.unknown_tags.get(GROUP_LAG);

    ListedGroup {
        id: group.group_id.into_owned(),
        group_type: group.group_type.into_owned(),
        protocol_type: group.protocol_type.into_owned(),
        state: group.group_state.into_owned(),
        lag: lag_json.and_then(|json| String::from_utf8(json.to_vec()).ok()),
    }
}

/// Fills in the topic names from the request, because a response with topic IDs has no names.
fn restore_topic_names(
    response: &mut OffsetFetchResponse<'_>,
    requested: &[OffsetFetchRequestTopics<'_>],
) {
    for group in &mut response.groups {
        for topic in &mut group.topics {
            if let Some(named) = requested
                .iter()
                .find(|named| named.topic_id == topic.topic_id)
            {
                topic.name = Cow::Owned(named.name.to_string());
            }
        }
    }
}

/// Builds an OffsetFetch request in the layout of `version`. A version with a single group requests all its offsets.
fn offset_fetch_request<'a>(
    group: &'a str,
    isolation: Isolation,
    topics: Option<&[OffsetFetchRequestTopics<'a>]>,
    version: i16,
) -> OffsetFetchRequest<'a> {
    let mut request = OffsetFetchRequest {
        // Versions before 7 do not support `require_stable`.
        require_stable: isolation == Isolation::ReadCommitted
            && version >= REQUIRE_STABLE_MIN_VERSION,
        ..OffsetFetchRequest::default()
    };
    if version >= MULTI_GROUP_MIN_VERSION {
        request.groups.push(OffsetFetchRequestGroup {
            group_id: Cow::Borrowed(group),
            topics: topics.map(<[_]>::to_vec),
            ..OffsetFetchRequestGroup::default()
        });
    } else {
        request.group_id = Cow::Borrowed(group);
        request.topics = None;
    }

    request
}

/// Builds the request that commits `offsets`, which must be sorted by topic.
fn offset_commit_request<'a>(
    member: &'a GroupMetadata,
    offsets: &'a [OffsetToCommit<'_>],
) -> OffsetCommitRequest<'a> {
    let to_partition = |offset: &'a OffsetToCommit<'_>| OffsetCommitRequestPartition {
        partition_index: offset.partition(),
        committed_offset: offset.committed.offset,
        committed_leader_epoch: offset.committed.leader_epoch,
        committed_metadata: Some(Cow::Borrowed(&offset.committed.metadata)),
        ..OffsetCommitRequestPartition::default()
    };

    let mut topics = Vec::new();
    for same_topic in offsets.chunk_by(|a, b| a.topic() == b.topic() && a.topic_id == b.topic_id) {
        topics.push(OffsetCommitRequestTopic {
            name: Cow::Borrowed(same_topic[0].topic()),
            topic_id: same_topic[0].topic_id,
            partitions: same_topic.iter().map(to_partition).collect(),
            ..OffsetCommitRequestTopic::default()
        });
    }

    OffsetCommitRequest {
        group_id: Cow::Borrowed(&member.group),
        generation_id_or_member_epoch: member.generation,
        member_id: Cow::Borrowed(&member.member),
        group_instance_id: member.instance.as_deref().map(Cow::Borrowed),
        topics,
        ..OffsetCommitRequest::default()
    }
}

/// Groups offsets by topic.
pub(crate) fn group_by_topic(
    offsets: &BTreeMap<TopicPartition, CommittedOffset>,
) -> Vec<(&str, Vec<(i32, &CommittedOffset)>)> {
    let mut topics: Vec<(&str, Vec<(i32, &CommittedOffset)>)> = Vec::new();
    for ((topic, partition), committed) in offsets {
        match topics.last_mut() {
            Some((last, partitions)) if last == topic => partitions.push((*partition, committed)),
            _ => topics.push((topic, vec![(*partition, committed)])),
        }
    }
    topics
}

/// Extracts the offsets of the single group in an OffsetFetch response of any version.
fn extract_committed_offsets(
    context: &str,
    response: OffsetFetchResponse<'_>,
) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Error> {
    Error::check_error_code(context, response.error_code, None)?;
    for group in &response.groups {
        match ErrorCode::from_code(group.error_code) {
            // A group that does not exist has committed nothing.
            Some(ErrorCode::GroupIdNotFound) => {}
            _ => Error::check_error_code(context, group.error_code, None)?,
        }
    }

    let mut offsets = BTreeMap::new();
    for fetched in fetched_offsets(&response) {
        check_partition_error(
            context,
            fetched.topic,
            fetched.partition,
            fetched.error_code,
        )?;

        // A negative offset means that the group has committed none for the partition.
        if fetched.committed.offset >= 0 {
            offsets.insert(
                (fetched.topic.to_owned(), fetched.partition),
                fetched.committed,
            );
        }
    }
    Ok(offsets)
}

/// One partition of an OffsetFetch response.
struct FetchedOffset<'a> {
    topic: &'a str,
    partition: i32,
    error_code: i16,
    committed: CommittedOffset,
}

/// Returns the partitions of a response. Depending on its version, they are either in `topics` or in `groups`.
fn fetched_offsets<'a>(response: &'a OffsetFetchResponse<'_>) -> Vec<FetchedOffset<'a>> {
    let mut fetched = Vec::new();

    for topic in &response.topics {
        for partition in &topic.partitions {
            fetched.push(FetchedOffset {
                topic: &topic.name,
                partition: partition.partition_index,
                error_code: partition.error_code,
                committed: CommittedOffset {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: partition.metadata.as_deref().unwrap_or_default().to_owned(),
                },
            });
        }
    }

    for topic in response.groups.iter().flat_map(|group| &group.topics) {
        for partition in &topic.partitions {
            fetched.push(FetchedOffset {
                topic: &topic.name,
                partition: partition.partition_index,
                error_code: partition.error_code,
                committed: CommittedOffset {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: partition.metadata.as_deref().unwrap_or_default().to_owned(),
                },
            });
        }
    }

    fetched
}

#[cfg(test)]
mod tests;
