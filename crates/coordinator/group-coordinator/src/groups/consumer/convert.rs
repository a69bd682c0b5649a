//! Online migration (KIP-848). A classic group of consumers is upgraded when a member joins with the consumer protocol,
//! and a consumer group can be downgraded again. `group.consumer.migration.policy` controls which directions are
//! allowed.

use super::{ConsumerGroup, Member, MemberState, OwnedPartitions, TopicHashCache, records};
use crate::assignor::TopicPartitions;
use crate::groups::classic;
use crate::groups::classic::ClassicGroup;
use crate::record::{RECORD_BYTES_MAX, Record};
use crate::settings::Settings;
use metadata::MetadataImage;
use protocol::consumer_protocol;
use protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, CollectMap, ErrorCode};

/// Builds the consumer group that a classic group would be upgraded to.
///
/// # Errors
///
/// Returns GROUP_ID_NOT_FOUND if the group cannot be upgraded. This tells a consumer-protocol client that no such
/// consumer group exists.
pub(super) fn build_upgraded_group(
    id: &str,
    group: &ClassicGroup,
    settings: &Settings,
    image: &MetadataImage,
    hashes: &mut TopicHashCache,
) -> Result<ConsumerGroup, ApiError> {
    let reject = |reason: &str| {
        let reason =
            format!("Cannot upgrade classic group {id} to consumer group because {reason}.");
        Err(ApiError::new(ErrorCode::GroupIdNotFound, reason))
    };
    if !settings.consumer.migration.allows_upgrade() {
        return reject("online upgrade is disabled");
    }
    if !group.uses_consumer_protocol() {
        return reject("the group does not use the consumer embedded protocol");
    }
    if group.members().len() > settings.consumer.size_max {
        return reject("the group size exceeds the consumer group maximum size");
    }
    let mut upgraded = ConsumerGroup::default();
    for (member_id, member) in group.members() {
        match from_classic_member(group, member, image) {
            Ok(member) => {
                upgraded.set_target(member_id, Some(without_epochs(&member.assigned)));
                upgraded.update_member(member_id, |new| *new = member);
            }
            Err(ConversionError::Bytes) => {
                return reject("the embedded consumer protocol is malformed");
            }
            Err(ConversionError::UserData) => {
                return reject(
                    "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default assignor before re-attempting the upgrade",
                );
            }
        }
    }
    let hash = hashes.combined_hash(image, &upgraded.subscribed_topics());
    upgraded.set_epoch(group.generation(), hash);
    upgraded.set_target_epoch(group.generation(), 0);
    if upgraded
        .creation_records(id)
        .iter()
        .any(|record| record.encoded_len() > RECORD_BYTES_MAX)
    {
        return reject("a member's metadata is too large to fit in a record");
    }
    Ok(upgraded)
}

enum ConversionError {
    Bytes,
    /// The assignment contains user data from a custom client-side assignor. An upgrade to a consumer group would lose
    /// that data.
    UserData,
}

fn without_epochs(owned: &OwnedPartitions) -> TopicPartitions {
    owned
        .iter()
        .map(|(topic, partitions)| (*topic, partitions.keys().copied().collect()))
        .collect_map()
}

/// Converts a classic group member to a consumer group member. The member's last assignment becomes both its current
/// assignment and its target assignment.
fn from_classic_member(
    group: &ClassicGroup,
    member: &classic::Member,
    image: &MetadataImage,
) -> Result<Member, ConversionError> {
    let mut assigned = OwnedPartitions::new();
    if !member.assignment.is_empty() {
        let assignment = consumer_protocol::assignment(&member.assignment)
            .map_err(|_| ConversionError::Bytes)?;
        if assignment
            .user_data
            .as_deref()
            .is_some_and(|data| !data.is_empty())
        {
            return Err(ConversionError::UserData);
        }
        for topic in &assignment.assigned_partitions {
            if let Some(found) = image.topics().by_name(&topic.topic) {
                let partitions = topic
                    .partitions
                    .iter()
                    .map(|partition| (*partition, group.generation()));
                assigned.insert(found.id(), partitions.collect());
            }
        }
    }
    // During its first rebalance, the group has not selected a protocol yet. Fall back to the member's first protocol,
    // which is safe because all of a member's protocols carry the same subscription.
    let first = || {
        member
            .protocols
            .first()
            .map_or(&[][..], |(_, metadata)| metadata)
    };
    let metadata = group
        .protocol()
        .map_or_else(first, |protocol| member.metadata(protocol));
    let subscription =
        consumer_protocol::subscription(metadata).map_err(|_| ConversionError::Bytes)?;
    Ok(Member {
        instance_id: member.instance_id.clone(),
        rack_id: subscription
            .rack_id
            .as_deref()
            .filter(|rack| !rack.is_empty())
            .map(str::to_owned),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        topics: subscription
            .topics
            .iter()
            .map(ToString::to_string)
            .collect(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        classic: Some(classic_metadata(
            member.session_timeout_ms,
            member.protocols.iter(),
        )),
        state: MemberState::Stable,
        epoch: group.generation(),
        previous_epoch: group.generation(),
        assigned,
        ..Member::default()
    })
}

/// Builds the `ClassicMemberMetadata` that is stored for a classic-protocol member. It holds the member's session
/// timeout and supported protocols.
pub(super) fn classic_metadata<'a>(
    session_timeout_ms: i32,
    protocols: impl Iterator<Item = &'a (String, Vec<u8>)>,
) -> ClassicMemberMetadata<'static> {
    let protocols = protocols.map(|(name, metadata)| ClassicProtocol {
        name: Cow::Owned(name.clone()),
        metadata: Cow::Owned(metadata.clone()),
        ..ClassicProtocol::default()
    });
    ClassicMemberMetadata {
        session_timeout_ms,
        supported_protocols: protocols.collect(),
        ..ClassicMemberMetadata::default()
    }
}

