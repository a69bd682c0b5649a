//! Heartbeat (KIP-62, KIP-345).

use super::{ask_group, mismatch};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::heartbeat_response::HeartbeatResponse;
use protocol::wire::Refusing;
use types::{ErrorCode, Refusal};

pub(crate) fn handle(coordinators: &Coordinators, caller: &Caller, request: &HeartbeatRequest<'_>) -> Reply {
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
        |groups, cx, effects| groups.heartbeat(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Heartbeat(response)) => response,
            Ok(_) => HeartbeatResponse::refusing(&mismatch()),
            // While the group is loading, treat its members as alive so that they need not rejoin.
            Err(refusal) if refusal.code == ErrorCode::CoordinatorLoadInProgress => HeartbeatResponse::default(),
            Err(refusal) => HeartbeatResponse::refusing(&refusal),
        },
    )
}
