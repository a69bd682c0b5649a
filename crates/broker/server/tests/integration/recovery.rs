//! Crash recovery, isolated log directory failures, and requests that wait. The tests drive a node without threads on
//! an in-memory disk, one request at a time.

mod checkpoints;
mod cleaner;
mod coordinators;
mod deferred_dirs;
mod delayed_requests;
mod deletions;
mod erased_records;
mod failed_dirs;
mod failed_syncs;
mod formerly_compacted;
mod full_disks;
mod idle_partitions;
mod log_dir_moves;
mod log_dirs;
mod metadata_log;
mod pipelining;
mod quorum_follower;
mod refused_batches;
mod response_sizes;
mod strays;

use config::{NodeConfig, Properties};
use network::Reply;
use partition_log::{
    Disk, DiskFile, DiskFileWrapper, DiskWrapper, FaultyMemDisk, OpenMode, WRITE_AHEAD_FILE,
};
use protocol::frame::{decode_response_header, encode_request};
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::metadata_record::MetadataRecord;
use protocol::wire::{Decode, Encode, Reader, Records, Request};
use raft_runtime::{BootstrapSnapshot, format_log_dirs, initial_voter};
use record::control::Voters;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use test_util::{ManualClock, ReservedPort};
use thalweg_server::{
    NetworkMode, Node, NodeEnvironment, ParallelRunner, SequentialExecutor, StartError,
    SteppedConnection, SteppedNode,
};
use tokio::time::Instant;
use types::{Clock, Offset, Timestamp, Uuid};

const CLUSTER_ID: &str = "4L6g3nShT-eMCtK--X86sw";
/// `KAFKA_STORAGE_ERROR`.
const STORAGE_ERROR: i16 = 56;
/// Timeout for events that must occur.
const EVENT_TIMEOUT: Duration = Duration::from_secs(300);

/// A disk on which writes to one file can fail and opening another can block.
#[derive(Debug)]
struct BreakableDisk {
    inner: FaultyMemDisk,
    /// Writes to files whose path has this suffix fail while `fail_writes` is set.
    failing_suffix: PathBuf,
    fail_writes: AtomicBool,
    /// A path that cannot be read or opened.
    unreadable_path: Mutex<Option<PathBuf>>,
    /// If a file's path contains this string, opening the file blocks until the test opens the gate.
    gated_path: &'static str,
    gate: (Mutex<bool>, Condvar),
}

#[derive(Debug)]
struct BrokenFile(Arc<dyn DiskFile>);

impl DiskFileWrapper for BrokenFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.0.as_ref()
    }
    fn write_all_at(&self, _bufs: &[&[u8]], _position: u64) -> io::Result<()> {
        Err(io::Error::other("input/output error"))
    }
    fn sync_data(&self) -> io::Result<()> {
        panic!("a file was synced after its write failed")
    }
}

impl DiskWrapper for BreakableDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.check_readable(path)?;
        if !self.gated_path.is_empty() && path.to_string_lossy().contains(self.gated_path) {
            let (open, condvar) = &self.gate;
            let waited = condvar.wait_timeout_while(
                open.lock().expect("the lock should not be poisoned"),
                EVENT_TIMEOUT,
                |open| !*open,
            );
            assert!(
                !waited
                    .expect("the lock should not be poisoned")
                    .1
                    .timed_out(),
                "timed out waiting for the gate to open"
            );
        }
        let file = self.inner.open(path, mode)?;
        let is_broken =
            self.fail_writes.load(Ordering::Relaxed) && path.ends_with(&self.failing_suffix);
        Ok(if is_broken {
            Arc::new(BrokenFile(file))
        } else {
            file
        })
    }
}

impl BreakableDisk {
    fn check_readable(&self, path: &Path) -> io::Result<()> {
        let is_unreadable = self
            .unreadable_path
            .lock()
            .expect("the lock should not be poisoned")
            .as_deref()
            == Some(path);
        if is_unreadable {
            Err(io::Error::other("input/output error"))
        } else {
            Ok(())
        }
    }
}

