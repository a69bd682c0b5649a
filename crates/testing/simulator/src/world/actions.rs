//! The actions that the scheduler chooses from, and their execution.

use super::{AbandonedConnection, AffectedNodes, MAX_ABANDONED_CONNECTIONS, Simulation};
use crate::client_connections::ClientConnections;
use crate::clients::{Client, SimClientContext};
use crate::connection::SimConnection;
use crate::machine::peers::NetworkStep;
use crate::machine::{GroupCommitStage, Machine};
use crate::options::REPLICA_MOVER_CLIENT_INDEX;
use crate::swarm::Factor;
use types::Clock;

/// An action that a step can take. The numbers are indexes of machines, clients, log directories and
/// committers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    RunClient(usize),
    DeliverRequest {
        client: usize,
        node: usize,
    },
    AdvanceResponse {
        client: usize,
        node_index: usize,
    },
    ReceiveResponse(usize),
    Commit {
        node_index: usize,
        committer: usize,
    },
    NodeTask {
        node_index: usize,
        task: NodeTask,
    },
    Network(NetworkStep),
    AdvanceTime,
    DeliverLateFrame(usize),
    Disconnect(usize),
    Start(usize),
    StopNode(usize),
    /// Polls the processes that use the real client library.
    Application,
}

impl Action {
    pub(super) fn affected_nodes(self) -> AffectedNodes {
        match self {
            Action::RunClient(_) | Action::ReceiveResponse(_) | Action::AdvanceTime => {
                AffectedNodes::None
            }
            Action::DeliverRequest {
                node: node_index, ..
            }
            | Action::AdvanceResponse { node_index, .. }
            | Action::Commit { node_index, .. }
            | Action::NodeTask { node_index, .. } => AffectedNodes::One(node_index),
            Action::Network(
                NetworkStep::DeliverRequest((.., port)) | NetworkStep::AdvanceResponse((.., port)),
            ) => AffectedNodes::One(Machine::index_for_port(port)),
            Action::Network(NetworkStep::ReceiveResponse((source, ..))) => {
                AffectedNodes::One(source)
            }
            _ => AffectedNodes::All,
        }
    }
}

/// A node thread that the simulator can schedule. The disk sync threads are not listed here, because each of their
/// group commits (shared fsyncs) is scheduled as three separate stages.
#[derive(Clone, Copy, Debug)]
pub(super) enum NodeTask {
    MetadataPublisher,
    Housekeeping,
    Coordinators,
    UncachedReads,
    Cleaner(usize),
    Quorum,
    Tasks,
    /// Moves of replicas between log dirs.
    LogDirMoves,
}

/// Whether an action found anything to do. Most do not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// Nothing has changed.
    Idle,
    /// Something may have changed.
    Active,
}

impl Activity {
    fn from_has_run(has_run: bool) -> Activity {
        if has_run {
            Activity::Active
        } else {
            Activity::Idle
        }
    }
}

/// The actions that are possible. They stay valid as long as all steps are idle.
#[derive(Default)]
pub(super) struct PossibleActions {
    /// Each action with the sum of the weights up to and including its own.
    cumulative: Vec<(u64, Action)>,
}

impl PossibleActions {
    pub(super) fn invalidate(&mut self) {
        self.cumulative.clear();
    }
}

impl Simulation {
    pub(super) fn choose_action(&mut self, possible: &mut PossibleActions) -> Action {
        let actions = &mut possible.cumulative;
        if actions.is_empty() {
            self.add_possible_actions(actions);

            let mut sum = 0;
            for (weight, _) in actions.iter_mut() {
                sum += *weight;
                *weight = sum;
            }
        }

        let disconnect = self.possible_disconnect();
        let total_weight = actions.last().map_or(0, |(sum, _)| *sum);
        let drawn = self
            .scheduler_rng
            .below(total_weight + u64::from(disconnect.is_some()));

        match actions.get(actions.partition_point(|(sum, _)| *sum <= drawn)) {
            Some((_, action)) => *action,
            None => disconnect.expect("the remaining weight should be that of the disconnect"),
        }
    }

