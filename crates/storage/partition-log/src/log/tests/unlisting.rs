//! Tests that segments leave the segment list before their files go, whatever happens while the lock is released.

use super::*;
use crate::{Unlisting, listed_segments};

/// The number of segments below the log start offset in [`log_with_deleted_segments`].
const DELETED_SEGMENTS: usize = 2;

/// Something that happens between the preparation of a removal and the removal itself.
type Interruption = fn(&mut Log, &Unlisting);

fn log_with_deleted_segments(disk: &FaultyMemDisk) -> Log {
    let mut log = new_log(disk);
    while log.segment_count() < 6 {
        append_batch(&mut log, 2, 200);
    }
    log.flush().unwrap();
    log.extend_segment_list(true).unwrap();
    log.roll().unwrap();

    delete_segments(&mut log, DELETED_SEGMENTS);
    log
}

fn delete_segments(log: &mut Log, count: usize) {
    let start = log.segments[count].base;

    log.delete_records(start, log.log_end()).unwrap();
}

/// Removes the deleted segments, and returns whether a power loss can then make one of them look lost.
fn can_invent_loss(interrupt: Interruption) -> bool {
    (0..20).any(|seed| {
        let disk = FaultyMemDisk::new(seed);
        let mut log = log_with_deleted_segments(&disk);

        let unlisting = log.prepare_drop_deleted().unwrap().unwrap();
        interrupt(&mut log, &unlisting);
        log.drop_deleted().unwrap().unwrap();
        log.sync_dir().unwrap();

        let listed = listed_segments(&disk.crash(), Path::new(PARTITION_DIR)).unwrap();
        listed.keys().any(|base| *base < log.segments[0].base)
    })
}

#[test]
fn removal_leaves_no_listed_segment_without_a_file() {
    let interruptions: [(&str, Interruption); 5] = [
        ("nothing", |_, unlisting| unlisting.sync().unwrap()),
        ("no sync", |_, _| {}),
        ("a roll", |log, unlisting| {
            append_batch(log, 2, 10);
            log.roll().unwrap();
            unlisting.sync().unwrap();
        }),
        ("more records are deleted", |log, unlisting| {
            unlisting.sync().unwrap();
            delete_segments(log, DELETED_SEGMENTS + 1);
        }),
        ("a truncation", |log, unlisting| {
            unlisting.sync().unwrap();
            log.truncate_to(log.segments[4].base).unwrap();
        }),
    ];

    for (name, interrupt) in interruptions {
        assert!(!can_invent_loss(interrupt), "{name}");
    }
}

/// A negative control.
#[test]
fn list_that_has_the_segments_again_invents_a_loss() {
    assert!(can_invent_loss(|log, unlisting| {
        let pending = std::mem::take(&mut log.unlisting);
        log.refresh_segment_list().unwrap();
        log.unlisting = pending;

        unlisting.sync().unwrap();
    }));
}

#[test]
fn removal_keeps_the_other_segments_listed() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_deleted_segments(&disk);

    let unlisting = log.prepare_drop_deleted().unwrap().unwrap();
    unlisting.sync().unwrap();
    log.drop_deleted().unwrap().unwrap();

    let (_active, closed) = log.segments.split_last().unwrap();
    let listed = listed_segments(&disk.crash(), Path::new(PARTITION_DIR)).unwrap();
    assert_eq!(
        Vec::from_iter(listed.into_keys()),
        Vec::from_iter(closed.iter().map(|segment| segment.base))
    );
}

/// A replica that reports too old an epoch loses an unclean election against one that lags behind it.
#[test]
fn epoch_and_producer_of_deleted_records_survive_a_crash_before_the_next_flush() {
    for (seed, is_prepared) in (0..20).zip([true, false].into_iter().cycle()) {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        append_batch(&mut log, 2, 10);
        log.flush().unwrap();
        let recovery_point = log.recovery_point();

        log.start_epoch(LeaderEpoch(5));
        super::recovery::append_producer_batch(&mut log, 7, 0, 1_000, false);
        log.roll().unwrap();
        delete_segments(&mut log, 1);

        let unlisting = is_prepared.then(|| log.prepare_drop_deleted().unwrap().unwrap());
        if let Some(unlisting) = &unlisting {
            unlisting.sync().unwrap();
            // This flush never completes, and must not leave the synced snapshot incomplete.
            log.start_flush().unwrap();
        }
        log.drop_deleted().unwrap().unwrap();
        log.sync_dir().unwrap();

        let (log, _) = reopen_log(&disk.crash(), false, recovery_point).unwrap();
        assert_eq!(log.epochs().latest(), Some(LeaderEpoch(5)));
        assert!(log.producers().contains(ProducerId(7)), "seed {seed}");
    }
}

#[test]
fn removal_leaves_later_segments_to_the_next_one() {
    let mut log = log_with_deleted_segments(&FaultyMemDisk::new(1));
    let first_retained = log.log_start();

    let unlisting = log.prepare_drop_deleted().unwrap().unwrap();
    unlisting.sync().unwrap();
    delete_segments(&mut log, DELETED_SEGMENTS + 1);

    log.drop_deleted().unwrap().unwrap();
    assert_eq!(log.segments[0].base, first_retained);
    log.drop_deleted().unwrap().unwrap();
    assert_eq!(log.segments[0].base, log.log_start());
}
