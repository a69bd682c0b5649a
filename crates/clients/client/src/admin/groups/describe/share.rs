//! Describes share groups (KIP-932).

use super::{DescribeGroupQuery, GroupDescription, GroupMember, sorted_by_id};
use crate::error::Error;
use protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use std::borrow::Cow;

/// Describes a share group. Returns `None` if the group has another type.
pub(super) async fn describe_share_group(
    question: &DescribeGroupQuery<'_>,
) -> Result<Option<GroupDescription>, Error> {
    let request = ShareGroupDescribeRequest {
        group_ids: vec![Cow::Borrowed(question.group)],
        unknown_tags: question.request_tags(),
        ..ShareGroupDescribeRequest::default()
    };
    let version = question
        .channel
        .negotiate_version::<ShareGroupDescribeRequest<'_>>(1..=i16::MAX)?;
    let frame = question.channel.send(&request, version).await?;
    let found = question.single_group(frame.decode()?.groups)?;
    if !question.matches_group_type(found.error_code, found.error_message.as_deref())? {
        return Ok(None);
    }
    let members = found.members.into_iter().map(|member| {
        let topics = member.assignment.topic_partitions.into_iter();
        GroupMember {
            id: member.member_id.into_owned(),
            instance_id: None,
            client_id: member.client_id.into_owned(),
            client_host: member.client_host.into_owned(),
            epoch: Some(member.member_epoch),
            assignment: Some(
                topics
                    .map(|topic| (topic.topic_name.into_owned(), topic.partitions))
                    .collect(),
            ),
        }
    });
    let members = sorted_by_id(members);
    Ok(Some(GroupDescription {
        assignor: found.assignor_name.into_owned(),
        epoch: Some(found.group_epoch),
        members,
        ..question.base_description("share", found.group_state, &found.unknown_tags)
    }))
}
