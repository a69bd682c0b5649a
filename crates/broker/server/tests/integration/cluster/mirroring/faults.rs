//! A mirror either heals after a fault, or stops the partition with a reason.

use super::removal::set_aside_offsets;
use super::{FIRST_SEGMENT, Site, mirrored_pair};
use crate::cluster::nodes::wait_until;
use crate::cluster::{consume_values, create};
use client::{MirrorChange, NewTopic, ProducerRecord};
use protocol::messages::describe_mirrors_response::MirroredPartition;
use protocol::mirror::CutoverKind;
use std::collections::BTreeMap;
use std::ops::Range;

#[tokio::test]
async fn mirror_survives_restarts_and_hours_without_its_source() {
    let (mut source, mut destination) = mirrored_pair("mirror-restarts", 3).await;
    for (node, end) in [(1, 20), (2, 30), (3, 40)] {
        source.cluster.kill(1).await;
        destination.cluster.kill(node).await;
        destination.wait_for_problem("cannot read the source").await;
        destination.cluster.advance_minutes(180);
        destination
            .wait_for(|progress| progress.lag().time_ms >= 180 * 60_000)
            .await;
        source.cluster.start_node(1);
        source.produce("t", end - 10..end).await;
        destination.wait_for_offset("t", end.into()).await;
        destination.cluster.start_node(node);
        for topic in ["t", metadata::MIRROR_STATE_TOPIC] {
            destination.cluster.wait_in_sync(topic, 3).await;
        }
    }
    for node in 1..=3 {
        assert_eq!(
            destination.cluster.read_bytes(node, FIRST_SEGMENT),
            source.cluster.read_bytes(1, FIRST_SEGMENT)
        );
    }
}

#[tokio::test]
async fn mirror_skips_records_that_retention_has_deleted() {
    let (source, destination) = mirrored_pair("mirror-overtaken", 3).await;
    destination.pause().await;
    source.produce("t", 10..30).await;
    source.admin.delete_records("t", 0, 25).await.unwrap();
    destination.change(MirrorChange::Resume).await;
    destination.wait_for_offset("t", 30).await;
    destination
        .wait_for_partition("t", |one| {
            one.last_incident.starts_with("skipped offsets 10 to 24")
        })
        .await;
    destination.assert_values("t", 25..30).await;
}

#[tokio::test]
async fn recreated_source_topic_stops_its_partitions_and_keeps_their_records() {
    let (source, destination) = mirrored_pair("mirror-recreated", 1).await;
    source.admin.delete_topic("t").await.unwrap();
    destination
        .wait_for_problem("topic t was deleted at the source")
        .await;
    source.create_with("t", 100..120).await;
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("created again")
        })
        .await;
    destination.assert_values("t", 0..10).await;

    destination.admin.delete_topic("t").await.unwrap();
    destination.wait_for_offset("t", 20).await;
    destination.client.refresh_all().await.unwrap();
    destination.assert_values("t", 100..120).await;

    // Deleting a topic by name frees its disk space.
    assert!(set_aside_offsets(&destination.cluster, 1).is_empty());
}

#[tokio::test]
async fn mirror_truncates_after_an_unclean_election_at_the_source() {
    let mut source = Site::source(
        "mirror-unclean",
        3,
        &[("thalweg.unclean.recovery.timeout.ms", "1")],
    )
    .await;
    let destination = Site::destination("mirror-unclean", 3, &[]).await;
    let configs = BTreeMap::from([(
        "unclean.leader.election.enable".to_owned(),
        "true".to_owned(),
    )]);
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments: BTreeMap::from([(0, vec![2, 3])]),
        configs,
        ..NewTopic::default()
    };
    source.admin.create_topic(&topic, false).await.unwrap();
    source.produce("t", 0..5).await;
    source.cluster.stop(3).await;
    source.produce("t", 5..10).await;
    destination
        .mirror_from(&source, &[("truncation.max.records", "4")])
        .await;
    destination.wait_for_offset("t", 10).await;

    source.cluster.kill(2).await;
    source.cluster.start_node(3);
    source.produce("t", 100..108).await;
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("lost offsets 5 to 9")
        })
        .await;
    destination.commit("local", 10).await;
    destination.set("truncation.max.records", "5").await;
    destination.wait_for_commit("local", 5).await;
    destination.wait_for_offset("t", 13).await;
    destination
        .wait_for_partition("t", |one| {
            one.last_incident.starts_with("removed offsets 5 to 9")
        })
        .await;
    let set_aside = (1..=3).flat_map(|node| set_aside_offsets(&destination.cluster, node));
    assert_eq!(Vec::from_iter(set_aside), Vec::from_iter(5..10));

    let expected = source.cluster.read_bytes(3, FIRST_SEGMENT);
    wait_until("all replicas match", async || {
        (1..=3).all(|node| destination.cluster.read_bytes(node, FIRST_SEGMENT) == expected)
    })
    .await;
}

#[tokio::test]
async fn source_that_lost_its_log_does_not_erase_the_mirror() {
    let (mut source, destination) = mirrored_pair("mirror-wiped", 1).await;
    source.cluster.stop(1).await;
    source.cluster.remove_partition_dir(1, "t-0");
    for checkpoint in [
        "recovery-point-offset-checkpoint",
        "replication-offset-checkpoint",
    ] {
        std::fs::write(source.cluster.log_dir(1).join(checkpoint), "0\n0\n").unwrap();
    }
    source.cluster.start_node(1);
    source.produce("t", 100..103).await;
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("has lost data")
        })
        .await;
    destination.assert_values("t", 0..10).await;
}

