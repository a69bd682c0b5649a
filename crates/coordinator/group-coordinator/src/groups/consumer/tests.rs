//! Tests of the consumer protocol's state transitions, responses and log records.

use super::test_support::{add_broker, add_topic, image_with_topics};
use super::{ConsumerGroup, LEAVE_EPOCH, MemberState, STATIC_LEAVE_EPOCH, State};
use crate::settings::{BoundedConfig, ConsumerSettings};
use crate::testing::{Harness, TestHeartbeat, join_heartbeat, plain_heartbeat};
use crate::{Group, Record, Settings};
use protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use types::{ErrorCode, Timestamp, Uuid};

/// The topic `t`.
const TOPIC_T: Uuid = Uuid(1);

/// Returns settings with no assignment interval, so that every change computes a new target.
fn no_delay_settings() -> Settings {
    let assignment_interval = BoundedConfig {
        default_ms: 0,
        min_ms: 0,
        max_ms: 15_000,
    };
    Settings {
        consumer: ConsumerSettings {
            assignment_interval,
            ..ConsumerSettings::default()
        },
        ..Settings::default()
    }
}

/// Creates a coordinator with topic `t` (six partitions) and topic `u` (two).
fn new_harness(settings: Settings) -> Harness {
    Harness::with_image(settings, image_with_topics(&[("t", 6), ("u", 2)]))
}

fn consumer_group(world: &Harness) -> &ConsumerGroup {
    match world.shard.state_machine().group("g") {
        Some(Group::Consumer(group, _)) => group,
        other => panic!("expected a consumer group, got {other:?}"),
    }
}

fn member_state(world: &Harness, member: &str) -> MemberState {
    consumer_group(world).members()[member].state
}

/// Returns the partitions of `t` in a response, or `None` if it has no assignment.
fn assigned_partitions(response: &ConsumerGroupHeartbeatResponse<'_>) -> Option<Vec<i32>> {
    let topics = &response.assignment.as_ref()?.topic_partitions;
    Some(
        topics
            .iter()
            .filter(|topic| topic.topic_id == TOPIC_T)
            .flat_map(|topic| topic.partitions.clone())
            .collect(),
    )
}

/// Builds a heartbeat's owned partitions of `t`.
fn owned_partitions(partitions: &[i32]) -> Option<Vec<(Uuid, Vec<i32>)>> {
    Some(vec![(TOPIC_T, partitions.to_vec())])
}

fn error_code_of(
    response: Result<ConsumerGroupHeartbeatResponse<'_>, types::ApiError>,
) -> ErrorCode {
    response.map_or_else(|error| error.code, |_| ErrorCode::None)
}

fn heartbeat_ok(
    world: &mut Harness,
    heartbeat: &TestHeartbeat,
) -> ConsumerGroupHeartbeatResponse<'static> {
    world
        .consumer_heartbeat(heartbeat)
        .unwrap_or_else(|error| panic!("{heartbeat:?}: {error}"))
}

