//! The state of a classic group, and its record.

use super::member::{Member, ProtocolSupportCounts};
use super::stored_generation::StoredGeneration;
use crate::errors::error_from_code;
use crate::rebalance_history::PartitionOwners;
use crate::record::RECORD_BYTES_MAX;
use crate::{GroupShardState, Record};
use coordinator_core::{CurrentTime, Effects};
use protocol::consumer_protocol;
use protocol::messages::group_metadata_key::GroupMetadataKey;
use protocol::messages::group_metadata_value::{GroupMetadataValue, MemberMetadata};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, ErrorCode, MonotonicTime};

/// The protocol type of consumers.
pub const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// The state of a classic group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The group has no members, but may have committed offsets.
    Empty,
    /// Waiting for members to join.
    PreparingRebalance,
    /// Waiting for the leader's assignment.
    CompletingRebalance,
    /// Every member has an assignment.
    Stable,
}

impl State {
    /// All states.
    pub const ALL: [State; 4] = [
        State::Empty,
        State::PreparingRebalance,
        State::CompletingRebalance,
        State::Stable,
    ];

    /// Returns Kafka's name for the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::PreparingRebalance => "PreparingRebalance",
            State::CompletingRebalance => "CompletingRebalance",
            State::Stable => "Stable",
        }
    }
}

/// The kind of deadline that ends the join phase of a rebalance (the `PreparingRebalance` state).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JoinWait {
    /// The initial rebalance delay of a previously empty group, which is extended when new members join (KIP-134).
    /// `delay_ms` is the length of the current delay, and `remaining_ms` is the total time left for extensions.
    Initial { delay_ms: i32, remaining_ms: i32 },
    /// The rebalance timeout of a group that already had members.
    Rebalance,
}

/// A group of the classic protocol.
#[derive(Debug)]
pub struct ClassicGroup {
    pub(super) state: State,
    pub(super) previous: State,
    /// When `state` was entered, in ms since the Unix epoch, or -1 if the log does not record it.
    pub(super) state_timestamp: i64,
    pub(super) generation: i32,
    pub(super) protocol_type: Option<String>,
    pub(super) protocol: Option<String>,
    pub(super) leader: Option<String>,
    pub(super) members: BTreeMap<String, Member>,
    /// The number of members that support each protocol.
    pub(super) supported: ProtocolSupportCounts,
    /// Member ids by instance id.
    pub(super) static_members: BTreeMap<String, String>,
    /// The member IDs that were handed out in a MEMBER_ID_REQUIRED response, each with the deadline by which the member
    /// must rejoin using that ID (KIP-394).
    pub(super) pending_joins: BTreeMap<String, MonotonicTime>,
    pub(super) pending_syncs: BTreeSet<String>,
    pub(super) join_deadline: Option<(MonotonicTime, JoinWait)>,
    pub(super) sync_deadline: Option<MonotonicTime>,
    pub(super) new_member_added: bool,
    /// The subscribed topics, if the members are consumers and their subscriptions can be parsed.
    pub(super) subscribed: Option<BTreeSet<String>>,
    /// Whether the process that computed the assignment is known to be the leader. It then rejoins when a subscribed
    /// topic grows.
    pub(super) is_leader_watching: bool,
    pub(super) stored: StoredGeneration,
}

impl ClassicGroup {
    /// Creates an empty group for a first JoinGroup request.
    pub(crate) fn new(now: CurrentTime) -> Self {
        Self {
            state_timestamp: now.cluster().stamp.0,
            ..Self::new_simple()
        }
    }

    /// Creates a simple group: one that has no members and only stores committed offsets. Its clients assign partitions
    /// without the coordinator.
    pub(crate) fn new_simple() -> Self {
        Self {
            state: State::Empty,
            previous: State::Empty,
            state_timestamp: -1,
            generation: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            supported: ProtocolSupportCounts::default(),
            static_members: BTreeMap::new(),
            pending_joins: BTreeMap::new(),
            pending_syncs: BTreeSet::new(),
            join_deadline: None,
            sync_deadline: None,
            new_member_added: false,
            subscribed: None,
            is_leader_watching: false,
            stored: StoredGeneration::default(),
        }
    }

    /// Restores a group from its log record.
    pub(crate) fn from_record(value: &GroupMetadataValue<'static>) -> Self {
        // The record has no state field. A rebalance in progress is not persisted.
        let state = if value.members.is_empty() {
            State::Empty
        } else {
            State::Stable
        };
        let mut group = Self {
            state,
            state_timestamp: value.current_state_timestamp,
            generation: value.generation,
            protocol_type: Some(value.protocol_type.to_string()).filter(|name| !name.is_empty()),
            protocol: value.protocol.as_deref().map(str::to_owned),
            leader: value.leader.as_deref().map(str::to_owned),
            stored: StoredGeneration::new(value),
            ..Self::new_simple()
        };

        for member in &value.members {
            group.insert_member(
                member.member_id.to_string(),
                Member::from_record(member, value.protocol.as_deref()),
            );
        }

        group.subscribed = group.compute_subscribed_topics();
        group
    }

