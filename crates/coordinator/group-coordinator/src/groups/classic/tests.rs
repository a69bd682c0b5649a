//! Tests of the classic protocol's state transitions and the responses that clients receive.

use super::State;
use crate::testing::{Harness, TestJoin, join_request, to_error_code};
use crate::{ClassicGroup, Group, Record, Settings};
use coordinator_core::CurrentTime;
use types::ErrorCode;

fn no_delay_settings() -> Settings {
    Settings {
        classic_initial_rebalance_delay_ms: 0,
        ..Settings::default()
    }
}

fn classic_group(world: &Harness) -> &ClassicGroup {
    match world.shard.state_machine().group("g") {
        Some(Group::Classic(group)) => group,
        other => panic!("expected a classic group, got {other:?}"),
    }
}

/// Creates a stable group of `count` members, led by the first. Returns their IDs and the generation.
fn create_stable_group(world: &mut Harness, count: usize) -> (Vec<String>, i32) {
    let (leader, ticket) = world.join_new(&join_request(""));
    let mut generation = world.join_response(ticket).generation_id;
    let mut ids = vec![leader.clone()];
    let first = world.sync(&leader, generation, &[(&leader, b"all")]);
    assert_eq!(world.sync_response(first).0, ErrorCode::None);
    for _ in 1..count {
        let (id, joins) = world.join_new(&join_request(""));
        let rejoins: Vec<u64> = ids.iter().map(|id| world.join(&join_request(id))).collect();
        generation = world.join_response(joins).generation_id;
        rejoins
            .into_iter()
            .for_each(|ticket| drop(world.join_response(ticket)));
        ids.push(id);
        let assignments: Vec<(&str, &[u8])> =
            ids.iter().map(|id| (id.as_str(), id.as_bytes())).collect();
        let syncs: Vec<u64> = ids
            .iter()
            .rev()
            .map(|id| world.sync(id, generation, &assignments))
            .collect();
        syncs
            .into_iter()
            .for_each(|ticket| assert_eq!(world.sync_response(ticket).0, ErrorCode::None));
    }
    assert_eq!(classic_group(world).state(), State::Stable);
    (ids, generation)
}

#[test]
fn new_member_must_rejoin_with_assigned_member_id() {
    let mut world = Harness::new(no_delay_settings());
    let (id, ticket) = world.join_new(&join_request(""));
    assert!(
        id.starts_with("client-") && id.len() == "client-".len() + 36,
        "{id}"
    );
    let joined = world.join_response(ticket);
    assert_eq!((joined.generation_id, &*joined.leader), (1, id.as_str()));
    assert_eq!(
        joined.members.len(),
        1,
        "the leader should receive all members"
    );
    assert_eq!(joined.protocol_name.as_deref(), Some("range"));
    assert_eq!(classic_group(&world).state(), State::CompletingRebalance);
}

#[test]
fn join_before_v4_succeeds_without_member_id_required_error() {
    let mut world = Harness::new(no_delay_settings());
    let ticket = world.join(&TestJoin {
        version: 3,
        ..join_request("")
    });
    assert_eq!(world.join_response(ticket).error_code, 0);
}

#[test]
fn unused_pending_member_id_expires() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 1);
    let first = world.join(&join_request(""));
    assert_eq!(
        to_error_code(world.join_response(first).error_code),
        ErrorCode::MemberIdRequired
    );
    // The rebalance must wait for the new member, which has been given a member ID but has not yet rejoined with that
    // ID.
    let rejoin = world.join(&join_request(&ids[0]));
    assert!(world.is_pending(rejoin));
    world.advance_ms(10_000);
    assert_eq!(world.join_response(rejoin).generation_id, 2);
}

#[test]
fn new_members_extend_initial_rebalance_delay() {
    let mut world = Harness::new(Settings::default());
    let (_, first) = world.join_new(&join_request(""));
    world.advance_ms(2_999);
    assert!(world.is_pending(first));
    let (_, second) = world.join_new(&join_request(""));
    world.advance_ms(2_999);
    assert!(
        world.is_pending(first),
        "the second member should extend the initial delay"
    );
    world.advance_ms(2);
    assert_eq!(
        (
            world.join_response(first).generation_id,
            world.join_response(second).generation_id
        ),
        (1, 1)
    );
}

