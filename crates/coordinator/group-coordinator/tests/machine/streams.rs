//! Randomized tests of the group coordinator with five Kafka Streams threads, spread over three processes. The tests
//! cover standby tasks, a static member, partitions added to topics, and coordinator failover.
//!
//! They check that no two members run the same active task, that no process holds a task twice, and that replaying the
//! log restores the group's full state.

use coordinator_core::testing::{TestDriver, run_random_steps};
use coordinator_core::{CurrentTime, Effects, PendingRequestId};
use metadata::{MetadataChanges, MetadataImage, MetadataProvenance};
use protocol::messages as m;
use protocol::messages::streams_group_heartbeat_request as request;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use thalweg_group_coordinator::streams::State;
use thalweg_group_coordinator::{Group, GroupShardState, Reply, RequestContext, Settings};
use types::{ApiError, Offset, SeededRng, Uuid};

/// A set of tasks, each identified by its subtopology ID and partition.
type Tasks = BTreeSet<(String, i32)>;

/// A well-behaved stream thread that applies its assignments with a delay.
#[derive(Clone, Debug, Default)]
struct Client {
    id: String,
    epoch: i32,
    /// The active tasks and the standby tasks that the client is running. They can lag behind the assignment that the
    /// client last received.
    has: [Tasks; 2],
    received_tasks: [Tasks; 2],
    /// The client's in-flight request. A client has one at a time.
    in_flight_request: Option<PendingRequestId>,
}

#[derive(Default)]
struct StreamsDriver {
    clients: Vec<Client>,
    client_by_request: BTreeMap<PendingRequestId, usize>,
    partitions: i32,
    image: MetadataImage,
    members_created: u32,
    /// Number of times the group was observed stable with all tasks assigned.
    stable_count: u32,
}

const CLIENT_COUNT: usize = 5;
/// Index of the static member.
const STATIC_CLIENT_INDEX: usize = 0;

fn process_for_client(client: usize) -> usize {
    client / 2
}

/// The application's topics. The test adds partitions to all of them at once, so their partition counts stay equal.
const TOPICS: [&str; 3] = ["text", "by-word", "counts"];

fn set_topic_partitions(image: &mut MetadataImage, partitions: i32) {
    for (name, id) in TOPICS.iter().zip(1..) {
        let topic = m::topic_record::TopicRecord {
            name: (*name).into(),
            topic_id: Uuid(id),
            ..Default::default()
        };
        image.apply(&topic.into(), &mut MetadataChanges::default());
        for partition_id in 0..partitions {
            let partition = m::partition_record::PartitionRecord {
                partition_id,
                topic_id: Uuid(id),
                replicas: vec![1],
                isr: vec![1],
                leader: 1,
                ..Default::default()
            };
            image.apply(&partition.into(), &mut MetadataChanges::default());
        }
    }
    let offset = Offset(image.provenance().offset.0 + 1);
    image.set_provenance(MetadataProvenance {
        offset,
        ..image.provenance()
    });
}

fn topology() -> request::Topology<'static> {
    let topic = |name: &'static str| request::TopicInfo {
        name: name.into(),
        ..Default::default()
    };
    let reads = request::Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["text".into()],
        repartition_sink_topics: vec!["by-word".into()],
        ..Default::default()
    };
    let counts = request::Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![topic("by-word")],
        state_changelog_topics: vec![topic("counts")],
        ..Default::default()
    };
    request::Topology {
        subtopologies: vec![reads, counts],
        ..Default::default()
    }
}

fn to_task_ids(tasks: &Tasks) -> Vec<request::TaskIds<'static>> {
    let one = |(subtopology, partition): &(String, i32)| request::TaskIds {
        subtopology_id: Cow::Owned(subtopology.clone()),
        partitions: vec![*partition],
        ..Default::default()
    };
    tasks.iter().map(one).collect()
}

