//! Replicas that start on an empty disk, and how they catch up.

use super::nodes::Cluster;
use crate::cluster::{WAIT_TIMEOUT, consume_values, produce, setup_topic_and_producer};
use client::{Admin, Producer, ProducerOptions, ProducerRecord};
use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskWrapper, OpenMode, RealDisk};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Kills a node, restarts it with an empty disk and waits until it is in sync again.
async fn restart_with_empty_disk(cluster: &mut Cluster, node: i32) {
    cluster.kill(node).await;
    cluster.replace_disk(node);
    cluster.start_node(node);
    cluster.wait_ready().await;
    cluster.wait_in_sync("t", 3).await;
}

/// Regression test: after a node's disk was replaced, its replicas waited forever for the old disk to come back.
#[tokio::test]
async fn node_with_replaced_disk_can_become_leader_after_catching_up() {
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start_with("new-disk", 3, 1, &[]), 1).await;
    produce(&producer, "t", 0..10).await;
    restart_with_empty_disk(&mut cluster, 3).await;
    restart_with_empty_disk(&mut cluster, 2).await;
    let errors = Admin::new(client.clone())
        .reassign(&[("t".to_owned(), 0, Some(vec![3, 2]))])
        .await;
    assert!(
        errors.expect("the controller should respond").is_empty(),
        "the reassignment to the new disks should succeed"
    );
    cluster.wait_in_sync("t", 2).await;
    assert_eq!(
        consume_values(&client, "t", 10).await,
        (0..10).collect::<Vec<_>>()
    );
}

/// Regression test, found by the simulator: deleted records in a new replica's first batch reappeared after a power
/// loss.
#[tokio::test]
async fn new_replica_persists_log_start_offset_before_joining_isr() {
    let (mut cluster, client, _) =
        setup_topic_and_producer(Cluster::start_with("new-start", 3, 1, &[]), 1).await;
    let in_one_batch = ProducerOptions {
        linger: WAIT_TIMEOUT,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(client.clone(), in_one_batch)
        .await
        .expect("the producer should be created");
    for _ in 0..10 {
        drop(
            producer
                .send("t", &ProducerRecord::default())
                .await
                .expect("the record should be buffered"),
        );
    }
    producer
        .flush()
        .await
        .expect("all records should be acknowledged");
    assert_eq!(
        Admin::new(client)
            .delete_records("t", 0, 7)
            .await
            .expect("the records should be deleted"),
        7
    );
    restart_with_empty_disk(&mut cluster, 3).await;
    assert_eq!(
        cluster.read_text(3, "log-start-offset-checkpoint"),
        "0\n1\nt 0 7\n"
    );
}

/// A disk that is slow to flush appended data from the page cache. It tracks the largest number of unflushed bytes that
/// any segment has had.
#[derive(Debug, Default)]
struct SlowWriteBackDisk {
    disk: RealDisk,
    max_unsynced_bytes: Arc<AtomicU64>,
}

#[derive(Debug)]
struct SlowFile {
    file: Arc<dyn DiskFile>,
    max_unsynced_bytes: Arc<AtomicU64>,
}

impl DiskWrapper for SlowWriteBackDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.disk
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(SlowFile {
            file: self.disk.open(path, mode)?,
            max_unsynced_bytes: Arc::clone(&self.max_unsynced_bytes),
        }))
    }
}

impl DiskFileWrapper for SlowFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.file.as_ref()
    }

    /// Simulates a slow flush by syncing the file once for each page in the range.
    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        (0..len / 4_096).try_for_each(|_| self.file.sync_data())?;
        self.max_unsynced_bytes
            .fetch_max(self.file.len()? - position, Ordering::Relaxed);
        Ok(())
    }
}

/// Regression test: a follower that was catching up appended at network speed, so each of its syncs wrote tens of
/// megabytes and delayed every other sync on the disk.
#[tokio::test]
async fn catching_up_follower_bounds_its_unsynced_bytes() {
    let (mut cluster, _, producer) =
        setup_topic_and_producer(Cluster::start_with("ahead", 3, 1, &[]), 1).await;
    let value = vec![7; 500 << 10];
    for _ in 0..48 {
        let delivery = producer
            .send(
                "t",
                &ProducerRecord {
                    value: Some(&value),
                    ..ProducerRecord::default()
                },
            )
            .await;
        delivery
            .expect("the record should be buffered")
            .wait()
            .await
            .expect("the record should be acknowledged");
    }
    cluster.kill(3).await;
    cluster.replace_disk(3);
    let disk = Arc::new(SlowWriteBackDisk::default());
    cluster.start_node_on_disk(3, Arc::clone(&disk) as Arc<dyn Disk>);
    cluster.wait_ready().await;
    cluster.wait_in_sync("t", 3).await;
    let max_unsynced = disk.max_unsynced_bytes.load(Ordering::Relaxed);
    assert!(
        (1..=13 << 20).contains(&max_unsynced),
        "{max_unsynced} bytes"
    );
}