/// Returns abbreviated type names for the log records from index `mark` onward.
fn record_types_since(world: &Harness, mark: usize) -> String {
    let kind = |record: &Record| match record {
        Record::Classic(_, value) => {
            if value.is_some() {
                "classic"
            } else {
                "-classic"
            }
        }
        Record::Consumer(_, value) => {
            if value.is_some() {
                "epoch"
            } else {
                "-epoch"
            }
        }
        Record::ConsumerPartitions(..) => "-partitions",
        Record::ConsumerMember(_, value) => {
            if value.is_some() {
                "member"
            } else {
                "-member"
            }
        }
        Record::ConsumerTarget(_, value) => {
            if value.is_some() {
                "target"
            } else {
                "-target"
            }
        }
        Record::ConsumerTargetMember(_, value) => {
            if value.is_some() {
                "its-target"
            } else {
                "-its-target"
            }
        }
        Record::ConsumerCurrent(_, value) => {
            if value.is_some() {
                "current"
            } else {
                "-current"
            }
        }
        Record::ConsumerRegex(_, value) => {
            if value.is_some() {
                "regex"
            } else {
                "-regex"
            }
        }
        Record::Offset(_, value) | Record::LegacyOffset(_, value) => {
            if value.is_some() {
                "offset"
            } else {
                "-offset"
            }
        }
        other => panic!("not a consumer group record: {other:?}"),
    };
    world.log[mark..]
        .iter()
        .map(kind)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Creates a stable group in which `a` and `b` each own three partitions of `t`.
fn setup_two_members(world: &mut Harness) -> i32 {
    heartbeat_ok(world, &join_heartbeat("a"));
    let joined = heartbeat_ok(world, &join_heartbeat("b"));
    assert_eq!(
        (joined.member_epoch, assigned_partitions(&joined)),
        (3, Some(vec![])),
        "b should wait for a's partitions"
    );
    let must = heartbeat_ok(world, &plain_heartbeat("a", 2));
    let retained = assigned_partitions(&must).expect("a should be told to revoke partitions");
    assert_eq!((must.member_epoch, retained.len()), (2, 3));
    let moved = heartbeat_ok(
        world,
        &TestHeartbeat {
            owned: owned_partitions(&retained),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(moved.member_epoch, 3);
    let got = heartbeat_ok(world, &plain_heartbeat("b", 3));
    assert_eq!(assigned_partitions(&got).map(|got| got.len()), Some(3));
    assert_eq!(consumer_group(world).state(), State::Stable);
    3
}

#[test]
fn first_member_gets_all_partitions_in_one_heartbeat() {
    let mut world = new_harness(no_delay_settings());
    let joined = heartbeat_ok(&mut world, &join_heartbeat("a"));
    assert_eq!(
        (joined.member_id.as_deref(), joined.member_epoch),
        (Some("a"), 2),
        "a group should start at epoch 1"
    );
    assert_eq!(assigned_partitions(&joined), Some(vec![0, 1, 2, 3, 4, 5]));
    assert_eq!(joined.heartbeat_interval_ms, 5_000);
    assert_eq!(
        record_types_since(&world, 0),
        "member epoch its-target target current"
    );
    assert_eq!(consumer_group(&world).state(), State::Stable);
    let again = heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    assert_eq!(
        (again.member_epoch, assigned_partitions(&again)),
        (2, None),
        "an unchanged assignment should not be resent"
    );
    assert_eq!(world.log.len(), 5, "no records should be written");
    let full = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            epoch: 2,
            owned: owned_partitions(&[0]),
            ..join_heartbeat("a")
        },
    );
    assert_eq!(
        assigned_partitions(&full),
        Some(vec![0, 1, 2, 3, 4, 5]),
        "a full request should get the full assignment"
    );
}

#[test]
fn partitions_move_only_after_revocation() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    let mark = world.log.len();
    let b = heartbeat_ok(&mut world, &join_heartbeat("b"));
    assert_eq!((b.member_epoch, assigned_partitions(&b)), (3, Some(vec![])));
    assert_eq!(
        record_types_since(&world, mark),
        "member epoch its-target its-target target current"
    );
    assert_eq!(
        (member_state(&world, "a"), member_state(&world, "b")),
        (MemberState::Stable, MemberState::UnreleasedPartitions)
    );
    assert_eq!(consumer_group(&world).state(), State::Reconciling);
    let a = heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    let retained =
        assigned_partitions(&a).expect("the response should list the partitions to keep");
    assert_eq!(
        (a.member_epoch, member_state(&world, "a")),
        (2, MemberState::UnrevokedPartitions),
        "the epoch should not advance until the partitions are revoked"
    );
    let still = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: owned_partitions(&[0, 1, 2, 3, 4, 5]),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(
        (still.member_epoch, assigned_partitions(&still)),
        (2, None),
        "the member should not advance while it still owns the partitions"
    );
    let waiting = heartbeat_ok(&mut world, &plain_heartbeat("b", 3));
    assert_eq!(assigned_partitions(&waiting), None);
    let done = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: owned_partitions(&retained),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(
        (done.member_epoch, member_state(&world, "a")),
        (3, MemberState::Stable)
    );
    let got = assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("b", 3)))
        .expect("the partitions should be released");
    assert_eq!(got.len(), 3);
    assert!(retained.iter().all(|partition| !got.contains(partition)));
    assert_eq!(consumer_group(&world).state(), State::Stable);
}

#[test]
fn partitions_are_reassigned_when_their_member_leaves() {
    let mut world = new_harness(no_delay_settings());
    let epoch = setup_two_members(&mut world);
    let mark = world.log.len();
    let left = heartbeat_ok(&mut world, &plain_heartbeat("b", LEAVE_EPOCH));
    assert_eq!(
        (left.member_epoch, left.member_id.as_deref()),
        (LEAVE_EPOCH, Some("b"))
    );
    assert_eq!(
        record_types_since(&world, mark),
        "-current -its-target -member epoch"
    );
    assert_eq!(consumer_group(&world).state(), State::Assigning);
    let all = heartbeat_ok(&mut world, &plain_heartbeat("a", epoch));
    assert_eq!(
        (all.member_epoch, assigned_partitions(&all)),
        (epoch + 1, Some(vec![0, 1, 2, 3, 4, 5]))
    );
    assert_eq!(
        error_code_of(world.consumer_heartbeat(&plain_heartbeat("b", epoch))),
        ErrorCode::UnknownMemberId
    );
    heartbeat_ok(&mut world, &plain_heartbeat("a", LEAVE_EPOCH));
    assert_eq!(consumer_group(&world).state(), State::Empty);
    assert!(
        record_types_since(&world, mark).ends_with("-current -its-target -member epoch target"),
        "the empty group's target should be written"
    );
    assert_eq!(
        (
            consumer_group(&world).epoch(),
            consumer_group(&world).target_epoch()
        ),
        (epoch + 2, epoch + 2)
    );
}

#[test]
fn member_is_removed_after_session_timeout() {
    let mut world = new_harness(no_delay_settings());
    let epoch = setup_two_members(&mut world);
    world.advance_ms(44_000);
    heartbeat_ok(&mut world, &plain_heartbeat("a", epoch));
    world.advance_ms(1_000);
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["a"]
    );
    assert_eq!(
        error_code_of(world.consumer_heartbeat(&plain_heartbeat("b", epoch))),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("a", epoch)))
            .map(|all| all.len()),
        Some(6)
    );
}

