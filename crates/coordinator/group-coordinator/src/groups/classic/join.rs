//! Handles JoinGroup for classic groups.

use super::errors::{join_error, sync_error};
use super::member::{Member, copy_protocols};
use super::rebalance::{
    complete_join, prepare_rebalance, prepare_rebalance_or_complete_join, try_complete_join,
};
use super::{ClassicGroup, OperationContext, State};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext, consumer};
use coordinator_core::{Effects, PendingRequestId};
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::join_group_response::{JoinGroupResponse, JoinGroupResponseMember};
use std::borrow::Cow;
use std::fmt::Write;
use types::{ErrorCode, SeededRng};

/// First JoinGroup version in which a member without an ID is assigned one and must rejoin with it (KIP-394).
pub(crate) const MEMBER_ID_REQUIRED_MIN_VERSION: i16 = 4;
/// First JoinGroup version in which the leader can be told to skip the assignment (KIP-814).
const SKIP_ASSIGNMENT_MIN_VERSION: i16 = 9;
/// Maximum length of a member ID in bytes. This is the longest string that protocol messages and log records can hold.
const MEMBER_ID_BYTES_MAX: usize = i16::MAX as usize;
/// The length of a UUID as Java prints it.
const UUID_BYTES: usize = 36;
/// Timeout in ms for a new member's first JoinGroup request. It applies instead of the session timeout, because the
/// member cannot send heartbeats until it receives the response.
pub(super) const NEW_MEMBER_JOIN_TIMEOUT_MS: i32 = 5 * 60 * 1_000;

/// A parsed JoinGroup request.
pub(super) struct ParsedJoinRequest<'a> {
    pub(super) cx: RequestContext<'a>,
    pub(super) member_id: &'a str,
    pub(super) instance_id: Option<&'a str>,
    session_timeout_ms: i32,
    rebalance_timeout_ms: i32,
    protocol_type: &'a str,
    protocols: Vec<(String, Vec<u8>)>,
    reason: &'a str,
}

impl ParsedJoinRequest<'_> {
    fn reply(&self, step: &mut OperationContext<'_>, reply: Reply) {
        step.effects.reply(self.cx.request_id, Ok(reply));
    }

    fn reject(&self, step: &mut OperationContext<'_>, code: ErrorCode, member_id: &str) {
        self.reply(step, join_error(code, member_id));
    }
}

/// Handles a JoinGroup request. The response is sent immediately or when the join phase completes.
pub(crate) fn join(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let timeout_ms = request.session_timeout_ms;
    let settings = &groups.settings;
    if !(settings.classic_session_timeout_min_ms..=settings.classic_session_timeout_max_ms)
        .contains(&timeout_ms)
    {
        effects.reply(
            cx.request_id,
            Ok(join_error(
                ErrorCode::InvalidSessionTimeout,
                &request.member_id,
            )),
        );
        return;
    }
    let id = groups.intern_group_id(&request.group_id);
    let tombstones = match groups.groups.get(&id) {
        Some(Group::Consumer(group, _)) if !group.is_empty() => {
            return consumer::classic::join(groups, &id, cx, request, effects);
        }
        Some(Group::Consumer(group, _)) => Some(group.tombstones(&id)),
        Some(Group::Streams(group, _)) if group.is_empty() => Some(group.tombstones(&id)),
        Some(Group::Streams(..) | Group::Share(..)) => {
            effects.reply(
                cx.request_id,
                Ok(join_error(ErrorCode::InconsistentGroupProtocol, "")),
            );
            return;
        }
        Some(Group::Classic(_)) | None => None,
    };
    // An empty consumer or streams group is replaced by a classic group. Its offsets are kept.
    if let Some(tombstones) = tombstones {
        if !request.member_id.is_empty() {
            effects.reply(
                cx.request_id,
                Ok(join_error(ErrorCode::UnknownMemberId, &request.member_id)),
            );
            return;
        }
        tombstones
            .into_iter()
            .for_each(|record| effects.append_applied(record));
        groups.groups.remove(&id);
    }
    let is_new = !groups.groups.contains_key(&id);
    if is_new {
        if !request.member_id.is_empty() {
            effects.reply(
                cx.request_id,
                Ok(join_error(ErrorCode::UnknownMemberId, &request.member_id)),
            );
            return;
        }
        groups.groups.insert(
            GroupId::clone(&id),
            Group::Classic(ClassicGroup::new(cx.now)),
        );
    }
    let Some((group, mut step)) = groups.classic_context(&id, cx.now, effects) else {
        effects.reply(
            cx.request_id,
            Ok(join_error(ErrorCode::InconsistentGroupProtocol, "")),
        );
        return;
    };
    if is_new {
        // Persist the group before any of its member IDs is returned to a client.
        let record = group.initial_record(&id);
        step.effects.append_applied(record);
    }
    let join = ParsedJoinRequest {
        cx,
        member_id: &request.member_id,
        instance_id: request.group_instance_id.as_deref(),
        session_timeout_ms: timeout_ms,
        // Version 0 has no separate rebalance timeout.
        rebalance_timeout_ms: if cx.version == 0 {
            timeout_ms
        } else {
            request.rebalance_timeout_ms
        },
        protocol_type: &request.protocol_type,
        protocols: copy_protocols(&request.protocols),
        reason: request
            .reason
            .as_deref()
            .filter(|reason| !reason.is_empty())
            .unwrap_or("not provided"),
    };
    join_group(group, &mut step, join);
}

