//! JoinGroup (KIP-62, KIP-345, KIP-394, KIP-559, KIP-800, KIP-814).

use super::{empty_group_id_error, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::wire::FromApiError;
use std::borrow::Cow;
use types::ApiError;

/// The first version in which the response's protocol name is nullable.
const NULLABLE_PROTOCOL_MIN_VERSION: i16 = 7;

/// Passes a request to join a classic group to the group's coordinator shard.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &JoinGroupRequest<'_>,
) -> Reply {
    let version = caller.version();

    if request.group_id.is_empty() {
        return caller.reply_now(&JoinGroupResponse {
            member_id: Cow::Owned(request.member_id.to_string()),
            ..error_response(&empty_group_id_error(), version)
        });
    }
    if let Err(error) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
        return caller.reply_now(&error_response(&error, version));
    }

    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.join(cx, request, effects),
        move |outcome| match outcome {
            Ok(group_coordinator::Reply::Join(response)) => adapt_to_version(response, version),
            Ok(_) => error_response(&unexpected_reply_error(), version),
            Err(error) => error_response(&error, version),
        },
    )
}

fn error_response(error: &ApiError, version: i16) -> JoinGroupResponse<'static> {
    let response = JoinGroupResponse {
        protocol_name: None,
        ..JoinGroupResponse::from_error(error)
    };
    adapt_to_version(response, version)
}

/// Replaces a null protocol name with an empty one in the versions that do not allow null.
fn adapt_to_version(
    mut response: JoinGroupResponse<'static>,
    version: i16,
) -> JoinGroupResponse<'static> {
    if version < NULLABLE_PROTOCOL_MIN_VERSION {
        response.protocol_name.get_or_insert_default();
    }
    response
}
