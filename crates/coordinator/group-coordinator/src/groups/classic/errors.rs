//! Error responses for JoinGroup and SyncGroup.

use crate::groups::Reply;
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::messages::sync_group_response::SyncGroupResponse;
use std::borrow::Cow;
use types::ErrorCode;

/// Builds a JoinGroup error response.
pub(crate) fn join_error(code: ErrorCode, member_id: &str) -> Reply {
    Reply::Join(JoinGroupResponse {
        error_code: code.code(),
        member_id: Cow::Owned(member_id.to_owned()),
        protocol_name: None,
        ..JoinGroupResponse::default()
    })
}

/// Builds a SyncGroup error response.
pub(crate) fn sync_error(code: ErrorCode) -> Reply {
    Reply::Sync(SyncGroupResponse {
        error_code: code.code(),
        ..SyncGroupResponse::default()
    })
}
