//! Describes streams groups (KIP-1071). As for other group types, each member is shown with the partitions it consumes.

use super::{DescribeGroupQuery, GroupDescription, GroupMember, sorted_by_id};
use crate::error::Error;
use protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use protocol::messages::streams_group_describe_response::{Member, Topology};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Describes a streams group. Returns `None` if the group has another type.
pub(super) async fn describe_streams_group(
    question: &DescribeGroupQuery<'_>,
) -> Result<Option<GroupDescription>, Error> {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![Cow::Borrowed(question.group)],
        unknown_tags: question.request_tags(),
        ..StreamsGroupDescribeRequest::default()
    };
    let version = question
        .channel
        .negotiate_version::<StreamsGroupDescribeRequest<'_>>(0..=i16::MAX)?;
    let frame = question.channel.send(&request, version).await?;
    let found = question.single_group(frame.decode()?.groups)?;
    if !question.matches_group_type(found.error_code, found.error_message.as_deref())? {
        return Ok(None);
    }
    let members = sorted_by_id(
        found
            .members
            .iter()
            .map(|described| to_group_member(described, found.topology.as_ref())),
    );
    Ok(Some(GroupDescription {
        assignor: found.assignor_name.map(Cow::into_owned).unwrap_or_default(),
        epoch: Some(found.group_epoch),
        members,
        ..question.base_description("streams", found.group_state, &found.unknown_tags)
    }))
}

/// Converts a streams group member to a `GroupMember`, whose assignment is the partitions that the member's active
/// tasks consume. Task N consumes partition N of every source topic of its subtopology.
fn to_group_member(member: &Member<'_>, topology: Option<&Topology<'_>>) -> GroupMember {
    let mut assignment: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for task in &member.assignment.active_tasks {
        let subtopologies = topology
            .and_then(|topology| topology.subtopologies.as_ref())
            .into_iter()
            .flatten();
        for subtopology in
            subtopologies.filter(|subtopology| subtopology.subtopology_id == task.subtopology_id)
        {
            let repartitioned = subtopology
                .repartition_source_topics
                .iter()
                .map(|topic| &topic.name);
            for topic in subtopology.source_topics.iter().chain(repartitioned) {
                assignment
                    .entry(topic.to_string())
                    .or_default()
                    .extend(&task.partitions);
            }
        }
    }
    let to_owned_string = |text: &Cow<'_, str>| text.clone().into_owned();
    GroupMember {
        id: to_owned_string(&member.member_id),
        instance_id: member.instance_id.as_ref().map(to_owned_string),
        client_id: to_owned_string(&member.client_id),
        client_host: to_owned_string(&member.client_host),
        epoch: Some(member.member_epoch),
        assignment: Some(assignment),
    }
}

#[cfg(test)]
mod tests {
    use super::to_group_member;
    use protocol::messages::streams_group_describe_response as m;

    #[test]
    fn streams_member_tasks_are_reported_as_source_topic_partitions() {
        let subtopology =
            |id: &'static str, source: &'static str, repartitioned: Option<&'static str>| {
                m::Subtopology {
                    subtopology_id: id.into(),
                    source_topics: vec![source.into()],
                    repartition_source_topics: repartitioned
                        .map(|name| m::TopicInfo {
                            name: name.into(),
                            ..m::TopicInfo::default()
                        })
                        .into_iter()
                        .collect(),
                    ..m::Subtopology::default()
                }
            };
        let topology = m::Topology {
            subtopologies: Some(vec![
                subtopology("0", "rides", None),
                subtopology("1", "drivers", Some("by-cell")),
            ]),
            ..m::Topology::default()
        };
        let task = m::TaskIds {
            subtopology_id: "1".into(),
            partitions: vec![0, 2],
            ..m::TaskIds::default()
        };
        let assignment = m::Assignment {
            active_tasks: vec![task],
            ..m::Assignment::default()
        };
        let described = to_group_member(
            &m::Member {
                assignment,
                ..m::Member::default()
            },
            Some(&topology),
        );
        let reads = [("by-cell", vec![0, 2]), ("drivers", vec![0, 2])]
            .map(|(topic, partitions)| (topic.to_owned(), partitions));
        assert_eq!(described.assignment, Some(reads.into()));
    }
}
