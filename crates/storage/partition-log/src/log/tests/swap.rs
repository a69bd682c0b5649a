//! Tests that no data is lost from a log directory that Apache Kafka left at any step of a segment swap.

use super::{Log, PARTITION_DIR, append_batch, log_options, new_log, read_values_from, sync_log};
use crate::{Disk, FaultyMemDisk, LogError, LogOptions, OpenMode};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::Offset;

/// The steps of Kafka's segment swap, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SwapStep {
    Cleaned,
    LogRenamedToSwap,
    AllRenamedToSwap,
    FirstSourceDeleted,
    AllSourcesDeleted,
    LogRenamedToFinal,
}

const ALL_SWAP_STEPS: [SwapStep; 6] = [
    SwapStep::Cleaned,
    SwapStep::LogRenamedToSwap,
    SwapStep::AllRenamedToSwap,
    SwapStep::FirstSourceDeleted,
    SwapStep::AllSourcesDeleted,
    SwapStep::LogRenamedToFinal,
];

fn segment_file_path(base: i64, suffix: &str) -> PathBuf {
    Path::new(PARTITION_DIR).join(format!("{base:020}.{suffix}"))
}

fn read_segment_file(disk: &FaultyMemDisk, base: i64, suffix: &str) -> Vec<u8> {
    disk.read(&segment_file_path(base, suffix))
        .unwrap()
        .unwrap()
}

fn write_segment_file(disk: &FaultyMemDisk, base: i64, suffix: &str, bytes: &[u8]) {
    disk.open(&segment_file_path(base, suffix), OpenMode::Truncate)
        .unwrap()
        .write_all_at(&[bytes], 0)
        .unwrap();
}

fn rename_segment_file(disk: &FaultyMemDisk, base: i64, from: &str, to: &str) {
    disk.rename(&segment_file_path(base, from), &segment_file_path(base, to))
        .unwrap();
}

/// Creates a synced multi-segment log and returns its base offsets and end offset.
fn create_multi_segment_log(disk: &FaultyMemDisk) -> (Vec<i64>, Offset) {
    let mut log = new_log(disk);
    for _ in 0..40 {
        append_batch(&mut log, 2, 60);
    }
    sync_log(disk, &mut log);
    let end = log.log_end();
    drop(log);
    // Kafka removes the segment list when it opens the log.
    disk.remove_file(&Path::new(PARTITION_DIR).join(crate::SEGMENT_LIST_FILE))
        .unwrap();
    let names = disk.list_entries(Path::new(PARTITION_DIR)).unwrap();
    let base = |name: &str| {
        name.strip_suffix(".log")
            .map(|digits| digits.parse().unwrap())
    };
    (
        names.iter().filter_map(|entry| base(&entry.name)).collect(),
        end,
    )
}

/// Creates a log whose first two segments are being merged into one. Returns the segment count and end offset expected
/// after recovery.
fn interrupt_swap_at(disk: &FaultyMemDisk, step: SwapStep) -> (usize, Offset) {
    let (bases, end) = create_multi_segment_log(disk);
    let second = bases[1];
    write_segment_file(
        disk,
        0,
        "log.cleaned",
        &[
            read_segment_file(disk, 0, "log"),
            read_segment_file(disk, second, "log"),
        ]
        .concat(),
    );
    write_segment_file(
        disk,
        0,
        "index.cleaned",
        &read_segment_file(disk, 0, "index"),
    );
    write_segment_file(
        disk,
        0,
        "timeindex.cleaned",
        &read_segment_file(disk, 0, "timeindex"),
    );
    let is_past = |other: SwapStep| step as u8 >= other as u8;
    if is_past(SwapStep::LogRenamedToSwap) {
        rename_segment_file(disk, 0, "log.cleaned", "log.swap");
    }
    if is_past(SwapStep::AllRenamedToSwap) {
        rename_segment_file(disk, 0, "index.cleaned", "index.swap");
        rename_segment_file(disk, 0, "timeindex.cleaned", "timeindex.swap");
    }
    let deletes = |base: i64| {
        for suffix in ["log", "index", "timeindex"] {
            rename_segment_file(disk, base, suffix, &format!("{suffix}.deleted"));
        }
    };
    if is_past(SwapStep::FirstSourceDeleted) {
        deletes(0);
    }
    if is_past(SwapStep::AllSourcesDeleted) {
        deletes(second);
    }
    if is_past(SwapStep::LogRenamedToFinal) {
        rename_segment_file(disk, 0, "log.swap", "log");
    }
    disk.sync_filesystem(Path::new("/d")).unwrap();
    (
        bases.len() - usize::from(is_past(SwapStep::AllRenamedToSwap)),
        end,
    )
}

fn open_log(disk: &FaultyMemDisk, recovery_point: Offset, clean: bool) -> Result<Log, LogError> {
    let options = LogOptions {
        recovery_point,
        ..log_options(clean)
    };
    Log::open(Arc::new(disk.clone()), options).map(|(log, _)| log)
}

