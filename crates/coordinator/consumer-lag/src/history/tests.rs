use super::{
    ChunkKind, GroupLagHistory, LagHistoryChunk, LagHistoryRecord, MINUTE_MS, build_series,
    history_tombstones,
};
use crate::count::{LogOffsets, PartitionLag, compute_partition_lag};
use crate::scan::ReadableRecords;
use crate::total::LagMeasurement;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::Timestamp;

/// The start of a day, in ms since the Unix epoch.
const DAY_START_MS: i64 = 1_766_448_000_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

/// Returns a lag of `records` unread records, the first of them written `waiting_ms` ago.
fn partition_lag(records: i64, waiting_ms: i64, now: i64) -> PartitionLag {
    let log = LogOffsets {
        start: 0,
        stable_end: records,
        end: records,
    };
    let oldest_timestamp = Some(Timestamp(now - waiting_ms));
    compute_partition_lag(
        Some(0),
        &log,
        Some(&ReadableRecords {
            records: records.unsigned_abs(),
            is_upper_bound: false,
            oldest_timestamp,
        }),
        0,
    )
}

fn lags_by_topic(counts: &[(&str, Vec<PartitionLag>)]) -> BTreeMap<Arc<str>, Vec<PartitionLag>> {
    counts
        .iter()
        .map(|(topic, counts)| ((*topic).into(), counts.clone()))
        .collect()
}

/// A compacted log.
#[derive(Default)]
struct FakeCompactedLog(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl FakeCompactedLog {
    fn write(&mut self, records: impl IntoIterator<Item = LagHistoryRecord>) -> usize {
        let write = |record: LagHistoryRecord| {
            let bytes = record.key.len() + record.value.as_ref().map_or(0, Vec::len);
            self.0.insert(record.key, record.value);
            bytes
        };
        records.into_iter().map(write).sum()
    }

    fn chunks(&self, group: &str) -> Vec<LagHistoryChunk> {
        let read = self.0.iter().map(|(key, value)| {
            LagHistoryChunk::decode_record(key, value.as_deref()).expect("the chunk should decode")
        });
        read.filter(|(chunk_group, _)| *chunk_group == group)
            .filter_map(|(_, chunk)| chunk)
            .collect()
    }

    fn size_bytes(&self) -> usize {
        self.0
            .iter()
            .map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len))
            .sum()
    }
}

#[test]
fn history_can_be_queried_per_minute_and_per_hour() {
    let (mut history, mut log) = (GroupLagHistory::default(), FakeCompactedLog::default());
    let minutes = 3 * 24 * 60 + 30;
    for minute in 0..minutes {
        let now = DAY_START_MS + minute * MINUTE_MS;
        let sample = lags_by_topic(&[(
            "rides",
            vec![
                partition_lag(minute, 2_000, now),
                partition_lag(7, 5_000, now),
            ],
        )]);
        log.write(
            history
                .record_sample(Timestamp(now), &sample, true)
                .iter()
                .map(|chunk| chunk.to_record("g")),
        );
    }
    let now = DAY_START_MS + (minutes - 1) * MINUTE_MS;
    let mut chunks = log.chunks("g");
    chunks.extend(history.open_chunks().iter().cloned());
    let records = |since: i64, topic| -> Vec<(Option<usize>, i64, usize, Option<u64>)> {
        let found = build_series(&chunks, now, since, topic);
        let last =
            |series: &super::LagSeries| series.samples.last().and_then(|measure| measure.records);
        found
            .iter()
            .map(|one| (one.partition, one.step_ms, one.samples.len(), last(one)))
            .collect()
    };
    let rounded = |exact: u64| crate::level::dequantize(crate::level::quantize(Some(exact)));
    let last = u64::try_from(minutes - 1).expect("positive");
    assert_eq!(
        records(24 * HOUR_MS, None),
        [(None, MINUTE_MS, 1_440, rounded(last + 7))]
    );
    let partitions = [
        (None, MINUTE_MS, 60, rounded(last + 7)),
        (Some(0), MINUTE_MS, 60, rounded(last)),
        (Some(1), MINUTE_MS, 60, Some(7)),
    ];
    assert_eq!(records(HOUR_MS, Some("rides")), partitions);
    let hours = [
        (None, HOUR_MS, 73, rounded(last + 7)),
        (Some(0), HOUR_MS, 73, rounded(last)),
        (Some(1), HOUR_MS, 73, Some(7)),
    ];
    assert_eq!(records(31 * 24 * HOUR_MS, Some("rides")), hours);
    assert_eq!(records(HOUR_MS, Some("another")).len(), 1);
    let all = build_series(&chunks, now, HOUR_MS, None);
    assert!(
        all[0]
            .samples
            .iter()
            .all(|measure| measure.time_lag_ms == Some(5_000)),
        "{all:?}"
    );
}

/// The log size is bounded because record keys are reused. This holds even if two coordinators write to the log.
#[test]
fn log_retains_at_most_one_month() {
    let (mut history, mut log, mut sizes) = (
        GroupLagHistory::default(),
        FakeCompactedLog::default(),
        BTreeSet::new(),
    );
    for hour in 0..80 * 24 {
        let now = DAY_START_MS + hour * HOUR_MS;
        let sample = lags_by_topic(&[("rides", vec![partition_lag(3, 100, now)])]);
        log.write(
            history
                .record_sample(Timestamp(now), &sample, true)
                .iter()
                .map(|chunk| chunk.to_record("g")),
        );
        if hour > 40 * 24 {
            sizes.insert(log.0.len());
        }
    }
    assert_eq!(sizes.into_iter().max(), Some(7 + 25 + 32));
    log.write(history_tombstones("g"));
    assert!(
        log.0.values().all(Option::is_none),
        "all records of a deleted group should be tombstoned"
    );
}