#[test]
fn initial_delay_is_capped_by_rebalance_timeout() {
    let mut world = Harness::new(Settings::default());
    let short = TestJoin {
        rebalance_ms: 7_000,
        ..join_request("")
    };
    let (_, first) = world.join_new(&short);
    for _ in 0..6 {
        world.advance_ms(1_000);
        world.join_new(&short);
    }
    assert!(world.is_pending(first));
    world.advance_ms(1_000);
    assert_eq!(world.join_response(first).generation_id, 1);
}

#[test]
fn followers_receive_the_leaders_assignment() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 3);
    assert_eq!(generation, 3);
    let again = world.sync(&ids[1], generation, &[]);
    assert_eq!(
        world.sync_response(again),
        (ErrorCode::None, ids[1].clone().into_bytes()),
        "a stable group should respond immediately"
    );
    let record = world.log.last().cloned();
    let Some(Record::Classic(_, Some(value))) = record else {
        panic!("expected the assignment in the log, got {record:?}")
    };
    assert_eq!((value.generation, value.members.len()), (3, 3));
}

#[test]
fn member_omitted_by_leader_gets_empty_assignment() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 2);
    let joins: Vec<u64> = ids.iter().map(|id| world.join(&join_request(id))).collect();
    let generation = joins
        .into_iter()
        .map(|ticket| world.join_response(ticket).generation_id)
        .max()
        .expect("two");
    let follower = world.sync(&ids[1], generation, &[]);
    assert!(world.is_pending(follower));
    let leader = classic_group(&world).members().keys().next().cloned();
    assert!(leader.is_some());
    let led = world.sync(&ids[0], generation, &[(&ids[0], b"x"), ("nobody", b"y")]);
    assert_eq!(world.sync_response(led).1, b"x");
    assert_eq!(world.sync_response(follower), (ErrorCode::None, Vec::new()));
}

#[test]
fn session_timeout_removes_member_and_triggers_rebalance() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    assert_eq!(world.heartbeat(&ids[0], None, generation), ErrorCode::None);
    assert_eq!(
        world.heartbeat(&ids[0], None, generation - 1),
        ErrorCode::IllegalGeneration
    );
    assert_eq!(
        world.heartbeat("stranger", None, generation),
        ErrorCode::UnknownMemberId
    );
    world.advance_ms(6_000);
    assert_eq!(world.heartbeat(&ids[0], None, generation), ErrorCode::None);
    world.advance_ms(6_000);
    // The other member sent no heartbeat for 12 s; its session timeout is 10 s.
    assert_eq!(
        world.heartbeat(&ids[0], None, generation),
        ErrorCode::RebalanceInProgress
    );
    assert_eq!(
        world.heartbeat(&ids[1], None, generation),
        ErrorCode::UnknownMemberId
    );
    let rejoin = world.join(&join_request(&ids[0]));
    assert_eq!(world.join_response(rejoin).generation_id, generation + 1);
}

#[test]
fn member_with_pending_join_request_does_not_time_out() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 2);
    let waiting = world.join(&TestJoin {
        session_ms: 6_000,
        ..join_request(&ids[0])
    });
    world.advance_ms(9_000);
    assert!(
        world.is_pending(waiting),
        "the other member's 10 s session should still be active"
    );
    world.advance_ms(60_000);
    let joined = world.join_response(waiting);
    assert_eq!(
        (joined.error_code, joined.members.len()),
        (0, 1),
        "the member that did not rejoin should be removed"
    );
}

#[test]
fn member_is_removed_after_rebalance_timeout() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    let leader = world.join(&TestJoin {
        rebalance_ms: 5_000,
        ..join_request(&ids[0])
    });
    for _ in 0..20 {
        world.advance_ms(3_000);
        world.heartbeat(&ids[1], None, generation);
    }
    assert_eq!(world.join_response(leader).members.len(), 1);
    assert_eq!(
        world.heartbeat(&ids[1], None, generation),
        ErrorCode::UnknownMemberId
    );
}

#[test]
fn member_that_never_syncs_is_removed() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 2);
    let short = |id: &str| TestJoin {
        rebalance_ms: 8_000,
        ..join_request(id)
    };
    let joins: Vec<u64> = ids.iter().map(|id| world.join(&short(id))).collect();
    let generation = joins
        .into_iter()
        .map(|ticket| world.join_response(ticket).generation_id)
        .max()
        .expect("two");
    let led = world.sync(&ids[0], generation, &[]);
    assert_eq!(world.sync_response(led).0, ErrorCode::None);
    for _ in 0..4 {
        world.advance_ms(2_000);
        world.heartbeat(&ids[0], None, generation);
        world.heartbeat(&ids[1], None, generation);
    }
    assert_eq!(
        world.heartbeat(&ids[1], None, generation),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        world.heartbeat(&ids[0], None, generation),
        ErrorCode::RebalanceInProgress
    );
}

