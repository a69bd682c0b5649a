//! Tests of online migration: upgrading a live classic group, groups with members of both protocols, and downgrading.

use crate::groups::classic::{self, ClassicGroup};
use crate::groups::consumer::test_support::image_with_topics;
use crate::groups::consumer::{ConsumerGroup, LEAVE_EPOCH, MemberState, STATIC_LEAVE_EPOCH, State};
use crate::settings::{BoundedConfig, MigrationPolicy};
use crate::testing::{
    Harness, TestHeartbeat, TestJoin, join_heartbeat, join_request, plain_heartbeat, to_error_code,
};
use crate::{Group, Record, Settings};
use protocol::consumer_protocol;
use protocol::messages::consumer_protocol_assignment::{
    ConsumerProtocolAssignment, TopicPartition,
};
use protocol::messages::consumer_protocol_subscription as subscription;
use types::{ErrorCode, Uuid};

const TOPIC_T: Uuid = Uuid(1);

fn settings(migration: MigrationPolicy) -> Settings {
    let mut settings = Settings {
        classic_initial_rebalance_delay_ms: 0,
        ..Settings::default()
    };
    settings.consumer.assignment_interval = BoundedConfig {
        default_ms: 0,
        min_ms: 0,
        max_ms: 15_000,
    };
    settings.consumer.migration = migration;
    settings
}

fn new_harness() -> Harness {
    Harness::with_image(
        settings(MigrationPolicy::Bidirectional),
        image_with_topics(&[("t", 6)]),
    )
}

/// Encodes a subscription to `t` with the given owned partitions. Leaks the bytes, which is negligible in tests.
fn subscription_bytes(owned: &[i32]) -> &'static [u8] {
    let owned_partitions = vec![subscription::TopicPartition {
        topic: "t".into(),
        partitions: owned.to_vec(),
    }];
    let value = subscription::ConsumerProtocolSubscription {
        topics: vec!["t".into()],
        owned_partitions: if owned.is_empty() {
            Vec::new()
        } else {
            owned_partitions
        },
        ..Default::default()
    };
    consumer_protocol::subscription_bytes(&value, 3)
        .expect("the subscription should encode")
        .leak()
}

fn encode_assignment(partitions: &[i32]) -> Vec<u8> {
    let value = ConsumerProtocolAssignment {
        assigned_partitions: vec![TopicPartition {
            topic: "t".into(),
            partitions: partitions.to_vec(),
        }],
        ..Default::default()
    };
    consumer_protocol::assignment_bytes(&value, 3).expect("the subscription should encode")
}

fn decode_assigned_partitions(bytes: &[u8]) -> Vec<i32> {
    let topics =
        consumer_protocol::assigned_partitions(bytes).expect("the assignment should decode");
    topics
        .into_iter()
        .flat_map(|(_, partitions)| partitions)
        .collect()
}

fn join_with_owned_partitions(member: &str, owned: &[i32]) -> TestJoin {
    TestJoin {
        protocols: vec![("range", subscription_bytes(owned))],
        ..join_request(member)
    }
}

fn classic_group(world: &Harness) -> &ClassicGroup {
    match world.shard.state_machine().group("g") {
        Some(Group::Classic(group)) => group,
        other => panic!("expected a classic group, got {other:?}"),
    }
}

fn consumer_group(world: &Harness) -> &ConsumerGroup {
    match world.shard.state_machine().group("g") {
        Some(Group::Consumer(group, _)) => group,
        other => panic!("expected a consumer group, got {other:?}"),
    }
}

/// Creates a stable classic group with one member that owns all partitions. Returns its ID and the generation.
fn setup_classic_group(world: &mut Harness) -> (String, i32) {
    let (id, ticket) = world.join_new(&join_with_owned_partitions("", &[]));
    let generation = world.join_response(ticket).generation_id;
    let synced = world.sync(
        &id,
        generation,
        &[(&id, &encode_assignment(&[0, 1, 2, 3, 4, 5]))],
    );
    assert_eq!(world.sync_response(synced).0, ErrorCode::None);
    (id, generation)
}

