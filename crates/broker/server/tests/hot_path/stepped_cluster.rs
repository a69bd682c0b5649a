//! Three nodes without threads or sockets, on a clock that only the test advances. The same requests always cause the
//! same work, however busy the machine is.

use crate::copies;
use crate::counting_disk::{CountingDisk, DiskCounters};
use crate::node::START_TIME;
use config::{NodeConfig, Properties};
use metadata::MetadataVersion;
use network::{
    ExitWatchGuard, OutgoingResponse, PeerAddress, PeerExitCallback, PeerRequest, PeerTransport,
    Reply, ResponseCallback,
};
use parking_lot::Mutex;
use partition_log::RealDisk;
use protocol::messages::fetch_request::FetchRequest;
use protocol::wire::{Decode, Encode, Reader, Request};
use protocol::{ApiKey, frame};
use raft_runtime::{BootstrapSnapshot, format_log_dirs, initial_feature_records};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use test_util::{ManualClock, TempDir};
use thalweg_server::{
    NetworkMode, NodeEnvironment, PeerConnections, SequentialExecutor, SteppedConnection,
    SteppedNode,
};
use types::Uuid;

pub(crate) const NODE_IDS: [i32; 3] = [1, 2, 3];

/// Node `n` listens on these ports plus `n`.
const CLIENT_PORT_BASE: u16 = 9_000;
const CONTROLLER_PORT_BASE: u16 = 9_100;
/// The connection pool of all senders that have none of their own.
const SHARED_POOL: usize = 0;

const HOUSEKEEPING_INTERVAL_MS: u64 = 100;
/// The longest simulated time that [`SteppedCluster::run_until`] waits.
const TIMEOUT_MS: u64 = 60_000;
/// Smaller than in production, because a node fills its write-ahead log with zeros.
const WAL_REGION_BYTES: u64 = 8 << 20;

/// The body of a response, once it has arrived.
pub(crate) type ResponseSlot = Arc<Mutex<Option<Vec<u8>>>>;

/// What the nodes have done. It leaves out the work of the clients and of the simulated network.
#[derive(Clone, Copy, Default)]
pub(crate) struct Work {
    /// Allocations and reallocations.
    pub(crate) allocations: u64,
    /// See [`copies`].
    pub(crate) copied_values: u64,
}

impl Work {
    fn count<T>(&mut self, step: impl FnOnce() -> T) -> T {
        let allocations_before = counting_allocator::thread_allocations();
        let copied_values_before = copies::thread_copied_values();

        let result = step();

        self.allocations += counting_allocator::thread_allocations() - allocations_before;
        self.copied_values += copies::thread_copied_values() - copied_values_before;
        result
    }
}

/// The sender of a request, who waits for its response.
enum Requester {
    Client(ResponseSlot),
    Node(ResponseCallback),
}

impl Requester {
    fn deliver(self, body: Vec<u8>, work: &mut Work) {
        match self {
            Requester::Client(slot) => *slot.lock() = Some(body),
            Requester::Node(on_response) => {
                let response = Ok(body.into());
                work.count(|| on_response(response));
            }
        }
    }
}

/// Identifies a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    port: u16,
    /// The sender's connection pool, or [`SHARED_POOL`].
    pool: usize,
}

/// A connection pool, and the requests of all pools that have been sent and not yet delivered.
#[derive(Clone, Default)]
struct Mailbox {
    requests: Arc<Mutex<Vec<(Route, PeerRequest, Requester)>>>,
    pool: usize,
    last_pool: Arc<AtomicUsize>,
}

impl Mailbox {
    fn push(&self, port: u16, request: PeerRequest, requester: Requester) {
        let route = Route {
            port,
            pool: self.pool,
        };
        self.requests.lock().push((route, request, requester));
    }
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mailbox")
    }
}

impl PeerTransport for Mailbox {
    fn send(&self, to: &PeerAddress, request: PeerRequest, on_response: ResponseCallback) {
        self.push(to.port, request, Requester::Node(on_response));
    }

    fn new_connection_pool(&self, _index: usize) -> Option<Arc<dyn PeerTransport>> {
        Some(Arc::new(Mailbox {
            pool: self.last_pool.fetch_add(1, Ordering::Relaxed) + 1,
            ..self.clone()
        }))
    }

    fn watch_for_exit(&self, _address: &PeerAddress, _on_exit: PeerExitCallback) -> ExitWatchGuard {
        Box::new(())
    }
}

