//! Randomized tests of the group coordinator with classic members that join, sync, heartbeat, commit offsets, leave and
//! time out.

mod consumers;
mod streams;

use coordinator_core::testing::{TestDriver, run_random_steps};
use coordinator_core::{CurrentTime, Effects, PendingRequestId};
use metadata::MetadataImage;
use protocol::messages as m;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use thalweg_group_coordinator::classic::State;
use thalweg_group_coordinator::{Group, GroupShardState, Reply, RequestContext, Settings};
use types::{ApiError, SeededRng};

#[derive(Clone, Debug, Default)]
struct Client {
    id: String,
    generation: i32,
    group_members: Vec<String>,
    must_sync: bool,
}

/// Test driver that simulates six classic-protocol clients, spread over two groups.
#[derive(Default)]
struct ClassicDriver {
    clients: Vec<Client>,
    /// The client that sent each request, and its member ID at the time.
    client_by_request: BTreeMap<PendingRequestId, (usize, String)>,
}

const CLIENT_COUNT: usize = 6;
/// Index of the static member.
const STATIC_CLIENT_INDEX: usize = 5;

fn group_id_for_client(client: usize) -> &'static str {
    if client.is_multiple_of(2) {
        "even"
    } else {
        "odd"
    }
}

impl ClassicDriver {
    fn join_request(&self, client: usize) -> m::join_group_request::JoinGroupRequest<'static> {
        m::join_group_request::JoinGroupRequest {
            group_id: Cow::Borrowed(group_id_for_client(client)),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            member_id: Cow::Owned(self.clients[client].id.clone()),
            group_instance_id: (client == STATIC_CLIENT_INDEX).then_some(Cow::Borrowed("fixed")),
            protocol_type: Cow::Borrowed("consumer"),
            protocols: vec![m::join_group_request::JoinGroupRequestProtocol {
                name: Cow::Borrowed("range"),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn sync_request(&self, client: usize) -> m::sync_group_request::SyncGroupRequest<'static> {
        let one = &self.clients[client];
        let assignments =
            one.group_members
                .iter()
                .map(|id| m::sync_group_request::SyncGroupRequestAssignment {
                    member_id: Cow::Owned(id.clone()),
                    assignment: Cow::Owned(id.clone().into_bytes()),
                    ..Default::default()
                });
        m::sync_group_request::SyncGroupRequest {
            group_id: Cow::Borrowed(group_id_for_client(client)),
            generation_id: one.generation,
            member_id: Cow::Owned(one.id.clone()),
            assignments: assignments.collect(),
            ..Default::default()
        }
    }

    fn offset_commit_request(
        &self,
        client: usize,
        offset: i64,
    ) -> m::offset_commit_request::OffsetCommitRequest<'static> {
        use m::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
        m::offset_commit_request::OffsetCommitRequest {
            group_id: Cow::Borrowed(group_id_for_client(client)),
            generation_id_or_member_epoch: self.clients[client].generation,
            member_id: Cow::Owned(self.clients[client].id.clone()),
            retention_time_ms: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: Cow::Borrowed("t"),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: i32::try_from(client).expect("few"),
                    committed_offset: offset,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

impl TestDriver for ClassicDriver {
    type Machine = GroupShardState;

    fn new_machine(&mut self) -> GroupShardState {
        self.clients.resize(CLIENT_COUNT, Client::default());
        let settings = Settings {
            classic_initial_rebalance_delay_ms: 100,
            ..Settings::default()
        };
        GroupShardState::new(
            Arc::new(settings),
            MetadataImage::default(),
            SeededRng::new(1),
        )
    }

    fn send_random_request(
        &mut self,
        rng: &mut SeededRng,
        groups: &mut GroupShardState,
        now: CurrentTime,
        request_id: PendingRequestId,
        effects: &mut Effects<GroupShardState>,
    ) {
        let client = usize::try_from(rng.below(CLIENT_COUNT as u64)).expect("few");
        self.client_by_request
            .insert(request_id, (client, self.clients[client].id.clone()));
        let cx = RequestContext {
            now,
            request_id,
            version: 5,
            client_id: "c",
            client_host: "/::1",
        };
        let one = &self.clients[client];
        match rng.below(20) {
            0 => groups.leave(
                cx,
                &m::leave_group_request::LeaveGroupRequest {
                    group_id: Cow::Borrowed(group_id_for_client(client)),
                    members: vec![m::leave_group_request::MemberIdentity {
                        member_id: Cow::Owned(one.id.clone()),
                        ..Default::default()
                    }],
                    ..Default::default()
                },
                effects,
            ),
            1 => groups.delete(cx, &[group_id_for_client(client)], effects),
            2..6 => groups.commit_offsets(
                cx,
                &self
                    .offset_commit_request(client, i64::try_from(rng.below(1_000)).expect("small")),
                effects,
            ),
            6..10 => groups.heartbeat(
                cx,
                &m::heartbeat_request::HeartbeatRequest {
                    group_id: Cow::Borrowed(group_id_for_client(client)),
                    generation_id: one.generation,
                    member_id: Cow::Owned(one.id.clone()),
                    ..Default::default()
                },
                effects,
            ),
            _ if one.must_sync => groups.sync(cx, &self.sync_request(client), effects),
            _ => groups.join(cx, &self.join_request(client), effects),
        }
    }

    fn on_response(&mut self, ticket: PendingRequestId, reply: Result<Reply, ApiError>) {
        let Some((client, id)) = self.client_by_request.remove(&ticket) else {
            panic!("got a response to {ticket:?}, which was never sent")
        };
        let one = &mut self.clients[client];
        match reply {
            Ok(Reply::Join(joined)) => match joined.error_code {
                0 => {
                    let group_members = joined
                        .members
                        .iter()
                        .map(|member| member.member_id.to_string())
                        .collect();
                    *one = Client {
                        id: joined.member_id.to_string(),
                        generation: joined.generation_id,
                        group_members,
                        must_sync: true,
                    };
                }
                79 => one.id = joined.member_id.to_string(),
                _ => *one = Client::default(),
            },
            Ok(Reply::Sync(synced)) => {
                one.must_sync = false;
                // Check that the member received its own assignment, which in this test is simply its member ID. Skip
                // the static member, because it keeps the assignment of its old ID when it rejoins with a new ID.
                let is_its = synced.assignment.is_empty()
                    || &*synced.assignment == id.as_bytes()
                    || client == STATIC_CLIENT_INDEX;
                assert!(is_its, "a member got another member's assignment");
            }
            Ok(_) | Err(_) => {}
        }
    }

    fn on_action(&mut self, action: std::convert::Infallible) {
        match action {}
    }

    fn on_restart(&mut self) {
        self.client_by_request.clear();
    }

    fn check_same_state(
        &self,
        live: &GroupShardState,
        folded: &GroupShardState,
    ) -> Result<(), String> {
        if live.offsets() != folded.offsets() {
            return Err(format!(
                "live offsets are {:?}, but the log gives {:?}",
                live.offsets(),
                folded.offsets()
            ));
        }
        for id in live.group_ids() {
            let (Some(Group::Classic(live)), Some(Group::Classic(folded))) =
                (live.group(id), folded.group(id))
            else {
                return Err(format!("{id} is not in the log"));
            };
            // During a rebalance, the log still holds the previous generation, so do not compare the in-memory group
            // with the group rebuilt from the log.
            if !matches!(live.state(), State::Stable | State::Empty) {
                continue;
            }
            let summarize = |group: &thalweg_group_coordinator::ClassicGroup| {
                let members: Vec<_> = group
                    .members()
                    .iter()
                    .map(|(id, member)| {
                        (
                            id.clone(),
                            member.assignment.clone(),
                            member.instance_id.clone(),
                        )
                    })
                    .collect();
                (group.state().name(), group.generation(), members)
            };
            if summarize(live) != summarize(folded) {
                return Err(format!(
                    "live group {id} is {:?}, but the log gives {:?}",
                    summarize(live),
                    summarize(folded)
                ));
            }
        }
        let extra = folded.group_ids().find(|id| live.group(id).is_none());
        extra.map_or(Ok(()), |id| Err(format!("{id} is only in the log")))
    }
}

#[test]
fn classic_groups_keep_invariants_under_random_operations() {
    for seed in 0..200 {
        run_random_steps(&mut ClassicDriver::default(), seed, 600);
    }
}