#[test]
fn member_that_does_not_revoke_in_time_is_fenced() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            rebalance_ms: 10_000,
            ..join_heartbeat("a")
        },
    );
    heartbeat_ok(&mut world, &join_heartbeat("b"));
    heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    assert_eq!(member_state(&world, "a"), MemberState::UnrevokedPartitions);
    for _ in 0..9 {
        world.advance_ms(1_000);
        heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    }
    world.advance_ms(1_000);
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["b"],
        "heartbeats should not extend the revocation deadline"
    );
    assert_eq!(
        assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("b", 3)))
            .map(|all| all.len()),
        Some(6)
    );
}

#[test]
fn member_that_revokes_partitions_in_time_stays_in_group() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            rebalance_ms: 10_000,
            ..join_heartbeat("a")
        },
    );
    heartbeat_ok(&mut world, &join_heartbeat("b"));
    let retained = assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("a", 2)))
        .expect("the response should list the partitions to keep");
    world.advance_ms(9_999);
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: owned_partitions(&retained),
            ..plain_heartbeat("a", 2)
        },
    );
    world.advance_ms(20_000);
    assert_eq!(consumer_group(&world).members().len(), 2);
}

#[test]
fn wrong_member_epoch_is_fenced() {
    let mut world = new_harness(no_delay_settings());
    let epoch = setup_two_members(&mut world);
    let error_of = |world: &mut Harness, heartbeat: &TestHeartbeat| {
        error_code_of(world.consumer_heartbeat(heartbeat))
    };
    assert_eq!(
        error_of(&mut world, &plain_heartbeat("a", epoch + 1)),
        ErrorCode::FencedMemberEpoch
    );
    assert_eq!(
        error_of(&mut world, &plain_heartbeat("a", epoch - 1)),
        ErrorCode::FencedMemberEpoch,
        "the previous epoch should be fenced if no owned partitions are reported"
    );
    let retained: Vec<i32> = consumer_group(&world).members()["a"].assigned[&TOPIC_T]
        .keys()
        .copied()
        .collect();
    let lost_response = TestHeartbeat {
        owned: owned_partitions(&retained),
        ..plain_heartbeat("a", epoch - 1)
    };
    assert_eq!(
        heartbeat_ok(&mut world, &lost_response).member_epoch,
        epoch,
        "the previous epoch should be accepted after a lost response"
    );
    let too_much = TestHeartbeat {
        owned: owned_partitions(&[0, 1, 2, 3, 4, 5]),
        ..plain_heartbeat("a", epoch - 1)
    };
    assert_eq!(
        error_of(&mut world, &too_much),
        ErrorCode::FencedMemberEpoch
    );
    assert_eq!(
        error_of(&mut world, &plain_heartbeat("stranger", epoch)),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        error_of(
            &mut world,
            &TestHeartbeat {
                group: "absent",
                ..plain_heartbeat("a", epoch)
            }
        ),
        ErrorCode::GroupIdNotFound
    );
    // A fenced member rejoins with the same ID and gets its previous partitions.
    let again = heartbeat_ok(&mut world, &join_heartbeat("a"));
    assert_eq!(
        (again.member_epoch, assigned_partitions(&again)),
        (epoch, Some(retained))
    );
}

#[test]
fn offset_commits_and_fetches_with_wrong_epoch_are_rejected() {
    let mut world = new_harness(no_delay_settings());
    let epoch = setup_two_members(&mut world);
    let of_a = *consumer_group(&world).members()["a"].assigned[&TOPIC_T]
        .keys()
        .next()
        .expect("the member should own partitions");
    let of_b = *consumer_group(&world).members()["b"].assigned[&TOPIC_T]
        .keys()
        .next()
        .expect("the member should own partitions");
    assert_eq!(world.commit_offset("a", epoch, of_a, 5), ErrorCode::None);
    assert_eq!(
        world.commit_offset("a", epoch, of_b, 5),
        ErrorCode::None,
        "a member with the current epoch should be able to commit any partition"
    );
    assert_eq!(
        world.commit_offset("a", epoch + 1, of_a, 6),
        ErrorCode::StaleMemberEpoch
    );
    // The member is at epoch 3 but has owned the partition since epoch 2, so a commit with epoch 2 is accepted.
    assert_eq!(
        world.commit_offset("a", epoch - 1, of_a, 7),
        ErrorCode::None
    );
    assert_eq!(
        world.commit_offset("a", 1, of_a, 8),
        ErrorCode::StaleMemberEpoch
    );
    assert_eq!(
        world.commit_offset("a", epoch - 1, of_b, 9),
        ErrorCode::StaleMemberEpoch,
        "a stale commit for b's partition should be rejected"
    );
    assert_eq!(
        world.commit_offset("stranger", epoch, of_a, 9),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        world.commit_offset("", -1, of_a, 9),
        ErrorCode::UnknownMemberId,
        "a non-member should not commit while the group has members"
    );
    let offset = |world: &Harness, partition| {
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", partition)
            .map(|known| known.offset)
    };
    assert_eq!(
        (offset(&world, of_a), offset(&world, of_b)),
        (Some(7), Some(5))
    );
    assert_eq!(world.fetch_offsets(Some("a"), epoch), ErrorCode::None);
    assert_eq!(
        world.fetch_offsets(Some("a"), epoch - 1),
        ErrorCode::StaleMemberEpoch
    );
    assert_eq!(
        world.fetch_offsets(Some("stranger"), epoch),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        world.fetch_offsets(None, -1),
        ErrorCode::None,
        "an admin client should be able to fetch offsets"
    );
}

