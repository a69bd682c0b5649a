//! The actions that the scheduler chooses from, and their execution.

use super::{ORPHANS_MAX, World};
use crate::clients::{Client, SimClientContext};
use crate::link::SimConnection;
use crate::machine::GroupCommitStage;
use crate::machine::peers::Hop;
use crate::options::MOVER;
use crate::routes::ClientConnections;
use types::Clock;

/// An action that a step can take. The numbers are indexes of machines, clients and log directories.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Act(usize),
    Deliver {
        client: usize,
        to: usize,
    },
    Settle {
        client: usize,
        at: usize,
    },
    Receive(usize),
    Commit {
        at: usize,
        dir: usize,
    },
    Turn {
        at: usize,
        of: Turn,
    },
    Hop(Hop),
    Advance,
    Orphan(usize),
    Disconnect(usize),
    Start(usize),
    Stop(usize),
    /// Polls the processes of the streams application.
    Application,
}

/// A node thread that can be scheduled. Committer threads are scheduled separately, in three stages.
#[derive(Clone, Copy, Debug)]
pub(super) enum Turn {
    Publisher,
    Housekeeping,
    Coordinators,
    ColdReads,
    Cleaner(usize),
    Quorum,
    Tasks,
    /// Moves of replicas between log dirs.
    Mover,
}

impl World {
    pub(super) fn choose(&mut self) -> Option<Action> {
        let mut actions: Vec<(u64, Action)> = vec![(8, Action::Advance)];
        let down = (0..self.machines.len()).filter(|at| self.machines[*at].node.is_none());
        actions.extend(down.map(|at| (2, Action::Start(at))));
        actions.extend(self.application.as_ref().map(|_| (20, Action::Application)));
        if self.running().next().is_some() {
            self.own_work(&mut actions);
            self.exchanges(&mut actions);
            self.disk_work(&mut actions);
            self.breaks(&mut actions);
        }
        let total = actions.iter().map(|(weight, _)| weight).sum();
        let mut at = self.scheduler.below(total);
        actions.into_iter().find_map(|(weight, action)| {
            if at < weight {
                return Some(action);
            }
            at -= weight;
            None
        })
    }

    /// Adds the actions for the nodes' background work and inter-node messages.
    fn own_work(&self, actions: &mut Vec<(u64, Action)>) {
        for at in self.running() {
            let turn = |(weight, of)| (weight, Action::Turn { at, of });
            let own = [(1, Turn::Housekeeping), (2, Turn::Coordinators), (2, Turn::ColdReads), (3, Turn::Publisher)];
            actions.extend(own.map(turn));
            if self.machines[at].stages.len() > 1 && self.takes_part(MOVER) {
                actions.push(turn((2, Turn::Mover)));
            }
            if self.is_cluster() {
                actions.push(turn((3, Turn::Quorum)));
            }
            if self.has_tasks() {
                actions.push(turn((4, Turn::Tasks)));
            }
            if self.is_leaving(at) {
                actions.push((2, Action::Stop(at)));
            }
        }
        actions.extend(self.between.hops().map(|hop| (6, Action::Hop(hop))));
    }

    /// Adds the actions for the clients and their messages to and from the nodes.
    fn exchanges(&self, actions: &mut Vec<(u64, Action)>) {
        for client in 0..self.clients.len() {
            if self.takes_part(client) {
                actions.push((4, Action::Act(client)));
            }
            let routes = &self.routes[client];
            for (at, link) in routes.links() {
                if link.has_frame() {
                    actions.push((6, Action::Deliver { client, to: at }));
                }
                if link.can_settle() {
                    actions.push((8, Action::Settle { client, at }));
                }
            }
            if routes.next().is_some() || routes.is_over() {
                actions.push((8, Action::Receive(client)));
            }
        }
    }

    fn disk_work(&self, actions: &mut Vec<(u64, Action)>) {
        if self.keeps_books() {
            for at in self.running() {
                let cleaner = |dir| (1, Action::Turn { at, of: Turn::Cleaner(dir) });
                actions.extend((0..self.machines[at].stages.len()).map(cleaner));
            }
        }
        for at in self.running() {
            for (dir, stage) in self.machines[at].stages.iter().enumerate() {
                actions.push((if *stage == GroupCommitStage::Idle { 3 } else { 5 }, Action::Commit { at, dir }));
            }
        }
    }

    fn breaks(&self, actions: &mut Vec<(u64, Action)>) {
        actions.extend((0..self.orphans.len()).map(|at| (1, Action::Orphan(at))));
        if self.options.faults.disconnects && !self.is_ending && !self.routes.is_empty() {
            let client = (self.trace.steps() % self.routes.len() as u64) as usize;
            if self.routes[client].is_open() && self.trace.steps().is_multiple_of(7) {
                actions.push((1, Action::Disconnect(client)));
            }
        }
    }

