//! Measures per-request costs that do not depend on machine load: allocations and disk calls. The test thread passes
//! frames one at a time to a node without threads, as a connection would. Socket system calls are counted in
//! docs/internals/hot-path.md. The modules `replication` and `small_batches` measure three nodes.
//!
//! Each expected cost in this file is an upper bound. If you reduce a cost, lower its bound too. If you raise a bound,
//! explain why in the commit message. The node processes slow requests in time slices, and the tests control the clock
//! that measures those slices.

mod clients;
mod copies;
mod counting_disk;
#[path = "../differential/node.rs"]
#[expect(
    dead_code,
    reason = "only the differential tests use the helpers that run a threaded node"
)]
mod node;
mod replication;
mod small_batches;
mod stepped_cluster;

use config::NodeConfig;
use counting_disk::{CountingDisk, DiskCounters};
use network::{OutgoingResponse, Reply};
use protocol::ApiKey;
use protocol::frame::encode_request;
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::{Encode, Records};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use test_util::TempDir;
use thalweg_server::{NodeEnvironment, SteppedConnection, SteppedNode};
use types::{Clock, MonotonicTime, Timestamp};

#[global_allocator]
static ALLOCATOR: counting_allocator::CountingAllocator = counting_allocator::CountingAllocator;

/// The partition count of the only topic.
const PARTITIONS: i32 = 3;

struct HotPathFixture {
    node: SteppedNode,
    connection: SteppedConnection,
    disk: Arc<DiskCounters>,
    /// The node's directory. This field is dropped last, because the node writes to the directory until it stops.
    _dir: TempDir,
}

/// A clock that advances only when it is read, by `step_nanos` nanoseconds each time. This keeps request costs
/// independent of the speed of the machine.
#[derive(Debug, Default)]
struct AutoAdvancingClock {
    step_nanos: u64,
    now_nanos: AtomicU64,
}

impl Clock for AutoAdvancingClock {
    fn wall_time(&self) -> Timestamp {
        node::START_TIME
    }
    fn monotonic(&self) -> MonotonicTime {
        MonotonicTime(self.now_nanos.fetch_add(self.step_nanos, Ordering::Relaxed))
    }
}

impl HotPathFixture {
    fn start(name: &str, durability: &str) -> HotPathFixture {
        HotPathFixture::with_clock(name, durability, AutoAdvancingClock::default())
    }

    fn with_clock(name: &str, durability: &str, clock: AutoAdvancingClock) -> HotPathFixture {
        let dir = TempDir::new_in(Path::new(env!("CARGO_TARGET_TMPDIR")), name);
        node::format_storage(&dir, &[]);
        let mut properties = node::node_properties(&dir);
        properties.set("log.durability", durability);
        let config = NodeConfig::from_properties(&properties)
            .expect("the configuration should be valid")
            .config;
        let disk = Arc::new(DiskCounters::default());
        let environment = NodeEnvironment {
            disk: Arc::new(CountingDisk(Arc::clone(&disk))),
            clock: Arc::new(clock),
            seed: 1,
            ..NodeEnvironment::real()
        };
        let mut node = SteppedNode::start(config, &environment).expect("the node should start");
        let connection = node.connect("127.0.0.1:1".parse().expect("the address should parse"));
        let mut bench = HotPathFixture {
            node,
            connection,
            disk,
            _dir: dir,
        };
        let topic = CreatableTopic {
            name: "t".into(),
            num_partitions: PARTITIONS,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let create = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 60_000,
            ..CreateTopicsRequest::default()
        };
        bench.process_frame(&frame(ApiKey::CreateTopics, 7, &create));
        bench
    }

    /// Processes one request frame and returns its response. Syncs the logs to disk if the response waits for that.
    fn process_frame(&mut self, frame: &[u8]) -> Option<OutgoingResponse> {
        match self.connection.send_frame(frame) {
            Reply::Ready(outgoing) => Some(outgoing),
            Reply::Deferred(mut pending) => {
                let mut cx = Context::from_waker(Waker::noop());
                for _ in 0..100 {
                    if let Poll::Ready(response) = pending.as_mut().poll(&mut cx) {
                        return response;
                    }
                    self.run_group_commits();
                }
                panic!("no response after 100 commits");
            }
            other => panic!("{other:?}"),
        }
    }