#[test]
fn member_can_commit_offsets_for_partition_pending_revocation() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    heartbeat_ok(&mut world, &join_heartbeat("b"));
    let retained = assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("a", 2)))
        .expect("the response should list the partitions to keep");
    let revoked = (0..6)
        .find(|partition| !retained.contains(partition))
        .expect("some partitions should be revoked");
    assert_eq!(world.commit_offset("a", 2, revoked, 5), ErrorCode::None);
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: owned_partitions(&retained),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(
        world.commit_offset("a", 2, revoked, 6),
        ErrorCode::StaleMemberEpoch
    );
}

#[test]
fn offset_commit_before_v9_is_rejected() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    assert_eq!(
        world.commit_offset_v(8, "a", 2, 0, 5),
        ErrorCode::UnsupportedVersion
    );
}

#[test]
fn static_member_regains_assignment_after_temporary_leave() {
    let mut world = new_harness(no_delay_settings());
    let fixed = TestHeartbeat {
        instance: Some("i"),
        ..join_heartbeat("a")
    };
    heartbeat_ok(&mut world, &fixed);
    let b = heartbeat_ok(&mut world, &join_heartbeat("b")).member_epoch;
    let retained = assigned_partitions(&heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..plain_heartbeat("a", 2)
        },
    ))
    .expect("the response should list the partitions to keep");
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            owned: owned_partitions(&retained),
            ..plain_heartbeat("a", 2)
        },
    );
    heartbeat_ok(&mut world, &plain_heartbeat("b", b));
    let mark = world.log.len();
    let left = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..plain_heartbeat("a", STATIC_LEAVE_EPOCH)
        },
    );
    assert_eq!(
        (left.member_epoch, record_types_since(&world, mark).as_str()),
        (STATIC_LEAVE_EPOCH, "current")
    );
    assert_eq!(
        assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("b", b))),
        None,
        "the static member's partitions should not be reassigned"
    );
    assert_eq!(
        world.commit_offset("a", b, retained[0], 5),
        ErrorCode::StaleMemberEpoch
    );
    let mark = world.log.len();
    let back = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("a2")
        },
    );
    assert_eq!(
        (back.member_epoch, assigned_partitions(&back)),
        (b, Some(retained.clone()))
    );
    assert_eq!(
        record_types_since(&world, mark),
        "-current -its-target -member member its-target current current"
    );
    assert_eq!(
        error_code_of(world.consumer_heartbeat(&TestHeartbeat {
            instance: Some("i"),
            ..plain_heartbeat("a", b)
        })),
        ErrorCode::FencedInstanceId
    );
    assert_eq!(
        error_code_of(world.consumer_heartbeat(&plain_heartbeat("a", b))),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        consumer_group(&world).epoch(),
        b,
        "there should be no rebalance"
    );
    assert_eq!(
        world.commit_offset("a2", b, retained[0], 6),
        ErrorCode::None
    );
}

#[test]
fn absent_static_member_is_removed_after_session_timeout() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("a")
        },
    );
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..plain_heartbeat("a", STATIC_LEAVE_EPOCH)
        },
    );
    world.advance_ms(44_999);
    assert_eq!(consumer_group(&world).members().len(), 1);
    world.advance_ms(1);
    assert!(consumer_group(&world).is_empty());
}

#[test]
fn instance_id_belongs_to_one_member() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("a")
        },
    );
    let other = world.consumer_heartbeat(&TestHeartbeat {
        instance: Some("i"),
        ..join_heartbeat("b")
    });
    assert_eq!(error_code_of(other), ErrorCode::UnreleasedInstanceId);
    let unknown = TestHeartbeat {
        instance: Some("j"),
        ..plain_heartbeat("a", 2)
    };
    assert_eq!(
        error_code_of(world.consumer_heartbeat(&unknown)),
        ErrorCode::UnknownMemberId
    );
    let for_good = TestHeartbeat {
        instance: Some("i"),
        ..plain_heartbeat("a", LEAVE_EPOCH)
    };
    heartbeat_ok(&mut world, &for_good);
    assert!(consumer_group(&world).is_empty());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("b")
        },
    );
}

#[test]
fn metadata_hash_detects_new_topics_and_partitions() {
    let mut world = new_harness(no_delay_settings());
    let both = TestHeartbeat {
        topics: Some(vec!["t", "later"]),
        ..join_heartbeat("a")
    };
    assert_eq!(
        assigned_partitions(&heartbeat_ok(&mut world, &both)).map(|all| all.len()),
        Some(6)
    );
    world.publish_metadata(
        |image| add_topic(image, Uuid(9), "elsewhere", &[vec![1]]),
        &[Uuid(9)],
    );
    assert_eq!(
        heartbeat_ok(&mut world, &plain_heartbeat("a", 2)).member_epoch,
        2,
        "an unsubscribed topic should not bump the epoch"
    );
    world.publish_metadata(
        |image| add_topic(image, Uuid(8), "later", &[vec![1], vec![1]]),
        &[Uuid(8)],
    );
    let mark = world.log.len();
    let more = heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    let topics = more
        .assignment
        .map_or(0, |assignment| assignment.topic_partitions.len());
    assert_eq!(
        (
            more.member_epoch,
            topics,
            record_types_since(&world, mark).as_str()
        ),
        (3, 2, "epoch its-target target current")
    );
    world.publish_metadata(
        |image| add_topic(image, TOPIC_T, "t", &vec![vec![1]; 8]),
        &[TOPIC_T],
    );
    assert_eq!(
        assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("a", 3)))
            .map(|all| all.len()),
        Some(8)
    );
}