fn breakable_disk(inner: &FaultyMemDisk, gated_path: &'static str) -> Arc<BreakableDisk> {
    Arc::new(BreakableDisk {
        inner: inner.clone(),
        failing_suffix: Path::new("/d2").join(WRITE_AHEAD_FILE),
        fail_writes: AtomicBool::new(false),
        unreadable_path: Mutex::default(),
        gated_path,
        gate: (Mutex::new(false), Condvar::new()),
    })
}

/// Returns the directory ID of the log directory at index `at` in the formatted list.
fn directory_id(at: usize) -> Uuid {
    Uuid(0x1234_5678_9abc_def0_1234_5678_9abc_def0 + at as u128)
}

/// Writes the files that `storage format --standalone` writes.
fn format_storage(disk: &FaultyMemDisk, dirs: &[&str]) {
    format_storage_with(disk, dirs, &[]);
}

/// Formats like [`format`], with extra bootstrap metadata records and their versions.
fn format_storage_with(
    disk: &FaultyMemDisk,
    dirs: &[&str],
    more: &[(MetadataRecord<'static>, i16)],
) {
    let voters = Voters {
        voters: vec![initial_voter(
            1,
            directory_id(0),
            "CONTROLLER",
            "127.0.0.1",
            9093,
        )],
    };
    let mut records = vec![raft_runtime::feature_level("metadata.version", 33)];
    records.extend_from_slice(more);
    let snapshot = BootstrapSnapshot {
        log_dir: Path::new(dirs[0]),
        timestamp: Timestamp(1_790_000_000_000),
        records: &records,
        voters: Some(&voters),
    };

    let log_dirs: Vec<_> = dirs
        .iter()
        .map(Path::new)
        .zip((0..).map(directory_id))
        .collect();
    format_log_dirs(disk, CLUSTER_ID, 1, &log_dirs, Some(snapshot))
        .expect("formatting should succeed");
    disk.sync_filesystem(Path::new("/"))
        .expect("the sync should succeed");
}

fn node_config(dirs: &[&str], more: &[(&str, &str)]) -> NodeConfig {
    let mut properties = Properties::default();
    for (name, value) in [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.bootstrap.servers", "127.0.0.1:0"),
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        ),
        ("controller.listener.names", "CONTROLLER"),
        ("log.dirs", &dirs.join(",")),
        ("log.flush.offset.checkpoint.interval.ms", "1000"),
    ] {
        properties.set(name, value);
    }
    more.iter()
        .for_each(|(name, value)| properties.set(*name, *value));
    NodeConfig::from_properties(&properties)
        .expect("the configuration should be valid")
        .config
}

fn test_environment(disk: Arc<dyn Disk>, clock: &Arc<ManualClock>) -> NodeEnvironment {
    NodeEnvironment {
        clock: Arc::clone(clock) as Arc<dyn Clock>,
        disk,
        network: NetworkMode::Frames,
        mirror_transport: None,
        startup_runner: Arc::new(SequentialExecutor),
        seed: 5,
        memory_usage: || None,
        ..NodeEnvironment::real()
    }
}

fn create_topic_request(topic: &str, partitions: i32) -> CreateTopicsRequest<'static> {
    let topic = CreatableTopic {
        name: topic.to_owned().into(),
        num_partitions: partitions,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 60_000,
        ..Default::default()
    }
}

/// A `SteppedNode` (a node without threads, driven by the test) with one client connection.
struct SteppedNodeFixture {
    node: SteppedNode,
    connection: SteppedConnection,
    clock: Arc<ManualClock>,
}

impl SteppedNodeFixture {
    fn start(disk: Arc<dyn Disk>, dirs: &[&str]) -> SteppedNodeFixture {
        Self::start_seeded(disk, dirs, 5)
    }

    /// Starts a node with the given random seed. Use a different seed for each start to avoid generating the same topic
    /// IDs again.
    fn start_seeded(disk: Arc<dyn Disk>, dirs: &[&str], seed: u64) -> SteppedNodeFixture {
        Self::start_with(disk, node_config(dirs, &[]), seed)
    }

