//! Handles ConsumerGroupHeartbeat (KIP-848): a member joins, reports its subscription and owned partitions, and
//! receives its assignment.

use super::reconcile::Reconciliation;
use super::validate::{self, ValidatedHeartbeat};
use super::{
    ConsumerGroup, ConsumerRuntimeState, LEAVE_EPOCH, Member, OperationContext, STATIC_LEAVE_EPOCH,
    convert, leave, records, regex, target,
};
use crate::ClassicGroup;
use crate::assignor::TopicPartitions;
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::membership::{JOIN_EPOCH, UNCHANGED_TIMEOUT_MS};
use coordinator_core::{CurrentTime, Effects};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::consumer_group_heartbeat_response::{
    Assignment, ConsumerGroupHeartbeatResponse, TopicPartitions as ResponsePartitions,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, Uuid};

/// Handles a ConsumerGroupHeartbeat request.
pub(crate) fn heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    if let Err(error) =
        validate::validate_request_fields(request, cx.version, &shard.settings.consumer)
    {
        return effects.reply(cx.request_id, Err(error));
    }

    let result = match request.member_epoch {
        LEAVE_EPOCH | STATIC_LEAVE_EPOCH => {
            leave::handle_leave_heartbeat(shard, cx, request, effects)
        }
        _ => handle_heartbeat(shard, cx, request, effects),
    };
    effects.reply(cx.request_id, result.map(Reply::ConsumerHeartbeat));
}

/// The group, if any, that already had the group ID when the first consumer-protocol member joined.
enum PreviousGroup {
    Absent,
    /// An empty classic group. It is replaced, and its offsets are kept.
    EmptyClassic,
    /// A classic group with members. Holds the consumer group that it is upgraded to.
    Classic(Box<ConsumerGroup>),
}

/// Returns what a new consumer group with this ID would replace. Only a joining member may create the group.
fn previous_group(
    shard: &mut GroupShardState,
    id: &str,
    is_joining: bool,
) -> Result<PreviousGroup, ApiError> {
    match shard.groups.get(id) {
        Some(Group::Classic(group)) if is_joining && group.is_empty() => {
            Ok(PreviousGroup::EmptyClassic)
        }
        Some(Group::Classic(group)) if is_joining => {
            let upgraded = convert::build_upgraded_group(
                id,
                group,
                &shard.settings,
                &shard.image,
                &mut shard.topic_hashes,
            )?;
            Ok(PreviousGroup::Classic(Box::new(upgraded)))
        }
        // The sender was expelled, and the group has become a classic one since. Java's consumer joins again after this
        // error, but exits after GROUP_ID_NOT_FOUND.
        Some(Group::Classic(group)) if group.uses_consumer_protocol() || group.is_empty() => {
            let reason = format!("Group {id} has no members that use the consumer protocol.");
            Err(ApiError::new(ErrorCode::UnknownMemberId, reason))
        }
        Some(_) => Err(ApiError::new(
            ErrorCode::GroupIdNotFound,
            format!("Group {id} is not a consumer group."),
        )),
        None if is_joining => Ok(PreviousGroup::Absent),
        None => Err(ApiError::new(
            ErrorCode::GroupIdNotFound,
            format!("Consumer group {id} not found."),
        )),
    }
}

/// Handles a heartbeat from a member that joins or stays. Creates the group only once the heartbeat is validated.
fn handle_heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<ConsumerGroupHeartbeatResponse<'static>, ApiError> {
    let id = &*request.group_id;
    let member_id = match &*request.member_id {
        "" => Cow::Owned(Uuid::random(&mut shard.rng).to_string()),
        requested => Cow::Borrowed(requested),
    };

    let admitted = match shard.groups.get(id) {
        Some(Group::Consumer(group, _)) => {
            let size_max = shard.settings.consumer.size_max;
            validate::validate_membership(group, id, request, size_max, &member_id)?
        }
        Some(_) | None => admit_into_new_group(shard, cx.now, request, &member_id, effects)?,
    };

    let Some((group, runtime, mut operation)) = shard.consumer_context(id, cx.now, effects) else {
        return Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "the group was not found immediately after it was created",
        ));
    };
    apply_heartbeat(
        group,
        runtime,
        &mut operation,
        cx,
        request,
        &member_id,
        admitted,
    )
}

