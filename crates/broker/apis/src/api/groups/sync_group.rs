//! SyncGroup (KIP-62, KIP-345, KIP-559).

use super::{run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::messages::sync_group_response::SyncGroupResponse;
use protocol::wire::FromApiError;
use types::{ApiError, ErrorCode};

/// The first version in which a member must specify the group's protocol (KIP-559).
const PROTOCOL_REQUIRED_MIN_VERSION: i16 = 5;

pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &SyncGroupRequest<'_>,
) -> Reply {
    let is_vague = request.protocol_type.is_none() || request.protocol_name.is_none();
    if caller.version() >= PROTOCOL_REQUIRED_MIN_VERSION && is_vague {
        let reason = "protocol type and protocol name are required";
        return caller.reply_error(
            request,
            &ApiError::new(ErrorCode::InconsistentGroupProtocol, reason),
        );
    }
    if request.group_id.is_empty() {
        return caller.reply_error(
            request,
            &ApiError::new(ErrorCode::InvalidGroupId, "the group ID must not be empty"),
        );
    }
    if let Err(error) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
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
            Err(error) => SyncGroupResponse::from_error(&error),
        },
    )
}
