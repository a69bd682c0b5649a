//! Tests when samples become recovery points. Partition 0 has transactions, and partition 1 has none.

mod cutovers;

use super::MirrorCoordinator;
use crate::stored::StoredPartition;
use crate::{
    GroupOffset, GroupOffsets, RequestSpan, SampledPartition, SourceSample, StoredMirror, Tick,
};
use metadata::Mirror;
use protocol::messages::sync_mirror_replicas_response::{MirrorLeaderStatus, TransactionFragment};
use protocol::mirror::{CutoverKind, MirrorState};
use types::{TopicPartition, Uuid};

const HOUR_MS: i64 = 3_600_000;

fn new_coordinator() -> MirrorCoordinator {
    let partitions = (0..2)
        .map(|index| (TopicPartition::new("t", index), StoredPartition::default()))
        .collect();
    MirrorCoordinator::new(StoredMirror {
        partitions,
        ..StoredMirror::default()
    })
}

fn mirror() -> Mirror {
    Mirror::new(String::new(), Uuid::ZERO, String::new(), [].into())
}

/// Returns a mirror that waits for a cutover of `topics`, or of all topics if that is empty.
fn cutting_over(cutover: CutoverKind, topics: &[&str]) -> Mirror {
    Mirror {
        state: match cutover {
            CutoverKind::Promotion => MirrorState::Promoting,
            _ => MirrorState::FailingOver,
        },
        selection: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        cutover,
        ..mirror()
    }
}

fn sample(time: i64, end: i64) -> SourceSample {
    let partition = SampledPartition {
        start: Some(end / 2),
        ends: vec![end; 2],
        ..SampledPartition::default()
    };
    let partitions = (0..2)
        .map(|index| (TopicPartition::new("t", index), partition.clone()))
        .collect();
    SourceSample {
        time,
        partitions,
        has_all_groups: true,
        has_stable_groups: true,
        is_consistent: true,
        ..SourceSample::default()
    }
}

fn leaders(ends: [i64; 2]) -> Vec<MirrorLeaderStatus<'static>> {
    let leader = |(mirrored_end_offset, partition_index)| MirrorLeaderStatus {
        partition_index,
        mirrored_end_offset,
        is_verified: true,
        has_transactions: partition_index == 0,
        ..MirrorLeaderStatus::default()
    };
    ends.into_iter().zip(0..).map(leader).collect()
}

/// Returns a transaction with one record, whose commit marker is at `marker_offset`.
fn commit(producer_id: i64, marker_offset: i64) -> TransactionFragment {
    TransactionFragment {
        producer_id,
        first_offset: marker_offset - 1,
        last_offset: marker_offset - 1,
        marker_offset,
        ..TransactionFragment::default()
    }
}

/// Runs a cycle, and returns the time of the recovery point.
fn cycle(
    coordinator: &mut MirrorCoordinator,
    sample: Option<SourceSample>,
    leaders: Vec<MirrorLeaderStatus<'static>>,
) -> Option<i64> {
    coordinator.on_sample(MirrorState::Mirroring, sample);
    coordinator.on_leaders(MirrorState::Mirroring, leaders);
    coordinator
        .stored
        .recovery_point
        .as_ref()
        .map(|point| point.time)
}

/// Returns the rollback offset and the log start offset that partition 0 is given.
fn directive(coordinator: &MirrorCoordinator) -> (i64, i64) {
    let first = coordinator.directives(&mirror()).next().unwrap();
    (first.rollback_offset, first.log_start_offset)
}

#[test]
fn sample_is_used_once_all_partitions_have_reached_it() {
    let coordinator = &mut new_coordinator();
    assert_eq!(
        cycle(coordinator, Some(sample(1, 10)), leaders([50, 9])),
        None
    );
    assert_eq!(
        directive(coordinator),
        (10, 5),
        "compaction must not pass a possible recovery point"
    );
    assert_eq!(
        cycle(coordinator, Some(sample(2, 60)), leaders([60, 10])),
        Some(1)
    );
    assert_eq!(
        directive(coordinator),
        (10, 5),
        "the input of transactions that may be rolled back must remain"
    );

    coordinator.on_leaders(MirrorState::Stopping, leaders([60, 60]));
    assert_eq!(
        directive(coordinator),
        (10, 5),
        "a cutover freezes the recovery point"
    );
    assert_eq!(cycle(coordinator, None, leaders([60, 60])), Some(2));
}

