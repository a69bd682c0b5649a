//! A broker whose disk is much slower than those of the others.

use super::health::await_problem;
use super::heartbeats::format_three_node_cluster;
use super::nodes::wait_until;
use crate::cluster::{produce, setup_topic_and_producer};
use client::Admin;
use parking_lot::{Condvar, Mutex};
use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskWrapper, OpenMode, RealDisk};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const SLOW_SYNC: Duration = Duration::from_millis(500);

/// The time that each sync of a disk takes.
#[derive(Debug, Default)]
struct SyncDelay {
    duration: Mutex<Duration>,
    changed: Condvar,
}

impl SyncDelay {
    fn set(&self, duration: Duration) {
        *self.duration.lock() = duration;
        self.changed.notify_all();
    }
}

/// A disk whose file syncs take only `delay`, so that the test does not depend on the speed of the real disk.
#[derive(Debug, Default)]
struct DelayedDisk {
    disk: RealDisk,
    delay: Arc<SyncDelay>,
}

#[derive(Debug)]
struct DelayedFile {
    file: Arc<dyn DiskFile>,
    delay: Arc<SyncDelay>,
}

impl DiskWrapper for DelayedDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.disk
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(DelayedFile {
            file: self.inner_disk().open(path, mode)?,
            delay: Arc::clone(&self.delay),
        }))
    }
}

impl DiskFileWrapper for DelayedFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.file.as_ref()
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut duration = self.delay.duration.lock();
        let timeout = *duration;
        if !timeout.is_zero() {
            self.delay.changed.wait_for(&mut duration, timeout);
        }
        Ok(())
    }
}

#[tokio::test]
async fn slow_controller_and_leader_is_named_and_replaced_and_returns_when_it_is_fast() {
    // The maximum lag is so long that only a demotion can remove the node from an ISR.
    let configs = [
        ("thalweg.disk.slow.threshold.ms", "100"),
        ("replica.lag.time.max.ms", "3600000"),
    ];
    let mut cluster = format_three_node_cluster("slow-disk", 3, &configs);
    let disks = [1, 2, 3].map(|node| {
        let disk = Arc::new(DelayedDisk::default());
        cluster.start_node_on_disk(node, Arc::clone(&disk) as Arc<dyn Disk>);
        disk
    });
    let (cluster, client, producer) = setup_topic_and_producer(cluster, 3).await;
    let admin = Admin::new(client);
    cluster.wait_in_sync("t", 3).await;

    let quorum = admin.describe_quorum().await;
    let slow = quorum.expect("DescribeQuorum should succeed").leader_id;
    let delay = &disks[slow as usize - 1].delay;
    delay.set(SLOW_SYNC);

    wait_until("the slow node has left all ISRs", async || {
        let topic = admin.describe_topic("t").await;
        topic.is_ok_and(|t| t.partitions.iter().all(|one| !one.isr.contains(&slow)))
    })
    .await;
    wait_until("another controller is active", async || {
        let quorum = admin.describe_quorum().await;
        quorum.is_ok_and(|quorum| ![slow, -1].contains(&quorum.leader_id))
    })
    .await;
    produce(&producer, "t", 0..3).await;

    let broker = format!("broker {slow}");
    await_problem(&admin, &broker, "take much longer than on other brokers").await;
    await_problem(&admin, "t-0", &format!("{broker} has a slow disk")).await;

    delay.set(Duration::ZERO);
    cluster.wait_in_sync("t", 3).await;
}
