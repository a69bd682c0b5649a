//! Handles ConsumerGroupHeartbeat (KIP-848): a member joins, reports its subscription and owned partitions, and
//! receives its assignment.

use super::reconcile::Reconciliation;
use super::validate::{self, ValidatedHeartbeat};
use super::{
    ConsumerGroup, ConsumerRuntimeState, LEAVE_EPOCH, Member, MemberState, OperationContext,
    STATIC_LEAVE_EPOCH, convert, leave, records, regex, target,
};
use crate::assignor::TopicPartitions;
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::{ClassicGroup, Record};
use coordinator_core::{CurrentTime, Effects};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::consumer_group_heartbeat_response::{
    Assignment, ConsumerGroupHeartbeatResponse, TopicPartitions as ToldPartitions,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, Uuid};

/// Handles a ConsumerGroupHeartbeat request.
pub(crate) fn heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let result = validate::validate_request_fields(request, cx.version, &groups.settings.consumer)
        .and_then(|()| match request.member_epoch {
            LEAVE_EPOCH | STATIC_LEAVE_EPOCH => {
                leave::handle_leave_heartbeat(groups, cx, request, effects)
            }
            _ => handle_heartbeat(groups, cx, request, effects),
        });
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

fn previous_group(
    groups: &mut GroupShardState,
    id: &str,
    is_joining: bool,
) -> Result<PreviousGroup, ApiError> {
    let not_found = |reason: String| Err(ApiError::new(ErrorCode::GroupIdNotFound, reason));
    match groups.groups.get(id) {
        Some(Group::Classic(group)) if is_joining && group.is_empty() => {
            Ok(PreviousGroup::EmptyClassic)
        }
        Some(Group::Classic(group)) if is_joining => {
            let upgraded = convert::build_upgraded_group(
                id,
                group,
                &groups.settings,
                &groups.image,
                &mut groups.topic_hashes,
            )?;
            Ok(PreviousGroup::Classic(Box::new(upgraded)))
        }
        Some(_) => not_found(format!("Group {id} is not a consumer group.")),
        None if is_joining => Ok(PreviousGroup::Absent),
        None => not_found(format!("Consumer group {id} not found.")),
    }
}

fn handle_heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<ConsumerGroupHeartbeatResponse<'static>, ApiError> {
    let (id, size_max) = (&*request.group_id, groups.settings.consumer.size_max);
    let member_id = match &*request.member_id {
        "" => Cow::Owned(Uuid::random(&mut groups.rng).to_string()),
        known => Cow::Borrowed(known),
    };
    if let Some((group, sessions, mut step)) = groups.consumer_context(id, cx.now, effects) {
        let admitted = validate::validate_membership(group, id, request, size_max, &member_id)?;
        return apply_heartbeat(
            group, sessions, &mut step, cx, request, &member_id, admitted,
        );
    }
    let before = previous_group(groups, id, request.member_epoch == 0)?;
    let empty_group = ConsumerGroup::default();
    let group = match &before {
        PreviousGroup::Classic(upgraded) => upgraded,
        PreviousGroup::EmptyClassic | PreviousGroup::Absent => &empty_group,
    };
    let admitted = validate::validate_membership(group, id, request, size_max, &member_id)?;
    create_group(groups, &groups.intern_group_id(id), cx.now, before, effects);
    let Some((group, sessions, mut step)) = groups.consumer_context(id, cx.now, effects) else {
        return Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "the group was not found immediately after it was created",
        ));
    };
    apply_heartbeat(
        group, sessions, &mut step, cx, request, &member_id, admitted,
    )
}

/// Creates the consumer group, replacing any previous group with this ID.
fn create_group(
    groups: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    before: PreviousGroup,
    effects: &mut Effects<GroupShardState>,
) {
    let (group, creation) = match before {
        PreviousGroup::Absent | PreviousGroup::EmptyClassic => {
            (ConsumerGroup::default(), Vec::new())
        }
        PreviousGroup::Classic(upgraded) => {
            let creation = upgraded.creation_records(id);
            (*upgraded, creation)
        }
    };
    if let Some(Group::Classic(mut classic)) = groups.groups.insert(
        GroupId::clone(id),
        Group::Consumer(group, ConsumerRuntimeState::default()),
    ) {
        classic.tell_members_to_rejoin(effects);
        effects.append_applied(ClassicGroup::tombstone(id));
    }
    if creation.is_empty() {
        return;
    }
    creation
        .into_iter()
        .for_each(|record| effects.append_applied(record));
    let Some((group, sessions, mut step)) = groups.consumer_context(id, now, effects) else {
        return;
    };
    step.record_rebalance_event(
        "upgraded the classic group to a consumer group: a member joined with the consumer protocol".to_owned(),
    );
    for (id, member) in group.members() {
        let session_ms = member
            .classic
            .as_ref()
            .map_or(0, |classic| classic.session_timeout_ms);
        sessions.renew_session(&mut step, id, session_ms);
    }
}

