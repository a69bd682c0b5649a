//! Handles StreamsGroupHeartbeat (KIP-1071): a member joins, reports its topology and owned tasks, and receives its
//! assignment.

use super::group::{LEAVE_EPOCH, STATIC_LEAVE_EPOCH};
use super::reconcile::Reconciliation;
use super::tasks::Task;
use super::validate::{self, ValidatedHeartbeat, not_found_error};
use super::{
    Member, OperationContext, State, StreamsGroup, StreamsHeartbeatResult, StreamsRuntimeState,
    Tasks, leave, records, response, target,
};
use crate::ClassicGroup;
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::membership::{JOIN_EPOCH, UNCHANGED_TIMEOUT_MS};
use crate::text::owned_cow;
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
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// Maximum number of task offsets stored per member. Further offsets are ignored.
const OFFSETS_MAX: usize = 10_000;
/// The validated topology epoch of a group whose topology is not ready.
const NO_VALIDATED_TOPOLOGY_EPOCH: i32 = -1;

/// Handles a StreamsGroupHeartbeat request.
pub(crate) fn heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    if let Err(error) = validate::validate_request_fields(request) {
        return effects.reply(cx.request_id, Err(error));
    }

    let result = match request.member_epoch {
        LEAVE_EPOCH | STATIC_LEAVE_EPOCH => {
            leave::handle_leave_heartbeat(shard, cx, request, effects)
        }
        _ => handle_heartbeat(shard, cx, request, effects),
    };
    let reply = result.map(|result| Reply::StreamsHeartbeat(Box::new(result)));
    effects.reply(cx.request_id, reply);
}

/// Handles a heartbeat from a member that joins or stays. Creates the group only once the heartbeat is validated.
fn handle_heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<StreamsHeartbeatResult, ApiError> {
    let id = &*request.group_id;
    let admitted = match shard.groups.get(id) {
        Some(Group::Streams(group, runtime)) => {
            let size_max = shard.settings.streams.size_max;
            validate::validate_membership(group, runtime, id, request, size_max, &shard.image)?
        }
        Some(_) | None => admit_into_new_group(shard, request, effects)?,
    };

    let Some((group, runtime, mut operation)) = shard.streams_context(id, cx.now, effects) else {
        return Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "the group was not found immediately after it was created",
        ));
    };
    apply_heartbeat(group, runtime, &mut operation, cx, request, admitted)
}