/// Creates a group with one classic-protocol member and one consumer-protocol member, `m`, which divide the partitions
/// of topic `t` between them. Returns the classic member's ID and the epoch.
fn setup_mixed_group(world: &mut Harness) -> (String, i32) {
    let (id, generation) = setup_classic_group(world);
    let joined = world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be upgraded");
    assert_eq!(joined.member_epoch, generation + 1);
    assert_eq!(
        world.heartbeat(&id, None, generation),
        ErrorCode::RebalanceInProgress
    );
    let again = world.join(&join_with_owned_partitions(&id, &[0, 1, 2, 3, 4, 5]));
    let again = world.join_response(again);
    assert_eq!(
        (again.error_code, again.generation_id),
        (0, generation),
        "the member should revoke partitions before its epoch advances"
    );
    let synced = world.sync(&id, generation, &[]);
    let retained = decode_assigned_partitions(&world.sync_response(synced).1);
    assert_eq!(retained.len(), 3);
    assert_eq!(
        world.heartbeat(&id, None, generation),
        ErrorCode::RebalanceInProgress,
        "the member should be told to rejoin after revoking"
    );
    let again = world.join(&join_with_owned_partitions(&id, &retained));
    let epoch = world.join_response(again).generation_id;
    assert_eq!(epoch, generation + 1);
    let synced = world.sync(&id, epoch, &[]);
    assert_eq!(
        decode_assigned_partitions(&world.sync_response(synced).1),
        retained
    );
    let got = world
        .consumer_heartbeat(&plain_heartbeat("m", epoch))
        .expect("the partitions should be released");
    assert_eq!(
        got.assignment
            .map(|got| got.topic_partitions[0].partitions.len()),
        Some(3)
    );
    assert_eq!(consumer_group(world).state(), State::Stable);
    assert_eq!(world.heartbeat(&id, None, epoch), ErrorCode::None);
    (id, epoch)
}

#[test]
fn classic_group_with_member_upgrades_online() {
    let mut world = new_harness();
    let (id, epoch) = setup_mixed_group(&mut world);
    assert_eq!(
        consumer_group(&world).members()[&id]
            .classic
            .as_ref()
            .map(|classic| classic.session_timeout_ms),
        Some(10_000)
    );
    let before = consumer_group(&world).clone();
    world.reload();
    assert_eq!(
        consumer_group(&world),
        &before,
        "reloading should restore the same state"
    );
    assert_eq!(world.heartbeat(&id, None, epoch), ErrorCode::None);
    assert_eq!(
        world
            .describe_consumer("g")
            .members
            .iter()
            .map(|member| member.member_type)
            .collect::<Vec<_>>(),
        [0, 1]
    );
}

#[test]
fn upgrade_records_are_in_kafka_order() {
    let mut world = new_harness();
    setup_classic_group(&mut world);
    let mark = world.log.len();
    world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be upgraded");
    let [old, member, epoch, target, member_target, current, ..] = &world.log[mark..] else {
        panic!("{:?}", &world.log[mark..])
    };
    assert!(
        matches!(old, Record::Classic(_, None))
            && matches!(member, Record::ConsumerMember(_, Some(_)))
    );
    assert!(
        matches!(epoch, Record::Consumer(_, Some(_)))
            && matches!(target, Record::ConsumerTargetMember(_, Some(_)))
    );
    assert!(
        matches!(member_target, Record::ConsumerTarget(_, Some(_)))
            && matches!(current, Record::ConsumerCurrent(_, Some(_)))
    );
}

#[test]
fn upgrade_tells_waiting_members_to_rejoin() {
    let mut world = new_harness();
    let (id, generation) = setup_classic_group(&mut world);
    let (_, second) = world.join_new(&join_with_owned_partitions("", &[]));
    assert!(
        world.is_pending(second),
        "the join should wait for the first member"
    );
    world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be upgraded");
    assert_eq!(
        to_error_code(world.join_response(second).error_code),
        ErrorCode::RebalanceInProgress
    );
    assert_eq!(consumer_group(&world).members().len(), 3);
    assert_eq!(
        world.heartbeat(&id, None, generation),
        ErrorCode::RebalanceInProgress
    );
}

