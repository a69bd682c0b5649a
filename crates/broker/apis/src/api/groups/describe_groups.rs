//! DescribeGroups (KIP-345, KIP-430, KIP-1043) of classic groups.

use super::{run_on_shards, split_by_authorization};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::{Coordinators, lag};
use network::Reply;
use protocol::custom_tagged_fields::{GROUP_LAG, REBALANCE_HISTORY_TAG};
use protocol::messages::describe_groups_request::DescribeGroupsRequest;
use protocol::messages::describe_groups_response::{DescribeGroupsResponse, DescribedGroup};
use std::borrow::Cow;
use std::sync::Arc;
use types::ErrorCode;

/// Describes the requested groups, with their authorized operations and consumer lag if the request asks for them.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &DescribeGroupsRequest<'_>,
) -> Reply {
    let with_history = request.unknown_tags.get(REBALANCE_HISTORY_TAG).is_some();
    let with_operations = request.include_authorized_operations;
    let lag_options = request.unknown_tags.get(GROUP_LAG).map(<[u8]>::to_vec);

    // The empty string is a valid group ID here: offsets can be committed for it.
    let ids = request.groups.iter().map(AsRef::as_ref);
    let (allowed, denied) = split_by_authorization(caller, Operation::Describe, ids);
    let mut groups: Vec<DescribedGroup<'static>> = denied
        .into_iter()
        .map(|(id, code)| error_result(id, code))
        .collect();

    let described = run_on_shards(
        coordinators,
        caller,
        allowed.into_iter(),
        |groups, cx, ids, effects| groups.describe(cx, ids, with_history, effects),
        |reply| match reply {
            group_coordinator::Reply::Describe(described) => Some(described),
            _ => None,
        },
        error_result,
    );

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        groups.extend(described.await);

        if with_operations {
            add_authorized_operations(&caller, &mut groups);
        }
        if let Some(options) = lag_options {
            add_lag_reports(&coordinators, &caller, &options, &mut groups).await;
        }

        caller.encode_delayed(&DescribeGroupsResponse {
            groups,
            ..DescribeGroupsResponse::default()
        })
    }))
}

/// Sets the caller's authorized operations in each entry that is not an error.
fn add_authorized_operations(caller: &Caller, groups: &mut [DescribedGroup<'static>]) {
    for group in groups {
        if group.error_code == ErrorCode::None.code() {
            group.authorized_operations =
                caller.authorized_operations(Resource::group(&group.group_id));
        }
    }
}

/// Adds the current consumer lag to the entry of each group that exists.
async fn add_lag_reports(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    options: &[u8],
    groups: &mut [DescribedGroup<'static>],
) {
    let can_describe = |topic: &str| caller.can_describe(topic);

    for group in groups {
        // For a group that does not exist or is not a classic group, older response versions report the state Dead
        // instead of an error.
        let exists = group.error_code == ErrorCode::None.code() && group.group_state != "Dead";
        if !exists {
            continue;
        }

        let report =
            lag::encode_current_lag(coordinators, &can_describe, &group.group_id, options).await;
        if let Some(report) = report {
            group.unknown_tags.push(GROUP_LAG, report);
        }
    }
}

fn error_result(id: &str, code: ErrorCode) -> DescribedGroup<'static> {
    DescribedGroup {
        group_id: Cow::Owned(id.to_owned()),
        error_code: code.code(),
        ..DescribedGroup::default()
    }
}
