//! Simulated clients that commit offsets. There are two kinds: members of a classic consumer group, which take part in
//! rebalances, and standalone clients that each commit to their own group.

use super::{Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode_response};
use crate::model::CommitHandle;
use crate::partition_keys::partition_key;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use std::borrow::Cow;
use types::{ErrorCode, MonotonicTime, SeededRng};

const GROUP: &str = "crew";
const TOPIC: &str = STATIC_TOPICS[0];
const COMMIT_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 8;

/// Builds an OffsetCommit request for one partition of [`TOPIC`].
fn offset_commit_request(
    group: &str,
    member: (i32, &str),
    partition: i32,
    offset: i64,
    tag: &str,
) -> OffsetCommitRequest<'static> {
    OffsetCommitRequest {
        group_id: Cow::Owned(group.to_owned()),
        generation_id_or_member_epoch: member.0,
        member_id: Cow::Owned(member.1.to_owned()),
        topics: vec![OffsetCommitRequestTopic {
            name: Cow::Borrowed(TOPIC),
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: partition,
                committed_offset: offset,
                committed_leader_epoch: -1,
                committed_metadata: Some(Cow::Owned(tag.to_owned())),
                ..OffsetCommitRequestPartition::default()
            }],
            ..OffsetCommitRequestTopic::default()
        }],
        ..OffsetCommitRequest::default()
    }
}

/// Builds an OffsetFetch request for all partitions of [`TOPIC`].
pub(crate) fn fetch_offsets(group: &str, partitions: i32) -> OffsetFetchRequest<'static> {
    OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: Cow::Owned(group.to_owned()),
            member_epoch: -1,
            topics: Some(vec![OffsetFetchRequestTopics {
                name: Cow::Borrowed(TOPIC),
                partition_indexes: (0..partitions).collect(),
                ..OffsetFetchRequestTopics::default()
            }]),
            ..OffsetFetchRequestGroup::default()
        }],
        require_stable: true,
        ..OffsetFetchRequest::default()
    }
}

fn partition_count(cx: &SimClientContext<'_>) -> i32 {
    cx.model
        .topics
        .get(TOPIC)
        .map_or(0, |topic| topic.partitions)
}

/// Returns the highest end offset observed for a partition of [`TOPIC`].
fn max_seen_end_offset(cx: &mut SimClientContext<'_>, partition: i32) -> Option<i64> {
    let id = cx.model.topics.get(TOPIC)?.id;
    Some(
        cx.model
            .log_model_mut(partition_key(id, partition))
            .max_seen_high_watermark(),
    )
}

/// Returns whether a coordinator error is retriable.
fn is_retriable(code: Option<ErrorCode>) -> bool {
    matches!(
        code,
        Some(
            ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::RebalanceInProgress
        )
    )
}

/// Records the result of an OffsetCommit request in the simulator's expected state, and returns the response's error
/// code. Used by all clients that commit offsets.
fn apply_commit_response(
    cx: &mut SimClientContext<'_>,
    frame: &[u8],
    version: i16,
    handle: &CommitHandle,
) -> Option<ErrorCode> {
    let response = match decode_response::<OffsetCommitRequest<'_>>(frame, version) {
        Ok(response) => response,
        Err(reason) => {
            cx.model.record_violation(reason);
            return None;
        }
    };
    let code = response
        .topics
        .first()
        .and_then(|topic| topic.partitions.first())
        .map(|partition| partition.error_code);
    let code = code.and_then(ErrorCode::from_code);
    match code {
        Some(ErrorCode::None) => {
            cx.model.event_counts.offset_commits += 1;
            cx.model.groups.on_commit_acked(handle, cx.step);
        }
        Some(
            ErrorCode::IllegalGeneration
            | ErrorCode::UnknownMemberId
            | ErrorCode::RebalanceInProgress
            | ErrorCode::CoordinatorLoadInProgress,
        ) => cx.model.groups.on_commit_rejected(handle),
        Some(
            ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::KafkaStorageError,
        ) => {}
        other => cx
            .model
            .record_violation(format!("OffsetCommit failed with {other:?}")),
    }
    code
}

