//! ShareGroupDescribe.

use super::share_protocol;
use crate::api::groups::describe::{DescribeParams, describe};
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use protocol::messages::share_group_describe_response::{
    DescribedGroup, ShareGroupDescribeResponse,
};
use std::sync::Arc;

/// Describes the requested share groups.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ShareGroupDescribeRequest<'_>,
) -> Reply {
    if let Err(error) = share_protocol(&coordinators.context.quorum.borrow_image()) {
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
        |groups, cx, ids, effects| groups.describe_share_groups(cx, ids, with_history, effects),
        |reply| match reply {
            group_coordinator::Reply::ShareDescribe(described) => Some(described),
            _ => None,
        },
        referenced_topic_names,
        |groups| ShareGroupDescribeResponse {
            groups,
            ..ShareGroupDescribeResponse::default()
        },
    )
}

fn referenced_topic_names<'a>(group: &'a DescribedGroup<'static>) -> Vec<&'a str> {
    let assigned = group
        .members
        .iter()
        .flat_map(|member| &member.assignment.topic_partitions);
    assigned.map(|topic| &*topic.topic_name).collect()
}
