//! Checks that data whose sync has failed is never treated as durable, even if a later sync succeeds. The later sync
//! may use another file descriptor, another kind of sync or another thread.
//!
//! The test disk behaves like Linux: it reports an error once and then treats the affected pages as written.

use super::{EVENT_TIMEOUT, SteppedNodeFixture, format_storage, node_config};
use network::Reply;
use partition_log::{Disk, DiskFault, DiskFile, DiskWrapper, FaultyMemDisk, OpenMode};
use protocol::frame::{decode_response_header, encode_request};
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::{Decode, Encode, Reader, Records, Request};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;
use thalweg_server::{NetworkMode, Node, NodeEnvironment};
use tokio::time::Instant;

fn start_fixture(disk: &FaultyMemDisk, more: &[(&str, &str)]) -> SteppedNodeFixture {
    SteppedNodeFixture::start_with(Arc::new(disk.clone()), node_config(&["/d1"], more), 5)
}

/// Returns the log end offset of `t-0` after a power loss.
fn log_end_after_power_loss(disk: &FaultyMemDisk) -> Option<i64> {
    start_fixture(&disk.crash(), &[])
        .offset_ranges("t")
        .first()
        .map(|(_, end)| *end)
}

#[tokio::test]
async fn acknowledged_records_survive_a_failed_sync_during_a_flush() {
    // Test with a long and a short flush interval. With the short one, the logs are flushed before space in the
    // write-ahead log is reclaimed. With the long one, they are not.
    for flush_interval in ["60000000", "5000"] {
        for seed in 0..20 {
            let disk = FaultyMemDisk::new(seed);
            format_storage(&disk, &["/d1"]);
            let mut fixture = start_fixture(
                &disk,
                &[("log.flush.offset.checkpoint.interval.ms", flush_interval)],
            );
            fixture.create_topic("t", 5);
            assert_eq!(
                fixture.produce("t", 5, -1),
                [0; 5],
                "the records should be acknowledged through the write-ahead log"
            );
            assert_eq!(fixture.produce_to("t", 0..1, 1), [0]);
            fixture.clock.advance(5_000);
            assert!(fixture.node.begin_commit(0));
            disk.inject_fault(DiskFault::Sync, 0);
            fixture.node.sync_commit(0);
            // Run the background flush before the disk sync thread has reported its failed sync.
            fixture.node.run_housekeeping();
            fixture.node.finish_commit(0);
            fixture.node.publish_metadata();
            fixture.run_group_commits();
            drop(fixture);
            let end = log_end_after_power_loss(&disk);
            assert!(
                end.is_some_and(|end| end >= 1),
                "{flush_interval}, seed {seed}: {end:?}"
            );
        }
    }
}

#[tokio::test]
async fn failed_flush_prevents_a_concurrent_commit_from_acknowledging_records() {
    let mut visible = 0;
    for seed in 0..40 {
        let disk = FaultyMemDisk::new(seed);
        format_storage(&disk, &["/d1"]);
        let mut fixture = start_fixture(&disk, &[]);
        fixture.create_topic("t", 1);
        assert_eq!(fixture.produce("t", 1, 1), [0]);
        fixture.clock.advance(1_000);
        assert!(fixture.node.begin_commit(0));
        disk.inject_fault(DiskFault::Sync, seed % 6);
        fixture.node.run_housekeeping();
        fixture.node.sync_commit(0);
        fixture.node.finish_commit(0);
        fixture.node.publish_metadata();
        let end = fixture
            .node
            .partitions()
            .iter()
            .find(|view| &*view.partition.topic == "t")
            .map(|v| v.high_watermark.0);
        drop(fixture);
        if end == Some(1) {
            visible += 1;
            assert_eq!(
                log_end_after_power_loss(&disk),
                Some(1),
                "seed {seed}: a visible record was lost"
            );
        }
    }
    assert!(
        visible < 40,
        "no seed made a flush fail before its group commit finished"
    );
}