#[test]
fn stale_generation_is_rejected_in_sync_and_commit() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    let stale = world.sync(&ids[0], generation - 1, &[]);
    assert_eq!(world.sync_response(stale).0, ErrorCode::IllegalGeneration);
    assert_eq!(
        world.commit_offset(&ids[0], generation - 1, 0, 5),
        ErrorCode::IllegalGeneration
    );
    assert_eq!(
        world.commit_offset("stranger", generation, 0, 5),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        world.commit_offset("", -1, 0, 5),
        ErrorCode::UnknownMemberId,
        "a non-member should not commit while the group has members"
    );
    assert_eq!(
        world.commit_offset(&ids[0], generation, 0, 5),
        ErrorCode::None
    );
    assert_eq!(
        world.commit_offset(&ids[0], generation - 1, 0, 3),
        ErrorCode::IllegalGeneration
    );
    assert_eq!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .map(|known| known.offset),
        Some(5),
        "unchanged"
    );
}

#[test]
fn fenced_instance_cannot_commit_offsets() {
    let mut world = Harness::new(no_delay_settings());
    let with_instance = |member: &str| TestJoin {
        instance: Some("i"),
        ..join_request(member)
    };
    let old = world.join(&with_instance(""));
    let old = world.join_response(old);
    let synced = world.sync(
        &old.member_id,
        old.generation_id,
        &[(&old.member_id, b"all")],
    );
    drop(world.sync_response(synced));
    let new = world.join(&with_instance(""));
    let new = world.join_response(new);
    assert_ne!(new.member_id, old.member_id);
    let commit = |world: &mut Harness, member: &str, generation: i32, offset: i64| {
        world.commit_offset_with_instance(9, member, Some("i"), generation, 0, offset)
    };
    assert_eq!(
        commit(&mut world, &new.member_id, new.generation_id, 5),
        ErrorCode::None
    );
    assert_eq!(
        commit(&mut world, &old.member_id, old.generation_id, 3),
        ErrorCode::FencedInstanceId
    );
    assert_eq!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .map(|known| known.offset),
        Some(5),
        "unchanged"
    );
}

#[test]
fn leader_failure_during_sync_triggers_rebalance() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 2);
    let joins: Vec<u64> = ids.iter().map(|id| world.join(&join_request(id))).collect();
    let generation = joins
        .into_iter()
        .map(|ticket| world.join_response(ticket).generation_id)
        .max()
        .expect("two");
    assert_eq!(classic_group(&world).state(), State::CompletingRebalance);
    let (leader, follower) = if classic_group(&world).is_leader(&ids[0]) {
        (&ids[0], &ids[1])
    } else {
        (&ids[1], &ids[0])
    };
    let waiting = world.sync(follower, generation, &[]);
    // Advance past the leader's session timeout of 10 s without the leader sending SyncGroup.
    for _ in 0..3 {
        assert!(world.is_pending(waiting));
        world.advance_ms(4_000);
    }
    assert_eq!(
        world.sync_response(waiting).0,
        ErrorCode::RebalanceInProgress
    );
    assert_eq!(
        world.heartbeat(leader, None, generation),
        ErrorCode::UnknownMemberId
    );
    let again = world.join(&join_request(follower));
    assert_eq!(world.join_response(again).generation_id, generation + 1);
}

#[test]
fn offset_commit_during_rebalance_is_allowed_only_in_join_phase() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    let first = world.join(&join_request(&ids[0]));
    assert_eq!(classic_group(&world).state(), State::PreparingRebalance);
    assert_eq!(
        world.commit_offset(&ids[1], generation, 0, 5),
        ErrorCode::None,
        "a member should be able to commit before revoking its partitions"
    );
    let second = world.join(&join_request(&ids[1]));
    let next = world.join_response(first).generation_id;
    drop(world.join_response(second));
    assert_eq!(
        world.commit_offset(&ids[1], next, 0, 6),
        ErrorCode::RebalanceInProgress
    );
}

