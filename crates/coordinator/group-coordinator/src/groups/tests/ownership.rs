//! Regression tests for sequences that left a partition with no owner or two, or that ended a client.

use crate::groups::classic;
use crate::groups::consumer::STATIC_LEAVE_EPOCH;
use crate::groups::consumer::test_support::{add_topic, image_with_topics};
use crate::settings::MigrationPolicy;
use crate::testing::{
    Harness, TestHeartbeat, TestJoin, join_heartbeat, join_request, plain_heartbeat, to_error_code,
};
use crate::{ConsumerGroup, Group, Record, Reply, Settings};
use protocol::consumer_protocol;
use protocol::messages::consumer_protocol_assignment::{
    self as assignment, ConsumerProtocolAssignment,
};
use protocol::messages::consumer_protocol_subscription::{
    self as subscription, ConsumerProtocolSubscription,
};
use protocol::messages::sync_group_request::SyncGroupRequest;
use types::{ErrorCode, Uuid};

const TOPIC_T: Uuid = Uuid(1);
const TOPIC_U: Uuid = Uuid(2);
const STICKY: &str = "cooperative-sticky";
const ALL: [i32; 4] = [0, 1, 2, 3];

fn harness_with_policy(migration: MigrationPolicy) -> Harness {
    let mut settings = Settings {
        classic_initial_rebalance_delay_ms: 0,
        ..Settings::default()
    };
    settings.consumer.assignment_interval.default_ms = 0;
    settings.consumer.migration = migration;
    Harness::with_image(settings, image_with_topics(&[("t", 4), ("u", 1)]))
}

fn new_harness() -> Harness {
    harness_with_policy(MigrationPolicy::Bidirectional)
}

/// Encodes a subscription with the owned partitions of `t`. Leaks the bytes, which is negligible in tests.
fn subscription_bytes(topics: &[&str], owned: &[i32]) -> &'static [u8] {
    let value = ConsumerProtocolSubscription {
        topics: topics.iter().map(|topic| (*topic).into()).collect(),
        owned_partitions: vec![subscription::TopicPartition {
            topic: "t".into(),
            partitions: owned.to_vec(),
        }],
        ..Default::default()
    };
    consumer_protocol::subscription_bytes(&value, 3)
        .unwrap()
        .leak()
}

/// Encodes an assignment of `t`, with the user data that librdkafka's sticky assignor adds.
fn assignment_bytes(partitions: &[i32]) -> Vec<u8> {
    let value = ConsumerProtocolAssignment {
        assigned_partitions: vec![assignment::TopicPartition {
            topic: "t".into(),
            partitions: partitions.to_vec(),
        }],
        user_data: Some(vec![0; 8].into()),
    };
    consumer_protocol::assignment_bytes(&value, 3).unwrap()
}

fn static_join(instance: &'static str, member: &str, topics: &[&str], owned: &[i32]) -> TestJoin {
    TestJoin {
        instance: Some(instance),
        protocols: vec![(STICKY, subscription_bytes(topics, owned))],
        ..join_request(member)
    }
}

fn static_heartbeat(instance: &'static str, member: &str) -> TestHeartbeat {
    TestHeartbeat {
        instance: Some(instance),
        ..join_heartbeat(member)
    }
}

/// Creates a stable classic group whose only member, instance `a`, is assigned `partitions`. Returns its ID.
fn setup_one_member(world: &mut Harness, partitions: &[i32]) -> String {
    let ticket = world.join(&static_join("a", "", &["t"], &[]));
    let a = world.join_response(ticket).member_id.to_string();

    let ticket = world.sync(&a, 1, &[(&a, &assignment_bytes(partitions))]);
    assert_eq!(world.sync_response(ticket).0, ErrorCode::None);
    a
}