/// Members that are departing from a group.
#[derive(Clone, Copy, Debug)]
pub(super) enum DepartingMembers<'a> {
    /// Members that leave or are fenced.
    Removed(&'a BTreeSet<String>),
    /// A static member that is replaced by a classic-protocol member.
    Replaced(&'a str),
}

/// Returns whether the consumer group is downgraded to a classic group when the given members leave or are replaced. A
/// downgrade requires that all remaining members use the classic protocol.
pub(super) fn is_downgrade(
    group: &ConsumerGroup,
    going: DepartingMembers<'_>,
    settings: &Settings,
) -> bool {
    let (others_are_classic, staying) = match going {
        DepartingMembers::Removed(ids) => {
            let mut staying = group.members().iter().filter(|(id, _)| !ids.contains(*id));
            let count = staying.clone().count();
            (
                count > 0 && staying.all(|(_, member)| member.classic.is_some()),
                count,
            )
        }
        DepartingMembers::Replaced(id) => {
            let is_consumer = |member_id: &str| {
                group
                    .members()
                    .get(member_id)
                    .is_some_and(|member| member.classic.is_none())
            };
            let mut others = group.members().iter().filter(|(other, _)| *other != id);
            (
                is_consumer(id) && others.all(|(_, member)| member.classic.is_some()),
                group.members().len(),
            )
        }
    };
    others_are_classic
        && settings.consumer.migration.allows_downgrade()
        && staying <= settings.classic_size_max
}

/// Builds a classic group from the remaining members.
///
/// # Errors
///
/// Returns GROUP_ID_NOT_FOUND if the members' metadata cannot be parsed or does not fit in one record.
pub(super) fn build_downgraded_group(
    id: &str,
    group: &ConsumerGroup,
    leaving: &BTreeSet<String>,
    image: &MetadataImage,
    now: coordinator_core::CurrentTime,
) -> Result<ClassicGroup, ApiError> {
    let reject = |reason: &dyn std::fmt::Display| {
        ApiError::new(
            ErrorCode::GroupIdNotFound,
            format!("Cannot downgrade the classic group {id}: {reason}."),
        )
    };
    let classic = ClassicGroup::from_consumer_group(group, leaving, image, now)
        .map_err(|error| reject(&error))?;
    if classic.metadata_record(id).encoded_len() > RECORD_BYTES_MAX {
        return Err(reject(
            &"the members' metadata is too large to fit in a record",
        ));
    }
    Ok(classic)
}

impl ConsumerGroup {
    /// Returns the records that create the group, in Kafka's order.
    pub(super) fn creation_records(&self, id: &str) -> Vec<Record> {
        let mut all: Vec<Record> = self
            .members()
            .iter()
            .map(|(member_id, member)| records::member_record(id, member_id, member))
            .collect();
        all.push(records::epoch_record(id, self.epoch(), self.metadata_hash));
        let nothing = TopicPartitions::new();
        all.extend(self.members().keys().map(|member_id| {
            records::target_record(
                id,
                member_id,
                self.target_assignment(member_id).unwrap_or(&nothing),
            )
        }));
        all.push(records::target_epoch(
            id,
            self.target_epoch(),
            self.target_timestamp,
        ));
        all.extend(
            self.members().iter().map(|(member_id, member)| {
                records::current_assignment_record(id, member_id, member)
            }),
        );
        all
    }
}