/// A request that a node has received and not yet responded to.
struct Exchange {
    route: Route,
    key: ApiKey,
    version: i16,
    /// The fetch session, if any. Its requests get their responses in order, as they do on its connection.
    session: Option<i32>,
    response: Pin<Box<dyn Future<Output = Option<OutgoingResponse>>>>,
    requester: Requester,
}

/// A response on its way over a long link.
struct DelayedResponse {
    arrives_at_ms: u64,
    body: Vec<u8>,
    requester: Requester,
}

pub(crate) struct SteppedCluster {
    /// The calls of all nodes to their disks.
    pub(crate) disk: Arc<DiskCounters>,
    /// The requests that client listeners have received, from clients and from followers. Each one costs system calls
    /// to send and receive it, and the same again for its response.
    pub(crate) requests: u64,
    /// The work of request handlers, replication and commits.
    pub(crate) work: Work,
    /// All other work: housekeeping, the flushers, and the metadata quorum.
    pub(crate) background_work: Work,
    /// The nodes whose disks complete no sync.
    pub(crate) stalled_nodes: Vec<i32>,
    /// Whether Produce responses wait, as they do behind an earlier response on their connection.
    pub(crate) holds_produce_responses: bool,
    /// How long the responses to replica fetchers and consumers take to arrive.
    pub(crate) round_trip_ms: u64,
    /// The simulated time since the start.
    now_ms: u64,
    exchanges: Vec<Exchange>,
    delayed_responses: VecDeque<DelayedResponse>,
    connections: BTreeMap<Route, SteppedConnection>,
    mailbox: Arc<Mailbox>,
    nodes: Vec<SteppedNode>,
    clock: Arc<ManualClock>,
    ms_since_housekeeping: u64,
    /// Dropped last, because the nodes write to their directories until they stop.
    _dirs: Vec<TempDir>,
}

impl SteppedCluster {
    /// Starts three combined nodes, and waits until they serve clients. Tokio's clock must be paused.
    pub(crate) async fn start(name: &str) -> SteppedCluster {
        SteppedCluster::start_with_wal(name, WAL_REGION_BYTES).await
    }

    pub(crate) async fn start_with_wal(name: &str, wal_region_bytes: u64) -> SteppedCluster {
        let clock = Arc::new(ManualClock::default());
        let disk = Arc::new(DiskCounters::default());
        let mailbox = Arc::new(Mailbox::default());

        let mut dirs = Vec::new();
        let mut nodes = Vec::new();
        for id in NODE_IDS {
            let dir = TempDir::new_in(
                Path::new(env!("CARGO_TARGET_TMPDIR")),
                &format!("{name}-{id}"),
            );
            format_storage(&dir, id);

            let environment = NodeEnvironment {
                clock: Arc::clone(&clock) as _,
                disk: Arc::new(CountingDisk(Arc::clone(&disk))),
                network: NetworkMode::Frames,
                peer_connections: Some(PeerConnections::from_single_transport(
                    &(Arc::clone(&mailbox) as _),
                )),
                startup_runner: Arc::new(SequentialExecutor),
                seed: id.unsigned_abs().into(),
                wal_half_bytes: wal_region_bytes,
                memory_usage: || None,
                ..NodeEnvironment::real()
            };
            nodes.push(
                SteppedNode::start(node_config(&dir, id), &environment)
                    .expect("the node should start"),
            );
            dirs.push(dir);
        }

        let mut cluster = SteppedCluster {
            disk,
            requests: 0,
            work: Work::default(),
            background_work: Work::default(),
            stalled_nodes: Vec::new(),
            holds_produce_responses: false,
            round_trip_ms: 0,
            now_ms: 0,
            exchanges: Vec::new(),
            delayed_responses: VecDeque::new(),
            connections: BTreeMap::new(),
            mailbox,
            nodes,
            clock,
            ms_since_housekeeping: 0,
            _dirs: dirs,
        };
        cluster
            .run_until("ready nodes", |cluster| {
                cluster.nodes.iter().all(SteppedNode::is_ready)
            })
            .await;
        cluster
    }

    pub(crate) fn nodes(&self) -> &[SteppedNode] {
        &self.nodes
    }

    /// Sends a client's request to a node. It is delivered when the cluster next runs.
    pub(crate) fn send<R: Request + Encode>(
        &self,
        node: i32,
        request: &R,
        version: i16,
    ) -> ResponseSlot {
        let request =
            PeerRequest::new(request, version, Duration::MAX).expect("the request should encode");

        let slot = ResponseSlot::default();
        let requester = Requester::Client(Arc::clone(&slot));

        self.mailbox
            .push(port(CLIENT_PORT_BASE, node), request, requester);
        slot
    }