fn join_group(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
) {
    if !has_capacity_for(group, step, join.member_id) {
        let was_member = group.remove_member(join.member_id).is_some();
        join.reject(step, ErrorCode::GroupMaxSizeReached, "");
        if was_member {
            step.record_event(format!(
                "{} was rejected: the group is full",
                join.member_id
            ));
        }
        return;
    }
    if !group.supports_protocols(join.protocol_type, &join.protocols) {
        return join.reject(step, ErrorCode::InconsistentGroupProtocol, join.member_id);
    }
    if join.member_id.is_empty() {
        join_new(group, step, join)
    } else {
        join_existing_member(group, step, join)
    }
}

/// Returns whether the group has room for the joining member under the maximum group size. During the join phase, only
/// members that have already rejoined count toward the limit. If the limit was lowered, the members that rejoin last
/// are therefore the ones rejected.
fn has_capacity_for(group: &ClassicGroup, step: &OperationContext<'_>, member_id: &str) -> bool {
    let max_size = step.settings.classic_size_max;
    let member = group.members.get(member_id);
    match group.state {
        State::Empty => true,
        State::PreparingRebalance => {
            member.is_some_and(|member| member.awaiting_join.is_some())
                || group.joined_count() < max_size
        }
        State::CompletingRebalance | State::Stable => {
            member.is_some() || group.members.len() < max_size
        }
    }
}

fn join_new(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
) {
    let member_id = new_member_id(step.rng, join.instance_id.unwrap_or(join.cx.client_id));
    match join.instance_id {
        Some(instance) => match group.static_members.get(instance).cloned() {
            Some(known) => replace_static_member(group, step, join, &known, &member_id),
            None => add_member(group, step, join, member_id),
        },
        None if join.cx.version >= MEMBER_ID_REQUIRED_MIN_VERSION => {
            let until = step.deadline_after_ms(join.session_timeout_ms);
            group.pending_joins.insert(member_id.clone(), until);
            step.schedule_timer(until);
            join.reject(step, ErrorCode::MemberIdRequired, &member_id);
        }
        None => add_member(group, step, join, member_id),
    }
}

/// Generates a member ID: the prefix, a dash and a random UUID in Java's format. The prefix is truncated to fit the
/// length limit.
fn new_member_id(rng: &mut SeededRng, prefix: &str) -> String {
    let prefix = &prefix[..prefix.floor_char_boundary(MEMBER_ID_BYTES_MAX - UUID_BYTES - 1)];
    let mut id = format!("{prefix}-");
    for (at, byte) in types::Uuid::random(rng).to_bytes().iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            id.push('-');
        }
        write!(id, "{byte:02x}").expect("writing to a String cannot fail");
    }
    id
}

