//! The result of a StreamsGroupHeartbeat request.

use protocol::messages::create_topics_request::CreatableTopic;
use protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;

/// A StreamsGroupHeartbeat response, together with the application's internal topics that do not exist yet. The topics
/// are created under the member's principal, because the coordinator has no permissions of its own.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsHeartbeatResult {
    /// The response.
    pub response: StreamsGroupHeartbeatResponse<'static>,
    /// The topics to create.
    pub topics_to_create: Vec<CreatableTopic<'static>>,
}