    fn run_group_commits(&mut self) {
        while self.node.begin_commit(0) {
            self.node.sync_commit(0);
            self.node.finish_commit(0);
            self.node.publish_metadata();
        }
    }

    /// Returns the average allocations and disk calls per request, after a warm-up.
    fn cost_per_request(&mut self, frame: &[u8]) -> (f64, f64) {
        const MEASURED_REQUEST_COUNT: u32 = 200;
        (0..50).for_each(|_| drop(self.process_frame(frame)));

        let allocations = counting_allocator::thread_allocations();
        let calls = self.disk.calls();
        (0..MEASURED_REQUEST_COUNT).for_each(|_| drop(self.process_frame(frame)));
        let each = |count: u64| count as f64 / f64::from(MEASURED_REQUEST_COUNT);
        (
            each(counting_allocator::thread_allocations() - allocations),
            each(self.disk.calls() - calls),
        )
    }
}

fn frame(key: ApiKey, version: i16, request: &impl Encode) -> Vec<u8> {
    encode_request(key, version, 7, Some("hot"), request).expect("the request should encode")[4..]
        .to_vec()
}

fn produce(acks: i16, records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..records {
        builder.append(&NewRecord {
            value: Some(&[7; 100]),
            ..NewRecord::default()
        });
    }
    let records = Records::Bytes(builder.build().into());
    let partition = PartitionProduceData {
        index: 0,
        records,
        ..PartitionProduceData::default()
    };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: vec![partition],
        ..TopicProduceData::default()
    };
    frame(
        ApiKey::Produce,
        11,
        &ProduceRequest {
            acks,
            timeout_ms: 30_000,
            topic_data: vec![topic],
            ..ProduceRequest::default()
        },
    )
}

fn fetch_frame(bytes: i32) -> Vec<u8> {
    fetch_with_isolation(bytes, 0)
}

/// Builds a fetch. Isolation level 1 is `read_committed`.
fn fetch_with_isolation(bytes: i32, isolation_level: i8) -> Vec<u8> {
    let partition = FetchPartition {
        partition: 0,
        partition_max_bytes: bytes,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: "t".into(),
        partitions: vec![partition],
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        max_wait_ms: 0,
        min_bytes: 1,
        max_bytes: bytes,
        topics: vec![topic],
        ..FetchRequest::default()
    };
    frame(
        ApiKey::Fetch,
        11,
        &FetchRequest {
            replica_id: -1,
            session_epoch: -1,
            isolation_level,
            ..request
        },
    )
}

/// Builds a ListOffsets request with one timestamp per partition, starting at partition 0.
fn list_offsets(timestamps: &[i64]) -> Vec<u8> {
    let one = |(partition_index, &timestamp)| ListOffsetsPartition {
        partition_index,
        timestamp,
        ..ListOffsetsPartition::default()
    };
    let partitions = (0..).zip(timestamps).map(one).collect();
    let topic = ListOffsetsTopic {
        name: "t".into(),
        partitions,
        ..ListOffsetsTopic::default()
    };
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![topic],
        ..ListOffsetsRequest::default()
    };
    frame(ApiKey::ListOffsets, 5, &request)
}

fn check(label: &str, cost: (f64, f64), allocations_max: f64, calls_max: f64) {
    let (allocations, calls) = cost;
    println!("{label}: {allocations:.2} allocations, {calls:.2} disk calls per request");
    assert!(
        allocations <= allocations_max,
        "{label}: {allocations} allocations per request exceeds the limit of {allocations_max}"
    );
    assert!(
        calls <= calls_max,
        "{label}: {calls} disk calls per request exceeds the limit of {calls_max}"
    );
}