/// Lets instance `b` join `a`, which reports `owned`, up to the end of generation 2's join phase. Returns the ID of `b`.
fn join_second_member(world: &mut Harness, a: &str, owned: &[i32]) -> String {
    let ticket = world.join(&static_join("b", "", &["t"], &[]));
    world.join(&static_join("a", a, &["t"], owned));
    world.join_response(ticket).member_id.to_string()
}

/// Creates a stable group of `a` and `b`. `a` has reported all partitions, and is assigned the first of `shares`.
fn setup_two_members(world: &mut Harness, shares: [&[i32]; 2]) -> (String, String) {
    let a = setup_one_member(world, &ALL);
    let b = join_second_member(world, &a, &ALL);

    let [first, second] = shares.map(assignment_bytes);
    let ticket = world.sync(&a, 2, &[(&a, &first), (&b, &second)]);
    assert_eq!(world.sync_response(ticket).0, ErrorCode::None);
    (a, b)
}

fn classic_state(world: &Harness) -> classic::State {
    match world.shard.state_machine().group("g") {
        Some(Group::Classic(group)) => group.state(),
        other => panic!("expected a classic group, got {other:?}"),
    }
}

fn consumer_group(world: &Harness) -> &ConsumerGroup {
    match world.shard.state_machine().group("g") {
        Some(Group::Consumer(group, _)) => group,
        other => panic!("expected a consumer group, got {other:?}"),
    }
}

/// Sends a heartbeat, and returns the partitions that its sender is then assigned.
fn assigned_after(world: &mut Harness, heartbeat: &TestHeartbeat) -> Vec<(Uuid, i32)> {
    world.consumer_heartbeat(heartbeat).unwrap();

    let assigned = &consumer_group(world).members()[&heartbeat.member].assigned;
    let topics = assigned.iter();
    topics
        .flat_map(|(topic, partitions)| partitions.keys().map(|index| (*topic, *index)))
        .collect()
}

/// Returns the partitions of `t` in all targets, with repetitions.
fn targeted_partitions(world: &Harness) -> Vec<i32> {
    let group = consumer_group(world);
    let targets = group
        .members()
        .keys()
        .filter_map(|id| group.target_assignment(id)?.get(&TOPIC_T));

    let mut partitions: Vec<i32> = targets.flatten().copied().collect();
    partitions.sort_unstable();
    partitions
}

fn add_partition(world: &mut Harness) {
    let replicas = vec![vec![1]; ALL.len() + 1];
    world.publish_metadata(
        |image| add_topic(image, TOPIC_T, "t", &replicas),
        &[TOPIC_T],
    );
}

fn sync_with_protocol(
    world: &mut Harness,
    member: &str,
    generation: i32,
    protocol: &str,
) -> ErrorCode {
    let request = SyncGroupRequest {
        group_id: "g".into(),
        generation_id: generation,
        member_id: member.into(),
        protocol_type: Some("consumer".into()),
        protocol_name: Some(protocol.into()),
        ..Default::default()
    };
    let ticket = world.send_request(5, |groups, cx, effects| groups.sync(cx, &request, effects));
    world.sync_response(ticket).0
}

#[test]
fn static_member_with_another_subscription_causes_a_rebalance() {
    let cases: [(&[&str], classic::State); 4] = [
        (&["t"], classic::State::Stable),
        (&["u"], classic::State::PreparingRebalance),
        (&["t", "u"], classic::State::PreparingRebalance),
        (&["t", "missing"], classic::State::PreparingRebalance),
    ];
    for (topics, expected) in cases {
        let mut world = new_harness();
        setup_two_members(&mut world, [&[0, 1], &[2, 3]]);

        world.join(&static_join("a", "", topics, &[]));
        assert_eq!(classic_state(&world), expected, "{topics:?}");
    }
}

#[test]
fn static_member_that_restarts_between_two_cooperative_rebalances_starts_the_second() {
    let mut world = new_harness();
    setup_two_members(&mut world, [&[0, 1], &[]]);

    world.join(&static_join("a", "", &["t"], &[]));
    assert_eq!(classic_state(&world), classic::State::PreparingRebalance);
}