fn assert_log_intact(disk: &FaultyMemDisk, end: Offset, segments: usize, clean: bool, when: &str) {
    let mut log = open_log(disk, end, clean).unwrap_or_else(|error| panic!("{when}: {error}"));
    assert_eq!(
        (log.log_start(), log.log_end(), log.segment_count()),
        (Offset::ZERO, end, segments),
        "{when}"
    );
    assert_eq!(
        read_values_from(&mut log, Offset::ZERO),
        (0..end.0).collect::<Vec<_>>(),
        "{when}"
    );
    let names: Vec<String> = disk
        .list_entries(Path::new(PARTITION_DIR))
        .unwrap()
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    let is_left = |name: &String| {
        [".swap", ".cleaned", ".deleted"]
            .iter()
            .any(|mark| name.ends_with(mark) && name != crate::SEGMENT_LIST_FILE)
    };
    assert!(!names.iter().any(is_left), "{when}: {names:?}");
}

#[test]
fn interrupted_kafka_swap_is_completed_or_rolled_back() {
    for step in ALL_SWAP_STEPS {
        for clean in [false, true] {
            let disk = FaultyMemDisk::new(1);
            let (segments, end) = interrupt_swap_at(&disk, step);
            assert_log_intact(&disk, end, segments, clean, &format!("{step:?}"));
        }
    }
}

#[test]
fn power_loss_while_completing_swap_loses_nothing() {
    let mut power_losses = 0;
    for step in ALL_SWAP_STEPS {
        for seed in 0..5 {
            for operation in 0.. {
                let disk = FaultyMemDisk::new(seed);
                let (segments, end) = interrupt_swap_at(&disk, step);
                disk.schedule_power_loss(operation);
                drop(open_log(&disk, end, false).unwrap());
                let Some(crashed) = disk.take_crashed_disk() else {
                    break;
                };
                power_losses += 1;
                assert_log_intact(
                    &crashed,
                    end,
                    segments,
                    false,
                    &format!("{step:?}, seed {seed}, operation {operation}"),
                );
            }
        }
    }
    assert!(power_losses > 200, "{power_losses}");
}

/// KAFKA-6264: Kafka was interrupted while splitting a segment in two. The second new segment has already been renamed
/// to `.swap`; the first has either been renamed to `.swap` too or still has the `.cleaned` suffix.
#[test]
fn interrupted_segment_split_is_completed_only_if_both_new_segments_are_swap_files() {
    for ready in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let (bases, end) = create_multi_segment_log(&disk);
        let second = bases[1];
        let halves = [
            read_segment_file(&disk, 0, "log"),
            read_segment_file(&disk, second, "log"),
        ];
        for suffix in ["log", "index", "timeindex"] {
            disk.remove_file(&segment_file_path(second, suffix))
                .unwrap();
        }
        let both = halves.concat();
        write_segment_file(&disk, 0, if ready { "log.deleted" } else { "log" }, &both);
        if ready {
            disk.remove_file(&segment_file_path(0, "log")).unwrap();
        }
        write_segment_file(&disk, second, "log.swap", &halves[1]);
        write_segment_file(
            &disk,
            0,
            if ready { "log.swap" } else { "log.cleaned" },
            &halves[0],
        );
        disk.sync_filesystem(Path::new("/d")).unwrap();
        assert_log_intact(
            &disk,
            end,
            bases.len() - usize::from(!ready),
            false,
            &format!("ready: {ready}"),
        );
    }
}

#[test]
fn corrupt_swap_segment_is_reported_and_nothing_is_removed() {
    let disk = FaultyMemDisk::new(1);
    let (_, end) = interrupt_swap_at(&disk, SwapStep::AllRenamedToSwap);
    disk.flip_bit(&segment_file_path(0, "log.swap"), 100, 1);
    let before = disk.list_entries(Path::new(PARTITION_DIR)).unwrap().len();
    assert!(matches!(
        open_log(&disk, end, false),
        Err(LogError::Corrupt { .. })
    ));
    assert_eq!(
        disk.list_entries(Path::new(PARTITION_DIR)).unwrap().len(),
        before
    );
}

/// The cleaner and the delayed deletions use their files without the log's lock.
#[test]
fn truncation_leaves_the_temporary_files_of_other_threads() {
    let disk = FaultyMemDisk::new(1);
    create_multi_segment_log(&disk);
    let (mut log, _) = Log::open(Arc::new(disk.clone()), log_options(false)).unwrap();
    let suffixes = ["log.deleted", "log.cleaned", "snapshot.tmp"];
    for suffix in suffixes {
        write_segment_file(&disk, 0, suffix, b"in use");
    }

    log.find_corruption_before_truncation(Offset(50)).unwrap();
    log.truncate_to(Offset(50)).unwrap();
    log.truncate_fully(Offset(500)).unwrap();

    for suffix in suffixes {
        assert_eq!(read_segment_file(&disk, 0, suffix), b"in use");
    }
}