#[tokio::test]
async fn allocations_and_disk_calls_per_request_do_not_regress() {
    let mut bench = HotPathFixture::start("hot-path", "pagecache");
    check(
        "produce 1 KiB acks=1",
        bench.cost_per_request(&produce(1, 9)),
        6.1,
        1.05,
    );
    check(
        "produce 64 KiB acks=1",
        bench.cost_per_request(&produce(1, 600)),
        6.1,
        1.05,
    );
    check(
        "produce 1 KiB acks=all, pagecache",
        bench.cost_per_request(&produce(-1, 9)),
        6.1,
        1.05,
    );
    check(
        "fetch of 1 KiB",
        bench.cost_per_request(&fetch_frame(1_000)),
        14.1,
        2.0,
    );
    // A `read_committed` fetch skips the search for aborted transactions if the log has none.
    check(
        "fetch of 1 KiB, read_committed",
        bench.cost_per_request(&fetch_with_isolation(1_000, 1)),
        14.1,
        2.0,
    );
    check(
        "fetch of 1 MiB",
        bench.cost_per_request(&fetch_frame(1 << 20)),
        18.1,
        1.0,
    );
    check(
        "list offsets",
        bench.cost_per_request(&list_offsets(&[-1])),
        7.1,
        0.0,
    );
    let mut idle = HotPathFixture::with_clock(
        "hot-path-fsync",
        "fsync",
        AutoAdvancingClock {
            step_nanos: 2_000_000,
            ..AutoAdvancingClock::default()
        },
    );
    check(
        "produce 1 KiB acks=all, fsync",
        idle.cost_per_request(&produce(-1, 9)),
        15.1,
        2.1,
    );
    // Back-to-back produce requests cost one more disk call each. Every batch is also written to the write-ahead
    // log, which is cheaper to sync than the segment.
    let mut busy = HotPathFixture::start("hot-path-busy", "fsync");
    check(
        "produce 1 KiB acks=all, fsync, back to back",
        busy.cost_per_request(&produce(-1, 9)),
        15.1,
        3.1,
    );
}

#[tokio::test]
async fn five_small_pipelined_batches_share_one_disk_write() {
    let mut bench = HotPathFixture::start("hot-path-pipeline", "fsync");
    let frame = produce(1, 9);
    drop(bench.process_frame(&frame));
    let before = bench.disk.calls();
    let replies = [true, true, true, true, false].map(|is_followed| {
        bench.connection.set_pipelined(is_followed);
        bench.connection.send_frame(&frame)
    });
    let mut cx = Context::from_waker(Waker::noop());
    for reply in replies {
        if let Reply::Deferred(mut pending) = reply {
            assert!(
                (0..2).any(|_| pending.as_mut().poll(&mut cx).is_ready()),
                "the response should be ready without waiting"
            );
        }
    }
    assert_eq!(bench.disk.calls() - before, 1);
}

/// Limits how often an `acks=all` produce takes the partition lock, because the event loop and the disk sync thread
/// contend for that lock.
#[tokio::test]
async fn durable_produce_takes_the_partition_lock_three_times() {
    let mut bench = HotPathFixture::start("hot-path-locks", "fsync");
    let frame = produce(-1, 9);
    drop(bench.process_frame(&frame));
    let before = partition::partition::testing::lock_count();
    drop(bench.process_frame(&frame));
    assert_eq!(partition::partition::testing::lock_count() - before, 3);
}

/// A timestamp lookup may decompress gigabytes, and a request may name a thousand partitions. The request therefore
/// yields after each slow lookup, so that other connections on the event loop do not wait for all of them.
/// Covers attack S16 of `docs/internals/attacks.md`.
#[tokio::test]
async fn list_offsets_yields_after_each_slow_timestamp_lookup() {
    let mut bench = HotPathFixture::with_clock(
        "hot-path-turns",
        "pagecache",
        AutoAdvancingClock {
            step_nanos: 2_000_000,
            ..AutoAdvancingClock::default()
        },
    );
    drop(bench.process_frame(&produce(1, 9)));
    let frame = list_offsets(&[0; PARTITIONS as usize]);
    let Reply::Deferred(mut pending) = bench.connection.send_frame(&frame) else {
        panic!("the request finished without yielding")
    };
    let mut cx = Context::from_waker(Waker::noop());
    for iteration in 0..PARTITIONS {
        assert!(
            pending.as_mut().poll(&mut cx).is_pending(),
            "the request finished too early, at poll {iteration}"
        );
    }
    let Poll::Ready(Some(response)) = pending.as_mut().poll(&mut cx) else {
        panic!("the request did not finish")
    };
    assert!(!response.has_error);
    assert!(
        matches!(
            bench.connection.send_frame(&list_offsets(&[0, -1, -2])),
            Reply::Ready(_)
        ),
        "a request with one timestamp lookup should not yield"
    );
}
