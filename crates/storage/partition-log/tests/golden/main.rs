//! Tests against a data directory written by Apache Kafka 4.4.0.
//!
//! Every lookup must match that broker's responses (`golden/expected.txt`), and producer state and aborted transactions
//! must match the output of Kafka's dump tool (`golden/dumped.txt`). Indexes rebuilt from the `.log` files must be
//! byte-identical to Kafka's. `golden/make.sh` regenerates the data.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

mod cleaner;

use record::Batches;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thalweg_partition_log::{
    Disk, FaultyMemDisk, Log, LogConfig, LogDir, LogDirState, LogOptions, OpenMode, PartitionDir,
    ProducerStates, RecoveryStats, TxnEntry, parse_file_name,
};
use types::{Offset, Timestamp};

const TOPICS: [&str; 6] = ["codecs", "compacted", "epochs", "rolled", "trimmed", "txn"];

fn golden_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn copy_dir_to_mem_disk(disk: &FaultyMemDisk, from: &Path, to: &Path) {
    disk.create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir_to_mem_disk(disk, &entry.path(), &target);
        } else {
            let file = disk.open(&target, OpenMode::Truncate).unwrap();
            file.write_all_at(&[&fs::read(entry.path()).unwrap()], 0)
                .unwrap();
        }
    }
}

fn load_golden_log_dir() -> (FaultyMemDisk, LogDirState) {
    let disk = FaultyMemDisk::new(1);
    copy_dir_to_mem_disk(&disk, &golden_dir().join("data"), Path::new("/d"));
    let (_, state) = LogDir::open(Arc::new(disk.clone()), Path::new("/d")).unwrap();
    (disk, state)
}

fn partition_dir(topic: &str) -> PathBuf {
    Path::new("/d").join(format!("{topic}-0"))
}

/// Returns the config that the topic was created with.
fn config(topic: &str) -> LogConfig {
    let index_interval_bytes = match topic {
        "codecs" | "compacted" | "txn" => 100,
        "epochs" => 300,
        "rolled" => 500,
        _ => 4_096,
    };
    LogConfig {
        index_interval_bytes,
        is_compacted: topic == "compacted",
        ..LogConfig::default()
    }
}

fn open(
    disk: &FaultyMemDisk,
    state: &LogDirState,
    topic: &str,
    had_clean_shutdown: bool,
) -> (Log, RecoveryStats) {
    let tp = types::TopicPartition::new(topic, 0);
    let log_start = state
        .log_start_offsets
        .0
        .get(&tp)
        .copied()
        .unwrap_or(Offset::ZERO);
    let recovery_point = if had_clean_shutdown {
        state.recovery_points.0[&tp]
    } else {
        Offset::ZERO
    };
    let options = LogOptions {
        partition_dir: partition_dir(topic).into(),
        config: config(topic).into(),
        recovery_point,
        synced_offset: Offset::ZERO,
        log_start,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown,
    };
    Log::open(Arc::new(disk.clone()), options).unwrap()
}

/// The Kafka broker's responses for one partition.
#[derive(Default)]
struct ExpectedPartition {
    start: i64,
    end: i64,
    max_timestamp: (i64, i64),
    /// Offset, timestamp, leader epoch, key and value.
    records: Vec<(i64, i64, i32, String)>,
    /// Each queried timestamp with the offset and timestamp found, or -1 if there was none.
    timestamp_lookups: Vec<(i64, i64, i64)>,
    producers: Vec<(i64, i16, i32)>,
}

fn expected_partitions() -> BTreeMap<String, ExpectedPartition> {
    let mut all = BTreeMap::new();
    let mut topic = String::new();
    for line in fs::read_to_string(golden_dir().join("expected.txt"))
        .unwrap()
        .lines()
    {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |at: usize| words[at].parse::<i64>().unwrap();
        if words[0] == "partition" {
            topic = words[1].trim_end_matches("-0").to_owned();
            all.insert(
                topic.clone(),
                ExpectedPartition {
                    start: number(3),
                    end: number(5),
                    ..ExpectedPartition::default()
                },
            );
            continue;
        }
        let known = all.get_mut(&topic).unwrap();
        match words[0] {
            "newest" => known.max_timestamp = (number(1), number(2)),
            "record" => {
                known
                    .records
                    .push((number(1), number(2), number(3) as i32, words[4..].join(" ")))
            }
            "time" => known
                .timestamp_lookups
                .push((number(1), number(2), number(3))),
            "producer" => known
                .producers
                .push((number(1), number(2) as i16, number(3) as i32)),
            other => panic!("{other}"),
        }
    }
    assert_eq!(all.keys().collect::<Vec<_>>(), TOPICS);
    all
}