#[test]
fn metadata_hash_detects_a_new_rack_without_a_topic_change() {
    let mut world = new_harness(no_delay_settings());
    assert_eq!(
        heartbeat_ok(&mut world, &join_heartbeat("a")).member_epoch,
        2
    );
    // Only broker 1 has replicas.
    for (broker, epoch) in [(2, 2), (1, 3)] {
        world.publish_metadata(|image| add_broker(image, broker, Some("r".to_owned())), &[]);
        assert_eq!(
            heartbeat_ok(&mut world, &plain_heartbeat("a", 2)).member_epoch,
            epoch,
            "broker {broker}"
        );
    }
}

#[test]
fn partitions_of_deleted_topic_are_revoked() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            topics: Some(vec!["t", "u"]),
            ..join_heartbeat("a")
        },
    );
    assert_eq!(world.commit_offset("a", 2, 0, 5), ErrorCode::None);
    let remove = protocol::messages::remove_topic_record::RemoveTopicRecord {
        topic_id: TOPIC_T,
        ..Default::default()
    };
    world.publish_metadata(
        |image| image.apply(&remove.into(), &mut metadata::MetadataChanges::default()),
        &[TOPIC_T],
    );
    let less = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: Some(vec![
                (TOPIC_T, vec![0, 1, 2, 3, 4, 5]),
                (Uuid(2), vec![0, 1]),
            ]),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(assigned_partitions(&less), Some(vec![]));
    assert_eq!(member_state(&world, "a"), MemberState::UnrevokedPartitions);
    let done = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: Some(vec![(Uuid(2), vec![0, 1])]),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(
        (done.member_epoch, consumer_group(&world).state()),
        (3, State::Stable)
    );
    assert_eq!(world.shard.state_machine().offsets().get("g", "t", 0), None);
}

#[test]
fn subscription_change_revokes_old_partitions() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    let mark = world.log.len();
    let other = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            topics: Some(vec!["u"]),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(
        (other.member_epoch, assigned_partitions(&other)),
        (2, Some(vec![])),
        "the member should revoke its partitions first"
    );
    assert_eq!(
        record_types_since(&world, mark),
        "member epoch its-target target current"
    );
    let done = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: Some(vec![]),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(
        (
            done.member_epoch,
            done.assignment.map_or(0, |all| all.topic_partitions.len())
        ),
        (3, 1)
    );
    // A member with an empty subscription stays in the group.
    let none = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            topics: Some(vec![]),
            owned: Some(vec![]),
            ..plain_heartbeat("a", 3)
        },
    );
    assert_eq!(
        (none.member_epoch, consumer_group(&world).state()),
        (4, State::Stable)
    );
}

#[test]
fn regex_topics_are_assigned_on_next_heartbeat() {
    let mut world = new_harness(no_delay_settings());
    let by_regex = TestHeartbeat {
        topics: None,
        regex: Some("t|u.*"),
        ..join_heartbeat("a")
    };
    let joined = heartbeat_ok(&mut world, &by_regex);
    assert_eq!(
        (joined.member_epoch, assigned_partitions(&joined)),
        (1, Some(vec![]))
    );
    assert_eq!(record_types_since(&world, 0), "member current");
    world.advance_ms(1);
    assert_eq!(record_types_since(&world, 2), "regex epoch");
    let got = heartbeat_ok(&mut world, &plain_heartbeat("a", 1));
    assert_eq!(
        (
            got.member_epoch,
            assigned_partitions(&got).map(|all| all.len())
        ),
        (2, Some(6))
    );
    world.advance_ms(10_001);
    world.publish_metadata(
        |image| add_topic(image, Uuid(8), "u2", &[vec![1]]),
        &[Uuid(8)],
    );
    heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    world.advance_ms(1);
    let more = heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    assert_eq!(
        (
            more.member_epoch,
            more.assignment.map_or(0, |all| all.topic_partitions.len())
        ),
        (3, 3)
    );
    heartbeat_ok(&mut world, &plain_heartbeat("a", LEAVE_EPOCH));
    assert!(
        matches!(
            &world.log[world.log.len() - 3..],
            [Record::ConsumerRegex(_, None), ..]
        ),
        "{:?}",
        world.log.last()
    );
    let invalid = world.consumer_heartbeat(&TestHeartbeat {
        topics: None,
        regex: Some("("),
        ..join_heartbeat("b")
    });
    assert_eq!(error_code_of(invalid), ErrorCode::InvalidRegularExpression);
}