    /// Runs the nodes until `is_reached` returns true. Time passes only while they have nothing to do.
    pub(crate) async fn run_until(
        &mut self,
        goal: &str,
        mut is_reached: impl FnMut(&SteppedCluster) -> bool,
    ) {
        for _ in 0..TIMEOUT_MS {
            self.run_until_idle();
            if is_reached(self) {
                return;
            }

            self.advance(1).await;
        }

        panic!("timed out waiting for {goal}");
    }

    /// Runs the nodes without clients until `ms` after their start.
    pub(crate) async fn idle_until(&mut self, ms: u64) {
        assert!(self.now_ms <= ms, "{} ms have already passed", self.now_ms);

        while self.now_ms < ms {
            let until_housekeeping_ms = HOUSEKEEPING_INTERVAL_MS - self.ms_since_housekeeping;
            self.advance(until_housekeeping_ms.min(ms - self.now_ms))
                .await;
            self.run_until_idle();
        }
    }

    /// Lets time pass, and runs the periodic tasks if they are due.
    pub(crate) async fn advance(&mut self, ms: u64) {
        self.clock.advance(ms);
        tokio::time::advance(Duration::from_millis(ms)).await;

        self.now_ms += ms;
        let has_arrived = |response: &mut DelayedResponse| response.arrives_at_ms <= self.now_ms;
        while let Some(response) = self.delayed_responses.pop_front_if(has_arrived) {
            response.requester.deliver(response.body, &mut self.work);
        }

        self.ms_since_housekeeping += ms;
        if self.ms_since_housekeeping >= HOUSEKEEPING_INTERVAL_MS {
            self.ms_since_housekeeping = 0;
            for node in &mut self.nodes {
                self.background_work.count(|| node.run_housekeeping());
            }
        }
    }

    /// Runs the nodes until all of them wait for time to pass, or for a client.
    pub(crate) fn run_until_idle(&mut self) {
        loop {
            let mut has_progressed = self.deliver_requests();
            has_progressed |= self.deliver_responses();

            for (node, id) in self.nodes.iter_mut().zip(NODE_IDS) {
                self.background_work.count(|| node.step_quorum());
                has_progressed |= self.background_work.count(|| node.publish_metadata());
                has_progressed |= self.work.count(|| node.run_tasks());

                if !self.stalled_nodes.contains(&id) {
                    has_progressed |= self.work.count(|| commit(node));
                }
            }

            if !has_progressed && self.mailbox.requests.lock().is_empty() {
                return;
            }
        }
    }

    /// Returns whether there was a request.
    fn deliver_requests(&mut self) -> bool {
        // The mailbox keeps its capacity, so that it does not allocate while a node sends.
        let mut requests = Vec::new();
        requests.append(&mut self.mailbox.requests.lock());
        let has_requests = !requests.is_empty();

        for (route, request, requester) in requests {
            let frame = request
                .encode_frame(0, "gate")
                .expect("the request should encode");
            let connection = self
                .connections
                .entry(route)
                .or_insert_with(|| connect(&mut self.nodes, route.port));

            let response = match self.work.count(|| connection.send_frame(&frame[4..])) {
                Reply::Ready(outgoing) => Box::pin(std::future::ready(Some(outgoing))),
                Reply::Deferred(pending) => pending,
                other => panic!("unexpected reply to {:?}: {other:?}", request.key),
            };

            self.requests += u64::from(route.port < CONTROLLER_PORT_BASE);
            self.exchanges.push(Exchange {
                route,
                key: request.key,
                version: request.version,
                session: fetch_session(&request),
                response,
                requester,
            });
        }

        has_requests
    }

    /// Returns whether there was a response.
    fn deliver_responses(&mut self) -> bool {
        let waiting_before = self.exchanges.len();

        for mut exchange in std::mem::take(&mut self.exchanges) {
            let is_held = self.holds_produce_responses && exchange.key == ApiKey::Produce;
            let precedes = |earlier: &Exchange| {
                (earlier.route, earlier.session) == (exchange.route, exchange.session)
            };
            let is_ordered = exchange.session.is_some() || exchange.route.pool != SHARED_POOL;
            let is_queued = is_ordered && self.exchanges.iter().any(precedes);
            if is_held || is_queued {
                self.exchanges.push(exchange);
                continue;
            }

            let connection = &self.connections[&exchange.route];
            let poll = || {
                connection.poll_response(
                    exchange.response.as_mut(),
                    &mut Context::from_waker(Waker::noop()),
                )
            };

            match self.work.count(poll) {
                Poll::Pending => self.exchanges.push(exchange),
                Poll::Ready(None) => {
                    panic!("the node abandoned its response to {:?}", exchange.key)
                }
                Poll::Ready(Some(outgoing)) => {
                    let body = response_body(&outgoing, exchange.key, exchange.version);
                    self.work.count(|| drop(outgoing));
                    self.respond(exchange, body);
                }
            }
        }

        self.exchanges.len() < waiting_before
    }

