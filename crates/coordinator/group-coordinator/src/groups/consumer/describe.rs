//! Handles ConsumerGroupDescribe (KIP-848, KIP-1099).

use super::{ConsumerGroup, Member, target};
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::text::owned_cow;
use coordinator_core::Effects;
use metadata::MetadataImage;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::consumer_group_describe_response as m;
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{CollectMap, ErrorCode, Uuid};

/// Values of the `member_type` field in a ConsumerGroupDescribe response.
const MEMBER_TYPE_CLASSIC: i8 = 0;
const MEMBER_TYPE_CONSUMER: i8 = 1;

impl GroupShardState {
    /// Handles a ConsumerGroupDescribe request for the groups in this `__consumer_offsets` partition. If `with_history`
    /// is set, each group's recent rebalances are added in a Thalweg-specific tagged field. A group listed more than
    /// once is described only once, to bound the response size.
    pub fn describe_consumer_groups(
        &mut self,
        cx: RequestContext<'_>,
        ids: &[&str],
        with_history: bool,
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut described_groups = Vec::new();
        for id in self.ids_to_describe(ids) {
            let described = match self.groups.get(id) {
                Some(Group::Consumer(group, _)) => {
                    let mut described = group.to_described_group(id, &self.image);
                    described.assignor_name =
                        owned_cow(target::assignor_name(group, &self.settings.consumer));
                    if with_history {
                        described.unknown_tags = UnknownTags::single(
                            REBALANCE_HISTORY_TAG,
                            self.rebalance_history.rebalances_json(id),
                        );
                    }
                    described
                }
                Some(Group::Classic(_) | Group::Streams(..) | Group::Share(..)) => {
                    describe_not_found(id, format!("Group {id} is not a consumer group."))
                }
                None => describe_not_found(id, format!("Group {id} not found.")),
            };
            described_groups.push(described);
        }

        effects.reply(cx.request_id, Ok(Reply::ConsumerDescribe(described_groups)));
    }
}

fn describe_not_found(id: &str, reason: String) -> m::DescribedGroup<'static> {
    m::DescribedGroup {
        group_id: owned_cow(id),
        error_code: ErrorCode::GroupIdNotFound.code(),
        error_message: Some(Cow::Owned(reason)),
        ..m::DescribedGroup::default()
    }
}

impl ConsumerGroup {
    fn to_described_group(&self, id: &str, image: &MetadataImage) -> m::DescribedGroup<'static> {
        let members = self.members.iter().map(|(id, member)| {
            let target = self.assignment.targets.get(id).into_iter().flatten();
            let target = target
                .map(|(topic, partitions)| (*topic, partitions.iter().copied().collect()))
                .collect_map();
            describe_member(id, member, target, image)
        });

        m::DescribedGroup {
            group_id: owned_cow(id),
            group_state: Cow::Borrowed(self.state().name()),
            group_epoch: self.assignment.group_epoch,
            assignment_epoch: self.assignment.target_epoch,
            members: members.collect(),
            ..m::DescribedGroup::default()
        }
    }
}

fn describe_member(
    id: &str,
    member: &Member,
    target: BTreeMap<Uuid, Vec<i32>>,
    image: &MetadataImage,
) -> m::Member<'static> {
    // A partition pending revocation still belongs to the member.
    let mut owned: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
    for (topic, partitions) in member.assigned.iter().chain(&member.pending_revocation) {
        owned.entry(*topic).or_default().extend(partitions.keys());
    }

    m::Member {
        member_id: owned_cow(id),
        instance_id: member.instance_id.as_deref().map(owned_cow),
        rack_id: member.rack_id.as_deref().map(owned_cow),
        member_epoch: member.epoch,
        client_id: owned_cow(&member.client_id),
        client_host: owned_cow(&member.client_host),
        subscribed_topic_names: member.topics.iter().map(|name| owned_cow(name)).collect(),
        subscribed_topic_regex: member.topic_regex.as_deref().map(owned_cow),
        assignment: to_response_assignment(owned, image),
        target_assignment: to_response_assignment(target, image),
        member_type: if member.classic.is_some() {
            MEMBER_TYPE_CLASSIC
        } else {
            MEMBER_TYPE_CONSUMER
        },
        ..m::Member::default()
    }
}

/// Converts partitions to the response format. Deleted topics have no name and are omitted.
fn to_response_assignment(
    topics: BTreeMap<Uuid, Vec<i32>>,
    image: &MetadataImage,
) -> m::Assignment<'static> {
    let topics = topics.into_iter().filter_map(|(topic_id, partitions)| {
        let topic_name = owned_cow(image.topics().by_id(topic_id)?.name());
        Some(m::TopicPartitions {
            topic_id,
            topic_name,
            partitions,
            ..m::TopicPartitions::default()
        })
    });
    m::Assignment {
        topic_partitions: topics.collect(),
        ..m::Assignment::default()
    }
}
