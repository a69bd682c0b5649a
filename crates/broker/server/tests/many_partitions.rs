//! Measures the cost of a partition (heap bytes, open files and disk calls) while it is idle and during creation,
//! shutdown and startup. The test thread drives a node without threads, so no other thread allocates.
//!
//! Each expected cost in this file is an upper bound. If you reduce a cost, lower its bound too. If you raise a bound,
//! explain why in the commit message.

#[path = "differential/node.rs"]
#[expect(
    dead_code,
    reason = "only the differential tests use the helpers that run a threaded node"
)]
mod node;

use config::NodeConfig;
use network::{OutgoingResponse, Reply};
use parking_lot::{Condvar, Mutex};
use partition_log::{
    DirEntry, Disk, DiskFile, DiskFileWrapper, DiskWrapper, FileLimitedDisk, OpenMode, RealDisk,
};
use protocol::ApiKey;
use protocol::frame::encode_request;
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::delete_topics_request::DeleteTopicsRequest;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::{Encode, Records};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use test_util::TempDir;
use thalweg_server::{NodeEnvironment, SteppedConnection, SteppedNode};

#[global_allocator]
static ALLOCATOR: counting_allocator::CountingAllocator = counting_allocator::CountingAllocator;

/// Disk call counts by type.
#[derive(Debug, Default)]
struct DiskCallCounts {
    open: AtomicU64,
    /// The number of file system metadata calls, meaning every call except opens, reads, writes and syncs.
    names: AtomicU64,
    reads: AtomicU64,
    /// Bytes read from segments.
    segment_bytes: AtomicU64,
    writes: AtomicU64,
    syncs: AtomicU64,
    /// The current and peak number of open files.
    files: AtomicI64,
    files_max: AtomicI64,
}

impl DiskCallCounts {
    fn total(&self) -> u64 {
        [
            &self.open,
            &self.names,
            &self.reads,
            &self.writes,
            &self.syncs,
        ]
        .iter()
        .map(|n| n.load(Ordering::Relaxed))
        .sum()
    }
}

#[derive(Debug, Default)]
struct CountingDisk(Arc<DiskCallCounts>);

#[derive(Debug)]
struct CountingFile {
    inner: Arc<dyn DiskFile>,
    is_segment: bool,
    calls: Arc<DiskCallCounts>,
}

impl Drop for CountingFile {
    fn drop(&mut self) {
        self.calls.files.fetch_sub(1, Ordering::Relaxed);
    }
}

fn increment_counter(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl DiskFileWrapper for CountingFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.inner.as_ref()
    }
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        increment_counter(&self.calls.reads);
        if self.is_segment {
            self.calls
                .segment_bytes
                .fetch_add(buf.len() as u64, Ordering::Relaxed);
        }
        self.inner.read_at(buf, position)
    }
    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        increment_counter(&self.calls.writes);
        self.inner.write_all_at(bufs, position)
    }
    fn sync_data(&self) -> io::Result<()> {
        increment_counter(&self.calls.syncs);
        self.inner.sync_data()
    }
    fn len(&self) -> io::Result<u64> {
        increment_counter(&self.calls.names);
        self.inner.len()
    }
}

static REAL_DISK: RealDisk = RealDisk::new();