/// Checks an OffsetFetch response against the offsets that clients have committed.
pub(crate) fn on_offset_fetch(
    cx: &mut SimClientContext<'_>,
    frame: &[u8],
    version: i16,
    group: &str,
    requested_at: u64,
) {
    let response = match decode_response::<OffsetFetchRequest<'_>>(frame, version) {
        Ok(response) => response,
        Err(reason) => return cx.model.record_violation(reason),
    };
    let Some(found) = response.groups.first() else {
        return cx
            .model
            .record_violation("the OffsetFetch response is missing its group".to_owned());
    };
    match ErrorCode::from_code(found.error_code) {
        Some(ErrorCode::None) => {}
        code if is_retriable(code) => return,
        other => {
            return cx
                .model
                .record_violation(format!("OffsetFetch failed with {other:?}"));
        }
    }
    for partition in found.topics.iter().flat_map(|topic| &topic.partitions) {
        let tag = partition.metadata.as_deref().unwrap_or_default();
        let found = (partition.committed_offset, tag);
        let result = cx.model.groups.check_fetched_offset(
            group,
            TOPIC,
            partition.partition_index,
            found,
            requested_at,
        );
        cx.model.record_if_violation(result);
    }
}

enum SentRequest {
    Join,
    Sync(i32),
    Heartbeat,
    Leave,
    Commit(CommitHandle),
    OffsetFetch(u64),
}

enum State {
    Unjoined,
    Joining,
    /// JoinGroup has completed and SyncGroup is next. Holds the generation and, on the leader, the assignment.
    Joined(i32, Vec<(String, Vec<i32>)>),
    Syncing,
    Stable(i32, Vec<i32>),
}

/// A member of the group.
pub(crate) struct Member {
    rng: SeededRng,
    in_flight: InFlightRequests<SentRequest>,
    id: String,
    state: State,
    idle_until: MonotonicTime,
    next_heartbeat: MonotonicTime,
}

impl Member {
    pub(crate) fn new(number: usize, rng: SeededRng) -> Member {
        Member {
            rng,
            in_flight: InFlightRequests::new(format!("member-{number}")),
            id: String::new(),
            state: State::Unjoined,
            idle_until: MonotonicTime(0),
            next_heartbeat: MonotonicTime(0),
        }
    }

    /// Commits an offset from outside the group, which keeps the coordinator from deleting it when it is empty.
    fn send_first_commit(&mut self, cx: &mut SimClientContext<'_>) {
        let (handle, tag) = cx.model.groups.on_commit_sent(GROUP, TOPIC, 0, 0, cx.step);
        let request = offset_commit_request(GROUP, (-1, ""), 0, 0, &tag);
        self.in_flight
            .send(cx, COMMIT_VERSION, &request, SentRequest::Commit(handle));
    }

    fn send_join_group(&mut self, cx: &mut SimClientContext<'_>) {
        let request = JoinGroupRequest {
            group_id: Cow::Borrowed(GROUP),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 5_000,
            member_id: Cow::Owned(self.id.clone()),
            protocol_type: Cow::Borrowed("sim"),
            protocols: vec![JoinGroupRequestProtocol {
                name: Cow::Borrowed("deal"),
                metadata: Cow::Borrowed(b"m"),
                ..JoinGroupRequestProtocol::default()
            }],
            ..JoinGroupRequest::default()
        };
        self.state = State::Joining;
        self.in_flight.send(cx, 7, &request, SentRequest::Join);
    }

    fn send_sync_group(
        &mut self,
        cx: &mut SimClientContext<'_>,
        generation: i32,
        assignment: &[(String, Vec<i32>)],
    ) {
        let assignments =
            assignment
                .iter()
                .map(|(member, partitions)| SyncGroupRequestAssignment {
                    member_id: Cow::Borrowed(member.as_str()),
                    assignment: Cow::Owned(
                        partitions
                            .iter()
                            .flat_map(|partition| partition.to_be_bytes())
                            .collect(),
                    ),
                    ..SyncGroupRequestAssignment::default()
                });
        let request = SyncGroupRequest {
            group_id: Cow::Borrowed(GROUP),
            generation_id: generation,
            member_id: Cow::Owned(self.id.clone()),
            protocol_type: Some(Cow::Borrowed("sim")),
            protocol_name: Some(Cow::Borrowed("deal")),
            assignments: assignments.collect(),
            ..SyncGroupRequest::default()
        };
        self.state = State::Syncing;
        self.in_flight
            .send(cx, 5, &request, SentRequest::Sync(generation));
    }

