//! A node without threads, for the simulator: the same parts as a [`Node`](super::Node)'s, run by their owner in any
//! order.
//!
//! Each method is what one thread of a node does in one turn. Nothing here knows of a simulation, and nothing decides:
//! the order of the turns is the caller's. Timeouts are tokio's, so futures have to be polled within a runtime.

use super::build::{Addresses, Built, build};
use super::{StartError, close, failed, fence, has_successor};
use crate::node::background::{Background, remove_due};
use crate::node::environment::Environment;
use crate::node::heartbeat::Heartbeat;
use crate::node::lifecycle::Registration;
use crate::node::pending_listeners::PendingListeners;
use apis::Broker;
use apis::api::service::NodeService;
use apis::request::session::Session;
use config::NodeConfig;
use coordinator_runtime::coordinators::{GroupCoordinator, Hosted, TransactionCoordinator};
use log_dirs::{LogDirHandle, RecoveryProgress, Round};
use metadata::MetadataImage;
use network::{ClientSoftware, ConnContext, Mute, Peer, Reply, SendFile, Service, Warming};
use node_context::stage;
use partition::flush::sync_round;
use partition::partition::PartitionView;
use partition::{cleaner, flush};
use partition_log::SyncTicket;
use remote_log_runtime as tiers;
use remote_log_runtime::OwnCluster;
use replica_fetcher::Syncs;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use tokio::task::LocalSet;
use types::{Monotonic, Uuid};

/// A node whose owner runs it.
pub struct SteppedNode {
    broker: Arc<Broker>,
    addresses: Addresses,
    registration: Registration,
    service: Rc<NodeService>,
    tasks: Rc<Tasks>,
    heartbeat: Heartbeat,
    background: Background,
    /// The round under way of each log dir.
    rounds: Vec<Option<Round>>,
    connections: u64,
}

/// The tasks that a node's event loops run beside their connections.
struct Tasks {
    set: RefCell<LocalSet>,
    woken: Arc<Woken>,
}

/// Set when a task can go on.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

impl Tasks {
    fn new() -> Rc<Self> {
        Rc::new(Self { set: RefCell::default(), woken: Arc::new(Woken(AtomicBool::new(true))) })
    }
}

/// A connection to a [`SteppedNode`], one frame at a time.
pub struct SteppedConnection {
    tasks: Rc<Tasks>,
    service: Rc<NodeService>,
    cx: ConnContext<Session>,
}