impl DiskWrapper for CountingDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &REAL_DISK
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        increment_counter(&self.0.open);
        let inner = REAL_DISK.open(path, mode)?;
        let files = self.0.files.fetch_add(1, Ordering::Relaxed) + 1;
        self.0.files_max.fetch_max(files, Ordering::Relaxed);
        let is_of_metadata = path.to_string_lossy().contains("__cluster_metadata");
        let is_segment = path.extension().is_some_and(|suffix| suffix == "log") && !is_of_metadata;
        Ok(Arc::new(CountingFile {
            inner,
            is_segment,
            calls: Arc::clone(&self.0),
        }))
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        increment_counter(&self.0.names);
        REAL_DISK.create_dir(path)
    }
    fn list_entries(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        increment_counter(&self.0.names);
        REAL_DISK.list_entries(path)
    }
    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        increment_counter(&self.0.names);
        REAL_DISK.list_names(path)
    }
    fn file_len(&self, path: &Path) -> io::Result<u64> {
        increment_counter(&self.0.names);
        REAL_DISK.file_len(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        increment_counter(&self.0.names);
        REAL_DISK.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        increment_counter(&self.0.names);
        REAL_DISK.remove_file(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        increment_counter(&self.0.syncs);
        REAL_DISK.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        increment_counter(&self.0.syncs);
        REAL_DISK.sync_filesystem(path)
    }
}

struct ManyPartitionsFixture {
    /// The node's directory. The path is relative, so that the location of the directory does not affect the measured
    /// memory per partition.
    dir: TempDir,
    disk_calls: Arc<DiskCallCounts>,
    environment: NodeEnvironment,
}

impl ManyPartitionsFixture {
    fn new(name: &str, segments_open_max: usize) -> ManyPartitionsFixture {
        let dir = TempDir::new_in(Path::new("."), name);
        node::format_storage(&dir, &[]);
        let disk = CountingDisk::default();
        let disk_calls = Arc::clone(&disk.0);
        let disk = Arc::new(FileLimitedDisk::new(Arc::new(disk), segments_open_max));
        ManyPartitionsFixture {
            dir,
            disk_calls,
            environment: NodeEnvironment {
                disk,
                ..NodeEnvironment::real()
            },
        }
    }

    fn start(&self) -> (SteppedNode, SteppedConnection) {
        let config = NodeConfig::from_properties(&node::node_properties(&self.dir))
            .expect("the configuration should be valid")
            .config;
        let mut node =
            SteppedNode::start(config, &self.environment).expect("the node should start");
        let connection = node.connect("127.0.0.1:1".parse().expect("the address should parse"));
        (node, connection)
    }
}

fn run_group_commits(node: &mut SteppedNode) {
    while node.begin_commit(0) {
        node.sync_commit(0);
        node.finish_commit(0);
        node.publish_metadata();
    }
}

fn process_frame(
    node: &mut SteppedNode,
    connection: &mut SteppedConnection,
    frame: &[u8],
) -> Option<OutgoingResponse> {
    match connection.send_frame(frame) {
        Reply::Ready(outgoing) => Some(outgoing),
        Reply::Deferred(mut pending) => {
            let mut cx = Context::from_waker(Waker::noop());
            for _ in 0..100 {
                if let Poll::Ready(response) = pending.as_mut().poll(&mut cx) {
                    return response;
                }
                run_group_commits(node);
            }
            panic!("no response after 100 commits");
        }
        other => panic!("{other:?}"),
    }
}

fn frame(key: ApiKey, version: i16, request: &impl Encode) -> Vec<u8> {
    encode_request(key, version, 7, Some("wide"), request).expect("the request should encode")[4..]
        .to_vec()
}

fn create(name: &str, partitions: i32) -> Vec<u8> {
    let topic = CreatableTopic {
        name: name.to_owned().into(),
        num_partitions: partitions,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    frame(
        ApiKey::CreateTopics,
        7,
        &CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 60_000,
            ..CreateTopicsRequest::default()
        },
    )
}

fn produce(name: &str, partitions: i32) -> Vec<u8> {
    let one = |index| {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(&NewRecord {
            value: Some(&[7; 100]),
            ..NewRecord::default()
        });
        PartitionProduceData {
            index,
            records: Records::Bytes(builder.build().into()),
            ..PartitionProduceData::default()
        }
    };
    let partition_data = (0..partitions).map(one).collect();
    let topic = TopicProduceData {
        name: name.to_owned().into(),
        partition_data,
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 60_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };
    frame(ApiKey::Produce, 11, &request)
}

fn check(label: &str, value: f64, max: f64) {
    println!("{label}: {value:.2}");
    assert!(value <= max, "{label}: {value} exceeds the limit of {max}");
}

/// Forces `parking_lot` to allocate its process-wide table of waiting threads. Normally that happens when threads first
/// wait for a lock, at an unpredictable time, which would distort the heap measurements.
fn allocate_lock_table() {
    const THREADS: usize = 64;
    let all_have_waited = Barrier::new(THREADS);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                Condvar::new().wait_for(&mut Mutex::new(()).lock(), Duration::ZERO);
                all_have_waited.wait();
            });
        }
    });
}

/// Runs all scenarios sequentially in one test, because heap usage is measured for the whole process. Also checks that
/// a longer log directory path does not increase the memory used per partition.
#[tokio::test]
async fn per_partition_cost_does_not_regress() {
    allocate_lock_table();
    let short = measure_create_stop_restart("wide");
    let long = measure_create_stop_restart(&format!("wide-{}", "x".repeat(200)));
    for (short, long) in short.into_iter().zip(long) {
        check(
            "extra bytes per partition with a log dir path 200 characters longer",
            long - short,
            2.0,
        );
    }
    check_open_files_are_bounded();
    check_create_and_delete_do_not_block_commits();
}

const PARTITIONS: i32 = 1_000;

fn average_per_partition(count: impl Into<i64>) -> f64 {
    count.into() as f64 / f64::from(PARTITIONS)
}