/// Returns the offset, timestamp, leader epoch, key and value of each non-control record, starting at offset `from`.
fn read_records(log: &mut Log, from: i64) -> Vec<(i64, i64, i32, String)> {
    let (mut at, mut records) = (Offset(from), Vec::new());
    while at < log.log_end() {
        let slice = log.read(at, log.log_end(), 700, true).unwrap();
        let bytes = log.read_slice(&slice).unwrap();
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            batch.verify_crc().unwrap();
            at = batch.header.next_offset();
            if batch.header.is_control() {
                continue;
            }
            let mut scratch = Vec::new();
            for record in batch.records(&mut scratch, 1 << 20).unwrap() {
                let record = record.unwrap();
                if record.offset.0 < from {
                    continue;
                }
                let text =
                    |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap().to_vec()).unwrap();
                let pair = format!("{} {}", text(record.key), text(record.value).trim());
                records.push((
                    record.offset.0,
                    record.timestamp.0,
                    batch.header.leader_epoch.0,
                    pair,
                ));
            }
        }
    }
    records
}

fn assert_matches_kafka(log: &mut Log, topic: &str, known: &ExpectedPartition) {
    assert_eq!(
        (log.log_start().0, log.log_end().0),
        (known.start, known.end),
        "{topic}"
    );
    assert_eq!(read_records(log, known.start), known.records, "{topic}");
    for from in known.start..known.end {
        let first = known.records.iter().find(|record| record.0 >= from);
        let slice = log.read(Offset(from), log.log_end(), 1, true).unwrap();
        let found = Batches::new(&log.read_slice(&slice).unwrap())
            .next()
            .unwrap()
            .unwrap()
            .header;
        assert!(found.last_offset().0 >= from, "{topic} {from}");
        let control = found.is_control();
        assert!(
            control
                || first.is_some_and(
                    |first| found.base_offset.0 <= first.0 && first.0 <= found.last_offset().0
                )
        );
    }
    for (offset, _, epoch, _) in &known.records {
        assert_eq!(
            log.epochs().epoch_for_offset(Offset(*offset)).unwrap().0,
            *epoch,
            "{topic} {offset}"
        );
    }
    for (time, offset, timestamp) in &known.timestamp_lookups {
        let found = log.offset_for_timestamp(Timestamp(*time)).unwrap();
        let found = found.map_or((-1, -1), |found| (found.offset.0, found.timestamp.0));
        assert_eq!(found, (*offset, *timestamp), "{topic} at {time}");
    }
    let newest = log.max_timestamp().unwrap().unwrap();
    assert_eq!(
        (newest.offset.0, newest.timestamp.0),
        known.max_timestamp,
        "{topic}"
    );
}

/// Returns the producers in each snapshot, as printed by Kafka's dump tool.
fn dumped_producers() -> BTreeMap<(String, i64), Vec<[i64; 8]>> {
    let mut all: BTreeMap<(String, i64), Vec<[i64; 8]>> = BTreeMap::new();
    for line in fs::read_to_string(golden_dir().join("dumped.txt"))
        .unwrap()
        .lines()
    {
        let (file, line) = line.split_once(' ').unwrap();
        let Some((dir, name)) = file.trim_start_matches("data/").split_once('/') else {
            panic!("{file}")
        };
        let Some((offset, "snapshot")) = parse_file_name(name) else {
            continue;
        };
        let value = |name: &str| {
            let word = line
                .split_once(&format!("{name}: "))
                .unwrap()
                .1
                .split(' ')
                .next()
                .unwrap();
            if word == "OptionalLong.empty" {
                -1
            } else {
                word.trim_matches(|c: char| !c.is_ascii_digit() && c != '-')
                    .parse()
                    .unwrap()
            }
        };
        let names = [
            "producerId",
            "producerEpoch",
            "coordinatorEpoch",
            "currentTxnFirstOffset",
            "lastTimestamp",
        ];
        let mut row = [0; 8];
        row[..5].copy_from_slice(&names.map(value));
        row[5..].copy_from_slice(
            &["firstSequence", "lastSequence", "lastOffset"].map(|name| {
                // These fields are absent for a producer with no batch in its current epoch.
                if line.contains(name) { value(name) } else { -1 }
            }),
        );
        all.entry((dir.trim_end_matches("-0").to_owned(), offset.0))
            .or_default()
            .push(row);
    }
    all
}

