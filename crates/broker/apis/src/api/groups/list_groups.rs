//! ListGroups (KIP-518, KIP-848): lists all groups that this node coordinates.

use super::await_submitted_reply;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::{Coordinators, lag};
use group_coordinator::ListGroupsFilter;
use network::Reply;
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::list_groups_response::ListGroupsResponse;
use std::sync::Arc;
use types::ErrorCode;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ListGroupsRequest<'_>,
) -> Reply {
    let lower = |names: &[std::borrow::Cow<'_, str>]| {
        names
            .iter()
            .map(|name| name.trim().to_ascii_lowercase())
            .collect::<Vec<_>>()
    };
    let filter = ListGroupsFilter {
        states: lower(&request.states_filter),
        types: lower(&request.types_filter),
    };
    let replies: Vec<_> = coordinators
        .groups
        .shard_indexes()
        .into_iter()
        .map(|index| {
            coordinators
                .groups
                .submit(index, |groups, now, ticket, effects| {
                    groups.list(caller.group_request_context(now, ticket), &filter, effects);
                })
        })
        .collect();
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    let with_lag = lag::is_requested(&request.unknown_tags);
    Reply::Deferred(Box::pin(async move {
        let mut response = ListGroupsResponse::default();
        for reply in replies {
            match await_submitted_reply(reply).await {
                Ok(group_coordinator::Reply::List(groups)) => response.groups.extend(groups),
                Ok(_) => response.error_code = ErrorCode::UnknownServerError.code(),
                // This `__consumer_offsets` partition has moved to another broker, which now lists its groups.
                Err(error) if error.code == ErrorCode::NotCoordinator => {}
                Err(error) => response.error_code = error.code.code(),
            }
        }
        if response.error_code != 0 {
            response.groups.clear();
        }
        if !caller.is_authorized(Operation::Describe, Resource::CLUSTER) {
            response.groups.retain(|group| {
                caller.is_authorized(Operation::Describe, Resource::group(&group.group_id))
            });
        }
        let may_know = |topic: &str| caller.can_describe(topic);
        for group in response.groups.iter_mut().filter(|_| with_lag) {
            let has_members = !group.group_state.eq_ignore_ascii_case("empty");
            if let Some(report) =
                lag::encode_latest_sample(&coordinators, &may_know, &group.group_id, has_members)
            {
                group.unknown_tags.push(GROUP_LAG, report);
            }
        }
        caller.encode_delayed(&response)
    }))
}
