//! The group coordinator's part of AlterShareGroupOffsets, DeleteShareGroupOffsets (KIP-932) and share group deletion.
//!
//! The offsets themselves are stored by the share coordinator. Each request therefore runs in two steps in the group
//! coordinator, with a call to the share coordinator in between.

use super::{
    InitializeStateRequest, OperationContext, PartitionsByTopicId, ShareGroup, ShareRuntimeState,
    StatePartitionMetadata, not_found_error, records,
};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use coordinator_core::{CurrentTime, Effects};
use metadata::TopicImage;
use protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, CollectMap, ErrorCode, Uuid};

/// An AlterShareGroupOffsets response, together with the partition states that the share coordinator must reinitialize
/// before the response is sent.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterOffsetsResult {
    /// The per-partition results to return to the client, provided that the share coordinator succeeds in
    /// reinitializing the partitions' state.
    pub topics: Vec<AlterShareGroupOffsetsResponseTopic<'static>>,
    /// The states to initialize.
    pub initialize: InitializeStateRequest,
}

/// The topics whose state the share coordinator must delete for a group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShareStateDeletion {
    /// The topics to delete, with all partitions that have state.
    pub topics: PartitionsByTopicId,
    /// Requested topics that cannot be deleted because they do not exist or the group has no state for them, each with
    /// the error to return.
    pub unknown: Vec<(String, ApiError)>,
}

fn unknown_partition() -> ApiError {
    ApiError::new(
        ErrorCode::UnknownTopicOrPartition,
        "This server does not host this topic-partition.",
    )
}

/// Returns a topic's name and all its partitions.
fn name_and_partitions(topic: &TopicImage) -> (String, BTreeSet<i32>) {
    (
        topic.name().to_string(),
        topic.partitions_from(0).map(|(index, _)| index).collect(),
    )
}

impl GroupShardState {
    /// Responds with the partitions for which a share group has state in the share coordinator. As in Kafka, the
    /// response for an unknown group is an empty list.
    pub fn list_share_partitions(
        &mut self,
        cx: RequestContext<'_>,
        id: &str,
        effects: &mut Effects<GroupShardState>,
    ) {
        let partitions = match self.groups.get(id) {
            Some(Group::Share(
                ShareGroup {
                    states: Some(states),
                    ..
                },
                _,
            )) => states.initialized.clone(),
            _ => PartitionsByTopicId::new(),
        };
        effects.reply(cx.request_id, Ok(Reply::SharePartitions(partitions)));
    }

    /// Records whether the share coordinator succeeded in initializing the state of a group's partitions.
    pub fn on_share_state_initialized(
        &mut self,
        now: CurrentTime,
        id: &str,
        topics: &BTreeMap<Uuid, BTreeSet<i32>>,
        succeeded: bool,
        effects: &mut Effects<GroupShardState>,
    ) {
        let Some((group, live, mut step)) = self.share_context(id, now, effects) else {
            return;
        };
        let Some(mut states) = group.states.clone() else {
            return;
        };
        let image = step.image;
        let name = |id: Uuid| {
            image
                .topics()
                .by_id(id)
                .map_or_else(String::new, |topic| topic.name().to_string())
        };
        states.complete_initialization(topics, name, succeeded);
        if !succeeded {
            live.init_requested_at
                .retain(|topic, _| !topics.contains_key(topic));
        }
        let record = records::state_metadata_record(&step.id, &states);
        step.apply_and_append(group, record);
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
        effects: &mut Effects<GroupShardState>,
    ) {
        let altered = match self.groups.get(id) {
            Some(Group::Share(group, _)) if !group.is_empty() => Err(non_empty_group_error()),
            Some(Group::Share(..)) => Ok(()),
            None => {
                let group = Group::Share(ShareGroup::default(), ShareRuntimeState::default());
                self.groups.insert(GroupId::from(id), group);
                Ok(())
            }
            found => Err(not_found_error(found, id)),
        };
        let altered = altered.and_then(|()| {
            let (group, live, mut step) = self
                .share_context(id, cx.now, effects)
                .ok_or_else(|| not_found_error(None, id))?;
            Ok(alter_offsets(group, live, &mut step, topics))
        });
        effects.reply(cx.request_id, altered.map(Reply::AlterShareOffsets));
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
        effects: &mut Effects<GroupShardState>,
    ) {
        let error = not_found_error(self.groups.get(id), id);
        let deleted = match self.share_context(id, cx.now, effects) {
            None => Err(error),
            Some((group, ..)) if !group.is_empty() => Err(non_empty_group_error()),
            Some((group, _, mut step)) => Ok(delete_offsets(group, &mut step, topics)),
        };
        effects.reply(cx.request_id, deleted.map(Reply::ShareDeleted));
    }

