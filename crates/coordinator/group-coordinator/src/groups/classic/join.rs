//! Handles JoinGroup for classic groups.

use super::errors::{MEMBER_ID_REQUIRED_MIN_VERSION, join_error, sync_error};
use super::member::{Member, copy_protocols};
use super::rebalance::{prepare_rebalance, prepare_rebalance_or_complete_join, try_complete_join};
use super::{ClassicGroup, OperationContext, State};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext, consumer};
use coordinator_core::{CurrentTime, Effects};
use protocol::consumer_protocol;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::join_group_response::{JoinGroupResponse, JoinGroupResponseMember};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Write;
use types::{ErrorCode, SeededRng};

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

impl<'a> ParsedJoinRequest<'a> {
    fn new(cx: RequestContext<'a>, request: &'a JoinGroupRequest<'_>) -> Self {
        // Version 0 has no separate rebalance timeout.
        let rebalance_timeout_ms = if cx.version == 0 {
            request.session_timeout_ms
        } else {
            request.rebalance_timeout_ms
        };
        let reason = match request.reason.as_deref() {
            None | Some("") => "not provided",
            Some(reason) => reason,
        };

        Self {
            cx,
            member_id: &request.member_id,
            instance_id: request.group_instance_id.as_deref(),
            session_timeout_ms: request.session_timeout_ms,
            rebalance_timeout_ms,
            protocol_type: &request.protocol_type,
            protocols: copy_protocols(&request.protocols),
            reason,
        }
    }

    fn reply(&self, operation: &mut OperationContext<'_>, reply: Reply) {
        operation.effects.reply(self.cx.request_id, Ok(reply));
    }

    fn reject(&self, operation: &mut OperationContext<'_>, code: ErrorCode, member_id: &str) {
        self.reply(operation, join_error(code, member_id));
    }
}

/// Handles a JoinGroup request. The response is sent immediately or when the join phase completes.
pub(crate) fn join(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let settings = &shard.settings;
    let allowed_timeouts_ms =
        settings.classic_session_timeout_min_ms..=settings.classic_session_timeout_max_ms;
    if !allowed_timeouts_ms.contains(&request.session_timeout_ms) {
        let reply = join_error(ErrorCode::InvalidSessionTimeout, &request.member_id);
        return effects.reply(cx.request_id, Ok(reply));
    }

    let id = shard.intern_group_id(&request.group_id);
    match shard.groups.get(&id) {
        Some(Group::Classic(_)) => {}
        Some(Group::Consumer(group, _)) if !group.is_empty() => {
            return consumer::classic::join(shard, &id, cx, request, effects);
        }
        Some(Group::Streams(group, _)) if !group.is_empty() => {
            let reply = join_error(ErrorCode::InconsistentGroupProtocol, "");
            return effects.reply(cx.request_id, Ok(reply));
        }
        Some(Group::Share(..)) => {
            let reply = join_error(ErrorCode::InconsistentGroupProtocol, "");
            return effects.reply(cx.request_id, Ok(reply));
        }
        Some(Group::Consumer(..) | Group::Streams(..)) | None => {
            // The group is about to be created, so it cannot have issued this member ID.
            if !request.member_id.is_empty() {
                let reply = join_error(ErrorCode::UnknownMemberId, &request.member_id);
                return effects.reply(cx.request_id, Ok(reply));
            }
            create_group(shard, &id, cx.now, effects);
        }
    }

    let Some((group, mut operation)) = shard.classic_context(&id, cx.now, effects) else {
        let reply = join_error(ErrorCode::InconsistentGroupProtocol, "");
        return effects.reply(cx.request_id, Ok(reply));
    };
    join_group(group, &mut operation, ParsedJoinRequest::new(cx, request));
}

