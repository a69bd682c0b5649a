//! StreamsGroupDescribe (KIP-1071, KIP-1331).

use super::describe::{Asked, describe};
use super::streams_protocol;
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use group_coordinator::streams::Wanted;
use network::Reply;
use protocol::extension::GROUP_JOURNAL;
use protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use protocol::messages::streams_group_describe_response::{DescribedGroup, StreamsGroupDescribeResponse};
use std::sync::Arc;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &StreamsGroupDescribeRequest<'_>,
) -> Reply {
    if let Err(refusal) = streams_protocol(coordinators) {
        return caller.refuse(request, &refusal);
    }
    let wanted = Wanted {
        topology_description: request.include_topology_description,
        journal: request.unknown_tags.get(GROUP_JOURNAL).is_some(),
    };
    describe(
        coordinators,
        caller,
        &Asked {
            ids: &request.group_ids,
            with_operations: request.include_authorized_operations,
            tags: &request.unknown_tags,
        },
        |groups, cx, ids, effects| groups.describe_streams(cx, ids, wanted, effects),
        |reply| if let group_coordinator::Reply::StreamsDescribe(described) = reply { Some(described) } else { None },
        topics,
        |groups| StreamsGroupDescribeResponse { groups, ..StreamsGroupDescribeResponse::default() },
    )
}

fn topics<'a>(group: &'a DescribedGroup<'static>) -> Vec<&'a str> {
    let parts = group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten());
    let topics = parts.flat_map(|part| {
        let made = part.state_changelog_topics.iter().chain(&part.repartition_source_topics).map(|topic| &topic.name);
        part.source_topics.iter().chain(&part.repartition_sink_topics).chain(made)
    });
    topics.map(AsRef::as_ref).collect()
}
