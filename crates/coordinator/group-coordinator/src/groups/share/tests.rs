//! Tests of the share protocol's responses and log records.

use super::group::LEAVE_EPOCH;
use super::*;
use crate::groups::consumer::test_support::image_with_topics;
use crate::testing::Harness;
use crate::{Record, Reply, Settings};
use protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode};
use types::{Timestamp, Uuid};

const TOPIC_T: Uuid = Uuid(1);

fn new_harness() -> Harness {
    Harness::with_image(
        Settings::default(),
        image_with_topics(&[("t", 2), ("u", 1)]),
    )
}

fn heartbeat(
    world: &mut Harness,
    member: &str,
    epoch: i32,
    topics: &[&'static str],
) -> Result<HeartbeatOutcome, ApiError> {
    let request = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: member.into(),
        member_epoch: epoch,
        subscribed_topic_names: (!topics.is_empty())
            .then(|| topics.iter().map(|name| (*name).into()).collect()),
        ..ShareGroupHeartbeatRequest::default()
    };
    let ticket = world.send_request(1, |groups, cx, effects| {
        groups.share_heartbeat(cx, &request, effects)
    });
    match world.take_reply(ticket) {
        Some(Ok(Reply::ShareHeartbeat(response))) => Ok(*response),
        Some(Err(error)) => Err(error),
        other => panic!("expected a heartbeat response, got {other:?}"),
    }
}

/// Returns the member epoch and, if the response has an assignment, its partitions of `t`.
fn epoch_and_partitions(response: &HeartbeatOutcome) -> (i32, Option<Vec<i32>>) {
    let assignment = response.response.assignment.as_ref();
    let topics = assignment.map(|assignment| {
        assignment
            .topic_partitions
            .iter()
            .filter(|topic| topic.topic_id == TOPIC_T)
    });
    (
        response.response.member_epoch,
        topics.map(|topics| topics.flat_map(|topic| topic.partitions.clone()).collect()),
    )
}

/// Simulates the share coordinator's response to an initialization request.
fn complete_initialization(
    world: &mut Harness,
    initialize: &InitializeStateRequest,
    succeeded: bool,
) {
    let topics = initialize
        .topics
        .iter()
        .map(|(topic, partitions)| (*topic, partitions.keys().copied().collect()))
        .collect();
    let now = world.now;
    world.shard.run_operation(|groups, effects| {
        groups.on_share_state_initialized(now, "g", &topics, succeeded, effects)
    });
    world.commit_staged_batches();
}

fn record_types_since(world: &Harness, mark: usize) -> String {
    let kind = |record: &Record| {
        let (key, value) = record.encode();
        format!("{}{}", key[1], if value.is_some() { "" } else { "-" })
    };
    world.log[mark..]
        .iter()
        .map(kind)
        .collect::<Vec<_>>()
        .join(" ")
}

/// The expected sequence of epochs and records in this test is the one observed with Kafka 4.4.0.
#[test]
fn partitions_are_assigned_only_after_state_is_initialized() {
    let mut world = new_harness();
    let first = heartbeat(&mut world, "a", 0, &["t"]).unwrap();
    assert_eq!(epoch_and_partitions(&first), (2, Some(vec![])));
    assert_eq!(record_types_since(&world, 0), "10 11 13 12 14 15");
    let initialize = first
        .initialize
        .expect("state initialization should be requested");
    assert_eq!(initialize.state_epoch, 2);
    assert_eq!(
        initialize.topics,
        BTreeMap::from([(TOPIC_T, BTreeMap::from([(0, -1), (1, -1)]))])
    );
    world.advance_ms(10);
    complete_initialization(&mut world, &initialize, true);
    let mark = world.log.len();
    world.advance_ms(400);
    let second = heartbeat(&mut world, "a", 2, &[]).unwrap();
    assert_eq!(
        (epoch_and_partitions(&second), second.initialize),
        ((2, None), None),
        "the last target should be too recent to replace"
    );
    assert_eq!(record_types_since(&world, mark), "11");
    world.advance_ms(2_000);
    assert_eq!(
        epoch_and_partitions(&heartbeat(&mut world, "a", 2, &[]).unwrap()),
        (3, Some(vec![0, 1]))
    );
    assert_eq!(record_types_since(&world, mark), "11 13 12 14");
    world.advance_ms(2_000);
    assert_eq!(
        epoch_and_partitions(&heartbeat(&mut world, "b", 0, &["t"]).unwrap()).0,
        4,
        "the member should be assigned immediately because the state exists"
    );
    world.reload();
    assert_eq!(
        epoch_and_partitions(&heartbeat(&mut world, "a", 3, &[]).unwrap()).0,
        4
    );
}

/// Regression test for a bug found by the simulator: after the wall clock was set back, a group got no partitions until
/// the clock had caught up.
#[test]
fn setting_clock_back_does_not_delay_assignment() {
    let mut world = new_harness();
    world.now.wall = Timestamp(10_000_000);
    let initialize = heartbeat(&mut world, "a", 0, &["t"])
        .unwrap()
        .initialize
        .expect("state initialization should be requested");
    complete_initialization(&mut world, &initialize, true);
    world.now.wall = Timestamp(8_000_000);
    assert_eq!(
        epoch_and_partitions(&heartbeat(&mut world, "a", 2, &[]).unwrap()),
        (3, Some(vec![0, 1]))
    );
}