#[test]
fn group_rebalances_on_each_leave_until_it_is_empty() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    assert_eq!(
        world.leave(&[(&ids[0], None), ("stranger", None)]),
        [ErrorCode::None, ErrorCode::UnknownMemberId]
    );
    assert_eq!(
        world.heartbeat(&ids[1], None, generation),
        ErrorCode::RebalanceInProgress
    );
    assert_eq!(world.leave(&[(&ids[1], None)]), [ErrorCode::None]);
    assert_eq!(classic_group(&world).state(), State::Empty);
    assert!(
        matches!(world.log.last(), Some(Record::Classic(_, Some(value))) if value.members.is_empty())
    );
    assert_eq!(
        world.commit_offset("", -1, 0, 1),
        ErrorCode::None,
        "an empty group should accept an admin client's commit"
    );
}

#[test]
fn static_member_rejoins_without_rebalance() {
    let mut world = Harness::new(no_delay_settings());
    let fixed = TestJoin {
        instance: Some("i1"),
        ..join_request("")
    };
    let first = world.join(&fixed);
    let first = world.join_response(first);
    let id = first.member_id.to_string();
    assert!(id.starts_with("i1-"), "{id}");
    let synced = world.sync(&id, 1, &[(&id, b"mine")]);
    assert_eq!(world.sync_response(synced).1, b"mine");
    let again = world.join(&fixed);
    let again = world.join_response(again);
    assert_eq!(
        (again.error_code, again.generation_id, again.skip_assignment),
        (0, 1, true)
    );
    assert_ne!(again.member_id, first.member_id);
    assert_eq!(again.leader, again.member_id);
    let new_id = again.member_id.to_string();
    let synced = world.sync(&new_id, 1, &[]);
    assert_eq!(
        world.sync_response(synced),
        (ErrorCode::None, b"mine".to_vec())
    );
    assert_eq!(
        world.heartbeat(&id, Some("i1"), 1),
        ErrorCode::FencedInstanceId
    );
    assert_eq!(world.heartbeat(&id, None, 1), ErrorCode::UnknownMemberId);
    assert_eq!(world.heartbeat(&new_id, Some("i1"), 1), ErrorCode::None);
    world.reload();
    assert_eq!(
        world.heartbeat(&new_id, Some("i1"), 1),
        ErrorCode::None,
        "the new member ID should be in the log"
    );
}

#[test]
fn static_leader_rejoining_before_v9_is_treated_as_follower() {
    let mut world = Harness::new(no_delay_settings());
    let fixed = TestJoin {
        instance: Some("i1"),
        version: 8,
        ..join_request("")
    };
    let first = world.join(&fixed);
    let id = world.join_response(first).member_id.to_string();
    let synced = world.sync(&id, 1, &[(&id, b"mine")]);
    drop(world.sync_response(synced));
    let again = world.join(&fixed);
    let again = world.join_response(again);
    assert_eq!(
        (&*again.leader, again.skip_assignment, again.members.len()),
        (id.as_str(), false, 0)
    );
}

/// Regression test: a generated member ID could exceed the maximum string length of a log record. Every later operation
/// on the same coordinator partition then panicked.
#[test]
fn generated_member_id_fits_maximum_string_length() {
    let long: &'static str = "\u{e9}".repeat(0x3fff).leak();
    let mut world = Harness::new(no_delay_settings());
    let ticket = world.join(&TestJoin {
        instance: Some(long),
        ..join_request("")
    });
    let joined = world.join_response(ticket);
    assert!(
        joined.member_id.len() <= 0x7fff && joined.member_id.starts_with("\u{e9}"),
        "{}",
        joined.member_id.len()
    );
    let ticket = world.sync(
        &joined.member_id,
        joined.generation_id,
        &[(&joined.member_id, b"all")],
    );
    assert_eq!(world.sync_response(ticket).0, ErrorCode::None);
    world.reload();
    assert_eq!(classic_group(&world).members().len(), 1);
}

/// An oversized assignment must not be persisted, because a log that contains such a large record could not be loaded
/// again.
#[test]
fn oversized_assignment_is_rejected() {
    let large: &'static [u8] = vec![0; 20 << 20].leak();
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    let tickets: Vec<u64> = ids.iter().map(|id| world.join(&join_request(id))).collect();
    tickets
        .into_iter()
        .for_each(|ticket| assert_eq!(world.join_response(ticket).generation_id, generation + 1));
    let waits = world.sync(&ids[1], generation + 1, &[]);
    let ticket = world.sync(&ids[0], generation + 1, &[(&ids[1], large)]);
    assert_eq!(world.sync_response(ticket).0, ErrorCode::UnknownServerError);
    assert_eq!(world.sync_response(waits).0, ErrorCode::UnknownServerError);
    assert_eq!(classic_group(&world).state(), State::PreparingRebalance);
    assert_eq!(
        world
            .shard
            .run_operation(|groups, _| groups.take_oversized_assignments()),
        1
    );
    let largest = world
        .log
        .iter()
        .map(Record::encoded_len)
        .max()
        .expect("some");
    assert!(largest < 1 << 20, "{largest}");
    let tickets: Vec<u64> = ids.iter().map(|id| world.join(&join_request(id))).collect();
    tickets
        .into_iter()
        .for_each(|ticket| assert_eq!(world.join_response(ticket).generation_id, generation + 2));
}