/// Creates a classic group. It replaces an empty consumer or streams group with this ID, whose offsets are kept.
fn create_group(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let replaced_tombstones = match shard.groups.get(id) {
        Some(Group::Consumer(group, _)) => group.tombstones(id),
        Some(Group::Streams(group, _)) => group.tombstones(id),
        Some(Group::Classic(_) | Group::Share(..)) | None => Vec::new(),
    };
    for record in replaced_tombstones {
        effects.append_applied(record);
    }

    // Persist the group before any of its member IDs is returned to a client.
    let group = ClassicGroup::new(now);
    effects.append_applied(group.initial_record(id));
    shard
        .groups
        .insert(GroupId::clone(id), Group::Classic(group));
}

/// Admits a new or existing member, if the group has room for it and supports its protocols.
fn join_group(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
) {
    if !has_capacity_for(group, operation, join.member_id) {
        // A current member can be rejected too, if the size limit was lowered.
        let was_member = group.remove_member(join.member_id).is_some();
        join.reject(operation, ErrorCode::GroupMaxSizeReached, "");
        if was_member {
            operation.record_event(format!(
                "{} was rejected: the group is full",
                join.member_id
            ));
        }
        return;
    }

    if !group.supports_protocols(join.protocol_type, &join.protocols) {
        return join.reject(
            operation,
            ErrorCode::InconsistentGroupProtocol,
            join.member_id,
        );
    }

    if join.member_id.is_empty() {
        join_new(group, operation, join)
    } else {
        join_existing_member(group, operation, join)
    }
}

/// Returns whether the group has room for the joining member under the maximum group size. During the join phase, only
/// members that have already rejoined count toward the limit. If the limit was lowered, the members that rejoin last
/// are therefore the ones rejected.
fn has_capacity_for(
    group: &ClassicGroup,
    operation: &OperationContext<'_>,
    member_id: &str,
) -> bool {
    let max_size = operation.settings.classic_size_max;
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

/// Handles a JoinGroup request without a member ID.
fn join_new(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
) {
    let id_prefix = join.instance_id.unwrap_or(join.cx.client_id);
    let member_id = new_member_id(operation.rng, id_prefix);

    if let Some(instance) = join.instance_id
        && let Some(old_id) = group.static_members.get(instance).cloned()
    {
        return replace_static_member(group, operation, join, &old_id, &member_id);
    }

    // KIP-394: a dynamic member is added only when it rejoins with the ID that it is given here.
    if join.instance_id.is_none() && join.cx.version >= MEMBER_ID_REQUIRED_MIN_VERSION {
        let until = operation.deadline_after_ms(join.session_timeout_ms);
        group.pending_joins.insert(member_id.clone(), until);
        operation.schedule_timer(until);
        return join.reject(operation, ErrorCode::MemberIdRequired, &member_id);
    }

    add_member(group, operation, join, member_id);
}

/// Generates a member ID: the prefix, a dash and a random UUID in Java's format. The prefix is truncated to fit the
/// length limit.
fn new_member_id(rng: &mut SeededRng, prefix: &str) -> String {
    let prefix = &prefix[..prefix.floor_char_boundary(MEMBER_ID_BYTES_MAX - UUID_BYTES - 1)];
    let mut id = format!("{prefix}-");
    for (index, byte) in types::Uuid::random(rng).to_bytes().iter().enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            id.push('-');
        }
        write!(id, "{byte:02x}").expect("writing to a String cannot fail");
    }
    id
}

/// Handles a JoinGroup request with a member ID, which belongs to a member or to a pending member.
fn join_existing_member(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
) {
    let id = join.member_id;
    if group.pending_joins.contains_key(id) {
        if join.instance_id.is_some() {
            // Reject a request that combines an instance ID with a pending member ID. Pending IDs are issued only in
            // MEMBER_ID_REQUIRED responses, and static members never receive that error.
            return join.reject(operation, ErrorCode::UnknownMemberId, id);
        }
        let id = id.to_owned();
        return add_member(group, operation, join, id);
    }

    if let Err(error) = group.check_member(id, join.instance_id) {
        return join.reject(operation, error.code, id);
    }

    if group.state == State::Empty {
        return join.reject(operation, ErrorCode::UnknownMemberId, id);
    }

    let Some(cause) = rebalance_cause(group, &join) else {
        // The member rejoined with unchanged protocols, possibly because it missed its JoinGroup response. No
        // rebalance is needed, so respond with the current generation.
        let members = if group.state == State::CompletingRebalance && group.is_leader(id) {
            group.members_for_leader()
        } else {
            Vec::new()
        };
        return join.reply(operation, Reply::Join(group.join_response(id, members)));
    };

    let reason = format!("{id} {cause}; client reason: {}", join.reason);
    update_member(group, operation, &join, id);
    prepare_rebalance_or_complete_join(group, operation, reason);
}

