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
    if !settings.consumer.migration.allows_upgrade() {
        return Err(upgrade_error(id, "online upgrade is disabled"));
    }
    if !group.uses_consumer_protocol() {
        return Err(upgrade_error(
            id,
            "the group does not use the consumer embedded protocol",
        ));
    }
    if group.members().len() > settings.consumer.size_max {
        return Err(upgrade_error(
            id,
            "the group size exceeds the consumer group maximum size",
        ));
    }

    let mut upgraded = ConsumerGroup::default();
    for (member_id, member) in group.members() {
        let member = from_classic_member(group, member, image)
            .map_err(|error| upgrade_error(id, error.reason()))?;
        upgraded
            .assignment
            .set_target(member_id, Some(without_epochs(&member.assigned)));
        upgraded.update_member(member_id, |new| *new = member);
    }

    let hash = hashes.combined_hash(image, &upgraded.subscribed_topics());
    upgraded.assignment.set_epoch(group.generation(), hash);
    // Timestamp 0 lets the next assignment run without waiting for the assignment interval.
    upgraded.assignment.set_target_epoch(group.generation(), 0);

    let records = upgraded.creation_records(id);
    if records
        .iter()
        .any(|record| record.encoded_len() > RECORD_BYTES_MAX)
    {
        return Err(upgrade_error(
            id,
            "a member's metadata is too large to fit in a record",
        ));
    }

    Ok(upgraded)
}

fn upgrade_error(id: &str, reason: &str) -> ApiError {
    let message = format!("Cannot upgrade classic group {id} to consumer group because {reason}.");
    ApiError::new(ErrorCode::GroupIdNotFound, message)
}

enum ConversionError {
    Bytes,
    /// The assignment contains user data from a custom client-side assignor. An upgrade to a consumer group would lose
    /// that data.
    UserData,
}

impl ConversionError {
    fn reason(&self) -> &'static str {
        match self {
            Self::Bytes => "the embedded consumer protocol is malformed",
            Self::UserData => {
                "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
                 assignor before re-attempting the upgrade"
            }
        }
    }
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
    let assigned = decode_assignment(&member.assignment, group.generation(), image)?;

    // During its first rebalance, the group has not selected a protocol yet. Fall back to the member's first protocol,
    // which is safe because all of a member's protocols carry the same subscription.
    let metadata: &[u8] = match (group.protocol(), member.protocols.first()) {
        (Some(protocol), _) => member.metadata(protocol),
        (None, Some((_, metadata))) => metadata,
        (None, None) => &[],
    };
    let subscription =
        consumer_protocol::subscription(metadata).map_err(|_| ConversionError::Bytes)?;
    let rack_id = subscription
        .rack_id
        .as_deref()
        .filter(|rack| !rack.is_empty());

    Ok(Member {
        instance_id: member.instance_id.clone(),
        rack_id: rack_id.map(str::to_owned),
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

/// Decodes a classic assignment into partitions that are owned since `epoch`. Omits topics that do not exist.
fn decode_assignment(
    bytes: &[u8],
    epoch: i32,
    image: &MetadataImage,
) -> Result<OwnedPartitions, ConversionError> {
    if bytes.is_empty() {
        return Ok(OwnedPartitions::new());
    }

    let assignment = consumer_protocol::assignment(bytes).map_err(|_| ConversionError::Bytes)?;
    // User data is the state of a custom client-side assignor, which a consumer group cannot preserve.
    let user_data = assignment.user_data.as_deref().unwrap_or_default();
    if !user_data.is_empty() {
        return Err(ConversionError::UserData);
    }

    let mut assigned = OwnedPartitions::new();
    for topic in &assignment.assigned_partitions {
        if let Some(topic_image) = image.topics().by_name(&topic.topic) {
            let partitions = topic.partitions.iter().map(|partition| (*partition, epoch));
            assigned.insert(topic_image.id(), partitions.collect());
        }
    }

    Ok(assigned)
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
    departing: DepartingMembers<'_>,
    settings: &Settings,
) -> bool {
    if !settings.consumer.migration.allows_downgrade() {
        return false;
    }

    let members = group.members();
    match departing {
        DepartingMembers::Removed(ids) => {
            let mut remaining = members.iter().filter(|(id, _)| !ids.contains(*id));
            let remaining_count = remaining.clone().count();
            let all_are_classic = remaining.all(|(_, member)| member.classic.is_some());

            all_are_classic && remaining_count > 0 && remaining_count <= settings.classic_size_max
        }
        DepartingMembers::Replaced(id) => {
            let replaces_consumer = members
                .get(id)
                .is_some_and(|member| member.classic.is_none());
            let mut others = members.iter().filter(|(other_id, _)| *other_id != id);
            let others_are_classic = others.all(|(_, member)| member.classic.is_some());

            replaces_consumer && others_are_classic && members.len() <= settings.classic_size_max
        }
    }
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
    let classic = ClassicGroup::from_consumer_group(group, leaving, image, now)
        .map_err(|error| downgrade_error(id, &error.to_string()))?;

    if classic.metadata_record(id).encoded_len() > RECORD_BYTES_MAX {
        return Err(downgrade_error(
            id,
            "the members' metadata is too large to fit in a record",
        ));
    }

    Ok(classic)
}

fn downgrade_error(id: &str, reason: &str) -> ApiError {
    let message = format!("Cannot downgrade the classic group {id}: {reason}.");
    ApiError::new(ErrorCode::GroupIdNotFound, message)
}

impl ConsumerGroup {
    /// Returns the records that create the group, in Kafka's order.
    pub(super) fn creation_records(&self, id: &str) -> Vec<Record> {
        let mut creation = Vec::new();
        for (member_id, member) in self.members() {
            creation.push(records::member_record(id, member_id, member));
        }
        creation.push(records::epoch_record(
            id,
            self.epoch(),
            self.assignment.metadata_hash,
        ));

        let no_partitions = TopicPartitions::new();
        for member_id in self.members().keys() {
            let target = self.target_assignment(member_id).unwrap_or(&no_partitions);
            creation.push(records::target_record(id, member_id, target));
        }
        creation.push(records::target_epoch(
            id,
            self.target_epoch(),
            self.assignment.target_timestamp,
        ));

        for (member_id, member) in self.members() {
            creation.push(records::current_assignment_record(id, member_id, member));
        }

        creation
    }
}