#[tokio::test]
async fn node_restarts_after_a_failed_metadata_log_sync() {
    for seed in 0..40 {
        let disk = FaultyMemDisk::new(seed);
        format_storage(&disk, &["/d1"]);
        let mut fixture = start_fixture(&disk, &[]);
        fixture.create_topic("t", 1);
        fixture.advance_millis(1_000);
        let topic = CreatableTopic {
            name: "u".into(),
            num_partitions: 1,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 60_000,
            ..CreateTopicsRequest::default()
        };
        let frame = encode_request(CreateTopicsRequest::KEY, 7, 7, Some("test"), &request)
            .expect("the request should encode");
        let Reply::Deferred(mut pending) = fixture.connection.send_frame(&frame[4..]) else {
            panic!("the response was sent before the change was on disk")
        };
        assert!(
            pending
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        fixture.clock.advance(1_000);
        assert!(fixture.node.begin_commit(0));
        disk.inject_fault(DiskFault::Sync, 0);
        fixture.node.sync_commit(0);
        fixture.node.run_housekeeping();
        fixture.node.finish_commit(0);
        fixture.node.publish_metadata();
        assert!(fixture.node.failure_reason().is_some());
        drop((pending, fixture));
        assert_eq!(
            self::start_fixture(&disk.crash(), &[]).offset_ranges("t"),
            [(0, 0)],
            "seed {seed}"
        );
    }
}

/// A disk on which the background flush thread blocks before it syncs a partition's file, and the sync then fails.
#[derive(Debug)]
struct SlowFlushDisk {
    inner: FaultyMemDisk,
    state: Mutex<FlushState>,
    state_changed: Condvar,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlushState {
    Idle,
    /// The next sync will block.
    BlockNextSync,
    Blocked,
    /// The blocked sync resumes and fails.
    Failing,
}

impl SlowFlushDisk {
    fn set_state(&self, state: FlushState) {
        *self.state.lock().expect("the lock should not be poisoned") = state;
        self.state_changed.notify_all();
    }

    fn wait_for(&self, expected: FlushState) {
        let waited = self.state_changed.wait_timeout_while(
            self.state.lock().expect("the lock should not be poisoned"),
            EVENT_TIMEOUT,
            |state| *state != expected,
        );
        assert!(
            !waited
                .expect("the lock should not be poisoned")
                .1
                .timed_out(),
            "never {expected:?}"
        );
    }
}

impl DiskWrapper for SlowFlushDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        // The flusher opens a file read-only in order to sync it.
        let is_flush = std::thread::current().name() == Some("flusher-0")
            && mode == OpenMode::Read
            && path.to_string_lossy().starts_with("/d1/t-");
        if is_flush
            && *self.state.lock().expect("the lock should not be poisoned")
                == FlushState::BlockNextSync
        {
            self.set_state(FlushState::Blocked);
            self.wait_for(FlushState::Failing);
            self.inner.inject_fault(DiskFault::Sync, 0);
        }
        self.inner.open(path, mode)
    }
}

fn send<R: Request + Encode, T>(
    stream: &mut TcpStream,
    version: i16,
    request: &R,
    read: impl FnOnce(R::Response<'_>) -> T,
) -> T {
    stream
        .write_all(
            &encode_request(R::KEY, version, 7, Some("test"), request)
                .expect("the request should encode"),
        )
        .expect("sent");
    let mut len = [0; 4];
    stream
        .read_exact(&mut len)
        .expect("the response size should be read");
    let mut bytes = vec![0; u32::from_be_bytes(len) as usize];
    stream
        .read_exact(&mut bytes)
        .expect("the response should be read");
    let mut reader = Reader::new(&bytes);
    decode_response_header(&mut reader, R::KEY, version)
        .expect("the response header should decode");
    read(R::Response::decode(&mut reader, version).expect("the response should decode"))
}

/// Returns whether this process still has a thread with this name after `deadline`.
fn is_thread_alive_after(name: &str, deadline: Duration) -> bool {
    let until = Instant::now() + deadline;
    let is_running = || {
        let tasks =
            std::fs::read_dir("/proc/self/task").expect("the process's threads should be listed");
        let names =
            tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok());
        names.into_iter().any(|found| found.trim_end() == name)
    };
    while is_running() {
        if Instant::now() > until {
            return true;
        }
        std::thread::yield_now();
    }
    false
}

/// Starts a node with threads on a [`SlowFlushDisk`], and creates topic `t`.
fn start_on_slow_disk(
    disk: &FaultyMemDisk,
    partitions: i32,
    more: &[(&str, &str)],
) -> (Arc<SlowFlushDisk>, Node, TcpStream) {
    format_storage(disk, &["/d1"]);
    let slow_disk = Arc::new(SlowFlushDisk {
        inner: disk.clone(),
        state: Mutex::new(FlushState::Idle),
        state_changed: Condvar::new(),
    });
    let shared = Arc::clone(&slow_disk) as Arc<dyn Disk>;
    let environment = NodeEnvironment {
        disk: shared,
        network: NetworkMode::Sockets,
        ..NodeEnvironment::real()
    };
    let node =
        Node::start(node_config(&["/d1"], more), environment).expect("the node should start");
    let mut stream = TcpStream::connect(node.bound_addr()).expect("connects");
    let request = super::create_topic_request("t", partitions);
    assert_eq!(
        send(&mut stream, 7, &request, |response| response.topics[0]
            .error_code),
        0
    );
    (slow_disk, node, stream)
}

