//! Handles StreamsGroupHeartbeat (KIP-1071): a member joins, reports its topology and owned tasks, and receives its
//! assignment.

use super::reconcile::Reconciliation;
use super::validate::{self, ValidatedHeartbeat, not_found_error};
use super::{
    LEAVE_EPOCH, Member, OperationContext, STATIC_LEAVE_EPOCH, State, StreamsGroup,
    StreamsHeartbeatResult, StreamsRuntimeState, Tasks, leave, records, response, target,
};
use crate::ClassicGroup;
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use coordinator_core::Effects;
use protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, TaskOffset,
};
use protocol::messages::streams_group_member_metadata_value::{
    Endpoint, KeyValue, StreamsGroupMemberMetadataValue,
};
use protocol::messages::streams_group_metadata_value::{
    LastAssignmentConfig, StreamsGroupMetadataValue,
};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, CollectMap, ErrorCode};

/// Maximum number of task offsets stored per member. Further offsets are ignored.
const OFFSETS_MAX: usize = 10_000;

/// Handles a StreamsGroupHeartbeat request.
pub(crate) fn heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let result =
        validate::validate_request_fields(request).and_then(|()| match request.member_epoch {
            LEAVE_EPOCH | STATIC_LEAVE_EPOCH => {
                leave::handle_leave_heartbeat(groups, cx, request, effects)
            }
            _ => handle_heartbeat(groups, cx, request, effects),
        });
    effects.reply(
        cx.request_id,
        result.map(|result| Reply::StreamsHeartbeat(Box::new(result))),
    );
}

fn handle_heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<StreamsHeartbeatResult, ApiError> {
    let (id, size_max) = (&*request.group_id, groups.settings.streams.size_max);
    if let Some((group, live, mut step)) = groups.streams_context(id, cx.now, effects) {
        let admitted =
            validate::validate_membership(group, live, id, request, size_max, step.image)?;
        return apply_heartbeat(group, live, &mut step, cx, request, admitted);
    }
    match groups.groups.get(id) {
        // An empty classic group is replaced. Its offsets are kept.
        Some(Group::Classic(group)) if request.member_epoch == 0 && group.is_empty() => {}
        None if request.member_epoch == 0 => {}
        found => return Err(not_found_error(found, id)),
    }
    let (empty_group, unknown) = (StreamsGroup::default(), StreamsRuntimeState::default());
    let admitted = validate::validate_membership(
        &empty_group,
        &unknown,
        id,
        request,
        size_max,
        &groups.image,
    )?;
    let group_id = groups.intern_group_id(id);
    let old = groups.groups.insert(
        GroupId::clone(&group_id),
        Group::Streams(empty_group, unknown),
    );
    if let Some(Group::Classic(mut classic)) = old {
        classic.tell_members_to_rejoin(effects);
        effects.append_applied(ClassicGroup::tombstone(&group_id));
    }
    let Some((group, live, mut step)) = groups.streams_context(id, cx.now, effects) else {
        return Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "the group was not found immediately after it was created",
        ));
    };
    apply_heartbeat(group, live, &mut step, cx, request, admitted)
}

/// Applies a validated heartbeat.
fn apply_heartbeat(
    group: &mut StreamsGroup,
    live: &mut StreamsRuntimeState,
    step: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    admitted: ValidatedHeartbeat,
) -> Result<StreamsHeartbeatResult, ApiError> {
    let id = &*request.member_id;
    if let Some(old) = admitted.replaced_id {
        replace_static_member(group, live, step, &old, id);
    }
    let (was_empty, is_known) = (
        group.is_empty(),
        live.configured_topology.is_some() && admitted.topology.is_none(),
    );
    let new_metadata =
        updated_metadata(group.members.get(id), cx, request, admitted.topology_epoch);
    let has_changed = new_metadata
        .is_some_and(|new_metadata| persist_member_metadata(group, live, step, id, new_metadata));
    if let Some(topology) = admitted.topology {
        live.description = None;
        let record = records::topology_record(&step.id, topology);
        step.apply_and_append(group, record);
    }
    live.configured_topology = Some(admitted.configured_topology);
    record_task_offsets(live, id, request);
    if request.shutdown_application {
        live.shutdown_requested_by
            .get_or_insert_with(|| id.to_owned());
    }
    if was_empty && step.config.initial_rebalance_delay_ms > 0 && live.initial_delay_end.is_none() {
        let at = step.deadline_in_ms(step.config.initial_rebalance_delay_ms);
        live.initial_delay_end = Some(at);
        step.set_timer(at);
    }
    let was_ready = !matches!(group.state(), State::NotReady);
    if has_changed || !is_known {
        maybe_bump_epoch(group, live, step, has_changed);
    }
    let is_newly_ready = !was_ready && !matches!(group.state(), State::NotReady);
    let delay = if group.target_epoch >= group.epoch() {
        None
    } else if live.initial_delay_end.is_some() {
        Some("Assignment delayed due to the configured initial rebalance delay.")
    // If the topology has just become ready, assign tasks without waiting for the assignment interval. Members had no
    // tasks while a required topic was missing.
    } else if is_newly_ready || target::is_time(group, step) {
        target::update_target_assignment(group, live, step);
        None
    } else {
        Some("Assignment delayed due to the configured assignment interval.")
    };
    let has_other_tasks = reconcile(
        group,
        live,
        step,
        id,
        validate::reported_owned_tasks(request).as_ref(),
    )?;
    live.extend_session(step, id);
    step.maybe_finish_rebalance(group);
    let send_assignment = request.member_epoch == 0 || has_other_tasks;
    Ok(response::build_heartbeat_response(
        group,
        live,
        step,
        cx,
        request,
        delay,
        send_assignment,
    ))
}

