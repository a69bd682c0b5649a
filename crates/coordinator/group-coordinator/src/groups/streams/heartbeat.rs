//! Handles StreamsGroupHeartbeat (KIP-1071): a member joins, reports its topology and owned tasks, and receives its
//! assignment.

use super::admit::{self, Admitted, not_found};
use super::reconcile::Reconciliation;
use super::{
    Heartbeat, LEAVE, LEAVE_STATIC, Live, Member, State, Step, StreamsGroup, Tasks, answer, leave, records, target,
};
use crate::ClassicGroup;
use crate::group_id::GroupId;
use crate::groups::{Group, Groups, Reply, RequestContext};
use coordinator_core::Effects;
use protocol::messages::streams_group_heartbeat_request::{StreamsGroupHeartbeatRequest, TaskOffset};
use protocol::messages::streams_group_member_metadata_value::{Endpoint, KeyValue, StreamsGroupMemberMetadataValue};
use protocol::messages::streams_group_metadata_value::{LastAssignmentConfig, StreamsGroupMetadataValue};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ErrorCode, Refusal};

/// Maximum number of task offsets stored per member. Further offsets are ignored.
const OFFSETS_MAX: usize = 10_000;

/// Handles a StreamsGroupHeartbeat request.
pub(crate) fn heartbeat(
    groups: &mut Groups,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<Groups>,
) {
    let said = admit::check(request).and_then(|()| match request.member_epoch {
        LEAVE | LEAVE_STATIC => leave::by_heartbeat(groups, cx, request, effects),
        _ => beat(groups, cx, request, effects),
    });
    effects.reply(cx.ticket, said.map(|said| Reply::StreamsHeartbeat(Box::new(said))));
}

fn beat(
    groups: &mut Groups,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<Groups>,
) -> Result<Heartbeat, Refusal> {
    let (id, size_max) = (&*request.group_id, groups.settings.streams.size_max);
    if let Some((group, live, mut step)) = groups.streams_step(id, cx.now, effects) {
        let admitted = admit::admit(group, live, id, request, size_max, step.image)?;
        return carry_out(group, live, &mut step, cx, request, admitted);
    }
    match groups.groups.get(id) {
        // An empty classic group is replaced. Its offsets are kept.
        Some(Group::Classic(group)) if request.member_epoch == 0 && group.is_empty() => {}
        None if request.member_epoch == 0 => {}
        found => return Err(not_found(found, id)),
    }
    let (nobody, unknown) = (StreamsGroup::default(), Live::default());
    let admitted = admit::admit(&nobody, &unknown, id, request, size_max, &groups.image)?;
    let group_id = groups.id(id);
    let old = groups.groups.insert(GroupId::clone(&group_id), Group::Streams(nobody, unknown));
    if let Some(Group::Classic(mut classic)) = old {
        classic.dissolve(effects);
        effects.append_applied(ClassicGroup::tombstone(&group_id));
    }
    let Some((group, live, mut step)) = groups.streams_step(id, cx.now, effects) else {
        return Err(Refusal::new(
            ErrorCode::UnknownServerError,
            "the group was not found immediately after it was created",
        ));
    };
    carry_out(group, live, &mut step, cx, request, admitted)
}

