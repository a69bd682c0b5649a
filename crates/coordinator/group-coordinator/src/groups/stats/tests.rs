//! Tests that group events update the counters, and that replaying the log leaves the counters unchanged.

use super::{EventCounters, GroupCounts};
use crate::Settings;
use crate::groups::consumer::LEAVE_EPOCH;
use crate::groups::consumer::test_support::image_with_topics;
use crate::testing::{Harness, join_heartbeat, join_request, plain_heartbeat};
use types::ErrorCode;

fn short_timeout_settings() -> Settings {
    Settings {
        classic_initial_rebalance_delay_ms: 0,
        offsets_retention_ms: 100_000,
        offsets_retention_check_ms: 10_000,
        ..Settings::default()
    }
}

fn new_harness() -> Harness {
    Harness::with_image(short_timeout_settings(), image_with_topics(&[("t", 6)]))
}

fn take_counters(world: &mut Harness) -> EventCounters {
    world
        .shard
        .run_operation(|groups, _| groups.take_counters())
}

/// Returns the states that currently have classic groups, the states that currently have consumer groups, and the
/// number of committed offsets.
fn group_counts(world: &Harness) -> (Vec<&'static str>, Vec<&'static str>, u64) {
    let mut counts = GroupCounts::default();
    world.shard.state_machine().add_to_counts(&mut counts);
    let occupied = |states: &std::collections::BTreeMap<&'static str, u64>| {
        states
            .iter()
            .filter(|(_, count)| **count > 0)
            .map(|(state, _)| *state)
            .collect()
    };
    (
        occupied(&counts.classic),
        occupied(&counts.consumer),
        counts.offsets,
    )
}

#[test]
fn classic_group_states_and_rebalances_are_counted() {
    let mut world = new_harness();
    let (id, ticket) = world.join_new(&join_request(""));
    let generation = world.join_response(ticket).generation_id;
    assert_eq!(
        group_counts(&world),
        (vec!["CompletingRebalance"], vec![], 0)
    );
    assert_eq!(take_counters(&mut world), EventCounters::default());
    let synced = world.sync(&id, generation, &[(&id, b"all")]);
    drop(world.sync_response(synced));
    assert_eq!(
        take_counters(&mut world),
        EventCounters {
            classic_rebalances: 1,
            ..EventCounters::default()
        }
    );
    assert_eq!(group_counts(&world), (vec!["Stable"], vec![], 0));
    world.leave(&[(&id, None)]);
    assert_eq!(group_counts(&world), (vec!["Empty"], vec![], 0));
    assert_eq!(
        take_counters(&mut world),
        EventCounters::default(),
        "a group that becomes empty should not count a rebalance"
    );
}

#[test]
fn consumer_group_states_and_epoch_bumps_are_counted() {
    let mut world = new_harness();
    for member in ["a", "b"] {
        world
            .consumer_heartbeat(&join_heartbeat(member))
            .expect("the member should join");
    }
    assert_eq!(
        take_counters(&mut world),
        EventCounters {
            consumer_rebalances: 2,
            ..EventCounters::default()
        }
    );
    assert_eq!(
        group_counts(&world),
        (vec![], vec!["Assigning"], 0),
        "the assignment interval should not have elapsed"
    );
    world.advance_ms(1_000);
    world
        .consumer_heartbeat(&plain_heartbeat("a", 2))
        .expect("the heartbeat should succeed");
    assert_eq!(group_counts(&world), (vec![], vec!["Reconciling"], 0));
    for member in ["a", "b"] {
        world
            .consumer_heartbeat(&plain_heartbeat(member, LEAVE_EPOCH))
            .expect("the member should leave");
    }
    assert_eq!(group_counts(&world), (vec![], vec!["Empty"], 0));
    assert_eq!(
        take_counters(&mut world),
        EventCounters {
            consumer_rebalances: 2,
            ..EventCounters::default()
        }
    );
}

#[test]
fn offset_commits_deletions_and_expirations_are_counted() {
    let mut world = new_harness();
    for partition in 0..3 {
        assert_eq!(world.commit_offset("", -1, partition, 5), ErrorCode::None);
    }
    assert_eq!(
        world.commit_offset("stranger", 7, 0, 5),
        ErrorCode::UnknownMemberId,
        "the commit should be rejected and not counted"
    );
    assert_eq!(
        take_counters(&mut world),
        EventCounters {
            offset_commits: 3,
            ..EventCounters::default()
        }
    );
    assert_eq!(group_counts(&world), (vec!["Empty"], vec![], 3));
    assert_eq!(world.delete("g"), ErrorCode::None);
    assert_eq!(
        take_counters(&mut world),
        EventCounters {
            offset_deletions: 3,
            ..EventCounters::default()
        }
    );
    assert_eq!(world.commit_offset("", -1, 0, 5), ErrorCode::None);
    world.advance_ms(110_000);
    let both = EventCounters {
        offset_commits: 1,
        offset_expirations: 1,
        ..EventCounters::default()
    };
    assert_eq!(take_counters(&mut world), both);
    world.reload();
    assert_eq!(
        take_counters(&mut world),
        EventCounters::default(),
        "loading the log should not change the counters"
    );
}
