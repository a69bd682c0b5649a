//! Promotion, failover and failback.

use super::removal::{preview_failback, set_aside_offsets};
use super::{FIRST_SEGMENT, Site, mirrored_pair};
use crate::cluster::damage::{NO_TAIL_CACHE, stray_dirs};
use crate::cluster::followers::produce_sequence;
use crate::cluster::metadata_loss::recover_metadata;
use crate::cluster::nodes::{Cluster, SINGLE_NODE_CONFIGS, wait_until};
use crate::cluster::tiered_storage::{
    LATEST_TIERED_TIMESTAMP, create_tiered_topic, offset_for_timestamp, produce_range,
    tiered_storage_configs,
};
use crate::cluster::transactions::{transactional_producer, write_in_transaction};
use crate::cluster::{produce, read_partition_values};
use client::{Isolation, MirrorChange, NewTopic, ProducerRecord};
use protocol::mirror::CutoverKind;
use std::collections::BTreeMap;
use std::path::Path;
use test_util::TempDir;
use types::ErrorCode;

const THROTTLE: &str = "mirror.replication.throttled.rate";

#[tokio::test]
async fn producer_continues_its_sequence_after_a_promotion() {
    let (source, destination) = mirrored_pair("mirror-sequence", 1).await;
    let at_source = produce_sequence(&source.client, 1, 0).await;
    assert_eq!(at_source, Some(ErrorCode::None));

    // The producer gives this batch up, so the destination must not wait for it.
    let too_early = produce_sequence(&destination.client, 1, 1).await;
    assert_eq!(too_early, Some(ErrorCode::PolicyViolation));

    destination.cut_over(CutoverKind::Promotion).await;
    destination.produce("t", 10..11).await;

    let continued = produce_sequence(&destination.client, 1, 2).await;
    assert_eq!(continued, Some(ErrorCode::None));
}

#[tokio::test]
async fn promotion_waits_for_open_transactions_and_then_uses_other_producer_ids() {
    let (source, mut destination) = mirrored_pair("mirror-promote", 1).await;
    let producer = transactional_producer(&source.client).await;
    producer.begin_transaction().unwrap();
    produce(&producer, "t", 10..12).await;
    destination
        .change(MirrorChange::Cutover(CutoverKind::Promotion))
        .await;
    destination
        .wait_for(|progress| progress.waiting_for == ["t-0 has an open transaction at the source"])
        .await;
    producer.commit().await.unwrap();
    destination
        .wait_for(|progress| progress.state == "promoted")
        .await;
    assert_eq!(
        destination.cluster.read_bytes(1, FIRST_SEGMENT),
        source.cluster.read_bytes(1, FIRST_SEGMENT)
    );

    assert_eq!(
        destination.admin.describe_producers("t", 0).await.unwrap(),
        []
    );
    destination.produce("t", 12..20).await;
    destination.cluster.kill(1).await;
    destination.cluster.start_node(1);
    destination.assert_values("t", 0..20).await;

    // A producer of the source that reaches this cluster must not share its ID with another producer.
    let producers = destination.admin.describe_producers("t", 0).await.unwrap();
    assert_eq!(producers.len(), 1);
    assert!(producers[0].producer_id >= types::ProducerId::RESTORE_GAP);

    destination
        .wait_for(|progress| progress.state == "promoted" && progress.partitions().count() == 1)
        .await;
}

