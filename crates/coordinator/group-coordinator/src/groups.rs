//! All groups that belong to one partition of `__consumer_offsets`. Routes each request and record to its group by ID
//! and group type.

mod assignment_state;
pub mod classic;
pub mod consumer;
mod counts;
mod event_counters;
mod group;
mod lookup;
mod modern_group;
pub mod offsets;
pub(crate) mod operation_context;
mod reply;
mod request_context;
mod shard;
pub mod share;
pub(crate) mod stats;
pub mod streams;
mod timer;

pub use event_counters::EventCounters;
pub use group::Group;
pub use reply::Reply;
pub use request_context::RequestContext;
pub use shard::GroupShardState;
pub use timer::Timer;

use crate::Record;
use crate::group_configs::have_group_configs_changed;
use crate::group_id::GroupId;
use crate::groups::classic::ClassicGroup;
use crate::groups::consumer::{ConsumerGroup, GroupConfigOverrides, TopicHashCache};
use crate::groups::operation_context::ReplayableGroup;
use crate::groups::share::ShareGroup;
use crate::groups::streams::StreamsGroup;
use coordinator_core::{CurrentTime, Effects, RecordOrigin, StateMachine, TransactionOutcome};
use metadata::{MetadataImage, TopicImage};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use types::{NodeId, ProducerId, Uuid};

impl GroupShardState {
    /// Applies a metadata update: deletes the offsets of deleted topics, and marks groups that use a changed topic for
    /// refresh. `topics` were created, deleted, or got other partitions or replicas.
    pub fn on_metadata(
        &mut self,
        now: CurrentTime,
        image: MetadataImage,
        topics: &[Uuid],
        effects: &mut Effects<GroupShardState>,
    ) {
        let streams_configs_changed = self.reload_configs(&image);
        let changes = MetadataChanges {
            topics: topic_names(topics, [&self.image, &image]),
            racks_changed: !broker_racks(&self.image).eq(broker_racks(&image)),
            streams_configs_changed,
        };

        let mut deleted_topics = Vec::new();
        for topic_id in topics {
            let old_topic = self.image.topics().by_id(*topic_id);
            let new_topic = image.topics().by_id(*topic_id);
            match (old_topic, new_topic) {
                (Some(deleted), None) => {
                    deleted_topics.push((*topic_id, Arc::clone(deleted.name())))
                }
                (None, Some(created)) => {
                    // Regex subscriptions that were resolved before this offset must be resolved again.
                    self.last_new_topic_offset = image.provenance().offset.0;
                    // Offsets of an earlier topic with this name remain if the coordinator missed its deletion.
                    self.delete_offsets_of_predecessors(created, effects);
                }
                (Some(_), Some(_)) | (None, None) => {}
            }
        }

        self.image = image;

        self.remove_deleted_topics(&deleted_topics, effects);
        self.invalidate_cached_metadata(&changes);
        self.rebalance_unwatched_groups(now, &changes.topics, effects);
    }

    /// Applies the configs of groups and brokers in `image`. Returns whether those of a streams group have changed.
    fn reload_configs(&mut self, image: &MetadataImage) -> bool {
        if !have_group_configs_changed(&self.image, image) {
            return false;
        }

        self.config_overrides = GroupConfigOverrides::from_image(image, self.settings.node_id);
        self.share_configs = share::ShareGroupConfigs::from_image(image, &self.settings);

        let streams_configs = streams::StreamsGroupConfigs::from_metadata(image, &self.settings);
        let has_changed = streams_configs != self.streams_configs;
        self.streams_configs = streams_configs;
        has_changed
    }

    /// Rebalances the classic groups whose leader may not notice that one of `topics` has new partitions.
    fn rebalance_unwatched_groups(
        &mut self,
        now: CurrentTime,
        topics: &BTreeSet<String>,
        effects: &mut Effects<GroupShardState>,
    ) {
        if topics.is_empty() {
            return;
        }

        let mut unwatched = Vec::new();
        for (id, group) in &self.groups {
            if let Group::Classic(group) = group
                && group.may_miss_changes_of(topics)
            {
                unwatched.push(GroupId::clone(id));
            }
        }

        for id in unwatched {
            if let Some((group, mut operation)) = self.classic_context(&id, now, effects) {
                classic::rebalance_if_uncovered(group, &mut operation);
            }
        }
    }

