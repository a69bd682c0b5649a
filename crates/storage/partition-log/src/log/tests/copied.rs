//! A follower writes the batches of one response together.

use super::*;

/// Batches of one record each, as a leader has stamped them.
fn stamped(offsets: std::ops::Range<i64>) -> Vec<u8> {
    let at = |offset: i64| {
        let bytes = batch(offset, 1, 4);
        let batch = ValidBatch::internal(&bytes).unwrap();
        [&batch.stamp(Offset(offset), LeaderEpoch(0)), batch.payload()].concat()
    };
    offsets.flat_map(at).collect()
}

#[test]
fn copied_batches_cost_one_write() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    log.append_as_follower(Timestamp(0), &stamped(0..1)).unwrap();
    let before = disk.operations();
    log.append_as_follower(Timestamp(0), &stamped(1..10)).unwrap();
    assert_eq!(disk.operations() - before, 1);
    assert_eq!(read_all(&mut log, Offset::ZERO), (0..10).collect::<Vec<_>>());
}

#[test]
fn copied_batches_reach_their_segments_across_rolls_and_before_a_bad_one() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    let refused = log.append_as_follower(Timestamp(0), &[stamped(0..100), stamped(101..102)].concat());
    assert!(matches!(refused, Err(AppendError::NotContiguous { .. })));
    assert!(log.segment_count() > 2);
    commit(&disk, Path::new("/d"), None, &[log.ticket().unwrap().unwrap()]).unwrap();
    let (mut log, _) = reopen(&disk.crash(), false, Offset::ZERO).unwrap();
    assert_eq!(read_all(&mut log, Offset::ZERO), (0..100).collect::<Vec<_>>());
}

#[test]
fn r25_there_is_no_ticket_after_any_failed_call_of_a_copy() {
    for calls in 0.. {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        disk.fail_after(Some(calls));
        let Err(error) = log.append_as_follower(Timestamp(0), &stamped(0..60)) else {
            return assert!(calls > 3, "only {calls} calls could fail");
        };
        disk.fail_after(None);
        assert!(matches!(error, AppendError::Offline(_)) && log.ticket().is_err(), "after {calls} calls");
    }
}

fn compacted() -> LogOptions {
    let options = options(false);
    LogOptions { config: LogConfig { compact: true, ..LogConfig::clone(&options.config) }.into(), ..options }
}

fn new_compacted_log(disk: &FaultyMemDisk) -> Log {
    let mut log = new_log(disk);
    log.reconfigure(compacted().config);
    log
}

/// Recovery took such a hole for the cleaner's work, so the follower never copied those records again.
#[test]
fn r20_a_power_cut_leaves_no_hole_between_the_segments_of_a_compacted_log() {
    let mut with_several_segments = 0;
    for seed in 0..100 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_compacted_log(&disk);
        log.append_with_gaps(Timestamp(0), &stamped(0..100)).unwrap();
        let (mut log, _) = Log::open(Arc::new(disk.crash()), compacted()).unwrap();
        assert_eq!(log.size_bytes(), stamped(0..log.log_end().0).len() as u64, "seed {seed}");
        assert_eq!(read_all(&mut log, Offset::ZERO), (0..log.log_end().0).collect::<Vec<_>>(), "seed {seed}");
        with_several_segments += usize::from(log.segment_count() > 1);
    }
    assert!(with_several_segments > 0);
}

/// The kernel tells of a failed write-back once. If the roll's sync hears of it, a commit beside it hears nothing.
#[test]
fn r25_a_commit_counts_for_nothing_once_the_sync_of_a_roll_has_failed() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_compacted_log(&disk);
    log.append_with_gaps(Timestamp(0), &stamped(0..3)).unwrap();
    let ticket = log.ticket().unwrap().unwrap();
    disk.inject(crate::DiskFault::Sync, 0);
    assert!(log.roll().is_err());
    commit(&disk, Path::new("/d"), None, std::slice::from_ref(&ticket)).unwrap();
    assert_eq!(log.durable_end(&ticket), None);
}

/// A segment spans 2^31 offsets at most, and the cleaner may have left nothing of more than that.
#[test]
fn a_gap_that_no_segment_can_span_is_copied() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_compacted_log(&disk);
    let runs = [3_000_000_000..3_000_000_010, 9_000_000_000..9_000_000_010];
    log.append_with_gaps(Timestamp(0), &runs.clone().map(stamped).concat()).unwrap();
    sync(&disk, &mut log);
    let (mut log, _) = Log::open(Arc::new(disk.crash()), compacted()).unwrap();
    assert_eq!(read_all(&mut log, Offset::ZERO), runs.into_iter().flatten().collect::<Vec<_>>());
}
