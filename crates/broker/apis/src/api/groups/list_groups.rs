//! ListGroups (KIP-518, KIP-848): the groups of every shard of this node.

use super::settled;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::{Coordinators, lag};
use group_coordinator::Filter;
use network::Reply;
use protocol::extension::GROUP_LAG;
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::list_groups_response::ListGroupsResponse;
use std::sync::Arc;
use types::ErrorCode;

pub(crate) fn handle(coordinators: &Arc<Coordinators>, caller: &Caller, request: &ListGroupsRequest<'_>) -> Reply {
    let lower = |names: &[std::borrow::Cow<'_, str>]| {
        names.iter().map(|name| name.trim().to_ascii_lowercase()).collect::<Vec<_>>()
    };
    let filter = Filter { states: lower(&request.states_filter), types: lower(&request.types_filter) };
    let answers: Vec<_> = coordinators
        .groups
        .indexes()
        .into_iter()
        .map(|index| {
            coordinators.groups.ask(index, |groups, now, ticket, effects| {
                groups.list(caller.in_group(now, ticket), &filter, effects);
            })
        })
        .collect();
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    let with_lag = lag::is_wanted(&request.unknown_tags);
    Reply::Later(Box::pin(async move {
        let mut response = ListGroupsResponse::default();
        for answer in answers {
            match settled(answer).await {
                Ok(group_coordinator::Reply::List(groups)) => response.groups.extend(groups),
                Ok(_) => response.error_code = ErrorCode::UnknownServerError.code(),
                // A shard that has moved is listed by its new coordinator.
                Err(refusal) if refusal.code == ErrorCode::NotCoordinator => {}
                Err(refusal) => response.error_code = refusal.code.code(),
            }
        }
        if response.error_code != 0 {
            response.groups.clear();
        }
        if !caller.may(Operation::Describe, Resource::CLUSTER) {
            response.groups.retain(|group| caller.may(Operation::Describe, Resource::group(&group.group_id)));
        }
        for group in response.groups.iter_mut().filter(|_| with_lag) {
            if let Some(report) = lag::listed(&coordinators, &|topic| caller.may_describe(topic), &group.group_id) {
                group.unknown_tags.push(GROUP_LAG, report);
            }
        }
        caller.later(&response)
    }))
}
