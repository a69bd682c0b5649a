//! Tests that a default failover neither removes settled transactions nor lets a group skip input.

use super::{
    CREDITS, DEBITS, INPUT, commit, cutting_over, cycle, inconsistent, input_offset, leaders,
    mirror, name, sample, started, stop,
};
use crate::{GroupOffset, MirrorCoordinator, SourceSample};
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorState};
use types::TopicPartition;

const DEFAULT: CutoverKind = CutoverKind::RecentRecoveryPoint;

fn refusal(coordinator: &MirrorCoordinator) -> String {
    let blockers = coordinator.failover_blockers(&cutting_over(DEFAULT, &[]));
    blockers.concat()
}

/// Returns reports in which only the `transactional` topics have transactions.
fn leaders_with(transactional: &[usize], ends: [i64; 4]) -> Vec<MirrorLeaderStatus<'static>> {
    let mut reports = leaders(ends);
    for (topic, report) in reports.iter_mut().enumerate() {
        report.has_transactions = transactional.contains(&topic);
    }
    reports
}

/// Works like [`started`], for a mirror in which only the `transactional` topics have transactions.
fn started_with(transactional: &[usize]) -> MirrorCoordinator {
    let mut coordinator = started();
    for topic in [CREDITS, DEBITS] {
        let partition = coordinator.stored.partitions.get_mut(&name(topic));
        partition.expect("it is mirrored").has_transactions = transactional.contains(&topic);
    }
    coordinator
}

/// Fails over, and returns the offset of group `reader` in a log that starts at `log_start`.
fn reader_after(coordinator: &mut MirrorCoordinator, kind: CutoverKind, log_start: i64) -> i64 {
    let mut mirror = cutting_over(kind, &[]);
    coordinator.plan_cutover(&mirror);
    mirror.state = MirrorState::Stopping;

    for leader in coordinator.leaders.values_mut() {
        leader.state = MirrorPartitionState::Stopped.name().into();
        leader.log_start_offset = log_start;
    }
    input_offset(coordinator, &mirror, "reader")
}

/// Regression test: the transactions had arrived within five seconds of the point, so their age was ignored.
#[test]
fn offline_partition_does_not_make_the_default_failover_remove_settled_transactions() {
    let coordinator = &mut started();
    let mut reports = leaders([10, 20, 10, 10]);
    reports[CREDITS].transactions.push(commit(7, 15));
    reports[CREDITS].last_append_time = 3_000;

    let ends = [10, 20, 10, 10];
    cycle(coordinator, inconsistent(4_000, ends), reports.clone());
    assert_eq!(refusal(coordinator), "");

    // A pause is no attempt to advance the point.
    coordinator.on_sample(MirrorState::Paused, inconsistent(17_000, ends));
    assert_eq!(refusal(coordinator), "");

    cycle(coordinator, inconsistent(18_000, ends), reports.clone());
    let successor = &mut MirrorCoordinator::new(coordinator.stored.clone());
    cycle(successor, None, reports);
    assert!(refusal(successor).contains("18.0 s behind"));
}

/// Regression test: without transactions, groups kept their latest offsets although their output was missing.
#[test]
fn group_repeats_the_input_whose_output_has_not_arrived() {
    for (kind, output_end, log_start, expected) in [
        (DEFAULT, 20, 0, 20),
        (DEFAULT, 19, 0, 10),
        (DEFAULT, 19, 12, 12),
        (CutoverKind::KeepAll, 19, 0, 20),
    ] {
        let coordinator = &mut started_with(&[]);
        let reports = leaders_with(&[], [20, output_end, 20, 20]);
        cycle(coordinator, Some(sample(1_000, [20; 4])), reports);

        assert_eq!(input_offset(coordinator, &mirror(), "reader"), 20);
        assert_eq!(refusal(coordinator), "");
        assert_eq!(reader_after(coordinator, kind, log_start), expected);
    }
}

#[test]
fn offsets_from_before_a_partition_went_offline_do_not_expire() {
    let coordinator = &mut started_with(&[]);
    for minute in 1..120 {
        let ends = [10, 10, 10, 10 + minute];
        let sample = inconsistent(minute * 60_000, ends);
        cycle(coordinator, sample, leaders_with(&[], ends));
    }

    let note = coordinator.old_offsets_note().unwrap();
    assert!(note.contains("offsets of 7140 s ago"), "{note}");
    assert_eq!(reader_after(coordinator, DEFAULT, 0), 10);
}

#[test]
fn group_that_was_reset_at_the_source_keeps_its_lower_offset() {
    let coordinator = &mut started_with(&[]);
    let reset = inconsistent(1_000, [10, 10, 10, 3]);
    cycle(coordinator, reset, leaders_with(&[], [10; 4]));

    assert_eq!(reader_after(coordinator, DEFAULT, 0), 3);
}

#[test]
fn failover_without_safe_offsets_needs_a_decision() {
    let coordinator = &mut started_with(&[]);
    coordinator.stored.recovery_point = None;

    let reports = leaders_with(&[], [20, 19, 20, 20]);
    cycle(coordinator, Some(sample(1_000, [20; 4])), reports);

    assert!(refusal(coordinator).contains("no recovery point"));
}