    fn start_with(disk: Arc<dyn Disk>, config: NodeConfig, seed: u64) -> SteppedNodeFixture {
        Self::try_start(disk, config, |environment| environment.seed = seed)
            .expect("the node should start")
    }

    /// Starts a node in the test environment, after `customize` has changed it.
    fn try_start(
        disk: Arc<dyn Disk>,
        config: NodeConfig,
        customize: impl FnOnce(&mut NodeEnvironment),
    ) -> Result<SteppedNodeFixture, StartError> {
        let clock = Arc::new(ManualClock::default());
        let mut environment = test_environment(disk, &clock);
        customize(&mut environment);

        let mut node = SteppedNode::start(config, &environment)?;
        let connection = node.connect("127.0.0.1:1".parse().expect("the address should parse"));
        Ok(SteppedNodeFixture {
            node,
            connection,
            clock,
        })
    }

    fn send<R: Request + Encode, T>(
        &mut self,
        version: i16,
        request: &R,
        read: impl FnOnce(R::Response<'_>) -> T,
    ) -> T {
        self.send_with(
            version,
            request,
            SteppedNodeFixture::run_group_commits,
            read,
        )
    }

    /// Sends a request like [`SteppedNodeFixture::send`], calling `step` to advance the node until it responds.
    fn send_with<R: Request + Encode, T>(
        &mut self,
        version: i16,
        request: &R,
        step: impl Fn(&mut SteppedNodeFixture),
        read: impl FnOnce(R::Response<'_>) -> T,
    ) -> T {
        let frame = encode_request(R::KEY, version, 7, Some("test"), request)
            .expect("the request should encode")[4..]
            .to_vec();
        let outgoing = match self.connection.send_frame(&frame) {
            Reply::Ready(outgoing) => outgoing,
            Reply::Deferred(mut pending) => {
                let mut cx = Context::from_waker(Waker::noop());
                let mut steps = 0;
                loop {
                    if let Poll::Ready(response) = pending.as_mut().poll(&mut cx) {
                        break response.expect("the request should get a response");
                    }
                    step(self);
                    steps += 1;
                    assert!(steps < 100, "no response after 100 commits");
                }
            }
            other => panic!("{other:?}"),
        };
        let mut reader = Reader::new(&outgoing.bytes[4..]);
        decode_response_header(&mut reader, R::KEY, version)
            .expect("the response header should decode");
        read(R::Response::decode(&mut reader, version).expect("the response should decode"))
    }

    fn run_group_commits(&mut self) {
        for dir in 0..self.node.log_dirs() {
            while self.node.begin_commit(dir) {
                self.node.sync_commit(dir);
                self.node.finish_commit(dir);
                self.node.publish_metadata();
            }
        }
    }

    /// Advances the clock by one millisecond and runs whatever is due.
    fn tick(&mut self) {
        self.advance_millis(1);
    }

    /// Advances the clock and runs whatever is due.
    fn advance_millis(&mut self, millis: u64) {
        self.clock.advance(millis);
        self.node.run_housekeeping();
        self.run_group_commits();
        self.node.run_housekeeping();
    }

    fn create_topic(&mut self, topic: &str, partitions: i32) {
        self.create_topic_with(topic, partitions, &[]);
    }

    fn create_topic_with(&mut self, topic: &str, partitions: i32, configs: &[(&str, &str)]) {
        let mut request = create_topic_request(topic, partitions);
        for &(name, value) in configs {
            request.topics[0].configs.push(CreatableTopicConfig {
                name: name.to_owned().into(),
                value: Some(value.to_owned().into()),
                ..Default::default()
            });
        }

        let code = self.send(7, &request, |response| response.topics[0].error_code);
        assert_eq!(code, 0);
        self.run_group_commits();
    }

    /// Starts creating a topic, leaving its metadata records uncommitted.
    fn start_create_topic(&mut self, topic: &str, partitions: i32) -> Reply {
        let request = create_topic_request(topic, partitions);
        let frame = encode_request(CreateTopicsRequest::KEY, 7, 7, Some("test"), &request)
            .expect("the request should encode");
        let mut reply = self.connection.send_frame(&frame[4..]);
        let Reply::Deferred(pending) = &mut reply else {
            panic!("the response should be deferred")
        };
        assert!(
            pending
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        reply
    }

    fn delete_topic(&mut self, topic: &str) {
        let name = topic.to_owned();
        let topics = vec![DeleteTopicState {
            name: Some(name.into()),
            ..DeleteTopicState::default()
        }];
        let request = DeleteTopicsRequest {
            topics,
            timeout_ms: 60_000,
            ..DeleteTopicsRequest::default()
        };
        let code = self.send(6, &request, |response| response.responses[0].error_code);
        assert_eq!(code, 0);
    }

    /// Produces one record to each partition of `topic` in one request, and returns each error code.
    fn produce(&mut self, topic: &str, partitions: i32, acks: i16) -> Vec<i16> {
        self.produce_to(topic, 0..partitions, acks)
    }

    fn produce_to(&mut self, topic: &str, partitions: std::ops::Range<i32>, acks: i16) -> Vec<i16> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(&NewRecord {
            value: Some(&[7; 100]),
            ..NewRecord::default()
        });
        self.produce_batch(topic, partitions, acks, &builder.build())
    }

    /// Produces `batch` to each of `partitions` in one request, and returns each error code.
    fn produce_batch(
        &mut self,
        topic: &str,
        partitions: std::ops::Range<i32>,
        acks: i16,
        batch: &[u8],
    ) -> Vec<i16> {
        let partition_data = partitions
            .map(|index| PartitionProduceData {
                index,
                records: Records::Bytes(batch.to_vec().into()),
                ..Default::default()
            })
            .collect();
        let name = topic.to_owned();
        let data = TopicProduceData {
            name: name.into(),
            partition_data,
            ..TopicProduceData::default()
        };
        let request = ProduceRequest {
            acks,
            timeout_ms: 30_000,
            topic_data: vec![data],
            ..ProduceRequest::default()
        };
        self.send(11, &request, |response| {
            response.responses[0]
                .partition_responses
                .iter()
                .map(|partition| partition.error_code)
                .collect()
        })
    }

    fn delete_records(&mut self, topic: &str, offset: i64) -> Poll<()> {
        let name = topic.to_owned();
        let partition = DeleteRecordsPartition {
            partition_index: 0,
            offset,
            ..DeleteRecordsPartition::default()
        };
        let topics = vec![DeleteRecordsTopic {
            name: name.into(),
            partitions: vec![partition],
            ..Default::default()
        }];
        let request = DeleteRecordsRequest {
            topics,
            timeout_ms: 60_000,
            ..DeleteRecordsRequest::default()
        };
        let frame = encode_request(DeleteRecordsRequest::KEY, 2, 7, Some("test"), &request)
            .expect("the request should encode");
        let Reply::Deferred(mut pending) = self.connection.send_frame(&frame[4..]) else {
            panic!("the response should be deferred")
        };
        let mut cx = Context::from_waker(Waker::noop());
        assert!(pending.as_mut().poll(&mut cx).is_pending());
        self.advance_millis(1);
        pending.as_mut().poll(&mut cx).map(drop)
    }

    /// Returns the log start and end offsets of each partition of a topic, in index order.
    fn offset_ranges(&self, topic: &str) -> Vec<(i64, i64)> {
        let mut views: Vec<_> = self
            .node
            .partitions()
            .into_iter()
            .filter(|view| &*view.partition.topic == topic)
            .collect();
        views.sort_by_key(|view| view.partition.partition);
        views
            .iter()
            .map(|view| (view.log_start.0, view.log_end.0))
            .collect()
    }
}

#[tokio::test]
async fn duplicate_directory_ids_prevent_startup() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1", "/d2"]);
    let copied = disk
        .read(Path::new("/d1/meta.properties"))
        .expect("reads")
        .expect("meta.properties should exist");
    disk.replace_atomically(Path::new("/d2/meta.properties"), &copied)
        .expect("the copy should be written");
    let clock = Arc::new(ManualClock::default());
    let start = |dirs: &[&str]| {
        SteppedNode::start(
            node_config(dirs, &[]),
            &test_environment(Arc::new(disk.clone()), &clock),
        )
        .map(drop)
    };
    let reason = start(&["/d1", "/d2"])
        .expect_err("log dirs with the same directory ID should be rejected")
        .to_string();
    assert!(
        reason.contains("/d1 and /d2") && reason.contains("directory.id"),
        "{reason}"
    );
    start(&["/d1"]).expect("the node should start with only one of the log dirs");
}

#[tokio::test]
async fn write_ahead_log_failure_takes_only_the_affected_log_dir_offline() {
    let (disk, dirs) = (FaultyMemDisk::new(1), ["/d1", "/d2"]);
    format_storage(&disk, &dirs);
    let breakable = breakable_disk(&disk, "");
    breakable.fail_writes.store(true, Ordering::Relaxed);
    let mut fixture = SteppedNodeFixture::start(Arc::clone(&breakable) as Arc<dyn Disk>, &dirs);
    fixture.create_topic("t", 12);
    let dir_of = |disk: &FaultyMemDisk, index: i32| {
        let has_partition = |dir: &&&str| {
            disk.list_entries(&Path::new(dir).join(format!("t-{index}")))
                .is_ok()
        };
        *dirs
            .iter()
            .find(has_partition)
            .expect("the partition's directory should exist")
    };
    let on_second: Vec<bool> = (0..12).map(|index| dir_of(&disk, index) == "/d2").collect();
    assert!(
        on_second.iter().filter(|second| **second).count() >= 4,
        "{on_second:?}"
    );
    assert!(
        on_second.iter().filter(|second| !**second).count() >= 4,
        "{on_second:?}"
    );
    for attempt in 0..2 {
        let codes = fixture.produce("t", 12, -1);
        for (index, code) in codes.iter().enumerate() {
            let expected = if on_second[index] { STORAGE_ERROR } else { 0 };
            assert_eq!(*code, expected, "partition {index}, attempt {attempt}");
        }
    }
    assert_eq!(
        fixture.node.failure_reason(),
        None,
        "the node should keep running on the remaining log dir"
    );
    assert!(
        fixture
            .node
            .partitions()
            .iter()
            .all(|view| view.is_offline == on_second[view.partition.partition.0 as usize])
    );
    fixture.advance_millis(2_000);
    // The surviving directory has an active write-ahead log, so its acknowledged records survive a power loss.
    assert!(
        disk.read(&Path::new("/d1").join(WRITE_AHEAD_FILE))
            .expect("the read should succeed")
            .is_some()
    );
    drop(fixture);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.crash()), &dirs);
    for (index, (start, end)) in fixture.offset_ranges("t").into_iter().enumerate() {
        assert!(
            start == 0 && (on_second[index] || end == 2),
            "partition {index}: {start} to {end}"
        );
    }
    assert!(
        fixture.produce("t", 12, -1).iter().all(|code| *code == 0),
        "the log dir should be online after a restart"
    );
}