#[test]
fn new_coordinator_continues_lag_history_of_previous_coordinator() {
    let (mut first, mut log) = (GroupLagHistory::default(), FakeCompactedLog::default());
    let at = |minute: i64| DAY_START_MS + minute * MINUTE_MS;
    let sample = |minute: i64| {
        lags_by_topic(&[(
            "rides",
            vec![partition_lag(100 + minute, 1_000, at(minute))],
        )])
    };
    for minute in 0..34 {
        log.write(
            first
                .record_sample(Timestamp(at(minute)), &sample(minute), true)
                .iter()
                .map(|chunk| chunk.to_record("g")),
        );
    }
    // Simulate a clean shutdown, which writes the partially filled history chunks to the log.
    log.write(first.open_chunks().iter().map(|chunk| chunk.to_record("g")));
    let mut second = GroupLagHistory::default();
    second.restore_from_chunks(&log.chunks("g"), Timestamp(at(36)));
    assert_eq!(second.recent_totals().len(), 34);
    for minute in 36..72 {
        log.write(
            second
                .record_sample(Timestamp(at(minute)), &sample(minute), true)
                .iter()
                .map(|chunk| chunk.to_record("g")),
        );
    }
    let mut chunks = log.chunks("g");
    chunks.extend(second.open_chunks().iter().cloned());
    let found = build_series(&chunks, at(71), 2 * HOUR_MS, None);
    assert_eq!((found.len(), found[0].samples.len()), (1, 72));
    let missing: Vec<usize> = (0..72)
        .filter(|at| found[0].samples[*at] == LagMeasurement::default())
        .collect();
    assert_eq!(
        missing,
        [34, 35],
        "only the minutes without a coordinator should be missing"
    );
    // Check that the second coordinator restored the history from the log. If it had not, its chunks would have
    // overwritten those of the first coordinator.
    let retained = log
        .chunks("g")
        .into_iter()
        .filter(|chunk| chunk.kind() == ChunkKind::PerMinuteByTopic);
    assert_eq!(
        retained
            .map(|chunk| chunk.topic_samples().count())
            .sum::<usize>(),
        58 + 10
    );
}

#[test]
fn invalid_chunk_records_are_skipped() {
    let chunk = {
        let mut history = GroupLagHistory::default();
        history.record_sample(
            Timestamp(DAY_START_MS),
            &lags_by_topic(&[("rides", vec![partition_lag(3, 100, DAY_START_MS)])]),
            true,
        );
        history.open_chunks()[2].clone()
    };
    let LagHistoryRecord { key, value } = chunk.to_record("a/b");
    let value = value.expect("the record should have a value");
    assert_eq!(
        LagHistoryChunk::decode_record(&key, Some(&value)),
        Some(("a/b", Some(chunk)))
    );
    assert_eq!(
        LagHistoryChunk::decode_record(&key, None),
        Some(("a/b", None))
    );
    assert_eq!(LagHistoryChunk::decode_record(b"other/1/g", None), None);
    for end in 0..value.len() {
        // Decoding may succeed for some truncated values, because they are valid chunks with fewer topics.
        let found = LagHistoryChunk::decode_record(&key, Some(&value[..end]));
        assert!(found.is_none() || end < 6, "{end}");
    }
    // This malformed value claims to contain samples for a hundred million partitions.
    let huge = [
        &[0, 1, 1, b't'][..],
        &[0x80, 0xc2, 0xd7, 0x2f],
        &[0, 0xff, 0xff, 0x7f],
    ]
    .concat();
    assert_eq!(LagHistoryChunk::decode_record(&key, Some(&huge)), None);
}

/// Simulates a month of lag history for 100 partitions in 10 topics. Half of the partitions are fully consumed, and the
/// lag of the other half changes by up to 20% per minute.
#[test]
fn encoded_lag_history_takes_at_most_two_bytes_per_sample() {
    let (mut history, mut log, mut rng) = (
        GroupLagHistory::default(),
        FakeCompactedLog::default(),
        types::SeededRng::new(7),
    );
    let names: Vec<Arc<str>> = (0..10)
        .map(|at| format!("topic-number-{at}").into())
        .collect();
    let mut lags = [1_000_i64; 100];
    // Sample once an hour, but every minute on the last day, because per-minute samples are retained for only one day.
    let (days, last) = (32 * 24 * 60, 31 * 24 * 60);
    for minute in (0..last).step_by(60).chain(last..days) {
        let now = DAY_START_MS + minute * MINUTE_MS;
        for lag in lags.iter_mut().step_by(2) {
            let change = i64::try_from(rng.next_u64() % 41).expect("small") - 20;
            *lag = (*lag + *lag * change / 100).clamp(100, 1_000_000);
        }
        let count = |at: usize| {
            if at.is_multiple_of(2) {
                partition_lag(lags[at], lags[at] * 7, now)
            } else {
                partition_lag(0, 0, now)
            }
        };
        let sample = names.iter().enumerate().map(|(topic, name)| {
            (
                Arc::clone(name),
                (topic * 10..topic * 10 + 10).map(count).collect::<Vec<_>>(),
            )
        });
        log.write(
            history
                .record_sample(Timestamp(now), &sample.collect(), true)
                .iter()
                .map(|chunk| chunk.to_record("group")),
        );
    }
    let samples = 100 * 60 + 10 * 1_440 + 110 * 31 * 24;
    let bytes = log.size_bytes();
    assert!(bytes <= 2 * samples, "{bytes} bytes for {samples} samples");
    // The history of 1,000 groups of this size must fit in 200 MB.
    assert!(1_000 * bytes <= 200_000_000, "{bytes} bytes per group");
}