#[test]
fn static_member_with_oversized_metadata_triggers_rebalance() {
    let large: &'static [u8] = vec![0; 20 << 20].leak();
    let mut world = Harness::new(no_delay_settings());
    let first = world.join(&TestJoin {
        instance: Some("i"),
        ..join_request("")
    });
    let first = world.join_response(first);
    let ticket = world.sync(
        &first.member_id,
        first.generation_id,
        &[(&first.member_id, b"all")],
    );
    assert_eq!(world.sync_response(ticket).0, ErrorCode::None);
    let again = world.join(&TestJoin {
        instance: Some("i"),
        protocols: vec![("range", large)],
        ..join_request("")
    });
    assert_eq!(
        world.join_response(again).generation_id,
        first.generation_id + 1
    );
    let largest = world
        .log
        .iter()
        .map(Record::encoded_len)
        .max()
        .expect("some");
    assert!(largest < 1 << 20, "{largest}");
}

/// Regression test: a static member's session deadline passed while the member waited for the leader's assignment, and
/// the session was not restarted. If the member then failed to rejoin, the group waited for it forever.
#[test]
fn static_member_session_restarts_after_long_sync_wait() {
    let mut world = Harness::new(no_delay_settings());
    let leads = world.join(&TestJoin {
        instance: Some("a"),
        ..join_request("")
    });
    let leads = world.join_response(leads).member_id.into_owned();
    let follows = world.join(&TestJoin {
        instance: Some("b"),
        ..join_request("")
    });
    let again = world.join(&TestJoin {
        instance: Some("a"),
        ..join_request(&leads)
    });
    let generation = world.join_response(again).generation_id;
    let follows = world.join_response(follows).member_id.into_owned();
    let waits = world.sync(&follows, generation, &[]);
    for _ in 0..3 {
        world.advance_ms(5_000);
        assert_eq!(
            world.heartbeat(&leads, Some("a"), generation),
            ErrorCode::None
        );
    }
    assert_eq!(world.leave(&[("", Some("a"))]), [ErrorCode::None]);
    assert_eq!(world.sync_response(waits).0, ErrorCode::RebalanceInProgress);
    world.advance_ms(10_000);
    assert_eq!(
        classic_group(&world).state(),
        State::Empty,
        "all members should be removed"
    );
}

/// Regression test: with a rebalance timeout of zero, the coordinator thread spun forever while it waited for a static
/// member to rejoin.
#[test]
fn zero_rebalance_timeout_does_not_cause_busy_loop() {
    let mut world = Harness::new(no_delay_settings());
    let joining = |instance| TestJoin {
        instance: Some(instance),
        rebalance_ms: 0,
        ..join_request("")
    };
    let leads = world.join(&joining("a"));
    let leads = world.join_response(leads).member_id.into_owned();
    let ticket = world.sync(&leads, 1, &[(&leads, b"all")]);
    assert_eq!(world.sync_response(ticket).0, ErrorCode::None);
    let other = world.join(&joining("b"));
    assert_eq!(world.leave(&[("", Some("b"))]), [ErrorCode::None]);
    assert_eq!(
        to_error_code(world.join_response(other).error_code),
        ErrorCode::UnknownMemberId
    );
    world.advance_ms(9_000);
    assert_eq!(classic_group(&world).members().len(), 1);
    world.advance_ms(1_000);
    assert_eq!(classic_group(&world).state(), State::Empty);
}

