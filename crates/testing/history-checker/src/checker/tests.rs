use super::{AnomalyKind, check_cluster, check_single_node_history};
use crate::events::{
    Acks, Event, OperationInterval, ProduceOutcome, RecordRun, RecordValueId, UNKNOWN_PRODUCER,
};

fn span(invoked_at: u64, completed_at: u64) -> OperationInterval {
    OperationInterval {
        invoked_at,
        completed_at,
    }
}

fn record_value_id(producer: u32, send_index: u64) -> RecordValueId {
    RecordValueId {
        producer,
        send_index,
    }
}

fn record_run(offset: i64, producer: u32, counter: u64, count: u64) -> RecordRun {
    RecordRun {
        offset,
        first_value: record_value_id(producer, counter),
        count,
    }
}

fn produced_event(
    at: u64,
    producer: u32,
    counter: u64,
    count: u64,
    acks: Acks,
    base: Option<i64>,
) -> Event {
    let outcome = base.map_or(ProduceOutcome::Unknown, |base| ProduceOutcome::Acked {
        base,
    });
    let completed = if base.is_some() { at + 1 } else { u64::MAX };
    Event::Produced {
        span: span(at, completed),
        partition: 0,
        first_value: record_value_id(producer, counter),
        count,
        acks,
        outcome,
    }
}

fn read_event(at: u64, high_watermark: i64, runs: &[RecordRun]) -> Event {
    Event::Read {
        span: span(at, at + 1),
        partition: 0,
        high_watermark,
        runs: runs.to_vec(),
    }
}

fn full_log_event(at: u64, end: i64, runs: &[RecordRun]) -> Event {
    Event::Log {
        span: span(at, at + 1),
        partition: 0,
        start: 0,
        end,
        runs: runs.to_vec(),
    }
}

fn latest_offset_event(at: u64, offset: i64) -> Event {
    Event::LatestOffset {
        span: span(at, at + 1),
        partition: 0,
        offset,
    }
}

fn commit_event(at: u64, offset: i64, acked: bool) -> Event {
    let completed = if acked { at + 1 } else { u64::MAX };
    Event::Commit {
        span: span(at, completed),
        group: 0,
        partition: 0,
        offset,
        acked,
    }
}

fn committed_offset_event(at: u64, offset: i64) -> Event {
    Event::Committed {
        span: span(at, at + 1),
        group: 0,
        partition: 0,
        offset,
    }
}

fn topic_change_event(at: u64, deleted: bool, acked: bool) -> Event {
    let completed = if acked { at + 1 } else { u64::MAX };
    Event::Topic {
        span: span(at, completed),
        name: "t".into(),
        deleted,
        acked,
    }
}

fn topic_listing_event(at: u64, names: &[&str]) -> Event {
    Event::Topics {
        span: span(at, at + 1),
        names: names.iter().map(|&name| name.to_owned()).collect(),
    }
}

fn power_loss(at: u64) -> Event {
    Event::PowerLoss(span(at, at))
}

fn anomaly_kinds(history: &[Event]) -> Vec<AnomalyKind> {
    let mut kinds: Vec<_> = check_single_node_history(history)
        .anomalies
        .iter()
        .map(|anomaly| anomaly.kind)
        .collect();
    kinds.dedup();
    kinds
}

/// Returns a valid history with producers 0 (`acks=all`), 1 (`acks=1`) and 2 (`acks=0`), two power losses, a consumer,
/// a group and a topic.
fn valid_history() -> Vec<Event> {
    let full_log = [
        record_run(0, 0, 0, 3),
        record_run(3, 1, 0, 2),
        record_run(5, 0, 3, 2),
        record_run(7, 2, 1, 1),
    ];
    vec![
        topic_change_event(1, false, true),
        produced_event(10, 0, 0, 3, Acks::All, Some(0)),
        produced_event(12, 1, 0, 2, Acks::Leader, Some(3)),
        read_event(14, 5, &[record_run(0, 0, 0, 3), record_run(3, 1, 0, 2)]),
        produced_event(16, 1, 2, 1, Acks::Leader, Some(5)),
        produced_event(17, 2, 0, 1, Acks::None, None),
        commit_event(18, 3, true),
        commit_event(20, 5, false),
        produced_event(22, 0, 3, 2, Acks::All, None),
        latest_offset_event(24, 5),
        power_loss(30),
        full_log_event(32, 5, &full_log[..2]),
        committed_offset_event(34, 5),
        late_acked_batch(),
        produced_event(36, 2, 1, 1, Acks::None, None),
        topic_listing_event(38, &["t"]),
        topic_change_event(40, true, true),
        topic_listing_event(42, &[]),
        power_loss(44),
        full_log_event(46, 8, &full_log),
        latest_offset_event(48, 8),
        committed_offset_event(50, 5),
    ]
}

