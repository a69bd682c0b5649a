//! The group coordinator. [`Groups`] is all groups of one partition of `__consumer_offsets`: an rsm
//! [`Machine`](coordinator_core::Machine) whose records are Kafka's own.
//!
//! Invariants: everything that a record holds changes only by records. Sessions, members that wait and deadlines are
//! beside it, and clients rebuild them after a move of the coordinator. A reply never tells of an offset that is not
//! committed.
//!
//! Pure: it does not know sockets, logs, threads or clocks.

pub mod assignor;
pub mod embedded;
mod fetch;
mod group_id;
mod groups;
pub mod journal;
mod list;
mod membership;
mod reading;
pub mod record;
pub mod settings;
#[cfg(test)]
mod testing;

pub use group_id::GroupId;
pub use groups::classic::ClassicGroup;
pub use groups::consumer::regex::compile_names;
pub use groups::consumer::{ConsumerGroup, Sight};
pub use groups::counts::{Activity, Census};
pub use groups::{Group, Groups, Reply, RequestContext, Timer};
pub use groups::{classic, consumer, offsets, share, streams};
pub use list::Filter;
pub use reading::{ReadTopic, Reading};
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
use types::{ErrorCode, Refusal};

/// The classic protocol's requests.
impl Groups {
    /// Answers a JoinGroup, now or when all members have joined.
    pub fn join(&mut self, cx: RequestContext<'_>, request: &JoinGroupRequest<'_>, effects: &mut Effects<Groups>) {
        classic::join(self, cx, request, effects);
    }

    /// Answers a SyncGroup, now or when the leader has assigned.
    pub fn sync(&mut self, cx: RequestContext<'_>, request: &SyncGroupRequest<'_>, effects: &mut Effects<Groups>) {
        classic::sync(self, cx, request, effects);
    }

    /// Answers a Heartbeat.
    pub fn heartbeat(&mut self, cx: RequestContext<'_>, request: &HeartbeatRequest<'_>, effects: &mut Effects<Groups>) {
        classic::heartbeat(self, cx, request, effects);
    }

    /// Answers a LeaveGroup.
    pub fn leave(&mut self, cx: RequestContext<'_>, request: &LeaveGroupRequest<'_>, effects: &mut Effects<Groups>) {
        classic::leave(self, cx, request, effects);
    }
}

/// The consumer protocol's request (KIP-848).
impl Groups {
    /// Answers a ConsumerGroupHeartbeat.
    ///
    /// # Errors
    /// Through the reply: what the response tells as code and message.
    pub fn consumer_heartbeat(
        &mut self,
        cx: RequestContext<'_>,
        request: &ConsumerGroupHeartbeatRequest<'_>,
        effects: &mut Effects<Groups>,
    ) {
        consumer::heartbeat(self, cx, request, effects);
    }

    /// Leaves topics out of what a group's expressions stand for that the sender of a heartbeat may not know of, as
    /// Kafka does.
    pub fn see_as(&mut self, group: &str, sight: Sight) {
        if let Some(Group::Consumer(_, sessions)) = self.groups.get_mut(group) {
            sessions.see_as(sight);
        }
    }
}

/// The streams protocol's request (KIP-1071).
impl Groups {
    /// Answers a StreamsGroupHeartbeat.
    ///
    /// # Errors
    /// Through the reply: what the response tells as code and message.
    pub fn streams_heartbeat(
        &mut self,
        cx: RequestContext<'_>,
        request: &StreamsGroupHeartbeatRequest<'_>,
        effects: &mut Effects<Groups>,
    ) {
        streams::heartbeat(self, cx, request, effects);
    }
}

/// The share protocol's request (KIP-932).
impl Groups {
    /// Answers a ShareGroupHeartbeat.
    ///
    /// # Errors
    /// Through the reply: what the response tells as code and message.
    pub fn share_heartbeat(
        &mut self,
        cx: RequestContext<'_>,
        request: &ShareGroupHeartbeatRequest<'_>,
        effects: &mut Effects<Groups>,
    ) {
        share::heartbeat(self, cx, request, effects);
    }
}

/// A refusal without more words than the code's own.
pub(crate) fn refuse(code: ErrorCode) -> Refusal {
    Refusal::new(code, code.name())
}