/// Produces one record to each partition of topic `t`, and checks that all of them are acknowledged.
fn produce_to_each_partition(stream: &mut TcpStream, partitions: i32) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        value: Some(&[7; 100]),
        ..NewRecord::default()
    });
    let records = Records::Bytes(builder.build().into());
    let partition_data = (0..partitions)
        .map(|index| PartitionProduceData {
            index,
            records: records.clone(),
            ..Default::default()
        })
        .collect();
    let data = TopicProduceData {
        name: "t".into(),
        partition_data,
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![data],
        ..ProduceRequest::default()
    };
    let has_failed = send(stream, 11, &request, |response| {
        response.responses[0]
            .partition_responses
            .iter()
            .any(|partition| partition.error_code != 0)
    });
    assert!(!has_failed, "the records should be acknowledged");
}

/// Regression test: the write-ahead file could be freed after a concurrent flush had consumed a segment's write error.
#[test]
fn write_ahead_file_sees_the_error_of_a_concurrent_flush() {
    let no_periodic_flush = [("log.flush.offset.checkpoint.interval.ms", "60000000")];
    let (slow_disk, node, mut stream) =
        start_on_slow_disk(&FaultyMemDisk::new(3), 1, &no_periodic_flush);
    produce_to_each_partition(&mut stream, 1);
    drop(stream);
    let manager = &node.broker().replica_manager;
    let wal = &manager.log_dirs[0].wal;
    // Leave the node's own flusher nothing to sync, so that only the flush below can block.
    wal.sync_and_retire_region()
        .expect("the write-ahead file should be freed");
    slow_disk.set_state(FlushState::BlockNextSync);
    let (checked, flushed) = std::thread::scope(|scope| {
        // Unlike `run_flush`, this function does not report its error afterward, which would hide the race.
        let flush = || partition::flush::flush_logs_for_shutdown(manager, 0);
        let thread = std::thread::Builder::new().name("flusher-0".to_owned());
        let flushing = thread
            .spawn_scoped(scope, flush)
            .expect("the thread should spawn");
        slow_disk.wait_for(FlushState::Blocked);
        slow_disk.set_state(FlushState::Failing);
        // This check is the last step before a region of the write-ahead file is freed.
        (
            wal.await_commit_and_check_failure(),
            flushing.join().expect("the flush should not panic"),
        )
    });
    assert!(
        checked.is_err() && flushed.is_err(),
        "{checked:?}, {flushed:?}"
    );
    assert!(node.shutdown().is_err());
}

#[test]
fn shutdown_is_not_marked_clean_if_a_flush_fails() {
    let disk = FaultyMemDisk::new(3);
    let (slow_disk, node, mut stream) = start_on_slow_disk(&disk, 5, &[]);
    slow_disk.set_state(FlushState::BlockNextSync);
    // These records are acknowledged through the write-ahead file.
    produce_to_each_partition(&mut stream, 5);
    drop(stream);
    slow_disk.wait_for(FlushState::Blocked);
    let stopped = std::thread::scope(|scope| {
        let stopping = scope.spawn(|| node.shutdown());
        // The disk sync thread (`committer-0`) must stay alive until the background flush has finished. Otherwise no
        // thread would be left to report a failed flush.
        let outlives = is_thread_alive_after("committer-0", Duration::from_secs(2));
        slow_disk.set_state(FlushState::Failing);
        (
            outlives,
            stopping
                .join()
                .expect("the shutdown thread should not panic"),
        )
    });
    assert!(stopped.0 && stopped.1.is_err(), "{stopped:?}");
    assert!(
        disk.read(Path::new("/d1/.kafka_cleanshutdown"))
            .expect("the read should succeed")
            .is_none()
    );
    let ends: Vec<i64> = start_fixture(&disk.crash(), &[])
        .offset_ranges("t")
        .iter()
        .map(|(_, end)| *end)
        .collect();
    assert_eq!(ends, [1; 5]);
}
