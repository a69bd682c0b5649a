//! StreamsGroupDescribe (KIP-1071, KIP-1331).

use super::check_streams_protocol_enabled;
use super::describe::{DescribeParams, describe};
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

/// Describes the requested streams groups.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &StreamsGroupDescribeRequest<'_>,
) -> Reply {
    if let Err(error) = check_streams_protocol_enabled(coordinators) {
        return caller.reply_error(request, &error);
    }

    let options = DescribeOptions {
        topology_description: request.include_topology_description,
        include_rebalance_history: request.unknown_tags.get(REBALANCE_HISTORY_TAG).is_some(),
    };
    let params = DescribeParams {
        ids: &request.group_ids,
        include_operations: request.include_authorized_operations,
        tags: &request.unknown_tags,
    };

    describe(
        coordinators,
        caller,
        &params,
        |groups, cx, ids, effects| groups.describe_streams(cx, ids, options, effects),
        |reply| match reply {
            group_coordinator::Reply::StreamsDescribe(described) => Some(described),
            _ => None,
        },
        topology_topic_names,
        |groups| StreamsGroupDescribeResponse {
            groups,
            ..StreamsGroupDescribeResponse::default()
        },
    )
}

/// Returns the source topics and the internal topics of the group's topology.
fn topology_topic_names<'a>(group: &'a DescribedGroup<'static>) -> Vec<&'a str> {
    let Some(topology) = &group.topology else {
        return Vec::new();
    };

    let mut names: Vec<&str> = Vec::new();
    for subtopology in topology.subtopologies.iter().flatten() {
        let changelogs = &subtopology.state_changelog_topics;
        let repartition_sources = &subtopology.repartition_source_topics;

        names.extend(subtopology.source_topics.iter().map(|name| &**name));
        names.extend(
            subtopology
                .repartition_sink_topics
                .iter()
                .map(|name| &**name),
        );
        names.extend(changelogs.iter().map(|topic| &*topic.name));
        names.extend(repartition_sources.iter().map(|topic| &*topic.name));
    }

    names
}