/// Returns the event for a batch that was sent at logical time 22 and acknowledged after a restart.
fn late_acked_batch() -> Event {
    let outcome = ProduceOutcome::Acked { base: 5 };
    Event::Produced {
        span: span(22, 35),
        partition: 0,
        first_value: record_value_id(0, 3),
        count: 2,
        acks: Acks::All,
        outcome,
    }
}

/// Returns `valid_history()` with the event at index `at` replaced by `event`.
fn history_with_event_replaced(at: usize, event: Event) -> Vec<Event> {
    let mut history = valid_history();
    history[at] = event;
    history
}

#[test]
fn valid_history_has_no_anomalies() {
    let report = check_single_node_history(&valid_history());
    assert_eq!(report.anomalies, []);
    assert_eq!(
        (
            report.acks_all_records,
            report.acks_leader_records,
            report.lost_records
        ),
        (5, 3, 0)
    );
    assert_eq!(
        (
            report.lost_acks_one_records,
            report.acked_commits,
            report.duplicated_records
        ),
        (1, 1, 0)
    );
}

#[test]
fn lost_acknowledged_record_is_detected() {
    let short = [record_run(0, 0, 0, 3), record_run(3, 1, 0, 2)];
    assert_eq!(
        anomaly_kinds(&[
            produced_event(1, 0, 0, 3, Acks::All, Some(0)),
            power_loss(3),
            full_log_event(4, 0, &[])
        ]),
        [AnomalyKind::LostWrite, AnomalyKind::EndOffsetRegressed]
    );
    // Only the last records of an acknowledged batch are lost.
    assert_eq!(
        anomaly_kinds(&[
            produced_event(1, 0, 0, 3, Acks::All, Some(0)),
            full_log_event(4, 2, &[record_run(0, 0, 0, 2)])
        ]),
        [AnomalyKind::LostWrite, AnomalyKind::EndOffsetRegressed]
    );
    // An `acks=1` record must not be lost unless there was a power loss, because `kill -9` preserves the page cache.
    assert_eq!(
        anomaly_kinds(&[
            produced_event(1, 1, 0, 1, Acks::Leader, Some(0)),
            full_log_event(4, 0, &[])
        ]),
        [AnomalyKind::LostWrite]
    );
    // Losing the record is still an anomaly if the power loss happened before the acknowledgment or after the log was
    // read.
    let acked = produced_event(2, 1, 0, 1, Acks::Leader, Some(0));
    assert_eq!(
        anomaly_kinds(&[
            power_loss(1),
            acked.clone(),
            full_log_event(4, 0, &[]),
            power_loss(9)
        ]),
        [AnomalyKind::LostWrite]
    );
    assert_eq!(
        anomaly_kinds(&[acked, power_loss(4), full_log_event(5, 0, &[])]),
        []
    );
    let mut history = valid_history();
    history[19] = full_log_event(46, 5, &short);
    assert!(anomaly_kinds(&history).contains(&AnomalyKind::LostWrite));
}

#[test]
fn response_during_power_loss_is_not_an_acknowledgment() {
    let power_loss = Event::PowerLoss(span(2, 6));
    let responses = [
        produced_event(4, 0, 0, 3, Acks::All, Some(0)),
        read_event(4, 3, &[record_run(0, 0, 0, 3)]),
        latest_offset_event(4, 3),
        commit_event(4, 1, true),
        committed_offset_event(4, 1),
        topic_change_event(4, false, true),
    ];
    let after = [
        full_log_event(8, 0, &[]),
        committed_offset_event(8, -1),
        topic_listing_event(8, &[]),
    ];
    assert_eq!(
        anomaly_kinds(&[&responses[..], &[power_loss], &after].concat()),
        []
    );
    let before = Event::PowerLoss(span(5, 7));
    let found = anomaly_kinds(&[&responses[..], &[before], &after].concat());
    assert_eq!(
        found,
        [
            AnomalyKind::LostWrite,
            AnomalyKind::LostAfterRead,
            AnomalyKind::EndOffsetRegressed,
            AnomalyKind::CommittedOffsetRegressed,
            AnomalyKind::TopicLost
        ]
    );
}

