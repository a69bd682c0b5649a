//! Tracks which of a share group's partitions have state in the share coordinator. The group coordinator asks the share
//! coordinator to initialize the state of each subscribed partition. It records the partition in its own log as
//! initializing before that request, and as initialized once the request succeeds.

use super::{OperationContext, ShareGroup, records};
use protocol::messages::share_group_state_partition_metadata_value::{
    ShareGroupStatePartitionMetadataValue, TopicInfo, TopicPartitionsInfo,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{CollectMap, MonotonicTime, Uuid};

/// Start offset for a partition that the group has never consumed. The partition leader determines where to start.
const UNINITIALIZED_START_OFFSET: i64 = -1;

/// Topic names and partition sets, by topic ID.
pub type PartitionsByTopicId = BTreeMap<Uuid, (String, BTreeSet<i32>)>;

/// Tracks which of a group's partitions have state in the share coordinator, and which have state that is being
/// initialized or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePartitionMetadata {
    /// Partitions whose initialization has been requested.
    pub initializing: PartitionsByTopicId,
    /// Partitions that have state.
    pub initialized: PartitionsByTopicId,
    /// Topics whose state deletion has been requested.
    pub deleting: BTreeMap<Uuid, String>,
}

/// A request for the share coordinator to initialize partition state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitializeStateRequest {
    /// The state epoch, which is the group epoch.
    pub state_epoch: i32,
    /// The start offset of each partition, by topic ID and partition index. An offset of -1 lets the partition leader
    /// determine where to start.
    pub topics: BTreeMap<Uuid, BTreeMap<i32, i64>>,
    /// Whether this is an offset reset. Otherwise partitions that already have state keep it.
    pub replaces_existing: bool,
}

impl StatePartitionMetadata {
    pub(super) fn to_record_value(&self) -> ShareGroupStatePartitionMetadataValue<'static> {
        let topics = |by_topic: &PartitionsByTopicId| {
            let topics =
                by_topic
                    .iter()
                    .map(|(topic_id, (name, partitions))| TopicPartitionsInfo {
                        topic_id: *topic_id,
                        topic_name: Cow::Owned(name.clone()),
                        partitions: partitions.iter().copied().collect(),
                        ..TopicPartitionsInfo::default()
                    });
            topics.collect()
        };
        let deleting = self.deleting.iter().map(|(topic_id, name)| TopicInfo {
            topic_id: *topic_id,
            topic_name: Cow::Owned(name.clone()),
            ..TopicInfo::default()
        });
        ShareGroupStatePartitionMetadataValue {
            initializing_topics: topics(&self.initializing),
            initialized_topics: topics(&self.initialized),
            deleting_topics: deleting.collect(),
            ..ShareGroupStatePartitionMetadataValue::default()
        }
    }

    pub(super) fn from_record(
        value: &ShareGroupStatePartitionMetadataValue<'_>,
    ) -> StatePartitionMetadata {
        let partitions = |topics: &[TopicPartitionsInfo<'_>]| {
            let topics = topics.iter();
            let to_entry = |topic: &TopicPartitionsInfo<'_>| {
                (
                    topic.topic_id,
                    (
                        topic.topic_name.to_string(),
                        topic.partitions.iter().copied().collect(),
                    ),
                )
            };
            topics.map(to_entry).collect()
        };
        let deleting = value
            .deleting_topics
            .iter()
            .map(|topic| (topic.topic_id, topic.topic_name.to_string()));
        StatePartitionMetadata {
            initializing: partitions(&value.initializing_topics),
            initialized: partitions(&value.initialized_topics),
            deleting: deleting.collect(),
        }
    }

    /// Removes a topic. Returns whether it was present.
    pub(super) fn remove_topic(&mut self, topic: Uuid) -> bool {
        let known = [
            self.initializing.remove(&topic).is_some(),
            self.initialized.remove(&topic).is_some(),
        ];
        self.deleting.remove(&topic).is_some() || known.contains(&true)
    }

    /// Finishes the pending state initialization of the given partitions. If `succeeded` is true, the partitions are
    /// marked as initialized. Otherwise, they are only removed from the set of initializing partitions.
    pub(super) fn complete_initialization(
        &mut self,
        topics: &BTreeMap<Uuid, BTreeSet<i32>>,
        name: impl Fn(Uuid) -> String,
        succeeded: bool,
    ) {
        for (topic, partitions) in topics {
            if let Some((_, waiting)) = self.initializing.get_mut(topic) {
                waiting.retain(|partition| !partitions.contains(partition));
                if waiting.is_empty() {
                    self.initializing.remove(topic);
                }
            }
            if succeeded {
                let (_, known) = self
                    .initialized
                    .entry(*topic)
                    .or_insert_with(|| (name(*topic), BTreeSet::new()));
                known.extend(partitions);
            }
        }
    }
}

