use crate::count::{LogOffsets, PartitionLag, compute_partition_lag};
use crate::history::{GroupLagHistory, MINUTE_MS, build_series};
use crate::report::summary_report;
use crate::scan::ReadableRecords;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::Timestamp;

const OFFLINE: PartitionLag = PartitionLag::UNREACHABLE;

/// A group that is sampled once a minute.
#[derive(Default)]
struct Group {
    history: GroupLagHistory,
    minute: i64,
}

impl Group {
    /// Takes the next sample, and returns its report.
    fn sample(&mut self, has_members: bool, partitions: &[PartitionLag]) -> Value {
        self.minute += 1;
        let topics = BTreeMap::from([("rides".into(), partitions.to_vec())]);
        self.history
            .record_sample(Timestamp(self.minute * MINUTE_MS), &topics, has_members);

        summary_report(&self.history, has_members, &|_| true).unwrap()
    }

    fn state(&mut self, has_members: bool, partitions: &[PartitionLag]) -> Value {
        self.sample(has_members, partitions)["trend"]["state"].clone()
    }
}

fn lag(committed: i64, end: i64) -> PartitionLag {
    lag_with_transaction(committed, end, end)
}

/// Returns the lag in a log whose unread records were all written at time 0.
fn lag_with_transaction(committed: i64, stable_end: i64, end: i64) -> PartitionLag {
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

#[test]
fn group_with_an_offline_partition_is_not_caught_up_and_its_history_has_a_gap() {
    let mut group = Group::default();
    group.sample(true, &[lag(9, 9), lag(0, 500)]);
    let report = group.sample(true, &[lag(9, 9), OFFLINE]);

    assert_eq!(report["trend"]["state"], "unknown");
    assert_eq!(report["trend"]["text"], "has an unknown lag in 1 partition");
    assert_eq!(report["recent"]["records"], json!([500, null]));

    let chunks = group.history.open_chunks();
    let series = build_series(chunks, 2 * MINUTE_MS, 10 * MINUTE_MS, None);
    assert_eq!(series[0].samples.len(), 1, "{series:?}");
}

#[test]
fn group_is_abandoned_as_soon_as_its_last_member_leaves() {
    let mut group = Group::default();
    for committed in [100, 200, 300] {
        assert_ne!(group.state(true, &[lag(committed, 900)]), "abandoned");
    }

    assert_eq!(group.state(false, &[lag(350, 900)]), "abandoned");
}

#[test]
fn partition_that_drops_out_and_returns_is_not_progress() {
    let mut group = Group::default();
    for second in [lag(70, 90), OFFLINE, lag(70, 90), OFFLINE, lag(70, 90)] {
        assert_eq!(group.state(false, &[lag(5, 50), second]), "abandoned");
    }
}

#[test]
fn offset_reset_is_not_progress() {
    let mut group = Group::default();
    for committed in [500, 500, 0, 0, 800, 800, 100] {
        assert_eq!(group.state(false, &[lag(committed, 900)]), "abandoned");
    }
}

#[test]
fn samples_from_before_a_rewind_are_not_part_of_the_trend() {
    let mut group = Group::default();
    for _ in 0..5 {
        group.sample(true, &[lag(9_000, 9_000)]);
    }

    let states = [0, 100, 200].map(|committed| group.state(true, &[lag(committed, 9_000)]));
    assert_eq!(states, ["unknown", "unknown", "catching_up"]);
}

#[test]
fn standalone_consumer_counts_until_it_stops_committing() {
    let mut group = Group::default();
    let is_abandoned = [0, 100, 200, 300, 300, 300]
        .map(|committed| group.state(false, &[lag(committed, 900)]) == "abandoned");

    assert_eq!(is_abandoned, [true, true, false, false, false, true]);
}

#[test]
fn one_partition_behind_an_old_transaction_blocks_the_group() {
    let mut group = Group::default();
    let states = [100, 200, 300]
        .map(|end| group.state(true, &[lag(end, end), lag_with_transaction(10, 10, end)]));
    assert_eq!(states, ["waiting", "waiting", "blocked"]);

    assert_eq!(group.state(true, &[lag(9, 9), lag(9, 9)]), "caught_up");
}

#[test]
fn read_uncommitted_consumer_is_not_blocked() {
    let mut group = Group::default();
    for end in [100, 200, 300, 400] {
        let partition = lag_with_transaction(end - 1, 10, end);
        assert_eq!(group.state(true, &[partition]), "waiting");
    }
}
