//! Describes share groups (KIP-932).

use super::description::{GroupDescription, GroupMember, sorted_by_id};
use super::query::DescribeGroupQuery;
use crate::error::Error;
use protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use protocol::messages::share_group_describe_response::Member;
use std::borrow::Cow;

/// Describes a share group. Returns `None` if the group has another type.
pub(super) async fn describe_share_group(
    query: &DescribeGroupQuery<'_>,
) -> Result<Option<GroupDescription>, Error> {
    let request = ShareGroupDescribeRequest {
        group_ids: vec![Cow::Borrowed(query.group)],
        unknown_tags: query.request_tags(),
        ..ShareGroupDescribeRequest::default()
    };

    let version = query
        .channel
        .negotiate_version::<ShareGroupDescribeRequest<'_>>(1..=i16::MAX)?;
    let frame = query.channel.send(&request, version).await?;
    let group = query.single_group(frame.decode()?.groups)?;
    if !query.matches_group_type(group.error_code, group.error_message.as_deref())? {
        return Ok(None);
    }

    let members = sorted_by_id(group.members.into_iter().map(share_group_member));
    Ok(Some(GroupDescription {
        assignor: group.assignor_name.into_owned(),
        epoch: Some(group.group_epoch),
        members,
        ..query.base_description("share", group.group_state, &group.unknown_tags)
    }))
}

fn share_group_member(member: Member<'_>) -> GroupMember {
    let topics = member.assignment.topic_partitions.into_iter();
    let assignment = topics.map(|topic| (topic.topic_name.into_owned(), topic.partitions));

    GroupMember {
        id: member.member_id.into_owned(),
        instance_id: None,
        client_id: member.client_id.into_owned(),
        client_host: member.client_host.into_owned(),
        epoch: Some(member.member_epoch),
        assignment: Some(assignment.collect()),
    }
}