    fn add_possible_actions(&self, actions: &mut Vec<(u64, Action)>) {
        actions.reserve(96);
        actions.push((8, Action::AdvanceTime));

        for (at, machine) in self.machines.iter().enumerate() {
            if machine.node.is_none() {
                actions.push((2, Action::Start(at)));
            }
        }
        if self.application.is_some() || self.options.mirror || self.options.real_clients {
            actions.push((20, Action::Application));
        }

        if self.running_nodes().next().is_some() {
            self.add_node_actions(actions);
            self.add_client_actions(actions);
            self.add_disk_actions(actions);
            for at in 0..self.abandoned_connections.len() {
                actions.push((1, Action::DeliverLateFrame(at)));
            }
        }

        if self.may_block_actions() {
            actions.retain(|(_, action)| !self.is_blocked(*action));
        }
    }

    /// Adds the actions for the nodes' background work and inter-node messages.
    fn add_node_actions(&self, actions: &mut Vec<(u64, Action)>) {
        for node_index in self.running_nodes() {
            let node_task = |(weight, task)| (weight, Action::NodeTask { node_index, task });
            let tasks = [
                (1, NodeTask::Housekeeping),
                (2, NodeTask::Coordinators),
                (2, NodeTask::UncachedReads),
                (3, NodeTask::MetadataPublisher),
            ];
            actions.extend(tasks.map(node_task));
            if self.machines[node_index].log_dirs > 1
                && self.is_client_enabled(REPLICA_MOVER_CLIENT_INDEX)
            {
                actions.push(node_task((2, NodeTask::LogDirMoves)));
            }
            if self.is_cluster() {
                actions.push(node_task((3, NodeTask::Quorum)));
            }
            if self.has_tasks() {
                actions.push(node_task((4, NodeTask::Tasks)));
            }
            if self.is_shutting_down(node_index) {
                actions.push((2, Action::StopNode(node_index)));
            }
        }
        self.peer_network
            .for_each_possible_step(|hop| actions.push((6, Action::Network(hop))));
    }

    /// Adds the actions for the clients and their messages to and from the nodes.
    fn add_client_actions(&self, actions: &mut Vec<(u64, Action)>) {
        for client in 0..self.clients.len() {
            if self.is_client_enabled(client) {
                actions.push((4, Action::RunClient(client)));
            }
            let routes = &self.connections[client];
            for (node_index, link) in routes.connections() {
                if link.has_frame() {
                    actions.push((
                        6,
                        Action::DeliverRequest {
                            client,
                            node: node_index,
                        },
                    ));
                }
                if link.can_advance() {
                    actions.push((8, Action::AdvanceResponse { client, node_index }));
                }
            }
            if routes.next_ready_node().is_some() || routes.has_closed_connection() {
                actions.push((8, Action::ReceiveResponse(client)));
            }
        }
    }

    fn add_disk_actions(&self, actions: &mut Vec<(u64, Action)>) {
        let has_cleaner = match self.options.swarm {
            Some(factors) => factors.contains(Factor::Compaction),
            None => self.has_transactional_clients() || self.options.mirror,
        };
        if has_cleaner {
            for node_index in self.running_nodes() {
                let cleaner = |dir| {
                    (
                        1,
                        Action::NodeTask {
                            node_index,
                            task: NodeTask::Cleaner(dir),
                        },
                    )
                };
                actions.extend((0..self.machines[node_index].log_dirs).map(cleaner));
            }
        }
        for node_index in self.running_nodes() {
            let machine = &self.machines[node_index];
            for (committer, stage) in machine.commit_stages.iter().enumerate() {
                let idle_weight = if committer < machine.log_dirs { 3 } else { 1 };
                let weight = if *stage == GroupCommitStage::Idle {
                    idle_weight
                } else {
                    5
                };
                actions.push((
                    weight,
                    Action::Commit {
                        node_index,
                        committer,
                    },
                ));
            }
        }
    }

    /// Returns the disconnect that may happen in this step. Its weight is 1.
    fn possible_disconnect(&self) -> Option<Action> {
        let step = self.trace.step_count();
        let is_enabled = self.options.faults.disconnects && !self.is_final_phase;
        if !is_enabled || !step.is_multiple_of(7) || self.running_nodes().next().is_none() {
            return None;
        }

        let client = (step % self.connections.len() as u64) as usize;
        self.connections[client]
            .is_open()
            .then_some(Action::Disconnect(client))
    }