/// Returns the heap bytes per partition after creation and after a restart.
fn measure_create_stop_restart(dir: &str) -> [f64; 2] {
    let wide = ManyPartitionsFixture::new(dir, 1 << 20);
    let calls = Arc::clone(&wide.disk_calls);
    let (mut node, mut connection) = wide.start();
    process_frame(&mut node, &mut connection, &create("narrow", 1));
    let before = (
        counting_allocator::live_bytes(),
        calls.syncs.load(Ordering::Relaxed),
        calls.total(),
        calls.files.load(Ordering::Relaxed),
    );
    process_frame(&mut node, &mut connection, &create("wide", PARTITIONS));
    run_group_commits(&mut node);
    assert_eq!(node.partitions().len(), PARTITIONS as usize + 1);
    let after_create = average_per_partition(counting_allocator::live_bytes() - before.0);
    check("bytes per new partition", after_create, 1_300.0);
    check(
        "syncs for all new partitions",
        (calls.syncs.load(Ordering::Relaxed) - before.1) as f64,
        6.0,
    );
    check(
        "disk calls per new partition",
        average_per_partition((calls.total() - before.2) as i64),
        6.1,
    );
    assert!(
        calls.files.load(Ordering::Relaxed) <= before.3 + 1,
        "new partitions should not keep files open"
    );
    drop(connection);
    let before = calls.total();
    node.stop().expect("the node should stop cleanly");
    check(
        "disk calls per partition at shutdown",
        average_per_partition((calls.total() - before) as i64),
        0.1,
    );

    let before = (calls.total(), calls.segment_bytes.load(Ordering::Relaxed));
    let empty = counting_allocator::live_bytes();
    let (node, connection) = wide.start();
    let found = average_per_partition(counting_allocator::live_bytes() - empty);
    // The limit includes 24 bytes per partition for the tiered storage log start offset and upload progress.
    check(
        "bytes per partition after startup, including the node's own memory",
        found,
        1_324.0,
    );
    check(
        "disk calls per partition at startup",
        average_per_partition((calls.total() - before.0) as i64),
        5.2,
    );
    assert_eq!(
        calls.segment_bytes.load(Ordering::Relaxed),
        before.1,
        "startup after a clean shutdown should not read segments"
    );
    drop(connection);
    node.stop().expect("the node should stop cleanly");

    std::fs::remove_file(wide.dir.join(".kafka_cleanshutdown"))
        .expect("the clean shutdown marker should exist");
    let before = calls.total();
    let (node, connection) = wide.start();
    drop(connection);
    node.stop().expect("the node should stop cleanly");
    let per_partition = average_per_partition((calls.total() - before) as i64);
    check(
        "disk calls per partition for a startup after a crash and the next shutdown",
        per_partition,
        5.4,
    );
    [after_create, found]
}

fn check_open_files_are_bounded() {
    const SEGMENTS_OPEN: usize = 50;
    let wide = ManyPartitionsFixture::new("wide-written", SEGMENTS_OPEN);
    let calls = Arc::clone(&wide.disk_calls);
    let (mut node, mut connection) = wide.start();
    process_frame(&mut node, &mut connection, &create("wide", PARTITIONS));
    let produce = produce("wide", PARTITIONS);
    process_frame(&mut node, &mut connection, &produce).expect("the request should get a response");
    assert!(
        node.partitions()
            .iter()
            .all(|view| view.high_watermark.0 == 1),
        "all records should be written and durable"
    );
    node.run_housekeeping();
    drop(connection);
    node.stop().expect("the node should stop cleanly");
    let most = calls.files_max.load(Ordering::Relaxed);
    check("peak open files", most as f64, SEGMENTS_OPEN as f64 + 16.0);
    let (node, _connection) = wide.start();
    assert!(
        node.partitions().iter().all(|view| view.log_end.0 == 1),
        "all records should exist after a restart"
    );
}

/// Checks that produced records are still synced and acknowledged while the metadata publisher has yet to create or
/// delete another topic's partitions.
///
/// Also a regression test: deleting a topic synced the log directory once per partition.
fn check_create_and_delete_do_not_block_commits() {
    let wide = ManyPartitionsFixture::new("wide-deleted", 1 << 20);
    let (mut node, mut connection) = wide.start();
    process_frame(&mut node, &mut connection, &create("narrow", 1));
    let names = vec!["wide".into()];
    let delete = DeleteTopicsRequest {
        topic_names: names,
        timeout_ms: 60_000,
        ..DeleteTopicsRequest::default()
    };
    let changes = [
        (create("wide", PARTITIONS), PARTITIONS),
        (frame(ApiKey::DeleteTopics, 5, &delete), 0),
    ];
    for (round, (change, partitions_after)) in (1..).zip(changes) {
        let partitions_before = node.partitions().len();
        let mut replies = [
            connection.send_frame(&change),
            connection.send_frame(&produce("narrow", 1)),
        ];
        let mut has_response = |at: usize| match &mut replies[at] {
            Reply::Deferred(pending) => pending
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready(),
            other => panic!("{other:?}"),
        };
        assert!(
            !has_response(0) && !has_response(1),
            "both requests should wait for a commit"
        );
        while node.begin_commit(0) {
            node.sync_commit(0);
            node.finish_commit(0);
        }
        assert!(
            has_response(1) && !has_response(0),
            "Produce should complete before the metadata change is published"
        );
        assert!(
            node.partitions()
                .iter()
                .any(|view| view.high_watermark.0 == round)
        );
        assert_eq!(
            node.partitions().len(),
            partitions_before,
            "the committer should not create or delete partitions"
        );
        let syncs = wide.disk_calls.syncs.load(Ordering::Relaxed);
        assert!(node.publish_metadata());
        check(
            "syncs for all partitions of a metadata change",
            (wide.disk_calls.syncs.load(Ordering::Relaxed) - syncs) as f64,
            4.0,
        );
        assert_eq!(node.partitions().len(), 1 + partitions_after as usize);
    }
}
