//! A group of any type, together with its in-memory state.

use super::{classic, share, streams};
use crate::groups::classic::ClassicGroup;
use crate::groups::consumer::{ConsumerGroup, ConsumerRuntimeState};
use crate::groups::share::ShareGroup;
use crate::groups::streams::{StreamsGroup, StreamsRuntimeState};

/// A group of any type.
#[derive(Debug)]
pub enum Group {
    /// A classic group, whose members compute the assignment themselves.
    Classic(ClassicGroup),
    /// A consumer group, whose assignment the coordinator computes (KIP-848).
    Consumer(ConsumerGroup, ConsumerRuntimeState),
    /// A streams group, whose members are assigned tasks of an application's topology (KIP-1071).
    Streams(StreamsGroup, StreamsRuntimeState),
    /// A share group, whose members consume the same partitions cooperatively (KIP-932).
    Share(ShareGroup, share::ShareRuntimeState),
}

impl Group {
    /// Returns the number of members.
    #[must_use]
    pub fn member_count(&self) -> usize {
        match self {
            Group::Classic(group) => group.members().len(),
            Group::Consumer(group, _) => group.members().len(),
            Group::Streams(group, _) => group.members().len(),
            Group::Share(group, _) => group.members().len(),
        }
    }

    /// Returns Kafka's name for the group type, such as `classic`.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Group::Classic(_) => "classic",
            Group::Consumer(..) => "consumer",
            Group::Streams(..) => streams::GROUP_TYPE,
            Group::Share(..) => share::GROUP_TYPE,
        }
    }

    /// Returns Kafka's name for the group's state, such as `Stable`.
    pub(crate) fn state_name(&self) -> &'static str {
        match self {
            Group::Classic(group) => group.state().name(),
            Group::Consumer(group, _) => group.state().name(),
            Group::Streams(group, _) => group.state().name(),
            Group::Share(group, _) => group.state().name(),
        }
    }

    /// Returns the protocol type, which is empty for a group that only holds offsets.
    pub(crate) fn protocol_type(&self) -> &str {
        match self {
            Group::Classic(group) => group.protocol_type().unwrap_or_default(),
            Group::Consumer(..) => classic::CONSUMER_PROTOCOL_TYPE,
            Group::Streams(..) => streams::GROUP_TYPE,
            Group::Share(..) => share::GROUP_TYPE,
        }
    }
}