#[test]
fn members_select_the_server_assignor() {
    let mut world = new_harness(no_delay_settings());
    let range = TestHeartbeat {
        assignor: Some("range"),
        ..join_heartbeat("a")
    };
    heartbeat_ok(&mut world, &range);
    assert_eq!(world.describe_consumer("g").assignor_name, "range");
    let other = world.consumer_heartbeat(&TestHeartbeat {
        assignor: Some("mine"),
        ..join_heartbeat("b")
    });
    let error = other.expect_err("an unknown assignor should be rejected");
    assert_eq!(error.code, ErrorCode::UnsupportedAssignor);
    assert_eq!(
        error.message,
        "ServerAssignor mine is not supported. Supported assignors: uniform, range."
    );
    let epoch = consumer_group(&world).epoch();
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            assignor: Some("uniform"),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(
        consumer_group(&world).epoch(),
        epoch + 1,
        "changing the assignor should bump the epoch"
    );
}

#[test]
fn target_assignment_is_computed_at_most_once_per_assignment_interval() {
    let mut world = new_harness(Settings::default());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    world.advance_ms(500);
    let b = heartbeat_ok(&mut world, &join_heartbeat("b"));
    assert_eq!(
        (
            b.member_epoch,
            consumer_group(&world).epoch(),
            consumer_group(&world).target_epoch()
        ),
        (2, 3, 2)
    );
    assert_eq!(consumer_group(&world).state(), State::Assigning);
    heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    assert_eq!(consumer_group(&world).target_epoch(), 2);
    world.advance_ms(500);
    heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    assert_eq!(consumer_group(&world).target_epoch(), 3);
    // When a member joins an empty group, the assignment is computed without waiting for the assignment interval.
    heartbeat_ok(&mut world, &plain_heartbeat("a", LEAVE_EPOCH));
    heartbeat_ok(&mut world, &plain_heartbeat("b", LEAVE_EPOCH));
    assert_eq!(
        assigned_partitions(&heartbeat_ok(&mut world, &join_heartbeat("c"))).map(|all| all.len()),
        Some(6)
    );
}

/// An oversized subscription must not be persisted, because a log that contains such a large record could not be loaded
/// again.
#[test]
fn oversized_subscription_is_rejected() {
    let long: &'static str = "x".repeat(30_000).leak();
    let mut world = new_harness(no_delay_settings());
    let heartbeat = TestHeartbeat {
        topics: Some(vec![long; 600]),
        ..join_heartbeat("m1")
    };
    assert_eq!(
        world
            .consumer_heartbeat(&heartbeat)
            .expect_err("18 MB")
            .code,
        ErrorCode::InvalidRequest
    );
    assert_eq!(world.log.len(), 0);
}

#[test]
fn full_group_rejects_new_members() {
    let mut settings = no_delay_settings();
    settings.consumer.size_max = 1;
    let mut world = new_harness(settings);
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("a")
        },
    );
    assert_eq!(
        error_code_of(world.consumer_heartbeat(&join_heartbeat("b"))),
        ErrorCode::GroupMaxSizeReached
    );
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..plain_heartbeat("a", STATIC_LEAVE_EPOCH)
        },
    );
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..join_heartbeat("a2")
        },
    );
}

#[test]
fn invalid_heartbeats_are_rejected_without_side_effects() {
    let mut world = new_harness(no_delay_settings());
    let error_of = |world: &mut Harness, heartbeat: TestHeartbeat| {
        error_code_of(world.consumer_heartbeat(&heartbeat))
    };
    for heartbeat in [
        join_heartbeat(""),
        plain_heartbeat("", 1),
        TestHeartbeat {
            group: "",
            ..join_heartbeat("a")
        },
        TestHeartbeat {
            instance: Some(""),
            ..join_heartbeat("a")
        },
        TestHeartbeat {
            rack: Some(" "),
            ..join_heartbeat("a")
        },
        TestHeartbeat {
            rebalance_ms: -1,
            ..join_heartbeat("a")
        },
        TestHeartbeat {
            owned: None,
            ..join_heartbeat("a")
        },
        TestHeartbeat {
            owned: owned_partitions(&[1]),
            ..join_heartbeat("a")
        },
        TestHeartbeat {
            topics: None,
            ..join_heartbeat("a")
        },
        plain_heartbeat("a", STATIC_LEAVE_EPOCH),
        plain_heartbeat("a", -3),
    ] {
        assert_eq!(
            error_of(&mut world, heartbeat.clone()),
            ErrorCode::InvalidRequest,
            "{heartbeat:?}"
        );
    }
    assert_eq!(
        error_of(&mut world, plain_heartbeat("a", LEAVE_EPOCH)),
        ErrorCode::GroupIdNotFound
    );
    assert!(world.log.is_empty() && world.shard.state_machine().group("g").is_none());
    let response = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            version: 0,
            ..join_heartbeat("")
        },
    );
    assert_eq!(
        response.member_id.map(|id| id.len()),
        Some(22),
        "in version 0 the coordinator should generate the member ID"
    );
}