fn join_existing_member(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
) {
    let id = join.member_id;
    if group.pending_joins.contains_key(id) {
        if join.instance_id.is_some() {
            // Reject a request that combines an instance ID with a pending member ID. Pending IDs are issued only in
            // MEMBER_ID_REQUIRED responses, and static members never receive that error.
            return join.reject(step, ErrorCode::UnknownMemberId, id);
        }
        let id = id.to_owned();
        return add_member(group, step, join, id);
    }
    if let Err(error) = group.check_member(id, join.instance_id) {
        return join.reject(step, error.code, id);
    }
    let has_same = group
        .members
        .get(id)
        .is_some_and(|member| member.has_protocols(&join.protocols));
    let cause = match group.state {
        State::PreparingRebalance => "is joining".to_owned(),
        State::CompletingRebalance if !has_same => "changed its supported protocols".to_owned(),
        State::Stable if group.is_leader(id) => "is the group leader and rejoined".to_owned(),
        State::Stable if !has_same => "changed its supported protocols".to_owned(),
        State::CompletingRebalance | State::Stable => {
            // The member rejoined with unchanged protocols, possibly because it missed its JoinGroup response. No
            // rebalance is needed, so respond with the current generation.
            let members = if group.state == State::CompletingRebalance && group.is_leader(id) {
                group.members_for_leader()
            } else {
                Vec::new()
            };
            return join.reply(step, Reply::Join(group.join_response(id, members)));
        }
        State::Empty => return join.reject(step, ErrorCode::UnknownMemberId, id),
    };
    let reason = format!("{id} {cause}; client reason: {}", join.reason);
    update_member(group, step, &join, id);
    prepare_rebalance_or_complete_join(group, step, reason);
}

fn add_member(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
    id: String,
) {
    let deadline = step.deadline_after_ms(NEW_MEMBER_JOIN_TIMEOUT_MS);
    let member = Member {
        instance_id: join.instance_id.map(str::to_owned),
        client_id: join.cx.client_id.to_owned(),
        client_host: join.cx.client_host.to_owned(),
        rebalance_timeout_ms: join.rebalance_timeout_ms,
        session_timeout_ms: join.session_timeout_ms,
        protocols: join.protocols,
        assignment: Vec::new(),
        awaiting_join: Some(join.cx.request_id),
        awaiting_sync: None,
        is_new: true,
        deadline: Some(deadline),
    };
    step.schedule_timer(deadline);
    if group.state == State::PreparingRebalance && group.previous == State::Empty {
        group.new_member_added = true;
    }
    if group.members.is_empty() {
        group.protocol_type = Some(join.protocol_type.to_owned());
    }
    let reason = match join.instance_id {
        Some(instance) => format!(
            "{id} (instance {instance}) joined as a new member; client reason: {}",
            join.reason
        ),
        None => format!(
            "{id} joined as a new member; client reason: {}",
            join.reason
        ),
    };
    group.insert_member(id, member);
    prepare_rebalance_or_complete_join(group, step, reason);
}

fn update_member(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    join: &ParsedJoinRequest<'_>,
    id: &str,
) {
    if let Some(member) = group.members.get_mut(id) {
        group.supported.remove(member);
        member.protocols.clone_from(&join.protocols);
        group.supported.add(member);
        member.rebalance_timeout_ms = join.rebalance_timeout_ms;
        member.session_timeout_ms = join.session_timeout_ms;
        // If the member already has a pending JoinGroup request, the client has abandoned it, so fail it.
        if let Some(older) = member.awaiting_join.replace(join.cx.request_id) {
            step.effects
                .reply(older, Ok(join_error(ErrorCode::RebalanceInProgress, id)));
        }
    }
}

/// Handles a static member that rejoins without a member ID: assigns a new ID and fences the previous one.
fn replace_static_member(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
    old: &str,
    new: &str,
) {
    let was_leader = group.leader.clone().unwrap_or_default();
    group.replace_member_id(step, old, new);
    let until = step.deadline_after_ms(join.session_timeout_ms);
    if let Some(member) = group.members.get_mut(new) {
        member.deadline = Some(until);
    }
    step.schedule_timer(until);
    update_member(group, step, &join, new);
    let instance = join.instance_id.unwrap_or_default();
    match group.state {
        State::Stable
            if group.select_protocol() == group.protocol && group.fits_in_record(&step.id) =>
        {
            let event = format!(
                "static member {instance} rejoined as {new} without a rebalance; {old} is fenced"
            );
            step.history.record_standalone_event(
                &step.id,
                step.now,
                event,
                group.generation,
                group.members.len(),
            );
            respond_to_replaced_member(group, step, &join, new, &was_leader);
        }
        State::Stable => {
            let reason = format!(
                "static member {instance} rejoined as {new} with different protocols; client reason: {}",
                join.reason
            );
            prepare_rebalance_or_complete_join(group, step, reason);
        }
        State::CompletingRebalance => {
            // Start a new rebalance, because the group leader may be computing an assignment that uses the static
            // member's old member ID.
            let reason = format!(
                "static member {instance} rejoined as {new}; client reason: {}",
                join.reason
            );
            prepare_rebalance(group, step, reason);
        }
        State::PreparingRebalance | State::Empty => try_complete_join(group, step),
    }
}

