//! ShareGroupDescribe (KIP-932).

use super::assignor::ASSIGNOR_NAME;
use super::errors::not_found_error;
use super::{Member, ShareGroup};
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::text::owned_cow;
use coordinator_core::Effects;
use metadata::MetadataImage;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::share_group_describe_response as m;
use protocol::wire::UnknownTags;
use std::borrow::Cow;

impl GroupShardState {
    /// Handles a ShareGroupDescribe request for the groups in this `__consumer_offsets` partition. If `with_history` is
    /// set, each group's recent rebalances are added in a Thalweg-specific tagged field. A group listed more than once
    /// is described only once, to bound the response size.
    pub fn describe_share_groups(
        &mut self,
        cx: RequestContext<'_>,
        ids: &[&str],
        with_history: bool,
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut described_groups = Vec::new();
        for id in self.ids_to_describe(ids) {
            let described = match self.groups.get(id) {
                Some(Group::Share(group, _)) => {
                    let mut described = group.to_described_group(id, &self.image);
                    if with_history {
                        described.unknown_tags = UnknownTags::single(
                            REBALANCE_HISTORY_TAG,
                            self.rebalance_history.rebalances_json(id),
                        );
                    }
                    described
                }
                other => {
                    let error = not_found_error(other, id);
                    m::DescribedGroup {
                        group_id: owned_cow(id),
                        error_code: error.code.code(),
                        error_message: Some(error.message),
                        ..m::DescribedGroup::default()
                    }
                }
            };
            described_groups.push(described);
        }

        effects.reply(cx.request_id, Ok(Reply::ShareDescribe(described_groups)));
    }
}

impl ShareGroup {
    fn to_described_group(&self, id: &str, image: &MetadataImage) -> m::DescribedGroup<'static> {
        m::DescribedGroup {
            group_id: owned_cow(id),
            group_state: Cow::Borrowed(self.state().name()),
            group_epoch: self.assignment.group_epoch,
            assignment_epoch: self.assignment.target_epoch,
            assignor_name: Cow::Borrowed(ASSIGNOR_NAME),
            members: self
                .members
                .iter()
                .map(|(id, member)| describe_member(id, member, image))
                .collect(),
            ..m::DescribedGroup::default()
        }
    }
}

/// Describes a member. Partitions of deleted topics are omitted from its assignment, because those topics no longer
/// have a name.
fn describe_member(id: &str, member: &Member, image: &MetadataImage) -> m::Member<'static> {
    let topics = member.assigned.iter().filter_map(|(topic_id, partitions)| {
        Some(m::TopicPartitions {
            topic_id: *topic_id,
            topic_name: owned_cow(image.topics().by_id(*topic_id)?.name()),
            partitions: partitions.iter().copied().collect(),
            ..m::TopicPartitions::default()
        })
    });

    m::Member {
        member_id: owned_cow(id),
        rack_id: member.rack_id.as_deref().map(owned_cow),
        member_epoch: member.epoch,
        client_id: owned_cow(&member.client_id),
        client_host: owned_cow(&member.client_host),
        subscribed_topic_names: member.topics.iter().map(|name| owned_cow(name)).collect(),
        assignment: m::Assignment {
            topic_partitions: topics.collect(),
            ..m::Assignment::default()
        },
        ..m::Member::default()
    }
}
