//! LeaveGroup (KIP-345, KIP-800).

use super::{check_group_access, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::Operation;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::leave_group_request::LeaveGroupRequest;
use protocol::messages::leave_group_response::LeaveGroupResponse;
use protocol::wire::FromApiError;

/// Passes a request to leave a classic group to the group's coordinator shard.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &LeaveGroupRequest<'_>,
) -> Reply {
    if let Err(error) = check_group_access(caller, Operation::Read, &request.group_id) {
        return caller.reply_error(request, &error);
    }

    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.leave(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Leave(response)) => response,
            Ok(_) => LeaveGroupResponse::from_error(&unexpected_reply_error()),
            Err(error) => LeaveGroupResponse::from_error(&error),
        },
    )
}
