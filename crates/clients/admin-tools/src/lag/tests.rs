use super::measure::{LogRanges, summarize};
use super::{Lag, LagReport, LagStatus, OffsetState, PartitionLag};
use crate::Count;
use client::{GroupLag, NextRecord};
use consumer_lag::report::{PartitionLagEntry, detailed_report, summary_report};
use consumer_lag::{GroupLagHistory, LogOffsets, ReadableRecords, compute_partition_lag};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::Timestamp;

const OFFLINE: consumer_lag::PartitionLag = consumer_lag::PartitionLag::UNREACHABLE;

fn counted(committed: i64, stable_end: i64, end: i64) -> consumer_lag::PartitionLag {
    let log = LogOffsets {
        start: 0,
        stable_end,
        end,
    };
    let readable = ReadableRecords {
        records: u64::MAX,
        is_upper_bound: false,
        oldest_timestamp: Some(Timestamp(0)),
    };
    compute_partition_lag(Some(committed), &log, Some(&readable), 0)
}

/// Returns the summary and the detailed report that a coordinator sends after `minutes` equal samples.
fn coordinator_json(minutes: i64, partitions: &[consumer_lag::PartitionLag]) -> [Value; 2] {
    let mut history = GroupLagHistory::default();
    let topics = BTreeMap::from([("rides".into(), partitions.to_vec())]);
    for minute in 1..=minutes {
        history.record_sample(Timestamp(minute * 60_000), &topics, true);
    }

    let entries = (0..)
        .zip(partitions)
        .map(|(partition, count)| PartitionLagEntry {
            topic: "rides",
            partition,
            committed: Some(0),
            log: None,
            count: *count,
            member: None,
        });
    let now = Timestamp(minutes * 60_000);
    let series =
        consumer_lag::history::build_series(history.open_chunks(), now.0, now.0, Some("rides"));
    [
        summary_report(&history, true, &|_| true).unwrap(),
        detailed_report(now, &entries.collect::<Vec<_>>(), &history, true, &series),
    ]
}

fn parse(json: &Value) -> LagReport {
    LagReport::parse(json.to_string().as_bytes(), "Stable").unwrap()
}

/// Asserts that `actual` has every field of `expected`, at any depth.
fn assert_includes(actual: &Value, expected: &Value) {
    match expected {
        Value::Object(fields) => {
            for (name, value) in fields {
                assert_includes(actual.get(name).expect(name), value);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                assert_includes(&actual[index], item);
            }
        }
        _ => assert_eq!(actual, expected),
    }
}

#[test]
fn every_field_of_a_coordinators_report_is_passed_on() {
    for json in coordinator_json(3, &[counted(4, 9, 12), counted(7, 7, 7)]) {
        assert_includes(&json!(parse(&json)), &json);
    }
}

#[test]
fn group_is_caught_up_only_if_nothing_is_unread_or_unknown() {
    let read = counted(7, 7, 7);
    for (minutes, other, count, status) in [
        (1, read, Count::Exact(0), LagStatus::CaughtUp),
        (1, OFFLINE, Count::AtLeast(0), LagStatus::Incomplete),
        (1, counted(5, 5, 5_000), Count::Exact(0), LagStatus::Waiting),
        (3, counted(5, 5, 5_000), Count::Exact(0), LagStatus::Blocked),
        (3, counted(5, 9, 9), Count::Exact(4), LagStatus::Stalled),
    ] {
        for json in coordinator_json(minutes, &[read, other]) {
            let report = parse(&json);
            assert_eq!(
                (report.count(), report.status),
                (count, Some(status)),
                "{json}"
            );
        }
    }
}

#[test]
fn trend_of_an_older_or_newer_coordinator_does_not_hide_an_offline_partition() {
    for state in ["caught_up", "not_invented_yet"] {
        let [mut json, _] = coordinator_json(1, &[counted(7, 7, 7), OFFLINE]);
        json["trend"]["state"] = state.into();
        assert_eq!(parse(&json).status, Some(LagStatus::Incomplete));
    }
}