const EAGER_COMPACTION: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "1"),
    ("min.cleanable.dirty.ratio", "0"),
];

/// Writes each value with the same key, and with a timestamp that starts a new segment.
async fn overwrite_key(site: &Site, values: Range<u32>) {
    let producer = site.producer().await;
    for value in values {
        let (text, timestamp_ms) = (value.to_string(), i64::from(value + 1) * 10);
        let record = ProducerRecord {
            key: Some(b"key"),
            value: Some(text.as_bytes()),
            timestamp_ms: Some(timestamp_ms),
            ..Default::default()
        };
        let delivery = producer
            .send("t", &record)
            .await
            .expect("the record should be queued");
        delivery
            .wait()
            .await
            .expect("the record should be acknowledged");
    }
}

async fn wait_for_compaction(site: &Site, first_value: u32) {
    wait_until("the log is compacted", async || {
        consume_values(&site.client, "t", 1).await[0] == first_value
    })
    .await;
}

#[tokio::test]
async fn unclean_election_at_the_source_does_not_erase_a_compacted_key() {
    let name = "mirror-unclean-compacted";
    let settings = [
        ("thalweg.unclean.recovery.timeout.ms", "1"),
        ("log.cleaner.backoff.ms", "3600000"),
    ];
    let mut source = Site::source(name, 3, &settings).await;
    let destination = Site::destination(name, 1, &[("log.cleaner.backoff.ms", "20")]).await;
    let configs = EAGER_COMPACTION
        .into_iter()
        .chain([("unclean.leader.election.enable", "true")]);
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments: BTreeMap::from([(0, vec![2, 3])]),
        configs: configs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        ..NewTopic::default()
    };
    source.admin.create_topic(&topic, false).await.unwrap();
    overwrite_key(&source, 0..5).await;
    source.cluster.stop(3).await;
    overwrite_key(&source, 5..10).await;
    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 10).await;
    wait_for_compaction(&destination, 8).await;

    source.cluster.kill(2).await;
    source.cluster.start_node(3);
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("compaction here")
        })
        .await;
    destination.assert_values("t", 8..10).await;
}

#[tokio::test]
async fn compaction_gaps_are_copied_unless_tombstones_may_be_missing() {
    let source = Site::source("mirror-compacted", 1, &[("log.cleaner.backoff.ms", "20")]).await;
    let destination = Site::destination("mirror-compacted", 1, &[]).await;
    create(&source.client, "t", &EAGER_COMPACTION)
        .await
        .unwrap();
    let overwrite_and_compact = async |values: Range<u32>| {
        overwrite_key(&source, values.clone()).await;
        wait_for_compaction(&source, values.end - 2).await;
    };
    overwrite_and_compact(0..10).await;
    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 10).await;
    destination.assert_values("t", 8..10).await;

    destination.pause().await;
    overwrite_and_compact(10..20).await;
    destination.cluster.advance_minutes(25 * 60);
    destination.change(MirrorChange::Resume).await;
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("delete.retention.ms")
        })
        .await;

    // A new mirror that takes the old records over must fail too.
    destination.cut_over(CutoverKind::KeepAll).await;
    destination.delete_mirror().await;
    destination
        .mirror_from(&source, &[("failback", "discard-cutover")])
        .await;
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("delete.retention.ms")
        })
        .await;
}

/// Regression test: a first copy was never checked, so it could keep a key whose tombstone had expired meanwhile.
#[tokio::test]
async fn first_copy_must_finish_before_tombstones_expire() {
    const THROTTLE: &str = "mirror.replication.throttled.rate";
    let name = "mirror-slow-first-copy";
    let source = Site::source(name, 1, &[("log.cleaner.backoff.ms", "20")]).await;
    let mut destination = Site::destination(name, 1, &[]).await;
    create(&source.client, "t", &EAGER_COMPACTION)
        .await
        .unwrap();

    // With the throttle, this record delays the next ones for minutes.
    let large = vec![b'0'; 900_000];
    let record = ProducerRecord {
        key: Some(b"key"),
        value: Some(&large),
        timestamp_ms: Some(1),
        ..ProducerRecord::default()
    };
    let producer = source.producer().await;
    producer.send("t", &record).await.unwrap();
    producer.flush().await.unwrap();
    let other_key = ProducerRecord {
        key: Some(b"other"),
        value: Some(b"100"),
        ..record
    };
    producer.send("t", &other_key).await.unwrap();
    producer.flush().await.unwrap();

    destination
        .mirror_from(&source, &[(THROTTLE, "2000")])
        .await;
    destination
        .wait_for_partition("t", |one| one.mirrored_end_offset == 1)
        .await;
    destination.pause().await;
    overwrite_key(&source, 0..10).await;
    wait_until("the log is compacted", async || {
        consume_values(&source.client, "t", 2).await[..2] == [100, 8]
    })
    .await;

    let has_failed = |one: &MirroredPartition<'_>| {
        one.state == "failed" && one.reason.contains("delete.retention.ms")
    };
    destination.cluster.advance_minutes(25 * 60);
    destination.set(THROTTLE, "-1").await;
    destination.change(MirrorChange::Resume).await;
    destination.wait_for_partition("t", has_failed).await;

    // A new leader has not seen the copy start.
    destination.cluster.kill(1).await;
    destination.cluster.start_node(1);
    destination.wait_for_partition("t", has_failed).await;
}
