//! Fuzzes a complete in-memory node with a sequence of requests from one client. This covers every API handler, in the
//! state left by the earlier requests.
//! As in all targets, no input may cause a panic, unbounded recursion or excessive memory use. In addition, the node
//! must not fail, and it must respond to each request, reject it, or close the connection.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use config::{NodeConfig, Properties};
use network::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerRequest, PeerTransport, Reply,
    ResponseCallback,
};
use partition_log::FaultyMemDisk;
use protocol::metadata_record::MetadataRecord;
use raft_runtime::{BootstrapSnapshot, format_log_dirs, initial_voter};
use record::control::Voters;
use server::{NetworkMode, NodeEnvironment, PeerConnections, SequentialExecutor, SteppedNode};
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Waker};
use types::{Clock, MonotonicTime, Timestamp, Uuid};

/// The maximum number of requests per input.
const FRAMES_MAX: usize = 24;
/// The number of iterations of the node's background work to run after each request. A metadata change takes several
/// iterations.
const STEPS_PER_REQUEST: usize = 4;
/// The memory allowance for one input, mostly for topics and their partitions (up to 10,000 per request).
const NODE_HEAP_ALLOWANCE_BYTES: usize = 512 << 20;
/// The node's log directory.
pub(crate) const LOG_DIR: &str = "/d";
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

/// A peer transport on which every request times out. Fuzzed requests may register other nodes, and this transport
/// makes those nodes unreachable.
#[derive(Debug)]
struct UnreachablePeers;

impl PeerTransport for UnreachablePeers {
    fn send(&self, _: &PeerAddress, _: PeerRequest, on_response: ResponseCallback) {
        on_response(Err(PeerError::TimedOut));
    }

    fn watch_for_exit(&self, _: &PeerAddress, _: PeerExitCallback) -> ExitWatchGuard {
        Box::new(())
    }
}

impl Clock for InputClock {
    fn wall_time(&self) -> Timestamp {
        Timestamp(i64::try_from(START_MS + self.0.load(Relaxed)).unwrap_or(i64::MAX))
    }

    fn monotonic(&self) -> MonotonicTime {
        MonotonicTime(self.0.load(Relaxed).saturating_mul(1_000_000))
    }
}

/// Fuzzes a node with a sequence of requests. In the input, each request consists of a one-byte delay (in units of 128
/// ms), a two-byte length, and the request frame without its usual size prefix.
pub fn fuzz_node(data: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("the runtime should build");
    let _inside = runtime.enter();
    with_heap_limit(data.len(), NODE_HEAP_ALLOWANCE_BYTES, || {
        run_input_against_node(FuzzInput(data))
    });
}

pub(crate) fn build_node_environment(
    disk: &FaultyMemDisk,
    clock: &Arc<InputClock>,
) -> NodeEnvironment {
    NodeEnvironment {
        clock: Arc::clone(clock) as Arc<dyn Clock>,
        disk: Arc::new(disk.clone()),
        network: NetworkMode::Frames,
        mirror_transport: None,
        startup_runner: Arc::new(SequentialExecutor),
        partition_dirs_per_step: NodeEnvironment::PARTITION_DIRS_PER_STEP,
        peer_connections: Some(PeerConnections::from_single_transport(
            &(Arc::new(UnreachablePeers) as Arc<dyn PeerTransport>),
        )),
        tiered_storage: None,
        // The disk is in memory, and would count the hole before a large second region.
        wal_half_bytes: 4 << 20,
        seed: 7,
        partition_changes_per_batch: server::PARTITION_CHANGES_PER_BATCH,
        disabled_checks: Default::default(),
        release_memory: |_| {},
        memory_usage: || None,
    }
}