    pub(super) async fn carry_out(&mut self, action: Action) {
        match action {
            Action::Act(client) => self.act(client),
            Action::Deliver { client, to } => {
                self.trace.note("deliver", [client as i64, to as i64, 0, 0]);
                if let Some(link) = self.routes[client].to(to) {
                    link.deliver(&mut self.trace);
                }
            }
            Action::Settle { client, at } => {
                self.trace.note("settle", [client as i64, at as i64, 0, 0]);
                if let Some(link) = self.routes[client].to(at) {
                    link.settle(&mut self.trace);
                }
            }
            Action::Receive(client) => self.receive(client),
            Action::Commit { at, dir } => self.commit(at, dir),
            Action::Hop(hop) => {
                self.trace.note("hop", hop.numbers());
                self.between.carry(hop, &mut self.trace);
            }
            Action::Advance => self.advance().await,
            Action::Orphan(at) => self.late(at),
            Action::Disconnect(client) => self.disconnect(client),
            Action::Start(at) => self.start(at),
            Action::Stop(at) => self.go_on_stopping(at),
            Action::Application => {
                if let Some(application) = &mut self.application {
                    let found = application.take_turn(&mut self.between, &mut self.model.seen).await;
                    self.model.check(found);
                }
            }
            Action::Turn { at, of } => self.turn_of(at, of),
        }
    }

    /// Runs one iteration of one of a node's threads.
    fn turn_of(&mut self, at: usize, turn: Turn) {
        let Some(node) = &mut self.machines[at].node else { return };
        let here = at as i64;
        match turn {
            Turn::Publisher => {
                if node.publish() {
                    self.trace.note("publish", [here, 0, 0, 0]);
                }
            }
            Turn::Housekeeping => {
                self.trace.note("housekeep", [here, 0, 0, 0]);
                node.housekeep();
            }
            Turn::Coordinators => {
                self.trace.note("coordinate", [here, 0, 0, 0]);
                node.coordinate();
            }
            Turn::ColdReads => drop(node.read_cold()),
            Turn::Cleaner(dir) => {
                if node.clean(dir) {
                    self.trace.note("clean", [dir as i64, here, 0, 0]);
                    self.model.seen.cleanings += 1;
                }
            }
            Turn::Quorum => node.take_quorum_turn(),
            Turn::Mover => {
                if node.move_replicas() {
                    self.trace.note("move", [here, 0, 0, 0]);
                }
            }
            Turn::Tasks => {
                if node.run_tasks() {
                    self.trace.note("tasks", [here, 0, 0, 0]);
                }
            }
        }
    }

    /// Runs one of the three stages of a log directory's group commit.
    pub(super) fn commit(&mut self, at: usize, dir: usize) {
        if let Some(stage) = self.machines[at].commit(dir) {
            self.trace.note("commit", [dir as i64, stage as i64, at as i64, 0]);
        }
    }

    /// Calls `does` with a client and its context, then sends the frames that it queued.
    pub(super) fn with_client(&mut self, client: usize, does: impl FnOnce(&mut dyn Client, &mut SimClientContext<'_>)) {
        let mut outbox = Vec::new();
        let mut cx = SimClientContext {
            now: self.clock.monotonic(),
            wall: self.clock.wall(),
            step: self.trace.steps(),
            model: &mut self.model,
            outbox: &mut outbox,
            disconnect: false,
            is_ending: self.is_ending,
            is_troubled: self.machines.iter().any(|machine| machine.disk.faults_struck() > 0),
            is_cluster: self.machines.len() > 1,
            is_tiered: self.store.is_some(),
            control: self.options.control,
        };
        does(self.clients[client].as_mut(), &mut cx);
        let disconnect = cx.disconnect;
        if !outbox.is_empty() {
            self.trace.note("send", [client as i64, outbox.len() as i64, 0, 0]);
        }
        let mut is_lost = false;
        for (frame, is_answered) in outbox {
            if !self.is_mute && !is_lost {
                is_lost = !self.send(client, frame, is_answered);
            }
        }
        if is_lost {
            self.give_up(client);
        } else if disconnect {
            self.disconnect(client);
        }
    }

    /// Routes a client's frame to its destination node. Returns `false` if there is none.
    fn send(&mut self, client: usize, frame: Vec<u8>, is_answered: bool) -> bool {
        let Some(at) = self.node_for(client, &frame) else { return false };
        let Some(node) = &mut self.machines[at].node else { return false };
        self.routes[client].send(at, frame, is_answered, || SimConnection::new(node, client));
        true
    }

    fn act(&mut self, client: usize) {
        self.with_client(client, |client, cx| client.act(cx));
    }

    fn receive(&mut self, client: usize) {
        match self.routes[client].receive() {
            Some(frame) => {
                self.trace.note("receive", [client as i64, frame.len() as i64, 0, 0]);
                self.with_client(client, |client, cx| client.answered(cx, &frame));
                self.sights.note_change();
            }
            None if self.routes[client].is_over() => self.disconnect(client),
            None => {}
        }
    }

    /// Breaks a client's connections. Frames that it has already sent may still arrive.
    pub(super) fn disconnect(&mut self, client: usize) {
        let routes = &self.routes[client];
        // Clients whose requests must not arrive late stay connected while anything is in flight.
        if routes.is_open() && (self.clients[client].may_be_late() || routes.is_idle()) {
            self.give_up(client);
        }
    }

    fn give_up(&mut self, client: usize) {
        self.trace.note("disconnect", [client as i64, 0, 0, 0]);
        let routes = std::mem::take(&mut self.routes[client]);
        self.leave_behind(routes);
        self.with_client(client, |client, cx| client.disconnected(cx));
    }

    /// Keeps abandoned connections whose frames may still arrive.
    pub(super) fn leave_behind(&mut self, routes: ClientConnections) {
        for (at, link) in routes.into_links() {
            if self.orphans.len() < ORPHANS_MAX && link.has_frame() {
                self.orphans.push((at, link));
            }
        }
    }
}
