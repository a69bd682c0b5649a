//! Describes a group and its members. Each group type has its own API, so the APIs are tried in turn.

mod share;
mod streams;

use super::super::Admin;
use crate::error::Error;
use channel::Channel;
use protocol::ApiKey;
use protocol::custom_tagged_fields::{GROUP_LAG, REBALANCE_HISTORY_TAG};
use protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use protocol::messages::consumer_group_describe_response as modern;
use protocol::messages::describe_groups_request::DescribeGroupsRequest;
use protocol::messages::describe_groups_response as classic;
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::ErrorCode;

/// First DescribeGroups version with tagged fields.
const CLASSIC_FLEXIBLE_MIN_VERSION: i16 = 5;

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// The member ID.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The member's address in the broker's format, such as `/127.0.0.1`.
    pub client_host: String,
    /// The member epoch. `None` in a classic group.
    pub epoch: Option<i32>,
    /// The assigned partitions by topic. `None` if the assignment cannot be decoded, as for members that are not
    /// consumers.
    pub assignment: Option<BTreeMap<String, Vec<i32>>>,
}

/// A group's state and members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group ID.
    pub id: String,
    /// The group type: `classic`, `consumer`, `streams` or `share`.
    pub group_type: &'static str,
    /// The group state, such as `Stable`.
    pub state: String,
    /// The partition assignor, such as `range` or `uniform`. Empty until one is selected.
    pub assignor: String,
    /// The group epoch. `None` for a classic group.
    pub epoch: Option<i32>,
    /// The node ID of the group coordinator.
    pub coordinator: i32,
    /// The members, sorted by ID.
    pub members: Vec<GroupMember>,
    /// The group's recent rebalances as JSON, oldest first. `None` if the history was not requested or the coordinator
    /// does not keep one.
    pub rebalance_history: Option<String>,
    /// The group's lag as JSON, if requested and the coordinator measures it.
    pub lag: Option<String>,
}

/// Options for requesting extra details in a group description. Only Thalweg brokers provide these details.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DescribeGroupOptions {
    /// Whether to include the rebalance history.
    pub rebalance_history: bool,
    /// If set, the description includes a lag report. The string holds the report's options as JSON, as described in
    /// docs/internals/groups.md. An empty string requests the current lag of each partition.
    pub lag: Option<String>,
}

impl Admin {
    /// Describes a group. `with_history` also requests the rebalance history, which only Thalweg keeps.
    ///
    /// # Errors
    /// Returns GROUP_ID_NOT_FOUND if the group does not exist.
    pub async fn describe_group(
        &self,
        group: &str,
        with_history: bool,
    ) -> Result<GroupDescription, Error> {
        self.describe_group_with(
            group,
            &DescribeGroupOptions {
                rebalance_history: with_history,
                lag: None,
            },
        )
        .await
    }

    /// Describes a group, including the Thalweg-only details that `options` selects.
    ///
    /// # Errors
    /// Returns GROUP_ID_NOT_FOUND if the group does not exist.
    pub async fn describe_group_with(
        &self,
        group: &str,
        options: &DescribeGroupOptions,
    ) -> Result<GroupDescription, Error> {
        let context = format!("cannot describe group {group}");
        let attempt = async || {
            let (channel, node) = self.connect_to_coordinator(group).await?;
            let query = DescribeGroupQuery {
                channel: &channel,
                node,
                error_context: &context,
                group,
                options,
            };

            describe_any_group_type(&query).await
        };

        self.client.with_retries(&context, attempt).await
    }
}

/// The parameters for describing one group. The group's type is not known in advance, so the same query is sent to the
/// describe API of each group type in turn.
struct DescribeGroupQuery<'a> {
    channel: &'a Channel,
    /// The coordinator's node ID.
    node: i32,
    /// Prefix for error messages.
    error_context: &'a str,
    group: &'a str,
    options: &'a DescribeGroupOptions,
}

impl DescribeGroupQuery<'_> {
    fn supports(&self, api: ApiKey) -> bool {
        self.channel.broker_versions(api).is_some()
    }

    fn request_tags(&self) -> UnknownTags {
        let mut tags = UnknownTags::default();
        if self.options.rebalance_history {
            tags.push(REBALANCE_HISTORY_TAG, Vec::new());
        }
        if let Some(options) = &self.options.lag {
            tags.push(GROUP_LAG, options.clone().into_bytes());
        }
        tags
    }

    /// Returns the single group in a response.
    fn single_group<G>(&self, mut groups: Vec<G>) -> Result<G, Error> {
        groups
            .pop()
            .ok_or_else(|| Error::empty_response(self.error_context))
    }

    /// Checks the error code that the describe API of one group type returned. Returns `true` if the group is of that
    /// type, and `false` if the caller should try the next type's API.
    ///
    /// INVALID_GROUP_ID also yields `false`: the newer APIs reject an empty group ID, but a classic group can have that
    /// ID and may have committed offsets.
    fn matches_group_type(&self, error_code: i16, message: Option<&str>) -> Result<bool, Error> {
        match ErrorCode::from_code(error_code) {
            Some(
                ErrorCode::GroupIdNotFound
                | ErrorCode::UnsupportedVersion
                | ErrorCode::InvalidGroupId,
            ) => Ok(false),
            _ => Error::check_error_code(self.error_context, error_code, message).map(|()| true),
        }
    }

    /// Builds a description with the fields that all group types share. The caller fills in the epoch, the assignor and
    /// the members.
    fn base_description(
        &self,
        group_type: &'static str,
        state: Cow<'_, str>,
        tags: &UnknownTags,
    ) -> GroupDescription {
        // Read the tagged fields that only Thalweg brokers send. Their values are always UTF-8.
        let text = |tag: u32| {
            tags.get(tag)
                .and_then(|json| String::from_utf8(json.to_vec()).ok())
        };

        GroupDescription {
            id: self.group.to_owned(),
            group_type,
            state: state.into_owned(),
            assignor: String::new(),
            epoch: None,
            coordinator: self.node,
            members: Vec::new(),
            rebalance_history: text(REBALANCE_HISTORY_TAG),
            lag: text(GROUP_LAG),
        }
    }
}