#[test]
fn group_downgrades_when_last_consumer_member_leaves() {
    let mut world = new_harness();
    let (id, epoch) = setup_mixed_group(&mut world);
    let mark = world.log.len();
    world
        .consumer_heartbeat(&plain_heartbeat("m", LEAVE_EPOCH))
        .expect("the member should leave");
    assert!(matches!(
        world.log.last(),
        Some(Record::Classic(_, Some(_)))
    ));
    assert!(
        world.log[mark..]
            .iter()
            .filter(|record| record.is_tombstone())
            .count()
            == 9
    );
    assert_eq!(
        classic_group(&world).state(),
        classic::State::PreparingRebalance
    );
    assert_eq!(
        world.heartbeat(&id, None, epoch),
        ErrorCode::RebalanceInProgress
    );
    assert_eq!(
        world.commit_offset(&id, epoch, 0, 5),
        ErrorCode::None,
        "the member should be able to commit before rejoining"
    );
    let again = world.join(&join_with_owned_partitions(&id, &[]));
    let again = world.join_response(again);
    assert_eq!(
        (again.generation_id, again.members.len()),
        (epoch + 1, 1),
        "the member should be the leader again"
    );
    let synced = world.sync(
        &id,
        epoch + 1,
        &[(&id, &encode_assignment(&[0, 1, 2, 3, 4, 5]))],
    );
    assert_eq!(
        decode_assigned_partitions(&world.sync_response(synced).1).len(),
        6
    );
}

#[test]
fn downgraded_group_survives_coordinator_failover() {
    let mut world = new_harness();
    let (id, epoch) = setup_mixed_group(&mut world);
    world
        .consumer_heartbeat(&plain_heartbeat("m", LEAVE_EPOCH))
        .expect("the member should leave");
    world.reload();
    assert_eq!(
        (
            classic_group(&world).state(),
            classic_group(&world).generation()
        ),
        (classic::State::PreparingRebalance, epoch),
        "the partitions of the member that left need a new owner"
    );
    assert_eq!(
        world.heartbeat(&id, None, epoch),
        ErrorCode::RebalanceInProgress
    );
    assert_eq!(
        decode_assigned_partitions(&classic_group(&world).members()[&id].assignment).len(),
        3,
        "the member should keep its partitions"
    );
}

#[test]
fn group_downgrades_when_last_consumer_member_times_out() {
    let mut world = new_harness();
    let (id, epoch) = setup_mixed_group(&mut world);
    for _ in 0..5 {
        world.advance_ms(9_000);
        world.heartbeat(&id, None, epoch);
    }
    assert_eq!(
        classic_group(&world).members().keys().collect::<Vec<_>>(),
        [&id]
    );
}

#[test]
fn migration_policy_controls_upgrade_and_downgrade() {
    let image = || image_with_topics(&[("t", 6)]);
    for (policy, up, down) in [
        (MigrationPolicy::Disabled, false, false),
        (MigrationPolicy::Upgrade, true, false),
        (MigrationPolicy::Downgrade, false, true),
        (MigrationPolicy::Bidirectional, true, true),
    ] {
        let mut world = Harness::with_image(settings(policy), image());
        setup_classic_group(&mut world);
        let upgraded = world.consumer_heartbeat(&join_heartbeat("m"));
        assert_eq!(upgraded.is_ok(), up, "{policy:?}: {upgraded:?}");
        if let Err(error) = upgraded {
            assert_eq!(error.code, ErrorCode::GroupIdNotFound);
        }
        let mut world = Harness::with_image(settings(policy), image());
        world
            .consumer_heartbeat(&join_heartbeat("m"))
            .expect("the group should be created");
        let joined = world.join(&join_with_owned_partitions("", &[]));
        let joined = world.join_response(joined);
        if policy == MigrationPolicy::Disabled {
            assert_eq!(
                to_error_code(joined.error_code),
                ErrorCode::InconsistentGroupProtocol
            );
            continue;
        }
        assert_eq!(
            to_error_code(joined.error_code),
            ErrorCode::MemberIdRequired
        );
        let joined = world.join(&join_with_owned_partitions(&joined.member_id, &[]));
        assert_eq!(
            world.join_response(joined).error_code,
            0,
            "a member of either protocol should be able to join"
        );
        world
            .consumer_heartbeat(&plain_heartbeat("m", LEAVE_EPOCH))
            .expect("the member should leave");
        assert_eq!(
            matches!(
                world.shard.state_machine().group("g"),
                Some(Group::Classic(_))
            ),
            down,
            "{policy:?}"
        );
    }
}