/// Regression test: when the group's timer fired late, the join phase was completed before session deadlines that had
/// passed earlier were processed. Starting the new generation then renewed sessions that had already expired.
#[test]
fn overdue_deadlines_are_processed_in_order() {
    let mut world = Harness::new(no_delay_settings());
    let unresponsive = world.join(&TestJoin {
        instance: Some("a"),
        ..join_request("")
    });
    let unresponsive = world.join_response(unresponsive).member_id.into_owned();
    let ticket = world.sync(&unresponsive, 1, &[(&unresponsive, b"all")]);
    assert_eq!(world.sync_response(ticket).0, ErrorCode::None);
    let (id, ticket) = world.join_new(&join_request(""));
    let late = CurrentTime {
        monotonic: world.now.monotonic.plus_millis(70_000),
        wall: world.now.wall.plus_millis(70_000),
        correction: coordinator_core::ClockCorrection::NONE,
    };
    world.now = late;
    world.shard.tick(late);
    world.commit_staged_batches();
    let joined = world.join_response(ticket);
    let members: Vec<&str> = joined
        .members
        .iter()
        .map(|member| &*member.member_id)
        .collect();
    assert_eq!(
        (&*joined.leader, members),
        (id.as_str(), vec![id.as_str()]),
        "the timed-out member should be removed"
    );
}

#[test]
fn static_member_protocol_change_triggers_rebalance() {
    let mut world = Harness::new(no_delay_settings());
    let first = world.join(&TestJoin {
        instance: Some("i1"),
        ..join_request("")
    });
    let id = world.join_response(first).member_id.to_string();
    let synced = world.sync(&id, 1, &[]);
    drop(world.sync_response(synced));
    let other = TestJoin {
        instance: Some("i1"),
        protocols: vec![("range", b""), ("sticky", b"s")],
        ..join_request("")
    };
    let again = world.join(&other);
    assert_eq!(
        world.join_response(again).generation_id,
        1,
        "range should remain the selected protocol, without a rebalance"
    );
    let other = TestJoin {
        instance: Some("i1"),
        protocols: vec![("sticky", b"s"), ("range", b"")],
        ..join_request("")
    };
    let again = world.join(&other);
    let again = world.join_response(again);
    assert_eq!(
        (again.generation_id, again.protocol_name.as_deref()),
        (2, Some("sticky"))
    );
}

#[test]
fn static_member_can_be_removed_by_instance_id() {
    let mut world = Harness::new(no_delay_settings());
    let first = world.join(&TestJoin {
        instance: Some("i1"),
        ..join_request("")
    });
    drop(world.join_response(first));
    assert_eq!(
        world.leave(&[("", Some("i2")), ("", Some("i1"))]),
        [ErrorCode::UnknownMemberId, ErrorCode::None]
    );
    assert_eq!(classic_group(&world).state(), State::Empty);
}

#[test]
fn newer_join_replaces_pending_join() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 2);
    let older = world.join(&join_request(&ids[0]));
    let newer = world.join(&join_request(&ids[0]));
    assert_eq!(
        to_error_code(world.join_response(older).error_code),
        ErrorCode::RebalanceInProgress
    );
    assert!(world.is_pending(newer));
}

#[test]
fn incompatible_joins_are_rejected() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 1);
    let wrong_type = world.join(&TestJoin {
        protocol_type: "connect",
        ..join_request("")
    });
    assert_eq!(
        to_error_code(world.join_response(wrong_type).error_code),
        ErrorCode::InconsistentGroupProtocol
    );
    let wrong_name = world.join(&TestJoin {
        protocols: vec![("sticky", b"")],
        ..join_request("")
    });
    assert_eq!(
        to_error_code(world.join_response(wrong_name).error_code),
        ErrorCode::InconsistentGroupProtocol
    );
    let none = world.join(&TestJoin {
        group: "new",
        protocols: Vec::new(),
        ..join_request("")
    });
    assert_eq!(
        to_error_code(world.join_response(none).error_code),
        ErrorCode::InconsistentGroupProtocol
    );
    let short = world.join(&TestJoin {
        session_ms: 5_999,
        ..join_request("")
    });
    assert_eq!(
        to_error_code(world.join_response(short).error_code),
        ErrorCode::InvalidSessionTimeout
    );
    let unknown_member = world.join(&join_request("stranger"));
    assert_eq!(
        to_error_code(world.join_response(unknown_member).error_code),
        ErrorCode::UnknownMemberId
    );
    assert_eq!(
        classic_group(&world).members().keys().collect::<Vec<_>>(),
        ids.iter().collect::<Vec<_>>()
    );
}

