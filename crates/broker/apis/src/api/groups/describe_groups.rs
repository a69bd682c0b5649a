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

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &DescribeGroupsRequest<'_>,
) -> Reply {
    let with_history = request.unknown_tags.get(REBALANCE_HISTORY_TAG).is_some();
    let with_operations = request.include_authorized_operations;
    // The empty string is a valid group ID here: offsets can be committed for it.
    let (allowed, denied) = split_by_authorization(
        caller,
        Operation::Describe,
        request.groups.iter().map(AsRef::as_ref),
    );
    let mut groups: Vec<DescribedGroup<'static>> = denied
        .into_iter()
        .map(|(id, code)| error_result(id, code))
        .collect();
    let described = run_on_shards(
        coordinators,
        caller,
        allowed.into_iter(),
        |groups, cx, ids, effects| groups.describe(cx, ids, with_history, effects),
        |reply| {
            if let group_coordinator::Reply::Describe(described) = reply {
                Some(described)
            } else {
                None
            }
        },
        error_result,
    );
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    let lag = request.unknown_tags.get(GROUP_LAG).map(<[u8]>::to_vec);
    Reply::Deferred(Box::pin(async move {
        groups.extend(described.await);
        if with_operations {
            let found = groups.iter_mut().filter(|group| group.error_code == 0);
            found.for_each(|group| {
                group.authorized_operations =
                    caller.authorized_operations(Resource::group(&group.group_id))
            });
        }
        // For a group that does not exist or is not a classic group, older response versions report the state Dead
        // instead of an error.
        let found = groups
            .iter_mut()
            .filter(|group| group.error_code == 0 && group.group_state != "Dead");
        for (group, options) in found.zip(std::iter::repeat(lag.as_deref())) {
            let Some(options) = options else { break };
            if let Some(report) = lag::encode_current_lag(
                &coordinators,
                &|topic| caller.can_describe(topic),
                &group.group_id,
                options,
            )
            .await
            {
                group.unknown_tags.push(GROUP_LAG, report);
            }
        }
        caller.encode_delayed(&DescribeGroupsResponse {
            groups,
            ..DescribeGroupsResponse::default()
        })
    }))
}

fn error_result(id: &str, code: ErrorCode) -> DescribedGroup<'static> {
    DescribedGroup {
        group_id: Cow::Owned(id.to_owned()),
        error_code: code.code(),
        ..DescribedGroup::default()
    }
}