/// Applies a validated heartbeat.
fn carry_out(
    group: &mut StreamsGroup,
    live: &mut Live,
    step: &mut Step<'_>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    admitted: Admitted,
) -> Result<Heartbeat, Refusal> {
    let id = &*request.member_id;
    if let Some(old) = admitted.replaces {
        replace(group, live, step, &old, id);
    }
    let (was_empty, is_known) = (group.is_empty(), live.configured.is_some() && admitted.topology.is_none());
    let said = said(group.members.get(id), cx, request, admitted.topology_epoch);
    let has_changed = said.is_some_and(|said| describe(group, live, step, id, said));
    if let Some(topology) = admitted.topology {
        live.description = None;
        let record = records::topology(&step.id, topology);
        step.record(group, record);
    }
    live.configured = Some(admitted.configured);
    note_offsets(live, id, request);
    if request.shutdown_application {
        live.shutdown_by.get_or_insert_with(|| id.to_owned());
    }
    if was_empty && step.config.initial_rebalance_delay_ms > 0 && live.delayed_until.is_none() {
        let at = step.after_ms(step.config.initial_rebalance_delay_ms);
        live.delayed_until = Some(at);
        step.wake(at);
    }
    let was_ready = !matches!(group.state(), State::NotReady);
    if has_changed || !is_known {
        begin_epoch(group, live, step, has_changed);
    }
    let is_newly_ready = !was_ready && !matches!(group.state(), State::NotReady);
    let delay = if group.target_epoch >= group.epoch() {
        None
    } else if live.delayed_until.is_some() {
        Some("Assignment delayed due to the configured initial rebalance delay.")
    // Members that had no tasks because a topic was missing do not wait for the assignment interval.
    } else if is_newly_ready || target::is_time(group, step) {
        target::update(group, live, step);
        None
    } else {
        Some("Assignment delayed due to the configured assignment interval.")
    };
    let has_other_tasks = reconcile(group, live, step, id, admit::owned(request).as_ref())?;
    live.keep_alive(step, id);
    step.settle(group);
    let is_told = request.member_epoch == 0 || has_other_tasks;
    Ok(answer::to(group, live, step, cx, request, delay, is_told))
}

/// Replaces a static member's ID. The member keeps its assignment.
fn replace(group: &mut StreamsGroup, live: &mut Live, step: &mut Step<'_>, old: &str, new: &str) {
    let Some(member) = group.members.get(old) else { return };
    let member = Member { epoch: 0, previous_epoch: 0, ..member.clone() };
    let had = group.targets.get(old).cloned().unwrap_or_default();
    let instance = member.said.instance_id.as_deref().unwrap_or_default();
    step.journal(format!("static member {instance} came back as {new}; {old} is fenced"));
    step.journal.renamed(&step.id, old, new);
    let group_id = GroupId::clone(&step.id);
    let records = [
        records::no_current(&group_id, old),
        records::no_target(&group_id, old),
        records::no_member(&group_id, old),
        records::member(&group_id, new, member.said.clone()),
        records::target(&group_id, new, &had),
        records::current(&group_id, new, &member),
    ];
    records.into_iter().for_each(|record| step.record(group, record));
    live.members.remove(old);
}

/// Returns the member's metadata updated with the request's fields, or `None` if nothing changed.
fn said(
    known: Option<&Member>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    topology_epoch: Option<i32>,
) -> Option<StreamsGroupMemberMetadataValue<'static>> {
    let own = |text: &Option<Cow<'_, str>>| text.as_deref().map(|text| Cow::Owned(text.to_owned()));
    let says_nothing = request.member_epoch != 0
        && request.instance_id.is_none()
        && request.rack_id.is_none()
        && request.rebalance_timeout_ms == -1
        && request.process_id.is_none()
        && request.user_endpoint.is_none()
        && request.client_tags.is_none();
    let known = known.map(|member| &member.said);
    // Avoid copying for a heartbeat that changes nothing, which is nearly every heartbeat.
    if says_nothing
        && known.is_some_and(|known| (&*known.client_id, &*known.client_host) == (cx.client_id, cx.client_host))
    {
        return None;
    }
    let new = || StreamsGroupMemberMetadataValue {
        instance_id: None,
        rack_id: None,
        ..StreamsGroupMemberMetadataValue::default()
    };
    let mut said = known.cloned().unwrap_or_else(new);
    said.client_id = Cow::Owned(cx.client_id.to_owned());
    said.client_host = Cow::Owned(cx.client_host.to_owned());
    said.instance_id = own(&request.instance_id).or(said.instance_id);
    said.rack_id = own(&request.rack_id).or(said.rack_id);
    said.process_id = own(&request.process_id).unwrap_or(said.process_id);
    said.topology_epoch = topology_epoch.unwrap_or(said.topology_epoch);
    if request.rebalance_timeout_ms != -1 {
        said.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(endpoint) = &request.user_endpoint {
        let host = Cow::Owned(endpoint.host.to_string());
        said.user_endpoint = Some(Endpoint { host, port: endpoint.port, ..Endpoint::default() });
    }
    if let Some(tags) = &request.client_tags {
        let own = |text: &str| Cow::Owned(text.to_owned());
        let tags =
            tags.iter().map(|tag| KeyValue { key: own(&tag.key), value: own(&tag.value), ..KeyValue::default() });
        said.client_tags = tags.collect();
        said.client_tags.sort_by(|a, b| a.key.cmp(&b.key));
    }
    (known != Some(&said)).then_some(said)
}