    /// Starts deleting all share state of the given groups, before the groups are deleted. Skips groups of other types
    /// and groups with members.
    pub fn start_share_group_deletion(
        &mut self,
        cx: RequestContext<'_>,
        ids: &[&str],
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut doomed = Vec::new();
        for id in ids {
            let Some((group, _, mut step)) = self.share_context(id, cx.now, effects) else {
                continue;
            };
            let Some(states) = group.states.as_ref().filter(|_| group.is_empty()) else {
                continue;
            };
            let mut topics = states.initialized.clone();
            for (topic, (name, partitions)) in &states.initializing {
                topics
                    .entry(*topic)
                    .or_insert_with(|| (name.clone(), BTreeSet::new()))
                    .1
                    .extend(partitions);
            }
            let known = states
                .deleting
                .keys()
                .filter_map(|topic| Some((*topic, step.image.topics().by_id(*topic)?)));
            topics.extend(known.map(|(id, topic)| (id, name_and_partitions(topic))));
            let deleting = topics
                .iter()
                .map(|(topic, (name, _))| (*topic, name.clone()))
                .collect_map();
            let record = records::state_metadata_record(
                &step.id,
                &StatePartitionMetadata {
                    deleting,
                    ..StatePartitionMetadata::default()
                },
            );
            step.apply_and_append(group, record);
            doomed.push(((*id).to_owned(), topics));
        }
        effects.reply(cx.request_id, Ok(Reply::DeletingShareGroups(doomed)));
    }

    /// Records that the share coordinator has deleted the group's state for these topics.
    pub fn on_share_state_deleted(
        &mut self,
        now: CurrentTime,
        id: &str,
        topics: &[Uuid],
        effects: &mut Effects<GroupShardState>,
    ) {
        let Some((group, _, mut step)) = self.share_context(id, now, effects) else {
            return;
        };
        let Some(mut states) = group.states.clone() else {
            return;
        };
        states.deleting.retain(|topic, _| !topics.contains(topic));
        let record = records::state_metadata_record(&step.id, &states);
        step.apply_and_append(group, record);
    }

    /// Removes deleted topics from each share group's list of partitions that have state in the share coordinator.
    pub(crate) fn remove_share_topics(
        &mut self,
        topics: &[Uuid],
        effects: &mut Effects<GroupShardState>,
    ) {
        for (id, group) in &self.groups {
            let Group::Share(
                ShareGroup {
                    states: Some(states),
                    ..
                },
                _,
            ) = group
            else {
                continue;
            };
            let mut left = states.clone();
            if topics
                .iter()
                .filter(|topic| left.remove_topic(**topic))
                .count()
                > 0
            {
                effects.append(records::state_metadata_record(id, &left));
                effects.allow_batch_split();
            }
        }
    }
}

fn non_empty_group_error() -> ApiError {
    ApiError::new(ErrorCode::NonEmptyGroup, "The group is not empty.")
}

fn alter_offsets(
    group: &mut ShareGroup,
    live: &mut ShareRuntimeState,
    step: &mut OperationContext<'_>,
    requested: &[AlterShareGroupOffsetsRequestTopic<'_>],
) -> AlterOffsetsResult {
    let mut states = group.states.clone().unwrap_or_default();
    let mut initialize = InitializeStateRequest {
        state_epoch: group.epoch,
        topics: BTreeMap::new(),
        replaces_existing: true,
    };
    let topics = requested.iter().map(|requested| {
        let topic = step.image.topics().by_name(&requested.topic_name);
        let partitions = requested.partitions.iter().map(|one| {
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
            initialize
                .topics
                .entry(id)
                .or_default()
                .insert(index, one.start_offset);
            let new = || (requested.topic_name.to_string(), BTreeSet::new());
            states
                .initializing
                .entry(id)
                .or_insert_with(new)
                .1
                .insert(index);
            states.deleting.remove(&id);
            live.init_requested_at.insert(id, step.now.monotonic);
            AlterShareGroupOffsetsResponsePartition {
                partition_index: index,
                ..Default::default()
            }
        });
        AlterShareGroupOffsetsResponseTopic {
            topic_name: Cow::Owned(requested.topic_name.to_string()),
            partitions: partitions.collect(),
            topic_id: topic.map_or(Uuid::ZERO, TopicImage::id),
            ..AlterShareGroupOffsetsResponseTopic::default()
        }
    });
    let topics = topics.collect();
    let record = records::state_metadata_record(&step.id, &states);
    step.apply_and_append(group, record);
    AlterOffsetsResult { topics, initialize }
}

fn delete_offsets(
    group: &mut ShareGroup,
    step: &mut OperationContext<'_>,
    names: &[&str],
) -> ShareStateDeletion {
    let mut deleted = ShareStateDeletion::default();
    let Some(mut states) = group.states.clone() else {
        return deleted;
    };
    for name in names {
        let Some(topic) = step.image.topics().by_name(name) else {
            deleted
                .unknown
                .push(((*name).to_owned(), unknown_partition()));
            continue;
        };
        if let Some(known) = states.initialized.remove(&topic.id()) {
            states.deleting.insert(topic.id(), known.0.clone());
            deleted.topics.insert(topic.id(), known);
        } else if states.deleting.contains_key(&topic.id()) {
            deleted
                .topics
                .insert(topic.id(), name_and_partitions(topic));
        } else {
            let reason = "There is no offset information to delete.";
            deleted.unknown.push((
                (*name).to_owned(),
                ApiError::new(ErrorCode::UnknownTopicOrPartition, reason),
            ));
        }
    }
    let record = records::state_metadata_record(&step.id, &states);
    step.apply_and_append(group, record);
    deleted
}
