//! ConsumerGroupDescribe (KIP-848, KIP-1099).

use super::check_consumer_protocol_enabled;
use super::describe::{DescribeParams, describe};
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use protocol::messages::consumer_group_describe_response::{
    ConsumerGroupDescribeResponse, DescribedGroup,
};
use std::sync::Arc;

/// Describes the requested groups of the consumer protocol.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ConsumerGroupDescribeRequest<'_>,
) -> Reply {
    if let Err(error) = check_consumer_protocol_enabled(coordinators) {
        return caller.reply_error(request, &error);
    }

    let with_history = request.unknown_tags.get(REBALANCE_HISTORY_TAG).is_some();
    let params = DescribeParams {
        ids: &request.group_ids,
        include_operations: request.include_authorized_operations,
        tags: &request.unknown_tags,
    };

    describe(
        coordinators,
        caller,
        &params,
        |groups, cx, ids, effects| groups.describe_consumer_groups(cx, ids, with_history, effects),
        |reply| match reply {
            group_coordinator::Reply::ConsumerDescribe(described) => Some(described),
            _ => None,
        },
        referenced_topic_names,
        |groups| ConsumerGroupDescribeResponse {
            groups,
            ..ConsumerGroupDescribeResponse::default()
        },
    )
}

/// Returns the topics that the group's members subscribe to or are assigned.
fn referenced_topic_names<'a>(group: &'a DescribedGroup<'static>) -> Vec<&'a str> {
    let mut names: Vec<&str> = Vec::new();

    for member in &group.members {
        names.extend(member.subscribed_topic_names.iter().map(|name| &**name));

        for assignment in [&member.assignment, &member.target_assignment] {
            let assigned = assignment.topic_partitions.iter();
            names.extend(assigned.map(|topic| &*topic.topic_name));
        }
    }

    names
}
