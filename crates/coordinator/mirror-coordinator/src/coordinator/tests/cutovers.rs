//! Tests which partitions and groups a cutover affects. Each topic has one partition.

mod lost_output;

use super::{commit, cutting_over, cycle, mirror};
use crate::stored::StoredPartition;
use crate::{
    GroupOffset, GroupOffsets, MirrorCoordinator, SampledPartition, SourceSample, StoredMirror,
};
use metadata::Mirror;
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorState};
use std::collections::BTreeSet;
use types::{TopicPartition, Uuid};

/// The topics, whose IDs are their indexes. All but `input` have transactions.
const TOPICS: [&str; 4] = ["_schemas", "credits", "debits", "input"];
const SCHEMAS: usize = 0;
const CREDITS: usize = 1;
const DEBITS: usize = 2;
const INPUT: usize = 3;

fn name(topic: usize) -> TopicPartition {
    TopicPartition::new(TOPICS[topic], 0)
}

/// Returns a coordinator with a recovery point at time 0 and offset 10.
fn started() -> MirrorCoordinator {
    let mut stored = StoredMirror::default();
    for topic in 0..TOPICS.len() {
        let partition = StoredPartition {
            topic_id: topic as u128,
            ..StoredPartition::default()
        };
        stored.partitions.insert(name(topic), partition);
    }

    let mut coordinator = MirrorCoordinator::new(stored);
    assert_eq!(
        cycle(&mut coordinator, Some(sample(0, [10; 4])), leaders([10; 4])),
        Some(0)
    );
    coordinator
}

/// Returns a sample in which the groups `app` and `reader` have read all of `input`. Only `app` uses transactions.
fn sample(time: i64, ends: [i64; 4]) -> SourceSample {
    let mut sample = SourceSample {
        time,
        has_all_groups: true,
        has_stable_groups: true,
        is_consistent: true,
        ..SourceSample::default()
    };

    for (topic, end) in ends.into_iter().enumerate() {
        let partition = SampledPartition {
            ends: vec![end; 2],
            stable_end: Some(end),
            ..SampledPartition::default()
        };
        sample.partitions.insert(name(topic), partition);
    }

    for (group, producers) in [("app", BTreeSet::from([7])), ("reader", BTreeSet::new())] {
        let offsets = GroupOffsets {
            offsets: [(name(INPUT), GroupOffset::at(ends[INPUT]))].into(),
            ..GroupOffsets::default()
        };
        sample.groups.insert(group.to_owned(), offsets);
        sample.offset_producers.insert(group.to_owned(), producers);
    }

    sample
}

/// Returns a sample that cannot become the recovery point.
fn inconsistent(time: i64, ends: [i64; 4]) -> Option<SourceSample> {
    Some(SourceSample {
        is_consistent: false,
        ..sample(time, ends)
    })
}

fn leaders(ends: [i64; 4]) -> Vec<MirrorLeaderStatus<'static>> {
    let leader = |(topic, end)| MirrorLeaderStatus {
        topic_id: Uuid(topic as u128),
        state: MirrorPartitionState::Mirroring.name().into(),
        mirrored_end_offset: end,
        log_end_offset: end,
        last_append_time: 60_000,
        is_verified: true,
        has_transactions: topic != INPUT,
        ..MirrorLeaderStatus::default()
    };

    ends.into_iter().enumerate().map(leader).collect()
}

/// Plans the cutover of all topics, and returns the mirror once its partitions have stopped at `ends`.
fn stop(coordinator: &mut MirrorCoordinator, kind: CutoverKind, ends: [i64; 4]) -> Mirror {
    let mut mirror = cutting_over(kind, &[]);
    coordinator.plan_cutover(&mirror);
    mirror.state = MirrorState::Stopping;

    let mut reports = leaders(ends);
    for report in &mut reports {
        report.state = MirrorPartitionState::Stopped.name().into();
    }
    coordinator.on_leaders(mirror.state, reports);
    mirror
}

fn input_offset(coordinator: &MirrorCoordinator, mirror: &Mirror, group: &str) -> i64 {
    coordinator.group_targets(mirror)[group].offsets[&name(INPUT)].offset
}

