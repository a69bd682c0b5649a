//! The state of one `__consumer_offsets` partition, on which all request handlers operate.

use super::{Group, share, streams};
use crate::group_id::GroupId;
use crate::groups::consumer::{GroupConfigOverrides, TopicHashCache};
use crate::groups::offsets::Offsets;
use crate::rebalance_history::RebalanceHistories;
use crate::{EventCounters, Settings};
use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::SeededRng;

/// All groups of one partition of `__consumer_offsets`.
#[derive(Debug)]
pub struct GroupShardState {
    pub(crate) settings: Arc<Settings>,
    pub(crate) image: MetadataImage,
    pub(crate) rng: SeededRng,
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) offsets: Offsets,
    pub(crate) rebalance_history: RebalanceHistories,
    pub(crate) counters: EventCounters,
    pub(crate) topic_hashes: TopicHashCache,
    pub(super) config_overrides: GroupConfigOverrides,
    pub(super) streams_configs: streams::StreamsGroupConfigs,
    pub(super) share_configs: share::ShareGroupConfigs,
    /// The metadata log offset of the most recent topic creation. Regex subscriptions that were resolved before this
    /// offset must be resolved again.
    pub(super) last_new_topic_offset: i64,
    /// During log replay, the ID of the group that the last offset record belonged to. That group is known to exist, so
    /// the remaining records of the same offset commit can skip the group lookup.
    pub(super) last_replayed_group: Option<Box<str>>,
}

impl GroupShardState {
    /// Creates a shard state with no groups.
    #[must_use]
    pub fn new(settings: Arc<Settings>, image: MetadataImage, rng: SeededRng) -> Self {
        Self {
            config_overrides: GroupConfigOverrides::from_image(&image, settings.node_id),
            streams_configs: streams::StreamsGroupConfigs::from_metadata(&image, &settings),
            share_configs: share::ShareGroupConfigs::from_image(&image, &settings),
            settings,
            rng,
            groups: BTreeMap::new(),
            offsets: Offsets::default(),
            rebalance_history: RebalanceHistories::default(),
            counters: EventCounters::default(),
            topic_hashes: TopicHashCache::default(),
            last_new_topic_offset: image.provenance().offset.0,
            last_replayed_group: None,
            image,
        }
    }

    /// Returns the group with the given ID.
    #[must_use]
    pub fn group(&self, id: &str) -> Option<&Group> {
        self.groups.get(id)
    }

    /// Returns the IDs of all groups, in order.
    pub fn group_ids(&self) -> impl Iterator<Item = &GroupId> {
        self.groups.keys()
    }

    /// Returns the committed offsets.
    #[must_use]
    pub fn offsets(&self) -> &Offsets {
        &self.offsets
    }

    /// Returns the groups' recent event history.
    #[must_use]
    pub fn rebalance_history(&self) -> &RebalanceHistories {
        &self.rebalance_history
    }

    /// Returns the assignment interval in ms that applies to the ID `group` as a consumer group, a share group and a
    /// streams group, in that order.
    #[must_use]
    pub fn assignment_intervals_ms(&self, group: &str) -> [i32; 3] {
        let consumer_override_ms = self
            .config_overrides
            .for_group(group)
            .assignment_interval_ms;
        let consumer_bounds = self.settings.consumer.assignment_interval;

        let consumer_ms = consumer_bounds.effective_value(consumer_override_ms);
        let share_ms = self.share_configs.for_group(group).assignment_interval_ms;
        let streams_ms = self
            .streams_configs
            .group_config(group)
            .assignment_interval_ms;

        [consumer_ms, share_ms, streams_ms]
    }

    /// Returns `id` as a `GroupId`. Reuses the reference-counted string of an existing group, and otherwise allocates a
    /// new one.
    pub(crate) fn intern_group_id(&self, id: &str) -> GroupId {
        match self.groups.get_key_value(id) {
            Some((interned, _)) => Arc::clone(interned),
            None => Arc::from(id),
        }
    }

    /// Returns `ids` without repetitions of existing groups, which bounds the size of a describe response.
    pub(crate) fn ids_to_describe<'a>(&self, ids: &[&'a str]) -> Vec<&'a str> {
        let mut seen = BTreeSet::new();
        let mut distinct = Vec::new();
        for &id in ids {
            if self.groups.contains_key(id) {
                let is_first_mention = seen.insert(id);
                if !is_first_mention {
                    continue;
                }
            }
            distinct.push(id);
        }

        distinct
    }

    pub(crate) fn remove(&mut self, id: &str) {
        self.groups.remove(id);
        self.rebalance_history.remove_group(id);
    }
}
