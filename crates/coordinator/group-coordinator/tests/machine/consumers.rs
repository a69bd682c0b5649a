//! Randomized tests of the group coordinator with consumer-protocol members. One variant mixes classic and
//! consumer-protocol members in one group, so that the group is upgraded and downgraded while in use. The tests cover a
//! static member, a regex subscription, offset commits, partitions added to topics, and coordinator failover.
//!
//! They check that no two members consume the same partition, and that replaying the log restores the group's full
//! state.

use coordinator_core::testing::{TestDriver, run_random_steps};
use coordinator_core::{CurrentTime, Effects, PendingRequestId};
use metadata::{MetadataChanges, MetadataImage, MetadataProvenance};
use protocol::consumer_protocol;
use protocol::messages as m;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use thalweg_group_coordinator::consumer::State;
use thalweg_group_coordinator::{Group, GroupShardState, Reply, RequestContext, Settings, classic};
use types::{ApiError, NodeId, Offset, SeededRng, Uuid};

type Partitions = BTreeSet<(Uuid, i32)>;

/// A well-behaved consumer that applies its assignments with a delay.
#[derive(Clone, Debug, Default)]
struct Client {
    id: String,
    epoch: i32,
    /// The partitions that the client is consuming. They can lag behind the assignment that the client last received.
    has: Partitions,
    received_assignment: Partitions,
    /// The client's in-flight request. A client has one at a time.
    in_flight: Option<PendingRequestId>,
    /// Whether the client uses the classic protocol.
    is_classic: bool,
    /// The next request, if the client is a classic member.
    next: NextClassicRequest,
    /// The group's members, if this client is the leader.
    members_if_leader: Vec<String>,
}

/// The next request of a classic member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum NextClassicRequest {
    #[default]
    Join,
    Sync,
    Heartbeat,
}

#[derive(Default)]
struct ConsumerDriver {
    clients: Vec<Client>,
    client_by_request: BTreeMap<PendingRequestId, usize>,
    partitions: i32,
    image: MetadataImage,
    members_created: u32,
    machines_created: u64,
    /// Whether some of the simulated clients use the classic protocol.
    has_classic_members: bool,
    /// Whether the group was a classic group when it last had members. Used to count how often the group's type
    /// changes.
    was_classic: Option<bool>,
    migrations: u32,
}

const CLIENT_COUNT: usize = 5;
/// Error codes.
const REBALANCE_IN_PROGRESS: i16 = 27;
const MEMBER_ID_REQUIRED: i16 = 79;
/// Indexes of the static member and of the regex subscriber.
const STATIC_CLIENT_INDEX: usize = 0;
const REGEX_CLIENT: usize = 1;

/// Encodes a classic member's subscription to `t`.
fn encode_subscription() -> Vec<u8> {
    let subscription = m::consumer_protocol_subscription::ConsumerProtocolSubscription {
        topics: vec!["t".into()],
        ..Default::default()
    };
    consumer_protocol::subscription_bytes(&subscription, 3).expect("the subscription should encode")
}

/// Returns the `range` protocol with a subscription to topic `t`.
fn range_protocol() -> m::join_group_request::JoinGroupRequestProtocol<'static> {
    m::join_group_request::JoinGroupRequestProtocol {
        name: "range".into(),
        metadata: encode_subscription().into(),
        ..Default::default()
    }
}

/// Returns the number of partitions in a classic group's assignments.
fn assigned_count(group: &classic::ClassicGroup) -> i32 {
    let mut count = 0;
    for member in group.members().values() {
        for (_, partitions) in consumer_protocol::assigned_partitions(&member.assignment)
            .expect("the assignment should decode")
        {
            count += i32::try_from(partitions.len()).expect("few");
        }
    }
    count
}