    pub(super) fn insert_member(&mut self, id: String, member: Member) {
        if let Some(instance) = &member.instance_id {
            self.static_members.insert(instance.clone(), id.clone());
        }
        self.pending_joins.remove(&id);
        if self.leader.is_none() {
            self.leader = Some(id.clone());
        }

        self.supported.add(&member);
        let replaced = self.members.insert(id, member);
        if let Some(replaced) = replaced {
            self.supported.remove(&replaced);
        }
    }

    /// Removes a member. If it was the leader, another member becomes leader.
    pub(super) fn remove_member(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id);
        if let Some(member) = &member {
            self.supported.remove(member);
            if let Some(instance) = &member.instance_id {
                self.static_members.remove(instance);
            }
        }

        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending_joins.remove(id);
        self.pending_syncs.remove(id);

        member
    }

    pub(super) fn transition(&mut self, to: State, now: CurrentTime) {
        self.previous = self.state;
        self.state = to;
        self.state_timestamp = now.cluster().stamp.0;
    }

    pub(super) fn joined_count(&self) -> usize {
        self.members
            .values()
            .filter(|member| member.awaiting_join.is_some())
            .count()
    }

    pub(super) fn has_all_joined(&self) -> bool {
        self.pending_joins.is_empty()
            && self
                .members
                .values()
                .all(|member| member.awaiting_join.is_some())
    }

    pub(super) fn rebalance_timeout_ms(&self) -> i32 {
        self.members
            .values()
            .map(|member| member.rebalance_timeout_ms)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn is_leader(&self, id: &str) -> bool {
        self.leader.as_deref() == Some(id)
    }

    /// Returns whether a member with these protocols is compatible with the group.
    pub(super) fn supports_protocols(
        &self,
        protocol_type: &str,
        protocols: &[(String, Vec<u8>)],
    ) -> bool {
        if self.state == State::Empty {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|(name, _)| self.is_candidate(name))
    }

    fn is_candidate(&self, protocol: &str) -> bool {
        self.supported.supporter_count(protocol) == self.members.len()
    }

    /// Selects the group's protocol: among the protocols that all members support, the one that the most members
    /// prefer. Ties are broken by protocol name.
    pub(super) fn select_protocol(&self) -> Option<String> {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut preferences = member.protocols.iter().map(|(name, _)| name.as_str());
            let vote = preferences.find(|name| self.is_candidate(name))?;
            *votes.entry(vote).or_default() += 1;
        }

        let most_votes = votes.values().max().copied()?;
        let (winner, _) = votes.into_iter().find(|(_, count)| *count == most_votes)?;
        Some(winner.to_owned())
    }

    pub(super) fn compute_subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        if self.members.is_empty() {
            return Some(BTreeSet::new());
        }

        let protocol = self.protocol.as_ref()?;
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            let member_topics =
                consumer_protocol::subscribed_topics(member.metadata(protocol)).ok()?;
            topics.extend(member_topics);
        }

        Some(topics)
    }

    /// Returns the subscribed topics, if the members are consumers and their subscriptions can be parsed.
    pub(crate) fn known_subscribed_topics(&self) -> Option<&BTreeSet<String>> {
        self.subscribed.as_ref()
    }

    /// Returns the owner of each partition, if the members are consumers and their assignments can be parsed.
    pub(crate) fn partition_owners(&self) -> PartitionOwners {
        let mut owners = PartitionOwners::new();
        if !self.uses_consumer_protocol() {
            return owners;
        }

        for (id, member) in &self.members {
            let id: Arc<str> = id.as_str().into();
            let Ok(assigned) = consumer_protocol::assigned_partitions(&member.assignment) else {
                return PartitionOwners::new();
            };

            for (topic, partitions) in assigned {
                let topic: Arc<str> = topic.into();
                for partition in partitions {
                    owners.insert((Arc::clone(&topic), partition), Arc::clone(&id));
                }
            }
        }

        owners
    }

    /// Checks that the member exists and is not fenced by another member with the same instance ID.
    pub(super) fn check_member(&self, id: &str, instance: Option<&str>) -> Result<(), ApiError> {
        if let Some(instance) = instance {
            match self.static_members.get(instance) {
                None => return Err(error_from_code(ErrorCode::UnknownMemberId)),
                Some(holder_id) if holder_id != id => {
                    return Err(error_from_code(ErrorCode::FencedInstanceId));
                }
                Some(_) => {}
            }
        }

        if self.members.contains_key(id) {
            Ok(())
        } else {
            Err(error_from_code(ErrorCode::UnknownMemberId))
        }
    }

    /// Writes the group's current generation to the log.
    pub(crate) fn persist(&mut self, id: &str, effects: &mut Effects<GroupShardState>) {
        let value = self.metadata_value();
        self.stored = StoredGeneration::new(&value);
        effects.append_applied(Record::Classic(metadata_key(id), Some(value)));
    }

    /// Writes the ID that a static member has got during a rebalance, if the log has another one for its instance.
    pub(super) fn persist_member_id(
        &mut self,
        id: &str,
        instance: &str,
        effects: &mut Effects<GroupShardState>,
    ) {
        let member_id = &self.static_members[instance];
        if let Some(value) = self.stored.replace_member_id(instance, member_id) {
            effects.append_applied(Record::Classic(metadata_key(id), Some(value)));
        }
    }

    /// Returns the group's metadata record.
    pub(crate) fn metadata_record(&self, id: &str) -> Record {
        Record::Classic(metadata_key(id), Some(self.metadata_value()))
    }

    fn metadata_value(&self) -> GroupMetadataValue<'static> {
        let mut members = Vec::with_capacity(self.members.len());
        for (member_id, member) in &self.members {
            let subscription = match &self.protocol {
                Some(protocol) => member.metadata(protocol).to_vec(),
                None => Vec::new(),
            };
            members.push(MemberMetadata {
                member_id: Cow::Owned(member_id.clone()),
                group_instance_id: member.instance_id.clone().map(Cow::Owned),
                client_id: Cow::Owned(member.client_id.clone()),
                client_host: Cow::Owned(member.client_host.clone()),
                rebalance_timeout: member.rebalance_timeout_ms,
                session_timeout: member.session_timeout_ms,
                subscription: Cow::Owned(subscription),
                assignment: Cow::Owned(member.assignment.clone()),
                ..MemberMetadata::default()
            });
        }

        GroupMetadataValue {
            protocol_type: Cow::Owned(self.protocol_type.clone().unwrap_or_default()),
            generation: self.generation,
            protocol: self.protocol.clone().map(Cow::Owned),
            leader: self.leader.clone().map(Cow::Owned),
            current_state_timestamp: self.state_timestamp,
            members,
            ..GroupMetadataValue::default()
        }
    }

    /// Returns whether the group's metadata record is within the maximum record size.
    pub(super) fn fits_in_record(&self, id: &str) -> bool {
        self.metadata_record(id).encoded_len() <= RECORD_BYTES_MAX
    }

    /// Returns a new group's initial record, without a protocol, generation or members.
    pub(super) fn initial_record(&self, id: &str) -> Record {
        let value = GroupMetadataValue {
            protocol: None,
            leader: None,
            current_state_timestamp: self.state_timestamp,
            ..GroupMetadataValue::default()
        };
        Record::Classic(metadata_key(id), Some(value))
    }

    /// Returns the tombstone that deletes the group.
    pub(crate) fn tombstone(id: &str) -> Record {
        Record::Classic(metadata_key(id), None)
    }
}