#[test]
fn consumed_record_that_disappears_is_detected() {
    // A record that a consumer has seen must survive a power loss, even if it was acknowledged only with `acks=1` or
    // not at all.
    let seen = [
        read_event(3, 1, &[record_run(0, 1, 0, 1)]),
        power_loss(6),
        full_log_event(7, 0, &[]),
    ];
    let all = [&[produced_event(1, 1, 0, 1, Acks::None, None)], &seen[..]].concat();
    assert_eq!(
        anomaly_kinds(&all),
        [AnomalyKind::LostAfterRead, AnomalyKind::EndOffsetRegressed]
    );
}

#[test]
fn two_different_records_read_at_same_offset_are_detected() {
    let history = [
        produced_event(1, 0, 0, 1, Acks::None, None),
        produced_event(1, 1, 0, 1, Acks::None, None),
        read_event(3, 1, &[record_run(0, 0, 0, 1)]),
        full_log_event(7, 1, &[record_run(0, 1, 0, 1)]),
    ];
    assert_eq!(anomaly_kinds(&history), [AnomalyKind::InconsistentOffset]);
}

#[test]
fn record_that_no_producer_wrote_is_detected() {
    assert_eq!(
        anomaly_kinds(&[read_event(3, 1, &[record_run(0, 0, 0, 1)])]),
        [AnomalyKind::UnexpectedRecord]
    );
    assert_eq!(
        anomaly_kinds(&[
            produced_event(1, 0, 0, 2, Acks::None, None),
            full_log_event(3, 3, &[record_run(0, 0, 0, 3)])
        ]),
        [AnomalyKind::UnexpectedRecord]
    );
    assert_eq!(
        anomaly_kinds(&history_with_event_replaced(
            3,
            read_event(14, 5, &[record_run(0, UNKNOWN_PRODUCER, 0, 1)])
        )),
        [AnomalyKind::UnexpectedRecord]
    );
}

#[test]
fn duplicate_record_is_detected() {
    let history = [
        produced_event(1, 0, 0, 2, Acks::All, Some(0)),
        full_log_event(3, 4, &[record_run(0, 0, 0, 2), record_run(2, 0, 0, 2)]),
    ];
    let report = check_single_node_history(&history);
    assert!(
        report.has_anomaly(AnomalyKind::Duplicate) && report.duplicated_records == 2,
        "{report:?}"
    );
}

#[test]
fn reordered_records_are_detected() {
    let sent = [
        produced_event(1, 1, 0, 1, Acks::Leader, Some(0)),
        produced_event(1, 1, 1, 1, Acks::Leader, Some(1)),
    ];
    let read = full_log_event(3, 2, &[record_run(0, 1, 1, 1), record_run(1, 1, 0, 1)]);
    assert_eq!(
        anomaly_kinds(&[&sent[..], &[read]].concat()),
        [AnomalyKind::Reordered, AnomalyKind::WrongOffset]
    );
}

#[test]
fn skipped_record_is_detected() {
    let history = [
        produced_event(1, 0, 0, 3, Acks::All, None),
        full_log_event(3, 2, &[record_run(0, 0, 0, 1), record_run(1, 0, 2, 1)]),
    ];
    assert_eq!(anomaly_kinds(&history), [AnomalyKind::SkippedRecord]);
    let history = [
        produced_event(1, 0, 0, 3, Acks::All, None),
        full_log_event(3, 2, &[record_run(0, 0, 1, 2)]),
    ];
    assert_eq!(anomaly_kinds(&history), [AnomalyKind::SkippedFirstRecords]);
    // A producer that does not retry may leave gaps.
    let history = [
        produced_event(1, 1, 0, 3, Acks::Leader, None),
        full_log_event(3, 2, &[record_run(0, 1, 0, 1), record_run(1, 1, 2, 1)]),
    ];
    assert_eq!(anomaly_kinds(&history), []);
}