    /// Removes the share state and the committed offsets of deleted topics, given by ID and name.
    fn remove_deleted_topics(
        &mut self,
        topics: &[(Uuid, Arc<str>)],
        effects: &mut Effects<GroupShardState>,
    ) {
        if topics.is_empty() {
            return;
        }

        let topic_ids: Vec<Uuid> = topics.iter().map(|(id, _)| *id).collect();
        self.remove_share_topics(&topic_ids, effects);

        for (id, name) in topics {
            for record in self.offsets.topic_tombstones(*id, name) {
                effects.append(record);
                effects.allow_batch_split();
            }
        }
    }

    /// Discards the topic hashes and resolved topologies that `changes` may have made stale.
    fn invalidate_cached_metadata(&mut self, changes: &MetadataChanges) {
        let affects_all_topologies = changes.streams_configs_changed || changes.racks_changed;
        if changes.topics.is_empty() && !affects_all_topologies {
            return;
        }

        // A topic's hash includes the racks of its replicas, so any topic may be affected.
        if changes.racks_changed {
            self.topic_hashes = TopicHashCache::default();
        }
        for name in &changes.topics {
            self.topic_hashes.invalidate(name);
        }

        for group in self.groups.values_mut() {
            match group {
                Group::Consumer(group, runtime) => {
                    if changes.racks_changed || group.is_subscribed_to_any(&changes.topics) {
                        runtime.invalidate_metadata_hash();
                    }
                }
                Group::Streams(group, runtime) => {
                    if affects_all_topologies || group.topology_depends_on_any(&changes.topics) {
                        runtime.invalidate_topology();
                    }
                }
                Group::Share(group, runtime) => {
                    if changes.racks_changed || group.is_subscribed_to_any(&changes.topics) {
                        runtime.invalidate_metadata_hash();
                    }
                }
                Group::Classic(_) => {}
            }
        }
    }

    /// Deletes the offsets of the topics that were deleted and created again while no coordinator had this shard.
    ///
    /// Those of a topic that is merely absent stay, because recovered metadata may have forgotten it.
    fn delete_offsets_of_recreated_topics(&self, effects: &mut Effects<GroupShardState>) {
        for (name, committed_id) in self.offsets.topics() {
            if let Some(topic) = self.image.topics().by_name(name)
                && committed_id != Uuid::ZERO
                && committed_id != topic.id()
            {
                self.delete_offsets_of_predecessors(topic, effects);
            }
        }
    }

    /// Deletes the offsets that would make groups skip the first records of `topic`. They outlive their own topic if
    /// the coordinator fails or is loading when that is deleted.
    fn delete_offsets_of_predecessors(
        &self,
        topic: &TopicImage,
        effects: &mut Effects<GroupShardState>,
    ) {
        for record in self
            .offsets
            .predecessor_tombstones(topic.id(), topic.name())
        {
            effects.append(record);
            effects.allow_batch_split();
        }
    }

    /// Applies a record to its group, whose type is `G`. If the group does not exist, it is created, unless the record
    /// is a tombstone. Records may arrive in an unexpected order.
    fn apply_group_record<G: ReplayableGroup>(&mut self, record: &Record) {
        let id = record.group();
        match self.groups.get_mut(id).and_then(G::downcast_mut) {
            Some(_) if G::is_removed_by(record) => self.remove(id),
            Some(group) => group.apply(record),
            None if record.is_tombstone() => {}
            // No group of type `G` has this ID, so create one. The new group may replace a group of another type with
            // the same ID: either a classic group that exists only to hold offsets, or an older group from earlier in
            // the log.
            None => {
                let mut group = G::default();
                group.apply(record);
                let id = self.intern_group_id(id);
                self.groups.insert(id, group.into_group());
            }
        }
    }

    /// Creates a simple classic group to hold committed offsets, unless a group with this ID exists.
    fn ensure_classic_group(&mut self, id: &str, origin: RecordOrigin) {
        let is_replayed = matches!(origin, RecordOrigin::Replayed { .. });
        if is_replayed && self.last_replayed_group.as_deref() == Some(id) {
            return;
        }

        self.last_replayed_group = if is_replayed { Some(id.into()) } else { None };
        if !self.groups.contains_key(id) {
            self.groups
                .insert(Arc::from(id), Group::Classic(ClassicGroup::new_simple()));
        }
    }
}

/// Returns the names that the topics with these IDs have in any of the `images`.
fn topic_names(ids: &[Uuid], images: [&MetadataImage; 2]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for image in images {
        let topics = ids.iter().filter_map(|id| image.topics().by_id(*id));
        names.extend(topics.map(|topic| topic.name().to_string()));
    }
    names
}

