//! ListGroups (KIP-518, KIP-848): lists all groups that this node coordinates.

use super::await_submitted_reply;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::coordinators::ReplyReceiver;
use coordinator_runtime::{Coordinators, lag};
use group_coordinator::{GroupShardState, ListGroupsFilter};
use network::Reply;
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::list_groups_response::{ListGroupsResponse, ListedGroup};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// Lists the matching groups of every coordinator shard on this node, omitting those that the caller may not describe.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ListGroupsRequest<'_>,
) -> Reply {
    let filter = ListGroupsFilter {
        states: normalize_names(&request.states_filter),
        types: normalize_names(&request.types_filter),
    };

    let mut submitted = Vec::new();
    for shard in coordinators.groups.shard_indexes() {
        let pending = coordinators
            .groups
            .submit(shard, |groups, now, request_id, effects| {
                let cx = caller.group_request_context(now, request_id);
                groups.list(cx, &filter, effects);
            });
        submitted.push(pending);
    }

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();
    let with_lag = lag::is_requested(&request.unknown_tags);

    Reply::Deferred(Box::pin(async move {
        let mut response = merge_shard_replies(submitted).await;

        // As in Kafka, DESCRIBE on the cluster allows a caller to list every group.
        if !caller.is_authorized(Operation::Describe, Resource::CLUSTER) {
            response.groups.retain(|group| {
                caller.is_authorized(Operation::Describe, Resource::group(&group.group_id))
            });
        }

        if with_lag {
            add_lag_samples(&coordinators, &caller, &mut response.groups);
        }

        caller.encode_delayed(&response)
    }))
}

fn normalize_names(names: &[Cow<'_, str>]) -> Vec<String> {
    names
        .iter()
        .map(|name| name.trim().to_ascii_lowercase())
        .collect()
}

/// Waits for the groups of all shards. If a shard fails, the response has the last error and no groups.
async fn merge_shard_replies(
    submitted: Vec<Result<ReplyReceiver<GroupShardState>, ApiError>>,
) -> ListGroupsResponse<'static> {
    let mut response = ListGroupsResponse::default();

    for pending in submitted {
        match await_submitted_reply(pending).await {
            Ok(group_coordinator::Reply::List(groups)) => response.groups.extend(groups),
            Ok(_) => response.error_code = ErrorCode::UnknownServerError.code(),
            // This `__consumer_offsets` partition has moved to another broker, which now lists its groups.
            Err(error) if error.code == ErrorCode::NotCoordinator => {}
            Err(error) => response.error_code = error.code.code(),
        }
    }

    if response.error_code != ErrorCode::None.code() {
        response.groups.clear();
    }

    response
}

/// Adds the latest sample of its consumer lag to each group that has one.
fn add_lag_samples(
    coordinators: &Coordinators,
    caller: &Caller,
    groups: &mut [ListedGroup<'static>],
) {
    let can_describe = |topic: &str| caller.can_describe(topic);

    for group in groups {
        let has_members = !group.group_state.eq_ignore_ascii_case("empty");
        let report =
            lag::encode_latest_sample(coordinators, &can_describe, &group.group_id, has_members);

        if let Some(report) = report {
            group.unknown_tags.push(GROUP_LAG, report);
        }
    }
}