    pub(super) async fn execute_action(&mut self, action: Action) -> Activity {
        match action {
            Action::RunClient(client) => {
                return self.with_client(client, |client, cx| client.maybe_send_requests(cx));
            }
            Action::DeliverRequest { client, node } => {
                self.trace
                    .record("deliver", [client as i64, node as i64, 0, 0]);
                if let Some(link) = self.connections[client].connection_to(node) {
                    link.deliver_request(&mut self.trace);
                }
            }
            Action::AdvanceResponse { client, node_index } => {
                self.trace
                    .record("settle", [client as i64, node_index as i64, 0, 0]);
                if let Some(link) = self.connections[client].connection_to(node_index) {
                    link.advance_response(&mut self.trace);
                }
            }
            Action::ReceiveResponse(client) => self.receive_response(client),
            Action::Commit {
                node_index,
                committer,
            } => return self.advance_group_commit(node_index, committer),
            Action::Network(hop) => {
                self.trace.record("hop", hop.trace_fields());
                self.peer_network.execute_step(hop, &mut self.trace);
            }
            Action::AdvanceTime => self.advance_time().await,
            Action::DeliverLateFrame(node_index) => self.deliver_late_frame(node_index),
            Action::Disconnect(client) => self.disconnect_client(client),
            Action::Start(node_index) => self.start_node(node_index),
            Action::StopNode(node_index) => self.poll_shutdown(node_index),
            Action::Application if self.options.mirror => self.poll_mirror_clients().await,
            Action::Application if self.options.real_clients => self.poll_real_clients().await,
            Action::Application => {
                if let Some(application) = &mut self.application {
                    let found = application
                        .poll_processes(&mut self.peer_network, &mut self.model.event_counts)
                        .await;
                    self.model.record_if_violation(found);
                }
            }
            Action::NodeTask { node_index, task } => return self.run_node_task(node_index, task),
        }
        Activity::Active
    }

    /// Runs one iteration of one of a node's threads.
    fn run_node_task(&mut self, at: usize, task: NodeTask) -> Activity {
        let Some(node) = &mut self.machines[at].node else {
            return Activity::Idle;
        };
        let node_index = at as i64;
        match task {
            NodeTask::MetadataPublisher => {
                if !node.step_publisher() {
                    return Activity::Idle;
                }
                self.trace.record("publish", [node_index, 0, 0, 0]);
            }
            NodeTask::Housekeeping => {
                self.trace.record("housekeep", [node_index, 0, 0, 0]);
                match self
                    .episodes
                    .slow_disk
                    .is_some_and(|disk| disk.hangs_on(at))
                {
                    true => node.run_heartbeat_with_hung_disk(),
                    false => node.run_housekeeping(),
                }
                if self.options.has_balancer()
                    && !self.is_final_phase
                    && !self.model.pauses_replica_moves
                {
                    node.run_balancing();
                }
            }
            NodeTask::Coordinators => {
                self.trace.record("coordinate", [node_index, 0, 0, 0]);
                // A shard is loaded one step after it was queued, so that other actions can happen in between.
                node.load_coordinator_shards();
                node.step_coordinator_thread();
            }
            NodeTask::UncachedReads => return Activity::from_has_run(node.run_cold_read()),
            NodeTask::Cleaner(dir) => {
                if node.compact_one_log(dir) {
                    self.trace.record("clean", [dir as i64, node_index, 0, 0]);
                    self.model.event_counts.compactions += 1;
                }
            }
            NodeTask::Quorum => node.step_quorum(),
            NodeTask::LogDirMoves => {
                if node.move_replicas() {
                    self.trace.record("move", [node_index, 0, 0, 0]);
                }
            }
            NodeTask::Tasks => {
                if !node.run_tasks() {
                    return Activity::Idle;
                }
                self.trace.record("tasks", [node_index, 0, 0, 0]);
            }
        }
        Activity::Active
    }

    /// Runs the next stage (start, sync or finish) of a committer's group commit, in which several writes share one
    /// sync to disk.
    pub(super) fn advance_group_commit(&mut self, at: usize, committer: usize) -> Activity {
        let Some(stage) = self.machines[at].advance_group_commit(committer) else {
            return Activity::Idle;
        };
        self.trace
            .record("commit", [committer as i64, stage as i64, at as i64, 0]);

        if stage == GroupCommitStage::Synced
            && let Some(disk) = &mut self.episodes.slow_disk
        {
            let was_slow = disk.on_sync(at, self.clock.monotonic());
            self.model.event_counts.slow_syncs += u64::from(was_slow);
        }
        Activity::Active
    }