#[test]
fn record_at_wrong_offset_is_detected() {
    let history = [
        produced_event(1, 0, 0, 1, Acks::All, Some(1)),
        produced_event(1, 1, 0, 1, Acks::None, None),
        full_log_event(3, 2, &[record_run(0, 0, 0, 1), record_run(1, 1, 0, 1)]),
    ];
    assert_eq!(anomaly_kinds(&history), [AnomalyKind::WrongOffset]);
}

#[test]
fn offset_gap_is_detected() {
    let sent = produced_event(1, 1, 0, 2, Acks::None, None);
    assert_eq!(
        anomaly_kinds(&[
            sent.clone(),
            full_log_event(3, 3, &[record_run(0, 1, 0, 1), record_run(2, 1, 1, 1)])
        ]),
        [AnomalyKind::OffsetGap]
    );
    assert_eq!(
        anomaly_kinds(&[
            sent.clone(),
            full_log_event(3, 3, &[record_run(0, 1, 0, 2)])
        ]),
        [AnomalyKind::OffsetGap]
    );
    assert_eq!(
        anomaly_kinds(&[sent, full_log_event(3, 3, &[record_run(1, 1, 0, 2)])]),
        [AnomalyKind::OffsetGap]
    );
}

#[test]
fn read_beyond_high_watermark_is_detected() {
    assert_eq!(
        anomaly_kinds(&[
            produced_event(1, 1, 0, 2, Acks::None, None),
            read_event(3, 1, &[record_run(0, 1, 0, 2)])
        ]),
        [AnomalyKind::BeyondHighWatermark]
    );
}

#[test]
fn end_offset_regression_is_detected() {
    assert_eq!(
        anomaly_kinds(&[latest_offset_event(1, 5), latest_offset_event(3, 4)]),
        [AnomalyKind::EndOffsetRegressed]
    );
    assert_eq!(
        anomaly_kinds(&[read_event(1, 5, &[]), latest_offset_event(3, 4)]),
        [AnomalyKind::EndOffsetRegressed]
    );
    assert_eq!(
        anomaly_kinds(&[
            produced_event(1, 0, 0, 2, Acks::All, Some(0)),
            latest_offset_event(3, 1)
        ]),
        [AnomalyKind::EndOffsetRegressed]
    );
    // Neither case is an anomaly: concurrent operations may take effect in either order, and an `acks=1` acknowledgment
    // does not guarantee that the record is visible yet.
    assert_eq!(
        anomaly_kinds(&[
            latest_offset_event(1, 5),
            Event::LatestOffset {
                span: span(2, 9),
                partition: 0,
                offset: 4
            }
        ]),
        []
    );
    assert_eq!(
        anomaly_kinds(&[
            produced_event(1, 1, 0, 2, Acks::Leader, Some(0)),
            latest_offset_event(3, 1)
        ]),
        []
    );
    let elsewhere = Event::LatestOffset {
        span: span(3, 4),
        partition: 1,
        offset: 4,
    };
    assert_eq!(anomaly_kinds(&[latest_offset_event(1, 5), elsewhere]), []);
}

#[test]
fn committed_offset_regression_is_detected() {
    assert_eq!(
        anomaly_kinds(&[commit_event(1, 3, true), committed_offset_event(3, -1)]),
        [AnomalyKind::CommittedOffsetRegressed]
    );
    assert_eq!(
        anomaly_kinds(&[
            commit_event(1, 3, true),
            commit_event(3, 4, true),
            committed_offset_event(5, 3)
        ]),
        [AnomalyKind::CommittedOffsetRegressed]
    );
    // Once a client has fetched a committed offset, that offset must not regress, even if the commit was never
    // acknowledged.
    assert_eq!(
        anomaly_kinds(&[
            commit_event(1, 3, false),
            committed_offset_event(3, 3),
            committed_offset_event(5, -1)
        ]),
        [AnomalyKind::CommittedOffsetRegressed]
    );
    assert_eq!(
        anomaly_kinds(&[
            commit_event(1, 3, false),
            committed_offset_event(5, -1),
            committed_offset_event(7, 3)
        ]),
        []
    );
}

