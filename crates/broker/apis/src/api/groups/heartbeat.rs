//! Heartbeat (KIP-62, KIP-345).

use super::{check_group_access, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::Operation;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::heartbeat_response::HeartbeatResponse;
use protocol::wire::FromApiError;
use types::ErrorCode;

/// Passes the heartbeat of a classic group's member to the group's coordinator shard.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &HeartbeatRequest<'_>,
) -> Reply {
    if let Err(error) = check_group_access(caller, Operation::Read, &request.group_id) {
        return caller.reply_error(request, &error);
    }

    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.heartbeat(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Heartbeat(response)) => response,
            Ok(_) => HeartbeatResponse::from_error(&unexpected_reply_error()),
            // While the coordinator is loading the group, respond with success so that the members do not have to
            // rejoin.
            Err(error) if error.code == ErrorCode::CoordinatorLoadInProgress => {
                HeartbeatResponse::default()
            }
            Err(error) => HeartbeatResponse::from_error(&error),
        },
    )
}
