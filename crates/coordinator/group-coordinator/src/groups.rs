//! All groups that belong to one partition of `__consumer_offsets`. Routes each request and record to its group by ID
//! and group type.

pub mod classic;
pub mod consumer;
pub mod offsets;
pub(crate) mod operation_context;
pub mod share;
pub(crate) mod stats;
pub mod streams;

use crate::group_id::GroupId;
use crate::groups::classic::{ClassicGroup, OperationContext};
use crate::groups::consumer::{
    ConsumerGroup, ConsumerRuntimeState, GroupConfigOverrides, TopicHashCache,
};
use crate::groups::offsets::Offsets;
use crate::groups::operation_context::ReplayableGroup;
use crate::groups::share::ShareGroup;
use crate::groups::streams::{StreamsGroup, StreamsRuntimeState};
use crate::rebalance_history::RebalanceHistories;
use crate::{EventCounters, Record, Settings};
use coordinator_core::{
    CurrentTime, Effects, PendingRequestId, RecordOrigin, StateMachine, TransactionOutcome,
};
use metadata::{MetadataImage, TopicImage};
use protocol::messages as m;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Bound;
use std::sync::Arc;
use types::{NodeId, ProducerId, SeededRng, Uuid};

/// The sender and time of a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'a> {
    /// The current time.
    pub now: CurrentTime,
    /// The handle for responding to the request.
    pub request_id: PendingRequestId,
    /// Version of the request.
    pub version: i16,
    /// The client ID from the request header, or empty if there is none.
    pub client_id: &'a str,
    /// The client's address in Kafka's format, such as `/127.0.0.1`.
    pub client_host: &'a str,
}

/// A group of any type.
#[derive(Debug)]
pub enum Group {
    /// A classic group, whose members compute the assignment themselves.
    Classic(ClassicGroup),
    /// A consumer group, whose assignment the coordinator computes (KIP-848).
    Consumer(ConsumerGroup, ConsumerRuntimeState),
    /// A streams group, whose members are assigned tasks of an application's topology (KIP-1071).
    Streams(StreamsGroup, StreamsRuntimeState),
    /// A share group, whose members consume the same partitions cooperatively (KIP-932).
    Share(ShareGroup, share::ShareRuntimeState),
}

impl Group {
    /// Returns the number of members.
    #[must_use]
    pub fn member_count(&self) -> usize {
        match self {
            Group::Classic(group) => group.members().len(),
            Group::Consumer(group, _) => group.members().len(),
            Group::Streams(group, _) => group.members().len(),
            Group::Share(group, _) => group.members().len(),
        }
    }

    /// Returns Kafka's name for the group type, such as `classic`.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Group::Classic(_) => "classic",
            Group::Consumer(..) => "consumer",
            Group::Streams(..) => streams::GROUP_TYPE,
            Group::Share(..) => share::GROUP_TYPE,
        }
    }

    /// Returns Kafka's name for the group's state, such as `Stable`.
    pub(crate) fn state_name(&self) -> &'static str {
        match self {
            Group::Classic(group) => group.state().name(),
            Group::Consumer(group, _) => group.state().name(),
            Group::Streams(group, _) => group.state().name(),
            Group::Share(group, _) => group.state().name(),
        }
    }

    /// Returns the protocol type, which is empty for a group that only holds offsets.
    pub(crate) fn protocol_type(&self) -> &str {
        match self {
            Group::Classic(group) => group.protocol_type().unwrap_or_default(),
            Group::Consumer(..) => classic::CONSUMER_PROTOCOL_TYPE,
            Group::Streams(..) => streams::GROUP_TYPE,
            Group::Share(..) => share::GROUP_TYPE,
        }
    }
}

