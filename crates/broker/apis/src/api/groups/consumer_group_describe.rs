//! ConsumerGroupDescribe (KIP-848, KIP-1099).

use super::consumer_protocol;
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

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ConsumerGroupDescribeRequest<'_>,
) -> Reply {
    if let Err(error) = consumer_protocol(coordinators) {
        return caller.reply_error(request, &error);
    }
    let with_history = request.unknown_tags.get(REBALANCE_HISTORY_TAG).is_some();
    describe(
        coordinators,
        caller,
        &DescribeParams {
            ids: &request.group_ids,
            include_operations: request.include_authorized_operations,
            tags: &request.unknown_tags,
        },
        |groups, cx, ids, effects| groups.describe_consumer_groups(cx, ids, with_history, effects),
        |reply| {
            if let group_coordinator::Reply::ConsumerDescribe(described) = reply {
                Some(described)
            } else {
                None
            }
        },
        referenced_topic_names,
        |groups| ConsumerGroupDescribeResponse {
            groups,
            ..ConsumerGroupDescribeResponse::default()
        },
    )
}

fn referenced_topic_names<'a>(group: &'a DescribedGroup<'static>) -> Vec<&'a str> {
    let members = || group.members.iter();
    let assigned = members().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let assigned = assigned
        .flat_map(|assignment| &assignment.topic_partitions)
        .map(|topic| &*topic.topic_name);
    members()
        .flat_map(|member| &member.subscribed_topic_names)
        .map(AsRef::as_ref)
        .chain(assigned)
        .collect()
}