fn sorted_by_id(members: impl Iterator<Item = GroupMember>) -> Vec<GroupMember> {
    let mut members: Vec<GroupMember> = members.collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));
    members
}

/// Tries the API of each group type that the coordinator supports. The classic API comes last.
async fn describe_any_group_type(
    query: &DescribeGroupQuery<'_>,
) -> Result<GroupDescription, Error> {
    if query.supports(ApiKey::ConsumerGroupDescribe)
        && let Some(description) = describe_consumer_group(query).await?
    {
        return Ok(description);
    }

    if query.supports(ApiKey::StreamsGroupDescribe)
        && let Some(description) = streams::describe_streams_group(query).await?
    {
        return Ok(description);
    }

    if query.supports(ApiKey::ShareGroupDescribe)
        && let Some(description) = share::describe_share_group(query).await?
    {
        return Ok(description);
    }

    describe_classic(query).await
}

/// Describes a KIP-848 consumer group. Returns `None` if the group has another type.
async fn describe_consumer_group(
    query: &DescribeGroupQuery<'_>,
) -> Result<Option<GroupDescription>, Error> {
    let request = ConsumerGroupDescribeRequest {
        group_ids: vec![Cow::Borrowed(query.group)],
        unknown_tags: query.request_tags(),
        ..ConsumerGroupDescribeRequest::default()
    };

    let version = query
        .channel
        .negotiate_version::<ConsumerGroupDescribeRequest<'_>>(0..=i16::MAX)?;
    let frame = query.channel.send(&request, version).await?;
    let group = query.single_group(frame.decode()?.groups)?;
    if !query.matches_group_type(group.error_code, group.error_message.as_deref())? {
        return Ok(None);
    }

    let members = sorted_by_id(group.members.into_iter().map(consumer_group_member));
    Ok(Some(GroupDescription {
        assignor: group.assignor_name.into_owned(),
        epoch: Some(group.group_epoch),
        members,
        ..query.base_description("consumer", group.group_state, &group.unknown_tags)
    }))
}

fn consumer_group_member(member: modern::Member<'_>) -> GroupMember {
    let assigned = member.assignment.topic_partitions.into_iter();
    GroupMember {
        id: member.member_id.into_owned(),
        instance_id: member.instance_id.map(Cow::into_owned),
        client_id: member.client_id.into_owned(),
        client_host: member.client_host.into_owned(),
        epoch: Some(member.member_epoch),
        assignment: Some(
            assigned
                .map(|topic| (topic.topic_name.into_owned(), topic.partitions))
                .collect(),
        ),
    }
}

async fn describe_classic(query: &DescribeGroupQuery<'_>) -> Result<GroupDescription, Error> {
    let version = query
        .channel
        .negotiate_version::<DescribeGroupsRequest<'_>>(0..=i16::MAX)?;
    let request = DescribeGroupsRequest {
        groups: vec![Cow::Borrowed(query.group)],
        unknown_tags: if version >= CLASSIC_FLEXIBLE_MIN_VERSION {
            query.request_tags()
        } else {
            UnknownTags::default()
        },
        ..DescribeGroupsRequest::default()
    };

    let frame = query.channel.send(&request, version).await?;
    let group = query.single_group(frame.decode()?.groups)?;
    Error::check_error_code(
        query.error_context,
        group.error_code,
        group.error_message.as_deref(),
    )?;

    // Before DescribeGroups version 6, a broker reports a nonexistent group with the state `Dead` instead of an error.
    if group.group_state == "Dead" {
        return Err(Error::broker(
            query.error_context,
            ErrorCode::GroupIdNotFound.code(),
            None,
        ));
    }

    let has_consumers = group.protocol_type.is_empty() || group.protocol_type == "consumer";
    let members = group.members.into_iter();
    let members = sorted_by_id(members.map(|member| classic_member(member, has_consumers)));

    Ok(GroupDescription {
        assignor: group.protocol_data.into_owned(),
        epoch: None,
        members,
        ..query.base_description("classic", group.group_state, &group.unknown_tags)
    })
}

fn classic_member(member: classic::DescribedGroupMember<'_>, is_consumer: bool) -> GroupMember {
    GroupMember {
        id: member.member_id.into_owned(),
        instance_id: member.group_instance_id.map(Cow::into_owned),
        client_id: member.client_id.into_owned(),
        client_host: member.client_host.into_owned(),
        epoch: None,
        assignment: if is_consumer {
            decode_assignment(&member.member_assignment)
        } else {
            None
        },
    }
}

/// Decodes the assignment written by the leader of a classic group.
fn decode_assignment(bytes: &[u8]) -> Option<BTreeMap<String, Vec<i32>>> {
    protocol::consumer_protocol::assigned_partitions(bytes)
        .ok()
        .map(|topics| topics.into_iter().collect())
}
