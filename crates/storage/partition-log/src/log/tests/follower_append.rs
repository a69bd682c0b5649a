//! Tests follower appends, which write the batches of one fetch response together.

use super::*;

/// Returns single-record batches with offsets and epochs assigned as by a leader.
fn leader_batches(offsets: std::ops::Range<i64>) -> Vec<u8> {
    let at = |offset: i64| {
        let bytes = build_batch(offset, 1, 4);
        let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
        [
            &batch.stamped_header(Offset(offset), LeaderEpoch(0)),
            batch.payload(),
        ]
        .concat()
    };
    offsets.flat_map(at).collect()
}

#[test]
fn follower_appends_multiple_batches_with_a_single_write() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    log.append_as_follower(Timestamp(0), &leader_batches(0..1))
        .unwrap();
    let before = disk.operation_count();
    log.append_as_follower(Timestamp(0), &leader_batches(1..10))
        .unwrap();
    assert_eq!(disk.operation_count() - before, 1);
    assert_eq!(
        read_values_from(&mut log, Offset::ZERO),
        (0..10).collect::<Vec<_>>()
    );
}

#[test]
fn follower_append_keeps_batches_before_invalid_batch_across_segment_rolls() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    let rejected = log.append_as_follower(
        Timestamp(0),
        &[leader_batches(0..100), leader_batches(101..102)].concat(),
    );
    assert!(matches!(rejected, Err(AppendError::NotContiguous { .. })));
    assert!(log.segment_count() > 2);
    commit_pending_syncs(
        &disk,
        Path::new("/d"),
        None,
        &[log.prepare_sync().unwrap().unwrap()],
    )
    .unwrap();
    let (mut log, _) = reopen_log(&disk.crash(), false, Offset::ZERO).unwrap();
    assert_eq!(
        read_values_from(&mut log, Offset::ZERO),
        (0..100).collect::<Vec<_>>()
    );
}

#[test]
fn prepare_sync_fails_after_follower_append_hits_disk_error() {
    for calls in 0.. {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        disk.fail_after_operations(Some(calls));
        let Err(error) = log.append_as_follower(Timestamp(0), &leader_batches(0..60)) else {
            return assert!(calls > 3, "only {calls} calls could fail");
        };
        disk.fail_after_operations(None);
        assert!(
            matches!(error, AppendError::Offline(_)) && log.prepare_sync().is_err(),
            "after {calls} calls"
        );
    }
}

fn compacted_options() -> LogOptions {
    let options = log_options(false);
    LogOptions {
        config: LogConfig {
            is_compacted: true,
            ..LogConfig::clone(&options.config)
        }
        .into(),
        ..options
    }
}

fn new_compacted_log(disk: &FaultyMemDisk) -> Log {
    let mut log = new_log(disk);
    log.reconfigure(compacted_options().config);
    log
}

/// Regression test: a power loss left an offset gap between two segments. Recovery assumed that compaction had caused
/// the gap, so the follower never fetched the missing records again.
#[test]
fn power_loss_leaves_no_gap_between_segments_of_compacted_log() {
    let mut with_several_segments = 0;
    for seed in 0..100 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_compacted_log(&disk);
        log.append_with_gaps(
            Timestamp(0),
            &leader_batches(0..100),
            crate::WriteMode::Immediate,
        )
        .unwrap();
        let (mut log, _) = Log::open(Arc::new(disk.crash()), compacted_options()).unwrap();
        assert_eq!(
            log.size_bytes(),
            leader_batches(0..log.log_end().0).len() as u64,
            "seed {seed}"
        );
        assert_eq!(
            read_values_from(&mut log, Offset::ZERO),
            (0..log.log_end().0).collect::<Vec<_>>(),
            "seed {seed}"
        );
        with_several_segments += usize::from(log.segment_count() > 1);
    }
    assert!(with_several_segments > 0);
}

/// The kernel reports a write error only once. If it reports the error to the sync done by a segment roll, a concurrent
/// group commit (shared disk sync) appears to succeed. The log must not treat that group commit's data as durable.
#[test]
fn commit_is_not_treated_as_durable_after_sync_fails_during_roll() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_compacted_log(&disk);
    log.append_with_gaps(
        Timestamp(0),
        &leader_batches(0..3),
        crate::WriteMode::Immediate,
    )
    .unwrap();
    let ticket = log.prepare_sync().unwrap().unwrap();
    disk.inject_fault(crate::DiskFault::Sync, 0);
    // Only a roll that skips offsets needs a sync.
    let after_gap = leader_batches(3_000_000_000..3_000_000_001);
    let appended = log.append_with_gaps(Timestamp(0), &after_gap, crate::WriteMode::Immediate);
    assert!(matches!(appended, Err(crate::AppendError::Offline(_))));
    commit_pending_syncs(&disk, Path::new("/d"), None, std::slice::from_ref(&ticket)).unwrap();
    assert_eq!(log.durable_end_offset(&ticket), None);
}

/// A segment spans at most 2^31 offsets, but compaction can leave a larger gap.
#[test]
fn follower_accepts_offset_gap_larger_than_segment_offset_range() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_compacted_log(&disk);
    let runs = [3_000_000_000..3_000_000_010, 9_000_000_000..9_000_000_010];
    log.append_with_gaps(
        Timestamp(0),
        &runs.clone().map(leader_batches).concat(),
        crate::WriteMode::Immediate,
    )
    .unwrap();
    sync_log(&disk, &mut log);
    let (mut log, _) = Log::open(Arc::new(disk.crash()), compacted_options()).unwrap();
    assert_eq!(
        read_values_from(&mut log, Offset::ZERO),
        runs.into_iter().flatten().collect::<Vec<_>>()
    );
}