/// Starts a node with a topic whose records have been synced and checkpointed. The first two records have been deleted.
fn start_with_checkpoints(disk: &FaultyMemDisk) -> SteppedNodeFixture {
    format_storage(disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.create_topic("t", 1);
    (0..5).for_each(|_| assert_eq!(fixture.produce("t", 1, -1), [0]));
    assert!(fixture.delete_records("t", 2).is_ready());
    fixture.advance_millis(2_000);
    assert_eq!(fixture.offset_ranges("t"), [(2, 5)]);
    fixture
}

#[tokio::test]
async fn recreated_topic_ignores_checkpoints_of_deleted_topic_with_same_name() {
    for crashes_between in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let mut fixture = start_with_checkpoints(&disk);
        fixture.delete_topic("t");
        let mut disk = disk;
        if crashes_between {
            drop(fixture);
            disk = disk.crash();
            fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
        }
        fixture.create_topic("t", 1);
        assert_eq!(fixture.produce("t", 1, -1), [0]);
        drop(fixture);
        // The new log ends well below the old topic's recovery point, and starts below the old topic's log start
        // offset. Recovery must not apply either checkpoint to the new log.
        let mut fixture = SteppedNodeFixture::start(Arc::new(disk.crash()), &["/d1"]);
        assert_eq!(
            fixture.offset_ranges("t"),
            [(0, 1)],
            "crash in between: {crashes_between}"
        );
        assert_eq!(fixture.produce("t", 1, -1), [0]);
    }
}