/// Persists a member's metadata. Returns whether the change requires a new assignment.
fn describe(
    group: &mut StreamsGroup,
    live: &mut Live,
    step: &mut Step<'_>,
    id: &str,
    said: StreamsGroupMemberMetadataValue<'static>,
) -> bool {
    let known = group.members.get(id).map(|member| &member.said);
    let instance = said.instance_id.as_deref().map(|instance| format!(" (instance {instance})")).unwrap_or_default();
    if known.and_then(|known| known.user_endpoint.as_ref()) != said.user_endpoint.as_ref() {
        live.endpoint_epoch += 1;
    }
    // A static member may change its client ID and address without a rebalance. That is the purpose of static
    // membership.
    let must_assign = known.is_none_or(|known| {
        let decisive = |of: &StreamsGroupMemberMetadataValue<'_>| {
            (of.topology_epoch, of.process_id.to_string(), of.rack_id.as_deref().map(str::to_owned))
        };
        said.instance_id.is_none() || decisive(known) != decisive(&said) || known.client_tags != said.client_tags
    });
    match known {
        None => step.journal(format!("{id}{instance} joins as a new member of process {}", said.process_id)),
        Some(_) if must_assign => step.journal(format!("{id}{instance} updated its member metadata")),
        Some(_) => {}
    }
    let record = records::member(&step.id, id, said);
    step.record(group, record);
    must_assign
}

/// Stores the member's changelog offsets, so that tasks can be assigned where their state is.
fn note_offsets(live: &mut Live, id: &str, request: &StreamsGroupHeartbeatRequest<'_>) {
    let session = live.members.entry(id.to_owned()).or_default();
    let read = |offsets: &[TaskOffset<'_>]| {
        let offsets = offsets.iter().take(OFFSETS_MAX);
        offsets.map(|of| ((Arc::from(&*of.subtopology_id), of.partition), of.offset)).collect()
    };
    if let Some(offsets) = &request.task_offsets {
        session.offsets = read(offsets);
    }
    if let Some(offsets) = &request.task_end_offsets {
        session.end_offsets = read(offsets);
    }
}

/// Bumps the group epoch if the members, topics or assignment settings have changed.
fn begin_epoch(group: &mut StreamsGroup, live: &Live, step: &mut Step<'_>, must: bool) {
    let Some(topology) = &group.topology else { return };
    let topics = super::topology::required(topology);
    let is_ready = live.configured.as_ref().is_some_and(|configured| configured.problem.is_none());
    let configs = step.config.of_assignment().into_iter().map(|(key, value)| LastAssignmentConfig {
        key: Cow::Borrowed(key),
        value: Cow::Owned(value),
        ..LastAssignmentConfig::default()
    });
    let head = StreamsGroupMetadataValue {
        metadata_hash: step.hashes.of_topics(step.image, &topics),
        validated_topology_epoch: if is_ready { topology.epoch } else { -1 },
        last_assignment_configs: Some(configs.collect()),
        ..group.head.clone()
    };
    if must || head != group.head {
        if !must {
            step.journal("the application's required topics or the group's configuration changed".to_owned());
        }
        step.bump(group, head);
    }
}

/// Moves a member one step toward its target. Returns whether its assigned tasks changed.
///
/// # Errors
///
/// See [`Reconciliation::step`].
fn reconcile(
    group: &mut StreamsGroup,
    live: &mut Live,
    step: &mut Step<'_>,
    id: &str,
    owned: Option<&Tasks>,
) -> Result<bool, Refusal> {
    let member = &group.members[id];
    if member.has_reached(group.target_epoch) {
        return Ok(false);
    }
    let nothing = Tasks::default();
    let target = group.targets.get(id).unwrap_or(&nothing);
    let next = Reconciliation { group, id, target, owned }.step(member)?;
    if next == *member {
        return Ok(false);
    }
    let has_other_tasks = next.assigned != member.assigned;
    if has_other_tasks && next.said.user_endpoint.is_some() {
        live.endpoint_epoch += 1;
    }
    let record = records::current(&step.id, id, &next);
    step.record(group, record);
    live.must_revoke(step, group, id);
    Ok(has_other_tasks)
}
