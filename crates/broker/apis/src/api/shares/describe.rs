//! ShareGroupDescribe.

use super::share_protocol;
use crate::api::groups::describe::{Asked, describe};
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::extension::GROUP_JOURNAL;
use protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use protocol::messages::share_group_describe_response::{DescribedGroup, ShareGroupDescribeResponse};
use std::sync::Arc;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ShareGroupDescribeRequest<'_>,
) -> Reply {
    if let Err(refusal) = share_protocol(&coordinators.context.quorum.borrowed_image()) {
        return caller.refuse(request, &refusal);
    }
    let with_journal = request.unknown_tags.get(GROUP_JOURNAL).is_some();
    describe(
        coordinators,
        caller,
        &Asked {
            ids: &request.group_ids,
            with_operations: request.include_authorized_operations,
            tags: &request.unknown_tags,
        },
        |groups, cx, ids, effects| groups.describe_shares(cx, ids, with_journal, effects),
        |reply| if let group_coordinator::Reply::ShareDescribe(described) = reply { Some(described) } else { None },
        topics,
        |groups| ShareGroupDescribeResponse { groups, ..ShareGroupDescribeResponse::default() },
    )
}

fn topics<'a>(group: &'a DescribedGroup<'static>) -> Vec<&'a str> {
    let assigned = group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
    assigned.map(|topic| &*topic.topic_name).collect()
}
