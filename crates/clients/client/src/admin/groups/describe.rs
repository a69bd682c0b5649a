//! Describes a group and its members. Each group type has its own API, so the APIs are tried in turn.

mod description;
mod query;
mod share;
mod streams;

use super::super::Admin;
use crate::error::Error;
use description::sorted_by_id;
pub use description::{DescribeGroupOptions, GroupDescription, GroupMember};
use protocol::ApiKey;
use protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use protocol::messages::consumer_group_describe_response as modern;
use protocol::messages::describe_groups_request::DescribeGroupsRequest;
use protocol::messages::describe_groups_response as classic;
use protocol::wire::UnknownTags;
use query::DescribeGroupQuery;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::ErrorCode;

/// First DescribeGroups version with tagged fields.
const CLASSIC_FLEXIBLE_MIN_VERSION: i16 = 5;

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

    // Other protocol types, such as Kafka Connect's, have their own assignment format.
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