#[test]
fn non_upgradable_group_is_left_unchanged() {
    let mut world = new_harness();
    let other = world.join(&TestJoin {
        protocol_type: "connect",
        version: 3,
        ..join_request("")
    });
    drop(world.join_response(other));
    assert_eq!(
        world
            .consumer_heartbeat(&join_heartbeat("m"))
            .expect_err("a group of non-consumers should not be upgraded")
            .code,
        ErrorCode::GroupIdNotFound
    );
    let mut world = self::new_harness();
    let (id, ticket) = world.join_new(&join_with_owned_partitions("", &[]));
    let generation = world.join_response(ticket).generation_id;
    let mut with_data = encode_assignment(&[0]);
    let end = with_data.len() - 4;
    with_data[end..].copy_from_slice(&[0, 0, 0, 1]);
    with_data.push(7);
    let synced = world.sync(&id, generation, &[(&id, &with_data)]);
    assert_eq!(world.sync_response(synced).0, ErrorCode::None);
    let mark = world.log.len();
    let error = world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect_err("the upgrade should fail because user data would be lost");
    assert!(error.message.contains("custom assignor"), "{error}");
    assert_eq!(
        (world.log.len(), world.heartbeat(&id, None, generation)),
        (mark, ErrorCode::None)
    );
    let mut world = self::new_harness();
    let (id, ticket) = world.join_new(&join_request(""));
    let generation = world.join_response(ticket).generation_id;
    assert!(
        world
            .consumer_heartbeat(&join_heartbeat("m"))
            .expect_err("the upgrade should fail because `r` is not a valid subscription")
            .message
            .contains("malformed")
    );
    let synced = world.sync(&id, generation, &[]);
    assert_eq!(world.sync_response(synced).0, ErrorCode::None);
}

#[test]
fn classic_member_with_oversized_metadata_is_rejected() {
    let value = subscription::ConsumerProtocolSubscription {
        topics: vec!["t".into()],
        user_data: Some(vec![0; 20 << 20].into()),
        ..Default::default()
    };
    let wordy: &'static [u8] = consumer_protocol::subscription_bytes(&value, 3)
        .expect("the subscription should encode")
        .leak();
    let wordy = TestJoin {
        protocols: vec![("range", wordy)],
        ..join_request("")
    };
    let mut world = new_harness();
    let (id, ticket) = world.join_new(&wordy);
    let generation = world.join_response(ticket).generation_id;
    let error = world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect_err("the upgrade should fail because the record is too large");
    assert!(
        error.message.contains("too large to fit in a record"),
        "{error}"
    );
    assert_eq!(world.heartbeat(&id, None, generation), ErrorCode::None);
    let mut world = self::new_harness();
    world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be created");
    let joined = world.join(&TestJoin {
        version: 3,
        ..wordy
    });
    assert_eq!(
        to_error_code(world.join_response(joined).error_code),
        ErrorCode::UnknownServerError
    );
    assert!(
        world
            .log
            .iter()
            .all(|record| record.encoded_len() < 1 << 20)
    );
}

#[test]
fn classic_requests_with_wrong_generation_or_protocol_are_rejected() {
    let mut world = new_harness();
    let (id, epoch) = setup_mixed_group(&mut world);
    assert_eq!(
        world.heartbeat(&id, None, epoch - 1),
        ErrorCode::IllegalGeneration
    );
    assert_eq!(
        world.heartbeat("stranger", None, epoch),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        world.heartbeat("m", None, epoch),
        ErrorCode::UnknownMemberId,
        "a consumer protocol member should not be able to send Heartbeat"
    );
    let stale = world.sync(&id, epoch - 1, &[]);
    assert_eq!(world.sync_response(stale).0, ErrorCode::IllegalGeneration);
    let mine = *consumer_group(&world).members()[&id].assigned[&TOPIC_T]
        .keys()
        .next()
        .expect("the member should own partitions");
    assert_eq!(world.commit_offset(&id, epoch, mine, 5), ErrorCode::None);
    assert_eq!(
        world.commit_offset(&id, epoch + 1, mine, 6),
        ErrorCode::IllegalGeneration
    );
    assert_eq!(
        world.commit_offset(&id, epoch - 2, mine, 7),
        ErrorCode::IllegalGeneration
    );
    assert_eq!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", mine)
            .map(|known| known.offset),
        Some(5)
    );
    let other = world.join(&TestJoin {
        protocols: vec![("sticky", subscription_bytes(&[]))],
        ..join_request("x")
    });
    assert_eq!(
        to_error_code(world.join_response(other).error_code),
        ErrorCode::InconsistentGroupProtocol
    );
    let other = world.join(&TestJoin {
        protocol_type: "connect",
        ..join_with_owned_partitions("x", &[])
    });
    let rejected = world.join_response(other);
    assert_eq!(
        (to_error_code(rejected.error_code), &*rejected.member_id),
        (ErrorCode::InconsistentGroupProtocol, "")
    );
    let other = world.join(&TestJoin {
        protocols: vec![("range", b"")],
        ..join_request("x")
    });
    assert_eq!(
        to_error_code(world.join_response(other).error_code),
        ErrorCode::InconsistentGroupProtocol
    );
    assert_eq!(world.heartbeat(&id, None, epoch), ErrorCode::None);
}

