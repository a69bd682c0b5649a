//! The responses of the group coordinator.

use super::{share, streams};
use protocol::messages as m;

/// A response from the group coordinator.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The JoinGroup response.
    Join(m::join_group_response::JoinGroupResponse<'static>),
    /// The SyncGroup response.
    Sync(m::sync_group_response::SyncGroupResponse<'static>),
    /// The Heartbeat response.
    Heartbeat(m::heartbeat_response::HeartbeatResponse),
    /// The LeaveGroup response.
    Leave(m::leave_group_response::LeaveGroupResponse<'static>),
    /// The OffsetCommit response.
    OffsetCommit(m::offset_commit_response::OffsetCommitResponse<'static>),
    /// One group of the OffsetFetch response.
    OffsetFetch(m::offset_fetch_response::OffsetFetchResponseGroup<'static>),
    /// The OffsetDelete response.
    OffsetDelete(m::offset_delete_response::OffsetDeleteResponse<'static>),
    /// The part of a ListGroups response that covers the groups in this `__consumer_offsets` partition.
    List(Vec<m::list_groups_response::ListedGroup<'static>>),
    /// The part of a DescribeGroups response that covers the groups in this `__consumer_offsets` partition.
    Describe(Vec<m::describe_groups_response::DescribedGroup<'static>>),
    /// The ConsumerGroupHeartbeat response.
    ConsumerHeartbeat(
        m::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse<'static>,
    ),
    /// The part of a ConsumerGroupDescribe response that covers the groups in this `__consumer_offsets` partition.
    ConsumerDescribe(Vec<m::consumer_group_describe_response::DescribedGroup<'static>>),
    /// The StreamsGroupHeartbeat response.
    StreamsHeartbeat(Box<streams::StreamsHeartbeatResult>),
    /// The part of a StreamsGroupDescribe response that covers the groups in this `__consumer_offsets` partition.
    StreamsDescribe(Vec<m::streams_group_describe_response::DescribedGroup<'static>>),
    /// The ShareGroupHeartbeat response.
    ShareHeartbeat(Box<share::HeartbeatOutcome>),
    /// The part of a ShareGroupDescribe response that covers the groups in this `__consumer_offsets` partition.
    ShareDescribe(Vec<m::share_group_describe_response::DescribedGroup<'static>>),
    /// The partitions for which a share group has state.
    SharePartitions(share::PartitionsByTopicId),
    /// The group coordinator's result for AlterShareGroupOffsets. It is sent to the client once the share coordinator
    /// has accepted the new offsets.
    AlterShareOffsets(share::AlterOffsetsResult),
    /// The group coordinator's intermediate result for DeleteShareGroupOffsets. The share coordinator must delete the
    /// state of the listed topics next.
    ShareDeleted(share::ShareStateDeletion),
    /// The share groups being deleted, each with the partitions whose state the share coordinator must delete.
    DeletingShareGroups(Vec<(String, share::PartitionsByTopicId)>),
    /// The part of a DeleteGroups response that covers the groups in this `__consumer_offsets` partition.
    Delete(Vec<m::delete_groups_response::DeletableGroupResult<'static>>),
    /// An empty response, used for transaction markers and topology description updates.
    Done,
}