#[test]
fn offset_that_was_never_committed_is_detected() {
    assert_eq!(
        anomaly_kinds(&[commit_event(1, 3, true), committed_offset_event(3, 4)]),
        [AnomalyKind::UnexpectedCommittedOffset]
    );
}

#[test]
fn lost_and_unexpected_topics_are_detected() {
    assert_eq!(
        anomaly_kinds(&[
            topic_change_event(1, false, true),
            topic_listing_event(3, &[])
        ]),
        [AnomalyKind::TopicLost]
    );
    assert_eq!(
        anomaly_kinds(&[
            topic_change_event(1, false, false),
            topic_listing_event(3, &[])
        ]),
        []
    );
    assert_eq!(
        anomaly_kinds(&[
            topic_change_event(1, false, true),
            topic_change_event(3, true, false),
            topic_listing_event(5, &["t"]),
            topic_listing_event(7, &[])
        ]),
        []
    );
    assert_eq!(
        anomaly_kinds(&[
            topic_change_event(1, false, true),
            topic_change_event(3, true, true),
            topic_listing_event(5, &["t"])
        ]),
        [AnomalyKind::UnexpectedTopic]
    );
    assert_eq!(
        anomaly_kinds(&[topic_listing_event(5, &["t"])]),
        [AnomalyKind::UnexpectedTopic]
    );
}

#[test]
fn rejection_of_valid_request_is_detected() {
    let history = [Event::Rejected {
        span: span(1, 2),
        partition: 0,
        description: "Produce: 45".into(),
    }];
    assert_eq!(anomaly_kinds(&history), [AnomalyKind::UnexpectedError]);
}

/// Corrupts each record of the last log in the valid history in several ways, and checks that the checker detects each
/// corruption.
#[test]
fn any_corruption_of_valid_history_is_detected() {
    let Event::Log { runs, end, .. } = valid_history()[19].clone() else {
        panic!("event 19 should be the last log")
    };
    let records: Vec<_> = runs
        .iter()
        .flat_map(|r| (0..r.count).map(|n| (r.first_value.producer, r.first_value.send_index + n)))
        .collect();
    let spoilt = |records: &[(u32, u64)], end: i64| {
        let runs: Vec<_> = records
            .iter()
            .zip(0..)
            .map(|(&(producer, counter), at)| record_run(at, producer, counter, 1))
            .collect();
        anomaly_kinds(&history_with_event_replaced(
            19,
            full_log_event(46, end, &runs),
        ))
    };
    assert_eq!(spoilt(&records, end), []);
    for at in 0..records.len() {
        let mut without = records.clone();
        without.remove(at);
        // The last record was sent with `acks=0` and no consumer read it, so it is the only record whose loss is not an
        // anomaly.
        assert_eq!(
            spoilt(&without, end - 1).is_empty(),
            at == records.len() - 1,
            "record {at} removed"
        );
        let mut twice = records.clone();
        twice.insert(at, records[at]);
        assert!(
            spoilt(&twice, end + 1).contains(&AnomalyKind::Duplicate),
            "record {at} duplicated"
        );
        let mut other = records.clone();
        other[at].1 += 100;
        assert!(
            spoilt(&other, end).contains(&AnomalyKind::UnexpectedRecord),
            "record {at} replaced"
        );
        for to in at + 1..records.len() {
            let mut swapped = records.clone();
            swapped.swap(at, to);
            assert_ne!(spoilt(&swapped, end), [], "records {at} and {to} swapped");
        }
    }
}

#[test]
fn cluster_check_allows_stale_end_offset_from_fetch_but_not_from_list_offsets() {
    let acked = produced_event(1, 0, 0, 2, Acks::All, Some(0));
    let fetched = [acked.clone(), read_event(3, 0, &[])];
    assert!(check_single_node_history(&fetched).has_anomaly(AnomalyKind::EndOffsetRegressed));
    assert_eq!(check_cluster(&fetched).anomalies, []);
    assert!(
        check_cluster(&[acked, latest_offset_event(3, 0)])
            .has_anomaly(AnomalyKind::EndOffsetRegressed)
    );
}