/// Replaces a static member's ID. The member keeps its assignment.
fn replace_static_member(
    group: &mut StreamsGroup,
    live: &mut StreamsRuntimeState,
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
    let instance = member.metadata.instance_id.as_deref().unwrap_or_default();
    step.record_rebalance_event(format!(
        "static member {instance} rejoined as {new}; {old} is fenced"
    ));
    step.rebalance_history.replace_member_id(&step.id, old, new);
    let group_id = GroupId::clone(&step.id);
    let records = [
        records::current_assignment_tombstone(&group_id, old),
        records::target_assignment_tombstone(&group_id, old),
        records::member_tombstone(&group_id, old),
        records::member_record(&group_id, new, member.metadata.clone()),
        records::target_record(&group_id, new, &had),
        records::current_assignment_record(&group_id, new, &member),
    ];
    records
        .into_iter()
        .for_each(|record| step.apply_and_append(group, record));
    live.members.remove(old);
}

/// Returns the member's metadata updated with the request's fields, or `None` if nothing changed.
fn updated_metadata(
    known: Option<&Member>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    topology_epoch: Option<i32>,
) -> Option<StreamsGroupMemberMetadataValue<'static>> {
    let owned_text =
        |text: &Option<Cow<'_, str>>| text.as_deref().map(|text| Cow::Owned(text.to_owned()));
    let is_unchanged = request.member_epoch != 0
        && request.instance_id.is_none()
        && request.rack_id.is_none()
        && request.rebalance_timeout_ms == -1
        && request.process_id.is_none()
        && request.user_endpoint.is_none()
        && request.client_tags.is_none();
    let known = known.map(|member| &member.metadata);
    // Avoid copying the member's metadata if the heartbeat changes nothing, which is true of nearly every heartbeat.
    if is_unchanged
        && known.is_some_and(|known| {
            (&*known.client_id, &*known.client_host) == (cx.client_id, cx.client_host)
        })
    {
        return None;
    }
    let new = || StreamsGroupMemberMetadataValue {
        instance_id: None,
        rack_id: None,
        ..StreamsGroupMemberMetadataValue::default()
    };
    let mut metadata = known.cloned().unwrap_or_else(new);
    metadata.client_id = Cow::Owned(cx.client_id.to_owned());
    metadata.client_host = Cow::Owned(cx.client_host.to_owned());
    metadata.instance_id = owned_text(&request.instance_id).or(metadata.instance_id);
    metadata.rack_id = owned_text(&request.rack_id).or(metadata.rack_id);
    metadata.process_id = owned_text(&request.process_id).unwrap_or(metadata.process_id);
    metadata.topology_epoch = topology_epoch.unwrap_or(metadata.topology_epoch);
    if request.rebalance_timeout_ms != -1 {
        metadata.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(endpoint) = &request.user_endpoint {
        let host = Cow::Owned(endpoint.host.to_string());
        metadata.user_endpoint = Some(Endpoint {
            host,
            port: endpoint.port,
            ..Endpoint::default()
        });
    }
    if let Some(tags) = &request.client_tags {
        let owned_text = |text: &str| Cow::Owned(text.to_owned());
        let tags = tags.iter().map(|tag| KeyValue {
            key: owned_text(&tag.key),
            value: owned_text(&tag.value),
            ..KeyValue::default()
        });
        metadata.client_tags = tags.collect();
        metadata.client_tags.sort_by(|a, b| a.key.cmp(&b.key));
    }
    (known != Some(&metadata)).then_some(metadata)
}

