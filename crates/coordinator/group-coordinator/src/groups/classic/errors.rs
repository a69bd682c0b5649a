//! Error responses for JoinGroup and SyncGroup.

use crate::groups::Reply;
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::messages::sync_group_response::SyncGroupResponse;
use std::borrow::Cow;
use types::ErrorCode;

/// First JoinGroup version in which a member without an ID is assigned one and must rejoin with it (KIP-394).
pub(crate) const MEMBER_ID_REQUIRED_MIN_VERSION: i16 = 4;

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
