//! Fuzzes a complete in-memory node with one client's requests. This covers every API handler, with the state left by
//! earlier requests.
//!
//! In addition to the common properties, the node must not fail, and each request must get a response, be rejected or
//! close its connection.

use crate::heap::bounded;
use crate::take::FuzzInput;
use config::{NodeConfig, Properties};
use network::{Address, Answered, Gone, Outbound, PeerError, PeerTransport, Reply, Watch};
use partition_log::{FaultyMemDisk, MetaProperties};
use protocol::metadata_record::MetadataRecord;
use record::control::{Voter, VoterEndpoint, Voters};
use server::{Environment, Network, PeerConnections, SequentialExecutor, SteppedNode};
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Waker};
use types::{Clock, Monotonic, NodeId, Timestamp, Uuid};

/// The maximum number of requests per input.
const FRAMES_MAX: usize = 24;
/// The node iterations to run after each request. A metadata change takes several.
const TURNS: usize = 4;
/// The memory allowance for one input, mostly for topics and their partitions (up to 10,000 per request).
const NODE: usize = 512 << 20;
/// The node's log directory.
pub(crate) const DIR: &str = "/d";
pub(crate) const DIRECTORY_ID: u128 = 555;
pub(crate) const CLUSTER_ID: &str = "4L6g3nShT-eMCtK--X86sw";
/// The node's start time, in milliseconds since the Unix epoch.
const START_MS: u64 = 1_750_000_000_000;

/// A clock that is advanced by the fuzz input.
#[derive(Debug, Default)]
pub(crate) struct InputClock(AtomicU64);

impl InputClock {
    pub(crate) fn advance(&self, millis: u64) {
        self.0.fetch_add(millis, Relaxed);
    }
}

/// Peers that requests can register but that never respond.
#[derive(Debug)]
struct UnreachablePeers;

impl PeerTransport for UnreachablePeers {
    fn ask(&self, _: &Address, _: Outbound, answered: Answered) {
        answered(Err(PeerError::Silent));
    }

    fn watch(&self, _: &Address, _: Gone) -> Watch {
        Box::new(())
    }
}

impl Clock for InputClock {
    fn wall(&self) -> Timestamp {
        Timestamp(i64::try_from(START_MS + self.0.load(Relaxed)).unwrap_or(i64::MAX))
    }

    fn monotonic(&self) -> Monotonic {
        Monotonic(self.0.load(Relaxed).saturating_mul(1_000_000))
    }
}

/// Fuzzes a node with request frames. Each frame is preceded by a one-byte delay, in units of 128 ms, and a two-byte
/// length that replaces its size prefix.
pub fn node(data: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without threads");
    let _inside = runtime.enter();
    bounded(data.len(), NODE, || run(FuzzInput(data)));
}

pub(crate) fn environment(disk: &FaultyMemDisk, clock: &Arc<InputClock>) -> Environment {
    Environment {
        clock: Arc::clone(clock) as Arc<dyn Clock>,
        disk: Arc::new(disk.clone()),
        network: Network::Frames,
        workers: Arc::new(SequentialExecutor),
        lanes: Some(PeerConnections::shared(&(Arc::new(UnreachablePeers) as Arc<dyn PeerTransport>))),
        tiers: None,
        write_ahead_bytes: partition_log::AREA_BYTES,
        seed: 7,
        disabled_checks: Default::default(),
        release_memory: |_| {},
    }
}

/// Waits for the response to a request; `None` if there is none.
pub(crate) async fn response(mut reply: Reply) -> Option<network::OutgoingResponse> {
    loop {
        reply = match reply {
            Reply::Undecided(undecided) => undecided.await,
            Reply::Later(pending) => return pending.await,
            Reply::Now(outgoing) | Reply::Last(outgoing, _) => return Some(outgoing),
            Reply::Nothing | Reply::Close(_) => return None,
        };
    }
}

fn run(mut take: FuzzInput<'_>) {
    let (disk, clock) = (FaultyMemDisk::new(1), Arc::default());
    format(&disk, &raft_runtime::first_levels(metadata::MetadataVersion::LATEST));
    let mut node = SteppedNode::start(configuration(), &environment(&disk, &clock)).expect("the node starts");
    let address = "127.0.0.1:4242".parse().expect("an address");
    let mut connection = node.connect(address);
    let mut waiting: Vec<Pin<Box<dyn Future<Output = Option<network::OutgoingResponse>>>>> = Vec::new();
    for _ in 0..FRAMES_MAX {
        if take.is_empty() {
            break;
        }
        clock.advance(u64::from(take.byte()) * 128);
        match connection.call(take.sized()) {
            reply @ (Reply::Later(_) | Reply::Undecided(_)) => waiting.push(Box::pin(response(reply))),
            Reply::Last(_, reason) | Reply::Close(reason) => {
                assert!(!reason.is_empty(), "a reason to close");
                connection = node.connect(address);
            }
            Reply::Now(outgoing) => assert!(outgoing.bytes.len() >= 8, "an answer has a size and a correlation id"),
            Reply::Nothing => {}
        }
        for _ in 0..TURNS {
            turn(&mut node);
            let mut cx = Context::from_waker(Waker::noop());
            waiting.retain_mut(|pending| pending.as_mut().poll(&mut cx).is_pending());
        }
        assert_eq!(node.failed(), None, "no client can make a node fail");
    }
}

/// Runs one iteration of the node's background threads.
pub(crate) fn turn(node: &mut SteppedNode) {
    for dir in 0..node.log_dirs() {
        if node.begin_commit(dir) {
            node.sync_commit(dir);
            node.finish_commit(dir);
            node.publish();
        }
    }
    node.coordinate();
    node.housekeep();
    while node.read_cold() {}
}

fn configuration() -> NodeConfig {
    let mut properties = Properties::default();
    for (name, value) in [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.bootstrap.servers", "127.0.0.1:1"),
        ("listeners", "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"),
        ("controller.listener.names", "CONTROLLER"),
        ("log.dirs", DIR),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "1"),
        ("group.initial.rebalance.delay.ms", "0"),
        ("thalweg.threads", "1"),
    ] {
        properties.set(name, value);
    }
    NodeConfig::from_properties(&properties).expect("a sound configuration").config
}

/// Writes the files that `storage format` writes.
pub(crate) fn format(disk: &FaultyMemDisk, levels: &[(MetadataRecord<'static>, i16)]) {
    let directory_id = Uuid(DIRECTORY_ID);
    let endpoint = VoterEndpoint { name: "CONTROLLER".into(), host: "127.0.0.1".into(), port: 9093 };
    let voter =
        Voter { node: NodeId(1), directory_id, endpoints: vec![endpoint], kraft_version_min: 0, kraft_version_max: 1 };
    let now = Timestamp(START_MS as i64);
    let voters = Voters { voters: vec![voter] };
    raft_runtime::write_bootstrap(disk, Path::new(DIR), now, levels, Some(&voters)).expect("this disk does not fail");
    let meta = MetaProperties { cluster_id: CLUSTER_ID.into(), node_id: 1, directory_id: Some(directory_id) };
    meta.store(disk, Path::new(DIR)).expect("this disk does not fail");
}