/// Applies a validated heartbeat.
fn apply_heartbeat(
    group: &mut ConsumerGroup,
    sessions: &mut ConsumerRuntimeState,
    step: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    id: &str,
    admitted: ValidatedHeartbeat,
) -> Result<ConsumerGroupHeartbeatResponse<'static>, ApiError> {
    if let Some(old) = admitted.replaced_member_id {
        replace_static_member(group, sessions, step, &old, id);
    }
    let updated = updated_member(group.members.get(id), cx, request);
    let has_subscription_changed = update_subscription(group, sessions, step, id, updated);
    target::update_target_assignment(group, step)?;
    let owned = validate::reported_owned_partitions(request);
    let has_other_partitions = reconcile(
        group,
        sessions,
        step,
        id,
        has_subscription_changed,
        owned.as_ref(),
    )?;
    sessions.renew_session(step, id, step.session_timeout_ms());
    step.finish_rebalance_if_stable(group);
    let member = &group.members[id];
    let is_full = request.rebalance_timeout_ms != -1
        && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
        && request.topic_partitions.is_some();
    let send_assignment = request.member_epoch == 0 || is_full || has_other_partitions;
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(id.to_owned())),
        member_epoch: member.epoch,
        heartbeat_interval_ms: step.heartbeat_interval_ms(),
        assignment: send_assignment.then(|| to_response_assignment(member)),
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

fn to_response_assignment(member: &Member) -> Assignment {
    let topics = member
        .assigned
        .iter()
        .map(|(topic, partitions)| ToldPartitions {
            topic_id: *topic,
            partitions: partitions.keys().copied().collect(),
            ..ToldPartitions::default()
        });
    Assignment {
        topic_partitions: topics.collect(),
        ..Assignment::default()
    }
}

/// Replaces a static member's ID. The member keeps its assignment.
pub(super) fn replace_static_member(
    group: &mut ConsumerGroup,
    sessions: &mut ConsumerRuntimeState,
    step: &mut OperationContext<'_>,
    old: &str,
    new: &str,
) {
    let Some(member) = group.members.get(old) else {
        return;
    };
    let member = Member {
        epoch: 0,
        previous_epoch: 0,
        ..member.clone()
    };
    let had = group
        .target_assignments
        .get(old)
        .cloned()
        .unwrap_or_default();
    let instance = member.instance_id.as_deref().unwrap_or_default();
    step.record_rebalance_event(format!(
        "static member {instance} rejoined as {new}; {old} is fenced"
    ));
    step.rebalance_history.replace_member_id(&step.id, old, new);
    let group_id = GroupId::clone(&step.id);
    let records: [Record; 6] = [
        records::current_assignment_tombstone(&group_id, old),
        records::target_assignment_tombstone(&group_id, old),
        records::member_tombstone(&group_id, old),
        records::member_record(&group_id, new, &member),
        records::target_record(&group_id, new, &had),
        records::current_assignment_record(&group_id, new, &member),
    ];
    records
        .into_iter()
        .for_each(|record| step.apply_and_append(group, record));
    sessions.remove_member(old);
}

/// Returns the member updated with the request's fields, or `None` if nothing changed.
fn updated_member(
    known: Option<&Member>,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Option<Member> {
    let owned_text = |text: &Option<Cow<'_, str>>| text.as_deref().map(str::to_owned);
    let names = || {
        request
            .subscribed_topic_names
            .iter()
            .flatten()
            .map(ToString::to_string)
            .collect()
    };
    let Some(known) = known else {
        return Some(Member {
            instance_id: owned_text(&request.instance_id),
            rack_id: owned_text(&request.rack_id),
            client_id: cx.client_id.to_owned(),
            client_host: cx.client_host.to_owned(),
            topics: names(),
            topic_regex: Some(owned_text(&request.subscribed_topic_regex).unwrap_or_default()),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            assignor: owned_text(&request.server_assignor),
            ..Member::default()
        });
    };
    // Avoid copying the member if the heartbeat changes nothing, which is true of nearly every heartbeat.
    let is_same = |value: &Option<Cow<'_, str>>, known: &Option<String>| {
        value.is_none() || value.as_deref() == known.as_deref()
    };
    let has_same_names = request.subscribed_topic_names.as_ref().is_none_or(|names| {
        let names: BTreeSet<&str> = names.iter().map(AsRef::as_ref).collect();
        names.len() == known.topics.len() && names.iter().all(|name| known.topics.contains(*name))
    });
    let is_unchanged = has_same_names
        && is_same(&request.instance_id, &known.instance_id)
        && is_same(&request.rack_id, &known.rack_id)
        && is_same(&request.subscribed_topic_regex, &known.topic_regex)
        && is_same(&request.server_assignor, &known.assignor)
        && (request.rebalance_timeout_ms == -1
            || request.rebalance_timeout_ms == known.rebalance_timeout_ms)
        && (cx.client_id, cx.client_host) == (known.client_id.as_str(), known.client_host.as_str())
        && known.classic.is_none();
    if is_unchanged {
        return None;
    }
    let or = |value: &Option<Cow<'_, str>>, known: &Option<String>| {
        owned_text(value).or_else(|| known.clone())
    };
    Some(Member {
        instance_id: or(&request.instance_id, &known.instance_id),
        rack_id: or(&request.rack_id, &known.rack_id),
        client_id: cx.client_id.to_owned(),
        client_host: cx.client_host.to_owned(),
        topics: if request.subscribed_topic_names.is_some() {
            names()
        } else {
            known.topics.clone()
        },
        topic_regex: or(&request.subscribed_topic_regex, &known.topic_regex),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => known.rebalance_timeout_ms,
            ms => ms,
        },
        assignor: or(&request.server_assignor, &known.assignor),
        classic: None,
        ..known.clone()
    })
}

