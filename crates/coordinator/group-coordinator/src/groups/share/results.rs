//! The results of share group requests that need a follow-up request to the share coordinator.

use super::{InitializeStateRequest, PartitionsByTopicId};
use protocol::messages::alter_share_group_offsets_response::AlterShareGroupOffsetsResponseTopic;
use protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use types::ApiError;

/// A ShareGroupHeartbeat response, together with the partition states that the share coordinator must initialize. The
/// response is sent without waiting for the initialization.
#[derive(Clone, Debug, PartialEq)]
pub struct HeartbeatOutcome {
    /// The response.
    pub response: ShareGroupHeartbeatResponse<'static>,
    /// The partition states to initialize.
    pub initialize: Option<InitializeStateRequest>,
}

/// An AlterShareGroupOffsets response, together with the partition states that the share coordinator must reinitialize
/// before the response is sent.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterOffsetsResult {
    /// The per-partition results to return to the client, provided that the share coordinator succeeds in
    /// reinitializing the partitions' state.
    pub topics: Vec<AlterShareGroupOffsetsResponseTopic<'static>>,
    /// The states to initialize.
    pub initialize: InitializeStateRequest,
}

/// The topics whose state the share coordinator must delete for a group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShareStateDeletion {
    /// The topics to delete, with all partitions that have state.
    pub topics: PartitionsByTopicId,
    /// Requested topics that cannot be deleted because they do not exist or the group has no state for them, each with
    /// the error to return.
    pub unknown: Vec<(String, ApiError)>,
}