/// Responds to the JoinGroup request of a static member that rejoined under a new member ID, without starting a
/// rebalance. The group is persisted with the new member ID as its only change.
fn respond_to_replaced_member(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    join: &ParsedJoinRequest<'_>,
    id: &str,
    was_leader: &str,
) {
    let record = group.metadata_record(&step.id);
    step.effects.append_applied(record);
    let mut response = group.join_response(id, Vec::new());
    if join.cx.version >= SKIP_ASSIGNMENT_MIN_VERSION {
        let leads = group.is_leader(id);
        response.skip_assignment = leads;
        if leads {
            response.members = group.members_for_leader();
        }
    } else {
        // Older JoinGroup versions cannot tell the leader to skip the assignment. Return the old leader ID instead, so
        // that a rejoining leader acts as a follower and does not compute a new assignment.
        response.leader = Cow::Owned(was_leader.to_owned());
    }
    if let Some(ticket) = group
        .members
        .get_mut(id)
        .and_then(|member| member.awaiting_join.take())
    {
        step.effects.reply(ticket, Ok(Reply::Join(response)));
    }
}

impl ClassicGroup {
    pub(super) fn join_response(
        &self,
        id: &str,
        members: Vec<JoinGroupResponseMember<'static>>,
    ) -> JoinGroupResponse<'static> {
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone().map(Cow::Owned),
            protocol_name: self.protocol.clone().map(Cow::Owned),
            leader: Cow::Owned(self.leader.clone().unwrap_or_default()),
            member_id: Cow::Owned(id.to_owned()),
            members,
            ..JoinGroupResponse::default()
        }
    }

    /// Returns all members and their metadata, for the leader's response.
    pub(super) fn members_for_leader(&self) -> Vec<JoinGroupResponseMember<'static>> {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let members = self
            .members
            .iter()
            .map(|(id, member)| JoinGroupResponseMember {
                member_id: Cow::Owned(id.clone()),
                group_instance_id: member.instance_id.clone().map(Cow::Owned),
                metadata: Cow::Owned(member.metadata(protocol).to_vec()),
                ..JoinGroupResponseMember::default()
            });
        members.collect()
    }

    /// Assigns a new ID to a static member and fences the pending requests of the old ID.
    fn replace_member_id(&mut self, step: &mut OperationContext<'_>, old: &str, new: &str) {
        let Some(mut member) = self.members.remove(old) else {
            return;
        };
        if let Some(ticket) = member.awaiting_join.take() {
            step.effects
                .reply(ticket, Ok(join_error(ErrorCode::FencedInstanceId, old)));
        }
        if let Some(ticket) = member.awaiting_sync.take() {
            step.effects
                .reply(ticket, Ok(sync_error(ErrorCode::FencedInstanceId)));
        }
        if let Some(instance) = &member.instance_id {
            self.static_members.insert(instance.clone(), new.to_owned());
        }
        if self.is_leader(old) {
            self.leader = Some(new.to_owned());
        }
        self.pending_syncs.remove(old);
        step.history.replace_member_id(&step.id, old, new);
        member.is_new = false;
        self.members.insert(new.to_owned(), member);
    }

    pub(super) fn respond_to_join(
        &mut self,
        step: &mut OperationContext<'_>,
        id: &str,
        reply: Reply,
    ) -> bool {
        let ticket = self
            .members
            .get_mut(id)
            .and_then(|member| member.awaiting_join.take());
        ticket.is_some_and(|ticket: PendingRequestId| {
            step.effects.reply(ticket, Ok(reply));
            true
        })
    }
}

/// Completes the join phase when its timer expires.
pub(super) fn end_wait(group: &mut ClassicGroup, step: &mut OperationContext<'_>) {
    complete_join(group, step);
}
