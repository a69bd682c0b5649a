//! Damaged replicas: they are not elected, they do not stall other replicas, and they are repaired.

use super::health::await_problem;
use super::nodes::{Cluster, wait_until};
use crate::cluster::{connect_client, consume_values, produce};
use client::{Admin, NewTopic, Producer, ProducerOptions};
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{Seek, SeekFrom, Write};
use std::path::PathBuf;

const RECORDS: u32 = 6;
/// Makes a node read new batches from its files, where a test can corrupt them.
pub(super) const NO_TAIL_CACHE: (&str, &str) = ("thalweg.log.tail.cache.bytes", "0");

/// Creates a topic with one partition on `replicas`, and writes [`RECORDS`] batches of equal size to it.
pub(super) async fn create_filled_topic(cluster: &Cluster, name: &str, replicas: &[i32]) {
    let client = connect_client(cluster).await;
    let assignments = BTreeMap::from([(0, replicas.to_vec())]);
    let topic = NewTopic {
        name: name.to_owned(),
        assignments,
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    let producer = Producer::new(client, ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, name, 0..RECORDS).await;
}

fn segment(cluster: &Cluster, node: usize, topic: &str) -> PathBuf {
    cluster
        .log_dir(node)
        .join(format!("{topic}-0/00000000000000000000.log"))
}

/// Returns the contents of a node's first segment, or nothing while the replica has no directory.
fn segment_bytes(cluster: &Cluster, node: usize, topic: &str) -> Vec<u8> {
    std::fs::read(segment(cluster, node, topic)).unwrap_or_default()
}

/// Overwrites the records of one batch, without changing the file's length at any time.
fn corrupt_batch(cluster: &Cluster, node: usize, topic: &str, batch: u64) {
    let mut file = OpenOptions::new()
        .write(true)
        .open(segment(cluster, node, topic))
        .expect("the segment exists");
    let batch_bytes = file.metadata().expect("the segment has a length").len() / u64::from(RECORDS);
    file.seek(SeekFrom::Start(batch * batch_bytes + 62))
        .expect("the position is valid");
    file.write_all(b"rot").expect("the segment is writable");
}

pub(super) fn stray_dirs(cluster: &Cluster, node: usize) -> usize {
    let entries = std::fs::read_dir(cluster.log_dir(node))
        .expect("the log directory exists")
        .flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().ends_with("-stray"))
        .count()
}

/// Regression test: a damaged last leader was elected, and the intact replicas truncated their logs to match it. Node 2
/// stops last, so it is the last leader and, with `min.insync.replicas=1`, the only eligible leader replica.
#[tokio::test]
async fn damaged_last_leader_is_repaired_after_all_replicas_stop() {
    let topics = ["directory", "tail", "epochs"];
    for is_clean in [false, true] {
        let mut cluster = Cluster::start_with(&format!("damaged-leader-{is_clean}"), 3, 1, &[]);
        cluster.wait_ready().await;
        for topic in topics {
            create_filled_topic(&cluster, topic, &[2, 3]).await;
        }
        let intact = topics.map(|topic| segment_bytes(&cluster, 3, topic));
        cluster.stop(3).await;
        if is_clean {
            cluster.stop(2).await
        } else {
            cluster.kill(2).await
        }
        // Without this, recovery would restore the truncated tail from the write-ahead file.
        let _none_after_clean_shutdown =
            std::fs::remove_file(cluster.log_dir(2).join(partition_log::WRITE_AHEAD_FILE));
        cluster.remove_partition_dir(2, "directory-0");
        std::fs::write(segment(&cluster, 2, "tail"), &intact[1][..100])
            .expect("the segment is writable");
        std::fs::write(
            cluster.log_dir(2).join("epochs-0/leader-epoch-checkpoint"),
            [0; 20],
        )
        .expect("it is writable");
        std::fs::write(
            cluster.log_dir(3).join("recovery-point-offset-checkpoint"),
            [0; 20],
        )
        .expect("it is writable");
        cluster.start_node(2);
        cluster.start_node(3);
        let client = connect_client(&cluster).await;
        for (topic, intact) in topics.into_iter().zip(intact) {
            wait_until("the damaged replica is repaired", async || {
                segment_bytes(&cluster, 2, topic) == intact
            })
            .await;
            cluster.wait_in_sync(topic, 2).await;
            assert_eq!(
                consume_values(&client, topic, RECORDS as usize).await,
                (0..RECORDS).collect::<Vec<_>>()
            );
        }
        wait_until("the quarantined log is deleted", async || {
            stray_dirs(&cluster, 2) == 0
        })
        .await;
    }
}