#[test]
fn static_member_that_restarts_in_a_rebalance_is_not_fenced_by_the_next_coordinator() {
    let mut world = new_harness();
    setup_one_member(&mut world, &ALL);
    let ticket = world.join(&static_join("a", "", &["t", "u"], &[]));
    let a = world.join_response(ticket).member_id.to_string();

    world.reload();
    let ticket = world.join(&static_join("a", &a, &["t", "u"], &[]));
    let joined = world.join_response(ticket);
    assert_eq!(
        (to_error_code(joined.error_code), joined.generation_id),
        (ErrorCode::None, 2)
    );
}

#[test]
fn coordinator_watches_the_topics_unless_the_leader_does() {
    let mut world = new_harness();
    setup_one_member(&mut world, &ALL);
    add_partition(&mut world);
    assert_eq!(classic_state(&world), classic::State::Stable);

    // In this version, a leader that returns is not told that it is the leader.
    let mut world = new_harness();
    setup_one_member(&mut world, &ALL);
    world.join(&TestJoin {
        version: 5,
        ..static_join("a", "", &["t"], &[])
    });
    assert_eq!(classic_state(&world), classic::State::Stable);
    add_partition(&mut world);
    assert_eq!(classic_state(&world), classic::State::PreparingRebalance);
}

#[test]
fn upgrade_by_a_static_member_finishes_the_rebalance() {
    let mut world = new_harness();
    let (_, b) = setup_two_members(&mut world, [&[0, 1], &[2, 3]]);
    assert_eq!(world.leave(&[(&b, Some("b"))]), [ErrorCode::None]);

    let assigned = assigned_after(&mut world, &static_heartbeat("a", "m"));
    assert_eq!(assigned, ALL.map(|index| (TOPIC_T, index)));
}

#[test]
fn upgrade_in_the_first_rebalance_gives_no_member_the_join_epoch() {
    let mut world = Harness::with_image(Settings::default(), image_with_topics(&[("t", 4)]));
    world.join(&static_join("a", "", &["t"], &[]));

    let joined = world
        .consumer_heartbeat(&static_heartbeat("a", "m"))
        .unwrap();
    assert_eq!(
        (joined.member_epoch, targeted_partitions(&world)),
        (2, ALL.to_vec())
    );
}

#[test]
fn upgrade_keeps_a_moving_partition_with_its_owner_until_that_revokes_it() {
    let mut world = new_harness();
    let (a, _) = setup_two_members(&mut world, [&[0, 1], &[]]);
    assert_eq!(assigned_after(&mut world, &static_heartbeat("b", "m")), []);

    world.join(&static_join("a", &a, &["t"], &[0, 1]));
    let assigned = assigned_after(&mut world, &plain_heartbeat("m", 3));
    assert_eq!(assigned, [(TOPIC_T, 2), (TOPIC_T, 3)]);
}

#[test]
fn upgrade_after_an_interrupted_rebalance_keeps_the_last_assignment() {
    let mut world = new_harness();
    let a = setup_one_member(&mut world, &ALL);
    let b = join_second_member(&mut world, &a, &[]);
    assert_eq!(world.leave(&[(&b, Some("b"))]), [ErrorCode::None]);

    assert_eq!(assigned_after(&mut world, &join_heartbeat("m")), []);
}

#[test]
fn upgrade_repairs_an_assignment_with_repeated_or_missing_partitions() {
    let mut world = new_harness();
    setup_two_members(&mut world, [&[0, 1, 2], &[2, 3, 9]]);

    world
        .consumer_heartbeat(&static_heartbeat("b", "m"))
        .unwrap();
    assert_eq!(targeted_partitions(&world), ALL);
    assert_eq!(consumer_group(&world).target_epoch(), 3);
}

