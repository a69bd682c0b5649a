//! Tests of committed offsets: expiration, transactions and topic deletion.

use super::Offsets;
use crate::testing::{Harness, TestJoin, join_request};
use crate::{Record, Settings};
use coordinator_core::{RecordOrigin, TransactionOutcome};
use metadata::{MetadataChanges, MetadataImage};
use protocol::messages::offset_commit_key::OffsetCommitKey;
use protocol::messages::offset_commit_value::OffsetCommitValue;
use protocol::messages::topic_record::TopicRecord;
use std::borrow::Cow;
use types::{ErrorCode, Offset, ProducerEpoch, ProducerId, Uuid};

fn offset_commit_key() -> OffsetCommitKey<'static> {
    OffsetCommitKey {
        group: Cow::Borrowed("g"),
        topic: Cow::Borrowed("t"),
        partition: 0,
    }
}

fn offset_commit_value(offset: i64) -> OffsetCommitValue<'static> {
    OffsetCommitValue {
        offset,
        ..OffsetCommitValue::default()
    }
}

fn transactional_origin(at: i64) -> RecordOrigin {
    RecordOrigin::Replayed {
        offset: Offset(at),
        transaction: Some((ProducerId(9), ProducerEpoch(0))),
    }
}

fn non_transactional_origin(at: i64) -> RecordOrigin {
    RecordOrigin::Replayed {
        offset: Offset(at),
        transaction: None,
    }
}

#[test]
fn transactional_offsets_take_effect_on_commit() {
    for (outcome, expected) in [
        (TransactionOutcome::Commit, Some(5)),
        (TransactionOutcome::Abort, None),
    ] {
        let mut offsets = Offsets::default();
        offsets.apply(
            &offset_commit_key(),
            Some(&offset_commit_value(5)),
            transactional_origin(0),
        );
        assert!(offsets.get("g", "t", 0).is_none() && offsets.is_unstable("g", "t", 0));
        assert!(
            offsets.group_partitions("g").contains(&("t", 0)),
            "a pending first commit should be listed too"
        );
        offsets.end_transaction(ProducerId(9), outcome);
        assert_eq!(offsets.get("g", "t", 0).map(|known| known.offset), expected);
        assert!(!offsets.is_unstable("g", "t", 0) && !offsets.has_open_transaction("g"));
    }
}

#[test]
fn later_offset_commit_overrides_pending_transactional_commit() {
    let mut offsets = Offsets::default();
    offsets.apply(
        &offset_commit_key(),
        Some(&offset_commit_value(5)),
        transactional_origin(0),
    );
    offsets.apply(
        &offset_commit_key(),
        Some(&offset_commit_value(6)),
        non_transactional_origin(1),
    );
    offsets.end_transaction(ProducerId(9), TransactionOutcome::Commit);
    assert_eq!(offsets.get("g", "t", 0).map(|known| known.offset), Some(6));
}

#[test]
fn tombstone_also_deletes_pending_transactional_offset() {
    let mut offsets = Offsets::default();
    offsets.apply(
        &offset_commit_key(),
        Some(&offset_commit_value(5)),
        transactional_origin(0),
    );
    offsets.apply(&offset_commit_key(), None, non_transactional_origin(1));
    offsets.end_transaction(ProducerId(9), TransactionOutcome::Commit);
    assert!(offsets.get("g", "t", 0).is_none());
}

#[test]
fn topic_deletion_keeps_offsets_of_recreated_topic() {
    let mut offsets = Offsets::default();
    let (old, new) = (Uuid(1), Uuid(2));
    let partition = |partition| OffsetCommitKey {
        partition,
        ..offset_commit_key()
    };
    offsets.apply(
        &partition(0),
        Some(&OffsetCommitValue {
            topic_id: old,
            ..offset_commit_value(5)
        }),
        non_transactional_origin(0),
    );
    offsets.apply(
        &partition(1),
        Some(&OffsetCommitValue {
            topic_id: new,
            ..offset_commit_value(6)
        }),
        non_transactional_origin(1),
    );
    offsets.apply(
        &partition(2),
        Some(&offset_commit_value(7)),
        non_transactional_origin(2),
    );
    let deleted: Vec<i32> = offsets
        .topic_tombstones(old, "t")
        .into_iter()
        .map(|record| match record {
            Record::Offset(key, None) => key.partition,
            other => panic!("expected a tombstone, got {other:?}"),
        })
        .collect();
    assert_eq!(
        deleted,
        [0, 2],
        "an offset without a topic ID should be deleted too, as in Kafka"
    );
}

fn short_timeout_settings() -> Settings {
    Settings {
        classic_initial_rebalance_delay_ms: 0,
        offsets_retention_ms: 100_000,
        offsets_retention_check_ms: 10_000,
        ..Settings::default()
    }
}

#[test]
fn empty_group_and_its_offsets_expire_after_retention_period() {
    let mut world = Harness::new(short_timeout_settings());
    assert_eq!(world.commit_offset("", -1, 0, 5), ErrorCode::None);
    world.advance_ms(90_000);
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_some()
    );
    world.advance_ms(20_000);
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_none()
    );
    world.advance_ms(10_000);
    assert!(
        world.shard.state_machine().group("g").is_none(),
        "the group should be deleted"
    );
    world.reload();
    assert!(world.shard.state_machine().group("g").is_none());
}