impl SteppedNode {
    /// Puts a node together, as [`Node::start`](super::Node::start) does.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(config: NodeConfig, environment: &Environment) -> Result<SteppedNode, StartError> {
        let progress = Arc::new(RecoveryProgress::new(Arc::clone(&environment.clock), Arc::default()));
        let Built { broker, addresses, registration, is_cluster, .. } = build(config, environment, &progress)?;
        let tasks = Tasks::new();
        if is_cluster {
            broker.context.quorum.begin()?;
        } else {
            broker.context.ready.store(true, Ordering::Release);
        }
        if is_cluster || !broker.context.controllers.is_empty() {
            let (replicas, manager) = (Arc::clone(&broker.replicas), Arc::clone(&broker.manager));
            tasks.set.borrow().spawn_local(replicas.run(manager, broker.tiers.clone(), Syncs::ByCommitters));
        }
        if let Some((tiers, outside)) = broker.tiers.clone().zip(environment.tiers.as_ref()) {
            tiers.serve_reads();
            let for_clients = addresses.iter().find(|(listener, _)| !listener.is_controller);
            let bootstrap = for_clients.map(|(_, address)| address.to_string()).unwrap_or_default();
            let cluster = OwnCluster { bootstrap, security: None, peers: Some(Arc::clone(&outside.peers)) };
            tasks.set.borrow().spawn_local(tiers::run(Arc::clone(&broker.manager), tiers, cluster));
        }
        Ok(SteppedNode {
            addresses,
            registration: registration.clone(),
            service: Rc::new(NodeService::new(Arc::clone(&broker))),
            tasks,
            heartbeat: Heartbeat::new(Arc::clone(&broker), registration, PendingListeners::default()),
            background: Background::new(Arc::clone(&broker)),
            rounds: broker.manager.log_dirs.iter().map(|_| None).collect(),
            connections: 0,
            broker,
        })
    }

    /// A new connection from `remote`, on the first listener for clients.
    ///
    /// # Panics
    /// If the node is no broker.
    pub fn connect(&mut self, remote: SocketAddr) -> SteppedConnection {
        let for_clients = self.addresses.iter().position(|(listener, _)| !listener.is_controller);
        self.connect_to(for_clients.expect("a broker has a listener for clients"), remote)
    }

    /// A new connection from `remote` on the listener of this port; `None` when there is no such listener.
    pub fn connect_at(&mut self, port: u16, remote: SocketAddr) -> Option<SteppedConnection> {
        let listener = self.addresses.iter().position(|(_, address)| address.port() == port)?;
        Some(self.connect_to(listener, remote))
    }

    fn connect_to(&mut self, listener: usize, remote: SocketAddr) -> SteppedConnection {
        self.connections += 1;
        let (listener, local) = &self.addresses[listener];
        let peer = Peer {
            id: self.connections,
            remote,
            local: *local,
            listener: Arc::from(listener.name.as_str()),
            certificate: None,
        };
        let session = self.service.connected(&peer);
        let cx =
            ConnContext { peer, client: ClientSoftware::default(), session, mute: Mute::default(), is_followed: false };
        SteppedConnection { tasks: Rc::clone(&self.tasks), service: Rc::clone(&self.service), cx }
    }

    /// Takes a turn of the metadata quorum, of which other nodes may be voters.
    pub fn take_quorum_turn(&mut self) {
        let _next: Option<Monotonic> = self.broker.context.quorum.turn();
    }

    /// Goes on with the copying of replicas, and with whatever else waits beside the connections; false when nothing of
    /// it can go on.
    pub fn run_tasks(&mut self) -> bool {
        if !self.tasks.woken.0.swap(false, Ordering::AcqRel) {
            return false;
        }
        let waker = Waker::from(Arc::clone(&self.tasks.woken));
        let _all_done = Pin::new(&mut *self.tasks.set.borrow_mut()).poll(&mut Context::from_waker(&waker));
        true
    }

    /// The state of the metadata quorum, as this node knows it.
    #[must_use]
    pub fn quorum(&self) -> raft_runtime::Status {
        self.broker.context.quorum.status()
    }

    /// The newest metadata that this node has published.
    #[must_use]
    pub fn metadata(&self) -> Arc<MetadataImage> {
        self.broker.context.image()
    }

    /// The partition that the coordinator of a group or, if `is_transactional`, of a transactional id has its log in,
    /// by the metadata that this node has published.
    #[must_use]
    pub fn coordinated_in(&self, is_transactional: bool, key: &str) -> Option<(Uuid, i32)> {
        let image = self.broker.context.image();
        let (topic, shard) = match is_transactional {
            true => (txn_coordinator::Transactions::TOPIC, TransactionCoordinator::shard_of(&image, key)),
            false => (group_coordinator::Groups::TOPIC, GroupCoordinator::shard_of(&image, key)),
        };
        Some((image.topics().by_name(topic)?.id(), shard.ok()?))
    }

    /// Whether the controller lets it serve clients.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.broker.context.is_ready()
    }

    /// Whether its published metadata name this start of the node, in each of its roles.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        let (image, node) = (self.broker.context.image(), self.broker.context.node_id);
        let Registration { broker, controller } = &self.registration;
        image.broker(node).map(|known| known.record.incarnation_id) == broker.as_ref().map(|own| own.incarnation_id)
            && image.controller(node).map(|known| known.incarnation_id)
                == controller.as_ref().map(|own| own.incarnation_id)
    }

    /// Asks the controller to give this node's partitions to others: how one of several nodes begins to stop. It serves
    /// until [`SteppedNode::may_stop`].
    pub fn leave(&mut self) {
        let stage = &self.broker.context.stage;
        let _not_serving = stage.compare_exchange(stage::SERVING, stage::LEAVING, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Whether others lead what this node has led.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        !self.broker.context.config.roles.broker || self.broker.context.stage.load(Ordering::Acquire) != stage::LEAVING
    }

    /// Leaves the lead of the quorum to another voter, if this node has it and there is one.
    pub fn resign(&mut self) {
        if has_successor(&self.broker) {
            self.broker.context.quorum.resign();
        }
    }

    /// How many log dirs there are, each with a committer.
    #[must_use]
    pub fn log_dirs(&self) -> usize {
        self.rounds.len()
    }

    /// The first third of a committer's round: asks its members what they have written. True when there is a round now;
    /// it was begun before if it is not finished.
    pub fn begin_commit(&mut self, dir: usize) -> bool {
        if self.rounds[dir].is_none() {
            self.rounds[dir] = self.broker.manager.log_dirs[dir].committer.begin();
        }
        self.rounds[dir].is_some()
    }

    /// The second third: makes what the members said durable.
    pub fn sync_commit(&mut self, dir: usize) {
        if let Some(round) = &mut self.rounds[dir] {
            let broker = &self.broker;
            let handle = &broker.manager.log_dirs[dir];
            round.sync(&|tickets: &[SyncTicket]| {
                sync_round(handle, &broker.context.metrics, broker.context.clock.as_ref(), tickets)
            });
        }
    }

    /// The last third: tells the members.
    pub fn finish_commit(&mut self, dir: usize) {
        if let Some(round) = self.rounds[dir].take() {
            let handle = &self.broker.manager.log_dirs[dir];
            handle.committer.finish(round, &|error| handle.set_offline(error));
        }
    }

    /// Publishes the metadata that is committed, upon which its replies are released; false when nothing was left to
    /// publish.
    pub fn publish(&mut self) -> bool {
        self.broker.context.quorum.publish()
    }

    /// Runs one tick of the heartbeat thread, housekeeping, the removal of deleted files and the flushers.
    pub fn housekeep(&mut self) {
        self.heartbeat.tick(self.broker.context.clock.monotonic());
        self.background.tick(self.broker.context.clock.monotonic(), self.broker.context.clock.wall());
        remove_due(&self.broker, &|| true);
        self.broker
            .manager
            .log_dirs
            .iter()
            .enumerate()
            .for_each(|(at, handle)| handle.flusher.step(|wanted| flush::carry_out(&self.broker.manager, at, wanted)));
    }

    /// Compacts one log of a log dir; false when none needs it.
    pub fn clean(&mut self, dir: usize) -> bool {
        cleaner::clean_one(&self.broker.manager, dir, cleaner::Thread { pause: &|_| true, in_spare_time: &|_| () })
    }

    /// Goes on with one of the moves of replicas between log dirs; false when there is none.
    pub fn move_replicas(&mut self) -> bool {
        self.broker.manager.partitions.go_on_moving(&self.broker.manager)
    }

    /// One turn of the coordinators; says when the next one is due.
    pub fn coordinate(&mut self) -> Option<Monotonic> {
        self.broker.coordinators.drive()
    }

    /// Renders the `/metrics` page.
    pub fn scrape(&self) -> impl Future<Output = String> + use<> {
        let broker = Arc::clone(&self.broker);
        async move { super::scrape::text(&broker, &[]).await }
    }

    /// Starts the task that samples consumer lag. It stops when the returned sender is dropped.
    #[must_use]
    pub fn sample_lag(&self) -> tokio::sync::oneshot::Sender<()> {
        let (stop, stopped) = tokio::sync::oneshot::channel();
        self.tasks
            .set
            .borrow()
            .spawn_local(coordinator_runtime::lag::run(Arc::clone(&self.broker.coordinators), stopped));
        stop
    }

    /// Reads one range that a connection waits for; false when none does.
    pub fn read_cold(&mut self) -> bool {
        self.broker.manager.cold_reads.read_one()
    }

    /// The copies in tiered storage that this node knows of.
    #[must_use]
    pub fn tiered(&self) -> Vec<(remote_log::Place, remote_log::RemoteSegment)> {
        self.broker.tiers.as_ref().map(|tiers| tiers.copies_known()).unwrap_or_default()
    }

    /// Why the node cannot go on, if so.
    #[must_use]
    pub fn failed(&self) -> Option<String> {
        failed(&self.broker)
    }

    /// Why the node has halted, if so. Tokio catches the panic of a task, so the caller would not see it otherwise.
    #[must_use]
    pub fn halted(&self) -> Option<String> {
        self.broker.context.halt.reason()
    }

    /// Its partitions, in order of topic id and index.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionView> {
        self.broker.manager.partitions.views()
    }

    /// Lets members that wait for a rebalance go: the first thing that a node does to stop.
    pub fn prepare_stop(&mut self) {
        self.broker.context.ready.store(false, Ordering::Release);
        self.broker.coordinators.groups.shut_down();
        self.broker.coordinators.transactions.shut_down();
        self.broker.coordinators.share_states.shut_down();
    }

    /// Stops the node cleanly. No connection may be left.
    ///
    /// # Errors
    /// The first disk error; the next start then recovers.
    pub fn stop(mut self) -> Result<(), StartError> {
        if self.broker.context.quorum.is_alone() && self.broker.context.quorum.is_active() {
            fence(&self.broker)?;
        }
        self.broker.manager.log_dirs.iter().for_each(|handle| handle.committer.close());
        for dir in 0..self.rounds.len() {
            while self.begin_commit(dir) {
                self.sync_commit(dir);
                self.finish_commit(dir);
            }
        }
        self.publish();
        close(&self.broker)
    }
}

impl Drop for SteppedNode {
    /// Leaves the node as after a crash.
    fn drop(&mut self) {
        self.broker.manager.log_dirs.iter().for_each(LogDirHandle::abandon);
    }
}

impl SteppedConnection {
    /// Hands the node one frame, without its size.
    pub fn call(&mut self, frame: &[u8]) -> Reply {
        let _tasks = self.tasks.set.borrow().enter();
        self.service.call(&mut self.cx, frame)
    }

    /// Says whether each frame from now on arrives together with the beginning of the next one.
    pub fn set_followed(&mut self, is_followed: bool) {
        self.cx.is_followed = is_followed;
    }

    /// Polls a reply of this connection, which may begin tasks of the node.
    pub fn poll<T>(&self, mut reply: Pin<&mut (dyn Future<Output = T> + '_)>, cx: &mut Context<'_>) -> Poll<T> {
        let _tasks = self.tasks.set.borrow().enter();
        reply.as_mut().poll(cx)
    }

    /// The read that a range of a file needs before it is sent; `None` when it is in memory.
    #[must_use]
    pub fn before_send(&self, file: &Arc<dyn SendFile>, position: u64, len: usize) -> Option<Warming> {
        self.service.before_send(file, position, len)
    }
}