/// Returns a join that lists `range` before the sticky assignor.
fn join_with_two_protocols(instance: &'static str, member: &str) -> TestJoin {
    let mut join = static_join(instance, member, &["t"], &[]);
    join.protocols.insert(0, ("range", join.protocols[0].1));
    join
}

#[test]
fn upgrade_accepts_a_member_that_lacks_the_selected_protocol() {
    let mut world = new_harness();
    world.join(&join_with_two_protocols("a", ""));
    world.join(&static_join("b", "", &["t"], &[]));

    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    assert_eq!(targeted_partitions(&world), ALL);
}

#[test]
fn sync_that_crosses_an_upgrade_is_not_fatal() {
    let mut world = new_harness();
    let a = setup_one_member(&mut world, &ALL);
    let ticket = world.join(&join_with_two_protocols("b", ""));
    world.join(&static_join("a", &a, &["t"], &ALL));
    let b = world.join_response(ticket).member_id.to_string();

    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    assert_eq!(
        sync_with_protocol(&mut world, &b, 2, STICKY),
        ErrorCode::RebalanceInProgress
    );
    assert_eq!(
        sync_with_protocol(&mut world, &b, 2, "other"),
        ErrorCode::InconsistentGroupProtocol
    );
}

#[test]
fn sync_that_crosses_a_downgrade_is_not_fatal() {
    let mut world = new_harness();
    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    world.join(&static_join("a", "", &["t"], &[]));
    let ticket = world.join(&join_with_two_protocols("b", ""));
    let joined = world.join_response(ticket);

    assert_eq!(world.leave(&[("m", None)]), [ErrorCode::None]);
    let code = sync_with_protocol(&mut world, &joined.member_id, joined.generation_id, "range");
    assert_eq!(code, ErrorCode::RebalanceInProgress);
}

#[test]
fn member_whose_removal_downgraded_the_group_can_join_again() {
    let mut world = new_harness();
    setup_one_member(&mut world, &ALL);
    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    assert_eq!(world.leave(&[("m", None)]), [ErrorCode::None]);

    let error = world
        .consumer_heartbeat(&plain_heartbeat("m", 2))
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownMemberId);
    assert!(world.consumer_heartbeat(&join_heartbeat("m")).is_ok());
}

#[test]
fn classic_members_of_a_consumer_group_get_new_partitions() {
    let mut world = harness_with_policy(MigrationPolicy::Upgrade);
    let a = setup_one_member(&mut world, &ALL);
    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    assert_eq!(world.leave(&[("m", None)]), [ErrorCode::None]);

    world.heartbeat(&a, Some("a"), 1);
    assert_eq!(targeted_partitions(&world), ALL);

    add_partition(&mut world);
    world.heartbeat(&a, Some("a"), 1);
    assert_eq!(targeted_partitions(&world), [0, 1, 2, 3, 4]);
}

#[test]
fn switch_to_a_pattern_without_a_match_hands_over_the_partitions() {
    let mut world = new_harness();
    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    world.consumer_heartbeat(&join_heartbeat("n")).unwrap();

    let switch = TestHeartbeat {
        topics: Some(Vec::new()),
        regex: Some("missing"),
        owned: Some(Vec::new()),
        ..plain_heartbeat("m", 2)
    };
    assert_eq!(assigned_after(&mut world, &switch), []);

    world.advance_ms(1);
    let assigned = assigned_after(&mut world, &plain_heartbeat("n", 3));
    assert_eq!(assigned, ALL.map(|index| (TOPIC_T, index)));
}