/// Validates a heartbeat for a streams group that does not exist yet, and creates the group if it is valid.
fn admit_into_new_group(
    shard: &mut GroupShardState,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<ValidatedHeartbeat, ApiError> {
    let id = &*request.group_id;
    let size_max = shard.settings.streams.size_max;

    let is_joining = request.member_epoch == JOIN_EPOCH;
    match shard.groups.get(id) {
        // An empty classic group is replaced. Its offsets are kept.
        Some(Group::Classic(group)) if is_joining && group.is_empty() => {}
        None if is_joining => {}
        other => return Err(not_found_error(other, id)),
    }

    let group = StreamsGroup::default();
    let runtime = StreamsRuntimeState::default();
    let admitted =
        validate::validate_membership(&group, &runtime, id, request, size_max, &shard.image)?;

    let group_id = shard.intern_group_id(id);
    let replaced = shard
        .groups
        .insert(GroupId::clone(&group_id), Group::Streams(group, runtime));
    if let Some(Group::Classic(mut classic)) = replaced {
        classic.tell_members_to_rejoin(effects);
        effects.append_applied(ClassicGroup::tombstone(&group_id));
    }
    Ok(admitted)
}

/// Applies a validated heartbeat: updates the member and the target assignment, and moves the member toward its target.
fn apply_heartbeat(
    group: &mut StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    admitted: ValidatedHeartbeat,
) -> Result<StreamsHeartbeatResult, ApiError> {
    let id = &*request.member_id;
    let changes = apply_request_fields(group, runtime, operation, cx, request, admitted);
    let delay = update_epoch_and_target(group, runtime, operation, changes);

    let owned = validate::reported_owned_tasks(request);
    let has_other_tasks = reconcile(group, runtime, operation, id, owned.as_ref())?;
    runtime.extend_session(operation, id);
    operation.maybe_finish_rebalance(group);

    // A member that reports other tasks than it was assigned may have missed the response that had them.
    let is_behind = owned.is_some_and(|owned| owned != group.members[id].assigned);
    let send_assignment = request.member_epoch == JOIN_EPOCH || has_other_tasks || is_behind;
    Ok(response::build_heartbeat_response(
        group,
        runtime,
        operation,
        cx,
        request,
        delay,
        send_assignment,
    ))
}

/// The effects of a heartbeat that may call for a new group epoch.
#[derive(Clone, Copy)]
struct HeartbeatChanges {
    /// The member is new, or its metadata has changed in a way that affects the assignment.
    must_assign: bool,
    /// The topology is new, or was resolved again because a change to the topics or the configs had discarded it.
    has_resolved_topology: bool,
}

/// Stores what a heartbeat says about its member and the topology.
fn apply_request_fields(
    group: &mut StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    admitted: ValidatedHeartbeat,
) -> HeartbeatChanges {
    let id = &*request.member_id;
    if let Some(old) = admitted.replaced_id {
        replace_static_member(group, runtime, operation, &old, id);
    }
    let was_empty = group.is_empty();
    let has_resolved_topology =
        runtime.configured_topology.is_none() || admitted.topology.is_some();

    let must_assign =
        match updated_metadata(group.members.get(id), cx, request, admitted.topology_epoch) {
            Some(metadata) => persist_member_metadata(group, runtime, operation, id, metadata),
            None => false,
        };
    if let Some(topology) = admitted.topology {
        // The stored description belongs to the previous topology.
        runtime.description = None;
        let record = records::topology_record(&operation.id, topology);
        operation.apply_and_append(group, record);
    }
    runtime.configured_topology = Some(admitted.configured_topology);

    record_task_offsets(runtime, id, request);
    if request.shutdown_application {
        runtime
            .shutdown_requested_by
            .get_or_insert_with(|| id.to_owned());
    }
    if was_empty {
        start_initial_delay(runtime, operation);
    }

    HeartbeatChanges {
        must_assign,
        has_resolved_topology,
    }
}

/// Bumps the group epoch if the `changes` call for it, and then computes a target assignment if the current one is
/// stale. Returns the reason if that assignment must wait.
fn update_epoch_and_target(
    group: &mut StreamsGroup,
    runtime: &StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    changes: HeartbeatChanges,
) -> Option<&'static str> {
    let was_ready = group.state() != State::NotReady;
    if changes.must_assign || changes.has_resolved_topology {
        maybe_bump_epoch(group, runtime, operation, changes.must_assign);
    }

    let is_newly_ready = !was_ready && group.state() != State::NotReady;
    assign_unless_delayed(group, runtime, operation, is_newly_ready)
}

/// Starts the initial rebalance delay, unless it is disabled or already running.
fn start_initial_delay(runtime: &mut StreamsRuntimeState, operation: &mut OperationContext<'_>) {
    let delay_ms = operation.config.initial_rebalance_delay_ms;
    if delay_ms > 0 && runtime.initial_delay_end.is_none() {
        let deadline = operation.deadline_in_ms(delay_ms);
        runtime.initial_delay_end = Some(deadline);
        operation.set_timer(deadline);
    }
}

/// Computes a new target assignment if the current one is stale. Returns the reason if the assignment must wait.
fn assign_unless_delayed(
    group: &mut StreamsGroup,
    runtime: &StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    is_newly_ready: bool,
) -> Option<&'static str> {
    if group.target_epoch >= group.epoch() {
        return None;
    }
    if runtime.initial_delay_end.is_some() {
        return Some("Assignment delayed due to the configured initial rebalance delay.");
    }

    // If the topology has just become ready, assign tasks without waiting for the assignment interval. Members had no
    // tasks while a required topic was missing.
    if !is_newly_ready && !target::has_assignment_interval_elapsed(group, operation) {
        return Some("Assignment delayed due to the configured assignment interval.");
    }

    target::update_target_assignment(group, runtime, operation);
    None
}

/// Replaces a static member's ID. The member keeps its assignment.
fn replace_static_member(
    group: &mut StreamsGroup,
    runtime: &mut StreamsRuntimeState,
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
        .target_assignments
        .get(old)
        .cloned()
        .unwrap_or_default();

    let instance = member.metadata.instance_id.as_deref().unwrap_or_default();
    operation.record_rebalance_event(format!(
        "static member {instance} rejoined as {new}; {old} is fenced"
    ));
    operation
        .rebalance_history
        .replace_member_id(&operation.id, old, new);

    let group_id = GroupId::clone(&operation.id);
    let records = [
        records::current_assignment_tombstone(&group_id, old),
        records::target_assignment_tombstone(&group_id, old),
        records::member_tombstone(&group_id, old),
        records::member_record(&group_id, new, member.metadata.clone()),
        records::target_record(&group_id, new, &target),
        records::current_assignment_record(&group_id, new, &member),
    ];
    for record in records {
        operation.apply_and_append(group, record);
    }
    runtime.members.remove(old);
}