/// Regression test: the coordinator used to search every other member's protocol list for each protocol of a joining
/// member. With many protocols, this took minutes and blocked all groups in the same coordinator partition.
#[test]
fn members_with_many_protocols_join_quickly() {
    let names = |prefix: char| -> Vec<(&'static str, &'static [u8])> {
        let own = (0..60_000).map(|number| &*format!("{prefix}{number}").leak());
        own.chain(["range"]).map(|name| (name, &b"r"[..])).collect()
    };
    let mut world = Harness::new(no_delay_settings());
    let (leader, ticket) = world.join_new(&TestJoin {
        protocols: names('a'),
        ..join_request("")
    });
    let generation = world.join_response(ticket).generation_id;
    let (_, joins) = world.join_new(&TestJoin {
        protocols: names('b'),
        ..join_request("")
    });
    let again = world.join(&TestJoin {
        protocols: names('a'),
        ..join_request(&leader)
    });
    assert_eq!(
        world.join_response(joins).protocol_name.as_deref(),
        Some("range")
    );
    assert_eq!(world.join_response(again).generation_id, generation + 1);
}

#[test]
fn most_preferred_protocol_is_selected() {
    let mut world = Harness::new(Settings::default());
    let votes = [["a", "b"], ["b", "a"], ["b", "a"]];
    let tickets: Vec<u64> = votes
        .iter()
        .map(|names| {
            let protocols = names.iter().map(|name| (*name, &b""[..])).collect();
            world
                .join_new(&TestJoin {
                    protocols,
                    ..join_request("")
                })
                .1
        })
        .collect();
    world.advance_ms(20_000);
    for ticket in tickets {
        assert_eq!(
            world.join_response(ticket).protocol_name.as_deref(),
            Some("b")
        );
    }
}

#[test]
fn full_group_rejects_new_members() {
    let mut world = Harness::new(Settings {
        classic_size_max: 2,
        ..no_delay_settings()
    });
    let (ids, generation) = create_stable_group(&mut world, 2);
    let third = world.join(&join_request(""));
    assert_eq!(
        to_error_code(world.join_response(third).error_code),
        ErrorCode::GroupMaxSizeReached
    );
    assert_eq!(
        world.heartbeat(&ids[0], None, generation),
        ErrorCode::None,
        "the existing member should be unaffected"
    );
}

#[test]
fn only_leader_triggers_rebalance_by_rejoining_with_same_protocols() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    let (leader, follower) = match classic_group(&world).is_leader(&ids[0]) {
        true => (&ids[0], &ids[1]),
        false => (&ids[1], &ids[0]),
    };
    let again = world.join(&join_request(follower));
    let again = world.join_response(again);
    assert_eq!((again.generation_id, again.members.len()), (generation, 0));
    let leads = world.join(&join_request(leader));
    assert!(world.is_pending(leads));
    assert_eq!(classic_group(&world).state(), State::PreparingRebalance);
}

#[test]
fn pending_sync_fails_when_new_rebalance_starts() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 2);
    let joins: Vec<u64> = ids.iter().map(|id| world.join(&join_request(id))).collect();
    let generation = joins
        .into_iter()
        .map(|ticket| world.join_response(ticket).generation_id)
        .max()
        .expect("two");
    let follower = if classic_group(&world).is_leader(&ids[0]) {
        &ids[1]
    } else {
        &ids[0]
    };
    let waiting = world.sync(follower, generation, &[]);
    world.join_new(&join_request(""));
    assert_eq!(
        world.sync_response(waiting).0,
        ErrorCode::RebalanceInProgress
    );
}

#[test]
fn group_survives_coordinator_failover() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 3);
    assert_eq!(
        world.commit_offset(&ids[1], generation, 4, 44),
        ErrorCode::None
    );
    world.reload();
    for id in &ids {
        assert_eq!(world.heartbeat(id, None, generation), ErrorCode::None);
        let synced = world.sync(id, generation, &[]);
        assert_eq!(world.sync_response(synced).1, id.as_bytes());
    }
    assert_eq!(
        world.commit_offset(&ids[1], generation, 4, 45),
        ErrorCode::None
    );
    world.advance_ms(10_000);
    assert_eq!(
        world.heartbeat(&ids[0], None, generation),
        ErrorCode::UnknownMemberId,
        "sessions should start when the group is loaded"
    );
}