/// Fails over after transactions 0 and 1 were mirrored to all three partitions, transaction 2 to only two of them, and
/// transaction 3 has started. Returns the committed values of each partition, and the offset of their group.
async fn fail_over_during_transactions(name: &str, kind: CutoverKind) -> (Vec<Vec<u32>>, i64) {
    let (mut source, mut destination) = (
        Site::source(name, 1, &[NO_TAIL_CACHE]).await,
        Site::destination(name, 3, &[]).await,
    );
    source
        .admin
        .create_topic(
            &NewTopic {
                name: "t".to_owned(),
                partitions: Some(3),
                ..NewTopic::default()
            },
            false,
        )
        .await
        .expect("the topic should be created");
    let producer = transactional_producer(&source.client).await;
    write_in_transaction(&producer, 0, true).await;
    write_in_transaction(&producer, 1, true).await;
    source.wait_for_commit("movers", 2).await;
    destination.mirror_from(&source, &[]).await;
    destination
        .wait_for(|progress| {
            progress.has_exact_group_offsets
                && progress
                    .partitions()
                    .map(|(_, one)| one.rollback_offset)
                    .eq([4; 3])
        })
        .await;

    destination.wait_for_commit("movers", 2).await;
    destination.pause().await;
    let (last_segment, size) = (
        FIRST_SEGMENT.replace("t-0", "t-2"),
        source.cluster.log_bytes(1, "t-2"),
    );
    write_in_transaction(&producer, 2, true).await;
    producer
        .begin_transaction()
        .expect("no transaction should be open");
    produce(&producer, "t", 3..4).await;
    source
        .cluster
        .corrupt_byte(1, &last_segment, size as usize + 65);
    destination.change(MirrorChange::Resume).await;
    destination
        .wait_for(|progress| {
            progress
                .partitions()
                .map(|(_, one)| one.mirrored_end_offset)
                .eq([7, 6, 4])
        })
        .await;
    assert_eq!(
        destination.committed("movers").await.map(|one| one.offset),
        Some(2),
        "offsets follow the recovery point"
    );

    // The coordinator fails too, and its node returns only after the failover.
    let coordinator = destination
        .admin
        .describe_topic(metadata::MIRROR_STATE_TOPIC)
        .await
        .expect("the topic should exist")
        .partitions[0]
        .leader;
    source.cluster.kill(1).await;
    destination.cluster.kill(coordinator).await;
    let report = destination.cut_over(kind).await;
    assert!(
        report
            .partitions()
            .map(|(_, one)| one.source_end_offset)
            .eq([7, 6, 6]),
        "{report:?}"
    );
    let (producer, mut values) = (destination.producer().await, Vec::new());
    for partition in 0..3 {
        let record = ProducerRecord {
            partition: Some(partition),
            value: Some(b"100"),
            ..ProducerRecord::default()
        };
        producer
            .send("t", &record)
            .await
            .expect("the record should be buffered")
            .wait()
            .await
            .expect("the record should be acknowledged");
        values.push(
            read_partition_values(
                &destination.client,
                Isolation::ReadCommitted,
                "t",
                partition,
                1,
            )
            .await,
        );
    }
    destination.cluster.start_node(coordinator);
    destination.cluster.wait_in_sync("t", 3).await;
    assert!(
        (2..=3).all(|node| destination.cluster.read_bytes(node, FIRST_SEGMENT)
            == destination.cluster.read_bytes(1, FIRST_SEGMENT))
    );
    (
        values,
        destination
            .committed("movers")
            .await
            .expect("the group should have an offset")
            .offset,
    )
}

#[tokio::test]
async fn failover_rolls_back_a_partly_mirrored_transaction_and_its_offsets() {
    assert_eq!(
        fail_over_during_transactions("mirror-atomic", CutoverKind::RecoveryPoint).await,
        (vec![vec![0, 1, 100]; 3], 2)
    );
}

#[tokio::test]
async fn failover_that_keeps_all_records_exposes_the_partial_transaction() {
    let expected = vec![vec![0, 1, 2, 100], vec![0, 1, 2, 100], vec![0, 1, 100]];
    assert_eq!(
        fail_over_during_transactions("mirror-keep-all", CutoverKind::KeepAll).await,
        (expected, 3)
    );
}

