//! The group coordinator's part of AlterShareGroupOffsets, DeleteShareGroupOffsets (KIP-932) and share group deletion.
//!
//! The offsets themselves are stored by the share coordinator. Each request therefore runs in two steps in the group
//! coordinator, with a call to the share coordinator in between.

use super::errors::not_found_error;
use super::states::partitions_entry;
use super::{
    AlterOffsetsResult, InitializeStateRequest, OperationContext, PartitionsByTopicId, ShareGroup,
    ShareRuntimeState, ShareStateDeletion, StatePartitionMetadata, records,
};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use coordinator_core::{CurrentTime, Effects};
use metadata::{MetadataImage, TopicImage};
use protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, CollectMap, ErrorCode, Uuid};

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
        let partitions = if let Some(Group::Share(group, _)) = self.groups.get(id)
            && let Some(states) = &group.states
        {
            states.initialized.clone()
        } else {
            PartitionsByTopicId::new()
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
        let Some((group, runtime, mut operation)) = self.share_context(id, now, effects) else {
            return;
        };
        let Some(mut states) = group.states.clone() else {
            return;
        };

        states.remove_initializing(topics);
        if succeeded {
            states.add_initialized(topics, operation.image);
        } else {
            // Let the next heartbeat retry without waiting for the retry interval.
            runtime
                .init_requested_at
                .retain(|topic, _| !topics.contains_key(topic));
        }

        let record = records::state_metadata_record(&operation.id, &states);
        operation.apply_and_append(group, record);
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
        if !self.groups.contains_key(id) {
            let group = Group::Share(ShareGroup::default(), ShareRuntimeState::default());
            self.groups.insert(GroupId::from(id), group);
        }

        let altered = match self.share_context(id, cx.now, effects) {
            Some((group, ..)) if !group.is_empty() => Err(non_empty_group_error()),
            Some((group, runtime, mut operation)) => {
                Ok(alter_offsets(group, runtime, &mut operation, topics))
            }
            None => Err(not_found_error(self.groups.get(id), id)),
        };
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
            Some((group, _, mut operation)) => Ok(delete_offsets(group, &mut operation, topics)),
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
        let mut deleting_groups = Vec::new();
        for id in ids {
            let Some((group, _, mut operation)) = self.share_context(id, cx.now, effects) else {
                continue;
            };
            if !group.is_empty() {
                continue;
            }
            let Some(states) = &group.states else {
                continue;
            };

            let topics = partitions_to_delete(states, operation.image);
            let deleting = topics
                .iter()
                .map(|(topic, (name, _))| (*topic, name.clone()))
                .collect_map();
            let states = StatePartitionMetadata {
                deleting,
                ..StatePartitionMetadata::default()
            };
            let record = records::state_metadata_record(&operation.id, &states);
            operation.apply_and_append(group, record);

            deleting_groups.push(((*id).to_owned(), topics));
        }

        effects.reply(
            cx.request_id,
            Ok(Reply::DeletingShareGroups(deleting_groups)),
        );
    }

    /// Records that the share coordinator has deleted the group's state for these topics.
    pub fn on_share_state_deleted(
        &mut self,
        now: CurrentTime,
        id: &str,
        topics: &[Uuid],
        effects: &mut Effects<GroupShardState>,
    ) {
        let Some((group, _, mut operation)) = self.share_context(id, now, effects) else {
            return;
        };
        let Some(mut states) = group.states.clone() else {
            return;
        };

        states.deleting.retain(|topic, _| !topics.contains(topic));
        let record = records::state_metadata_record(&operation.id, &states);
        operation.apply_and_append(group, record);
    }

    /// Removes deleted topics from each share group's list of partitions that have state in the share coordinator.
    pub(crate) fn remove_share_topics(
        &mut self,
        topics: &[Uuid],
        effects: &mut Effects<GroupShardState>,
    ) {
        for (id, group) in &self.groups {
            let Group::Share(group, _) = group else {
                continue;
            };
            let Some(states) = &group.states else {
                continue;
            };

            let mut remaining = states.clone();
            for topic in topics {
                remaining.remove_topic(*topic);
            }

            if remaining != *states {
                effects.append(records::state_metadata_record(id, &remaining));
                effects.allow_batch_split();
            }
        }
    }
}

fn non_empty_group_error() -> ApiError {
    ApiError::new(ErrorCode::NonEmptyGroup, "The group is not empty.")
}