/// If a recreated topic inherited the old topic's checkpointed high watermark, a replica could expose uncommitted
/// records below that offset after a crash.
#[tokio::test]
async fn recreated_topic_does_not_inherit_high_watermark() {
    let path = Path::new("/d1").join(partition_log::checkpoint_name::HIGH_WATERMARK);
    let checkpointed = |disk: &FaultyMemDisk| {
        partition_log::OffsetCheckpoint::load(disk, &path)
            .expect("the checkpoint should load")
            .0
            .into_values()
            .collect::<Vec<_>>()
    };
    for crashes_between in [false, true] {
        let mut disk = FaultyMemDisk::new(1);
        let mut fixture = start_with_checkpoints(&disk);
        fixture.advance_millis(5_000);
        assert_eq!(checkpointed(&disk), [Offset(5)]);
        let before = disk
            .read(&path)
            .expect("the read should succeed")
            .expect("the checkpoint should exist");
        fixture.delete_topic("t");
        if crashes_between {
            fixture.tick();
            assert_eq!(
                checkpointed(&disk),
                [],
                "the checkpoint should drop a deleted topic without delay"
            );
            drop(fixture);
            disk = disk.crash();
            // Simulate a crash before that checkpoint was written.
            disk.overwrite(&path, &before);
            fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
        }
        fixture.create_topic("t", 1);
        drop(fixture);
        assert_eq!(
            checkpointed(&disk.crash()),
            [],
            "crash in between: {crashes_between}"
        );
    }
}