    fn respond(&mut self, exchange: Exchange, body: Vec<u8>) {
        self.work.count(|| drop(exchange.response));

        let is_from_fetcher = exchange.route.port < CONTROLLER_PORT_BASE
            && matches!(exchange.key, ApiKey::Fetch | ApiKey::Replicate);
        if !is_from_fetcher || self.round_trip_ms == 0 {
            return exchange.requester.deliver(body, &mut self.work);
        }

        self.delayed_responses.push_back(DelayedResponse {
            arrives_at_ms: self.now_ms + self.round_trip_ms,
            body,
            requester: exchange.requester,
        });
    }
}

fn fetch_session(request: &PeerRequest) -> Option<i32> {
    if request.key != ApiKey::Fetch {
        return None;
    }

    let fetch = FetchRequest::decode(&mut Reader::new(&request.body), request.version);
    Some(fetch.expect("the request should decode").session_id).filter(|id| *id != 0)
}

/// Runs one group commit. Returns false if none was due.
fn commit(node: &mut SteppedNode) -> bool {
    let is_due = node.begin_commit(0);
    if is_due {
        node.sync_commit(0);
        node.finish_commit(0);
    }

    is_due
}

/// Returns what follows the response header on the wire. Reads each file range with one call, as a connection does.
fn response_body(outgoing: &OutgoingResponse, key: ApiKey, version: i16) -> Vec<u8> {
    let mut wire = Vec::new();
    let mut copied = 0;
    for range in &outgoing.files {
        let mut records = vec![0; range.len];
        let read = range.file.read_at(range.position, &mut records);
        assert_eq!(read.ok(), Some(range.len));

        wire.extend(&outgoing.bytes[copied..range.insert_at]);
        wire.extend(records);
        copied = range.insert_at;
    }
    wire.extend(&outgoing.bytes[copied..]);

    let mut reader = Reader::new(&wire[4..]);
    frame::decode_response_header(&mut reader, key, version)
        .expect("the response should have a header");
    wire[wire.len() - reader.remaining()..].to_vec()
}

fn connect(nodes: &mut [SteppedNode], port: u16) -> SteppedConnection {
    nodes
        .iter_mut()
        .find_map(|node| node.connect_to_port(port, ([127, 0, 0, 1], 1).into()))
        .expect("a node should listen on the port")
}

fn port(base: u16, node: i32) -> u16 {
    base + u16::try_from(node).expect("node IDs are small")
}

fn node_config(dir: &Path, id: i32) -> NodeConfig {
    let address = |base, node| format!("127.0.0.1:{}", port(base, node));
    let voters = NODE_IDS.map(|node| format!("{node}@{}", address(CONTROLLER_PORT_BASE, node)));
    let client_address = address(CLIENT_PORT_BASE, id);
    let controller_address = address(CONTROLLER_PORT_BASE, id);

    let mut properties = Properties::default();
    properties.set("process.roles", "broker,controller");
    properties.set("node.id", id.to_string());
    properties.set("controller.quorum.voters", voters.join(","));
    properties.set("controller.listener.names", "CONTROLLER");
    properties.set(
        "listeners",
        format!("PLAINTEXT://{client_address},CONTROLLER://{controller_address}"),
    );
    properties.set("log.dirs", dir.display().to_string());

    NodeConfig::from_properties(&properties)
        .expect("the configuration should be valid")
        .config
}

fn format_storage(dir: &Path, id: i32) {
    let snapshot = BootstrapSnapshot {
        log_dir: dir,
        timestamp: START_TIME,
        records: &initial_feature_records(MetadataVersion::LATEST),
        voters: None,
    };
    let log_dirs = [(dir, Uuid(1_000 + u128::from(id.unsigned_abs())))];
    format_log_dirs(
        &RealDisk::without_syncs(),
        "4L6g3nShT-eMCtK--X86sw",
        id,
        &log_dirs,
        Some(snapshot),
    )
    .expect("formatting should succeed");
}