/// Returns every partition that may have state in the share coordinator. For a topic whose deletion has already begun,
/// these are all its partitions.
fn partitions_to_delete(
    states: &StatePartitionMetadata,
    image: &MetadataImage,
) -> PartitionsByTopicId {
    let mut topics = states.initialized.clone();
    for (topic, (name, partitions)) in &states.initializing {
        partitions_entry(&mut topics, *topic, name).extend(partitions);
    }

    for topic_id in states.deleting.keys() {
        if let Some(topic) = image.topics().by_id(*topic_id) {
            topics.insert(*topic_id, name_and_partitions(topic));
        }
    }

    topics
}

/// Marks the requested partitions that exist as initializing, and builds the request that resets their state.
fn alter_offsets(
    group: &mut ShareGroup,
    runtime: &mut ShareRuntimeState,
    operation: &mut OperationContext<'_>,
    requested: &[AlterShareGroupOffsetsRequestTopic<'_>],
) -> AlterOffsetsResult {
    let mut states = group.states.clone().unwrap_or_default();
    let mut initialize = InitializeStateRequest {
        state_epoch: group.assignment.group_epoch,
        topics: BTreeMap::new(),
        replaces_existing: true,
    };

    let mut topics = Vec::with_capacity(requested.len());
    for requested_topic in requested {
        let name = &*requested_topic.topic_name;
        let topic = operation.image.topics().by_name(name);
        let topic_id = topic.map_or(Uuid::ZERO, TopicImage::id);

        let mut partitions = Vec::with_capacity(requested_topic.partitions.len());
        for partition in &requested_topic.partitions {
            let index = partition.partition_index;
            let exists = topic.is_some_and(|topic| topic.partition(index).is_some());
            if !exists {
                partitions.push(unknown_partition_response(partition));
                continue;
            }

            let start_offsets = initialize.topics.entry(topic_id).or_default();
            start_offsets.insert(index, partition.start_offset);
            states.start_initializing(topic_id, name, [index]);
            runtime
                .init_requested_at
                .insert(topic_id, operation.now.monotonic);
            partitions.push(AlterShareGroupOffsetsResponsePartition {
                partition_index: index,
                ..Default::default()
            });
        }

        topics.push(AlterShareGroupOffsetsResponseTopic {
            topic_name: Cow::Owned(name.to_owned()),
            partitions,
            topic_id,
            ..AlterShareGroupOffsetsResponseTopic::default()
        });
    }

    let record = records::state_metadata_record(&operation.id, &states);
    operation.apply_and_append(group, record);
    AlterOffsetsResult { topics, initialize }
}

fn unknown_partition_response(
    partition: &AlterShareGroupOffsetsRequestPartition,
) -> AlterShareGroupOffsetsResponsePartition<'static> {
    AlterShareGroupOffsetsResponsePartition {
        partition_index: partition.partition_index,
        error_code: ErrorCode::UnknownTopicOrPartition.code(),
        error_message: Some(unknown_partition().message),
        ..AlterShareGroupOffsetsResponsePartition::default()
    }
}

/// Marks the named topics as deleting, and returns the partitions whose state the share coordinator must delete.
fn delete_offsets(
    group: &mut ShareGroup,
    operation: &mut OperationContext<'_>,
    names: &[&str],
) -> ShareStateDeletion {
    let mut deleted = ShareStateDeletion::default();
    let Some(mut states) = group.states.clone() else {
        return deleted;
    };

    for name in names {
        let Some(topic) = operation.image.topics().by_name(name) else {
            deleted
                .unknown
                .push(((*name).to_owned(), unknown_partition()));
            continue;
        };

        if let Some((topic_name, partitions)) = states.initialized.remove(&topic.id()) {
            states.deleting.insert(topic.id(), topic_name.clone());
            deleted.topics.insert(topic.id(), (topic_name, partitions));
        } else if states.deleting.contains_key(&topic.id()) {
            // An earlier deletion has not finished. `deleting` stores no partitions, so retry all of them.
            deleted
                .topics
                .insert(topic.id(), name_and_partitions(topic));
        } else {
            let reason = "There is no offset information to delete.";
            let error = ApiError::new(ErrorCode::UnknownTopicOrPartition, reason);
            deleted.unknown.push(((*name).to_owned(), error));
        }
    }

    let record = records::state_metadata_record(&operation.id, &states);
    operation.apply_and_append(group, record);
    deleted
}