/// What a metadata update changed.
struct MetadataChanges {
    /// The names of the topics that were created, deleted, or got other partitions or replicas.
    topics: BTreeSet<String>,
    racks_changed: bool,
    streams_configs_changed: bool,
}

/// Returns the brokers that have a rack, each with its rack. Racks are part of a topic's metadata hash.
fn broker_racks(image: &MetadataImage) -> impl Iterator<Item = (NodeId, &str)> {
    image
        .brokers()
        .filter_map(|broker| Some((broker.node(), broker.record.rack.as_deref()?)))
}

impl StateMachine for GroupShardState {
    type Record = Record;
    type Reply = Reply;
    type Timer = Timer;
    type PostCommitAction = Infallible;

    fn apply(&mut self, record: &Record, origin: RecordOrigin) {
        match record {
            Record::LegacyOffset(key, value) | Record::Offset(key, value) => {
                // Offsets committed without group membership have no group record, so they create the group.
                if value.is_some() {
                    self.ensure_classic_group(&key.group, origin);
                }
                self.offsets.apply(key, value.as_ref(), origin);
                return;
            }

            Record::Classic(key, Some(value)) => {
                let id = self.intern_group_id(&key.group);
                self.groups
                    .insert(id, Group::Classic(ClassicGroup::from_record(value)));
            }
            Record::Classic(key, None) => {
                // The tombstone must not remove a group of another type that now has this ID.
                if matches!(self.groups.get(&*key.group), Some(Group::Classic(_))) {
                    self.remove(&key.group);
                }
            }

            Record::Consumer(..)
            | Record::ConsumerPartitions(..)
            | Record::ConsumerMember(..)
            | Record::ConsumerTarget(..)
            | Record::ConsumerTargetMember(..)
            | Record::ConsumerCurrent(..)
            | Record::ConsumerRegex(..) => self.apply_group_record::<ConsumerGroup>(record),

            Record::Streams(..)
            | Record::StreamsMember(..)
            | Record::StreamsTarget(..)
            | Record::StreamsTargetMember(..)
            | Record::StreamsCurrent(..)
            | Record::StreamsTopology(..) => self.apply_group_record::<StreamsGroup>(record),

            Record::Share(..)
            | Record::ShareMember(..)
            | Record::ShareTarget(..)
            | Record::ShareTargetMember(..)
            | Record::ShareCurrent(..)
            | Record::ShareStates(..) => self.apply_group_record::<ShareGroup>(record),
        }

        // The record may have removed the group that `ensure_classic_group` remembers as existing.
        self.last_replayed_group = None;
    }

    fn end_transaction(&mut self, producer: ProducerId, outcome: TransactionOutcome) {
        self.offsets.end_transaction(producer, outcome);
    }

    fn on_loaded(&mut self, now: CurrentTime, effects: &mut Effects<Self>) {
        self.last_replayed_group = None;
        self.delete_offsets_of_recreated_topics(effects);

        let ids: Vec<GroupId> = self.groups.keys().cloned().collect();
        for id in ids {
            if let Some((group, mut operation)) = self.classic_context(&id, now, effects) {
                classic::on_loaded(group, &mut operation);
            } else if let Some((group, runtime, mut operation)) =
                self.consumer_context(&id, now, effects)
            {
                consumer::on_loaded(group, runtime, &mut operation);
            } else if let Some((group, runtime, mut operation)) =
                self.streams_context(&id, now, effects)
            {
                streams::on_loaded(group, runtime, &mut operation);
            } else if let Some((group, runtime, mut operation)) =
                self.share_context(&id, now, effects)
            {
                share::on_loaded(group, runtime, &mut operation);
            }
        }

        self.schedule_offset_expiration(now, effects);
    }

    fn on_timer(&mut self, now: CurrentTime, timer: &Timer, effects: &mut Effects<Self>) {
        match timer {
            Timer::Group(id) => match self.groups.get(id) {
                Some(Group::Consumer(..)) => consumer::on_timer(self, id, now, effects),
                Some(Group::Streams(..)) => streams::on_timer(self, id, now, effects),
                Some(Group::Share(..)) => share::on_timer(self, id, now, effects),
                Some(Group::Classic(_)) | None => {
                    if let Some((group, mut operation)) = self.classic_context(id, now, effects) {
                        classic::on_timer(group, &mut operation);
                    }
                }
            },
            Timer::OffsetRetention => {
                self.expire_offsets(now, effects);
                self.schedule_offset_expiration(now, effects);
            }
        }
    }

    fn record_bytes(record: &Record) -> usize {
        record.encoded_len()
    }
}

#[cfg(test)]
mod tests;