/// Returns the member's metadata updated with the request's fields, or `None` if nothing changed.
fn updated_metadata(
    member: Option<&Member>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    topology_epoch: Option<i32>,
) -> Option<StreamsGroupMemberMetadataValue<'static>> {
    let current = member.map(|member| &member.metadata);

    // Avoid copying the member's metadata if the heartbeat changes nothing, which is true of nearly every heartbeat.
    let has_same_client = current.is_some_and(|current| {
        current.client_id == cx.client_id && current.client_host == cx.client_host
    });
    if has_same_client && !carries_member_metadata(request) {
        return None;
    }

    let mut metadata = match current {
        Some(current) => current.clone(),
        None => StreamsGroupMemberMetadataValue {
            instance_id: None,
            rack_id: None,
            ..StreamsGroupMemberMetadataValue::default()
        },
    };
    metadata.client_id = owned_cow(cx.client_id);
    metadata.client_host = owned_cow(cx.client_host);
    if let Some(topology_epoch) = topology_epoch {
        metadata.topology_epoch = topology_epoch;
    }
    copy_request_fields(&mut metadata, request);

    if current == Some(&metadata) {
        None
    } else {
        Some(metadata)
    }
}

/// Returns whether the heartbeat is a join or sets any field of the member's metadata.
fn carries_member_metadata(request: &StreamsGroupHeartbeatRequest<'_>) -> bool {
    request.member_epoch == JOIN_EPOCH
        || request.instance_id.is_some()
        || request.rack_id.is_some()
        || request.rebalance_timeout_ms != UNCHANGED_TIMEOUT_MS
        || request.process_id.is_some()
        || request.user_endpoint.is_some()
        || request.client_tags.is_some()
}

/// Copies the fields that the heartbeat sets into the member's metadata. Client tags are stored sorted by key.
fn copy_request_fields(
    metadata: &mut StreamsGroupMemberMetadataValue<'static>,
    request: &StreamsGroupHeartbeatRequest<'_>,
) {
    // A join states all fields. What it omits must not be inherited from the static member that it replaces.
    if request.member_epoch == JOIN_EPOCH {
        metadata.rack_id = None;
        metadata.user_endpoint = None;
    }

    if let Some(instance) = &request.instance_id {
        metadata.instance_id = Some(owned_cow(instance));
    }
    if let Some(rack) = &request.rack_id {
        metadata.rack_id = Some(owned_cow(rack));
    }
    if let Some(process) = &request.process_id {
        metadata.process_id = owned_cow(process);
    }
    if request.rebalance_timeout_ms != UNCHANGED_TIMEOUT_MS {
        metadata.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }

    if let Some(endpoint) = &request.user_endpoint {
        metadata.user_endpoint = Some(Endpoint {
            host: owned_cow(&endpoint.host),
            port: endpoint.port,
            ..Endpoint::default()
        });
    }

    if let Some(tags) = &request.client_tags {
        let tags = tags.iter().map(|tag| KeyValue {
            key: owned_cow(&tag.key),
            value: owned_cow(&tag.value),
            ..KeyValue::default()
        });
        metadata.client_tags = tags.collect();
        metadata.client_tags.sort_by(|a, b| a.key.cmp(&b.key));
    }
}

/// Persists a member's metadata. Returns whether the change requires a new assignment.
fn persist_member_metadata(
    group: &mut StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    id: &str,
    metadata: StreamsGroupMemberMetadataValue<'static>,
) -> bool {
    let current = group.members.get(id).map(|member| &member.metadata);
    let current_endpoint = current.and_then(|current| current.user_endpoint.as_ref());
    if current_endpoint != metadata.user_endpoint.as_ref() {
        // A new endpoint epoch makes every member receive the endpoints for interactive queries again.
        runtime.endpoint_epoch += 1;
    }

    let instance = match &metadata.instance_id {
        Some(instance) => format!(" (instance {instance})"),
        None => String::new(),
    };
    let must_assign = match current {
        None => {
            operation.record_rebalance_event(format!(
                "{id}{instance} joined as a new member of process {}",
                metadata.process_id
            ));
            true
        }
        Some(current) if requires_assignment(current, &metadata) => {
            operation.record_rebalance_event(format!("{id}{instance} updated its member metadata"));
            true
        }
        Some(_) => false,
    };

    let record = records::member_record(&operation.id, id, metadata);
    operation.apply_and_append(group, record);
    must_assign
}