#[tokio::test]
async fn failover_without_a_recovery_point_waits_for_a_decision() {
    let (source, destination) = (
        Site::source("mirror-no-point", 1, &[]).await,
        Site::destination("mirror-no-point", 1, &[]).await,
    );
    source.create_with("t", 0..1).await;
    let producer = transactional_producer(&source.client).await;
    producer.begin_transaction().unwrap();
    produce(&producer, "t", 1..2).await;
    producer.commit().await.unwrap();
    wait_until("the marker is written", async || {
        source
            .client
            .offset_range("t", 0, Isolation::ReadCommitted)
            .await
            .unwrap()
            .1
            == 3
    })
    .await;
    // With the throttle, the first of these records delays the second for minutes.
    let (plain, large) = (source.producer().await, vec![b'0'; 900_000]);
    for _ in 0..2 {
        plain
            .send(
                "t",
                &ProducerRecord {
                    value: Some(&large),
                    ..ProducerRecord::default()
                },
            )
            .await
            .unwrap()
            .wait()
            .await
            .unwrap();
    }
    destination
        .mirror_from(&source, &[(THROTTLE, "2000")])
        .await;
    destination
        .wait_for_partition("t", |one| one.mirrored_end_offset == 4)
        .await;

    destination
        .change(MirrorChange::Cutover(CutoverKind::RecoveryPoint))
        .await;
    destination
        .wait_for(|progress| {
            progress
                .waiting_for
                .iter()
                .any(|reason| reason.contains("no recovery point"))
        })
        .await;
    assert_eq!(
        destination
            .cut_over(CutoverKind::DiscardAll)
            .await
            .lag()
            .records,
        3
    );
    assert_eq!(set_aside_offsets(&destination.cluster, 1), [2, 3]);

    destination.produce("t", 100..101).await;
    assert_eq!(
        read_partition_values(&destination.client, Isolation::ReadCommitted, "t", 0, 2).await,
        [0, 100]
    );
}

#[tokio::test]
async fn default_failover_waits_for_a_decision_in_a_chain_of_mirrors() {
    let (source, middle) = mirrored_pair("mirror-chain", 1).await;
    let producer = transactional_producer(&source.client).await;
    producer.begin_transaction().unwrap();
    produce(&producer, "t", 10..11).await;
    producer.commit().await.unwrap();
    middle.wait_for_offset("t", 12).await;

    let configs = [&SINGLE_NODE_CONFIGS[..], &[super::NO_ROLLING]].concat();
    let last = Site::connect(Cluster::start_third("mirror-chain-last", &configs)).await;
    last.mirror_from(&middle, &[]).await;
    last.wait_for_offset("t", 12).await;
    last.wait_for(|progress| progress.recovery_point_time >= 0)
        .await;

    last.change(MirrorChange::Cutover(CutoverKind::RecentRecoveryPoint))
        .await;
    last.wait_for(|progress| {
        progress
            .waiting_for
            .concat()
            .contains("the source is itself a mirror")
    })
    .await;

    last.cut_over(CutoverKind::KeepAll).await;
}

#[tokio::test]
async fn failback_copies_only_the_difference() {
    let (mut first, second) = mirrored_pair("mirror-failback", 1).await;
    second.cut_over(CutoverKind::RecoveryPoint).await;
    first.produce("t", 10..12).await;
    first.cluster.kill(1).await;
    first.cluster.start_node(1);
    first.produce("t", 12..30).await;
    first.commit("g", 30).await;
    first.commit("only-here", 30).await;
    second.produce("t", 100..105).await;
    second.commit("g", 12).await;

    second.delete_mirror().await;
    second.mirror_from(&first, &[("failback", "true")]).await;
    second.wait_for_problem("--discard-cutover").await;
    first.mirror_from(&second, &[]).await;
    first.wait_for_problem("--failback").await;
    first.delete_mirror().await;
    assert_eq!(
        preview_failback(&first, &second, &[("failback", "true")]).await,
        [0, 0, 10, 30]
    );

    first.mirror_from(&second, &[("failback", "true")]).await;
    first.wait_for_offset("t", 15).await;
    first
        .wait_for_partition("t", |one| {
            one.last_incident.starts_with("removed offsets 10 to 29")
                && one.last_incident.ends_with("-stray")
        })
        .await;
    assert_eq!(set_aside_offsets(&first.cluster, 1), Vec::from_iter(10..30));

    // The failback may have removed the output of a group that the standby does not know.
    let promotion = MirrorChange::Cutover(CutoverKind::Promotion);
    first.change(promotion).await;
    first
        .wait_for(|one| matches!(&one.waiting_for[..], [only] if only.starts_with("group only-here has offsets only")))
        .await;
    first.set("differences.accepted", "groups:only-here").await;

    let report = first.wait_for(|one| one.state == "promoted").await;
    assert_eq!(first.committed("g").await.unwrap().offset, 12);

    assert_eq!(first.committed("only-here").await.unwrap().offset, 10);
    assert_eq!(report.notes.len(), 1, "{report:?}");
    assert!(report.notes[0].starts_with("group only-here keeps offsets"));

    // The second cluster becomes the standby again.
    first.produce("t", 200..203).await;
    second.delete_mirror().await;
    second.mirror_from(&first, &[("failback", "true")]).await;
    second.wait_for_offset("t", 18).await;
    second
        .assert_values("t", (0..10).chain(100..105).chain(200..203))
        .await;
    assert_eq!(
        first.cluster.read_bytes(1, FIRST_SEGMENT),
        second.cluster.read_bytes(1, FIRST_SEGMENT)
    );
}

