//! The records that a mirror removes or keeps: previews, records that are set aside, and a standby's own retention.

use super::{Configs, Site, mirrored_pair};
use crate::cluster::full_disks::FillableDisk;
use crate::cluster::health::await_problem;
use crate::cluster::nodes::{Cluster, wait_until};
use crate::cluster::produce;
use crate::cluster::transactions::transactional_producer;
use client::{Isolation, MirrorChange};
use partition_log::Disk;
use protocol::mirror::CutoverKind;
use record::Batches;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns the offsets of the batches in a node's stray directories, in order.
pub(super) fn set_aside_offsets(cluster: &Cluster, node: usize) -> Vec<i64> {
    let mut offsets = Vec::new();

    for dir in entries_ending_with(cluster.log_dir(node), "-stray") {
        for segment in entries_ending_with(&dir, ".log") {
            let bytes = std::fs::read(segment).expect("the segment should be readable");
            for batch in Batches::new(&bytes) {
                let batch = batch.expect("the batch should be complete");
                batch.verify_crc().expect("the batch should be intact");
                offsets.extend(batch.header.base_offset.0..batch.header.next_offset().0);
            }
        }
    }

    offsets.sort_unstable();
    offsets
}

fn entries_ending_with(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the directory should exist");
    let paths = entries.map(|entry| entry.expect("the directory should be readable").path());

    paths
        .filter(|path| path.to_string_lossy().ends_with(suffix))
        .collect()
}

/// Previews a failback of the only partition. Returns its log start offset, the first offset that would be kept, the
/// first later one that would be removed, and its log end offset.
pub(super) async fn preview_failback(
    site: &Site,
    source: &Site,
    settings: Configs<'_>,
) -> [i64; 4] {
    let settings = source.settings_of_its_mirror(settings);
    let preview = site.admin.preview_mirror("preview", &settings).await;
    let preview = preview.expect("the mirror should be previewed");
    let [only] = &preview.partitions[..] else {
        panic!("expected one partition in {preview:?}");
    };

    assert_eq!(only.reason, "");
    [
        only.log_start_offset,
        only.first_kept_offset,
        only.truncation_offset,
        only.log_end_offset,
    ]
}

#[tokio::test]
async fn rollback_on_a_full_disk_waits_until_the_operator_gives_the_records_up() {
    let (source, mut destination) = mirrored_pair("mirror-full-disk", 1).await;
    let disk = Arc::new(FillableDisk::default());
    destination.cluster.stop(1).await;
    destination
        .cluster
        .start_node_on_disk(1, Arc::clone(&disk) as Arc<dyn Disk>);

    let producer = transactional_producer(&source.client).await;
    producer.begin_transaction().unwrap();
    produce(&producer, "t", 10..11).await;
    producer.commit().await.unwrap();
    destination.wait_for_offset("t", 12).await;

    disk.is_full.store(true, Ordering::Relaxed);
    await_problem(&destination.admin, "broker 1", "below the disk reserve").await;
    destination
        .change(MirrorChange::Cutover(CutoverKind::DiscardAll))
        .await;
    destination
        .wait_for_partition("t", |one| {
            one.reason.starts_with("cannot set offsets 11 to 11 aside")
                && one.mirrored_end_offset == 12
        })
        .await;

    destination.set("set.aside.enable", "false").await;
    destination
        .wait_for(|progress| progress.state == "failed-over" && progress.lag().records == 1)
        .await;
    assert!(set_aside_offsets(&destination.cluster, 1).is_empty());
}

#[tokio::test]
async fn standby_retention_keeps_the_records_that_the_source_deletes() {
    let (source, standby) = mirrored_pair("mirror-standby-retention", 1).await;
    source.create_with("follows", 0..10).await;
    standby.pause().await;
    standby.set("standby.retention.ms", "-1").await;
    standby.set("standby.retention.exclude", "follows").await;
    standby.change(MirrorChange::Resume).await;
    standby.wait_for_offset("follows", 10).await;

    let offsets = async |topic| {
        let range = standby
            .client
            .offset_range(topic, 0, Isolation::ReadUncommitted);
        range.await.unwrap()
    };
    source.admin.delete_records("t", 0, 4).await.unwrap();
    source.admin.delete_records("follows", 0, 4).await.unwrap();
    wait_until("the other topic follows", async || {
        offsets("follows").await == (4, 10)
    })
    .await;
    assert_eq!(offsets("t").await, (0, 10));

    // The log cannot have a gap, and must not restart after one by itself.
    standby.pause().await;
    source.produce("t", 10..30).await;
    source.admin.delete_records("t", 0, 25).await.unwrap();
    standby.change(MirrorChange::Resume).await;
    standby
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("would remove offsets 0 to 9")
        })
        .await;
    standby.assert_values("t", 0..10).await;

    standby.set("standby.retention.exclude", ".*").await;
    standby.wait_for_offset("t", 30).await;
}

#[tokio::test]
async fn failover_applies_a_standby_retention_that_was_set_without_the_source() {
    let (mut source, standby) = mirrored_pair("mirror-late-retention", 1).await;
    let limit = [("retention.ms".to_owned(), Some("8000000000000".to_owned()))];
    let topic = client::ConfigResource::Topic("t".to_owned());
    source
        .admin
        .alter_configs(&topic, &limit.into())
        .await
        .unwrap();
    wait_until("the limit is copied", async || {
        standby.topic_config("retention.ms").await == "8000000000000"
    })
    .await;
    source.cluster.stop(1).await;

    standby.set("standby.retention.ms", "9000000000000").await;
    standby.cut_over(CutoverKind::KeepAll).await;

    assert_eq!(standby.topic_config("retention.ms").await, "9000000000000");
}

#[tokio::test]
async fn failback_keeps_the_retained_records_of_an_idle_partition() {
    let (source, standby) = mirrored_pair("mirror-idle-retention", 1).await;
    standby.cut_over(CutoverKind::KeepAll).await;
    standby.delete_mirror().await;
    source.admin.delete_records("t", 0, 10).await.unwrap();

    let settings = [
        ("failback", "discard-cutover"),
        ("standby.retention.ms", "-1"),
    ];
    assert_eq!(
        preview_failback(&standby, &source, &settings).await,
        [0, 0, 10, 10]
    );

    standby.mirror_from(&source, &settings).await;
    standby
        .wait_for_partition("t", |one| {
            one.last_incident.starts_with("kept offsets 0 to 9")
        })
        .await;

    source.produce("t", 10..12).await;
    standby.assert_values("t", 0..12).await;
}

#[tokio::test]
async fn broker_that_was_down_sets_aside_the_topics_of_a_deleted_mirror() {
    let (_source, mut destination) = mirrored_pair("mirror-deleted-offline", 3).await;
    destination.cluster.wait_in_sync("t", 3).await;
    destination.cluster.stop(3).await;

    let delete = MirrorChange::Delete {
        delete_topics: true,
    };
    destination.change(delete).await;
    destination.cluster.start_node(3);

    for node in 1..=3 {
        wait_until("the replica is set aside", async || {
            set_aside_offsets(&destination.cluster, node) == Vec::from_iter(0..10)
        })
        .await;
    }
}