#[test]
fn static_member_does_not_inherit_the_pattern_of_its_previous_process() {
    let mut world = new_harness();
    let by_pattern = TestHeartbeat {
        topics: None,
        regex: Some("t"),
        ..static_heartbeat("a", "m")
    };
    world.consumer_heartbeat(&by_pattern).unwrap();
    world.advance_ms(1);
    let leave = TestHeartbeat {
        instance: Some("a"),
        ..plain_heartbeat("m", STATIC_LEAVE_EPOCH)
    };
    world.consumer_heartbeat(&leave).unwrap();

    let by_name = TestHeartbeat {
        topics: Some(vec!["u"]),
        ..static_heartbeat("a", "n")
    };
    assert_eq!(assigned_after(&mut world, &by_name), [(TOPIC_U, 0)]);
}

#[test]
fn static_member_can_repeat_its_join_but_not_with_another_instance_id() {
    let mut world = new_harness();
    let first = assigned_after(&mut world, &static_heartbeat("a", "m"));
    assert_eq!(
        assigned_after(&mut world, &static_heartbeat("a", "m")),
        first
    );

    let error = world
        .consumer_heartbeat(&static_heartbeat("b", "m"))
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::InvalidRequest);
}

#[test]
fn member_tombstone_alone_removes_the_target() {
    let mut world = new_harness();
    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    assert_eq!(world.leave(&[("m", None)]), [ErrorCode::None]);

    world.log.retain(|record| {
        !matches!(
            record,
            Record::ConsumerCurrent(_, None) | Record::ConsumerTargetMember(_, None)
        )
    });
    world.reload();
    assert_eq!(consumer_group(&world).target_assignment("m"), None);
    assert_eq!(
        assigned_after(&mut world, &join_heartbeat("n")).len(),
        ALL.len()
    );
}

#[test]
fn rebalancing_classic_group_is_described_without_assignments() {
    let mut world = new_harness();
    let a = setup_one_member(&mut world, &ALL);
    join_second_member(&mut world, &a, &[]);

    let ticket = world.send_request(5, |groups, cx, effects| {
        groups.describe(cx, &["g"], false, effects)
    });
    let Some(Ok(Reply::Describe(groups))) = world.take_reply(ticket) else {
        panic!("expected a DescribeGroups response");
    };
    let sizes: Vec<usize> = groups[0]
        .members
        .iter()
        .map(|member| member.member_assignment.len())
        .collect();
    assert_eq!(sizes, [0, 0]);
}

#[test]
fn tied_vote_for_the_assignor_does_not_keep_bumping_the_epoch() {
    let mut world = new_harness();
    for (member, assignor) in [("m", "range"), ("n", "uniform")] {
        let join = TestHeartbeat {
            assignor: Some(assignor),
            ..join_heartbeat(member)
        };
        world.consumer_heartbeat(&join).unwrap();
    }

    world.consumer_heartbeat(&plain_heartbeat("m", 2)).unwrap();
    world.consumer_heartbeat(&plain_heartbeat("n", 3)).unwrap();
    assert_eq!(consumer_group(&world).epoch(), 3);
}

#[test]
fn rejected_classic_join_keeps_an_empty_consumer_group() {
    let mut world = new_harness();
    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    assert_eq!(world.leave(&[("m", None)]), [ErrorCode::None]);

    let ticket = world.join(&join_request("stranger"));
    assert_eq!(
        to_error_code(world.join_response(ticket).error_code),
        ErrorCode::UnknownMemberId
    );
    assert!(consumer_group(&world).is_empty());
}

#[test]
fn record_of_another_group_type_replaces_a_group_whose_tombstones_are_gone() {
    let mut world = new_harness();
    world.consumer_heartbeat(&join_heartbeat("m")).unwrap();
    assert_eq!(world.leave(&[("m", None)]), [ErrorCode::None]);
    setup_one_member(&mut world, &ALL);

    world.log.retain(|record| !record.is_tombstone());
    world.reload();
    assert_eq!(classic_state(&world), classic::State::Stable);

    world
        .consumer_heartbeat(&static_heartbeat("a", "n"))
        .unwrap();
    world
        .log
        .retain(|record| !matches!(record, Record::Classic(_, None)));
    world.reload();
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["n"]
    );
}
