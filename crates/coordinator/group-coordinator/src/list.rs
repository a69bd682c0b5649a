//! Handles ListGroups, DescribeGroups and DeleteGroups for the groups of one `__consumer_offsets` partition.

use crate::groups::classic::{CONSUMER_PROTOCOL_TYPE, State};
use crate::groups::offsets::Offsets;
use crate::groups::{Group, GroupShardState, Reply, RequestContext, share, streams};
use crate::{ClassicGroup, error_from_code};
use coordinator_core::Effects;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::delete_groups_response::DeletableGroupResult;
use protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use protocol::messages::list_groups_response::ListedGroup;
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::BTreeSet;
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

impl GroupShardState {
    /// Handles a ListGroups request for the groups of this `__consumer_offsets` partition.
    pub fn list(
        &mut self,
        cx: RequestContext<'_>,
        filter: &ListGroupsFilter,
        effects: &mut Effects<GroupShardState>,
    ) {
        let listed = self.groups.iter().map(|(id, group)| match group {
            Group::Classic(group) => ListedGroup {
                group_id: Cow::Owned(id.to_string()),
                protocol_type: Cow::Owned(group.protocol_type().unwrap_or_default().to_owned()),
                group_state: Cow::Borrowed(group.state().name()),
                group_type: Cow::Borrowed("classic"),
                ..ListedGroup::default()
            },
            Group::Consumer(group, _) => ListedGroup {
                group_id: Cow::Owned(id.to_string()),
                protocol_type: Cow::Borrowed(CONSUMER_PROTOCOL_TYPE),
                group_state: Cow::Borrowed(group.state().name()),
                group_type: Cow::Borrowed("consumer"),
                ..ListedGroup::default()
            },
            Group::Streams(group, _) => ListedGroup {
                group_id: Cow::Owned(id.to_string()),
                protocol_type: Cow::Borrowed(streams::GROUP_TYPE),
                group_state: Cow::Borrowed(group.state().name()),
                group_type: Cow::Borrowed(streams::GROUP_TYPE),
                ..ListedGroup::default()
            },
            Group::Share(group, _) => ListedGroup {
                group_id: Cow::Owned(id.to_string()),
                protocol_type: Cow::Borrowed(share::GROUP_TYPE),
                group_state: Cow::Borrowed(group.state().name()),
                group_type: Cow::Borrowed(share::GROUP_TYPE),
                ..ListedGroup::default()
            },
        });
        let matches_filter = |list: &[String], name: &str| {
            list.is_empty() || list.contains(&name.to_ascii_lowercase())
        };
        let listed = listed.filter(|group| {
            matches_filter(&filter.states, &group.group_state)
                && matches_filter(&filter.types, &group.group_type)
        });
        let listed = listed.collect();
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
        let mut seen = BTreeSet::new();
        let ids = ids
            .iter()
            .filter(|id| !self.groups.contains_key(**id) || seen.insert(**id));
        let described = ids.map(|id| {
            let reason = match self.groups.get(*id) {
                Some(Group::Classic(group)) => {
                    let mut described = describe_classic(id, group);
                    if with_history {
                        described.unknown_tags = UnknownTags::single(
                            REBALANCE_HISTORY_TAG,
                            self.rebalance_history.rebalances_json(id),
                        );
                    }
                    return described;
                }
                Some(Group::Consumer(..) | Group::Streams(..) | Group::Share(..)) => {
                    format!("Group {id} is not a classic group.")
                }
                None => format!("Group {id} not found."),
            };
            let mut described = DescribedGroup {
                group_id: Cow::Owned((*id).to_owned()),
                group_state: Cow::Borrowed("Dead"),
                ..DescribedGroup::default()
            };
            if cx.version >= DESCRIBE_NOT_FOUND_MIN_VERSION {
                described.error_code = ErrorCode::GroupIdNotFound.code();
                described.error_message = Some(Cow::Owned(reason));
            }
            described
        });
        let described = described.collect();
        effects.reply(cx.request_id, Ok(Reply::Describe(described)));
    }