    fn send_requests_when_stable(
        &mut self,
        cx: &mut SimClientContext<'_>,
        generation: i32,
        owned: &[i32],
    ) {
        if cx.now >= self.next_heartbeat {
            self.next_heartbeat = cx.now.plus_millis(2_000);
            let request = HeartbeatRequest {
                group_id: Cow::Borrowed(GROUP),
                generation_id: generation,
                member_id: Cow::Owned(self.id.clone()),
                ..HeartbeatRequest::default()
            };
            return self.in_flight.send(cx, 4, &request, SentRequest::Heartbeat);
        }
        match self.rng.below(40) {
            0 if !cx.is_run_ending => {
                let member = MemberIdentity {
                    member_id: Cow::Owned(self.id.clone()),
                    ..MemberIdentity::default()
                };
                let request = LeaveGroupRequest {
                    group_id: Cow::Borrowed(GROUP),
                    members: vec![member],
                    ..LeaveGroupRequest::default()
                };
                self.in_flight.send(cx, 5, &request, SentRequest::Leave);
            }
            1..=12 if !owned.is_empty() && !cx.is_run_ending => {
                let partition = owned[self.rng.below(owned.len() as u64) as usize];
                let Some(offset) = max_seen_end_offset(cx, partition) else {
                    return;
                };
                let (handle, tag) = cx
                    .model
                    .groups
                    .on_commit_sent(GROUP, TOPIC, partition, offset, cx.step);
                let request =
                    offset_commit_request(GROUP, (generation, &self.id), partition, offset, &tag);
                self.in_flight
                    .send(cx, COMMIT_VERSION, &request, SentRequest::Commit(handle));
            }
            13..=16 if !cx.is_run_ending => {
                let request = fetch_offsets(GROUP, partition_count(cx));
                self.in_flight.send(
                    cx,
                    FETCH_VERSION,
                    &request,
                    SentRequest::OffsetFetch(cx.step),
                );
            }
            _ => self.idle_until = cx.now.plus_millis(self.rng.below(300) as i64),
        }
    }

    fn on_join_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        response: &JoinGroupResponse<'_>,
    ) {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {
                self.id = response.member_id.to_string();
                let mut assignments: Vec<(String, Vec<i32>)> = response
                    .members
                    .iter()
                    .map(|member| (member.member_id.to_string(), Vec::new()))
                    .collect();
                if response.leader == response.member_id && !assignments.is_empty() {
                    for partition in 0..partition_count(cx) {
                        let to = partition as usize % assignments.len();
                        assignments[to].1.push(partition);
                    }
                }
                self.state = State::Joined(response.generation_id, assignments);
            }
            Some(ErrorCode::MemberIdRequired) => {
                self.id = response.member_id.to_string();
                self.state = State::Unjoined;
            }
            code => self.on_rejoin_error(cx, code, "JoinGroup"),
        }
    }

    /// Handles an error that requires rejoining: the member was removed, or the group is rebalancing.
    fn on_rejoin_error(
        &mut self,
        cx: &mut SimClientContext<'_>,
        code: Option<ErrorCode>,
        api: &str,
    ) {
        match code {
            Some(ErrorCode::UnknownMemberId) => self.id.clear(),
            Some(ErrorCode::IllegalGeneration | ErrorCode::KafkaStorageError) => {}
            code if is_retriable(code) => {}
            other => cx
                .model
                .record_violation(format!("{api} failed with {other:?}")),
        }
        self.state = State::Unjoined;
        self.idle_until = cx.now.plus_millis(self.rng.below(200) as i64);
    }

    fn on_sync_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        generation: i32,
        assignment: &[u8],
    ) {
        let (encoded, _) = assignment.as_chunks();
        let owned: Vec<i32> = encoded.iter().copied().map(i32::from_be_bytes).collect();

        cx.model.event_counts.assignments += 1;
        for partition in &owned {
            let found = cx
                .model
                .groups
                .record_assignment(GROUP, generation, *partition, &self.id);
            cx.model.record_if_violation(found);
        }
        self.state = State::Stable(generation, owned);
    }
}

