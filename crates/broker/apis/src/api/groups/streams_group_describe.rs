//! StreamsGroupDescribe (KIP-1071, KIP-1331).

use super::describe::{DescribeParams, describe};
use super::streams_protocol;
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use group_coordinator::streams::DescribeOptions;
use network::Reply;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use protocol::messages::streams_group_describe_response::{
    DescribedGroup, StreamsGroupDescribeResponse,
};
use std::sync::Arc;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &StreamsGroupDescribeRequest<'_>,
) -> Reply {
    if let Err(error) = streams_protocol(coordinators) {
        return caller.reply_error(request, &error);
    }
    let options = DescribeOptions {
        topology_description: request.include_topology_description,
        include_rebalance_history: request.unknown_tags.get(REBALANCE_HISTORY_TAG).is_some(),
    };
    describe(
        coordinators,
        caller,
        &DescribeParams {
            ids: &request.group_ids,
            include_operations: request.include_authorized_operations,
            tags: &request.unknown_tags,
        },
        |groups, cx, ids, effects| groups.describe_streams(cx, ids, options, effects),
        |reply| {
            if let group_coordinator::Reply::StreamsDescribe(described) = reply {
                Some(described)
            } else {
                None
            }
        },
        topology_topic_names,
        |groups| StreamsGroupDescribeResponse {
            groups,
            ..StreamsGroupDescribeResponse::default()
        },
    )
}

fn topology_topic_names<'a>(group: &'a DescribedGroup<'static>) -> Vec<&'a str> {
    let parts = group
        .topology
        .iter()
        .flat_map(|topology| topology.subtopologies.iter().flatten());
    let topics = parts.flat_map(|part| {
        let internal_topics = part
            .state_changelog_topics
            .iter()
            .chain(&part.repartition_source_topics)
            .map(|topic| &topic.name);
        part.source_topics
            .iter()
            .chain(&part.repartition_sink_topics)
            .chain(internal_topics)
    });
    topics.map(AsRef::as_ref).collect()
}