/// Regression test: the checkpoints forgot the lost records, so the empty replica was eligible after the next restart.
#[tokio::test]
async fn loss_that_the_controller_has_not_heard_of_outlasts_a_restart() {
    let mut cluster = Cluster::start_with("unreported-loss", 2, 1, &[]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[2, 1]).await;
    cluster.stop(2).await;
    cluster.stop(1).await;

    cluster.remove_partition_dir(2, "t-0");

    // The kill precedes the first periodic checkpoint.
    for is_killed in [true, false] {
        cluster.start_node(2);
        if is_killed {
            cluster.kill(2).await;
        } else {
            cluster.stop(2).await;
        }

        // As the partition's high watermark, the offset would later cover records that are not committed.
        let checkpoint = cluster.read_text(2, "replication-offset-checkpoint");
        let has_entry = |entry: String| checkpoint.lines().any(|line| line == entry);
        assert!(has_entry(format!("#lost:t 0 {RECORDS}")), "{checkpoint}");
        assert!(!has_entry(format!("t 0 {RECORDS}")), "{checkpoint}");
    }
}

/// Regression test: the quarantined log was deleted, although its last records were on no other replica.
#[tokio::test]
async fn unreadable_log_of_the_only_in_sync_replica_is_kept() {
    let mut cluster = Cluster::start_with(
        "sole-copy",
        3,
        1,
        &[("thalweg.metrics.listen", "127.0.0.1:0")],
    );
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[2, 3]).await;
    cluster.stop(3).await;
    // A clean restart writes the checkpoints. They then cover only records that node 3 has too.
    cluster.stop(2).await;
    cluster.start_node(2);
    let producer = Producer::new(connect_client(&cluster).await, ProducerOptions::default()).await;
    produce(
        &producer.expect("the producer should be created"),
        "t",
        RECORDS..RECORDS + 1,
    )
    .await;
    cluster.kill(2).await;
    std::fs::write(cluster.log_dir(2).join("t-0/partition.metadata"), "rot")
        .expect("the file is writable");
    cluster.start_node(2);
    cluster.start_node(3);
    let is_reported = async || {
        cluster
            .scrape_all_metrics()
            .await
            .contains("\nthalweg_stray_replicas 1\n")
    };
    wait_until(
        "the quarantined log is kept as a stray replica",
        is_reported,
    )
    .await;
    cluster.wait_in_sync("t", 2).await;
}

/// Regression test, found by the simulator: the leader rejected the follower's last epoch forever.
#[tokio::test]
async fn follower_replaces_a_recovered_batch_with_a_corrupt_leader_epoch() {
    const EPOCH_POSITION: usize = 12;

    let mut cluster = Cluster::start_with("corrupt-epoch", 2, 1, &[]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[1, 2]).await;
    let intact = segment_bytes(&cluster, 1, "t");
    cluster.kill(2).await;

    let mut corrupt = intact.clone();
    let last_batch = intact.len() - intact.len() / RECORDS as usize;
    corrupt[last_batch + EPOCH_POSITION] = 0x20;
    std::fs::write(segment(&cluster, 2, "t"), corrupt).unwrap();
    let _exists_only_if_used =
        std::fs::remove_file(cluster.log_dir(2).join(partition_log::WRITE_AHEAD_FILE));
    cluster.start_node(2);

    let is_repaired = async || segment_bytes(&cluster, 2, "t") == intact;
    wait_until("the batch is replaced", is_repaired).await;
    cluster.wait_in_sync("t", 2).await;
}

/// Regression test: a new replica stopped for good at a batch that was corrupt on the leader.
#[tokio::test]
async fn leader_repairs_a_batch_that_a_follower_cannot_replicate() {
    let cluster = Cluster::start_with("corrupt-leader", 3, 1, &[NO_TAIL_CACHE]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[1, 2]).await;
    let intact = segment_bytes(&cluster, 1, "t");
    corrupt_batch(&cluster, 1, "t", 3);
    let admin = Admin::new(connect_client(&cluster).await);
    let errors = admin
        .reassign(&[("t".to_owned(), 0, Some(vec![1, 2, 3]))])
        .await;
    assert!(errors.expect("the controller should respond").is_empty());
    cluster.wait_in_sync("t", 3).await;
    assert!((1..=3).all(|node| segment_bytes(&cluster, node, "t") == intact));
}

