//! What a consumer exchanges with its coordinator.

use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::messages::leave_group_request::LeaveGroupRequest;
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::messages::sync_group_response::SyncGroupResponse;
use types::ErrorCode;

/// What a pod does when it is polled.
#[derive(Debug)]
pub enum Action {
    /// It sends a request in the given version. It sends no other until it has a response or is disconnected.
    Send(i16, Box<Request>),
    /// Its process was killed, and no response to its request may be delivered.
    Disconnect,
}

/// A request to the group coordinator.
#[derive(Clone, Debug)]
pub enum Request {
    /// JoinGroup.
    Join(JoinGroupRequest<'static>),
    /// SyncGroup.
    Sync(SyncGroupRequest<'static>),
    /// Heartbeat.
    Heartbeat(HeartbeatRequest<'static>),
    /// LeaveGroup.
    Leave(LeaveGroupRequest<'static>),
    /// ConsumerGroupHeartbeat.
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest<'static>),
}

/// A response from the group coordinator.
#[derive(Debug)]
pub enum Response<'a> {
    /// The JoinGroup response.
    Join(JoinGroupResponse<'a>),
    /// The SyncGroup response.
    Sync(SyncGroupResponse<'a>),
    /// The ConsumerGroupHeartbeat response.
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse<'a>),
    /// A response of which only the error code matters.
    Code(i16),
}

impl Response<'_> {
    pub(crate) fn code(&self) -> ErrorCode {
        let code = match self {
            Response::Join(response) => response.error_code,
            Response::Sync(response) => response.error_code,
            Response::ConsumerHeartbeat(response) => response.error_code,
            Response::Code(code) => *code,
        };
        ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
    }
}
