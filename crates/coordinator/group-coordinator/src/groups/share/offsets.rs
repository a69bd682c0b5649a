//! The group coordinator's part of AlterShareGroupOffsets, DeleteShareGroupOffsets (KIP-932) and share group deletion.
//! The offsets themselves are stored by the share coordinator, which is called between the steps.

use super::{Initialize, Live, PartitionsByTopicId, ShareGroup, StatePartitionMetadata, Step, not_found, records};
use crate::group_id::GroupId;
use crate::groups::{Group, Groups, Reply, RequestContext};
use coordinator_core::{Effects, Now};
use metadata::TopicImage;
use protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, Refusal, Uuid};

/// An AlterShareGroupOffsets response, and the states that the share coordinator must reinitialize before it is sent.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterOffsetsResult {
    /// The result for each partition, provided that the share coordinator succeeds.
    pub topics: Vec<AlterShareGroupOffsetsResponseTopic<'static>>,
    /// The states to initialize.
    pub initialize: Initialize,
}

/// The topics whose state the share coordinator must delete for a group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Deleted {
    /// The topics to delete, with all partitions that have state.
    pub topics: PartitionsByTopicId,
    /// Topics that do not exist or have no state for the group, with the error.
    pub unknown: Vec<(String, Refusal)>,
}