#[test]
fn recovery_point_is_not_exact_once_a_groups_input_was_skipped() {
    let coordinator = &mut new_coordinator();
    for (time, ends, log_start, is_exact) in [
        (10, [10, 10], 10, true),
        (20, [20, 10], 15, false),
        (30, [30, 30], 15, true),
    ] {
        let (mut sample, mut leaders) = (sample(time, time), leaders(ends));
        let offsets = [(TopicPartition::new("t", 0), GroupOffset::at(time))].into();
        sample.groups.insert(
            "g".to_owned(),
            GroupOffsets {
                is_share_group: false,
                offsets,
            },
        );
        leaders[0].log_start_offset = log_start;
        cycle(coordinator, Some(sample), leaders);
        assert_eq!(
            coordinator
                .stored
                .recovery_point
                .as_ref()
                .unwrap()
                .has_exact_groups,
            is_exact
        );
        assert_eq!(coordinator.stored.missing_input_note.is_none(), is_exact);
    }
}

#[test]
fn incomplete_evidence_gives_no_recovery_point() {
    let inconsistent = SourceSample {
        is_consistent: false,
        ..sample(1, 10)
    };
    assert_eq!(
        cycle(
            &mut new_coordinator(),
            Some(inconsistent),
            leaders([20, 20])
        ),
        None
    );
    let changes: [fn(&mut MirrorLeaderStatus<'_>); 2] = [
        |leader| leader.is_verified = false,
        |leader| leader.transactions_from = 11,
    ];
    for change in changes {
        let mut reports = leaders([20, 20]);
        change(&mut reports[0]);
        assert_eq!(
            cycle(&mut new_coordinator(), Some(sample(1, 10)), reports),
            None
        );
    }
}

#[test]
fn lagging_partition_without_transactions_does_not_delay_the_recovery_point() {
    let (coordinator, plain) = (&mut new_coordinator(), TopicPartition::new("t", 1));
    cycle(coordinator, Some(sample(1, 10)), leaders([10, 10]));
    cycle(coordinator, Some(sample(2, 20)), leaders([20, 10]));
    assert!(
        coordinator.should_check_producers(3, &plain)
            && !coordinator.should_check_producers(2 * HOUR_MS, &plain)
    );
    let mut checked = sample(3, 30);
    checked
        .partitions
        .get_mut(&plain)
        .unwrap()
        .has_no_transactions = true;
    assert_eq!(
        cycle(coordinator, Some(checked), leaders([30, 10])),
        Some(3)
    );
}

#[test]
fn mirror_with_a_steady_lag_keeps_getting_recovery_points() {
    let coordinator = &mut new_coordinator();
    for time in 1_000..5_000 {
        let point = cycle(
            coordinator,
            Some(sample(time, time)),
            leaders([time - 600; 2]),
        );
        assert!(
            time < 1_600 || point >= Some(time - 700),
            "{point:?} at {time}"
        );
        assert!(coordinator.pending.len() <= 16);
    }
}

#[test]
fn recovery_point_expires_only_after_holding_back_new_records_for_an_hour() {
    let coordinator = &mut new_coordinator();
    cycle(coordinator, Some(sample(1, 10)), leaders([10, 10]));
    cycle(coordinator, Some(sample(2, 20)), leaders([20, 10]));
    for minute in 0..300 {
        assert_eq!(
            cycle(
                coordinator,
                Some(sample(3 + minute * 60_000, 20)),
                leaders([20, 10])
            ),
            Some(1)
        );
    }
    let mut points = (0..=61).map(|minute| {
        cycle(
            coordinator,
            Some(sample(5 * HOUR_MS + minute * 60_000, 30)),
            leaders([30 + minute, 10]),
        )
    });
    assert_eq!((points.nth(59), points.last()), (Some(Some(1)), Some(None)));
    assert_eq!(directive(coordinator), (30, 15));
}

#[test]
fn exact_group_offsets_are_preferred_unless_that_would_lose_two_seconds() {
    for (interval, first_inexact_point) in [(250, 1_500), (1_000, 1_000)] {
        let coordinator = &mut new_coordinator();
        cycle(coordinator, Some(sample(0, 10)), leaders([10, 10]));

        let mut points = (1..10).map(|index| {
            let inexact = SourceSample {
                has_stable_groups: false,
                ..sample(index * interval, 20)
            };
            cycle(coordinator, Some(inexact), leaders([20, 20]))
        });

        assert_eq!(
            points.find(|time| *time != Some(0)),
            Some(Some(first_inexact_point))
        );
    }
}

#[test]
fn truncation_below_the_recovery_point_discards_it() {
    let coordinator = &mut new_coordinator();
    cycle(coordinator, Some(sample(1, 10)), leaders([10, 10]));
    let mut reports = leaders([15, 10]);
    (reports[0].last_incident, reports[0].truncation_offset) = ("removed".into(), 9);
    assert_eq!(cycle(coordinator, None, reports.clone()), None);
    assert_eq!(cycle(coordinator, Some(sample(2, 10)), reports), Some(2));
}

#[test]
fn compaction_stays_below_a_transaction_that_a_rollback_would_abort() {
    let (coordinator, mut spanned) = (&mut new_coordinator(), sample(1, 10));
    for round in 0..3 {
        spanned.timeline.rounds.push(RequestSpan {
            sent: Tick(round * 10),
            received: Tick(round * 10 + 1),
        });
    }
    spanned
        .partitions
        .values_mut()
        .for_each(|partition| partition.ends.push(10));
    let mut reports = leaders([20, 9]);
    let (producer_id, first_offset, last_offset, marker_offset) = (7, 4, 12, 15);
    let fragment = TransactionFragment {
        producer_id,
        first_offset,
        last_offset,
        marker_offset,
        ..Default::default()
    };
    reports[0].transactions.push(fragment);
    assert_eq!(
        (
            cycle(coordinator, Some(spanned), reports),
            directive(coordinator).0
        ),
        (None, 4)
    );
    assert_eq!(
        (
            cycle(coordinator, None, leaders([20, 9])),
            directive(coordinator).0
        ),
        (None, 4)
    );
    assert_eq!(
        (
            cycle(coordinator, None, leaders([20, 10])),
            directive(coordinator).0
        ),
        (Some(1), 4)
    );
}

fn is_refused(coordinator: &MirrorCoordinator, kind: CutoverKind) -> bool {
    !coordinator
        .failover_blockers(&cutting_over(kind, &[]))
        .is_empty()
}

#[test]
fn default_failover_rolls_back_at_most_five_seconds() {
    // The last case is a new leader, which does not know when its records were appended.
    for (last_append_time, should_refuse) in [(6_000, false), (6_001, true), (-1, true)] {
        let coordinator = &mut new_coordinator();
        cycle(coordinator, Some(sample(1_000, 10)), leaders([10, 10]));

        let mut reports = leaders([20, 20]);
        reports[0].last_append_time = last_append_time;
        reports[0].transactions.push(commit(7, 15));
        // A partition without transactions is not rolled back.
        reports[1].last_append_time = HOUR_MS;
        cycle(coordinator, None, reports);

        assert_eq!(
            is_refused(coordinator, CutoverKind::RecentRecoveryPoint),
            should_refuse
        );
        assert!(!is_refused(coordinator, CutoverKind::RecoveryPoint));
        assert!(!is_refused(coordinator, CutoverKind::KeepAll));
    }
}

#[test]
fn default_failover_needs_a_report_from_each_partition_with_transactions() {
    let coordinator = &mut new_coordinator();
    cycle(coordinator, Some(sample(1, 10)), leaders([10, 10]));
    assert!(!is_refused(coordinator, CutoverKind::RecentRecoveryPoint));

    cycle(coordinator, None, leaders([10, 10]).split_off(1));

    assert!(is_refused(coordinator, CutoverKind::RecentRecoveryPoint));
}

#[test]
fn all_partitions_get_inner_rounds_while_transactions_reach_new_ones() {
    let coordinator = &mut new_coordinator();

    cycle(coordinator, Some(sample(1, 10)), leaders([10, 10]));
    assert!(coordinator.expects_first_transactions(2));

    cycle(coordinator, Some(sample(HOUR_MS, 20)), leaders([20, 20]));
    assert!(!coordinator.expects_first_transactions(HOUR_MS));
}

/// Regression test for a bug found by the simulator. The group skipped input whose output had not been mirrored.
#[test]
fn failover_needs_a_decision_if_a_partition_that_never_caught_up_may_have_transactions() {
    let coordinator = &mut new_coordinator();
    let refusal = |coordinator: &MirrorCoordinator| {
        coordinator.failover_refusal(CutoverKind::RecentRecoveryPoint)
    };

    let mut with_group = sample(1, 10);
    let group = GroupOffsets {
        is_share_group: false,
        offsets: [(TopicPartition::new("t", 1), GroupOffset::at(10))].into(),
    };
    with_group.groups.insert("g".to_owned(), group);

    let mut behind = leaders([0, 10]);
    behind[0].has_transactions = false;
    cycle(coordinator, Some(with_group), behind.clone());
    assert!(
        refusal(coordinator)
            .unwrap()
            .contains("t-0 has never caught up")
    );

    behind[0].mirrored_end_offset = 10;
    cycle(coordinator, None, behind);
    assert_eq!(refusal(coordinator), None);
}
