//! Tests that no data is lost from a log directory that Apache Kafka left at any step of a segment swap.

use super::{DIR, Log, append, new_log, options, read_all, sync};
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

const STEPS: [SwapStep; 6] = [
    SwapStep::Cleaned,
    SwapStep::LogRenamedToSwap,
    SwapStep::AllRenamedToSwap,
    SwapStep::FirstSourceDeleted,
    SwapStep::AllSourcesDeleted,
    SwapStep::LogRenamedToFinal,
];

fn file(base: i64, suffix: &str) -> PathBuf {
    Path::new(DIR).join(format!("{base:020}.{suffix}"))
}

fn read(disk: &FaultyMemDisk, base: i64, suffix: &str) -> Vec<u8> {
    disk.read(&file(base, suffix)).unwrap().unwrap()
}

fn write(disk: &FaultyMemDisk, base: i64, suffix: &str, bytes: &[u8]) {
    disk.open(&file(base, suffix), OpenMode::Truncate).unwrap().write_all_at(&[bytes], 0).unwrap();
}

fn rename(disk: &FaultyMemDisk, base: i64, from: &str, to: &str) {
    disk.rename(&file(base, from), &file(base, to)).unwrap();
}

/// Creates a synced multi-segment log and returns its base offsets and end offset.
fn log(disk: &FaultyMemDisk) -> (Vec<i64>, Offset) {
    let mut log = new_log(disk);
    for _ in 0..40 {
        append(&mut log, 2, 60);
    }
    sync(disk, &mut log);
    let end = log.log_end();
    drop(log);
    let names = disk.list(Path::new(DIR)).unwrap();
    let base = |name: &str| name.strip_suffix(".log").map(|digits| digits.parse().unwrap());
    (names.iter().filter_map(|entry| base(&entry.name)).collect(), end)
}

/// Creates a log whose first two segments are being merged into one. Returns the segment count and end offset expected
/// after recovery.
fn interrupt_swap_at(disk: &FaultyMemDisk, step: SwapStep) -> (usize, Offset) {
    let (bases, end) = log(disk);
    let second = bases[1];
    write(disk, 0, "log.cleaned", &[read(disk, 0, "log"), read(disk, second, "log")].concat());
    write(disk, 0, "index.cleaned", &read(disk, 0, "index"));
    write(disk, 0, "timeindex.cleaned", &read(disk, 0, "timeindex"));
    let is_past = |other: SwapStep| step as u8 >= other as u8;
    if is_past(SwapStep::LogRenamedToSwap) {
        rename(disk, 0, "log.cleaned", "log.swap");
    }
    if is_past(SwapStep::AllRenamedToSwap) {
        rename(disk, 0, "index.cleaned", "index.swap");
        rename(disk, 0, "timeindex.cleaned", "timeindex.swap");
    }
    let deletes = |base: i64| {
        for suffix in ["log", "index", "timeindex"] {
            rename(disk, base, suffix, &format!("{suffix}.deleted"));
        }
    };
    if is_past(SwapStep::FirstSourceDeleted) {
        deletes(0);
    }
    if is_past(SwapStep::AllSourcesDeleted) {
        deletes(second);
    }
    if is_past(SwapStep::LogRenamedToFinal) {
        rename(disk, 0, "log.swap", "log");
    }
    disk.sync_filesystem(Path::new("/d")).unwrap();
    (bases.len() - usize::from(is_past(SwapStep::AllRenamedToSwap)), end)
}

fn open(disk: &FaultyMemDisk, recovery_point: Offset, clean: bool) -> Result<Log, LogError> {
    let options = LogOptions { recovery_point, ..options(clean) };
    Log::open(Arc::new(disk.clone()), options).map(|(log, _)| log)
}

fn assert_log_intact(disk: &FaultyMemDisk, end: Offset, segments: usize, clean: bool, when: &str) {
    let mut log = open(disk, end, clean).unwrap_or_else(|error| panic!("{when}: {error}"));
    assert_eq!((log.log_start(), log.log_end(), log.segment_count()), (Offset::ZERO, end, segments), "{when}");
    assert_eq!(read_all(&mut log, Offset::ZERO), (0..end.0).collect::<Vec<_>>(), "{when}");
    let names: Vec<String> = disk.list(Path::new(DIR)).unwrap().into_iter().map(|entry| entry.name).collect();
    let is_left = |name: &String| [".swap", ".cleaned", ".deleted"].iter().any(|mark| name.ends_with(mark));
    assert!(!names.iter().any(is_left), "{when}: {names:?}");
}

#[test]
fn interrupted_kafka_swap_is_completed_or_rolled_back() {
    for step in STEPS {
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
    for step in STEPS {
        for seed in 0..5 {
            for operation in 0.. {
                let disk = FaultyMemDisk::new(seed);
                let (segments, end) = interrupt_swap_at(&disk, step);
                disk.schedule_power_loss(operation);
                drop(open(&disk, end, false).unwrap());
                let Some(crashed) = disk.take_crashed_disk() else { break };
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

/// KAFKA-6264: Kafka was interrupted while splitting a segment in two. The second half has been renamed to `.swap`; the
/// first half is either `.swap` or still `.cleaned`.
#[test]
fn interrupted_segment_split_is_completed_only_if_both_halves_are_ready() {
    for ready in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let (bases, end) = log(&disk);
        let second = bases[1];
        let halves = [read(&disk, 0, "log"), read(&disk, second, "log")];
        for suffix in ["log", "index", "timeindex"] {
            disk.remove_file(&file(second, suffix)).unwrap();
        }
        let both = halves.concat();
        write(&disk, 0, if ready { "log.deleted" } else { "log" }, &both);
        if ready {
            disk.remove_file(&file(0, "log")).unwrap();
        }
        write(&disk, second, "log.swap", &halves[1]);
        write(&disk, 0, if ready { "log.swap" } else { "log.cleaned" }, &halves[0]);
        disk.sync_filesystem(Path::new("/d")).unwrap();
        assert_log_intact(&disk, end, bases.len() - usize::from(!ready), false, &format!("ready: {ready}"));
    }
}

#[test]
fn corrupt_swap_segment_is_reported_and_nothing_is_removed() {
    let disk = FaultyMemDisk::new(1);
    let (_, end) = interrupt_swap_at(&disk, SwapStep::AllRenamedToSwap);
    disk.flip_bit(&file(0, "log.swap"), 100, 1);
    let before = disk.list(Path::new(DIR)).unwrap().len();
    assert!(matches!(open(&disk, end, false), Err(LogError::Corrupt { .. })));
    assert_eq!(disk.list(Path::new(DIR)).unwrap().len(), before);
}
