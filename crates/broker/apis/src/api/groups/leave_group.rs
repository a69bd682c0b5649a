//! LeaveGroup (KIP-345, KIP-800).

use super::{ask_group, mismatch};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::leave_group_request::LeaveGroupRequest;
use protocol::messages::leave_group_response::LeaveGroupResponse;
use protocol::wire::Refusing;
use types::{ErrorCode, Refusal};

pub(crate) fn handle(coordinators: &Coordinators, caller: &Caller, request: &LeaveGroupRequest<'_>) -> Reply {
    if request.group_id.is_empty() {
        return caller.refuse(request, &Refusal::new(ErrorCode::InvalidGroupId, "a group has a name"));
    }
    if let Err(refusal) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
        return caller.refuse(request, &refusal);
    }
    ask_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.leave(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Leave(response)) => response,
            Ok(_) => LeaveGroupResponse::refusing(&mismatch()),
            Err(refusal) => LeaveGroupResponse::refusing(&refusal),
        },
    )
}