#[tokio::test]
async fn failback_replaces_a_log_that_has_deleted_all_common_records() {
    let (mut first, second) = mirrored_pair("mirror-failback-deleted", 1).await;
    second.cut_over(CutoverKind::RecoveryPoint).await;
    first.produce("t", 10..20).await;
    first.cluster.kill(1).await;
    first.cluster.start_node(1);
    // With this much data, the deletion removes the segment, and with it the common leader epoch.
    let (producer, value) = (first.producer().await, vec![b'0'; 256 << 10]);
    for _ in 20..30 {
        let record = ProducerRecord {
            value: Some(&value),
            ..ProducerRecord::default()
        };
        producer
            .send("t", &record)
            .await
            .unwrap()
            .wait()
            .await
            .unwrap();
    }
    first.admin.delete_records("t", 0, 30).await.unwrap();
    wait_until("the segment is deleted", async || {
        !first.cluster.log_dir(1).join(FIRST_SEGMENT).exists()
    })
    .await;
    second.produce("t", 100..105).await;

    first.mirror_from(&second, &[("failback", "true")]).await;
    first.wait_for_offset("t", 15).await;
    first.assert_values("t", (0..10).chain(100..105)).await;
}

#[tokio::test]
async fn followers_discard_a_drill_below_the_log_start_of_the_source() {
    let (source, standby) = mirrored_pair("mirror-drill-deleted", 3).await;
    standby.cut_over(CutoverKind::RecoveryPoint).await;
    for value in 100..110 {
        standby.produce("t", value..value + 1).await;
    }
    source.produce("t", 10..15).await;
    source.admin.delete_records("t", 0, 15).await.unwrap();

    standby.delete_mirror().await;
    let previewed = preview_failback(&standby, &source, &[("failback", "discard-cutover")]).await;
    assert_eq!(previewed, [0, 0, 0, 20]);

    standby
        .mirror_from(&source, &[("failback", "discard-cutover")])
        .await;
    standby.wait_for_offset("t", 15).await;
    let set_aside = (1..=3).flat_map(|node| set_aside_offsets(&standby.cluster, node));
    assert_eq!(Vec::from_iter(set_aside), Vec::from_iter(0..20));

    source.produce("t", 15..30).await;
    standby.wait_for_offset("t", 30).await;
    standby.assert_values("t", 15..30).await;
}

#[tokio::test]
async fn tiered_topic_is_mirrored_into_tiered_storage() {
    let stores = ["mirror-store-1", "mirror-store-2"]
        .map(|name| TempDir::new_in(Path::new(env!("CARGO_TARGET_TMPDIR")), name));
    let source = Site::source("mirror-tiered", 1, &tiered_storage_configs(&stores[0])).await;
    let mut destination =
        Site::destination("mirror-tiered", 1, &tiered_storage_configs(&stores[1])).await;
    create_tiered_topic(&source.client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&source.client, 0..3_000).await;
    source.admin.delete_records("t", 0, 7).await.unwrap();
    let is_offloaded = |site: &Site| site.cluster.log_bytes(1, "t-0") < 1_500_000;
    wait_until("the source has offloaded", async || is_offloaded(&source)).await;

    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 3_000).await;
    wait_until("the destination has offloaded", async || {
        is_offloaded(&destination)
    })
    .await;
    destination.cluster.kill(1).await;
    destination.cluster.start_node(1);
    produce_range(&source.client, 3_000..3_100).await;
    destination.cut_over(CutoverKind::Promotion).await;
    produce_range(&destination.client, 3_100..5_000).await;
    wait_until("the new records are offloaded", async || {
        is_offloaded(&destination)
    })
    .await;
    destination.assert_values("t", 7..5_000).await;
}