fn set_topic_partitions(image: &mut MetadataImage, partitions: i32) {
    let topic = m::topic_record::TopicRecord {
        name: "t".into(),
        topic_id: Uuid(1),
        ..Default::default()
    };
    image.apply(&topic.into(), &mut MetadataChanges::default());
    for partition_id in 0..partitions {
        let partition = m::partition_record::PartitionRecord {
            partition_id,
            topic_id: Uuid(1),
            replicas: vec![1],
            isr: vec![1],
            leader: NodeId(1).0,
            ..Default::default()
        };
        image.apply(&partition.into(), &mut MetadataChanges::default());
    }
    let offset = Offset(image.provenance().offset.0 + 1);
    image.set_provenance(MetadataProvenance {
        offset,
        ..image.provenance()
    });
}

impl ConsumerDriver {
    /// Builds the next heartbeat of the client at index `at`. The heartbeat has all fields set when the client joins,
    /// and only occasionally after that.
    fn build_heartbeat(
        &mut self,
        rng: &mut SeededRng,
        at: usize,
    ) -> m::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest<'static> {
        use m::consumer_group_heartbeat_request::{ConsumerGroupHeartbeatRequest, TopicPartitions};
        if self.clients[at].id.is_empty() {
            self.members_created += 1;
            self.clients[at].id = format!("m{at}-{}", self.members_created);
        }
        let client = &mut self.clients[at];
        let is_full = client.epoch == 0 || rng.below(3) == 0;
        if is_full {
            // Once a client has reported that it does not own a partition, it must not start consuming that partition
            // until the partition is assigned to it again. The coordinator may give the partition to another member in
            // the meantime.
            client
                .received_assignment
                .retain(|tp| client.has.contains(tp));
        }
        let partitions: Vec<i32> = client.has.iter().map(|(_, partition)| *partition).collect();
        let owned = if partitions.is_empty() {
            Vec::new()
        } else {
            vec![TopicPartitions {
                topic_id: Uuid(1),
                partitions,
                ..Default::default()
            }]
        };
        ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: Cow::Owned(client.id.clone()),
            member_epoch: client.epoch,
            instance_id: (at == STATIC_CLIENT_INDEX).then_some(Cow::Borrowed("fixed")),
            rebalance_timeout_ms: if is_full { 20_000 } else { -1 },
            subscribed_topic_names: (is_full && at != REGEX_CLIENT)
                .then(|| vec![Cow::Borrowed("t")]),
            subscribed_topic_regex: (is_full && at == REGEX_CLIENT).then_some(Cow::Borrowed("t.*")),
            topic_partitions: is_full.then_some(owned),
            ..Default::default()
        }
    }

    /// Sends a classic member's next request.
    fn send_classic_request(
        &mut self,
        at: usize,
        groups: &mut GroupShardState,
        cx: RequestContext<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        let client = &mut self.clients[at];
        let member_id = || Cow::Owned(client.id.clone());
        match client.next {
            NextClassicRequest::Join => {
                let protocol = range_protocol();
                let request = m::join_group_request::JoinGroupRequest {
                    group_id: "g".into(),
                    session_timeout_ms: 10_000,
                    rebalance_timeout_ms: 20_000,
                    member_id: member_id(),
                    group_instance_id: (at == STATIC_CLIENT_INDEX)
                        .then_some(Cow::Borrowed("fixed")),
                    protocol_type: "consumer".into(),
                    protocols: vec![protocol],
                    ..Default::default()
                };
                // The client revokes all partitions before it joins.
                client.has.clear();
                groups.join(cx, &request, effects);
            }
            NextClassicRequest::Sync => {
                let count = client.members_if_leader.len().max(1);
                let shares = client
                    .members_if_leader
                    .iter()
                    .enumerate()
                    .map(|(index, id)| {
                        let partitions = (0..self.partitions)
                            .filter(|one| usize::try_from(*one).expect("few") % count == index);
                        let topic = m::consumer_protocol_assignment::TopicPartition {
                            topic: "t".into(),
                            partitions: partitions.collect(),
                        };
                        let assignment =
                            m::consumer_protocol_assignment::ConsumerProtocolAssignment {
                                assigned_partitions: vec![topic],
                                ..Default::default()
                            };
                        let bytes = consumer_protocol::assignment_bytes(&assignment, 3)
                            .expect("the subscription should encode");
                        m::sync_group_request::SyncGroupRequestAssignment {
                            member_id: Cow::Owned(id.clone()),
                            assignment: bytes.into(),
                            ..Default::default()
                        }
                    });
                let request = m::sync_group_request::SyncGroupRequest {
                    group_id: "g".into(),
                    generation_id: client.epoch,
                    member_id: member_id(),
                    assignments: shares.collect(),
                    ..Default::default()
                };
                groups.sync(cx, &request, effects);
            }
            NextClassicRequest::Heartbeat => {
                let request = m::heartbeat_request::HeartbeatRequest {
                    group_id: "g".into(),
                    generation_id: client.epoch,
                    member_id: member_id(),
                    ..Default::default()
                };
                groups.heartbeat(cx, &request, effects);
            }
        }
    }

    /// Handles a response to a classic member.
    fn on_classic_response(&mut self, at: usize, reply: Reply) {
        let client = &mut self.clients[at];
        let lost = Client {
            is_classic: true,
            ..Client::default()
        };
        match reply {
            Reply::Join(joined) => match joined.error_code {
                0 => {
                    client.id = joined.member_id.to_string();
                    client.epoch = joined.generation_id;
                    client.members_if_leader = joined
                        .members
                        .iter()
                        .map(|member| member.member_id.to_string())
                        .collect();
                    client.next = NextClassicRequest::Sync;
                }
                MEMBER_ID_REQUIRED => client.id = joined.member_id.to_string(),
                REBALANCE_IN_PROGRESS => {}
                _ => *client = lost,
            },
            Reply::Sync(synced) => match synced.error_code {
                0 => {
                    let topics = consumer_protocol::assigned_partitions(&synced.assignment)
                        .expect("the assignment should decode");
                    client.has = topics
                        .into_iter()
                        .flat_map(|(_, partitions)| partitions)
                        .map(|one| (Uuid(1), one))
                        .collect();
                    client.next = NextClassicRequest::Heartbeat;
                }
                REBALANCE_IN_PROGRESS => client.next = NextClassicRequest::Join,
                _ => *client = lost,
            },
            Reply::Heartbeat(response) => match response.error_code {
                0 => {}
                REBALANCE_IN_PROGRESS => client.next = NextClassicRequest::Join,
                _ => *client = lost,
            },
            _ => {}
        }
    }

    fn offset_commit_request(
        &self,
        at: usize,
        offset: i64,
    ) -> m::offset_commit_request::OffsetCommitRequest<'static> {
        use m::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
        let client = &self.clients[at];
        let partitions =
            client
                .has
                .iter()
                .map(|(_, partition_index)| OffsetCommitRequestPartition {
                    partition_index: *partition_index,
                    committed_offset: offset,
                    ..Default::default()
                });
        m::offset_commit_request::OffsetCommitRequest {
            group_id: "g".into(),
            generation_id_or_member_epoch: client.epoch,
            member_id: Cow::Owned(client.id.clone()),
            retention_time_ms: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: "t".into(),
                topic_id: Uuid(1),
                partitions: partitions.collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    /// Applies the client's last assignment: it revokes partitions first and only then takes new ones.
    fn apply_assignment(&mut self, at: usize, groups: &GroupShardState) {
        let client = &mut self.clients[at];
        if client.has.is_subset(&client.received_assignment) {
            client.has.clone_from(&client.received_assignment);
        } else {
            client
                .has
                .retain(|partition| client.received_assignment.contains(partition));
        }
        self.check_owners(groups);
    }

    fn count_migrations(&mut self, groups: &GroupShardState) {
        let is_classic = match groups.group("g") {
            Some(Group::Consumer(group, _)) if !group.is_empty() => false,
            Some(Group::Classic(group)) if !group.members().is_empty() => true,
            _ => return self.was_classic = None,
        };
        let before = self.was_classic.replace(is_classic);
        self.migrations += u32::from(before.is_some_and(|before| before != is_classic));
    }

    fn check_owners(&self, groups: &GroupShardState) {
        // Check only clients that are still members. A removed client keeps consuming, because it does not learn of its
        // removal until its next request.
        let is_member = |id: &String| match groups.group("g") {
            Some(Group::Consumer(group, _)) => group.members().contains_key(id),
            Some(Group::Classic(group)) => group.members().contains_key(id),
            Some(Group::Streams(..) | Group::Share(..)) | None => false,
        };
        let mut owners: BTreeMap<(Uuid, i32), usize> = BTreeMap::new();
        for (at, client) in self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, client)| is_member(&client.id))
        {
            for partition in &client.has {
                assert_eq!(
                    owners.insert(*partition, at),
                    None,
                    "two members consume {partition:?}: {:?}",
                    self.clients
                );
            }
        }
    }
}