#[test]
fn malformed_report_and_rejected_options_are_errors() {
    for json in [
        r#"{"records""#,
        r#"{"records": "7"}"#,
        r#"{"error": "bad since_ms"}"#,
    ] {
        assert!(
            LagReport::parse(json.as_bytes(), "Stable").is_err(),
            "{json}"
        );
    }
}

#[test]
fn summary_from_offsets_marks_an_offline_partition_and_skips_a_deleted_one() {
    let key = |partition| ("rides".to_owned(), partition);
    let committed = BTreeMap::from([(key(0), 7), (key(1), 0), (key(2), 0)]);
    let summary = |state, second| {
        let logs = LogRanges::from([(key(0), Some((0, 7))), (key(1), second)]);
        let summary = summarize(state, &committed, &logs, 1);
        (summary.count(), summary.total.seconds, summary.status)
    };

    assert_eq!(
        summary("Stable", None),
        (Count::AtLeast(0), Some(0.0), Some(LagStatus::Incomplete))
    );
    assert_eq!(
        summary("Stable", Some((0, 0))),
        (Count::Exact(0), Some(0.0), Some(LagStatus::CaughtUp))
    );
    assert_eq!(
        summary("Stable", Some((0, 500))),
        (Count::AtMost(500), None, None)
    );
    assert_eq!(
        summary("Empty", Some((0, 500))),
        (Count::AtMost(500), None, Some(LagStatus::Abandoned))
    );
}

#[test]
fn lag_from_offsets_is_never_negative() {
    for (committed, start, end, records, lost) in [
        (Some(40), 0, 100, 60, 0),
        (Some(50), 80, 100, 20, 30),
        (Some(100), 0, 10, 0, 0),
        (Some(-2), 5, 10, 5, 0),
        (None, 5, 10, 5, 0),
    ] {
        let lag = Lag::from_offsets(committed, start, end);
        assert_eq!(
            (lag.records, lag.lost),
            (Some(records), lost),
            "{committed:?}"
        );
    }
}

fn looked_up(committed: Option<i64>, log_end: i64, next: NextRecord) -> PartitionLag {
    let lookup = GroupLag {
        committed,
        log_start: log_end.min(0),
        log_end,
        next,
    };
    PartitionLag::from_lookup(&("rides".to_owned(), 0), &lookup, 10_500)
}

#[test]
fn transaction_marker_at_the_log_end_is_not_lag() {
    let next = NextRecord::Available {
        offset: 9,
        timestamp_ms: 0,
    };
    assert_eq!(
        looked_up(Some(10), 11, NextRecord::CaughtUp).lag.count(),
        Count::Exact(0)
    );
    assert_eq!(looked_up(Some(9), 11, next).lag.count(), Count::AtMost(2));
    assert_eq!(
        looked_up(None, 11, NextRecord::CaughtUp).lag.count(),
        Count::AtMost(11)
    );
}

#[test]
fn only_an_existing_partition_without_offsets_is_missing_from_the_total() {
    for (next, state, unreachable) in [
        (NextRecord::Unreachable, OffsetState::Unreachable, 1),
        (NextRecord::Unauthorized, OffsetState::Unauthorized, 1),
        (NextRecord::CaughtUp, OffsetState::Deleted, 0),
    ] {
        let entry = looked_up(Some(4), -1, next);
        assert_eq!(
            (entry.state, entry.lag.records, entry.lag.unreachable),
            (state, None, unreachable)
        );
    }
}

#[test]
fn coordinators_count_replaces_the_difference_of_offsets_but_not_the_exact_time_lag() {
    let next = NextRecord::Available {
        offset: 4,
        timestamp_ms: 10_000,
    };
    let merged = |records, seconds| {
        let mut entry = looked_up(Some(4), 9, next);
        entry.apply_count(&Lag {
            records: Some(records),
            seconds: Some(seconds),
            ..Lag::default()
        });
        (entry.lag.count(), entry.lag.seconds)
    };

    assert_eq!(merged(3, 7.0), (Count::Exact(3), Some(0.5)));
    assert_eq!(merged(0, 0.0), (Count::Exact(0), Some(0.0)));
}