/// A response from the group coordinator.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The JoinGroup response.
    Join(m::join_group_response::JoinGroupResponse<'static>),
    /// The SyncGroup response.
    Sync(m::sync_group_response::SyncGroupResponse<'static>),
    /// The Heartbeat response.
    Heartbeat(m::heartbeat_response::HeartbeatResponse),
    /// The LeaveGroup response.
    Leave(m::leave_group_response::LeaveGroupResponse<'static>),
    /// The OffsetCommit response.
    OffsetCommit(m::offset_commit_response::OffsetCommitResponse<'static>),
    /// One group of the OffsetFetch response.
    OffsetFetch(m::offset_fetch_response::OffsetFetchResponseGroup<'static>),
    /// The OffsetDelete response.
    OffsetDelete(m::offset_delete_response::OffsetDeleteResponse<'static>),
    /// The part of a ListGroups response that covers the groups in this `__consumer_offsets` partition.
    List(Vec<m::list_groups_response::ListedGroup<'static>>),
    /// The part of a DescribeGroups response that covers the groups in this `__consumer_offsets` partition.
    Describe(Vec<m::describe_groups_response::DescribedGroup<'static>>),
    /// The ConsumerGroupHeartbeat response.
    ConsumerHeartbeat(
        m::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse<'static>,
    ),
    /// The part of a ConsumerGroupDescribe response that covers the groups in this `__consumer_offsets` partition.
    ConsumerDescribe(Vec<m::consumer_group_describe_response::DescribedGroup<'static>>),
    /// The StreamsGroupHeartbeat response.
    StreamsHeartbeat(Box<streams::StreamsHeartbeatResult>),
    /// The part of a StreamsGroupDescribe response that covers the groups in this `__consumer_offsets` partition.
    StreamsDescribe(Vec<m::streams_group_describe_response::DescribedGroup<'static>>),
    /// The ShareGroupHeartbeat response.
    ShareHeartbeat(Box<share::HeartbeatOutcome>),
    /// The part of a ShareGroupDescribe response that covers the groups in this `__consumer_offsets` partition.
    ShareDescribe(Vec<m::share_group_describe_response::DescribedGroup<'static>>),
    /// The partitions for which a share group has state.
    SharePartitions(share::PartitionsByTopicId),
    /// The group coordinator's result for AlterShareGroupOffsets. It is sent to the client once the share coordinator
    /// has accepted the new offsets.
    AlterShareOffsets(share::AlterOffsetsResult),
    /// The group coordinator's intermediate result for DeleteShareGroupOffsets. The share coordinator must delete the
    /// state of the listed topics next.
    ShareDeleted(share::ShareStateDeletion),
    /// The share groups being deleted, each with the partitions whose state the share coordinator must delete.
    DeletingShareGroups(Vec<(String, share::PartitionsByTopicId)>),
    /// The part of a DeleteGroups response that covers the groups in this `__consumer_offsets` partition.
    Delete(Vec<m::delete_groups_response::DeletableGroupResult<'static>>),
    /// An empty response, used for transaction markers and topology description updates.
    Done,
}

/// Identifies a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// One of the given group's deadlines. When the timer fires, the group checks which of its deadlines is due.
    Group(GroupId),
    /// The periodic check for expired offsets.
    OffsetRetention,
}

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
    config_overrides: GroupConfigOverrides,
    streams_configs: streams::StreamsGroupConfigs,
    share_configs: share::ShareGroupConfigs,
    /// The metadata log offset of the most recent topic creation. Regex subscriptions that were resolved before this
    /// offset must be resolved again.
    last_new_topic_offset: i64,
    /// During log replay, the ID of the group that the last offset record belonged to. That group is known to exist, so
    /// the remaining records of the same offset commit can skip the group lookup.
    last_replayed_group: Option<Box<str>>,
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

    /// Applies a metadata update: deletes the offsets of deleted topics, and marks groups that use a changed topic for
    /// refresh. `topics` were created, deleted, or got other partitions or replicas.
    pub fn on_metadata(
        &mut self,
        _now: CurrentTime,
        image: MetadataImage,
        topics: &[Uuid],
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut changes = MetadataChanges {
            topics: BTreeSet::new(),
            racks_changed: !broker_racks(&self.image).eq(broker_racks(&image)),
            streams_configs_changed: false,
        };
        let mut deleted_topics = Vec::new();
        for topic_id in topics {
            let old_topic = self.image.topics().by_id(*topic_id);
            let new_topic = image.topics().by_id(*topic_id);
            for topic in [old_topic, new_topic].into_iter().flatten() {
                changes.topics.insert(topic.name().to_string());
            }

            match (old_topic, new_topic) {
                (Some(deleted), None) => {
                    deleted_topics.push((*topic_id, Arc::clone(deleted.name())))
                }
                (None, Some(created)) => {
                    self.last_new_topic_offset = image.provenance().offset.0;
                    self.delete_offsets_of_predecessors(created, effects);
                }
                (Some(_), Some(_)) | (None, None) => {}
            }
        }

        let streams_configs = streams::StreamsGroupConfigs::from_metadata(&image, &self.settings);
        changes.streams_configs_changed = streams_configs != self.streams_configs;

        self.streams_configs = streams_configs;
        self.config_overrides = GroupConfigOverrides::from_image(&image, self.settings.node_id);
        self.share_configs = share::ShareGroupConfigs::from_image(&image, &self.settings);
        self.image = image;

        self.remove_deleted_topics(&deleted_topics, effects);
        self.invalidate_cached_metadata(&changes);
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

    /// Returns a classic group and the context for operating on it.
    pub(crate) fn classic_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(&'a mut ClassicGroup, OperationContext<'a>)> {
        let (id, Group::Classic(group)) = get_id_and_group_mut(&mut self.groups, id)? else {
            return None;
        };

        let operation = OperationContext {
            id,
            now,
            settings: &self.settings,
            rng: &mut self.rng,
            history: &mut self.rebalance_history,
            counters: &mut self.counters,
            effects,
        };
        Some((group, operation))
    }

    /// Returns a consumer group and the context for operating on it.
    pub(crate) fn consumer_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(
        &'a mut ConsumerGroup,
        &'a mut ConsumerRuntimeState,
        consumer::OperationContext<'a>,
    )> {
        let (id, Group::Consumer(group, runtime)) = get_id_and_group_mut(&mut self.groups, id)?
        else {
            return None;
        };

        let operation = consumer::OperationContext {
            config: consumer::ConsumerGroupConfig {
                settings: &self.settings,
                overrides: self.config_overrides.for_group(&id),
                last_new_topic_offset: self.last_new_topic_offset,
            },
            id,
            now,
            image: &self.image,
            topic_hashes: &mut self.topic_hashes,
            rebalance_history: &mut self.rebalance_history,
            event_counters: &mut self.counters,
            effects,
        };
        Some((group, runtime, operation))
    }

    /// Returns a streams group and the context for operating on it.
    pub(crate) fn streams_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(
        &'a mut StreamsGroup,
        &'a mut StreamsRuntimeState,
        streams::OperationContext<'a>,
    )> {
        let (id, Group::Streams(group, runtime)) = get_id_and_group_mut(&mut self.groups, id)?
        else {
            return None;
        };

        let operation = streams::OperationContext {
            config: self.streams_configs.group_config(&id),
            id,
            now,
            image: &self.image,
            topic_hashes: &mut self.topic_hashes,
            rebalance_history: &mut self.rebalance_history,
            event_counters: &mut self.counters,
            effects,
        };
        Some((group, runtime, operation))
    }

    /// Returns a share group and the context for operating on it.
    pub(crate) fn share_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(
        &'a mut ShareGroup,
        &'a mut share::ShareRuntimeState,
        share::OperationContext<'a>,
    )> {
        let (id, Group::Share(group, runtime)) = get_id_and_group_mut(&mut self.groups, id)? else {
            return None;
        };

        let operation = share::OperationContext {
            config: self.share_configs.for_group(&id),
            id,
            now,
            image: &self.image,
            topic_hashes: &mut self.topic_hashes,
            rebalance_history: &mut self.rebalance_history,
            event_counters: &mut self.counters,
            effects,
        };
        Some((group, runtime, operation))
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

/// Returns a group and its reference-counted ID using a single map lookup. Avoiding a second lookup matters because a
/// lookup accounts for half the cost of handling a heartbeat.
fn get_id_and_group_mut<'a>(
    groups: &'a mut BTreeMap<GroupId, Group>,
    id: &str,
) -> Option<(GroupId, &'a mut Group)> {
    let (first_id, group) = groups
        .range_mut::<str, _>((Bound::Included(id), Bound::Unbounded))
        .next()?;
    if **first_id != *id {
        return None;
    }

    Some((Arc::clone(first_id), group))
}

impl StateMachine for GroupShardState {
    type Record = Record;
    type Reply = Reply;
    type Timer = Timer;
    type PostCommitAction = Infallible;

    fn apply(&mut self, record: &Record, origin: RecordOrigin) {
        match record {
            Record::LegacyOffset(key, value) | Record::Offset(key, value) => {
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