/// The only replica of each topic is damaged, so it stays the leader and nothing can repair it.
#[tokio::test]
async fn health_reports_damage_that_cannot_be_repaired() {
    let mut cluster = Cluster::start_with(
        "unrepairable",
        3,
        1,
        &[("thalweg.metrics.listen", "127.0.0.1:0"), NO_TAIL_CACHE],
    );
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "unreadable", &[2]).await;
    cluster.stop(2).await;
    std::fs::write(
        cluster.log_dir(2).join("unreadable-0/partition.metadata"),
        "rot",
    )
    .expect("the file is writable");
    cluster.start_node(2);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "corrupt", &[1]).await;
    corrupt_batch(&cluster, 1, "corrupt", 3);
    let admin = Admin::new(connect_client(&cluster).await);
    let errors = admin
        .reassign(&[("corrupt".to_owned(), 0, Some(vec![1, 3]))])
        .await;
    assert!(errors.expect("the controller should respond").is_empty());

    await_problem(
        &admin,
        "unreadable-0",
        "has a damaged replica: broker 2 cannot open its log",
    )
    .await;
    let reason = "broker 1 has a corrupt batch in its log, broker 3 is blocked by a corrupt batch from leader 1";
    let detail = await_problem(&admin, "corrupt-0", reason).await.detail;
    assert!(detail.is_some_and(|detail| detail.starts_with("the log is corrupt at offset 3")));
    let metrics = cluster.scrape_all_metrics().await;
    for cause in ["unreadable_log", "corrupt_log", "corrupt_batch"] {
        assert!(
            metrics.contains(&format!("thalweg_stalled_replicas{{cause=\"{cause}\"}} 1")),
            "{cause}: {metrics}"
        );
    }
}

/// Neither replica of `holes` is intact, but every batch has an intact copy. One replica of `short` has lost the end of
/// a closed segment, which cannot be patched in place.
#[tokio::test]
async fn scrub_finds_and_repairs_damage_that_no_client_reads() {
    let mut cluster =
        Cluster::start_with("scrub", 3, 1, &[("thalweg.log.scrub.interval.ms", "200")]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "holes", &[2, 3]).await;
    let intact = segment_bytes(&cluster, 2, "holes");
    corrupt_batch(&cluster, 2, "holes", 1);
    corrupt_batch(&cluster, 3, "holes", 4);
    let is_repaired = async || {
        [2, 3]
            .iter()
            .all(|node| segment_bytes(&cluster, *node, "holes") == intact)
    };
    wait_until("the replicas have repaired each other", is_repaired).await;

    create_filled_topic(&cluster, "short", &[2, 3]).await;
    let intact = segment_bytes(&cluster, 2, "short");
    cluster.stop(2).await;
    // Split the segment in two, and let the node list both.
    let batch_bytes = intact.len() / RECORDS as usize;
    std::fs::write(segment(&cluster, 2, "short"), &intact[..3 * batch_bytes])
        .expect("the segment is writable");
    let second = cluster.log_dir(2).join("short-0/00000000000000000003.log");
    std::fs::write(second, &intact[3 * batch_bytes..]).expect("the directory is writable");
    cluster.start_node(2);
    cluster.wait_ready().await;
    cluster.stop(2).await;

    std::fs::write(segment(&cluster, 2, "short"), &intact[..2 * batch_bytes])
        .expect("the segment is writable");
    cluster.start_node(2);
    wait_until("the replica is rebuilt", async || {
        segment_bytes(&cluster, 2, "short") == intact
    })
    .await;
    wait_until("the quarantined log is deleted", async || {
        stray_dirs(&cluster, 2) == 0
    })
    .await;
    cluster.wait_in_sync("short", 2).await;
}

/// Regression test: the only copy of a partition was deleted at startup, because metadata from before the partition's
/// move to node 2 assigned it to node 3. Restarts had raised the leader epoch above that of the copy.
#[tokio::test]
async fn replica_that_outdated_metadata_assigns_elsewhere_is_not_deleted_at_startup() {
    let mut cluster = Cluster::start_with("outdated-assignment", 3, 1, &[]);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[3]).await;
    cluster.stop(3).await;
    cluster.stop(2).await;
    std::fs::rename(
        cluster.log_dir(3).join("t-0"),
        cluster.log_dir(2).join("t-0"),
    )
    .expect("the directory exists");
    for node in [3, 2] {
        cluster.start_node(node);
        cluster.wait_ready().await;
    }
    assert_eq!(stray_dirs(&cluster, 2), 1);
}