#[tokio::test]
async fn partition_with_corrupt_topic_id_keeps_its_records_until_the_id_is_repaired() {
    let disk = FaultyMemDisk::new(1);
    drop(start_with_checkpoints(&disk));
    let disk = disk.crash();
    let file = Path::new("/d1/t-0/partition.metadata");
    let intact = disk
        .read(file)
        .expect("the read should succeed")
        .expect("the file should exist");
    let mut damaged = intact.clone();
    damaged[24] ^= 2;
    disk.open(file, OpenMode::Truncate)
        .and_then(|open| open.write_all_at(&[&damaged], 0))
        .expect("the write should succeed");
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    assert_eq!(fixture.produce("t", 1, -1), [STORAGE_ERROR]);
    assert_eq!(fixture.offset_ranges("t"), []);
    let names: Vec<String> = disk
        .list_entries(Path::new("/d1"))
        .expect("the directory should be listed")
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    assert!(
        !names.iter().any(|name| name.ends_with("-stray")),
        "{names:?}"
    );
    // The log with the corrupt topic ID was never recovered. Even after a checkpoint and a clean shutdown, it must
    // still be treated as unrecovered and keep its checkpoint entries.
    fixture.advance_millis(2_000);
    let SteppedNodeFixture {
        node, connection, ..
    } = fixture;
    drop(connection);
    node.stop().expect("the node should stop cleanly");
    assert!(
        disk.read(Path::new("/d1/.kafka_cleanshutdown"))
            .expect("the read should succeed")
            .is_none()
    );
    disk.open(file, OpenMode::Truncate)
        .and_then(|open| open.write_all_at(&[&intact], 0))
        .expect("the write should succeed");
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk), &["/d1"]);
    assert_eq!(fixture.offset_ranges("t"), [(2, 5)]);
    assert_eq!(fixture.produce("t", 1, -1), [0]);
}