impl StreamsDriver {
    fn build_heartbeat(
        &mut self,
        rng: &mut SeededRng,
        at: usize,
    ) -> request::StreamsGroupHeartbeatRequest<'static> {
        if self.clients[at].id.is_empty() {
            self.members_created += 1;
            self.clients[at].id = format!("m{at}-{}", self.members_created);
        }
        let client = &mut self.clients[at];
        let (is_joining, is_full) = (client.epoch == 0, client.epoch == 0 || rng.below(3) == 0);
        if is_full {
            // Once a client has reported that it does not own a task, it must not start running that task until the
            // task is assigned to it again. The coordinator may give the task to another member in the meantime.
            for role in 0..2 {
                let has = client.has[role].clone();
                client.received_tasks[role].retain(|task| has.contains(task));
            }
        }
        request::StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: Cow::Owned(client.id.clone()),
            member_epoch: client.epoch,
            instance_id: (at == STATIC_CLIENT_INDEX).then_some(Cow::Borrowed("fixed")),
            rebalance_timeout_ms: if is_joining { 20_000 } else { -1 },
            topology: is_joining.then(topology),
            process_id: is_joining.then(|| format!("p{}", process_for_client(at)).into()),
            active_tasks: is_full.then(|| to_task_ids(&client.has[0])),
            standby_tasks: is_full.then(|| to_task_ids(&client.has[1])),
            warmup_tasks: is_full.then(Vec::new),
            ..Default::default()
        }
    }

    /// Moves the client one step toward the last assignment that it received. If the client holds active or standby
    /// tasks that are not in that assignment, this step only revokes them. Otherwise, the client starts its new active
    /// and standby tasks.
    fn apply_assignment(&mut self, at: usize, groups: &GroupShardState) {
        let client = &mut self.clients[at];
        let revokes = |role: usize| !client.has[role].is_subset(&client.received_tasks[role]);
        if revokes(0) || revokes(1) {
            for role in 0..2 {
                let assigned = client.received_tasks[role].clone();
                client.has[role].retain(|task| assigned.contains(task));
            }
        } else {
            client.has.clone_from(&client.received_tasks);
        }
        self.check_owners(groups);
    }

    fn check_owners(&self, groups: &GroupShardState) {
        // Check only clients that are still members. A removed client keeps running its tasks, because it does not
        // learn of its removal until its next request.
        let Some(Group::Streams(group, _)) = groups.group("g") else {
            return;
        };
        let (mut active, mut of_process) = (BTreeMap::new(), BTreeMap::new());
        let members = self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, client)| group.members().contains_key(&client.id));
        for (at, client) in members {
            for task in &client.has[0] {
                assert_eq!(
                    active.insert(task, at),
                    None,
                    "two members process {task:?}: {:?}",
                    self.clients
                );
            }
            for task in client.has.iter().flatten() {
                let before = of_process.insert((process_for_client(at), task), at);
                assert_eq!(
                    before, None,
                    "a process holds {task:?} twice: {:?}",
                    self.clients
                );
            }
        }
    }
}

impl TestDriver for StreamsDriver {
    type Machine = GroupShardState;

    fn new_machine(&mut self) -> GroupShardState {
        self.clients.resize(CLIENT_COUNT, Client::default());
        if self.partitions == 0 {
            self.partitions = 3;
            set_topic_partitions(&mut self.image, self.partitions);
        }
        let mut settings = Settings::default();
        settings.streams.assignment_interval.default_ms = 100;
        settings.streams.initial_rebalance_delay_ms = 100;
        settings.streams.standby_replicas = 1;
        GroupShardState::new(Arc::new(settings), self.image.clone(), SeededRng::new(1))
    }