    /// Calls `does` with a client and its context, then sends the frames that it queued.
    pub(super) fn with_client(
        &mut self,
        client: usize,
        does: impl FnOnce(&mut dyn Client, &mut SimClientContext<'_>),
    ) -> Activity {
        let mut outbox = Vec::new();
        let mut cx = SimClientContext {
            now: self.clock.monotonic(),
            wall_time: self.clock.wall_time(),
            step: self.trace.step_count(),
            model: &mut self.model,
            outbox: &mut outbox,
            should_disconnect: false,
            is_run_ending: self.is_final_phase,
            had_disk_fault: self
                .machines
                .iter()
                .any(|machine| machine.disk.faults_triggered() > 0),
            has_late_requests: self
                .abandoned_connections
                .iter()
                .any(|abandoned| abandoned.client == client),
            is_cluster: self.machines.len() > 1,
            responder: None,
            is_tiered: self.store.is_some(),
            control: self.options.control,
        };
        does(self.clients[client].as_mut(), &mut cx);
        let disconnect = cx.should_disconnect;
        if outbox.is_empty() && !disconnect {
            return Activity::Idle;
        }

        if !outbox.is_empty() {
            self.trace
                .record("send", [client as i64, outbox.len() as i64, 0, 0]);
        }
        let mut is_lost = false;
        for (frame, expects_response) in outbox {
            if !self.drops_client_frames && !is_lost {
                is_lost = !self.send_client_frame(client, frame, expects_response);
            }
        }
        if is_lost {
            self.abandon_connections(client);
        } else if disconnect {
            self.disconnect_client(client);
        }
        Activity::Active
    }

    /// Routes a client's frame to its destination node. Returns `false` if there is no running node to send it to.
    fn send_client_frame(&mut self, client: usize, frame: Vec<u8>, expects_response: bool) -> bool {
        let Some(at) = self.route_request(client, &frame) else {
            return false;
        };
        let Some(node) = &mut self.machines[at].node else {
            return false;
        };
        self.connections[client].send(at, frame, expects_response, || {
            SimConnection::new(node, client)
        });
        true
    }

    fn receive_response(&mut self, client: usize) {
        let responder = self.connections[client].next_ready_node();

        match self.connections[client].receive() {
            Some(frame) => {
                self.trace
                    .record("receive", [client as i64, frame.len() as i64, 0, 0]);
                self.with_client(client, |client, cx| {
                    cx.responder = responder;
                    client.on_response(cx, &frame);
                });
                self.observations.schedule_checks();
            }
            None if self.connections[client].has_closed_connection() => {
                self.disconnect_client(client)
            }
            None => {}
        }
    }

    /// Breaks a client's connections. Frames that it has already sent may still arrive.
    pub(super) fn disconnect_client(&mut self, client: usize) {
        let routes = &self.connections[client];
        // If the client has requests in flight, they may reach the node after the disconnect. In that case, only
        // disconnect if the simulator's checks for this client tolerate such late requests.
        if routes.is_open() && (self.clients[client].tolerates_late_requests() || routes.is_idle())
        {
            self.abandon_connections(client);
        }
    }

    fn abandon_connections(&mut self, client: usize) {
        self.trace.record("disconnect", [client as i64, 0, 0, 0]);
        let routes = std::mem::take(&mut self.connections[client]);
        self.keep_abandoned_connections(client, routes);
        self.with_client(client, |client, cx| client.on_disconnect(cx));
    }

    /// Keeps abandoned connections whose frames may still arrive.
    pub(super) fn keep_abandoned_connections(&mut self, client: usize, routes: ClientConnections) {
        for (node_index, link) in routes.into_connections() {
            if self.abandoned_connections.len() < MAX_ABANDONED_CONNECTIONS && link.has_frame() {
                self.abandoned_connections.push(AbandonedConnection {
                    client,
                    node_index,
                    link,
                });
            }
        }
    }
}