/// Validates a heartbeat for a consumer group that does not exist yet, and creates the group if it is valid.
fn admit_into_new_group(
    shard: &mut GroupShardState,
    now: CurrentTime,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    member_id: &str,
    effects: &mut Effects<GroupShardState>,
) -> Result<ValidatedHeartbeat, ApiError> {
    let id = &*request.group_id;
    let size_max = shard.settings.consumer.size_max;

    let previous = previous_group(shard, id, request.member_epoch == JOIN_EPOCH)?;
    let empty_group = ConsumerGroup::default();
    let group = match &previous {
        PreviousGroup::Classic(upgraded) => upgraded,
        PreviousGroup::EmptyClassic | PreviousGroup::Absent => &empty_group,
    };
    let admitted = validate::validate_membership(group, id, request, size_max, member_id)?;

    create_group(shard, &shard.intern_group_id(id), now, previous, effects);
    Ok(admitted)
}

/// Creates the consumer group, replacing any previous group with this ID.
fn create_group(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    previous: PreviousGroup,
    effects: &mut Effects<GroupShardState>,
) {
    let (group, upgrade_records) = match previous {
        PreviousGroup::Absent | PreviousGroup::EmptyClassic => {
            (ConsumerGroup::default(), Vec::new())
        }
        PreviousGroup::Classic(upgraded) => {
            let records = upgraded.creation_records(id);
            (*upgraded, records)
        }
    };

    let group = Group::Consumer(group, ConsumerRuntimeState::default());
    let replaced = shard.groups.insert(GroupId::clone(id), group);
    if let Some(Group::Classic(mut classic)) = replaced {
        classic.tell_members_to_rejoin(effects);
        effects.append_applied(ClassicGroup::tombstone(id));
    }

    let is_upgrade = !upgrade_records.is_empty();
    if !is_upgrade {
        // A new group has nothing to write yet. The heartbeat that follows writes its first records.
        return;
    }
    for record in upgrade_records {
        effects.append_applied(record);
    }

    start_upgraded_group(shard, id, now, effects);
}

/// Records an upgrade in the rebalance history, and starts the sessions of the classic-protocol members.
fn start_upgraded_group(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, runtime, mut operation)) = shard.consumer_context(id, now, effects) else {
        return;
    };
    operation.record_rebalance_event(
        "upgraded the classic group to a consumer group: a member joined with the consumer protocol".to_owned(),
    );

    // The members' session deadlines were discarded with the classic group.
    for (member_id, member) in group.members() {
        runtime.renew_session(
            &mut operation,
            member_id,
            member.classic_session_timeout_ms(),
        );
    }
}

/// Applies a validated heartbeat: updates the member and the target assignment, and moves the member toward its target.
fn apply_heartbeat(
    group: &mut ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    id: &str,
    admitted: ValidatedHeartbeat,
) -> Result<ConsumerGroupHeartbeatResponse<'static>, ApiError> {
    if let Some(old) = admitted.replaced_member_id {
        replace_static_member(group, runtime, operation, &old, id);
    }

    let updated = updated_member(group.members.get(id), cx, request);
    let has_subscription_changed = update_subscription(group, runtime, operation, id, updated);
    target::update_target_assignment(group, operation)?;

    let owned = validate::reported_owned_partitions(request);
    let has_other_partitions = reconcile(
        group,
        runtime,
        operation,
        id,
        has_subscription_changed,
        owned.as_ref(),
    )?;

    runtime.renew_session(operation, id, operation.session_timeout_ms());
    operation.finish_rebalance_if_stable(group);

    let member = &group.members[id];
    let send_assignment =
        request.member_epoch == JOIN_EPOCH || is_full_request(request) || has_other_partitions;

    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(id.to_owned())),
        member_epoch: member.epoch,
        heartbeat_interval_ms: operation.heartbeat_interval_ms(),
        assignment: send_assignment.then(|| to_response_assignment(member)),
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Returns whether a heartbeat has all fields. A client sends them again after an error or a lost response, so it may
/// have missed its assignment.
fn is_full_request(request: &ConsumerGroupHeartbeatRequest<'_>) -> bool {
    let has_subscription =
        request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();

    has_subscription
        && request.rebalance_timeout_ms != UNCHANGED_TIMEOUT_MS
        && request.topic_partitions.is_some()
}

fn to_response_assignment(member: &Member) -> Assignment {
    let topics = member
        .assigned
        .iter()
        .map(|(topic, partitions)| ResponsePartitions {
            topic_id: *topic,
            partitions: partitions.keys().copied().collect(),
            ..ResponsePartitions::default()
        });
    Assignment {
        topic_partitions: topics.collect(),
        ..Assignment::default()
    }
}