#[test]
fn rebalance_history_records_joins_and_leaves() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, _) = create_stable_group(&mut world, 2);
    world.leave(&[(&ids[0], None)]);
    let events: Vec<String> = world
        .shard
        .state_machine()
        .rebalance_history()
        .rebalances("g")
        .flat_map(|rebalance| {
            rebalance
                .events
                .iter()
                .map(|event| event.description.clone())
        })
        .collect();
    assert!(
        events
            .iter()
            .any(|message| message.starts_with(&ids[1])
                && message.contains("joined as a new member")),
        "{events:?}"
    );
    assert!(
        events
            .iter()
            .any(|message| message.starts_with("left: ") && message.contains(&ids[0])),
        "{events:?}"
    );
}

/// Encodes a consumer assignment of the given partitions of topic `t`.
fn encode_assignment(partitions: &[u8]) -> Vec<u8> {
    let mut bytes = vec![
        0,
        0,
        0,
        0,
        0,
        1,
        0,
        1,
        b't',
        0,
        0,
        0,
        partitions.len() as u8,
    ];
    partitions
        .iter()
        .for_each(|partition| bytes.extend([0, 0, 0, *partition]));
    bytes.extend([0xff; 4]);
    bytes
}

#[test]
fn rebalance_history_records_partition_moves() {
    let mut world = Harness::new(no_delay_settings());
    let (ids, generation) = create_stable_group(&mut world, 2);
    let again = |world: &mut Harness, members: &[&String], shares: &[&[u8]]| {
        let joins: Vec<u64> = members
            .iter()
            .map(|id| world.join(&join_request(id)))
            .collect();
        let generation = joins
            .into_iter()
            .map(|join| world.join_response(join).generation_id)
            .max()
            .expect("members");
        let bytes: Vec<Vec<u8>> = shares
            .iter()
            .map(|share| encode_assignment(share))
            .collect();
        let shares: Vec<(&str, &[u8])> = members
            .iter()
            .zip(&bytes)
            .map(|(id, bytes)| (id.as_str(), bytes.as_slice()))
            .collect();
        let synced = world.sync(members[0], generation, &shares);
        assert_eq!(world.sync_response(synced).0, ErrorCode::None);
        generation
    };
    let first = again(&mut world, &[&ids[0], &ids[1]], &[&[0, 1], &[2]]);
    assert!(first > generation);
    world.leave(&[(&ids[1], None)]);
    again(&mut world, &[&ids[0]], &[&[1, 2]]);
    let history = world.shard.state_machine().rebalance_history();
    let moves = &history
        .rebalances("g")
        .last()
        .expect("a rebalance should be recorded")
        .moves;
    let summaries: Vec<(i32, Option<&str>, Option<&str>)> = moves
        .iter()
        .map(|one| (one.partition, one.from.as_deref(), one.to.as_deref()))
        .collect();
    assert_eq!(
        summaries,
        [
            (0, Some(ids[0].as_str()), None),
            (2, Some(ids[1].as_str()), Some(ids[0].as_str()))
        ]
    );
    let json =
        String::from_utf8(history.rebalances_json("g")).expect("the JSON should be valid UTF-8");
    assert!(
        json.starts_with('[') && json.contains(r#""partition":2"#) && json.contains("left: "),
        "{json}"
    );
}

#[test]
fn rebalance_history_records_static_member_rejoin() {
    let mut world = Harness::new(no_delay_settings());
    let one = TestJoin {
        instance: Some("i"),
        ..join_request("")
    };
    let join = world.join(&one);
    let joined = world.join_response(join);
    let (old, generation) = (joined.member_id.to_string(), joined.generation_id);
    let synced = world.sync(&old, generation, &[(&old, &encode_assignment(&[0]))]);
    assert_eq!(world.sync_response(synced).0, ErrorCode::None);
    let join = world.join(&one);
    let new = world.join_response(join).member_id.to_string();
    assert_ne!(new, old);
    let history = world.shard.state_machine().rebalance_history();
    let last = history
        .rebalances("g")
        .last()
        .expect("the rebalance should be recorded");
    assert_eq!(
        (last.is_rebalance, last.generation, last.members),
        (false, generation, 1)
    );
    assert!(
        last.events[0]
            .description
            .contains(&format!("{old} is fenced")),
        "{last:?}"
    );
    // Replacing the static member changed only the member ID of the partition's owner, so the partition does not count
    // as having moved.
    world.leave(&[(&new, Some("i"))]);
    let last = world
        .shard
        .state_machine()
        .rebalance_history()
        .rebalances("g")
        .last()
        .cloned()
        .expect("a rebalance should be recorded");
    assert_eq!(
        last.moves
            .iter()
            .map(|one| one.from.as_deref())
            .collect::<Vec<_>>(),
        [Some(new.as_str())]
    );
}