#[test]
fn classic_member_is_removed_after_join_or_sync_timeout() {
    let mut world = new_harness();
    let (id, generation) = setup_classic_group(&mut world);
    world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be upgraded");
    for _ in 0..11 {
        assert_eq!(
            world.heartbeat(&id, None, generation),
            ErrorCode::RebalanceInProgress
        );
        world.advance_ms(5_500);
        world
            .consumer_heartbeat(&plain_heartbeat("m", generation + 1))
            .expect("the heartbeat should succeed");
    }
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["m"],
        "the member that never rejoined should be removed"
    );
    let late = world.join(&join_with_owned_partitions("late", &[]));
    assert_eq!(world.join_response(late).error_code, 0);
    for _ in 0..8 {
        world.advance_ms(8_000);
        world.heartbeat(
            "late",
            None,
            consumer_group(&world)
                .members()
                .get("late")
                .map_or(0, |late| late.epoch),
        );
        let epoch = consumer_group(&world).members()["m"].epoch;
        world
            .consumer_heartbeat(&plain_heartbeat("m", epoch))
            .expect("the heartbeat should succeed");
    }
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["m"],
        "the member that never sent SyncGroup should be removed"
    );
}

#[test]
fn classic_member_in_mixed_group_uses_its_own_session_timeout() {
    let mut world = new_harness();
    let (_, epoch) = setup_mixed_group(&mut world);
    world.advance_ms(9_999);
    assert_eq!(consumer_group(&world).members().len(), 2);
    world.advance_ms(1);
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["m"]
    );
    let all = world
        .consumer_heartbeat(&plain_heartbeat("m", epoch))
        .expect("the heartbeat should succeed")
        .assignment
        .expect("the member should get all partitions");
    assert_eq!(all.topic_partitions[0].partitions.len(), 6);
}

#[test]
fn classic_member_rejoins_when_its_partitions_are_released() {
    let mut world = new_harness();
    world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be created");
    let id = {
        let first = world.join(&join_with_owned_partitions("", &[]));
        world.join_response(first).member_id.to_string()
    };
    let joined = world.join(&join_with_owned_partitions(&id, &[]));
    let epoch = world.join_response(joined).generation_id;
    let synced = world.sync(&id, epoch, &[]);
    assert_eq!(
        decode_assigned_partitions(&world.sync_response(synced).1).len(),
        0
    );
    assert_eq!(
        consumer_group(&world).members()[&id].state,
        MemberState::UnreleasedPartitions
    );
    assert_eq!(
        world.heartbeat(&id, None, epoch),
        ErrorCode::None,
        "no rejoin is needed while m still owns the partitions"
    );
    let retained = world
        .consumer_heartbeat(&plain_heartbeat("m", epoch - 1))
        .expect("the heartbeat should succeed")
        .assignment
        .expect("the response should list the partitions to keep");
    let retained = vec![(TOPIC_T, retained.topic_partitions[0].partitions.clone())];
    world
        .consumer_heartbeat(&TestHeartbeat {
            owned: Some(retained),
            ..plain_heartbeat("m", epoch - 1)
        })
        .expect("the revocation should be accepted");
    assert_eq!(
        world.heartbeat(&id, None, epoch),
        ErrorCode::RebalanceInProgress,
        "the member should rejoin once the partitions are released"
    );
    let joined = world.join(&join_with_owned_partitions(&id, &[]));
    assert_eq!(world.join_response(joined).generation_id, epoch);
    let synced = world.sync(&id, epoch, &[]);
    assert_eq!(
        decode_assigned_partitions(&world.sync_response(synced).1).len(),
        3
    );
}