#[test]
fn group_survives_coordinator_failover() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            rebalance_ms: 10_000,
            ..join_heartbeat("a")
        },
    );
    heartbeat_ok(&mut world, &join_heartbeat("b"));
    let retained = assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("a", 2)))
        .expect("the response should list the partitions to keep");
    let before = consumer_group(&world).clone();
    world.reload();
    assert_eq!(
        consumer_group(&world),
        &before,
        "reloading during a reconciliation should restore the same state"
    );
    let moved = heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            owned: owned_partitions(&retained),
            ..plain_heartbeat("a", 2)
        },
    );
    assert_eq!(moved.member_epoch, 3);
    assert_eq!(
        assigned_partitions(&heartbeat_ok(&mut world, &plain_heartbeat("b", 3)))
            .map(|got| got.len()),
        Some(3)
    );
    world.advance_ms(44_999);
    assert_eq!(
        consumer_group(&world).members().len(),
        2,
        "sessions should start when the group is loaded"
    );
    world.advance_ms(1);
    assert!(consumer_group(&world).is_empty());
}

#[test]
fn rebalance_timeout_is_enforced_after_reload() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            rebalance_ms: 10_000,
            ..join_heartbeat("a")
        },
    );
    heartbeat_ok(&mut world, &join_heartbeat("b"));
    heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    world.reload();
    world.advance_ms(10_000);
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["b"]
    );
}

#[test]
fn records_in_unexpected_order_can_be_loaded() {
    let mut world = new_harness(no_delay_settings());
    setup_two_members(&mut world);
    heartbeat_ok(&mut world, &plain_heartbeat("b", LEAVE_EPOCH));
    let log = world.log.clone();
    let mut tombstones: Vec<Record> = log
        .iter()
        .filter(|record| record.is_tombstone())
        .cloned()
        .collect();
    tombstones.push(super::records::group_epoch_tombstone("g"));
    tombstones.push(crate::ClassicGroup::tombstone("g"));
    // Build a log whose records are in an unusual order. It contains tombstones for records that were already compacted
    // away, offset commits that precede their group's records, and duplicate records.
    world.log = tombstones
        .iter()
        .cloned()
        .chain(log.clone())
        .chain(log)
        .collect();
    world.reload();
    assert_eq!(
        consumer_group(&world).members().keys().collect::<Vec<_>>(),
        ["a"]
    );
    world.log.extend(tombstones);
    world.reload();
    assert!(world.shard.state_machine().group("g").is_none());
}

#[test]
fn group_and_its_offsets_can_be_deleted_only_when_group_is_empty() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    assert_eq!(world.commit_offset("a", 2, 0, 5), ErrorCode::None);
    assert_eq!(world.delete("g"), ErrorCode::NonEmptyGroup);
    heartbeat_ok(&mut world, &plain_heartbeat("a", LEAVE_EPOCH));
    let mark = world.log.len();
    assert_eq!(world.delete("g"), ErrorCode::None);
    assert_eq!(
        record_types_since(&world, mark),
        "-offset -target -partitions -epoch"
    );
    assert!(world.shard.state_machine().group("g").is_none());
    world.reload();
    assert!(world.shard.state_machine().group("g").is_none());
}

#[test]
fn offsets_expire_only_after_group_is_empty() {
    let week_ms = 7 * 24 * 3_600 * 1_000;
    let mut world = new_harness(Settings {
        offsets_retention_check_ms: week_ms / 2,
        ..no_delay_settings()
    });
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    assert_eq!(world.commit_offset("a", 2, 0, 5), ErrorCode::None);
    // Heartbeats keep the member alive for two weeks.
    for _ in 0..4 {
        world.advance_ms(44_000);
        heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
        world.now.wall = world.now.wall.plus_millis(week_ms / 2);
        world.now.monotonic = world.now.monotonic.plus_millis(1);
    }
    world
        .shard
        .run_operation(|groups, effects| groups.expire_offsets(world.now, effects));
    world.commit_staged_batches();
    assert!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .is_some(),
        "the offset should be kept while a subscribes to the topic"
    );
    heartbeat_ok(&mut world, &plain_heartbeat("a", LEAVE_EPOCH));
    let mark = world.log.len();
    world
        .shard
        .run_operation(|groups, effects| groups.expire_offsets(world.now, effects));
    world.commit_staged_batches();
    assert_eq!(
        record_types_since(&world, mark),
        "-offset -target -partitions -epoch"
    );
}