/// Persists a member's metadata. Returns whether the change requires a new assignment.
fn persist_member_metadata(
    group: &mut StreamsGroup,
    live: &mut StreamsRuntimeState,
    step: &mut OperationContext<'_>,
    id: &str,
    metadata: StreamsGroupMemberMetadataValue<'static>,
) -> bool {
    let known = group.members.get(id).map(|member| &member.metadata);
    let instance = metadata
        .instance_id
        .as_deref()
        .map(|instance| format!(" (instance {instance})"))
        .unwrap_or_default();
    if known.and_then(|known| known.user_endpoint.as_ref()) != metadata.user_endpoint.as_ref() {
        live.endpoint_epoch += 1;
    }
    // A change to a static member's client ID or address does not trigger a rebalance, because static membership exists
    // to let a member restart without one.
    let must_assign = known.is_none_or(|known| {
        let decisive = |value: &StreamsGroupMemberMetadataValue<'_>| {
            (
                value.topology_epoch,
                value.process_id.to_string(),
                value.rack_id.as_deref().map(str::to_owned),
            )
        };
        metadata.instance_id.is_none()
            || decisive(known) != decisive(&metadata)
            || known.client_tags != metadata.client_tags
    });
    match known {
        None => step.record_rebalance_event(format!(
            "{id}{instance} joined as a new member of process {}",
            metadata.process_id
        )),
        Some(_) if must_assign => {
            step.record_rebalance_event(format!("{id}{instance} updated its member metadata"))
        }
        Some(_) => {}
    }
    let record = records::member_record(&step.id, id, metadata);
    step.apply_and_append(group, record);
    must_assign
}

/// Stores the changelog offsets that the member reports, so that the assignor can give each task to a member that
/// already has the task's local state.
fn record_task_offsets(
    live: &mut StreamsRuntimeState,
    id: &str,
    request: &StreamsGroupHeartbeatRequest<'_>,
) {
    let session = live.members.entry(id.to_owned()).or_default();
    let read = |offsets: &[TaskOffset<'_>]| {
        let offsets = offsets.iter().take(OFFSETS_MAX);
        offsets
            .map(|value| {
                (
                    (Arc::from(&*value.subtopology_id), value.partition),
                    value.offset,
                )
            })
            .collect_map()
    };
    if let Some(offsets) = &request.task_offsets {
        session.offsets = read(offsets);
    }
    if let Some(offsets) = &request.task_end_offsets {
        session.end_offsets = read(offsets);
    }
}

/// Bumps the group epoch if the members, topics or assignment settings have changed.
fn maybe_bump_epoch(
    group: &mut StreamsGroup,
    live: &StreamsRuntimeState,
    step: &mut OperationContext<'_>,
    must: bool,
) {
    let Some(topology) = &group.topology else {
        return;
    };
    let topics = super::topology::required_topics(topology);
    let is_ready = live
        .configured_topology
        .as_ref()
        .is_some_and(|configured| configured.problem.is_none());
    let configs = step
        .config
        .assignment_configs()
        .into_iter()
        .map(|(key, value)| LastAssignmentConfig {
            key: Cow::Borrowed(key),
            value: Cow::Owned(value),
            ..LastAssignmentConfig::default()
        });
    let head = StreamsGroupMetadataValue {
        metadata_hash: step.topic_hashes.combined_hash(step.image, &topics),
        validated_topology_epoch: if is_ready { topology.epoch } else { -1 },
        last_assignment_configs: Some(configs.collect()),
        ..group.metadata.clone()
    };
    if must || head != group.metadata {
        if !must {
            step.record_rebalance_event(
                "the topics that the application requires changed, or the group's configuration changed".to_owned(),
            );
        }
        step.bump_streams_epoch(group, head);
    }
}

/// Advances the member's reconciliation toward its target assignment by one step. Returns whether the member's assigned
/// tasks changed.
///
/// # Errors
///
/// See [`Reconciliation::step`].
fn reconcile(
    group: &mut StreamsGroup,
    live: &mut StreamsRuntimeState,
    step: &mut OperationContext<'_>,
    id: &str,
    owned: Option<&Tasks>,
) -> Result<bool, ApiError> {
    let member = &group.members[id];
    if member.has_reconciled_to(group.target_epoch) {
        return Ok(false);
    }
    let nothing = Tasks::default();
    let target = group.target_assignments.get(id).unwrap_or(&nothing);
    let next = Reconciliation {
        group,
        id,
        target,
        owned,
    }
    .step(member)?;
    if next == *member {
        return Ok(false);
    }
    let has_other_tasks = next.assigned != member.assigned;
    if has_other_tasks && next.metadata.user_endpoint.is_some() {
        live.endpoint_epoch += 1;
    }
    let record = records::current_assignment_record(&step.id, id, &next);
    step.apply_and_append(group, record);
    live.update_revoke_deadline(step, group, id);
    Ok(has_other_tasks)
}
