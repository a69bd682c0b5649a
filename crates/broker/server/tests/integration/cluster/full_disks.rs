//! Replicas on a nearly full disk, and replicas that were moved away while their node was down.

use super::damage::{create_filled_topic, stray_dirs};
use super::health::await_problem;
use super::nodes::{Cluster, wait_until};
use crate::cluster::{connect_client, produce, setup_topic_and_producer};
use client::{Admin, NewTopic};
use partition_log::{Disk, DiskSpace, DiskWrapper, RealDisk};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A disk that reports less free space than the default reserve while `is_full` is set.
#[derive(Debug, Default)]
pub(super) struct FillableDisk {
    disk: RealDisk,
    pub(super) is_full: AtomicBool,
}

impl DiskWrapper for FillableDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.disk
    }

    fn disk_space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let is_full = self.is_full.load(Ordering::Relaxed);
        Ok(DiskSpace {
            total_bytes: 1 << 40,
            usable_bytes: if is_full { 200 << 20 } else { 1 << 40 },
            inodes: None,
        })
    }
}

#[tokio::test]
async fn leader_on_a_full_disk_hands_over_leaves_the_isr_still_deletes_records_and_resumes() {
    // With this lag limit, `acks=all` succeeds only if the paused follower is removed from the ISR without it.
    let mut cluster = Cluster::start_with(
        "full-follower",
        3,
        1,
        &[("replica.lag.time.max.ms", "3600000")],
    );
    let disk = Arc::new(FillableDisk::default());
    cluster.wait_ready().await;
    cluster.stop(3).await;
    cluster.start_node_on_disk(3, Arc::clone(&disk) as Arc<dyn Disk>);
    let (cluster, client, producer) = setup_topic_and_producer(cluster, 1).await;
    let admin = Admin::new(client);
    let assignments = BTreeMap::from([(0, vec![3, 1, 2])]);
    let topic = NewTopic {
        name: "u".to_owned(),
        assignments,
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    produce(&producer, "u", 0..5).await;
    let bytes = cluster.log_bytes(3, "u-0");
    disk.is_full.store(true, Ordering::Relaxed);
    wait_until("node 3 has handed over its leadership", async || {
        let topic = admin.describe_topic("u").await;
        topic.is_ok_and(|u| u.partitions[0].leader == 1)
    })
    .await;
    produce(&producer, "u", 5..10).await;
    cluster.wait_in_sync("u", 2).await;
    cluster.wait_in_sync("t", 3).await;
    assert_eq!(cluster.log_bytes(3, "u-0"), bytes);
    await_problem(
        &admin,
        "u-0",
        "broker 3 has paused replication because its disk is full",
    )
    .await;
    await_problem(
        &admin,
        "broker 3",
        "its free space is below the disk reserve",
    )
    .await;
    assert_eq!(
        admin
            .delete_records("u", 0, 3)
            .await
            .expect("the records should be deleted"),
        3
    );
    let has_deleted = async || {
        cluster
            .read_text(3, "log-start-offset-checkpoint")
            .contains("u 0 3")
    };
    wait_until("the paused follower has deleted the records", has_deleted).await;
    disk.is_full.store(false, Ordering::Relaxed);
    cluster.wait_in_sync("u", 3).await;
    assert_eq!(cluster.log_bytes(3, "u-0"), cluster.log_bytes(1, "u-0"));
}

#[tokio::test]
async fn replica_that_was_moved_away_while_its_node_was_down_is_deleted() {
    let mut cluster = Cluster::start_with("moved-away", 3, 1, &[]);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);
    let assignments = BTreeMap::from([(0, vec![1, 3])]);
    let topic = NewTopic {
        name: "u".to_owned(),
        assignments,
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    wait_until("node 3 has the replica", async || {
        cluster.log_dir_contains_file(3, "u-0/partition.metadata")
    })
    .await;
    cluster.stop(3).await;
    let errors = admin
        .reassign(&[("u".to_owned(), 0, Some(vec![1, 2]))])
        .await;
    assert!(errors.expect("the controller should respond").is_empty());
    let has_moved = async || {
        admin
            .describe_topic("u")
            .await
            .is_ok_and(|u| u.partitions[0].replicas == [1, 2])
    };
    wait_until("the replica has moved", has_moved).await;
    cluster.start_node(3);
    wait_until("the replica is deleted", async || {
        !cluster.has_entry_with_prefix(3, "u-0")
    })
    .await;
}

/// The replica cannot be rebuilt on the full disk, so it is still damaged when it is reassigned. After a crash, the
/// checkpoints do not show which records it had.
#[tokio::test]
async fn reassigned_damaged_replica_is_deleted_unless_it_may_have_unique_records() {
    for has_crashed in [false, true] {
        let mut cluster = Cluster::start_with(&format!("damaged-moved-{has_crashed}"), 3, 1, &[]);
        cluster.wait_ready().await;
        create_filled_topic(&cluster, "t", &[3, 1]).await;

        if has_crashed {
            cluster.kill(3).await;
        } else {
            cluster.stop(3).await;
        }
        cluster.wait_in_sync("t", 1).await;
        std::fs::write(cluster.log_dir(3).join("t-0/partition.metadata"), "rot").unwrap();

        let disk = FillableDisk {
            is_full: AtomicBool::new(true),
            ..FillableDisk::default()
        };
        cluster.start_node_on_disk(3, Arc::new(disk));
        let admin = Admin::new(connect_client(&cluster).await);
        await_problem(&admin, "t-0", "broker 3 cannot open its log").await;
        assert_eq!(stray_dirs(&cluster, 3), 0);

        let moves = [("t".to_owned(), 0, Some(vec![1, 2]))];
        assert!(admin.reassign(&moves).await.unwrap().is_empty());

        if has_crashed {
            let is_kept = async || stray_dirs(&cluster, 3) == 1;
            wait_until("the log is a stray replica", is_kept).await;
        } else {
            let is_deleted = async || !cluster.has_entry_with_prefix(3, "t-0");
            wait_until("the log is deleted", is_deleted).await;
        }
    }
}