fn metadata_key(id: &str) -> GroupMetadataKey<'static> {
    GroupMetadataKey {
        group: Cow::Owned(id.to_owned()),
    }
}

/// Accessors and checks used by other modules.
impl ClassicGroup {
    /// Returns the group's state.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns the generation ID, which each rebalance increments.
    #[must_use]
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// Returns the protocol type, such as `consumer`, or `None` for a group that only holds offsets.
    #[must_use]
    pub fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// Returns the selected protocol (the assignor).
    #[must_use]
    pub fn protocol(&self) -> Option<&str> {
        self.protocol.as_deref()
    }

    /// Returns the members by ID.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// Returns whether the group is in the `Empty` state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.state == State::Empty
    }

    /// Returns whether the protocol type is `consumer`.
    #[must_use]
    pub fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    /// Returns whether the group subscribes to `topic`. Consumers whose subscriptions cannot be parsed count as
    /// subscribed to every topic.
    #[must_use]
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.contains(topic),
            None => self.uses_consumer_protocol(),
        }
    }

    /// Returns the time at which the retention period starts for an offset committed at `commit_timestamp`. Returns
    /// `None` if offsets cannot expire in the group's current state (KIP-211).
    #[must_use]
    pub fn offset_retention_start(&self, commit_timestamp: i64) -> Option<i64> {
        if self.protocol_type.is_none() {
            return Some(commit_timestamp);
        }
        match self.state {
            State::Empty if self.state_timestamp >= 0 => Some(self.state_timestamp),
            State::Empty => Some(commit_timestamp),
            State::Stable if self.uses_consumer_protocol() && self.subscribed.is_some() => {
                Some(commit_timestamp)
            }
            State::Stable | State::PreparingRebalance | State::CompletingRebalance => None,
        }
    }

    /// Checks that the group can be deleted.
    pub(crate) fn check_delete(&self) -> Result<(), ApiError> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(error_from_code(ErrorCode::NonEmptyGroup))
        }
    }

    /// Checks that the group allows OffsetDelete: it must be empty or have the protocol type `consumer`.
    pub(crate) fn check_delete_offsets(&self) -> Result<(), ApiError> {
        if self.is_empty() || self.uses_consumer_protocol() {
            Ok(())
        } else {
            Err(error_from_code(ErrorCode::NonEmptyGroup))
        }
    }
}