impl ShareGroup {
    /// Returns whether a subscribed topic has an initialized partition that is not in any member's target assignment.
    pub(super) fn has_unassigned_partitions(&self) -> bool {
        let Some(states) = self.states.as_ref().filter(|_| !self.is_empty()) else {
            return false;
        };
        let (subscribed, nothing) = (self.subscribed_topics(), BTreeSet::new());
        states
            .initialized
            .iter()
            .filter(|(_, (name, _))| subscribed.contains(name.as_str()))
            .any(|(topic, indexes)| {
                let targets = self
                    .target_assignments
                    .values()
                    .map(|target| target.get(topic).unwrap_or(&nothing));
                targets.flatten().copied().collect::<BTreeSet<i32>>() != indexes.1
            })
    }
}

/// Builds a request for the share coordinator to initialize every subscribed partition that has no state yet.
/// Partitions whose initialization was requested recently are skipped.
pub(super) fn request_state_initialization(
    group: &mut ShareGroup,
    requested_at: &mut BTreeMap<Uuid, MonotonicTime>,
    step: &mut OperationContext<'_>,
) -> Option<InitializeStateRequest> {
    let known = group.states.clone().unwrap_or_default();
    let now = step.now.monotonic;
    let mut next = known.clone();
    let mut topics: BTreeMap<Uuid, BTreeMap<i32, i64>> = BTreeMap::new();
    for name in group.subscribed_topics() {
        let Some(topic) = step.image.topics().by_name(name) else {
            continue;
        };
        let id = topic.id();
        let is_requested = requested_at
            .get(&id)
            .is_some_and(|at| now < at.plus_millis(step.config.initialize_retry_ms));
        let indexes = |by_topic: &PartitionsByTopicId| {
            by_topic
                .get(&id)
                .map(|(_, partitions)| partitions.clone())
                .unwrap_or_default()
        };
        let (initialized, initializing) =
            (indexes(&known.initialized), indexes(&known.initializing));
        let has = |partition: &i32| {
            initialized.contains(partition) || (is_requested && initializing.contains(partition))
        };
        let missing: BTreeSet<i32> = topic
            .partitions_from(0)
            .map(|(index, _)| index)
            .filter(|one| !has(one))
            .collect();
        if missing.is_empty() {
            continue;
        }
        // If the group already has state for this topic, the missing partitions were added later. Start them at offset
        // 0, because all of their records are new to the group.
        let start = if initialized.is_empty() {
            UNINITIALIZED_START_OFFSET
        } else {
            0
        };
        topics.insert(
            id,
            missing
                .iter()
                .map(|partition| (*partition, start))
                .collect_map(),
        );
        next.initializing
            .entry(id)
            .or_insert_with(|| (name.to_owned(), BTreeSet::new()))
            .1
            .extend(missing);
        next.deleting.remove(&id);
        requested_at.insert(id, now);
    }
    if topics.is_empty() {
        return None;
    }
    let record = records::state_metadata_record(&step.id, &next);
    step.apply_and_append(group, record);
    Some(InitializeStateRequest {
        state_epoch: group.epoch,
        topics,
        replaces_existing: false,
    })
}