#[test]
fn rollback_leaves_out_schemas_and_rewinds_groups_without_transactions() {
    let coordinator = &mut started();
    let mut reports = leaders([20; 4]);
    reports[SCHEMAS].transactions.push(commit(1, 15));
    reports[CREDITS].transactions.push(commit(7, 15));
    cycle(coordinator, inconsistent(1_000, [20; 4]), reports);

    let progress = coordinator.progress(0, &mirror(), &TOPICS.into());
    let rollback_offsets: Vec<i64> = progress
        .partitions()
        .map(|(_, one)| one.rollback_offset)
        .collect();
    assert_eq!(
        rollback_offsets,
        [20, 10, 20, -1],
        "only credits has a later commit to remove"
    );

    let mirror = stop(coordinator, CutoverKind::RecoveryPoint, [20, 15, 20, 20]);

    let schemas = coordinator.directives(&mirror).next().unwrap();
    assert!(!schemas.cutover.unwrap().roll_back);
    assert_eq!(input_offset(coordinator, &mirror, "app"), 10);
    assert_eq!(input_offset(coordinator, &mirror, "reader"), 10);

    let note = coordinator.stored.cutover_notes.first().unwrap();
    assert!(note.ends_with("may be missing: reader"), "{note}");
}

#[test]
fn group_is_rolled_back_unless_the_source_proves_that_it_has_no_transactions() {
    type AddDoubt = fn(&mut SourceSample);
    let cases: [(AddDoubt, i64); 4] = [
        (|_| {}, 20),
        (|sample| sample.offset_producers.clear(), 10),
        (|sample| sample.is_from_mirror = true, 10),
        (|sample| sample.time = 4_000_000, 10),
    ];

    for (add_doubt, expected) in cases {
        let coordinator = &mut started();
        let mut sample = sample(1_000, [10, 10, 10, 20]);
        add_doubt(&mut sample);

        // A paused mirror keeps its recovery point, even if it has all records.
        coordinator.on_sample(MirrorState::Paused, Some(sample));
        coordinator.on_leaders(MirrorState::Paused, leaders([10, 10, 10, 20]));

        let mirror = stop(coordinator, CutoverKind::RecoveryPoint, [10, 10, 10, 20]);
        assert_eq!(input_offset(coordinator, &mirror, "reader"), expected);
    }
}

#[test]
fn old_recovery_point_blocks_a_failover_only_if_a_later_transaction_would_be_removed() {
    for (topic_with_commit, is_refused) in [(SCHEMAS, false), (CREDITS, true)] {
        let coordinator = &mut started();
        let mut reports = leaders([20; 4]);
        reports[topic_with_commit].transactions.push(commit(7, 15));
        cycle(coordinator, inconsistent(60_000, [20; 4]), reports);

        let blockers =
            coordinator.failover_blockers(&cutting_over(CutoverKind::RecentRecoveryPoint, &[]));

        assert_eq!(blockers.len(), usize::from(is_refused), "{blockers:?}");
        assert!(
            blockers
                .iter()
                .all(|reason| reason.contains("source is unavailable"))
        );
    }
}

/// Returns a coordinator that has seen the producer of `app` write to `credits` and `debits`, which are idle since.
fn after_transfer() -> MirrorCoordinator {
    let mut coordinator = started();
    let mut reports = leaders([10, 20, 20, 10]);
    reports[CREDITS].transactions.push(commit(7, 15));
    reports[DEBITS].transactions.push(commit(7, 15));

    for time in [1_000, 4_000] {
        cycle(
            &mut coordinator,
            Some(sample(time, [10, 20, 20, 10])),
            reports.clone(),
        );
    }
    coordinator
}

#[test]
fn selection_must_not_split_a_known_transaction() {
    let coordinator = after_transfer();

    let blockers =
        coordinator.promotion_blockers(&cutting_over(CutoverKind::Promotion, &["debits"]));
    assert_eq!(
        blockers,
        [
            "a transactional producer writes to both debits and credits, so they must move together. Add credits to \
          --topics"
        ]
    );

    let outputs = ["credits", "debits"];
    assert!(
        coordinator
            .promotion_blockers(&cutting_over(CutoverKind::Promotion, &outputs))
            .is_empty()
    );

    let blockers = coordinator.failover_blockers(&cutting_over(CutoverKind::KeepAll, &outputs));
    assert!(
        blockers[0].contains("group app") && blockers[0].contains("Add input"),
        "{blockers:?}"
    );
}

#[test]
fn selection_must_not_split_a_group() {
    let coordinator = &mut started();
    let mut sample = sample(1_000, [10; 4]);
    let reader = sample.groups.get_mut("reader").unwrap();
    reader.offsets.insert(name(DEBITS), GroupOffset::at(3));
    cycle(coordinator, Some(sample), leaders([10; 4]));

    let blockers = coordinator.failover_blockers(&cutting_over(CutoverKind::KeepAll, &["input"]));

    assert!(
        blockers[0].starts_with("group reader reads both input and debits"),
        "{blockers:?}"
    );
}