fn producer_state_rows(states: &ProducerStates) -> Vec<[i64; 8]> {
    let row = |(id, entry): (types::ProducerId, &thalweg_partition_log::ProducerEntry)| {
        let last = entry.batches.back();
        [
            id.0,
            i64::from(entry.epoch.0),
            i64::from(entry.coordinator_epoch),
            entry.txn_first_offset.map_or(-1, |offset| offset.0),
            entry.last_timestamp.0,
            last.map_or(-1, |last| i64::from(last.first_sequence)),
            last.map_or(-1, |last| i64::from(last.last_sequence)),
            last.map_or(-1, |last| last.last_offset.0),
        ]
    };
    states.iter().map(row).collect()
}

#[test]
fn kafka_log_dir_is_loaded() {
    let (_, state) = load_golden_log_dir();
    assert!(state.clean_shutdown.unwrap().broker_epoch > 0);
    let live = |name: &(String, PartitionDir)| matches!(&name.1, PartitionDir::Live(tp) if name.0 == tp.to_string());
    assert_eq!(
        state
            .partitions
            .iter()
            .filter(|partition| live(partition))
            .count(),
        TOPICS.len()
    );
    assert!(
        state
            .partitions
            .iter()
            .any(|(_, dir)| matches!(dir, PartitionDir::Deleted(tp) if &*tp.topic == "gone"))
    );
    assert!(state.unknown.is_empty());
    let known = expected_partitions();
    for topic in TOPICS {
        let tp = types::TopicPartition::new(topic, 0);
        assert_eq!(state.high_watermarks.0[&tp].0, known[topic].end);
    }
}

#[test]
fn cleanly_closed_kafka_log_dir_is_read_without_recovery() {
    let known = expected_partitions();
    let (disk, state) = load_golden_log_dir();
    for topic in TOPICS {
        let (mut log, recovery) = open(&disk, &state, topic, true);
        assert_eq!(recovery, RecoveryStats::default(), "{topic}");
        assert_matches_kafka(&mut log, topic, &known[topic]);
        assert!(log.read_topic_id().unwrap().is_some());
    }
}

#[test]
fn recovery_of_kafka_log_dir_returns_same_data_as_kafka() {
    let known = expected_partitions();
    let (disk, state) = load_golden_log_dir();
    for topic in TOPICS {
        let (mut log, recovery) = open(&disk, &state, topic, false);
        assert_eq!(recovery.truncated_bytes, 0, "{topic}");
        assert_eq!(recovery.rebuilt_segments, log.segment_count(), "{topic}");
        assert_matches_kafka(&mut log, topic, &known[topic]);
    }
}

#[test]
fn producer_snapshots_match_kafka_dump() {
    let dumped = dumped_producers();
    let (disk, _) = load_golden_log_dir();
    for topic in TOPICS {
        for entry in disk.list_entries(&partition_dir(topic)).unwrap() {
            let Some((offset, "snapshot")) = parse_file_name(&entry.name) else {
                continue;
            };
            let bytes = disk
                .read(&partition_dir(topic).join(&entry.name))
                .unwrap()
                .unwrap();
            let states = ProducerStates::from_snapshot(&bytes).unwrap();
            let expected = dumped
                .get(&(topic.to_owned(), offset.0))
                .cloned()
                .unwrap_or_default();
            assert_eq!(producer_state_rows(&states), expected, "{topic} {offset}");
            assert_eq!(
                states.to_snapshot(),
                bytes,
                "{topic} {offset}: the snapshot should match Kafka's"
            );
        }
    }
}

