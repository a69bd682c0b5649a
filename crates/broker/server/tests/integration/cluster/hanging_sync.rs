//! Tests in which a sync of a metadata quorum file hangs. Requests that do not depend on it must still be served.

use super::nodes::Cluster;
use crate::cluster::{WAIT_TIMEOUT, create_topic, produce, setup_topic_and_producer};
use client::Admin;
use network::{Channel, ChannelOptions};
use parking_lot::Mutex;
use partition_log::{Disk, DiskWrapper, RealDisk};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;
use types::{ErrorCode, Uuid};

/// Keeps a sync blocked until this guard is dropped.
type BlockedSyncGuard = mpsc::SyncSender<Infallible>;

/// A disk on which one sync of the metadata log directory hangs.
#[derive(Debug, Default)]
struct HangingSyncDisk {
    disk: RealDisk,
    /// The name of the thread whose next sync will hang, and the channel that notifies the test.
    pending_hang: Mutex<Option<(&'static str, oneshot::Sender<BlockedSyncGuard>)>>,
}

impl HangingSyncDisk {
    /// Makes the next disk sync on the thread named `thread` hang. The returned future completes once that sync is
    /// blocked.
    fn hang_next_sync(
        &self,
        thread: &'static str,
    ) -> impl Future<Output = BlockedSyncGuard> + use<> {
        let (test, hangs) = oneshot::channel();
        *self.pending_hang.lock() = Some((thread, test));
        async {
            tokio::time::timeout(WAIT_TIMEOUT, hangs)
                .await
                .expect("the thread should reach a sync in time")
                .expect("the node should be running")
        }
    }
}

impl DiskWrapper for HangingSyncDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.disk
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let is_target = |name| {
            path.ends_with(raft_runtime::METADATA_DIR)
                && std::thread::current().name() == Some(name)
        };
        let armed = self
            .pending_hang
            .lock()
            .take_if(|(name, _)| is_target(*name));
        if let Some((_, test)) = armed {
            let (guard, ended) = mpsc::sync_channel(0);
            test.send(guard)
                .expect("the test should be waiting for the guard");
            let Err(mpsc::RecvError) = ended.recv();
        }
        self.disk.sync_dir(path)
    }
}

/// Blocks a disk sync on the only controller's thread named `thread`. While it is blocked, checks that a client can
/// still create a topic, produce to it and describe the quorum.
async fn assert_progress_while_blocked(thread: &'static str) {
    let often = [
        ("log.flush.offset.checkpoint.interval.ms", "100"),
        ("metadata.log.max.record.bytes.between.snapshots", "1"),
    ];
    let mut cluster = Cluster::start_with(&format!("hanging-{thread}"), 3, 1, &often);
    cluster.stop(1).await;
    let disk = Arc::new(HangingSyncDisk::default());
    cluster.start_node_on_disk(1, Arc::clone(&disk) as Arc<dyn Disk>);
    let (_cluster, client, producer) = setup_topic_and_producer(cluster, 1).await;
    let hangs = disk.hang_next_sync(thread);
    create_topic(&client, "to-be-written-down", 1).await;
    let _guard = hangs.await;
    create_topic(&client, "meanwhile", 1).await;
    produce(&producer, "meanwhile", 0..3).await;
    assert_eq!(
        Admin::new(client)
            .describe_quorum()
            .await
            .expect("DescribeQuorum should succeed")
            .leader_id,
        1
    );
}

/// Regression test: flushing the metadata log held the locks of the quorum and of the disk sync thread. Every
/// `acks=all` write in that log directory therefore waited for the flush.
#[tokio::test]
async fn metadata_log_flush_does_not_block_commits() {
    assert_progress_while_blocked("flusher-0").await;
}

#[tokio::test]
async fn metadata_snapshot_does_not_block_commits() {
    assert_progress_while_blocked("housekeeping").await;
}

/// Regression test: a heartbeat or metadata fetch blocked its event loop until the voter had written `quorum-state`.
#[tokio::test]
async fn persisting_a_vote_does_not_block_event_loops() {
    let mut cluster = Cluster::start("hanging-vote", 3);
    cluster.wait_ready().await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    let disk = Arc::new(HangingSyncDisk::default());
    // With node 1 down, every election involves node 3.
    let hangs = disk.hang_next_sync("quorum");
    cluster.start_node_on_disk(3, Arc::clone(&disk) as Arc<dyn Disk>);
    cluster.start_node(2);
    let guard = hangs.await;

    let partitions = vec![FetchPartition::default()];
    let topics = vec![FetchTopic {
        topic_id: Uuid::METADATA_TOPIC,
        partitions,
        ..FetchTopic::default()
    }];
    let fetch = FetchRequest {
        topics,
        ..FetchRequest::default()
    };
    let options = ChannelOptions {
        connect_timeout: WAIT_TIMEOUT,
        request_timeout: WAIT_TIMEOUT,
        ..ChannelOptions::default()
    };
    let (address, mut waiting) = (cluster.controller_address(3), Vec::new());
    // Connections are assigned to event loops round-robin. Open more connections than there are loops, so that one of
    // them shares a loop with a pending fetch.
    for _ in 0..=std::thread::available_parallelism()
        .expect("the number of cores should be available")
        .get()
    {
        let channel = Channel::connect(&address, options.clone())
            .await
            .expect("the event loop should respond to ApiVersions");
        let response = channel
            .send(&BrokerHeartbeatRequest::default(), 1)
            .await
            .expect("the request should get a response");
        assert_eq!(
            response
                .decode()
                .expect("the response should decode")
                .error_code,
            ErrorCode::NotController.code()
        );
        waiting.push((
            channel
                .start_request(&fetch, 17, WAIT_TIMEOUT)
                .await
                .expect("the request should be sent"),
            channel,
        ));
    }
    drop(guard);
    cluster.wait_ready().await;
}