#[test]
fn promotion_waits_only_for_the_selected_topics() {
    let coordinator = &mut started();
    for time in [1_000, 2_000, 3_000] {
        cycle(
            coordinator,
            Some(sample(time, [10, time, 10, 10])),
            leaders([10; 4]),
        );
    }

    assert!(
        coordinator
            .promotion_blockers(&cutting_over(CutoverKind::Promotion, &["input"]))
            .is_empty()
    );

    let blockers = coordinator.promotion_blockers(&cutting_over(CutoverKind::Promotion, &[]));
    assert!(
        blockers[0].starts_with("credits-0 is still receiving records"),
        "{blockers:?}"
    );
}

#[test]
fn promotion_of_an_output_waits_until_its_group_has_its_last_offsets_here() {
    let coordinator = &mut started();
    let promotion = cutting_over(CutoverKind::Promotion, &["debits"]);

    // `credits` is behind, so the recovery point stays at time 0.
    for time in [1_000, 4_000] {
        cycle(
            coordinator,
            Some(sample(time, [10, 20, 20, 20])),
            leaders([10, 10, 20, 20]),
        );
    }
    let blockers = coordinator.promotion_blockers(&promotion);
    assert!(
        blockers[0].starts_with("group app has stopped"),
        "{blockers:?}"
    );

    cycle(
        coordinator,
        Some(sample(5_000, [10, 20, 20, 20])),
        leaders([10, 20, 20, 20]),
    );
    assert!(coordinator.promotion_blockers(&promotion).is_empty());
}

#[test]
fn transaction_with_a_topic_outside_the_mirror_is_not_called_atomic() {
    let coordinator = &mut after_transfer();
    assert_eq!(coordinator.atomicity_caveat(), None);

    let mut sample = sample(5_000, [10, 20, 20, 10]);
    sample
        .transaction_topics
        .insert(7, ["audit".to_owned()].into());
    cycle(coordinator, Some(sample), leaders([10, 20, 20, 10]));

    assert!(
        coordinator
            .atomicity_caveat()
            .unwrap()
            .contains("topic audit")
    );
}

#[test]
fn failover_does_not_split_a_group_from_transactions_that_the_source_does_not_explain() {
    let coordinator = &mut started();
    let mut sample = sample(1_000, [10; 4]);
    let unknown = sample.groups["app"].clone();
    sample.groups.insert("unknown".to_owned(), unknown);
    cycle(coordinator, Some(sample), leaders([10; 4]));

    for topic in ["input", "debits"] {
        let blockers =
            coordinator.failover_blockers(&cutting_over(CutoverKind::RecoveryPoint, &[topic]));

        assert!(
            blockers[0].starts_with("group unknown may have transactions"),
            "{blockers:?}"
        );
    }
}

#[test]
fn streams_application_may_move_its_own_topics_before_its_input() {
    let coordinator = &mut started();
    let repartition = TopicPartition::new("reader-by-key-repartition", 0);
    coordinator
        .stored
        .partitions
        .insert(repartition.clone(), StoredPartition::default());
    let reader = coordinator.stored.groups.get_mut("reader").unwrap();
    reader
        .offsets
        .insert(repartition.clone(), GroupOffset::at(3));

    let is_refused = |topic: &str, kind| {
        let selection = [topic.to_owned()].into();
        coordinator
            .topic_links()
            .iter()
            .any(|link| link.refusal(&selection, kind).is_some())
    };

    assert!(!is_refused(&repartition.topic, CutoverKind::Promotion));
    assert!(is_refused(&repartition.topic, CutoverKind::RecoveryPoint));
    assert!(is_refused("input", CutoverKind::Promotion));
}

#[test]
fn promotion_of_an_output_waits_for_the_lagging_input_of_a_group_that_has_just_stopped() {
    let coordinator = &mut started();
    for time in [1_000, 4_000] {
        cycle(
            coordinator,
            Some(sample(time, [10, 10, 10, 20])),
            leaders([10, 10, 10, 15]),
        );
    }

    let blockers =
        coordinator.promotion_blockers(&cutting_over(CutoverKind::Promotion, &["debits"]));

    let expected = "group reader has stopped at the source, and its offsets in input are still behind on this cluster";
    assert!(
        blockers.iter().any(|reason| reason == expected),
        "{blockers:?}"
    );
}