/// Waits for the response to a request; `None` if there is none.
pub(crate) async fn await_response(mut reply: Reply) -> Option<network::OutgoingResponse> {
    loop {
        reply = match reply {
            Reply::Blocking(undecided) => undecided.await,
            Reply::Deferred(pending) => return pending.await,
            Reply::Ready(outgoing) | Reply::RespondAndClose(outgoing, _) => return Some(outgoing),
            Reply::NoResponse | Reply::Close(_) => return None,
        };
    }
}

fn run_input_against_node(mut take: FuzzInput<'_>) {
    let (disk, clock) = (FaultyMemDisk::new(1), Arc::default());
    format_storage(
        &disk,
        &raft_runtime::initial_feature_records(metadata::MetadataVersion::LATEST),
    );
    let mut node = SteppedNode::start(build_node_config(), &build_node_environment(&disk, &clock))
        .expect("the node should start");
    let address = "127.0.0.1:4242".parse().expect("the address should parse");
    let mut connection = node.connect(address);
    let mut waiting: Vec<Pin<Box<dyn Future<Output = Option<network::OutgoingResponse>>>>> =
        Vec::new();
    for _ in 0..FRAMES_MAX {
        if take.is_empty() {
            break;
        }
        clock.advance(u64::from(take.read_u8()) * 128);
        match connection.send_frame(take.read_prefixed()) {
            reply @ (Reply::Deferred(_) | Reply::Blocking(_)) => {
                waiting.push(Box::pin(await_response(reply)))
            }
            Reply::RespondAndClose(_, reason) | Reply::Close(reason) => {
                assert!(
                    !reason.is_empty(),
                    "a closed connection should have a reason"
                );
                connection = node.connect(address);
            }
            Reply::Ready(outgoing) => {
                assert!(
                    outgoing.bytes.len() >= 8,
                    "a response should have a size and a correlation ID"
                )
            }
            Reply::NoResponse => {}
        }
        for _ in 0..STEPS_PER_REQUEST {
            step_node(&mut node);
            let mut cx = Context::from_waker(Waker::noop());
            waiting.retain_mut(|pending| pending.as_mut().poll(&mut cx).is_pending());
        }
        assert_eq!(
            node.failure_reason(),
            None,
            "a client should not be able to make the node fail"
        );
    }
}

/// Runs one iteration of the node's background threads.
pub(crate) fn step_node(node: &mut SteppedNode) {
    for dir in 0..node.log_dirs() {
        if node.begin_commit(dir) {
            node.sync_commit(dir);
            node.finish_commit(dir);
            node.publish_metadata();
        }
    }
    node.step_coordinators();
    node.run_housekeeping();
    while node.run_cold_read() {}
}

fn build_node_config() -> NodeConfig {
    let mut properties = Properties::default();
    for (name, value) in [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.bootstrap.servers", "127.0.0.1:1"),
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093",
        ),
        ("controller.listener.names", "CONTROLLER"),
        ("log.dirs", LOG_DIR),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "1"),
        ("group.initial.rebalance.delay.ms", "0"),
        ("thalweg.threads", "1"),
    ] {
        properties.set(name, value);
    }
    NodeConfig::from_properties(&properties)
        .expect("the configuration should be valid")
        .config
}

/// Writes the files that `storage format` writes.
pub(crate) fn format_storage(disk: &FaultyMemDisk, levels: &[(MetadataRecord<'static>, i16)]) {
    let directory_id = Uuid(DIRECTORY_ID);
    let voters = Voters {
        voters: vec![initial_voter(
            1,
            directory_id,
            "CONTROLLER",
            "127.0.0.1",
            9093,
        )],
    };
    let snapshot = BootstrapSnapshot {
        log_dir: Path::new(LOG_DIR),
        timestamp: Timestamp(START_MS as i64),
        records: levels,
        voters: Some(&voters),
    };
    let log_dirs = [(snapshot.log_dir, directory_id)];
    format_log_dirs(disk, CLUSTER_ID, 1, &log_dirs, Some(snapshot))
        .expect("the in-memory disk should not fail");
}
