//! A member of a consumer group.

use protocol::messages::consumer_group_current_member_assignment_value as current;
use protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ConsumerGroupMemberMetadataValue,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// A member's partitions, by topic ID and partition index. The value is the epoch at which the partition was assigned
/// to the member.
pub type OwnedPartitions = BTreeMap<Uuid, BTreeMap<i32, i32>>;

/// A member's reconciliation state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// The member owns its full target assignment for its epoch.
    #[default]
    Stable,
    /// The member must revoke partitions before it can advance.
    UnrevokedPartitions,
    /// The member is waiting for other members to release partitions.
    UnreleasedPartitions,
    /// A state that this version does not recognize, because it was written to the log by a newer version.
    Unknown,
}

impl MemberState {
    fn from_code(code: i8) -> Self {
        match code {
            0 => Self::Stable,
            1 => Self::UnrevokedPartitions,
            2 => Self::UnreleasedPartitions,
            _ => Self::Unknown,
        }
    }

    fn code(self) -> i8 {
        match self {
            Self::Stable => 0,
            Self::UnrevokedPartitions => 1,
            Self::UnreleasedPartitions => 2,
            Self::Unknown => 127,
        }
    }
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.rack`.
    pub rack_id: Option<String>,
    /// The member's client ID.
    pub client_id: String,
    /// The member's address in Kafka's format.
    pub client_host: String,
    /// The topics subscribed to by name.
    pub topics: BTreeSet<String>,
    /// The subscribed regular expression, or empty for none.
    pub topic_regex: Option<String>,
    /// Rebalance timeout in ms: how long the member may take to revoke partitions.
    pub rebalance_timeout_ms: i32,
    /// The requested server-side assignor.
    pub assignor: Option<String>,
    /// The session timeout and protocols, if the member uses the classic protocol.
    pub classic: Option<ClassicMemberMetadata<'static>>,
    /// The reconciliation state.
    pub state: MemberState,
    /// The member epoch, which is the epoch of the latest target assignment that the member has advanced to.
    pub epoch: i32,
    /// The previous member epoch.
    pub previous_epoch: i32,
    /// The assigned partitions.
    pub assigned: OwnedPartitions,
    /// The partitions pending revocation.
    pub pending_revocation: OwnedPartitions,
}

impl Default for Member {
    fn default() -> Self {
        Self {
            instance_id: None,
            rack_id: None,
            client_id: String::new(),
            client_host: String::new(),
            topics: BTreeSet::new(),
            topic_regex: Some(String::new()),
            rebalance_timeout_ms: -1,
            assignor: None,
            classic: None,
            state: MemberState::Stable,
            epoch: 0,
            previous_epoch: -1,
            assigned: OwnedPartitions::new(),
            pending_revocation: OwnedPartitions::new(),
        }
    }
}

impl Member {
    /// Returns the subscribed regular expression, if any.
    #[must_use]
    pub fn subscribed_regex(&self) -> Option<&str> {
        self.topic_regex
            .as_deref()
            .filter(|regex| !regex.is_empty())
    }

    /// Returns whether the member has fully reconciled to the target of `epoch`.
    #[must_use]
    pub fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// Returns the assigned partitions and those pending revocation.
    pub(crate) fn all_partitions(&self) -> Vec<(Uuid, i32)> {
        let both = self.assigned.iter().chain(&self.pending_revocation);
        both.flat_map(|(topic, partitions)| partitions.keys().map(|partition| (*topic, *partition)))
            .collect()
    }

    /// Returns whether the partition is assigned to the member, and not pending revocation.
    pub(super) fn is_assigned(&self, topic: Uuid, partition: i32) -> bool {
        contains_partition(&self.assigned, topic, partition)
    }

    /// Returns the session timeout of a classic-protocol member, or 0 for any other member.
    pub(super) fn classic_session_timeout_ms(&self) -> i32 {
        self.classic
            .as_ref()
            .map_or(0, |classic| classic.session_timeout_ms)
    }

    /// Returns the epoch at which the member was assigned a partition that it owns or is revoking.
    pub(crate) fn assignment_epoch(&self, topic: Uuid, partition: i32) -> Option<i32> {
        let lookup = |owned: &OwnedPartitions| owned.get(&topic)?.get(&partition).copied();
        lookup(&self.assigned).or_else(|| lookup(&self.pending_revocation))
    }

    pub(super) fn advance_epoch(&mut self, epoch: i32) {
        self.previous_epoch = self.epoch;
        self.epoch = epoch;
    }

    pub(crate) fn apply_metadata(&mut self, value: &ConsumerGroupMemberMetadataValue<'static>) {
        let owned_text = |text: &Option<Cow<'_, str>>| text.as_deref().map(str::to_owned);
        self.instance_id = owned_text(&value.instance_id);
        self.rack_id = owned_text(&value.rack_id);
        self.client_id = value.client_id.to_string();
        self.client_host = value.client_host.to_string();
        self.topics = value
            .subscribed_topic_names
            .iter()
            .map(ToString::to_string)
            .collect();
        self.topic_regex = owned_text(&value.subscribed_topic_regex);
        self.rebalance_timeout_ms = value.rebalance_timeout_ms;
        self.assignor = owned_text(&value.server_assignor);
        self.classic.clone_from(&value.classic_member_metadata);
    }

    pub(super) fn to_metadata_value(&self) -> ConsumerGroupMemberMetadataValue<'static> {
        let owned_text = |text: &Option<String>| text.clone().map(Cow::Owned);
        ConsumerGroupMemberMetadataValue {
            instance_id: owned_text(&self.instance_id),
            rack_id: owned_text(&self.rack_id),
            client_id: Cow::Owned(self.client_id.clone()),
            client_host: Cow::Owned(self.client_host.clone()),
            subscribed_topic_names: self.topics.iter().cloned().map(Cow::Owned).collect(),
            subscribed_topic_regex: owned_text(&self.topic_regex),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            server_assignor: owned_text(&self.assignor),
            classic_member_metadata: self.classic.clone(),
            ..ConsumerGroupMemberMetadataValue::default()
        }
    }

    pub(crate) fn apply_current(
        &mut self,
        value: &current::ConsumerGroupCurrentMemberAssignmentValue,
    ) {
        self.epoch = value.member_epoch;
        self.previous_epoch = value.previous_member_epoch;
        self.state = MemberState::from_code(value.state);
        self.assigned =
            owned_partitions_from_record(&value.assigned_partitions, value.member_epoch);
        self.pending_revocation =
            owned_partitions_from_record(&value.partitions_pending_revocation, value.member_epoch);
    }

    pub(super) fn to_current_assignment_value(
        &self,
    ) -> current::ConsumerGroupCurrentMemberAssignmentValue {
        current::ConsumerGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state.code(),
            assigned_partitions: owned_partitions_to_record(&self.assigned),
            partitions_pending_revocation: owned_partitions_to_record(&self.pending_revocation),
            ..current::ConsumerGroupCurrentMemberAssignmentValue::default()
        }
    }
}

pub(super) fn contains_partition(owned: &OwnedPartitions, topic: Uuid, partition: i32) -> bool {
    owned
        .get(&topic)
        .is_some_and(|partitions| partitions.contains_key(&partition))
}

/// Converts the partitions in a member's current assignment record to `OwnedPartitions`. Before version 4.4, Kafka did
/// not record the epoch at which each partition was assigned. For such records, the member epoch is used instead, or 0
/// for a static member that has left temporarily.
fn owned_partitions_from_record(
    listed: &[current::TopicPartitions],
    epoch: i32,
) -> OwnedPartitions {
    let mut owned = OwnedPartitions::new();
    for topic in listed {
        let partitions = topic.partitions.iter().copied();
        let with_epochs = match &topic.assignment_epochs {
            Some(epochs) if epochs.len() == topic.partitions.len() => {
                partitions.zip(epochs.iter().copied()).collect()
            }
            _ => partitions
                .map(|partition| (partition, epoch.max(0)))
                .collect(),
        };
        owned.insert(topic.topic_id, with_epochs);
    }

    owned
}

fn owned_partitions_to_record(owned: &OwnedPartitions) -> Vec<current::TopicPartitions> {
    let topics = owned
        .iter()
        .map(|(topic, partitions)| current::TopicPartitions {
            topic_id: *topic,
            partitions: partitions.keys().copied().collect(),
            assignment_epochs: Some(partitions.values().copied().collect()),
            ..current::TopicPartitions::default()
        });
    topics.collect()
}