#[test]
fn share_state_initialization_is_retried_after_timeout_or_failure() {
    let mut world = new_harness();
    let first = heartbeat(&mut world, "a", 0, &["t"])
        .unwrap()
        .initialize
        .unwrap();
    world.advance_ms(29_000);
    assert_eq!(heartbeat(&mut world, "a", 2, &[]).unwrap().initialize, None);
    world.advance_ms(2_000);
    let again = heartbeat(&mut world, "a", 2, &[]).unwrap().initialize;
    assert_eq!(
        again.as_ref(),
        Some(&first),
        "initialization should be requested again after 30 s"
    );
    complete_initialization(&mut world, &first, false);
    assert_eq!(
        heartbeat(&mut world, "a", 2, &[]).unwrap().initialize,
        again,
        "a failed initialization should be requested again"
    );
}

#[test]
fn share_group_rejects_invalid_heartbeats_and_removes_departed_members() {
    let mut world = new_harness();
    let code = |response: Result<HeartbeatOutcome, ApiError>| {
        response.map_or_else(|error| error.code, |_| ErrorCode::None)
    };
    assert_eq!(
        code(heartbeat(&mut world, "a", 0, &[])),
        ErrorCode::InvalidRequest
    );
    assert_eq!(
        code(heartbeat(&mut world, "a", 1, &[])),
        ErrorCode::GroupIdNotFound
    );
    assert_eq!(code(heartbeat(&mut world, "a", 0, &["t"])), ErrorCode::None);
    assert_eq!(
        code(heartbeat(&mut world, "b", 2, &[])),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        code(heartbeat(&mut world, "a", 7, &[])),
        ErrorCode::FencedMemberEpoch
    );
    assert_eq!(code(heartbeat(&mut world, "b", 0, &["t"])), ErrorCode::None);
    let mark = world.log.len();
    assert_eq!(
        heartbeat(&mut world, "b", LEAVE_EPOCH, &[])
            .unwrap()
            .response
            .member_epoch,
        LEAVE_EPOCH
    );
    assert_eq!(record_types_since(&world, mark), "14- 13- 10- 11");
    let mark = world.log.len();
    world.advance_ms(45_000);
    assert_eq!(
        record_types_since(&world, mark),
        "14- 13- 10- 11 12",
        "the last member should time out"
    );
    assert_eq!(
        world.commit_offset("a", -1, 0, 5),
        ErrorCode::GroupIdNotFound
    );
    assert_eq!(world.delete("g"), ErrorCode::None);
    assert_eq!(world.log.last(), Some(&records::group_epoch_tombstone("g")));
}

#[test]
fn offsets_of_empty_group_can_be_altered_and_deleted() {
    let mut world = new_harness();
    let partition = |partition_index, start_offset| AlterShareGroupOffsetsRequestPartition {
        partition_index,
        start_offset,
        ..AlterShareGroupOffsetsRequestPartition::default()
    };
    let topics = [AlterShareGroupOffsetsRequestTopic {
        topic_name: "t".into(),
        partitions: vec![partition(0, 7), partition(9, 7)],
        ..AlterShareGroupOffsetsRequestTopic::default()
    }];
    let ticket = world.send_request(0, |groups, cx, effects| {
        groups.alter_share_offsets(cx, "g", &topics, effects)
    });
    let Some(Ok(Reply::AlterShareOffsets(altered))) = world.take_reply(ticket) else {
        panic!("the offset change was rejected")
    };
    let codes: Vec<i16> = altered.topics[0]
        .partitions
        .iter()
        .map(|one| one.error_code)
        .collect();
    assert_eq!(codes, [0, ErrorCode::UnknownTopicOrPartition.code()]);
    assert_eq!(
        altered.initialize.topics,
        BTreeMap::from([(TOPIC_T, BTreeMap::from([(0, 7)]))])
    );
    complete_initialization(&mut world, &altered.initialize, true);
    let ticket = world.send_request(0, |groups, cx, effects| {
        groups.delete_share_offsets(cx, "g", &["t", "u"], effects)
    });
    let Some(Ok(Reply::ShareDeleted(deleted))) = world.take_reply(ticket) else {
        panic!("the offset change was rejected")
    };
    assert_eq!(
        deleted.topics,
        PartitionsByTopicId::from([(TOPIC_T, ("t".to_owned(), BTreeSet::from([0])))])
    );
    assert_eq!(deleted.unknown.len(), 1, "{deleted:?}");
    heartbeat(&mut world, "a", 0, &["u"]).unwrap();
    let ticket = world.send_request(0, |groups, cx, effects| {
        groups.alter_share_offsets(cx, "g", &topics, effects)
    });
    let error = world
        .take_reply(ticket)
        .expect("there should be a response")
        .expect_err("the request should be rejected while the group has a member");
    assert_eq!(error.code, ErrorCode::NonEmptyGroup);
}
