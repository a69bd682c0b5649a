//! JoinGroup (KIP-62, KIP-345, KIP-394, KIP-559, KIP-800, KIP-814).

use super::{ask_group, mismatch};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::wire::Refusing;
use std::borrow::Cow;
use types::{ErrorCode, Refusal};

/// The first version in which the response's protocol name is nullable.
const PROTOCOL_NULLABLE_FROM: i16 = 7;

pub(crate) fn handle(coordinators: &Coordinators, caller: &Caller, request: &JoinGroupRequest<'_>) -> Reply {
    let version = caller.version();
    if request.group_id.is_empty() {
        let refusal = Refusal::new(ErrorCode::InvalidGroupId, "a group has a name");
        let member_id = Cow::Owned(request.member_id.to_string());
        return caller.now(&JoinGroupResponse { member_id, ..refused(&refusal, version) });
    }
    if let Err(refusal) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
        return caller.now(&refused(&refusal, version));
    }
    ask_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.join(cx, request, effects),
        move |outcome| match outcome {
            Ok(group_coordinator::Reply::Join(response)) => fit(response, version),
            Ok(_) => refused(&mismatch(), version),
            Err(refusal) => refused(&refusal, version),
        },
    )
}

fn refused(refusal: &Refusal, version: i16) -> JoinGroupResponse<'static> {
    fit(JoinGroupResponse { protocol_name: None, ..JoinGroupResponse::refusing(refusal) }, version)
}

fn fit(mut response: JoinGroupResponse<'static>, version: i16) -> JoinGroupResponse<'static> {
    if version < PROTOCOL_NULLABLE_FROM {
        response.protocol_name.get_or_insert_default();
    }
    response
}