/// Regression test: a new topic stayed offline because the log of a deleted topic with its name had failed to open.
#[tokio::test]
async fn topic_whose_log_failed_to_open_is_deleted_and_recreated_in_one_metadata_update() {
    let topic_id = |fixture: &SteppedNodeFixture| {
        fixture
            .node
            .metadata()
            .topics()
            .by_name("t")
            .expect("the topic should exist")
            .id()
    };
    // Topics are applied in the order of their IDs, so repeat until the new topic has come before the deleted one.
    for seed in 0..32 {
        let disk = FaultyMemDisk::new(1);
        format_storage(&disk, &["/d1"]);
        let mut fixture =
            SteppedNodeFixture::start_seeded(Arc::new(disk.clone()), &["/d1"], 2 * seed);
        fixture.create_topic("t", 1);
        let old_id = topic_id(&fixture);
        drop(fixture);
        let disk = disk.crash();
        disk.overwrite(Path::new("/d1/t-0/partition.metadata"), b"corrupt");
        let mut fixture = SteppedNodeFixture::start_seeded(Arc::new(disk), &["/d1"], 2 * seed + 1);
        assert_eq!(fixture.produce("t", 1, -1), [STORAGE_ERROR]);

        let topics = vec![DeleteTopicState {
            name: Some("t".into()),
            ..DeleteTopicState::default()
        }];
        let request = DeleteTopicsRequest {
            topics,
            timeout_ms: 60_000,
            ..DeleteTopicsRequest::default()
        };
        let frame = encode_request(DeleteTopicsRequest::KEY, 6, 7, Some("test"), &request)
            .expect("the request should encode");
        let Reply::Deferred(mut deletion) = fixture.connection.send_frame(&frame[4..]) else {
            panic!("the response should be deferred")
        };
        assert!(
            deletion
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        let _creation = fixture.start_create_topic("t", 1);
        while fixture.node.begin_commit(0) {
            fixture.node.sync_commit(0);
            fixture.node.finish_commit(0);
        }
        fixture.node.publish_metadata();
        assert_eq!(fixture.offset_ranges("t"), [(0, 0)], "seed {seed}");
        if topic_id(&fixture) < old_id {
            return;
        }
    }
    panic!("no seed gave the new topic the lower ID");
}

/// An executor that records how many workers would run concurrently.
#[derive(Debug, Default)]
struct CountingExecutor(Mutex<Vec<usize>>);

impl ParallelRunner for CountingExecutor {
    fn run(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        self.0
            .lock()
            .expect("the lock should not be poisoned")
            .push(count);
        // Run the workers one at a time, in reverse order. The first worker that reaches a log directory does all of
        // that directory's work.
        (0..count).rev().for_each(work);
    }
}

#[tokio::test]
async fn log_loading_workers_are_limited_by_thread_config_and_number_of_logs() {
    let (disk, dirs) = (FaultyMemDisk::new(1), ["/d1", "/d2"]);
    format_storage(&disk, &dirs);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &dirs);
    fixture.create_topic("t", 9);
    assert!(fixture.produce("t", 9, -1).iter().all(|code| *code == 0));
    drop(fixture);
    let disk = disk.crash();
    for (threads, expected) in [("3", vec![6]), ("100", vec![9])] {
        let counted = Arc::new(CountingExecutor::default());
        let clock = Arc::new(ManualClock::default());
        let mut environment = test_environment(Arc::new(disk.clone()), &clock);
        environment.startup_runner = Arc::clone(&counted) as Arc<dyn ParallelRunner>;
        let config = node_config(&dirs, &[("num.recovery.threads.per.data.dir", threads)]);
        let node = SteppedNode::start(config.clone(), &environment).expect("the node should start");
        assert_eq!(
            *counted.0.lock().expect("the lock should not be poisoned"),
            expected
        );
        assert!(
            node.partitions()
                .iter()
                .all(|view| view.log_end == Offset(1))
        );
        assert_eq!(node.partitions().len(), 9);
        if threads == "100" {
            node.stop().expect("the node should stop cleanly");
            let node = SteppedNode::start(config, &environment).expect("the node should start");
            assert_eq!(
                *counted.0.lock().expect("the lock should not be poisoned"),
                [9, 9]
            );
            assert_eq!(node.partitions().len(), 9);
        }
    }
}