impl Client for Member {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.should_disconnect
            || self.in_flight.len() > 0
            || cx.now < self.idle_until
            || partition_count(cx) == 0
        {
            return;
        }
        match std::mem::replace(&mut self.state, State::Unjoined) {
            State::Unjoined if !cx.model.groups.has_offset(GROUP) => self.send_first_commit(cx),
            State::Unjoined | State::Joining | State::Syncing => self.send_join_group(cx),
            State::Joined(generation, assignments) => {
                self.send_sync_group(cx, generation, &assignments)
            }
            State::Stable(generation, owned) => {
                self.send_requests_when_stable(cx, generation, &owned);
                self.state = State::Stable(generation, owned);
            }
        }
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.in_flight.pop_oldest() else {
            return;
        };
        let code = match sent {
            SentRequest::Join => match decode_response::<JoinGroupRequest<'_>>(frame, version) {
                Ok(response) => return self.on_join_response(cx, &response),
                Err(reason) => return cx.model.record_violation(reason),
            },
            SentRequest::Sync(generation) => {
                match decode_response::<SyncGroupRequest<'_>>(frame, version) {
                    Ok(response) if response.error_code == 0 => {
                        return self.on_sync_response(cx, generation, &response.assignment);
                    }
                    Ok(response) => ErrorCode::from_code(response.error_code),
                    Err(reason) => return cx.model.record_violation(reason),
                }
            }
            SentRequest::Heartbeat => match decode_response::<HeartbeatRequest<'_>>(frame, version)
            {
                Ok(response) => ErrorCode::from_code(response.error_code),
                Err(reason) => return cx.model.record_violation(reason),
            },
            SentRequest::Leave => {
                self.id.clear();
                self.state = State::Unjoined;
                return;
            }
            SentRequest::Commit(handle) => apply_commit_response(cx, frame, version, &handle),
            SentRequest::OffsetFetch(requested_at) => {
                return on_offset_fetch(cx, frame, version, GROUP, requested_at);
            }
        };
        if code != Some(ErrorCode::None) {
            self.on_rejoin_error(cx, code, "a member's request");
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        drop(self.in_flight.drain());
        self.state = State::Unjoined;
        self.idle_until = cx.now.plus_millis(self.rng.below(500) as i64);
    }

    fn pending_work(&self) -> Option<String> {
        match self.state {
            State::Stable(..) => None,
            _ => Some(format!("{} is not in its group", self.in_flight.name)),
        }
    }
}

/// A client that commits offsets for its own group without joining it.
pub(crate) struct SimOffsetCommitter {
    rng: SeededRng,
    group: String,
    in_flight: InFlightRequests<SentRequest>,
    idle_until: MonotonicTime,
}

impl SimOffsetCommitter {
    pub(crate) fn new(number: usize, rng: SeededRng) -> SimOffsetCommitter {
        SimOffsetCommitter {
            rng,
            group: format!("solo-{number}"),
            in_flight: InFlightRequests::new(format!("committer-{number}")),
            idle_until: MonotonicTime(0),
        }
    }
}

impl Client for SimOffsetCommitter {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        let count = partition_count(cx);
        if cx.should_disconnect
            || cx.is_run_ending
            || self.in_flight.len() > 1
            || cx.now < self.idle_until
            || count == 0
        {
            return;
        }
        self.idle_until = cx.now.plus_millis(self.rng.below(100) as i64);
        if self.rng.below(3) == 0 {
            let request = fetch_offsets(&self.group, count);
            return self.in_flight.send(
                cx,
                FETCH_VERSION,
                &request,
                SentRequest::OffsetFetch(cx.step),
            );
        }
        let partition = self.rng.below(u64::from(count.unsigned_abs())) as i32;
        let Some(offset) = max_seen_end_offset(cx, partition) else {
            return;
        };
        let (handle, tag) =
            cx.model
                .groups
                .on_commit_sent(&self.group, TOPIC, partition, offset, cx.step);
        self.in_flight.send(
            cx,
            COMMIT_VERSION,
            &offset_commit_request(&self.group, (-1, ""), partition, offset, &tag),
            SentRequest::Commit(handle),
        );
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        match self.in_flight.pop_oldest() {
            Some((version, SentRequest::Commit(handle))) => {
                apply_commit_response(cx, frame, version, &handle);
            }
            Some((version, SentRequest::OffsetFetch(requested_at))) => {
                on_offset_fetch(cx, frame, version, &self.group, requested_at)
            }
            Some(_) | None => {}
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        drop(self.in_flight.drain());
        self.idle_until = cx.now.plus_millis(self.rng.below(300) as i64);
    }

    fn pending_work(&self) -> Option<String> {
        (self.in_flight.len() > 0)
            .then(|| format!("{} is waiting for a response", self.in_flight.name))
    }
}
