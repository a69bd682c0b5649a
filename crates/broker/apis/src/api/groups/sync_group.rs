//! SyncGroup (KIP-62, KIP-345, KIP-559).

use super::{check_group_access, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::Operation;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::messages::sync_group_response::SyncGroupResponse;
use protocol::wire::FromApiError;
use types::{ApiError, ErrorCode};

/// The first version in which a member must specify the group's protocol (KIP-559).
const PROTOCOL_REQUIRED_MIN_VERSION: i16 = 5;

/// Passes the SyncGroup request of a classic group's member to the group's coordinator shard.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &SyncGroupRequest<'_>,
) -> Reply {
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if caller.version() >= PROTOCOL_REQUIRED_MIN_VERSION && !names_protocol {
        let reason = "protocol type and protocol name are required";
        let error = ApiError::new(ErrorCode::InconsistentGroupProtocol, reason);
        return caller.reply_error(request, &error);
    }

    if let Err(error) = check_group_access(caller, Operation::Read, &request.group_id) {
        return caller.reply_error(request, &error);
    }

    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.sync(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Sync(response)) => response,
            Ok(_) => SyncGroupResponse::from_error(&unexpected_reply_error()),
            // Java's consumer throws this error from `poll` if it gets it for a SyncGroup request. It does retry the
            // JoinGroup request that REBALANCE_IN_PROGRESS makes it send.
            Err(error) if error.code == ErrorCode::CoordinatorLoadInProgress => SyncGroupResponse {
                error_code: ErrorCode::RebalanceInProgress.code(),
                ..SyncGroupResponse::default()
            },
            Err(error) => SyncGroupResponse::from_error(&error),
        },
    )
}