#[tokio::test]
async fn failback_does_not_empty_a_log_that_has_remote_segments() {
    let store = TempDir::new_in(
        Path::new(env!("CARGO_TARGET_TMPDIR")),
        "mirror-emptied-store",
    );
    let first = Site::source("mirror-emptied", 1, &tiered_storage_configs(&store)).await;
    let second = Site::destination("mirror-emptied", 1, &[]).await;
    let keeps_local = [("local.retention.bytes", "-2")];
    create_tiered_topic(&first.client, BTreeMap::from([(0, vec![1])]), &keeps_local).await;

    second.mirror_from(&first, &[]).await;
    second.wait_for_offset("t", 0).await;
    second.cut_over(CutoverKind::Promotion).await;

    produce_range(&first.client, 0..1_200).await;
    wait_until("a segment is uploaded", async || {
        offset_for_timestamp(&first.client, LATEST_TIERED_TIMESTAMP).await >= 0
    })
    .await;

    first.mirror_from(&second, &[("failback", "true")]).await;
    first
        .wait_for_partition("t", |one| {
            one.reason.contains("a mirror cannot remove them")
        })
        .await;
    first.assert_values("t", 0..1_200).await;
}

#[tokio::test]
async fn recovery_point_survives_a_new_topic_but_not_the_addition_of_an_old_one() {
    let (source, destination) = (
        Site::source("mirror-joins", 1, &[]).await,
        Site::destination("mirror-joins", 1, &[]).await,
    );
    source.create_with("old", 0..3).await;
    destination
        .mirror_from(&source, &[("topics.exclude", "old"), (THROTTLE, "1")])
        .await;
    destination
        .wait_for(|progress| progress.recovery_point_time >= 0)
        .await;
    destination.change(MirrorChange::Pause).await;
    destination
        .wait_for(|progress| progress.state == "paused")
        .await;
    source.create_with("new", 0..20).await;
    destination.change(MirrorChange::Resume).await;
    assert!(
        destination
            .wait_for(|progress| progress.topics.len() == 1)
            .await
            .recovery_point_time
            >= 0
    );
    destination.set("topics.exclude", "").await;
    assert_eq!(
        destination
            .wait_for(|progress| progress.topics.len() == 2)
            .await
            .recovery_point_time,
        -1
    );
}

/// Follows "If the copy was outdated" in `docs/book/recovery-metadata.md`.
#[tokio::test]
async fn records_survive_metadata_that_has_forgotten_their_cutover_or_their_topic() {
    let (source, mut destination) = mirrored_pair("mirror-forgotten-cutover", 1).await;
    let metadata_dir = destination.cluster.log_dir(1).join("__cluster_metadata-0");
    let old_metadata = TempDir::new_in(
        Path::new(env!("CARGO_TARGET_TMPDIR")),
        "mirror-old-metadata",
    );

    destination.cluster.stop(1).await;
    copy_files(&metadata_dir, &old_metadata);
    destination.cluster.start_node(1);

    destination.cut_over(CutoverKind::Promotion).await;
    destination.produce("t", 10..15).await;
    destination.create_with("later", 0..3).await;
    source.produce("t", 100..108).await;

    destination.cluster.stop(1).await;
    std::fs::remove_dir_all(&metadata_dir).unwrap();
    copy_files(&old_metadata, &metadata_dir);
    recover_metadata(&destination.cluster, 1);
    destination.cluster.start_node(1);

    // The old clients know the leader epoch of the cutover.
    let destination = Site::connect(destination.cluster).await;
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("offsets 10 to 14 were written here")
        })
        .await;
    destination.assert_values("t", 0..15).await;

    assert!(destination.cluster.has_entry_with_prefix(1, "later-0."));
    assert_eq!(stray_dirs(&destination.cluster, 1), 1);
}

/// Copies a directory that has no subdirectories.
fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("the directory should be created");

    for entry in std::fs::read_dir(from).expect("the directory should exist") {
        let name = entry.expect("the directory should be readable").file_name();
        std::fs::copy(from.join(&name), to.join(&name)).expect("the file should be copied");
    }
}