/// Sends a GET request and returns the status line and body.
pub(crate) fn http_get(address: std::net::SocketAddr, path: &str) -> Option<(String, String)> {
    let mut stream = std::net::TcpStream::connect(address).ok()?;
    stream
        .set_read_timeout(Some(EVENT_TIMEOUT))
        .expect("the read timeout should be set");
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
        .expect("the request should encode");
    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .expect("the request should get a response");
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.lines().next()?.to_owned(), body.to_owned()))
}

#[tokio::test]
async fn readyz_and_metrics_report_recovery_progress() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.create_topic("t", 4);
    // Produce to one partition at a time, so that the records bypass the write-ahead log. Records in that log would be
    // replayed before recovery opens any partition.
    (0..4).for_each(|index| assert_eq!(fixture.produce_to("t", index..index + 1, -1), [0]));
    drop(fixture);
    // Make recovery block when it opens the last log, `t-3`.
    let breakable = breakable_disk(&disk.crash(), "/t-3/");
    let port = ReservedPort::new();
    let free = port.address();
    let config = node_config(
        &["/d1"],
        &[
            ("thalweg.metrics.listen", &free.to_string()),
            ("offsets.topic.replication.factor", "1"),
            ("num.recovery.threads.per.data.dir", "1"),
        ],
    );
    let environment = NodeEnvironment {
        disk: Arc::clone(&breakable) as Arc<dyn Disk>,
        network: NetworkMode::Sockets,
        ..NodeEnvironment::real()
    };
    let starting = std::thread::Builder::new()
        .spawn(move || Node::start(config, environment))
        .expect("the thread should spawn");
    // There are five logs, including the metadata log.
    let waiting = "recovering 4 of 5 logs\n";
    let (mut seen, until) = (None, Instant::now() + EVENT_TIMEOUT);
    while Instant::now() < until && seen.as_ref().is_none_or(|(_, body)| body != waiting) {
        std::thread::yield_now();
        seen = http_get(free, "/readyz");
    }
    let (status, body) = seen.expect("the metrics listener should respond");
    assert!(
        status.contains(" 503 ") && body == waiting,
        "{status}: {body}"
    );
    let (_, metrics) = http_get(free, "/metrics").expect("the metrics listener should respond");
    assert!(
        metrics.contains("\nthalweg_remaining_logs_to_recover 1\n"),
        "{metrics}"
    );
    assert_eq!(
        http_get(free, "/healthz")
            .expect("the metrics listener should respond")
            .1,
        "ok\n"
    );
    *breakable
        .gate
        .0
        .lock()
        .expect("the lock should not be poisoned") = true;
    breakable.gate.1.notify_all();
    let node = starting
        .join()
        .expect("the startup thread should not panic")
        .expect("the node should start");
    assert_eq!(node.metrics_addr(), Some(free));
    assert_eq!(
        http_get(free, "/readyz")
            .expect("the metrics listener should respond")
            .1,
        "ready\n"
    );
    let (_, metrics) = http_get(free, "/metrics").expect("the metrics listener should respond");
    assert!(
        metrics.contains("\nthalweg_remaining_logs_to_recover 0\n"),
        "{metrics}"
    );
    assert!(
        metrics.contains("\nthalweg_remaining_segments_to_recover 0\n"),
        "{metrics}"
    );
    node.shutdown().expect("the node should stop cleanly");
    assert!(
        http_get(free, "/readyz").is_none(),
        "the listener should be closed"
    );
}
