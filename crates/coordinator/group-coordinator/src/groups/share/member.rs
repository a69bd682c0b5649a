//! A member of a share group.

use crate::assignor::TopicPartitions;
use protocol::messages::share_group_current_member_assignment_value::{
    ShareGroupCurrentMemberAssignmentValue, TopicPartitions as AssignedPartitions,
};
use protocol::messages::share_group_member_metadata_value::ShareGroupMemberMetadataValue;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::CollectMap;

/// A member of a share group.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The member's `client.rack`.
    pub rack_id: Option<String>,
    /// The member's client ID.
    pub client_id: String,
    /// The member's address in Kafka's format.
    pub client_host: String,
    /// The subscribed topics.
    pub topics: BTreeSet<String>,
    /// The member epoch, which is the epoch of the latest target assignment that the member has advanced to.
    pub epoch: i32,
    /// The previous member epoch.
    pub previous_epoch: i32,
    /// The assigned partitions.
    pub assigned: TopicPartitions,
}

impl Default for Member {
    fn default() -> Self {
        Self {
            rack_id: None,
            client_id: String::new(),
            client_host: String::new(),
            topics: BTreeSet::new(),
            epoch: 0,
            previous_epoch: -1,
            assigned: TopicPartitions::new(),
        }
    }
}

impl Member {
    pub(super) fn to_member_metadata_value(&self) -> ShareGroupMemberMetadataValue<'static> {
        ShareGroupMemberMetadataValue {
            rack_id: self.rack_id.clone().map(Cow::Owned),
            client_id: Cow::Owned(self.client_id.clone()),
            client_host: Cow::Owned(self.client_host.clone()),
            subscribed_topic_names: self.topics.iter().cloned().map(Cow::Owned).collect(),
            ..ShareGroupMemberMetadataValue::default()
        }
    }

    pub(super) fn apply_metadata(&mut self, value: &ShareGroupMemberMetadataValue<'_>) {
        self.rack_id = value.rack_id.as_deref().map(str::to_owned);
        self.client_id = value.client_id.to_string();
        self.client_host = value.client_host.to_string();
        self.topics = value
            .subscribed_topic_names
            .iter()
            .map(ToString::to_string)
            .collect();
    }

    pub(super) fn to_assignment_value(&self) -> ShareGroupCurrentMemberAssignmentValue {
        let assigned = self
            .assigned
            .iter()
            .map(|(topic, partitions)| AssignedPartitions {
                topic_id: *topic,
                partitions: partitions.iter().copied().collect(),
                ..AssignedPartitions::default()
            });
        ShareGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            assigned_partitions: assigned.collect(),
            ..ShareGroupCurrentMemberAssignmentValue::default()
        }
    }

    pub(super) fn apply_current(&mut self, value: &ShareGroupCurrentMemberAssignmentValue) {
        self.epoch = value.member_epoch;
        self.previous_epoch = value.previous_member_epoch;
        let topics = value.assigned_partitions.iter();
        self.assigned = topics
            .map(|topic| (topic.topic_id, topic.partitions.iter().copied().collect()))
            .collect_map();
    }
}