#[test]
fn group_with_only_offsets_is_converted_when_consumer_joins() {
    let mut world = new_harness(no_delay_settings());
    assert_eq!(world.commit_offset("", -1, 0, 5), ErrorCode::None);
    let mark = world.log.len();
    let joined = heartbeat_ok(&mut world, &join_heartbeat("a"));
    assert!(
        record_types_since(&world, mark).starts_with("-classic member epoch"),
        "{}",
        record_types_since(&world, mark)
    );
    assert_eq!(joined.member_epoch, 2);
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
    assert_eq!(
        heartbeat_ok(&mut world, &plain_heartbeat("a", 2)).member_epoch,
        2
    );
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
fn group_configs_apply_within_broker_bounds() {
    let mut world = new_harness(Settings::default());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    for (name, value) in [
        ("consumer.session.timeout.ms", "50000"),
        ("consumer.heartbeat.interval.ms", "99999"),
        ("consumer.assignment.interval.ms", "0"),
    ] {
        world.set_config(32, "g", name, value);
    }
    assert_eq!(
        heartbeat_ok(&mut world, &plain_heartbeat("a", 2)).heartbeat_interval_ms,
        15_000,
        "the interval should be capped at the broker's maximum"
    );
    assert_eq!(
        heartbeat_ok(&mut world, &join_heartbeat("b")).member_epoch,
        3,
        "the assignment should not be delayed"
    );
    world.advance_ms(49_999);
    assert_eq!(consumer_group(&world).members().len(), 2);
    world.advance_ms(1);
    assert!(consumer_group(&world).is_empty());
}

/// A target assignment whose timestamp is in the future must be recomputed without waiting for the assignment interval.
/// Such a timestamp occurs if this node's clock was set back or the previous coordinator's clock was ahead.
#[test]
fn target_assignment_with_future_timestamp_is_recomputed_immediately() {
    let mut world = new_harness(Settings::default());
    world.now.wall = Timestamp(10_000_000);
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    assert_eq!(
        heartbeat_ok(&mut world, &join_heartbeat("b")).member_epoch,
        2,
        "the target should be too recent to replace"
    );
    world.now.wall = Timestamp(8_000_000);
    assert_eq!(
        heartbeat_ok(&mut world, &plain_heartbeat("b", 2)).member_epoch,
        3
    );
}

#[test]
fn broker_assignment_interval_is_dynamic() {
    let mut world = new_harness(Settings::default());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    world.set_config(4, "", "group.consumer.assignment.interval.ms", "0");
    assert_eq!(
        heartbeat_ok(&mut world, &join_heartbeat("b")).member_epoch,
        3
    );
    world.set_config(32, "g", "consumer.assignment.interval.ms", "15000");
    assert_eq!(
        heartbeat_ok(&mut world, &join_heartbeat("c")).member_epoch,
        3,
        "the group config should take precedence"
    );
}

#[test]
fn per_broker_assignment_interval_overrides_cluster_default() {
    let mut world = new_harness(Settings::default());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    world.set_config(4, "", "group.consumer.assignment.interval.ms", "15000");
    world.set_config(4, "1", "group.consumer.assignment.interval.ms", "0");
    assert_eq!(
        heartbeat_ok(&mut world, &join_heartbeat("b")).member_epoch,
        3
    );
    world.set_config(4, "2", "group.consumer.assignment.interval.ms", "15000");
    assert_eq!(
        heartbeat_ok(&mut world, &join_heartbeat("c")).member_epoch,
        4,
        "another broker's config should not apply"
    );
}

#[test]
fn legacy_partition_metadata_is_deleted_on_next_refresh() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(&mut world, &join_heartbeat("a"));
    let key = protocol::messages::consumer_group_partition_metadata_key::ConsumerGroupPartitionMetadataKey {
        group_id: "g".into(),
    };
    world
        .log
        .push(Record::ConsumerPartitions(key, Some(Default::default())));
    world.reload();
    let mark = world.log.len();
    heartbeat_ok(&mut world, &plain_heartbeat("a", 2));
    assert_eq!(record_types_since(&world, mark), "-partitions");
}

#[test]
fn describe_shows_current_and_target_assignments() {
    let mut world = new_harness(no_delay_settings());
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            rack: Some("r1"),
            instance: Some("i"),
            ..join_heartbeat("a")
        },
    );
    heartbeat_ok(&mut world, &join_heartbeat("b"));
    heartbeat_ok(
        &mut world,
        &TestHeartbeat {
            instance: Some("i"),
            ..plain_heartbeat("a", 2)
        },
    );
    let described = world.describe_consumer("g");
    assert_eq!(
        (
            &*described.group_state,
            described.group_epoch,
            described.assignment_epoch
        ),
        ("Reconciling", 3, 3)
    );
    let count =
        |assignment: &protocol::messages::consumer_group_describe_response::Assignment<'_>| {
            assignment
                .topic_partitions
                .iter()
                .map(|topic| topic.partitions.len())
                .sum::<usize>()
        };
    let a = &described.members[0];
    assert_eq!(
        (count(&a.assignment), count(&a.target_assignment)),
        (6, 3),
        "partitions pending revocation should still belong to the member"
    );
    assert_eq!(
        (
            a.rack_id.as_deref(),
            a.instance_id.as_deref(),
            a.member_type
        ),
        (Some("r1"), Some("i"), 1)
    );
    assert_eq!(
        world.describe_consumer("absent").error_code,
        ErrorCode::GroupIdNotFound.code()
    );
}

#[test]
fn rebalance_history_records_rebalances_and_moves() {
    let mut world = new_harness(no_delay_settings());
    setup_two_members(&mut world);
    heartbeat_ok(&mut world, &plain_heartbeat("b", LEAVE_EPOCH));
    heartbeat_ok(&mut world, &plain_heartbeat("a", 3));
    let history = world.shard.state_machine().rebalance_history();
    let entries: Vec<(i32, usize, &str, usize)> = history
        .rebalances("g")
        .map(|one| {
            (
                one.generation,
                one.members,
                one.events[0].description.as_str(),
                one.moves.len(),
            )
        })
        .collect();
    assert_eq!(
        entries,
        [
            (2, 1, "a joined as a new member", 6),
            (3, 2, "b joined as a new member", 3),
            (4, 1, "left: b", 3)
        ]
    );
}