#[test]
fn leave_group_removes_members_of_both_protocols() {
    let mut world = new_harness();
    let (id, epoch) = setup_mixed_group(&mut world);
    assert_eq!(
        world.leave(&[("stranger", None), (&id, Some("i"))]),
        [ErrorCode::UnknownMemberId; 2]
    );
    assert_eq!(world.heartbeat(&id, None, epoch), ErrorCode::None);
    assert_eq!(world.leave_v2(&id), ErrorCode::None);
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["m"]
    );
    assert_eq!(world.leave(&[("m", None)]), [ErrorCode::None]);
    assert!(consumer_group(&world).is_empty());
}

#[test]
fn empty_consumer_group_keeps_offsets_when_it_becomes_a_classic_group() {
    let mut world = new_harness();
    world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be created");
    assert_eq!(world.commit_offset("m", 2, 0, 5), ErrorCode::None);
    world
        .consumer_heartbeat(&plain_heartbeat("m", LEAVE_EPOCH))
        .expect("the member should leave");
    let unknown_member = world.join(&join_with_owned_partitions("stranger", &[]));
    assert_eq!(
        to_error_code(world.join_response(unknown_member).error_code),
        ErrorCode::UnknownMemberId
    );
    setup_classic_group(&mut world);
    assert_eq!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .map(|known| known.offset),
        Some(5)
    );
    world.reload();
    assert_eq!(classic_group(&world).members().len(), 1);
    assert_eq!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .map(|known| known.offset),
        Some(5)
    );
}

#[test]
fn static_member_switching_to_classic_downgrades_without_rebalance() {
    let mut world = new_harness();
    world
        .consumer_heartbeat(&TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("m")
        })
        .expect("the group should be created");
    world
        .consumer_heartbeat(&TestHeartbeat {
            instance: Some("i"),
            ..plain_heartbeat("m", STATIC_LEAVE_EPOCH)
        })
        .expect("the temporary leave should succeed");
    let back = world.join(&TestJoin {
        instance: Some("i"),
        ..join_with_owned_partitions("", &[])
    });
    let back = world.join_response(back);
    let id = back.member_id.to_string();
    assert_eq!((back.error_code, back.generation_id), (0, 2));
    assert_eq!(classic_group(&world).state(), classic::State::Stable);
    let synced = world.sync(&id, 2, &[]);
    assert_eq!(
        decode_assigned_partitions(&world.sync_response(synced).1).len(),
        6,
        "the member should keep its partitions"
    );
    world.reload();
    assert_eq!(world.heartbeat(&id, Some("i"), 2), ErrorCode::None);
    // A consumer-protocol member with the same instance ID now replaces the classic member, which upgrades the group
    // again.
    let again = world
        .consumer_heartbeat(&TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("n")
        })
        .expect("the group should be upgraded");
    assert_eq!(
        again
            .assignment
            .map(|all| all.topic_partitions[0].partitions.len()),
        Some(6)
    );
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["n"]
    );
    assert_eq!(
        world.heartbeat(&id, Some("i"), 2),
        ErrorCode::FencedInstanceId
    );
}

#[test]
fn downgrade_rebalances_if_static_member_changes_subscription() {
    let mut world = Harness::with_image(
        settings(MigrationPolicy::Bidirectional),
        image_with_topics(&[("t", 6), ("u", 1)]),
    );
    world
        .consumer_heartbeat(&TestHeartbeat {
            instance: Some("i"),
            topics: Some(vec!["u"]),
            ..join_heartbeat("m")
        })
        .expect("the group should be created");
    let joined = world.join(&join_with_owned_partitions("x", &[]));
    assert_eq!(world.join_response(joined).error_code, 0);
    let back = world.join(&TestJoin {
        instance: Some("i"),
        ..join_with_owned_partitions("", &[])
    });
    assert_eq!(world.join_response(back).error_code, 0);
    assert_eq!(
        classic_group(&world).state(),
        classic::State::PreparingRebalance
    );
    assert_eq!(classic_group(&world).members().len(), 2);
}