/// Returns whether a change of a member's metadata from `old` to `new` requires a new assignment.
fn requires_assignment(
    old: &StreamsGroupMemberMetadataValue<'_>,
    new: &StreamsGroupMemberMetadataValue<'_>,
) -> bool {
    if new.instance_id.is_none() {
        return true;
    }

    // A change to a static member's client ID or address does not trigger a rebalance, because static membership exists
    // to let a member restart without one.
    old.topology_epoch != new.topology_epoch
        || old.process_id != new.process_id
        || old.rack_id != new.rack_id
        || old.client_tags != new.client_tags
}

/// Stores the changelog offsets that the member reports, so that the assignor can give each task to a member that
/// already has the task's local state.
fn record_task_offsets(
    runtime: &mut StreamsRuntimeState,
    id: &str,
    request: &StreamsGroupHeartbeatRequest<'_>,
) {
    let session = runtime.members.entry(id.to_owned()).or_default();

    if let Some(offsets) = &request.task_offsets {
        session.offsets = offsets_by_task(offsets);
    }
    if let Some(offsets) = &request.task_end_offsets {
        session.end_offsets = offsets_by_task(offsets);
    }
}

fn offsets_by_task(reported: &[TaskOffset<'_>]) -> BTreeMap<Task, i64> {
    let mut offsets = BTreeMap::new();
    for entry in reported.iter().take(OFFSETS_MAX) {
        let task = (Arc::from(&*entry.subtopology_id), entry.partition);
        offsets.insert(task, entry.offset);
    }

    offsets
}

/// Bumps the group epoch if the members, topics or assignment settings have changed.
fn maybe_bump_epoch(
    group: &mut StreamsGroup,
    runtime: &StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    has_member_changed: bool,
) {
    let Some(topology) = &group.topology else {
        return;
    };

    let topics = super::topology::required_topics(topology);
    let is_ready = runtime
        .configured_topology
        .as_ref()
        .is_some_and(|configured| configured.problem.is_none());
    let metadata = StreamsGroupMetadataValue {
        metadata_hash: operation
            .topic_hashes
            .combined_hash(operation.image, &topics),
        validated_topology_epoch: if is_ready {
            topology.epoch
        } else {
            NO_VALIDATED_TOPOLOGY_EPOCH
        },
        last_assignment_configs: Some(assignment_configs(operation)),
        ..group.metadata.clone()
    };

    if has_member_changed {
        operation.bump_streams_epoch(group, metadata);
    } else if metadata != group.metadata {
        let event = "the topics that the application requires changed, or the group's configuration changed";
        operation.record_rebalance_event(event.to_owned());
        operation.bump_streams_epoch(group, metadata);
    }
}

/// Returns the configs that affect the assignment, as the group's metadata record stores them.
fn assignment_configs(operation: &OperationContext<'_>) -> Vec<LastAssignmentConfig<'static>> {
    let configs = operation
        .config
        .assignment_configs()
        .into_iter()
        .map(|(key, value)| LastAssignmentConfig {
            key: Cow::Borrowed(key),
            value: Cow::Owned(value),
            ..LastAssignmentConfig::default()
        });
    configs.collect()
}

/// Advances the member's reconciliation toward its target assignment by one step. Returns whether the member's assigned
/// tasks changed.
///
/// # Errors
///
/// See [`Reconciliation::step`].
fn reconcile(
    group: &mut StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    id: &str,
    owned: Option<&Tasks>,
) -> Result<bool, ApiError> {
    let member = &group.members[id];
    if member.has_reconciled_to(group.target_epoch) {
        return Ok(false);
    }

    let no_tasks = Tasks::default();
    let target = group.target_assignments.get(id).unwrap_or(&no_tasks);
    let reconciliation = Reconciliation {
        group,
        id,
        target,
        owned,
    };
    let next = reconciliation.step(member)?;
    if next == *member {
        return Ok(false);
    }

    let has_other_tasks = next.assigned != member.assigned;
    if has_other_tasks && next.metadata.user_endpoint.is_some() {
        // The endpoint now serves other partitions, which all members must learn for interactive queries.
        runtime.endpoint_epoch += 1;
    }

    let record = records::current_assignment_record(&operation.id, id, &next);
    operation.apply_and_append(group, record);
    runtime.update_revoke_deadline(operation, group, id);
    Ok(has_other_tasks)
}
