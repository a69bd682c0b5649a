//! Describes streams groups (KIP-1071). As for other group types, each member is shown with the partitions it consumes.

use super::description::{GroupDescription, GroupMember, sorted_by_id};
use super::query::DescribeGroupQuery;
use crate::error::Error;
use protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use protocol::messages::streams_group_describe_response::{Member, Topology};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Describes a streams group. Returns `None` if the group has another type.
pub(super) async fn describe_streams_group(
    query: &DescribeGroupQuery<'_>,
) -> Result<Option<GroupDescription>, Error> {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![Cow::Borrowed(query.group)],
        unknown_tags: query.request_tags(),
        ..StreamsGroupDescribeRequest::default()
    };

    let version = query
        .channel
        .negotiate_version::<StreamsGroupDescribeRequest<'_>>(0..=i16::MAX)?;
    let frame = query.channel.send(&request, version).await?;
    let group = query.single_group(frame.decode()?.groups)?;
    if !query.matches_group_type(group.error_code, group.error_message.as_deref())? {
        return Ok(None);
    }

    let topology = group.topology.as_ref();
    let members = sorted_by_id(
        group
            .members
            .iter()
            .map(|member| to_group_member(member, topology)),
    );

    Ok(Some(GroupDescription {
        assignor: group.assignor_name.map(Cow::into_owned).unwrap_or_default(),
        epoch: Some(group.group_epoch),
        members,
        ..query.base_description("streams", group.group_state, &group.unknown_tags)
    }))
}

/// Converts a streams group member to a `GroupMember`, whose assignment is the partitions that the member's active
/// tasks consume. Task N consumes partition N of every source topic of its subtopology.
fn to_group_member(member: &Member<'_>, topology: Option<&Topology<'_>>) -> GroupMember {
    let mut assignment: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for task in &member.assignment.active_tasks {
        for topic in source_topics(topology, &task.subtopology_id) {
            let partitions = assignment.entry(topic.to_owned()).or_default();
            partitions.extend(&task.partitions);
        }
    }

    GroupMember {
        id: member.member_id.to_string(),
        instance_id: member.instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        epoch: Some(member.member_epoch),
        assignment: Some(assignment),
    }
}

/// Returns the topics that a subtopology consumes, including repartition topics.
fn source_topics<'a>(topology: Option<&'a Topology<'_>>, subtopology_id: &str) -> Vec<&'a str> {
    let Some(subtopologies) = topology.and_then(|topology| topology.subtopologies.as_ref()) else {
        return Vec::new();
    };

    let mut topics = Vec::new();
    for subtopology in subtopologies {
        if subtopology.subtopology_id == subtopology_id {
            topics.extend(subtopology.source_topics.iter().map(|name| &**name));
            topics.extend(
                subtopology
                    .repartition_source_topics
                    .iter()
                    .map(|topic| &*topic.name),
            );
        }
    }
    topics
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