/// Persists a member's updated metadata and tracks its regex subscription. Bumps the group epoch if the group's
/// subscriptions or assignor changed. Returns whether the member's subscription changed.
pub(super) fn update_subscription(
    group: &mut ConsumerGroup,
    sessions: &mut ConsumerRuntimeState,
    step: &mut OperationContext<'_>,
    id: &str,
    updated: Option<Member>,
) -> bool {
    let (mut has_changed, mut must_assign) = (false, false);
    let mut is_new_regex = false;
    if let Some(updated) = updated {
        let known = group.members.get(id).cloned();
        let old = known.clone().unwrap_or_default();
        let assignor = target::assignor_name(group, &step.config.settings.consumer).to_owned();
        record_member_event(step, id, known.as_ref(), &updated);
        let record = records::member_record(&step.id, id, &updated);
        step.apply_and_append(group, record);
        let follows = regex::update_regex(
            group,
            step,
            old.subscribed_regex(),
            updated.subscribed_regex(),
        );
        is_new_regex = follows == regex::RegexUpdate::NeedsResolution;
        let has_other_names = old.topics != updated.topics;
        has_changed = has_other_names || follows != regex::RegexUpdate::Unchanged;
        must_assign = has_other_names
            || follows == regex::RegexUpdate::Resolved
            // If a classic-protocol member replaces a member that had a regex subscription, bump the group epoch now. A
            // regex change normally bumps the epoch later, when the new regex is resolved, but a classic-protocol
            // member has no regex to resolve.
            || (updated.classic.is_some() && follows != regex::RegexUpdate::Unchanged)
            || target::assignor_name(group, &step.config.settings.consumer) != assignor;
    }
    if must_assign || !sessions.is_hash_current {
        step.refresh_metadata(group, sessions, must_assign);
    }
    regex::schedule_refresh(group, sessions, step, is_new_regex);
    has_changed
}

/// Adds an event to the rebalance history if the member is new, changed its subscription or requested a different
/// assignor.
fn record_member_event(
    step: &mut OperationContext<'_>,
    id: &str,
    known: Option<&Member>,
    updated: &Member,
) {
    let instance = updated
        .instance_id
        .as_deref()
        .map(|instance| format!(" (instance {instance})"))
        .unwrap_or_default();
    match known {
        None => step.record_rebalance_event(format!("{id}{instance} joined as a new member")),
        Some(known)
            if known.topics != updated.topics
                || known.subscribed_regex() != updated.subscribed_regex() =>
        {
            step.record_rebalance_event(format!("{id}{instance} changed its subscription"));
        }
        Some(known) if known.assignor != updated.assignor => {
            let name = updated.assignor.as_deref().unwrap_or_default();
            step.record_rebalance_event(format!("{id}{instance} requested assignor {name}"));
        }
        Some(_) => {}
    }
}

/// Moves a member one step toward its target. Returns whether its assigned partitions changed.
///
/// # Errors
///
/// See [`Reconciliation::reconcile_once`].
pub(super) fn reconcile(
    group: &mut ConsumerGroup,
    sessions: &mut ConsumerRuntimeState,
    step: &mut OperationContext<'_>,
    id: &str,
    has_subscription_changed: bool,
    owned: Option<&TopicPartitions>,
) -> Result<bool, ApiError> {
    let member = &group.members[id];
    if !has_subscription_changed && member.is_reconciled_to(group.target_epoch) {
        return Ok(false);
    }
    let nothing = TopicPartitions::new();
    let subscribed = group.topic_ids_of(member, step.image);
    let next = Reconciliation {
        group,
        target_epoch: group.target_epoch,
        target: group.target_assignments.get(id).unwrap_or(&nothing),
        subscribed: &subscribed,
        has_subscription_changed,
        owned,
    };
    let next = next.reconcile_once(member)?;
    if next == *member {
        return Ok(false);
    }
    let has_other_partitions = next.assigned != member.assigned;
    let record = records::current_assignment_record(&step.id, id, &next);
    step.apply_and_append(group, record);
    if next.classic.is_none() {
        let must_revoke = next.state == MemberState::UnrevokedPartitions;
        sessions.set_revoke_deadline(
            step,
            id,
            must_revoke.then_some((next.rebalance_timeout_ms, next.epoch)),
        );
    }
    Ok(has_other_partitions)
}