    /// Handles a DeleteGroups request for the groups of this `__consumer_offsets` partition.
    pub fn delete(
        &mut self,
        cx: RequestContext<'_>,
        ids: &[&str],
        effects: &mut Effects<GroupShardState>,
    ) {
        let results = ids.iter().map(|id| {
            let deleted = self.try_delete_group(id, effects);
            effects.allow_batch_split();
            DeletableGroupResult {
                group_id: Cow::Owned((*id).to_owned()),
                error_code: deleted.map_or_else(|error| error.code.code(), |()| 0),
                ..DeletableGroupResult::default()
            }
        });
        let results = results.collect();
        effects.reply(cx.request_id, Ok(Reply::Delete(results)));
    }

    fn try_delete_group(
        &mut self,
        id: &str,
        effects: &mut Effects<GroupShardState>,
    ) -> Result<(), ApiError> {
        match self.groups.get(id) {
            Some(Group::Classic(group)) => {
                group.check_delete()?;
                self.counters.offset_deletions += delete_offsets(&self.offsets, id, effects);
                effects.append(ClassicGroup::tombstone(id));
                Ok(())
            }
            Some(Group::Consumer(group, _)) if group.is_empty() => {
                self.counters.offset_deletions += delete_offsets(&self.offsets, id, effects);
                group
                    .tombstones(id)
                    .into_iter()
                    .for_each(|record| effects.append(record));
                Ok(())
            }
            Some(Group::Streams(group, _)) if group.is_empty() => {
                self.counters.offset_deletions += delete_offsets(&self.offsets, id, effects);
                group
                    .tombstones(id)
                    .into_iter()
                    .for_each(|record| effects.append(record));
                Ok(())
            }
            Some(Group::Share(group, _)) if group.is_empty() => {
                group
                    .tombstones(id)
                    .into_iter()
                    .for_each(|record| effects.append(record));
                Ok(())
            }
            Some(Group::Consumer(..) | Group::Streams(..) | Group::Share(..)) => {
                Err(error_from_code(ErrorCode::NonEmptyGroup))
            }
            None => Err(error_from_code(ErrorCode::GroupIdNotFound)),
        }
    }
}

/// Deletes all offsets of a group and returns their number.
fn delete_offsets(offsets: &Offsets, id: &str, effects: &mut Effects<GroupShardState>) -> u64 {
    let records = offsets.group_tombstones(id);
    let count = records.len() as u64;
    records
        .into_iter()
        .for_each(|record| effects.append(record));
    count
}

fn describe_classic(id: &str, group: &ClassicGroup) -> DescribedGroup<'static> {
    // Member metadata and assignments are only meaningful while the group is stable.
    let settled = (group.state() == State::Stable).then(|| group.protocol().unwrap_or_default());
    let members = group
        .members()
        .iter()
        .map(|(member_id, member)| DescribedGroupMember {
            member_id: Cow::Owned(member_id.clone()),
            group_instance_id: member.instance_id.clone().map(Cow::Owned),
            client_id: Cow::Owned(member.client_id.clone()),
            client_host: Cow::Owned(member.client_host.clone()),
            member_metadata: Cow::Owned(
                settled.map_or_else(Vec::new, |protocol| member.metadata(protocol).to_vec()),
            ),
            member_assignment: Cow::Owned(
                settled.map_or_else(Vec::new, |_| member.assignment.clone()),
            ),
            ..DescribedGroupMember::default()
        });
    DescribedGroup {
        group_id: Cow::Owned(id.to_owned()),
        group_state: Cow::Borrowed(group.state().name()),
        protocol_type: Cow::Owned(group.protocol_type().unwrap_or_default().to_owned()),
        protocol_data: Cow::Owned(settled.unwrap_or_default().to_owned()),
        members: members.collect(),
        ..DescribedGroup::default()
    }
}

#[cfg(test)]
mod tests;