#[test]
fn offsets_do_not_expire_if_subscription_cannot_be_parsed() {
    let mut world = Harness::new(short_timeout_settings());
    let (id, ticket) = world.join_new(&join_request(""));
    let generation = world.join_response(ticket).generation_id;
    let synced = world.sync(&id, generation, &[]);
    drop(world.sync_response(synced));
    assert_eq!(world.commit_offset(&id, generation, 0, 5), ErrorCode::None);
    for _ in 0..40 {
        world.advance_ms(5_000);
        assert_eq!(world.heartbeat(&id, None, generation), ErrorCode::None);
    }
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_some()
    );
    // Retention is measured from when the group became empty, not from the commit.
    world.leave(&[(&id, None)]);
    world.advance_ms(90_000);
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_some()
    );
    world.advance_ms(20_000);
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_none()
    );
}

/// A consumer's subscription to topic `u`.
const ENCODED_SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x01u\xff\xff\xff\xff";

/// An offset for a topic that the group does not subscribe to (`t`) expires while the group is stable, but must not
/// expire during a rebalance (KAFKA-13636).
#[test]
fn offsets_do_not_expire_during_rebalance() {
    let mut world = Harness::new(short_timeout_settings());
    let reads_u = TestJoin {
        protocols: vec![("range", ENCODED_SUBSCRIPTION)],
        rebalance_ms: 1_000_000,
        ..join_request("")
    };
    let (first, ticket) = world.join_new(&reads_u);
    let generation = world.join_response(ticket).generation_id;
    let synced = world.sync(&first, generation, &[]);
    drop(world.sync_response(synced));
    assert_eq!(
        world.commit_offset(&first, generation, 0, 5),
        ErrorCode::None
    );
    // A second member joins and the first does not rejoin, so the rebalance lasts until its timeout.
    let (second, waiting) = world.join_new(&reads_u);
    for _ in 0..30 {
        world.advance_ms(5_000);
        assert_eq!(
            world.heartbeat(&first, None, generation),
            ErrorCode::RebalanceInProgress
        );
    }
    assert!(world.is_pending(waiting));
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_some(),
        "expired offsets should be kept during a rebalance"
    );
    world.leave(&[(&first, None)]);
    let generation = world.join_response(waiting).generation_id;
    let synced = world.sync(&second, generation, &[]);
    drop(world.sync_response(synced));
    for _ in 0..3 {
        world.advance_ms(5_000);
        assert_eq!(world.heartbeat(&second, None, generation), ErrorCode::None);
    }
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_none(),
        "the offset of an unsubscribed topic should expire once the group is stable"
    );
}

/// Kafka before 2.2 wrote an expiry time into each offset commit record, using -1 for "no expiry time". Loading such a
/// record must not treat -1 as a time in the past (KAFKA-8069).
#[test]
fn loaded_offset_is_kept_if_expiry_time_is_unset_or_in_future() {
    let bytes = |partition: i32, expiry: i64| {
        let key = [
            &[0, 1, 0, 1, b'g', 0, 1, b't'][..],
            &partition.to_be_bytes(),
        ]
        .concat();
        let (offset, no_metadata, committed) =
            (7_i64.to_be_bytes(), [0, 0], 1_000_000_i64.to_be_bytes());
        let value = [
            &[0, 1][..],
            &offset,
            &no_metadata,
            &committed,
            &expiry.to_be_bytes(),
        ]
        .concat();
        Record::decode(&key, Some(&value)).expect("a version 1 offset record should decode")
    };
    let mut world = Harness::new(short_timeout_settings());
    let now = world.now.wall.0;
    world.log = vec![bytes(0, -1), bytes(1, now + 50_000), bytes(2, now - 1)];
    world.reload();
    let retained = |world: &Harness| {
        [0, 1, 2].map(|index| {
            world
                .shard
                .state_machine()
                .offsets()
                .get("g", "t", index)
                .is_some()
        })
    };
    assert_eq!(
        retained(&world),
        [true, true, true],
        "loading should not expire any offset"
    );
    world.advance_ms(10_000);
    assert_eq!(retained(&world), [true, true, false]);
    world.advance_ms(50_000);
    assert_eq!(retained(&world), [true, false, false]);
    world.advance_ms(50_000);
    assert_eq!(
        retained(&world),
        [false; 3],
        "retention should be measured from the commit"
    );
}

fn create_topic(image: &mut MetadataImage, topic_id: Uuid) {
    let record = TopicRecord {
        name: Cow::Borrowed("t"),
        topic_id,
        ..TopicRecord::default()
    };
    image.apply(&record.into(), &mut MetadataChanges::default());
}

fn has_offset(world: &Harness) -> bool {
    world
        .shard
        .state_machine()
        .offsets()
        .get("g", "t", 0)
        .is_some()
}

/// Returns a coordinator with an offset in topic `t`, whose deletion it has missed.
fn miss_topic_deletion() -> Harness {
    let mut world = Harness::new(Settings::default());
    world.publish_metadata(|image| create_topic(image, Uuid(1)), &[Uuid(1)]);
    assert_eq!(world.commit_offset("", -1, 0, 5), ErrorCode::None);

    world.reload();
    assert!(has_offset(&world));

    world.publish_metadata(|image| *image = MetadataImage::default(), &[]);
    world
}

/// Regression test for a bug found by the simulator. The group skipped the first records of the new topic.
#[test]
fn offset_does_not_apply_to_a_topic_that_was_recreated_before_the_shard_was_loaded() {
    let mut world = miss_topic_deletion();
    world.publish_metadata(|image| create_topic(image, Uuid(2)), &[]);

    world.reload();

    assert!(!has_offset(&world));
}

#[test]
fn offset_of_an_unknown_topic_stays_until_another_topic_takes_its_name() {
    let mut world = miss_topic_deletion();

    world.reload();
    assert!(
        has_offset(&world),
        "recovered metadata may only have forgotten the topic"
    );

    world.publish_metadata(|image| create_topic(image, Uuid(2)), &[Uuid(2)]);
    assert!(!has_offset(&world));
}