/// Replaces a static member's ID. The member keeps its assignment.
pub(super) fn replace_static_member(
    group: &mut ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    old: &str,
    new: &str,
) {
    let Some(member) = group.members.get(old) else {
        return;
    };
    // The new instance joins at epoch 0. Reconciliation then moves it to the target epoch.
    let member = Member {
        epoch: 0,
        previous_epoch: 0,
        ..member.clone()
    };
    let target = group
        .assignment
        .targets
        .get(old)
        .cloned()
        .unwrap_or_default();

    let instance = member.instance_id.as_deref().unwrap_or_default();
    operation.record_rebalance_event(format!(
        "static member {instance} rejoined as {new}; {old} is fenced"
    ));
    operation
        .rebalance_history
        .replace_member_id(&operation.id, old, new);

    operation.delete_member(group, old);
    let records = [
        records::member_record(&operation.id, new, &member),
        records::target_record(&operation.id, new, &target),
        records::current_assignment_record(&operation.id, new, &member),
    ];
    for record in records {
        operation.apply_and_append(group, record);
    }
    runtime.remove_member(old);
}

/// Returns the member updated with the request's fields, or `None` if nothing changed.
fn updated_member(
    current: Option<&Member>,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Option<Member> {
    // Avoid copying the member if the heartbeat changes nothing, which is true of nearly every heartbeat.
    if request.member_epoch != JOIN_EPOCH
        && current.is_some_and(|member| is_unchanged_by(member, cx, request))
    {
        return None;
    }

    let mut member = current.cloned().unwrap_or_default();
    cx.client_id.clone_into(&mut member.client_id);
    cx.client_host.clone_into(&mut member.client_host);
    // The member now uses the consumer protocol, even if it replaces a classic-protocol member.
    member.classic = None;

    // A join states all fields. What it omits must not be inherited from the static member that it replaces.
    if request.member_epoch == JOIN_EPOCH {
        member.rack_id = None;
        member.topics.clear();
        member.topic_regex = Some(String::new());
        member.assignor = None;
    }

    // A null field keeps its value.
    if let Some(instance) = &request.instance_id {
        member.instance_id = Some(instance.to_string());
    }
    if let Some(rack) = &request.rack_id {
        member.rack_id = Some(rack.to_string());
    }
    if let Some(names) = &request.subscribed_topic_names {
        member.topics = names.iter().map(ToString::to_string).collect();
    }
    if let Some(regex) = &request.subscribed_topic_regex {
        member.topic_regex = Some(regex.to_string());
    }
    if let Some(assignor) = &request.server_assignor {
        member.assignor = Some(assignor.to_string());
    }
    if request.rebalance_timeout_ms != UNCHANGED_TIMEOUT_MS {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }

    (current != Some(&member)).then_some(member)
}

/// Returns whether the heartbeat leaves all of the member's metadata as it is.
fn is_unchanged_by(
    member: &Member,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> bool {
    if let Some(names) = &request.subscribed_topic_names {
        let names: BTreeSet<&str> = names.iter().map(AsRef::as_ref).collect();
        if !names.iter().eq(&member.topics) {
            return false;
        }
    }

    let has_same_client = cx.client_id == member.client_id && cx.client_host == member.client_host;
    let keeps_timeout = request.rebalance_timeout_ms == UNCHANGED_TIMEOUT_MS
        || request.rebalance_timeout_ms == member.rebalance_timeout_ms;

    has_same_client
        && keeps_timeout
        && member.classic.is_none()
        && keeps_value(
            request.instance_id.as_deref(),
            member.instance_id.as_deref(),
        )
        && keeps_value(request.rack_id.as_deref(), member.rack_id.as_deref())
        && keeps_value(
            request.subscribed_topic_regex.as_deref(),
            member.topic_regex.as_deref(),
        )
        && keeps_value(
            request.server_assignor.as_deref(),
            member.assignor.as_deref(),
        )
}

/// Returns whether a nullable request field is null or repeats the current value.
fn keeps_value(requested: Option<&str>, current: Option<&str>) -> bool {
    requested.is_none() || requested == current
}

/// Persists a member's updated metadata and tracks its regex subscription. Bumps the group epoch if the group's
/// subscriptions or assignor changed. Returns whether the member's subscription changed.
pub(super) fn update_subscription(
    group: &mut ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    id: &str,
    updated: Option<Member>,
) -> bool {
    let change = match updated {
        Some(updated) => persist_member(group, operation, id, &updated),
        None => MemberChange::default(),
    };

    if change.requires_assignment || !runtime.is_hash_current {
        operation.refresh_metadata(group, runtime, change.requires_assignment);
    }
    regex::schedule_refresh(group, runtime, operation, change.has_new_regex);

    change.has_subscription_changed
}

/// The consequences of a change to a member's metadata.
#[derive(Default)]
struct MemberChange {
    has_subscription_changed: bool,
    /// Whether the group epoch must be bumped now.
    requires_assignment: bool,
    /// Whether the member is the first to subscribe to its regex.
    has_new_regex: bool,
}

/// Writes a member's updated metadata, and returns what follows from the change.
fn persist_member(
    group: &mut ConsumerGroup,
    operation: &mut OperationContext<'_>,
    id: &str,
    updated: &Member,
) -> MemberChange {
    let current = group.members.get(id);
    record_member_event(operation, id, current, updated);
    let old = current.cloned().unwrap_or_default();
    let old_assignor = target::assignor_name(group, &operation.config.settings.consumer).to_owned();

    let record = records::member_record(&operation.id, id, updated);
    operation.apply_and_append(group, record);
    let regex_update = regex::update_regex(
        group,
        operation,
        old.subscribed_regex(),
        updated.subscribed_regex(),
    );

    let names_changed = old.topics != updated.topics;
    let regex_changed = regex_update != regex::RegexUpdate::Unchanged;
    let regex_topics_changed = regex_update == regex::RegexUpdate::Resolved;
    let assignor_changed =
        target::assignor_name(group, &operation.config.settings.consumer) != old_assignor;
    // If a classic-protocol member replaces a member that had a regex subscription, bump the group epoch now. A
    // regex change normally bumps the epoch later, when the new regex is resolved, but a classic-protocol
    // member has no regex to resolve.
    let classic_dropped_regex = updated.classic.is_some() && regex_changed;

    MemberChange {
        has_subscription_changed: names_changed || regex_changed,
        requires_assignment: names_changed
            || regex_topics_changed
            || classic_dropped_regex
            || assignor_changed,
        has_new_regex: regex_update == regex::RegexUpdate::NeedsResolution,
    }
}

/// Adds an event to the rebalance history if the member is new, changed its subscription or requested a different
/// assignor.
fn record_member_event(
    operation: &mut OperationContext<'_>,
    id: &str,
    current: Option<&Member>,
    updated: &Member,
) {
    let instance = match &updated.instance_id {
        Some(instance) => format!(" (instance {instance})"),
        None => String::new(),
    };
    let Some(current) = current else {
        return operation.record_rebalance_event(format!("{id}{instance} joined as a new member"));
    };

    let has_subscription_changed = current.topics != updated.topics
        || current.subscribed_regex() != updated.subscribed_regex();
    if has_subscription_changed {
        operation.record_rebalance_event(format!("{id}{instance} changed its subscription"));
    } else if current.assignor != updated.assignor {
        let name = updated.assignor.as_deref().unwrap_or_default();
        operation.record_rebalance_event(format!("{id}{instance} requested assignor {name}"));
    }
}

/// Moves a member one step toward its target. Returns whether its assigned partitions changed.
///
/// # Errors
///
/// See [`Reconciliation::reconcile_once`].
pub(super) fn reconcile(
    group: &mut ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    id: &str,
    has_subscription_changed: bool,
    owned: Option<&TopicPartitions>,
) -> Result<bool, ApiError> {
    let member = &group.members[id];
    if !has_subscription_changed && member.is_reconciled_to(group.assignment.target_epoch) {
        return Ok(false);
    }

    let no_partitions = TopicPartitions::new();
    let subscribed = group.topic_ids_of(member, operation.image);
    let reconciliation = Reconciliation {
        group,
        target_epoch: group.assignment.target_epoch,
        target: group.assignment.targets.get(id).unwrap_or(&no_partitions),
        subscribed: &subscribed,
        has_subscription_changed,
        owned,
    };
    let next = reconciliation.reconcile_once(member)?;
    if next == *member {
        return Ok(false);
    }

    let has_other_partitions = next.assigned != member.assigned;
    let record = records::current_assignment_record(&operation.id, id, &next);
    operation.apply_and_append(group, record);
    // A classic-protocol member has join and sync deadlines instead.
    if next.classic.is_none() {
        runtime.update_revoke_deadline(operation, id, &next);
    }

    Ok(has_other_partitions)
}
