//! Online migration (KIP-848). A classic group of consumers is upgraded when a member joins with the consumer protocol,
//! and a consumer group can be downgraded again. `group.consumer.migration.policy` controls which directions are
//! allowed.

use super::inherited::InheritedPartitions;
use super::{ConsumerGroup, Member, MemberState, OwnedPartitions, TopicHashCache, records};
use crate::assignor::TopicPartitions;
use crate::groups::classic;
use crate::groups::classic::ClassicGroup;
use crate::membership::JOIN_EPOCH;
use crate::record::{RECORD_BYTES_MAX, Record};
use crate::settings::Settings;
use metadata::MetadataImage;
use protocol::consumer_protocol;
use protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol,
};
use protocol::messages::consumer_protocol_assignment::TopicPartition;
use protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, CollectMap, ErrorCode};

/// The standard assignors whose assignments may have user data, as in librdkafka. It only records earlier assignments,
/// which a consumer group tracks itself.
const STICKY_ASSIGNORS: [&str; 2] = ["cooperative-sticky", "sticky"];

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

    // A group in its first rebalance has generation 0, which is the epoch of a member that has not joined yet.
    let epoch = group.generation().max(JOIN_EPOCH + 1);
    let (members, has_conflict) =
        convert_members(group, epoch, image).map_err(|error| upgrade_error(id, error.reason()))?;

    let mut upgraded = ConsumerGroup::default();
    for (member_id, member) in group.members().keys().zip(members) {
        upgraded
            .assignment
            .set_target(member_id, Some(without_epochs(&member.assigned)));
        upgraded.update_member(member_id, |new| *new = member);
    }

    // The joining member does not bump the epoch if it is a static member that returns, so a group whose last
    // assignment cannot stay its target starts with a stale one.
    let is_settled = group.state() == classic::State::Stable
        && !has_conflict
        && group.uncovered_topic(image).is_none()
        && upgraded
            .members()
            .values()
            .all(|member| member.is_reconciled_to(epoch));
    let group_epoch = if is_settled {
        epoch
    } else {
        epoch.saturating_add(1)
    };

    let hash = hashes.combined_hash(image, &upgraded.subscribed_topics());
    upgraded.assignment.set_epoch(group_epoch, hash);
    // Timestamp 0 lets the next assignment run without waiting for the assignment interval.
    upgraded.assignment.set_target_epoch(epoch, 0);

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

/// Converts the members, in the order of their IDs. Also returns whether a partition was in two assignments, in which
/// case the first member keeps it.
fn convert_members(
    group: &ClassicGroup,
    epoch: i32,
    image: &MetadataImage,
) -> Result<(Vec<Member>, bool), ConversionError> {
    let mut partitions = InheritedPartitions::new(image, epoch);

    // Assignments come first, because a member may still report a partition that it has since lost to another.
    let mut assignments = Vec::with_capacity(group.members().len());
    let mut has_conflict = false;
    for member in group.members().values() {
        let mut assigned = OwnedPartitions::new();
        for topic in decode_assignment(member)? {
            has_conflict |= partitions.take(&topic.topic, &topic.partitions, &mut assigned);
        }
        assignments.push(assigned);
    }

    let mut members = Vec::with_capacity(assignments.len());
    for (member, assigned) in group.members().values().zip(assignments) {
        let subscription = decode_subscription(group, member)?;

        let mut pending_revocation = OwnedPartitions::new();
        for topic in &subscription.owned_partitions {
            partitions.take(&topic.topic, &topic.partitions, &mut pending_revocation);
        }
        let state = if pending_revocation.is_empty() {
            MemberState::Stable
        } else {
            MemberState::UnrevokedPartitions
        };

        members.push(Member {
            state,
            epoch,
            previous_epoch: epoch,
            assigned,
            pending_revocation,
            ..from_classic_member(member, &subscription)
        });
    }

    Ok((members, has_conflict))
}

/// Converts a classic group member to a consumer group member, without its epoch and partitions.
fn from_classic_member(
    member: &classic::Member,
    subscription: &ConsumerProtocolSubscription<'_>,
) -> Member {
    let rack_id = subscription
        .rack_id
        .as_deref()
        .filter(|rack| !rack.is_empty());

    Member {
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
        ..Member::default()
    }
}

/// Decodes a member's subscription for the group's protocol.
fn decode_subscription<'a>(
    group: &ClassicGroup,
    member: &'a classic::Member,
) -> Result<ConsumerProtocolSubscription<'a>, ConversionError> {
    // During a rebalance, the group may have no protocol yet, or one that a new member does not list. All of a member's
    // protocols name the same topics.
    let metadata: &[u8] = match (group.protocol(), member.protocols.first()) {
        (Some(protocol), _) if member.supports(protocol) => member.metadata(protocol),
        (_, Some((_, metadata))) => metadata,
        (_, None) => &[],
    };
    consumer_protocol::subscription(metadata).map_err(|_| ConversionError::Bytes)
}

/// Decodes the partitions of a member's last assignment.
fn decode_assignment(member: &classic::Member) -> Result<Vec<TopicPartition<'_>>, ConversionError> {
    if member.assignment.is_empty() {
        return Ok(Vec::new());
    }

    let assignment =
        consumer_protocol::assignment(&member.assignment).map_err(|_| ConversionError::Bytes)?;
    // User data is the state of a custom client-side assignor, which a consumer group cannot preserve.
    let user_data = assignment.user_data.as_deref().unwrap_or_default();
    let is_sticky = STICKY_ASSIGNORS.iter().any(|name| member.supports(name));
    if !user_data.is_empty() && !is_sticky {
        return Err(ConversionError::UserData);
    }

    Ok(assignment.assigned_partitions)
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
