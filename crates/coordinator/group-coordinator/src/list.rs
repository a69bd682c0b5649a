//! Handles ListGroups, DescribeGroups and DeleteGroups for the groups of one `__consumer_offsets` partition.

use crate::ClassicGroup;
use crate::errors::error_from_code;
use crate::groups::classic::State;
use crate::groups::offsets::Offsets;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use coordinator_core::Effects;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::delete_groups_response::DeletableGroupResult;
use protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use protocol::messages::list_groups_response::ListedGroup;
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// First DescribeGroups version that returns GROUP_ID_NOT_FOUND for a missing group. Earlier versions only report the
/// state `Dead`.
const DESCRIBE_NOT_FOUND_MIN_VERSION: i16 = 6;

/// The ListGroups filter. Names are lowercase, and an empty list matches all groups.
#[derive(Clone, Debug, Default)]
pub struct ListGroupsFilter {
    /// States, such as `stable`.
    pub states: Vec<String>,
    /// Types, such as `classic`.
    pub types: Vec<String>,
}

impl ListGroupsFilter {
    fn matches(&self, group: &Group) -> bool {
        is_allowed(&self.states, group.state_name()) && is_allowed(&self.types, group.type_name())
    }
}

/// Returns whether `name` is in a lowercase filter list. An empty list allows every name.
fn is_allowed(allowed: &[String], name: &str) -> bool {
    allowed.is_empty() || allowed.contains(&name.to_ascii_lowercase())
}

impl GroupShardState {
    /// Handles a ListGroups request for the groups of this `__consumer_offsets` partition.
    pub fn list(
        &mut self,
        cx: RequestContext<'_>,
        filter: &ListGroupsFilter,
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut listed = Vec::new();
        for (id, group) in &self.groups {
            if !filter.matches(group) {
                continue;
            }

            listed.push(ListedGroup {
                group_id: Cow::Owned(id.to_string()),
                protocol_type: Cow::Owned(group.protocol_type().to_owned()),
                group_state: Cow::Borrowed(group.state_name()),
                group_type: Cow::Borrowed(group.type_name()),
                ..ListedGroup::default()
            });
        }

        effects.reply(cx.request_id, Ok(Reply::List(listed)));
    }

    /// Handles a DescribeGroups request for the groups of this `__consumer_offsets` partition. `with_history` adds each
    /// group's recent rebalances in a Thalweg-specific tagged field. A group listed more than once is described only
    /// once, to bound the response size.
    pub fn describe(
        &mut self,
        cx: RequestContext<'_>,
        ids: &[&str],
        with_history: bool,
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut described_groups = Vec::new();
        for id in self.ids_to_describe(ids) {
            let described = match self.groups.get(id) {
                Some(Group::Classic(group)) => {
                    let mut described = describe_classic(id, group);
                    if with_history {
                        described.unknown_tags = UnknownTags::single(
                            REBALANCE_HISTORY_TAG,
                            self.rebalance_history.rebalances_json(id),
                        );
                    }
                    described
                }
                Some(Group::Consumer(..) | Group::Streams(..) | Group::Share(..)) => describe_dead(
                    id,
                    cx.version,
                    format!("Group {id} is not a classic group."),
                ),
                None => describe_dead(id, cx.version, format!("Group {id} not found.")),
            };
            described_groups.push(described);
        }

        effects.reply(cx.request_id, Ok(Reply::Describe(described_groups)));
    }

    /// Handles a DeleteGroups request for the groups of this `__consumer_offsets` partition.
    pub fn delete(
        &mut self,
        cx: RequestContext<'_>,
        ids: &[&str],
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut results = Vec::with_capacity(ids.len());
        for &id in ids {
            let code = match self.try_delete_group(id, effects) {
                Ok(()) => ErrorCode::None,
                Err(error) => error.code,
            };
            effects.allow_batch_split();

            results.push(DeletableGroupResult {
                group_id: Cow::Owned(id.to_owned()),
                error_code: code.code(),
                ..DeletableGroupResult::default()
            });
        }

        effects.reply(cx.request_id, Ok(Reply::Delete(results)));
    }

    /// Deletes an empty group and its committed offsets.
    fn try_delete_group(
        &mut self,
        id: &str,
        effects: &mut Effects<GroupShardState>,
    ) -> Result<(), ApiError> {
        let Some(group) = self.groups.get(id) else {
            return Err(error_from_code(ErrorCode::GroupIdNotFound));
        };

        let tombstones = match group {
            Group::Classic(group) => {
                group.check_delete()?;
                vec![ClassicGroup::tombstone(id)]
            }
            Group::Consumer(group, _) if group.is_empty() => group.tombstones(id),
            Group::Streams(group, _) if group.is_empty() => group.tombstones(id),
            Group::Share(group, _) if group.is_empty() => group.tombstones(id),
            Group::Consumer(..) | Group::Streams(..) | Group::Share(..) => {
                return Err(error_from_code(ErrorCode::NonEmptyGroup));
            }
        };

        // The share coordinator stores the offsets of a share group.
        if !matches!(group, Group::Share(..)) {
            self.counters.offset_deletions += delete_offsets(&self.offsets, id, effects);
        }
        for record in tombstones {
            effects.append(record);
        }

        Ok(())
    }
}

/// Deletes all offsets of a group and returns their number.
fn delete_offsets(offsets: &Offsets, id: &str, effects: &mut Effects<GroupShardState>) -> u64 {
    let records = offsets.group_tombstones(id);
    let count = records.len() as u64;
    for record in records {
        effects.append(record);
    }

    count
}

/// Describes an ID that names no classic group. Newer versions also get an error with `reason`.
fn describe_dead(id: &str, version: i16, reason: String) -> DescribedGroup<'static> {
    let mut described = DescribedGroup {
        group_id: Cow::Owned(id.to_owned()),
        group_state: Cow::Borrowed("Dead"),
        ..DescribedGroup::default()
    };

    if version >= DESCRIBE_NOT_FOUND_MIN_VERSION {
        described.error_code = ErrorCode::GroupIdNotFound.code();
        described.error_message = Some(Cow::Owned(reason));
    }

    described
}

fn describe_classic(id: &str, group: &ClassicGroup) -> DescribedGroup<'static> {
    // Member metadata and assignments are only meaningful while the group is stable.
    let is_stable = group.state() == State::Stable;
    let protocol = if is_stable {
        group.protocol().unwrap_or_default()
    } else {
        ""
    };

    let mut members = Vec::new();
    for (member_id, member) in group.members() {
        let mut described = DescribedGroupMember {
            member_id: Cow::Owned(member_id.clone()),
            group_instance_id: member.instance_id.clone().map(Cow::Owned),
            client_id: Cow::Owned(member.client_id.clone()),
            client_host: Cow::Owned(member.client_host.clone()),
            ..DescribedGroupMember::default()
        };
        if is_stable {
            described.member_metadata = Cow::Owned(member.metadata(protocol).to_vec());
            described.member_assignment = Cow::Owned(member.assignment.clone());
        }
        members.push(described);
    }

    DescribedGroup {
        group_id: Cow::Owned(id.to_owned()),
        group_state: Cow::Borrowed(group.state().name()),
        protocol_type: Cow::Owned(group.protocol_type().unwrap_or_default().to_owned()),
        protocol_data: Cow::Owned(protocol.to_owned()),
        members,
        ..DescribedGroup::default()
    }
}

#[cfg(test)]
mod tests;