/// Returns why a current member's JoinGroup request takes part in a rebalance, or `None` if it needs none.
fn rebalance_cause(group: &ClassicGroup, join: &ParsedJoinRequest<'_>) -> Option<&'static str> {
    let id = join.member_id;
    let has_same_protocols = group
        .members
        .get(id)
        .is_some_and(|member| member.has_protocols(&join.protocols));

    match group.state {
        State::PreparingRebalance => Some("is joining"),
        // The leader rejoins to request a new assignment, for example after topic metadata has changed.
        State::Stable if group.is_leader(id) => Some("is the group leader and rejoined"),
        State::CompletingRebalance | State::Stable if !has_same_protocols => {
            Some("changed its supported protocols")
        }
        State::CompletingRebalance | State::Stable | State::Empty => None,
    }
}

/// Adds a member, and starts a rebalance or continues the one in progress.
fn add_member(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
    id: String,
) {
    // A new member cannot send heartbeats until it gets its response, so the session timeout does not apply.
    let deadline = operation.deadline_after_ms(NEW_MEMBER_JOIN_TIMEOUT_MS);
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
    operation.schedule_timer(deadline);

    let is_initial_rebalance =
        group.state == State::PreparingRebalance && group.previous == State::Empty;
    if is_initial_rebalance {
        // This extends the initial rebalance delay, to wait for further members (KIP-134).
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
    if let Some(instance) = join.instance_id {
        group.persist_member_id(&operation.id, instance, operation.effects);
    }
    prepare_rebalance_or_complete_join(group, operation, reason);
}

/// Applies a member's JoinGroup request to its protocols and timeouts, and makes the request wait for the join phase.
fn update_member(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    join: &ParsedJoinRequest<'_>,
    id: &str,
) {
    let Some(member) = group.members.get_mut(id) else {
        return;
    };

    group.supported.remove(member);
    member.protocols.clone_from(&join.protocols);
    group.supported.add(member);
    member.rebalance_timeout_ms = join.rebalance_timeout_ms;
    member.session_timeout_ms = join.session_timeout_ms;

    // If the member already has a pending JoinGroup request, the client has abandoned it, so fail it.
    let abandoned = member.awaiting_join.replace(join.cx.request_id);
    if let Some(abandoned) = abandoned {
        operation.effects.reply(
            abandoned,
            Ok(join_error(ErrorCode::RebalanceInProgress, id)),
        );
    }
}

/// Handles a static member that rejoins without a member ID: assigns a new ID and fences the previous one.
fn replace_static_member(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    join: ParsedJoinRequest<'_>,
    old: &str,
    new: &str,
) {
    let old_leader = group.leader.clone().unwrap_or_default();
    let old_topics = subscribed_topics(group, old);
    group.replace_member_id(operation, old, new);

    let until = operation.deadline_after_ms(join.session_timeout_ms);
    if let Some(member) = group.members.get_mut(new) {
        member.deadline = Some(until);
    }
    operation.schedule_timer(until);
    update_member(group, operation, &join, new);

    let instance = join.instance_id.unwrap_or_default();
    let cause = match group.state {
        State::Stable => replacement_cause(group, operation, new, old_topics.as_ref()),
        // The group leader may be computing an assignment that uses the static member's old member ID.
        State::CompletingRebalance => Some(""),
        State::PreparingRebalance | State::Empty => {
            group.persist_member_id(&operation.id, instance, operation.effects);
            return try_complete_join(group, operation);
        }
    };

    if let Some(cause) = cause {
        group.persist_member_id(&operation.id, instance, operation.effects);
        let reason = format!(
            "static member {instance} rejoined as {new}{cause}; client reason: {}",
            join.reason
        );
        return prepare_rebalance(group, operation, reason);
    }

    let event =
        format!("static member {instance} rejoined as {new} without a rebalance; {old} is fenced");
    operation.history.record_standalone_event(
        &operation.id,
        operation.now,
        event,
        group.generation,
        group.members.len(),
    );
    respond_to_replaced_member(group, operation, &join, new, &old_leader);
}

/// Returns why a stable group must rebalance after a static member has returned as `id`, or `None` if the member can
/// keep its assignment (KIP-345).
fn replacement_cause(
    group: &ClassicGroup,
    operation: &OperationContext<'_>,
    id: &str,
    old_topics: Option<&BTreeSet<String>>,
) -> Option<&'static str> {
    if group.select_protocol() != group.protocol || !group.fits_in_record(&operation.id) {
        return Some(" with different protocols");
    }

    // The rest of the metadata, such as the owned partitions, changes with every restart.
    if subscribed_topics(group, id).as_ref() != old_topics {
        return Some(" with another subscription");
    }

    // The member's previous process may have been about to start this rebalance.
    if group.uncovered_topic(operation.image).is_some() {
        return Some(" while a partition had no owner");
    }

    None
}

/// Returns a member's topics, if it is a consumer and its subscription can be parsed.
fn subscribed_topics(group: &ClassicGroup, id: &str) -> Option<BTreeSet<String>> {
    if !group.uses_consumer_protocol() {
        return None;
    }

    let metadata = group.members.get(id)?.metadata(group.protocol()?);
    consumer_protocol::subscribed_topics(metadata).ok()
}

/// Responds to the JoinGroup request of a static member that rejoined under a new member ID, without starting a
/// rebalance. The group is persisted with the new member ID as its only change.
fn respond_to_replaced_member(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    join: &ParsedJoinRequest<'_>,
    id: &str,
    old_leader: &str,
) {
    group.persist(&operation.id, operation.effects);

    let mut response = group.join_response(id, Vec::new());
    if join.cx.version >= SKIP_ASSIGNMENT_MIN_VERSION {
        let is_leader = group.is_leader(id);
        response.skip_assignment = is_leader;
        if is_leader {
            response.members = group.members_for_leader();
        }
    } else {
        // Older JoinGroup versions cannot tell the leader to skip the assignment. Return the old leader ID instead, so
        // that a rejoining leader acts as a follower and does not compute a new assignment.
        response.leader = Cow::Owned(old_leader.to_owned());
    }

    group.respond_to_join(operation, id, Reply::Join(response));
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
    fn replace_member_id(&mut self, operation: &mut OperationContext<'_>, old: &str, new: &str) {
        let Some(mut member) = self.members.remove(old) else {
            return;
        };

        if let Some(request_id) = member.awaiting_join.take() {
            operation
                .effects
                .reply(request_id, Ok(join_error(ErrorCode::FencedInstanceId, old)));
        }
        if let Some(request_id) = member.awaiting_sync.take() {
            operation
                .effects
                .reply(request_id, Ok(sync_error(ErrorCode::FencedInstanceId)));
        }

        if let Some(instance) = &member.instance_id {
            self.static_members.insert(instance.clone(), new.to_owned());
        }
        if self.is_leader(old) {
            self.leader = Some(new.to_owned());
            self.is_leader_watching = false;
        }
        self.pending_syncs.remove(old);
        operation.history.replace_member_id(&operation.id, old, new);

        member.is_new = false;
        self.members.insert(new.to_owned(), member);
    }

    /// Sends `reply` to the member's pending JoinGroup request, if it has one.
    pub(super) fn respond_to_join(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        reply: Reply,
    ) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };

        if let Some(request_id) = member.awaiting_join.take() {
            operation.effects.reply(request_id, Ok(reply));
        }
    }
}