fn unknown_partition() -> Refusal {
    Refusal::new(ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition.")
}

/// Returns a topic's name and all its partitions.
fn all_of(topic: &TopicImage) -> (String, BTreeSet<i32>) {
    (topic.name().to_string(), topic.partitions_from(0).map(|(index, _)| index).collect())
}

impl Groups {
    /// Responds with the partitions for which a group has state. As in Kafka, an unknown group has none.
    pub fn share_places(&mut self, cx: RequestContext<'_>, id: &str, effects: &mut Effects<Groups>) {
        let places = match self.groups.get(id) {
            Some(Group::Share(ShareGroup { states: Some(states), .. }, _)) => states.initialized.clone(),
            _ => PartitionsByTopicId::new(),
        };
        effects.reply(cx.ticket, Ok(Reply::SharePlaces(places)));
    }

    /// Records the share coordinator's result for a state initialization. `is_there` is true if it succeeded.
    pub fn share_begun(
        &mut self,
        now: Now,
        id: &str,
        topics: &BTreeMap<Uuid, BTreeSet<i32>>,
        is_there: bool,
        effects: &mut Effects<Groups>,
    ) {
        let Some((group, live, mut step)) = self.share_step(id, now, effects) else { return };
        let Some(mut states) = group.states.clone() else { return };
        let image = step.image;
        let name = |id: Uuid| image.topics().by_id(id).map_or_else(String::new, |topic| topic.name().to_string());
        states.begun(topics, name, is_there);
        if !is_there {
            live.asked.retain(|topic, _| !topics.contains_key(topic));
        }
        let record = records::states(&step.id, &states);
        step.record(group, record);
    }

    /// Sets the start offsets of an empty share group, creating the group if necessary.
    ///
    /// # Errors
    ///
    /// The response carries GROUP_ID_NOT_FOUND for a group of another type, or NON_EMPTY_GROUP.
    pub fn alter_share_offsets(
        &mut self,
        cx: RequestContext<'_>,
        id: &str,
        topics: &[AlterShareGroupOffsetsRequestTopic<'_>],
        effects: &mut Effects<Groups>,
    ) {
        let altered = match self.groups.get(id) {
            Some(Group::Share(group, _)) if !group.is_empty() => Err(not_empty()),
            Some(Group::Share(..)) => Ok(()),
            None => {
                let group = Group::Share(ShareGroup::default(), Live::default());
                self.groups.insert(GroupId::from(id), group);
                Ok(())
            }
            found => Err(not_found(found, id)),
        };
        let altered = altered.and_then(|()| {
            let (group, live, mut step) = self.share_step(id, cx.now, effects).ok_or_else(|| not_found(None, id))?;
            Ok(alter(group, live, &mut step, topics))
        });
        effects.reply(cx.ticket, altered.map(Reply::ShareAltered));
    }

    /// Starts deleting an empty share group's offsets for the given topics.
    ///
    /// # Errors
    ///
    /// The response carries GROUP_ID_NOT_FOUND or NON_EMPTY_GROUP.
    pub fn delete_share_offsets(
        &mut self,
        cx: RequestContext<'_>,
        id: &str,
        topics: &[&str],
        effects: &mut Effects<Groups>,
    ) {
        let refusal = not_found(self.groups.get(id), id);
        let deleted = match self.share_step(id, cx.now, effects) {
            None => Err(refusal),
            Some((group, ..)) if !group.is_empty() => Err(not_empty()),
            Some((group, _, mut step)) => Ok(delete(group, &mut step, topics)),
        };
        effects.reply(cx.ticket, deleted.map(Reply::ShareDeleted));
    }

    /// Starts deleting all share state of the given groups, before the groups are deleted. Skips groups of other types
    /// and groups with members.
    pub fn doom_shares(&mut self, cx: RequestContext<'_>, ids: &[&str], effects: &mut Effects<Groups>) {
        let mut doomed = Vec::new();
        for id in ids {
            let Some((group, _, mut step)) = self.share_step(id, cx.now, effects) else { continue };
            let Some(states) = group.states.as_ref().filter(|_| group.is_empty()) else { continue };
            let mut topics = states.initialized.clone();
            for (topic, (name, partitions)) in &states.initializing {
                topics.entry(*topic).or_insert_with(|| (name.clone(), BTreeSet::new())).1.extend(partitions);
            }
            let known = states.deleting.keys().filter_map(|topic| Some((*topic, step.image.topics().by_id(*topic)?)));
            topics.extend(known.map(|(id, topic)| (id, all_of(topic))));
            let deleting = topics.iter().map(|(topic, (name, _))| (*topic, name.clone())).collect();
            let record =
                records::states(&step.id, &StatePartitionMetadata { deleting, ..StatePartitionMetadata::default() });
            step.record(group, record);
            doomed.push(((*id).to_owned(), topics));
        }
        effects.reply(cx.ticket, Ok(Reply::ShareDoomed(doomed)));
    }

    /// Records that the share coordinator has deleted the group's state for these topics.
    pub fn share_forgotten(&mut self, now: Now, id: &str, topics: &[Uuid], effects: &mut Effects<Groups>) {
        let Some((group, _, mut step)) = self.share_step(id, now, effects) else { return };
        let Some(mut states) = group.states.clone() else { return };
        states.deleting.retain(|topic, _| !topics.contains(topic));
        let record = records::states(&step.id, &states);
        step.record(group, record);
    }

    /// Removes deleted topics from the state metadata of all share groups.
    pub(crate) fn forget_share_topics(&mut self, topics: &[Uuid], effects: &mut Effects<Groups>) {
        for (id, group) in &self.groups {
            let Group::Share(ShareGroup { states: Some(states), .. }, _) = group else { continue };
            let mut left = states.clone();
            if topics.iter().filter(|topic| left.forget(**topic)).count() > 0 {
                effects.append(records::states(id, &left));
                effects.end_part();
            }
        }
    }
}

fn not_empty() -> Refusal {
    Refusal::new(ErrorCode::NonEmptyGroup, "The group is not empty.")
}

fn alter(
    group: &mut ShareGroup,
    live: &mut Live,
    step: &mut Step<'_>,
    asked: &[AlterShareGroupOffsetsRequestTopic<'_>],
) -> AlterOffsetsResult {
    let mut states = group.states.clone().unwrap_or_default();
    let mut initialize = Initialize { state_epoch: group.epoch, topics: BTreeMap::new() };
    let topics = asked.iter().map(|asked| {
        let topic = step.image.topics().by_name(&asked.topic_name);
        let partitions = asked.partitions.iter().map(|one| {
            let index = one.partition_index;
            let Some(topic) = topic.filter(|topic| topic.partition(index).is_some()) else {
                return AlterShareGroupOffsetsResponsePartition {
                    partition_index: index,
                    error_code: ErrorCode::UnknownTopicOrPartition.code(),
                    error_message: Some(unknown_partition().message),
                    ..AlterShareGroupOffsetsResponsePartition::default()
                };
            };
            let id = topic.id();
            initialize.topics.entry(id).or_default().insert(index, one.start_offset);
            let new = || (asked.topic_name.to_string(), BTreeSet::new());
            states.initializing.entry(id).or_insert_with(new).1.insert(index);
            states.deleting.remove(&id);
            live.asked.insert(id, step.now.mono);
            AlterShareGroupOffsetsResponsePartition { partition_index: index, ..Default::default() }
        });
        AlterShareGroupOffsetsResponseTopic {
            topic_name: Cow::Owned(asked.topic_name.to_string()),
            partitions: partitions.collect(),
            topic_id: topic.map_or(Uuid::ZERO, TopicImage::id),
            ..AlterShareGroupOffsetsResponseTopic::default()
        }
    });
    let topics = topics.collect();
    let record = records::states(&step.id, &states);
    step.record(group, record);
    AlterOffsetsResult { topics, initialize }
}

fn delete(group: &mut ShareGroup, step: &mut Step<'_>, names: &[&str]) -> Deleted {
    let mut deleted = Deleted::default();
    let Some(mut states) = group.states.clone() else { return deleted };
    for name in names {
        let Some(topic) = step.image.topics().by_name(name) else {
            deleted.unknown.push(((*name).to_owned(), unknown_partition()));
            continue;
        };
        if let Some(known) = states.initialized.remove(&topic.id()) {
            states.deleting.insert(topic.id(), known.0.clone());
            deleted.topics.insert(topic.id(), known);
        } else if states.deleting.contains_key(&topic.id()) {
            deleted.topics.insert(topic.id(), all_of(topic));
        } else {
            let why = "There is no offset information to delete.";
            deleted.unknown.push(((*name).to_owned(), Refusal::new(ErrorCode::UnknownTopicOrPartition, why)));
        }
    }
    let record = records::states(&step.id, &states);
    step.record(group, record);
    deleted
}