#[test]
fn replayed_producer_state_matches_last_kafka_snapshot() {
    let dumped = dumped_producers();
    // Only these topics can be compared. The remaining test topics have producers that expired while Kafka ran (their
    // records date from 2023), or batches that compaction removed.
    for topic in ["rolled", "trimmed", "txn"] {
        let (disk, state) = load_golden_log_dir();
        let known = &dumped[&(
            topic.to_owned(),
            state.recovery_points.0[&types::TopicPartition::new(topic, 0)].0,
        )];
        for entry in disk.list_entries(&partition_dir(topic)).unwrap() {
            if entry.name.ends_with(".snapshot") {
                disk.remove_file(&partition_dir(topic).join(entry.name))
                    .unwrap();
            }
        }
        let (log, _) = open(&disk, &state, topic, true);
        assert_eq!(&producer_state_rows(log.producers()), known, "{topic}");
    }
    let (disk, state) = load_golden_log_dir();
    let known = expected_partitions();
    let (log, _) = open(&disk, &state, "epochs", true);
    let found: Vec<_> = producer_state_rows(log.producers())
        .iter()
        .map(|row| (row[0], row[1] as i16, row[6] as i32))
        .collect();
    assert_eq!(found, known["epochs"].producers);
}

#[test]
fn rebuilt_indexes_are_byte_identical_to_kafka() {
    // Only these topics can be compared. In the remaining test topics, Kafka appended to segments after a restart or
    // rewrote them by compaction.
    for topic in ["codecs", "rolled", "trimmed", "txn"] {
        for clean in [true, false] {
            let (disk, state) = load_golden_log_dir();
            let mut kafkas = BTreeMap::new();
            for entry in disk.list_entries(&partition_dir(topic)).unwrap() {
                let file = partition_dir(topic).join(&entry.name);
                if entry.name.ends_with("index") {
                    kafkas.insert(entry.name, disk.read(&file).unwrap().unwrap());
                    disk.remove_file(&file).unwrap();
                }
            }
            assert!(kafkas.len() >= 2 && kafkas.values().any(|bytes| !bytes.is_empty()));
            let (mut log, recovery) = open(&disk, &state, topic, clean);
            assert_eq!(recovery.rebuilt_segments, log.segment_count());
            // Roll the log so that it writes the same index entries that Kafka writes at shutdown. Closing an
            // unmodified log would write nothing.
            log.roll().unwrap();
            log.close().unwrap();
            for (name, bytes) in kafkas {
                let ours = disk.read(&partition_dir(topic).join(&name)).unwrap();
                assert_eq!(ours.as_ref(), Some(&bytes), "{topic} {name} clean={clean}");
            }
        }
    }
}

#[test]
fn aborted_transactions_match_kafka_dump() {
    let dumped = fs::read_to_string(golden_dir().join("dumped.txt")).unwrap();
    let lines: Vec<&str> = dumped
        .lines()
        .filter(|line| line.contains(".txnindex "))
        .collect();
    for clean in [true, false] {
        let (disk, state) = load_golden_log_dir();
        let (mut log, _) = open(&disk, &state, "txn", clean);
        let end = log.log_end();
        let found = log.aborted_transactions(Offset::ZERO, end).unwrap();
        let format_entry = |entry: &TxnEntry| {
            format!(
                "producerId: {} firstOffset: {} lastOffset: {} lastStableOffset: {}",
                entry.producer_id, entry.first_offset, entry.last_offset, entry.last_stable_offset
            )
        };
        assert_eq!(found.len(), lines.len());
        found
            .iter()
            .zip(&lines)
            .for_each(|(entry, line)| assert!(line.ends_with(&format_entry(entry)), "{line}"));
        log.truncate_to(Offset(30)).unwrap();
        assert_eq!(
            log.aborted_transactions(Offset::ZERO, end).unwrap(),
            found[..2],
            "truncated transactions should no longer be listed as aborted"
        );
    }
}