impl TestDriver for ConsumerDriver {
    type Machine = GroupShardState;

    fn new_machine(&mut self) -> GroupShardState {
        self.clients.resize(CLIENT_COUNT, Client::default());
        if self.partitions == 0 {
            self.partitions = 6;
            set_topic_partitions(&mut self.image, self.partitions);
        }
        let mut settings = Settings::default();
        settings.consumer.assignment_interval.default_ms = 100;
        settings.classic_initial_rebalance_delay_ms = 100;
        // Use a new seed, so that generated member IDs do not repeat after a coordinator move.
        self.machines_created += 1;
        GroupShardState::new(
            Arc::new(settings),
            self.image.clone(),
            SeededRng::new(self.machines_created),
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
        self.count_migrations(groups);
        let at = usize::try_from(rng.below(CLIENT_COUNT as u64)).expect("few");
        let cx = RequestContext {
            now,
            request_id,
            version: 9,
            client_id: "c",
            client_host: "/::1",
        };
        if self.clients[at].in_flight.is_some() || rng.below(40) == 0 {
            // Instead of a request from this client, send a random admin request or add a partition to the topic.
            match rng.below(4) {
                0 => groups.delete(cx, &["g"], effects),
                1 => groups.describe_consumer_groups(cx, &["g"], true, effects),
                2 if self.partitions < 12 => {
                    self.partitions += 1;
                    set_topic_partitions(&mut self.image, self.partitions);
                    groups.on_metadata(now, self.image.clone(), &[Uuid(1)], effects);
                    effects.reply(request_id, Ok(Reply::Done));
                }
                _ => groups.list(
                    cx,
                    &thalweg_group_coordinator::ListGroupsFilter::default(),
                    effects,
                ),
            }
            return;
        }
        self.client_by_request.insert(request_id, at);
        if self.clients[at].id.is_empty() {
            self.clients[at].is_classic = self.has_classic_members && rng.below(4) > 0;
        }
        if self.clients[at].is_classic {
            if self.clients[at].next == NextClassicRequest::Heartbeat && rng.below(15) == 0 {
                // The client stops consuming and leaves the group.
                let leaving = m::leave_group_request::MemberIdentity {
                    member_id: std::mem::take(&mut self.clients[at]).id.into(),
                    ..Default::default()
                };
                self.client_by_request.remove(&request_id);
                let request = m::leave_group_request::LeaveGroupRequest {
                    group_id: "g".into(),
                    members: vec![leaving],
                    ..Default::default()
                };
                return groups.leave(cx, &request, effects);
            }
            self.clients[at].in_flight = Some(request_id);
            self.send_classic_request(at, groups, cx, effects);
            return self.check_owners(groups);
        }
        if rng.below(4) == 0 {
            self.apply_assignment(at, groups);
        }
        if rng.below(5) == 0 && self.clients[at].epoch > 0 {
            let offset = i64::try_from(rng.below(1_000)).expect("small");
            groups.commit_offsets(cx, &self.offset_commit_request(at, offset), effects);
            return;
        }
        let mut heartbeat = self.build_heartbeat(rng, at);
        if self.clients[at].epoch > 0 && rng.below(15) == 0 {
            heartbeat.member_epoch = if at == STATIC_CLIENT_INDEX && rng.below(2) == 0 {
                -2
            } else {
                -1
            };
            // The client stops consuming and later rejoins as a new member.
            self.clients[at] = Client::default();
            self.client_by_request.remove(&request_id);
        } else {
            self.clients[at].in_flight = Some(request_id);
        }
        groups.consumer_heartbeat(cx, &heartbeat, effects);
    }

    fn on_response(&mut self, ticket: PendingRequestId, reply: Result<Reply, ApiError>) {
        let Some(at) = self.client_by_request.remove(&ticket) else {
            return;
        };
        let client = &mut self.clients[at];
        if client.in_flight == Some(ticket) {
            client.in_flight = None;
        }
        if client.is_classic
            && matches!(
                reply,
                Ok(Reply::Join(_) | Reply::Sync(_) | Reply::Heartbeat(_))
            )
        {
            return reply
                .into_iter()
                .for_each(|reply| self.on_classic_response(at, reply));
        }
        match reply {
            Ok(Reply::ConsumerHeartbeat(response)) => {
                client.epoch = response.member_epoch;
                if let Some(assignment) = response.assignment {
                    let topics = assignment.topic_partitions.into_iter();
                    client.received_assignment = topics
                        .flat_map(|topic| {
                            topic
                                .partitions
                                .into_iter()
                                .map(move |one| (topic.topic_id, one))
                        })
                        .collect();
                }
            }
            Ok(_) => {}
            // STALE_MEMBER_EPOCH only rejects an offset commit, so the client carries on. Any other error means that
            // the member is fenced or unknown, or that the group is gone. The client then revokes all partitions and
            // starts over.
            Err(error) if error.code == types::ErrorCode::StaleMemberEpoch => {}
            Err(_) => *client = Client::default(),
        }
    }

    fn on_action(&mut self, action: std::convert::Infallible) {
        match action {}
    }

    fn on_restart(&mut self) {
        self.client_by_request.clear();
        self.clients
            .iter_mut()
            .for_each(|client| client.in_flight = None);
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
        match (live.group("g"), folded.group("g")) {
            (None, None) => Ok(()),
            (Some(Group::Consumer(live, _)), Some(Group::Consumer(folded, _)))
                if live == folded =>
            {
                let is_true = match live.state() {
                    State::Empty => live.members().is_empty(),
                    State::Assigning => live.epoch() > live.target_epoch(),
                    State::Reconciling | State::Stable => live.epoch() == live.target_epoch(),
                };
                is_true
                    .then_some(())
                    .ok_or_else(|| format!("{live:?} is {:?}", live.state()))
            }
            (Some(Group::Classic(live)), Some(Group::Classic(folded))) => {
                let summarize = |group: &classic::ClassicGroup| {
                    let members = group.members().iter();
                    let members: Vec<_> = members
                        .map(|(id, member)| (id.clone(), member.assignment.clone()))
                        .collect();
                    (group.state().name(), group.generation(), members)
                };
                // Compare the in-memory group with the group rebuilt from the log only when no rebalance is in
                // progress. During a rebalance, the log still holds the previous generation.
                let is_settled =
                    matches!(live.state(), classic::State::Stable | classic::State::Empty);
                // These leaders do not watch the topic, so a new coordinator may find partitions without an owner.
                let mut expected = summarize(live);
                if live.state() == classic::State::Stable && assigned_count(live) < self.partitions
                {
                    expected.0 = classic::State::PreparingRebalance.name();
                }
                let is_same = !is_settled || expected == summarize(folded);
                is_same.then_some(()).ok_or_else(|| {
                    format!(
                        "the live group is {:?}, but the log gives {:?}",
                        summarize(live),
                        summarize(folded)
                    )
                })
            }
            (live, folded) => Err(format!(
                "the live group is {live:?}, but the log gives {folded:?}"
            )),
        }
    }
}

#[test]
fn consumer_groups_keep_invariants_under_random_operations() {
    for seed in 0..150 {
        run_random_steps(&mut ConsumerDriver::default(), seed, 600);
    }
}

#[test]
fn mixed_protocol_groups_keep_invariants_under_random_operations() {
    let mut migrations = 0;
    for seed in 0..150 {
        let mut consumers = ConsumerDriver {
            has_classic_members: true,
            ..ConsumerDriver::default()
        };
        run_random_steps(&mut consumers, seed, 800);
        migrations += consumers.migrations;
    }
    assert!(
        migrations > 300,
        "only {migrations} online migrations occurred"
    );
}
