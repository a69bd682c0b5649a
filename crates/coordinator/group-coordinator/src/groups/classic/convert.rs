//! Converts to and from classic groups for online migration (KIP-848). A consumer group is downgraded to a classic
//! group when the last member that uses the consumer protocol leaves. A classic group is dissolved when it is upgraded
//! to a consumer group.

use super::errors::{join_error, sync_error};
use super::rebalance::prepare_rebalance;
use super::{
    CONSUMER_PROTOCOL_TYPE, ClassicGroup, Member, OperationContext, State, rebalance_if_uncovered,
};
use crate::groups::consumer::{self, ConsumerGroup};
use coordinator_core::{CurrentTime, Effects};
use metadata::MetadataImage;
use protocol::consumer_protocol;
use protocol::messages::consumer_protocol_assignment::{
    ConsumerProtocolAssignment, TopicPartition,
};
use protocol::wire::{DecodeError, EncodeError};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, Uuid};

/// An error converting a member's embedded protocol data.
#[derive(Debug)]
pub(crate) enum ConversionError {
    Read(DecodeError),
    Write(EncodeError),
}

impl From<DecodeError> for ConversionError {
    fn from(error: DecodeError) -> Self {
        Self::Read(error)
    }
}

impl From<EncodeError> for ConversionError {
    fn from(error: EncodeError) -> Self {
        Self::Write(error)
    }
}

impl std::fmt::Display for ConversionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConversionError::Read(error) => error.fmt(f),
            ConversionError::Write(error) => error.fmt(f),
        }
    }
}

impl ClassicGroup {
    /// Builds a classic group from a consumer group's members, except those in `leaving`. All remaining members use the
    /// classic protocol.
    ///
    /// Each member is assigned the partitions that it currently owns, whereas Kafka uses the member's target
    /// assignment. The two are identical once all members have reached their target. Before that, using the target is
    /// unsafe: if the coordinator moves before the next rebalance completes, the first member to send SyncGroup would
    /// consume partitions that another member still owns.
    ///
    /// # Errors
    ///
    /// Fails if a subscription has no valid version.
    pub(crate) fn from_consumer_group(
        consumers: &ConsumerGroup,
        leaving: &BTreeSet<String>,
        image: &MetadataImage,
        now: CurrentTime,
    ) -> Result<Self, ConversionError> {
        let mut group = Self {
            state: State::Stable,
            previous: State::Empty,
            state_timestamp: now.cluster().stamp.0,
            generation: consumers.epoch(),
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
            ..Self::new_simple()
        };

        for (id, member) in consumers.members() {
            if leaving.contains(id) {
                continue;
            }
            if let Some(member) = Member::from_consumer_member(member) {
                group.insert_member(id.clone(), member);
            }
        }

        group.protocol = group.select_protocol();
        group.subscribed = group.compute_subscribed_topics();

        let protocol = group.protocol.clone().unwrap_or_default();
        for (id, member) in &mut group.members {
            let version = consumer_protocol::version(member.metadata(&protocol))?;
            let owned = partitions_by_topic(&consumers.members()[id]);
            member.assignment = assignment_bytes(owned.into_iter(), image, version)?;
        }

        Ok(group)
    }

    /// Starts the members' session timers. Also starts a rebalance if `rebalance` gives a reason, or if a partition has
    /// no owner.
    pub(crate) fn start_sessions(
        &mut self,
        operation: &mut OperationContext<'_>,
        rebalance: Option<String>,
    ) {
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in &ids {
            self.renew_session(operation, id);
        }
        if let Some(reason) = rebalance {
            prepare_rebalance(self, operation, reason);
        }
        rebalance_if_uncovered(self, operation);
    }

    /// Tells members with a pending JoinGroup or SyncGroup to rejoin, because the group is becoming a consumer group.
    pub(crate) fn tell_members_to_rejoin(&mut self, effects: &mut Effects<crate::GroupShardState>) {
        for (id, member) in &mut self.members {
            if let Some(request_id) = member.awaiting_join.take() {
                effects.reply(
                    request_id,
                    Ok(join_error(ErrorCode::RebalanceInProgress, id)),
                );
            }
            if let Some(request_id) = member.awaiting_sync.take() {
                effects.reply(request_id, Ok(sync_error(ErrorCode::RebalanceInProgress)));
            }
        }
    }
}

impl Member {
    /// Converts a consumer group member, without its assignment. Returns `None` unless it uses the classic protocol.
    fn from_consumer_member(member: &consumer::Member) -> Option<Self> {
        let classic = member.classic.as_ref()?;
        let protocols = classic
            .supported_protocols
            .iter()
            .map(|protocol| (protocol.name.to_string(), protocol.metadata.to_vec()));

        Some(Self {
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: classic.session_timeout_ms,
            protocols: protocols.collect(),
            assignment: Vec::new(),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
            deadline: None,
        })
    }
}

/// Returns the partitions that are assigned to a member or pending revocation.
fn partitions_by_topic(member: &consumer::Member) -> BTreeMap<Uuid, Vec<i32>> {
    let mut topics: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in member.all_partitions() {
        topics.entry(topic).or_default().push(partition);
    }

    topics
}

/// Encodes partitions as a classic consumer assignment, omitting deleted topics.
///
/// # Errors
///
/// Fails if the version is negative.
pub(crate) fn assignment_bytes(
    topics: impl Iterator<Item = (Uuid, Vec<i32>)>,
    image: &MetadataImage,
    version: i16,
) -> Result<Vec<u8>, EncodeError> {
    let topics = topics.filter_map(|(id, partitions)| {
        let topic = Cow::Owned(image.topics().by_id(id)?.name().to_string());
        Some(TopicPartition { topic, partitions })
    });
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: topics.collect(),
        ..ConsumerProtocolAssignment::default()
    };
    consumer_protocol::assignment_bytes(&assignment, version)
}
