//! The description of a group, which has the same form for every group type.

use std::collections::BTreeMap;

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// The member ID.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The member's address in the broker's format, such as `/127.0.0.1`.
    pub client_host: String,
    /// The member epoch. `None` in a classic group.
    pub epoch: Option<i32>,
    /// The assigned partitions by topic. `None` if the assignment cannot be decoded, as for members that are not
    /// consumers.
    pub assignment: Option<BTreeMap<String, Vec<i32>>>,
}

/// A group's state and members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group ID.
    pub id: String,
    /// The group type: `classic`, `consumer`, `streams` or `share`.
    pub group_type: &'static str,
    /// The group state, such as `Stable`.
    pub state: String,
    /// The partition assignor, such as `range` or `uniform`. Empty until one is selected.
    pub assignor: String,
    /// The group epoch. `None` for a classic group.
    pub epoch: Option<i32>,
    /// The node ID of the group coordinator.
    pub coordinator: i32,
    /// The members, sorted by ID.
    pub members: Vec<GroupMember>,
    /// The group's recent rebalances as JSON, oldest first. `None` if the history was not requested or the coordinator
    /// does not keep one.
    pub rebalance_history: Option<String>,
    /// The group's lag as JSON, if requested and the coordinator measures it.
    pub lag: Option<String>,
}

/// Options for requesting extra details in a group description. Only Thalweg brokers provide these details.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DescribeGroupOptions {
    /// Whether to include the rebalance history.
    pub rebalance_history: bool,
    /// If set, the description includes a lag report. The string holds the report's options as JSON, as described in
    /// docs/internals/groups.md. An empty string requests the current lag of each partition.
    pub lag: Option<String>,
}

pub(super) fn sorted_by_id(members: impl Iterator<Item = GroupMember>) -> Vec<GroupMember> {
    let mut members: Vec<GroupMember> = members.collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));
    members
}
