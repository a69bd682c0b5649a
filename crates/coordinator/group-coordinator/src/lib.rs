//! The group coordinator. [`GroupShardState`] holds all groups of one `__consumer_offsets` partition. It is a
//! replicated [`StateMachine`](coordinator_core::StateMachine) that uses Kafka's record formats.
//!
//! Invariants:
//!
//! - Persisted state changes only through records.
//! - Sessions, waiting members and deadlines are kept in memory. Clients rebuild them after the coordinator moves.
//! - A response never includes an offset whose record is not yet committed in the log.
//!
//! This crate does no I/O and uses no threads or clocks.

pub mod assignor;
mod errors;
mod fetch;
mod group_configs;
mod group_id;
mod groups;
mod lag_view;
mod list;
mod membership;
pub mod rebalance_history;
pub mod record;
pub mod settings;
#[cfg(test)]
mod testing;
mod text;

pub use group_id::GroupId;
pub use groups::classic::ClassicGroup;
pub use groups::consumer::regex::{Re2SyntaxError, RegexError, compile_anchored};
pub use groups::consumer::{ConsumerGroup, TopicAuthorizer};
pub use groups::stats::GroupCounts;
pub use groups::{EventCounters, Group, GroupShardState, Reply, RequestContext, Timer};
pub use groups::{classic, consumer, offsets, share, streams};
pub use lag_view::{ConsumedTopic, GroupLagView};
pub use list::ListGroupsFilter;
pub use record::Record;
pub use settings::Settings;

use coordinator_core::Effects;
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::leave_group_request::LeaveGroupRequest;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::sync_group_request::SyncGroupRequest;

/// Requests of the classic protocol.
impl GroupShardState {
    /// Handles a JoinGroup request. The response is sent immediately or when the join phase completes.
    pub fn join(
        &mut self,
        cx: RequestContext<'_>,
        request: &JoinGroupRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        classic::join(self, cx, request, effects);
    }

    /// Handles a SyncGroup request. The response is sent immediately or when the leader's assignment arrives.
    pub fn sync(
        &mut self,
        cx: RequestContext<'_>,
        request: &SyncGroupRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        classic::sync(self, cx, request, effects);
    }

    /// Handles a Heartbeat request.
    pub fn heartbeat(
        &mut self,
        cx: RequestContext<'_>,
        request: &HeartbeatRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        classic::heartbeat(self, cx, request, effects);
    }

    /// Handles a LeaveGroup request.
    pub fn leave(
        &mut self,
        cx: RequestContext<'_>,
        request: &LeaveGroupRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        classic::leave(self, cx, request, effects);
    }
}

/// Requests of the consumer protocol (KIP-848).
impl GroupShardState {
    /// Handles a ConsumerGroupHeartbeat request.
    ///
    /// # Errors
    ///
    /// A rejected heartbeat is reported through the response's error code and message.
    pub fn consumer_heartbeat(
        &mut self,
        cx: RequestContext<'_>,
        request: &ConsumerGroupHeartbeatRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        consumer::heartbeat(self, cx, request, effects);
    }

    /// Restricts the topics that the group's regex subscriptions can match. As in Kafka, a topic matches only if the
    /// client that sent the heartbeat is authorized to describe it.
    pub fn set_topic_filter(&mut self, group: &str, filter: TopicAuthorizer) {
        if let Some(Group::Consumer(_, runtime)) = self.groups.get_mut(group) {
            runtime.set_topic_filter(filter);
        }
    }
}

/// Requests of the streams protocol (KIP-1071).
impl GroupShardState {
    /// Handles a StreamsGroupHeartbeat request.
    ///
    /// # Errors
    ///
    /// A rejected heartbeat is reported through the response's error code and message.
    pub fn streams_heartbeat(
        &mut self,
        cx: RequestContext<'_>,
        request: &StreamsGroupHeartbeatRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        streams::heartbeat(self, cx, request, effects);
    }
}

/// Requests of the share protocol (KIP-932).
impl GroupShardState {
    /// Handles a ShareGroupHeartbeat request.
    ///
    /// # Errors
    ///
    /// A rejected heartbeat is reported through the response's error code and message.
    pub fn share_heartbeat(
        &mut self,
        cx: RequestContext<'_>,
        request: &ShareGroupHeartbeatRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        share::heartbeat(self, cx, request, effects);
    }
}
