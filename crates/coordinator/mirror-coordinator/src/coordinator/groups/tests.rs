//! Tests which offsets of a group the mirror may change.

use crate::OffsetOrigin::{Source, ThisCluster};
use crate::stored::StoredPartition;
use crate::{
    GroupCommit, GroupOffset, GroupOffsets, LocalOffset, LocalOffsets, MirrorCoordinator,
    OffsetOrigin, SourceSample, TopicRole, TopicRoles,
};
use protocol::mirror::MirrorState;
use protocol::mirror::OffsetCommitMode::{self, Follow, Own, Replace};
use types::TopicPartition;

fn partition(topic: &str, index: i32) -> TopicPartition {
    TopicPartition::new(topic, index)
}

fn at(offset: i64, is_share_group: bool) -> GroupOffsets {
    GroupOffsets {
        is_share_group,
        offsets: [(partition("t", 0), GroupOffset::at(offset))].into(),
    }
}

fn local(offset: i64, origin: OffsetOrigin) -> LocalOffset {
    LocalOffset {
        committed: GroupOffset::at(offset),
        origin,
    }
}

fn current(offset: i64, origin: OffsetOrigin) -> LocalOffsets {
    [(partition("t", 0), local(offset, origin))].into()
}

fn change(mut commit: GroupCommit) -> Option<(i64, OffsetCommitMode)> {
    let (offset, mode) = commit.offsets.remove(&partition("t", 0))?;
    Some((offset.offset, mode))
}

#[test]
fn only_a_copy_follows_the_source_in_both_directions() {
    let mut coordinator = MirrorCoordinator::default();

    for target in [100, 950] {
        for (origin, expected) in [(Source, Some((target, Follow))), (ThisCluster, None)] {
            let commit = coordinator.plan_group_commit(
                "g",
                &at(target, false),
                &current(900, origin),
                false,
            );
            assert_eq!(change(commit), expected);
        }
    }
}

#[test]
fn failback_replaces_an_offset_until_that_has_succeeded_once() {
    let mut coordinator = MirrorCoordinator::default();
    let targets = at(12, false);
    let own = current(12, ThisCluster);

    for _attempt in 0..2 {
        let commit = coordinator.plan_group_commit("g", &targets, &own, true);
        assert_eq!(change(commit), Some((12, Replace)));
    }

    coordinator.on_group_synced("g", &targets, true);
    let commit = coordinator.plan_group_commit("g", &at(20, false), &own, true);
    assert_eq!(change(commit), None);
}

#[test]
fn unmarked_copy_of_an_earlier_build_is_replaced() {
    let mut coordinator = MirrorCoordinator::default();
    let highest = &mut coordinator.stored.offset_origins.highest_copied_offsets;
    highest.insert(("g".to_owned(), partition("t", 0)), 7);

    for (offset, expected) in [(7, Some((9, Replace))), (8, None)] {
        let unmarked = current(offset, ThisCluster);
        let commit = coordinator.plan_group_commit("g", &at(9, false), &unmarked, false);
        assert_eq!(change(commit), expected);
    }
}

#[test]
fn share_group_follows_until_it_is_read_or_reset_here() {
    let mut coordinator = MirrorCoordinator::default();
    coordinator.plan_group_commit("g", &at(900, true), &LocalOffsets::new(), false);
    // The source deletes the group, and the coordinator changes.
    coordinator.forget_deleted_groups();
    let mut coordinator = MirrorCoordinator::new(coordinator.stored);

    for (current, expected) in [
        (current(900, Source), Some((100, Follow))),
        (current(900, ThisCluster), None),
        (current(500, Source), None),
    ] {
        let commit = coordinator.plan_group_commit("g", &at(100, true), &current, false);
        assert_eq!(change(commit), expected);
    }
}

#[test]
fn share_group_still_follows_after_many_failed_requests() {
    let mut coordinator = MirrorCoordinator::default();
    coordinator.plan_group_commit("g", &at(10, true), &LocalOffsets::new(), false);

    for target in 11..30 {
        let unchanged = current(10, Source);
        let commit = coordinator.plan_group_commit("g", &at(target, true), &unchanged, false);
        assert_eq!(change(commit), Some((target, Follow)));
    }
}

#[test]
fn group_that_has_moved_with_one_topic_does_not_follow_with_its_mirrored_input() {
    let repartition = partition("app-repartition", 0);
    let mut both = at(5, false);
    both.offsets.insert(repartition.clone(), GroupOffset::at(5));

    let mut coordinator = MirrorCoordinator::default();
    let stored = &mut coordinator.stored;
    stored.groups.insert("app".to_owned(), both);
    stored
        .departed
        .insert(repartition, StoredPartition::default());

    let sample = SourceSample {
        groups: ["app", "other"]
            .map(|id| (id.to_owned(), at(5, false)))
            .into(),
        has_all_groups: true,
        ..SourceSample::default()
    };
    let topics = TopicRoles::from([("t".to_owned(), TopicRole::Following)]);

    for _cycle in 0..2 {
        coordinator.on_sample(MirrorState::Mirroring, Some(sample.clone()));
        assert_eq!(
            Vec::from_iter(coordinator.following_groups(&topics)),
            ["other"]
        );

        coordinator = MirrorCoordinator::new(coordinator.stored);
    }
}

#[test]
fn rewind_keeps_the_origin() {
    let mut coordinator = MirrorCoordinator::default();
    coordinator.stored.truncations.insert(partition("t", 0), 5);

    for (current, expected) in [
        (current(9, Source), Some((5, Follow))),
        (current(9, ThisCluster), Some((5, Own))),
        (current(5, ThisCluster), None),
    ] {
        let commit = coordinator.plan_group_rewind("g", false, &current);
        assert_eq!(change(commit), expected);
    }
}

/// Regression test: a group whose dead member still had a session kept an offset that pointed into other records.
#[test]
fn rewind_is_repeated_until_it_succeeds_or_the_group_commits() {
    let mut coordinator = MirrorCoordinator::default();
    coordinator.stored.truncations.insert(partition("t", 0), 5);
    for group in ["dead", "alive", "rewound"] {
        coordinator.plan_group_rewind(group, false, &current(9, ThisCluster));
    }
    coordinator.forget_rewind("rewound");
    coordinator.stored.truncations.clear();

    let stored = serde_json::to_string(&coordinator.stored).unwrap();
    let mut successor = MirrorCoordinator::new(serde_json::from_str(&stored).unwrap());
    for (group, offset, expected) in [
        ("dead", 9, Some((5, Own))),
        ("alive", 7, None),
        ("alive", 9, None),
        ("rewound", 9, None),
    ] {
        let commit = successor.plan_group_rewind(group, false, &current(offset, ThisCluster));
        assert_eq!(change(commit), expected, "{group}");
    }
    assert_eq!(Vec::from_iter(successor.groups_awaiting_rewind()), ["dead"]);
}

#[test]
fn recreated_group_loses_the_copies_in_partitions_that_it_has_not_read_yet() {
    let mut coordinator = MirrorCoordinator::default();
    let targets = at(100, false);
    let groups = &mut coordinator.stored.groups;
    groups.insert("g".to_owned(), targets.clone());
    let current = [
        (partition("t", 0), local(900, Source)),
        (partition("t", 1), local(900, Source)),
        (partition("t", 2), local(900, ThisCluster)),
        (partition("deleted-at-source", 0), local(900, Source)),
    ];

    let commit = coordinator.plan_group_commit("g", &targets, &current.into(), false);

    assert_eq!(commit.deletions, [partition("t", 1)]);
}
