//! A share group (KIP-932): its members read the same partitions together, and the coordinator says which of them each
//! member fetches from. Records are given out by the partitions' leaders.
//!
//! No partition has to be given up before another member gets it, so a member reaches its target with one heartbeat. A
//! partition is in no target before the share coordinator has a state for it: until then a new group reads nothing.
//!
//! [`ShareGroup`] is exactly what its records say. Sessions are beside it, in [`Live`], and begin anew when a shard
//! loads.

mod assignor;
mod configs;
mod describe;
mod heartbeat;
mod leave;
mod live;
mod member;
mod offsets;
mod records;
mod states;
mod step;
mod target;

pub(crate) use configs::Configs;
pub use heartbeat::Heartbeat;
pub(crate) use heartbeat::heartbeat;
pub use live::Live;
pub(crate) use live::{on_loaded, on_timer};
pub use member::Member;
pub use offsets::{Altered, Deleted};
pub use states::{Initialize, Places, States};
pub(crate) use step::Step;

use crate::assignor::TopicPartitions;
use crate::groups::Group;
use crate::record::Record;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, Refusal};

/// The epoch of a member that leaves.
const LEAVE: i32 = -1;
/// The type of share groups, and of their protocol.
pub(crate) const TYPE: &str = "share";
/// The one assignor.
const ASSIGNOR: &str = "simple";

/// A group of the share protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareGroup {
    epoch: i32,
    /// Of the subscribed topics when `epoch` began.
    metadata_hash: i64,
    target_epoch: i32,
    /// When the target was computed, ms; 0 when that does not matter.
    target_timestamp: i64,
    members: BTreeMap<String, Member>,
    targets: BTreeMap<String, TopicPartitions>,
    /// The partitions that the share coordinator has a state for; none when nothing was written of them.
    states: Option<States>,
}

impl Default for ShareGroup {
    /// A group that no record tells of yet. As in Kafka it begins with epoch 1 and an empty target for it.
    fn default() -> Self {
        Self {
            epoch: 1,
            metadata_hash: 0,
            target_epoch: 1,
            target_timestamp: 0,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            states: None,
        }
    }
}

/// Where a group stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No members.
    Empty,
    /// There are members.
    Stable,
}

impl State {
    /// All states.
    pub const ALL: [State; 2] = [State::Empty, State::Stable];

    /// Kafka's name of it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Stable => "Stable",
        }
    }
}

impl ShareGroup {
    /// Its epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Its members by id.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// Where it stands.
    #[must_use]
    pub fn state(&self) -> State {
        if self.is_empty() { State::Empty } else { State::Stable }
    }

    /// Whether it has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether members read `topic`.
    #[must_use]
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.members.values().any(|member| member.topics.contains(topic))
    }

    /// The topics that members read, or that the share coordinator has a state for.
    pub(crate) fn topics(&self) -> BTreeSet<&str> {
        let with_states =
            self.states.iter().flat_map(|states| states.initialized.values()).map(|(name, _)| name.as_str());
        self.subscribed_topics().into_iter().chain(with_states).collect()
    }

    fn subscribed_topics(&self) -> BTreeSet<&str> {
        self.members.values().flat_map(|member| &member.topics).map(String::as_str).collect()
    }

    /// The records that remove the group, in Kafka's order.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        let members = self.members.keys();
        let mut all: Vec<Record> = members.clone().map(|member| records::no_current(id, member)).collect();
        all.extend(members.clone().map(|member| records::no_target(id, member)));
        all.push(records::no_target_epoch(id));
        all.extend(members.map(|member| records::no_member(id, member)));
        all.push(records::no_states(id));
        all.push(records::no_epoch(id));
        all
    }
}

/// The refusal of a request for a share group that is none.
fn not_found(found: Option<&Group>, id: &str) -> Refusal {
    let why = match found {
        Some(_) => format!("Group {id} is not a share group."),
        None => format!("Group {id} not found."),
    };
    Refusal::new(ErrorCode::GroupIdNotFound, why)
}

/// The refusal of a commit or a look at committed offsets, which a share group does not have.
pub(crate) fn no_offsets(id: &str) -> Refusal {
    Refusal::new(ErrorCode::GroupIdNotFound, format!("Group {id} is not a consumer group."))
}

#[cfg(test)]
mod tests;