/// Returns a sample that proves `debits` to have no transactions, so that the recovery point does not wait for it.
fn with_plain_debits(time: i64, end: i64) -> Option<SourceSample> {
    let mut sample = sample(time, [end; 4]);
    let debits = sample.partitions.get_mut(&name(DEBITS))?;
    debits.has_no_transactions = true;
    Some(sample)
}

#[test]
fn plain_group_waits_for_a_partition_that_the_recovery_point_has_left_behind() {
    let coordinator = &mut started_with(&[CREDITS]);

    // `debits` is always three samples behind.
    for end in (20..=100).step_by(10) {
        let reports = leaders_with(&[CREDITS], [end, end, (end - 30).max(10), end]);
        let point = cycle(coordinator, with_plain_debits(end, end), reports);
        assert_eq!(point, Some(end));
    }
    assert!(refusal(coordinator).contains("group app would skip input"));

    let mirror = stop(coordinator, CutoverKind::RecoveryPoint, [100, 100, 70, 100]);
    assert_eq!(input_offset(coordinator, &mirror, "app"), 100);
    // The points at 20, 40 and 60 were awaited in turn, and `debits` has not reached the next one, at 80.
    assert_eq!(input_offset(coordinator, &mirror, "reader"), 60);
}

#[test]
fn repartition_records_stay_until_the_recovery_point_has_passed_their_deletion() {
    let coordinator = &mut started_with(&[]);
    let partitions = &mut coordinator.stored.partitions;
    let mut partition = partitions[&name(INPUT)].clone();
    partition.source_start = Some(9);
    partition.recovery.as_mut().unwrap().source_start = Some(4);

    for (topic, expected) in [("app-by-key-repartition", 4), ("orders", 9)] {
        let name = TopicPartition::new(topic, 0);
        let start = coordinator.log_start_to_follow(&name, &partition, false);
        assert_eq!(start, Some(expected));
    }
}

/// Regression test: the mirror deleted the records that the group needs from its earlier offsets.
#[test]
fn repartition_records_stay_for_the_offsets_from_before_the_recovery_point() {
    let coordinator = &mut started_with(&[CREDITS]);
    let repartition = TopicPartition::new("reader-by-key-repartition", 0);
    let point = coordinator.stored.recovery_point.as_mut().unwrap();
    let reader = point.groups.get_mut("reader").unwrap();
    reader
        .offsets
        .insert(repartition.clone(), GroupOffset::at(4));

    for (time, expected) in [(1_000, 4), (3_600_000, 9)] {
        let reports = leaders_with(&[CREDITS], [20, 20, 10, 20]);
        cycle(coordinator, with_plain_debits(time, 20), reports);

        let mut partition = coordinator.stored.partitions[&name(INPUT)].clone();
        partition.recovery.as_mut().unwrap().source_start = Some(9);
        let start = coordinator.log_start_to_follow(&repartition, &partition, true);
        assert_eq!(start, Some(expected));
    }
}

/// Regression test: the group silently continued at the log start, although the results before it were missing.
#[test]
fn default_failover_needs_a_decision_if_an_application_has_purged_its_input() {
    let repartition = TopicPartition::new("reader-by-key-repartition", 0);

    for (output_end, log_start, is_refused) in [(19, 10, false), (19, 11, true), (20, 11, false)] {
        let coordinator = &mut started_with(&[]);
        let reports = leaders_with(&[], [20, output_end, 20, 20]);
        cycle(coordinator, Some(sample(1_000, [20; 4])), reports);

        // The repartition topic has the same offsets as `input`.
        let stored = &mut coordinator.stored;
        let point = stored.recovery_point.as_mut().unwrap();
        for groups in [&mut stored.groups, &mut point.groups] {
            let offsets = &mut groups.get_mut("reader").unwrap().offsets;
            offsets.insert(repartition.clone(), offsets[&name(INPUT)].clone());
        }
        let partition = stored.partitions[&name(INPUT)].clone();
        stored.partitions.insert(repartition.clone(), partition);
        let leader = MirrorLeaderStatus {
            log_start_offset: log_start,
            ..coordinator.leaders[&name(INPUT)].clone()
        };
        coordinator.leaders.insert(repartition.clone(), leader);

        let progress = coordinator.progress(0, &mirror(), &[].into());
        for reason in [&*refusal(coordinator), &*progress.failover_refusal] {
            assert_eq!(reason.contains("reader would skip input"), is_refused);
        }
        let chosen = cutting_over(CutoverKind::RecoveryPoint, &[]);
        assert!(coordinator.failover_blockers(&chosen).is_empty());
    }
}

/// Regression test: a partition that fell below the recovery point silently restarted all groups from the beginning.
#[test]
fn default_failover_needs_a_decision_if_no_offsets_are_from_before_a_truncation() {
    let coordinator = &mut started_with(&[]);
    let reports = leaders_with(&[], [10, 9, 10, 10]);
    cycle(coordinator, inconsistent(1_000, [10; 4]), reports);
    assert!(refusal(coordinator).contains("reads all its input again"));

    cycle(coordinator, None, leaders_with(&[], [10; 4]));
    assert_eq!(refusal(coordinator), "");
}