    fn send_random_request(
        &mut self,
        rng: &mut SeededRng,
        groups: &mut GroupShardState,
        now: CurrentTime,
        request_id: PendingRequestId,
        effects: &mut Effects<GroupShardState>,
    ) {
        let at = usize::try_from(rng.below(CLIENT_COUNT as u64)).expect("few");
        let cx = RequestContext {
            now,
            request_id,
            version: 1,
            client_id: "c",
            client_host: "/::1",
        };
        if self.clients[at].in_flight_request.is_some() || rng.below(60) == 0 {
            match rng.below(3) {
                0 => groups.delete(cx, &["g"], effects),
                1 if self.partitions < 6 => {
                    self.partitions += 1;
                    set_topic_partitions(&mut self.image, self.partitions);
                    groups.on_metadata(
                        now,
                        self.image.clone(),
                        &[Uuid(1), Uuid(2), Uuid(3)],
                        effects,
                    );
                    effects.reply(request_id, Ok(Reply::Done));
                }
                _ => groups.describe_streams(
                    cx,
                    &["g"],
                    thalweg_group_coordinator::streams::DescribeOptions::default(),
                    effects,
                ),
            }
            return;
        }
        if rng.below(3) == 0 {
            self.apply_assignment(at, groups);
        }
        let mut heartbeat = self.build_heartbeat(rng, at);
        if self.clients[at].epoch > 0 && rng.below(25) == 0 {
            heartbeat.member_epoch = if at == STATIC_CLIENT_INDEX && rng.below(2) == 0 {
                -2
            } else {
                -1
            };
            // The client stops and later rejoins as a new member.
            self.clients[at] = Client::default();
        } else {
            self.clients[at].in_flight_request = Some(request_id);
            self.client_by_request.insert(request_id, at);
        }
        groups.streams_heartbeat(cx, &heartbeat, effects);
        let Some(Group::Streams(group, _)) = groups.group("g") else {
            return;
        };
        let active = group
            .members()
            .values()
            .map(|member| member.assigned.active.len())
            .sum::<usize>();
        let tasks = usize::try_from(2 * self.partitions).expect("few");
        self.stable_count += u32::from(group.state() == State::Stable && active == tasks);
    }

    fn on_response(&mut self, ticket: PendingRequestId, reply: Result<Reply, ApiError>) {
        let Some(at) = self.client_by_request.remove(&ticket) else {
            return;
        };
        let client = &mut self.clients[at];
        client.in_flight_request = None;
        match reply {
            Ok(Reply::StreamsHeartbeat(response)) => {
                client.epoch = response.response.member_epoch;
                let lists = [
                    response.response.active_tasks,
                    response.response.standby_tasks,
                ];
                for (assigned, list) in client.received_tasks.iter_mut().zip(lists) {
                    let Some(list) = list else { continue };
                    let tasks = list.into_iter().flat_map(|ids| {
                        let id = ids.subtopology_id.into_owned();
                        ids.partitions.into_iter().map(move |one| (id.clone(), one))
                    });
                    *assigned = tasks.collect();
                }
            }
            Ok(_) => {}
            // If the member is fenced or unknown, or the group is gone, the client revokes everything and starts over.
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
            .for_each(|client| client.in_flight_request = None);
    }

    fn check_same_state(
        &self,
        live: &GroupShardState,
        folded: &GroupShardState,
    ) -> Result<(), String> {
        match (live.group("g"), folded.group("g")) {
            (None, None) => Ok(()),
            (Some(Group::Streams(live, _)), Some(Group::Streams(folded, _))) if live == folded => {
                Ok(())
            }
            (live, folded) => Err(format!(
                "the live group is {live:?}, but the log gives {folded:?}"
            )),
        }
    }
}

#[test]
fn streams_groups_keep_invariants_under_random_operations() {
    let mut settled = 0;
    for seed in 0..60 {
        let mut threads = StreamsDriver::default();
        run_random_steps(&mut threads, seed, 800);
        settled += threads.stable_count;
    }
    assert!(
        settled > 400,
        "the group was stable with all tasks assigned only {settled} times"
    );
}
