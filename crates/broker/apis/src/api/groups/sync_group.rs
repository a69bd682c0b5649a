//! SyncGroup (KIP-62, KIP-345, KIP-559).

use super::{ask_group, mismatch};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::messages::sync_group_response::SyncGroupResponse;
use protocol::wire::Refusing;
use types::{ErrorCode, Refusal};

/// The first version in which a member must specify the group's protocol (KIP-559).
const PROTOCOL_REQUIRED_FROM: i16 = 5;

pub(crate) fn handle(coordinators: &Coordinators, caller: &Caller, request: &SyncGroupRequest<'_>) -> Reply {
    let is_vague = request.protocol_type.is_none() || request.protocol_name.is_none();
    if caller.version() >= PROTOCOL_REQUIRED_FROM && is_vague {
        let why = "protocol type and protocol name are required";
        return caller.refuse(request, &Refusal::new(ErrorCode::InconsistentGroupProtocol, why));
    }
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
        |groups, cx, effects| groups.sync(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Sync(response)) => response,
            Ok(_) => SyncGroupResponse::refusing(&mismatch()),
            Err(refusal) => SyncGroupResponse::refusing(&refusal),
        },
    )
}
